//! One pass of a unit's sweep (`passes`): probes its open addresses and reads every new printer at once.
//!
//! Invariant: a sweep outlives its owner. Its progress is one bit per address, set only when nothing is left
//! to do there (`quire_coordinator::schedule::coverage`). Progress marks follow the readings through the same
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
mod occupants;
mod passes;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use ipnet::IpNet;
use quire_coordinator::discovery::segments::{self, NodeZones, SegmentState};
use quire_coordinator::discovery::sweep_result::UnitOutcomes;
use quire_coordinator::network::topology::ReachMap;
use quire_coordinator::network::{self, ip_set};
use quire_coordinator::schedule::coverage::Coverage;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::address::ScanTarget;
use quire_proto::convert;
use quire_proto::id::{ANY_ZONE, Epoch, Millis, UnitId};
use quire_proto::store::observation::What;
use quire_proto::store::{AddressOutcome, Observation, Refusal, SweepMark, UnitRow};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

pub(super) use self::hinted::HintedProbe;
use self::occupants::{KnownOccupant, known_occupants};
use super::read::{DeviceAccess, MAX_READ_ATTEMPTS};
use super::usm_attempts::{UserAttempt, UsmAttempts};
use super::web::{CertPin, ReadOrigin};
use super::{TaskContext, TaskOutcome, catch_panic, is_excluded};
use super::{explore, multi_device, without_snmp};
use crate::clock;
use crate::device::{self, DeviceClass, ReadInterruption, ReadOutcome, ReadPlan, RequestMiss, UsmRejection};
use crate::snmp::{Credential, RetryPolicy, SnmpAnswer, Sweep, SweepCounts, SweepEvent};

/// Concurrent reads of new devices in one unit. All sweeps together have [`super::MAX_SWEEP_READS`].
const MAX_READS_PER_UNIT: usize = 64;

/// A sweep to be done.
pub(super) struct UnitSweep {
    row: UnitRow,
    unit: UnitId,
    epoch: Epoch,
    coverage: Coverage,
    mark: SweepMark,
    /// Where devices live.
    known: BTreeMap<SocketAddr, KnownOccupant>,
    /// Addresses with something left to do besides the probe.
    busy: BTreeSet<SocketAddr>,
    /// Addresses that this run has finished. `coverage` has no bits for those of a large IPv6 prefix.
    finished: BTreeSet<SocketAddr>,
    /// What this run has found. The state machine adds what earlier runs of the sweep found.
    outcomes: UnitOutcomes,
    /// A login has failed since the last mark. The next owner would not repeat it to learn why.
    has_unreported_login: bool,
    attempts: UsmAttempts,
    work: JoinSet<SweepStep>,
    /// The unit is another node's (`cross_sweep`). Only its owner reports progress and tries SNMPv3 users
    /// there.
    is_cross_sweep: bool,
    /// Set if this is no pass of a sweep, but a probe between two.
    hinted: Option<HintedProbe>,
}

/// The prefixes inside a unit's own that have units of their own, or that the operator refused.
fn nested_prefixes(tables: &impl TableRead, discovery: &DiscoverySettings, unit: &UnitId) -> Vec<IpNet> {
    let Some(prefix) = unit.prefix() else { return Vec::new() };
    let here = |zone: &str| zone == ANY_ZONE || zone == unit.zone();
    let named = discovery.segments.iter().filter(|named| here(&named.zone)).map(|named| named.prefix);
    let mut found = rows::segments(tables).unwrap_or_default();
    // Nodes of any zone may have a unit without one.
    found.retain(|row| here(&row.zone) || unit.zone() == ANY_ZONE && row.decision == segments::REFUSED);
    let found = segments::evaluate(&found, discovery, &ReachMap::new(), &NodeZones::new()).into_iter();
    let found = found.filter(|(_, judged)| judged.state != SegmentState::Proposed);
    let found = found.map(|(_, judged)| judged.prefix);
    named.chain(found).filter(|other| *other != prefix && prefix.contains(other)).collect()
}

