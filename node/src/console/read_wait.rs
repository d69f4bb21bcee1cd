//! The control socket's handler for `quire read --wait`.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use quire_coordinator::identity::lookup;
use serde::Deserialize;

use super::control::{AUDIT_ACTOR, JsonResult, bad_request};
use super::{ConsoleState, json};
use crate::cluster::READ_TIMEOUT;

#[derive(Deserialize)]
pub(super) struct ReadAndWaitRequest {
    device: String,
}

/// Reads a device, and responds with it as `quire devices` lists it.
pub(super) async fn read_and_wait(
    State(site): State<Arc<ConsoleState>>,
    Json(request): Json<ReadAndWaitRequest>,
) -> JsonResult {
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let found = lookup::find_readable_device(&site.cluster.view(), &settings, &request.device, false)?;
    let outcome = site.cluster.read_and_wait(&found.map_err(bad_request)?, AUDIT_ACTOR, READ_TIMEOUT).await?;
    let row = outcome.into_result().map_err(bad_request)?;
    Ok(Json(json::device_row(&row, &json::node_names(&site.cluster.view())?)))
}
