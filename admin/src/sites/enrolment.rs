//! Enrolment: binds a cluster to the site of a one-time code, and carries over the data of its earlier registration.

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::billing::calendar::begin_billing;
use crate::database::int;
use crate::model::RegisterError;
use crate::store::AdminStore;
use crate::store::accounts::grantor::code_holds_sql;
use crate::store::sites::put_node;
use crate::{secret, sites};

/// A cluster's request to enrol, with its lengths already checked.
#[derive(Debug)]
pub(crate) struct SiteRegistration<'a> {
    pub(crate) code: &'a str,
    pub(crate) cluster_id: &'a [u8],
    pub(crate) cluster_name: &'a str,
    /// Of the encoded certificate requests.
    pub(crate) request_sha256: &'a [u8],
    pub(crate) nodes: &'a [(u64, String)],
}

/// The registration before `$1` of the same cluster and customer. Another customer's data stays where it is.
macro_rules! former {
    () => {
        "(SELECT key FROM sites WHERE key <> $1 AND cluster_id = (SELECT cluster_id FROM sites WHERE key = $1)
              AND customer = (SELECT customer FROM sites WHERE key = $1)
          ORDER BY enrolled_at_ms DESC, key DESC LIMIT 1)"
    };
}

/// The registration before `$1` of the same name and customer, whichever cluster it had.
macro_rules! replaced {
    () => {
        "(SELECT max(o.key) FROM sites o JOIN sites n ON n.folded = o.folded AND n.customer = o.customer
          WHERE n.key = $1 AND o.key < $1 AND o.ended_ms IS NOT NULL)"
    };
}

