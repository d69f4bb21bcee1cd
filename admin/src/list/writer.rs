//! Output of listings: a table for terminals, one JSON object per line for programs, CSV for spreadsheets.

use std::io::{self, Write};

use anyhow::Context as _;
use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use quire_proto::input::csv_text;
use quire_web::columns::{Column, table_headings};
pub(crate) use quire_web::list::{UTF8_BOM, cell};
use serde::Serialize;

/// Writes a line and ignores errors: the stream's reader may be gone.
pub(crate) fn print_line(mut stream: impl io::Write, text: &str) {
    let _ = writeln!(stream, "{text}");
}

/// How a list is printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum ListingFormat {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON object per line.
    Json,
    /// Comma-separated with a header.
    Csv,
}

/// Writes one listing. A table is buffered until the end; JSON and CSV lines are written as they come.
pub(crate) struct ListingWriter<W: Write> {
    /// Where the value of each column stands in a line (RFC 6901).
    pointers: Vec<String>,
    out: Sink<W>,
}

enum Sink<W: Write> {
    Table(Table, W),
    Json(W),
    Csv(csv::Writer<W>),
}

impl<W: Write> ListingWriter<W> {
    pub(crate) fn new(format: ListingFormat, columns: &[Column], mut out: W) -> anyhow::Result<Self> {
        let out = match format {
            ListingFormat::Table => {
                let mut table = Table::new();
                table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
                table.set_header(table_headings(columns));
                Sink::Table(table, out)
            }
            ListingFormat::Json => {
                out.flush()?;
                Sink::Json(out)
            }
            ListingFormat::Csv => {
                let mut writer = csv::Writer::from_writer(out);
                writer.write_record(columns.iter().map(|(heading, _)| heading.to_lowercase()))?;
                Sink::Csv(writer)
            }
        };
        let pointers = columns.iter().map(|(_, path)| format!("/{}", path.replace('.', "/"))).collect();
        Ok(ListingWriter { pointers, out })
    }

    pub(crate) fn line(&mut self, line: &impl Serialize) -> anyhow::Result<()> {
        if let Sink::Json(out) = &mut self.out {
            serde_json::to_writer(&mut *out, line)?;
            return Ok(out.write_all(b"\n")?);
        }
        let value = serde_json::to_value(line).context("write a line")?;
        let cells = self.pointers.iter().map(|at| value.pointer(at).map_or_else(String::new, cell));
        match &mut self.out {
            Sink::Table(table, _) => {
                table.add_row(cells.map(|text| sanitize_cell(&text)));
            }
            Sink::Csv(writer) => writer.write_record(cells.map(|cell| csv_text(&cell).into_owned()))?,
            Sink::Json(_) => {}
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> anyhow::Result<()> {
        match self.out {
            Sink::Table(table, mut out) => {
                for line in table.lines() {
                    writeln!(out, "{}", line.trim_end())?;
                }
                out.flush()?;
            }
            Sink::Json(mut out) => out.flush()?,
            Sink::Csv(mut writer) => writer.flush()?,
        }
        Ok(())
    }
}

/// Replaces control characters, so that a device's text cannot steer the terminal, and joins lines.
fn sanitize_cell(text: &str) -> String {
    let lines: Vec<&str> = text.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    quire_proto::text::strip_bidi(&lines.join("; "))
        .chars()
        .map(|c| if c.is_control() { '\u{fffd}' } else { c })
        .collect()
}

/// True when the reader of stdout went away, as `head` does: no failure of ours.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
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

    fn printed(format: ListingFormat) -> String {
        let mut out = Vec::new();
        let mut printer = ListingWriter::new(format, COLUMNS, &mut out).unwrap();
        let line =
            serde_json::json!({"name": "a,\u{1b}[31m", "counters": {"total": 7}, "supplies": [{"x": 1}]});
        printer.line(&line).unwrap();
        printer.finish().unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_format_shows_the_line() {
        assert!(printed(ListingFormat::Json).contains(r#""total":7"#));
        let csv = printed(ListingFormat::Csv);
        let lines: Vec<&str> = csv.lines().collect();
        assert_eq!(lines, ["name,total,supplies", "\"a,\u{1b}[31m\",7,\"[{\"\"x\"\":1}]\""]);
        assert!(printed(ListingFormat::Table).contains('7'));
    }

    #[test]
    fn amounts_are_written_with_their_units() {
        assert_eq!(cell(&serde_json::json!({"feet": 900, "hours": 12})), "900 feet, 12 hours");
    }

    #[test]
    fn tables_hold_no_escape_sequences() {
        assert!(!printed(ListingFormat::Table).contains('\u{1b}'));
        assert_eq!(
            sanitize_cell("line 3: no such key\nline 7: not a prefix\n"),
            "line 3: no such key; line 7: not a prefix"
        );
    }
}
