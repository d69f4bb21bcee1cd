//! Passive path statistics for each network (RTT, loss and hop count), and pacing of requests to congested
//! ones.
//!
//! The statistics come from responses; no packet is sent for them. When several devices of one network lose
//! packets at the same time, its path counts as congested: requests to it are rate-limited and queue here.
//! Requests to other networks are not delayed, and each sweep has a rate of its own.
//!
//! A network is an IPv4 /24 or an IPv6 /64. A silent peer yields no sample: it may be gone, be asleep, or use
//! another community. No I/O; times are microseconds since the engine started.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};

use crate::bounded_map::BoundedMap;
use crate::rate::aimd::{Aimd, CongestionSignal, ReadThroughput};
use crate::rate::pacing::RttEstimator;
use crate::timer_wheel::SlotRef;

/// Networks remembered: exactly what fits in two maps of 2.9 MB. At the limit, the least recently used half
/// is dropped, together with its rates.
const MAX_NETWORKS: usize = 2 * 14_336;
/// How long the statistics of a silent network are kept; devices are usually read every hour.
const MAX_STATS_AGE: u64 = 6 * 3_600 * 1_000_000;
/// Transmissions over which loss is measured; older ones count half, a quarter, and so on.
const LOSS_WINDOW: u16 = 1_000;
/// Largest plausible hop count, equal to the largest `hops` in the settings.
const MAX_HOPS: u8 = 32;
/// Cap on the majority-vote counter for the hop count, so that a route change shows after about eight
/// samples.
const MAX_VOTE_LEAD: u8 = 8;
/// Consecutive responses of one device within this time are one vote: a router whose tables are read responds
/// hundreds of times.
const VOTE_INTERVAL: u64 = 60_000_000;

/// RTT, loss and hop count of the path to a network, as measured from responses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PathStats {
    /// Smoothed round trip of all responders in the network, including their processing time.
    pub rtt: Duration,
    /// How many of 1000 transmissions to responders were lost, in either direction.
    pub loss_per_mille: u16,
    /// The number of routers on the path; `None` if the TTL of the responses does not reveal it.
    pub hops: Option<u8>,
}

/// The measurements from one response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathSample {
    /// The round trip, if the send time of the answered transmission is known.
    pub(crate) rtt: Option<u64>,
    /// Earlier transmissions that the path lost; `None` if that is unknown.
    pub(crate) lost: Option<u8>,
    /// When the first counted transmission was sent; `None` for a sweep's probe.
    pub(crate) asked_at: Option<u64>,
    /// The response's remaining TTL or hop limit.
    pub(crate) ttl: Option<u8>,
}

/// The known paths, and the requests that are queued for congested ones.
#[derive(Default)]
pub(crate) struct PathTable {
    networks: BoundedMap<IpNet, PathState, MAX_NETWORKS>,
    /// Requests queued for a congested path: at most one for each peer, and `SnmpOptions::window` in all.
    waiting: BTreeMap<IpNet, VecDeque<SlotRef>>,
    /// The networks in `waiting`, ordered by when their next request may be sent.
    due: BTreeSet<(u64, IpNet)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PathState {
    last_response_at: u64,
    rtt: RttEstimator,
    /// Recent transmissions to responders, and how many of them were lost (see [`LOSS_WINDOW`]).
    sent: u16,
    lost: u16,
    hops: HopVote,
    /// Rate controller of the requests into this network.
    pace: Aimd<ReadThroughput>,
}

/// The hop count that most devices show (Boyer-Moore majority vote). Outliers are a router that responds for
/// itself, and so is nearer than the devices behind it, and devices with an unusual initial TTL.
#[derive(Clone, Copy, Debug, Default)]
struct HopVote {
    candidate: Option<u8>,
    /// The votes by which `candidate` leads.
    lead: u8,
    /// Last octet of the address that voted last.
    last_voter: u8,
}

/// The /24 or /64 of an address.
fn network(ip: IpAddr) -> IpNet {
    match ip {
        IpAddr::V4(ip) => Ipv4Net::new_assert(ip, 24).trunc().into(),
        IpAddr::V6(ip) => Ipv6Net::new_assert(ip, 64).trunc().into(),
    }
}

/// The last octet of an address.
fn host(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => ip.octets()[15],
    }
}

impl PathTable {
    /// True if the request may be sent now. Otherwise it is queued, and `next_waiting` returns it later.
    pub(crate) fn admit_or_queue(&mut self, peer: IpAddr, request: SlotRef, now: u64) -> bool {
        let network = network(peer);
        let pace = &mut self.networks.get_or_default(network).pace;
        pace.expire_samples(now);
        if pace.is_ready(now) {
            pace.on_sent(now);
            return true;
        }

        let waiting = self.waiting.entry(network).or_default();
        if waiting.is_empty() {
            self.due.insert((pace.ready_at(), network));
        }
        waiting.push_back(request);
        false
    }

