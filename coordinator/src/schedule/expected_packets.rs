//! The packets that the search is expected to send in a week, after the first sweep.
//!
//! `discover --explain`, the console and `docs/compliance.md` all take their figures from here. The figures count the SNMP
//! probes and the pings, and assume that every address is unused. Reads and checks come on top.

use std::collections::BTreeMap;
use std::iter::Sum;

use ipnet::{IpNet, Ipv4Net};
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{Meta, UnitRow};

use super::search_tally::SearchTally;
use super::turns::{BETWEEN_SWEEPS_MS, SurveySettings};
use crate::discovery::communities::{CredentialCounts, ZoneCredentials};
use crate::discovery::order::MAX_UNORDERED_ADDRESSES;
use crate::network::block::Block;
use crate::settings::{DiscoverySettings, Settings};
use crate::store::rows::DAY_MS;
use crate::store::search_log;
use crate::version::VERSION_18;

const RANGE_ADDRESSES: u64 = 256;
const GATEWAYS_PER_RANGE: f64 = 2.0;

const PROBES_BETWEEN_SWEEPS_A_WEEK: f64 = (7 * DAY_MS / BETWEEN_SWEEPS_MS) as f64;
/// What each of those sends to an unused address of a live range.
const PACKETS_BETWEEN_SWEEPS: f64 = 2.0;

/// The addresses of one or more networks of the same kind.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchedSpace {
    pub addresses: u64,
    /// Those of them that lie in live ranges.
    pub live_addresses: u64,
    /// The networks are above a /16, so their silent ranges follow `silent_every`.
    pub is_large: bool,
}

impl SearchedSpace {
    /// One network, in which so many /24s are live.
    pub fn of_network(network: IpNet, live_ranges: u64) -> SearchedSpace {
        let addresses = address_count(network);
        SearchedSpace {
            addresses,
            live_addresses: addresses.min(live_ranges.saturating_mul(RANGE_ADDRESSES)),
            is_large: addresses > MAX_UNORDERED_ADDRESSES,
        }
    }

    /// The networks of these units: those up to a /16, and the larger ones. IPv6 links count only with their sweeps' addresses.
    pub fn of_units<'u>(units: impl IntoIterator<Item = &'u UnitRow>) -> Vec<SearchedSpace> {
        let mut spaces = BTreeMap::new();
        for row in units {
            let (addresses, live_addresses) = if Block::of(row).is_some() {
                let tally = SearchTally::of_row(row);
                (tally.ranges * RANGE_ADDRESSES, tally.live * RANGE_ADDRESSES)
            } else {
                let addresses = range_addresses(row);
                (addresses, if search_log::is_live(row) { addresses } else { 0 })
            };

            let is_large = matches!(row.segment.parse(), Ok(IpNet::V4(network)) if network.prefix_len() < 16);
            let space =
                spaces.entry(is_large).or_insert(SearchedSpace { is_large, ..SearchedSpace::default() });
            space.addresses += addresses;
            space.live_addresses += live_addresses;
        }
        spaces.into_values().collect()
    }
}

fn address_count(network: IpNet) -> u64 {
    1_u64.checked_shl((network.max_prefix_len() - network.prefix_len()).into()).unwrap_or(u64::MAX)
}

/// The addresses that a range's sweep probes. A unit above a /24 is an IPv6 link, of which only known hosts are probed.
fn range_addresses(row: &UnitRow) -> u64 {
    let in_prefix = row.prefix.parse().map(address_count).ok().filter(|count| *count <= RANGE_ADDRESSES);
    let swept = row.sweep.as_ref().map(|sweep| u64::from(sweep.total)).filter(|total| *total > 0);
    swept.or(in_prefix).unwrap_or(0)
}

/// The SNMP packets of one scheduled sweep to an unused address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SweepProbes {
    pub in_live_range: u32,
    pub in_silent_range: u32,
    /// In a silent range of a network above a /16.
    pub in_large_network: u32,
    /// There are several credentials, so a ping comes on top.
    pub has_ping: bool,
}

impl SweepProbes {
    /// With several communities, it assumes that the printers of a /16 have the same one.
    pub fn new(counts: CredentialCounts) -> SweepProbes {
        let CredentialCounts { communities, community_versions, has_users } = counts;
        let all = u32::try_from(community_versions).unwrap_or(u32::MAX);
        let of_one = u32::try_from(community_versions.div_ceil(communities.max(1))).unwrap_or(u32::MAX);

        // Engine discovery follows the communities. It is repeated only if a user could log in, or nothing else is sent.
        let discoveries = if has_users || communities == 0 { 2 } else { 1 };
        // The first method gets one retry more than the others. A further community gets none.
        let in_turn = if communities > 1 { of_one } else { 0 };

        SweepProbes {
            in_live_range: 2 * of_one + 1 + in_turn + discoveries,
            in_silent_range: all.saturating_add(1),
            in_large_network: all.min(2) + 1,
            has_ping: communities > 0 && communities + usize::from(has_users) > 1,
        }
    }

