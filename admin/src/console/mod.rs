//! The Web Admin's HTTP console: routing, authentication, security headers, health probes, metrics and the
//! event stream for live pages.
//!
//! `pages` renders HTML, `api` serves JSON, and `listing` builds the lines that both and the command line
//! show. The console only reads: operators send jobs to sites with the command line.
//!
//! On a loopback address, any local user may read pages and API without a token, unless `--login` is given;
//! requests that name another host are refused. On any other address, and for every request that a proxy
//! forwards, a token is needed for everything but the probes, login, logout and static assets.
//!
//! Live pages are notified of changes at most once a second.

pub(super) mod api;
pub mod listing;
pub(super) mod pages;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Extension, Form, Request, State};
use axum::http::uri::PathAndQuery;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, Version, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use futures::Stream;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use serde::Deserialize;
use tokio::net::TcpListener;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::store::users::AdminTokenRole;
use crate::store::{AdminStore, AdminStoreError};
use api::AdminApiError;

/// Limit on pages with an open event stream, one connection each. Further pages update only on reload.
const MAX_LIVE_PAGES: usize = 128;
/// Shortest interval between a page's change events: rendering a page takes some milliseconds.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(1);
/// Size limit of a request body. The only one is the login form.
const MAX_BODY_BYTES: usize = 4096;
const COOKIE: &str = "quire_admin";

/// State shared by all handlers of the console.
#[derive(Clone)]
pub(crate) struct AdminConsoleState {
    pub(crate) store: AdminStore,
    /// True on a loopback address, unless told otherwise.
    open: bool,
    watchers: Arc<Semaphore>,
    stop: CancellationToken,
}

impl AdminConsoleState {
    fn new(store: AdminStore, open: bool, stop: CancellationToken) -> Self {
        AdminConsoleState { store, open, watchers: Arc::new(Semaphore::new(MAX_LIVE_PAGES)), stop }
    }
}

/// Why a handler has nothing to show.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("there is no such page")]
    NotFound,
    #[error("{0}")]
    BadRequest(&'static str),
    #[error("the database failed")]
    Store(#[from] AdminStoreError),
    #[error("the page could not be made")]
    Template(#[from] askama::Error),
    #[error("the file could not be made")]
    File(#[from] anyhow::Error),
}

impl axum::response::IntoResponse for PageError {
    fn into_response(self) -> Response {
        let status = match &self {
            PageError::NotFound => StatusCode::NOT_FOUND,
            PageError::BadRequest(_) => StatusCode::BAD_REQUEST,
            PageError::Store(error) => {
                tracing::error!(%error, "answer a page");
                StatusCode::SERVICE_UNAVAILABLE
            }
            PageError::Template(error) => {
                tracing::error!(%error, "make a page");
                StatusCode::INTERNAL_SERVER_ERROR
            }
            PageError::File(error) => {
                tracing::error!(error = format!("{error:#}"), "make a file");
                StatusCode::INTERNAL_SERVER_ERROR
            }
        };
        (status, pages::error_page(status, &self.to_string())).into_response()
    }
}

/// Serves until `stop`.
pub(crate) async fn serve(
    listener: TcpListener,
    store: AdminStore,
    login: bool,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let open = !login && listener.local_addr().context("read the console's address")?.ip().is_loopback();
    let console = AdminConsoleState::new(store, open, stop.clone());
    axum::serve(LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS), router(console))
        .with_graceful_shutdown(stop.cancelled_owned())
        .await
        .context("serve the console")
}

fn router(console: AdminConsoleState) -> Router {
    let guarded = Router::new()
        .merge(pages::routes())
        .merge(api::routes())
        .route("/events", get(events))
        .route("/metrics", get(metrics_text))
        .route_layer(from_fn_with_state(console.clone(), authenticate));
    Router::new()
        .merge(guarded)
        .route("/livez", get(|| async { "ok\n" }))
        .route("/readyz", get(readyz))
        .route("/login", get(pages::login).post(log_in))
        .route("/logout", axum::routing::post(log_out))
        .route("/assets/app.js", get(|| asset("text/javascript", quire_web::SCRIPT)))
        .route("/assets/style.css", get(|| asset("text/css", quire_web::STYLE)))
        .route("/assets/icon.svg", get(|| asset("image/svg+xml", quire_web::ICON)))
        .fallback(not_found)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn_with_state(console.clone(), check_host))
        .with_state(console)
}

fn is_api(uri: &Uri) -> bool {
    uri.path().starts_with("/api/")
}

async fn not_found(uri: Uri) -> Response {
    if !is_api(&uri) {
        return PageError::NotFound.into_response();
    }
    AdminApiError(StatusCode::NOT_FOUND, format!("{} is not served", uri.path())).into_response()
}

/// On a loopback address the name in the URL must be the machine itself.
async fn check_host(State(console): State<AdminConsoleState>, request: Request, next: Next) -> Response {
    let uri_host = request.uri().host().map(str::to_owned);
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok()).map(str::to_owned);
    let direct = console.open && !is_proxied(&request);
    let mut response = if direct && !uri_host.or(host).is_some_and(|host| quire_web::is_loopback_host(&host))
    {
        (StatusCode::MISDIRECTED_REQUEST, "this address is for the machine itself\n").into_response()
    } else {
        next.run(request).await
    };
    let headers = response.headers_mut();
    for (name, value) in quire_web::SECURITY_HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Whether a proxy forwarded the request. It can then name this machine as its host, as a local user does.
fn is_proxied(request: &Request) -> bool {
    let headers = request.headers().keys().map(header::HeaderName::as_str);
    quire_web::is_proxied(request.version() == Version::HTTP_10, headers)
}

/// The token with which a request was authenticated. Pages offer a logout button if there is one.
#[derive(Clone)]
pub(crate) struct PresentedToken(String);

impl PresentedToken {
    async fn role(&self, store: &AdminStore) -> Result<Option<AdminTokenRole>, AdminStoreError> {
        store.token_role(&self.0).await
    }
}

/// Admits requests with a valid token, and direct requests to an open loopback console.
async fn authenticate(
    State(console): State<AdminConsoleState>,
    mut request: Request,
    next: Next,
) -> Response {
    if console.open && !is_proxied(&request) {
        return next.run(request).await;
    }
    let shown = PresentedToken(token(request.headers()).unwrap_or_default().to_owned());
    match shown.role(&console.store).await {
        // Every role may read, and reading is all there is.
        Ok(Some(AdminTokenRole::Viewer | AdminTokenRole::Operator | AdminTokenRole::Admin)) => {
            request.extensions_mut().insert(shown);
            next.run(request).await
        }
        Ok(None) if wants_page(&request) => {
            let asked = request.uri().path_and_query().map_or("/", PathAndQuery::as_str);
            Redirect::to(&format!("/login?to={}", pages::percent_encode(asked))).into_response()
        }
        Ok(None) => {
            let why = "a token is needed: `quire-admin api-token create --role viewer`, then `Authorization: Bearer TOKEN`";
            let refused = AdminApiError(StatusCode::UNAUTHORIZED, why.to_owned());
            ([(header::WWW_AUTHENTICATE, "Bearer")], refused).into_response()
        }
        Err(error) if is_api(request.uri()) => AdminApiError::from(error).into_response(),
        Err(error) => PageError::Store(error).into_response(),
    }
}

fn wants_page(request: &Request) -> bool {
    is_browser(request.headers()) && !is_api(request.uri())
}

/// True where somebody follows a link: scripts do not ask for pages.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/html"))
}

