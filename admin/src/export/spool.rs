//! The export of a usage report into an unnamed temporary file.
//!
//! A thread writes the file while the query runs. The client or receiver reads the file afterwards, so a slow one
//! holds no database connection.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::mpsc::{SyncSender, sync_channel};

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use crate::billing::pages::unclassified;
use crate::billing::prices::book::PriceBook;
use crate::billing::report::UsageReport;
use crate::billing::usage::UsageLine;
use crate::database::AdminStoreError;
use crate::export::{ExportFormat, ExportStyle, columns, writer};
use crate::model::choice::word_of;
use crate::model::{CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::sites::ShortSiteNames;

/// Lines in a batch for the writer thread.
const BATCH_LINES: usize = 64;
/// Batches between the query and the writer. The query waits when they are all in use.
const QUEUED_BATCHES: usize = 8;
/// Bytes read from a file at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// A complete export, positioned at its beginning.
#[derive(Debug)]
pub struct ExportFile {
    pub file: File,
    pub bytes: u64,
    /// The lines of the report that have a row in the file.
    pub lines: u64,
    /// The lines of the report that have none.
    pub left_out: u64,
}

/// The name of an export, such as `usage-acme-2026-12.xlsx`.
pub fn file_name(customer: Option<&str>, period: &str, format: ExportFormat) -> String {
    format!("{}.{}", quire_web::file_stem(&["usage", customer.unwrap_or_default(), period]), word_of(&format))
}

/// Writes all lines of a report.
pub async fn export_usage(
    store: &AdminStore,
    report: &UsageReport,
    style: ExportStyle,
) -> anyhow::Result<ExportFile> {
    export_with_names(store, report, style, &columns::standard(), None).await
}

/// Like [`export_usage`], but a file without a layout has `default_columns`, plus the price columns if there are
/// prices. With `sites`, each site appears under the name that its customer knows.
pub(crate) async fn export_with_names(
    store: &AdminStore,
    report: &UsageReport,
    style: ExportStyle,
    default_columns: &[impl AsRef<str> + Sync],
    sites: Option<&ShortSiteNames>,
) -> anyhow::Result<ExportFile> {
    let to_json = |line: UsageLine| {
        let mut json = json!(line);
        add_billing_meters(&mut json, [line.used.total, line.used.mono, line.used.color]);
        if let Some(price) = &line.price {
            json["price"]["amount"] = price.amount.in_currency(&price.currency).into();
        }
        (json, line)
    };

    let is_priced =
        style.columns.is_empty() || style.columns.iter().any(|column| columns::is_price(&column.column));
    let prices = if is_priced { PriceBook::load(report).await? } else { PriceBook::default() };
    let mut names: Vec<String> = default_columns.iter().map(|name| name.as_ref().to_owned()).collect();
    if !prices.is_empty() {
        names.extend(columns::price_columns().map(|(name, _)| name));
    }

    let mut spool = ExportSpool::start(store, style.or_columns(&names), to_json).await?;
    let push = |mut line: UsageLine| {
        if let Some(sites) = sites {
            line.site = sites.of(&line.site);
        }
        spool.push(prices.priced(line))
    };
    let queried = report.each(push).await;

    // If the writer has failed, its error is the cause and takes precedence.
    let file = spool.finish().await?;
    queried.map(|()| file)
}

/// Adds the four `billing_*` columns. `pages` is total, mono and colour, from which the unclassified pages follow.
pub(super) fn add_billing_meters(json: &mut Value, pages: [Option<i64>; 3]) {
    let names = ["billing_total", "billing_mono", "billing_color", "billing_unclassified"];
    for (name, pages) in names.into_iter().zip(pages.into_iter().chain([unclassified(pages)])) {
        json["used"][name] = json!(pages);
    }
}

/// The account numbers in scope.
struct AccountNumbers {
    by_customer: BTreeMap<String, String>,
    /// By the site's key and the key of its current or former customer.
    by_site: BTreeMap<(SiteKey, CustomerKey), String>,
}

impl AccountNumbers {
    async fn load(store: &AdminStore) -> Result<Self, AdminStoreError> {
        let customers =
            store.scoped("SELECT name, account_number FROM customers WHERE account_number IS NOT NULL");
        let customers: Vec<(String, String)> = sqlx::query_as(customers).fetch_all(&store.read).await?;

        let sites = store.scoped(
            "SELECT site, customer, site_account_number, until_ms FROM site_moves
             WHERE site_account_number IS NOT NULL AND customer IN (SELECT key FROM customers)
             UNION ALL SELECT key, customer, account_number, 9223372036854775807 FROM sites WHERE account_number IS NOT NULL ORDER BY 4",
        );
        let sites: Vec<(SiteKey, CustomerKey, String, i64)> =
            sqlx::query_as(sites).fetch_all(&store.read).await?;
        let by_site =
            sites.into_iter().map(|(site, customer, number, _)| ((site, customer), number)).collect();

        Ok(AccountNumbers { by_customer: customers.into_iter().collect(), by_site })
    }

    fn add_to(&self, json: &mut Value, line: &UsageLine) {
        let Some(customer) = &line.customer else { return };
        let customer_number = self.by_customer.get(customer);
        let site_number = self.by_site.get(&(line.key, line.basis.customer_key));

        json["account_number"] = json!(customer_number);
        json["site_account_number"] = json!(site_number.or(customer_number));
    }
}

/// An export in progress: it sends batches of items to the writer thread.
pub(super) struct ExportSpool<T> {
    batch: Vec<T>,
    batches: SyncSender<Vec<T>>,
    writing: tokio::task::JoinHandle<anyhow::Result<ExportFile>>,
}

impl<T: Send + 'static> ExportSpool<T> {
    /// Starts the writer thread. `to_json` returns an item's JSON and the usage line that the item belongs to.
    pub(super) async fn start(
        store: &AdminStore,
        style: ExportStyle,
        to_json: fn(T) -> (Value, UsageLine),
    ) -> anyhow::Result<Self> {
        let accounts = AccountNumbers::load(store).await?;

        // A CLI command may have no write access to the data directory.
        let (mut file, scratch) = match tempfile::tempfile_in(&store.dir) {
            Ok(file) => (file, store.dir.clone()),
            Err(_) => (tempfile::tempfile().context("make a temporary file")?, std::env::temp_dir()),
        };

        let (batches, queued) = sync_channel::<Vec<T>>(QUEUED_BATCHES);
        let writing = tokio::task::spawn_blocking(move || {
            let mut lines = 0;
            let mut left_out = 0;
            let rows = queued.into_iter().flatten().map(to_json).flat_map(|(mut json, line)| {
                accounts.add_to(&mut json, &line);
                let rows = style.cells.rows(json);
                if rows.is_empty() {
                    left_out += 1;
                } else {
                    lines += 1;
                }
                rows.into_iter().zip(std::iter::repeat(line.zone))
            });

            writer::write(&file, &style, &scratch, rows)?;
            let bytes = file.stream_position()?;
            file.rewind()?;
            Ok(ExportFile { file, bytes, lines, left_out })
        });

        Ok(ExportSpool { batch: Vec::new(), batches, writing })
    }

    pub(super) fn push(&mut self, item: T) -> anyhow::Result<()> {
        self.batch.push(item);
        if self.batch.len() == BATCH_LINES {
            self.batches.send(std::mem::take(&mut self.batch)).ok().context("the writer stopped")?;
        }
        Ok(())
    }

    /// Sends the last batch, closes the queue and waits for the writer.
    pub(super) async fn finish(self) -> anyhow::Result<ExportFile> {
        drop(self.batches.send(self.batch));
        drop(self.batches);
        self.writing.await?.context("write the export")
    }
}

/// Streams the rest of a file, reading only as fast as the receiver takes it.
pub fn stream_file(file: File) -> impl Stream<Item = io::Result<Bytes>> {
    futures::stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async move {
        let mut chunk = BytesMut::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut chunk).await?;
        Ok::<_, io::Error>((length > 0).then(|| (chunk.freeze(), file)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_export_file_name_is_reduced_to_header_safe_ascii() {
        assert_eq!(file_name(None, "2026-12", ExportFormat::Csv), "usage-2026-12.csv");
        let name = file_name(Some("Müller & \"Söhne\"/東京"), "2026-12", ExportFormat::Xlsx);
        assert_eq!(name, "usage-muller-sohne-2026-12.xlsx");
    }
}
