//! Users: adding, listing, changing, disabling and removing them.
//!
//! Invariant: no change removes the last admin of all customers who can log in with a password, unless it is forced.

use quire_proto::id::Millis;
use quire_web::FormError;
use serde::Serialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::clock;
use crate::database::{AdminStoreError, fold_case, int};
use crate::model::{ActionError, UserState, format_time};
use crate::store::AdminStore;
use crate::store::accounts::grantor::end_lapsed_grants;
use crate::store::accounts::password::HashedPassword;
use crate::store::accounts::restored::withholding_removals;
use crate::store::accounts::{AccountRights, AdminRole, GrantedCustomers, take_grant};
use crate::store::audit::AuditEvent;
use crate::store::removals::Removal;
use crate::store::scope::CustomerScope;

/// The limit of RFC 5321.
const MAX_EMAIL_BYTES: usize = 254;

/// A user.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct UserLine {
    /// The login name, unique in any letter case.
    pub email: String,
    /// What the user may do.
    pub role: AdminRole,
    /// The user's customers.
    #[serde(flatten)]
    pub granted: GrantedCustomers,
    /// `invited` until a password is set or a company account is connected, then `active`; or `disabled`.
    #[schema(value_type = String)]
    pub state: UserState,
    /// Whether a login needs a TOTP code.
    pub totp: bool,
    /// Whether a company account is connected for single sign-on.
    pub sso: bool,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub created_at: String,
    /// RFC 3339.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(format = DateTime)]
    pub last_login: Option<String>,
    /// Its row.
    #[serde(skip)]
    pub key: i64,
    /// `None` while invited, and with single sign-on.
    #[serde(skip)]
    pub password: Option<HashedPassword>,
    /// The Web Admin has disabled the user after a restore, and no admin has decided on that yet.
    #[serde(skip)]
    pub(crate) is_withheld: bool,
}

impl UserLine {
    pub fn is_disabled(&self) -> bool {
        self.state == UserState::Disabled
    }

    pub(crate) fn has_login(&self) -> bool {
        self.password.is_some() || self.sso
    }

    /// Records that the user's login is replaced. A first login replaces nothing, unless a restore has erased the former.
    pub(super) async fn record_new_login(
        &self,
        tx: &mut Transaction<'_, Any>,
    ) -> Result<(), AdminStoreError> {
        if self.has_login() {
            Removal::Login(self).record(tx, clock::now()).await
        } else {
            Ok(Removal::Login(self).settle(tx).await?)
        }
    }

    /// Whether [`COUNT_ADMINS_SQL`] counts this user.
    pub(super) fn is_local_admin(&self) -> bool {
        self.role == AdminRole::Admin
            && self.granted.all_customers
            && self.password.is_some()
            && !self.is_disabled()
    }

    pub(super) async fn end_sessions_and_links(
        &self,
        tx: &mut Transaction<'_, Any>,
    ) -> Result<(), sqlx::Error> {
        for delete in ["DELETE FROM sessions WHERE owner = $1", "DELETE FROM password_links WHERE owner = $1"]
        {
            sqlx::query(delete).bind(self.key).execute(&mut **tx).await?;
        }
        Ok(())
    }
}

#[derive(sqlx::FromRow)]
struct UserRow {
    key: i64,
    email: String,
    role: String,
    all_customers: i64,
    password_hash: Option<String>,
    totp_secret: Option<Vec<u8>>,
    created_at_ms: i64,
    last_login_ms: Option<i64>,
    disabled_at_ms: Option<i64>,
    sso_subject: Option<String>,
    withheld: i64,
}

/// Checks the form of an email address.
pub(super) fn check_email(email: &str) -> Result<(), ActionError> {
    let is_plain = |c: char| !c.is_control() && !c.is_whitespace() && !"/\\?#<>,;:\"".contains(c);
    let has_name_and_host = email
        .split_once('@')
        .is_some_and(|(name, host)| !name.is_empty() && !host.is_empty() && !host.contains('@'));

    if has_name_and_host && email.len() <= MAX_EMAIL_BYTES && email.chars().all(is_plain) {
        Ok(())
    } else {
        Err(ActionError::invalid_field("email", "an email address is written like ann@example.com"))
    }
}

