//! The console's server-rendered pages: their routes, the header that they share, and error pages.
//!
//! Each file has the pages of one subject, with the handlers of their forms. A form's handler calls the same function
//! as the control socket, with the caller's name for the audit log, and redirects to a page that shows the result.

mod access;
mod alerts;
mod audit;
mod cluster;
mod compare;
mod coverage;
mod credentials;
mod device_list;
mod devices;
mod duplicates;
pub(super) mod exposure;
mod learn;
mod live;
mod login;
mod map;
mod networks;
pub(super) mod privacy;
mod searched;
mod settings;
mod start;
mod supplies;
mod support;
mod usage;
mod web_admin;

use std::convert::Infallible;
use std::sync::Arc;

use askama::Template;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::{Router, middleware};
use data_encoding::BASE64URL_NOPAD;
use quire_web::list::ListAddress;
use quire_web::routing::get;
use quire_web::sidebar::{ALERTS, DEVICES, NavigationLink, Sidebar};
use quire_web::{Notice, manual};
use serde::Deserialize;

use super::ConsoleState;
use super::control::{ApiError, bad_request};
use super::guard::{Caller, LoginKind, TokenRole};

use login::Operator;

/// Rows on one page: about a screenful of scrolling, and a bound on what one request renders.
const PAGE_ROWS: usize = 200;

/// Size limit of a form without settings or networks.
pub(super) const MAX_FORM_BYTES: usize = 64 << 10;

/// The main navigation.
const TABS: &[NavigationLink] = &[
    ("/", "Cluster", "M6 2h4v4H6zM1.5 10h4v4h-4zM10.5 10h4v4h-4zM6.5 6 4 10M9.5 6l2.5 4M5.5 12h5"),
    DEVICES,
    ALERTS,
    (
        "/segments",
        "Networks",
        "M8 2a6 6 0 1 0 0 12A6 6 0 0 0 8 2zM2 8h12M8 2c-3.5 3-3.5 9 0 12 3.5-3 3.5-9 0-12",
    ),
    ("/web-admin", "Web Admin", "M4.5 12.5a3 3 0 0 1-.4-6 4 4 0 0 1 7.8 0 3 3 0 0 1-.4 6z"),
    ("/settings", "Settings", "M2 4.5h7M12 4.5h2M9 2.5h3v4H9zM2 11.5h2M7 11.5h7M4 9.5h3v4H4z"),
    ("/support", "Support", "M1.5 8h3l2-5 3 10 2-5h3"),
    ("/access", "Access", "M3.5 7h9v7h-9zM5.5 7V4.5a2.5 2.5 0 0 1 5 0V7M8 9.8v1.4"),
];

/// [`TABS`] without the pages that refuse a viewer.
const VIEWER_TABS: &[NavigationLink] = &[TABS[0], TABS[1], TABS[2], TABS[3], TABS[4]];

pub(super) fn routes(state: &Arc<ConsoleState>) -> Router<Arc<ConsoleState>> {
    let guarded = Router::new()
        .merge(access::routes())
        .merge(alerts::routes())
        .merge(audit::routes())
        .merge(cluster::routes())
        .merge(compare::routes())
        .merge(coverage::routes())
        .merge(credentials::routes())
        .merge(device_list::routes())
        .merge(devices::routes())
        .merge(duplicates::routes())
        .merge(exposure::routes())
        .merge(learn::routes())
        .merge(live::routes())
        .merge(map::routes())
        .merge(networks::routes())
        .merge(privacy::routes())
        .merge(settings::routes())
        .merge(start::routes())
        .merge(supplies::routes())
        .merge(support::routes())
        .merge(usage::routes())
        .merge(web_admin::routes())
        .route_layer(middleware::from_fn_with_state(Arc::clone(state), login::require_login));

    login::routes()
        .merge(asset_routes())
        .merge(guarded)
        .fallback(unknown_path)
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
}

/// The manual and the assets of every page. Browsers cache assets briefly, because an upgrade changes them.
pub(super) fn asset_routes<S: Clone + Send + Sync + 'static>() -> Router<S> {
    let asset = |content_type: &'static str, text: &'static str| {
        get(move || async move {
            ([(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "max-age=300")], text)
        })
    };

    manual::ROUTES
        .into_iter()
        .fold(Router::new(), |router, path| router.route(path, get(manual::serve)))
        .route("/assets/style.css", asset("text/css", quire_web::STYLE))
        .route("/assets/app.js", asset("text/javascript", quire_web::SCRIPT))
        .route("/assets/icon.svg", asset("image/svg+xml", quire_web::ICON))
}

