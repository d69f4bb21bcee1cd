//! Tests of an operator's daily tasks: the audit log, retiring a printer, and forms that are refused.

use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::store::{DeviceRow, Grant, Plan};

use super::*;

const NETWORK: &str = "127.0.0.0/24";

/// An operator's console at a site with one idle printer. The node has no collector, so nothing is sent.
struct OperatorConsole {
    state: Arc<ConsoleState>,
    bearer: String,
    /// The path of the printer's page.
    device: String,
}

impl OperatorConsole {
    async fn start(dir: &TempDir) -> Self {
        let state = console_state(dir, false).await;
        let propose = async |kind| state.cluster.propose(kind, Duration::from_secs(20)).await.unwrap().index;

        let unit = format!("any:{NETWORK}");
        let grant = Grant {
            unit: unit.clone(),
            node: 1,
            zone: "any".into(),
            prefix: NETWORK.into(),
            segment: NETWORK.into(),
            ..Grant::default()
        };
        let claim = propose(Kind::Claim(Claim { node: 1, ..Claim::default() })).await;
        let epoch = propose(Kind::Plan(Plan { claim, grants: vec![grant], drop_units: vec![] })).await;

        let mut reading = Reading { status: Some(quire_proto::reading::Status::Idle), ..Reading::default() };
        reading.facts.model = Some("Laser <5>".to_owned());
        reading.facts.serial = Some("CNB1234567".to_owned());
        let observation = Observation {
            seq: 1,
            unit,
            epoch,
            address: "127.0.0.5:161".to_owned(),
            at_ms: quire_cluster::clock::now().0,
            what: Some(What::Reading(convert::encode(&reading))),
            ..Observation::default()
        };
        propose(Kind::Record(Record { node: 1, observations: vec![observation.encode_to_vec().into()] }))
            .await;

        let devices: Vec<DeviceRow> = state.cluster.view().all(Table::Devices, &[]).unwrap();
        let bearer = format!("Bearer {}", create_token(&state, "operator").await);
        OperatorConsole { state, bearer, device: format!("/devices/{}", devices[0].id) }
    }

    async fn request(&self, path: &str, form: Option<&str>) -> String {
        send(&router(Arc::clone(&self.state)), path, &[("authorization", &self.bearer)], form).await.2
    }

    async fn get(&self, path: &str) -> String {
        self.request(path, None).await
    }