/// Counts the users who can log in with a password and manage everything.
pub(super) const COUNT_ADMINS_SQL: &str =
    "SELECT count(*) FROM users WHERE role = 'admin' AND all_customers = 1 AND password_hash IS NOT NULL
         AND disabled_at_ms IS NULL";

pub(super) async fn count_admins(tx: &mut Transaction<'_, Any>) -> Result<i64, sqlx::Error> {
    sqlx::query_scalar(COUNT_ADMINS_SQL).fetch_one(&mut **tx).await
}

fn last_admin_error(user: &UserLine) -> ActionError {
    let email = &user.email;
    let why = format!(
        "the last admin of all customers is {email}: make another user admin first, one who has a password"
    );
    ActionError::conflict(why).in_field("role")
}

async fn put_customers(
    tx: &mut Transaction<'_, Any>,
    user: i64,
    scope: &CustomerScope,
) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM user_customers WHERE owner = $1").bind(user).execute(&mut **tx).await?;
    for customer in scope.keys() {
        let insert = sqlx::query("INSERT INTO user_customers (owner, customer) VALUES ($1, $2)");
        insert.bind(user).bind(customer).execute(&mut **tx).await?;
    }
    Ok(())
}

/// A user's row before it is inserted.
pub(super) struct NewUserRow<'a> {
    pub(super) email: &'a str,
    pub(super) role: AdminRole,
    pub(super) granted: &'a GrantedCustomers,
    pub(super) password: Option<&'a HashedPassword>,
}

impl AdminStore {
    /// The users in scope, by email address.
    pub async fn users(&self) -> Result<Vec<UserLine>, AdminStoreError> {
        self.find_users(None).await
    }

    /// Whether a user exists, or ever did.
    pub async fn has_had_user(&self) -> Result<bool, AdminStoreError> {
        let query = sqlx::query("SELECT one FROM console WHERE has_had_user = 1");
        Ok(query.fetch_optional(&self.read).await?.is_some())
    }

    /// A user in scope, by email address in any letter case.
    pub async fn user(&self, email: &str) -> Result<UserLine, ActionError> {
        let user = self.find_user(email).await?;
        user.ok_or_else(|| ActionError::NotFound(format!("no user `{email}`")))
    }

    pub async fn find_user(&self, email: &str) -> Result<Option<UserLine>, AdminStoreError> {
        Ok(self.find_users(Some(fold_case(email.trim()))).await?.pop())
    }

    async fn find_users(&self, folded: Option<String>) -> Result<Vec<UserLine>, AdminStoreError> {
        let sql = self.scoped("SELECT * FROM users WHERE $1 IS NULL OR folded = $1 ORDER BY folded");
        let rows: Vec<UserRow> = sqlx::query_as(sql).bind(&folded).fetch_all(&self.read).await?;

        let owner = folded.map(|_| rows.first().map_or(0, |row| row.key).to_string());
        let mut grants = self.grants("user_customers", owner.as_deref()).await?;

        let line = |row: UserRow| UserLine {
            email: row.email,
            role: AdminRole::from_column(&row.role),
            granted: take_grant(&mut grants, &row.key.to_string(), row.all_customers),
            state: match (row.disabled_at_ms, &row.password_hash, &row.sso_subject) {
                (Some(_), ..) => UserState::Disabled,
                (None, None, None) => UserState::Invited,
                _ => UserState::Active,
            },
            sso: row.sso_subject.is_some(),
            totp: row.totp_secret.is_some(),
            created_at: format_time(row.created_at_ms),
            last_login: row.last_login_ms.map(format_time),
            key: row.key,
            is_withheld: row.withheld != 0,
            password: row.password_hash.map(HashedPassword),
        };
        Ok(rows.into_iter().map(line).collect())
    }

