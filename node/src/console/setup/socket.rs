//! The socket on which `quire init` and `quire join` set up a waiting node.
//!
//! Like the control socket, it is open only to the data directory's owner and to administrators, so it asks for no code.

use std::sync::Arc;

use axum::extract::State;
use axum::{Json, Router};
use quire_cluster::{StartOptions, VoteOption};
use quire_web::routing::{get, post};
use serde::{Deserialize, Serialize};

use super::SetupState;
use crate::console::control::{JsonResult, bad_request, changes_response};
use crate::console::setup::join_line::JoinLine;

/// The socket's name in the data directory. It is shorter than the control socket's, whose length is checked.
pub(crate) const SETUP_SOCKET: &str = "setup.sock";

/// The body of `POST /setup`. An option that is absent keeps the value that the node was started with.
#[derive(Deserialize, Serialize)]
pub(crate) struct SetupRequest {
    pub(crate) cluster: ClusterChoice,
    pub(crate) name: Option<String>,
    pub(crate) zone: Option<String>,
    pub(crate) advertise: Option<String>,
    pub(crate) witness: bool,
    pub(crate) vote: Option<VoteOption>,
}

/// The cluster that a new node becomes a member of.
#[derive(Deserialize, Serialize)]
pub(crate) enum ClusterChoice {
    /// A new one, with this name.
    New(String),
    Existing(JoinLine),
}

pub(super) fn router(state: Arc<SetupState>) -> Router {
    Router::new().route("/livez", get(|| async { "ok\n" })).route("/setup", post(submit)).with_state(state)
}

async fn submit(State(state): State<Arc<SetupState>>, Json(request): Json<SetupRequest>) -> JsonResult {
    // This runs in its own task, so that Ctrl-C in the client cannot leave the data directory half written.
    let attempted = tokio::spawn(attempt(state, request)).await;
    attempted.unwrap_or_else(|error| Err(error.to_string())).map_err(bad_request)?;
    changes_response("set up")
}

async fn attempt(state: Arc<SetupState>, request: SetupRequest) -> Result<(), String> {
    let mut progress = state.progress.lock().await;
    if state.finished.is_cancelled() {
        return Err("this node was set up a moment ago: `quire status` shows its cluster".to_owned());
    }

    let defaults = state.start.clone();
    let start = StartOptions {
        name: request.name.or(defaults.name),
        zone: request.zone.or(defaults.zone),
        advertise: request.advertise.or(defaults.advertise),
        witness: request.witness || defaults.witness,
        vote: request.vote.or(defaults.vote),
        ..defaults
    };

    let started = progress.start_node(start, &request.cluster).await;
    let result = started.as_ref().map(drop).map_err(ToString::to_string);
    state.conclude(&mut progress, started);
    result
}
