//! The scopes of credentials, and the hours and the rate of networks, as a router counts them.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ipnet::Ipv4Net;
use quire_tests::cluster::{Ports, ProgramPlacement, TestCluster, unique_loopback};
use quire_tests::process::{faketime, real_unix_seconds, wait};
use quire_tests::routed::{LAB_TIMEOUT, RoutedLab};

use super::capture::{CapturedPacket, RouterCapture};
use super::{missing_printers, route, start_lab, start_printers};

/// The name, zone and address of each node.
const NODES: [(&str, &str, Ipv4Addr); 3] = [
    ("n1", "paris", Ipv4Addr::new(10, 77, 0, 1)),
    ("n2", "paris", Ipv4Addr::new(10, 77, 0, 3)),
    ("n3", "lyon", Ipv4Addr::new(10, 77, 0, 4)),
];

const fn network(third: u8, length: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(10, 90, third, 0), length)
}

/// No credential applies to its upper half.
const OFFICE: Ipv4Net = network(0, 24);
const LYON: Ipv4Net = network(4, 26);
const PLANT: Ipv4Net = network(8, 23);
/// It is searched only on Saturdays, which begin there twelve hours before they do in UTC.
const ISLAND: Ipv4Net = network(12, 26);

const SETTINGS: &str = r#"
[discovery]
segments = [
  { prefix = "10.90.0.0/24", zone = "paris" },
  { prefix = "10.90.4.0/26", zone = "lyon" },
  { prefix = "10.90.8.0/23", zone = "paris", rate = 20 },
  { prefix = "10.90.12.0/26", zone = "paris", time_zone = "Pacific/Tarawa", search_hours = "Sat 08:00-18:00" },
]
local = false
rate = 1000

[metering]
every = "10s"

[http]
chromium = false
ports = []

[[snmp]]
version = "2c"
community = "public"
segments = ["10.90.8.0/23"]

[[snmp]]
version = "2c"
community = "office-secret"
segments = ["10.90.0.0/25", "10.90.12.0/26"]

[[snmp]]
version = "2c"
community = "lyon-secret"
zone = "lyon"
"#;

/// Three printers stand at these hosts of each network but the plant.
const PRINTER_HOSTS: std::ops::Range<u8> = 10..13;
/// No search pauses longer between two packets to a range.
const QUIET_TIME: Duration = Duration::from_secs(8);

fn is_in_scope(packet: &CapturedPacket) -> bool {
    match packet.community.as_deref() {
        None => true,
        Some("public") => PLANT.contains(&packet.to),
        Some("office-secret") => network(0, 25).contains(&packet.to) || ISLAND.contains(&packet.to),
        Some("lyon-secret") => LYON.contains(&packet.to),
        Some(_) => false,
    }
}

fn host(network: Ipv4Net, host: u8) -> Ipv4Addr {
    Ipv4Addr::from_bits(network.network().to_bits() + u32::from(host))
}

/// Whether a packet goes to an address of the network at which no printer is known.
fn is_probe_of(network: Ipv4Net, packet: &CapturedPacket) -> bool {
    network.contains(&packet.to) && !PRINTER_HOSTS.contains(&packet.to.octets()[3])
}

struct CountedSite {
    cluster: TestCluster,
    capture: RouterCapture,
    /// A Friday, 21:00 UTC: an hour after the island's hours have begun.
    first_day: jiff::Timestamp,
}

