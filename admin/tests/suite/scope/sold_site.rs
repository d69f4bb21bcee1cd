//! The past of a sold site: hidden from the buyer's users and destinations, and shown to callers who also have the seller.
//!
//! Every text from before the sale contains `seller`, so a leak is found by a search in the response.

use prost::Message as _;
use quire_admin::store::accounts::AdminRole;
use quire_admin::supplies::refresh_supplies;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{OutboxEntry, ReadingRow};
use quire_proto::upstream::{JobSupport, ReportedDecision, SiteReport, StatusUpdate, from_site};
use serde_json::{Value, json};

use super::world::EPOCH;
use crate::site::http::ConsoleClient;
use crate::site::receivers::{WebhookReceiver, eventually};
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, database, entry, now, reading, received};

const DAY_MS: u64 = 86_400_000;

/// What users did up to the last millisecond of the seller's time, and a cartridge that outlasted it.
const PAST_SQL: &str = "
    UPDATE devices SET expired_at_ms = (SELECT until_ms FROM site_moves) WHERE id = 'seller-gone';
    INSERT INTO manual_devices (site, id, serial, folded, retired_at_ms)
        SELECT site, 'manual-1', 'seller-manual', 'seller-manual', until_ms FROM site_moves;
    INSERT INTO typed_meters (site, device, day, at_ms, total, restarted, typed_by, typed_at_ms)
        SELECT site, 'kept', '2023-11-15', until_ms - 1, 720002, 0, 'seller-typist', until_ms FROM site_moves;
    INSERT INTO contract_terms (site, device, from_ms, state, note)
        SELECT site, 'kept', until_ms, 1, 'seller-contract' FROM site_moves;
    INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms, cleared_at_ms)
        SELECT site, 'ended', 'jam', 'kept', 'kept', 'seller-jam', '', 0, 1, until_ms - 9, until_ms FROM site_moves;
    INSERT INTO alerts (site, id, name, device, subject, what, why, open, raises, raised_at_ms, cleared_at_ms,
                        acknowledged_at_ms, handled_by, notes)
        SELECT site, 'lasting', 'door', 'kept', 'kept', 'door open', '', 1, 1, until_ms - 9, 0, until_ms, 'seller-handler',
               '2023-11-15T00:00:00.000Z\tseller-author\tseller-note\n' FROM site_moves;
    INSERT INTO jobs (id, site, kind, argument, state, created_at_ms, closed_at_ms, device, detail)
        SELECT 'earlier', site, 'read', 'seller-argument', 'done', until_ms, until_ms, 'kept', 'seller-result' FROM site_moves;
    INSERT INTO bundles (id, site, octets, sha256, received_at_ms)
        SELECT 'seller-bundle', site, 1, s.code_sha256, until_ms FROM site_moves JOIN sites s ON s.key = site;
    INSERT INTO supply_orders (site, device, slot, read_at_ms, ordered_at_ms, ordered_by)
        SELECT site, 'kept', 1, until_ms, until_ms, 'seller-clerk' FROM site_moves;
    INSERT INTO cartridges (site, device, slot, replaced_at_ms, first_read_ms, complete, pages)
        SELECT site, 'kept', 1, until_ms, until_ms - 9, 1, 444001 FROM site_moves
        UNION ALL SELECT site, 'kept', 1, until_ms + 1, until_ms, 1, 444002 FROM site_moves";

/// For every destination, a message from before the sale and one from after it.
const MESSAGES_SQL: &str = "
    INSERT INTO deliveries (destination, event, kind, site, alert, at_ms, queued_at_ms, due_ms)
        SELECT d.id, 'before', 'cleared', m.site, 'ended', m.until_ms, m.entered_ms, 1 FROM destinations d, site_moves m
        UNION ALL
        SELECT d.id, 'after', 'open', m.site, 'lasting', m.until_ms + 1, m.entered_ms, 1 FROM destinations d, site_moves m";