/// Devices that were read after this time count as recently read: one period, the longest pause in the
/// working hours and a day ago.
fn recent_since_ms(tools: &TaskContext) -> u64 {
    let metering = &tools.settings.metering;
    clock::now().0.saturating_sub(metering.every_ms + metering.hours.longest_pause_ms() + rows::DAY_MS)
}

/// The result of one of a sweep's subtasks.
pub(super) enum SweepStep {
    /// A printer was read; the number counts its reads.
    Read(SocketAddr, Arc<Credential>, Box<(ReadOutcome, CertPin)>, u32),
    /// An address was asked by IPP and HTTP.
    ReadWithoutSnmp(SocketAddr, Option<Box<without_snmp::WebReading>>),
    /// The read of a printer panicked.
    Panicked(SocketAddr),
    /// Users may be tried now, or not at all any more.
    Granted(Option<Vec<UserAttempt>>),
    /// A user was tried at a device, or refused there before.
    Tried(Box<UserAttempt>, Result<SnmpAnswer, UsmRejection>),
}

impl UnitSweep {
    /// A sweep of a unit that began at `started_at`, under whichever owner, and of which `coverage` is done already.
    pub(super) fn new(
        tools: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        coverage: Coverage,
    ) -> Result<Self, TableError> {
        let sweep = Self::prepare(tools, row, epoch, started_at, coverage)?;
        let is_begun = !sweep.coverage.is_empty() || sweep.is_second_pass();
        if let Some(prefix) = sweep.unit.prefix().filter(|_| !is_begun) {
            tools.access.reset_refusals(prefix);
        }
        Ok(sweep)
    }

    fn prepare(
        tools: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        coverage: Coverage,
    ) -> Result<Self, TableError> {
        let unit: UnitId = row.unit.parse().unwrap_or_else(|_| UnitId::new("", ipnet::IpNet::default()));
        let fresh = clock::now().0.saturating_sub(tools.settings.metering.every_ms);
        let known = known_occupants(&tools.cluster.view(), &tools.cluster.me().zone, &unit, fresh)?;
        let passes = passes::initial_mark(tools, &row, started_at)?;
        let mark = SweepMark {
            started_at_ms: started_at.0,
            settings_index: tools.settings_index,
            passes,
            ..SweepMark::default()
        };
        let trials = UsmAttempts::new(tools, &row, started_at);
        let (busy, work) = (BTreeSet::new(), JoinSet::new());
        Ok(UnitSweep {
            row,
            unit,
            epoch,
            coverage,
            mark,
            known,
            busy,
            finished: BTreeSet::new(),
            outcomes: UnitOutcomes::default(),
            has_unreported_login: false,
            attempts: trials,
            work,
            is_cross_sweep: false,
            hinted: None,
        })
    }

    /// A sweep of a unit that another node has, from its beginning.
    pub(super) fn cross_sweep(tools: &TaskContext, row: UnitRow) -> Result<Self, TableError> {
        let (epoch, coverage) = (Epoch(row.epoch), Coverage::new(row.prefix.parse().unwrap_or_default()));
        Ok(UnitSweep { is_cross_sweep: true, ..Self::new(tools, row, epoch, clock::now(), coverage)? })
    }

    /// Sweeps until all is done, or until told to stop: then it stops at once.
    pub(super) async fn run(mut self, tools: &TaskContext, stop: &CancellationToken) -> TaskOutcome {
        tokio::select! {
            biased;
            () = stop.cancelled() => TaskOutcome::Stopped,
            ended = self.sweep_all(tools) => ended,
        }
    }

