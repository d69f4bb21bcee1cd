//! The cluster's decision logic: replicated state, device identity, metering, planning, scheduling and the
//! outbox.
//!
//! Layers, lowest first. A module imports only from lower layers, which `tests/tests/tidy.rs` enforces.
//!
//! 1. `backoff calendar network version`
//! 2. `condition store`
//! 3. `profile settings`
//! 4. `discovery raft`
//! 5. `planner update upstream`
//! 6. `metering`
//! 7. `exposure health identity silence`
//! 8. `alert hints privacy schedule`
//! 9. `doubts`
//! 10. `state migrate`, which import each other
//!
//! `calendar`, `network` and `condition` read no table. `version` lists what each cluster version adds.
//!
//! Invariant: this crate does no I/O, reads no clock, draws no random numbers and spawns nothing. Its
//! manifest and `.clippy.toml` enforce that. Time is an argument.

pub mod alert;
pub mod backoff;
pub mod calendar;
pub mod condition;
pub mod discovery;
pub mod doubts;
pub mod exposure;
pub mod health;
pub mod hints;
pub mod identity;
pub mod metering;
mod migrate;
pub mod network;
pub mod planner;
pub mod privacy;
pub mod profile;
pub mod raft;
pub mod schedule;
pub mod settings;
pub mod silence;
#[cfg(test)]
mod slow_tests;
pub mod state;
pub mod store;
pub mod update;
pub mod upstream;
pub mod version;
