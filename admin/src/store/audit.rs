//! The audit log: who did what, from pages, API and command line alike.
//!
//! Invariant: a change and its entry are one transaction. No entry holds a secret.

use std::sync::Arc;

use serde::Serialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::clock;
use crate::database::{AdminStoreError, SqlConditions, fold_case, int, strip_nul};
use crate::list::{ListPage, limit_sql};
use crate::model::{CustomerKey, SiteKey, format_time};
use crate::store::AdminStore;
use crate::store::scope::CustomerScope;

/// Longer details are truncated.
const MAX_DETAIL_BYTES: usize = 2000;

/// Who acts through a store handle.
#[derive(Clone, Debug)]
pub struct AuditActor {
    pub name: String,
    /// The client's IP address; empty for a command.
    pub address: String,
}

impl AuditActor {
    /// The operating system's user of this process.
    pub(crate) fn command_line() -> Self {
        let user = ["SUDO_USER", "USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
        let name = user.map_or_else(|| "command line".to_owned(), |user| format!("command line ({user})"));
        AuditActor { name, address: String::new() }
    }
}

/// An entry to be written.
pub(crate) struct AuditEvent<'a> {
    pub(crate) action: &'a str,
    pub(crate) target: &'a str,
    pub(crate) detail: &'a str,
    /// Only an admin of all these customers sees the entry.
    pub(crate) concerns: &'a CustomerScope,
}

/// An entry of the audit log.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AuditLine {
    /// Later entries have higher numbers.
    pub id: i64,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub at: String,
    /// A user's email address, a token, or the command line.
    pub by: String,
    /// The client's IP address.
    pub address: Option<String>,
    /// Such as `site.add` or `login.failed`.
    pub action: String,
    /// The name that the site, customer, user or token had at the time.
    pub target: String,
    /// What changed.
    pub detail: Option<String>,
}

