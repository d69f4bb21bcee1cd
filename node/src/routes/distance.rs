//! Traceroute-style measurement of the hop count to an IPv4 address, for routers that do not reveal their
//! tables.
//!
//! Packets with a growing TTL go to the address, until ICMP reports their arrival instead of "time exceeded".
//! [`Traceroute`] is the sans-IO state machine; [`measure`] blocks and needs a thread that may block.
//!
//! An address gets at most [`MAX_PACKETS`] datagrams, at 20 a second or the node's rate limit if that is
//! lower. The result is never a guess: a routing loop, a firewall or a NAT-translated reply gives "unknown".

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use quire_platform::HopReply;
use quire_platform::traceroute::HopProber;

/// Datagrams to one address: 12 routers and two tries for some.
pub(crate) const MAX_PACKETS: u32 = 24;
/// Consecutive TTLs without a reply, after two tries each, that end the search. An absent address costs six
/// packets more than the routers before it.
const MAX_SILENT_HOPS: u32 = 3;
const TRIES_PER_HOP: u32 = 2;
/// Equal to the largest `hops` in the settings.
const MAX_HOPS: u32 = 32;
/// Six timeouts last longer than the three seconds after which a router gives up on ARP and reports "host
/// unreachable".
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);
/// At most 20 datagrams a second.
const MIN_SEND_INTERVAL: Duration = Duration::from_millis(50);

/// A router that answered "time exceeded" for a TTL.
#[derive(Clone, Copy, Debug)]
struct Hop {
    ttl: u32,
    router: IpAddr,
}

/// The number of routers before an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MeasuredHops {
    pub(crate) count: u32,
    /// The TTL before the arrival got no reply. Either the last router is silent, or that datagram arrived too, and the
    /// host limits the rate of its ICMP messages.
    is_upper_bound: bool,
}

impl MeasuredHops {
    /// A count that needs no correction.
    pub fn exact(count: u32) -> Self {
        MeasuredHops { count, is_upper_bound: false }
    }

    /// The count, where a lower one from another source corrects an upper bound.
    pub(crate) fn corrected_by(self, other: Option<u32>) -> u32 {
        other.filter(|_| self.is_upper_bound).map_or(self.count, |other| other.min(self.count))
    }
}

/// The measurement of one address.
#[derive(Debug, Default)]
struct Traceroute {
    ttl: u32,
    /// Unanswered datagrams at this TTL.
    tries: u32,
    /// Consecutive TTLs without a reply.
    silent_hops: u32,
    sent: u32,
    last_hop: Option<Hop>,
    routers_seen: BTreeSet<IpAddr>,
    is_done: bool,
    /// The result: the number of routers before the address, if that is known.
    hops: Option<u32>,
    is_upper_bound: bool,
}

impl Traceroute {
    fn new() -> Self {
        Traceroute { ttl: 1, ..Traceroute::default() }
    }

    /// The TTL of the next datagram. `None` when the measurement is over.
    fn poll(&mut self) -> Option<u32> {
        if self.is_done || self.sent >= MAX_PACKETS || self.ttl > MAX_HOPS + 1 {
            return None;
        }

        self.sent += 1;
        Some(self.ttl)
    }

    fn handle(&mut self, reply: HopReply) {
        match reply {
            HopReply::Exceeded { ttl, from } if ttl == self.ttl => {
                self.last_hop = Some(Hop { ttl, router: from });
                if self.routers_seen.insert(from) {
                    self.next_ttl();
                    self.silent_hops = 0;
                } else {
                    // The same router again: a routing loop.
                    self.end_with(None);
                }
            }
            HopReply::Arrived { ttl } => {
                self.is_upper_bound = self.silent_hops > 0;
                self.end_with(Some(ttl - 1));
            }
            // Only the router on the address's own link can know that the host is absent, and only after its ARP
            // requests time out. A router that answers at once has no route: its neighbours send it whole unused ranges.
            HopReply::NoHost { from } => {
                let last_hop = self.last_hop.filter(|hop| hop.router == from && self.silent_hops > 0);
                self.end_with(last_hop.map(|hop| hop.ttl));
            }
            HopReply::Refused => self.end_with(None),
            // A late reply to an earlier datagram counts as no reply.
            HopReply::Exceeded { .. } | HopReply::Silence => self.handle_no_reply(),
        }
    }

    fn next_ttl(&mut self) {
        self.ttl += 1;
        self.tries = 0;
    }

    fn handle_no_reply(&mut self) {
        self.tries += 1;
        if self.tries >= TRIES_PER_HOP {
            self.next_ttl();
            self.silent_hops += 1;
            if self.silent_hops >= MAX_SILENT_HOPS {
                self.end_with(None);
            }
        }
    }

