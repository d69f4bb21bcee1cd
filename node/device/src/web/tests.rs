//! Tests that serve captured pages and IPP responses from a real server, and read them over the network.

#![allow(clippy::print_stdout, clippy::print_stderr)] // The tests print their score.

use std::path::{Path, PathBuf};

use axum::extract::Request;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use quire_proto::reading::{SupplyKind, SupplyState, Via};
use serde_json::Value;

use super::http::tests::serve;
use super::visit::MAX_PAGE_BYTES;
use super::*;

fn options_for(port: u16) -> WebReadOptions {
    WebReadOptions { ports: vec![port], try_all_families: true, ..WebReadOptions::default() }
}

const HOST: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

/// Serves a captured device: the paths in its meta.json, and nothing else.
async fn serve_captured(folder: &Path, meta: &Value) -> u16 {
    #[derive(Clone)]
    struct CapturedPage {
        path: String,
        content_type: String,
        body: Vec<u8>,
    }

    let pages: Vec<CapturedPage> = meta["paths"]
        .as_object()
        .unwrap()
        .iter()
        .map(|(path, entry)| CapturedPage {
            path: path.split('?').next().unwrap().to_owned(),
            content_type: entry["content_type"].as_str().unwrap().to_owned(),
            body: std::fs::read(folder.join(entry["file"].as_str().unwrap())).unwrap(),
        })
        .collect();
    let is_kyocera = meta["vendor"] == "Kyocera";

    serve(move |request: Request| {
        let value_of = |name| request.headers().get(name).map_or("", |v| v.to_str().unwrap()).to_owned();
        let is_model_page = request.uri().path().starts_with("/js/");
        let from_start = value_of(header::REFERER).ends_with("/startwlm/Start_Wlm.htm");
        if is_kyocera && is_model_page && !(from_start && value_of(header::COOKIE).contains("rtl=0")) {
            return StatusCode::FORBIDDEN.into_response();
        }

        match pages.iter().find(|page| page.path == request.uri().path()) {
            Some(page) => {
                ([(header::CONTENT_TYPE, page.content_type.clone())], page.body.clone()).into_response()
            }
            None => StatusCode::NOT_FOUND.into_response(),
        }
    })
    .await
}

/// The fields that were read correctly, were missing, or were wrong.
#[derive(Debug, Default)]
struct Score {
    right: usize,
    missing: Vec<String>,
    wrong: Vec<String>,
}

impl Score {
    fn field(&mut self, what: String, wanted: Option<String>, found: Option<String>) {
        match (wanted, found) {
            (None, None) => {}
            (Some(wanted), Some(found)) if wanted.eq_ignore_ascii_case(&found) => self.right += 1,
            (Some(wanted), None) => self.missing.push(format!("{what}: {wanted}")),
            (wanted, found) => self.wrong.push(format!("{what}: {found:?} instead of {wanted:?}")),
        }
    }
}

fn text(value: &Value) -> Option<String> {
    value.as_str().map(str::to_owned)
}

fn compare(name: &str, meta: &Value, reading: &Reading, score: &mut Score) {
    let expected = &meta["expected"];
    let facts = &reading.facts;
    let mut check = |field: &str, wanted: Option<String>, found: Option<String>| {
        score.field(format!("{name} {field}"), wanted, found);
    };

    // meta.json names the model even if the pages do not.
    let model = text(&expected["model"]).or(text(&meta["model"]).filter(|_| facts.model.is_some()));
    check("model", model, facts.model.clone());
    check("serial", text(&meta["serial"]).filter(|_| facts.serial.is_some()), facts.serial.clone());
    check("firmware", text(&expected["firmware"]), facts.firmware.clone());
    check("vendor", text(&meta["vendor"]), facts.vendor.clone());

    let display = |text: &str| text.trim_end_matches('.').to_owned();
    if let Some(status) = expected["status"].as_str() {
        check("display", Some(display(status)), reading.display.as_deref().map(display));
    }

    let mac = text(&expected["mac"]).filter(|mac| mac != "00:00:00:00:00:00");
    check("mac", mac, facts.mac.map(|mac| mac.to_string()));
    let host = ["hostname", "network_name", "node_name"].iter().find_map(|key| text(&expected[*key]));
    check("name", host, facts.name.clone());

    let counters = serde_json::to_value(&reading.counters).unwrap();
    for key in ["total", "mono", "color", "prints", "copies", "faxes", "scans", "duplex", "large"] {
        let number = |value: &Value| value.as_u64().map(|n| n.to_string());
        // These pages have counts that their meta.json does not list, or lists only in parts.
        let unlisted = match (name, key) {
            ("hp-laserjet-100-colormfp-m175nw", "copies") => Some("107".to_owned()),
            ("brother-hl-1210w", "mono") => number(&expected["counters"]["total"]),
            ("xerox-versalink-b415", "duplex") => Some("210".to_owned()),
            ("xerox-versalink-b415", "scans") => Some("0".to_owned()),
            _ => None,
        };
        check(
            &format!("counters.{key}"),
            number(&expected["counters"][key]).or(unlisted),
            number(&counters[key]),
        );
    }

    compare_supplies(name, expected, reading, score);
}

