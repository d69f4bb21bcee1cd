//! State of one request, including the SNMPv3 handshake: engine discovery, time synchronisation, and only
//! then the request itself (RFC 3414 section 4).
//!
//! Synchronisation is an empty authenticated request. It yields authentic boots and time, and tells a wrong
//! authentication password from a wrong privacy password, which many devices answer with silence.
//!
//! Devices lock users out, and silence may mean a wrong password or a lost packet. Resending the datagram
//! would count as another failed attempt: agents remember no messages and check the digest first (RFC 3414
//! section 3.2). So an unverified password is sent once, and retries are discovery messages, which name no
//! user. A device that answers one gets the password a second time, never a third: if it may have been
//! asleep, if discovery shows packet loss, or if it accepted the other password. If it answers
//! [`LOSSLESS_STREAK`] discovery messages at the first try, it was silent because the password is wrong.
//!
//! Invariant: nothing from an unauthenticated message outlives the request, except an unknown engine's ID.

pub(crate) mod contexts;

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use self::contexts::{ContextMiss, ContextSearch};
use crate::codec::ber::EncodedPdu;
use crate::codec::message::{self, ResponsePdu, SecurityParams, V3Message};
use crate::codec::prepared::{MatchedVarBinds, PreparedRequest};
use crate::codec::usm::{self, LocalizedKeys};
use crate::codec::value::AnyRequest;
use crate::credential::UsmUser;
use crate::engine::EngineCore;
use crate::guard::CanaryKind;
use crate::in_flight::SlotWork;
use crate::peers::{AuthoritativeEngine, BootsAndTime};
use crate::sweep::ProbeKind;
use crate::{Credential, RetryPolicy, SnmpError, SweepEvent};

/// How often a device may correct its engine time or engine ID within one request.
const MAX_CORRECTIONS: u8 = 2;

/// Consecutive first-try responses after which a path counts as lossless. A path that loses every tenth
/// exchange passes this test one time in thirty.
const LOSSLESS_STREAK: u8 = 32;

/// One request, with the state of its SNMPv3 handshake.
pub(crate) struct Exchange {
    /// Identifies the result to the caller. The engine sets it. The driver reuses tickets, so 32 bits are enough.
    pub(crate) ticket: u32,
    /// What its packets count as.
    pub(crate) kind: crate::PacketKind,
    pub(crate) credential: Arc<Credential>,
    request: EncodedRequest,
    pub(crate) retry_policy: RetryPolicy,
    phase: Phase,
    corrections: u8,
    /// Boots and time from an unauthenticated message. They are used once, for synchronisation, and never cached.
    clock_hint: BootsAndTime,
    /// The device has answered discovery within this exchange, so it is awake.
    discovered: bool,
    verified: VerifiedPasswords,
    /// The passwords that an answer would have verified: the device is reachable, but was silent to them.
    ignored: VerifiedPasswords,
    /// Discovery messages answered at the first try since that silence; 0 unless the path is being tested for loss.
    lossless_streak: u8,
    /// The device accepts no plaintext from a user with privacy, so synchronisation is encrypted too.
    encrypt_sync: bool,
    search: ContextSearch,
}

/// Which of a user's passwords were verified, recently or within this exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum VerifiedPasswords {
    Nothing,
    Authentication,
    All,
}

/// The encoded request. It takes a tenth of the memory of its OIDs, and very many requests may be waiting.
enum EncodedRequest {
    Once(EncodedPdu),
    Prepared(Arc<PreparedRequest>),
}

impl EncodedRequest {
    /// Encodes the request for this credential; `None` if its SNMP version cannot express the request.
    fn new(request: &AnyRequest, credential: &Credential) -> Option<EncodedRequest> {
        let v1 = matches!(credential, Credential::V1(_));
        match request {
            AnyRequest::Plain(plain) => Some(EncodedRequest::Once(EncodedPdu::new(plain, v1))),
            AnyRequest::Prepared(_) if v1 => None,
            AnyRequest::Prepared(prepared) => Some(EncodedRequest::Prepared(prepared.clone())),
        }
    }

