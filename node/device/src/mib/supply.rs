//! Supplies and receptacles from prtMarkerSuppliesTable (RFC 3805 section 6).
//!
//! The sentinels -1, -2 and -3 become typed states here. A percentage exists only if level and capacity do, or if the
//! unit is percent. A level far above the capacity is unknown. The colour comes from the name first and from
//! prtMarkerColorantTable second, because some devices order that table differently from their supplies.

use std::collections::BTreeSet;

use quire_proto::oid::Oid;
use quire_proto::reading::{Condition, Reading, Supply, SupplyKind, SupplyState, percent};
use quire_proto::shared::SharedStr;
use quire_snmp::ValueRef;

use super::vendor::Sourced;
use super::{oids, text};
use crate::read::answers::{SnmpAnswers, number, octets};

/// At or below this percentage a supply is low: about a week of an office printer's toner, and what most makers' own
/// panels use.
const LOW_PERCENT: u8 = 10;

/// prtMarkerSuppliesClass receptacleThatIsFilled.
const RECEPTACLE: i64 = 4;
/// prtMarkerSuppliesSupplyUnit percent.
const PERCENT: i64 = 19;

/// A row of the table with its index: description, level, capacity, type, unit, class and colorant.
type Row<'a> = (Oid, [Option<ValueRef<'a>>; 7]);

/// Every row of the table, in order. A row's source is its level or, if that is unknown, its name.
pub(crate) fn read(answers: &SnmpAnswers, charset: Option<i64>) -> Vec<Sourced<Supply>> {
    rows(answers).iter().map(|row| read_row(answers, charset, row)).collect()
}

/// A row exists if it has a cell in at least one of these columns.
pub(crate) const KEY_COLUMNS: [&[u32]; 3] = [oids::SUPPLY_DESCR, oids::SUPPLY_LEVEL, oids::SUPPLY_MAX];

fn rows(answers: &SnmpAnswers) -> Vec<Row<'_>> {
    let [name, level, max] = KEY_COLUMNS;
    let mut rows = answers.table([
        name,
        level,
        max,
        oids::SUPPLY_TYPE,
        oids::SUPPLY_UNIT,
        oids::SUPPLY_CLASS,
        oids::SUPPLY_COLORANT,
    ]);
    rows.retain(|(_, cells)| cells[..KEY_COLUMNS.len()].iter().any(Option::is_some));
    rows
}

/// The columns that are read for every row. They are adjacent in the table.
pub(crate) const COLUMNS: [&[u32]; 5] =
    [oids::SUPPLY_TYPE, oids::SUPPLY_DESCR, oids::SUPPLY_UNIT, oids::SUPPLY_MAX, oids::SUPPLY_LEVEL];

/// How many cells of [`COLUMNS`] to request next. Once the first column is complete, this is the number of missing
/// cells. Before that, it is the number missing from the rows seen so far, but at least `minimum`.
pub(crate) fn cells_left(answers: &SnmpAnswers, minimum: usize) -> usize {
    let counts = COLUMNS.map(|root| answers.rows(root).len());
    let Some(first) = counts.iter().position(|count| *count > 0) else { return minimum };

    let left = (counts[first] * (COLUMNS.len() - first)).saturating_sub(counts.iter().sum());
    let is_first_complete = counts[first + 1..].iter().any(|count| *count > 0);
    if is_first_complete { left } else { left.max(minimum) }
}

/// The rows whose name gives no colour, and whose kind may have one. Only for these can
/// prtMarkerColorantTable and prtMarkerSuppliesClass add anything.
pub(crate) fn rows_without_color(answers: &SnmpAnswers) -> Vec<Oid> {
    /// Receptacles, fusers, belts, staples and the like.
    const COLORLESS: [i64; 23] =
        [4, 8, 11, 14, 15, 16, 17, 18, 19, 20, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33, 34];
    let is_undecided = |(_, [name, _, _, kind, ..]): &Row<'_>| {
        let name = || text::clean(name.and_then(octets)?, None);
        let colorless = kind.and_then(number).is_some_and(|kind| COLORLESS.contains(&kind));
        !colorless && name().as_deref().and_then(color_word).is_none()
    };

    rows(answers).into_iter().filter(is_undecided).map(|(row, _)| row).collect()
}

