//! Encrypted TOTP secrets, recovery codes, changes of one's own login, disabled users, and mailed links.

use std::path::Path;

use quire_admin::store::accounts::AdminRole;
use serde_json::json;

use super::{between, post_to};
use crate::site::http::{ConsoleClient, PASSWORD};
use crate::site::receivers::{MockRelay, RELAY_PASSWORD, eventually};
use crate::site::{AdminFixture, database, now};

async fn start_with_ann() -> (tempfile::TempDir, AdminFixture, ConsoleClient) {
    let dir = tempfile::tempdir().unwrap();
    let admin = AdminFixture::start(dir.path()).await;
    admin.add_user("ann@example.com", AdminRole::Admin, &[]).await;
    let ann = ConsoleClient::new(&admin).log_in("ann@example.com").await;
    (dir, admin, ann)
}

fn totp_code(secret: &[u8]) -> String {
    totp_rs::Builder::new().with_secret(secret.to_vec()).build().unwrap().generate(now().0 / 1000).to_string()
}

fn login_with(code: &str) -> String {
    format!("email=ann@example.com&password={PASSWORD}&code={code}")
}

/// Whether the secret is stored in the clear, in SQLite's files or in PostgreSQL's rows.
async fn is_stored(dir: &Path, secret: &[u8]) -> bool {
    let stored: Vec<Vec<u8>> = if database::url_for(dir).await.is_some() {
        let secrets = sqlx::query_scalar("SELECT coalesce(totp_secret, totp_pending, '') FROM users");
        secrets.fetch_all(&mut database::connect(dir).await).await.unwrap()
    } else {
        // Another process reads the files, because closing one in this process would release the server's locks on it.
        vec![
            std::process::Command::new("cat")
                .current_dir(dir)
                .args(["admin.db", "admin.db-wal"])
                .output()
                .unwrap()
                .stdout,
        ]
    };

    stored.iter().any(|bytes| bytes.windows(secret.len()).any(|part| part == secret))
}

async fn run_command(dir: &Path, args: &[&str]) {
    let url = database::url_for(dir).await.map(|_| ("QUIRE_DATABASE", database::url(dir)));
    let mut command = tokio::process::Command::new(env!("CARGO_BIN_EXE_quire-admin"));
    let output = command
        .env_clear()
        .envs(crate::site::test_clock())
        .envs(url)
        .arg("--data-dir")
        .arg(dir)
        .args(args)
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
}

