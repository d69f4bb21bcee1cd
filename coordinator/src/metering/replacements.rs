//! Detection of replaced supplies on site. It applies the rule in `levels` to the latest changes of each supply.

use quire_proto::reading::SupplyKind;
use quire_proto::store::{EventRow, Part};

use crate::metering::levels::{
    CleanLevels, LevelSample, MAX_DIP_READINGS, SupplyView, UsedCartridge, ends_with_fall, is_jump,
};
use crate::metering::supplies::{MAX_SUPPLIES, record_replacement};
use crate::version::VERSION_11;

/// The most samples of one supply in a device's row. Beyond that, the oldest is dropped.
const MAX_SAMPLES: usize = 10;

/// Advances a device's parts to a later reading. Returns the resulting events, without device and node.
pub(crate) fn advance(
    parts: &mut Vec<Part>,
    supplies: &[SupplyView],
    at_ms: u64,
    cluster_version: u32,
) -> Vec<EventRow> {
    let longest_dip = if cluster_version >= VERSION_11 { MAX_DIP_READINGS } else { 0 };

    let mut events = Vec::new();
    for supply in supplies {
        if parts.len() < MAX_SUPPLIES && parts.iter().all(|part| part.index != supply.index) {
            parts.push(Part { index: supply.index, ..Part::default() });
        }
        if let Some(part) = parts.iter_mut().find(|part| part.index == supply.index) {
            events.extend(advance_part(part, supply, at_ms, longest_dip));
        }
    }
    events
}

/// Adds a sample to a part. Returns an event if that reveals a new replacement.
fn advance_part(part: &mut Part, supply: &SupplyView, at_ms: u64, longest_dip: usize) -> Option<EventRow> {
    if part.samples.is_empty() && part.level.is_some() {
        seed_samples(part, at_ms.saturating_sub(1));
    }

    let packed = LevelSample::pack(supply);
    if adds_nothing(&part.samples, packed, longest_dip) {
        return None;
    }
    if part.sampled_at_ms.len().min(part.samples.len()) >= MAX_SAMPLES {
        part.samples.remove(0);
        part.sampled_at_ms.remove(0);
    }

    // Compare the replacements without and with the new sample.
    let before = replaced_cartridges(part, supply, longest_dip);
    part.samples.push(packed);
    part.sampled_at_ms.push(at_ms);
    part.name = String::from_utf8_lossy(&supply.name).into_owned();
    part.level = LevelSample::unpack(at_ms, packed).percent.map(u32::from);
    part.state = supply.state;
    let after = replaced_cartridges(part, supply, longest_dip);

    if let Some(latest) = after.last()
        && latest.replaced_at_ms > part.replaced_at_ms
        && !has_replacement_at(&before, latest.replaced_at_ms)
    {
        return Some(record_replacement(part, latest.percent_left.map(u32::from), latest.replaced_at_ms));
    }

    let is_withdrawn =
        has_replacement_at(&before, part.replaced_at_ms) && !has_replacement_at(&after, part.replaced_at_ms);
    if is_withdrawn {
        part.replaced_at_ms = after.last().map_or(0, |used| used.replaced_at_ms);
    }
    None
}

/// Turns the level that an earlier cluster version stored into the part's first sample.
fn seed_samples(part: &mut Part, at_ms: u64) {
    let stored = SupplyView {
        name: part.name.clone().into(),
        percent: part.level,
        state: part.state,
        ..SupplyView::default()
    };

    part.samples = vec![LevelSample::pack(&stored)];
    part.sampled_at_ms = vec![at_ms];
}

/// Whether `packed` only repeats the latest samples. The rule needs at most two equal samples in a row, or three to
/// confirm a fall.
fn adds_nothing(samples: &[u64], packed: u64, longest_dip: usize) -> bool {
    let may_confirm_fall = longest_dip > 0 && ends_with_fall(samples);
    if may_confirm_fall { samples.ends_with(&[packed; 3]) } else { samples.ends_with(&[packed; 2]) }
}