    fn pdu(&self) -> &EncodedPdu {
        match self {
            EncodedRequest::Once(pdu) => pdu,
            EncodedRequest::Prepared(prepared) => &prepared.pdu,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Discover,
    Synchronise,
    Request,
}

/// The counters of USM (RFC 3414 section 5) and of contexts (RFC 3413 section 4.1) that a Report may name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    UnsupportedLevel,
    NotInTimeWindow,
    UnknownUser,
    UnknownEngine,
    WrongDigest,
    Decryption,
    UnknownContext,
    Other,
}

impl Report {
    fn from_pdu(pdu: &ResponsePdu<'_>) -> Report {
        const USM_STATS: [u32; 9] = [1, 3, 6, 1, 6, 3, 15, 1, 1];
        const TARGET_OBJECTS: [u32; 8] = [1, 3, 6, 1, 6, 3, 12, 1];

        let Some(oid) = pdu.first_oid() else { return Report::Other };
        if matches!(oid.arcs().strip_prefix(&TARGET_OBJECTS), Some([4 | 5, ..])) {
            return Report::UnknownContext;
        }

        let Some(rest) = oid.arcs().strip_prefix(&USM_STATS) else { return Report::Other };
        match rest.first() {
            Some(1) => Report::UnsupportedLevel,
            Some(2) => Report::NotInTimeWindow,
            Some(3) => Report::UnknownUser,
            Some(4) => Report::UnknownEngine,
            Some(5) => Report::WrongDigest,
            Some(6) => Report::Decryption,
            _ => Report::Other,
        }
    }
}

impl Exchange {
    /// The undecoded response, if it is exactly what a prepared request expects.
    pub(crate) fn match_prepared(&self, pdu: &ResponsePdu<'_>) -> Option<MatchedVarBinds> {
        match &self.request {
            EncodedRequest::Once(_) => None,
            EncodedRequest::Prepared(prepared) => pdu.match_prepared(prepared),
        }
    }

    /// An exchange for this request; `None` if the credential's SNMP version cannot express it.
    pub(crate) fn new(
        credential: Arc<Credential>,
        request: &AnyRequest,
        retry_policy: RetryPolicy,
    ) -> Option<Exchange> {
        let request = EncodedRequest::new(request, &credential)?;
        Some(Exchange {
            ticket: 0,
            kind: crate::PacketKind::Read,
            credential,
            request,
            retry_policy,
            phase: Phase::Request,
            corrections: 0,
            clock_hint: BootsAndTime::default(),
            discovered: false,
            verified: VerifiedPasswords::Nothing,
            ignored: VerifiedPasswords::Nothing,
            lossless_streak: 0,
            encrypt_sync: false,
            search: ContextSearch::default(),
        })
    }

    /// Whether the current message uses a password that may be wrong.
    pub(crate) fn has_unverified_password(&self) -> bool {
        let Some(user) = self.user().filter(|user| user.auth().is_some()) else { return false };
        match self.phase {
            Phase::Discover => false,
            Phase::Request if user.privacy().is_some() => self.verified < VerifiedPasswords::All,
            Phase::Synchronise | Phase::Request => self.verified < VerifiedPasswords::Authentication,
        }
    }

    /// Whether the device has already been silent to the passwords that are still unverified.
    fn was_ignored(&self) -> bool {
        self.verified < self.ignored
    }

    /// How often the current message is transmitted at most.
    pub(crate) fn tries(&self, retries: u8) -> u8 {
        let is_unverified = self.has_unverified_password();
        match self.retry_policy {
            _ if is_unverified && self.was_ignored() => 1,
            // With an unverified password, at least one discovery follows to check whether the device is there.
            RetryPolicy::Normal => 1 + retries.max(u8::from(is_unverified)),
            RetryPolicy::WakeSleeping => 2 + retries,
        }
    }

    /// The phase of this transmission: only the first one carries an unverified password.
    fn phase_of(&self, transmission: u8) -> Phase {
        if transmission > 0 && self.has_unverified_password() { Phase::Discover } else { self.phase }
    }

    /// Handles a discovery response to this transmission. `voided` counts the transmissions that were sent too fast or
    /// not at all. Fails if the device ignored a password although the path loses no packets.
    fn on_discovery_response(&mut self, transmission: u8, voided: u8) -> Result<(), SnmpError> {
        let may_have_slept = self.retry_policy == RetryPolicy::WakeSleeping && !self.discovered;
        self.discovered = true;

        let (unanswered, lost) = match self.phase {
            Phase::Discover if self.lossless_streak == 0 => return Ok(()),
            Phase::Discover => (VerifiedPasswords::Nothing, transmission),
            // The first transmission carried the password, so it does not count as lost.
            Phase::Synchronise => (VerifiedPasswords::Authentication, transmission.saturating_sub(1)),
            Phase::Request => (VerifiedPasswords::All, transmission.saturating_sub(1)),
        };
        self.ignored = self.ignored.max(unanswered);

        // All nodes of the zone honour a refusal, so one lost packet must not be enough to conclude one.
        let may_be_refused = self.error_when_ignored() == SnmpError::Decryption;
        if may_have_slept || may_be_refused || lost > 0 || voided > 0 {
            self.lossless_streak = 0;
            return Ok(());
        }

        self.lossless_streak += 1;
        if self.lossless_streak < LOSSLESS_STREAK { Ok(()) } else { Err(self.error_when_ignored()) }
    }