impl CountedSite {
    fn start(lab: &RoutedLab, faketime: &Path) -> Result<CountedSite> {
        let today =
            jiff::Timestamp::from_second(real_unix_seconds()?)?.to_zoned_datetime(jiff::tz::TimeZone::UTC);
        let friday = today.date().nth_weekday(1, jiff::civil::Weekday::Friday)?;
        let mut site = CountedSite {
            cluster: TestCluster::empty(unique_loopback(), Ports::From(7_480))?,
            capture: RouterCapture::start(lab)?,
            first_day: friday.at(21, 0, 0, 0).in_tz("UTC")?.timestamp(),
        };
        site.set_clock(0)?;

        for (name, zone, address) in NODES {
            lab.ip("n", &format!("addr replace {address}/24 dev lan0"))?;
            let environment: [(&str, PathBuf); 6] = [
                ("QUIRE_ZONE", zone.into()),
                ("LD_PRELOAD", faketime.to_owned()),
                ("FAKETIME_TIMESTAMP_FILE", site.cluster.scratch("clock")),
                ("FAKETIME_NO_CACHE", "1".into()),
                ("FAKETIME_DISABLE_SHM", "1".into()),
                ("FAKETIME_DONT_FAKE_MONOTONIC", "1".into()),
            ];
            let environment = environment.map(|(name, value)| (name.to_owned(), value)).to_vec();
            let namespace = Some(lab.name_of("n"));
            site.cluster
                .set_placement(name, ProgramPlacement { host: address.into(), namespace, environment });
        }
        site.cluster.form(&NODES.map(|(name, ..)| name))?;
        Ok(site)
    }

    fn set_clock(&self, hours: i64) -> Result<()> {
        let offset = self.first_day.as_second() + 3_600 * hours - real_unix_seconds()?;

        // A program must never read half of the file.
        let next = self.cluster.scratch("next-clock");
        std::fs::write(&next, format!("{offset:+}\n"))?;
        Ok(std::fs::rename(next, self.cluster.scratch("clock"))?)
    }

    /// Waits until so many probes have gone to a network since a count of the capture.
    fn await_probes(&self, what: &str, network: Ipv4Net, since: usize, probes: usize) -> Result<()> {
        wait(what, LAB_TIMEOUT, || {
            let seen = self.capture.since(since, |packet| is_probe_of(network, packet)).len();
            ensure!(seen >= probes, "{network} has had {seen} probes");
            Ok(())
        })
    }

    /// Waits until nothing searches these networks. Returns the count of the capture.
    fn await_quiet(&self, networks: &[Ipv4Net]) -> Result<usize> {
        wait("the end of the probes", LAB_TIMEOUT, || {
            let before = self.capture.count();
            std::thread::sleep(QUIET_TIME);

            let is_probe =
                |packet: &CapturedPacket| networks.iter().any(|network| is_probe_of(*network, packet));
            ensure!(self.capture.since(before, is_probe).is_empty(), "the nodes still probe");
            Ok(self.capture.count())
        })
    }

    /// Checks all packets so far. The island has been closed since the count `closed_at`.
    fn check(&self, phase: &str, closed_at: usize) -> Result<()> {
        let is_to_branch = |packet: &CapturedPacket| network(0, 16).contains(&packet.to);
        let leaks = self.capture.since(0, |packet| is_to_branch(packet) && !is_in_scope(packet));
        ensure!(leaks.is_empty(), "{phase}: {} packets leave their scope, first {:?}", leaks.len(), leaks[0]);

        let late = self.capture.since(closed_at, |packet| is_probe_of(ISLAND, packet));
        ensure!(late.is_empty(), "{phase}: {} probes outside the hours, first {:?}", late.len(), late[0]);

        let plant = self.capture.since(0, |packet| PLANT.contains(&packet.to));
        let is_too_fast = |packets: &&[CapturedPacket]| {
            packets[125].at.saturating_sub(packets[0].at) < Duration::from_secs(5)
        };
        let burst = plant.windows(126).find(is_too_fast).map(|packets| (&packets[0], &packets[125]));
        ensure!(plant.len() > 125, "{phase}: the plant has had {} packets", plant.len());
        ensure!(burst.is_none(), "{phase}: the plant gets over 125 packets in five seconds: {burst:?}");
        Ok(())
    }
}

