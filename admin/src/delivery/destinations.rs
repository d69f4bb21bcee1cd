//! Destinations: the mailboxes, webhooks and folders that receive the alerts, bills, meters or statements of some or all customers.
//!
//! A store handle sees a destination only if all the destination's customers are in the handle's scope.

use clap::ValueEnum;
use quire_proto::message::severity::AlertSeverity;
use quire_web::columns::Column;
use quire_web::outgoing::chat::WebhookPayload;
use serde::{Deserialize, Serialize};
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, fold_case, uint};
use crate::delivery::alert_choice::AlertChoice;
use crate::delivery::feed_settings::{FeedChange, FeedSettings, write_feed};
use crate::delivery::folder::checked_folder;
use crate::delivery::relay::checked_mailbox;
use crate::delivery::webhook_url;
use crate::export::layouts::{self, pick_by_id_or_name};
use crate::export::{CsvDelimiter, ExportFormat, ExportStyle};
use crate::jobs::encrypt_to_server;
use crate::model::choice::{parse_choice, word_of};
use crate::model::{ActionError, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::accounts::{GrantedCustomers, take_grant};
use crate::store::audit::AuditEvent;
use crate::store::customers::checked_name;
use crate::store::scope::CustomerScope;

/// A store handle that already sees this many destinations of one topic cannot add another.
const MAX_DESTINATIONS: usize = 1000;
const MAX_RECIPIENTS: usize = 20;
const DEFAULT_DIGEST_HOUR: u8 = 7;

pub const DESTINATION_COLUMNS: &[Column] = &[
    ("ID", "id"),
    ("NAME", "name"),
    ("KIND", "kind"),
    ("ADDRESS", "address"),
    ("SENDS", "sends"),
    ("DIGEST HOUR", "digest_hour"),
    ("ALL CUSTOMERS", "all_customers"),
    ("CUSTOMERS", "customers"),
    ("PENDING", "pending"),
    ("LAST SENT", "last_sent_at"),
    ("LAST ERROR", "last_error"),
    ("SEVERITY", "severity"),
    ("RULES", "rules"),
];

/// How a destination is reached.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DestinationKind {
    #[default]
    Mail,
    Webhook,
    Folder,
}

/// What a destination receives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum DeliveryTopic {
    /// Alerts that open or clear
    #[default]
    Alerts,
    /// A customer's usage as a file, when its period becomes final
    Bills,
    /// The lifetime meters of all machines in one file, on a schedule
    Meters,
    /// A mail for the customer under the dealer's name, when its period becomes final
    Statements,
}

/// A destination, without its URL and secret.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct DestinationLine {
    pub id: String,
    pub name: String,
    pub kind: DestinationKind,
    /// The recipients, the host of the webhook, or the folder.
    pub address: String,
    /// Of a webhook.
    pub payload: Option<WebhookPayload>,
    #[serde(flatten)]
    pub granted: GrantedCustomers,
    pub sends: DeliveryTopic,
    /// Whether alerts that clear are sent, too.
    pub cleared: bool,
    #[serde(flatten)]
    pub choice: AlertChoice,
    /// The hour of the daily digest in the server's time zone; left out if alerts are sent at once.
    pub digest_hour: Option<u8>,
    /// Of a bill.
    pub format: ExportFormat,
    /// The id of a bill's layout; left out for the standard columns.
    pub layout: Option<String>,
    /// Left out if the layout's delimiter is used.
    pub delimiter: Option<CsvDelimiter>,
    /// Of a meter feed.
    pub feed: Option<FeedSettings>,
    /// When the meter feed is due next, in RFC 3339.
    #[schema(format = DateTime)]
    pub next_feed_at: Option<String>,
    /// Messages in its queue.
    pub pending: u64,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub last_sent_at: Option<String>,
    /// Why the last attempt failed, or which addresses the relay refused; left out if all got the message.
    pub last_error: Option<String>,
    #[serde(skip)]
    pub(super) webhook: EncryptedWebhook,
    /// Failed attempts since the last success.
    #[serde(skip)]
    pub(super) failures: i64,
    /// Whether a user of only some customers saved it last. Its mail then has a quota.
    #[serde(skip)]
    pub(super) by_limited_user: bool,
}

