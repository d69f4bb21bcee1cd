//! Skipping a test that lacks something on this machine.
//!
//! Rust's test runners cannot skip a test once it runs, and count an early return as a pass. So [`skip`] appends a line to the
//! file in `QUIRE_SKIP_LOG`, and `tests/run.sh` corrects the runner's summary from that file.

use std::fs::OpenOptions;
use std::io::Write as _;

/// What a test needs and a machine may lack.
#[derive(Clone, Copy, Debug)]
pub enum Need {
    /// Recordings of real devices.
    Recordings,
    /// Root, with the right to create namespaces and to mount file systems.
    Root,
    /// User namespaces, for Chromium's sandbox.
    Sandbox,
    /// A Docker engine with compose.
    Docker,
    /// IPv6 on the loopback interface.
    Ipv6,
    /// Address translation by nftables in the kernel.
    Nat,
    /// A program or library that `deploy/setup.sh` installs.
    Tool,
}

impl Need {
    /// Its name in `QUIRE_MAY_SKIP` and in the summary.
    fn name(self) -> &'static str {
        match self {
            Need::Recordings => "recordings",
            Need::Root => "root",
            Need::Sandbox => "sandbox",
            Need::Docker => "docker",
            Need::Ipv6 => "ipv6",
            Need::Nat => "nat",
            Need::Tool => "tool",
        }
    }
}

/// Reports the running test as skipped. The caller then returns, or leaves out the part that has this need.
///
/// # Panics
/// Under `QUIRE_REQUIRE_ALL=1`, unless the comma-separated list in `QUIRE_MAY_SKIP` names the need.
pub fn skip(need: Need, reason: &str) {
    let variable = |name| std::env::var(name).unwrap_or_default();
    let reason = format!("{}: {}", need.name(), reason.replace(['\n', '\t'], " "));
    assert!(
        is_allowed(need, &variable("QUIRE_REQUIRE_ALL"), &variable("QUIRE_MAY_SKIP")),
        "QUIRE_REQUIRE_ALL=1 forbids skipping this test ({reason})"
    );

    let line = format!("{}\t{reason}\n", test_name());
    // Unlike `eprintln!`, this is not captured by `cargo test`.
    let _ = write!(std::io::stderr(), "SKIPPED {line}");
    if let Some(log) = std::env::var_os("QUIRE_SKIP_LOG") {
        let file = OpenOptions::new().create(true).append(true).open(log);
        file.and_then(|mut file| file.write_all(line.as_bytes())).expect("write to QUIRE_SKIP_LOG");
    }
}

fn is_allowed(need: Need, require_all: &str, may_skip: &str) -> bool {
    require_all != "1" || may_skip.split(',').any(|name| name.trim() == need.name())
}

/// The names of the test program and of the running test. The runner names each thread after its test.
fn test_name() -> String {
    let path = std::env::current_exe().unwrap_or_default();
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    let program = file.rsplit_once('-').map_or(&*file, |(name, _hash)| name);
    format!("{program} {}", std::thread::current().name().unwrap_or("(unnamed thread)"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_a_test_in_require_all_mode_is_allowed_only_for_listed_prerequisites() {
        assert!(is_allowed(Need::Docker, "", ""));
        assert!(is_allowed(Need::Docker, "0", ""));
        assert!(!is_allowed(Need::Docker, "1", ""));
        assert!(is_allowed(Need::Docker, "1", "root, docker"));
        assert!(!is_allowed(Need::Tool, "1", "root,docker"));
    }
}
