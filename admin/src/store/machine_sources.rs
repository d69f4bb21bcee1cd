//! The writes to `machine_sources`, which links each device to its machine. `billing::machine` derives the links, and
//! `equipment` reports what users have changed.

use sqlx::AnyConnection;

use crate::database::insert_all;
use crate::model::SiteKey;

/// A device that is registered as a machine of its own.
pub(crate) struct SourceRegistration {
    pub(crate) site: SiteKey,
    pub(crate) device: String,
    pub(crate) machine: String,
    pub(crate) family: String,
    pub(crate) serial_chars: i64,
}

/// Adds sources, or updates those whose serial number changed. A source that is alone in its family is not stale,
/// because it has nothing to derive.
pub(crate) async fn register(db: &mut AnyConnection, rows: &[SourceRegistration]) -> Result<(), sqlx::Error> {
    let into = "machine_sources (site, device, own_machine, machine, family, serial_chars)";
    let on_conflict =
        "ON CONFLICT (site, device) DO UPDATE SET serial_chars = excluded.serial_chars, stale_ms = 0,
             family = CASE WHEN machine_sources.placed_ms > 0 THEN machine_sources.family ELSE excluded.family END";
    insert_all(db, into, on_conflict, rows, |insert, row| {
        let insert = insert.bind(row.site).bind(&row.device).bind(&row.machine).bind(&row.machine);
        insert.bind(&row.family).bind(row.serial_chars)
    })
    .await?;

    let unmark_alone = "UPDATE machine_sources SET stale_ms = NULL WHERE stale_ms IS NOT NULL AND placed_ms = 0 AND NOT EXISTS
         (SELECT 1 FROM machine_sources o WHERE o.family = machine_sources.family AND o.key <> machine_sources.key)";
    sqlx::query(unmark_alone).execute(db).await.map(drop)
}

/// Removes all but the oldest `limit` sources from a family, except those that are placed.
pub(crate) async fn limit_family(
    db: &mut AnyConnection,
    family: &str,
    limit: i64,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE machine_sources SET family = own_machine, stale_ms = NULL WHERE family = $1 AND placed_ms = 0
             AND key NOT IN (SELECT key FROM machine_sources WHERE family = $1 ORDER BY key LIMIT $2)",
    );
    update.bind(family).bind(limit).execute(db).await.map(drop)
}

/// Stores a source's machine and role, as derived from its meters up to `placed_ms`.
pub(crate) async fn link(
    db: &mut AnyConnection,
    key: i64,
    machine: &str,
    role: i64,
    placed_ms: i64,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE machine_sources SET machine = $1, role = $2, placed_ms = $3, stale_ms = NULL WHERE key = $4",
    );
    update.bind(machine).bind(role).bind(placed_ms).bind(key).execute(db).await.map(drop)
}

/// Marks a device's placements as stale from `from_ms` on, so that they are derived again.
pub(crate) async fn mark_stale(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    from_ms: i64,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE machine_sources SET stale_ms = $3 WHERE site = $1 AND device = $2 AND (stale_ms IS NULL OR stale_ms > $3)",
    );
    update.bind(site).bind(device).bind(from_ms).execute(db).await.map(drop)
}

/// A record that a source can copy from another source of its machine.
#[derive(Clone, Copy)]
pub(crate) enum CopiedRecord {
    EquipmentId,
    Contract,
}

/// Stores whether a device's record is a copy. The device loses a copy if it turns out to be another machine.
pub(crate) async fn mark_copied(
    db: &mut AnyConnection,
    site: SiteKey,
    device: &str,
    record: CopiedRecord,
    is_copied: bool,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(match record {
        CopiedRecord::EquipmentId => {
            "UPDATE machine_sources SET copied_id = $3 WHERE site = $1 AND device = $2"
        }
        CopiedRecord::Contract => {
            "UPDATE machine_sources SET copied_terms = $3 WHERE site = $1 AND device = $2"
        }
    });
    update.bind(site).bind(device).bind(i64::from(is_copied)).execute(db).await.map(drop)
}

/// Gives the source of a device that is gone to the one that took its place.
pub(crate) async fn hand_over(
    db: &mut AnyConnection,
    site: SiteKey,
    gone: &str,
    kept: &str,
) -> Result<(), sqlx::Error> {
    let rename = sqlx::query("UPDATE machine_sources SET device = $3 WHERE site = $1 AND device = $2");
    rename.bind(site).bind(gone).bind(kept).execute(&mut *db).await?;
    mark_stale(db, site, kept, 0).await
}

/// Deletes a source that has no placements.
pub(crate) async fn delete(db: &mut AnyConnection, key: i64) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM machine_sources WHERE key = $1").bind(key).execute(db).await.map(drop)
}