#[apply(test_on_both)]
async fn plaintext_totp_secret_is_encrypted_at_startup_and_survives_a_restore() {
    const SECRET: &[u8] = b"a secret of 20 bytes";
    let (dir, admin, ann) = start_with_ann().await;
    let store_plaintext = match database::url_for(dir.path()).await {
        Some(_) => "UPDATE users SET totp_secret = 'a secret of 20 bytes'",
        None => "UPDATE users SET totp_secret = CAST('a secret of 20 bytes' AS BLOB)",
    };
    database::execute(dir.path(), store_plaintext).await;
    admin.add_user("bob@example.com", AdminRole::Viewer, &[]).await;
    let show_reset =
        post_to(&ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await).replace("POST", "GET");

    admin.stop().await;
    assert!(is_stored(dir.path(), SECRET).await);

    let admin = AdminFixture::start(dir.path()).await;
    assert!(!is_stored(dir.path(), SECRET).await);
    ConsoleClient::new(&admin).expect(200, &show_reset, "").await;
    admin.stop().await;

    let scratch = tempfile::tempdir().unwrap();
    let file = scratch.path().join("backup");
    let restored = scratch.path().join("restored");
    run_command(dir.path(), &["backup", file.to_str().unwrap()]).await;
    run_command(&restored, &["restore", file.to_str().unwrap()]).await;
    let admin = AdminFixture::start(&restored).await;
    let anonymous = ConsoleClient::new(&admin);

    anonymous.expect(200, "POST /login", &login_with("")).await;
    anonymous.expect(303, "POST /login", &login_with(&totp_code(SECRET))).await;
    eventually("the reset link to end", async || {
        (anonymous.send(&show_reset, "").await.status == 404).then_some(())
    })
    .await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn recovery_codes_work_once_and_changing_own_credentials_needs_the_password() {
    let (dir, admin, ann) = start_with_ann().await;
    let anonymous = ConsoleClient::new(&admin);
    let password = format!("current={PASSWORD}");
    let other_session = anonymous.log_in("ann@example.com").await;
    let textarea_lines = |page: String| {
        between(&page, "spellcheck=\"false\">", "</textarea>").lines().map(str::to_owned).collect::<Vec<_>>()
    };

    ann.expect(303, "POST /account/totp/begin", &password).await;
    other_session.expect(303, "GET /account/totp", "").await;
    let key = textarea_lines(ann.send("GET /account/totp", "").await.text).remove(0);
    let secret = data_encoding::BASE32_NOPAD.decode(key.as_bytes()).unwrap();
    let codes =
        textarea_lines(ann.send("POST /account/totp", &format!("code={}", totp_code(&secret))).await.text);
    assert_eq!(codes.len(), 10);
    assert!(!is_stored(dir.path(), &secret).await);

    anonymous.expect(303, "POST /login", &login_with(&codes[0].to_uppercase())).await;
    anonymous.expect(403, "POST /login", &login_with(&codes[0])).await;

    let token = ann
        .expect(201, "POST /api/v1/tokens", r#"{"name": "own", "role": "admin", "all_customers": true}"#)
        .await;
    for client in [&other_session, &anonymous.with_token(token["token"].as_str().unwrap())] {
        for line in [
            "POST /users/ME/link",
            "POST /users/ME/remove-totp",
            "POST /api/v1/users/ME/link",
            "DELETE /api/v1/users/ME/totp",
        ] {
            client.expect(403, &line.replace("ME", "ANN@example.com"), "").await;
        }
    }

    for line in ["POST /account/recovery-codes", "POST /account/totp/remove"] {
        other_session.expect(303, line, "current=guessing").await;
    }
    assert!(ann.send("GET /account", "").await.text.contains("You have 9 left."));

    let renewed = textarea_lines(ann.send("POST /account/recovery-codes", &password).await.text);
    anonymous.expect(403, "POST /login", &login_with(&codes[1])).await;
    anonymous.expect(303, "POST /login", &login_with(&renewed[1])).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn disabled_user_has_no_access_and_is_flagged_if_a_restore_reenables_the_account() {
    let (dir, admin, ann) = start_with_ann().await;
    let anonymous = ConsoleClient::new(&admin);
    admin.add_user("bob@example.com", AdminRole::Admin, &[]).await;
    let bob = anonymous.log_in("bob@example.com").await;

    let disable = r#"{"disabled": true}"#;
    assert_eq!(ann.expect(200, "PATCH /api/v1/users/bob@example.com", disable).await["state"], "disabled");
    ann.expect(409, "PATCH /api/v1/users/ann@example.com", disable).await;
    ann.expect(409, "POST /api/v1/users/bob@example.com/link", "").await;
    let came_back = async || ann.expect(200, "GET /api/v1/recovery", "").await["came_back"].clone();
    assert_eq!(came_back().await, json!([]));

    // Simulates a restore from before the user was disabled, after a site has sent the recorded removals back.
    database::execute(dir.path(), "UPDATE users SET disabled_at_ms = NULL").await;
    assert_eq!(came_back().await[0]["kind"], "disabled user");
    ann.expect(303, "POST /recovery", "action=remove&id=bob@example.com").await;
    let login = format!("email=bob@example.com&password={PASSWORD}");
    anonymous.expect(403, "POST /login", &login).await;

    ann.expect(303, "POST /users/bob@example.com/enable", "").await;
    assert_eq!(came_back().await, json!([]));
    bob.expect(401, "GET /api/v1/sites", "").await;
    anonymous.expect(303, "POST /login", &login).await;
    admin.stop().await;
}

#[apply(test_on_both)]
async fn invitation_and_reset_links_are_mailed_if_a_relay_is_set() {
    let (_dir, admin, ann) = start_with_ann().await;
    let relay = MockRelay::start();
    let anonymous = ConsoleClient::new(&admin);
    let password_form = format!("password={PASSWORD}&repeated={PASSWORD}");
    let invitation = |email| json!({ "email": email, "role": "viewer", "all_customers": true }).to_string();

    assert_eq!(ann.expect(201, "POST /api/v1/users", &invitation("bob@example.com")).await["mailed"], false);

    ann.expect(200, "PUT /api/v1/mail-relay", &relay.settings(RELAY_PASSWORD)).await;
    for subject in ["Your invitation to Quire", "Reset your Quire password"] {
        let link = ann.expect(200, "POST /api/v1/users/bob@example.com/link", "").await;
        let mail = relay.mails().pop().unwrap();
        assert_eq!((&link["mailed"], &mail.recipients), (&json!(true), &vec!["bob@example.com".to_owned()]));
        assert!(
            mail.text().contains(subject) && mail.text().contains(link["link"].as_str().unwrap()),
            "{mail:?}"
        );
        anonymous.expect(303, &post_to(&link), &password_form).await;
    }

    let link = ann.expect(201, "POST /api/v1/users", &invitation("unknown@example.com")).await;
    assert!(link["mailed"] == false && link["mail_error"].is_string(), "{link}");
    anonymous.expect(303, &post_to(&link), &password_form).await;
    admin.stop().await;
}

#[apply(test_on_sqlite)]
async fn user_gets_a_mail_when_an_admin_turns_off_two_step_login() {
    let (dir, admin, ann) = start_with_ann().await;
    let relay = MockRelay::start();
    for email in ["bob@example.com", "unknown@example.com"] {
        admin.add_user(email, AdminRole::Viewer, &[]).await;
    }
    ann.expect(200, "PUT /api/v1/mail-relay", &relay.settings(RELAY_PASSWORD)).await;
    let turn_on = async || database::execute(dir.path(), "UPDATE users SET totp_secret = x'01'").await;
    let notices_to_bob = || {
        let mails = relay.mails().into_iter().filter(|mail| mail.recipients == ["bob@example.com"]);
        mails.filter(|mail| mail.text().contains("Two-step login was turned off")).count()
    };

    let routes = [
        (303, "POST /users/bob@example.com/remove-totp"),
        (204, "DELETE /api/v1/users/bob@example.com/totp"),
    ];
    for (count, (status, line)) in (1..).zip(routes) {
        turn_on().await;
        // The second time, it is off already.
        for _ in 0..2 {
            ann.expect(status, line, "").await;
            assert_eq!(notices_to_bob(), count, "{line}");
        }
    }

    turn_on().await;
    run_command(dir.path(), &["user", "reset", "bob@example.com", "--remove-totp"]).await;
    assert_eq!(notices_to_bob(), 3);

    let refused = ann.send("POST /users/unknown@example.com/remove-totp", "").await;
    let root = ConsoleClient::new(&admin).with_token(&admin.add_token("root", AdminRole::Admin, &[]).await);
    let page = root.with("cookie", &refused.cookies()).send("GET /users/unknown@example.com", "").await.text;
    assert!(page.contains("no mail was sent") && page.contains("Two-step login is off."), "{page}");
    admin.stop().await;
}
