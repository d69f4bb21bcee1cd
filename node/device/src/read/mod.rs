//! The sans-IO state machine of one SNMP read: which requests to send, in which order, and when to stop.
//!
//! A full read requests identity, counters and the first supplies (one GETBULK), the remaining supplies (one more,
//! sized by their number as known by then), the vendor's objects (one or two GETs), and whatever is still missing.
//! OIDs take most of the bytes, so the supplies table is requested by a single OID, and values from the probe are not
//! requested again. The result includes a [`ReadPlan`]. The next read requests only the instances that may change, and
//! starts over in full if one of them is gone or the device turns out to be a different one.
//!
//! `full` has the phases of a full read, and `wanted` the objects of each. `walk`, `get` and `alert_scan` build the
//! requests, `answers` stores the values, `driver` runs a read over the network, and `usm_lockout` keeps SNMPv3 users
//! from being locked out.
//!
//! Invariant: an unanswered request never makes an object absent. Either it is repeated in another form, or `recovery`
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

/// Limit on the requests of one read. 4 to 6 are usual. GETNEXT over 14 supplies takes about 30, and over a vendor's
/// table of counters up to `MAX_TABLE_ROWS` more. At the limit, the read ends with what it has and is incomplete.
pub const MAX_REQUESTS: usize = 384;

/// Instances in one GET. At about 30 bytes each on the wire, 40 fit an Ethernet frame of 1,500.
pub(crate) const GET_WIDTH: usize = 40;
/// Maximum number of supply cells in one response: at about 24 bytes each they fill an Ethernet frame of
/// 1,500.
pub(crate) const MAX_CELLS: u8 = 50;

/// Why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestMiss {
    /// No response arrived, retries included.
    Silent,
    /// The device or the network refused: wrong credential, ICMP unreachable.
    Refused,
    /// The device is reachable, but does not answer the SNMPv3 user ([`quire_snmp::SnmpError::Ignored`]).
    Ignored,
    /// The device does not know the SNMPv3 user: an administrator deleted it, or the device is starting.
    UnknownUser,
}

/// The result of a read.
#[derive(Clone, Debug)]
pub struct ReadOutcome {
    /// `None` if the device is not a printer or, in an incomplete read, did not answer at all. Boxed, because a
    /// reading task reserves space for its result from the start.
    pub reading: Option<Box<Reading>>,
    /// For the next read.
    pub plan: ReadPlan,
    /// False if the device stopped answering, a script timed out, or [`MAX_REQUESTS`] was reached. Only the identity
    /// in the reading may then be used, and the plan must not be kept.
    pub complete: bool,
    /// What interrupted the read, if more is known than that SNMP timed out. In a complete read: why a profile was
    /// skipped.
    pub interruption: Option<ReadInterruption>,
    /// Why a device that is known to be reachable rejected the SNMPv3 user.
    pub usm_rejection: Option<RequestMiss>,
    /// A profile failed, or the device ignores a request: values are missing, or come from another source than usual.
    pub profile_failed: bool,
    /// The device's identity, for the match rules of profiles.
    pub(crate) subject: Arc<MatchSubject>,
    /// The values received in this read, for the profile scripts that run next.
    pub(crate) answers: LazyAnswers,
}

/// The step that a read is in. Large payloads are boxed, because very many reads wait in the first phase.
#[derive(Debug)]
enum Phase {
    /// The frequent instances, in one GETBULK.
    Frequent,
    /// The frequent instances, by exact GETs.
    FrequentByGet(Box<BatchGet>),
    Occasional(Box<BatchGet>),
    /// The occasional instances, by prepared requests. Holds the number of requests that have been answered.
    Prepared(usize),
    Identify(Box<Walk>),
    Supplies(Box<Walk>),
    Vendor(Box<BatchGet>),
    Colors(Box<BatchGet>),
    Tables(Box<Walk>),
    Fallbacks(Box<Walk>),
    /// The current localizations and the first character set, if a text needs them.
    Localizations(Box<Walk>),
    Charsets(Box<BatchGet>),
    /// See [`standard::counters_to_reread`].
    Counters(Box<BatchGet>),
    /// The rows of prtAlertTable, if there are any.
    Alerts(Box<AlertScan>),
    Recovering(Box<SuspendedPhase>),
    Done,
}

