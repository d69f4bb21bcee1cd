//! The HTTP handlers of the control socket, through which the command line changes a running node.
//!
//! Every client counts as an administrator. This module also defines [`ApiError`], the error type of the console's handlers.

mod actor;
pub(crate) mod messages;

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use futures::future::BoxFuture;
use quire_cluster::net::{EnrollError, EnrollRequest};
use quire_cluster::{MembershipChangeError, ProposeError, PutSettingsError, SettingsError};
use quire_coordinator::identity::lookup;
use quire_coordinator::network::block;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::schedule::search_tally::SearchCounts;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_proto::message;
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Ask, UnitRow};
use quire_web::FormError;
use quire_web::routing::{get, post};

pub(super) use self::actor::{audit_actor, identify_user};
use self::messages::{ChangesReply, EnrollReply, ReadOptions, SweepOptions, SweepReply};
use super::api::error_response;
use super::objects::{self, DeviceObject, SweepsObject};
use super::{ConsoleState, bundle, certificates, devices, explain, recovery, scripts, segments, tokens};
use crate::doctor::DoctorFinding;
use crate::read_now::{self, READ_TIMEOUT};

/// Enrolls the cluster at a Web Admin and returns the site's name. A callback, because this module does not
/// import `upstream`.
pub(crate) type EnrollFn =
    Box<dyn Fn(EnrollRequest) -> BoxFuture<'static, Result<String, EnrollError>> + Send + Sync>;

/// Sends a test message to all webhooks and mailboxes, and returns the results in words. A callback, because this
/// module does not import `alerts`.
pub(crate) type TestAlertsFn = Box<dyn Fn() -> BoxFuture<'static, Result<String, String>> + Send + Sync>;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/members/{name}/{verb}", post(super::members::act))
        .route("/control/ok-to-stop", post(super::members::ok_to_stop))
        .route("/control/enroll", post(enroll))
        .route("/control/alerts/test", post(test_alerts))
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
        .merge(scripts::approvals::control_routes())
        .merge(devices::control_routes())
        .merge(super::settings_control::routes())
        .merge(tokens::routes())
        .merge(certificates::routes())
}

/// A handler's failure: the HTTP status and the message.
pub(super) struct ApiError(StatusCode, FormError);

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        error_response(self.0, self.1.text)
    }
}

impl From<FormError> for ApiError {
    fn from(error: FormError) -> Self {
        ApiError(StatusCode::BAD_REQUEST, error)
    }
}

impl From<ProposeError> for ApiError {
    fn from(error: ProposeError) -> Self {
        let status = match error {
            ProposeError::Rejected(_) => StatusCode::CONFLICT,
            _ => StatusCode::SERVICE_UNAVAILABLE,
        };
        ApiError(status, error.to_string().into())
    }
}

impl From<SettingsError> for ApiError {
    fn from(error: SettingsError) -> Self {
        match error {
            SettingsError::Fault(_) | SettingsError::Key(_) => ApiError::internal(error),
            _ => bad_request(error.to_string()),
        }
    }
}

impl From<PutSettingsError> for ApiError {
    fn from(error: PutSettingsError) -> Self {
        match error {
            PutSettingsError::Settings(error) => error.into(),
            PutSettingsError::Propose(error) => error.into(),
        }
    }
}

impl From<EnrollError> for ApiError {
    fn from(error: EnrollError) -> Self {
        match error {
            EnrollError::Refused(why) => bad_request(why),
            EnrollError::WebAdminFailed(why) => ApiError::unavailable(why),
            EnrollError::Tables(_) | EnrollError::ReadProxy(_) => ApiError::internal(error),
            EnrollError::StoreProxy(error) => error.into(),
            EnrollError::Propose(error) => error.into(),
        }
    }
}

impl From<MembershipChangeError> for ApiError {
    fn from(error: MembershipChangeError) -> Self {
        match error {
            MembershipChangeError::Refused(why) => bad_request(why),
            _ => ApiError::unavailable(error),
        }
    }
}

impl ApiError {
    pub(super) fn status(&self) -> StatusCode {
        self.0
    }

    /// Returns the message for the user.
    pub(super) fn message(&self) -> &str {
        &self.1.text
    }

    /// Returns the field that a form marks.
    pub(super) fn field(&self) -> Option<&str> {
        self.1.field.as_deref()
    }

    /// Appends a clause to the message.
    pub(super) fn followed_by(self, clause: &str) -> ApiError {
        ApiError(self.0, format!("{}; {clause}", self.1.text).into())
    }

    pub(super) fn in_field(self, field: &str) -> ApiError {
        ApiError(self.0, FormError::new(field, self.1.text))
    }

    /// Creates a 500 error, for a failure of the node itself.
    pub(super) fn internal(error: impl std::fmt::Display) -> ApiError {
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string().into())
    }

    /// Creates a 503 error, for a valid request that may succeed later.
    pub(super) fn unavailable(error: impl std::fmt::Display) -> ApiError {
        ApiError(StatusCode::SERVICE_UNAVAILABLE, error.to_string().into())
    }

    /// Changes the status to 404, for an object that the request's URL names.
    pub(super) fn not_found(self) -> ApiError {
        ApiError(StatusCode::NOT_FOUND, self.1)
    }
}

