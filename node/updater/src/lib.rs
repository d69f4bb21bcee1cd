//! `quire-updater`, the privileged service that installs a release on a node and rolls it back, and the node's interface
//! to it.
//!
//! The node talks to it through files. It verifies a release with `quire-release`, using keys that the node cannot
//! change.
//!
//! Invariant: the updater writes nothing in the node's data directory, and runs only what it has verified in its own copy.

mod cli;
mod client;
mod installer;
mod journal;
mod programs;
mod protocol;
mod service;
#[cfg(test)]
mod tests;
mod trial;

pub use cli::run_command;
pub use client::UpdaterClient;
pub use protocol::{InstallPhase, InstallRequest, InstallStatus, UpdaterPolicy};
