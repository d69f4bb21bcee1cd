//! Tests of the console's router, with requests as browsers and API clients send them.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use futures::TryStreamExt as _;
use jiff::tz::TimeZone;
use quire_admin::model::period;
use quire_admin::sites::{add_site, revoke_site};
use quire_admin::store::AdminStore;
use quire_admin::store::accounts::tokens::NewApiToken;
use quire_admin::store::accounts::{AccountRights, AdminRole};
use quire_admin::{clock, sim};
use quire_admin_console::console::{AdminConsoleState, ConsoleOptions, LoginRequirement, recorder, router};
use quire_proto::id::Millis;
use tokio_util::sync::CancellationToken;

async fn viewer_token(store: &AdminStore) -> String {
    let rights = AccountRights { role: AdminRole::Viewer, customers: None };
    store.create_api_token(&NewApiToken { name: None, rights, ttl: None }, Millis(1)).await.unwrap().1
}

async fn console(open: bool) -> (tempfile::TempDir, AdminStore, Router) {
    let dir = tempfile::tempdir().unwrap();
    let store = AdminStore::open(dir.path(), None).await.unwrap();
    let login = if open { LoginRequirement::default() } else { LoginRequirement::Always };
    let console =
        AdminConsoleState::new(store.clone(), login, ConsoleOptions::default(), CancellationToken::new());
    (dir, store, router(console))
}

/// A response with its body read.
struct Reply {
    status: StatusCode,
    headers: HeaderMap,
    body: String,
}

