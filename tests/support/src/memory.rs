//! A memory cap for programs under test.

use std::process::Command;

/// A cap on the growth of a running process, whichever harness has started it.
///
/// The kernel refuses allocations far beyond the cap (`RLIMIT_DATA`), which ends the process. That limit counts reserved
/// memory, such as thread stacks, so [`MemoryCap::check`] compares the peak of the resident memory with the exact cap.
#[derive(Debug)]
#[must_use = "call `check` after the load"]
pub struct MemoryCap {
    pid: u32,
    resident_mb: u64,
    growth_mb: u64,
}

/// Allowance for memory that is reserved but never touched.
const RESERVE_MB: u64 = 256;

impl MemoryCap {
    /// Lets the process grow by `growth_mb` from now on.
    ///
    /// # Panics
    /// If the process has ended, or `prlimit` is missing.
    pub fn set(pid: u32, growth_mb: u64) -> Self {
        let bytes = (status_mb(pid, "VmData:") + growth_mb + RESERVE_MB) << 20;
        let limited =
            Command::new("prlimit").arg(format!("--pid={pid}")).arg(format!("--data={bytes}:")).status();
        assert!(limited.expect("run prlimit").success(), "prlimit failed");

        // Resets the peak. Where the kernel lacks this, the earlier peak is the baseline.
        drop(std::fs::write(format!("/proc/{pid}/clear_refs"), "5"));
        MemoryCap { pid, resident_mb: status_mb(pid, "VmHWM:"), growth_mb }
    }

    /// The peak growth in MB since the cap was set.
    ///
    /// # Panics
    /// If the process has ended or exceeded the cap.
    pub fn check(&self) -> u64 {
        let grown = status_mb(self.pid, "VmHWM:").saturating_sub(self.resident_mb);
        assert!(
            grown <= self.growth_mb,
            "the process grew by {grown} MB, and may grow by {} MB",
            self.growth_mb
        );
        grown
    }
}

fn status_mb(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let value = status.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next());
    value.and_then(|kb| kb.parse::<u64>().ok()).expect("the process has ended under its memory cap") >> 10
}