/// Paths, each with a text from before the sale that its response contains.
const PAST: &[(&str, &str)] = &[
    ("/api/v1/readings", "710001"),
    ("/api/v1/readings?site=plant&device=kept", "720002"),
    ("/api/v1/readings?customer=Buyer&since=2023-11-01", "710001"),
    ("/api/v1/sites/plant/devices/kept/history", "seller-room"),
    ("/api/v1/sites/plant/devices/kept/history", "first-seen"),
    ("/api/v1/sites/plant/devices/kept/parts", "seller-face"),
    ("/api/v1/sites/plant/devices/kept", r#""used":"#),
    ("/sites/plant/devices/kept", "since first seen"),
    ("/api/v1/sites/plant/report", "seller-merger"),
    ("/api/v1/devices?all=true", "seller-gone"),
    ("/api/v1/devices?all=true&q=gone", "seller-gone"),
    ("/api/v1/equipment", "seller-gone"),
    ("/api/v1/equipment?customer=Buyer", "seller-manual"),
    ("/api/v1/billing/meters", "seller-typist"),
    ("/usage/meters?format=csv", "seller-typist"),
    ("/sites/plant/devices/kept/machine", "seller-contract"),
    ("/api/v1/alerts", "seller-jam"),
    ("/api/v1/alerts", "seller-handler"),
    ("/api/v1/alerts?customer=Buyer", "seller-author"),
    ("/api/v1/alerts?q=seller-note", "lasting"),
    ("/alerts?state=all", "seller-note"),
    ("/alerts?state=all&format=csv", "seller-jam"),
    ("/api/v1/jobs", "seller-argument"),
    ("/api/v1/jobs?customer=Buyer", "seller-result"),
    ("/jobs?format=csv", "seller-argument"),
    ("/sites/plant/devices/kept?tab=activity", "seller-argument"),
    ("/api/v1/bundles", "seller-bundle"),
    ("/api/v1/supplies?show=all", "seller-clerk"),
    ("/api/v1/supplies/cartridges", "444001"),
    ("/api/v1/supplies/cartridges?customer=Buyer", "444002"),
    ("/sites/plant/devices/kept?tab=supplies", "seller-clerk"),
    ("/api/v1/audit", "of Seller"),
];

/// Paths that do not exist for the buyer.
const GONE: &[&str] = &[
    "/api/v1/jobs/earlier",
    "/api/v1/bundles/seller-bundle",
    "/api/v1/sites/plant/devices/seller-gone",
    "/sites/plant/devices/seller-gone",
    "/sites/plant/devices/seller-gone/meters",
    "/sites/plant/devices/manual-1/meters",
];

/// Reports a decision and readings from before the sale, and one reading from after it.
async fn report_history(link: &mut MockSiteLink, sold: Millis) {
    let decide = |id: u64, at: Millis, by: &str| ReportedDecision {
        id,
        at: at.rfc3339(),
        by: by.to_owned(),
        ..ReportedDecision::default()
    };
    let decisions = vec![decide(2, Millis(sold.0 + 1), "buyer-merger"), decide(1, sold, "seller-merger")];
    let report = Some(SiteReport { decisions, ..SiteReport::default() });
    let jobs = Some(JobSupport { kinds: vec!["sweep".to_owned()], ..JobSupport::default() });
    link.send(EPOCH, from_site::What::Status(StatusUpdate { jobs, report })).await;

    let first_seen_ms = sold.0 - DAY_MS / 24;
    for (seq, device, owner, at_ms, total) in [
        (1, "seller-gone", "former", first_seen_ms, 5),
        (2, "kept", "seller", first_seen_ms, 710_001),
        (3, "kept", "seller", sold.0, 720_002),
        (4, "kept", "buyer", sold.0 + 1, 730_003),
    ] {
        let facts = Facts {
            serial: Some(device.to_owned()),
            location: Some(format!("{owner}-room")),
            ..Facts::default()
        };
        let counters = Counters { total: Some(total), ..Counters::default() };
        let reading = convert::encode(&Reading { facts: facts.into(), counters, ..reading(1) });

        let template = OutboxEntry::decode(&entry(seq)[..]).unwrap();
        let face = format!("{owner}-face");
        let row =
            template.row.map(|row| ReadingRow { device: device.to_owned(), face, at_ms, reading, ..row });
        let entries = vec![OutboxEntry { row, first_seen_ms, ..template }.encode_to_vec()];
        assert_eq!(received(link.batch(EPOCH, seq, entries).await), seq);
    }
}

async fn get(client: &ConsoleClient, path: &str) -> Value {
    client.expect(200, &format!("GET {path}"), "").await
}

#[apply(test_on_both)]
async fn buyer_of_a_site_sees_nothing_from_before_the_sale() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    for customer in ["Seller", "Buyer"] {
        admin.store.add_customer(customer, now()).await.unwrap();
    }
    let anonymous = ConsoleClient::new(&admin);
    let root = anonymous.with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let both = anonymous.with_token(&admin.add_token("both", AdminRole::Admin, &["Seller", "Buyer"]).await);
    admin.add_user("buyer@example.com", AdminRole::Admin, &["Buyer"]).await;
    let buyer = anonymous.log_in("buyer@example.com").await;

    let site = root.expect(201, "POST /api/v1/sites", r#"{"site": "plant", "customer": "Seller"}"#).await;
    let mut cluster = MockSiteCluster::new(7, 1);
    cluster.enroll(&admin, site["code"].as_str().unwrap()).await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;
    let sold = Millis(now().0 / DAY_MS * DAY_MS);
    report_history(&mut link, sold).await;
    refresh_supplies(&admin.store, now()).await.unwrap();

    let day = sold.rfc3339()[..10].to_owned();
    root.expect(200, "PATCH /api/v1/sites/plant", &json!({"customer": "Buyer", "from": day}).to_string())
        .await;
    database::execute(dir.path(), PAST_SQL).await;
    std::fs::create_dir_all(dir.path().join("bundles")).unwrap();
    std::fs::write(dir.path().join("bundles/seller-bundle.tar.zst"), "x").unwrap();

    for (path, past) in PAST {
        for (client, sees_past) in [(&root, true), (&both, true), (&buyer, false)] {
            let reply = client.send(&format!("GET {path}"), "").await;
            assert_eq!(
                (reply.status, reply.text.contains(*past)),
                (200, sees_past),
                "{path}, {past}: {reply:?}"
            );
            assert!(sees_past || !reply.text.to_lowercase().contains("seller"), "{path}: {reply:?}");
        }
    }

    for path in GONE {
        for (client, status) in [(&root, 200), (&both, 200), (&buyer, 404)] {
            client.expect(status, &format!("GET {path}"), "").await;
        }
    }

    for (client, first_seen) in [(&both, Millis(sold.0 - DAY_MS / 24)), (&buyer, sold)] {
        let devices = get(client, "/api/v1/devices?sort=first_seen").await;
        assert_eq!(devices[0]["first_seen"], first_seen.rfc3339());
    }

    assert_current_data_is_visible(&buyer).await;
    assert_buyer_can_act_on_open_items(&buyer, &root).await;
    assert_buyer_gets_only_later_messages(dir.path(), &buyer, &root).await;

    // While the sale's date is still ahead, the buyer's users already see their own jobs.
    database::execute(dir.path(), "UPDATE site_moves SET until_ms = until_ms + 864000000").await;
    buyer.expect(202, "POST /api/v1/jobs", r#"{"site": "plant", "kind": "sweep"}"#).await;
    assert_eq!(get(&buyer, "/api/v1/jobs").await.as_array().unwrap().len(), 1);
    assert_eq!(get(&buyer, "/api/v1/readings").await, json!([]));
    admin.stop().await;
}

async fn assert_current_data_is_visible(buyer: &ConsoleClient) {
    let device = get(buyer, "/api/v1/sites/plant/devices/kept").await;
    assert_eq!(json!([device["location"], device["counters"]["total"]]), json!(["buyer-room", 730_003]));
    for path in ["readings", "devices?all=true", "alerts", "supplies?show=ordered", "supplies/cartridges"] {
        let lines = get(buyer, &format!("/api/v1/{path}")).await;
        assert_eq!(lines.as_array().unwrap().len(), 1, "{path}: {lines}");
    }

    let history = get(buyer, "/api/v1/sites/plant/devices/kept/history").await;
    assert_eq!(history["supplies"][0]["levels"].as_array().unwrap().len(), 1, "{history}");
    let days = history["days"].as_array().unwrap();
    assert!(days.iter().all(|day| day["total"].as_u64().unwrap_or(0) == 0), "{history}");
    assert_eq!(
        get(buyer, "/api/v1/sites/plant/report").await["report"]["decisions"][0]["by"],
        "buyer-merger"
    );

    for path in [
        "/",
        "/sites/plant",
        "/devices",
        "/supplies",
        "/search?q=gone",
        "/sites/plant/devices/kept?tab=history",
    ] {
        let reply = buyer.send(&format!("GET {path}"), "").await;
        assert!(reply.status == 200 && !reply.text.to_lowercase().contains("seller"), "{path}: {reply:?}");
    }
}

async fn assert_buyer_can_act_on_open_items(buyer: &ConsoleClient, root: &ConsoleClient) {
    assert_eq!(get(buyer, "/api/v1/alerts").await[0]["work"], "todo");

    let acknowledge =
        |id: &str| json!({"ids": [id], "action": "acknowledge", "note": "Ours now"}).to_string();
    buyer.expect(404, "POST /api/v1/alerts/actions", &acknowledge("ended")).await;
    buyer.expect(200, "POST /api/v1/alerts/actions", &acknowledge("lasting")).await;
    for (client, notes) in [(buyer, 1), (root, 2)] {
        let alerts = get(client, "/api/v1/alerts?q=ours").await;
        assert_eq!(alerts[0]["handled_by"], "buyer@example.com", "{alerts}");
        assert_eq!(alerts[0]["notes"].as_array().unwrap().len(), notes, "{alerts}");
    }

    let order = r#"{"supplies": [{"site": "plant", "device": "kept", "index": 1}]}"#;
    let refusal = buyer.expect(409, "POST /api/v1/supplies/order", order).await;
    assert!(refusal["error"].as_str().unwrap().ends_with("was already ordered"), "{refusal}");
}

async fn assert_buyer_gets_only_later_messages(
    dir: &std::path::Path,
    buyer: &ConsoleClient,
    root: &ConsoleClient,
) {
    let of_buyer = WebhookReceiver::start().await;
    let of_both = WebhookReceiver::start().await;
    for destination in [
        of_buyer.destination("Tickets", r#""customers": ["Buyer"]"#),
        of_both.destination("Group", r#""customers": ["Buyer", "Seller"]"#),
    ] {
        root.expect(201, "POST /api/v1/destinations", &destination).await;
    }

    database::execute(dir, MESSAGES_SQL).await;
    eventually("an empty queue", async || {
        get(root, "/api/v1/deliveries?state=pending").await.as_array().unwrap().is_empty().then_some(())
    })
    .await;

    let sent = of_buyer.requests.all();
    assert_eq!((sent.len(), of_both.requests.all().len()), (1, 2));
    assert_eq!(sent[0].json()["alert"], "lasting");
    for (client, lines) in [(buyer, 1), (root, 4)] {
        let log = get(client, "/api/v1/deliveries").await;
        assert_eq!(log.as_array().unwrap().len(), lines, "{log}");
    }
}
