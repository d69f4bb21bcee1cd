//! The control socket's handlers for `quire settings`, and for the pause of the search.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::{Json, Router};
use quire_cluster::{SettingsChange, SettingsOrigin, SettingsOutcome};
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::settings;
use quire_coordinator::store::{rows, settings_text};
use quire_proto::store::SettingsVersion;
use quire_web::api::ApiTime;
use quire_web::routing::{get, post};
use serde::{Deserialize, Serialize};

use super::ConsoleState;
use super::control::{ApiError, JsonResult, audit_actor, changes_response};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/settings", get(show).merge(post(apply)))
        .route("/control/settings/validate", post(validate))
        .route("/control/settings/history", get(history))
        .route("/control/settings/rollback/{version}", post(rollback))
        .route("/control/settings/adopt", post(adopt))
        .route("/control/settings/paused", post(pause))
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(default)]
struct ApplyFlags {
    merge: bool,
    force: bool,
}

impl ApplyFlags {
    fn change<'a>(self, text: &'a str, by: &'a str, dry_run: bool) -> SettingsChange<'a> {
        let ApplyFlags { merge, force } = self;
        SettingsChange { merge, force, dry_run, ..SettingsChange::new(text, by, SettingsOrigin::Site) }
    }
}

async fn show(State(state): State<Arc<ConsoleState>>) -> Result<String, ApiError> {
    let tables = state.cluster.view();
    Ok(settings::show(&rows::meta(&tables)?, &settings_text::toml(&tables)?))
}

async fn apply(
    State(state): State<Arc<ConsoleState>>,
    Query(flags): Query<ApplyFlags>,
    text: String,
) -> JsonResult<SettingsOutcome> {
    let by = audit_actor();
    Ok(Json(state.cluster.change_settings(flags.change(&text, &by, false), LONG_COMMIT_TIMEOUT).await?))
}

async fn validate(
    State(state): State<Arc<ConsoleState>>,
    Query(flags): Query<ApplyFlags>,
    text: String,
) -> JsonResult<SettingsOutcome> {
    let by = audit_actor();
    Ok(Json(state.cluster.change_settings(flags.change(&text, &by, true), LONG_COMMIT_TIMEOUT).await?))
}

#[derive(Serialize)]
struct VersionObject {
    version: u64,
    at: ApiTime,
    by: String,
    what: String,
}

async fn history(State(state): State<Arc<ConsoleState>>) -> JsonResult<Vec<VersionObject>> {
    let versions = state.cluster.settings_history()?;
    let to_object = |row: SettingsVersion| VersionObject {
        version: row.version,
        at: ApiTime(row.at_ms),
        by: row.by,
        what: row.what,
    };
    Ok(Json(versions.into_iter().map(to_object).collect()))
}

async fn rollback(
    State(state): State<Arc<ConsoleState>>,
    Path(version): Path<u64>,
) -> JsonResult<SettingsOutcome> {
    Ok(Json(state.cluster.rollback_settings(version, &audit_actor(), LONG_COMMIT_TIMEOUT).await?))
}

async fn adopt(State(state): State<Arc<ConsoleState>>) -> JsonResult<SettingsOutcome> {
    Ok(Json(state.cluster.adopt_settings(&audit_actor(), LONG_COMMIT_TIMEOUT).await?))
}

async fn pause(State(state): State<Arc<ConsoleState>>, Json(is_paused): Json<bool>) -> JsonResult {
    changes_response(set_paused(&state, is_paused, &audit_actor()).await?)
}

/// Pauses or resumes the search, and says what happened.
pub(super) async fn set_paused(
    state: &ConsoleState,
    is_paused: bool,
    by: &str,
) -> Result<&'static str, ApiError> {
    let flags = ApplyFlags { merge: true, force: false };
    let change = flags.change(settings::pause::settings_text(is_paused), by, false);
    let outcome = state.cluster.change_settings(change, LONG_COMMIT_TIMEOUT).await?;

    Ok(match is_paused {
        true => "the search is paused; known printers are still read",
        false if outcome.changes.is_empty() => "the search was not paused",
        false => "the search continues where it was",
    })
}
