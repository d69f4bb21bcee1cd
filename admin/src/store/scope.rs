//! Customer scope: the one place that decides which rows a user or a token can see.
//!
//! A store handle carries a scope. [`AdminStore::scoped`] prefixes a query with common table expressions that
//! shadow the tables `sites`, `customers`, `users`, `api_tokens`, `audit` and `destinations` with their rows in that scope.
//! Devices, readings, bills, alerts, jobs and bundles are reached by a join with `sites`, so a query needs no
//! condition of its own, not even in its subqueries. `sold_sites` adds the shadows that hide a site's time with another customer.
//!
//! Invariant: every read that a console handler can reach passes through `scoped`, and every write takes a key
//! that such a read returned.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use sqlx::AssertSqlSafe;

use crate::database::{AdminStoreError, DatabaseKind};
use crate::model::{ActionError, CustomerKey, SiteKey};
use crate::store::AdminStore;
use crate::store::audit::AuditActor;
use crate::store::snapshot::ReportOwner;

/// The customers that a user, a token or an audit entry belongs to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CustomerScope {
    /// Including those that are added later.
    All,
    /// Customer keys.
    Only(BTreeSet<CustomerKey>),
}

impl CustomerScope {
    pub fn one(customer: CustomerKey) -> Self {
        CustomerScope::Only(BTreeSet::from([customer]))
    }

    /// The listed keys; none for all customers.
    pub fn keys(&self) -> Vec<CustomerKey> {
        match self {
            CustomerScope::All => Vec::new(),
            CustomerScope::Only(keys) => keys.iter().copied().collect(),
        }
    }

    /// The keys as an SQL list; `None` for all customers.
    pub(super) fn sql_list(&self) -> Option<String> {
        let CustomerScope::Only(keys) = self else { return None };
        // No customer has key 0. It keeps the list from being empty.
        Some(keys.iter().fold("0".to_owned(), |list, key| format!("{list}, {key}")))
    }

    /// The value of an `all_customers` column.
    pub fn flag(&self) -> i64 {
        i64::from(*self == CustomerScope::All)
    }

    pub(crate) fn union(&self, other: &CustomerScope) -> CustomerScope {
        match (self, other) {
            (CustomerScope::Only(one), CustomerScope::Only(other)) => CustomerScope::Only(one | other),
            _ => CustomerScope::All,
        }
    }
}

/// Tables whose rows belong to a set of customers: the table, its key, and the table that lists the customers.
/// Such a row is visible only if all its customers are in the scope.
const SHARED_TABLES: [(&str, &str, &str); 4] = [
    ("users", "key", "user_customers"),
    ("api_tokens", "id", "token_customers"),
    ("audit", "key", "audit_customers"),
    ("destinations", "id", "destination_customers"),
];

/// The prefix that names the real table inside its shadow. In SQLite, the unqualified name would refer to the shadow
/// itself.
pub(super) fn table_prefix(kind: DatabaseKind) -> &'static str {
    if kind == DatabaseKind::Sqlite { "main." } else { "" }
}

/// Puts common table expressions before those of a statement.
pub(super) fn prefix_tables(tables: &[String], sql: &str) -> AssertSqlSafe<String> {
    if tables.is_empty() {
        return AssertSqlSafe(sql.to_owned());
    }

    AssertSqlSafe(match sql.trim_start().strip_prefix("WITH ") {
        Some(rest) => format!("WITH {}, {rest}", tables.join(", ")),
        None => format!("WITH {} {sql}", tables.join(", ")),
    })
}

impl AdminStore {
    /// A handle that sees only `scope`, and whose changes are audited as those of `actor`.
    pub fn restricted(&self, scope: CustomerScope, actor: AuditActor) -> AdminStore {
        let report_owner = Arc::new(ReportOwner::of(&scope, &actor));
        let scope = Arc::new(scope);
        AdminStore {
            caller_scope: Arc::clone(&scope),
            scope,
            actor: Arc::new(actor),
            report_owner,
            ..self.clone()
        }
    }

    /// A handle whose reports may use the reserve for bills.
    pub(crate) fn with_server_capacity(self) -> AdminStore {
        AdminStore { report_owner: Arc::new(ReportOwner::Server), ..self }
    }

    pub(crate) fn customer_scope(&self) -> &CustomerScope {
        &self.scope
    }

    /// Whether this handle sees all customers.
    pub fn is_unrestricted(&self) -> bool {
        *self.scope == CustomerScope::All
    }

    /// Whether a customer is in this handle's scope.
    pub(crate) fn sees_customer(&self, customer: CustomerKey) -> bool {
        match &*self.scope {
            CustomerScope::All => true,
            CustomerScope::Only(keys) => keys.contains(&customer),
        }
    }

    /// Fails, with an error that names `action`, if this handle sees only some customers.
    pub fn require_all_customers(&self, action: &str) -> Result<(), ActionError> {
        if !self.is_unrestricted() {
            return Err(ActionError::Forbidden(format!("only an admin of all customers can {action}")));
        }
        Ok(())
    }

    /// Restricts a `SELECT` to this handle's scope. It may begin with `WITH`, but not with `WITH RECURSIVE`.
    /// `sql` must consist of literals: external input is bound.
    pub(crate) fn scoped(&self, sql: impl AsRef<str>) -> AssertSqlSafe<String> {
        let sql = sql.as_ref();
        let Some(keys) = self.scope.sql_list() else { return AssertSqlSafe(sql.to_owned()) };

        let schema = table_prefix(self.kind);
        let shadow = |table: &str, condition: String| {
            format!("{table} AS NOT MATERIALIZED (SELECT * FROM {schema}{table} t WHERE {condition})")
        };
        let mut tables = vec![
            shadow("sites", format!("t.customer IN ({keys})")),
            shadow("customers", format!("t.key IN ({keys})")),
        ];
        tables.extend(SHARED_TABLES.map(|(table, key, customers)| {
            let outside =
                format!("SELECT 1 FROM {customers} WHERE owner = t.{key} AND customer NOT IN ({keys})");
            shadow(table, format!("t.all_customers = 0 AND NOT EXISTS ({outside})"))
        }));
        tables.extend(self.past_shadows(sql));

        prefix_tables(&tables, sql)
    }

    /// A number that changes with the data in scope, and not with that of other customers. Every message of a
    /// site updates its row, and every action of a user is audited.
    pub async fn scope_fingerprint(&self) -> Result<u64, AdminStoreError> {
        type SiteActivity = (SiteKey, Option<i64>, i64, Option<i64>, i64);
        let sites: Vec<SiteActivity> = sqlx::query_as(self.scoped(
            "SELECT s.key, s.last_message_ms, s.reading_count, l.connection,
                    (SELECT count(*) FROM jobs j WHERE j.site = s.key AND j.state IN ('pending', 'sent')
                        AND j.sent_at_ms IS NULL)
             FROM sites s LEFT JOIN live_links l ON l.site = s.key ORDER BY s.key",
        ))
        .fetch_all(&self.read)
        .await?;
        let last_audit_key: Option<i64> =
            sqlx::query_scalar(self.scoped("SELECT key FROM audit ORDER BY key DESC LIMIT 1"))
                .fetch_optional(&self.read)
                .await?;

        let mut hasher = DefaultHasher::new();
        (sites, last_audit_key).hash(&mut hasher);
        Ok(hasher.finish())
    }
}
