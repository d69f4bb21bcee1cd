//! The doubts about one searched network.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, UnitRow};

use super::Doubt;
use super::cause::DoubtCause;
use super::marks::ZoneMarks;
use super::ranges::{RangeEvidence, failed_addresses};
use crate::discovery::networks::SearchedNetwork;
use crate::network::ip_set::IpSet;
use crate::network::printer_reach;
use crate::planner::Searchers;
use crate::schedule::evidence::ReachEvidence;
use crate::schedule::progress;
use crate::schedule::turns::UnitTurns;
use crate::store::rows::{self, DAY_MS};
use crate::store::unit_view::UnitView;
use crate::store::{search_log, silent_count};

/// Routers limit their ICMP errors, so a firewall that refuses all unused space does so for scattered ranges. Above this
/// many prefixes with one cause, they are joined across the silent ranges between them.
const MAX_SEPARATE_PREFIXES: usize = 32;

/// A node that has lost a range for this long has probably been moved for good.
const CUT_OFF_SHOWN_MS: u64 = 7 * DAY_MS;

/// A failed path check concerns this many address bits around its hosts.
const NEARBY_HOST_BITS: u8 = 12;

/// What the doubts depend on, besides the rows.
pub(super) struct DoubtInputs<'a> {
    pub(super) members: &'a [Member],
    pub(super) searchers: &'a Searchers,
    pub(super) evidence: &'a ReachEvidence,
    pub(super) only_readers: &'a BTreeMap<&'a str, BTreeMap<NodeId, u64>>,
    pub(super) marks: &'a ZoneMarks,
    pub(super) exclude: &'a IpSet,
    pub(super) hide: &'a IpSet,
    pub(super) now: Millis,
}

/// A network that was typed as `FIRST-LAST` is cut into prefixes that its admin does not know. Its devices therefore share
/// one doubt for each cause, under that name.
fn add_about_devices(doubts: &mut Vec<Doubt>, doubt: Doubt, network: &SearchedNetwork<'_>) {
    if network.name.parse::<IpNet>().is_ok() {
        return doubts.push(doubt);
    }

    match doubts.iter_mut().find(|other| other.cause == doubt.cause) {
        Some(other) => {
            other.devices += doubt.devices;
            other.addresses.extend(doubt.addresses);
            other.addresses.sort_unstable();
            other.prefixes.extend(doubt.prefixes);
        }
        None => doubts.push(Doubt { network: network.name.clone(), ..doubt }),
    }
}

/// Whether a doubt about silent printers nearby explains why a range's path check has failed. It then stands for both, because
/// they have one remedy.
fn is_explained(range: IpNet, doubts: &[Doubt]) -> bool {
    let nearby = IpNet::new_assert(range.addr(), range.max_prefix_len() - NEARBY_HOST_BITS).trunc();
    doubts.iter().any(|doubt| {
        matches!(doubt.cause, DoubtCause::Lost(_) | DoubtCause::CutOff(_))
            && doubt.prefixes.iter().any(|prefix| nearby.contains(prefix))
    })
}

