//! Requested reads: asks for a read of one device, and waits on any node until its result is committed.

use std::time::Duration;

use quire_cluster::{ChangedRow, Cluster, ProposeError};
use quire_coordinator::identity::lookup;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::store::rows::CLOCK_TOLERANCE_MS;
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::id::Millis;
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::ask::What;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, DeviceRow};

/// How long to wait for a requested read. It covers the retries for a sleeping device, and its web pages.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(75);

/// How a requested read ended.
#[derive(Clone, Debug)]
pub(crate) enum ReadResult {
    /// The device's row with the new reading.
    Read(Box<DeviceRow>),
    /// The device did not answer; its row has the previous reading.
    Silent(Box<DeviceRow>),
    /// Another device has answered at its address: its row, and the message that names the other one.
    Displaced(Box<DeviceRow>, SiteMessage),
    /// No result was committed in time.
    TimedOut,
    /// The device was merged into another one, or deleted.
    Gone,
}

impl ReadResult {
    /// The row with the new reading.
    ///
    /// # Errors
    /// A message for the user who asked.
    pub(crate) fn into_result(self) -> Result<DeviceRow, SiteMessage> {
        match self {
            ReadResult::Read(row) => Ok(*row),
            ReadResult::Silent(row) => Err(match row.metered_at_ms {
                0 => message::device_silent(&row.id, &row.address),
                at => message::device_silent_since(&row.id, &row.address, Millis(at).rfc3339()),
            }),
            ReadResult::Displaced(_, message) => Err(message),
            ReadResult::TimedOut => Err(message::read_timed_out()),
            ReadResult::Gone => {
                Err("the device was merged or deleted during the read: look it up again".into())
            }
        }
    }
}

/// The result of the read, if the row shows one. `at_request` is the row as it was first seen after the request.
fn read_result(at_request: &DeviceRow, row: DeviceRow) -> Option<ReadResult> {
    // The reading node's clock may be behind the leader's, which stamped the request.
    let is_new = row.metered_at_ms > at_request.metered_at_ms
        && row.metered_at_ms.saturating_add(CLOCK_TOLERANCE_MS) >= at_request.asked_at_ms;
    if is_new || (row.metered_at_ms >= at_request.asked_at_ms && row.misses == 0) {
        return Some(ReadResult::Read(Box::new(row)));
    }

    (row.misses > at_request.misses).then(|| ReadResult::Silent(Box::new(row)))
}

/// Asks for a read of the device with this id, and waits for its result for at most `timeout`.
///
/// # Errors
/// When the request is refused or cannot be committed.
pub(crate) async fn read_and_wait(
    cluster: &Cluster,
    device: &str,
    by: &str,
    timeout: Duration,
) -> Result<ReadResult, ProposeError> {
    let ask = Ask { by: by.to_owned(), what: Some(What::ReadDevice(device.to_owned())) };
    let index = cluster.propose(Kind::Ask(ask), LONG_COMMIT_TIMEOUT).await?.index;
    wait_for_read(cluster, device, index, timeout)
        .await
        .map_err(|error| ProposeError::Stopped(error.to_string()))
}

/// Waits for the result of the read that the log entry at `ask_index` requested.
pub(crate) async fn wait_for_read(
    cluster: &Cluster,
    device: &str,
    ask_index: u64,
    timeout: Duration,
) -> Result<ReadResult, TableError> {
    let wait = async {
        if cluster.watch_status().wait_for(|status| status.applied >= ask_index).await.is_err() {
            return Ok(ReadResult::TimedOut);
        }

        let mut changes = cluster.changes();
        let mut at_request = None;
        loop {
            let changed = changes.take();
            let is_device = |(table, key): &ChangedRow| *table == Table::Devices && key == device.as_bytes();
            if (changed.everything || changed.rows.iter().any(is_device))
                && let Some(result) = check_read(cluster, device, &mut at_request)?
            {
                return Ok(result);
            }

            changes.changed().await;
        }
    };

    tokio::time::timeout(timeout, wait).await.unwrap_or(Ok(ReadResult::TimedOut))
}

/// The result of a requested read, if the device's row shows one. The first call stores the row in `at_request`, and
/// later calls compare with it.
fn check_read(
    cluster: &Cluster,
    device: &str,
    at_request: &mut Option<DeviceRow>,
) -> Result<Option<ReadResult>, TableError> {
    let tables = cluster.view();
    let Some(row) = tables.row::<DeviceRow>(Table::Devices, device.as_bytes())? else {
        return Ok(Some(ReadResult::Gone));
    };
    if row.address.is_empty() {
        let message = lookup::explain_displaced(&tables, &row)?;
        return Ok(Some(ReadResult::Displaced(Box::new(row), message)));
    }

    let at_request = at_request.get_or_insert_with(|| row.clone());
    Ok(read_result(at_request, row))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wait_for_a_requested_device_read_ends_only_on_a_new_reading_or_failed_read() {
        let row = |metered_at_ms, misses| DeviceRow {
            asked_at_ms: 500_000,
            metered_at_ms,
            misses,
            ..DeviceRow::default()
        };
        let after = |now| read_result(&row(100_000, 2), now).map(|result| result.into_result().is_ok());

        assert_eq!(after(row(100_000, 2)), None);
        assert_eq!(after(row(200_000, 0)), None, "an old reading from a spool");
        assert_eq!(after(row(500_020, 0)), Some(true));
        assert_eq!(after(row(499_000, 0)), Some(true), "the reader's clock is behind");
        assert_eq!(after(row(100_000, 3)), Some(false));
    }
}
