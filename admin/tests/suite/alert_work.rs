//! Tests of the alert list and its actions, of the messages that alerts cause, and of "site overdue".

use std::path::Path;

use quire_admin::alerts::{
    alerts_to_do, announce_due_alerts, clear_overdue_alerts, count_open_alerts, raise_overdue_alerts,
};
use quire_admin::sites::revoke_site;
use quire_admin::store::accounts::AdminRole;
use quire_proto::id::Millis;
use quire_proto::store::AlertNews;
use quire_proto::upstream::{OpenAlerts, from_site};
use serde_json::{Value, json};
use sqlx::Connection as _;

use super::alerts::{alert, alert_entry, sha256, welcome_with_digest};
use crate::site::http::ConsoleClient;
use crate::site::{AdminFixture, MockSiteLink, database, enrolled, entries, now, received};

const HOUR_MS: u64 = 3_600_000;

/// A site's stream, which numbers its entries.
struct AlertSender {
    link: MockSiteLink,
    next_seq: u64,
}

impl AlertSender {
    /// Sends one reading of each of the devices `d0`, `d1` and `d2`.
    async fn new(mut link: MockSiteLink) -> AlertSender {
        assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3);
        AlertSender { link, next_seq: 4 }
    }

    async fn send(&mut self, alerts: &[AlertNews]) {
        let batch = (self.next_seq..).zip(alerts).map(|(seq, alert)| alert_entry(seq, alert.clone()));
        self.next_seq = received(self.link.batch(5, self.next_seq, batch.collect()).await) + 1;
    }
}

/// An alert that has just been raised or cleared, for the `raises`th time.
fn fresh(id: &str, open: bool, raises: u32) -> AlertNews {
    let cleared_at_ms = if open { 0 } else { now().0 + u64::from(raises) };
    AlertNews { raised_at_ms: now().0, cleared_at_ms, raises, ..alert(id, open) }
}

async fn operator(admin: &AdminFixture) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("desk", AdminRole::Operator, &[]).await)
}

async fn act(client: &ConsoleClient, status: u16, action: Value) -> Value {
    client.expect(status, "POST /api/v1/alerts/actions", &action.to_string()).await
}

/// The ids of the alerts that a query lists, concatenated.
async fn listed(client: &ConsoleClient, query: &str) -> String {
    let alerts = client.expect(200, &format!("GET /api/v1/alerts?{query}"), "").await;
    alerts.as_array().unwrap().iter().map(|alert| alert["id"].as_str().unwrap()).collect()
}

/// Adds a destination to which nothing is sent, so that its messages stay queued.
async fn add_paused_destination(dir: &Path) {
    let insert = "INSERT INTO destinations (id, name, kind, address, allow_internal, all_customers, sends, send_cleared,
                                            format, not_before_ms, lease, lease_until_ms)
                  VALUES ('t', 't', 'mail', 'a@example.org', 0, 1, 'alerts', 1, 'csv', 9000000000000, 't', 9000000000000)";
    database::execute(dir, insert).await;
}

/// The queued messages, such as `open a`.
async fn queued(dir: &Path) -> Vec<String> {
    let query = "SELECT d.kind || ' ' || CASE a.own WHEN 1 THEN a.name ELSE a.id END
                 FROM deliveries d JOIN alerts a ON a.site = d.site AND a.id = d.alert ORDER BY d.key";

    if database::url_for(dir).await.is_some() {
        return sqlx::query_scalar(query).fetch_all(&mut database::connect(dir).await).await.unwrap();
    }

    let url = format!("sqlite://{}", dir.join("admin.db").display());
    let mut connection = sqlx::SqliteConnection::connect(&url).await.unwrap();
    sqlx::query_scalar(query).fetch_all(&mut connection).await.unwrap()
}

