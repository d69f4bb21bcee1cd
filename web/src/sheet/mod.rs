//! The reader of CSV and xlsx files, for the Web Admin's imports and a node's comparison with a list.
//!
//! - `delimited` and `workbook` pass the `cells` of the two formats to a [`RowSink`].
//! - `archive` checks a workbook's size before it is opened, and `hidden` finds its hidden rows and columns.
//! - `number_format` gives the text that a cell shows.
//! - `headings` maps the headings that people write to columns.
//! - `values` recognises values that a spreadsheet has reformatted or damaged.
//!
//! Invariant: memory is bounded by the limits in these files, whatever the file states about itself.

mod archive;
pub mod cells;
mod delimited;
pub mod headings;
mod hidden;
mod number_format;
pub mod values;
mod workbook;

use self::cells::RowCells;
pub use self::delimited::DelimitedText;
pub use self::hidden::HiddenCells;
pub use self::workbook::{WorkbookFacts, read_workbook};

/// The receiver of a file's rows. An error ends the reading, and is shown to the user.
pub trait RowSink {
    /// Whether a row of a CSV file is numbered by its line, and not as a spreadsheet shows it.
    fn counts_lines(&self) -> bool;

    /// Whether the rows so far are a table, so that the delimiter is known to be right.
    fn has_table(&self) -> bool;

    /// Whether the rest of this sheet can be skipped.
    fn gave_up(&self) -> bool;

    /// Not called for a CSV file.
    fn begin_sheet(&mut self, name: String);

    /// Adds the next row. `width` counts its empty cells too.
    fn push(&mut self, number: u32, cells: &RowCells, width: usize) -> Result<(), String>;

    fn end_sheet(&mut self, hidden: Option<&HiddenCells>) -> Result<(), String>;

    /// Tells the user of something that is not read.
    fn note(&mut self, note: String) -> Result<(), String>;
}

/// Whether a file is an xlsx workbook rather than text. Other workbooks are refused.
pub fn is_workbook(file: &[u8]) -> Result<bool, String> {
    if file.starts_with(&[0xd0, 0xcf, 0x11, 0xe0]) {
        return Err("this is an .xls file or has a password: save it as .xlsx or CSV, without one".to_owned());
    }
    if is_markup(file) {
        return Err(
            "this is a web page or an XML file: open it in a spreadsheet, and save it as .xlsx or CSV"
                .to_owned(),
        );
    }
    Ok(file.starts_with(b"PK\x03\x04"))
}

/// Many programs export an HTML table or an XML Spreadsheet 2003 under the name `.xls`.
fn is_markup(file: &[u8]) -> bool {
    const STARTS: [&str; 10] = [
        "<?xml",
        "<!doctype",
        "<!--",
        "<html",
        "<head",
        "<meta",
        "<style",
        "<table",
        "<workbook",
        "mime-version:",
    ];

    // This drops a byte order mark, and the zero bytes of UTF-16.
    let ascii = file.iter().take(1_024).filter(|byte| byte.is_ascii_graphic());
    let start = String::from_iter(ascii.map(|byte| char::from(byte.to_ascii_lowercase())));
    STARTS.iter().any(|markup| start.starts_with(markup))
}

/// A row's position as messages give it, such as "row 7".
pub fn place(sheet: &str, row: u32) -> String {
    format!("row {row}{}", of_sheet(sheet))
}

pub fn of_sheet(sheet: &str) -> String {
    if sheet.is_empty() { String::new() } else { format!(" of sheet `{sheet}`") }
}
