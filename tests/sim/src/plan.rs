//! Parameters of a run, drawn from its seed before it starts, and the random settings that the operator
//! applies.

use quire_coordinator::raft::log_retention::RETAINED_BYTES;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::site::{self, LARGE_NETWORK, PASSWORD, PRINTER_HOSTS, SMALL_NETWORKS, USERS};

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
    let mut segments = vec![format!("{{ prefix = \"{LARGE_NETWORK}\" }}")];
    for n in 1..=SMALL_NETWORKS {
        if rng.random_range(0..10) < 7 {
            // A segment always has the same zone, because one prefix in two zones would be two networks.
            let zone = match n % 4 {
                0 => ", zone = \"hq\"",
                1 => ", zone = \"branch\"",
                _ => "",
            };
            segments.push(format!("{{ prefix = \"{}\"{zone} }}", site::small_network(n)));
        }
    }

    let excluded_segment = rng.random_range(1..=SMALL_NETWORKS);
    let excluded_printer = PRINTER_HOSTS[rng.random_range(0..PRINTER_HOSTS.len())];
    let mut exclude: Vec<String> = site::unsearched_parts().iter().map(ToString::to_string).collect();
    exclude.push(format!("10.{excluded_segment}.0.{excluded_printer}"));

    let rate = rng.random_range(100..500);
    let read_interval = rng.random_range(20..90);

    format!(
        "[discovery]\nsegments = [{}]\nexclude = {exclude:?}\nrate = {rate}\n\n\
         [metering]\nevery = \"{read_interval}s\"\n\n[http]\nports = []\nchromium = false\n\n\
         [[snmp]]\nversion = \"2c\"\ncommunity = \"public\"\n\n{}\n[upstream]\nmode = \"service\"\n",
        segments.join(", "),
        USERS.map(user_section).concat(),
    )
}

fn user_section(user: &str) -> String {
    format!(
        "[[snmp]]\nversion = \"3\"\nuser = \"{user}\"\nauth = \"sha\"\nauth_pass = \"{PASSWORD}\"\n\
         permission = \"granted by the simulation\"\n\n"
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
