//! Login sessions. Each request looks its session up, so a revocation or a change of rights applies at once,
//! on every server.

use quire_proto::id::Millis;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, strip_nul, uint};
use crate::model::{ActionError, format_time};
use crate::store::AdminStore;
use crate::store::accounts::grantor::ActingAccount;
use crate::store::accounts::users::UserLine;
use crate::store::accounts::{BearerSecret, Principal};
use crate::store::audit::AuditEvent;

const PREFIX: &str = "qs";
/// How long a login lasts.
pub const SESSION_TTL_MS: u64 = 7 * 86_400_000;
/// How long a login with single sign-on lasts. It is shorter, because the provider can refuse a user only at a login.
const SSO_SESSION_TTL_MS: u64 = 12 * 3_600_000;
/// The time allowed between the password and the TOTP code.
const CODE_TIMEOUT_MS: u64 = 5 * 60_000;
/// `last_seen_ms` is written at most this often.
const LAST_SEEN_INTERVAL_MS: u64 = 5 * 60_000;
/// At this limit, a new login ends the user's oldest session.
const MAX_SESSIONS_PER_USER: i64 = 50;
const MAX_BROWSER_BYTES: usize = 200;

/// A session without its secret.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct SessionLine {
    /// The id by which the session can be ended.
    pub id: String,
    /// The IP address of the login.
    pub address: String,
    /// The `User-Agent` of the login.
    pub browser: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// RFC 3339, to within five minutes.
    #[schema(format = DateTime)]
    pub last_seen: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub expires_at: String,
}

/// The progress of a login.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoginStage {
    /// The password was right. The session grants only the attempt to enter a TOTP code.
    AwaitsCode,
    Complete,
}

/// A valid session.
pub struct UserSession {
    pub id: String,
    pub user: UserLine,
    last_seen: Millis,
}

#[derive(sqlx::FromRow)]
struct SessionListRow {
    id: String,
    address: String,
    browser: String,
    created_at_ms: i64,
    last_seen_ms: i64,
    expires_at_ms: i64,
}

