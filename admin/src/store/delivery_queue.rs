//! Queueing of messages, as part of the transaction that causes them.

use sqlx::{Any, Transaction};

use crate::clock;
use crate::database::{AdminStoreError, int};
use crate::model::period::Period;
use crate::model::{CustomerKey, SiteKey};
use crate::store::AdminStore;

/// The condition that destination `d` is for the customer in the SQL expression `$customer`, and that its subscriber, if it has
/// one, still sees that customer.
macro_rules! covers_sql {
    ($customer:literal) => {
        concat!(
            "(d.all_customers = 1 OR EXISTS
                 (SELECT 1 FROM destination_customers g WHERE g.owner = d.id AND g.customer = ",
            $customer,
            ")) AND (d.subscriber IS NULL OR EXISTS (SELECT 1 FROM user_rights u WHERE u.key = d.subscriber AND u.customer IN (0, ",
            $customer,
            ")))"
        )
    };
}
pub(crate) use covers_sql;

/// The current time as the database stores it.
pub(crate) fn now_ms() -> i64 {
    i64::try_from(clock::now().0).unwrap_or(i64::MAX)
}

/// Counts the destinations in scope with a refused address or with messages that await a retry, and the messages that
/// failed for good in the last day.
pub async fn count_delivery_failures(store: &AdminStore) -> Result<(i64, i64), AdminStoreError> {
    const DAY_MS: i64 = 86_400_000;

    let query = sqlx::query_as(store.scoped(
        "SELECT (SELECT count(*) FROM destinations d WHERE d.failures = 0 AND d.last_error IS NOT NULL OR EXISTS
                    (SELECT 1 FROM deliveries m WHERE m.destination = d.id AND m.state = 'pending' AND m.last_error IS NOT NULL)),
                (SELECT count(*) FROM destinations d JOIN deliveries m ON m.destination = d.id
                 WHERE m.state = 'failed' AND m.kind <> 'test' AND m.closed_at_ms > $1)",
    ));
    Ok(query.bind(now_ms() - DAY_MS).fetch_one(&store.read).await?)
}

/// How the `event` of a delivery begins that repeats an opening.
pub(crate) const GROWN_EVENT: &str = "grown ";

/// What a message says about an alert.
#[derive(Clone, Copy)]
pub(crate) enum AlertEvent {
    Opened,
    /// It is still open, and its site has repeated it this often.
    Grown {
        repeats: i64,
    },
    Cleared,
}

/// Queues a message about an alert at `at_ms` for the destinations of the site's customer that want it. `raises` counts
/// its openings, which tells two in the same millisecond apart. A repeated call queues nothing. An alert about the Web
/// Admin itself has the customer 0, which only destinations for all customers cover.
pub(crate) async fn queue_alert(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
    alert: &str,
    raises: i64,
    event: AlertEvent,
    at_ms: i64,
) -> Result<(), sqlx::Error> {
    let (kind, start) = match event {
        AlertEvent::Opened => ("open", "open".to_owned()),
        AlertEvent::Grown { repeats } => ("open", format!("{GROWN_EVENT}{repeats}")),
        AlertEvent::Cleared => ("cleared", "cleared".to_owned()),
    };

    let insert = sqlx::query(concat!(
        "INSERT INTO deliveries (destination, event, kind, site, alert, at_ms, queued_at_ms, due_ms)
         SELECT d.id, $1, $2, $3, $4, $5, $6, CASE WHEN d.digest_hour IS NULL THEN $6 END FROM destinations d
         WHERE d.sends = 'alerts' AND ($2 = 'open' OR d.send_cleared = 1)
             AND (d.severity IS NULL AND d.rules = '' OR EXISTS
                 (SELECT 1 FROM alerts r WHERE r.site = $3 AND r.id = $4 AND (r.severity >= d.severity OR
                     replace(lower('\n' || d.rules || '\n'), lower('\n' || replace(r.name, ' (built-in)', '') || '\n'), '')
                         <> lower('\n' || d.rules || '\n'))))
             AND ",
        covers_sql!(
            "(SELECT CASE WHEN a.own = 1 AND a.subject = 'web-admin' THEN 0 ELSE s.customer END
              FROM sites s LEFT JOIN alerts a ON a.site = s.key AND a.id = $4 WHERE s.key = $3)"
        ),
        " ON CONFLICT (destination, event) DO NOTHING"
    ));
    let event = format!("{start} {site} {at_ms} {raises} {alert}");
    insert
        .bind(event)
        .bind(kind)
        .bind(site)
        .bind(alert.to_owned())
        .bind(at_ms)
        .bind(now_ms())
        .execute(&mut **tx)
        .await?;
    Ok(())
}

/// The error of a bill that is held back: it stays in the state `failed` until an admin sends it.
const HELD_AFTER_RESTORE: &str = "not sent, because it may have been sent with other figures before the restore: compare them, then finish the recovery";

/// The bill of a customer's period that has become final.
#[derive(Clone, Copy)]
pub(crate) struct QueuedBill {
    pub(crate) customer: CustomerKey,
    pub(crate) period: Period,
    /// The site that the customer has sold, for a bill of late readings.
    pub(crate) sold_site: Option<SiteKey>,
    /// It waits for [`send_held_bills`].
    pub(crate) is_held: bool,
}

/// Queues a bill for the destinations that receive its customer's bills or statements. A repeated call queues nothing.
pub(crate) async fn queue_bill(
    tx: &mut Transaction<'_, Any>,
    bill: QueuedBill,
) -> Result<(), AdminStoreError> {
    let from_ms = int(bill.period.from.0)?;
    let to_ms = int(bill.period.to.0)?;
    let site = bill.sold_site.map(|site| format!(" {site}")).unwrap_or_default();
    let event = format!("bill {} {to_ms}{site}", bill.customer);
    let last_error = if bill.is_held { HELD_AFTER_RESTORE } else { "" };

    let insert = sqlx::query(concat!(
        "INSERT INTO deliveries (destination, event, kind, customer, from_ms, at_ms, queued_at_ms, due_ms, site, last_error, state)
         SELECT d.id, $1, CASE WHEN d.sends = 'bills' THEN 'bill' ELSE 'statement' END, $2, $3, $4, $5, $5, $6, nullif($7, ''),
                CASE WHEN $7 = '' THEN 'pending' ELSE 'failed' END
         FROM destinations d WHERE d.sends IN ('bills', 'statements') AND ",
        covers_sql!("$2"),
        " ON CONFLICT (destination, event) DO NOTHING"
    ));
    insert
        .bind(event)
        .bind(bill.customer)
        .bind(from_ms)
        .bind(to_ms)
        .bind(now_ms())
        .bind(bill.sold_site)
        .bind(last_error)
        .execute(&mut **tx)
        .await?;
    Ok(())
}

/// Whether bills wait for [`send_held_bills`].
pub(crate) async fn has_held_bills(store: &AdminStore) -> Result<bool, sqlx::Error> {
    let query = sqlx::query("SELECT 1 FROM deliveries WHERE state = 'failed' AND last_error = $1 LIMIT 1");
    Ok(query.bind(HELD_AFTER_RESTORE).fetch_optional(&store.read).await?.is_some())
}

/// Sends the bills that have waited for an admin's decision.
pub(crate) async fn send_held_bills(store: &AdminStore) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE deliveries SET state = 'pending', last_error = NULL, due_ms = $1 WHERE state = 'failed' AND last_error = $2",
    );
    store.execute(update.bind(now_ms()).bind(HELD_AFTER_RESTORE)).await.map(drop)
}
