//! Customers, which own sites and define the scope of users and tokens.

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use quire_web::FormError;
use serde::Serialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, fold_case, int, uint};
use crate::model::{ActionError, CustomerKey, UnknownName, format_time, period};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::device_query::REPLACED_COUNTS_SQL;
use crate::store::scope::CustomerScope;
use crate::store::sites::CURRENT_SITES_SQL;

/// The key of the customer that owns a site for which none was named.
pub(crate) const DEFAULT_CUSTOMER: CustomerKey = CustomerKey(1);
/// Length limit of the name of a site or a customer.
pub(crate) const MAX_NAME_CHARS: usize = 64;

/// A customer.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct CustomerLine {
    /// Its name, unique in any letter case.
    #[serde(rename = "customer")]
    pub name: String,
    /// Sites that are not revoked.
    pub sites: u64,
    /// Devices of its sites.
    pub devices: u64,
    /// True for the customer that gets sites for which none is named.
    pub default: bool,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// The end of its contract.
    #[schema(format = DateTime)]
    pub ends_at: Option<String>,
    /// Its last bill is final, and its sites are revoked.
    pub archived: bool,
    /// Its number in the accounting system.
    pub account_number: Option<String>,
    #[serde(skip)]
    pub zone: TimeZone,
    /// Its row.
    #[serde(skip)]
    pub key: CustomerKey,
}

impl CustomerLine {
    /// The last day of its contract.
    pub fn last_day(&self) -> Option<String> {
        let ends: Millis = self.ends_at.as_ref()?.parse().ok()?;
        Some(period::long_day(Millis(ends.0.saturating_sub(1)), &self.zone))
    }
}

/// Normalises and checks a new name, which becomes one segment of a URL. `what` is "site" or "customer".
pub fn checked_name(what: &str, name: &str) -> Result<String, ActionError> {
    let name = normalize_name(name);
    let fits = (1..=MAX_NAME_CHARS).contains(&name.chars().count());
    // Browsers resolve the segments `.` and `..`, even if they are percent-encoded.
    if fits && !name.contains(char::is_control) && !matches!(name.as_str(), "." | "..") {
        return Ok(name);
    }

    let why = format!("a {what}'s name is one line of 1 to {MAX_NAME_CHARS} characters, other than . and ..");
    Err(ActionError::invalid_field("name", why))
}

/// Looks a customer up by its name in any letter case.
pub(crate) fn find<'c>(customers: &'c [CustomerLine], name: &str) -> Result<&'c CustomerLine, ActionError> {
    let folded = fold_case(name);
    let found = customers.iter().find(|customer| fold_case(&customer.name) == folded);
    found.ok_or_else(|| ActionError::Unknown(UnknownName::Customer, format!("no customer named `{name}`")))
}

fn name_taken(name: &str) -> impl FnOnce(sqlx::Error) -> ActionError {
    let why = format!("a customer named `{name}` exists already: choose another name");
    ActionError::if_duplicate(FormError::new("name", why))
}

impl AdminStore {
    /// The customers in scope, by name.
    pub async fn customers(&self) -> Result<Vec<CustomerLine>, AdminStoreError> {
        type Row =
            (CustomerKey, String, i64, i64, i64, Option<i64>, Option<i64>, Option<String>, Option<String>);

        let rows: Vec<Row> = sqlx::query_as(self.scoped(format!(
            "SELECT c.key, c.name, c.created_at_ms, coalesce(o.sites, 0), coalesce(o.devices, 0), c.ends_ms, c.archived_ms,
                    c.time_zone, c.account_number FROM customers c
             LEFT JOIN (SELECT s.customer, count(*) - count(s.revoked_at_ms) AS sites,
                               CAST(sum(s.device_count - coalesce(g.replaced, 0)) AS BIGINT) AS devices
                        FROM sites s LEFT JOIN ({REPLACED_COUNTS_SQL}) g ON g.site = s.key
                        WHERE {CURRENT_SITES_SQL} GROUP BY s.customer) o ON o.customer = c.key
             ORDER BY c.folded"
        )))
        .fetch_all(&self.read)
        .await?;

        let line = |row: Row| {
            let (key, name, created_ms, sites, devices, ends_ms, archived_ms, zone, account_number) = row;
            CustomerLine {
                name,
                sites: uint(sites),
                devices: uint(devices),
                default: key == DEFAULT_CUSTOMER,
                created_at: format_time(created_ms),
                ends_at: ends_ms.map(format_time),
                archived: archived_ms.is_some(),
                account_number,
                zone: zone.and_then(|zone| TimeZone::get(&zone).ok()).unwrap_or_else(|| self.zone()),
                key,
            }
        };
        Ok(rows.into_iter().map(line).collect())
    }

