//! The command `layout`, and the files that `usage` writes.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand, ValueEnum};
use quire_admin::billing::report::UsageReport;
use quire_admin::export::cells::DecimalMark;
use quire_admin::export::columns::{self, LayoutColumn};
use quire_admin::export::layouts::{
    LAYOUT_COLUMNS, LayoutChange, export_style, layouts, remove_layout, save_layout,
};
use quire_admin::export::spool::export_usage;
use quire_admin::export::{CsvDelimiter, ExportFormat};
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::store::AdminStore;
use quire_web::input_file::as_caller;

use crate::cli::print;
use crate::cli::sites::with_hint;

/// How usage is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum UsageFormat {
    /// Aligned columns.
    Table,
    /// One JSON object per line.
    Json,
    /// Comma-separated with a header.
    Csv,
    /// An Excel workbook.
    Xlsx,
}

#[derive(Args, Debug)]
pub(super) struct UsageOutputOptions {
    /// Output format [default: table]
    #[arg(long, value_enum)]
    format: Option<UsageFormat>,
    /// Write to this file instead of standard output. Without --format it is CSV, or xlsx by its name
    #[arg(long, short, value_name = "FILE", conflicts_with = "sums")]
    output: Option<PathBuf>,
    /// The columns of this saved layout, in CSV (the default with this option) or xlsx
    #[arg(long, value_name = "NAME", conflicts_with = "sums")]
    layout: Option<String>,
    /// What separates the cells of CSV [default: that of the layout, or comma]
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "sums")]
    delimiter: Option<CsvDelimiter>,
}

/// What `usage` writes.
pub(super) enum UsageOutput {
    Listing(ListingFormat),
    File(ExportFormat),
}

impl UsageOutputOptions {
    /// Chooses the output that the options ask for or imply. An error means wrong usage of the command line.
    pub(super) fn choose(&self, sums: bool) -> Result<UsageOutput, &'static str> {
        let wants_file = self.output.is_some() || self.layout.is_some() || self.delimiter.is_some();
        let extension = self.output.as_ref().and_then(|path| path.extension());
        let implied = match extension {
            Some(extension) if extension.eq_ignore_ascii_case("xlsx") => UsageFormat::Xlsx,
            _ if wants_file => UsageFormat::Csv,
            _ => UsageFormat::Table,
        };

        match self.format.unwrap_or(implied) {
            UsageFormat::Table | UsageFormat::Json if wants_file => {
                Err("--output, --layout and --delimiter need --format csv or xlsx")
            }
            UsageFormat::Table => Ok(UsageOutput::Listing(ListingFormat::Table)),
            UsageFormat::Json => Ok(UsageOutput::Listing(ListingFormat::Json)),
            UsageFormat::Csv if sums => Ok(UsageOutput::Listing(ListingFormat::Csv)),
            UsageFormat::Csv => Ok(UsageOutput::File(ExportFormat::Csv)),
            UsageFormat::Xlsx if self.output.is_none() && io::stdout().is_terminal() => {
                Err("a workbook cannot be shown in a terminal: add --output FILE")
            }
            UsageFormat::Xlsx if sums => Err("a workbook has one line for each device: leave out --sums"),
            UsageFormat::Xlsx => Ok(UsageOutput::File(ExportFormat::Xlsx)),
        }
    }

    /// Writes a report, and returns its number of lines. The output file is opened only once the export is complete.
    pub(super) async fn write(
        &self,
        store: &AdminStore,
        report: &UsageReport,
        format: ExportFormat,
    ) -> anyhow::Result<u64> {
        let style = export_style(store, format, self.layout.as_deref(), self.delimiter)
            .await
            .map_err(with_hint("layout list"))?;
        let mut export = export_usage(store, report, style).await?;

        match self.output.as_ref().filter(|path| path.as_os_str() != "-") {
            Some(path) => {
                let written = as_caller(path, || std::fs::File::create(path))
                    .and_then(|mut file| io::copy(&mut export.file, &mut file));
                written.with_context(|| format!("write {}", path.display()))?;
            }
            None => {
                let mut out = io::stdout().lock();
                io::copy(&mut export.file, &mut out)?;
                io::Write::flush(&mut out)?;
            }
        }

        Ok(export.lines)
    }
}

