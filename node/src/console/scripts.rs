//! Control socket handlers that list, put and remove the cluster's profiles, and stop trials.

pub(super) mod approvals;

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use data_encoding::HEXLOWER;
use quire_coordinator::profile::{self, ListedVersion};
use quire_coordinator::store::rows;
use quire_device::script::{self as script_runs, Profile, ProfileRegistry};
use quire_proto::store::RemoveScript;
use quire_proto::store::command::Kind;
use quire_web::api::{ApiTime, non_empty};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;

use super::ConsoleState;
use super::control::{JsonResult, audit_actor, bad_request, propose_change};
use super::objects::{self, NodeNames};

/// One version of a profile.
#[skip_serializing_none]
#[derive(Default, Serialize)]
pub(super) struct ProfileObject {
    name: String,
    version: String,
    state: &'static str,
    origin: &'static str,
    /// `priority` appears here in the key order for a built-in profile, and at the end for the others.
    #[serde(rename = "priority")]
    built_in_priority: Option<i64>,
    runs: Option<u64>,
    failures: u64,
    put_at: Option<ApiTime>,
    sha256: String,
    node: Option<String>,
    why: Option<String>,
    error: Option<String>,
    by: Option<String>,
    source: Option<String>,
    priority: Option<i64>,
}

/// Lists one object per version: the versions that were put, with their source, and the built-in profiles that are in
/// force.
pub(super) async fn list(State(state): State<Arc<ConsoleState>>) -> JsonResult<Vec<ProfileObject>> {
    let tables = state.cluster.view();
    let names = objects::node_names(&tables)?;
    let rows = rows::scripts(&tables)?;

    let mut listed = Vec::new();
    let is_replaced =
        |name: &str| rows.iter().any(|row| row.name == name && profile::active_version(row).is_some());
    for profile in ProfileRegistry::shipped().iter().filter(|profile| !is_replaced(&profile.name)) {
        listed.push(ProfileObject {
            name: profile.name.clone(),
            version: profile.version.clone(),
            state: "active",
            origin: "built-in",
            built_in_priority: Some(profile.priority),
            failures: state.scripts.failures(profile),
            sha256: HEXLOWER.encode(&profile.sha256),
            source: Some(profile.source.to_string()),
            ..ProfileObject::default()
        });
    }

    for row in &rows {
        listed.extend(
            profile::list_versions(row).iter().map(|version| version_object(&row.name, version, &names)),
        );
    }

    listed.sort_by(|one, other| one.name.cmp(&other.name));
    Ok(Json(listed))
}

fn version_object(name: &str, listed: &ListedVersion, nodes: &NodeNames) -> ProfileObject {
    let version = &listed.version;
    let has_source = !version.source.is_empty();
    // A source that this node cannot compile has no priority here.
    let profile = has_source.then(|| Profile::parse(&version.source).ok()).flatten();

    ProfileObject {
        name: name.to_owned(),
        version: version.version.clone(),
        state: listed.state,
        origin: "put",
        built_in_priority: None,
        runs: Some(listed.counts.runs),
        failures: listed.counts.failures,
        put_at: Some(ApiTime(version.put_at_ms)),
        sha256: HEXLOWER.encode(&version.sha256),
        node: listed.node.map(|node| nodes.get(&node.0).cloned().unwrap_or_else(|| node.to_string())),
        why: listed.why.clone(),
        error: non_empty(&listed.error.text),
        by: has_source.then(|| version.by.clone()),
        source: non_empty(&version.source),
        priority: profile.map(|profile| profile.priority),
    }
}

#[derive(Deserialize)]
pub(super) struct PutOptions {
    /// Activates the profile at once, without a trial.
    #[serde(default)]
    now: bool,
}

/// Compiles the source, tries it on this node's recordings, and then commits it. So a profile that fails never reaches
/// the Raft log.
pub(super) async fn put(
    State(state): State<Arc<ConsoleState>>,
    Query(options): Query<PutOptions>,
    source: String,
) -> JsonResult {
    let committed = rows::scripts(&state.cluster.view())?;
    let accepted =
        script_runs::precheck_profile(&state.scripts, &committed, source, &audit_actor(), options.now).await;
    let (mut command, tried) = accepted.map_err(|refused| bad_request(refused.to_string()))?;

    command.matches = script_runs::matching_devices(state.cluster.view(), &command.source).await?;
    let Json(mut reply) = propose_change(&state, Kind::PutScript(command)).await?;

    if tried > 0 {
        reply.changes += &format!("; first tested on {tried} recordings of this node");
    }
    Ok(Json(reply))
}

pub(super) async fn remove(State(state): State<Arc<ConsoleState>>, Path(name): Path<String>) -> JsonResult {
    let was_put = rows::scripts(&state.cluster.view())?.iter().any(|row| row.name == name);
    if !was_put && ProfileRegistry::shipped().iter().any(|profile| profile.name == name) {
        return Err(bad_request(format!(
            "`{name}` is built in and cannot be removed: to override it, put a profile of the same name"
        )));
    }

    let remove = RemoveScript { name, by: audit_actor(), trial_only: false };
    propose_change(&state, Kind::RemoveScript(remove)).await
}

pub(super) async fn stop(State(state): State<Arc<ConsoleState>>, Path(name): Path<String>) -> JsonResult {
    let stop = RemoveScript { name, by: audit_actor(), trial_only: true };
    propose_change(&state, Kind::RemoveScript(stop)).await
}
