//! gRPC between the nodes of a cluster, over mutual TLS.
//!
//! - `listener`, `server` and `client`: Raft's messages, forwarded proposals, key requests and probes.
//! - `liveness_client` and `liveness_server`: the long-lived `Attend` streams, which carry a process's
//!   introduction and show at once when it is down.
//! - `health_server` and `relay`: tests of paths, and connections through a third member.
//! - `members`: whether a peer was removed, and the addresses of members that moved.
//! - `collector_queue`: requests that make another node contact a device.
//!
//! Invariant: the server checks cluster id, sender (from its certificate), receiver and incarnation before
//! Raft sees a message. A client without a certificate can only ask to join, or ask for the time.

pub(super) mod anonymous;
pub(super) mod client;
pub(super) mod collector_queue;
pub(super) mod health_server;
pub(super) mod listener;
pub(super) mod liveness_client;
pub(super) mod liveness_server;
pub(super) mod members;
pub(super) mod peer_service;
mod relay;
pub(super) mod server;