/// From `Authorization: Bearer` or the cookie of the login form.
fn token(headers: &HeaderMap) -> Option<&str> {
    let bearer = headers
        .get(header::AUTHORIZATION)
        .and_then(|value| value.to_str().ok())
        .and_then(|value| value.strip_prefix("Bearer "));
    let cookie = || {
        let cookies = headers.get(header::COOKIE).and_then(|value| value.to_str().ok())?;
        cookies
            .split(';')
            .filter_map(|cookie| cookie.trim().split_once('='))
            .find_map(|(name, value)| (name == COOKIE).then_some(value))
    };
    bearer.map(str::trim).or_else(cookie)
}

#[derive(Deserialize)]
struct Login {
    token: String,
    #[serde(default)]
    to: String,
}

/// Length limit of the redirect target. URL encoding in the login form can triple it.
const MAX_REDIRECT_BYTES: usize = 1000;

/// The target of the redirect after login: `to` if it is a path on this console, otherwise `/`. Browsers
/// take `//` and `/\` as the start of another server's name, even with a tab or line break in between.
pub(crate) fn safe_redirect_target(to: &str) -> &str {
    let is_local = to.starts_with('/')
        && !to.starts_with("//")
        && to.len() <= MAX_REDIRECT_BYTES
        && to.bytes().all(|octet| octet.is_ascii_graphic() && octet != b'\\');
    if is_local { to } else { "/" }
}

async fn log_in(
    State(console): State<AdminConsoleState>,
    headers: HeaderMap,
    Form(login): Form<Login>,
) -> Response {
    let (token, to) = (login.token.trim(), safe_redirect_target(&login.to));
    if is_cross_site(&headers) {
        return PageError::BadRequest("a form of another site").into_response();
    }
    match console.store.token_role(token).await {
        // What passed as a token has only letters, digits and underscores.
        Ok(Some(_)) => with_cookie(&headers, token, 604_800, to),
        Ok(None) => (StatusCode::FORBIDDEN, pages::refused_login(to)).into_response(),
        Err(error) => PageError::Store(error).into_response(),
    }
}

