//! Usage by unit: how much of a device's total was counted in impressions, in sheets or in something else.
//!
//! A total's meter keeps counting when its unit changes. So a tally also has an entry for each unit other than
//! impressions, with the part of the total's usage that was counted in it. The rest is impressions.
//!
//! The mono count of a black-only printer is its total. One more entry has the part of mono that was counted in
//! sheets.
//!
//! Invariant: the units of a period add up to the total's usage, and the months of a year add up to the year
//! in each unit.

use std::collections::BTreeMap;

use quire_proto::reading::Reading;
use quire_proto::store::{Stand, Tally};
use serde::{Deserialize, Serialize};

use crate::model::tally::{MONO, TOTAL, stand_of, stand_or_insert};

pub(crate) const SHEETS: &str = "sheets";

/// The units by their stored numbers, from [`FIRST_UNIT`] on. Add new ones at the end. The first one stands for every
/// unit that a profile names and this list lacks.
const UNITS: [&str; 14] = [
    "other units",
    SHEETS,
    "labels",
    "items",
    "feet",
    "meters",
    "inches/10000",
    "micrometers",
    "lines",
    "characters",
    "dot-rows",
    "hours",
    "centimeters",
    "inches",
];

/// `Stand::counter` of the first unit, well above that of any counter.
const FIRST_UNIT: u32 = 100;
/// `Stand::counter` of the part of mono that was counted in sheets.
const MONO_SHEETS: u32 = 99;

/// The usage of a total, or of several, by what was counted.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, utoipa::ToSchema)]
pub struct UsageByUnit {
    /// Printed sides. A credit can make them negative.
    pub impressions: Option<i64>,
    /// Sheets, printed on one side or on both.
    pub sheets: Option<u64>,
    /// Usage that is not counted in pages, by unit, such as `feet`, `lines` or `hours`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub other: BTreeMap<String, u64>,
}

impl UsageByUnit {
    /// The usage from one tally of a device to a later one.
    pub(crate) fn between(from: &Tally, to: &Tally) -> UsageByUnit {
        let mut used = UsageByUnit::default();
        let Some(total) = stand_of(to, TOTAL) else { return used };

        let mut left = increase(from, total);
        for (counter, unit) in (FIRST_UNIT..).zip(UNITS) {
            let amount = stand_of(to, counter).map_or(0, |stand| increase(from, stand)).min(left);
            left -= amount;

            if amount == 0 && counter_of(&total.unit) != Some(counter) {
                continue;
            }
            match unit {
                SHEETS => used.sheets = Some(amount),
                _ => {
                    used.other.insert(unit.to_owned(), amount);
                }
            }
        }

        used.impressions = (left > 0 || total.unit.is_empty()).then_some(signed(left));
        used
    }

    /// The amount that a total in this unit shows. Sheets and impressions are both pages, so a device that
    /// changes between them keeps the pages of the whole period. No other units are added up.
    pub(crate) fn total_in(&self, unit: Option<&str>) -> Option<u64> {
        match unit {
            None | Some(SHEETS) => sum(self.impressions.map(i64::unsigned_abs), self.sheets),
            Some(unit) => self.other.get(unit).or_else(|| self.other.get(UNITS[0])).copied(),
        }
    }

    /// Adds another device's usage.
    pub fn add(&mut self, more: &UsageByUnit) {
        self.impressions = signed_sum(self.impressions, more.impressions);
        self.sheets = sum(self.sheets, more.sheets);
        for (unit, more) in &more.other {
            let amount = self.other.entry(unit.clone()).or_default();
            *amount = amount.saturating_add(*more);
        }
    }
}

pub(crate) fn sum(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).reduce(u64::saturating_add)
}

pub fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

pub(crate) fn signed_sum(one: Option<i64>, other: Option<i64>) -> Option<i64> {
    one.into_iter().chain(other).reduce(i64::saturating_add)
}

/// The `Stand::counter` of the entry in which a tally records the usage of `stand` by unit; `None` for impressions.
pub(crate) fn unit_entry(tally: &Tally, stand: &Stand) -> Option<u32> {
    match stand.counter {
        TOTAL => counter_of(&stand.unit),
        MONO => stand_of(tally, MONO_SHEETS).map(|_| MONO_SHEETS),
        _ => None,
    }
}

/// The stored number of a total's unit; `None` for impressions.
fn counter_of(unit: &str) -> Option<u32> {
    if unit.is_empty() {
        return None;
    }

    let known = (FIRST_UNIT..).zip(UNITS).find(|(_, known)| *known == unit);
    Some(known.map_or(FIRST_UNIT, |(counter, _)| counter))
}

