//! The HTTP handlers of the control socket, through which the command line changes a running node.
//!
//! Every client counts as an administrator. This module also defines [`ApiError`], the error type of the console's handlers.

pub(crate) mod messages;

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use futures::future::BoxFuture;
use quire_coordinator::identity::lookup;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Ask, UnitRow};
use quire_web::routing::{get, post};

use self::messages::{ChangesReply, EnrollReply, ReadOptions, SweepOptions, SweepReply};
use super::api::error_response;
use super::objects::{self, DeviceObject, SweepsObject};
use super::{ConsoleState, bundle, certificates, devices, explain, recovery, scripts, segments, tokens};
use crate::cluster::{ProposeError, READ_TIMEOUT};
use crate::doctor::DoctorFinding;
use crate::net::EnrollRequest;

/// How long a change may take before the client is told that it failed.
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);

/// The actor that the audit log names for changes made over the control socket.
pub(super) const AUDIT_ACTOR: &str = "operator";

/// Enrolls the cluster at a Web Admin and returns the site's name. A callback, because this module does not
/// import `upstream`.
pub(crate) type EnrollFn =
    Box<dyn Fn(EnrollRequest) -> BoxFuture<'static, anyhow::Result<String>> + Send + Sync>;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/members/{name}/{verb}", post(super::members::act))
        .route("/control/enroll", post(enroll))
        .route("/control/proxy", post(super::proxy::change))
        .route("/control/sweep", post(sweep).merge(get(sweep_progress)))
        .route("/control/read", post(read))
        .route("/control/read/wait", post(read_and_wait))
        .route("/control/segments", post(segments::decide))
        .route("/control/explore", post(segments::explore))
        .route("/control/explain/{address}", get(explain::explain))
        .route("/control/recover", post(recovery::recover))
        .route("/control/backup", post(recovery::backup))
        .route("/control/doctor", get(doctor))
        .route("/control/bundle", post(bundle::serve))
        .route("/control/scripts", get(scripts::list).merge(post(scripts::put)))
        .route("/control/scripts/{name}/remove", post(scripts::remove))
        .route("/control/scripts/{name}/stop", post(scripts::stop))
        .merge(devices::control_routes())
        .merge(super::settings_control::routes())
        .merge(tokens::routes())
        .merge(certificates::routes())
}

/// A handler's failure: the HTTP status and the message.
pub(super) struct ApiError(StatusCode, String);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        error_response(self.0, self.1)
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let status = match error {
            ProposeError::Rejected(_) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError(status, error.to_string())
    }
}

impl ApiError {
    /// The text for the user.
    pub(super) fn message(&self) -> &str {
        &self.1
    }

    /// A failure of the node itself.
    pub(super) fn internal(error: impl std::fmt::Display) -> ApiError {
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string())
    }

    /// Of what was asked for by its address.
    pub(super) fn not_found(self) -> ApiError {
        ApiError(StatusCode::NOT_FOUND, self.1)
    }
}

impl From<quire_coordinator::store::tables::TableError> for ApiError {
    fn from(fault: quire_coordinator::store::tables::TableError) -> Self {
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, fault.to_string())
    }
}

pub(super) fn bad_request(why: impl Into<String>) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, why.into())
}

pub(super) type JsonResult<T = ChangesReply> = Result<Json<T>, ApiError>;

/// Responds with a description of what changed.
pub(super) fn changes_response(changes: impl Into<String>) -> JsonResult {
    Ok(Json(ChangesReply { changes: changes.into() }))
}

/// What is wrong here; as many seconds as the slowest of what is looked at.
async fn doctor(State(site): State<Arc<ConsoleState>>) -> Json<Vec<DoctorFinding>> {
    Json(site.doctor.run_checks().await)
}

async fn enroll(
    State(site): State<Arc<ConsoleState>>,
    Json(request): Json<EnrollRequest>,
) -> JsonResult<EnrollReply> {
    let registered = (site.enroll)(EnrollRequest { by: AUDIT_ACTOR.to_owned(), ..request }).await;
    let name = registered.map_err(|error| bad_request(format!("{error:#}")))?;
    let proxy = rows::meta(&site.cluster.view())?.upstream_proxy.map(|proxy| proxy.url);
    Ok(Json(EnrollReply { site: name, proxy }))
}

async fn sweep(State(site): State<Arc<ConsoleState>>, Json(options): Json<SweepOptions>) -> JsonResult {
    changes_response(request_sweep(&site, &options.segment.unwrap_or_default(), AUDIT_ACTOR).await?)
}

/// Asks for a sweep of a segment, or of all if `segment` is empty. Returns a message that gives its size.
pub(super) async fn request_sweep(site: &ConsoleState, segment: &str, by: &str) -> Result<String, ApiError> {
    let units = rows::units(&site.cluster.view())?;
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let exclude = &settings.discovery.exclude;
    let (names, asked) = lookup::sweep_targets(&units, exclude, segment);
    for name in names {
        commit(site, Kind::Ask(Ask { by: by.to_owned(), what: Some(AskWhat::SweepSegment(name)) })).await?;
    }
    Ok(asked.text)
}

