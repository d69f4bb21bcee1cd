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
    /// Smoothed round trip of all who answer there, with the time that they take to answer.
    pub rtt: Duration,
    /// Of 1000 transmissions to those who answer, so many came to nothing, there or back.
    pub loss_per_mille: u16,
    /// Routers in between; `None` where the answers' time to live does not tell.
    pub hops: Option<u8>,
}

/// The measurements from one response.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PathSample {
    /// Its round trip, where it is known which transmission it answers.
    pub(crate) rtt: Option<u64>,
    /// Transmissions before that one that the way is to blame for; `None` where that cannot be told.
    pub(crate) lost: Option<u8>,
    /// When the first transmission went out that counts, where it answers a request and no sweep.
    pub(crate) asked_at: Option<u64>,
    /// What was left of its time to live, or hop limit.
    pub(crate) ttl: Option<u8>,
}

/// The known paths, and the requests that are queued for congested ones.
#[derive(Default)]
pub(crate) struct PathTable {
    networks: BoundedMap<IpNet, PathState, MAX_NETWORKS>,
    /// Requests queued for a congested path: at most one for each peer, and `SnmpOptions::window` in all.
    waiting: BTreeMap<IpNet, VecDeque<SlotRef>>,
    /// The networks in `waiting`, by when the next request may go.
    due: BTreeSet<(u64, IpNet)>,
}

#[derive(Clone, Copy, Debug, Default)]
struct PathState {
    /// When the last answer came.
    last_response_at: u64,
    rtt: RttEstimator,
    sent: u16,
    lost: u16,
    hops: HopVote,
    /// Of the requests into it.
    pace: Aimd<ReadThroughput>,
}

/// The hop count that most devices show (Boyer-Moore majority vote). Outliers are a router that responds for
/// itself, and so is nearer than the devices behind it, and devices with an unusual initial TTL.
#[derive(Clone, Copy, Debug, Default)]
struct HopVote {
    candidate: Option<u8>,
    lead: u8,
    /// Last octet of the address that voted last.
    last_voter: u8,
}

/// The network of an address, as it is remembered.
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
            let open_at = self.networks.get_or_default(network).pace.ready_at();
            if open_at > now {
                self.due.insert((open_at, network));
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

    /// When `next_waiting` may give one.
    pub(crate) fn next_at(&self) -> Option<u64> {
        self.due.first().map(|(at, _)| *at)
    }

    /// Records a response from a peer.
    pub(crate) fn on_response(&mut self, peer: IpAddr, answer: PathSample, now: u64) {
        let network = self.networks.get_or_default(network(peer));
        if now > network.last_response_at + MAX_STATS_AGE {
            *network = PathState { pace: network.pace, ..PathState::default() };
        }
        network.record(host(peer), answer, now);
    }

    /// Records a congestion signal for a request to this peer.
    pub(crate) fn on_congestion(&mut self, peer: IpAddr, complaint: CongestionSignal, now: u64) {
        self.networks.get_or_default(network(peer)).pace.on_congestion(complaint, now);
    }

    /// True if a request sent at that time exceeded the path's capacity, so that it does not count as a try.
    pub(crate) fn was_too_fast(&mut self, peer: IpAddr, sent_at: u64) -> bool {
        self.networks.get(network(peer)).is_some_and(|network| network.pace.was_too_fast(sent_at))
    }

    /// The statistics, in no order. Networks without a measured round trip are left out.
    pub(crate) fn snapshot(&self, now: u64) -> Vec<(IpNet, PathStats)> {
        let known =
            self.networks.iter().filter(|(_, network)| now <= network.last_response_at + MAX_STATS_AGE);
        known.filter_map(|(prefix, network)| Some((*prefix, network.stats()?))).collect()
    }
}

