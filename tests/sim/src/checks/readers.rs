//! The rule of the search: a printer that some node can read is found, and is read by the nearest such node.
//!
//! The late ranges are switched on, and one sweep is requested. Then these must hold, in this order:
//!
//! 1. A printer that has answered any node is listed within a minute.
//! 2. That sweep finds a printer that answers every node which hears a known printer of its /16.
//! 3. A day later, every printer beside a known one is listed.
//! 4. A sweep for each node finds the rest. A printer whose meter was ever read is read by a node that gets it.
//! 5. That stays so for two more read intervals.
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
use crate::node::SimNode;
use crate::runtime::{elapsed, skip_wall_time, sleep_ms, wall_clock_ms};
use crate::scenario::leader;
use crate::site::{LARGE_NETWORK, PathFilter, SiteStage, host_beside};
use crate::world::SimWorld;

/// The event of a packet to an address without a printer.
pub const SEARCH_PACKETS: &str = "packets of searches";

/// A sweep and its surveys have ended once no node has searched for this long.
const IDLE_SECONDS: u64 = 15;
pub(super) const MAX_SWEEP_SECONDS: u64 = 180;
/// The time from finding a printer until the nearest node has it.
const MOVE_SECONDS: u64 = 300;
/// The time from a printer's first answer until it is listed. It includes the logins with SNMPv3.
const LISTED_WITHIN: std::time::Duration = std::time::Duration::from_secs(60);
/// The read intervals for which the readers must stay the right ones.
const STEADY_READS: u64 = 2;
/// Just under a day.
const SKIPPED_MS: u64 = 23 * 3_600_000;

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

/// The devices that a node has in its tables.
pub(super) fn listed(node: &SimNode) -> BTreeMap<Ipv4Addr, DeviceRow> {
    let devices: Vec<DeviceRow> = node.setup.disk.all(Table::Devices, &[]).unwrap_or_default();
    let with_address = |row: DeviceRow| match address::socket(&row.address)?.ip() {
        IpAddr::V4(ip) => Some((ip, row)),
        IpAddr::V6(_) => None,
    };
    devices.into_iter().filter_map(with_address).collect()
}

/// Checks what one sweep must find, and then what a day must. Returns the first problem.
async fn check_late_ranges(
    world: &SimWorld,
    first: &SimNode,
    printers: &BTreeMap<Ipv4Addr, PossibleReaders>,
    rng: &mut SmallRng,
) -> Option<String> {
    let is_missing = |known: &BTreeMap<Ipv4Addr, DeviceRow>, ip: &Ipv4Addr| !known.contains_key(ip);
    let dropped_answer = || {
        let known = listed(first);
        let mut answered = world.answers.answered_before(elapsed().saturating_sub(LISTED_WITHIN)).into_iter();
        let ip = answered.find(|ip| world.site.is_late(*ip) && is_missing(&known, ip))?;
        Some(format!("printer {ip} has answered, but is not listed"))
    };
    let missed_by_sweep = || {
        let known = listed(first);
        let is_due = |(ip, readers): &(&Ipv4Addr, &PossibleReaders)| {
            let is_nearby = |other: &&Ipv4Addr| other.octets()[..2] == ip.octets()[..2];
            let nearby = known.keys().filter(is_nearby).filter_map(|other| printers.get(other));
            let hearing = Vec::from_iter(nearby.flatten());

            // A node's own link does not show that its router lets it in.
            let is_heard_through_router = hearing.iter().any(|(_, hops)| **hops > 0);
            is_heard_through_router && hearing.iter().all(|(node, _)| readers.contains_key(node))
        };
        let (ip, readers) = printers.iter().filter(|(ip, _)| is_missing(&known, ip)).find(is_due)?;
        Some(format!(
            "printer {ip} is not found, although it answers all nodes that hear printers nearby: {readers:?}"
        ))
    };
    let beside_known = || {
        let known = listed(first);
        let has_neighbour =
            |ip: Ipv4Addr| known.keys().any(|other| host_beside(*other, 0) == host_beside(ip, 0));
        let mut unfound =
            printers.iter().filter(|(ip, _)| world.site.is_late(**ip) && is_missing(&known, ip));
        let (ip, readers) = unfound.find(|(ip, _)| has_neighbour(**ip))?;
        Some(format!("printer {ip} is beside a known one, and not listed after a day: {readers:?}"))
    };

    faults::sweep_all(world, rng).await;
    await_sweep(world, || dropped_answer().is_some()).await;
    if let Some(problem) = dropped_answer() {
        return Some(problem);
    }
    if let Some(problem) = lasting_problem(MAX_SWEEP_SECONDS, missed_by_sweep).await {
        return Some(problem);
    }

    if beside_known().is_some() {
        world.checks.count("days skipped for a printer");
        skip_wall_time(SKIPPED_MS);
    }
    lasting_problem(MOVE_SECONDS, beside_known).await.or_else(dropped_answer)
}

