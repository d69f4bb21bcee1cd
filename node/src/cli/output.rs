//! Output formatting: tables, JSON lines or CSV on stdout or in the file of `--output`; errors and warnings on stderr.
//!
//! `quire_web::listing` writes the listings. This file supplies the text of their cells.

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::path::Path;

use parking_lot::Mutex;
use quire_platform::owner::as_caller;
pub(crate) use quire_web::columns::Column;
pub(crate) use quire_web::format_duration;
use quire_web::list::cell_at;
pub(crate) use quire_web::listing::{ListingFormat as OutputFormat, columns_for as columns};
use quire_web::listing::{ListingSink, ListingStyle, TerminalFit};
use serde::Serialize;
use serde_json::{Value, json};

use super::file::AtomicFile;

/// Table rows that are laid out together: about 300 KB.
const BLOCK_ROWS: usize = 1_000;

/// The file of `--output`, while its command runs.
static OUTPUT_FILE: Mutex<Option<File>> = Mutex::new(None);

/// Where a command's result goes: stdout, or the file of `--output`.
pub(crate) struct ResultStream;

impl ResultStream {
    pub(crate) fn is_terminal() -> bool {
        OUTPUT_FILE.lock().is_none() && io::stdout().is_terminal()
    }
}

impl Write for ResultStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match OUTPUT_FILE.lock().as_mut() {
            Some(file) => file.write(bytes),
            None => io::stdout().write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        // The file has no buffer.
        io::stdout().flush()
    }
}

/// Runs a command, and replaces the file at `path` with its result. A command that fails leaves the file as it is, unless
/// it `has_result_on_failure` and has printed one.
pub(super) fn into_file(
    path: &Path,
    has_result_on_failure: bool,
    command: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    // Renaming would replace a device or a link itself.
    let is_special = as_caller(path, || fs::symlink_metadata(path)).is_ok_and(|found| !found.is_file());
    anyhow::ensure!(!is_special, "{} is not a regular file: name another for --output", path.display());

    let target = AtomicFile::new(path, true)?.for_user();
    *OUTPUT_FILE.lock() = Some(target.create()?);
    let outcome = command();
    let has_printed =
        OUTPUT_FILE.lock().take().is_some_and(|file| file.metadata().is_ok_and(|file| file.len() > 0));

    if outcome.is_ok() || has_result_on_failure && has_printed {
        target.persist()?;
    }
    outcome
}

/// Prints a listing whose rows are in memory.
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
pub(crate) struct ListingPrinter(ListingSink<io::BufWriter<ResultStream>>);

impl ListingPrinter {
    pub(crate) fn new(format: OutputFormat, columns: &'static [Column]) -> io::Result<ListingPrinter> {
        let out = io::BufWriter::new(ResultStream);
        ListingSink::new(format, columns, listing_style(), out).map(ListingPrinter)
    }

    /// On a terminal, leaves out a table's empty columns, and the `optional` ones that do not fit.
    pub(crate) fn fit_terminal(&mut self, optional: &'static [&'static str]) {
        if let Some(fit) = TerminalFit::of_stdout(optional).filter(|_| ResultStream::is_terminal()) {
            self.0.fit_to(fit);
        }
    }

    /// Adds a row as the node sent it: one JSON object without a line break.
    pub(crate) fn line(&mut self, line: &[u8]) -> io::Result<()> {
        self.0.write_encoded(line)
    }

    pub(crate) fn row(&mut self, row: &Value) -> io::Result<()> {
        self.0.write_value(row)
    }

    /// Prints the buffered rows.
    pub(crate) fn finish(self) -> io::Result<()> {
        self.0.finish()
    }
}

fn listing_style() -> ListingStyle {
    ListingStyle { csv_cell: cell, table_cell: cell, block_rows: Some(BLOCK_ROWS) }
}

