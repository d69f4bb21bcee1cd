//! Resource measurement of a program: wall time, CPU time including its children, and peak memory.

use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use quire_tests::netns::CommandLine;
use quire_tests::process::run_watched;
use std::time::{Duration, Instant};

/// Interval between checks whether the program has ended. This is the precision of wall times.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Polls between two samples of its memory.
const POLLS_PER_MEMORY_SAMPLE: u32 = 5;

/// A program's resource use and output.
#[derive(Debug, Clone)]
pub struct ProcessCost {
    /// Wall time.
    pub seconds: f64,
    /// User and system time in seconds, including that of its children.
    pub cpu: f64,
    /// Its peak memory (VmHWM) in KiB. Growth in its last 10 ms may be missing.
    pub peak: u64,
    pub stdout: String,
}

/// Runs a command, which must exit with 0 within `timeout`. No other child process may be started or waited for
/// meanwhile, because the CPU time is that of all children that have ended.
pub fn measure(command: &CommandLine, timeout: Duration) -> Result<ProcessCost> {
    let cpu_before = cpu_seconds(UsageWho::RUSAGE_CHILDREN)?;
    let began = Instant::now();

    let mut peak = 0;
    let mut polls = 0u32;
    let output = run_watched(&command.program, &command.args, timeout, POLL_INTERVAL, |id| {
        if polls.is_multiple_of(POLLS_PER_MEMORY_SAMPLE) {
            peak = memory_of(id, "VmHWM").unwrap_or(peak);
        }
        polls = polls.wrapping_add(1);
    })?;

    let seconds = began.elapsed().as_secs_f64();
    let cpu = cpu_seconds(UsageWho::RUSAGE_CHILDREN)? - cpu_before;
    Ok(ProcessCost { seconds, cpu, peak, stdout: output.ok()? })
}

/// CPU seconds of this process with all its threads so far, user and system.
pub fn own_cpu() -> Result<f64> {
    cpu_seconds(UsageWho::RUSAGE_SELF)
}

fn cpu_seconds(who: UsageWho) -> Result<f64> {
    let usage = getrusage(who).context("ask for the CPU time")?;
    let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    Ok(seconds(usage.user_time()) + seconds(usage.system_time()))
}

/// CPU seconds of a running process, in steps of 10 ms (proc(5), stat).
pub fn cpu_of(id: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).context("read a process's times")?;
    // The fields after the program's name, which may contain spaces.
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();

    let ticks = |n: usize| fields.get(n).and_then(|field| field.parse::<f64>().ok());
    let user_ticks = ticks(11).context("no user time")?;
    let system_ticks = ticks(12).context("no system time")?;
    Ok((user_ticks + system_ticks) / 100.0)
}

/// A memory figure from a process's `/proc` status, such as `VmRSS` or `VmHWM`, in KiB.
#[must_use]
pub fn memory_of(id: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

/// Like [`memory_of`] for this process, but in MB.
#[must_use]
pub fn own_memory(name: &str) -> f64 {
    memory_of(std::process::id(), name).map_or(0.0, |size| size as f64 / 1024.0)
}

/// Resets this process's peak memory (proc(5), clear_refs). Where that is not allowed, VmHWM covers its whole
/// life.
pub fn reset_peak_memory() {
    let _ = std::fs::write("/proc/self/clear_refs", "5");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[ignore = "full tier"]
    fn benchmark_measurement_captures_a_programs_output_cpu_time_and_peak_memory() {
        let script = "n=0; while [ $n -lt 200000 ]; do n=$((n+1)); done; echo done";
        let command =
            CommandLine { program: "/bin/sh".into(), args: vec!["-c".to_owned(), script.to_owned()] };

        let cost = measure(&command, Duration::from_secs(60)).unwrap();

        assert_eq!(cost.stdout, "done\n");
        assert!(cost.cpu > 0.01 && cost.seconds > 0.01 && cost.peak > 100, "{cost:?}");
    }
}
