//! API tokens, each with a name, a role, customers and an expiry.
//!
//! A token that a user made, directly or through another token, is suspended while that owner lacks the rights to make
//! it. A single sign-on provider does not report who has left, so its users must have logged in within 30 days. See
//! the view `suspended_tokens`.
//!
//! A token from a release in which tokens could only read is marked `read_only`, and counts as a viewer whatever its
//! role.

use std::time::Duration;

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, strip_nul, uint};
use crate::model::{ActionError, format_time};
use crate::store::AdminStore;
use crate::store::accounts::grantor::{ActingAccount, end_lapsed_grants};
use crate::store::accounts::{
    AccountRights, AdminRole, BearerSecret, GrantedCustomers, Principal, take_grant,
};
use crate::store::audit::AuditEvent;
use crate::store::removals::Removal;

const PREFIX: &str = "qa";
const MAX_NAME_CHARS: usize = 100;
const MAX_TTL: Duration = Duration::from_secs(100 * 365 * 86_400);
/// The lifetime of a token for which none is given.
pub const DEFAULT_TTL: &str = "365d";

/// A token to be made.
#[derive(Clone, Debug)]
pub struct NewApiToken {
    /// What it is for. Without one, it is named after its role.
    pub name: Option<String>,
    pub rights: AccountRights,
    /// `None` for a token that never expires.
    pub ttl: Option<Duration>,
}

/// A token without its secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct TokenLine {
    /// The token's id, which is the second part of its text.
    pub id: String,
    /// What it may do, unless it is `read_only`.
    pub role: AdminRole,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// What it is for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its customers.
    #[serde(flatten)]
    pub granted: GrantedCustomers,
    /// RFC 3339. Absent if it never expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// True once it has expired.
    pub expired: bool,
    /// True for a token of a release in which tokens only read. It still only reads.
    pub read_only: bool,
    /// Who made it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
    /// The user on whose rights it depends. Absent if there is none, or the caller does not see that user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// True while its owner is removed, disabled, no admin of its customers, or has not used single sign-on for
    /// 30 days and has no password; also if it was revoked after the backup that was restored. It is refused then.
    pub suspended: bool,
    #[serde(skip)]
    owner_key: Option<i64>,
    /// Of its secret part.
    #[serde(skip)]
    secret_sha256: Vec<u8>,
}

impl TokenLine {
    /// The token as pages and the audit log name it.
    pub fn label(&self) -> String {
        label(self.name.as_deref(), &self.id)
    }
}

fn label(name: Option<&str>, id: &str) -> String {
    name.map_or_else(|| format!("token {id}"), |name| format!("token {name} ({id})"))
}

/// Parses a token's lifetime: a duration such as `90d`, or `never`.
pub fn parse_ttl(text: &str) -> Result<Option<Duration>, ActionError> {
    if text.trim().eq_ignore_ascii_case("never") {
        return Ok(None);
    }

    let invalid = |why: String| ActionError::invalid_field("ttl", format!("the token's lifetime: {why}"));
    let ttl = quire_proto::input::parse_duration(text).map_err(invalid)?;
    if ttl.is_zero() || ttl > MAX_TTL {
        return Err(invalid("it must be above 0 and at most 100 years, or `never`".to_owned()));
    }
    Ok(Some(ttl))
}

#[derive(sqlx::FromRow)]
struct TokenRow {
    id: String,
    secret_sha256: Vec<u8>,
    role: String,
    created_at_ms: i64,
    read_only: i64,
    all_customers: i64,
    expires_at_ms: Option<i64>,
    name: Option<String>,
    created_by: Option<String>,
    owner: Option<i64>,
    owner_email: Option<String>,
    suspensions: i64,
}

impl AdminStore {
    /// Makes a token. Returns it as listed, and its text `qa_<id>_<secret>`, of which only a hash is stored. Fails for
    /// an invalid name, and for customers outside this handle's scope.
    pub async fn create_api_token(
        &self,
        new: &NewApiToken,
        now: Millis,
    ) -> Result<(TokenLine, String), ActionError> {
        let role = new.rights.role;
        let name = new.name.as_deref().map_or(role.word(), str::trim);
        if !(1..=MAX_NAME_CHARS).contains(&name.chars().count()) || name.contains(char::is_control) {
            let why = format!("a token's name is one line of 1 to {MAX_NAME_CHARS} characters");
            return Err(ActionError::invalid_field("name", why));
        }

        let granted = self.resolve_grant(&new.rights).await?;
        let expires_at_ms =
            new.ttl.map(|ttl| int(now.0 + ttl.min(MAX_TTL).as_millis() as u64)).transpose()?;
        let (secret, text) = BearerSecret::generate(PREFIX)?;
        let concerns = &granted.scope();

        let mut tx = self.begin_account_change().await?;
        sqlx::query(
            "INSERT INTO api_tokens (id, secret_sha256, role, created_at_ms, read_only, all_customers, expires_at_ms,
                                     name, created_by, owner)
             VALUES ($1, $2, $3, $4, 0, $5, $6, $7, $8, $9)",
        )
        .bind(&secret.id)
        .bind(&secret.sha256)
        .bind(role.word())
        .bind(int(now.0)?)
        .bind(concerns.flag())
        .bind(expires_at_ms)
        .bind(name)
        .bind(self.actor())
        .bind(self.account.user)
        .execute(&mut *tx)
        .await?;
        for customer in concerns.keys() {
            let insert = sqlx::query("INSERT INTO token_customers (owner, customer) VALUES ($1, $2)");
            insert.bind(&secret.id).bind(customer).execute(&mut *tx).await?;
        }

