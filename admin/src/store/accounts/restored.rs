//! Repetition of the changes to users that a restore has undone, as far as their fingerprints tell them.
//!
//! A lower role is repeated exactly, and replaced credentials are erased. A user who was removed, was disabled or lost
//! customers is *withheld*: disabled until an admin decides under *Recovery*.
//!
//! Invariant: this module only removes access, even the last admin's. The operator who restores has a shell, and can add a user.

use clap::ValueEnum as _;
use sqlx::{Any, Transaction};

use crate::clock;
use crate::database::{AdminStoreError, int};
use crate::store::AdminStore;
use crate::store::accounts::AdminRole;
use crate::store::accounts::grantor::end_lapsed_grants;
use crate::store::accounts::recovery_codes::delete_codes;
use crate::store::accounts::users::{UserLine, count_admins};
use crate::store::removals::{Removal, RemovalRecords};

const AUDIT_ACTION: &str = "recovery.repeat";

/// The changes for which a user is withheld, the gravest first.
pub(crate) fn withholding_removals(user: &UserLine) -> [Removal<'_>; 3] {
    [Removal::User(user), Removal::DisabledUser(user), Removal::Customers(user)]
}

impl AdminStore {
    /// Repeats the changes whose records are in force. `tx` is from [`AdminStore::begin_account_change`].
    pub(crate) async fn repeat_removals(&self, tx: &mut Transaction<'_, Any>) -> Result<(), AdminStoreError> {
        let server = self.acting_as("Web Admin");
        let records = RemovalRecords::load(tx).await?;
        let admins = count_admins(tx).await?;

        let mut has_changed = false;
        for user in self.users().await? {
            let changes = [
                withhold(tx, &user, &records).await?,
                lower_role(tx, &user, &records).await?,
                erase_login(tx, &user, &records).await?,
                erase_recovery_codes(tx, &user, &records).await?,
            ];
            for change in changes.into_iter().flatten() {
                server.audit_user_in(tx, &user, AUDIT_ACTION, change).await?;
                has_changed = true;
            }
        }
        if !has_changed {
            return Ok(());
        }

        if admins > 0 && count_admins(tx).await? == 0 {
            tracing::warn!(
                "every admin of the backup has lost the login or the role since: run `quire-admin user add` for a \
                 new admin"
            );
        }
        end_lapsed_grants(tx).await
    }
}

/// What a step has changed, in words for the audit log.
type RepeatedChange = Result<Option<&'static str>, AdminStoreError>;

async fn withhold(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
    records: &RemovalRecords,
) -> RepeatedChange {
    let has_lost_access =
        withholding_removals(user).into_iter().any(|removal| records.in_force(removal).is_some());
    if !has_lost_access || user.is_disabled() {
        return Ok(None);
    }

    let update = sqlx::query("UPDATE users SET disabled_at_ms = $1, withheld = 1 WHERE key = $2");
    update.bind(int(clock::now().0)?).bind(user.key).execute(&mut **tx).await?;
    user.end_sessions_and_links(tx).await?;
    Ok(Some("disabled the user, who had lost access after the backup"))
}

async fn lower_role(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
    records: &RemovalRecords,
) -> RepeatedChange {
    let roles = AdminRole::value_variants().iter().copied();
    let latest = roles.max_by_key(|role| records.time_of(Removal::Role(user, *role)));
    let lower =
        latest.filter(|role| *role < user.role && records.in_force(Removal::Role(user, *role)).is_some());
    let Some(role) = lower else { return Ok(None) };

    let update = sqlx::query("UPDATE users SET role = $1 WHERE key = $2");
    update.bind(role.word()).bind(user.key).execute(&mut **tx).await?;
    Ok(Some(if role == AdminRole::Viewer {
        "lowered the role to viewer"
    } else {
        "lowered the role to operator"
    }))
}

/// The record stays in force until the user has a new login, so that *Recovery* lists the user.
async fn erase_login(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
    records: &RemovalRecords,
) -> RepeatedChange {
    if records.in_force(Removal::Login(user)).is_none() || !user.has_login() {
        return Ok(None);
    }

    let update = sqlx::query(
        "UPDATE users SET password_hash = NULL, sso_issuer = NULL, sso_subject = NULL WHERE key = $1",
    );
    update.bind(user.key).execute(&mut **tx).await?;
    user.end_sessions_and_links(tx).await?;
    Ok(Some("erased the login, which was changed after the backup"))
}

async fn erase_recovery_codes(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
    records: &RemovalRecords,
) -> RepeatedChange {
    if records.in_force(Removal::RecoveryCodes(user)).is_none() {
        return Ok(None);
    }

    delete_codes(tx, user).await?;
    Removal::RecoveryCodes(user).settle(tx).await?;
    Ok(Some("erased the recovery codes, which were used or replaced after the backup"))
}