/// The label of each action on the audit page.
const ACTION_LABELS: &[(&str, &str)] = &[
    ("login", "Logged in"),
    ("login.failed", "Login refused"),
    ("logout", "Logged out"),
    ("session.revoke", "Ended a session"),
    ("customer.add", "Added a customer"),
    ("customer.rename", "Renamed a customer"),
    ("customer.remove", "Removed a customer"),
    ("customer.details", "Changed a customer's details"),
    ("site.details", "Changed a site's details"),
    ("site.add", "Added a site"),
    ("site.code", "Made a connection string"),
    ("site.enroll", "Connected a site"),
    ("site.overdue-after", "Changed when a site is overdue"),
    ("site.rename", "Renamed a site"),
    ("site.move", "Moved a site"),
    ("site.revoke", "Revoked a site"),
    ("site.dismiss", "Dismissed a site's notices"),
    ("recovery.notice", "Noticed a restore"),
    ("recovery.reject", "Rejected an unknown site"),
    ("recovery.repeat", "Ended access that a restore brought back"),
    ("recovery.confirm", "Confirmed what was ended after a restore"),
    ("recovery.keep", "Kept what a restore brought back"),
    ("recovery.release", "Let billing go on after a restore"),
    ("recovery.close", "Finished a recovery"),
    ("user.add", "Added a user"),
    ("user.invite", "Made an invitation link"),
    ("user.reset-link", "Made a reset link"),
    ("user.password", "Set a password"),
    ("user.change", "Changed a user's rights"),
    ("user.totp-on", "Turned on two-step login"),
    ("user.totp-off", "Turned off two-step login"),
    ("user.recovery-codes", "Made recovery codes"),
    ("login.recovery-code", "Used a recovery code"),
    ("user.disable", "Disabled a user"),
    ("user.enable", "Enabled a user"),
    ("user.sso-connect", "Connected a company account"),
    ("sso.set", "Set up single sign-on"),
    ("sso.remove", "Turned off single sign-on"),
    ("token.take-over", "Took over a token"),
    ("user.remove", "Removed a user"),
    ("token.create", "Created a token"),
    ("token.revoke", "Revoked a token"),
    ("relay.set", "Set the mail relay"),
    ("relay.remove", "Removed the mail relay"),
    ("destination.add", "Added a destination"),
    ("destination.change", "Changed a destination"),
    ("destination.remove", "Removed a destination"),
    ("destination.test", "Sent a test message"),
    ("destination.retry", "Sent messages again"),
    ("destination.send", "Sent a meter feed"),
    ("logo.set", "Set the logo"),
    ("logo.remove", "Removed the logo"),
    ("meter.request", "Requested meters"),
    ("meter.withdraw-request", "Withdrew a meter request"),
    ("meter.request-schedule", "Changed when meters are requested"),
    ("supply.part", "Changed a part number"),
    ("supply.packing-list", "Sent a packing list"),
    ("layout.add", "Added an export layout"),
    ("layout.change", "Changed an export layout"),
    ("layout.remove", "Removed an export layout"),
    ("alert.acknowledge", "Acknowledged alerts"),
    ("alert.snooze", "Snoozed alerts"),
    ("alert.reset", "Marked alerts as to do"),
    ("alert.note", "Added a note to alerts"),
    ("equipment.set", "Changed a device's contract"),
    ("equipment.import", "Imported a spreadsheet"),
    ("supply.order", "Ordered a supply"),
    ("supply.undo-order", "Undid the order of a supply"),
    ("billing.schedule", "Changed a billing period"),
    ("billing.adjust", "Adjusted a bill"),
    ("billing.done", "Marked a bill as done"),
    ("billing.send", "Sent a statement"),
    ("billing.reopen", "Marked a bill as not done"),
    ("price.set", "Saved a price plan"),
    ("price.remove", "Removed a price plan"),
    ("price.cost-centre", "Changed a cost centre"),
    ("machine.import", "Imported machines"),
    ("machine.change", "Changed a machine"),
    ("machine.note", "Added a service note"),
    ("machine.remove-note", "Removed a service note"),
    ("customer.contract", "Changed the end of a contract"),
    ("customer.archive", "Archived a customer"),
    ("meter.type", "Typed in meters"),
    ("meter.remove", "Removed typed meters"),
    ("device.add", "Added a manual device"),
    ("device.remove", "Removed a manual device"),
    ("device.adopt", "Joined a manual device with a reported one"),
    ("check.accept", "Accepted a billing check"),
    ("check.reopen", "Reopened a billing check"),
    ("install-link.create", "Made an install link"),
    ("install-link.revoke", "Revoked an install link"),
    ("company.set", "Changed the company's settings"),
    ("release.add", "Added a release"),
    ("release.remove", "Removed a release"),
    ("rollout.start", "Started a roll-out"),
    ("rollout.pause", "Paused a roll-out"),
    ("rollout.resume", "Resumed a roll-out"),
    ("rollout.cancel", "Cancelled a roll-out"),
    ("rollout.stop", "Stopped a roll-out"),
    ("rollout.done", "Finished a roll-out"),
    ("job.create", "Sent a job"),
    ("job.cancel", "Cancelled a job"),
    ("bundle.download", "Downloaded a support bundle"),
];

fn action_label(action: &str) -> &str {
    ACTION_LABELS.iter().find(|(known, _)| *known == action).map_or(action, |(_, label)| label)
}

impl AuditLine {
    /// The action in words.
    pub fn label(&self) -> &str {
        action_label(&self.action)
    }
}

const SELECT_ENTRIES: &str = "SELECT key, at_ms, actor, address, action, target, detail FROM audit";

#[derive(sqlx::FromRow)]
struct AuditDbRow {
    key: i64,
    at_ms: i64,
    actor: String,
    address: String,
    action: String,
    target: String,
    detail: String,
}

impl From<AuditDbRow> for AuditLine {
    fn from(row: AuditDbRow) -> Self {
        let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        AuditLine {
            id: row.key,
            at: format_time(row.at_ms),
            by: row.actor,
            address: non_empty(row.address),
            action: row.action,
            target: row.target,
            detail: non_empty(row.detail),
        }
    }
}

impl AdminStore {
    /// The name under which this handle's changes are recorded.
    pub fn actor(&self) -> &str {
        &self.actor.name
    }