/// The URL and the signing secret of a webhook as they are stored.
#[derive(Clone, Debug, Default)]
pub(super) struct EncryptedWebhook {
    pub(super) url: Option<Vec<u8>>,
    pub(super) secret: Option<Vec<u8>>,
    /// Whether an admin of all customers entered the URL.
    pub(super) allow_internal: bool,
}

impl DestinationLine {
    /// The defaults of a new destination.
    pub fn empty(sends: DeliveryTopic) -> Self {
        let choice = AlertChoice { grouped: true, ..AlertChoice::default() };
        DestinationLine { sends, cleared: true, choice, ..DestinationLine::default() }
    }

    /// Whether `last_error` is about single addresses, while the others get their mail.
    pub fn works_in_part(&self) -> bool {
        self.last_error.is_some() && self.failures == 0
    }

    /// Describes what the destination receives and when.
    pub fn summary(&self) -> String {
        match (self.sends, self.digest_hour) {
            (DeliveryTopic::Meters, _) => self.feed.clone().unwrap_or_default().summary(),
            (DeliveryTopic::Statements, _) => "Statements of final periods".to_owned(),
            (DeliveryTopic::Bills, _) => format!("Final bills as {}", word_of(&self.format)),
            (DeliveryTopic::Alerts, None) => format!("{} at once", self.choice.summary()),
            (DeliveryTopic::Alerts, Some(hour)) => format!("{} daily at {hour:02}:00", self.choice.summary()),
        }
    }

    /// The format and layout of the files that the destination receives.
    pub(super) async fn style(&self, store: &AdminStore) -> Result<ExportStyle, ActionError> {
        let style = layouts::export_style(store, self.format, self.layout.as_deref(), self.delimiter).await?;
        Ok(ExportStyle { byte_order_mark: self.kind == DestinationKind::Mail, ..style })
    }

    /// The associated data that binds the encrypted value of `field` to this destination.
    pub(super) fn encryption_context(&self, field: &str) -> String {
        format!("destination {} {field}", self.id)
    }
}

/// A new destination, or the changes of one. What is left out stays as it is.
#[derive(Default, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DestinationChange {
    pub name: Option<String>,
    /// Recipients. A new destination needs these, `url` or `folder`.
    pub mail: Option<Vec<String>>,
    /// The webhook's URL. It is never returned.
    pub url: Option<String>,
    /// The webhook's signing secret, of at least 16 characters. It is never returned.
    pub secret: Option<String>,
    /// What the webhook expects; by default its URL tells. `slack` and `teams` take only alerts, and need no secret.
    pub payload: Option<WebhookPayload>,
    /// For meters: the name of a folder in the server's feed directory. It needs an admin of all customers.
    pub folder: Option<String>,
    #[serde(default)]
    pub feed: FeedChange,
    /// Customer names. A new destination needs either these or `all_customers`.
    pub customers: Option<Vec<String>>,
    pub all_customers: Option<bool>,
    /// `alerts` by default. It cannot be changed later.
    pub sends: Option<DeliveryTopic>,
    /// Whether alerts that clear are sent, too; true by default.
    pub cleared: Option<bool>,
    /// The least severity that it gets: `critical`, `warning` or `info`. An empty text removes it.
    pub severity: Option<String>,
    /// The names of rules that it gets at any severity. Without these and `severity`, it gets all alerts.
    pub rules: Option<Vec<String>>,
    /// Whether a webhook gets many alerts in one request; true by default.
    pub grouped: Option<bool>,
    /// True for one message a day, false for messages at once.
    pub digest: Option<bool>,
    /// The hour of the digest, from 0 to 23; 7 by default. It implies `digest`.
    pub digest_hour: Option<u8>,
    pub format: Option<ExportFormat>,
    /// The id or name of a layout, or an empty text for the standard columns. It resets `delimiter`.
    pub layout: Option<String>,
    pub delimiter: Option<CsvDelimiter>,
}

