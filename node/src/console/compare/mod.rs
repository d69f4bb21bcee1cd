//! *Compare with my list*: which printers of a site's own list were found, and why the others were not.
//!
//! `list` reads the file, and `sheets` chooses among those of a workbook. `matching` finds each row's printer by its
//! `identifiers`, and `report` words the result.
//!
//! Invariant: a list never reaches the tables, the disk or the log. A comparison sends nothing, unless an operator asks.

mod identifiers;
mod list;
mod matching;
mod report;
mod sheets;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::extract::{DefaultBodyLimit, State};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json, middleware};
use data_encoding::BASE64;
use futures::StreamExt as _;
use parking_lot::Mutex;
use quire_web::api::{ApiErrorBody, refuse_array_body};
use quire_web::routes;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

pub(super) use self::list::PrinterList;
pub(crate) use self::list::{MAX_LIST_BYTES, list_too_large};
pub(crate) use self::report::{COMPARED_COLUMNS, ComparedResult, ComparedRow, ListComparison, MissingCause};
use super::ConsoleState;
use super::api::DocumentedRoutes;
use super::control::{ApiError, bad_request};
use super::guard::Caller;
use super::why::ask::{self, SweepAfter};
use super::why::{self, AddressExplainer};

/// Limits on the lookups of one request. Further names stay without an address until the next.
const MAX_LOOKUPS: usize = 1_000;
const CONCURRENT_LOOKUPS: usize = 16;
const LOOKUP_TIME: Duration = Duration::from_secs(10);

/// One file is read at a time, which bounds the memory.
static READING: Semaphore = Semaphore::const_new(1);

/// The host names that were looked up, each with its address and the time. When it is full, no name is added.
static RESOLVED: Mutex<BTreeMap<String, (IpAddr, Instant)>> = Mutex::new(BTreeMap::new());
const MAX_RESOLVED: usize = 30_000;
const RESOLVED_LIFETIME: Duration = Duration::from_secs(3_600);

pub(super) fn api_routes() -> DocumentedRoutes {
    DocumentedRoutes::new()
        .routes(routes!(compare_list))
        .layer(middleware::from_fn(refuse_array_body))
        .layer(DefaultBodyLimit::max(MAX_LIST_BYTES / 2 * 3))
}

/// A list of printers.
#[derive(Deserialize, Serialize, utoipa::ToSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct CompareRequest {
    /// A CSV, text or xlsx file of up to 16 MiB, in base64.
    pub(crate) file: String,
    /// Also begin to ask the missing addresses. This needs the role operator.
    #[serde(default)]
    pub(crate) ask: bool,
}

/// Compare a list of printers with those that were found. The list is not stored.
#[utoipa::path(post, path = "/api/v1/coverage/compare", tag = "networks", request_body = CompareRequest,
    responses((status = 200, description = "The list's rows, then the printers that are not on it", body = ListComparison),
              (status = 403, description = "`ask` needs the role operator", body = ApiErrorBody)))]
async fn compare_list(
    State(state): State<Arc<ConsoleState>>,
    caller: Option<Extension<Caller>>,
    Json(mut request): Json<CompareRequest>,
) -> Result<Response, ApiError> {
    let operator = why::operator_name(caller);
    if request.ask && operator.is_none() {
        return Ok(why::operator_needed());
    }

    request.file.retain(|c| !c.is_ascii_whitespace());
    let file = BASE64
        .decode(request.file.as_bytes())
        .map_err(|error| bad_request(format!("`file` is not in base64: {error}")))?;
    let list = read(file).await?;

    if let Some(by) = operator.filter(|_| request.ask) {
        ask_missing(&state, &list, &by).await?;
    }
    Ok(Json(compare(&state, &list).await?).into_response())
}

pub(super) async fn read(file: Vec<u8>) -> Result<Arc<PrinterList>, ApiError> {
    let permit = READING.acquire().await.map_err(ApiError::internal)?;
    let reading = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        PrinterList::read(&file)
    });

    let list =
        reading.await.map_err(|_| bad_request("the file is damaged: save it again as .xlsx or CSV"))?;
    list.map(Arc::new).map_err(bad_request)
}

pub(super) async fn compare(
    state: &ConsoleState,
    list: &Arc<PrinterList>,
) -> Result<ListComparison, ApiError> {
    let list = Arc::clone(list);
    let comparing = state.devices.with_all(&state.cluster, move |cluster, devices| {
        let tables = cluster.view();
        let settings = cluster.settings().ok().flatten().unwrap_or_default();
        let explainer = AddressExplainer::new(&tables, &settings)?;
        Ok(ListComparison::new(&list, &devices, &explainer, &resolved_names())?)
    });
    comparing.await
}

/// Begins to ask the missing rows' addresses, first those that were asked longest ago. Returns their number.
pub(super) async fn ask_missing(
    state: &Arc<ConsoleState>,
    list: &Arc<PrinterList>,
    by: &str,
) -> Result<usize, ApiError> {
    let mut comparison = compare(state, list).await?;
    if !comparison.unresolved.is_empty() {
        resolve(comparison.unresolved).await;
        comparison = compare(state, list).await?;
    }

    comparison.rows.retain(|row| row.is_askable);
    comparison.rows.sort_by_key(|row| row.asked_at.map(|at| at.0));
    let addresses = comparison.rows.iter().filter_map(|row| row.address).collect();
    ask::start(state, addresses, by, SweepAfter::IfAnswered).await
}

async fn resolve(mut names: Vec<String>) {
    names.truncate(MAX_LOOKUPS);
    let lookups = futures::stream::iter(names).map(look_up).buffer_unordered(CONCURRENT_LOOKUPS);
    let found: Vec<_> = lookups.take_until(tokio::time::sleep(LOOKUP_TIME)).collect().await;

    let now = Instant::now();
    let mut resolved = RESOLVED.lock();
    let room = MAX_RESOLVED.saturating_sub(resolved.len());
    resolved.extend(found.into_iter().flatten().take(room).map(|(name, ip)| (name, (ip, now))));
}

async fn look_up(name: String) -> Option<(String, IpAddr)> {
    let found = tokio::net::lookup_host((name.clone(), 0_u16)).await.ok()?;
    // IPv4 sorts first.
    Some((name, found.map(|at| at.ip()).min()?))
}

fn resolved_names() -> BTreeMap<String, IpAddr> {
    let mut resolved = RESOLVED.lock();
    resolved.retain(|_, (_, at)| at.elapsed() < RESOLVED_LIFETIME);
    resolved.iter().map(|(name, (ip, _))| (name.clone(), *ip)).collect()
}
