//! Vendor objects listed in a profile's header, and their interpretation.
//!
//! This module parses header lines and applies them to a device's answers, without I/O. It knows no vendor:
//! the lines are in `profiles/*.rhai` and in the profiles that operators put over those.
//!
//! A device family is one file. A read knows the header's OIDs before it starts, so it requests them along
//! with the standard objects, and they need no packets of their own. The script runs only where a rule is
//! needed.

mod table;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::oid::Oid;
use quire_proto::reading::{Counters, EXTRA_COUNTERS, ExtraCounter};

pub(crate) use self::table::MAX_TABLE_ROWS;
use self::table::{AnsweredTable, CounterTable, RowCondition, parse_names};
use super::oids;
use super::vendor::{Sourced, VendorOid};
use crate::read::answers::{SnmpAnswers, total};

/// The counters of docs/api.md, by the name that profile headers, scripts and JSON use for them.
pub(crate) const COUNTERS: [&str; 11] = [
    "total",
    "mono",
    "color",
    "prints",
    "copies",
    "faxes",
    "scans",
    "duplex",
    "large",
    "large_mono",
    "large_color",
];

/// Maximum number of alternatives in one list. The longest built-in list has 6.
const MAX_ALTERNATIVES: usize = 32;

/// Parts whose values are added; `true` marks one that may be absent.
type Sum<T> = Vec<(T, bool)>;

/// One alternative of a counter.
#[derive(Clone, Debug)]
enum CounterSource {
    Objects(Sum<Oid>),
    /// The rows of these names, in the table at this place.
    Named(usize, Sum<String>),
    /// The rows of these types.
    Typed(usize, Sum<i64>),
    /// All rows that meet these conditions.
    Matching(usize, Vec<RowCondition>),
}

/// The vendor objects of one device family.
#[derive(Clone, Debug, Default)]
pub(crate) struct FamilyObjects {
    /// sysObjectIDs below these are printers of the family, and nothing else.
    pub(crate) printers: Vec<VendorOid>,
    pub(crate) device_id: Vec<VendorOid>,
    pub(crate) model: Vec<VendorOid>,
    pub(crate) serial: Vec<VendorOid>,
    pub(crate) firmware: Vec<VendorOid>,
    pub(crate) name: Vec<VendorOid>,
    pub(crate) asset: Vec<VendorOid>,
    pub(crate) display: Vec<VendorOid>,
    counters: BTreeMap<&'static str, Vec<CounterSource>>,
    /// The extra counters that a recording of a real device has.
    confirmed: Vec<&'static str>,
    tables: Vec<CounterTable>,
    /// What the family's own total counts, where it is not impressions.
    pub(crate) total_unit: Option<String>,
    /// prtMarkerLifeCount of 0 is no count.
    pub(crate) zero_is_no_total: bool,
    /// prtMarkerLifeCount in impressions is the family's mono plus colour.
    pub(crate) life_count_is_sum: bool,
    /// The family's total is the one on the panel, so it takes precedence over prtMarkerLifeCount.
    pub(crate) total_is_billed: bool,
    /// A total in which a large page counts once, whatever the device is set to.
    single_count: Vec<CounterSource>,
    /// The SN of an IEEE 1284 id is the hexadecimal of the serial number.
    pub(crate) hex_serial: bool,
    /// sysObjectID below this ends in the ASCII of the model...
    pub(crate) object_id_name: Option<VendorOid>,
    /// ...unless it begins so: then it is the network card's.
    pub(crate) object_id_cards: Vec<String>,
}

/// `1.3.6.1.4.1.9` or `E.9`.
fn oid(word: &str) -> Result<Oid, String> {
    let bad = || format!("`{word}` is no object identifier: write 1.3.6.1... or E. for 1.3.6.1.4.1.");
    let full = word.strip_prefix("E.").map(|rest| format!("1.3.6.1.4.1.{rest}"));
    let oid: Oid = full.as_deref().unwrap_or(word).parse().map_err(|_| bad())?;
    if oid.arcs().len() > 2 { Ok(oid) } else { Err(bad()) }
}

