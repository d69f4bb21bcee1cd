//! Enumeration of the objects and small sums of a group that lie near one meter.
//!
//! A *slice* is one object, or all that differ in one or two arcs, such as a table's column. A sum is a few slices that
//! differ in one further arc. Objects that are zero are left to `siblings`.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use quire_proto::oid::Oid;

use super::tree::{NumberGroup, SumParts, tail, with_arc};

/// Limit on the objects of a meter, each of which every read requests.
pub(super) const MAX_PARTS: usize = 64;
/// Limit on the sums of several slices that are kept for a meter. With more, none of them stands out from chance.
const MAX_MATCHES: usize = 500;
/// In a group with no more numbers than this, any few of them form a sum.
const SMALL_GROUP: usize = 12;

/// Objects whose sum may be a meter.
#[derive(Clone, Debug, Default)]
pub(super) struct CandidateSum {
    pub(super) parts: SumParts,
    pub(super) value: u64,
    /// The number of slices that it takes to describe.
    pub(super) slices: usize,
}

/// The sums of one group that fit one meter.
pub(super) struct MeterCandidates {
    wanted: RangeInclusive<u64>,
    matches: BTreeMap<SumParts, CandidateSum>,
    /// Each value within a tenth of the meter, with the fewest slices that give it.
    nearby: BTreeMap<u64, usize>,
}

/// The slices of a group in which the arcs at the `free` positions may differ, by their OID with 0 there.
pub(super) fn slices(group: &NumberGroup, free: &[usize]) -> BTreeMap<Oid, CandidateSum> {
    let mut slices = BTreeMap::<Oid, CandidateSum>::new();
    for (oid, value) in group.iter().filter(|(_, value)| **value > 0) {
        let slice = slices.entry(with_arc(oid, free.iter().copied(), 0)).or_default();
        slice.parts.insert(oid.clone());
        slice.value += value;
        slice.slices = 1;
    }

    slices.retain(|_, slice| slice.parts.len() <= MAX_PARTS);
    slices
}

/// How many of so many slices a sum may combine. It bounds the work at a few hundred sums for each slice.
fn max_combined(slices: usize) -> usize {
    match slices {
        0..=SMALL_GROUP => 6,
        13..=40 => 3,
        41..=256 => 2,
        _ => 1,
    }
}

impl MeterCandidates {
    /// The candidates that are one object.
    pub(super) fn of_objects(numbers: &NumberGroup, wanted: RangeInclusive<u64>) -> MeterCandidates {
        let mut found = MeterCandidates { wanted, matches: BTreeMap::new(), nearby: BTreeMap::new() };
        slices(numbers, &[]).values().for_each(|object| found.add(&[object]));
        found
    }

    pub(super) fn of_sums(group: &NumberGroup, wanted: RangeInclusive<u64>) -> MeterCandidates {
        let mut found = MeterCandidates::of_objects(group, wanted);
        let Some(positions) = group.keys().next().map(tail) else { return found };

        let objects = slices(group, &[]);
        for position in positions.clone() {
            found.combine_along(&objects, position);

            let lines = slices(group, &[position]);
            for other in positions.clone().filter(|other| *other != position) {
                found.combine_along(&lines, other);
            }
            for other in position + 1..positions.end {
                slices(group, &[position, other]).values().for_each(|plane| found.add(&[plane]));
            }
        }

        if objects.len() <= SMALL_GROUP {
            found.combine(&mut Vec::new(), &Vec::from_iter(objects.values()), max_combined(objects.len()));
        }
        found
    }

    pub(super) fn matches(&self) -> impl Iterator<Item = &CandidateSum> {
        self.matches.values()
    }

    /// The probability that an arbitrary number near this sum is also given by one that is as simple. Sums cluster
    /// around large counters, so the densest of three neighbourhoods counts.
    pub(super) fn chance_of(&self, sum: &CandidateSum) -> f64 {
        let density = |radius: u64| {
            let values = self.nearby.range(sum.value.saturating_sub(radius)..=sum.value + radius);
            let others = values.filter(|(value, slices)| **value != sum.value && **slices <= sum.slices);
            others.count() as f64 / (2 * radius) as f64
        };

        let widest = (sum.value / 10).max(1);
        [widest, widest.min(1_000), widest.min(50)].into_iter().map(density).fold(0.0, f64::max)
    }

    fn max_nearby(&self) -> u64 {
        self.wanted.end().saturating_add(self.wanted.end() / 10)
    }

    /// Adds the sums of slices that differ only at `position`.
    fn combine_along(&mut self, slices: &BTreeMap<Oid, CandidateSum>, position: usize) {
        let mut neighbours = BTreeMap::<Oid, Vec<&CandidateSum>>::new();
        for (oid, slice) in slices.iter().filter(|(_, slice)| slice.value <= self.max_nearby()) {
            neighbours.entry(with_arc(oid, [position], 0)).or_default().push(slice);
        }

        for slices in neighbours.values() {
            if slices.iter().map(|slice| slice.value).sum::<u64>() >= self.wanted.start() / 2 {
                self.combine(&mut Vec::new(), slices, max_combined(slices.len()));
            }
        }
    }

    /// Adds each sum of the `chosen` slices and some of the `rest`, with at most `limit` in all.
    fn combine<'s>(&mut self, chosen: &mut Vec<&'s CandidateSum>, rest: &[&'s CandidateSum], limit: usize) {
        for (at, slice) in rest.iter().enumerate() {
            chosen.push(slice);
            self.add(chosen);
            if chosen.len() < limit {
                self.combine(chosen, &rest[at + 1..], limit);
            }
            chosen.pop();
        }
    }

    fn add(&mut self, chosen: &[&CandidateSum]) {
        let value: u64 = chosen.iter().map(|slice| slice.value).sum();
        let slices = chosen.len();
        if value < self.wanted.start() - self.wanted.start() / 10 || value > self.max_nearby() {
            return;
        }

        let fewest = self.nearby.entry(value).or_insert(slices);
        *fewest = slices.min(*fewest);

        // Exact and simple sums have room after the others have reached the limit.
        let is_preferred = slices <= 2 || value == *self.wanted.start();
        let limit = if is_preferred { 2 * MAX_MATCHES } else { MAX_MATCHES };
        if !self.wanted.contains(&value) || self.matches.len() >= limit {
            return;
        }

        let parts: SumParts = chosen.iter().flat_map(|slice| slice.parts.iter().cloned()).collect();
        if parts.len() <= MAX_PARTS {
            let known = self.matches.entry(parts.clone()).or_insert(CandidateSum { parts, value, slices });
            known.slices = known.slices.min(slices);
        }
    }
}
