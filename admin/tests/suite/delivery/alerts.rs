//! Alerts by mail and webhook: at once, as a digest, after failures, and under a later privacy mask.

use quire_proto::store::AlertNews;
use quire_proto::upstream::{Hello, from_site, to_site};
use serde_json::json;

use super::{DeliveryWorld, EPOCH, LOCATION, SERIAL};
use crate::site::{database, now};

#[apply(test_on_both)]
async fn alert_is_sent_once_to_each_destination_of_its_customer() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    world.add(&world.hook.destination("Tickets", r#""all_customers": true"#)).await;
    world.add(&world.hook.destination("Elsewhere", r#""customers": ["Other"]"#)).await;
    let desk = r#"{"name": "Desk", "mail": ["a@example.com; b@example.com"], "customers": ["acme"], "cleared": false}"#;
    world.add(desk).await;

    let alert = world.raise("a1").await;
    world.report_alert(alert.clone()).await;
    let opened = world.hook.requests.wait_for(1).await[0].json();
    for (key, value) in [
        ("state", "open"),
        ("name", "low toner"),
        ("customer", "Acme"),
        ("site", "Berlin"),
        ("serial", SERIAL),
    ] {
        assert_eq!(opened[key], value, "{opened}");
    }

    let mail = world.relay.wait_for_mails(1).await.remove(0);
    assert_eq!(mail.recipients, ["a@example.com", "b@example.com"]);
    let subject = "Subject: [Quire] Open: low toner at Acme, Berlin - LaserJet; M605 (00123E4)";
    for text in [subject, LOCATION, "/sites/Berlin/devices/d1"] {
        assert!(mail.text().contains(text), "{text} is not in {}", mail.text());
    }

    world
        .report_alert(AlertNews { open: false, cleared_at_ms: now().0, why: "replaced".to_owned(), ..alert })
        .await;
    let log =
        world.log_when("", |log| log.len() >= 3 && log.iter().all(|line| line["state"] == "sent")).await;
    let requests = world.hook.requests.all();
    assert_eq!((log.len(), requests.len(), world.relay.mails().len()), (3, 2, 1), "{log:?}");
    let cleared = requests[1].json();
    assert_eq!((&cleared["state"], &cleared["why"]), (&json!("cleared"), &json!("replaced")));
    assert_ne!(cleared["id"], opened["id"]);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn mail_about_a_loss_names_the_customer_the_network_and_who_acts() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    world.add(&world.hook.destination("Tickets", r#""all_customers": true"#)).await;
    world.add(r#"{"name": "Desk", "mail": ["a@example.com"], "all_customers": true}"#).await;
    let raised_at_ms = now().0;
    let loss = |id: &str, title: &str, repeats| AlertNews {
        id: id.to_owned(),
        rule: "printers lost".to_owned(),
        subject: format!("network/{id}"),
        headline: title.to_owned(),
        what: "Add the new community under Settings.".to_owned(),
        open: true,
        raises: 1,
        raised_at_ms,
        repeats,
        ..AlertNews::default()
    };
    let unfolded = |text: String| {
        text.replace("=\r\n", "").replace("=\n", "").split_whitespace().collect::<Vec<_>>().join(" ")
    };

    world.report_alert(loss("a", "10 printers in Office (10.20.1.0/24)", 0)).await;
    let mail = unfolded(world.relay.wait_for_mails(1).await[0].text());
    for text in [
        "Subject: [Quire] Open: printers lost at Acme, Berlin - 10 printers in Office (10.20.1.0/24)",
        "Add the new community in the site's settings. Who acts: The site's IT.",
    ] {
        assert!(mail.contains(text) && !mail.contains("grown"), "{text} is not in {mail}");
    }

    world.log_when("state=sent", |log| log.len() == 2).await;
    world.report_alert(loss("b", "8 printers in 10.20.2.0/24", 0)).await;
    world.report_alert(loss("a", "26 printers in Office (10.20.1.0/24)", 1)).await;
    world.skip_waiting().await;
    let mail = unfolded(world.relay.wait_for_mails(2).await[1].text());
    for text in [
        "Subject: [Quire] Alerts: 1 opened, 1 grown, 0 cleared at Acme, Berlin - 26 printers in Office (10.20.1.0/24), \
         more than before and 8 printers in 10.20.2.0/24",
        "The loss has grown",
    ] {
        assert!(mail.contains(text), "{text} is not in {mail}");
    }

    let posted = Vec::from_iter(world.hook.requests.wait_for(3).await.iter().map(|request| request.json()));
    let grown = posted.iter().find(|body| body["grown"] == true).unwrap();
    assert_eq!(grown["title"], "26 printers in Office (10.20.1.0/24)");
    assert_eq!((&grown["alert"], &grown["raised_at"]), (&posted[0]["alert"], &posted[0]["raised_at"]));
    assert_ne!(grown["id"], posted[0]["id"]);
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn failed_webhook_is_retried_with_the_same_id_and_finally_given_up() {
    if quire_test_support::passed_in_own_process() {
        return;
    }

    let mut world = DeliveryWorld::new().await;
    world.add(&world.hook.destination("Tickets", r#""all_customers": true"#)).await;

    world.hook.answer_with(503);
    world.raise("a1").await;
    let log = world.log_when("", |log| log.first().is_some_and(|line| line["attempts"] == 1)).await;
    assert_eq!(log[0]["error"], "the receiver answered 503 Service Unavailable");
    assert!(
        log[0]["state"] == "pending" && log[0]["next_attempt_at"].as_str() > log[0]["queued_at"].as_str()
    );

    assert!(world.admin.get("/metrics").await.contains("\nquire_admin_destinations_failing 1"));
    let page = world.root.send("GET /notifications/log?q=toner", "").await.text;
    assert!(page.contains("The receiver answered 503") && page.contains("Send again"), "{page}");

    database::execute(world.dir.path(), "UPDATE deliveries SET failing_ms = 1").await;
    world.skip_waiting().await;
    world.log_when("state=failed", |log| log.len() == 1).await;
    assert!(world.admin.get("/metrics").await.contains("\nquire_admin_deliveries_given_up 1"));

    world.hook.answer_with(204);
    assert_eq!(world.root.expect(200, "POST /api/v1/destinations/Tickets/retry", "").await["queued"], 1);
    let log = world.log_when("state=sent", |log| log.len() == 1).await;
    assert!(log[0]["error"].is_null(), "{log:?}");
    let requests = world.hook.requests.all();
    assert!(requests.len() >= 3 && requests.iter().all(|request| request.json() == requests[0].json()));
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn alert_digest_waits_for_its_hour_and_honours_a_later_privacy_mask() {
    let mut world = DeliveryWorld::new().await;
    world.set_relay().await;
    let hour = (now().0 / 3_600_000 + 12) % 24;
    let daily = format!(r#""all_customers": true, "digest_hour": {hour}"#);
    world.add(&world.hook.destination("Tickets", &daily)).await;
    world.add(&format!(r#"{{"name": "Desk", "mail": ["a@example.com"], {daily}}}"#)).await;

    world.raise("a1").await;
    world.raise("a2").await;
    let log = world.log_when("", |log| log.iter().all(|line| line["next_attempt_at"].is_string())).await;
    let at = format!("T{hour:02}:00:00");
    assert!(
        log.len() == 4 && log.iter().all(|line| line["next_attempt_at"].as_str().unwrap().contains(&at)),
        "{log:?}"
    );
    assert!(world.hook.requests.all().is_empty() && world.relay.mails().is_empty());

    let from_site::What::Hello(hello) = world.cluster.hello(1) else { unreachable!() };
    let mut link = world.cluster.link(world.admin.listen, 1).await;
    let mask_locations = 2;
    link.send(EPOCH + 1, from_site::What::Hello(Hello { mask: mask_locations, ..hello })).await;
    assert!(matches!(link.next().await, Some(to_site::What::Welcome(_))));

    world.skip_waiting().await;
    world.log_when("state=sent", |log| log.len() == 4).await;
    let requests = world.hook.requests.all();
    let mails = world.relay.mails();
    assert_eq!((requests.len(), mails.len()), (1, 1));
    assert_eq!(requests[0].json()["alerts"].as_array().unwrap().len(), 2);
    assert!(mails[0].text().contains("Daily digest of alerts: 2 opened, 0 cleared"), "{}", mails[0].text());
    for sent in [requests[0].json().to_string(), mails[0].text()] {
        assert!(sent.contains(SERIAL) && sent.contains("4 % left") && !sent.contains("Board room"), "{sent}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn queued_alert_is_not_sent_after_its_site_moved_to_another_customer() {
    let mut world = DeliveryWorld::new().await;
    let daily = format!(r#""customers": ["Acme"], "digest_hour": {}"#, (now().0 / 3_600_000 + 12) % 24);
    world.add(&world.hook.destination("Tickets", &daily)).await;

    world.raise("a1").await;
    world.root.expect(200, "PATCH /api/v1/sites/Berlin", r#"{"customer": "Other"}"#).await;
    world.root.expect(200, "PATCH /api/v1/destinations/Tickets", r#"{"digest": false}"#).await;

    world.log_when("state=failed", |log| log.len() == 1).await;
    assert!(world.hook.requests.all().is_empty());
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn notification_queue_and_delivery_log_are_bounded() {
    let world = DeliveryWorld::new().await;
    world.add(&world.hook.destination("Tickets", r#""all_customers": true"#)).await;
    world.admin.stop().await;

    let fill = "INSERT INTO deliveries (destination, event, kind, at_ms, queued_at_ms, due_ms, state)
        WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 20003)
        SELECT d.id, CAST(n AS TEXT), 'open', 1, 1, 9000000000000, CASE WHEN n <= 10000 THEN 'sent' ELSE 'pending' END
        FROM n, destinations d ORDER BY n.n";
    database::execute(world.dir.path(), fill).await;

    let admin = crate::site::AdminFixture::start(world.dir.path()).await;
    let token = admin.add_token("again", quire_admin::store::accounts::AdminRole::Admin, &[]).await;
    let root = crate::site::http::ConsoleClient::new(&admin).with_token(&token);
    let world = DeliveryWorld { admin, root, ..world };

    let dropped = world.log_when("state=failed", |log| !log.is_empty()).await;
    assert_eq!(
        (dropped.len(), &dropped[0]["error"], &dropped[0]["id"]),
        (3, &json!("the queue was full"), &json!(10_003))
    );
    assert_eq!(world.root.expect(200, "GET /api/v1/destinations/Tickets", "").await["pending"], 10_000);
    assert_eq!(world.log_when("after=5", |_| true).await.len(), 1);
    world.admin.stop().await;
}