#[derive(Args, Debug)]
pub(super) struct LayoutOptions {
    /// A column, optionally with its header: "serial=Serial no." or "constant:TEXT=Header"; repeat it in the order of the file
    #[arg(long, value_name = "COLUMN[=HEADER]")]
    column: Vec<String>,
    /// How dates are written, such as DD.MM.YYYY; "" for ISO 8601
    #[arg(long, value_name = "PATTERN")]
    date_pattern: Option<String>,
    /// The decimals of numbers in CSV [default: 0]
    #[arg(long, value_name = "N")]
    decimals: Option<u8>,
    /// What separates the decimals [default: point]
    #[arg(long, value_enum, ignore_case = true)]
    decimal_mark: Option<DecimalMark>,
    /// Give this meter a row of its own, with your code: "mono=BW"; repeat it for each meter
    #[arg(long, value_name = "METER=CODE", value_parser = parse_meter_code)]
    meter_code: Vec<(String, String)>,
    /// What separates the cells of CSV [default: comma]
    #[arg(long, value_enum, ignore_case = true)]
    delimiter: Option<CsvDelimiter>,
}

#[derive(Debug, Subcommand)]
pub(super) enum LayoutCommand {
    /// Save a choice of columns for exports of usage
    Add {
        /// The layout's name
        name: String,
        /// The customer that it belongs to [default: all customers share it]
        #[arg(long, value_name = "NAME")]
        customer: Option<String>,
        #[command(flatten)]
        options: LayoutOptions,
    },
    /// List layouts
    List {
        /// Output format
        #[arg(long, value_enum, default_value_t)]
        format: ListingFormat,
    },
    /// List the columns that a layout can have
    Columns,
    /// Change a layout; omitted options keep their values
    Change {
        /// The layout's name or id
        layout: String,
        /// Its new name
        #[arg(long, value_name = "NAME")]
        rename: Option<String>,
        #[command(flatten)]
        options: LayoutOptions,
    },
    /// Remove a layout
    Remove {
        /// The layout's name or id
        layout: String,
    },
}

fn parse_meter_code(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(meter, code)| (meter.to_owned(), code.to_owned()))
        .ok_or("write it as in mono=BW")
}

impl LayoutOptions {
    fn change(&self, name: Option<&String>, customer: Option<&String>) -> LayoutChange {
        let columns = self.column.iter().map(|text| {
            let (column, header) = text.split_once('=').unwrap_or((text, ""));
            let (column, value) = column.split_once(':').unwrap_or((column, ""));
            LayoutColumn { column: column.to_owned(), header: header.to_owned(), value: value.to_owned() }
        });
        let columns = (!self.column.is_empty()).then(|| columns.collect());

        LayoutChange {
            name: name.cloned(),
            customer: customer.cloned(),
            columns,
            delimiter: self.delimiter,
            date_pattern: self.date_pattern.clone(),
            decimals: self.decimals,
            decimal_mark: self.decimal_mark,
            meter_codes: (!self.meter_code.is_empty()).then(|| self.meter_code.iter().cloned().collect()),
        }
    }
}

pub(super) async fn run_layout(store: &AdminStore, command: &LayoutCommand) -> anyhow::Result<()> {
    let hint = with_hint("layout list");
    let message = match command {
        LayoutCommand::Add { options, .. } if options.column.is_empty() => {
            bail!("name at least one --column: `layout columns` lists them")
        }
        LayoutCommand::Add { name, customer, options } => {
            let change = options.change(Some(name), customer.as_ref());
            let line = save_layout(store, None, &change).await.map_err(hint)?;
            format!("added {}: {}", line.name, line.headers())
        }
        LayoutCommand::List { format } => return print(*format, LAYOUT_COLUMNS, &layouts(store).await?),
        LayoutCommand::Columns => {
            print_line(io::stdout(), &columns::offered(store).await?.join("\n"));
            return Ok(());
        }
        LayoutCommand::Change { layout, rename, options } => {
            let change = options.change(rename.as_ref(), None);
            let line = save_layout(store, Some(layout), &change).await.map_err(hint)?;
            format!("changed {}: {}", line.name, line.headers())
        }
        LayoutCommand::Remove { layout } => {
            format!("removed {}", remove_layout(store, layout).await.map_err(hint)?)
        }
    };

    print_line(io::stderr(), &message);
    Ok(())
}
