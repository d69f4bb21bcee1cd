//! A site with hourly reads loses printers in three ways. The admin follows each mail's link,
//! and mends the fault. A night and a replaced fleet cause no mail.

mod ordinary_life;
mod site;
mod two_faults;

use anyhow::{Context as _, Result, ensure};
use quire_tests::browser::TestBrowser;
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster};
use quire_tests::netns::enter_netns;

use site::{Lan, Site};

const PRINTERS: usize = 4;

fn office() -> Lan {
    Lan::new("office", 4, PRINTERS)
}

fn plant() -> Lan {
    Lan::new("plant", 5, PRINTERS)
}

/// A session ends while the nodes' clock runs fast.
fn log_in(cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    browser.goto(cluster.quire("n1", &["login-link"])?.ok()?.trim());
    browser.click("Log in");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn each_loss_of_printers_is_one_mail_with_its_cause_and_a_night_or_a_new_fleet_is_none() -> Result<()> {
    let Some(mut site) = Site::start("month", &[office(), plant()])? else { return Ok(()) };
    enter_netns(&site.namespaces.full_name("n1"))?;
    let Some(mut browser) = TestBrowser::start() else { return Ok(()) };
    browser.set_timeout(TRANSITION_TIMEOUT * 3);
    let cluster = site.start_cluster()?;

    rotate_the_community(&mut site, &cluster, &browser)?;
    site.await_sweeps(&cluster)?;
    add_a_firewall_rule(&mut site, &cluster, &browser)?;
    site.await_sweeps(&cluster)?;
    move_a_vlan(&mut site, &cluster, &browser)?;
    site.await_sweeps(&cluster)?;
    switch_off_for_a_night(&site, &cluster)?;
    replace_a_fleet(&mut site, &cluster, &browser)?;
    site.finish(cluster)
}

fn rotate_the_community(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.start_fleet(&office(), "rotated")?;
    let link = site.next_mail(&["open: printers lost", "4 printers in 10.61.4.0/26", "community"])?;

    let doctor = cluster.quire("n3", &["doctor"])?;
    ensure!(doctor.code == 1 && doctor.stdout.contains("4 printers in 10.61.4.0/26"), "{doctor:?}");
    log_in(cluster, browser)?;
    browser.click("Cluster");
    browser.wait_for_text("4 of 8 printers answer");
    browser.inspect("month-cluster");
    browser.click("Networks");
    browser.wait_for_text("Printers lost");
    browser.inspect("month-networks");

    browser.goto(&link);
    browser.wait_for_text("1 network needs a look");
    browser.inspect("month-coverage");
    browser.click("Open the SNMP settings");
    browser.wait_for_text("Used by 4 printers");
    browser.inspect("month-credentials");
    browser.click("Add an SNMP credential");
    browser.within("Credential 2").fill("Community", "rotated");
    browser.click("Review changes");
    browser.click("Save");

    site.next_mail(&["cleared: printers lost", "10.61.4.0/26"]).map(drop)
}

fn add_a_firewall_rule(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.on_router("nft add rule ip site acl ip daddr 10.61.5.0/26 reject with icmp type admin-prohibited")?;
    let link =
        site.next_mail(&["open: printers lost", "4 printers in 10.61.5.0/26", "the firewall at 10.61."])?;

    log_in(cluster, browser)?;
    browser.goto(&link);
    browser.click("Download firewall rules");
    let rules = String::from_utf8(browser.download().1)?;
    ensure!(rules.matches("10.61.5.0/26,udp,161").count() == 3, "{rules}");

    site.on_router("nft flush chain ip site acl")?;
    site.next_mail(&["cleared: printers lost", "10.61.5.0/26", "all 4 answer again"])?;
    log_in(cluster, browser)?;
    browser.goto(&link);
    browser.wait_for_text("No network needs a look");
    Ok(())
}

fn move_a_vlan(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.namespaces.ip("router", "addr flush dev plant")?;
    site.namespaces.ip("router", "addr add 10.61.9.1/26 dev plant")?;
    site.namespaces.ip("plant", "addr flush dev lan0")?;
    site.namespaces.ip("plant", "addr add 10.61.9.2/26 dev lan0")?;
    site.namespaces.ip("plant", "route add default via 10.61.9.1")?;
    let moved = Lan { third: 9, ..plant() };
    site.edit_addresses(&moved, 0..PRINTERS, "add")?;
    site.start_fleet(&moved, "public")?;
    let link =
        site.next_mail(&["open: printers lost", "4 printers in 10.61.5.0/26", "no route", "renumbered"])?;

    log_in(cluster, browser)?;
    browser.goto(&link);
    browser.click("Add a network");
    browser.fill("Other networks", "10.61.9.0/26");
    browser.click("Search for printers");

    site.next_mail(&["cleared: printers lost", "10.61.5.0/26"])?;
    site.run_until_printed(cluster, "status", "8 of 8 printers answer")
}

fn switch_off_for_a_night(site: &Site, cluster: &TestCluster) -> Result<()> {
    site.edit_addresses(&office(), 0..PRINTERS, "del")?;
    site.run_until_printed(cluster, "coverage", "They are switched off, or have other addresses")?;
    site.run_for_hours(2)?;

    site.edit_addresses(&office(), 0..PRINTERS, "add")?;
    site.run_until_printed(cluster, "status", "8 of 8 printers answer")
}

fn replace_a_fleet(site: &mut Site, cluster: &TestCluster, browser: &TestBrowser) -> Result<()> {
    site.start_fleet(&Lan { seed: 44, ..office() }, "rotated")?;
    site.run_until_printed(
        cluster,
        "status",
        "8 of 8 printers answer; `quire device retire --replaced` retires 4 replaced printers",
    )?;

    log_in(cluster, browser)?;
    let devices = cluster.list(&["devices"])?;
    let old = devices.iter().find(|device| device["replaced_by"].is_string()).context("none is replaced")?;
    let new = devices.iter().find(|device| device["id"] == old["replaced_by"]).context("no successor")?;
    browser.goto(&format!("http://127.0.0.1:7480/devices/{}", old["id"].as_str().context("no id")?));
    browser.wait_for_text("Replaced by");
    browser.wait_for_text(new["serial"].as_str().context("no serial number")?);
    browser.inspect("month-replaced-printer");

    browser.click("Devices");
    browser.inspect("month-devices");
    browser.confirm("Retire all replaced printers");
    browser.wait_for_text("Retired 4 replaced printers");

    let again = cluster.quire("n2", &["device", "retire", "--replaced"])?;
    ensure!(again.code == 0 && format!("{again:?}").contains("no replaced printer is left"), "{again:?}");
    Ok(())
}
