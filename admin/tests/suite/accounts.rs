//! Tests of logins, links, tokens and site management through HTTP, and of the console's HTTPS.

mod bodies;
mod credentials;
mod grants;
mod open_console;
mod restored;
mod sso;

use std::sync::Arc;
use std::time::Duration;

use quire_admin::store::accounts::AdminRole;
use quire_admin_console::console::ConsoleTlsFiles;
use quire_admin_console::server::Server;
use rustls_pki_types::{CertificateDer, ServerName};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use crate::site::http::{ConsoleClient, PASSWORD, rights};
use crate::site::{AdminFixture, MockSiteCluster, database, enrolled, entries, now, options, received};

/// The `POST` of the page that an invitation or reset link opens.
fn post_to(link: &Value) -> String {
    format!("POST /welcome/{}", link["link"].as_str().unwrap().rsplit('/').next().unwrap())
}

/// The text of a page after the first `start`, up to `end`.
fn between<'p>(page: &'p str, start: &str, end: &str) -> &'p str {
    page.split_once(start)
        .and_then(|(_, rest)| rest.split_once(end))
        .unwrap_or_else(|| panic!("no {start} in {page}"))
        .0
}

#[apply(test_on_both)]
async fn invitations_tokens_and_sessions_expire_or_are_revoked_and_the_last_admin_stays() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let anonymous = ConsoleClient::new(&admin);
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
    let ann = anonymous.log_in("ANN@example.com").await;
    let password_form = format!("password={PASSWORD}&repeated={PASSWORD}");

    // An admin who has not accepted the invitation cannot log in, and so does not count.
    ann.expect(400, "POST /api/v1/users", r#"{"email": "bob@example.com", "role": "admin"}"#).await;
    let bob = r#"{"email": "bob@example.com", "role": "admin", "all_customers": true}"#;
    let replaced_link = ann.expect(201, "POST /api/v1/users", bob).await;
    ann.expect(409, "POST /api/v1/users", bob).await;
    ann.expect(409, "DELETE /api/v1/users/ann@example.com", "").await;
    for change in [r#"{"role": "operator"}"#, r#"{"customers": ["default"]}"#] {
        ann.expect(409, "PATCH /api/v1/users/ann@example.com", change).await;
    }

    let link = ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
    anonymous.expect(404, &post_to(&replaced_link), &password_form).await;
    anonymous.expect(403, "POST /login", "email=bob@example.com&password=").await;
    for wrong in ["password=short&repeated=short", "password=long-enough&repeated=but-different"] {
        anonymous.expect(400, &post_to(&link), wrong).await;
    }
    let bob = anonymous.with("cookie", &anonymous.send(&post_to(&link), &password_form).await.cookies());
    assert_eq!(bob.expect(200, "GET /api/v1/me", "").await["name"], "bob@example.com");
    anonymous.expect(404, &post_to(&link), &password_form).await;

    // A reset ends the sessions, and a change of rights applies to those that are open.
    let reset = ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
    let new_bob = anonymous.with("cookie", &anonymous.send(&post_to(&reset), &password_form).await.cookies());
    bob.expect(401, "GET /api/v1/sites", "").await;
    let unused_link = ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
    ann.expect(200, "PATCH /api/v1/users/bob@example.com", r#"{"role": "viewer"}"#).await;
    new_bob.expect(403, "GET /api/v1/users", "").await;
    anonymous.expect(404, &post_to(&unused_link), &password_form).await;
    new_bob.expect(303, "POST /logout", "").await;
    new_bob.expect(401, "GET /api/v1/sites", "").await;

    let new_token = r#"{"name": "=ci", "role": "viewer", "customers": ["Default"], "ttl": "2h"}"#;
    let token = ann.expect(201, "POST /api/v1/tokens", new_token).await;
    let millis = |key: &str| token[key].as_str().unwrap().parse::<quire_proto::id::Millis>().unwrap().0;
    assert_eq!(millis("expires_at") - millis("created_at"), 7_200_000);
    let secret = token["token"].as_str().unwrap();
    anonymous.with_token(secret).expect(200, "GET /api/v1/sites", "").await;
    assert!(ann.send("GET /tokens?format=csv", "").await.text.contains(",'=ci,"));

    let audit = ann.send("GET /audit.csv", "").await.text;
    assert!(!audit.contains(PASSWORD) && !audit.contains(secret.rsplit('_').next().unwrap()), "{audit}");
    let page = ann.send("GET /api/v1/audit?q=USER.CHANGE&limit=1", "").await;
    let entry = &page.json()[0];
    let summary = json!([entry["by"], entry["address"], entry["target"], entry["detail"]]);
    let change = "viewer for all customers; was admin for all customers";
    assert_eq!(summary, json!(["ann@example.com", "127.0.0.1", "bob@example.com", change]));
    let next = page.headers["link"].to_str().unwrap().split(['<', '>']).nth(1).unwrap();
    assert_eq!(ann.expect(200, &format!("GET /api/v1/audit{next}"), "").await, json!([]));

    let expired_link = ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
    let expire = "UPDATE api_tokens SET expires_at_ms = 1; UPDATE sessions SET expires_at_ms = 1;
        UPDATE password_links SET expires_at_ms = 1";
    database::execute(dir.path(), expire).await;
    for expired in [&anonymous.with_token(secret), &ann] {
        expired.expect(401, "GET /api/v1/sites", "").await;
    }
    anonymous.expect(404, &post_to(&expired_link), &password_form).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn password_guessing_is_rate_limited_and_a_totp_code_works_once() {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    let anonymous = ConsoleClient::new(&admin);
    for email in ["ann@example.com", "bob@example.com"] {
        admin.add_user(email, AdminRole::Viewer, &[]).await;
    }

    let known_browser = anonymous.log_in("ann@example.com").await;
    for email in ["ann@example.com", "nobody@example.com"] {
        for _ in 0..5 {
            anonymous.expect(403, "POST /login", &format!("email={email}&password=guessing")).await;
        }
        let refused = anonymous.send("POST /login", &format!("email={email}&password={PASSWORD}")).await;
        assert!(refused.status == 429 && refused.headers.contains_key("retry-after"), "{refused:?}");
    }

    known_browser.log_in("ann@example.com").await;
    let bob = anonymous.log_in("bob@example.com").await;

    bob.expect(303, "POST /account/totp/begin", "current=not-the-password").await;
    bob.expect(303, "GET /account/totp", "").await;
    bob.expect(303, "POST /account/totp/begin", &format!("current={PASSWORD}")).await;
    let page = bob.send("GET /account/totp", "").await.text;
    let key = page.split("</textarea>").next().unwrap().rsplit('>').next().unwrap();
    let app =
        totp_rs::Builder::new().with_secret(totp_rs::Secret::try_from_base32(key).unwrap()).build().unwrap();
    let code_in = |seconds: u64| app.generate(now().0 / 1000 + seconds).to_string();
    let current = code_in(0);
    let next = code_in(30);
    bob.expect(200, "POST /account/totp", &format!("code={current}")).await;

    let login = |code: &str| format!("email=bob@example.com&password={PASSWORD}&code={code}");
    let prompt = anonymous.send("POST /login", &login("")).await;
    assert_eq!((prompt.status, prompt.cookies().as_str()), (200, ""));
    let ticket = prompt.text.split(r#"name="ticket" value=""#).nth(1).unwrap().split('"').next().unwrap();
    anonymous.with("cookie", &format!("quire_admin={ticket}")).expect(401, "GET /api/v1/sites", "").await;
    anonymous.expect(403, "POST /login", &login(&current)).await;
    anonymous.expect(303, "POST /login", &login(&next)).await;
    for _ in 0..5 {
        anonymous.expect(403, "POST /login", &login(&next)).await;
    }
    anonymous.expect(429, "POST /login", &login("000000")).await;

    // A reset link does not replace the second factor.
    let root = anonymous.with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let link = root.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
    let reset = anonymous.send(&post_to(&link), &format!("password={PASSWORD}&repeated={PASSWORD}")).await;
    assert!(reset.status == 303 && !reset.cookies().contains("quire_admin="), "{reset:?}");
    root.expect(204, "DELETE /api/v1/users/bob@example.com/totp", "").await;
    anonymous.log_in("bob@example.com").await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn site_keeps_its_readings_through_reenrollment_rename_and_change_of_customer() {
    let (_dir, admin, mut cluster) = enrolled().await;
    let anonymous = ConsoleClient::new(&admin);
    let root = anonymous.with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 5).await;
    assert_eq!(root.expect(200, "GET /api/v1/sites/acme-berlin", "").await["customer"], "Default");

    let replaced = root.expect(200, "POST /api/v1/sites/acme-berlin/code", "").await;
    let renewed = root.expect(200, "POST /api/v1/sites/acme-berlin/code", "").await;
    let connect: quire_proto::enrollment::EnrollmentString =
        renewed["connect"].as_str().unwrap().parse().unwrap();
    assert_eq!((&connect.upstream, &connect.pin_text()), (&format!("https://{}", admin.listen), &admin.pin));
    assert_eq!(received(link.batch(5, 1, entries(1, 3)).await), 3, "it reports until the string is used");
    assert!(MockSiteCluster::new(8, 1).try_enroll(&admin, replaced["code"].as_str().unwrap()).await.is_err());

    cluster.enroll(&admin, &connect.code).await;
    assert!(link.refused().await.0.starts_with("revoked"));
    assert!(MockSiteCluster::new(8, 1).try_enroll(&admin, &connect.code).await.is_err());
    let (mut link, _) = cluster.welcomed(admin.listen, 1, 6).await;

    root.expect(201, "POST /api/v1/customers", r#"{"customer": "Nielsen A/S"}"#).await;
    root.expect(409, "POST /api/v1/customers", r#"{"customer": " nielsen a/s"}"#).await;
    admin.add_site("closed").await;
    root.expect(200, "POST /api/v1/sites/closed/revoke", "").await;
    root.expect(409, "PATCH /api/v1/sites/acme-berlin", r#"{"site": "Closed"}"#).await;
    root.expect(400, "PATCH /api/v1/sites/acme-berlin", r#"{"site": ".."}"#).await;
    root.expect(200, "PATCH /api/v1/sites/acme-berlin", r#"{"site": "Århus #2", "customer": "Nielsen A/S"}"#)
        .await;

    assert_eq!(received(link.batch(6, 4, entries(4, 4)).await), 4);
    for (customer, readings) in [("Nielsen A/S", 4), ("Default", 0)] {
        let viewer = anonymous.with_token(&admin.add_token("viewer", AdminRole::Viewer, &[customer]).await);
        let listed = viewer.expect(200, "GET /api/v1/readings", "").await;
        assert_eq!(
            listed.as_array().unwrap().iter().filter(|line| line["site"] == "Århus #2").count(),
            readings
        );
    }

    root.expect(404, "GET /api/v1/sites/acme-berlin", "").await;
    root.expect(409, "DELETE /api/v1/customers/Nielsen%20A%2FS", "").await;
    root.expect(200, "PATCH /api/v1/customers/default", r#"{"customer": "Walk-in"}"#).await;
    assert_eq!(root.expect(201, "POST /api/v1/sites", r#"{"site": "shop"}"#).await["customer"], "Walk-in");
    root.expect(201, "POST /api/v1/customers", r#"{"customer": "Typo"}"#).await;
    root.expect(204, "DELETE /api/v1/customers/typo", "").await;
    admin.stop().await;
}

/// Logs in over TLS, trusting only `certificate`, and returns the response.
async fn log_in_over_tls(server: &Server, certificate: &CertificateDer<'static>) -> std::io::Result<String> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate.clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(Arc::new(quire_proto::tls::provider()));
    let config = config
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();

    let tcp = tokio::net::TcpStream::connect(server.console()).await?;
    let name = ServerName::try_from("localhost").unwrap();
    let mut stream = tokio_rustls::TlsConnector::from(Arc::new(config)).connect(name, tcp).await?;

    let body = format!("email=ann@example.com&password={PASSWORD}");
    let head = "POST /login HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-type: application/x-www-form-urlencoded";
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;

    let mut response = String::new();
    stream.read_to_string(&mut response).await?;
    Ok(response)
}

#[apply(test_on_both)]
async fn https_reloads_its_files_and_keeps_the_old_pair_until_key_and_certificate_match() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = [(); 2].map(|()| rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap());
    let files =
        ConsoleTlsFiles { certificate: dir.path().join("console.crt"), key: dir.path().join("console.key") };
    let mut options = options(dir.path(), database::url_for(dir.path()).await);
    options.web.tls = Some(files.clone());

    std::fs::write(&files.certificate, old.cert.pem()).unwrap();
    std::fs::write(&files.key, new.signing_key.serialize_pem()).unwrap();
    let refused = Server::start(&options, CancellationToken::new()).await.unwrap_err();
    assert!(refused.to_string().contains("does not fit the certificate"), "{refused:#}");

    std::fs::write(&files.key, old.signing_key.serialize_pem()).unwrap();
    let stop = CancellationToken::new();
    let server = Server::start(&options, stop.clone()).await.unwrap();
    server
        .store()
        .add_user("ann@example.com", &rights(AdminRole::Admin, &[]), Some(PASSWORD), now())
        .await
        .unwrap();

    let _stalled_handshake = tokio::net::TcpStream::connect(server.console()).await.unwrap();
    std::fs::write(&files.certificate, new.cert.pem()).unwrap();
    // The files are read every second, so the server sees the mismatched pair at least once during this loop.
    for _ in 0..4 {
        let response = log_in_over_tls(&server, old.cert.der()).await.unwrap();
        let cookie = response.lines().find(|line| line.starts_with("set-cookie: quire_admin=")).unwrap();
        assert!(cookie.contains("; Secure") && cookie.contains("HttpOnly; SameSite=Lax"), "{cookie}");
        tokio::time::sleep(Duration::from_millis(400)).await;
    }

    std::fs::write(&files.key, new.signing_key.serialize_pem()).unwrap();
    let renewed = async {
        while log_in_over_tls(&server, new.cert.der()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), renewed).await.expect("the new certificate is served");

    stop.cancel();
    server.wait().await.unwrap();
}
