//! The database of the dealer benchmark: one site through the real intake, billing and forecasts, and copies of it.

use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context, Result, anyhow};
use quire_admin::database::DatabaseUrl;
use quire_admin::store::AdminStore;
use quire_admin::supplies::refresh_supplies;

use super::DealerBenchSizes;
use super::copy::{ORIGINAL, copy_original_site, site_name};
use quire_tests::history::demo::close_past_months;
use quire_tests::history::{HistoryPrinter, HistorySite, days_before, import_contracts, now, past_printers};

/// One printer in this many stopped answering five days ago.
const SILENT_EVERY: usize = 50;
/// One printer in this many was found three days ago.
pub(super) const NEW_EVERY: usize = 100;

/// The base fee, and the prices of a monochrome and of a colour page.
const PRICES: [&str; 3] = ["12", "0.0085", "0.0650"];

/// What the measurements need to know about the database.
pub(super) struct FilledDatabase {
    /// A serial number that only the last site has.
    pub(super) serial: String,
    /// The printers of the first site that are not silent.
    pub(super) printers: Vec<HistoryPrinter>,
    /// Seconds for the first forecasts of one site.
    pub(super) forecast_seconds: f64,
    /// Seconds for the monthly totals of all customers, as after an upgrade.
    pub(super) totals_seconds: f64,
}

/// Fills a new database: the PostgreSQL database at `url`, or else SQLite in `data`.
pub(super) async fn fill(data: &Path, url: Option<&str>, sizes: DealerBenchSizes) -> Result<FilledDatabase> {
    let server = url.map(str::parse::<DatabaseUrl>).transpose().map_err(|error| anyhow!("{error}"))?;
    let store = AdminStore::open(data, server.as_ref()).await?;
    let original = original_site(sizes).await?;
    let now = original.last_check_in_at;

    store.add_customer(&original.customer, original.enrolled_at).await?;
    let priced_since = days_before(original.enrolled_at, 31);
    quire_admin::sim::add_price_plan(&store, &original.customer, priced_since, PRICES).await?;
    original.load(&store).await?;
    import_contracts(&store, &original.printers.iter().collect::<Vec<_>>()).await?;
    close_past_months(&store, now).await?;
    quire_admin::sim::store_sums(&store, now).await?;

    let forecast_began = Instant::now();
    refresh_supplies(&store, now).await?;
    let forecast_seconds = forecast_began.elapsed().as_secs_f64();
    store.close().await;

    let sqlite_url = format!("sqlite://{}", data.join("admin.db").display());
    copy_original_site(url.unwrap_or(&sqlite_url), sizes).await?;

    // The monthly totals belong to customers, so they cannot be copied with a site.
    let store = AdminStore::open(data, server.as_ref()).await?;
    let totals_began = Instant::now();
    quire_admin::sim::store_sums(&store, now).await?;
    let totals_seconds = totals_began.elapsed().as_secs_f64();
    store.close().await;

    let mut printers = original.printers;
    printers.retain(|printer| printer.last_read_at > days_before(now, 1));
    let serial = printers[0].latest.facts.serial.as_deref().context("a printer has no serial number")?;
    let serial = format!("{serial}-{}x", sizes.dealer_sites);
    Ok(FilledDatabase { serial, printers, forecast_seconds, totals_seconds })
}

async fn original_site(sizes: DealerBenchSizes) -> Result<HistorySite> {
    let count = sizes.dealer_site_devices as usize;
    let mut printers = past_printers(Ipv4Addr::new(127, 89, 0, 1), count, sizes.dealer_days).await?;
    let now = now();

    for printer in printers.iter_mut().skip(SILENT_EVERY / 2).step_by(SILENT_EVERY) {
        printer.last_read_at = days_before(now, 5);
    }
    for printer in printers.iter_mut().skip(NEW_EVERY - 1).step_by(NEW_EVERY) {
        printer.first_read_at = days_before(now, 3);
    }

    Ok(HistorySite {
        customer: "Customer 1".to_owned(),
        name: site_name(ORIGINAL),
        printers,
        enrolled_at: days_before(now, sizes.dealer_days),
        last_check_in_at: now,
        is_continued: false,
    })
}
