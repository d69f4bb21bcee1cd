//! Output of listings: a table for terminals, one JSON object per line for programs, CSV for spreadsheets.
//!
//! `quire` and `quire-admin` share the writer. Each passes a [`ListingStyle`] with the text of its cells and the
//! layout of its tables.

use std::io::{self, Write};

use clap::ValueEnum;
use comfy_table::{ColumnConstraint, Table, Width, presets};
use quire_proto::input::csv_text;
use serde::Serialize;
use serde_json::Value;

use crate::columns::{Column, Columns, table_headings};

/// The blanks on both sides of a table cell, which a width constraint includes.
const CELL_PADDING: u16 = 2;

/// How a list is printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum ListingFormat {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON object per line.
    Json,
    /// Comma-separated with a header.
    Csv,
}

/// The CSV columns for CSV output, otherwise the table columns.
pub fn columns_for(columns: Columns, format: ListingFormat) -> &'static [Column] {
    if format == ListingFormat::Csv { columns.csv } else { columns.table }
}

/// The parts of a listing that differ between the two programs.
#[derive(Clone, Copy)]
pub struct ListingStyle {
    /// Returns the text of a CSV cell, given the row and the column's path. The sink escapes formulas.
    pub csv_cell: fn(&Value, &str) -> String,
    /// Returns the text of a table cell, which must not contain terminal escapes.
    pub table_cell: fn(&Value, &str) -> String,
    /// A table is written in blocks of this many rows. With `None`, it is buffered until the end.
    pub block_rows: Option<usize>,
}

/// How a table is narrowed for a terminal. It leaves out its empty columns, and then optional ones until it fits.
#[derive(Clone, Copy)]
pub struct TerminalFit {
    width: usize,
    /// The paths of the optional columns, the least important first.
    optional: &'static [&'static str],
}

impl TerminalFit {
    /// `None` if stdout is not a terminal.
    pub fn of_stdout(optional: &'static [&'static str]) -> Option<TerminalFit> {
        let (width, _) = terminal_size::terminal_size_of(io::stdout())?;
        Some(TerminalFit { width: usize::from(width.0), optional })
    }

    fn hide_columns(self, table: &mut Table, paths: &[&str]) {
        let widths = table.column_max_content_widths();
        let is_filled = |column: &usize| {
            table.is_empty()
                || table.column_cells_iter(*column).flatten().any(|cell| !cell.content().is_empty())
        };
        let mut shown: Vec<usize> = (0..paths.len()).filter(is_filled).collect();

        for optional in self.optional {
            let width: usize =
                shown.iter().map(|column| usize::from(widths[*column].saturating_add(CELL_PADDING))).sum();
            if width > self.width {
                shown.retain(|column| paths[*column] != *optional);
            }
        }

        for column in table.column_iter_mut().filter(|column| !shown.contains(&column.index)) {
            column.set_constraint(ColumnConstraint::Hidden);
        }
    }
}

/// Writes one listing, a row at a time. Call [`ListingSink::finish`] after the last row.
///
/// An error of the output keeps its kind in every format, so that the caller can recognise a broken pipe.
pub struct ListingSink<W: Write> {
    /// The path of each column's value in a row.
    paths: Vec<&'static str>,
    style: ListingStyle,
    output: FormatWriter<W>,
}

enum FormatWriter<W: Write> {
    Table(Box<BlockTable<W>>),
    Json(W),
    Csv(Box<csv::Writer<W>>),
}

impl<W: Write> ListingSink<W> {
    /// Starts a listing. Tables and CSV get their header even if no row follows.
    pub fn new(format: ListingFormat, columns: &[Column], style: ListingStyle, out: W) -> io::Result<Self> {
        let output = match format {
            ListingFormat::Table => FormatWriter::Table(Box::new(BlockTable::new(columns, style, out))),
            ListingFormat::Json => FormatWriter::Json(out),
            ListingFormat::Csv => {
                let mut writer = csv::Writer::from_writer(out);
                let headings = columns.iter().map(|(heading, _)| heading.to_lowercase());
                writer.write_record(headings).map_err(into_io_error)?;
                FormatWriter::Csv(Box::new(writer))
            }
        };

        let paths = columns.iter().map(|(_, path)| *path).collect();
        Ok(ListingSink { paths, style, output })
    }

    /// Narrows a table, which is then buffered until the end. Call it before the first row.
    pub fn fit_to(&mut self, fit: TerminalFit) {
        if let FormatWriter::Table(table) = &mut self.output {
            table.style.block_rows = None;
            table.fit = Some(fit);
        }
    }

    /// Writes a row that is a JSON value.
    pub fn write_value(&mut self, row: &Value) -> io::Result<()> {
        let ListingStyle { csv_cell, table_cell, .. } = self.style;
        match &mut self.output {
            FormatWriter::Table(table) => {
                table.push(self.paths.iter().map(|path| table_cell(row, path)).collect())
            }
            FormatWriter::Json(out) => write_json_line(out, row),
            FormatWriter::Csv(writer) => {
                let cells = self.paths.iter().map(|path| csv_text(&csv_cell(row, path)).into_owned());
                writer.write_record(cells).map_err(into_io_error)
            }
        }
    }

    /// Writes a row of any type. JSON output keeps the order of its fields.
    pub fn write_item(&mut self, row: &impl Serialize) -> io::Result<()> {
        if let FormatWriter::Json(out) = &mut self.output {
            return write_json_line(out, row);
        }

        let row = serde_json::to_value(row)
            .map_err(|error| io::Error::other(format!("cannot format a row: {error}")))?;
        self.write_value(&row)
    }

