//! Two faults at once, each of which has its own alert with only its own printers.

use std::net::Ipv4Addr;
use std::time::Duration;

use anyhow::{Result, ensure};
use quire_tests::cluster::TestCluster;
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::{VethEnd, in_netns, ip};

use super::site::{Lan, Site};

const CAMPUS: &str = "10.62.0.0/18";
const CAMPUS_RANGES: usize = 64;
const PRINTERS_PER_RANGE: usize = 125;
/// The ranges that stay on at night.
const NIGHT_RANGES: usize = 21;
/// For the reads and probes of an hour, of which thousands wait for their timeouts. One node may have nearly all of these,
/// because the planner does not count silent printers as load.
const HOUR_TIMEOUT: Duration = Duration::from_mins(30);

#[test]
#[ignore = "full tier"]
fn new_community_and_dropping_firewall_in_one_minute_each_count_their_own_printers() -> Result<()> {
    let office = Lan::new("office", 4, 30);
    let Some(mut site) = Site::start("two", &[office.clone(), Lan::new("plant", 5, 30)])? else {
        return Ok(());
    };
    site.read_minutes = 1;
    let cluster = site.start_cluster()?;
    let community = ["30 printers in 10.61.4.0/26", "community"];
    let firewall = ["30 printers in 10.61.5.0/26", "firewall"];

    site.on_router("nft add rule ip site acl ip daddr 10.61.5.0/26 drop")?;
    site.start_fleet(&office, "rotated")?;
    site.run_until("both mails", || site.ensure_opened(&[community[0], firewall[0]]))?;
    site.skip_mails();
    ensure_losses(&cluster, &[community, firewall])?;

    cluster.apply(&format!("{}\n[[snmp]]\nversion = '2c'\ncommunity = 'rotated'", site.settings()))?;
    site.next_mail(&["cleared: printers lost", "10.61.4.0/26", "all 30 answer again"])?;
    ensure_losses(&cluster, &[firewall])?;
    site.finish(cluster)
}

#[test]
#[ignore = "full tier"]
fn faults_on_the_first_evening_of_8000_printers_are_mailed_by_the_second_missed_read() -> Result<()> {
    let office = Lan::new("office", 4, 26);
    let branch = Lan::new("branch", 5, 32);
    let Some(mut site) = Site::start("evening", &[office.clone(), branch.clone()])? else { return Ok(()) };
    let _campus = add_campus(&mut site)?;
    site.timeout = HOUR_TIMEOUT;
    let cluster = site.start_cluster()?;
    let route = ["32 printers in 10.61.5.0/26", "no route"];
    let community = ["26 printers in 10.61.4.0/26", "community"];

    for range in NIGHT_RANGES..CAMPUS_RANGES {
        site.namespaces.ip("campus", &format!("route del local 10.62.{range}.128/25 dev lo"))?;
    }
    site.namespaces.ip("router", "addr flush dev branch")?;
    site.advance_clock(30)?;
    site.start_fleet(&office, "rotated")?;

    // Each step makes one read of every printer due. There is no third.
    site.advance_clock(60)?;

    // A real hour leaves time for the first probes, from which the confirmation counts.
    site.wait_until("the first probes", || {
        let coverage = cluster.quire("n2", &["coverage"])?.ok()?;
        let has_cause = |[beginning, cause]: [&str; 2]| {
            let mut lines = coverage.lines().filter(|line| !line.contains("No probe has found"));
            lines.any(|line| line.contains(beginning) && line.contains(cause))
        };
        ensure!(has_cause(route) && has_cause(community), "{coverage}");
        Ok(())
    })?;
    site.advance_clock(60)?;

    site.wait_until("both mails", || site.ensure_opened(&[route[0], community[0]]))?;
    site.skip_mails();
    ensure_losses(&cluster, &[route, community])?;

    // Debug builds that read 8,000 printers on two cores lose packets, so `search slowed` may have opened.
    site.ensure_no_new_mail()?;
    cluster.finish()
}

/// Starts 8,000 printers behind a second router, which reports no absent hosts. A local route stands for the printers of a range,
/// so that the kernel needs no large neighbour table.
fn add_campus(site: &mut Site) -> Result<Fleet> {
    site.namespaces.add("campus")?;
    site.namespaces.link(
        VethEnd::with_address("router", "campus", "10.61.6.1/26"),
        VethEnd::with_address("campus", "lan0", "10.61.6.2/26"),
    )?;
    site.namespaces.ip("router", &format!("route add {CAMPUS} via 10.61.6.2"))?;

    let namespace = site.namespaces.full_name("campus");
    ip(&format!("netns exec {namespace} sysctl -qw net.ipv4.ip_forward=1"))?;
    site.namespaces.ip("campus", "route add default via 10.61.6.1")?;
    site.namespaces.ip("campus", &format!("route add blackhole {CAMPUS}"))?;
    for range in 0..CAMPUS_RANGES {
        site.namespaces.ip("campus", &format!("route add local 10.62.{range}.1 dev lo"))?;
        site.namespaces.ip("campus", &format!("route add local 10.62.{range}.128/25 dev lo"))?;
    }

    let spec = FleetSpec {
        base: Ipv4Addr::new(10, 62, 0, 129),
        per_net: PRINTERS_PER_RANGE as u8,
        port: 161,
        printers: CAMPUS_RANGES * PRINTERS_PER_RANGE,
        others: 0,
        any_address: true,
        ..FleetSpec::default()
    };
    site.other_networks.push((CAMPUS, spec.printers));
    in_netns(Some(&namespace), || Fleet::start(&spec))?
}

/// Fails unless the open losses are exactly these, each with its beginning and its cause.
fn ensure_losses(cluster: &TestCluster, expected: &[[&str; 2]]) -> Result<()> {
    let alerts = cluster.list(&["alerts"])?;
    let open = alerts.iter().filter(|alert| alert["name"] == "printers lost" && alert["state"] == "open");
    let texts = Vec::from_iter(open.filter_map(|alert| alert["what"].as_str()));

    let is_open = |[beginning, cause]: &[&str; 2]| {
        texts.iter().any(|text| text.starts_with(beginning) && text.contains(cause))
    };
    ensure!(texts.len() == expected.len() && expected.iter().all(is_open), "{alerts:?}");
    Ok(())
}
