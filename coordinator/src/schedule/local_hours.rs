//! One node's view of the networks' hours: which of them are open for the search and for reads, and when that changes.

use ipnet::IpNet;
use quire_proto::id::Millis;

use crate::calendar::hours::WorkingHours;
use crate::settings::{AppliedRules, NetworkRules, Settings};

/// The rules of the networks as one node applies them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalHours {
    rules: NetworkRules,
    /// The node's zone.
    zone: String,
    read_hours: WorkingHours,
    /// The second of the latest `advance`.
    now: Millis,
    /// For the search hours and the read hours of each place: their next start, unless they have begun.
    openings: Vec<Option<Millis>>,
}

impl LocalHours {
    pub fn new(settings: &Settings, zone: &str) -> LocalHours {
        LocalHours {
            rules: settings.discovery.rules.clone(),
            zone: zone.to_owned(),
            read_hours: settings.metering.hours.clone(),
            ..LocalHours::default()
        }
    }

    /// Moves on to `now`. True if any hours have begun or ended since the last call.
    pub fn advance(&mut self, now: Millis) -> bool {
        // Hours change only on a whole second, and a lookup in a time zone is too slow for every call.
        let now = Millis(now.0 - now.0 % 1_000);
        if std::mem::replace(&mut self.now, now) == now && !self.openings.is_empty() {
            return false;
        }

        let starts = |rules: AppliedRules<'_>| {
            [rules.opens_at(now), rules.read_hours(&self.read_hours).next_working_time(now)]
        };
        let openings = self.rules.all(&self.zone).flat_map(starts).map(|at| (at > now).then_some(at));
        let openings = Vec::from_iter(openings);

        let has_changed = openings != self.openings;
        self.openings = openings;
        has_changed
    }

    /// When the next hours begin; `None` if all have.
    pub fn next_opening(&self) -> Option<Millis> {
        self.openings.iter().flatten().copied().min()
    }

    /// Whether the same hours are in force for both.
    pub fn is_like(&self, other: &LocalHours) -> bool {
        self.rules == other.rules && self.zone == other.zone && self.openings == other.openings
    }

    pub fn has_same_rules(&self, other: &LocalHours) -> bool {
        self.rules == other.rules && self.zone == other.zone && self.read_hours == other.read_hours
    }

    /// The rules of a unit; those of the zone if it has no prefix.
    pub fn rules_at(&self, unit: Option<IpNet>) -> AppliedRules<'_> {
        unit.map_or_else(|| self.rules.of_zone(&self.zone), |unit| self.rules.at(&self.zone, unit))
    }

    pub fn all_rules(&self) -> impl Iterator<Item = AppliedRules<'_>> {
        self.rules.all(&self.zone)
    }

    /// Whether a range is within its search hours.
    pub fn is_open(&self, range: Option<IpNet>) -> bool {
        range.is_none_or(|range| self.rules.is_range_open(&self.zone, range, self.now))
    }

    /// Whether a block is, and all narrower networks that it still `has`.
    pub(super) fn is_block_open(&self, block: IpNet, has: impl Fn(IpNet) -> bool) -> bool {
        self.rules.at(&self.zone, block).is_open(self.now)
            && !self.rules.closed_inside(&self.zone, block, self.now).any(has)
    }

    /// Whether a range is within `metering.hours`.
    pub fn is_read_time(&self, range: Option<IpNet>) -> bool {
        self.rules_at(range).read_hours(&self.read_hours).contains(self.now)
    }
}
