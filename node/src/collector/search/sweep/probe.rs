//! Probing addresses of one unit: it follows the engine's events, logs in with SNMPv3 users, and reads every new printer at once.
//!
//! A pass of a sweep, a survey and a hinted probe all use it. The caller chooses the addresses and the engine's passes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use ipnet::IpNet;
use quire_cluster::clock;
use quire_coordinator::discovery::segments::{self, NodeZones, SegmentState};
use quire_coordinator::discovery::sweep_result::UnitOutcomes;
use quire_coordinator::network::topology::ReachMap;
use quire_coordinator::network::{self, ip_set};
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_device::{DeviceClass, ReadInterruption, ReadOutcome, ReadPlan, RequestMiss, UsmRejection};
use quire_proto::address::ScanTarget;
use quire_proto::convert;
use quire_proto::id::{ANY_ZONE, Epoch, Millis, UnitId};
use quire_proto::router_report::RouterReport;
use quire_proto::store::observation::What;
use quire_proto::store::{AddressOutcome, Observation, UnitRow};
use quire_snmp::{Credential, RetryPolicy, SnmpAnswer, SweepCounts, SweepEvent, SweepPasses};
use tokio::sync::mpsc;

use super::occupants::{KnownOccupant, known_occupants};
use super::purpose::RunPurpose;
use crate::collector::search::probes::{ScopedPeers, report_routers};
use crate::collector::shared::access::{DeviceAccess, MAX_READ_ATTEMPTS};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::credential_trial::{self, CredentialRead, CredentialTrial};
use crate::collector::shared::devices::is_excluded;
use crate::collector::shared::multi_device::{self, AgentLocation};
use crate::collector::shared::report::RunningRead;
use crate::collector::shared::sweep_hints::sweep_hints;
use crate::collector::shared::usm_attempts::{UserAttempt, UsmAttempts};
use crate::collector::shared::web::{CertPin, ReadOrigin};
use crate::collector::shared::without_snmp;
use crate::collector::tasks::{TaskSet, catch_panic};

/// Concurrent reads of new devices in one unit. All sweeps together have `MAX_SWEEP_READS`.
const MAX_READS_PER_UNIT: usize = 64;

/// The state of one run over a unit: a pass of its sweep, a survey or a hinted probe.
pub(in crate::collector) struct UnitProbe {
    pub(super) row: UnitRow,
    pub(super) unit: UnitId,
    pub(super) epoch: Epoch,
    /// The start of the sweep for which its attempts with SNMPv3 users count.
    pub(super) started_at: Millis,
    pub(super) purpose: RunPurpose,
    /// The unit's known devices.
    pub(super) known: BTreeMap<SocketAddr, KnownOccupant>,
    /// The known devices that get engine discovery before any community, because they are read with an SNMPv3 user.
    pub(super) user_first: BTreeSet<SocketAddr>,
    /// Addresses with a read or an SNMPv3 attempt that is queued or under way.
    pub(super) busy: BTreeSet<SocketAddr>,
    /// Addresses at which this run has nothing left to do.
    pub(super) finished: BTreeSet<SocketAddr>,
    /// What this run has found. The state machine adds what earlier runs of the sweep found.
    pub(super) outcomes: UnitOutcomes,
    pub(super) responders: u32,
    pub(super) devices: u32,
    /// The addresses that have rejected all SNMPv3 users.
    pub(super) failed_logins: u32,
    pub(super) attempts: UsmAttempts,
    pub(super) subtasks: TaskSet<SweepStep>,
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
pub(super) fn recent_since_ms(context: &TaskContext) -> u64 {
    let metering = &context.settings.metering;
    clock::now().0.saturating_sub(metering.every_ms + metering.hours.longest_pause_ms() + rows::DAY_MS)
}

/// The result of one of a sweep's subtasks.
pub(super) enum SweepStep {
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
    /// The communities were tried at a known device that has rejected all users. Has the one that was answered.
    CommunitiesTried(Box<UserAttempt>, Option<(Arc<Credential>, SnmpAnswer)>),
}

/// One SNMP read of a responder.
pub(super) struct SweepRead {
    peer: SocketAddr,
    credential: Arc<Credential>,
    outcome: ReadOutcome,
    pin: CertPin,
    /// The reads of this address so far, including this one.
    attempts: u32,
    running: RunningRead,
}

impl UnitProbe {
    pub(super) fn new(
        context: &TaskContext,
        row: UnitRow,
        epoch: Epoch,
        started_at: Millis,
        purpose: RunPurpose,
    ) -> Result<Self, TableError> {
        let unit: UnitId = row.unit.parse().unwrap_or_else(|_| UnitId::new("", ipnet::IpNet::default()));
        let fresh_since_ms = clock::now().0.saturating_sub(context.settings.metering.every_ms);
        let known = known_occupants(&context.host.view(), &context.host.me().zone, &unit, fresh_since_ms)?;

        Ok(UnitProbe {
            attempts: UsmAttempts::new(context, &row, started_at),
            row,
            unit,
            epoch,
            started_at,
            purpose,
            known,
            user_first: BTreeSet::new(),
            busy: BTreeSet::new(),
            finished: BTreeSet::new(),
            outcomes: UnitOutcomes::default(),
            responders: 0,
            devices: 0,
            failed_logins: 0,
            subtasks: TaskSet::new(),
        })
    }

