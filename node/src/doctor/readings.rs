//! Check that readings reach the leader.

use quire_cluster::Cluster;
use quire_coordinator::store::rows;
use quire_proto::message;

use super::DoctorFinding;

const CHECK: &str = "readings";

/// Reports readings that the leader lacks, and those that this node cannot deliver or does not receive. Without a
/// quorum, the check `quorum` reports the problem instead.
pub(super) fn check(cluster: &Cluster) -> Option<DoctorFinding> {
    if !cluster.watch_status().borrow().quorum || super::cluster::own_backlog(cluster).is_some() {
        return None;
    }

    let overdue = rows::meta(&cluster.view()).ok()?.overdue.map(|overdue| overdue.what);
    let own = cluster.health().own_stall().map(str::to_owned);

    let fix = "see the other problems here; if there are none, raise [discovery] rate or [metering] every";
    Some(match own.or(overdue) {
        Some(what) => DoctorFinding::problem(CHECK, message::readings_overdue(what), fix),
        None => DoctorFinding::ok(CHECK, "none is overdue"),
    })
}