impl DoubtInputs<'_> {
    pub(super) fn doubts_in(&self, network: &SearchedNetwork<'_>) -> Vec<Doubt> {
        let units = Vec::from_iter(network.units.iter().map(|row| (*row, self.visible_ranges(row))));
        let live = units.iter().flat_map(|(_, ranges)| ranges).filter(|range| range.is_live);
        let live = Vec::from_iter(live.map(|range| range.prefix));

        let mut doubts = Vec::new();
        let mut lifeless: BTreeMap<(DoubtCause, Vec<u64>), Vec<IpNet>> = BTreeMap::new();
        for (row, ranges) in &units {
            let mut by_cause: BTreeMap<DoubtCause, Vec<IpNet>> = BTreeMap::new();
            for range in
                ranges.iter().filter(|range| range.printers > 0 || !self.marks.all.covers(range.prefix))
            {
                let cut_off = self.about_cut_off(row, range);
                match range.cause(!live.is_empty()) {
                    // The node that is cut off has failed the check.
                    Some(DoubtCause::FailedPathCheck) if cut_off.is_some() => {}
                    Some(cause) if range.is_live => doubts.push(self.about_range(row, range, cause)),
                    Some(cause) => by_cause.entry(cause).or_default().push(range.prefix),
                    None => {}
                }
                doubts.extend(cut_off);
                if row.block.is_none() {
                    doubts.extend(
                        self.about_twins(row, range)
                            .map_or_else(|| self.about_readers(row, range), |doubt| vec![doubt]),
                    );
                }
            }
            if row.block.is_none() {
                self.about_devices(row)
                    .into_iter()
                    .for_each(|doubt| add_about_devices(&mut doubts, doubt, network));
            }
            if by_cause.is_empty() {
                by_cause
                    .extend(self.awaiting_repeat(row).map(|prefix| (DoubtCause::BlindSearch, vec![prefix])));
            }

            for (cause, prefixes) in by_cause {
                lifeless.entry((cause, self.sources(row))).or_default().extend(prefixes);
            }
        }

        if live.is_empty() && lifeless.is_empty() {
            doubts.extend(self.about_silence(network));
        }
        let live = IpSet::of(&live);
        for ((cause, sources), mut ranges) in lifeless {
            ranges.retain(|range| cause != DoubtCause::FailedPathCheck || !is_explained(*range, &doubts));
            let prefixes = IpNet::aggregate(&ranges);
            let is_scattered = prefixes.len() > MAX_SEPARATE_PREFIXES;
            let prefixes = if is_scattered { self.joined(prefixes, &live) } else { prefixes };

            doubts.extend(prefixes.into_iter().map(|prefix| Doubt {
                sources: sources.clone(),
                is_scattered,
                ..Doubt::new(network.zone, prefix, cause.clone())
            }));
        }
        doubts
    }

    fn visible_ranges(&self, row: &UnitRow) -> Vec<RangeEvidence> {
        let mut ranges = RangeEvidence::of_row(row);
        ranges.retain(|range| !self.hide.touches(range.prefix));
        ranges
    }

    /// The nodes that search a row.
    fn sources(&self, row: &UnitRow) -> Vec<u64> {
        let nodes = Vec::from_iter(self.searchers.of(row).iter().map(|node| node.id));
        if nodes.is_empty() { vec![row.node] } else { nodes }
    }

    fn about_range(&self, row: &UnitRow, range: &RangeEvidence, cause: DoubtCause) -> Doubt {
        Doubt {
            devices: range.printers,
            is_live: true,
            sources: self.sources(row),
            ..Doubt::new(&row.zone, range.prefix, cause)
        }
    }

    /// These doubts are about single addresses, so a range that is partly hidden has them for its visible ones.
    fn about_devices(&self, row: &UnitRow) -> Vec<Doubt> {
        let Ok(prefix) = row.prefix.parse() else { return Vec::new() };
        let marked = if rows::active_devices_in(row) > 0 { &self.marks.hosts } else { &self.marks.all };

        let doubts = failed_addresses(row, prefix).into_iter().filter_map(|(cause, mut addresses)| {
            addresses.retain(|ip| [marked, self.exclude, self.hide].iter().all(|set| !set.contains(*ip)));
            let devices = addresses.len() as u64;
            (devices > 0).then(|| Doubt { devices, addresses, ..Doubt::new(&row.zone, prefix, cause) })
        });
        doubts.collect()
    }

    fn about_cut_off(&self, row: &UnitRow, range: &RangeEvidence) -> Option<Doubt> {
        let recent =
            row.cut_off.iter().filter(|lost| !Millis(lost.since_ms).has_lasted(CUT_OFF_SHOWN_MS, self.now));
        let mut sources = Vec::from_iter(recent.map(|lost| lost.node));
        if sources.is_empty() {
            return None;
        }

        let searchers = self.sources(row);
        sources.retain(|node| searchers.contains(node));
        let members = self.members.iter().filter(|member| sources.contains(&member.id));
        let names = Vec::from_iter(members.map(|member| member.name.clone()));

        let is_shown =
            !names.is_empty() && silent_count::of_unit(row).missed < silent_count::expected_in(row);
        is_shown.then(|| Doubt { sources, ..self.about_range(row, range, DoubtCause::CutOff(names)) })
    }

    /// The prefix of a silent unit that awaits a search by a node that gets answers nearby.
    fn awaiting_repeat(&self, row: &UnitRow) -> Option<IpNet> {
        let unit = UnitView::of(row)?;
        let evidence = self.evidence.around(unit);
        if !evidence.has_difference()
            || !progress::is_done(row)
            || search_log::is_live(row) && row.block.is_none()
        {
            return None;
        }

        let is_shown = |prefix: &IpNet| !self.hide.touches(*prefix) && !self.marks.all.covers(*prefix);
        let turns = UnitTurns { unit, nodes: &self.searchers.of(row), evidence: &evidence };
        Some(unit.prefix).filter(|prefix| is_shown(prefix) && turns.has_only_blind_searches())
    }

    /// No firewall rule would let the nodes of one place reach the other's printers, so this replaces the doubts about readers.
    fn about_twins(&self, row: &UnitRow, range: &RangeEvidence) -> Option<Doubt> {
        let hosts = row.twins.iter().flat_map(|twins| printer_reach::hosts(range.prefix, &twins.hosts));
        let devices = BTreeSet::from_iter(hosts).len() as u64;
        if devices == 0 {
            return None;
        }

        let hears_twins = |member: &&Member| row.twins.iter().any(|twins| twins.node == member.id);
        let names =
            Vec::from_iter(self.members.iter().filter(hears_twins).map(|member| member.name.as_str()));
        Some(Doubt { devices, ..self.about_range(row, range, DoubtCause::TwoPlaces(names.join(", "))) })
    }

    fn about_readers(&self, row: &UnitRow, range: &RangeEvidence) -> Vec<Doubt> {
        let readers = self.only_readers.get(row.unit.as_str()).into_iter().flatten();

        let doubts = readers.filter_map(|(node, printers)| {
            let member = self.members.iter().find(|member| member.id == node.0)?;
            let mut doubt = self.about_range(row, range, DoubtCause::OneNode(member.name.clone()));
            doubt.sources.retain(|source| *source != node.0);
            Some(Doubt { devices: *printers, ..doubt })
        });
        doubts.collect()
    }

    /// The doubt about a network without any sign of life, once it is swept.
    fn about_silence(&self, network: &SearchedNetwork<'_>) -> Option<Doubt> {
        let segments: BTreeSet<IpNet> =
            network.units.iter().filter_map(|row| row.segment.parse().ok()).collect();
        if !network.units.iter().all(|row| progress::is_done(row))
            || segments.iter().any(|segment| self.hide.touches(*segment))
            || segments.iter().all(|segment| self.marks.all.covers(*segment))
        {
            return None;
        }

        let doubt = Doubt::new(network.zone, *segments.first()?, DoubtCause::SilentNetwork);
        Some(Doubt {
            network: network.name.clone(),
            prefixes: segments.into_iter().collect(),
            sources: self.sources(network.units.first()?),
            ..doubt
        })
    }

    /// Joins sorted prefixes into wider ones that have no live, marked, excluded or hidden address.
    fn joined(&self, prefixes: Vec<IpNet>, live: &IpSet) -> Vec<IpNet> {
        let barriers = [live, &self.marks.all, self.exclude, self.hide];

        let mut joined: Vec<IpNet> = Vec::new();
        for mut prefix in prefixes {
            while let Some(common) = joined.last().and_then(|last| common_supernet(*last, prefix))
                && !barriers.iter().any(|barrier| barrier.touches(common))
            {
                joined.pop();
                prefix = common;
            }
            joined.push(prefix);
        }
        joined
    }
}

fn common_supernet(one: IpNet, other: IpNet) -> Option<IpNet> {
    std::iter::successors(Some(one), IpNet::supernet).find(|wider| wider.contains(&other))
}
