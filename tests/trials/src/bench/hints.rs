//! Hints benchmark: how soon a site follows changes of its network, and what reading the routers' tables costs.

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use quire_coordinator::hints::neighbours::{ROUTER_INTERVAL_MS, ROWS_PER_REQUEST, SeenPairs};
use quire_coordinator::hints::{Hint, HintOutcome, HintQueue};
use quire_proto::address::Mac;
use quire_proto::id::Millis;
use quire_proto::store::FoundBy;
use quire_snmp::{Credential, SnmpOptions, Sweep};

use super::{BenchRow, goal_at_most, with_commas};
use quire_tests::changing::ChangingSite;

const DAY_MS: u64 = 86_400_000;
const HOSTS: u32 = 200_000;
const ROUTERS: u32 = 200;
/// The hosts that get another address in each round of router reads. That makes a fifth of all hosts in a day.
const MOVES_PER_ROUND: u32 = HOSTS / 5 / (DAY_MS / ROUTER_INTERVAL_MS) as u32;
/// The default rate of 500 packets a second.
const PACKET_INTERVAL: Duration = Duration::from_millis(2);
const STEP_MS: usize = 500;

/// Simulates a day of router reads, and measures a real site. Fails if the site does not follow a change.
pub fn rows() -> Result<Vec<BenchRow>> {
    let mut rows = vec![simulated_day()?];
    let Some(mut site) = ChangingSite::start()? else {
        rows.push(BenchRow::absent("following changes", "quire", "needs root, net-snmp, Avahi and wsdd"));
        return Ok(rows);
    };

    let mut add = |what: &str, took: Duration, target_s: f64| {
        let seconds = took.as_secs_f64();
        let row = BenchRow::new(what, "quire", format!("{seconds:.1} s"), "three nodes, net-snmp agents");
        rows.push(row.against(goal_at_most(seconds, target_s, " s")));
    };
    add("a trap, until the Web Admin has the printer", site.announce_by_trap()?, 5.0);
    add("the start of wsdd, until the same", site.announce_by_wsd()?, 5.0);
    add("the start of Avahi, until the same", site.announce_by_mdns()?, 5.0);
    add("a moved printer, with a status request every 10 s", site.move_printer()?, 60.0);
    site.turn_on_routers()?;
    add("a new printer behind a router, just after its table was read", site.add_behind_router()?, 600.0);

    site.finish()?;
    Ok(rows)
}

/// The packets of the first day with the `routers` setting in a /8, compared with one sweep. Every host is silent,
/// which is the most expensive case.
fn simulated_day() -> Result<BenchRow> {
    let credentials = [Arc::new(Credential::v2c("public")?), Arc::new(Credential::v1("public")?)];
    let options = SnmpOptions::default();
    let per_probe = u64::from(Sweep::packets_when_silent(&credentials, &options));
    let sweep_packets = u64::from(Sweep::packets_in_silent_network(&credentials, &options, false)) << 24;

    let rounds = DAY_MS / ROUTER_INTERVAL_MS;
    // Each router has its hosts in both of its tables.
    let requests = 2 * rounds * u64::from(ROUTERS * (HOSTS / ROUTERS / u32::from(ROWS_PER_REQUEST) + 1));
    let packets = requests + probes_in_a_day()? * per_probe;

    let share = packets as f64 / sweep_packets as f64;
    let value = format!("{} packets, {share:.2} of a sweep", with_commas(packets as f64));
    let conditions =
        "virtual time; 200,000 silent hosts behind 200 routers, all new, and a fifth of them move";
    Ok(BenchRow::new("the first day of `routers` in a /8", "quire", value, conditions)
        .against(goal_at_most(share, 0.2, "")))
}

/// Runs the real [`SeenPairs`] and [`HintQueue`] for a day, and counts the probes that they release.
fn probes_in_a_day() -> Result<u64> {
    let mut addresses: Vec<u32> = (0..HOSTS).collect();
    let mut seen = SeenPairs::default();
    let mut queue = HintQueue::default();
    let mut waiting = Vec::new();
    let mut moves = 0;
    let mut probes = 0;

    for now in (0..DAY_MS).step_by(STEP_MS).map(Millis) {
        if now.0.is_multiple_of(ROUTER_INTERVAL_MS) {
            for _ in 0..MOVES_PER_ROUND {
                addresses[moves as usize] = HOSTS + moves;
                moves += 1;
            }
            for (host, address) in (0..).zip(&addresses) {
                let hint = neighbour(host, *address)?;
                if seen.insert(hint.ip, hint.mac, now) {
                    waiting.push(hint);
                }
            }
        }

        while waiting.pop_if(|hint| queue.offer(*hint, now)).is_some() {}
        while let Some(hint) = queue.poll(PACKET_INTERVAL, now) {
            probes += 1;
            queue.finish(hint.ip, HintOutcome::Silent, now);
        }
    }

    ensure!(waiting.is_empty() && probes >= u64::from(HOSTS), "hosts were left out: {probes} probes");
    Ok(probes)
}

fn neighbour(host: u32, address: u32) -> Result<Hint> {
    let ip = IpAddr::from(Ipv4Addr::from((10 << 24) + address * 64 + 1));
    let mac = Mac::new(&[&[0x00, 0x1b][..], &host.to_be_bytes()].concat()).context("no MAC address")?;
    Ok(Hint { mac: Some(mac), ..Hint::new(ip, FoundBy::Router) })
}
