//! The sans-IO state machine of one SNMP read: which requests to send, in which order, and when to stop.
//!
//! A full read asks for identity, counters and the first supplies (one GETBULK), the remaining supplies (one
//! more, sized by their number as known by then), the vendor's objects (one or two GETs), and whatever is
//! still open. OIDs take most of the bytes, so the supplies table is requested by a single OID, and values
//! from the probe are not requested again. The result includes a [`ReadPlan`]. The next read requests only
//! the instances that may change, and starts over in full if one of them is gone or the device turns out to
//! be another.
//!
//! `full` has the phases of a full read, and `wanted` the objects of each. `walk`, `get` and `alert_scan` build the requests, `answers`
//! stores the values, `driver` runs a read over the network, and `usm_lockout` keeps SNMPv3 users from being locked out.
//!
//! Invariant: an unanswered request never makes an object absent. It is made again in another form, or `recovery`
//! shows that the device ignores the object, or the read is incomplete.

mod alert_scan;
pub(super) mod answers;
pub(super) mod driver;
mod full;
pub(super) mod get;
pub(super) mod interruption;
pub(super) mod recovery;
pub(crate) mod status;
pub(super) mod usm_lockout;
pub(super) mod walk;
mod wanted;

use std::sync::Arc;

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Status, Via};
use quire_snmp::{AnyRequest, MatchedVarBinds, SnmpRequest, SnmpResponse};

use crate::mib::multi_device::{self, MultiDevice};
use crate::mib::{colorants, standard};
use crate::prefetch::Prefetch;
use crate::read::alert_scan::AlertScan;
use crate::read::answers::{SnmpAnswers, has_value};
use crate::read::get::BatchGet;
use crate::read::interruption::ReadInterruption;
use crate::read::recovery::{MAX_IGNORED, Recovery, RecoveryOutcome};
use crate::read::walk::Walk;
pub use crate::read_plan::ReadPlan;
use crate::read_plan::lazy_answers::{LazyAnswers, UndecodedResponses};
use crate::read_plan::{AlertPolicy, PatchOutcome};
use crate::script::{MatchSubject, ProfileSet};

/// The most questions of one read: 4 to 6 are usual, GETNEXT over 14 supplies takes about 30, and over a vendor's table of
/// counters up to `MAX_TABLE_ROWS` more. At the bound the read ends with what is known and is not complete.
pub const MAX_REQUESTS: usize = 384;