    fn end_with(&mut self, hops: Option<u32>) {
        self.is_done = true;
        self.hops = hops;
    }

    fn finish(self) -> Option<MeasuredHops> {
        self.hops.map(|count| MeasuredHops { count, is_upper_bound: self.is_upper_bound })
    }
}

/// The addresses to measure in a segment without known devices. They are from its middle, where routers rarely are.
pub(crate) fn candidates(net: Ipv4Net, exclude: &[IpNet]) -> Vec<Ipv4Addr> {
    /// Addresses of one segment that are measured.
    const MAX_CANDIDATES: usize = 2;

    let first = u32::from(net.network());
    let last = u32::from(net.broadcast());
    let middle = first + (last - first) / 2;
    let hosts = (middle..=last).take(64).map(Ipv4Addr::from);

    // Network and broadcast addresses are not hosts, except in a /31 or /32.
    let is_host = |ip: &Ipv4Addr| net.prefix_len() >= 31 || (*ip != net.network() && *ip != net.broadcast());
    let allowed = |ip: &Ipv4Addr| !exclude.iter().any(|prefix| prefix.contains(&IpAddr::V4(*ip)));
    hosts.filter(is_host).filter(allowed).take(MAX_CANDIDATES).collect()
}

/// Counts the routers before the furthest of some addresses of one segment. `None` if none could be measured. It takes
/// the furthest, because one address may be the last router itself, which is one hop nearer.
///
/// Nothing is sent once `is_stopped` returns true. `on_send` is called for each datagram, and returns the minimum delay
/// before the next. Fails only if the socket does; an unreachable network is not an error.
pub(crate) fn measure(
    addresses: &[Ipv4Addr],
    is_stopped: impl Fn() -> bool,
    on_send: impl Fn() -> Duration,
) -> io::Result<Option<MeasuredHops>> {
    let mut furthest = None;
    for address in addresses {
        furthest = furthest.max(measure_one(*address, &is_stopped, &on_send)?);
    }
    Ok(furthest)
}

fn measure_one(
    to: Ipv4Addr,
    is_stopped: &impl Fn() -> bool,
    on_send: &impl Fn() -> Duration,
) -> io::Result<Option<MeasuredHops>> {
    let prober = HopProber::open(to, REPLY_TIMEOUT)?;
    let mut traceroute = Traceroute::new();
    while let Some(ttl) = traceroute.poll() {
        if is_stopped() {
            return Ok(None);
        }

        let pause = on_send().max(MIN_SEND_INTERVAL);
        traceroute.handle(prober.probe(ttl)?);
        sleep_unless_stopped(pause, is_stopped);
    }
    Ok(traceroute.finish())
}

