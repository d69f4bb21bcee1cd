//! The Web Admin's listings, on top of `quire_web::listing`: the text of their cells, and errors as `anyhow`.

use std::io::{self, Write};

use quire_web::columns::Column;
pub use quire_web::list::UTF8_BOM;
pub(crate) use quire_web::list::cell;
use quire_web::list::cell_at;
pub use quire_web::listing::ListingFormat;
use quire_web::listing::{ListingSink, ListingStyle};
use serde::Serialize;
use serde_json::Value;

const STYLE: ListingStyle = ListingStyle { csv_cell: cell_at, table_cell, block_rows: None };

/// Writes a line and ignores errors, because the reader may have closed the stream.
pub fn print_line(mut stream: impl io::Write, text: &str) {
    let _ = writeln!(stream, "{text}");
}

/// Writes one listing. A table is buffered until the end; JSON and CSV lines are written as they come.
pub struct ListingWriter<W: Write>(ListingSink<W>);

impl<W: Write> ListingWriter<W> {
    pub fn new(format: ListingFormat, columns: &[Column], out: W) -> anyhow::Result<Self> {
        Ok(ListingWriter(ListingSink::new(format, columns, STYLE, out)?))
    }

    pub fn line(&mut self, line: &impl Serialize) -> anyhow::Result<()> {
        Ok(self.0.write_item(line)?)
    }

    pub fn finish(self) -> anyhow::Result<()> {
        Ok(self.0.finish()?)
    }
}

fn table_cell(row: &Value, path: &str) -> String {
    sanitize_cell(&cell_at(row, path))
}

/// Joins the lines of a text and replaces control characters, so that a device cannot send terminal escapes.
fn sanitize_cell(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    quire_proto::text::strip_bidi(&lines.join("; "))
        .chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}

/// Whether the reader has closed stdout, as `head` does. That is not a failure of the command.
pub fn is_broken_pipe(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        let io = cause.downcast_ref::<io::Error>();
        let json = cause.downcast_ref::<serde_json::Error>().and_then(serde_json::Error::io_error_kind);
        let csv = cause.downcast_ref::<csv::Error>().map(csv::Error::kind);

        io.is_some_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
            || json == Some(io::ErrorKind::BrokenPipe)
            || matches!(csv, Some(csv::ErrorKind::Io(error)) if error.kind() == io::ErrorKind::BrokenPipe)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const COLUMNS: &[Column] = &[("NAME", "name"), ("TOTAL", "counters.total"), ("SUPPLIES", "supplies")];

    /// A listing of one line, whose name has a comma and a terminal escape.
    fn printed(format: ListingFormat) -> String {
        let line =
            serde_json::json!({"name": "a,\u{1b}[31m", "counters": {"total": 7}, "supplies": [{"x": 1}]});
        let mut out = Vec::new();

        let mut printer = ListingWriter::new(format, COLUMNS, &mut out).unwrap();
        printer.line(&line).unwrap();
        printer.finish().unwrap();

        String::from_utf8(out).unwrap()
    }

    #[test]
    fn listing_shows_a_rows_values_in_json_csv_and_table_format() {
        assert!(printed(ListingFormat::Json).contains(r#""total":7"#));

        let csv = printed(ListingFormat::Csv);
        let lines: Vec<&str> = csv.lines().collect();
        assert_eq!(lines, ["name,total,supplies", "\"a,\u{1b}[31m\",7,\"[{\"\"x\"\":1}]\""]);

        assert!(printed(ListingFormat::Table).contains('7'));
    }

    #[test]
    fn listing_table_cells_have_no_escape_sequences_or_line_breaks() {
        assert!(!printed(ListingFormat::Table).contains('\u{1b}'));
        assert_eq!(
            sanitize_cell("line 3: no such key\nline 7: not a prefix\n"),
            "line 3: no such key; line 7: not a prefix"
        );
    }
}
