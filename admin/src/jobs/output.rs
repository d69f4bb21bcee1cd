//! The outputs of support jobs. One can have megabytes, so listings leave them out, and only the latest are kept.

use quire_proto::job_type::JobType;
use quire_proto::upstream::JobOutput;
use sqlx::{Any, Transaction};

use crate::database::{AdminStoreError, strip_nul};
use crate::jobs::{JobLine, job};
use crate::model::SiteKey;
use crate::store::AdminStore;

/// Size limit of an output as JSON: twice the largest recording.
pub(super) const MAX_OUTPUT_BYTES: usize = 12 << 20;
/// The outputs that are kept of each site and kind.
const KEPT_OUTPUTS: i64 = 20;

/// The kinds that have an output, as an SQL list.
macro_rules! support_kinds_sql {
    () => {
        "('try', 'record', 'diagnose', 'log')"
    };
}

/// A column of a job in scope that meets a condition.
async fn select_text(
    store: &AdminStore,
    id: &str,
    column: &str,
    condition: &str,
) -> Result<Option<String>, AdminStoreError> {
    let sql = format!(
        "SELECT j.{column} FROM jobs j JOIN sites s ON s.key = j.site WHERE j.id = $1 AND {condition}"
    );
    let query = sqlx::query_scalar::<_, Option<String>>(store.scoped(sql));
    Ok(query.bind(strip_nul(id)).fetch_optional(&store.read).await?.flatten())
}

/// The output of a `try`, `record`, `diagnose` or `log` job. `None` if it has none, or no longer. Only operators may see it.
pub async fn job_output(store: &AdminStore, id: &str) -> Result<Option<JobOutput>, AdminStoreError> {
    let json = select_text(store, id, "result", concat!("j.kind IN ", support_kinds_sql!())).await?;
    Ok(json.and_then(|json| serde_json::from_str(&json).ok()))
}

/// The profile of a `try` job.
pub async fn tried_source(store: &AdminStore, id: &str) -> Result<Option<String>, AdminStoreError> {
    let json = select_text(store, id, "options", "j.kind = 'try'").await?;
    Ok(json.and_then(|json| serde_json::from_str(&json).ok()))
}

/// A site's newest job of a kind for the device with this id. The id is empty for a job without a device.
pub async fn latest_job(
    store: &AdminStore,
    site: SiteKey,
    kind: JobType,
    device: &str,
) -> Result<Option<JobLine>, AdminStoreError> {
    let query = sqlx::query_scalar::<_, String>(
        "SELECT id FROM jobs WHERE site = $1 AND kind = $2 AND coalesce(device, '') = $3 ORDER BY key DESC LIMIT 1",
    );
    match query.bind(site).bind(kind.word()).bind(strip_nul(device)).fetch_optional(&store.read).await? {
        Some(id) => job(store, &id).await,
        None => Ok(None),
    }
}

/// Deletes the outputs that the one of job `id` displaces.
pub(super) async fn delete_old_outputs(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
) -> Result<(), sqlx::Error> {
    let delete = sqlx::query(concat!(
        "UPDATE jobs SET result = NULL WHERE site = $1 AND result IS NOT NULL AND kind IN ",
        support_kinds_sql!(),
        " AND kind = (SELECT kind FROM jobs WHERE id = $2) AND key NOT IN (
             SELECT key FROM jobs WHERE site = $1 AND result IS NOT NULL
                 AND kind = (SELECT kind FROM jobs WHERE id = $2) ORDER BY key DESC LIMIT $3)"
    ));
    delete.bind(site).bind(id.to_owned()).bind(KEPT_OUTPUTS).execute(&mut **tx).await.map(drop)
}
