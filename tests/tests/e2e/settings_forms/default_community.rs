//! An admin adds a community at a site whose other printers need the default one.

use std::net::Ipv4Addr;

use anyhow::{Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};

const WARNING: &str = "3 printers will no longer be read";

#[test]
#[ignore = "full tier"]
fn default_community_stays_beside_a_new_one_and_its_removal_names_its_printers() -> Result<()> {
    let Some(browser) = TestBrowser::start() else { return Ok(()) };
    let base = Ipv4Addr::new(127, 173, 8, 1);
    let port = free_udp_port(base.into())?;
    let office = FleetSpec { base, port, printers: 3, others: 0, ..FleetSpec::default() };
    let base = Ipv4Addr::new(127, 173, 9, 1);
    let plant = FleetSpec { base, printers: 2, seed: 9, community: "rotated".to_owned(), ..office.clone() };
    let _fleets = [Fleet::start(&office)?, Fleet::start(&plant)?];

    let cluster = TestCluster::start(&["n1"])?;
    let networks = format!("[discovery]\nsegments = ['127.173.8.0/29', '127.173.9.0/29']\nport = {port}\n");
    cluster.apply(&networks)?;
    await_printers(&cluster, 3)?;

    let file = cluster.scratch("replacing.toml");
    std::fs::write(&file, format!("{networks}[[snmp]]\nversion = '2c'\ncommunity = 'rotated'\n"))?;
    let replacing = cluster.quire_any(&["settings", "validate", &file.display().to_string()])?;
    ensure!(replacing.stderr.contains(WARNING), "{replacing:?}");

    browser.goto(cluster.quire_any(&["login-link"])?.ok()?.trim());
    browser.click("Log in");
    browser.click("Settings");
    browser.open_group("snmp");
    browser.click("Remove the community “public”");
    browser.click("Review changes");
    browser.wait_for_text(WARNING);
    browser.inspect("default-community-removed");
    browser.click("Discard");

    browser.open_group("snmp");
    browser.click("Add an SNMP credential");
    browser.within("Credential 1").fill("Community", "rotated");
    browser.wait_for_text("Used by 3 printers");
    browser.inspect("default-community-row");
    browser.click("Review changes");
    browser.click("Back to editing");
    browser.wait_for_text("Used by 3 printers");
    browser.click("Review changes");
    browser.wait_for_text("Keeps the community “public”");
    ensure!(!browser.text().contains("no longer be read"), "{}", browser.text());
    browser.inspect("default-community-review");
    browser.click("Save settings");

    await_printers(&cluster, 5)?;
    browser.click("Settings");
    browser.open_group("snmp");
    browser.within("Community “public”").wait_for_text("Used by 3 printers");
    browser.inspect("default-community-listed");
    cluster.finish()
}

fn await_printers(cluster: &TestCluster, count: u64) -> Result<()> {
    wait(&format!("{count} printers"), TRANSITION_TIMEOUT, || {
        let found = cluster.status()?.devices;
        ensure!(found == count, "{found} were found");
        Ok(())
    })
}
