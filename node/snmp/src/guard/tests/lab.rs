//! Model of a site behind one router, which may be a firewall, fail, or police ARP.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_proto::router_report::RouterReport;

use crate::engine::{EngineCore, IcmpError};
use crate::guard::bits;
use crate::rate::pacing::SplitMix64;
use crate::sim::{AgentVersion, SimAgent};
use crate::{Credential, SlowdownCause, SnmpOptions, Sweep, SweepEvent, SweepPass, SweepPasses};

pub(super) const ROUTER: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 168, 0, 1));
pub(super) const ROUND_TRIP: Duration = Duration::from_millis(5);

pub(super) fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

pub(super) fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

pub(super) struct TokenBucket {
    interval: Duration,
    burst: u32,
    used_until: Duration,
}

impl TokenBucket {
    pub(super) fn new(rate: u32, burst: u32) -> TokenBucket {
        TokenBucket { interval: secs(1) / rate, burst, used_until: Duration::ZERO }
    }

    fn take(&mut self, now: Duration) -> bool {
        let has_token = self.used_until < now + self.interval * self.burst;
        if has_token {
            self.used_until = self.used_until.max(now) + self.interval;
        }
        has_token
    }
}

/// A session lasts for `timeout` after its latest packet.
pub(super) struct SessionTable {
    size: usize,
    timeout: Duration,
    last_used: BTreeMap<(IpAddr, u64), Duration>,
    passed: VecDeque<LabPacket>,
}

impl SessionTable {
    pub(super) fn new(size: usize, seconds: u64) -> SessionTable {
        SessionTable { size, timeout: secs(seconds), last_used: BTreeMap::new(), passed: VecDeque::new() }
    }

    fn admit(&mut self, packet: LabPacket) -> bool {
        while let Some(old) = self.passed.front().copied().filter(|old| old.at + self.timeout <= packet.at) {
            self.passed.pop_front();
            if self.last_used.get(&(old.to, old.port)) == Some(&old.at) {
                self.last_used.remove(&(old.to, old.port));
            }
        }

        let passes =
            self.last_used.len() < self.size || self.last_used.contains_key(&(packet.to, packet.port));
        if passes {
            self.last_used.insert((packet.to, packet.port), packet.at);
            self.passed.push_back(packet);
        }
        passes
    }
}

#[derive(Clone, Copy)]
pub(super) struct LabPacket {
    pub(super) at: Duration,
    pub(super) to: IpAddr,
    /// A check's source port; 0 for the engine's own.
    pub(super) port: u64,
}

type LabReply = Result<Vec<u8>, IcmpError>;

pub(super) struct RoutedSite {
    pub(super) core: EngineCore,
    pub(super) now: Duration,
    pub(super) began: Instant,
    rng: SplitMix64,
    replies: BTreeMap<(Duration, usize), (LabPacket, LabReply)>,

    pub(super) printers: BTreeMap<IpAddr, SimAgent>,
    gateways: BTreeSet<IpAddr>,
    pub(super) lost_per_mille: u64,
    pub(super) sessions: Option<SessionTable>,
    pub(super) outages: Vec<(IpNet, Range<Duration>)>,
    pub(super) outage_error: Option<IcmpError>,
    /// More new addresses than this block the source for that time.
    pub(super) scan_detection: Option<(TokenBucket, Duration)>,
    seen: BTreeSet<IpAddr>,
    /// Limits the packets to addresses that have not answered.
    pub(super) arp_policer: Option<TokenBucket>,
    /// The router's error for the absent hosts of a network, and its delay.
    pub(super) errors: Vec<(IpNet, IcmpError, Duration)>,
    /// Limits those errors and the gateways' own together.
    pub(super) icmp_limit: Option<TokenBucket>,

    pub(super) sent: Vec<LabPacket>,
    pub(super) denied: usize,
    pub(super) found: BTreeSet<IpAddr>,
    pub(super) finished: usize,
    pub(super) unconfirmed: BTreeSet<IpNet>,
    pub(super) lost_ranges: BTreeMap<IpNet, IpNet>,
    pub(super) reports: BTreeMap<IpNet, RouterReport>,
    pub(super) causes: Vec<SlowdownCause>,
}

