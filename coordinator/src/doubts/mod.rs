//! The coverage of the search: its totals, and the doubts about networks in which printers may be missing.
//!
//! `ranges` collects the evidence, `network` turns it into doubts, and `cause` has their words. `marks` stores the networks
//! that have no printers, and `credentials` finds the parts to which no SNMP credential applies.
//!
//! Invariant: doubts are the one verdict on a network. *Networks*, *Coverage*, `doctor` and the Web Admin all show them.
//!
//! Invariant: doubts are derived, and nothing is planned by them. The work follows the units, not the devices.

mod cause;
mod credentials;
pub mod marks;
mod network;
mod ranges;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::address;
use quire_proto::doubt::DoubtReason;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message::SiteMessage;
use quire_proto::store::UnitRow;
use quire_proto::upstream::{ReportedCoverage, ReportedDoubt};

use self::cause::DoubtCause;
use self::marks::ZoneMarks;
use self::network::DoubtInputs;
pub use self::ranges::refused_ranges;
use crate::discovery::networks;
use crate::network::block::Block;
use crate::network::ip_set::IpSet;
use crate::planner::{OnlyReaders, Searchers};
use crate::schedule::evidence::ReachEvidence;
use crate::schedule::search_tally::{SearchCounts, SearchTally};
use crate::settings::{DiscoverySettings, Settings};
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// The addresses that are listed for one doubt.
const MAX_LISTED_ADDRESSES: usize = 20;

/// A reason why a network may have printers that are not found, or will not be read.
#[derive(Clone, Debug)]
pub struct Doubt {
    /// A prefix, or a range of the settings as `FIRST-LAST`.
    network: String,
    zone: String,
    /// The name of the searched network that it is in.
    searched: String,
    /// The parts of `network`.
    prefixes: Vec<IpNet>,
    cause: DoubtCause,
    /// The number of known devices that it concerns.
    devices: u64,
    /// Empty if it is about the whole network.
    addresses: Vec<IpAddr>,
    is_live: bool,
    /// The cause was seen in many ranges without a sign of life, so these are probably unused.
    is_scattered: bool,
    /// The nodes whose probes may not arrive.
    sources: Vec<u64>,
}

impl Doubt {
    fn new(zone: &str, prefix: IpNet, cause: DoubtCause) -> Doubt {
        Doubt {
            network: prefix.to_string(),
            zone: zone.to_owned(),
            searched: String::new(),
            prefixes: vec![prefix],
            cause,
            devices: 0,
            addresses: Vec::new(),
            is_live: false,
            is_scattered: false,
            sources: Vec::new(),
        }
    }

    pub fn reason(&self) -> DoubtReason {
        self.cause.reason()
    }

    /// Whether somebody has to act.
    pub fn is_problem(&self) -> bool {
        self.cause.is_problem(self.devices)
    }

    /// The evidence as `doctor` reports it.
    pub fn message(&self, discovery: &DiscoverySettings) -> SiteMessage {
        self.cause.message(self.devices, &self.reported(discovery).what)
    }

    /// What to mark as having no printers, to end the doubt. Empty if it concerns known printers.
    pub fn markable(&self) -> Vec<IpNet> {
        if self.devices == 0 {
            self.prefixes.clone()
        } else {
            self.addresses.iter().copied().map(IpNet::from).collect()
        }
    }

    /// The nodes that a firewall may have to admit, each with the destination.
    pub fn blocked_paths(&self) -> impl Iterator<Item = (NodeId, IpNet)> {
        let sources = self.sources.iter().filter(move |_| self.cause.suggests_firewall());
        sources.flat_map(move |node| self.prefixes.iter().map(move |prefix| (NodeId(*node), *prefix)))
    }

    /// The doubt in words.
    pub fn reported(&self, discovery: &DiscoverySettings) -> ReportedDoubt {
        let label = self.prefixes.first().and_then(|prefix| discovery.labels.at(&self.zone, prefix.addr()));
        let remark =
            if self.is_scattered { " This was seen in many ranges without a sign of life." } else { "" };

        ReportedDoubt {
            network: self.network.clone(),
            zone: self.zone.clone(),
            name: label.map(|label| label.name.clone()).unwrap_or_default(),
            heading: self.cause.heading().to_owned(),
            is_problem: self.is_problem(),
            reason: self.reason().as_str().to_owned(),
            what: self.cause.evidence(self.devices, &self.network) + remark,
            fix: self.cause.remedy().to_owned(),
            addresses: self.addresses.iter().take(MAX_LISTED_ADDRESSES).map(IpAddr::to_string).collect(),
            node: if let DoubtCause::OneNode(name) = &self.cause { name.clone() } else { String::new() },
        }
    }
}

