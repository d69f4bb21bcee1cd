//! Re-exports for tests in other crates. Test support; a node never uses this module.
//!
//! The cluster simulation (`tests/sim`) gets the parts of a node that decide without a socket, disk or clock
//! of their own, such as admission and the Raft configuration. Tests of real processes get access
//! to the data directory that a stopped node left behind.

pub use crate::collector::{CollectorHost, Handover, HostTables, run_collector};
pub use crate::hints::HintBoard;
pub use crate::leader::task::{LeaderHost, MemberContact, run_leader};
pub use crate::routes::HostRouting;
pub use crate::routes::distance::MeasuredHops;
pub use crate::upstream::outbox_batch;
pub use quire_cluster::sim::{
    AdmissionReplies, AdmissionState, ChangeFeed, HealthHost, LogPosition, StoppedNodeDump,
    check_introduction, dump_stopped_node, followed_beat_ms, raft_config, reply_counts, run_health,
    should_remember, store_uncommitted_key,
};