impl RoutedSite {
    pub(super) fn new(rate: u32) -> RoutedSite {
        let began = Instant::now();
        RoutedSite {
            core: EngineCore::new(
                SnmpOptions { rate, seed: 1, ..SnmpOptions::default() },
                Arc::default(),
                began,
            ),
            now: Duration::ZERO,
            began,
            rng: SplitMix64::new(1),
            replies: BTreeMap::new(),
            printers: BTreeMap::new(),
            gateways: BTreeSet::new(),
            lost_per_mille: 0,
            sessions: None,
            outages: Vec::new(),
            outage_error: None,
            scan_detection: None,
            seen: BTreeSet::new(),
            arp_policer: None,
            errors: Vec::new(),
            icmp_limit: None,
            sent: Vec::new(),
            denied: 0,
            found: BTreeSet::new(),
            finished: 0,
            unconfirmed: BTreeSet::new(),
            lost_ranges: BTreeMap::new(),
            reports: BTreeMap::new(),
            causes: Vec::new(),
        }
    }

    pub(super) fn add_printer(&mut self, ip: IpAddr) {
        self.printers.insert(ip, SimAgent::new(AgentVersion::V1AndV2c));
    }

    /// Gives each /24 a gateway and so many printers.
    pub(super) fn populate(&mut self, prefix: &str, printers: usize) {
        for range in net(prefix).subnets(24).unwrap() {
            let mut rng = SplitMix64::new(bits(range.addr()) as u64);
            let mut hosts: Vec<IpAddr> = range.hosts().collect();
            self.gateways.insert(hosts.remove(0));
            for _ in 0..printers {
                self.add_printer(hosts.remove(rng.below(hosts.len() as u64) as usize));
            }
        }
    }

    pub(super) fn begin(&mut self, prefix: &str, pass: SweepPass) -> u32 {
        let peers = net(prefix).subnets(32).unwrap().map(|host| SocketAddr::new(host.addr(), 161));
        let credentials =
            [Credential::v2c("public"), Credential::v1("public")].map(|it| Arc::new(it.unwrap()));
        let sweep = Sweep { peers: Box::new(peers), credentials: credentials.into(), oids: Vec::new() };
        self.core.sweep_in_passes(sweep, &SweepPasses { pass, ..SweepPasses::default() })
    }

    /// Runs both passes until they end, or for so many seconds.
    pub(super) fn search(&mut self, prefix: &str, seconds: u64) -> u32 {
        self.search_in(SweepPass::Both, prefix, seconds)
    }

    pub(super) fn search_in(&mut self, pass: SweepPass, prefix: &str, seconds: u64) -> u32 {
        let sweep = self.begin(prefix, pass);
        let until = self.now + secs(seconds);
        while self.now < until && self.core.sweeps.contains_key(&sweep) {
            self.run(1);
        }
        sweep
    }

    pub(super) fn run(&mut self, seconds: u64) {
        self.run_for(secs(seconds));
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.now + time;
        while self.now < until {
            // A sweep's end takes a second call.
            self.transmit();
            self.transmit();
            self.take_events();

            let timeout = self.core.poll_timeout().map(|at| at - self.began);
            assert!(timeout.is_none_or(|at| at > self.now), "the driver would spin at {:?}", self.now);
            let arrival = self.replies.keys().next().map(|(at, _)| *at);
            // A real timer is a little late.
            let lateness = Duration::from_micros(self.rng.below(3_000));
            self.now = timeout.into_iter().chain(arrival).fold(until, Duration::min) + lateness;

            self.receive();
            self.core.handle_timeout(self.began + self.now);
        }
    }

    /// The most packets to a network in one second, from a time on.
    pub(super) fn peak_rate(&self, prefix: &str, from_second: u64) -> usize {
        let prefix = net(prefix);
        let mut by_second: BTreeMap<u64, usize> = BTreeMap::new();
        for packet in self.sent.iter().filter(|packet| prefix.contains(&packet.to)) {
            *by_second.entry(packet.at.as_secs()).or_default() += 1;
        }
        by_second.range(from_second..).map(|(_, packets)| *packets).max().unwrap()
    }

