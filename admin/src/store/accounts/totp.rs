//! Time-based one-time passwords (RFC 6238): SHA-1, six digits, 30 seconds, one step of tolerance.
//!
//! Invariant: a code is accepted once. The step of the last accepted code is stored, and only later steps pass.

use quire_proto::id::Millis;
use totp_rs::Builder;

use crate::database::{AdminStoreError, int};
use crate::model::ActionError;
use crate::model::href::percent_encode;
use crate::store::AdminStore;
use crate::store::accounts::users::UserLine;

/// What an authenticator app needs.
pub(crate) struct TotpEnrollment {
    /// In Base32, for typing.
    pub(crate) key: String,
    /// For the QR code.
    pub(crate) url: String,
}

/// The time step at which `code` is valid, if it is now.
fn matching_step(secret: Vec<u8>, code: &str, now: Millis) -> Option<u64> {
    let digits: String = code.split_whitespace().collect();
    Builder::new().with_secret(secret).build().ok()?.check(&digits, now.0 / 1000)
}

impl AdminStore {
    /// The user's active and pending secret.
    async fn totp_secrets(&self, user: &UserLine) -> Result<(Option<Vec<u8>>, Option<Vec<u8>>), sqlx::Error> {
        let secrets = sqlx::query_as("SELECT totp_secret, totp_pending FROM users WHERE key = $1");
        secrets.bind(user.key).fetch_one(&self.read).await
    }

    /// Draws a new secret. It is not required at login until [`Self::confirm_totp`].
    pub(crate) async fn begin_totp(&self, user: &UserLine) -> Result<(), AdminStoreError> {
        let mut secret = vec![0; 20];
        getrandom::fill(&mut secret).map_err(AdminStoreError::Random)?;
        let update = sqlx::query("UPDATE users SET totp_pending = $1 WHERE key = $2");
        self.execute(update.bind(secret).bind(user.key)).await?;
        Ok(())
    }

    /// The secret that waits for its confirmation.
    pub(crate) async fn pending_totp(
        &self,
        user: &UserLine,
    ) -> Result<Option<TotpEnrollment>, AdminStoreError> {
        Ok(self.totp_secrets(user).await?.1.map(|secret| {
            let key = data_encoding::BASE32_NOPAD.encode(&secret);
            let url =
                format!("otpauth://totp/Quire:{}?secret={key}&issuer=Quire", percent_encode(&user.email));
            TotpEnrollment { key, url }
        }))
    }

    /// Activates the pending secret if `code` shows that the user's app has it.
    pub(crate) async fn confirm_totp(
        &self,
        user: &UserLine,
        code: &str,
        now: Millis,
    ) -> Result<(), ActionError> {
        let wrong = "this code is not right: enter the current one, and check the clock of your phone";
        let secret = self.totp_secrets(user).await?.1.unwrap_or_default();
        let step =
            matching_step(secret.clone(), code, now).ok_or_else(|| ActionError::Invalid(wrong.to_owned()))?;
        let mut tx = self.begin().await?;
        let update = "UPDATE users SET totp_secret = $1, totp_pending = NULL, totp_step = $2 WHERE key = $3";
        sqlx::query(update).bind(secret).bind(int(step)?).bind(user.key).execute(&mut *tx).await?;
        self.audit_user_in(&mut tx, user, "user.totp-on", "").await?;
        Ok(tx.commit().await?)
    }

    /// Whether `code` is valid now and was not used before.
    pub(crate) async fn accept_totp(
        &self,
        user: &UserLine,
        code: &str,
        now: Millis,
    ) -> Result<bool, AdminStoreError> {
        let secret = self.totp_secrets(user).await?.0;
        let Some(step) = secret.and_then(|secret| matching_step(secret, code, now)) else { return Ok(false) };
        let update = sqlx::query("UPDATE users SET totp_step = $1 WHERE key = $2 AND totp_step < $1");
        Ok(self.execute(update.bind(int(step)?).bind(user.key)).await?.rows_affected() == 1)
    }

    /// Lets a user log in with the password alone.
    pub(crate) async fn remove_totp(&self, user: &UserLine) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        let update = sqlx::query("UPDATE users SET totp_secret = NULL, totp_pending = NULL WHERE key = $1");
        update.bind(user.key).execute(&mut *tx).await?;
        self.audit_user_in(&mut tx, user, "user.totp-off", "").await?;
        Ok(tx.commit().await?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first SHA-1 vector of RFC 6238, appendix B, cut to six digits.
    #[test]
    fn a_code_is_valid_for_its_step_and_the_adjacent_ones() {
        let step = |code, seconds: u64| {
            matching_step(b"12345678901234567890".to_vec(), code, Millis(seconds * 1000))
        };
        assert_eq!([0, 59, 89, 90].map(|seconds| step("287082", seconds)), [Some(1), Some(1), Some(1), None]);
        assert_eq!([step("287 082", 59), step("287083", 59), step("", 59)], [Some(1), None, None]);
        assert_eq!(matching_step(Vec::new(), "328482", Millis(0)), None, "no secret accepts no code");
    }
}
