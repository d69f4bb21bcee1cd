//! Accounts: who may use the console and its API, in which role, and for which customers.
//!
//! `users` and `tokens` store the two kinds of account. `sessions`, `password`, `totp`, `recovery_codes`, `identities`
//! and `links` implement a user's login. `grantor` revokes what an account has issued when it loses its rights, and
//! `restored` what a restore has brought back. This file has what they share: roles, and the grant of customers.
//!
//! Invariant: a handle grants only customers in its own scope. Secrets are stored as hashes, except for TOTP
//! secrets, which the server needs to compute codes, and which `cipher` encrypts.

pub mod cipher;
pub mod grantor;
pub(crate) mod identities;
pub(crate) mod links;
pub mod password;
mod recovery_codes;
pub(crate) mod restored;
pub mod sessions;
pub mod tokens;
pub(crate) mod totp;
pub mod users;

use std::collections::{BTreeSet, HashMap};
use std::fmt;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, strip_nul};
use crate::model::{ActionError, CustomerKey};
use crate::secret;
use crate::store::scope::CustomerScope;
use crate::store::{AdminStore, customers};

/// What a user or a token may do. Each role includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum AdminRole {
    /// Reads devices, usage, alerts and jobs
    Viewer,
    /// Also sends jobs and settings to sites
    Operator,
    /// Also manages sites, users and tokens, and reads the audit log
    Admin,
}

impl AdminRole {
    pub fn word(self) -> &'static str {
        match self {
            AdminRole::Viewer => "viewer",
            AdminRole::Operator => "operator",
            AdminRole::Admin => "admin",
        }
    }

    /// Parses a `role` column, whose constraint allows no other words.
    fn from_column(word: &str) -> Self {
        AdminRole::from_str(word, false).unwrap_or(AdminRole::Viewer)
    }
}

impl fmt::Display for AdminRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.word())
    }
}

/// The rights that are requested for a user or a token.
#[derive(Clone, Debug)]
pub struct AccountRights {
    pub role: AdminRole,
    /// Customer names; `None` for all customers, including later ones.
    pub customers: Option<Vec<String>>,
}

/// The account behind a valid session or token.
#[derive(Clone, Debug)]
pub struct Principal {
    /// For pages and the audit log.
    pub name: String,
    pub role: AdminRole,
    pub scope: CustomerScope,
    pub account: grantor::ActingAccount,
    /// `None` for a token.
    pub session: Option<String>,
}

/// The customers of one user or token, as listings show them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct GrantedCustomers {
    /// True for all customers, including later ones.
    pub all_customers: bool,
    /// Customer names; empty with `all_customers`.
    pub customers: Vec<String>,
    /// Their keys.
    #[serde(skip)]
    keys: BTreeSet<CustomerKey>,
}

impl GrantedCustomers {
    pub fn scope(&self) -> CustomerScope {
        if self.all_customers { CustomerScope::All } else { CustomerScope::Only(self.keys.clone()) }
    }
}

impl fmt::Display for GrantedCustomers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.all_customers {
            f.write_str("all customers")
        } else {
            f.write_str(&self.customers.join(", "))
        }
    }
}

impl AdminStore {
    /// Resolves the customer names of a request within this handle's scope.
    async fn resolve_grant(&self, rights: &AccountRights) -> Result<GrantedCustomers, ActionError> {
        self.resolve_customers(rights.customers.as_deref(), "grant access to all customers").await
    }

    /// Resolves customer names within this handle's scope. `None` means all customers; a restricted handle refuses
    /// that with an error that names `action`.
    pub(crate) async fn resolve_customers(
        &self,
        names: Option<&[String]>,
        action: &str,
    ) -> Result<GrantedCustomers, ActionError> {
        let Some(names) = names else {
            self.require_all_customers(action)?;
            return Ok(GrantedCustomers { all_customers: true, ..GrantedCustomers::default() });
        };
        if names.is_empty() {
            return Err(ActionError::invalid("choose at least one customer, or all customers"));
        }

        let known = self.customers().await?;
        let mut granted = GrantedCustomers::default();
        for name in names {
            let customer = customers::find(&known, name)?;
            if granted.keys.insert(customer.key) {
                granted.customers.push(customer.name.clone());
            }
        }
        Ok(granted)
    }

    /// The grants in a table such as `user_customers`, keyed by the owner's key as text. `owner` limits them to one
    /// owner.
    pub(crate) async fn grants(
        &self,
        table: &'static str,
        owner: Option<&str>,
    ) -> Result<HashMap<String, GrantedCustomers>, AdminStoreError> {
        let rows: Vec<(String, CustomerKey, String)> = sqlx::query_as(self.scoped(format!(
            "SELECT CAST(g.owner AS TEXT), c.key, c.name FROM {table} g JOIN customers c ON c.key = g.customer
             WHERE $1 IS NULL OR CAST(g.owner AS TEXT) = $1 ORDER BY c.folded"
        )))
        .bind(owner)
        .fetch_all(&self.read)
        .await?;

        let mut grants: HashMap<String, GrantedCustomers> = HashMap::new();
        for (owner, key, name) in rows {
            let granted = grants.entry(owner).or_default();
            granted.keys.insert(key);
            granted.customers.push(name);
        }
        Ok(grants)
    }

    /// Begins a transaction that excludes other changes of accounts, so that two admins cannot remove each other.
    pub(crate) async fn begin_account_change(&self) -> Result<Transaction<'static, Any>, sqlx::Error> {
        let mut tx = self.begin().await?;
        sqlx::query("UPDATE console SET one = 1").execute(&mut *tx).await?;
        Ok(tx)
    }
}

/// Takes one owner's customers out of the result of [`AdminStore::grants`].
pub(crate) fn take_grant(
    grants: &mut HashMap<String, GrantedCustomers>,
    owner: &str,
    all_customers: i64,
) -> GrantedCustomers {
    GrantedCustomers { all_customers: all_customers != 0, ..grants.remove(owner).unwrap_or_default() }
}

/// A token or a session as its holder presents it: `<prefix>_<id>_<secret>`.
struct BearerSecret {
    id: String,
    sha256: Vec<u8>,
}

impl BearerSecret {
    /// Longer than any valid one. Longer input is not looked up.
    const MAX_BYTES: usize = 128;

    /// Draws a secret of 160 bits, and returns it with the text for its holder.
    fn generate(prefix: &str) -> Result<(Self, String), AdminStoreError> {
        let random = |length| secret::random_word(length).map_err(AdminStoreError::Random);
        let id = random(8)?;
        let word = random(32)?;

        let text = format!("{prefix}_{id}_{word}");
        Ok((BearerSecret { id, sha256: secret::sha256(word.as_bytes()) }, text))
    }

    fn parse(prefix: &str, text: &str) -> Option<Self> {
        if text.len() > Self::MAX_BYTES {
            return None;
        }

        let (id, word) = text.strip_prefix(prefix)?.strip_prefix('_')?.split_once('_')?;
        Some(BearerSecret { id: strip_nul(id), sha256: secret::sha256(word.as_bytes()) })
    }

    fn matches(&self, stored_sha256: &[u8]) -> bool {
        secret::constant_time_eq(stored_sha256, &self.sha256)
    }
}