/// The instances of prtMarkerColorantValue that the rows refer to and that have not been fetched yet.
pub(crate) fn colorants(answers: &SnmpAnswers) -> Vec<Oid> {
    let rows = answers.rows(oids::SUPPLY_COLORANT);
    let named = rows.filter_map(|(row, value)| colorant_of(&row, number(value)?));
    let oids: BTreeSet<Oid> = named.filter(|oid| answers.get(oid).is_none()).collect();
    oids.into_iter().collect()
}

/// The instance of prtMarkerColorantValue that a row refers to by `index`, under the same hrDeviceIndex. Index 0 means
/// none.
fn colorant_of(row: &Oid, index: i64) -> Option<Oid> {
    let index = u32::try_from(index).ok().filter(|index| *index > 0)?;
    let (_, device) = row.arcs().split_last()?;
    Some(oids::oid(oids::COLORANT_VALUE).child(device).child(&[index]))
}

/// Sets a supply's new raw level. Returns the supply's new source if the level became known or unknown.
pub(crate) fn update_level(supply: &mut Supply, raw: i64, level_oid: &Oid) -> Option<String> {
    let is_percent = supply.unit.as_deref() == unit_word(PERCENT);
    let level = plausible_level(raw, supply.kind, supply.max, is_percent);
    let known = level.and_then(|n| u64::try_from(n).ok());
    let was_known = supply.level.is_some();

    supply.percent = percent_of(known, supply.max, is_percent);
    supply.level = known;
    supply.state = state(level, supply.percent);
    if was_known == known.is_some() {
        return None;
    }

    let row = level_oid.arcs().strip_prefix(oids::SUPPLY_LEVEL)?;
    Some(if known.is_some() {
        level_oid.to_string()
    } else {
        oids::oid(oids::SUPPLY_DESCR).child(row).to_string()
    })
}

/// The indexes of the supplies whose capacity is 0. A capacity of -2 is unknown, and its level of 0 does mean empty.
pub(crate) fn without_capacity(answers: &SnmpAnswers) -> Vec<u32> {
    let rows = answers.rows(oids::SUPPLY_MAX).filter(|(_, max)| number(*max) == Some(0));
    rows.filter_map(|(row, _)| row.arcs().last().copied()).collect()
}

/// Makes a level of 0 unknown for the supplies with these indexes, which have no capacity: printers write 0 of 0 for a
/// cartridge that they cannot measure. A toner stays empty if the printer has none, and no other explains that.
pub(crate) fn discard_zero_levels(reading: &mut Reading, without_capacity: &[u32]) {
    let is_colorant = |supply: &Supply| matches!(supply.kind, SupplyKind::Toner | SupplyKind::Ink);
    let is_known_empty = |supply: &Supply| {
        is_colorant(supply) && supply.state == SupplyState::Empty && !without_capacity.contains(&supply.index)
    };
    let lacks_toner =
        reading.conditions.contains(&Condition::NoToner) && !reading.supplies.iter().any(is_known_empty);

    for supply in &mut reading.supplies {
        let is_unmeasured = without_capacity.contains(&supply.index) && supply.level == Some(0);
        if is_unmeasured && !(lacks_toner && is_colorant(supply)) {
            supply.level = None;
            supply.percent = None;
            supply.state = SupplyState::Unknown;
        }
    }
}

