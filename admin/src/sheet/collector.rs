//! Finds the headers among a sheet's rows, and collects the rows below each. A sheet may hold several tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use quire_web::sheet::cells::{
    MAX_COLUMNS, MAX_NOTES_BYTES, RowCells, check_width, excerpt, mark, too_many_columns,
};
use quire_web::sheet::headings::{is_misleading, is_second_choice};
use quire_web::sheet::values::unformatted;
use quire_web::sheet::{HiddenCells, RowSink, of_sheet, place};
use quire_web::{counted, grouped};

use crate::sheet::filler::is_filler;
use crate::sheet::{
    MAX_SHEET_BYTES, SheetColumn, SheetHeading, SheetRefusal, SheetRow, SheetRules, SheetTable, Spreadsheet,
};

/// Limit on the rows that have a value.
const MAX_ROWS: u64 = 200_000;
/// Limit on the notes about unused columns, titles and sheets. A file that needs more is refused.
const MAX_NOTES: usize = 5_000;
/// Limit on the non-empty rows above a sheet's first header.
const MAX_TITLE_ROWS: usize = 50;
/// Length limit of any other cell. No valid value is longer.
const MAX_CELL_BYTES: usize = 800;
/// A note lists at most this many hidden or skipped rows.
const MAX_NAMED_ROWS: usize = 20;

const TOO_WIDE: &str =
    "the row has more cells than the header: put quotes around text that contains the delimiter";
const UNKNOWN_TABLE: &str =
    "the row is in a further table, whose header is not understood: correct its headings";

/// Picks the plain or the shown part of a marked cell. A number format is part of a name or an identifier, but not of
/// a meter or a heading.
fn cell_for(column: SheetColumn, cell: &str) -> &str {
    use SheetColumn::{Color, Managed, MeterDate, Mono, Total, Unused};
    match cell.split_once('\0') {
        Some((plain, _)) if matches!(column, Unused | Managed | MeterDate | Total | Mono | Color) => plain,
        Some((_, shown)) => shown,
        None => cell,
    }
}

/// A column's letters, as a spreadsheet shows them.
fn column_letters(index: usize) -> String {
    let last = char::from(b'A' + (index % 26) as u8);
    if index < 26 { last.to_string() } else { format!("{}{last}", column_letters(index / 26 - 1)) }
}

/// The table whose rows are being read.
struct OpenTable {
    table: Arc<SheetTable>,
    /// The index of each of the table's columns in the sheet.
    used: Vec<usize>,
    /// Maps each sheet column seen so far to its position in [`Spreadsheet::headings`]; `None` if it has no heading.
    headings: BTreeMap<usize, Option<usize>>,
    /// The number of cells in the header of a CSV file.
    width: usize,
    /// Set on every row of the table.
    problem: Option<&'static str>,
}

/// The progress within one sheet.
#[derive(Default)]
struct OpenSheet {
    name: String,
    /// The index of its first row in [`Spreadsheet::rows`].
    first_row: usize,
    table: Option<OpenTable>,
    /// The number of non-empty rows before the first header.
    titles: usize,
    /// The cells of the widest row before a header. It may be a header whose headings are unknown.
    widest_cells: RowCells,
    widest_row: u32,
    last_row: u32,
    /// Whether an empty row has come since the last row with several cells.
    after_gap: bool,
}

/// A cell of a header row.
struct HeaderCell {
    /// The index of its column in the sheet.
    index: usize,
    heading: String,
    column: SheetColumn,
    rank: HeadingRank,
}

/// Of several headings for the same column, the one with the highest rank is read.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct HeadingRank {
    is_assigned: bool,
    is_first_choice: bool,
}

/// Builds a [`Spreadsheet`] from rows of cells.
pub(super) struct RowCollector<'a> {
    pub(super) rules: &'a SheetRules<'a>,
    pub(super) has_header: bool,
    pub(super) file: Spreadsheet,
    sheet: OpenSheet,
    /// The message for a row that has a serial number heading, but no heading of a value to import.
    incomplete_header: Option<String>,
    /// The total size of the collected cells.
    bytes: usize,
    /// The number of skipped rows of totals, units or dashes.
    filler_count: u64,
    /// The positions of the first of those rows.
    filler_places: Vec<String>,
}

impl<'a> RowCollector<'a> {
    pub(super) fn new(rules: &'a SheetRules<'a>) -> Self {
        RowCollector {
            rules,
            has_header: false,
            file: Spreadsheet::default(),
            sheet: OpenSheet::default(),
            incomplete_header: None,
            bytes: 0,
            filler_count: 0,
            filler_places: Vec::new(),
        }
    }

