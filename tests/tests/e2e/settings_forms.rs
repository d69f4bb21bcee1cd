//! End-to-end test of the settings forms in Chromium: in a node's console, and at a Web Admin for that site.

mod default_community;
mod scopes;
mod words;

use anyhow::{Context, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, free_tcp_port, free_udp_port, wait};
use quire_tests::website::Website;
use serde_json::{Value, json};
use std::net::Ipv4Addr;

const SITE: &str = "Nielsen A/S";
const SITE_PATH: &str = "/sites/Nielsen%20A%2FS/settings";
const PASSWORD: &str = "correct horse battery";

#[test]
#[ignore = "full tier"]
fn settings_are_edited_in_forms_on_site_and_at_the_web_admin() {
    let Some(browser) = TestBrowser::start() else { return };
    scenario(&browser).unwrap();
}

fn scenario(browser: &TestBrowser) -> Result<()> {
    let base = Ipv4Addr::new(127, 173, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 1, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.init("n1")?;
    let retired = "# Ask Ann first.\n\n[[snmp]]\nversion = \"2c\"\ncommunity = \"hush-old\"\n";
    cluster.apply(&format!("{retired}\n{}", settings(&[], port, 500)))?;

    edit_on_site(browser, &cluster)?;
    check_foreign_forms_are_refused(browser, &cluster)?;

    cluster.start_admin()?;
    cluster.enroll(SITE)?;
    edit_at_the_web_admin(browser, &cluster)?;
    edit_several_sites(browser, &cluster)?;
    edit_through_the_api(browser, &cluster)?;
    check_forms_over_plain_http(browser, &cluster)?;
    cluster.finish()
}

fn show_settings(cluster: &TestCluster) -> Result<String> {
    cluster.quire_any(&["settings", "show"])?.ok()
}

fn latest_version(cluster: &TestCluster) -> Result<u64> {
    let history = cluster.list(&["settings", "history"])?;
    history.iter().filter_map(|row| row["version"].as_u64()).max().context("the history is empty")
}

/// Waits until the Web Admin's page shows the site's present settings.
fn wait_for_report(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    browser.wait_for_text(&format!("Version {}", latest_version(cluster)?));
    Ok(())
}

fn merge_on_site(cluster: &TestCluster, text: &str) -> Result<()> {
    let file = cluster.scratch("addition.toml");
    std::fs::write(&file, text)?;
    cluster.quire_any(&["settings", "apply", &file.display().to_string(), "--merge"])?.ok().map(drop)
}

fn edit_on_site(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let console = format!("http://{}", cluster.node("n1")?.console);
    let token = cluster.quire_any(&["api-token", "create", "--role", "operator"])?.ok()?;
    browser.goto(&format!("{console}/login"));
    browser.fill("Token", token.trim());
    browser.click("Log in");

    browser.click("Settings");
    browser.click("Review changes");
    browser.wait_for_text("Nothing was changed.");

    // A link to any card opens its whole group, and no other.
    browser.eval("location.hash = 'mail'");
    browser.wait_for_text("Mail server");
    ensure!(browser.text().contains("Built-in alerts") && !browser.text().contains("Never contact"));
    browser.inspect("node-settings-mail");

    let saved = edit_the_form(browser, cluster)?;
    edit_the_text_and_restore(browser, cluster, &saved)
}

/// Returns the settings as `quire settings show` prints them after the change.
fn edit_the_form(browser: &TestBrowser, cluster: &TestCluster) -> Result<String> {
    // The printer is found only if the second of the two masked communities is the one that is kept.
    browser.open_group("snmp");
    browser.click("Remove credential 1");
    browser.open_group("networks");
    browser.click("Add a network");
    browser.fill("Network", "127.173.0.0/44");
    browser.open_group("snmp");
    browser.click("Add an SNMP credential");
    let user = browser.within("Credential 2");
    user.fill("SNMP version", "3");
    user.fill("User", "<meter>");
    user.fill("Authentication", "SHA-256");
    user.fill("Authentication password", "hush-typed");
    user.fill("Permitted by", "Ann");
    browser.open_group("recipients");
    browser.click("Add “Low toner”");
    browser.fill("Webhooks", "http://127.0.0.1:9/hush-hook");
    browser.open_group("search");
    browser.fill("Time zone", "Europe/Berlin");
    browser.open_group("readings");
    browser.fill("Read every", "2 hours");

    browser.press("Enter");
    browser.wait_for_text("Network 1: “127.173.0.0/44” is not a prefix");
    ensure!(browser.value("Network") == "127.173.0.0/44" && !browser.text().contains("Read every"));
    browser.inspect("node-settings-error");
    browser.open_group("snmp");
    ensure!(browser.value("User") == "<meter>" && !browser.html().contains("hush"), "{}", browser.text());

    browser.open_group("networks");
    browser.fill("Network", "127.173.0.0/30");
    browser.click("Review changes");
    browser.wait_for_text("Adds the network 127.173.0.0/30");
    browser.wait_for_text("Removes an SNMP community (credential 1)");
    browser.wait_for_text("Authentication password: New, not shown");
    ensure!(
        !browser.text().contains("auth_pass") && browser.html().contains("auth_pass"),
        "the TOML is folded"
    );
    ensure!(!browser.html().contains("hush") && !show_settings(cluster)?.contains("127.173"));
    browser.inspect("node-settings-review");

    browser.click("Save settings");
    browser.wait_for_text("Settings saved.");
    let saved = show_settings(cluster)?;
    for wanted in ["# Ask Ann first.", "every = \"2h\"", "user = \"<meter>\"", "Europe/Berlin", "Low toner"] {
        ensure!(saved.contains(wanted), "{wanted} is not in {saved}");
    }
    wait("the printer", TRANSITION_TIMEOUT, || {
        ensure!(cluster.list(&["devices"])?.len() == 1);
        Ok(())
    })?;
    Ok(saved)
}

/// Changes the settings as TOML, and then restores the version before, whose text is `saved`.
fn edit_the_text_and_restore(browser: &TestBrowser, cluster: &TestCluster, saved: &str) -> Result<()> {
    browser.click("Text (TOML)");
    ensure!(!browser.text().contains("Settings saved."), "a notice is shown once");
    browser.fill("Settings as TOML", &browser.value("Settings as TOML").replace("\"2h\"", "\"3h\""));
    browser.inspect("node-settings-text");
    browser.click("Review changes");
    browser.click("Save settings");
    ensure!(show_settings(cluster)?.contains("every = \"3h\""));

    browser.click("History");
    browser.wait_for_text("Read every: 2 hours → 3 hours.");
    browser.inspect("node-settings-history");
    browser.click(&format!("Version {}", latest_version(cluster)? - 1));
    browser.within("What restoring it would change").wait_for_text("Read every: 3 hours → 2 hours");
    browser.inspect("node-settings-version");
    browser.confirm("Restore this version");
    browser.wait_for_text("are restored");
    ensure!(show_settings(cluster)? == saved);
    Ok(())
}

/// A page on another port of the same host counts as same-site, so the browser sends the session cookie with its form.
fn check_foreign_forms_are_refused(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let console = cluster.node("n1")?.console;
    let form = |path: &str| {
        format!("<form method=post action=http://{console}{path}><button>{path}</button></form>")
    };
    let page = format!("<!doctype html>{}{}", form("/settings"), form("/login"));
    let foreign = Website::start(console.ip().to_string().parse()?, &[("/", &page)])?;

    for path in ["/settings", "/login"] {
        browser.goto(&format!("http://{}:{}/", console.ip(), foreign.port()));
        browser.click(path);
        browser.wait_for_text("This form was sent from another site");
    }
    Ok(())
}

/// Logs in as a new operator, and opens the site's settings. Returns their URL.
fn log_in_at_the_web_admin(browser: &TestBrowser, cluster: &TestCluster) -> Result<String> {
    let console = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    let file = cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("@{}", file.display());
    cluster
        .quire_admin(&["user", "add", "ann@example.com", "--role", "operator", "--password", &password])?
        .ok()?;

    browser.goto(&format!("{console}/login"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    let page = format!("{console}{SITE_PATH}");
    browser.goto(&page);
    Ok(page)
}

fn edit_at_the_web_admin(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let page = log_in_at_the_web_admin(browser, cluster)?;
    browser.open_group("privacy");
    browser.wait_for_text("Only the site can change this.");
    browser.open_group("readings");
    ensure!(browser.value("Read every") == "2h" && !browser.html().contains("hush"));
    browser.inspect("admin-settings");

    // The live refresh shows the site's change, and keeps the typed value and the focus.
    browser.fill("Read every", "5h");
    merge_on_site(cluster, "[discovery]\nrate = 321\n")?;
    wait_for_report(browser, cluster)?;
    ensure!(
        browser.value("Read every") == "5h" && browser.eval("document.activeElement.id") == "metering.every"
    );

    browser.click("Review changes");
    browser.within("Changed meanwhile").wait_for_text("Packets a second: 500 → 321");
    browser.within("Your change, not saved").wait_for_text("Read every: 2 hours → 5 hours");
    ensure!(!browser.html().contains("aria-invalid"), "no field is at fault");
    browser.inspect("admin-settings-conflict");

    browser.open_group("readings");
    ensure!(browser.value("Read every") == "5h");
    browser.open_group("networks");
    browser.click("Add a network");
    browser.within("Network 2").fill("Network", "127.173.1.0/30");
    browser.click("Review changes");
    browser.wait_for_text("Credentials that were entered on site are not used");
    browser.inspect("admin-settings-review");

    browser.click("Send to site");
    browser.within("Latest changes").wait_for_text("Done");
    let saved = show_settings(cluster)?;
    ensure!(
        ["# Ask Ann first.", "every = \"5h\"", "rate = 321", "127.173.1.0/30"]
            .iter()
            .all(|wanted| saved.contains(wanted)),
        "{saved}"
    );

    // When the site refuses the change, the text stays in the editor.
    wait_for_report(browser, cluster)?;
    browser.click("Text (TOML)");
    let masking = format!("{}\n[privacy]\nmask = [\"mac\"]\n", browser.value("Settings as TOML"));
    browser.fill("Settings as TOML", &masking);
    browser.click("Review changes");
    browser.click("Send to site");
    browser.wait_for_text("only the site can change [privacy]");
    ensure!(show_settings(cluster)? == saved);

    browser.goto(&format!("http://{}/settings", cluster.node("n1")?.console));
    browser.inspect("node-settings-adopt");
    browser.confirm("Use them there");
    browser.wait_for_text("are now used there");
    browser.goto(&page);
    wait_for_report(browser, cluster)?;
    Ok(())
}

fn edit_several_sites(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    cluster.quire_admin(&["site", "add", "Waiting"])?.ok()?;
    browser.click("Change several sites");
    browser.click("Waiting");
    browser.wait_for_text("This site has not connected yet.");
    browser.inspect("admin-settings-unknown");

    browser.click("Change several sites");
    browser.click("Change the chosen sites");
    browser.wait_for_text("Choose at least one site.");
    browser.check(SITE, true);
    browser.check("Waiting", true);
    browser.click("Change the chosen sites");
    browser.open_group("recipients");
    browser.click("Add “Paper jam”");
    browser.inspect("admin-settings-merge");

    browser.click("Review changes");
    browser.within("At each site").wait_for_text("Adds the alert rule “Paper jam”");
    browser.inspect("admin-settings-merge-review");
    browser.click("Send to sites");
    browser.wait_for_text("The change was sent to 2 sites.");
    browser.within("Latest changes").wait_for_text("Paper jam");
    browser.inspect("admin-settings-sites");
    let saved = show_settings(cluster)?;
    ensure!(saved.contains("Paper jam") && saved.contains("Low toner"), "{saved}");
    Ok(())
}

fn edit_through_the_api(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let post = |path: &str, body: Value| {
        let request = json!({"method": "POST", "headers": {"content-type": "application/json"}, "body": body.to_string()});
        let answer = browser
            .eval(&format!("fetch('/api/v1{path}', {request}).then(async r => [r.status, await r.json()])"));
        (answer[0].as_u64().unwrap_or_default(), answer[1].clone())
    };
    let base = latest_version(cluster)?;
    let current = wait("the report of the merge", TRANSITION_TIMEOUT, || {
        let current: Value = serde_json::from_slice(&browser.fetch(&format!("/api/v1{SITE_PATH}")).1)?;
        ensure!(current["version"] == base, "{current}");
        Ok(current)
    })?;

    let toml = current["toml"].as_str().context("no text")?.replace("\"5h\"", "\"6h\"");
    ensure!(!toml.contains("hush") && browser.fetch("/api/v1/sites/Waiting/settings").0 == 409);
    let (_, preview) = post("/settings/preview", json!({"sites": [SITE], "toml": toml}));
    let diff = preview["results"][0]["diff"].as_str().unwrap_or_default();
    ensure!(diff.contains("-every = \"5h\"\n+every = \"6h\"\n"), "{preview}");

    ensure!(post(SITE_PATH, json!({"toml": toml, "base_version": base - 1})).0 == 409);
    ensure!(post(SITE_PATH, json!({"toml": "[metering]\nevery = \"never\"", "merge": true})).0 == 400);
    let (status, job) = post(SITE_PATH, json!({"toml": toml, "base_version": base}));
    ensure!(status == 202 && job["kind"] == "settings", "{job}");

    browser.goto(&format!("http://{}{SITE_PATH}", cluster.admin().context("no Web Admin")?.console));
    browser.wait_for_text(&format!("Version {}", base + 1));
    browser.open_group("readings");
    ensure!(browser.value("Read every") == "6h");

    merge_on_site(cluster, "[remote]\ndeny = [\"settings\"]\n")?;
    browser.wait_for_text("This site refuses");
    browser.wait_for_no_text("Review changes");
    let addition = "[metering]\nevery = \"7h\"\n";
    ensure!(post("/settings", json!({"sites": [SITE, "Nobody"], "toml": addition})).0 == 404);
    let (status, sent) = post("/settings", json!({"sites": [SITE, "Waiting"], "toml": addition}));
    let results = &sent["results"];
    ensure!(status == 202 && results[0]["error"].is_string() && results[1]["job"].is_string(), "{sent}");
    Ok(())
}

/// Browsers send no `Sec-Fetch-Site` to a name other than `localhost` without TLS, so `Origin` decides.
fn check_forms_over_plain_http(browser: &TestBrowser, cluster: &TestCluster) -> Result<()> {
    let host = Ipv4Addr::LOCALHOST;
    let port = free_tcp_port(host.into())?;
    let data = cluster.scratch("plain").display().to_string();
    let console = format!("{host}:{port}");
    let args = ["serve", "--data-dir", &data, "--listen", "127.0.0.1:0", "--console", &console, "--login"];
    let program = cluster.programs().path("quire-admin");
    let _server = ChildProcess::start("plain", &program, &args, &cluster.log_of("plain"))?;

    browser.goto(&format!("http://quire.test:{port}/login"));
    ensure!(browser.eval("isSecureContext") == false);
    let logout = format!(
        "<!doctype html><form method=post action=http://quire.test:{port}/logout><button>Go</button></form>"
    );
    browser.eval(&format!("document.querySelector('main').innerHTML = {}", json!(logout)));
    browser.click("Go");
    browser.wait_for_text("Log in");

    let foreign = Website::start(host, &[("/", &logout)])?;
    browser.goto(&format!("http://quire.test:{}/", foreign.port()));
    browser.click("Go");
    browser.wait_for_text("This form was sent from another site");
    Ok(())
}
