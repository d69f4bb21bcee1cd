//! The parts of a meter that are still zero, such as the faxes of a copier that has received none.
//!
//! A zero is added only if its label or its place in the table says to which meter it belongs. Pages in one that is left
//! out are neither mono nor colour, and the Web Admin's checks show them.

use std::collections::BTreeSet;

use quire_proto::oid::Oid;

use super::search::FoundSplit;
use super::sums::MAX_PARTS;
use super::tree::{NumberGroup, SumParts, VendorTree, arcs_at, means, separating_positions, tail, with_arc};

/// Words for pages that exclude each other: rows whose labels differ only in one of a list count no page twice.
const EXCLUSIVE_WORDS: [&[&str]; 3] = [
    &["full", "two", "twin", "dual", "single", "mono"],
    &["large", "small"],
    &["print", "prints", "printed", "printer", "copy", "copies", "copied", "copier", "fax", "faxes", "faxed"],
];

/// Black, full colour, two colours and a single colour.
const MAX_COLOR_MODES: usize = 4;

pub(super) fn add_zeros(tree: &VendorTree<'_>, split: &mut FoundSplit) {
    if let Some(total) = split.total.as_mut().filter(|total| total.len() > 1)
        && let Some(first) = total.first()
        && let Some(group) = tree.group_of(first)
    {
        let zeros = neighbours(group, total, first.arcs().len() - 1);
        extend(total, zeros);
    }

    add_by_label(tree, &mut split.mono, "color");
    add_by_label(tree, &mut split.color, "mono");
    if !split.is_labelled {
        add_by_layout(tree, split);
    }
}

pub(super) fn words(label: &str) -> Vec<String> {
    label
        .split(|c: char| !c.is_alphanumeric())
        .filter(|word| !word.is_empty())
        .map(str::to_lowercase)
        .collect()
}

fn extend(parts: &mut SumParts, zeros: SumParts) {
    if parts.len() + zeros.len() <= MAX_PARTS {
        parts.extend(zeros);
    }
}

/// Adds the rows whose label is that of a part, but for another colour mode, size or function.
fn add_by_label(tree: &VendorTree<'_>, parts: &mut SumParts, other_meter: &str) {
    let Some(column) = parts.first().and_then(|oid| tree.labels(oid)) else { return };
    let mut labels: Vec<&String> = parts.iter().filter_map(|oid| column.rows.get(oid)).collect();
    labels.retain(|label| means(label, "mono") || means(label, "color"));

    for (cell, label) in &column.rows {
        let zero = SumParts::from([cell.clone()]);
        let is_unused = tree.sum(&zero) == 0 && !labels.contains(&label) && !means(label, other_meter);
        if is_unused && labels.iter().any(|known| is_variant(known, label)) {
            extend(parts, zero);
            labels.push(label);
        }
    }
}

fn is_variant(one: &str, other: &str) -> bool {
    let is_exclusive = |(one, other): (&String, &String)| {
        let is_listed =
            EXCLUSIVE_WORDS.iter().any(|list| list.contains(&one.as_str()) && list.contains(&other.as_str()));
        // "Print" and "Printer" are one function.
        one == other || is_listed && one.get(..3) != other.get(..3)
    };

    let one = words(one);
    let other = words(other);
    one != other && one.len() == other.len() && one.iter().zip(&other).all(is_exclusive)
}

/// The other objects that differ from one of `parts` only at `position`.
fn neighbours(group: &NumberGroup, parts: &SumParts, position: usize) -> SumParts {
    let line_of = |oid: &Oid| with_arc(oid, [position], 0);
    let lines: BTreeSet<Oid> = parts.iter().map(line_of).collect();
    group.keys().filter(|oid| !parts.contains(oid) && lines.contains(&line_of(oid))).cloned().collect()
}

/// For meters that one arc separates: adds the unused functions or sizes along the other arcs, then the unused colour modes.
fn add_by_layout(tree: &VendorTree<'_>, split: &mut FoundSplit) {
    let [axis] = separating_positions(&split.mono, &split.color)[..] else { return };
    let Some(first) = split.mono.first().cloned() else { return };
    let Some(group) = tree.group_of(&first) else { return };
    if !split.color.iter().all(|oid| group.contains_key(oid)) {
        return;
    }

    let positions = tail(&first);
    for position in positions.clone().rev().filter(|position| *position != axis) {
        let is_summed = arcs_at(&(&split.mono | &split.color), position).len() > 1;
        let is_index = position > axis || position + 2 >= positions.end;
        let mono_zeros = neighbours(group, &split.mono, position);
        let color_zeros = neighbours(group, &split.color, position);

        if (is_summed || is_index) && tree.sum(&mono_zeros) + tree.sum(&color_zeros) == 0 {
            extend(&mut split.mono, mono_zeros);
            extend(&mut split.color, color_zeros);
        }
    }

    // Rows with labels or types may be in any order.
    let keyed_column = tree
        .labels(&first)
        .map(|column| column.values)
        .or_else(|| tree.types(&first).map(|column| column.values));
    if keyed_column.is_none_or(|column| axis < column.arcs().len()) {
        add_along_axis(tree, group, split, axis);
    }
}

/// Assigns the zeros along the arc that separates the meters, if nothing else but their total is there.
fn add_along_axis(tree: &VendorTree<'_>, group: &NumberGroup, split: &mut FoundSplit, axis: usize) {
    let both = &split.mono | &split.color;
    let others = neighbours(group, &both, axis);
    if ![0, tree.sum(&both)].contains(&tree.sum(&others)) {
        return;
    }

    let line =
        |arc: u32| -> SumParts { others.iter().filter(|oid| oid.arcs()[axis] == arc).cloned().collect() };
    let mut unused = arcs_at(&others, axis);
    unused.retain(|arc| tree.sum(&line(*arc)) == 0);
    let mono_arcs = Vec::from_iter(arcs_at(&split.mono, axis));
    let color_arcs = Vec::from_iter(arcs_at(&split.color, axis));

    // Black is one colour mode, so the others in a table of colour modes are colour.
    if let [black] = mono_arcs[..] {
        let is_sum = split.color.len() > 1;
        let is_table = both.iter().any(|oid| !oid.arcs().ends_with(&[0]));
        let between = black.min(color_arcs[0])..black.max(color_arcs[0]);
        unused.retain(|arc| is_sum || is_table && between.contains(arc));
        if color_arcs.len() + unused.len() < MAX_COLOR_MODES {
            extend(&mut split.color, unused.into_iter().flat_map(line).collect());
        }
        return;
    }

    // A list in which each function's colour counter has the same distance from its mono counter.
    let distance = color_arcs[0].wrapping_sub(mono_arcs[0]);
    if !mono_arcs.iter().map(|arc| arc.wrapping_add(distance)).eq(color_arcs) {
        return;
    }
    for mono_arc in unused.clone() {
        let color_arc = mono_arc.wrapping_add(distance);
        if unused.contains(&mono_arc) && unused.remove(&color_arc) {
            unused.remove(&mono_arc);
            extend(&mut split.mono, line(mono_arc));
            extend(&mut split.color, line(color_arc));
        }
    }
}