    /// Adds notes on the hidden rows and columns that were read from the open sheet.
    fn note_hidden(&mut self, hidden: &HiddenCells) -> Result<(), String> {
        let sheet = of_sheet(&self.sheet.name);

        let read = self.file.rows[self.sheet.first_row..].iter().map(|row| row.number);
        let rows: Vec<u32> = read.filter(|number| hidden.rows.binary_search(number).is_ok()).collect();
        if !rows.is_empty() {
            let named: Vec<String> = rows.iter().take(MAX_NAMED_ROWS).map(u32::to_string).collect();
            self.note(format!(
                "the import includes {}{sheet} ({}{}): delete hidden or filtered rows that you do not want",
                counted(&(rows.len() as u64), "hidden row"),
                named.join(", "),
                if rows.len() > MAX_NAMED_ROWS { ", …" } else { "" },
            ))?;
        }

        let used = self.sheet.table.as_ref().map(|open| open.used.clone()).unwrap_or_default();
        for index in used {
            if hidden.columns.iter().any(|range| range.contains(&(index as u32).saturating_add(1))) {
                self.note(format!(
                    "the import includes the hidden column {}{sheet}: delete it if you do not want it",
                    column_letters(index)
                ))?;
            }
        }
        Ok(())
    }

    /// Returns the file, or the reason why it cannot be used. `outcome` is the result of reading its cells.
    pub(super) fn finish(mut self, outcome: Result<(), String>) -> Result<Spreadsheet, SheetRefusal> {
        if self.filler_count > 0 {
            let more = if self.filler_count > self.filler_places.len() as u64 { " and others" } else { "" };
            self.file.notes.push(format!(
                "the import skips {} of totals, units or dashes: {}{more}",
                counted(&self.filler_count, "row"),
                self.filler_places.join(", ")
            ));
        }

        let why = match outcome {
            Err(why) => why,
            Ok(()) if !self.has_header => self.explain_missing_header(),
            Ok(()) if self.file.rows.is_empty() => {
                "the file has no rows below its header: add one row for each device".to_owned()
            }
            Ok(()) => return Ok(self.file),
        };
        Err(SheetRefusal { why, headings: self.file.headings })
    }

    fn explain_missing_header(&self) -> String {
        let what = self.incomplete_header.as_deref().unwrap_or("no header was found");
        let unused = self.file.headings.iter().filter(|seen| seen.column == SheetColumn::Unused);
        let unknown: Vec<String> = unused.take(20).map(|seen| format!("`{}`", seen.heading)).collect();

        let intro = if unknown.is_empty() { "" } else { ". Not understood: " };
        format!("{what}: the file needs {}{intro}{}", self.rules.needs, unknown.join(", "))
    }

    /// The column that the user has assigned to this heading.
    fn assigned(&self, cell: &str) -> Option<SheetColumn> {
        if self.rules.assigned.is_empty() {
            return None;
        }
        self.rules.assigned.get(&excerpt(cell).to_lowercase()).copied()
    }

    /// The column that a cell would name as a heading.
    fn column(&self, cell: &str) -> SheetColumn {
        if let Some(column) = self.assigned(cell) {
            return column;
        }

        let text = cell_for(SheetColumn::Unused, cell).strip_prefix(mark::TEXT);
        text.and_then(self.rules.recognize).unwrap_or(SheetColumn::Unused)
    }

    /// Adds a heading to the file's list, or updates the one with the same text. Returns its position.
    fn add_heading(&mut self, heading: String, column: SheetColumn) -> Result<usize, String> {
        let headings = &mut self.file.headings;
        if let Some(known) = headings.iter().position(|known| known.heading.eq_ignore_ascii_case(&heading)) {
            if column != SheetColumn::Unused {
                headings[known].column = column;
            }
            return Ok(known);
        }

        if headings.len() >= MAX_COLUMNS {
            return Err(too_many_columns());
        }
        headings.push(SheetHeading { heading, column, example: String::new() });
        Ok(headings.len() - 1)
    }

    /// Counts a row above the sheet's first header.
    fn add_title(&mut self, number: u32, cells: &RowCells) {
        self.sheet.titles += 1;
        if cells.len() > self.sheet.widest_cells.len() {
            self.sheet.widest_cells = cells.clone();
            self.sheet.widest_row = number;
        }
    }

    fn open_first_table(&mut self, number: u32, cells: &RowCells, width: usize) -> Result<(), String> {
        if self.sheet.titles > 0 {
            self.note(format!(
                "the text above the header in {} is not used",
                place(&self.sheet.name, number)
            ))?;
        }
        self.open_table(number, cells, width, None)
    }

    fn header_cell(&self, index: usize, cell: &str) -> HeaderCell {
        let heading = excerpt(cell);
        let rank = HeadingRank {
            is_assigned: self.assigned(cell).is_some(),
            is_first_choice: !is_second_choice(&heading),
        };
        HeaderCell { index, heading, column: self.column(cell), rank }
    }

