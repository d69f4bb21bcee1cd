//! Benchmark of the search order: how soon `quire discover` lists the printers of a sparse /8.
//!
//! The address plan is made up from a seed: a campus with runs of subnets, branches that share their third octets, and
//! a few lone subnets. The search runs at ten times the default rate, and its packets are given as minutes at that rate.

use super::{BenchRow, goal_at_most};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::Programs;
use quire_tests::lab::ResponderProcess;
use quire_tests::netns::{NamespaceSet, VethEnd, in_netns, netns_command};
use quire_tests::process::{ChildProcess, wait};
use quire_tests::responder::ResponderSpec;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

const WHAT: &str = "95 % of a sparse /8's printers listed";
const NEAR: &str = "near";
const FAR: &str = "far";
const RATE: &str = "5000";
const PACKETS_A_MINUTE: f64 = 500.0 * 60.0;
/// Enough for the packets of the larger goal.
const TIMEOUT: Duration = Duration::from_secs(1_500);

/// The hosts of the site. The responder has a printer at each odd address, and the other hosts have even ones.
#[derive(Default)]
struct SparsePlan {
    subnets: usize,
    printers: BTreeSet<Ipv4Addr>,
    others: BTreeSet<Ipv4Addr>,
}

impl SparsePlan {
    fn new() -> SparsePlan {
        let mut rng = StdRng::seed_from_u64(1);
        let subnets = subnets(&mut rng);

        let mut plan = SparsePlan { subnets: subnets.len(), ..SparsePlan::default() };
        for (second, third) in subnets {
            let address = |host: u8| Ipv4Addr::new(10, second, third, host);
            for _ in 0..rng.random_range(0..=5) {
                plan.printers.insert(address(rng.random_range(1..127u8) * 2 + 1));
            }
            for _ in 0..rng.random_range(1..=10) {
                plan.others.insert(address(rng.random_range(1..127u8) * 2));
            }
            if rng.random_bool(0.85) {
                plan.others.insert(address(254));
            }
        }
        plan
    }
}

/// The second and third octets of the /24s in use.
fn subnets(rng: &mut StdRng) -> BTreeSet<(u8, u8)> {
    let mut subnets = BTreeSet::new();
    for second in [18, 19, 147] {
        for _ in 0..4 {
            let first: u8 = rng.random_range(0..230);
            subnets.extend((first..first + rng.random_range(4..24u8)).map(|third| (second, third)));
        }
    }

    for second in 64..94 {
        subnets.extend([12, 44, 201].map(|third| (second, third)));
    }
    subnets.extend((0..5).map(|_| (rng.random(), rng.random())));
    subnets
}

/// One search in which the other hosts answer ping, and one in which only printers answer.
pub fn rows() -> Result<Vec<BenchRow>> {
    let plan = SparsePlan::new();
    let conditions = format!(
        "{} printers in {} /24s, 20 ms, no loss; packets at {RATE} a second, as minutes at 500",
        plan.printers.len(),
        plan.subnets
    );

    let mut rows = Vec::new();
    for (who, hosts_answer, goal) in
        [("other hosts answer ping", true, 20.0), ("only printers answer", false, 180.0)]
    {
        let namespaces = match NamespaceSet::create("sparse", NEAR) {
            Ok(namespaces) => namespaces,
            Err(error) => return Ok(vec![BenchRow::absent(WHAT, who, &format!("no namespaces: {error}"))]),
        };

        let [first, most] = measure_search(namespaces, &plan, hosts_answer)?;
        let value = format!("{most:.1} min, the first printer after {first:.1}");
        rows.push(BenchRow::new(WHAT, who, value, &conditions).against(goal_at_most(most, goal, " min")));
    }
    Ok(rows)
}

/// The minutes until the first printer is listed, and until 95 % are.
fn measure_search(mut namespaces: NamespaceSet, plan: &SparsePlan, hosts_answer: bool) -> Result<[f64; 2]> {
    let dir = tempfile::tempdir().context("make a directory")?;
    build_site(&mut namespaces, plan, hosts_answer, dir.path())?;

    let first = Ipv4Addr::new(10, 0, 0, 0);
    let spec = ResponderSpec {
        port: 161,
        first,
        every: 2,
        devices: 1 << 23,
        ..super::sweep::sparse(1 << 24, 20, 0)
    };
    let _responder =
        ResponderProcess::start(Some(&namespaces.full_name(FAR)), spec, dir.path(), "responder")?;

    let args = ["discover", "10.0.0.0/8", "--rate", RATE, "--no-http", "--no-ipp", "--progress"];
    let command = netns_command(Some(&namespaces.full_name(NEAR)), &Programs::find()?.path("quire"), &args);
    let search = ChildProcess::start("discover", &command.program, &command.args, &dir.path().join("log"))?;

    let minutes_until = |wanted: usize| {
        wait("the printers", TIMEOUT, || {
            ensure!(listed_printers(&search.log()) >= Some(wanted), "{}", search.tail());
            Ok(packets_sent(&namespaces)? / PACKETS_A_MINUTE)
        })
    };
    Ok([minutes_until(1)?, minutes_until((plan.printers.len() * 95).div_ceil(100))?])
}

/// Links the near namespace to a far one, which has the plan's addresses and drops all other packets.
fn build_site(
    namespaces: &mut NamespaceSet,
    plan: &SparsePlan,
    hosts_answer: bool,
    dir: &Path,
) -> Result<()> {
    namespaces.add(FAR)?;
    namespaces.link(
        VethEnd::with_address(NEAR, "lan0", "192.168.78.1/30"),
        VethEnd::with_address(FAR, "lan0", "192.168.78.2/30"),
    )?;
    namespaces.ip(NEAR, "route add 10.0.0.0/8 via 192.168.78.2")?;

    let routes =
        plan.printers.iter().chain(&plan.others).map(|host| format!("route add local {host} dev lo\n"));
    let batch = dir.join("routes");
    std::fs::write(&batch, routes.collect::<String>()).context("write the routes")?;
    namespaces.ip(FAR, &format!("-batch {}", batch.display()))?;

    let set = |namespace: &str, name: &str, value: &str| {
        let write = || std::fs::write(format!("/proc/sys/net/ipv4/{name}"), value);
        in_netns(Some(&namespaces.full_name(namespace)), write)?.with_context(|| format!("set {name}"))
    };
    set(FAR, "ip_forward", "0")?;
    set(FAR, "icmp_echo_ignore_all", if hosts_answer { "0" } else { "1" })
}

/// The printers in the last line of `quire discover --progress`.
fn listed_printers(log: &str) -> Option<usize> {
    let count =
        |line: &str| line.split_once(" searched, ")?.1.split(' ').next()?.replace(',', "").parse().ok();
    log.lines().rev().find_map(count)
}

fn packets_sent(namespaces: &NamespaceSet) -> Result<f64> {
    let output = namespaces.ip(NEAR, "-j -s link show lan0")?;
    let links: serde_json::Value = serde_json::from_str(&output).context("read what `ip` counts")?;
    super::number(&links[0]["stats64"]["tx"], "packets")
}
