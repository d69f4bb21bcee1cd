//! A site in virtual time, with the real probers, planner and state machine.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;

use quire_proto::id::ANY_ZONE;
use quire_proto::store::Member;
use quire_proto::store::command::Kind;

use super::*;
use crate::planner::plan;
use crate::state::tests::StateFixture;

const CYCLE_MS: u64 = 600_000;
const ROUNDS_PER_CYCLE: u64 = 4;
pub(super) const RANGES: u8 = 6;
pub(super) const HOSTS: u8 = 4;

/// The hops from a node to a host of a range; `None` if it gets no answer.
pub(super) type Paths = fn(u64, u8, u8) -> Option<u32>;

/// A /20, whose first six ranges have four printers each.
pub(super) struct ProbedSite {
    pub(super) state: StateFixture,
    pub(super) settings: Settings,
    probers: BTreeMap<u64, ReachProber>,
    pub(super) now: Millis,
    pub(super) paths: Paths,
    /// A node whose reads fail, although its probes are answered.
    pub(super) refused: Option<u64>,
    /// What a node's probe in a range finds behind the hops, if that is not simply the printer.
    pub(super) findings: fn(u64, u8, Option<u32>) -> Option<ProbeResult>,
    /// A node whose reads lack meters.
    pub(super) lesser: Option<u64>,
    dead: Option<u64>,
    pub(super) grants: usize,
    pub(super) reports: usize,
    pub(super) misses: usize,
    /// The node and target of each probe.
    pub(super) probed: Vec<(u64, SocketAddr)>,
}

pub(super) fn address(range: u8, host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, range, host], 161))
}

impl ProbedSite {
    /// Three nodes, after two read cycles.
    pub(super) fn settled(paths: Paths) -> ProbedSite {
        let mut site = ProbedSite::new(3, paths, "");
        site.probe_and_plan();
        site.run(2);
        site
    }

    /// Each printer has just been found, by the first node that reaches it.
    pub(super) fn new(nodes: u64, paths: Paths, more_settings: &str) -> ProbedSite {
        let text = format!("metering.every = '10m'\ndiscovery.segments = ['10.0.0.0/20']\n{more_settings}");
        let mut site = ProbedSite {
            state: StateFixture::default(),
            settings: Settings::parse(&text).unwrap(),
            probers: (1..=nodes).map(|node| (node, ReachProber::default())).collect(),
            now: Millis(1_000 * CYCLE_MS),
            paths,
            refused: None,
            findings: |_, _, _| None,
            lesser: None,
            dead: None,
            grants: 0,
            reports: 0,
            misses: 0,
            probed: Vec::new(),
        };

        site.state.edit_meta(|meta| meta.cluster_version = quire_proto::CLUSTER_VERSION);
        for id in 1..=nodes {
            let member = Member { id, name: format!("n{id}"), zone: "hq".into(), ..Member::default() };
            site.state.put_member(&member);
        }
        site.set_dead(None);
        (0..RANGES).for_each(|range| site.add_printers(range, 1..=HOSTS));
        site
    }

    pub(super) fn add_printers(&mut self, range: u8, hosts: RangeInclusive<u8>) {
        let unit = UnitRow { devices: (*hosts.end()).into(), ..self.unit(range) };
        for at in hosts.clone().map(|host| address(range, host)) {
            let row = DeviceRow {
                id: at.to_string(),
                address: at.to_string(),
                unit: unit.unit.clone(),
                node: *self.probers.keys().find(|node| self.hops(**node, at).is_some()).unwrap(),
                ..DeviceRow::default()
            };
            let index_key = rows::address_index_key(ANY_ZONE, &row.address, &row.id);
            self.state.tables.change(|tables| {
                tables.put_bytes(Table::Places, &index_key, row.id.clone().into());
                tables.put(Table::Devices, row.id.as_bytes(), &row);
            });
        }

        self.state.tables.change(|tables| tables.put(Table::Units, unit.unit.as_bytes(), &unit));
        self.state.edit_meta(|meta| meta.devices += hosts.len() as u64);
    }

    /// Kills a node or starts it again, and commits one plan.
    pub(super) fn set_dead(&mut self, dead: Option<u64>) {
        self.dead = dead;
        self.probers.extend(dead.map(|node| (node, ReachProber::default())));

        self.state.set_heard(self.alive());
        self.plan();
    }

    fn alive(&self) -> BTreeSet<u64> {
        self.probers.keys().copied().filter(|node| self.dead != Some(*node)).collect()
    }

    pub(super) fn unit(&self, range: u8) -> UnitRow {
        self.state.tables.row(Table::Units, format!("any:10.0.{range}.0/24").as_bytes()).unwrap().unwrap()
    }

