//! Tests of the pages by printer, and of edits of many printers.

use data_encoding::BASE64;
use quire_coordinator::metering::monthly::{first_day, month_of};
use quire_coordinator::store::rows::DAY_MS;
use quire_proto::id::Millis;
use serde_json::json;

use super::*;

/// The serial number of each printer, whether it prints colour, and its pages last month. `None`: it has no meters.
const PRINTERS: [(&str, bool, Option<u64>); 4] = [
    ("BUSY123456", true, Some(900)),
    ("BLIND12345", true, None),
    ("MONO123456", false, Some(0)),
    ("QUIET12345", true, Some(7)),
];

/// An operator's console at a site with [`PRINTERS`].
struct PrinterSite {
    state: Arc<ConsoleState>,
    bearer: String,
}

impl PrinterSite {
    async fn start(dir: &TempDir) -> Self {
        let state = console_state(dir, false).await;
        let month = first_day(month_of(quire_cluster::clock::now().0));
        let month_ms = format!("{month}T00:00:00Z").parse::<Millis>().unwrap().0;

        let mut observations = Vec::new();
        for (days_before, has_printed) in [(34, false), (33, false), (10, true), (9, true)] {
            for (host, (serial, is_color, pages)) in (1_u8..).zip(PRINTERS) {
                let mut reading = Reading::default();
                reading.facts.model = Some(if is_color { "Color Laser" } else { "Laser" }.to_owned());
                reading.facts.serial = Some(serial.to_owned());
                reading.facts.location = Some("=Hall, \"B\"".to_owned());
                reading.counters.total = pages.map(|pages| 5_000 + if has_printed { pages } else { 0 });

                let observation = Observation {
                    seq: observations.len() as u64 + 1,
                    unit: format!("any:127.0.0.{host}/32"),
                    address: format!("127.0.0.{host}:161"),
                    at_ms: month_ms - days_before * DAY_MS,
                    local: true,
                    what: Some(What::Reading(convert::encode(&reading))),
                    ..Observation::default()
                };
                observations.push(observation.encode_to_vec().into());
            }
        }
        let record = Kind::Record(Record { node: 1, observations });
        state.cluster.propose(record, Duration::from_secs(20)).await.unwrap();

        let bearer = format!("Bearer {}", create_token(&state, "operator").await);
        PrinterSite { state, bearer }
    }

    async fn request(&self, path: &str, form: Option<&str>) -> (StatusCode, HeaderMap, String) {
        send(&router(Arc::clone(&self.state)), path, &[("authorization", &self.bearer)], form).await
    }

    async fn get(&self, path: &str) -> String {
        self.request(path, None).await.2
    }

    async fn edit(&self, body: Value) -> (StatusCode, Value) {
        let request = Request::post("/api/v1/devices/edit")
            .header("authorization", &self.bearer)
            .header("content-type", "application/json");
        let request = request.body(Body::from(body.to_string())).unwrap();

        let (parts, body) = router(Arc::clone(&self.state)).oneshot(request).await.unwrap().into_parts();
        let body = axum::body::to_bytes(body, usize::MAX).await.unwrap();
        (parts.status, serde_json::from_slice(&body).unwrap())
    }

    async fn preview_file(&self, text: &str) -> Value {
        self.edit(json!({"file": BASE64.encode(text.as_bytes()), "preview": true})).await.1
    }