    /// The probes where all credentials apply, once all nodes are upgraded.
    pub fn of(settings: &Settings) -> SweepProbes {
        SweepProbes::new(upgraded_credentials(settings, ANY_ZONE).count_in(Ipv4Net::default().into()))
    }
}

fn upgraded_credentials(settings: &Settings, zone: &str) -> ZoneCredentials {
    ZoneCredentials::new(&Meta { cluster_version: VERSION_18, ..Meta::default() }, settings, zone)
}

/// The packets of one week.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WeeklyPackets {
    /// The scheduled sweeps, and the paced search of silent ranges.
    pub sweeps: u64,
    pub between_sweeps: u64,
}

impl WeeklyPackets {
    pub fn total(self) -> u64 {
        self.sweeps.saturating_add(self.between_sweeps)
    }
}

impl Sum for WeeklyPackets {
    fn sum<I: Iterator<Item = WeeklyPackets>>(parts: I) -> WeeklyPackets {
        parts.fold(WeeklyPackets::default(), |sum, part| WeeklyPackets {
            sweeps: sum.sweeps.saturating_add(part.sweeps),
            between_sweeps: sum.between_sweeps.saturating_add(part.between_sweeps),
        })
    }
}

/// What a cluster sends to these units in a week, each with the credentials that apply there.
pub fn weekly_packets_of_units(units: &[UnitRow], settings: &Settings, nodes: usize) -> WeeklyPackets {
    let mut by_zone = BTreeMap::new();
    let mut by_probes: BTreeMap<SweepProbes, Vec<&UnitRow>> = BTreeMap::new();
    for row in units {
        let Ok(prefix) = row.prefix.parse() else { continue };
        let credentials =
            by_zone.entry(&row.zone).or_insert_with(|| upgraded_credentials(settings, &row.zone));
        by_probes.entry(SweepProbes::new(credentials.count_in(prefix))).or_default().push(row);
    }

    let of_group = |(probes, units): (SweepProbes, Vec<&UnitRow>)| {
        let spaces = SearchedSpace::of_units(units).into_iter();
        spaces
            .map(move |space| weekly_packets(space, &settings.discovery, probes, nodes))
            .sum::<WeeklyPackets>()
    };
    by_probes.into_iter().map(of_group).sum()
}

/// What a cluster sends to `space` in a week, if so many of its `nodes` search there.
pub fn weekly_packets(
    space: SearchedSpace,
    discovery: &DiscoverySettings,
    probes: SweepProbes,
    nodes: usize,
) -> WeeklyPackets {
    let live_addresses = space.live_addresses as f64;
    let silent_addresses = space.addresses.saturating_sub(space.live_addresses);
    let sweeps_a_week = discovery.schedule.slots_per_day() * 7.0;

    let packets_per_gateway = if discovery.ping { 2.0 } else { 1.0 };
    let gateway_sample =
        silent_addresses.div_ceil(RANGE_ADDRESSES) as f64 * GATEWAYS_PER_RANGE * packets_per_gateway;

    // Only a large network has a period for its silent ranges.
    let silent_every_ms = SurveySettings::of(discovery).silent_every_ms;
    let paced_every_ms = silent_every_ms.filter(|_| space.is_large);
    let periods_a_week =
        paced_every_ms.map_or(sweeps_a_week, |every_ms| (7 * DAY_MS) as f64 / every_ms as f64);

    // The probes between sweeps rotate among the nodes. Without them, a second node has its turn in each period.
    let second_nodes = if nodes > 1 && !discovery.between_sweeps { 1.0 } else { 0.0 };
    let pings = u32::from(probes.has_ping && discovery.ping);
    let live_sweep = live_addresses * f64::from(probes.in_live_range + pings);
    let to_live = live_sweep * (sweeps_a_week + second_nodes * periods_a_week);

    // At the schedule's times, the paced ranges get only a sample.
    let samples_a_week = if paced_every_ms.is_some() { sweeps_a_week * (1.0 + second_nodes) } else { 0.0 };
    let in_silent_range = if space.is_large { probes.in_large_network } else { probes.in_silent_range };
    let silent_sweep = silent_addresses as f64 * f64::from(in_silent_range.saturating_add(pings));
    let to_silent = silent_sweep * periods_a_week + gateway_sample * samples_a_week;

    let rounds_a_week = if discovery.between_sweeps { PROBES_BETWEEN_SWEEPS_A_WEEK } else { 0.0 };
    let between_sweeps = (live_addresses * PACKETS_BETWEEN_SWEEPS + gateway_sample) * rounds_a_week;
    WeeklyPackets {
        sweeps: (to_live + to_silent).round() as u64,
        between_sweeps: between_sweeps.round() as u64,
    }
}

