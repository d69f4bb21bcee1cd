//! Whether printers that are silent without a cause are more than those whose users stayed at home.

use std::collections::BTreeSet;

use quire_proto::id::Millis;
use quire_proto::store::Absence;

use super::habit;
use super::site::{SilentPrinter, SiteSilence};
use crate::store::rows::DAY_MS;
use crate::store::silent_count;

/// In a large site, a few printers stay off on any day. One in this many is more than that.
const SITE_SHARE: u64 = 20;
const RECORDED_DAYS: usize = 21;
/// So many days of the record may be holidays or faults.
const UNUSUAL_DAYS: usize = 4;
/// The share of printers that is assumed to be switched off during their day, before the record shows more.
const MIN_STOPPING_SHARE: f64 = 0.02;
/// The needless alerts that chance may cause in a day.
const MAX_CHANCE: f64 = 0.05;

/// How many printers have stayed off for a day or two, by the day on which they went off.
#[derive(Clone, Debug, Default)]
pub(super) struct DaysOffRecord {
    printers: u32,
    by_days_ago: [u32; RECORDED_DAYS],
}

impl DaysOffRecord {
    pub(super) fn add_printer(&mut self, absences: &[Absence], now: Millis) {
        self.printers += 1;
        for from_ms in habit::days_off(absences) {
            let days_ago = (now.0 / DAY_MS).saturating_sub(from_ms / DAY_MS);
            if let Some(count) = self.by_days_ago.get_mut(days_ago as usize) {
                *count += 1;
            }
        }
    }

    /// The share of the printers that stays off on an ordinary working day.
    pub(super) fn usual_share(&self) -> f64 {
        let mut counts = self.by_days_ago;
        counts.sort_unstable_by(|one, other| other.cmp(one));
        f64::from(counts[UNUSUAL_DAYS]) / f64::from(self.printers.max(1))
    }
}

/// Whether so many printers are a large part of the site, and more than usual.
pub(super) fn is_site_wide(site: &SiteSilence<'_>, count: u64) -> bool {
    count * SITE_SHARE >= site.expected
        && is_unlikely(site, count, site.expected, site.days_off.usual_share())
}

/// The printers of a group that chance does not explain: all of them, or those of some ranges.
pub(super) fn beyond_chance<'p>(
    site: &SiteSilence<'_>,
    group: Vec<&'p SilentPrinter>,
) -> Vec<&'p SilentPrinter> {
    if site.is_several(&group) && is_site_wide(site, group.len() as u64) {
        return group;
    }

    let usual_share = site.days_off.usual_share();
    let is_many = |range: usize, count: u32, share: f64| {
        let row = &site.ranges[range].row;
        silent_count::is_several(row, count)
            && is_unlikely(site, count.into(), silent_count::expected_in(row).into(), share)
    };

    let mut by_range = SiteSilence::count_by_range(&group);
    by_range.retain(|range, count| {
        2 * *count >= silent_count::expected_in(&site.ranges[*range].row)
            && is_many(*range, *count, usual_share)
    });

    let stopped_while_expected =
        |printer: &&SilentPrinter| printer.overdue.since_ms == Some(printer.silence.since_ms);
    let mut stopped =
        SiteSilence::count_by_range(&Vec::from_iter(group.iter().copied().filter(stopped_while_expected)));
    stopped.retain(|range, count| is_many(*range, *count, usual_share.max(MIN_STOPPING_SHARE)));

    let ranges = BTreeSet::from_iter(by_range.into_keys().chain(stopped.into_keys()));
    group.into_iter().filter(|printer| ranges.contains(&printer.range)).collect()
}

/// Whether `count` are rarely off in any part of the site with `among` printers, if each is off with the probability `share`.
fn is_unlikely(site: &SiteSilence<'_>, count: u64, among: u64, share: f64) -> bool {
    let count = count as f64;
    let mean = share * among as f64;
    let parts = site.expected as f64 / among.max(1) as f64;

    // Chernoff's bound for a Poisson distribution.
    let chance = (count - mean + count * (mean / count).ln()).exp();
    count > mean && chance * parts < MAX_CHANCE
}