impl From<quire_coordinator::store::tables::TableError> for ApiError {
    fn from(error: quire_coordinator::store::tables::TableError) -> Self {
        ApiError(StatusCode::INTERNAL_SERVER_ERROR, error.to_string().into())
    }
}

pub(super) fn bad_request(why: impl Into<String>) -> ApiError {
    ApiError(StatusCode::BAD_REQUEST, FormError { text: why.into(), field: None })
}

pub(super) type JsonResult<T = ChangesReply> = Result<Json<T>, ApiError>;

/// Responds with a description of what changed.
pub(super) fn changes_response(changes: impl Into<String>) -> JsonResult {
    Ok(Json(ChangesReply { changes: changes.into() }))
}

/// Runs the doctor's checks. Takes as long as the slowest check.
async fn doctor(State(state): State<Arc<ConsoleState>>) -> Json<Vec<DoctorFinding>> {
    Json(state.doctor.run_checks().await)
}

async fn enroll(
    State(state): State<Arc<ConsoleState>>,
    Json(request): Json<EnrollRequest>,
) -> JsonResult<EnrollReply> {
    let name = (state.enroll)(EnrollRequest { by: audit_actor(), ..request }).await?;

    let proxy = rows::meta(&state.cluster.view())?.upstream_proxy.map(|proxy| proxy.url);
    Ok(Json(EnrollReply { site: name, proxy }))
}

async fn test_alerts(State(state): State<Arc<ConsoleState>>) -> JsonResult {
    changes_response((state.test_alerts)().await.map_err(bad_request)?)
}

async fn sweep(State(state): State<Arc<ConsoleState>>, Json(options): Json<SweepOptions>) -> JsonResult {
    changes_response(request_sweep(&state, &options.segment.unwrap_or_default(), &audit_actor()).await?)
}

/// Asks for a sweep of a segment, or of all if `segment` is empty. Returns a message that gives its size.
pub(super) async fn request_sweep(state: &ConsoleState, segment: &str, by: &str) -> Result<String, ApiError> {
    if state.cluster.is_search_paused() {
        return Err(ApiError(StatusCode::CONFLICT, message::search_paused().text.into()));
    }

    let units = lookup::units_for(&state.cluster.view(), segment)?;
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let exclude = &settings.discovery.exclude;
    let (names, summary) = lookup::sweep_targets(&units, exclude, segment);

    for name in names {
        commit(state, Kind::Ask(Ask { by: by.to_owned(), what: Some(AskWhat::SweepSegment(name)) })).await?;
    }
    Ok(match closed_networks(state, segment)? {
        Some(note) => format!("{}; {note}", summary.text),
        None => summary.text,
    })
}

/// Says which of the networks that a sweep of `segment` covers wait for their search hours, if any do.
pub(super) fn closed_networks(state: &ConsoleState, segment: &str) -> Result<Option<String>, ApiError> {
    let tables = state.cluster.view();
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    if !settings.discovery.rules.has_limits() {
        return Ok(None);
    }

    let segment = lookup::canonical_segment(segment);
    let mut closed = std::collections::BTreeMap::new();
    for unit in
        lookup::units_for(&tables, &segment)?.into_iter().filter(|unit| lookup::unit_matches(unit, &segment))
    {
        let window =
            super::objects::SearchWindowObject::of(settings.discovery.rules.of_unit(&tables, &unit)?);
        closed.extend(window.filter(|window| !window.open).map(|window| (unit.segment, window.local)));
    }

    Ok(closed.first_key_value().map(|(network, window)| match closed.len() {
        1 => format!("{network} waits for its search hours: {window}"),
        count => format!("{count} networks wait for their search hours, such as {network}: {window}"),
    }))
}

/// Responds with the progress of the most recently requested sweep.
async fn sweep_progress(
    State(state): State<Arc<ConsoleState>>,
    Query(options): Query<SweepOptions>,
) -> JsonResult<SweepReply> {
    let segment = lookup::canonical_segment(&options.segment.unwrap_or_default());
    let mut units = lookup::units_for(&state.cluster.view(), &segment)?;
    units.retain(|unit| lookup::unit_matches(unit, &segment));

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let quorum = state.cluster.watch_status().borrow().quorum;
    Ok(Json(count_progress(&units, &settings, quorum)))
}

/// Counts the units by whether they were swept since the request. Units without an owner are counted separately,
/// because no node will sweep them.
fn count_progress(units: &[UnitRow], settings: &Settings, quorum: bool) -> SweepReply {
    let finished = |unit: &&UnitRow| quire_coordinator::schedule::progress::is_done(unit);
    let (assigned, unassigned): (Vec<&UnitRow>, Vec<&UnitRow>) = units.iter().partition(|unit| unit.node > 0);
    let (swept, due): (Vec<&UnitRow>, Vec<&UnitRow>) = assigned.into_iter().partition(finished);
    let ranges = |units: Vec<&UnitRow>| units.into_iter().map(block::range_count).sum::<u64>() as usize;

    let counts = units.iter().map(SearchCounts::of_row).fold(SearchCounts::default(), SearchCounts::plus);
    let printers = units.iter().map(|unit| u64::from(rows::active_devices_in(unit))).sum();
    SweepReply {
        due: SweepsObject::new(due, settings, quorum).with_summary(counts, printers, quorum),
        swept: ranges(swept),
        unassigned: ranges(unassigned),
    }
}

