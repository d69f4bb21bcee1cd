//! What the reach probes say about the nodes: which of them get into which parts of a network, and which are behind a line.
//!
//! `turns` repeats a search only where this shows a difference. Every node derives it from the rows of the ranges with printers.
//!
//! An *area* is a /16 of a network, or the whole network if that is smaller or IPv6.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::id::UnitId;
use quire_proto::store::UnitRow;

use crate::network::block::MIN_BLOCK_PREFIX_LEN;
use crate::network::printer_reach::{self, RangeReach};
use crate::planner::SearchNode;
use crate::store::unit_view::UnitView;

/// A node that hears no printer is *unheard* once so many areas have printers that have ignored it. In fewer, a firewall may just
/// give each area to another node.
const MIN_CLOSED_AREAS: usize = 8;

/// The nodes' results in a range with printers.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ReachPattern {
    pub(super) reach: RangeReach,
    /// The nodes that are attached to the range.
    on_link: BTreeSet<u64>,
}

impl ReachPattern {
    /// Whether the range shows that this node's packets get into the area. A printer on a node's own link says nothing about
    /// its router, so it counts only for units on that link.
    pub(super) fn vouches_for(&self, node: &SearchNode) -> bool {
        self.reach.hearing.contains(&node.id) && (!self.on_link.contains(&node.id) || node.hops == Some(0))
    }
}

/// The patterns of an area or a network, each with its number of ranges.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ReachPatterns(BTreeMap<ReachPattern, u32>);

impl ReachPatterns {
    pub(super) fn iter(&self) -> impl Iterator<Item = &ReachPattern> {
        self.0.keys()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The number of ranges whose pattern is wanted.
    pub(super) fn count(&self, is_wanted: impl Fn(&ReachPattern) -> bool) -> u32 {
        self.0.iter().filter(|(pattern, _)| is_wanted(pattern)).map(|(_, ranges)| ranges).sum()
    }

    /// Whether some range is closed to some node.
    pub(super) fn has_difference(&self) -> bool {
        self.iter().any(|pattern| !pattern.reach.silent.is_empty())
    }

    /// Keeps only the magnitude of each number, so that a further range seldom changes anything.
    fn round(&mut self) {
        self.0.values_mut().for_each(|ranges| *ranges = 1 << ranges.ilog2());
    }
}

/// The evidence about one searched network.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct NetworkEvidence {
    /// This and `areas` are empty while all nodes get into all ranges.
    pub(super) whole: ReachPatterns,
    areas: BTreeMap<IpNet, ReachPatterns>,
    /// The areas in which a branch node is the nearest to some printers, each with that node.
    branch_areas: BTreeSet<(IpNet, u64)>,
}

/// The evidence about the surroundings of one unit.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct UnitEvidence {
    /// A printer is known in the unit's network.
    pub(super) has_printers: bool,
    pub(super) area: ReachPatterns,
    pub(super) network: ReachPatterns,
    /// The branch nodes that would search the unit through their line.
    pub(super) distant: BTreeSet<u64>,
}

impl UnitEvidence {
    /// Whether some range around the unit is closed to some node.
    pub fn has_difference(&self) -> bool {
        self.area.has_difference() || self.network.has_difference()
    }
}

#[derive(Clone, Debug, PartialEq)]
struct RangeFacts {
    zone: String,
    segment: String,
    area: IpNet,
    pattern: ReachPattern,
    /// By node. An own link counts as one hop, because it does not tell the nodes of one building apart.
    hops: BTreeMap<u64, u32>,
}

#[derive(Clone, Debug, Default, PartialEq)]
struct EvidenceSummary {
    /// By zone and segment: the networks with printers.
    networks: BTreeMap<(String, String), NetworkEvidence>,
    /// The nodes behind a line, each with the number of nodes at its place.
    branches: BTreeMap<u64, u32>,
    /// The nodes that hear no printer anywhere. They count as one branch, which leaves the empty space of blocks and most of
    /// the rate to the others.
    unheard: BTreeSet<u64>,
}

