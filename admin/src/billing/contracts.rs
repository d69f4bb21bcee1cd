//! Dated changes of who pays for a site: its move to another customer, and the end of a customer's contract.
//!
//! Both end the open period on their day. Its bill goes to the customer that had the site until then, which also keeps its contacts,
//! account number, notes and equipment IDs.

use jiff::ToSpan as _;
use quire_proto::id::Millis;
use serde::Deserialize;
use sqlx::{Any, AnyConnection, Transaction};
use utoipa::ToSchema;

use crate::billing::calendar::{SiteBilling, load_payer, lock_billing};
use crate::billing::effect::{BillChange, BillEffect};
use crate::billing::machine::notes;
use crate::database::{AdminStoreError, int};
use crate::equipment;
use crate::model::{ActionError, CustomerKey, SiteKey, period};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::customers::DEFAULT_CUSTOMER;
use crate::store::scope::CustomerScope;
use crate::store::sites::end_site;

/// The end of a customer's contract.
#[derive(Clone, Debug, Default, Deserialize, ToSchema, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub struct ContractEnd {
    /// The last day that is billed [default: today]
    #[arg(long, value_name = "DAY")]
    pub last_day: Option<String>,
    /// Cancel the end of the contract; after its last bill, resume it from now on
    #[arg(long, conflicts_with = "last_day")]
    pub undo: bool,
    /// Only show the effect on the bills
    #[arg(long)]
    pub preview: bool,
}

/// Refuses to end a period at `until` if the customer already has a final bill that ends then. A bill is sent only
/// once.
async fn refuse_sent_bill(
    db: &mut AnyConnection,
    site: &SiteBilling,
    until: Millis,
) -> Result<(), ActionError> {
    let sent = sqlx::query("SELECT 1 FROM bill_periods WHERE customer = $1 AND until_ms = $2 LIMIT 1");
    match sent.bind(site.customer_key).bind(int(until.0)?).fetch_optional(db).await? {
        Some(_) if site.ended_ms.is_some_and(|ended| ended.cast_unsigned() < until.0) => {
            let why =
                format!("`{}` has a final bill that ends at that time: choose a later day", site.customer);
            Err(ActionError::invalid_field("date", why))
        }
        _ => Ok(()),
    }
}

/// Refuses a new site for a customer whose contract ends.
pub(crate) async fn require_contract(
    db: &mut AnyConnection,
    customer: CustomerKey,
) -> Result<(), ActionError> {
    let ended =
        sqlx::query_scalar::<_, String>("SELECT name FROM customers WHERE key = $1 AND ends_ms IS NOT NULL");
    match ended.bind(customer).fetch_optional(db).await? {
        Some(name) => Err(ActionError::conflict(format!(
            "the contract of `{name}` is ended: resume it on the customer's page first"
        ))
        .in_field("customer")),
        None => Ok(()),
    }
}

/// Records that a site moves to the customer `to` on the day `from`. `site` is its state before the move.
///
/// Without a day, the site takes its open period along. Such a move only corrects the assignment and takes everything along, unless
/// the site has bills of a customer that a user added.
pub(crate) async fn record_move(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    site: &SiteBilling,
    to: CustomerKey,
    from: Option<&str>,
    now: Millis,
) -> Result<(), ActionError> {
    require_contract(tx, to).await?;

    let day = from
        .map(|day| period::parse_day(day, site.zone(), now))
        .transpose()
        .map_err(|why| ActionError::invalid_field("date", why))?;
    let until = day.map(|day| site.own_midnight(day)).transpose()?;
    let began = site.own_since();

    let mut rescheduled_ms = site.payer.rescheduled_ms;
    if let Some(until) = until.filter(|until| *until > began && site.ended_ms.is_some()) {
        // The seller gets a closing bill up to the day of the move.
        if site.payer.until.is_some_and(|ends| ends < until) {
            let why =
                format!("the contract of `{}` ends before that day: choose an earlier one", site.customer);
            return Err(ActionError::invalid_field("date", why));
        }
        refuse_sent_bill(tx, site, until).await?;

        record_sale(tx, site, until, true, now).await?;
        rescheduled_ms = int(now.0)?;
    } else {
        // The whole open period goes to the new customer.
        let has_bills = has_bill_ending_at(tx, site, began).await?;
        if has_bills && (until.is_some() || site.customer_key != DEFAULT_CUSTOMER) {
            record_sale(tx, site, began, false, now).await?;
        }

        let new = load_payer(store, tx, to).await?;
        if new.schedule != site.payer.schedule || new.zone != site.payer.zone || site.payer.until.is_some() {
            rescheduled_ms = int(now.0)?;
        }
    }

    sqlx::query("UPDATE sites SET rescheduled_ms = $1 WHERE key = $2")
        .bind(rescheduled_ms)
        .bind(site.key)
        .execute(&mut **tx)
        .await?;
    return_to(tx, site, to, until.unwrap_or(began).max(began)).await
}

