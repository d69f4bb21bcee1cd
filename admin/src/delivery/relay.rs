//! The mail relay, of which a Web Admin has one. Only admins of all customers see or change it.

use std::net::IpAddr;

use lettre::message::Mailbox;
use quire_web::outgoing::mail::RelaySecurity;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::delivery::webhook_url;
use crate::jobs::encrypt_to_server;
use crate::model::ActionError;
use crate::model::choice::{parse_choice, word_of};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// The associated data that binds the encrypted password to its purpose.
pub(super) const PASSWORD_CONTEXT: &str = "mail relay password";
const MAX_FIELD_BYTES: usize = 254;

/// The mail relay, without its password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub struct RelayLine {
    pub host: String,
    pub port: u16,
    pub security: RelaySecurity,
    /// The sender of all mail.
    pub from: String,
    /// The login name, if the relay needs a login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oauth: Option<RelayOAuth>,
    /// The password or the client secret, encrypted.
    #[serde(skip)]
    pub(super) password: Option<Vec<u8>>,
}

/// A login by OAuth (XOAUTH2), with a token from the client credentials grant.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RelayOAuth {
    /// The token endpoint. The ID or domain of a Microsoft 365 tenant stands for that tenant's endpoint.
    pub token_url: String,
    pub client_id: String,
    /// By default that of Microsoft 365.
    pub scope: Option<String>,
}

impl RelayOAuth {
    fn checked(&self) -> Result<RelayOAuth, ActionError> {
        let typed = self.token_url.trim();
        let is_tenant =
            !typed.is_empty() && typed.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-'));
        let url = if is_tenant {
            &format!("https://login.microsoftonline.com/{typed}/oauth2/v2.0/token")
        } else {
            typed
        };
        let url = webhook_url::checked(url, true).ok().filter(|url| url.password().is_none());
        let url = url.ok_or_else(|| {
            let why = "enter a Microsoft 365 tenant ID, or a token URL that begins with https://";
            ActionError::invalid_field("token_url", why)
        })?;

        let client_id = self.client_id.trim();
        let scope = self.scope.as_deref().unwrap_or_default().trim();
        let is_line = |text: &str| text.len() <= MAX_FIELD_BYTES && !text.contains(char::is_control);
        if client_id.is_empty() || !is_line(client_id) || !is_line(scope) {
            let field = if is_line(scope) { "client_id" } else { "scope" };
            let why = "enter the client ID; it and the scope are each one line of at most 254 characters";
            return Err(ActionError::invalid_field(field, why));
        }

        let scope = (!scope.is_empty()).then(|| scope.to_owned());
        Ok(RelayOAuth { token_url: url.into(), client_id: client_id.to_owned(), scope })
    }
}

/// Whether mail can be sent.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct RelayStatus {
    pub configured: bool,
    /// Only for an admin of all customers.
    pub relay: Option<RelayLine>,
}

/// A mail relay as an admin enters it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RelayChange {
    pub host: String,
    /// By default 587 with `starttls`, 465 with `tls` and 25 with `none`.
    pub port: Option<u16>,
    #[serde(default)]
    pub security: RelaySecurity,
    pub from: String,
    pub user: Option<String>,
    /// May be left out while host, port, security and user stay the same.
    pub password: Option<String>,
    /// Logs in by OAuth instead of a password. `user` is then the mailbox, by default the sender.
    pub oauth: Option<RelayOAuth>,
    /// For `oauth`. It is never returned, and may be left out while only `from` changes.
    pub client_secret: Option<String>,
}

/// Checks a mail address, which may have a display name.
pub fn checked_mailbox(text: &str) -> Result<Mailbox, ActionError> {
    let text = text.trim();
    let invalid = || {
        ActionError::invalid_field("email", format!("`{text}` is not a mail address: write name@example.com"))
    };
    if text.len() > MAX_FIELD_BYTES || text.contains(char::is_control) {
        return Err(invalid());
    }

    text.parse::<Mailbox>().map_err(|_| invalid())
}

impl RelayChange {
    fn checked(&self) -> Result<RelayLine, ActionError> {
        let host = self.host.trim().trim_matches(['[', ']']).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
        if !(1..=MAX_FIELD_BYTES).contains(&host.len()) || !(is_name || address.is_some()) {
            let why = "the server is a host name or an address without a port, such as smtp.example.com";
            return Err(ActionError::invalid_field("host", why));
        }

        let port = match (self.port, self.security) {
            (Some(0), _) => {
                return Err(ActionError::invalid_field("port", "the port is a number from 1 to 65535"));
            }
            (Some(port), _) => port,
            (None, RelaySecurity::Starttls) => 587,
            (None, RelaySecurity::Tls) => 465,
            (None, RelaySecurity::None) => 25,
        };

        let user = self.user.as_deref().map(str::trim).filter(|user| !user.is_empty());
        let oauth = self.oauth.as_ref().map(RelayOAuth::checked).transpose()?;
        let sender = checked_mailbox(&self.from).map_err(|error| error.in_field("from"))?.email.to_string();
        // With OAuth, the user name defaults to the sender.
        let user = user.or(oauth.is_some().then_some(sender.as_str()));
        if user.is_some_and(|user| user.len() > MAX_FIELD_BYTES || user.contains(char::is_control)) {
            let why = "the user name is one line of at most 254 characters";
            return Err(ActionError::invalid_field("user", why));
        }

        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        if user.is_some() && self.security == RelaySecurity::None && !is_local {
            let why = "a password is never sent unencrypted: choose STARTTLS or TLS, or remove the user name";
            return Err(ActionError::invalid_field("security", why));
        }

        Ok(RelayLine {
            host,
            port,
            security: self.security,
            from: self.from.trim().to_owned(),
            user: user.map(str::to_owned),
            oauth,
            password: None,
        })
    }

