//! The keys `search_hours`, `time_zone` and `rate` of networks and of `[[zone]]`, and their values at an address.
//!
//! For each key, the narrowest network that has it decides. Then comes the zone, and then `[discovery]`. A network without a
//! zone is in the zone of the node that sends to it.
//!
//! The planner cuts every listed network into units of its own, so one lookup serves all addresses of a unit.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::{DeviceRow, UnitRow};

use super::Segment;
use crate::calendar::Schedule;
use crate::calendar::hours::WorkingHours;
use crate::calendar::local_time::SiteTimeZone;
use crate::settings::form::{TomlField, TomlTable};
use crate::settings::{DiscoverySettings, MAX_RATE, parse_zone};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};
use crate::version::VERSION_18;

/// The keys that a network or a zone may have of its own.
pub(in crate::settings) const RULE_KEYS: [&str; 3] = ["search_hours", "time_zone", "rate"];

/// The search stops this long before its hours end, so that no probe under way is sent after them.
const CLOSING_MARGIN_MS: u64 = 2_000;

/// The keys of one network or zone. `None` leaves a key to the next level.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::settings) struct OwnRules {
    search_hours: Option<WorkingHours>,
    time_zone: Option<SiteTimeZone>,
    rate: Option<u32>,
}

impl OwnRules {
    /// Takes the keys out of a network's or a zone's table.
    pub(super) fn read(table: &mut TomlTable<'_>) -> OwnRules {
        let [search_hours, time_zone, rate] = RULE_KEYS.map(|key| table.take_since(VERSION_18, key));
        OwnRules {
            search_hours: search_hours.and_then(|field| read_search_hours(&field)),
            time_zone: time_zone.and_then(|field| field.parsed("\"Europe/Berlin\"", SiteTimeZone::parse)),
            rate: rate.and_then(|field| field.number(0..=MAX_RATE)),
        }
    }

    fn describe(&self) -> String {
        let values = [
            self.search_hours.as_ref().map(ToString::to_string),
            self.time_zone.as_ref().map(|zone| zone.name().to_owned()),
            self.rate.map(|rate| rate.to_string()),
        ];
        let keys = RULE_KEYS.iter().zip(values).filter_map(|(key, value)| Some(format!("{key} {}", value?)));
        keys.collect::<Vec<_>>().join(", ")
    }
}

/// Reads `search_hours`. Their time zone is only known at the lookup.
pub(in crate::settings) fn read_search_hours(field: &TomlField<'_>) -> Option<WorkingHours> {
    field.parsed("\"20:00-06:00\"", |text| WorkingHours::parse(text, &SiteTimeZone::default()))
}

/// A listed network that has keys of its own.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RuledNetwork {
    parts: Vec<Segment>,
    own: OwnRules,
}

impl RuledNetwork {
    fn is_in_zone(&self, zone: &str) -> bool {
        self.parts.iter().any(|part| part.zone == zone || part.zone == ANY_ZONE)
    }

    fn title(&self) -> String {
        match self.parts.first() {
            Some(part) if part.zone != ANY_ZONE => format!("segment {} in zone {}", part.name(), part.zone),
            first => format!("segment {}", first.map(Segment::name).unwrap_or_default()),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RuleTable {
    search_hours: WorkingHours,
    time_zone: SiteTimeZone,
    zones: BTreeMap<String, OwnRules>,
    networks: Vec<RuledNetwork>,
    /// Positions in `networks`. One with a zone comes before one without.
    by_prefix: BTreeMap<IpNet, Vec<usize>>,
    /// The prefix lengths that occur in `by_prefix`.
    lengths: BTreeSet<u8>,
}

/// The search hours, time zones and rates of all networks and zones. It is cheap to clone.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkRules(Arc<RuleTable>);

/// The `rate` of one network.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NetworkRate {
    /// Tells the networks of one version of the settings apart.
    pub network: usize,
    /// For all nodes together. 0 lifts the limit of a wider network.
    pub packets_per_second: u32,
}

/// The values in force at one place.
#[derive(Clone, Copy, Debug)]
pub struct AppliedRules<'r> {
    search_hours: &'r WorkingHours,
    pub time_zone: &'r SiteTimeZone,
    /// Set if a network or a zone has chosen the time zone.
    has_own_time_zone: bool,
    /// The network's own limit, which is never 0.
    pub rate: Option<NetworkRate>,
}

impl AppliedRules<'_> {
    /// `search_hours`, in the time zone of this place.
    pub fn search_hours(&self) -> WorkingHours {
        self.search_hours.in_time_zone(self.time_zone)
    }

    /// Whether the search hours allow a probe at this time.
    pub fn is_open(&self, now: Millis) -> bool {
        self.opens_at(now) == now
    }

    /// `now` if the search hours allow a probe, or else their next start.
    pub fn opens_at(&self, now: Millis) -> Millis {
        let soon = Millis(now.0.saturating_add(CLOSING_MARGIN_MS));
        let hours = self.search_hours();
        match hours.next_working_time(soon) {
            start if start == soon => hours.next_working_time(now),
            start => start,
        }
    }

