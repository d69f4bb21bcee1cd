//! Vendor tables whose rows say what they count: the header lines that describe one, and the selection of its
//! rows by name, by type or by conditions on several columns.

use quire_proto::oid::Oid;

use super::{Sum, Term, parse_number, parse_oid};
use crate::mib::{brand, text};
use crate::read::answers::{SnmpAnswers, number, octets, total};

/// Limit on the rows read from a vendor's table. A table with this many may have more, so it is not summed.
pub(crate) const MAX_TABLE_ROWS: u16 = 256;

/// The columns of one table.
#[derive(Clone, Debug, Default)]
pub(super) struct CounterTable {
    values: Oid,
    /// A second column of values, which `sum` lines add if a row has it.
    plus: Option<Oid>,
    /// A column of values that `sum` lines subtract.
    minus: Option<Oid>,
    names: Option<Oid>,
    types: Option<Oid>,
    /// For a table with several units: only rows that have this number in this column are used.
    units: Option<(Oid, i64)>,
    /// Further numeric columns, by the names that `sum` lines use.
    keys: Vec<(String, Oid)>,
    /// The table is walked only if all of these hold.
    guards: Vec<Guard>,
    /// If sysDescr contains one of these words, the table is walked regardless of the guards.
    descr_words: Vec<String>,
}

/// An `if OID` or `unless OID` of a `table` line.
#[derive(Clone, Debug)]
struct Guard {
    oid: Oid,
    must_exist: bool,
}

/// One condition of a `sum` line: a row passes if it has one of the listed values, or none if `negated`.
#[derive(Clone, Debug)]
pub(super) struct RowCondition {
    test: RowTest,
    negated: bool,
}

#[derive(Clone, Debug)]
enum RowTest {
    /// The row's name, normalized by [`label_key`].
    Name(Vec<String>),
    /// Parts of the row's name, normalized by [`label_key`].
    Words(Vec<String>),
    /// The last arcs of the row's index.
    Index(Vec<Vec<u32>>),
    /// A numeric column. If it is `optional`, a row without this cell passes.
    Number { column: Oid, wanted: Vec<i64>, optional: bool },
}

/// A row name for comparison. Models of one make differ in case, spacing and the spelling of "colour".
fn label_key(name: &str) -> String {
    name.split_whitespace().collect::<String>().to_lowercase().replace("colour", "color")
}

/// One alternative of a `rows` line: a bare name, or a sum of quoted names such as `"A" + "B"?`.
pub(super) fn parse_names(text: &str) -> Result<Sum<String>, String> {
    if !text.starts_with('"') {
        return Ok(vec![Term { operand: label_key(text), optional: false }]);
    }

    let error = || format!("`{text}` is not a sum of names: write \"Name\" + \"Other name\"?");
    let mut parts = Vec::new();
    let mut rest = text;
    // Each iteration consumes at least the two quotes, so the loop ends.
    loop {
        let (name, after) = rest.strip_prefix('"').and_then(|rest| rest.split_once('"')).ok_or_else(error)?;
        let (after, optional) = after.strip_prefix('?').map_or((after, false), |after| (after, true));
        parts.push(Term { operand: label_key(name), optional });
        if after.trim().is_empty() {
            return Ok(parts);
        }
        rest = after.trim_start().strip_prefix('+').ok_or_else(error)?.trim_start();
    }
}

impl CounterTable {
    /// Parses the value of a `table` line.
    pub(super) fn parse(text: &str) -> Result<CounterTable, String> {
        const FORM: &str = "expected `values OID` with `names OID` or `types OID`, \
                            and optionally `plus OID`, `minus OID`, `units OID N`, `if OID`, `unless OID` and `or-descr WORD`";
        let mut table = CounterTable::default();
        let mut words = text.split_whitespace();
        while let Some(key) = words.next() {
            let word = words.next().ok_or(FORM)?;
            if key == "or-descr" {
                table.descr_words.push(word.to_lowercase());
                continue;
            }

            let column = parse_oid(word)?;
            match key {
                "values" => table.values = column,
                "plus" => table.plus = Some(column),
                "minus" => table.minus = Some(column),
                "names" => table.names = Some(column),
                "types" => table.types = Some(column),
                "units" => table.units = Some((column, parse_number(words.next().ok_or(FORM)?)?)),
                "if" => table.guards.push(Guard { oid: column, must_exist: true }),
                "unless" => table.guards.push(Guard { oid: column, must_exist: false }),
                _ => return Err(FORM.to_owned()),
            }
        }

        let is_complete = !table.values.arcs().is_empty() && (table.names.is_some() || table.types.is_some());
        if is_complete { Ok(table) } else { Err(FORM.to_owned()) }
    }