    /// Starts a sweep of the engine, in which each known device gets its own credential first.
    pub(super) fn start(
        &mut self,
        group: &ScopedPeers,
        mut passes: SweepPasses,
    ) -> mpsc::Receiver<SweepEvent> {
        let context = group.context();
        for (peer, occupant) in &self.known {
            let own = context.credential(occupant.credential);
            let Some(own) = own.filter(|own| context.access.is_expected_to_work(*peer, own)) else {
                continue;
            };

            passes.known.insert(*peer, own.clone());
            if own.user().is_some() {
                self.user_first.insert(*peer);
            }
        }
        group.probe(passes)
    }

    /// Handles the events of one sweep of the engine and the subtasks' results until none is left, and calls `on_progress`
    /// after each. `None` if the engine ended early, a commit failed, or a subtask was lost.
    pub(super) async fn follow(
        &mut self,
        context: &TaskContext,
        mut events: mpsc::Receiver<SweepEvent>,
        mut on_progress: impl FnMut(&UnitProbe),
    ) -> Option<SweepCounts> {
        self.attempts.use_users_of(context);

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

            on_progress(self);
        }
    }

    /// The unit's addresses without exclusions and routers, those known to be live first. Also returns whether any is
    /// known to be live.
    pub(super) fn hosts(&self, context: &TaskContext) -> (Vec<SocketAddr>, bool) {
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

    /// Handles an answer to a probe. Reads a printer that is unknown, was not read recently, or lacks meters that another
    /// credential may give.
    pub(super) fn handle_answer(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        credential: Arc<Credential>,
        varbinds: &[quire_snmp::VarBind],
    ) {
        // An SNMPv3 agent was already counted when it asked for credentials.
        if !matches!(*credential, Credential::V3(_)) {
            self.responders += 1;
        }

        if quire_device::classify_probe(varbinds) == DeviceClass::NotPrinter {
            return self.finish_address(peer, AddressOutcome::OtherDevice);
        }
        let number = context.credential_number(&credential);
        let may_get_more = |occupant: &KnownOccupant| {
            occupant.expected.are_missing && credential_trial::has_others(context, &credential)
        };
        if self
            .known
            .get(&peer)
            .is_some_and(|occupant| occupant.needs_no_read(number) && !may_get_more(occupant))
        {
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
        if self.attempts.has_users() {
            self.follow_grant(context);
        }

        let context = context.clone();
        let occupant = self.known.get(&peer).cloned().unwrap_or_default();
        let mut pin = occupant.pin;
        let plan = plan.unwrap_or_default().or_stored_facts(&occupant.facts);
        let unit = self.unit.clone();
        let epoch = self.epoch;
        let hops = self.row.hops;
        let started_at = self.started_at;
        let is_pass = self.purpose.is_pass();

        let read = async move {
            // This cannot fail, because the semaphore is never closed.
            let _permit = context.sweep_reads.acquire().await;
            let running = context.reporter.begin_read(peer);
            let outcome = context.read(peer, &credential, Some(plan), RetryPolicy::Normal, &mut pin).await;

            let agent = AgentLocation { unit: unit.as_str(), epoch, hops, peer };
            let trial = CredentialTrial {
                context: &context,
                agent,
                expected: &occupant.expected,
                facts: &occupant.facts,
                sweep_started_at: Some(started_at),
                is_forced: is_pass,
            };
            let CredentialRead { credential, mut outcome } =
                trial.improve(CredentialRead { credential, outcome }, &mut pin).await;

            if outcome.complete
                && let Some(reading) = outcome.reading.take()
            {
                let previous = occupant.previous_read();
                let failed = outcome.profile_failed;
                let origin = ReadOrigin::Sweep;
                let completed =
                    context.complete_reading(*reading, previous, failed, peer.ip(), origin, &mut pin).await;
                outcome.reading = Some(Box::new(completed));

                multi_device::discover(&context, agent, &credential, outcome.plan.additional_indices()).await;
            }
            SweepStep::Read(Box::new(SweepRead { peer, credential, outcome, pin, attempts, running }))
        };

        // A slow device, or a panic in its read, does not hold up the rest of the unit.
        self.subtasks
            .spawn(async move { catch_panic(peer, read).await.unwrap_or(SweepStep::Panicked(peer)) });
    }

    /// Handles an address that gave no SNMP data: queries it by IPP and HTTP, if the settings say so.
    pub(super) fn handle_no_snmp(&mut self, context: &TaskContext, peer: SocketAddr) {
        if !context.settings.discovery.without_snmp {
            return self.mark_finished(peer);
        }

        let occupant = self.known.get(&peer);
        if occupant.is_some_and(|occupant| occupant.is_fresh) {
            if occupant.is_some_and(|occupant| !occupant.has_snmp) {
                self.note_printer_without_snmp(peer);
            }
            return self.mark_finished(peer);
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

        self.responders += 1;
        self.devices += 1;
        self.note_printer_without_snmp(peer);

        let observation = self.observation(context, peer, What::Reading(convert::encode(&reading)));
        let observation = Observation {
            certificate: pin.newly_pinned(),
            web_problem: context.web_problem(peer.ip()),
            web_ports: context.web_ports(peer.ip()),
            profile_error: context.scripts.take_error(peer.ip()),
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

    pub(super) fn finish_address(&mut self, peer: SocketAddr, outcome: AddressOutcome) {
        self.outcomes.set(peer.ip(), outcome, "");
        self.mark_finished(peer);
    }

    /// Records that nothing is left to do at this address. If it has no outcome so far, it was silent.
    pub(super) fn mark_finished(&mut self, peer: SocketAddr) {
        if self.outcomes.get(peer.ip()).is_none() {
            self.outcomes.set(peer.ip(), AddressOutcome::Silent, "");
        }

        self.busy.remove(&peer);
        self.finished.insert(peer);
    }

    /// Handles the result of a subtask. False if the sweep cannot go on.
    fn handle_step(&mut self, context: &TaskContext, step: SweepStep) -> bool {
        match step {
            SweepStep::Read(read) => self.handle_read(context, *read),
            SweepStep::ReadWithoutSnmp(peer, read) => {
                if let Some(read) = read {
                    self.report_without_snmp(context, peer, *read);
                }
                self.mark_finished(peer);
            }
            SweepStep::Panicked(peer) => self.finish_address(peer, AddressOutcome::Incomplete),
            SweepStep::AttemptsCommitted(None) => return false,
            SweepStep::AttemptsCommitted(Some(attempts)) => self.start_attempts(context, attempts),
            SweepStep::UserTried(attempt, Ok(answer)) => self.handle_login(context, &attempt, &answer),
            SweepStep::UserTried(attempt, Err(reason)) => self.handle_rejection(context, *attempt, reason),
            SweepStep::CommunitiesTried(attempt, Some((community, answer))) => {
                self.handle_community(context, attempt.peer, community, &answer);
            }
            SweepStep::CommunitiesTried(attempt, None) => self.report_rejection(context, *attempt),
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
            self.devices += 1;
            context.access.put(peer, DeviceAccess { credential, plan: outcome.plan, proven: true });

            let observation = self.observation(context, peer, What::Reading(convert::encode(&reading)));
            let observation = Observation {
                credential: number,
                certificate: pin.newly_pinned(),
                web_problem: context.web_problem(peer.ip()),
                web_ports: context.web_ports(peer.ip()),
                profile_error: context.scripts.take_error(peer.ip()),
                read_method: context.read_method(&reading.facts, peer.ip(), outcome.profile_failed),
                ..observation
            };
            return context.reporter.report_read(running, reading.counters.total, observation);
        }

        tracing::debug!(%peer, "the device stopped answering during its reads");
        if self.known.contains_key(&peer) {
            return;
        }

        self.devices += 1;
        let what = What::Reading(convert::encode(&quire_device::identity_only(*reading)));
        let observation = self.observation(context, peer, what);
        context.reporter.report(Observation { facts_only: true, credential: number, ..observation });
    }

    pub(super) fn observation(&self, context: &TaskContext, peer: SocketAddr, what: What) -> Observation {
        let observation =
            context.reporter.observation(self.unit.as_str(), self.epoch, peer, self.row.hops, what);
        Observation { found_by: self.purpose.found_by(peer.ip()).into(), ..observation }
    }

    pub(super) fn report(&self, context: &TaskContext, peer: SocketAddr, what: What) {
        context.reporter.report(self.observation(context, peer, what));
    }

    /// Reports what a router has said about the range, or that none has refused probes.
    pub(super) fn report_router(&self, context: &TaskContext, report: Option<RouterReport>) {
        if let Some(prefix) = self.unit.prefix() {
            report_routers(context, &self.unit, &[(prefix, report)].into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::settings::Settings;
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
