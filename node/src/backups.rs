//! A node's daily backups. Every node writes its own, so one survives the loss of any machine.
//!
//! Invariant: a backup is taken only while the node's tables are up to date.
//!
//! Invariant: backups never take the disk space that a node needs. Where it runs short, the oldest are deleted, down to
//! the latest, and a new one is abandoned.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use jiff::Timestamp;
use jiff::civil::Date;
use quire_cluster::{Cluster, ProblemFile, clock, resume_threshold};
use quire_coordinator::backoff::doubled_ms;
use quire_coordinator::health::ProblemKind;
use quire_coordinator::store::rows;
use quire_platform::files;
use quire_proto::id::Millis;
use quire_proto::store::Meta;
use quire_web::daily_backup::{DailyFiles, backup_day};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a backup is at least this many times its duration, which bounds the load of a first day.
const PAUSE_PER_WRITE: u32 = 50;
/// The pause after a failure doubles from this one.
const FIRST_RETRY_MS: u64 = 30_000;
const MAX_PAUSE_MS: u64 = 3_600_000;

/// The `--backup-*` options.
#[derive(Clone)]
pub(crate) struct DailyBackups {
    pub(crate) dir: PathBuf,
    /// In the site's time zone.
    pub(crate) hour: i8,
    pub(crate) keep: usize,
    /// An error says why its file was unusable at the start.
    pub(crate) passphrase: Option<Result<Zeroizing<String>, String>>,
}

/// What a backup holds, as far as that decides whether it is written again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BackupContent {
    settings_index: u64,
    devices: u64,
}

impl BackupContent {
    fn of(meta: &Meta) -> Self {
        BackupContent { settings_index: meta.settings_index, devices: meta.devices }
    }

    /// Whether today's backup, which holds `self`, must be written again, because the site is being set up. That is so
    /// on a node's first day, and while the site has no printer.
    fn is_superseded_by(self, current: BackupContent, is_first_day: bool) -> bool {
        let has_grown = current.settings_index > self.settings_index || current.devices > self.devices;
        has_grown && (is_first_day || self.devices == 0)
    }
}

/// The state of the task.
struct BackupTask {
    cluster: Cluster,
    options: DailyBackups,
    stop: CancellationToken,
    /// The content of the latest backup. For one from before this start, that of the tables at the first check.
    content: Option<BackupContent>,
}

/// Runs until `stop` is cancelled.
pub(crate) async fn run(
    cluster: Cluster,
    options: DailyBackups,
    data_dir: PathBuf,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut task = BackupTask { cluster: cluster.clone(), options, stop: stop.clone(), content: None };
    let mut failures = 0;
    task.publish_latest();

    while !stop.is_cancelled() {
        if !cluster.health().is_up_to_date() {
            stop.run_until_cancelled(tokio::time::sleep(CATCH_UP_POLL_INTERVAL)).await;
            continue;
        }

        let began = clock::monotonic();
        let (returned, result) = tokio::task::spawn_blocking(move || {
            let result = task.back_up_if_due();
            task.publish_latest();
            (task, result)
        })
        .await?;
        task = returned;

        let failure = result.err().filter(|_| !stop.is_cancelled()).map(|error| format!("{error:#}"));
        report(&cluster, &data_dir, failure.as_deref());

        failures = if failure.is_some() { failures + 1 } else { 0 };
        let pause = match failures {
            0 => CHECK_INTERVAL.max(PAUSE_PER_WRITE * clock::monotonic().duration_since(began)),
            _ => Duration::from_millis(doubled_ms(FIRST_RETRY_MS, failures - 1, MAX_PAUSE_MS)),
        };
        stop.run_until_cancelled(tokio::time::sleep(pause.min(Duration::from_millis(MAX_PAUSE_MS)))).await;
    }
    Ok(())
}

fn report(cluster: &Cluster, data_dir: &Path, failure: Option<&str>) {
    if let Some(error) = failure {
        tracing::error!(error, "the daily backup failed: trying again within an hour");
    }

    let problem = failure.map(|error| {
        format!("the daily backup failed: {error}. Check the free space and the permissions of --backup-dir")
    });
    cluster.health().set_problem(ProblemKind::Backup, problem.as_deref());
    ProblemFile::Backup.set(data_dir, failure);
    metrics::gauge!("quire_backup_failed").set(u8::from(failure.is_some()));
}

impl BackupTask {
    fn files(&self) -> DailyFiles {
        let me = self.cluster.me();
        let suffix = format!("-{:.8}-{}.backup", data_encoding::HEXLOWER.encode(&me.cluster_id), me.name);
        DailyFiles { dir: self.options.dir.clone(), suffix }
    }

    /// Passes the time of the latest backup, if there is one, to the status and the metrics.
    fn publish_latest(&self) {
        let daily = self.files();
        let written_at = |day: Date| fs::metadata(daily.path(day)).ok()?.modified().ok();
        let Some(at) = daily.days().pop().and_then(written_at) else { return };

        let since_epoch = at.duration_since(UNIX_EPOCH).unwrap_or_default();
        self.cluster.health().set_backup_time(Millis(since_epoch.as_secs() * 1_000));
        metrics::gauge!("quire_backup_time_seconds").set(since_epoch.as_secs() as f64);
    }

