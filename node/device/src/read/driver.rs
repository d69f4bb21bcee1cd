//! Async drivers that run a [`DeviceRead`] or a [`RouterRead`] over the SNMP engine.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::Either;
use quire_coordinator::discovery::routers::RouterView;
use quire_proto::reading::{Reading, Via};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpAnswer, SnmpError, Sweep, SweepEvent};
use tokio::sync::mpsc;

use super::answers::SnmpAnswers;
use super::recovery::{Recovery, RecoveryOutcome, liveness_request};
use super::usm_lockout::is_definite_refusal;
use crate::mib::{brand, multi_device, oids};
use crate::read_plan::AlertPolicy;
use crate::script::ProfileSet;
use crate::web::merge;
use crate::{
    DeviceRead, LockoutGuard, MAX_REQUESTS, ReadOutcome, ReadPlan, RequestMiss, RouterRead, UsmRound,
};

/// The protocol version that a credential uses.
pub fn protocol_of(credential: &Credential) -> Via {
    match credential {
        Credential::V1(_) => Via::SnmpV1,
        Credential::V2c(_) => Via::SnmpV2c,
        Credential::V3(_) => Via::SnmpV3,
    }
}

/// Reads one device with these profiles, and with the plan from an earlier read if there is one. If a JetDirect card
/// shows no printer to an SNMPv3 user, its own context is read too, and from then on both are.
///
/// Very many reads may run at a time, so a waiting one holds a [`DeviceRead`] and little more.
pub fn read<'a>(
    snmp: &'a Snmp,
    peer: SocketAddr,
    credential: &'a Arc<Credential>,
    plan: Option<ReadPlan>,
    retry_policy: RetryPolicy,
    profiles: ProfileSet,
) -> impl Future<Output = ReadOutcome> + Send + use<'a> {
    if protocol_of(credential) == Via::SnmpV3 {
        return Either::Right(Box::pin(read_contexts(snmp, peer, credential, plan, retry_policy, profiles)));
    }
    Either::Left(read_context(snmp, peer, credential, plan, retry_policy, profiles))
}

/// Reads the context that the credential names. This is a single future, because a nested one would store the address
/// and the other arguments a second time.
fn read_context<'a>(
    snmp: &'a Snmp,
    peer: SocketAddr,
    credential: &'a Arc<Credential>,
    plan: Option<ReadPlan>,
    retry_policy: RetryPolicy,
    profiles: ProfileSet,
) -> impl Future<Output = ReadOutcome> + Send + use<'a> {
    let mut read = DeviceRead::with_profiles(protocol_of(credential), plan, profiles);
    async move {
        let mut engine_id = None;
        loop {
            // `while let` would keep space for the request in the future until the response arrives.
            let Some(request) = read.poll_any_request() else { return finish(read, engine_id) };
            let answer = snmp.request(peer, credential, request, retry_policy).await;
            let rejection = answer.as_ref().err().and_then(usm_rejection);
            engine_id = handle_answer(&mut read, answer).or(engine_id);
            if rejection.is_some() {
                return ReadOutcome { usm_rejection: rejection, ..finish(read, engine_id) };
            }
        }
    }
}

/// Passes an answer to the read, and returns its snmpEngineID if it has one.
fn handle_answer(read: &mut DeviceRead, answer: Result<SnmpAnswer, SnmpError>) -> Option<Vec<u8>> {
    match answer {
        Err(failure) => {
            read.handle(Err(to_request_miss(failure)));
            None
        }
        Ok(answer) => {
            match answer.expected {
                Some(expected) => read.handle_expected(expected),
                None => read.handle(Ok(answer.response)),
            }
            answer.engine_id.map(|id| id.to_vec())
        }
    }
}