fn has_replacement_at(cartridges: &[UsedCartridge], at_ms: u64) -> bool {
    cartridges.iter().any(|used| used.replaced_at_ms == at_ms)
}

/// The replacements that a part's stored samples show.
fn replaced_cartridges(part: &Part, supply: &SupplyView, longest_dip: usize) -> Vec<UsedCartridge> {
    if !part.samples.windows(2).any(|pair| is_jump(pair[0], pair[1])) {
        return Vec::new();
    }

    let history: Vec<LevelSample> = part
        .sampled_at_ms
        .iter()
        .zip(&part.samples)
        .map(|(at_ms, packed)| LevelSample::unpack(*at_ms, *packed))
        .collect();
    let is_waste_box = SupplyKind::ALL.get(supply.kind as usize) == Some(&SupplyKind::WasteToner);
    CleanLevels::with_longest_dip(&history, is_waste_box, longest_dip).replaced()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incremental_supply_replacement_detection_agrees_with_the_full_level_history() {
        for (levels, expected) in [
            (&[12, 8, 100, 99][..], 3),
            (&[12, 8, 100], 0),
            // A shaken cartridge, a gauge at the edge of its step, and an open cover.
            (&[6, 5, 30, 29, 28], 0),
            (&[50, 25, 25, 50, 50], 0),
            (&[10, 10, 100, 100, 100, 10, 10], 0),
            // A dip, and a fall that lasts.
            (&[100, 8, 100, 100], 0),
            (&[100, 8, 8, 100, 100], 0),
            (&[100, 8, 8, 8, 8, 100, 100], 6),
            (&[9, 8, 100, 99, 98, 97, 96, 95, 94, 93, 92, 91, 90, 89, 88], 3),
        ] {
            let mut parts = Vec::new();
            let mut history = Vec::new();
            for (at_ms, level) in (1..).zip(levels) {
                let supply = SupplyView { percent: Some(*level), ..SupplyView::default() };
                history.push(LevelSample::unpack(at_ms, LevelSample::pack(&supply)));
                advance(&mut parts, &[supply], at_ms, VERSION_11);
            }

            let whole =
                CleanLevels::new(&history, false).replaced().last().map_or(0, |used| used.replaced_at_ms);
            assert_eq!((parts[0].replaced_at_ms, whole), (expected, expected), "{levels:?}");
        }
    }

    #[test]
    fn supply_level_dip_confirmed_by_extra_reads_is_no_replacement_if_it_ends_soon() {
        for (back_s, is_replaced) in [(7_200, false), (10_800, false), (14_400, true)] {
            let mut parts = Vec::new();
            for (at_s, level) in [(1, 100), (3_600, 8), (3_621, 8), (3_642, 8), (back_s, 100), (18_000, 100)]
            {
                let supply = SupplyView { percent: Some(level), ..SupplyView::default() };
                advance(&mut parts, &[supply], at_s * 1_000, VERSION_11);
            }

            assert_eq!(parts[0].replaced_at_ms > 0, is_replaced, "back at {back_s} s");
        }
    }

    #[test]
    fn supply_keeps_a_bounded_number_of_samples_and_few_of_an_unchanged_level() {
        let stored = |levels: Vec<u32>| {
            let mut part = Part::default();
            for (at_ms, percent) in (1..).zip(levels) {
                advance_part(
                    &mut part,
                    &SupplyView { percent: Some(percent), ..SupplyView::default() },
                    at_ms,
                    2,
                );
            }
            part.samples.len()
        };

        assert_eq!(stored((0..100).rev().collect()), MAX_SAMPLES);
        assert!(stored(vec![50; 100]) <= 3);
    }

    #[test]
    fn cartridge_that_is_replaced_during_an_upgrade_is_noticed_from_the_stored_level() {
        let mut part = Part { level: Some(4), ..Part::default() };
        let full = SupplyView { percent: Some(100), ..SupplyView::default() };

        assert_eq!(advance_part(&mut part, &full, 10, 2), None);
        assert_eq!(advance_part(&mut part, &full, 20, 2).unwrap().before, Some(4));
    }
}
