//! Three nodes that read a [`World`]. The decisions from reads to mails are the real ones. Sweeps, the search for a printer that
//! has moved, and the nodes' reach probes are a model.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use quire_proto::address;
use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply as Evidence;
use quire_proto::id::{DeviceId, Millis};
use quire_proto::store::printer_change::Finding;
use quire_proto::store::{
    AddressOutcome, AlertDelivery, AlertRow, AlertTold, AlertsTold, PrinterChange, RecordDiagnoses, Refusal,
    ReportPrinterReach,
};

use super::super::*;
use super::ledger::{Ledger, SentMail};
use super::meters::SplitSource;
use super::scenario::Random;
use super::world::{Reply, World};
use super::{DAY, HOUR, MINUTE};
use crate::alert::{self, AlertDebouncer};
use crate::discovery::sweep_result::UnitOutcomes;
use crate::hints::lost::{LostPrinter, LostPrinters};
use crate::network::printer_reach;
use crate::schedule::pacing;
use crate::schedule::scheduler::{OwnedDevice, Scheduler, Task, TaskLimits};
use crate::settings::Settings;
use crate::silence::address::NodeEvidence;
use crate::silence::batch::{DiagnosisTarget, ProbeBatch};
use crate::silence::losses;
use crate::silence::probes::DiagnosisRound;
use crate::silence::site::SiteSilence;
use crate::store::alert_keys::NETWORKS;
use crate::store::loss_list;

/// The times of `AddressDiagnosis`: between two packets at the default rate, after each round, and between slow repeats.
const PACKET_TIME: u64 = 30;
const REPLY_TIMEOUT: u64 = 5_000;
const SLOW_PROBE_TIME: u64 = 2_100;
/// The leader's shortest pause between two reviews.
const REVIEW_PAUSE: u64 = 3_000;
/// The part of their errors that routers hold back.
const ICMP_LOSS_PERCENT: u64 = 5;
const NODES: [u64; 3] = [1, 2, 3];
const MAILBOX: &str = "mailto:it@example.org";
const REJECTION: &str = "user meter: wrong authentication password";

/// What the nodes know about a device between two commits.
struct KnownDevice {
    printer: usize,
    ip: Ipv4Addr,
    scheduled: OwnedDevice,
}

pub(super) struct LivingSite<'w> {
    world: &'w World,
    state: StateFixture,
    settings: Arc<Settings>,
    random: Random,
    now: u64,
    tick: u64,
    /// When each node's latest round of probes ends.
    probes_end_at: BTreeMap<u64, u64>,
    seq: u64,
    /// For each node, whether it is alive and whether it is drained.
    nodes: Vec<(bool, bool)>,
    /// By subnet.
    units: Vec<UnitRow>,
    scheduler: Scheduler,
    searches: LostPrinters,
    debouncer: AlertDebouncer,
    devices: BTreeMap<DeviceId, KnownDevice>,
    unfound: BTreeSet<usize>,
    /// What each node has to commit.
    spools: BTreeMap<u64, Vec<Observation>>,
    /// The subjects whose rows have changed.
    changed: BTreeSet<String>,
    has_new_devices: bool,
    /// The printers that each open alert counts, by its id.
    counted: BTreeMap<String, Vec<usize>>,
}

