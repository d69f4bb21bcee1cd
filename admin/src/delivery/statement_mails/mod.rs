//! Final statements that a user sends to the contacts of customers. This file lists and queues them, and `task` mails them.
//!
//! Invariant: a month's statement is queued once for a customer, unless its mail has failed, the month has got a further bill,
//! or a user asks for it again.

pub mod task;

use std::collections::BTreeMap;

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::overview::months::totals_by_customer;
use crate::billing::report::{UsagePeriod, UsageQuery, UsageReport, usage_report};
use crate::database::{AdminStoreError, fold_case};
use crate::delivery::has_relay;
use crate::delivery::quota::take_manual;
use crate::delivery::transport::NO_RELAY;
use crate::list::ManagedFilter;
use crate::model::period::Month;
use crate::model::{ActionError, CustomerKey, format_time};
use crate::secret;
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::delivery_queue::now_ms;
use crate::store::scope::CustomerScope;

/// How far a customer's statement is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum StatementMailState {
    /// A period of the month is not final.
    Open,
    /// The customer has no contact with an email address.
    NoContact,
    /// It can be sent.
    #[default]
    Ready,
    /// It is queued.
    Sending,
    /// The relay has accepted it.
    Sent,
    /// The last attempt failed.
    Failed,
}

/// One customer's statement of a month.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct StatementMailLine {
    pub customer: String,
    pub state: StatementMailState,
    /// The address of the customer's first contact that has one.
    pub contact: Option<String>,
    /// The lines of the statement.
    pub machines: u64,
    /// In words, such as `1 204.50 EUR`. Absent without prices.
    pub amount: Option<String>,
    /// The recipient of the latest mail.
    pub sent_to: Option<String>,
    #[schema(format = DateTime)]
    pub sent_at: Option<String>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// Absent once a mail is sent or given up.
    #[schema(format = DateTime)]
    pub next_attempt_at: Option<String>,
    #[serde(skip)]
    customer_key: CustomerKey,
    /// The end of its last period.
    #[serde(skip)]
    until_ms: i64,
}

impl StatementMailLine {
    /// Whether a request for all customers queues it.
    pub fn is_due(&self) -> bool {
        matches!(self.state, StatementMailState::Ready | StatementMailState::Failed) && self.contact.is_some()
    }

    /// Adds what is stored about its mail, unless that was of an earlier statement in the month.
    fn add_mail(&mut self, mail: MailRow) {
        if self.state == StatementMailState::Open || mail.until_ms != self.until_ms {
            return;
        }

        self.state = match (mail.state.as_str(), &mail.last_error) {
            ("sent", _) => StatementMailState::Sent,
            ("pending", None) => StatementMailState::Sending,
            _ => StatementMailState::Failed,
        };
        self.next_attempt_at = (mail.state == "pending").then(|| format_time(mail.due_ms));
        self.sent_to = Some(mail.email);
        self.sent_at = mail.sent_at_ms.map(format_time);
        self.error = mail.last_error;
    }
}

#[derive(sqlx::FromRow)]
struct MailRow {
    customer: String,
    until_ms: i64,
    email: String,
    state: String,
    due_ms: i64,
    sent_at_ms: Option<i64>,
    last_error: Option<String>,
}

/// The statements to send.
#[derive(Clone, Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewStatementMails {
    /// Such as `2026-12`.
    pub month: String,
    /// Without one, all customers whose statements of the month are final and not sent.
    pub customer: Option<String>,
    /// Sends it although it was sent before. It needs `customer`.
    #[serde(default)]
    pub again: bool,
}

/// What a request has done, as the names of customers.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct QueuedStatements {
    pub queued: Vec<String>,
    /// Their statements were sent or queued before.
    pub already_sent: Vec<String>,
    pub without_contact: Vec<String>,
    pub not_final: Vec<String>,
}

/// The report of the managed machines in a month, which a statement shows.
async fn month_report(
    store: &AdminStore,
    month: Month,
    customer: Option<&str>,
    now: Millis,
) -> Result<UsageReport, ActionError> {
    let query = UsageQuery {
        customer: customer.map(str::to_owned),
        managed: ManagedFilter::Yes,
        ..UsageQuery::new(UsagePeriod::Month(month))
    };
    usage_report(store, &query, now).await
}

/// A line for each customer that has something on a report, without its contact and its mail. The figures are the stored
/// totals, so those of a large fleet's open bills may lack the latest readings.
async fn billed_customers(
    report: &UsageReport,
    month: Month,
    now: Millis,
) -> Result<BTreeMap<String, StatementMailLine>, AdminStoreError> {
    let mut lines = BTreeMap::<String, StatementMailLine>::new();
    for site_period in report.billed_sites() {
        let Some(customer) = &site_period.customer else { continue };
        let line = lines.entry(customer.clone()).or_default();
        line.customer.clone_from(customer);
        line.customer_key = site_period.customer_key;
        line.until_ms = line.until_ms.max(site_period.period.to.0.cast_signed());
        if !site_period.is_final {
            line.state = StatementMailState::Open;
        }
    }

    for (customer, stored) in Box::pin(totals_by_customer(report, month, now)).await? {
        let Some(line) = lines.get_mut(&customer) else { continue };
        for total in stored.totals {
            line.machines += total.lines;

            let Some((currency, amount)) = total.currency.zip(total.amount) else { continue };
            let before = line.amount.take().map(|before| format!("{before} and ")).unwrap_or_default();
            line.amount = Some(format!("{before}{} {currency}", amount.shown(&currency)));
        }
    }

    lines.retain(|_, line| line.machines > 0);
    Ok(lines)
}