/// What the search has found, and where it may have missed printers.
pub struct SiteCoverage {
    pub totals: ReportedCoverage,
    /// Likeliest first.
    pub doubts: Vec<Doubt>,
}

impl SiteCoverage {
    /// Assesses all `units` of the tables. A range with an address in `hide` has only the doubts about its other devices,
    /// and counts only by its other printers.
    pub fn assess(
        tables: &impl TableRead,
        settings: &Settings,
        units: &[UnitRow],
        hide: &[IpNet],
    ) -> Result<SiteCoverage, TableError> {
        let members = rows::members(tables)?;
        let searchers = Searchers::read(tables, settings)?;
        let meta = rows::meta(tables)?;
        let evidence = ReachEvidence::of_rows(units);
        let readers = OnlyReaders::read(tables, settings)?;
        let only_readers = readers.by_range(tables)?;
        let all_marks = marks::list(tables)?;
        let exclude = IpSet::of(&settings.discovery.exclude);
        let hidden = IpSet::of(hide);

        let mut doubts = Vec::new();
        let mut marks_by_zone = BTreeMap::new();
        for network in networks::searched(units, &settings.discovery, hide) {
            let inputs = DoubtInputs {
                members: &members,
                searchers: &searchers,
                evidence: &evidence,
                only_readers: &only_readers,
                marks: marks_by_zone
                    .entry(network.zone)
                    .or_insert_with(|| ZoneMarks::new(&all_marks, network.zone)),
                exclude: &exclude,
                hide: &hidden,
                now: Millis(meta.claim_renewed_at_ms),
            };
            let mut found = inputs.doubts_in(&network);
            inputs.add_parts_without_credential(settings, &network, &mut found);
            doubts.extend(found.into_iter().map(|doubt| Doubt { searched: network.name.clone(), ..doubt }));
        }
        doubts.sort_by_cached_key(|doubt| {
            let weight = Reverse((doubt.devices, doubt.is_live));
            (doubt.is_scattered, !doubt.is_problem(), doubt.reason(), weight, doubt.prefixes.first().copied())
        });

        let doubtful = BTreeSet::from_iter(doubts.iter().map(|doubt| (&doubt.zone, &doubt.network))).len();
        let totals =
            ReportedCoverage { doubtful_networks: doubtful as u64, ..count(tables, units, &hidden)? };
        Ok(SiteCoverage { totals, doubts })
    }

    /// The gravest doubt of each searched network that has one, by the network's name and zone.
    pub fn verdicts(&self) -> BTreeMap<(&str, &str), &Doubt> {
        self.doubts
            .iter()
            .rev()
            .map(|doubt| ((doubt.searched.as_str(), doubt.zone.as_str()), doubt))
            .collect()
    }
}

/// The totals of a search, without the number of its doubts.
pub fn search_totals(counts: SearchCounts, printers: u64) -> ReportedCoverage {
    ReportedCoverage {
        printers,
        live_networks: counts.searched_live + counts.pending_live,
        searched_live_networks: counts.searched_live,
        pending_live_networks: counts.pending_live,
        unsampled_networks: counts.unsampled,
        doubtful_networks: 0,
    }
}

fn count(tables: &impl TableRead, units: &[UnitRow], hide: &IpSet) -> Result<ReportedCoverage, TableError> {
    let mut total = SearchTally::default();
    let mut counts = SearchCounts::default();
    for row in units {
        let tally = visible_tally(tables, row, hide)?;
        total += tally;
        counts = counts.plus(SearchCounts::of_tally(row, tally));
    }

    Ok(ReportedCoverage { live_networks: total.live, ..search_totals(counts, total.printers) })
}

fn visible_tally(tables: &impl TableRead, row: &UnitRow, hide: &IpSet) -> Result<SearchTally, TableError> {
    let Some(prefix) = row.prefix.parse::<IpNet>().ok().filter(|prefix| hide.touches(*prefix)) else {
        return Ok(SearchTally::of_row(row));
    };
    if let Some(block) = Block::of(row) {
        let visible = block.rowless().iter().filter(|octet| !hide.touches(block.range(*octet).into()));
        return Ok(visible.map(|octet| SearchTally::of_range(&block, octet)).sum());
    }

    let mut printers = 0;
    rows::devices_in(tables, &row.zone, prefix, |device| {
        let is_visible = address::socket(&device.address).is_some_and(|peer| !hide.contains(peer.ip()));
        printers += u64::from(is_visible && device.unit == row.unit && device.expired_at_ms == 0);
        !hide.covers(prefix)
    })?;
    Ok(SearchTally::new(SearchTally::of_row(row).probed, printers > 0, printers))
}

#[cfg(test)]
mod tests;
