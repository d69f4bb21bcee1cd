//! The HTTP API for sites' settings: read them, preview a change, and send it to one site or to several.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use quire_admin::clock;
use quire_admin::jobs::{self, JobLine, SettingsUpdate};
use quire_admin::model::{ActionError, SiteLine, SiteState};
use quire_admin::store::AdminStore;
use quire_coordinator::settings::{self, BadSettings};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use quire_web::settings_form::unified_diff;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::AdminApiError;
use crate::console::settings::several::send_to_all;
use crate::console::settings::{SettingsTarget, check_for_sites, check_text};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

/// The most sites in one request.
const MAX_SITES: usize = 2000;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(get_site_settings))
        .api(RouteAccess::Operator, routes!(change_site_settings))
        .takes_settings()
        .api(RouteAccess::Operator, routes!(merge_settings))
        .takes_settings()
        .api(RouteAccess::Operator, routes!(preview_settings))
        .takes_settings()
}

/// A site's settings, as it last reported them.
#[derive(Serialize, ToSchema)]
struct SiteSettingsBody {
    /// The site's name.
    site: String,
    /// The `base_version` for a change. 0 before the first settings.
    version: u64,
    /// TOML without comments. Secrets and withheld addresses are masked, and may be sent back as they are.
    toml: String,
}

/// A change of one site's settings.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SettingsChangeBody {
    /// The settings as TOML.
    #[schema(example = "[metering]\nevery = \"4h\"\n")]
    toml: String,
    /// Add to the site's settings instead of replacing them.
    #[serde(default)]
    merge: bool,
    /// Allow an empty text.
    #[serde(default)]
    force: bool,
    /// The version that was edited. The change is refused if the site has another one.
    base_version: Option<u64>,
}

/// An addition to the settings of several sites.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SettingsMergeBody {
    /// The sites' names.
    #[schema(min_items = 1, max_items = 2000)]
    sites: Vec<String>,
    /// TOML with only the keys and entries to add or replace.
    #[schema(example = "[metering]\nevery = \"4h\"\n")]
    toml: String,
}

/// A change to compare with sites' settings.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct SettingsPreviewBody {
    /// The sites' names.
    #[schema(min_items = 1, max_items = 2000)]
    sites: Vec<String>,
    /// The settings as TOML.
    #[schema(example = "[metering]\nevery = \"4h\"\n")]
    toml: String,
    /// Add to each site's settings instead of replacing them.
    #[serde(default)]
    merge: bool,
}

/// The result for one of several sites.
#[serde_with::skip_serializing_none]
#[derive(Serialize, ToSchema)]
struct SiteSettingsResult {
    /// The site's name.
    site: String,
    /// The id of the job that was created.
    job: Option<String>,
    /// In a preview: the changed lines, without secrets. Absent if the site's settings are not known.
    diff: Option<String>,
    /// Why the site does not take the change.
    error: Option<String>,
}

/// A result for each site, in the order of the request.
#[derive(Serialize, ToSchema)]
struct SiteSettingsResults {
    /// A site that was named twice has one.
    results: Vec<SiteSettingsResult>,
}

fn invalid(bad: BadSettings) -> ActionError {
    ActionError::invalid(bad.to_string())
}

/// The sites with these names, without repeats. If several share a name, the one that is not revoked wins, or else the
/// newest.
async fn find_sites(store: &AdminStore, names: &[String]) -> Result<Vec<SiteLine>, ActionError> {
    if !(1..=MAX_SITES).contains(&names.len()) {
        return Err(ActionError::invalid(format!("`sites` must name 1 to {MAX_SITES} sites")));
    }

    let mut found: Vec<SiteLine> = Vec::new();
    for name in names {
        let named = store.sites_named(Some(name), clock::now()).await?;
        let site = named.into_iter().max_by_key(|site| (site.state != SiteState::Revoked, site.key));
        let site = site.ok_or_else(|| ActionError::NotFound(format!("there is no site `{name}`")))?;
        if found.iter().all(|other| other.key != site.key) {
            found.push(site);
        }
    }

    Ok(found)
}

async fn find_target(store: &AdminStore, name: String) -> Result<SettingsTarget, ActionError> {
    let site = find_sites(store, &[name]).await?.swap_remove(0);
    SettingsTarget::load(store, site).await
}

/// Returns a site's settings, with secrets masked.
#[utoipa::path(get, path = "/api/v1/sites/{site}/settings", tag = "settings",
    params(("site" = String, Path, description = "The site's name")),
    responses(
        (status = 200, description = "The settings of the site's latest report", body = SiteSettingsBody),
        (status = 404, description = "There is no such site", body = ApiErrorBody),
        (status = 409, description = "The site has not reported its settings", body = ApiErrorBody),
    ))]
