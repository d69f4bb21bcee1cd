//! Reach probes: every node learns which known printers answer it, and over how many hops.
//!
//! A node probes a printer when it is found, and then daily. It probes sooner, with backoff, a printer that does not
//! answer it or that has missed a read. More than three nodes take turns, and begin with samples (`share`). Only
//! changes are reported.
//!
//! Invariant: a printer that has answered a node counts as silent for it only if it has answered another node
//! meanwhile. So printers that are switched off change nothing. Behind a new firewall rule, the steps are:
//!
//! 1. The reader misses a read, so the other nodes probe.
//! 2. One of them gets an answer. Its report puts all earlier answers in doubt.
//! 3. Each node in doubt probes, and reports its result. The planner follows these.
//! 4. A node that has lost many printers puts its other answers in doubt, before it is given those printers instead.
//!
//! A printer may answer a node's probes, and yet refuse its reads. A new reader that finds this reports silence.
//! Likewise, a reader that keeps missing meters reports that it lacks them, whatever its probes say. It does so until some
//! node gets them again. If they were missing for its reads alone, it goes on for a week.

mod printer;
mod share;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use quire_proto::id::{Millis, NodeId, fnv1a, rendezvous_weight};
use quire_proto::store::printer_change::Finding;
use quire_proto::store::{DeviceRow, PrinterChange, ReportPrinterReach, UnitRow};

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, may_contact, probe_address};
use crate::discovery::segments;
use crate::network::printer_reach::{self, result_of};
use crate::settings::{DiscoverySettings, Settings};
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use printer::{NODES_PER_TURN, ReachNews, Retry, Turn};
pub use printer::{ProbeResult, ProbeTarget};
use share::{ProbeDuty, ProbeShare};

/// A round takes no further range once it has read this many devices. It becomes one log entry, and the other ranges
/// follow in the next round.
const MAX_DEVICES_PER_ROUND: usize = 2_048;

/// The pause between two rounds, with up to three nodes.
const ROUND_INTERVAL_MS: u64 = 1_000;

/// How long the answers of a printer do not count after it has refused this node's reads, or withheld meters from them.
const UNREADABLE_FOR_MS: u64 = 7 * rows::DAY_MS;

/// The due time of a range in which a printer may be unread. It sorts before all others.
const URGENT: Millis = Millis(0);
const NEVER: Millis = Millis(u64::MAX);

/// The inputs of one round.
pub struct ProbeContext<'a, T> {
    pub tables: &'a T,
    pub settings: &'a Settings,
    pub me: NodeId,
    pub wall_now: Millis,
    /// The monotonic time.
    pub now: Millis,
    /// A round takes no further range once it has this many probes.
    pub max_probes: usize,
}

/// One node's schedule of probes, with about 20 bytes for each printer.
#[derive(Debug, Default)]
pub struct ReachProber {
    /// `None` while this node does not probe, or all ranges must be loaded again.
    basis: Option<Basis>,
    ranges: BTreeMap<String, RangeState>,
    /// The printers that have stopped answering this node as their reader, since it last suspected a firewall.
    lost_printers: u64,
}

/// What the schedule of every range depends on.
#[derive(Debug, PartialEq)]
struct Basis {
    settings_index: u64,
    /// This node's zone.
    zone: String,
    /// For each place with rules of its own, whether it is within `metering.hours`.
    read_times: Vec<bool>,
    /// The collecting members, and the placements.
    view: PlanView,
}

#[derive(Debug, Default)]
struct RangeState {
    due_at: Millis,
    /// When all of its printers are probed again.
    recheck_at: Option<Millis>,
    summary: RowSummary,
    /// Its printers, sorted. `None` if this node may not probe them.
    printers: Option<Vec<PrinterSummary>>,
    retries: BTreeMap<IpAddr, Retry>,
    /// The printers that have refused this node's reads, and when.
    unreadable: BTreeMap<IpAddr, Millis>,
    /// The printers of which this node's reads have lacked meters.
    incomplete: BTreeMap<IpAddr, IncompleteReads>,
    /// The printers for whose lost meters a node is sought.
    losses: BTreeSet<IpAddr>,
}

/// This node's reads of a printer that have lacked meters.
#[derive(Clone, Copy, Debug)]
struct IncompleteReads {
    latest_at: Millis,
    /// False if the node that had got the meters has lacked them too, so that the printer may be the cause.
    is_own_fault: bool,
}