/// The evidence of all ranges.
#[derive(Clone, Debug, Default)]
pub struct ReachEvidence {
    ranges: BTreeMap<String, RangeFacts>,
    is_changed: bool,
    summary: EvidenceSummary,
}

fn area_of(unit: UnitView<'_>) -> IpNet {
    if !unit.is_in_large_network() {
        return unit.network;
    }
    IpNet::new_assert(unit.prefix.addr(), MIN_BLOCK_PREFIX_LEN).trunc()
}

impl RangeFacts {
    fn of(row: &UnitRow) -> Option<RangeFacts> {
        if row.devices == 0 {
            return None;
        }

        let area = area_of(UnitView::of(row)?);
        let reach = RangeReach::of(&row.printers);
        let measured = || {
            reach
                .hearing
                .iter()
                .filter_map(|node| Some((*node, printer_reach::median_hops(&row.printers, *node)?)))
        };

        let on_link = measured().filter(|(_, hops)| *hops == 0).map(|(node, _)| node).collect();
        let hops = measured().map(|(node, hops)| (node, hops.max(1))).collect();
        let pattern = ReachPattern { reach, on_link };
        Some(RangeFacts { zone: row.zone.clone(), segment: row.segment.clone(), area, pattern, hops })
    }
}

impl ReachEvidence {
    /// The evidence of these rows.
    pub fn of_rows<'r>(rows: impl IntoIterator<Item = &'r UnitRow>) -> ReachEvidence {
        let ranges = rows.into_iter().filter_map(|row| Some((row.unit.clone(), RangeFacts::of(row)?)));
        let mut evidence =
            ReachEvidence { ranges: ranges.collect(), is_changed: true, ..ReachEvidence::default() };
        evidence.summarize();
        evidence
    }

    /// Takes a unit's row, or `None` if the unit is gone. It has no effect until [`Self::summarize`].
    pub fn follow(&mut self, id: &UnitId, row: Option<&UnitRow>) {
        let facts = row.and_then(RangeFacts::of);
        if self.ranges.get(id.as_str()) == facts.as_ref() {
            return;
        }

        self.is_changed = true;
        match facts {
            Some(facts) => self.ranges.insert(id.to_string(), facts),
            None => self.ranges.remove(id.as_str()),
        };
    }

    /// Makes the next [`Self::summarize`] start anew, for another cluster version.
    pub fn invalidate(&mut self) {
        self.is_changed = true;
    }

    pub fn is_outdated(&self) -> bool {
        self.is_changed
    }

    /// The ids of the ranges that it has.
    pub fn units(&self) -> impl Iterator<Item = &str> {
        self.ranges.keys().map(String::as_str)
    }

    /// Brings the evidence up to date. True if the turns of other units than the changed ones may be different now.
    pub fn summarize(&mut self) -> bool {
        if !std::mem::take(&mut self.is_changed) {
            return false;
        }

        let branches = self.find_branches();

        let mut networks: BTreeMap<(String, String), NetworkEvidence> = BTreeMap::new();
        for facts in self.ranges.values() {
            let network = networks.entry((facts.zone.clone(), facts.segment.clone())).or_default();
            if !facts.pattern.reach.hearing.is_empty() {
                network.add(facts, &branches);
            }
        }
        networks.values_mut().for_each(NetworkEvidence::finish);

        let unheard = self.find_unheard();
        let summary = EvidenceSummary { networks, branches, unheard };
        let has_changed = summary != self.summary;
        self.summary = summary;
        has_changed
    }

    /// Two nodes are at one place if no range is nearer to one of them. The place with the most nodes is the centre; of two
    /// such places, the one that is nearer to the printers. The nodes at all other places are behind a line.
    fn find_branches(&self) -> BTreeMap<u64, u32> {
        let mut distances: BTreeMap<(&str, &BTreeMap<u64, u32>), u32> = BTreeMap::new();
        for facts in self.ranges.values() {
            *distances.entry((&facts.zone, &facts.hops)).or_default() += 1;
        }

        let mut totals: BTreeMap<u64, (u32, u32)> = BTreeMap::new();
        let mut is_apart: BTreeMap<u64, BTreeMap<u64, bool>> = BTreeMap::new();
        for ((_, hops), ranges) in distances {
            for (node, own_hops) in hops {
                let (sum, count) = totals.entry(*node).or_default();
                *sum += own_hops * ranges;
                *count += ranges;

                let others = is_apart.entry(*node).or_default();
                hops.iter().for_each(|(other, hops)| *others.entry(*other).or_default() |= hops != own_hops);
            }
        }

        let place_size = |node: u64| is_apart[&node].values().filter(|is_apart| !**is_apart).count() as u32;
        let centrality =
            |node: u64| (Reverse(place_size(node)), totals[&node].0 * 100 / totals[&node].1, node);

        // Nodes that share no range, as in different zones, are never compared.
        let is_branch = |node: &u64| {
            let centre = is_apart[node].keys().min_by_key(|other| centrality(**other));
            centre.is_some_and(|centre| is_apart[node][centre])
        };
        totals.keys().copied().filter(is_branch).map(|node| (node, place_size(node))).collect()
    }

    fn find_unheard(&self) -> BTreeSet<u64> {
        let mut hearing = BTreeSet::new();
        let mut closed_areas: BTreeMap<u64, BTreeSet<IpNet>> = BTreeMap::new();
        for facts in self.ranges.values().filter(|facts| !facts.pattern.reach.hearing.is_empty()) {
            let reach = &facts.pattern.reach;
            hearing.extend(reach.hearing.iter().copied());
            for node in &reach.silent {
                closed_areas.entry(*node).or_default().insert(facts.area);
            }
        }

        closed_areas.retain(|node, areas| areas.len() >= MIN_CLOSED_AREAS && !hearing.contains(node));
        closed_areas.into_keys().collect()
    }

    /// The number of nodes that share a node's line; `None` if it is not behind one.
    pub fn line_users(&self, node: u64) -> Option<u32> {
        let unheard = &self.summary.unheard;
        self.summary.branches.get(&node).copied().or(unheard.contains(&node).then_some(unheard.len() as u32))
    }

    pub fn around(&self, unit: UnitView<'_>) -> UnitEvidence {
        let row = unit.row;
        let network = self.summary.networks.get(&(row.zone.clone(), row.segment.clone()));
        let area = area_of(unit);
        let is_distant =
            |node: &u64| network.is_none_or(|network| !network.branch_areas.contains(&(area, *node)));
        let unheard = self.summary.unheard.iter().copied().filter(|_| unit.is_block());

        UnitEvidence {
            has_printers: network.is_some(),
            area: network.and_then(|network| network.areas.get(&area)).cloned().unwrap_or_default(),
            // Only a block looks beyond its area.
            network: network
                .filter(|_| unit.is_block())
                .map(|network| network.whole.clone())
                .unwrap_or_default(),
            distant: self.summary.branches.keys().copied().filter(is_distant).chain(unheard).collect(),
        }
    }
}

impl NetworkEvidence {
    fn add(&mut self, facts: &RangeFacts, branches: &BTreeMap<u64, u32>) {
        for patterns in [&mut self.whole, self.areas.entry(facts.area).or_default()] {
            *patterns.0.entry(facts.pattern.clone()).or_default() += 1;
        }

        let fewest_hops = facts.hops.values().min();
        let nearest = facts
            .hops
            .iter()
            .filter(|(node, hops)| Some(*hops) == fewest_hops && branches.contains_key(node));
        self.branch_areas.extend(nearest.map(|(node, _)| (facts.area, *node)));
    }

    fn finish(&mut self) {
        if !self.whole.has_difference() {
            self.whole = ReachPatterns::default();
            self.areas.clear();
        }

        self.whole.round();
        self.areas.values_mut().for_each(ReachPatterns::round);
    }
}