    /// Changes a row without telling the probers.
    pub(super) fn edit_unit(&mut self, range: u8, edit: impl FnOnce(&mut UnitRow)) {
        let mut unit = self.unit(range);
        edit(&mut unit);
        self.state.tables.change(|tables| tables.put(Table::Units, unit.unit.as_bytes(), &unit));
    }

    pub(super) fn device(&self, at: SocketAddr) -> DeviceRow {
        self.state.tables.row(Table::Devices, at.to_string().as_bytes()).unwrap().unwrap()
    }

    /// The owners of the ranges with printers.
    pub(super) fn owners(&self) -> Vec<u64> {
        (0..RANGES).map(|range| self.unit(range).node).collect()
    }

    pub(super) fn readers(&self, range: u8) -> Vec<u64> {
        let unit = self.unit(range);
        (1..=HOSTS).map(|host| printer_reach::reader_at(&unit, address(range, host).ip())).collect()
    }

    fn hops(&self, node: u64, at: SocketAddr) -> Option<u32> {
        let SocketAddr::V4(at) = at else { panic!("{at}") };
        let [_, _, range, host] = at.ip().octets();
        (self.paths)(node, range, host)
    }

    fn apply(&mut self, kind: Kind) {
        let before = rows::units(&self.state.tables).unwrap();
        self.state.apply_at(self.now.0, kind);

        for unit in rows::units(&self.state.tables).unwrap().iter().filter(|unit| !before.contains(unit)) {
            for (node, prober) in &mut self.probers {
                prober.handle_unit(unit, NodeId(*node), self.now);
            }
        }
    }

    pub(super) fn view(&self, dead: Option<u64>) -> PlanView {
        self.state.plan_view(&self.settings, self.now.0, |node| dead != Some(node))
    }

    fn plan(&mut self) {
        let changes = plan(&self.view(self.dead));
        if !changes.is_empty() {
            self.grants += changes.len();
            self.apply(self.state.plan_command(&changes));
            assert_eq!(plan(&self.view(self.dead)), [], "one plan is enough");
        }
    }

    /// Returns the number of missed reads.
    pub(super) fn read_all(&mut self) -> usize {
        let before = self.misses;
        for range in 0..RANGES {
            for (host, node) in (1..).zip(self.readers(range)) {
                self.read(node, address(range, host));
            }
        }
        self.misses - before
    }

    fn read(&mut self, node: u64, at: SocketAddr) {
        let row = self.device(at);
        let row = if self.hops(node, at).is_some() && ![self.refused, self.dead].contains(&Some(node)) {
            let lost_reads = if self.lesser == Some(node) { row.lost_reads + 1 } else { 0 };
            let lost_meters = Vec::from_iter((lost_reads > 0).then(|| "color".to_owned()));
            DeviceRow { node, misses: 0, metered_at_ms: self.now.0, lost_reads, lost_meters, ..row }
        } else {
            self.misses += 1;
            DeviceRow { misses: row.misses + 1, ..row }
        };

        self.state.tables.change(|tables| tables.put(Table::Devices, row.id.as_bytes(), &row));
        for prober in self.probers.values_mut() {
            prober.handle_device(&row, &self.settings.discovery, self.now);
        }
    }

    pub(super) fn run_round(&mut self, node: u64) {
        let me = NodeId(node);
        let now = self.now;
        let context = ProbeContext {
            tables: &self.state.tables,
            settings: &self.settings,
            me,
            wall_now: now,
            now,
            max_probes: 512,
        };
        let round = self.probers.get_mut(&node).unwrap().next_round(&context).unwrap();

        let mut results = BTreeMap::new();
        for target in &round.targets {
            let hops = self.hops(node, target.peer);
            let SocketAddr::V4(at) = target.peer else { panic!("{}", target.peer) };
            let answer =
                (self.findings)(node, at.ip().octets()[2], hops).unwrap_or(ProbeResult::Answered { hops });
            results.insert(target.peer, hops.map_or(ProbeResult::Silent, |_| answer));
            self.probed.push((node, target.peer));
        }

        if let Some(report) = self.probers.get_mut(&node).unwrap().finish(round, &results, me, now) {
            self.reports += 1;
            self.apply(Kind::ReportPrinterReach(report));
        }
    }

    /// The rounds of one read cycle, without its reads.
    pub(super) fn probe_and_plan(&mut self) {
        for _ in 0..ROUNDS_PER_CYCLE {
            self.alive().into_iter().for_each(|node| self.run_round(node));
            self.plan();
            self.now.0 += CYCLE_MS / ROUNDS_PER_CYCLE;
        }
    }

    pub(super) fn run(&mut self, cycles: u64) {
        for _ in 0..cycles {
            self.read_all();
            self.probe_and_plan();
        }
    }

    /// Skips a day, and runs two cycles.
    pub(super) fn next_day(&mut self) {
        self.now.0 += rows::DAY_MS;
        self.run(2);
    }
}