/// The parts of a device's row that can make a probe due.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct PrinterSummary {
    ip: IpAddr,
    is_missed: bool,
    lacks_meters: bool,
    /// The number of nodes in its loss of meters.
    lacking_nodes: usize,
}

impl PrinterSummary {
    fn of(ip: IpAddr, device: &DeviceRow) -> PrinterSummary {
        PrinterSummary {
            ip,
            is_missed: device.misses > 0,
            lacks_meters: printer_reach::keeps_missing_meters(device),
            lacking_nodes: device.meter_loss.as_ref().map_or(0, |loss| loss.nodes.len()),
        }
    }
}

/// The parts of a unit's row that can make a probe or a report due.
#[derive(Debug, Default, PartialEq)]
struct RowSummary {
    devices: u32,
    asked_at_ms: u64,
    /// The bytes of the addresses that have each result for this node.
    answering: usize,
    silent: usize,
    in_doubt: usize,
    unknown: usize,
    share: ProbeShare,
}

impl RowSummary {
    fn of(unit: &UnitRow, me: NodeId) -> RowSummary {
        let devices = rows::active_devices_in(unit);
        let mut summary = RowSummary {
            devices,
            asked_at_ms: unit.asked_at_ms,
            share: ProbeShare::of(unit, me),
            ..RowSummary::default()
        };
        for group in &unit.printers {
            let count = match result_of(&group.nodes, me.0) {
                Some(own) if own.in_doubt => &mut summary.in_doubt,
                Some(own) if own.answers => &mut summary.answering,
                Some(_) => &mut summary.silent,
                None => &mut summary.unknown,
            };
            *count += group.hosts.len();
        }
        summary
    }
}

/// The probes that a node sends now, and what it reports without a probe.
#[derive(Debug, Default)]
pub struct ProbeRound {
    pub targets: Vec<ProbeTarget>,
    changes: BTreeMap<ChangeKey, Vec<IpAddr>>,
    devices_read: usize,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ChangeKey {
    unit: String,
    range: IpNet,
    news: ReachNews,
    last_reader: u64,
    compared: Option<u32>,
}

impl ProbeRound {
    pub fn is_empty(&self) -> bool {
        self.targets.is_empty() && self.changes.is_empty()
    }

    fn report(&mut self, target: &ProbeTarget, news: ReachNews) {
        let unit = target.device.unit.clone();
        let compared = target.compared(news.finding);
        let key = ChangeKey { unit, range: target.range, news, last_reader: target.device.node, compared };
        self.changes.entry(key).or_default().push(target.peer.ip());
    }
}

impl ReachProber {
    /// The pause between two rounds. A large cluster commits no more reports than three nodes do.
    pub fn round_interval_ms(&self) -> u64 {
        ROUND_INTERVAL_MS * self.node_count().div_ceil(NODES_PER_TURN)
    }

    /// Makes the next round load all ranges: after changes were missed, or a report was not committed.
    pub fn reload(&mut self) {
        self.basis = None;
    }

    /// Handles a change of a unit's row.
    pub fn handle_unit(&mut self, unit: &UnitRow, me: NodeId, now: Millis) {
        if self.basis.is_some() {
            self.load_range(unit, me, now);
        }
    }

    fn load_range(&mut self, unit: &UnitRow, me: NodeId, now: Millis) {
        if unit.devices == 0 && unit.printers.is_empty() {
            self.ranges.remove(&unit.unit);
            return;
        }

        let new_range = || RangeState { due_at: now, ..RangeState::default() };
        let range = self.ranges.entry(unit.unit.clone()).or_insert_with(new_range);
        let summary = RowSummary::of(unit, me);
        if summary.asked_at_ms != range.summary.asked_at_ms {
            // The operator may just have changed a firewall.
            range.retries.clear();
            range.unreadable.clear();
            range.incomplete.clear();
            range.recheck_at = range.recheck_at.map(|_| now);
        }

        if summary != range.summary || summary.in_doubt > 0 {
            range.due_at = if summary.in_doubt > 0 { URGENT } else { range.due_at.min(now) };
            range.summary = summary;
        }
    }

    /// Handles a change of a device's row.
    pub fn handle_device(&mut self, device: &DeviceRow, discovery: &DiscoverySettings, now: Millis) {
        let Some(range) = self.ranges.get_mut(&device.unit) else { return };
        let Some(peer) = probe_address(device, discovery) else { return };

        let printer = PrinterSummary::of(peer.ip(), device);
        if range.printers.as_ref().is_some_and(|known| known.binary_search(&printer).is_err()) {
            range.due_at = if printer.is_missed { URGENT } else { range.due_at.min(now) };
        }
    }