/// Gives the drums the colours of the toners, in order, if nothing else tells them apart: they share one name, have no
/// colour, and are as many as the toners, whose colours all differ. The same holds for developers.
pub(crate) fn color_drums_by_order(supplies: &mut [Supply]) {
    let toners = supplies.iter().filter(|supply| supply.kind == SupplyKind::Toner);
    let Some(colors) = toners.map(|toner| toner.color.clone()).collect::<Option<Vec<SharedStr>>>() else {
        return;
    };
    if colors.len() < 2 || (1..colors.len()).any(|at| colors[..at].contains(&colors[at])) {
        return;
    }

    let groups: [fn(&Supply) -> bool; 2] = [
        |supply| supply.kind == SupplyKind::Drum,
        |supply| supply.kind == SupplyKind::Other && text::find_ascii(&supply.name, "developer").is_some(),
    ];
    for is_member in groups {
        let parts: Vec<&mut Supply> = supplies.iter_mut().filter(|supply| is_member(supply)).collect();
        let are_alike = parts.iter().all(|part| part.color.is_none() && part.name == parts[0].name);
        if are_alike && parts.len() == colors.len() {
            parts.into_iter().zip(&colors).for_each(|(part, color)| part.color = Some(color.clone()));
        }
    }
}

/// False for a level above 1.5 times the capacity. A cartridge may hold somewhat more than its nominal yield, but
/// such a number is a placeholder or counts something else.
pub(crate) fn is_plausible(level: u64, max: u64) -> bool {
    level <= max.saturating_add(max / 2)
}

/// A raw level or sentinel, unless it is far above the capacity, or the 0 of a waste box that has no sensor for its level.
fn plausible_level(raw: i64, kind: SupplyKind, max: Option<u64>, is_percent: bool) -> Option<i64> {
    if raw == 0 && max.is_none() && kind == SupplyKind::WasteToner {
        return None;
    }

    let capacity = max.or(is_percent.then_some(100));
    if let Ok(level) = u64::try_from(raw)
        && let Some(capacity) = capacity
        && !is_plausible(level, capacity)
    {
        return None;
    }

    Some(raw)
}

fn percent_of(level: Option<u64>, max: Option<u64>, is_percent: bool) -> Option<u8> {
    match (level, max) {
        (Some(level), Some(max)) => percent(level, max),
        (Some(level), None) if is_percent => u8::try_from(level).ok().filter(|p| *p <= 100),
        (Some(_), None) | (None, _) => None,
    }
}

fn read_row(answers: &SnmpAnswers, charset: Option<i64>, (row, cells): &Row<'_>) -> Sourced<Supply> {
    let [name, numbers @ ..] = cells;
    let [level, max, code, unit, class, colorant] = numbers.map(|cell| cell.and_then(number));
    let name = name.and_then(octets).and_then(|bytes| text::clean(bytes, charset)).unwrap_or_default();
    let max = max.and_then(|n| u64::try_from(n).ok()).filter(|max| *max > 0);
    let kind = kind(code, class, unit, &name);

    let level = level.and_then(|raw| plausible_level(raw, kind, max, unit == Some(PERCENT)));
    let known = level.and_then(|n| u64::try_from(n).ok());
    let percent = percent_of(known, max, unit == Some(PERCENT));

    let color_from_table = || colorant_name(answers, &colorant_of(row, colorant?)?);
    let supply = Supply {
        index: row.arcs().last().copied().unwrap_or(0),
        kind,
        color: color_word(&name).map(SharedStr::from).or_else(|| color_from_table().map(SharedStr::from)),
        level: known,
        max,
        unit: unit.and_then(unit_word).map(SharedStr::from),
        percent,
        state: state(level, percent),
        name: name.into(),
    };
    let source = if known.is_some() { oids::SUPPLY_LEVEL } else { oids::SUPPLY_DESCR };
    (supply, oids::oid(source).child(row.arcs()).to_string())
}

/// The state that a raw level means (RFC 3805 prtMarkerSuppliesLevel).
fn state(level: Option<i64>, percent: Option<u8>) -> SupplyState {
    match level {
        Some(-1) => SupplyState::Unlimited,
        Some(-3) => SupplyState::Some,
        // -100 is not in the standard. One maker's devices report it for an empty cartridge.
        Some(0 | -100) => SupplyState::Empty,
        // With a large capacity, the last pages round to 0 %, although the supply is not empty.
        Some(1..) => percent.map_or(SupplyState::Ok, |percent| state_of_percent(percent.max(1))),
        Some(_) | None => SupplyState::Unknown,
    }
}