    fn transmit(&mut self) {
        let now = self.began + self.now;
        let mut bytes = Vec::new();
        while let Some(check) = self.core.poll_check(now, &mut bytes) {
            self.route(LabPacket { at: self.now, to: check.peer.ip(), port: check.port }, &bytes);
        }
        while let Some(peer) = self.core.poll_transmit(now, |_| true, &mut bytes) {
            self.route(LabPacket { at: self.now, to: peer.ip(), port: 0 }, &bytes);
        }
    }

    fn route(&mut self, packet: LabPacket, bytes: &[u8]) {
        self.sent.push(packet);
        let LabPacket { at, to, .. } = packet;

        let mut delay = ROUND_TRIP;
        let reply = if self.outages.iter().any(|(network, time)| network.contains(&to) && time.contains(&at))
        {
            self.outage_error.map(Err)
        } else if !self.passes(packet) {
            self.denied += 1;
            None
        } else if let Some(printer) = self.printers.get_mut(&to) {
            printer.receive(bytes, at).map(Ok)
        } else if self.gateways.contains(&to) {
            Some(Err(IcmpError::ClosedPort))
        } else {
            let error = self.errors.iter().find(|(network, ..)| network.contains(&to));
            delay += error.map_or(Duration::ZERO, |(.., delay)| *delay);
            error.map(|(_, error, _)| Err(*error))
        };

        if let Some(reply) = reply {
            self.replies.insert((at + delay, self.sent.len()), (packet, reply));
        }
    }

    fn passes(&mut self, packet: LabPacket) -> bool {
        let LabPacket { at, to, .. } = packet;
        if let Some((bucket, block_time)) = &mut self.scan_detection
            && self.seen.insert(to)
            && !bucket.take(at)
        {
            self.outages.push((net("0.0.0.0/0"), at..at + *block_time));
        }

        let is_resolved = || self.gateways.contains(&to) || self.found.contains(&to);
        self.sessions.as_mut().is_none_or(|sessions| sessions.admit(packet))
            && self.arp_policer.as_mut().is_none_or(|policer| is_resolved() || policer.take(at))
            && self.rng.below(1_000) >= self.lost_per_mille
    }

    fn receive(&mut self) {
        let now = self.began + self.now;
        while let Some(entry) = self.replies.first_entry().filter(|entry| entry.key().0 <= self.now) {
            let (LabPacket { to, port, .. }, reply) = entry.remove();
            if reply.is_err() && self.icmp_limit.as_mut().is_some_and(|limit| !limit.take(self.now)) {
                continue;
            }

            let peer = SocketAddr::new(to, 161);
            let is_from_host = matches!(reply, Ok(_) | Err(IcmpError::ClosedPort));
            match reply {
                _ if port > 0 => self.core.handle_check_reply(port, is_from_host, now),
                Ok(bytes) => self.core.handle_datagram(peer, None, &bytes, now),
                Err(error) => {
                    self.core.handle_icmp(peer, error, Some(if is_from_host { to } else { ROUTER }), now)
                }
            }
        }
    }

    fn take_events(&mut self) {
        for sweep in Vec::from_iter(self.core.sweeps.keys().copied()) {
            while let Some(event) = self.core.poll_sweep_event(sweep) {
                match event {
                    SweepEvent::Answered { peer, .. } => assert!(self.found.insert(peer.ip())),
                    SweepEvent::Progress { finished, unconfirmed, lost_ranges, reports, .. } => {
                        self.lost_ranges.extend(lost_ranges);
                        self.finished += finished.len();
                        self.unconfirmed.extend(unconfirmed);
                        self.reports.extend(reports);
                    }
                    SweepEvent::NeedsCredentials { .. } | SweepEvent::Done(_) => {}
                }
            }
        }

        let cause = self.core.counters.slowdown().map(|slowdown| slowdown.cause);
        self.causes.extend(cause.filter(|cause| !self.causes.contains(cause)));
    }
}
