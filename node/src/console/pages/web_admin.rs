//! The page about the link to the Web Admin, with the form that connects the cluster to one.

use std::sync::Arc;

use askama::Template;
use axum::Router;
use axum::extract::{Form, State};
use axum::http::StatusCode;
use axum::response::IntoResponse as _;
use quire_cluster::net::proxy::HttpProxy;
use quire_cluster::net::{EnrollError, EnrollRequest};
use quire_coordinator::store::rows;
use quire_proto::store::DismissConnectPrompt;
use quire_proto::store::command::Kind;
use quire_web::JsonRow;
use quire_web::routing::{get, post};
use serde::Deserialize;

use super::{Operator, PageHeader, PageResult, render_form, sentence, show_result};
use crate::console::ConsoleState;
use crate::console::control::{ApiError, bad_request, commit};
use crate::console::objects::StatusObject;

pub(super) fn routes() -> Router<Arc<ConsoleState>> {
    Router::new()
        .route("/web-admin", get(show).merge(post(connect)))
        .route("/web-admin/dismiss", post(dismiss))
}

async fn dismiss(State(state): State<Arc<ConsoleState>>, Operator(caller): Operator) -> PageResult {
    let dismissed = commit(&state, Kind::DismissConnectPrompt(DismissConnectPrompt { by: caller.by })).await;
    Ok(show_result("/", dismissed.map(|_| "Dismissed. You can still connect under Web Admin.".to_owned())))
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ConnectForm {
    connect: String,
    proxy: String,
    /// Not empty to leave the current Web Admin.
    replace: String,
}

#[derive(Template)]
#[template(path = "web_admin.html")]
struct WebAdminPage {
    head: PageHeader,
    status: JsonRow,
    /// The Web Admin's address and the site's name there. Both are empty until the cluster is enrolled.
    url: String,
    site: String,
    fields: ConnectForm,
    error: String,
}

fn render(
    state: &ConsoleState,
    head: PageHeader,
    fields: ConnectForm,
    error: Option<&ApiError>,
) -> PageResult {
    let upstream = rows::meta(&state.cluster.view())?.upstream.unwrap_or_default();

    let code = error.map_or(StatusCode::OK, ApiError::status);
    let field = error.and_then(ApiError::field);
    let error = error.map(|error| sentence(&in_page_words(error.message()))).unwrap_or_default();
    let status = JsonRow::of(&StatusObject::of(&state.cluster)?);
    let page = WebAdminPage { head, status, url: upstream.url, site: upstream.site, fields, error };
    Ok((code, render_form(&page, field)).into_response())
}

async fn show(State(state): State<Arc<ConsoleState>>, head: PageHeader) -> PageResult {
    render(&state, head, ConnectForm::default(), None)
}

async fn connect(
    State(state): State<Arc<ConsoleState>>,
    Operator(caller): Operator,
    head: PageHeader,
    Form(mut fields): Form<ConnectForm>,
) -> PageResult {
    match enroll(&state, &fields, caller.by).await {
        Ok(name) => Ok(show_result("/web-admin", Ok(format!("This site is registered as {name}.")))),
        Err(error) => {
            // The proxy's credentials are not sent back.
            if let Some((_, address)) = fields.proxy.rsplit_once('@') {
                fields.proxy = format!("http://{address}");
            }
            render(&state, head, fields, Some(&error))
        }
    }
}

async fn enroll(state: &ConsoleState, fields: &ConnectForm, by: String) -> Result<String, ApiError> {
    let pasted = EnrollRequest::from_connect_string(&fields.connect)
        .map_err(|why| bad_request(why).in_field("connect"))?;
    let proxy = Some(fields.proxy.trim().to_owned()).filter(|proxy| !proxy.is_empty());
    if let Some(Err(why)) = proxy.as_deref().map(HttpProxy::parse) {
        return Err(bad_request(format!("Proxy: {}", sentence(why))).in_field("proxy"));
    }
    let has_proxy = proxy.is_some();
    let request = EnrollRequest { proxy, replace: !fields.replace.is_empty(), by, ..pasted };

    // This runs in its own task. The code works only once, so a browser that disconnects must not interrupt the
    // enrolment.
    let enrolled = tokio::spawn((state.enroll)(request)).await.map_err(ApiError::internal)?;
    enrolled.map_err(|error| match error {
        EnrollError::WebAdminFailed(_) if has_proxy => ApiError::from(error).in_field("proxy"),
        EnrollError::WebAdminFailed(_) | EnrollError::Refused(_) => ApiError::from(error).in_field("connect"),
        _ => error.into(),
    })
}

/// Replaces the options of `quire enroll` in a message by the fields of the form.
fn in_page_words(message: &str) -> String {
    let fields = [
        ("add --replace", "select “Leave the current Web Admin”"),
        ("--upstream and --pin", "the connection string"),
        ("--proxy", "the field “Proxy”"),
    ];
    fields.iter().fold(message.to_owned(), |text, (option, field)| text.replace(option, field))
}
