//! Final statements that a user sends to the contacts of customers.

use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;
use serde_json::{Value, json};

use super::{DeliveryWorld, SERIAL};
use crate::site::receivers::{attachment, eventually};
use crate::site::{database, now};

const SEND: &str = "POST /api/v1/billing/statement-mails";

fn month() -> String {
    now().rfc3339()[..7].to_owned()
}

fn request(customer: Option<&str>, again: bool) -> String {
    json!({"month": month(), "customer": customer, "again": again}).to_string()
}

impl DeliveryWorld {
    /// Acme has printed 250 pages, and Other has a machine whose meters are typed in.
    async fn with_two_bills() -> Self {
        let mut world = DeliveryWorld::new().await;
        world.read(1250).await;
        world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Rome", "customer": "Other"}"#).await;
        world.add_machine("Rome", "CELLAR-01", 0, 600, 43).await;
        database::execute(world.dir.path(), "UPDATE console SET company = 'Copy <Corner>'").await;
        world
    }

    async fn finalize(&self) {
        for _ in 0..4 {
            finalize_month(&self.admin.store, Millis(now().0 + 45 * 86_400_000)).await.unwrap();
        }
    }

    async fn set_contact(&self, customer: &str, email: &str) {
        let details = json!({"contacts": [{"email": email}]}).to_string();
        let details = serde_json::from_str(&details).unwrap();
        self.admin.store.set_customer_details(customer, details).await.unwrap();
    }

    /// A customer's line, once it has this state.
    async fn statement_when(&self, customer: &str, state: &str) -> Value {
        let line = format!("GET /api/v1/billing/statement-mails?month={}&customer={customer}", month());
        eventually(state, async || {
            Some(self.root.expect(200, &line, "").await[0].clone()).filter(|found| found["state"] == state)
        })
        .await
    }

    async fn bill_state(&self, customer: &str) -> Value {
        let line = format!("GET /api/v1/billing/month-end?month={}&customer={customer}", month());
        self.root.expect(200, &line, "").await[0]["bill"].clone()
    }
}

#[apply(test_on_both)]
async fn final_statement_reaches_each_contact_once_with_only_that_customers_machines() {
    let world = DeliveryWorld::with_two_bills().await;
    let root = &world.root;
    world.set_details().await;
    world.set_relay().await;
    let early = root.expect(409, SEND, &request(Some("Acme"), false)).await;
    assert!(early.to_string().contains("only a final statement"), "{early}");

    world.finalize().await;
    root.expect(409, SEND, &request(Some("Other"), false)).await;
    root.expect(400, SEND, &request(None, true)).await;

    let all = request(None, false);
    let (one, other) = tokio::join!(root.expect(200, SEND, &all), root.expect(200, SEND, &all));
    let queued = [&one, &other].map(|done| done["queued"].as_array().unwrap().len());
    assert_eq!((queued[0] + queued[1], &one["without_contact"]), (1, &json!(["Other"])));
    assert_eq!(world.statement_when("Acme", "sent").await["sent_to"], "ida@example.com");
    assert_eq!(world.bill_state("Acme").await, "sent");

    let mail = world.relay.mails().remove(0);
    assert!(mail.text().contains("Subject: [Copy <Corner>] Statement for Acme, "), "{}", mail.text());
    let page = String::from_utf8(attachment(&mail)).unwrap();
    for text in ["<h1>Statement for Acme</h1>", "1 Main Street", SERIAL, "Summary by machine"] {
        assert!(page.contains(text), "{text} in {page}");
    }
    for text in ["CELLAR-01", "<Corner>", "<script", "/assets/"] {
        assert!(!page.contains(text), "{text} in {page}");
    }

    world.set_contact("Other", "olga@example.com").await;
    let done = root.expect(200, SEND, &all).await;
    assert_eq!(json!([done["queued"], done["already_sent"]]), json!([["Other"], ["Acme"]]));
    world.statement_when("Other", "sent").await;

    assert_eq!(root.expect(200, SEND, &request(Some("Acme"), true)).await["queued"], json!(["Acme"]));
    world.statement_when("Acme", "sent").await;
    let recipients = Vec::from_iter(world.relay.mails().into_iter().flat_map(|mail| mail.recipients));
    assert_eq!(recipients, ["ida@example.com", "olga@example.com", "ida@example.com"]);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn refused_statement_is_shown_until_a_customers_operator_sends_it_to_the_corrected_contact() {
    let world = DeliveryWorld::with_two_bills().await;
    world.finalize().await;
    world.set_contact("Acme", "unknown@example.com").await;
    world.set_contact("Other", "olga@example.com").await;
    let limited = world.client(AdminRole::Operator, "Acme").await;
    let all = request(None, false);
    limited.expect(409, SEND, &all).await;

    world.set_relay().await;
    let done = limited.expect(200, SEND, &all).await;
    assert_eq!(done, json!({"queued": ["Acme"], "already_sent": [], "without_contact": [], "not_final": []}));
    let failed = world.statement_when("Acme", "failed").await;
    assert!(failed["error"].as_str().unwrap().contains("refused") && failed["next_attempt_at"].is_null());
    assert_eq!(world.bill_state("Acme").await, "failed");
    assert_eq!(limited.expect(200, "GET /api/v1/home", "").await["undelivered_bills"][0]["customer"], "Acme");

    world.set_contact("Acme", "ida@example.com").await;
    let page = limited.send(&format!("GET /usage/send-statements?month={}", month()), "").await.text;
    assert!(page.contains("Send 1 statement<") && !page.contains("olga"), "{page}");
    limited.expect(303, "POST /usage/send-statements", &format!("month={}", month())).await;
    world.statement_when("Acme", "sent").await;

    assert_eq!(limited.expect(200, "GET /api/v1/home", "").await["undelivered_bills"], json!([]));
    assert_eq!(world.statement_when("Other", "ready").await["sent_to"], Value::Null);
    assert_eq!(world.relay.mails().len(), 1);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn failed_statement_leaves_home_when_its_own_bill_is_marked_as_done() {
    let world = DeliveryWorld::with_two_bills().await;
    let root = &world.root;
    world.finalize().await;
    world.set_contact("Acme", "unknown@example.com").await;
    world.set_relay().await;
    root.expect(200, SEND, &request(Some("Acme"), false)).await;
    world.statement_when("Acme", "failed").await;

    root.expect(303, "POST /usage/month-end", &format!("month={}", month())).await;
    assert_eq!(world.bill_state("Acme").await, "failed");

    root.expect(303, "POST /usage/month-end", &format!("month={}&customer=Acme", month())).await;
    assert_eq!(world.bill_state("Acme").await, "done");
    assert_eq!(root.expect(200, "GET /api/v1/home", "").await["undelivered_bills"], json!([]));
    world.admin.stop().await;
}