    /// The error for a device that is reachable but ignores a password.
    fn error_when_ignored(&self) -> SnmpError {
        match (self.retry_policy, self.verified) {
            (RetryPolicy::Normal, VerifiedPasswords::Authentication) => SnmpError::Decryption,
            // For a known device this is not a refusal yet: both answers may have been lost.
            (RetryPolicy::Normal | RetryPolicy::WakeSleeping, _) => SnmpError::Ignored,
        }
    }

    /// The error to report when the last transmission times out.
    pub(crate) fn error_on_timeout(&self) -> SnmpError {
        // A password is resent only to a device that has just answered, so that device is not absent.
        if self.has_unverified_password() && self.was_ignored() {
            self.error_when_ignored()
        } else {
            SnmpError::Timeout
        }
    }

    fn user(&self) -> Option<&UsmUser> {
        match &*self.credential {
            Credential::V3(user) => Some(user),
            Credential::V1(_) | Credential::V2c(_) => None,
        }
    }
}

/// What to do with a received SNMPv3 message.
enum V3Action<'a> {
    /// Nothing; the message was counted in the statistics.
    Ignore,
    /// Start again from this phase.
    Restart(Phase),
    /// The message answers the request; this is its scopedPDU in clear text.
    Complete(Cow<'a, [u8]>),
    Fail(SnmpError),
}

impl EngineCore {
    /// Chooses the phase in which the slot's exchange starts, from what is cached about the peer's engine.
    pub(crate) fn choose_phase(&mut self, index: u32) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let SlotWork::Exchange(exchange) = &mut slot.work else { return };
        let Some(user) = exchange.user() else { return };

        let engine = self.engines.get(peer).and_then(|engine| engine.as_deref());
        let may_be_asleep = exchange.retry_policy == RetryPolicy::WakeSleeping && !exchange.discovered;
        exchange.phase = match (engine, user.auth()) {
            (None, _) => Phase::Discover,
            (Some(_), None) => Phase::Request,
            // Discovery continues, to test whether the path loses packets.
            (Some(_), Some(_)) if exchange.lossless_streak > 0 => Phase::Discover,
            // A device that was rediscovered after silence must prove again that it accepts the password.
            (Some(engine), Some(_)) if engine.has_authenticated(user) && !exchange.discovered => {
                Phase::Request
            }
            (Some(_), Some(_)) if may_be_asleep => Phase::Discover,
            (Some(_), Some(_)) => Phase::Synchronise,
        };
    }

    /// Writes the next transmission of the slot's exchange.
    pub(crate) fn write_exchange(&mut self, index: u32, id: u32, now: u64, out: &mut Vec<u8>) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let transmission = slot.sends;
        let SlotWork::Exchange(exchange) = &mut slot.work else { return };
        let user = match &*exchange.credential {
            Credential::V1(community) | Credential::V2c(community) => {
                let v1 = matches!(*exchange.credential, Credential::V1(_));
                message::write_community(out, v1, community.as_bytes(), exchange.request.pdu(), id);
                return;
            }
            Credential::V3(user) => user,
        };

        let Some(engine) = self.engines.get(peer).and_then(|engine| engine.as_deref_mut()) else {
            // Evicted meanwhile (`peers::MAX_ENGINES`), or not known yet.
            exchange.phase = Phase::Discover;
            return message::write_discovery(out, id);
        };
        if transmission == 0 && engine.recently_accepted(user, now) {
            exchange.verified = VerifiedPasswords::All;
        }
        if exchange.phase_of(transmission) == Phase::Discover {
            return message::write_discovery(out, id);
        }

