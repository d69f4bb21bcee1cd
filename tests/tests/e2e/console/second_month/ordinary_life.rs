//! Losses that are large, spread out or without any reply, and evenings that only look like one.

use std::time::Duration;

use anyhow::{Result, ensure};
use quire_tests::cluster::TestCluster;
use quire_tests::process::wait;

use super::site::{Lan, Site, TIMEOUT};

#[test]
#[ignore = "full tier"]
fn each_loss_is_one_mail_with_its_true_count_and_phones_are_none() -> Result<()> {
    let office = Lan::new("office", 4, 26);
    let plant = Lan::new("plant", 5, 5);
    let branches = Vec::from_iter((10..18).map(|third| Lan::new(&format!("b{third}"), third, 1)));

    let lans = [&[office.clone(), plant.clone()], &branches[..]].concat();
    let Some(mut site) = Site::start("life", &lans)? else { return Ok(()) };
    let cluster = site.start_cluster()?;

    // The plant's evening overlaps the other events, none of whose mails may count its printers.
    give_addresses_to_phones(&mut site, &plant)?;
    rotate(&mut site, &[office], &["26 printers in office (10.61.4.0/26)", "community"])?;
    rotate(
        &mut site,
        &branches,
        &["8 printers in 8 networks", "10.61.14.0/26 and 3 more ranges", "community"],
    )?;
    add_the_community(&mut site, &cluster)?;
    site.finish(cluster)
}

#[test]
#[ignore = "full tier"]
fn dropping_firewall_is_one_mail_and_a_routers_restart_at_night_is_none() -> Result<()> {
    let plant = Lan::new("plant", 5, 5);
    let lans = [Lan::new("office", 4, 26), plant.clone()];
    let Some(mut site) = Site::start("drop", &lans)? else { return Ok(()) };
    let cluster = site.start_cluster()?;

    restart_the_router_at_night(&site, &cluster, &plant)?;
    drop_everything(&mut site)?;
    site.finish(cluster)
}

/// Two printers have left, and hosts without SNMP have their addresses. A third is switched off.
fn give_addresses_to_phones(site: &mut Site, plant: &Lan) -> Result<()> {
    site.start_fleet(&Lan { printers: 3, ..plant.clone() }, "public")?;
    site.edit_addresses(plant, 2..3, "del")
}

fn rotate(site: &mut Site, lans: &[Lan], words: &[&str]) -> Result<()> {
    lans.iter().try_for_each(|lan| site.start_fleet(lan, "rotated"))?;
    site.next_mail(&[&["open: printers lost"], words].concat())?;

    // A loss that follows within two read intervals would count as the same.
    site.run_for_hours(2)?;
    site.ensure_no_new_mail()
}

fn add_the_community(site: &mut Site, cluster: &TestCluster) -> Result<()> {
    cluster.apply(&format!("{}\n[[snmp]]\nversion = '2c'\ncommunity = 'rotated'", site.settings()))?;
    wait_for_the_sweep_of_lost_printers(cluster)?;
    site.read_clearing_mails(&["all 26 answer again", "all 8 answer again"])
}

/// The clock does not step meanwhile. The leader would take a step between two answers for an hour without any, and end the loss
/// before the sweep has reached its last printers.
fn wait_for_the_sweep_of_lost_printers(cluster: &TestCluster) -> Result<()> {
    wait("the sweep with the new community", TIMEOUT, || {
        std::thread::sleep(Duration::from_secs(1));
        let status = cluster.quire("n2", &["status"])?.ok()?;
        let coverage = cluster.quire("n2", &["coverage"])?.ok()?;
        ensure!(status.contains("none due") || !coverage.contains("Printers lost"), "{status}{coverage}");
        Ok(())
    })
}

fn restart_the_router_at_night(site: &Site, cluster: &TestCluster, plant: &Lan) -> Result<()> {
    site.edit_addresses(plant, 0..plant.printers, "del")?;
    site.run_until_printed(
        cluster,
        "coverage",
        "5 printers in 10.61.5.0/26 no longer answer. They are switched off",
    )?;

    // Once the probes have found no route, `coverage` says so in their words, or in those of a sweep that has found none either.
    site.namespaces.ip("router", "addr flush dev plant")?;
    site.run_until_printed(cluster, "coverage", "no route")?;
    site.namespaces.ip("router", "addr add 10.61.5.1/26 dev plant")?;

    site.run_until_printed(
        cluster,
        "coverage",
        "5 printers in 10.61.5.0/26 no longer answer. They are switched off",
    )?;
    site.ensure_no_new_mail()
}

fn drop_everything(site: &mut Site) -> Result<()> {
    site.on_router("nft add rule ip site acl ip daddr 10.61.4.0/26 drop")?;
    site.next_mail(&["open: printers lost", "26 printers in office (10.61.4.0/26)", "firewall drops"])?;

    site.on_router("nft flush chain ip site acl")?;
    site.next_mail(&["cleared: printers lost", "all 26 answer again"]).map(drop)
}
