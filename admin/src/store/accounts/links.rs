//! One-time links that set a password: for the first admin, for an invitation, and for a reset.
//!
//! A new link replaces the earlier one of the same user. Only a hash of its code is stored.

use quire_proto::id::Millis;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{AdminStoreError, int};
use crate::model::period::DAY_MS;
use crate::model::{ActionError, UserState};
use crate::secret;
use crate::store::AdminStore;
use crate::store::accounts::grantor::lapsed_link_sql;
use crate::store::accounts::password::HashedPassword;
use crate::store::accounts::users::{COUNT_ADMINS_SQL, NewUserRow, UserLine, check_email, count_admins};
use crate::store::accounts::{AdminRole, GrantedCustomers};

/// How long an invitation is valid: long enough for a colleague who is away for some days.
const INVITATION_TTL_MS: u64 = 7 * DAY_MS;
/// How long a reset link or the first admin's link is valid.
const RESET_TTL_MS: u64 = DAY_MS;

/// A link that was just made.
pub struct PasswordLink {
    /// The URL without scheme and host.
    pub path: String,
    pub expires_at: Millis,
}

fn invalid_link() -> ActionError {
    ActionError::NotFound(
        "this link was used already or has expired, or it was cancelled: ask your admin for a new one"
            .to_owned(),
    )
}

/// Stores a new code of 160 bits for `owner`, and returns it.
async fn insert_link(
    tx: &mut Transaction<'_, Any>,
    owner: Option<i64>,
    grantor: Option<String>,
    expires_at: Millis,
) -> Result<String, AdminStoreError> {
    let code = secret::random_word(32).map_err(AdminStoreError::Random)?;

    let delete_earlier = sqlx::query("DELETE FROM password_links WHERE coalesce(owner, 0) = $1");
    delete_earlier.bind(owner.unwrap_or(0)).execute(&mut **tx).await?;

    let insert = sqlx::query(
        "INSERT INTO password_links (secret_sha256, owner, expires_at_ms, made_by) VALUES ($1, $2, $3, $4)",
    );
    insert
        .bind(secret::sha256(code.as_bytes()))
        .bind(owner)
        .bind(int(expires_at.0)?)
        .bind(grantor)
        .execute(&mut **tx)
        .await?;
    Ok(code)
}

/// Deletes a link, and fails if another request has done so first.
pub(super) async fn spend_link(tx: &mut Transaction<'_, Any>, code: &str) -> Result<(), ActionError> {
    let delete = sqlx::query("DELETE FROM password_links WHERE secret_sha256 = $1");
    let deleted = delete.bind(secret::sha256(code.as_bytes())).execute(&mut **tx).await?;
    if deleted.rows_affected() == 1 { Ok(()) } else { Err(invalid_link()) }
}

impl AdminStore {
    /// Records where browsers reach the console.
    pub async fn set_console_url(&self, url: &str) -> Result<(), AdminStoreError> {
        self.execute(sqlx::query("UPDATE console SET url = $1").bind(url)).await?;
        Ok(())
    }

    /// Where browsers reach the console, according to the server that started last.
    pub async fn console_url(&self) -> Result<String, AdminStoreError> {
        Ok(sqlx::query_scalar("SELECT url FROM console").fetch_one(&self.read).await?)
    }

    /// Whether an admin of all customers can log in.
    pub async fn has_admin(&self) -> Result<bool, AdminStoreError> {
        Ok(sqlx::query_scalar::<_, i64>(COUNT_ADMINS_SQL).fetch_one(&self.read).await? > 0)
    }

    /// Makes the link that creates the first admin; `None` if there is an admin.
    pub async fn create_setup_link(&self, now: Millis) -> Result<Option<PasswordLink>, AdminStoreError> {
        let mut tx = self.begin_account_change().await?;
        if count_admins(&mut tx).await? > 0 {
            return Ok(None);
        }

        let expires_at = Millis(now.0 + RESET_TTL_MS);
        let code = insert_link(&mut tx, None, None, expires_at).await?;
        tx.commit().await?;
        Ok(Some(PasswordLink { path: format!("/welcome/{code}"), expires_at }))
    }

    /// Makes a user's invitation or reset link. A password that is set stays valid until the link is used.
    pub(crate) async fn create_password_link(
        &self,
        user: &UserLine,
        now: Millis,
    ) -> Result<PasswordLink, ActionError> {
        self.refuse_own_credentials(user)?;
        if user.is_disabled() {
            return Err(ActionError::conflict(format!(
                "the user {} is disabled: enable the user first",
                user.email
            )));
        }

        let (action, ttl_ms) = match user.state {
            UserState::Invited => ("user.invite", INVITATION_TTL_MS),
            _ => ("user.reset-link", RESET_TTL_MS),
        };
        let expires_at = Millis(now.0 + ttl_ms);

        let mut tx = self.begin_account_change().await?;
        let code = insert_link(&mut tx, Some(user.key), self.grantor(), expires_at).await?;
        self.audit_user_in(&mut tx, user, action, "").await?;
        tx.commit().await?;

        Ok(PasswordLink { path: format!("/welcome/{code}"), expires_at })
    }

    /// The user whose password a valid link sets; `None` for the first admin's link.
    pub async fn link_owner(&self, code: &str, now: Millis) -> Result<Option<UserLine>, ActionError> {
        let query = sqlx::query_scalar(AssertSqlSafe(format!(
            "SELECT u.email FROM password_links LEFT JOIN users u ON u.key = owner
             WHERE secret_sha256 = $1 AND expires_at_ms > $2 AND u.disabled_at_ms IS NULL AND NOT {}",
            lapsed_link_sql()
        )));
        let query = query.bind(secret::sha256(code.as_bytes())).bind(int(now.0)?);
        let owner: Option<Option<String>> = query.fetch_optional(&self.read).await?;

        match owner.ok_or_else(invalid_link)? {
            Some(email) => Ok(Some(self.user(&email).await?)),
            None if self.has_admin().await? => Err(invalid_link()),
            None => Ok(None),
        }
    }

    /// Spends a link to set a password, which ends the user's sessions. `email` names the first admin, and is
    /// ignored for other links.
    pub async fn use_password_link(
        &self,
        code: &str,
        email: &str,
        password: &str,
        now: Millis,
    ) -> Result<UserLine, ActionError> {
        let owner = self.link_owner(code, now).await?;
        let email = owner.as_ref().map_or(email.trim(), |user| &user.email);
        check_email(email)?;
        let password = HashedPassword::new(password).await?;

        let store = self.acting_as(email);
        let mut tx = self.begin_account_change().await?;
        spend_link(&mut tx, code).await?;
        match &owner {
            Some(user) => {
                // The password replaces the company account, which may be the credential that was lost.
                let disconnect =
                    sqlx::query("UPDATE users SET sso_issuer = NULL, sso_subject = NULL WHERE key = $1");
                disconnect.bind(user.key).execute(&mut *tx).await?;
                store.set_password_in(&mut tx, user, &password, "").await?;
            }
            None => {
                let granted = &GrantedCustomers { all_customers: true, ..GrantedCustomers::default() };
                let row = NewUserRow { email, role: AdminRole::Admin, granted, password: Some(&password) };
                store.insert_user(&mut tx, row, now).await?;
            }
        }
        tx.commit().await?;

        self.user(email).await
    }
}
