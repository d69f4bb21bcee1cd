//! Management of sites: adding, new one-time codes, renaming, moving to another customer, and revoking.
//! `recovery` and `unknown` have what an admin does after a restore, and `address` announces a new address.
//!
//! Invariant: a site's key is permanent. Enrolling, renaming and moving a site change its row, and copy nothing.

pub mod address;
pub mod billing_hold;
pub(crate) mod enrolment;
pub mod install_link;
mod naming;
pub mod recovery;
pub(crate) mod unknown;

use quire_proto::id::Millis;
use sqlx::{Any, Transaction};

use crate::billing::changes::ChangeDate;
use crate::billing::contracts::{record_move, require_contract};
use crate::billing::effect::{BillChange, BillEffect};
use crate::database::{AdminStoreError, fold_case, int};
use crate::model::{ActionError, CustomerKey, SiteKey, SiteLine};
use crate::secret;
use crate::sites::naming::{NamePurpose, SiteName, choose_name};
use crate::store::AdminStore;
use crate::store::accounts::grantor::end_grants_of_moved_site;
use crate::store::audit::AuditEvent;
use crate::store::customers::{CustomerLine, checked_name};
use crate::store::scope::CustomerScope;
use crate::store::sites::end_site;

pub use self::billing_hold::check_billing_hold;
pub(crate) use self::enrolment::register;

/// How long a one-time code of `site add` may be used.
pub(crate) const CODE_TTL_MS: u64 = 24 * 60 * 60 * 1000;

/// A site's new one-time code, of which only a hash is stored.
pub struct SiteCode {
    pub site: String,
    pub customer: String,
    /// Split into groups, for easier typing.
    pub code: String,
    pub expires_at: Millis,
}

/// 120 bits, which cannot be guessed within a day at any rate of attempts.
const CODE_CHARS: usize = 24;
const SITE_ID_CHARS: usize = 16;

fn random_word(length: usize) -> Result<String, AdminStoreError> {
    secret::random_word(length).map_err(AdminStoreError::Random)
}

fn name_taken(name: &str) -> String {
    format!("a site named `{name}` exists already: choose another name")
}

/// Renames a site and assigns it to the customer `to`. Returns its full name. A site that moves loses its former
/// customer's name as a suffix.
async fn rename(
    tx: &mut Transaction<'_, Any>,
    site: &SiteLine,
    to: &CustomerLine,
    new_name: &str,
) -> Result<String, ActionError> {
    let short = sqlx::query_scalar("SELECT coalesce(short_name, name) FROM sites WHERE key = $1");
    let short: String = short.bind(site.key).fetch_one(&mut **tx).await?;
    let wanted = if new_name == site.name { &short } else { new_name };
    let SiteName { full, short } =
        choose_name(tx, wanted, to.key, &to.name, NamePurpose::Change(&site.folded)).await?;

    let update = sqlx::query(
        "UPDATE sites SET name = $1, folded = $2, short_name = $3, customer = $4 WHERE key = $5 AND customer = (SELECT key FROM customers WHERE name = $6)",
    );
    update
        .bind(&full)
        .bind(fold_case(&full))
        .bind(short)
        .bind(to.key)
        .bind(site.key)
        .bind(&site.customer)
        .execute(&mut **tx)
        .await?;
    Ok(full)
}

/// Inserts a site and returns its key. Its code's hash is empty, so no cluster can enrol until a code is created.
async fn insert_site(
    tx: &mut Transaction<'_, Any>,
    name: &str,
    customer: CustomerKey,
    now: Millis,
) -> Result<SiteKey, ActionError> {
    let insert = sqlx::query_scalar(
        "INSERT INTO sites (id, name, folded, created_at_ms, code_sha256, code_expires_ms, customer) VALUES ($1, $2, $3, $4, $5, 0, $6)
         RETURNING key",
    );
    insert
        .bind(random_word(SITE_ID_CHARS)?)
        .bind(name)
        .bind(fold_case(name))
        .bind(int(now.0)?)
        .bind(Vec::<u8>::new())
        .bind(customer)
        .fetch_one(&mut **tx)
        .await
        .map_err(ActionError::if_duplicate(name_taken(name)))
}

