//! *Fix this printer*: its objects, an editor for a profile, and the result of the profile's last try.
//!
//! This file loads the page and starts its jobs. `outcome` loads a job with its output, `tried` arranges the result of a try,
//! and `download` packs it as a test.
//!
//! The server keeps no draft. The editor shows the source of the last try, and the browser restores what was typed since.

mod download;
pub(super) mod outcome;
mod tried;

use askama::Template;
use axum::extract::{Form, Path, Query};
use axum::http::Uri;
use quire_admin::jobs::{JobKind, tried_source};
use quire_admin::model::DeviceLine;
use quire_admin::model::href::percent_encode;
use quire_admin::profiles::objects::{self, RecordedObject};
use quire_admin::profiles::starter::starting_profile;
use quire_admin::profiles::{latest_facts, uploaded_source};
use quire_proto::job_type::JobType;
use quire_proto::reading::profile_mark::PROFILE_PREFIX;
use quire_proto::upstream::ReportedProfile;
use quire_web::JsonRow;
use quire_web::columns::Column;
use quire_web::list::{ListTable, SortKey};
use serde::Deserialize;

use self::outcome::JobOutcome;
use self::tried::TriedView;
use crate::console::job_view::FollowedJob;
use crate::console::list::{CsvDownload, ListAddress, TableColumn};
use crate::console::site::profile_use::{MAX_FORM_BYTES, UploadTargets, with_line_feeds};
use crate::console::site::{SiteHeader, SiteResult, actions, device, render};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

const OBJECT_COLUMNS: &[TableColumn] = &[("oid", "Object", ""), ("value", "Value", "")];
const OBJECT_CSV: &[Column] = &[("OID", "oid"), ("VALUE", "value"), ("LABEL", "label")];

/// The counters that a found object can be put into the editor as, with their labels.
const OFFERED_COUNTERS: [(&str, &str); 3] = [("mono", "Mono"), ("color", "Colour"), ("total", "Total")];

/// The value of `start` for a new profile. No profile can have this name.
const NEW_PROFILE: &str = "_new";

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sites/{site}/devices/{device}/fix", RouteAccess::Operator, show)
        .post("/sites/{site}/devices/{device}/fix/record", RouteAccess::Operator, record)
        .post("/sites/{site}/devices/{device}/fix/try", RouteAccess::Operator, try_profile)
        .body_limit(MAX_FORM_BYTES)
        .get("/sites/{site}/devices/{device}/fix/test", RouteAccess::Operator, download::test_case)
}

#[derive(Template)]
#[template(path = "site/fix.html")]
struct FixPage {
    frame: PageFrame,
    /// Its buttons lead back to this page, with its search.
    head: SiteHeader,
    device: JsonRow,
    device_href: String,
    profile_error: Option<String>,
    record: JobOutcome,
    /// How many objects the recording has, whatever the search.
    object_count: u64,
    objects: ListTable<RecordedObject>,
    source: String,
    attempt: JobOutcome,
    tried: Option<TriedView>,
    choices: UploadTargets,
    log: JobOutcome,
}

impl FixPage {
    /// The page holds a connection only while it waits, because each refresh parses the recording.
    fn is_live(&self) -> bool {
        self.head.followed.is_some()
            || [&self.record, &self.attempt, &self.log].iter().any(|job| job.is_open())
    }

    /// The URL to which a form of the page posts.
    fn action(&self, path: &str) -> String {
        format!("{}/fix/{path}{}", self.device_href, search_query(self.objects.address.value("q")))
    }

    /// The pages that are offered for a recording. A printer with meters in SNMP seldom needs any, and pages take longer.
    fn offered_pages(&self) -> &'static str {
        if self.device.known("counters.total") || self.head.why_not("try").is_some() { "" } else { "/" }
    }

    /// The line of the profile that the error of the last try names.
    fn failed_line(&self) -> Option<u32> {
        let error = self.attempt.view.as_ref().filter(|_| !self.attempt.is_done())?.job.detail.as_deref()?;
        let number_at = |rest: &str| rest.split(|c: char| !c.is_ascii_digit()).next()?.parse::<u32>().ok();
        error.split("line ").skip(1).find_map(number_at)
    }

    fn profile_names(&self) -> Vec<&str> {
        let profiles = self.head.report().into_iter().flat_map(|report| &report.profiles);
        let mut names: Vec<&str> = profiles.map(|profile| profile.name.as_str()).collect();
        names.dedup();
        names
    }
}

fn search_query(search: &str) -> String {
    if search.is_empty() { String::new() } else { format!("?q={}", percent_encode(search)) }
}