impl<'w> LivingSite<'w> {
    pub(super) fn new(world: &'w World) -> LivingSite<'w> {
        let segments = Vec::from_iter((0..world.subnets.len()).map(World::prefix));
        let minutes = world.shape.every / MINUTE;
        let text = format!("[discovery]\nsegments = {segments:?}\n[metering]\nevery = '{minutes}m'");
        let settings = Settings::parse(&text).unwrap();
        let limits = TaskLimits { sweeps: 0, reads: 1 };

        let mut site = LivingSite {
            world,
            state: StateFixture::of_three(quire_proto::CLUSTER_VERSION),
            scheduler: Scheduler::new(
                settings.discovery.schedule.clone(),
                settings.metering.every_ms,
                limits,
            ),
            settings: Arc::new(settings),
            random: Random(!world.seed),
            now: world.begins_at,
            tick: world.shape.tick(),
            probes_end_at: BTreeMap::new(),
            seq: 0,
            nodes: Vec::new(),
            units: Vec::new(),
            searches: LostPrinters::default(),
            debouncer: AlertDebouncer::default(),
            devices: BTreeMap::new(),
            unfound: (0..world.printers.len()).collect(),
            spools: BTreeMap::new(),
            changed: BTreeSet::new(),
            has_new_devices: false,
            counted: BTreeMap::new(),
        };

        for node in NODES {
            let reach =
                |segment: &String| Reach { segment: segment.clone(), reachable: true, ..Reach::default() };
            site.apply(Kind::ReportReach(ReportReach {
                node,
                reaches: segments.iter().map(reach).collect(),
            }));
        }
        site.follow_nodes();
        site
    }

    pub(super) fn run(mut self, ledger: &mut Ledger<'_>) {
        while self.now < self.world.ends_at {
            let tick_start = self.now;
            self.now += self.tick;
            self.follow_events(tick_start);

            self.find_new_printers(ledger);
            self.read_printers(tick_start, ledger);
            if (self.now - self.world.begins_at) % DAY == self.tick {
                self.sweep(ledger);
            }
            self.commit_spools();

            let has_findings = self.review_and_probe(ledger);
            let has_new_alerts = self.evaluate_rules(ledger);
            if has_findings || has_new_alerts {
                self.count_printers();
                self.send_mails(ledger);
            }
            ledger.advance(self.now, &self.counted);
        }

        for device in self.state.devices() {
            ledger.check_successor(printer_of(&device), device.replaced_at_ms > 0);
        }
    }

    fn apply(&mut self, command: Kind) {
        self.state.apply_ok_at(self.now, command);
    }

    fn follow_events(&mut self, tick_start: u64) {
        if self.world.is_paused(self.now) != self.settings.discovery.paused {
            Arc::make_mut(&mut self.settings).discovery.paused ^= true;
        }
        if self.world.fail_overs.iter().any(|at| (tick_start..self.now).contains(at)) {
            self.state.take_claim(self.now, self.alive());
            self.debouncer = AlertDebouncer::new(Millis(self.now));
            self.changed.extend(self.devices.keys().map(|id| format!("device/{id}")));
        }

        // The renewals of a whole tick. Only a few are real, because each reads a page of devices.
        let now = self.now;
        let tick = self.tick;
        self.state.edit_meta(|meta| {
            meta.served_ms += tick;
            meta.claim_renewed_at_ms = now;
        });
        if (now - self.world.begins_at).is_multiple_of(6 * HOUR) {
            self.state.renew_claim(self.now, self.alive());
        }
        self.follow_nodes();
    }

    fn alive(&self) -> Vec<u64> {
        NODES.into_iter().filter(|node| self.world.is_alive(*node, self.now)).collect()
    }

    fn follow_nodes(&mut self) {
        let state_of = |node| (self.world.is_alive(node, self.now), self.world.is_drained(node, self.now));
        let nodes = Vec::from(NODES.map(state_of));
        if nodes == self.nodes {
            return;
        }

        for (member, (_, draining)) in rows::members(&self.state.tables).unwrap().into_iter().zip(&nodes) {
            self.state.put_member(&Member { draining: *draining, zone: "hq".into(), ..member });
        }
        self.nodes = nodes;
        self.state.renew_claim(self.now, self.alive());
        self.plan();
    }

    fn plan(&mut self) {
        self.state.plan(&self.settings, self.now, |node| self.world.is_alive(node, self.now));

        self.units = rows::units(&self.state.tables).unwrap();
        self.units.sort_by_key(|row| row.prefix.parse::<ipnet::IpNet>().unwrap());
        assert_eq!(self.units.len(), self.world.subnets.len());
    }

    fn reader_at(&self, ip: Ipv4Addr) -> u64 {
        printer_reach::reader_at(&self.units[World::subnet_of(ip)], ip.into())
    }

    fn observe(&mut self, node: u64, ip: Ipv4Addr, at_ms: u64, what: What) {
        let unit = &self.units[World::subnet_of(ip)];
        let credential = match (&what, self.world.reply(node, ip, at_ms)) {
            (What::Reading(_), Reply::Printer(printer)) => self.world.credential(printer, at_ms),
            _ => 0,
        };

        self.seq += 1;
        self.spools.entry(node).or_default().push(Observation {
            seq: self.seq,
            unit: unit.unit.clone(),
            epoch: unit.epoch,
            address: format!("{ip}:161"),
            at_ms,
            credential,
            what: Some(what),
            ..Observation::default()
        });
    }

    fn reading(&mut self, printer: usize, at: u64, ledger: &mut Ledger<'_>) -> What {
        ledger.handle_reading(printer, at);
        let pages = (at - super::START) / MINUTE;

        let mut reading = Reading::default();
        reading.facts.model = Some("M605".into());
        reading.facts.serial = Some(format!("CNB{printer:05}"));
        reading.counters.total = Some(pages + 100);
        if self.world.gives_split(printer, at) {
            reading.counters.mono = Some(pages);
            reading.counters.color = Some(100);

            let is_oid = self.world.meters.sources[printer] == SplitSource::Oid;
            let source = if is_oid { "1.3.6.1.4.1.11.1" } else { "http://printer/usage.xml" };
            reading.sources.insert("counters.mono".into(), source.into());
            reading.sources.insert("counters.color".into(), source.into());
        }
        What::Reading(convert::encode(&reading))
    }

    /// Reads a printer wherever it is, if it answers any working node.
    fn find(&mut self, printer: usize, at: u64, ledger: &mut Ledger<'_>) {
        let placed = &self.world.printers[printer];
        let ip = World::address(placed.subnet, placed.host_at(at));
        let answers = |node: &u64| {
            self.world.is_alive(*node, at) && self.world.reply(*node, ip, at) == Reply::Printer(printer)
        };
        let Some(node) = [self.reader_at(ip)].into_iter().chain(NODES).find(answers) else { return };

        let reading = self.reading(printer, at, ledger);
        self.observe(node, ip, at, reading);
        self.has_new_devices = true;
    }

    fn find_new_printers(&mut self, ledger: &mut Ledger<'_>) {
        for printer in self.unfound.clone() {
            if self.world.printers[printer].life.start == 0 {
                self.find(printer, self.now, ledger);
            }
        }
    }

    fn read_printers(&mut self, tick_start: u64, ledger: &mut Ledger<'_>) {
        let mut at = tick_start;
        while let Some(due) = self.scheduler.poll_timeout().filter(|due| due.0 < self.now) {
            at = at.max(due.0);
            let Some(Task::Read { device }) = self.scheduler.poll(Millis(at)) else { break };

            self.read(&device, at, ledger);
            self.scheduler.set_foreign_device(&self.devices[&device].scheduled, Millis(at));
            self.scheduler.handle_done(&Task::Read { device }, Millis(at));
        }
    }

    fn read(&mut self, id: &DeviceId, at: u64, ledger: &mut Ledger<'_>) {
        let KnownDevice { printer, ip, .. } = self.devices[id];
        let node = self.reader_at(ip);
        let reply = self.world.reply(node, ip, at);
        ledger.handle_read(printer, reply, at);

        let scheduled = &mut self.devices.get_mut(id).unwrap().scheduled;
        if scheduled.misses > 0 || reply != Reply::Printer(printer) || !self.world.gives_split(printer, at) {
            self.changed.insert(format!("device/{id}"));
        }
        if let Reply::Printer(answering) = reply {
            scheduled.misses = 0;
            scheduled.metered_at = Millis(at);
            self.has_new_devices |= answering != printer;
            self.searches.forget(id);
            let reading = self.reading(answering, at, ledger);
            return self.observe(node, ip, at, reading);
        }

        scheduled.misses += 1;
        if reply == Reply::RejectsLogin {
            self.observe(
                node,
                ip,
                at,
                What::Refusal(Refusal { reason: REJECTION.into(), in_read: true, ..Refusal::default() }),
            );
        }
        self.observe(node, ip, at, What::Silence(Silence { device: id.to_string() }));

        let has_moved = self.world.printers[printer].host_at(at) != ip.octets()[3];
        let lost = LostPrinter { id: id.clone(), last_ip: ip.into(), credential: 1, own_unit: None };
        if has_moved && !self.settings.discovery.paused && self.searches.handle_miss(&lost, Millis(at)) {
            self.find(printer, self.now, ledger);
        }
    }

    fn sweep(&mut self, ledger: &mut Ledger<'_>) {
        if self.settings.discovery.paused {
            return;
        }

        for (number, subnet) in self.world.subnets.iter().enumerate() {
            let node = self.units[number].node;
            let hosts = subnet.printers.iter().map(|printer| self.world.printers[*printer].host_at(self.now));

            let mut outcomes = UnitOutcomes::default();
            for ip in hosts.chain(250..=254).map(|host| World::address(number, host)) {
                match self.world.reply(node, ip, self.now) {
                    Reply::Printer(_) => outcomes.set(ip.into(), AddressOutcome::Printer, ""),
                    Reply::RejectsLogin => {
                        ledger.handle_probe(node, ip, false, self.now);
                        outcomes.set(ip.into(), AddressOutcome::Rejected, REJECTION)
                    }
                    Reply::Engine => outcomes.set(ip.into(), AddressOutcome::NeedsCredentials, ""),
                    _ => outcomes.set(ip.into(), AddressOutcome::Silent, ""),
                };
            }

            let result = Some(outcomes.encode(World::prefix(number).parse().unwrap()));
            let mark =
                SweepMark { started_at_ms: self.now - 1, finished: true, result, ..SweepMark::default() };
            self.observe(node, World::address(number, 0), self.now, What::Sweep(mark));
        }
        self.changed.insert(NETWORKS.to_owned());
    }

    fn commit_spools(&mut self) {
        for (node, observations) in std::mem::take(&mut self.spools) {
            self.apply(record_command(node, &observations));
        }

        if std::mem::take(&mut self.has_new_devices) {
            self.follow_devices();
            self.report_reach();
        }
    }

    fn follow_devices(&mut self) {
        for row in self.state.devices() {
            let id = DeviceId::from(row.id.clone());
            let printer = printer_of(&row);
            self.unfound.remove(&printer);
            self.changed.insert(format!("device/{id}"));

            let Some(IpAddr::V4(ip)) = address::socket(&row.address).map(|peer| peer.ip()) else {
                self.scheduler.remove_device(&id);
                self.devices.remove(&id);
                continue;
            };
            let scheduled = OwnedDevice::of(&row, row.unit.parse().unwrap());
            self.scheduler.set_foreign_device(&scheduled, Millis(self.now));
            self.devices.insert(id, KnownDevice { printer, ip, scheduled });
        }
    }

    /// Tells the planner which printers answer only one node.
    fn report_reach(&mut self) {
        let restricted = self.devices.values().filter_map(|device| {
            let subnet = self.world.printers[device.printer].subnet;
            Some((subnet, device.ip, self.world.subnets[subnet].only_node?))
        });
        let restricted = Vec::from_iter(restricted);

        for node in NODES.into_iter().filter(|_| !restricted.is_empty()) {
            let change = |(subnet, ip, only): &(usize, Ipv4Addr, u64)| PrinterChange {
                unit: self.units[*subnet].unit.clone(),
                hosts: printer_reach::encode_hosts(World::prefix(*subnet).parse().unwrap(), [(*ip).into()]),
                finding: if *only == node { Finding::Answers } else { Finding::Silent }.into(),
                hops: Some(1),
                last_reader: *only,
                ..PrinterChange::default()
            };
            let changes = restricted.iter().map(change).collect();
            self.apply(Kind::ReportPrinterReach(ReportPrinterReach {
                node,
                changes,
                ..ReportPrinterReach::default()
            }));
        }
        self.plan();
    }

    /// Returns whether a review has changed anything.
    fn review_and_probe(&mut self, ledger: &mut Ledger<'_>) -> bool {
        let has_losses = !loss_list::read(&self.state.tables).unwrap().losses.is_empty();
        if self.changed.is_empty() && !has_losses {
            return false;
        }

        let settings = Arc::clone(&self.settings);
        let mut site = SiteSilence::read(&self.state.tables, &settings, Millis(self.now)).unwrap();
        let mut has_findings = self.review(&site);

        // The reviews between the rounds of one tick are left out, which saves reading the tables again.
        let mut probes = Vec::new();
        let mut has_new_confirmation = false;
        let rows = self.units.len() + site.ranges.iter().map(|it| it.row.devices as usize).sum::<usize>();
        let pause = REVIEW_PAUSE.max(pacing::scan_interval(rows as u64).as_millis() as u64);
        let positions =
            BTreeMap::from_iter(site.printers.iter().enumerate().map(|(at, it)| (it.id.clone(), at)));

        loop {
            let busy = self.probes_end_at.iter().filter(|(_, at)| **at >= self.now).map(|(node, _)| *node);
            let rounds = DiagnosisRound::plan(&self.state.tables, &site, &busy.collect()).unwrap();
            if rounds.is_empty() {
                break;
            }

            for round in rounds {
                let evidence = self.probe(&round.targets);
                for (target, nodes) in round.targets.iter().zip(&evidence) {
                    let IpAddr::V4(ip) = target.ip else { unreachable!() };
                    ledger.handle_probe(
                        round.node,
                        ip,
                        nodes[0].reply() == Some(Evidence::Nothing),
                        self.now,
                    );
                }

                let target_time = probe_time(&round.targets, &evidence);
                let batch = ProbeBatch::new(&round.targets, evidence);
                let control_evidence = self.probe(batch.controls());

                let round_time = target_time + probe_time(batch.controls(), &control_evidence);
                let end_at = self.probes_end_at.entry(round.node).or_default();
                *end_at = (*end_at).max(self.now - self.tick) + round_time.next_multiple_of(pause);

                for probed in round.judge(&batch.finish(&control_evidence), site.now) {
                    let printer = &mut site.printers[positions[&probed.device]];
                    let was_confirmed =
                        printer.silence.probe.as_ref().is_some_and(|probe| probe.is_confirmed);
                    has_new_confirmation |= !was_confirmed && probed.probe.as_ref().unwrap().is_confirmed;

                    printer.silence.probe.clone_from(&probed.probe);
                    probes.push(probed);
                }
            }
        }

        if !probes.is_empty() {
            self.apply(Kind::RecordDiagnoses(RecordDiagnoses {
                claim: self.state.claim,
                probes,
                ..RecordDiagnoses::default()
            }));
        }
        if has_new_confirmation {
            has_findings |= self.review(&SiteSilence::read(&self.state.tables, &settings, site.now).unwrap());
        }
        has_findings
    }

    /// Returns whether a loss has changed.
    fn review(&mut self, site: &SiteSilence<'_>) -> bool {
        let Some(findings) = losses::review(site) else { return false };
        let has_changed = findings.losses.is_some() || !findings.members.is_empty();
        let has_more = findings.members.len() >= losses::MAX_CHANGED_ROWS;
        let reads = findings.reads.clone();
        self.apply(Kind::RecordDiagnoses(RecordDiagnoses { claim: self.state.claim, ..findings }));

        for id in reads {
            let row: DeviceRow = self.state.tables.row(Table::Devices, id.as_bytes()).unwrap().unwrap();
            let device = self.devices.get_mut(&DeviceId::from(id)).unwrap();
            device.scheduled = OwnedDevice::of(&row, row.unit.parse().unwrap());
            self.scheduler.set_foreign_device(&device.scheduled, site.now);
        }

        // The leader continues after its shortest pause.
        if has_more {
            self.review(&SiteSilence::read(&self.state.tables, site.settings, site.now).unwrap());
        }
        if has_changed {
            self.changed.insert(NETWORKS.to_owned());
        }
        has_changed
    }

    fn probe(&mut self, targets: &[DiagnosisTarget]) -> Vec<Vec<NodeEvidence>> {
        let probe = |target: &DiagnosisTarget| {
            let (node, name) = target.nodes[0].clone();
            let IpAddr::V4(ip) = target.ip else { unreachable!() };
            let evidence = self.evidence(node, ip);
            vec![NodeEvidence { node: name, evidence: Ok(evidence), hears_icmp: true }]
        };
        targets.iter().map(probe).collect()
    }

    fn evidence(&mut self, node: u64, ip: Ipv4Addr) -> AddressEvidence {
        let number = World::subnet_of(ip);
        let host = ip.octets()[3];
        let subnet = &self.world.subnets[number];
        let got = self.world.reply(node, ip, self.now);
        let is_held_back = self.random.chance(ICMP_LOSS_PERCENT);

        let reply = match got {
            Reply::Printer(printer) if !self.world.printers[printer].uses_v3 => Evidence::Printer,
            Reply::Printer(_) | Reply::RejectsLogin | Reply::Engine => Evidence::Engine,
            Reply::ClosedPort => Evidence::ClosedPort,
            Reply::NoHost if !is_held_back => Evidence::NoHost,
            Reply::NoRoute if !is_held_back => Evidence::NoRoute,
            Reply::Prohibited if !is_held_back => Evidence::Prohibited,
            _ => Evidence::Nothing,
        };
        let reaches_nat =
            subnet.has_nat && self.world.stopped_on_the_way(node, number, host, self.now).is_none();

        AddressEvidence {
            reply: reply.into(),
            sender: matches!(reply, Evidence::NoHost | Evidence::NoRoute | Evidence::Prohibited)
                .then(|| "10.0.0.1".into()),
            answers_ping: reaches_nat || matches!(got, Reply::PingAndPort | Reply::OnlyPing),
            answers_other_port: got == Reply::PingAndPort,
            had_absent_neighbour: subnet.reports_absent_hosts
                && subnet.only_node.is_none_or(|only| only == node),
            earlier_refusal: None,
            is_host_unreachable: false,
        }
    }

    /// Returns whether an alert has changed.
    fn evaluate_rules(&mut self, ledger: &Ledger<'_>) -> bool {
        let now = Millis(self.now);
        let mut subjects = std::mem::take(&mut self.changed);
        if !subjects.is_empty()
            && self.world.incidents.iter().any(|incident| incident.fault == super::world::Fault::Password)
        {
            subjects.insert(NETWORKS.to_owned());
        }
        subjects.insert("cluster".to_owned());

        // The leader's scan comes by the printers whose alerts wait for the end of a read interval.
        let is_watched = |device: &KnownDevice| ledger.watches_meters_of(device.printer);
        subjects.extend(
            self.devices
                .iter()
                .filter(|(_, device)| is_watched(device))
                .map(|(id, _)| format!("device/{id}")),
        );
        subjects.extend(
            self.debouncer
                .due_subjects(now)
                .into_iter()
                .filter(|name| name.starts_with(NETWORKS))
                .map(|_| NETWORKS.to_owned()),
        );

        let mut changes = self.state.alert_changes(&self.settings, subjects, &mut self.debouncer, self.now);
        self.debouncer.drop_due(now);
        if changes.is_empty() {
            return false;
        }

        changes.iter_mut().for_each(|change| change.targets = vec![MAILBOX.to_owned()]);
        let answer = self.state.propose(self.now, changes);
        assert!(!matches!(answer, Answer::Rejected(_)), "{answer:?}");
        true
    }

    fn alerts(&self) -> Vec<AlertRow> {
        let mut alerts = self.state.alerts();
        alerts.retain(|alert| alert.waits == 0);
        alerts
    }

    fn count_printers(&mut self) {
        let open = Vec::from_iter(
            self.alerts().into_iter().filter(|alert| alert.open && alert.rule != alert::METERS_LOST),
        );
        let devices = if open.is_empty() { Vec::new() } else { self.state.devices() };
        let losses = loss_list::read(&self.state.tables).unwrap().losses;

        self.counted.clear();
        for alert in open {
            let loss = losses.iter().find(|loss| loss.subject == alert.subject && loss.ended_at_ms == 0);
            let is_counted = |device: &&DeviceRow| {
                let is_member =
                    device.silence.as_ref().zip(loss).is_some_and(|(silence, loss)| silence.loss == loss.id);
                (is_member && !device.address.is_empty() && device.expired_at_ms == 0)
                    || device.id == alert.device
            };
            self.counted
                .insert(alert.id.clone(), devices.iter().filter(is_counted).map(printer_of).collect());
        }
    }

    fn send_mails(&mut self, ledger: &mut Ledger<'_>) {
        let mut told = Vec::new();
        for alert in self.alerts() {
            let printers = self.counted.get(&alert.id).cloned().unwrap_or_default();
            let device: Option<DeviceRow> =
                self.state.tables.row(Table::Devices, alert.device.as_bytes()).unwrap();
            let printers = device.as_ref().map_or(printers, |device| vec![printer_of(device)]);
            ledger.handle_alert(&alert, &printers, self.now);

            // A mail that waits, because its alert flaps, counts at once.
            if alert::notification_due_at(&alert, MAILBOX).is_some() {
                let delivery = AlertDelivery {
                    target: MAILBOX.into(),
                    serial: alert.serial,
                    raised: alert.open,
                    ..AlertDelivery::default()
                };
                told.push(AlertTold {
                    rule: alert.rule.clone(),
                    subject: alert.subject.clone(),
                    delivery: Some(delivery),
                });
                ledger.handle_mail(&SentMail { at: self.now, alert, printers });
            }
        }
        self.apply(Kind::AlertsTold(AlertsTold { claim: self.state.claim, told }));
    }
}

/// How long a node takes for these probes, with one community.
fn probe_time(targets: &[DiagnosisTarget], evidence: &[Vec<NodeEvidence>]) -> u64 {
    let mut packets = targets.len() as u64;
    let mut slow_probes = 0;
    for (target, nodes) in targets.iter().zip(evidence) {
        let is_unexplained = matches!(nodes[0].reply(), Some(Evidence::Nothing | Evidence::Engine));
        packets += match nodes[0].reply() {
            _ if is_unexplained => 4,
            Some(Evidence::Prohibited) => 3,
            _ => 2 * u64::from(!target.is_quick),
        };
        slow_probes += u64::from(is_unexplained && !target.is_quick);
    }

    let rounds =
        u64::from(packets > 0) + u64::from(packets > targets.len() as u64) + u64::from(slow_probes > 0);
    packets * PACKET_TIME + slow_probes * SLOW_PROBE_TIME + rounds * REPLY_TIMEOUT
}

fn printer_of(device: &DeviceRow) -> usize {
    convert::facts_of(&device.reading).unwrap().serial.as_ref().unwrap()[3..].parse().unwrap()
}