/// Reads the default context, and also a JetDirect card's context if the printer is or may be behind it.
async fn read_contexts(
    snmp: &Snmp,
    peer: SocketAddr,
    credential: &Arc<Credential>,
    plan: Option<ReadPlan>,
    retry_policy: RetryPolicy,
    profiles: ProfileSet,
) -> ReadOutcome {
    let omits_alerts = plan.as_ref().is_some_and(|plan| plan.alert_policy == AlertPolicy::OmitOnce);
    let with_alert_policy = |plan: Option<ReadPlan>| {
        let mut plan = plan.unwrap_or_default();
        if omits_alerts {
            plan.alert_policy = AlertPolicy::OmitOnce;
        }
        Some(plan)
    };

    let (card_plan, printer_plan) = split_plans(plan);
    let card =
        read_context(snmp, peer, credential, with_alert_policy(card_plan), retry_policy, profiles.clone())
            .await;
    let is_known = printer_plan.is_some();
    let reads_printer = if is_known { card.complete } else { hides_a_printer(&card) };
    if !reads_printer {
        return card;
    }

    let Some(printer_credential) = credential.with_jetdirect_context() else { return card };
    let printer_plan = with_alert_policy(printer_plan);
    let mut printer =
        read_context(snmp, peer, &printer_credential, printer_plan, retry_policy, profiles.clone()).await;

    // A card may ignore a context that it lacks. That is assumed only if it does so twice, and answers a liveness
    // request after each time.
    for is_last in [false, true] {
        if is_known || printer.complete || printer.reading.is_some() || printer.usm_rejection.is_some() {
            break;
        }
        if let Err(failure) = snmp.request(peer, credential, liveness_request(), retry_policy).await {
            return ReadOutcome { complete: false, usm_rejection: usm_rejection(&failure), ..card };
        }
        if !is_last {
            printer =
                read_context(snmp, peer, &printer_credential, None, retry_policy, profiles.clone()).await;
        }
    }

    merge_contexts(card, printer, is_known)
}

/// The plan for the default context, and the plan for the printer in the JetDirect context if one was found.
fn split_plans(mut plan: Option<ReadPlan>) -> (Option<ReadPlan>, Option<ReadPlan>) {
    let card = plan.as_mut().and_then(|plan| plan.card.take());
    if card.is_some() { (card, plan) } else { (plan, None) }
}

/// Merges the reads of both contexts: the printer's values take precedence, and the card's fill the gaps. Returns the
/// card's read alone if the other context adds nothing. If a printer `is_known` to be there, or began to answer, and
/// its read fails, the result is incomplete.
fn merge_contexts(card: ReadOutcome, mut printer: ReadOutcome, is_known: bool) -> ReadOutcome {
    let uses_printer =
        if printer.complete { reports_more(&printer, &card) } else { is_known || printer.reading.is_some() };
    if !uses_printer {
        return card;
    }

    if let Some(reading) = &mut printer.reading
        && let Some(of_card) = &card.reading
    {
        if reading.facts.sys_object_id.is_none() {
            printer.subject = card.subject;
        }
        merge::fill_from(reading, of_card);
    }
    printer.profile_failed |= card.profile_failed;
    printer.plan.card = Some(card.plan);
    printer
}

/// True if `one` has a total or supplies that `other` lacks.
fn reports_more(one: &ReadOutcome, other: &ReadOutcome) -> bool {
    let has_supplies =
        |outcome: &ReadOutcome| outcome.reading.as_ref().is_some_and(|reading| !reading.supplies.is_empty());
    has_total(one) && !has_total(other) || has_supplies(one) && !has_supplies(other)
}

fn has_total(outcome: &ReadOutcome) -> bool {
    outcome.reading.as_ref().is_some_and(|reading| reading.counters.total.is_some())
}

/// The credential for the SNMP context in which this plan's device was found.
pub(crate) fn credential_for_context(credential: &Arc<Credential>, plan: &ReadPlan) -> Arc<Credential> {
    let of_printer = if plan.card.is_some() { credential.with_jetdirect_context() } else { None };
    of_printer.unwrap_or_else(|| Arc::clone(credential))
}

/// True for a JetDirect card that answered but reported no counter.
fn hides_a_printer(outcome: &ReadOutcome) -> bool {
    outcome.complete && !has_total(outcome) && brand::is_jetdirect(&outcome.answers.decode())
}

fn finish(read: DeviceRead, engine_id: Option<Vec<u8>>) -> ReadOutcome {
    let mut outcome = read.finish();
    // The facts are copy-on-write, so a needless write would copy them for this reading.
    if let Some(reading) = &mut outcome.reading
        && reading.facts.engine_id != engine_id
    {
        reading.facts.engine_id = engine_id;
    }
    outcome
}

