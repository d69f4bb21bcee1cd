//! Reads of known devices, and the cache of the credential and read plan that worked at each address.
//!
//! A read uses the credential that worked last, or else the other communities of the same protocol. The
//! device's row has that credential's number, so a new owner begins with the right one. For printers behind
//! one agent, the row of the one read last counts. A read that an operator asked for is always in full.
//!
//! Invariant: because devices lock users out, a read offers only the SNMPv3 user that the device accepted
//! last, from whichever node, and has not refused since. A refusal removes the user from the row. All other
//! users are tried as a sweep tries them (`usm_attempts`).
//!
//! Silence may also mean a wrong password. A user that is ignored in two reads, or in a sweep and a read, is
//! left out of reads for a time that grows with each further miss.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_proto::id::Epoch;
use quire_proto::reading::Facts;
use quire_proto::shared::Shared;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Refusal, Silence};
use quire_proto::{address, convert};

use super::addresses::AddressMap;
use super::usm_attempts::{self, RemainingUsers};
use super::{TaskContext, TaskOutcome, multi_device, web, without_snmp};
use crate::clock;
use crate::device::{self, InterruptionHistory, ReadInterruption, ReadOutcome, ReadPlan, RequestMiss};
use crate::snmp::{Credential, RetryPolicy, Snmp, SnmpRequest};

/// Read plans that are cached, including those of silent devices: about 400 bytes each, so 7 MB. A full cache
/// evicts nothing: reads go round robin, so the least recently used plan would be needed next. Devices
/// without a cached plan are read in full every time.
const MAX_CACHED_PLANS: usize = 16_384;

/// Attempts at a read that keeps being cut short. After that the device waits for its next turn.
pub(super) const MAX_READ_ATTEMPTS: u32 = 3;

/// The credential and read plan that last worked for a device, so that a repeat read need not search. Not
/// stored.
#[derive(Clone)]
pub(super) struct DeviceAccess {
    pub(super) credential: Arc<Credential>,
    pub(super) plan: ReadPlan,
    /// The device has answered to it.
    pub(super) proven: bool,
}

/// An SNMPv3 user that a known device has ignored, or reported as unknown, since it last accepted one. The
/// password may have changed or the user been deleted, or packets are lost, or the device is starting.
struct IgnoredUser {
    user: Arc<Credential>,
    /// In so many reads, one after the other; a sweep that tried him counts as one.
    reads: u32,
    /// He is not offered before.
    until: Instant,
}

/// How long a user is not offered after being ignored in two reads. It doubles with each further one, because
/// devices lock users out. One read proves nothing: on a lossy path, one in fifty ends that way.
const INITIAL_USER_BACKOFF: Duration = Duration::from_secs(600);
const MAX_USER_BACKOFF: Duration = Duration::from_secs(12 * 3600);

/// How long a user is not offered after being ignored in this many reads.
fn user_backoff(reads: u32) -> Duration {
    match reads.checked_sub(2) {
        Some(more) => INITIAL_USER_BACKOFF.saturating_mul(1 << more.min(10)).min(MAX_USER_BACKOFF),
        None => Duration::ZERO,
    }
}

/// [`DeviceAccess`] by address. Credentials are shared, so one costs about 16 bytes for each owned device.
#[derive(Clone, Default)]
pub(crate) struct AccessCache(Arc<Mutex<AccessState>>);

#[derive(Default)]
struct AccessState {
    credentials: AddressMap<Arc<Credential>>,
    plans: AddressMap<ReadPlan>,
    /// SNMPv3 users that known devices refused, as few as there are users a device.
    refused: HashMap<SocketAddr, Vec<Arc<Credential>>>,
    ignored: HashMap<SocketAddr, IgnoredUser>,
    /// Only of devices whose last attempt was interrupted.
    interruptions: HashMap<SocketAddr, InterruptionHistory>,
}

