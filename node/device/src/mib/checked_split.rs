//! A profile's mono and colour counters that count only while they add up to the total (`check-split`).
//!
//! The read puts them among a reading's `others`, where read plans keep them current. They become counters when the
//! profile runs, after those of lower priority.
//!
//! Invariant: such a split has no part in the choice of the total, and other profiles' values stay if it does not fit.

use quire_proto::learn::{CONFIRMED, LEARNED_SPLIT, UNPROVEN};
use quire_proto::reading::{AlternativeValue, CHECKED_SPLIT_DOES_NOT_FIT, CounterField, Reading};

/// Pages that a device can print between the requests of one read.
const MAX_PAGES_DURING_READ: u64 = 20;

const FIELDS: [CounterField; 2] = [CounterField::Mono, CounterField::Color];

/// The `about` line of a learned profile. Earlier releases would refuse a header key of its own.
pub(crate) const ABOUT_LEARNED: &str = "Mono and colour, learned from the meters on a printer's panel.";
/// The further `about` line of one whose colour meter is confirmed.
pub(crate) const ABOUT_CONFIRMED: &str = "The colour meter is confirmed.";

/// The value of a `check-split` line.
#[derive(Clone, Debug)]
pub(crate) struct SplitCheck {
    /// The name of the profile.
    profile: String,
    /// By how much the total may exceed mono plus colour.
    percent: u64,
    /// Devices that report another model ignore the split.
    model: Option<String>,
    /// For a learned profile, what its readings have under [`LEARNED_SPLIT`].
    pub(crate) learned: Option<&'static str>,
}

/// Why a checked split was left out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SplitMisfit {
    #[error("the device lacks the objects of mono or colour")]
    Missing,
    #[error("mono and colour do not add up to the total")]
    Sum,
}

impl SplitCheck {
    /// Parses `N%` or `N% for MODEL`.
    pub(crate) fn parse(text: &str) -> Result<SplitCheck, String> {
        let (limit, model) = text.split_once(" for ").unwrap_or((text, ""));
        let percent = limit.trim().strip_suffix('%').and_then(|number| number.trim().parse().ok());
        let percent = percent.filter(|percent| *percent < 100).ok_or_else(|| {
            format!("`{limit}` is not a percentage below 100: write `1%` or `1% for MODEL`")
        })?;

        let model = (!model.is_empty()).then(|| model.trim().to_owned());
        Ok(SplitCheck { profile: String::new(), percent, model, learned: None })
    }

    /// Completes the check with its profile's name and `about` lines.
    pub(crate) fn set_profile(&mut self, name: &str, about: &[&str]) {
        name.clone_into(&mut self.profile);

        let state = if about.contains(&ABOUT_CONFIRMED) { CONFIRMED } else { UNPROVEN };
        self.learned = about.contains(&ABOUT_LEARNED).then_some(state);
    }

    /// The entry of `others` that holds a counter until [`SplitCheck::apply`].
    pub(crate) fn unchecked(&self, field: CounterField, value: u64, source: String) -> AlternativeValue {
        let why = "not yet compared with the total".to_owned();
        AlternativeValue { field: self.unchecked_path(field), value, source, why }
    }

    fn unchecked_path(&self, field: CounterField) -> String {
        format!("unchecked.{}.{}", self.profile, field.name())
    }

    /// Makes the split the reading's own, or else leaves it in `others` with the reason.
    pub(crate) fn apply(&self, reading: &mut Reading) -> Result<(), SplitMisfit> {
        let parts = FIELDS.map(|field| {
            let path = self.unchecked_path(field);
            let position = reading.others.iter().position(|other| other.field == path)?;
            Some(reading.others.remove(position))
        });
        if self.model.is_some() && self.model != reading.facts.model {
            return Ok(());
        }
        let [Some(mono), Some(color)] = parts else { return Err(SplitMisfit::Missing) };

        let sum = mono.value.saturating_add(color.value);
        let fits = reading.counters.total.is_some_and(|total| self.fits(sum, total));
        for (field, part) in FIELDS.into_iter().zip([mono, color]) {
            if fits {
                replace_counter(reading, field, part);
            } else {
                let why = CHECKED_SPLIT_DOES_NOT_FIT.to_owned();
                reading.others.push(AlternativeValue { field: field.path().to_owned(), why, ..part });
            }
        }

        if !fits {
            return Err(SplitMisfit::Sum);
        }
        match self.learned {
            Some(state) => reading.sources.insert(LEARNED_SPLIT.to_owned(), state.to_owned()),
            None => reading.sources.remove(LEARNED_SPLIT),
        };
        Ok(())
    }

    fn fits(&self, sum: u64, total: u64) -> bool {
        let allowed_gap = total.saturating_mul(self.percent) / 100 + MAX_PAGES_DURING_READ;
        sum <= total.saturating_add(MAX_PAGES_DURING_READ) && total.saturating_sub(sum) <= allowed_gap
    }
}

/// The replaced value stays in `others`, from which its meter takes its last pages.
fn replace_counter(reading: &mut Reading, field: CounterField, new: AlternativeValue) {
    let old_value = field.get_mut(&mut reading.counters).replace(new.value);
    let old_source = reading.sources.insert(field.path().to_owned(), new.source.clone());

    if let Some((value, source)) = old_value.zip(old_source).filter(|(_, source)| *source != new.source) {
        let why = "a profile's checked split takes precedence".to_owned();
        reading.others.push(AlternativeValue { field: field.path().to_owned(), value, source, why });
    }
}
