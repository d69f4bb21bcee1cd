//! Output formatting: tables, JSON lines or CSV on stdout; errors and warnings on stderr.

use std::io::{self, IsTerminal as _, Write as _};

use clap::ValueEnum;
use comfy_table::presets;
use comfy_table::{ColumnConstraint, ContentArrangement, Table, Width};
use quire_proto::input::csv_text;
pub(crate) use quire_web::columns::Column;
use quire_web::columns::{Columns, table_headings};
pub(crate) use quire_web::format_duration;
use serde::Serialize;
use serde_json::Value;

/// How listings are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum OutputFormat {
    /// Aligned columns.
    #[default]
    Table,
    /// One JSON object per line.
    Json,
    /// Comma-separated with a header.
    Csv,
}

/// The columns of a listing that the Web Admin has, too.
pub(crate) fn columns(of: Columns, format: OutputFormat) -> &'static [Column] {
    if format == OutputFormat::Csv { of.csv } else { of.table }
}

/// Prints a listing.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn list(
    format: OutputFormat,
    columns: &'static [Column],
    rows: &[impl Serialize],
) -> io::Result<()> {
    let mut listing = ListingPrinter::new(format, columns)?;
    rows.iter().try_for_each(|row| listing.row(&serde_json::to_value(row)?))?;
    listing.finish()
}

/// Prints a listing of any length as its rows arrive.
pub(crate) struct ListingPrinter(Sink);

enum Sink {
    Lines(io::BufWriter<io::Stdout>),
    Csv(Box<csv::Writer<io::Stdout>>, &'static [Column]),
    Table(BlockTable),
}

/// A table that is printed in blocks of rows. A column is at least as wide as in the earlier blocks.
struct BlockTable {
    columns: &'static [Column],
    rows: Vec<Vec<String>>,
    widths: Vec<u16>,
    header_printed: bool,
}

/// Table rows that are laid out together: about 300 KB.
const BLOCK_ROWS: usize = 1_000;

impl ListingPrinter {
    pub(crate) fn new(format: OutputFormat, columns: &'static [Column]) -> io::Result<ListingPrinter> {
        Ok(ListingPrinter(match format {
            OutputFormat::Json => Sink::Lines(io::BufWriter::new(io::stdout())),
            OutputFormat::Csv => {
                let mut out = csv::Writer::from_writer(io::stdout());
                out.write_record(columns.iter().map(|(heading, _)| heading.to_lowercase()))
                    .map_err(into_io_error)?;
                Sink::Csv(Box::new(out), columns)
            }
            OutputFormat::Table => {
                let (rows, widths) = (Vec::new(), Vec::new());
                Sink::Table(BlockTable { columns, rows, widths, header_printed: false })
            }
        }))
    }

    /// Takes a row as the node wrote it: one object, no line break in it.
    ///
    /// # Errors
    /// When it is none, or stdout is closed.
    pub(crate) fn line(&mut self, line: &[u8]) -> io::Result<()> {
        match &mut self.0 {
            Sink::Lines(out) => {
                out.write_all(line)?;
                out.write_all(b"\n")
            }
            Sink::Csv(..) | Sink::Table(_) => self.row(&serde_json::from_slice(line)?),
        }
    }

    /// Takes a row.
    ///
    /// # Errors
    /// When stdout is closed.
    pub(crate) fn row(&mut self, row: &Value) -> io::Result<()> {
        match &mut self.0 {
            Sink::Lines(out) => {
                serde_json::to_writer(&mut *out, row)?;
                out.write_all(b"\n")
            }
            Sink::Csv(out, columns) => {
                let cells = columns.iter().map(|(_, path)| csv_text(&cell(row, path)).into_owned());
                out.write_record(cells).map_err(into_io_error)
            }
            Sink::Table(blocks) => blocks.row(row),
        }
    }