/// The state of a known percentage. For a receptacle, the percentage is the space left in it.
pub(crate) fn state_of_percent(percent: u8) -> SupplyState {
    match percent {
        0 => SupplyState::Empty,
        1..=LOW_PERCENT => SupplyState::Low,
        _ => SupplyState::Ok,
    }
}

/// The colour that an instance of prtMarkerColorantValue names.
fn colorant_name(answers: &SnmpAnswers, oid: &Oid) -> Option<String> {
    let name = text::clean(octets(answers.get(oid)?)?, None)?.to_lowercase();
    let placeholders = ["none", "unknown", "other", "n/a", "no color", "not applicable"];
    match color_word(&name) {
        Some(word) => Some(word.to_owned()),
        None => (!placeholders.contains(&name.as_str())).then_some(name),
    }
}

/// Colours whose names contain the name of another colour.
const LIGHT_COLORS: [(&str, [&str; 4]); 2] = [
    ("light cyan", ["light cyan", "photo cyan", "светло-голуб", "ライトシアン"]),
    ("light magenta", ["light magenta", "photo magenta", "светло-пурпур", "ライトマゼンタ"]),
];

/// Substrings that name a colour, for languages with non-ASCII letters that inflect or join their words.
const COLOR_PARTS: [(&str, &[&str]); 4] = [
    ("black", &["чёрн", "черны", "черно", "ブラック", "黒", "黑", "검정", "검은", "블랙", "čern"]),
    ("cyan", &["błękitn", "голуб", "シアン", "青色", "시안", "청록", "azurov", "camgöbeği"]),
    ("magenta", &["пурпур", "マゼンタ", "品红", "洋红", "洋紅", "마젠타", "자홍", "purpurov"]),
    (
        "yellow",
        &["żółt", "жёлт", "желт", "イエロー", "黄", "黃", "노란", "노랑", "옐로", "žlut", "sárga", "sarı"],
    ),
];

/// The colour that a word means, in the languages that printers are set to.
fn color_of(word: &str) -> Option<&'static str> {
    Some(match word {
        "black" | "schwarz" | "noir" | "noire" | "nero" | "negro" | "preto" | "zwart" => "black",
        "svart" | "sort" | "musta" | "nera" | "zwarte" | "fekete" | "siyah" => "black",
        "cyan" | "ciano" | "cian" | "cyaan" | "syaani" | "cián" => "cyan",
        "magenta" | "macenta" | "bíbor" => "magenta",
        "yellow" | "gelb" | "jaune" | "giallo" | "amarillo" | "amarelo" | "geel" | "gul" => "yellow",
        "keltainen" => "yellow",
        "gray" | "grey" | "grau" | "gris" => "gray",
        "red" | "rouge" | "rosso" => "red",
        "blue" | "blau" | "bleu" => "blue",
        // Polish inflects these words.
        _ if word.contains("czarn") => "black",
        _ if word.contains("cyjan") => "cyan",
        _ if word.contains("purpurow") => "magenta",
        _ => return None,
    })
}

/// The one colour that a name contains as a word. `None` for several colours (`Tri-color`, `Cyan/Magenta`).
pub(crate) fn color_word(name: &str) -> Option<&'static str> {
    let lower = name.to_lowercase();
    let words = || lower.split(|c: char| !c.is_alphanumeric());
    let has = |part: &&str| lower.contains(*part);
    // Most names are ASCII. Their words give the colour, and show whether to look for a light one.
    let is_ascii = lower.is_ascii();

    let may_be_light = !is_ascii || words().any(|word| word.ends_with("light") || word.ends_with("photo"));
    if may_be_light && let Some((color, _)) = LIGHT_COLORS.iter().find(|(_, phrases)| phrases.iter().any(has))
    {
        return Some(color);
    }

    let by_part = COLOR_PARTS.iter().filter(|(_, parts)| !is_ascii && parts.iter().any(has));
    let mut found = words().filter_map(color_of).chain(by_part.map(|(color, _)| *color));
    let color = found.next()?;
    found.all(|other| other == color).then_some(color)
}

