//! The state of the recovery from a restore, and an admin's decisions in it.

use std::collections::HashMap;

use quire_proto::id::Millis;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::billing::bills::customers_to_review;
use crate::model::{ActionError, SiteLine, format_time};
use crate::sites::revoke_site;
use crate::sites::unknown::{self, UnknownSiteLine};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::delivery_queue::send_held_bills;
use crate::store::removals::Removal;
use crate::store::scope::CustomerScope;

/// What is left to do after a restore. Empty for a caller that sees only some customers.
#[serde_with::skip_serializing_none]
#[derive(Debug, Default, Serialize, ToSchema)]
pub(crate) struct RecoveryState {
    /// When the restore was noticed. Absent if there was none, or an admin has finished the recovery.
    #[schema(format = DateTime)]
    pub(crate) noticed_at: Option<String>,
    /// The time of the backup, where `quire-admin restore` was used.
    #[schema(format = DateTime)]
    pub(crate) backup_at: Option<String>,
    /// Whether billing periods wait for the sites in the next two lists.
    pub(crate) billing_held: bool,
    /// The customers with a bill that was due before the restore, and may have been sent. It waits for `release` or `finish`.
    pub(crate) bills_to_review: Vec<String>,
    /// The names of the sites that have not caught up.
    pub(crate) catching_up: Vec<String>,
    /// Sites that were enrolled after the backup.
    pub(crate) unknown_sites: Vec<UnknownSiteLine>,
    /// What was removed or revoked after the backup, and works again.
    pub(crate) came_back: Vec<ReturnedLine>,
}

/// A user, token or site that a restore has brought back.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct ReturnedLine {
    /// `user`, `disabled user`, `token` or `site`.
    pub(crate) kind: &'static str,
    /// A user's email address, or the id of a token or site.
    pub(crate) id: String,
    /// Its display name.
    pub(crate) name: String,
    /// When it was removed or revoked.
    #[schema(format = DateTime)]
    pub(crate) removed_at: String,
    #[serde(skip)]
    fingerprint: i64,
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
pub(crate) struct RecoveryDecision {
    action: RecoveryAction,
    /// The id of an entry of `unknown_sites` or `came_back`.
    id: Option<String>,
    /// `accept`: another name for the site.
    site: Option<String>,
    /// `accept`: its customer, which is added if it does not exist.
    customer: Option<String>,
}

impl RecoveryState {
    pub(crate) fn is_open(&self) -> bool {
        self.noticed_at.is_some() || !self.unknown_sites.is_empty() || !self.came_back.is_empty()
    }
}

/// The state, given all sites that are not revoked.
pub(crate) async fn state(
    store: &AdminStore,
    sites: &[SiteLine],
    now: Millis,
) -> Result<RecoveryState, ActionError> {
    if !store.is_unrestricted() {
        return Ok(RecoveryState::default());
    }
    let open = sqlx::query_as("SELECT noticed_at_ms, backup_at_ms, released FROM recovery WHERE closed = 0");
    let open: Option<(i64, Option<i64>, i64)> = open.fetch_optional(&store.read).await?;
    let catching_up: Vec<String> =
        sites.iter().filter(|site| site.catching_up).map(|site| site.name.clone()).collect();
    let unknown_sites = unknown::list(store).await?;
    Ok(RecoveryState {
        noticed_at: open.map(|(at_ms, ..)| format_time(at_ms)),
        backup_at: open.and_then(|(_, at_ms, _)| at_ms).map(format_time),
        billing_held: matches!(open, Some((.., 0))) && !(catching_up.is_empty() && unknown_sites.is_empty()),
        bills_to_review: customers_to_review(store).await?,
        catching_up,
        unknown_sites,
        came_back: came_back(store, sites, now).await?,
    })
}

