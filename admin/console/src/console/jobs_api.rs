//! The HTTP API for jobs, site reports and support bundles.

use std::io::Read as _;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::{Path, Query};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quire_admin::bundles::{BundleDownload, open_bundle};
use quire_admin::clock;
use quire_admin::jobs::{
    self, CredentialText, DeviceEdit, DevicePart, IdentityAction, JobKind, JobLine, MAX_SETTINGS_BYTES,
    SegmentChoice, SegmentVerb, SettingsUpdate, SiteStatus, add_job, device_parts, site_status, wait_for_job,
};
use quire_admin::model::{ActionError, SiteKey};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use utoipa::{IntoParams, ToSchema};

use crate::console::error::AdminApiError;
use crate::console::{AdminCaller, RouteAccess, RouteTable};

/// The longest that a request may wait for a job's end, in seconds.
const MAX_WAIT_SECONDS: u64 = 120;
const DOWNLOAD_CHUNK_BYTES: u64 = 64 << 10;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Operator, routes!(create_job))
        // JSON escapes make a settings file longer.
        .body_limit(3 * MAX_SETTINGS_BYTES)
        .api(RouteAccess::Viewer, routes!(get_job))
        .api(RouteAccess::Operator, routes!(cancel_job))
        .api(RouteAccess::Viewer, routes!(get_site_report))
        .api(RouteAccess::Viewer, routes!(list_device_parts))
        .api(RouteAccess::Operator, routes!(download_bundle))
}

/// The kinds of job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum RequestedKind {
    Sweep,
    Read,
    Settings,
    Script,
    Bundle,
    ServiceMode,
    Segment,
    Device,
    Identity,
    Node,
    Profile,
    Learn,
    Try,
    Record,
    Diagnose,
    Credential,
    Log,
}

/// What a `segment` job (`accept`, `refuse`, `reset`), a `node` job (`drain`, `resume`), a `profile` job
/// (`stop` its trial, `remove`) or an `identity` job (the others) does.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
enum RequestedAction {
    Accept,
    Refuse,
    Reset,
    Merge,
    Split,
    Undo,
    KeepApart,
    Drain,
    Resume,
    Stop,
    Remove,
}

/// A new job. A field that does not belong to its kind is an error.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct JobRequest {
    /// The site's name.
    site: String,
    kind: RequestedKind,
    /// `sweep`: a network, or nothing for all. `read`, `learn`, `try`, `record`, `device`, and `merge` or `split` of `identity`: a device's
    /// id, address or serial number. `settings`: TOML. `script`: a profile's source. `service-mode`: `on` or
    /// `off`. `segment`: a found network. `undo` and `keep-apart`: an id from the site's report. `node`: a
    /// node's name. `profile`: an uploaded profile's name. `diagnose`: an IP address. `credential`: the id of the
    /// `diagnose` job whose credential is saved.
    argument: Option<String>,
    action: Option<RequestedAction>,
    /// `settings`: add to the site's settings instead of replacing them.
    merge: Option<bool>,
    /// `settings`: apply them even if they are empty.
    force: Option<bool>,
    /// `settings`: fail if the site's settings are no longer this version.
    base_version: Option<u64>,
    /// `segment`: only in this zone.
    zone: Option<String>,
    /// `segment`: accept it even if it is larger than a /12.
    confirm_large: Option<bool>,
    /// `device`: the new name. An empty one clears it, as for the next two.
    name: Option<String>,
    /// `device`: the new location.
    location: Option<String>,
    /// `device`: the new asset number.
    asset: Option<String>,
    /// `merge`: the second device.
    other: Option<String>,
    /// `split`: serial numbers, MAC addresses or parts that only one of the two devices shows.
    evidence: Option<Vec<String>>,
    /// `learn`: the monochrome meter on the device's panel.
    mono: Option<u64>,
    /// `learn`: the colour meter on the device's panel.
    color: Option<u64>,
    /// `learn`: the learned profile that gave `mono` and `color`, to prove it after one colour page was printed.
    test_page: Option<String>,
    /// `script`: begin the trial on the node that reads this device, and read it.
    device: Option<String>,
    /// `try`: the profile's source.
    source: Option<String>,
    /// `record`: the paths of web pages to outline.
    pages: Option<Vec<String>>,
    /// `diagnose`: one `[[snmp]]` entry as TOML, to test on the address.
    credential: Option<String>,
    /// `credential`: save it for the address's network, instead of the address alone.
    whole_network: Option<bool>,
}