impl PathState {
    fn record(&mut self, host: u8, answer: PathSample, now: u64) {
        if let Some(rtt) = answer.rtt {
            self.rtt.sample(rtt);
        }
        if let Some(lost) = answer.lost {
            self.sent += 1 + u16::from(lost);
            self.lost += u16::from(lost);
            if self.sent >= LOSS_WINDOW {
                (self.sent, self.lost) = (self.sent / 2, self.lost / 2);
            }
            if let Some(asked_at) = answer.asked_at {
                self.pace.on_response(host, asked_at, lost, now);
            }
        }
        if let Some(hops) = answer.ttl.and_then(hops) {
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
    /// Records a device's hop count; `anew` lets the last voter vote again.
    fn vote(&mut self, speaker: u8, hops: u8, anew: bool) {
        let speaks = anew || self.last_voter != speaker || self.candidate.is_none();
        self.last_voter = speaker;
        let voice = u8::from(speaks);
        match self.candidate {
            Some(most) if most == hops => self.lead = (self.lead + voice).min(MAX_VOTE_LEAD),
            // Nobody has a second voice for the other distance.
            _ if self.lead + voice <= 1 => (self.candidate, self.lead) = (Some(hops), 1),
            _ => self.lead -= voice,
        }
    }
}

/// Routers that an answer passed: each takes one off its time to live, which begins with one of a few values.
fn hops(ttl: u8) -> Option<u8> {
    // Only some old print servers begin with 32. Of what begins with 64, nothing gets here with so little.
    let began = [32, 64, 128, 255].into_iter().find(|began| *began >= ttl)?;
    Some(began - ttl).filter(|hops| *hops <= MAX_HOPS)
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

    fn from(ttl: u8) -> PathSample {
        PathSample { rtt: Some(20_000), lost: Some(0), asked_at: None, ttl: Some(ttl) }
    }

    /// What is known of the only network, so long after the engine began.
    fn line(lines: &PathTable, micros: u64) -> Option<PathStats> {
        let known = lines.snapshot(micros);
        assert!(known.iter().all(|(network, _)| network.to_string() == "10.0.0.0/24"), "{known:?}");
        known.first().map(|(_, line)| *line)
    }

    #[test]
    fn routers_are_counted_by_what_is_left_of_the_time_to_live() {
        for (ttl, routers) in
            [(64, 0), (61, 3), (33, 31), (128, 0), (120, 8), (255, 0), (250, 5), (32, 0), (30, 2)]
        {
            assert_eq!(hops(ttl), Some(routers), "{ttl}");
        }
        assert_eq!([90, 200].map(hops), [None; 2], "nobody is as far away");
    }

    #[test]
    fn most_devices_say_how_far_it_is_and_not_who_says_most() {
        let mut lines = PathTable::default();
        (1..=5).for_each(|host| lines.on_response(ip(host), from(61), 0));
        // The router before them answers for itself.
        (0..300).for_each(|now| lines.on_response(ip(254), from(253), now));
        assert_eq!(line(&lines, 0).unwrap().hops, Some(3));
        (1..=5).for_each(|host| lines.on_response(ip(host), from(60), 0));
        assert_eq!(line(&lines, 0).unwrap().hops, Some(4), "the way has changed");
        let mut alone = PathTable::default();
        for ttl in [61, 61, 60] {
            alone.on_response(ip(1), from(ttl), 0);
        }
        assert_eq!(line(&alone, 0).unwrap().hops, Some(4), "nobody says otherwise");
    }

    #[test]
    fn what_is_old_is_forgotten() {
        let mut lines = PathTable::default();
        lines.on_response(ip(1), PathSample { lost: Some(1), ..from(64) }, HOUR);
        assert_eq!(line(&lines, 5 * HOUR).unwrap().loss_per_mille, 500);
        assert_eq!(line(&lines, 8 * HOUR), None);
        lines.on_response(ip(1), from(64), 8 * HOUR);
        assert_eq!(line(&lines, 8 * HOUR).unwrap().loss_per_mille, 0, "it begins anew");
    }

    #[test]
    fn who_is_silent_tells_nothing_and_who_answers_tells_what_was_lost() {
        let weather = SimConditions { lost: 100, delay: (20_000, 20_000), ..SimConditions::default() };
        let mut world =
            SnmpSim::new(SnmpOptions { rate: 0, seed: 1, retries: 8, ..SnmpOptions::default() }, weather);
        let peer = |host| SocketAddr::new(ip(host), 161);
        for host in 1..=100 {
            world.devices.insert(peer(host), SimAgent { ttl: 62, ..SimAgent::new(AgentVersion::V2c) });
        }
        let public = Arc::new(Credential::v2c("public").unwrap());
        let question = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
        for _ in 0..5 {
            (1..=200).for_each(|host| {
                world.core.request(1, peer(host), public.clone(), &question, RetryPolicy::Normal)
            });
            (1..=200).for_each(|_| drop(world.result()));
        }
        let known = world.core.path_stats(world.instant());
        let [(network, line)] = known[..] else { panic!("{known:?}") };
        assert_eq!((network, line.hops), ("10.0.0.0/24".parse().unwrap(), Some(2)));
        assert_eq!(line.rtt, Duration::from_millis(40));
        // A tenth there and a tenth of the rest on the way back.
        assert!((140..=240).contains(&line.loss_per_mille), "{line:?}");
    }

    #[test]
    fn several_devices_that_lose_make_a_line_thin_and_one_does_not() {
        let ip = |host| IpAddr::from([10, 1, 0, host]);
        let mut lines = PathTable::default();
        let lose = |lines: &mut PathTable, host, now| {
            assert!(lines.admit_or_queue(ip(host), REQUEST, now));
            let answer = PathSample { lost: Some(1), asked_at: Some(now), ..PathSample::default() };
            lines.on_response(ip(host), answer, now);
        };
        (0..100).for_each(|n| lose(&mut lines, 1, n * 10_000));
        (2..=5).for_each(|host| lose(&mut lines, host, 1_000_000));
        assert!((0..9).all(|_| lines.admit_or_queue(ip(1), REQUEST, 1_000_000)), "five are no crowd");
        lose(&mut lines, 6, 1_000_000);
        let now = 1_000_001;
        assert_eq!(
            (0..9).filter(|_| lines.admit_or_queue(ip(1), REQUEST, now)).count(),
            1,
            "the others wait"
        );
        assert!(
            (0..9).all(|_| lines.admit_or_queue([10, 1, 1, 1].into(), REQUEST, now)),
            "elsewhere nobody does"
        );
        assert_eq!(lines.next_waiting(now), None);
        let at = lines.next_at().unwrap();
        assert_eq!(lines.next_waiting(at), Some(REQUEST));
        let later = at + RATE_RESET_AFTER;
        assert!((0..9).all(|_| lines.admit_or_queue(ip(1), REQUEST, later)), "nothing was lost for long");
    }

    /// So many devices of a network, answering.
    fn devices(world: &mut SnmpSim, [a, b, c]: [u8; 3], count: u8) -> Vec<SocketAddr> {
        let peers: Vec<_> = (1..=count).map(|host| SocketAddr::from(([a, b, c, host], 161))).collect();
        world.devices.extend(peers.iter().map(|peer| (*peer, SimAgent::new(AgentVersion::V2c))));
        peers
    }

    /// Reads devices, each by five questions one after another; gives how long each read took, `None` where it failed.
    fn read(world: &mut SnmpSim, peers: &[SocketAddr]) -> Vec<Option<Duration>> {
        let public = Arc::new(Credential::v2c("public").unwrap());
        let question: AnyRequest = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
        let ask = |world: &mut SnmpSim, at: usize| {
            world.core.request(at as u64, peers[at], public.clone(), &question, RetryPolicy::WakeSleeping);
        };
        let began = world.now;
        let (mut asked, mut took, mut open) = (vec![1; peers.len()], vec![None; peers.len()], peers.len());
        (0..peers.len()).for_each(|at| ask(world, at));
        while open > 0 {
            let (ticket, result) = world.result();
            let at = ticket as usize;
            if result.is_ok() && asked[at] < 5 {
                asked[at] += 1;
                ask(world, at);
            } else {
                took[at] = result.ok().map(|_| world.now - began);
                open -= 1;
            }
        }
        took
    }

    fn world(seed: u64, bottleneck: u64) -> SnmpSim {
        let weather = SimConditions { bottleneck, delay: (10_000, 10_000), ..SimConditions::default() };
        let mut world = SnmpSim::new(SnmpOptions { rate: 500, seed, ..SnmpOptions::default() }, weather);
        world.behind = Some("10.1.0.0/16".parse().unwrap());
        world
    }

    #[test]
    fn reads_over_a_thin_line_are_complete_with_few_repetitions_and_hold_up_nobody_elsewhere() {
        for seed in 1..4 {
            let mut together = world(seed, 50);
            let mut peers = devices(&mut together, [10, 1, 0], 200);
            peers.extend(devices(&mut together, [10, 2, 0], 20));
            let took = read(&mut together, &peers);
            assert!(took.iter().all(Option::is_some), "seed {seed}: {took:?}");
            assert!(
                took[200..].iter().all(|took| *took < Some(Duration::from_secs(2))),
                "seed {seed}: {took:?}"
            );
            // Each in a network of its own, the same devices behind the same line have no pace.
            let mut apart = world(seed, 50);
            let peers: Vec<_> = (0..200).flat_map(|net| devices(&mut apart, [10, 1, net], 1)).collect();
            let complete = read(&mut apart, &peers).iter().flatten().count();
            assert!(complete < 150, "seed {seed}: {complete}");
            let repeated = [&together, &apart].map(|world| world.stats().retransmissions);
            assert!(repeated[0] * 5 < repeated[1] * 3, "seed {seed}: {repeated:?}");
        }
    }

    #[test]
    fn a_few_that_wake_up_slow_nobody_down() {
        let mut world = world(1, 0);
        let peers = devices(&mut world, [10, 1, 0], 30);
        // One misses three transmissions, and some the first.
        for (peer, millis) in peers.iter().zip([5_900, 800, 800, 800, 800]) {
            world.devices.get_mut(peer).unwrap().awake_at = Duration::from_millis(millis);
        }
        for slowest in [7, 1] {
            let took = read(&mut world, &peers);
            let late = |took: &Option<Duration>| *took > Some(Duration::from_secs(slowest));
            assert!(took.iter().all(|took| took.is_some() && !late(took)), "{took:?}");
        }
        assert_eq!(world.stats().retransmissions, 3 + 4);
    }
}
