//! Tests of what all lists share: the filters `managed` and `customer`, and the cursor of readings.

use bytes::Bytes;
use prost::Message as _;
use quire_admin::equipment::{EquipmentEdit, set_equipment};
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::sites::revoke_site;
use quire_admin::store::accounts::AdminRole;
use quire_admin_console::console::route_list;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::{AlertNews, OutboxEntry, ReadingRow};
use serde_json::{Value, json};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, now, reading};

const HOUR_MS: u64 = 3_600_000;

async fn report(stream: &SiteStream, seq: u64, device: &str, at: Millis) {
    let row = ReadingRow {
        id: format!("r{seq}"),
        device: device.to_owned(),
        at_ms: at.0,
        reading: convert::encode(&Reading {
            facts: Facts { serial: Some(device.to_uppercase()), ..Facts::default() }.into(),
            ..reading(seq)
        }),
        ..ReadingRow::default()
    };
    let entry = OutboxEntry { seq, row: Some(row), ..OutboxEntry::default() };
    stream.store_batch(seq, &[Bytes::from(entry.encode_to_vec())], now()).await.unwrap();
}

/// A server with two sites. `North` of the default customer has the devices `kept` and `own`; the latter is not
/// managed. `South` of `Other` has `far`. Each device has a reading of two hours ago, an alert, a typed meter and a job.
struct ListWorld {
    admin: AdminFixture,
    client: ConsoleClient,
    streams: Vec<SiteStream>,
}

async fn start_world(dir: &std::path::Path) -> ListWorld {
    let admin = AdminFixture::start(dir).await;
    admin.store.add_customer("Other", now()).await.unwrap();
    let client = ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);

    let mut streams = Vec::new();
    for (customer, site, devices) in
        [("Default", "North", &["kept", "own"][..]), ("Other", "South", &["far"])]
    {
        let cluster_id = format!("{site:16}");
        let enrolled =
            EnrolledSite::of_customer(&admin.store, Some(customer), site, cluster_id.as_bytes(), now()).await;
        let (stream, _) = enrolled.unwrap().open((1, 1), 0, now()).await.unwrap();

        for (seq, device) in (1..).step_by(2).zip(devices) {
            report(&stream, seq, device, Millis(now().0 - 2 * HOUR_MS)).await;

            let id = (*device).to_owned();
            let rule = "jam".to_owned();
            let alert = AlertNews { device: id.clone(), id, rule, open: true, ..AlertNews::default() };
            let entry = OutboxEntry { seq: seq + 1, alert: Some(alert), ..OutboxEntry::default() };
            stream.store_batch(seq + 1, &[Bytes::from(entry.encode_to_vec())], now()).await.unwrap();

            let meter = json!({"site": site, "device": device, "total": 90_000, "confirm": true});
            client.expect(201, "POST /api/v1/billing/meters", &meter.to_string()).await;
            let job = json!({"site": site, "kind": "read", "argument": device});
            client.expect(202, "POST /api/v1/jobs", &job.to_string()).await;
        }
        streams.push(stream);
    }

    let edit = EquipmentEdit { managed: Some(false), equipment_id: None };
    set_equipment(&admin.store, &[("North".to_owned(), "own".to_owned())], &edit).await.unwrap();
    ListWorld { admin, client, streams }
}

/// The sorted values of one key in a listing.
async fn values(client: &ConsoleClient, path: &str, key: &str) -> Vec<String> {
    let lines = client.expect(200, &format!("GET /api/v1/{path}"), "").await;
    let mut values: Vec<String> =
        lines.as_array().unwrap().iter().map(|line| line[key].as_str().unwrap().to_owned()).collect();
    values.sort();
    values
}

