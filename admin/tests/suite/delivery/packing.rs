//! Packing lists, the part numbers of models, and the alert of an ordered supply.

use prost::Message as _;
use quire_admin::store::accounts::AdminRole;
use quire_admin::supplies::refresh_supplies;
use quire_proto::convert;
use quire_proto::store::{AlertNews, OutboxEntry, ReadingRow};
use serde_json::{Value, json};

use super::DeliveryWorld;
use crate::site::http::ConsoleClient;
use crate::site::{MockSiteCluster, entry, now, reading, received};

fn toners(devices: &[&str]) -> Value {
    devices.iter().map(|device| json!({"site": "Berlin", "device": device, "index": 1})).collect()
}

#[apply(test_on_both)]
async fn packing_list_counts_parts_by_the_part_numbers_of_their_model() {
    let mut world = DeliveryWorld::new().await;
    for seq in [2, 3] {
        let template = OutboxEntry::decode(&entry(seq)[..]).unwrap();
        let row = template.row.map(|row| ReadingRow {
            device: format!("d{seq}"),
            at_ms: now().0,
            reading: convert::encode(&reading(seq)),
            ..row
        });
        world.report(OutboxEntry { row, ..template }).await;
    }
    refresh_supplies(&world.admin.store, now()).await.unwrap();
    world.set_details().await;
    world.set_relay().await;

    let root = &world.root;
    let part = |model: &str, number: &str| {
        json!({"model": model, "index": 1, "kind": "toner", "color": "black", "part_number": number})
            .to_string()
    };
    root.expect(404, "PUT /api/v1/supplies/parts", &part("HP M605", "CF281X")).await;
    root.expect(204, "PUT /api/v1/supplies/parts", &part("HP LaserJet M605", "CF281X")).await;
    let listed = &root.expect(200, "GET /api/v1/supplies/parts", "").await[0];
    assert_eq!((&listed["devices"], &listed["part_number"]), (&json!(2), &json!("CF281X")));
    assert_eq!(root.expect(200, "GET /api/v1/supplies?q=cf281", "").await.as_array().unwrap().len(), 2);
    assert_eq!(root.expect(200, "GET /api/v1/supplies?sort=part", "").await[2]["device"], "d1");

    let chosen = json!({"supplies": toners(&["d1", "d2", "d3", "d3"]), "mail_to": "store@example.com"});
    let list = root.expect(200, "POST /api/v1/supplies/packing-list", &chosen.to_string()).await;
    let items: Value = list[0]["items"]
        .as_array()
        .unwrap()
        .iter()
        .map(|item| json!([item["part_number"], item["quantity"]]))
        .collect();
    assert_eq!((list.as_array().unwrap().len(), items), (1, json!([[null, 1], ["CF281X", 2]])));
    let mail = world.relay.mails()[0].text();
    assert!(
        ["1 Main Street", "Contact: Gate, 555", "Sum by part", "2 x CF281X"]
            .iter()
            .all(|text| mail.contains(text)),
        "{mail}"
    );

    world
        .admin
        .store
        .set_site_details("Berlin", serde_json::from_str(r#"{"address": "=Dock 4"}"#).unwrap(), now())
        .await
        .unwrap();
    root.expect(204, "PUT /api/v1/supplies/parts", &part("HP LaserJet M605", "")).await;
    let file =
        root.send("POST /supplies/packing-list", "do=csv&supply=Berlin/d2/1&supply=Berlin/d3/1").await.text;
    assert!(file.contains("Acme,K-100,Berlin,'=Dock 4,\"Gate, 555\",,Black Cartridge,2,"), "{file}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn alert_of_an_ordered_toner_is_marked_as_ordered() {
    let mut world = DeliveryWorld::new().await;
    refresh_supplies(&world.admin.store, now()).await.unwrap();
    world.add(&world.hook.destination("Desk", r#""all_customers": true"#)).await;
    let toner = json!({"supplies": toners(&["d1"])}).to_string();
    world.root.expect(200, "POST /api/v1/supplies/order", &toner).await;

    world.raise("supply/1").await;
    assert!(world.hook.requests.wait_for(1).await[0].json()["ordered_at"].is_string());
    world.raise("supply/11").await;
    let marked =
        async || world.root.send("GET /alerts?state=open", "").await.text.matches(">Ordered<").count();
    assert_eq!(marked().await, 1);

    world.root.expect(200, "POST /api/v1/supplies/undo-order", &toner).await;
    assert_eq!(marked().await, 0);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn part_sums_add_up_the_shipments_of_all_customers() {
    let world = DeliveryWorld::new().await;
    let mut links = Vec::new();
    for (number, site, customer) in [(8, "Rome", "Acme"), (9, "Oslo", "Other")] {
        let new = json!({"site": site, "customer": customer}).to_string();
        let added = world.root.expect(201, "POST /api/v1/sites", &new).await;
        let mut cluster = MockSiteCluster::new(number, 1);
        cluster.enroll(&world.admin, added["code"].as_str().unwrap()).await;
        let (mut link, _) = cluster.welcomed(world.admin.listen, 1, super::EPOCH).await;

        let template = OutboxEntry::decode(&entry(1)[..]).unwrap();
        let row = template.row.map(|row| ReadingRow {
            device: "d2".to_owned(),
            at_ms: now().0,
            reading: convert::encode(&reading(u64::from(number))),
            ..row
        });
        let batch = vec![OutboxEntry { row, ..template }.encode_to_vec()];
        assert_eq!(received(link.batch(super::EPOCH, 1, batch).await), 1);
        links.push(link);
    }
    refresh_supplies(&world.admin.store, now()).await.unwrap();

    let chosen = [("Berlin", "d1"), ("Rome", "d2"), ("Oslo", "d2")];
    let supplies = chosen.map(|(site, device)| json!({"site": site, "device": device, "index": 1}));
    let body = json!({"supplies": supplies}).to_string();
    let sums = world.root.expect(200, "POST /api/v1/supplies/part-sums", &body).await;
    assert_eq!(sums.as_array().unwrap().len(), 2, "{sums}");
    assert_eq!(sums[0], json!({"name": "Black Cartridge", "model": "HP LaserJet M605", "quantity": 2}));

    let form = "do=sums&supply=Rome/d2/1&supply=Oslo/d2/1";
    let file = world.root.send("POST /supplies/packing-list", form).await.text;
    assert!(file.contains(",Black Cartridge,HP LaserJet M605,2"), "{file}");
    world.admin.stop().await;
}

/// The ids of the alerts to do, in order. The list, its tab and Home must agree on their number.
async fn ids_to_do(client: &ConsoleClient) -> Vec<String> {
    let alerts = client.expect(200, "GET /api/v1/alerts?state=todo", "").await;
    let ids = Vec::from_iter(
        alerts.as_array().unwrap().iter().map(|alert| alert["id"].as_str().unwrap().to_owned()),
    );

    assert_eq!(client.expect(200, "GET /api/v1/home", "").await["alerts"]["count"], ids.len());
    let page = client.send("GET /alerts", "").await.text;
    assert!(page.contains(&format!(">To do ({})<", ids.len())), "{page}");
    ids
}

#[apply(test_on_both)]
async fn to_do_begins_with_stopped_machines_and_loses_ordered_toner_until_its_machine_stops() {
    let mut world = DeliveryWorld::new().await;
    refresh_supplies(&world.admin.store, now()).await.unwrap();
    let low = world.raise("supply/1").await;
    let other = |id: &str, rule: &str, raised_at_ms: u64| AlertNews {
        id: id.to_owned(),
        rule: rule.to_owned(),
        subject: "d1".to_owned(),
        raised_at_ms,
        ..low.clone()
    };
    world.report_alert(other("service", "service needed", now().0 - 60_000)).await;
    world.report_alert(other("silent", "printer silent", now().0)).await;

    let limited = world.client(AdminRole::Operator, "Acme").await;
    assert_eq!(ids_to_do(&world.root).await, ["service", "silent", "supply/1"]);

    let home = limited.send("GET /", "").await.text;
    assert!(
        home.find(">Stopped machines</h2>").unwrap() < home.find(">Alerts to do</h2>").unwrap(),
        "{home}"
    );
    assert_eq!(home.matches(">Service needed").count(), 1, "{home}");
    assert!(world.root.send("GET /alerts?stopped=true", "").await.text.contains(">To do (1)<"));

    let toner = json!({"supplies": toners(&["d1"])}).to_string();
    world.root.expect(200, "POST /api/v1/supplies/order", &toner).await;
    for client in [&world.root, &limited] {
        assert_eq!(ids_to_do(client).await, ["service", "silent"]);
        assert_eq!(client.expect(200, "GET /api/v1/alerts?state=ordered", "").await[0]["work"], "ordered");
    }

    let empty = AlertNews { subject: low.subject.clone(), ..other("empty", "toner empty", now().0 + 1_000) };
    world.report_alert(empty).await;
    assert_eq!(ids_to_do(&limited).await, ["empty", "service", "silent"]);

    world.root.expect(200, "POST /api/v1/supplies/undo-order", &toner).await;
    assert_eq!(ids_to_do(&world.root).await, ["empty", "service", "silent", "supply/1"]);
    world.admin.stop().await;
}
