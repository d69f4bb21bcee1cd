//! A site under virtual time. The planner, the state machine, the turns and the search of blocks are the real ones. The
//! network, the reach probes, and the passes in ranges that have a row are a model without loss. As with real nodes, a node
//! learns of the others' answers only after it has chosen its own steps of a tick.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use quire_proto::id::{Millis, UnitId};
use quire_proto::store::printer_change::Finding;
use quire_proto::store::{PassMark, PrinterChange, ReportPrinterReach, SurveyMark};

use super::super::*;
use crate::discovery::order::StepAction;
use crate::health::rate::{ShareRequest, fair_shares};
use crate::network::block::{self, OctetSet};
use crate::network::printer_reach;
use crate::planner::Searchers;
use crate::schedule::block_search::{BlockReport, BlockSearch, BlockStep, SearchRules, StepKind, StepResult};
use crate::schedule::evidence::ReachEvidence;
use crate::schedule::progress;
use crate::schedule::turns::{DueSurvey, SearchReason, SurveyDepth, SurveySettings, UnitTurns};
use crate::settings::Settings;
use crate::store::search_log;
use crate::store::unit_view::UnitView;
use crate::version::VERSION_17;

pub(super) const RATE: u64 = 500;
pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;
/// A Thursday, 03:00.
const START: u64 = 1_001 * rows::DAY_MS + 3 * HOUR;
/// The tick while only silent ranges are searched.
const IDLE_TICK_MS: u64 = 15_000;
/// The requests of a printer's first read.
const FIRST_READ_PACKETS: u64 = 12;

#[derive(Clone, Copy)]
pub(super) struct TestHost {
    pub(super) is_printer: bool,
    /// The only node that it answers.
    pub(super) admits: Option<u64>,
}

/// What a range has been sent.
#[derive(Clone, Default)]
pub(super) struct RangeTraffic {
    pub(super) packets: u64,
    probed: OctetSet,
    /// The time and the node of each second pass that followed a first probe of every address.
    pub(super) completed: Vec<(u64, u64)>,
}

pub(super) struct SearchSite {
    pub(super) state: StateFixture,
    pub(super) now: u64,
    /// The tick while sweeps or surveys run.
    pub(super) tick_ms: u64,
    pub(super) hosts: BTreeMap<Ipv4Addr, TestHost>,
    pub(super) found: BTreeSet<Ipv4Addr>,
    pub(super) traffic: BTreeMap<Ipv4Addr, RangeTraffic>,
    /// All packets but those of repeated reads and of the daily reach probes.
    pub(super) packets: u64,
    /// Those of `packets` that went into a live range that is closed to their sender.
    pub(super) closed_packets: u64,
    /// Those of `packets` that the paced search has sent.
    pub(super) paced_packets: u64,
    /// Those of `packets` that were probes between sweeps.
    pub(super) light_packets: u64,
    /// If set, hosts are on only for `open_hours` from this hour of UTC, on five days of the week.
    pub(super) opens_at_hour: Option<u64>,
    pub(super) open_hours: u64,
    /// A firewall drops all packets.
    pub(super) is_closed: bool,
    /// No silence is confirmed.
    pub(super) has_outage: bool,
    /// The node that no host answers.
    pub(super) ignored_node: Option<u64>,
    /// The node that is one hop farther from all printers.
    pub(super) branch_node: Option<u64>,
    /// By node: the packets of its searches in blocks.
    pub(super) block_packets: BTreeMap<u64, u64>,
    pub(super) settings: Settings,
    evidence: ReachEvidence,
    rules: SearchRules,
    searchers: Searchers,
    /// The nodes that are alive.
    searches: BTreeMap<u64, BlockSearch>,
    /// Those that have sent nothing in the latest tick.
    idle: BTreeSet<u64>,
    range_rows: BTreeMap<UnitId, UnitRow>,
    best_answer: i32,
    seq: u64,
}

