//! The page with the last lines of a site's log.

use askama::Template;
use axum::extract::{Form, Path, Query};
use quire_admin::jobs::JobKind;
use quire_proto::job_type::JobType;
use serde::Deserialize;

use crate::console::job_view::{FollowedJob, return_href};
use crate::console::site::fix::outcome::JobOutcome;
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::{AdminCaller, PageFrame};

#[derive(Template)]
#[template(path = "site/log.html")]
struct LogPage {
    frame: PageFrame,
    head: SiteHeader,
    log: JobOutcome,
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
) -> SiteResult {
    let mut head = SiteHeader::load(&caller, &site, "/log", &followed).await?;
    let log = JobOutcome::load(&caller, &mut head, JobType::Log, "").await?;
    render(&LogPage { frame: caller.frame(), head, log })
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct LogForm {
    back: String,
}

pub(super) async fn fetch(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(form): Form<LogForm>,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/log", &FollowedJob::default()).await?;
    actions::start(&caller, &head.site, &JobKind::Log, return_href(&form.back).unwrap_or(&head.back)).await
}
