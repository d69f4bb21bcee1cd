//! The mapping from the accounts of an OpenID provider to users.
//!
//! Invariant: a user is found by issuer and subject. An email address never leads to a user who can log in already, because
//! providers let people choose and reuse addresses.

use quire_proto::id::Millis;
use sqlx::{Any, AssertSqlSafe, Transaction};

use crate::database::{AdminStoreError, int};
use crate::model::{ActionError, UserState};
use crate::store::AdminStore;
use crate::store::accounts::grantor::lapsed_link_sql;
use crate::store::accounts::links::spend_link;
use crate::store::accounts::users::{NewUserRow, UserLine, check_email, count_admins};
use crate::store::accounts::{AccountRights, AdminRole, GrantedCustomers};

/// What a verified ID token says.
pub struct ProviderIdentity {
    pub issuer: String,
    pub(crate) subject: String,
    pub email: Option<String>,
    pub(crate) is_email_verified: bool,
    pub role: ClaimedRole,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ClaimedRole {
    /// No role claim is configured: admins set roles in the Web Admin.
    NotUsed,
    Missing,
    Given(AdminRole),
}

impl ProviderIdentity {
    fn require_role(&self) -> Result<(), ActionError> {
        match self.role {
            ClaimedRole::Missing => Err(ActionError::Forbidden(
                "your company account has no role for Quire: ask your admin to assign one at the provider"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }
}

impl AdminStore {
    /// The user who logs in: the one with this identity, else an invited one, else a new one if `adds_users`.
    pub async fn user_of_identity(
        &self,
        identity: &ProviderIdentity,
        adds_users: bool,
        now: Millis,
    ) -> Result<UserLine, ActionError> {
        let query = sqlx::query_scalar::<_, String>(
            "SELECT email FROM users WHERE sso_issuer = $1 AND sso_subject = $2",
        );
        let known_email =
            query.bind(&identity.issuer).bind(&identity.subject).fetch_optional(&self.read).await?;
        if let Some(email) = known_email {
            return self.apply_claimed_role(&email, identity).await;
        }

        identity.require_role()?;
        let not_connected = || {
            ActionError::Forbidden(
                "this company account is not connected to a user. If you have a password, log in with it and connect the \
                 account on your account page. Otherwise open your invitation link, or ask your admin for one"
                    .to_owned(),
            )
        };
        let email = identity.email.as_deref().ok_or_else(not_connected)?;
        let existing = self.find_user(email).await?;

        let mut tx = self.begin_account_change().await?;
        match (existing, identity.role) {
            (Some(user), _) if user.state == UserState::Invited && identity.is_email_verified => {
                let invitation = format!(
                    "SELECT 1 FROM password_links WHERE owner = $1 AND expires_at_ms > $2 AND NOT {}",
                    lapsed_link_sql()
                );
                let invitation = sqlx::query(AssertSqlSafe(invitation)).bind(user.key).bind(int(now.0)?);
                invitation.fetch_optional(&mut *tx).await?.ok_or_else(not_connected)?;
                self.connect_in(&mut tx, &user, identity).await?;
            }
            (None, ClaimedRole::Given(role)) if adds_users => {
                check_email(email)?;
                let granted = &GrantedCustomers { all_customers: true, ..GrantedCustomers::default() };
                let row = NewUserRow { email, role, granted, password: None };
                let key = self.acting_as(PROVIDER_ACTOR).insert_user(&mut tx, row, now).await?;
                put_identity(&mut tx, key, identity).await?;
            }
            _ => return Err(not_connected()),
        }
        tx.commit().await?;

        self.apply_claimed_role(email, identity).await
    }

    /// Spends an invitation or reset link to connect its user. Like a new password, that leaves two-step login on.
    pub async fn connect_by_link(
        &self,
        code: &str,
        identity: &ProviderIdentity,
        now: Millis,
    ) -> Result<UserLine, ActionError> {
        let first_admin = || ActionError::conflict("the first admin needs a password");
        let user = self.link_owner(code, now).await?.ok_or_else(first_admin)?;

        let mut tx = self.begin_account_change().await?;
        spend_link(&mut tx, code).await?;
        self.connect_in(&mut tx, &user, identity).await?;
        tx.commit().await?;

        self.apply_claimed_role(&user.email, identity).await
    }

    /// Connects a user who is logged in. Two-step login ends with the password, and is then the provider's task.
    pub async fn connect_own_account(
        &self,
        user: &UserLine,
        identity: &ProviderIdentity,
    ) -> Result<UserLine, ActionError> {
        let mut tx = self.begin_account_change().await?;
        let keeps_password = self.connect_in(&mut tx, user, identity).await?;
        if user.totp && !keeps_password {
            self.acting_as(&user.email).remove_totp_in(&mut tx, user).await?;
        }
        tx.commit().await?;

        self.apply_claimed_role(&user.email, identity).await
    }

    /// Makes the identity the user's only credential, so that the provider can lock the user out. The last admin with
    /// a password keeps that password, and then the result is true.
    async fn connect_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        user: &UserLine,
        identity: &ProviderIdentity,
    ) -> Result<bool, ActionError> {
        identity.require_role()?;
        put_identity(tx, user.key, identity).await?;

        let keeps_password = user.is_local_admin() && count_admins(tx).await? <= 1;
        if !keeps_password {
            sqlx::query("UPDATE users SET password_hash = NULL WHERE key = $1")
                .bind(user.key)
                .execute(&mut **tx)
                .await?;
        }

        // The last admin's password stays valid, so a restore need not erase it.
        if !keeps_password || user.sso {
            user.record_new_login(tx).await?;
        }

        user.end_sessions_and_links(tx).await?;
        self.acting_as(&user.email).audit_user_in(tx, user, "user.sso-connect", &identity.issuer).await?;
        Ok(keeps_password)
    }

    /// Stores the role from the claim. If the claim is missing, the user becomes a viewer, which ends the user's
    /// grants, and is logged out and refused.
    async fn apply_claimed_role(
        &self,
        email: &str,
        identity: &ProviderIdentity,
    ) -> Result<UserLine, ActionError> {
        let user = self.user(email).await?;
        let role = match identity.role {
            ClaimedRole::NotUsed => return Ok(user),
            ClaimedRole::Missing => AdminRole::Viewer,
            ClaimedRole::Given(role) => role,
        };

        let customers = (!user.granted.all_customers).then_some(user.granted.customers);
        let provider = self.acting_as(PROVIDER_ACTOR);
        let why = "your company account lacks the admin role, and you are the last admin with a password: log in with it";
        let explain_conflict = |error: ActionError| match error {
            ActionError::Conflict(_) => ActionError::conflict(why),
            error => error,
        };
        let user = provider
            .set_user_rights(email, &AccountRights { role, customers })
            .await
            .map_err(explain_conflict)?;

        if identity.role == ClaimedRole::Missing {
            provider.end_sessions(&user, None, "session.revoke").await?;
            self.audit_failed_login(&user, "the provider gives no role").await?;
        }
        identity.require_role()?;
        Ok(user)
    }
}

/// The audit log's name for changes that follow from a claim.
const PROVIDER_ACTOR: &str = "single sign-on";

async fn put_identity(
    tx: &mut Transaction<'_, Any>,
    user: i64,
    identity: &ProviderIdentity,
) -> Result<(), ActionError> {
    let taken = "this company account belongs to another user already".to_owned();
    let update = sqlx::query("UPDATE users SET sso_issuer = $1, sso_subject = $2 WHERE key = $3");
    let update = update.bind(&identity.issuer).bind(&identity.subject).bind(user);
    update.execute(&mut **tx).await.map(drop).map_err(ActionError::if_duplicate(taken))
}

/// Logs out the connected users, when their provider is removed or replaced.
pub(crate) async fn end_provider_sessions(tx: &mut Transaction<'_, Any>) -> Result<(), AdminStoreError> {
    let delete = "DELETE FROM sessions WHERE owner IN (SELECT key FROM users WHERE sso_subject IS NOT NULL)";
    sqlx::query(delete).execute(&mut **tx).await?;
    Ok(())
}