impl SearchSite {
    pub(super) fn new(discovery: &str, cluster_version: u32) -> SearchSite {
        let mut site = SearchSite {
            state: StateFixture::new(),
            now: START,
            tick_ms: 10_000,
            hosts: BTreeMap::new(),
            found: BTreeSet::new(),
            traffic: BTreeMap::new(),
            packets: 0,
            closed_packets: 0,
            paced_packets: 0,
            light_packets: 0,
            has_outage: false,
            opens_at_hour: None,
            open_hours: 10,
            is_closed: false,
            ignored_node: None,
            branch_node: None,
            block_packets: BTreeMap::new(),
            settings: Settings::default(),
            evidence: ReachEvidence::default(),
            rules: SearchRules::default(),
            searchers: Searchers::default(),
            searches: BTreeMap::new(),
            idle: BTreeSet::new(),
            range_rows: BTreeMap::new(),
            best_answer: 0,
            seq: 0,
        };

        site.state.edit_meta(|meta| meta.cluster_version = cluster_version);
        (1..=3).for_each(|node| site.start(node));
        site.configure(discovery);
        site
    }

    pub(super) fn configure(&mut self, discovery: &str) {
        let new = Settings::parse(&format!("[discovery]\ntime_zone = 'UTC'\n{discovery}")).unwrap();
        let sweep_prefixes = self.settings.added_addresses(&new).iter().map(ToString::to_string).collect();
        self.settings = new;
        self.apply(Kind::PutSettings(PutSettings { sweep_prefixes, ..PutSettings::default() }));
    }

    /// Adds or restarts a node.
    pub(super) fn start(&mut self, id: u64) {
        let member = Member {
            id,
            name: format!("n{id}"),
            zone: "hq".into(),
            cluster_version: VERSION_17,
            ..Member::default()
        };
        self.state.put_member(&member);
        self.searches.insert(id, BlockSearch::new(id));
        self.plan();
    }

    pub(super) fn kill(&mut self, id: u64) {
        self.searches.remove(&id);
        self.plan();
    }

    pub(super) fn request(&mut self, name: &str) {
        self.apply(Kind::Ask(Ask { by: "op".into(), what: Some(AskWhat::SweepSegment(name.into())) }));
    }

    pub(super) fn apply(&mut self, command: Kind) {
        self.now += 1;
        self.state.apply_ok_at(self.now, command);
        self.plan();
    }

    pub(super) fn rows(&self) -> Vec<UnitRow> {
        rows::units(&self.state.tables).unwrap()
    }

    pub(super) fn is_swept(&self) -> bool {
        !self.rows().iter().any(|row| progress::is_due(row, &self.rules.schedule, Millis(self.now)))
    }

    pub(super) fn is_behind(&self) -> bool {
        self.searches.values().any(BlockSearch::is_behind)
    }

    /// Commits a plan, and lets the nodes read all rows.
    pub(super) fn plan(&mut self) {
        self.state.set_heard(self.nodes());
        self.state.plan(&self.settings, self.now, |node| self.searches.contains_key(&node));

        self.searchers = Searchers::read(&self.state.tables, &self.settings).unwrap();
        self.rules.schedule = self.settings.discovery.schedule.clone();
        self.rules.surveys = SurveySettings::of(&self.settings.discovery);
        self.follow_time();
        self.evidence.invalidate();
        self.follow_evidence();
        self.follow_all();
    }

    /// True if the evidence has changed.
    fn follow_evidence(&mut self) -> bool {
        self.evidence.summarize()
    }

    fn follow_all(&mut self) {
        let known = self.searches.values().flat_map(BlockSearch::block_ids).chain(self.range_rows.keys());
        let mut ids: BTreeSet<UnitId> = known.cloned().collect();
        ids.extend(self.rows().iter().map(|row| row.unit.parse::<UnitId>().unwrap()));
        ids.iter().for_each(|id| self.follow(id));
    }

