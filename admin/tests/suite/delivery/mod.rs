//! Mail, webhooks and exports, with a relay and a receiver on loopback. This file has what the tests share.

mod alerts;
mod exports;
mod feed;
mod limited_users;
mod meter_requests;
mod packing;
mod providers;
mod recipients;
mod settings;
mod severity;
mod statement_mails;
mod statements;

use prost::Message as _;
use quire_admin::store::accounts::AdminRole;
use quire_proto::convert;
use quire_proto::reading::{Counters, Facts, Reading};
use quire_proto::store::{AlertNews, OutboxEntry, ReadingRow};
use serde_json::Value;

use crate::site::http::ConsoleClient;
use crate::site::receivers::{MockRelay, RELAY_PASSWORD, WebhookReceiver, eventually};
use crate::site::{AdminFixture, MockSiteCluster, MockSiteLink, database, entry, now, reading, received};

const EPOCH: u64 = 5;
/// The serial number of the site's printer, which a spreadsheet would take for a number.
const SERIAL: &str = "00123E4";
const LOCATION: &str = "=Board room";

/// A Web Admin with the customers Acme and Other. Acme's site Berlin is connected, and has one printer.
pub(crate) struct DeliveryWorld {
    pub(crate) dir: tempfile::TempDir,
    pub(crate) admin: AdminFixture,
    pub(crate) root: ConsoleClient,
    pub(crate) hook: WebhookReceiver,
    relay: MockRelay,
    cluster: MockSiteCluster,
    link: MockSiteLink,
    seq: u64,
}

/// A past day in ISO 8601.
fn day(days_ago: u64) -> String {
    quire_proto::id::Millis(now().0 - days_ago * 86_400_000).rfc3339()[..10].to_owned()
}

impl DeliveryWorld {
    pub(crate) async fn new() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let admin = AdminFixture::start(dir.path()).await;
        let root =
            ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
        for customer in ["Acme", "Other"] {
            admin.store.add_customer(customer, now()).await.unwrap();
        }

        let site = root.expect(201, "POST /api/v1/sites", r#"{"site": "Berlin", "customer": "Acme"}"#).await;
        let mut cluster = MockSiteCluster::new(7, 1);
        cluster.enroll(&admin, site["code"].as_str().unwrap()).await;
        let (link, _) = cluster.welcomed(admin.listen, 1, EPOCH).await;

        let hook = WebhookReceiver::start().await;
        let relay = MockRelay::start();
        let mut world = DeliveryWorld { dir, admin, root, hook, relay, cluster, link, seq: 0 };
        world.read(1000).await;
        world
    }

    async fn report(&mut self, entry: OutboxEntry) {
        self.seq += 1;
        let entry = OutboxEntry { seq: self.seq, ..entry }.encode_to_vec();
        assert_eq!(received(self.link.batch(EPOCH, self.seq, vec![entry]).await), self.seq);
    }

    /// Reports a reading of the printer.
    async fn read(&mut self, total: u64) {
        self.read_with(total, Vec::new()).await;
    }

    async fn read_with(&mut self, total: u64, others: Vec<quire_proto::reading::AlternativeValue>) {
        let facts = Facts {
            model: Some("LaserJet; M605".to_owned()),
            serial: Some(SERIAL.to_owned()),
            location: Some(LOCATION.to_owned()),
            ..Facts::default()
        };
        let counters = Counters { total: Some(total), ..Counters::default() };
        let reading = convert::encode(&Reading { facts: facts.into(), counters, others, ..reading(1) });

        let template = OutboxEntry::decode(&entry(self.seq + 1)[..]).unwrap();
        let row =
            template.row.map(|row| ReadingRow { device: "d1".to_owned(), at_ms: now().0, reading, ..row });
        self.report(OutboxEntry { row, ..template }).await;
    }

    /// Opens an alert of the printer.
    pub(crate) async fn raise(&mut self, id: &str) -> AlertNews {
        let alert = AlertNews {
            id: id.to_owned(),
            rule: "low toner".to_owned(),
            device: "d1".to_owned(),
            subject: format!("d1/{id}"),
            what: format!("Black in {LOCATION}: 4 % left"),
            open: true,
            raises: 1,
            raised_at_ms: now().0,
            ..AlertNews::default()
        };
        self.report_alert(alert.clone()).await;
        alert
    }

    async fn report_alert(&mut self, alert: AlertNews) {
        self.report(OutboxEntry { alert: Some(alert), ..OutboxEntry::default() }).await;
    }

    async fn set_relay(&self) {
        self.root.expect(200, "PUT /api/v1/mail-relay", &self.relay.settings(RELAY_PASSWORD)).await;
    }

    pub(crate) async fn add(&self, destination: &str) -> Value {
        self.root.expect(201, "POST /api/v1/destinations", destination).await
    }

    /// A client with a role for one customer.
    async fn client(&self, role: AdminRole, customer: &str) -> ConsoleClient {
        ConsoleClient::new(&self.admin).with_token(&self.admin.add_token("scoped", role, &[customer]).await)
    }

    /// The delivery log, newest first, once it meets a condition.
    pub(crate) async fn log_when(&self, query: &str, is_reached: impl Fn(&[Value]) -> bool) -> Vec<Value> {
        let line = format!("GET /api/v1/deliveries?{query}");
        eventually(&line, async || {
            self.root.expect(200, &line, "").await.as_array().cloned().filter(|log| is_reached(log))
        })
        .await
    }

    /// Adds a manual device with a typed meter from some days ago, and returns its id.
    async fn add_machine(&self, site: &str, serial: &str, days_ago: u64, mono: u64, color: u64) -> String {
        let device = serde_json::json!({"site": site, "serial": serial}).to_string();
        let added = self.root.expect(201, "POST /api/v1/billing/devices", &device).await;

        let meter = serde_json::json!({"site": site, "device": serial, "date": day(days_ago), "mono": mono, "color": color});
        self.root.expect(201, "POST /api/v1/billing/meters", &meter.to_string()).await;
        added["device"].as_str().unwrap().to_owned()
    }

    /// Gives Acme an account number, an address and contacts.
    async fn set_details(&self) {
        let details = r#"{"account_number": "K-100", "address": "1 Main Street\nBerlin",
            "contacts": [{"name": "Gate", "phone": "555"}, {"name": "Ida", "email": "ida@example.com"}]}"#;
        self.admin.store.set_customer_details("Acme", serde_json::from_str(details).unwrap()).await.unwrap();
    }

    /// Makes all pending deliveries due now, as if their delays had passed.
    async fn skip_waiting(&self) {
        let statements = "UPDATE deliveries SET due_ms = queued_at_ms WHERE state = 'pending';
                          UPDATE destinations SET not_before_ms = 0";
        database::execute(self.dir.path(), statements).await;
    }
}