    /// Starts a table below the header row `cells`, and decides which of its columns are read.
    fn open_table(
        &mut self,
        number: u32,
        cells: &RowCells,
        width: usize,
        problem: Option<&'static str>,
    ) -> Result<(), String> {
        self.has_header = true;
        let header: Vec<HeaderCell> =
            cells.iter().map(|(index, cell)| self.header_cell(*index, cell)).collect();
        let meanings: Vec<(&str, SheetColumn)> =
            header.iter().map(|cell| (cell.heading.as_str(), cell.column)).collect();

        let mut used = Vec::new();
        let mut columns = Vec::new();
        let mut headings = BTreeMap::new();
        let mut duplicate = None;
        for cell in &header {
            let heading = &cell.heading;
            let mut rivals =
                header.iter().filter(|other| other.index != cell.index && other.column == cell.column);
            let is_unused = cell.column == SheetColumn::Unused
                || rivals.clone().any(|other| other.rank > cell.rank)
                || (!cell.rank.is_assigned && is_misleading(heading, &meanings));

            let column = if is_unused { SheetColumn::Unused } else { cell.column };
            let position = self.add_heading(heading.clone(), column)?;
            headings.insert(cell.index, Some(position));
            if is_unused {
                self.note(format!("the column `{heading}`{} is not used", of_sheet(&self.sheet.name)))?;
                continue;
            }

            if duplicate.is_none() && column != SheetColumn::Device {
                duplicate =
                    rivals.find(|other| other.rank == cell.rank).map(|other| (heading, &other.heading));
            }
            used.push(cell.index);
            columns.push(column);
        }

        if let Some((one, other)) = duplicate {
            return Err(format!(
                "{}: the headings `{one}` and `{other}` mean the same: remove or rename one",
                place(&self.sheet.name, number)
            ));
        }

        let table = Arc::new(SheetTable { sheet: self.sheet.name.clone(), columns });
        self.sheet.table = Some(OpenTable { table, used, headings, width, problem });
        Ok(())
    }

    /// Adds a row to the open table, unless it holds only totals, units or dashes.
    fn add_row(&mut self, number: u32, cells: &RowCells) -> Result<(), String> {
        let Some(open) = &mut self.sheet.table else { return Ok(()) };

        let texts = cells.iter().map(|(index, cell)| {
            let position = open.used.iter().position(|used| used == index);
            let column = position.map_or(SheetColumn::Unused, |position| open.table.columns[position]);
            (column, cell_for(column, cell).get(1..).unwrap_or_default())
        });
        if open.problem.is_none() && is_filler(texts, &open.table.columns) {
            self.filler_count += 1;
            if self.filler_places.len() < MAX_NAMED_ROWS {
                self.filler_places.push(place(&self.sheet.name, number));
            }
            return Ok(());
        }

        // Find the cells that have no heading, and keep each heading's first value as its example.
        let mut problem = open.problem;
        let mut unnamed = Vec::new();
        for (index, cell) in cells {
            match open.headings.get(index) {
                _ if *index >= open.width => problem = problem.or(Some(TOO_WIDE)),
                Some(Some(position)) if self.file.headings[*position].example.is_empty() => {
                    let heading = &mut self.file.headings[*position];
                    heading.example = excerpt(cell_for(heading.column, cell));
                }
                Some(_) => {}
                None => unnamed.push(*index),
            }
        }
        open.headings.extend(unnamed.iter().map(|index| (*index, None)));

        let cells = open.pack(cells);
        self.bytes += cells.len();
        self.file.rows.push(SheetRow { table: Arc::clone(&open.table), number, cells, problem });

        if self.file.rows.len() as u64 > MAX_ROWS {
            return Err(format!("the file has more than {} rows: split it", grouped(&MAX_ROWS)));
        }
        if self.bytes > MAX_SHEET_BYTES {
            return Err(format!("the file has more than {} MB of text: split it", MAX_SHEET_BYTES >> 20));
        }

        for index in unnamed {
            self.note(format!(
                "column {}{} is not used: it has no heading",
                column_letters(index),
                of_sheet(&self.sheet.name)
            ))?;
        }
        Ok(())
    }
}

