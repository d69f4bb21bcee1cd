//! The form that acknowledges or snoozes alerts, and the button that ends a snooze.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, Path, Query, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use quire_web::routing::{get, post};
use serde::Deserialize;

use crate::console::ConsoleState;
use crate::console::control::ApiError;
use crate::console::pages::{Operator, PageHeader, render_form, sentence, show_result};
use crate::console::snoozes::{self, SnoozeRequest};

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/alerts/snooze", get(show).merge(post(save)))
        .route("/alerts/snoozes/{id}/end", post(end))
}

/// The link to the form fills in `alert`, `device` or `rule`. Without one, the form asks for a network.
#[derive(Default, Deserialize)]
#[serde(default)]
struct SnoozeForm {
    alert: String,
    device: String,
    rule: String,
    network: String,
    zone: String,
    until: String,
    reason: String,
    /// The button that was pressed.
    action: String,
}

impl SnoozeForm {
    fn request(&self) -> SnoozeRequest {
        SnoozeRequest {
            alert: Some(self.alert.clone()),
            device: Some(self.device.clone()),
            rule: Some(self.rule.clone()),
            network: Some(self.network.clone()),
            zone: Some(self.zone.clone()),
            until: Some(self.until.clone()),
            reason: self.reason.clone(),
        }
    }

    fn asks_for_network(&self) -> bool {
        [&self.alert, &self.device, &self.rule].iter().all(|text| text.is_empty())
    }
}

#[derive(Template)]
#[template(path = "snooze.html")]
struct SnoozePage {
    head: PageHeader,
    fields: SnoozeForm,
    /// What it will cover, in words. Empty while the form asks for that.
    about: String,
    has_zones: bool,
    until_hint: String,
    error: String,
}

fn render(state: &ConsoleState, head: PageHeader, fields: SnoozeForm, error: Option<ApiError>) -> Response {
    let mut about = String::new();
    if !fields.asks_for_network() {
        match fields.request().scope(&state.cluster) {
            Ok(scope) => about = scope.about,
            Err(error) => return show_result("/alerts", Err(error)),
        }
    }

    let settings = state.cluster.settings().ok().flatten().unwrap_or_default();
    let time_zone = settings.discovery.schedule.time_zone().name();
    let page = SnoozePage {
        head,
        fields,
        about,
        has_zones: settings
            .discovery
            .segments
            .iter()
            .any(|segment| segment.zone != quire_proto::id::ANY_ZONE),
        until_hint: format!(
            "A duration such as 4 hours or 3 days, or a time in {time_zone} such as 2027-03-15 08:00."
        ),
        error: error.as_ref().map(|error| sentence(error.message())).unwrap_or_default(),
    };
    let status = error.as_ref().map_or(StatusCode::OK, ApiError::status);
    (status, render_form(&page, error.as_ref().and_then(ApiError::field))).into_response()
}

async fn show(
    State(state): State<Arc<ConsoleState>>,
    _: Operator,
    head: PageHeader,
    Query(fields): Query<SnoozeForm>,
) -> Response {
    render(&state, head, SnoozeForm { until: "1 day".to_owned(), ..fields }, None)
}

async fn save(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Form(fields): Form<SnoozeForm>,
) -> Response {
    let request = fields.request();
    match request.commit(&state, fields.action == "acknowledge", &caller.by).await {
        Ok(change) => show_result("/alerts", Ok(sentence(&change))),
        Err(error) => render(&state, head, fields, Some(error)),
    }
}

async fn end(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    Path(id): Path<u64>,
) -> Response {
    let ended = snoozes::end(&state, id, &caller.by).await;
    show_result("/alerts", ended.map(|change| sentence(&change)))
}