    /// Plans a round. The caller sends its probes, and then calls [`Self::finish`].
    pub fn next_round(
        &mut self,
        context: &ProbeContext<'_, impl TableRead>,
    ) -> Result<ProbeRound, TableError> {
        let mut round = ProbeRound::default();
        let Some(basis) = context.basis()? else {
            *self = ReachProber::default();
            return Ok(round);
        };
        if self.basis.as_ref() != Some(&basis) {
            self.load_ranges(context)?;
        }

        let due = self.ranges.iter().filter(|(_, range)| range.due_at <= context.now);
        let mut due: Vec<(Millis, String)> = due.map(|(id, range)| (range.due_at, id.clone())).collect();
        due.sort_unstable();

        for (_, id) in due {
            if round.targets.len() >= context.max_probes || round.devices_read >= MAX_DEVICES_PER_ROUND {
                break;
            }
            match (context.tables.row(Table::Units, id.as_bytes())?, self.ranges.get_mut(&id)) {
                (Some(unit), Some(range)) => range.plan(context, &basis, &unit, &mut round)?,
                _ => drop(self.ranges.remove(&id)),
            }
        }

        self.basis = Some(basis);
        Ok(round)
    }

    fn load_ranges(&mut self, context: &ProbeContext<'_, impl TableRead>) -> Result<(), TableError> {
        self.ranges.values_mut().for_each(|range| range.due_at = range.due_at.min(context.now));
        context.tables.each(Table::Units, &[], |_, unit: UnitRow| {
            self.load_range(&unit, context.me, context.now);
            true
        })
    }

    /// Ends a round, and returns its report if anything has changed. A target without a result could not be probed.
    pub fn finish(
        &mut self,
        mut round: ProbeRound,
        results: &BTreeMap<SocketAddr, ProbeResult>,
        me: NodeId,
        now: Millis,
    ) -> Option<ReportPrinterReach> {
        for target in std::mem::take(&mut round.targets) {
            let Some(range) = self.ranges.get_mut(&target.device.unit) else { continue };
            if let Some(news) = range.handle_result(&target, results.get(&target.peer).copied(), now) {
                let was_read = target.is_reader && target.own.is_some_and(|own| own.answers);
                self.lost_printers += u64::from(was_read && news.finding == Finding::Silent);
                round.report(&target, news);
            }
        }

        let changes = round.changes.into_iter().map(|(key, hosts)| PrinterChange {
            unit: key.unit,
            hosts: printer_reach::encode_hosts(key.range, hosts),
            finding: key.news.finding.into(),
            hops: key.news.hops,
            lacks_meters: key.news.lacks_meters,
            had_meters: key.news.had_meters,
            last_reader: key.last_reader,
            compared: key.compared,
        });
        let changes: Vec<PrinterChange> = changes.collect();
        (!changes.is_empty()).then(|| ReportPrinterReach {
            node: me.0,
            changes,
            suspects_firewall: self.take_suspicion(),
        })
    }

    /// Whether this node has lost a quarter of an equal share of the printers. At a half, the planner would give it others.
    fn take_suspicion(&mut self) -> bool {
        let printers: u64 = self.ranges.values().map(|range| u64::from(range.summary.devices)).sum();
        let is_suspected = self.lost_printers * 4 * self.node_count() > printers;
        if is_suspected {
            self.lost_printers = 0;
        }
        is_suspected
    }

    fn node_count(&self) -> u64 {
        self.basis.as_ref().map_or(1, |basis| basis.view.nodes.len() as u64)
    }
}

impl RangeState {
    /// Schedules a printer's next probe, and returns what to report.
    fn handle_result(
        &mut self,
        target: &ProbeTarget,
        mut result: Option<ProbeResult>,
        now: Millis,
    ) -> Option<ReachNews> {
        let ip = target.peer.ip();
        let retry = self.retries.entry(ip).or_insert_with(|| target.first_retry(now));
        if target.refuses_reads(result, retry) {
            self.unreadable.entry(ip).or_insert(now);
        }

        if let Some(ProbeResult::Answered { hops }) = result
            && self.incomplete.contains_key(&ip)
        {
            result = Some(ProbeResult::LacksMeters { hops });
        }

        let news = if self.unreadable.contains_key(&ip) {
            result = Some(ProbeResult::Silent);
            target.own.is_none_or(|own| own.answers).then(|| Finding::Silent.into())
        } else {
            target.news(result, retry)
        };

        target.back_off(retry, result, now);
        self.due_at = self.due_at.min(retry.due_at);
        news
    }

