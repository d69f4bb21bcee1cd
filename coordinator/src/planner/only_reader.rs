//! The printers that only one node reaches, and that are not read while it is away.
//!
//! A printer counts once every other working node has probed it in vain, or is kept from it by a zone or a placement.
//! A site with one collecting node has none, because that goes without saying.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{DeviceRow, Member, NodeReach, UnitRow};
use quire_proto::text::counted;

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, may_contact};
use crate::network::printer_reach::{self, result_of};
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// A node that alone reaches some printers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OnlyReader {
    pub node: NodeId,
    pub name: String,
    pub printers: u64,
    /// It is online, not drained, and able to collect.
    pub is_working: bool,
}

impl OnlyReader {
    pub fn printers_text(&self) -> String {
        counted(&self.printers, "printer")
    }

    /// The command that lists the printers, in backticks.
    pub fn list_command(&self) -> String {
        format!("`quire devices --only-node {}`", self.name)
    }
}

impl fmt::Display for OnlyReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Only {} reaches {}", self.name, self.printers_text())
    }
}

/// The ranges with printers that depend on one node.
#[derive(Default)]
pub struct OnlyReaders {
    view: PlanView,
    ranges: Vec<(UnitSpec, UnitRow)>,
}

impl OnlyReaders {
    /// The nodes that alone reach some printers. Reads all units.
    pub fn count(
        tables: &(impl TableRead + ?Sized),
        settings: &Settings,
    ) -> Result<Vec<OnlyReader>, TableError> {
        let only = OnlyReaders::read(tables, settings)?;
        let counts = only.counts(tables)?;

        let readers = rows::members(tables)?.into_iter().filter_map(|member| {
            let node = only.view.nodes.iter().find(|node| node.id.0 == member.id)?;
            let printers = *counts.get(&node.id)?;
            Some(OnlyReader { node: node.id, name: member.name, printers, is_working: node.is_eligible() })
        });
        Ok(readers.collect())
    }

    /// The same for one node.
    pub fn count_for(
        tables: &(impl TableRead + ?Sized),
        settings: &Settings,
        node: NodeId,
    ) -> Result<Option<OnlyReader>, TableError> {
        Ok(OnlyReaders::count(tables, settings)?.into_iter().find(|reader| reader.node == node))
    }

    /// Reads all units. A node counts as alive while the leader hears it.
    pub fn read(tables: &(impl TableRead + ?Sized), settings: &Settings) -> Result<OnlyReaders, TableError> {
        let mut members = rows::members(tables)?;
        members.retain(|member| !member.witness);
        if members.len() <= 1 {
            return Ok(OnlyReaders::default());
        }

        let meta = rows::meta(tables)?;
        let node = |member: &Member| {
            NodeView::of(member, rows::node_liveness(&meta, member.id).is_some(), Millis(0))
        };
        let nodes = members.iter().map(node).collect();
        let view = PlanView { nodes, placements: placements(settings, &members), ..PlanView::default() };

        let mut only = OnlyReaders { view, ranges: Vec::new() };
        tables.each(Table::Units, &[], |_, unit: UnitRow| {
            if !unit.printers.is_empty()
                && let Some(spec) = UnitSpec::of_row(&unit)
                && unit.printers.iter().any(|group| !only.needed(&spec, &group.nodes).is_empty())
            {
                only.ranges.push((spec, unit));
            }
            true
        })?;
        Ok(only)
    }

    /// The number of printers that each node alone reaches, without the nodes that have none.
    fn counts(&self, tables: &(impl TableRead + ?Sized)) -> Result<BTreeMap<NodeId, u64>, TableError> {
        let mut counts = BTreeMap::new();
        for (spec, unit) in &self.ranges {
            let mut count = |node: NodeId, printers: u64| *counts.entry(node).or_default() += printers;

            // With all other nodes offline, every range of a large site is here, so its devices are not read.
            match self.needed_by_all(spec, unit) {
                Some(nodes) => {
                    nodes.iter().for_each(|node| count(node.id, rows::active_devices_in(unit).into()))
                }
                None => self.each_printer(tables, spec, unit, |node, _| count(node, 1))?,
            }
        }

        counts.retain(|_, count| *count > 0);
        Ok(counts)
    }

