//! Time-based one-time passwords (RFC 6238): SHA-1, six digits, 30 seconds, one step of tolerance.
//!
//! Invariant: a code is accepted once. The step of the last accepted code is stored, and only later steps pass.

use quire_proto::id::Millis;
use sqlx::{Any, Executor as _, Transaction};
use totp_rs::Builder;

use crate::database::{AdminStoreError, DatabaseKind, int};
use crate::model::ActionError;
use crate::model::href::percent_encode;
use crate::store::AdminStore;
use crate::store::accounts::cipher::AccountCipher;
use crate::store::accounts::recovery_codes::{delete_codes, record_ended_codes, replace_codes};
use crate::store::accounts::users::UserLine;

/// The length of a secret. An encrypted one is longer, which distinguishes it from one that release 0.2.0 stored in
/// clear.
const SECRET_BYTES: usize = 20;

/// The encryption context of a user's active secret.
fn active_context(user: i64) -> String {
    format!("totp of user {user}")
}

/// The encryption context of a pending secret. Only the session that has entered the password can see and confirm it.
fn pending_context(session: &str) -> String {
    format!("totp of session {session}")
}

/// What an authenticator app needs.
pub struct TotpEnrollment {
    /// In Base32, for typing.
    pub key: String,
    /// For the QR code.
    pub url: String,
}

/// The time step of `code`, if the code is valid at `now`.
fn matching_step(secret: Vec<u8>, code: &str, now: Millis) -> Option<u64> {
    let digits: String = code.split_whitespace().collect();
    Builder::new().with_secret(secret).build().ok()?.check(&digits, now.0 / 1000)
}

impl AdminStore {
    /// Encrypts the secrets that an earlier release stored in clear, also those of a restored backup.
    pub async fn encrypt_totp_secrets(&self) -> Result<(), ActionError> {
        let cipher = AccountCipher::of(self)?;
        let clear_length = int(SECRET_BYTES as u64)?;

        let mut tx = self.begin_account_change().await?;
        let drop_pending =
            sqlx::query("UPDATE users SET totp_pending = NULL WHERE length(totp_pending) = $1");
        let dropped = drop_pending.bind(clear_length).execute(&mut *tx).await?.rows_affected();

        let query = sqlx::query_as("SELECT key, totp_secret FROM users WHERE length(totp_secret) = $1");
        let clear: Vec<(i64, Vec<u8>)> = query.bind(clear_length).fetch_all(&mut *tx).await?;
        for (user, secret) in &clear {
            let update = sqlx::query("UPDATE users SET totp_secret = $1 WHERE key = $2");
            update.bind(cipher.encrypt(&active_context(*user), secret)?).bind(user).execute(&mut *tx).await?;
        }
        tx.commit().await?;

        if clear.is_empty() && dropped == 0 {
            return Ok(());
        }
        tracing::info!(users = clear.len(), "encrypted the TOTP secrets");

        let erased = match self.kind {
            DatabaseKind::Sqlite => self.erase_old_rows().await,
            DatabaseKind::Postgres => self.write.execute("VACUUM FULL users").await.map(|_| true),
        };
        if !matches!(erased, Ok(true)) {
            tracing::warn!(
                ?erased,
                "unencrypted TOTP secrets may remain in unused parts of the database's files: two-step \
                 login works, but keep copies of those files private"
            );
        }
        Ok(())
    }

    /// The user's active and pending secret, as they are stored.
    async fn totp_secrets(&self, user: &UserLine) -> Result<(Option<Vec<u8>>, Option<Vec<u8>>), sqlx::Error> {
        let query = sqlx::query_as("SELECT totp_secret, totp_pending FROM users WHERE key = $1");
        query.bind(user.key).fetch_one(&self.read).await
    }

    async fn pending_secret(&self, user: &UserLine, session: &str) -> Result<Option<Vec<u8>>, ActionError> {
        let (_, Some(stored)) = self.totp_secrets(user).await? else { return Ok(None) };
        Ok(AccountCipher::of(self)?.decrypt(&pending_context(session), &stored))
    }

    /// Draws a new secret. It is not required at login until [`Self::confirm_totp`].
    pub async fn begin_totp(&self, user: &UserLine, session: &str) -> Result<(), ActionError> {
        let mut secret = [0; SECRET_BYTES];
        getrandom::fill(&mut secret).map_err(AdminStoreError::Random)?;
        let encrypted = AccountCipher::of(self)?.encrypt(&pending_context(session), &secret)?;

        let update = sqlx::query("UPDATE users SET totp_pending = $1 WHERE key = $2");
        self.execute(update.bind(encrypted).bind(user.key)).await?;
        Ok(())
    }