/// Instances in one GET: at about 30 octets each on the wire 40 stay below an Ethernet frame of 1,500.
pub(crate) const GET_WIDTH: usize = 40;
/// Maximum number of supply cells in one response: at about 24 bytes each they fill an Ethernet frame of
/// 1,500.
pub(crate) const MAX_CELLS: u8 = 50;

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMiss {
    /// Nothing came, retries included.
    Silent,
    /// The device or the network refused: wrong credential, ICMP unreachable.
    Refused,
    /// The device is there, and silent to the SNMPv3 user ([`SnmpError::Ignored`](crate::snmp::Failure::Ignored)).
    Ignored,
    /// The device does not know the SNMPv3 user: an administrator deleted it, or the device is starting.
    UnknownUser,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct ReadOutcome {
    /// `None`: not a printer; or nothing heard at all, when not `complete`. Behind a pointer, because a task that reads has room
    /// for its end from the beginning.
    pub reading: Option<Box<Reading>>,
    /// For the next read.
    pub plan: ReadPlan,
    /// False if the device stopped answering, a script ran out of time, or the bound was reached. Only the
    /// identity in the reading may then be used, and the plan must not be kept.
    pub complete: bool,
    /// What cut the read short, if more is known than that SNMP fell silent. In a complete read: why a profile
    /// was skipped.
    pub interruption: Option<ReadInterruption>,
    /// Why a device that is known to be there rejected the SNMPv3 user.
    pub usm_rejection: Option<RequestMiss>,
    /// A profile failed, or the device ignores a request: values are missing, or come from another source than usual.
    pub profile_failed: bool,
    /// The device's identity, for the match rules of profiles.
    pub(crate) subject: Arc<MatchSubject>,
    /// The values received in this read, for the profile scripts that run next.
    pub(crate) answers: LazyAnswers,
}

/// Whatever is large in it stands behind a pointer: very many reads wait in the first phase.
#[derive(Debug)]
enum Phase {
    /// The frequent instances, in one GETBULK.
    Frequent,
    FrequentByGet(Box<BatchGet>),
    Occasional(Box<BatchGet>),
    /// The occasional instances by prepared requests, of which this many have been answered.
    Prepared(usize),
    Identify(Box<Walk>),
    Supplies(Box<Walk>),
    Vendor(Box<BatchGet>),
    Colors(Box<BatchGet>),
    Tables(Box<Walk>),
    Fallbacks(Box<Walk>),
    /// The current localizations and the first character set, where a text needs them.
    Localizations(Box<Walk>),
    Charsets(Box<BatchGet>),
    /// See [`standard::counters_to_reread`].
    Counters(Box<BatchGet>),
    /// The rows of prtAlertTable, where there are any.
    Alerts(Box<AlertScan>),
    /// The last request of the phase inside got no answer.
    Recovering(Box<(Recovery, Phase)>),
    Done,
}

/// One read in progress.
#[derive(Debug)]
pub struct DeviceRead {
    via: Via,
    plan: ReadPlan,
    /// It goes by the plan, and has not started over.
    planned: bool,
    /// What the plan made of it.
    patched: Option<Box<Reading>>,
    answers: SnmpAnswers,
    undecoded: Option<Box<UndecodedResponses>>,
    phase: Phase,
    prefetch: Option<Box<Prefetch>>,
    asked: u16,
    /// See [`Recovery::ignored`].
    ignored: u8,
    heard: bool,
    retried: bool,
    /// GETBULK brings nothing here, or silence; the plan remembers it.
    no_bulk: bool,
    complete: bool,
    interruption: Option<ReadInterruption>,
    /// IEEE 1284 ids were asked for.
    named: bool,
    /// Whether the alerts are those that the plan knows, as far as this read has looked.
    same_alerts: Option<bool>,
    /// See [`AlertPolicy::OmitOnce`].
    omits_alerts: bool,
}

impl DeviceRead {
    /// A read over `via`, with what an earlier one learnt, understood with the profiles that ship.
    pub fn new(via: Via, hint: Option<ReadPlan>) -> DeviceRead {
        DeviceRead::with_profiles(via, hint, ProfileSet::default())
    }

    /// Like `new`, with these profiles. Discards what was learnt with other profiles.
    pub fn with_profiles(via: Via, hint: Option<ReadPlan>, profiles: ProfileSet) -> DeviceRead {
        let mut plan = hint.unwrap_or_default();
        plan.check_profiles(&profiles);
        let omits_alerts = plan.alert_policy == AlertPolicy::OmitOnce;
        if omits_alerts {
            plan.alert_policy = AlertPolicy::Read;
        }
        // It may have been a packet that was lost: a read in full tries GETBULK again.
        let no_bulk = plan.no_bulk && !plan.is_expired() || via == Via::SnmpV1;
        let mut read = DeviceRead {
            via,
            planned: !plan.is_expired(),
            plan,
            patched: None,
            answers: SnmpAnswers::with_profiles(profiles),
            undecoded: None,
            phase: Phase::Frequent,
            prefetch: None,
            asked: 0,
            ignored: 0,
            heard: false,
            retried: false,
            no_bulk,
            complete: true,
            interruption: None,
            named: false,
            same_alerts: None,
            omits_alerts,
        };
        if !read.planned {
            read.start_over();
        } else if no_bulk || !read.plan.has_bulk() {
            read.phase = read.get_phase();
        }
        read
    }

    fn alerts_phase(&mut self) -> Phase {
        if self.omits_alerts {
            return self.end_without_alerts();
        }
        Phase::Alerts(Box::new(AlertScan::new(!self.no_bulk, self.via == Via::SnmpV1)))
    }

    /// All else is known: a table that silences the device costs its alerts, not its counters. Alerts that a
    /// planned read knows hold until the device says otherwise.
    fn end_without_alerts(&mut self) -> Phase {
        let skips = !self.planned || self.plan.known_alerts().is_empty();
        self.plan.alert_policy = if skips { AlertPolicy::Skip } else { AlertPolicy::Read };
        Phase::Done
    }

    fn get_phase(&self) -> Phase {
        Phase::FrequentByGet(Box::new(BatchGet::new(
            self.plan.frequent_oids().cloned().collect(),
            GET_WIDTH,
            false,
        )))
    }

    /// The next question, prepared where it was asked before; `None` when the read has finished.
    pub fn poll_question(&mut self) -> Option<AnyRequest> {
        let prepared = if let Phase::Prepared(answered) = self.phase {
            self.plan.occasional_request(answered, GET_WIDTH)
        } else if matches!(self.phase, Phase::Frequent) {
            self.plan.prepared_request()
        } else {
            None
        };
        if let Some(prepared) = prepared.filter(|_| usize::from(self.asked) < MAX_REQUESTS) {
            self.asked += 1;
            return Some(AnyRequest::Prepared(prepared));
        }
        self.poll_request().map(AnyRequest::Plain)
    }

    /// The next question; `None` when the read has finished.
    pub fn poll_request(&mut self) -> Option<SnmpRequest> {
        if let Some(request) = self.prefetch.as_mut().and_then(|prefetch| prefetch.next_request()) {
            self.asked += 1;
            return Some(request);
        }
        // Each pass counts as a request, so `MAX_REQUESTS` ends the loop.
        loop {
            let request = self.phase_request()?;
            if self.is_rereading_counters() {
                return Some(request);
            }
            match self.prefetch.as_mut().and_then(|prefetch| prefetch.answer(&request)) {
                Some(response) => self.handle_response(&response),
                None => return Some(request),
            }
        }
    }

    fn phase_request(&mut self) -> Option<SnmpRequest> {
        loop {
            let request = match &mut self.phase {
                Phase::Frequent => self.plan.bulk_request(),
                Phase::FrequentByGet(fetch) | Phase::Occasional(fetch) | Phase::Counters(fetch) => {
                    fetch.request()
                }
                Phase::Prepared(answered) => {
                    let rest =
                        self.plan.occasional_oids().into_iter().skip(*answered * GET_WIDTH).take(GET_WIDTH);
                    Some(SnmpRequest::Get(rest.collect()))
                }
                Phase::Vendor(fetch) | Phase::Colors(fetch) | Phase::Charsets(fetch) => fetch.request(),
                Phase::Identify(walk) | Phase::Supplies(walk) => walk.request(),
                Phase::Tables(walk) | Phase::Fallbacks(walk) | Phase::Localizations(walk) => walk.request(),
                Phase::Alerts(scan) => scan.request(&self.answers),
                Phase::Recovering(recovering) => Some(recovering.0.request()),
                Phase::Done => return None,
            };
            if request.is_some() && usize::from(self.asked) >= MAX_REQUESTS {
                // The alerts come last, and a part of them is no reason to discard the counters.
                self.complete &= matches!(self.phase, Phase::Alerts(_));
                self.phase = Phase::Done;
                return None;
            }
            if request.is_some() {
                self.asked += 1;
                return request;
            }
            self.advance();
        }
    }

    /// Takes the answer to the last question, or that there is none.
    pub fn handle(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        if matches!(self.phase, Phase::Recovering(_)) {
            return self.handle_recovery(answer);
        }
        if let (Ok(_) | Err(RequestMiss::Silent), Some(prefetch)) = (&answer, &mut self.prefetch)
            && prefetch.handle(answer.as_ref().ok())
        {
            return;
        }
        if let (Ok(_) | Err(RequestMiss::Silent), Phase::Prepared(answered)) = (&answer, &self.phase) {
            // Not as expected: the general way goes on from here.
            let mut fetch =
                BatchGet::new(self.plan.occasional_oids().split_off(*answered * GET_WIDTH), GET_WIDTH, false);
            fetch.request();
            self.phase = Phase::Occasional(Box::new(fetch));
            self.decode();
        }
        match answer {
            Ok(response) if matches!(self.phase, Phase::Frequent) => self.handle_frequent(response),
            Ok(response) => self.handle_response(&response),
            Err(RequestMiss::Refused | RequestMiss::Ignored | RequestMiss::UnknownUser) => self.give_up(),
            Err(RequestMiss::Silent) => self.handle_silence(),
        }
    }

    /// Takes the answer to the last question, which was prepared, where it is just what that expects.
    pub fn handle_expected(&mut self, answer: MatchedVarBinds) {
        let due = self.plan.checks_alerts();
        if matches!(self.phase, Phase::Frequent) {
            self.same_alerts = self.plan.check_watched(&answer);
            let watched = self.plan.watched_positions();
            self.undecoded =
                Some(Box::new(UndecodedResponses { frequent: answer, watched, occasional: Vec::new() }));
        } else if let (Phase::Prepared(answered), Some(heard)) = (&mut self.phase, &mut self.undecoded) {
            heard.occasional.push(answer);
            *answered += 1;
            if self.plan.occasional_request(*answered, GET_WIDTH).is_some() {
                return;
            }
        } else {
            return self.handle(Ok(answer.decode()));
        }
        self.heard = true;
        let Some(heard) = &self.undecoded else { return };
        let thorough = !heard.occasional.is_empty();
        let patched = self.plan.patch_expected(&heard.frequent, &heard.occasional);
        if matches!(patched, PatchOutcome::NeedsThorough)
            && self.plan.occasional_request(0, GET_WIDTH).is_some()
        {
            self.phase = Phase::Prepared(0);
            return;
        }
        self.phase = self.after_patch(patched, due, thorough);
        if !matches!(self.phase, Phase::Done) {
            self.decode();
        }
    }

    /// Decodes what was heard, because more is to be asked beside it; what is read anew asks for all of it again.
    fn decode(&mut self) {
        if let Some(heard) = self.undecoded.take().filter(|_| self.planned) {
            heard.decode_into(&mut self.answers);
        }
    }

    /// What is known now.
    pub fn finish(mut self) -> ReadOutcome {
        if !matches!(self.phase, Phase::Done) {
            self.complete = false;
        }
        if self.planned {
            let subject = self.plan.subject();
            let mut reading = self.patched;
            reading.iter_mut().for_each(|reading| self.plan.add_alert_conditions(reading));
            let fresh = LazyAnswers::new(self.answers, self.undecoded);
            let (plan, complete) = (self.plan, self.complete);
            return ReadOutcome {
                reading,
                profile_failed: plan.ignores_objects,
                plan,
                complete,
                interruption: self.interruption,
                usm_rejection: None,
                subject,
                answers: fresh,
            };
        }
        self.plan.model_hints = None;
        if let Some(prefetch) = self.prefetch.filter(|_| self.complete) {
            prefetch.finish();
        }
        let several = MultiDevice::split_off(&mut self.answers).map(Arc::new);
        let subject = match &several {
            Some(several) if several.is_server() => Arc::default(),
            Some(_) | None => self.answers.subject().clone(),
        };
        let reading = standard::reading(&self.answers, self.via, self.plan.identifying_mac()).map(Box::new);
        let mut plan = match &reading {
            Some(reading) if self.complete => {
                let mut plan = ReadPlan::learn(&self.answers, reading, subject.clone());
                plan.inherit_from(&self.plan, reading);
                plan.multi_device = several;
                plan.ignores_objects = self.ignored > 0;
                plan
            }
            Some(_) | None => self.plan,
        };
        plan.no_bulk = self.no_bulk && self.via != Via::SnmpV1;
        let fresh = LazyAnswers::new(self.answers, None);
        ReadOutcome {
            reading,
            plan,
            complete: self.complete,
            interruption: self.interruption,
            usm_rejection: None,
            profile_failed: self.ignored > 0,
            subject,
            answers: fresh,
        }
    }

    fn handle_response(&mut self, response: &SnmpResponse) {
        self.heard = true;
        match &mut self.phase {
            Phase::FrequentByGet(fetch) | Phase::Occasional(fetch) => {
                fetch.handle(response, &mut self.answers);
                if fetch.missing {
                    self.start_over();
                }
            }
            Phase::Identify(walk) => {
                multi_device::handle_identify(walk, response, &mut self.answers);
                self.prune_walk();
                self.start_prefetch();
            }
            Phase::Supplies(walk)
            | Phase::Tables(walk)
            | Phase::Fallbacks(walk)
            | Phase::Localizations(walk) => {
                walk.handle(response, &mut self.answers);
                self.no_bulk |= !walk.uses_bulk();
            }
            Phase::Alerts(scan) => scan.handle(response, &mut self.answers),
            Phase::Vendor(fetch) | Phase::Colors(fetch) | Phase::Charsets(fetch) | Phase::Counters(fetch) => {
                fetch.handle(response, &mut self.answers)
            }
            Phase::Frequent | Phase::Prepared(_) | Phase::Recovering(_) | Phase::Done => {}
        }
    }

    /// Handles the response to the one GETBULK of a planned read. Falls back to GETs if it holds other OIDs.
    fn handle_frequent(&mut self, response: SnmpResponse) {
        self.heard = true;
        let mut response = response;
        self.same_alerts = self.plan.take_watched(&mut response.varbinds);
        let mut came = response.varbinds.iter();
        let expected =
            |oid: &Oid| came.next().is_some_and(|varbind| varbind.oid == *oid && has_value(&varbind.value));
        if response.error_status != 0 || !self.plan.frequent_oids().all(expected) {
            (self.plan.exact, self.same_alerts) = (true, None);
            self.phase = self.get_phase();
            return;
        }
        let often = self.plan.frequent_oids().count();
        self.answers = SnmpAnswers::with_profiles(self.answers.profiles().clone());
        response.varbinds.iter().take(often).for_each(|varbind| self.answers.insert(varbind));
        self.phase = self.patch(false);
    }

    /// Makes the reading of what a planned read brought; `thorough`: of all that it can ask for.
    fn patch(&mut self, thorough: bool) -> Phase {
        let due = self.plan.checks_alerts();
        let patched = self.plan.patch(&self.answers, thorough);
        self.after_patch(patched, due, thorough)
    }

    /// The phase that follows patching. `due` says whether the alerts were due for a check.
    fn after_patch(&mut self, patched: PatchOutcome, due: bool, thorough: bool) -> Phase {
        match patched {
            PatchOutcome::Reading(reading) => {
                let ails = !reading.conditions.is_empty() || reading.status == Some(Status::Stopped);
                self.patched = Some(reading);
                // As far as they were watched; else when they are due, or something is wrong since the last read.
                let other = match self.same_alerts {
                    Some(same) => !same,
                    None => due || thorough && ails && !self.plan.skips_alerts(),
                };
                if other { self.alerts_phase() } else { Phase::Done }
            }
            PatchOutcome::NeedsThorough => {
                Phase::Occasional(Box::new(BatchGet::new(self.plan.occasional_oids(), GET_WIDTH, false)))
            }
            PatchOutcome::NeedsFullRead => {
                self.start_over();
                std::mem::replace(&mut self.phase, Phase::Done)
            }
        }
    }

    /// A device that was just heard of may choke on GETBULK alone (some never answer a large one), and so may one that did
    /// before: one second chance with GETNEXT. Another with a plan that stays silent from the start is off or asleep.
    fn handle_silence(&mut self) {
        // Before its first answer, a full read has only the values of the probe.
        let was_probed = !self.planned && self.answers.first(&[]).is_some();
        let is_there =
            self.heard || was_probed || self.plan.ignores_objects || self.planned && self.plan.exact;
        let suspect = is_there || self.plan.is_empty() || self.plan.no_bulk;
        let retry = !self.retried && !self.no_bulk && suspect;
        match &mut self.phase {
            Phase::Identify(walk)
            | Phase::Supplies(walk)
            | Phase::Tables(walk)
            | Phase::Fallbacks(walk)
            | Phase::Localizations(walk)
                if retry =>
            {
                walk.disable_bulk();
                self.no_bulk = true;
                self.retried = true;
                self.prune_walk();
            }
            Phase::FrequentByGet(fetch)
            | Phase::Occasional(fetch)
            | Phase::Vendor(fetch)
            | Phase::Colors(fetch)
            | Phase::Counters(fetch)
                if self.heard && fetch.is_long() =>
            {
                fetch.shorten();
            }
            Phase::Alerts(scan) => {
                if !scan.shrink() {
                    self.start_recovery();
                }
            }
            Phase::Frequent | Phase::Prepared(_) | Phase::Recovering(_) => self.give_up(),
            Phase::Done => {}
            _ if is_there => self.start_recovery(),
            _ => self.give_up(),
        }
    }

    fn start_recovery(&mut self) {
        if let Phase::Vendor(fetch) | Phase::Colors(fetch) | Phase::Charsets(fetch) = &mut self.phase {
            fetch.use_get();
        }
        let Some(missed) = self.phase_request() else { return self.give_up() };
        let recovery = match self.is_reading_alerts() {
            true => Recovery::whole(missed),
            false => Recovery::by_name(missed, self.ignored),
        };
        // It would answer the liveness request from earlier responses.
        self.prefetch = None;
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        self.phase = Phase::Recovering(Box::new((recovery, phase)));
    }

    fn handle_recovery(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        let Phase::Recovering(recovering) = &mut self.phase else { return };
        let (recovery, phase) = &mut **recovering;
        let outcome = match &answer {
            Ok(_) | Err(RequestMiss::Silent) => recovery.handle(answer.as_ref().ok()),
            Err(_) => Some(RecoveryOutcome::Silent),
        };
        let Some(outcome) = outcome else { return };
        self.ignored = self.ignored.max(recovery.ignored());
        self.phase = std::mem::replace(phase, Phase::Done);
        if self.planned && self.ignored > 0 {
            // A full read follows, whose plan then keeps to exact GETs.
            self.plan.invalidate();
        }
        match outcome {
            RecoveryOutcome::Answered(response) => self.handle_response(&response),
            RecoveryOutcome::Ignored if self.is_reading_alerts() => self.phase = self.end_without_alerts(),
            RecoveryOutcome::Ignored => {
                self.interruption = (self.ignored > MAX_IGNORED).then_some(ReadInterruption::IgnoredObjects);
                self.give_up();
            }
            RecoveryOutcome::Silent => {
                self.interruption = self.is_reading_alerts().then_some(ReadInterruption::Alerts);
                self.give_up();
            }
        }
    }

    fn give_up(&mut self) {
        if matches!(self.phase, Phase::Vendor(_) | Phase::Colors(_) | Phase::Tables(_)) {
            colorants::forget_unconfirmed(&mut self.answers);
        }
        self.complete = false;
        self.prefetch = None;
        self.phase = Phase::Done;
    }
}