impl AccessCache {
    fn lock(&self) -> MutexGuard<'_, AccessState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What was learnt of whoever answered there last, also where no credential is known to be right by now.
    fn plan(&self, peer: SocketAddr) -> ReadPlan {
        self.lock().plans.get(peer).cloned().unwrap_or_default()
    }

    /// The access for the device at `peer`. If an operator asked for this read, the plan is ended to force a
    /// full one.
    fn for_device(&self, device: &DeviceRow, peer: SocketAddr) -> Option<DeviceAccess> {
        let credential = self.lock().credentials.get(peer)?.clone();
        Some(DeviceAccess { credential, plan: self.plan_for(device, peer), proven: true })
    }

    fn plan_for(&self, device: &DeviceRow, peer: SocketAddr) -> ReadPlan {
        let mut plan = self.plan(peer);
        if device.asked_at_ms > device.metered_at_ms {
            plan.invalidate();
        }
        plan
    }

    /// True for a device that was read here before.
    pub(super) fn knows(&self, peer: SocketAddr) -> bool {
        self.lock().credentials.get(peer).is_some()
    }

    pub(super) fn put(&self, peer: SocketAddr, mut way: DeviceAccess) {
        way.plan.compact();
        let mut known = self.lock();
        known.credentials.insert(peer, way.credential);
        known.refused.remove(&peer);
        known.ignored.remove(&peer);
        if known.plans.len() < MAX_CACHED_PLANS || known.plans.get(peer).is_some() {
            known.plans.insert(peer, way.plan);
        }
    }

    pub(super) fn interruptions(&self, peer: SocketAddr) -> InterruptionHistory {
        self.lock().interruptions.get(&peer).copied().unwrap_or_default()
    }

    /// Records how an attempt ended, and warns at the second interrupted one in a row.
    pub(super) fn record_attempt(&self, peer: SocketAddr, outcome: &ReadOutcome) {
        let mut known = self.lock();
        let mut history = known.interruptions.remove(&peer).unwrap_or_default();
        let before = history.attempts();
        history.record(outcome);
        if history.attempts() > 0 {
            known.interruptions.insert(peer, history);
        }
        drop(known);
        if (before, history.attempts()) == (1, 2) {
            let silence = || "the device stops answering SNMP".to_owned();
            let cause = outcome.interruption.map_or_else(silence, |cause| cause.to_string());
            tracing::warn!(%peer, cause, "reads of a device are cut short, so values are missing");
        }
    }

    /// No printer answered: the next read tries all credentials that may be right.
    fn forget(&self, peer: SocketAddr) {
        let mut known = self.lock();
        known.credentials.remove(peer);
        if let Some(plan) = known.plans.get(peer).cloned() {
            known.plans.insert(peer, plan.after_silence());
        }
    }

    /// Records that a credential failed to read a known device, and returns how to treat that. The first time
    /// that a user is ignored counts as plain silence.
    pub(super) fn record_miss(
        &self,
        peer: SocketAddr,
        credential: &Arc<Credential>,
        why: RequestMiss,
        now: Instant,
    ) -> RequestMiss {
        match why {
            RequestMiss::Refused => self.record_refusal(peer, credential),
            RequestMiss::Silent | RequestMiss::Ignored | RequestMiss::UnknownUser => self.forget(peer),
        }
        match matches!(why, RequestMiss::Ignored | RequestMiss::UnknownUser)
            && self.record_ignored(peer, credential, now) < 2
        {
            true => RequestMiss::Silent,
            false => why,
        }
    }

