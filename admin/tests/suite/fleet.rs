//! Tests of the first page, the device list with its search, the list of sites, and a device's history.

mod figures;

use prost::Message as _;
use quire_admin::store::accounts::AdminRole;
use quire_admin::store::device_query::DeviceQuery;
use quire_admin::supplies::refresh_supplies;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Condition, Counters, Facts, Reading, SupplyState};
use quire_proto::store::{DeviceNews, OutboxEntry, ReadingRow, Typed};
use quire_proto::upstream::{CheckIn, JobSupport, ReportedNode, SiteReport, StatusUpdate, from_site};
use serde_json::{Value, json};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, database, now, open, reading, received};

const DAY_MS: u64 = 86_400_000;
const EPOCH: u64 = 5;

/// The stream of an enrolled site, which numbers what it sends.
struct ReportingSite {
    link: MockSiteLink,
    seq: u64,
}

impl ReportingSite {
    async fn new(admin: &AdminFixture, root: &ConsoleClient, customer: &str, site: &str, id: u8) -> Self {
        admin.store.add_customer(customer, now()).await.unwrap();
        let added = root
            .expect(201, "POST /api/v1/sites", &json!({"site": site, "customer": customer}).to_string())
            .await;

        let mut cluster = MockSiteCluster::new(id, 1);
        cluster.enroll(admin, added["code"].as_str().unwrap()).await;
        ReportingSite { link: cluster.welcomed(admin.listen, 1, EPOCH).await.0, seq: 0 }
    }

    async fn send(&mut self, entries: Vec<OutboxEntry>) {
        let first = self.seq + 1;
        let numbered = |mut entry: OutboxEntry| {
            self.seq += 1;
            entry.row.iter_mut().for_each(|row| row.id = format!("r{}", self.seq));
            OutboxEntry { seq: self.seq, ..entry }.encode_to_vec()
        };
        let batch = entries.into_iter().map(numbered).collect();

        assert_eq!(received(self.link.batch(EPOCH, first, batch).await), self.seq);
    }
}

fn printer(vendor: &str, model: &str, supply: &str) -> Reading {
    let facts = Facts {
        vendor: Some(vendor.to_owned()),
        model: Some(model.to_owned()),
        serial: Some(format!("SN-{model}")),
        ..Facts::default()
    };
    let mut printer = Reading { facts: facts.into(), ..reading(1) };
    printer.supplies[0].name = supply.into();
    printer
}

/// A reading from `days_ago`. The device was first seen then or, with `is_old`, long before.
fn read(device: &str, days_ago: u64, is_old: bool, reading: &Reading) -> OutboxEntry {
    let row = ReadingRow {
        device: device.to_owned(),
        at_ms: (now().0 / DAY_MS - days_ago) * DAY_MS + 1,
        reading: convert::encode(reading),
        address: "10.1.0.7:161".to_owned(),
        ..ReadingRow::default()
    };
    OutboxEntry {
        row: Some(row),
        zone: "any".to_owned(),
        first_seen_ms: is_old.into(),
        ..OutboxEntry::default()
    }
}

fn news(device: &str, status: &str, typed: Vec<Typed>) -> OutboxEntry {
    let news = DeviceNews {
        device: device.to_owned(),
        status: status.to_owned(),
        address: "10.1.0.7:161".to_owned(),
        typed,
        ..DeviceNews::default()
    };
    OutboxEntry { news: Some(news), ..OutboxEntry::default() }
}

/// Two customers with a site each, and five devices.
struct TwoSites {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    root: ConsoleClient,
    berlin: ReportingSite,
    oslo: ReportingSite,
}