#[derive(sqlx::FromRow)]
struct DestinationRow {
    id: String,
    name: String,
    kind: String,
    address: String,
    url: Option<Vec<u8>>,
    secret: Option<Vec<u8>>,
    allow_internal: i64,
    payload: Option<String>,
    all_customers: i64,
    sends: String,
    send_cleared: i64,
    severity: Option<i64>,
    rules: String,
    grouped: i64,
    digest_hour: Option<i64>,
    format: String,
    layout: Option<String>,
    delimiter: Option<String>,
    failures: i64,
    last_error: Option<String>,
    last_sent_ms: Option<i64>,
    pending: i64,
    feed: Option<String>,
    feed_after_ms: Option<i64>,
    by_limited_user: i64,
}

impl DestinationRow {
    fn feed(&self) -> Option<FeedSettings> {
        serde_json::from_str(self.feed.as_deref()?).ok()
    }

    fn into_line(self, granted: GrantedCustomers, store: &AdminStore) -> DestinationLine {
        let feed = self.feed();
        let next_feed_ms = feed.as_ref().and_then(|feed| feed.next_ms(self.feed_after_ms?, &store.zone()));

        DestinationLine {
            feed,
            next_feed_at: next_feed_ms.map(format_time),
            granted,
            id: self.id,
            name: self.name,
            kind: stored_choice(&self.kind).unwrap_or_default(),
            address: self.address,
            payload: self.payload.as_deref().and_then(stored_choice),
            sends: stored_choice(&self.sends).unwrap_or_default(),
            cleared: self.send_cleared != 0,
            choice: AlertChoice {
                severity: self.severity.and_then(AlertSeverity::from_number),
                rules: self.rules.lines().map(str::to_owned).collect(),
                grouped: self.grouped != 0,
            },
            digest_hour: self.digest_hour.and_then(|hour| u8::try_from(hour).ok()),
            format: stored_choice(&self.format).unwrap_or_default(),
            layout: self.layout,
            delimiter: self.delimiter.as_deref().and_then(stored_choice),
            pending: uint(self.pending),
            last_sent_at: self.last_sent_ms.map(format_time),
            last_error: self.last_error,
            webhook: EncryptedWebhook {
                url: self.url,
                secret: self.secret,
                allow_internal: self.allow_internal != 0,
            },
            failures: self.failures,
            by_limited_user: self.by_limited_user != 0,
        }
    }
}

fn stored_choice<T: ValueEnum>(word: &str) -> Option<T> {
    parse_choice("", word).ok().flatten()
}

/// Validates recipients and joins them for the `address` column. One text may name several.
fn checked_recipients(texts: &[String]) -> Result<String, ActionError> {
    let parts =
        texts.iter().flat_map(|text| text.split([',', ';', '\n'])).filter(|part| !part.trim().is_empty());
    let addresses = parts
        .map(|part| Ok(checked_mailbox(part).map_err(|error| error.in_field("mail"))?.email.to_string()));
    let addresses = addresses.collect::<Result<Vec<String>, ActionError>>()?;

    if !(1..=MAX_RECIPIENTS).contains(&addresses.len()) {
        let why = format!("enter 1 to {MAX_RECIPIENTS} mail addresses");
        return Err(ActionError::invalid_field("mail", why));
    }

    Ok(addresses.join(", "))
}

