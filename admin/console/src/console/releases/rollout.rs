//! The Updates page, and the API for releases and the roll-out.

use askama::Template;
use axum::Json;
use axum::extract::Form;
use axum::http::StatusCode;
use quire_admin::clock;
use quire_admin::list::ListFilter;
use quire_admin::model::href::{device_href, site_href};
use quire_admin::model::{ActionError, ReleaseState, SiteLine};
use quire_admin::releases::catalog::{ReleaseLine, release_lines};
use quire_admin::releases::rollout::{
    self, DEFAULT_OBSERVE, DEFAULT_WAIT, DEFAULT_WAVE_SIZE, NewRollout, ROLLOUT_COLUMNS, RolloutAction,
    RolloutSiteLine, RolloutSiteState, RolloutState, RolloutStatus, rollout_status,
};
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest, TableColumn, TableView};
use crate::console::manage::rights::PostedFields;
use crate::console::pages::{FormResult, refuse_at, render, render_again};
use crate::console::site::wording::reword;
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable, sentence};

const HREF: &str = "/updates";
const COLUMNS: &[TableColumn] = &[
    ("site", "Site", ""),
    ("wave", "Wave", "extra"),
    ("versions", "Version", "extra"),
    ("state", "State", ""),
];
/// How many of its lost printers a site's row links to.
const MAX_LINKED_DEVICES: usize = 10;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Viewer, show)
        .post(HREF, RouteAccess::Admin, start)
        .post("/updates/actions", RouteAccess::Admin, act)
        .api(RouteAccess::Viewer, routes!(list_releases))
        .api(RouteAccess::Viewer, routes!(get_rollout))
        .api(RouteAccess::Admin, routes!(start_rollout))
        .api(RouteAccess::Admin, routes!(act_on_rollout))
}

#[derive(Template)]
#[template(path = "releases/updates.html")]
struct UpdatesPage {
    frame: PageFrame,
    status: RolloutStatus,
    table: TableView<RolloutSiteLine>,
    releases: Vec<ReleaseLine>,
    /// The possible canaries.
    sites: Vec<SiteLine>,
    typed: PostedFields,
    problem: String,
}

/// How the page shows the state of the roll-out.
struct RolloutStateText {
    word: &'static str,
    /// The CSS class of `word`.
    tone: &'static str,
    /// What happens next.
    outlook: &'static str,
}

impl UpdatesPage {
    async fn load(caller: &AdminCaller, list: &ListRequest, typed: PostedFields) -> Result<Self, PageError> {
        let store = list.store();
        let now = clock::now();
        let status = rollout_status(store, now).await?;
        let releases = release_lines(store, now).await?;
        let table = TableView::new(status.sites.clone(), list, COLUMNS).await?;

        let mut sites = if status.state.is_replaceable() { store.sites(now).await? } else { Vec::new() };
        sites.retain(SiteLine::is_alive);

        Ok(UpdatesPage {
            frame: caller.frame(),
            status,
            table,
            releases,
            sites,
            typed,
            problem: String::new(),
        })
    }

    /// Why the roll-out stopped. If the stored reason ends with the detail of the site that stopped it, that detail is
    /// reworded.
    fn reason(&self) -> Option<String> {
        let reason = self.status.reason.as_deref()?;
        let reworded = self.status.sites.iter().find_map(|site| {
            let detail = site.detail.as_deref()?;
            let summary = reason.strip_suffix(detail)?.strip_suffix(": ")?;
            Some(format!("{} {}", sentence(summary), reword(detail, site.coded.as_ref())))
        });

        Some(reworded.unwrap_or_else(|| sentence(reason)))
    }

    fn can_act(&self) -> bool {
        self.frame.is_admin && self.frame.has_all_customers
    }

    fn state(&self) -> RolloutStateText {
        let (word, tone, outlook) = match self.status.state {
            RolloutState::Running => ("Running", "good", "Each site installs within its own update window."),
            RolloutState::Paused => {
                ("Paused", "warn", "Sites stop installing as soon as they hear of the pause.")
            }
            RolloutState::Stopped => (
                "Stopped",
                "bad",
                "Resume to go on without the sites that failed, or start a roll-out of a corrected release.",
            ),
            RolloutState::Done => {
                ("Done", "good", "Skipped and new sites are still updated as soon as they can be.")
            }
            RolloutState::Cancelled | RolloutState::None => {
                ("Cancelled", "off", "Updated sites keep the release.")
            }
        };
        RolloutStateText { word, tone, outlook }
    }