/// Sleeps for `remaining`, but returns soon after `is_stopped` becomes true.
fn sleep_unless_stopped(mut remaining: Duration, is_stopped: &impl Fn() -> bool) {
    while !remaining.is_zero() && !is_stopped() {
        let part = remaining.min(REPLY_TIMEOUT);
        std::thread::sleep(part);
        remaining -= part;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// How one hop on the path replies.
    #[derive(Clone, Copy, Debug)]
    enum FakeHop {
        Router(u8),
        Silent,
    }

    fn ip(n: u8) -> IpAddr {
        Ipv4Addr::new(10, 0, 0, n).into()
    }

    fn run(path: &[FakeHop], final_reply: HopReply) -> Option<u32> {
        trace(path, final_reply).map(|hops| hops.count)
    }

    #[test]
    fn hop_count_after_a_missing_reply_yields_to_a_lower_count() {
        let arrived = HopReply::Arrived { ttl: 0 };
        let rate_limited = trace(&[FakeHop::Router(1), FakeHop::Silent], arrived).unwrap();
        assert_eq!([Some(1), Some(5), None].map(|other| rate_limited.corrected_by(other)), [1, 2, 2]);

        let exact = trace(&[FakeHop::Silent, FakeHop::Router(2)], arrived).unwrap();
        assert_eq!(exact.corrected_by(Some(1)), 2);
    }

    fn trace(path: &[FakeHop], final_reply: HopReply) -> Option<MeasuredHops> {
        let mut traceroute = Traceroute::new();
        while let Some(ttl) = traceroute.poll() {
            traceroute.handle(match path.get(ttl as usize - 1) {
                Some(FakeHop::Router(n)) => HopReply::Exceeded { ttl, from: ip(*n) },
                Some(FakeHop::Silent) => HopReply::Silence,
                None => match final_reply {
                    HopReply::Arrived { .. } => HopReply::Arrived { ttl },
                    other => other,
                },
            });
        }
        traceroute.finish()
    }

    #[test]
    fn hop_count_is_known_only_if_the_probe_reaches_the_host_or_its_router_reports_no_host() {
        let chain = [FakeHop::Router(1), FakeHop::Router(2)];
        let arrived = HopReply::Arrived { ttl: 0 };
        assert_eq!(run(&chain, arrived), Some(2));
        assert_eq!(run(&[FakeHop::Router(1), FakeHop::Silent, FakeHop::Router(3)], arrived), Some(3));

        let arp_timed_out = [FakeHop::Router(1), FakeHop::Router(2), FakeHop::Silent];
        assert_eq!(
            run(&arp_timed_out, HopReply::NoHost { from: ip(2) }),
            Some(2),
            "the last router has no such host"
        );
        assert_eq!(
            run(&arp_timed_out, HopReply::NoHost { from: ip(1) }),
            None,
            "a router before it cannot know"
        );
        assert_eq!(run(&chain, HopReply::NoHost { from: ip(2) }), None, "it has no such network");

        assert_eq!(run(&chain, HopReply::Silence), None);
        assert_eq!(run(&chain, HopReply::Refused), None);
        assert_eq!(
            run(&[FakeHop::Router(1), FakeHop::Router(2), FakeHop::Router(1)], arrived),
            None,
            "a loop"
        );
        assert_eq!(run(&[], arrived), Some(0));
    }

    #[test]
    fn traceroute_targets_are_two_non_excluded_hosts_in_the_middle_of_the_subnet() {
        let of = |net: &str, exclude: &[IpNet]| candidates(net.parse().unwrap(), exclude);
        let at = |n: u8| Ipv4Addr::new(10, 0, 0, n);

        assert_eq!(of("10.0.0.0/24", &[]), [at(127), at(128)]);
        assert_eq!(of("10.0.0.0/24", &["10.0.0.127/32".parse().unwrap()]), [at(128), at(129)]);
        assert_eq!(of("10.0.0.0/30", &[]), [at(1), at(2)]);
        assert_eq!(of("10.0.0.0/31", &[]), [at(0), at(1)]);
        assert!(of("10.0.0.0/24", &["10.0.0.0/8".parse().unwrap()]).is_empty());
    }

    #[test]
    fn traceroute_finds_loopback_zero_hops_away_and_sends_nothing_once_stopped() {
        let here = [Ipv4Addr::new(127, 0, 0, 1)];
        let sent = std::cell::Cell::new(0);
        let count = || {
            sent.set(sent.get() + 1);
            Duration::ZERO
        };

        assert_eq!(measure(&here, || true, count).unwrap(), None);
        assert_eq!(sent.get(), 0);

        assert_eq!(measure(&here, || false, count).unwrap().unwrap().count, 0);
        assert!(sent.get() > 0);
    }

    #[test]
    fn traceroute_waits_for_the_rate_limit_before_its_next_datagram() {
        let here = Ipv4Addr::new(127, 9, 9, 9);
        // Receives the first datagram and does not reply. If the port is in use, its owner does the same.
        let _silent = std::net::UdpSocket::bind((here, 33_435));
        let sent = std::cell::Cell::new(0);
        let stop_checks = std::cell::Cell::new(0);
        let count = || {
            sent.set(sent.get() + 1);
            Duration::MAX
        };
        let stopped = || stop_checks.replace(stop_checks.get() + 1) > 1;

        assert_eq!(measure(&[here], stopped, count).unwrap(), None);
        assert_eq!(sent.get(), 1);
    }

    proptest! {
        #[test]
        fn traceroute_ends_within_the_packet_limit_for_any_replies(
            replies in prop::collection::vec((0u8..5, 0u32..40, any::<u8>()), 1..60),
        ) {
            let mut traceroute = Traceroute::new();
            let mut sent = 0;
            while let Some(ttl) = traceroute.poll() {
                let (kind, other, from) = replies[sent as usize % replies.len()];
                traceroute.handle(match kind {
                    0 => HopReply::Exceeded { ttl, from: ip(from) },
                    1 => HopReply::Exceeded { ttl: other, from: ip(from) },
                    2 => HopReply::Silence,
                    3 => HopReply::NoHost { from: ip(from) },
                    _ => HopReply::Arrived { ttl },
                });
                sent += 1;
                prop_assert!(sent <= MAX_PACKETS);
            }
            prop_assert!(traceroute.finish().is_none_or(|hops| hops.count <= MAX_HOPS));
        }
    }
}