    /// Writes a row that is already encoded as one JSON object without a line break. JSON output copies it unparsed.
    pub fn write_encoded(&mut self, row: &[u8]) -> io::Result<()> {
        if let FormatWriter::Json(out) = &mut self.output {
            out.write_all(row)?;
            return out.write_all(b"\n");
        }

        let row: Value = serde_json::from_slice(row)?;
        self.write_value(&row)
    }

    /// Writes the buffered rows and flushes the output.
    pub fn finish(self) -> io::Result<()> {
        match self.output {
            FormatWriter::Table(mut table) => table.finish(&self.paths),
            FormatWriter::Json(mut out) => out.flush(),
            FormatWriter::Csv(mut writer) => writer.flush(),
        }
    }
}

fn write_json_line(out: &mut impl Write, row: &impl Serialize) -> io::Result<()> {
    serde_json::to_writer(&mut *out, row)?;
    out.write_all(b"\n")
}

/// Unwraps the I/O error inside a CSV error. The `From` conversion would lose its kind.
fn into_io_error(error: csv::Error) -> io::Error {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error,
        other => io::Error::other(format!("{other:?}")),
    }
}

/// A table that is written in blocks of rows. A column is at least as wide as in the earlier blocks.
struct BlockTable<W> {
    style: ListingStyle,
    /// The rows that are not written yet. Only the first block has a header.
    block: Table,
    /// The width of each column so far, with padding.
    widths: Vec<u16>,
    fit: Option<TerminalFit>,
    out: W,
}

impl<W: Write> BlockTable<W> {
    fn new(columns: &[Column], style: ListingStyle, out: W) -> Self {
        let mut block = Table::new();
        block.set_header(table_headings(columns));
        BlockTable { style, block, widths: Vec::new(), fit: None, out }
    }

    fn push(&mut self, cells: Vec<String>) -> io::Result<()> {
        self.block.add_row(cells);
        if self.style.block_rows.is_some_and(|limit| self.block.row_count() >= limit) {
            self.write_block()?;
        }
        Ok(())
    }

    fn finish(&mut self, paths: &[&str]) -> io::Result<()> {
        if self.block.is_empty() && self.block.header().is_none() {
            return Ok(());
        }

        if let Some(fit) = self.fit {
            fit.hide_columns(&mut self.block, paths);
        }
        self.write_block()
    }

    fn write_block(&mut self) -> io::Result<()> {
        let mut block = std::mem::take(&mut self.block);
        block.load_style(presets::NOTHING);

        let minimums = self.widths.iter().map(|width| ColumnConstraint::LowerBoundary(Width::Fixed(*width)));
        block.set_constraints(minimums);

        let content_widths = block.column_max_content_widths();
        self.widths.resize(content_widths.len(), 0);
        for (width, content_width) in self.widths.iter_mut().zip(content_widths) {
            *width = content_width.saturating_add(CELL_PADDING).max(*width);
        }

        for line in block.lines() {
            writeln!(self.out, "{}", line.trim_end())?;
        }
        self.out.flush()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::list::cell_at;

    #[test]
    fn csv_write_error_converts_to_an_io_error_that_is_still_broken_pipe() {
        let error = csv::Error::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(into_io_error(error).kind(), io::ErrorKind::BrokenPipe);
    }

    #[test]
    fn streamed_terminal_table_keeps_its_column_widths_and_prints_one_header() {
        const COLUMNS: &[Column] = &[("NAME", "name"), ("TOTAL", "total")];
        let style = ListingStyle { csv_cell: cell_at, table_cell: cell_at, block_rows: Some(1) };
        let mut out = Vec::new();

        let mut sink = ListingSink::new(ListingFormat::Table, COLUMNS, style, &mut out).unwrap();
        sink.write_value(&json!({"name": "a long name of a device", "total": 1})).unwrap();
        sink.write_value(&json!({"name": "b", "total": 2})).unwrap();
        sink.finish().unwrap();

        let text = String::from_utf8(out).unwrap();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 3, "{text}");
        assert!(lines[0].contains("NAME"), "{text}");
        assert_eq!(lines[1].find('1').unwrap(), lines[2].find('2').unwrap(), "{text}");
    }

    #[test]
    fn terminal_table_leaves_out_empty_columns_and_optional_ones_that_do_not_fit() {
        const COLUMNS: &[Column] = &[("NAME", "name"), ("NODE", "node"), ("MAC", "mac"), ("ID", "id")];
        let style = ListingStyle { csv_cell: cell_at, table_cell: cell_at, block_rows: Some(1) };

        for (width, wanted) in [(15, " NAME  MAC  ID"), (14, " NAME  MAC"), (3, " NAME")] {
            let mut out = Vec::new();
            let mut sink = ListingSink::new(ListingFormat::Table, COLUMNS, style, &mut out).unwrap();
            sink.fit_to(TerminalFit { width, optional: &["id", "mac"] });
            sink.write_value(&json!({"name": "a", "id": "1"})).unwrap();
            sink.write_value(&json!({"name": "b", "id": "2", "mac": "m"})).unwrap();
            sink.finish().unwrap();

            assert_eq!(String::from_utf8(out).unwrap().lines().next(), Some(wanted));
        }
    }
}
