//! What the header of a profile names: objects of a device family that are asked in the same packets as the standard
//! ones, and what they mean.
//!
//! Pure: parses header lines and applies them to answers. It knows no vendor; the lines stand in `profiles/*.rhai`
//! and in what operators put over them.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::oid::Oid;
use quire_proto::reading::Counters;
use quire_snmp::Seen;

use super::text;
use super::vendor::{Private, Sourced};
use crate::read::answers::{Answers, number, octets, total};

/// The counters of the contract, by the word that header, script and JSON have for them.
pub(crate) const COUNTERS: [&str; 9] =
    ["total", "mono", "color", "prints", "copies", "faxes", "scans", "duplex", "large"];

/// Alternatives in one list; the longest that ships has 6.
const MOST: usize = 32;

/// Parts whose values are added; `true` marks one that may be absent.
type Sum<T> = Vec<(T, bool)>;

/// One alternative of a counter.
#[derive(Clone, Debug)]
enum Way {
    Objects(Sum<Oid>),
    /// The row of this name, in the table at this place.
    Named(usize, String),
    /// The rows of these types.
    Typed(usize, Sum<i64>),
}

/// The objects of one family.
#[derive(Clone, Debug, Default)]
pub(crate) struct Family {
    /// sysObjectIDs below these are printers of the family, and nothing else.
    pub(crate) printers: Vec<Private>,
    pub(crate) device_id: Vec<Private>,
    pub(crate) model: Vec<Private>,
    pub(crate) serial: Vec<Private>,
    pub(crate) firmware: Vec<Private>,
    pub(crate) name: Vec<Private>,
    pub(crate) asset: Vec<Private>,
    pub(crate) display: Vec<Private>,
    counters: BTreeMap<&'static str, Vec<Way>>,
    tables: Vec<Table>,
    /// What the family's own total counts, where it is not impressions.
    pub(crate) total_unit: Option<String>,
    /// prtMarkerLifeCount of 0 is no count.
    pub(crate) zero_is_no_total: bool,
    /// The SN of an IEEE 1284 id is the hexadecimal of the serial number.
    pub(crate) hex_serial: bool,
    /// sysObjectID below this ends in the ASCII of the model...
    pub(crate) object_id_name: Option<Private>,
    /// ...unless it begins so: then it is the network card's.
    pub(crate) object_id_cards: Vec<String>,
}

/// Counters in a table whose rows say what they count.
#[derive(Clone, Debug, Default)]
struct Table {
    values: Oid,
    names: Option<Oid>,
    types: Option<Oid>,
    /// Where rows count in several units, those count that have this number in this column.
    units: Option<(Oid, i64)>,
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
    if list.len() > MOST { Err(format!("more than {MOST} alternatives")) } else { Ok(list) }
}

fn sum<T>(text: &str, parse: impl Fn(&str) -> Result<T, String>) -> Result<Sum<T>, String> {
    let term = |term: &str| {
        let (word, optional) = term.strip_suffix('?').map_or((term, false), |word| (word, true));
        Ok((parse(word.trim())?, optional))
    };
    text.split('+').map(|part| term(part.trim())).collect()
}

fn kind(word: &str) -> Result<i64, String> {
    word.parse().map_err(|_| format!("`{word}` is no number"))
}

fn counter(word: &str) -> Result<&'static str, String> {
    let known = COUNTERS.iter().find(|known| **known == word);
    known.copied().ok_or_else(|| format!("`{word}` is no counter: there are {}", COUNTERS.join(", ")))
}

impl Family {
    /// Takes one header line; false when its key is none of a family's.
    ///
    /// # Errors
    /// What is wrong with the value, for its author.
    pub(crate) fn take(&mut self, key: &str, value: &str) -> Result<bool, String> {
        let objects = || alternatives(value, |word| oid(word).map(Private));
        let list = match key {
            "printers" => &mut self.printers,
            "device-id" => &mut self.device_id,
            "model" => &mut self.model,
            "serial" => &mut self.serial,
            "firmware" => &mut self.firmware,
            "name-from" => &mut self.name,
            "asset" => &mut self.asset,
            "display" => &mut self.display,
            _ => return self.take_counters(key, value),
        };
        list.extend(objects()?);
        Ok(true)
    }

