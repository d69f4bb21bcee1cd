//! Totals of the units by node, kept up to date from the rows that change.
//!
//! A site may have many thousands of units, which a status, a page or a check-in must not read. A block counts as the
//! ranges that it stands for. Memory: about 250 bytes a row.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_proto::id::{Millis, NodeId, fnv1a};
use quire_proto::store::{Member, UnitRow};

use super::progress::{self, SweepProgress, SweepSums};
use super::search_tally::SearchCounts;
use super::sweep_state::SweepState;
use crate::calendar::Schedule;
use crate::discovery::networks::network_name;
use crate::network::{block, printer_reach};
use crate::settings::{AppliedRules, DiscoverySettings, NetworkRules, Segment};
use crate::silence::range::fault_at_version_16;
use crate::store::{rows, silent_count};

/// A searched network. They sort by zone and address.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Network {
    zone: String,
    first: Option<IpAddr>,
    name: String,
}

/// Where a unit is in its latest search.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum SearchStage {
    /// The search began at this time, and has yet to finish the unit.
    Open(Millis),
    Finished {
        at: Millis,
        due_at: Millis,
    },
    Unassigned,
}

/// What one unit adds to the totals.
struct UnitShare {
    node: NodeId,
    devices: u32,
    /// The further devices that other nodes read.
    readers: Box<[(NodeId, u32)]>,
    /// A hash of the last sweep's result, if that has failures.
    failures: Option<u64>,
    /// Whether it keeps a `printers lost` of cluster version 16 open.
    has_fault: bool,
    /// Whether a printer has missed a read, or the range still has a diagnosis.
    has_silent_printers: bool,
    network: Arc<Network>,
    prefix: Option<IpNet>,
    due_at: Millis,
    sweep: SweepSums,
    stage: SearchStage,
    search: SearchCounts,
}

/// The totals of one node's units.
#[derive(Debug, Default, PartialEq)]
pub struct NodeTotals {
    pub units: u64,
    pub devices: u64,
    /// The number of its units in each network.
    networks: BTreeMap<Arc<Network>, u64>,
    /// By the time at which they are due. Most units share theirs, a slot of the schedule.
    sweeps: BTreeMap<Millis, SweepSums>,
}

impl NodeTotals {
    /// The networks in which the node has a unit, ordered by zone and address.
    pub fn network_names(&self) -> impl ExactSizeIterator<Item = &str> {
        self.networks.keys().map(|network| network.name.as_str())
    }

    /// The progress of the sweeps that are due.
    pub fn progress(&self, now: Millis) -> SweepProgress {
        progress::of_nodes(&[self.due_sweeps(now)])
    }

    fn due_sweeps(&self, now: Millis) -> SweepSums {
        self.sweeps.range(..=now).map(|(_, sums)| sums).fold(SweepSums::default(), SweepSums::plus)
    }

    fn add(&mut self, unit: &mut UnitShare) {
        self.units += unit.sweep.units;
        self.devices += u64::from(unit.devices);

        // The units of a network share one copy of its name.
        let network = self.networks.entry(Arc::clone(&unit.network));
        unit.network = Arc::clone(network.key());
        *network.or_default() += 1;

        let sums = self.sweeps.entry(unit.due_at).or_default();
        *sums = sums.plus(&unit.sweep);
    }

    fn subtract(&mut self, unit: &UnitShare) {
        self.units -= unit.sweep.units;
        self.devices -= u64::from(unit.devices);

        match self.networks.get_mut(&unit.network) {
            Some(count) if *count > 1 => *count -= 1,
            _ => drop(self.networks.remove(&unit.network)),
        }

        let sums = self.sweeps.remove(&unit.due_at).unwrap_or_default();
        if sums.units > unit.sweep.units {
            self.sweeps.insert(unit.due_at, sums.minus(&unit.sweep));
        }
    }
}

/// The totals under one version of the settings.
pub struct UnitTotals {
    schedule: Schedule,
    rules: NetworkRules,
    /// The zone of each member, if that may decide the rules of a unit without one.
    member_zones: BTreeMap<NodeId, String>,
    ranges: Vec<Segment>,
    hide: Vec<IpNet>,
    /// By the key of the unit's row.
    units: BTreeMap<Box<[u8]>, UnitShare>,
    nodes: BTreeMap<NodeId, NodeTotals>,
    /// The addresses in each stage, unless there are none.
    stages: BTreeMap<SearchStage, u64>,
    search: SearchCounts,
}

