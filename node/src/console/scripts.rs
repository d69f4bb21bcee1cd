//! Control socket handlers that list, put and remove the cluster's profiles.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, Query, State};
use data_encoding::HEXLOWER;
use quire_coordinator::profile::{self, ListedVersion};
use quire_coordinator::store::rows;
use quire_proto::id::Millis;
use quire_proto::store::RemoveScript;
use quire_proto::store::command::Kind;
use serde::Deserialize;
use serde_json::{Value, json};

use super::control::{AUDIT_ACTOR, ApiError, JsonResult, bad_request, propose_change};
use super::json::{NodeNames, without_nulls};
use super::{ConsoleState, json};
use crate::device::script::{self as script_runs, Profile, ProfileRegistry};

/// One object a version: those that were put, with their source, and the built-in ones that are in force.
pub(super) async fn list(State(site): State<Arc<ConsoleState>>) -> Result<Json<Vec<Value>>, ApiError> {
    let tables = site.cluster.view();
    let names = json::node_names(&tables)?;
    let mut listed = Vec::new();
    let rows = rows::scripts(&tables)?;
    let replaced =
        |name: &str| rows.iter().any(|row| row.name == name && profile::active_version(row).is_some());
    for profile in ProfileRegistry::shipped().iter().filter(|profile| !replaced(&profile.name)) {
        listed.push(json!({ "name": profile.name, "version": profile.version, "state": "active",
            "origin": "built-in", "priority": profile.priority, "failures": site.scripts.failures(profile),
            "sha256": HEXLOWER.encode(&profile.sha256), "source": &*profile.source }));
    }
    for row in &rows {
        listed.extend(
            profile::list_versions(row).iter().map(|version| version_json(&row.name, version, &names)),
        );
    }
    listed.sort_by_key(|object| object["name"].to_string());
    Ok(Json(listed))
}

fn version_json(name: &str, listed: &ListedVersion, nodes: &NodeNames) -> Value {
    let version = &listed.version;
    let has_source = !version.source.is_empty();
    // A source that this node cannot compile has no priority here.
    let profile = has_source.then(|| Profile::parse(&version.source).ok()).flatten();
    without_nulls(json!({
        "name": name,
        "version": version.version,
        "state": listed.state,
        "origin": "put",
        "runs": listed.tally.runs,
        "failures": listed.tally.failures,
        "put_at": Millis(version.put_at_ms).rfc3339(),
        "sha256": HEXLOWER.encode(&version.sha256),
        "node": listed.node.map(|node| nodes.get(&node.0).cloned().unwrap_or_else(|| node.to_string())),
        "why": listed.why,
        "error": json::non_empty(&listed.error),
        "by": has_source.then_some(&version.by),
        "source": has_source.then_some(&version.source),
        "priority": profile.map(|profile| profile.priority),
    }))
}

#[derive(Deserialize)]
pub(super) struct PutOptions {
    /// Without a trial.
    #[serde(default)]
    now: bool,
}

/// Compiles the source and tries it on this node's recordings, so that what fails never reaches the log; then commits.
pub(super) async fn put(
    State(site): State<Arc<ConsoleState>>,
    Query(options): Query<PutOptions>,
    source: String,
) -> JsonResult {
    let committed = rows::scripts(&site.cluster.view())?;
    let accepted =
        script_runs::precheck_profile(&site.scripts, &committed, source, AUDIT_ACTOR, options.now).await;
    let (command, tried) = accepted.map_err(|refused| bad_request(refused.to_string()))?;
    let Json(mut done) = propose_change(&site, Kind::PutScript(command)).await?;
    if tried > 0 {
        let changes = done["changes"].as_str().unwrap_or_default();
        done["changes"] = json!(format!("{changes}; tried on {tried} recordings of this node before"));
    }
    Ok(Json(done))
}

pub(super) async fn remove(State(site): State<Arc<ConsoleState>>, Path(name): Path<String>) -> JsonResult {
    let put = rows::scripts(&site.cluster.view())?.iter().any(|row| row.name == name);
    if !put && ProfileRegistry::shipped().iter().any(|profile| profile.name == name) {
        return Err(bad_request(format!("`{name}` is built in: put another of its name instead")));
    }
    propose_change(&site, Kind::RemoveScript(RemoveScript { name, by: AUDIT_ACTOR.to_owned() })).await
}
