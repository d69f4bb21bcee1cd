//! Vendor objects listed in a profile's header, and their interpretation.
//!
//! This module parses header lines and applies them to a device's answers, without I/O. It knows no vendor:
//! the lines are in `profiles/*.rhai` and in the profiles with which operators override those.
//!
//! A device family is one file. A read knows the header's OIDs before it starts, so it requests them along
//! with the standard objects, and they need no packets of their own. The script runs only where a rule is
//! needed.

mod table;

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::oid::Oid;
use quire_proto::reading::{AlternativeValue, CounterField, Counters, EXTRA_COUNTERS, ExtraCounter};

pub(crate) use self::table::MAX_TABLE_ROWS;
use self::table::{AnsweredTable, CounterTable, RowCondition, parse_names};
use super::checked_split::SplitCheck;
use super::oids;
use super::vendor::{Sourced, VendorOid};
use crate::read::answers::{SnmpAnswers, total};

/// Maximum number of alternatives in one list. The longest built-in list has 6.
const MAX_ALTERNATIVES: usize = 32;

/// One term of a sum in a header line.
#[derive(Clone, Debug)]
struct Term<T> {
    /// An OID, or the name or type of a table row.
    operand: T,
    /// The device may lack it. Written as a trailing `?`.
    optional: bool,
}

type Sum<T> = Vec<Term<T>>;

/// One alternative of a counter. `table` is an index into `FamilyObjects::tables`.
#[derive(Clone, Debug)]
enum CounterSource {
    Objects(Sum<Oid>),
    /// The rows with these names.
    Named {
        table: usize,
        sum: Sum<String>,
    },
    /// The rows of these types.
    Typed {
        table: usize,
        sum: Sum<i64>,
    },
    /// All rows that meet these conditions.
    Matching {
        table: usize,
        conditions: Vec<RowCondition>,
    },
}

/// The counters that a family's objects give on one device.
pub(crate) struct FamilyCounters {
    pub(crate) counters: Counters,
    /// The source of each counter, keyed as in `Reading::sources`.
    pub(crate) sources: BTreeMap<String, String>,
    pub(crate) extras: Vec<ExtraCounter>,
    /// Mono and colour, if they wait for the family's `split_check`.
    pub(crate) unchecked: Vec<AlternativeValue>,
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
    /// For a counter, the table and the rows of its kind. A sum that leaves one of them out is not used.
    parts: BTreeMap<&'static str, (usize, Vec<RowCondition>)>,
    /// The extra counters that a recording of a real device confirms.
    confirmed: Vec<&'static str>,
    tables: Vec<CounterTable>,
    /// The unit of the family's own total, if it is not impressions.
    pub(crate) total_unit: Option<String>,
    /// A prtMarkerLifeCount of 0 means that the device does not count.
    pub(crate) zero_is_no_total: bool,
    /// prtMarkerLifeCount in impressions is the family's mono plus colour.
    pub(crate) life_count_is_sum: bool,
    /// The family's total is the one on the panel, so it takes precedence over prtMarkerLifeCount.
    pub(crate) total_is_billed: bool,
    /// Mono and colour count only while they add up to the total.
    pub(crate) split_check: Option<SplitCheck>,
    /// A total in which a large page counts once, whatever the device is set to.
    single_count: Vec<CounterSource>,
    /// The SN of an IEEE 1284 id is the serial number in hexadecimal.
    pub(crate) hex_serial: bool,
    /// A sysObjectID below this ends in the model's name, in ASCII.
    pub(crate) object_id_name: Option<VendorOid>,
    /// Prefixes of such names that are those of network cards, not models.
    pub(crate) object_id_cards: Vec<String>,
}

/// Parses `1.3.6.1.4.1.9` or its short form `E.9`.
fn parse_oid(word: &str) -> Result<Oid, String> {
    let error = || format!("`{word}` is not an object identifier: write 1.3.6.1... or E. for 1.3.6.1.4.1.");
    let expanded = word.strip_prefix("E.").map(|rest| format!("1.3.6.1.4.1.{rest}"));
    let oid: Oid = expanded.as_deref().unwrap_or(word).parse().map_err(|_| error())?;
    if oid.arcs().len() > 2 { Ok(oid) } else { Err(error()) }
}