    /// Adds a user. Without a password, the user needs a link from [`Self::create_password_link`]. Fails for an
    /// invalid or used address, an invalid password, and customers outside the scope.
    pub async fn add_user(
        &self,
        email: &str,
        rights: &AccountRights,
        password: Option<&str>,
        now: Millis,
    ) -> Result<UserLine, ActionError> {
        let email = email.trim();
        check_email(email)?;
        let granted = &self.resolve_grant(rights).await?;
        let password = match password {
            Some(password) => Some(HashedPassword::new(password).await?),
            None => None,
        };

        let mut tx = self.begin_account_change().await?;
        let row = NewUserRow { email, role: rights.role, granted, password: password.as_ref() };
        self.insert_user(&mut tx, row, now).await?;
        tx.commit().await?;

        self.user(email).await
    }

    pub(super) async fn insert_user(
        &self,
        tx: &mut Transaction<'_, Any>,
        user: NewUserRow<'_>,
        now: Millis,
    ) -> Result<i64, ActionError> {
        let target = user.email;
        let concerns = &user.granted.scope();

        let key: i64 = sqlx::query_scalar(
            "INSERT INTO users (email, folded, role, all_customers, password_hash, created_at_ms)
             VALUES ($1, $2, $3, $4, $5, $6) RETURNING key",
        )
        .bind(user.email)
        .bind(fold_case(user.email))
        .bind(user.role.word())
        .bind(concerns.flag())
        .bind(user.password.map(|hash| hash.0.clone()))
        .bind(int(now.0)?)
        .fetch_one(&mut **tx)
        .await
        .map_err(ActionError::if_duplicate(FormError::new(
            "email",
            format!("a user `{target}` exists already"),
        )))?;
        put_customers(tx, key, concerns).await?;
        sqlx::query("UPDATE console SET has_had_user = 1").execute(&mut **tx).await?;

        if count_admins(tx).await? > 0 {
            sqlx::query("DELETE FROM password_links WHERE owner IS NULL").execute(&mut **tx).await?;
        }

        let detail = &format!("{} for {}", user.role, user.granted);
        self.audit_in(tx, AuditEvent { action: "user.add", target, detail, concerns }).await?;
        Ok(key)
    }

    /// Changes a user's role and customers, with effect on the next request of each session.
    pub async fn set_user_rights(
        &self,
        email: &str,
        rights: &AccountRights,
    ) -> Result<UserLine, ActionError> {
        let user = self.user(email).await?;
        let granted = self.resolve_grant(rights).await?;
        if user.role == rights.role && user.granted.scope() == granted.scope() {
            return Ok(user);
        }

        let mut tx = self.begin_account_change().await?;
        let admins = count_admins(&mut tx).await?;
        let update = sqlx::query("UPDATE users SET role = $1, all_customers = $2 WHERE key = $3");
        update.bind(rights.role.word()).bind(granted.scope().flag()).bind(user.key).execute(&mut *tx).await?;
        put_customers(&mut tx, user.key, &granted.scope()).await?;
        if admins > 0 && count_admins(&mut tx).await? == 0 {
            return Err(last_admin_error(&user));
        }

        if rights.role != user.role {
            Removal::Role(&user, rights.role).record(&mut tx, clock::now()).await?;
        }
        if granted.scope().union(&user.granted.scope()) != granted.scope() {
            Removal::Customers(&user).record(&mut tx, clock::now()).await?;
        }

        end_lapsed_grants(&mut tx).await?;
        // An open password link would give the user's new rights to the admin who created it.
        sqlx::query("DELETE FROM password_links WHERE owner = $1").bind(user.key).execute(&mut *tx).await?;

        let detail = &format!("{} for {granted}; was {} for {}", rights.role, user.role, user.granted);
        let concerns = &granted.scope().union(&user.granted.scope());
        self.audit_in(&mut tx, AuditEvent { action: "user.change", target: &user.email, detail, concerns })
            .await?;
        tx.commit().await?;

        Ok(UserLine { role: rights.role, granted, ..user })
    }

