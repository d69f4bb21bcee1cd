//! Learning of a model's mono and colour meters from the two numbers on one printer's panel. No I/O.
//!
//! `tree` groups the numbers of the vendor's objects, `sums` lists those and their small sums near each meter, and
//! `search` picks the pair that gives both. `siblings` adds the parts that are still zero, and `header` writes the
//! profile. Every later read compares the split with the total (`mib::checked_split`).
//! `known` refuses other counters and parts. Where no label says which meter is colour, a test page can.
//!
//! Invariant: the result and the errors contain nothing of the walk but the matching objects, their labels and the model.

mod header;
mod known;
mod search;
mod siblings;
mod sums;
#[cfg(test)]
mod tests;
mod tree;

use std::sync::Arc;

use quire_proto::learn::{LEARNED_SPLIT, UNPROVEN, proof};
use quire_proto::reading::{Counters, Reading};
use quire_proto::upstream::LearnResult;
use tokio_util::sync::CancellationToken;

use crate::script::{Profile, Recording, ScriptLimits, dry_run};
use search::FoundSplit;
use tree::VendorTree;

/// Smaller numbers are too common among a device's settings.
const MIN_PAGES: u64 = 20;

/// What the user read on the printer's counter page.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub struct PanelMeters {
    pub mono: u64,
    pub color: u64,
}

impl PanelMeters {
    fn of(counters: &Counters) -> Option<PanelMeters> {
        Some(PanelMeters { mono: counters.mono?, color: counters.color? })
    }

    fn swapped(self) -> PanelMeters {
        PanelMeters { mono: self.color, color: self.mono }
    }

    fn sum(self) -> u64 {
        self.mono.saturating_add(self.color)
    }

    /// Limit on the pages printed since the user read the panel.
    fn max_pages_since(self) -> u64 {
        (self.sum() / 50).clamp(100, 2_000)
    }

    /// The largest value that one of the two meters can have by now.
    fn max_value(self, typed: u64) -> u64 {
        typed.saturating_add(self.max_pages_since().min(typed / 2))
    }

    /// Whether the meters can have advanced to these values.
    fn can_reach(self, mono: u64, color: u64) -> bool {
        (self.mono..=self.max_value(self.mono)).contains(&mono)
            && (self.color..=self.max_value(self.color)).contains(&color)
            && mono.saturating_add(color) - self.sum() <= self.max_pages_since()
    }
}

/// A profile for one model, and what it reads on the printer from which it was learned.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct LearnedProfile {
    pub name: String,
    /// Empty if the printer reports none.
    pub model: String,
    /// The profile's text.
    pub source: String,
    pub total: u64,
    pub mono: LearnedMeter,
    pub color: LearnedMeter,
    /// One of [`proof`].
    pub proof: &'static str,
    /// What the active profiles read, if that is another split.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub present: Option<PanelMeters>,
}

impl LearnedProfile {
    /// The form in which a site reports it for the device with this id.
    pub fn into_result(self, device: String) -> LearnResult {
        LearnResult {
            device,
            name: self.name,
            model: self.model,
            source: self.source,
            total: self.total,
            mono: self.mono.value,
            color: self.color.value,
            mono_objects: self.mono.objects,
            color_objects: self.color.objects,
            proof: self.proof.to_owned(),
            present_mono: self.present.map(|present| present.mono),
            present_color: self.present.map(|present| present.color),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize)]
pub struct LearnedMeter {
    pub value: u64,
    /// The OIDs or row names, for display.
    pub objects: String,
}

/// Why no profile was learned, and what the user can do.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LearnError {
    #[error("the printer stopped answering: check that it is on, and try again")]
    NoAnswer,
    #[error("the search for the meters ended unexpectedly: try again, and see the node's log")]
    Interrupted,
    #[error(
        "the printer did not list all of its counters, and none of the others fit: try again when it is idle"
    )]
    IncompleteWalk,
    #[error("the device does not answer as a printer: check its address")]
    NotAPrinter,
    #[error(
        "the printer reports neither its maker nor its model, so no profile can select it: type its meters instead"
    )]
    NoModel,
    #[error(
        "the colour meter is too small to recognise: print a colour page, and try again once it shows {MIN_PAGES} or more"
    )]
    FewColorPages,
    #[error(
        "the monochrome meter is too small to recognise: print a monochrome page, and try again once it shows {MIN_PAGES} or more"
    )]
    FewMonoPages,
    #[error(
        "several of the printer's counters fit these meters: print a colour page, and try again with the meters that the panel then shows"
    )]
    Ambiguous,
    #[error(
        "the printer has these two numbers the other way round: check which is monochrome and which is colour"
    )]
    Swapped,
    #[error(
        "{value} is the printer's counter “{counter}”: type the meters of all its monochrome and of all its colour pages"
    )]
    OtherCounter { value: u64, counter: &'static str },
    #[error(
        "these meters are only a part, and leave out {missing} pages: add up prints, copies and faxes in every colour mode, and try again"
    )]
    OnlyPart { missing: u64 },
    #[error(
        "the test page needs a profile that was just learned from this printer, and the meters that it gave: learn them again"
    )]
    NotTestable,
    #[error(
        "the two meters add up to {sum}, but the printer's total is {total}: type today's meters of all its pages, and try again"
    )]
    OtherTotal { sum: u64, total: u64 },
    #[error(
        "none of the printer's counters give these meters: read them again while it is idle. If they are right, this model cannot be learned"
    )]
    NoMatch,
    #[error(
        "the meters were found, but a test read with the new profile did not give them: try again while the printer is idle, and check the site's other profiles for this model"
    )]
    NotReproduced,
}