    /// The next request whose turn has come.
    pub(crate) fn next_waiting(&mut self, now: u64) -> Option<SlotRef> {
        loop {
            let (at, network) = *self.due.first().filter(|(at, _)| *at <= now)?;
            self.due.remove(&(at, network));

            let ready_at = self.networks.get_or_default(network).pace.ready_at();
            if ready_at > now {
                self.due.insert((ready_at, network));
                continue;
            }

            let waiting = self.waiting.entry(network).or_default();
            let next = waiting.pop_front();
            if waiting.is_empty() {
                self.waiting.remove(&network);
            } else {
                self.due.insert((now, network));
            }
            return next;
        }
    }

    /// When `next_waiting` may return a request.
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Records a response from a peer.
    pub(crate) fn on_response(&mut self, peer: IpAddr, sample: PathSample, now: u64) {
        let path = self.networks.get_or_default(network(peer));
        if now > path.last_response_at + MAX_STATS_AGE {
            *path = PathState { pace: path.pace, ..PathState::default() };
        }
        path.record(host(peer), sample, now);
    }

    /// Records a congestion signal for a request to this peer.
    pub(crate) fn on_congestion(&mut self, peer: IpAddr, signal: CongestionSignal, now: u64) {
        self.networks.get_or_default(network(peer)).pace.on_congestion(signal, now);
    }

    /// True if a request sent at that time exceeded the path's capacity, so that it does not count as a try.
    pub(crate) fn was_too_fast(&mut self, peer: IpAddr, sent_at: u64) -> bool {
        self.networks.get(network(peer)).is_some_and(|path| path.pace.was_too_fast(sent_at))
    }

    /// The statistics, in no order. Networks without a measured round trip are left out.
    pub(crate) fn snapshot(&self, now: u64) -> Vec<(IpNet, PathStats)> {
        let recent = self.networks.iter().filter(|(_, path)| now <= path.last_response_at + MAX_STATS_AGE);
        recent.filter_map(|(prefix, path)| Some((*prefix, path.stats()?))).collect()
    }
}

impl PathState {
    fn record(&mut self, host: u8, sample: PathSample, now: u64) {
        if let Some(rtt) = sample.rtt {
            self.rtt.sample(rtt);
        }

        if let Some(lost) = sample.lost {
            self.sent += 1 + u16::from(lost);
            self.lost += u16::from(lost);
            if self.sent >= LOSS_WINDOW {
                self.sent /= 2;
                self.lost /= 2;
            }
            if let Some(asked_at) = sample.asked_at {
                self.pace.on_response(host, asked_at, lost, now);
            }
        }

        if let Some(hops) = sample.ttl.and_then(hops_from_ttl) {
            self.hops.vote(host, hops, now > self.last_response_at + VOTE_INTERVAL);
        }
        self.last_response_at = now;
    }

    fn stats(&self) -> Option<PathStats> {
        let loss = u32::from(self.lost) * 1000 / u32::from(self.sent.max(1));
        Some(PathStats { rtt: self.rtt.smoothed()?, loss_per_mille: loss as u16, hops: self.hops.candidate })
    }
}

impl HopVote {
    /// Records a device's hop count. The last voter's next vote counts only if `may_repeat` is set.
    fn vote(&mut self, voter: u8, hops: u8, may_repeat: bool) {
        let counts = may_repeat || self.last_voter != voter || self.candidate.is_none();
        let weight = u8::from(counts);
        self.last_voter = voter;

        match self.candidate {
            Some(candidate) if candidate == hops => self.lead = (self.lead + weight).min(MAX_VOTE_LEAD),
            // No second vote supports the old candidate.
            _ if self.lead + weight <= 1 => {
                self.candidate = Some(hops);
                self.lead = 1;
            }
            _ => self.lead -= weight,
        }
    }
}