impl TwoSites {
    async fn new() -> TwoSites {
        let dir = tempfile::tempdir().unwrap();
        let admin = AdminFixture::start(dir.path()).await;
        let root =
            ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Admin, &[]).await);
        let mut berlin = ReportingSite::new(&admin, &root, "Zenith", "Berlin", 1).await;
        let mut oslo = ReportingSite::new(&admin, &root, "Ærø Ltd", "Oslo A/S", 2).await;

        let low = Reading {
            conditions: vec![Condition::LowToner],
            ..printer("HP", "LaserJet 4250", "Black Q5942X")
        };
        berlin
            .send(vec![
                read("m605", 0, true, &printer("HP", "LaserJet M605", "Black CF281X")),
                read("4250", 0, true, &low),
                read("oki", 5, true, &printer("OKI", "C650", "Yellow Toner")),
            ])
            .await;

        let room =
            Typed { field: "location".to_owned(), value: "Back office".to_owned(), ..Typed::default() };
        oslo.send(vec![
            read("m607", 0, false, &printer("hp", "HP LaserJet M607", "Black")),
            read("kyo", 1, true, &printer("Kyocera", "ECOSYS P3155", "TK-3160")),
            news("kyo", "offline", vec![room]),
        ])
        .await;

        TwoSites { dir, admin, root, berlin, oslo }
    }

    async fn ids(&self, query: &str) -> String {
        ids(&self.root.expect(200, &format!("GET /api/v1/devices?{query}"), "").await)
    }

    async fn page(&self, path: &str) -> String {
        let reply = self.root.send(&format!("GET {path}"), "").await;
        assert_eq!(reply.status, 200, "{path}: {}", reply.text);
        reply.text
    }
}

fn ids(devices: &Value) -> String {
    devices
        .as_array()
        .unwrap()
        .iter()
        .map(|device| device["id"].as_str().unwrap())
        .collect::<Vec<_>>()
        .join(" ")
}

#[track_caller]
fn assert_shows(page: &str, texts: &[&str]) {
    assert_eq!(texts.iter().find(|text| !page.contains(**text)), None, "{page}");
}

const UNMANAGE_OKI: &str = "INSERT INTO equipment (site, device, managed, equipment_id, search)
    SELECT site, id, 0, 'EQ-77', 'eq-77' FROM devices WHERE id = 'oki'";

