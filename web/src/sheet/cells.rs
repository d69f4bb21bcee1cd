//! The cells of a row, as both formats give them.

use std::collections::BTreeMap;

use quire_proto::input::normalize_name;

/// Limit on the cells of a row that have a value, and on the different headings of a file.
pub const MAX_COLUMNS: usize = 1_000;
/// Length limit of a cell in the Notes column.
pub const MAX_NOTES_BYTES: usize = 8_000;

/// The first character of a stored cell, which gives the type of the rest.
pub mod mark {
    pub const TEXT: char = 't';
    /// A date of a workbook, in ISO 8601.
    pub const DATE: char = 'd';
    /// A number of a workbook that has decimals.
    pub const FRACTION: char = 'f';
    /// The value is lost, and the rest describes what the cell holds instead.
    pub const DAMAGED: char = 'x';
}

/// A row's non-empty cells by column index. Each is a "marked cell": its text with a [`mark`] in front. If a number
/// format changes what the cell shows, a NUL and the marked shown text follow.
pub type RowCells = BTreeMap<usize, String>;

/// A text as a marked cell; `None` if it is empty.
pub(super) fn text_cell(text: &str) -> Option<String> {
    let text = text.trim();
    let text = &text[..text.floor_char_boundary(MAX_NOTES_BYTES + 4)];
    let mut cell = if text.is_ascii() { text.to_owned() } else { normalize_name(text) };
    cell.retain(|c| c != '\0');
    (!cell.is_empty()).then(|| format!("{}{cell}", mark::TEXT))
}

/// The start of a marked cell's text on one line, for a heading or a message.
pub fn excerpt(cell: &str) -> String {
    let line: String = cell
        .chars()
        .skip(1)
        .take_while(|c| *c != '\0')
        .take(100)
        .map(|c| if c.is_control() { ' ' } else { c })
        .collect();
    line.trim().to_owned()
}

/// Refuses a row of too many cells.
pub fn check_width(cells: &RowCells) -> Result<(), String> {
    if cells.len() > MAX_COLUMNS { Err(too_many_columns()) } else { Ok(()) }
}

pub fn too_many_columns() -> String {
    format!("the file has more than {MAX_COLUMNS} columns: remove those that are not needed")
}