/// Finds the panel's meters among a device's objects, and writes a profile that adds them to what the `active` profiles
/// read. Blocks.
pub fn learn(
    recording: &Recording,
    active: &[Arc<Profile>],
    panel: PanelMeters,
) -> Result<LearnedProfile, LearnError> {
    learn_with_proof(recording, active, panel, proof::NONE)
}

/// Learns the meters again after the user has printed a colour page. Before that, the profile `source` gave `earlier`. Blocks.
pub fn learn_after_test_page(
    recording: &Recording,
    active: &[Arc<Profile>],
    source: &str,
    earlier: PanelMeters,
) -> Result<LearnedProfile, LearnError> {
    let tested = Profile::parse(source).ok().filter(|profile| !profile.has_code);
    let mut profiles = without_checked_splits(active);
    profiles.push(Arc::new(tested.ok_or(LearnError::NotTestable)?));

    let reading =
        read(recording, &mut profiles).filter(|reading| reading.sources.contains_key(LEARNED_SPLIT));
    let now = reading.and_then(|reading| PanelMeters::of(&reading.counters));
    let now = now.filter(|now| earlier.can_reach(now.mono, now.color)).ok_or(LearnError::NotTestable)?;

    let (panel, outcome) = match (now.mono > earlier.mono, now.color > earlier.color) {
        (false, true) => (now, proof::COLOR_MOVED),
        (true, false) => (now.swapped(), proof::MONO_MOVED),
        (true, true) => (now, proof::BOTH_MOVED),
        (false, false) => (now, proof::NEITHER_MOVED),
    };
    learn_with_proof(recording, active, panel, outcome)
}

/// The profiles without a split that was learned before, which is about to be replaced.
fn without_checked_splits(active: &[Arc<Profile>]) -> Vec<Arc<Profile>> {
    active.iter().filter(|profile| profile.family.split_check.is_none()).cloned().collect()
}

/// `test_page` is one of [`proof`].
fn learn_with_proof(
    recording: &Recording,
    active: &[Arc<Profile>],
    panel: PanelMeters,
    test_page: &'static str,
) -> Result<LearnedProfile, LearnError> {
    let mut profiles = without_checked_splits(active);
    let before = read(recording, &mut profiles).ok_or(LearnError::NotAPrinter)?;
    check_panel(panel, &before.counters)?;

    let tree = VendorTree::new(recording.objects());
    let split = find_split(&tree, panel, &before.counters)?;
    known::check(&tree, &split, &before)?;

    let found = PanelMeters { mono: tree.sum(&split.mono), color: tree.sum(&split.color) };
    let present = read(recording, &mut active.to_vec()).unwrap_or_default();
    let confirms = |reading: &Reading| {
        PanelMeters::of(&reading.counters) == Some(found)
            && reading.sources.get(LEARNED_SPLIT).is_none_or(|state| state != UNPROVEN)
    };
    let proof = match test_page {
        _ if split.is_labelled => proof::LABELS,
        proof::NONE if confirms(&before) || confirms(&present) => proof::PROFILE,
        outcome => outcome,
    };
    let mut learned = header::write_profile(&tree, &split, &before, active, proof)?;
    learned.present = PanelMeters::of(&present.counters).filter(|present| *present != found);

    profiles.push(Arc::new(Profile::parse(&learned.source).map_err(|_| LearnError::NotReproduced)?));
    let after = read(recording, &mut profiles).unwrap_or_default().counters;
    let expected = [learned.total, learned.mono.value, learned.color.value].map(Some);
    if [after.total, after.mono, after.color] != expected {
        return Err(LearnError::NotReproduced);
    }
    Ok(learned)
}

fn read(recording: &Recording, profiles: &mut [Arc<Profile>]) -> Option<Reading> {
    profiles.sort_by(|a, b| (a.priority, &a.name).cmp(&(b.priority, &b.name)));
    dry_run(recording, profiles, ScriptLimits::default(), &CancellationToken::new()).reading
}

fn check_panel(panel: PanelMeters, known: &Counters) -> Result<(), LearnError> {
    if panel.color < MIN_PAGES {
        return Err(LearnError::FewColorPages);
    }
    if panel.mono < MIN_PAGES {
        return Err(LearnError::FewMonoPages);
    }

    let sum = panel.sum();
    if let Some(total) = known.total
        && (sum > total || sum.saturating_add(panel.max_pages_since()) < total - total / 10)
    {
        return Err(LearnError::OtherTotal { sum, total });
    }

    if panel.mono == panel.color { Err(LearnError::Ambiguous) } else { Ok(()) }
}

/// Searches for the meters, unless the device's labels or another profile show that the user has swapped them.
fn find_split(tree: &VendorTree<'_>, panel: PanelMeters, known: &Counters) -> Result<FoundSplit, LearnError> {
    let found = search::find(tree, panel, known.total);
    if found.as_ref().is_ok_and(|split| split.is_labelled) {
        return found;
    }

    let swapped = panel.swapped();
    let is_known = |panel: PanelMeters| {
        known.mono.zip(known.color).is_some_and(|(mono, color)| panel.can_reach(mono, color))
    };
    let is_swapped = is_known(swapped) && !is_known(panel)
        || search::find(tree, swapped, known.total).is_ok_and(|split| split.is_labelled);
    if is_swapped { Err(LearnError::Swapped) } else { found }
}
