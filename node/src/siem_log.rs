//! The log lines for a SIEM: one for each change of an alert, and one for each audit entry.
//!
//! Every node derives them from its own tables, under the same ids, so the loss of a node loses no line. A file has the
//! Raft index of the last line, and a node that restarts continues there.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quire_cluster::{Cluster, clock, write_file_atomically};
use quire_coordinator::store::alert_keys::is_alert;
use quire_coordinator::store::rows::number_key;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::{AlertRow, AuditRow};
use tokio_util::sync::CancellationToken;

use crate::alerts::log_alert_change;
use crate::console::objects::{decode, log_audit_entry};

const FILE: &str = "siem-position";

/// The shortest time between two scans of the alerts table.
const SCAN_PAUSE: Duration = Duration::from_millis(250);

/// A node without the file logs only what is this recent: the founding or its own joining, but not the cluster's history.
const FIRST_START_MS: u64 = 60_000;

#[derive(Debug, PartialEq)]
enum Event {
    Alert(Box<AlertRow>),
    Audit(AuditRow),
}

/// What a node has logged, or leaves out.
#[derive(Clone, Copy, Debug, Default)]
struct Position {
    /// The Raft index of the last line.
    index: u64,
    /// Earlier events get no line.
    since_ms: u64,
}

/// Logs the events until `stop` is cancelled. The node must have caught up.
pub(crate) async fn run(cluster: Cluster, data_dir: PathBuf, stop: CancellationToken) -> anyhow::Result<()> {
    let mut changes = cluster.changes();
    let mut position = first_position(&cluster, &data_dir);

    loop {
        let changed = changes.take();
        let has_events = changed.rows.iter().any(|(table, _)| matches!(table, Table::Alerts | Table::Audit));
        if changed.everything || has_events {
            let cluster = cluster.clone();
            let data_dir = data_dir.clone();
            position =
                tokio::task::spawn_blocking(move || log_events(&cluster, &data_dir, position)).await??;
        }

        let next_change = async {
            clock::sleep(SCAN_PAUSE).await;
            changes.changed().await;
        };
        if stop.run_until_cancelled(next_change).await.is_none() {
            return Ok(());
        }
    }
}

fn first_position(cluster: &Cluster, data_dir: &Path) -> Position {
    let stored = fs::read_to_string(data_dir.join(FILE)).ok().and_then(|text| text.parse::<u64>().ok());
    match stored {
        // A recovery may have shortened the Raft log.
        Some(index) => Position { index: index.min(cluster.watch_status().borrow().last_log), since_ms: 0 },
        None => Position { index: 0, since_ms: clock::now().0.saturating_sub(FIRST_START_MS) },
    }
}

/// Logs the events after `position`, and returns the new one.
fn log_events(cluster: &Cluster, data_dir: &Path, position: Position) -> Result<Position, TableError> {
    let tables = cluster.view();
    let events = events_after(&tables, position.index)?;
    let Some(&(last_index, _)) = events.last() else { return Ok(position) };

    for (index, event) in events {
        match event {
            Event::Alert(row) if row.changed_at_ms >= position.since_ms => log_alert_change(&tables, &row)?,
            Event::Audit(row) if row.at_ms >= position.since_ms => log_audit_entry(&tables, index, &row)?,
            _ => {}
        }
    }

    if let Err(error) = write_file_atomically(data_dir, FILE, last_index.to_string().as_bytes()) {
        tracing::warn!(
            %error,
            "cannot update the file `{FILE}` in the data directory, so lines for a SIEM may be repeated after a \
             restart: check this node's disk"
        );
    }
    Ok(Position { index: last_index, since_ms: 0 })
}

/// The events of the Raft entries after `index`, in their order. The table has only each alert's latest change.
fn events_after(tables: &impl TableRead, index: u64) -> Result<Vec<(u64, Event)>, TableError> {
    let mut events = Vec::new();
    for (key, stored) in tables.range(Table::Audit, &number_key(index + 1), usize::MAX)? {
        let entry_index = key[..].try_into().map_or(0, u64::from_be_bytes);
        events.push((entry_index, Event::Audit(decode(Table::Audit, &stored)?)));
    }

    tables.each(Table::Alerts, &[], |key, row: AlertRow| {
        if is_alert(key) && row.serial > index {
            events.push((row.serial, Event::Alert(Box::new(row))));
        }
        is_alert(key)
    })?;

    events.sort_by_key(|(index, _)| *index);
    Ok(events)
}
