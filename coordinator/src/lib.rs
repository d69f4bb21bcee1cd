//! Decides: identity, planning, scheduling, replicated state and outbox.
//!
//! Architecture Invariant: this crate does no I/O, reads no clock, draws no random numbers and spawns
//! nothing; its manifest and `.clippy.toml` keep it so. Time is an argument.

pub mod alert;
pub mod discovery;
pub mod identity;
pub mod metering;
pub mod planner;
pub mod profile;
pub mod raft;
pub mod schedule;
pub mod settings;
pub mod state;
pub mod store;
pub mod upstream;
