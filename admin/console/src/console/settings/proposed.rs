//! The networks that an import proposes for a site, and the button that adds them to its settings.

use axum::Json;
use axum::extract::{Form, Path};
use axum::response::{IntoResponse as _, Redirect};
use ipnet::IpNet;
use quire_admin::import::networks::{ProposedNetwork, proposed_networks};
use quire_admin::model::href::site_href;
use quire_web::Notice;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::job_view::with_job;
use crate::console::pages::{FormResult, find_site};
use crate::console::settings::several::send_to_all;
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .post("/sites/{site}/proposed-networks", RouteAccess::Operator, add)
        .api(RouteAccess::Operator, routes!(list_proposed_networks))
}

async fn add(
    caller: AdminCaller,
    Path(site): Path<String>,
    Form(fields): Form<Vec<(String, String)>>,
) -> FormResult {
    let site = find_site(&caller, &site).await?;
    let back = format!("{}/networks", site_href(&site.name));

    let networks: Vec<String> = fields
        .iter()
        .filter(|(key, _)| key == "network")
        .filter_map(|(_, value)| value.parse::<IpNet>().ok())
        .map(|network| format!("\"{network}\""))
        .collect();
    if networks.is_empty() {
        return Ok(Notice::warning("Tick the networks to search first.").redirect(&back));
    }

    let text = format!("[discovery]\nsegments = [{}]\n", networks.join(", "));
    let sent = send_to_all(&caller.store, &[site], &text).await?;
    match sent.into_iter().collect::<Result<String, String>>() {
        Ok(job) => Ok(Redirect::to(&with_job(&back, &job)).into_response()),
        Err(why) => Ok(Notice::error(why).redirect(&back)),
    }
}

/// List the networks of a site's imported machines that it does not search yet.
#[utoipa::path(get, path = "/api/v1/sites/{site}/proposed-networks", tag = "sites",
    params(("site" = String, Path, description = "The site's name")),
    responses((status = 200, description = "The networks, by address", body = [ProposedNetwork])))]
async fn list_proposed_networks(
    caller: AdminCaller,
    Path(site): Path<String>,
) -> ManageResult<Json<Vec<ProposedNetwork>>> {
    let site = find_site(&caller, &site).await?;
    Ok(Json(proposed_networks(&caller.store, site.key).await?))
}