    /// The password or the client secret, if one was entered.
    fn secret(&self) -> Result<Option<&str>, ActionError> {
        let password = self.password.as_deref().filter(|text| !text.is_empty());
        let client_secret = self.client_secret.as_deref().filter(|text| !text.is_empty());

        match (&self.oauth, password, client_secret) {
            (None, secret, None) => Ok(secret),
            (Some(_), None, secret) => Ok(secret.map(str::trim).filter(|secret| !secret.is_empty())),
            _ => Err(ActionError::invalid("enter either a password, or a client ID with its client secret")),
        }
    }
}

pub(super) async fn stored_relay(store: &AdminStore) -> Result<Option<RelayLine>, AdminStoreError> {
    type Row = (String, i64, String, String, Option<String>, Option<Vec<u8>>, Option<String>);
    let query = sqlx::query_as("SELECT host, port, security, sender, login, password, oauth FROM mail_relay");
    let row: Option<Row> = query.fetch_optional(&store.read).await?;
    let Some((host, port, security, from, user, password, oauth)) = row else { return Ok(None) };

    Ok(Some(RelayLine {
        host,
        port: u16::try_from(port).unwrap_or_default(),
        security: parse_choice("security", &security).ok().flatten().unwrap_or_default(),
        from,
        user,
        oauth: oauth.map(|json| serde_json::from_str(&json).unwrap_or_default()),
        password,
    }))
}

pub async fn mail_relay(store: &AdminStore) -> Result<RelayStatus, AdminStoreError> {
    let relay = stored_relay(store).await?;
    Ok(RelayStatus { configured: relay.is_some(), relay: relay.filter(|_| store.is_unrestricted()) })
}

/// Returns the stored password or client secret, if `new` has the same server and login. Otherwise an admin could learn
/// the stored password by having it sent to another server.
async fn kept_password(store: &AdminStore, new: &RelayLine) -> Result<Vec<u8>, ActionError> {
    let has_same_login = |old: &RelayLine| {
        old.host == new.host
            && old.port == new.port
            && old.security == new.security
            && old.user == new.user
            && old.oauth == new.oauth
    };
    let kept = stored_relay(store).await?.filter(has_same_login);

    let field = if new.oauth.is_some() { "client_secret" } else { "password" };
    let reason = match new.oauth {
        Some(_) => {
            "enter the client secret: a stored one is kept only for the same server, user and application"
        }
        None => {
            "enter the password: a stored one is kept only for the same server, port, encryption and user"
        }
    };
    kept.and_then(|old| old.password).ok_or_else(|| ActionError::invalid_field(field, reason))
}

/// Replaces the relay. Mail that waits after a failure is tried at once.
pub async fn set_mail_relay(store: &AdminStore, change: &RelayChange) -> Result<(), ActionError> {
    store.require_all_customers("set the mail relay")?;
    let line = change.checked()?;
    let password = match (&line.user, change.secret()?) {
        (None, None) => None,
        (None, Some(_)) => return Err(ActionError::invalid_field("user", "a password needs a user name")),
        (Some(_), Some(password)) => Some(encrypt_to_server(store, PASSWORD_CONTEXT, password).await?),
        (Some(_), None) => Some(kept_password(store, &line).await?),
    };

    let mut tx = store.begin().await?;
    sqlx::query(
        "INSERT INTO mail_relay (one, host, port, security, sender, login, password, oauth)
         VALUES (1, $1, $2, $3, $4, $5, $6, $7)
         ON CONFLICT (one) DO UPDATE SET host = excluded.host, port = excluded.port, security = excluded.security,
             sender = excluded.sender, login = excluded.login, password = excluded.password, oauth = excluded.oauth",
    )
    .bind(&line.host)
    .bind(i64::from(line.port))
    .bind(word_of(&line.security))
    .bind(&line.from)
    .bind(line.user.clone())
    .bind(password)
    .bind(line.oauth.as_ref().map(|oauth| serde_json::json!(oauth).to_string()))
    .execute(&mut *tx)
    .await?;

    let resume =
        sqlx::query("UPDATE destinations SET not_before_ms = 0 WHERE kind = 'mail' AND failures > 0");
    resume.execute(&mut *tx).await?;

    let login =
        line.oauth.as_ref().map(|oauth| format!(", OAuth client {}", oauth.client_id)).unwrap_or_default();
    let detail = &format!("port {}, {}, from {}{login}", line.port, word_of(&line.security), line.from);
    let event = AuditEvent { action: "relay.set", target: &line.host, detail, concerns: &CustomerScope::All };
    store.audit_in(&mut tx, event).await?;
    Ok(tx.commit().await?)
}

pub async fn remove_mail_relay(store: &AdminStore) -> Result<(), ActionError> {
    store.require_all_customers("remove the mail relay")?;

    let mut tx = store.begin().await?;
    let delete = sqlx::query_scalar::<_, String>("DELETE FROM mail_relay RETURNING host");
    if let Some(target) = &delete.fetch_optional(&mut *tx).await? {
        let event = AuditEvent { action: "relay.remove", target, detail: "", concerns: &CustomerScope::All };
        store.audit_in(&mut tx, event).await?;
    }
    Ok(tx.commit().await?)
}