fn alternatives<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let list: Vec<T> = text.split('|').map(|part| parse(part.trim())).collect::<Result<_, _>>()?;
    if list.len() > MAX_ALTERNATIVES {
        Err(format!("more than {MAX_ALTERNATIVES} alternatives"))
    } else {
        Ok(list)
    }
}

fn sum<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Sum<T>, String> {
    let term = |term: &str| {
        let (word, optional) = term.strip_suffix('?').map_or((term, false), |word| (word, true));
        Ok((parse(word.trim())?, optional))
    };
    text.split('+').map(|part| term(part.trim())).collect()
}

fn parse_number(word: &str) -> Result<i64, String> {
    word.parse().map_err(|_| format!("`{word}` is no number"))
}

/// The counters that a header can name: the usual ones, then the extra ones.
fn counter_names() -> impl Iterator<Item = &'static str> {
    COUNTERS.into_iter().chain(EXTRA_COUNTERS.map(|(name, _)| name))
}

fn counter(word: &str) -> Result<&'static str, String> {
    let all = || counter_names().collect::<Vec<_>>().join(", ");
    counter_names()
        .find(|known| *known == word)
        .ok_or_else(|| format!("`{word}` is no counter: there are {}", all()))
}

impl FamilyObjects {
    /// Parses one header line. Returns false if its key is not one that lists vendor objects.
    ///
    /// # Errors
    /// A description of what is wrong with the value, for the profile's author.
    pub(crate) fn parse_line(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let objects = || alternatives(value, |word| oid(word).map(VendorOid));
        let list = match key {
            "printers" => &mut self.printers,
            "device-id" => &mut self.device_id,
            "model" => &mut self.model,
            "serial" => &mut self.serial,
            "firmware" => &mut self.firmware,
            "name-from" => &mut self.name,
            "asset" => &mut self.asset,
            "display" => &mut self.display,
            _ => return self.parse_counter_line(key, value),
        };
        list.extend(objects()?);
        Ok(true)
    }

