//! The logic and storage of the Web Admin, the server to which the clusters of all sites report.
//!
//! Its pages, commands and start-up are in the crate `quire-admin-console`, which depends on this one. Only `store` has
//! methods of [`store::AdminStore`]; a feature's functions take the store as their first argument.
//!
//! Layers, lowest first. A module imports only from lower layers, which `tests/tests/tidy.rs` enforces.
//!
//! 1. `clock secret`
//! 2. `database authority`
//! 3. `model data_dir`
//! 4. `list sheet`
//! 5. `store`
//! 6. `alerts backup equipment supplies`
//! 7. `privacy`
//! 8. `jobs`
//! 9. `alert_rules billing bundles profiles releases`
//! 10. `export fleet intake sites`
//! 11. `delivery import link sso`
//! 12. `login_throttle siem_log sim`
//!
//! Invariant: whatever is acknowledged to a site is on disk.
//!
//! Invariant: a site has one stream, that of the highest epoch ever accepted.

pub mod alert_rules;
pub mod alerts;
pub mod authority;
pub mod backup;
pub mod billing;
pub mod bundles;
pub mod clock;
pub mod data_dir;
pub mod database;
pub mod delivery;
pub mod equipment;
pub mod export;
pub mod fleet;
pub mod import;
pub mod intake;
pub mod jobs;
pub mod link;
pub mod list;
pub mod login_throttle;
pub mod model;
pub mod privacy;
pub mod profiles;
pub mod releases;
pub mod secret;
pub mod sheet;
pub mod siem_log;
pub mod sim;
pub mod sites;
pub mod sso;
pub mod store;
pub mod supplies;