fn compare_supplies(name: &str, expected: &Value, reading: &Reading, score: &mut Score) {
    let mut wanted: Vec<(String, Option<u64>)> = Vec::new();
    for supply in expected["supplies"].as_array().into_iter().flatten() {
        let key = supply["color"].as_str().unwrap_or("none");
        wanted.push((key.to_owned(), supply["level_pct"].as_u64()));
    }
    for (key, level) in expected["toner_pct"].as_object().into_iter().flatten() {
        wanted.push((key.clone(), level.as_u64()));
    }
    for (code, level) in expected["ink_pct"].as_object().into_iter().flatten() {
        let color = super::ews::color_of_code(code).unwrap_or("none");
        wanted.push((color.to_owned(), level.as_u64()));
    }
    for (key, color) in [("toner_life_pct", "black"), ("drum_life_pct", "none")] {
        wanted.extend(expected[key].as_f64().map(|level| (color.to_owned(), Some(level as u64))));
    }

    // A waste box has no level if it is unknown whether its bar shows what is used or what is left.
    let found = reading.supplies.iter().filter(|s| s.kind != SupplyKind::WasteToner || s.percent.is_some());
    let mut found: Vec<(String, Option<u64>)> =
        found.map(|s| (s.color.as_deref().unwrap_or("none").to_owned(), s.percent.map(u64::from))).collect();

    wanted.sort();
    found.sort();
    for n in 0..wanted.len().max(found.len()) {
        let show = |pair: Option<&(String, Option<u64>)>| pair.map(|pair| format!("{pair:?}"));
        score.field(format!("{name} supply {n}"), show(wanted.get(n)), show(found.get(n)));
    }
}

/// Each captured device is read twice: with an unknown brand, and with the brand that SNMP would report.
#[tokio::test]
async fn captured_printer_web_pages_yield_readings_with_no_wrong_or_missing_field() {
    let Some(devices) = quire_test_support::recordings_with(&["web"]) else { return };
    let mut score = Score::default();
    let mut folders: Vec<PathBuf> =
        std::fs::read_dir(devices.join("web")).unwrap().map(|entry| entry.unwrap().path()).collect();
    folders.sort();

    for folder in folders.iter().filter(|folder| folder.join("meta.json").is_file()) {
        let name = folder.file_name().unwrap().to_string_lossy();
        let meta: Value = serde_json::from_slice(&std::fs::read(folder.join("meta.json")).unwrap()).unwrap();
        let port = serve_captured(folder, &meta).await;

        let (reading, findings) = fill_gaps(Reading::default(), HOST, &options_for(port)).await;
        assert!(findings.found, "{name}: nothing found");
        assert_eq!(reading.via, [Via::Http], "{name}");
        assert!(reading.sources.values().all(|path| path.starts_with('/')), "{name}: {:?}", reading.sources);
        compare(&name, &meta, &reading, &mut score);

        let mut branded = Reading::default();
        branded.facts.vendor = text(&meta["vendor"]);
        let known = WebReadOptions { try_all_families: false, ..options_for(port) };
        let again = fill_gaps(branded, HOST, &known).await.0;
        assert_eq!((&again.counters, &again.supplies), (&reading.counters, &reading.supplies), "{name}");
    }

    println!("pages: {} right, missing {:#?}, wrong {:#?}", score.right, score.missing, score.wrong);
    assert!(score.wrong.is_empty(), "{:#?}", score.wrong);
    assert!(score.missing.is_empty(), "{:#?}", score.missing);
    assert!(score.right >= 100, "{}", score.right);
}

