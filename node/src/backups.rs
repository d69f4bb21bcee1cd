//! A node's daily backups. Every node writes its own, so one survives the loss of any machine.
//!
//! Invariant: backups never take the disk space that a node needs. Where it runs short, the oldest are deleted, down to
//! the latest, and a new one is abandoned.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use jiff::civil::Date;
use quire_cluster::{Cluster, ProblemFile, clock, resume_threshold};
use quire_coordinator::store::rows;
use quire_platform::files;
use quire_web::daily_backup::{DailyFiles, backup_day};
use tokio_util::sync::CancellationToken;
use zeroize::Zeroizing;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(3_600);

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

/// Runs until `stop` is cancelled.
pub(crate) async fn run(
    cluster: Cluster,
    options: DailyBackups,
    data_dir: PathBuf,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    // A node that has just joined has nothing to back up.
    let mut status = cluster.watch_status();
    while rows::member(&cluster.view(), cluster.me().id)?.is_none() {
        let Some(changed) = stop.run_until_cancelled(status.changed()).await else { return Ok(()) };
        changed?;
    }

    while !stop.is_cancelled() {
        let cluster = cluster.clone();
        let options = options.clone();
        let stopping = stop.clone();
        let result =
            tokio::task::spawn_blocking(move || back_up_if_due(&cluster, &options, &stopping)).await?;
        let failure = result.err().filter(|_| !stop.is_cancelled()).map(|error| format!("{error:#}"));

        if let Some(error) = &failure {
            tracing::error!(error, "the daily backup failed: trying again in an hour");
        }
        ProblemFile::Backup.set(&data_dir, failure.as_deref());
        metrics::gauge!("quire_backup_failed").set(u8::from(failure.is_some()));

        let pause = if failure.is_some() { RETRY_INTERVAL } else { CHECK_INTERVAL };
        stop.run_until_cancelled(tokio::time::sleep(pause)).await;
    }
    Ok(())
}

fn back_up_if_due(cluster: &Cluster, options: &DailyBackups, stop: &CancellationToken) -> anyhow::Result<()> {
    let passphrase = options.passphrase.clone().transpose().map_err(anyhow::Error::msg)?;
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let now = Timestamp::from_millisecond(clock::now().0.cast_signed())?;
    let today = backup_day(now, &settings.discovery.schedule.time_zone().0, options.hour)?;

    let me = cluster.me();
    let suffix = format!("-{:.8}-{}.backup", data_encoding::HEXLOWER.encode(&me.cluster_id), me.name);
    let daily = DailyFiles { dir: options.dir.clone(), suffix };
    files::create_private_dir_all(&daily.dir)
        .with_context(|| format!("create --backup-dir {}", daily.dir.display()))?;

    let path = daily.path(today);
    if !path.exists() {
        let partial = daily.dir.join(format!(".partial{}", daily.suffix));
        let write = || {
            let mut writer =
                GuardedWriter { file: files::create_private(&partial)?, daily: &daily, today, stop };
            cluster.backup(passphrase.as_ref().map(|text| text.as_str()), &mut writer)?;
            writer.file.sync_all()?;
            drop(writer);
            files::rename(&partial, &path)?;
            files::sync_dir(&daily.dir)
        };
        write()
            .inspect_err(|_| drop(fs::remove_file(&partial)))
            .with_context(|| format!("write {}", path.display()))?;
        tracing::info!(file = %path.display(), "wrote the daily backup");
    }

    daily
        .expired(today, options.keep)
        .iter()
        .try_for_each(fs::remove_file)
        .context("remove an old backup")?;
    // The database may have grown since.
    make_room(&daily, today, has_room)?;
    Ok(())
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
