//! The Jobs page, for all sites and for one.

use askama::Template;
use axum::extract::{Form, Path};
use axum::response::Response;
use quire_admin::clock;
use quire_admin::jobs::{JobFilter, cancel_job, recent_jobs};
use quire_admin::list::ListPage;
use quire_admin::list::columns::JOBS;
use quire_admin::model::choice::choose;
use quire_admin::model::{ActionError, JobState};
use quire_proto::id::Millis;
use quire_web::Notice;
use serde::Deserialize;

use crate::console::job_view::{FollowedJob, JobView, return_href, views};
use crate::console::list::{CsvDownload, ListAddress, ListPager, ListRequest};
use crate::console::pages::{FormResult, render};
use crate::console::site::SiteHeader;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

/// The options of the state filter.
const STATES: [(&str, &str); 5] =
    [("", "All states"), ("pending", "Waiting"), ("sent", "Running"), ("done", "Done"), ("failed", "Failed")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/jobs", RouteAccess::Viewer, show)
        .get("/sites/{site}/jobs", RouteAccess::Viewer, show)
        .post("/jobs/{id}/cancel", RouteAccess::Operator, cancel)
}

#[derive(Template)]
#[template(path = "jobs/list.html")]
struct JobsPage {
    frame: PageFrame,
    now: Millis,
    /// Set for the jobs of one site.
    site: Option<SiteHeader>,
    address: ListAddress,
    jobs: Vec<JobView>,
    pager: ListPager,
}

/// Parses the filter of the job list, and checks its `state`.
pub(super) fn job_filter(list: &ListRequest) -> Result<JobFilter, ActionError> {
    let filter: JobFilter = list.address.parse()?;
    let state = choose(
        "state",
        filter.state.as_deref(),
        JobState::ALL.iter().map(|state| (state.as_str(), state.as_str())),
    )?;
    Ok(JobFilter { state: state.map(str::to_owned), ..filter })
}

/// The jobs of the site in the path or the query, or of all sites.
async fn show(caller: AdminCaller, site: Option<Path<String>>, mut list: ListRequest) -> FormResult {
    let filter = job_filter(&list)?;
    if let Some(Path(site)) = site {
        list.scope.site = Some(site);
    }
    if list.address.is_csv() {
        let jobs = recent_jobs(&list.scope, &filter, ListPage::ALL).await?;
        return CsvDownload::of(list.store(), "jobs", JOBS, &jobs);
    }

    let site = match &list.scope.site {
        Some(name) => Some(SiteHeader::load(&caller, name, "/jobs", &FollowedJob::default()).await?),
        None => None,
    };

    let mut jobs = recent_jobs(&list.scope, &filter, list.address.page().with_next()).await?;
    let pager = list.address.cut(&mut jobs);
    let jobs = views(&caller, jobs).await?;
    render(&JobsPage { frame: caller.frame(), now: clock::now(), site, address: list.address, jobs, pager })
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct CancelForm {
    back: String,
}

async fn cancel(
    caller: AdminCaller,
    Path(id): Path<String>,
    Form(form): Form<CancelForm>,
) -> Result<Response, PageError> {
    let notice = match cancel_job(&caller.store, &id, clock::now()).await {
        Ok(_) => Notice::success("The job is cancelled. The site will not get it."),
        Err(ActionError::Conflict(_)) => {
            Notice::error("The job cannot be cancelled any more: the site has picked it up, or it has ended.")
        }
        Err(error) => return Err(error.into()),
    };
    Ok(notice.redirect(return_href(&form.back).unwrap_or("/jobs")))
}
