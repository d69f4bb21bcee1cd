//! Modules.

pub(super) mod cluster_key;
pub(super) mod join_token;
pub(super) mod node_keys;
pub(super) mod renewal;
pub(super) mod rotation;
pub(super) mod trust_roots;