    fn follow_time(&mut self) {
        self.searches.values_mut().for_each(|search| search.follow(&self.rules, Millis(self.now)));
    }

    fn follow(&mut self, id: &UnitId) {
        let row = rows::unit(&self.state.tables, id).unwrap();
        let nodes = row.as_ref().map(|row| self.searchers.of(row)).unwrap_or_default();
        let evidence =
            row.as_ref().map(|row| self.evidence.around(UnitView::of(row).unwrap())).unwrap_or_default();
        self.evidence.follow(id, row.as_ref());
        for search in self.searches.values_mut() {
            row.iter().for_each(|row| search.learn_from(row));
            match &row {
                Some(row) => search.set_block(
                    id,
                    UnitTurns { unit: UnitView::of(row).unwrap(), nodes: &nodes, evidence: &evidence },
                ),
                None => search.remove_block(id),
            };
        }

        match row.filter(|row| row.block.is_none()) {
            Some(row) => self.range_rows.insert(id.clone(), row),
            None => self.range_rows.remove(id),
        };
    }

    fn record(&mut self, node: u64, observation: Observation) {
        self.seq += 1;
        let id = observation.unit.parse().unwrap();
        let observation = Observation { seq: self.seq, at_ms: self.now, ..observation };
        self.state.apply_at(self.now, record_command(node, &[observation]));
        self.follow(&id);

        // A network's first answer changes its other units too.
        let answer = self.range_rows.get(&id).map(|row| search_log::of(row).best_answer);
        if answer > Some(self.best_answer) {
            self.best_answer = answer.unwrap();
            self.follow_all();
        }
    }

    pub(super) fn mark(&mut self, node: u64, row: &UnitRow, what: What) {
        self.record(
            node,
            Observation {
                unit: row.unit.clone(),
                epoch: row.epoch,
                what: Some(what),
                ..Observation::default()
            },
        );
    }

    fn report(&mut self, node: u64, take: impl FnOnce(&mut BlockSearch) -> Vec<BlockReport>) -> bool {
        let reports = take(self.search(node));
        for BlockReport { block, epoch, what } in &reports {
            self.mark(
                node,
                &UnitRow { unit: block.to_string(), epoch: epoch.0, ..UnitRow::default() },
                what.clone(),
            );
        }
        !reports.is_empty()
    }

    fn search(&mut self, node: u64) -> &mut BlockSearch {
        self.searches.get_mut(&node).unwrap()
    }

    fn nodes(&self) -> Vec<u64> {
        self.searches.keys().copied().collect()
    }

    /// Lets every node report the known printers whose answer to it has changed.
    fn probe_printers(&mut self) -> bool {
        let mut reports = Vec::new();
        for row in self.range_rows.values().filter(|row| row.devices > 0) {
            let range: Ipv4Net = row.prefix.parse().unwrap();
            for (ip, node) in self
                .found
                .range(range.network()..=range.broadcast())
                .flat_map(|ip| self.nodes().into_iter().map(|node| (*ip, node)))
            {
                let answers =
                    self.hosts[&ip].admits.is_none_or(|only| only == node) && self.ignored_node != Some(node);
                let results = printer_reach::results_at(range.into(), &row.printers, ip.into());
                let is_allowed = self.searchers.of(row).iter().any(|searcher| searcher.id == node);
                if !is_allowed
                    || printer_reach::result_of(results, node).is_some_and(|own| own.answers == answers)
                {
                    continue;
                }

                let change = PrinterChange {
                    unit: row.unit.clone(),
                    hosts: printer_reach::encode_hosts(range.into(), [ip.into()]),
                    finding: if answers { Finding::Answers } else { Finding::Silent }.into(),
                    hops: Some(if self.branch_node == Some(node) { 2 } else { 1 }),
                    last_reader: node,
                    ..PrinterChange::default()
                };
                reports.push(ReportPrinterReach {
                    node,
                    changes: vec![change],
                    ..ReportPrinterReach::default()
                });
            }
        }

        self.packets += reports.len() as u64;
        for report in &reports {
            self.state.apply_at(self.now, Kind::ReportPrinterReach(report.clone()));
            self.follow(&report.changes[0].unit.parse().unwrap());
        }
        let has_changed = self.follow_evidence();
        if has_changed {
            self.follow_all();
        }
        has_changed || !reports.is_empty()
    }

