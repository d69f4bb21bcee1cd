//! Tests for Microsoft 365, Slack and Teams: OAuth for mail, their own message bodies, and rate limits.

use quire_proto::store::AlertNews;
use serde_json::{Value, json};

use super::DeliveryWorld;
use crate::site::receivers::{ACCESS_TOKEN, CLIENT_SECRET, MockTokenEndpoint, WebhookReceiver};
use crate::site::{database, now};

#[apply(test_on_both)]
async fn mail_logs_in_by_oauth_and_the_client_secret_goes_only_to_its_provider() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let world = DeliveryWorld::new().await;
    let provider = MockTokenEndpoint::start().await;
    let root = &world.root;
    world.add(r#"{"name": "Desk", "mail": ["desk@example.com"], "all_customers": true}"#).await;
    let set_relay = async |status, secret: &str, user: &str| {
        let relay = json!({"host": "127.0.0.1", "port": world.relay.port, "security": "none", "from": "Q <quire@example.com>",
            "user": user, "client_secret": secret, "oauth": {"token_url": provider.url, "client_id": "app"}});
        root.expect(status, "PUT /api/v1/mail-relay", &relay.to_string()).await
    };
    let test = async || root.expect(200, "POST /api/v1/destinations/Desk/test", "").await;

    set_relay(400, "", "").await;
    set_relay(200, "mistyped", "").await;
    assert!(test().await["error"].as_str().unwrap().ends_with("401 Unauthorized: … has expired"));
    set_relay(200, CLIENT_SECRET, "other@example.com").await;
    assert!(test().await["error"].as_str().unwrap().contains("wrong login"));
    set_relay(200, CLIENT_SECRET, "").await;
    assert_eq!(test().await["state"], "sent");

    let form = format!(
        "host=127.0.0.1&port={}&security=none&from=quire@example.com&login=oauth&client_id=app&token_url={}",
        world.relay.port, provider.url
    );
    root.expect(400, "POST /notifications/relay", &format!("{form}/other")).await;
    root.expect(303, "POST /notifications/relay", &form).await;
    assert_eq!(test().await["state"], "sent");
    // The token that the relay refused was replaced, and the next one served both mails.
    assert_eq!(provider.granted.all(), ["https://outlook.office365.com/.default"; 2]);

    for path in ["notifications/relay", "api/v1/mail-relay", "api/v1/deliveries", "api/v1/audit"] {
        let shown = root.send(&format!("GET /{path}"), "").await.text;
        assert!(
            !["client+secret", "mistyped", ACCESS_TOKEN].iter().any(|secret| shown.contains(secret)),
            "{shown}"
        );
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn slack_and_teams_get_their_own_bodies_with_device_text_escaped() {
    let mut world = DeliveryWorld::new().await;
    let teams = WebhookReceiver::start().await;

    let mut slack =
        json!({"name": "Slack", "url": world.hook.url, "payload": "slack", "all_customers": true});
    assert_eq!(world.add(&slack.to_string()).await["payload"], "slack");
    world.root.expect(400, "PATCH /api/v1/destinations/Slack", r#"{"payload": "json"}"#).await;
    slack["sends"] = json!("bills");
    world.root.expect(400, "POST /api/v1/destinations", &slack.to_string()).await;

    let form = format!(
        "name=Teams&kind=webhook&sends=alerts&all_customers=true&secret=&payload=&url={}%23teams",
        teams.url
    );
    world.root.expect(303, "POST /notifications/new", &form).await;

    let alert = AlertNews {
        id: "a1".to_owned(),
        rule: "jam".to_owned(),
        device: "d1".to_owned(),
        what: "<!here> \u{202e}a;=1+1;b".to_owned(),
        open: true,
        raises: 1,
        raised_at_ms: now().0,
        ..AlertNews::default()
    };
    world.report_alert(AlertNews { subject: "d1/1".to_owned(), ..alert }).await;

    let body = async |hook: &WebhookReceiver| {
        serde_json::from_slice::<Value>(&hook.requests.wait_for(1).await[0].body).unwrap()
    };
    let text = body(&world.hook).await["text"].as_str().unwrap().to_owned();
    assert!(text.starts_with("[Quire] Open: jam at Acme, Berlin\n  &lt;!here&gt; a;=1+1;b\n"), "{text}");

    let message = body(&teams).await;
    let card = &message["attachments"][0]["content"];
    assert_eq!((&message["type"], &card["type"]), (&json!("message"), &json!("AdaptiveCard")));
    assert_eq!(card["body"][1]["inlines"], json!([{"type": "TextRun", "text": "<!here> a;=1+1;b"}]));
    assert!(card["actions"][0]["url"].as_str().unwrap().ends_with("/sites/Berlin/devices/d1"));

    for (path, wanted) in [("/alerts", " a;=1+1;b"), ("/alerts?format=csv", " a;'=1+1;b")] {
        let shown = world.root.send(&format!("GET {path}"), "").await.text;
        assert!(shown.contains(wanted) && !shown.contains('\u{202e}'), "{shown}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn webhook_is_paused_by_429_and_stopped_by_410() {
    let mut world = DeliveryWorld::new().await;
    world.add(&world.hook.destination("Hook", r#""all_customers": true"#)).await;

    world.hook.answer_with(429);
    let asked_at = now().0;
    world.raise("a1").await;
    let log = world.log_when("", |log| log.iter().any(|line| line["error"].is_string())).await;
    let next: quire_proto::id::Millis = log[0]["next_attempt_at"].as_str().unwrap().parse().unwrap();
    assert!(next.0 >= asked_at + 7_200_000, "{log:?}");

    world.hook.answer_with(410);
    world.skip_waiting().await;
    let log = world.log_when("state=failed", |log| log.len() == 1).await;
    assert!(log[0]["error"].as_str().unwrap().contains("enter a new URL"), "{log:?}");
    world.raise("a2").await;
    let log = world.log_when("state=pending", |log| log.len() == 1).await;
    assert!(log[0]["next_attempt_at"].is_null(), "{log:?}");

    let new = WebhookReceiver::start().await;
    world.root.expect(200, "PATCH /api/v1/destinations/Hook", &json!({"url": new.url}).to_string()).await;
    assert_eq!(new.requests.wait_for(1).await[0].json()["alert"], "a2");
    assert_eq!(world.hook.requests.all().len(), 2);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn teams_gets_one_card_a_minute_and_no_alert_is_left_out() {
    let mut world = DeliveryWorld::new().await;
    let teams = json!({"name": "Teams", "url": world.hook.url, "payload": "teams", "all_customers": true, "grouped": false});
    world.add(&teams.to_string()).await;
    world.raise("first").await;
    world.log_when("state=sent", |log| log.len() == 1).await;

    database::execute(world.dir.path(), "UPDATE destinations SET not_before_ms = not_before_ms + 3600000")
        .await;
    for number in 0..80 {
        world.raise(&format!("a{number}")).await;
    }
    world.skip_waiting().await;
    let waiting = world.log_when("state=pending", |log| log.len() < 80).await;
    let next: quire_proto::id::Millis = waiting[0]["next_attempt_at"].as_str().unwrap().parse().unwrap();
    assert!(next > now(), "{waiting:?}");

    world.skip_waiting().await;
    world.log_when("state=pending", <[Value]>::is_empty).await;
    let cards = world.hook.requests.all();
    let alerts = cards.iter().map(|card| String::from_utf8_lossy(&card.body).matches("4 % left").count());
    assert_eq!((cards.len(), alerts.sum::<usize>()), (3, 81));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn mail_waits_while_other_servers_use_the_relay_but_webhooks_do_not() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    for name in ["A", "B", "C"] {
        world
            .add(&json!({"name": name, "mail": ["desk@example.com"], "all_customers": true}).to_string())
            .await;
    }
    world.add(&world.hook.destination("Hook", r#""all_customers": true"#)).await;

    let lease =
        "UPDATE destinations SET lease = 'other', lease_until_ms = 99999999999999 WHERE name IN ('A', 'B')";
    database::execute(world.dir.path(), lease).await;
    for (count, id) in [(1, "a1"), (2, "a2")] {
        world.raise(id).await;
        world.hook.requests.wait_for(count).await;
    }
    assert!(world.relay.mails().is_empty());

    database::execute(world.dir.path(), "UPDATE destinations SET lease_until_ms = 0 WHERE name = 'A'").await;
    world.relay.wait_for_mails(2).await;
    world.admin.stop().await;
}
