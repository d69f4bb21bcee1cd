//! Mail to a destination of which the relay refuses some addresses.

use quire_admin::billing::bills::finalize_month;
use quire_proto::id::Millis;
use serde_json::{Value, json};

use super::DeliveryWorld;
use crate::site::now;

const DESK: &str = "desk@example.com";
const FULL: &str = "full@example.com";
const UNKNOWN: &str = "unknown@example.com";

async fn world_with(sends: &str, mail: &[&str]) -> DeliveryWorld {
    let world = DeliveryWorld::new().await;
    world.set_relay().await;
    world
        .add(&json!({"name": "Desk", "mail": mail, "sends": sends, "all_customers": true}).to_string())
        .await;
    world
}

/// The log, once it has `count` messages and each was tried.
async fn tried(world: &DeliveryWorld, count: usize) -> Vec<Value> {
    world.log_when("", |log| log.len() == count && log.iter().all(|line| line["attempts"] != 0)).await
}

/// The recipients of each mail that the relay has accepted.
fn recipients(world: &DeliveryWorld) -> Vec<String> {
    world.relay.mails().iter().map(|mail| mail.recipients.join(" ")).collect()
}

async fn last_error(world: &DeliveryWorld) -> String {
    let destinations = world.root.expect(200, "GET /api/v1/destinations", "").await;
    destinations[0]["last_error"].as_str().unwrap_or_default().to_owned()
}

#[apply(test_on_both)]
async fn stale_mailbox_stops_no_bill_alert_or_feed_and_is_shown_at_its_destination() {
    for sends in ["bills", "alerts", "meters"] {
        let mut world = world_with(sends, &[UNKNOWN, DESK, "Desk@example.com"]).await;
        match sends {
            "alerts" => drop(world.raise("a1").await),
            "meters" => drop(world.root.expect(204, "POST /api/v1/destinations/Desk/send", "").await),
            _ => {
                world.read(1250).await;
                for _ in 0..4 {
                    finalize_month(&world.admin.store, Millis(now().0 + 45 * 86_400_000)).await.unwrap();
                }
            }
        }

        let log = tried(&world, 1).await;
        assert_eq!(recipients(&world), [DESK], "{sends}");
        assert_eq!(log[0]["state"], "sent", "{log:?}");

        let error = last_error(&world).await;
        assert!(error.contains(UNKNOWN) && error.contains("no such mailbox"), "{error}");
        assert!(!error.contains(DESK), "{error}");
        for page in ["/notifications", "/notifications/destinations/Desk", "/notifications/log"] {
            let text = world.root.send(&format!("GET {page}"), "").await.text;
            assert!(text.contains("no such mailbox") && !text.contains("Failing"), "{page}: {text}");
        }
        world.admin.stop().await;
    }
}

#[apply(test_on_both)]
async fn full_mailbox_gets_its_alerts_later_and_nobody_gets_one_twice() {
    let mut world = world_with("alerts", &[DESK, FULL, UNKNOWN]).await;
    world.raise("a1").await;
    assert_eq!(tried(&world, 1).await[0]["state"], "pending");
    assert_eq!(recipients(&world), [DESK]);

    // Both alerts are due together, though only the second is new to the desk.
    world.raise("a2").await;
    world.skip_waiting().await;
    tried(&world, 2).await;
    assert_eq!(recipients(&world), [DESK, DESK]);
    assert!(last_error(&world).await.contains("mailbox full"));

    world.relay.smtp.empty_mailboxes();
    world.skip_waiting().await;
    world.log_when("state=sent", |log| log.len() == 2).await;
    assert_eq!(recipients(&world), [DESK, DESK, FULL]);

    let alerts = world.relay.mails().into_iter().map(|mail| mail.text().matches("4 % left").count());
    assert_eq!(Vec::from_iter(alerts), [1, 1, 2]);
    let error = last_error(&world).await;
    assert!(error.contains(UNKNOWN) && !error.contains(FULL), "{error}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn full_mailbox_does_not_hold_back_the_next_meter_feed() {
    let world = world_with("meters", &[DESK, FULL]).await;

    for count in 1..=2 {
        world.root.expect(204, "POST /api/v1/destinations/Desk/send", "").await;
        tried(&world, count).await;
    }

    assert_eq!(recipients(&world), [DESK, DESK]);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn message_that_is_sent_again_reaches_only_the_corrected_address() {
    let mut world = world_with("alerts", &[DESK, UNKNOWN]).await;
    world.raise("a1").await;
    let id = tried(&world, 1).await[0]["id"].clone();

    let form = format!("name=Desk&kind=mail&sends=alerts&all_customers=true&mail={DESK},new@example.com");
    world.root.expect(303, "POST /notifications/destinations/Desk", &form).await;
    assert_eq!(last_error(&world).await, "");
    world.root.expect(200, &format!("POST /api/v1/destinations/Desk/retry?delivery={id}"), "").await;

    world.log_when("state=sent", |log| log.len() == 1 && log[0]["error"].is_null()).await;
    assert_eq!(recipients(&world), [DESK, "new@example.com"]);
    world.admin.stop().await;
}