/// The text of the value at a dotted `path`, or an empty text if there is none.
///
/// A path through an array of objects gives the values of all its items, separated by spaces.
pub(crate) fn cell(row: &Value, path: &str) -> String {
    if let Some((key, rest)) = path.split_once('.') {
        return match row.get(key) {
            Some(Value::Array(items)) => {
                items.iter().map(|item| cell(item, rest)).collect::<Vec<_>>().join(" ")
            }
            Some(value) => cell(value, rest),
            None => String::new(),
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

/// Prints one object: as JSON, as CSV rows of name and value, or as `text` in place of a table.
pub(crate) fn object(format: OutputFormat, value: &impl Serialize, text: &str) -> io::Result<()> {
    match format {
        OutputFormat::Json => list(format, &[], std::slice::from_ref(value)),
        OutputFormat::Csv => print_fields_as_csv(&serde_json::to_value(value)?),
        OutputFormat::Table => line(text),
    }
}

fn print_fields_as_csv(object: &Value) -> io::Result<()> {
    const COLUMNS: &[Column] = &[("NAME", "name"), ("VALUE", "value")];
    let mut fields = Vec::new();
    flatten("", object, &mut fields);

    // `flatten` has made the cells' text already.
    let style = ListingStyle { csv_cell: cell_at, ..listing_style() };
    let mut sink = ListingSink::new(OutputFormat::Csv, COLUMNS, style, ResultStream)?;
    for [name, value] in fields {
        sink.write_value(&json!({"name": name, "value": value}))?;
    }
    sink.finish()
}

/// Appends the dotted path and the text of every scalar in `value`. An array index is a step of the path: `list.0.name`.
pub(crate) fn flatten(path: &str, value: &Value, into: &mut Vec<[String; 2]>) {
    let child_path = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match value {
        Value::Object(object) => {
            for (name, field) in object {
                flatten(&child_path(name), field, into);
            }
        }
        Value::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                flatten(&child_path(&index.to_string()), item, into);
            }
        }
        Value::String(text) => into.push([path.to_owned(), strip_control_chars(text)]),
        Value::Null => {}
        Value::Bool(_) | Value::Number(_) => into.push([path.to_owned(), value.to_string()]),
    }
}

/// Formats a number with its noun: `1 unit`, `7 units`.
pub(crate) fn pluralize(number: u64, singular: &str) -> String {
    format!("{number} {singular}{}", if number == 1 { "" } else { "s" })
}

/// Prints a line of text on stdout.
pub(crate) fn line(text: &str) -> io::Result<()> {
    ResultStream.write_all(format!("{text}\n").as_bytes())
}

/// True if the only failure is that the reader of stdout has closed it.
pub(crate) fn is_broken_pipe(error: &anyhow::Error) -> bool {
    let kind = error.downcast_ref::<io::Error>().map(io::Error::kind);
    kind == Some(io::ErrorKind::BrokenPipe)
}

/// Prints an error and its causes on stderr.
pub(crate) fn print_error(error: &anyhow::Error) {
    // If stderr is closed, there is nowhere to report that.
    drop(writeln!(io::stderr().lock(), "quire: {error:#}"));
}

/// Prints an informational line on stderr.
pub(crate) fn print_note(text: &str) {
    drop(writeln!(io::stderr().lock(), "{text}"));
}

/// Prints a warning on stderr.
pub(crate) fn warn(text: &str) {
    drop(writeln!(io::stderr().lock(), "quire: warning: {text}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cli_output_distinguishes_a_broken_pipe_from_other_errors() {
        let io_error = |kind: io::ErrorKind| anyhow::Error::from(io::Error::from(kind));
        assert!(is_broken_pipe(&io_error(io::ErrorKind::BrokenPipe)));
        assert!(!is_broken_pipe(&io_error(io::ErrorKind::StorageFull)));
        assert!(!is_broken_pipe(&anyhow::anyhow!("something else")));
    }

    #[test]
    fn pluralize_adds_an_s_except_for_one() {
        assert_eq!(pluralize(1, "unit"), "1 unit");
        assert_eq!(pluralize(2, "unit"), "2 units");
    }

    #[test]
    fn cli_output_flattens_a_json_object_to_dotted_paths_and_values() {
        let value = json!({"a": {"b": 1, "c": null}, "list": [{"d": "x\ty"}, true]});

        let mut fields = Vec::new();
        flatten("", &value, &mut fields);

        let shown: Vec<String> = fields.iter().map(|field| field.join("=")).collect();
        assert_eq!(shown, ["a.b=1", "list.0.d=x y", "list.1=true"]);
    }

    #[test]
    fn cli_table_cell_shows_the_value_at_its_json_path_or_is_empty_if_missing() {
        let row = json!({"counters": {"total": 7}, "via": ["snmpv2c", "http"], "name": "a\u{1b}[2J"});
        assert_eq!(cell(&row, "counters.total"), "7");
        assert_eq!(cell(&row, "counters.mono"), "");
        assert_eq!(cell(&row, "via"), "snmpv2c http");
        assert_eq!(cell(&row, "name"), "a [2J");

        let owed = json!({"owed": [{"target": "a"}, {"target": "b"}]});
        assert_eq!(cell(&owed, "owed.target"), "a b");
        assert_eq!(cell(&row, "owed.target"), "");
    }
}
