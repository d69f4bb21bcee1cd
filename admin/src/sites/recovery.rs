//! The state of the recovery from a restore, and an admin's decisions in it.

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::bills::customers_to_review;
use crate::model::{ActionError, SiteLine, format_time};
use crate::sites::revoke_site;
use crate::sites::unknown::{self, UnknownSiteLine};
use crate::store::AdminStore;
use crate::store::accounts::restored::withholding_removals;
use crate::store::accounts::users::UserLine;
use crate::store::audit::AuditEvent;
use crate::store::delivery_queue::send_held_bills;
use crate::store::removals::{Removal, RemovalRecords};
use crate::store::scope::CustomerScope;

/// What is left to do after a restore. Empty for a caller that sees only some customers.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct RecoveryState {
    /// When the restore was noticed. Absent if there was none, or an admin has finished the recovery.
    #[schema(format = DateTime)]
    pub noticed_at: Option<String>,
    /// The time of the backup, where `quire-admin restore` was used.
    #[schema(format = DateTime)]
    pub backup_at: Option<String>,
    /// Whether billing periods wait for the sites in the next two lists.
    pub billing_held: bool,
    /// The customers with a bill that was due before the restore, and may have been sent. It waits for `release` or `finish`.
    pub bills_to_review: Vec<String>,
    /// The names of the sites that have not caught up.
    pub catching_up: Vec<String>,
    /// Sites that were enrolled after the backup.
    pub unknown_sites: Vec<UnknownSiteLine>,
    /// What lost its access after the backup, and is in the database again. It has no access until `keep`.
    pub came_back: Vec<ReturnedLine>,
}

/// A user, token or site that a restore has brought back.
#[derive(Debug, Serialize, ToSchema)]
pub struct ReturnedLine {
    /// `user`, `disabled user`, `limited user` (who lost customers), `login` (a user who needs a reset link), `token` or
    /// `site`.
    pub kind: &'static str,
    /// A user's email address, or the id of a token or site.
    pub id: String,
    /// Its display name.
    pub name: String,
    /// When it was removed, revoked or changed.
    #[schema(format = DateTime)]
    pub removed_at: String,
}

/// `accept` and `reject` decide on an unknown site. `remove` and `keep` decide on what came back. `release` lets
/// periods become final and be sent without the missing sites, and `finish` also takes the restore off Home.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum RecoveryAction {
    Accept,
    Reject,
    Remove,
    Keep,
    Release,
    Finish,
}

/// An admin's decision.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RecoveryDecision {
    action: RecoveryAction,
    /// The id of an entry of `unknown_sites` or `came_back`.
    id: Option<String>,
    /// `accept`: another name for the site.
    site: Option<String>,
    /// `accept`: its customer, which is added if it does not exist.
    customer: Option<String>,
}

impl RecoveryState {
    pub fn is_open(&self) -> bool {
        self.noticed_at.is_some() || !self.unknown_sites.is_empty() || !self.came_back.is_empty()
    }
}

#[derive(Clone, Copy, sqlx::FromRow)]
struct RecoveryRow {
    noticed_at_ms: i64,
    backup_at_ms: Option<i64>,
    released: i64,
}

/// The state of the recovery. `sites` has all sites that are not revoked.
pub async fn state(
    store: &AdminStore,
    sites: &[SiteLine],
    now: Millis,
) -> Result<RecoveryState, ActionError> {
    if !store.is_unrestricted() {
        return Ok(RecoveryState::default());
    }

    let open = sqlx::query_as("SELECT noticed_at_ms, backup_at_ms, released FROM recovery WHERE closed = 0");
    let open: Option<RecoveryRow> = open.fetch_optional(&store.read).await?;
    let catching_up: Vec<String> =
        sites.iter().filter(|site| site.catching_up).map(|site| site.name.clone()).collect();
    let unknown_sites = unknown::list(store).await?;
    let has_missing_sites = !catching_up.is_empty() || !unknown_sites.is_empty();

    Ok(RecoveryState {
        noticed_at: open.map(|row| format_time(row.noticed_at_ms)),
        backup_at: open.and_then(|row| row.backup_at_ms).map(format_time),
        billing_held: has_missing_sites && open.is_some_and(|row| row.released == 0),
        bills_to_review: customers_to_review(store).await?,
        catching_up,
        unknown_sites,
        came_back: came_back(store, sites, now).await?,
    })
}

