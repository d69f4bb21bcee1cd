//! A request under way, and with SNMPv3 the conversation around it: who are you (discovery), is the password
//! right and what time is it there (synchronisation), and only then the question (RFC 3414 section 4).
//!
//! Synchronisation is an authenticated message that asks for nothing. It gives boots and time that are vouched
//! for, and it tells a wrong authentication password from a wrong privacy password, to which many devices
//! are merely silent.
//!
//! Devices lock users, and many are silent to a wrong password, as they are to a packet that got lost. To send the same datagram
//! again would count as another wrong password: nothing remembers messages, and the digest is checked first (RFC 3414
//! section 3.2). So a password that has yet to prove right is said once, and then it is asked who is there, which has no user in
//! it. Who answers hears the password once more, and never a third time: if he may have slept before, if such questions show
//! that packets get lost, or if he has found the other password right. Where as many as [`STEADY`] are answered at once, he was
//! silent because the password is wrong.
//!
//! Architecture Invariant: nothing is learnt for longer than this request from a message whose digest was not
//! checked, but the engineID of an engine that was not known.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;

use crate::ber::Pdu;
use crate::credential::User;
use crate::engine::Core;
use crate::in_flight::Work;
use crate::message::{self, Answered, Sealed, Security};
use crate::peers::Engine;
use crate::prepared::{Expected, Prepared};
use crate::sweep::Ask;
use crate::usm::{self, Keys};
use crate::value::Question;
use crate::{Credential, Failure, Patience, SweepEvent};

/// Times that a device may correct our notion of its time or engineID within one request.
const CORRECTIONS: u8 = 2;

/// Questions in a row that are answered at the first time where a line loses nothing. Of lines that lose every tenth, there or
/// back, one in thirty looks like that.
const STEADY: u8 = 32;

/// A request.
pub(crate) struct Exchange {
    /// By which its result is known; the engine gives it.
    pub(crate) ticket: u64,
    pub(crate) credential: Arc<Credential>,
    question: Asked,
    pub(crate) patience: Patience,
    phase: Phase,
    corrections: u8,
    /// Boots and time that nobody vouched for: said once in synchronisation, never remembered.
    hint: (u32, u32),
    /// The device has said within this exchange who it is, so it is awake.
    met: bool,
    proven: Proven,
    /// What would have proved right had it answered: it is there, and was silent to these passwords.
    ignored: Proven,
    /// Questions without a user that it has answered at the first time since then; 0 where the line is not in question.
    steady: u8,
    /// The device takes nothing in the clear from a user with privacy, so synchronisation is encrypted, too.
    insists: bool,
}

/// Which of a user's passwords have proved right, a moment ago or within this exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Proven {
    Nothing,
    Authentication,
    All,
}

/// What is asked, encoded: a tenth of what the names take that it was made of, and very many may wait.
enum Asked {
    Once(Pdu),
    Prepared(Arc<Prepared>),
}

impl Asked {
    /// As it is to be sent under this credential; `None` for what its version of SNMP cannot say.
    fn of(question: &Question, credential: &Credential) -> Option<Asked> {
        let v1 = matches!(credential, Credential::V1(_));
        match question {
            Question::Plain(request) => Some(Asked::Once(Pdu::new(request, v1))),
            Question::Prepared(_) if v1 => None,
            Question::Prepared(prepared) => Some(Asked::Prepared(prepared.clone())),
        }
    }

