//! The log lines for a SIEM: one for each audit entry.
//!
//! A server reads them from the database, because commands and other servers write entries too. A file has the id of the
//! last line, and a server that restarts continues there.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quire_web::siem::SIEM_TARGET;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::authority::write_private;
use crate::store::AdminStore;
use crate::store::audit::AuditLine;

const FILE: &str = "siem-position";

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// On PostgreSQL, an entry can be committed after one with a higher id. The server looks for it this long.
const LATE_COMMIT: Duration = Duration::from_secs(60);

/// The entries that a server has logged.
#[derive(Debug, Default)]
struct LoggedEntries {
    /// All up to this id.
    up_to: i64,
    /// The later ones, each with the time of its line.
    recent: BTreeMap<i64, Instant>,
}

impl LoggedEntries {
    /// Returns whether the entry is new.
    fn add(&mut self, id: i64, now: Instant) -> bool {
        let is_new = !self.recent.contains_key(&id);
        self.recent.entry(id).or_insert(now);
        is_new
    }

    fn forget_settled(&mut self, now: Instant) {
        let settled = self.recent.iter().rfind(|(_, logged_at)| now - **logged_at >= LATE_COMMIT);
        if let Some((&id, _)) = settled {
            self.up_to = id;
            self.recent = self.recent.split_off(&(id + 1));
        }
    }
}

/// Logs the audit entries until `stop` is cancelled. Every server runs this task.
pub async fn run(
    store: AdminStore,
    data_dir: PathBuf,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let log_loop = async {
        let mut logged = None;
        let mut has_failed = false;
        loop {
            let result = log_new_entries(&store, &data_dir, &mut logged).await;
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!("cannot log the audit entries for a SIEM, trying again: {error:#}");
            }
            has_failed = result.is_err();
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };

    stop.run_until_cancelled(log_loop).await;
    ("SIEM log", Ok(()))
}

async fn log_new_entries(
    store: &AdminStore,
    data_dir: &Path,
    logged: &mut Option<LoggedEntries>,
) -> anyhow::Result<()> {
    let file = data_dir.join(FILE);
    let logged = match logged {
        Some(logged) => logged,
        None => logged.insert(first_position(store, &file).await?),
    };

    let now = Instant::now();
    let mut lines = store.audit_log_after(logged.up_to).await?;
    let last_id = lines.last().map_or(0, |line| line.id);
    lines.retain(|line| logged.add(line.id, now));
    lines.iter().for_each(log_entry);
    logged.forget_settled(now);

    if lines.is_empty() { Ok(()) } else { write_private(&file, &last_id.to_string()) }
}

/// A server without the file leaves out the history. After a restore, the database ends before the file's id.
async fn first_position(store: &AdminStore, file: &Path) -> anyhow::Result<LoggedEntries> {
    let last_id = store.last_audit_key().await?.unwrap_or(0);
    let stored = fs::read_to_string(file).ok().and_then(|text| text.parse::<i64>().ok());
    let up_to = stored.map_or(last_id, |id| id.min(last_id));

    if stored != Some(up_to) {
        write_private(file, &up_to.to_string())?;
    }
    Ok(LoggedEntries { up_to, ..LoggedEntries::default() })
}

fn log_entry(line: &AuditLine) {
    tracing::info!(
        target: SIEM_TARGET,
        event = "audit",
        id = format!("audit/{}", line.id).as_str(),
        at = line.at.as_str(),
        by = line.by.as_str(),
        address = line.address.as_deref(),
        action = line.action.as_str(),
        about = line.target.as_str(),
        what = line.detail.as_deref(),
    );
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn audit_entry_that_is_committed_late_is_logged_once() {
        let start = Instant::now();
        let mut logged = LoggedEntries::default();
        assert!(logged.add(2, start));

        let later = start + LATE_COMMIT / 2;
        logged.forget_settled(later);
        assert_eq!(logged.up_to, 0);
        assert_eq!([1, 2, 3].map(|id| logged.add(id, later)), [true, false, true]);

        logged.forget_settled(start + LATE_COMMIT);
        assert_eq!((logged.up_to, Vec::from_iter(logged.recent.keys().copied())), (2, vec![3]));
    }
}
