//! The tables of CSV and xlsx files for the import. `quire_web::sheet` reads their cells.
//!
//! - `delimited` chooses the delimiter of a CSV file.
//! - `collector` finds the tables in a sheet, and `filler` recognises their rows of totals and units.
//!
//! Invariant: every cell with a value is in a row of the result, or a note names its column, rows or sheet.
//!
//! Invariant: memory is bounded by the limits in these files, whatever the file states about itself.

mod collector;
mod delimited;
mod filler;
#[cfg(test)]
mod tests;
pub(crate) mod values;

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_web::sheet::cells::mark;
pub use quire_web::sheet::headings::SheetColumn;
pub(crate) use quire_web::sheet::headings::column_of;
use quire_web::sheet::values::{AS_TEXT, is_blank, is_error, is_grouped};
use quire_web::sheet::{is_workbook, place, read_workbook};
use serde::Serialize;
use utoipa::ToSchema;

use crate::sheet::collector::RowCollector;

/// Size limit of a file. Quire's own export of 100,000 devices fits.
pub const MAX_SHEET_BYTES: usize = 32 << 20;

/// What an import expects of a file.
pub(crate) struct SheetRules<'a> {
    /// Maps a heading to its column. The user's choices in `assigned` take precedence.
    pub(crate) recognize: fn(&str) -> Option<SheetColumn>,
    /// Whether a row with these columns is a header.
    pub(crate) is_header: fn(&[SheetColumn]) -> bool,
    /// The headings that a file needs, for messages.
    pub(crate) needs: &'static str,
    /// The user's choices, by heading in lower case.
    pub(crate) assigned: &'a BTreeMap<String, SheetColumn>,
}

/// A heading of the file, and what is read from its column.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SheetHeading {
    /// As the file has it.
    pub heading: String,
    /// `unused` if the column is not read.
    pub column: SheetColumn,
    /// The column's first value.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub example: String,
}

/// The content of a file.
#[derive(Debug, Default)]
pub struct Spreadsheet {
    pub rows: Vec<SheetRow>,
    pub headings: Vec<SheetHeading>,
    /// The columns, rows and sheets that are not read.
    pub notes: Vec<String>,
    /// The workbook counts its days from 1904, as old Excel for Mac did.
    pub(crate) has_1904_epoch: bool,
}

/// Why a file cannot be used.
#[derive(Debug)]
pub struct SheetRefusal {
    pub why: String,
    /// The headings that were found. Assigning columns to them may make the file usable.
    pub headings: Vec<SheetHeading>,
}

/// The rows below one header.
#[derive(Debug)]
struct SheetTable {
    sheet: String,
    columns: Vec<SheetColumn>,
}

/// A row below a header.
#[derive(Debug)]
pub struct SheetRow {
    table: Arc<SheetTable>,
    /// The row number that a spreadsheet program shows.
    pub(crate) number: u32,
    /// One cell for each of the table's columns: a `mark`, the text, and a NUL. One allocation for the whole row keeps
    /// memory low for a large file.
    cells: Box<str>,
    /// Why the cells cannot be trusted.
    pub problem: Option<&'static str>,
}

impl SheetRow {
    /// The name of the row's sheet; empty for a CSV file.
    pub(crate) fn sheet(&self) -> &str {
        &self.table.sheet
    }

    /// The row's position as messages give it, such as "row 7".
    pub(crate) fn place(&self) -> String {
        place(self.sheet(), self.number)
    }

    /// Whether its header has this column.
    pub fn has(&self, column: SheetColumn) -> bool {
        self.table.columns.contains(&column)
    }

    /// The number of its cells that have a value.
    pub(crate) fn filled(&self) -> usize {
        self.cells.split('\0').filter(|cell| !cell.is_empty()).count()
    }

    /// A cell's `mark` and text; `None` if the cell is empty or the table lacks the column.
    fn cell(&self, column: SheetColumn) -> Option<(char, &str)> {
        let index = self.table.columns.iter().position(|own| *own == column)?;
        let mut cell = self.cells.split('\0').nth(index)?.chars();
        Some((cell.next()?, cell.as_str()))
    }

    /// A cell's text; empty if its value is lost.
    pub fn shown(&self, column: SheetColumn) -> &str {
        match self.cell(column) {
            None | Some((mark::DAMAGED, _)) => "",
            Some((_, text)) => text,
        }
    }

    /// A cell's value; `None` if it is empty or has a placeholder for "no value". The error says why the cell cannot
    /// be used.
    pub fn value(&self, column: SheetColumn) -> Result<Option<&str>, String> {
        let Some((kind, text)) = self.cell(column) else { return Ok(None) };

        let unusable = |what: &str, fix: &str| Err(format!("the {} cell holds {what}: {fix}", column.noun()));
        let is_count = matches!(column, SheetColumn::Total | SheetColumn::Mono | SheetColumn::Color);
        match kind {
            mark::DAMAGED => unusable(text, "enter the value again as text"),
            mark::DATE if column != SheetColumn::MeterDate => unusable("a date", AS_TEXT),
            mark::FRACTION if is_count => unusable(text, "enter a whole number"),
            _ if is_error(text) => unusable(&format!("the error {text}"), "correct it"),
            _ => Ok(Some(text).filter(|text| !is_blank(text))),
        }
    }
}

pub fn too_large() -> String {
    format!("the file is larger than {} MB: split it, or remove other columns", MAX_SHEET_BYTES >> 20)
}

/// Reads a CSV or xlsx file.
pub(crate) fn read(file: &[u8], rules: &SheetRules<'_>) -> Result<Spreadsheet, SheetRefusal> {
    let mut collector = RowCollector::new(rules);
    let outcome = read_cells(file, &mut collector);
    let mut sheet = collector.finish(outcome)?;

    note_grouped_numbers(&mut sheet);
    Ok(sheet)
}

fn read_cells(file: &[u8], collector: &mut RowCollector<'_>) -> Result<(), String> {
    if file.len() > MAX_SHEET_BYTES {
        return Err(too_large());
    }
    if !is_workbook(file)? {
        return delimited::read(file, collector);
    }

    let workbook = read_workbook(file, collector)?;
    collector.file.has_1904_epoch = workbook.has_1904_epoch;
    Ok(())
}

/// Adds a note for each column of ids that has thousands separators. Some dealers do write their numbers in groups, so
/// the rows are still used.
fn note_grouped_numbers(sheet: &mut Spreadsheet) {
    for column in [SheetColumn::AccountNumber, SheetColumn::SiteAccountNumber, SheetColumn::EquipmentId] {
        if let Some(row) = sheet.rows.iter().find(|row| is_grouped(row.shown(column))) {
            let what = column.noun();
            let value = row.shown(column);
            let place = row.place();
            sheet.notes.push(format!("the {what} `{value}` in {place} is stored with its separator, as are others like it: if the spreadsheet added that, format the column as text"));
        }
    }
}
