//! The page for logins: API tokens and browser sessions.

mod approvals;

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::response::{IntoResponse as _, Response};
use quire_cluster::clock;
use quire_coordinator::store::rows::DAY_MS;
use quire_proto::id::Millis;
use quire_proto::store::RevokeToken;
use quire_proto::store::command::Kind;
use quire_web::routing::{get, post};
use quire_web::{JsonRow, Notice};
use serde::Deserialize;

use super::login::END_AWAITS_QUORUM;
use super::{Operator, PageHeader, PageResult, render_form, render_page, sentence, show_result};
use crate::console::control::{ApiError, bad_request, commit};
use crate::console::guard::sessions::{LoginReach, id_of};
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
        .merge(approvals::routes())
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
    fields: NewTokenForm,
    error: String,
    tokens: Vec<JsonRow>,
    sessions: Vec<SessionLine>,
}

struct SessionLine {
    id: String,
    name: String,
    role: String,
    expires_at: String,
    /// This is the caller's own session.
    own: bool,
}

fn page(state: &ConsoleState, head: PageHeader, caller: &Caller) -> Result<AccessPage, ApiError> {
    let now = clock::now();
    let sessions = state.sessions.list(now).map_err(ApiError::internal)?;
    let sessions = sessions.into_iter().map(|session| SessionLine {
        id: id_of(&session).to_owned(),
        own: caller.login == LoginKind::Session(id_of(&session).to_owned()),
        role: session.role,
        expires_at: Millis(session.expires_at_ms).rfc3339(),
        name: session.name,
    });
    let tokens = tokens::api_tokens(state)?.iter().map(JsonRow::of).collect();

    Ok(AccessPage {
        head,
        now,
        is_open: state.local_viewers != crate::console::guard::LocalViewers::Nobody,
        new_token: String::new(),
        fields: NewTokenForm { role: "viewer".to_owned(), name: String::new(), days: 0 },
        error: String::new(),
        tokens,
        sessions: sessions.collect(),
    })
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
) -> PageResult {
    Ok(render_page(&page(&state, head, &caller)?))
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
    Form(fields): Form<NewTokenForm>,
) -> PageResult {
    let created = if ROLES.iter().any(|(role, _)| *role == fields.role) {
        let ttl_ms = (fields.days > 0).then_some(u64::from(fields.days) * DAY_MS);
        let options = ApiTokenOptions { role: fields.role.clone(), name: fields.name.clone(), ttl_ms };
        tokens::create_api_token(&state, options, &caller.by).await
    } else {
        Err(bad_request("choose the role operator or viewer").in_field("role"))
    };

    let page = page(&state, head, &caller)?;
    Ok(match created {
        Ok(new_token) => render_page(&AccessPage { new_token, ..page }),
        Err(error) => {
            let page = AccessPage { fields, error: sentence(error.message()), ..page };
            (error.status(), render_form(&page, error.field())).into_response()
        }
    })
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
    let notice = match state.sessions.end(&id) {
        Err(error) => Notice::error(format!("The sessions cannot be stored: {error}.")),
        Ok(()) => match state.sessions.replicate().await {
            LoginReach::AwaitsQuorum => Notice::warning(END_AWAITS_QUORUM),
            LoginReach::AllNodes => Notice::success("The session has ended."),
        },
    };
    notice.redirect("/access")
}
