//! The Jobs page, for all sites and for one, and a job as every page shows it.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::response::{Html, IntoResponse as _, Response};
use quire_proto::id::Millis;
use quire_web::{JsonRow, Notice};
use serde::Deserialize;

use crate::clock;
use crate::console::pages::find_device;
use crate::console::site::SiteHeader;
use crate::console::table::csv_download;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};
use crate::jobs::{self, JobFilter, JobLine, SiteStatus, cancel_job, recent_jobs, site_status};
use crate::list::columns::JOBS;
use crate::model::ActionError;
use crate::model::href::{device_href, percent_encode};
use crate::privacy::tables;

const ROWS_PER_PAGE: usize = 50;
/// The options of the state filter.
const STATES: [(&str, &str); 5] =
    [("", "All states"), ("pending", "Waiting"), ("sent", "Running"), ("done", "Done"), ("failed", "Failed")];

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/jobs", RouteAccess::Viewer, show_all)
        .get("/sites/{site}/jobs", RouteAccess::Viewer, show_site)
        .post("/jobs/{id}/cancel", RouteAccess::Operator, cancel)
}

/// The query parameter that names the job whose state a page shows at its top.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct FollowedJob {
    pub(super) job: String,
}

/// The address of a page that follows a job; the page itself for an empty id.
pub(super) fn with_job(href: &str, id: &str) -> String {
    let separator = if href.contains('?') { '&' } else { '?' };
    if id.is_empty() { href.to_owned() } else { format!("{href}{separator}job={}", percent_encode(id)) }
}

/// The `back` field of a form, if it names a page of this console that has buttons.
pub(super) fn return_href(back: &str) -> Option<&str> {
    let is_local = ["/sites/", "/jobs", "/usage/"].iter().any(|start| back.starts_with(start));
    (is_local && back.bytes().all(|byte| byte.is_ascii_graphic())).then_some(back)
}

/// A job in the words of a page.
pub(super) struct JobView {
    pub(super) job: JobLine,
    /// With devices by model and serial number instead of their ids.
    pub(super) title: String,
    /// The page of the job's device.
    pub(super) device_href: Option<String>,
    /// The result, or what an open job waits for.
    pub(super) text: String,
    /// The time that completes `text`, in RFC 3339; empty if it needs none.
    pub(super) due: String,
}

impl JobView {
    /// The CSS class of the state.
    pub(super) fn tone(&self) -> &'static str {
        match self.job.state.as_str() {
            "done" => "good",
            "failed" => "bad",
            _ => "warn",
        }
    }

    pub(super) fn has_bundle(&self) -> bool {
        let forgotten = self.job.detail.as_deref() == Some(tables::FORGOTTEN_RESULT);
        self.job.kind == "bundle" && self.job.state == "done" && !forgotten
    }
}

/// The job that a page follows, if it is in the caller's scope.
pub(super) async fn followed(
    caller: &AdminCaller,
    query: &FollowedJob,
) -> Result<Option<JobView>, PageError> {
    if query.job.is_empty() {
        return Ok(None);
    }
    let job = jobs::job(&caller.store, &query.job).await?;
    Ok(views(caller, job.into_iter().collect()).await?.pop())
}

/// Looks up the devices that jobs name, and the sites for which they wait.
pub(super) async fn views(caller: &AdminCaller, jobs: Vec<JobLine>) -> Result<Vec<JobView>, PageError> {
    let mut statuses: BTreeMap<String, Option<SiteStatus>> = BTreeMap::new();
    let mut views = Vec::with_capacity(jobs.len());
    for job in jobs {
        let (mut title, mut href) = (job.title(), None);
        for id in named_devices(&job) {
            let Some(device) = find_device(caller, &job.site, id).await? else { continue };
            let name = JsonRow::of(&device).title();
            title = title.replace(id, &format!("{name} ({})", device.serial.as_deref().unwrap_or(id)));
            href = Some(device_href(&job.site, id));
        }
        if job.is_open() && !statuses.contains_key(&job.site) {
            let status = match caller.store.site_key(&job.site).await? {
                Some(key) => site_status(&caller.store, key).await?,
                None => None,
            };
            statuses.insert(job.site.clone(), status);
        }
        let (text, due) = match statuses.get(&job.site) {
            Some(Some(status)) if job.is_open() => describe_wait(&job, status, clock::now()),
            _ => (describe_result(&job), String::new()),
        };
        views.push(JobView { job, title, device_href: href, text, due });
    }
    Ok(views)
}

/// The devices in a job's argument, as they were given.
fn named_devices(job: &JobLine) -> Vec<&str> {
    match (job.kind.as_str(), job.argument.split_once(' ')) {
        ("read" | "device", _) => vec![job.argument.as_str()],
        ("identity", Some(("merge" | "split", devices))) => devices.split(" and ").collect(),
        _ => Vec::new(),
    }
}