async fn get(router: &Router, path: &str, headers: &[(&str, &str)]) -> Reply {
    let mut request = axum::http::Request::builder().uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(axum::body::Body::empty()).unwrap();

    let response = tower::ServiceExt::oneshot(router.clone(), request).await.unwrap();
    let (parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
    Reply { status: parts.status, headers: parts.headers, body: String::from_utf8_lossy(&body).into_owned() }
}

/// Gives every site a device that was read once, in January 1970.
async fn insert_devices(store: &AdminStore) {
    for statement in [
        "UPDATE sites SET cluster_id = CAST(id AS BLOB), enrolled_at_ms = 1, device_count = 1",
        "INSERT INTO devices (site, id, zone, unit, address, node, search, first_seen_ms, metered_at_ms, reading, meters)
         SELECT key, 'd', '', '', '', 1, '', 1, 1, x'', x'' FROM sites",
    ] {
        sim::execute(store, sqlx::query(statement)).await.unwrap();
    }
    sim::insert_empty_readings(store, "SELECT site, id AS device FROM devices").await.unwrap();
}

#[tokio::test]
async fn loopback_console_serves_pages_without_a_login_but_refuses_other_hosts_and_proxies() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "<b>acme</b>", Millis(1_700_000_000_000)).await.unwrap();
    let local = [("host", "127.0.0.1:8480")];

    let Reply { status, headers, body: page } = get(&router, "/", &local).await;
    assert_eq!(status, StatusCode::OK);
    assert!(page.contains("&#60;b&#62;acme") && !page.contains("<b>acme"), "{page}");
    assert!(page.contains("connection string expired") && !page.contains("valid until"), "{page}");
    assert!(!headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap().contains("unsafe"));

    assert_eq!(get(&router, "/", &[("host", "evil.example")]).await.status, StatusCode::MISDIRECTED_REQUEST);
    assert_eq!(get(&router, "/", &[]).await.status, StatusCode::MISDIRECTED_REQUEST);

    // Through a proxy, anybody's request would name this machine as its host.
    let proxied = [local[0], ("x-forwarded-for", "192.0.2.7")];
    assert_eq!(get(&router, "/", &proxied).await.status, StatusCode::UNAUTHORIZED);

    let token = viewer_token(&store).await;
    let cookie = format!("quire_admin={token}");
    for path in ["/", "/usage"] {
        let logged_in = [proxied[0], proxied[1], ("cookie", cookie.as_str())];
        assert!(get(&router, path, &logged_in).await.body.contains(r#"action="/logout""#), "{path}");
        assert!(!get(&router, path, &local).await.body.contains("/logout"), "nobody logged in");
    }

    assert_eq!(get(&router, "/sites/%3Cb%3Eacme%3C%2Fb%3E", &local).await.status, StatusCode::OK);
    assert_eq!(
        get(&router, "/sites/%3CB%3EACME%3C%2FB%3E", &local).await.status,
        StatusCode::OK,
        "in any case"
    );
    assert_eq!(get(&router, "/sites/nobody", &local).await.status, StatusCode::NOT_FOUND);
    assert_eq!(get(&router, "/alerts?site=nobody", &local).await.status, StatusCode::NOT_FOUND);

    for (query, expected) in [
        ("", StatusCode::OK),
        ("?month=2023-12&site=%3Cb%3Eacme%3C%2Fb%3E", StatusCode::OK),
        ("?month=December", StatusCode::BAD_REQUEST),
        ("?site=nobody", StatusCode::NOT_FOUND),
    ] {
        for page in ["/usage", "/usage.csv"] {
            assert_eq!(
                get(&router, &format!("{page}{query}"), &local).await.status,
                expected,
                "{page}{query}"
            );
        }
    }

    assert_eq!(get(&router, "/sites/x/devices/%00", &local).await.status, StatusCode::NOT_FOUND);
    assert_eq!(get(&router, "/api/v1/readings?limit=many", &local).await.status, StatusCode::BAD_REQUEST);
    let Reply { status, body: readings, .. } = get(&router, "/api/v1/readings?device=d1", &local).await;
    assert_eq!((status, readings.trim()), (StatusCode::OK, "[]"));

    // An unknown site is an error, not an empty list.
    let Reply { status, body, .. } = get(&router, "/api/v1/devices?site=nobody", &local).await;
    assert!(status == StatusCode::NOT_FOUND && body.contains("no site named"), "{body}");
    assert_eq!(
        get(&router, "/api/v1/devices?site=%3CB%3Eacme%3C%2Fb%3E", &local).await.status,
        StatusCode::OK
    );

    for probe in ["/livez", "/readyz", "/metrics", "/assets/app.js", "/assets/style.css", "/assets/icon.svg"]
    {
        assert_eq!(get(&router, probe, &local).await.status, StatusCode::OK, "{probe}");
    }
}

#[tokio::test]
async fn api_errors_are_json_and_listings_refuse_unknown_or_invalid_parameters() {
    let (_dir, store, router) = console(true).await;
    let local = [("host", "127.0.0.1:8480")];
    let assert_refused = async |path: &str, headers: &[(&str, &str)], expected: StatusCode| {
        let Reply { status, headers, body } = get(&router, path, headers).await;
        assert_eq!(status, expected, "{path}");
        assert_eq!(headers[header::CONTENT_TYPE], "application/json", "{path}");
        let json: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert!(json["error"].is_string(), "{path}: {json}");
    };

    let listings = ["sites", "links", "devices", "readings", "usage", "alerts", "jobs", "bundles"];
    for listing in listings {
        for query in ["printer=d1", "after=x.y", "limit=many", "offset=1"] {
            assert_refused(&format!("/api/v1/{listing}?{query}"), &local, StatusCode::BAD_REQUEST).await;
        }
        assert_refused(&format!("/api/v1/{listing}?site=nobody"), &local, StatusCode::NOT_FOUND).await;
    }

    let proxied = [local[0], ("via", "1.1 proxy")];
    assert_refused("/api/v1/sites", &proxied, StatusCode::UNAUTHORIZED).await;

    store.close().await;
    let token = [proxied[0], proxied[1], ("authorization", "Bearer qa_a_b")];
    assert_refused("/api/v1/sites", &token, StatusCode::SERVICE_UNAVAILABLE).await;
    for listing in listings {
        assert_refused(&format!("/api/v1/{listing}"), &local, StatusCode::SERVICE_UNAVAILABLE).await;
    }
}

#[tokio::test]
async fn in_memory_listing_is_paged_with_a_link_header() {
    let (_dir, store, router) = console(true).await;
    for name in ["a", "b", "c"] {
        add_site(&store, name, Millis(1)).await.unwrap();
    }
    let page = async |query: &str| {
        let Reply { headers, body, .. } =
            get(&router, &format!("/api/v1/sites{query}"), &[("host", "127.0.0.1")]).await;
        let sites: Vec<serde_json::Value> = serde_json::from_str(&body).unwrap();
        let names: Vec<String> = sites.iter().map(|site| site["site"].to_string()).collect();
        let next = headers.get(header::LINK).map(|link| link.to_str().unwrap().to_owned());
        (names.join(" "), next)
    };

    let next = "<?limit=2&after=2>; rel=\"next\"".to_owned();
    assert_eq!(page("?limit=2").await, ("\"a\" \"b\"".to_owned(), Some(next)));
    assert_eq!(page("?limit=2&after=2").await, ("\"c\"".to_owned(), None));
    assert_eq!(page("?site=B").await, ("\"b\"".to_owned(), None));
}

#[tokio::test]
async fn revoked_site_that_is_added_again_keeps_its_reading_and_device_counts() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    sim::execute(&store, sqlx::query("UPDATE sites SET reading_count = 7654, device_count = 4321"))
        .await
        .unwrap();
    assert!(revoke_site(&store, "acme", Millis(2)).await.unwrap());
    add_site(&store, "acme", Millis(3)).await.unwrap();

    let page = get(&router, "/sites", &[("host", "localhost")]).await.body;
    for number in ["7\u{202f}654", "4\u{202f}321"] {
        assert_eq!(page.matches(number).count(), 2, "the site's, and the sum: {page}");
    }
}

