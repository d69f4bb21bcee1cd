//! The cache of the credential and read plan that worked at each address, and of the SNMPv3 users that did not.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use parking_lot::{Mutex, MutexGuard};
use quire_cluster::clock;
use quire_coordinator::backoff::doubled_ms;
use quire_device::{InterruptionHistory, ReadOutcome, ReadPlan, RequestMiss};
use quire_proto::store::DeviceRow;
use quire_snmp::Credential;

use super::addresses::AddressMap;

/// Read plans that are cached, including those of silent devices: about 400 bytes each, so 7 MB. A full cache
/// evicts nothing: reads go round robin, so the least recently used plan would be needed next. Devices
/// without a cached plan are read in full every time.
const MAX_CACHED_PLANS: usize = 16_384;

/// Attempts at a read that keeps being cut short. After that the device waits for its next turn.
pub(crate) const MAX_READ_ATTEMPTS: u32 = 3;

/// The credential and read plan that last worked for a device, so that a repeat read need not search. Not
/// stored.
#[derive(Clone)]
pub(crate) struct DeviceAccess {
    pub(crate) credential: Arc<Credential>,
    pub(crate) plan: ReadPlan,
    /// Whether this process has seen the device accept the credential.
    pub(crate) proven: bool,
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

/// How long the reads of a silent device offer only its own community. It doubles each time that they offer the others,
/// because some devices stay silent for a while after every wrong one.
const INITIAL_COMMUNITY_BACKOFF_MS: u64 = 30 * 60_000;
const MAX_COMMUNITY_BACKOFF_MS: u64 = 12 * 3_600_000;

/// When the reads of a silent device may next offer other communities than its own.
struct CommunityBackoff {
    offers: u32,
    until: Instant,
}

impl CommunityBackoff {
    fn after(offers: u32, now: Instant) -> Self {
        let pause_ms = doubled_ms(INITIAL_COMMUNITY_BACKOFF_MS, offers, MAX_COMMUNITY_BACKOFF_MS);
        CommunityBackoff { offers, until: now + Duration::from_millis(pause_ms) }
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
    other_communities: HashMap<SocketAddr, CommunityBackoff>,
    /// The printers that lack meters, and have had the other credentials since their last sweep began.
    in_trial: HashSet<SocketAddr>,
    /// Has entries only for devices whose last attempt was interrupted.
    interruptions: HashMap<SocketAddr, InterruptionHistory>,
}

impl AccessCache {
    fn lock(&self) -> MutexGuard<'_, AccessState> {
        self.0.lock()
    }

    /// The read plan of the device that last answered at `peer`, even if its credential is no longer cached.
    pub(crate) fn plan(&self, peer: SocketAddr) -> ReadPlan {
        self.lock().plans.get(peer).cloned().unwrap_or_default()
    }

    /// The cached access for the device at `peer`, with the plan of [`Self::plan_for`].
    pub(crate) fn for_device(&self, device: &DeviceRow, peer: SocketAddr) -> Option<DeviceAccess> {
        let credential = self.lock().credentials.get(peer)?.clone();
        Some(DeviceAccess { credential, plan: self.plan_for(device, peer), proven: true })
    }

    /// The plan for a read of this device. It is invalidated if an operator asked for the read, to force a full one.
    pub(crate) fn plan_for(&self, device: &DeviceRow, peer: SocketAddr) -> ReadPlan {
        let mut plan = self.plan(peer);
        if device.asked_at_ms > device.metered_at_ms {
            plan.invalidate();
        }
        plan
    }

    /// Whether a credential that worked at this address is cached.
    pub(crate) fn knows(&self, peer: SocketAddr) -> bool {
        self.lock().credentials.get(peer).is_some()
    }

    /// Caches the access of a successful read, and forgets the users that the device refused or ignored.
    pub(crate) fn put(&self, peer: SocketAddr, mut access: DeviceAccess) {
        access.plan.compact();

        let mut state = self.lock();
        state.credentials.insert(peer, access.credential);
        state.refused.remove(&peer);
        state.ignored.remove(&peer);
        state.other_communities.remove(&peer);

        if state.plans.len() < MAX_CACHED_PLANS || state.plans.get(peer).is_some() {
            state.plans.insert(peer, access.plan);
        }
    }

