//! Packing lists, the part numbers of models, and the alert of an ordered supply.

use prost::Message as _;
use quire_admin::supplies::refresh_supplies;
use quire_proto::convert;
use quire_proto::store::{OutboxEntry, ReadingRow};
use serde_json::{Value, json};

use super::DeliveryWorld;
use crate::site::{entry, now, reading};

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
        ["1 Main Street", "Contact: Gate, 555", "2 x CF281X"].iter().all(|text| mail.contains(text)),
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
    let marked = async || world.root.send("GET /alerts", "").await.text.matches(">Ordered<").count();
    assert_eq!(marked().await, 1);

    world.root.expect(200, "POST /api/v1/supplies/undo-order", &toner).await;
    assert_eq!(marked().await, 0);
    world.admin.stop().await;
}
