//! The relay and the destinations: their forms, their tests, their secrets, and what a customer's admin may do.

use quire_admin::store::accounts::AdminRole;
use serde_json::json;

use super::DeliveryWorld;
use crate::site::database;
use crate::site::receivers::{RELAY_PASSWORD, WEBHOOK_SECRET, WEBHOOK_TOKEN};

#[apply(test_on_both)]
async fn notification_test_reports_its_error_and_no_secret_is_shown_or_stored_in_clear() {
    let world = DeliveryWorld::new().await;
    let root = &world.root;

    let form = "name=Desk&kind=mail&sends=alerts&url=&secret=&format=xlsx&digest_hour=&customer=Acme&mail=";
    let refused = root.send("POST /notifications/new", &format!("{form}desk.example.com")).await;
    assert!(refused.status == 400 && refused.text.contains(r#"value="desk.example.com""#), "{refused:?}");
    root.expect(303, "POST /notifications/new", &format!("{form}unknown@example.com")).await;
    root.expect(409, "POST /api/v1/destinations/Desk/test", "").await;

    let test =
        async |name: &str| root.expect(200, &format!("POST /api/v1/destinations/{name}/test"), "").await;
    root.expect(200, "PUT /api/v1/mail-relay", &world.relay.settings("mistyped")).await;
    let error = test("Desk").await["error"].to_string();
    assert!(error.contains("wrong login") && error.contains("use OAuth"), "{error}");

    let starttls = json!({"host": "127.0.0.1", "port": world.relay.port, "from": "q@example.com"});
    root.expect(200, "PUT /api/v1/mail-relay", &starttls.to_string()).await;
    let error = test("Desk").await["error"].to_string();
    assert!(error.contains("does not offer STARTTLS") && error.contains("encryption to None"), "{error}");
    world.set_relay().await;

    let relay =
        format!("host=127.0.0.1&security=none&from=q@example.com&user=quire&port={}", world.relay.port);
    root.expect(303, "POST /notifications/relay", &relay).await;
    let moved = root.send("POST /notifications/relay", &relay.replace("127.0.0.1", "localhost")).await;
    assert!(moved.status == 400 && moved.text.contains("Enter the password"), "{moved:?}");
    assert!(test("Desk").await["error"].as_str().unwrap().contains("no such mailbox"));

    root.expect(303, "POST /notifications/destinations/Desk", &format!("{form}desk@example.com")).await;
    assert_eq!(test("Desk").await["state"], "sent");
    assert!(world.relay.mails()[0].text().contains("Subject: [Quire] Test message"));

    let hook =
        format!("name=Hook&kind=webhook&sends=alerts&all_customers=true&url={}&secret=", world.hook.url);
    let mut shown = root.send("POST /notifications/new", &format!("{hook}short")).await.text;
    assert!(shown.contains("16 to 256"), "{shown}");
    root.expect(303, "POST /notifications/new", &format!("{hook}{WEBHOOK_SECRET}")).await;
    root.expect(
        303,
        "POST /notifications/destinations/Hook",
        "name=Hook&kind=webhook&all_customers=true&url=&secret=",
    )
    .await;

    world.hook.answer_with(307);
    assert!(test("Hook").await["error"].as_str().unwrap().contains("redirects are not followed"));
    let requests = world.hook.requests.all();
    assert_eq!((requests.len(), &requests[0].json()["event"]), (1, &json!("test")));

    for path in ["", "?format=csv", "/log", "/relay", "/destinations/Hook"] {
        shown += &root.send(&format!("GET /notifications{path}"), "").await.text;
    }
    for path in ["destinations", "deliveries", "mail-relay", "audit"] {
        shown += &root.expect(200, &format!("GET /api/v1/{path}"), "").await.to_string();
    }
    assert!(
        ["relay.set", "destination.add", "destination.change", "destination.test"]
            .iter()
            .all(|action| shown.contains(action))
    );

    for file in ["admin.db", "admin.db-wal"] {
        shown += &String::from_utf8_lossy(&std::fs::read(world.dir.path().join(file)).unwrap_or_default());
    }
    for secret in [RELAY_PASSWORD, WEBHOOK_SECRET, WEBHOOK_TOKEN, "body of the response"] {
        assert!(!shown.contains(secret), "{secret}");
    }
    world.admin.stop().await;
}

#[apply(test_on_both)]
async fn customers_admin_cannot_reach_the_servers_internal_network() {
    let world = DeliveryWorld::new().await;
    world.set_relay().await;
    let acme = world.client(AdminRole::Admin, "Acme").await;

    let own = world.hook.destination("Hook", r#""customers": ["Acme"]"#);
    let refused = acme.expect(400, "POST /api/v1/destinations", &own).await;
    assert!(refused["error"].as_str().unwrap().contains("internal address"), "{refused}");
    acme.expect(403, "PUT /api/v1/mail-relay", &world.relay.settings(RELAY_PASSWORD)).await;
    assert_eq!(acme.expect(200, "GET /api/v1/mail-relay", "").await, json!({"configured": true}));

    world.add(&own).await;
    world.add(&world.hook.destination("Both", r#""customers": ["Acme", "Other"]"#)).await;
    assert_eq!(acme.expect(200, "GET /api/v1/destinations", "").await.as_array().unwrap().len(), 1);
    acme.expect(400, "PATCH /api/v1/destinations/Hook", &format!(r#"{{"url": "{}/other"}}"#, world.hook.url))
        .await;
    acme.expect(403, "PATCH /api/v1/destinations/Hook", r#"{"all_customers": true}"#).await;
    assert_eq!(acme.expect(200, "POST /api/v1/destinations/Hook/test", "").await["state"], "sent");

    // The address is checked again when a message is sent.
    database::execute(world.dir.path(), "UPDATE destinations SET allow_internal = 0").await;
    assert_eq!(acme.expect(200, "POST /api/v1/destinations/Hook/test", "").await["state"], "failed");
    assert_eq!(world.hook.requests.all().len(), 1);

    // A destination without customers would be visible to every admin.
    world.root.expect(409, "DELETE /api/v1/customers/Other", "").await;
    world.root.expect(204, "DELETE /api/v1/destinations/Both", "").await;
    world.root.expect(204, "DELETE /api/v1/customers/Other", "").await;
    world.admin.stop().await;
}