    fn parse_counter_line(&mut self, key: &str, value: &str) -> Result<bool, String> {
        if let Ok(name) = counter(key) {
            let ways = alternatives(value, |text| sum(text, oid).map(CounterSource::Objects))?;
            self.counters.entry(name).or_default().extend(ways);
            return Ok(true);
        }
        match key.split_once(' ').map_or((key, ""), |(key, of)| (key, of.trim())) {
            ("rows", of) => {
                let table = self.last_table()?;
                let ways = alternatives(value, |text| Ok(CounterSource::Named(table, parse_names(text)?)))?;
                self.counters.entry(counter(of)?).or_default().extend(ways);
            }
            ("types", of) => {
                let table = self.last_table()?;
                // Alternatives are divided by spaces; those around a `+` divide nothing.
                let value = value.replace(" + ", "+").split_whitespace().collect::<Vec<_>>().join("|");
                let ways =
                    alternatives(&value, |text| Ok(CounterSource::Typed(table, sum(text, parse_number)?)))?;
                self.counters.entry(counter(of)?).or_default().extend(ways);
            }
            ("sum", of) => {
                let table = self.last_table()?;
                let conditions = alternatives(value, |text| self.tables[table].parse_conditions(text))?;
                let ways = conditions.into_iter().map(|all| CounterSource::Matching(table, all));
                match of {
                    "single-count" => self.single_count.extend(ways),
                    _ => self.counters.entry(counter(of)?).or_default().extend(ways),
                }
            }
            ("single-count", "") => {
                let ways = alternatives(value, |text| sum(text, oid).map(CounterSource::Objects))?;
                self.single_count.extend(ways);
            }
            ("column", name) => {
                let table = self.last_table()?;
                self.tables[table].add_key(name, value)?;
            }
            ("table", "") => self.tables.push(CounterTable::parse(value)?),
            ("confirmed", "") => self.confirmed.extend(alternatives(value, counter)?),
            ("total-unit", "") => self.total_unit = Some(value.to_owned()),
            ("quirk", "") => self.parse_quirk(value)?,
            ("object-id-name", "") => {
                let (root, cards) = value.split_once(" not ").unwrap_or((value, ""));
                self.object_id_name = Some(VendorOid(oid(root.trim())?));
                self.object_id_cards = cards.split_whitespace().map(str::to_owned).collect();
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn parse_quirk(&mut self, value: &str) -> Result<(), String> {
        match value {
            "zero-is-no-total" => self.zero_is_no_total = true,
            "total-is-billed" => self.total_is_billed = true,
            "hex-serial" => self.hex_serial = true,
            "life-count-is-sum" => self.life_count_is_sum = true,
            _ => {
                let known = "zero-is-no-total, total-is-billed, hex-serial and life-count-is-sum";
                return Err(format!("`{value}` is no quirk: there are {known}"));
            }
        }
        Ok(())
    }

    /// The place of the table that a line is about: the one that was named last.
    fn last_table(&self) -> Result<usize, String> {
        self.tables.len().checked_sub(1).ok_or_else(|| "a `table` line must come first".to_owned())
    }

    /// Every single instance that a read of this family asks for.
    pub(crate) fn instances(&self) -> Vec<Oid> {
        let texts = [
            &self.device_id,
            &self.model,
            &self.serial,
            &self.firmware,
            &self.name,
            &self.asset,
            &self.display,
        ];
        let texts = texts.into_iter().flatten().map(|entry| &entry.0);
        let ways = counter_names().filter_map(|name| self.counters.get(name)).flatten();
        let sums = ways.chain(&self.single_count).filter_map(|way| match way {
            CounterSource::Objects(sum) => Some(sum),
            CounterSource::Named(..) | CounterSource::Typed(..) | CounterSource::Matching(..) => None,
        });
        let guards = self.tables.iter().flat_map(CounterTable::guards);
        distinct(texts.chain(sums.flatten().map(|(oid, _)| oid)).chain(guards))
    }

    /// The columns that must be walked because their rows differ by model, once `instances` were requested.
    pub(crate) fn wanted_columns(&self, answers: &SnmpAnswers) -> Vec<Oid> {
        distinct(self.tables.iter().filter(|table| table.is_wanted(answers)).flat_map(CounterTable::columns))
    }

    /// The totals in which a large page counts once, best first.
    pub(crate) fn single_counts(&self, answers: &SnmpAnswers) -> Vec<Sourced<u64>> {
        if self.single_count.is_empty() {
            return Vec::new();
        }

        let tables: Vec<_> = self.tables.iter().map(|table| AnsweredTable::new(table, answers)).collect();
        self.single_count.iter().filter_map(|way| find(std::slice::from_ref(way), &tables, answers)).collect()
    }

    pub(crate) fn has_total(&self) -> bool {
        self.counters.contains_key("total")
    }

    /// The counters that the objects give, their sources by field name, and the extra counters.
    pub(crate) fn read(
        &self,
        answers: &SnmpAnswers,
    ) -> (Counters, BTreeMap<String, String>, Vec<ExtraCounter>) {
        let tables: Vec<_> = self.tables.iter().map(|table| AnsweredTable::new(table, answers)).collect();
        let found =
            self.counters.iter().filter_map(|(field, ways)| Some((*field, find(ways, &tables, answers)?)));
        let mut found: BTreeMap<&str, Sourced<u64>> = found.collect();
        if self.total_is_billed && !found.contains_key("total") {
            // A table may list only the counters that users are shown, and the panel's total exists all the same.
            let total = self.counters.get("total").and_then(|ways| find(ways, &[], answers));
            found.extend(total.map(|total| ("total", total)));
        }
        if self.life_count_is_sum {
            self.drop_partial_colors(&mut found, &tables, answers);
        }
        reconcile_large(&mut found);
        let extra = |(name, _): (&'static str, &str)| {
            let (value, source) = found.remove(name)?;
            Some(ExtraCounter {
                name: name.to_owned(),
                value,
                source,
                confirmed: self.confirmed.contains(&name),
            })
        };
        let extras: Vec<ExtraCounter> = EXTRA_COUNTERS.into_iter().filter_map(extra).collect();
        let mut counters = Counters::default();
        let mut sources = BTreeMap::new();
        for (field, (value, source)) in found {
            if let Some(slot) = counter_mut(&mut counters, field) {
                *slot = Some(value);
                sources.insert(format!("counters.{field}"), source);
            }
        }
        if counters.total.is_some() {
            counters.unit.clone_from(&self.total_unit);
        }
        (counters, sources, extras)
    }

    /// Removes a mono or colour count that lacks an optional named row, unless the two add up to the total. The
    /// device may count such pages, large ones for example, without listing the row.
    fn drop_partial_colors(
        &self,
        found: &mut BTreeMap<&str, Sourced<u64>>,
        tables: &[AnsweredTable<'_>],
        answers: &SnmpAnswers,
    ) {
        let count = |field: &str| found.get(field).map(|(value, _)| *value);
        let life_count = || total(answers.first(oids::PRT_LIFE_COUNT)?.1);
        let both = count("mono").unwrap_or(0).checked_add(count("color").unwrap_or(0));
        if count("total").or_else(life_count) == both {
            return;
        }
        for field in ["mono", "color"] {
            let mut ways = self.counters.get(field).into_iter().flatten();
            let used = ways.find(|way| find(std::slice::from_ref(way), tables, answers).is_some());
            if let Some(CounterSource::Named(at, sum)) = used
                && sum.iter().any(|(name, _)| tables[*at].named(name).is_none())
            {
                found.remove(field);
            }
        }
    }
}

pub(super) fn distinct<'a>(oids: impl Iterator<Item = &'a Oid>) -> Vec<Oid> {
    let mut seen = BTreeSet::new();
    oids.filter(|oid| seen.insert(*oid)).cloned().collect()
}

/// The first alternative that gives a counter. Objects listed after a table count only if the device lacks that
/// table: if it is there without such a row, there is nothing to count.
fn find(ways: &[CounterSource], tables: &[AnsweredTable<'_>], answers: &SnmpAnswers) -> Option<Sourced<u64>> {
    let mut has_table = false;
    ways.iter().find_map(|way| {
        let mut present = |at: &usize| {
            let table = tables.get(*at).filter(|table| table.is_present());
            has_table |= table.is_some();
            table
        };
        match way {
            CounterSource::Named(at, sum) => {
                let table = present(at)?;
                sum_of_parts(answers, sum.iter().map(|(name, may)| (table.named(name), *may)))
            }
            CounterSource::Typed(at, sum) => {
                let table = present(at)?;
                sum_of_parts(answers, sum.iter().map(|(kind, may)| (table.typed(*kind), *may)))
            }
            CounterSource::Matching(at, conditions) => sum_of_rows(present(at)?, conditions, answers),
            CounterSource::Objects(_) if has_table => None,
            CounterSource::Objects(sum) => {
                sum_of_parts(answers, sum.iter().map(|(oid, may)| (Some(oid.clone()), *may)))
            }
        }
    })
}

/// The sum of the matching rows, less the same rows of the table's `minus` column.
fn sum_of_rows(
    table: &AnsweredTable<'_>,
    conditions: &[RowCondition],
    answers: &SnmpAnswers,
) -> Option<Sourced<u64>> {
    let add_up = |cells: Vec<Oid>| sum_of_parts(answers, cells.into_iter().map(|cell| (Some(cell), false)));
    let cells = table.matching(conditions);
    let subtracted = table.subtracted(&cells);
    if subtracted.is_empty() {
        return add_up(cells);
    }

    let (whole, whole_source) = add_up(cells)?;
    let (part, part_source) = add_up(subtracted)?;
    Some((whole.checked_sub(part)?, format!("{whole_source}-{}", part_source.replace('+', "-"))))
}

/// Adds up `large` from its two parts where it has no source of its own. Removes the parts if both are 0 beside
/// large pages: some models have these objects and never count in them.
fn reconcile_large(found: &mut BTreeMap<&str, Sourced<u64>>) {
    let (Some(mono), Some(color)) = (found.get("large_mono"), found.get("large_color")) else { return };
    let Some(both) = mono.0.checked_add(color.0) else { return };
    let source = format!("{}+{}", mono.1, color.1);
    let (large, _) = found.entry("large").or_insert((both, source));
    if both == 0 && *large > 0 {
        found.remove("large_mono");
        found.remove("large_color");
    }
}

/// The field that holds the counter of this name.
pub(crate) fn counter_mut<'a>(counters: &'a mut Counters, name: &str) -> Option<&'a mut Option<u64>> {
    match name {
        "total" => Some(&mut counters.total),
        "mono" => Some(&mut counters.mono),
        "color" => Some(&mut counters.color),
        "prints" => Some(&mut counters.prints),
        "copies" => Some(&mut counters.copies),
        "faxes" => Some(&mut counters.faxes),
        "scans" => Some(&mut counters.scans),
        "duplex" => Some(&mut counters.duplex),
        "large" => Some(&mut counters.large),
        "large_mono" => Some(&mut counters.large_mono),
        "large_color" => Some(&mut counters.large_color),
        _ => None,
    }
}

/// The sum, if every required part is present.
fn sum_of_parts(
    answers: &SnmpAnswers,
    parts: impl IntoIterator<Item = (Option<Oid>, bool)>,
) -> Option<Sourced<u64>> {
    let mut value = 0u64;
    let mut sources = Vec::new();
    for (oid, optional) in parts {
        let part = oid.and_then(|oid| Some((answers.get(&oid).and_then(total)?, oid.to_string())));
        match part {
            Some((part, source)) => {
                value = value.checked_add(part)?;
                sources.push(source);
            }
            None if optional => {}
            None => return None,
        }
    }
    (!sources.is_empty()).then(|| (value, sources.join("+")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_snmp::{SnmpValue, VarBind};

    fn family(lines: &[(&str, &str)]) -> FamilyObjects {
        let mut family = FamilyObjects::default();
        for (key, value) in lines {
            assert_eq!(family.parse_line(key, value), Ok(true), "{key}");
        }
        family
    }

    fn answered(values: &[(&str, u32)]) -> SnmpAnswers {
        let mut answers = SnmpAnswers::default();
        for (oid, value) in values {
            answers.insert(&VarBind { oid: oid.parse().unwrap(), value: SnmpValue::Counter32(*value) });
        }
        answers
    }

    #[test]
    fn the_first_whole_alternative_counts() {
        let family = family(&[("mono", "E.9.1.1 + E.9.1.2 | E.9.1.3 + E.9.1.4?"), ("total-unit", "labels")]);
        let read = |values: &[(&str, u32)]| family.read(&answered(values));
        let (counters, sources, _) = read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.3", 7)]);
        assert_eq!((counters.mono, counters.unit), (Some(7), None));
        assert_eq!(sources["counters.mono"], "1.3.6.1.4.1.9.1.3");
        let (counters, ..) = read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.2", 1)]);
        assert_eq!(counters.mono, Some(6));
        assert!(read(&[("1.3.6.1.4.1.9.1.4", 5)]).0.is_empty(), "half a sum is none");
    }

    #[test]
    fn rows_count_by_their_type_where_the_unit_is_right() {
        let family = family(&[
            ("table", "types E.9.2 values E.9.4 units E.9.3 4"),
            ("types mono", "3"),
            ("types scans", "7? + 8? + 9?"),
            ("types copies", "5 + 6 8"),
            ("types color", "4"),
            ("color", "E.9.9.0"),
        ]);
        let read = |rows: &[(u32, u32, u32)]| {
            let cell = |column: u32, row: usize| format!("1.3.6.1.4.1.9.{column}.1.{}", row + 1);
            let cells = rows.iter().enumerate().flat_map(|(row, (kind, unit, value))| {
                [(cell(2, row), *kind), (cell(3, row), *unit), (cell(4, row), *value)]
            });
            let cells: Vec<(String, u32)> = cells.chain([("1.3.6.1.4.1.9.9.0".to_owned(), 1)]).collect();
            let cells: Vec<(&str, u32)> = cells.iter().map(|(oid, value)| (oid.as_str(), *value)).collect();
            family.read(&answered(&cells))
        };
        // Sheets (5) stand before sides (4).
        let (counters, sources, _) =
            read(&[(3, 5, 10), (3, 4, 19), (7, 4, 2), (9, 4, 3), (5, 4, 1), (8, 5, 1)]);
        assert_eq!((counters.mono, counters.scans, counters.copies), (Some(19), Some(5), None));
        assert_eq!(sources["counters.scans"], "1.3.6.1.4.1.9.4.1.3+1.3.6.1.4.1.9.4.1.4");
        assert_eq!(counters.color, None, "a device with the table says there what it counts");
        assert_eq!(read(&[]).0.color, Some(1));
        assert_eq!(read(&[(8, 4, 6)]).0.copies, Some(6));
    }

    #[test]
    fn each_table_has_rows_of_its_own() {
        let lines = [
            ("table", "types E.9.1 values E.9.2"),
            ("types prints", "1"),
            ("table", "types E.9.3 values E.9.4"),
            ("types scans", "1"),
        ];
        let family = family(&lines);
        let cells = [("1.1", 1), ("2.1", 50), ("3.1", 1), ("4.1", 60)];
        let cells = cells.map(|(cell, value)| (format!("1.3.6.1.4.1.9.{cell}"), value));
        let (counters, ..) = family.read(&answered(&cells.each_ref().map(|(oid, value)| (&**oid, *value))));
        assert_eq!((counters.prints, counters.scans), (Some(50), Some(60)));
        assert_eq!(family.wanted_columns(&SnmpAnswers::default()).len(), 4);
    }

    #[test]
    fn no_sum_is_taken_of_a_table_that_may_go_on() {
        let family = family(&[("table", "types E.9.1 values E.9.2"), ("sum total", "all")]);
        let total = |rows: u16| {
            let cells: Vec<String> = (1..=rows).map(|row| format!("1.3.6.1.4.1.9.2.{row}")).collect();
            family.read(&answered(&cells.iter().map(|cell| (&**cell, 1)).collect::<Vec<_>>())).0.total
        };
        assert_eq!(total(MAX_TABLE_ROWS - 1), Some(u64::from(MAX_TABLE_ROWS) - 1));
        assert_eq!(total(MAX_TABLE_ROWS), None);
    }

    #[test]
    fn a_guarded_table_is_walked_only_where_it_is_needed() {
        let family = family(&[("table", "types E.9.1 values E.9.2 if E.9.7.0 unless E.9.8.0")]);
        let (needed, better) = (("1.3.6.1.4.1.9.7.0", 1), ("1.3.6.1.4.1.9.8.0", 1));
        let walked = |values: &[(&str, u32)]| family.wanted_columns(&answered(values)).len();
        assert_eq!([walked(&[]), walked(&[needed]), walked(&[needed, better])], [0, 2, 0]);
        assert_eq!(family.instances().len(), 2);
    }

    #[test]
    fn lines_say_what_is_wrong_with_them() {
        let mut family = FamilyObjects::default();
        assert_eq!(family.parse_line("colour", "red"), Ok(false));
        for (key, value) in [
            ("model", "E.x"),
            ("total", "1.3"),
            ("rows total", "Total 1"),
            ("table", "names E.1.2"),
            ("table", "values E.1.2"),
            ("table", "values E.1.2 types E.1.3 units E.1.4"),
            ("table", "values E.1.2 kinds E.1.3"),
            ("quirk", "odd"),
        ] {
            assert!(family.parse_line(key, value).is_err(), "{key}: {value}");
        }
        family.parse_line("table", "names E.1.2.3 values E.1.2.4").unwrap();
        assert!(family.parse_line("rows pages", "x").is_err());
        assert!(family.parse_line("types total", "1 + x").is_err());
        for (key, value) in [
            ("rows total", r#""A" + B"#),
            ("rows total", r#""A" "B""#),
            ("rows total", r#""A"#),
            ("sum total", "type 1"),
            ("sum total", "size 1"),
            ("sum total", "index 1.x"),
            ("sum total", "name"),
            ("sum pages", "all"),
            ("column index", "E.1.2.5"),
            ("column", "E.1.2.5"),
        ] {
            assert!(family.parse_line(key, value).is_err(), "{key}: {value}");
        }
        assert_eq!(family.parse_line("rows total", "Total 1 | All"), Ok(true));
        assert_eq!(family.wanted_columns(&SnmpAnswers::default()).len(), 2);
    }
}
