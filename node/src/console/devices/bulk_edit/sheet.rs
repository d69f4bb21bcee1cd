//! The reader of an edited device list, in CSV or xlsx. It needs a header with a column that names the printer, and one to set.

use quire_proto::input::{csv_unguarded, fold_word};
use quire_web::sheet::cells::{RowCells, check_width, excerpt, mark};
use quire_web::sheet::headings::{SheetColumn, column_of};
use quire_web::sheet::values::{AS_TEXT, is_blank, unformatted};
use quire_web::sheet::{DelimitedText, HiddenCells, RowSink, is_workbook, place, read_workbook};

use super::plan::{DeviceKey, WantedEdit};
use crate::console::compare::{MAX_LIST_BYTES, list_too_large};

const MAX_ROWS: usize = 100_000;
/// The most rows above a header.
const MAX_TITLE_ROWS: usize = 50;

const NO_HEADER: &str = "no row has the headings: the file needs a column id, serial or address, \
                         and a column name, location or asset";

/// What a column holds.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ColumnRole {
    Key(DeviceKey),
    /// A position in [`WantedEdit::values`].
    Value(usize),
}

fn role_of(heading: &str) -> Option<ColumnRole> {
    Some(match fold_word(heading).as_str() {
        "id" | "deviceid" => ColumnRole::Key(DeviceKey::Id),
        "mac" | "macaddress" => ColumnRole::Key(DeviceKey::Mac),
        "address" => ColumnRole::Key(DeviceKey::Address),
        "name" | "printername" | "devicename" => ColumnRole::Value(0),
        "location" => ColumnRole::Value(1),
        "asset" | "assetnumber" | "assetno" | "assettag" => ColumnRole::Value(2),
        _ => match column_of(heading)? {
            SheetColumn::Serial => ColumnRole::Key(DeviceKey::Serial),
            SheetColumn::IpAddress => ColumnRole::Key(DeviceKey::Address),
            _ => return None,
        },
    })
}

/// Returns the edits, and notes on what is not read. The error is for the user.
pub(super) fn read(file: &[u8]) -> Result<(Vec<WantedEdit>, Vec<String>), String> {
    if file.len() > MAX_LIST_BYTES {
        return Err(list_too_large());
    }

    if is_workbook(file)? {
        let mut reader = EditReader::default();
        read_workbook(file, &mut reader)?;
        return reader.finish();
    }

    let text = DelimitedText::decode(file)?;
    for delimiter in text.delimiters() {
        let mut reader = EditReader::default();
        let result = text.read(delimiter, &mut reader);
        if reader.has_found_header {
            result?;
            return reader.finish();
        }
    }
    Err(NO_HEADER.to_owned())
}

struct Header {
    cells: RowCells,
    /// The role and index of each column that is read, sorted by role.
    columns: Vec<(ColumnRole, usize)>,
    width: usize,
}

impl Header {
    fn of(cells: &RowCells, width: usize) -> Option<Header> {
        let roles = cells.iter().filter_map(|(index, cell)| Some((role_of(&excerpt(cell))?, *index)));
        let mut columns = Vec::from_iter(roles);
        columns.sort_unstable();

        let is_header = matches!(columns[..], [(ColumnRole::Key(_), _), .., (ColumnRole::Value(_), _)]);
        is_header.then(|| Header { cells: cells.clone(), columns, width })
    }

    fn heading(&self, index: usize) -> String {
        self.cells.get(&index).map(|cell| excerpt(cell)).unwrap_or_default()
    }

    fn read_row(&self, cells: &RowCells, place: String) -> WantedEdit {
        let mut edit = WantedEdit { place, is_from_file: true, ..WantedEdit::default() };

        for &(role, index) in &self.columns {
            // A number format may follow, with what the cell shows.
            let cell = cells.get(&index).map_or("", String::as_str);
            let text = cell.rsplit('\0').next().and_then(|shown| shown.get(1..)).unwrap_or_default();
            match role {
                ColumnRole::Key(_) if is_blank(text) => {}
                ColumnRole::Key(key) => {
                    edit.keys.push((key, unformatted(SheetColumn::Serial, text).into_owned()))
                }
                ColumnRole::Value(_) if cell.starts_with([mark::DATE, mark::DAMAGED]) => {
                    let heading = self.heading(index);
                    edit.problem =
                        Some(format!("the column “{heading}” holds {text} in place of a text: {AS_TEXT}"));
                }
                // A download that was saved as a workbook still has its apostrophes.
                ColumnRole::Value(position) => edit.values[position] = Some(csv_unguarded(text)),
            }
        }

        if cells.last_key_value().is_some_and(|(index, _)| *index >= self.width) {
            edit.problem = Some(
                "it has more cells than the headings: put a value with a separator in quotes".to_owned(),
            );
        }
        edit
    }
}

