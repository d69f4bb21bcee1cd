//! The Web Admin's HTTP console: the server, the list of all routes, errors and health probes.
//!
//! `access` decides who may call a route, and gives its handler a store that is restricted to the caller's
//! customers. `pages` renders HTML, `api` serves JSON, and `listing` builds the lines that both and the command
//! line show. `site` has a site's pages and their buttons, and `jobs` the list of what they asked for.
//! `manage` has the pages and the API for customers, sites, users, tokens and the audit log. `frame` is
//! the navigation, `table` the search, order and paging of short lists, and `live` the event stream.

mod access;
pub(super) mod api;
pub(crate) mod billing;
mod delivery;
pub(crate) mod equipment;
mod exports;
mod fleet;
mod frame;
mod https;
mod jobs;
mod jobs_api;
pub mod listing;
mod live;
mod manage;
mod metrics;
pub(super) mod pages;
mod settings;
mod site;
pub(crate) mod supplies;
pub(crate) mod table;

use std::net::SocketAddr;

use anyhow::Context as _;
use axum::Router;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::serve::ListenerExt as _;
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

pub(crate) use self::access::routes::RouteTable;
pub use self::access::routes::{RouteAccess, RouteInfo};
pub(crate) use self::access::{AdminCaller, AdminConsoleState};
use self::api::AdminApiError;
pub(crate) use self::frame::PageFrame;
pub use self::https::ConsoleTlsFiles;
use self::https::{HttpsListener, ReloadingCertificate};
pub(crate) use self::metrics::recorder;
use crate::store::{ActionError, AdminStore, AdminStoreError};
use crate::{ServerOptions, clock};

/// Size limit of a request body, unless its route sets another.
const MAX_BODY_BYTES: usize = 64 << 10;

/// How browsers reach the console.
#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// Scheme, host and port for invitation and reset links.
    pub url: Option<String>,
    /// Serves HTTPS instead of HTTP.
    pub tls: Option<ConsoleTlsFiles>,
}

