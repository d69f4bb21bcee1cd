//! Tests of the console's router, with requests as browsers and API clients send them.

use axum::Router;
use axum::http::{HeaderMap, StatusCode, header};
use futures::TryStreamExt as _;
use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use tokio_util::sync::CancellationToken;

use super::server::router;
use crate::clock;
use crate::console::{AdminConsoleState, ConsoleOptions, recorder};
use crate::model::period;
use crate::sites::{add_site, revoke_site};
use crate::store::AdminStore;
use crate::store::accounts::tokens::NewApiToken;
use crate::store::accounts::{AccountRights, AdminRole};

async fn viewer_token(store: &AdminStore) -> String {
    let rights = AccountRights { role: AdminRole::Viewer, customers: None };
    store.create_api_token(&NewApiToken { name: None, rights, ttl: None }, Millis(1)).await.unwrap().1
}

async fn console(open: bool) -> (tempfile::TempDir, AdminStore, Router) {
    let dir = tempfile::tempdir().unwrap();
    let store = AdminStore::open(dir.path(), None).await.unwrap();
    let console =
        AdminConsoleState::new(store.clone(), open, ConsoleOptions::default(), CancellationToken::new());
    (dir, store, router(console))
}

async fn ask(router: &Router, path: &str, headers: &[(&str, &str)]) -> (StatusCode, HeaderMap, String) {
    let mut request = axum::http::Request::builder().uri(path);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let request = request.body(axum::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(router.clone(), request).await.unwrap();
    let (parts, body) = response.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
    (parts.status, parts.headers, String::from_utf8_lossy(&body).into_owned())
}

/// Gives every site a device that was read once, in January 1970.
async fn put_devices(store: &AdminStore) {
    for statement in [
        "UPDATE sites SET cluster_id = CAST(id AS BLOB), enrolled_at_ms = 1, device_count = 1",
        "INSERT INTO devices (site, id, zone, unit, address, node, search, first_seen_ms, metered_at_ms, reading, meters)
         SELECT key, 'd', '', '', '', 1, '', 1, 1, x'', x'' FROM sites",
    ] {
        store.execute(sqlx::query(statement)).await.unwrap();
    }
    store.insert_test_readings("SELECT site, id AS device FROM devices").await;
}

#[tokio::test]
async fn a_loopback_console_is_open_but_not_to_foreign_names() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "<b>acme</b>", Millis(1_700_000_000_000)).await.unwrap();
    let here = [("host", "127.0.0.1:8480")];
    let (status, headers, page) = ask(&router, "/", &here).await;
    assert_eq!(status, StatusCode::OK);
    assert!(page.contains("&#60;b&#62;acme") && !page.contains("<b>acme"), "{page}");
    assert!(page.contains("connection string expired") && !page.contains("valid until"), "{page}");
    assert!(!headers[header::CONTENT_SECURITY_POLICY].to_str().unwrap().contains("unsafe"));
    assert_eq!(ask(&router, "/", &[("host", "evil.example")]).await.0, StatusCode::MISDIRECTED_REQUEST);
    assert_eq!(ask(&router, "/", &[]).await.0, StatusCode::MISDIRECTED_REQUEST);
    // Behind a proxy everybody would name this machine.
    let passed_on = [here[0], ("x-forwarded-for", "192.0.2.7")];
    assert_eq!(ask(&router, "/", &passed_on).await.0, StatusCode::UNAUTHORIZED);
    let token = viewer_token(&store).await;
    let cookie = format!("quire_admin={token}");
    for path in ["/", "/usage"] {
        let logged_in = [passed_on[0], passed_on[1], ("cookie", cookie.as_str())];
        assert!(ask(&router, path, &logged_in).await.2.contains(r#"action="/logout""#), "{path}");
        assert!(!ask(&router, path, &here).await.2.contains("/logout"), "nobody logged in");
    }
    assert_eq!(ask(&router, "/sites/%3Cb%3Eacme%3C%2Fb%3E", &here).await.0, StatusCode::OK);
    assert_eq!(ask(&router, "/sites/%3CB%3EACME%3C%2FB%3E", &here).await.0, StatusCode::OK, "in any case");
    assert_eq!(ask(&router, "/sites/nobody", &here).await.0, StatusCode::NOT_FOUND);
    assert_eq!(ask(&router, "/alerts?site=nobody", &here).await.0, StatusCode::NOT_FOUND);
    for (query, wanted) in [
        ("", StatusCode::OK),
        ("?month=2023-12&site=%3Cb%3Eacme%3C%2Fb%3E", StatusCode::OK),
        ("?month=December", StatusCode::BAD_REQUEST),
        ("?site=nobody", StatusCode::NOT_FOUND),
    ] {
        for page in ["/usage", "/usage.csv"] {
            assert_eq!(ask(&router, &format!("{page}{query}"), &here).await.0, wanted, "{page}{query}");
        }
    }
    assert_eq!(ask(&router, "/sites/x/devices/%00", &here).await.0, StatusCode::NOT_FOUND);
    assert_eq!(ask(&router, "/api/v1/readings?limit=many", &here).await.0, StatusCode::BAD_REQUEST);
    let (status, _, readings) = ask(&router, "/api/v1/readings?device=d1", &here).await;
    assert_eq!((status, readings.trim()), (StatusCode::OK, "[]"));
    // An unknown site is an error, not an empty list.
    let (status, _, why) = ask(&router, "/api/v1/devices?site=nobody", &here).await;
    assert!(status == StatusCode::NOT_FOUND && why.contains("no site named"), "{why}");
    assert_eq!(ask(&router, "/api/v1/devices?site=%3CB%3Eacme%3C%2Fb%3E", &here).await.0, StatusCode::OK);
    for probe in ["/livez", "/readyz", "/metrics", "/assets/app.js", "/assets/style.css", "/assets/icon.svg"]
    {
        assert_eq!(ask(&router, probe, &here).await.0, StatusCode::OK, "{probe}");
    }
}

#[tokio::test]
async fn errors_of_the_api_are_json_and_no_listing_leaves_out_a_condition() {
    let (_dir, store, router) = console(true).await;
    let here = [("host", "127.0.0.1:8480")];
    let refused = async |path: &str, headers: &[(&str, &str)], wanted: StatusCode| {
        let (status, headers, body) = ask(&router, path, headers).await;
        assert_eq!(status, wanted, "{path}");
        assert_eq!(headers[header::CONTENT_TYPE], "application/json", "{path}");
        let said: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert!(said["error"].is_string(), "{path}: {said}");
    };
    let all = ["sites", "links", "devices", "readings", "usage", "alerts", "jobs", "bundles"];
    for listing in all {
        for query in ["printer=d1", "after=x.y", "limit=many", "offset=1"] {
            refused(&format!("/api/v1/{listing}?{query}"), &here, StatusCode::BAD_REQUEST).await;
        }
        refused(&format!("/api/v1/{listing}?site=nobody"), &here, StatusCode::NOT_FOUND).await;
    }
    let proxied = [here[0], ("via", "1.1 proxy")];
    refused("/api/v1/sites", &proxied, StatusCode::UNAUTHORIZED).await;
    store.close().await;
    let token = [proxied[0], proxied[1], ("authorization", "Bearer qa_a_b")];
    refused("/api/v1/sites", &token, StatusCode::SERVICE_UNAVAILABLE).await;
    for listing in all {
        refused(&format!("/api/v1/{listing}"), &here, StatusCode::SERVICE_UNAVAILABLE).await;
    }
}

#[tokio::test]
async fn short_listings_have_pages_too() {
    let (_dir, store, router) = console(true).await;
    for name in ["a", "b", "c"] {
        add_site(&store, name, Millis(1)).await.unwrap();
    }
    let page = async |query: &str| {
        let (_, headers, body) =
            ask(&router, &format!("/api/v1/sites{query}"), &[("host", "127.0.0.1")]).await;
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
async fn a_site_that_is_added_anew_goes_on_with_its_readings() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    store.execute(sqlx::query("UPDATE sites SET reading_count = 7654, device_count = 4321")).await.unwrap();
    assert!(revoke_site(&store, "acme", Millis(2)).await.unwrap());
    add_site(&store, "acme", Millis(3)).await.unwrap();
    let (_, _, page) = ask(&router, "/sites", &[("host", "localhost")]).await;
    for number in ["7\u{202f}654", "4\u{202f}321"] {
        assert_eq!(page.matches(number).count(), 2, "the site's, and the sum: {page}");
    }
}

/// Of a million, that takes a second each time that one of them was read.
#[tokio::test]
async fn the_devices_of_a_site_are_counted_for_a_search_alone() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    put_devices(&store).await;
    for statement in ["UPDATE devices SET search = 'c650'", "UPDATE sites SET device_count = 1000000"] {
        store.execute(sqlx::query(statement)).await.unwrap();
    }
    for (query, count) in [("", ">1 to 1 of 1\u{202f}000\u{202f}000 devices,"), ("?q=c650", ">1 device,")] {
        let (_, _, page) =
            ask(&router, &format!("/sites/acme/devices{query}"), &[("host", "localhost")]).await;
        assert!(page.contains(count), "{count} is not in {page}");
    }
}

#[tokio::test]
async fn metrics_are_described() {
    let (_dir, _store, router) = console(true).await;
    assert!(recorder().is_some(), "as when the server starts");
    let (_, _, text) = ask(&router, "/metrics", &[("host", "127.0.0.1:8480")]).await;
    let named = |start| text.lines().filter_map(move |line| line.strip_prefix(start)?.split(' ').next());
    let helped: Vec<&str> = named("# HELP ").collect();
    let bare: Vec<&str> = named("# TYPE ").filter(|name| !helped.contains(name)).collect();
    assert!(!helped.is_empty() && bare.is_empty(), "{bare:?} say nothing of themselves: {text}");
}

#[tokio::test]
async fn elsewhere_a_token_is_needed() {
    let (_dir, store, router) = console(false).await;
    let token = viewer_token(&store).await;
    for path in ["/", "/sites/x", "/events", "/metrics", "/api/v1/sites", "/api/v1/readings"] {
        assert_eq!(ask(&router, path, &[]).await.0, StatusCode::UNAUTHORIZED, "{path}");
        let other = if token.ends_with('x') { 'y' } else { 'x' };
        let wrong = format!("Bearer {}{other}", &token[..token.len() - 1]);
        assert_eq!(
            ask(&router, path, &[("authorization", &wrong)]).await.0,
            StatusCode::UNAUTHORIZED,
            "{path}"
        );
    }
    let (status, headers, _) = ask(&router, "/usage?month=2026-12", &[("accept", "text/html")]).await;
    let form = "/login?to=%2Fusage%3Fmonth%3D2026-12";
    assert_eq!((status, headers[header::LOCATION].to_str().unwrap()), (StatusCode::SEE_OTHER, form));
    let (_, _, page) = ask(&router, form, &[]).await;
    assert!(page.contains(r#"name="to" value="/usage?month=2026-12""#), "{page}");
    for probe in ["/livez", "/readyz", "/login"] {
        assert_eq!(ask(&router, probe, &[]).await.0, StatusCode::OK, "{probe}");
    }
    let bearer = format!("Bearer {token}");
    assert_eq!(ask(&router, "/api/v1/sites", &[("authorization", &bearer)]).await.0, StatusCode::OK);
    let cookie = format!("quire_admin={token}");
    assert_eq!(ask(&router, "/", &[("cookie", &cookie)]).await.0, StatusCode::OK);
    let known = store.api_tokens(Millis(1)).await.unwrap().remove(0);
    assert!(token.contains(&known.id) && store.revoke_api_token("other", Millis(1)).await.is_err());
    store.revoke_api_token(&known.id, Millis(1)).await.unwrap();
    assert_eq!(ask(&router, "/", &[("cookie", &cookie)]).await.0, StatusCode::UNAUTHORIZED);
}

#[tokio::test]
async fn the_login_form_gives_a_cookie_to_a_token_alone() {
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
    let welcome = log_in(&token, "same-origin").await;
    let cookie = welcome.headers()[header::SET_COOKIE].to_str().unwrap();
    assert!(cookie.contains("HttpOnly") && cookie.contains("SameSite=Lax"), "{cookie}");
    let refused = log_in("qa_no_such", "same-origin").await;
    assert_eq!(refused.status(), StatusCode::FORBIDDEN);
    assert!(!refused.headers().contains_key(header::SET_COOKIE));
    assert_eq!(log_in(&token, "cross-site").await.status(), StatusCode::FORBIDDEN);
    let asked_for = log_in(&format!("{token}&to=%2Fusage%3Fmonth%3D2026-12"), "same-origin").await;
    assert_eq!(asked_for.headers()[header::LOCATION], "/usage?month=2026-12");
}

/// One that checks in now and then is silent in between, and so is a dead one.
#[tokio::test]
async fn a_site_that_did_not_come_when_it_should_is_overdue() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    put_devices(&store).await;
    let here = [("host", "localhost")];
    for (mode, check_in_ms, minutes, overdue, word) in [
        ("normal", 300_000_i64, 6, false, "checked in"),
        ("normal", 300_000, 8, true, "overdue"),
        ("service", 0, 1, false, "not connected"),
        ("service", 0, 3, true, "overdue"),
    ] {
        let last_ms = i64::try_from(clock::now().0).unwrap() - minutes * 60_000;
        let heard = "UPDATE sites SET enrolled_at_ms = $1, alive = 3, last_message_ms = $1, check_in_ms = $2";
        store.execute(sqlx::query(heard).bind(last_ms).bind(check_in_ms)).await.unwrap();
        let (_, _, body) = ask(&router, "/api/v1/sites", &here).await;
        let sites: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!((&sites[0]["mode"], &sites[0]["overdue"]), (&mode.into(), &overdue.into()), "{body}");
        for path in ["/sites", "/sites/acme"] {
            let (_, _, page) = ask(&router, path, &here).await;
            let mode = if mode == "normal" { ">Normal mode<" } else { ">ServiceMode<" };
            assert!(page.contains(&format!(">{word}<")) && page.contains(mode), "{page}");
        }
        // Nobody knows whether its devices are as they were.
        for (path, mark) in
            [("/sites/acme", r#"class="card past""#), ("/sites/acme/devices/d", r#"class="past""#)]
        {
            let (_, _, page) = ask(&router, path, &here).await;
            assert_eq!(page.contains(mark), overdue, "{page}");
        }
    }
}

#[tokio::test]
async fn a_site_whose_clock_is_off_is_named() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    let here = [("host", "localhost")];
    for (off_ms, said) in [(-7_200_000_i64, Some("2 h behind")), (59_000, None)] {
        let heard = "UPDATE sites SET enrolled_at_ms = 1, clock_off_ms = $1";
        store.execute(sqlx::query(heard).bind(off_ms)).await.unwrap();
        let (_, _, body) = ask(&router, "/api/v1/sites", &here).await;
        let sites: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(sites[0].get("clock").and_then(serde_json::Value::as_str), said, "{body}");
        for path in ["/", "/sites", "/sites/acme"] {
            let (_, _, page) = ask(&router, path, &here).await;
            assert_eq!(page.contains("2 h behind"), said.is_some(), "{page}");
        }
    }
}

#[tokio::test]
async fn whose_token_is_taken_back_watches_no_longer() {
    let (_dir, store, router) = console(false).await;
    let token = viewer_token(&store).await;
    let request = axum::http::Request::get("/events").header("authorization", format!("Bearer {token}"));
    let request = request.body(axum::body::Body::empty()).unwrap();
    let watching = tower::ServiceExt::oneshot(router, request).await.unwrap();
    assert_eq!(watching.status(), StatusCode::OK);
    let known = store.api_tokens(Millis(1)).await.unwrap().remove(0);
    store.revoke_api_token(&known.id, Millis(1)).await.unwrap();
    store.notify_changed();
    let said = axum::body::to_bytes(watching.into_body(), 1 << 20).await.unwrap();
    assert!(said.is_empty(), "it ends: {said:?}");
}

#[tokio::test]
async fn a_month_is_listed_by_site_once_it_has_begun() {
    let (_dir, store, router) = console(true).await;
    for name in ["beta", "Charlie", "alpha"] {
        add_site(&store, name, Millis(1)).await.unwrap();
    }
    put_devices(&store).await;
    let usage =
        async |month: &str| ask(&router, &format!("/usage?month={month}"), &[("host", "localhost")]).await.2;
    let past = usage("1970-01").await;
    assert!(past.contains("1 to 31 Jan 1970, not final"), "{past}");
    let places = ["alpha", "beta", "Charlie"].map(|name| past.find(&format!(">{name}<")));
    assert!(places[0].is_some() && places.is_sorted(), "{places:?}: {past}");
    let current = period::Month::last_complete(&TimeZone::UTC, clock::now()).add_months(1).short();
    let current = usage(&current).await;
    assert!(current.contains(", not final") && current.contains("not read"), "{current}");
    let future = usage("2999-12").await;
    assert!(future.contains("has not begun") && !future.contains("not read"), "{future}");
    for path in ["/usage.csv?month=2999-12", "/api/v1/usage?from=2999-12-01"] {
        let (status, _, why) = ask(&router, path, &[("host", "localhost")]).await;
        assert!(status == StatusCode::BAD_REQUEST && why.contains("has not begun"), "{path}: {why}");
    }
}

#[tokio::test]
async fn a_csv_file_holds_no_formula() {
    let (_dir, store, router) = console(true).await;
    add_site(&store, "acme", Millis(1)).await.unwrap();
    put_devices(&store).await;
    store.execute(sqlx::query("UPDATE devices SET name = '=1+1'")).await.unwrap();
    let here = ("host", "localhost");
    for accept in ["text/html,*/*;q=0.8", "*/*"] {
        let (_, _, file) = ask(&router, "/usage.csv?month=1970-01", &[here, ("accept", accept)]).await;
        assert!(file.contains(",'=1+1,"), "{accept}: {file}");
    }
}

#[tokio::test]
async fn a_file_is_marked_as_utf_8_for_people_alone() {
    let (_dir, _store, router) = console(true).await;
    let here = ("host", "localhost");
    for (accept, start) in [("text/html,*/*;q=0.8", "\u{feff}site,serial,"), ("*/*", "site,serial,")] {
        let (_, _, file) = ask(&router, "/usage.csv", &[here, ("accept", accept)]).await;
        assert!(file.starts_with(start), "{accept}: {file}");
    }
}

/// Of all devices of a large fleet it is larger than what this process should have in memory.
#[tokio::test]
async fn a_file_is_read_while_it_is_sent() {
    let (_dir, store, router) = console(true).await;
    let sites = "INSERT INTO sites (id, name, folded, created_at_ms, code_sha256, code_expires_ms)
        WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 1000)
        SELECT n, n, n, 1, x'', 1 FROM n";
    store.execute(sqlx::query(sites)).await.unwrap();
    put_devices(&store).await;
    let request = axum::http::Request::get("/usage.csv?month=1970-01").header("host", "localhost");
    let request = request.body(axum::body::Body::empty()).unwrap();
    let answer = tower::ServiceExt::oneshot(router, request).await.unwrap();
    let announced: usize = answer.headers()[header::CONTENT_LENGTH].to_str().unwrap().parse().unwrap();
    let pieces: Vec<bytes::Bytes> = answer.into_body().into_data_stream().try_collect().await.unwrap();
    let lines = pieces.iter().flatten().filter(|octet| **octet == b'\n').count();
    assert_eq!((lines, pieces.iter().map(bytes::Bytes::len).sum::<usize>()), (1001, announced));
    assert!(pieces.len() > 1, "it was in memory as a whole");
}
