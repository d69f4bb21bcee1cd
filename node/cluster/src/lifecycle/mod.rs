//! Starting, joining, recovering and stopping a node.
//!
//! - `start`: the three ways to start (`init`, `join` and `open`). They fail with the errors in `open_error`.
//! - `node_identity` and `addresses`: the keys, metadata and addresses that a start needs.
//! - `join`: both sides of the join protocol.
//! - `template`, `peers`: the options that are the same on every machine. With them, `newcomer` founds or joins, and
//!   `peer_watch` finds out whether a running node is outdated. `greeting` has their proofs of the secret.
//! - `former`, `origin`, `restore`: what those two know of unusable data, of a clone, and of restored machines.
//! - `launch`: starts and stops Raft, the listener and the background tasks.
//! - `recover`: forced recovery after a permanent loss of quorum.

pub(super) mod addresses;
mod former;
pub(super) mod greeting;
pub(super) mod join;
pub(super) mod join_retry;
pub(super) mod launch;
pub(super) mod newcomer;
pub(super) mod node_identity;
pub(super) mod open_error;
mod origin;
pub(super) mod peer_watch;
pub(super) mod peers;
pub(super) mod recover;
mod restore;
pub(super) mod start;
pub(super) mod template;