/// Reads an additional printer of a responder by its hrDeviceIndex ([`ReadPlan::additional_indices`]). Returns `None`
/// if it is no longer there.
pub async fn read_additional(
    snmp: &Snmp,
    peer: SocketAddr,
    index: u32,
    credential: &Arc<Credential>,
    retry_policy: RetryPolicy,
    profiles: ProfileSet,
) -> Result<Option<Reading>, RequestMiss> {
    let via = protocol_of(credential);
    let mut walk = multi_device::additional_walk(index, via != Via::SnmpV1);
    let mut answers = SnmpAnswers::with_profiles(profiles);
    let mut engine_id = None;
    let mut ignored = 0;
    let mut has_response = false;
    let mut recovery: Option<Recovery> = None;

    for _ in 0..MAX_REQUESTS {
        let Some(request) = recovery.as_ref().map(Recovery::request).or_else(|| walk.request()) else {
            return Ok(multi_device::reading(answers, index, via, engine_id));
        };

        let response = match snmp.request(peer, credential, request.clone(), retry_policy).await {
            Ok(answer) => {
                engine_id = answer.engine_id.map(|id| id.to_vec());
                has_response = true;
                Some(answer.response)
            }
            Err(failure) => match to_request_miss(failure) {
                RequestMiss::Silent => None,
                miss => return Err(miss),
            },
        };

        match (&mut recovery, response) {
            (Some(running), response) => match running.handle(response.as_ref()) {
                Some(RecoveryOutcome::Answered(response)) => {
                    walk.handle(&response, &mut answers);
                    ignored = running.ignored();
                    recovery = None;
                }
                Some(RecoveryOutcome::Ignored | RecoveryOutcome::Silent) => break,
                None => {}
            },
            (None, Some(response)) => walk.handle(&response, &mut answers),
            // Some devices ignore only GETBULK.
            (None, None) if walk.uses_bulk() => walk.disable_bulk(),
            (None, None) if has_response => recovery = Some(Recovery::by_name(request, ignored)),
            (None, None) => break,
        }
    }
    Err(RequestMiss::Silent)
}

/// The result of querying a router.
#[derive(Clone, Debug)]
pub enum RouterOutcome {
    View(RouterView),
    /// No credential was accepted. Holds the user and the reason of the most informative refusal.
    Refused(String, String),
    /// The router did not answer.
    Silent,
    /// The router is reachable and needs an SNMPv3 user, but none was tried, for this reason.
    NotTried(UsmPermission),
}

/// Whether SNMPv3 users may be tried now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UsmPermission {
    Granted,
    /// Another node has tried them.
    AlreadyTried,
    /// It cannot be decided at the moment.
    Undecided,
}

/// What a router answers without an SNMPv3 user.
#[derive(Default)]
struct RouterProbe {
    accepted: Option<Arc<Credential>>,
    /// snmpEngineID, if the router has an SNMPv3 engine.
    engine_id: Option<Bytes>,
}

impl RouterProbe {
    async fn collect(mut events: mpsc::Receiver<SweepEvent>) -> RouterProbe {
        let mut found = RouterProbe::default();
        while let Some(event) = events.recv().await {
            match event {
                SweepEvent::Answered { credential, .. } => found.accepted = Some(credential),
                SweepEvent::NeedsCredentials { engine_id, .. } => found.engine_id = Some(engine_id),
                SweepEvent::Progress { .. } | SweepEvent::Done(_) => {}
            }
        }
        found
    }
}

/// Reads a router's tables with the credential that [`find_router_credential`] finds.
pub async fn read_router(
    snmp: &Snmp,
    peer: SocketAddr,
    credentials: &[Arc<Credential>],
    guard: &LockoutGuard,
    round: UsmRound,
    permission: impl Future<Output = UsmPermission>,
) -> RouterOutcome {
    match find_router_credential(snmp, peer, credentials, guard, round, permission).await {
        Ok(credential) => read_router_with(snmp, peer, &credential).await,
        Err(outcome) => *outcome,
    }
}

/// The first credential that a router accepts. Routers lock users out too, so each SNMPv3 user is tried only once per
/// engine and round, and only if `permission` is granted.
pub async fn find_router_credential(
    snmp: &Snmp,
    peer: SocketAddr,
    credentials: &[Arc<Credential>],
    guard: &LockoutGuard,
    round: UsmRound,
    permission: impl Future<Output = UsmPermission>,
) -> Result<Arc<Credential>, Box<RouterOutcome>> {
    let probe = RouterProbe::collect(snmp.sweep(Sweep {
        peers: Box::new(std::iter::once(peer)),
        credentials: credentials.to_vec(),
        oids: vec![oids::scalar(oids::SYS_OBJECT_ID)],
    }));
    let RouterProbe { accepted, engine_id } = probe.await;
    if let Some(credential) = accepted {
        return Ok(credential);
    }

    let users: Vec<_> =
        credentials.iter().filter(|credential| matches!(***credential, Credential::V3(_))).cloned().collect();
    let Some(engine_id) = engine_id.filter(|_| !users.is_empty()) else {
        return Err(RouterOutcome::Silent.into());
    };
    let permission = permission.await;
    if permission != UsmPermission::Granted {
        return Err(RouterOutcome::NotTried(permission).into());
    }

    let login = guard.try_users(snmp, round, peer, &engine_id, &users).await;
    if let Some((credential, _)) = login.accepted {
        return Ok(credential);
    }

    match login.refused.into_iter().max_by(|(_, one), (_, other)| one.cmp(other)) {
        Some((user, reason)) => Err(RouterOutcome::Refused(user, reason.to_string()).into()),
        None => Err(RouterOutcome::Silent.into()),
    }
}

