//! The support page: the findings of `doctor`, and the support bundle as a download.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::http::header;
use axum::response::{IntoResponse as _, Response};
use quire_cluster::clock;
use quire_coordinator::store::rows;
use quire_web::routing::get;
use serde::Deserialize;
use tokio_stream::wrappers::ReceiverStream;

use super::{Operator, PageHeader, render_page, sentence};
use crate::console::ConsoleState;
use crate::console::bundle::{self, BundleOptions};
use crate::doctor::{DoctorFinding, FindingState};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/support", get(show)).route("/support/bundle", get(download))
}

#[derive(Template)]
#[template(path = "support.html")]
struct SupportPage {
    head: PageHeader,
    node: String,
    problems: u64,
    /// Problems first, then notes.
    findings: Vec<DoctorFinding>,
    passed: Vec<DoctorFinding>,
}

/// Returns the title of a check. That is its key, unless the key would be unclear to the user.
fn check_title(finding: &DoctorFinding) -> &str {
    match finding.check {
        "upstream" => "Web Admin connection",
        "size" => "cluster size",
        "user" => "service account",
        "segment" | "segments" | "sweep" => "network",
        "unit" | "units" => "address ranges",
        other => other,
    }
}

async fn show(State(state): State<Arc<ConsoleState>>, _: Operator, head: PageHeader) -> Response {
    let all = state.doctor.run_checks().await;
    let problems = all.iter().filter(|finding| finding.state == FindingState::Problem).count() as u64;
    let (passed, findings) = all.into_iter().partition(|finding| finding.state == FindingState::Ok);
    render_page(&SupportPage { head, node: state.cluster.me().name.clone(), problems, findings, passed })
}

#[derive(Deserialize)]
struct BundleQuery {
    #[serde(default)]
    with_devices: bool,
}

async fn download(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Query(BundleQuery { with_devices }): Query<BundleQuery>,
) -> Response {
    tracing::info!(by = caller.by, with_devices, "support bundle downloaded");

    let cluster = rows::meta(&state.cluster.view()).unwrap_or_default().cluster_name;
    let name = quire_web::bundle_download_name(&cluster, clock::now());
    let headers = [
        (header::CONTENT_TYPE, "application/zstd".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{name}\"")),
    ];

    let chunks = bundle::stream(&state, BundleOptions { with_devices, ..BundleOptions::default() });
    (headers, Body::from_stream(ReceiverStream::new(chunks))).into_response()
}