async fn get_site_settings(
    caller: AdminCaller,
    Path(site): Path<String>,
) -> Result<Json<SiteSettingsBody>, AdminApiError> {
    let target = find_target(&caller.store, site).await?;
    let reported = target.reported().ok_or_else(|| ActionError::conflict(target.why_unknown().to_owned()))?;

    Ok(Json(SiteSettingsBody {
        site: target.site.name.clone(),
        version: reported.version,
        toml: reported.toml.clone(),
    }))
}

/// Replaces a site's settings, or merges into them.
#[utoipa::path(post, path = "/api/v1/sites/{site}/settings", tag = "settings",
    params(("site" = String, Path, description = "The site's name")),
    request_body = SettingsChangeBody,
    responses(
        (status = 202, description = "The job that carries the change", body = JobLine),
        (status = 400, description = "The settings are invalid", body = ApiErrorBody),
        (status = 404, description = "There is no such site", body = ApiErrorBody),
        (status = 409, description = "The settings were changed meanwhile, or the site cannot take the job", body = ApiErrorBody),
    ))]
async fn change_site_settings(
    caller: AdminCaller,
    Path(site): Path<String>,
    Json(body): Json<SettingsChangeBody>,
) -> Result<(StatusCode, Json<JobLine>), AdminApiError> {
    let SettingsChangeBody { toml: text, merge, force, base_version } = body;
    let target = find_target(&caller.store, site).await?;

    if let Some((base, reported)) = base_version.zip(target.reported())
        && base < reported.version
    {
        let current = reported.version;
        let why = format!(
            "the settings were changed meanwhile, from version {base} to {current}: get them and edit them again"
        );
        return Err(ActionError::conflict(why).into());
    }

    check_text(&text, merge).map_err(invalid)?;

    let id = target.send(&caller.store, SettingsUpdate { text, merge, force, base_version }).await?;
    let job = jobs::job(&caller.store, &id)
        .await?
        .ok_or_else(|| ActionError::NotFound(format!("there is no job `{id}`")))?;
    Ok((StatusCode::ACCEPTED, Json(job)))
}

/// Merges one change into the settings of several sites.
#[utoipa::path(post, path = "/api/v1/settings", tag = "settings",
    request_body = SettingsMergeBody,
    responses(
        (status = 202, description = "For each site, its job or why it gets none", body = SiteSettingsResults),
        (status = 400, description = "The settings are invalid or empty", body = ApiErrorBody),
        (status = 404, description = "One of the sites does not exist, and nothing was sent", body = ApiErrorBody),
    ))]
async fn merge_settings(
    caller: AdminCaller,
    Json(body): Json<SettingsMergeBody>,
) -> Result<(StatusCode, Json<SiteSettingsResults>), AdminApiError> {
    let sites = find_sites(&caller.store, &body.sites).await?;
    if settings::is_blank(&body.toml) {
        return Err(ActionError::invalid("`toml` is empty, so there is nothing to merge").into());
    }
    check_for_sites(&body.toml, true, sites.len()).map_err(invalid)?;

    let sent = send_to_all(&caller.store, &sites, &body.toml).await?;
    let mut results = Vec::new();
    for (site, outcome) in sites.into_iter().zip(sent) {
        let (job, error) = match outcome {
            Ok(job) => (Some(job), None),
            Err(why) => (None, Some(why)),
        };
        results.push(SiteSettingsResult { site: site.name, job, diff: None, error });
    }

    Ok((StatusCode::ACCEPTED, Json(SiteSettingsResults { results })))
}

/// Shows what a change would do at each site. Nothing is sent.
#[utoipa::path(post, path = "/api/v1/settings/preview", tag = "settings",
    request_body = SettingsPreviewBody,
    responses(
        (status = 200, description = "For each site, the diff or why it would refuse", body = SiteSettingsResults),
        (status = 400, description = "The settings are invalid", body = ApiErrorBody),
        (status = 404, description = "One of the sites does not exist", body = ApiErrorBody),
    ))]
async fn preview_settings(
    caller: AdminCaller,
    Json(body): Json<SettingsPreviewBody>,
) -> Result<Json<SiteSettingsResults>, AdminApiError> {
    let sites = find_sites(&caller.store, &body.sites).await?;
    check_for_sites(&body.toml, body.merge, sites.len()).map_err(invalid)?;

    let mut results = Vec::new();
    for site in sites {
        let target = SettingsTarget::load(&caller.store, site).await?;
        let diff = match body.merge {
            true => target.merged(&body.toml).map(|(before, after)| unified_diff(before, &after)),
            false => target.reported().map(|before| unified_diff(&before.toml, &body.toml)),
        };
        let error = if body.merge { target.why_not_merged(&body.toml) } else { target.why_refused() };
        results.push(SiteSettingsResult { error, site: target.site.name, diff, job: None });
    }

    Ok(Json(SiteSettingsResults { results }))
}
