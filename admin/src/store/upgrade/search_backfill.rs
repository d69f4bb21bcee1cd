//! Upgrade of `devices.search`. Release 0.1.0 stored it without supplies and conditions, which SQL cannot decode.

use crate::database::AdminStoreError;
use crate::model::SiteKey;
use crate::model::device::{decode_reading, device_search_text};
use crate::store::AdminStore;
use crate::store::sites::lock_site_keeping_sums;

/// Devices that one transaction rewrites.
const BATCH_ROWS: i64 = 1_000;

impl AdminStore {
    /// Rewrites the search text of the sites in `search_backfill`. It continues where an interrupted run ended.
    pub(in crate::store) async fn backfill_search(&self) -> Result<(), AdminStoreError> {
        let query = sqlx::query_scalar("SELECT site FROM search_backfill");
        let sites: Vec<SiteKey> = query.fetch_all(&self.read).await?;

        for site in sites {
            while self.backfill_search_batch(site).await? {}
        }
        Ok(())
    }

    /// Rewrites the next batch of a site's devices. Returns false when the site is complete.
    async fn backfill_search_batch(&self, site: SiteKey) -> Result<bool, AdminStoreError> {
        let mut tx = self.begin().await?;
        lock_site_keeping_sums(&mut tx, site).await?;

        let query = sqlx::query_as(
            "SELECT id, zone, reading FROM devices
             WHERE site = $1 AND id > (SELECT after_id FROM search_backfill WHERE site = $1) ORDER BY id LIMIT $2",
        );
        let rows: Vec<(String, String, Vec<u8>)> =
            query.bind(site).bind(BATCH_ROWS).fetch_all(&mut *tx).await?;

        for (id, zone, reading) in &rows {
            let update = sqlx::query("UPDATE devices SET search = $1 WHERE site = $2 AND id = $3");
            let search = device_search_text(id, zone, &decode_reading(reading));
            update.bind(search).bind(site).bind(id).execute(&mut *tx).await?;
        }

        let progress = match rows.last() {
            Some((id, ..)) => {
                sqlx::query("UPDATE search_backfill SET after_id = $2 WHERE site = $1").bind(site).bind(id)
            }
            None => sqlx::query("DELETE FROM search_backfill WHERE site = $1").bind(site),
        };
        progress.execute(&mut *tx).await?;
        tx.commit().await?;
        Ok(!rows.is_empty())
    }
}
