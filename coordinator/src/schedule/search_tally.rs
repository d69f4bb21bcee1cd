//! Counts of what the latest sweep has probed and found in address ranges, for display.
//!
//! A range counts alike whether it has a row or a block stands for it.

use std::iter::Sum;
use std::ops::AddAssign;

use quire_proto::store::{AddressOutcome, SweepMark, UnitRow};

use crate::network::block::Block;
use crate::store::rows;

/// A range's part of [`SearchTally::probed`] once all its addresses have had their first probe.
pub const PROBED_RANGE: u64 = 256;

/// The SNMP engine calls a range of up to this many addresses populated without a sign of life, to give it all retries.
const MAX_SMALL_RANGE: u32 = 128;

/// The counts of some address ranges.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchTally {
    pub ranges: u64,
    /// The ranges that have had a probe.
    pub sampled: u64,
    /// The progress of the first probes, up to [`PROBED_RANGE`] for each range.
    pub probed: u64,
    /// The ranges with a sign of life, in this sweep or the one before.
    pub live: u64,
    /// Those of them in which every address has had its first probe.
    pub searched_live: u64,
    pub printers: u64,
}

impl SearchTally {
    /// The ranges that a row stands for.
    pub fn of_row(row: &UnitRow) -> SearchTally {
        match Block::of(row) {
            Some(block) => block.rowless().iter().map(|octet| SearchTally::of_range(&block, octet)).sum(),
            None => SearchTally::new(probed_part(row), is_live(row), rows::active_devices_in(row).into()),
        }
    }

    /// One range of a block.
    pub fn of_range(block: &Block, octet: u8) -> SearchTally {
        let state = block.states.get(octet);
        SearchTally::new(state.search.probed_hosts().len() as u64, state.is_live(), 0)
    }

    /// One range, or one address.
    pub fn new(probed: u64, is_live: bool, printers: u64) -> SearchTally {
        SearchTally {
            ranges: 1,
            sampled: (probed > 0).into(),
            probed,
            live: is_live.into(),
            searched_live: (is_live && probed == PROBED_RANGE).into(),
            printers,
        }
    }

    /// Whether every address has had its first probe.
    pub fn is_probed(&self) -> bool {
        self.probed == self.ranges * PROBED_RANGE
    }
}

impl AddAssign for SearchTally {
    fn add_assign(&mut self, other: SearchTally) {
        self.ranges += other.ranges;
        self.sampled += other.sampled;
        self.probed += other.probed;
        self.live += other.live;
        self.searched_live += other.searched_live;
        self.printers += other.printers;
    }
}

impl Sum for SearchTally {
    fn sum<I: Iterator<Item = SearchTally>>(tallies: I) -> SearchTally {
        let mut total = SearchTally::default();
        tallies.for_each(|tally| total += tally);
        total
    }
}

/// The counts from which a large network's search reports its progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SearchCounts {
    /// As in [`SearchTally`].
    pub searched_live: u64,
    /// The other live ranges, if they have an owner.
    pub pending_live: u64,
    /// The ranges of blocks that have had no probe. Without an owner they get none, and do not count.
    pub unsampled: u64,
}

impl SearchCounts {
    pub fn of_row(row: &UnitRow) -> SearchCounts {
        SearchCounts::of_tally(row, SearchTally::of_row(row))
    }

    /// The same, if the row's tally is known.
    pub(crate) fn of_tally(row: &UnitRow, tally: SearchTally) -> SearchCounts {
        let is_sampled_first = row.block.is_some() && row.node > 0;

        SearchCounts {
            searched_live: tally.searched_live,
            pending_live: if row.node > 0 { tally.live - tally.searched_live } else { 0 },
            unsampled: if is_sampled_first { tally.ranges - tally.sampled } else { 0 },
        }
    }

    #[must_use]
    pub fn plus(self, other: SearchCounts) -> SearchCounts {
        SearchCounts {
            searched_live: self.searched_live + other.searched_live,
            pending_live: self.pending_live + other.pending_live,
            unsampled: self.unsampled + other.unsampled,
        }
    }