/// Adds a site without a code to a customer, and returns the site's key.
pub(crate) async fn add_site_without_code(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    name: &str,
    customer_key: CustomerKey,
    customer_name: &str,
    now: Millis,
) -> Result<SiteKey, ActionError> {
    let SiteName { full, short } =
        choose_name(tx, name, customer_key, customer_name, NamePurpose::Import).await?;

    let key = insert_site(tx, &full, customer_key, now).await?;
    sqlx::query("UPDATE sites SET short_name = $1 WHERE key = $2")
        .bind(short)
        .bind(key)
        .execute(&mut **tx)
        .await?;
    store.audit_site_in(tx, key, "site.add", &format!("of {customer_name}")).await?;
    Ok(key)
}

/// Adds a site without naming its customer, and returns its one-time code.
///
/// # Errors
/// [`ActionError::Conflict`] for a name in use.
pub async fn add_site(store: &AdminStore, name: &str, now: Millis) -> Result<String, ActionError> {
    Ok(add_site_to(store, name, None, now).await?.code)
}

/// Adds a site to a customer in scope. If that customer has a revoked site of this name, that site is reopened.
pub async fn add_site_to(
    store: &AdminStore,
    name: &str,
    customer: Option<&str>,
    now: Millis,
) -> Result<SiteCode, ActionError> {
    let site = checked_name("site", name)?;
    let customer = match customer {
        Some(customer) => store.customer(customer).await?,
        None => implied_customer(store, &site, now).await?,
    };
    let code = random_word(CODE_CHARS)?;
    let expires_at = Millis(now.0.saturating_add(CODE_TTL_MS));

    let mut tx = store.begin_account_change().await?;
    require_contract(&mut tx, customer.key).await?;
    let SiteName { full: site, short } =
        choose_name(&mut tx, &site, customer.key, &customer.name, NamePurpose::Add).await?;
    let revoked: Option<SiteKey> =
        sqlx::query_scalar("SELECT max(key) FROM sites WHERE folded = $1 AND customer = $2")
            .bind(fold_case(&site))
            .bind(customer.key)
            .fetch_one(&mut *tx)
            .await?;
    let key = match revoked {
        Some(key) => {
            enrolment::reopen(&mut tx, key, now).await?;
            key
        }
        None => insert_site(&mut tx, &site, customer.key, now).await?,
    };

    let update = sqlx::query(
        "UPDATE sites SET name = $1, short_name = $2, code_sha256 = $3, code_expires_ms = $4 WHERE key = $5",
    );
    let update =
        update.bind(&site).bind(short).bind(secret::sha256(code.as_bytes())).bind(int(expires_at.0)?);
    update.bind(key).execute(&mut *tx).await?;
    store.record_code_grantor(&mut tx, key).await?;
    store.audit_site_in(&mut tx, key, "site.add", &format!("of {}", customer.name)).await?;

    tx.commit().await?;
    store.notify_changed();
    Ok(SiteCode { site, customer: customer.name, code: secret::grouped(&code), expires_at })
}

/// The customer of a new site for which none is named: that of a revoked site of this name, else the default
/// customer, else the only one in scope.
async fn implied_customer(store: &AdminStore, site: &str, now: Millis) -> Result<CustomerLine, ActionError> {
    if let Some(former) = store.sites_named(Some(site), now).await?.into_iter().max_by_key(|site| site.key) {
        return store.customer(&former.customer).await;
    }

    let customers = store.customers().await?;
    let is_only = customers.len() == 1;
    let implied = customers.into_iter().find(|customer| customer.default || is_only);
    implied.ok_or_else(|| ActionError::invalid_field("customer", "name the site's customer"))
}

