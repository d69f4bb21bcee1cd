//! Parameters of a run, drawn from its seed before it starts, and the random settings that the operator
//! applies.

use quire_coordinator::raft::log_retention::RETAINED_BYTES;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

/// The number of segments that settings can choose from. Each is a /28: one unit of 14 addresses, three of them
/// printers.
const SEGMENTS: u64 = 10;
/// The zones that the machines are in.
pub const ZONES: [&str; 2] = ["hq", "branch"];

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct RunParams {
    /// Determines these parameters and everything that happens in the run.
    pub seed: u64,
    /// How long faults are injected, in simulated seconds. All of them are healed afterwards.
    pub seconds: u64,
    /// Machines at the beginning.
    pub machines: usize,
    /// The entries between two snapshots, and also those that the log keeps behind the last snapshot.
    pub snapshot_entries: u64,
    /// Upper bound of the usual pause between two faults, in seconds.
    pub max_fault_gap: u64,
    /// Size limit of the retained log.
    pub kept_bytes: u64,
}

impl RunParams {
    #[must_use]
    pub fn new(seed: u64, seconds: u64) -> RunParams {
        let mut rng = SmallRng::seed_from_u64(seed ^ 0x51_0a_71_e5);
        RunParams {
            seed,
            seconds,
            machines: rng.random_range(3..=5),
            // Mostly small, so that followers that were away need snapshots.
            snapshot_entries: [40, 150, 2_000][rng.random_range(0..3)],
            max_fault_gap: rng.random_range(6..30),
            kept_bytes: [8 << 10, 64 << 10, RETAINED_BYTES][rng.random_range(0..3)],
        }
    }
}

/// Random settings for the operator to apply, as TOML.
#[must_use]
pub fn settings(rng: &mut SmallRng) -> String {
    let mut segments = Vec::new();
    for n in 1..=SEGMENTS {
        if rng.random_range(0..10) < 7 {
            // A segment always has the same zone, because one prefix in two zones would be two networks.
            let zone = match n % 4 {
                0 => ", zone = \"hq\"",
                1 => ", zone = \"branch\"",
                _ => "",
            };
            segments.push(format!("{{ prefix = \"10.{n}.0.0/28\"{zone} }}"));
        }
    }

    let excluded_segment = rng.random_range(1..=SEGMENTS);
    let excluded_printer = [3, 7, 11][rng.random_range(0..3)];
    let rate = rng.random_range(20..200);
    let read_interval = rng.random_range(20..90);

    format!(
        "[discovery]\nsegments = [{}]\nexclude = [\"10.{excluded_segment}.0.{excluded_printer}\"]\nrate = {rate}\n\n\
         [metering]\nevery = \"{read_interval}s\"\n\n\
         [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\n{}{}\n[upstream]\nmode = \"service\"\n",
        segments.join(", "),
        user_section(0),
        user_section(1),
    )
}

fn user_section(number: u32) -> String {
    format!(
        "[[snmp]]\nversion = \"3\"\nuser = \"user{number}\"\nauth = \"sha256\"\nauth_pass = \"correct horse\"\n\
         priv = \"aes\"\npriv_pass = \"battery staple\"\npermission = \"granted by the simulation\"\n\n"
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::settings::Settings;

    #[test]
    #[ignore = "full tier"]
    fn random_settings_generated_by_the_simulation_always_parse() {
        for seed in 0..50 {
            let text = settings(&mut SmallRng::seed_from_u64(seed));
            Settings::parse(&text).unwrap_or_else(|error| panic!("{error}\n{text}"));
        }
    }
}