async fn show(
    caller: AdminCaller,
    Path((site, id)): Path<(String, String)>,
    Query(followed): Query<FollowedJob>,
    uri: Uri,
) -> SiteResult {
    let address = ListAddress::of(&uri)?;
    let (mut head, line) = device::load(&caller, &site, &id, &followed).await?;
    let device_href = head.back.clone();
    head.back = format!("{device_href}/fix{}", search_query(address.value("q")));

    let record = JobOutcome::load(&caller, &mut head, JobType::Record, &line.id).await?;
    let all_objects = objects::parse(record.snmprec().unwrap_or_default());
    let object_count = all_objects.len() as u64;
    let found = objects::find(all_objects, address.value("q"));
    let objects = ListTable::sorted(found, address, OBJECT_COLUMNS, object_sort_key);
    if objects.address.is_csv() {
        return CsvDownload::of(&caller.store, "objects", OBJECT_CSV, objects.all_rows());
    }

    let attempt = JobOutcome::load(&caller, &mut head, JobType::Try, &line.id).await?;
    let log = JobOutcome::load(&caller, &mut head, JobType::Log, "").await?;
    let last_tried = match &attempt.view {
        Some(view) => tried_source(&caller.store, &view.job.id).await?,
        None => None,
    };

    let tried = attempt.output.tried.clone().map(TriedView::new);
    let source = match (objects.address.value("start"), last_tried) {
        ("", Some(source)) => source,
        (start, _) => first_source(&caller, &head, &line, start).await?,
    };

    render(&FixPage {
        frame: caller.frame(),
        device: JsonRow::of(&line),
        profile_error: head.profile_error(&line.id).map(str::to_owned),
        choices: UploadTargets::load(&caller, &head.site, line.model.as_deref()).await?,
        head,
        device_href,
        record,
        object_count,
        objects,
        source,
        attempt,
        tried,
        log,
    })
}

fn object_sort_key(object: &RecordedObject, column: &str) -> SortKey {
    match (column, object.number) {
        ("oid", _) => SortKey::text(&object.oid),
        (_, Some(number)) => SortKey::number(Some(number)),
        (_, None) => SortKey::text(&object.value),
    }
}

/// The newest version of the profile that `start` names. Without a name, of the one that fails on the printer or reads its meters.
fn profile_to_edit<'h>(
    head: &'h SiteHeader,
    device: &DeviceLine,
    start: &str,
) -> Option<&'h ReportedProfile> {
    let failing = head.profile_error(&device.id).and_then(|error| Some(error.split_once(',')?.0));
    let in_use = device.sources.keys().find_map(|key| key.strip_prefix(PROFILE_PREFIX));
    let name = Some(start).filter(|start| !start.is_empty()).or(failing).or(in_use)?;

    let versions = head.report()?.profiles.iter().filter(|profile| profile.name == name);
    versions.max_by(|one, other| one.put_at.cmp(&other.put_at))
}

/// The source of [`profile_to_edit`], or else a new profile.
async fn first_source(
    caller: &AdminCaller,
    head: &SiteHeader,
    device: &DeviceLine,
    start: &str,
) -> Result<String, PageError> {
    if let Some(profile) = profile_to_edit(head, device, start)
        && let Some(source) = uploaded_source(&caller.store, head.site.key, profile).await?
    {
        return Ok(source);
    }

    Ok(starting_profile(&latest_facts(&caller.store, device.key, &device.id).await?))
}

/// What the page's forms post, and the search in their query.
#[derive(Default, Deserialize)]
#[serde(default)]
struct FixFields {
    q: String,
    source: String,
    pages: String,
}

async fn record(
    caller: AdminCaller,
    Path(path): Path<(String, String)>,
    Query(query): Query<FixFields>,
    Form(form): Form<FixFields>,
) -> SiteResult {
    let pages = form.pages.split_whitespace().map(str::to_owned).collect();
    start(&caller, path, &query.q, |device| JobKind::Record { device, pages }).await
}

async fn try_profile(
    caller: AdminCaller,
    Path(path): Path<(String, String)>,
    Query(query): Query<FixFields>,
    Form(form): Form<FixFields>,
) -> SiteResult {
    let source = with_line_feeds(&form.source);
    start(&caller, path, &query.q, |device| JobKind::Try { device, source }).await
}

/// Creates the job that `job_for` makes of the device's id, and leads back to the page.
async fn start(
    caller: &AdminCaller,
    (site, id): (String, String),
    search: &str,
    job_for: impl FnOnce(String) -> JobKind,
) -> SiteResult {
    let (head, line) = device::load(caller, &site, &id, &FollowedJob::default()).await?;
    let back = format!("{}/fix{}", head.back, search_query(search));
    actions::start(caller, &head.site, &job_for(line.id), &back).await
}