/// Counting a million devices takes a second, and the page would repeat it each time one of them is read.
#[tokio::test]
async fn device_list_of_a_site_uses_the_stored_count_unless_it_is_searched() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    insert_devices(&store).await;
    for statement in ["UPDATE devices SET search = 'c650'", "UPDATE sites SET device_count = 1000000"] {
        sim::execute(&store, sqlx::query(statement)).await.unwrap();
    }

    for (query, count) in [("", ">1 to 1 of 1\u{202f}000\u{202f}000 devices,"), ("?q=c650", ">1 device,")] {
        let page = get(&router, &format!("/sites/acme/devices{query}"), &[("host", "localhost")]).await.body;
        assert!(page.contains(count), "{count} is not in {page}");
    }
}

#[tokio::test]
async fn unknown_session_cookie_leads_to_the_login_page_only_where_reading_needs_a_login() {
    let browser = [("host", "127.0.0.1:8480"), ("accept", "text/html"), ("cookie", "quire_admin=earlier")];

    for (is_open, status) in [(true, StatusCode::OK), (false, StatusCode::SEE_OTHER)] {
        let (_dir, _store, router) = console(is_open).await;
        let reply = get(&router, "/sites", &browser).await;
        assert_eq!(reply.status, status);
        assert!(reply.headers[header::SET_COOKIE].to_str().unwrap().starts_with("quire_admin=;"));

        assert_eq!(get(&router, "/api/v1/sites", &browser).await.status, StatusCode::UNAUTHORIZED);
        let proxied = [&browser[..], &[("via", "1.1 proxy")]].concat();
        assert_eq!(get(&router, "/sites", &proxied).await.status, StatusCode::SEE_OTHER);
    }
}

#[tokio::test]
async fn every_metric_has_a_help_text() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let (_dir, _store, router) = console(true).await;
    assert!(recorder().is_some(), "as when the server starts");

    let text = get(&router, "/metrics", &[("host", "127.0.0.1:8480")]).await.body;
    let names_after =
        |start| text.lines().filter_map(move |line| line.strip_prefix(start)?.split(' ').next());
    let described: Vec<&str> = names_after("# HELP ").collect();
    let undescribed: Vec<&str> = names_after("# TYPE ").filter(|name| !described.contains(name)).collect();
    assert!(!described.is_empty() && undescribed.is_empty(), "{undescribed:?} have no help text: {text}");
}