fn find_readable_device_id(state: &ConsoleState, text: &str) -> Result<String, ApiError> {
    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    lookup::find_readable_device(&state.cluster.view(), &settings, text, false)?.map_err(bad_request)
}

async fn read(State(state): State<Arc<ConsoleState>>, Json(options): Json<ReadOptions>) -> JsonResult {
    propose_ask(&state, AskWhat::ReadDevice(find_readable_device_id(&state, &options.device)?)).await
}

/// Reads a device, and responds with it as `quire devices` lists it.
async fn read_and_wait(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<ReadOptions>,
) -> JsonResult<DeviceObject> {
    let device = find_readable_device_id(&state, &options.device)?;
    let outcome = read_now::read_and_wait(&state.cluster, &device, &audit_actor(), READ_TIMEOUT).await?;
    let row = outcome.into_result().map_err(bad_request)?;
    Ok(Json(DeviceObject::new(&row, &objects::node_names(&state.cluster.view())?)))
}

pub(super) async fn propose_ask(state: &ConsoleState, what: AskWhat) -> JsonResult {
    let command = Ask { by: audit_actor(), what: Some(what) };
    changes_response(commit(state, Kind::Ask(command)).await?)
}

/// Commits a command and waits until this node has applied it. Returns what changed, in words.
pub(super) async fn commit(state: &ConsoleState, kind: Kind) -> Result<String, ApiError> {
    let (changes, index) = propose(state, kind).await?;
    wait_applied(state, index).await;
    Ok(changes)
}

/// Commits a command and responds with what changed, without waiting for this node to apply it.
pub(super) async fn propose_change(state: &ConsoleState, kind: Kind) -> JsonResult {
    changes_response(propose(state, kind).await?.0)
}

/// Commits a command. Returns what changed, in words, and the index of its log entry.
pub(super) async fn propose(state: &ConsoleState, kind: Kind) -> Result<(String, u64), ApiError> {
    let outcome = state.cluster.propose(kind, LONG_COMMIT_TIMEOUT).await?;
    let changes = match outcome.result {
        Some(Answer::Changes(changes)) => changes,
        _ => "done".to_owned(),
    };
    Ok((changes, outcome.index))
}

/// Waits until this node has applied an entry, so that the next request sees it. False on timeout.
pub(super) async fn wait_applied(state: &ConsoleState, index: u64) -> bool {
    let mut status_watch = state.cluster.watch_status();
    let applied = status_watch.wait_for(|status| status.applied >= index);
    tokio::time::timeout(LONG_COMMIT_TIMEOUT, applied).await.is_ok()
}

#[cfg(test)]
mod tests {
    use quire_proto::store::SweepMark;

    use super::*;

    #[test]
    fn sweep_progress_does_not_count_unassigned_address_ranges_as_due() {
        let unit = |node, started_at_ms| UnitRow {
            node,
            asked_at_ms: 5,
            sweep: Some(SweepMark { started_at_ms, finished: true, ..SweepMark::default() }),
            ..UnitRow::default()
        };
        let counts = |units: &[UnitRow]| {
            let progress = count_progress(units, &Settings::default(), true);
            (progress.due.units, progress.swept, progress.unassigned)
        };

        assert_eq!(counts(&[unit(1, 7), unit(2, 3), unit(0, 3)]), (1, 1, 1));
        assert_eq!(counts(&[unit(1, 7), unit(2, 8), unit(0, 3)]), (0, 2, 1));
    }

    #[test]
    fn enrolment_and_leader_transfer_are_bad_requests_only_if_refused() {
        let errors: [ApiError; 6] = [
            EnrollError::Refused(String::new()).into(),
            EnrollError::ReadProxy(anyhow::anyhow!("damaged")).into(),
            EnrollError::WebAdminFailed(String::new()).into(),
            EnrollError::Propose(ProposeError::NoQuorum).into(),
            MembershipChangeError::Refused(String::new()).into(),
            MembershipChangeError::Unreachable(String::new()).into(),
        ];

        assert_eq!(errors.map(|error| error.status().as_u16()), [400, 500, 503, 503, 400, 503]);
    }

    #[test]
    fn refused_change_is_a_bad_request_and_a_missing_key_is_a_server_error() {
        let status = |error: SettingsError| ApiError::from(error).0;

        assert_eq!(status(SettingsError::Refused("not now".to_owned())), StatusCode::BAD_REQUEST);
        assert_eq!(status(quire_cluster::KeyError::Missing(2).into()), StatusCode::INTERNAL_SERVER_ERROR);
    }
}