/// Maps prtMarkerSuppliesType to the kinds of supply that operators order. If the type says nothing, the name decides.
fn kind(code: Option<i64>, class: Option<i64>, unit: Option<i64>, name: &str) -> SupplyKind {
    match code {
        Some(3 | 21 | 35) if class == Some(RECEPTACLE) => SupplyKind::WasteToner,
        Some(3 | 21 | 35) => SupplyKind::Toner,
        Some(4 | 8 | 14) => SupplyKind::WasteToner,
        Some(5 | 6 | 36) if class == Some(RECEPTACLE) => SupplyKind::WasteToner,
        Some(5 | 6 | 7 | 12 | 13 | 36) => SupplyKind::Ink,
        Some(9) => SupplyKind::Drum,
        Some(11 | 15 | 17 | 19 | 22) => SupplyKind::Fuser,
        Some(20) => SupplyKind::Transfer,
        Some(29 | 32) => SupplyKind::Staples,
        Some(10 | 16 | 18 | 23..=28 | 30 | 31 | 33..) => SupplyKind::Other,
        Some(_) | None => kind_of_name(class, unit, &name.to_lowercase()),
    }
}

/// Prefixes of "maintenance kit" in the languages of printers' panels.
const MAINTENANCE_KITS: [&str; 10] = [
    "maintenance kit",
    "wartungskit",
    "onderhoudskit",
    "kit manuten",
    "kit de manuten",
    "kit di manuten",
    "kit manten",
    "kit de manten",
    "kit de maintenance",
    "kit d'entretien",
];

pub(crate) fn kind_of_name(class: Option<i64>, unit: Option<i64>, name: &str) -> SupplyKind {
    // prtMarkerSuppliesSupplyUnit: toner is measured in impressions or grams, and ink in millilitres.
    const IMPRESSIONS: Option<i64> = Some(7);
    const TENTHS_OF_GRAMS: Option<i64> = Some(13);
    const TENTHS_OF_MILLILITERS: Option<i64> = Some(15);

    let has = |words: &[&str]| words.iter().any(|word| name.contains(word));
    let has_word =
        |words: &[&str]| name.split(|c: char| !c.is_alphabetic()).any(|word| words.contains(&word));
    let is_coloured = || color_word(name).is_some();

    if class == Some(RECEPTACLE) || has(&["waste", "maintenance box", "maintenance tank", "resttoner"]) {
        SupplyKind::WasteToner
    } else if has(&MAINTENANCE_KITS) {
        SupplyKind::MaintenanceKit
    } else if has(&["staple", "heftklammer"]) {
        SupplyKind::Staples
    } else if has(&["fuser", "fusing", "fixier", "fusore"]) {
        SupplyKind::Fuser
    } else if has(&["transfer", "belt unit", "image belt"]) {
        SupplyKind::Transfer
    } else if has(&["developer"]) {
        SupplyKind::Other
    } else if has(&["drum", "imaging", "image unit", "photoconduct", "trommel"]) {
        SupplyKind::Drum
    } else if has(&["toner"]) {
        SupplyKind::Toner
    } else if has_word(&["ink", "tinte", "encre"]) || unit == TENTHS_OF_MILLILITERS && is_coloured() {
        SupplyKind::Ink
    } else if (unit == IMPRESSIONS || unit == TENTHS_OF_GRAMS) && is_coloured() {
        SupplyKind::Toner
    } else {
        SupplyKind::Other
    }
}