    fn pdu(&self) -> &Pdu {
        match self {
            Asked::Once(pdu) => pdu,
            Asked::Prepared(prepared) => &prepared.pdu,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Discover,
    Synchronise,
    Question,
}

/// The usmStats counters (RFC 3414 section 5) that a Report may name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Report {
    UnsupportedLevel,
    NotInTimeWindow,
    UnknownUser,
    UnknownEngine,
    WrongDigest,
    Decryption,
    Other,
}

impl Report {
    fn of(pdu: &Answered<'_>) -> Report {
        const USM_STATS: [u32; 9] = [1, 3, 6, 1, 6, 3, 15, 1, 1];
        let oid = pdu.first_oid();
        let Some(rest) = oid.as_ref().and_then(|oid| oid.arcs().strip_prefix(&USM_STATS)) else {
            return Report::Other;
        };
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
    /// The answer, where it is just what a prepared question expects.
    pub(super) fn expected(&self, pdu: &Answered<'_>) -> Option<Expected> {
        match &self.question {
            Asked::Once(_) => None,
            Asked::Prepared(prepared) => pdu.expected(prepared),
        }
    }

    /// A question under this credential; `None` for what its version of SNMP cannot say.
    pub(super) fn new(
        credential: Arc<Credential>,
        question: &Question,
        patience: Patience,
    ) -> Option<Exchange> {
        let question = Asked::of(question, &credential)?;
        Some(Exchange {
            ticket: 0,
            credential,
            question,
            patience,
            phase: Phase::Question,
            corrections: 0,
            hint: (0, 0),
            met: false,
            proven: Proven::Nothing,
            ignored: Proven::Nothing,
            steady: 0,
            insists: false,
        })
    }

    /// Whether the present question has a password that may be wrong.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let Some(user) = self.user().filter(|user| user.auth().is_some()) else { return false };
        match self.phase {
            Phase::Discover => false,
            Phase::Question if user.privacy().is_some() => self.proven < Proven::All,
            Phase::Synchronise | Phase::Question => self.proven < Proven::Authentication,
        }
    }

    /// Whether the device was silent before to the passwords that are in doubt now.
    fn was_ignored(&self) -> bool {
        self.proven < self.ignored
    }

    /// Transmissions of the present question.
    pub(crate) fn tries(&self, retries: u8) -> u8 {
        let doubts = self.is_in_doubt();
        match self.patience {
            _ if doubts && self.was_ignored() => 1,
            // It is asked at least once whether the device is there.
            Patience::Normal => 1 + retries.max(u8::from(doubts)),
            Patience::Patient => 2 + retries,
        }
    }

    /// What this transmission of the present question says: a password in doubt is only in the first one.
    fn says(&self, transmission: u8) -> Phase {
        if transmission > 0 && self.is_in_doubt() { Phase::Discover } else { self.phase }
    }

    /// Takes in that the device has said who it is, in answer to this transmission; `void` were sent too fast or not at all.
    ///
    /// # Errors
    /// It was silent to a password, and nothing gets lost on the way.
    fn meet(&mut self, transmission: u8, void: u8) -> Result<(), Failure> {
        let may_have_slept = self.patience == Patience::Patient && !self.met;
        self.met = true;
        let (said, lost) = match self.phase {
            Phase::Discover if self.steady == 0 => return Ok(()),
            Phase::Discover => (Proven::Nothing, transmission),
            // The first transmission had the password.
            Phase::Synchronise => (Proven::Authentication, transmission.saturating_sub(1)),
            Phase::Question => (Proven::All, transmission.saturating_sub(1)),
        };
        self.ignored = self.ignored.max(said);
        // All nodes of the zone heed a refusal: one lost packet is not enough for that.
        let may_be_refused = self.refusal() == Failure::Decryption;
        if may_have_slept || may_be_refused || lost > 0 || void > 0 {
            self.steady = 0;
            return Ok(());
        }
        self.steady += 1;
        if self.steady < STEADY { Ok(()) } else { Err(self.refusal()) }
    }

    /// What it means that a device is silent to a password though it is there.
    fn refusal(&self) -> Failure {
        match (self.patience, self.proven) {
            (Patience::Normal, Proven::Authentication) => Failure::Decryption,
            // Of a device that is known that is no refusal yet: both answers may have been lost.
            (Patience::Normal | Patience::Patient, _) => Failure::Ignored,
        }
    }

    /// What silence means.
    pub(crate) fn when_silent(&self) -> Failure {
        // Only who has just answered hears a password again.
        if self.is_in_doubt() && self.was_ignored() { self.refusal() } else { Failure::Timeout }
    }

    fn user(&self) -> Option<&User> {
        match &*self.credential {
            Credential::V3(user) => Some(user),
            Credential::V1(_) | Credential::V2c(_) => None,
        }
    }
}

/// What to do about a message.
enum Verdict<'a> {
    /// Nothing; it was counted.
    Ignore,
    /// Ask again from this phase.
    Again(Phase),
    /// It answers the question, with this scopedPDU in the clear.
    Conclude(Cow<'a, [u8]>),
    Fail(Failure),
}

impl Core {
    /// Decides where the slot's conversation begins, by what is known of the peer.
    pub(super) fn choose_phase(&mut self, index: u32) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let Work::Exchange(exchange) = &mut slot.work else { return };
        let Some(user) = exchange.user() else { return };
        let engine = self.engines.get(peer).and_then(|engine| engine.as_deref());
        let asleep = exchange.patience == Patience::Patient && !exchange.met;
        exchange.phase = match (engine, user.auth()) {
            (None, _) => Phase::Discover,
            (Some(_), None) => Phase::Question,
            // It is asked on, to see whether packets get lost.
            (Some(_), Some(_)) if exchange.steady > 0 => Phase::Discover,
            // Who was asked who he is because he was silent has yet to prove that the password is still his.
            (Some(engine), Some(_)) => match engine.vouches_for(user) && !exchange.met {
                true => Phase::Question,
                false if asleep => Phase::Discover,
                false => Phase::Synchronise,
            },
        };
    }

