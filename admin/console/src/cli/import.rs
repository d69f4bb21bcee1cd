//! The commands `import` and `import-report`.

use std::io;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow, ensure};
use quire_admin::clock;
use quire_admin::import::report::{REPORT_COLUMNS, compare_import};
use quire_admin::import::{FleetImport, ImportDateOrder, ROW_COLUMNS, import_fleet, read_fleet};
use quire_admin::list::writer::{ListingFormat, print_line};
use quire_admin::model::choice::parse_choice;
use quire_admin::sheet::{MAX_SHEET_BYTES, SheetColumn};
use quire_admin::store::AdminStore;
use quire_web::input_file;

use crate::cli::{List, print};

/// A table is laid out in memory, so a long one is printed in parts.
const TABLE_ROWS: usize = 2_000;

#[derive(Debug, clap::Args)]
pub(super) struct ImportArgs {
    /// A CSV or xlsx file, or - for standard input
    file: PathBuf,
    /// Only print what would change
    #[arg(long)]
    preview: bool,
    /// What to read from a column, such as "Cust. Name=customer" or "Total=unused"; can be repeated
    #[arg(long, value_name = "HEADING=COLUMN", value_parser = parse_assignment)]
    column: Vec<(String, SheetColumn)>,
    /// How to read a date such as 01/06/2026; by default, the other dates of its column decide
    #[arg(long, value_enum, value_name = "ORDER")]
    date_order: Option<ImportDateOrder>,
    /// How to print the rows that change something or are not used
    #[arg(long, value_enum, default_value_t)]
    format: ListingFormat,
}

fn parse_assignment(text: &str) -> Result<(String, SheetColumn), String> {
    let usage = "write the heading and what its column holds, such as \"Cust. Name=customer\"";
    let (heading, column) = text.rsplit_once('=').ok_or(usage)?;
    let column = parse_choice("COLUMN", column.trim()).map_err(|error| error.to_string())?.ok_or(usage)?;

    Ok((heading.to_owned(), column))
}

/// Prints the rows and the notes of an import.
pub(super) fn print_result(
    format: ListingFormat,
    columns: &[quire_web::columns::Column],
    FleetImport { rows, notes, .. }: &FleetImport,
) -> anyhow::Result<()> {
    match format {
        ListingFormat::Table => rows.chunks(TABLE_ROWS).try_for_each(|rows| print(format, columns, rows))?,
        _ => print(format, columns, rows)?,
    }

    for note in notes {
        print_line(io::stderr(), &format!("quire-admin: {note}"));
    }
    Ok(())
}

pub(super) async fn run(store: &AdminStore, args: &ImportArgs) -> anyhow::Result<()> {
    let assigned = args.column.iter().cloned().collect();
    let read = || {
        read_fleet(&input_file::read_bytes(&args.file, MAX_SHEET_BYTES)?, &assigned)
            .map_err(|refusal| anyhow!(refusal.why))
    };
    let sheet = read().with_context(|| format!("read {}", input_file::display_name(&args.file)))?;

    let result = import_fleet(store, sheet, args.date_order, !args.preview, clock::now()).await?;

    print_result(args.format, ROW_COLUMNS, &result)?;
    ensure!(result.not_used == 0, "{}", result.summary());
    print_line(io::stderr(), &result.summary());
    Ok(())
}

pub(super) async fn report(store: &AdminStore, list: &List) -> anyhow::Result<()> {
    let scope = list.scope(store).await?;
    let lines = compare_import(&scope.store).await?;
    print(list.format, REPORT_COLUMNS, &scope.keep(lines).await?)
}
