//! One pass of a unit's sweep (`passes`): probes its open addresses and reads every new printer at once.
//!
//! Invariant: a sweep outlives its owner. Its progress is one bit per address, set only when nothing is left
//! to do there (`quire_coordinator::schedule::sweep_marks`). Progress marks follow the readings through the same
//! spool, so if a bit is committed, its reading is too. The next owner, or this one after a stop, probes only
//! the other addresses. If a node dies, at most 64 finished addresses and those in progress are probed again.
//!
//! With `without_snmp`, an address that gives no SNMP data is asked by IPP and HTTP before its bit is set.
//!
//! Invariant: no SNMPv3 user is tried at a device before the attempt is committed (`usm_attempts`).
//!
//! Invariant: an incomplete read is not a reading. It only makes an unknown device known (`facts_only`), and
//! enters neither the history nor the outbox.

mod hinted;
mod logins;
mod occupants;
mod passes;
mod purpose;
mod survey;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::router_reports;
use quire_coordinator::discovery::segments::{self, NodeZones, SegmentState};
use quire_coordinator::discovery::sweep_result::UnitOutcomes;
use quire_coordinator::network::topology::ReachMap;
use quire_coordinator::network::{self, ip_set};
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_coordinator::store::{rows, silent_count};
use quire_device::{DeviceClass, ReadInterruption, ReadOutcome, ReadPlan, RequestMiss, UsmRejection};
use quire_proto::address::ScanTarget;
use quire_proto::convert;
use quire_proto::id::{ANY_ZONE, Epoch, Millis, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{AddressOutcome, Observation, SweepMark, UnitRow};
use quire_snmp::{Credential, RetryPolicy, SnmpAnswer, SweepCounts, SweepEvent, SweepPass};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use self::occupants::{KnownOccupant, known_occupants};
use super::probes::{ScopedPeers, report_routers, report_unconfirmed};
use crate::collector::shared::access::{DeviceAccess, MAX_READ_ATTEMPTS};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::multi_device::{self, AgentLocation};
use crate::collector::shared::report::RunningRead;
use crate::collector::shared::sweep_hints::sweep_hints;
use crate::collector::shared::usm_attempts::{UserAttempt, UsmAttempts};
use crate::collector::shared::web::{CertPin, ReadOrigin};
use crate::collector::shared::without_snmp;
use crate::collector::shared::workload::TaskOutcome;
use crate::collector::tasks::{TaskSet, catch_panic};

pub(super) use self::purpose::RunPurpose;

/// Concurrent reads of new devices in one unit. All sweeps together have `MAX_SWEEP_READS`.
const MAX_READS_PER_UNIT: usize = 64;

/// The state of one run over a unit: a pass of its sweep, a survey or a hinted probe.
pub(crate) struct UnitSweep {
    row: UnitRow,
    unit: UnitId,
    epoch: Epoch,
    bitmap: SweepBitmap,
    mark: SweepMark,
    /// The unit's known devices.
    known: BTreeMap<SocketAddr, KnownOccupant>,
    /// Addresses with a read or an SNMPv3 attempt that is queued or under way.
    busy: BTreeSet<SocketAddr>,
    /// Addresses that this run has finished. `bitmap` has no bits for those of a large IPv6 prefix.
    finished: BTreeSet<SocketAddr>,
    /// What this run has found. The state machine adds what earlier runs of the sweep found.
    outcomes: UnitOutcomes,
    /// A login has failed since the last mark, so a mark is due at once: the next owner would not repeat the login to
    /// learn the reason.
    has_unreported_login: bool,
    /// Other marks wait for a periodic batch.
    defers_marks: bool,
    attempts: UsmAttempts,
    subtasks: TaskSet<SweepStep>,
    /// What the engine is to send, if that is not the next pass of the mark.
    pass: Option<SweepPass>,
    purpose: RunPurpose,
}

/// The prefixes inside a unit's own that have units of their own, or that the operator refused.
fn nested_prefixes(tables: &impl TableRead, discovery: &DiscoverySettings, unit: &UnitId) -> Vec<IpNet> {
    let Some(prefix) = unit.prefix() else { return Vec::new() };
    let is_unit_zone = |zone: &str| zone == ANY_ZONE || zone == unit.zone();
    let configured =
        discovery.segments.iter().filter(|segment| is_unit_zone(&segment.zone)).map(|segment| segment.prefix);

    let mut rows = rows::segments(tables).unwrap_or_default();
    // A node of any zone may own a unit without a zone, so refusals from all zones count there.
    rows.retain(|row| {
        is_unit_zone(&row.zone) || unit.zone() == ANY_ZONE && row.decision == segments::REFUSED
    });
    let found = segments::evaluate(&rows, discovery, &ReachMap::new(), &NodeZones::new())
        .into_iter()
        .filter(|(_, evaluated)| evaluated.state != SegmentState::Proposed)
        .map(|(_, evaluated)| evaluated.prefix);

    configured.chain(found).filter(|other| *other != prefix && prefix.contains(other)).collect()
}

/// Devices that were read after this time count as recently read. It goes back by the sum of one metering period, the
/// longest pause in the working hours, and a day.
fn recent_since_ms(context: &TaskContext) -> u64 {
    let metering = &context.settings.metering;
    clock::now().0.saturating_sub(metering.every_ms + metering.hours.longest_pause_ms() + rows::DAY_MS)
}

/// The result of one of a sweep's subtasks.
enum SweepStep {
    /// A responder was read by SNMP.
    Read(Box<SweepRead>),
    /// An address was queried by IPP and HTTP.
    ReadWithoutSnmp(SocketAddr, Option<Box<without_snmp::WebReading>>),
    /// The read of a printer panicked.
    Panicked(SocketAddr),
    /// These attempts are committed, so they may be made. `None` if the commit failed.
    AttemptsCommitted(Option<Vec<UserAttempt>>),
    /// A user was tried at a device, or skipped because of an earlier rejection.
    UserTried(Box<UserAttempt>, Result<SnmpAnswer, UsmRejection>),
}

/// One SNMP read of a responder.
struct SweepRead {
    peer: SocketAddr,
    credential: Arc<Credential>,
    outcome: ReadOutcome,
    pin: CertPin,
    /// The reads of this address so far, including this one.
    attempts: u32,
    running: RunningRead,
}

impl UnitSweep {
    /// The next pass of the sweep that began at `started_at`, under any owner. `bitmap` has the finished addresses.
    pub(crate) fn new(
        context: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        bitmap: SweepBitmap,
    ) -> Result<Self, TableError> {
        let sweep = Self::prepare(context, row, epoch, started_at, bitmap)?;

        let has_begun = !sweep.bitmap.is_empty() || sweep.is_second_pass();
        if !has_begun && let Some(prefix) = sweep.unit.prefix() {
            context.access.reset_refusals(prefix);
        }
        Ok(sweep)
    }

    fn prepare(
        context: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        bitmap: SweepBitmap,
    ) -> Result<Self, TableError> {
        let unit: UnitId = row.unit.parse().unwrap_or_else(|_| UnitId::new("", ipnet::IpNet::default()));
        let fresh_since_ms = clock::now().0.saturating_sub(context.settings.metering.every_ms);
        let known = known_occupants(&context.host.view(), &context.host.me().zone, &unit, fresh_since_ms)?;

        let passes = passes::initial_mark(context, &row, started_at)?;
        let mark = SweepMark {
            started_at_ms: started_at.0,
            settings_index: context.settings_index,
            passes,
            ..SweepMark::default()
        };
        let attempts = UsmAttempts::new(context, &row, started_at);

        Ok(UnitSweep {
            row,
            unit,
            epoch,
            bitmap,
            mark,
            known,
            busy: BTreeSet::new(),
            finished: BTreeSet::new(),
            outcomes: UnitOutcomes::default(),
            has_unreported_login: false,
            defers_marks: false,
            attempts,
            subtasks: TaskSet::new(),
            pass: None,
            purpose: RunPurpose::Pass,
        })
    }

    pub(super) fn with_deferred_marks(self, defers_marks: bool) -> Self {
        UnitSweep { defers_marks, ..self }
    }

    /// Runs the pass to its end. Returns at once if `stop` is cancelled.
    pub(crate) async fn run(mut self, context: &TaskContext, stop: &CancellationToken) -> TaskOutcome {
        tokio::select! {
            biased;
            () = stop.cancelled() => TaskOutcome::Stopped,
            outcome = self.run_pass(context) => outcome,
        }
    }

    async fn run_pass(&mut self, context: &TaskContext) -> TaskOutcome {
        let (hosts, has_live_hosts) = self.hosts(context);
        let open: Vec<SocketAddr> = hosts.iter().copied().filter(|host| self.is_wanted(*host)).collect();

        self.mark.total = u32::try_from(hosts.len()).unwrap_or(u32::MAX);
        let is_resumed = open.len() < hosts.len();
        if is_resumed && let Some(last_mark) = &self.row.sweep {
            self.mark.responders = last_mark.responders;
            self.mark.devices = last_mark.devices;
        }
        self.begin_pass(has_live_hosts || self.mark.responders > 0);
        let open = self.skip_sampled(open);
        self.report_mark(context, &hosts);

        let open = self.skip_sleeping(context, open);
        let Some(counts) = self.probe_answered_first(context, open, &hosts).await else {
            // The engine has ended or the quorum is lost. Report the covered addresses, so that they are not probed
            // again.
            self.report_mark(context, &hosts);
            return TaskOutcome::Failed;
        };

        let needs_second_pass = self.end_pass(&counts, context.settings.discovery.without_snmp);
        if !needs_second_pass && counts.iter().any(|counts| counts.unrouted_networks > 0) {
            // A router has spared the open addresses their second pass, which would have given them an outcome.
            for host in &hosts {
                if !self.bitmap.is_covered(host.ip()) {
                    self.mark_covered(*host);
                }
            }
        }
        self.mark.finished = !needs_second_pass;
        self.report_mark(context, &hosts);

        if needs_second_pass {
            TaskOutcome::FirstPass
        } else if self.mark.responders > 0 || !self.has_recent_devices(context) {
            TaskOutcome::Done
        } else {
            TaskOutcome::Silent
        }
    }

    /// Probes `peers`, and reads the printers among them. `hosts` are all of the unit's addresses, for the progress
    /// marks. Returns the counts of each scope, or `None` if a probe could not be completed.
    async fn probe(
        &mut self,
        context: &TaskContext,
        peers: Vec<SocketAddr>,
        hosts: &[SocketAddr],
    ) -> Option<Vec<SweepCounts>> {
        let mut counts = Vec::new();
        for group in ScopedPeers::split(context, peers) {
            let events = group.probe(self.engine_passes());
            counts.push(self.follow_probes(group.context(), events, hosts).await?);
        }
        Some(counts)
    }

    /// Reads the printers that answer one sweep of the engine, and reports what it says about the path.
    async fn follow_probes(
        &mut self,
        context: &TaskContext,
        mut events: mpsc::Receiver<SweepEvent>,
        hosts: &[SocketAddr],
    ) -> Option<SweepCounts> {
        if context.is_restricted {
            self.attempts = UsmAttempts::new(context, &self.row, Millis(self.mark.started_at_ms));
        }
        let counts = self.drain(context, &mut events, hosts).await?;

        let is_unconfirmed = counts.unconfirmed > 0;
        if let Some(prefix) = self.unit.prefix().filter(|_| self.purpose.is_pass()) {
            let is_doubtful = is_unconfirmed || self.is_unreachable(context, prefix, &counts);
            report_unconfirmed(context, &self.unit, &[(prefix, is_doubtful)].into());
        }
        if is_unconfirmed {
            return None;
        }

        // A later pass leaves out the addresses that a router has prohibited, so only the first can end a report.
        let is_whole_range =
            self.purpose.is_pass() && !self.is_second_pass() && 2 * counts.addresses > hosts.len() as u64;
        if let Some(prefix) = self.unit.prefix().filter(|_| is_whole_range || counts.router_report.is_some())
        {
            report_routers(context, &self.unit, &[(prefix, counts.router_report)].into());
        }
        Some(counts)
    }

    /// Whether the range's printers are offline, and nothing else there has answered this sweep. The sweep does not wait for
    /// such a range. It is marked as unconfirmed, which requests another sweep when a printer answers again.
    fn is_unreachable(&self, context: &TaskContext, prefix: IpNet, counts: &SweepCounts) -> bool {
        let Ok(Some(row)) = rows::unit(&context.host.view(), &self.unit) else { return false };

        // A second pass leaves out the hosts that have answered the first.
        let was_silent_so_far =
            !self.is_second_pass() || router_reports::is_unconfirmed_at(&row, prefix.addr());
        let is_silent =
            self.mark.responders == 0 && counts.unreachable == 0 && counts.router_report.is_none();
        was_silent_so_far && is_silent && silent_count::are_several_and_all_offline(&row)
    }

    /// Outside working hours, a sweep that no operator requested skips the devices that answered their last read, and
    /// counts them as responders. Returns the other addresses.
    fn skip_sleeping(&mut self, context: &TaskContext, peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let is_requested = self.row.asked_at_ms > self.row.swept_at_ms;
        if is_requested || context.settings.metering.hours.contains(clock::now()) {
            return peers;
        }

        let is_asleep =
            |peer: &SocketAddr| self.known.get(peer).is_some_and(|occupant| occupant.is_answering);
        let (asleep, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_asleep);
        for peer in asleep {
            self.mark.responders += 1;
            self.finish_address(peer, AddressOutcome::Printer);
        }
        others
    }

    /// True if devices in the unit were read since yesterday. If the whole unit is silent then, the network
    /// is at fault.
    fn has_recent_devices(&self, context: &TaskContext) -> bool {
        let since_ms = recent_since_ms(context);
        let is_probed = |occupant: &&KnownOccupant| occupant.has_snmp || !occupant.is_fresh;
        self.known.values().filter(is_probed).any(|occupant| occupant.metered_at_ms > since_ms)
    }

    /// Handles the engine's events and the subtasks' results until none is left. `None` if the engine ended early, a
    /// commit failed, or a subtask was lost.
    async fn drain(
        &mut self,
        context: &TaskContext,
        events: &mut mpsc::Receiver<SweepEvent>,
        hosts: &[SocketAddr],
    ) -> Option<SweepCounts> {
        let mut is_probing = true;
        let mut final_counts = None;

        loop {
            tokio::select! {
                biased;
                event = events.recv(), if is_probing && self.subtasks.len() < MAX_READS_PER_UNIT => match event {
                    Some(event) => {
                        if let SweepEvent::Done(counts) = event {
                            final_counts = Some(counts);
                        }
                        self.handle_event(context, event);
                    }
                    None => is_probing = false,
                },
                Some(joined) = self.subtasks.join_next(), if !self.subtasks.is_empty() => match joined {
                    Ok(step) => if !self.handle_step(context, step) { return None },
                    Err(_) => return None,
                },
                () = self.attempts.batch_ready(), if self.attempts.has_queued() => {
                    self.follow_grant(context);
                    let commit = self.attempts.commit(context, self.epoch);
                    self.subtasks.spawn(async move { SweepStep::AttemptsCommitted(commit.await) });
                }
                else => return final_counts.filter(|_| self.busy.is_empty()),
            }

            if self.has_unreported_login || self.bitmap.is_mark_due() {
                self.report_mark(context, hosts);
            }
        }
    }

    /// The unit's addresses without exclusions and routers, those known to be live first. Also returns whether any is
    /// known to be live.
    fn hosts(&self, context: &TaskContext) -> (Vec<SocketAddr>, bool) {
        let discovery = &context.settings.discovery;
        let Some(prefix) = self.unit.prefix() else { return (Vec::new(), false) };
        let tables = context.host.view();
        let mut hints = sweep_hints(context, prefix);

        let addresses: Vec<IpAddr> = if network::is_neighbours_only(prefix) {
            let nested = nested_prefixes(&tables, discovery, &self.unit);
            let is_ours = |ip: &IpAddr| !nested.iter().any(|other| other.contains(ip));
            hints.live.extend(self.purpose.addresses().into_iter().filter(|ip| prefix.contains(ip)));
            hints.live.iter().copied().filter(is_ours).collect()
        } else {
            let all = match prefix {
                IpNet::V4(net) if discovery.is_in_range(self.unit.zone(), &prefix) => {
                    ScanTarget::Range(net.network(), net.broadcast(), None).hosts()
                }
                IpNet::V4(_) | IpNet::V6(_) => ip_set::unit_hosts(prefix, &self.row.segment),
            };
            hints.live.extend(self.known.keys().map(SocketAddr::ip));
            ip_set::live_first(all.collect(), &hints.live)
        };

        let hosts = addresses
            .into_iter()
            .filter(|ip| !hints.routers.contains(ip) && !is_excluded(*ip, &discovery.exclude))
            .map(|ip| SocketAddr::new(ip, discovery.port));
        (hosts.collect(), !hints.live.is_empty())
    }

    fn handle_event(&mut self, context: &TaskContext, event: SweepEvent) {
        match event {
            SweepEvent::Answered { peer, answer, .. } if self.is_broadcast_reply(peer, answer.from) => {}
            SweepEvent::NeedsCredentials { peer, from, .. } if self.is_broadcast_reply(peer, from) => {}
            SweepEvent::Answered { peer, credential, answer } => {
                self.handle_answer(context, peer, credential, &answer.response.varbinds);
            }
            SweepEvent::Progress { finished, .. } => {
                for peer in finished {
                    if !self.busy.contains(&peer) && !self.finished.contains(&peer) {
                        self.handle_no_snmp(context, peer);
                    }
                }
            }
            SweepEvent::NeedsCredentials { peer, engine_id, .. }
                if self.is_left_to_reads(context, peer, &engine_id) => {}
            SweepEvent::NeedsCredentials { peer, engine_id, .. } => {
                self.handle_needs_credentials(context, peer, engine_id);
            }
            SweepEvent::Done(_) => {}
        }
    }

    /// True if a router forwarded the probe of `peer` to a whole subnet. The host that answered gets its own
    /// probe.
    fn is_broadcast_reply(&self, peer: SocketAddr, from: SocketAddr) -> bool {
        let segment = self.row.segment.parse::<IpNet>().ok().or(self.unit.prefix());
        ip_set::may_be_broadcast_for(peer.ip(), from.ip())
            && segment.is_some_and(|segment| segment.contains(&from.ip()))
    }

    /// Handles an answer to a probe. Reads a printer that is unknown or was not read recently.
    fn handle_answer(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        varbinds: &[quire_snmp::VarBind],
    ) {
        // An SNMPv3 agent was already counted when it asked for credentials.
        if !matches!(*credential, Credential::V3(_)) {
            self.mark.responders += 1;
        }

        if quire_device::classify_probe(varbinds) == DeviceClass::NotPrinter {
            return self.finish_address(peer, AddressOutcome::OtherDevice);
        }
        let number = context.credential_number(&credential);
        if self.known.get(&peer).is_some_and(|occupant| occupant.needs_no_read(number)) {
            return self.finish_address(peer, AddressOutcome::Printer);
        }

        self.start_read(context, peer, credential, Some(context.scripts.first_read_plan(varbinds)), 1);
    }

    /// Starts a subtask that reads a responder. `plan` holds the values of a probe that was just answered.
    /// `attempts` counts the reads of this address, including this one.
    fn start_read(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        plan: Option<ReadPlan>,
        attempts: u32,
    ) {
        self.busy.insert(peer);

        let context = context.clone();
        let occupant = self.known.get(&peer).cloned().unwrap_or_default();
        let mut pin = occupant.pin;
        let plan = plan.unwrap_or_default().or_stored_facts(&occupant.facts);
        let unit = self.unit.clone();
        let epoch = self.epoch;
        let hops = self.row.hops;

        let read = async move {
            // This cannot fail, because the semaphore is never closed.
            let _permit = context.sweep_reads.acquire().await;
            let running = context.reporter.begin_read(peer);
            let mut outcome =
                context.read(peer, &credential, Some(plan), RetryPolicy::Normal, &mut pin).await;

            if outcome.complete
                && let Some(reading) = outcome.reading.take()
            {
                let previous = occupant.previous_read();
                let failed = outcome.profile_failed;
                let origin = ReadOrigin::Sweep;
                let completed =
                    context.complete_reading(*reading, previous, failed, peer.ip(), origin, &mut pin).await;
                outcome.reading = Some(Box::new(completed));

                let agent = AgentLocation { unit: unit.as_str(), epoch, hops, peer };
                multi_device::discover(&context, agent, &credential, outcome.plan.additional_indices()).await;
            }
            SweepStep::Read(Box::new(SweepRead { peer, credential, outcome, pin, attempts, running }))
        };

        // A slow device, or a panic in its read, does not hold up the rest of the unit.
        self.subtasks
            .spawn(async move { catch_panic(peer, read).await.unwrap_or(SweepStep::Panicked(peer)) });
    }

    /// Handles an address that gave no SNMP data: queries it by IPP and HTTP, if the settings say so.
    fn handle_no_snmp(&mut self, context: &TaskContext, peer: SocketAddr) {
        if !context.settings.discovery.without_snmp {
            return self.mark_covered(peer);
        }

        let occupant = self.known.get(&peer);
        if occupant.is_some_and(|occupant| occupant.is_fresh) {
            if occupant.is_some_and(|occupant| !occupant.has_snmp) {
                self.note_printer_without_snmp(peer);
            }
            return self.mark_covered(peer);
        }

        let occupant = occupant.cloned().unwrap_or_default();
        let mut pin = occupant.pin;
        let context = context.clone();
        let read = async move {
            let running = context.reporter.begin_read(peer);
            let reading = without_snmp::read(&context, peer.ip(), occupant.previous_read(), &mut pin).await;
            let Some(reading) = reading else { return SweepStep::ReadWithoutSnmp(peer, None) };

            let moved_from = without_snmp::moved_from(&context, peer, &reading).await;
            let read = without_snmp::WebReading { reading, pin, moved_from, running };
            SweepStep::ReadWithoutSnmp(peer, Some(Box::new(read)))
        };

        self.busy.insert(peer);
        self.subtasks
            .spawn(async move { catch_panic(peer, read).await.unwrap_or(SweepStep::Panicked(peer)) });
    }

    fn report_without_snmp(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        read: without_snmp::WebReading,
    ) {
        let without_snmp::WebReading { reading, pin, moved_from, running } = read;
        if let Some(occupant) = self.known.get(&peer)
            && !occupant.may_be_replaced_by(&reading, recent_since_ms(context))
        {
            return;
        }

        self.mark.responders += 1;
        self.mark.devices += 1;
        self.note_printer_without_snmp(peer);

        let observation = self.observation(context, peer, What::Reading(convert::encode(&reading)));
        let observation = Observation {
            certificate: pin.newly_pinned(),
            web_problem: context.web_problem(peer.ip()),
            web_ports: context.web_ports(peer.ip()),
            read_method: context.read_method(&reading.facts, peer.ip(), false),
            moved_from,
            ..observation
        };
        context.reporter.report_read(running, reading.counters.total, observation);
    }

    /// Sets the address's outcome to `Printer`. A rejected login stays the outcome, because SNMP would give more data.
    fn note_printer_without_snmp(&mut self, peer: SocketAddr) {
        if self.outcomes.get(peer.ip()) != Some(AddressOutcome::Rejected) {
            self.outcomes.set(peer.ip(), AddressOutcome::Printer, "");
        }
    }

    fn finish_address(&mut self, peer: SocketAddr, outcome: AddressOutcome) {
        self.outcomes.set(peer.ip(), outcome, "");
        self.mark_covered(peer);
    }

    /// Records that nothing is left to do at this address. If it has no outcome so far, it was silent.
    fn mark_covered(&mut self, peer: SocketAddr) {
        if self.outcomes.get(peer.ip()).is_none() {
            self.outcomes.set(peer.ip(), AddressOutcome::Silent, "");
        }

        self.busy.remove(&peer);
        self.finished.insert(peer);
        self.bitmap.cover(peer.ip());
    }

    /// Handles the result of a subtask. False if the sweep cannot go on.
    fn handle_step(&mut self, context: &TaskContext, step: SweepStep) -> bool {
        match step {
            SweepStep::Read(read) => self.handle_read(context, *read),
            SweepStep::ReadWithoutSnmp(peer, read) => {
                if let Some(read) = read {
                    self.report_without_snmp(context, peer, *read);
                }
                self.mark_covered(peer);
            }
            SweepStep::Panicked(peer) => self.finish_address(peer, AddressOutcome::Incomplete),
            SweepStep::AttemptsCommitted(None) => return false,
            SweepStep::AttemptsCommitted(Some(attempts)) => self.start_attempts(context, attempts),
            SweepStep::UserTried(attempt, Ok(answer)) => {
                self.handle_answer(context, attempt.peer, attempt.user, &answer.response.varbinds);
            }
            SweepStep::UserTried(attempt, Err(reason)) => self.handle_rejection(context, *attempt, reason),
        }
        true
    }

    /// Repeats an incomplete read if that may help. Otherwise reports the read and finishes its address.
    fn handle_read(&mut self, context: &TaskContext, read: SweepRead) {
        let outcome = &read.outcome;
        let is_refused =
            matches!(outcome.usm_rejection, Some(RequestMiss::Refused | RequestMiss::UnknownUser));
        let is_costly = outcome.interruption.is_some_and(ReadInterruption::is_costly);
        if !outcome.complete && !is_refused && !is_costly && read.attempts < MAX_READ_ATTEMPTS {
            return self.start_read(context, read.peer, read.credential, None, read.attempts + 1);
        }

        let peer = read.peer;
        let address_outcome = match (outcome.complete, &outcome.reading) {
            (true, Some(_)) => AddressOutcome::Printer,
            (true, None) => AddressOutcome::OtherDevice,
            (false, _) => AddressOutcome::Incomplete,
        };
        self.report_read(context, read);
        self.finish_address(peer, address_outcome);
    }

    /// Reports a finished read. An incomplete one reports only the identity, and only where no device was
    /// known.
    fn report_read(&mut self, context: &TaskContext, read: SweepRead) {
        let SweepRead { peer, credential, outcome, pin, running, .. } = read;
        let Some(reading) = outcome.reading else { return };
        let number = context.credential_number(&credential);

        if outcome.complete {
            self.mark.devices += 1;
            context.access.put(peer, DeviceAccess { credential, plan: outcome.plan, proven: true });

            let observation = self.observation(context, peer, What::Reading(convert::encode(&reading)));
            let observation = Observation {
                credential: number,
                certificate: pin.newly_pinned(),
                web_problem: context.web_problem(peer.ip()),
                web_ports: context.web_ports(peer.ip()),
                read_method: context.read_method(&reading.facts, peer.ip(), outcome.profile_failed),
                ..observation
            };
            return context.reporter.report_read(running, reading.counters.total, observation);
        }

        tracing::debug!(%peer, "the device stopped answering during its reads");
        if self.known.contains_key(&peer) {
            return;
        }

        self.mark.devices += 1;
        let what = What::Reading(convert::encode(&quire_device::identity_only(*reading)));
        let observation = self.observation(context, peer, what);
        context.reporter.report(Observation { facts_only: true, credential: number, ..observation });
    }

    fn observation(&self, context: &TaskContext, peer: SocketAddr, what: What) -> Observation {
        let observation =
            context.reporter.observation(self.unit.as_str(), self.epoch, peer, self.row.hops, what);
        Observation { found_by: self.purpose.found_by(peer.ip()).into(), ..observation }
    }

    fn report(&self, context: &TaskContext, peer: SocketAddr, what: What) {
        context.reporter.report(self.observation(context, peer, what));
    }

    /// Updates the progress mark, and reports it unless this is a survey or a hinted probe.
    fn report_mark(&mut self, context: &TaskContext, hosts: &[SocketAddr]) {
        let done = hosts.iter().filter(|host| self.bitmap.is_covered(host.ip())).count();
        self.set_progress(context, u32::try_from(done).unwrap_or(u32::MAX));
        self.mark.covered = self.bitmap.take_mark().into();
        let is_urgent = std::mem::take(&mut self.has_unreported_login) || !self.defers_marks;
        if !self.purpose.is_pass() {
            return;
        }

        let result = self.unit.prefix().map(|prefix| self.outcomes.encode(prefix));
        let what = What::Sweep(SweepMark { result, ..self.mark.clone() });
        let observation = context.reporter.unit_observation(self.unit.as_str(), self.epoch, what);
        match is_urgent {
            true => context.reporter.report(observation),
            false => context.reporter.deferred(context.settings.metering.every_ms).report(observation),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::settings::Settings;
    use quire_coordinator::store::rows;
    use quire_coordinator::store::tables::{MemoryTables, Table};
    use quire_proto::store::SegmentRow;

    #[test]
    fn sweep_of_a_range_without_a_zone_leaves_out_segments_refused_in_any_zone() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (prefix, decision) in
                [("fd00::100/120", segments::REFUSED), ("fd00::200/120", segments::ACCEPTED)]
            {
                let row = SegmentRow {
                    zone: "hq".to_owned(),
                    prefix: prefix.to_owned(),
                    decision: decision.to_owned(),
                    ..SegmentRow::default()
                };
                tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), &row);
            }
        });
        let discovery = Settings::default().discovery;

        for (unit, nested) in [("any:fd00::/64", 1), ("hq:fd00::/64", 2), ("plant:fd00::/64", 0)] {
            assert_eq!(nested_prefixes(&tables, &discovery, &unit.parse().unwrap()).len(), nested, "{unit}");
        }
    }
}