    /// Prints what is left.
    ///
    /// # Errors
    /// When stdout is closed.
    pub(crate) fn finish(self) -> io::Result<()> {
        match self.0 {
            Sink::Lines(mut out) => out.flush(),
            Sink::Csv(mut out, _) => out.flush(),
            Sink::Table(blocks) if blocks.rows.is_empty() && blocks.header_printed => Ok(()),
            Sink::Table(mut blocks) => blocks.print(),
        }
    }
}

impl BlockTable {
    fn row(&mut self, row: &Value) -> io::Result<()> {
        self.rows.push(self.columns.iter().map(|(_, path)| cell(row, path)).collect());
        if self.rows.len() < BLOCK_ROWS { Ok(()) } else { self.print() }
    }

    fn print(&mut self) -> io::Result<()> {
        writeln!(io::stdout().lock(), "{}", self.layout())
    }

    fn layout(&mut self) -> String {
        let mut table = Table::new();
        table.load_style(presets::NOTHING);
        if !std::mem::replace(&mut self.header_printed, true) {
            table.set_header(table_headings(self.columns));
        }
        if io::stdout().is_terminal() {
            table.set_content_arrangement(ContentArrangement::Dynamic);
        }
        for row in self.rows.drain(..) {
            table.add_row(row);
        }
        let least = self.widths.iter().map(|width| ColumnConstraint::LowerBoundary(Width::Fixed(*width)));
        table.set_constraints(least.collect::<Vec<_>>());
        // A constraint counts the blanks beside the content.
        let widths = table.column_max_content_widths().into_iter().map(|width| width + 2);
        let before = std::mem::take(&mut self.widths).into_iter().chain(std::iter::repeat(0));
        self.widths = widths.zip(before).map(|(now, before)| now.max(before)).collect();
        table.trim_fmt()
    }
}

/// The text of the value at `path`, whose steps are joined by dots; empty where it is not known. Of a list of objects those
/// of all.
pub(crate) fn cell(row: &Value, path: &str) -> String {
    if let Some((step, rest)) = path.split_once('.') {
        return match row.get(step) {
            Some(Value::Array(items)) => {
                items.iter().map(|item| cell(item, rest)).collect::<Vec<_>>().join(" ")
            }
            value => value.map_or_else(String::new, |value| cell(value, rest)),
        };
    }
    match row.get(path) {
        None | Some(Value::Null) => String::new(),
        Some(Value::String(text)) => strip_control_chars(text),
        Some(Value::Array(items)) => items
            .iter()
            .map(|item| item.as_str().map_or_else(|| item.to_string(), strip_control_chars))
            .collect::<Vec<_>>()
            .join(" "),
        Some(other) => other.to_string(),
    }
}

/// Replaces control characters with spaces: text from a device may contain terminal escapes.
pub(super) fn strip_control_chars(text: &str) -> String {
    quire_proto::text::strip_bidi(text).chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Prints one object: as it is, as `text`, or as rows of name and value.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn object(format: OutputFormat, value: &impl Serialize, text: &str) -> io::Result<()> {
    match format {
        OutputFormat::Json => list(format, &[], std::slice::from_ref(value)),
        OutputFormat::Csv => {
            let mut out = csv::Writer::from_writer(io::stdout());
            out.write_record(["name", "value"]).map_err(into_io_error)?;
            let mut fields = Vec::new();
            flatten("", &serde_json::to_value(value)?, &mut fields);
            for field in &fields {
                out.write_record(field.iter().map(|cell| csv_text(cell).into_owned()))
                    .map_err(into_io_error)?;
            }
            out.flush()
        }
        OutputFormat::Table => line(text),
    }
}

/// Every value of an object with the path that [`cell`] finds it by, and the place in lists as a step of it.
pub(crate) fn flatten(path: &str, value: &Value, into: &mut Vec<[String; 2]>) {
    let step = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match value {
        Value::Object(object) => object.iter().for_each(|(name, value)| flatten(&step(name), value, into)),
        Value::Array(items) => {
            (0..).zip(items).for_each(|(at, value): (u32, _)| flatten(&step(&at.to_string()), value, into));
        }
        Value::String(text) => into.push([path.to_owned(), strip_control_chars(text)]),
        Value::Null => {}
        Value::Bool(_) | Value::Number(_) => into.push([path.to_owned(), value.to_string()]),
    }
}

/// Unwraps the I/O error inside a CSV error, so that a broken pipe is recognised by its kind.
fn into_io_error(error: csv::Error) -> io::Error {
    match error.into_kind() {
        csv::ErrorKind::Io(error) => error,
        other => io::Error::other(format!("{other:?}")),
    }
}

/// Formats a number with its noun: `1 unit`, `7 units`.
pub(crate) fn pluralize(number: u64, one: &str) -> String {
    format!("{number} {one}{}", if number == 1 { "" } else { "s" })
}

/// Prints a line of text.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn line(text: &str) -> io::Result<()> {
    writeln!(io::stdout().lock(), "{text}")
}

/// True if the only failure is that the reader of stdout has closed it.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    kind == Some(io::ErrorKind::BrokenPipe)
}