        // Boots and time from a Report without a digest are good only for an authenticated synchronisation.
        let is_synchronising = exchange.phase == Phase::Synchronise;
        let has_hint = is_synchronising && exchange.clock_hint != BootsAndTime::default();
        let wants_report = is_synchronising && contexts::may_ignore_contexts(&engine.id);
        let has_clock = engine.synchronised() && !has_hint && !wants_report;
        let BootsAndTime { boots, time } =
            if has_clock { engine.boots_and_time(now) } else { exchange.clock_hint };

        let context = match user.context() {
            "" => exchange.search.context(contexts::remembered(&mut self.contexts, peer, &engine.id)),
            own => own,
        };
        let keys = user.auth().map(|_| engine.keys(user));

        self.salt = self.salt.wrapping_add(1);
        let is_request = exchange.phase == Phase::Request;
        let security = SecurityParams {
            user: user.name(),
            context,
            engine_id: &engine.id,
            boots,
            time,
            keys: keys.as_deref(),
            encrypt: is_request || exchange.encrypt_sync,
            salt: self.salt,
        };

        if is_request {
            message::write_v3(out, &security, exchange.request.pdu(), id);
        } else {
            message::write_v3(out, &security, &EncodedPdu::empty(), id);
        }
    }

    pub(crate) fn handle_v3(&mut self, from: SocketAddr, parsed: &V3Message<'_>, now: u64) {
        let Some((index, transmission)) = self.match_response(parsed.id) else { return };

        let slot = self.table.slot(index);
        let discovering = match &slot.work {
            SlotWork::Exchange(exchange) => match exchange.user() {
                Some(_) => exchange.phase_of(transmission) == Phase::Discover,
                None => return self.counters.mismatched.add(1),
            },
            SlotWork::Probe { sweep, stage } => {
                let stage = self
                    .sweeps
                    .get(sweep)
                    .map(|active_sweep| active_sweep.stages.probe(*stage, transmission));
                if !matches!(stage, Some(ProbeKind::Discover)) {
                    return self.counters.mismatched.add(1);
                }
                true
            }
            SlotWork::Vacant => return,
        };
        if discovering {
            return self.handle_discovery(index, transmission, from, parsed, now);
        }

        match self.validate_v3(index, parsed, now) {
            V3Action::Ignore => {}
            V3Action::Fail(failure) => {
                self.record_rtt(index, transmission, now);
                let is_searching = failure == SnmpError::UnknownContext
                    && self.search_contexts(index, ContextMiss::Unknown, now);
                if !is_searching {
                    self.fail(index, failure, now);
                }
            }
            V3Action::Restart(phase) => {
                self.record_rtt(index, transmission, now);
                if let SlotWork::Exchange(exchange) = &mut self.table.slot(index).work {
                    exchange.phase = phase;
                }
                self.restart_slot(index);
            }
            V3Action::Complete(plain) => self.complete_v3(index, transmission, from, parsed, &plain, now),
        }
    }

    /// Handles a discovery response. Only its engine ID is stored; its boots and time are a hint.
    fn handle_discovery(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        parsed: &V3Message<'_>,
        now: u64,
    ) {
        if parsed.engine_id.is_empty() || parsed.encrypted {
            return self.counters.mismatched.add(1);
        }

        self.record_rtt(index, transmission, now);
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let voided = slot.voided;
        let cached = self.engines.get_or_default(peer);
        if cached.as_ref().is_none_or(|engine| engine.id != parsed.engine_id) {
            *cached = Some(Box::new(AuthoritativeEngine::new(parsed.engine_id)));
        }

        if from.ip() == peer.ip() {
            self.add_canary(index, || CanaryKind::Engine, now);
        }
        if self.restart_if_out_of_order(index, transmission) {
            return;
        }
        if let SlotWork::Probe { sweep, .. } = self.table.slot(index).work {
            if let Some(active_sweep) = self.sweeps.get_mut(&sweep) {
                let engine_id = Bytes::copy_from_slice(parsed.engine_id);
                *self.refused_communities.get_or_default(peer) = Some(active_sweep.stages.fingerprint);
                active_sweep.push_event(SweepEvent::NeedsCredentials { peer, from, engine_id });
            }
            return self.end_probe(index, now);
        }

        let SlotWork::Exchange(exchange) = &mut self.table.slot(index).work else { return };
        if !contexts::may_ignore_contexts(parsed.engine_id) {
            exchange.clock_hint = BootsAndTime { boots: parsed.boots, time: parsed.time };
        }
        if let Err(failure) = exchange.on_discovery_response(transmission, voided) {
            return self.handle_silence(index, failure, now);
        }

        self.choose_phase(index);
        self.restart_slot(index);
    }

    /// Fails the slot's request, without waiting for an outstanding response.
    pub(crate) fn abandon(&mut self, index: u32, failure: SnmpError, now: u64) {
        self.table.slot(index).deadline = now;
        self.fail(index, failure, now);
    }

    /// Fails the slot's request. Its peer gets no other request while it may still answer a retransmission.
    pub(crate) fn fail(&mut self, index: u32, failure: SnmpError, now: u64) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let SlotWork::Exchange(exchange) = &slot.work else { return };
        let failure = match (failure, exchange.user().and_then(usm::key_extension)) {
            (SnmpError::Decryption, Some(extension)) => SnmpError::Extension(extension),
            (failure, _) => failure,
        };
        let ticket = u64::from(exchange.ticket);

        let may_be_asleep =
            exchange.retry_policy == RetryPolicy::WakeSleeping && failure == SnmpError::Timeout;
        if (may_be_asleep || failure == SnmpError::Ignored)
            && let Some(cached) = self.engines.get(peer)
        {
            // The device is asleep, was replaced, or has new passwords: the next request starts with discovery.
            *cached = None;
        }

        self.finish_slot(index, now);
        self.push_result(ticket, Err(failure));
    }

    /// Checks a message against the exchange that it answers.
    fn validate_v3<'a>(&mut self, index: u32, parsed: &V3Message<'a>, now: u64) -> V3Action<'a> {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let SlotWork::Exchange(exchange) = &mut slot.work else { return V3Action::Ignore };
        let credential = exchange.credential.clone();
        let Credential::V3(user) = &*credential else { return V3Action::Ignore };
        let Some(engine) = self.engines.get(peer).and_then(|engine| engine.as_deref_mut()) else {
            return V3Action::Restart(Phase::Discover);
        };

        if !parsed.authenticated {
            return self.validate_unauthenticated(index, user, parsed);
        }
        if parsed.engine_id != engine.id || parsed.user != user.name().as_bytes() || user.auth().is_none() {
            self.counters.mismatched.add(1);
            return V3Action::Ignore;
        }
        let keys = engine.keys(user);
        if !keys.verify(parsed.message, parsed.digest_at, parsed.digest) {
            self.counters.wrong_digest.add(1);
            return V3Action::Ignore;
        }

        // From here on, the message is authentic, and its msgID shows that it answers this exchange.
        engine.mark_authenticated();
        exchange.verified = exchange.verified.max(VerifiedPasswords::Authentication);
        let Some(plain) = plaintext(parsed, &keys) else { return V3Action::Fail(SnmpError::Decryption) };
        let report = match parse_plaintext(parsed, &plain) {
            Ok(pdu) => pdu.report.then(|| Report::from_pdu(&pdu)),
            Err(failure) => return V3Action::Fail(failure),
        };

        if report == Some(Report::NotInTimeWindow) && exchange.phase != Phase::Synchronise {
            engine.resynchronise(parsed.boots, parsed.time, now);
            return exchange.restart_or_fail(SnmpError::NotInTimeWindow, Phase::Request);
        }
        if exchange.phase == Phase::Synchronise {
            engine.resynchronise(parsed.boots, parsed.time, now);
        }
        if !engine.update_clock(parsed.boots, parsed.time, now) {
            if report == Some(Report::NotInTimeWindow) {
                // Its boots are at their maximum, so it accepts no message (RFC 3414 section 2.2.2).
                return V3Action::Fail(SnmpError::NotInTimeWindow);
            }
            self.counters.outside_window.add(1);
            return V3Action::Ignore;
        }

        if exchange.phase == Phase::Synchronise {
            return V3Action::Restart(Phase::Request);
        }
        if let Some(report) = report {
            return V3Action::Fail(report.failure(user, parsed));
        }
        if user.privacy().is_some() && !parsed.encrypted {
            self.counters.lower_level.add(1);
            return V3Action::Ignore;
        }

        engine.mark_accepted(now);
        V3Action::Complete(plain)
    }

    /// Checks an unauthenticated message: a USM Report, or a response without a digest. Its sender knows the random
    /// msgID, so it may end this request, but nothing from it is stored.
    fn validate_unauthenticated<'a>(
        &mut self,
        index: u32,
        user: &UsmUser,
        parsed: &V3Message<'a>,
    ) -> V3Action<'a> {
        let SlotWork::Exchange(exchange) = &mut self.table.slot(index).work else { return V3Action::Ignore };
        let Ok(pdu) = message::parse_scoped(parsed.data) else {
            self.counters.malformed.add(1);
            return V3Action::Ignore;
        };

        if !pdu.report {
            if user.auth().is_none() && parsed.user == user.name().as_bytes() {
                return V3Action::Complete(Cow::Borrowed(parsed.data));
            }
            self.counters.lower_level.add(1);
            return V3Action::Ignore;
        }

        match Report::from_pdu(&pdu) {
            Report::UnknownEngine => exchange.restart_or_fail(SnmpError::Timeout, Phase::Discover),
            Report::NotInTimeWindow => {
                exchange.clock_hint = BootsAndTime { boots: parsed.boots, time: parsed.time };
                exchange.restart_or_fail(SnmpError::NotInTimeWindow, Phase::Synchronise)
            }
            // RFC 3414 section 3.2 (5): no digest was checked, so no password has counted as wrong.
            Report::UnsupportedLevel
                if exchange.phase == Phase::Synchronise
                    && user.privacy().is_some()
                    && !exchange.encrypt_sync =>
            {
                exchange.encrypt_sync = true;
                V3Action::Restart(Phase::Synchronise)
            }
            Report::Other => {
                self.counters.mismatched.add(1);
                V3Action::Ignore
            }
            report => V3Action::Fail(report.failure(user, parsed)),
        }
    }

    /// Closes the slot with a validated and decrypted response.
    fn complete_v3(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        parsed: &V3Message<'_>,
        plain: &[u8],
        now: u64,
    ) {
        let SlotWork::Exchange(exchange) = &self.table.slot(index).work else { return };
        let credential = exchange.credential.clone();

        match parse_plaintext(parsed, plain) {
            Err(failure) => {
                self.record_rtt(index, transmission, now);
                self.fail(index, failure, now);
            }
            Ok(pdu) if pdu.id != parsed.id => self.counters.mismatched.add(1),
            Ok(pdu) => {
                if self.accept_context(index, &pdu, now) {
                    self.complete(index, transmission, from, &credential, &pdu, now);
                }
            }
        }
    }
}