fn is_unit(stand: &Stand) -> bool {
    stand.counter >= FIRST_UNIT
}

/// The usage that an entry has beyond the same entry of an earlier tally.
fn increase(earlier: &Tally, stand: &Stand) -> u64 {
    stand.used.saturating_sub(stand_of(earlier, stand.counter).map_or(0, |earlier| earlier.used))
}

fn add_to_unit(tally: &mut Tally, counter: u32, more: u64) {
    let stand = stand_or_insert(tally, &Stand { counter, ..Stand::default() });
    stand.used = stand.used.saturating_add(more);
}

/// Completes a tally of the first release, which has no entries for units: all of its total's usage counts as
/// being in the total's unit.
pub(crate) fn complete(tally: &mut Tally) {
    if tally.stands.iter().any(is_unit) {
        return;
    }

    let Some(total) = stand_of(tally, TOTAL) else { return };
    let used = total.used;
    if let Some(counter) = counter_of(&total.unit) {
        add_to_unit(tally, counter, used);
    }
}

/// Copies the unit entries of `before` into a new tally. Returns the stored number of its total's unit, and the
/// total's usage since `before`.
fn copy_units(tally: &mut Tally, before: &Tally) -> (Option<u32>, u64) {
    tally.stands.retain(|stand| !is_unit(stand));
    tally.stands.extend(before.stands.iter().filter(|stand| is_unit(stand)).cloned());

    stand_of(tally, TOTAL).map_or((None, 0), |total| (counter_of(&total.unit), increase(before, total)))
}

/// Books the usage since the tally `before` in the unit that the total has now.
pub(crate) fn book(tally: &mut Tally, before: &Tally) {
    if let (Some(counter), more) = copy_units(tally, before) {
        add_to_unit(tally, counter, more);
    }
}

/// Like [`book`], for the tally of a late reading. No unit gets more usage than it has in the tally `after`.
pub(crate) fn book_between(tally: &mut Tally, before: &Tally, after: &Tally) {
    let (own_unit, mut left) = copy_units(tally, before);
    for stand in after.stands.iter().filter(|stand| is_unit(stand)) {
        let more = increase(before, stand).min(left);
        left -= more;
        add_to_unit(tally, stand.counter, more);
    }

    // The total's own unit needs an entry, or `complete` would take this for a tally of the first release.
    if let Some(counter) = own_unit {
        add_to_unit(tally, counter, 0);
    }

    let max_mono_sheets = stand_of(after, MONO_SHEETS).map(|after| increase(before, after));
    carry_mono_sheets(tally, before, max_mono_sheets);
}

/// Books mono's usage since the tally `before` as sheets, if the reading's mono is its total in sheets. A mono
/// count from another source counts impressions, whatever the total does.
pub(crate) fn book_mono(tally: &mut Tally, before: &Tally, reading: &Reading) {
    let mono_source = reading.sources.get("counters.mono");
    let total_source = reading.sources.get("counters.total");
    let is_total = mono_source.is_some() && mono_source == total_source;
    let is_sheets = reading.counters.unit.as_deref() == Some(SHEETS) && is_total;

    carry_mono_sheets(tally, before, is_sheets.then_some(u64::MAX));
}

/// Books the usage of a typed tally in the units of the tally `before` it.
pub(crate) fn book_typed(tally: &mut Tally, before: &Tally) {
    book(tally, before);

    let is_sheets = stand_of(before, MONO_SHEETS).is_some()
        && stand_of(before, TOTAL).is_some_and(|total| total.unit == SHEETS);
    carry_mono_sheets(tally, before, is_sheets.then_some(u64::MAX));
}

/// Copies the mono sheets of `before` into a tally, and adds mono's usage since then, up to `limit`. `None` adds nothing.
fn carry_mono_sheets(tally: &mut Tally, before: &Tally, limit: Option<u64>) {
    tally.stands.retain(|stand| stand.counter != MONO_SHEETS);
    tally.stands.extend(stand_of(before, MONO_SHEETS).cloned());

    let Some(limit) = limit else { return };
    let Some(mono) = stand_of(tally, MONO) else { return };
    let more = increase(before, mono).min(limit);
    add_to_unit(tally, MONO_SHEETS, more);
}