/// Lists the destinations in scope, sorted by name. With `id`, returns only that one.
pub async fn destinations(
    store: &AdminStore,
    id: Option<&str>,
) -> Result<Vec<DestinationLine>, AdminStoreError> {
    let rows: Vec<DestinationRow> = sqlx::query_as(store.scoped(
        "SELECT d.id, d.name, d.kind, d.address, d.url, d.secret, d.allow_internal, d.all_customers, d.sends,
                d.send_cleared, d.digest_hour, d.format, d.layout, d.delimiter, d.failures, d.last_error,
                d.last_sent_ms, d.payload, d.feed, d.feed_after_ms, d.by_limited_user, d.severity, d.rules, d.grouped,
                (SELECT count(*) FROM deliveries q WHERE q.destination = d.id AND q.state = 'pending') AS pending
         FROM destinations d WHERE $1 IS NULL OR d.id = $1",
    ))
    .bind(id)
    .fetch_all(&store.read)
    .await?;
    let mut grants = store.grants("destination_customers", id).await?;

    let to_line = |row: DestinationRow| {
        let granted = take_grant(&mut grants, &row.id, row.all_customers);
        row.into_line(granted, store)
    };
    let mut lines: Vec<DestinationLine> = rows.into_iter().map(to_line).collect();
    lines.sort_by_cached_key(|line| (fold_case(&line.name), line.id.clone()));
    Ok(lines)
}

/// Finds a destination in scope by its id or name.
pub async fn destination(store: &AdminStore, wanted: &str) -> Result<DestinationLine, ActionError> {
    pick_by_id_or_name(destinations(store, None).await?, "destination", wanted, |line| (&line.id, &line.name))
}

/// Adds a destination, or changes the one with the id or name `existing`. Its waiting messages are tried at once.
pub async fn save_destination(
    store: &AdminStore,
    existing: Option<&str>,
    change: &DestinationChange,
) -> Result<DestinationLine, ActionError> {
    let mut line = match existing {
        Some(wanted) => destination(store, wanted).await?,
        None => new_destination(change)?,
    };
    let is_new = existing.is_none();
    let scope_before = line.granted.scope();
    let hour_before = line.digest_hour;

    line.by_limited_user = !store.is_unrestricted();
    apply_customers(store, &mut line, change).await?;
    line.name = checked_name("destination", change.name.as_ref().unwrap_or(&line.name))?;
    apply_address(store, &mut line, change).await?;
    apply_content(store, &mut line, change).await?;
    check_limit_and_name(store, &line, is_new).await?;

    let mut tx = store.begin().await?;
    write_destination(&mut tx, &line).await?;
    if let Some(feed) = &line.feed {
        write_feed(&mut tx, &line.id, feed).await?;
    }
    if line.digest_hour != hour_before {
        let reschedule = sqlx::query(
            "UPDATE deliveries SET due_ms = NULL WHERE destination = $1 AND state = 'pending' AND kind <> 'test'",
        );
        reschedule.bind(&line.id).execute(&mut *tx).await?;
    }

    let mut detail = format!("{} to {}, for {}", line.summary(), line.address, line.granted);
    if !is_new && change.url.is_some() {
        detail.push_str("; new URL");
    }
    if !is_new && change.secret.is_some() {
        detail.push_str("; new secret");
    }
    let action = if is_new { "destination.add" } else { "destination.change" };
    let concerns = &scope_before.union(&line.granted.scope());
    store.audit_in(&mut tx, AuditEvent { action, target: &line.name, detail: &detail, concerns }).await?;
    tx.commit().await?;
    Ok(line)
}

/// Creates a destination with a random id, and the kind and topic that `change` implies.
fn new_destination(change: &DestinationChange) -> Result<DestinationLine, AdminStoreError> {
    let id = secret::random_word(12).map_err(AdminStoreError::Random)?;
    let kind = if change.url.is_some() {
        DestinationKind::Webhook
    } else if change.folder.is_some() {
        DestinationKind::Folder
    } else {
        DestinationKind::Mail
    };
    Ok(DestinationLine { id, kind, ..DestinationLine::empty(change.sends.unwrap_or_default()) })
}