impl Exchange {
    /// Restarts from `phase`, unless the device has made too many corrections.
    fn restart_or_fail(&mut self, failure: SnmpError, phase: Phase) -> V3Action<'static> {
        self.corrections += 1;
        if self.corrections > MAX_CORRECTIONS {
            return V3Action::Fail(failure);
        }
        V3Action::Restart(phase)
    }
}

impl Report {
    /// The error with which this Report ends a request.
    fn failure(self, user: &UsmUser, parsed: &V3Message<'_>) -> SnmpError {
        match self {
            Report::UnknownUser => SnmpError::UnknownUser,
            Report::WrongDigest => SnmpError::WrongDigest,
            Report::Decryption => SnmpError::Decryption,
            Report::NotInTimeWindow => SnmpError::NotInTimeWindow,
            Report::UnknownContext => SnmpError::UnknownContext,
            Report::UnsupportedLevel if user.auth().is_none() => {
                SnmpError::NeedsCredentials { engine_id: Bytes::copy_from_slice(parsed.engine_id) }
            }
            Report::UnsupportedLevel => SnmpError::UnsupportedLevel,
            Report::UnknownEngine | Report::Other => SnmpError::Malformed,
        }
    }
}

/// The scopedPDU of an authentic message, decrypted if necessary; `None` if it cannot be decrypted.
fn plaintext<'a>(parsed: &V3Message<'a>, keys: &LocalizedKeys) -> Option<Cow<'a, [u8]>> {
    if !parsed.encrypted {
        return Some(Cow::Borrowed(parsed.data));
    }
    let mut data = parsed.data.to_vec();
    keys.decrypt(parsed.boots, parsed.time, parsed.params, &mut data).then_some(Cow::Owned(data))
}

/// The PDU in the result of [`plaintext`].
fn parse_plaintext<'a>(parsed: &V3Message<'_>, plain: &'a [u8]) -> Result<ResponsePdu<'a>, SnmpError> {
    if parsed.encrypted {
        // An authentic message that does not decrypt to a PDU was encrypted with another key.
        message::parse_decrypted(plain).map_err(|_| SnmpError::Decryption)
    } else {
        message::parse_scoped(plain).map_err(|_| SnmpError::Malformed)
    }
}

#[cfg(test)]
mod tests;
