//! The HTTP server: its start, the list of all routes, and the health probes.

use std::net::SocketAddr;
use std::sync::LazyLock;

use anyhow::Context as _;
use axum::extract::{DefaultBodyLimit, Request, State};
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use quire_admin::store::AdminStore;
use quire_web::manual::{self, help};
use quire_web::{LimitedListener, MAX_CONSOLE_CONNECTIONS};
use serde_json::Value;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::console::access::bodies::MAX_BODY_BYTES;
use crate::console::access::routes::{RouteAccess, RouteInfo, RouteTable};
use crate::console::access::{AdminConsoleState, LoginRequirement, is_proxied, login};
use crate::console::error::{AdminApiError, is_api};
use crate::console::https::{ConsoleOptions, HttpsListener, ReloadingCertificate};
use crate::console::{
    PageError, alerts, api, billing, delivery, equipment, exports, fleet, jobs, jobs_api, live, manage,
    metrics, recovery, settings, site, supplies,
};

/// Loads the certificate, and stores the console's URL. The returned future serves until `stop`.
///
/// `login` applies to a loopback address; any other always needs a login. `link_port` is the port that sites connect to,
/// and is set only if the host name that they use is not known.
pub(crate) async fn start(
    listener: TcpListener,
    store: AdminStore,
    options: &ConsoleOptions,
    login: LoginRequirement,
    link_port: Option<u16>,
    stop: CancellationToken,
) -> anyhow::Result<impl Future<Output = anyhow::Result<()>> + use<>> {
    let address = listener.local_addr().context("read the console's address")?;
    let certificate = options.tls.as_ref().map(ReloadingCertificate::load).transpose()?;
    let url = options.url.clone().unwrap_or_else(|| default_url(address, certificate.is_some()));
    store.set_console_url(&url).await?;

    let is_local = options.trusted_proxies.is_empty() && address.ip().is_loopback();
    let login = if is_local { login } else { LoginRequirement::Always };
    let mut console = AdminConsoleState::new(store, login, options.clone(), stop.clone());
    console.link_port = link_port;

    if console.is_open().await? {
        let remedy =
            if login == LoginRequirement::Never { "set QUIRE_LOGIN=1" } else { "add the first user" };
        tracing::warn!(
            "the console can be read without a login by local users and through a reverse proxy: {remedy}"
        );
    }

    let router = router(console);
    let listener = LimitedListener::new(listener, MAX_CONSOLE_CONNECTIONS);

    Ok(async move {
        let Some(certificate) = certificate else {
            quire_web::serve(listener, router, stop).await;
            return Ok(());
        };
        let listener = HttpsListener::new(listener, certificate.clone())?;
        tokio::select! {
            () = quire_web::serve(listener, router, stop) => Ok(()),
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
        .merge(login::routes())
        .merge(super::access::logo::routes())
        .merge(super::access::meter_link::routes())
        .merge(fleet::routes())
        .merge(super::search::routes())
        .merge(api::routes())
        .merge(alerts::routes())
        .merge(manage::routes())
        .merge(delivery::routes())
        .merge(exports::routes())
        .merge(site::routes())
        .merge(super::machine::routes())
        .merge(recovery::routes())
        .merge(super::releases::routes())
        .merge(billing::routes())
        .merge(equipment::routes())
        .merge(super::import::routes())
        .merge(supplies::routes())
        .merge(jobs::routes())
        .merge(jobs_api::routes())
        .merge(settings::routes())
        .merge(manual_routes())
        .api(RouteAccess::Public, quire_web::routes!(get_openapi))
        .get("/events", RouteAccess::Viewer, live::events)
        .get("/metrics", RouteAccess::Viewer, metrics::show)
        .get("/livez", RouteAccess::Public, || async { "ok\n" })
        .get("/readyz", RouteAccess::Public, readyz)
        .get("/assets/app.js", RouteAccess::Public, || asset("text/javascript", quire_web::SCRIPT))
        .get("/assets/style.css", RouteAccess::Public, || asset("text/css", quire_web::STYLE))
        .get("/assets/icon.svg", RouteAccess::Public, || asset("image/svg+xml", quire_web::ICON))
}

fn manual_routes() -> RouteTable {
    let add_route = |table: RouteTable, path| table.get(path, RouteAccess::Public, manual::serve);
    manual::ROUTES.into_iter().fold(RouteTable::default(), add_route)
}

/// Every method and path that the console serves.
pub fn route_list() -> Vec<RouteInfo> {
    route_table().list()
}

/// The OpenAPI document that the API's handlers declare.
pub fn openapi() -> serde_json::Value {
    route_table().openapi()
}

pub fn router(console: AdminConsoleState) -> Router {
    route_table()
        .into_router(&console)
        .fallback(not_found)
        .layer(DefaultBodyLimit::max(MAX_BODY_BYTES))
        .layer(from_fn(login::reject_cross_site))
        .layer(from_fn(quire_web::notice::show))
        .layer(from_fn_with_state(help::WEB_ADMIN_TOPICS, help::link))
        .layer(from_fn(quire_web::api::errors_as_json))
        .layer(from_fn_with_state(console.clone(), check_host))
        .with_state(console)
}

async fn not_found(uri: Uri) -> Response {
    if !is_api(&uri) {
        return PageError::NotFound.into_response();
    }
    AdminApiError(StatusCode::NOT_FOUND, format!("the API has no route {}", uri.path())).into_response()
}

/// Middleware that adds the security headers. On the open loopback console, it also refuses any host name but this
/// machine's.
async fn check_host(State(console): State<AdminConsoleState>, mut request: Request, next: Next) -> Response {
    // HTTP/2 carries the host in the URI.
    if let Some(host) = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok()) {
        request.headers_mut().insert(header::HOST, host);
    }

    let host = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    let is_foreign = !is_proxied(&request) && !host.is_some_and(quire_web::is_loopback_host);
    let mut response = if is_foreign && console.is_open().await.unwrap_or(true) {
        let message = "this console answers only as localhost: `serve --login` allows other host names\n";
        (StatusCode::MISDIRECTED_REQUEST, message).into_response()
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

async fn asset(content_type: &'static str, text: &'static str) -> Response {
    let headers = [(header::CONTENT_TYPE, content_type), (header::CACHE_CONTROL, "max-age=300")];
    (headers, text).into_response()
}

async fn readyz(State(console): State<AdminConsoleState>) -> Response {
    if console.is_disk_full() {
        (StatusCode::SERVICE_UNAVAILABLE, "the disk is full\n").into_response()
    } else if let Some(reason) = console.unready_reason().await {
        (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")).into_response()
    } else {
        "ok\n".into_response()
    }
}

/// Get this document.
#[utoipa::path(get, path = "/api/v1/openapi.json", tag = "openapi",
    responses((status = 200, description = "An OpenAPI 3.1 document", body = Object)))]
async fn get_openapi() -> Response {
    static DOCUMENT: LazyLock<Value> = LazyLock::new(openapi);
    Json(&*DOCUMENT).into_response()
}