/// Whether a site's present customer has final lines of the site in the period that ends at `until`.
async fn has_bill_ending_at(
    db: &mut AnyConnection,
    site: &SiteBilling,
    until: Millis,
) -> Result<bool, ActionError> {
    let line = sqlx::query(
        "SELECT 1 FROM bill_periods p JOIN bills b ON b.until_ms = p.until_ms AND b.site = p.site
             WHERE p.site = $1 AND p.customer = $2 AND p.until_ms = $3 LIMIT 1",
    );
    let line = line.bind(site.key).bind(site.customer_key).bind(int(until.0)?);

    Ok(line.fetch_optional(db).await?.is_some())
}

/// Records that a site leaves its customer at `until`, and removes that customer's details from it.
async fn record_sale(
    db: &mut AnyConnection,
    site: &SiteBilling,
    until: Millis,
    is_dated: bool,
    now: Millis,
) -> Result<(), AdminStoreError> {
    let insert = sqlx::query(
        "INSERT INTO site_moves (site, until_ms, customer, entered_ms, rescheduled_ms, is_dated, site_name, site_account_number,
                                 site_contacts, site_notes, site_short_name)
         SELECT key, $2, customer, $3, rescheduled_ms, $4, name, account_number, contacts, notes, short_name FROM sites WHERE key = $1",
    );
    insert
        .bind(site.key)
        .bind(int(until.0)?)
        .bind(int(now.0)?)
        .bind(i64::from(is_dated))
        .execute(&mut *db)
        .await?;

    let clear =
        sqlx::query("UPDATE sites SET account_number = NULL, contacts = NULL, notes = NULL WHERE key = $1");
    clear.bind(site.key).execute(&mut *db).await?;
    notes::leave_with_seller(db, site.key, site.customer_key).await?;
    Ok(equipment::leave_ids_with_seller(db, site.key, site.customer_key).await?)
}

/// Restores a former customer's details when a site returns to it. If the site returns at the time of its sale, the
/// sale is deleted, unless it ended a period that is final.
async fn return_to(
    db: &mut AnyConnection,
    site: &SiteBilling,
    customer: CustomerKey,
    from: Millis,
) -> Result<(), ActionError> {
    if !site.is_paid_by(customer) {
        return Ok(());
    }

    let details = sqlx::query(
        "UPDATE sites SET (account_number, contacts, notes) =
             (SELECT coalesce(site_account_number, sites.account_number), coalesce(site_contacts, sites.contacts),
                     coalesce(site_notes, sites.notes)
              FROM site_moves WHERE site = $1 AND customer = $2 ORDER BY until_ms DESC LIMIT 1) WHERE key = $1",
    );
    details.bind(site.key).bind(customer).execute(&mut *db).await?;
    equipment::return_ids(db, site.key, customer).await?;

    let undo = sqlx::query(
        "DELETE FROM site_moves WHERE site = $1 AND customer = $2 AND until_ms = $3 AND (until_ms > $4 OR is_dated = 0)",
    );
    undo.bind(site.key)
        .bind(customer)
        .bind(int(from.0)?)
        .bind(site.ended_ms.unwrap_or(0))
        .execute(db)
        .await?;
    Ok(())
}

/// Records when a customer's schedule changed, for the sites that it has or had.
pub(super) async fn record_rescheduled(
    db: &mut AnyConnection,
    customer: CustomerKey,
    now: Millis,
) -> Result<(), AdminStoreError> {
    for statement in [
        "UPDATE sites SET rescheduled_ms = $1 WHERE customer = $2",
        "UPDATE site_moves SET rescheduled_ms = $1 WHERE customer = $2",
    ] {
        sqlx::query(statement).bind(int(now.0)?).bind(customer).execute(&mut *db).await?;
    }
    Ok(())
}

