//! The file that keeps a search's lowered rate across restarts. Learning it again would fill the firewall's session table.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use ipnet::IpNet;
use quire_cluster::{clock, write_file_atomically};
use quire_snmp::{LearnedLimit, SlowdownCause, Snmp};
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

const FILE: &str = "search-limit.json";
const POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Serialize, Deserialize)]
#[serde(remote = "LearnedLimit")]
struct LimitFormat {
    addresses_per_second: u32,
    #[serde(with = "CauseFormat")]
    cause: SlowdownCause,
    near: IpNet,
    trial_seconds: u32,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "SlowdownCause", rename_all = "kebab-case")]
enum CauseFormat {
    Outage,
    LocalOutage,
    SessionLimit,
    Loss,
    Prohibited(IpAddr),
}

#[derive(Serialize, Deserialize)]
struct StoredLimit(#[serde(with = "LimitFormat")] LearnedLimit);

pub(crate) struct SearchLimitFile {
    snmp: Snmp,
    data_dir: PathBuf,
    stored: Option<LearnedLimit>,
}

impl SearchLimitFile {
    /// Gives the engine the stored limit. Call it before the collector starts.
    pub(crate) fn restore(snmp: Snmp, data_dir: &Path) -> Self {
        let stored = load(data_dir);
        if let Some(limit) = stored {
            snmp.restore_limit(limit);
        }
        SearchLimitFile { snmp, data_dir: data_dir.to_owned(), stored }
    }

    /// Stores each change of the limit, until `stop` is cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> anyhow::Result<()> {
        while stop.run_until_cancelled(clock::sleep(POLL_INTERVAL)).await.is_some() {
            let limit = self.snmp.learned_limit();
            if std::mem::replace(&mut self.stored, limit) == limit {
                continue;
            }

            let data_dir = self.data_dir.clone();
            if let Err(error) = tokio::task::spawn_blocking(move || store(&data_dir, limit)).await? {
                tracing::warn!(
                    %error,
                    "cannot update the file `{FILE}` in the data directory, so the search may have the wrong \
                     rate after a restart: check this node's disk"
                );
            }
        }
        Ok(())
    }
}

/// `None` also for a damaged file: the engine then learns the limit again.
fn load(data_dir: &Path) -> Option<LearnedLimit> {
    let bytes = fs::read(data_dir.join(FILE)).ok()?;
    serde_json::from_slice::<StoredLimit>(&bytes).ok().map(|stored| stored.0)
}

fn store(data_dir: &Path, limit: Option<LearnedLimit>) -> io::Result<()> {
    match limit {
        Some(limit) => write_file_atomically(data_dir, FILE, &serde_json::to_vec(&StoredLimit(limit))?),
        None => fs::remove_file(data_dir.join(FILE)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_limit_is_loaded_as_stored_unless_its_file_is_damaged() {
        let dir = tempfile::tempdir().unwrap();
        let learned = LearnedLimit {
            addresses_per_second: 24,
            cause: SlowdownCause::SessionLimit,
            near: "10.1.0.0/24".parse().unwrap(),
            trial_seconds: 600,
        };

        for limit in [Some(learned), None] {
            store(dir.path(), limit).unwrap();
            assert_eq!(load(dir.path()), limit);
        }

        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(load(dir.path()), None);
    }
}
