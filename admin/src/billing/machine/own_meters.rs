//! A machine's own billing meters at one customer, in their stored form. A site's key and a device's id name the machine.

use sqlx::AnyConnection;

use crate::model::{CustomerKey, SiteKey};

pub(crate) async fn get(
    db: &mut AnyConnection,
    customer: CustomerKey,
    site: SiteKey,
    device: &str,
) -> Result<Option<i64>, sqlx::Error> {
    let own = sqlx::query_scalar(
        "SELECT r.billing_meters FROM machine_meters r JOIN machine_sources m ON m.machine = r.machine
         WHERE m.site = $1 AND m.device = $2 AND r.customer = $3",
    );
    own.bind(site).bind(device).bind(customer).fetch_optional(db).await
}

/// Deletes a machine's own billing meters, and returns them.
pub(crate) async fn take(
    db: &mut AnyConnection,
    customer: CustomerKey,
    site: SiteKey,
    device: &str,
) -> Result<Option<i64>, sqlx::Error> {
    let delete = sqlx::query_scalar(
        "DELETE FROM machine_meters WHERE machine = (SELECT machine FROM machine_sources WHERE site = $1 AND device = $2)
             AND customer = $3 RETURNING billing_meters",
    );
    delete.bind(site).bind(device).bind(customer).fetch_optional(db).await
}

pub(crate) async fn put(
    db: &mut AnyConnection,
    customer: CustomerKey,
    site: SiteKey,
    device: &str,
    meters: i64,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO machine_meters (machine, customer, billing_meters)
         SELECT machine, $3, $4 FROM machine_sources WHERE site = $1 AND device = $2",
    );
    insert.bind(site).bind(device).bind(customer).bind(meters).execute(db).await.map(drop)
}

/// Copies the old machine's own billing meters to the one that takes its place, unless a user gave that one its own.
pub(crate) async fn copy(
    db: &mut AnyConnection,
    customer: CustomerKey,
    old_site: SiteKey,
    old_device: &str,
    new_site: SiteKey,
    new_device: &str,
) -> Result<(), sqlx::Error> {
    let copy = sqlx::query(
        "INSERT INTO machine_meters (machine, customer, billing_meters, is_copy)
         SELECT n.machine, r.customer, r.billing_meters, 1 FROM machine_sources n, machine_sources o, machine_meters r
         WHERE n.site = $1 AND n.device = $2 AND o.site = $3 AND o.device = $4 AND r.machine = o.machine AND r.customer = $5
         ON CONFLICT DO NOTHING",
    );
    let copy = copy.bind(new_site).bind(new_device).bind(old_site).bind(old_device);

    copy.bind(customer).execute(db).await.map(drop)
}

/// Deletes the billing meters that a machine has copied from a predecessor.
pub(crate) async fn remove_copy(
    db: &mut AnyConnection,
    customer: CustomerKey,
    machine: &str,
) -> Result<(), sqlx::Error> {
    let delete =
        sqlx::query("DELETE FROM machine_meters WHERE machine = $1 AND customer = $2 AND is_copy = 1");

    delete.bind(machine).bind(customer).execute(db).await.map(drop)
}
