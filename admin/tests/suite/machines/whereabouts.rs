//! Tests of what the pages say of a printer that has left its address.

use prost::Message as _;
use quire_proto::convert;
use quire_proto::reading::{Facts, Reading};
use quire_proto::store::{AlertNews, DeviceNews, OutboxEntry};
use serde_json::json;

use super::prices::client;
use crate::site::http::ConsoleClient;
use crate::suite::bills::{BillingFixture, at};

async fn page(client: &ConsoleClient, path: &str) -> String {
    client.send(&format!("GET {path}"), "").await.text
}

impl BillingFixture {
    /// The site opens `printer silent` for `d`.
    async fn report_silence(&mut self, day: &str) {
        let alert = AlertNews {
            id: "silent-d".to_owned(),
            rule: "printer silent".to_owned(),
            device: "d".to_owned(),
            subject: "d".to_owned(),
            open: true,
            raises: 1,
            raised_at_ms: at(day).0,
            ..AlertNews::default()
        };
        self.store_entry(day, OutboxEntry { alert: Some(alert), ..OutboxEntry::default() }).await;
    }
}

#[apply(test_on_both)]
async fn machine_at_another_site_is_not_silent_and_says_where_it_is() {
    for (customer, place) in [("Default", "Now at annex"), ("Bolt", "Now at another site")] {
        let mut world = BillingFixture::with_machine().await;
        let mut annex = world.enrol("annex", customer, "2023-12-06").await;
        world.read_at(&mut annex, &[("2023-12-12", 1_100), ("2023-12-13", 1_120)]).await;
        assert_eq!(world.open_findings("2023-12-14").await, "");
        let admin = world.serve().await;
        let clerk = client(&admin, &["Default"]).await;
        let hook = crate::site::receivers::WebhookReceiver::start().await;
        let root = client(&admin, &[]).await;
        root.expect(201, "POST /api/v1/destinations", &hook.destination("Desk", r#""all_customers": true"#))
            .await;
        world.report_silence("2023-12-14").await;

        let device = clerk.expect(200, "GET /api/v1/devices?site=acme", "").await;
        assert_eq!(json!([device[0]["silent"], device[0]["whereabouts"]]), json!([false, place]));
        assert_eq!(clerk.expect(200, "GET /api/v1/devices?site=acme&silent=true", "").await, json!([]));
        assert_eq!(world.store.site("acme", at("2024-01-05")).await.unwrap().silent, 0);
        assert_eq!(root.expect(200, "GET /api/v1/deliveries", "").await, json!([]));
        for path in ["/", "/alerts", "/devices", "/sites/acme/devices/d"] {
            let page = page(&clerk, path).await;
            assert!(page.contains(place) && !page.contains("Check the device"), "{path}: {page}");
        }
        admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn printer_whose_address_a_known_one_took_names_that_one() {
    let mut world = BillingFixture::with_machine().await;
    world.read_total("2023-12-06", "k", 500).await;

    let mut entry = OutboxEntry::decode(&crate::site::entry(world.next_seq)[..]).unwrap();
    let row = entry.row.as_mut().unwrap();
    let facts = Facts { serial: Some("K".to_owned()), ..Facts::default() };
    row.reading = convert::encode(&Reading { facts: facts.into(), ..Reading::default() });
    row.device = "k".to_owned();
    row.face = "face of k".to_owned();
    row.address = "127.2.0.100".to_owned();
    row.at_ms = at("2023-12-12").0;
    world.store_entry("2023-12-12", entry).await;

    let faces = vec!["face of d".to_owned()];
    let news =
        DeviceNews { device: "d".to_owned(), faces, status: "unknown".to_owned(), ..DeviceNews::default() };
    world.store_entry("2023-12-12", OutboxEntry { news: Some(news), ..OutboxEntry::default() }).await;

    let admin = world.serve().await;
    let clerk = client(&admin, &["Default"]).await;
    for path in
        ["/", "/usage/checks", "/devices?silent=true", "/sites/acme/devices/d", "/api/v1/billing/checks"]
    {
        let page = page(&clerk, path).await;
        assert!(page.contains("K has taken its address 127.2.0.100"), "{path}: {page}");
        assert!(!page.contains("networks, and sweep"), "{path}: {page}");
    }
    admin.stop().await;
}
