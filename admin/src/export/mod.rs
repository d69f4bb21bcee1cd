//! Usage as a CSV or xlsx file, for downloads, the command line and delivered bills.
//!
//! This file has the options of an export. `columns` lists the available columns, `layouts` stores the users' choices
//! of columns, and `cells` has a layout's date and number formats and its meter codes. `writer` writes the two file
//! formats, and `spool` connects it to the stream of usage lines. `feed` exports lifetime meters in place of usage.
//!
//! Invariant: memory does not grow with the number of lines. There are two exceptions: a feed holds the lines of one
//! site, and an export with price columns holds the price of each line.
//!
//! Invariant: no text becomes a formula. CSV cells and headers pass `csv_text`, and xlsx cells are typed.

pub mod cells;
pub mod columns;
pub mod feed;
pub mod layouts;
pub mod spool;
mod writer;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::export::cells::CellOptions;
use crate::export::columns::LayoutColumn;

/// The type of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ExportFormat {
    /// Text in UTF-8
    #[default]
    Csv,
    /// An Excel workbook
    Xlsx,
}

impl ExportFormat {
    pub const CHOICES: [(&str, &str); 2] = [("xlsx", "Excel workbook (xlsx)"), ("csv", "CSV")];

    pub fn content_type(self) -> &'static str {
        match self {
            ExportFormat::Csv => "text/csv; charset=utf-8",
            ExportFormat::Xlsx => "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet",
        }
    }
}

/// What separates the cells of a CSV file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CsvDelimiter {
    #[default]
    #[value(alias = ",")]
    Comma,
    #[value(alias = ";")]
    Semicolon,
    #[value(alias = "\t", alias = "\\t")]
    Tab,
    #[value(alias = "|")]
    Pipe,
}

impl CsvDelimiter {
    /// The options of the form field. The first one keeps the layout's delimiter.
    pub const CHOICES: [(&str, &str); 5] = [
        ("", "As in the layout"),
        ("comma", "Comma"),
        ("semicolon", "Semicolon"),
        ("tab", "Tab"),
        ("pipe", "Vertical bar"),
    ];

    fn byte(self) -> u8 {
        match self {
            CsvDelimiter::Comma => b',',
            CsvDelimiter::Semicolon => b';',
            CsvDelimiter::Tab => b'\t',
            CsvDelimiter::Pipe => b'|',
        }
    }
}

/// How a file is written.
#[derive(Clone, Debug)]
pub struct ExportStyle {
    pub format: ExportFormat,
    /// Empty without a layout.
    pub columns: Vec<LayoutColumn>,
    pub cells: CellOptions,
    pub delimiter: CsvDelimiter,
    /// Begins a CSV file with a byte order mark, by which spreadsheets recognise UTF-8.
    pub byte_order_mark: bool,
}

impl ExportStyle {
    /// Uses the columns `names`, unless a layout has already chosen some.
    pub fn or_columns(mut self, names: &[impl AsRef<str>]) -> Self {
        if self.columns.is_empty() {
            self.columns = names.iter().map(|name| LayoutColumn::named(name.as_ref())).collect();
        }
        self
    }
}
