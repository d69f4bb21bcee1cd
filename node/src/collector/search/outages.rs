//! The second sweep of the ranges that were searched during an outage. `shared::outage_gaps` keeps them meanwhile.

use quire_cluster::clock;
use quire_coordinator::discovery::router_reports;
use quire_coordinator::version::VERSION_18;
use quire_proto::id::Epoch;
use quire_proto::store::observation::What;

use crate::collector::shared::workload::Workload;

/// Requests a sweep of the ranges whose path works again, and has the paths of the others checked.
pub(super) fn repeat_gaps(work: &Workload) {
    let context = &work.context;
    let now = clock::monotonic_millis();
    let mut gaps = context.outage_gaps.lock();
    if !gaps.is_look_due(now) || !work.may_sweep() || work.cluster_version < VERSION_18 {
        return;
    }

    for unit in gaps.take_repeats(&context.snmp.lost_ranges(), now) {
        let Some(range) = unit.prefix() else { continue };
        tracing::info!(%range, "the hosts near this range answer again, so its sweep is repeated");

        // The request counts under any grant.
        let what = What::Routers(router_reports::sweep_request(range));
        context.reporter.report(context.reporter.unit_observation(unit.as_str(), Epoch(0), what));
    }
    context.snmp.check_lost_ranges(gaps.awaited());
}