    async fn post(&self, path: &str, form: &str) -> String {
        self.request(path, Some(form)).await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn audit_entries_name_and_link_what_was_changed() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let device = &console.device;

    console.post("/segments/add", "networks=127.0.9.0/24").await;
    console.post("/segments/sweep", &format!("segment={NETWORK}")).await;
    console.post(&format!("{device}/edit"), "name=n1").await;
    console.post(&format!("{device}/retire"), "").await;

    let page = console.get("/audit").await;
    for text in [
        &format!(r#"retired device <a href="{device}">Laser &#60;5&#62; (n1, CNB1234567)</a>"#),
        "</a>: set name to “n1”",
        r#"applied settings, <a href="/settings/history/1">version 1</a>"#,
        "127.0.9.0/24",
        r#"">127.0.0.0/24</a>"#,
        r#"API token <a href="/access">"#,
    ] {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    assert!(console.get("/audit?q=cnb1234567").await.contains("2 changes"));

    let listed = console.get("/api/v1/audit").await;
    assert!(listed.contains(r#""about":"Laser <5> (n1, CNB1234567)""#), "{listed}");
    assert!(listed.contains(r#""what":"applied settings","about":"version 1"}"#), "{listed}");
    console.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn first_page_shows_critical_alerts_first_until_their_network_is_snoozed() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let cluster = &console.state.cluster;
    let row: DeviceRow = cluster.view().all(Table::Devices, &[]).unwrap().remove(0);
    let raise = |(n, rule): (usize, &str)| AlertChange {
        rule: rule.to_owned(),
        subject: format!("device/{}/supply/{n}", row.id),
        device: row.id.clone(),
        metered_at_ms: row.metered_at_ms,
        raised: true,
        ..AlertChange::default()
    };
    let changes = ["low toner"; 426].into_iter().chain(["meters lost"; 3]).enumerate().map(raise).collect();
    let claim = quire_coordinator::store::rows::meta(&cluster.view()).unwrap().claim_epoch;
    let alerts = Kind::Alert(Alert { claim, settings_index: 0, changes });
    cluster.propose(alerts, Duration::from_secs(20)).await.unwrap();

    let page = console.get("/").await;
    assert_eq!([page.matches("<b>meters lost").count(), page.matches("<b>low toner").count()], [3, 0]);

    for (form, refusal) in [
        ("network=127.9.0.0/24&until=1d&reason=x", "is not searched"),
        ("network=floor&until=1d&reason=x", "is not a network"),
        ("network=127.0.0.0/24&until=1y&reason=x", "end"),
        ("network=127.0.0.0/24&until=1d&reason=+", "Write a reason"),
    ] {
        let page = console.post("/alerts/snooze", form).await;
        assert!(
            page.split_once("form-error").is_some_and(|(_, rest)| rest.contains(refusal)),
            "{form}: {page}"
        );
    }
    console.post("/alerts/snooze", "network=127.0.0.0/24&until=2+days&reason=<b>move").await;

    assert!(!console.get("/").await.contains("<b>meters lost"));
    let page = console.get("/alerts").await;
    assert!(page.contains("Snoozed: the network 127.0.0.0/24") && !page.contains("<b>move"), "{page}");
    assert!(console.get("/api/v1/audit").await.contains("(429 open alerts): `<b>move`"));
    cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_meter_is_shown_until_an_operator_accepts_it_on_the_page_or_by_the_api() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let cluster = &console.state.cluster;
    let row: DeviceRow = cluster.view().all(Table::Devices, &[]).unwrap().remove(0);

    let page_path = format!("{}/accept-lost-meters", console.device);
    let api_path = "/api/v1/device/CNB1234567/accept-lost-meters";
    for (first_seq, path) in [(2, page_path.as_str()), (4, api_path)] {
        for (seq, total) in (first_seq..).zip([Some(900), None]) {
            let mut reading = convert::decode(&row.reading).unwrap();
            reading.counters.total = total;
            let observation = Observation {
                seq,
                unit: row.unit.clone(),
                address: row.address.clone(),
                at_ms: row.metered_at_ms + seq,
                what: Some(What::Reading(convert::encode(&reading))),
                ..Observation::default()
            };
            let record = Record { node: 1, observations: vec![observation.encode_to_vec().into()] };
            cluster.propose(Kind::Record(record), Duration::from_secs(20)).await.unwrap();
        }
        assert!(console.get(&console.device).await.contains("lacks meters that it had: total."));
        assert!(console.get("/api/v1/devices").await.contains(r#""lost_meters":["total"]"#));

        console.post(path, "").await;
        assert!(!console.get(&console.device).await.contains("Accept the loss"), "{path}");
    }

    assert_eq!(console.get("/api/v1/audit").await.matches("lacks the meter total").count(), 2);
    cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pause_is_shown_with_its_author_and_refuses_sweeps_until_it_ends() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let sweep = || crate::console::control::request_sweep(&console.state, NETWORK, "test");

    console.post("/segments/pause", "paused=true").await;
    let page = console.get("/segments").await;
    assert!(page.contains("The search was paused by ") && page.contains("Resume the search"), "{page}");
    assert!(console.get("/api/v1/status").await.contains(r#""on_site":true"#));
    assert!(sweep().await.is_err_and(|error| error.message().contains("--resume")));

    console.post("/segments/pause", "paused=false").await;
    assert!(!console.get("/api/v1/status").await.contains("paused\":"));
    assert!(sweep().await.is_ok());
    console.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retired_printer_is_grey_is_found_by_a_search_and_leaves_its_networks_count() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let device = console.device.as_str();
    assert!(console.get("/api/v1/networks").await.contains(r#""devices":1"#));
    assert!(console.get(device).await.contains("state good"));

    console.post(&format!("{device}/retire"), "").await;

    for path in [device, "/devices?q=CNB1234567", "/devices?q=retired+expired"] {
        let page = console.get(path).await;
        assert!(page.contains(r#"state off">retired or expired"#), "{path}: {page}");
    }
    let why = console.get("/api/v1/why/127.0.0.5").await;
    assert!(why.contains(r#""cause":"retired","remedy":"Nothing needs to be done."#), "{why}");
    for path in ["/devices", "/devices?q=idle"] {
        assert!(!console.get(path).await.contains(device), "{path}");
    }
    for path in ["/api/v1/networks", "/api/v1/units", "/api/v1/members"] {
        assert!(console.get(path).await.contains(r#""devices":0"#), "{path}");
    }
    console.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_forms_keep_their_input_but_no_secret_and_mark_the_wrong_field() {
    let dir = TempDir::new().unwrap();
    let console = OperatorConsole::start(&dir).await;
    let merge = format!("{}/merge", console.device);
    let edit = format!("{}/edit", console.device);
    let user = |rest: &str| format!("address=127.0.0.5&credential=3&user=kept&{rest}");
    let signed = |rest: &str| user(&format!("auth=sha&auth_password=hush-hush&{rest}"));

    for (path, form, field) in [
        ("/access", "role=operator&name=kept&days=9999", "days"),
        (merge.as_str(), "other=kept", "other"),
        (edit.as_str(), "name=kept&asset=a%07b", "asset"),
        ("/segments/add", "networks=kept/99&community=hush", "networks"),
        ("/segments/add", "networks=127.0.0.5&community=hush&port=kept", "port"),
        ("/web-admin", "connect=hush&proxy=http://ann:hush@kept", "connect"),
        ("/credential-test", "address=kept&credential=2c&community=hush", "address"),
        ("/credential-test", &user("auth_password=hush-hush"), "auth"),
        ("/credential-test", &user("auth=sha&auth_password=hush"), "auth_password"),
        ("/credential-test", &signed("priv_password=hush-hush"), "privacy"),
        ("/credential-test", &signed("privacy=aes&priv_password=hush"), "priv_password"),
    ] {
        let page = console.post(path, form).await;

        let marked = page.split('<').find(|tag| tag.contains("aria-invalid")).unwrap_or_default();
        assert!(marked.contains(&format!(r#"name="{field}""#)), "{form}: {page}");
        let mut fields =
            page.split('<').filter(|tag| tag.starts_with("input") || tag.starts_with("textarea"));
        assert!(fields.any(|tag| tag.contains("kept")) && !page.contains("hush"), "{form}: {page}");
    }
    console.state.cluster.clone().shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn viewer_can_compare_a_list_but_cannot_have_addresses_asked() {
    let dir = TempDir::new().unwrap();
    let state = console_state(&dir, false).await;
    let bearer = format!("Bearer {}", create_token(&state, "viewer").await);
    let json = "application/json";
    let form = "--b\r\nContent-Disposition: form-data; name=\"pasted\"\r\n\r\n127.0.0.9\r\n--b--\r\n";

    for (path, content_type, body, status) in [
        ("/coverage/compare", "multipart/form-data; boundary=b", form, 303),
        ("/coverage/compare/ask", "application/x-www-form-urlencoded", "list=a", 403),
        ("/api/v1/coverage/compare", json, r#"{"file": "MTI3LjAuMC45"}"#, 200),
        ("/api/v1/coverage/compare", json, r#"{"file": "MTI3LjAuMC45", "ask": true}"#, 403),
        ("/api/v1/why/127.0.0.9/ask", json, "", 403),
        ("/api/v1/device/127.0.0.9/accept-lost-meters", json, "", 403),
        ("/api/v1/alerts/accept-lost-meters", json, "", 403),
        ("/api/v1/devices/edit", json, r#"{"edits": [{"device": "a", "name": "b"}]}"#, 403),
        ("/devices/edit", "multipart/form-data; boundary=b", form, 403),
        ("/devices/edit/selected", "application/x-www-form-urlencoded", "", 403),
        ("/devices/edit/save", "application/x-www-form-urlencoded", "preview=a", 403),
        ("/api/v1/alerts/snooze", json, r#"{"rule": "low toner", "until": "1d", "reason": "x"}"#, 403),
        ("/api/v1/alerts/acknowledge", json, r#"{"rule": "low toner", "reason": "x"}"#, 403),
        ("/api/v1/alerts/snoozes/1/end", json, "", 403),
        ("/alerts/snooze", "application/x-www-form-urlencoded", "rule=low+toner&until=1d&reason=x", 403),
        ("/alerts/snoozes/1/end", "application/x-www-form-urlencoded", "", 403),
        ("/alerts/accept-lost-meters", "application/x-www-form-urlencoded", "", 403),
    ] {
        let request =
            Request::post(path).header("authorization", &bearer).header("content-type", content_type);
        let response =
            router(Arc::clone(&state)).oneshot(request.body(Body::from(body)).unwrap()).await.unwrap();
        assert_eq!(response.status().as_u16(), status, "{path} {body}");
    }
    state.cluster.clone().shutdown().await;
}
