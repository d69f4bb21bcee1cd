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

/// The minimum share, which lets an idle node start sending and so show its demand.
const IDLE_SHARE: f64 = 0.02;
/// The most that all idle nodes get together.
const ALL_IDLE_SHARES: f64 = 0.05;
/// The demand assumed for a node that is stalled or has no fresh report. It may not learn its weight, and then falls
/// back to its reserve, which must fit into this share.
const UNKNOWN_DEMAND: f64 = 0.15;
const WEIGHT_SCALE: f64 = 100_000.0;

const WINDOW_MS: u64 = 1_000;
/// A node that sends this fraction of its limit counts as held back by the limit.
const SATURATION: f64 = 0.7;
/// The ratio of demand to packets sent. It keeps a node below [`SATURATION`].
const HEADROOM: f64 = 1.6;

/// Measures the part of the zone's rate that one node can use.
#[derive(Clone, Copy, Debug, Default)]
pub struct DemandMeter {
    window_start: Millis,
    /// The packet count at `window_start`.
    packets_before: u64,
    /// The node's lowest share in this window.
    min_share: f64,
    demand: u32,
}

impl DemandMeter {
    /// Returns the demand, given all `packets` sent so far and the node's `share` of the zone's `rate`.
    pub fn measure(&mut self, packets: u64, share: f64, rate: u32, now: Millis) -> u32 {
        self.min_share = self.min_share.min(share);
        let window_ms = now.0.saturating_sub(self.window_start.0);
        if window_ms < WINDOW_MS {
            return self.demand;
        }

        let sent = packets.saturating_sub(self.packets_before) as f64;
        let zone_packets = f64::from(rate) * window_ms as f64 / 1_000.0;
        let demand = if sent == 0.0 || rate == 0 {
            0
        } else if sent + 1.0 >= SATURATION * self.min_share * zone_packets {
            WHOLE_RATE
        } else {
            ((HEADROOM * (sent + 1.0) / zone_packets).min(1.0) * f64::from(WHOLE_RATE)) as u32
        };

        *self = DemandMeter { window_start: now, packets_before: packets, min_share: share, demand };
        demand
    }
}

/// One node's input to [`fair_shares`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct ShareRequest {
    /// The fraction of the zone's rate that the node can use.
    pub(crate) demand: f64,
    pub(crate) owns_units: bool,
}

/// Max-min fair shares for these demands. What is left over goes to the nodes that own units, or to all if none does.
pub(crate) fn fair_shares(nodes: &[ShareRequest]) -> Vec<f64> {
    let min_share = IDLE_SHARE.min(ALL_IDLE_SHARES / nodes.len() as f64);
    let wanted = |index: usize| nodes[index].demand.max(min_share);

    let mut by_demand: Vec<usize> = (0..nodes.len()).collect();
    by_demand.sort_by(|a, b| wanted(*a).total_cmp(&wanted(*b)));

    // From the lowest demand up, each node gets its demand, but at most an equal part of what is left.
    let mut shares = vec![0.0_f64; nodes.len()];
    let mut left = 1.0_f64;
    for (served, &index) in by_demand.iter().enumerate() {
        shares[index] = wanted(index).min(left / (nodes.len() - served) as f64);
        left -= shares[index];
    }
    if nodes.iter().any(|node| node.demand >= 1.0) {
        return shares;
    }

    // The rest raises the smallest shares first, so light loads leave the owners' shares equal and steady.
    if nodes.iter().any(|node| node.owns_units) {
        by_demand.retain(|index| nodes[*index].owns_units);
    }
    left += by_demand.iter().map(|index| shares[*index]).sum::<f64>();
    for (others, &index) in by_demand.iter().enumerate().rev() {
        shares[index] = shares[index].max(left / (others + 1) as f64);
        left -= shares[index];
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
        let zone_of: BTreeMap<u64, &str> = members
            .iter()
            .filter(|member| !member.witness)
            .map(|member| (member.id, member.zone.as_str()))
            .collect();
        let mut zones: BTreeMap<&str, Vec<&mut Heard>> = BTreeMap::new();
        for node in heard {
            node.set_stall(self.stall_of(NodeId(node.node)));
            if let Some(zone) = zone_of.get(&node.node) {
                zones.entry(zone).or_default().push(node);
            }
        }

        for nodes in zones.into_values() {
            let requests: Vec<ShareRequest> = nodes
                .iter()
                .map(|node| ShareRequest {
                    demand: self.demand_of(node, now),
                    owns_units: owners.contains(&node.node),
                })
                .collect();
            for (node, share) in nodes.into_iter().zip(fair_shares(&requests)) {
                node.rate_weight = ((share * WEIGHT_SCALE).round() as u32).max(1);
            }
        }
    }

    /// The fraction of its zone's rate that a node can use.
    fn demand_of(&self, node: &Heard, now: Millis) -> f64 {
        match self.reports.fresh(NodeId(node.node), now) {
            Some(report) if node.stall() == Stall::None => {
                f64::from(report.rate_demand) / f64::from(WHOLE_RATE)
            }
            _ => UNKNOWN_DEMAND,
        }
    }

    /// The nodes that would use all of their zone's rate.
    pub(super) fn saturated_nodes(&self) -> BTreeSet<u64> {
        self.reports
            .0
            .iter()
            .filter(|(_, known)| known.report.rate_demand == WHOLE_RATE)
            .map(|(node, _)| node.0)
            .collect()
    }
}