/// How far the sweep is that was asked for last.
async fn sweep_progress(
    State(site): State<Arc<ConsoleState>>,
    Query(options): Query<SweepOptions>,
) -> JsonResult<SweepReply> {
    let segment = lookup::canonical_segment(&options.segment.unwrap_or_default());
    let mut units = rows::units(&site.cluster.view())?;
    units.retain(|unit| lookup::unit_matches(unit, &segment));
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let quorum = site.cluster.watch_status().borrow().quorum;
    Ok(Json(progress(&units, &settings.discovery, quorum)))
}

/// Of these units those that were not swept since that was asked. Nobody sweeps a unit that no node has.
fn progress(units: &[UnitRow], discovery: &DiscoverySettings, quorum: bool) -> SweepReply {
    let finished = |unit: &&UnitRow| quire_coordinator::schedule::progress::is_done(unit);
    let (given, unassigned): (Vec<&UnitRow>, Vec<&UnitRow>) = units.iter().partition(|unit| unit.node > 0);
    let (swept, due): (Vec<&UnitRow>, Vec<&UnitRow>) = given.into_iter().partition(finished);
    SweepReply {
        due: SweepsObject::new(due, discovery, quorum),
        swept: swept.len(),
        unassigned: unassigned.len(),
    }
}

fn readable_device(site: &ConsoleState, text: &str) -> Result<String, ApiError> {
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    lookup::find_readable_device(&site.cluster.view(), &settings, text, false)?.map_err(bad_request)
}

async fn read(State(site): State<Arc<ConsoleState>>, Json(options): Json<ReadOptions>) -> JsonResult {
    propose_ask(&site, AskWhat::ReadDevice(readable_device(&site, &options.device)?)).await
}

/// Reads a device, and responds with it as `quire devices` lists it.
async fn read_and_wait(
    State(site): State<Arc<ConsoleState>>,
    Json(options): Json<ReadOptions>,
) -> JsonResult<DeviceObject> {
    let device = readable_device(&site, &options.device)?;
    let outcome = site.cluster.read_and_wait(&device, AUDIT_ACTOR, READ_TIMEOUT).await?;
    let row = outcome.into_result().map_err(bad_request)?;
    Ok(Json(DeviceObject::new(&row, &objects::node_names(&site.cluster.view())?)))
}

pub(super) async fn propose_ask(site: &ConsoleState, what: AskWhat) -> JsonResult {
    let command = Ask { by: AUDIT_ACTOR.to_owned(), what: Some(what) };
    changes_response(commit(site, Kind::Ask(command)).await?)
}

/// Commits a command and waits until this node has applied it. Returns what changed, in words.
pub(super) async fn commit(site: &ConsoleState, kind: Kind) -> Result<String, ApiError> {
    let (changes, index) = propose(site, kind).await?;
    wait_applied(site, index).await;
    Ok(changes)
}

/// Commits a command and says what changed.
pub(super) async fn propose_change(site: &ConsoleState, kind: Kind) -> JsonResult {
    changes_response(propose(site, kind).await?.0)
}

/// Commits a command; what changed, in words, and the index of its entry.
pub(super) async fn propose(site: &ConsoleState, kind: Kind) -> Result<(String, u64), ApiError> {
    let outcome = site.cluster.propose(kind, COMMAND_TIMEOUT).await?;
    let changes = match outcome.result {
        Some(Answer::Changes(changes)) => changes,
        _ => "done".to_owned(),
    };
    Ok((changes, outcome.index))
}

/// Waits until this node has applied an entry, so that the next request sees it. False on timeout.
pub(super) async fn wait_applied(site: &ConsoleState, index: u64) -> bool {
    let mut standing = site.cluster.watch_status();
    let applied = standing.wait_for(|now| now.applied >= index);
    tokio::time::timeout(COMMAND_TIMEOUT, applied).await.is_ok()
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;

    use super::*;

    #[test]
    fn a_sweep_ends_though_some_units_have_no_node() {
        let unit = |node, started_at_ms| UnitRow {
            node,
            asked_at_ms: 5,
            sweep: Some(SweepMark { started_at_ms, finished: true, ..SweepMark::default() }),
            ..UnitRow::default()
        };
        let told = |units: &[UnitRow]| {
            let progress = progress(units, &quire_coordinator::settings::Settings::default().discovery, true);
            (progress.due.units, progress.swept, progress.unassigned)
        };
        assert_eq!(told(&[unit(1, 7), unit(2, 3), unit(0, 3)]), (1, 1, 1));
        assert_eq!(told(&[unit(1, 7), unit(2, 8), unit(0, 3)]), (0, 2, 1));
    }
}