/// Creates a new one-time code for a site, which replaces any earlier one. An enrolled cluster keeps reporting until
/// the code is used. A revoked site is added again.
pub async fn renew_site_code(store: &AdminStore, name: &str, now: Millis) -> Result<SiteCode, ActionError> {
    let site = store.site(name, now).await?;
    let code = random_word(CODE_CHARS)?;
    let expires_at = Millis(now.0.saturating_add(CODE_TTL_MS));

    let mut tx = store.begin().await?;
    let renewed = sqlx::query(
        "UPDATE sites SET code_sha256 = $1, code_expires_ms = $2, request_sha256 = NULL
         WHERE key = $3 AND revoked_at_ms IS NULL",
    );
    let renewed = renewed.bind(secret::sha256(code.as_bytes())).bind(int(expires_at.0)?).bind(site.key);
    if renewed.execute(&mut *tx).await?.rows_affected() == 0 {
        tx.rollback().await?;
        return add_site_to(store, &site.name, Some(&site.customer), now).await;
    }

    store.record_code_grantor(&mut tx, site.key).await?;
    store.audit_site_in(&mut tx, site.key, "site.code", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(SiteCode { site: site.name, customer: site.customer, code: secret::grouped(&code), expires_at })
}

/// Renames a site, moves it to another customer in scope, or both. Its link and certificates stay valid.
///
/// # Errors
/// [`ActionError`] for an unknown site or customer, and for a name that is invalid or in use.
pub async fn change_site(
    store: &AdminStore,
    name: &str,
    new_name: Option<&str>,
    new_customer: Option<&str>,
    now: Millis,
) -> Result<SiteLine, ActionError> {
    let date = ChangeDate { from: None, preview: false, now };
    let (site, _) = change_site_on(store, name, new_name, new_customer, date).await?;
    Ok(site)
}

/// Like [`change_site`], but takes the day from which the new customer pays, and also returns the effect on the bills.
///
/// # Errors
/// As [`change_site`], and for a day in a final period.
pub async fn change_site_on(
    store: &AdminStore,
    name: &str,
    new_name: Option<&str>,
    new_customer: Option<&str>,
    date: ChangeDate<'_>,
) -> Result<(SiteLine, Vec<BillEffect>), ActionError> {
    let now = date.now;
    let site = store.site(name, now).await?;
    let mut new_name = match new_name {
        Some(new_name) => checked_name("site", new_name)?,
        None => site.name.clone(),
    };
    let from = store.customer(&site.customer).await?;
    let to = store.customer(new_customer.unwrap_or(&site.customer)).await?;
    let is_move = to.key != from.key;
    if !is_move && date.from.is_some() {
        let why = format!("`{}` belongs to `{}` already: choose another customer", site.name, to.name);
        return Err(ActionError::invalid_field("customer", why));
    }

    let mut bills = BillChange::begin(store, &|other| is_move && other.key == site.key, now).await?;
    let tx = &mut bills.tx;
    if is_move {
        let moved = bills
            .sites
            .first()
            .filter(|moved| moved.customer_key == from.key)
            .ok_or_else(|| ActionError::no_site(name))?;
        record_move(store, tx, moved, to.key, date.from, now).await?;
    }
    if new_name != site.name || is_move {
        new_name = rename(tx, &site, &to, &new_name).await?;
    }

    if new_name != site.name {
        store.audit_site_in(tx, site.key, "site.rename", &format!("was {}", site.name)).await?;
    }
    if is_move {
        end_grants_of_moved_site(tx, site.key).await?;
        let day = date.from.map(|day| format!(" on {day}")).unwrap_or_default();
        // Each customer gets an entry of its own, because neither may learn the other's name.
        for (customer, way) in [(&from, "from"), (&to, "to")] {
            let detail = &format!("{way} {}{day}", customer.name);
            let concerns = &CustomerScope::one(customer.key);
            store
                .audit_in(tx, AuditEvent { action: "site.move", target: &new_name, detail, concerns })
                .await?;
        }
    }

    let effects = bills.finish(date.preview).await?;
    let site = if date.preview { site } else { store.site(&new_name, now).await? };
    Ok((site, effects))
}

/// Revokes a site by name; its stream is closed within a second. Returns false if there is no such site in scope.
pub async fn revoke_site(store: &AdminStore, name: &str, now: Millis) -> Result<bool, AdminStoreError> {
    let Some(key) = store.site_key(name).await? else { return Ok(false) };

    let mut tx = store.begin().await?;
    end_site(&mut tx, key, now).await?;
    store.audit_site_in(&mut tx, key, "site.revoke", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(true)
}

/// Dismisses a site's notices that two copies of it are running, and that it has lost its settings.
pub async fn dismiss_notices(store: &AdminStore, name: &str, now: Millis) -> Result<(), ActionError> {
    let key = store.site(name, now).await?.key;

    let mut tx = store.begin().await?;
    let dismiss =
        sqlx::query("UPDATE sites SET copies_at_ms = NULL, settings_lost_at_ms = NULL WHERE key = $1");
    dismiss.bind(key).execute(&mut *tx).await?;
    store.audit_site_in(&mut tx, key, "site.dismiss", "").await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
