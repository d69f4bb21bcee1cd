//! The Web Admin's side of sites' privacy masks: once a site masks a field, the Web Admin forgets the values that it
//! has stored.
//!
//! A site names its mask in each `Hello`. This file records it and runs the forgetting, `tables` rewrites the
//! rows, `jobs` removes what was entered for jobs, and `faces` follows the renaming of faces to their pseudonyms.
//!
//! Invariant: forgetting changes no counter, tally or time, and no reading's device. Bills keep their numbers.
//!
//! Invariant: each transaction rewrites a bounded number of rows and stores its position, so forgetting
//! continues after a restart and other sites' batches are stored in between.

pub(crate) mod faces;
pub(crate) mod jobs;
pub mod tables;

use std::time::Duration;

use quire_coordinator::privacy::{DISPLAY_BIT, PrivacyMask};
use quire_proto::id::Millis;
use sqlx::{Any, Transaction};
use tokio_util::sync::CancellationToken;

use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::privacy::tables::{ForgetCursor, Forgetting, STEPS};
use crate::store::AdminStore;
use crate::store::sites::lock_site;

/// Interval between checks for a site with something to forget.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause between two batches, in which other writers get their turn.
const BATCH_PAUSE: Duration = Duration::from_millis(5);
/// Pause while a long report or export still reads the old rows.
const READER_PAUSE: Duration = Duration::from_secs(2);
/// Pause after a failure of the database.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Which fields a site withholds from the Web Admin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SitePrivacy {
    /// The fields that it does not send.
    pub mask: PrivacyMask,
    /// Whether the Web Admin is still removing its stored values of those fields.
    pub forgetting: bool,
}

impl SitePrivacy {
    /// A sentence for the site's pages; empty without a mask.
    pub fn note(&self) -> String {
        let fields = self.mask.describe();
        match (self.mask.is_empty(), self.forgetting) {
            (true, _) => String::new(),
            (false, false) => format!("This site does not send {fields}."),
            (false, true) => format!("This site does not send {fields}. Earlier values are being removed."),
        }
    }
}

#[derive(sqlx::FromRow)]
struct ProgressRow {
    forget: i64,
    since_ms: i64,
    step: i64,
    after_key: i64,
    after_id: String,
}

fn stored_mask(bits: i64) -> PrivacyMask {
    PrivacyMask::from_bits(u32::try_from(bits).unwrap_or(0))
}

/// Records the mask of a `Hello` for every site at which its cluster is or was last enrolled. A newly masked field
/// restarts the forgetting, and forgetting stops for a field that is no longer masked.
pub(crate) async fn record_mask(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    mask: u32,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let mask = i64::from(PrivacyMask::from_bits(mask).bits());
    let known: Vec<(SiteKey, i64, i64, i64)> = sqlx::query_as(
        "SELECT s.key, coalesce(p.mask, 0), coalesce(p.forget, 0), s.reading_count
         FROM sites s LEFT JOIN privacy p ON p.site = s.key
         WHERE s.cluster_id = (SELECT cluster_id FROM sites WHERE key = $1)",
    )
    .bind(site)
    .fetch_all(&mut **tx)
    .await?;

    for (key, old_mask, old_forget, readings) in known.into_iter().filter(|known| known.1 != mask) {
        let added = mask & !old_mask;
        let mut forget = (old_forget | added) & mask;
        if readings == 0 {
            // Every new site withholds panel texts, and forgetting ends with a rewrite of SQLite's file.
            forget &= !i64::from(DISPLAY_BIT);
        }

        if added == 0 {
            let update = sqlx::query("UPDATE privacy SET mask = $1, forget = $2 WHERE site = $3");
            update.bind(mask).bind(forget).bind(key).execute(&mut **tx).await?;
        } else {
            let restart = sqlx::query(
                "INSERT INTO privacy (mask, forget, site, since_ms) VALUES ($1, $2, $3, $4)
                 ON CONFLICT (site) DO UPDATE SET mask = excluded.mask, forget = excluded.forget,
                     since_ms = excluded.since_ms, step = 0, after_key = 0, after_id = ''",
            );
            restart.bind(mask).bind(forget).bind(key).bind(int(now.0)?).execute(&mut **tx).await?;
            if !stored_mask(added).is_empty() {
                tables::drop_report(tx, key).await?;
            }
        }
    }
    Ok(())
}