/// Parses `a | b | c`.
fn parse_alternatives<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Vec<T>, String> {
    let list: Vec<T> = text.split('|').map(|part| parse(part.trim())).collect::<Result<_, _>>()?;
    if list.len() > MAX_ALTERNATIVES {
        Err(format!("more than {MAX_ALTERNATIVES} alternatives"))
    } else {
        Ok(list)
    }
}

/// Parses `a + b + c?`.
fn parse_sum<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Sum<T>, String> {
    let parse_term = |term: &str| -> Result<Term<T>, String> {
        let (word, optional) = term.strip_suffix('?').map_or((term, false), |word| (word, true));
        Ok(Term { operand: parse(word.trim())?, optional })
    };
    text.split('+').map(|part| parse_term(part.trim())).collect()
}

/// Parses alternatives that are each a sum of OIDs.
fn parse_object_sums(text: &str) -> Result<Vec<CounterSource>, String> {
    parse_alternatives(text, |sum| parse_sum(sum, parse_oid).map(CounterSource::Objects))
}

fn parse_number(word: &str) -> Result<i64, String> {
    word.parse().map_err(|_| format!("`{word}` is not a number"))
}

/// The counters that a header can name: the usual ones, then the extra ones.
fn counter_names() -> impl Iterator<Item = &'static str> {
    CounterField::NAMES.into_iter().chain(EXTRA_COUNTERS.map(|(name, _)| name))
}

fn parse_counter_name(word: &str) -> Result<&'static str, String> {
    let all = || counter_names().collect::<Vec<_>>().join(", ");
    counter_names()
        .find(|known| *known == word)
        .ok_or_else(|| format!("`{word}` is not a counter: there are {}", all()))
}

impl FamilyObjects {
    /// Whether it names objects for the counter with this short name.
    pub(crate) fn names_counter(&self, name: &str) -> bool {
        self.counters.contains_key(name)
    }

    /// Parses one header line. Returns false if its key is not one that lists vendor objects.
    ///
    /// # Errors
    /// A description of what is wrong with the value, for the profile's author.
    pub(crate) fn parse_line(&mut self, key: &str, value: &str) -> Result<bool, String> {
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
        list.extend(parse_alternatives(value, |word| parse_oid(word).map(VendorOid))?);
        Ok(true)
    }

    fn parse_counter_line(&mut self, key: &str, value: &str) -> Result<bool, String> {
        if let Ok(name) = parse_counter_name(key) {
            let alternatives = parse_object_sums(value)?;
            self.counters.entry(name).or_default().extend(alternatives);
            return Ok(true);
        }

        match key.split_once(' ').map_or((key, ""), |(keyword, name)| (keyword, name.trim())) {
            ("rows", name) => {
                let table = self.last_table()?;
                let alternatives = parse_alternatives(value, |text| {
                    Ok(CounterSource::Named { table, sum: parse_names(text)? })
                })?;
                self.counters.entry(parse_counter_name(name)?).or_default().extend(alternatives);
            }
            ("types", name) => {
                let table = self.last_table()?;
                // Spaces separate the alternatives, except around a `+`.
                let value = value.replace(" + ", "+").split_whitespace().collect::<Vec<_>>().join("|");
                let alternatives = parse_alternatives(&value, |text| {
                    Ok(CounterSource::Typed { table, sum: parse_sum(text, parse_number)? })
                })?;
                self.counters.entry(parse_counter_name(name)?).or_default().extend(alternatives);
            }
            ("sum", name) => {
                let table = self.last_table()?;
                let parsed = parse_alternatives(value, |text| self.tables[table].parse_conditions(text))?;
                let alternatives =
                    parsed.into_iter().map(|conditions| CounterSource::Matching { table, conditions });
                match name {
                    "single-count" => self.single_count.extend(alternatives),
                    _ => self.counters.entry(parse_counter_name(name)?).or_default().extend(alternatives),
                }
            }
            ("parts", name) => {
                let table = self.last_table()?;
                let conditions = self.tables[table].parse_conditions(value)?;
                self.parts.insert(parse_counter_name(name)?, (table, conditions));
            }
            ("single-count", "") => self.single_count.extend(parse_object_sums(value)?),
            ("column", name) => {
                let table = self.last_table()?;
                self.tables[table].add_key(name, value)?;
            }
            ("table", "") => self.tables.push(CounterTable::parse(value)?),
            ("confirmed", "") => self.confirmed.extend(parse_alternatives(value, parse_counter_name)?),
            ("total-unit", "") => self.total_unit = Some(value.to_owned()),
            ("check-split", "") => self.split_check = Some(SplitCheck::parse(value)?),
            ("quirk", "") => self.parse_quirk(value)?,
            ("object-id-name", "") => {
                let (root, cards) = value.split_once(" not ").unwrap_or((value, ""));
                self.object_id_name = Some(VendorOid(parse_oid(root.trim())?));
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
                return Err(format!("`{value}` is not a quirk: there are {known}"));
            }
        }
        Ok(())
    }