    /// Notes what this node's own reads say about the meters that it gets.
    fn follow_reads(&mut self, targets: &BTreeMap<IpAddr, ProbeTarget>, me: NodeId, now: Millis) {
        for (ip, target) in targets {
            let has_all_meters = target.is_last_reader && target.device.lost_meters.is_empty();
            if target.reads_lack_meters() {
                self.incomplete.insert(*ip, IncompleteReads { latest_at: now, is_own_fault: true });
            } else if has_all_meters && self.incomplete.remove(ip).is_some() {
                self.retries.remove(ip);
            }

            let own_loss = target.device.meter_loss.as_ref().filter(|loss| loss.nodes.contains(&me.0));
            if let Some((loss, reads)) = own_loss.zip(self.incomplete.get_mut(ip)) {
                reads.is_own_fault = !printer_reach::includes_last_reader(loss);
            }
        }

        // A web server that is back for one node may be back for all, so each probes at once.
        let losses = targets.iter().filter(|(_, target)| printer_reach::may_depend_on_node(&target.device));
        let losses = BTreeSet::from_iter(losses.map(|(ip, _)| *ip));
        for ended in self.losses.difference(&losses) {
            self.retries.remove(ended);
        }

        self.incomplete.retain(|ip, reads| {
            let is_barred = reads.is_own_fault && !reads.latest_at.has_lasted(UNREADABLE_FOR_MS, now);
            losses.contains(ip) || (is_barred && targets.contains_key(ip))
        });
        self.losses = losses;
    }

    /// Adds the range's due probes to a round, and sets when the next is due.
    fn plan(
        &mut self,
        context: &ProbeContext<'_, impl TableRead>,
        basis: &Basis,
        unit: &UnitRow,
        round: &mut ProbeRound,
    ) -> Result<(), TableError> {
        self.due_at = NEVER;
        self.printers = None;
        let Some(spec) = UnitSpec::of_row(unit) else { return Ok(()) };
        let Some(turn) = context.turn(basis, unit, &spec) else { return Ok(()) };

        let targets = context.printers(unit, spec.prefix, turn)?;
        round.devices_read += targets.len().max(1);
        self.printers =
            Some(targets.iter().map(|(ip, target)| PrinterSummary::of(*ip, &target.device)).collect());
        self.follow_reads(&targets, context.me, context.now);
        self.retries.retain(|ip, retry| targets.get(ip).is_some_and(|target| target.keeps(retry)));
        self.unreadable.retain(|ip, since| {
            let is_unread = targets.get(ip).is_some_and(|target| !target.is_last_reader);
            is_unread && !since.has_lasted(UNREADABLE_FOR_MS, context.now)
        });

        let stored = unit.printers.iter().flat_map(|group| printer_reach::hosts(spec.prefix, &group.hosts));
        let gone: Vec<IpAddr> = stored.filter(|ip| !targets.contains_key(ip)).collect();
        if !gone.is_empty() {
            let unit = unit.unit.clone();
            let news = Finding::Gone.into();
            let key = ChangeKey { unit, range: spec.prefix, news, last_reader: 0, compared: None };
            round.changes.insert(key, gone);
        }

        let is_read_time =
            context.settings.read_hours_at(&basis.zone, spec.prefix).contains(context.wall_now);
        let may_probe = is_read_time && turn.nodes > 1;
        let is_recheck =
            may_probe && self.take_recheck(rendezvous_weight(&unit.unit, context.me), turn, context.now);
        let share = ProbeShare::of(unit, context.me);
        let sample = share.sample(targets.values());
        for target in targets.into_values() {
            let duty = if may_probe { share.duty(&target, sample) } else { ProbeDuty::Skip };
            if is_recheck || (duty == ProbeDuty::Probe && self.is_due(&target, context.now)) {
                round.targets.push(target);
            } else if duty == ProbeDuty::AssumeSilent {
                round.report(&target, Finding::Silent.into());
            } else if !target.is_stored {
                round.report(&target, Finding::Known.into());
            }
        }
        Ok(())
    }