    /// The packets of each node in one tick. A node in a branch is held to its line's part of the rate.
    fn shares(&self) -> Vec<(u64, u64)> {
        let request = |(node, search): (&u64, &BlockSearch)| {
            let line_share = self.evidence.line_users(*node).map(|users| 0.2 / f64::from(users));
            let is_idle = self.idle.contains(node) && !search.is_searching();
            ShareRequest { demand: if is_idle { 0.0 } else { line_share.unwrap_or(1.0) }, owns_units: true }
        };
        let shares = fair_shares(&Vec::from_iter(self.searches.iter().map(request)));

        let packets = (self.tick_ms * RATE / 1_000) as f64;
        self.nodes()
            .into_iter()
            .zip(shares.into_iter().map(|share| (share * packets).ceil() as u64))
            .collect()
    }

    /// Lets each node send its share of one tick's packets, which take their time. False if none had anything to do.
    pub(super) fn tick(&mut self) -> bool {
        let before = self.packets;
        let now = Millis(self.now);
        self.follow_time();

        let mut has_reported = self.probe_printers();
        let mut chosen = Vec::new();
        for (node, share) in self.shares() {
            has_reported |= self.report(node, |search| search.take_restarts(now));
            let limit = self.packets + share;
            self.work_in_rows(node, false, limit);

            let passes = (share as usize / 512).max(2);
            let mut steps = self.search(node).likely_steps(share as u32, passes);
            if steps.is_empty() {
                self.work_in_rows(node, true, limit);
                let divisor = if self.packets < limit { 1 } else { 8 };
                steps = self.search(node).other_steps(share as u32 / divisor, passes);
            }
            if self.packets + share == limit && steps.is_empty() {
                self.idle.insert(node);
            } else {
                self.idle.remove(&node);
            }
            chosen.push((node, steps));
        }

        for (node, steps) in chosen {
            self.send_all(node, &steps);
            has_reported |= self.report(node, BlockSearch::take_progress);
        }

        // Each searching node checks its path once a second.
        let searching = self.searches.keys().filter(|node| !self.idle.contains(node)).count() as u64;
        self.packets += (self.packets - before) / RATE * searching;

        self.now += 1 + (self.packets - before) * 1_000 / RATE;
        has_reported || self.packets > before
    }

    /// Runs until no sweep or survey is left.
    pub(super) fn settle(&mut self) {
        assert!((0..10_000).any(|_| !self.tick()), "the search does not end");
    }

    /// Runs all searches until `end`. The paced one reports only there, and beside the schedule's sweeps.
    pub(super) fn run_until(&mut self, end: u64) {
        while self.now < end {
            while self.tick() && !self.has_outage {
                self.send_paced();
            }

            let idle_end = end.min(self.rules.schedule.next_slot(Millis(self.now)).0);
            let idle_end =
                if self.rules.surveys.between_sweeps { idle_end.min(self.now + HOUR / 2) } else { idle_end };
            while self.now < idle_end {
                self.now += IDLE_TICK_MS;
                self.send_paced();
            }
        }
    }

    fn send_paced(&mut self) {
        self.follow_time();
        for node in self.nodes() {
            let steps = self.search(node).silent_steps();
            self.send_all(node, &steps);
        }
    }

