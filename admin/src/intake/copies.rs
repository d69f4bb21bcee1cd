//! Copies of a cluster, as in a recovery drill: their detection, and the readmission of the copy with the lower epoch.
//!
//! Two copies raise their claims above each other's until one stops (`quire_coordinator::state`). If the other one is
//! then deleted, no running node has the highest accepted epoch.

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::store::AdminStore;

/// How long a lower epoch is refused after the higher one should have connected. A node that was only rolled back
/// raises its claim within this time.
const TAKEOVER_DELAY_MS: u64 = 10_000;

/// A refused copy connects again within half of this time.
pub(super) const COPY_TIMEOUT_MS: u64 = 60_000;

/// Records that two copies run, if this process still connects after another process of the same node replaced it.
pub(super) async fn detect(
    store: &AdminStore,
    site: SiteKey,
    node: u64,
    instance: u64,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let query = sqlx::query("SELECT node FROM nodes WHERE site = $1 AND node = $2 AND former_instance = $3")
        .bind(site)
        .bind(int(node)?)
        .bind(instance.cast_signed());
    let was_replaced = query.fetch_optional(&store.streams).await?.is_some();

    if was_replaced {
        let update = sqlx::query("UPDATE sites SET copies_at_ms = $1 WHERE key = $2");
        store.execute(update.bind(int(now.0)?).bind(site)).await?;
    }
    Ok(())
}

/// Records the process that was admitted.
pub(super) async fn record_instance(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    node: u64,
    instance: u64,
) -> Result<(), AdminStoreError> {
    let update = sqlx::query(
        "UPDATE nodes SET former_instance = instance, instance = $3
         WHERE site = $1 AND node = $2 AND (instance IS NULL OR instance <> $3)",
    );
    update.bind(site).bind(int(node)?).bind(instance.cast_signed()).execute(&mut **tx).await?;
    Ok(())
}

/// Records a refused epoch. One that keeps returning is a copy's, because a former leader gives up with its lease.
pub(super) async fn record_refusal(
    store: &AdminStore,
    site: SiteKey,
    epoch: u64,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let update = sqlx::query(
        "UPDATE sites SET stale_epoch = $3,
             stale_since_ms = CASE WHEN stale_epoch = $3 THEN stale_since_ms ELSE $1 END,
             copies_at_ms = CASE WHEN stale_epoch = $3 AND stale_since_ms <= $4 THEN $1 ELSE copies_at_ms END
         WHERE key = $2",
    );
    let update = update.bind(int(now.0)?).bind(site).bind(int(epoch)?);
    store.execute(update.bind(int(now.0.saturating_sub(TAKEOVER_DELAY_MS))?)).await?;
    Ok(())
}

/// Whether a refused node is admitted after all, because the copy that had the link has stopped connecting.
pub(super) async fn take_over(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    now: Millis,
) -> Result<bool, AdminStoreError> {
    let update = sqlx::query(
        "UPDATE sites SET copies_at_ms = $1, stale_epoch = NULL
         WHERE key = $2 AND refusal = 'epoch' AND refused_since_ms <= $3
             AND NOT EXISTS (SELECT 1 FROM live_links WHERE site = $2)",
    );
    let update = update.bind(int(now.0)?).bind(site).bind(int(now.0.saturating_sub(TAKEOVER_DELAY_MS))?);
    if update.execute(&mut **tx).await?.rows_affected() == 0 {
        return Ok(false);
    }

    // The next check-in says which nodes this copy lacks.
    sqlx::query("UPDATE nodes SET dropped_at_ms = NULL WHERE site = $1")
        .bind(site)
        .execute(&mut **tx)
        .await?;
    Ok(true)
}
