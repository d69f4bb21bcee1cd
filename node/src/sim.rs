//! What the simulation of whole clusters (`tests/sim`) runs of a node: the parts that decide without a socket, a
//! disk or a clock of their own; and, for tests of real nodes, what one that does not run left. No part of a node's
//! work; a door for tests.

pub use crate::cluster::sim::{
    AdmissionReplies, AdmissionState, ChangeFeed, StoppedNodeDump, check_introduction, dump_stopped_node,
    raft_config, reply_counts, should_remember,
};
pub use crate::collector::Handover;
pub use crate::upstream::outbox_batch;