    /// The label and the number of sites of each tile.
    fn tiles(&self) -> [(&'static str, usize); 5] {
        use RolloutSiteState::{
            Cancelled, Current, Failed, Late, Observing, PrintersLost, RolledBack, Skipped, Updated,
            Updating, Waiting,
        };
        let count = |states: &[RolloutSiteState]| {
            self.status.sites.iter().filter(|site| states.contains(&site.state)).count()
        };

        [
            ("Up to date", count(&[Updated, Current])),
            ("In progress", count(&[Updating, Late, Observing])),
            ("Waiting", count(&[Waiting])),
            ("Skipped", count(&[Skipped, Cancelled])),
            ("Failed", count(&[Failed, RolledBack, PrintersLost])),
        ]
    }

    /// The options of the release field.
    fn versions(&self) -> Vec<(&str, &str)> {
        let ready = self.releases.iter().filter(|release| release.state == ReleaseState::Ready);
        let mut versions: Vec<_> =
            ready.map(|release| (release.version.as_str(), release.version.as_str())).collect();
        versions.dedup();
        versions
    }

    /// What was typed into a field, or else its default.
    fn value(&self, name: &str) -> String {
        if let Some((_, value)) = self.typed.iter().find(|(key, _)| key == name) {
            return value.trim().to_owned();
        }

        match name {
            "wave_size" => DEFAULT_WAVE_SIZE.to_string(),
            "observe" => DEFAULT_OBSERVE.to_owned(),
            "wait" => DEFAULT_WAIT.to_owned(),
            _ => String::new(),
        }
    }

    fn canaries(&self) -> impl Iterator<Item = &String> {
        self.typed.iter().filter(|(key, _)| key == "canary").map(|(_, site)| site)
    }

    fn is_canary(&self, site: &str) -> bool {
        self.canaries().any(|canary| canary == site)
    }
}

fn wave_label(line: &RolloutSiteLine) -> String {
    match line.wave {
        Some(0) => "Canary".to_owned(),
        Some(wave) => wave.to_string(),
        None => String::new(),
    }
}

fn lost_device_hrefs(line: &RolloutSiteLine) -> Vec<String> {
    line.lost_devices.iter().take(MAX_LINKED_DEVICES).map(|id| device_href(&line.site, id)).collect()
}

async fn show(caller: AdminCaller, list: ListRequest) -> FormResult {
    let page = UpdatesPage::load(&caller, &list, Vec::new()).await?;
    match page.table.export("rollout", ROLLOUT_COLUMNS)? {
        Some(download) => Ok(download),
        None => render(&page),
    }
}

async fn start(caller: AdminCaller, list: ListRequest, Form(fields): Form<PostedFields>) -> FormResult {
    let page = UpdatesPage::load(&caller, &list, fields).await?;
    let new = NewRollout {
        version: page.value("version"),
        canaries: page.canaries().cloned().collect(),
        wave_size: Some(page.value("wave_size").parse().unwrap_or(0)),
        observe: Some(page.value("observe")),
        wait: Some(page.value("wait")),
    };

    match rollout::start_rollout(&caller.store, &new, clock::now()).await {
        Ok(()) => Ok(Notice::success(format!("Started the roll-out of {}.", new.version)).redirect(HREF)),
        Err(error) => render_again(error, |problem| UpdatesPage { problem, ..page }),
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct RolloutChange {
    action: RolloutAction,
}

async fn act(caller: AdminCaller, Form(change): Form<RolloutChange>) -> FormResult {
    let message = match change.action {
        RolloutAction::Pause => "The roll-out is paused.",
        RolloutAction::Resume => "The roll-out goes on.",
        RolloutAction::Cancel => "The roll-out is cancelled.",
    };

    match rollout::act_on_rollout(&caller.store, change.action, clock::now()).await {
        Ok(()) => Ok(Notice::success(message).redirect(HREF)),
        Err(error) => refuse_at(HREF, error),
    }
}

/// List releases. They are the same for all customers.
#[utoipa::path(get, path = "/api/v1/releases", tag = "updates", params(CustomerParams),
    responses((status = 200, description = "One for each version and platform, newest first", body = [ReleaseLine])))]
async fn list_releases(list: ListRequest) -> ManageResult<Json<Vec<ReleaseLine>>> {
    Ok(Json(release_lines(list.store(), clock::now()).await?))
}

/// Get the latest roll-out.
#[utoipa::path(get, path = "/api/v1/rollout", tag = "updates", params(ListFilter),
    responses((status = 200, description = "The roll-out", body = RolloutStatus),
              (status = 404, description = "No such site or customer", body = ApiErrorBody)))]
async fn get_rollout(list: ListRequest) -> ManageResult<Json<RolloutStatus>> {
    let status = rollout_status(list.store(), clock::now()).await?;
    Ok(Json(RolloutStatus { sites: list.scope.keep(status.sites).await?, ..status }))
}

async fn current_status(caller: &AdminCaller) -> Result<Json<RolloutStatus>, ActionError> {
    Ok(Json(rollout_status(&caller.store, clock::now()).await?))
}

/// Start a roll-out. Needs an admin of all customers.
#[utoipa::path(post, path = "/api/v1/rollout", tag = "updates", request_body = NewRollout,
    responses((status = 201, description = "The roll-out", body = RolloutStatus),
              (status = 404, description = "No such canary site", body = ApiErrorBody),
              (status = 409, description = "Another one is running or paused, or a canary cannot take the release", body = ApiErrorBody)))]
async fn start_rollout(
    caller: AdminCaller,
    Json(new): Json<NewRollout>,
) -> ManageResult<(StatusCode, Json<RolloutStatus>)> {
    rollout::start_rollout(&caller.store, &new, clock::now()).await?;
    Ok((StatusCode::CREATED, current_status(&caller).await?))
}

/// Pause, resume or cancel the roll-out. Needs an admin of all customers.
#[utoipa::path(post, path = "/api/v1/rollout/actions", tag = "updates", request_body = RolloutChange,
    responses((status = 200, description = "The roll-out", body = RolloutStatus),
              (status = 409, description = "Its state does not allow that", body = ApiErrorBody)))]
async fn act_on_rollout(
    caller: AdminCaller,
    Json(change): Json<RolloutChange>,
) -> ManageResult<Json<RolloutStatus>> {
    rollout::act_on_rollout(&caller.store, change.action, clock::now()).await?;
    Ok(current_status(&caller).await?)
}