    /// The same handle under another name, once a login or a link has shown who acts.
    pub fn acting_as(&self, name: &str) -> AdminStore {
        let actor = AuditActor { name: name.to_owned(), address: self.actor.address.clone() };
        AdminStore { actor: Arc::new(actor), ..self.clone() }
    }

    /// Writes an entry as part of `tx`.
    pub(crate) async fn audit_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        event: AuditEvent<'_>,
    ) -> Result<(), AdminStoreError> {
        let detail = &event.detail[..event.detail.floor_char_boundary(MAX_DETAIL_BYTES)];
        let texts = [self.actor(), &self.actor.address, event.action, event.target, detail];
        let search = fold_case(&format!("{} {}", texts.join(" "), action_label(event.action)));

        let mut insert = sqlx::query_scalar(
            "INSERT INTO audit (actor, address, action, target, detail, search, at_ms, all_customers)
             VALUES ($1, $2, $3, $4, $5, $6, $7, $8) RETURNING key",
        );
        for text in texts {
            insert = insert.bind(strip_nul(text));
        }
        let insert = insert.bind(search).bind(int(clock::now().0)?).bind(event.concerns.flag());
        let key: i64 = insert.fetch_one(&mut **tx).await?;

        for customer in event.concerns.keys() {
            let insert = sqlx::query("INSERT INTO audit_customers (owner, customer) VALUES ($1, $2)");
            insert.bind(key).bind(customer).execute(&mut **tx).await?;
        }
        Ok(())
    }

    /// Writes an entry about a site as part of `tx`.
    pub(crate) async fn audit_site_in(
        &self,
        tx: &mut Transaction<'_, Any>,
        site: SiteKey,
        action: &str,
        detail: &str,
    ) -> Result<(), AdminStoreError> {
        let query = sqlx::query_as("SELECT name, customer FROM sites WHERE key = $1").bind(site);
        let (target, customer): (String, CustomerKey) = query.fetch_one(&mut **tx).await?;

        let concerns = &CustomerScope::one(customer);
        self.audit_in(tx, AuditEvent { action, target: &target, detail, concerns }).await
    }

    /// Writes an entry about a site, for an action that changes nothing else, such as a download.
    pub async fn audit_site(&self, site: SiteKey, action: &str, detail: &str) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        self.audit_site_in(&mut tx, site, action, detail).await?;
        Ok(tx.commit().await?)
    }

    /// Up to `limit` entries that contain `search`, newest first, starting below the id `before`.
    pub async fn audit_log(
        &self,
        search: &str,
        before: Option<i64>,
        limit: u32,
    ) -> Result<Vec<AuditLine>, AdminStoreError> {
        let mut conditions = SqlConditions::new(self.kind);
        conditions.and_if("key < ?", before);
        conditions.and_contains("search", &fold_case(search.trim()));
        let page = limit_sql(ListPage::first(limit), &mut conditions);

        let sql =
            self.scoped(format!("{SELECT_ENTRIES} WHERE {} ORDER BY key DESC {page}", conditions.sql()));
        let rows: Vec<AuditDbRow> = conditions.query(sql).fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(AuditLine::from).collect())
    }

    /// The entries whose id is above `id`, oldest first.
    pub(crate) async fn audit_log_after(&self, id: i64) -> Result<Vec<AuditLine>, AdminStoreError> {
        let sql = self.scoped(format!("{SELECT_ENTRIES} WHERE key > $1 ORDER BY key"));
        let rows: Vec<AuditDbRow> = sqlx::query_as(sql).bind(id).fetch_all(&self.read).await?;
        Ok(rows.into_iter().map(AuditLine::from).collect())
    }

    /// Passes every entry that contains `search` to `each`, newest first, without holding them all.
    pub async fn each_audit_line(
        &self,
        search: &str,
        mut each: impl FnMut(&AuditLine) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut before = None;
        loop {
            let lines = self.audit_log(search, before, 1000).await?;
            let Some(last) = lines.last() else { return Ok(()) };
            before = Some(last.id);
            lines.iter().try_for_each(&mut each)?;
        }
    }
}
