//! Brings machines up to date with the readings. It runs every minute, and before each report and each final bill, so
//! the intake does no work for it. If nothing has changed, it only reads.

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::billing::calendar::lock_billing;
use crate::billing::machine::family::{self, has_news_sql};
use crate::billing::machine::sources;
use crate::billing::merges::adopt_manual_devices;
use crate::clock;
use crate::database::AdminStoreError;
use crate::equipment::terms::{apply_due_terms, sites_with_due_terms};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// The most transactions in which one refresh registers devices: enough for a million.
const MAX_ROUNDS: usize = 100;
/// Families that one transaction derives.
const FAMILIES_PER_TRANSACTION: usize = 16;

const CHANGED_FAMILIES_SQL: &str = concat!(
    "SELECT family FROM machine_sources WHERE stale_ms IS NOT NULL
     UNION SELECT m.family FROM machine_sources m JOIN device_list d ON d.site = m.site AND d.id = m.device WHERE ",
    has_news_sql!()
);

/// Registers new devices, and derives the placements that new meters change, for all customers.
pub(crate) async fn refresh_machines(store: &AdminStore) -> Result<(), AdminStoreError> {
    adopt_manual_devices(store).await?;

    for round in 0..MAX_ROUNDS {
        let stale =
            sqlx::query("SELECT 1 FROM machine_sources WHERE stale_ms IS NOT NULL AND placed_ms = 0 LIMIT 1");
        let is_stale = stale.fetch_optional(&store.read).await?.is_some();
        let is_complete = sources::unregistered(&mut *store.read.acquire().await?).await?.is_empty();
        if is_stale || !is_complete {
            let mut tx = store.begin().await?;
            lock_billing(&mut tx).await?;
            sources::register(&mut tx).await?;
            tx.commit().await?;
        }

        if is_complete {
            if round > 0 {
                adopt_manual_devices(store).await?;
            }
            break;
        }
    }

    let changed: Vec<String> = sqlx::query_scalar(CHANGED_FAMILIES_SQL).fetch_all(&store.read).await?;
    for families in changed.chunks(FAMILIES_PER_TRANSACTION) {
        let mut tx = store.begin().await?;
        lock_billing(&mut tx).await?;
        for family in families {
            Box::pin(family::derive(&mut tx, family, clock::now())).await?;
        }
        tx.commit().await?;
    }
    Ok(())
}

/// Like [`refresh_machines`], but also records the sites' revisions, so that the next refresh can skip unchanged
/// sites.
pub(crate) async fn refresh_and_record(store: &AdminStore) -> Result<(), AdminStoreError> {
    let changed = sqlx::query_as(
        "SELECT s.key, s.revision FROM sites s LEFT JOIN machine_progress p ON p.site = s.key WHERE p.site IS NULL OR p.revision <> s.revision
         ORDER BY s.key",
    );
    let changed: Vec<(SiteKey, i64)> = changed.fetch_all(&store.read).await?;

    refresh_machines(store).await?;
    if changed.is_empty() {
        return Ok(());
    }

    let mut tx = store.begin().await?;
    for (site, revision) in changed {
        let put = sqlx::query(
            "INSERT INTO machine_progress (site, revision) VALUES ($1, $2) ON CONFLICT (site) DO UPDATE SET revision = excluded.revision",
        );
        put.bind(site).bind(revision).execute(&mut *tx).await?;
    }
    Ok(tx.commit().await?)
}

/// Like [`refresh_machines`], but only logs a failure: a database that accepts no writes must still show its bills.
pub async fn try_refresh_machines(store: &AdminStore) {
    if let Err(error) = Box::pin(refresh_machines(store)).await {
        tracing::warn!(
            %error,
            "cannot match devices to machines for billing: open bills may miss recent moves of printers \
             until the database works again"
        );
    }
}

/// Like [`refresh_machines`], for the changes of a transaction and inside it. The caller holds the billing lock.
pub(crate) async fn refresh_in(tx: &mut Transaction<'_, Any>, now: Millis) -> Result<(), AdminStoreError> {
    for family in sources::register(tx).await? {
        Box::pin(family::derive(tx, &family, now)).await?;
    }
    Ok(())
}

/// Updates the managed flags of devices whose contract has begun or ended by now.
pub(crate) async fn begin_due_terms(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    let sites = sites_with_due_terms(&mut *store.read.acquire().await?, now).await?;
    for site in sites {
        let mut tx = store.begin().await?;
        lock_site(&mut tx, site).await?;
        apply_due_terms(&mut tx, site, now).await?;
        tx.commit().await?;
    }
    Ok(())
}