/// Rounds to two significant digits, or three from ten million on, because the figures are estimates.
pub fn rounded(packets: u64) -> u64 {
    let digits = if packets >= 10_000_000 { 3 } else { 2 };
    let unit = 10_u64.pow((packets.max(1).ilog10() + 1).saturating_sub(digits));
    packets.saturating_add(unit / 2) / unit * unit
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;
    use quire_proto::text::grouped;

    use super::*;

    fn weekly(network: &str, live_ranges: u64, discovery: &str, nodes: usize) -> WeeklyPackets {
        let settings = Settings::parse(&format!("[discovery]\n{discovery}")).unwrap();
        let space = SearchedSpace::of_network(network.parse().unwrap(), live_ranges);
        weekly_packets(space, &settings.discovery, SweepProbes::of(&settings), nodes)
    }

    fn secrets(count: u32, scope: &str) -> String {
        (0..count).map(|n| format!("[[snmp]]\nversion = '2c'\ncommunity = 'secret-{n}'\n{scope}\n")).collect()
    }

    #[test]
    fn expected_packets_count_only_the_communities_that_apply_to_a_range() {
        let sweeps = |scope: &str| {
            let text = format!("[[snmp]]\nversion = '2c'\ncommunity = 'public'\n{}", secrets(2, scope));
            let range = UnitRow { prefix: "10.1.0.0/24".into(), ..UnitRow::default() };
            weekly_packets_of_units(&[range], &Settings::parse(&text).unwrap(), 1).sweeps
        };

        assert_eq!(sweeps(""), 256 * 8 * 2, "three communities in two versions, engine discovery and ping");
        assert_eq!(sweeps("segments = ['10.2.0.0/16']"), 256 * 3 * 2);
    }

    #[test]
    fn compliance_page_has_the_expected_packets_of_a_week() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/compliance.md");
        let page = std::fs::read_to_string(path).unwrap();
        let table = page.lines().skip_while(|line| !line.starts_with("| network | by default |")).skip(2);
        let documented: Vec<&str> = table.take_while(|line| line.starts_with('|')).collect();

        let row = |(name, network, live_ranges)| {
            let cell = |discovery, nodes| {
                let packets = rounded(weekly(network, live_ranges, discovery, nodes).total());
                grouped(&packets).replace('\u{202f}', ",")
            };
            let off = "between_sweeps = false";
            let twelve = secrets(12, "");
            format!(
                "| {name} | {} | {} | {} | {} |",
                cell("", 3),
                cell(off, 1),
                cell(off, 3),
                cell(&twelve, 3)
            )
        };
        let networks = [
            ("an empty /24", "10.0.0.0/24", 0),
            ("a /24 in use", "10.0.0.0/24", 1),
            ("an empty /16", "10.0.0.0/16", 0),
            ("a /16 with 40 /24s in use", "10.0.0.0/16", 40),
            ("an empty /8", "10.0.0.0/8", 0),
            ("a /8 with 250 /24s in use", "10.0.0.0/8", 250),
        ];
        assert_eq!(documented, networks.map(row));
    }

    #[test]
    fn expected_packets_follow_the_schedule_ping_and_silent_every() {
        let packets = |sweeps, between_sweeps| WeeklyPackets { sweeps, between_sweeps };

        assert_eq!(weekly("10.0.0.0/24", 1, "", 3), packets(256 * 6 * 2, 256 * 2 * 8));
        assert_eq!(weekly("10.0.0.0/24", 0, "ping = false", 3), packets(256 * 3 * 2, 2 * 8));
        assert_eq!(weekly("10.0.0.0/24", 1, "schedule = \"daily 02:00\"", 1), packets(256 * 6 * 7, 0));
        assert_eq!(weekly("10.0.0.0/8", 0, "silent_every = \"sweep\"", 1).sweeps, (1 << 24) * 3 * 2);
    }

    #[test]
    fn searched_space_of_units_has_their_swept_addresses_by_the_size_of_their_networks() {
        let unit = |prefix: &str, segment: &str, devices, swept| UnitRow {
            prefix: prefix.into(),
            segment: segment.into(),
            devices,
            sweep: Some(SweepMark { total: swept, ..SweepMark::default() }),
            ..UnitRow::default()
        };
        let units = [
            unit("192.168.0.0/24", "192.168.0.0/23", 1, 200),
            unit("192.168.1.0/24", "192.168.0.0/23", 0, 0),
            unit("fd00::/64", "fd00::/64", 0, 0),
            unit("10.1.1.0/24", "10.0.0.0/8", 1, 256),
        ];

        let small = SearchedSpace { addresses: 456, live_addresses: 200, is_large: false };
        let large = SearchedSpace { addresses: 256, live_addresses: 256, is_large: true };
        assert_eq!(SearchedSpace::of_units(&units), [small, large]);
    }
}
