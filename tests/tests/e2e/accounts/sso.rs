//! Single sign-on in Chromium with a real provider, glewlwyd. It has another address than the Web Admin, so the browser applies
//! its cross-site rules to cookies and forms.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::TRANSITION_TIMEOUT;
use quire_tests::process::{ChildProcess, free_tcp_port, http_get, run, wait};
use serde_json::json;

use super::{ADMIN, Dealer, PASSWORD, log_in};

const PROGRAM: &str = "/usr/bin/glewlwyd";
const HOST: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
const SECRET: &str = "the~client+secret";
const EMPLOYEE: &str = "eve@dealer.example";
/// In Debian's package, `config.json` is a directory that holds the file.
const PREPARE: &str = r#"cd "$0"
openssl genrsa -out private.pem 2048
openssl rsa -in private.pem -pubout -out public.pem
sqlite3 -bail provider.db 'PRAGMA synchronous = OFF' '.read provider.sql'
cp -rL /usr/share/glewlwyd/webapp .
if [ -d webapp/config.json ]; then mv webapp/config.json config; mv config/config.json webapp/; fi"#;

/// Returns the provider and its issuer URL.
fn start_provider(directory: &Path, callback: &str) -> Result<(ChildProcess, String)> {
    let address = SocketAddr::from((HOST, free_tcp_port(HOST.into())?));
    let directory_text = directory.display().to_string();

    std::fs::create_dir(directory)?;
    for (name, text) in
        [("provider.conf", include_str!("glewlwyd.conf")), ("provider.sql", include_str!("glewlwyd.sql"))]
    {
        let text = text.replace("HOST", &HOST.to_string()).replace("PORT", &address.port().to_string());
        std::fs::write(
            directory.join(name),
            text.replace("SECRET", SECRET)
                .replace("CALLBACK", callback)
                .replace("DIRECTORY", &directory_text),
        )?;
    }
    run(Path::new("/bin/sh"), &["-ec", PREPARE, &directory_text], TRANSITION_TIMEOUT)?.ok()?;

    let args = ["-c", &format!("{directory_text}/provider.conf")];
    let mut provider = ChildProcess::start("glewlwyd", Path::new(PROGRAM), &args, &directory.join("log"))?;
    wait("the provider to answer", TRANSITION_TIMEOUT, || {
        provider.ensure_running()?;
        http_get(address, "/api/oidc/jwks")
    })?;
    Ok((provider, format!("http://{address}/api/oidc")))
}

#[test]
#[ignore = "full tier"]
fn user_logs_in_to_the_web_admin_through_a_single_sign_on_provider() -> Result<()> {
    if !Path::new(PROGRAM).is_file() {
        skip(Need::Tool, "glewlwyd is not installed");
        return Ok(());
    }

    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let dealer = Dealer::new(None)?;
    dealer.add_admin()?;
    let server = dealer.serve("admin.log")?;

    browser.goto(&dealer.url("/users"));
    log_in(&browser, ADMIN);
    browser.click("Single sign-on");

    let (mut provider, issuer) =
        start_provider(&dealer.cluster.scratch("provider"), &browser.value("Redirect URI"))?;
    for (label, text) in [
        ("Issuer URL", issuer.as_str()),
        ("Client ID", "quire"),
        ("Client secret", SECRET),
        ("Role claim", "roles"),
    ] {
        browser.fill(label, text);
    }
    browser.check("Add everybody", true);
    browser.click("Save single sign-on");
    browser.wait_for_text("Single sign-on is on.");
    browser.inspect("admin-sso");
    browser.click("Log out");

    browser.goto(&dealer.url("/account"));
    browser.inspect("admin-sso-login");
    browser.click("Use your company account");
    browser.wait_for_text("Glewlwyd");
    let login_page = browser.url();
    // The provider's page ignores values that a script assigns.
    for (id, text) in [("username", "eve"), ("password", "password")] {
        browser.eval(&format!(
            "document.getElementById('{id}').focus(), document.execCommand('insertText', false, '{text}')"
        ));
    }
    browser.click("OK");
    browser.click("Continue");
    browser.wait_for_text(&format!("{EMPLOYEE}, operator for all customers"));
    browser.inspect("admin-sso-account");

    // Following a link from another site, as in an email, needs no new login.
    browser.goto(&login_page);
    browser.eval(&format!("location.href = '{}'", dealer.url("/account")));
    browser.wait_for_text("You log in with your company account");

    // This page has no event stream.
    dealer.command(&["user", "disable", EMPLOYEE])?.ok()?;
    browser.wait_for_text("Or log in with a password");
    browser.click("Use your company account");
    browser.wait_for_text("Glewlwyd");
    browser.click("Continue");
    browser.wait_for_text("Your account is disabled.");
    dealer.command(&["user", "remove", EMPLOYEE])?.ok()?;

    dealer
        .command(&[
            "sso",
            "set",
            "--issuer",
            &issuer,
            "--client-id",
            "quire",
            "--client-secret",
            &dealer.file("secret", SECRET)?,
        ])?
        .ok()?;
    let shown = dealer.command(&["sso", "show"])?.json()?;
    ensure!(
        shown[0]["provider"] == json!({ "issuer": issuer, "client_id": "quire", "add_users": false }),
        "{shown:?}"
    );

    log_in(&browser, ADMIN);
    browser.inspect("admin-sso-connect");
    browser.fill("Your Quire password", PASSWORD);
    browser.click("Connect your company account");
    browser.wait_for_text("Glewlwyd");
    browser.click("Continue");
    browser.wait_for_text("You also keep your password");

    provider.kill();
    browser.click("Log out");
    log_in(&browser, ADMIN);
    browser.wait_for_text(ADMIN);
    ensure!(!server.log().contains(SECRET) && server.errors().is_empty(), "{}", server.log());
    dealer.cluster.finish()
}
