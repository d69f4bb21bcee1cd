//! Links, connection strings and pending jobs are valid only while their grantor, the user or token that made them,
//! keeps its rights.
//!
//! Such a row stores [`AdminStore::grantor`], and each use of it tests [`holds_sql`]. Every loss of rights also runs
//! [`end_lapsed_grants`], so that a secret does not work again when the rights return.

use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::clock;
use crate::database::{AdminStoreError, int};
use crate::model::SiteKey;
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;

/// A table of grants that are ended by making them expire.
struct ExpiringGrants {
    table: &'static str,
    expiry_column: &'static str,
}

const SITE_CODES: ExpiringGrants = ExpiringGrants { table: "sites", expiry_column: "code_expires_ms" };
const METER_LINKS: ExpiringGrants =
    ExpiringGrants { table: "meter_requests", expiry_column: "expires_at_ms" };

/// The account that acts through a store handle. Commands and background tasks have the default.
#[derive(Clone, Debug, Default)]
pub struct ActingAccount {
    /// The key of the user, or of the token's owner.
    pub(super) user: Option<i64>,
    pub(super) token: Option<String>,
}

/// An SQL condition: the grantor in the column `made_by` still has `role` for the customer whose key is the expression
/// `customer`, or for all customers if that is 0. It holds for a row without a grantor.
pub(crate) fn holds_sql(made_by: &str, role: AdminRole, customer: &str) -> String {
    let roles = match role {
        AdminRole::Viewer => "'viewer', 'operator', 'admin'",
        AdminRole::Operator => "'operator', 'admin'",
        AdminRole::Admin => "'admin'",
    };
    format!(
        "({made_by} IS NULL OR EXISTS (SELECT 1 FROM grantors
              WHERE grantors.id = {made_by} AND grantors.role IN ({roles}) AND grantors.customer IN (0, {customer})))"
    )
}

/// An SQL condition on `password_links`: the grantor is no longer an admin of all the customers of the link's user.
pub(super) fn lapsed_link_sql() -> String {
    format!(
        "EXISTS (SELECT 1 FROM user_rights r WHERE r.key = password_links.owner AND NOT {})",
        holds_sql("password_links.made_by", AdminRole::Admin, "r.customer")
    )
}

/// An SQL condition on `sites`: the grantor of the one-time code may still make one.
pub(crate) fn code_holds_sql() -> String {
    holds_sql("sites.code_made_by", AdminRole::Admin, "sites.customer")
}

/// Ends the links and connection strings that their grantors could no longer make.
pub(super) async fn end_lapsed_grants(tx: &mut Transaction<'_, Any>) -> Result<(), AdminStoreError> {
    let delete_links = format!("DELETE FROM password_links WHERE {}", lapsed_link_sql());
    sqlx::query(AssertSqlSafe(delete_links)).execute(&mut **tx).await?;

    let request_holds = holds_sql("meter_requests.made_by", AdminRole::Operator, "meter_requests.customer");
    expire(tx, METER_LINKS, &format!("NOT {request_holds}")).await?;

    expire(tx, SITE_CODES, &format!("NOT {}", code_holds_sql())).await
}

/// Ends the grants that were issued for a site while it belonged to its previous customer.
pub(crate) async fn end_grants_of_moved_site(
    tx: &mut Transaction<'_, Any>,
    site: SiteKey,
) -> Result<(), AdminStoreError> {
    expire(tx, METER_LINKS, &format!("site = {site}")).await?;
    expire(tx, SITE_CODES, &format!("key = {site}")).await
}

/// Expires the rows that meet `condition`. The expiry is set a minute in the past, because the clocks of several
/// servers differ.
async fn expire(
    tx: &mut Transaction<'_, Any>,
    grants: ExpiringGrants,
    condition: &str,
) -> Result<(), AdminStoreError> {
    let ExpiringGrants { table, expiry_column } = grants;
    let update =
        format!("UPDATE {table} SET {expiry_column} = $1 WHERE {expiry_column} > $1 AND {condition}");
    sqlx::query(AssertSqlSafe(update)).bind(int(clock::now().0)? - 60_000).execute(&mut **tx).await?;
    Ok(())
}

impl AdminStore {
    /// The same handle, whose grants depend on `account`.
    pub fn for_account(mut self, account: ActingAccount) -> AdminStore {
        self.account = account.into();
        self
    }

    /// The value for a `made_by` column.
    pub(crate) fn grantor(&self) -> Option<String> {
        let token = self.account.token.as_ref().map(|id| format!("token:{id}"));
        token.or_else(|| self.account.user.map(|key| format!("user:{key}")))
    }

    /// Makes a site's new one-time code depend on this handle's account.
    pub(crate) async fn record_code_grantor(
        &self,
        tx: &mut Transaction<'_, Any>,
        site: SiteKey,
    ) -> Result<(), sqlx::Error> {
        let update = sqlx::query("UPDATE sites SET code_made_by = $1 WHERE key = $2");
        update.bind(self.grantor()).bind(site).execute(&mut **tx).await.map(drop)
    }
}
