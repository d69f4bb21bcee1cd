//! A device's events, derived from the differences between its readings. Sites do not send their event logs.

use quire_proto::reading::{Condition, Status};
use serde::Serialize;

use crate::fleet::history::DeviceSample;
use crate::model::{device, tally};

/// One thing that happened to a device.
#[derive(Debug, Serialize, utoipa::ToSchema)]
pub struct DeviceEvent {
    /// The time of the first reading that showed it.
    #[schema(format = DateTime)]
    pub at: String,
    /// `first-seen`, `counter-reset`, `supply-replaced`, `condition`, `condition-ended`, `status`, `changed` or `gap`.
    pub kind: &'static str,
    /// The event's description.
    pub what: String,
}

/// The events between two consecutive readings.
pub(super) fn between(before: &DeviceSample, after: &DeviceSample) -> Vec<DeviceEvent> {
    let old = &before.reading;
    let new = &after.reading;
    let mut events = Vec::new();
    let mut add = |kind, what| events.push(DeviceEvent { at: after.at.rfc3339(), kind, what });

    let gap_ms = after.at.0.saturating_sub(before.at.0);
    if gap_ms > device::SILENT_AFTER_MS {
        add("gap", format!("Read again after {}", quire_web::format_duration(gap_ms / 1000)));
    }
    if tally::resets(&before.tally, &after.tally) > 0 {
        add("counter-reset", "A counter was reset".to_owned());
    }
    if before.tally.split.unwrap_or_default().since_ms < after.tally.split.unwrap_or_default().since_ms {
        add("changed", "Monochrome and colour are read from new counters".to_owned());
    }

    let words = |condition: &Condition| condition.word().replace('-', " ");
    for condition in new.conditions.iter().filter(|condition| !old.conditions.contains(condition)) {
        add("condition", format!("Reports {}", words(condition)));
    }
    for condition in old.conditions.iter().filter(|condition| !new.conditions.contains(condition)) {
        add("condition-ended", format!("Cleared: {}", words(condition)));
    }

    match [old.status, new.status].map(|status| status == Some(Status::Stopped)) {
        [false, true] => add("status", "Stopped".to_owned()),
        [true, false] => add("status", "Running again".to_owned()),
        _ => {}
    }

    for (name, from, to) in [
        ("Address", before.address.as_ref(), after.address.as_ref()),
        ("Location", old.facts.location.as_ref(), new.facts.location.as_ref()),
        ("Firmware", old.facts.firmware.as_ref(), new.facts.firmware.as_ref()),
        ("Serial number", old.facts.serial.as_ref(), new.facts.serial.as_ref()),
    ] {
        if let Some(from) = from
            && let Some(to) = to
            && from != to
        {
            add("changed", format!("{name} changed from {from} to {to}"));
        }
    }

    events
}
