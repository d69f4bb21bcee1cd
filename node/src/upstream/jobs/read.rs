//! The jobs that contact a device: reads, trials of a profile, and learning meters. Each waits in a task of its own.
//!
//! The tasks end with the stream. The Web Admin then sends the open jobs to the next leader.

use quire_cluster::Cluster;
use quire_coordinator::identity::lookup;
use quire_coordinator::metering::meters;
use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_device::learn::PanelMeters;
use quire_proto::convert;
use quire_proto::message::{self, SiteMessage};
use quire_proto::reading::profile_mark::TRIAL_PREFIX;
use quire_proto::reading::{Counters, Reading};
use quire_proto::store::ask::What as AskWhat;
use quire_proto::store::command::Kind;
use quire_proto::store::{Ask, DeviceRow};
use quire_proto::upstream::{JobResult, LearnJob, LearnResult, ReadResult};
use tokio::task::JoinSet;

use super::{JobFailure, find_device, refusal};
use crate::learn::LearnTarget;
use crate::read_now::{self, READ_TIMEOUT};
use crate::upstream::report::is_hidden_device;
use crate::upstream::session;

/// Limit on reads that wait at once. A further read job is refused.
const MAX_PENDING_READS: usize = 4_096;

/// The counters that a result names in words. All others are in its `read` field.
const MAIN_COUNTERS: [&str; 3] = ["total", "mono", "color"];

/// The read jobs that wait for their devices.
pub(super) struct PendingReads {
    cluster: Cluster,
    tasks: JoinSet<JobResult>,
}