        let expiry = expires_at_ms.map_or_else(|| "never".to_owned(), format_time);
        let target = &label(Some(name), &secret.id);
        let detail = &format!("{role} for {granted}, expires {expiry}");
        self.audit_in(&mut tx, AuditEvent { action: "token.create", target, detail, concerns }).await?;
        tx.commit().await?;

        Ok((self.api_token(&secret.id, now).await?, text))
    }

    /// The tokens in scope, oldest first.
    pub async fn api_tokens(&self, now: Millis) -> Result<Vec<TokenLine>, AdminStoreError> {
        self.find_tokens(None, now).await
    }

    async fn api_token(&self, id: &str, now: Millis) -> Result<TokenLine, ActionError> {
        let token = self.find_tokens(Some(&strip_nul(id)), now).await?.pop();
        token.ok_or_else(|| ActionError::NotFound(format!("no token `{id}`")))
    }

    async fn find_tokens(&self, id: Option<&str>, now: Millis) -> Result<Vec<TokenLine>, AdminStoreError> {
        let sql = "SELECT a.*, (SELECT u.email FROM users u WHERE u.key = a.owner) AS owner_email,
                 (SELECT count(*) FROM suspended_tokens s WHERE s.id = a.id) AS suspensions
             FROM api_tokens a WHERE $1 IS NULL OR id = $1 ORDER BY created_at_ms, id";
        let rows: Vec<TokenRow> = sqlx::query_as(self.scoped(sql)).bind(id).fetch_all(&self.read).await?;
        let mut grants = self.grants("token_customers", id).await?;

        let line = |row: TokenRow| TokenLine {
            granted: take_grant(&mut grants, &row.id, row.all_customers),
            id: row.id,
            role: AdminRole::from_column(&row.role),
            created_at: format_time(row.created_at_ms),
            name: row.name,
            expires_at: row.expires_at_ms.map(format_time),
            expired: row.expires_at_ms.is_some_and(|at_ms| uint(at_ms) <= now.0),
            read_only: row.read_only != 0,
            created_by: row.created_by,
            owner: row.owner_email,
            suspended: row.suspensions > 0,
            owner_key: row.owner,
            secret_sha256: row.secret_sha256,
        };
        let mut tokens: Vec<TokenLine> = rows.into_iter().map(line).collect();

        for token in &mut tokens {
            token.suspended |= Removal::Token(&token.id).is_in_force(&self.read).await?;
        }
        Ok(tokens)
    }

    /// Revokes a token in scope, and with it every login that was made with it.
    pub async fn revoke_api_token(&self, id: &str, now: Millis) -> Result<(), ActionError> {
        let token = self.api_token(id, now).await?;

        let mut tx = self.begin_account_change().await?;
        sqlx::query("DELETE FROM api_tokens WHERE id = $1").bind(&token.id).execute(&mut *tx).await?;
        end_lapsed_grants(&mut tx).await?;
        Removal::Token(&token.id).record(&mut tx, now).await?;

        let target = &token.label();
        let concerns = &token.granted.scope();
        self.audit_in(&mut tx, AuditEvent { action: "token.revoke", target, detail: "", concerns }).await?;
        Ok(tx.commit().await?)
    }

    /// Makes the acting user a token's owner. From the command line, this leaves the token without an owner.
    pub async fn take_over_api_token(&self, id: &str, now: Millis) -> Result<TokenLine, ActionError> {
        let token = self.api_token(id, now).await?;

        let mut tx = self.begin_account_change().await?;
        let update = sqlx::query("UPDATE api_tokens SET owner = $1 WHERE id = $2");
        update.bind(self.account.user).bind(&token.id).execute(&mut *tx).await?;

        let target = &token.label();
        let concerns = &token.granted.scope();
        self.audit_in(&mut tx, AuditEvent { action: "token.take-over", target, detail: "", concerns })
            .await?;
        tx.commit().await?;

        self.api_token(id, now).await
    }

    /// The account of a token; `None` if the token is unknown, expired or suspended.
    pub async fn token_principal(
        &self,
        text: &str,
        now: Millis,
    ) -> Result<Option<Principal>, AdminStoreError> {
        let Some(secret) = BearerSecret::parse(PREFIX, text) else { return Ok(None) };
        let Some(token) = self.find_tokens(Some(&secret.id), now).await?.pop() else { return Ok(None) };
        if !secret.matches(&token.secret_sha256) || token.expired || token.suspended {
            return Ok(None);
        }

        Ok(Some(Principal {
            name: token.label(),
            role: if token.read_only { AdminRole::Viewer } else { token.role },
            scope: token.granted.scope(),
            account: ActingAccount { user: token.owner_key, token: Some(token.id) },
            session: None,
        }))
    }
}