    async fn device(&self, serial: &str) -> Value {
        serde_json::from_str(&self.get(&format!("/api/v1/device/{serial}")).await).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn least_used_colour_printers_come_first_and_one_without_meters_last() {
    let dir = TempDir::new().unwrap();
    let site = PrinterSite::start(&dir).await;
    let serials = |text: &str| {
        let mut found =
            Vec::from_iter(PRINTERS.iter().filter_map(|(serial, ..)| Some((text.find(serial)?, *serial))));
        found.sort_unstable();
        Vec::from_iter(found.into_iter().map(|(_, serial)| serial))
    };

    let page = site.get("/devices?color=colour&sort=last_month").await;
    assert_eq!(serials(&page), ["QUIET12345", "BUSY123456", "BLIND12345"]);

    let csv = site.get("/devices?sort=last_month&desc=true&format=csv").await;
    assert_eq!(serials(&csv), ["BUSY123456", "QUIET12345", "MONO123456", "BLIND12345"]);
    let totals = Vec::from_iter(csv.lines().filter_map(|line| line.rsplit(',').nth(2)));
    assert_eq!(totals, ["last month total", "900", "7", "0", ""]);

    let id = site.device("BUSY123456").await["id"].as_str().unwrap().to_owned();
    let page = site.get(&format!("/devices/{id}")).await;
    assert!(page.contains(": 900, Unclassified 900</title>"), "{page}");

    site.request(&format!("/devices/{id}/retire"), Some("")).await;
    let page = site.get(&format!("/devices/{id}/activity")).await;
    assert!(page.contains("1 event"), "{page}");
    site.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn uploaded_device_list_changes_only_edited_cells_and_names_bad_rows() {
    let dir = TempDir::new().unwrap();
    let site = PrinterSite::start(&dir).await;

    let download = site.get("/devices?format=csv").await;
    let plan = site.preview_file(&download).await;
    assert_eq!(
        (&plan["changes"], &plan["problems"], &plan["unchanged"]),
        (&json!([]), &json!([]), &json!(4))
    );

    let file = "Our printers\n\nSerial no.;Location\nbusy123456;Büro 2\nNOBODY1234;Attic\n\
                QUIET12345;01. Mrz\nMONO123456;A\nMONO123456;B\n";
    let plan = site.preview_file(file).await;
    assert_eq!(plan["changes"].as_array().map(Vec::len), Some(1), "{plan}");
    let problems = plan["problems"].to_string();
    for text in ["row 5: no printer has the serial", "row 6: the spreadsheet turned", "row 7 and row 8 give"]
    {
        assert!(problems.contains(text), "{problems}");
    }

    let file = BASE64.encode(file.as_bytes());
    assert_eq!(site.edit(json!({"file": file})).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(site.device("BUSY123456").await["location"], "=Hall, \"B\"");
    assert_eq!(site.edit(json!({"file": file, "skip_problems": true})).await.0, StatusCode::OK);
    assert_eq!(site.device("BUSY123456").await["location"], "Büro 2");

    let notes = site.preview_file(&download).await["notes"].to_string();
    assert!(notes.contains("replaces 1 entered value. The latest, “Büro 2”"), "{notes}");

    site.edit(json!({"edits": [{"device": "127.0.0.1", "location": ""}]})).await;
    assert_eq!(site.device("BUSY123456").await["location"], "=Hall, \"B\"");
    site.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn selected_printers_are_edited_after_a_preview_that_is_still_current() {
    let dir = TempDir::new().unwrap();
    let site = PrinterSite::start(&dir).await;
    let preview = async || {
        let form = "list=%2Fdevices%3Fcolor%3Dcolour&all=true&field=asset&value=%3Cb%3EA1";
        let (_, headers, _) = site.request("/devices/edit/selected", Some(form)).await;
        let path = headers[header::LOCATION].to_str().unwrap().to_owned();

        let page = site.get(&path).await;
        assert!(page.contains("Save 3 changes") && !page.contains("<b>A1"), "{page}");
        path.split_once('?').unwrap().1.to_owned()
    };

    let stale = preview().await;
    site.edit(json!({"edits": [{"device": "QUIET12345", "asset": "newer"}]})).await;
    site.request("/devices/edit/save", Some(&stale)).await;
    assert_eq!(site.device("BUSY123456").await["asset"], Value::Null);

    let current = preview().await;
    site.request("/devices/edit/save", Some(&current)).await;
    for (serial, is_color, _) in PRINTERS {
        assert_eq!(site.device(serial).await["asset"] == "<b>A1", is_color, "{serial}");
    }
    site.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_that_a_spreadsheet_reformats_stay_and_their_rows_are_used() {
    let dir = TempDir::new().unwrap();
    let site = PrinterSite::start(&dir).await;
    let assets = [("BUSY123456", "004711"), ("MONO123456", "1.10"), ("QUIET12345", "123456789012")];
    let edits = assets.map(|(serial, asset)| json!({"device": serial, "asset": asset}));
    site.edit(json!({"edits": edits})).await;

    let file = "serial;asset;name\nBUSY123456;4711;A\nMONO123456;1.1;B\nQUIET12345;1,23457E+11;C\nBLIND12345;n/a;D\n";
    let plan = site.preview_file(file).await;
    let changes = plan["changes"].as_array().unwrap();
    assert!(changes.len() == 4 && changes.iter().all(|change| change["field"] == "name"), "{plan}");
    assert!(plan["notes"].to_string().contains("has reformatted 3 values"), "{plan}");

    let plan = site.preview_file("serial;asset\nQUIET12345;9,87654E+11\n").await;
    assert!(plan["problems"].to_string().contains("into the number"), "{plan}");

    let plan = site.preview_file("serial;asset\n1,23457E+11;A1\n").await;
    assert!(plan["problems"].to_string().contains("turned the serial number into"), "{plan}");
    site.state.cluster.clone().shutdown().await;
}
