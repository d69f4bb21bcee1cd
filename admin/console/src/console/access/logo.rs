//! The dealer's logo. Anybody can fetch it, because the form of a meter request shows it; only admins change it.

use axum::Json;
use axum::extract::multipart::MultipartRejection;
use axum::extract::{Multipart, State};
use axum::http::{StatusCode, header};
use axum::response::IntoResponse as _;
use quire_admin::model::ActionError;
use quire_admin::store::brand::{DealerBrand, MAX_LOGO_BYTES, logo_type};
use quire_web::Notice;
use quire_web::routes;
use serde::Deserialize;
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::pages::{FormResult, refuse_at, render};
use crate::console::{AdminCaller, AdminConsoleState, PageError, PageFrame, RouteAccess, RouteTable};

const HREF: &str = "/company/logo";
/// Far above the size limit of a logo. Even a photo is read completely, so that the browser gets the refusal and not a
/// closed connection.
const MAX_UPLOAD_BYTES: usize = 16 << 20;

pub(crate) fn routes() -> RouteTable {
    RouteTable::default()
        .get("/logo", RouteAccess::Public, serve_logo)
        .get(HREF, RouteAccess::Admin, show)
        .post(HREF, RouteAccess::Admin, upload)
        .body_limit(MAX_UPLOAD_BYTES)
        .post("/company/logo/remove", RouteAccess::Admin, remove)
        .api(RouteAccess::Admin, routes!(set_logo, remove_logo))
        .body_limit(2 * MAX_LOGO_BYTES)
}

async fn serve_logo(State(console): State<AdminConsoleState>) -> FormResult {
    let image = console.store.logo().await?.ok_or(PageError::NotFound)?;
    let content_type = logo_type(&image).ok_or(PageError::NotFound)?;
    Ok(([(header::CONTENT_TYPE, content_type)], image).into_response())
}

#[derive(askama::Template)]
#[template(path = "manage/logo.html")]
struct LogoPage {
    frame: PageFrame,
    brand: DealerBrand,
}

async fn show(caller: AdminCaller) -> FormResult {
    render(&LogoPage { frame: caller.frame(), brand: caller.store.brand().await? })
}

async fn upload(caller: AdminCaller, form: Result<Multipart, MultipartRejection>) -> FormResult {
    caller.store.require_all_customers("change the logo")?;

    let image = async { form.ok()?.next_field().await.ok()??.bytes().await.ok() }.await;
    match caller.store.set_logo(Some(image.unwrap_or_default().into())).await {
        Ok(()) => Ok(Notice::success("Saved the logo.").redirect(HREF)),
        Err(error) => refuse_at(HREF, error),
    }
}

async fn remove(caller: AdminCaller) -> FormResult {
    caller.store.set_logo(None).await?;
    Ok(Notice::success("Removed the logo.").redirect(HREF))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct LogoFile {
    /// A PNG, JPEG or WebP image of at most 256 KB, in base64.
    file: String,
}

/// Set the logo, which is then served at `/logo`. This needs an admin of all customers.
#[utoipa::path(put, path = "/api/v1/company/logo", tag = "company", request_body = LogoFile,
    responses((status = 204, description = "It is set")))]
async fn set_logo(caller: AdminCaller, Json(mut body): Json<LogoFile>) -> ManageResult<StatusCode> {
    body.file.retain(|c| !c.is_ascii_whitespace());
    let image = data_encoding::BASE64.decode(body.file.as_bytes());
    let image = image.map_err(|error| ActionError::invalid(format!("`file` is not in base64: {error}")))?;

    caller.store.set_logo(Some(image)).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Remove the logo. This needs an admin of all customers.
#[utoipa::path(delete, path = "/api/v1/company/logo", tag = "company",
    responses((status = 204, description = "There is no logo")))]
async fn remove_logo(caller: AdminCaller) -> ManageResult<StatusCode> {
    caller.store.set_logo(None).await?;
    Ok(StatusCode::NO_CONTENT)
}
