//! A model of the search of a sparse /11 with several credentials: the real order and engine, under virtual time.

use std::collections::VecDeque;
use std::task::{Context, Waker};
use std::time::Instant;

use quire_snmp::sim::{V3TestAgent, community_of, serve_any_community};
use quire_snmp::simulated::{IncomingPacket, OutgoingPacket, SimulatedDriver};
use quire_snmp::{SnmpOptions, SnmpResponse, SweepPass, UsmConfig};

use super::*;

const NETWORK: &str = "10.0.0.0/11";
const ROUND_TRIP: Duration = Duration::from_millis(20);
/// A search is given up after the packets of this many searches with one community. An address of a range in use gets up to
/// three in place of one: the first probe, its ping, and the first probe again.
const MAX_FACTOR: u64 = 3;

/// Twelve regions with three ranges each. A range has three printers and four other hosts, of which one is its gateway.
struct ModelSite {
    /// Those that the search is given.
    communities: Vec<String>,
    /// The community of a region's printers.
    community_of: fn(u8) -> String,
    /// Every printer at .21 has only an SNMPv3 user.
    has_user: bool,
    /// Every printer at .21 ignores ping.
    some_ignore_ping: bool,
}

impl ModelSite {
    const PRINTERS: [u8; 3] = [21, 77, 190];
    const OTHERS: [u8; 4] = [8, 60, 140, 254];
    const PRINTER_COUNT: usize = 12 * 3 * Self::PRINTERS.len();

    fn with_public() -> ModelSite {
        let community_of = |_| "public".to_owned();
        ModelSite {
            communities: vec!["public".to_owned()],
            community_of,
            has_user: false,
            some_ignore_ping: false,
        }
    }

    fn with_twelve() -> ModelSite {
        let community_of = |region| format!("region-{region}");
        ModelSite { communities: (11..23).map(community_of).collect(), community_of, ..Self::with_public() }
    }

    /// The last octet of an address in a range that is in use.
    fn host(ip: Ipv4Addr) -> Option<u8> {
        let [_, region, range, host] = ip.octets();
        ((11..23).contains(&region) && [12, 44, 201].contains(&range)).then_some(host)
    }

    fn reply(&self, packet: OutgoingPacket<'_>, user: &Arc<Credential>) -> Option<IncomingPacket> {
        let (from, datagram) = match packet {
            OutgoingPacket::EchoRequest(ip) => {
                let host = Self::host(ip).filter(|host| !(self.some_ignore_ping && *host == 21))?;
                let exists = Self::PRINTERS.contains(&host) || Self::OTHERS.contains(&host);
                return exists.then_some(IncomingPacket::EchoReply(ip));
            }
            OutgoingPacket::Datagram(peer, datagram) => (peer, datagram),
        };

        let IpAddr::V4(ip) = from.ip() else { return None };
        let host = Self::host(ip).filter(|host| Self::PRINTERS.contains(host))?;
        let bytes = if self.has_user && host == 21 {
            V3TestAgent::new(user).answer(datagram)?
        } else {
            community_of(datagram).filter(|(_, sent)| *sent == (self.community_of)(ip.octets()[1]))?;
            serve_any_community(datagram, |_| Some(SnmpResponse::default()))?
        };
        Some(IncomingPacket::Datagram { from, ttl: 64, bytes })
    }

    /// The packets until 95 % of the printers have answered; `None` if that takes more than `limit`.
    fn packets_to_find(&self, is_learning: bool, limit: u64) -> Option<u64> {
        let user = Arc::new(Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap());
        let versions = self.communities.iter().flat_map(|name| [Credential::v2c(name), Credential::v1(name)]);
        let credentials = versions.map(|it| Arc::new(it.unwrap())).chain(self.has_user.then(|| user.clone()));
        let options = DiscoverOptions {
            credentials: credentials.collect(),
            rate: 500,
            ping: true,
            ..tests::options(vec![NETWORK.parse().unwrap()])
        };

        let mut now = Instant::now();
        let (snmp, mut driver) =
            SimulatedDriver::new(SnmpOptions { rate: 500, seed: 1, ..SnmpOptions::default() }, now);
        let policy = options.community_policy();
        let communities = is_learning.then(|| policy.clone());
        let passes = SweepPasses { pass: SweepPass::Both, communities, ..SweepPasses::default() };
        let search = OrderedSearch::new(OrderedTargets::of(&options.targets, &options)?, &[], &[], &options);
        let peers = Box::new(std::iter::empty());
        let sweep = Sweep { peers, credentials: options.credentials, oids: quire_device::probe_oids() };
        let mut events = snmp.sweep_in_steps(sweep, search, passes);
        assert!(driver.poll_commands(&mut Context::from_waker(Waker::noop()), now).is_ready());

        let mut replies: VecDeque<(Instant, IncomingPacket)> = VecDeque::new();
        let mut found = BTreeSet::new();
        let mut packets = 0;
        while found.len() * 100 < Self::PRINTER_COUNT * 95 {
            while let Some((_, reply)) = replies.pop_front_if(|(at, _)| *at <= now) {
                driver.receive(reply, now);
            }
            let due_at = driver.advance(now, &mut |packet| {
                packets += 1;
                replies.extend(self.reply(packet, &user).map(|reply| (now + ROUND_TRIP, reply)));
            });

            while let Ok(event) = events.try_recv() {
                if let SweepEvent::Answered { peer, credential, .. } = &event {
                    policy.map.set_printer(peer.ip(), credential);
                }
                if let SweepEvent::Answered { peer, .. } | SweepEvent::NeedsCredentials { peer, .. } = event {
                    found.insert(peer);
                }
            }

            let next = due_at.into_iter().chain(replies.front().map(|(at, _)| *at)).min();
            now = next.filter(|_| packets <= limit)?.max(now + Duration::from_micros(100));
        }
        Some(packets)
    }
}

#[test]
#[ignore = "full tier"]
fn search_with_several_credentials_takes_less_than_three_times_the_packets_of_one_community() {
    let limit = MAX_FACTOR * ModelSite::with_public().packets_to_find(true, 1 << 21).unwrap();
    let second_of_two = ModelSite {
        communities: vec!["public".to_owned(), "site".to_owned()],
        community_of: |_| "site".to_owned(),
        ..ModelSite::with_public()
    };

    for (name, site) in [
        ("the second of two", second_of_two),
        ("one of twelve", ModelSite::with_twelve()),
        ("some ignore ping", ModelSite { some_ignore_ping: true, ..ModelSite::with_twelve() }),
        ("SNMPv3 beside a community", ModelSite { has_user: true, ..ModelSite::with_public() }),
    ] {
        assert!(site.packets_to_find(true, limit).is_some(), "{name}: over {limit} packets");
        assert_eq!(site.packets_to_find(false, limit), None, "{name}: the first community alone is enough");
    }
}
