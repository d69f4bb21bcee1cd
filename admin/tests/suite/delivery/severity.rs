//! Severities in the list, destinations that choose their alerts, and many alerts in one message.

use prost::Message as _;
use quire_proto::message::severity::AlertSeverity;
use quire_proto::store::{AlertNews, OutboxEntry};
use serde_json::{Value, json};

use super::{DeliveryWorld, EPOCH};
use crate::site::receivers::{WEBHOOK_SECRET, WebhookReceiver};
use crate::site::{database, now, received};

/// Opens `count` alerts of a rule in one batch.
async fn raise_many(world: &mut DeliveryWorld, rule: &str, count: u64, severity: u32) {
    let entry = |n: u64| {
        let alert = AlertNews {
            id: format!("a{}", world.seq + n),
            rule: rule.to_owned(),
            device: "d1".to_owned(),
            what: format!("{rule} number {n}"),
            open: true,
            raises: 1,
            raised_at_ms: now().0,
            severity,
            ..AlertNews::default()
        };
        OutboxEntry { seq: world.seq + n, alert: Some(alert), ..OutboxEntry::default() }.encode_to_vec()
    };

    let entries = Vec::from_iter((1..=count).map(entry));
    assert_eq!(received(world.link.batch(EPOCH, world.seq + 1, entries).await), world.seq + count);
    world.seq += count;
}

fn values(lines: &Value, key: &str) -> Vec<String> {
    let mut values =
        Vec::from_iter(lines.as_array().unwrap().iter().map(|line| line[key].as_str().unwrap().to_owned()));
    values.dedup();
    values
}

#[apply(test_on_both)]
async fn alerts_are_listed_by_severity_and_queued_only_for_the_destinations_that_chose_them() {
    let mut world = DeliveryWorld::new().await;
    let mailbox = |name: &str, choice: &str| {
        format!(r#"{{"name": "{name}", "mail": ["a@example.com"], "all_customers": true, {choice}}}"#)
    };
    for wrong in
        [r#""severity": "urgent""#, r#""rules": ["low tonr"]"#, r#""sends": "bills", "severity": "info""#]
    {
        world.root.expect(400, "POST /api/v1/destinations", &mailbox("Wrong", wrong)).await;
    }
    world.add(&mailbox("Pager", r#""severity": "critical""#)).await;
    world.add(&mailbox("Desk", r#""severity": "warning""#)).await;
    world.add(&mailbox("Toner", r#""rules": ["Low Toner", "toner empty"]"#)).await;

    raise_many(&mut world, "meters lost", 1, 0).await;
    raise_many(&mut world, "ward jam", 2, AlertSeverity::Critical.number()).await;
    raise_many(&mut world, "toner", 4, 0).await;
    raise_many(&mut world, "low toner (built-in)", 8, 0).await;

    let listed = world.root.expect(200, "GET /api/v1/alerts", "").await;
    assert_eq!(values(&listed, "severity"), ["critical", "warning", "info"]);
    let critical = world.root.expect(200, "GET /api/v1/alerts?severity=critical", "").await;
    assert_eq!(critical.as_array().unwrap().len(), 3);

    let log = world.log_when("", |_| true).await;
    let queued =
        ["Pager", "Desk", "Toner"].map(|name| log.iter().filter(|line| line["destination"] == name).count());
    assert_eq!(queued, [3, 7, 8]);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn many_low_cartridges_are_one_short_mail_and_one_request_for_a_new_webhook() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    let new = WebhookReceiver::start().await;
    world
        .add(
            &json!({"name": "New", "url": new.url, "secret": WEBHOOK_SECRET, "all_customers": true})
                .to_string(),
        )
        .await;
    world.add(&world.hook.destination("Old", r#""all_customers": true"#)).await;
    world.add(r#"{"name": "Desk", "mail": ["a@example.com"], "all_customers": true}"#).await;

    raise_many(&mut world, "low toner", 60, 0).await;

    let digest = new.requests.wait_for(1).await[0].json();
    assert_eq!((digest["event"].as_str(), digest["alerts"].as_array().unwrap().len()), (Some("digest"), 60));
    let single = world.hook.requests.wait_for(60).await[59].json();
    assert_eq!((&single["event"], &single["severity"]), (&json!("alert"), &json!("info")));

    let mail = world.relay.wait_for_mails(1).await[0].text();
    assert!(
        mail.contains("60 opened, 0 cleared: low toner (info)") && mail.contains("and 40 more"),
        "{mail}"
    );
    assert!(mail.lines().count() < 60, "{mail}");
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn critical_alert_is_in_the_first_mail_behind_more_low_cartridges_than_one_holds() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    world.add(r#"{"name": "Desk", "mail": ["a@example.com"], "all_customers": true}"#).await;
    database::execute(world.dir.path(), "UPDATE destinations SET not_before_ms = 99999999999999").await;

    for _ in 0..10 {
        raise_many(&mut world, "low toner", 50, 0).await;
    }
    raise_many(&mut world, "meters lost", 1, 0).await;
    world.skip_waiting().await;

    let mail = world.relay.wait_for_mails(1).await[0].text();
    assert!(
        mail.contains("meters lost number 1") && mail.contains("499 opened, 0 cleared: low toner"),
        "{mail}"
    );
    world.admin.stop().await;
}
