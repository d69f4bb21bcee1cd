//! Tests of supplies from readings to lists: forecasts, filters, orders, cartridges, merges and large fleets.

use prost::Message as _;
use quire_admin::list::ListPage;
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::store::accounts::AdminRole;
use quire_admin::store::{AdminStore, ListScope};
use quire_admin::supplies::{SupplyQuery, refresh_supplies, supplies_due};
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading, Supply, SupplyKind, SupplyState};
use quire_proto::store::{DeviceNews, OutboxEntry, ReadingRow};
use serde_json::{Value, json};

use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, database, now, open};

const DAY_MS: u64 = 86_400_000;

/// A site whose printers have a black toner and a drum.
struct PrinterFeed {
    stream: SiteStream,
    /// The time of a reading from 0 days ago.
    today: u64,
    entries: Vec<OutboxEntry>,
    sent: u64,
}

impl PrinterFeed {
    async fn new(store: &AdminStore, name: &str, cluster: u8) -> PrinterFeed {
        let site = EnrolledSite::new(store, name, &[cluster; 16], now()).await.unwrap();
        let (stream, _) = site.open((1, 1), 1, now()).await.unwrap();
        PrinterFeed { stream, today: now().0 - 60_000, entries: Vec::new(), sent: 0 }
    }

    /// Adds one reading a day with these toner levels, beginning `days_ago`. The printer prints 100 pages a day.
    fn read(&mut self, device: &str, days_ago: u64, levels: impl IntoIterator<Item = u8>) {
        let supply = |index, name: &str, kind, percent: u8| Supply {
            index,
            name: name.into(),
            kind,
            color: (index == 1).then(|| "black".into()),
            level: None,
            max: None,
            unit: None,
            percent: Some(percent),
            state: if percent <= 10 { SupplyState::Low } else { SupplyState::Ok },
        };

        for (age, level) in (0..=days_ago).rev().zip(levels) {
            let facts = Facts {
                model: Some("LaserJet M605".to_owned()),
                serial: Some(format!("SN-{device}")),
                location: Some(format!("=Büro {device}")),
                ..Facts::default()
            };
            let reading = Reading {
                facts: facts.into(),
                counters: Counters { total: Some(50_000 - 100 * age), ..Counters::default() },
                supplies: vec![
                    supply(1, "Black Cartridge HP CF281A", SupplyKind::Toner, level),
                    supply(2, "Imaging Unit", SupplyKind::Drum, 80),
                ],
                ..Reading::default()
            };

            let row = ReadingRow {
                id: format!("{device}-{age}"),
                device: device.to_owned(),
                face: device.to_owned(),
                at_ms: self.today - age * DAY_MS,
                reading: convert::encode(&reading),
                ..ReadingRow::default()
            };
            self.entries.push(OutboxEntry { row: Some(row), ..OutboxEntry::default() });
        }
    }

    async fn send(&mut self, store: &AdminStore) {
        let numbered = (self.sent + 1..).zip(self.entries.drain(..));
        let batch: Vec<_> =
            numbered.map(|(seq, entry)| OutboxEntry { seq, ..entry }.encode_to_vec().into()).collect();
        self.sent = self.stream.store_batch(self.sent + 1, &batch, now()).await.unwrap();
        refresh_supplies(store, now()).await.unwrap();
    }
}

/// A server with one site, and an operator's client.
struct SupplyWorld {
    dir: tempfile::TempDir,
    admin: AdminFixture,
    client: ConsoleClient,
    feed: PrinterFeed,
}

async fn start() -> SupplyWorld {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let client =
        ConsoleClient::new(&admin).with_token(&admin.add_token("ann", AdminRole::Operator, &[]).await);
    let feed = PrinterFeed::new(&admin.store, "Nielsen A/S", 1).await;
    SupplyWorld { dir, admin, client, feed }
}