impl RowSink for RowCollector<'_> {
    fn counts_lines(&self) -> bool {
        false
    }

    fn has_table(&self) -> bool {
        self.has_header
    }

    fn begin_sheet(&mut self, name: String) {
        self.sheet = OpenSheet { name, first_row: self.file.rows.len(), ..OpenSheet::default() };
    }

    /// Whether the sheet has had too many rows without a header.
    fn gave_up(&self) -> bool {
        self.sheet.titles > MAX_TITLE_ROWS
    }

    /// Adds a note for the user, unless the file has it already.
    fn note(&mut self, note: String) -> Result<(), String> {
        if self.file.notes.len() >= MAX_NOTES {
            return Err(format!(
                "the file has more than {MAX_NOTES} columns and sheets that are not used: remove them"
            ));
        }

        if !self.file.notes.contains(&note) {
            self.file.notes.push(note);
        }
        Ok(())
    }

    /// Adds the next row, as a title, a header or data. `width` counts its empty cells too.
    fn push(&mut self, number: u32, cells: &RowCells, width: usize) -> Result<(), String> {
        if cells.is_empty() {
            return Ok(());
        }
        check_width(cells)?;

        let previous = std::mem::replace(&mut self.sheet.last_row, number);
        let after_gap = self.sheet.after_gap || number.saturating_sub(previous) > 1;
        self.sheet.after_gap = after_gap && cells.len() == 1;

        let named: Vec<SheetColumn> = cells
            .values()
            .map(|cell| self.column(cell))
            .filter(|column| *column != SheetColumn::Unused)
            .collect();
        let is_header = (self.rules.is_header)(&named);
        let Some(open) = &self.sheet.table else {
            if is_header {
                return self.open_first_table(number, cells, width);
            }
            self.add_title(number, cells);
            return Ok(());
        };

        // Below a header, `Managed` and `Company` may be values, so a further header needs more evidence.
        let names_serial = named.contains(&SheetColumn::Serial);
        let has_no_digits = || !cells.values().any(|cell| cell.bytes().any(|byte| byte.is_ascii_digit()));
        if is_header && (names_serial || after_gap || has_no_digits()) {
            return self.open_table(number, cells, width, None);
        }

        let is_unknown_header = if names_serial {
            after_gap || has_no_digits()
        } else {
            after_gap && open.looks_like_other_header(cells, &named) && has_no_digits()
        };
        if !is_unknown_header {
            return self.add_row(number, cells);
        }

        self.note(format!(
            "{} seems to begin a further table, whose header is not understood",
            place(&self.sheet.name, number)
        ))?;
        self.open_table(number, cells, width, Some(UNKNOWN_TABLE))?;
        // Without a serial number heading it may be an unusual row of the table above, so it also counts as a row.
        if names_serial { Ok(()) } else { self.add_row(number, cells) }
    }

    /// Closes the open sheet. If it had no header, adds a note, and offers the cells of its widest row as headings for
    /// the user to assign.
    fn end_sheet(&mut self, hidden: Option<&HiddenCells>) -> Result<(), String> {
        if let Some(hidden) = hidden {
            self.note_hidden(hidden)?;
        }

        let sheet = std::mem::take(&mut self.sheet);
        if sheet.table.is_some() {
            return Ok(());
        }

        let OpenSheet { name, widest_cells: cells, widest_row, .. } = sheet;
        for cell in cells.values() {
            let column = self.column(cell);
            self.add_heading(excerpt(cell), column)?;
            if column == SheetColumn::Serial {
                let place = place(&name, widest_row);
                let heading = excerpt(cell);
                self.incomplete_header =
                    Some(format!("{place} has the heading `{heading}`, but nothing to import"));
            }
        }

        let why = if cells.is_empty() {
            "it is empty".to_owned()
        } else {
            format!("it lacks {}", self.rules.needs)
        };
        self.note(format!("the sheet `{name}` is not used: {why}"))
    }
}

impl OpenTable {
    /// Whether a row without digits looks like a header with unknown headings: it has a known heading other than
    /// `Managed`, or a word in this table's serial number column.
    fn looks_like_other_header(&self, cells: &RowCells, named: &[SheetColumn]) -> bool {
        if cells.len() <= 1 {
            return false;
        }

        let mut own = self.table.columns.iter().zip(&self.used);
        named.iter().any(|column| *column != SheetColumn::Managed)
            || own.any(|(column, index)| *column == SheetColumn::Serial && cells.contains_key(index))
    }

    /// Packs the cells of the used columns into the form of [`SheetRow::cells`].
    fn pack(&self, cells: &RowCells) -> Box<str> {
        let mut packed = String::new();
        for (index, column) in self.used.iter().zip(&self.table.columns) {
            let cell = cells.get(index).map_or("", |cell| cell_for(*column, cell));
            let max_bytes = if *column == SheetColumn::Notes { MAX_NOTES_BYTES } else { MAX_CELL_BYTES };
            if cell.len() > max_bytes {
                packed.push(mark::DAMAGED);
                packed.push_str("too much text");
            } else if let Some(text) = cell.strip_prefix(mark::TEXT) {
                packed.push(mark::TEXT);
                packed.push_str(&unformatted(*column, text));
            } else {
                packed.push_str(cell);
            }
            packed.push('\0');
        }
        packed.as_str().into()
    }
}
