//! Cluster policy on top of Raft: the decisions that openraft leaves to the application.
//!
//! Nothing here does I/O or imports openraft. The node measures, passes the results in, and carries out the
//! answers. The simulation drives the same code.
//!
//! - `membership`, `liveness`: which nodes vote.
//! - `catch_up`, `readiness`: when a node has caught up and is ready, and how many voters may fail.
//! - `claim`: the leader's committed lease, whose log index is the fencing token.
//! - `timing`, `fast_election`: heartbeat and election timeouts, and elections that skip the timeout.
//! - `deadlines`: the fixed deadlines of a fail-over, and their order.
//! - `clock_skew`: detection of wrong wall clocks.
//! - `log_retention`: when the log is purged.
//! - `slow_disk`: detection of slow disks.
//! - `introduction`, `divergence`: detection of a rolled-back or cloned node, and of a rolled-back majority.
//! - `founding`, `admission`, `healing`: how nodes from one template found, join and repair their cluster.
//! - `restore`, `cloning`: how they continue after most voters were restored, and tell a clone from its original.
//! - `history`: the proof that a node needs to give up its data.
//! - `rotation`, `upgrade`: rotation of the cluster key and the CA, and rolling upgrades.

pub mod admission;
pub mod catch_up;
pub mod claim;
pub mod clock_skew;
pub mod cloning;
pub mod deadlines;
pub mod divergence;
pub mod fast_election;
pub mod founding;
pub mod healing;
pub mod history;
pub mod introduction;
pub mod liveness;
pub mod log_retention;
pub mod membership;
pub mod readiness;
pub mod restore;
pub mod rotation;
pub mod slow_disk;
pub mod timing;
pub mod upgrade;
