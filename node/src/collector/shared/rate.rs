//! This node's share of the zone's packet rate.

use std::time::Duration;

use quire_cluster::clock;
use quire_coordinator::health::rate::{DemandMeter, WHOLE_RATE};
use quire_coordinator::planner::rate_share::{self, RateShare};
use quire_proto::store::{Member, Meta};

use super::context::TaskContext;

#[derive(Default)]
pub(crate) struct PacketRate {
    share: RateShare,
    demand: DemandMeter,
    /// The time between two packets, as last set in the SNMP engine.
    packet_interval: Option<Duration>,
}

impl PacketRate {
    /// Takes the share from the leader's latest claim.
    pub(crate) fn follow(&mut self, context: &TaskContext, members: &[Member], meta: &Meta) {
        let me = context.host.me();
        self.share.set_rate_per(context.settings.discovery.rate_per);
        self.share.handle_tables(members, meta, me.id.0, &me.zone, clock::monotonic_millis(), clock::now());
    }

    /// Limits the engine to this node's share of the zone's packet rate. The share can also change while no log entry
    /// is applied.
    pub(crate) fn update(&mut self, context: &TaskContext, is_sweeping: bool) {
        if let Some(at) = context.host.health().steady_at() {
            self.share.handle_steady(at);
        }

        let fraction = self.share.fraction(clock::monotonic_millis());
        let rate = context.settings.discovery.rate_in(&context.host.me().zone);
        let stats = context.snmp.stats();
        // Web and IPP requests may use only half of the share, so their packets count twice.
        let packets = stats.packets_sent + 2 * stats.external_packets;
        let demand = self.demand.measure(packets, fraction, rate, clock::monotonic_millis());

        context.host.health().set_rate_demand(if is_sweeping { WHOLE_RATE } else { demand });

        let interval = rate_share::packet_interval(rate, fraction);
        if self.packet_interval.replace(interval) != Some(interval) {
            context.snmp.set_interval(interval);
        }
    }
}