/// What an open job waits for, and the time that completes the sentence.
fn describe_wait(job: &JobLine, status: &SiteStatus, now: Millis) -> (String, String) {
    let check_in = status.next_check_in.as_deref().filter(|_| !status.connected);
    let is_ahead = check_in.and_then(|at| at.parse::<Millis>().ok()).is_some_and(|at| at > now);
    let text = match check_in {
        None if status.connected && job.kind == "read" => "The site is reading the device.",
        None if status.connected => "The site is working on it.",
        _ if !job.can_cancel() => "The site has the job, and reports the result when it connects again.",
        Some(at) if is_ahead => {
            return ("The site picks it up at its next check-in,".to_owned(), at.to_owned());
        }
        Some(at) => {
            return ("The site picks it up when it connects. Its check-in was due".to_owned(), at.to_owned());
        }
        None if status.last_contact.is_none() => "The site picks it up when it first connects.",
        None => "The site is not connected. It picks the job up when it connects again.",
    };
    (text.to_owned(), String::new())
}

fn describe_result(job: &JobLine) -> String {
    let detail = job.detail.as_deref().unwrap_or_default();
    if let Some(meters) = job.result.as_ref().filter(|meters| !meters.counters.is_empty()) {
        let meters = JsonRow::of(meters).meters();
        let named: Vec<String> =
            meters.iter().map(|meter| format!("{} {}", meter.name, meter.value)).collect();
        return sentence(&named.join(", "));
    }
    match (job.kind.as_str(), job.state.as_str()) {
        ("bundle", "done") => "The bundle is ready.".to_owned(),
        ("sweep", "done") if detail.ends_with(" 0 units") => "The site has no network to sweep.".to_owned(),
        ("sweep", "done") => "The sweep has started.".to_owned(),
        ("device", "done") => sentence(detail.split_once(": ").map_or(detail, |(_, changes)| changes)),
        ("identity", "done") if job.argument.starts_with("merge ") => "They are one device now.".to_owned(),
        ("identity", "done") if job.argument.starts_with("split ") => "It is two devices now.".to_owned(),
        ("identity", "done") if job.argument.starts_with("keep ") => "The case is closed.".to_owned(),
        _ if detail.is_empty() => String::new(),
        _ => sentence(detail),
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct JobListQuery {
    site: String,
    state: String,
    q: String,
    page: u32,
    /// `csv` downloads all matching jobs.
    format: String,
}

#[derive(Template)]
#[template(path = "jobs/list.html")]
struct JobsPage {
    frame: PageFrame,
    now: Millis,
    /// Set for the jobs of one site.
    site: Option<SiteHeader>,
    /// The page without a query.
    path: String,
    query: JobListQuery,
    jobs: Vec<JobView>,
    has_older: bool,
}

impl JobsPage {
    fn href(&self, step: i32) -> String {
        let (search, state) = (percent_encode(&self.query.q), percent_encode(&self.query.state));
        format!("{}?q={search}&state={state}&page={}", self.path, self.query.page.saturating_add_signed(step))
    }

    fn is_chosen(&self, state: &str) -> bool {
        self.query.state == state
    }

    fn is_filtered(&self) -> bool {
        !self.query.q.is_empty() || !self.query.state.is_empty() || self.query.page > 0
    }
}

async fn show_all(caller: AdminCaller, Query(query): Query<JobListQuery>) -> Result<Response, PageError> {
    list(&caller, query).await
}

async fn show_site(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(query): Query<JobListQuery>,
) -> Result<Response, PageError> {
    list(&caller, JobListQuery { site, ..query }).await
}

async fn list(caller: &AdminCaller, query: JobListQuery) -> Result<Response, PageError> {
    if !STATES.iter().any(|(state, _)| *state == query.state) {
        return Err(PageError::BadRequest("a job's state is `pending`, `sent`, `done` or `failed`"));
    }
    let site = match query.site.as_str() {
        "" => None,
        name => Some(SiteHeader::load(caller, name, "/jobs", &FollowedJob::default()).await?),
    };
    let matching = JobFilter {
        site: site.as_ref().map(|head| head.site.name.as_str()),
        state: Some(&query.state),
        search: Some(&query.q),
        limit: i64::MAX,
        ..JobFilter::default()
    };
    if query.format == "csv" {
        return csv_download("jobs", JOBS, &recent_jobs(&caller.store, &matching).await?);
    }
    // One more than is shown says whether there is a next page.
    let (limit, offset) = (ROWS_PER_PAGE as i64 + 1, i64::from(query.page) * ROWS_PER_PAGE as i64);
    let mut jobs = recent_jobs(&caller.store, &JobFilter { limit, offset, ..matching }).await?;
    let has_older = jobs.len() > ROWS_PER_PAGE;
    jobs.truncate(ROWS_PER_PAGE);
    let jobs = views(caller, jobs).await?;
    let path = site.as_ref().map_or_else(|| "/jobs".to_owned(), |head| head.back.clone());
    let page = JobsPage { frame: caller.frame(), now: clock::now(), site, path, query, jobs, has_older };
    Ok(Html(page.render()?).into_response())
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
