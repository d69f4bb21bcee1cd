//! *Download as a test*: a tried profile with its printer's latest recording.

use anyhow::Context as _;
use axum::extract::{Path, Query};
use axum::http::header;
use axum::response::IntoResponse as _;
use quire_admin::jobs::tried_source;
use quire_admin::profiles::test_case::ProfileTestCase;
use quire_proto::job_type::JobType;
use quire_web::Notice;

use super::outcome::JobOutcome;
use crate::console::AdminCaller;
use crate::console::job_view::FollowedJob;
use crate::console::site::{SiteResult, device};

/// The query names the `try` job. Without one, the printer's latest is used.
pub(super) async fn test_case(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Query(followed): Query<FollowedJob>,
) -> SiteResult {
    let (mut head, line) = device::load(&caller, &site, &id, &followed).await?;
    let attempt = JobOutcome::load(&caller, &mut head, JobType::Try, &line.id).await?;
    let record = JobOutcome::load(&caller, &mut head, JobType::Record, &line.id).await?;
    let source = match attempt.view.as_ref().filter(|_| attempt.is_done()) {
        Some(view) => tried_source(&caller.store, &view.job.id).await?,
        None => None,
    };

    let (Some(source), Some(tried), Some(snmprec)) = (&source, &attempt.output.tried, record.snmprec())
    else {
        let why = "A test needs the printer's objects, and a try without an error. Choose “Read the objects” and “Try” first.";
        return Ok(Notice::error(why).redirect(&format!("{}/fix", head.back)));
    };

    let case = ProfileTestCase { source, tried, snmprec };
    let headers = [
        (header::CONTENT_TYPE, "application/zip".to_owned()),
        (header::CONTENT_DISPOSITION, format!("attachment; filename=\"{}.zip\"", case.name())),
    ];
    Ok((headers, case.archive().context("pack the test")?).into_response())
}
