//! The `segments` list, and the three notations for addresses: a prefix, a single address, or a range.

pub(super) mod rules;

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Subnets};
use quire_proto::address::{BadTarget, MIN_V6_PREFIX, ScanTarget, canonical, has_hosts, looks_like_v6};
use quire_proto::id::ANY_ZONE;
use quire_proto::input::{TargetKind, parse_targets};

use self::rules::{NetworkRules, OwnRules};
use super::form::{ProblemCollector, TomlField};
use super::labels::{self, NetworkLabel, NetworkLabels};
use super::{DiscoverySettings, parse_zone};
use crate::network::ip_set::IpSet;
use crate::network::{self, MIN_V4_PREFIX_LEN};

/// A segment with more IPv4 addresses than this needs `confirm_large`.
const MAX_UNCONFIRMED_ADDRESSES: u64 = 1u64 << (32 - MIN_V4_PREFIX_LEN);
/// The prefix length of the usual IPv4 subnet.
const V4_SUBNET_LEN: u8 = 24;

/// One prefix to search.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Segment {
    /// Without host bits.
    pub prefix: IpNet,
    /// The zone that the network belongs to; [`ANY_ZONE`] if the settings name none.
    pub zone: String,
    /// If it is part of a range in the settings, that range's first and last address.
    pub range: Option<(Ipv4Addr, Ipv4Addr)>,
}

impl Segment {
    /// Its name as in the settings: the prefix, or the whole range.
    pub fn name(&self) -> String {
        match self.range {
            Some((first, last)) => format!("{first}-{last}"),
            None => self.prefix.to_string(),
        }
    }

    /// Whether this segment is part of a range and contains the unit. A range has no network or broadcast
    /// address: all its addresses are hosts.
    pub(crate) fn is_range_containing(&self, zone: &str, unit: &IpNet) -> bool {
        self.range.is_some() && self.zone == zone && self.prefix.contains(unit)
    }
}

impl DiscoverySettings {
    /// Whether the search of a listed network uses ping.
    pub fn uses_ping(&self) -> bool {
        self.ping && self.segments.iter().any(|segment| segment.prefix.prefix_len() < 16)
    }

    /// Whether one of the ranges contains the unit, so that all of the unit's addresses are hosts.
    pub fn is_in_range(&self, zone: &str, unit: &IpNet) -> bool {
        self.segments.iter().any(|part| part.is_range_containing(zone, unit))
    }

    /// The segments as the text lists them, with the prefixes of one range grouped together.
    pub fn entries(&self) -> impl Iterator<Item = &[Segment]> {
        let same_range =
            |a: &Segment, b: &Segment| a.range.is_some() && a.range == b.range && a.zone == b.zone;
        self.segments.chunk_by(same_range)
    }

    /// The [`Self::entries`] that have no zone and are entirely covered by segments with a zone.
    pub fn shadowed_entries(&self) -> Vec<&[Segment]> {
        let zoned = zoned_addresses(&self.segments);
        self.entries().filter(|parts| is_shadowed(parts, &zoned)).collect()
    }
}

/// The addresses that segments with a zone cover. Segments without a zone leave these out (`planner::units_of`).
fn zoned_addresses<'s>(segments: impl IntoIterator<Item = &'s Segment>) -> IpSet {
    let zoned = segments.into_iter().filter(|part| part.zone != ANY_ZONE);
    IpSet::of(&zoned.map(|part| part.prefix).collect::<Vec<_>>())
}

fn is_shadowed(parts: &[Segment], zoned: &IpSet) -> bool {
    parts.iter().all(|part| part.zone == ANY_ZONE && zoned.covers(part.prefix))
}

