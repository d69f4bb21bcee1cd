//! Facts about the machine.

use std::fs;

use crate::{SpoolerQueue, SystemInfo};

/// Describes the machine and this process.
#[must_use]
pub fn describe() -> SystemInfo {
    let read = |file: &str| fs::read_to_string(file).unwrap_or_default().trim().to_owned();
    let line = |file: &str, key: &str| {
        let text = read(file);
        let line = text.lines().find_map(|line| line.strip_prefix(key)).unwrap_or_default();
        line.trim().trim_matches('"').to_owned()
    };

    SystemInfo {
        kernel: read("/proc/sys/kernel/osrelease"),
        system: line("/etc/os-release", "PRETTY_NAME="),
        memory: line("/proc/meminfo", "MemTotal:"),
        memory_available: line("/proc/meminfo", "MemAvailable:"),
        load: read("/proc/loadavg"),
        process_memory: line("/proc/self/status", "VmRSS:"),
        threads: line("/proc/self/status", "Threads:"),
        seccomp: line("/proc/self/status", "Seccomp:"),
        files: fs::read_dir("/proc/self/fd").map_or(0, Iterator::count),
    }
}

/// Always `None`, because attached printers are found through CUPS and the kernel's files.
pub async fn spooler_queues() -> Option<Vec<SpoolerQueue>> {
    None
}