/// The statements of a month in scope, or that of one customer, by name.
///
/// # Errors
/// [`ActionError`] for an unknown customer, and for a month that has not begun.
pub async fn statement_mails(
    store: &AdminStore,
    month: Month,
    customer: Option<&str>,
    now: Millis,
) -> Result<Vec<StatementMailLine>, ActionError> {
    let report = month_report(store, month, customer, now).await?;
    let mut lines = billed_customers(&report, month, now).await?;
    drop(report);

    let mut details = store.details::<CustomerKey>(None).await?;
    for line in lines.values_mut() {
        let contacts = details.remove(&line.customer_key).unwrap_or_default().contacts;
        line.contact = contacts.into_iter().find_map(|contact| contact.email);
        if line.contact.is_none() && line.state == StatementMailState::Ready {
            line.state = StatementMailState::NoContact;
        }
    }

    let query = sqlx::query_as::<_, MailRow>(store.scoped(
        "SELECT c.name AS customer, m.until_ms, m.email, m.state, m.due_ms, m.sent_at_ms, m.last_error
         FROM statement_mails m JOIN customers c ON c.key = m.customer WHERE m.month = $1",
    ));
    for mail in query.bind(month.short()).fetch_all(&store.read).await? {
        if let Some(line) = lines.get_mut(&mail.customer) {
            line.add_mail(mail);
        }
    }

    let mut lines: Vec<StatementMailLine> = lines.into_values().collect();
    lines.sort_by_cached_key(|line| fold_case(&line.customer));
    Ok(lines)
}

/// Refuses a request for one customer that can get no statement.
fn check_single(line: Option<&StatementMailLine>, month: Month) -> Result<(), ActionError> {
    let month = month.long();
    let why = match line {
        None => format!("nothing is billed to this customer in {month}: choose another month"),
        Some(line) if line.state == StatementMailState::Open => {
            format!("only a final statement can be sent: wait until {month} is final")
        }
        Some(line) if line.contact.is_none() => {
            format!(
                "`{}` has no contact with an email address: add one on the customer's page",
                line.customer
            )
        }
        Some(_) => return Ok(()),
    };
    Err(ActionError::conflict(why))
}

/// Stores a mail. A stored one is replaced only if it is of an earlier statement, has failed, or was sent and `$7` is 1. So
/// of two requests at once, only one has an effect.
const QUEUE_SQL: &str =
    "INSERT INTO statement_mails (customer, month, until_ms, email, message_id, state, queued_at_ms, due_ms)
     VALUES ($1, $2, $3, $4, $5, 'pending', $6, $6)
     ON CONFLICT (month, customer) DO UPDATE SET until_ms = excluded.until_ms, email = excluded.email,
         message_id = excluded.message_id, state = 'pending', queued_at_ms = excluded.queued_at_ms,
         due_ms = excluded.due_ms, sent_at_ms = NULL, last_error = NULL
     WHERE statement_mails.until_ms <> excluded.until_ms OR statement_mails.last_error IS NOT NULL
         OR (statement_mails.state = 'sent' AND $7 = 1)";

/// Queues final statements for their customers' contacts: all that are due, or none.
///
/// # Errors
/// [`ActionError::Conflict`] without a relay, beyond the caller's quota, and for a named customer that can get no statement.
pub async fn send_statements(
    store: &AdminStore,
    new: &NewStatementMails,
    now: Millis,
) -> Result<QueuedStatements, ActionError> {
    let month: Month = new.month.parse().map_err(ActionError::invalid)?;
    if new.again && new.customer.is_none() {
        return Err(ActionError::invalid("`again` needs `customer`: name the one that gets it again"));
    }

    let lines = statement_mails(store, month, new.customer.as_deref(), now).await?;
    if new.customer.is_some() {
        check_single(lines.first(), month)?;
    }
    if !has_relay(store).await? {
        return Err(ActionError::conflict(NO_RELAY));
    }

    let mut done = QueuedStatements::default();
    let mut tx = store.begin().await?;
    for line in lines {
        let email = match (line.state, line.contact) {
            (StatementMailState::Open, _) => {
                done.not_final.push(line.customer);
                continue;
            }
            (StatementMailState::Sent | StatementMailState::Sending, None) => {
                done.already_sent.push(line.customer);
                continue;
            }
            (_, None) => {
                done.without_contact.push(line.customer);
                continue;
            }
            (_, Some(email)) => email,
        };

        let message_id = secret::random_word(26).map_err(AdminStoreError::Random)?;
        let queue = sqlx::query(QUEUE_SQL).bind(line.customer_key).bind(month.short()).bind(line.until_ms);
        let queue = queue.bind(email.clone()).bind(message_id).bind(now_ms()).bind(i64::from(new.again));
        if queue.execute(&mut *tx).await?.rows_affected() == 0 {
            done.already_sent.push(line.customer);
            continue;
        }

        take_manual(store, &mut tx, 1).await?;
        let detail = format!("{}, to {email}", month.long());
        let concerns = &CustomerScope::one(line.customer_key);
        let event = AuditEvent { action: "billing.send", target: &line.customer, detail: &detail, concerns };
        store.audit_in(&mut tx, event).await?;
        done.queued.push(line.customer);
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(done)
}
