//! Test support shared by all crates: probes and skipping, device recordings, memory caps, PostgreSQL databases and a mail relay.

mod ability;
pub mod memory;
mod own_process;
mod postgres;
pub mod proxy;
mod skip;
pub mod smtp;

use std::path::{Path, PathBuf};

pub use ability::{can_run, has_sandboxed_chromium};
pub use own_process::passed_in_own_process;
pub use postgres::Postgres;
pub use skip::{Need, skip};

/// Like [`recordings_with`], for the printers' SNMP recordings and their expected values.
pub fn recordings() -> Option<PathBuf> {
    recordings_with(&["recordings", "expected.json"])
}

/// The folder of device recordings: `QUIRE_DEVICES`, or else `../shared/devices` beside the workspace. Skips the test
/// if it lacks one of these files or folders.
pub fn recordings_with(parts: &[&str]) -> Option<PathBuf> {
    let beside = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../shared/devices");
    let folder = std::env::var_os("QUIRE_DEVICES").map_or(beside, PathBuf::from);
    let Some(missing) = parts.iter().find(|part| !folder.join(part).exists()) else { return Some(folder) };

    skip(Need::Recordings, &format!("no `{missing}` in {}; set QUIRE_DEVICES", folder.display()));
    None
}
