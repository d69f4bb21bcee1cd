//! The searched networks as users know them, with the sum of what their units' last sweeps found.
//!
//! The planner cuts a range of the settings into several segments, and a segment into units. Here they are one
//! network again. Pages, the API, `doctor`, alerts and the site report all take their figures from here.

mod wording;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::store::{AddressOutcome, UnitRow};
use quire_proto::upstream::ReportedOutcome;

use crate::discovery::sweep_result::{self, OutcomeRun, address_at};
use crate::network;
use crate::settings::{DiscoverySettings, Segment};

pub use wording::remedy as outcome_remedy;

/// Addresses and ranges that are listed for one outcome. The others are only counted.
const MAX_LISTED_RANGES: usize = 20;

/// A network that is searched, and its units in the order of their addresses.
#[derive(Clone, Debug)]
pub struct SearchedNetwork<'a> {
    /// A prefix, or a range as `FIRST-LAST`.
    pub name: String,
    pub zone: &'a str,
    /// Never empty.
    pub units: Vec<&'a UnitRow>,
}

/// Which addresses a summary shows.
#[derive(Clone, Copy, Debug)]
pub enum AddressScope<'a> {
    /// For the site itself.
    All,
    /// For the Web Admin. An address in these prefixes counts as silent, and silent addresses are then not listed.
    /// Where a sweep probes only known hosts, silent addresses are left out, because they belong to real machines.
    Without(&'a [IpNet]),
    /// Only the addresses in these prefixes.
    Only(&'a [IpNet]),
}

/// The name of the network that a segment of the settings belongs to. If the name of a range would reveal a hidden
/// address, each of its prefixes keeps its own name.
pub fn network_name(segment: &Segment, hide: &[IpNet]) -> String {
    let is_hidden = |(first, last)| [first, last].into_iter().any(|ip| contains(hide, IpAddr::V4(ip)));
    if segment.range.is_some_and(is_hidden) { segment.prefix.to_string() } else { segment.name() }
}

/// Groups units into networks, ordered by zone and address.
pub fn searched<'a>(
    units: &'a [UnitRow],
    discovery: &DiscoverySettings,
    hide: &[IpNet],
) -> Vec<SearchedNetwork<'a>> {
    let ranges = discovery.segments.iter().filter(|segment| segment.range.is_some());
    let range_names: BTreeMap<(&str, String), String> = ranges
        .map(|segment| ((segment.zone.as_str(), segment.prefix.to_string()), network_name(segment, hide)))
        .collect();

    let mut sorted: Vec<&UnitRow> = units.iter().collect();
    sorted.sort_by_cached_key(|unit| (unit.zone.clone(), unit.prefix.parse::<IpNet>().ok()));

    let mut networks: Vec<SearchedNetwork<'a>> = Vec::new();
    let mut positions = BTreeMap::new();
    for unit in sorted {
        let name = range_names.get(&(unit.zone.as_str(), unit.segment.clone())).unwrap_or(&unit.segment);
        let position = *positions.entry((&unit.zone, name)).or_insert(networks.len());
        if position == networks.len() {
            networks.push(SearchedNetwork { name: name.clone(), zone: &unit.zone, units: Vec::new() });
        }
        networks[position].units.push(unit);
    }

    networks
}

fn contains(prefixes: &[IpNet], ip: IpAddr) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&ip))
}

fn overlaps_any(prefixes: &[IpNet], unit: IpNet) -> bool {
    prefixes.iter().any(|prefix| prefix.contains(&unit) || unit.contains(prefix))
}

/// The addresses with one outcome.
#[derive(Default)]
struct OutcomeAddresses {
    count: u64,
    /// First and last address.
    ranges: Vec<(IpAddr, IpAddr)>,
    /// Addresses that are counted, but did not fit into `ranges`.
    unlisted: u64,
}

impl OutcomeAddresses {
    /// Adds addresses that follow all earlier ones.
    fn add(&mut self, first: IpAddr, count: u64) {
        let Some(last) = count.checked_sub(1).and_then(|more| address_at(first, more)) else { return };

        self.count += count;
        let has_room = self.ranges.len() < MAX_LISTED_RANGES;
        match self.ranges.last_mut() {
            Some((_, end)) if address_at(*end, 1) == Some(first) => *end = last,
            _ if has_room => self.ranges.push((first, last)),
            _ => self.unlisted += count,
        }
    }

    fn texts(&self) -> Vec<String> {
        let text = |(first, last): &(IpAddr, IpAddr)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        self.ranges.iter().map(text).collect()
    }
}