    fn send_all(&mut self, node: u64, steps: &[BlockStep]) {
        for step in steps {
            if self.has_outage {
                self.search(node).abandon(step);
                continue;
            }

            let result = self.send(node, step);
            self.search(node).finish(step, &result);
            if self.report(node, BlockSearch::take_urgent) {
                self.follow(&UnitId::new("any", block::range_around(step.order.range).into()));
            }
        }
    }

    /// The hosts of a range that answer a node, and whether each is a printer.
    fn visible(&self, node: u64, subnet: Ipv4Addr) -> Vec<(Ipv4Addr, bool)> {
        let is_open = |hour: u64| {
            // Day 4 of the epoch is a Monday.
            let hour_of_week = (self.now / HOUR - 4 * 24 - hour) % 168;
            hour_of_week < 120 && hour_of_week % 24 < self.open_hours
        };
        if self.is_closed || self.ignored_node == Some(node) || !self.opens_at_hour.is_none_or(is_open) {
            return Vec::new();
        }

        let hosts = self.hosts.range(subnet..=block::range_around(subnet).broadcast());
        hosts
            .filter(|(_, host)| host.admits.is_none_or(|only| only == node))
            .map(|(ip, host)| (*ip, host.is_printer))
            .collect()
    }

    fn send(&mut self, node: u64, step: &BlockStep) -> StepResult {
        let subnet = step.order.range;
        let before = self.packets;
        let mut result = StepResult::default();

        if let StepAction::FirstPass { hosts, ping } = step.order.action() {
            self.first_pass(node, subnet, hosts.iter().copied(), ping);
            result.signs.probed = hosts.len() as u16;
            for (ip, is_printer) in
                self.visible(node, subnet).into_iter().filter(|(ip, _)| hosts.contains(&ip.octets()[3]))
            {
                result.signs.icmp_hosts += 1;
                if is_printer {
                    result.answered.insert(ip.octets()[3]);
                }
            }
        } else if step.is_light {
            self.count(node, subnet, 256);
        } else {
            self.second_pass(node, subnet);
        }

        if step.order.before.is_probed() {
            let printers = self.visible(node, subnet).into_iter().filter(|(_, is_printer)| *is_printer);
            result.answered = printers.map(|(ip, _)| ip.octets()[3]).collect();
        }

        *self.block_packets.entry(node).or_default() += self.packets - before;
        if step.kind == StepKind::Silent {
            self.paced_packets += self.packets - before;
        } else if step.is_light {
            self.light_packets += self.packets - before;
        }
        result
    }

    fn count(&mut self, node: u64, subnet: Ipv4Addr, packets: u64) {
        self.packets += packets;
        self.traffic.entry(subnet).or_default().packets += packets;

        let mut hosts = self.hosts.range(subnet..=block::range_around(subnet).broadcast()).peekable();
        if hosts.peek().is_some() && hosts.all(|(_, host)| host.admits.is_some_and(|only| only != node)) {
            self.closed_packets += packets;
        }
    }

    fn first_pass(&mut self, node: u64, subnet: Ipv4Addr, hosts: impl Iterator<Item = u8>, ping: bool) {
        let probed = &mut self.traffic.entry(subnet).or_default().probed;
        let count = hosts.inspect(|host| probed.insert(*host)).count() as u64;
        self.count(node, subnet, count * (1 + u64::from(ping)));
    }

    fn second_pass(&mut self, node: u64, subnet: Ipv4Addr) {
        let packets = if self.visible(node, subnet).is_empty() { 2 * 256 } else { 5 * 256 };
        self.count(node, subnet, packets);

        let traffic = self.traffic.entry(subnet).or_default();
        if std::mem::take(&mut traffic.probed).len() == 256 {
            traffic.completed.push((self.now, node));
        }
    }