/// Reads all items of the list. Invalid ones are reported and left out. Their own keys go into `rules`.
pub(super) fn read(
    list: &TomlField<'_>,
    rules: &mut NetworkRules,
    problems: &ProblemCollector,
) -> (Vec<Segment>, NetworkLabels) {
    let mut labels = NetworkLabels::default();
    let mut first_seen = BTreeMap::new();
    let mut named = Vec::new();
    for item in list.list("a list of prefixes") {
        let Some((parts, label, own_rules)) = read_segment(&item) else { continue };
        if problems.is_new
            && let Some(why) = parts.iter().find_map(|part| has_hosts(part.prefix).err())
        {
            item.reject(why);
            continue;
        }

        // Equal ranges have equal parts, so the first part is enough to find a duplicate.
        let Some(first) = parts.first() else { continue };
        match first_seen.get(first) {
            Some(at) => {
                let line = problems.line_of(*at);
                item.reject(format_args!(
                    "{} was already named in line {line}: remove one of them",
                    first.name()
                ));
            }
            None => {
                first_seen.insert(first.clone(), item.at);
                labels.insert(&parts, label);
                rules.add_network(&parts, own_rules);
                named.push((item, parts));
            }
        }
    }

    if problems.is_new {
        refuse_shadowed(&named, problems);
    }

    let segments: Vec<Segment> = named.into_iter().flat_map(|(_, parts)| parts).collect();
    let units: u64 = segments.iter().map(|part| network::unit_count(part.prefix)).sum();
    if problems.is_new && units > network::MAX_UNITS as u64 {
        list.reject(format_args!(
            "these are {units} address ranges of up to 256 addresses, and a cluster has {} at most: name fewer or smaller ones",
            network::MAX_UNITS
        ));
    }

    (segments, labels)
}

/// For each prefix with a zone: the index and the zone of each list item that names it.
type ZonedPrefixes<'n> = BTreeMap<IpNet, Vec<(usize, &'n str)>>;

/// The items whose prefixes lie within `prefix` or contain it.
fn overlapping<'m, 'n>(
    zoned_prefixes: &'m ZonedPrefixes<'n>,
    prefix: IpNet,
) -> impl Iterator<Item = &'m (usize, &'n str)> {
    // In the map's order, a prefix comes right before all prefixes that lie in it.
    let within = zoned_prefixes.range(prefix..).take_while(move |(other, _)| prefix.contains(*other));
    let around = std::iter::successors(prefix.supernet(), IpNet::supernet);
    within.map(|(_, items)| items).chain(around.filter_map(move |net| zoned_prefixes.get(&net))).flatten()
}