    /// Disables a user, which ends the user's sessions and grants, or enables one again with the same credentials.
    pub async fn set_user_disabled(
        &self,
        email: &str,
        disabled: bool,
        now: Millis,
    ) -> Result<UserLine, ActionError> {
        let user = self.user(email).await?;
        if user.is_disabled() == disabled {
            return Ok(user);
        }

        let mut tx = self.begin_account_change().await?;
        let admins = count_admins(&mut tx).await?;
        let update = sqlx::query("UPDATE users SET disabled_at_ms = $1, withheld = 0 WHERE key = $2");
        update.bind(disabled.then_some(int(now.0)?)).bind(user.key).execute(&mut *tx).await?;
        if admins > 0 && count_admins(&mut tx).await? == 0 {
            return Err(last_admin_error(&user));
        }

        user.end_sessions_and_links(&mut tx).await?;
        if disabled {
            end_lapsed_grants(&mut tx).await?;
            Removal::DisabledUser(&user).record(&mut tx, now).await?;
        } else {
            for removal in withholding_removals(&user) {
                removal.settle(&mut tx).await?;
            }
            Removal::EnabledUser(&user).record(&mut tx, now).await?;
        }

        self.audit_user_in(&mut tx, &user, if disabled { "user.disable" } else { "user.enable" }, "").await?;
        tx.commit().await?;

        self.user(email).await
    }

    /// Keeps admins, and their tokens, from resetting their own credentials without the password.
    pub(super) fn refuse_own_credentials(&self, user: &UserLine) -> Result<(), ActionError> {
        if self.account.user == Some(user.key) {
            return Err(ActionError::Forbidden(
                "change your own login on your account page, which asks for your password, or ask another admin".to_owned(),
            ));
        }
        Ok(())
    }

    /// Removes a user with all sessions and links. `force` also removes the last admin.
    pub async fn remove_user(&self, email: &str, force: bool) -> Result<(), ActionError> {
        let user = self.user(email).await?;

        let mut tx = self.begin_account_change().await?;
        let admins = count_admins(&mut tx).await?;
        sqlx::query("DELETE FROM users WHERE key = $1").bind(user.key).execute(&mut *tx).await?;
        if !force && admins > 0 && count_admins(&mut tx).await? == 0 {
            return Err(last_admin_error(&user));
        }

        end_lapsed_grants(&mut tx).await?;
        Removal::User(&user).record(&mut tx, clock::now()).await?;
        self.audit_user_in(&mut tx, &user, "user.remove", "").await?;
        Ok(tx.commit().await?)
    }

    /// Sets a password, and ends the user's links and all sessions except `kept_session`.
    pub(super) async fn set_password_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        user: &UserLine,
        password: &HashedPassword,
        kept_session: &str,
    ) -> Result<(), AdminStoreError> {
        let update = sqlx::query("UPDATE users SET password_hash = $1 WHERE key = $2");
        update.bind(&password.0).bind(user.key).execute(&mut **tx).await?;
        user.record_new_login(tx).await?;

        sqlx::query("DELETE FROM password_links WHERE owner = $1").bind(user.key).execute(&mut **tx).await?;
        let delete_others = sqlx::query("DELETE FROM sessions WHERE owner = $1 AND id <> $2");
        delete_others.bind(user.key).bind(kept_session).execute(&mut **tx).await?;

        self.audit_user_in(tx, user, "user.password", "").await
    }

    /// Changes a user's own password. Only `kept_session` stays logged in.
    pub async fn change_password(
        &self,
        user: &UserLine,
        password: &HashedPassword,
        kept_session: &str,
    ) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        self.set_password_in(&mut tx, user, password, kept_session).await?;
        Ok(tx.commit().await?)
    }

    pub(super) async fn audit_user_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        user: &UserLine,
        action: &str,
        detail: &str,
    ) -> Result<(), AdminStoreError> {
        let concerns = &user.granted.scope();
        self.audit_in(tx, AuditEvent { action, target: &user.email, detail, concerns }).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_email_address_needs_two_parts_and_url_safe_characters() {
        for valid in ["ann@example.com", "o'hara+quire@localhost", "jörg@müller.example"] {
            assert!(check_email(valid).is_ok(), "{valid}");
        }
        for invalid in ["", "ann", "@x", "ann@", "a@b@c", "a b@c", "a/b@c", "Ann <a@b>", "a@b\0"] {
            assert!(check_email(invalid).is_err(), "{invalid}");
        }
    }
}
