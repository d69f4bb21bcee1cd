//! Trials of nodes that differ in what they reach. None requests a second sweep.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use jiff::Timestamp;
use quire_tests::cluster::settings;
use quire_tests::fleet::FleetFaults;
use quire_tests::snmprec_agent::SnmprecAgent;
use quire_tests::website::Website;
use serde_json::Value;

use super::site::{BRANCH, OFFICE, Refusal, RoutedSite};
use super::{NODES, RATE, await_printers};
use crate::accidents::trials::site::{poll, text};

/// A colour printer whose SNMP agent has only a total.
const RECORDING: &str = "1.3.6.1.2.1.1.1.0|4|HP ETHERNET MULTI-ENVIRONMENT\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.11.2.3.9.1\n\
    1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.25.3.2.1.3.1|4|HP Color LaserJet Pro M254dw\n\
    1.3.6.1.2.1.43.5.1.1.17.1|4|VNB4K27719\n1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000\n\
    1.3.6.1.2.1.43.11.1.1.5.1.1|2|3\n1.3.6.1.2.1.43.11.1.1.6.1.1|4|Cyan Toner\n\
    1.3.6.1.2.1.43.11.1.1.8.1.1|2|100\n1.3.6.1.2.1.43.11.1.1.9.1.1|2|80\n";
const USAGE: &str = "<ProductUsageDyn><PrinterSubunit><TotalImpressions>1000</TotalImpressions>\
    <MonochromeImpressions>600</MonochromeImpressions><ColorImpressions>400</ColorImpressions>\
    </PrinterSubunit></ProductUsageDyn>";

/// The built-in rule would wait four hours for the drained nodes.
const LOST_METERS_RULE: &str =
    "[[alert]]\nname = 'meters lost'\nwhen = 'device.lost_meters != \"\"'\nnotify = ['upstream']\n";

/// The listed devices at an address that were read after `since`.
fn read_since(site: &RoutedSite, address: Ipv4Addr, since: Timestamp) -> Result<Vec<Value>> {
    let is_recent = |row: &Value| text(row, "metered_at").parse().is_ok_and(|at: Timestamp| at >= since);
    let mut devices = site.cluster.list(&["devices"])?;
    devices.retain(|row| text(row, "address") == address.to_string() && is_recent(row));
    Ok(devices)
}

/// A nearer node joins, whose firewall passes only SNMP. It takes the printer with pages only while the others are drained.
pub(super) fn node_without_web_ports() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE, OFFICE, BRANCH])?;
    let address = Ipv4Addr::new(10, 77, 0, 50);
    let (_agent, pages) = site.start_at(address, || {
        let agent = SnmprecAgent::start(SocketAddr::from((address, 161)), "public", RECORDING)?;
        Ok((agent, Website::start(address, &[("/DevMgmt/ProductUsageDyn.xml", USAGE)])?))
    })?;
    site.add_printer(Ipv4Addr::new(10, 77, 0, 60), FleetFaults::default())?;
    site.add_rule("n3", "ip daddr 10.77.0.0/16 ip protocol tcp drop")?;

    site.cluster.form(&NODES[..2])?;
    let text = settings(&["10.77.0.0/26"], 161, RATE);
    site.cluster.apply(&format!("{text}ports = [{}]\n{LOST_METERS_RULE}", pages.port()))?;
    let await_reading = |site: &RoutedSite, is_complete: bool| {
        let since = Timestamp::now();
        poll("a new reading of the printer with pages", || {
            let row = read_since(site, address, since)?.pop().context("none yet")?;
            let has_colour = row["counters"]["color"] == 400;
            ensure!(has_colour == is_complete && (row["node"] != "n3") == is_complete, "{row}");
            Ok(())
        })
    };
    let await_alert = |site: &RoutedSite, is_open: bool| {
        poll("the alert `meters lost` to follow", || {
            let open =
                site.cluster.list(&["alerts"])?.into_iter().filter(|alert| alert["cleared_at"].is_null());
            let alerts = Value::from_iter(open).to_string();
            ensure!(alerts.contains("no working node gets the meters mono, color") == is_open, "{alerts}");
            Ok(())
        })
    };
    await_reading(&site, true)?;

    let start = Instant::now();
    site.cluster.join("n3")?;
    poll("n3 to read the other printer", || {
        let readers = site.readers()?;
        ensure!(readers.get("10.77.0.60").is_some_and(|node| node == "n3"), "{readers:?}");
        Ok(())
    })?;
    await_reading(&site, true)?;
    let took = start.elapsed();

    for node in &NODES[..2] {
        site.cluster.quire_any(&["drain", node])?.ok()?;
    }
    await_reading(&site, false)?;
    await_alert(&site, true)?;

    site.cluster.quire_any(&["resume", "n1"])?.ok()?;
    await_reading(&site, true)?;
    await_alert(&site, false)?;
    site.cluster.finish().map(|()| took)
}

/// Starts the nodes and the first sweep, and waits for all printers.
fn search_once(mut site: RoutedSite, network: &str, ranges: u16) -> Result<Duration> {
    site.cluster.form(&NODES)?;

    let start = Instant::now();
    site.search(&[network], ranges, RATE)?;
    site.await_all_read()?;
    let took = start.elapsed();
    site.cluster.finish().map(|()| took)
}

/// No gateway answers, and two of the nodes hear nothing at all in the /20.
pub(super) fn snmp_from_one_node() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    for third in 0..16 {
        site.add_printer(Ipv4Addr::new(10, 76, third, 40 + third), FleetFaults::default())?;
    }
    site.admit_only("n2", "10.76.0.0/20", Refusal::Drop)?;
    site.add_rule("n2", "ip protocol icmp drop")?;
    search_once(site, "10.76.0.0/20", 256)
}