/// Rejects a new destination beyond `MAX_DESTINATIONS`, and a name that a destination of the same customers has.
async fn check_limit_and_name(
    store: &AdminStore,
    line: &DestinationLine,
    is_new: bool,
) -> Result<(), ActionError> {
    let mut others = destinations(store, None).await?;
    others.retain(|other| other.id != line.id);

    if is_new && others.iter().filter(|other| other.sends == line.sends).count() >= MAX_DESTINATIONS {
        return Err(ActionError::conflict(format!(
            "there are {MAX_DESTINATIONS} destinations: remove one first"
        )));
    }

    let is_duplicate = |other: &DestinationLine| {
        other.granted.scope() == line.granted.scope() && fold_case(&other.name) == fold_case(&line.name)
    };
    if others.iter().any(is_duplicate) {
        let reason = format!("a destination named `{}` exists already: choose another name", line.name);
        return Err(ActionError::conflict(reason).in_field("name"));
    }
    Ok(())
}

async fn apply_customers(
    store: &AdminStore,
    line: &mut DestinationLine,
    change: &DestinationChange,
) -> Result<(), ActionError> {
    let named = change.customers.as_deref().filter(|names| !names.is_empty());
    // `None` stands for all customers.
    let names = match (change.all_customers, named) {
        (Some(true), Some(_)) => {
            return Err(ActionError::invalid("choose either all customers or single ones"));
        }
        (Some(true), None) => None,
        (_, Some(names)) => Some(names),
        (None, None) if line.granted.all_customers => return Ok(()),
        (None, None) if change.customers.is_none() => Some(line.granted.customers.as_slice()),
        (_, None) => Some([].as_slice()),
    };

    line.granted = store.resolve_customers(names, "add a destination for all customers").await?;
    Ok(())
}

async fn apply_address(
    store: &AdminStore,
    line: &mut DestinationLine,
    change: &DestinationChange,
) -> Result<(), ActionError> {
    let has_webhook_fields = change.url.is_some() || change.secret.is_some() || change.payload.is_some();

    if line.kind == DestinationKind::Folder || change.folder.is_some() {
        store.require_all_customers("send files into a folder of the server")?;
        if line.kind != DestinationKind::Folder || has_webhook_fields || change.mail.is_some() {
            let why = "a destination has mail addresses, a URL or a folder, and only one of them";
            return Err(ActionError::invalid_field("kind", why));
        }
        line.address = checked_folder(change.folder.as_ref().unwrap_or(&line.address))?;
        return Ok(());
    }

    let is_mail = line.kind == DestinationKind::Mail;
    let has_fields_of_other_kind = if is_mail { has_webhook_fields } else { change.mail.is_some() };
    if has_fields_of_other_kind {
        let why = "a destination has either mail addresses, or a URL and a secret";
        return Err(ActionError::invalid_field("kind", why));
    }

    if is_mail {
        line.address =
            checked_recipients(change.mail.as_deref().unwrap_or(std::slice::from_ref(&line.address)))?;
        return Ok(());
    }
    apply_webhook(store, line, change).await
}

async fn apply_webhook(
    store: &AdminStore,
    line: &mut DestinationLine,
    change: &DestinationChange,
) -> Result<(), ActionError> {
    if let Some(url) = &change.url {
        let url = webhook_url::checked(url, store.is_unrestricted())?;
        if url.host_str() != Some(&line.address) && line.sends == DeliveryTopic::Alerts {
            line.payload = Some(WebhookPayload::of_url(url.as_str()));
        }
        line.address = url.host_str().unwrap_or_default().to_owned();
        line.webhook.url =
            Some(encrypt_to_server(store, &line.encryption_context("url"), url.as_str()).await?);
        line.webhook.allow_internal = store.is_unrestricted();
    }

    let payload = change.payload.or(line.payload).unwrap_or_default();
    line.payload = Some(payload);
    let is_chat = payload != WebhookPayload::Json;
    if is_chat && line.sends != DeliveryTopic::Alerts {
        let why = "the webhooks of Slack and Teams take no files: send them alerts, or choose mail";
        return Err(ActionError::invalid_field("payload", why));
    }

    let lacks_secret = line.webhook.secret.is_none() && !is_chat;
    if change.secret.is_some() || lacks_secret {
        let secret = change.secret.as_deref().unwrap_or_default().trim();
        webhook_url::signing_key(secret).map_err(|error| error.in_field("secret"))?;
        line.webhook.secret =
            Some(encrypt_to_server(store, &line.encryption_context("secret"), secret).await?);
    }
    Ok(())
}