    /// Adds the column that a `column NAME` line declares.
    pub(super) fn add_key(&mut self, name: &str, column: &str) -> Result<(), String> {
        let is_taken = ["name", "type", "index", "all"].contains(&name) || self.key(name).is_some();
        if is_taken || name.is_empty() || !name.chars().all(|c| c.is_ascii_lowercase()) {
            return Err(format!("`{name}` cannot name a column: use a new word of a-z"));
        }

        self.keys.push((name.to_owned(), parse_oid(column)?));
        Ok(())
    }

    fn key(&self, name: &str) -> Option<&Oid> {
        if name == "type" {
            return self.types.as_ref();
        }
        self.keys.iter().find(|(known, _)| known == name).map(|(_, column)| column)
    }

    /// One alternative of a `sum` line: `all`, or conditions joined by ` and `.
    pub(super) fn parse_conditions(&self, text: &str) -> Result<Vec<RowCondition>, String> {
        if text == "all" {
            return Ok(Vec::new());
        }
        text.split(" and ").map(|condition| self.parse_condition(condition.trim())).collect()
    }

    fn parse_condition(&self, text: &str) -> Result<RowCondition, String> {
        let (key, list) = text
            .split_once(' ')
            .ok_or_else(|| format!("`{text}` is not a condition: write `COLUMN 1, 2`"))?;
        let (list, negated) = list.trim().strip_prefix("not ").map_or((list, false), |list| (list, true));
        let list = list.split(',').map(str::trim);

        let parse_index = |word: &str| -> Result<Vec<u32>, String> {
            word.split('.').map(|arc| arc.parse().map_err(|_| format!("`{word}` is not an index"))).collect()
        };
        let test = match key {
            "name" if self.names.is_some() => RowTest::Name(list.map(label_key).collect()),
            // A profile may have declared a column of this name.
            "words" if self.names.is_some() && self.key(key).is_none() => {
                RowTest::Words(list.map(label_key).collect())
            }
            "index" => RowTest::Index(list.map(parse_index).collect::<Result<_, _>>()?),
            _ => {
                let (key, optional) = key.strip_suffix('?').map_or((key, false), |key| (key, true));
                let column = self.key(key).ok_or_else(|| format!("the table has no column `{key}`"))?.clone();
                RowTest::Number {
                    column,
                    wanted: list.map(parse_number).collect::<Result<_, _>>()?,
                    optional,
                }
            }
        };
        Ok(RowCondition { test, negated })
    }

    /// The objects that decide whether the table is walked.
    pub(super) fn guards(&self) -> impl Iterator<Item = &Oid> {
        self.guards.iter().map(|guard| &guard.oid)
    }

    /// Whether the table is to be walked, once its guards have been requested.
    pub(super) fn is_wanted(&self, answers: &SnmpAnswers) -> bool {
        let is_described = |word: &String| {
            brand::sys_descr(answers).is_some_and(|(descr, _)| descr.to_lowercase().contains(word))
        };
        self.guards.iter().all(|guard| answers.get(&guard.oid).is_some() == guard.must_exist)
            || self.descr_words.iter().any(is_described)
    }

    pub(super) fn columns(&self) -> impl Iterator<Item = &Oid> {
        let units = self.units.as_ref().map(|(column, _)| column);
        let fixed = [
            self.names.as_ref(),
            Some(&self.values),
            self.plus.as_ref(),
            self.minus.as_ref(),
            self.types.as_ref(),
            units,
        ];
        fixed.into_iter().flatten().chain(self.keys.iter().map(|(_, column)| column))
    }
}

/// A table's definition together with one device's answers.
pub(super) struct AnsweredTable<'a> {
    table: &'a CounterTable,
    answers: &'a SnmpAnswers,
    /// The name of each row that has one, normalized by [`label_key`].
    labels: Vec<(Oid, String)>,
}