/// The listed supplies as `DEVICE.INDEX`, with spaces between them.
async fn listed(client: &ConsoleClient, query: &str) -> String {
    let lines = client.expect(200, &format!("GET /api/v1/supplies{query}"), "").await;
    let name = |line: &Value| format!("{}.{}", line["device"].as_str().unwrap(), line["index"]);
    lines.as_array().unwrap().iter().map(name).collect::<Vec<_>>().join(" ")
}

fn toners(devices: &[&str]) -> String {
    let named: Vec<Value> =
        devices.iter().map(|id| json!({"site": "Nielsen A/S", "device": id, "index": 1})).collect();
    json!({"supplies": named}).to_string()
}

#[apply(test_on_both)]
async fn supply_list_is_ordered_by_urgency_and_can_be_filtered() {
    let SupplyWorld { dir, admin, client, mut feed } = start().await;
    feed.read("slow", 14, (0..15).map(|day| 54 - day));
    feed.read("fast", 14, (0..15).map(|day| 75 - 4 * day));
    feed.read("new", 0, [4]);
    feed.read("spare", 0, [2]);
    feed.send(&admin.store).await;
    database::execute(
        dir.path(),
        "INSERT INTO equipment (site, device, managed, search) VALUES (1, 'spare', 0, '')",
    )
    .await;

    let lines = client.expect(200, "GET /api/v1/supplies", "").await;
    assert!(lines[0].get("days_left").is_none() && lines[0].get("empty_at").is_none(), "{lines}");
    let fast = &lines[1];
    let shown = ["customer", "site", "part_number", "location", "percent", "days_left"].map(|key| &fast[key]);
    assert_eq!(json!(shown), json!(["Default", "Nielsen A/S", "CF281A", "=Büro fast", 19, 5]));
    let dates = ["empty_earliest", "empty_at", "empty_latest"].map(|key| fast[key].as_str().unwrap());
    assert!(dates[0] < dates[1] && dates[1] < dates[2], "{dates:?}");

    for (query, expected) in [
        ("", "new.1 fast.1 slow.1 fast.2 new.2 slow.2"),
        ("?show=due", "new.1 fast.1"),
        ("?within=14d", "fast.1"),
        ("?within=60d&site=nielsen%20a/s&customer=default", "fast.1 slow.1"),
        ("?managed=no", "spare.1 spare.2"),
        ("?kind=drum&sort=location&desc=true", "slow.2 new.2 fast.2"),
        ("?sort=level&desc=true&limit=2&after=2", "slow.2 slow.1"),
        ("?sort=customer&limit=1", "new.1"),
        ("?q=cf281a+NIELSEN", "new.1 fast.1 slow.1"),
        ("?q=m605+B%C3%9CRO+slow", "slow.1 slow.2"),
        ("?q=toner+low", "new.1"),
        ("?q=%25", ""),
        ("?q=%00&device=%00", ""),
    ] {
        assert_eq!(listed(&client, query).await, expected, "{query}");
    }

    for query in ["within=soon", "kind=paper", "show=x", "early=true", "format=csv", "after=-1", "x=1"] {
        client.expect(400, &format!("GET /api/v1/supplies?{query}"), "").await;
    }

    let page = client.send("GET /api/v1/supplies?kind=toner&limit=2", "").await;
    assert_eq!(page.headers["link"], "<?kind=toner&limit=2&after=2>; rel=\"next\"");
    let file = client.send("GET /supplies?show=due&format=csv", "").await.text;
    assert!(
        file.lines().count() == 3 && file.contains(",'=Büro fast,1,Black Cartridge HP CF281A,CF281A,"),
        "{file}"
    );

    let due = supplies_due(&admin.store, now()).await.unwrap();
    assert_eq!((due.count, due.first[1].outlook().as_str()), (2, "5 days left"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn supply_order_lasts_until_the_cartridge_is_replaced() {
    let SupplyWorld { dir: _dir, admin, client, mut feed } = start().await;
    feed.read("a", 20, [9, 8]);
    feed.read("b", 20, [7]);
    feed.send(&admin.store).await;

    client.expect(200, "POST /api/v1/supplies/order", &toners(&["sn-A"])).await;
    let refused = client.expect(409, "POST /api/v1/supplies/order", &toners(&["b", "a"])).await;
    assert!(
        refused["error"].as_str().unwrap().contains("SN-a was already ordered by token ann"),
        "{refused}"
    );
    client.expect(409, "POST /api/v1/supplies/undo-order", &toners(&["b"])).await;
    client.expect(404, "POST /api/v1/supplies/order", &toners(&["b", "c"])).await;
    client.expect(400, "POST /api/v1/supplies/order", &toners(&[])).await;
    assert_eq!(listed(&client, "?show=due").await, "b.1", "a refused request changes nothing");

    for (days_ago, levels, ordered) in [
        (18, &[100][..], "a.1"),
        (17, &[7, 6], "a.1"),
        (15, &[100, 100], ""),
        // The level falls back, so the cartridge was not replaced after all.
        (13, &[5, 5], "a.1"),
        (11, &[100, 90], ""),
    ] {
        feed.read("a", days_ago, levels.iter().copied());
        feed.send(&admin.store).await;
        assert_eq!(listed(&client, "?show=ordered").await, ordered, "{levels:?}");
        assert_eq!(listed(&client, "?show=due").await, "b.1", "{levels:?}");
    }

    client.expect(200, "POST /api/v1/supplies/order", &toners(&["a", "b"])).await;
    client.expect(200, "POST /api/v1/supplies/undo-order", &toners(&["b"])).await;
    assert_eq!(listed(&client, "?show=ordered").await, "a.1");
    assert_eq!(admin.store.audit_log("supply.", None, 10).await.unwrap().len(), 4);

    feed.read("a", 9, [80, 70, 60, 50, 100, 99]);
    feed.send(&admin.store).await;
    let cartridges = client.expect(200, "GET /api/v1/supplies/cartridges", "").await;
    let figures = |line: &Value| json!(["pages", "complete", "percent_left", "early"].map(|key| &line[key]));
    let figures: Vec<Value> = cartridges.as_array().unwrap().iter().map(figures).collect();
    assert_eq!(figures, [json!([600, true, 50, true]), json!([900, false, 5, false])]);
    assert_eq!(listed(&client, "/cartridges?early=true&within=7d&sort=pages").await, "a.1");
    assert_eq!(listed(&client, "/cartridges?within=2d").await, "");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn supply_orders_and_history_survive_a_device_merge_and_a_site_re_enrolment() {
    let SupplyWorld { dir: _dir, admin, client, mut feed } = start().await;
    feed.read("old", 9, [59, 56, 53, 50, 47]);
    feed.read("new", 4, [44, 41, 38, 35, 32]);
    feed.send(&admin.store).await;

    client.expect(200, "POST /api/v1/supplies/order", &toners(&["old"])).await;
    assert_eq!(listed(&client, "?show=all&within=30d").await, "", "five days are too few");

    let news =
        DeviceNews { device: "new".into(), faces: vec!["old".into(), "new".into()], ..DeviceNews::default() };
    feed.entries.push(OutboxEntry { news: Some(news), ..OutboxEntry::default() });
    feed.send(&admin.store).await;
    assert_eq!(listed(&client, "?show=all").await, "new.1 new.2");
    assert_eq!(listed(&client, "?show=ordered&within=14d").await, "new.1");

    let root = ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    root.expect(200, "POST /api/v1/sites/Nielsen%20A%2FS/revoke", "").await;
    assert_eq!(listed(&client, "?show=all").await, "");
    PrinterFeed::new(&admin.store, "Nielsen", 1).await.send(&admin.store).await;
    assert_eq!(listed(&client, "?show=ordered&within=14d&site=Nielsen").await, "new.1");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn supply_forecast_from_out_of_order_readings_equals_a_fresh_computation() {
    let dir = tempfile::tempdir().unwrap();
    let store = open(dir.path()).await;
    let mut feed = PrinterFeed::new(&store, "Nielsen A/S", 1).await;
    feed.read("a", 9, [36]);
    feed.read("a", 1, [12, 9]);
    feed.send(&store).await;
    let at = Millis(feed.today);
    assert_eq!(supplies_due(&store, at).await.unwrap().first[0].days_left, None);

    feed.read("a", 8, [33, 30, 27, 24, 21, 18, 15]);
    feed.send(&store).await;
    let incremental = json!(supplies_due(&store, at).await.unwrap());
    assert_eq!(incremental["first"][0]["days_left"], 3);

    database::execute(
        dir.path(),
        "DELETE FROM supply_progress; DELETE FROM supply_histories; DELETE FROM supplies",
    )
    .await;
    assert_eq!(supplies_due(&store, at).await.unwrap().count, 0);
    // Two refreshes at once, as by a server and a command.
    let (one, other) = tokio::join!(refresh_supplies(&store, at), refresh_supplies(&store, at));
    one.and(other).unwrap();
    assert_eq!(json!(supplies_due(&store, at).await.unwrap()), incremental);
    store.close().await;
}

#[apply(test_on_both)]
async fn supplies_of_a_large_fleet_are_paged_and_counted_up_to_a_limit() {
    let SupplyWorld { dir, admin, client, mut feed } = start().await;
    feed.read("a", 3, [5, 100, 100, 4]);
    feed.send(&admin.store).await;

    database::execute(
        dir.path(),
        "WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 2100)
         INSERT INTO device_list (site, id, expired_at_ms, managed, heard_ms, first_seen_ms, metered_at_ms, title, search)
         SELECT 1, 'x' || n, 0, 1, 0, 0, n, '', 'copier' FROM numbers;
         INSERT INTO supplies (site, device, slot, urgency, replaced_at_ms, read_at_ms, fills, state, kind, name, search)
         SELECT 1, id, 1, metered_at_ms, 0, 0, 0, 'low', 'toner', 'Toner', '' FROM device_list WHERE id <> 'a';
         INSERT INTO cartridges (site, device, slot, replaced_at_ms, first_read_ms, complete)
         SELECT site, device, slot, urgency, 0, 0 FROM supplies WHERE device <> 'a'",
    )
    .await;

    assert_eq!(listed(&client, "?after=2098&limit=3").await, "x2099.1 x2100.1 a.1");
    assert_eq!(listed(&client, "/cartridges?limit=2").await, "x2100.1 x2099.1");

    let page = client.send("GET /supplies?page=1", "").await.text;
    for text in
        ["2\u{202f}102 supplies", "\"/supplies?page=0\" rel=\"prev\"", "\"/supplies?page=2\" rel=\"next\""]
    {
        assert!(page.contains(text), "{text} is not in {page}");
    }
    assert!(client.send("GET /supplies?q=copier", "").await.text.contains("More than 1\u{202f}000 supplies"));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn search_with_many_matches_that_are_not_urgent_lists_them_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let mut feed = PrinterFeed::new(&admin.store, "acme", 1).await;
    for n in 0..1_010 {
        feed.read(&format!("p{n:04}"), 0, [5]);
    }
    feed.send(&admin.store).await;

    let query = SupplyQuery {
        text: "imaging laserjet".to_owned(),
        ..SupplyQuery::new(ListPage { limit: 2, offset: 1 })
    };
    let (lines, count) =
        quire_admin::supplies::supplies(&ListScope::new(&admin.store, None), &query, now()).await.unwrap();

    let found = Vec::from_iter(lines.iter().map(|line| format!("{} {}", line.place.device, line.place.name)));
    assert_eq!(found, ["p0001 Imaging Unit", "p0002 Imaging Unit"]);
    assert_eq!((count.count, count.capped), (1_000, true));
    admin.stop().await;
}