/// In each range, one printer answers all nodes, and three answer one each.
pub(super) fn access_lists(network: &str) -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    for third in 0..4 {
        site.add_host(Ipv4Addr::new(10, 76, third, 1))?;
        site.add_printer(Ipv4Addr::new(10, 76, third, 37), FleetFaults::default())?;
        for (host, node) in (81..).zip(NODES) {
            let address = Ipv4Addr::new(10, 76, third, host);
            site.add_printer(address, FleetFaults::default())?;
            site.admit_only(node, &address.to_string(), Refusal::Drop)?;
        }
    }
    search_once(site, network, 4)
}

/// The office and the branch use one /24. Two addresses have a printer in both, and one has a printer in each only.
pub(super) fn two_places() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE, OFFICE, BRANCH])?;
    let address = |host| Ipv4Addr::new(10, 76, 5, host);
    for (in_office, in_branch) in [(20, 20), (21, 21), (30, 40)] {
        site.add_printer(address(in_office), FleetFaults::default())?;
        site.add_twin(address(in_branch))?;
    }
    site.cluster.form(&NODES)?;

    let start = Instant::now();
    site.search(&["10.76.5.0/24"], 256, RATE)?;
    let await_devices = |site: &RoutedSite, counts: [usize; 4]| {
        let since = Timestamp::now();
        poll("new readings in both places", || {
            for (host, count) in [20, 21, 30, 40].into_iter().zip(counts) {
                let devices = read_since(site, address(host), since)?;
                ensure!(devices.len() == count, "at .{host}: {devices:?}");
            }
            Ok(())
        })
    };
    await_devices(&site, [2, 2, 1, 1])?;
    let took = start.elapsed();

    let doctor = site.cluster.quire("n1", &["doctor"])?.stdout;
    ensure!(
        doctor.contains("Two places use this network")
            && doctor.contains("10.76.5.0/24")
            && doctor.contains("zone"),
        "{doctor}"
    );
    let coverage = Value::from(site.cluster.list(&["coverage"])?).to_string();
    ensure!(coverage.contains("two-places") && !coverage.contains("one-node"), "{coverage}");

    // Whichever place had the addresses first, one of these fail-overs gives them to the other.
    site.cluster.kill("n3")?;
    await_devices(&site, [1, 1, 1, 0])?;
    site.cluster.restart("n3")?;
    site.cluster.await_all_alive()?;
    await_devices(&site, [2, 2, 1, 1])?;

    let events = Value::from(site.cluster.list(&["events"])?).to_string();
    ensure!(!events.contains("replaced") && site.cluster.list(&["devices"])?.len() == 6, "{events}");
    site.cluster.finish().map(|()| took)
}

/// The empty space lies behind the office. The branch's node sends at most a fifth of the rate there.
pub(super) fn branch_line() -> Result<Duration> {
    const EMPTY: &str = "10.96.0.0/11";
    const SEARCH_RATE: u32 = 500;
    let mut site = RoutedSite::wire(&[OFFICE, OFFICE, BRANCH])?;
    site.add_range(76, 0)?;
    site.add_range(77, 0)?;
    site.add_empty_space(EMPTY)?;
    site.add_rule("n3", &format!("ip daddr {EMPTY} counter"))?;
    site.cluster.form(&NODES)?;

    let start = Instant::now();
    let text = settings(&["10.76.0.0/24", "10.77.0.0/24", EMPTY], 161, SEARCH_RATE);
    let text =
        text.replace(&format!("{EMPTY:?}"), &format!("{{ prefix = {EMPTY:?}, confirm_large = true }}"));
    site.cluster.apply(&format!("{text}ports = []\n"))?;
    await_printers(&site, 4)?;
    poll("n3 to leave the sweeps to the others", || {
        let explained = (96..128).map(|second| {
            Ok(site.cluster.quire_any(&["plan", "--explain", &format!("10.{second}.0.9")])?.stdout)
        });
        let explained = explained.collect::<Result<String>>()?;
        ensure!(
            explained.contains("is behind a branch's line") && !explained.contains("n3 sweeps"),
            "{explained}"
        );
        Ok(())
    })?;
    let took = start.elapsed();

    let counting_since = Instant::now();
    let before = site.counted_in_branch()?;
    std::thread::sleep(Duration::from_secs(20));
    let rate = (site.counted_in_branch()? - before) as f64 / counting_since.elapsed().as_secs_f64();
    ensure!(rate <= f64::from(SEARCH_RATE) / 5.0 * 1.05, "{rate} packets a second");
    site.cluster.finish().map(|()| took)
}

/// A /24 that admits only one node, and whose gateway is silent, is typed beside a /8 that takes hours.
pub(super) fn small_network_beside_a_large_one() -> Result<Duration> {
    let mut site = RoutedSite::wire(&[OFFICE; 3])?;
    let mut networks = Vec::new();
    for (third, node) in (1..).zip(NODES) {
        site.add_printer(Ipv4Addr::new(10, 76, 10 * third, 77), FleetFaults::default())?;
        networks.push(format!("10.76.{}.0/24", 10 * third));
        site.admit_only(node, &format!("10.76.{}.0/24", 10 * third), Refusal::Drop)?;
    }
    site.add_empty_space("10.0.0.0/8")?;
    site.cluster.form(&NODES)?;

    let start = Instant::now();
    let text = settings(&Vec::from_iter(networks.iter().map(String::as_str)), 161, 500);
    let large = "exclude = ['10.79.0.0/16']\nsegments = [{ prefix = '10.0.0.0/8', confirm_large = true }, ";
    site.cluster.apply(&format!("{}ports = []\n", text.replace("segments = [", large)))?;
    await_printers(&site, 3)?;
    let took = start.elapsed();
    site.cluster.finish().map(|()| took)
}
