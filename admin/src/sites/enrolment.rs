//! Enrolment, which binds a cluster to the site of a one-time code. A site keeps its key, and so all its data, through
//! any number of enrolments.

use quire_proto::id::Millis;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::billing::calendar::begin_billing;
use crate::database::{AdminStoreError, int};
use crate::model::{RegisterError, SiteKey};
use crate::secret;
use crate::sites::{SITE_ID_CHARS, random_word};
use crate::store::AdminStore;
use crate::store::accounts::grantor::code_holds_sql;
use crate::store::sites::{end_enrolment, put_node};

/// A cluster's request to enrol, with its lengths already checked.
#[derive(Debug)]
pub(crate) struct SiteRegistration<'a> {
    pub(crate) code: &'a str,
    pub(crate) cluster_id: &'a [u8],
    pub(crate) cluster_name: &'a str,
    /// The hash of the encoded certificate requests.
    pub(crate) request_sha256: &'a [u8],
    pub(crate) nodes: &'a [(u64, String)],
}

/// Ends a site's enrolment, and lets it wait for the next one under a new id, which it returns. Certificates contain
/// the id, so those of the earlier cluster become invalid.
pub(super) async fn reopen(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    now: Millis,
) -> Result<String, AdminStoreError> {
    end_enrolment(tx, site, now).await?;
    let archive = sqlx::query(
        "INSERT INTO former_enrolments (id, site, created_at_ms, cluster_id, cluster_name, enrolled_at_ms, revoked_at_ms)
         SELECT id, key, created_at_ms, cluster_id, cluster_name, enrolled_at_ms, revoked_at_ms FROM sites WHERE key = $1
         ON CONFLICT DO NOTHING",
    );
    archive.bind(site).execute(&mut **tx).await?;

    let id = random_word(SITE_ID_CHARS)?;
    clear_enrolment(tx, site, &id, now).await?;
    Ok(id)
}

/// Reactivates a revoked site under another id, and erases what it reported about its cluster.
async fn clear_enrolment(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    id: &str,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let clear = sqlx::query(
        "UPDATE sites SET id = $2, created_at_ms = $3, enrolment = enrolment + 1, revision = revision + 1, revoked_at_ms = NULL,
             request_sha256 = NULL, cluster_id = NULL, cluster_name = NULL, enrolled_at_ms = NULL, certified_at_ms = NULL,
             last_message_ms = NULL, check_in_ms = NULL, version = NULL, members = NULL, alive = NULL, devices = NULL, units = NULL,
             pending = NULL, clock_off_ms = NULL, caught_up = 0, catch_up_through = NULL, refusal = NULL,
             refused_since_ms = NULL, waiting_since_ms = NULL, stuck = 0, copies_at_ms = NULL, settings_lost_at_ms = NULL,
             link_url = NULL, link_next_url = NULL
         WHERE key = $1",
    );
    clear.bind(site).bind(id).bind(int(now.0)?).execute(&mut **tx).await?;

    for table in ["links", "site_reports", "rollout_sites"] {
        sqlx::query(AssertSqlSafe(format!("DELETE FROM {table} WHERE site = $1")))
            .bind(site)
            .execute(&mut **tx)
            .await?;
    }
    Ok(())
}

/// The columns that users gave a site, as opposed to what it has collected.
const LABELS_SQL: &str =
    "name, folded, short_name, created_at_ms, code_sha256, code_expires_ms, code_made_by, overdue_after_ms,
    account_number, address, contacts, notes, cluster_id, cluster_name, enrolled_at_ms";

/// Lets a cluster keep its devices when it is enrolled as another site of the same customer. The revoked site, which
/// has the devices, and the new one, which has none, swap their names and details. Returns the key of the site to
/// enrol.
async fn take_over_revoked(
    tx: &mut Transaction<'_, Any>,
    new: &CodeRow,
    cluster_id: &[u8],
    now: Millis,
) -> Result<SiteKey, AdminStoreError> {
    let revoked = sqlx::query_as(
        "SELECT o.key, o.id FROM sites o JOIN sites n ON n.customer = o.customer AND n.key = $1 AND n.ended_ms IS NULL
         WHERE o.cluster_id = $2 AND o.revoked_at_ms IS NOT NULL ORDER BY o.enrolled_at_ms DESC, o.key DESC LIMIT 1",
    );
    let revoked: Option<(SiteKey, String)> =
        revoked.bind(new.key).bind(cluster_id).fetch_optional(&mut **tx).await?;
    let Some((key, old_id)) = revoked else { return Ok(new.key) };

    // Swaps through a spare row. Both sites stay revoked meanwhile, because the names of unrevoked sites are unique.
    let spare = sqlx::query_scalar(AssertSqlSafe(format!(
        "INSERT INTO sites (id, revoked_at_ms, {LABELS_SQL}) SELECT $2, revoked_at_ms, {LABELS_SQL} FROM sites WHERE key = $1 RETURNING key"
    )));
    let spare: SiteKey = spare.bind(key).bind(random_word(SITE_ID_CHARS)?).fetch_one(&mut **tx).await?;
    for (to, from, id) in [(key, new.key, random_word(SITE_ID_CHARS)?), (new.key, spare, old_id)] {
        let copy = sqlx::query(AssertSqlSafe(format!(
            "UPDATE sites SET id = $3, revoked_at_ms = (SELECT revoked_at_ms FROM sites WHERE key = $4),
                 ({LABELS_SQL}) = (SELECT {LABELS_SQL} FROM sites WHERE key = $2) WHERE key = $1"
        )));
        copy.bind(to).bind(from).bind(id).bind(spare).execute(&mut **tx).await?;
    }
    sqlx::query("DELETE FROM sites WHERE key = $1").bind(spare).execute(&mut **tx).await?;

    sqlx::query("UPDATE jobs SET site = $1 WHERE site = $2")
        .bind(key)
        .bind(new.key)
        .execute(&mut **tx)
        .await?;
    clear_enrolment(tx, key, &new.id, now).await?;
    Ok(key)
}