async fn came_back(
    store: &AdminStore,
    sites: &[SiteLine],
    now: Millis,
) -> Result<Vec<ReturnedLine>, ActionError> {
    let removed = sqlx::query_as("SELECT fingerprint, at_ms FROM removals WHERE kept = 0");
    let removed: HashMap<i64, i64> = removed.fetch_all(&store.read).await?.into_iter().collect();
    let (users, tokens) = (store.users().await?, store.api_tokens(now).await?);
    let enabled = users
        .iter()
        .filter(|user| !user.is_disabled() && !removed.contains_key(&Removal::User(user).fingerprint()));
    let existing = (users.iter().map(|user| ("user", Removal::User(user), &user.email, user.email.clone())))
        .chain(
            enabled
                .map(|user| ("disabled user", Removal::DisabledUser(user), &user.email, user.email.clone())),
        )
        .chain(tokens.iter().map(|token| ("token", Removal::Token(&token.id), &token.id, token.label())))
        .chain(sites.iter().map(|site| ("site", Removal::Site(&site.id), &site.id, site.name.clone())));
    let lines = existing.filter_map(|(kind, removal, id, name)| {
        let fingerprint = removal.fingerprint();
        Some(ReturnedLine {
            kind,
            removed_at: format_time(*removed.get(&fingerprint)?),
            id: id.clone(),
            name,
            fingerprint,
        })
    });
    Ok(lines.collect())
}

/// Carries out a decision, and returns its result in words.
pub(crate) async fn decide(
    store: &AdminStore,
    decision: &RecoveryDecision,
    now: Millis,
) -> Result<String, ActionError> {
    store.require_all_customers("decide on a recovery")?;
    let [id, site, customer] = [&decision.id, &decision.site, &decision.customer]
        .map(|text| text.as_deref().map(str::trim).filter(|text| !text.is_empty()));
    let id = id.ok_or_else(|| ActionError::Invalid("this action needs an `id`".to_owned()));
    Ok(match decision.action {
        RecoveryAction::Accept => {
            let name = unknown::accept(store, id?, (site, customer), now).await?;
            format!("Accepted {name}. It connects within a minute.")
        }
        RecoveryAction::Reject => format!("Rejected {}.", unknown::reject(store, id?, now).await?),
        RecoveryAction::Remove => {
            let line = find_returned(store, id?, now).await?;
            match line.kind {
                "user" => store.remove_user(&line.id, false).await?,
                "disabled user" => {
                    store.set_user_disabled(&line.id, true, now).await?;
                    return Ok(format!("Disabled {} again.", line.name));
                }
                "token" => store.revoke_api_token(&line.id, now).await?,
                _ => revoke_site(store, &line.name, now).await.map(drop)?,
            }
            format!("Removed {} again.", line.name)
        }
        RecoveryAction::Keep => {
            let line = find_returned(store, id?, now).await?;
            let keep =
                sqlx::query("UPDATE removals SET kept = 1 WHERE fingerprint = $1").bind(line.fingerprint);
            update(store, keep, "recovery.keep", &line.name).await?;
            format!("Kept {}.", line.name)
        }
        RecoveryAction::Release => {
            let release = sqlx::query("UPDATE recovery SET released = 1 WHERE released = 0");
            update(store, release, "recovery.release", "Web Admin").await?;
            send_held_bills(store).await?;
            "Billing no longer waits. Readings that arrive later go on the next bill.".to_owned()
        }
        RecoveryAction::Finish => {
            let finish = sqlx::query("UPDATE recovery SET released = 1, closed = 1 WHERE closed = 0");
            update(store, finish, "recovery.close", "Web Admin").await?;
            send_held_bills(store).await?;
            "The recovery is finished.".to_owned()
        }
    })
}

async fn find_returned(store: &AdminStore, id: &str, now: Millis) -> Result<ReturnedLine, ActionError> {
    let lines = came_back(store, &store.current_sites(now).await?, now).await?;
    lines
        .into_iter()
        .find(|line| line.id == id)
        .ok_or_else(|| ActionError::Conflict("that is not among what came back".to_owned()))
}

/// Runs a statement, and audits it if it changed anything.
async fn update(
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
