//! The command `usage`.

use std::io;

use clap::error::ErrorKind;
use clap::{Args, CommandFactory as _};
use quire_admin::billing::prices::book::PriceBook;
use quire_admin::billing::report::{UsagePeriod, UsageQuery, UsageReport, UsageSubset, usage_report};
use quire_admin::billing::usage::UsageTotals;
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_admin::list::columns::{SUMS, USAGE};
use quire_admin::list::writer::{ListingFormat, ListingWriter, print_line};
use quire_admin::model::ActionError;
use quire_admin::model::period::{Month, Period, PeriodBound};
use quire_admin::store::AdminStore;
use quire_web::listing::columns_for;

use crate::cli::export::{UsageOutput, UsageOutputOptions};
use crate::cli::{AdminCli, Zone, buffered_stdout, print};

#[derive(Args, Debug)]
pub(super) struct UsageOptions {
    /// Each customer's billing period whose last day lies in this month, such as 2026-12 [default: the last whole month]
    #[arg(long, conflicts_with_all = ["from", "to"])]
    month: Option<Month>,
    /// The start of a custom period: 2026-12-01 or 2026-12-01T08:00:00Z [default: a month before it ends]
    #[arg(long, value_name = "TIME")]
    from: Option<PeriodBound>,
    /// The end of a custom period, exclusive [default: a month after it begins]
    #[arg(long, value_name = "TIME")]
    to: Option<PeriodBound>,
    #[command(flatten)]
    filter: ListFilter,
    /// Only devices of this kind
    #[arg(long, value_enum)]
    only: Option<UsageSubset>,
    /// Only devices that match these words
    #[arg(long, value_name = "WORDS")]
    search: Option<String>,
    /// Print only the sums of each site, as a table, JSON or CSV
    #[arg(long)]
    sums: bool,
    #[command(flatten)]
    zone: Zone,
    #[command(flatten)]
    output: UsageOutputOptions,
}

/// Exits with clap's error for an invalid option.
fn exit_with_usage_error(why: impl std::fmt::Display) -> ! {
    AdminCli::command().error(ErrorKind::ValueValidation, why).exit()
}

pub(super) async fn run(mut store: AdminStore, options: &UsageOptions) -> anyhow::Result<()> {
    store.override_zone(options.zone.time_zone.clone());
    let output = options.output.choose(options.sums).unwrap_or_else(|why| exit_with_usage_error(why));

    let report = load_report(&store, options).await?;
    let line_count = match output {
        UsageOutput::Listing(format) if options.sums => return print(format, SUMS, &report.sums().await?),
        UsageOutput::Listing(format) => print_lines(&report, format).await?,
        UsageOutput::File(format) => options.output.write(&store, &report, format).await?,
    };

    if line_count == 0 {
        print_line(
            io::stderr(),
            "no device had been read by then: pages count from a device's first reading on",
        );
    }
    Ok(())
}

/// Loads the report that the options select, and prints its periods to stderr.
async fn load_report(store: &AdminStore, options: &UsageOptions) -> anyhow::Result<UsageReport> {
    let zone = &store.zone();
    let now = clock::now();
    let month = options.month.unwrap_or_else(|| Month::last_complete(zone, now));
    let exact = if options.from.is_some() || options.to.is_some() {
        let between = Period::between(options.from, options.to, zone, now);
        Some(between.unwrap_or_else(|why| exit_with_usage_error(why)))
    } else {
        None
    };

    let period = exact.map_or(UsagePeriod::Month(month), UsagePeriod::Exact);
    let text = options.search.clone().unwrap_or_default();
    let query = UsageQuery { text, only: options.only, ..UsageQuery::of(period, &options.filter) };
    let report = match usage_report(store, &query, now).await {
        Err(ActionError::Invalid(why)) => exit_with_usage_error(why),
        report => report?,
    };

    print_periods(&report, exact.unwrap_or_else(|| month.period(zone)));
    Ok(report)
}

/// Prints each period of `report` to stderr, and whether it is final. Prints `fallback` if no site is billed.
fn print_periods(report: &UsageReport, fallback: Period) {
    let mut periods: Vec<(Period, bool)> =
        report.billed_sites().map(|site| (site.period, site.is_final)).collect();
    periods.sort_by_key(|(period, is_final)| (period.to, period.from, *is_final));
    periods.dedup();
    if periods.is_empty() {
        periods.push((fallback, false));
    }

    for (period, is_final) in periods {
        let state = if is_final { "final" } else { "not final: this can still change" };
        print_line(
            io::stderr(),
            &format!("from {} to {}, {state}", period.from.rfc3339(), period.to.rfc3339()),
        );
    }
}

/// Prints the report's lines and, below a table, their sums. Returns the number of lines.
async fn print_lines(report: &UsageReport, format: ListingFormat) -> anyhow::Result<u64> {
    let prices =
        if format == ListingFormat::Json { PriceBook::load(report).await? } else { PriceBook::default() };

    let mut writer = ListingWriter::new(format, columns_for(USAGE, format), buffered_stdout())?;
    let mut sums = UsageTotals::default();
    let print_and_sum = |line| {
        sums.add(&line);
        writer.line(&prices.priced(line))
    };
    report.each(print_and_sum).await?;
    writer.finish()?;

    let line_count = sums.all.devices;
    if line_count > 0 && format == ListingFormat::Table {
        print_line(io::stdout(), "");
        print(format, SUMS, &sums.lines())?;
    }
    Ok(line_count)
}