    /// The index of the table that a line refers to, which is the one declared last.
    fn last_table(&self) -> Result<usize, String> {
        self.tables.len().checked_sub(1).ok_or_else(|| "a `table` line must come first".to_owned())
    }

    /// The instances that a read of this family requests with GET.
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

        let alternatives = counter_names().filter_map(|name| self.counters.get(name)).flatten();
        let sums = alternatives.chain(&self.single_count).filter_map(|alternative| match alternative {
            CounterSource::Objects(sum) => Some(sum),
            CounterSource::Named { .. } | CounterSource::Typed { .. } | CounterSource::Matching { .. } => {
                None
            }
        });
        let counters = sums.flatten().map(|term| &term.operand);

        let guards = self.tables.iter().flat_map(CounterTable::guards);
        distinct(texts.chain(counters).chain(guards))
    }

    /// The columns that must be walked because their rows differ by model. Call it after `instances` were requested.
    pub(crate) fn wanted_columns(&self, answers: &SnmpAnswers) -> Vec<Oid> {
        distinct(self.tables.iter().filter(|table| table.is_wanted(answers)).flat_map(CounterTable::columns))
    }

    /// The totals in which a large page counts once, best first.
    pub(crate) fn single_counts(&self, answers: &SnmpAnswers) -> Vec<Sourced<u64>> {
        if self.single_count.is_empty() {
            return Vec::new();
        }

        let tables: Vec<_> = self.tables.iter().map(|table| AnsweredTable::new(table, answers)).collect();
        self.single_count
            .iter()
            .filter_map(|alternative| first_count(std::slice::from_ref(alternative), &tables, answers))
            .collect()
    }

    pub(crate) fn has_total(&self) -> bool {
        self.counters.contains_key("total")
    }

    pub(crate) fn read(&self, answers: &SnmpAnswers) -> FamilyCounters {
        let mut found = self.find_counts(answers);

        let mut extras = Vec::new();
        for (name, _) in EXTRA_COUNTERS {
            if let Some((value, source)) = found.remove(name) {
                let confirmed = self.confirmed.contains(&name);
                extras.push(ExtraCounter { name: name.to_owned(), value, source, confirmed });
            }
        }

        let mut unchecked = Vec::new();
        if let Some(check) = &self.split_check {
            for field in [CounterField::Mono, CounterField::Color] {
                unchecked.extend(
                    found.remove(field.name()).map(|(value, source)| check.unchecked(field, value, source)),
                );
            }
        }

        let mut counters = Counters::default();
        let mut sources = BTreeMap::new();
        for (field, (value, source)) in found {
            if let Some(slot) = counters.named_mut(field) {
                *slot = Some(value);
                sources.insert(format!("counters.{field}"), source);
            }
        }
        if counters.total.is_some() {
            counters.unit.clone_from(&self.total_unit);
        }

        FamilyCounters { counters, sources, extras, unchecked }
    }

    /// The value of every usual and extra counter that the device has, by name.
    fn find_counts(&self, answers: &SnmpAnswers) -> BTreeMap<&'static str, Sourced<u64>> {
        let tables: Vec<_> = self.tables.iter().map(|table| AnsweredTable::new(table, answers)).collect();
        let mut found: BTreeMap<&'static str, Sourced<u64>> = self
            .counters
            .iter()
            .filter_map(|(name, alternatives)| {
                Some((*name, self.whole_count(name, alternatives, &tables, answers)?))
            })
            .collect();

        if self.total_is_billed && !found.contains_key("total") {
            // A table may list only the counters that users are shown, while the panel's total still exists.
            let total =
                self.counters.get("total").and_then(|alternatives| first_count(alternatives, &[], answers));
            found.extend(total.map(|total| ("total", total)));
        }

        if self.life_count_is_sum {
            self.drop_partial_colors(&mut found, &tables, answers);
        }
        reconcile_large(&mut found);
        found
    }

    /// Like [`first_count`], but passes over each sum of rows that leaves out one of the counter's `parts`.
    fn whole_count(
        &self,
        name: &str,
        alternatives: &[CounterSource],
        tables: &[AnsweredTable<'_>],
        answers: &SnmpAnswers,
    ) -> Option<Sourced<u64>> {
        let Some((table, parts)) = self.parts.get(name) else {
            return first_count(alternatives, tables, answers);
        };

        let is_whole = |alternative: &&CounterSource| {
            let is_sum_of_rows = match alternative {
                CounterSource::Named { sum, .. } => sum.len() > 1,
                CounterSource::Matching { .. } => true,
                CounterSource::Objects(_) | CounterSource::Typed { .. } => false,
            };
            let count = first_count(std::slice::from_ref(*alternative), tables, answers);
            !is_sum_of_rows || count.is_none_or(|(sum, _)| !tables[*table].counts_more_than(parts, sum))
        };
        let whole: Vec<CounterSource> = alternatives.iter().filter(is_whole).cloned().collect();
        first_count(&whole, tables, answers)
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
            let mut alternatives = self.counters.get(field).into_iter().flatten();
            let used = alternatives.find(|alternative| {
                first_count(std::slice::from_ref(alternative), tables, answers).is_some()
            });
            if let Some(CounterSource::Named { table, sum }) = used
                && sum.iter().any(|term| tables[*table].named(&term.operand).is_none())
            {
                found.remove(field);
            }
        }
    }
}