/// The mask of a site, by its key.
pub async fn site_privacy(store: &AdminStore, site: SiteKey) -> Result<SitePrivacy, AdminStoreError> {
    let row = sqlx::query_as("SELECT mask, forget FROM privacy WHERE site = $1").bind(site);
    let (mask, forget): (i64, i64) = row.fetch_optional(&store.read).await?.unwrap_or_default();
    Ok(SitePrivacy { mask: stored_mask(mask), forgetting: forget != 0 })
}

/// The mask of a site, by its name. A site that is revoked or unknown has none.
pub async fn site_privacy_by_name(store: &AdminStore, name: &str) -> Result<SitePrivacy, AdminStoreError> {
    match store.site_key(name).await? {
        Some(site) => site_privacy(store, site).await,
        None => Ok(SitePrivacy::default()),
    }
}

/// Forgets one batch of one site's rows. Returns false when there is nothing to do now.
async fn forget_batch(store: &AdminStore) -> Result<bool, AdminStoreError> {
    let next =
        sqlx::query_as("SELECT site, step FROM privacy WHERE forget <> 0 ORDER BY step, since_ms LIMIT 1");
    let next: Option<(SiteKey, i64)> = next.fetch_optional(&store.streams).await?;
    let Some((site, step)) = next else { return Ok(false) };
    if usize::try_from(step).is_ok_and(|step| step >= STEPS.len()) {
        return finish_forgetting(store, step).await;
    }

    let mut tx = store.begin().await?;
    // The lock excludes the site's uploads, and other servers that run the forgetting.
    lock_site(&mut tx, site).await?;
    let row: ProgressRow =
        sqlx::query_as("SELECT forget, since_ms, step, after_key, after_id FROM privacy WHERE site = $1")
            .bind(site)
            .fetch_one(&mut *tx)
            .await?;
    if row.forget == 0 {
        return Ok(true);
    }
    let Some(step) = usize::try_from(row.step).ok().and_then(|step| STEPS.get(step)) else { return Ok(true) };

    let forgetting = Forgetting {
        tx: &mut tx,
        site,
        mask: stored_mask(row.forget),
        since_ms: row.since_ms,
        after: ForgetCursor { key: row.after_key, id: row.after_id },
        bundles: store.bundles.as_path(),
    };
    let (next_step, next) = match forgetting.run(*step).await? {
        Some(cursor) => (row.step, cursor),
        None => (row.step + 1, ForgetCursor::default()),
    };

    sqlx::query("UPDATE privacy SET step = $1, after_key = $2, after_id = $3 WHERE site = $4")
        .bind(next_step)
        .bind(next.key)
        .bind(next.id)
        .bind(site)
        .execute(&mut *tx)
        .await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(true)
}

/// Erases the old rows from the database's files, and ends the forgetting of all sites that are past the last step.
/// Returns false while a reader still needs the rows.
async fn finish_forgetting(store: &AdminStore, step: i64) -> Result<bool, AdminStoreError> {
    let sites = sqlx::query_scalar("SELECT site FROM privacy WHERE forget <> 0 AND step = $1").bind(step);
    let sites: Vec<SiteKey> = sites.fetch_all(&store.streams).await?;
    if !store.erase_old_rows().await? {
        tokio::time::sleep(READER_PAUSE).await;
        return Ok(false);
    }

    for site in sites {
        let done = sqlx::query("UPDATE privacy SET forget = 0 WHERE site = $1 AND step = $2");
        store.execute(done.bind(site).bind(step)).await?;
        tracing::info!(site = site.0, "privacy cleanup finished: the fields that a site masks are forgotten");
    }
    store.notify_changed();
    Ok(true)
}

/// Forgets the fields that sites mask, until `stop`.
pub async fn run_forgetting(
    store: AdminStore,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let forget_loop = async {
        loop {
            let pause = match forget_batch(&store).await {
                Ok(true) => BATCH_PAUSE,
                Ok(false) => POLL_INTERVAL,
                Err(error) => {
                    tracing::warn!(%error, "cannot erase the values that sites' privacy settings mask: trying again");
                    RETRY_PAUSE
                }
            };
            tokio::time::sleep(pause).await;
        }
    };

    stop.run_until_cancelled(forget_loop).await;
    ("privacy", Ok(()))
}
