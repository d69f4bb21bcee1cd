//! Reads the cells of a CSV file. The caller chooses among the delimiters.

use std::io::Read as _;

use quire_proto::input::{csv_unguarded, decode_table};

use crate::sheet::RowSink;
use crate::sheet::cells::text_cell;

/// Limit on lines, including empty ones: the decoder allocates for each.
const MAX_LINES: usize = 500_000;
/// Size limit of a row: the parser allocates for each of its cells.
const MAX_ROW_BYTES: u64 = 256 << 10;

/// Removes the `'` or `="…"` that keeps a spreadsheet from reading a CSV cell as a formula or a number.
fn unguarded(cell: &str) -> String {
    let cell = cell.trim();
    let number = cell.strip_prefix('\'').filter(|rest| rest.starts_with(|c: char| c.is_ascii_digit()));
    // The reader keeps the quotes of a cell that has a space before them.
    let quoted = cell.strip_prefix("=\"").or(cell.strip_prefix('"')).and_then(|rest| rest.strip_suffix('"'));
    csv_unguarded(number.or(quoted).unwrap_or(cell))
}

/// The decoded text of a CSV file.
pub struct DelimitedText {
    /// Without a `sep=` line.
    text: String,
    /// The delimiter that such a line names.
    declared: Option<u8>,
}

impl DelimitedText {
    pub fn decode(file: &[u8]) -> Result<Self, String> {
        let count = |end: u8| file.iter().filter(|byte| **byte == end).count();
        if count(b'\n').max(count(b'\r')) > MAX_LINES {
            return Err("the file has too many lines: remove the empty ones, or split it".to_owned());
        }

        let mut text =
            decode_table(file).map_err(|error| format!("{error} (\"CSV UTF-8\" in Excel), or as .xlsx"))?;
        let first_line = text.split('\n').next().unwrap_or_default();
        let declared = match first_line.trim_matches('"').as_bytes().split_at_checked(4) {
            Some((key, [delimiter, ..])) if key.eq_ignore_ascii_case(b"sep=") && delimiter.is_ascii() => {
                Some(*delimiter)
            }
            _ => None,
        };

        if declared.is_some() {
            let end = text.len().min(first_line.len() + 1);
            text.replace_range(..end, "");
        }
        Ok(DelimitedText { text, declared })
    }

    /// The delimiters to try, the likeliest first.
    pub fn delimiters(&self) -> impl Iterator<Item = u8> {
        self.declared.into_iter().chain(*b",;\t|")
    }

    pub fn read(&self, delimiter: u8, sink: &mut dyn RowSink) -> Result<(), String> {
        // A spreadsheet does not show the `sep=` line.
        let rows_before = u32::from(self.declared.is_some() && sink.counts_lines());
        read_rows(&self.text, delimiter, rows_before, sink)
    }
}

fn read_rows(text: &str, delimiter: u8, rows_before: u32, sink: &mut dyn RowSink) -> Result<(), String> {
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter)
        .has_headers(false)
        .flexible(true)
        .from_reader(text.as_bytes().take(0));

    let mut record = csv::ByteRecord::new();
    let mut number = rows_before;
    while !sink.gave_up() {
        let start = reader.position().byte() as usize;
        // The reader skips empty lines, which a spreadsheet counts as rows.
        let skipped = text.bytes().skip(start).take_while(|byte| *byte == b'\n').count() as u32;
        number += 1 + skipped;

        reader.get_mut().set_limit(MAX_ROW_BYTES + u64::from(skipped));
        let has_record = reader
            .read_byte_record(&mut record)
            .map_err(|error| format!("this is not a CSV file: {error}"))?;
        if !has_record {
            break;
        }

        let raw = text.get(start..reader.position().byte() as usize).unwrap_or_default();
        if sink.has_table() && raw.trim().contains('\n') && raw.matches('"').count() % 2 == 1 {
            return Err(format!(
                "row {number}: a quote is not closed, and hides the rows below: close or remove it"
            ));
        }
        if reader.get_ref().limit() == 0 {
            return Err(format!(
                "row {number} is longer than {} KB: is this the right file?",
                MAX_ROW_BYTES >> 10
            ));
        }

        let cell = |(index, bytes): (usize, &[u8])| {
            Some((index, text_cell(&unguarded(&String::from_utf8_lossy(bytes)))?))
        };
        sink.push(number, &record.iter().enumerate().filter_map(cell).collect(), record.len())?;
        if sink.counts_lines() {
            number += raw.trim_matches('\n').matches('\n').count() as u32;
        }
    }

    sink.end_sheet(None)
}