/// Takes the devices and nodes of a site's former cluster out of its lists, unless that cluster is the one that
/// enrols. The machines carry over when the new cluster reads them. Node removals are always undone, because an
/// unauthorised node may have reported them.
async fn retire_former_cluster(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    cluster_id: &[u8],
    now: Millis,
) -> Result<(), AdminStoreError> {
    let former = sqlx::query_scalar(
        "SELECT cluster_id FROM packed_readings WHERE key = (SELECT key FROM readings WHERE site = $1 ORDER BY key >> 13 DESC, key DESC LIMIT 1)",
    );
    let former: Option<Vec<u8>> = former.bind(site).fetch_optional(&mut **tx).await?;
    if former.as_deref() == Some(cluster_id) {
        let admit = sqlx::query(
            "UPDATE nodes SET removed_at_ms = NULL, dropped_at_ms = NULL, instance = NULL, former_instance = NULL WHERE site = $1",
        );
        admit.bind(site).execute(&mut **tx).await?;
        return Ok(());
    }

    sqlx::query("DELETE FROM nodes WHERE site = $1").bind(site).execute(&mut **tx).await?;
    let retire = sqlx::query(
        "UPDATE devices SET replaced_at_ms = $2, expired_at_ms = coalesce(nullif(expired_at_ms, 0), $2) WHERE site = $1 AND replaced_at_ms = 0",
    );
    if retire.bind(site).bind(int(now.0)?).execute(&mut **tx).await?.rows_affected() > 0 {
        let reset_count = sqlx::query(
            "UPDATE sites SET device_count = 0, devices_from_ms = coalesce(ended_ms, 0) WHERE key = $1",
        );
        reset_count.bind(site).execute(&mut **tx).await?;
    }
    Ok(())
}

#[derive(sqlx::FromRow)]
struct CodeRow {
    key: SiteKey,
    id: String,
    name: String,
    code_sha256: Vec<u8>,
    request_sha256: Option<Vec<u8>>,
}

const FIND_CODE_SQL: &str = "SELECT key, id, name, code_sha256, request_sha256 FROM sites WHERE code_sha256 = $1 AND revoked_at_ms IS NULL";

/// Finds the site of a code. The lookup's timing can reveal only part of a hash, from which no code follows.
async fn find_code(tx: &mut Transaction<'_, Any>, code: &str) -> Result<Option<CodeRow>, sqlx::Error> {
    let hash = secret::sha256(secret::ungrouped(code).as_bytes());
    sqlx::query_as(FIND_CODE_SQL).bind(hash).fetch_optional(&mut **tx).await
}

/// Binds the site of a code to a cluster. Returns the site's id and name.
pub(crate) async fn register(
    store: &AdminStore,
    registration: &SiteRegistration<'_>,
    now: Millis,
) -> Result<(String, String), RegisterError> {
    register_as(store, registration, None, now).await
}

