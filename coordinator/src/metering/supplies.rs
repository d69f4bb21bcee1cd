//! Detection of supply replacements before cluster version 10: a level that rises and stays up, or a new serial number.
//!
//! Sensors jitter, booting devices report 0, and an open cover makes a cartridge absent for one reading. So a
//! jump in level counts only when the next reading confirms it, and a level that drops in one reading and is
//! back in the next has not changed. Two readings far below the known level confirm a drop, however far the
//! level fell between them: a device that is read once a day may use that much.

use quire_proto::reading::{SupplyState, percent};
use quire_proto::store::{EventRow, Part};

use crate::store::projection::SupplyView;

/// The change in percentage points between two readings that counts as a jump. Toner gauges in the recordings
/// vary by at most 10 when shaken.
const MIN_JUMP_PERCENT: u32 = 20;

/// The most supplies that are tracked per device. The largest device in the recordings has 30.
pub(super) const MAX_SUPPLIES: usize = 64;

/// A supply as one reading reports it. The fields are those of [`Part`].
struct SupplySample<'r> {
    index: u32,
    name: &'r str,
    level: Option<u32>,
    state: u32,
}

impl<'r> SupplySample<'r> {
    fn new(supply: &'r SupplyView) -> Self {
        let reported = supply.percent.and_then(|percent| u8::try_from(percent).ok());
        let level = reported.or_else(|| percent(supply.level?, supply.max?)).map(u32::from);
        let name = std::str::from_utf8(&supply.name).unwrap_or_default();
        SupplySample { index: supply.index, name, level, state: supply.state }
    }

    fn to_part(&self) -> Part {
        let name = self.name.to_owned();
        Part { index: self.index, name, level: self.level, state: self.state, ..Part::default() }
    }
}

/// Advances a device's parts to a later reading. Returns the resulting events, without device and node.
pub(crate) fn advance(parts: &mut Vec<Part>, supplies: &[SupplyView], at_ms: u64) -> Vec<EventRow> {
    let mut events = Vec::new();
    for sample in supplies.iter().map(SupplySample::new) {
        let has_room = parts.len() < MAX_SUPPLIES;
        match parts.iter_mut().find(|part| part.index == sample.index) {
            Some(part) => events.extend(advance_part(part, &sample, at_ms)),
            None if has_room => parts.push(sample.to_part()),
            None => {}
        }
    }
    events
}

/// Applies a sample to a part. `Part.seen_level` and `Part.seen_at_ms` hold a jump that awaits a second reading.
fn advance_part(part: &mut Part, sample: &SupplySample<'_>, at_ms: u64) -> Option<EventRow> {
    let level_before = part.level;

    if part.name != sample.name {
        let serials = serial_in(&part.name).zip(serial_in(sample.name));
        let has_new_serial = serials.is_some_and(|(old, new)| old != new);
        if has_new_serial {
            accept_sample(part, sample);
            return Some(record_replacement(part, level_before, at_ms));
        }
        sample.name.clone_into(&mut part.name);
    }

    if !has_jumped(part, sample) {
        part.seen_level = None;
        part.seen_at_ms = 0;
        part.state = sample.state;
        // The lowest level is kept. Otherwise a gauge that creeps up by jitter could hide a jump.
        part.level = match (part.level, sample.level) {
            (Some(known), Some(now)) => Some(known.min(now)),
            (known, now) => now.or(known),
        };
        return None;
    }

    if !confirms_jump(part, sample) {
        part.seen_level = sample.level;
        part.seen_at_ms = at_ms;
        return None;
    }

    let is_rise = match (part.level, sample.level) {
        (Some(known), Some(now)) => now > known,
        _ => is_low_or_empty(part.state),
    };
    let first_seen_ms = part.seen_at_ms;
    accept_sample(part, sample);
    if is_rise { Some(record_replacement(part, level_before, first_seen_ms)) } else { None }
}

/// Whether the level differs by a jump or, without levels, the supply has become or ceased to be low.
fn has_jumped(part: &Part, sample: &SupplySample<'_>) -> bool {
    match (part.level, sample.level) {
        (Some(known), Some(now)) => known.abs_diff(now) >= MIN_JUMP_PERCENT,
        (None, None) => is_low_or_empty(part.state) != is_low_or_empty(sample.state),
        _ => false,
    }
}

/// Whether the previous reading showed the same jump.
fn confirms_jump(part: &Part, sample: &SupplySample<'_>) -> bool {
    if part.seen_at_ms == 0 {
        return false;
    }

    match (part.seen_level, sample.level) {
        (Some(first), Some(now)) => {
            let is_far_below = |level: u32| part.level.is_some_and(|known| level + MIN_JUMP_PERCENT <= known);
            let keeps_falling = is_far_below(first) && is_far_below(now) && now < first;
            first.abs_diff(now) < MIN_JUMP_PERCENT || keeps_falling
        }
        (None, None) => true,
        _ => false,
    }
}

