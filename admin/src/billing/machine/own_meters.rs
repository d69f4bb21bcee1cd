//! A machine's own billing meters at one customer, in their stored form. A site's key and a device's id name the machine.

use sqlx::AnyConnection;

/// Removes and returns them.
pub(crate) async fn take(
    db: &mut AnyConnection,
    customer: i64,
    (site, device): (i64, &str),
) -> Result<Option<i64>, sqlx::Error> {
    let delete = sqlx::query_scalar(
        "DELETE FROM machine_meters WHERE machine = (SELECT machine FROM machine_sources WHERE site = $1 AND device = $2)
             AND customer = $3 RETURNING billing_meters",
    );
    delete.bind(site).bind(device).bind(customer).fetch_optional(db).await
}

pub(crate) async fn put(
    db: &mut AnyConnection,
    customer: i64,
    (site, device): (i64, &str),
    meters: i64,
) -> Result<(), sqlx::Error> {
    let insert = sqlx::query(
        "INSERT INTO machine_meters (machine, customer, billing_meters)
         SELECT machine, $3, $4 FROM machine_sources WHERE site = $1 AND device = $2",
    );
    insert.bind(site).bind(device).bind(customer).bind(meters).execute(db).await.map(drop)
}

/// Gives them to the machine that takes another's place, unless a user gave it its own.
pub(crate) async fn copy(
    db: &mut AnyConnection,
    customer: i64,
    old: (i64, &str),
    new: (i64, &str),
) -> Result<(), sqlx::Error> {
    let copy = sqlx::query(
        "INSERT INTO machine_meters (machine, customer, billing_meters, is_copy)
         SELECT n.machine, r.customer, r.billing_meters, 1 FROM machine_sources n, machine_sources o, machine_meters r
         WHERE n.site = $1 AND n.device = $2 AND o.site = $3 AND o.device = $4 AND r.machine = o.machine AND r.customer = $5
         ON CONFLICT DO NOTHING",
    );
    copy.bind(new.0).bind(new.1).bind(old.0).bind(old.1).bind(customer).execute(db).await.map(drop)
}

/// Removes those that a machine has from a predecessor.
pub(crate) async fn remove_copy(
    db: &mut AnyConnection,
    customer: i64,
    machine: &str,
) -> Result<(), sqlx::Error> {
    let delete =
        sqlx::query("DELETE FROM machine_meters WHERE machine = $1 AND customer = $2 AND is_copy = 1");

    delete.bind(machine).bind(customer).execute(db).await.map(drop)
}
