//! Tests of the console's API and pages, through requests as browsers and programs send them.

mod daily_tasks;
mod help_link;
mod many_printers;

use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderMap, Request, StatusCode, header};
use futures::StreamExt as _;
use metrics_exporter_prometheus::PrometheusBuilder;
use prost::Message as _;
use quire_cluster::net::EnrollError;
use quire_cluster::test_support::init;
use quire_device::web::browser::Browser;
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

/// Starts a node and builds its console's state. With `is_open`, pages need no login, as on a loopback address.
async fn console_state(dir: &TempDir, is_open: bool) -> Arc<ConsoleState> {
    let cluster = init(dir, "n1").await;
    let doctor = CheckContext {
        cluster: cluster.clone(),
        browser: Browser::off(),
        data_dir: dir.path().to_owned(),
        console: SocketAddr::from(([127, 0, 0, 1], 7480)),
    };

    Arc::new(ConsoleState {
        sessions: ConsoleSessions::open(dir.path(), &cluster),
        cluster,
        snmp: Snmp::bind(quire_snmp::SnmpOptions::default()).await.unwrap(),
        scripts: ProfileRegistry::built_in(),
        devices: DeviceIndex::default(),
        only_readers: super::OnlyReaderCache::default(),
        metrics: PrometheusBuilder::new().build_recorder().handle(),
        enroll: Box::new(|_| {
            Box::pin(async { Err(EnrollError::Refused("there is no Web Admin".to_owned())) })
        }),
        test_alerts: Box::new(|| Box::pin(async { Err("nobody to notify".to_owned()) })),
        doctor,
        local_viewers: if is_open { guard::LocalViewers::Everybody } else { guard::LocalViewers::Nobody },
        stop: CancellationToken::new(),
        recover: CancellationToken::new(),
    })
}

/// Creates an API token with this role, and returns its text.
async fn create_token(state: &ConsoleState, role: &str) -> String {
    let secret_sha256 = digest(&SHA256, b"secret").as_ref().to_vec().into();
    let token = CreateApiToken {
        id: role.to_owned(),
        secret_sha256,
        role: role.to_owned(),
        by: "test".to_owned(),
        ..CreateApiToken::default()
    };
    state.cluster.propose(Kind::CreateApiToken(token), Duration::from_secs(20)).await.unwrap();
    format!("{role}.secret")
}

/// Sends a GET request, or a POST request if there is a form. Returns the response's status, headers and body.
async fn send(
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
async fn console_api_needs_a_token_and_rejects_unknown_parameters_and_paths() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let bearer = format!("Bearer {}", create_token(&state, "viewer").await);
    let router = router(Arc::clone(&state));
    let authorized = [("authorization", bearer.as_str())];

    let assert_error = async |path: &str, headers: &[(&str, &str)], expected: StatusCode| {
        let (status, headers, body) = send(&router, path, headers, None).await;
        assert_eq!(status, expected, "{path}: {body}");
        let error: Value = serde_json::from_str(&body).unwrap();
        assert!(error["error"].is_string(), "{path}: {error}");
        headers
    };

    for listing in [
        "status",
        "members",
        "units",
        "plan",
        "networks",
        "reachability",
        "coverage",
        "coverage/summary",
        "coverage/firewall-rules",
        "coverage/marks",
        "packets",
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
        let headers = assert_error(&path, &[], StatusCode::UNAUTHORIZED).await;
        assert_eq!(headers[header::WWW_AUTHENTICATE], "Bearer");
        let (status, headers, body) = send(&router, &path, &authorized, None).await;
        assert_eq!((status, body.is_empty()), (StatusCode::OK, false), "{path}");
        assert_eq!(headers[header::CACHE_CONTROL], "no-store");
        assert_error(&format!("{path}?sinse=2026-12-18"), &authorized, StatusCode::BAD_REQUEST).await;
    }

    assert_error("/api/v1/devices?all=perhaps", &authorized, StatusCode::BAD_REQUEST).await;
    assert_error("/api/v1/nothing", &authorized, StatusCode::NOT_FOUND).await;

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_openapi_document_has_every_api_route() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;

    // Only its debug output lists a router's paths.
    let listed = format!("{:?}", router(Arc::clone(&state)));
    let is_api = |text: &&str| text.starts_with("/api/") && *text != "/api/{*rest}";
    let served: std::collections::BTreeSet<&str> = listed.split('"').filter(is_api).collect();

    let document = api::openapi();
    assert_eq!(served, document["paths"].as_object().unwrap().keys().map(String::as_str).collect());

    state.cluster.clone().shutdown().await;
}

