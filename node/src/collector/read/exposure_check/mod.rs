//! `[exposure] check`: once a week, each node tries the web ports and the communities on the printers that it reads.
//!
//! `device` checks one printer. The results are committed to the devices' rows, which also say when the next check is
//! due, so a restart or a fail-over repeats none.
//!
//! Invariant: the settings are read again before each device, so nothing is sent once the check is turned off or the
//! address is excluded. No SNMPv3 user and no web login is tried.

mod device;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use quire_cluster::{ChangeSet, Cluster, DbView, clock};
use quire_coordinator::calendar::hours::WorkingHours;
use quire_coordinator::discovery::segments;
use quire_coordinator::network::printer_reach;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use quire_coordinator::settings::Settings;
use quire_coordinator::store::rows::{self, DAY_MS};
use quire_coordinator::store::tables::{Table, TableError, TableReadExt as _};
use quire_proto::address;
use quire_proto::id::Millis;
use quire_proto::store::command::Kind;
use quire_proto::store::{CheckedDevice, DeviceRow, RecordExposureChecks, UnitRow};
use quire_snmp::Snmp;
use tokio_util::sync::CancellationToken;

use crate::collector::shared::credentials::{CredentialCache, ScopedCredentials};
use crate::collector::shared::devices::is_excluded;
use crate::web_probe::WebProbe;

const CHECK_INTERVAL_MS: u64 = 7 * DAY_MS;
/// The wait after a check at which the printer was off.
const RETRY_INTERVAL_MS: u64 = DAY_MS;

/// Printers that are checked at a time. Most of a check is the wait for communities that get no answer.
const MAX_CONCURRENT_CHECKS: usize = 64;
/// The printers of one round. Further ones that are due wait for the next.
const MAX_ROUND_DEVICES: usize = 4_096;

/// The pause after a search for due printers is this many times its duration, which bounds the load at a large site.
const PAUSE_PER_SEARCH: u32 = 100;
const MIN_PAUSE: Duration = Duration::from_secs(2);
const REQUEST_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this time, the rounds take over a requested check.
const REQUEST_TIMEOUT_MS: u64 = 60_000;
/// The pause after a failure. Results that were not committed are checked again.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(300);

/// The checks of one node.
pub(crate) struct ExposureChecker {
    cluster: Cluster,
    snmp: Snmp,
    web_probe: Arc<WebProbe>,
}

/// A printer whose check is due.
struct DueDevice {
    id: String,
    /// The address as the device's row has it.
    address: String,
    peer: SocketAddr,
}

impl ExposureChecker {
    pub(crate) fn new(cluster: Cluster, snmp: Snmp, web_probe: Arc<WebProbe>) -> Self {
        ExposureChecker { cluster, snmp, web_probe }
    }

    /// Runs until `stop` is cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> anyhow::Result<()> {
        let mut credentials = CredentialCache::default();
        let rounds = async {
            loop {
                let pause = self.run_round(&mut credentials).await.unwrap_or_else(|error| {
                    tracing::debug!(%error, "the exposure check waits for its next round");
                    PAUSE_AFTER_FAILURE
                });
                tokio::time::sleep(pause).await;
            }
        };

        let _: Option<((), ())> =
            stop.run_until_cancelled(futures::future::join(rounds, self.serve_requests())).await;
        Ok(())
    }

    /// Checks a printer at once after *Read now*, also while a long round is under way.
    async fn serve_requests(&self) {
        let mut credentials = CredentialCache::default();
        let mut changes = self.cluster.changes();
        loop {
            let changed = changes.take();
            if let Err(error) = self.check_requested(changed, &mut credentials).await {
                tracing::warn!(%error, "a requested exposure check failed, and is repeated with the next round");
            }
            tokio::time::sleep(REQUEST_POLL_INTERVAL).await;
        }
    }

    async fn check_requested(
        &self,
        changed: ChangeSet,
        credentials: &mut CredentialCache,
    ) -> anyhow::Result<()> {
        let Some(settings) = self.settings() else { return Ok(()) };

        let mut due = Vec::new();
        for (_, id) in changed.rows.iter().filter(|(table, _)| *table == Table::Devices) {
            let tables = self.cluster.view();
            let device = tables.row(Table::Devices, id)?.filter(|device| is_requested(device, clock::now()));
            due.extend(device.and_then(|device| as_due(&self.cluster, &tables, &settings, device)));
        }
        self.check_all(due, &settings, credentials).await
    }

    /// The settings, if they allow checks and the results can be committed.
    fn settings(&self) -> Option<Arc<Settings>> {
        let has_quorum = self.cluster.watch_status().borrow().quorum;
        self.cluster.settings().ok().flatten().filter(|settings| settings.exposure.check && has_quorum)
    }

    /// Checks the printers that are due, and returns the pause until the next round.
    async fn run_round(&self, credentials: &mut CredentialCache) -> anyhow::Result<Duration> {
        let Some(settings) = self.settings() else { return Ok(MIN_PAUSE) };

        let started = clock::monotonic();
        let search = {
            let cluster = self.cluster.clone();
            let settings = Arc::clone(&settings);
            tokio::task::spawn_blocking(move || due_devices(&cluster, &settings))
        };
        let due = search.await??;
        let pause = (clock::monotonic().duration_since(started) * PAUSE_PER_SEARCH).max(MIN_PAUSE);

        self.check_all(due, &settings, credentials).await?;
        Ok(pause)
    }

    async fn check_all(
        &self,
        due: Vec<DueDevice>,
        settings: &Arc<Settings>,
        credentials: &mut CredentialCache,
    ) -> anyhow::Result<()> {
        if due.is_empty() {
            return Ok(());
        }

        let credentials = credentials.get(&self.cluster, settings)?;
        let checks =
            futures::stream::iter(due).map(|device| self.check(device, settings, credentials.clone()));
        let mut results = checks.buffer_unordered(MAX_CONCURRENT_CHECKS).ready_chunks(MAX_CONCURRENT_CHECKS);
        while let Some(checked) = results.next().await {
            self.commit(checked.into_iter().flatten().collect()).await?;
        }
        Ok(())
    }

    /// `None` if the settings have changed since the round began. The next round has the new ones.
    async fn check(
        &self,
        device: DueDevice,
        settings: &Arc<Settings>,
        credentials: ScopedCredentials,
    ) -> Option<CheckedDevice> {
        let is_current = || self.settings().is_some_and(|current| Arc::ptr_eq(&current, settings));

        let check = device::DeviceCheck {
            snmp: &self.snmp,
            pacer: self.web_probe.pacer(device.peer.ip()),
            peer: device.peer,
            ports: &settings.http.ports,
            offered: credentials.for_host(device.peer),
            may_continue: &is_current,
        };
        let (check, web_ports) = check.run().await?;
        Some(CheckedDevice { device: device.id, address: device.address, check: Some(check), web_ports })
    }

    /// Also waits until this node has applied the results, so that the next round does not repeat them.
    async fn commit(&self, devices: Vec<CheckedDevice>) -> anyhow::Result<()> {
        if devices.is_empty() {
            return Ok(());
        }

        let command = Kind::RecordExposureChecks(RecordExposureChecks { devices });
        let index = self.cluster.propose(command, LONG_COMMIT_TIMEOUT).await?.index;
        let mut status = self.cluster.watch_status();
        status.wait_for(|status| status.applied >= index).await?;
        Ok(())
    }
}

