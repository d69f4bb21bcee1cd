//! The page of a site's uploaded profiles: the upload, the rollout of each version, and their removal.

use askama::Template;
use axum::extract::{Multipart, Path, Query};
use axum::http::StatusCode;
use quire_admin::jobs::{JobKind, MAX_SCRIPT_BYTES};
use quire_proto::input::decode_text;
use quire_proto::upstream::ReportedProfile;
use quire_web::Notice;
use quire_web::columns::Column;

use crate::console::job_view::FollowedJob;
use crate::console::list::{ListRequest, TableColumn, TableView};
use crate::console::site::{SiteHeader, SiteResult, actions, render};
use crate::console::{AdminCaller, PageFrame, sentence};

/// Size limit of the request. It is far above that of a profile, so that a wrong file gets a message and not a
/// closed connection.
pub(super) const MAX_UPLOAD_BYTES: usize = 4 << 20;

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
}

impl ProfilesPage {
    /// Whether this is the first of a profile's versions, whose row has the button that removes all.
    fn is_first_version(&self, version: &ReportedProfile) -> bool {
        let mut all = self.head.report().into_iter().flat_map(|report| &report.profiles);
        all.find(|other| other.name == version.name) == Some(version)
    }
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

    match table.export("profiles", PROFILE_CSV)? {
        Some(file) => Ok(file),
        None => render(&ProfilesPage { frame: caller.frame(), head, table }),
    }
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
