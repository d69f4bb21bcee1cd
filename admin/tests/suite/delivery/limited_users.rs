//! Limits on what users of only some customers can send through the dealer's relay and into the dealer's systems.

use quire_admin::billing::bills::finalize_month;
use quire_admin::store::accounts::AdminRole;
use quire_admin::supplies::refresh_supplies;
use serde_json::json;

use super::DeliveryWorld;
use crate::site::{database, now};

const PACKING_LIST: &str = "POST /api/v1/supplies/packing-list";
const PACKING_MAIL: &str = r#"{"supplies": [{"site": "Berlin", "device": "d1", "index": 1}], "mail_to": "Buy now <store@example.com>"}"#;

/// The JSON of a destination of Acme with this many recipients.
fn mailbox(name: &str, recipients: usize, sends: &str) -> String {
    let mail: Vec<String> = (0..recipients).map(|n| format!("desk{n}@example.com")).collect();
    json!({"name": name, "mail": mail, "customers": ["Acme"], "sends": sends}).to_string()
}

#[apply(test_on_both)]
async fn all_mail_requested_by_a_customers_users_shares_one_quota() {
    let world = DeliveryWorld::new().await;
    world.set_relay().await;
    refresh_supplies(&world.admin.store, now()).await.unwrap();
    world.add_machine("Berlin", "FIRST-001", 20, 700, 300).await;
    finalize_month(&world.admin.store, now()).await.unwrap();
    world.root.expect(201, "POST /api/v1/sites", r#"{"site": "Rome", "customer": "Acme"}"#).await;
    world.add(&mailbox("Desk", 16, "meters")).await;
    let admin = world.client(AdminRole::Admin, "Acme").await;
    let operator = world.client(AdminRole::Operator, "Acme").await;

    for _ in 0..3 {
        admin.expect(200, "POST /api/v1/destinations/Desk/test", "").await;
    }
    for status in [200, 200, 409] {
        operator.expect(status, PACKING_LIST, PACKING_MAIL).await;
    }
    for (line, body) in [
        ("POST /api/v1/meter-requests", r#"{"site": "Berlin", "email": "ida@example.com"}"#),
        ("POST /api/v1/destinations/Desk/test", ""),
        ("POST /api/v1/destinations/Desk/send", ""),
        ("POST /api/v1/users", r#"{"email": "bob@example.com", "role": "viewer", "customers": ["Acme"]}"#),
        ("POST /api/v1/sites/Rome/install-link", r#"{"mail": "it@example.com"}"#),
    ] {
        let reply = admin.send(line, body).await;
        assert!(reply.text.contains("50 mails a day"), "{line}: {reply:?}");
    }
    let mails = world.relay.wait_for_mails(5).await;
    assert!(mails.len() == 5 && mails.iter().all(|mail| !mail.data.contains("Buy now")), "{mails:?}");

    world.root.expect(200, PACKING_LIST, PACKING_MAIL).await;
    let invitation = r#"{"email": "cy@example.com", "role": "viewer", "customers": ["Other"]}"#;
    let other = world.client(AdminRole::Admin, "Other").await;
    assert_eq!(other.expect(201, "POST /api/v1/users", invitation).await["mailed"], true);

    database::execute(world.dir.path(), "UPDATE mail_counts SET day = day - 1").await;
    operator.expect(200, PACKING_LIST, PACKING_MAIL).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn exhausted_mail_quota_delays_the_customers_destination_but_not_the_dealers() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    let admin = world.client(AdminRole::Admin, "Acme").await;
    admin.expect(201, "POST /api/v1/destinations", &mailbox("Own", 2, "alerts")).await;
    assert_eq!(admin.expect(200, "POST /api/v1/destinations/Own/test", "").await["state"], "sent");
    world.add(&mailbox("Service", 1, "alerts")).await;

    database::execute(world.dir.path(), "UPDATE mail_counts SET mails = 499 WHERE quota = 'automatic'").await;
    world.raise("supply/1").await;
    let log = world.log_when("", |log| log.len() == 3 && log.iter().all(|line| line["attempts"] == 1)).await;
    let waiting: Vec<_> = log.iter().filter(|line| line["state"] != "sent").collect();
    assert!(waiting.len() == 1 && waiting[0]["destination"] == "Own", "{log:?}");
    assert!(waiting[0]["error"].as_str().unwrap().contains("500 mails a day"), "{log:?}");

    database::execute(world.dir.path(), "UPDATE mail_counts SET day = day - 1").await;
    world.skip_waiting().await;
    world.log_when("state=sent", |log| log.len() == 3).await;
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn mailed_invitation_and_install_links_ignore_the_x_forwarded_host_header() {
    let world = DeliveryWorld::new().await;
    world.set_relay().await;
    world.admin.add_site("Rome").await;

    let proxied = world.root.with("x-forwarded-host", "other.example");
    for (line, body) in [
        ("POST /api/v1/users", r#"{"email": "bob@example.com", "role": "viewer", "all_customers": true}"#),
        ("POST /api/v1/sites/Rome/install-link", r#"{"mail": "it@example.com"}"#),
    ] {
        proxied.expect(201, line, body).await;
        let text = world.relay.mails().pop().unwrap().text();
        let own = format!("http://{}/", world.admin.console);
        assert!(text.contains(&own) && !text.contains("other.example"), "{text}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn customers_users_cannot_change_what_the_dealers_destinations_get() {
    let world = DeliveryWorld::new().await;
    let admin = world.client(AdminRole::Admin, "Acme").await;
    let operator = world.client(AdminRole::Operator, "Acme").await;
    for name in ["ERP", "Own"] {
        let layout = json!({"name": name, "customer": "Acme", "columns": [{"column": "serial"}]});
        operator.expect(201, "POST /api/v1/layouts", &layout.to_string()).await;
    }
    world
        .add(
            r#"{"name": "Disk", "folder": "erp", "sends": "meters", "customers": ["Acme"], "layout": "ERP"}"#,
        )
        .await;
    world.add(&world.hook.destination("Hook", r#""sends": "bills", "customers": ["Acme"]"#)).await;
    admin.expect(201, "POST /api/v1/destinations", &mailbox("Books", 1, "bills")).await;

    let own = r#"{"layout": "Own"}"#;
    let columns = r#"{"columns": [{"column": "model"}]}"#;
    for (client, status, line, body) in [
        (&operator, 403, "PATCH /api/v1/layouts/ERP", columns),
        (&admin, 403, "PATCH /api/v1/destinations/Hook", own),
        (&admin, 403, "POST /api/v1/destinations/Disk/send", ""),
        (&admin, 403, "DELETE /api/v1/destinations/Disk", ""),
        (&admin, 200, "PATCH /api/v1/destinations/Books", own),
        (&operator, 200, "PATCH /api/v1/layouts/Own", columns),
        (&world.root, 200, "PATCH /api/v1/layouts/ERP", columns),
    ] {
        client.expect(status, line, body).await;
    }
    world.admin.stop().await;
}
