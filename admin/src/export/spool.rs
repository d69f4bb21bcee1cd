//! The export of a usage report into an unnamed temporary file.
//!
//! A thread writes the file while the query runs. A slow client or receiver later reads the file, and so holds no
//! database connection.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _};
use std::sync::mpsc::sync_channel;

use anyhow::Context as _;
use bytes::{Bytes, BytesMut};
use futures::Stream;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

use crate::billing::report::UsageReport;
use crate::billing::usage::UsageLine;
use crate::database::AdminStoreError;
use crate::export::{ExportFormat, ExportStyle, columns, writer};
use crate::model::choice::word_of;
use crate::store::AdminStore;

/// Lines that go to the writer together.
const BATCH_LINES: usize = 64;
/// Batches between the query and the writer. The query waits when they are all in use.
const QUEUED_BATCHES: usize = 8;
/// Bytes read from a file at a time.
const CHUNK_BYTES: usize = 64 * 1024;

/// A complete export, positioned at its beginning.
#[derive(Debug)]
pub(crate) struct ExportFile {
    pub(crate) file: File,
    pub(crate) bytes: u64,
    /// The lines of the report that have a row in the file, and those that have none.
    pub(crate) lines: u64,
    pub(crate) left_out: u64,
}

/// `usage-acme-2026-12.xlsx`.
pub(crate) fn file_name(customer: Option<&str>, period: &str, format: ExportFormat) -> String {
    format!("{}.{}", quire_web::file_stem(&["usage", customer.unwrap_or_default(), period]), word_of(&format))
}

/// Writes all lines of a report.
pub(crate) async fn export_usage(
    store: &AdminStore,
    report: &UsageReport,
    style: ExportStyle,
) -> anyhow::Result<ExportFile> {
    export_lines(store, std::slice::from_ref(report), style.or_columns(&columns::standard()), |line| {
        Some(json!(line))
    })
    .await
}

/// The account numbers in scope.
struct AccountNumbers {
    by_customer: BTreeMap<String, String>,
    /// With the site's present customer. The number does not apply to the bills of a former one.
    by_site: BTreeMap<i64, (String, String)>,
}

impl AccountNumbers {
    async fn load(store: &AdminStore) -> Result<Self, AdminStoreError> {
        let customers =
            store.scoped("SELECT name, account_number FROM customers WHERE account_number IS NOT NULL");
        let customers: Vec<(String, String)> = sqlx::query_as(customers).fetch_all(&store.read).await?;
        let sites = store.scoped(
            "SELECT s.key, c.name, s.account_number FROM sites s JOIN customers c ON c.key = s.customer
             WHERE s.account_number IS NOT NULL",
        );
        let sites: Vec<(i64, String, String)> = sqlx::query_as(sites).fetch_all(&store.read).await?;
        let by_site = sites.into_iter().map(|(key, customer, number)| (key, (customer, number))).collect();
        Ok(AccountNumbers { by_customer: customers.into_iter().collect(), by_site })
    }

    fn add_to(&self, json: &mut Value, line: &UsageLine) {
        let Some(customer) = &line.customer else { return };
        let of_customer = self.by_customer.get(customer);
        let of_site = self.by_site.get(&line.key).filter(|site| site.0 == *customer).map(|site| &site.1);
        json["account_number"] = json!(of_customer);
        json["site_account_number"] = json!(of_site.or(of_customer));
    }
}

/// Writes the lines of reports as `to_json` presents them, without those for which it returns `None`.
pub(super) async fn export_lines(
    store: &AdminStore,
    reports: &[UsageReport],
    style: ExportStyle,
    to_json: impl Fn(&UsageLine) -> Option<Value> + Send + 'static,
) -> anyhow::Result<ExportFile> {
    let accounts = AccountNumbers::load(store).await?;
    // A command may run without the right to write there.
    let (mut file, scratch) = match tempfile::tempfile_in(&store.dir) {
        Ok(file) => (file, store.dir.clone()),
        Err(_) => (tempfile::tempfile().context("make a temporary file")?, std::env::temp_dir()),
    };
    let (batches, queued) = sync_channel::<Vec<UsageLine>>(QUEUED_BATCHES);
    let writing = tokio::task::spawn_blocking(move || {
        let mut left_out = 0;
        let lines = queued.into_iter().flatten().flat_map(|line| {
            let rows = to_json(&line).map_or_else(Vec::new, |mut json| {
                accounts.add_to(&mut json, &line);
                style.cells.rows(json)
            });
            left_out += u64::from(rows.is_empty());
            rows.into_iter().zip(std::iter::repeat(line.zone))
        });
        writer::write(&file, &style, &scratch, lines)?;
        let bytes = file.stream_position()?;
        file.rewind()?;
        anyhow::Ok((file, bytes, left_out))
    });
    let (mut batch, mut lines) = (Vec::new(), 0);
    let mut each = |line: UsageLine| {
        batch.push(line);
        lines += 1;
        if batch.len() == BATCH_LINES {
            batches.send(std::mem::take(&mut batch)).ok().context("the writer stopped")?;
        }
        anyhow::Ok(())
    };
    let mut read = Ok(());
    for report in reports {
        read = report.each(&mut each).await;
        if read.is_err() {
            break;
        }
    }
    // A writer that has stopped reports its own error.
    drop(batches.send(batch));
    drop(batches);
    let (file, bytes, left_out) = writing.await?.context("write the export")?;
    read.map(|()| ExportFile { file, bytes, lines: lines - left_out, left_out })
}

/// Streams the rest of a file, reading only as fast as the receiver takes it.
pub(crate) fn stream_file(file: File) -> impl Stream<Item = io::Result<Bytes>> {
    futures::stream::try_unfold(tokio::fs::File::from_std(file), |mut file| async move {
        let mut piece = BytesMut::with_capacity(CHUNK_BYTES);
        let length = file.read_buf(&mut piece).await?;
        Ok::<_, io::Error>((length > 0).then(|| (piece.freeze(), file)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_name_fits_any_header() {
        assert_eq!(file_name(None, "2026-12", ExportFormat::Csv), "usage-2026-12.csv");
        let name = file_name(Some("Müller & \"Söhne\"/東京"), "2026-12", ExportFormat::Xlsx);
        assert_eq!(name, "usage-muller-sohne-2026-12.xlsx");
    }
}