#[test]
#[ignore = "full tier"]
fn no_credential_leaves_its_scope_and_no_search_exceeds_its_hours_or_rate() -> Result<()> {
    let Some(faketime) = faketime() else { return Ok(()) };
    let Some(lab) = start_lab("limits")? else { return Ok(()) };
    route(&lab, "10.90.0.0/16")?;
    lab.ip("h1", &format!("addr add {}/32 dev lan0", host(PLANT, 1)))?;

    let mut fleets = Vec::new();
    for (network, community) in [(OFFICE, "office-secret"), (ISLAND, "office-secret"), (LYON, "lyon-secret")]
    {
        fleets.push(start_printers(&lab, host(network, PRINTER_HOSTS.start), 3, community)?);
    }

    let mut site = CountedSite::start(&lab, &faketime)?;
    site.cluster.apply(SETTINGS)?;
    wait("all printers", LAB_TIMEOUT, || {
        let missing = missing_printers(&site.cluster, &fleets)?;
        ensure!(missing.is_empty(), "{missing:?} are missing");
        Ok(())
    })?;
    let closed_at = site.await_quiet(&[OFFICE, ISLAND, LYON])?;
    site.check("in a sweep", closed_at)?;

    // The island's Saturday is over, and the probes between sweeps are due in every range.
    site.set_clock(22)?;
    site.await_probes("the probes between sweeps", OFFICE, closed_at, 100)?;
    site.await_probes("the probes between sweeps", LYON, closed_at, 50)?;
    let before_loss = site.await_quiet(&[OFFICE])?;
    site.check("between sweeps", closed_at)?;

    for network in [OFFICE, ISLAND, LYON] {
        lab.ip("h1", &format!("addr del {}/32 dev lan0", host(network, PRINTER_HOSTS.start)))?;
    }
    ask_why(&lab, &site)?;
    site.await_probes("the search for a lost printer", OFFICE, before_loss, 100)?;
    site.await_probes("the search for a lost printer", LYON, before_loss, 50)?;
    site.check("for a lost printer and `why --ask`", closed_at)?;

    fail_over(&mut site)?;
    site.check("across a fail-over", closed_at)?;
    site.cluster.finish()
}

/// Asks about a silent address under each rule. A node serves such requests one after the other.
fn ask_why(lab: &RoutedLab, site: &CountedSite) -> Result<()> {
    let before = site.capture.count();
    let open = [host(OFFICE, 50), host(OFFICE, 200), host(LYON, 50)];

    // This takes longer than the cluster's own commands may.
    let quire = site.cluster.programs().path("quire").display().to_string();
    let data = site.cluster.node("n1")?.data.display().to_string();
    let ask = |address: Ipv4Addr| {
        lab.exec("n", &[&quire, "--data-dir", &data, "why", &address.to_string(), "--ask"])
    };

    // The node refuses this request.
    ask(host(ISLAND, 50))?;

    for address in open {
        ask(address)?.ok()?;
        ensure!(
            !site.capture.since(before, |packet| packet.to == address).is_empty(),
            "{address} was not asked"
        );
    }
    Ok(())
}

/// Kills the node that sweeps the office, and waits until the other one of its zone has taken over.
fn fail_over(site: &mut CountedSite) -> Result<()> {
    let before = site.capture.count();
    site.cluster.quire_any(&["sweep"])?.ok()?;
    site.await_probes("the sweep", OFFICE, before, 20)?;

    let units = site.cluster.list(&["units"])?;
    let office = units.iter().find(|unit| unit.to_string().contains(&OFFICE.to_string()));
    let owner =
        office.and_then(|unit| unit["node"].as_str()).with_context(|| format!("no owner in {units:?}"))?;
    site.cluster.kill(owner)?;

    let killed_at = site.capture.count();
    site.await_probes("the sweep's next owner", OFFICE, killed_at, 100)?;
    site.await_probes("the plant's sweep", PLANT, site.capture.count(), 200)
}
