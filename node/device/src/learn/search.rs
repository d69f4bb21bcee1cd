//! Choice of the two sums that give the panel's meters.
//!
//! Sums that equal the meters are tried first. Higher ones must add up to a total of the device, which then accounts for
//! the pages printed since. Enough sums can give any number, so a pair counts only if it is unlikely to fit by chance.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quire_proto::oid::Oid;

use super::sums::{self, CandidateSum, MeterCandidates};
use super::tree::{NumberGroup, SumParts, VendorTree, arcs_at, means, separating_positions, tail};
use super::{LearnError, PanelMeters, siblings};
use crate::web::merge::is_split_of;

/// Limit on the probability that a pair fits by chance.
const MAX_CHANCE: f64 = 0.000_1;
/// The same for a pair above the meters. Its estimate is high, because it assumes the densest sums for all pages since.
const MAX_CHANCE_WITH_PAGES_SINCE: f64 = 0.002;
/// The same for a pair whose labels name its colour modes.
const MAX_CHANCE_WITH_LABELS: f64 = 0.05;
/// Objects of different groups are paired only from this value on.
const MIN_UNRELATED_PAGES: u64 = 1_000;
/// With more fitting pairs than this, the meters are ambiguous.
const MAX_PAIRS: usize = 20_000;

/// The objects of the two meters.
pub(super) struct FoundSplit {
    pub(super) mono: SumParts,
    pub(super) color: SumParts,
    /// The vendor's total, for a device whose reading has none.
    pub(super) total: Option<SumParts>,
    /// The label of every object names its colour mode.
    pub(super) is_labelled: bool,
}

struct CandidatePair {
    mono: CandidateSum,
    color: CandidateSum,
    /// The pages by which the pair misses the nearest total.
    gap: u64,
    is_significant: bool,
    rank: PairRank,
}

/// The preference among pairs with the same values; the lowest is the best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct PairRank {
    is_labelled: Reverse<bool>,
    slices: usize,
    /// "Total colour" outlasts "Colour prints" and "Total full colour", which are equal only until someone copies.
    total_labels: Reverse<usize>,
    label_words: usize,
    separating_positions: usize,
    /// The fewer other numbers a table has, the more of its zeros can be assigned.
    group_numbers: usize,
    parts: usize,
}

/// What the label of an object's row says.
#[derive(Clone, Default)]
struct RowMeaning {
    column: Option<Oid>,
    is_mono: bool,
    is_color: bool,
    is_total: bool,
    /// It names a size, or a function other than fax, which is usually black.
    is_other: bool,
    words: usize,
}

struct SplitSearch<'a> {
    tree: &'a VendorTree<'a>,
    panel: PanelMeters,
    /// The total of the reading.
    total: Option<u64>,
    /// The vendor's objects and columns that may be a total, the objects first.
    vendor_totals: Vec<CandidateSum>,
    meanings: BTreeMap<Oid, RowMeaning>,
    /// Values that labels show to be something else. A table without labels may repeat them.
    refuted: BTreeSet<(u64, u64)>,
}

pub(super) fn find(
    tree: &VendorTree<'_>,
    panel: PanelMeters,
    total: Option<u64>,
) -> Result<FoundSplit, LearnError> {
    let vendor_totals = vendor_totals(tree, panel);
    let mut search = SplitSearch {
        tree,
        panel,
        total,
        vendor_totals,
        meanings: BTreeMap::new(),
        refuted: BTreeSet::new(),
    };

    let (exact, mut advanced): (Vec<_>, Vec<_>) =
        search.all_pairs()?.into_iter().partition(|pair| pair.mono.value + pair.color.value == panel.sum());
    let pair = if exact.iter().any(|pair| pair.is_significant) || advanced.is_empty() {
        choose(exact)?
    } else {
        let smallest_gap = advanced.iter().map(|pair| pair.gap).min();
        advanced.retain(|pair| Some(pair.gap) == smallest_gap);
        choose(advanced)?
    };

    let vendor_total = search.vendor_total(&pair.mono, &pair.color).filter(|_| total.is_none());
    let mut split = FoundSplit {
        total: vendor_total.map(|total| total.parts.clone()),
        mono: pair.mono.parts,
        color: pair.color.parts,
        is_labelled: pair.rank.is_labelled.0,
    };
    siblings::add_zeros(tree, &mut split);
    Ok(split)
}

