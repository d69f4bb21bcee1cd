//! Three nodes that read printers hourly in virtual time, with the real probers, planner, evaluator and state machine.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_proto::store::Release;

use super::super::*;
use crate::network::printer_reach;
use crate::planner;
use crate::planner::prober::{ProbeContext, ProbeResult, ReachProber};

pub(super) const MINUTE: u64 = 60_000;
pub(super) const HOUR: u64 = 60 * MINUTE;
pub(super) const DAY: u64 = 24 * HOUR;
pub(super) const PAGE: &str = "http://10.0.0.5/usage.xml";
pub(super) const OID: &str = "1.3.6.1.4.1.11.1";
/// It is in the printers' network. The others are two hops away.
pub(super) const NEAREST: u64 = 3;

const RANGE: &str = "any:10.0.0.0/24";

/// What a node gets from the source of mono and colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SourceState {
    Open,
    /// Probes see that too.
    Closed,
    /// It answers without the meters, which only a read shows.
    Empty,
}

pub(super) struct MeteredSite {
    pub(super) state: StateFixture,
    settings: Arc<Settings>,
    probers: BTreeMap<u64, ReachProber>,
    pub(super) now: u64,
    seq: u64,
    /// Their reads are spread over the hour.
    printers: u8,
    source: &'static str,
    /// For the nodes 1 to 3.
    pub(super) access: [SourceState; 3],
    pub(super) has_total: bool,
    pub(super) is_on_cable: bool,
    pub(super) read_method: u32,
    pub(super) firmware: &'static str,
    pub(super) dead: Option<u64>,
    /// The nodes that have read the first printer, without repetitions in a row.
    pub(super) readers: Vec<u64>,
    /// When alerts were raised or cleared. Each minute would be a mail.
    pub(super) changed_at: Vec<u64>,
}

impl MeteredSite {
    /// After three hours, in which node 1 has found the printers and handed them over.
    pub(super) fn settled(printers: u8, source: &'static str) -> MeteredSite {
        let mut site = MeteredSite::new(printers, source, quire_proto::CLUSTER_VERSION);
        site.run(3 * HOUR);
        assert_eq!(site.reader(), NEAREST);
        site.readers = vec![NEAREST];
        site
    }

    pub(super) fn new(printers: u8, source: &'static str, cluster_version: u32) -> MeteredSite {
        let mut site = MeteredSite {
            state: StateFixture::of_three(cluster_version),
            settings: Arc::new(Settings::parse("discovery.segments = ['10.0.0.0/24']").unwrap()),
            probers: (1..=3).map(|node| (node, ReachProber::default())).collect(),
            now: 20_000 * DAY + 20 * MINUTE,
            seq: 0,
            printers,
            source,
            access: [SourceState::Open; 3],
            has_total: true,
            is_on_cable: false,
            read_method: 7,
            firmware: "1.0",
            dead: None,
            readers: Vec::new(),
            changed_at: Vec::new(),
        };
        site.state.renew_claim(site.now, site.alive());
        site.plan();
        (1..=printers).for_each(|host| site.read(1, host));
        site
    }

    pub(super) fn set_all(&mut self, state: SourceState) {
        self.access = [state; 3];
    }

    pub(super) fn reader(&self) -> u64 {
        *self.readers.last().unwrap()
    }

    pub(super) fn open_alerts(&self) -> Vec<AlertRow> {
        self.state.alerts().into_iter().filter(|alert| alert.open).collect()
    }

    /// The one open alert.
    pub(super) fn alert(&self) -> AlertRow {
        let [alert] = &self.open_alerts()[..] else { panic!("{:?}", self.state.alerts()) };
        assert_eq!(alert.rule, "meters lost");
        alert.clone()
    }

    pub(super) fn apply(&mut self, kind: Kind) -> Answer {
        let units = rows::units(&self.state.tables).unwrap();
        let answer = self.state.apply_at(self.now, kind);

        for unit in rows::units(&self.state.tables).unwrap().iter().filter(|unit| !units.contains(unit)) {
            for (node, prober) in &mut self.probers {
                prober.handle_unit(unit, NodeId(*node), Millis(self.now));
            }
        }
        answer
    }