    async fn sweep_all(&mut self, tools: &TaskContext) -> TaskOutcome {
        let (hosts, has_live_hosts) = self.hosts(tools);
        self.mark.total = u32::try_from(hosts.len()).unwrap_or(u32::MAX);
        let left: Vec<SocketAddr> =
            hosts.iter().copied().filter(|host| !self.coverage.is_covered(host.ip())).collect();
        if let Some(before) = self.row.sweep.as_ref().filter(|_| left.len() < hosts.len()) {
            (self.mark.responders, self.mark.devices) = (before.responders, before.devices);
        }
        self.begin_pass(has_live_hosts || self.mark.responders > 0);
        self.report_mark(tools, &hosts);
        let left = self.skip_sleeping(tools, left);
        let (inside, outside): (Vec<_>, Vec<_>) =
            left.into_iter().partition(|peer| tools.scope.allows(*peer));
        let mut runs = Vec::new();
        for (peers, is_allowed) in [(inside, true), (outside, false)] {
            if peers.is_empty() {
                continue;
            }
            let scoped = tools.restricted_unless(is_allowed);
            let Some(counts) = self.probe(&scoped, (peers, scoped.credentials.to_vec()), &hosts).await else {
                // The engine or the quorum went away under it: what is not covered is not swept, and what is need not
                // be asked again.
                self.report_mark(tools, &hosts);
                return TaskOutcome::Failed;
            };
            runs.push(counts);
        }
        if self.end_pass(&runs) {
            self.report_mark(tools, &hosts);
            return TaskOutcome::FirstPass;
        }
        self.mark.finished = true;
        self.report_mark(tools, &hosts);
        if self.mark.responders > 0 || !self.has_recent_devices(tools) {
            TaskOutcome::Done
        } else {
            TaskOutcome::Silent
        }
    }

    /// Probes addresses with some credentials of `tools`. `None` if that broke off.
    async fn probe(
        &mut self,
        tools: &TaskContext,
        (peers, credentials): (Vec<SocketAddr>, Vec<Arc<Credential>>),
        hosts: &[SocketAddr],
    ) -> Option<SweepCounts> {
        if tools.is_restricted {
            self.attempts = UsmAttempts::new(tools, &self.row, Millis(self.mark.started_at_ms));
        }
        let sweep = Sweep { peers: Box::new(peers.into_iter()), credentials, oids: device::probe_oids() };
        let mut events = tools.snmp.sweep_in_passes(sweep, self.engine_passes());
        self.drain(tools, &mut events, hosts).await
    }

    /// Outside working hours, a sweep that nobody asked for leaves out the devices that answered their last read,
    /// and counts them as responders. Returns the other addresses.
    fn skip_sleeping(&mut self, tools: &TaskContext, peers: Vec<SocketAddr>) -> Vec<SocketAddr> {
        let is_requested = self.row.asked_at_ms > self.row.swept_at_ms && !self.is_cross_sweep;
        if is_requested || tools.settings.metering.hours.contains(clock::now()) {
            return peers;
        }
        let is_asleep = |peer: &SocketAddr| self.known.get(peer).is_some_and(|known| known.is_answering);
        let (asleep, others): (Vec<_>, Vec<_>) = peers.into_iter().partition(is_asleep);
        for peer in asleep {
            self.mark.responders += 1;
            self.finish_address(peer, AddressOutcome::Printer);
        }
        others
    }

    /// True if devices in the unit were read since yesterday. If the whole unit is silent then, the network
    /// is at fault.
    fn has_recent_devices(&self, tools: &TaskContext) -> bool {
        let lately = recent_since_ms(tools);
        let is_probed = |resident: &&KnownOccupant| resident.has_snmp || !resident.fresh;
        self.known.values().filter(is_probed).any(|resident| resident.metered_at_ms > lately)
    }

    /// Handles events and subtasks until everything is done. `None` if that broke off.
    async fn drain(
        &mut self,
        tools: &TaskContext,
        events: &mut mpsc::Receiver<SweepEvent>,
        hosts: &[SocketAddr],
    ) -> Option<SweepCounts> {
        let (mut probing, mut complete) = (true, None);
        loop {
            tokio::select! {
                event = events.recv(), if probing && self.work.len() < MAX_READS_PER_UNIT => match event {
                    Some(event) => {
                        if let SweepEvent::Done(counts) = event {
                            complete = Some(counts);
                        }
                        self.handle_event(tools, event);
                    }
                    None => probing = false,
                },
                Some(done) = self.work.join_next(), if !self.work.is_empty() => match done {
                    Ok(step) => if !self.handle_step(tools, step) { return None },
                    Err(_) => return None,
                },
                () = self.attempts.batch_ready(), if self.attempts.has_queued() => {
                    let commit = self.attempts.commit(tools, self.epoch);
                    self.work.spawn(async move { SweepStep::Granted(commit.await) });
                }
                else => return complete.filter(|_| self.busy.is_empty()),
            }
            if std::mem::take(&mut self.has_unreported_login) || self.coverage.is_mark_due() {
                self.report_mark(tools, hosts);
            }
        }
    }