#[apply(test_on_both)]
async fn lists_are_filtered_by_managed_and_by_customer() {
    let dir = tempfile::tempdir().unwrap();
    let ListWorld { admin, client, streams: _streams } = start_world(dir.path()).await;

    let usage = format!("usage?from={}&", Millis(now().0 - 3 * HOUR_MS).rfc3339());
    for (path, key) in [
        ("devices?", "id"),
        ("readings?", "device"),
        ("alerts?", "device"),
        ("equipment?", "device"),
        ("jobs?", "argument"),
        ("billing/meters?", "device"),
        (&usage, "id"),
    ] {
        for (query, wanted) in [
            ("managed=yes", &["far", "kept"][..]),
            ("managed=true", &["far", "kept"]),
            ("managed=no", &["own"]),
            ("managed=false", &["own"]),
            ("customer=other", &["far"]),
            ("customer=Default&managed=yes", &["kept"]),
            ("customer=Other&site=North", &[]),
        ] {
            assert_eq!(values(&client, &format!("{path}{query}"), key).await, wanted, "{path}{query}");
        }
    }

    assert_eq!(values(&client, "sites?customer=Other&managed=yes", "site").await, ["South"]);
    let file = client.send("GET /usage/meters?managed=false&format=csv", "").await.text;
    assert!(file.contains("own") && !file.contains("kept"), "{file}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn devices_of_a_cluster_are_listed_only_for_its_current_customer() {
    let dir = tempfile::tempdir().unwrap();
    let ListWorld { admin, client, streams: _streams } = start_world(dir.path()).await;

    revoke_site(&admin.store, "South", now()).await.unwrap();
    let cluster_id = format!("{:16}", "South");
    let later = Millis(now().0 + 1);
    EnrolledSite::of_customer(&admin.store, Some("Default"), "West", cluster_id.as_bytes(), later)
        .await
        .unwrap();

    assert!(values(&client, "devices?customer=Other", "id").await.is_empty());
    admin.stop().await;
}

#[apply(test_on_both)]
async fn every_list_accepts_the_managed_and_customer_filters_and_refuses_invalid_ones() {
    let dir = tempfile::tempdir().unwrap();
    let ListWorld { admin, client, streams: _streams } = start_world(dir.path()).await;
    let document = quire_admin_console::console::openapi();
    let is_listing = |path: &str| {
        let schema =
            &document["paths"][path]["get"]["responses"]["200"]["content"]["application/json"]["schema"];
        schema["items"]["$ref"] != Value::Null
    };

    let mut lists = 0;
    for route in route_list().iter().filter(|route| route.method == "GET" && !route.path.contains('{')) {
        let path = &route.path;
        let is_api = path.starts_with("/api/");
        let is_list = if is_api {
            is_listing(path)
        } else {
            path != "/events"
                && client.send(&format!("GET {path}"), "").await.text.contains("Download as CSV")
        };
        if !is_list {
            continue;
        }

        lists += 1;
        for (query, status) in [
            ("managed=yes&customer=Other", 200),
            ("managed=false", 200),
            ("managed=perhaps", 400),
            ("customer=Unknown", 404),
            ("mangaed=yes", if is_api { 400 } else { 200 }),
        ] {
            assert_eq!(
                client.send(&format!("GET {path}?{query}"), "").await.status,
                status,
                "{path}?{query}"
            );
        }
    }
    assert!(lists >= 30, "{lists} lists");

    for (request, status) in [
        ("GET /api/v1/devices?customer=", 404),
        ("GET /api/v1/readings?site=", 404),
        ("GET /api/v1/readings?after=", 400),
        ("GET /api/v1/alerts?customer=", 200),
        ("GET /api/v1/supplies?early=false", 200),
        ("GET /devices?customer=", 200),
        ("POST /api/v1/tokens?customer=Other", 400),
    ] {
        let body = if request.starts_with("POST") {
            r#"{"name": "t", "role": "viewer", "all_customers": true}"#
        } else {
            ""
        };
        assert_eq!(client.send(request, body).await.status, status, "{request}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn readings_are_filtered_by_time_and_device_and_the_last_page_has_a_cursor() {
    let dir = tempfile::tempdir().unwrap();
    let ListWorld { admin, client, streams } = start_world(dir.path()).await;
    report(&streams[0], 5, "own", now()).await;

    let since = format!("since={}", Millis(now().0 - HOUR_MS).rfc3339());
    assert_eq!(values(&client, &format!("readings?{since}"), "id").await, ["r5"]);
    assert_eq!(values(&client, "readings?device=own", "id").await, ["r3", "r5"]);
    assert!(values(&client, &format!("readings?{since}&device=kept"), "id").await.is_empty());
    let error = client.expect(400, "GET /api/v1/readings?since=soon", "").await;
    assert!(error["error"].as_str().unwrap().starts_with("`since`"), "{error}");

    let last = client.send("GET /api/v1/readings?device=kept", "").await;
    assert!(!last.headers.contains_key("link"));
    let later = format!("readings?device=kept&after={}", last.headers["quire-cursor"].to_str().unwrap());
    assert!(values(&client, &later, "id").await.is_empty());
    report(&streams[0], 6, "kept", now()).await;
    assert_eq!(values(&client, &later, "id").await, ["r6"]);
    admin.stop().await;
}
