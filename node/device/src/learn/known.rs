//! Refusal of meters that are known to count something else, or only some of the pages.

use quire_proto::oid::Oid;
use quire_proto::reading::{CounterField, Counters, Reading};

use super::search::FoundSplit;
use super::tree::{SumParts, VendorTree, means};
use super::{LearnError, MIN_PAGES, PanelMeters};
use crate::mib::oids;

/// Compares a split with the reading that the other profiles give, and with the objects around it.
pub(super) fn check(tree: &VendorTree<'_>, split: &FoundSplit, known: &Reading) -> Result<(), LearnError> {
    let found = PanelMeters { mono: tree.sum(&split.mono), color: tree.sum(&split.color) };
    if PanelMeters::of(&known.counters) == Some(found) {
        return Ok(());
    }

    if !split.is_labelled {
        check_other_counters(found, &known.counters)?;
    }
    match missing_from_known(tree, split, found, known)
        .or_else(|| missing_cell(tree, split, found, &known.counters))
    {
        Some(missing) => Err(LearnError::OnlyPart { missing }),
        None => Ok(()),
    }
}

fn check_other_counters(found: PanelMeters, known: &Counters) -> Result<(), LearnError> {
    let is_other = |field: &CounterField| !matches!(field, CounterField::Mono | CounterField::Color);

    for (value, own) in [(found.mono, known.mono), (found.color, known.color)] {
        let other =
            CounterField::ALL.into_iter().filter(is_other).find(|field| field.get(known) == Some(value));
        if let Some(field) = other.filter(|_| own != Some(value)) {
            return Err(LearnError::OtherCounter { value, counter: field.label() });
        }
    }
    Ok(())
}

/// The pages of the known split that this one lacks, if the printer has a counter for them.
fn missing_from_known(
    tree: &VendorTree<'_>,
    split: &FoundSplit,
    found: PanelMeters,
    known: &Reading,
) -> Option<u64> {
    let counters = &known.counters;
    let whole = PanelMeters::of(counters)?;
    let missing = whole.sum().checked_sub(found.sum()).filter(|missing| *missing > 0)?;
    // A known split that is further from the total may itself count pages twice.
    if counters.total.is_some_and(|total| total.abs_diff(whole.sum()) > total.abs_diff(found.sum())) {
        return None;
    }

    let sources = [CounterField::Mono, CounterField::Color].map(|field| known.sources.get(field.path()));
    let known_parts: SumParts =
        sources.into_iter().flatten().flat_map(|source| oids::of_source(source)).collect();
    let is_subset = tree.sum(&(&(&split.mono | &split.color) - &known_parts)) == 0;

    let is_function = [counters.prints, counters.copies].contains(&Some(found.sum()));
    let is_counted = |whole: u64, part: u64| {
        whole == part || unused_cells(tree, split).any(|(_, value)| whole.checked_sub(part) == Some(value))
    };
    let lacks_cells = is_counted(whole.mono, found.mono) && is_counted(whole.color, found.color);
    (is_subset || is_function || lacks_cells).then_some(missing)
}

/// The value of an object that closes the gap to the total, if its label or its place makes it a part of a meter.
fn missing_cell(
    tree: &VendorTree<'_>,
    split: &FoundSplit,
    found: PanelMeters,
    known: &Counters,
) -> Option<u64> {
    let gap = known.total?.checked_sub(found.sum())?;

    let names_mode = |cell: &Oid| {
        let label = tree.labels(cell).and_then(|mut column| column.rows.remove(cell));
        label.is_some_and(|label| {
            let is_detail = ["scan", "duplex", "large"].iter().any(|term| means(&label, term));
            (means(&label, "mono") || means(&label, "color")) && !is_detail
        })
    };
    // It is in the row of one meter's object, and in the column of the other's.
    let completes_table = |cell: &Oid| {
        let axis = |parts: &SumParts| parts.iter().find_map(|part| only_difference(cell, part));
        axis(&split.mono).zip(axis(&split.color)).is_some_and(|(one, other)| one != other)
    };

    let mut closing = unused_cells(tree, split).filter(|(_, value)| (gap - gap / 20..=gap).contains(value));
    closing
        .find(|(cell, value)| completes_table(cell) || (*value == gap && names_mode(cell)))
        .map(|(_, value)| value)
}

/// The other objects in the group of the meters, without those that are too small to recognise.
fn unused_cells<'a>(tree: &'a VendorTree<'_>, split: &'a FoundSplit) -> impl Iterator<Item = (&'a Oid, u64)> {
    let group = split.color.first().and_then(|oid| tree.group_of(oid));
    let cells = group.into_iter().flatten().map(|(cell, value)| (cell, *value));
    cells.filter(|(cell, value)| {
        *value >= MIN_PAGES && !split.mono.contains(*cell) && !split.color.contains(*cell)
    })
}

/// The position of the one arc in which two OIDs differ.
fn only_difference(one: &Oid, other: &Oid) -> Option<usize> {
    let mut positions = (0..one.arcs().len()).filter(|at| one.arcs().get(*at) != other.arcs().get(*at));
    positions.next().filter(|_| positions.next().is_none())
}