/// The number of routers that a response passed: each decrements its TTL, which starts at one of a few values.
pub(crate) fn hops_from_ttl(ttl: u8) -> Option<u8> {
    // Only some old print servers start at 32. A packet that starts at 64 never arrives with so little left.
    let initial = [32, 64, 128, 255].into_iter().find(|initial| *initial >= ttl)?;
    let hops = initial - ttl;
    (hops <= MAX_HOPS).then_some(hops)
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddr};
    use std::sync::Arc;

    use super::*;
    use crate::rate::aimd::RATE_RESET_AFTER;
    use crate::sim::{AgentVersion, SimAgent, SimConditions, SnmpSim};
    use crate::{AnyRequest, Credential, RetryPolicy, SnmpOptions, SnmpRequest};

    const REQUEST: SlotRef = SlotRef { slot: 7, id: 7 };
    const HOUR: u64 = 3_600_000_000;

    fn ip(host: u8) -> IpAddr {
        Ipv4Addr::new(10, 0, 0, host).into()
    }

    fn sample_with_ttl(ttl: u8) -> PathSample {
        PathSample { rtt: Some(20_000), lost: Some(0), asked_at: None, ttl: Some(ttl) }
    }

    /// The statistics of the only network, at this time since the engine started.
    fn only_stats(paths: &PathTable, micros: u64) -> Option<PathStats> {
        let all = paths.snapshot(micros);
        assert!(all.iter().all(|(network, _)| network.to_string() == "10.0.0.0/24"), "{all:?}");
        all.first().map(|(_, stats)| *stats)
    }

    #[test]
    fn hop_count_is_derived_from_the_remaining_ttl() {
        for (ttl, routers) in
            [(64, 0), (61, 3), (33, 31), (128, 0), (120, 8), (255, 0), (250, 5), (32, 0), (30, 2)]
        {
            assert_eq!(hops_from_ttl(ttl), Some(routers), "{ttl}");
        }
        assert_eq!([90, 200].map(hops_from_ttl), [None; 2], "more hops than is plausible");
    }

    #[test]
    fn network_hop_count_follows_the_majority_of_devices_not_of_responses() {
        let mut paths = PathTable::default();
        (1..=5).for_each(|host| paths.on_response(ip(host), sample_with_ttl(61), 0));
        // The router in front of them answers for itself.
        (0..300).for_each(|now| paths.on_response(ip(254), sample_with_ttl(253), now));
        assert_eq!(only_stats(&paths, 0).unwrap().hops, Some(3));

        (1..=5).for_each(|host| paths.on_response(ip(host), sample_with_ttl(60), 0));
        assert_eq!(only_stats(&paths, 0).unwrap().hops, Some(4), "the route has changed");

        let mut alone = PathTable::default();
        for ttl in [61, 61, 60] {
            alone.on_response(ip(1), sample_with_ttl(ttl), 0);
        }
        assert_eq!(only_stats(&alone, 0).unwrap().hops, Some(4), "no other device disagrees");
    }

    #[test]
    fn path_statistics_of_a_long_silent_network_expire() {
        let mut paths = PathTable::default();
        paths.on_response(ip(1), PathSample { lost: Some(1), ..sample_with_ttl(64) }, HOUR);
        assert_eq!(only_stats(&paths, 5 * HOUR).unwrap().loss_per_mille, 500);
        assert_eq!(only_stats(&paths, 8 * HOUR), None);

        paths.on_response(ip(1), sample_with_ttl(64), 8 * HOUR);
        assert_eq!(only_stats(&paths, 8 * HOUR).unwrap().loss_per_mille, 0, "the old samples are gone");
    }

    #[test]
    fn packet_loss_is_measured_from_responders_and_not_from_silent_addresses() {
        let conditions = SimConditions { lost: 100, delay: (20_000, 20_000), ..SimConditions::default() };
        let mut sim =
            SnmpSim::new(SnmpOptions { rate: 0, seed: 1, retries: 8, ..SnmpOptions::default() }, conditions);
        let peer = |host| SocketAddr::new(ip(host), 161);
        for host in 1..=100 {
            sim.devices.insert(peer(host), SimAgent { ttl: 62, ..SimAgent::new(AgentVersion::V2c) });
        }
        let public = Arc::new(Credential::v2c("public").unwrap());
        let request = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();

        for _ in 0..5 {
            (1..=200).for_each(|host| {
                sim.core.request(1, peer(host), public.clone(), &request, RetryPolicy::Normal)
            });
            (1..=200).for_each(|_| drop(sim.result()));
        }

        let all = sim.core.path_stats(sim.instant());
        let [(network, stats)] = all[..] else { panic!("{all:?}") };
        assert_eq!((network, stats.hops), ("10.0.0.0/24".parse().unwrap(), Some(2)));
        assert_eq!(stats.rtt, Duration::from_millis(40));
        // A tenth is lost on the way there, and a tenth of the rest on the way back.
        assert!((140..=240).contains(&stats.loss_per_mille), "{stats:?}");
    }

    #[test]
    fn loss_at_several_devices_throttles_a_network_but_at_one_does_not() {
        let ip = |host| IpAddr::from([10, 1, 0, host]);
        let mut paths = PathTable::default();
        let lose = |paths: &mut PathTable, host, now| {
            assert!(paths.admit_or_queue(ip(host), REQUEST, now));
            let sample = PathSample { lost: Some(1), asked_at: Some(now), ..PathSample::default() };
            paths.on_response(ip(host), sample, now);
        };

        (0..100).for_each(|n| lose(&mut paths, 1, n * 10_000));
        (2..=5).for_each(|host| lose(&mut paths, host, 1_000_000));
        assert!((0..9).all(|_| paths.admit_or_queue(ip(1), REQUEST, 1_000_000)), "five devices are too few");

        lose(&mut paths, 6, 1_000_000);
        let now = 1_000_001;
        assert_eq!(
            (0..9).filter(|_| paths.admit_or_queue(ip(1), REQUEST, now)).count(),
            1,
            "the others wait"
        );
        assert!(
            (0..9).all(|_| paths.admit_or_queue([10, 1, 1, 1].into(), REQUEST, now)),
            "other networks do not wait"
        );

        assert_eq!(paths.next_waiting(now), None);
        let at = paths.next_at().unwrap();
        assert_eq!(paths.next_waiting(at), Some(REQUEST));

        let later = at + RATE_RESET_AFTER;
        assert!((0..9).all(|_| paths.admit_or_queue(ip(1), REQUEST, later)), "nothing was lost for long");
    }

    /// Adds `count` agents in the /24 that begins with these three bytes, and returns their addresses.
    fn add_devices(sim: &mut SnmpSim, [a, b, c]: [u8; 3], count: u8) -> Vec<SocketAddr> {
        let peers: Vec<_> = (1..=count).map(|host| SocketAddr::from(([a, b, c, host], 161))).collect();
        sim.devices.extend(peers.iter().map(|peer| (*peer, SimAgent::new(AgentVersion::V2c))));
        peers
    }

    /// Reads each device with five consecutive requests. Returns how long each read took, or `None` if it failed.
    fn read(sim: &mut SnmpSim, peers: &[SocketAddr]) -> Vec<Option<Duration>> {
        let public = Arc::new(Credential::v2c("public").unwrap());
        let request: AnyRequest = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
        let ask = |sim: &mut SnmpSim, index: usize| {
            sim.core.request(index as u64, peers[index], public.clone(), &request, RetryPolicy::WakeSleeping);
        };
        let began = sim.now;

        let mut asked = vec![1; peers.len()];
        let mut took = vec![None; peers.len()];
        let mut open = peers.len();
        (0..peers.len()).for_each(|index| ask(sim, index));
        while open > 0 {
            let (ticket, result) = sim.result();
            let index = ticket as usize;
            if result.is_ok() && asked[index] < 5 {
                asked[index] += 1;
                ask(sim, index);
            } else {
                took[index] = result.ok().map(|_| sim.now - began);
                open -= 1;
            }
        }
        took
    }

    fn sim_with_bottleneck(seed: u64, bottleneck: u64) -> SnmpSim {
        let conditions = SimConditions { bottleneck, delay: (10_000, 10_000), ..SimConditions::default() };
        let mut sim = SnmpSim::new(SnmpOptions { rate: 500, seed, ..SnmpOptions::default() }, conditions);
        sim.behind = Some("10.1.0.0/16".parse().unwrap());
        sim
    }

    #[test]
    fn reads_through_a_bottleneck_complete_with_few_retries_and_delay_no_other_network() {
        for seed in 1..4 {
            let mut together = sim_with_bottleneck(seed, 50);
            let mut peers = add_devices(&mut together, [10, 1, 0], 200);
            peers.extend(add_devices(&mut together, [10, 2, 0], 20));
            let took = read(&mut together, &peers);
            assert!(took.iter().all(Option::is_some), "seed {seed}: {took:?}");
            assert!(
                took[200..].iter().all(|took| *took < Some(Duration::from_secs(2))),
                "seed {seed}: {took:?}"
            );

            // With each device in a network of its own, nothing paces the reads through the same bottleneck.
            let mut apart = sim_with_bottleneck(seed, 50);
            let peers: Vec<_> = (0..200).flat_map(|net| add_devices(&mut apart, [10, 1, net], 1)).collect();
            let complete = read(&mut apart, &peers).iter().flatten().count();
            assert!(complete < 150, "seed {seed}: {complete}");
            let repeated = [&together, &apart].map(|sim| sim.stats().retransmissions);
            assert!(repeated[0] * 5 < repeated[1] * 3, "seed {seed}: {repeated:?}");
        }
    }

    #[test]
    fn a_few_waking_devices_do_not_throttle_their_network() {
        let mut sim = sim_with_bottleneck(1, 0);
        let peers = add_devices(&mut sim, [10, 1, 0], 30);
        // One device misses three transmissions, and four miss the first.
        for (peer, millis) in peers.iter().zip([5_900, 800, 800, 800, 800]) {
            sim.devices.get_mut(peer).unwrap().awake_at = Duration::from_millis(millis);
        }

        for slowest in [7, 1] {
            let took = read(&mut sim, &peers);
            let late = |took: &Option<Duration>| *took > Some(Duration::from_secs(slowest));
            assert!(took.iter().all(|took| took.is_some() && !late(took)), "{took:?}");
        }
        assert_eq!(sim.stats().retransmissions, 3 + 4);
    }
}