#[apply(test_on_both)]
async fn alerts_are_searched_sorted_paged_acknowledged_and_snoozed() {
    let (dir, admin, cluster) = enrolled().await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;
    let alert_of = |id: &str, device: &str, rule: &str| AlertNews {
        device: device.to_owned(),
        rule: rule.to_owned(),
        what: "Black of HP LaserJet M605 at 127.2.0.1: <b>low".to_owned(),
        ..alert(id, true)
    };
    site.send(&[
        alert_of("a", "d1", "low toner"),
        alert_of("b", "d0", "low toner"),
        alert_of("c", "d2", "service needed"),
    ])
    .await;
    let set_up = "INSERT INTO typed (site, device, location, search) VALUES (1, 'd1', 'Küche', 'küche');
                  INSERT INTO equipment (site, device, managed, search) VALUES (1, 'd2', 0, '')";
    database::execute(dir.path(), set_up).await;
    let client = operator(&admin).await;

    assert_eq!(listed(&client, "").await, "cab", "a warning comes before low toner");
    let toner = &client.expect(200, "GET /api/v1/alerts", "").await[1];
    let shown = ["customer", "model", "serial", "location", "work"].map(|key| toner[key].as_str().unwrap());
    assert_eq!(shown, ["Default", "HP LaserJet M605", "SN1", "Küche", "todo"]);

    for (query, wanted) in [
        ("q=m605%20K%C3%9CCHE%20toner", "a"),
        ("q=%25", ""),
        ("rule=Low%20toner&customer=default", "ab"),
        ("device=d2&site=acme-berlin", "c"),
        ("managed=yes", "ab"),
        ("managed=no", "c"),
        ("sort=serial", "bac"),
        ("sort=serial&desc=true&limit=2&after=1", "ab"),
        ("sort=location&desc=true", "acb"),
        ("sort=rule&desc=true", "cab"),
    ] {
        assert_eq!(listed(&client, query).await, wanted, "{query}");
    }

    let link = client.send("GET /api/v1/alerts?q=low&limit=2", "").await.headers["link"].clone();
    assert_eq!(link, "<?q=low&limit=2&after=2>; rel=\"next\"");
    for wrong in ["state=lost", "unknown=1", "after=x"] {
        client.expect(400, &format!("GET /api/v1/alerts?{wrong}"), "").await;
    }
    assert_eq!(alerts_to_do(&admin.store, now()).await.unwrap().count, 2, "one device is not managed");

    act(&client, 404, json!({"ids": ["a", "unknown"], "action": "acknowledge"})).await;
    act(&client, 400, json!({"ids": ["a"], "action": "snooze", "for": "400d"})).await;
    act(&client, 400, json!({"ids": ["a"], "action": "note", "note": " "})).await;
    assert_eq!(listed(&client, "state=todo").await, "cab");
    act(&client, 200, json!({"ids": ["a"], "action": "acknowledge", "note": "=called\n<Ann>"})).await;
    act(&client, 200, json!({"ids": ["b"], "action": "snooze", "for": "2 hours"})).await;
    let queries = ["state=todo", "state=acknowledged", "state=snoozed", "q=called"];
    for (query, wanted) in queries.into_iter().zip(["c", "a", "b", "a"]) {
        assert_eq!(listed(&client, query).await, wanted, "{query}");
    }
    assert_eq!(alerts_to_do(&admin.store, now()).await.unwrap().count, 0);
    let later = alerts_to_do(&admin.store, Millis(now().0 + 3 * HOUR_MS)).await.unwrap();
    assert_eq!((later.count, later.first[0].detail().as_str()), (1, "Black: <b>low"));

    let page = client.send("GET /alerts?state=open", "").await.text;
    assert!(page.contains("Snoozed until") && page.contains("=called &#60;Ann"), "{page}");
    assert!(!page.contains("<b>"), "{page}");
    let file = client.send("GET /alerts?state=acknowledged&format=csv", "").await.text;
    assert!(file.lines().count() == 2 && file.contains(",SN1,Küche,") && file.contains("'=called"), "{file}");

    admin.add_user("reader@example.com", AdminRole::Viewer, &["Default"]).await;
    let customer = ConsoleClient::new(&admin).log_in("reader@example.com").await;
    for path in
        ["/alerts?state=open", "/alerts?state=open&format=csv", "/sites/acme-berlin/devices/d1?tab=activity"]
    {
        let page = customer.send(&format!("GET {path}"), "").await.text;
        assert!(page.contains("ow toner") && !page.contains("=called"), "{path}: {page}");
    }
    assert!(customer.send("GET /alerts?state=open&q=called", "").await.text.contains("No alert matches"));

    // A repeated report keeps the alert acknowledged, but raising it again makes it a to-do. The notes stay.
    site.send(&[alert("a", true)]).await;
    assert_eq!(listed(&client, "state=acknowledged").await, "a");
    site.send(&[alert("a", false), alert("b", false)]).await;
    let result = act(&client, 200, json!({"ids": ["a", "c"], "action": "acknowledge"})).await;
    assert_eq!(result, json!({"changed": 1, "cleared": 1}));
    site.send(&["a", "b"].map(|id| AlertNews { raises: 2, ..alert(id, true) })).await;
    assert_eq!(listed(&client, "state=todo").await + &listed(&client, "state=todo&q=called").await, "aba");

    let refused = client.send("POST /alerts", "action=acknowledge&note=keep+me").await;
    assert!(refused.status == 422 && refused.text.contains("value=\"keep me\""), "{refused:?}");

    let all = format!("action=snooze&for=1d&all={}", now().rfc3339());
    assert_eq!(client.send("POST /alerts?q=SN0", &all).await.status, 303);
    assert_eq!(listed(&client, "state=snoozed").await, "b");
    assert_eq!(admin.store.audit_log("alert.snooze", None, 10).await.unwrap().len(), 2);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn only_recent_alert_changes_are_queued_for_notification_and_each_only_once() {
    let (dir, admin, cluster) = enrolled().await;
    let dir = dir.path();
    let client = operator(&admin).await;
    add_paused_destination(dir).await;
    database::execute(dir, "INSERT INTO equipment (site, device, managed, search) VALUES (1, 'd2', 0, '')")
        .await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;

    let aged = |id, ms| AlertNews { raised_at_ms: now().0 - ms, ..alert(id, true) };
    site.send(&[aged("before enrolment", 600_000)]).await;
    database::execute(dir, "UPDATE sites SET enrolled_at_ms = 1").await;
    let unmanaged = AlertNews { device: "d2".to_owned(), ..fresh("unmanaged", true, 1) };
    site.send(&[aged("backlog", 5 * HOUR_MS), alert("backlog", false), fresh("over", false, 1), unmanaged])
        .await;
    assert!(queued(dir).await.is_empty());

    let history = [fresh("a", true, 1), fresh("a", false, 1), fresh("a", true, 2)];
    site.send(&history).await;
    site.next_seq -= 3;
    site.send(&history).await;
    assert_eq!(queued(dir).await, ["open a", "cleared a", "open a"]);

    act(&client, 200, json!({"ids": ["a"], "action": "snooze", "for": "2h"})).await;
    site.send(&[fresh("a", false, 2), fresh("a", true, 3), fresh("a", false, 3)]).await;
    announce_due_alerts(&admin.store, now()).await.unwrap();
    assert_eq!(queued(dir).await.len(), 3, "it is snoozed");
    announce_due_alerts(&admin.store, Millis(now().0 + 3 * HOUR_MS)).await.unwrap();
    assert_eq!(queued(dir).await[3..], ["cleared a"]);

    site.send(&[fresh("a", true, 4), fresh("a", false, 4), fresh("a", true, 5), fresh("b", true, 1)]).await;
    assert_eq!(queued(dir).await[4..], ["open a", "open b"], "it is flapping");

    assert!(revoke_site(&admin.store, "acme-berlin", now()).await.unwrap());
    announce_due_alerts(&admin.store, now()).await.unwrap();
    assert_eq!(queued(dir).await[6..], ["cleared b"]);
    admin.stop().await;
}

fn loss(printers: u32, repeats: u32) -> AlertNews {
    AlertNews {
        rule: "printers lost".to_owned(),
        device: String::new(),
        subject: "network/any:10.20.1.0/24/refused".to_owned(),
        headline: format!("{printers} printers in Office (10.20.1.0/24)"),
        what: format!("{printers} printers do not answer."),
        repeats,
        ..fresh("a", true, 1)
    }
}

#[apply(test_on_both)]
async fn open_alert_follows_its_site_and_is_sent_again_only_when_the_loss_has_grown() {
    let (dir, admin, cluster) = enrolled().await;
    let dir = dir.path();
    let client = operator(&admin).await;
    add_paused_destination(dir).await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;

    site.send(&[loss(10, 0), loss(12, 0)]).await;
    let shown = client.expect(200, "GET /api/v1/alerts?q=office", "").await;
    assert_eq!(
        (&shown[0]["title"], &shown[0]["what"]),
        (&json!(loss(12, 0).headline), &json!(loss(12, 0).what))
    );
    assert_eq!(queued(dir).await, ["open a"]);

    act(&client, 200, json!({"ids": ["a"], "action": "acknowledge"})).await;
    site.send(&[loss(13, 0)]).await;
    assert_eq!(listed(&client, "state=acknowledged").await, "a");
    site.send(&[loss(26, 1), loss(27, 1), loss(13, 0), loss(27, 1)]).await;
    assert_eq!(queued(dir).await, ["open a"; 2]);
    assert_eq!(listed(&client, "state=todo").await, "a");

    act(&client, 200, json!({"ids": ["a"], "action": "snooze", "for": "2h"})).await;
    site.send(&[loss(60, 2), loss(130, 3)]).await;
    announce_due_alerts(&admin.store, now()).await.unwrap();
    assert_eq!(queued(dir).await.len(), 2, "it is snoozed");
    for _ in 0..2 {
        announce_due_alerts(&admin.store, Millis(now().0 + 3 * HOUR_MS)).await.unwrap();
        assert_eq!(queued(dir).await, ["open a"; 3]);
    }

    site.send(&[AlertNews { open: false, cleared_at_ms: now().0, ..loss(130, 3) }]).await;
    site.send(&[AlertNews { raises: 3, ..loss(5, 0) }, AlertNews { raises: 3, ..loss(20, 1) }]).await;
    assert_eq!(queued(dir).await[3..], ["cleared a", "open a", "open a"], "flapping does not postpone it");

    site.send(&[AlertNews { id: "b".to_owned(), ..loss(26, 1) }]).await;
    assert_eq!(queued(dir).await[6..], ["open b"], "it grew before its first report");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn home_page_shows_a_loss_before_newer_alerts() {
    let (_dir, admin, cluster) = enrolled().await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;
    site.send(&[AlertNews { raised_at_ms: now().0 - HOUR_MS, ..loss(26, 0) }]).await;
    site.send(&["b", "c", "d", "e", "f"].map(|id| fresh(id, true, 1))).await;

    let first = alerts_to_do(&admin.store, now()).await.unwrap().first;
    assert_eq!((first.len(), first[0].id.as_str()), (5, "a"));
    let page = operator(&admin).await.send("GET /", "").await.text;
    assert!(page.contains("Printers lost: 26 printers in Office (10.20.1.0/24)"), "{page}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn alert_that_arrives_hours_late_is_sent_only_if_it_is_still_open() {
    let (dir, admin, cluster) = enrolled().await;
    add_paused_destination(dir.path()).await;
    database::execute(dir.path(), "UPDATE sites SET enrolled_at_ms = 1").await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;

    let aged = |id| AlertNews { raised_at_ms: now().0 - 5 * HOUR_MS, ..alert(id, true) };
    site.send(&[aged("lasting"), aged("over")]).await;
    site.send(&[alert("over", false)]).await;
    announce_due_alerts(&admin.store, Millis(now().0 + HOUR_MS / 20)).await.unwrap();
    assert_eq!(queued(dir.path()).await, ["open lasting"]);

    site.send(&[alert("lasting", false)]).await;
    assert_eq!(queued(dir.path()).await, ["open lasting", "cleared lasting"]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_is_overdue_after_its_configured_delay() {
    let (_dir, admin, _) = enrolled().await;
    let root = ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let patch = "PATCH /api/v1/sites/acme-berlin";
    let post = "POST /sites/acme-berlin/manage";

    root.expect(400, patch, r#"{"site": "renamed", "overdue_after": "1s"}"#).await;
    assert_eq!(root.expect(200, patch, r#"{"overdue_after": "3d"}"#).await["overdue_after"], "3d");
    assert!(root.send("GET /sites/acme-berlin/manage", "").await.text.contains("value=\"3d\""));

    let refused = root.send(post, "name=renamed&overdue_after=soon").await;
    assert!(refused.status == 400 && refused.text.contains("value=\"soon\""), "{refused:?}");
    assert_eq!(root.send(post, "name=acme-berlin&overdue_after=16+hours").await.status, 303);
    assert_eq!(admin.store.audit_log("site.overdue-after", None, 10).await.unwrap().len(), 2);

    for (hours, open) in [(15, 0), (17, 1)] {
        raise_overdue_alerts(&admin.store, Millis(now().0 + hours * HOUR_MS)).await.unwrap();
        assert_eq!(count_open_alerts(&admin.store).await.unwrap(), open, "after {hours} hours");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn alert_changes_within_one_millisecond_are_all_queued() {
    let (dir, admin, cluster) = enrolled().await;
    add_paused_destination(dir.path()).await;
    let mut site = AlertSender::new(cluster.welcomed(admin.listen, 1, 5).await.0).await;

    let cleared_at_ms = now().0;
    let cleared = |raises| AlertNews { cleared_at_ms, ..fresh("a", false, raises) };
    site.send(&[fresh("a", true, 1), cleared(1), fresh("a", true, 2), cleared(2), fresh("a", true, 3)]).await;
    assert_eq!(queued(dir.path()).await, ["open a", "cleared a", "open a", "cleared a", "open a"]);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn overdue_site_has_one_alert_until_it_reconnects() {
    let (dir, admin, cluster) = enrolled().await;
    add_paused_destination(dir.path()).await;
    admin.add_site("never enrolled").await;
    raise_overdue_alerts(&admin.store, now()).await.unwrap();
    assert_eq!(count_open_alerts(&admin.store).await.unwrap(), 0);

    database::execute(dir.path(), "UPDATE sites SET last_message_ms = 1700000000123 WHERE key = 1").await;
    let other_server = crate::site::open(dir.path()).await;
    let raised =
        tokio::join!(raise_overdue_alerts(&admin.store, now()), raise_overdue_alerts(&other_server, now()));
    raised.0.and(raised.1).unwrap();
    clear_overdue_alerts(&admin.store, now()).await.unwrap();
    let to_do = alerts_to_do(&admin.store, now()).await.unwrap();
    assert_eq!(
        (to_do.count, to_do.first[0].what.as_str()),
        (1, "No contact with the site since 14 Nov 2023, 22:13")
    );

    // The digest in the Welcome omits this alert, and the site's list of open alerts does not clear it.
    let (mut link, digest) = welcome_with_digest(&admin, &cluster, 5).await;
    assert_eq!(digest, sha256(""));
    link.send(5, from_site::What::OpenAlerts(OpenAlerts::default())).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 1)).await), 1);

    let cleared =
        tokio::join!(clear_overdue_alerts(&admin.store, now()), clear_overdue_alerts(&other_server, now()));
    cleared.0.and(cleared.1).unwrap();
    let alerts = quire_admin::alerts::alerts(&admin.store, None, 10, 0).await.unwrap();
    assert_eq!((alerts.len(), alerts[0].why.as_str()), (1, "the site has connected again"));
    assert_eq!(queued(dir.path()).await, ["open site overdue", "cleared site overdue"]);
    other_server.close().await;
    admin.stop().await;
}
