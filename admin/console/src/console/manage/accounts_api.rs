//! The API that manages users, their sessions, and tokens.

use axum::Json;
use axum::extract::Path;
use axum::http::StatusCode;
use quire_admin::clock;
use quire_admin::delivery::invitation::{UserLink, send_user_link};
use quire_admin::delivery::totp_notice::{TotpNotice, turn_off_totp};
use quire_admin::model::ActionError;
use quire_admin::store::accounts::sessions::SessionLine;
use quire_admin::store::accounts::tokens::{DEFAULT_TTL, NewApiToken, TokenLine, parse_ttl};
use quire_admin::store::accounts::users::UserLine;
use quire_admin::store::accounts::{AccountRights, AdminRole};
use quire_web::api::ApiErrorBody;
use quire_web::routes;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::console::error::ManageResult;
use crate::console::list::{CustomerParams, ListRequest};
use crate::console::{AdminCaller, RouteAccess, RouteTable};

pub(super) fn routes() -> RouteTable {
    RouteTable::default()
        .api(RouteAccess::Viewer, routes!(get_caller))
        .api(RouteAccess::Admin, routes!(list_users, invite_user))
        .api(RouteAccess::Admin, routes!(get_user, change_user, remove_user))
        .api(RouteAccess::Admin, routes!(renew_user_link))
        .api(RouteAccess::Admin, routes!(remove_user_totp))
        .api(RouteAccess::Admin, routes!(list_sessions, end_all_sessions))
        .api(RouteAccess::Admin, routes!(end_session))
        .api(RouteAccess::Admin, routes!(list_tokens, create_token))
        .api(RouteAccess::Admin, routes!(revoke_token))
        .api(RouteAccess::Admin, routes!(take_over_token))
}

/// The rights that a request asks for. It must ask for all customers explicitly, so that a forgotten key grants
/// nothing.
fn requested_rights(
    role: AdminRole,
    all_customers: bool,
    customers: Vec<String>,
) -> Result<AccountRights, ActionError> {
    if all_customers != customers.is_empty() {
        return Err(ActionError::invalid("give either `customers` or `\"all_customers\": true`"));
    }

    Ok(AccountRights { role, customers: (!all_customers).then_some(customers) })
}

#[derive(Serialize, ToSchema)]
struct CallerRights {
    /// As the audit log names the caller.
    name: String,
    role: AdminRole,
    all_customers: bool,
    /// Every customer that the caller sees.
    customers: Vec<String>,
}

/// Get the caller's name and rights.
#[utoipa::path(get, path = "/api/v1/me", tag = "users",
    responses((status = 200, description = "The caller", body = CallerRights)))]
async fn get_caller(caller: AdminCaller) -> ManageResult<Json<CallerRights>> {
    Ok(Json(CallerRights {
        name: caller.name().to_owned(),
        role: caller.role,
        all_customers: caller.store.is_unrestricted(),
        customers: caller.store.customers().await?.into_iter().map(|customer| customer.name).collect(),
    }))
}

/// List the users whose customers are all the caller's.
#[utoipa::path(get, path = "/api/v1/users", tag = "users", params(CustomerParams),
    responses((status = 200, description = "Users, by email address", body = [UserLine])))]
async fn list_users(list: ListRequest) -> ManageResult<Json<Vec<UserLine>>> {
    Ok(Json(list.scope.keep(list.store().users().await?).await?))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserInvitation {
    email: String,
    role: AdminRole,
    /// Customer names. Either these or `all_customers` are required.
    #[serde(default)]
    customers: Vec<String>,
    #[serde(default)]
    all_customers: bool,
}

async fn user_link(caller: &AdminCaller, user: UserLine) -> ManageResult<Json<UserLink>> {
    Ok(Json(send_user_link(&caller.store, &user, caller.console_url()).await?))
}

/// Add a user. The invitation is mailed if there is a relay.
#[utoipa::path(post, path = "/api/v1/users", tag = "users", request_body = UserInvitation,
    responses((status = 201, description = "The invitation link", body = UserLink),
              (status = 404, description = "No such customer", body = ApiErrorBody),
              (status = 409, description = "The user exists", body = ApiErrorBody)))]