    pub(crate) fn interruptions(&self, peer: SocketAddr) -> InterruptionHistory {
        self.lock().interruptions.get(&peer).copied().unwrap_or_default()
    }

    /// Records how an attempt ended, and warns at the second interrupted one in a row.
    pub(crate) fn record_attempt(&self, peer: SocketAddr, outcome: &ReadOutcome) {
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
    pub(crate) fn record_miss(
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
    pub(crate) fn is_backing_off(&self, peer: SocketAddr, user: &Arc<Credential>, now: Instant) -> bool {
        let state = self.lock();
        state
            .ignored
            .get(&peer)
            .is_some_and(|ignored| Arc::ptr_eq(&ignored.user, user) && now < ignored.until)
    }

    /// Records that a known device refuses a user, even if it accepted the user before.
    pub(crate) fn record_refusal(&self, peer: SocketAddr, user: &Arc<Credential>) {
        let mut state = self.lock();
        if state.credentials.get(peer).is_some_and(|cached| Arc::ptr_eq(cached, user)) {
            state.credentials.remove(peer);
        }

        let refused = state.refused.entry(peer).or_default();
        refused.retain(|other| !Arc::ptr_eq(other, user));
        refused.push(user.clone());
    }

    /// Whether this read of a device that may be silent to its own community may go on with the others.
    pub(crate) fn take_other_communities(&self, peer: SocketAddr, now: Instant) -> bool {
        let mut state = self.lock();
        let backoff = state.other_communities.entry(peer).or_insert_with(|| CommunityBackoff::after(0, now));
        if now < backoff.until {
            return false;
        }

        *backoff = CommunityBackoff::after(backoff.offers + 1, now);
        true
    }

    /// Records that a printer that lacks meters gets the other credentials. True for the first time since its sweep began.
    pub(crate) fn record_trial(&self, peer: SocketAddr) -> bool {
        self.lock().in_trial.insert(peer)
    }

    /// Lets a new sweep of a prefix try all credentials there.
    pub(crate) fn reset_refusals(&self, prefix: IpNet) {
        let mut state = self.lock();
        state.refused.retain(|peer, _| !prefix.contains(&peer.ip()));
        state.in_trial.retain(|peer| !prefix.contains(&peer.ip()));

        // The backoff ends, but the count of ignored reads stays. So a device that ignores the user again soon gets a
        // long backoff.
        let now = clock::monotonic();
        for (peer, ignored) in &mut state.ignored {
            if prefix.contains(&peer.ip()) {
                ignored.until = now;
            }
        }
    }

    pub(crate) fn is_refused(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        let state = self.lock();
        state
            .refused
            .get(&peer)
            .is_some_and(|refused| refused.iter().any(|other| Arc::ptr_eq(other, credential)))
    }

    /// Whether a device's own credential is still expected to work: the device has not refused it, nor ignored any user,
    /// since its last read.
    pub(crate) fn is_expected_to_work(&self, peer: SocketAddr, credential: &Arc<Credential>) -> bool {
        !self.is_refused(peer, credential) && !self.lock().ignored.contains_key(&peer)
    }

    /// Keeps only the addresses for which `keep` returns true.
    pub(crate) fn retain(&self, keep: impl Fn(SocketAddr) -> bool) {
        let mut state = self.lock();
        state.credentials.retain(&keep);
        state.plans.retain(&keep);
        state.refused.retain(|peer, _| keep(*peer));
        state.ignored.retain(|peer, _| keep(*peer));
        state.other_communities.retain(|peer, _| keep(*peer));
        state.in_trial.retain(|peer| keep(*peer));
        state.interruptions.retain(|peer, _| keep(*peer));
    }
}

#[cfg(test)]
mod tests {
    use quire_device::responder::MemoryResponder;
    use quire_proto::reading::Via;
    use quire_snmp::UsmConfig;

    use super::*;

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
    fn reads_of_a_silent_device_offer_other_communities_ever_more_rarely() {
        let cache = AccessCache::default();
        let peer = SocketAddr::from(([10, 0, 0, 5], 161));
        let start = clock::monotonic();

        let offers =
            |minute: &u64| cache.take_other_communities(peer, start + Duration::from_secs(60 * minute));
        assert_eq!(Vec::from_iter((0..2_400).filter(offers)), [30, 90, 210, 450, 930, 1_650, 2_370]);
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
}