/// Adds the security headers, and by default `no-store`, so that a browser's next user finds nothing cached.
pub(super) async fn add_security_headers(mut response: Response) -> Response {
    let headers = response.headers_mut();
    for (name, value) in quire_web::SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// The data in the header of every page.
#[derive(Default)]
struct PageHeader {
    /// Empty for a client that may not see pages.
    cluster: String,
    /// The path of the current tab.
    tab: &'static str,
    /// The path and query to return to after a login. Empty for the start page.
    page: String,
    /// The caller has logged in, and can log out.
    login: bool,
    /// The caller may act, so pages show their buttons.
    operator: bool,
    /// The page is updated live when the cluster's state changes.
    live: bool,
}

impl PageHeader {
    fn new(state: &ConsoleState, caller: Option<&Caller>, path: &str) -> PageHeader {
        let Some(caller) = caller else { return PageHeader::default() };

        PageHeader {
            cluster: state.cluster.me().cluster_name.clone(),
            tab: tab_of(path),
            page: String::new(),
            login: caller.login != LoginKind::None,
            operator: caller.role >= TokenRole::Operator,
            live: false,
        }
    }

    fn of_request(state: &ConsoleState, parts: &Parts) -> PageHeader {
        let page = login::requested_page(&parts.method, &parts.uri, &parts.headers).to_owned();
        PageHeader { page, ..PageHeader::new(state, parts.extensions.get(), parts.uri.path()) }
    }

    fn sidebar(&self) -> Sidebar<'static> {
        Sidebar {
            // Without a login, the other tabs lead to the login page.
            links: if self.login && !self.operator { VIEWER_TABS } else { TABS },
            here: self.tab,
            check_href: self.login.then_some("/login/check"),
            login_href: quire_web::login_href(&self.page),
            ..Sidebar::default()
        }
    }
}

fn tab_of(path: &str) -> &'static str {
    match path.split('/').nth(1).unwrap_or_default() {
        "" | "nodes" | "start" => "/",
        "duplicates" | "exposure" | "supplies" | "usage" => "/devices",
        "map" | "coverage" | "packets" | "units" | "reachability" | "credential-test" => "/segments",
        "audit" | "approvals" => "/access",
        "privacy" => "/web-admin",
        first => TABS.iter().map(|(tab, ..)| *tab).find(|tab| tab[1..] == *first).unwrap_or_default(),
    }
}

impl FromRequestParts<Arc<ConsoleState>> for PageHeader {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, state: &Arc<ConsoleState>) -> Result<Self, Infallible> {
        let path = parts.uri.path();
        let live = parts.method == Method::GET && live::is_live(path);
        Ok(PageHeader { live, ..PageHeader::of_request(state, parts) })
    }
}

/// Extracts the search, filters, order and page of a list.
struct ListQuery(ListAddress);

impl<S: Send + Sync> FromRequestParts<S> for ListQuery {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        ListAddress::of(&parts.uri).map(ListQuery).map_err(|error| bad_request(error.0))
    }
}

pub(super) fn render_page(template: &impl Template) -> Response {
    render_form(template, None)
}

/// Like [`render_page`], and marks the field for which a form was refused.
pub(super) fn render_form(template: &impl Template, wrong_field: Option<&str>) -> Response {
    match quire_web::render_marked(template, wrong_field) {
        Ok(html) => Html(html).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

type PageResult = Result<Response, ApiError>;

/// A page with one message and one button.
#[derive(Template)]
#[template(path = "message.html")]
struct MessagePage<'a> {
    head: PageHeader,
    title: &'a str,
    text: &'a str,
    href: &'a str,
    button: &'a str,
}

impl MessagePage<'_> {
    fn respond(mut self, status: StatusCode) -> Response {
        self.head.live = false;
        (status, render_page(&self)).into_response()
    }
}

async fn unknown_path(State(state): State<Arc<ConsoleState>>, request: Request) -> Response {
    let caller = login::identify(&state, &request).ok().flatten();
    let head = PageHeader { tab: "", ..PageHeader::new(&state, caller.as_ref(), "") };
    let text = "This console has no page at this address. Check the link.";
    MessagePage { head, title: "Page not found", text, href: "/", button: "Go to the start page" }
        .respond(StatusCode::NOT_FOUND)
}

/// Redirects to `path`, which then shows the result of an action.
fn show_result(path: &str, result: Result<String, ApiError>) -> Response {
    match result {
        Ok(text) => Notice::success(text).redirect(path),
        Err(error) => Notice::error(sentence(error.message())).redirect(path),
    }
}

/// Turns a command-line message into a sentence, with a capital letter and a full stop.
pub(super) fn sentence(message: &str) -> String {
    let first_word = message.split([' ', ',']).next().unwrap_or_default().trim_end_matches(':');
    let mut text = message.to_owned();

    // A node's name or an address keeps its spelling.
    if first_word.chars().all(|c| c.is_ascii_lowercase())
        && let Some(first) = text.get_mut(..1)
    {
        first.make_ascii_uppercase();
    }

    if !text.ends_with(['.', '?', '!']) {
        text.push('.');
    }
    text
}

/// Returns the values of a form field that may occur several times, such as a group of checkboxes.
fn field_values<'f>(fields: &'f [(String, String)], name: &'f str) -> impl Iterator<Item = &'f str> {
    fields.iter().filter(move |(field, _)| field == name).map(|(_, value)| value.as_str())
}

/// Encodes a table key for a URL. `None` becomes an empty string.
fn cursor(key: Option<Vec<u8>>) -> String {
    key.map(|key| BASE64URL_NOPAD.encode(&key)).unwrap_or_default()
}

#[derive(Deserialize)]
struct SearchQuery {
    #[serde(default)]
    q: String,
    /// The key that the page begins with.
    #[serde(default)]
    from: String,
}

impl SearchQuery {
    /// Decodes `from`. An invalid cursor starts at the beginning.
    fn start_key(&self) -> Vec<u8> {
        BASE64URL_NOPAD.decode(self.from.as_bytes()).unwrap_or_default()
    }
}
