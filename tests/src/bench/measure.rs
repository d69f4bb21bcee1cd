//! Resource measurement of a program: wall time, CPU time including its children, and peak memory.

use crate::lab::CommandLine;
use crate::process::run_watched;
use anyhow::{Context, Result};
use nix::sys::resource::{UsageWho, getrusage};
use nix::sys::time::TimeVal;
use std::time::{Duration, Instant};

/// Interval between checks whether the program has ended. This is the precision of wall times.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Polls between two samples of its memory.
const POLLS_PER_MEMORY_SAMPLE: u32 = 5;

/// A program's resource use and output.
#[derive(Debug, Clone)]
pub struct ProcessCost {
    /// From its start to its end.
    pub seconds: f64,
    /// User and system time of it and of its children.
    pub cpu: f64,
    /// The most memory it had (VmHWM), KiB; what it took in its last 10 ms may be missing.
    pub peak: u64,
    /// Its stdout.
    pub stdout: String,
}

/// Runs `line`, which must end within `timeout` and exit with 0. Nothing else may be started or waited for meanwhile:
/// the CPU time is that of all children that ended.
///
/// # Errors
/// When it cannot be started, does not end or fails.
pub fn measure(line: &CommandLine, timeout: Duration) -> Result<ProcessCost> {
    let (before, began) = (cpu(UsageWho::RUSAGE_CHILDREN)?, Instant::now());
    let (mut peak, mut looks) = (0, 0u32);
    let output = run_watched(&line.program, &line.args, timeout, POLL_INTERVAL, |id| {
        if looks.is_multiple_of(POLLS_PER_MEMORY_SAMPLE) {
            peak = memory_of(id, "VmHWM").unwrap_or(peak);
        }
        looks = looks.wrapping_add(1);
    })?;
    let seconds = began.elapsed().as_secs_f64();
    Ok(ProcessCost { seconds, cpu: cpu(UsageWho::RUSAGE_CHILDREN)? - before, peak, stdout: output.ok()? })
}

/// CPU seconds of this process with all its threads so far, user and system.
///
/// # Errors
/// When the kernel does not say.
pub fn own_cpu() -> Result<f64> {
    cpu(UsageWho::RUSAGE_SELF)
}

fn cpu(whose: UsageWho) -> Result<f64> {
    let usage = getrusage(whose).context("ask for the CPU time")?;
    let seconds = |time: TimeVal| time.tv_sec() as f64 + time.tv_usec() as f64 / 1e6;
    Ok(seconds(usage.user_time()) + seconds(usage.system_time()))
}

/// CPU seconds of a running process, in steps of 10 ms (proc(5), stat).
///
/// # Errors
/// When there is none of that id.
pub fn cpu_of(id: u32) -> Result<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).context("read a process's times")?;
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_whitespace().collect();
    let ticks = |n: usize| fields.get(n).and_then(|field| field.parse::<f64>().ok());
    Ok((ticks(11).context("no user time")? + ticks(12).context("no system time")?) / 100.0)
}

/// A line of a process's status, in KiB: `VmRSS` or `VmHWM`.
#[must_use]
pub fn memory_of(id: u32, name: &str) -> Option<u64> {
    let status = std::fs::read_to_string(format!("/proc/{id}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
    value.split_whitespace().next()?.parse().ok()
}

/// The same of this process, in MB.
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
    fn a_program_that_burns_is_seen_to_burn() {
        let script = "n=0; while [ $n -lt 200000 ]; do n=$((n+1)); done; echo done";
        let line = CommandLine { program: "/bin/sh".into(), args: vec!["-c".to_owned(), script.to_owned()] };
        let cost = measure(&line, Duration::from_secs(60)).unwrap();
        assert_eq!(cost.stdout, "done\n");
        assert!(cost.cpu > 0.01 && cost.seconds > 0.01 && cost.peak > 100, "{cost:?}");
    }
}