/// Prints an error and its causes on stderr.
pub(crate) fn print_error(error: &anyhow::Error) {
    // Nothing is left to tell when the terminal is gone.
    drop(writeln!(io::stderr().lock(), "quire: {error:#}"));
}

/// Prints an informational line on stderr.
pub(crate) fn print_note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}

/// Warns on stderr.
pub(crate) fn warn(text: &str) {
    drop(writeln!(io::stderr().lock(), "quire: warning: {text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_that_was_closed_is_no_failure_and_a_full_disk_is() {
        let trouble = |kind: io::ErrorKind| anyhow::Error::from(io::Error::from(kind));
        assert!(is_broken_pipe(&trouble(io::ErrorKind::BrokenPipe)));
        assert!(!is_broken_pipe(&trouble(io::ErrorKind::StorageFull)));
        assert!(!is_broken_pipe(&anyhow::anyhow!("something else")));
    }

    #[test]
    fn a_reader_of_csv_may_leave_too() {
        let error = csv::Error::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert!(is_broken_pipe(&into_io_error(error).into()));
    }

    #[test]
    fn one_thing_is_said_otherwise_than_several() {
        assert_eq!((pluralize(1, "unit"), pluralize(2, "unit")), ("1 unit".to_owned(), "2 units".to_owned()));
    }

    #[test]
    fn the_blocks_of_a_table_stand_below_each_other() {
        const COLUMNS: &[Column] = &[("NAME", "name"), ("TOTAL", "total")];
        let mut blocks =
            BlockTable { columns: COLUMNS, rows: Vec::new(), widths: Vec::new(), header_printed: false };
        let row = |name: &str, total: u64| serde_json::json!({"name": name, "total": total});
        blocks.row(&row("a long name of a device", 1)).unwrap();
        let first = blocks.layout();
        blocks.row(&row("b", 2)).unwrap();
        let second = blocks.layout();
        let column = |text: &str, what: &str| text.lines().last().and_then(|line| line.find(what));
        assert_eq!(column(&first, "1"), column(&second, "2"), "{first}\n{second}");
        assert!(first.contains("NAME") && !second.contains("NAME"));
    }

    #[test]
    fn an_object_is_flattened_to_names_and_values() {
        let value = serde_json::json!({"a": {"b": 1, "c": null}, "list": [{"d": "x\ty"}, true]});
        let mut fields = Vec::new();
        flatten("", &value, &mut fields);
        let shown: Vec<String> = fields.iter().map(|field| field.join("=")).collect();
        assert_eq!(shown, ["a.b=1", "list.0.d=x y", "list.1=true"]);
    }

    #[test]
    fn cells_follow_paths_and_leave_the_unknown_empty() {
        let row =
            serde_json::json!({"counters": {"total": 7}, "via": ["snmpv2c", "http"], "name": "a\u{1b}[2J"});
        assert_eq!(cell(&row, "counters.total"), "7");
        assert_eq!(cell(&row, "counters.mono"), "");
        assert_eq!(cell(&row, "via"), "snmpv2c http");
        let owed = serde_json::json!({"owed": [{"target": "a"}, {"target": "b"}]});
        assert_eq!(
            (cell(&owed, "owed.target"), cell(&row, "owed.target")),
            ("a b".to_owned(), String::new())
        );
        assert_eq!(cell(&row, "name"), "a [2J");
    }
}
