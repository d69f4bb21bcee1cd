//! Control socket handlers that create, list and revoke join tokens and API tokens, and create login links.
//!
//! A token's secret is shown once, at creation. Only its hash is stored.

use std::sync::Arc;
use std::time::Duration;

use axum::{Json, Router, extract::State};
use quire_cluster::{ClusterSecret, clock};
use quire_coordinator::store::rows::DAY_MS;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::input::clean_label;
use quire_proto::store::command::Kind;
use quire_proto::store::{ApiTokenRow, CreateApiToken, RevokeToken, TokenRow};
use quire_web::api::ApiTime;
use quire_web::routing::{get, post};
use ring::digest::{SHA256, digest};
use serde::Serialize;
use serde_with::skip_serializing_none;

use super::ConsoleState;
use super::control::messages::{
    ApiTokenOptions, ApiTokenReply, ClusterSecretOptions, JoinTokenOptions, JoinTokenReply, LoginLinkOptions,
    LoginLinkReply, RevokeOptions,
};
use super::control::{ApiError, JsonResult, audit_actor, bad_request, commit, propose_change};
use super::guard::is_expired;
use super::guard::sessions::{self, LoginReach};
use super::objects::{self, NodeNames};

const MAX_API_TOKEN_DAYS: u64 = 3_660;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/control/token", get(list_join_tokens).merge(post(create_join_token)))
        .route("/control/token/revoke", post(revoke))
        .route("/control/api-token", get(list_api_tokens).merge(post(handle_create_api_token)))
        .route("/control/secret", post(set_cluster_secret))
        .route("/control/login-link", post(create_login_link))
}

async fn create_join_token(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<JoinTokenOptions>,
) -> JsonResult<JoinTokenReply> {
    let token = state.cluster.create_token(Duration::from_millis(options.ttl_ms), &audit_actor()).await?;
    Ok(Json(JoinTokenReply { token, member: state.cluster.me().address.clone() }))
}

async fn set_cluster_secret(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<ClusterSecretOptions>,
) -> JsonResult {
    let secret = options.secret.map(|text| ClusterSecret::parse(&text)).transpose();
    let secret = secret.map_err(|error| bad_request(error.to_string()))?;

    let command = state.cluster.secret_command(secret.as_ref(), &audit_actor())?;
    propose_change(&state, Kind::SetClusterSecret(command)).await
}

async fn handle_create_api_token(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<ApiTokenOptions>,
) -> JsonResult<ApiTokenReply> {
    Ok(Json(ApiTokenReply { token: create_api_token(&state, options, &audit_actor()).await? }))
}

/// Commits a new API token and returns its text.
pub(super) async fn create_api_token(
    state: &ConsoleState,
    options: ApiTokenOptions,
    by: &str,
) -> Result<String, ApiError> {
    // The audit log puts the name in backticks.
    let name = clean_label(&options.name).replace('`', "'");
    if options.ttl_ms.is_some_and(|ttl_ms| ttl_ms > MAX_API_TOKEN_DAYS * DAY_MS) {
        return Err(bad_request(format!(
            "a token expires within {MAX_API_TOKEN_DAYS} days, or never: give a shorter lifetime, or none"
        ))
        .in_field("days"));
    }

    let mut random = [0u8; 38];
    getrandom::fill(&mut random)
        .map_err(|error| ApiError::internal(format!("draw random numbers: {error}")))?;
    let id = data_encoding::BASE32_NOPAD.encode(&random[..6]).to_lowercase();
    let secret = data_encoding::BASE64URL_NOPAD.encode(&random[6..]);

    let command = CreateApiToken {
        id: id.clone(),
        secret_sha256: digest(&SHA256, secret.as_bytes()).as_ref().to_vec().into(),
        role: options.role,
        name,
        expires_at_ms: options.ttl_ms.map_or(0, |ttl_ms| clock::now().0 + ttl_ms),
        by: by.to_owned(),
    };
    commit(state, Kind::CreateApiToken(command)).await?;
    Ok(format!("{id}.{secret}"))
}