/// Why a handler has nothing to show.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PageError {
    #[error("there is no such page")]
    NotFound,
    #[error("{0}")]
    BadRequest(&'static str),
    #[error(transparent)]
    Action(#[from] ActionError),
    #[error("the database failed")]
    Store(#[from] AdminStoreError),
    #[error("the page could not be made")]
    Template(#[from] askama::Error),
    #[error("the file could not be made")]
    File(#[from] anyhow::Error),
}

impl From<PageError> for AdminApiError {
    fn from(error: PageError) -> Self {
        let text = error.to_string();
        match error {
            PageError::NotFound => AdminApiError(StatusCode::NOT_FOUND, text),
            PageError::BadRequest(_) => AdminApiError(StatusCode::BAD_REQUEST, text),
            PageError::Action(error) => error.into(),
            PageError::Store(error) => error.into(),
            PageError::Template(error) => {
                tracing::error!(%error, "make a page");
                AdminApiError(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
            PageError::File(error) => {
                tracing::error!(error = format!("{error:#}"), "make a file");
                AdminApiError(StatusCode::INTERNAL_SERVER_ERROR, text)
            }
        }
    }
}

impl axum::response::IntoResponse for PageError {
    fn into_response(self) -> Response {
        let AdminApiError(status, text) = self.into();
        (status, pages::error_page(status, &sentence(&text))).into_response()
    }
}

/// An error message as pages show it: with a capital letter, a full stop, and quotation marks for backticks.
pub(crate) fn sentence(message: &str) -> String {
    let parts = message.split('`').enumerate();
    let quoted: String =
        parts.map(|(at, part)| if at % 2 == 1 { format!("“{part}”") } else { part.to_owned() }).collect();
    let mut letters = quoted.trim_end_matches('.').chars();
    letters.next().into_iter().flat_map(char::to_uppercase).chain(letters).chain(['.']).collect()
}

/// Loads the certificate, and prints the first admin's link if there is no admin. The future serves until `stop`.
/// `link` is the address on which sites connect.
pub(crate) async fn start(
    listener: TcpListener,
    store: AdminStore,
    options: &ServerOptions,
    link: SocketAddr,
    stop: CancellationToken,
) -> anyhow::Result<impl Future<Output = anyhow::Result<()>> + use<>> {
    let address = listener.local_addr().context("read the console's address")?;
    let certificate = options.web.tls.as_ref().map(ReloadingCertificate::load).transpose()?;
    let url = options.web.url.clone().unwrap_or_else(|| default_url(address, certificate.is_some()));
    store.set_console_url(&url).await?;
    if let Some(setup) = store.create_setup_link(clock::now()).await? {
        // The link is a secret, so it is not logged.
        let intro = "there is no admin yet; this link creates one, once and within a day";
        crate::cli::print_line(std::io::stdout(), &format!("{intro}: {url}{}", setup.path));
        tracing::warn!("there is no admin: open the link on standard output, or run `quire-admin user add`");
    }
    let open = !options.login && address.ip().is_loopback();
    let mut console = AdminConsoleState::new(store, open, options.web.clone(), stop.clone());
    console.link_port =
        (options.public_address.is_none() && link.ip().is_unspecified()).then_some(link.port());
    let service = router(console).into_make_service_with_connect_info::<SocketAddr>();
    let listener = LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS);
    // `tap_io` makes the peer's address available to handlers for any kind of listener.
    Ok(async move {
        let stopped = stop.cancelled_owned();
        let Some(certificate) = certificate else {
            let serving = axum::serve(listener.tap_io(|_| ()), service).with_graceful_shutdown(stopped);
            return serving.await.context("serve the console");
        };
        let listener = HttpsListener::new(listener, certificate.clone())?.tap_io(|_| ());
        tokio::select! {
            served = axum::serve(listener, service).with_graceful_shutdown(stopped) => served.context("serve the console"),
            () = certificate.follow_files() => Ok(()),
        }
    })
}

/// The console's URL without `--console-url`: its address, or this host's name for the wildcard address.
fn default_url(address: SocketAddr, is_https: bool) -> String {
    let host =
        std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_else(|_| "localhost".to_owned());
    let named = format!("{}:{}", host.trim(), address.port());
    let authority = if address.ip().is_unspecified() { named } else { address.to_string() };
    format!("{}://{authority}", if is_https { "https" } else { "http" })
}

/// Every route of the console.
fn route_table() -> RouteTable {
    RouteTable::default()
        .merge(access::login::routes())
        .merge(fleet::routes())
        .merge(api::routes())
        .merge(crate::alerts::routes())
        .merge(manage::routes())
        .merge(delivery::routes())
        .merge(exports::routes())
        .merge(site::routes())
        .merge(billing::routes())
        .merge(equipment::routes())
        .merge(supplies::routes())
        .merge(jobs::routes())
        .merge(jobs_api::routes())
        .merge(settings::routes())
        .get("/events", RouteAccess::Viewer, live::events)
        .get("/metrics", RouteAccess::Viewer, metrics::show)
        .get("/livez", RouteAccess::Public, || async { "ok\n" })
        .get("/readyz", RouteAccess::Public, readyz)
        .get("/assets/app.js", RouteAccess::Public, || asset("text/javascript", quire_web::SCRIPT))
        .get("/assets/style.css", RouteAccess::Public, || asset("text/css", quire_web::STYLE))
        .get("/assets/icon.svg", RouteAccess::Public, || asset("image/svg+xml", quire_web::ICON))
}

/// Every method and path that the console serves.
pub fn route_list() -> Vec<RouteInfo> {
    route_table().list()
}

/// The OpenAPI document that the API's handlers declare.
pub fn openapi() -> serde_json::Value {
    route_table().openapi()
}

fn router(console: AdminConsoleState) -> Router {
    route_table()
        .into_router(&console)
        .fallback(not_found)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn(access::login::reject_cross_site))
        .layer(from_fn(quire_web::notice::show))
        .layer(from_fn(quire_web::api::errors_as_json))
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

/// Refuses other host names than this machine's on the open loopback console, and adds the security headers.
async fn check_host(State(console): State<AdminConsoleState>, mut request: Request, next: Next) -> Response {
    // HTTP/2 carries the host in the URI.
    if let Some(host) = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
        request.headers_mut().insert(header::HOST, host);
    }
    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let mut response = if console.is_open_to(&request) && !host.is_some_and(quire_web::is_loopback_host) {
        let why = "this address is for the machine itself: `serve --login` admits other host names\n";
        (StatusCode::MISDIRECTED_REQUEST, why).into_response()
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

/// True where somebody follows a link: scripts do not ask for pages.
pub(crate) fn is_browser(headers: &HeaderMap) -> bool {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    accept.is_some_and(|accept| accept.contains("text/html"))
}

async fn asset(kind: &'static str, text: &'static str) -> Response {
    let headers = [(header::CONTENT_TYPE, kind), (header::CACHE_CONTROL, "max-age=300")];
    (headers, text).into_response()
}

async fn readyz(State(console): State<AdminConsoleState>) -> Response {
    if console.is_ready().await {
        "ok\n".into_response()
    } else {
        (StatusCode::SERVICE_UNAVAILABLE, "the database does not answer\n").into_response()
    }
}

#[cfg(test)]
mod tests;