/// Refuses entries without a zone that segments with a zone cover entirely. The operator may mean the same network, or
/// a different one, which no node would then read.
fn refuse_shadowed(named: &[(TomlField<'_>, Vec<Segment>)], problems: &ProblemCollector) {
    let zoned = zoned_addresses(named.iter().flat_map(|(_, parts)| parts));
    let mut zoned_prefixes = ZonedPrefixes::new();
    for (n, (_, parts)) in named.iter().enumerate() {
        for part in parts.iter().filter(|part| part.zone != ANY_ZONE) {
            zoned_prefixes.entry(part.prefix).or_default().push((n, part.zone.as_str()));
        }
    }

    for (item, parts) in named.iter().filter(|(_, parts)| is_shadowed(parts, &zoned)) {
        // For each zone that covers a part of this entry, the first item that does so.
        let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
        for (n, zone) in parts.iter().flat_map(|part| overlapping(&zoned_prefixes, part.prefix)) {
            by_zone.entry(*zone).and_modify(|first| *first = (*first).min(*n)).or_insert(*n);
        }

        let Some(first) = parts.first() else { continue };
        let zones = by_zone.keys().copied().collect::<Vec<_>>().join(" or ");
        let describe = |(zone, n): (&&str, &usize)| {
            let other_item = &named[*n].0;
            format!("{} in line {} names it in zone {zone}", other_item.path, problems.line_of(other_item.at))
        };
        let why = by_zone.iter().map(describe).collect::<Vec<_>>().join(", and ");
        item.reject(format_args!(
            "{} has no zone, and only nodes of zone {zones} would read it, because {why}: remove this one, or, if it \
             is another network, write its zone, too",
            first.name()
        ));
    }
}

/// One item: a prefix or the parts of a range, with its name and location, and its own keys.
fn read_segment(item: &TomlField<'_>) -> Option<(Vec<Segment>, NetworkLabel, OwnRules)> {
    let example = "\"10.1.0.0/16\"";
    if !item.is_table() {
        let parts =
            read_target(item, example, parse_segments).filter(|parts| check_size(item, parts, false))?;
        return Some((parts, NetworkLabel::default(), OwnRules::default()));
    }

    let mut table = item.table()?;
    let prefix = table.require("prefix", "write prefix = \"10.1.0.0/16\"");
    let parts = prefix.and_then(|field| read_target(&field, example, parse_segments));
    let zone = table.take("zone").map(|field| field.parsed("\"hq\"", parse_zone));
    let confirmed = table.take("confirm_large").and_then(|field| field.boolean()).unwrap_or(false);
    let label = labels::read(&mut table);
    let own_rules = OwnRules::read(&mut table);
    table.finish(&[
        "prefix",
        "name",
        "location",
        "zone",
        "confirm_large",
        "search_hours",
        "time_zone",
        "rate",
    ]);

    let parts = parts.filter(|parts| check_size(item, parts, confirmed))?;
    let zone = zone.unwrap_or_else(|| Some(ANY_ZONE.to_owned()))?;
    Some((parts.into_iter().map(|part| Segment { zone: zone.clone(), ..part }).collect(), label, own_rules))
}

/// The shortest IPv6 prefix that is accepted with hints: that of a whole site.
const MIN_HINTED_V6_PREFIX: u8 = 48;

/// Whether a segment is small enough to search. Reports a problem if it is not.
fn check_size(item: &TomlField<'_>, parts: &[Segment], confirmed: bool) -> bool {
    let mut addresses = 0;
    for part in parts {
        match part.prefix {
            IpNet::V4(net) => addresses += 1u64 << (32 - net.prefix_len()),
            IpNet::V6(net) if item.has_hints() && net.prefix_len() >= MIN_HINTED_V6_PREFIX => {}
            IpNet::V6(net) if net.prefix_len() < MIN_V6_PREFIX => {
                item.reject(format_args!(
                    "{net} holds too many addresses to sweep: name prefixes of /{MIN_V6_PREFIX} or longer, or turn on `hints` \
                     for one of /{MIN_HINTED_V6_PREFIX} or longer"
                ));
                return false;
            }
            IpNet::V6(_) => {}
        }
    }

    if addresses > MAX_UNCONFIRMED_ADDRESSES && !confirmed {
        let name = parts.first().map(Segment::name).unwrap_or_default();
        item.reject(format_args!(
            "{name} holds {addresses} addresses: write {{ prefix = \"{name}\", confirm_large = true }} if you mean it"
        ));
        return false;
    }
    true
}

/// One item of `exclude` or `hide`.
pub(super) fn addresses(item: &TomlField<'_>) -> Option<Vec<IpNet>> {
    read_target(item, "\"10.1.0.5\"", parse_prefixes)
}

/// Parses an item. In new settings a lone netmask is refused; earlier releases took it for an address.
fn read_target<T>(item: &TomlField<'_>, example: &str, parse: fn(&str) -> Result<T, String>) -> Option<T> {
    item.parsed(example, |text| match notation_problem(text) {
        Some(problem) if item.is_new() => Err(problem),
        Some(_) | None => parse(text),
    })
}

/// Why `normalize` could not rewrite a text into addresses, if there is a more specific reason than "not a prefix".
fn notation_problem(text: &str) -> Option<String> {
    match parse_targets(text).map_err(|error| error.cause) {
        Ok(targets) => targets.iter().find_map(|target| match &target.kind {
            TargetKind::HostName(name, _) => Some(format!(
                "`{name}` is not a prefix but a host name, whose address may change: write the address, such as 10.1.0.5"
            )),
            TargetKind::Addresses(_) => None,
        }),
        Err(BadTarget::Form(_) | BadTarget::FormV6(_) | BadTarget::NoPort(_)) => None,
        Err(problem) => Some(problem.to_string()),
    }
}

/// The segments that a prefix, an address or a range consists of, without a zone.
fn parse_segments(text: &str) -> Result<Vec<Segment>, String> {
    let part = |prefix, range| Segment { prefix, zone: ANY_ZONE.to_owned(), range };
    let range = parse_range(text)?;

    if let Some(prefix) = range.and_then(|(first, last)| prefix_with_hosts(first, last)) {
        return Ok(vec![part(prefix, None)]);
    }
    Ok(to_prefixes(text, range)?.into_iter().map(|prefix| part(prefix, range)).collect())
}

/// The prefix whose hosts are exactly this range: `10.1.0.1-254` is 10.1.0.0/24, and so one unit instead of fourteen.
fn prefix_with_hosts(first: Ipv4Addr, last: Ipv4Addr) -> Option<IpNet> {
    let network = u32::from(first).checked_sub(1)?;
    let broadcast = u32::from(last).checked_add(1)?;

    let mut subnets = Ipv4Subnets::new(network.into(), broadcast.into(), 0);
    let prefix = subnets.next()?;
    subnets.next().is_none().then_some(IpNet::V4(prefix))
}

/// The first and last address of a range; `None` if the text is not a range.
fn parse_range(text: &str) -> Result<Option<(Ipv4Addr, Ipv4Addr)>, String> {
    match text.parse::<ScanTarget>() {
        Ok(ScanTarget::Range(first, last, None)) => Ok(Some((first, last))),
        Err(error @ BadTarget::EmptyRange(_)) => Err(error.to_string()),
        Ok(_) | Err(_) => Ok(None),
    }
}

/// The addresses that a text names. A range of all hosts of a /24 or a larger subnet means the whole subnet, even
/// inside a larger segment. A smaller range is not widened, because the next address may belong to a device.
pub(super) fn parse_prefixes(text: &str) -> Result<Vec<IpNet>, String> {
    let range = parse_range(text)?;

    let subnet = range.and_then(|(first, last)| prefix_with_hosts(first, last));
    match subnet {
        Some(subnet) if subnet.prefix_len() <= V4_SUBNET_LEN => Ok(vec![subnet]),
        Some(_) | None => to_prefixes(text, range),
    }
}

/// A prefix, a single address or a range, as the fewest possible prefixes.
fn to_prefixes(text: &str, range: Option<(Ipv4Addr, Ipv4Addr)>) -> Result<Vec<IpNet>, String> {
    match range {
        Some((first, last)) => Ok(Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect()),
        None => Ok(vec![parse_prefix(text)?]),
    }
}

/// A CIDR prefix without host bits, or one address.
pub(super) fn parse_prefix(text: &str) -> Result<IpNet, String> {
    let bad = || match looks_like_v6(text) {
        true => format!(
            "`{text}` is not a prefix: write one such as fd00::/120, or an address such as fd00::5; IPv6 ranges and \
             zone ids are not possible"
        ),
        false => {
            format!("`{text}` is not a prefix: write one such as 10.1.0.0/16, or an address such as 10.1.0.5")
        }
    };

    let net: IpNet = match text.parse::<std::net::IpAddr>() {
        Ok(address) => IpNet::from(address),
        Err(_) => text.parse().map_err(|_| bad())?,
    };

    let net = canonical(net);
    if net != net.trunc() {
        return Err(format!("`{text}` has host bits set: write {} or {}", net.trunc(), net.addr()));
    }
    Ok(net)
}

/// Which found segments are swept without an operator's decision: `[discovery] accept` in the settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum AcceptPolicy {
    /// None: the operator decides on each.
    Ask,
    /// Private prefixes (RFC 1918, RFC 4193), and own links that are not public.
    #[default]
    Private,
    /// Public ones as well.
    All,
}

impl AcceptPolicy {
    /// The policy's name in the settings.
    pub fn as_str(self) -> &'static str {
        match self {
            AcceptPolicy::Ask => "ask",
            AcceptPolicy::Private => "private",
            AcceptPolicy::All => "all",
        }
    }
}