    /// The secret that waits for its confirmation.
    pub async fn pending_totp(
        &self,
        user: &UserLine,
        session: &str,
    ) -> Result<Option<TotpEnrollment>, ActionError> {
        let Some(secret) = self.pending_secret(user, session).await? else { return Ok(None) };

        let key = data_encoding::BASE32_NOPAD.encode(&secret);
        let url = format!("otpauth://totp/Quire:{}?secret={key}&issuer=Quire", percent_encode(&user.email));
        Ok(Some(TotpEnrollment { key, url }))
    }

    /// Activates the pending secret if `code` shows that the user's app has it. Returns the new recovery codes.
    pub async fn confirm_totp(
        &self,
        user: &UserLine,
        session: &str,
        code: &str,
        now: Millis,
    ) -> Result<Vec<String>, ActionError> {
        let wrong_code = "this code is not right: enter the current one, and check the clock of your phone";
        let secret = self.pending_secret(user, session).await?.unwrap_or_default();
        let step =
            matching_step(secret.clone(), code, now).ok_or_else(|| ActionError::invalid(wrong_code))?;

        let encrypted = AccountCipher::of(self)?.encrypt(&active_context(user.key), &secret)?;
        let mut tx = self.begin().await?;
        let update = "UPDATE users SET totp_secret = $1, totp_pending = NULL, totp_step = $2 WHERE key = $3";
        sqlx::query(update).bind(encrypted).bind(int(step)?).bind(user.key).execute(&mut *tx).await?;
        let codes = replace_codes(&mut tx, user).await?;
        user.record_new_login(&mut tx).await?;
        self.audit_user_in(&mut tx, user, "user.totp-on", "").await?;
        tx.commit().await?;
        Ok(codes)
    }

    /// Whether `code` is valid now and was not used before.
    pub async fn accept_totp(&self, user: &UserLine, code: &str, now: Millis) -> Result<bool, ActionError> {
        let (Some(stored), _) = self.totp_secrets(user).await? else { return Ok(false) };
        let Some(secret) = AccountCipher::of(self)?.decrypt(&active_context(user.key), &stored) else {
            tracing::warn!(
                user = %user.email,
                "a TOTP secret was not encrypted with this ca.pem: its user needs a recovery code to log \
                 in, or an admin turns off their two-step login"
            );
            return Ok(false);
        };
        let Some(step) = matching_step(secret, code, now) else { return Ok(false) };

        let update = sqlx::query("UPDATE users SET totp_step = $1 WHERE key = $2 AND totp_step < $1");
        Ok(self.execute(update.bind(int(step)?).bind(user.key)).await?.rows_affected() == 1)
    }

    /// Lets another user log in with the password alone. `delivery::totp_notice` calls this, and notifies the user.
    pub(crate) async fn remove_totp(&self, user: &UserLine) -> Result<(), ActionError> {
        self.refuse_own_credentials(user)?;
        Ok(self.remove_own_totp(user).await?)
    }

    /// The same for the acting user, whose password the caller has checked.
    pub async fn remove_own_totp(&self, user: &UserLine) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        self.remove_totp_in(&mut tx, user).await?;
        Ok(tx.commit().await?)
    }

    pub(super) async fn remove_totp_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        user: &UserLine,
    ) -> Result<(), AdminStoreError> {
        let update = sqlx::query("UPDATE users SET totp_secret = NULL, totp_pending = NULL WHERE key = $1");
        update.bind(user.key).execute(&mut **tx).await?;
        delete_codes(tx, user).await?;
        record_ended_codes(tx, user).await?;
        self.audit_user_in(tx, user, "user.totp-off", "").await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first SHA-1 vector of RFC 6238, appendix B, cut to six digits.
    #[test]
    fn totp_code_is_valid_for_its_time_step_and_the_adjacent_ones() {
        let step = |code, seconds: u64| {
            matching_step(b"12345678901234567890".to_vec(), code, Millis(seconds * 1000))
        };

        assert_eq!([0, 59, 89, 90].map(|seconds| step("287082", seconds)), [Some(1), Some(1), Some(1), None]);
        assert_eq!([step("287 082", 59), step("287083", 59), step("", 59)], [Some(1), None, None]);
        assert_eq!(matching_step(Vec::new(), "328482", Millis(0)), None, "no secret accepts no code");
    }
}
