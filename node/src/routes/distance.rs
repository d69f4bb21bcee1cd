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
/// Six of these are longer than the three seconds after which a router gives up on ARP and says "host unreachable".
const REPLY_TIMEOUT: Duration = Duration::from_millis(700);
/// At most 20 datagrams a second.
const MIN_SEND_INTERVAL: Duration = Duration::from_millis(50);

/// One address being measured.
#[derive(Debug)]
struct Traceroute {
    ttl: u32,
    tries: u32,
    silent: u32,
    sent: u32,
    last: Option<(u32, IpAddr)>,
    seen: BTreeSet<IpAddr>,
    end: Option<Option<u32>>,
}

impl Traceroute {
    fn new() -> Self {
        Traceroute { ttl: 1, tries: 0, silent: 0, sent: 0, last: None, seen: BTreeSet::new(), end: None }
    }

    /// The time to live of the next datagram; `None` at the end.
    fn poll(&mut self) -> Option<u32> {
        let more = self.end.is_none() && self.sent < MAX_PACKETS && self.ttl <= MAX_HOPS + 1;
        self.sent += u32::from(more);
        more.then_some(self.ttl)
    }

    fn handle(&mut self, heard: HopReply) {
        match heard {
            HopReply::Exceeded { ttl, from } if ttl == self.ttl => {
                self.last = Some((ttl, from));
                if self.seen.insert(from) {
                    self.next_ttl();
                    self.silent = 0;
                } else {
                    // The same router again: the route goes in circles.
                    self.end = Some(None);
                }
            }
            HopReply::Arrived { ttl } => self.end = Some(Some(ttl - 1)),
            // Only the router on the address's own link can know that it is not there, and not before it asked in vain
            // by ARP: one that says so at once has no route, and its neighbours send it whole ranges that nobody has.
            HopReply::NoHost { from } => {
                let last = self.last.filter(|(_, last)| *last == from && self.silent > 0);
                self.end = Some(last.map(|(ttl, _)| ttl));
            }
            HopReply::Refused => self.end = Some(None),
            // A late answer about an earlier datagram says nothing new.
            HopReply::Exceeded { .. } | HopReply::Silence => self.miss(),
        }
    }

    fn next_ttl(&mut self) {
        self.ttl += 1;
        self.tries = 0;
    }

    fn miss(&mut self) {
        self.tries += 1;
        if self.tries >= TRIES_PER_HOP {
            self.next_ttl();
            self.silent += 1;
            if self.silent >= MAX_SILENT_HOPS {
                self.end = Some(None);
            }
        }
    }

    fn finish(self) -> Option<u32> {
        self.end.flatten()
    }
}

/// Whom to send datagrams to where no device is known: addresses in the middle, where routers rarely are.
pub(crate) fn candidates(net: Ipv4Net, exclude: &[IpNet]) -> Vec<Ipv4Addr> {
    /// Addresses of one segment that are measured.
    const MAX_CANDIDATES: usize = 2;
    let (first, last) = (u32::from(net.network()), u32::from(net.broadcast()));
    let middle = first + (last - first) / 2;
    let hosts = (middle..=last).take(64).map(Ipv4Addr::from);
    // Network and broadcast addresses are no hosts, but of two addresses both are.
    let is_host = |ip: &Ipv4Addr| net.prefix_len() >= 31 || (*ip != net.network() && *ip != net.broadcast());
    let allowed = |ip: &Ipv4Addr| !exclude.iter().any(|prefix| prefix.contains(&IpAddr::V4(*ip)));
    hosts.filter(is_host).filter(allowed).take(MAX_CANDIDATES).collect()
}

/// Routers before the furthest of some addresses of one segment; `None` where none of them could be measured. The
/// furthest, because one of them may be the last router itself, which is nearer by one. Nothing is sent once `stopped`;
/// `sent` is called for each datagram, and tells how long the next one has to wait at the least.
///
/// # Errors
/// When the socket fails; unreachable networks are no errors.
pub(crate) fn measure(
    addresses: &[Ipv4Addr],
    stopped: impl Fn() -> bool,
    sent: impl Fn() -> Duration,
) -> io::Result<Option<u32>> {
    let mut furthest = None;
    for address in addresses {
        furthest = furthest.max(measure_one(*address, &stopped, &sent)?);
    }
    Ok(furthest)
}

fn measure_one(
    to: Ipv4Addr,
    stopped: &impl Fn() -> bool,
    sent: &impl Fn() -> Duration,
) -> io::Result<Option<u32>> {
    let prober = HopProber::open(to, REPLY_TIMEOUT)?;
    let mut search = Traceroute::new();
    while let Some(ttl) = search.poll() {
        if stopped() {
            return Ok(None);
        }
        let pause = sent().max(MIN_SEND_INTERVAL);
        search.handle(prober.probe(ttl)?);
        sleep_unless_stopped(pause, stopped);
    }
    Ok(search.finish())
}

