//! The pause of the search in both consoles, and the warnings of changes that users mistake for a pause.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};

const SITE: &str = "Office";
const NETWORK: &str = "127.178.0.0/29";
const PASSWORD: &str = "correct horse battery";

#[test]
#[ignore = "full tier"]
fn both_consoles_pause_the_search_and_only_the_site_lifts_its_own_pause() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);

    let base = Ipv4Addr::new(127, 178, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    cluster.apply(&settings(&[NETWORK], port, 500))?;
    cluster.enroll(SITE)?;
    wait("two printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("devices")?.len() == 2);
        Ok(())
    })?;

    let admin = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    let site = format!("{admin}/sites/{SITE}");
    let node = format!("http://{}", cluster.node("n1")?.console);
    log_in(&browser, &cluster, &admin)?;
    review_false_pause(&browser, &site, "admin");
    review_false_pause(&browser, &node, "node");

    browser.goto(&format!("{site}/networks"));
    browser.click("Pause the search");
    browser.wait_for_text("by web admin (ann@example.com)");
    browser.inspect("admin-paused");

    browser.goto(&format!("{node}/segments"));
    browser.inspect("node-paused");
    browser.click("Let only this site resume");
    browser.wait_for_text("paused by console, Bo");
    ensure!(cluster.quire_any(&["status"])?.ok()?.contains("paused    by console, Bo"));

    browser.goto(&format!("{site}/networks"));
    browser.wait_for_text("only they can resume it");
    let file = cluster.scratch("resume.toml").display().to_string();
    std::fs::write(&file, "[discovery]\npaused = false\n")?;
    for args in [&["settings", &file, "--merge"][..], &["sweep"]] {
        let job = cluster.job(SITE, args)?;
        ensure!(job["state"] == "failed" && job.to_string().contains("resume"), "{job}");
    }

    cluster.quire_any(&["sweep", "--resume"])?.ok()?;
    browser.wait_for_text("Pause the search");
    cluster.finish()
}

/// Logs in to both consoles.
pub(crate) fn log_in(browser: &TestBrowser, cluster: &TestCluster, admin: &str) -> Result<()> {
    let file = cluster.scratch("password");
    std::fs::write(&file, PASSWORD)?;
    let password = format!("--password=@{}", file.display());
    cluster.quire_admin(&["user", "add", "ann@example.com", "--role", "operator", &password])?.ok()?;

    browser.goto(&format!("{admin}/login"));
    browser.fill("Email", "ann@example.com");
    browser.fill("Password", PASSWORD);
    browser.click("Log in");

    browser.goto(cluster.quire_any(&["login-link", "--user", "Bo"])?.ok()?.trim());
    browser.click("Log in");
    Ok(())
}

fn review_false_pause(browser: &TestBrowser, base_url: &str, console: &str) {
    browser.goto(&format!("{base_url}/settings"));
    browser.click("Text (TOML)");

    let text = browser.value("Settings as TOML");
    browser
        .fill("Settings as TOML", &text.replace(NETWORK, "127.178.1.0/29").replace("rate = 500", "rate = 0"));
    browser.click("Review changes");

    browser.wait_for_text("2 printers will no longer be read");
    browser.wait_for_text("rate of 0 is unlimited");
    browser.inspect(&format!("{console}-false-pause"));
}