    fn take_counters(&mut self, key: &str, value: &str) -> Result<bool, String> {
        if let Ok(name) = counter(key) {
            let ways = alternatives(value, |text| sum(text, oid).map(Way::Objects))?;
            self.counters.entry(name).or_default().extend(ways);
            return Ok(true);
        }
        match key.split_once(' ').map_or((key, ""), |(key, of)| (key, of.trim())) {
            ("rows", of) => {
                let table = self.last_table()?;
                let ways = alternatives(value, |name| Ok(Way::Named(table, name.to_owned())))?;
                self.counters.entry(counter(of)?).or_default().extend(ways);
            }
            ("types", of) => {
                let table = self.last_table()?;
                // Alternatives are divided by spaces; those around a `+` divide nothing.
                let value = value.replace(" + ", "+").split_whitespace().collect::<Vec<_>>().join("|");
                let ways = alternatives(&value, |text| Ok(Way::Typed(table, sum(text, kind)?)))?;
                self.counters.entry(counter(of)?).or_default().extend(ways);
            }
            ("table", "") => self.tables.push(Table::parse(value)?),
            ("total-unit", "") => self.total_unit = Some(value.to_owned()),
            ("quirk", "") => self.take_quirk(value)?,
            ("object-id-name", "") => {
                let (root, cards) = value.split_once(" not ").unwrap_or((value, ""));
                self.object_id_name = Some(Private(oid(root.trim())?));
                self.object_id_cards = cards.split_whitespace().map(str::to_owned).collect();
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    fn take_quirk(&mut self, value: &str) -> Result<(), String> {
        match value {
            "zero-is-no-total" => self.zero_is_no_total = true,
            "hex-serial" => self.hex_serial = true,
            _ => return Err(format!("`{value}` is no quirk: there are zero-is-no-total and hex-serial")),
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
        let ways = COUNTERS.iter().filter_map(|name| self.counters.get(name)).flatten();
        let sums = ways.filter_map(|way| match way {
            Way::Objects(sum) => Some(sum),
            Way::Named(..) | Way::Typed(..) => None,
        });
        let mut seen = BTreeSet::new();
        texts.chain(sums.flatten().map(|(oid, _)| oid)).filter(|oid| seen.insert(*oid)).cloned().collect()
    }

    /// The columns that must be walked because their rows differ by model.
    pub(crate) fn columns(&self) -> Vec<Oid> {
        let columns = self.tables.iter().flat_map(|table| {
            let units = table.units.as_ref().map(|(column, _)| column);
            [table.names.as_ref(), Some(&table.values), table.types.as_ref(), units]
        });
        columns.flatten().cloned().collect()
    }

    /// The counters that the objects give, with their sources by field name.
    pub(crate) fn read(&self, answers: &Answers) -> (Counters, BTreeMap<String, String>) {
        let mut counters = Counters::default();
        let mut sources = BTreeMap::new();
        for field in COUNTERS {
            let found = self.find(field, answers);
            if let (Some((value, source)), Some(slot)) = (found, slot(&mut counters, field)) {
                *slot = Some(value);
                sources.insert(format!("counters.{field}"), source);
            }
        }
        if counters.total.is_some() {
            counters.unit.clone_from(&self.total_unit);
        }
        (counters, sources)
    }

    /// The first way that leads to a counter. Objects behind a table count where the device lacks that table: one that is
    /// there and has no such row says that there is nothing to count.
    fn find(&self, field: &str, answers: &Answers) -> Option<Sourced<u64>> {
        let mut told = false;
        self.counters.get(field)?.iter().find_map(|way| match way {
            Way::Objects(_) if told => None,
            Way::Objects(sum) => added(answers, sum.iter().map(|(oid, may)| (Some(oid.clone()), *may))),
            Way::Named(table, name) => {
                let table = self.tables.get(*table)?;
                told |= table.is_there(answers);
                added(answers, [(table.named(name, answers), false)])
            }
            Way::Typed(table, sum) => {
                let table = self.tables.get(*table)?;
                told |= table.is_there(answers);
                added(answers, sum.iter().map(|(kind, may)| (table.typed(*kind, answers), *may)))
            }
        })
    }
}

/// Where a counter of this name is kept.
pub(crate) fn slot<'a>(counters: &'a mut Counters, name: &str) -> Option<&'a mut Option<u64>> {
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
        _ => None,
    }
}

/// The sum, where every part that must be there is.
fn added(answers: &Answers, parts: impl IntoIterator<Item = (Option<Oid>, bool)>) -> Option<Sourced<u64>> {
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

impl Table {
    /// `values OID` with `names OID`, `types OID` or both, and `units OID N` where only rows of that unit count.
    fn parse(text: &str) -> Result<Table, String> {
        const FORM: &str =
            "expected `values OID` with `names OID` or `types OID`, and `units OID N` where it matters";
        let mut table = Table::default();
        let mut words = text.split_whitespace();
        while let Some(key) = words.next() {
            let column = oid(words.next().ok_or(FORM)?)?;
            match key {
                "values" => table.values = column,
                "names" => table.names = Some(column),
                "types" => table.types = Some(column),
                "units" => table.units = Some((column, kind(words.next().ok_or(FORM)?)?)),
                _ => return Err(FORM.to_owned()),
            }
        }
        let whole = !table.values.arcs().is_empty() && (table.names.is_some() || table.types.is_some());
        if whole { Ok(table) } else { Err(FORM.to_owned()) }
    }

    fn is_there(&self, answers: &Answers) -> bool {
        answers.first(self.values.arcs()).is_some()
    }

    fn named(&self, name: &str, answers: &Answers) -> Option<Oid> {
        let is = |bytes: &[u8]| text::clean(bytes, None).is_some_and(|text| text.eq_ignore_ascii_case(name));
        self.cell(self.names.as_ref()?, answers, |value| octets(value).is_some_and(is))
    }

    fn typed(&self, kind: i64, answers: &Answers) -> Option<Oid> {
        self.cell(self.types.as_ref()?, answers, |value| number(value) == Some(kind))
    }

    /// Where the value of the first row is that has this in a column.
    fn cell(&self, column: &Oid, answers: &Answers, wanted: impl Fn(Seen<'_>) -> bool) -> Option<Oid> {
        let counts = |row: &Oid| match &self.units {
            Some((units, unit)) => answers.cell(units.arcs(), row.arcs()).and_then(number) == Some(*unit),
            None => true,
        };
        let mut rows = answers.rows(column.arcs());
        let row = rows.find(|(row, value)| wanted(*value) && counts(row));
        row.map(|(row, _)| self.values.child(row.arcs()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_snmp::{Value, VarBind};

    fn family(lines: &[(&str, &str)]) -> Family {
        let mut family = Family::default();
        for (key, value) in lines {
            assert_eq!(family.take(key, value), Ok(true), "{key}");
        }
        family
    }

    fn answered(values: &[(&str, u32)]) -> Answers {
        let mut answers = Answers::default();
        for (oid, value) in values {
            answers.insert(&VarBind { oid: oid.parse().unwrap(), value: Value::Counter32(*value) });
        }
        answers
    }

    #[test]
    fn the_first_whole_alternative_counts() {
        let family = family(&[("mono", "E.9.1.1 + E.9.1.2 | E.9.1.3 + E.9.1.4?"), ("total-unit", "labels")]);
        let read = |values: &[(&str, u32)]| family.read(&answered(values));
        let (counters, sources) = read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.3", 7)]);
        assert_eq!((counters.mono, counters.unit), (Some(7), None));
        assert_eq!(sources["counters.mono"], "1.3.6.1.4.1.9.1.3");
        let (counters, _) = read(&[("1.3.6.1.4.1.9.1.1", 5), ("1.3.6.1.4.1.9.1.2", 1)]);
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
        let (counters, sources) = read(&[(3, 5, 10), (3, 4, 19), (7, 4, 2), (9, 4, 3), (5, 4, 1), (8, 5, 1)]);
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
        let (counters, _) = family.read(&answered(&cells.each_ref().map(|(oid, value)| (&**oid, *value))));
        assert_eq!((counters.prints, counters.scans), (Some(50), Some(60)));
        assert_eq!(family.columns().len(), 4);
    }

    #[test]
    fn lines_say_what_is_wrong_with_them() {
        let mut family = Family::default();
        assert_eq!(family.take("colour", "red"), Ok(false));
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
            assert!(family.take(key, value).is_err(), "{key}: {value}");
        }
        family.take("table", "names E.1.2.3 values E.1.2.4").unwrap();
        assert!(family.take("rows pages", "x").is_err());
        assert!(family.take("types total", "1 + x").is_err());
        assert_eq!(family.take("rows total", "Total 1 | All"), Ok(true));
        assert_eq!(family.columns().len(), 2);
    }
}
