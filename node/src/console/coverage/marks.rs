//! Listing and changing of the networks that are marked as having no printers.

use std::sync::Arc;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::{Json, Router};
use quire_coordinator::condition::parse_networks;
use quire_coordinator::doubts::marks;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::id::ANY_ZONE;
use quire_proto::store::MarkNoPrinters;
use quire_proto::store::command::Kind;
use quire_proto::text::sanitize;
use quire_web::api::{ApiTime, non_empty};
use quire_web::columns::Column;
use quire_web::routes;
use quire_web::routing::post;
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use utoipa::ToSchema;

use crate::console::ConsoleState;
use crate::console::api::DocumentedRoutes;
use crate::console::control::{ApiError, JsonResult, audit_actor, bad_request, changes_response, commit};
use crate::console::listing::list_response;

pub(crate) const MARKS: &[Column] = &[("NETWORK", "network"), ("ZONE", "zone"), ("BY", "by"), ("AT", "at")];

pub(super) fn listing_routes() -> DocumentedRoutes {
    DocumentedRoutes::new().routes(routes!(list_marked_networks))
}

pub(in crate::console) fn control_routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/control/coverage/marks", post(change))
}

/// A network that an operator has marked as having no printers.
#[skip_serializing_none]
#[derive(Serialize, ToSchema)]
pub(in crate::console) struct MarkedNetwork {
    /// A prefix.
    network: String,
    /// Absent if the mark holds in all zones.
    zone: Option<String>,
    /// As in the audit log.
    by: String,
    at: ApiTime,
}

impl MarkedNetwork {
    pub(in crate::console) fn list(tables: &impl TableRead) -> Result<Vec<Self>, TableError> {
        let marked = marks::list(tables)?.into_iter().map(|mark| MarkedNetwork {
            network: mark.prefix,
            zone: non_empty(&mark.zone),
            by: mark.by,
            at: ApiTime(mark.at_ms),
        });
        Ok(marked.collect())
    }
}

/// A change of the marks, from a form or the command line.
#[derive(Default, Deserialize, Serialize)]
#[serde(default)]
pub(crate) struct NetworkMarkRequest {
    /// Networks, ranges or addresses.
    pub(crate) networks: String,
    /// Empty for all zones.
    pub(crate) zone: String,
    pub(crate) remove: bool,
}

impl NetworkMarkRequest {
    /// Returns what changed, in words.
    pub(in crate::console) async fn commit(self, state: &ConsoleState, by: &str) -> Result<String, ApiError> {
        let Some(networks) = parse_networks(&self.networks) else {
            let typed = sanitize(&self.networks);
            return Err(bad_request(format!(
                "“{typed}” is not a network or an address: write it like 10.1.0.0/24"
            )));
        };
        if !self.remove && !is_zone(&state.cluster.view(), &self.zone)? {
            let zone = sanitize(&self.zone);
            return Err(bad_request(format!(
                "no network is searched in zone “{zone}”: check its name, or leave it out"
            )));
        }

        let prefixes = networks.iter().map(ToString::to_string).collect();
        let command = MarkNoPrinters { by: by.to_owned(), prefixes, zone: self.zone, remove: self.remove };
        commit(state, Kind::MarkNoPrinters(command)).await
    }
}

fn is_zone(tables: &impl TableRead, zone: &str) -> Result<bool, TableError> {
    Ok(zone.is_empty() || zone == ANY_ZONE || rows::units(tables)?.iter().any(|unit| unit.zone == zone))
}

async fn change(
    State(state): State<Arc<ConsoleState>>,
    Json(request): Json<NetworkMarkRequest>,
) -> JsonResult {
    changes_response(request.commit(&state, &audit_actor()).await?)
}

/// List the networks that are marked as having no printers.
#[utoipa::path(get, path = "/api/v1/coverage/marks", tag = "networks",
    responses((status = 200, description = "Networks, by address", body = [MarkedNetwork])))]
async fn list_marked_networks(
    State(state): State<Arc<ConsoleState>>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    Ok(list_response(&headers, MarkedNetwork::list(&state.cluster.view())?))
}