fn vendor_totals(tree: &VendorTree<'_>, panel: PanelMeters) -> Vec<CandidateSum> {
    let wanted = panel.sum()..=panel.sum().saturating_add(panel.max_pages_since());

    let mut totals = Vec::new();
    for (oid, group) in &tree.groups {
        let last = Vec::from_iter(tail(oid).next_back());
        let all = sums::slices(group, &[]).into_values().chain(sums::slices(group, &last).into_values());
        totals.extend(all.filter(|total| wanted.contains(&total.value)));
    }

    totals.sort_by_key(|total| total.parts.len());
    totals
}

/// The best pair, if all agree on the values. A device may repeat both meters in several places. If it repeats only one,
/// and no label decides, then one of those objects counts something else.
fn choose(mut pairs: Vec<CandidatePair>) -> Result<CandidatePair, LearnError> {
    if pairs.is_empty() {
        return Err(LearnError::NoMatch);
    }

    let significant = pairs.iter().filter(|pair| pair.is_significant);
    let best = significant.map(|pair| pair.rank).min().ok_or(LearnError::Ambiguous)?;

    // A pair that is as simple as the best may be the right one, even if it does not stand out from chance.
    pairs.retain(|pair| pair.rank.is_labelled == best.is_labelled);
    pairs.retain(|pair| pair.is_significant || pair.rank.slices <= best.slices);
    let values: BTreeSet<_> = pairs.iter().map(|pair| (pair.mono.value, pair.color.value)).collect();

    pairs.retain(|pair| pair.rank == best);
    let monos: BTreeSet<_> = pairs.iter().map(|pair| &pair.mono.parts).collect();
    let colors: BTreeSet<_> = pairs.iter().map(|pair| &pair.color.parts).collect();
    if values.len() > 1 || (monos.len() != colors.len() && !best.is_labelled.0) {
        return Err(LearnError::Ambiguous);
    }

    Ok(pairs.swap_remove(0))
}

/// Whether mono has several rows where colour has one. A rarely used colour mode may then have been taken for mono.
fn has_more_mono_modes(mono: &SumParts, color: &SumParts) -> bool {
    separating_positions(mono, color)
        .into_iter()
        .all(|at| arcs_at(mono, at).len() > 1 && arcs_at(color, at).len() == 1)
}

fn is_abbreviated_black(label: &str) -> bool {
    siblings::words(label).iter().any(|word| word == "bw" || word == "bk")
}