    pub(super) fn run(&mut self, duration_ms: u64) {
        let step_ms = HOUR / u64::from(self.printers).max(10);
        for _ in 0..duration_ms / step_ms {
            self.now += step_ms;
            self.state.renew_claim(self.now, self.alive());

            let host = self.now % HOUR / step_ms + 1;
            if host <= u64::from(self.printers) {
                let ip = address(host as u8).ip();
                self.read(printer_reach::reader_at(&self.range(), ip), host as u8);
            }
            self.evaluate();

            for node in self.alive() {
                self.probe(node);
                self.plan();
            }
        }
    }

    fn alive(&self) -> Vec<u64> {
        (1..=3).filter(|node| self.dead != Some(*node)).collect()
    }

    fn range(&self) -> UnitRow {
        self.state.tables.row(Table::Units, RANGE.as_bytes()).unwrap().unwrap()
    }

    fn read(&mut self, node: u64, host: u8) {
        if self.dead == Some(node) {
            return;
        }
        self.seq += 1;

        let mut reading = Reading::default();
        reading.facts.model = Some("M605".into());
        reading.facts.serial = Some(format!("CNB100{host}"));
        reading.facts.sys_descr = Some(self.firmware.into());
        reading.via.extend(self.is_on_cable.then_some(quire_proto::reading::Via::Usb));
        reading.counters.total = self.has_total.then_some(1_000 + self.seq);
        if self.access[node as usize - 1] == SourceState::Open {
            reading.counters.mono = Some(600 + self.seq);
            reading.counters.color = Some(400);
            reading.sources.insert("counters.mono".into(), self.source.into());
            reading.sources.insert("counters.color".into(), self.source.into());
        }

        let observation = Observation {
            seq: self.seq,
            unit: RANGE.into(),
            epoch: self.range().epoch,
            address: address(host).to_string(),
            at_ms: self.now,
            read_method: self.read_method,
            what: Some(What::Reading(convert::encode(&reading))),
            ..Observation::default()
        };
        self.apply(record_command(node, &[observation]));

        if host == 1 && self.readers.last() != Some(&node) {
            self.readers.push(node);
        }
    }

    fn probe(&mut self, node: u64) {
        let now = Millis(self.now);
        let me = NodeId(node);
        let prober = self.probers.get_mut(&node).unwrap();
        for device in self.state.devices() {
            prober.handle_device(&device, &self.settings.discovery, now);
        }

        let tables = &self.state.tables;
        let context =
            ProbeContext { tables, settings: &self.settings, me, wall_now: now, now, max_probes: 512 };
        let round = prober.next_round(&context).unwrap();

        let hops = Some(if node == NEAREST { 0 } else { 2 });
        let is_closed = self.access[node as usize - 1] == SourceState::Closed;
        let mut results = BTreeMap::new();
        for target in &round.targets {
            let lacks_meters = is_closed && target.device.given_up_meters.is_empty();
            let result =
                if lacks_meters { ProbeResult::LacksMeters { hops } } else { ProbeResult::Answered { hops } };
            results.insert(target.peer, result);
        }

        if let Some(report) = prober.finish(round, &results, me, now) {
            self.apply(Kind::ReportPrinterReach(report));
        }
    }

    fn plan(&mut self) {
        let view = self.state.plan_view(&self.settings, self.now, |node| self.dead != Some(node));
        let changes = planner::plan(&view);
        if !changes.is_empty() {
            self.apply(self.state.plan_command(&changes));
            let release = Release { unit: RANGE.into(), epoch: self.range().epoch };
            self.apply(Kind::Release(Releases { releases: vec![release] }));
        }
    }

    /// Evaluates every printer, as the leader's scan does.
    pub(super) fn evaluate(&mut self) {
        let subjects = self.state.device_subjects();
        let changes =
            self.state.alert_changes(&self.settings, subjects, &mut AlertDebouncer::default(), self.now);
        if !changes.is_empty() {
            self.state.propose(self.now, changes);

            // A change of the text alone is no message.
            if self.state.alerts().iter().any(|alert| alert.serial == self.state.index) {
                self.changed_at.push(self.now);
            }
        }
    }
}

fn address(host: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, host], 161))
}