    /// Whether all printers are due. `hash` spreads the ranges over the period.
    fn take_recheck(&mut self, hash: u64, turn: Turn, now: Millis) -> bool {
        let period_ms = turn.scaled(rows::DAY_MS);
        let recheck_at =
            self.recheck_at.get_or_insert(Millis(now.0 + period_ms / 2 + hash % (period_ms / 2)));

        let is_due = *recheck_at <= now;
        if is_due {
            *recheck_at = Millis(now.0 + period_ms);
        }
        self.due_at = *recheck_at;
        is_due
    }

    /// Whether a printer is due by itself. If it will be later, the range becomes due then.
    fn is_due(&mut self, target: &ProbeTarget, now: Millis) -> bool {
        let ip = target.peer.ip();
        if target.is_settled() && !self.retries.contains_key(&ip) {
            return false;
        }

        let due_at = target.due_at(self.retries.entry(ip).or_insert_with(|| target.first_retry(now)));
        if due_at > now {
            self.due_at = self.due_at.min(due_at);
        }
        due_at <= now
    }
}

impl<T: TableRead> ProbeContext<'_, T> {
    /// `None` if this node does not probe.
    fn basis(&self) -> Result<Option<Basis>, TableError> {
        let meta = rows::meta(self.tables)?;
        if meta.devices == 0 {
            return Ok(None);
        }

        let mut members = rows::members(self.tables)?;
        members.retain(|member| !member.witness);
        let nodes: Vec<NodeView> =
            members.iter().map(|member| NodeView::of(member, true, Millis(0))).collect();
        if nodes.len() <= 1 || !nodes.iter().any(|node| node.id == self.me && node.is_eligible()) {
            return Ok(None);
        }

        let zone =
            nodes.iter().find(|node| node.id == self.me).map(|node| node.zone.clone()).unwrap_or_default();
        let places = self.settings.discovery.rules.all(&zone);
        let read_times = places
            .map(|rules| rules.read_hours(&self.settings.metering.hours).contains(self.wall_now))
            .collect();

        Ok(Some(Basis {
            settings_index: meta.settings_index,
            zone,
            read_times,
            view: PlanView { nodes, placements: placements(self.settings, &members), ..PlanView::default() },
        }))
    }

    /// This node's place among those that may probe a range; `None` if it is not one of them.
    fn turn(&self, basis: &Basis, unit: &UnitRow, spec: &UnitSpec) -> Option<Turn> {
        let mut allowed = basis.view.nodes.iter().filter(|node| may_contact(&basis.view, node, spec));
        let nodes = allowed.clone().count() as u64;
        let index = allowed.position(|node| node.id == self.me)? as u64;

        let position = (index + fnv1a(unit.unit.bytes()) % nodes) % nodes;
        Some(Turn { nodes, position, read_every_ms: self.settings.metering.every_ms })
    }

    /// The printers of a range that may be probed.
    fn printers(
        &self,
        unit: &UnitRow,
        range: IpNet,
        turn: Turn,
    ) -> Result<BTreeMap<IpAddr, ProbeTarget>, TableError> {
        let mut devices = Vec::new();
        rows::devices_in(self.tables, &unit.zone, range, |device| {
            let peer = probe_address(&device, &self.settings.discovery).filter(|_| device.unit == unit.unit);
            devices.extend(peer.map(|peer| (peer, device)));
            true
        })?;

        let meta = rows::meta(self.tables)?;
        let stored = printer_reach::ungroup(range, &unit.printers);
        let mut targets = BTreeMap::new();
        for (peer, device) in devices {
            if segments::is_refused(self.tables, &unit.unit, peer.ip())? {
                continue;
            }

            let results = stored.get(&peer.ip()).map_or(&[][..], Vec::as_slice);
            let reader = printer_reach::reader_of(unit, &device.address);
            let last_complete_reader =
                device.meter_loss.as_ref().map_or(device.node, |loss| loss.last_reader);
            let target = ProbeTarget {
                peer,
                range,
                is_contested: results.iter().any(|result| result.other_device),
                turn,
                is_stored: stored.contains_key(&peer.ip()),
                own: result_of(results, self.me.0),
                is_reader: reader == self.me.0,
                is_last_reader: device.node == self.me.0,
                had_meters: last_complete_reader == self.me.0,
                is_last_reader_alive: rows::node_liveness(&meta, device.node).is_some(),
                is_reader_trusted: results.iter().any(|result| result.node == reader && result.answers)
                    || results.is_empty(),
                device,
            };
            targets.insert(peer.ip(), target);
        }
        Ok(targets)
    }
}

#[cfg(test)]
mod tests;