impl UnitTotals {
    /// Totals without any unit yet. They will leave out the units inside `hide`.
    pub fn new(discovery: &DiscoverySettings, hide: &[IpNet]) -> UnitTotals {
        UnitTotals {
            schedule: discovery.schedule.clone(),
            rules: discovery.rules.clone(),
            member_zones: BTreeMap::new(),
            ranges: progress::range_segments(discovery),
            hide: hide.to_vec(),
            units: BTreeMap::new(),
            nodes: BTreeMap::new(),
            stages: BTreeMap::new(),
            search: SearchCounts::default(),
        }
    }

    /// Whether these settings would give the same totals.
    pub fn is_valid_for(&self, discovery: &DiscoverySettings) -> bool {
        self.schedule == discovery.schedule
            && self.rules == discovery.rules
            && self.ranges == progress::range_segments(discovery)
    }

    /// Call before any unit is added.
    #[must_use]
    pub fn with_members(self, members: &[Member]) -> UnitTotals {
        UnitTotals { member_zones: self.zones_of(members), ..self }
    }

    /// Whether these members would give the same totals.
    pub fn is_valid_with(&self, members: &[Member]) -> bool {
        self.member_zones == self.zones_of(members)
    }

    fn zones_of(&self, members: &[Member]) -> BTreeMap<NodeId, String> {
        let has_rules = |member: &&Member| self.rules.zone_names().any(|zone| zone == member.zone);
        members.iter().filter(has_rules).map(|member| (NodeId(member.id), member.zone.clone())).collect()
    }