impl SplitSearch<'_> {
    fn all_pairs(&mut self) -> Result<Vec<CandidatePair>, LearnError> {
        let panel = self.panel;
        let wanted = [panel.mono, panel.color].map(|typed| typed..=panel.max_value(typed));
        let groups = self.tree.groups.values();

        let mut pairs = Vec::new();
        for group in groups.clone().filter(|group| group.values().sum::<u64>() >= panel.sum()) {
            let candidates = wanted.clone().map(|wanted| MeterCandidates::of_sums(group, wanted));
            self.add_pairs(group, &candidates, &mut pairs)?;
        }

        if pairs.is_empty() && panel.mono.min(panel.color) >= MIN_UNRELATED_PAGES {
            let numbers: NumberGroup = groups.flat_map(Clone::clone).collect();
            let candidates = wanted.map(|wanted| MeterCandidates::of_objects(&numbers, wanted));
            self.add_pairs(&numbers, &candidates, &mut pairs)?;
        }

        pairs.retain(|pair| {
            pair.rank.is_labelled.0 || !self.refuted.contains(&(pair.mono.value, pair.color.value))
        });
        Ok(pairs)
    }

    fn add_pairs(
        &mut self,
        group: &NumberGroup,
        [monos, colors]: &[MeterCandidates; 2],
        pairs: &mut Vec<CandidatePair>,
    ) -> Result<(), LearnError> {
        let group_numbers = group.values().filter(|value| **value > 0).count();
        let color_chances: Vec<f64> = colors.matches().map(|color| colors.chance_of(color)).collect();

        for mono in monos.matches() {
            let mono_chance = monos.chance_of(mono);
            for (color, color_chance) in colors.matches().zip(&color_chances) {
                let Some(gap) = self.gap(mono, color) else { continue };
                let Some(rank) = self.rank(mono, color, group_numbers) else { continue };
                if pairs.len() == MAX_PAIRS {
                    return Err(LearnError::Ambiguous);
                }

                let pages_since = mono.value + color.value - self.panel.sum();
                let fitting_values = 1 + pages_since * (2 * gap + 1);
                let chance = mono_chance * color_chance * fitting_values as f64;
                let limit = match pages_since {
                    _ if rank.is_labelled.0 => MAX_CHANCE_WITH_LABELS,
                    0 => MAX_CHANCE,
                    _ => MAX_CHANCE_WITH_PAGES_SINCE,
                };
                let needs_exact = !rank.is_labelled.0 && has_more_mono_modes(&mono.parts, &color.parts);
                pairs.push(CandidatePair {
                    mono: mono.clone(),
                    color: color.clone(),
                    gap,
                    is_significant: chance <= limit && (pages_since == 0 || !needs_exact),
                    rank,
                });
            }
        }
        Ok(())
    }

    fn vendor_total(&self, mono: &CandidateSum, color: &CandidateSum) -> Option<&CandidateSum> {
        self.vendor_totals.iter().find(|total| {
            total.value == mono.value + color.value
                && total.parts.is_disjoint(&mono.parts)
                && total.parts.is_disjoint(&color.parts)
        })
    }

    /// The pages by which two sums miss the nearest total, or `None` if they cannot be its parts.
    fn gap(&self, mono: &CandidateSum, color: &CandidateSum) -> Option<u64> {
        let sum = mono.value + color.value;
        if !self.panel.can_reach(mono.value, color.value)
            || self.total.is_some_and(|total| !is_split_of(sum, total))
        {
            return None;
        }
        if self.vendor_total(mono, color).is_some() {
            return Some(0);
        }

        // An engine also counts a few jams and reports.
        let gap = self.total?.checked_sub(sum)?;
        (sum == self.panel.sum() || gap <= (sum / 1_000).clamp(5, 100)).then_some(gap)
    }

    /// `None` if the layout or the labels show that the sums are not mono and colour.
    fn rank(&mut self, mono: &CandidateSum, color: &CandidateSum, group_numbers: usize) -> Option<PairRank> {
        let separating_positions = separating_positions(&mono.parts, &color.parts).len();
        if separating_positions == 0 {
            return None;
        }

        let mono_rows: Vec<RowMeaning> = mono.parts.iter().map(|oid| self.meaning(oid)).collect();
        let color_rows: Vec<RowMeaning> = color.parts.iter().map(|oid| self.meaning(oid)).collect();
        let rows = || mono_rows.iter().chain(&color_rows);

        let is_contradicted =
            mono_rows.iter().any(|row| row.is_color) || color_rows.iter().any(|row| row.is_mono);
        let is_one_column = rows().all(|row| row.column == mono_rows[0].column);
        let has_both_modes = color_rows.iter().any(|row| row.is_other && !row.is_color)
            || mono_rows.iter().any(|row| row.is_other && !row.is_mono);
        if is_contradicted || (is_one_column && has_both_modes) {
            self.refuted.insert((mono.value, color.value));
            return None;
        }

        let is_labelled = rows().all(|row| row.is_mono || row.is_color);
        Some(PairRank {
            is_labelled: Reverse(is_labelled),
            slices: mono.slices + color.slices,
            total_labels: Reverse(rows().filter(|row| row.is_total).count()),
            label_words: rows().filter(|_| is_labelled).map(|row| row.words).sum(),
            separating_positions,
            group_numbers,
            parts: rows().count(),
        })
    }

    fn meaning(&mut self, oid: &Oid) -> RowMeaning {
        if !self.meanings.contains_key(oid)
            && let Some(column) = self.tree.labels(oid)
        {
            for (cell, label) in column.rows {
                let meaning = RowMeaning {
                    column: Some(column.values.clone()),
                    is_mono: means(&label, "mono") || is_abbreviated_black(&label),
                    is_color: means(&label, "color"),
                    is_total: means(&label, "total"),
                    is_other: ["print", "copy", "scan", "duplex", "large"]
                        .iter()
                        .any(|term| means(&label, term)),
                    words: siblings::words(&label).len(),
                };
                self.meanings.insert(cell, meaning);
            }
        }

        self.meanings.entry(oid.clone()).or_default().clone()
    }
}