/// Serves one IPP response at one path, only to a POST with IPP's content type.
async fn serve_ipp(path: &'static str, bytes: Vec<u8>) -> u16 {
    serve(move |request: Request| -> Response {
        let is_ipp =
            request.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/ipp");
        if request.method() != "POST" || !is_ipp || request.uri().path() != path {
            return StatusCode::NOT_FOUND.into_response();
        }

        ([(header::CONTENT_TYPE, "application/ipp")], bytes.clone()).into_response()
    })
    .await
}

async fn read_over_ipp(bytes: Vec<u8>) -> Option<Reading> {
    let port = serve_ipp("/ipp/print", bytes).await;
    let mut findings = WebFindings::default();

    // The session goes straight to this port, because another program on the test machine may listen on the IPP port.
    let mut session = open_session(HOST, &options_for(port), &[port], port).unwrap();
    record_findings(&session, &mut findings);
    let bytes = session.get_printer_attributes("/ipp/print").await.ok()?;

    ipp::read(&bytes, "ipp:/ipp/print")
}

fn compare_printer(name: &str, expected: &Value, reading: Option<&Reading>, score: &mut Score) {
    let derived = &expected["derived"];
    // A simulator that is built like a spooler's queue cannot be distinguished from one. ippeveprinter looks like a
    // printer to every client.
    let is_queue = derived["is_device"] == false || name.starts_with("simulated");
    if is_queue && !name.starts_with("ippeveprinter") {
        assert!(reading.is_none(), "{name}: a queue was taken for a device");
        return;
    }

    let Some(reading) = reading else { panic!("{name}: not read") };
    let model = text(&derived["make_and_model"]);
    score.field(format!("{name} model"), model, reading.facts.model.clone());

    let serial = text(&derived["serial_in_device_id"]);
    let serial = serial.map(|serial| match serial.as_str() {
        "565A52503332363264" => "VZRP326264".to_owned(),
        "565A56503031333488" => "VZVP013488".to_owned(),
        _ => serial,
    });
    score.field(format!("{name} serial"), serial, reading.facts.serial.clone());
    assert!(reading.counters.is_empty(), "{name}: {:?}", reading.counters);

    let Some(wanted) = derived["supplies"].as_array() else { return };
    assert_eq!(wanted.len(), reading.supplies.len(), "{name}: {:?}", reading.supplies);
    for (wanted, found) in wanted.iter().zip(&reading.supplies) {
        let what = format!("{name} {}", found.name);
        score.field(format!("{what} name"), text(&wanted["name"]), Some(found.name.to_string()));
        let level = wanted["level"].as_u64().filter(|_| found.kind != SupplyKind::WasteToner);
        score.field(what.clone(), level.map(|n| n.to_string()), found.percent.map(|n| n.to_string()));
        assert_eq!(
            wanted["level"] == -2,
            found.state == SupplyState::Unknown && found.percent.is_none(),
            "{what}"
        );
    }
}

#[tokio::test]
async fn captured_ipp_responses_yield_correct_readings_and_malformed_ones_do_not_panic() {
    let Some(devices) = quire_test_support::recordings_with(&["ipp/expected.json"]) else { return };
    let expected: Value =
        serde_json::from_slice(&std::fs::read(devices.join("ipp/expected.json")).unwrap()).unwrap();
    let mut score = Score::default();

    for (name, expected) in expected.as_object().unwrap() {
        let bytes = std::fs::read(devices.join("ipp").join(name)).unwrap();
        let reading = read_over_ipp(bytes).await;
        if !name.starts_with("malformed/") {
            compare_printer(name, expected, reading.as_ref(), &mut score);
        }
    }

    println!("ipp: {} right, missing {:#?}, wrong {:#?}", score.right, score.missing, score.wrong);
    assert!(score.wrong.is_empty() && score.missing.is_empty(), "{:#?} {:#?}", score.wrong, score.missing);
    assert!(score.right >= 200, "{}", score.right);
}