    fn rules_of(&self, zone: &str, owner: NodeId, prefix: Option<IpNet>) -> AppliedRules<'_> {
        let zone = self.member_zones.get(&owner).map_or(zone, String::as_str);
        prefix.map_or_else(|| self.rules.of_zone(zone), |prefix| self.rules.at(zone, prefix))
    }

    /// The rules of the units whose sweep is due, once for each network and owner. Empty if no place has limits.
    fn rules_of_due(&self, now: Millis) -> Vec<AppliedRules<'_>> {
        if !self.rules.has_limits() {
            return Vec::new();
        }

        let due = self.units.values().filter(|unit| unit.due_at <= now && unit.node != NodeId::UNASSIGNED);
        let places = BTreeMap::from_iter(due.map(|unit| ((&unit.network, unit.node), unit.prefix)));
        places
            .into_iter()
            .map(|((network, owner), prefix)| self.rules_of(&network.zone, owner, prefix))
            .collect()
    }

    /// When the search goes on, if all sweeps that are due wait for their search hours.
    pub fn waits_until(&self, now: Millis) -> Option<Millis> {
        self.rules_of_due(now).iter().map(|rules| rules.opens_at(now)).min().filter(|at| *at > now)
    }

    #[must_use]
    pub fn with_units(mut self, rows: &[UnitRow]) -> UnitTotals {
        for row in rows {
            self.set(row.unit.as_bytes(), Some(row));
        }
        self
    }

    /// Records that a unit's row was written, or with `None` deleted. Returns whether that may have changed which
    /// networks are searched, or what failed in them.
    pub fn set(&mut self, key: &[u8], row: Option<&UnitRow>) -> bool {
        let before = self.units.remove(key);
        if let Some(before) = &before {
            self.nodes.entry(before.node).or_default().subtract(before);
            for (node, devices) in &before.readers {
                self.nodes.entry(*node).or_default().devices -= u64::from(*devices);
            }
            self.search = self.search.minus(before.search);

            let left = self.stages.remove(&before.stage).unwrap_or(0) - before.sweep.addresses();
            self.stages.extend((left > 0).then_some((before.stage, left)));
        }

        let shown_part = row.and_then(|row| block::without_hidden(row, &self.hide));
        let row =
            shown_part.as_ref().or(row).filter(|row| !self.is_hidden(row) && block::range_count(row) > 0);
        let Some(row) = row else { return before.is_some() };
        let mut unit = self.share_of(row);
        self.nodes.entry(unit.node).or_default().add(&mut unit);
        for (node, devices) in &unit.readers {
            self.nodes.entry(*node).or_default().devices += u64::from(*devices);
        }
        self.search = self.search.plus(unit.search);
        if unit.sweep.addresses() > 0 {
            *self.stages.entry(unit.stage).or_default() += unit.sweep.addresses();
        }

        let affects_networks = before.is_none_or(|before| {
            before.failures != unit.failures
                || before.has_fault != unit.has_fault
                || before.network != unit.network
        });
        self.units.insert(key.into(), unit);
        affects_networks
    }

    /// The number of all address ranges.
    pub fn count(&self) -> u64 {
        self.nodes.values().map(|node| node.units).sum()
    }

    /// The number of rows that a scan of the units reads.
    pub fn row_count(&self) -> u64 {
        self.units.len() as u64
    }

    /// [`NodeId::UNASSIGNED`] has the units without an owner.
    pub fn of_node(&self, node: NodeId) -> &NodeTotals {
        static EMPTY: NodeTotals =
            NodeTotals { units: 0, devices: 0, networks: BTreeMap::new(), sweeps: BTreeMap::new() };
        self.nodes.get(&node).unwrap_or(&EMPTY)
    }

    /// The progress of the search in the units that have an owner: those that are due, and those that it has finished.
    pub fn progress(&self, now: Millis) -> SweepProgress {
        let owners = self.nodes.iter().filter(|(node, _)| **node != NodeId::UNASSIGNED);
        let due = progress::of_nodes(&Vec::from_iter(owners.map(|(_, totals)| totals.due_sweeps(now))));
        if due.units == 0 {
            return due;
        }

        // The estimate knows neither closed hours nor the rates of single networks.
        let is_held = self.rules_of_due(now).iter().any(|rules| rules.rate.is_some() || !rules.is_open(now));
        let seconds_left = due.seconds_left.filter(|_| !is_held);
        SweepProgress { seconds_left, ..due.with_finished(self.finished_addresses(now)) }
    }

    /// The addresses that were finished after the oldest open search began.
    fn finished_addresses(&self, now: Millis) -> u64 {
        let began_at = self.stages.keys().filter_map(|stage| match *stage {
            SearchStage::Open(began_at) => Some(began_at),
            SearchStage::Finished { due_at, .. } => (due_at <= now).then_some(due_at),
            SearchStage::Unassigned => None,
        });
        let Some(began_at) = began_at.min() else { return 0 };

        let is_part = |stage: &SearchStage| matches!(*stage, SearchStage::Finished { at, due_at } if at >= began_at && due_at > now);
        self.stages.iter().filter(|(stage, _)| is_part(stage)).map(|(_, addresses)| addresses).sum()
    }

    /// The number of devices in the ranges with silent printers; `None` if there is no such range.
    pub fn devices_in_silent_ranges(&self) -> Option<u64> {
        let silent = self.units.values().filter(|unit| unit.has_silent_printers);
        silent.map(|unit| u64::from(unit.devices)).reduce(|sum, devices| sum + devices)
    }

    pub fn search_counts(&self) -> SearchCounts {
        self.search
    }

    fn is_hidden(&self, row: &UnitRow) -> bool {
        row.prefix.parse().is_ok_and(|prefix: IpNet| self.hide.iter().any(|hidden| hidden.contains(&prefix)))
    }

    fn share_of(&self, row: &UnitRow) -> UnitShare {
        let segment: Option<IpNet> = row.segment.parse().ok();
        let range = self.ranges.iter().find(|range| Some(range.prefix) == segment && range.zone == row.zone);
        let range_start = range.and_then(|range| range.range).map(|(first, _)| IpAddr::V4(first));
        let network = Network {
            zone: row.zone.clone(),
            first: range_start.or(segment.map(|segment| segment.network())),
            name: range.map_or_else(|| row.segment.clone(), |range| network_name(range, &self.hide)),
        };

        let readers: Box<[_]> = printer_reach::reader_counts(row).collect();
        let read_by_others = readers.iter().map(|(_, devices)| devices).sum();

        let prefix = row.prefix.parse().ok();
        let schedule = self.rules_of(&row.zone, NodeId(row.node), prefix).schedule(&self.schedule);
        let due_at = SweepState::of(row).next_due(&schedule);
        let stage = match progress::search_began_at(row, &schedule) {
            _ if row.node == 0 => SearchStage::Unassigned,
            Some(began_at) => SearchStage::Open(began_at),
            None => SearchStage::Finished { at: Millis(row.swept_at_ms), due_at },
        };

        UnitShare {
            stage,
            prefix,
            node: NodeId(row.node),
            devices: rows::active_devices_in(row).saturating_sub(read_by_others),
            readers,
            failures: row
                .last_sweep_has_failures
                .then(|| fnv1a(row.last_sweep.iter().flat_map(prost::Message::encode_to_vec))),
            has_fault: fault_at_version_16(row).is_some(),
            has_silent_printers: silent_count::of_unit(row).missed > 0 || row.diagnosis.is_some(),
            network: Arc::new(network),
            due_at,
            sweep: SweepSums::of(row, &self.ranges),
            search: SearchCounts::of_row(row),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quire_proto::store::SweepMark;

    use super::*;
    use crate::settings::Settings;

    const NOW: Millis = Millis(1_795_345_200_000);

    fn unit(number: u8) -> UnitRow {
        let prefix = format!("10.{}.{number}.0/24", number / 3);
        let segment = format!("10.{}.0.0/16", number / 3);
        UnitRow { unit: format!("any:{prefix}"), prefix, segment, zone: "any".into(), ..UnitRow::default() }
    }

    proptest! {
        #[test]
        fn totals_after_any_changes_equal_those_of_the_remaining_rows(
            changes in prop::collection::vec((0..9u8, 0..3u64, 0..256u32, 0..3u8), 0..60),
        ) {
            let discovery = Settings::default().discovery;
            let mut totals = UnitTotals::new(&discovery, &[]);
            let mut rows = BTreeMap::new();
            for (number, node, done, kind) in changes {
                let finished = kind == 1;
                let mark = SweepMark { started_at_ms: NOW.0, total: 256, done, finished, ..SweepMark::default() };
                let row = UnitRow { node, devices: done, sweep: Some(mark), marked_at_ms: NOW.0 + 500, ..unit(number) };
                if kind == 0 { rows.remove(&number) } else { rows.insert(number, row) };
                totals.set(unit(number).unit.as_bytes(), rows.get(&number));
            }

            let rows = Vec::from_iter(rows.into_values());
            let fresh = UnitTotals::new(&discovery, &[]).with_units(&rows);
            for node in (0..3).map(NodeId) {
                prop_assert_eq!(totals.of_node(node), fresh.of_node(node));
            }
            let due = rows.iter().filter(|row| row.node > 0 && progress::is_due(row, &discovery.schedule, NOW));
            let due = progress::summarize(due, &discovery);
            let all = totals.progress(NOW);
            prop_assert_eq!(all, due.with_finished(all.addresses - due.addresses));
            prop_assert_eq!(all, fresh.progress(NOW));
            prop_assert_eq!(totals.count(), rows.len() as u64);
            prop_assert_eq!(totals.search_counts(), fresh.search_counts());
        }
    }

    #[test]
    fn only_new_dropped_and_failing_units_affect_the_networks() {
        let mut totals = UnitTotals::new(&Settings::default().discovery, &[]);
        let moved = UnitRow { node: 2, swept_at_ms: NOW.0, ..unit(1) };
        let failing = UnitRow { last_sweep_has_failures: true, ..unit(1) };

        let rows = [Some(unit(1)), Some(moved), Some(failing), Some(unit(1)), Some(unit(1)), None];
        assert_eq!(rows.map(|row| totals.set(b"key", row.as_ref())), [true, false, true, true, false, true]);
    }

    #[test]
    fn totals_name_an_address_range_as_it_was_typed_and_hold_until_the_ranges_change() {
        let discovery = Settings::parse("discovery.segments = ['10.0.1.0-90']").unwrap().discovery;
        let mut totals = UnitTotals::new(&discovery, &[]).with_units(&[unit(1)]);
        let row = UnitRow { segment: "10.0.1.0/26".into(), ..unit(1) };

        assert!(totals.set(row.unit.as_bytes(), Some(&row)));
        assert_eq!(
            Vec::from_iter(totals.of_node(NodeId::UNASSIGNED).network_names()),
            ["10.0.1.0-10.0.1.90"]
        );
        assert!(totals.is_valid_for(&discovery) && !totals.is_valid_for(&Settings::default().discovery));
    }
}