    /// The site's `schedule`, in the time zone of this place.
    pub fn schedule<'s>(&self, site: &'s Schedule) -> Cow<'s, Schedule> {
        let mut schedule = Cow::Borrowed(site);
        if self.has_own_time_zone {
            schedule.to_mut().set_time_zone(self.time_zone.clone());
        }
        schedule
    }

    /// The site's `metering.hours`, in the time zone of this place.
    pub fn read_hours<'h>(&self, site: &'h WorkingHours) -> Cow<'h, WorkingHours> {
        if self.has_own_time_zone {
            Cow::Owned(site.in_time_zone(self.time_zone))
        } else {
            Cow::Borrowed(site)
        }
    }
}

impl NetworkRules {
    pub(super) fn add_network(&mut self, parts: &[Segment], own: OwnRules) {
        if own == OwnRules::default() {
            return;
        }

        let table = Arc::make_mut(&mut self.0);
        for part in parts {
            let positions = table.by_prefix.entry(part.prefix).or_default();
            positions.insert(if part.zone == ANY_ZONE { positions.len() } else { 0 }, table.networks.len());
            table.lengths.insert(part.prefix.prefix_len());
        }
        table.networks.push(RuledNetwork { parts: parts.to_vec(), own });
    }

    /// Sets the values of `[discovery]`.
    pub(in crate::settings) fn set_defaults(&mut self, search_hours: WorkingHours, time_zone: &SiteTimeZone) {
        let table = Arc::make_mut(&mut self.0);
        table.search_hours = search_hours;
        table.time_zone = time_zone.clone();
    }

    /// Reads all entries of `[[zone]]`. Invalid ones are reported and left out.
    pub(in crate::settings) fn read_zones(&mut self, entries: &TomlField<'_>) {
        let zones = &mut Arc::make_mut(&mut self.0).zones;
        for item in entries.list("a list of tables: write [[zone]] with two brackets") {
            let Some(mut table) = item.table() else { continue };
            let name =
                table.require("name", "write name = \"hq\", as in the `zone` of its nodes and networks");
            let own = OwnRules::read(&mut table);
            table.finish(&["name", "search_hours", "time_zone", "rate"]);

            let Some(field) = name else { continue };
            let Some(name) = field.parsed("\"hq\"", parse_zone) else { continue };
            if name == ANY_ZONE {
                field.reject("`any` is not one zone: write the values for all zones under [discovery]");
            } else if zones.insert(name.clone(), own).is_some() {
                field.reject(format_args!("the zone {name} already has a [[zone]]: join the two"));
            }
        }
    }

    /// Whether any place has search hours or a rate of its own.
    pub fn has_limits(&self) -> bool {
        let table = &*self.0;
        let mut levels = table.networks.iter().map(|network| &network.own).chain(table.zones.values());
        !table.search_hours.is_always() || levels.any(|own| own.search_hours.is_some() || own.rate.is_some())
    }

    /// Whether any network or zone has a key of its own.
    pub fn has_own_keys(&self) -> bool {
        !self.0.networks.is_empty() || !self.0.zones.is_empty()
    }

    /// The names of `[[zone]]`.
    pub fn zone_names(&self) -> impl Iterator<Item = &str> {
        self.0.zones.keys().map(String::as_str)
    }

