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

/// Supplies tracked per device. The largest device in the recordings has 30.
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
        let own = supply.percent.and_then(|percent| u8::try_from(percent).ok());
        let level = own.or_else(|| percent(supply.level?, supply.max?)).map(u32::from);
        let name = std::str::from_utf8(&supply.name).unwrap_or_default();
        SupplySample { index: supply.index, name, level, state: supply.state }
    }

    fn part(&self) -> Part {
        let name = self.name.to_owned();
        Part { index: self.index, name, level: self.level, state: self.state, ..Part::default() }
    }
}

/// Advances a device's parts to a later reading. Returns the resulting events, without device and node.
pub(crate) fn advance(parts: &mut Vec<Part>, supplies: &[SupplyView], at_ms: u64) -> Vec<EventRow> {
    let mut events = Vec::new();
    for seen in supplies.iter().map(SupplySample::new) {
        let room = parts.len() < MAX_SUPPLIES;
        match parts.iter_mut().find(|part| part.index == seen.index) {
            Some(part) => events.extend(step(part, &seen, at_ms)),
            None if room => parts.push(seen.part()),
            None => {}
        }
    }
    events
}

fn step(part: &mut Part, seen: &SupplySample<'_>, at_ms: u64) -> Option<EventRow> {
    let is_renamed = part.name != seen.name;
    let new_serial =
        is_renamed && serial_in(&part.name).zip(serial_in(seen.name)).is_some_and(|(old, new)| old != new);
    let before = part.level;
    let jumped = match (part.level, seen.level) {
        (Some(known), Some(now)) => known.abs_diff(now) >= MIN_JUMP_PERCENT,
        (None, None) => is_low_or_empty(part.state) != is_low_or_empty(seen.state),
        _ => false,
    };
    if new_serial {
        accept_sample(part, seen);
        return record_replacement(part, before, at_ms);
    }
    if is_renamed {
        seen.name.clone_into(&mut part.name);
    }
    if !jumped {
        (part.seen_level, part.seen_at_ms) = (None, 0);
        part.state = seen.state;
        // A gauge that creeps up by jitter stays at its lowest, or jumps could hide behind it.
        part.level =
            part.level.zip(seen.level).map(|(known, now)| known.min(now)).or(seen.level).or(part.level);
        return None;
    }
    let up = match (part.level, seen.level) {
        (Some(known), Some(now)) => now > known,
        _ => is_low_or_empty(part.state),
    };
    let confirmed = part.seen_at_ms > 0
        && match (part.seen_level, seen.level) {
            (Some(first), Some(now)) => {
                let fell = |level: u32| part.level.is_some_and(|known| level + MIN_JUMP_PERCENT <= known);
                first.abs_diff(now) < MIN_JUMP_PERCENT || (fell(first) && fell(now) && now < first)
            }
            (None, None) => true,
            _ => false,
        };
    if !confirmed {
        (part.seen_level, part.seen_at_ms) = (seen.level, at_ms);
        return None;
    }
    let since = part.seen_at_ms;
    accept_sample(part, seen);
    if up { record_replacement(part, before, since) } else { None }
}

fn is_low_or_empty(state: u32) -> bool {
    let state = SupplyState::ALL.get(state as usize);
    matches!(state, Some(SupplyState::Empty | SupplyState::Low))
}

fn accept_sample(part: &mut Part, seen: &SupplySample<'_>) {
    *part = Part { replaced_at_ms: part.replaced_at_ms, ..seen.part() };
}

pub(super) fn record_replacement(part: &mut Part, before: Option<u32>, at_ms: u64) -> Option<EventRow> {
    part.replaced_at_ms = at_ms;
    Some(EventRow {
        at_ms,
        kind: "supply-replaced".to_owned(),
        field: format!("supplies.{}", part.index),
        before: before.map(u64::from),
        after: part.level.map(u64::from),
        what: format!("{} was replaced", part.name),
        ..EventRow::default()
    })
}

/// The serial number that some makers write into a supply's description: `Black Toner, S/N:CRUM-120308112`.
pub fn serial_in(name: &str) -> Option<&str> {
    let (_, behind) = ["S/N:", "S/N ", "SN:", ";SN"].iter().find_map(|mark| name.split_once(mark))?;
    let serial = behind.split([',', ';', ' ']).find(|word| !word.is_empty())?;
    (serial.len() >= 4).then_some(serial)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn toner(name: &str, percent: Option<u8>, state: SupplyState) -> SupplyView {
        let state = SupplyState::ALL.iter().position(|other| *other == state).unwrap();
        let (name, state) = (name.to_owned().into(), u32::try_from(state).unwrap());
        SupplyView { index: 1, name, percent: percent.map(u32::from), state, ..SupplyView::default() }
    }

    /// Follows percentages, one an hour; answers when the supply was replaced, in hours.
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
    fn a_level_that_goes_up_and_stays_is_a_replacement() {
        assert_eq!(follow_levels(&[12, 8, 100, 99]), [3], "when it was first seen");
        assert_eq!(follow_levels(&[12, 8, 100]), [0; 0], "one reading is no proof");
    }

    #[test]
    fn flapping_is_none() {
        assert_eq!(follow_levels(&[80, 0, 80, 79, 0, 79]), [0; 0], "a device that starts");
        assert_eq!(follow_levels(&[10, 100, 10, 100, 10]), [0; 0]);
        assert_eq!(follow_levels(&[40, 48, 41, 50, 42, 58, 43]), [0; 0], "a gauge that jitters");
        assert_eq!(
            follow_levels(&[80, 50, 49, 30, 29, 100, 100]),
            [6],
            "it falls fast, and is then replaced"
        );
    }

    #[test]
    fn a_level_that_falls_far_with_every_reading_is_followed() {
        assert_eq!(follow_levels(&[90, 65, 40, 15, 100, 100]), [5]);
        assert_eq!(follow_levels(&[80, 0, 40, 80, 80]), [0; 0], "what rises again was no fall");
    }

    #[test]
    fn another_serial_is_a_replacement_at_once() {
        let mut parts = Vec::new();
        advance(&mut parts, &[toner("Toner S/N:CRUM-1203", Some(60), SupplyState::Ok)], 1);
        let events = advance(&mut parts, &[toner("Toner S/N:CRUM-9999", Some(65), SupplyState::Ok)], 2);
        assert_eq!((events.len(), parts[0].replaced_at_ms), (1, 2));
    }

    #[test]
    fn states_alone_tell_too() {
        let mut parts = Vec::new();
        let mut kinds = Vec::new();
        let states =
            [SupplyState::Ok, SupplyState::Empty, SupplyState::Empty, SupplyState::Ok, SupplyState::Ok];
        for (at, state) in (1..).zip(states) {
            let events = advance(&mut parts, &[toner("Black", None, state)], at);
            kinds.extend(events.into_iter().map(|event| event.at_ms));
        }
        assert_eq!(kinds, [4]);
    }
}