    /// The addresses of the unit, those first that are known to live; exclusions and routers taken out. Also whether
    /// any is known to live.
    fn hosts(&self, tools: &TaskContext) -> (Vec<SocketAddr>, bool) {
        let discovery = &tools.settings.discovery;
        let Some(prefix) = self.unit.prefix() else { return (Vec::new(), false) };
        let tables = tools.cluster.view();
        let mut guide = explore::sweep_hints(
            &tables,
            &tools.cluster.me().zone,
            prefix,
            tools.settings.metering.expire_after_ms,
        );
        let hosts = match network::is_neighbours_only(prefix) {
            true => {
                let others = nested_prefixes(&tables, discovery, &self.unit);
                let is_ours = |ip: &IpAddr| !others.iter().any(|other| other.contains(ip));
                guide.live.extend(self.hinted_addresses());
                guide.live.iter().copied().filter(is_ours).collect()
            }
            false => {
                let hosts = match prefix {
                    IpNet::V4(net) if discovery.is_in_range(self.unit.zone(), &prefix) => {
                        ScanTarget::Range(net.network(), net.broadcast(), None).hosts()
                    }
                    IpNet::V4(_) | IpNet::V6(_) => ip_set::unit_hosts(prefix, &self.row.segment),
                };
                guide.live.extend(self.known.keys().map(SocketAddr::ip));
                ip_set::live_first(hosts.collect(), &guide.live)
            }
        };
        let hosts = hosts
            .into_iter()
            .filter(|ip| !guide.routers.contains(ip) && !is_excluded(*ip, &discovery.exclude))
            .map(|ip| SocketAddr::new(ip, discovery.port));
        (hosts.collect(), !guide.live.is_empty())
    }