/// Ends a customer's contract, or undoes that. Once its last bill is final, the customer is archived and its sites are
/// revoked. If it is resumed after that, nothing is billed for the time in between.
///
/// # Errors
/// [`ActionError`] for an unknown customer, and for a day in a final period.
pub async fn end_contract(
    store: &AdminStore,
    customer: &str,
    end: &ContractEnd,
    now: Millis,
) -> Result<Vec<BillEffect>, ActionError> {
    let customer = store.customer(customer).await?;
    if customer.archived {
        store.require_all_customers("change the contract of an archived customer")?;
    }

    let mut bills = BillChange::begin(store, &|site| site.customer_key == customer.key, now).await?;
    let (ends_ms, detail) = if end.undo {
        let gap = sqlx::query(
            "INSERT INTO contract_gaps (customer, from_ms, until_ms) SELECT key, ends_ms, $2 FROM customers
         WHERE key = $1 AND archived_ms IS NOT NULL AND ends_ms < $2 ON CONFLICT (customer, from_ms) DO UPDATE SET until_ms = excluded.until_ms",
        );
        gap.bind(customer.key).bind(int(now.0)?).execute(&mut *bills.tx).await?;
        (None, "resumed".to_owned())
    } else {
        let zone = load_payer(store, &mut bills.tx, customer.key).await?.zone;
        let last_day = period::parse_day(end.last_day.as_deref().unwrap_or("today"), &zone, now)
            .map_err(|why| ActionError::invalid_field("date", why))?;
        let next_day = last_day.saturating_add(1.days());
        for site in &bills.sites {
            refuse_sent_bill(&mut bills.tx, site, site.own_midnight(next_day)?).await?;
        }
        (Some(int(period::midnight(next_day, &zone).0)?), format!("last day {last_day}"))
    };

    let update = sqlx::query(
        "UPDATE customers SET ends_ms = $1, end_entered_ms = $2, archived_ms = NULL WHERE key = $3",
    );
    update.bind(ends_ms).bind(int(now.0)?).bind(customer.key).execute(&mut *bills.tx).await?;

    let concerns = &CustomerScope::one(customer.key);
    let event = AuditEvent { action: "customer.contract", target: &customer.name, detail: &detail, concerns };
    store.audit_in(&mut bills.tx, event).await?;
    Ok(bills.finish(end.preview).await?)
}

/// The customers whose last bill is final, and whose contract end both occurred and was entered over a day before
/// `$1`.
const ENDED_SQL: &str = "SELECT c.key, c.name FROM customers c
     WHERE c.archived_ms IS NULL AND c.ends_ms < $1 - 86400000 AND c.end_entered_ms < $1 - 86400000 AND NOT EXISTS
         (SELECT 1 FROM sites s WHERE s.customer = c.key AND s.revoked_at_ms IS NULL AND s.ended_ms < c.ends_ms)";

/// Archives the customers whose last bill is final, and revokes their sites.
pub(super) async fn archive_ended(store: &AdminStore, now: Millis) -> Result<(), AdminStoreError> {
    if sqlx::query(ENDED_SQL).bind(int(now.0)?).fetch_optional(&store.read).await?.is_none() {
        return Ok(());
    }

    let mut tx = store.begin().await?;
    let store = store.acting_as("Web Admin");
    lock_billing(&mut tx).await?;

    let ended: Vec<(CustomerKey, String)> =
        sqlx::query_as(ENDED_SQL).bind(int(now.0)?).fetch_all(&mut *tx).await?;
    for (key, name) in ended {
        let sites = sqlx::query_scalar(
            "SELECT key FROM sites WHERE customer = $1 AND revoked_at_ms IS NULL ORDER BY key",
        );
        let sites: Vec<SiteKey> = sites.bind(key).fetch_all(&mut *tx).await?;
        for site in sites {
            end_site(&mut tx, site, now).await?;
            store.audit_site_in(&mut tx, site, "site.revoke", "the contract ended").await?;
        }

        sqlx::query("UPDATE customers SET archived_ms = $1 WHERE key = $2")
            .bind(int(now.0)?)
            .bind(key)
            .execute(&mut *tx)
            .await?;
        let concerns = &CustomerScope::one(key);
        let event = AuditEvent { action: "customer.archive", target: &name, detail: "", concerns };
        store.audit_in(&mut tx, event).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
