//! An admin ends the doubts of a search in Chromium, by a mark and from the map, while the dealer follows.

use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::free_udp_port;

const SITE: &str = "Office";
const PRINTERS: &str = "127.195.0.0/29";
const SERVERS: &str = "127.195.1.0/29";
const HIDDEN: &str = "127.195.2.0/29";

#[test]
#[ignore = "full tier"]
fn both_consoles_show_a_doubt_until_its_network_is_marked_or_excluded() -> Result<()> {
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT);

    let base = Ipv4Addr::new(127, 195, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;
    let hide = format!("[discovery]\nhide = [{HIDDEN:?}]");
    cluster.apply(&settings(&[PRINTERS, SERVERS, HIDDEN], port, 500).replace("[discovery]", &hide))?;
    cluster.enroll(SITE)?;

    let admin = format!("http://{}", cluster.admin().context("no Web Admin")?.console);
    let node = format!("http://{}", cluster.node("n1")?.console);
    crate::pause::log_in(&browser, &cluster, &admin)?;

    browser.goto(&format!("{node}/coverage"));
    browser.wait_for_text("2 printers in 1 live network. 2 networks need a look.");
    browser.inspect("node-coverage");

    let doubts = cluster.list(&["coverage"])?;
    ensure!(
        doubts.len() == 2 && doubts[0]["network"] == SERVERS && doubts[0]["reason"] == "unconfirmed",
        "{doubts:?}"
    );
    browser.click("Download firewall rules");
    let rules = String::from_utf8(browser.download().1)?;
    ensure!(rules.contains(&format!(",{SERVERS},udp,{port},n1,unconfirmed")), "{rules}");

    browser.goto(&format!("{admin}/sites/{SITE}"));
    browser.wait_for_text("2 printers in 1 live network. 1 network needs a look.");
    browser.inspect("admin-overview-doubts");
    browser.click("Show why");
    browser.wait_for_text("Unconfirmed");
    ensure!(!browser.html().contains(HIDDEN));
    browser.inspect("admin-coverage");

    mark_and_unmark(&browser, &node);
    search_and_exclude(&browser, &node);
    cluster.quire_any(&["coverage", "--no-printers", HIDDEN])?.ok()?;
    for page in [format!("{node}/coverage"), format!("{admin}/sites/{SITE}")] {
        browser.goto(&page);
        browser.wait_for_text("No network needs a look.");
    }
    cluster.finish()
}

fn mark_and_unmark(browser: &TestBrowser, node: &str) {
    browser.goto(&format!("{node}/coverage"));
    browser.within(SERVERS).click("Has no printers");
    browser.wait_for_text("1 network needs a look.");

    browser.click("Marked as having no printers (1)");
    browser.fill("Networks or addresses", "the servers");
    browser.click("Mark them");
    browser.wait_for_text("“the servers” is not a network");
    browser.inspect("node-coverage-marks");

    browser.click("Unmark");
    browser.click("Show the coverage");
    browser.wait_for_text("2 networks need a look.");
}

fn search_and_exclude(browser: &TestBrowser, node: &str) {
    browser.goto(&format!("{node}/map?network=127.195.1.0/24"));
    browser.click("Sweep now");
    browser.wait_for_text("The search of 127.195.1.0/24 has started.");
    browser.inspect("node-map-selected");

    browser.confirm("Exclude");
    browser.wait_for_text("Excluded: Quire sends nothing there.");
    browser.goto(&format!("{node}/map?network=127.195.0.0/16"));
    assert!(browser.html().contains("127.195.1.0/24: excluded"));
    browser.inspect("node-map-excluded");
}