impl JobRequest {
    /// Builds the job from the fields that belong to its kind, and refuses any field that is left over.
    fn into_kind(mut self) -> Result<JobKind, String> {
        let argument = self.argument.take().unwrap_or_default();
        let kind = match self.kind {
            RequestedKind::Sweep => JobKind::Sweep(argument),
            RequestedKind::Read => JobKind::Read(argument),
            RequestedKind::Script => match self.device.take() {
                Some(device) => JobKind::Trial { source: argument, device },
                None => JobKind::Script(argument),
            },
            RequestedKind::Learn => match self.mono.take().zip(self.color.take()) {
                Some((mono, color)) => {
                    JobKind::Learn { device: argument, mono, color, test_page: self.test_page.take() }
                }
                None => return Err("a `learn` job needs the panel's meters in `mono` and `color`".to_owned()),
            },
            RequestedKind::Try => JobKind::Try {
                device: argument,
                source: self.source.take().ok_or("a `try` job needs the profile in `source`")?,
            },
            RequestedKind::Record => {
                JobKind::Record { device: argument, pages: self.pages.take().unwrap_or_default() }
            }
            RequestedKind::Diagnose => JobKind::Diagnose {
                address: argument,
                credential: self.credential.take().map(CredentialText),
            },
            RequestedKind::Credential => JobKind::SaveCredential {
                test: argument,
                whole_network: self.whole_network.take().unwrap_or_default(),
            },
            RequestedKind::Log if argument.is_empty() => JobKind::Log,
            RequestedKind::Log => return Err("a `log` job takes no `argument`".to_owned()),
            RequestedKind::Bundle if argument.is_empty() => JobKind::Bundle,
            RequestedKind::Bundle => return Err("a `bundle` job takes no `argument`".to_owned()),
            RequestedKind::ServiceMode => match argument.as_str() {
                "on" => JobKind::ServiceMode(true),
                "off" => JobKind::ServiceMode(false),
                _ => return Err("the `argument` of a `service-mode` job is `on` or `off`".to_owned()),
            },
            RequestedKind::Settings => JobKind::Settings(SettingsUpdate {
                text: argument,
                merge: self.merge.take().unwrap_or_default(),
                force: self.force.take().unwrap_or_default(),
                base_version: self.base_version.take(),
            }),
            RequestedKind::Segment => JobKind::Segment(self.take_segment_choice(argument)?),
            RequestedKind::Device => JobKind::Device(DeviceEdit {
                device: argument,
                name: self.name.take(),
                location: self.location.take(),
                asset: self.asset.take(),
            }),
            RequestedKind::Node => match self.action.take() {
                Some(RequestedAction::Drain) => JobKind::Drain(argument),
                Some(RequestedAction::Resume) => JobKind::Resume(argument),
                _ => return Err("the `action` of a `node` job is `drain` or `resume`".to_owned()),
            },
            RequestedKind::Profile => match self.action.take() {
                Some(RequestedAction::Stop) => JobKind::StopTrial(argument),
                Some(RequestedAction::Remove) => JobKind::RemoveProfile(argument),
                _ => return Err("the `action` of a `profile` job is `stop` or `remove`".to_owned()),
            },
            RequestedKind::Identity => JobKind::Identity(self.take_identity_action(argument)?),
        };

        match self.leftover_field() {
            Some(field) => Err(format!("`{field}` does not belong to this `{}` job", kind.word())),
            None => Ok(kind),
        }
    }

    fn take_segment_choice(&mut self, segment: String) -> Result<SegmentChoice, String> {
        let decision = match self.action.take() {
            Some(RequestedAction::Accept) => SegmentVerb::Accept,
            Some(RequestedAction::Refuse) => SegmentVerb::Refuse,
            Some(RequestedAction::Reset) => SegmentVerb::Reset,
            _ => return Err("the `action` of a `segment` job is `accept`, `refuse` or `reset`".to_owned()),
        };

        Ok(SegmentChoice {
            segment,
            zone: self.zone.take().unwrap_or_default(),
            decision,
            confirm_large: self.confirm_large.take().unwrap_or_default(),
        })
    }