/// The printers in this node's units that answer reads and whose check is due. Reads every device.
fn due_devices(cluster: &Cluster, settings: &Settings) -> Result<Vec<DueDevice>, TableError> {
    let tables = cluster.view();

    let now = clock::now();
    let mut due = Vec::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        let is_being_served = is_requested(&device, now) && now.0 < device.asked_at_ms + REQUEST_TIMEOUT_MS;
        if !is_being_served {
            due.extend(as_due(cluster, &tables, settings, device));
        }
        due.len() < MAX_ROUND_DEVICES
    })?;
    Ok(due)
}

/// `None` unless the device's check is due, and is this node's work.
fn as_due(cluster: &Cluster, tables: &DbView, settings: &Settings, device: DeviceRow) -> Option<DueDevice> {
    let peer = address::socket(&device.address).filter(|peer| peer.port() == settings.discovery.port)?;
    if !is_due(&device, settings, &settings.read_hours_at(&cluster.me().zone, peer.ip()), clock::now())
        || is_excluded(peer.ip(), &settings.discovery.exclude)
    {
        return None;
    }

    let unit: UnitRow = tables.row(Table::Units, device.unit.as_bytes()).ok()??;
    let is_own = printer_reach::reader_at(&unit, peer.ip()) == cluster.me().id.0
        && !segments::is_refused(tables, &device.unit, peer.ip()).ok()?;
    is_own.then_some(DueDevice { id: device.id, address: device.address, peer })
}

/// Whether "Read now" was pressed since the last check. Without one, only a recent press counts.
fn is_requested(device: &DeviceRow, now: Millis) -> bool {
    let since_ms =
        device.exposure_check.as_ref().map_or(now.0.saturating_sub(REQUEST_TIMEOUT_MS), |last| last.at_ms);
    (since_ms + 1..=now.0 + rows::CLOCK_TOLERANCE_MS).contains(&device.asked_at_ms)
}

/// "Read now" and a new web port make a check due early. Only "Read now" starts one outside working hours.
fn is_due(device: &DeviceRow, settings: &Settings, hours: &WorkingHours, now: Millis) -> bool {
    if device.expired_at_ms > 0 || device.misses > 0 {
        return false;
    }
    if is_requested(device, now) {
        return true;
    }

    let is_working_time = hours.contains(now);
    let Some(last) = &device.exposure_check else { return is_working_time };
    let interval_ms = if last.conclusive { CHECK_INTERVAL_MS } else { RETRY_INTERVAL_MS };
    let has_new_port = settings.http.ports.iter().any(|port| !last.ports.contains(&u32::from(*port)));

    is_working_time && (has_new_port || now.0.abs_diff(last.at_ms) >= interval_ms)
}

#[cfg(test)]
mod tests {
    use quire_proto::store::ExposureCheck;

    use super::*;

    #[test]
    fn exposure_check_is_due_after_a_week_or_on_request() {
        let check = ExposureCheck {
            at_ms: DAY_MS,
            ports: vec![80, 443, 8080],
            conclusive: true,
            ..Default::default()
        };
        let checked = DeviceRow { exposure_check: Some(check), ..DeviceRow::default() };
        let is_due_on = |device: &DeviceRow, day: u64| {
            is_due(device, &Settings::default(), &WorkingHours::default(), Millis(day * DAY_MS))
        };

        assert!(is_due_on(&DeviceRow::default(), 1));
        assert!(!is_due_on(&checked, 7) && is_due_on(&checked, 8));
        assert!(is_due_on(&DeviceRow { asked_at_ms: 2 * DAY_MS, ..checked.clone() }, 2));
        assert!(!is_due_on(&DeviceRow { misses: 1, ..checked }, 8));
    }
}