    /// Writes the next transmission of the slot's exchange.
    pub(super) fn write_exchange(&mut self, index: u32, id: u32, now: u64, out: &mut Vec<u8>) {
        let slot = self.table.slot(index);
        let (peer, transmission) = (slot.peer, slot.sends);
        let Work::Exchange(exchange) = &mut slot.work else { return };
        let user = match &*exchange.credential {
            Credential::V1(community) | Credential::V2c(community) => {
                let v1 = matches!(*exchange.credential, Credential::V1(_));
                message::write_community(out, v1, community.octets(), exchange.question.pdu(), id);
                return;
            }
            Credential::V3(user) => user,
        };
        let Some(engine) = self.engines.get(peer).and_then(|engine| engine.as_deref_mut()) else {
            // Forgotten in between (`peers::ENGINES`), or not known yet.
            exchange.phase = Phase::Discover;
            return message::write_discovery(out, id);
        };
        if transmission == 0 && engine.has_let_in(user, now) {
            exchange.proven = Proven::All;
        }
        if exchange.says(transmission) == Phase::Discover {
            return message::write_discovery(out, id);
        }
        // What a Report without a digest said of the device's clock is only good for asking it with one.
        let hinted = exchange.phase == Phase::Synchronise && exchange.hint != (0, 0);
        let (boots, time) = if engine.synchronised() && !hinted { engine.now(now) } else { exchange.hint };
        let keys = user.auth().map(|_| engine.keys(user));
        self.salt = self.salt.wrapping_add(1);
        let question = exchange.phase == Phase::Question;
        let security = Security {
            user: user.name(),
            context: user.context(),
            engine_id: &engine.id,
            boots,
            time,
            keys: keys.as_deref(),
            encrypt: question || exchange.insists,
            salt: self.salt,
        };
        if question {
            message::write_v3(out, &security, exchange.question.pdu(), id);
        } else {
            message::write_v3(out, &security, &Pdu::empty(), id);
        }
    }

    /// Takes in an SNMPv3 message.
    pub(super) fn hear_v3(&mut self, from: SocketAddr, sealed: &Sealed<'_>, now: u64) {
        let Some((index, transmission)) = self.awaited(sealed.id) else { return };
        let slot = self.table.slot(index);
        let discovering = match &slot.work {
            Work::Exchange(exchange) => match exchange.user() {
                Some(_) => exchange.says(transmission) == Phase::Discover,
                None => return self.counters.mismatched.add(1),
            },
            Work::Probe { sweep, stage } => {
                let stage = self.sweeps.get(sweep).map(|run| &run.stages[usize::from(*stage)].ask);
                if !matches!(stage, Some(Ask::Discover)) {
                    return self.counters.mismatched.add(1);
                }
                true
            }
            Work::Vacant => return,
        };
        if discovering {
            return self.hear_discovery(index, transmission, from, sealed, now);
        }
        match self.judge(index, sealed, now) {
            Verdict::Ignore => {}
            Verdict::Fail(failure) => {
                self.measure(index, transmission, now);
                self.fail(index, failure, now);
            }
            Verdict::Again(phase) => {
                self.measure(index, transmission, now);
                if let Work::Exchange(exchange) = &mut self.table.slot(index).work {
                    exchange.phase = phase;
                }
                self.turn_page(index);
            }
            Verdict::Conclude(plain) => self.take_answer(index, transmission, from, sealed, &plain, now),
        }
    }