    /// The names of the customers in scope that are billed quarterly, and not archived.
    pub async fn quarterly_customers(&self) -> Result<Vec<String>, AdminStoreError> {
        let sql =
            "SELECT name FROM customers WHERE archived_ms IS NULL AND billing_months <> 1 ORDER BY folded";
        Ok(sqlx::query_scalar(self.scoped(sql)).fetch_all(&self.read).await?)
    }

    /// A customer in scope, by its name in any letter case.
    pub async fn customer(&self, name: &str) -> Result<CustomerLine, ActionError> {
        find(&self.customers().await?, name).cloned()
    }

    /// Adds a customer, and returns its name as it is stored. Fails for a name that is invalid or in use, and for a
    /// restricted handle.
    pub async fn add_customer(&self, name: &str, now: Millis) -> Result<String, ActionError> {
        self.require_all_customers("add a customer")?;
        let name = &checked_name("customer", name)?;

        let mut tx = self.begin().await?;
        self.insert_customer(&mut tx, name, now).await?;
        tx.commit().await?;
        Ok(name.clone())
    }

    /// Inserts a customer whose name is checked already, audits that, and returns its key.
    pub(crate) async fn insert_customer(
        &self,
        tx: &mut Transaction<'_, Any>,
        name: &str,
        now: Millis,
    ) -> Result<CustomerKey, ActionError> {
        let sql = "INSERT INTO customers (name, folded, created_at_ms) VALUES ($1, $2, $3) RETURNING key";
        let insert = sqlx::query_scalar(sql).bind(name).bind(fold_case(name)).bind(int(now.0)?);
        let key = insert.fetch_one(&mut **tx).await.map_err(name_taken(name))?;

        let concerns = &CustomerScope::one(key);
        self.audit_in(tx, AuditEvent { action: "customer.add", target: name, detail: "", concerns }).await?;
        Ok(key)
    }

    /// Renames a customer, and returns the new name as it is stored.
    pub async fn rename_customer(&self, name: &str, new_name: &str) -> Result<String, ActionError> {
        let customer = self.customer(name).await?;
        self.require_all_customers("rename a customer")?;
        let new_name = &checked_name("customer", new_name)?;

        let mut tx = self.begin().await?;
        let update = sqlx::query("UPDATE customers SET name = $1, folded = $2 WHERE key = $3");
        let update = update.bind(new_name).bind(fold_case(new_name)).bind(customer.key);
        update.execute(&mut *tx).await.map_err(name_taken(new_name))?;

        let detail = &format!("was {}", customer.name);
        let concerns = &CustomerScope::one(customer.key);
        self.audit_in(&mut tx, AuditEvent { action: "customer.rename", target: new_name, detail, concerns })
            .await?;
        tx.commit().await?;
        Ok(new_name.clone())
    }

    /// Removes a customer to which nothing belongs.
    pub async fn remove_customer(&self, name: &str) -> Result<(), ActionError> {
        let customer = self.customer(name).await?;
        self.require_all_customers("remove a customer")?;
        let name = &customer.name;
        if customer.default {
            return Err(ActionError::conflict(format!(
                "`{name}` is the default customer: rename it instead"
            )));
        }

        let mut tx = self.begin_account_change().await?;
        for (query, remedy) in [
            (
                "SELECT count(*) FROM sites WHERE customer = $1",
                "sites: end its contract instead, which archives it",
            ),
            (
                "SELECT count(*) FROM site_moves WHERE customer = $1",
                "bills of sites that moved: end its contract instead, which archives it",
            ),
            ("SELECT count(*) FROM user_customers WHERE customer = $1", "users: change or remove them first"),
            ("SELECT count(*) FROM token_customers WHERE customer = $1", "API tokens: revoke them first"),
            (
                "SELECT count(*) FROM destination_customers WHERE customer = $1",
                "destinations of notifications: change or remove them first",
            ),
        ] {
            let count: i64 = sqlx::query_scalar(query).bind(customer.key).fetch_one(&mut *tx).await?;
            if count > 0 {
                return Err(ActionError::conflict(format!("`{name}` still has {remedy}")));
            }
        }

        sqlx::query("DELETE FROM customers WHERE key = $1").bind(customer.key).execute(&mut *tx).await?;
        let concerns = &CustomerScope::All;
        self.audit_in(&mut tx, AuditEvent { action: "customer.remove", target: name, detail: "", concerns })
            .await?;
        Ok(tx.commit().await?)
    }
}