async fn apply_content(
    store: &AdminStore,
    line: &mut DestinationLine,
    change: &DestinationChange,
) -> Result<(), ActionError> {
    if change.sends.is_some_and(|sends| sends != line.sends) {
        return Err(ActionError::invalid(
            "what a destination receives cannot be changed: add another destination",
        ));
    }

    line.cleared = change.cleared.unwrap_or(line.cleared);
    line.choice.apply(store, change).await?;
    line.digest_hour = match (change.digest, change.digest_hour) {
        (_, Some(24..)) => {
            let why = "the hour of the digest is a number from 0 to 23";
            return Err(ActionError::invalid_field("digest_hour", why));
        }
        (Some(false), Some(_)) => {
            return Err(ActionError::invalid("choose either messages at once or an hour for the digest"));
        }
        (_, Some(hour)) => Some(hour),
        (Some(true), None) => line.digest_hour.or(Some(DEFAULT_DIGEST_HOUR)),
        (Some(false), None) => None,
        (None, None) => line.digest_hour,
    };

    let has_file_options = change.format.is_some() || change.layout.is_some() || change.delimiter.is_some();
    match line.sends {
        DeliveryTopic::Alerts if has_file_options => {
            return Err(ActionError::invalid(
                "format, layout and delimiter are for bills, meters and statements",
            ));
        }
        sends if sends != DeliveryTopic::Alerts && line.digest_hour.is_some() => {
            return Err(ActionError::invalid("a digest is for alerts only: leave out its hour"));
        }
        sends
            if sends != DeliveryTopic::Alerts
                && (line.choice.severity.is_some() || !line.choice.rules.is_empty()) =>
        {
            return Err(ActionError::invalid("a severity and rules are for alerts only: leave them out"));
        }
        DeliveryTopic::Meters => line.feed = Some(line.feed.take().unwrap_or_default().with(&change.feed)?),
        _ if line.kind == DestinationKind::Folder => {
            return Err(ActionError::invalid_field("sends", "a folder receives only meters"));
        }
        _ if change.feed != FeedChange::default() => {
            return Err(ActionError::invalid("a schedule and an age limit are for meters"));
        }
        DeliveryTopic::Statements if line.kind != DestinationKind::Mail => {
            return Err(ActionError::invalid_field("kind", "statements are sent by mail"));
        }
        DeliveryTopic::Statements if line.granted.all_customers => {
            return Err(ActionError::invalid("choose the customer whose statements these addresses get"));
        }
        DeliveryTopic::Alerts | DeliveryTopic::Bills | DeliveryTopic::Statements => {}
    }

    apply_file_options(store, line, change).await
}

/// Applies the format, the delimiter and the layout.
async fn apply_file_options(
    store: &AdminStore,
    line: &mut DestinationLine,
    change: &DestinationChange,
) -> Result<(), ActionError> {
    line.format = change.format.unwrap_or(line.format);
    // Choosing a layout resets the delimiter.
    if change.delimiter.is_some() || change.layout.is_some() {
        line.delimiter = change.delimiter;
    }

    let layout_before = line.layout.take();
    let wanted = change.layout.clone().or(layout_before.clone()).filter(|layout| !layout.is_empty());
    if let Some(wanted) = wanted {
        let layout = layouts::layout(store, &wanted).await?;
        // Otherwise one customer's operator could change the files of other customers.
        if layout.scope() != CustomerScope::All && layout.scope() != line.granted.scope() {
            let name = layout.label();
            let why = format!("the layout `{name}` is only for a destination of that one customer");
            return Err(ActionError::invalid_field("layout", why));
        }
        line.layout = Some(layout.id);
    }

    if line.webhook.allow_internal && line.layout != layout_before {
        store.require_all_customers("change the layout of this webhook")?;
    }
    Ok(())
}