#[tokio::test]
async fn protected_console_needs_a_valid_token_except_for_health_probes_and_login() {
    let (_dir, store, router) = console(false).await;
    let token = viewer_token(&store).await;

    for path in ["/", "/sites/x", "/events", "/metrics", "/api/v1/sites", "/api/v1/readings"] {
        assert_eq!(get(&router, path, &[]).await.status, StatusCode::UNAUTHORIZED, "{path}");
        let other = if token.ends_with('x') { 'y' } else { 'x' };
        let wrong = format!("Bearer {}{other}", &token[..token.len() - 1]);
        assert_eq!(
            get(&router, path, &[("authorization", &wrong)]).await.status,
            StatusCode::UNAUTHORIZED,
            "{path}"
        );
    }

    let Reply { status, headers, .. } =
        get(&router, "/usage?month=2026-12", &[("accept", "text/html")]).await;
    let form = "/login?to=%2Fusage%3Fmonth%3D2026-12";
    assert_eq!((status, headers[header::LOCATION].to_str().unwrap()), (StatusCode::SEE_OTHER, form));
    let page = get(&router, form, &[]).await.body;
    assert!(page.contains(r#"name="to" value="/usage?month=2026-12""#), "{page}");

    for probe in ["/livez", "/readyz", "/login"] {
        assert_eq!(get(&router, probe, &[]).await.status, StatusCode::OK, "{probe}");
    }

    let bearer = format!("Bearer {token}");
    assert_eq!(get(&router, "/api/v1/sites", &[("authorization", &bearer)]).await.status, StatusCode::OK);
    let cookie = format!("quire_admin={token}");
    assert_eq!(get(&router, "/", &[("cookie", &cookie)]).await.status, StatusCode::OK);

    let stored = store.api_tokens(Millis(1)).await.unwrap().remove(0);
    assert!(token.contains(&stored.id) && store.revoke_api_token("other", Millis(1)).await.is_err());
    store.revoke_api_token(&stored.id, Millis(1)).await.unwrap();
    assert_eq!(get(&router, "/", &[("cookie", &cookie)]).await.status, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn login_form_sets_a_cookie_only_for_a_valid_token_from_the_same_origin() {
    let (_dir, store, router) = console(false).await;
    let token = viewer_token(&store).await;
    let log_in = async |token: &str, site: &str| {
        let request = axum::http::Request::post("/login")
            .header("content-type", "application/x-www-form-urlencoded")
            .header("sec-fetch-site", site)
            .body(axum::body::Body::from(format!("token={token}")))
            .unwrap();
        tower::ServiceExt::oneshot(router.clone(), request).await.unwrap()
    };

    let accepted = log_in(&token, "same-origin").await;
    let cookie = accepted.headers()[header::SET_COOKIE].to_str().unwrap();
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Lax"), "{cookie}");

    let refused = log_in("qa_no_such", "same-origin").await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert!(!refused.headers().contains_key(header::SET_COOKIE));

    assert_eq!(log_in(&token, "cross-site").await.status(), StatusCode::FORBIDDEN);

    let redirected = log_in(&format!("{token}&to=%2Fusage%3Fmonth%3D2026-12"), "same-origin").await;
    assert_eq!(redirected.headers()[header::LOCATION], "/usage?month=2026-12");
}

/// A site in normal mode is silent between its check-ins, and so is a dead one.
#[tokio::test]
async fn site_that_misses_its_check_in_or_stays_disconnected_is_overdue() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    insert_devices(&store).await;
    let local = [("host", "localhost")];

    for (mode, check_in_ms, minutes, overdue, word) in [
        ("normal", 300_000_i64, 6, false, "checked in"),
        ("normal", 300_000, 8, true, "overdue"),
        ("service", 0, 1, false, "not connected"),
        ("service", 0, 3, true, "overdue"),
    ] {
        let last_ms = i64::try_from(clock::now().0).unwrap() - minutes * 60_000;
        let update =
            "UPDATE sites SET enrolled_at_ms = $1, alive = 3, last_message_ms = $1, check_in_ms = $2";
        sim::execute(&store, sqlx::query(update).bind(last_ms).bind(check_in_ms)).await.unwrap();

        let body = get(&router, "/api/v1/sites", &local).await.body;
        let sites: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!((&sites[0]["mode"], &sites[0]["overdue"]), (&mode.into(), &overdue.into()), "{body}");

        for path in ["/sites", "/sites/acme"] {
            let page = get(&router, path, &local).await.body;
            let mode = if mode == "normal" { ">Normal mode<" } else { ">ServiceMode<" };
            assert!(page.contains(&format!(">{word}<")) && page.contains(mode), "{page}");
        }

        // The devices of an overdue site are marked, because their state may have changed.
        for (path, mark) in
            [("/sites/acme", r#"class="card past""#), ("/sites/acme/devices/d", r#"class="past""#)]
        {
            let page = get(&router, path, &local).await.body;
            assert_eq!(page.contains(mark), overdue, "{page}");
        }
    }
}

#[tokio::test]
async fn site_clock_offset_is_shown_only_if_it_is_large() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    let local = [("host", "localhost")];

    for (off_ms, expected_text) in [(-7_200_000_i64, Some("2 h behind")), (59_000, None)] {
        let update = "UPDATE sites SET enrolled_at_ms = 1, clock_off_ms = $1";
        sim::execute(&store, sqlx::query(update).bind(off_ms)).await.unwrap();

        let body = get(&router, "/api/v1/sites", &local).await.body;
        let sites: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(sites[0].get("clock").and_then(serde_json::Value::as_str), expected_text, "{body}");

        for path in ["/", "/sites", "/sites/acme"] {
            let page = get(&router, path, &local).await.body;
            assert_eq!(page.contains("2 h behind"), expected_text.is_some(), "{page}");
        }
    }
}

#[tokio::test]
async fn event_stream_ends_when_its_token_is_revoked() {
    let (_dir, store, router) = console(false).await;
    let token = viewer_token(&store).await;
    let request = axum::http::Request::get("/events").header("authorization", format!("Bearer {token}"));
    let request = request.body(axum::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(router, request).await.unwrap();
    assert_eq!(response.status(), StatusCode::OK);

    let stored = store.api_tokens(Millis(1)).await.unwrap().remove(0);
    store.revoke_api_token(&stored.id, Millis(1)).await.unwrap();
    store.notify_changed();

    let events = axum::body::to_bytes(response.into_body(), 1 << 20).await.unwrap();
    assert!(events.is_empty(), "it ends: {events:?}");
}

#[tokio::test]
async fn usage_page_sorts_sites_by_name_and_says_if_the_month_has_not_begun() {
    let (_dir, store, router) = console(true).await;
    for name in ["beta", "Charlie", "alpha"] {
        add_site(&store, name, Millis(1)).await.unwrap();
    }
    insert_devices(&store).await;

    let usage = async |month: &str| {
        get(&router, &format!("/usage?month={month}"), &[("host", "localhost")]).await.body
    };
    let past = usage("1970-01").await;
    assert!(past.contains("1 to 31 Jan 1970, not final"), "{past}");
    let positions = ["alpha", "beta", "Charlie"].map(|name| past.find(&format!(">{name}<")));
    assert!(positions[0].is_some() && positions.is_sorted(), "{positions:?}: {past}");

    let current = period::Month::last_complete(&TimeZone::UTC, clock::now()).add_months(1).short();
    let current = usage(&current).await;
    assert!(current.contains(", not final") && current.contains("not read"), "{current}");

    let future = usage("2999-12").await;
    assert!(future.contains("has not begun") && !future.contains("not read"), "{future}");
    for path in ["/usage.csv?month=2999-12", "/api/v1/usage?from=2999-12-01"] {
        let Reply { status, body, .. } = get(&router, path, &[("host", "localhost")]).await;
        assert!(status == StatusCode::BAD_REQUEST && body.contains("has not begun"), "{path}: {body}");
    }
}

#[tokio::test]
async fn csv_download_escapes_formulas() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    insert_devices(&store).await;
    sim::execute(&store, sqlx::query("UPDATE devices SET name = '=1+1'")).await.unwrap();

    let local = ("host", "localhost");
    for accept in ["text/html,*/*;q=0.8", "*/*"] {
        let file = get(&router, "/usage.csv?month=1970-01", &[local, ("accept", accept)]).await.body;
        assert!(file.contains(",'=1+1,"), "{accept}: {file}");
    }
}

#[tokio::test]
async fn csv_download_has_a_byte_order_mark_only_for_browsers() {
    let (_dir, _store, router) = console(true).await;
    let local = ("host", "localhost");
    for (accept, start) in [("text/html,*/*;q=0.8", "\u{feff}site,serial,"), ("*/*", "site,serial,")] {
        let file = get(&router, "/usage.csv", &[local, ("accept", accept)]).await.body;
        assert!(file.starts_with(start), "{accept}: {file}");
    }
}

/// The file of a large fleet is larger than this process should hold in memory.
#[tokio::test]
async fn csv_download_is_streamed_in_chunks() {
    let (_dir, store, router) = console(true).await;
    let sites = "INSERT INTO sites (id, name, folded, created_at_ms, code_sha256, code_expires_ms)
        WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1000)
        SELECT n, n, n, 1, x'', 1 FROM n";
    sim::execute(&store, sqlx::query(sites)).await.unwrap();
    insert_devices(&store).await;

    let request = axum::http::Request::get("/usage.csv?month=1970-01").header("host", "localhost");
    let request = request.body(axum::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(router, request).await.unwrap();

    let announced: usize = response.headers()[header::CONTENT_LENGTH].to_str().unwrap().parse().unwrap();
    let chunks: Vec<bytes::Bytes> = response.into_body().into_data_stream().try_collect().await.unwrap();
    let lines = chunks.iter().flatten().filter(|byte| **byte == b'\n').count();
    assert_eq!((lines, chunks.iter().map(bytes::Bytes::len).sum::<usize>()), (1001, announced));
    assert!(chunks.len() > 1, "it was in memory as a whole");
}