/// A phase whose last request timed out, and the recovery of that request.
#[derive(Debug)]
struct SuspendedPhase {
    recovery: Recovery,
    phase: Phase,
}

/// One read in progress.
#[derive(Debug)]
pub struct DeviceRead {
    via: Via,
    plan: ReadPlan,
    /// The read follows the plan, and has not started over.
    planned: bool,
    /// The last reading, patched with the values of this planned read.
    patched: Option<Box<Reading>>,
    answers: SnmpAnswers,
    undecoded: Option<Box<UndecodedResponses>>,
    phase: Phase,
    prefetch: Option<Box<Prefetch>>,
    request_count: u16,
    /// See [`Recovery::ignored`].
    ignored: u8,
    /// The device has answered at least one request.
    has_response: bool,
    retried_without_bulk: bool,
    /// GETBULK returns nothing or times out on this device. The plan remembers this.
    no_bulk: bool,
    complete: bool,
    interruption: Option<ReadInterruption>,
    /// The identification walk includes the IEEE 1284 ids.
    requested_device_ids: bool,
    /// Whether the alerts are still those that the plan knows. `None` if this read has not checked.
    alerts_unchanged: Option<bool>,
    /// See [`AlertPolicy::OmitOnce`].
    omits_alerts: bool,
}

impl DeviceRead {
    /// Starts a read over `via` with the built-in profiles, and with the plan from an earlier read if there is one.
    pub fn new(via: Via, last_plan: Option<ReadPlan>) -> DeviceRead {
        DeviceRead::with_profiles(via, last_plan, ProfileSet::default())
    }

    /// Like `new`, with these profiles. Discards what was learnt with other profiles.
    pub fn with_profiles(via: Via, last_plan: Option<ReadPlan>, profiles: ProfileSet) -> DeviceRead {
        let mut plan = last_plan.unwrap_or_default();
        plan.check_profiles(&profiles);
        let omits_alerts = plan.alert_policy == AlertPolicy::OmitOnce;
        if omits_alerts {
            plan.alert_policy = AlertPolicy::Read;
        }

        // The cause may have been a lost packet, so a full read tries GETBULK again.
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
            request_count: 0,
            ignored: 0,
            has_response: false,
            retried_without_bulk: false,
            no_bulk,
            complete: true,
            interruption: None,
            requested_device_ids: false,
            alerts_unchanged: None,
            omits_alerts,
        };

