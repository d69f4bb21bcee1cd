//! Whether a device can print colour, by its marker, its colorants and its supplies (RFC 3805).
//!
//! Taking a colour printer for a black-only one bills its colour pages as mono. So any sign of colour overrules
//! the evidence for black, and a table counts as evidence only if it is complete.

use quire_proto::oid::Oid;
use quire_proto::reading::{Reading, Supply, SupplyKind};

use super::{brand, oids, supply, text};
use crate::read::answers::{SnmpAnswers, number, octets};

/// Whether a device can print colour.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ColorAbility {
    /// It cannot. The OID is that of the evidence.
    BlackOnly(Oid),
    Color,
    /// There is no evidence either way.
    Unknown,
}

/// This many toners or inks without a known colour may be cyan, magenta and yellow.
const PROCESS_COLORS: usize = 3;

/// prtMarkerProcessColorants and prtMarkerSpotColorants of the marker that gives the total.
fn marker_oids(answers: &SnmpAnswers) -> [Oid; 2] {
    let row = answers.rows(oids::PRT_LIFE_COUNT).next().map(|(row, _)| row);
    let row = row.unwrap_or_else(|| Oid::new(&[brand::device_index(answers).unwrap_or(1), 1]));
    [oids::PROCESS_COLORANTS, oids::SPOT_COLORANTS].map(|column| oids::oid(column).child(row.arcs()))
}

/// True if the device has the Printer MIB, and the names of its supplies do not already show colour.
fn is_undecided(answers: &SnmpAnswers) -> bool {
    let mut names = answers.rows(oids::SUPPLY_DESCR).filter_map(|(_, name)| text::clean(octets(name)?, None));
    answers.first(oids::PRINT_MIB).is_some() && !names.any(|name| names_a_color(&name))
}

/// The instances that a read must request.
pub(crate) fn wanted_oids(answers: &SnmpAnswers) -> Vec<Oid> {
    if is_undecided(answers) { marker_oids(answers).into() } else { Vec::new() }
}

/// The column that a read must walk unless [`wanted_oids`] showed colour.
pub(crate) fn wanted_column(answers: &SnmpAnswers) -> Option<Oid> {
    (is_undecided(answers) && by_marker(answers) != ColorAbility::Color)
        .then(|| oids::oid(oids::COLORANT_VALUE))
}

/// Removes the evidence for black after a read was interrupted before the end of [`wanted_column`]. The rest of that
/// column could have overruled it.
pub(crate) fn forget_unconfirmed(answers: &mut SnmpAnswers) {
    if wanted_column(answers).is_some() && !colorant_names(answers).iter().any(|name| names_a_color(name)) {
        let marker = marker_oids(answers);
        answers.retain(|oid| !marker.contains(oid) && !oid.arcs().starts_with(oids::COLORANT_VALUE));
    }
}

/// The names in prtMarkerColorantTable. A value that is not text gives an empty name.
fn colorant_names(answers: &SnmpAnswers) -> Vec<String> {
    let rows = answers.rows(oids::COLORANT_VALUE);
    let names = rows.map(|(_, value)| octets(value).and_then(|name| text::clean(name, None)));
    names.map(Option::unwrap_or_default).collect()
}

/// Decides from the device's answers, and from the model and supplies that were read from them.
pub(crate) fn color_ability(answers: &SnmpAnswers, reading: &Reading) -> ColorAbility {
    let supplies = &reading.supplies;
    if has_color_supply(supplies) || colorant_names(answers).iter().any(|name| names_a_color(name)) {
        return ColorAbility::Color;
    }

    let unnamed = supplies.iter().filter(|supply| is_colorant(supply) && supply.color.is_none()).count();
    let ability = match by_marker(answers) {
        ColorAbility::Unknown => by_tables(answers, reading, unnamed),
        decided @ (ColorAbility::BlackOnly(_) | ColorAbility::Color) => decided,
    };

    let is_doubtful = matches!(ability, ColorAbility::BlackOnly(_))
        && (unnamed >= PROCESS_COLORS || suggests_color(reading));
    if is_doubtful { ColorAbility::Unknown } else { ability }
}

/// True if the marker and the toners each show that the device is black-only.
pub(crate) fn is_confirmed_black(answers: &SnmpAnswers, reading: &Reading) -> bool {
    let supplies = &reading.supplies;
    let unnamed = supplies.iter().filter(|supply| is_colorant(supply) && supply.color.is_none()).count();
    matches!(by_marker(answers), ColorAbility::BlackOnly(_)) && has_only_black(supplies, unnamed)
}

/// True if a reading's supplies, model or counters point to a device that prints colour.
pub fn may_print_color(reading: &Reading) -> bool {
    let colorants = reading.supplies.iter().filter(|supply| is_colorant(supply));
    has_color_supply(&reading.supplies)
        || reading.counters.color.is_some_and(|pages| pages > 0)
        || colorants.filter(|supply| supply.color.is_none()).count() >= PROCESS_COLORS
        || suggests_color(reading)
}