async fn invite_user(
    caller: AdminCaller,
    Json(body): Json<UserInvitation>,
) -> ManageResult<(StatusCode, Json<UserLink>)> {
    let rights = requested_rights(body.role, body.all_customers, body.customers)?;
    let user = caller.store.add_user(&body.email, &rights, None, clock::now()).await?;

    Ok((StatusCode::CREATED, user_link(&caller, user).await?))
}

/// Get one user.
#[utoipa::path(get, path = "/api/v1/users/{email}", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 200, description = "The user", body = UserLine)))]
async fn get_user(caller: AdminCaller, Path(email): Path<String>) -> ManageResult<Json<UserLine>> {
    Ok(Json(caller.store.user(&email).await?))
}

/// What is left out stays as it is.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct UserChange {
    role: Option<AdminRole>,
    customers: Option<Vec<String>>,
    all_customers: Option<bool>,
    /// A disabled user cannot log in, and keeps rights and credentials.
    disabled: Option<bool>,
}

/// Change a user's role or customers, or disable or enable the user.
#[utoipa::path(patch, path = "/api/v1/users/{email}", tag = "users", request_body = UserChange,
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 200, description = "The user", body = UserLine),
              (status = 409, description = "The user is the last admin", body = ApiErrorBody)))]
async fn change_user(
    caller: AdminCaller,
    Path(email): Path<String>,
    Json(body): Json<UserChange>,
) -> ManageResult<Json<UserLine>> {
    let user = caller.store.user(&email).await?;

    let all_customers = body.all_customers.unwrap_or(user.granted.all_customers && body.customers.is_none());
    let current_customers = if all_customers { Vec::new() } else { user.granted.customers };
    let customers = body.customers.unwrap_or(current_customers);
    let rights = requested_rights(body.role.unwrap_or(user.role), all_customers, customers)?;

    let mut user = caller.store.set_user_rights(&email, &rights).await?;
    if let Some(disabled) = body.disabled {
        user = caller.store.set_user_disabled(&email, disabled, clock::now()).await?;
    }

    Ok(Json(user))
}

/// Remove a user.
#[utoipa::path(delete, path = "/api/v1/users/{email}", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 204, description = "Removed"),
              (status = 409, description = "The user is the last admin", body = ApiErrorBody)))]
async fn remove_user(caller: AdminCaller, Path(email): Path<String>) -> ManageResult<StatusCode> {
    caller.store.remove_user(&email, false).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Make a new invitation or reset link, in place of the earlier one.
#[utoipa::path(post, path = "/api/v1/users/{email}/link", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 200, description = "The link", body = UserLink),
              (status = 409, description = "The user is disabled", body = ApiErrorBody)))]
async fn renew_user_link(caller: AdminCaller, Path(email): Path<String>) -> ManageResult<Json<UserLink>> {
    user_link(&caller, caller.store.user(&email).await?).await
}

/// Turn off a user's TOTP. The Web Admin mails the user, if it has a mail relay.
#[utoipa::path(delete, path = "/api/v1/users/{email}/totp", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 204, description = "It is off")))]
async fn remove_user_totp(caller: AdminCaller, Path(email): Path<String>) -> ManageResult<StatusCode> {
    let user = caller.store.user(&email).await?;
    if let TotpNotice::NotMailed(why) = turn_off_totp(&caller.store, &user).await? {
        tracing::warn!(
            %why,
            user = %user.email,
            "an admin turned off two-step login, but the mail to the user failed: tell the user yourself"
        );
    }

    Ok(StatusCode::NO_CONTENT)
}

/// List a user's sessions.
#[utoipa::path(get, path = "/api/v1/users/{email}/sessions", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 200, description = "Sessions, newest first", body = [SessionLine])))]
async fn list_sessions(
    caller: AdminCaller,
    Path(email): Path<String>,
) -> ManageResult<Json<Vec<SessionLine>>> {
    let user = caller.store.user(&email).await?;
    Ok(Json(caller.store.sessions(&user, clock::now()).await?))
}