#[apply(test_on_both)]
async fn device_list_is_searched_filtered_and_sorted_by_the_values_it_shows() {
    let mut fleet = TwoSites::new().await;
    database::execute(fleet.dir.path(), UNMANAGE_OKI).await;

    for (query, wanted) in [
        ("q=HP+M605", "m605"),
        ("q=m605+hp", "m605"),
        ("q=Q5942X", "4250"),
        ("q=toner+LOW", "4250"),
        ("q=yellow+toner", "oki"),
        ("q=hp+ærø", "m607"),
        ("q=berlin+hp", "4250 m605"),
        ("q=eq-77", "oki"),
        ("q=not+managed", "oki"),
        ("q=office+offline+back", "kyo"),
        ("q=silent", "oki kyo"),
        ("q=hp+%25", ""),
        ("q=hp&site=oslo+a/s", "m607"),
        ("customer=zenith&managed=yes", "4250 m605"),
        ("managed=false", "oki"),
        ("status=offline", "kyo"),
        ("make=HP", "4250 m605 m607"),
        ("silent=true", "oki kyo"),
        ("new=true", "m607"),
        // By the model alone, the OKI would be first.
        ("sort=model", "4250 m605 m607 kyo oki"),
        ("sort=site&desc=true", "kyo m607 oki m605 4250"),
        ("sort=location&limit=2", "kyo 4250"),
        ("sort=model&limit=2&after=2", "m607 kyo"),
    ] {
        assert_eq!(fleet.ids(query).await, wanted, "{query}");
    }

    for (word, _) in quire_admin::store::device_query::DeviceOrder::ALL {
        assert_eq!(
            fleet.ids(&format!("sort={word}&desc=true&q=laserjet")).await.len(),
            "4250 m605 m607".len()
        );
    }

    for (query, status) in [("sort=colour", 400), ("status=on", 400), ("managed=2", 400), ("customer=x", 404)]
    {
        fleet.root.expect(status, &format!("GET /api/v1/devices?{query}"), "").await;
    }
    let next = fleet.root.send("GET /api/v1/devices?make=hp&sort=total&limit=2", "").await;
    assert_eq!(next.headers["link"], "<?make=hp&sort=total&limit=2&after=2>; rel=\"next\"");

    let page = fleet.page("/devices?q=q5942x&customer=&site=&make=&status=&managed=&page=9").await;
    assert_shows(&page, &[">1 device<", ">Black Q5942X<", ">Kyocera</option>", ">Oslo A/S</option>"]);
    let page = fleet.page("/sites/Berlin/devices?q=M605+HP").await;
    assert!(page.contains(">1 device<") && !page.contains("Kyocera"), "{page}");

    let file = fleet.page("/devices?silent=true&sort=model&format=csv").await;
    let lines: Vec<&str> = file.lines().collect();
    assert!(
        lines.len() == 3 && lines[1].contains("P3155") && lines[2].contains(",Zenith,false,EQ-77,true,"),
        "{file}"
    );

    // The list follows a new reading.
    fleet.berlin.send(vec![read("oki", 0, true, &printer("OKI", "C650", "Yellow 09006129"))]).await;
    assert_eq!([fleet.ids("q=09006129").await, fleet.ids("silent=true").await], ["oki", "kyo"]);
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn search_text_of_an_earlier_release_is_rebuilt_when_the_store_opens() {
    let fleet = TwoSites::new().await;
    let earlier = "UPDATE devices SET search = id; INSERT INTO search_backfill SELECT key, '' FROM sites";
    database::execute(fleet.dir.path(), earlier).await;
    assert_eq!(fleet.ids("q=Q5942X").await, "");

    let store = open(fleet.dir.path()).await;
    let query = DeviceQuery { text: Some("black".to_owned()), ..DeviceQuery::default() };
    assert_eq!(
        (store.count_devices(&query).await.unwrap(), fleet.ids("q=Q5942X").await.as_str()),
        (3, "4250")
    );
    store.close().await;
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn home_and_site_list_show_what_needs_attention() {
    let mut fleet = TwoSites::new().await;
    let node = |version: &str| ReportedNode { version: version.to_owned(), ..ReportedNode::default() };
    let report =
        SiteReport { nodes: vec![node("0.10.0"), node("0.1.0"), node("0.10.0")], ..SiteReport::default() };
    let status = StatusUpdate { report: Some(report), jobs: Some(JobSupport::default()) };
    fleet.berlin.link.send(EPOCH, from_site::What::Status(status)).await;
    let check_in = CheckIn { at_ms: now().0, members: 3, alive: 2, units: 1, ..CheckIn::default() };
    fleet.berlin.link.send(EPOCH, from_site::What::CheckIn(check_in)).await;
    // Once this batch is acknowledged, both messages are stored.
    fleet.berlin.send(vec![news("m605", "", Vec::new())]).await;

    let home = fleet.root.expect(200, "GET /api/v1/home", "").await;
    assert_eq!(
        home["sites"]["first"][0]["problems"],
        json!(["1 of 3 collectors offline", "1 of 3 printers silent"])
    );
    assert_eq!([&home["sites"]["count"], &home["silent"]["count"], &home["new"]["count"]], [2, 2, 1]);
    assert_eq!([ids(&home["silent"]["first"]), ids(&home["new"]["first"])], ["kyo oki", "m607"]);

    for path in ["/", "/sites", "/sites/Oslo%20A%2FS", "/customers/%C3%86r%C3%B8%20Ltd"] {
        let page = fleet.page(path).await;
        assert!(
            page.contains("1 of 2 printers silent") && !page.contains("good\">connected"),
            "{path}: {page}"
        );
    }

    let sites = fleet.page("/sites").await;
    assert_shows(&sites, &[">0.10.0: 1 site", ">0.3.0: 2 sites", "0.10.0<small>2 collectors<"]);
    for query in ["version=0.10.0", "q=0.10+zenith"] {
        let page = fleet.page(&format!("/sites?{query}")).await;
        assert!(page.contains("Berlin") && !page.contains("Oslo"), "{query}: {page}");
    }

    database::execute(fleet.dir.path(), UNMANAGE_OKI).await;
    fleet.oslo.send(vec![news("kyo", "", Vec::new())]).await;
    let home = fleet.root.expect(200, "GET /api/v1/home", "").await;
    assert_eq!([&home["sites"]["count"], &home["silent"]["count"]], [1, 0]);
    assert!(!fleet.page("/sites?show=problems").await.contains("Oslo"));
    assert_shows(&fleet.page("/").await, &["good\">connected"]);
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn device_page_explains_why_it_has_no_recent_reading() {
    let mut fleet = TwoSites::new().await;
    fleet.berlin.send(vec![news("4250", "unknown", Vec::new())]).await;

    for (path, why) in [
        ("Oslo%20A%2FS/devices/kyo", "It does not answer, while its site is reporting."),
        ("Berlin/devices/4250", "Its site does not read it at 10.1.0.7 any more"),
        ("Berlin/devices/oki", "names no fault"),
    ] {
        assert_shows(&fleet.page(&format!("/sites/{path}")).await, &["No reading since", why]);
    }
    assert!(!fleet.page("/sites/Berlin/devices/m605").await.contains("No reading since"));
    assert!(!fleet.page("/devices").await.contains("class=\"past\""));

    database::execute(
        fleet.dir.path(),
        "DELETE FROM links; UPDATE sites SET last_message_ms = 1695996680000",
    )
    .await;
    assert_shows(
        &fleet.page("/sites/Berlin/devices/m605").await,
        &["Its site has not connected since 29 Sep 2023, 14:11"],
    );
    assert_shows(&fleet.page("/devices").await, &["<tr class=\"past\">", ">site overdue<"]);
    fleet.admin.stop().await;
}

#[apply(test_on_both)]
async fn device_history_has_page_counts_supply_levels_and_events() {
    let mut fleet = TwoSites::new().await;
    // 100 pages a day, but 3 days ago it was not read. Its counters were reset, and its toner replaced, 10 days ago.
    let day = |days_ago: u64| {
        let count = if days_ago > 10 { 5_000 - days_ago } else { 11 - days_ago };
        let mut reading = printer("Canon", "iR C3226", "Cyan C-EXV54");
        reading.counters = Counters {
            total: Some(count * 100),
            mono: Some(count * 60),
            color: Some(count * 30),
            ..Counters::default()
        };

        let percent = u8::try_from(if days_ago > 10 { days_ago - 5 } else { 90 + days_ago }).unwrap();
        let supply = &mut reading.supplies[0];
        supply.level = Some(u64::from(percent) * 10);
        supply.percent = Some(percent);
        supply.state = SupplyState::Ok;

        if days_ago == 5 {
            reading.conditions.push(Condition::Jammed);
        }
        read("canon", days_ago, false, &reading)
    };
    fleet.berlin.send((0..=40).rev().filter(|days_ago| *days_ago != 3).map(day).collect()).await;
    refresh_supplies(&fleet.admin.store, now()).await.unwrap();

    let get = async |period: &str| {
        let line = format!("GET /api/v1/sites/Berlin/devices/sn-ir%20c3226/history?period={period}");
        fleet.root.expect(200, &line, "").await
    };
    let week = get("7d").await;
    let column = |rows: &Value, key: &str| -> Vec<Value> {
        rows.as_array().unwrap().iter().map(|row| row[key].clone()).collect()
    };
    assert_eq!(json!(column(&week["days"], "total")), json!([100, 100, 100, null, 200, 100, 100]));
    let today = &now().rfc3339()[..10];
    assert_eq!(
        week["days"][6],
        json!({"period": today, "total": 100, "mono": 60, "color": 30, "unclassified": 10})
    );
    assert_eq!(column(&week["events"], "what"), ["Cleared: jammed", "Reports jammed"]);

    let all = get("90d").await;
    let sum = |rows: &Value| column(rows, "total").iter().filter_map(Value::as_u64).sum::<u64>();
    assert_eq!(sum(&all["days"]), sum(&all["months"]));
    let usage = format!("GET /api/v1/usage?site=Berlin&from={}-01", &today[..7]);
    let usage = fleet.root.expect(200, &usage, "").await;
    let billed = usage.as_array().unwrap().iter().find(|line| line["id"] == "canon").unwrap();
    assert_eq!(column(&all["months"], "total").last(), Some(&billed["used"]["total"]));

    let kinds = column(&all["events"], "kind");
    assert!(
        ["counter-reset", "supply-replaced", "first-seen"].iter().all(|kind| kinds.contains(&json!(kind))),
        "{kinds:?}"
    );
    let replaced = Millis((now().0 / DAY_MS - 10) * DAY_MS + 1).rfc3339();
    assert_eq!(
        (column(&all["supplies"][0]["levels"], "percent").len(), &all["supplies"][0]["replaced"]),
        (40, &json!([replaced]))
    );

    let page = fleet.page("/sites/Berlin/devices/canon?tab=history&period=90d").await;
    assert_shows(&page, &["Pages a day", "Pages a month", ": 100, Mono 60, Colour 30, Unclassified 10<"]);
    assert_shows(
        &fleet.page("/sites/Berlin/devices/canon?tab=supplies&period=90d").await,
        &["class=\"mark\""],
    );
    fleet.root.expect(400, "GET /api/v1/sites/Berlin/devices/canon/history?period=ever", "").await;
    fleet.admin.stop().await;
}