    /// Records that a device ignored a user, and returns in how many reads in a row.
    fn record_ignored(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> u32 {
        let mut known = self.lock();
        let before = known.ignored.get(&peer).filter(|before| Arc::ptr_eq(&before.user, user));
        let reads = before.map_or(0, |before| before.reads) + 1;
        known
            .ignored
            .insert(peer, IgnoredUser { user: user.clone(), reads, until: now + user_backoff(reads) });
        reads
    }

    /// True while a user is not offered to a device because the device ignored it.
    pub(super) fn is_backing_off(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> bool {
        let known = self.lock();
        known
            .ignored
            .get(&peer)
            .is_some_and(|ignored| Arc::ptr_eq(&ignored.user, user) && now < ignored.until)
    }

    /// Records that a known device refuses a user, even if it accepted the user before.
    pub(super) fn record_refusal(&self, peer: SocketAddr, user: &Arc<Credential>) {
        let mut known = self.lock();
        if known.credentials.get(peer).is_some_and(|right| Arc::ptr_eq(right, user)) {
            known.credentials.remove(peer);
        }
        let refused = known.refused.entry(peer).or_default();
        refused.retain(|other| !Arc::ptr_eq(other, user));
        refused.push(user.clone());
    }

    /// Lets a new sweep of a prefix try all users there.
    pub(super) fn reset_refusals(&self, prefix: IpNet) {
        let mut known = self.lock();
        known.refused.retain(|peer, _| !prefix.contains(&peer.ip()));
        // How often they were ignored still counts: a device that ignores them again is soon left alone.
        let now = clock::monotonic();
        known
            .ignored
            .iter_mut()
            .filter(|(peer, _)| prefix.contains(&peer.ip()))
            .for_each(|(_, by)| by.until = now);
    }

    pub(super) fn is_refused(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        let known = self.lock();
        known
            .refused
            .get(&peer)
            .is_some_and(|refused| refused.iter().any(|other| Arc::ptr_eq(other, credential)))
    }

    /// Whether a credential may be used outside a read: the device has neither refused nor ignored it since its last one.
    pub(super) fn may_ask_status(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        !self.is_refused(peer, credential) && !self.lock().ignored.contains_key(&peer)
    }

    /// Keeps those of these addresses alone.
    pub(super) fn retain(&self, keep: impl Fn(SocketAddr) -> bool) {
        let mut known = self.lock();
        known.credentials.retain(&keep);
        known.plans.retain(&keep);
        known.refused.retain(|peer, _| keep(*peer));
        known.ignored.retain(|peer, _| keep(*peer));
        known.interruptions.retain(|peer, _| keep(*peer));
    }
}

/// The facts of a device's last reading.
pub(super) fn last_facts(device: &DeviceRow) -> Shared<Facts> {
    convert::facts_of(&device.reading).unwrap_or_default().into()
}

/// Reads a known device. Silence is not reported if `elsewhere` says that it may be silent only to this node,
/// or only at this address.
pub(super) async fn read_known(
    tools: &TaskContext,
    device: &DeviceRow,
    epoch: Epoch,
    elsewhere: bool,
) -> TaskOutcome {
    let Some(peer) = address::socket(&device.address) else { return TaskOutcome::Done };
    if tools.settings.discovery.without_snmp && without_snmp::was_read_without_snmp(device) {
        return Box::pin(without_snmp::read_known(tools, device, (peer, epoch), elsewhere)).await;
    }
    if device.asked_at_ms > device.metered_at_ms
        && !(device.web_problem.is_empty() && device.web_ports.is_empty())
    {
        // The operator may have just changed the device's TLS settings.
        tools.web.end_backoff(peer.ip());
    }
    if elsewhere && !usm_attempts::engine_matches(tools, device, peer).await {
        return TaskOutcome::Silent;
    }
    let ways = access_candidates(tools, device, peer, elsewhere);
    // Nobody is known whom it lets in.
    let (mut closed, mut shut) = (ways.is_empty(), None);
    for way in ways {
        let credential = way.credential.clone();
        match read_with(tools, device, (peer, epoch), way).await {
            Ok(ended) => return ended,
            Err(RequestMiss::Silent) => {}
            Err(why) => (closed, shut) = (true, Some((credential, why))),
        }
    }
    if elsewhere {
        return TaskOutcome::Silent;
    }
    let left = if closed {
        usm_attempts::try_remaining_users(tools, &device.unit, epoch, peer).await
    } else {
        RemainingUsers::Exhausted
    };
    if let RemainingUsers::Accepted(credential) = &left {
        let way =
            DeviceAccess { credential: credential.clone(), plan: tools.access.plan(peer), proven: true };
        if let Ok(ended) = read_with(tools, device, (peer, epoch), way).await {
            return ended;
        }
    }
    let report = |what, credential| {
        let observation = tools.reporter.observation(&device.unit, epoch, peer, device.hops, what);
        let address = device.address.clone();
        tools.reporter.report(Observation { address, credential, ..observation });
    };
    // On a bad line two reads in a row may be ignored.
    if let Some((user, why)) = shut.filter(|(_, why)| *why != RequestMiss::Ignored || device.misses > 1) {
        // Only a refusal takes the user from the device.
        let number = if why == RequestMiss::Refused { tools.credential_number(&user) } else { 0 };
        report(What::Refusal(lockout_refusal(device, &user, why)), number);
    }
    if matches!(left, RemainingUsers::SweepPending) {
        // That it has no reading now says nothing of it.
        return TaskOutcome::Done;
    }
    report(What::Silence(Silence { device: device.id.clone() }), 0);
    TaskOutcome::Silent
}

/// Logs and builds the report that a known device no longer accepts its SNMPv3 user.
fn lockout_refusal(device: &DeviceRow, user: &Credential, why: RequestMiss) -> Refusal {
    let now = match why {
        RequestMiss::UnknownUser => "is unknown now",
        RequestMiss::Ignored | RequestMiss::Silent => "gets no answer now",
        RequestMiss::Refused => "is refused now",
    };
    let reason = format!("user {}: was let in before, and {now}", user.user().unwrap_or_default());
    tracing::warn!(peer = %device.address, %reason, "a known device lets its user in no more");
    Refusal {
        reason,
        engine_id: last_facts(device).engine_id.clone().unwrap_or_default().into(),
        in_read: true,
    }
}

/// Reads a device with one credential and plan, and reports the reading.
async fn read_with(
    tools: &TaskContext,
    device: &DeviceRow,
    (peer, epoch): (SocketAddr, Epoch),
    way: DeviceAccess,
) -> Result<TaskOutcome, RequestMiss> {
    if let Err(why) = verify_user(&tools.snmp, peer, &way).await {
        return Err(tools.access.record_miss(peer, &way.credential, why, clock::monotonic()));
    }
    if let Some((_, index @ 1..)) = address::parse_endpoint(&device.address) {
        let read = multi_device::read(tools, (device, epoch), ((peer, index), &way.credential)).await;
        return read.map_err(|why| tools.access.record_miss(peer, &way.credential, why, clock::monotonic()));
    }
    let former = last_facts(device);
    let (DeviceAccess { credential, plan, .. }, mut pin) =
        (way, web::CertPin::from_stored(&device.certificate));
    let (mut plan, mut attempts) = (plan, 1);
    let finished = loop {
        let known = Some(plan.or_stored_facts(&former));
        let finished = tools.read(peer, &credential, known, RetryPolicy::WakeSleeping, &mut pin).await;
        let is_cut_short =
            !finished.complete && finished.reading.is_some() && finished.usm_rejection.is_none();
        let is_costly = finished.interruption.is_some_and(ReadInterruption::is_costly);
        if !is_cut_short || is_costly || attempts == MAX_READ_ATTEMPTS {
            break finished;
        }
        // What an incomplete read has learnt is dropped.
        (plan, attempts) = (tools.access.plan_for(device, peer), attempts + 1);
    };
    let reading = match finished.reading {
        Some(reading) if finished.complete => reading,
        // Half a reading is no reading.
        Some(_) => return Ok(TaskOutcome::Failed),
        None => {
            let why = finished.usm_rejection.unwrap_or(RequestMiss::Silent);
            return Err(tools.access.record_miss(peer, &credential, why, clock::monotonic()));
        }
    };
    let (number, others) =
        (tools.credential_number(&credential), finished.plan.additional_indices().to_vec());
    tools
        .access
        .put(peer, DeviceAccess { credential: credential.clone(), plan: finished.plan, proven: true });
    let (usual, failed) = ((&*former, &*device.meters, device.metered_at_ms), finished.profile_failed);
    let reading = tools
        .complete_reading(*reading, usual, failed, peer.ip(), web::ReadOrigin::Scheduled, &mut pin)
        .await;
    if tools.web.is_newly_cut_short(peer.ip()) {
        return Ok(TaskOutcome::Failed);
    }
    let what = What::Reading(convert::encode(&reading));
    let observation = tools.reporter.observation(&device.unit, epoch, peer, device.hops, what);
    let (certificate, web_problem) = (pin.newly_pinned(), tools.web_problem(peer.ip()));
    let web_ports = tools.web_ports(peer.ip());
    tools.reporter.report(Observation {
        credential: number,
        certificate,
        web_problem,
        web_ports,
        ..observation
    });
    multi_device::discover(tools, (&device.unit, epoch, device.hops), (peer, &credential), &others).await;
    Ok(TaskOutcome::Done)
}

/// Checks that a device accepts an SNMPv3 user that this process has not yet seen it accept. The device may
/// be asleep, so the engine wakes it first and then sends the password once (`snmp::exchange`).
async fn verify_user(snmp: &Snmp, peer: SocketAddr, way: &DeviceAccess) -> Result<(), RequestMiss> {
    if way.proven || !matches!(*way.credential, Credential::V3(_)) {
        return Ok(());
    }
    let question = SnmpRequest::Get(device::probe_oids());
    let answer = snmp.request(peer, &way.credential, question, RetryPolicy::WakeSleeping).await;
    answer.map(drop).map_err(|failure| device::usm_rejection(&failure).unwrap_or(RequestMiss::Silent))
}

fn access_candidates(
    tools: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
    elsewhere: bool,
) -> Vec<DeviceAccess> {
    let is_offered =
        |way: &DeviceAccess| !tools.is_restricted || tools.credential_number(&way.credential) > 0;
    if let Some(way) = tools.access.for_device(device, peer).filter(is_offered) {
        return vec![way];
    }
    // Where it may be, only its own engine was looked for.
    let last = if elsewhere { None } else { multi_device::last_read_sibling(tools, device, peer) };
    let device = last.as_ref().unwrap_or(device);
    let via = convert::decode(&device.reading).map(|reading| reading.via).unwrap_or_default();
    let spoken = |credential: &Credential| via.contains(&device::protocol_of(credential));
    credentials_to_try(&tools.credentials, tools.credential(device.credential), spoken)
        .into_iter()
        .filter(|credential| !tools.access.is_refused(peer, credential))
        .filter(|credential| !tools.access.is_backing_off(peer, credential, clock::monotonic()))
        .map(|credential| DeviceAccess { credential, plan: tools.access.plan(peer), proven: false })
        .collect()
}

/// The credentials that a read may offer. The one that worked comes first, because a device ignores a wrong
/// community and that costs a whole timeout. Then come the other communities of the protocol that it last
/// spoke. If the settings no longer have that protocol, all communities are tried: otherwise a site that
/// changes protocol would go unread until its next sweep.
fn credentials_to_try(
    credentials: &[Arc<Credential>],
    right: Option<&Arc<Credential>>,
    spoken: impl Fn(&Credential) -> bool,
) -> Vec<Arc<Credential>> {
    let is_right = |credential: &Arc<Credential>| right.is_some_and(|right| Arc::ptr_eq(right, credential));
    let is_spoken = credentials.iter().any(|credential| spoken(credential));
    let mut ordered = credentials.to_vec();
    ordered.retain(|credential| match **credential {
        Credential::V3(_) => is_right(credential),
        Credential::V1(_) | Credential::V2c(_) => !is_spoken || spoken(credential),
    });
    ordered.sort_by_key(|credential| !is_right(credential));
    ordered
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Via;

    use super::*;
    use crate::device::responder::MemoryResponder;
    use crate::snmp::sim::V3TestAgent;
    use crate::snmp::{AuthProtocol, PrivProtocol, SnmpOptions, UsmConfig};

    #[tokio::test]
    async fn a_known_device_may_sleep_and_says_whom_it_refuses() {
        let user = |privacy| {
            let auth = Some((AuthProtocol::Sha256, "right password"));
            let credential =
                Credential::v3(UsmConfig { user: "meter", auth, privacy, ..UsmConfig::default() });
            DeviceAccess {
                credential: Arc::new(credential.unwrap()),
                plan: ReadPlan::default(),
                proven: false,
            }
        };
        let (right, private) = (user(None), user(Some((PrivProtocol::Aes128, "private password"))));
        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let (peer, mut device) = (socket.local_addr().unwrap(), V3TestAgent::reporting(&right.credential));
        let answering = async {
            let mut datagram = [0; 2048];
            // The first packet finds it asleep.
            socket.recv_from(&mut datagram).await.unwrap();
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                if let Some(answer) = device.answer(&datagram[..length]) {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        };
        let asking = async {
            assert_eq!(verify_user(&snmp, peer, &right).await, Ok(()));
            assert_eq!(verify_user(&snmp, peer, &private).await, Err(RequestMiss::Refused));
        };
        tokio::select! { () = asking => (), () = answering => () }
    }

    #[test]
    fn a_user_who_is_ignored_is_offered_ever_more_rarely_and_never_given_up() {
        let user = |name| Arc::new(Credential::v3(UsmConfig { user: name, ..UsmConfig::default() }).unwrap());
        let (ways, peer, meter) =
            (AccessCache::default(), SocketAddr::from(([10, 0, 0, 5], 161)), user("meter"));
        let mut now = clock::monotonic();
        assert_eq!(ways.record_miss(peer, &meter, RequestMiss::Ignored, now), RequestMiss::Silent);
        let way = DeviceAccess { credential: meter.clone(), plan: ReadPlan::default(), proven: true };
        ways.put(peer, way);
        assert_eq!(
            ways.record_miss(peer, &meter, RequestMiss::Ignored, now),
            RequestMiss::Silent,
            "it was a lost packet"
        );
        assert_eq!(ways.record_miss(peer, &meter, RequestMiss::Silent, now), RequestMiss::Silent, "asleep");
        assert!(!ways.is_backing_off(peer, &meter, now));
        for minutes in [10, 20, 40, 80, 160, 320, 640, 720, 720] {
            assert_eq!(ways.record_miss(peer, &meter, RequestMiss::Ignored, now), RequestMiss::Ignored);
            now += Duration::from_secs(60 * minutes - 1);
            assert!(ways.is_backing_off(peer, &meter, now), "{minutes}");
            now += Duration::from_secs(1);
            assert!(!ways.is_backing_off(peer, &meter, now), "{minutes}");
        }
        assert!(!ways.is_refused(peer, &meter));
        assert_eq!(ways.record_miss(peer, &meter, RequestMiss::Refused, now), RequestMiss::Refused);
        assert!(ways.is_refused(peer, &meter));
    }

    #[test]
    fn a_read_that_somebody_asks_for_is_in_full() {
        let printer = MemoryResponder::parse(
            "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n",
        );
        let (ways, peer) = (AccessCache::default(), SocketAddr::from(([10, 0, 0, 5], 161)));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let plan = printer.read(Via::SnmpV2c, None).0.plan;
        ways.put(peer, DeviceAccess { credential, plan, proven: true });
        let bytes = |asked_at_ms| {
            let device = DeviceRow { metered_at_ms: 5, asked_at_ms, ..DeviceRow::default() };
            printer.read(Via::SnmpV2c, Some(ways.for_device(&device, peer).unwrap().plan)).1.bytes
        };
        let (usual, asked) = (bytes(4), bytes(6));
        assert!(2 * usual < asked, "{usual} {asked}");
    }

    #[test]
    fn what_a_device_leaves_out_while_it_starts_is_missing_once() {
        let starting = "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
                        1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
        let whole = MemoryResponder::parse(&format!("{starting}1.3.6.1.2.1.1.6.0|4|Hall 2\n"));
        let (ways, peer) = (AccessCache::default(), SocketAddr::from(([10, 0, 0, 5], 161)));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let read = |printer: &MemoryResponder| {
            let (finished, _) = printer.read(Via::SnmpV2c, Some(ways.plan(peer)));
            ways.put(
                peer,
                DeviceAccess { credential: credential.clone(), plan: finished.plan, proven: true },
            );
            finished.reading.unwrap().facts.location.clone()
        };
        assert!(read(&whole).is_some());
        ways.forget(peer);
        assert!(!ways.knows(peer), "it may answer to another credential by now");
        assert!(read(&MemoryResponder::parse(starting)).is_none());
        assert!(read(&whole).is_some());
    }

    #[test]
    fn plans_are_bounded_and_credentials_are_kept() {
        let (ways, credential) = (AccessCache::default(), Arc::new(Credential::v2c("a").unwrap()));
        let peer = |n: u32| SocketAddr::from((std::net::Ipv4Addr::from(0x0a00_0000 + n), 161));
        let count = u32::try_from(MAX_CACHED_PLANS).unwrap() + 10;
        for n in (0..count).chain(0..count) {
            ways.record_refusal(peer(n), &credential);
            assert!(ways.is_refused(peer(n), &credential));
            let (credential, plan) = (credential.clone(), ReadPlan::default());
            ways.put(peer(n), DeviceAccess { credential, plan, proven: true });
        }
        let sizes = |known: &AccessState| (known.plans.len(), known.refused.len());
        assert_eq!(sizes(&ways.lock()), (MAX_CACHED_PLANS, 0));
        let by_plan = |n| ways.lock().plans.get(peer(n)).is_some();
        assert!((0..10_000).all(by_plan), "as many devices as a large site has");
        assert!((0..count).all(|n| ways.knows(peer(n))));
        ways.retain(|at| at == peer(1));
        assert!(ways.knows(peer(1)) && !ways.knows(peer(2)));
    }

    #[test]
    fn a_device_whose_protocol_left_the_settings_is_tried_with_what_there_is() {
        let (v1, v2c) = (Credential::v1("a").unwrap(), Credential::v2c("b").unwrap());
        let all = [Arc::new(v1), Arc::new(v2c)];
        let is_v1 = |credential: &Credential| matches!(credential, Credential::V1(_));
        assert_eq!(credentials_to_try(&all, None, is_v1).len(), 1);
        assert_eq!(credentials_to_try(&all[1..], None, is_v1).len(), 1, "the other one");
        let user = Credential::v3(crate::snmp::UsmConfig { user: "meter", ..Default::default() }).unwrap();
        let moved = [all[1].clone(), Arc::new(user)];
        let left = credentials_to_try(&moved, None, is_v1);
        assert!(left.len() == 1 && Arc::ptr_eq(&left[0], &all[1]), "users are for sweeps to try");
        let is_user = |credential: &Credential| matches!(credential, Credential::V3(_));
        let right = credentials_to_try(&moved, Some(&moved[1]), is_user);
        assert!(right.len() == 1 && Arc::ptr_eq(&right[0], &moved[1]), "nobody hears communities in vain");
        assert!(credentials_to_try(&moved, None, is_user).is_empty(), "it was let in by another password");
    }

    #[test]
    fn who_takes_a_device_over_begins_with_what_it_answered_to_last() {
        let all = ["a", "b", "c"].map(|community| Arc::new(Credential::v2c(community).unwrap()));
        let order = |right: Option<usize>| {
            let place = |one: Arc<Credential>| all.iter().position(|other| Arc::ptr_eq(other, &one)).unwrap();
            let right = right.map(|right| &all[right]);
            credentials_to_try(&all, right, |_| true).into_iter().map(place).collect::<Vec<_>>()
        };
        assert_eq!([order(Some(0)), order(Some(1)), order(Some(2))], [[0, 1, 2], [1, 0, 2], [2, 0, 1]]);
        assert_eq!(order(None), [0, 1, 2]);
    }
}
