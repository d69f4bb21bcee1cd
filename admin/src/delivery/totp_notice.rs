//! The mail that tells a user that an admin has turned off their two-step login.

use crate::clock;
use crate::delivery::{has_relay, mail_now};
use crate::model::ActionError;
use crate::store::AdminStore;
use crate::store::accounts::users::UserLine;

/// The result of trying to mail the notice.
pub enum TotpNotice {
    /// Two-step login was not on.
    NotNeeded,
    Mailed,
    /// Holds the reason.
    NotMailed(String),
}

/// Turns off another user's two-step login, and tries to tell them. It stays off if the mail fails.
pub async fn turn_off_totp(store: &AdminStore, user: &UserLine) -> Result<TotpNotice, ActionError> {
    store.remove_totp(user).await?;
    if !user.totp {
        return Ok(TotpNotice::NotNeeded);
    }
    if !has_relay(store).await? {
        return Ok(TotpNotice::NotMailed("no mail relay is set".to_owned()));
    }

    let company = store.dealer().await?.company.map(|name| format!(" at {name}")).unwrap_or_default();
    // It does not name the admin: customers' users do not see the addresses of staff.
    let text = format!(
        "An admin has turned off two-step login for your account {} in Quire, the printer fleet console{company}, on {}.\n\n\
         A login no longer asks for a code, and your recovery codes no longer work. You can set it up again on your account page.\n\n\
         If you did not ask for this, tell your admin at once and change your password.\n",
        user.email,
        quire_web::exact(&clock::now().rfc3339())
    );

    let subject = "Two-step login was turned off for your Quire account";
    match mail_now(store, &user.email, subject, &text).await {
        Ok(()) => Ok(TotpNotice::Mailed),
        Err(error) => Ok(TotpNotice::NotMailed(error.into_step_failure())),
    }
}
