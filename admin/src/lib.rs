//! The Web Admin: the server to which the clusters of all sites report.
//!
//! [`server::Server::start`] is the entry point for the `serve` command and for tests; [`cli`] is the command line. A module
//! imports only from the layers below its own, which ARCHITECTURE.md lists. Only `store` has methods of [`store::AdminStore`];
//! a feature's functions take the store as their first argument.
//!
//! Invariant: whatever is acknowledged to a site is on disk.
//!
//! Invariant: a site has one stream, that of the highest epoch ever accepted.

mod alert_rules;
pub mod alerts;
pub mod authority;
pub mod backup;
pub mod billing;
pub mod bundles;
pub mod cli;
mod clock;
pub mod console;
mod data_dir;
pub mod database;
mod delivery;
pub mod equipment;
mod export;
mod fleet;
pub mod import;
pub mod intake;
pub mod jobs;
pub mod link;
pub mod list;
pub mod model;
pub mod privacy;
pub mod releases;
mod secret;
pub mod server;
pub mod sheet;
pub mod sim;
pub mod sites;
mod sso;
pub mod store;
pub mod supplies;
