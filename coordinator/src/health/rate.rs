//! Division of a zone's packet rate by demand.
//!
//! Each node measures its demand, and the leader puts max-min fair weights into its claim. `planner::rate_share` turns them into
//! limits that never add up to more than the rate.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Heard, Member};

use super::NodeHealth;

/// The demand of a node that would use all of the rate. Demands are in thousandths.
pub const WHOLE_RATE: u32 = 1_000;

/// The least share, with which an idle node can begin and so show its demand. Idle nodes together have at most the second.
const IDLE_SHARE: f64 = 0.02;
const ALL_IDLE_SHARES: f64 = 0.05;
/// A node that may not learn its weight falls back to its reserve, which must fit into this.
const UNKNOWN_DEMAND: f64 = 0.15;
const WEIGHT_SCALE: f64 = 100_000.0;

const WINDOW_MS: u64 = 1_000;
/// A node that sends this part of its limit is held back by it.
const SATURATION: f64 = 0.7;
/// Demand per packet sent. It keeps a node below [`SATURATION`].
const HEADROOM: f64 = 1.6;

/// Measures the part of the zone's rate that one node can use.
#[derive(Clone, Copy, Debug, Default)]
pub struct DemandMeter {
    /// The start of the window, and the packet count then.
    began: Millis,
    packets_before: u64,
    least_share: f64,
    demand: u32,
}

impl DemandMeter {
    /// Returns the demand, given all `packets` sent so far and the node's `share` of the zone's `rate`.
    pub fn measure(&mut self, packets: u64, share: f64, rate: u32, now: Millis) -> u32 {
        self.least_share = self.least_share.min(share);
        let window_ms = now.0.saturating_sub(self.began.0);
        if window_ms >= WINDOW_MS {
            let sent = packets.saturating_sub(self.packets_before) as f64;
            let whole = f64::from(rate) * window_ms as f64 / 1_000.0;
            let demand = if sent == 0.0 || rate == 0 {
                0
            } else if sent + 1.0 >= SATURATION * self.least_share * whole {
                WHOLE_RATE
            } else {
                ((HEADROOM * (sent + 1.0) / whole).min(1.0) * f64::from(WHOLE_RATE)) as u32
            };
            *self = DemandMeter { began: now, packets_before: packets, least_share: share, demand };
        }
        self.demand
    }
}

/// Max-min fair shares for these demands. What is left goes to the nodes that own units, which are marked true.
pub(super) fn fair_shares(nodes: &[(f64, bool)]) -> Vec<f64> {
    let least = IDLE_SHARE.min(ALL_IDLE_SHARES / nodes.len() as f64);
    let mut by_demand: Vec<usize> = (0..nodes.len()).collect();
    by_demand.sort_by(|a, b| nodes[*a].0.total_cmp(&nodes[*b].0));
    let (mut shares, mut left) = (vec![0.0; nodes.len()], 1.0);
    for (served, index) in by_demand.iter().enumerate() {
        shares[*index] = nodes[*index].0.max(least).min(left / (nodes.len() - served) as f64);
        left -= shares[*index];
    }
    // The smallest shares rise first, so light loads leave the owners' shares equal and steady.
    if nodes.iter().any(|(_, owns)| *owns) {
        by_demand.retain(|index| nodes[*index].1);
    }
    left += by_demand.iter().map(|index| shares[*index]).sum::<f64>();
    for (others, index) in by_demand.iter().enumerate().rev() {
        shares[*index] = shares[*index].max(left / (others + 1) as f64);
        left -= shares[*index];
    }
    shares
}

impl NodeHealth {
    /// Fills in the stalls and rate weights of a claim. `owners` are the nodes with units.
    pub(super) fn amend_heard(
        &self,
        heard: &mut [Heard],
        members: &[Member],
        owners: &BTreeSet<u64>,
        now: Millis,
    ) {
        let zone_of: BTreeMap<u64, &str> =
            members.iter().filter(|it| !it.witness).map(|it| (it.id, it.zone.as_str())).collect();
        let mut zones: BTreeMap<&str, Vec<&mut Heard>> = BTreeMap::new();
        for node in heard {
            node.set_stall(self.stall_of(NodeId(node.node)));
            if let Some(zone) = zone_of.get(&node.node) {
                zones.entry(zone).or_default().push(node);
            }
        }
        for nodes in zones.into_values() {
            let demand = |node: &Heard| {
                let report =
                    self.reports.fresh(NodeId(node.node), now).filter(|_| node.stall() == Stall::None);
                report.map_or(UNKNOWN_DEMAND, |it| f64::from(it.rate_demand) / f64::from(WHOLE_RATE))
            };
            let demands: Vec<_> =
                nodes.iter().map(|node| (demand(node), owners.contains(&node.node))).collect();
            for (node, share) in nodes.into_iter().zip(fair_shares(&demands)) {
                node.rate_weight = ((share * WEIGHT_SCALE).round() as u32).max(1);
            }
        }
    }

    /// The nodes that would use all of their zone's rate.
    pub(super) fn saturated_nodes(&self) -> BTreeSet<NodeId> {
        self.reports
            .0
            .iter()
            .filter(|(_, known)| known.report.rate_demand == WHOLE_RATE)
            .map(|(node, _)| *node)
            .collect()
    }
}
