//! What a tally records about the pages that uploaded profiles have counted, so that those of a withdrawn version are found.
//!
//! A version's entry ends when a reading without it continues its meters: its pages were then right.

use quire_proto::reading::profile_mark::PROFILE_PREFIX;
use quire_proto::reading::{CounterField, Counters, Reading};
use quire_proto::store::{EventRow, ProfilePages, Tally};

use crate::model::tally::main_usage;

/// Beyond this many versions, a device's oldest is dropped.
const MAX_VERSIONS: usize = 4;
/// How far two meters of one reading may differ, because the printer worked during the read.
const READ_TOLERANCE: u64 = 100;

/// The entries for a reading's `tally`, which follows `last`. The reading has caused these `events`.
pub(super) fn advance(
    tally: &Tally,
    last: &Tally,
    reading: &Reading,
    events: &[EventRow],
) -> Vec<ProfilePages> {
    let counters = &reading.counters;
    let mut versions = last.profiles.clone();
    if counters.total.or(counters.mono).or(counters.color).is_none() {
        return versions;
    }

    let marks =
        reading.sources.iter().filter_map(|(key, mark)| Some((key.strip_prefix(PROFILE_PREFIX)?, mark)));
    for (name, mark) in marks {
        let known = versions.iter().position(|version| version.name == name && version.mark == *mark);
        let mut version = known.map(|at| versions.remove(at)).unwrap_or_else(|| ProfilePages {
            name: name.to_owned(),
            mark: mark.clone(),
            since_ms: tally.at_ms,
            ..ProfilePages::default()
        });
        count(&mut version, tally, last, counters);
        versions.push(version);
    }

    let is_new_total = events.iter().any(|event| event.field == CounterField::Total.path());
    versions.retain_mut(|version| {
        if version.until_ms == tally.at_ms {
            return true;
        }
        version.is_contradicted |= contradicts(counters, version, is_new_total);
        has_pages(version) && (version.is_contradicted || lacks_a_meter(counters, version))
    });

    versions.drain(..versions.len().saturating_sub(MAX_VERSIONS));
    versions
}

/// Adds the pages between `last` and `tally` to a version.
fn count(version: &mut ProfilePages, tally: &Tally, last: &Tally, counters: &Counters) {
    let increases =
        main_usage(tally).into_iter().zip(main_usage(last)).map(|(now, before)| (now - before).max(0));
    version.pages.resize(3, 0);
    for (pages, increase) in version.pages.iter_mut().zip(increases) {
        *pages = pages.saturating_add(increase.unsigned_abs());
    }

    version.until_ms = tally.at_ms;
    version.total = counters.total;
    version.mono = counters.mono;
    version.color = counters.color;
    version.is_contradicted = false;
}

pub(crate) fn has_pages(version: &ProfilePages) -> bool {
    version.pages.iter().any(|pages| *pages > 0)
}

/// Whether one of the meters cannot be a later count of the version's.
fn contradicts(counters: &Counters, version: &ProfilePages, is_new_total: bool) -> bool {
    let increase = |before: Option<u64>, now: Option<u64>| Some(i128::from(now?) - i128::from(before?));
    let total = increase(version.total, counters.total);
    let tolerance = i128::from(READ_TOLERANCE);

    let has_other_total = total.is_some_and(|total| total < 0 || (is_new_total && total > tolerance));
    let mut parts = [increase(version.mono, counters.mono), increase(version.color, counters.color)]
        .into_iter()
        .flatten();
    has_other_total || parts.any(|part| part < 0 || total.is_some_and(|total| part > total + tolerance))
}

fn lacks_a_meter(counters: &Counters, version: &ProfilePages) -> bool {
    let pairs =
        [(version.total, counters.total), (version.mono, counters.mono), (version.color, counters.color)];
    pairs.iter().any(|(before, now)| before.is_some() && now.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::tally;

    /// A reading's total and colour meter, and the version of the profile that gave the colour.
    type Read = (u64, Option<u64>, Option<&'static str>);

    /// The versions that are left after these readings, each with its colour pages.
    fn versions_after(reads: &[Read]) -> Vec<(String, u64)> {
        let mut meters = Vec::new();
        let mut last = Tally::default();
        for (hour, (total, color, version)) in (1..).zip(reads) {
            let counters = Counters { total: Some(*total), color: *color, ..Counters::default() };
            let mut reading = Reading { counters, ..Reading::default() };
            reading.sources.insert("counters.color".to_owned(), version.unwrap_or("built in").to_owned());
            if let Some(version) = version {
                reading.sources.insert("profile.acme".to_owned(), (*version).to_owned());
            }
            last = tally::advance(&mut meters, &last, &reading, hour * 3_600_000);
        }
        last.profiles.into_iter().map(|version| (version.mark, version.pages[2])).collect()
    }

    #[test]
    fn pages_of_a_version_are_kept_until_a_later_reading_continues_its_meters() {
        let with_version: [Read; 2] = [(5_000, Some(3_000), Some("1")), (5_100, Some(3_300), Some("1"))];
        let left = |later: &[Read]| versions_after(&[&with_version, later].concat());
        let kept = [("1".to_owned(), 300)];

        assert_eq!(left(&[]), kept);
        assert_eq!(left(&[(5_110, Some(1_100), None), (9_000, Some(3_400), None)]), kept, "a lower meter");
        assert_eq!(left(&[(5_110, Some(9_000), None)]), kept, "a higher meter");
        assert_eq!(left(&[(5_110, None, None)]), kept, "no meter");

        assert_eq!(left(&[(5_110, Some(3_305), None)]), []);
        assert_eq!(left(&[(5_110, None, None), (5_120, Some(3_305), None)]), []);
        assert_eq!(left(&[(5_100, Some(3_300), Some("2"))]), [("2".to_owned(), 0)]);
    }
}