/// prtMarkerSuppliesSupplyUnit and prtMarkerCounterUnit as words.
pub(crate) fn unit_word(unit: i64) -> Option<&'static str> {
    Some(match unit {
        3 => "inches/10000",
        4 => "micrometers",
        5 => "characters",
        6 => "lines",
        7 => "impressions",
        8 => "sheets",
        9 => "dot-rows",
        11 => "hours",
        12 => "ounces/1000",
        13 => "grams/10",
        14 => "fluid-ounces/100",
        15 => "milliliters/10",
        16 => "feet",
        17 => "meters",
        18 => "items",
        PERCENT => "percent",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_snmp::{SnmpValue, VarBind};

    fn row(level: i64, max: i64, unit: i64) -> Supply {
        let mut answers = SnmpAnswers::default();
        for (root, n) in [(oids::SUPPLY_LEVEL, level), (oids::SUPPLY_MAX, max), (oids::SUPPLY_UNIT, unit)] {
            answers.insert(&VarBind { oid: oids::oid(root).child(&[1, 1]), value: SnmpValue::Integer(n) });
        }
        read(&answers, None).remove(0).0
    }

    #[test]
    fn negative_supply_level_codes_become_states_and_never_levels() {
        for (level, state) in [
            (-1, SupplyState::Unlimited),
            (-2, SupplyState::Unknown),
            (-3, SupplyState::Some),
            (-100, SupplyState::Empty),
            (-7, SupplyState::Unknown),
        ] {
            let supply = row(level, 100, 7);
            assert_eq!((supply.level, supply.percent, supply.state), (None, None, state), "{level}");
        }
        assert_eq!(row(50, -2, 7).max, None);
    }

    #[test]
    fn supply_percentage_needs_a_capacity_or_a_level_given_in_percent() {
        assert_eq!(row(4800, 15000, 7).percent, Some(32));
        assert_eq!(row(55, -2, 19).percent, Some(55));
        assert_eq!(row(55, -2, 7).percent, None);
        assert_eq!(row(55, 0, 7).percent, None);
        assert_eq!(row(150, 100, 19).percent, Some(100));
    }

    #[test]
    fn supply_level_far_above_the_capacity_is_unknown() {
        let oid = oids::oid(oids::SUPPLY_LEVEL).child(&[1, 1]);
        for (level, max, unit) in [(143_065, 100, 19), (255, 100, 19), (255, -2, 19), (9001, 6000, 7)] {
            let supply = row(level, max, unit);
            assert_eq!((supply.level, supply.percent, supply.state), (None, None, SupplyState::Unknown));

            let mut planned = row(50, max, unit);
            assert!(update_level(&mut planned, level, &oid).is_some());
            assert_eq!(planned, supply, "a planned read gives the same result");
        }

        assert_eq!(row(6300, 6000, 7).percent, Some(100));
        assert_eq!(row(143_065, -2, 7).level, Some(143_065));
    }

    #[test]
    fn matte_toner_and_ink_supply_types_are_classified_as_toner_and_ink() {
        let kinds = [34, 35, 36, 37].map(|code| kind(Some(code), Some(3), None, "X-1"));
        assert_eq!(kinds, [SupplyKind::Other, SupplyKind::Toner, SupplyKind::Ink, SupplyKind::Other]);
    }

    #[test]
    fn supply_is_empty_at_0_and_low_up_to_10_percent() {
        assert_eq!(row(0, 100, 19).state, SupplyState::Empty);
        assert_eq!(row(0, -2, 13).state, SupplyState::Empty);
        assert_eq!(row(1, 100, 19).state, SupplyState::Low);
        assert_eq!(row(10, 100, 19).state, SupplyState::Low);
        assert_eq!(row(11, 100, 19).state, SupplyState::Ok);
        assert_eq!(row(8000, -2, 13).state, SupplyState::Ok);
        let last_pages = row(39, 8000, 7);
        assert_eq!((last_pages.percent, last_pages.state), (Some(0), SupplyState::Low));
    }

    #[test]
    fn negative_supply_level_codes_sent_as_unsigned_values_are_recognized() {
        let mut answers = SnmpAnswers::default();
        let cells = [(oids::SUPPLY_LEVEL, u32::MAX - 2), (oids::SUPPLY_MAX, u32::MAX - 1)];
        for (root, n) in cells {
            answers.insert(&VarBind { oid: oids::oid(root).child(&[1, 1]), value: SnmpValue::Gauge32(n) });
        }

        let (supply, _) = read(&answers, None).remove(0);
        assert_eq!((supply.level, supply.max, supply.state), (None, None, SupplyState::Some));
    }

    #[test]
    fn supply_colour_is_taken_from_its_name_only_if_unambiguous() {
        assert_eq!(color_word("Matte Black Ink Tank"), Some("black"));
        assert_eq!(color_word("Cartuccia toner giallo, Phaser"), Some("yellow"));
        assert_eq!(color_word("Light Cyan Ink"), Some("light cyan"));
        assert_eq!(color_word("T54X6_Photo Magenta"), Some("light magenta"));
        assert_eq!(["Photo Black", "Light-Cyan"].map(color_word), [Some("black"), Some("cyan")]);
        assert_eq!(color_word("Blackbox"), None);
        assert_eq!(color_word("Cyan/Magenta/Yellow"), None);

        for (color, names) in [
            ("black", ["Toner czarny", "Картридж с черным тонером HP CE278A", "ブラックトナー"]),
            ("cyan", ["Toner błękitny", "Голубой тонер", "トナーカートリッジ シアン"]),
            ("magenta", ["Toner purpurowy", "Пурпурный тонер", "マゼンタトナー"]),
            ("yellow", ["Toner żółty", "Жёлтый тонер", "イエロートナー"]),
        ] {
            assert_eq!(names.map(color_word), [Some(color); 3], "{names:?}");
        }

        assert_eq!(color_word("Чернила"), None, "ink of any colour");
        assert_eq!(color_word("ライトシアン"), Some("light cyan"));
    }

    #[test]
    fn drums_of_one_name_take_the_toners_colours_only_if_each_toner_has_one_drum() {
        let drum_colors = |toners: &[&str], drums: &[&str]| {
            let part = |kind, name: &str| Supply {
                kind,
                name: name.into(),
                color: color_word(name).map(SharedStr::from),
                ..row(50, 100, 19)
            };
            let mut supplies: Vec<Supply> = toners.iter().map(|name| part(SupplyKind::Toner, name)).collect();
            supplies.extend(drums.iter().map(|name| part(SupplyKind::Drum, name)));

            color_drums_by_order(&mut supplies);
            let colors = supplies[toners.len()..].iter().map(|drum| drum.color.as_deref().unwrap_or("-"));
            colors.collect::<Vec<_>>().join(" ")
        };
        let toners = ["Yellow", "Magenta", "Cyan", "Black"];

        assert_eq!(drum_colors(&toners, &["Drum"; 4]), "yellow magenta cyan black");
        assert_eq!(drum_colors(&toners, &["Drum"; 3]), "- - -");
        assert_eq!(drum_colors(&toners, &["Drum R1", "Drum R2", "Drum R3", "Drum R4"]), "- - - -");
        assert_eq!(drum_colors(&["Black", "Black"], &["Drum"; 2]), "- -");
        assert_eq!(drum_colors(&["Black", "Cyan", "Toner"], &["Drum"; 3]), "- - -");
        assert_eq!(drum_colors(&["Black"], &["Drum"]), "-");
    }

    #[test]
    fn supply_kind_comes_from_its_name_if_the_type_is_unknown() {
        assert_eq!(kind(None, None, None, "Waste Toner Box"), SupplyKind::WasteToner);
        assert_eq!(kind(Some(1), None, None, "Belt Unit"), SupplyKind::Transfer);
        assert_eq!(kind(Some(3), Some(3), None, "TK-8527C"), SupplyKind::Toner);
        assert_eq!(kind(None, None, Some(7), "Cyan Cartridge"), SupplyKind::Toner);
        assert_eq!(kind(None, None, None, "Cyan Cartridge"), SupplyKind::Other);
        assert_eq!(kind(None, None, None, "Linkage"), SupplyKind::Other);
    }
}
