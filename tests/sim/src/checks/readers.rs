//! The rule of the search: a printer that some node can read is found, and is read by the nearest such node.
//!
//! The expected readers come from the site's own table, and the actual ones from what reaches the Web Admin.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::address;
use quire_proto::store::DeviceRow;
use rand::rngs::SmallRng;

use crate::faults;
use crate::runtime::{sleep_ms, wall_clock_ms};
use crate::scenario::leader;
use crate::site::{LARGE_NETWORK, PathFilter};
use crate::world::SimWorld;

/// The event of a packet to an address without a printer.
pub const SEARCH_PACKETS: &str = "packets of searches";

/// A sweep and its surveys have ended once no node has searched for this long.
const IDLE_SECONDS: u64 = 15;
const MAX_SWEEP_SECONDS: u64 = 180;
/// The time from finding a printer until the nearest node has it.
const MOVE_SECONDS: u64 = 300;

/// The nodes that can and may read a printer, with their hops.
pub type PossibleReaders = BTreeMap<u64, u8>;

/// The printers in the networks of the settings that a running node can read.
#[must_use]
pub fn readable_printers(world: &SimWorld, settings: &Settings) -> BTreeMap<Ipv4Addr, PossibleReaders> {
    let segments = &settings.discovery.segments;
    let is_wanted =
        |ip: &&Ipv4Addr| segments.iter().any(|segment| segment.prefix.contains(&IpAddr::V4(**ip)));

    let mut readable: BTreeMap<Ipv4Addr, PossibleReaders> = BTreeMap::new();
    for ip in world.site.printers.keys().filter(is_wanted) {
        for node in world.nodes() {
            let path = world.site.path(&node.setup.name, *ip);
            if path.filter == PathFilter::Open && node.may_contact(settings, IpAddr::V4(*ip)) {
                readable.entry(*ip).or_default().insert(node.setup.me, path.hops);
            }
        }
    }
    readable
}

/// Checks the rule on a healthy cluster. Where nothing hints at a printer, each node may need a sweep of its own.
pub async fn check_rule(world: &SimWorld, rng: &mut SmallRng) {
    let Some(first) = leader(world) else { return };
    let (_, settings) = first.settings();
    let printers = readable_printers(world, &settings);
    let since_ms = wall_clock_ms() - settings.metering.every_ms;

    let unfound = || {
        let devices: Vec<DeviceRow> = first.setup.disk.all(Table::Devices, &[]).unwrap_or_default();
        let known: Vec<IpAddr> =
            devices.iter().filter_map(|row| Some(address::socket(&row.address)?.ip())).collect();
        let (ip, readers) = printers.iter().find(|(ip, _)| !known.contains(&IpAddr::V4(**ip)))?;
        Some(format!("printer {ip} is not found; nodes and their hops: {readers:?}"))
    };
    let misplaced = || {
        printers.iter().find_map(|(ip, readers)| {
            let reader = world.admin.reader_since(*ip, since_ms);
            let is_nearest = reader.and_then(|node| readers.get(&node)) == readers.values().min();
            (!is_nearest)
                .then(|| format!("printer {ip} is read by {reader:?}; nodes and their hops: {readers:?}"))
        })
    };

    for _ in 0..=world.nodes().len() {
        if unfound().is_some() {
            world.checks.count("sweeps for unfound printers");
            world.checks.log(|| format!("another sweep: {:?}", unfound()));
            faults::sweep_all(world, rng).await;
            await_sweep(world, || unfound().is_none()).await;
        }
    }

    let seconds = MOVE_SECONDS + settings.metering.every_ms / 1_000;
    if let Some(problem) = lasting_problem(seconds, || unfound().or_else(misplaced)).await {
        for unit in rows::units(&first.setup.disk).unwrap_or_default() {
            world.checks.log(|| format!("{unit:?}"));
        }
        return world.checks.report_violation(problem);
    }

    for (ip, readers) in &printers {
        world.checks.count("printers read by the nearest");
        if readers.len() == 1 && LARGE_NETWORK.contains(ip) {
            world.checks.count("printers in blocks with one reader");
        }
    }
}

/// Waits until the nodes have stopped searching, or have found everything.
async fn await_sweep(world: &SimWorld, is_all_found: impl Fn() -> bool) {
    let packets = || world.checks.counts().get(SEARCH_PACKETS).copied();

    let mut idle_seconds = 0;
    for _ in 0..MAX_SWEEP_SECONDS {
        let before = packets();
        sleep_ms(1_000).await;

        idle_seconds = if packets() == before { idle_seconds + 1 } else { 0 };
        if idle_seconds == IDLE_SECONDS || is_all_found() {
            return;
        }
    }
}

/// Waits until there is no problem, for at most `seconds`, and returns the one that is left.
async fn lasting_problem(seconds: u64, problem: impl Fn() -> Option<String>) -> Option<String> {
    for _ in 0..seconds {
        problem()?;
        sleep_ms(1_000).await;
    }
    problem()
}