/// Reads a router's tables with a credential that it has accepted.
pub async fn read_router_with(snmp: &Snmp, peer: SocketAddr, credential: &Arc<Credential>) -> RouterOutcome {
    let mut read = RouterRead::new(protocol_of(credential) != Via::SnmpV1);
    while let Some(request) = read.poll_request() {
        let answer = snmp.request(peer, credential, request, RetryPolicy::Normal).await;
        read.handle(answer.map(|answer| answer.response).map_err(to_request_miss));
    }

    if read.is_truncated() {
        tracing::info!(router = %peer.ip(), "the router's tables were read only in part, so networks may be missing; add those in the \
             settings");
    }
    read.finish().map_or(RouterOutcome::Silent, RouterOutcome::View)
}

/// Why a device that is known to be reachable rejected an SNMPv3 user, if that is what the failure means. The caller
/// must then send no more requests, because devices lock out a user whose password is wrong.
pub fn usm_rejection(failure: &SnmpError) -> Option<RequestMiss> {
    match failure {
        SnmpError::Ignored => Some(RequestMiss::Ignored),
        SnmpError::UnknownUser => Some(RequestMiss::UnknownUser),
        failure => is_definite_refusal(failure).then_some(RequestMiss::Refused),
    }
}

pub(crate) fn to_request_miss(failure: SnmpError) -> RequestMiss {
    match failure {
        SnmpError::Ignored => RequestMiss::Ignored,
        SnmpError::UnknownUser => RequestMiss::UnknownUser,
        SnmpError::Timeout
        | SnmpError::Unreachable
        | SnmpError::Busy
        | SnmpError::Closed
        | SnmpError::UnknownContext
        | SnmpError::Malformed => RequestMiss::Silent,
        SnmpError::WrongDigest
        | SnmpError::NotInTimeWindow
        | SnmpError::Decryption
        | SnmpError::Extension(_)
        | SnmpError::UnsupportedLevel
        | SnmpError::NeedsCredentials { .. } => RequestMiss::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::responder::MemoryResponder;
    use crate::tests::recordings;
    use quire_snmp::{JETDIRECT, SnmpOptions, UsmConfig};

    const CARD: &str = "\
1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT,JETDIRECT,JD128
1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1
1.3.6.1.2.1.1.5.0|4|frontdesk
1.3.6.1.2.1.1.6.0|4|Hall 2
1.3.6.1.2.1.2.2.1.3.1|2|6
1.3.6.1.2.1.2.2.1.6.1|4x|001ba90ba752
1.3.6.1.2.1.2.2.1.8.1|2|1
";
    const TOTAL: &str = "1.3.6.1.2.1.43.10.2.1.4.1.1|65|4711\n";
    const SUPPLY: &str = "\
1.3.6.1.2.1.43.11.1.1.5.1.1|2|3
1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Cartridge
1.3.6.1.2.1.43.11.1.1.8.1.1|2|100
1.3.6.1.2.1.43.11.1.1.9.1.1|2|61
";

    /// Simulates [`read_contexts`] for a device with these two contexts.
    fn read_both(card: &MemoryResponder, printer: &MemoryResponder, plan: Option<ReadPlan>) -> ReadOutcome {
        let (card_plan, printer_plan) = split_plans(plan);
        let is_known = printer_plan.is_some();

        let card = card.read(Via::SnmpV3, card_plan).0;
        let printer = printer.read(Via::SnmpV3, printer_plan).0;
        assert!(is_known || hides_a_printer(&card));
        merge_contexts(card, printer, is_known)
    }

    #[test]
    fn jetdirect_card_and_printer_contexts_are_merged_on_every_read() {
        let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
        let card = MemoryResponder::parse(CARD);

        for (objects, total, supplies) in [(TOTAL, Some(4711), 0), (SUPPLY, None, 1)] {
            let printer = MemoryResponder::parse(objects);
            let first = read_both(&card, &printer, None);
            let reading = first.reading.clone().unwrap();
            assert_eq!((reading.counters.total, reading.supplies.len()), (total, supplies));
            let facts = &reading.facts;
            assert_eq!(
                (facts.name.as_deref(), facts.location.as_deref()),
                (Some("frontdesk"), Some("Hall 2"))
            );
            assert!(facts.mac.is_some() && facts.sys_object_id.is_some() && first.subject.family() == "hp");

            let credential = credential_for_context(&user, &first.plan);
            assert!(matches!(&*credential, Credential::V3(user) if user.context() == JETDIRECT));

            let second = read_both(&card, &printer, Some(first.plan));
            assert_eq!(second.reading, Some(reading));
            assert!(second.plan.card.is_some());
        }

        let same = read_both(&card, &card, None);
        assert!(same.plan.card.is_none() && Arc::ptr_eq(&credential_for_context(&user, &same.plan), &user));
    }

    #[test]
    fn timeout_in_the_jetdirect_printer_context_makes_the_read_incomplete() {
        let card = MemoryResponder::parse(CARD).read(Via::SnmpV3, None).0;
        let mut lost = DeviceRead::new(Via::SnmpV3, None);
        while lost.poll_request().is_some() {
            lost.handle(Err(RequestMiss::Silent));
        }
        let lost = lost.finish();

        assert!(!merge_contexts(card.clone(), lost.clone(), true).complete);
        assert!(merge_contexts(card.clone(), lost, false).complete, "nothing was known to be there");

        let mut answers = 0..1;
        let printer = MemoryResponder::parse(&format!("{TOTAL}{SUPPLY}"));
        let half = printer.read_losing(Via::SnmpV3, None, move |_, _| answers.next().is_none()).0;
        assert!(!merge_contexts(card, half, false).complete, "it began to answer");
    }

    /// The recording of another context is named after the device's own, followed by `@` and the context.
    #[test]
    fn recorded_jetdirect_contexts_are_merged() {
        let Some(folder) = quire_test_support::recordings() else { return };
        let ending = format!("@{JETDIRECT}.snmprec");
        for path in recordings::files(&folder.join("recordings")) {
            let Some(device) = path.to_str().and_then(|path| path.strip_suffix(ending.as_str())) else {
                continue;
            };

            let card = MemoryResponder::load(format!("{device}.snmprec").as_ref());
            let printer = MemoryResponder::load(&path);
            let whole = read_both(&card, &printer, None).reading.unwrap();

            let card = card.read(Via::SnmpV3, None).0.reading.unwrap();
            let printer = printer.read(Via::SnmpV3, None).0.reading.unwrap();
            assert!(!whole.supplies.is_empty() && whole.supplies == printer.supplies, "{device}");
            assert_eq!(
                (&whole.facts.name, &whole.facts.sys_descr),
                (&card.facts.name, &card.facts.sys_descr)
            );
        }
    }

    /// 50,000 reads may wait at a time (docs/benchmarks.md). A task adds 104 bytes of tokio's and about 70 of its own,
    /// and is rounded up to a multiple of 128. With this limit, that makes 384.
    #[tokio::test]
    async fn async_device_read_future_takes_at_most_208_bytes() {
        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        let community = Arc::new(Credential::v2c("public").unwrap());
        let peer = SocketAddr::from(([127, 0, 0, 1], 161));
        let read = read(&snmp, peer, &community, None, RetryPolicy::Normal, ProfileSet::default());

        assert!(size_of_val(&read) <= 208, "{} bytes", size_of_val(&read));
        assert!(size_of::<ReadOutcome>() <= size_of_val(&read), "the task also has to hold the result");
    }

    #[test]
    fn only_a_jetdirect_card_without_a_total_hides_a_printer() {
        const CARD: &str = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT,JETDIRECT,JD128\n";
        let card = format!("{CARD}1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n");
        let printer = format!("{card}1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n");
        let other = "1.3.6.1.2.1.1.1.0|4|Other printer\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n";

        for (text, hides) in [(card.as_str(), true), (&printer, false), (other, false)] {
            assert_eq!(
                hides_a_printer(&MemoryResponder::parse(text).read(Via::SnmpV3, None).0),
                hides,
                "{text}"
            );
        }
    }
}