    /// The values for an address, or for a prefix that no narrower network divides, as seen from a node in `zone`.
    pub fn at(&self, zone: &str, place: impl Into<IpNet>) -> AppliedRules<'_> {
        let table = &*self.0;
        let place: IpNet = place.into();
        let lengths = table.lengths.range(..=place.prefix_len()).rev();
        let enclosing = lengths.filter_map(|length| IpNet::new(place.addr(), *length).ok());
        let networks = enclosing.filter_map(|prefix| table.by_prefix.get(&prefix.trunc())).flatten();
        self.resolve(zone, networks.copied().filter(|position| table.networks[*position].is_in_zone(zone)))
    }

    /// The values in a unit, as its owner sees them.
    pub fn of_unit(
        &self,
        tables: &(impl TableRead + ?Sized),
        unit: &UnitRow,
    ) -> Result<AppliedRules<'_>, TableError> {
        self.as_seen_by(tables, &unit.zone, NodeId(unit.node), unit.prefix.parse().ok())
    }

    /// The values at a device's last address, as its last reader sees them.
    pub fn of_device(
        &self,
        tables: &(impl TableRead + ?Sized),
        device: &DeviceRow,
    ) -> Result<AppliedRules<'_>, TableError> {
        let place = address::socket(rows::last_address(device)).map(|peer| peer.ip().into());
        self.as_seen_by(tables, &device.zone, NodeId(device.node), place)
    }

    fn as_seen_by(
        &self,
        tables: &(impl TableRead + ?Sized),
        zone: &str,
        node: NodeId,
        place: Option<IpNet>,
    ) -> Result<AppliedRules<'_>, TableError> {
        let depends_on_node = zone == ANY_ZONE && !self.0.zones.is_empty();
        let member = if depends_on_node { rows::member(tables, node)? } else { None };

        let zone = member.as_ref().map_or(zone, |member| &member.zone);
        Ok(place.map_or_else(|| self.of_zone(zone), |place| self.at(zone, place)))
    }

    /// The values where no network has its own.
    pub fn of_zone(&self, zone: &str) -> AppliedRules<'_> {
        self.resolve(zone, std::iter::empty())
    }

    /// `networks` are positions, the narrowest first.
    fn resolve(&self, zone: &str, networks: impl Iterator<Item = usize> + Clone) -> AppliedRules<'_> {
        let table = &*self.0;
        let levels =
            networks.clone().map(|position| &table.networks[position].own).chain(table.zones.get(zone));
        let time_zone = levels.clone().find_map(|own| own.time_zone.as_ref());
        let search_hours = levels.clone().find_map(|own| own.search_hours.as_ref());
        let rate = networks.clone().find_map(|position| self.rate_of(position));

        AppliedRules {
            search_hours: search_hours.unwrap_or(&table.search_hours),
            time_zone: time_zone.unwrap_or(&table.time_zone),
            has_own_time_zone: time_zone.is_some(),
            rate: rate.filter(|rate| rate.packets_per_second > 0),
        }
    }

    fn rate_of(&self, network: usize) -> Option<NetworkRate> {
        Some(NetworkRate { network, packets_per_second: self.0.networks[network].own.rate? })
    }

    /// The prefixes with keys of their own that a node in `zone` may send to, each with its values.
    pub fn prefixes(&self, zone: &str) -> impl Iterator<Item = (IpNet, AppliedRules<'_>)> {
        let networks = self.0.networks.iter().filter(move |network| network.is_in_zone(zone));
        networks.flat_map(|network| &network.parts).map(move |part| (part.prefix, self.at(zone, part.prefix)))
    }

    /// All values that a node in `zone` may meet.
    pub fn all(&self, zone: &str) -> impl Iterator<Item = AppliedRules<'_>> {
        self.prefixes(zone).map(|(_, rules)| rules).chain([self.of_zone(zone)])
    }

    /// The narrower networks in a prefix that are outside their search hours.
    pub fn closed_inside(&self, zone: &str, prefix: IpNet, now: Millis) -> impl Iterator<Item = IpNet> {
        // In the map's order, a prefix comes right before all prefixes that lie in it.
        let following = self.0.by_prefix.range(prefix..).map(|(inner, _)| *inner);
        let inside = following.take_while(move |inner| prefix.contains(inner));
        inside.filter(move |inner| *inner != prefix && !self.at(zone, *inner).is_open(now))
    }

    /// Whether all of a range is within its search hours. Until the plan follows new settings, a range may contain a narrower
    /// network.
    pub fn is_range_open(&self, zone: &str, range: IpNet, now: Millis) -> bool {
        let is_whole = crate::network::is_neighbours_only(range)
            || self.closed_inside(zone, range, now).next().is_none();
        is_whole && self.at(zone, range).is_open(now)
    }

    /// One line for each value that is different in `new`.
    pub(in crate::settings) fn changes(&self, new: &NetworkRules) -> Vec<String> {
        let before = self.descriptions();
        let after = new.descriptions();
        let titles: BTreeSet<&String> = before.keys().chain(after.keys()).collect();

        let change = |title: &String| {
            let [old, new] =
                [&before, &after].map(|texts| texts.get(title).map_or("defaults", String::as_str));
            (old != new).then(|| format!("{title}: {old} -> {new}"))
        };
        titles.into_iter().filter_map(change).collect()
    }

    fn descriptions(&self) -> BTreeMap<String, String> {
        let table = &*self.0;
        let zones = table.zones.iter().map(|(name, own)| (format!("zone {name}"), own.describe()));
        let networks = table.networks.iter().map(|network| (network.title(), network.own.describe()));
        let site = ("discovery.search_hours".to_owned(), table.search_hours.to_string());
        zones.chain(networks).chain([site]).filter(|(_, text)| !text.is_empty()).collect()
    }
}

impl DiscoverySettings {
    /// The packets a second of a zone's nodes; 0 is unlimited.
    pub fn rate_in(&self, zone: &str) -> u32 {
        self.rules.0.zones.get(zone).and_then(|own| own.rate).unwrap_or(self.rate)
    }

    /// Whether neither a pause nor the search hours keep a node in `zone` from probing an address or a range.
    pub fn may_search(&self, zone: &str, place: impl Into<IpNet>, now: Millis) -> bool {
        !self.paused && self.rules.is_range_open(zone, place.into(), now)
    }
}

impl crate::settings::Settings {
    /// `metering.hours` at an address or in a range, as seen from a node in `zone`.
    pub fn read_hours_at(&self, zone: &str, place: impl Into<IpNet>) -> Cow<'_, WorkingHours> {
        self.discovery.rules.at(zone, place).read_hours(&self.metering.hours)
    }

    /// Whether a node in `zone` may have any printer that is within `metering.hours`.
    pub fn is_read_time_anywhere(&self, zone: &str, now: Millis) -> bool {
        self.discovery.rules.all(zone).any(|rules| rules.read_hours(&self.metering.hours).contains(now))
    }
}

#[cfg(test)]
mod tests;