#[derive(Default)]
struct EditReader {
    edits: Vec<WantedEdit>,
    notes: Vec<String>,
    /// Empty for a CSV file.
    sheet: String,
    /// That of the present sheet.
    header: Option<Header>,
    /// In any sheet.
    has_found_header: bool,
    title_rows: usize,
}

impl EditReader {
    fn finish(self) -> Result<(Vec<WantedEdit>, Vec<String>), String> {
        if !self.has_found_header {
            return Err(NO_HEADER.to_owned());
        }
        if self.edits.is_empty() {
            return Err("the file has no printers below its headings".to_owned());
        }
        Ok((self.edits, self.notes))
    }

    fn begin_table(&mut self, header: Header) -> Result<(), String> {
        self.has_found_header = true;

        // A list may have a postal address beside the IP address, so only a value must have one column.
        let is_repeated = |pair: &&[(ColumnRole, usize)]| {
            pair[0].0 == pair[1].0 && matches!(pair[0].0, ColumnRole::Value(_))
        };
        if let Some(pair) = header.columns.windows(2).find(is_repeated) {
            let [one, other] = [pair[0].1, pair[1].1].map(|index| header.heading(index));
            return Err(format!("the columns “{one}” and “{other}” set the same value: remove one"));
        }

        let values = header.columns.iter().filter(|(role, _)| matches!(role, ColumnRole::Value(_)));
        let headings = Vec::from_iter(values.map(|(_, index)| format!("“{}”", header.heading(*index))));
        let note = format!("only these columns set values: {}", headings.join(", "));
        if header.cells.len() > header.columns.len() && !self.notes.contains(&note) {
            self.notes.push(note);
        }

        self.header = Some(header);
        Ok(())
    }
}

impl RowSink for EditReader {
    fn counts_lines(&self) -> bool {
        false
    }

    fn has_table(&self) -> bool {
        self.header.is_some()
    }

    fn gave_up(&self) -> bool {
        self.title_rows > MAX_TITLE_ROWS
    }

    fn begin_sheet(&mut self, name: String) {
        self.sheet = name;
        self.header = None;
        self.title_rows = 0;
    }

    fn push(&mut self, number: u32, cells: &RowCells, width: usize) -> Result<(), String> {
        check_width(cells)?;
        if cells.is_empty() {
            return Ok(());
        }

        let Some(header) = &self.header else {
            match Header::of(cells, width) {
                Some(header) => self.begin_table(header)?,
                None => self.title_rows += 1,
            }
            return Ok(());
        };
        if *cells == header.cells {
            return Ok(());
        }
        if self.edits.len() == MAX_ROWS {
            return Err(format!("the file has more than {MAX_ROWS} rows: split it"));
        }

        let edit = header.read_row(cells, place(&self.sheet, number));
        let has_value = edit.values.iter().flatten().any(|value| !value.is_empty());
        if has_value || !edit.keys.is_empty() {
            self.edits.push(edit);
        }
        Ok(())
    }

    fn end_sheet(&mut self, _: Option<&HiddenCells>) -> Result<(), String> {
        if self.header.is_none() && self.title_rows > 0 {
            self.notes.push(format!("the sheet “{}” is not read, because it lacks the headings", self.sheet));
        }
        Ok(())
    }

    fn note(&mut self, note: String) -> Result<(), String> {
        self.notes.push(note);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn download_saved_as_a_workbook_loses_the_apostrophes_before_its_formulas() {
        let cells = |texts: [&str; 2]| {
            RowCells::from_iter(texts.map(|text| format!("{}{text}", mark::TEXT)).into_iter().enumerate())
        };
        let header = Header::of(&cells(["serial", "location"]), usize::MAX).unwrap();

        let edit = header.read_row(&cells(["CNB1234567", "'-1 West,'+2 East"]), String::new());
        assert_eq!(edit.values[1].as_deref(), Some("-1 West,+2 East"));
    }
}