/// The part of mono's usage from one tally to a later one that was counted in sheets.
pub(crate) fn mono_sheets(from: &Tally, to: &Tally) -> Option<u64> {
    let sheets = increase(from, stand_of(to, MONO_SHEETS)?).min(increase(from, stand_of(to, MONO)?));
    let total_is_sheets = stand_of(to, TOTAL).is_some_and(|total| total.unit == SHEETS);
    (sheets > 0 || total_is_sheets).then_some(sheets)
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use quire_proto::reading::Counters;
    use serde_json::{Value, json};

    use super::*;
    use crate::model::tally;

    /// The stored tallies of hourly readings with these totals and units.
    fn tallies(totals: &[(u64, &str)]) -> Vec<Tally> {
        let mut meters = Vec::new();
        let mut last = Tally::default();
        let mut tallies = Vec::new();
        for (hour, (total, unit)) in (1_u64..).zip(totals) {
            let unit = Some((*unit).to_owned()).filter(|unit| !unit.is_empty());
            let counters = Counters { total: Some(*total), unit, ..Counters::default() };
            let reading = Reading { counters, ..Reading::default() };

            let next = tally::advance(&mut meters, &last, &reading, hour * 3_600_000);
            last = tally::decode(&next.encode_to_vec());
            tallies.push(last.clone());
        }

        tallies
    }

    /// `used.total` and `by_unit`, as a line of usage has them.
    fn line(from: &Tally, to: &Tally) -> (Option<u64>, Value) {
        (tally::used(from, to).total, json!(UsageByUnit::between(from, to)))
    }

    #[test]
    fn usage_has_both_units_if_a_counter_changes_from_sheets_to_impressions() {
        let all =
            tallies(&[(500, SHEETS), (540, SHEETS), (600, SHEETS), (9_000, ""), (9_150, ""), (9_200, "")]);

        assert_eq!(line(&all[0], &all[1]), (Some(40), json!({"sheets": 40})));
        assert_eq!(line(&all[1], &all[4]), (Some(210), json!({"impressions": 150, "sheets": 60})));
        assert_eq!(line(&all[4], &all[5]), (Some(50), json!({"impressions": 50})));
        assert_eq!(line(&all[0], &all[5]), (Some(300), json!({"impressions": 200, "sheets": 100})));
    }

    #[test]
    fn non_page_units_are_not_added_to_pages_when_the_unit_changes() {
        let all = tallies(&[(1_000, "lines"), (61_000, "lines"), (700, ""), (730, "")]);
        assert_eq!(
            line(&all[0], &all[3]),
            (Some(30), json!({"impressions": 30, "other": {"lines": 60_000}}))
        );

        let all = tallies(&[(700, ""), (730, ""), (10, "tickets"), (15, "tickets")]);
        assert_eq!(
            line(&all[0], &all[3]),
            (Some(5), json!({"impressions": 30, "other": {"other units": 5}}))
        );
    }

    #[test]
    fn page_counts_stored_by_the_first_release_keep_their_billed_totals() {
        let stored = |used, unit: &str| {
            let stands = vec![Stand { used, unit: unit.to_owned(), ..Stand::default() }];
            tally::decode(&Tally { at_ms: 1, stands, ..Tally::default() }.encode_to_vec())
        };

        for (from, to, by_unit) in [
            ("", "", json!({"impressions": 150})),
            (SHEETS, SHEETS, json!({"sheets": 150})),
            (SHEETS, "", json!({"impressions": 150})),
            ("", SHEETS, json!({"sheets": 150})),
            (SHEETS, "feet", json!({"other": {"feet": 150}})),
        ] {
            assert_eq!(line(&stored(100, from), &stored(250, to)), (Some(150), by_unit), "{from} to {to}");
        }

        let mut next =
            Tally { at_ms: 2, stands: vec![Stand { used: 130, ..Stand::default() }], ..Tally::default() };
        book(&mut next, &stored(100, SHEETS));
        assert_eq!(line(&stored(40, SHEETS), &next), (Some(90), json!({"impressions": 30, "sheets": 60})));
    }

    #[test]
    fn late_reading_splits_sheet_and_impression_usage_between_adjacent_intervals() {
        let all = tallies(&[(500, SHEETS), (600, SHEETS), (9_000, ""), (9_150, "")]);
        let mut late =
            Tally { at_ms: 2, stands: vec![Stand { used: 120, ..Stand::default() }], ..Tally::default() };

        book_between(&mut late, &all[0], &all[3]);

        assert_eq!(line(&all[0], &late).1, json!({"impressions": 20, "sheets": 100}));
        assert_eq!(line(&late, &all[3]).1, json!({"impressions": 130}));
    }
}