    fn take_identity_action(&mut self, argument: String) -> Result<IdentityAction, String> {
        Ok(match self.action.take() {
            Some(RequestedAction::Merge) => {
                IdentityAction::Merge { into: argument, from: self.other.take().unwrap_or_default() }
            }
            Some(RequestedAction::Split) => {
                IdentityAction::Split { device: argument, evidence: self.evidence.take().unwrap_or_default() }
            }
            Some(RequestedAction::Undo) => IdentityAction::Undo {
                decision: argument
                    .parse()
                    .map_err(|_| "the `argument` of `undo` is the number of a decision")?,
            },
            Some(RequestedAction::KeepApart) => IdentityAction::KeepApart { case: argument },
            _ => {
                return Err(
                    "the `action` of an `identity` job is `merge`, `split`, `undo` or `keep-apart`".into()
                );
            }
        })
    }

    fn leftover_field(&self) -> Option<&'static str> {
        let fields = [
            ("action", self.action.is_some()),
            ("merge", self.merge.is_some()),
            ("force", self.force.is_some()),
            ("base_version", self.base_version.is_some()),
            ("zone", self.zone.is_some()),
            ("confirm_large", self.confirm_large.is_some()),
            ("name", self.name.is_some()),
            ("location", self.location.is_some()),
            ("asset", self.asset.is_some()),
            ("other", self.other.is_some()),
            ("evidence", self.evidence.is_some()),
            ("mono", self.mono.is_some()),
            ("color", self.color.is_some()),
            ("test_page", self.test_page.is_some()),
            ("device", self.device.is_some()),
            ("source", self.source.is_some()),
            ("pages", self.pages.is_some()),
            ("credential", self.credential.is_some()),
            ("whole_network", self.whole_network.is_some()),
        ];
        fields.into_iter().find_map(|(name, is_set)| is_set.then_some(name))
    }
}

fn not_found(what: &str, name: &str) -> AdminApiError {
    ActionError::NotFound(format!("no {what} `{name}`")).into()
}

async fn site_key(caller: &AdminCaller, site: &str) -> Result<SiteKey, AdminApiError> {
    caller.store.site_key(site).await?.ok_or_else(|| not_found("site named", site))
}

/// Create a job
///
/// The site runs it at once in ServiceMode, and otherwise at its next check-in.
#[utoipa::path(post, path = "/api/v1/jobs", tag = "jobs", request_body = JobRequest, responses(
    (status = 202, description = "The job, which waits for the site", body = JobLine,
        headers(("Location" = String, description = "The job's path"))),
    (status = 400, description = "The job is invalid", body = ApiErrorBody),
    (status = 403, description = "The caller is a viewer", body = ApiErrorBody),
    (status = 404, description = "No such site", body = ApiErrorBody),
    (status = 409, description = "The site runs a release that does not know the job", body = ApiErrorBody),
))]
async fn create_job(caller: AdminCaller, Json(request): Json<JobRequest>) -> Result<Response, AdminApiError> {
    let site = site_key(&caller, &request.site).await?;
    let kind = request.into_kind().map_err(ActionError::invalid)?;
    let id = add_job(&caller.store, site, &kind, clock::now()).await?;

    let job = jobs::job(&caller.store, &id).await?.ok_or_else(|| not_found("job", &id))?;
    Ok((StatusCode::ACCEPTED, [(header::LOCATION, format!("/api/v1/jobs/{id}"))], Json(job)).into_response())
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct WaitParams {
    /// Wait up to this many seconds, at most 120, for the job to end.
    wait: Option<u64>,
}

/// Get a job
#[utoipa::path(get, path = "/api/v1/jobs/{id}", tag = "jobs",
    params(("id" = String, Path, description = "The job's id"), WaitParams),
    responses(
        (status = 200, description = "The job, with its result if it has ended", body = JobLine),
        (status = 400, description = "A parameter is invalid", body = ApiErrorBody),
        (status = 404, description = "No such job", body = ApiErrorBody),
    )
)]
async fn get_job(
    caller: AdminCaller,
    Path(id): Path<String>,
    Query(params): Query<WaitParams>,
) -> Result<Json<JobLine>, AdminApiError> {
    let timeout = Duration::from_secs(params.wait.unwrap_or(0).min(MAX_WAIT_SECONDS));
    let mut job = wait_for_job(&caller.store, &id, timeout).await?.ok_or_else(|| not_found("job", &id))?;

    if caller.can_operate() {
        job.output = jobs::job_output(&caller.store, &id).await?;
    }
    Ok(Json(job))
}

