//! What a tally records about the source of its mono and colour, so that bills can be checked and corrected.

use quire_coordinator::metering::meters::{SOURCE_EVENT, SWAP_EVENT};
use quire_proto::learn::{LEARNED_SPLIT, UNPROVEN};
use quire_proto::reading::{CounterField, Reading};
use quire_proto::store::{EventRow, Meter, SplitState, Tally};

use crate::model::tally::{has_split, main_usage};

const PARTS: [CounterField; 2] = [CounterField::Mono, CounterField::Color];

/// The state for a reading's `tally`, which follows `last`. The reading has advanced `meters`, with these `events`.
pub(super) fn advance(
    tally: &Tally,
    last: &Tally,
    reading: &Reading,
    meters: &[Meter],
    events: &[EventRow],
) -> Option<SplitState> {
    let at_ms = tally.at_ms;
    let was_read =
        |part: &CounterField| meters.iter().any(|meter| meter.field == part.name() && meter.at_ms == at_ms);
    if !PARTS.iter().any(was_read) {
        return last.split;
    }

    let learned = reading.sources.get(LEARNED_SPLIT);
    let has_event = |kind: &str| {
        events.iter().any(|event| event.kind == kind && PARTS.iter().any(|part| event.field == part.path()))
    };
    let was_swapped = has_event(SWAP_EVENT);

    let mut state = last.split.unwrap_or_default();
    if was_swapped || has_event(SOURCE_EVENT) || (learned.is_some() && !has_split(last)) {
        let relearned_ms = if was_swapped || state.is_unproven { at_ms } else { state.relearned_ms };
        state = SplitState { since_ms: at_ms, relearned_ms, was_swapped, ..SplitState::default() };
    }

    let has_pages = main_usage(tally)[1..] != main_usage(last)[1..];
    state.is_unproven = learned.is_some_and(|mark| mark == UNPROVEN);
    state.has_unproven_pages = state.is_unproven && (state.has_unproven_pages || has_pages);
    (state != SplitState::default()).then_some(state)
}