/// Carries a cluster's device data over to its new registration `$1`; otherwise devices that are switched off
/// would be missing. Node removals are not carried over: an unauthorised node may have reported them.
const CARRY_OVER_SQL: [&str; 23] = [
    concat!(
        "INSERT INTO devices (site, id, zone, unit, address, octets, node, vendor, model, serial, name, location, asset,
                              status, total, lowest, search, first_seen_ms, metered_at_ms, expired_at_ms, tally, reading,
                              meters)
         SELECT $1, id, zone, unit, address, octets, node, vendor, model, serial, name, location, asset,
                status, total, lowest, search, first_seen_ms, metered_at_ms, expired_at_ms, tally, reading, meters
         FROM devices WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO typed (site, device, name, location, asset, search)
         SELECT $1, device, name, location, asset, search FROM typed WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO became (site, id, device) SELECT $1, id, device FROM became WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO equipment (site, device, managed, equipment_id, search)
         SELECT $1, device, managed, equipment_id, search FROM equipment WHERE site = ",
        former!()
    ),
    concat!("UPDATE month_ends SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE machine_sources SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE contract_terms SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE service_notes SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE adjustments SET site = $1 WHERE site = ", former!()),
    concat!(
        "INSERT INTO site_moves (site, until_ms, customer, entered_ms, rescheduled_ms)
         SELECT $1, until_ms, customer, entered_ms, rescheduled_ms FROM site_moves WHERE site = coalesce(", former!(), ", ", replaced!(), ") ON CONFLICT DO NOTHING"),
    concat!("UPDATE billed SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE typed_meters SET site = $1 WHERE site = ", former!()),
    // A serial number that was added again before the enrolment stays with the new manual device.
    concat!(
        "UPDATE manual_devices SET folded = id,
             retired_at_ms = coalesce(nullif(retired_at_ms, 0), (SELECT enrolled_at_ms FROM sites WHERE key = $1))
         WHERE folded IN (SELECT n.folded FROM manual_devices n WHERE n.site = $1) AND site = ",
        former!()
    ),
    concat!("UPDATE manual_devices SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE accepted_checks SET site = $1 WHERE site = ", former!()),
    concat!(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer, time_zone)
         SELECT $1, month, from_ms, until_ms, customer, time_zone FROM bill_periods WHERE site = ",
        former!(),
        " ON CONFLICT DO NOTHING"
    ),
    concat!(
        "UPDATE sites SET (ended_ms, ended_zone, rescheduled_ms, machines_from_ms) =
             (SELECT ended_ms, ended_zone, rescheduled_ms, machines_from_ms FROM sites WHERE key = ",
        former!(),
        ") WHERE key = $1 AND ",
        former!(),
        " IS NOT NULL"
    ),
    concat!("UPDATE supply_orders SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE cartridges SET site = $1 WHERE site = ", former!()),
    // Those that are open it says anew, under the same ids.
    concat!("UPDATE alerts SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE deliveries SET site = $1 WHERE site = ", former!()),
    concat!(
        "INSERT INTO nodes (site, node, name) SELECT $1, node, name FROM nodes WHERE site = ",
        former!(),
        " ON CONFLICT (site, node) DO NOTHING"
    ),
    concat!(
        "UPDATE sites SET device_count = (SELECT count(*) FROM devices WHERE site = $1 AND expired_at_ms = 0),
             billed_from_ms = coalesce((SELECT billed_from_ms FROM sites WHERE key = ",
        former!(),
        "), billed_from_ms) WHERE key = $1"
    ),
];

/// Moves the manual devices of a site whose cluster is replaced to its new registration. Its other machines follow when the new
/// cluster reads them.
async fn carry_manual_devices(tx: &mut Transaction<'_, Any>, site: i64) -> Result<(), sqlx::Error> {
    let devices = concat!(
        "UPDATE manual_devices SET site = $1 WHERE folded NOT IN (SELECT folded FROM manual_devices WHERE site = $1) AND site = ",
        replaced!()
    );
    if sqlx::query(devices).bind(site).execute(&mut **tx).await?.rows_affected() == 0 {
        return Ok(());
    }
    for table in [
        "equipment",
        "billed",
        "typed_meters",
        "machine_sources",
        "contract_terms",
        "adjustments",
        "service_notes",
    ] {
        let update = format!(
            "UPDATE {table} SET site = $1 WHERE device IN (SELECT id FROM manual_devices WHERE site = $1) AND site = {}",
            replaced!()
        );
        sqlx::query(sqlx::AssertSqlSafe(update)).bind(site).execute(&mut **tx).await?;
    }
    Ok(())
}

#[derive(sqlx::FromRow)]
struct CodeRow {
    key: i64,
    id: String,
    name: String,
    code_sha256: Vec<u8>,
    request_sha256: Option<Vec<u8>>,
}

/// Compares with every code in the same time, so that a caller learns nothing from how long it took.
async fn find_code(tx: &mut Transaction<'_, Any>, code: &str) -> Result<Option<CodeRow>, sqlx::Error> {
    let hash = secret::sha256(secret::ungrouped(code).as_bytes());
    let rows: Vec<CodeRow> = sqlx::query_as(
        "SELECT key, id, name, code_sha256, request_sha256 FROM sites WHERE revoked_at_ms IS NULL",
    )
    .fetch_all(&mut **tx)
    .await?;
    Ok(rows.into_iter().fold(None, |found, row| {
        if secret::constant_time_eq(&row.code_sha256, &hash) { Some(row) } else { found }
    }))
}

/// Binds the site of a code to a cluster. Gives the site's id and name.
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
    // With a new code come new certificates, which whoever spoke before does not have: its epoch counts no longer. So
    // a node that claimed the highest of all numbers is got rid of; and so is a mark that the site does not believe,
    // because this database is a backup or a node lied. What is sent again is known by its reading's id. It comes first
    // (and is undone with a refusal), because whoever else registers this cluster waits for its row.
    sqlx::query(
        "INSERT INTO clusters (cluster_id) VALUES ($1)
         ON CONFLICT (cluster_id) DO UPDATE SET epoch = 0, epoch_node = 0, through = NULL",
    )
    .bind(registration.cluster_id)
    .execute(&mut *tx)
    .await?;
    let mut site = find_code(&mut tx, registration.code).await?.ok_or(RegisterError::Wrong)?;
    match &site.request_sha256 {
        // The reply got lost and the same keys ask again.
        Some(used) if secret::constant_time_eq(used, registration.request_sha256) => {
            return Ok((site.id, site.name));
        }
        Some(_) => return Err(RegisterError::Used),
        None => {}
    }
    // The update locks the row, so a move of the site either cancels the code first or waits for the enrolment.
    let valid = format!(
        "UPDATE sites SET code_made_by = code_made_by WHERE key = $1 AND code_sha256 = $2 AND code_expires_ms >= $3 AND {}",
        code_holds_sql()
    );
    let valid =
        sqlx::query(sqlx::AssertSqlSafe(valid)).bind(site.key).bind(&site.code_sha256).bind(int(now.0)?);
    if valid.execute(&mut *tx).await?.rows_affected() == 0 {
        return Err(RegisterError::Expired);
    }
    if let Some(successor) = sites::replace_if_enrolled(&mut tx, site.key, now).await? {
        (site.key, site.id) = successor;
    }
    let other = sqlx::query_scalar("SELECT name FROM sites WHERE cluster_id = $1 AND revoked_at_ms IS NULL");
    if let Some(name) = other.bind(registration.cluster_id).fetch_optional(&mut *tx).await? {
        return Err(RegisterError::Enrolled(name));
    }
    let bound = sqlx::query(
        "UPDATE sites SET cluster_id = $1, cluster_name = $2, request_sha256 = $3, enrolled_at_ms = $4
         WHERE key = $5 AND cluster_id IS NULL AND revoked_at_ms IS NULL",
    )
    .bind(registration.cluster_id)
    .bind(registration.cluster_name)
    .bind(registration.request_sha256)
    .bind(int(now.0)?)
    .bind(site.key)
    .execute(&mut *tx)
    .await?;
    // Another cluster was quicker.
    if bound.rows_affected() == 0 {
        return Err(RegisterError::Used);
    }
    if let Some(id) = lost_id {
        sqlx::query("UPDATE sites SET id = $1 WHERE key = $2")
            .bind(id)
            .bind(site.key)
            .execute(&mut *tx)
            .await?;
        site.id = id.to_owned();
    }
    let known = sqlx::query("DELETE FROM unknown_sites WHERE cluster_id = $1");
    known.bind(registration.cluster_id).execute(&mut *tx).await?;
    for (node, name) in registration.nodes {
        put_node(&mut tx, site.key, *node, name).await?;
    }
    begin_billing(store, &mut tx, site.key, now).await?;
    for statement in CARRY_OVER_SQL {
        sqlx::query(statement).bind(site.key).execute(&mut *tx).await?;
    }
    carry_manual_devices(&mut tx, site.key).await?;
    let cluster = store.acting_as(&format!("cluster {}", registration.cluster_name));
    cluster.audit_site_in(&mut tx, site.key, "site.enroll", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok((site.id, site.name))
}