/// Cancel a waiting job
#[utoipa::path(post, path = "/api/v1/jobs/{id}/cancel", tag = "jobs",
    params(("id" = String, Path, description = "The job's id")),
    responses(
        (status = 200, description = "The job, which is now `failed`", body = JobLine),
        (status = 403, description = "The caller is a viewer", body = ApiErrorBody),
        (status = 404, description = "No such job", body = ApiErrorBody),
        (status = 409, description = "The site already has the job, or it has ended", body = ApiErrorBody),
    )
)]
async fn cancel_job(caller: AdminCaller, Path(id): Path<String>) -> Result<Json<JobLine>, AdminApiError> {
    Ok(Json(jobs::cancel_job(&caller.store, &id, clock::now()).await?))
}

/// Get a site's state
///
/// Its connection, the jobs that it takes, and its latest report.
#[utoipa::path(get, path = "/api/v1/sites/{site}/report", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses(
        (status = 200, description = "The site's state", body = SiteStatus),
        (status = 404, description = "No such site", body = ApiErrorBody),
    )
)]
async fn get_site_report(
    caller: AdminCaller,
    Path(site): Path<String>,
) -> Result<Json<SiteStatus>, AdminApiError> {
    let key = site_key(&caller, &site).await?;
    let status = site_status(&caller.store, key).await?;
    status.map(Json).ok_or_else(|| not_found("site named", &site))
}

/// List the parts into which a device can be split
#[utoipa::path(get, path = "/api/v1/sites/{site}/devices/{device}/parts", tag = "sites",
    params(
        ("site" = String, Path, description = "The site's name"),
        ("device" = String, Path, description = "The device's id"),
    ),
    responses(
        (status = 200, description = "The parts, latest first; none for an unknown device", body = [DevicePart]),
        (status = 404, description = "No such site", body = ApiErrorBody),
    )
)]
async fn list_device_parts(
    caller: AdminCaller,
    Path((site, device)): Path<(String, String)>,
) -> Result<Json<Vec<DevicePart>>, AdminApiError> {
    let key = site_key(&caller, &site).await?;
    Ok(Json(device_parts(&caller.store, key, &device).await?))
}

/// Download a support bundle
#[utoipa::path(get, path = "/api/v1/bundles/{id}", tag = "jobs",
    params(("id" = String, Path, description = "The id of the `bundle` job")),
    responses(
        (status = 200, description = "A .tar.zst file", content_type = "application/zstd"),
        (status = 403, description = "The caller is a viewer", body = ApiErrorBody),
        (status = 404, description = "No such bundle on this server", body = ApiErrorBody),
    )
)]
async fn download_bundle(caller: AdminCaller, Path(id): Path<String>) -> Result<Response, AdminApiError> {
    let BundleDownload { file, name, bytes } = open_bundle(&caller.store, &id).await?;

    // The reader waits while the queue is full, and ends when the client leaves.
    let (sender, receiver) = mpsc::channel(2);
    tokio::task::spawn_blocking(move || {
        loop {
            let mut chunk = Vec::new();
            let read = (&file).take(DOWNLOAD_CHUNK_BYTES).read_to_end(&mut chunk);
            let is_last = !matches!(read, Ok(1..));
            if sender.blocking_send(read.map(|_| chunk)).is_err() || is_last {
                return;
            }
        }
    });

    let headers = [
        (header::CONTENT_TYPE, "application/zstd".to_owned()),
        (header::CONTENT_LENGTH, bytes.to_string()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];
    Ok((headers, Body::from_stream(ReceiverStream::new(receiver))).into_response())
}