/// End all sessions of a user.
#[utoipa::path(delete, path = "/api/v1/users/{email}/sessions", tag = "users",
    params(("email" = String, Path, description = "The user's email address")),
    responses((status = 204, description = "Ended")))]
async fn end_all_sessions(caller: AdminCaller, Path(email): Path<String>) -> ManageResult<StatusCode> {
    let user = caller.store.user(&email).await?;
    caller.store.end_sessions(&user, None, "session.revoke").await?;
    Ok(StatusCode::NO_CONTENT)
}

/// End one session of a user.
#[utoipa::path(delete, path = "/api/v1/users/{email}/sessions/{session}", tag = "users",
    params(("email" = String, Path, description = "The user's email address"),
           ("session" = String, Path, description = "The session's id")),
    responses((status = 204, description = "Ended")))]
async fn end_session(
    caller: AdminCaller,
    Path((email, id)): Path<(String, String)>,
) -> ManageResult<StatusCode> {
    let user = caller.store.user(&email).await?;
    caller.store.end_sessions(&user, Some(&id), "session.revoke").await?;
    Ok(StatusCode::NO_CONTENT)
}

/// List the tokens whose customers are all the caller's.
#[utoipa::path(get, path = "/api/v1/tokens", tag = "tokens", params(CustomerParams),
    responses((status = 200, description = "Tokens without their secrets, oldest first", body = [TokenLine])))]
async fn list_tokens(list: ListRequest) -> ManageResult<Json<Vec<TokenLine>>> {
    Ok(Json(list.scope.keep(list.store().api_tokens(clock::now()).await?).await?))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct TokenOrder {
    /// What it is for.
    name: String,
    role: AdminRole,
    /// Customer names. Either these or `all_customers` are required.
    #[serde(default)]
    customers: Vec<String>,
    #[serde(default)]
    all_customers: bool,
    /// Its lifetime, such as `90d`, or `never`. By default `365d`.
    ttl: Option<String>,
}

#[derive(Serialize, ToSchema)]
struct CreatedToken {
    /// The secret. It is returned only once.
    token: String,
    #[serde(flatten)]
    line: TokenLine,
}

/// Create a token.
#[utoipa::path(post, path = "/api/v1/tokens", tag = "tokens", request_body = TokenOrder,
    responses((status = 201, description = "The token with its secret", body = CreatedToken),
              (status = 404, description = "No such customer", body = ApiErrorBody)))]
async fn create_token(
    caller: AdminCaller,
    Json(body): Json<TokenOrder>,
) -> ManageResult<(StatusCode, Json<CreatedToken>)> {
    let rights = requested_rights(body.role, body.all_customers, body.customers)?;
    let new = NewApiToken {
        name: Some(body.name),
        rights,
        ttl: parse_ttl(body.ttl.as_deref().unwrap_or(DEFAULT_TTL))?,
    };

    let (line, token) = caller.store.create_api_token(&new, clock::now()).await?;
    Ok((StatusCode::CREATED, Json(CreatedToken { token, line })))
}

/// Revoke a token.
#[utoipa::path(delete, path = "/api/v1/tokens/{token}", tag = "tokens",
    params(("token" = String, Path, description = "The token's id")),
    responses((status = 204, description = "Revoked")))]
async fn revoke_token(caller: AdminCaller, Path(id): Path<String>) -> ManageResult<StatusCode> {
    caller.store.revoke_api_token(&id, clock::now()).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Make a token depend on the caller's user in place of its owner, which ends a suspension.
#[utoipa::path(post, path = "/api/v1/tokens/{token}/take-over", tag = "tokens",
    params(("token" = String, Path, description = "The token's id")),
    responses((status = 200, description = "The token", body = TokenLine)))]
async fn take_over_token(caller: AdminCaller, Path(id): Path<String>) -> ManageResult<Json<TokenLine>> {
    Ok(Json(caller.store.take_over_api_token(&id, clock::now()).await?))
}
