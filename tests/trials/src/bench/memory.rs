//! Memory benchmarks: bytes per outstanding probe, and the size of a node that knows very many devices.

use super::measure::memory_of;
use super::reads::dense;
use super::sweep::{measure_sweep, sparse};
use super::{BenchRow, goal_at_most, with_commas};
use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{Ports, ProgramPlacement, TestCluster, unique_loopback};
use quire_tests::lab::DirectLab;
use quire_tests::process::wait;
use quire_tests::responder::ResponderSpec;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The time that a node gets to find all its devices.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(300);
/// Wait after the last device is found, so that memory needed only for discovery is freed.
const IDLE_TIME: Duration = Duration::from_secs(60);
/// Packets a second during discovery.
const RATE: u32 = 20_000;

/// The memory of one outstanding probe, from the peaks of two sweeps of 65,534 and of 254 silent addresses. All probes
/// are sent before the first times out.
pub fn probes(lab: &DirectLab) -> Result<BenchRow> {
    let responder = lab.start_responder(ResponderSpec { devices: 0, ..sparse(1 << 16, 0, 0) })?;
    let options = ["--rate", "0", "--no-read", "--v2c", "--retries", "0", "--timeout", "5s"];
    let small_peak = measure_sweep(lab, &responder, 24, &options)?.peak;
    let large_peak = measure_sweep(lab, &responder, 16, &options)?.peak;

    let bytes_per_probe = (large_peak - small_peak) * 1024.0 / 65_280.0;
    let conditions = "65,534 silent addresses outstanding against 254, peak memory, one question each";
    Ok(BenchRow::new(
        "memory a probe",
        "quire",
        format!("{} bytes", with_commas(bytes_per_probe)),
        conditions,
    )
    .against(goal_at_most(bytes_per_probe, 1024.0, " bytes")))
}

/// The glibc heap settings of the service file. Without them a node uses more memory.
fn malloc_environment() -> Vec<(String, PathBuf)> {
    let words = include_str!("../../../../deploy/quire.service").split_whitespace();
    let pairs = words.filter_map(|word| word.trim_start_matches("Environment=").split_once('='));
    let pairs = pairs.filter(|(name, _)| name.starts_with("MALLOC_"));
    pairs.map(|(name, value)| (name.to_owned(), PathBuf::from(value))).collect()
}

/// A process's memory, in MB.
#[derive(Debug, Clone, Copy)]
struct MemorySize {
    resident: f64,
    /// The part of that in pages of the program and its libraries, which the kernel can reclaim at any time.
    program: f64,
}

impl MemorySize {
    fn of(id: u32) -> Result<MemorySize> {
        let size = |name| memory_of(id, name).map(|size| size as f64 / 1024.0).context("the node is gone");
        Ok(MemorySize { resident: size("VmRSS")?, program: size("RssFile")? })
    }
}

/// The memory of a node that finds `devices` devices. It is measured at 1,000, 10,000 and all of them, while the node
/// finds and reads hundreds a second, and then at rest. Fails if the node finds fewer than a tenth in time.
pub fn node_memory(devices: u32) -> Result<Vec<BenchRow>> {
    let lab = DirectLab::loopback()?;
    // Every address has a device, because silent addresses cost a node only time, not memory.
    let responder = lab.start_responder(dense((1 << 17) - 1, 5))?;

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
        responder.spec.port
    ))?;

    let began = Instant::now();
    let mut rows = Vec::new();
    for step in [1_000, 10_000].into_iter().filter(|step| *step < devices).chain([devices]) {
        let remaining = DISCOVERY_TIMEOUT.saturating_sub(began.elapsed());
        if remaining.is_zero() {
            break;
        }

        let count = await_devices(&cluster, step, remaining)?;
        let now = MemorySize::of(id)?;
        let when = format!("found and read in {:.0} s, still at it", began.elapsed().as_secs_f64());
        rows.push(row(count, devices, "just found", idle, now, &when));
    }

    let rested = Instant::now() + IDLE_TIME;
    wait("a node to rest", 2 * IDLE_TIME, || {
        ensure!(Instant::now() >= rested, "it has just worked");
        Ok(())
    })?;

    let count = cluster.status()?.devices;
    let now = MemorySize::of(id)?;
    ensure!(count * 10 >= u64::from(devices), "only {count} devices were learnt in {DISCOVERY_TIMEOUT:?}");
    let peak = memory_of(id, "VmHWM").context("the node is gone")? / 1024;
    let when = format!("{} s after the last was found; peak on the way {peak} MB", IDLE_TIME.as_secs());
    rows.push(row(count, devices, "at rest", idle, now, &when));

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

/// Consecutive prefixes with room for `hosts`, at 254 in each /24. The largest comes first, and is at most a /16.
fn segments(first: Ipv4Addr, hosts: u32) -> Vec<String> {
    let mut start = u32::from(first);
    let mut remaining_units = hosts.div_ceil(254);
    let mut prefixes = Vec::new();

    while remaining_units > 0 {
        let bits = remaining_units.ilog2().min(8);
        prefixes.push(format!("{}/{}", Ipv4Addr::from(start), 24 - bits));
        start += 256 << bits;
        remaining_units -= 1 << bits;
    }
    prefixes
}

/// The row of a node that knows `count` devices. The goal applies only once it knows all `wanted`.
fn row(count: u64, wanted: u32, state: &str, idle: MemorySize, now: MemorySize, when: &str) -> BenchRow {
    let above_idle = now.resident - idle.resident;
    let program = now.program - idle.program;
    let conditions = format!(
        "one node, heap as in the service file, {when}; idle {:.0} MB; resident, RocksDB included, and {program:.0} MB more of \
         the program's own pages",
        idle.resident
    );

    let verdict = if count >= u64::from(wanted) {
        goal_at_most(above_idle, 64.0, " MB")
    } else {
        format!("the goal is for {}", with_commas(wanted.into()))
    };

    let per_device = with_commas(above_idle * 1024.0 * 1024.0 / count as f64);
    let what = format!("memory, {} devices {state}", with_commas(count as f64));
    BenchRow::new(&what, "quire node", format!("{above_idle:.0} MB above idle"), &conditions)
        .against(format!("{per_device} bytes a device; {verdict}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn memory_benchmark_judges_its_goal_only_once_all_devices_are_known() {
        let size = |resident| MemorySize { resident, program: 30.0 };
        let verdict =
            |count, state, resident| row(count, 100_000, state, size(40.0), size(resident), "").ratio;

        assert!(verdict(10_000, "just found", 60.0).ends_with("the goal is for 100,000"));
        assert!(verdict(100_000, "just found", 120.0).ends_with("MISSED"));
        assert!(verdict(100_000, "at rest", 100.0).ends_with("met"));
    }

    #[test]
    #[ignore = "full tier"]
    fn memory_benchmark_reads_malloc_settings_from_the_service_file() {
        let names: Vec<String> = malloc_environment().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["MALLOC_ARENA_MAX", "MALLOC_MMAP_THRESHOLD_"]);
    }

    #[test]
    #[ignore = "full tier"]
    fn memory_benchmark_covers_the_wanted_hosts_with_the_largest_prefixes() {
        let first = Ipv4Addr::new(127, 64, 0, 0);
        assert_eq!(segments(first, 254), ["127.64.0.0/24"]);
        assert_eq!(segments(first, 1_000), ["127.64.0.0/22"]);
        let many = segments(first, 100_000);
        assert_eq!(many, ["127.64.0.0/16", "127.65.0.0/17", "127.65.128.0/21", "127.65.136.0/23"]);
    }
}