/// The listing can be huge, because it has a row for every pair of node and segment.
#[tokio::test(flavor = "multi_thread")]
async fn reachability_listing_is_streamed_in_chunks() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let segments = (0..257).map(|n| format!("10.{}.{}.0/24", n / 256, n % 256));
    let reaches = segments.map(|segment| Reach { segment, ..Reach::default() }).collect();
    let report = Kind::ReportReach(ReportReach { node: state.cluster.me().id.0, reaches });
    state.cluster.propose(report, Duration::from_secs(20)).await.unwrap();

    let bearer = format!("Bearer {}", create_token(&state, "viewer").await);
    let request = Request::get("/api/v1/reachability").header(header::AUTHORIZATION, bearer);
    let response = router(Arc::clone(&state)).oneshot(request.body(Body::empty()).unwrap()).await.unwrap();
    let chunks = response.into_body().into_data_stream().map(|chunk| chunk.unwrap().to_vec());
    let chunks: Vec<Vec<u8>> = chunks.collect().await;

    let routes: Vec<Value> = serde_json::from_slice(&chunks.concat()).unwrap();
    assert_eq!((routes.len(), chunks.len()), (257, 2));

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_pages_need_a_login_except_on_loopback_and_forms_check_role_and_origin() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let viewer = create_token(&state, "viewer").await;
    let operator = create_token(&state, "operator").await;
    let router = router(Arc::clone(&state));
    let local_host = ("host", "127.0.0.1:7480");
    let status = async |path: &str, headers: &[(&str, &str)], form: Option<&str>| {
        send(&router, path, headers, form).await.0
    };

    assert_eq!(status("/", &[local_host], None).await, StatusCode::OK);
    assert_eq!(status("/", &[("host", "evil.example")], None).await, StatusCode::FORBIDDEN);
    let (redirect_status, headers, _) = send(&router, "/", &[local_host, ("via", "1.1 proxy")], None).await;
    assert_eq!(
        (redirect_status, headers[header::LOCATION].to_str().unwrap()),
        (StatusCode::SEE_OTHER, "/login")
    );

    assert_eq!(status("/login", &[local_host], Some("token=viewer.guess")).await, StatusCode::FORBIDDEN);
    let huge = format!("token={}", "x".repeat(10_000));
    assert_eq!(status("/login", &[local_host], Some(&huge)).await, StatusCode::PAYLOAD_TOO_LARGE);
    let login = format!("token={viewer}");
    let (_, headers, _) =
        send(&router, "/login", &[local_host, ("x-forwarded-proto", "https")], Some(&login)).await;
    let cookie = headers[header::SET_COOKIE].to_str().unwrap();
    assert!(cookie.contains(&viewer) && cookie.ends_with("; Secure"), "{cookie}");

    let cookie = format!("{}={viewer}", guard::LOGIN_COOKIE);
    let (_, headers, page) =
        send(&router, "/", &[local_host, ("via", "1.1 proxy"), ("cookie", cookie.as_str())], None).await;
    assert!(page.contains(r#"action="/logout""#), "{page}");
    for tab in ["/settings", "/support", "/access"] {
        assert!(!page.contains(&format!(r#"<a href="{tab}"><svg"#)), "{tab} would refuse a viewer");
    }
    assert!(page.contains(r#"<a href="/devices"><svg"#), "{page}");
    assert!(!headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap().contains("unsafe"));
    assert!(!send(&router, "/", &[local_host], None).await.2.contains("/logout"), "nobody logged in");

    assert_eq!(status("/logout", &[("sec-fetch-site", "cross-site")], Some("")).await, StatusCode::FORBIDDEN);
    let (_, headers, _) = send(&router, "/logout", &[("sec-fetch-site", "same-origin")], Some("")).await;
    let cookie = headers[header::SET_COOKIE].to_str().unwrap();
    assert!(
        cookie.starts_with(&format!("{}=;", guard::LOGIN_COOKIE)) && cookie.ends_with("Max-Age=0"),
        "{cookie}"
    );

    let decide = async |token: &str, fetch_site: &str, decision: &str| {
        let cookie = format!("{}={token}", guard::LOGIN_COOKIE);
        let headers = [("cookie", cookie.as_str()), ("via", "1.1 proxy"), ("sec-fetch-site", fetch_site)];
        let form = format!("decision={decision}&segment=10.1.0.0%2F24");
        send(&router, "/segments", &headers, Some(&form)).await.0
    };
    assert_eq!(decide(&viewer, "same-origin", "accept").await, StatusCode::FORBIDDEN);
    assert_eq!(decide(&operator, "cross-site", "accept").await, StatusCode::FORBIDDEN);
    assert_eq!(decide(&operator, "same-origin", "perhaps").await, StatusCode::BAD_REQUEST);

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_continues_at_the_requested_page_but_never_at_another_server() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let viewer = create_token(&state, "viewer").await;
    let router = router(Arc::clone(&state));
    let remote = [("host", "localhost"), ("via", "1.1 proxy")];
    let location = async |path: &str, headers: &[(&str, &str)], form: Option<&str>| {
        send(&router, path, headers, form).await.1[header::LOCATION].to_str().unwrap().to_owned()
    };

    let login = location("/devices?q=a&status=offline", &remote, None).await;
    assert_eq!(login, "/login?to=%2Fdevices%3Fq%3Da%26status%3Doffline");
    let stream = [remote[0], remote[1], ("accept", "text/event-stream")];
    assert_eq!(location("/devices", &stream, None).await, "/login");
    let (_, _, for_operators) = send(&router, "/nodes/add", &remote[..1], None).await;
    assert!(for_operators.contains(r#"href="/login?to=%2Fnodes%2Fadd""#), "{for_operators}");

    let (_, _, refused) = send(&router, "/login", &remote, Some("token=wrong&to=%2Fcoverage")).await;
    assert!(refused.contains(r#"name="to" value="/coverage""#), "{refused}");
    for (to, expected) in [
        ("%2Fcoverage%3Fq%3Da", "/coverage?q=a"),
        ("https%3A%2F%2Fother.example", "/"),
        ("%2F%2Fother.example", "/"),
        ("%2F%5Cother.example", "/"),
        ("%2F%09%2Fother.example", "/"),
    ] {
        assert_eq!(location("/login", &remote, Some(&format!("token={viewer}&to={to}"))).await, expected);
    }

    state.cluster.clone().shutdown().await;
}

/// The node has no collector, so nothing is sent.
#[tokio::test(flavor = "multi_thread")]
async fn add_network_form_saves_large_and_all_private_networks_only_when_asked_to() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let cookie = format!("{}={}", guard::LOGIN_COOKIE, create_token(&state, "operator").await);
    let headers = [("host", "localhost"), ("sec-fetch-site", "same-origin"), ("cookie", &cookie)];
    let router = router(Arc::clone(&state));
    let add = async |form| send(&router, "/segments/add", &headers, form).await;
    let saved = || {
        let settings = state.cluster.settings().unwrap().unwrap_or_default();
        Vec::from_iter(settings.discovery.segments.iter().map(|segment| segment.prefix.to_string()))
    };

    let (_, _, empty) = add(None).await;
    assert!(empty.contains("Search all private networks") && !empty.contains(" checked"), "{empty}");

    let (status, _, refused) = add(Some("networks=127.0.0.0+255.128.0.0")).await;
    assert_eq!((status, saved().len()), (StatusCode::BAD_REQUEST, 0));
    assert!(refused.contains(r#"name="large" value="127.0.0.0/9">"#), "{refused}");

    let (status, _, page) = add(Some("networks=127.0.0.0+255.128.0.0&large=127.0.0.0%2F9")).await;
    assert_eq!(status, StatusCode::SEE_OTHER, "{page}");
    let (status, ..) = add(Some("networks=126.0.0.0%2F8&private=all")).await;
    assert_eq!(status, StatusCode::BAD_REQUEST, "another large network needs its own confirmation");

    for form in ["networks=10.0.0.0%2F8&private=all", "private=all"] {
        let (status, _, page) = add(Some(form)).await;
        assert_eq!(status, StatusCode::SEE_OTHER, "{page}");
    }
    let mut networks = saved();
    networks.sort();
    assert_eq!(networks, ["10.0.0.0/8", "127.0.0.0/9", "172.16.0.0/12", "192.168.0.0/16"]);

    for (path, expected) in [("/map", StatusCode::OK), ("/map?network=0.0.0.0/0", StatusCode::BAD_REQUEST)] {
        assert_eq!(send(&router, path, &headers, None).await.0, expected, "{path}");
    }
    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn found_segments_page_updates_live_is_paged_and_keeps_its_page_after_a_decision() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let local_host = [("host", "localhost"), ("sec-fetch-site", "same-origin")];
    let router = router(Arc::clone(&state));

    let request = Request::get("/events?of=/segments").header("host", "localhost").body(Body::empty());
    let response = router.clone().oneshot(request.unwrap()).await.unwrap();
    let mut events = response.into_body().into_data_stream();

    let found = |n: u8| FoundSegment { prefix: format!("10.1.{n}.0/24"), ..FoundSegment::default() };
    let node = state.cluster.me().id.0;
    let segments = (0..201).map(found).collect();
    let report = ReportExploration { node, segments, ..ReportExploration::default() };
    state.cluster.propose(Kind::ReportExploration(report), Duration::from_secs(20)).await.unwrap();
    let event = events.next().await.unwrap().unwrap();
    assert!(event.starts_with(b"event: change"), "{event:?}");

    let (_, _, first) = send(&router, "/segments", &local_host, None).await;
    let next = first.split("href=\"?from=").nth(1).and_then(|rest| rest.split('"').next());
    let next = format!("/segments?from={}", next.expect("there are more"));
    let (_, _, last) = send(&router, &next, &local_host, None).await;
    assert_eq!([first, last].map(|page| page.matches("<th scope=\"row\"").count()), [200, 1]);

    let form = "decision=refuse&segment=10.1.99.0%2F24";
    let (_, headers, _) = send(&router, &next, &local_host, Some(form)).await;
    assert_eq!(headers[header::LOCATION].to_str().unwrap(), next);

    state.cluster.clone().shutdown().await;
}

/// A condition that has not held for long enough has a row, but is not an alert, however many such rows there are.
#[tokio::test(flavor = "multi_thread")]
async fn alerts_page_ignores_conditions_that_are_still_pending() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let propose = async |kind| state.cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result;
    let claim = propose(Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
    let Some(Answer::Epoch(claim)) = claim else { panic!("{claim:?}") };

    let pending = |n: u64| AlertChange {
        rule: "r".to_owned(),
        subject: format!("unit/{n}"),
        raised: true,
        waits: 1,
        ..AlertChange::default()
    };
    let changes = (0..201).map(pending).collect();
    propose(Kind::Alert(Alert { claim, settings_index: 0, changes })).await;

    let (_, _, page) = send(&router(Arc::clone(&state)), "/alerts", &[("host", "localhost")], None).await;
    assert!(page.contains("All is well"), "{page}");

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_page_begins_with_the_largest_loss() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let propose = async |kind| state.cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result;
    let claim = propose(Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
    let Some(Answer::Epoch(claim)) = claim else { panic!("{claim:?}") };

    let loss = |n: u64| AlertChange {
        rule: "printers lost".to_owned(),
        subject: format!("network/any:10.0.{n}.0/24/refused"),
        title: format!("{} in <b>{n}</b>", quire_web::counted(&(n * 200), "printer")),
        what: "é".repeat(2_000),
        raised: true,
        ..AlertChange::default()
    };
    propose(Kind::Alert(Alert { claim, settings_index: 0, changes: (1..8).map(loss).collect() })).await;

    let (_, _, page) = send(&router(Arc::clone(&state)), "/", &[("host", "localhost")], None).await;
    let (above_tiles, _) = page.split_once(r#"id="tiles""#).unwrap();
    let titles = Vec::from_iter(above_tiles.split("printers lost: ").skip(1));
    assert!(titles.len() == 5 && titles[0].starts_with("1\u{202f}400 printers"), "{page}");
    assert!(titles[0].contains(r#"é… <a href="/coverage">"#) && !page.contains("<b>7</b>"), "{page}");

    state.cluster.clone().shutdown().await;
}

/// The same redirect serves an id that a device had before a merge.
#[tokio::test(flavor = "multi_thread")]
async fn device_page_is_found_by_serial_number_and_pages_through_all_readings() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;

    let mut reading = Reading::default();
    reading.facts.serial = Some("CNB1234567".to_owned());
    let observation = Observation {
        seq: 1,
        unit: "any:127.0.0.1/32".to_owned(),
        address: "127.0.0.1:161".to_owned(),
        at_ms: quire_cluster::clock::now().0,
        local: true,
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    let numbered = |seq| Observation { seq, at_ms: observation.at_ms - 100 + seq, ..observation.clone() };
    let observations = (1..=23).map(|seq| numbered(seq).encode_to_vec().into()).collect();
    let record = Kind::Record(Record { node: 1, observations });
    state.cluster.propose(record, Duration::from_secs(20)).await.unwrap();

    let router = router(Arc::clone(&state));
    let local_host = [("host", "127.0.0.1:7480")];
    let (status, headers, _) = send(&router, "/devices/CNB1234567", &local_host, None).await;
    assert_eq!(status, StatusCode::SEE_OTHER);
    let page = headers[header::LOCATION].to_str().unwrap();

    for (query, rows, link) in [("", 20, "?page=1#history"), ("?page=1", 3, "?page=0#history")] {
        let html = send(&router, &format!("{page}{query}"), &local_host, None).await.2;
        let table = html.split("<table class=\"readings\">").nth(1).unwrap();
        assert_eq!(
            (table.matches("<th scope=\"row\">").count(), table.contains(link)),
            (rows, true),
            "{html}"
        );
    }

    assert_eq!(send(&router, "/devices/nobody", &local_host, None).await.0, StatusCode::NOT_FOUND);
    assert_eq!(send(&router, "/assets/icon.svg", &local_host, None).await.0, StatusCode::OK);

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn console_refuses_event_streams_beyond_the_limit_per_viewer() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let router = router(Arc::clone(&state));
    let watch = async || {
        let request = Request::get("/events").header("host", "localhost").body(Body::empty()).unwrap();
        router.clone().oneshot(request).await.unwrap()
    };

    let mut streams = Vec::new();
    while streams.len() < quire_web::stream_limit::MAX_EVENT_STREAMS_PER_VIEWER {
        streams.push(watch().await);
        assert_eq!(streams.last().unwrap().status(), StatusCode::OK, "{}", streams.len());
    }

    assert_eq!(watch().await.status(), StatusCode::TOO_MANY_REQUESTS);
    streams.pop();
    assert_eq!(watch().await.status(), StatusCode::OK);

    drop(streams);
    state.cluster.clone().shutdown().await;
}

/// Returns the paths of all routes, with an id in place of each parameter. A router lists them in its `Debug` output.
fn all_paths(router: &Router) -> std::collections::BTreeSet<String> {
    let text = format!("{router:?}");
    let paths =
        text.split('"').skip(1).step_by(2).filter(|path| path.starts_with('/') && !path.contains("{*"));
    let fill = |segment: &'_ str| if segment.starts_with('{') { "1".to_owned() } else { segment.to_owned() };
    paths.map(|path| path.split('/').map(fill).collect::<Vec<_>>().join("/")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn every_console_form_refuses_cross_site_requests_and_needs_the_operator_role() {
    const WITHOUT_LOGIN: [&str; 4] = ["/login", "/login/link", "/logout", "/setup"];
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, true).await;
    let cookie = async |role| format!("{}={}", guard::LOGIN_COOKIE, create_token(&state, role).await);
    let viewer = cookie("viewer").await;
    let operator = cookie("operator").await;
    let router = router(Arc::clone(&state));
    let paths = all_paths(&router);

    assert!(
        ["/login", "/nodes/remove", "/devices/1/edit", "/settings"].iter().all(|path| paths.contains(*path)),
        "{paths:?}"
    );

    let local_host = ("host", "127.0.0.1:7480");
    let proxied = ("via", "1.1 proxy");
    for path in paths.iter().filter(|path| !path.starts_with("/api/")) {
        let post = async |headers: &[(&str, &str)]| send(&router, path, headers, Some("")).await;
        for foreign in [("origin", "http://other.example"), ("sec-fetch-site", "same-site")] {
            let (status, _, body) = post(&[local_host, ("cookie", &operator), foreign]).await;
            assert!(status == StatusCode::FORBIDDEN && body.contains("another site"), "{path}: {status}");
        }

        let (status, headers, _) = post(&[local_host, proxied]).await;
        if WITHOUT_LOGIN.contains(&path.as_str()) || status == StatusCode::METHOD_NOT_ALLOWED {
            continue;
        }
        assert_eq!(headers[header::LOCATION], "/login", "{path}");

        // A comparison changes nothing and contacts no device, so a viewer may make one.
        if path == "/coverage/compare" {
            continue;
        }
        assert_eq!(
            post(&[local_host, proxied, ("cookie", &viewer)]).await.0,
            StatusCode::FORBIDDEN,
            "{path}"
        );
        assert_eq!(post(&[local_host]).await.0 == StatusCode::FORBIDDEN, path != "/segments", "{path}");
    }

    state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_page_names_the_system_user_and_the_token() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, false).await;
    let request = Request::post("/control/api-token")
        .header(header::CONTENT_TYPE, "application/json")
        .header(messages::USER_HEADER, "j%C3%B6rg%0A")
        .body(Body::from(r#"{"role": "operator", "name": "<Desk>"}"#))
        .unwrap();
    let response = control_router(Arc::clone(&state)).oneshot(request).await.unwrap();
    let body = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let reply: messages::ApiTokenReply = serde_json::from_slice(&body).unwrap();

    let router = router(Arc::clone(&state));
    let bearer = format!("Bearer {}", reply.token);
    let headers = [("authorization", bearer.as_str())];
    let (status, _, page) = send(&router, "/access", &headers, Some("role=viewer&name=Wall&days=30")).await;
    assert_eq!(status, StatusCode::OK, "{page}");
    assert!(page.contains(r#"value="viewer" selected"#), "{page}");
    assert_eq!(page.matches("<td>Never</td>").count(), 1, "{page}");

    let (_, _, page) = send(&router, "/audit", &headers, None).await;
    assert!(page.contains(">operator, jörg</td>"), "{page}");
    let (_, _, page) = send(&router, "/audit?q=wall", &headers, None).await;
    assert!(page.contains("console, token &#60;Desk&#62; (") && !page.contains("jörg"), "{page}");

    state.cluster.clone().shutdown().await;
}