fn is_low_or_empty(state: u32) -> bool {
    let state = SupplyState::ALL.get(state as usize);
    matches!(state, Some(SupplyState::Empty | SupplyState::Low))
}

fn accept_sample(part: &mut Part, sample: &SupplySample<'_>) {
    *part = Part { replaced_at_ms: part.replaced_at_ms, ..sample.to_part() };
}

/// Stores the time of a replacement in the part, and returns its event.
pub(super) fn record_replacement(part: &mut Part, level_before: Option<u32>, at_ms: u64) -> EventRow {
    part.replaced_at_ms = at_ms;

    EventRow {
        at_ms,
        kind: "supply-replaced".to_owned(),
        field: format!("supplies.{}", part.index),
        before: level_before.map(u64::from),
        after: part.level.map(u64::from),
        what: format!("{} was replaced", part.name),
        ..EventRow::default()
    }
}

/// The serial number that some makers write into a supply's description: `Black Toner, S/N:CRUM-120308112`.
pub fn serial_in(name: &str) -> Option<&str> {
    let (_, rest) = ["S/N:", "S/N ", "SN:", ";SN"].iter().find_map(|mark| name.split_once(mark))?;
    let serial = rest.split([',', ';', ' ']).find(|word| !word.is_empty())?;
    (serial.len() >= 4).then_some(serial)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn toner(name: &str, percent: Option<u8>, state: SupplyState) -> SupplyView {
        let state = SupplyState::ALL.iter().position(|other| *other == state).unwrap();
        SupplyView {
            index: 1,
            name: name.to_owned().into(),
            percent: percent.map(u32::from),
            state: u32::try_from(state).unwrap(),
            ..SupplyView::default()
        }
    }

    /// Feeds in these levels at the times 1, 2, 3 and so on. Returns the times of the replacements.
    fn follow_levels(levels: &[u8]) -> Vec<u64> {
        let mut parts = Vec::new();
        let mut at = 0;
        let mut replaced = Vec::new();
        for level in levels {
            at += 1;
            let supply = toner("Black", Some(*level), SupplyState::Ok);
            let events = advance(&mut parts, &[supply], at);
            replaced.extend(events.into_iter().map(|event| event.at_ms));
        }
        replaced
    }

    #[test]
    fn supply_level_that_rises_and_stays_up_is_a_cartridge_replacement() {
        assert_eq!(follow_levels(&[12, 8, 100, 99]), [3], "when it was first seen");
        assert_eq!(follow_levels(&[12, 8, 100]), [0; 0], "one reading is no proof");
    }

    #[test]
    fn flapping_supply_level_is_no_cartridge_replacement() {
        assert_eq!(follow_levels(&[80, 0, 80, 79, 0, 79]), [0; 0], "a booting device");
        assert_eq!(follow_levels(&[10, 100, 10, 100, 10]), [0; 0]);
        assert_eq!(follow_levels(&[40, 48, 41, 50, 42, 58, 43]), [0; 0], "a gauge that jitters");
        assert_eq!(
            follow_levels(&[80, 50, 49, 30, 29, 100, 100]),
            [6],
            "it falls fast, and is then replaced"
        );
    }

    #[test]
    fn cartridge_replacement_is_detected_after_a_level_that_falls_far_every_reading() {
        assert_eq!(follow_levels(&[90, 65, 40, 15, 100, 100]), [5]);
        assert_eq!(follow_levels(&[80, 0, 40, 80, 80]), [0; 0], "a fall that is reversed is not confirmed");
    }

    #[test]
    fn new_cartridge_serial_number_counts_as_a_replacement_at_once() {
        let mut parts = Vec::new();
        advance(&mut parts, &[toner("Toner S/N:CRUM-1203", Some(60), SupplyState::Ok)], 1);

        let events = advance(&mut parts, &[toner("Toner S/N:CRUM-9999", Some(65), SupplyState::Ok)], 2);
        assert_eq!((events.len(), parts[0].replaced_at_ms), (1, 2));
    }

    #[test]
    fn supply_without_a_level_counts_as_replaced_when_it_goes_from_empty_to_ok() {
        let mut parts = Vec::new();
        let mut replaced_at = Vec::new();
        let states =
            [SupplyState::Ok, SupplyState::Empty, SupplyState::Empty, SupplyState::Ok, SupplyState::Ok];

        for (at, state) in (1..).zip(states) {
            let events = advance(&mut parts, &[toner("Black", None, state)], at);
            replaced_at.extend(events.into_iter().map(|event| event.at_ms));
        }

        assert_eq!(replaced_at, [4]);
    }
}
