//! Links, connection strings, jobs, tokens and open pages stop working when their creator loses the rights behind
//! them.

use quire_admin::store::accounts::AdminRole;
use quire_proto::upstream::to_site;
use serde_json::Value;

use super::{between, post_to};
use crate::site::http::{ConsoleClient, PASSWORD};
use crate::site::{AdminFixture, MockSiteCluster, database, enrolled, now};

/// Adds the customer Other and an admin of all customers, and logs that admin in.
async fn log_in_root(admin: &AdminFixture) -> ConsoleClient {
    admin.store.add_customer("Other", now()).await.unwrap();
    admin.add_user("root@example.com", AdminRole::Admin, &[]).await;
    ConsoleClient::new(admin).log_in("root@example.com").await
}

async fn assert_cancelled(admin: &AdminFixture, connection_string: &Value) {
    let refused = MockSiteCluster::new(8, 1)
        .try_enroll(admin, connection_string["code"].as_str().unwrap())
        .await
        .unwrap_err();
    assert!(refused.message().contains("was cancelled"), "{refused}");
}

#[apply(test_on_both)]
async fn moving_a_site_cancels_its_connection_string_waiting_jobs_and_open_pages() {
    let (_dir, admin, cluster) = enrolled().await;
    let root = log_in_root(&admin).await;
    admin.add_user("ann@example.com", AdminRole::Admin, &["Default"]).await;
    let ann = ConsoleClient::new(&admin).log_in("ann@example.com").await;

    // The string is cancelled whichever user made it, because the first customer has it.
    let connection_string = root.expect(200, "POST /api/v1/sites/acme-berlin/code", "").await;
    let sweep = r#"{"site": "acme-berlin", "kind": "sweep"}"#;
    let lapsed = ann.expect(202, "POST /api/v1/jobs", sweep).await;
    let kept = root.expect(202, "POST /api/v1/jobs", sweep).await;
    let page = ann.send("GET /sites/acme-berlin/manage", "").await.text;
    let access_check = format!("GET {}", between(&page, "data-access=\"", "\"").replace("&#38;", "&"));
    ann.expect(204, &access_check, "").await;

    root.expect(200, "PATCH /api/v1/sites/acme-berlin", r#"{"customer": "Other"}"#).await;
    assert_cancelled(&admin, &connection_string).await;
    ann.expect(205, &access_check, "").await;
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    let sent = link.next().await;
    assert!(matches!(&sent, Some(to_site::What::Job(job)) if kept["id"] == job.id), "{sent:?}");
    let lapsed = root.expect(200, &format!("GET /api/v1/jobs/{}", lapsed["id"].as_str().unwrap()), "").await;
    assert!(lapsed["detail"].as_str().unwrap().contains("no longer has access"), "{lapsed}");

    root.expect(200, "PATCH /api/v1/sites/acme-berlin", r#"{"customer": "Default"}"#).await;
    assert_cancelled(&admin, &connection_string).await;
    root.expect(200, "PATCH /api/v1/users/ann@example.com", r#"{"role": "viewer"}"#).await;
    ann.with("accept", "text/html").expect(205, &access_check, "").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn tokens_links_and_connection_strings_stop_working_when_their_creator_loses_rights() {
    let (_dir, admin, _) = enrolled().await;
    let root = log_in_root(&admin).await;
    let anonymous = ConsoleClient::new(&admin);
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
    let new_token = r#"{"name": "ci", "role": "admin", "all_customers": true}"#;
    let client_with = |token: &Value| anonymous.with_token(token["token"].as_str().unwrap());

    let losses = [
        ("PATCH", r#"{"role": "operator"}"#),
        ("PATCH", r#"{"customers": ["Other"]}"#),
        ("PATCH", r#"{"disabled": true}"#),
        ("DELETE", ""),
    ];
    for (method, loss) in losses {
        let ann = anonymous.log_in("ann@example.com").await;
        let token = client_with(&ann.expect(201, "POST /api/v1/tokens", new_token).await);
        let derived = token.expect(201, "POST /api/v1/tokens", new_token).await;
        let reset = ann.expect(200, "POST /api/v1/users/root@example.com/link", "").await;
        let connection_string = token.expect(200, "POST /api/v1/sites/acme-berlin/code", "").await;
        let show_reset = post_to(&reset).replace("POST", "GET");
        anonymous.expect(200, &show_reset, "").await;

        assert!(root.send(&format!("{method} /api/v1/users/ann@example.com"), loss).await.status < 300);
        anonymous.expect(404, &post_to(&reset), &format!("password={PASSWORD}&repeated={PASSWORD}")).await;
        for suspended in [&token, &client_with(&derived)] {
            suspended.expect(401, "GET /api/v1/sites", "").await;
        }
        root.expect(200, &format!("POST /api/v1/tokens/{}/take-over", derived["id"].as_str().unwrap()), "")
            .await;
        client_with(&derived).expect(200, "GET /api/v1/sites", "").await;

        if method == "DELETE" {
            admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
        }
        let restore = r#"{"role": "admin", "all_customers": true, "disabled": false}"#;
        root.expect(200, "PATCH /api/v1/users/ann@example.com", restore).await;
        token.expect(if method == "DELETE" { 401 } else { 200 }, "GET /api/v1/sites", "").await;
        anonymous.expect(404, &show_reset, "").await;
        assert_cancelled(&admin, &connection_string).await;
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn issued_credentials_survive_unrelated_changes_but_expire_with_the_issuing_token() {
    let (dir, admin, mut cluster) = enrolled().await;
    let root = log_in_root(&admin).await;
    let anonymous = ConsoleClient::new(&admin);
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
    let ann = anonymous.log_in("ann@example.com").await;
    let token = ann
        .expect(201, "POST /api/v1/tokens", r#"{"name": "ci", "role": "admin", "customers": ["Default"]}"#)
        .await;
    let token = anonymous.with_token(token["token"].as_str().unwrap());
    let invitation = r#"{"email": "bob@example.com", "role": "viewer", "customers": ["Default"]}"#;
    let show_link =
        post_to(&token.expect(201, "POST /api/v1/users", invitation).await).replace("POST", "GET");
    let connection_string = ann.expect(200, "POST /api/v1/sites/acme-berlin/code", "").await;

    root.expect(200, "PATCH /api/v1/users/ann@example.com", r#"{"customers": ["Default"]}"#).await;
    root.expect(200, "PATCH /api/v1/sites/acme-berlin", r#"{"site": "Berlin"}"#).await;
    anonymous.expect(200, &show_link, "").await;
    cluster.enroll(&admin, connection_string["code"].as_str().unwrap()).await;

    let connection_string = token.expect(201, "POST /api/v1/sites", r#"{"site": "Bonn"}"#).await;
    database::execute(dir.path(), "UPDATE api_tokens SET expires_at_ms = 1").await;
    anonymous.expect(404, &show_link, "").await;
    assert_cancelled(&admin, &connection_string).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn one_viewer_cannot_hold_all_event_streams() {
    let (_dir, admin, _) = enrolled().await;
    let root = log_in_root(&admin).await;
    admin.add_user("ann@example.com", AdminRole::Viewer, &[]).await;
    let ann = ConsoleClient::new(&admin).log_in("ann@example.com").await;
    let mut streams = Vec::new();
    for _ in 0..20 {
        streams.push(ann.open("GET /events", "").await);
    }

    assert_eq!(streams.iter().filter(|stream| stream.status() == 200).count(), 16);

    ConsoleClient::new(&admin).log_in("ann@example.com").await.expect(429, "GET /events", "").await;
    root.expect(200, "GET /events", "").await;
    drop(streams);
    admin.stop().await;
}

#[apply(test_on_both)]
async fn only_an_admin_of_all_customers_resumes_an_archived_customer() {
    let (dir, admin, _) = enrolled().await;
    let root = log_in_root(&admin).await;
    let own =
        ConsoleClient::new(&admin).with_token(&admin.add_token("own", AdminRole::Admin, &["Other"]).await);
    let archive = "UPDATE customers SET ends_ms = 1700000000000, end_entered_ms = 1700000000000, archived_ms = 1700400000000
        WHERE name = 'Other'";
    database::execute(dir.path(), archive).await;

    let contract = "POST /api/v1/customers/Other/contract";
    let undo = r#"{"undo": true}"#;
    // A new last day would also take the customer out of the archive.
    for change in [undo, "{}"] {
        own.expect(403, contract, change).await;
    }

    for (client, has_button) in [(&own, false), (&root, true)] {
        assert_eq!(
            client.send("GET /customers/Other", "").await.text.contains("Resume contract"),
            has_button
        );
    }

    root.expect(200, contract, undo).await;
    admin.stop().await;
}
