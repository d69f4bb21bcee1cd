//! The page and the API for the recovery from a restore. `address` has those for a move of the Web Admin.

mod address;

use askama::Template;
use axum::Json;
use axum::extract::Form;
use quire_admin::clock;
use quire_admin::model::ActionError;
use quire_admin::model::href::site_href;
use quire_admin::sites::recovery::{self, RecoveryDecision, RecoveryState};
use quire_proto::id::Millis;
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, PageFrame, RouteAccess, RouteTable};

const HREF: &str = "/recovery";
/// How many sites the page names. The list of sites has the others.
const SITES_SHOWN: usize = 20;

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get(HREF, RouteAccess::Admin, show)
        .post(HREF, RouteAccess::Admin, submit)
        .api(RouteAccess::Admin, routes!(get_recovery, decide_recovery))
        .merge(address::routes())
}

#[derive(Template)]
#[template(path = "recovery/recovery.html")]
struct RecoveryPage {
    frame: PageFrame,
    now: Millis,
    recovery: RecoveryState,
}

async fn load(caller: &AdminCaller) -> Result<RecoveryState, ActionError> {
    let now = clock::now();
    let sites = caller.store.current_sites(now).await?;
    recovery::state(&caller.store, &sites, now).await
}

async fn show(caller: AdminCaller) -> FormResult {
    render(&RecoveryPage { recovery: load(&caller).await?, frame: caller.frame(), now: clock::now() })
}

async fn submit(caller: AdminCaller, Form(decision): Form<RecoveryDecision>) -> FormResult {
    match recovery::decide(&caller.store, &decision, clock::now()).await {
        Ok(result) => Ok(Notice::success(result).redirect(HREF)),
        Err(error) => refuse_at(HREF, error),
    }
}

/// Get what is left to do after a restore of the Web Admin.
#[utoipa::path(get, path = "/api/v1/recovery", tag = "sites",
    responses((status = 200, description = "The state of the recovery", body = RecoveryState)))]
async fn get_recovery(caller: AdminCaller) -> ManageResult<Json<RecoveryState>> {
    Ok(Json(load(&caller).await?))
}

/// Decide on a recovery. Needs an admin of all customers.
#[utoipa::path(post, path = "/api/v1/recovery", tag = "sites", request_body = RecoveryDecision,
    responses((status = 200, description = "The state after the decision", body = RecoveryState),
              (status = 409, description = "The id is not listed, or the name is in use", body = ApiErrorBody)))]
async fn decide_recovery(
    caller: AdminCaller,
    Json(decision): Json<RecoveryDecision>,
) -> ManageResult<Json<RecoveryState>> {
    recovery::decide(&caller.store, &decision, clock::now()).await?;
    Ok(Json(load(&caller).await?))
}