/// Sleeps for `left`, but returns soon after `stopped` becomes true.
fn sleep_unless_stopped(mut left: Duration, stopped: &impl Fn() -> bool) {
    while !left.is_zero() && !stopped() {
        let part = left.min(REPLY_TIMEOUT);
        std::thread::sleep(part);
        left -= part;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// What stands where on the way.
    #[derive(Clone, Copy, Debug)]
    enum Stop {
        Router(u8),
        Silent,
    }

    fn ip(n: u8) -> IpAddr {
        Ipv4Addr::new(10, 0, 0, n).into()
    }

    fn run(way: &[Stop], at_the_end: HopReply) -> Option<u32> {
        let mut search = Traceroute::new();
        while let Some(ttl) = search.poll() {
            search.handle(match way.get(ttl as usize - 1) {
                Some(Stop::Router(n)) => HopReply::Exceeded { ttl, from: ip(*n) },
                Some(Stop::Silent) => HopReply::Silence,
                None => match at_the_end {
                    HopReply::Arrived { .. } => HopReply::Arrived { ttl },
                    other => other,
                },
            });
        }
        search.finish()
    }

    #[test]
    fn known_ways() {
        let chain = [Stop::Router(1), Stop::Router(2)];
        let arrived = HopReply::Arrived { ttl: 0 };
        assert_eq!(run(&chain, arrived), Some(2));
        assert_eq!(run(&[Stop::Router(1), Stop::Silent, Stop::Router(3)], arrived), Some(3));
        let in_vain = [Stop::Router(1), Stop::Router(2), Stop::Silent];
        assert_eq!(
            run(&in_vain, HopReply::NoHost { from: ip(2) }),
            Some(2),
            "the last router has no such host"
        );
        assert_eq!(run(&in_vain, HopReply::NoHost { from: ip(1) }), None, "a router before it cannot know");
        assert_eq!(run(&chain, HopReply::NoHost { from: ip(2) }), None, "it has no such network");
        assert_eq!(run(&chain, HopReply::Silence), None);
        assert_eq!(run(&chain, HopReply::Refused), None);
        assert_eq!(run(&[Stop::Router(1), Stop::Router(2), Stop::Router(1)], arrived), None, "a loop");
        assert_eq!(run(&[], arrived), Some(0));
    }

    #[test]
    fn candidates_are_hosts_in_the_middle() {
        let of = |net: &str, exclude: &[IpNet]| candidates(net.parse().unwrap(), exclude);
        let at = |n: u8| Ipv4Addr::new(10, 0, 0, n);
        assert_eq!(of("10.0.0.0/24", &[]), [at(127), at(128)]);
        assert_eq!(of("10.0.0.0/24", &["10.0.0.127/32".parse().unwrap()]), [at(128), at(129)]);
        assert_eq!(of("10.0.0.0/30", &[]), [at(1), at(2)]);
        assert_eq!(of("10.0.0.0/31", &[]), [at(0), at(1)]);
        assert!(of("10.0.0.0/24", &["10.0.0.0/8".parse().unwrap()]).is_empty());
    }

    #[test]
    fn loopback_is_no_router_away() {
        let here = [Ipv4Addr::new(127, 0, 0, 1)];
        let sent = std::cell::Cell::new(0);
        let count = || {
            sent.set(sent.get() + 1);
            Duration::ZERO
        };
        assert_eq!(measure(&here, || true, count).unwrap(), None);
        assert_eq!(sent.get(), 0);
        assert_eq!(measure(&here, || false, count).unwrap(), Some(0));
        assert!(sent.get() > 0);
    }

    #[test]
    fn datagrams_keep_to_the_pace_of_all_packets() {
        let here = Ipv4Addr::new(127, 9, 9, 9);
        // Takes the first datagram and says nothing, or else whoever has the port does.
        let _silent = std::net::UdpSocket::bind((here, 33_435));
        let (sent, looks) = (std::cell::Cell::new(0), std::cell::Cell::new(0));
        let count = || {
            sent.set(sent.get() + 1);
            Duration::MAX
        };
        let stopped = || looks.replace(looks.get() + 1) > 1;
        assert_eq!(measure(&[here], stopped, count).unwrap(), None);
        assert_eq!(sent.get(), 1);
    }

    proptest! {
        #[test]
        fn every_search_ends_in_time(
            heard in prop::collection::vec((0u8..5, 0u32..40, any::<u8>()), 1..60),
        ) {
            let mut search = Traceroute::new();
            let mut sent = 0;
            while let Some(ttl) = search.poll() {
                let (kind, other, from) = heard[sent as usize % heard.len()];
                search.handle(match kind {
                    0 => HopReply::Exceeded { ttl, from: ip(from) },
                    1 => HopReply::Exceeded { ttl: other, from: ip(from) },
                    2 => HopReply::Silence,
                    3 => HopReply::NoHost { from: ip(from) },
                    _ => HopReply::Arrived { ttl },
                });
                sent += 1;
                prop_assert!(sent <= MAX_PACKETS);
            }
            prop_assert!(search.finish().is_none_or(|hops| hops <= MAX_HOPS));
        }
    }
}
