//! Tests of the console's API and pages, through requests as browsers and programs send them.

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode, header};
use futures::StreamExt as _;
use metrics_exporter_prometheus::PrometheusBuilder;
use prost::Message as _;
use quire_proto::convert;
use quire_proto::reading::Reading;
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Alert, AlertChange, Claim, CreateApiToken, FoundSegment, Observation, Reach, Record, ReportExploration,
    ReportReach,
};
use ring::digest::{SHA256, digest};
use serde_json::Value;
use tempfile::TempDir;
use tower::ServiceExt as _;

use super::*;
use crate::cluster::tests::init;
use crate::device::web::browser::Browser;
use crate::snmp;

/// A node with its console; `open` as on a loopback address.
async fn console_state(dir: &TempDir, open: bool) -> Arc<ConsoleState> {
    let cluster = init(dir, "n1").await;
    let patient = CheckContext {
        cluster: cluster.clone(),
        browser: Browser::off(),
        data_dir: dir.path().to_owned(),
        console: SocketAddr::from(([127, 0, 0, 1], 7480)),
    };
    Arc::new(ConsoleState {
        sessions: ConsoleSessions::open(dir.path(), cluster.me()),
        cluster,
        snmp: Snmp::bind(snmp::SnmpOptions::default()).await.unwrap(),
        scripts: ProfileRegistry::built_in(),
        devices: DeviceIndex::default(),
        metrics: PrometheusBuilder::new().build_recorder().handle(),
        enroll: Box::new(|_| Box::pin(async { Err(anyhow::anyhow!("there is no Web Admin")) })),
        doctor: patient,
        is_open: open,
        stop: CancellationToken::new(),
        recover: CancellationToken::new(),
    })
}

/// Makes a token of this role.
async fn token(site: &ConsoleState, role: &str) -> String {
    let secret_sha256 = digest(&SHA256, b"secret").as_ref().to_vec().into();
    let token =
        CreateApiToken { id: role.to_owned(), secret_sha256, role: role.to_owned(), by: "test".to_owned() };
    site.cluster.propose(Kind::CreateApiToken(token), Duration::from_secs(20)).await.unwrap();
    format!("{role}.secret")
}