    pub(super) fn minus(self, other: SearchCounts) -> SearchCounts {
        SearchCounts {
            searched_live: self.searched_live - other.searched_live,
            pending_live: self.pending_live - other.pending_live,
            unsampled: self.unsampled - other.unsampled,
        }
    }
}

/// How far the first probes of a range with a row are, since the last request for a sweep.
fn probed_part(row: &UnitRow) -> u64 {
    let Some(sweep) = &row.sweep else {
        return if row.swept_at_ms > row.asked_at_ms { PROBED_RANGE } else { 0 };
    };

    if sweep.started_at_ms < row.asked_at_ms {
        0
    } else if sweep.finished || sweep.passes.is_some_and(|passes| passes.first_done) {
        PROBED_RANGE
    } else {
        let done = (u64::from(sweep.done) * PROBED_RANGE).div_ceil(sweep.total.max(1).into());
        done.max(sampled_addresses(sweep)).min(PROBED_RANGE - 1)
    }
}

fn sampled_addresses(sweep: &SweepMark) -> u64 {
    sweep.sampled.iter().map(|byte| u64::from(byte.count_ones())).sum()
}

fn is_live(row: &UnitRow) -> bool {
    let has_signs = |sweep: &SweepMark| {
        let is_small = (1..=MAX_SMALL_RANGE).contains(&sweep.total);
        sweep.responders > 0 || (!is_small && sweep.passes.is_some_and(|passes| passes.populated))
    };
    let mut last_outcomes = row.last_sweep.iter().flat_map(|result| &result.groups);

    row.devices > 0
        || row.sweep.as_ref().is_some_and(has_signs)
        || last_outcomes.any(|group| group.outcome() != AddressOutcome::Silent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_proto::store::{PassMark, SweepResult};

    #[test]
    fn range_counts_as_probed_after_a_first_pass_since_the_last_request() {
        let probed = |sweep: Option<&SweepMark>, asked_at_ms| {
            let row = UnitRow { sweep: sweep.cloned(), asked_at_ms, swept_at_ms: 5, ..UnitRow::default() };
            SearchTally::of_row(&row).probed
        };
        let half = SweepMark { started_at_ms: 5, done: 127, total: 254, ..SweepMark::default() };
        let finished = SweepMark { finished: true, ..half.clone() };
        let waiting =
            SweepMark { passes: Some(PassMark { first_done: true, ..PassMark::default() }), ..half.clone() };

        assert_eq!(probed(Some(&half), 0), PROBED_RANGE / 2);
        for sweep in [None, Some(&finished), Some(&waiting)] {
            assert_eq!((probed(sweep, 4), probed(sweep, 6)), (PROBED_RANGE, 0), "{sweep:?}");
        }
    }

    #[test]
    fn range_with_an_answer_in_this_sweep_or_the_last_is_live_and_pending_only_with_an_owner() {
        let mut result = SweepResult { groups: vec![Default::default()] };
        result.groups[0].set_outcome(AddressOutcome::Printer);
        let before = UnitRow { last_sweep: Some(result), ..UnitRow::default() };
        let now = UnitRow {
            sweep: Some(SweepMark { responders: 1, ..SweepMark::default() }),
            ..UnitRow::default()
        };

        assert_eq!(SearchCounts::of_row(&UnitRow { swept_at_ms: 5, ..before.clone() }).searched_live, 1);
        for row in [before, now] {
            assert_eq!(SearchCounts::of_row(&row), SearchCounts::default());
            assert_eq!(SearchCounts::of_row(&UnitRow { node: 1, ..row }).pending_live, 1);
        }
    }

    #[test]
    fn ranges_wait_for_a_sample_only_in_a_block_with_an_owner() {
        for (is_block, node, unsampled) in [(true, 1, 1), (true, 0, 0), (false, 1, 0)] {
            let row = UnitRow { node, block: is_block.then(Default::default), ..UnitRow::default() };
            assert_eq!(SearchCounts::of_tally(&row, SearchTally::new(0, false, 0)).unsampled, unsampled);
        }
    }
}
