//! The page and the API with which an admin sets up single sign-on.

use askama::Template;
use axum::http::StatusCode;
use axum::{Form, Json};
use quire_admin::sso::CALLBACK_PATH;
use quire_admin::sso::settings::{SsoSettings, SsoStatus, remove_provider, set_provider, sso_status};
use quire_web::Notice;
use quire_web::api::ApiErrorBody;
use quire_web::routes;

use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, render, render_again};
use crate::console::{AdminCaller, PageError, PageFrame, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/sso", RouteAccess::Admin, show)
        .post("/sso", RouteAccess::Admin, save)
        .post("/sso/remove", RouteAccess::Admin, remove)
        .api(RouteAccess::Admin, routes!(get_sso, set_sso, remove_sso))
}

#[derive(Template)]
#[template(path = "manage/sso.html")]
struct SsoPage {
    frame: PageFrame,
    configured: bool,
    typed: SsoSettings,
    redirect_uri: String,
    problem: String,
}

async fn page(caller: &AdminCaller) -> Result<SsoPage, PageError> {
    let SsoStatus { configured, provider } = sso_status(&caller.store).await?;
    let redirect_uri = format!("{}{CALLBACK_PATH}", caller.console_url());

    Ok(SsoPage {
        frame: caller.frame(),
        configured,
        typed: provider.unwrap_or_default(),
        redirect_uri,
        problem: String::new(),
    })
}

async fn show(caller: AdminCaller) -> FormResult {
    render(&page(&caller).await?)
}

async fn save(caller: AdminCaller, Form(typed): Form<SsoSettings>) -> FormResult {
    match set_provider(&caller.store, &typed).await {
        Ok(_) => {
            let message =
                "Single sign-on is on. To try it, connect your company account on your account page.";
            Ok(Notice::success(message).redirect("/sso"))
        }
        Err(error) => {
            let page = page(&caller).await?;
            render_again(error, |problem| SsoPage { typed, problem, ..page })
        }
    }
}

async fn remove(caller: AdminCaller) -> FormResult {
    remove_provider(&caller.store).await?;
    Ok(Notice::success("Single sign-on is off.").redirect("/sso"))
}

/// Get the settings of single sign-on.
#[utoipa::path(get, path = "/api/v1/sso", tag = "users",
    responses((status = 200, description = "The settings, without the client secret", body = SsoStatus)))]
async fn get_sso(caller: AdminCaller) -> ManageResult<Json<SsoStatus>> {
    Ok(Json(sso_status(&caller.store).await?))
}

/// Set up single sign-on with an OpenID provider. This needs an admin of all customers.
#[utoipa::path(put, path = "/api/v1/sso", tag = "users", request_body = SsoSettings,
    responses((status = 200, description = "The settings, without the client secret", body = SsoStatus),
              (status = 409, description = "Discovery failed, or no admin has a password", body = ApiErrorBody)))]
async fn set_sso(caller: AdminCaller, Json(body): Json<SsoSettings>) -> ManageResult<Json<SsoStatus>> {
    set_provider(&caller.store, &body).await?;
    get_sso(caller).await
}

/// Turn off single sign-on, and log its users out. This needs an admin of all customers.
#[utoipa::path(delete, path = "/api/v1/sso", tag = "users", responses((status = 204, description = "It is off")))]
async fn remove_sso(caller: AdminCaller) -> ManageResult<StatusCode> {
    remove_provider(&caller.store).await?;
    Ok(StatusCode::NO_CONTENT)
}