    /// By unit id, the number of printers that each node alone reaches. Reads about one device for each group of printers,
    /// which then counts as a whole.
    pub(crate) fn by_range(
        &self,
        tables: &impl TableRead,
    ) -> Result<BTreeMap<&str, BTreeMap<NodeId, u64>>, TableError> {
        let mut ranges: BTreeMap<&str, BTreeMap<NodeId, u64>> = BTreeMap::new();
        for (spec, unit) in &self.ranges {
            for group in unit.printers.iter().filter(|group| !self.needed(spec, &group.nodes).is_empty()) {
                let hosts = printer_reach::hosts(spec.prefix, &group.hosts);
                let printers = hosts.len() as u64;
                for node in self.needed_by_any(tables, spec, unit, hosts)? {
                    *ranges.entry(&unit.unit).or_default().entry(node.id).or_default() += printers;
                }
            }
        }
        Ok(ranges)
    }

    /// The needed nodes of the first of these printers that has any.
    fn needed_by_any(
        &self,
        tables: &impl TableRead,
        spec: &UnitSpec,
        unit: &UnitRow,
        hosts: impl Iterator<Item = IpAddr>,
    ) -> Result<Vec<&NodeView>, TableError> {
        let mut nodes = Vec::new();
        for host in hosts {
            rows::devices_in(tables, &unit.zone, host.into(), |device| {
                if device.unit == unit.unit && device.expired_at_ms == 0 {
                    nodes = self.needed_by(spec, unit, &device);
                }
                nodes.is_empty()
            })?;
            if !nodes.is_empty() {
                break;
            }
        }
        Ok(nodes)
    }

    /// The ids of the printers that a node alone reaches.
    pub fn printers_of(
        &self,
        tables: &(impl TableRead + ?Sized),
        node: NodeId,
    ) -> Result<BTreeSet<String>, TableError> {
        let mut ids = BTreeSet::new();
        for (spec, unit) in &self.ranges {
            self.each_printer(tables, spec, unit, |needed, device| {
                if needed == node {
                    ids.insert(device.id.clone());
                }
            })?;
        }
        Ok(ids)
    }

    /// The nodes without which a printer is not read: the one working node that it answers, or else all that it answers.
    fn needed(&self, spec: &UnitSpec, results: &[NodeReach]) -> Vec<&NodeView> {
        let answers = |node: &NodeView| result_of(results, node.id.0).map(|result| result.answers);
        let allowed = self.view.nodes.iter().filter(|node| may_contact(&self.view, node, spec));
        let possible: Vec<&NodeView> = allowed
            .clone()
            .filter(|node| node.is_eligible() && answers(node) != Some(false))
            .take(2)
            .collect();

        let is_needed = |node: &&NodeView| {
            possible.iter().all(|other| other.id == node.id) && answers(node) == Some(true)
        };
        allowed.filter(is_needed).collect()
    }

    /// The needed nodes, if they are the same for all of a range's printers, whatever state these are in.
    fn needed_by_all(&self, spec: &UnitSpec, unit: &UnitRow) -> Option<Vec<&NodeView>> {
        let [group] = unit.printers.as_slice() else { return None };
        (!printer_reach::has_silence(&unit.printers)).then(|| self.needed(spec, &group.nodes))
    }

    fn each_printer(
        &self,
        tables: &(impl TableRead + ?Sized),
        spec: &UnitSpec,
        unit: &UnitRow,
        mut visit: impl FnMut(NodeId, &DeviceRow),
    ) -> Result<(), TableError> {
        let by_all = self.needed_by_all(spec, unit);
        let hosts = unit.printers.iter().filter(|group| !self.needed(spec, &group.nodes).is_empty());
        let hosts = hosts.flat_map(|group| printer_reach::hosts(spec.prefix, &group.hosts));
        let prefixes = if by_all.is_some() { vec![spec.prefix] } else { hosts.map(IpNet::from).collect() };

        for prefix in prefixes {
            rows::devices_in(tables, &unit.zone, prefix, |device| {
                if device.unit == unit.unit && device.expired_at_ms == 0 {
                    let nodes = by_all.clone().unwrap_or_else(|| self.needed_by(spec, unit, &device));
                    nodes.iter().for_each(|node| visit(node.id, &device));
                }
                true
            })?;
        }
        Ok(())
    }

    fn needed_by(&self, spec: &UnitSpec, unit: &UnitRow, device: &DeviceRow) -> Vec<&NodeView> {
        let Some(peer) = address::socket(&device.address) else { return Vec::new() };
        let results = printer_reach::results_at(spec.prefix, &unit.printers, peer.ip());

        // A printer that misses its reads may have been switched off when the others probed it.
        let may_be_off = device.misses > 0 && results.iter().any(|result| !result.answers);
        let mut nodes = self.needed(spec, results);
        nodes.retain(|node| !(may_be_off && node.is_eligible()));
        nodes
    }
}
