//! Modules.

pub(super) mod addresses;
pub(super) mod join;
pub(super) mod launch;
pub(super) mod node_identity;
pub(super) mod open_error;
pub(super) mod recover;
pub(super) mod start;