/// Like [`register`]. With `lost_id` it repeats an enrolment that a restore has lost, whose certificates name that id.
pub(super) async fn register_as(
    store: &AdminStore,
    registration: &SiteRegistration<'_>,
    lost_id: Option<&str>,
    now: Millis,
) -> Result<(String, String), RegisterError> {
    let mut tx = store.begin().await?;
    // This comes first, because a concurrent registration of this cluster then waits for its row. A refusal rolls it back.
    reset_cluster(&mut tx, registration.cluster_id).await?;

    let mut site = find_code(&mut tx, registration.code).await?.ok_or(RegisterError::Wrong)?;
    match &site.request_sha256 {
        // The reply was lost, and the cluster asks again with the same keys.
        Some(used) if secret::constant_time_eq(used, registration.request_sha256) => {
            return Ok((site.id, site.name));
        }
        Some(_) => return Err(RegisterError::Used),
        None => {}
    }
    lock_valid_code(&mut tx, &site, now).await?;

    // An enrolled site is reopened. The query matches nothing if another cluster has just used the same code.
    let enrolled = sqlx::query(
        "SELECT key FROM sites WHERE key = $1 AND cluster_id IS NOT NULL AND request_sha256 IS NULL AND revoked_at_ms IS NULL",
    );
    if enrolled.bind(site.key).fetch_optional(&mut *tx).await?.is_some() {
        site.id = reopen(&mut tx, site.key, now).await?;
    }
    let other = sqlx::query_scalar("SELECT name FROM sites WHERE cluster_id = $1 AND revoked_at_ms IS NULL");
    if let Some(name) = other.bind(registration.cluster_id).fetch_optional(&mut *tx).await? {
        return Err(RegisterError::Enrolled(name));
    }

    site.key = take_over_revoked(&mut tx, &site, registration.cluster_id, now).await?;
    bind_cluster(&mut tx, site.key, registration, now).await?;
    if let Some(id) = lost_id {
        sqlx::query("UPDATE sites SET id = $1 WHERE key = $2")
            .bind(id)
            .bind(site.key)
            .execute(&mut *tx)
            .await?;
        site.id = id.to_owned();
    }

    let delete_unknown = sqlx::query("DELETE FROM unknown_sites WHERE cluster_id = $1");
    delete_unknown.bind(registration.cluster_id).execute(&mut *tx).await?;
    retire_former_cluster(&mut tx, site.key, registration.cluster_id, now).await?;
    for (node, name) in registration.nodes {
        put_node(&mut tx, site.key, *node, name).await?;
    }
    begin_billing(store, &mut tx, site.key, now).await?;

    let cluster = store.acting_as(&format!("cluster {}", registration.cluster_name));
    cluster.audit_site_in(&mut tx, site.key, "site.enroll", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok((site.id, site.name))
}

/// Resets a cluster's epoch and its `through` mark, and locks its row.
///
/// A new code comes with new certificates, which the previous sender does not have, so its epoch no longer counts. That
/// removes a node that claimed the highest possible epoch. It also removes a mark that the site does not accept, because
/// this database is a backup or a node lied. Readings that are sent again are recognised by their ids.
async fn reset_cluster(tx: &mut Transaction<'_, Any>, cluster_id: &[u8]) -> Result<(), sqlx::Error> {
    sqlx::query(
        "INSERT INTO clusters (cluster_id) VALUES ($1)
         ON CONFLICT (cluster_id) DO UPDATE SET epoch = 0, epoch_node = 0, through = NULL",
    )
    .bind(cluster_id)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

/// Checks that a site's code is still valid, and locks the site's row. A concurrent move of the site thus either
/// cancels the code first, or waits for the enrolment.
async fn lock_valid_code(
    tx: &mut Transaction<'_, Any>,
    site: &CodeRow,
    now: Millis,
) -> Result<(), RegisterError> {
    let sql = format!(
        "UPDATE sites SET code_made_by = code_made_by WHERE key = $1 AND code_sha256 = $2 AND code_expires_ms >= $3 AND {}",
        code_holds_sql()
    );
    let valid = sqlx::query(AssertSqlSafe(sql)).bind(site.key).bind(&site.code_sha256).bind(int(now.0)?);
    if valid.execute(&mut **tx).await?.rows_affected() == 0 {
        return Err(RegisterError::Expired);
    }
    Ok(())
}

/// Stores the cluster in the site's row. Fails if another cluster was quicker.
async fn bind_cluster(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    registration: &SiteRegistration<'_>,
    now: Millis,
) -> Result<(), RegisterError> {
    let bound = sqlx::query(
        "UPDATE sites SET cluster_id = $1, cluster_name = $2, request_sha256 = $3, enrolled_at_ms = $4
         WHERE key = $5 AND cluster_id IS NULL AND revoked_at_ms IS NULL",
    )
    .bind(registration.cluster_id)
    .bind(registration.cluster_name)
    .bind(registration.request_sha256)
    .bind(int(now.0)?)
    .bind(site)
    .execute(&mut **tx)
    .await?;

    if bound.rows_affected() == 0 {
        return Err(RegisterError::Used);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn enrolment_code_is_found_by_index() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        let sql = AssertSqlSafe(format!("EXPLAIN QUERY PLAN {FIND_CODE_SQL}"));
        let plan: Vec<(i64, i64, i64, String)> = sqlx::query_as(sql).fetch_all(&store.read).await.unwrap();

        assert!(plan.iter().any(|step| step.3.contains("sites_by_code (code_sha256=?)")), "{plan:?}");
        store.close().await;
    }
}
