//! The ranges that this node has searched while the known hosts nearby were silent, as in a branch's outage.
//!
//! The search does not wait for such hosts. Its ranges stay unconfirmed, and are swept again once one of the hosts answers.
//! After a restart, they stay unconfirmed until their next sweep.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::IpNet;
use quire_coordinator::store::rows::DAY_MS;
use quire_proto::id::{Millis, UnitId};

/// Further ranges stay unconfirmed until their next sweep.
const MAX_GAPS: usize = 65_536;

/// A range is repeated at most this often in a day, because its own sweep may be what makes a firewall block this node.
const MAX_REPEATS: usize = 3;

/// The time between two looks at the lost ranges.
const LOOK_INTERVAL_MS: u64 = 5_000;

#[derive(Default)]
pub(crate) struct OutageGaps {
    /// Each with the lost range that it waits for.
    gaps: BTreeMap<UnitId, IpNet>,
    /// The times of each range's repeats in the last day.
    repeats: BTreeMap<UnitId, Vec<Millis>>,
    looked_at: Millis,
}

impl OutageGaps {
    pub(crate) fn insert(&mut self, range: UnitId, lost_range: IpNet) {
        if self.gaps.len() < MAX_GAPS {
            self.gaps.insert(range, lost_range);
        }
    }

    pub(crate) fn contains(&self, range: &UnitId) -> bool {
        self.gaps.contains_key(range)
    }

    /// Forgets a range whose sweep begins anew.
    pub(crate) fn remove(&mut self, range: &UnitId) {
        self.gaps.remove(range);
    }

    /// Whether there are gaps, and the time for the next look at them has come. `now` is monotonic, here and below.
    pub(crate) fn is_look_due(&self, now: Millis) -> bool {
        !self.gaps.is_empty() && self.looked_at.has_lasted(LOOK_INTERVAL_MS, now)
    }

    /// Takes the ranges to sweep again, given the ranges that are still `lost`.
    pub(crate) fn take_repeats(&mut self, lost: &BTreeSet<IpNet>, now: Millis) -> Vec<UnitId> {
        self.looked_at = now;
        self.repeats.retain(|_, times| {
            times.retain(|at| !at.has_lasted(DAY_MS, now));
            !times.is_empty()
        });

        let is_due = |range: &UnitId, awaited: &mut IpNet| {
            !lost.contains(awaited) && self.repeats.get(range).is_none_or(|times| times.len() < MAX_REPEATS)
        };
        let due = Vec::from_iter(self.gaps.extract_if(.., is_due).map(|(range, _)| range));

        due.iter().for_each(|range| self.repeats.entry(range.clone()).or_default().push(now));
        due
    }

    /// The lost ranges that the gaps wait for.
    pub(crate) fn awaited(&self) -> BTreeSet<IpNet> {
        self.gaps.values().copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gap_is_repeated_when_its_lost_range_answers_and_at_most_three_times_a_day() {
        let range: UnitId = "any:10.2.1.0/24".parse().unwrap();
        let lost: IpNet = "10.2.0.0/24".parse().unwrap();
        let mut gaps = OutageGaps::default();

        for expected in [1, 1, 1, 0] {
            gaps.insert(range.clone(), lost);
            assert!(gaps.take_repeats(&[lost].into(), Millis(1)).is_empty());
            assert_eq!(gaps.take_repeats(&BTreeSet::new(), Millis(1)).len(), expected);
        }

        assert!(gaps.contains(&range));
        assert_eq!(gaps.take_repeats(&BTreeSet::new(), Millis(2 + DAY_MS)), [range]);
    }
}
