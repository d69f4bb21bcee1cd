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
use quire_cluster::clock;
use quire_coordinator::backoff::doubled_ms;
use quire_device::{InterruptionHistory, ReadInterruption, ReadOutcome, ReadPlan, RequestMiss};
use quire_proto::id::Epoch;
use quire_proto::reading::{Facts, Reading};
use quire_proto::shared::Shared;
use quire_proto::store::observation::What;
use quire_proto::store::{DeviceRow, Observation, Refusal, Silence};
use quire_proto::{address, convert};
use quire_snmp::{Credential, RetryPolicy, Snmp, SnmpRequest};

use super::addresses::AddressMap;
use super::multi_device::{self, AgentLocation};
use super::report::RunningRead;
use super::usm_attempts::{self, RemainingUsers};
use super::{PreviousRead, TaskContext, TaskOutcome, web, without_snmp};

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
    /// Whether this process has seen the device accept the credential.
    pub(super) proven: bool,
}

/// An SNMPv3 user that a known device has ignored, or reported as unknown, since it last accepted one. The
/// password may have changed or the user been deleted, or packets are lost, or the device is starting.
struct IgnoredUser {
    user: Arc<Credential>,
    /// The reads in a row in which the user was ignored. A sweep that tried the user counts as one.
    reads: u32,
    /// The user is not offered before this time.
    until: Instant,
}

/// How long a user is not offered after being ignored in two reads. It doubles with each further one, because
/// devices lock users out. One read proves nothing: on a lossy path, one in fifty ends that way.
const INITIAL_USER_BACKOFF_MS: u64 = 600_000;
const MAX_USER_BACKOFF_MS: u64 = 12 * 3_600_000;

