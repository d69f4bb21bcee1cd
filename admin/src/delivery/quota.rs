//! Daily quotas on the mail caused by limited users, who see only some customers. The quotas protect the reputation of
//! the dealer's relay.
//!
//! A quota belongs to the customer, because its admin can add any number of users and tokens. Each recipient counts as
//! one mail. The mail of a user with several customers is counted against the one with the fewest mails.

use std::time::Duration;

use quire_web::outgoing::SendFailure;
use quire_web::outgoing::receipt::MailReceipt;
use sqlx::{AnyConnection, AssertSqlSafe};

use crate::database::uint;
use crate::delivery::destinations::{DestinationKind, DestinationLine};
use crate::model::period::DAY_MS;
use crate::model::{ActionError, CustomerKey};
use crate::store::AdminStore;
use crate::store::delivery_queue::now_ms;

/// One of a customer's quotas.
#[derive(Clone, Copy)]
pub(super) struct MailQuota {
    name: &'static str,
    per_day: i64,
}

/// For mail that a user asks for. Beyond it, the request is refused.
const MANUAL: MailQuota = MailQuota { name: "manual", per_day: 50 };
/// For mail that the server sends by itself to addresses that limited users can enter. Beyond it, the mail waits.
pub(super) const AUTOMATIC: MailQuota = MailQuota { name: "automatic", per_day: 500 };

fn today() -> i64 {
    now_ms() / DAY_MS.cast_signed()
}

impl MailQuota {
    /// Counts `mails` against the least used of `customers`, and returns that customer's key. Returns `None` if that
    /// would exceed the quota.
    pub(super) async fn take(
        self,
        db: &mut AnyConnection,
        customers: &[CustomerKey],
        mails: i64,
    ) -> Result<Option<CustomerKey>, sqlx::Error> {
        // No customer has key 0.
        let keys = customers.iter().fold("0".to_owned(), |list, key| format!("{list}, {key}"));
        let day = today();
        let least_used = sqlx::query_scalar(AssertSqlSafe(format!(
            "SELECT c.key FROM customers c LEFT JOIN mail_counts m ON m.customer = c.key AND m.quota = $1 AND m.day = $2
             WHERE c.key IN ({keys}) ORDER BY coalesce(m.mails, 0), c.key LIMIT 1"
        )));
        let customer: Option<CustomerKey> =
            least_used.bind(self.name).bind(day).fetch_optional(&mut *db).await?;
        let Some(customer) = customer else { return Ok(None) };

        let delete_old =
            sqlx::query("DELETE FROM mail_counts WHERE customer = $1 AND quota = $2 AND day < $3");
        delete_old.bind(customer).bind(self.name).bind(day).execute(&mut *db).await?;

        let count = sqlx::query(
            "INSERT INTO mail_counts (customer, quota, day, mails) VALUES ($1, $2, $3, $4)
             ON CONFLICT (customer, quota, day) DO UPDATE SET mails = mail_counts.mails + excluded.mails
             WHERE mail_counts.mails + excluded.mails <= $5",
        );
        let count = count.bind(customer).bind(self.name).bind(day).bind(mails).bind(self.per_day);
        let is_counted = count.execute(db).await?.rows_affected() > 0;
        Ok(is_counted.then_some(customer))
    }
}

/// Counts mails that the handle's user asks for, or refuses them. A user of all customers has no quota.
pub(super) async fn take_manual(
    store: &AdminStore,
    db: &mut AnyConnection,
    mails: i64,
) -> Result<(), ActionError> {
    if store.is_unrestricted() {
        return Ok(());
    }

    let customers: Vec<CustomerKey> =
        sqlx::query_scalar(store.scoped("SELECT key FROM customers")).fetch_all(&mut *db).await?;
    match MANUAL.take(db, &customers, mails).await? {
        Some(_) => Ok(()),
        None => Err(ActionError::conflict(format!(
            "a customer's users can send {} mails a day, and these are used up: try again tomorrow, or ask a user of all customers",
            MANUAL.per_day
        ))),
    }
}

fn count_recipients(destination: &DestinationLine) -> i64 {
    destination.address.split(',').map(|_| 1_i64).sum()
}

/// Checks that the user may send something to a destination now, and counts a mail against the quota. Only a user of
/// all customers may send to a folder.
pub(super) async fn admit_sending(
    store: &AdminStore,
    db: &mut AnyConnection,
    destination: &DestinationLine,
) -> Result<(), ActionError> {
    match destination.kind {
        DestinationKind::Mail => take_manual(store, db, count_recipients(destination)).await,
        DestinationKind::Folder => store.require_all_customers("send files into a folder of the server"),
        DestinationKind::Webhook => Ok(()),
    }
}

/// Runs `send` for a queued mail. If a limited user saved the destination and the quota is used up, the mail is
/// throttled until the next day instead.
pub(super) async fn send_within_quota(
    store: &AdminStore,
    destination: &DestinationLine,
    send: impl Future<Output = Result<MailReceipt, SendFailure>>,
) -> Result<MailReceipt, SendFailure> {
    if !destination.by_limited_user {
        return send.await;
    }

    let customers = destination.granted.scope().keys();
    let mails = count_recipients(destination);
    let Some(customer) = take_automatic(store, &customers, mails).await? else {
        let reason = format!(
            "the destinations that a customer's users have saved get {} mails a day: the rest is sent tomorrow",
            AUTOMATIC.per_day
        );
        let until_tomorrow = Duration::from_millis(DAY_MS - uint(now_ms()) % DAY_MS);
        return Err(SendFailure::Throttled(reason, until_tomorrow));
    };

    let sent = send.await;
    // Refunds the mails, so that retries during an outage of the relay or of one mailbox do not use up the quota.
    let refund = match &sent {
        Ok(receipt) => mails - receipt.accepted.len() as i64,
        Err(SendFailure::Unreachable(_)) => mails,
        Err(_) => 0,
    };
    if refund > 0 {
        drop(take_automatic(store, &[customer], -refund).await);
    }
    sent
}

async fn take_automatic(
    store: &AdminStore,
    customers: &[CustomerKey],
    mails: i64,
) -> Result<Option<CustomerKey>, SendFailure> {
    let taken = async {
        let mut tx = store.begin().await?;
        let customer = AUTOMATIC.take(&mut tx, customers, mails).await?;
        tx.commit().await?;
        Ok::<_, sqlx::Error>(customer)
    };
    taken.await.map_err(|error| {
        tracing::error!(
            %error,
            "cannot check a customer's daily mail limit in the database: the mail is not sent now. Queued \
             mail is tried again"
        );
        SendFailure::Unreachable("the database failed".to_owned())
    })
}
