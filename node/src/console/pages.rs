//! The console's server-rendered pages, their login and their live updates.
//!
//! There are pages for the cluster, devices, one device, alerts, units, segments and reachability. A live
//! page reloads on a server-sent event, only when rows that it shows were touched, and at most once a second.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use askama::Template;
use axum::extract::{DefaultBodyLimit, Form, FromRequestParts, Path, Query, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Version, header};
use axum::middleware::{self, Next};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{Html, IntoResponse, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use data_encoding::BASE64URL_NOPAD;
use futures::Stream;
use quire_coordinator::alert;
use quire_coordinator::identity::lookup;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::Table;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::Member;
use quire_web::{Chart, JsonRow};
use serde::Deserialize;
use serde_json::Value;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::control::ApiError;
use super::guard::{self, Caller, TokenRole};
use super::reachability::ReachMatrix;
use super::{ConsoleState, alerts, json, listing, segments};
use crate::clock;
use crate::cluster::{AlertTargets, ChangeSet};

/// Rows on one page: about a screenful of scrolling, and a bound on what one request renders.
const PAGE_ROWS: usize = 200;

/// The console's pages, as its head names them.
const PAGES: &[(&str, &str)] = &[
    ("/", "Cluster"),
    ("/devices", "Devices"),
    ("/alerts", "Alerts"),
    ("/units", "Units"),
    ("/segments", "Segments"),
    ("/reachability", "Reachability"),
];

/// The shortest time between two events for a page, however much is applied.
const MIN_EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// Live pages at a time; each holds a connection. Further pages do not update until they are reloaded.
pub(super) const MAX_EVENT_STREAMS: usize = 128;

/// Size limit of a form, which holds a token, or a segment and its zone.
const MAX_FORM_BYTES: usize = 4096;

pub(super) fn routes(site: &Arc<ConsoleState>) -> Router<Arc<ConsoleState>> {
    let guarded = Router::new()
        .route("/", get(cluster))
        .route("/units", get(units))
        .route("/segments", get(list_segments).post(segments::decide_on_page))
        .route("/reachability", get(reachability))
        .route("/alerts", get(list_alerts))
        .route("/devices", get(devices))
        .route("/devices/{id}", get(device))
        .route("/events", get(events).layer(Extension(Arc::new(Semaphore::new(MAX_EVENT_STREAMS)))))
        .layer(middleware::from_fn_with_state(Arc::clone(site), require_login));
    Router::new()
        .route("/login", get(login_page).post(login))
        .route("/logout", post(logout))
        .route("/assets/style.css", get(style))
        .route("/assets/app.js", get(script))
        .route("/assets/icon.svg", get(icon))
        .merge(guarded)
        .layer(DefaultBodyLimit::max(MAX_FORM_BYTES))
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

/// Gives a local user full access. Other clients, and any request through a proxy, get their token's role.
async fn require_login(State(site): State<Arc<ConsoleState>>, mut request: Request, next: Next) -> Response {
    let headers = request.headers();
    let names = headers.keys().map(header::HeaderName::as_str);
    let visitor =
        if !site.loopback_only || quire_web::is_proxied(request.version() == Version::HTTP_10, names) {
            guard::authenticate(&site.cluster.view(), headers)
        } else if guard::is_loopback_host(headers) {
            Some(Caller::local())
        } else {
            return (StatusCode::FORBIDDEN, "this console answers to its loopback address only\n")
                .into_response();
        };
    let Some(visitor) = visitor else { return Redirect::to("/login").into_response() };
    request.extensions_mut().insert(visitor);
    next.run(request).await
}

/// How long browsers cache the static assets. It is short because an upgrade of the node changes them.
const ASSET_CACHE_CONTROL: &str = "max-age=300";

async fn style() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "text/css"), (header::CACHE_CONTROL, ASSET_CACHE_CONTROL)], quire_web::STYLE)
}

async fn script() -> impl IntoResponse {
    (
        [(header::CONTENT_TYPE, "text/javascript"), (header::CACHE_CONTROL, ASSET_CACHE_CONTROL)],
        quire_web::SCRIPT,
    )
}

async fn icon() -> impl IntoResponse {
    ([(header::CONTENT_TYPE, "image/svg+xml"), (header::CACHE_CONTROL, ASSET_CACHE_CONTROL)], quire_web::ICON)
}

#[derive(Template)]
#[template(path = "login.html")]
struct LoginPage {
    failed: bool,
}

