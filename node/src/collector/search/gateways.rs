//! The order of a first sweep that takes over a minute, in networks up to a /16.
//!
//! A campus behind one router gets one link's rate, so its first pass takes ten minutes. Before it, a node therefore samples
//! the gateways of its ranges. It then sweeps the live ranges, their neighbours, and only then the rest.

use std::collections::BTreeSet;
use std::net::{Ipv4Addr, SocketAddr};

use ipnet::{IpNet, Ipv4Net};
use quire_coordinator::network::block;
use quire_proto::id::UnitId;
use quire_proto::store::UnitRow;
use quire_snmp::{LINK_SHARE, SweepEvent};

use super::probes::{ScopedPeers, split_address};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::sweep_hints::sweep_hints;
use crate::collector::shared::workload::Workload;
use crate::collector::tasks::{TaskSet, catch_panic};

/// The last octets that are sampled.
const GATEWAY_HOSTS: [u32; 2] = [1, 254];

#[derive(Default)]
pub(super) struct GatewaySamples {
    /// At most one. It returns the first addresses of the live ranges.
    pub(super) tasks: TaskSet<BTreeSet<Ipv4Addr>>,
    /// The ranges of that task.
    sampling: Vec<UnitId>,
    /// The ranges that were sampled, and have had no first pass since.
    sampled: BTreeSet<UnitId>,
    /// Those of them that go first.
    likely: BTreeSet<UnitId>,
    /// Those that follow.
    neighbours: BTreeSet<UnitId>,
}

/// The prefix of a whole range that no sweep has touched. Loopback has no limit of a link.
fn unswept_range(id: &UnitId, row: &UnitRow) -> Option<Ipv4Net> {
    let range = block::as_range(id.prefix()?)?;
    (row.sweep.is_none() && !range.addr().is_loopback()).then_some(range)
}

impl GatewaySamples {
    pub(super) fn likely(&self) -> impl Iterator<Item = &UnitId> {
        self.likely.iter()
    }

    /// Whether the other ranges must wait, because they would share the link with the likely ones.
    pub(super) fn holds_others(&self) -> bool {
        !self.tasks.is_empty() || !self.likely.is_empty()
    }

    /// Samples this node's new ranges, if `nodes` with as many would need over a minute for them on one link.
    pub(super) fn start(&mut self, work: &Workload, nodes: usize) {
        let rate = work.zone_rate();
        // The other ranges wait for the sample, so it leaves slow networks out.
        let is_wanted = |id: &UnitId| work.may_search(id) && work.network_rate(id).is_none();
        let new = work
            .units
            .iter()
            .filter(|(id, row)| row.sweep.is_none() && !self.sampled.contains(*id) && is_wanted(id));
        let (ids, ranges): (Vec<_>, Vec<_>) =
            new.filter_map(|(id, row)| Some((id.clone(), unswept_range(id, row)?))).unzip();

        let packets_a_minute = 60 * rate as usize / LINK_SHARE as usize;
        if !self.tasks.is_empty() || rate == 0 || 256 * ranges.len() * nodes <= packets_a_minute {
            return;
        }

        self.sampling = ids;
        let context = work.context.clone();
        self.tasks.spawn(async move {
            catch_panic("gateways", live_ranges(&context, &ranges)).await.unwrap_or_default()
        });
    }

    pub(super) fn finish(&mut self, live: &BTreeSet<Ipv4Addr>) {
        for id in std::mem::take(&mut self.sampling) {
            let Some(IpNet::V4(range)) = id.prefix() else { continue };
            let first = range.network().to_bits();
            let is_live = |first: u32| live.contains(&Ipv4Addr::from_bits(first));

            if is_live(first) {
                self.likely.insert(id.clone());
            } else if is_live(first.wrapping_sub(256)) || is_live(first.wrapping_add(256)) {
                self.neighbours.insert(id.clone());
            }
            self.sampled.insert(id);
        }
    }

    /// Forgets the ranges that no longer wait for this node's first pass. True if further ranges have become likely.
    pub(super) fn retain(&mut self, is_waiting: impl Fn(&UnitId) -> bool) -> bool {
        if self.sampled.is_empty() {
            return false;
        }
        for units in [&mut self.sampled, &mut self.likely, &mut self.neighbours] {
            units.retain(&is_waiting);
        }

        let is_next_wave = self.likely.is_empty() && !self.neighbours.is_empty();
        if is_next_wave {
            self.likely = std::mem::take(&mut self.neighbours);
        }
        is_next_wave
    }

    /// Lets the other ranges go on without this one, whose pass has ended in any way.
    pub(super) fn end_pass(&mut self, id: &UnitId) {
        self.likely.remove(id);
    }

    pub(super) fn interrupt(&mut self) {
        self.tasks = TaskSet::new();
    }
}

/// Probes and pings the gateways. The result only decides the order, so silence needs no proof.
async fn live_ranges(context: &TaskContext, ranges: &[Ipv4Net]) -> BTreeSet<Ipv4Addr> {
    let discovery = &context.settings.discovery;
    let routers = sweep_hints(context, Ipv4Net::default().into()).routers;
    let gateways = ranges
        .iter()
        .flat_map(|range| GATEWAY_HOSTS.map(|host| Ipv4Addr::from_bits(range.network().to_bits() | host)));

    // A router that was asked already needs no probe to count as alive.
    let (known, unknown): (Vec<_>, Vec<_>) = gateways.partition(|ip| routers.contains(&(*ip).into()));
    let mut live: BTreeSet<Ipv4Addr> =
        known.into_iter().map(|ip| block::range_around(ip).network()).collect();
    let peers = unknown.into_iter().map(|ip| SocketAddr::from((ip, discovery.port)));

    let groups =
        ScopedPeers::split(context, peers.filter(|peer| !is_excluded(peer.ip(), &discovery.exclude)));
    let sweeps = Vec::from_iter(
        groups.iter().map(|group| group.probe_in_steps(false, None, |_| true, Vec::into_iter)),
    );
    for mut events in sweeps {
        while let Some(event) = events.recv().await {
            match event {
                SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } => {
                    live.insert(split_address(peer).0);
                }
                SweepEvent::Progress { steps, .. } => {
                    live.extend(steps.iter().filter(|step| step.icmp_hosts > 0).map(|step| *step.range.ip()));
                }
                SweepEvent::Done(_) => {}
            }
        }
    }
    live
}