/// Checks the rule on a healthy cluster. Where nothing hints at a printer, each node may need a sweep of its own.
pub async fn check_rule(world: &SimWorld, rng: &mut SmallRng) {
    let Some(first) = leader(world) else { return };
    let (_, settings) = first.settings();

    world.site.advance_to(SiteStage::AfterFaults);
    let printers = readable_printers(world, &settings);
    if let Some(problem) = check_late_ranges(world, &first, &printers, rng).await {
        return report(world, &first, problem);
    }
    let since_ms = wall_clock_ms() - settings.metering.every_ms;

    let unfound = || {
        let known = listed(&first);
        let (ip, readers) = printers.iter().find(|(ip, _)| !known.contains_key(ip))?;
        Some(format!("printer {ip} is not found; nodes and their hops: {readers:?}"))
    };
    let misplaced = || {
        printers.iter().find_map(|(ip, readers)| {
            let readers = best_readers(world, *ip, readers);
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

    // Each node may read a printer twice before it is known to lack its meter.
    let reads = 1 + 2 * world.nodes().len() as u64;
    let read_seconds = settings.metering.every_ms / 1_000;
    let problem = || unfound().or_else(misplaced);
    if let Some(problem) =
        recurring_problem(MOVE_SECONDS + reads * read_seconds, STEADY_READS * read_seconds, problem).await
    {
        return report(world, &first, problem);
    }

    for (ip, readers) in &printers {
        world.checks.count("printers read by the nearest");
        if readers.len() == 1 && LARGE_NETWORK.contains(ip) {
            world.checks.count("printers in blocks with one reader");
        }
        if best_readers(world, *ip, readers).values().min() != readers.values().min() {
            world.checks.count("meters kept from a nearer node");
        }
    }
}

/// Those of a printer's possible readers that get its meter, if any does. No node can miss a meter that was never read.
fn best_readers(world: &SimWorld, ip: Ipv4Addr, readers: &PossibleReaders) -> PossibleReaders {
    let nodes = world.nodes();
    let gets_meter =
        |id: u64| nodes.iter().any(|node| node.setup.me == id && world.site.gets_meter(&node.setup.name, ip));

    let mut best = readers.clone();
    best.retain(|node, _| gets_meter(*node));
    if !world.checks.was_meter_read(ip) || best.is_empty() { readers.clone() } else { best }
}

pub(super) fn report(world: &SimWorld, first: &SimNode, problem: String) {
    for unit in rows::units(&first.setup.disk).unwrap_or_default() {
        world.checks.log(|| format!("{unit:?}"));
    }
    world.checks.report_violation(problem);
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
pub(super) async fn lasting_problem(seconds: u64, problem: impl Fn() -> Option<String>) -> Option<String> {
    for _ in 0..seconds {
        problem()?;
        sleep_ms(1_000).await;
    }
    problem()
}

/// Waits until there has been no problem for `steady_seconds`. Returns any problem that occurs after `seconds`.
async fn recurring_problem(
    seconds: u64,
    steady_seconds: u64,
    problem: impl Fn() -> Option<String>,
) -> Option<String> {
    let mut last_problem_at = 0;
    for second in 0..=seconds + steady_seconds {
        match problem() {
            Some(problem) if second > seconds => return Some(problem),
            Some(_) => last_problem_at = second,
            None if second >= last_problem_at + steady_seconds => break,
            None => {}
        }
        sleep_ms(1_000).await;
    }
    None
}