    fn handle_event(&mut self, tools: &TaskContext, event: SweepEvent) {
        match event {
            SweepEvent::Answered { peer, answer, .. } if self.is_broadcast_reply(peer, answer.from) => {}
            SweepEvent::NeedsCredentials { peer, from, .. } if self.is_broadcast_reply(peer, from) => {}
            SweepEvent::Answered { peer, credential, answer } => {
                self.handle_answer(tools, peer, credential, &answer.response.varbinds);
            }
            SweepEvent::Progress { finished, .. } => {
                for peer in finished {
                    if !self.busy.contains(&peer) && !self.finished.contains(&peer) {
                        self.handle_no_snmp(tools, peer);
                    }
                }
            }
            SweepEvent::NeedsCredentials { peer, engine_id, .. }
                if self.is_left_to_reads(tools, peer, &engine_id) => {}
            SweepEvent::NeedsCredentials { peer, engine_id, .. } => {
                self.mark.responders += 1;
                self.outcomes.set(peer.ip(), AddressOutcome::NeedsCredentials, "");
                if self.is_cross_sweep {
                    // Its owner hears nobody there, and the unit comes to a node that may try users.
                    let reason = "needs credentials, and no user was tried yet".to_owned();
                    self.report(tools, peer, What::Refusal(Refusal { reason, engine_id, in_read: false }));
                } else if self.attempts.enqueue_first(&self.coverage, peer, engine_id.clone()) {
                    self.busy.insert(peer);
                } else if !self.attempts.has_users() {
                    tracing::info!(%peer, "needs an SNMPv3 user, and the settings have none");
                    let reason = "needs credentials".to_owned();
                    self.report(tools, peer, What::Refusal(Refusal { reason, engine_id, in_read: false }));
                }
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
        tools: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        varbinds: &[crate::snmp::VarBind],
    ) {
        if !matches!(*credential, Credential::V3(_)) {
            self.mark.responders += 1;
        }
        let printer = device::classify_probe(varbinds) != DeviceClass::NotPrinter;
        let number = tools.credential_number(&credential);
        let known = self.known.get(&peer).is_some_and(|resident| resident.needs_no_read(number));
        if printer && !known {
            self.start_read(tools, peer, credential, Some(tools.scripts.first_read_plan(varbinds)), 1);
        } else {
            self.finish_address(
                peer,
                if printer { AddressOutcome::Printer } else { AddressOutcome::OtherDevice },
            );
        }
    }

    /// `plan` has what a probe brought just now, where there was one.
    fn start_read(
        &mut self,
        tools: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        plan: Option<ReadPlan>,
        tries: u32,
    ) {
        self.busy.insert(peer);
        let tools = tools.clone();
        let resident = self.known.get(&peer);
        let mut pin = resident.map(|resident| resident.pin).unwrap_or_default();
        let known = |it: &KnownOccupant| (it.facts.clone(), it.meters.clone(), it.metered_at_ms);
        let (former, meters, read_ms) = resident.map(known).unwrap_or_default();
        let plan = plan.unwrap_or_default().or_stored_facts(&former);
        let (unit, epoch, hops) = (self.unit.clone(), self.epoch, self.row.hops);
        let read = async move {
            // Never closed: the tools hold it.
            let _room = tools.sweep_reads.acquire().await;
            let mut finished = tools.read(peer, &credential, Some(plan), RetryPolicy::Normal, &mut pin).await;
            if finished.complete
                && let Some(reading) = finished.reading.take()
            {
                let (usual, failed) = ((&*former, &*meters, read_ms), finished.profile_failed);
                let whole = tools
                    .complete_reading(*reading, usual, failed, peer.ip(), ReadOrigin::Sweep, &mut pin)
                    .await;
                finished.reading = Some(Box::new(whole));
                let (place, others) = ((unit.as_str(), epoch, hops), finished.plan.additional_indices());
                multi_device::discover(&tools, place, (peer, &credential), others).await;
            }
            SweepStep::Read(peer, credential, Box::new((finished, pin)), tries)
        };
        // The rest of the unit does not wait for what one device does.
        self.work.spawn(async move { catch_panic(peer, read).await.unwrap_or(SweepStep::Panicked(peer)) });
    }

    /// Handles an address that gave no SNMP data: asks it by IPP and HTTP, if the settings say so.
    fn handle_no_snmp(&mut self, tools: &TaskContext, peer: SocketAddr) {
        let resident = self.known.get(&peer);
        if !tools.settings.discovery.without_snmp || resident.is_some_and(|resident| resident.fresh) {
            if tools.settings.discovery.without_snmp && resident.is_some_and(|resident| !resident.has_snmp) {
                self.note_printer_without_snmp(peer);
            }
            return self.mark_covered(peer);
        }
        let known = |it: &KnownOccupant| (it.facts.clone(), it.meters.clone(), it.metered_at_ms, it.pin);
        let (former, meters, read_ms, mut pin) = resident.map(known).unwrap_or_default();
        let tools = tools.clone();
        let read = async move {
            let reading = without_snmp::read(&tools, peer.ip(), (&former, &meters, read_ms), &mut pin).await;
            let Some(reading) = reading else { return SweepStep::ReadWithoutSnmp(peer, None) };

            let moved_from = without_snmp::moved_from(&tools, peer, &reading).await;
            let read = without_snmp::WebReading { reading, pin, moved_from };
            SweepStep::ReadWithoutSnmp(peer, Some(Box::new(read)))
        };
        self.busy.insert(peer);
        self.work.spawn(async move { catch_panic(peer, read).await.unwrap_or(SweepStep::Panicked(peer)) });
    }

    fn report_without_snmp(&mut self, tools: &TaskContext, peer: SocketAddr, read: without_snmp::WebReading) {
        let without_snmp::WebReading { reading, pin, moved_from } = read;
        if self.known.get(&peer).is_some_and(|resident| !resident.yields_to(&reading, recent_since_ms(tools)))
        {
            return;
        }
        self.mark.responders += 1;
        self.mark.devices += 1;
        self.note_printer_without_snmp(peer);
        let observation = self.observation(tools, peer, What::Reading(convert::encode(&reading)));
        let (certificate, web_problem) = (pin.newly_pinned(), tools.web_problem(peer.ip()));
        let web_ports = tools.web_ports(peer.ip());
        tools.reporter.report(Observation { certificate, web_problem, web_ports, moved_from, ..observation });
    }

    /// A rejected login stays the outcome, because SNMP would give more.
    fn note_printer_without_snmp(&mut self, peer: SocketAddr) {
        if self.outcomes.get(peer.ip()) != Some(AddressOutcome::Rejected) {
            self.outcomes.set(peer.ip(), AddressOutcome::Printer, "");
        }
    }

    fn finish_address(&mut self, peer: SocketAddr, outcome: AddressOutcome) {
        self.outcomes.set(peer.ip(), outcome, "");
        self.mark_covered(peer);
    }

    /// Nothing of this address is left to do. Without an outcome so far, it was silent.
    fn mark_covered(&mut self, peer: SocketAddr) {
        if self.outcomes.get(peer.ip()).is_none() {
            self.outcomes.set(peer.ip(), AddressOutcome::Silent, "");
        }
        self.busy.remove(&peer);
        self.finished.insert(peer);
        self.coverage.cover(peer.ip());
    }

    /// Handles the result of a subtask. False if the sweep cannot go on.
    fn handle_step(&mut self, tools: &TaskContext, step: SweepStep) -> bool {
        match step {
            SweepStep::Read(peer, credential, read, tries) => {
                let (finished, pin) = *read;
                let is_refused =
                    matches!(finished.usm_rejection, Some(RequestMiss::Refused | RequestMiss::UnknownUser));
                let is_costly = finished.interruption.is_some_and(ReadInterruption::is_costly);
                if !finished.complete && !is_refused && !is_costly && tries < MAX_READ_ATTEMPTS {
                    self.start_read(tools, peer, credential, None, tries + 1);
                } else {
                    let outcome = match (finished.complete, &finished.reading) {
                        (true, Some(_)) => AddressOutcome::Printer,
                        (true, None) => AddressOutcome::OtherDevice,
                        (false, _) => AddressOutcome::Incomplete,
                    };
                    self.report_read(tools, peer, credential, finished, pin.newly_pinned());
                    self.finish_address(peer, outcome);
                }
            }
            SweepStep::ReadWithoutSnmp(peer, read) => {
                if let Some(read) = read {
                    self.report_without_snmp(tools, peer, *read);
                }
                self.mark_covered(peer);
            }
            SweepStep::Panicked(peer) => self.finish_address(peer, AddressOutcome::Incomplete),
            SweepStep::Granted(None) => return false,
            SweepStep::Granted(Some(granted)) => {
                for offer in granted {
                    let (tools, round) = (tools.clone(), self.attempts.round);
                    self.work.spawn(async move {
                        let came = offer.run(&tools, round).await;
                        SweepStep::Tried(Box::new(offer), came)
                    });
                }
            }
            SweepStep::Tried(offer, Ok(answer)) => {
                self.handle_answer(tools, offer.peer, offer.user, &answer.response.varbinds);
            }
            SweepStep::Tried(mut offer, Err(reason)) => {
                let peer = offer.peer;
                tracing::warn!(%peer, user = offer.user.user().unwrap_or_default(), %reason, "credentials refused");
                // What another device with its engine ID says is no word of its own.
                if matches!(reason, UsmRejection::Denied(_)) && self.known.contains_key(&peer) {
                    tools.access.record_refusal(peer, &offer.user);
                }
                let number = tools.credential_number(&offer.user);
                let was_right = self.known.get(&peer).is_some_and(|resident| resident.credential == number);
                if was_right && matches!(reason, UsmRejection::Ignored(_)) {
                    // It has heard the password as in a read, and devices do not tell the two apart.
                    tools.access.record_miss(peer, &offer.user, RequestMiss::Ignored, clock::monotonic());
                }
                // The reads of a printer that answered until now will tell lost packets from a changed password.
                let is_answering = self.known.get(&peer).is_some_and(|resident| resident.is_answering);
                let may_be_loss = was_right && is_answering && matches!(reason, UsmRejection::Ignored(_));
                offer.fail(reason);
                if !self.attempts.enqueue_next(&offer) {
                    let (outcome, why) = if may_be_loss {
                        (AddressOutcome::Incomplete, String::new())
                    } else {
                        offer.outcome()
                    };
                    self.outcomes.set(peer.ip(), outcome, &why);
                    self.has_unreported_login = true;
                    let refusal =
                        Refusal { reason: offer.reason(), engine_id: offer.engine_id, in_read: false };
                    let refusal = self.observation(tools, peer, What::Refusal(refusal));
                    tools
                        .reporter
                        .report(Observation { credential: self.revoked_credential(tools, peer), ..refusal });
                    self.handle_no_snmp(tools, peer);
                }
            }
        }
        true
    }

    /// The number of the credential that a known device accepted before, if it refuses that now. Otherwise 0.
    fn revoked_credential(&self, tools: &TaskContext, peer: SocketAddr) -> u32 {
        let before = self.known.get(&peer).map_or(0, |resident| resident.credential);
        let refused = tools.credential(before).is_some_and(|user| tools.access.is_refused(peer, user));
        if refused { before } else { 0 }
    }

    /// Reports a finished read. An incomplete one reports only the identity, and only where no device was
    /// known.
    fn report_read(
        &mut self,
        tools: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        finished: ReadOutcome,
        certificate: Bytes,
    ) {
        let Some(reading) = finished.reading else { return };
        let number = tools.credential_number(&credential);
        if finished.complete {
            self.mark.devices += 1;
            tools.access.put(peer, DeviceAccess { credential, plan: finished.plan, proven: true });
            let observation = self.observation(tools, peer, What::Reading(convert::encode(&reading)));
            let (web_problem, web_ports) = (tools.web_problem(peer.ip()), tools.web_ports(peer.ip()));
            let observation =
                Observation { credential: number, certificate, web_problem, web_ports, ..observation };
            return tools.reporter.report(observation);
        }
        tracing::debug!(%peer, "reads were lost in the middle");
        if self.known.contains_key(&peer) {
            return;
        }
        self.mark.devices += 1;
        let what = What::Reading(convert::encode(&device::identity_only(*reading)));
        let observation = self.observation(tools, peer, what);
        let observation = Observation { facts_only: true, credential: number, ..observation };
        tools.reporter.report(observation);
    }

    fn observation(&self, tools: &TaskContext, peer: SocketAddr, what: What) -> Observation {
        let observation =
            tools.reporter.observation(self.unit.as_str(), self.epoch, peer, self.row.hops, what);
        Observation { found_by: self.found_by(peer.ip()).into(), ..observation }
    }

    fn report(&self, tools: &TaskContext, peer: SocketAddr, what: What) {
        tools.reporter.report(self.observation(tools, peer, what));
    }

    fn report_mark(&mut self, tools: &TaskContext, hosts: &[SocketAddr]) {
        let done = hosts.iter().filter(|host| self.coverage.is_covered(host.ip())).count();
        self.set_progress(tools, u32::try_from(done).unwrap_or(u32::MAX));
        self.mark.covered = self.coverage.take_mark().into();
        if self.is_cross_sweep || self.hinted.is_some() {
            return;
        }
        let result = self.unit.prefix().map(|prefix| self.outcomes.encode(prefix));
        let what = What::Sweep(SweepMark { result, ..self.mark.clone() });
        tools.reporter.report(tools.reporter.unit_observation(self.unit.as_str(), self.epoch, what));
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
    fn what_was_refused_in_a_zone_is_left_out_of_a_unit_without_one() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (prefix, decision) in
                [("fd00::100/120", segments::REFUSED), ("fd00::200/120", segments::ACCEPTED)]
            {
                let (zone, prefix, decision) = ("hq".to_owned(), prefix.to_owned(), decision.to_owned());
                let row = SegmentRow { zone, prefix, decision, ..SegmentRow::default() };
                tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), &row);
            }
        });
        let discovery = Settings::default().discovery;
        for (unit, others) in [("any:fd00::/64", 1), ("hq:fd00::/64", 2), ("plant:fd00::/64", 0)] {
            assert_eq!(nested_prefixes(&tables, &discovery, &unit.parse().unwrap()).len(), others, "{unit}");
        }
    }
}