/// Asks for a path, or posts a form to it.
async fn ask(
    router: &Router,
    path: &str,
    headers: &[(&str, &str)],
    form: Option<&str>,
) -> (StatusCode, HeaderMap, String) {
    let mut request = if form.is_some() { Request::post(path) } else { Request::get(path) };
    if form.is_some() {
        request = request.header(header::CONTENT_TYPE, "application/x-www-form-urlencoded");
    }
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(Body::from(form.unwrap_or_default().to_owned())).unwrap();
    let (parts, body) = router.clone().oneshot(request).await.unwrap().into_parts();
    let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
    (parts.status, parts.headers, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_api_wants_a_token_and_refuses_what_it_does_not_know() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let (bearer, router) = (format!("Bearer {}", token(&site, "viewer").await), router(Arc::clone(&site)));
    let known = [("authorization", bearer.as_str())];
    let refused = async |path: &str, headers: &[(&str, &str)], wanted: StatusCode| {
        let (status, headers, body) = ask(&router, path, headers, None).await;
        assert_eq!(status, wanted, "{path}: {body}");
        let said: Value = serde_json::from_str(&body).unwrap();
        assert!(said["error"].is_string(), "{path}: {said}");
        headers
    };
    for listing in [
        "status",
        "members",
        "units",
        "plan",
        "networks",
        "reachability",
        "segments",
        "alerts",
        "audit",
        "review",
        "decisions",
        "exposure",
        "devices",
        "readings",
        "events",
    ] {
        let path = format!("/api/v1/{listing}");
        let headers = refused(&path, &[], StatusCode::UNAUTHORIZED).await;
        assert_eq!(headers[header::WWW_AUTHENTICATE], "Bearer");
        let (status, headers, body) = ask(&router, &path, &known, None).await;
        assert_eq!((status, body.is_empty()), (StatusCode::OK, false), "{path}");
        assert_eq!(headers[header::CACHE_CONTROL], "no-store");
        refused(&format!("{path}?sinse=2026-12-18"), &known, StatusCode::BAD_REQUEST).await;
    }
    refused("/api/v1/devices?all=perhaps", &known, StatusCode::BAD_REQUEST).await;
    refused("/api/v1/nothing", &known, StatusCode::NOT_FOUND).await;
    site.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_openapi_document_has_every_api_route() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    // Only its debug output lists a router's paths.
    let listed = format!("{:?}", router(Arc::clone(&site)));
    let is_api = |text: &&str| text.starts_with("/api/") && *text != "/api/{*rest}";
    let served: std::collections::BTreeSet<&str> = listed.split('"').filter(is_api).collect();
    let document = api::openapi();
    assert_eq!(served, document["paths"].as_object().unwrap().keys().map(String::as_str).collect());
    site.cluster.clone().shutdown().await;
}

/// Every node has its word on every segment.
#[tokio::test(flavor = "multi_thread")]
async fn who_reaches_what_is_never_all_in_memory() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let segments = (0..257).map(|n| format!("10.{}.{}.0/24", n / 256, n % 256));
    let reaches = segments.map(|segment| Reach { segment, ..Reach::default() }).collect();
    let report = Kind::ReportReach(ReportReach { node: site.cluster.me().id.0, reaches });
    site.cluster.propose(report, Duration::from_secs(20)).await.unwrap();
    let bearer = format!("Bearer {}", token(&site, "viewer").await);
    let request = Request::get("/api/v1/reachability").header(header::AUTHORIZATION, bearer);
    let answer = router(Arc::clone(&site)).oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    let pieces = answer.into_body().into_data_stream().map(|piece| piece.unwrap().to_vec());
    let pieces: Vec<Vec<u8>> = pieces.collect().await;
    let ways: Vec<Value> = serde_json::from_slice(&pieces.concat()).unwrap();
    assert_eq!((ways.len(), pieces.len()), (257, 2));
    site.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_are_open_on_the_machine_itself_and_else_want_a_login() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let (viewer, operator) = (token(&site, "viewer").await, token(&site, "operator").await);
    let router = router(Arc::clone(&site));
    let here = ("host", "127.0.0.1:7480");
    let status = async |path: &str, headers: &[(&str, &str)], form: Option<&str>| {
        ask(&router, path, headers, form).await.0
    };
    assert_eq!(status("/", &[here], None).await, StatusCode::OK);
    assert_eq!(status("/", &[("host", "evil.example")], None).await, StatusCode::FORBIDDEN);
    let (moved, headers, _) = ask(&router, "/", &[here, ("via", "1.1 proxy")], None).await;
    assert_eq!((moved, headers[header::LOCATION].to_str().unwrap()), (StatusCode::SEE_OTHER, "/login"));

    assert_eq!(status("/login", &[here], Some("token=viewer.guess")).await, StatusCode::FORBIDDEN);
    let huge = format!("token={}", "x".repeat(10_000));
    assert_eq!(status("/login", &[here], Some(&huge)).await, StatusCode::PAYLOAD_TOO_LARGE);
    let login = format!("token={viewer}");
    let (_, headers, _) = ask(&router, "/login", &[here, ("x-forwarded-proto", "https")], Some(&login)).await;
    let cookie = headers[header::SET_COOKIE].to_str().unwrap();
    assert!(cookie.contains(&viewer) && cookie.ends_with("; Secure"), "{cookie}");

    let cookie = format!("{}={viewer}", guard::LOGIN_COOKIE);
    let (_, headers, page) =
        ask(&router, "/", &[here, ("via", "1.1 proxy"), ("cookie", cookie.as_str())], None).await;
    assert!(page.contains(r#"action="/logout""#), "{page}");
    assert!(!headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap().contains("unsafe"));
    assert!(!ask(&router, "/", &[here], None).await.2.contains("/logout"), "nobody logged in");
    assert_eq!(status("/logout", &[("sec-fetch-site", "cross-site")], Some("")).await, StatusCode::FORBIDDEN);
    let (_, headers, _) = ask(&router, "/logout", &[("sec-fetch-site", "same-origin")], Some("")).await;
    let cookie = headers[header::SET_COOKIE].to_str().unwrap();
    assert!(
        cookie.starts_with(&format!("{}=;", guard::LOGIN_COOKIE)) && cookie.ends_with("Max-Age=0"),
        "{cookie}"
    );

    let decides = async |token: &str, site: &str, decision: &str| {
        let cookie = format!("{}={token}", guard::LOGIN_COOKIE);
        let headers = [("cookie", cookie.as_str()), ("via", "1.1 proxy"), ("sec-fetch-site", site)];
        let form = format!("decision={decision}&segment=10.1.0.0%2F24");
        ask(&router, "/segments", &headers, Some(&form)).await.0
    };
    assert_eq!(decides(&viewer, "same-origin", "accept").await, StatusCode::FORBIDDEN);
    assert_eq!(decides(&operator, "cross-site", "accept").await, StatusCode::FORBIDDEN);
    assert_eq!(decides(&operator, "same-origin", "perhaps").await, StatusCode::BAD_REQUEST);
    site.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn found_segments_have_pages_which_hear_of_them_and_keep_their_place() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let here = [("host", "localhost"), ("sec-fetch-site", "same-origin")];
    let router = router(Arc::clone(&site));
    let request = Request::get("/events?of=/segments").header("host", "localhost").body(Body::empty());
    let watching = router.clone().oneshot(request.unwrap()).await.unwrap();
    let mut events = watching.into_body().into_data_stream();
    let found = |n: u8| FoundSegment { prefix: format!("10.1.{n}.0/24"), ..FoundSegment::default() };
    let (node, segments) = (site.cluster.me().id.0, (0..201).map(found).collect());
    let report = ReportExploration { node, segments, ..ReportExploration::default() };
    site.cluster.propose(Kind::ReportExploration(report), Duration::from_secs(20)).await.unwrap();
    let event = events.next().await.unwrap().unwrap();
    assert!(event.starts_with(b"event: change"), "{event:?}");

    let (_, _, first) = ask(&router, "/segments", &here, None).await;
    let next = first.split("href=\"?from=").nth(1).and_then(|rest| rest.split('"').next());
    let next = format!("/segments?from={}", next.expect("there are more"));
    let (_, _, last) = ask(&router, &next, &here, None).await;
    assert_eq!([first, last].map(|page| page.matches("<th scope=\"row\"").count()), [200, 1]);
    let form = "decision=refuse&segment=10.1.99.0%2F24";
    let (_, headers, _) = ask(&router, &next, &here, Some(form)).await;
    assert_eq!(headers[header::LOCATION].to_str().unwrap(), next);
    site.cluster.clone().shutdown().await;
}

/// What has not held for long enough is no alert, however many rows it has behind them.
#[tokio::test(flavor = "multi_thread")]
async fn alerts_have_no_empty_pages() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let propose = async |kind| site.cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result;
    let claim = propose(Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
    let Some(Answer::Epoch(claim)) = claim else { panic!("{claim:?}") };
    let waits = |n: u64| {
        let (rule, subject) = ("r".to_owned(), format!("unit/{n}"));
        AlertChange { rule, subject, raised: true, waits: 1, ..AlertChange::default() }
    };
    let changes = (0..201).map(waits).collect();
    propose(Kind::Alert(Alert { claim, settings_index: 0, changes })).await;
    let (_, _, page) = ask(&router(Arc::clone(&site)), "/alerts", &[("host", "localhost")], None).await;
    assert!(page.contains("All is well"), "{page}");
    site.cluster.clone().shutdown().await;
}

/// So does one that had another id before a merge.
#[tokio::test(flavor = "multi_thread")]
async fn a_device_has_its_page_with_all_readings_by_whatever_the_api_finds_it() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let mut reading = Reading::default();
    reading.facts.serial = Some("CNB1234567".to_owned());
    let observation = Observation {
        seq: 1,
        unit: "any:127.0.0.1/32".to_owned(),
        address: "127.0.0.1:161".to_owned(),
        at_ms: crate::clock::now().0,
        local: true,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    let numbered = |seq| Observation { seq, at_ms: observation.at_ms - 100 + seq, ..observation.clone() };
    let observations = (1..=23).map(|seq| numbered(seq).encode_to_vec().into()).collect();
    let record = Kind::Record(Record { node: 1, observations });
    site.cluster.propose(record, Duration::from_secs(20)).await.unwrap();
    let (router, here) = (router(Arc::clone(&site)), [("host", "127.0.0.1:7480")]);
    let (status, headers, _) = ask(&router, "/devices/CNB1234567", &here, None).await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    let page = headers[header::LOCATION].to_str().unwrap();
    for (query, rows, link) in [("", 20, "?page=1#history"), ("?page=1", 3, "?page=0#history")] {
        let html = ask(&router, &format!("{page}{query}"), &here, None).await.2;
        let table = html.split("<table class=\"readings\">").nth(1).unwrap();
        assert_eq!(
            (table.matches("<th scope=\"row\">").count(), table.contains(link)),
            (rows, true),
            "{html}"
        );
    }
    assert_eq!(ask(&router, "/devices/nobody", &here, None).await.0, StatusCode::NOT_FOUND);
    assert_eq!(ask(&router, "/assets/icon.svg", &here, None).await.0, StatusCode::OK);
    site.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_that_watch_are_bounded() {
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let router = router(Arc::clone(&site));
    let watch = async || {
        let request = Request::get("/events").header("host", "localhost").body(Body::empty()).unwrap();
        router.clone().oneshot(request).await.unwrap()
    };
    let mut watching = Vec::new();
    while watching.len() < quire_web::stream_limit::MAX_EVENT_STREAMS_PER_VIEWER {
        watching.push(watch().await);
        assert_eq!(watching.last().unwrap().status(), StatusCode::OK, "{}", watching.len());
    }
    assert_eq!(watch().await.status(), StatusCode::TOO_MANY_REQUESTS);
    watching.pop();
    assert_eq!(watch().await.status(), StatusCode::OK);
    drop(watching);
    site.cluster.clone().shutdown().await;
}

/// The paths of all routes, with an id in place of each parameter. A router lists them in its `Debug` output.
fn all_paths(router: &Router) -> std::collections::BTreeSet<String> {
    let text = format!("{router:?}");
    let paths =
        text.split('"').skip(1).step_by(2).filter(|path| path.starts_with('/') && !path.contains("{*"));
    let fill = |step: &'_ str| if step.starts_with('{') { "1".to_owned() } else { step.to_owned() };
    paths.map(|path| path.split('/').map(fill).collect::<Vec<_>>().join("/")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_form_refuses_other_sites_and_needs_an_operator() {
    const WITHOUT_LOGIN: [&str; 4] = ["/login", "/login/link", "/logout", "/setup"];
    let dir = TempDir::new().unwrap();
    let site = console_state(&dir, true).await;
    let cookie = async |role| format!("{}={}", guard::LOGIN_COOKIE, token(&site, role).await);
    let (viewer, operator) = (cookie("viewer").await, cookie("operator").await);
    let router = router(Arc::clone(&site));
    let paths = all_paths(&router);
    assert!(
        ["/login", "/nodes/remove", "/devices/1/edit", "/settings"].iter().all(|path| paths.contains(*path)),
        "{paths:?}"
    );
    let (here, proxied) = (("host", "127.0.0.1:7480"), ("via", "1.1 proxy"));
    for path in paths.iter().filter(|path| !path.starts_with("/api/")) {
        let post = async |headers: &[(&str, &str)]| ask(&router, path, headers, Some("")).await;
        for foreign in [("origin", "http://other.example"), ("sec-fetch-site", "same-site")] {
            let (status, _, body) = post(&[here, ("cookie", &operator), foreign]).await;
            assert!(status == StatusCode::FORBIDDEN && body.contains("another site"), "{path}: {status}");
        }
        let (status, headers, _) = post(&[here, proxied]).await;
        if WITHOUT_LOGIN.contains(&path.as_str()) || status == StatusCode::METHOD_NOT_ALLOWED {
            continue;
        }
        assert_eq!(headers[header::LOCATION], "/login", "{path}");
        assert_eq!(post(&[here, proxied, ("cookie", &viewer)]).await.0, StatusCode::FORBIDDEN, "{path}");
        assert_eq!(post(&[here]).await.0 == StatusCode::FORBIDDEN, path != "/segments", "{path}");
    }
    site.cluster.clone().shutdown().await;
}