    /// An answer to engine discovery: all that counts is the engineID. What it says of boots and time is a hint.
    fn hear_discovery(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        sealed: &Sealed<'_>,
        now: u64,
    ) {
        if sealed.engine_id.is_empty() || sealed.encrypted {
            return self.counters.mismatched.add(1);
        }
        self.measure(index, transmission, now);
        let slot = self.table.slot(index);
        let (peer, void) = (slot.peer, slot.void);
        let known = self.engines.meet(peer);
        if known.as_ref().is_none_or(|engine| engine.id != sealed.engine_id) {
            *known = Some(Box::new(Engine::new(sealed.engine_id)));
        }
        if let Work::Probe { sweep, .. } = self.table.slot(index).work {
            if let Some(run) = self.sweeps.get_mut(&sweep) {
                let engine_id = Bytes::copy_from_slice(sealed.engine_id);
                run.tell(SweepEvent::NeedsCredentials { peer, from, engine_id });
            }
            return self.end_probe(index, now);
        }
        let Work::Exchange(exchange) = &mut self.table.slot(index).work else { return };
        exchange.hint = (sealed.boots, sealed.time);
        if let Err(failure) = exchange.meet(transmission, void) {
            return self.fail(index, failure, now);
        }
        self.choose_phase(index);
        self.turn_page(index);
    }

    /// Ends the slot's question, for which nothing is waited for any more.
    pub(super) fn abandon(&mut self, index: u32, failure: Failure, now: u64) {
        self.table.slot(index).deadline = now;
        self.fail(index, failure, now);
    }

    /// Ends the slot's question without an answer; its peer is left alone while it has a repetition to answer.
    pub(super) fn fail(&mut self, index: u32, failure: Failure, now: u64) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let Work::Exchange(exchange) = &slot.work else { return };
        let failure = match (failure, exchange.user().and_then(usm::extension)) {
            (Failure::Decryption, Some(extension)) => Failure::Extension(extension),
            (failure, _) => failure,
        };
        let ticket = exchange.ticket;
        let may_sleep = exchange.patience == Patience::Patient && failure == Failure::Timeout;
        if (may_sleep || failure == Failure::Ignored)
            && let Some(known) = self.engines.get(peer)
        {
            // Asleep, replaced, or its passwords are others now: the next question begins with who it is.
            *known = None;
        }
        self.rest(index, now);
        self.answered(ticket, Err(failure));
    }

    /// Checks a message against the exchange that it answers.
    fn judge<'a>(&mut self, index: u32, sealed: &Sealed<'a>, now: u64) -> Verdict<'a> {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let Work::Exchange(exchange) = &mut slot.work else { return Verdict::Ignore };
        let credential = exchange.credential.clone();
        let Credential::V3(user) = &*credential else { return Verdict::Ignore };
        let Some(engine) = self.engines.get(peer).and_then(|engine| engine.as_deref_mut()) else {
            return Verdict::Again(Phase::Discover);
        };
        if !sealed.authenticated {
            return self.judge_unauthenticated(index, user, sealed);
        }
        if sealed.engine_id != engine.id || sealed.user != user.name().as_bytes() || user.auth().is_none() {
            self.counters.mismatched.add(1);
            return Verdict::Ignore;
        }
        let keys = engine.keys(user);
        if !keys.verify(sealed.message, sealed.digest_at, sealed.digest) {
            self.counters.wrong_digest.add(1);
            return Verdict::Ignore;
        }
        // From here on the message is the device's own, and, for its msgID, an answer to our own.
        engine.vouch();
        exchange.proven = exchange.proven.max(Proven::Authentication);
        let Some(plain) = in_the_clear(sealed, &keys) else { return Verdict::Fail(Failure::Decryption) };
        let report = match scoped(sealed, &plain) {
            Ok(pdu) => pdu.report.then(|| Report::of(&pdu)),
            Err(failure) => return Verdict::Fail(failure),
        };
        if report == Some(Report::NotInTimeWindow) {
            engine.resynchronise(sealed.boots, sealed.time, now);
            return exchange.corrected(Failure::NotInTimeWindow, Phase::Question);
        }
        if exchange.phase == Phase::Synchronise {
            engine.resynchronise(sealed.boots, sealed.time, now);
        }
        if !engine.hear(sealed.boots, sealed.time, now) {
            self.counters.outside_window.add(1);
            return Verdict::Ignore;
        }
        if exchange.phase == Phase::Synchronise {
            return Verdict::Again(Phase::Question);
        }
        if let Some(report) = report {
            return Verdict::Fail(report.failure(user, sealed));
        }
        if user.privacy().is_some() && !sealed.encrypted {
            self.counters.lower_level.add(1);
            return Verdict::Ignore;
        }
        engine.let_in(now);
        Verdict::Conclude(plain)
    }

    /// A message that nobody vouches for: a Report about our security, or an answer where none was wanted. It can
    /// end this request, whose random msgID it knows, but nothing of it is remembered.
    fn judge_unauthenticated<'a>(&mut self, index: u32, user: &User, sealed: &Sealed<'a>) -> Verdict<'a> {
        let Work::Exchange(exchange) = &mut self.table.slot(index).work else { return Verdict::Ignore };
        let Ok(pdu) = message::scoped(sealed.data) else {
            self.counters.malformed.add(1);
            return Verdict::Ignore;
        };
        if !pdu.report {
            if user.auth().is_none() && sealed.user == user.name().as_bytes() {
                return Verdict::Conclude(Cow::Borrowed(sealed.data));
            }
            self.counters.lower_level.add(1);
            return Verdict::Ignore;
        }
        match Report::of(&pdu) {
            Report::UnknownEngine => exchange.corrected(Failure::Timeout, Phase::Discover),
            Report::NotInTimeWindow => {
                exchange.hint = (sealed.boots, sealed.time);
                exchange.corrected(Failure::NotInTimeWindow, Phase::Synchronise)
            }
            // RFC 3414 section 3.2 (5): no digest was checked, so no password has counted as wrong.
            Report::UnsupportedLevel
                if exchange.phase == Phase::Synchronise && user.privacy().is_some() && !exchange.insists =>
            {
                exchange.insists = true;
                Verdict::Again(Phase::Synchronise)
            }
            Report::Other => {
                self.counters.mismatched.add(1);
                Verdict::Ignore
            }
            report => Verdict::Fail(report.failure(user, sealed)),
        }
    }

    /// Closes the slot with the answer to the question, which was judged and is in the clear.
    fn take_answer(
        &mut self,
        index: u32,
        transmission: u8,
        from: SocketAddr,
        sealed: &Sealed<'_>,
        plain: &[u8],
        now: u64,
    ) {
        let Work::Exchange(exchange) = &self.table.slot(index).work else { return };
        let credential = exchange.credential.clone();
        match scoped(sealed, plain) {
            Err(failure) => {
                self.measure(index, transmission, now);
                self.fail(index, failure, now);
            }
            Ok(pdu) if pdu.id != sealed.id => self.counters.mismatched.add(1),
            Ok(pdu) => self.conclude(index, transmission, from, &credential, &pdu, now),
        }
    }
}

