//! Install links: their page, their shell command, and what invalidates them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use quire_admin::releases::add_release;
use quire_admin::store::accounts::AdminRole;
use quire_proto::enrollment::EnrollmentString;

use super::{publisher, release_for, spare, start_with_release};
use crate::site::http::ConsoleClient;
use crate::site::receivers::{MockRelay, RELAY_PASSWORD};
use crate::site::{MockSiteCluster, database, now};

/// Creates a link, and returns its secret.
pub(super) async fn create(client: &ConsoleClient, site: &str, body: &str) -> String {
    let link = client.expect(201, &format!("POST /api/v1/sites/{site}/install-link"), body).await;
    link["url"].as_str().unwrap().rsplit('/').next().unwrap().to_owned()
}

fn between<'t>(text: &'t str, start: &str, end: &str) -> &'t str {
    text.split_once(start).unwrap_or_else(|| panic!("no {start} in {text}")).1.split_once(end).unwrap().0
}

/// Runs the page's command, with scripts in place of the programs that change the machine. Returns whether it
/// succeeded, and the scripts' calls and input.
async fn run_command(page: &str, dir: &Path) -> (bool, String) {
    let escaped = between(page, "id=\"debian\"", "</textarea>").split_once('>').unwrap().1.to_owned();
    let command = ['"', '\'', '>', '&'].iter().fold(escaped, |text, character| {
        text.replace(&format!("&#{};", u32::from(*character)), &character.to_string())
    });

    let log = r#"echo "${0##*/} $*"; cat; [ "$1" != install ] || cat "$3""#;
    for (name, script) in [
        ("id", "echo 1000"),
        ("sudo", r#"[ "$1" != test ] && exec "$@""#),
        ("apt-get", log),
        ("quire", log),
        ("quire-updater", log),
    ] {
        std::fs::write(dir.join(name), format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
    }

    let mut shell = tokio::process::Command::new("/bin/sh");
    shell
        .args(["-c", &command])
        .env_clear()
        .envs(crate::site::test_clock())
        .env("PATH", format!("{}:/usr/bin:/bin", dir.display()));
    let output = shell.stdin(std::process::Stdio::null()).output().await.unwrap();
    (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[apply(test_on_both)]
async fn mailed_install_link_enrols_one_site_and_cannot_replace_it() {
    let (dir, admin, root) = start_with_release().await;
    let visitor = ConsoleClient::new(&admin);
    let relay = MockRelay::start();
    admin.add_site("Berlin").await;

    let request = "POST /api/v1/sites/Berlin/install-link";
    let mail = r#"{"days": 30, "mail": "it@example.com"}"#;
    root.expect(400, request, r#"{"days": 31}"#).await;
    assert!(root.expect(201, request, mail).await["mail_error"].as_str().unwrap().contains("relay"));

    root.expect(200, "PUT /api/v1/mail-relay", &relay.settings(RELAY_PASSWORD)).await;
    let code = create(&root, "Berlin", mail).await;
    assert!(relay.wait_for_mails(1).await[0].text().contains(&format!("/install/{code}")));
    assert!(!root.send("GET /api/v1/audit", "").await.text.contains(&code));

    let open = format!("GET /install/{code}");
    let page = visitor.send(&open, "").await.text;
    assert_eq!(visitor.send(&open, "").await.text, page);
    let (succeeded, calls) = run_command(&page, dir.path()).await;
    let steps = format!(
        "./quire.deb\npackage 0.4.0\nquire-updater enable --key {} --key {}\nquire init ",
        publisher().public(),
        spare()
    );
    assert!(succeeded && calls.contains(&steps), "{calls}");
    let connect: EnrollmentString = between(&calls, "quire enroll --connect @-\n", "\n").parse().unwrap();
    assert_eq!(connect.upstream, format!("https://{}", admin.listen));

    let package = dir.path().join("releases").join(between(&page, "SHA-256</dt><dd><code>", "<"));
    std::fs::write(package, "damaged 0.4.0\n").unwrap();
    let (succeeded, calls) = run_command(&page, dir.path()).await;
    assert!(!succeeded && calls.contains("FAILED") && !calls.contains("apt-get"), "{calls}");

    let mut cluster = MockSiteCluster::new(1, 1);
    cluster.enroll_at(admin.listen, &connect.pin_text(), &connect.code).await.unwrap();
    visitor.expect(404, &open, "").await;
    assert!(MockSiteCluster::new(2, 1).try_enroll(&admin, &code).await.is_err());
    root.expect(409, request, "{}").await;
    cluster.welcomed(admin.listen, 1, 5).await;

    root.expect(200, "POST /api/v1/sites/Berlin/revoke", "").await;
    MockSiteCluster::new(2, 1).enroll(&admin, &create(&root, "Berlin", "{}").await).await;
    admin.stop().await;
}

/// An MSI that is installed already succeeds, and ignores its properties.
#[apply(test_on_sqlite)]
async fn powershell_install_command_enrols_the_site_after_running_the_installer() {
    let (_dir, admin, root) = start_with_release().await;
    add_release(&admin.store, release_for("x86_64-windows", "0.4.0", b"exe").path(), now()).await.unwrap();
    admin.add_site("Berlin").await;

    let open = format!("GET /install/{}", create(&root, "Berlin", "{}").await);
    let page = root.send(&open, "").await.text;
    let steps = between(between(&page, "id=\"windows\"", "</textarea>"), "msiexec", "Quire is installed and");
    let trust = format!("quire-updater enable --key {} --key {}", publisher().public(), spare());
    assert!(steps.contains(&trust) && steps.contains("quire enroll --connect"), "{steps}");
    assert!(!steps.contains("ENROLL="), "{steps}");
    admin.stop().await;
}

#[apply(test_on_both)]
async fn install_links_page_download_and_enrolment_code_become_invalid_together() {
    let (dir, admin, root) = start_with_release().await;
    let visitor = ConsoleClient::new(&admin);
    admin.add_user("boss@example.com", AdminRole::Admin, &[]).await;
    admin.add_user("clerk@example.com", AdminRole::Admin, &[]).await;
    let creator = visitor.log_in("clerk@example.com").await;

    for (site, request, body) in [
        ("a", "DELETE /api/v1/sites/a/install-link", ""),
        ("b", "POST /api/v1/sites/b/revoke", ""),
        ("c", "PATCH /api/v1/sites/c", r#"{"customer": "Other"}"#),
        ("d", "", ""),
        ("e", "PATCH /api/v1/users/clerk@example.com", r#"{"role": "operator"}"#),
    ] {
        admin.add_site(site).await;
        let code = create(&creator, site, "{}").await;
        let open = format!("GET /install/{code}");
        let download = format!(
            "GET /download/{}.deb",
            between(&visitor.send(&open, "").await.text, "/download/", ".deb")
        );
        visitor.expect(200, &download, "").await;

        if request.is_empty() {
            let expire =
                "UPDATE sites SET code_expires_ms = code_expires_ms - 14 * 86400000 WHERE name = 'd'";
            database::execute(dir.path(), expire).await;
        } else {
            assert!(root.send(request, body).await.status < 300, "{request}");
        }

        assert_eq!(
            (visitor.send(&open, "").await.status, visitor.send(&download, "").await.status),
            (404, 404),
            "{site}"
        );
        let refused = MockSiteCluster::new(1, 1).try_enroll(&admin, &code).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::PermissionDenied, "{site}");
    }
    admin.stop().await;
}

#[apply(test_on_both)]
async fn unconnected_sites_are_mailed_their_install_links_in_one_step() {
    let (_dir, admin, root) = start_with_release().await;
    let visitor = ConsoleClient::new(&admin);
    let relay = MockRelay::start();
    MockSiteCluster::new(1, 1).enroll(&admin, &admin.add_site("Berlin").await).await;
    admin.add_site("Paris").await;
    for (site, email) in
        [("Lyon", "unknown@example.com"), ("Oslo", "oslo@example.com"), ("Rome", "rome@example.com")]
    {
        admin.add_site(site).await;
        let details = serde_json::json!({"contacts": [{"email": email}]});
        admin.store.set_site_details(site, serde_json::from_value(details).unwrap(), now()).await.unwrap();
    }
    root.expect(200, "PUT /api/v1/mail-relay", &relay.settings(RELAY_PASSWORD)).await;

    let page = root.send("GET /install-links", "").await.text;
    assert!(page.contains("Paris") && !page.contains("/sites/Berlin"), "{page}");
    assert_eq!(page.matches(" checked>").count(), 3, "{page}");

    root.expect(303, "POST /install-links", "site=Berlin&site=Lyon&site=Oslo&site=Paris&site=Rome&site=Rome")
        .await;
    let mails = relay.wait_for_mails(2).await;
    assert_eq!(
        mails.iter().flat_map(|mail| &mail.recipients).collect::<Vec<_>>(),
        ["oslo@example.com", "rome@example.com"]
    );
    for (mail, site) in mails.iter().zip(["Oslo", "Rome"]) {
        let open = format!("GET /install/{}", between(&mail.text(), "/install/", "\n"));
        assert!(visitor.send(&open, "").await.text.contains(&format!("Install Quire at {site}")));
    }

    // Only the site whose mail was refused is still ticked.
    let page = root.send("GET /install-links", "").await.text;
    assert!(page.matches(" checked>").count() == 1 && page.contains("Select Lyon\" checked>"), "{page}");
    admin.stop().await;
}
