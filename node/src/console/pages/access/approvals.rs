//! The page on which the site approves profiles' request lists, opens a printer, and retries failed web logins.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, State};
use axum::response::Response;
use quire_cluster::clock;
use quire_proto::id::Millis;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::super::{Operator, PageHeader, PageResult, render_page, sentence, show_result};
use crate::console::ConsoleState;
use crate::console::scripts::approvals::{self, ApprovalsObject};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new().route("/approvals", get(show)).route("/approvals/{verb}", post(decide))
}

#[derive(Template)]
#[template(path = "approvals.html")]
struct ApprovalsPage {
    head: PageHeader,
    now: Millis,
    all: ApprovalsObject,
}

async fn show(State(state): State<Arc<ConsoleState>>, _: Operator, head: PageHeader) -> PageResult {
    Ok(render_page(&ApprovalsPage { head, now: clock::now(), all: approvals::overview(&state)? }))
}

#[derive(Deserialize)]
struct DecisionForm {
    #[serde(default)]
    subject: String,
}

async fn decide(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Path(verb): Path<String>,
    Form(form): Form<DecisionForm>,
) -> Response {
    let done = approvals::decide(&state, &verb, &form.subject, &caller.by).await;
    show_result("/approvals", done.map(|done| sentence(&done.replace('`', ""))))
}
