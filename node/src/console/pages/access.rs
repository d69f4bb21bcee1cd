//! The page for logins: API tokens, which work on every node, and this node's browser sessions.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::response::Response;
use quire_cluster::clock;
use quire_coordinator::store::rows::DAY_MS;
use quire_proto::id::Millis;
use quire_proto::store::RevokeToken;
use quire_proto::store::command::Kind;
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::{Operator, PageHeader, PageResult, render_page, show_result};
use crate::console::control::{ApiError, bad_request, commit};
use crate::console::guard::{Caller, LoginKind};
use crate::console::messages::ApiTokenOptions;
use crate::console::{ConsoleState, tokens};

const ROLES: [(&str, &str); 2] =
    [("viewer", "Viewer: can only view"), ("operator", "Operator: can change everything")];

/// A token's lifetime in days.
const LIFETIMES: [(&str, &str); 5] =
    [("0", "Never"), ("1", "In a day"), ("30", "In 30 days"), ("90", "In 90 days"), ("365", "In a year")];

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/access", get(show).merge(post(create_token)))
        .route("/access/revoke", post(revoke_token))
        .route("/access/end-session", post(end_session))
}

#[derive(Template)]
#[template(path = "access.html")]
struct AccessPage {
    head: PageHeader,
    now: Millis,
    /// Pages can be read without a login.
    is_open: bool,
    /// A token that was just created. It is shown only this once.
    new_token: String,
    tokens: Vec<JsonRow>,
    sessions: Vec<SessionLine>,
}

struct SessionLine {
    id: String,
    name: String,
    role: &'static str,
    expires_at: String,
    /// This is the caller's own session.
    own: bool,
}

fn render(state: &ConsoleState, head: PageHeader, caller: &Caller, new_token: String) -> PageResult {
    let now = clock::now();
    let sessions = state.sessions.list(now).into_iter().map(|session| SessionLine {
        id: session.id().to_owned(),
        own: caller.login == LoginKind::Session(session.id().to_owned()),
        role: session.role.word(),
        expires_at: Millis(session.expires_at_ms).rfc3339(),
        name: session.name,
    });
    let tokens = tokens::api_tokens(state)?.iter().map(JsonRow::of).collect();

    Ok(render_page(&AccessPage {
        head,
        now,
        is_open: state.is_open,
        new_token,
        tokens,
        sessions: sessions.collect(),
    }))
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
) -> PageResult {
    render(&state, head, &caller, String::new())
}

#[derive(Deserialize)]
struct NewTokenForm {
    role: String,
    #[serde(default)]
    name: String,
    /// 0: it never expires.
    #[serde(default)]
    days: u32,
}

async fn create_token(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Form(form): Form<NewTokenForm>,
) -> PageResult {
    if !ROLES.iter().any(|(role, _)| *role == form.role) {
        return Ok(show_result("/access", Err(bad_request("choose the role operator or viewer"))));
    }

    let ttl_ms = (form.days > 0).then_some(u64::from(form.days) * DAY_MS);
    let options = ApiTokenOptions { role: form.role, name: form.name, ttl_ms };
    match tokens::create_api_token(&state, options, &caller.by).await {
        Ok(token) => render(&state, head, &caller, token),
        Err(error) => Ok(show_result("/access", Err(error))),
    }
}

#[derive(Deserialize)]
struct IdForm {
    id: String,
}

async fn revoke_token(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Form(IdForm { id }): Form<IdForm>,
) -> Response {
    let revoked = commit(&state, Kind::RevokeToken(RevokeToken { id: id.clone(), by: caller.by })).await;
    show_result("/access", revoked.map(|_| format!("Token {id} is revoked.")))
}

async fn end_session(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    Form(IdForm { id }): Form<IdForm>,
) -> Response {
    let ended = state
        .sessions
        .end(&id)
        .map_err(|error| ApiError::internal(format!("the sessions cannot be stored: {error}")));
    show_result("/access", ended.map(|()| "The session has ended.".to_owned()))
}
