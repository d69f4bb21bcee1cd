//! The page of a site's uploaded profiles: the upload, the rollout and the source of each version, and their removal.

use askama::Template;
use axum::extract::{Multipart, Path, Query};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use quire_admin::jobs::{JobKind, MAX_SCRIPT_BYTES};
use quire_admin::model::href::{device_href, percent_encode};
use quire_admin::profiles::uploaded_source;
use quire_proto::input::decode_text;
use quire_proto::upstream::ReportedProfile;
use quire_web::columns::Column;
use quire_web::{JsonRow, Notice};
use serde::Deserialize;

use crate::console::job_view::FollowedJob;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::pages::find_device;
use crate::console::site::profile_use::UploadTargets;
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::{AdminCaller, PageError, PageFrame, sentence};

/// Size limit of the request. It is far above that of a profile, so that a wrong file gets a message and not a
/// closed connection.
pub(super) const MAX_UPLOAD_BYTES: usize = 4 << 20;

/// The printers with an error that the page names. The others are counted.
const MAX_LISTED_FAILURES: usize = 20;

const PROFILE_COLUMNS: &[TableColumn] = &[
    ("name", "Profile", ""),
    ("state", "State", ""),
    ("runs", "Runs", "number extra"),
    ("failures", "Failures", "number extra"),
    ("put_at", "Uploaded", "extra"),
    ("", "Actions", "buttons"),
];
const PROFILE_CSV: &[Column] = &[
    ("NAME", "name"),
    ("VERSION", "version"),
    ("STATE", "state"),
    ("NODE", "node"),
    ("RUNS", "runs"),
    ("FAILURES", "failures"),
    ("WHY", "why"),
    ("ERROR", "error"),
    ("UPLOADED", "put_at"),
];

#[derive(Template)]
#[template(path = "site/profiles.html")]
struct ProfilesPage {
    frame: PageFrame,
    head: SiteHeader,
    table: TableView<ReportedProfile>,
    failures: Vec<FailingPrinter>,
    unlisted_failures: u64,
}

/// A printer on which a profile failed in the last read.
struct FailingPrinter {
    device: JsonRow,
    href: String,
    error: String,
}

impl ProfilesPage {
    /// Whether this is the first of a profile's versions, whose row has the button that removes all.
    fn is_first_version(&self, version: &ReportedProfile) -> bool {
        let mut all = self.head.report().into_iter().flat_map(|report| &report.profiles);
        all.find(|other| other.name == version.name) == Some(version)
    }

    fn source_link(&self, version: &ReportedProfile) -> String {
        source_href(&self.head, version)
    }
}

fn source_href(head: &SiteHeader, version: &ReportedProfile) -> String {
    let name = percent_encode(&version.name);
    format!("{}/profiles/source?name={name}&version={}", head.href, percent_encode(&version.mark))
}

/// The first printers with an error, and the number of the others.
async fn failing_printers(
    caller: &AdminCaller,
    head: &SiteHeader,
) -> Result<(Vec<FailingPrinter>, u64), PageError> {
    let mut all: Vec<(&String, &String)> = Vec::new();
    for failed in head.report().map(|report| report.profile_errors.as_slice()).unwrap_or_default() {
        all.extend(failed.devices.iter().map(|id| (id, &failed.error)));
    }
    let unlisted = all.len().saturating_sub(MAX_LISTED_FAILURES);
    all.truncate(MAX_LISTED_FAILURES);

    let mut printers = Vec::new();
    for (id, error) in all {
        if let Some(line) = find_device(caller, &head.site.name, id).await? {
            let href = device_href(&head.site.name, id);
            printers.push(FailingPrinter { device: JsonRow::of(&line), href, error: error.clone() });
        }
    }
    Ok((printers, unlisted as u64))
}

pub(super) async fn show(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    list: ListRequest,
) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/profiles", &followed).await?;
    let profiles = head.report().map(|report| report.profiles.clone()).unwrap_or_default();
    let table = TableView::new(profiles, &list, PROFILE_COLUMNS).await?;

    if let Some(file) = table.export("profiles", PROFILE_CSV)? {
        return Ok(file);
    }

    let (failures, unlisted_failures) = failing_printers(&caller, &head).await?;
    render(&ProfilesPage { frame: caller.frame(), head, table, failures, unlisted_failures })
}

#[derive(Template)]
#[template(path = "site/profile_source.html")]
struct SourcePage {
    frame: PageFrame,
    head: SiteHeader,
    profile: ReportedProfile,
    source: Option<String>,
    /// Absent for a viewer, and without other sites.
    choices: Option<UploadTargets>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct SourceQuery {
    name: String,
    /// The version's mark.
    version: String,
    /// `file` for the download.
    format: String,
}

pub(super) async fn show_source(
    caller: AdminCaller,
    Path(site): Path<String>,
    Query(followed): Query<FollowedJob>,
    Query(query): Query<SourceQuery>,
) -> SiteResult {
    let mut head = SiteHeader::load(&caller, &site, "/profiles", &followed).await?;
    let versions = head.report().map(|report| report.profiles.as_slice()).unwrap_or_default();
    let found = versions.iter().find(|version| version.name == query.name && version.mark == query.version);
    let Some(profile) = found.cloned() else {
        return Ok(
            Notice::warning("The site no longer has that version of the profile.").redirect(&head.back)
        );
    };

    let source = uploaded_source(&caller.store, head.site.key, &profile).await?;
    if let Some(source) = source.clone().filter(|_| query.format == "file") {
        let disposition = format!("attachment; filename=\"{}.rhai\"", quire_web::file_stem(&[&profile.name]));
        return Ok(([(header::CONTENT_DISPOSITION, disposition)], source).into_response());
    }

    head.back = source_href(&head, &profile);
    let choices = match head.can_operate {
        true => Some(UploadTargets::load(&caller, &head.site, None).await?.without_current()),
        false => None,
    };
    let choices = choices.filter(|choices| !choices.likely.is_empty());
    render(&SourcePage { frame: caller.frame(), head, profile, source, choices })
}

pub(super) async fn upload(caller: AdminCaller, Path(site): Path<String>, form: Multipart) -> SiteResult {
    let head = SiteHeader::load(&caller, &site, "/profiles", &FollowedJob::default()).await?;
    match read_source(form).await {
        Ok(source) => actions::start(&caller, &head.site, &JobKind::Script(source), &head.back).await,
        Err(why) => Ok(Notice::error(sentence(&why)).redirect(&head.back)),
    }
}

/// The text of the form's only field.
async fn read_source(mut form: Multipart) -> Result<String, String> {
    let unreadable = |error: axum::extract::multipart::MultipartError| match error.status() {
        StatusCode::PAYLOAD_TOO_LARGE => {
            format!("the file is too large: a profile has at most {} KiB", MAX_SCRIPT_BYTES >> 10)
        }
        _ => "the file did not arrive completely: upload it again".to_owned(),
    };

    let field = form.next_field().await.map_err(unreadable)?.ok_or("choose a profile file")?;
    let bytes = field.bytes().await.map_err(unreadable)?;
    decode_text(&bytes).map_err(|error| format!("this file is not a profile ({error}): choose a .rhai file"))
}
