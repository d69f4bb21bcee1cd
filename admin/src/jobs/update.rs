//! Update jobs. Only a roll-out creates them, within its own transaction.

use quire_proto::id::Millis;
use quire_proto::upstream::JobManifest;
use quire_proto::upstream::{Job, job};
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, int};
use crate::jobs::JobKind;
use crate::model::SiteKey;
use crate::secret;
use crate::store::AdminStore;

/// Adds a job that updates a site to `version`, or cancels its update if `version` is `None`. Returns the job's id.
pub(crate) async fn queue_update(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    version: Option<&str>,
    now: Millis,
) -> Result<String, AdminStoreError> {
    let id = secret::random_word(16).map_err(AdminStoreError::Random)?;
    let kind = JobKind::Update(version.map(str::to_owned));

    sqlx::query(
        "INSERT INTO jobs (id, site, kind, argument, state, created_at_ms, created_by)
         SELECT $1, key, $2, $3, 'pending', $4, $5 FROM sites WHERE key = $6 AND revoked_at_ms IS NULL",
    )
    .bind(&id)
    .bind(kind.word())
    .bind(kind.argument())
    .bind(int(now.0)?)
    .bind(store.actor())
    .bind(site)
    .execute(&mut **tx)
    .await?;
    store.audit_site_in(tx, site, "job.create", &format!("{} ({id})", kind.word())).await?;
    Ok(id)
}

/// Cancels an update job that the site has not seen, or else tells the site to cancel the update.
pub(crate) async fn withdraw_update(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let cancel = sqlx::query(
        "UPDATE jobs SET state = 'failed', detail = 'cancelled by the roll-out', closed_at_ms = $1
         WHERE id = $2 AND closed_at_ms IS NULL AND sent_at_ms IS NULL",
    );
    if cancel.bind(int(now.0)?).bind(id).execute(&mut **tx).await?.rows_affected() == 0 {
        queue_update(store, tx, site, None, now).await?;
    }
    Ok(())
}

/// Attaches the current manifests to update jobs. A release's manifests may have been renewed since the job was
/// created.
pub(super) async fn attach_manifests(store: &AdminStore, jobs: &mut [Job]) -> Result<(), AdminStoreError> {
    for job in jobs {
        let Some(job::What::Update(update)) = &mut job.what else { continue };
        let rows = sqlx::query_as(
            "SELECT platform, manifest, signature FROM releases WHERE version = $1 ORDER BY platform",
        );
        let rows: Vec<(String, Vec<u8>, Vec<u8>)> =
            rows.bind(&update.version).fetch_all(&store.streams).await?;

        for (platform, manifest, signature) in rows {
            update.manifests.push(JobManifest {
                platform,
                manifest: manifest.into(),
                signature: signature.into(),
            });
        }
    }
    Ok(())
}
