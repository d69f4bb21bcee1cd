//! Recovery codes, each of which replaces a TOTP code once. Only their hashes are stored.

use sqlx::{Any, Transaction};

use crate::database::AdminStoreError;
use crate::model::ActionError;
use crate::secret;
use crate::store::AdminStore;
use crate::store::accounts::users::UserLine;
use crate::store::removals::Removal;

const CODES_PER_USER: usize = 10;
/// 100 bits, enough for a fast hash to protect them.
const CODE_CHARS: usize = 20;

pub(super) async fn delete_codes(tx: &mut Transaction<'_, Any>, user: &UserLine) -> Result<(), sqlx::Error> {
    sqlx::query("DELETE FROM recovery_codes WHERE owner = $1")
        .bind(user.key)
        .execute(&mut **tx)
        .await
        .map(drop)
}

/// Records that codes which a backup may hold are no longer valid.
pub(super) async fn record_ended_codes(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
) -> Result<(), AdminStoreError> {
    Removal::RecoveryCodes(user).record(tx, crate::clock::now()).await
}

/// Replaces a user's codes, and returns the new ones.
pub(super) async fn replace_codes(
    tx: &mut Transaction<'_, Any>,
    user: &UserLine,
) -> Result<Vec<String>, AdminStoreError> {
    delete_codes(tx, user).await?;
    record_ended_codes(tx, user).await?;

    let mut codes = Vec::new();
    for _ in 0..CODES_PER_USER {
        let code = secret::random_word(CODE_CHARS).map_err(AdminStoreError::Random)?;
        let insert = sqlx::query("INSERT INTO recovery_codes (owner, code_sha256) VALUES ($1, $2)");
        insert.bind(user.key).bind(secret::sha256(code.as_bytes())).execute(&mut **tx).await?;
        codes.push(secret::grouped(&code));
    }
    Ok(codes)
}

impl AdminStore {
    /// Replaces a user's recovery codes, and returns the new ones.
    pub async fn renew_recovery_codes(&self, user: &UserLine) -> Result<Vec<String>, ActionError> {
        if !user.totp {
            return Err(ActionError::conflict("set up two-step login first"));
        }

        let mut tx = self.begin_account_change().await?;
        let codes = replace_codes(&mut tx, user).await?;
        self.audit_user_in(&mut tx, user, "user.recovery-codes", "").await?;
        tx.commit().await?;

        Ok(codes)
    }

    pub async fn count_recovery_codes(&self, user: &UserLine) -> Result<i64, AdminStoreError> {
        let query = sqlx::query_scalar("SELECT count(*) FROM recovery_codes WHERE owner = $1");
        Ok(query.bind(user.key).fetch_one(&self.read).await?)
    }

    /// Deletes `code`, and returns whether it was one of the user's unused codes.
    pub async fn spend_recovery_code(&self, user: &UserLine, code: &str) -> Result<bool, AdminStoreError> {
        let mut tx = self.begin().await?;
        let delete = sqlx::query("DELETE FROM recovery_codes WHERE owner = $1 AND code_sha256 = $2");
        let delete = delete.bind(user.key).bind(secret::sha256(secret::ungrouped(code).as_bytes()));
        let is_valid = delete.execute(&mut *tx).await?.rows_affected() == 1;

        if is_valid {
            record_ended_codes(&mut tx, user).await?;
            self.acting_as(&user.email).audit_user_in(&mut tx, user, "login.recovery-code", "").await?;
        }
        tx.commit().await?;

        Ok(is_valid)
    }
}
