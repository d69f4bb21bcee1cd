//! The counters that meters follow, and the rules for new and derived ones.

use quire_proto::reading::{CounterField, Counters};
use quire_proto::store::Meter;

use super::{CounterSample, CounterSamples, READ_TOLERANCE, TOTAL, confirmed_state};
use crate::version::VERSION_9;

/// The number of [`fields`].
pub const COUNTER_COUNT: usize = CounterField::COUNT;
/// Cluster version 8 meters only this many of them, counted from the first.
const VERSION_8_COUNTER_COUNT: usize = 9;

/// The counters by the names that JSON gives them.
pub fn fields(counters: &Counters) -> [(&'static str, Option<u64>); COUNTER_COUNT] {
    CounterField::ALL.map(|field| (field.name(), field.get(counters)))
}

/// Mutable references to the [`fields`], in the same order.
pub fn fields_mut(counters: &mut Counters) -> [&mut Option<u64>; COUNTER_COUNT] {
    CounterField::all_mut(counters)
}

/// The samples that are metered at a committed cluster version. An upgraded node reports newer counters at
/// once, but must write the same rows as a member that cannot decode them.
pub(crate) fn metered_samples<'r>(
    meters: &[Meter],
    mut samples: CounterSamples<'r>,
    cluster_version: u32,
) -> CounterSamples<'r> {
    if cluster_version < VERSION_9 {
        samples[VERSION_8_COUNTER_COUNT..].fill(None);
    } else if may_be_booting(meters, &samples) {
        // Drop the zeros of counters that have no meter from this source yet. A meter that began at 0 would count the
        // device's lifetime total as usage.
        let is_known = |sample: &CounterSample<'_>| meters.iter().any(|meter| sample.has_same_source(meter));
        for sample in &mut samples[1..] {
            sample.take_if(|sample| sample.value == 0 && !is_known(sample));
        }
    } else {
        hold_differences(meters, &mut samples);
    }

    samples
}

/// Keeps a counter that is derived as a difference at its last value while it is a few pages lower and the total is
/// not. That is no reset: the device printed between the reads of the two operands.
fn hold_differences(meters: &[Meter], samples: &mut CounterSamples<'_>) {
    let last_value = |sample: &CounterSample<'_>| {
        meters.iter().find(|meter| sample.continues(meter) && meter.before.is_none()).map(|meter| meter.value)
    };

    let [Some(total), rest @ ..] = samples else { return };
    if last_value(total).is_none_or(|last| total.value < last) {
        return;
    }

    for sample in rest.iter_mut().flatten().filter(|sample| is_difference(sample.source)) {
        if let Some(last) = last_value(sample)
            && last > sample.value
            && last - sample.value <= READ_TOLERANCE
        {
            sample.value = last;
        }
    }
}

/// Whether a source is a formula of OIDs with a subtraction.
fn is_difference(source: &str) -> bool {
    source.contains('-') && source.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'.' | b'+' | b'-'))
}

/// Whether a device that has reported a total before reports none now, or 0.
fn may_be_booting(meters: &[Meter], samples: &CounterSamples<'_>) -> bool {
    let lacks_total = samples[0].is_none_or(|total| total.value == 0);
    let has_counted = |meter: &Meter| confirmed_state(meter).value > 0 || meter.elsewhere.is_some();

    lacks_total && meters.iter().any(|meter| meter.field == TOTAL && has_counted(meter))
}
