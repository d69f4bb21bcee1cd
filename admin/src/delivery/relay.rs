//! The mail relay, of which a Web Admin has one. Only admins of all customers see or change it.

use std::net::IpAddr;

use lettre::message::Mailbox;
use quire_web::outgoing::mail::RelaySecurity;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::jobs::encrypt_to_server;
use crate::model::ActionError;
use crate::model::choice::{parse_choice, word_of};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

/// What the encrypted password is bound to.
pub(super) const PASSWORD_CONTEXT: &str = "mail relay password";
const MAX_FIELD_BYTES: usize = 254;

/// The mail relay, without its password.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, ToSchema)]
pub(crate) struct RelayLine {
    pub(crate) host: String,
    pub(crate) port: u16,
    pub(crate) security: RelaySecurity,
    /// The sender of all mail.
    pub(crate) from: String,
    /// The login name, if the relay needs a login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    /// Encrypted.
    #[serde(skip)]
    pub(super) password: Option<Vec<u8>>,
}

/// Whether mail can be sent.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(crate) struct RelayStatus {
    pub(crate) configured: bool,
    /// Only for an admin of all customers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) relay: Option<RelayLine>,
}

/// A mail relay as an admin enters it.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct RelayChange {
    pub(crate) host: String,
    /// By default 587 with `starttls`, 465 with `tls` and 25 with `none`.
    pub(crate) port: Option<u16>,
    #[serde(default)]
    pub(crate) security: RelaySecurity,
    pub(crate) from: String,
    pub(crate) user: Option<String>,
    /// May be left out while host, port, security and user stay the same.
    pub(crate) password: Option<String>,
}

/// Checks a mail address, which may have a display name.
pub(super) fn checked_mailbox(text: &str) -> Result<Mailbox, ActionError> {
    let text = text.trim();
    let parsed =
        text.parse().ok().filter(|_| text.len() <= MAX_FIELD_BYTES && !text.contains(char::is_control));
    parsed.ok_or_else(|| {
        ActionError::Invalid(format!("`{text}` is not a mail address: write name@example.com"))
    })
}

impl RelayChange {
    fn checked(&self) -> Result<RelayLine, ActionError> {
        let invalid = |why: &str| Err(ActionError::Invalid(why.to_owned()));
        let host = self.host.trim().trim_matches(['[', ']']).to_ascii_lowercase();
        let address = host.parse::<IpAddr>().ok();
        let is_name = host.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_'));
        if !(1..=MAX_FIELD_BYTES).contains(&host.len()) || !(is_name || address.is_some()) {
            return invalid(
                "the server is a host name or an address without a port, such as smtp.example.com",
            );
        }
        let port = match (self.port, self.security) {
            (Some(0), _) => return invalid("the port is a number from 1 to 65535"),
            (Some(port), _) => port,
            (None, RelaySecurity::Starttls) => 587,
            (None, RelaySecurity::Tls) => 465,
            (None, RelaySecurity::None) => 25,
        };
        let user = self.user.as_deref().map(str::trim).filter(|user| !user.is_empty());
        if user.is_some_and(|user| user.len() > MAX_FIELD_BYTES || user.contains(char::is_control)) {
            return invalid("the user name is one line of at most 254 characters");
        }
        let is_local = host == "localhost" || address.is_some_and(|address| address.is_loopback());
        if user.is_some() && self.security == RelaySecurity::None && !is_local {
            return invalid(
                "a password is never sent unencrypted: choose STARTTLS or TLS, or remove the user name",
            );
        }
        checked_mailbox(&self.from)?;
        let (from, user) = (self.from.trim().to_owned(), user.map(str::to_owned));
        Ok(RelayLine { host, port, security: self.security, from, user, password: None })
    }
}

pub(super) async fn stored_relay(store: &AdminStore) -> Result<Option<RelayLine>, AdminStoreError> {
    type Row = (String, i64, String, String, Option<String>, Option<Vec<u8>>);
    let row = sqlx::query_as("SELECT host, port, security, sender, login, password FROM mail_relay");
    Ok(row.fetch_optional(&store.read).await?.map(|(host, port, security, from, user, password): Row| {
        let security = parse_choice("security", &security).ok().flatten().unwrap_or_default();
        RelayLine { host, port: u16::try_from(port).unwrap_or_default(), security, from, user, password }
    }))
}

pub(crate) async fn mail_relay(store: &AdminStore) -> Result<RelayStatus, AdminStoreError> {
    let relay = stored_relay(store).await?;
    Ok(RelayStatus { configured: relay.is_some(), relay: relay.filter(|_| store.is_unrestricted()) })
}

/// Replaces the relay. Mail that waits after a failure is tried at once.
pub(crate) async fn set_mail_relay(store: &AdminStore, change: &RelayChange) -> Result<(), ActionError> {
    store.require_all_customers("set the mail relay")?;
    let line = change.checked()?;
    let password = match (&line.user, change.password.as_deref().filter(|password| !password.is_empty())) {
        (None, None) => None,
        (None, Some(_)) => return Err(ActionError::Invalid("a password needs a user name".to_owned())),
        (Some(_), Some(password)) => Some(encrypt_to_server(store, PASSWORD_CONTEXT, password).await?),
        // Otherwise an admin could learn the stored password by sending it to another server.
        (Some(_), None) => {
            let login =
                |relay: &RelayLine| (relay.host.clone(), relay.port, relay.security, relay.user.clone());
            let kept = stored_relay(store).await?.filter(|old| login(old) == login(&line));
            let why = "enter the password: a stored one is kept only for the same server, port, encryption and user";
            Some(kept.and_then(|old| old.password).ok_or_else(|| ActionError::Invalid(why.to_owned()))?)
        }
    };
    let mut tx = store.begin().await?;
    sqlx::query(
        "INSERT INTO mail_relay (one, host, port, security, sender, login, password) VALUES (1, $1, $2, $3, $4, $5, $6)
         ON CONFLICT (one) DO UPDATE SET host = excluded.host, port = excluded.port, security = excluded.security,
             sender = excluded.sender, login = excluded.login, password = excluded.password",
    )
    .bind(&line.host)
    .bind(i64::from(line.port))
    .bind(word_of(&line.security))
    .bind(&line.from)
    .bind(line.user.clone())
    .bind(password)
    .execute(&mut *tx)
    .await?;
    let resume =
        sqlx::query("UPDATE destinations SET not_before_ms = 0 WHERE kind = 'mail' AND failures > 0");
    resume.execute(&mut *tx).await?;
    let detail = &format!("port {}, {}, from {}", line.port, word_of(&line.security), line.from);
    let event = AuditEvent { action: "relay.set", target: &line.host, detail, concerns: &CustomerScope::All };
    store.audit_in(&mut tx, event).await?;
    Ok(tx.commit().await?)
}

pub(crate) async fn remove_mail_relay(store: &AdminStore) -> Result<(), ActionError> {
    store.require_all_customers("remove the mail relay")?;
    let mut tx = store.begin().await?;
    let delete = sqlx::query_scalar::<_, String>("DELETE FROM mail_relay RETURNING host");
    if let Some(target) = &delete.fetch_optional(&mut *tx).await? {
        let event = AuditEvent { action: "relay.remove", target, detail: "", concerns: &CustomerScope::All };
        store.audit_in(&mut tx, event).await?;
    }
    Ok(tx.commit().await?)
}