/// True if the model or the supplies point to colour, though no supply is of one known colour.
fn suggests_color(reading: &Reading) -> bool {
    let words_of = |text: &str| -> Vec<String> {
        text.split(|c: char| !c.is_alphanumeric()).map(str::to_lowercase).collect()
    };
    // "Color LaserJet", "Tri-color Cartridge", "YMCKO Ribbon".
    let means_color = |word: &String| {
        word.contains("color")
            || word.contains("colour")
            || word.starts_with("cmy")
            || word.starts_with("ymc")
    };
    if reading.facts.model.iter().any(|model| words_of(model).iter().any(means_color)) {
        return true;
    }

    let not_black =
        reading.supplies.iter().filter(|supply| supply::color_word(&supply.name) != Some("black"));
    let words: Vec<String> = not_black.flat_map(|supply| words_of(&supply.name)).collect();
    if words.iter().any(|word| means_color(word) || names_a_color(word))
        || ["c", "m", "y"].iter().all(|letter| words.iter().any(|word| word == letter))
    {
        return true;
    }

    // One cartridge may hold three inks.
    let inks = || reading.supplies.iter().filter(|supply| supply.kind == SupplyKind::Ink);
    inks().count() > 1 && inks().any(|ink| ink.color.is_none())
}

fn by_marker(answers: &SnmpAnswers) -> ColorAbility {
    let [process, spot] = marker_oids(answers);
    let count = |oid: &Oid| answers.get(oid).and_then(number);
    match (count(&process), count(&spot).unwrap_or(0)) {
        (Some(2..), _) => ColorAbility::Color,
        (Some(1), 0) | (Some(0), 1) => ColorAbility::BlackOnly(process),
        (_, _) => ColorAbility::Unknown,
    }
}

/// Decides by prtMarkerColorantTable, else by prtMarkerSuppliesTable. `unnamed` is the number of toners or inks
/// without a colour.
fn by_tables(answers: &SnmpAnswers, reading: &Reading, unnamed: usize) -> ColorAbility {
    let names = colorant_names(answers);
    let all_black = names.iter().all(|name| supply::color_word(name) == Some("black"));
    let (column, is_complete) = if !names.is_empty() && all_black && unnamed <= 1 {
        (oids::COLORANT_VALUE, has_no_gap(answers, oids::COLORANT_VALUE))
    } else if names.len() <= 1 && has_only_black(&reading.supplies, unnamed) {
        // The levels are the last column that is read, so an interrupted walk lacks some of them.
        let has_all_rows = |column: &[u32]| {
            answers.rows(column).len() == reading.supplies.len() && has_no_gap(answers, column)
        };
        (oids::SUPPLY_DESCR, has_all_rows(oids::SUPPLY_DESCR) && has_all_rows(oids::SUPPLY_LEVEL))
    } else {
        return ColorAbility::Unknown;
    };
    if !is_complete {
        return ColorAbility::Unknown;
    }

    answers.first(column).map_or(ColorAbility::Unknown, |(oid, _)| ColorAbility::BlackOnly(oid))
}

/// True if there is toner or ink, and all of it is black. A single toner need not name its colour. A single ink proves
/// nothing: some colour inkjets list only their black one.
fn has_only_black(supplies: &[Supply], unnamed: usize) -> bool {
    let colorants: Vec<&Supply> = supplies.iter().filter(|supply| is_colorant(supply)).collect();
    match colorants[..] {
        [] => false,
        [only] if only.kind == SupplyKind::Toner => true,
        [only] if only.kind == SupplyKind::Ink => false,
        _ => unnamed == 0,
    }
}

/// True if the rows of a column are numbered from 1 without a gap.
fn has_no_gap(answers: &SnmpAnswers, column: &[u32]) -> bool {
    answers.rows(column).zip(1..).all(|((row, _), n)| row.arcs().last() == Some(&n))
}

/// True for toner, ink, and a cartridge of unknown kind.
fn is_colorant(supply: &Supply) -> bool {
    matches!(supply.kind, SupplyKind::Toner | SupplyKind::Ink)
        || supply.kind == SupplyKind::Other && text::find_ascii(&supply.name, "cartridge").is_some()
}

/// True if a text names one colour, and that is not black.
fn names_a_color(text: &str) -> bool {
    supply::color_word(text).is_some_and(|color| color != "black")
}

/// True if any supply has a colour other than black.
pub(crate) fn has_color_supply(supplies: &[Supply]) -> bool {
    supplies.iter().any(|supply| {
        let color = supply.color.as_deref().filter(|color| !color.ends_with("black"));
        color.is_some_and(|color| is_colorant(supply) || names_a_color(color))
    })
}