async fn create_login_link(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<LoginLinkOptions>,
) -> JsonResult<LoginLinkReply> {
    if options.log_out_all {
        state
            .sessions
            .end_all(clock::now())
            .map_err(|error| ApiError::internal(format!("end the sessions: {error}")))?;
    }

    let code = state.sessions.create_link(&options.name, options.role, clock::now());
    let code = code.map_err(ApiError::internal)?;

    let awaits_quorum = matches!(state.sessions.replicate().await, LoginReach::AwaitsQuorum);

    let url = sessions::console_url(state.doctor.console, &state.cluster.me().address);
    Ok(Json(LoginLinkReply {
        link: format!("{url}/login/link?code={code}"),
        minutes: sessions::LINK_LIFETIME_MINUTES,
        note: awaits_quorum
            .then(|| "logins and logouts hold only on this node until it has a quorum".to_owned()),
    }))
}

#[skip_serializing_none]
#[derive(Serialize)]
struct JoinTokenObject {
    id: String,
    state: &'static str,
    expires_at: ApiTime,
    used_by: Option<String>,
}

async fn list_join_tokens(State(state): State<Arc<ConsoleState>>) -> JsonResult<Vec<JoinTokenObject>> {
    let tables = state.cluster.view();
    let names = objects::node_names(&tables)?;
    let now = clock::now();
    let rows: Vec<TokenRow> = tables.all(Table::Tokens, &[])?;
    Ok(Json(rows.iter().map(|row| join_token_object(row, &names, now)).collect()))
}

fn join_token_object(row: &TokenRow, names: &NodeNames, now: Millis) -> JoinTokenObject {
    let state = if row.used_by > 0 {
        "used"
    } else if row.expires_at_ms <= now.0 {
        "expired"
    } else {
        "open"
    };

    let used_by = objects::node_name(names, row.used_by);
    JoinTokenObject { id: row.id.clone(), state, expires_at: ApiTime(row.expires_at_ms), used_by }
}

#[skip_serializing_none]
#[derive(Serialize)]
pub(super) struct ApiTokenObject {
    id: String,
    role: String,
    name: Option<String>,
    expires_at: Option<ApiTime>,
    /// `valid` or `expired`.
    state: &'static str,
}

pub(super) fn api_tokens(state: &ConsoleState) -> Result<Vec<ApiTokenObject>, ApiError> {
    let rows: Vec<ApiTokenRow> = state.cluster.view().all(Table::ApiTokens, &[])?;
    let now = clock::now();

    let to_object = |row: ApiTokenRow| ApiTokenObject {
        state: if is_expired(&row, now) { "expired" } else { "valid" },
        expires_at: ApiTime::known(row.expires_at_ms),
        id: row.id,
        role: row.role,
        name: Some(row.name).filter(|name| !name.is_empty()),
    };
    Ok(rows.into_iter().map(to_object).collect())
}

async fn list_api_tokens(State(state): State<Arc<ConsoleState>>) -> JsonResult<Vec<ApiTokenObject>> {
    Ok(Json(api_tokens(&state)?))
}

async fn revoke(State(state): State<Arc<ConsoleState>>, Json(options): Json<RevokeOptions>) -> JsonResult {
    propose_change(&state, Kind::RevokeToken(RevokeToken { id: options.id, by: audit_actor() })).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_token_is_listed_as_open_used_or_expired() {
        let names = NodeNames::from([(3, "n3".to_owned())]);
        let row = |used_by, expires_at_ms| TokenRow {
            id: "t".into(),
            used_by,
            expires_at_ms,
            ..TokenRow::default()
        };
        let listed = |row: &TokenRow| join_token_object(row, &names, Millis(1_000));

        assert_eq!(listed(&row(0, 2_000)).state, "open");
        assert_eq!(listed(&row(0, 1_000)).state, "expired");
        let used = listed(&row(3, 500));
        assert_eq!((used.state, used.used_by.as_deref()), ("used", Some("n3")));
        assert_eq!(listed(&row(9, 500)).used_by.unwrap(), "(9)");
    }
}