impl PendingReads {
    pub(super) fn new(cluster: Cluster) -> Self {
        PendingReads { cluster, tasks: JoinSet::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Waits for the result of another kind of job. Call [`Self::check_room`] first.
    pub(super) fn spawn(&mut self, job: impl Future<Output = JobResult> + Send + 'static) {
        self.tasks.spawn(job);
    }

    pub(super) fn check_room(&self) -> Result<(), JobFailure> {
        if self.tasks.len() >= MAX_PENDING_READS {
            return Err(refusal(format!("{MAX_PENDING_READS} reads are waiting already: try again later")));
        }
        Ok(())
    }

    /// The id of the device that `text` names, if a read of it can start.
    pub(super) fn find_readable(&self, text: &str) -> Result<String, JobFailure> {
        self.check_room()?;

        let settings = session::settings(&self.cluster);
        lookup::find_readable_device(&self.cluster.view(), &settings, text, true)?
            .map_err(JobFailure::Refused)
    }

    /// Asks for a read of `device`. `is_repeat` says that the job was committed before.
    pub(super) async fn start(
        &mut self,
        job: &str,
        by: &str,
        device: &str,
        is_repeat: bool,
    ) -> Result<(), JobFailure> {
        let device = self.find_readable(device)?;
        let row: DeviceRow = self.cluster.view().row(Table::Devices, device.as_bytes())?.unwrap_or_default();

        let ask = Kind::Ask(Ask { by: by.to_owned(), what: Some(AskWhat::ReadDevice(device.clone())) });
        // The first request may have ended with a miss that was never reported. Proposing it under the job's id again
        // would start no new read.
        let asked = match is_repeat && row.misses > 0 {
            true => self.cluster.propose_as_leader(ask, COMMIT_TIMEOUT).await?,
            false => self.cluster.propose_job(job, ask, COMMIT_TIMEOUT).await?,
        };

        let cluster = self.cluster.clone();
        let id = job.to_owned();
        self.tasks.spawn(async move {
            let (message, read) = match wait_for_reading(&cluster, &device, asked.index).await {
                Ok((row, reading)) => {
                    let (summary, read) = describe_reading(row, &reading);
                    (summary, Some(read))
                }
                Err(why) => (why, None),
            };
            JobResult {
                id,
                ok: read.is_some(),
                detail: message.text,
                coded: message.coded,
                read,
                ..JobResult::default()
            }
        });
        Ok(())
    }

    /// Reads the device with this id after a profile was uploaded. The job has succeeded even if the device is silent.
    pub(super) async fn start_after_upload(
        &mut self,
        job: &str,
        by: String,
        device: String,
        uploaded: SiteMessage,
    ) -> Result<(), JobFailure> {
        let ask = Kind::Ask(Ask { by, what: Some(AskWhat::ReadDevice(device.clone())) });
        let asked = self.cluster.propose_as_leader(ask, COMMIT_TIMEOUT).await?;

        let cluster = self.cluster.clone();
        let id = job.to_owned();
        self.tasks.spawn(async move {
            let (outcome, read) = match wait_for_reading(&cluster, &device, asked.index).await {
                Ok((row, mut reading)) => {
                    use_trial_counters(&mut reading);
                    let (summary, read) = describe_reading(row, &reading);
                    (summary, Some(read))
                }
                Err(why) => (why, None),
            };
            let message = uploaded.followed_by(&format!("; {outcome}"));
            JobResult {
                id,
                ok: true,
                detail: message.text,
                coded: message.coded,
                read,
                ..JobResult::default()
            }
        });
        Ok(())
    }

    /// Starts the walk of a learn job. A repeated job walks again, because the site does not store the result.
    pub(super) async fn start_learning(
        &mut self,
        id: &str,
        by: &str,
        job: LearnJob,
    ) -> Result<(), JobFailure> {
        self.check_room()?;
        let device = find_device(&self.cluster, &job.device)?;
        let target = LearnTarget::find(&self.cluster, &device)?.map_err(JobFailure::Refused)?;
        self.cluster.propose_job(id, target.audit_command(by), COMMIT_TIMEOUT).await?;

        let cluster = self.cluster.clone();
        let id = id.to_owned();
        let panel = PanelMeters { mono: job.mono, color: job.color };
        self.tasks.spawn(async move {
            match learn_unless_hidden(&cluster, &target, panel, job.test_page).await {
                Ok(learned) => {
                    let detail =
                        format!("learned the meters: mono {}, color {}", learned.mono, learned.color);
                    JobResult { id, ok: true, detail, learned: Some(learned), ..JobResult::default() }
                }
                Err(why) => JobResult { id, detail: why.text, coded: why.coded, ..JobResult::default() },
            }
        });
        Ok(())
    }

    /// The result of the next read that ends. Waits forever while there is none. Cancel safe.
    pub(super) async fn next(&mut self) -> JobResult {
        loop {
            match self.tasks.join_next().await {
                Some(Ok(result)) => return result,
                Some(Err(error)) => {
                    tracing::error!(%error, "a read job of the Web Admin failed, and waits for the next connection")
                }
                None => std::future::pending().await,
            }
        }
    }
}

/// Learns the meters, and withholds the outcome if the site has hidden the device meanwhile.
async fn learn_unless_hidden(
    cluster: &Cluster,
    target: &LearnTarget,
    panel: PanelMeters,
    test_page: Option<String>,
) -> Result<LearnResult, SiteMessage> {
    let learned = target.learn(cluster, panel, test_page).await;

    let visible =
        lookup::find_device(&cluster.view(), &target.device, true).map_err(|error| error.to_string())?;
    visible.and(learned)
}

/// Waits for the read that was requested at log index `asked_index`.
async fn wait_for_reading(
    cluster: &Cluster,
    device: &str,
    asked_index: u64,
) -> Result<(DeviceRow, Reading), SiteMessage> {
    let outcome = read_now::wait_for_read(cluster, device, asked_index, READ_TIMEOUT)
        .await
        .map_err(|error| error.to_string())?;

    let meta = rows::meta(&cluster.view()).map_err(|error| error.to_string())?;
    if let read_now::ReadResult::Read(row)
    | read_now::ReadResult::Silent(row)
    | read_now::ReadResult::Displaced(row, _) = &outcome
        && is_hidden_device(&meta, row)
    {
        return Err(message::device_unknown(device));
    }

    let mut row = outcome.into_result()?;
    let hidden = HiddenNetworks::load(&cluster.view(), &meta).map_err(|error| error.to_string())?;
    row.profile_error = hidden.redact(&row.profile_error);

    let reading = convert::decode(&row.reading).map_err(|error| error.to_string())?;
    Ok((row, reading))
}

/// Puts the counters that a version on trial would give in the place of the reading's own.
fn use_trial_counters(reading: &mut Reading) {
    for other in &reading.others {
        let name = other.field.strip_prefix(TRIAL_PREFIX);
        if let Some(counter) = name.and_then(|name| reading.counters.named_mut(name)) {
            *counter = Some(other.value);
        }
    }
}

/// A summary of a reading, and its meters.
fn describe_reading(row: DeviceRow, reading: &Reading) -> (SiteMessage, ReadResult) {
    let serial =
        reading.facts.serial.as_ref().map(|serial| format!(" (serial {serial})")).unwrap_or_default();
    let detail = match describe_meters(&reading.counters).as_str() {
        "" => message::device_without_meters(format!("{}{serial}", row.id)),
        meters => format!("read device {}{serial}: {meters}", row.id).into(),
    };
    let detail = match row.profile_error.as_str() {
        "" => detail,
        error => message::profile_failed_in_read(detail.text, error),
    };

    let counters = known_counters(&reading.counters).map(|(name, count)| (name.to_owned(), count)).collect();
    (detail, ReadResult { device: row.id, at_ms: row.metered_at_ms, counters })
}

/// The counters that have a value, by name.
fn known_counters(counters: &Counters) -> impl Iterator<Item = (&'static str, u64)> {
    meters::fields(counters).into_iter().filter_map(|(name, count)| Some((name, count?)))
}

/// Lists the main counters in words, or all counters if the device has none of those.
fn describe_meters(counters: &Counters) -> String {
    let has_main = known_counters(counters).any(|(name, _)| MAIN_COUNTERS.contains(&name));
    let shown = known_counters(counters).filter(|(name, _)| !has_main || MAIN_COUNTERS.contains(name));
    let words = shown.map(|(name, count)| match &counters.unit {
        Some(unit) if name == "total" => format!("{name} {count} {unit}"),
        _ => format!("{name} {count}"),
    });
    words.collect::<Vec<_>>().join(", ")
}