async fn login_page() -> Response {
    render_page(&LoginPage { failed: false })
}

#[derive(Deserialize)]
struct LoginForm {
    token: String,
}

async fn login(
    State(site): State<Arc<ConsoleState>>,
    headers: HeaderMap,
    Form(form): Form<LoginForm>,
) -> Response {
    let token = form.token.trim();
    if guard::role_of(&site.cluster.view(), token).is_none() {
        return (StatusCode::FORBIDDEN, render_page(&LoginPage { failed: true })).into_response();
    }
    let cookie = quire_web::login_cookie(
        guard::LOGIN_COOKIE,
        token,
        guard::header_text(&headers, "x-forwarded-proto"),
    );
    ([(header::SET_COOKIE, cookie)], Redirect::to("/")).into_response()
}

/// The token stays good, and its browser forgets it.
async fn logout(headers: HeaderMap) -> Response {
    if !guard::is_same_origin(&headers) {
        return (StatusCode::FORBIDDEN, "this needs a page of this console\n").into_response();
    }
    let cookie =
        quire_web::login_cookie(guard::LOGIN_COOKIE, "", guard::header_text(&headers, "x-forwarded-proto"));
    ([(header::SET_COOKIE, format!("{cookie}; Max-Age=0"))], Redirect::to("/")).into_response()
}

/// The data in the header of every page.
#[derive(Default)]
struct PageHeader {
    cluster: String,
    /// Whoever looks came by a token, and can log out.
    login: bool,
}

impl FromRequestParts<Arc<ConsoleState>> for PageHeader {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, site: &Arc<ConsoleState>) -> Result<Self, Infallible> {
        let visitor: Option<&Caller> = parts.extensions.get();
        let login = visitor.is_some_and(|visitor| *visitor != Caller::local());
        Ok(PageHeader { cluster: site.cluster.me().cluster_name.clone(), login })
    }
}