        if !read.planned {
            read.start_over();
        } else if no_bulk || !read.plan.has_bulk() {
            read.phase = read.frequent_by_get_phase();
        }
        read
    }

    fn alerts_phase(&mut self) -> Phase {
        if self.omits_alerts {
            return self.end_without_alerts();
        }
        Phase::Alerts(Box::new(AlertScan::new(!self.no_bulk, self.via == Via::SnmpV1)))
    }

    /// Ends a read that has everything but the alerts. A table that makes the device stop answering thus costs its
    /// alerts, not its counters. Alerts that a planned read already knows remain until the device reports otherwise.
    fn end_without_alerts(&mut self) -> Phase {
        let skips = !self.planned || self.plan.known_alerts().is_empty();
        self.plan.alert_policy = if skips { AlertPolicy::Skip } else { AlertPolicy::Read };
        Phase::Done
    }

    fn frequent_by_get_phase(&self) -> Phase {
        let oids = self.plan.frequent_oids().cloned().collect();
        Phase::FrequentByGet(Box::new(BatchGet::new(oids, GET_WIDTH, false)))
    }

    /// Like [`DeviceRead::poll_request`], but returns the plan's already encoded request if there is one.
    pub fn poll_any_request(&mut self) -> Option<AnyRequest> {
        let prepared = if let Phase::Prepared(answered) = self.phase {
            self.plan.occasional_request(answered, GET_WIDTH)
        } else if matches!(self.phase, Phase::Frequent) {
            self.plan.prepared_request()
        } else {
            None
        };

        if let Some(prepared) = prepared
            && usize::from(self.request_count) < MAX_REQUESTS
        {
            self.request_count += 1;
            return Some(AnyRequest::Prepared(prepared));
        }
        self.poll_request().map(AnyRequest::Plain)
    }

    /// The next request, or `None` when the read has finished.
    pub fn poll_request(&mut self) -> Option<SnmpRequest> {
        if let Some(request) = self.prefetch.as_mut().and_then(|prefetch| prefetch.next_request()) {
            self.request_count += 1;
            return Some(request);
        }

        // Handle the requests that the prefetched responses answer. Each counts towards `MAX_REQUESTS`, which ends the
        // loop.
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

    /// The current phase's next request. Advances through the phases that have none left.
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
                Phase::Recovering(suspended) => Some(suspended.recovery.request()),
                Phase::Done => return None,
            };
            let Some(request) = request else {
                self.advance();
                continue;
            };

            if usize::from(self.request_count) >= MAX_REQUESTS {
                // The alerts come last, and incomplete alerts are no reason to discard the counters.
                self.complete &= matches!(self.phase, Phase::Alerts(_));
                self.phase = Phase::Done;
                return None;
            }

            self.request_count += 1;
            return Some(request);
        }
    }

    /// Handles the response to the last request, or the reason why there is none.
    pub fn handle(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        if matches!(self.phase, Phase::Recovering(_)) {
            return self.handle_recovery(answer);
        }

        let is_response_or_timeout = matches!(answer, Ok(_) | Err(RequestMiss::Silent));
        if is_response_or_timeout
            && let Some(prefetch) = &mut self.prefetch
            && prefetch.handle(answer.as_ref().ok())
        {
            return;
        }

        if is_response_or_timeout && let Phase::Prepared(answered) = self.phase {
            // The prepared request did not get the expected response, so the general path continues from here.
            let remaining = self.plan.occasional_oids().split_off(answered * GET_WIDTH);
            let mut fetch = BatchGet::new(remaining, GET_WIDTH, false);
            // The batch must know the request that `answer` belongs to.
            fetch.request();
            self.phase = Phase::Occasional(Box::new(fetch));
            self.decode_responses();
        }

        match answer {
            Ok(response) if matches!(self.phase, Phase::Frequent) => self.handle_frequent(response),
            Ok(response) => self.handle_response(&response),
            Err(RequestMiss::Refused | RequestMiss::Ignored | RequestMiss::UnknownUser) => self.give_up(),
            Err(RequestMiss::Silent) => self.handle_silence(),
        }
    }

    /// Handles a response to a prepared request that holds exactly the expected OIDs. This is the fast path.
    pub fn handle_expected(&mut self, answer: MatchedVarBinds) {
        let alerts_due = self.plan.checks_alerts();
        if matches!(self.phase, Phase::Frequent) {
            self.alerts_unchanged = self.plan.check_watched(&answer);
            let watched = self.plan.watched_positions();
            self.undecoded =
                Some(Box::new(UndecodedResponses { frequent: answer, watched, occasional: Vec::new() }));
        } else if let Phase::Prepared(answered) = &mut self.phase
            && let Some(responses) = &mut self.undecoded
        {
            responses.occasional.push(answer);
            *answered += 1;
            if self.plan.occasional_request(*answered, GET_WIDTH).is_some() {
                return;
            }
        } else {
            return self.handle(Ok(answer.decode()));
        }
        self.has_response = true;

        let Some(responses) = &self.undecoded else { return };
        let thorough = !responses.occasional.is_empty();
        let outcome = self.plan.patch_expected(&responses.frequent, &responses.occasional);
        if matches!(outcome, PatchOutcome::NeedsThorough)
            && self.plan.occasional_request(0, GET_WIDTH).is_some()
        {
            self.phase = Phase::Prepared(0);
            return;
        }

        self.phase = self.after_patch(outcome, alerts_due, thorough);
        if !matches!(self.phase, Phase::Done) {
            self.decode_responses();
        }
    }

    /// Moves the undecoded responses into `answers`, because more values are about to join them. A read that has started
    /// over drops them, since it requests everything again.
    fn decode_responses(&mut self) {
        if let Some(responses) = self.undecoded.take()
            && self.planned
        {
            responses.decode_into(&mut self.answers);
        }
    }

    /// Ends the read with the values received so far.
    pub fn finish(mut self) -> ReadOutcome {
        if !matches!(self.phase, Phase::Done) {
            self.complete = false;
        }

        if self.planned { self.finish_planned() } else { self.finish_full() }
    }

    fn finish_planned(self) -> ReadOutcome {
        let subject = self.plan.subject();
        let mut reading = self.patched;
        if let Some(reading) = &mut reading {
            self.plan.add_alert_conditions(reading);
        }

        ReadOutcome {
            reading,
            profile_failed: self.plan.ignores_objects,
            plan: self.plan,
            complete: self.complete,
            interruption: self.interruption,
            usm_rejection: None,
            subject,
            answers: LazyAnswers::new(self.answers, self.undecoded),
        }
    }

    /// Builds the reading from the answers and, if the read is complete, learns a new plan from it.
    fn finish_full(mut self) -> ReadOutcome {
        self.plan.model_hints = None;
        if let Some(prefetch) = self.prefetch.take()
            && self.complete
        {
            prefetch.finish();
        }

        let devices = MultiDevice::split_off(&mut self.answers).map(Arc::new);
        let subject = match &devices {
            Some(devices) if devices.is_server() => Arc::default(),
            Some(_) | None => self.answers.subject().clone(),
        };
        let reading = standard::reading(&self.answers, self.via, self.plan.identifying_mac()).map(Box::new);

        let mut plan = match &reading {
            Some(reading) if self.complete => {
                let mut plan = ReadPlan::learn(&self.answers, reading, subject.clone());
                plan.inherit_from(&self.plan, reading);
                plan.multi_device = devices;
                plan.ignores_objects = self.ignored > 0;
                plan
            }
            Some(_) | None => self.plan,
        };
        plan.no_bulk = self.no_bulk && self.via != Via::SnmpV1;

        ReadOutcome {
            reading,
            plan,
            complete: self.complete,
            interruption: self.interruption,
            usm_rejection: None,
            profile_failed: self.ignored > 0,
            subject,
            answers: LazyAnswers::new(self.answers, None),
        }
    }

    fn handle_response(&mut self, response: &SnmpResponse) {
        self.has_response = true;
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
    fn handle_frequent(&mut self, mut response: SnmpResponse) {
        self.has_response = true;
        self.alerts_unchanged = self.plan.take_watched(&mut response.varbinds);

        let mut received = response.varbinds.iter();
        let is_next = |oid: &Oid| {
            received.next().is_some_and(|varbind| varbind.oid == *oid && has_value(&varbind.value))
        };
        if response.error_status != 0 || !self.plan.frequent_oids().all(is_next) {
            self.plan.uses_exact_gets = true;
            self.alerts_unchanged = None;
            self.phase = self.frequent_by_get_phase();
            return;
        }

        let frequent_count = self.plan.frequent_oids().count();
        self.answers = SnmpAnswers::with_profiles(self.answers.profiles().clone());
        for varbind in response.varbinds.iter().take(frequent_count) {
            self.answers.insert(varbind);
        }
        self.phase = self.patch(false);
    }

    /// Patches the last reading with the values of a planned read, and returns the next phase. `thorough` says whether
    /// they include the occasional instances.
    fn patch(&mut self, thorough: bool) -> Phase {
        let alerts_due = self.plan.checks_alerts();
        let outcome = self.plan.patch(&self.answers, thorough);
        self.after_patch(outcome, alerts_due, thorough)
    }

    /// The phase that follows patching. `alerts_due` says whether the alerts were due for a check.
    fn after_patch(&mut self, outcome: PatchOutcome, alerts_due: bool, thorough: bool) -> Phase {
        match outcome {
            PatchOutcome::Reading(reading) => {
                let has_problem = !reading.conditions.is_empty() || reading.status == Some(Status::Stopped);
                self.patched = Some(reading);

                // Watched alerts are read if they changed. Others are read if they are due, or if a thorough read finds
                // a problem.
                let reads_alerts = match self.alerts_unchanged {
                    Some(unchanged) => !unchanged,
                    None => alerts_due || thorough && has_problem && !self.plan.skips_alerts(),
                };
                if reads_alerts { self.alerts_phase() } else { Phase::Done }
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

    /// Handles a timeout.
    ///
    /// A device that has just answered may fail on GETBULK alone (some never answer a large one), and so may one that
    /// failed on it before. These get one retry with GETNEXT. Any other device that has a plan and is silent from the
    /// start is off or asleep.
    fn handle_silence(&mut self) {
        // Before its first response, a full read has only the values of the probe.
        let was_probed = !self.planned && self.answers.first(&[]).is_some();
        let is_reachable = self.has_response
            || was_probed
            || self.plan.ignores_objects
            || self.planned && self.plan.uses_exact_gets;
        let may_fail_on_bulk = is_reachable || self.plan.is_empty() || self.plan.no_bulk;
        let retry = !self.retried_without_bulk && !self.no_bulk && may_fail_on_bulk;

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
                self.retried_without_bulk = true;
                self.prune_walk();
            }
            Phase::FrequentByGet(fetch)
            | Phase::Occasional(fetch)
            | Phase::Vendor(fetch)
            | Phase::Colors(fetch)
            | Phase::Counters(fetch)
                if self.has_response && fetch.is_long() =>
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
            _ if is_reachable => self.start_recovery(),
            // An unknown device may ignore only an object of the first request, such as sysDescr. Its SNMPv1 probe leaves no
            // values if it lacks one of the probed objects.
            _ if self.via == Via::SnmpV1 && self.plan.is_empty() => self.start_recovery(),
            _ => self.give_up(),
        }
    }

    fn start_recovery(&mut self) {
        if let Phase::Vendor(fetch) | Phase::Colors(fetch) | Phase::Charsets(fetch) = &mut self.phase {
            fetch.use_get();
        }
        let Some(missed) = self.phase_request() else { return self.give_up() };
        let recovery = if self.is_reading_alerts() {
            Recovery::whole(missed)
        } else {
            Recovery::by_name(missed, self.ignored)
        };

        // The prefetch would answer the liveness request from earlier responses.
        self.prefetch = None;
        let phase = std::mem::replace(&mut self.phase, Phase::Done);
        self.phase = Phase::Recovering(Box::new(SuspendedPhase { recovery, phase }));
    }

    fn handle_recovery(&mut self, answer: Result<SnmpResponse, RequestMiss>) {
        let Phase::Recovering(suspended) = &mut self.phase else { return };
        let SuspendedPhase { recovery, phase } = &mut **suspended;
        let outcome = match &answer {
            Ok(_) | Err(RequestMiss::Silent) => recovery.handle(answer.as_ref().ok()),
            Err(_) => Some(RecoveryOutcome::Silent),
        };
        let Some(outcome) = outcome else { return };

        self.ignored = self.ignored.max(recovery.ignored());
        self.phase = std::mem::replace(phase, Phase::Done);
        if self.planned && self.ignored > 0 {
            // A full read follows, whose plan then uses exact GETs.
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