    /// Makes a node's passes and surveys in the ranges that have a row, until `limit` packets are sent.
    fn work_in_rows(&mut self, node: u64, with_second_passes: bool, limit: u64) {
        for row in self.range_rows.clone().values() {
            if self.packets >= limit || self.has_outage {
                return;
            }

            let nodes = self.searchers.of(row);
            let evidence = self.evidence.around(UnitView::of(row).unwrap());
            let turns = UnitTurns { unit: UnitView::of(row).unwrap(), nodes: &nodes, evidence: &evidence };
            let survey = turns.range_survey(node, self.rules.surveys);
            if turns.sweeper() == node && progress::is_due(row, &self.rules.schedule, Millis(self.now)) {
                self.sweep_row(node, row, with_second_passes);
            } else if let Some(due) = survey.filter(|due| due.not_before.is_none_or(|at| at.0 <= self.now)) {
                self.survey_row(node, row, due);
            }
        }
    }

    fn sweep_row(&mut self, node: u64, row: &UnitRow, with_second_pass: bool) {
        let subnet = row.prefix.parse::<Ipv4Net>().unwrap().network();
        let open = search_log::open_sweep(row).cloned();
        let mut mark = open.unwrap_or_else(|| SweepMark { started_at_ms: self.now, ..SweepMark::default() });

        if !mark.passes.is_some_and(|passes| passes.first_done) {
            let sampled = OctetSet::decode(&mark.sampled);
            self.first_pass(node, subnet, (0..=u8::MAX).filter(|host| !sampled.contains(*host)), false);
        } else if with_second_pass {
            self.second_pass(node, subnet);
            mark.finished = true;
        } else {
            return;
        }

        self.read_printers(node, row, (0..=u8::MAX).collect());
        let populated = !self.visible(node, subnet).is_empty();
        mark.passes = Some(PassMark { first_done: true, populated, ..PassMark::default() });
        self.mark(node, row, What::Sweep(mark));
    }

    fn survey_row(&mut self, node: u64, row: &UnitRow, due: DueSurvey) {
        let subnet = row.prefix.parse::<Ipv4Net>().unwrap().network();
        if due.depth == SurveyDepth::Answers {
            let answered = search_log::entry(row, node).answered;
            self.read_printers(node, row, OctetSet::decode(&answered));
            return self.mark(node, row, What::Survey(SurveyMark { answered, ..SurveyMark::default() }));
        }

        let has_gateway = self.visible(node, subnet).iter().any(|(ip, _)| matches!(ip.octets()[3], 1 | 254));
        let is_between_sweeps = due.reason == SearchReason::BetweenSweeps;
        let is_live = search_log::is_live(row) && due.depth != SurveyDepth::Gateways;
        let is_search = due.depth == SurveyDepth::Search || (has_gateway && !is_live);

        let before = self.packets;
        if is_search || is_live {
            self.first_pass(node, subnet, 0..=u8::MAX, false);
            if is_between_sweeps {
                self.count(node, subnet, 256);
            } else if is_search {
                self.second_pass(node, subnet);
            }
            self.read_printers(node, row, (0..=u8::MAX).collect());
        } else {
            self.first_pass(node, subnet, [1, 254].into_iter(), true);
        }
        if is_between_sweeps {
            self.light_packets += self.packets - before;
        }

        self.mark(
            node,
            row,
            What::Survey(SurveyMark {
                round_ms: due.round_ms,
                is_search: is_search && !is_between_sweeps,
                is_between_sweeps,
                ..SurveyMark::default()
            }),
        );
    }

    fn read_printers(&mut self, node: u64, row: &UnitRow, hosts: OctetSet) {
        let subnet = row.prefix.parse::<Ipv4Net>().unwrap().network();
        for (ip, is_printer) in self.visible(node, subnet) {
            if is_printer && hosts.contains(ip.octets()[3]) && self.found.insert(ip) {
                self.packets += FIRST_READ_PACKETS;
                let reading = observed(0, &ip.to_string(), &format!("S{}", ip.to_bits()), "", 100);
                self.record(node, Observation { unit: row.unit.clone(), epoch: row.epoch, ..reading });
            }
        }
    }
}
