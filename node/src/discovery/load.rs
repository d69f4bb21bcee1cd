//! What a search means for firewalls, links and other devices, as `--explain` tells their owners.

use std::fmt;
use std::net::Ipv4Addr;
use std::sync::Arc;

use ipnet::IpNet;
use quire_coordinator::discovery::communities::CredentialCounts;
use quire_coordinator::discovery::order::MAX_UNORDERED_ADDRESSES;
use quire_coordinator::network::ip_set::IpSet;
use quire_coordinator::schedule::expected_packets::{self, SearchedSpace, SweepProbes};
use quire_coordinator::settings::{DiscoverySettings, Settings};
use quire_proto::address::ScanTarget;
use quire_snmp::{Credential, LINK_SHARE, SnmpOptions, Sweep};
use serde::Serialize;

use super::{DiscoverOptions, count_addresses};

/// A long, but common, timeout of a firewall's UDP sessions.
const SESSION_SECONDS: u64 = 180;
/// The ARP requests for one absent host.
const ARP_REQUESTS: u64 = 3;
/// The addresses of a /22, which share a link's rate once a host has answered there.
const BRANCH_ADDRESSES: u64 = 1_024;

#[serde_with::skip_serializing_none]
#[derive(Debug, Serialize)]
pub(crate) struct NetworkLoad {
    /// New sessions in a firewall: one for each address in each pass.
    sessions: u64,
    /// Those that are open at a time, if each lasts [`SESSION_SECONDS`].
    open_sessions: u64,
    /// On one link; `None` without a rate limit.
    arp_broadcasts_per_second: Option<u64>,
    /// The `authenticationFailure` traps of an agent with another community.
    traps_per_agent: u32,
    /// What a cluster at its default schedule sends to these addresses, if they are empty.
    packets_per_week: u64,
    /// What it sends to one /24 that is in use.
    packets_per_week_of_live_range: u64,
}

impl NetworkLoad {
    pub(super) fn of(targets: &[ScanTarget], options: &DiscoverOptions) -> NetworkLoad {
        let (addresses, _) = count_addresses(targets, options);
        let engine = options.snmp_options();
        let rate = Some(u64::from(options.rate)).filter(|rate| *rate > 0);

        let (packets_per_week, packets_per_week_of_live_range) = cluster_packets(targets, options);

        let communities: Vec<_> =
            options.credentials.iter().filter(|it| it.user().is_none()).cloned().collect();
        let traps_per_agent = match communities.is_empty() {
            true => 0,
            false => Sweep::packets_when_silent(&communities, &SnmpOptions { find_engines: false, ..engine }),
        };

        NetworkLoad {
            sessions: addresses.saturating_mul(2),
            open_sessions: rate.map_or(addresses, |rate| addresses.min(rate * SESSION_SECONDS)),
            arp_broadcasts_per_second: rate
                .map(|rate| (rate * ARP_REQUESTS).div_ceil(LINK_SHARE.into()).min(addresses)),
            traps_per_agent,
            packets_per_week,
            packets_per_week_of_live_range,
        }
    }
}

/// The packets a week of a cluster with these credentials: to the targets if they are empty, and to one /24 in use.
fn cluster_packets(targets: &[ScanTarget], options: &DiscoverOptions) -> (u64, u64) {
    let probes = SweepProbes::new(count_credentials(&options.credentials));
    let discovery = DiscoverySettings { ping: options.ping, ..Settings::default().discovery };
    let weekly = |space| expected_packets::weekly_packets(space, &discovery, probes, 1).total();

    let is_large = |target: &&ScanTarget| {
        let mut hosts = IpSet::default();
        hosts.insert_hosts(target);
        hosts.count() > MAX_UNORDERED_ADDRESSES
    };
    let large: Vec<ScanTarget> = targets.iter().filter(is_large).cloned().collect();
    let (in_large, _) = count_addresses(&large, options);
    let in_small = count_addresses(targets, options).0.saturating_sub(in_large);

    let empty = |addresses, is_large| weekly(SearchedSpace { addresses, live_addresses: 0, is_large });
    let live_range = SearchedSpace { addresses: 256, live_addresses: 256, is_large: false };
    (empty(in_large, true).saturating_add(empty(in_small, false)), weekly(live_range))
}

pub(super) fn count_credentials(credentials: &[Arc<Credential>]) -> CredentialCounts {
    let versions = Vec::from_iter(credentials.iter().filter(|credential| credential.user().is_none()));
    let is_new =
        |index: &usize| !versions[..*index].iter().any(|earlier| earlier.shares_community(versions[*index]));

    CredentialCounts {
        communities: (0..versions.len()).filter(is_new).count(),
        community_versions: versions.len(),
        has_users: versions.len() < credentials.len(),
    }
}

impl fmt::Display for NetworkLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let NetworkLoad { sessions, open_sessions, traps_per_agent, .. } = self;
        writeln!(
            f,
            "firewalls: about {sessions} UDP sessions, {open_sessions} at a time if each lasts {SESSION_SECONDS} s"
        )?;
        match self.arp_broadcasts_per_second {
            Some(broadcasts) => writeln!(f, "ARP: about {broadcasts} broadcasts a second on one link")?,
            None => writeln!(f, "ARP: {ARP_REQUESTS} broadcasts for each absent host, with no limit")?,
        }

        if *traps_per_agent > 0 {
            writeln!(
                f,
                "traps: up to {traps_per_agent} authenticationFailure from each agent with another community"
            )?;
            writeln!(
                f,
                "communities: sent in clear to every address; for unused ones, maybe out to your provider"
            )?;
        }
        writeln!(f, "unused private networks: give them an unreachable route, so that probes stay on site")?;
        writeln!(
            f,
            "a cluster at its default schedule: about {} packets a week if no host is there; a /24 in use gets {}",
            expected_packets::rounded(self.packets_per_week),
            expected_packets::rounded(self.packets_per_week_of_live_range)
        )?;
        writeln!(
            f,
            "a cluster also probes gateways and live networks between its sweeps, at any hour; `between_sweeps = false` ends that"
        )
    }
}

/// The packets a second that the limit of the busiest link leaves of the rate. 0 without a rate limit.
pub(super) fn expected_rate(targets: &[ScanTarget], rate: u32, own_links: &[IpNet]) -> u32 {
    let mut hosts = IpSet::default();
    targets.iter().for_each(|target| hosts.insert_hosts(target));
    let hosts_in = |network: &IpNet| hosts.intersection_count(&IpSet::of(&[*network]));

    let limited = hosts.count() - hosts_in(&IpNet::new_assert(Ipv4Addr::LOCALHOST.into(), 8).trunc());
    let on_one_link = own_links.iter().map(hosts_in).fold(limited.min(BRANCH_ADDRESSES), u64::max);
    if on_one_link == 0 {
        return rate;
    }

    let share = hosts.count() as f64 / (on_one_link as f64 * f64::from(LINK_SHARE));
    (f64::from(rate) * share.min(1.0)).ceil() as u32
}
