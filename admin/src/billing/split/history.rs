//! The times in which a device's mono and colour came from wrong meters, judged by its present ones.

use quire_proto::store::Tally;
use sqlx::{Any, Transaction};

use crate::billing::ledger::load;
use crate::billing::pages::UsedCounters;
use crate::billing::percent::ColorPercent;
use crate::billing::usage::UsageLine;
use crate::model::{SiteKey, tally};
use crate::store::tallies::neighbours;

/// A percentage this close to the ratio of two meters was taken from them. Release 0.7.0 rounded it to a whole percent.
const PERCENT_TOLERANCE: u16 = 100;

#[derive(Clone, Copy, PartialEq, Eq)]
enum MeterFault {
    Swapped,
    /// They counted something else, so the right pages can only be estimated.
    Unrelated,
}

/// The readings with one pair of meters.
struct SplitSpan {
    /// The tally from which they count.
    before: Option<Tally>,
    first: Tally,
    last: Tally,
}

/// The pages of one pair of wrong meters.
struct WrongSpan {
    fault: MeterFault,
    /// The ledger's running totals of total, mono and colour at both ends.
    from: [i64; 3],
    until: [i64; 3],
    /// The lowest and the highest colour share that they showed.
    shares: [ColorPercent; 2],
}

pub(super) struct SplitHistory {
    wrong: Vec<WrongSpan>,
    /// The colour share in the first reading of the present meters.
    pub(super) share: ColorPercent,
}

fn color_share(tally: &Tally) -> Option<ColorPercent> {
    let [_, mono, color] = tally::main_values(tally);
    ColorPercent::from_meters(mono?, color?)
}

/// A device's spans, the latest first.
async fn load_spans(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    device: &str,
) -> Result<Vec<SplitSpan>, sqlx::Error> {
    let since_ms = |tally: &Tally| tally.split.unwrap_or_default().since_ms.cast_signed();

    let mut spans = Vec::new();
    let mut next = neighbours(tx, site, device, i64::MAX).await?.0;
    while let Some(last) = next {
        let (before, first) = neighbours(tx, site, device, since_ms(&last) - 1).await?;
        next = before.clone().filter(|before| since_ms(before) < since_ms(&last));
        spans.push(SplitSpan { before, first: first.unwrap_or_else(|| last.clone()), last });
    }
    Ok(spans)
}

impl SplitHistory {
    pub(super) async fn load(
        tx: &mut Transaction<'_, Any>,
        site: SiteKey,
        device: &str,
    ) -> Result<Self, sqlx::Error> {
        let spans = load_spans(tx, site, device).await?;
        let share = spans.first().and_then(|present| color_share(&present.first)).unwrap_or_default();

        let mut ledger = load::history(tx, site, device).await?;
        ledger.read.extend(spans.iter().flat_map(|span| [span.first.clone(), span.last.clone()]));
        let counted =
            |read: &Tally| ledger.counted(read.at_ms).map_or([0; 3], |meter| tally::main_usage(&meter.tally));

        let mut wrong = Vec::new();
        let mut fault = None;
        for (later, span) in spans.iter().zip(spans.iter().skip(1)) {
            let was_swapped = later.last.split.unwrap_or_default().was_swapped;
            fault = match fault {
                None if was_swapped => Some(MeterFault::Swapped),
                Some(MeterFault::Swapped) if was_swapped => None,
                _ => span.last.split.unwrap_or_default().is_unproven.then_some(MeterFault::Unrelated),
            };
            let Some((fault, last_share)) = fault.zip(color_share(&span.last)) else { continue };

            let mut shares = [color_share(&span.first).unwrap_or(last_share), last_share];
            shares.sort_unstable();
            // The first reading has pages of these meters only if they took the place of swapped ones.
            let has_first_pages = span.last.split.unwrap_or_default().was_swapped;
            let start = span.before.as_ref().filter(|_| has_first_pages).unwrap_or(&span.first);
            wrong.push(WrongSpan { fault, from: counted(start), until: counted(&span.last), shares });
        }
        Ok(SplitHistory { wrong, share })
    }

    pub(super) fn is_estimate(&self) -> bool {
        self.wrong.iter().any(|span| span.fault == MeterFault::Unrelated)
    }

    /// The right percentage, if this one was taken from wrong meters.
    pub(super) fn corrected_percent(&self, percent: ColorPercent) -> Option<ColorPercent> {
        let span = self.wrong.iter().find(|span| {
            let distance = percent.0.abs_diff(percent.clamp(span.shares[0], span.shares[1]).0);
            distance <= PERCENT_TOLERANCE && distance < percent.0.abs_diff(self.share.0)
        })?;

        let corrected = if span.fault == MeterFault::Swapped { percent.rest() } else { self.share };
        (corrected.0.abs_diff(self.share.0) < percent.0.abs_diff(self.share.0)).then_some(corrected)
    }

    /// The pages of a line that must move from mono to colour; negative for the other way.
    pub(super) fn pages_to_color(&self, line: &UsageLine) -> i64 {
        let start = line.basis.start_usage;
        let counted = UsedCounters::from(line.counted.clone()).pages();

        let mut to_color = 0_i64;
        for span in &self.wrong {
            let [mono, color] = [1, 2].map(|n| {
                let end = start[n].saturating_add(counted[n]).min(span.until[n]);
                (end - start[n].max(span.from[n])).max(0)
            });
            let right_color = match span.fault {
                MeterFault::Swapped => mono,
                MeterFault::Unrelated => self.share.of(mono.saturating_add(color)),
            };
            to_color = to_color.saturating_add(right_color - color);
        }

        // An open line follows the machine's percentage by itself.
        let percent = line
            .billing_meters
            .filter(|_| line.is_final)
            .and_then(|meters| meters.unclassified_color_percent);
        if let Some(percent) = percent.and_then(|percent| self.corrected_percent(percent)) {
            let [_, mono, color] = line.basis.extra.classified;
            to_color = to_color.saturating_add(percent.of(mono + color) - color);
        }
        to_color
    }
}