/// The users, tokens and sites that were removed after the backup, and that the restore has brought back.
async fn came_back(
    store: &AdminStore,
    sites: &[SiteLine],
    now: Millis,
) -> Result<Vec<ReturnedLine>, ActionError> {
    let records = RemovalRecords::load(&mut *store.read.acquire().await?).await?;
    let line = |kind: &'static str, id: &str, name: String, at_ms: i64| ReturnedLine {
        kind,
        id: id.to_owned(),
        name,
        removed_at: format_time(at_ms),
    };

    let mut lines = Vec::new();
    for user in store.users().await? {
        let returned = returned_user(&user, &records);
        lines.extend(returned.map(|(kind, at_ms)| line(kind, &user.email, user.email.clone(), at_ms)));
    }
    for token in store.api_tokens(now).await? {
        let revoked_at = records.in_force(Removal::Token(&token.id));
        lines.extend(revoked_at.map(|at_ms| line("token", &token.id, token.label(), at_ms)));
    }
    for site in sites {
        let revoked_at = records.in_force(Removal::Site(&site.id));
        lines.extend(revoked_at.map(|at_ms| line("site", &site.id, site.name.clone(), at_ms)));
    }
    Ok(lines)
}

/// The kind and the time of the gravest change to a user that awaits a decision.
fn returned_user(user: &UserLine, records: &RemovalRecords) -> Option<(&'static str, i64)> {
    if let Some(at_ms) = records.in_force(Removal::User(user)) {
        return Some(("user", at_ms));
    }
    if user.is_disabled() && !user.is_withheld {
        return None;
    }
    if let Some(at_ms) = records.in_force(Removal::DisabledUser(user)) {
        return Some(("disabled user", at_ms));
    }

    if user.is_withheld {
        // The user stays listed while an admin corrects the customers, or if a site reports late that it was enabled.
        let limited = records.time_of(Removal::Customers(user)).map(|at_ms| ("limited user", at_ms));
        return limited
            .or(records.time_of(Removal::DisabledUser(user)).map(|at_ms| ("disabled user", at_ms)));
    }
    records.in_force(Removal::Login(user)).map(|at_ms| ("login", at_ms))
}

/// The trimmed text of a field, unless that is empty.
fn filled(text: Option<&str>) -> Option<&str> {
    text.map(str::trim).filter(|text| !text.is_empty())
}

/// Carries out a decision, and returns its result in words.
pub async fn decide(
    store: &AdminStore,
    decision: &RecoveryDecision,
    now: Millis,
) -> Result<String, ActionError> {
    store.require_all_customers("decide on a recovery")?;
    let id = filled(decision.id.as_deref());
    let id = id.ok_or_else(|| ActionError::invalid("this action needs an `id`"));

    Ok(match decision.action {
        RecoveryAction::Accept => {
            let site = filled(decision.site.as_deref());
            let customer = filled(decision.customer.as_deref());
            let name = unknown::accept(store, id?, site, customer, now).await?;
            format!("Accepted {name}. It connects within a minute.")
        }
        RecoveryAction::Reject => format!("Rejected {}.", unknown::reject(store, id?, now).await?),
        RecoveryAction::Remove => remove_again(store, id?, now).await?,
        RecoveryAction::Keep => keep(store, id?, now).await?,
        RecoveryAction::Release => {
            let release = sqlx::query("UPDATE recovery SET released = 1 WHERE released = 0");
            execute_audited(store, release, "recovery.release", "Web Admin").await?;
            send_held_bills(store).await?;
            "Billing no longer waits. Readings that arrive later go on the next bill.".to_owned()
        }
        RecoveryAction::Finish => {
            let finish = sqlx::query("UPDATE recovery SET released = 1, closed = 1 WHERE closed = 0");
            execute_audited(store, finish, "recovery.close", "Web Admin").await?;
            send_held_bills(store).await?;
            "The recovery is finished.".to_owned()
        }
    })
}