    fn back_up_if_due(&mut self) -> anyhow::Result<()> {
        let passphrase = self.options.passphrase.clone().transpose().map_err(anyhow::Error::msg)?;
        let settings = self.cluster.settings().ok().flatten().unwrap_or_default();
        let now = Timestamp::from_millisecond(clock::now().0.cast_signed())?;
        let today = backup_day(now, &settings.discovery.schedule.time_zone().0, self.options.hour)?;

        let daily = self.files();
        files::create_private_dir_all(&daily.dir)
            .with_context(|| format!("create --backup-dir {}", daily.dir.display()))?;

        let path = daily.path(today);
        let current = BackupContent::of(&rows::meta(&self.cluster.view())?);
        let is_first_day = self.options.keep > 1 && daily.days() == [today];
        let stored = *self.content.get_or_insert(current);
        if !path.exists() || stored.is_superseded_by(current, is_first_day) {
            self.write(&daily, today, passphrase.as_ref().map(|text| text.as_str()))
                .with_context(|| format!("write {}", path.display()))?;
            self.content = Some(current);

            let devices = quire_web::counted(&current.devices, "device");
            tracing::info!(file = %path.display(), "wrote the daily backup of {devices}");
        }

        let expired = daily.expired(today, self.options.keep);
        expired.iter().try_for_each(fs::remove_file).context("remove an old backup")?;
        // The database may have grown since.
        make_room(&daily, today, has_room)?;
        Ok(())
    }

    /// Writes or replaces today's file. A failure leaves what was there.
    fn write(&self, daily: &DailyFiles, today: Date, passphrase: Option<&str>) -> io::Result<()> {
        let partial = daily.dir.join(format!(".partial{}", daily.suffix));
        let write = || {
            let file = files::create_private(&partial)?;
            let mut writer = GuardedWriter { file, daily, today, stop: &self.stop };
            self.cluster.backup(passphrase, &mut writer)?;
            writer.file.sync_all()?;
            drop(writer);

            files::rename(&partial, &daily.path(today))?;
            files::sync_dir(&daily.dir)
        };
        write().inspect_err(|_| drop(fs::remove_file(&partial)))
    }
}

/// Whether twice as much is free as a node needs to collect.
fn has_room(dir: &Path) -> io::Result<bool> {
    files::disk_stats(dir).map(|disk| disk.free >= 2 * resume_threshold(disk.size))
}

/// Deletes old backups until the disk has room. False if that is not enough.
fn make_room(
    daily: &DailyFiles,
    today: Date,
    has_room: impl Fn(&Path) -> io::Result<bool>,
) -> io::Result<bool> {
    while !has_room(&daily.dir)? {
        let Some(oldest) = daily.expired(today, 1).into_iter().next() else { return Ok(false) };
        tracing::warn!(file = %oldest.display(), "the disk is nearly full: removing the oldest daily backup");
        fs::remove_file(oldest)?;
    }
    Ok(true)
}

/// A backup's file, which takes no more once the disk is nearly full or the node stops.
struct GuardedWriter<'a> {
    file: File,
    daily: &'a DailyFiles,
    today: Date,
    stop: &'a CancellationToken,
}

impl Write for GuardedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.stop.is_cancelled() {
            return Err(io::Error::other("this node is stopping"));
        }
        if !make_room(self.daily, self.today, has_room)? {
            return Err(io::Error::other("the disk is nearly full"));
        }
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_written_again_on_its_day_only_while_the_site_is_being_set_up() {
        let content = |settings_index, devices| BackupContent { settings_index, devices };

        assert!(content(0, 0).is_superseded_by(content(9, 0), false));
        assert!(content(9, 0).is_superseded_by(content(9, 3), false));
        assert!(content(9, 3).is_superseded_by(content(9, 6), true));
        assert!(!content(9, 3).is_superseded_by(content(12, 6), false));
        assert!(!content(9, 6).is_superseded_by(content(9, 6), true));
        assert!(!content(9, 6).is_superseded_by(content(9, 0), true));
    }

    #[test]
    fn full_disk_costs_the_oldest_backups_but_never_the_latest() {
        let dir = tempfile::TempDir::new().unwrap();
        let daily = DailyFiles { dir: dir.path().to_owned(), suffix: "-a.backup".to_owned() };
        let days = [1, 2, 3].map(|day| jiff::civil::date(2026, 12, day));
        days.iter().for_each(|day| fs::write(daily.path(*day), "").unwrap());

        assert!(make_room(&daily, days[2], |_| Ok(daily.days().len() < 3)).unwrap());
        assert_eq!(daily.days(), days[1..]);

        assert!(!make_room(&daily, days[2], |_| Ok(false)).unwrap());
        assert_eq!(daily.days(), days[2..]);
    }
}
