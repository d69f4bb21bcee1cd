//! Memory benchmarks: bytes per outstanding probe, and the size of a node that knows very many devices.

use super::measure::memory_of;
use super::reads::dense;
use super::sweep::{quire, sparse};
use super::{BenchRow, goal, with_commas};
use crate::cluster::{Ports, ProgramPlacement, TestCluster, unique_loopback};
use crate::lab::DirectLab;
use crate::process::wait;
use crate::responder::ResponderSpec;
use anyhow::{Context, Result, ensure};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Longest that a node may take to learn its devices.
const LEARN: Duration = Duration::from_secs(300);
/// Wait after the last device is found, so that memory needed only for discovery is freed.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Packets a second while it learns.
const RATE: u32 = 20_000;

/// A probe: the peak of a sweep of 65,534 silent addresses above that of 254, all of them asked before the first is
/// given up.
///
/// # Errors
/// When the sweep fails.
pub fn probes(lab: &DirectLab) -> Result<BenchRow> {
    let far = lab.start_responder(ResponderSpec { devices: 0, ..sparse(1 << 16, 0, 0) })?;
    let options = ["--rate", "0", "--no-read", "--v2c", "--retries", "0", "--timeout", "5s"];
    let small = measure_silent(lab, &far, 24, &options)?;
    let large = measure_silent(lab, &far, 16, &options)?;
    let each = (large - small) * 1024.0 / 65_280.0;
    let on = "65,534 silent addresses outstanding against 254, peak memory, one question each";
    Ok(BenchRow::new("memory a probe", "quire", format!("{} bytes", with_commas(each)), on)
        .against(goal(each, false, 1024.0, " bytes")))
}

fn measure_silent(
    lab: &DirectLab,
    far: &crate::lab::ResponderProcess,
    prefix: u8,
    options: &[&str],
) -> Result<f64> {
    Ok(quire(lab, far, prefix, options)?.peak)
}

/// The glibc heap settings of the service file. Without them a node uses more memory.
fn malloc_environment() -> Vec<(String, PathBuf)> {
    let words = include_str!("../../../deploy/quire.service").split_whitespace();
    let pairs = words.filter_map(|word| word.trim_start_matches("Environment=").split_once('='));
    let pairs = pairs.filter(|(name, _)| name.starts_with("MALLOC_"));
    pairs.map(|(name, value)| (name.to_owned(), PathBuf::from(value))).collect()
}

/// A process's memory, in MB.
#[derive(Debug, Clone, Copy)]
struct MemorySize {
    resident: f64,
    /// Of that, pages of programs and libraries: the kernel takes them back when it wants.
    program: f64,
}

impl MemorySize {
    fn of(id: u32) -> Result<MemorySize> {
        let size = |name| memory_of(id, name).map(|size| size as f64 / 1024.0).context("the node is gone");
        Ok(MemorySize { resident: size("VmRSS")?, program: size("RssFile")? })
    }
}

/// A node that learns up to `devices` devices: its memory with 1,000, 10,000 and all of them, while it finds and reads
/// hundreds a second, and at rest, when it only knows them.
///
/// # Errors
/// When it learns fewer than a tenth of them in time.
pub fn node_memory(devices: u32) -> Result<Vec<BenchRow>> {
    let lab = DirectLab::loopback()?;
    // A device on every address: what is measured is what a node keeps, and silent addresses cost it only time.
    let far = lab.start_responder(dense((1 << 17) - 1, 5))?;
    let host = unique_loopback();
    let mut cluster = TestCluster::empty(host, Ports::Free)?;
    cluster
        .set_placement("n1", ProgramPlacement { host, namespace: None, environment: malloc_environment() });
    cluster.form(&["n1"])?;
    let id = *cluster.process_ids().first().context("no node runs")?;
    let idle = MemorySize::of(id)?;
    cluster.apply(&format!(
        "[discovery]\nsegments = {:?}\nrate = {RATE}\nport = {}\n\n[metering]\nevery = \"1h\"\n\n[[snmp]]\n\
         version = \"2c\"\ncommunity = \"public\"\n\n[http]\nchromium = false\n",
        segments(lab.first_address(), devices),
        far.spec.port
    ))?;
    let (began, mut rows) = (Instant::now(), Vec::new());
    for step in [1_000, 10_000].into_iter().filter(|step| *step < devices).chain([devices]) {
        let left = LEARN.saturating_sub(began.elapsed());
        if left.is_zero() {
            break;
        }
        let count = await_devices(&cluster, step, left)?;
        let now = MemorySize::of(id)?;
        let when = format!("found and read in {:.0} s, still at it", began.elapsed().as_secs_f64());
        rows.push(row((count, devices), "just found", (idle, now), &when));
    }
    let rested = Instant::now() + IDLE_TIME;
    wait("a node to rest", 2 * IDLE_TIME, || {
        ensure!(Instant::now() >= rested, "it has just worked");
        Ok(())
    })?;
    let (count, now) = (cluster.status()?.devices, MemorySize::of(id)?);
    ensure!(count * 10 >= u64::from(devices), "only {count} devices were learnt in {LEARN:?}");
    let peak = memory_of(id, "VmHWM").context("the node is gone")? / 1024;
    let when = format!("{} s after the last was found; peak on the way {peak} MB", IDLE_TIME.as_secs());
    rows.push(row((count, devices), "at rest", (idle, now), &when));
    cluster.stop_all()?;
    Ok(rows)
}