/// Repeats a removal that the restore has undone, and returns the result in words.
async fn remove_again(store: &AdminStore, id: &str, now: Millis) -> Result<String, ActionError> {
    let line = find_returned(store, id, now).await?;
    match line.kind {
        "user" => store.remove_user(&line.id, false).await?,
        "disabled user" | "limited user" => {
            let user = store.set_user_disabled(&line.id, true, now).await?;
            let confirm = sqlx::query("UPDATE users SET withheld = 0 WHERE key = $1").bind(user.key);
            execute_audited(store, confirm, "recovery.confirm", &line.name).await?;
            return Ok(format!("Disabled {} again.", line.name));
        }
        "login" => {
            settle(store, &[Removal::Login(&store.user(&line.id).await?)], "recovery.confirm", &line).await?;
            return Ok(format!("{} stays without a login until you send a link.", line.name));
        }
        "token" => store.revoke_api_token(&line.id, now).await?,
        _ => revoke_site(store, &line.name, now).await.map(drop)?,
    }
    Ok(format!("Removed {} again.", line.name))
}

/// Gives back the access that the backup has, and returns the result in words.
async fn keep(store: &AdminStore, id: &str, now: Millis) -> Result<String, ActionError> {
    const ACTION: &str = "recovery.keep";
    let line = find_returned(store, id, now).await?;

    match line.kind {
        "token" => settle(store, &[Removal::Token(id)], ACTION, &line).await?,
        "site" => settle(store, &[Removal::Site(id)], ACTION, &line).await?,
        "login" => return Err(ActionError::conflict("the former login is erased: send the user a link")),
        _ => {
            let user = store.user(id).await?;
            settle(store, &withholding_removals(&user), ACTION, &line).await?;
            if user.is_withheld {
                store.set_user_disabled(id, false, now).await?;
            }
        }
    }
    Ok(format!("Kept {}.", line.name))
}

/// Takes the records of an entry out of force, and audits that as `action`.
async fn settle(
    store: &AdminStore,
    removals: &[Removal<'_>],
    action: &str,
    line: &ReturnedLine,
) -> Result<(), ActionError> {
    let mut tx = store.begin().await?;
    for removal in removals {
        removal.settle(&mut tx).await?;
    }

    let event = AuditEvent { action, target: &line.name, detail: "", concerns: &CustomerScope::All };
    store.audit_in(&mut tx, event).await?;
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}

async fn find_returned(store: &AdminStore, id: &str, now: Millis) -> Result<ReturnedLine, ActionError> {
    let lines = came_back(store, &store.current_sites(now).await?, now).await?;
    lines
        .into_iter()
        .find(|line| line.id == id)
        .ok_or_else(|| ActionError::conflict("this entry is no longer listed under Recovery"))
}

/// Runs a statement, and audits it if it changed anything.
async fn execute_audited(
    store: &AdminStore,
    statement: sqlx::query::Query<'_, sqlx::Any, sqlx::any::AnyArguments>,
    action: &str,
    target: &str,
) -> Result<(), ActionError> {
    let mut tx = store.begin().await?;
    if statement.execute(&mut *tx).await?.rows_affected() > 0 {
        store
            .audit_in(&mut tx, AuditEvent { action, target, detail: "", concerns: &CustomerScope::All })
            .await?;
    }
    tx.commit().await?;
    store.notify_changed();
    Ok(())
}
