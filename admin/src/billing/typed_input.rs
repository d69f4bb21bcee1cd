//! Parsing and typo checks of typed meters. No I/O.

pub use quire_proto::input::parse_count;
use quire_proto::reading::Counters;
use quire_web::{FormError, grouped};

use crate::billing::pages;
use crate::model::{ActionError, units};

/// The pages a day that are expected of a device whose own rate is unknown.
pub(super) const DEFAULT_PAGES_PER_DAY: u64 = 300;
/// No device has counted this much.
const MAX_COUNT: u64 = 999_999_999_999;
/// How far mono and colour may be off the total, because the device printed while it was read.
const SUM_TOLERANCE: u64 = 20;
const NAMES: [&str; 3] = ["total", "monochrome", "colour"];
const FIELDS: [&str; 3] = ["total", "mono", "color"];

/// Total, mono and colour.
pub(super) type TypedCounts = [Option<u64>; 3];

pub(super) fn counts_of(counters: &Counters) -> TypedCounts {
    [counters.total, counters.mono, counters.color]
}

fn unclassified(counts: TypedCounts) -> Option<i64> {
    pages::unclassified(counts.map(|count| count.map(units::signed)))
}

/// Whether usage is too far above what the device's history leads one to expect.
pub(super) fn is_unusual(pages: u64, expected: u64) -> bool {
    pages > expected.saturating_mul(3).saturating_add(1_000)
}

/// Derives the counter that was left out, given the `previous` meter. A device that counts mono and colour needs
/// enough values to tell them apart: its next reading would otherwise classify pages again that were billed as
/// unclassified.
pub(super) fn complete(typed: TypedCounts, previous: TypedCounts) -> Result<TypedCounts, ActionError> {
    if let Some(n) = typed.iter().position(|count| *count > Some(MAX_COUNT)) {
        return Err(ActionError::invalid_field(FIELDS[n], "a meter has at most 12 digits"));
    }

    let [had_total, had_mono, had_color] = previous.map(|count| count.is_some());
    // The earlier pages that only the total has counted.
    let rest = if had_total && (had_mono || had_color) { unclassified(previous).unwrap_or(0) } else { 0 };
    let other_part = |total: u64, part: u64| {
        let left = total.checked_sub(part).and_then(|left| left.checked_add_signed(rest.saturating_neg()));
        left.ok_or_else(|| {
            let why = "monochrome and colour cannot be more than the total: check the numbers";
            ActionError::invalid_field("total", why)
        })
    };
    let sum = |mono: u64, color: u64| (mono + color).saturating_add_signed(rest);

    let counts = match typed {
        [None, Some(mono), Some(color)] => [Some(sum(mono, color)), Some(mono), Some(color)],
        [None, Some(mono), None] if !had_color => [Some(sum(mono, 0)), Some(mono), None],
        [None, ..] => {
            let why = "type in the total, or both monochrome and colour";
            return Err(ActionError::invalid_field("total", why));
        }
        [Some(total), None, None] if had_mono && !had_color && rest == 0 => [Some(total), Some(total), None],
        [Some(total), None, Some(color)] if had_mono == had_color => {
            [Some(total), Some(other_part(total, color)?), Some(color)]
        }
        [Some(total), Some(mono), None] if had_mono == had_color && (had_color || mono != total) => {
            [Some(total), Some(mono), Some(other_part(total, mono)?)]
        }
        typed => typed,
    };

    match (1..3).rfind(|n| previous[*n].is_some() && counts[*n].is_none()) {
        Some(n) => Err(ActionError::invalid_field(
            FIELDS[n],
            format!("this device counts {0} pages: type in its {0} meter too", NAMES[n]),
        )),
        None => Ok(counts),
    }
}

/// The known meters around a typed one.
#[derive(Debug, Default)]
pub(super) struct TypedNeighbours {
    pub(super) previous: TypedCounts,
    pub(super) next: TypedCounts,
    /// The usual number of pages since the previous meter.
    pub(super) expected: u64,
}

impl TypedNeighbours {
    /// Describes what looks like a typo in complete counts, if anything does.
    pub(super) fn find_typo(&self, counts: TypedCounts) -> Option<FormError> {
        for (n, name) in NAMES.iter().enumerate() {
            let Some(count) = counts[n] else { continue };
            let shown = grouped(&count);
            if let Some(previous) = self.previous[n].filter(|previous| count < *previous) {
                let why =
                    format!("the {name} meter {shown} is lower than the one before, {}", grouped(&previous));
                return Some(FormError::new(FIELDS[n], why));
            }
            if let Some(next) = self.next[n].filter(|next| count > *next) {
                let why = format!("the {name} meter {shown} is higher than a later one, {}", grouped(&next));
                return Some(FormError::new(FIELDS[n], why));
            }
        }

        let rest = |counts: TypedCounts| {
            if counts.iter().all(Option::is_some) { unclassified(counts) } else { None }
        };
        let off = rest(counts).map_or(0, |now| now.abs_diff(rest(self.previous).unwrap_or(0)));
        if off > SUM_TOLERANCE {
            let why = format!("monochrome and colour differ from the total by {} pages", grouped(&off));
            return Some(FormError::new("total", why));
        }

        let pages = counts[0]?.saturating_sub(self.previous[0]?);
        is_unusual(pages, self.expected).then(|| {
            let pages = grouped(&pages);
            let usual = grouped(&self.expected);
            let why = format!(
                "that makes {pages} pages since the meter before, where about {usual} would be usual"
            );
            FormError::new("total", why)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn typed_meter_is_parsed_with_any_thousands_separator_and_never_as_a_fraction() {
        for text in ["48210", " 48 210 ", "48,210", "48.210", "48'210", "48\u{202f}210", "0048210"] {
            assert_eq!(parse_count(text), Ok(48_210), "{text}");
        }
        for text in ["", "48.21", "4821,000", "-5", "+5", "48k", "4 8210", "48,", "99999999999999999999999"] {
            assert!(parse_count(text).is_err(), "{text}");
        }
    }

    #[test]
    fn omitted_total_mono_or_color_meter_is_derived_from_the_other_two() {
        let color = [Some(100), Some(60), Some(30)];
        let black = [Some(100), Some(100), None];
        let all = [Some(150), Some(90), Some(50)];

        for typed in [[None, all[1], all[2]], [all[0], None, all[2]], [all[0], all[1], None]] {
            assert_eq!(complete(typed, color).unwrap(), all);
        }

        assert!(complete([Some(150), None, None], color).is_err());
        assert!(complete([None, Some(90), None], color).is_err());
        assert!(complete([Some(150), None, Some(500)], color).is_err());

        assert_eq!(complete([Some(150), None, None], black).unwrap(), [Some(150), Some(150), None]);
        assert_eq!(complete([Some(150), None, None], [None; 3]).unwrap(), [Some(150), None, None]);
    }

    #[test]
    fn implausible_typed_meters_are_reported_as_typos() {
        let around = TypedNeighbours {
            previous: [Some(48_000), Some(40_000), Some(8_000)],
            next: [None, None, Some(9_000)],
            expected: 500,
        };

        for (counts, wanted) in [
            ([48_600, 40_500, 8_100], ""),
            ([4_860, 4_050, 810], "lower"),
            ([50_000, 40_500, 9_500], "higher"),
            ([49_600, 40_500, 8_100], "differ"),
            ([413_100, 405_000, 8_100], "usual"),
        ] {
            let typo = around.find_typo(counts.map(Some)).unwrap_or_default().text;
            assert!(typo.contains(wanted) && typo.is_empty() == wanted.is_empty(), "{counts:?}: {typo}");
        }
    }
}