/// How long a user is not offered after being ignored in this many reads.
fn user_backoff(reads: u32) -> Duration {
    match reads.checked_sub(2) {
        Some(doublings) => {
            Duration::from_millis(doubled_ms(INITIAL_USER_BACKOFF_MS, doublings, MAX_USER_BACKOFF_MS))
        }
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
    /// SNMPv3 users that known devices refused. Each user is listed at most once for a device.
    refused: HashMap<SocketAddr, Vec<Arc<Credential>>>,
    ignored: HashMap<SocketAddr, IgnoredUser>,
    /// Has entries only for devices whose last attempt was interrupted.
    interruptions: HashMap<SocketAddr, InterruptionHistory>,
}

impl AccessCache {
    fn lock(&self) -> MutexGuard<'_, AccessState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The read plan of the device that last answered at `peer`, even if its credential is no longer cached.
    fn plan(&self, peer: SocketAddr) -> ReadPlan {
        self.lock().plans.get(peer).cloned().unwrap_or_default()
    }

    /// The cached access for the device at `peer`, with the plan of [`Self::plan_for`].
    fn for_device(&self, device: &DeviceRow, peer: SocketAddr) -> Option<DeviceAccess> {
        let credential = self.lock().credentials.get(peer)?.clone();
        Some(DeviceAccess { credential, plan: self.plan_for(device, peer), proven: true })
    }

    /// The plan for a read of this device. It is invalidated if an operator asked for the read, to force a full one.
    fn plan_for(&self, device: &DeviceRow, peer: SocketAddr) -> ReadPlan {
        let mut plan = self.plan(peer);
        if device.asked_at_ms > device.metered_at_ms {
            plan.invalidate();
        }
        plan
    }

    /// Whether a credential that worked at this address is cached.
    pub(super) fn knows(&self, peer: SocketAddr) -> bool {
        self.lock().credentials.get(peer).is_some()
    }

    /// Caches the access of a successful read, and forgets the users that the device refused or ignored.
    pub(super) fn put(&self, peer: SocketAddr, mut access: DeviceAccess) {
        access.plan.compact();

        let mut state = self.lock();
        state.credentials.insert(peer, access.credential);
        state.refused.remove(&peer);
        state.ignored.remove(&peer);

        if state.plans.len() < MAX_CACHED_PLANS || state.plans.get(peer).is_some() {
            state.plans.insert(peer, access.plan);
        }
    }

    pub(super) fn interruptions(&self, peer: SocketAddr) -> InterruptionHistory {
        self.lock().interruptions.get(&peer).copied().unwrap_or_default()
    }

    /// Records how an attempt ended, and warns at the second interrupted one in a row.
    pub(super) fn record_attempt(&self, peer: SocketAddr, outcome: &ReadOutcome) {
        let mut state = self.lock();
        let mut history = state.interruptions.remove(&peer).unwrap_or_default();
        let attempts_before = history.attempts();
        history.record(outcome);
        if history.attempts() > 0 {
            state.interruptions.insert(peer, history);
        }
        drop(state);

        if (attempts_before, history.attempts()) == (1, 2) {
            let silence = || "the device stops answering SNMP".to_owned();
            let cause = outcome.interruption.map_or_else(silence, |cause| cause.to_string());
            tracing::warn!(
                %peer, cause,
                "reads of a device are cut short, so values are missing: check the device and the network \
                 to it"
            );
        }
    }

    /// Forgets the credential after no printer answered, so that the next read tries all that may be right.
    fn forget(&self, peer: SocketAddr) {
        let mut state = self.lock();
        state.credentials.remove(peer);
        if let Some(plan) = state.plans.get(peer).cloned() {
            state.plans.insert(peer, plan.after_silence());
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

        let is_ignored = matches!(why, RequestMiss::Ignored | RequestMiss::UnknownUser);
        if !is_ignored {
            return why;
        }

        let reads = self.record_ignored(peer, credential, now);
        if reads < 2 { RequestMiss::Silent } else { why }
    }

    /// Records that a device ignored a user, and returns in how many reads in a row.
    fn record_ignored(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> u32 {
        let mut state = self.lock();
        let before = state.ignored.get(&peer).filter(|before| Arc::ptr_eq(&before.user, user));
        let reads = before.map_or(0, |before| before.reads) + 1;

        state
            .ignored
            .insert(peer, IgnoredUser { user: user.clone(), reads, until: now + user_backoff(reads) });
        reads
    }

    /// True while a user is not offered to a device because the device ignored it.
    pub(super) fn is_backing_off(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> bool {
        let state = self.lock();
        state
            .ignored
            .get(&peer)
            .is_some_and(|ignored| Arc::ptr_eq(&ignored.user, user) && now < ignored.until)
    }

    /// Records that a known device refuses a user, even if it accepted the user before.
    pub(super) fn record_refusal(&self, peer: SocketAddr, user: &Arc<Credential>) {
        let mut state = self.lock();
        if state.credentials.get(peer).is_some_and(|cached| Arc::ptr_eq(cached, user)) {
            state.credentials.remove(peer);
        }

        let refused = state.refused.entry(peer).or_default();
        refused.retain(|other| !Arc::ptr_eq(other, user));
        refused.push(user.clone());
    }

    /// Lets a new sweep of a prefix try all users there.
    pub(super) fn reset_refusals(&self, prefix: IpNet) {
        let mut state = self.lock();
        state.refused.retain(|peer, _| !prefix.contains(&peer.ip()));

        // The backoff ends, but the count of ignored reads stays. So a device that ignores the user again soon gets a
        // long backoff.
        let now = clock::monotonic();
        for (peer, ignored) in &mut state.ignored {
            if prefix.contains(&peer.ip()) {
                ignored.until = now;
            }
        }
    }

    pub(super) fn is_refused(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        let state = self.lock();
        state
            .refused
            .get(&peer)
            .is_some_and(|refused| refused.iter().any(|other| Arc::ptr_eq(other, credential)))
    }

    /// Whether a credential may be used for a status request: the device has not refused it, nor ignored any user,
    /// since its last read.
    pub(super) fn may_ask_status(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        !self.is_refused(peer, credential) && !self.lock().ignored.contains_key(&peer)
    }

    /// Keeps only the addresses for which `keep` returns true.
    pub(super) fn retain(&self, keep: impl Fn(SocketAddr) -> bool) {
        let mut state = self.lock();
        state.credentials.retain(&keep);
        state.plans.retain(&keep);
        state.refused.retain(|peer, _| keep(*peer));
        state.ignored.retain(|peer, _| keep(*peer));
        state.interruptions.retain(|peer, _| keep(*peer));
    }
}

/// The facts of a device's last reading.
pub(super) fn last_facts(device: &DeviceRow) -> Shared<Facts> {
    convert::facts_of(&device.reading).unwrap_or_default().into()
}

/// Reads a known device, and reports the result. Silence is not reported if the device `may_be_elsewhere`: it may
/// then be silent only to this node, or only at this address.
pub(super) async fn read_known(
    context: &TaskContext,
    device: &DeviceRow,
    epoch: Epoch,
    may_be_elsewhere: bool,
) -> TaskOutcome {
    let Some(peer) = address::socket(&device.address) else { return TaskOutcome::Done };
    if context.settings.discovery.without_snmp && without_snmp::was_read_without_snmp(device) {
        return Box::pin(without_snmp::read_known(context, device, peer, epoch, may_be_elsewhere)).await;
    }

    let is_requested = device.asked_at_ms > device.metered_at_ms;
    if is_requested {
        super::scripts::wait_for_trial_versions(&context.cluster, &context.scripts).await;
    }

    let has_web_findings = !device.web_problem.is_empty() || !device.web_ports.is_empty();
    if is_requested && has_web_findings {
        // The operator may have just changed the device's TLS settings.
        context.web.end_backoff(peer.ip());
    }

    if may_be_elsewhere && !usm_attempts::engine_matches(context, device, peer).await {
        return TaskOutcome::Silent;
    }
    KnownDeviceRead { context, device, peer, epoch }.run(may_be_elsewhere).await
}

/// One SNMP read of a known device.
struct KnownDeviceRead<'a> {
    context: &'a TaskContext,
    device: &'a DeviceRow,
    peer: SocketAddr,
    /// The epoch of the grant of the device's unit.
    epoch: Epoch,
}

/// A credential that a device rejected, rather than being silent altogether.
struct RejectedUser {
    user: Arc<Credential>,
    why: RequestMiss,
}

impl KnownDeviceRead<'_> {
    /// Tries the credentials that may be right, then the remaining SNMPv3 users, until one gives a result.
    async fn run(&self, may_be_elsewhere: bool) -> TaskOutcome {
        let KnownDeviceRead { context, device, peer, epoch } = *self;

        let candidates = access_candidates(context, device, peer, may_be_elsewhere);
        let has_no_candidate = candidates.is_empty();
        let mut rejected = None;
        for access in candidates {
            let user = access.credential.clone();
            match self.read_with(access).await {
                Ok(outcome) => return outcome,
                Err(RequestMiss::Silent) => {}
                Err(why) => rejected = Some(RejectedUser { user, why }),
            }
        }
        if may_be_elsewhere {
            return TaskOutcome::Silent;
        }

        // Other users are tried only if the device accepts none of the known credentials, not if it is just silent.
        let remaining = if has_no_candidate || rejected.is_some() {
            usm_attempts::try_remaining_users(context, &device.unit, epoch, peer).await
        } else {
            RemainingUsers::Exhausted
        };
        if let RemainingUsers::Accepted(user) = &remaining {
            let access =
                DeviceAccess { credential: user.clone(), plan: context.access.plan(peer), proven: true };
            if let Ok(outcome) = self.read_with(access).await {
                return outcome;
            }
        }

        if let Some(rejected) = &rejected {
            self.report_rejection(rejected);
        }
        if matches!(remaining, RemainingUsers::SweepPending) {
            // The sweep will try the users, so the missing reading says nothing about the device yet.
            return TaskOutcome::Done;
        }

        self.report_failure(What::Silence(Silence { device: device.id.clone() }), 0);
        TaskOutcome::Silent
    }

    /// Reads the device with one credential and plan, and reports the reading.
    async fn read_with(&self, access: DeviceAccess) -> Result<TaskOutcome, RequestMiss> {
        let KnownDeviceRead { context, device, peer, .. } = *self;
        if let Err(why) = verify_user(&context.snmp, peer, &access).await {
            return Err(self.record_miss(&access.credential, why));
        }

        // An address with an index is that of an additional printer behind the agent.
        if let Some((_, index @ 1..)) = address::parse_endpoint(&device.address) {
            let result = multi_device::read(context, device, self.agent(), index, &access.credential).await;
            return result.map_err(|why| self.record_miss(&access.credential, why));
        }

        let DeviceAccess { credential, plan, .. } = access;
        let facts = last_facts(device);
        let mut pin = web::CertPin::from_stored(&device.certificate);
        let running = context.reporter.begin_read(peer);
        let outcome = self.read_with_retries(&credential, plan, &facts, &mut pin).await;
        let Some(reading) = outcome.reading else {
            let why = outcome.usm_rejection.unwrap_or(RequestMiss::Silent);
            return Err(self.record_miss(&credential, why));
        };
        if !outcome.complete {
            // An incomplete reading is never reported.
            return Ok(TaskOutcome::Failed);
        }

        let additional_indices = outcome.plan.additional_indices().to_vec();
        let access = DeviceAccess { credential: credential.clone(), plan: outcome.plan, proven: true };
        context.access.put(peer, access);

        let previous = PreviousRead { facts: &facts, meters: &device.meters, at_ms: device.metered_at_ms };
        let origin = web::ReadOrigin::Scheduled;
        let reading = context
            .complete_reading(*reading, previous, outcome.profile_failed, peer.ip(), origin, &mut pin)
            .await;
        if context.web.is_newly_cut_short(peer.ip()) {
            return Ok(TaskOutcome::Failed);
        }

        self.report_reading(running, &reading, &credential, &pin);
        multi_device::discover(context, self.agent(), &credential, &additional_indices).await;
        Ok(TaskOutcome::Done)
    }

    /// Repeats a read that is cut short, up to [`MAX_READ_ATTEMPTS`] in all, and returns the last outcome.
    async fn read_with_retries(
        &self,
        credential: &Arc<Credential>,
        mut plan: ReadPlan,
        stored_facts: &Shared<Facts>,
        pin: &mut web::CertPin,
    ) -> ReadOutcome {
        let mut attempts = 1;
        loop {
            let attempt_plan = Some(plan.or_stored_facts(stored_facts));
            let outcome =
                self.context.read(self.peer, credential, attempt_plan, RetryPolicy::WakeSleeping, pin).await;

            let is_cut_short =
                !outcome.complete && outcome.reading.is_some() && outcome.usm_rejection.is_none();
            let is_costly = outcome.interruption.is_some_and(ReadInterruption::is_costly);
            if !is_cut_short || is_costly || attempts == MAX_READ_ATTEMPTS {
                return outcome;
            }

            // The plan of an incomplete read must not be kept, so start again from the cached one.
            plan = self.context.access.plan_for(self.device, self.peer);
            attempts += 1;
        }
    }

    fn agent(&self) -> AgentLocation<'_> {
        AgentLocation { unit: &self.device.unit, epoch: self.epoch, hops: self.device.hops, peer: self.peer }
    }

    fn record_miss(&self, credential: &Arc<Credential>, why: RequestMiss) -> RequestMiss {
        self.context.access.record_miss(self.peer, credential, why, clock::monotonic())
    }

    fn observation(&self, what: What) -> Observation {
        self.context.reporter.observation(&self.device.unit, self.epoch, self.peer, self.device.hops, what)
    }

    fn report_reading(
        &self,
        running: RunningRead,
        reading: &Reading,
        credential: &Arc<Credential>,
        pin: &web::CertPin,
    ) {
        let observation = self.observation(What::Reading(convert::encode(reading)));
        let observation = Observation {
            credential: self.context.credential_number(credential),
            certificate: pin.newly_pinned(),
            web_problem: self.context.web_problem(self.peer.ip()),
            web_ports: self.context.web_ports(self.peer.ip()),
            ..observation
        };

        self.context.reporter.report_read(running, reading.counters.total, observation);
    }

    fn report_rejection(&self, rejected: &RejectedUser) {
        // On a lossy path, two reads in a row may seem to be ignored.
        if rejected.why == RequestMiss::Ignored && self.device.misses <= 1 {
            return;
        }

        // Only a refusal removes the user from the device's row.
        let is_refusal = rejected.why == RequestMiss::Refused;
        let revoked = if is_refusal { self.context.credential_number(&rejected.user) } else { 0 };
        let refusal = lockout_refusal(self.device, &rejected.user, rejected.why);
        self.report_failure(What::Refusal(refusal), revoked);
    }

    /// Reports silence or a refusal. `credential` is the number of a user that the device no longer accepts, or 0.
    fn report_failure(&self, what: What, credential: u32) {
        let observation = self.observation(what);
        let address = self.device.address.clone();
        self.context.reporter.report(Observation { address, credential, ..observation });
    }
}

/// Logs and builds the report that a known device no longer accepts its SNMPv3 user.
fn lockout_refusal(device: &DeviceRow, user: &Credential, why: RequestMiss) -> Refusal {
    let state = match why {
        RequestMiss::UnknownUser => "is unknown now",
        RequestMiss::Ignored | RequestMiss::Silent => "gets no answer now",
        RequestMiss::Refused => "is refused now",
    };
    let reason = format!("user {}: was let in before, and {state}", user.user().unwrap_or_default());
    tracing::warn!(peer = %device.address, %reason, "a known device no longer accepts its SNMPv3 user: check the user on the device and in the settings");

    Refusal {
        reason,
        engine_id: last_facts(device).engine_id.clone().unwrap_or_default().into(),
        in_read: true,
    }
}

/// Checks that a device accepts an SNMPv3 user that this process has not yet seen it accept. The device may
/// be asleep, so the engine wakes it first and then sends the password once (`snmp::exchange`).
async fn verify_user(snmp: &Snmp, peer: SocketAddr, access: &DeviceAccess) -> Result<(), RequestMiss> {
    if access.proven || !matches!(*access.credential, Credential::V3(_)) {
        return Ok(());
    }

    let request = SnmpRequest::Get(quire_device::probe_oids());
    let answer = snmp.request(peer, &access.credential, request, RetryPolicy::WakeSleeping).await;
    answer.map(drop).map_err(|failure| quire_device::usm_rejection(&failure).unwrap_or(RequestMiss::Silent))
}

/// The credentials and plans that a read tries, in order: the cached access alone, or else those of
/// [`credentials_to_try`] that the device has neither refused nor recently ignored.
fn access_candidates(
    context: &TaskContext,
    device: &DeviceRow,
    peer: SocketAddr,
    may_be_elsewhere: bool,
) -> Vec<DeviceAccess> {
    let may_offer =
        |access: &DeviceAccess| !context.is_restricted || context.credential_number(&access.credential) > 0;
    if let Some(access) = context.access.for_device(device, peer).filter(may_offer) {
        return vec![access];
    }

    // If the device may be elsewhere, only its own engine ID was checked, so the credential of a sibling is not safe.
    let sibling =
        if may_be_elsewhere { None } else { multi_device::last_read_sibling(context, device, peer) };
    let last_read = sibling.as_ref().unwrap_or(device);
    let via = convert::decode(&last_read.reading).map(|reading| reading.via).unwrap_or_default();
    let has_last_protocol = |credential: &Credential| via.contains(&quire_device::protocol_of(credential));

    credentials_to_try(&context.credentials, context.credential(last_read.credential), has_last_protocol)
        .into_iter()
        .filter(|credential| !context.access.is_refused(peer, credential))
        .filter(|credential| !context.access.is_backing_off(peer, credential, clock::monotonic()))
        .map(|credential| DeviceAccess { credential, plan: context.access.plan(peer), proven: false })
        .collect()
}

/// The credentials that a read may offer. The one that worked comes first, because a device ignores a wrong
/// community and that costs a whole timeout. Then come the other communities of the protocol that it last
/// spoke. If the settings no longer have that protocol, all communities are tried: otherwise a site that
/// changes protocol would go unread until its next sweep.
fn credentials_to_try(
    credentials: &[Arc<Credential>],
    last_working: Option<&Arc<Credential>>,
    has_last_protocol: impl Fn(&Credential) -> bool,
) -> Vec<Arc<Credential>> {
    let is_last_working =
        |credential: &Arc<Credential>| last_working.is_some_and(|last| Arc::ptr_eq(last, credential));
    let is_protocol_configured = credentials.iter().any(|credential| has_last_protocol(credential));

    let mut ordered = credentials.to_vec();
    ordered.retain(|credential| match **credential {
        Credential::V3(_) => is_last_working(credential),
        Credential::V1(_) | Credential::V2c(_) => !is_protocol_configured || has_last_protocol(credential),
    });
    ordered.sort_by_key(|credential| !is_last_working(credential));
    ordered
}

#[cfg(test)]
mod tests {
    use quire_device::responder::MemoryResponder;
    use quire_proto::reading::Via;
    use quire_snmp::sim::V3TestAgent;
    use quire_snmp::{AuthProtocol, PrivProtocol, SnmpOptions, UsmConfig};

    use super::*;

    #[tokio::test]
    async fn snmpv3_user_check_wakes_a_sleeping_device_and_detects_a_refused_user() {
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
        let right = user(None);
        let with_privacy = user(Some((PrivProtocol::Aes128, "private password")));

        let snmp = Snmp::bind(SnmpOptions::default()).await.unwrap();
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let peer = socket.local_addr().unwrap();
        let mut device = V3TestAgent::reporting(&right.credential);
        let answering = async {
            let mut datagram = [0; 2048];
            // The device is asleep, and drops the first packet.
            socket.recv_from(&mut datagram).await.unwrap();
            loop {
                let (length, from) = socket.recv_from(&mut datagram).await.unwrap();
                if let Some(answer) = device.answer(&datagram[..length]) {
                    socket.send_to(&answer, from).await.unwrap();
                }
            }
        };

        let verifying = async {
            assert_eq!(verify_user(&snmp, peer, &right).await, Ok(()));
            assert_eq!(verify_user(&snmp, peer, &with_privacy).await, Err(RequestMiss::Refused));
        };
        tokio::select! { () = verifying => (), () = answering => () }
    }

    #[test]
    fn backoff_of_an_ignored_snmpv3_user_doubles_to_a_limit_and_never_becomes_a_refusal() {
        let user = |name| Arc::new(Credential::v3(UsmConfig { user: name, ..UsmConfig::default() }).unwrap());
        let cache = AccessCache::default();
        let peer = SocketAddr::from(([10, 0, 0, 5], 161));
        let meter = user("meter");
        let mut now = clock::monotonic();

        assert_eq!(cache.record_miss(peer, &meter, RequestMiss::Ignored, now), RequestMiss::Silent);
        let access = DeviceAccess { credential: meter.clone(), plan: ReadPlan::default(), proven: true };
        cache.put(peer, access);
        assert_eq!(
            cache.record_miss(peer, &meter, RequestMiss::Ignored, now),
            RequestMiss::Silent,
            "it was a lost packet"
        );
        assert_eq!(cache.record_miss(peer, &meter, RequestMiss::Silent, now), RequestMiss::Silent, "asleep");
        assert!(!cache.is_backing_off(peer, &meter, now));

        for minutes in [10, 20, 40, 80, 160, 320, 640, 720, 720] {
            assert_eq!(cache.record_miss(peer, &meter, RequestMiss::Ignored, now), RequestMiss::Ignored);
            now += Duration::from_secs(60 * minutes - 1);
            assert!(cache.is_backing_off(peer, &meter, now), "{minutes}");
            now += Duration::from_secs(1);
            assert!(!cache.is_backing_off(peer, &meter, now), "{minutes}");
        }

        assert!(!cache.is_refused(peer, &meter));
        assert_eq!(cache.record_miss(peer, &meter, RequestMiss::Refused, now), RequestMiss::Refused);
        assert!(cache.is_refused(peer, &meter));
    }

    #[test]
    fn read_requested_by_an_operator_is_a_full_read() {
        let printer = MemoryResponder::parse(
            "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
             1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n",
        );
        let cache = AccessCache::default();
        let peer = SocketAddr::from(([10, 0, 0, 5], 161));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let plan = printer.read(Via::SnmpV2c, None).0.plan;
        cache.put(peer, DeviceAccess { credential, plan, proven: true });
        let bytes = |asked_at_ms| {
            let device = DeviceRow { metered_at_ms: 5, asked_at_ms, ..DeviceRow::default() };
            printer.read(Via::SnmpV2c, Some(cache.for_device(&device, peer).unwrap().plan)).1.bytes
        };

        let scheduled = bytes(4);
        let requested = bytes(6);

        assert!(2 * scheduled < requested, "{scheduled} {requested}");
    }

    #[test]
    fn value_that_a_restarting_device_omits_is_read_again_next_time() {
        let starting = "1.3.6.1.2.1.43.5.1.1.17.1|4|SER12345\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
                        1.3.6.1.2.1.43.11.1.1.6.1.1|4|Black Toner\n";
        let running = MemoryResponder::parse(&format!("{starting}1.3.6.1.2.1.1.6.0|4|Hall 2\n"));
        let cache = AccessCache::default();
        let peer = SocketAddr::from(([10, 0, 0, 5], 161));
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let read = |printer: &MemoryResponder| {
            let (outcome, _) = printer.read(Via::SnmpV2c, Some(cache.plan(peer)));
            cache
                .put(peer, DeviceAccess { credential: credential.clone(), plan: outcome.plan, proven: true });
            outcome.reading.unwrap().facts.location.clone()
        };

        assert!(read(&running).is_some());

        cache.forget(peer);
        assert!(!cache.knows(peer), "it may answer to another credential by now");
        assert!(read(&MemoryResponder::parse(starting)).is_none());
        assert!(read(&running).is_some());
    }

    #[test]
    fn device_access_cache_limits_its_read_plans_but_keeps_every_credential() {
        let cache = AccessCache::default();
        let credential = Arc::new(Credential::v2c("a").unwrap());
        let peer = |n: u32| SocketAddr::from((std::net::Ipv4Addr::from(0x0a00_0000 + n), 161));
        let count = u32::try_from(MAX_CACHED_PLANS).unwrap() + 10;

        for n in (0..count).chain(0..count) {
            cache.record_refusal(peer(n), &credential);
            assert!(cache.is_refused(peer(n), &credential));
            let credential = credential.clone();
            let plan = ReadPlan::default();
            cache.put(peer(n), DeviceAccess { credential, plan, proven: true });
        }

        let sizes = |state: &AccessState| (state.plans.len(), state.refused.len());
        assert_eq!(sizes(&cache.lock()), (MAX_CACHED_PLANS, 0));
        let has_plan = |n| cache.lock().plans.get(peer(n)).is_some();
        assert!((0..10_000).all(has_plan), "as many devices as a large site has");
        assert!((0..count).all(|n| cache.knows(peer(n))));

        cache.retain(|at| at == peer(1));
        assert!(cache.knows(peer(1)) && !cache.knows(peer(2)));
    }

    #[test]
    fn device_read_falls_back_to_other_communities_but_never_to_an_unproven_snmpv3_user() {
        let v1 = Credential::v1("a").unwrap();
        let v2c = Credential::v2c("b").unwrap();
        let all = [Arc::new(v1), Arc::new(v2c)];
        let is_v1 = |credential: &Credential| matches!(credential, Credential::V1(_));
        assert_eq!(credentials_to_try(&all, None, is_v1).len(), 1);
        assert_eq!(credentials_to_try(&all[1..], None, is_v1).len(), 1, "the other one");

        let user = Credential::v3(quire_snmp::UsmConfig { user: "meter", ..Default::default() }).unwrap();
        let without_v1 = [all[1].clone(), Arc::new(user)];
        let offered = credentials_to_try(&without_v1, None, is_v1);
        assert!(offered.len() == 1 && Arc::ptr_eq(&offered[0], &all[1]), "users are for sweeps to try");

        let is_user = |credential: &Credential| matches!(credential, Credential::V3(_));
        let proven = credentials_to_try(&without_v1, Some(&without_v1[1]), is_user);
        assert!(proven.len() == 1 && Arc::ptr_eq(&proven[0], &without_v1[1]), "no community is sent in vain");
        assert!(credentials_to_try(&without_v1, None, is_user).is_empty(), "it accepted another password");
    }

    #[test]
    fn snmp_credential_that_worked_last_is_tried_first() {
        let all = ["a", "b", "c"].map(|community| Arc::new(Credential::v2c(community).unwrap()));
        let order = |last_working: Option<usize>| {
            let index_of =
                |one: Arc<Credential>| all.iter().position(|other| Arc::ptr_eq(other, &one)).unwrap();
            let last_working = last_working.map(|last_working| &all[last_working]);
            credentials_to_try(&all, last_working, |_| true).into_iter().map(index_of).collect::<Vec<_>>()
        };

        assert_eq!([order(Some(0)), order(Some(1)), order(Some(2))], [[0, 1, 2], [1, 0, 2], [2, 0, 1]]);
        assert_eq!(order(None), [0, 1, 2]);
    }
}
