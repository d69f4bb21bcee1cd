//! Tests of sites and users that change their customer, and of the console behind a proxy.

use quire_admin::store::accounts::AdminRole;
use quire_admin::store::accounts::tokens::NewApiToken;
use quire_admin_console::server::Server;
use quire_proto::enrollment::EnrollmentString;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use crate::site::http::{ConsoleClient, rights};
use crate::site::{AdminFixture, MockSiteCluster, database, enrolled, entries, now, options, received};

/// A client with an admin's token. An empty `customers` means all customers.
async fn admin_of(admin: &AdminFixture, customers: &[&str]) -> ConsoleClient {
    ConsoleClient::new(admin).with_token(&admin.add_token("admin", AdminRole::Admin, customers).await)
}

/// Some fields of each line of a listing.
async fn listed(client: &ConsoleClient, listing: &str, fields: &[&str]) -> Value {
    let lines = client.expect(200, &format!("GET /api/v1/{listing}"), "").await;
    let pick = |line: &Value| -> Value { fields.iter().map(|field| line.pointer(field).cloned()).collect() };
    lines.as_array().unwrap().iter().map(pick).collect()
}

#[apply(test_on_both)]
async fn cluster_enrolled_for_another_customer_brings_no_earlier_data() {
    let (_dir, admin, mut cluster) = enrolled().await;
    admin.store.add_customer("Buyer", now()).await.unwrap();
    let root = admin_of(&admin, &[]).await;
    let seller = admin_of(&admin, &["Default"]).await;
    let buyer = admin_of(&admin, &["Buyer"]).await;

    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(received(link.batch(5, 1, entries(1, 6)).await), 6);
    seller.expect(200, "POST /api/v1/sites/acme-berlin/revoke", "").await;

    let added = buyer.expect(201, "POST /api/v1/sites", r#"{"site": "bought"}"#).await;
    cluster.enroll(&admin, added["code"].as_str().unwrap()).await;
    assert_eq!(listed(&buyer, "devices?all=true", &["/id"]).await, json!([]));
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;
    assert_eq!(received(link.batch(6, 7, entries(7, 15)).await), 15);

    // The dealer sees the same usage for a site as its customer does.
    for (client, site, pages) in [(&seller, "acme-berlin", 3), (&buyer, "bought", 6)] {
        let fields = ["/site", "/used/total"];
        let expected = json!([[site, 3 * pages]]);
        assert_eq!(listed(client, "usage/sums?from=2023-11-01", &fields).await, expected);
        assert_eq!(
            listed(&root, &format!("usage/sums?from=2023-11-01&site={site}"), &fields).await,
            expected
        );
        assert_eq!(listed(client, "readings", &["/site"]).await, json!(vec![[site]; pages + 3]));
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn moving_a_site_also_moves_its_revoked_enrolments_but_no_other_site() {
    let (_dir, admin, mut cluster) = enrolled().await;
    admin.store.add_customer("Buyer", now()).await.unwrap();
    let root = admin_of(&admin, &[]).await;
    let to_buyer = r#"{"customer": "Buyer"}"#;
    root.expect(200, "POST /api/v1/sites/acme-berlin/revoke", "").await;
    cluster.enroll(&admin, &admin.add_site("hamburg").await).await;
    MockSiteCluster::new(8, 1).enroll(&admin, &admin.add_site("acme-berlin").await).await;

    root.expect(200, "PATCH /api/v1/sites/acme-berlin", to_buyer).await;
    let owners = json!([["acme-berlin", "Buyer"], ["hamburg", "Default"], ["acme-berlin", "Buyer"]]);
    assert_eq!(listed(&root, "sites", &["/site", "/customer"]).await, owners);

    root.expect(200, "PATCH /api/v1/sites/hamburg", to_buyer).await;
    assert_eq!(listed(&root, "sites", &["/customer"]).await, json!([["Buyer"], ["Buyer"], ["Buyer"]]));
    admin.stop().await;
}

#[apply(test_on_both)]
async fn session_and_event_stream_follow_changes_of_the_users_rights() {
    let (_dir, admin, _) = enrolled().await;
    admin.store.add_customer("Other", now()).await.unwrap();
    admin.add_user("ann@example.com", AdminRole::Operator, &["Default", "Other"]).await;
    let root = admin_of(&admin, &[]).await;
    let ann = ConsoleClient::new(&admin).log_in("ann@example.com").await;
    let mut events = ann.open("GET /events", "").await;
    ann.expect(200, "GET /api/v1/sites/acme-berlin", "").await;

    root.expect(200, "PATCH /api/v1/users/ann@example.com", r#"{"customers": ["Other"]}"#).await;
    assert!(events.chunk().await.unwrap().unwrap().starts_with(b"event: change"));
    ann.expect(404, "GET /api/v1/sites/acme-berlin", "").await;

    root.expect(204, "DELETE /api/v1/users/ann@example.com", "").await;
    let ended = tokio::time::timeout(std::time::Duration::from_secs(30), events.text()).await;
    ended.expect("the stream ends").unwrap();
    ann.expect(401, "GET /api/v1/sites", "").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn proxy_that_rewrites_the_host_allows_login_but_no_changes() {
    let (_dir, admin, _) = enrolled().await;
    let direct = ConsoleClient::new(&admin);
    direct.with("authorization", "Basic eDp5").expect(200, "GET /api/v1/sites", "").await;
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;

    let proxied = direct.with("x-forwarded-for", "192.0.2.7").with("origin", "http://quire.example");
    proxied.expect(200, "GET /readyz", "").await;
    proxied.with("x-forwarded-host", "other.example").expect(403, "POST /logout", "").await;
    let ann = proxied.log_in("ann@example.com").await;
    ann.expect(200, "GET /", "").await;
    ann.expect(403, "POST /customers", "name=Acme").await;
    ann.expect(303, "POST /logout", "").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn without_a_public_address_the_connection_string_names_the_browsers_host() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = options(dir.path(), database::url_for(dir.path()).await);
    options.listen = ([0, 0, 0, 0], 0).into();
    options.login = quire_admin_console::console::LoginRequirement::Always;
    let stop = CancellationToken::new();
    let server = Server::start(&options, stop.clone()).await.unwrap();
    let new = NewApiToken { name: None, rights: rights(AdminRole::Admin, &[]), ttl: None };
    let token = server.store().create_api_token(&new, now()).await.unwrap().1;

    let hostname = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap();
    let hosts = [
        ("quire.example:8480", "quire.example"),
        ("[2001:db8::1]", "[2001:db8::1]"),
        ("127.0.0.1", hostname.trim()),
    ];
    for (n, (host, expected)) in hosts.into_iter().enumerate() {
        let body = format!(r#"{{"site": "site {n}"}}"#);
        let request = format!(
            "POST /api/v1/sites HTTP/1.1\r\nhost: {host}\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let mut stream = tokio::net::TcpStream::connect(server.console()).await.unwrap();
        let mut reply = String::new();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_string(&mut reply).await.unwrap();

        let added: Value = serde_json::from_str(reply.split_once("\r\n\r\n").unwrap().1).unwrap();
        let connect: EnrollmentString = added["connect"].as_str().unwrap().parse().unwrap();
        assert_eq!(connect.upstream, format!("https://{expected}:{}", server.listen().port()));
    }

    stop.cancel();
    server.wait().await.unwrap();
}