impl Exchange {
    /// Asks again from `phase`, unless the device has changed its mind too often.
    fn corrected(&mut self, failure: Failure, phase: Phase) -> Verdict<'static> {
        self.corrections += 1;
        if self.corrections > CORRECTIONS {
            return Verdict::Fail(failure);
        }
        Verdict::Again(phase)
    }
}

impl Report {
    fn failure(self, user: &User, sealed: &Sealed<'_>) -> Failure {
        match self {
            Report::UnknownUser => Failure::UnknownUser,
            Report::WrongDigest => Failure::WrongDigest,
            Report::Decryption => Failure::Decryption,
            Report::NotInTimeWindow => Failure::NotInTimeWindow,
            Report::UnsupportedLevel if user.auth().is_none() => {
                Failure::NeedsCredentials { engine_id: Bytes::copy_from_slice(sealed.engine_id) }
            }
            Report::UnsupportedLevel => Failure::UnsupportedLevel,
            Report::UnknownEngine | Report::Other => Failure::Malformed,
        }
    }
}

/// The scopedPDU of an authentic message, decrypted where it is encrypted; `None` where that is impossible.
fn in_the_clear<'a>(sealed: &Sealed<'a>, keys: &Keys) -> Option<Cow<'a, [u8]>> {
    if !sealed.encrypted {
        return Some(Cow::Borrowed(sealed.data));
    }
    let mut data = sealed.data.to_vec();
    keys.decrypt(sealed.boots, sealed.time, sealed.params, &mut data).then_some(Cow::Owned(data))
}

/// The PDU in what [`in_the_clear`] gave.
fn scoped<'a>(sealed: &Sealed<'_>, plain: &'a [u8]) -> Result<Answered<'a>, Failure> {
    match sealed.encrypted {
        // Authentic, but not a PDU: it was encrypted with another key.
        true => message::scoped_decrypted(plain).map_err(|_| Failure::Decryption),
        false => message::scoped(plain).map_err(|_| Failure::Malformed),
    }
}

#[cfg(test)]
mod tests;