fn render_page(template: &impl Template) -> Response {
    match template.render() {
        Ok(html) => Html(html).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

type PageResult = Result<Response, ApiError>;

#[derive(Template)]
#[template(path = "cluster.html")]
struct ClusterPage {
    head: PageHeader,
    status: JsonRow,
    /// Some of those that are open.
    alerts: Vec<JsonRow>,
    now: Millis,
}

async fn cluster(State(site): State<Arc<ConsoleState>>, head: PageHeader) -> PageResult {
    /// Alerts shown beside the cluster.
    const MAX_ALERTS: usize = 5;
    let status = JsonRow(json::status(&site.cluster)?);
    let (alerts, _) = listing::page(
        &site.cluster.view(),
        Table::Alerts,
        &[],
        MAX_ALERTS,
        alerts::renderer(AlertTargets::in_force(&site.cluster)),
    )?;
    let alerts = alerts.into_iter().map(JsonRow).filter(|alert| alert.text("state") == "open").collect();
    Ok(render_page(&ClusterPage { head, status, alerts, now: clock::now() }))
}

#[derive(Template)]
#[template(path = "units.html")]
struct UnitsPage {
    head: PageHeader,
    now: Millis,
    units: Vec<JsonRow>,
    /// Where the next page begins, and whether this is not the first.
    next: String,
    later: bool,
}

async fn units(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let from = search.from();
    let (units, next) = listing::page(&site.cluster.view(), Table::Units, &from, PAGE_ROWS, json::unit)?;
    Ok(render_page(&UnitsPage {
        head,
        now: clock::now(),
        units: units.into_iter().map(JsonRow).collect(),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

#[derive(Template)]
#[template(path = "segments.html")]
struct SegmentsPage {
    head: PageHeader,
    now: Millis,
    segments: Vec<JsonRow>,
    exploring: bool,
    /// Whoever looks may decide, too.
    decides: bool,
    next: String,
    later: bool,
}

async fn list_segments(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Extension(visitor): Extension<Caller>,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let settings = site.cluster.settings().ok().flatten();
    let exploring = settings.as_ref().is_some_and(|settings| settings.discovery.hops.is_some());
    let from = search.from();
    let (segments, next) = segments::page(&site.cluster.view(), settings.as_deref(), &from, PAGE_ROWS)?;
    Ok(render_page(&SegmentsPage {
        head,
        now: clock::now(),
        segments: segments.into_iter().map(JsonRow).collect(),
        exploring,
        decides: visitor.role >= TokenRole::Operator,
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

#[derive(Template)]
#[template(path = "reachability.html")]
struct ReachabilityPage {
    head: PageHeader,
    matrix: ReachMatrix,
    query: String,
    /// The settings name something that nodes could reach.
    wanted: bool,
    next: String,
    later: bool,
}

async fn reachability(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    /// Rows of one page: 100 nodes make 10,000 cells of it.
    const SEGMENTS_PER_PAGE: usize = 100;
    let settings = site.cluster.settings().ok().flatten().unwrap_or_default();
    let (query, from) = (search.q.trim(), search.from());
    let view = site.cluster.view();
    let meta = rows::meta(&view)?;
    let lives = |node: &Member| site.cluster.is_alive(&meta, NodeId(node.id));
    let (matrix, next) = ReachMatrix::read(&view, query, &from, SEGMENTS_PER_PAGE, lives)?;
    Ok(render_page(&ReachabilityPage {
        head,
        matrix,
        query: query.to_owned(),
        wanted: !settings.discovery.segments.is_empty() || settings.discovery.hops.is_some(),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

#[derive(Template)]
#[template(path = "alerts.html")]
struct AlertsPage {
    head: PageHeader,
    now: Millis,
    alerts: Vec<JsonRow>,
    open: u64,
    rules: usize,
    next: String,
    later: bool,
}

async fn list_alerts(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let (tables, from) = (site.cluster.view(), search.from());
    let (alerts, next) = listing::page(
        &tables,
        Table::Alerts,
        &from,
        PAGE_ROWS,
        alerts::renderer(AlertTargets::in_force(&site.cluster)),
    )?;
    let next = next.filter(|key| alert::is_alert(key));
    Ok(render_page(&AlertsPage {
        head,
        now: clock::now(),
        alerts: alerts.into_iter().map(JsonRow).collect(),
        open: rows::meta(&tables)?.alerts_open,
        rules: site.cluster.settings().ok().flatten().map_or(0, |settings| settings.alerts.len()),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

/// A key as an address can carry it.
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
    fn from(&self) -> Vec<u8> {
        BASE64URL_NOPAD.decode(self.from.as_bytes()).unwrap_or_default()
    }
}

#[derive(Template)]
#[template(path = "devices.html")]
struct DevicesPage {
    head: PageHeader,
    now: Millis,
    devices: Vec<JsonRow>,
    query: String,
    all: u64,
    next: String,
    later: bool,
}

async fn devices(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Query(search): Query<SearchQuery>,
) -> PageResult {
    let needle = search.q.trim().to_lowercase();
    let matches = |device: &Value| needle.is_empty() || device_text(device).contains(&needle);
    let (tables, from) = (site.cluster.view(), search.from());
    let (devices, next) = json::search_devices(&tables, &from, PAGE_ROWS, (search.q.as_str(), matches))?;
    let meta = rows::meta(&tables)?;
    Ok(render_page(&DevicesPage {
        head,
        now: clock::now(),
        devices: devices.into_iter().map(JsonRow).collect(),
        query: search.q,
        all: rows::active_device_count(&meta),
        next: cursor(next),
        later: !from.is_empty(),
    }))
}

/// What a search looks through.
fn device_text(device: &Value) -> String {
    ["address", "vendor", "model", "serial", "mac", "name", "location", "status", "id"]
        .iter()
        .filter_map(|key| device.get(key).and_then(Value::as_str))
        .collect::<Vec<_>>()
        .join(" ")
        .to_lowercase()
}

#[derive(Template)]
#[template(path = "device.html")]
struct DevicePage {
    head: PageHeader,
    now: Millis,
    device: JsonRow,
    readings: Vec<JsonRow>,
    chart: Option<Chart>,
}

async fn device(
    State(site): State<Arc<ConsoleState>>,
    head: PageHeader,
    Path(id): Path<String>,
) -> PageResult {
    /// Readings shown below a device.
    const MAX_READINGS: usize = 20;
    let tables = site.cluster.view();
    let Some(device) = json::one_device(&tables, &id)? else {
        // Found as the API finds it: a merge may have taken the id away.
        return Ok(match lookup::find_device(&tables, &id, false)? {
            Ok(known) if known != id => Redirect::to(&format!("/devices/{known}")).into_response(),
            Ok(_) | Err(_) => (StatusCode::NOT_FOUND, "no such device\n").into_response(),
        });
    };
    let readings: Vec<JsonRow> =
        json::readings_of(&tables, &id, MAX_READINGS)?.into_iter().map(JsonRow).collect();
    Ok(render_page(&DevicePage {
        head,
        now: clock::now(),
        device: JsonRow(device),
        chart: Chart::from_readings(&readings),
        readings,
    }))
}

#[derive(Deserialize)]
struct LiveQuery {
    /// The path of the page that waits.
    #[serde(default)]
    of: String,
}

/// True if the applied changes may alter the page at `path`. `ways` says that reachability has changed.
fn affects_page(path: &str, seen: &ChangeSet, ways: bool) -> bool {
    let touched = |table: Table| seen.everything || seen.rows.iter().any(|(other, _)| *other == table);
    match path {
        "/units" => touched(Table::Units),
        "/devices" => touched(Table::Devices),
        "/alerts" => touched(Table::Alerts),
        "/reachability" => ways,
        // What becomes of them also depends on how far away they are, and on the settings: who applies these is in the audit.
        "/segments" => ways || touched(Table::Segments) || touched(Table::Audit),
        _ => match path.strip_prefix("/devices/") {
            Some(id) => {
                seen.everything || seen.rows.contains(&(Table::Devices, id.as_bytes().to_vec().into()))
            }
            None => true,
        },
    }
}

/// An event whenever something was applied that the page shows, at most one a second.
async fn events(
    State(site): State<Arc<ConsoleState>>,
    Extension(watchers): Extension<Arc<Semaphore>>,
    Query(query): Query<LiveQuery>,
) -> Response {
    let Ok(place) = watchers.try_acquire_owned() else {
        return (StatusCode::SERVICE_UNAVAILABLE, "too many pages watch\n").into_response();
    };
    Sse::new(change_events(&site, query.of, place)).keep_alive(KeepAlive::default()).into_response()
}

fn change_events(
    site: &ConsoleState,
    path: String,
    place: OwnedSemaphorePermit,
) -> impl Stream<Item = Result<Event, Infallible>> + use<> {
    let mut changes = site.cluster.changes();
    let _ = changes.take();
    let (stop, ways) = (site.stop.clone(), changes.reach_version());
    let started = (changes, path, stop, ways, place);
    futures::stream::unfold(started, |(mut changes, path, stop, mut ways, place)| async move {
        loop {
            let next = async {
                changes.changed().await;
                tokio::time::sleep(MIN_EVENT_INTERVAL).await;
            };
            tokio::select! {
                () = stop.cancelled() => return None,
                () = next => {}
            }
            let seen = changes.take();
            let before = std::mem::replace(&mut ways, changes.reach_version());
            if affects_page(&path, &seen, ways != before) {
                let event = Event::default().event("change").data("1");
                return Some((Ok(event), (changes, path, stop, ways, place)));
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use super::super::reachability::{MatrixCell, MatrixRow};
    use super::*;
    use serde_json::json;

    #[test]
    fn a_device_shows_its_age_and_what_it_says_of_its_supplies() {
        let now = Millis(1_700_000_000_000);
        let read_at = Millis(now.0 - 8_000).rfc3339();
        let supply =
            json!({"index": 1, "name": "Yellow <b>", "color": "yellow", "percent": 14, "state": "ok"});
        let device = json!({"id": "d1", "model": "C650", "status": "idle", "metered_at": read_at,
            "counters": {"total": 417_562}, "sources": {"counters.total": "1.3.6.1"}, "supplies": [supply]});
        let readings = vec![JsonRow(json!({"id": "r1", "at": read_at, "counters": {"total": 417_562}}))];
        let page =
            DevicePage { head: PageHeader::default(), now, device: JsonRow(device), readings, chart: None };
        let html = page.render().unwrap();
        let shown = [
            r#"title="2023-11-14 22:13:12 UTC">8 s ago</time>"#,
            "417\u{202f}562",
            r#"class="bar yellow good""#,
            "Yellow &#60;b&#62;",
            "from 1.3.6.1",
        ];
        for text in shown {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        assert!(!html.contains("bad"), "nothing is wrong with it: {html}");
    }

    #[test]
    fn the_command_for_a_device_without_counters_is_one() {
        let device = JsonRow(json!({"id": "d1", "address": "10.1.0.5"}));
        let page = DevicePage {
            head: PageHeader::default(),
            now: Millis::default(),
            device,
            readings: Vec::new(),
            chart: None,
        };
        let html = page.render().unwrap();
        let command = html.split("<code>").nth(1).and_then(|rest| rest.split("</code>").next()).unwrap();
        let parsed = <crate::cli::args::Arguments as clap::Parser>::try_parse_from(command.split(' '));
        assert!(parsed.is_ok(), "{command}: {parsed:?}");
    }

    #[test]
    fn who_reaches_what_is_a_row_for_each_segment_and_else_says_what_to_do() {
        let of = |ways: &[&str], wanted, query: &str| {
            let node = Member { name: "vm1".into(), ..Member::default() };
            let segment = |way: &&str| {
                let (word, line) = way.split_once(' ').unwrap_or((*way, ""));
                let way = MatrixCell { word: word.to_owned(), line: line.to_owned() };
                MatrixRow { prefix: "10.1.0.0/24".into(), ways: vec![way] }
            };
            let matrix = ReachMatrix { nodes: vec![node], segments: ways.iter().map(segment).collect() };
            let (head, query, next) = (PageHeader::default(), query.to_owned(), String::new());
            ReachabilityPage { head, matrix, query, wanted, next, later: false }.render().unwrap()
        };
        let html = of(&["3", "no", "1 9 ms"], true, "");
        let (far, none) = (">10.1.0.0/24</th><td>3</td>", r#"<td><span class="bad">no</span></td>"#);
        for text in [">vm1<", far, none, "<td>1<small>9 ms</small></td>"] {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        assert!(of(&[], false, "").contains("settings apply"));
        assert!(of(&[], true, "").contains("No node has reported"));
        assert!(of(&[], true, "<10.").contains("begins with “&#60;10.”"));
    }

    #[test]
    fn what_is_open_is_listed_in_part_and_counted_as_a_whole() {
        let now = Millis::default();
        let status =
            JsonRow(json!({"cluster": "hq", "quorum": true, "alerts": 7, "units": 1, "unassigned": 1}));
        let alerts = vec![JsonRow(json!({"what": "toner, 4 % left", "state": "open"}))];
        let html = ClusterPage { head: PageHeader::default(), status, alerts, now }.render().unwrap();
        for text in ["No node reaches 1 of 1 unit.", ">Open alerts</h2>", r#"<a href="/alerts">All 7</a>"#] {
            assert!(html.contains(text), "{text} is not in {html}");
        }
        // The page of those behind the last one that is left.
        let behind = |later| {
            let (head, next) = (PageHeader::default(), String::new());
            AlertsPage { head, now, alerts: Vec::new(), open: 7, rules: 1, next, later }.render().unwrap()
        };
        assert!(behind(false).contains("All is well"));
        assert!(behind(true).contains("7 open") && !behind(true).contains("All is well"));
    }

    #[test]
    fn only_who_may_decide_is_shown_the_buttons() {
        let page = |decides| {
            let segments =
                vec![JsonRow(json!({"segment": "10.1.0.0/24", "zone": "any", "state": "proposed"}))];
            let (head, now) = (PageHeader::default(), Millis::default());
            let (next, later) = (String::new(), false);
            SegmentsPage { head, now, segments, exploring: true, decides, next, later }.render().unwrap()
        };
        assert!(page(true).contains("<button") && !page(false).contains("<button"));
    }

    #[test]
    fn a_page_is_told_of_what_it_shows() {
        let seen =
            |table, key: &'static str| ChangeSet { everything: false, rows: vec![(table, key.into())] };
        let device = seen(Table::Devices, "d1");
        assert!(
            affects_page("/reachability", &device, true) && !affects_page("/reachability", &device, false)
        );
        let concerns = |path: &str, seen: &ChangeSet| affects_page(path, seen, false);
        assert!(concerns("/devices/d1", &device) && !concerns("/devices/d2", &device));
        assert!(concerns("/devices", &device) && !concerns("/units", &device) && concerns("/", &device));
        assert!(concerns("/units", &seen(Table::Units, "any:10.0.0.0/24")));
        assert!(concerns("/segments", &seen(Table::Segments, "any")) && !concerns("/segments", &device));
        let everything = ChangeSet { everything: true, rows: Vec::new() };
        assert!(concerns("/alerts", &seen(Table::Alerts, "0cluster")) && !concerns("/alerts", &device));
        assert!(
            ["/", "/units", "/alerts", "/devices", "/devices/d1"]
                .iter()
                .all(|path| concerns(path, &everything))
        );
    }
}