impl<'a> AnsweredTable<'a> {
    pub(super) fn new(table: &'a CounterTable, answers: &'a SnmpAnswers) -> AnsweredTable<'a> {
        let cells = table.names.iter().flat_map(|column| answers.rows(column.arcs()));
        let labels =
            cells.filter_map(|(row, name)| Some((row, label_key(&text::clean(octets(name)?, None)?))));
        AnsweredTable { table, answers, labels: labels.collect() }
    }

    pub(super) fn is_present(&self) -> bool {
        self.answers.first(self.table.values.arcs()).is_some() && self.table.is_wanted(self.answers)
    }

    /// The value cell of the first row with this name.
    pub(super) fn named(&self, key: &str) -> Option<Oid> {
        let (row, _) = self.labels.iter().find(|(row, label)| label == key && self.has_count(row))?;
        Some(self.value_cell(row))
    }

    /// The value cell of the first row of this type.
    pub(super) fn typed(&self, kind: i64) -> Option<Oid> {
        let mut rows = self.answers.rows(self.table.types.as_ref()?.arcs());
        let (row, _) = rows.find(|(row, value)| number(*value) == Some(kind) && self.has_count(row))?;
        Some(self.value_cell(&row))
    }

    /// The value cells of all rows that meet the conditions. Unused rows have negative values and are left out.
    pub(super) fn matching(&self, conditions: &[RowCondition]) -> Vec<Oid> {
        let rows = self.answers.rows(self.table.values.arcs());
        if rows.len() >= usize::from(MAX_TABLE_ROWS) {
            return Vec::new();
        }

        let meets =
            |row: &Oid| self.has_unit(row) && conditions.iter().all(|condition| self.meets(row, condition));
        let rows = rows.filter(|(row, value)| total(*value).is_some() && meets(row));
        let plus_cell = |row: &Oid| {
            let cell = self.table.plus.as_ref()?.child(row.arcs());
            self.answers.get(&cell).and_then(total).map(|_| cell)
        };
        rows.flat_map(|(row, _)| [Some(self.value_cell(&row)), plus_cell(&row)]).flatten().collect()
    }

    /// The cells that are subtracted from these value cells.
    pub(super) fn subtracted(&self, cells: &[Oid]) -> Vec<Oid> {
        let Some(minus) = &self.table.minus else { return Vec::new() };
        let rows = cells.iter().filter_map(|cell| cell.arcs().strip_prefix(self.table.values.arcs()));
        rows.map(|row| minus.child(row)).collect()
    }

    fn meets(&self, row: &Oid, condition: &RowCondition) -> bool {
        let is_listed = match &condition.test {
            RowTest::Index(ends) => ends.iter().any(|end| row.arcs().ends_with(end)),
            RowTest::Name(wanted) => {
                let Some(label) = self.label(row) else { return false };
                wanted.contains(label)
            }
            RowTest::Words(wanted) => {
                let Some(label) = self.label(row) else { return false };
                wanted.iter().any(|words| label.contains(words))
            }
            RowTest::Number { column, wanted, optional } => {
                let cell = self.answers.cell(column.arcs(), row.arcs()).and_then(number);
                let Some(cell) = cell else { return *optional };
                wanted.contains(&cell)
            }
        };
        is_listed != condition.negated
    }

    /// A name with a shorter index, such as that of a paper size, applies to all rows that end in that index.
    fn label(&self, row: &Oid) -> Option<&String> {
        self.labels.iter().find(|(named, _)| row.arcs().ends_with(named.arcs())).map(|(_, label)| label)
    }

    /// Whether the rows that meet the conditions count more than `sum`, which is then only a part of them.
    pub(super) fn counts_more_than(&self, conditions: &[RowCondition], sum: u64) -> bool {
        let cells = self.matching(conditions);
        let counts: Vec<u64> =
            cells.iter().filter_map(|cell| self.answers.get(cell).and_then(total)).collect();
        let all = counts.iter().copied().fold(0, u64::saturating_add);

        // One of the rows may be the total of the others.
        let own_total = if counts.contains(&sum) { sum } else { 0 };
        all > sum && all - own_total != sum
    }

    /// Names and types repeat, so a row without a count must not hide a later one.
    fn has_count(&self, row: &Oid) -> bool {
        self.has_unit(row) && self.answers.get(&self.value_cell(row)).and_then(total).is_some()
    }

    fn has_unit(&self, row: &Oid) -> bool {
        let unit_of = |column: &Oid| self.answers.cell(column.arcs(), row.arcs()).and_then(number);
        self.table.units.as_ref().is_none_or(|(column, unit)| unit_of(column) == Some(*unit))
    }

    fn value_cell(&self, row: &Oid) -> Oid {
        self.table.values.child(row.arcs())
    }
}