impl AdminStore {
    /// Opens a session, and returns its secret for the browser.
    pub async fn open_session(
        &self,
        user: &UserLine,
        stage: LoginStage,
        browser: &str,
        now: Millis,
    ) -> Result<String, AdminStoreError> {
        let (secret, text) = BearerSecret::generate(PREFIX)?;
        let awaits_code = stage == LoginStage::AwaitsCode;
        let ttl_ms = match stage {
            LoginStage::AwaitsCode => CODE_TIMEOUT_MS,
            LoginStage::Complete if user.sso => SSO_SESSION_TTL_MS,
            LoginStage::Complete => SESSION_TTL_MS,
        };

        let mut tx = self.begin().await?;
        sqlx::query(
            "DELETE FROM sessions WHERE expires_at_ms <= $1 OR (owner = $2 AND awaits_code = 1)
                 OR (owner = $2 AND id NOT IN (SELECT id FROM sessions WHERE owner = $2 ORDER BY created_at_ms DESC LIMIT $3))",
        )
        .bind(int(now.0)?)
        .bind(user.key)
        .bind(MAX_SESSIONS_PER_USER - 1)
        .execute(&mut *tx)
        .await?;

        sqlx::query(
            "INSERT INTO sessions (id, secret_sha256, owner, awaits_code, address, browser, created_at_ms, last_seen_ms,
                                   expires_at_ms)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $7, $8)",
        )
        .bind(&secret.id)
        .bind(&secret.sha256)
        .bind(user.key)
        .bind(i64::from(awaits_code))
        .bind(&self.actor.address)
        .bind(strip_nul(&browser[..browser.floor_char_boundary(MAX_BROWSER_BYTES)]))
        .bind(int(now.0)?)
        .bind(int(now.0 + ttl_ms)?)
        .execute(&mut *tx)
        .await?;

        if !awaits_code {
            let update = sqlx::query("UPDATE users SET last_login_ms = $1 WHERE key = $2");
            update.bind(int(now.0)?).bind(user.key).execute(&mut *tx).await?;
            self.acting_as(&user.email).audit_user_in(&mut tx, user, "login", "").await?;
        }

        tx.commit().await?;
        Ok(text)
    }

    /// Audits a refused login of an existing user. Unknown names are not recorded: they may be passwords.
    pub async fn audit_failed_login(&self, user: &UserLine, why: &str) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        self.audit_user_in(&mut tx, user, "login.failed", why).await?;
        Ok(tx.commit().await?)
    }

    /// Audits a login with an API token, which has no session of its own.
    pub async fn audit_token_login(&self, token: &Principal) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        let event = AuditEvent { action: "login", target: &token.name, detail: "", concerns: &token.scope };
        self.acting_as(&token.name).audit_in(&mut tx, event).await?;
        Ok(tx.commit().await?)
    }

    /// The session with this secret, if it is at `stage` and has not expired.
    pub async fn find_session(
        &self,
        text: &str,
        stage: LoginStage,
        now: Millis,
    ) -> Result<Option<UserSession>, AdminStoreError> {
        let Some(secret) = BearerSecret::parse(PREFIX, text) else { return Ok(None) };

        let row: Option<(Vec<u8>, String, i64)> = sqlx::query_as(
            "SELECT s.secret_sha256, u.email, s.last_seen_ms FROM sessions s JOIN users u ON u.key = s.owner
             WHERE s.id = $1 AND s.awaits_code = $2 AND s.expires_at_ms > $3 AND u.disabled_at_ms IS NULL",
        )
        .bind(&secret.id)
        .bind(i64::from(stage == LoginStage::AwaitsCode))
        .bind(int(now.0)?)
        .fetch_optional(&self.read)
        .await?;
        let Some((stored_sha256, email, last_seen_ms)) = row else { return Ok(None) };
        if !secret.matches(&stored_sha256) {
            return Ok(None);
        }

        let user = self.find_user(&email).await?;
        Ok(user.map(|user| UserSession { id: secret.id, user, last_seen: Millis(uint(last_seen_ms)) }))
    }

    /// The account of a session; `None` if the session is unknown, incomplete or expired.
    pub async fn session_principal(
        &self,
        text: &str,
        now: Millis,
    ) -> Result<Option<Principal>, AdminStoreError> {
        let Some(session) = self.find_session(text, LoginStage::Complete, now).await? else {
            return Ok(None);
        };

        if now.0.saturating_sub(session.last_seen.0) > LAST_SEEN_INTERVAL_MS {
            let update = sqlx::query("UPDATE sessions SET last_seen_ms = $1 WHERE id = $2");
            self.execute(update.bind(int(now.0)?).bind(&session.id)).await?;
        }

        let UserSession { id, user, .. } = session;
        Ok(Some(Principal {
            scope: user.granted.scope(),
            name: user.email,
            role: user.role,
            account: ActingAccount { user: Some(user.key), token: None },
            session: Some(id),
        }))
    }

    /// A user's sessions, newest first.
    pub async fn sessions(&self, user: &UserLine, now: Millis) -> Result<Vec<SessionLine>, AdminStoreError> {
        let rows: Vec<SessionListRow> = sqlx::query_as(
            "SELECT id, address, browser, created_at_ms, last_seen_ms, expires_at_ms FROM sessions
             WHERE owner = $1 AND awaits_code = 0 AND expires_at_ms > $2 ORDER BY created_at_ms DESC",
        )
        .bind(user.key)
        .bind(int(now.0)?)
        .fetch_all(&self.read)
        .await?;

        let line = |row: SessionListRow| SessionLine {
            id: row.id,
            address: row.address,
            browser: row.browser,
            created_at: format_time(row.created_at_ms),
            last_seen: format_time(row.last_seen_ms),
            expires_at: format_time(row.expires_at_ms),
        };
        Ok(rows.into_iter().map(line).collect())
    }

    /// Ends one session of a user, or all of them, and audits that as `action`.
    pub async fn end_sessions(
        &self,
        user: &UserLine,
        id: Option<&str>,
        action: &str,
    ) -> Result<(), ActionError> {
        let mut tx = self.begin().await?;
        let delete = sqlx::query("DELETE FROM sessions WHERE owner = $1 AND ($2 IS NULL OR id = $2)");
        let ended = delete.bind(user.key).bind(id.map(strip_nul)).execute(&mut *tx).await?.rows_affected();
        if let Some(id) = id
            && ended == 0
        {
            return Err(ActionError::NotFound(format!("no session `{id}`: it may have ended already")));
        }

        let detail = if id.is_some() { "" } else { "all sessions" };
        self.audit_user_in(&mut tx, user, action, detail).await?;
        tx.commit().await?;
        self.notify_changed();
        Ok(())
    }
}