/// Waits until the cluster knows `wanted` devices or the timeout expires; returns how many it knows. The
/// count may lag by some thousand devices.
fn await_devices(cluster: &TestCluster, wanted: u32, timeout: Duration) -> Result<u64> {
    let enough = wait("more devices", timeout, || {
        let devices = cluster.status()?.devices;
        ensure!(devices >= u64::from(wanted), "{devices} devices");
        Ok(devices)
    });
    enough.or_else(|_| cluster.status().map(|status| status.devices))
}

/// Prefixes that have so many hosts, 254 in each /24, the largest first.
fn segments(first: Ipv4Addr, hosts: u32) -> Vec<String> {
    let (mut at, mut left) = (u32::from(first), hosts.div_ceil(254));
    let mut found = Vec::new();
    while left > 0 {
        let log = left.ilog2().min(8);
        found.push(format!("{}/{}", Ipv4Addr::from(at), 24 - log));
        at += 256 << log;
        left -= 1 << log;
    }
    found
}

/// Of a node that knows `count` devices on its way to `wanted`, for which the goal is.
fn row(
    (count, wanted): (u64, u32),
    state: &str,
    (idle, now): (MemorySize, MemorySize),
    when: &str,
) -> BenchRow {
    let (above, program) = (now.resident - idle.resident, now.program - idle.program);
    let on = format!(
        "one node, heap as in the service file, {when}; idle {:.0} MB; resident, RocksDB included, and {program:.0} MB more of \
         the program's own pages",
        idle.resident
    );
    let said = match count >= u64::from(wanted) {
        true => goal(above, false, 64.0, " MB"),
        false => format!("the goal is for {}", with_commas(wanted.into())),
    };
    let each = with_commas(above * 1024.0 * 1024.0 / count as f64);
    let what = format!("memory, {} devices {state}", with_commas(count as f64));
    BenchRow::new(&what, "quire node", format!("{above:.0} MB above idle"), &on)
        .against(format!("{each} bytes a device; {said}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goal_is_for_all_devices_and_holds_while_they_are_found_too() {
        let size = |resident| MemorySize { resident, program: 30.0 };
        let said =
            |count, state, resident| row((count, 100_000), state, (size(40.0), size(resident)), "").ratio;
        assert!(said(10_000, "just found", 60.0).ends_with("the goal is for 100,000"));
        assert!(said(100_000, "just found", 120.0).ends_with("MISSED"));
        assert!(said(100_000, "at rest", 100.0).ends_with("met"));
    }

    #[test]
    fn a_node_has_the_heap_of_the_service_file() {
        let names: Vec<String> = malloc_environment().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["MALLOC_ARENA_MAX", "MALLOC_MMAP_THRESHOLD_"]);
    }

    #[test]
    fn segments_hold_as_many_hosts_as_wanted() {
        let first = Ipv4Addr::new(127, 64, 0, 0);
        assert_eq!(segments(first, 254), ["127.64.0.0/24"]);
        assert_eq!(segments(first, 1_000), ["127.64.0.0/22"]);
        let many = segments(first, 100_000);
        assert_eq!(many, ["127.64.0.0/16", "127.65.0.0/17", "127.65.128.0/21", "127.65.136.0/23"]);
    }
}