impl SearchedNetwork<'_> {
    /// Its name, with the zone where it has one.
    pub fn label(&self) -> String {
        if self.zone == ANY_ZONE { self.name.clone() } else { format!("{} in zone {}", self.name, self.zone) }
    }

    /// Whether the last sweep may have missed a printer here. Cheaper than [`Self::outcomes`], and ignores exclusions.
    fn may_have_failures(&self) -> bool {
        self.units.iter().any(|unit| unit.last_sweep_has_failures)
    }

    /// Whether all of it lies in these prefixes.
    pub fn is_inside(&self, prefixes: &[IpNet]) -> bool {
        let covers = |unit: IpNet| prefixes.iter().any(|prefix| prefix.contains(&unit));
        !prefixes.is_empty() && self.units.iter().all(|unit| unit.prefix.parse().is_ok_and(covers))
    }

    fn overlaps(&self, prefixes: &[IpNet]) -> bool {
        let overlaps = |unit: &&UnitRow| unit.prefix.parse().is_ok_and(|unit| overlaps_any(prefixes, unit));
        !prefixes.is_empty() && self.units.iter().any(overlaps)
    }

    /// When the least recently swept unit was swept; 0 if one never was.
    pub fn swept_at_ms(&self) -> u64 {
        self.units.iter().map(|unit| unit.swept_at_ms).min().unwrap_or(0)
    }

    /// What the last sweeps found, failures first. Addresses that were excluded since are left out.
    pub fn outcomes(&self, exclude: &[IpNet], scope: AddressScope<'_>) -> Vec<ReportedOutcome> {
        let mut found: BTreeMap<(Reverse<AddressOutcome>, &str), OutcomeAddresses> = BTreeMap::new();
        // The ranges with a row lie between those of their block.
        let mut runs: Vec<_> = self.units.iter().flat_map(|unit| shown_runs(unit, exclude, scope)).collect();
        runs.sort_by_key(|run| run.first);
        for run in runs {
            found.entry((Reverse(run.outcome), run.reason)).or_default().add(run.first, run.count);
        }

        // Hidden addresses count as silent, so the silent ones are only counted.
        let has_hidden = matches!(scope, AddressScope::Without(hide) if self.overlaps(hide));
        if has_hidden && let Some(silent) = found.get_mut(&(Reverse(AddressOutcome::Silent), "")) {
            silent.ranges = Vec::new();
            silent.unlisted = silent.count;
        }

        let is_swept = self.units.iter().all(|unit| unit.last_sweep.is_some());
        let is_only_outcome = is_swept && found.len() == 1 && !has_hidden;
        found
            .into_iter()
            .map(|((Reverse(outcome), reason), addresses)| ReportedOutcome {
                outcome: outcome.as_str().to_owned(),
                reason: reason.to_owned(),
                count: addresses.count,
                addresses: addresses.texts(),
                unlisted: addresses.unlisted,
                fix: wording::remedy(outcome, reason, is_only_outcome).to_owned(),
            })
            .collect()
    }

    /// The reasons of rejected logins and their remedies; empty if there are none. An alert keeps its text, so the
    /// text contains neither the addresses, which may be hidden later, nor their number.
    pub fn describe_rejections(&self, exclude: &[IpNet], scope: AddressScope<'_>) -> String {
        let outcomes = if self.may_have_failures() { self.outcomes(exclude, scope) } else { Vec::new() };
        wording::describe_rejections(&outcomes)
    }
}

/// The runs of a unit's last sweep as `scope` shows them.
fn shown_runs<'a>(unit: &'a UnitRow, exclude: &[IpNet], scope: AddressScope<'_>) -> Vec<OutcomeRun<'a>> {
    let Ok(prefix) = unit.prefix.parse::<IpNet>() else { return Vec::new() };
    let mut runs = sweep_result::last_runs(unit, prefix);
    let omits_silent = matches!(scope, AddressScope::Without(_)) && network::is_neighbours_only(prefix);
    runs.retain(|run| !omits_silent || run.outcome != AddressOutcome::Silent);

    // The runs are split where a hidden or excluded prefix begins or ends, so each is inside it or outside.
    let hide = match scope {
        AddressScope::All => &[],
        AddressScope::Without(hide) | AddressScope::Only(hide) => hide,
    };
    let mut bounds = BTreeSet::new();
    for inner in exclude.iter().chain(hide).filter(|inner| prefix.contains(*inner)) {
        bounds.insert(inner.network());
        bounds.extend(address_at(inner.broadcast(), 1));
    }

    let shown = |run: OutcomeRun<'a>| match scope {
        _ if contains(exclude, run.first) => None,
        AddressScope::Without(hide) if contains(hide, run.first) => {
            (!omits_silent).then_some(OutcomeRun { outcome: AddressOutcome::Silent, reason: "", ..run })
        }
        AddressScope::Only(hide) => contains(hide, run.first).then_some(run),
        _ => Some(run),
    };
    runs.into_iter().flat_map(|run| run.split_at(&bounds)).filter_map(shown).collect()
}

#[cfg(test)]
mod tests;