async fn log_out(headers: HeaderMap) -> Response {
    if is_cross_site(&headers) {
        return PageError::BadRequest("a form of another site").into_response();
    }
    with_cookie(&headers, "", 0, "/")
}

fn is_cross_site(headers: &HeaderMap) -> bool {
    headers.get("sec-fetch-site").is_some_and(|site| site != "same-origin" && site != "none")
}

fn with_cookie(headers: &HeaderMap, token: &str, seconds: u32, to: &str) -> Response {
    let proto = headers.get("x-forwarded-proto").and_then(|proto| proto.to_str().ok());
    let cookie = format!("{}; Max-Age={seconds}", quire_web::login_cookie(COOKIE, token, proto));
    ([(header::SET_COOKIE, cookie)], Redirect::to(to)).into_response()
}

async fn asset(kind: &'static str, text: &'static str) -> Response {
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=300")];
    (headers, text).into_response()
}

async fn readyz(State(console): State<AdminConsoleState>) -> Response {
    if console.store.is_ready().await {
        "ok\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the database does not answer\n").into_response()
    }
}

/// What `/metrics` says of each metric.
const METRICS: [(&str, &str); 10] = [
    ("quire_admin_links", "Sites that are connected"),
    ("quire_admin_sites_overdue", "Sites that should have checked in and did not"),
    ("quire_admin_readings_stored_total", "Readings stored"),
    ("quire_admin_readings_duplicate_total", "Newer entries whose reading was there already"),
    ("quire_admin_readings_skipped_total", "Entries that a site sent again after a lost acknowledgement"),
    ("quire_admin_readings_conflict_total", "Readings with a known id and other content"),
    ("quire_admin_conflicts", "Readings with a known id and other content, as stored in the database"),
    ("quire_admin_refused_total", "Links that were refused"),
    ("quire_admin_alerts_open", "Open alerts of all sites"),
    ("quire_admin_time_seconds", "The Web Admin's clock"),
];

/// One recorder a process, whatever the number of servers in it (tests start several).
pub(crate) fn recorder() -> Option<&'static PrometheusHandle> {
    static RECORDER: OnceLock<Option<PrometheusHandle>> = OnceLock::new();
    let install = || {
        let recorder = PrometheusBuilder::new().install_recorder().ok()?;
        for (name, text) in METRICS {
            match name.ends_with("_total") {
                true => metrics::describe_counter!(name, text),
                false => metrics::describe_gauge!(name, text),
            }
        }
        Some(recorder)
    };
    RECORDER.get_or_init(install).as_ref()
}

async fn metrics_text(State(console): State<AdminConsoleState>) -> Result<Response, PageError> {
    metrics::gauge!("quire_admin_conflicts").set(console.store.count_conflicts().await? as f64);
    metrics::gauge!("quire_admin_alerts_open").set(console.store.count_open_alerts().await? as f64);
    let now = clock::now();
    let overdue = console.store.sites(now).await?.iter().filter(|site| site.overdue).count();
    metrics::gauge!("quire_admin_sites_overdue").set(overdue as f64);
    metrics::gauge!("quire_admin_time_seconds").set(now.0 as f64 / 1000.0);
    let text = recorder().map(PrometheusHandle::render).unwrap_or_default();
    Ok(([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text).into_response())
}

/// Says `change` when lists may look different, until the server stops or the watcher's token is taken back.
async fn events(
    State(console): State<AdminConsoleState>,
    shown: Option<Extension<PresentedToken>>,
) -> Response {
    let Ok(place) = Arc::clone(&console.watchers).try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many pages watch\n").into_response();
    };
    let watcher =
        LivePage { changes: console.store.subscribe_changes(), store: console.store, shown, _place: place };
    Sse::new(stream(watcher, console.stop)).keep_alive(KeepAlive::default()).into_response()
}

/// The event subscription of one open page.
struct LivePage {
    changes: watch::Receiver<u64>,
    store: AdminStore,
    shown: Option<Extension<PresentedToken>>,
    _place: OwnedSemaphorePermit,
}

impl LivePage {
    /// The next change; none for who may see it no longer.
    async fn next(&mut self) -> Option<Event> {
        self.changes.changed().await.ok()?;
        if let Some(Extension(shown)) = &self.shown {
            shown.role(&self.store).await.ok()??;
        }
        tokio::time::sleep(MIN_EVENT_INTERVAL).await;
        self.changes.mark_unchanged();
        Some(Event::default().event("change").data("1"))
    }
}

fn stream(watcher: LivePage, stop: CancellationToken) -> impl Stream<Item = Result<Event, Infallible>> {
    futures::stream::unfold((watcher, stop), |(mut watcher, stop)| async move {
        let event = stop.run_until_cancelled(watcher.next()).await.flatten()?;
        Some((Ok(event), (watcher, stop)))
    })
}

#[cfg(test)]
mod tests;