/// Like CUPS's `ippeveprinter`, the server has IPP on an arbitrary port, and no page that a parser knows.
#[tokio::test]
async fn ipp_is_found_on_a_web_port_without_pages() {
    let mut response = vec![1, 1, 0, 0, 0, 0, 0, 1, 4, 0x41, 0, 22];
    response.extend(b"printer-make-and-model\0\x04Acme\x03");
    let port = serve_ipp("/ipp/print", response).await;

    // This address has no other server. On 127.0.0.1, another program may listen on the IPP port.
    let ip = IpAddr::from([127, 0, 79, 1]);
    let front = tokio::net::TcpListener::bind((ip, 0)).await.unwrap();
    let options = WebReadOptions { ipp: true, ..options_for(front.local_addr().unwrap().port()) };
    tokio::spawn(async move {
        while let Ok((mut client, _)) = front.accept().await {
            let mut server = tokio::net::TcpStream::connect((HOST, port)).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });

    let reading = read_without_snmp(ip, &options).await.0.unwrap();
    assert_eq!((reading.facts.model.as_deref(), reading.via), (Some("Acme"), vec![Via::Ipp]));
}

#[tokio::test]
async fn refused_device_web_login_is_reported_and_gives_no_data() {
    let port =
        serve(|_| (StatusCode::UNAUTHORIZED, [(header::WWW_AUTHENTICATE, "Basic realm=x")]).into_response())
            .await;
    let login = Some(Arc::new(DeviceLogin::new("viewer", "top secret")));

    let (reading, findings) =
        fill_gaps(Reading::default(), HOST, &WebReadOptions { login, ..options_for(port) }).await;

    assert_eq!(reading, Reading::default());
    assert!(findings.login_refused && !findings.found);
}

/// Serves the same response to every request.
async fn serve_always(status: StatusCode, body: &'static str) -> u16 {
    serve(move |_| (status, body).into_response()).await
}

/// A device that is busy or offline may have data soon. One that has no such pages never will.
#[tokio::test]
async fn device_is_flagged_as_without_web_data_only_if_every_port_answers_every_page() {
    let has_no_data =
        async |port| fill_gaps(Reading::default(), HOST, &options_for(port)).await.1.has_no_data;

    assert!(has_no_data(serve_always(StatusCode::NOT_FOUND, "").await).await);
    assert!(has_no_data(serve_always(StatusCode::OK, "<title>Welcome</title>").await).await);
    assert!(!has_no_data(serve_always(StatusCode::SERVICE_UNAVAILABLE, "").await).await);

    let hangs_up = tokio::net::TcpListener::bind((HOST, 0)).await.unwrap();
    let port = hangs_up.local_addr().unwrap().port();
    tokio::spawn(async move { while hangs_up.accept().await.is_ok() {} });
    assert!(!has_no_data(port).await);

    // A port without pages does not show that the next port has none.
    let ports = vec![serve_always(StatusCode::NOT_FOUND, "").await, port];
    let both = WebReadOptions { ports, ..options_for(port) };
    assert!(!fill_gaps(Reading::default(), HOST, &both).await.1.has_no_data);
}

/// Some servers have one large page for every path that they do not know.
#[tokio::test]
async fn oversized_device_web_page_is_skipped_and_the_other_pages_are_read() {
    let usage = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>7</TotalImpressions></PrinterSubunit></ProductUsageDyn>";
    let large = format!("{usage}{}", " ".repeat(MAX_PAGE_BYTES));
    let port = serve(move |request: Request| match request.uri().path() {
        "/etc/mnt_info.csv" => "Model Name,Page Counter,\nHL-1210W,798,\n".into_response(),
        _ => large.clone().into_response(),
    })
    .await;

    let (reading, _) = fill_gaps(Reading::default(), HOST, &options_for(port)).await;
    assert_eq!((reading.facts.model.as_deref(), reading.counters.total), (Some("HL-1210W"), Some(798)));
}

#[tokio::test]
async fn complete_snmp_reading_causes_no_web_or_ipp_requests() {
    let mut complete = Reading::default();
    complete.facts.serial = Some("S1".into());
    complete.facts.vendor = Some("HP".into());
    complete.counters.total = Some(1);
    complete.supplies = vec![quire_proto::reading::Supply {
        index: 1,
        name: "Black".into(),
        kind: SupplyKind::Toner,
        color: None,
        level: None,
        max: None,
        unit: None,
        percent: Some(5),
        state: SupplyState::Low,
    }];

    let port = serve(|_| panic!("asked")).await;
    let (reading, findings) =
        fill_gaps(complete.clone(), HOST, &WebReadOptions { ipp: true, ..options_for(port) }).await;

    assert_eq!((reading, findings), (complete, WebFindings::default()));
}
