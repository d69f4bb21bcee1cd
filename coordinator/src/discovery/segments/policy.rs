//! The policy for found segments that follows from the settings and the operator's refusals, and warnings
//! where its effect may be unintended.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ipnet::IpNet;
use quire_proto::id::ANY_ZONE;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::SegmentRow;

use super::REFUSED;
use crate::discovery::routers::SegmentVerdict;
use crate::network::ip_set::IpSet;
use crate::settings::{DiscoverySettings, Segment};

type IpSetsByZone<'a> = BTreeMap<&'a str, IpSet>;

/// The excluded, refused and named prefixes. They apply regardless of what was measured.
pub(super) struct SegmentPolicy<'a> {
    excluded: IpSet,
    refused: IpSetsByZone<'a>,
    named: IpSetsByZone<'a>,
    /// In which zones each prefix was found, and not refused.
    zones: BTreeMap<IpNet, BTreeSet<&'a str>>,
}

impl<'a> SegmentPolicy<'a> {
    pub(super) fn of(rows: &'a [SegmentRow], discovery: &'a DiscoverySettings) -> SegmentPolicy<'a> {
        let mut policy = SegmentPolicy {
            excluded: IpSet::of(&discovery.exclude),
            refused: IpSetsByZone::new(),
            named: IpSetsByZone::new(),
            zones: BTreeMap::new(),
        };

        for segment in &discovery.segments {
            policy.named.entry(&segment.zone).or_default().insert_prefix(segment.prefix);
        }
        for row in rows {
            let Ok(prefix) = row.prefix.parse() else { continue };
            let zone = row.zone.as_str();
            if row.decision == REFUSED {
                policy.refused.entry(zone).or_default().insert_prefix(prefix);
            } else {
                policy.zones.entry(prefix).or_default().insert(zone);
            }
        }

        policy
    }

    /// The verdict on a prefix in a zone; `None` if it is not excluded, refused or named.
    pub(super) fn verdict(&self, zone: &str, prefix: IpNet) -> Option<SegmentVerdict> {
        if self.excluded.covers(prefix) {
            Some(SegmentVerdict::Excluded)
        } else if covers(&self.refused, zone, prefix) {
            Some(SegmentVerdict::Refused)
        } else if covers(&self.named, zone, prefix) {
            Some(SegmentVerdict::Named)
        } else if self.is_ambiguous_zone(prefix) {
            Some(SegmentVerdict::NamedOnce)
        } else if covers(&self.named, ANY_ZONE, prefix) {
            Some(SegmentVerdict::Named)
        } else {
            None
        }
    }

    /// Whether the settings name, without a zone, a prefix that was found in several zones, and leave out at
    /// least one of these zones.
    fn is_ambiguous_zone(&self, prefix: IpNet) -> bool {
        let zones = self.zones.get(&prefix).filter(|zones| zones.len() > 1);
        let leaves_out = |zones: &BTreeSet<&str>| zones.iter().any(|zone| !covers(&self.named, zone, prefix));
        covers(&self.named, ANY_ZONE, prefix) && zones.is_some_and(leaves_out)
    }
}

fn covers(zoned: &IpSetsByZone<'_>, zone: &str, prefix: IpNet) -> bool {
    zoned.get(zone).is_some_and(|addresses| addresses.covers(prefix))
}

/// A warning about segments of the settings that are valid but probably not swept as intended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentWarning {
    /// The segments that it concerns.
    pub about: String,
    /// The problem.
    pub what: SiteMessage,
    /// What to do about it.
    pub fix: String,
}

impl fmt::Display for SegmentWarning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}: {}", self.about, self.what, self.fix)
    }
}

/// Warnings about the segments of the settings, based on what nodes found. Prefixes that were found in the same zones
/// get a single warning, because they may be one network after all.
pub fn warnings(rows: &[SegmentRow], discovery: &DiscoverySettings) -> Vec<SegmentWarning> {
    let policy = SegmentPolicy::of(rows, discovery);
    let mut ambiguous_by_zones: BTreeMap<&BTreeSet<&str>, Vec<IpNet>> = BTreeMap::new();
    for (prefix, zones) in &policy.zones {
        if policy.is_ambiguous_zone(*prefix) && !policy.excluded.covers(*prefix) {
            ambiguous_by_zones.entry(zones).or_default().push(*prefix);
        }
    }

    let refused = discovery.entries().filter_map(|parts| refused_warning(rows, parts));
    let ambiguous =
        ambiguous_by_zones.into_iter().map(|(zones, prefixes)| ambiguous_zone_warning(zones, &prefixes));
    refused.chain(ambiguous).collect()
}

/// The warning for a segment that lies inside a refused one.
fn refused_warning(rows: &[SegmentRow], parts: &[Segment]) -> Option<SegmentWarning> {
    let refuses = |row: &SegmentRow, part: &Segment| {
        let contains_part = |net: IpNet| net.contains(&part.prefix);
        let is_same_zone = part.zone == ANY_ZONE || part.zone == row.zone;
        row.decision == REFUSED && is_same_zone && row.prefix.parse().is_ok_and(contains_part)
    };
    let row = rows.iter().find(|row| parts.iter().all(|part| refuses(row, part)))?;

    Some(SegmentWarning {
        about: parts.first()?.name(),
        what: message::network_refused_in_zone(&row.zone, &row.prefix),
        fix: format!("`quire segments reset {}` lets the settings decide again", row.prefix),
    })
}

fn ambiguous_zone_warning(zones: &BTreeSet<&str>, prefixes: &[IpNet]) -> SegmentWarning {
    let first = prefixes.first().map(ToString::to_string).unwrap_or_default();
    let mut zones: Vec<&str> = zones.iter().copied().collect();
    let last = zones.pop().unwrap_or_default();
    let zones = format!("{} and {last}", zones.join(", "));

    let (about, what) = match prefixes.len() {
        0 | 1 => (first, message::network_in_several_zones(zones)),
        many => (format!("{first} and {} more", many - 1), message::networks_in_several_zones(zones)),
    };
    SegmentWarning { about, what, fix: "name the zone of each, unless it is the same network".to_owned() }
}
