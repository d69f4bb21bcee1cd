//! Counters that wrap below 2^32, such as an older LaserJet's after 999,999.
//!
//! A device does not report where its counter wraps, and a new board looks the same if the old one was near such a
//! limit. So a decrease is a wrap only if few pages explain it, and every other counter of the reading continues or
//! wraps too.

use quire_proto::store::{EventRow, Meter};

use super::{CounterSamples, WRAP, counter_event, is_plausible};
use crate::metering::jump_limit;

/// A smaller counter would wrap within months, so a decrease near a smaller limit is more likely a reset.
const MIN_MODULUS: u64 = 1 << 16;

/// A wrap that is applied only if the whole reading is consistent with it.
struct PendingWrap {
    /// The meter's position among the device's meters.
    position: usize,
    value: u64,
    modulus: u64,
}

/// Moves each meter that has wrapped to its new value, and returns the events. Call it before the reading's other rules.
pub(crate) fn apply_wraps(meters: &mut [Meter], samples: &CounterSamples<'_>, at_ms: u64) -> Vec<EventRow> {
    let mut wraps = Vec::new();
    for sample in samples.iter().flatten() {
        let Some(position) = meters.iter().position(|meter| sample.continues(meter)) else { continue };
        let meter = &meters[position];
        if is_plausible(meter, sample.value, at_ms) {
            continue;
        }

        let Some(modulus) = wrap_modulus(meter, sample.value, at_ms) else { return Vec::new() };
        wraps.push(PendingWrap { position, value: sample.value, modulus });
    }

    wraps.iter().map(|wrap| apply_wrap(&mut meters[wrap.position], wrap.value, wrap.modulus, at_ms)).collect()
}

/// The power of ten or two at which the counter wrapped to reach `value`, if it did. A 0 is no wrap, because the
/// device may be booting.
fn wrap_modulus(meter: &Meter, value: u64, at_ms: u64) -> Option<u64> {
    if meter.before.is_some() || value == 0 || value >= meter.value {
        return None;
    }

    let power_of_ten = 10u64.checked_pow(meter.value.ilog10() + 1)?;
    let power_of_two = 2u64.checked_pow(meter.value.ilog2() + 1)?;
    let modulus = power_of_ten.min(power_of_two);
    let pages = modulus - meter.value + value;

    let is_usual = pages <= jump_limit::usual_increase(meter, at_ms.saturating_sub(meter.at_ms));
    (is_usual && (MIN_MODULUS..WRAP).contains(&modulus)).then_some(modulus)
}

fn apply_wrap(meter: &mut Meter, value: u64, modulus: u64, at_ms: u64) -> EventRow {
    let before = meter.value;

    meter.wraps = meter.wraps.saturating_add(1);
    meter.wrap_shortfall = meter.wrap_shortfall.saturating_add(WRAP - modulus);
    meter.value = value;
    meter.at_ms = at_ms;

    let what = format!("{} went past {} and starts over", meter.field, modulus - 1);
    counter_event("counter-wrap", before, meter, what)
}
