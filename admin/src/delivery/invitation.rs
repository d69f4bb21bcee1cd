//! Invitation and reset links, which are mailed to their user if a relay is configured.

use serde::Serialize;
use utoipa::ToSchema;

use crate::clock;
use crate::delivery::{has_relay, mail_now};
use crate::model::{ActionError, UserState};
use crate::store::AdminStore;
use crate::store::accounts::users::UserLine;

/// A one-time link with which a user sets a password or connects a company account. It is returned only once.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub struct UserLink {
    pub email: String,
    pub link: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// Whether the mail relay accepted a mail with the link. If not, pass the link on.
    pub mailed: bool,
    /// Why it was not mailed although there is a relay.
    pub mail_error: Option<String>,
}

/// Creates a link for the user and tries to mail it. The link is valid even if the mail fails.
///
/// `console_url` is used only for the returned link. It may come from a request's headers, so the mail uses the
/// server's own URL.
pub async fn send_user_link(
    store: &AdminStore,
    user: &UserLine,
    console_url: &str,
) -> Result<UserLink, ActionError> {
    let created = store.create_password_link(user, clock::now()).await?;
    let link = format!("{console_url}{}", created.path);
    let expires_at = created.expires_at.rfc3339();

    let mut sent = None;
    if has_relay(store).await? {
        let link = format!("{}{}", store.console_url().await?, created.path);
        let company = store.dealer().await?.company.map(|name| format!(" at {name}")).unwrap_or_default();
        let (subject, reason) = match user.state {
            UserState::Invited => ("Your invitation to Quire", "You are invited to"),
            _ => ("Reset your Quire password", "An admin has made a reset link for your account in"),
        };
        let text = format!(
            "{reason} Quire, the printer fleet console{company}.\n\nOpen this link to set up your login as {}:\n\n{link}\n\n\
             It works once, until {}. If you did not expect this mail, tell your admin.\n",
            user.email,
            quire_web::exact(&expires_at)
        );
        sent = Some(mail_now(store, &user.email, subject, &text).await);
    }

    let mailed = matches!(sent, Some(Ok(())));
    let mail_error = sent.and_then(Result::err).map(ActionError::into_step_failure);
    Ok(UserLink { email: user.email.clone(), link, expires_at, mailed, mail_error })
}
