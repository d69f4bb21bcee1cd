//! Branches that are down during a sweep, while the head office answers.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Result, ensure};
use ipnet::IpNet;
use quire_tests::cluster::TestCluster;
use quire_tests::process::wait;
use quire_tests::routed::LAB_TIMEOUT;

use super::{missing_printers, route, start_lab, start_printers};

const HEAD_OFFICE: &str = "10.79.0.0/28";

/// A /22 whose known printers are in its first range.
struct Branch {
    second_octet: u8,
    known_printers: u32,
    /// The router drops the packets, and reports nothing.
    is_dropped: bool,
    /// It fails once the sweep has begun.
    fails_late: bool,
}

const PLAIN: Branch = Branch { second_octet: 80, known_printers: 3, is_dropped: false, fails_late: false };
const BRANCHES: [Branch; 4] = [
    PLAIN,
    Branch { second_octet: 81, known_printers: 1, is_dropped: true, ..PLAIN },
    Branch { second_octet: 82, fails_late: true, ..PLAIN },
    // A block stands for its empty ranges.
    Branch { second_octet: 84, ..PLAIN },
];

const SETTINGS: &str = r#"
[discovery]
segments = ["10.79.0.0/28", "10.80.0.0/22", "10.81.0.0/22", "10.82.0.0/22", "10.84.0.0/15"]
exclude = ["10.84.4.0-10.85.255.255"]
local = false
rate = 2000

[http]
chromium = false
ports = []
"#;

impl Branch {
    fn network(&self) -> String {
        format!("10.{}.0.0/22", self.second_octet)
    }

    fn failure(&self) -> String {
        let command = if self.is_dropped { "replace blackhole" } else { "del" };
        format!("route {command} {}", self.network())
    }
}

#[test]
#[ignore = "full tier"]
fn printers_that_an_outage_hides_from_a_sweep_are_a_doubt_and_are_found_when_it_ends() -> Result<()> {
    let Some(lab) = start_lab("outage")? else { return Ok(()) };
    route(&lab, HEAD_OFFICE)?;
    let mut fleets = vec![start_printers(&lab, Ipv4Addr::new(10, 79, 0, 2), 3, "public")?];
    for branch in &BRANCHES {
        route(&lab, &branch.network())?;
        let base = Ipv4Addr::new(10, branch.second_octet, 0, 10);
        fleets.push(start_printers(&lab, base, branch.known_printers, "public")?);
    }

    let cluster = lab.cluster(&[("n", "10.77.100.2")])?;
    cluster.apply(SETTINGS)?;
    let await_printers = |fleets: &[_]| {
        wait("all printers, and no doubt", 2 * LAB_TIMEOUT, || {
            let missing = missing_printers(&cluster, fleets)?;
            ensure!(missing.is_empty(), "{missing:?} are missing");
            ensure_swept(&cluster)?;

            let doubts = cluster.list(&["coverage"])?;
            ensure!(doubts.is_empty(), "{doubts:?}");
            Ok(())
        })
    };
    await_printers(&fleets)?;

    for branch in &BRANCHES {
        for third in 1..=3 {
            let base = Ipv4Addr::new(10, branch.second_octet, third, 240);
            fleets.push(start_printers(&lab, base, 1, "public")?);
        }
    }
    let fail = |late: bool| {
        let mut failing = BRANCHES.iter().filter(|branch| branch.fails_late == late);
        failing.try_for_each(|branch| lab.ip("r1", &branch.failure()))
    };
    fail(false)?;
    cluster.quire_any(&["sweep"])?.ok()?;
    wait("the sweep to begin", LAB_TIMEOUT, || {
        ensure!(cluster.list(&["units"])?.iter().any(|unit| unit["state"] == "sweeping"));
        Ok(())
    })?;
    fail(true)?;

    wait("the end of the sweep", 2 * LAB_TIMEOUT, || ensure_swept(&cluster))?;
    let doubts = cluster.list(&["coverage"])?;
    let doubted =
        Vec::from_iter(doubts.iter().filter_map(|doubt| doubt["network"].as_str()?.parse::<IpNet>().ok()));
    let missing = missing_printers(&cluster, &fleets)?;
    ensure!(missing.len() >= 9, "{missing:?}");
    for printer in missing {
        let is_doubted = doubted.iter().any(|network| network.contains(&IpAddr::from(printer)));
        ensure!(is_doubted, "{printer} is missing, but in no doubt: {doubts:?}");
    }

    BRANCHES.iter().try_for_each(|branch| route(&lab, &branch.network()))?;
    await_printers(&fleets)?;
    cluster.finish()
}

fn ensure_swept(cluster: &TestCluster) -> Result<()> {
    let units = cluster.list(&["units"])?;
    ensure!(!units.is_empty() && units.iter().all(|unit| unit["state"] == "swept"), "{units:?}");
    Ok(())
}