/// The OIDs in their order, without duplicates.
pub(super) fn distinct<'a>(oids: impl Iterator<Item = &'a Oid>) -> Vec<Oid> {
    let mut seen = BTreeSet::new();
    oids.filter(|oid| seen.insert(*oid)).cloned().collect()
}

/// The count of the first alternative that gives one. Objects listed after a table are used only if the device
/// lacks that table: if it has the table without such a row, there is nothing to count.
fn first_count(
    alternatives: &[CounterSource],
    tables: &[AnsweredTable<'_>],
    answers: &SnmpAnswers,
) -> Option<Sourced<u64>> {
    let mut has_table = false;
    alternatives.iter().find_map(|alternative| {
        let mut present_table = |index: &usize| {
            let table = tables.get(*index).filter(|table| table.is_present());
            has_table |= table.is_some();
            table
        };

        match alternative {
            CounterSource::Named { table, sum } => {
                let table = present_table(table)?;
                sum_of_parts(answers, sum.iter().map(|term| (table.named(&term.operand), term.optional)))
            }
            CounterSource::Typed { table, sum } => {
                let table = present_table(table)?;
                sum_of_parts(answers, sum.iter().map(|term| (table.typed(term.operand), term.optional)))
            }
            CounterSource::Matching { table, conditions } => {
                sum_of_rows(present_table(table)?, conditions, answers)
            }
            CounterSource::Objects(_) if has_table => None,
            CounterSource::Objects(sum) => {
                sum_of_parts(answers, sum.iter().map(|term| (Some(term.operand.clone()), term.optional)))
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

/// Adds up `large` from its two parts if it has no source of its own. Removes the parts if both are 0 although
/// there are large pages: some models have these objects but never increment them.
fn reconcile_large(found: &mut BTreeMap<&str, Sourced<u64>>) {
    let Some((mono, mono_source)) = found.get("large_mono") else { return };
    let Some((color, color_source)) = found.get("large_color") else { return };
    let Some(both) = mono.checked_add(*color) else { return };

    let source = format!("{mono_source}+{color_source}");
    let (large, _) = found.entry("large").or_insert((both, source));
    if both == 0 && *large > 0 {
        found.remove("large_mono");
        found.remove("large_color");
    }
}

/// The sum, if every required part is present. A part is its OID, if it has one, and whether it is optional.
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

    fn answers_of(values: &[(&str, u32)]) -> SnmpAnswers {
        let mut answers = SnmpAnswers::default();
        for (oid, value) in values {
            answers.insert(&VarBind { oid: oid.parse().unwrap(), value: SnmpValue::Counter32(*value) });
        }
        answers
    }

    #[test]
    fn profile_counter_comes_from_the_first_alternative_whose_oids_all_answer() {
        let family = family(&[("mono", "E.9.1.1 + E.9.1.2 | E.9.1.3 + E.9.1.4?"), ("total-unit", "labels")]);
        let read = |values: &[(&str, u32)]| family.read(&answers_of(values));

        let FamilyCounters { counters, sources, .. } =
            read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.3", 7)]);
        assert_eq!((counters.mono, counters.unit), (Some(7), None));
        assert_eq!(sources["counters.mono"], "1.3.6.1.4.1.9.1.3");

        let counters = read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.2", 1)]).counters;
        assert_eq!(counters.mono, Some(6));

        assert!(read(&[("1.3.6.1.4.1.9.1.4", 5)]).counters.is_empty(), "an incomplete sum gives no count");
    }

    #[test]
    fn vendor_counter_table_rows_are_selected_by_type_and_counting_unit() {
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
            family.read(&answers_of(&cells))
        };

        // The row in sheets (unit 5) comes before the row in sides (unit 4).
        let FamilyCounters { counters, sources, .. } =
            read(&[(3, 5, 10), (3, 4, 19), (7, 4, 2), (9, 4, 3), (5, 4, 1), (8, 5, 1)]);
        assert_eq!((counters.mono, counters.scans, counters.copies), (Some(19), Some(5), None));
        assert_eq!(sources["counters.scans"], "1.3.6.1.4.1.9.4.1.3+1.3.6.1.4.1.9.4.1.4");
        assert_eq!(counters.color, None, "the object is ignored on a device that has the table");

        assert_eq!(read(&[]).counters.color, Some(1));
        assert_eq!(read(&[(8, 4, 6)]).counters.copies, Some(6));
    }

    #[test]
    fn profile_header_types_line_refers_to_the_table_declared_last() {
        let lines = [
            ("table", "types E.9.1 values E.9.2"),
            ("types prints", "1"),
            ("table", "types E.9.3 values E.9.4"),
            ("types scans", "1"),
        ];
        let family = family(&lines);
        let cells = [("1.1", 1), ("2.1", 50), ("3.1", 1), ("4.1", 60)];
        let cells = cells.map(|(cell, value)| (format!("1.3.6.1.4.1.9.{cell}"), value));
        let answers = answers_of(&cells.each_ref().map(|(oid, value)| (&**oid, *value)));

        let counters = family.read(&answers).counters;
        assert_eq!((counters.prints, counters.scans), (Some(50), Some(60)));
        assert_eq!(family.wanted_columns(&SnmpAnswers::default()).len(), 4);
    }

    #[test]
    fn vendor_counter_table_at_the_row_limit_is_not_summed() {
        let family = family(&[("table", "types E.9.1 values E.9.2"), ("sum total", "all")]);
        let total = |rows: u16| {
            let cells: Vec<String> = (1..=rows).map(|row| format!("1.3.6.1.4.1.9.2.{row}")).collect();
            family
                .read(&answers_of(&cells.iter().map(|cell| (&**cell, 1)).collect::<Vec<_>>()))
                .counters
                .total
        };

        assert_eq!(total(MAX_TABLE_ROWS - 1), Some(u64::from(MAX_TABLE_ROWS) - 1));
        assert_eq!(total(MAX_TABLE_ROWS), None);
    }

    #[test]
    fn vendor_counter_table_is_walked_only_when_its_if_and_unless_conditions_allow() {
        let family = family(&[("table", "types E.9.1 values E.9.2 if E.9.7.0 unless E.9.8.0")]);
        let needed = ("1.3.6.1.4.1.9.7.0", 1);
        let better = ("1.3.6.1.4.1.9.8.0", 1);
        let walked = |values: &[(&str, u32)]| family.wanted_columns(&answers_of(values)).len();

        assert_eq!([walked(&[]), walked(&[needed]), walked(&[needed, better])], [0, 2, 0]);
        assert_eq!(family.instances().len(), 2);
    }

    #[test]
    fn malformed_profile_header_lines_are_errors() {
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
            ("check-split", "1"),
            ("check-split", "100% for C1"),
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