/// Removes a destination with its queue and its log, and returns its name.
pub async fn remove_destination(store: &AdminStore, wanted: &str) -> Result<String, ActionError> {
    let line = destination(store, wanted).await?;
    if line.kind == DestinationKind::Folder {
        store.require_all_customers("remove the destination of a folder")?;
    }

    let mut tx = store.begin().await?;
    sqlx::query("DELETE FROM destinations WHERE id = $1").bind(&line.id).execute(&mut *tx).await?;
    audit_destination_in(store, &mut tx, &line, "destination.remove", "").await?;
    tx.commit().await?;
    Ok(line.name)
}

pub(super) async fn audit_destination_in(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    line: &DestinationLine,
    action: &str,
    detail: &str,
) -> Result<(), AdminStoreError> {
    store
        .audit_in(tx, AuditEvent { action, target: &line.name, detail, concerns: &line.granted.scope() })
        .await
}

pub(super) async fn write_destination(
    tx: &mut Transaction<'_, Any>,
    line: &DestinationLine,
) -> Result<(), sqlx::Error> {
    let scope = line.granted.scope();
    sqlx::query(
        "INSERT INTO destinations (id, name, kind, address, url, secret, allow_internal, all_customers, sends,
                                   send_cleared, digest_hour, format, layout, delimiter, payload, by_limited_user,
                                   severity, rules, grouped)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)
         ON CONFLICT (id) DO UPDATE SET name = excluded.name, address = excluded.address, url = excluded.url,
             secret = excluded.secret, allow_internal = excluded.allow_internal,
             all_customers = excluded.all_customers, send_cleared = excluded.send_cleared,
             digest_hour = excluded.digest_hour, format = excluded.format, layout = excluded.layout,
             delimiter = excluded.delimiter, payload = excluded.payload, not_before_ms = 0,
             by_limited_user = excluded.by_limited_user, severity = excluded.severity, rules = excluded.rules,
             grouped = excluded.grouped,
             last_error = CASE WHEN destinations.failures > 0 OR destinations.address = excluded.address
                 THEN destinations.last_error END",
    )
    .bind(&line.id)
    .bind(&line.name)
    .bind(word_of(&line.kind))
    .bind(&line.address)
    .bind(line.webhook.url.clone())
    .bind(line.webhook.secret.clone())
    .bind(i64::from(line.webhook.allow_internal))
    .bind(scope.flag())
    .bind(word_of(&line.sends))
    .bind(i64::from(line.cleared))
    .bind(line.digest_hour.map(i64::from))
    .bind(word_of(&line.format))
    .bind(line.layout.clone())
    .bind(line.delimiter.as_ref().map(word_of))
    .bind(line.payload.as_ref().map(word_of))
    .bind(i64::from(line.by_limited_user))
    .bind(line.choice.severity.map(|least| i64::from(least.number())))
    .bind(line.choice.rules.join("\n"))
    .bind(i64::from(line.choice.grouped))
    .execute(&mut **tx)
    .await?;

    sqlx::query("DELETE FROM destination_customers WHERE owner = $1")
        .bind(&line.id)
        .execute(&mut **tx)
        .await?;
    for customer in scope.keys() {
        let row = sqlx::query("INSERT INTO destination_customers (owner, customer) VALUES ($1, $2)");
        row.bind(&line.id).bind(customer).execute(&mut **tx).await?;
    }
    Ok(())
}
