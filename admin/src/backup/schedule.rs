//! Daily backups, and the removal of old ones.
//!
//! A backup is due while the day's file is missing, unless another server has taken the day (see `turn`). The file
//! names contain the CA's fingerprint, so a reinstalled server never removes the backups of the one that it replaces.
//!
//! A new passphrase takes effect when the server starts: plain backups are encrypted, and the day's backup is written
//! again if it has another passphrase.

use std::fs;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use anyhow::Context as _;
use jiff::Timestamp;
use quire_web::daily_backup::{DailyFiles, backup_day, file_names};
use tokio_util::sync::CancellationToken;

use crate::authority::AdminCa;
use crate::backup::file::{BackupFileReader, PARTIAL_PREFIX, encrypt_if_plain};
use crate::backup::upgrade::UPGRADE_PREFIX;
use crate::backup::{BackupPassphrase, back_up, turn};
use crate::clock;
use crate::database::{DatabaseUrl, int};
use crate::store::AdminStore;

const CHECK_INTERVAL: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_secs(3600);
/// A partial file that has not grown for this long was left by a process that was killed.
const MAX_PARTIAL_AGE: Duration = Duration::from_secs(3600);
const MAX_UPGRADE_BACKUP_AGE: Duration = Duration::from_secs(30 * 86_400);
/// A file that exists in the data directory while the latest daily backup has failed.
const FAILURE_MARKER: &str = "backup-failed";

/// Which backups a server makes by itself.
#[derive(Clone, Debug, Default)]
pub struct BackupSchedule {
    /// Where the daily backups go. Without it there are none.
    pub dir: Option<PathBuf>,
    /// The hour of the day, in the server's time zone.
    pub hour: i8,
    /// How many daily backups are kept.
    pub keep: usize,
    /// Encrypts the daily backups.
    pub passphrase: Option<BackupPassphrase>,
    /// Whether the database is migrated without a backup first.
    pub skips_upgrade: bool,
}

/// Whether the last daily backup of a data directory's server failed.
pub fn has_failed(data_dir: &Path) -> bool {
    data_dir.join(FAILURE_MARKER).exists()
}

pub async fn run(
    store: AdminStore,
    server: Option<DatabaseUrl>,
    schedule: BackupSchedule,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let backup_loop = async {
        let mut is_passphrase_applied = false;
        loop {
            remove_older_than(&store.dir, UPGRADE_PREFIX, MAX_UPGRADE_BACKUP_AGE);
            remove_older_than(&store.dir, PARTIAL_PREFIX, MAX_PARTIAL_AGE);

            let result = back_up_if_due(&store, server.as_ref(), &schedule, is_passphrase_applied).await;
            is_passphrase_applied |= result.is_ok();
            metrics::gauge!("quire_admin_backup_failed").set(u8::from(result.is_err()));

            let marker = store.dir.join(FAILURE_MARKER);
            if let Err(error) = result {
                tracing::error!(
                    error = format!("{error:#}"),
                    "the daily backup failed: trying again in an hour"
                );
                // Only a full disk makes this write fail, and that has its own warning.
                let _ = fs::write(marker, "");
                tokio::time::sleep(RETRY_INTERVAL).await;
            } else {
                let _ = fs::remove_file(marker);
                tokio::time::sleep(CHECK_INTERVAL).await;
            }
        }
    };

    stop.run_until_cancelled(backup_loop).await;
    ("backups", Ok(()))
}

async fn back_up_if_due(
    store: &AdminStore,
    server: Option<&DatabaseUrl>,
    schedule: &BackupSchedule,
    is_passphrase_applied: bool,
) -> anyhow::Result<()> {
    let Some(dir) = &schedule.dir else { return Ok(()) };

    let now = clock::now();
    let day = backup_day(Timestamp::from_millisecond(int(now.0)?)?, &store.zone(), schedule.hour)?;
    let suffix =
        format!("-{:.8}.backup", AdminCa::open(&store.dir, now)?.pin().trim_start_matches("sha256:"));
    let daily = DailyFiles { dir: dir.clone(), suffix };
    let path = daily.path(day);

    let mut is_due = !path.exists();
    let mut encryption_result = Ok(());
    if !is_passphrase_applied && let Some(passphrase) = &schedule.passphrase {
        let files: Vec<PathBuf> = daily.days().into_iter().map(|day| daily.path(day)).collect();
        // A failure prevents neither the day's backup nor the removal of old ones.
        encryption_result = encrypt_plain_backups(&files, passphrase).await;
        is_due = BackupFileReader::open(&path, Some(passphrase)).await.is_err();
    }

    let write = async {
        let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
        created.with_context(|| format!("create --backup-dir {}", dir.display()))?;
        remove_older_than(dir, PARTIAL_PREFIX, MAX_PARTIAL_AGE);
        let bytes = back_up(&store.dir, server, &path, schedule.passphrase.as_ref()).await?;
        tracing::info!(file = %path.display(), bytes, "wrote the daily backup");
        anyhow::Ok(())
    };
    if is_due {
        Box::pin(turn::back_up_in_turn(store, day, write)).await?;
    }

    daily.expired(day, schedule.keep).iter().for_each(|old| remove(old));

    let written_here =
        path.metadata().ok().and_then(|file| file.modified().ok()?.duration_since(UNIX_EPOCH).ok());
    if let Some(written) = written_here.or(turn::last_written(store).await?) {
        metrics::gauge!("quire_admin_backup_time_seconds").set(written.as_secs_f64());
    }
    encryption_result
}

/// Tries every file, and returns the last failure.
async fn encrypt_plain_backups(files: &[PathBuf], passphrase: &BackupPassphrase) -> anyhow::Result<()> {
    let mut outcome = Ok(());
    for path in files {
        match encrypt_if_plain(path, passphrase).await {
            Ok(true) => tracing::info!(file = %path.display(), "encrypted a daily backup"),
            Ok(false) => {}
            Err(error) => outcome = Err(error.context(format!("encrypt or delete {}", path.display()))),
        }
    }
    outcome
}

fn remove_older_than(dir: &Path, prefix: &str, max_age: Duration) {
    for path in file_names(dir).filter(|name| name.starts_with(prefix)).map(|name| dir.join(name)) {
        let changed = path.metadata().and_then(|metadata| metadata.modified());
        if changed.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > max_age)) {
            remove(&path);
        }
    }
}

fn remove(path: &Path) {
    match fs::remove_file(path) {
        Ok(()) => tracing::info!(file = %path.display(), "removed an old backup"),
        Err(error) => tracing::warn!(
            file = %path.display(),
            %error,
            "cannot remove an old backup: delete it by hand, and check its directory's permissions"
        ),
    }
}

#[cfg(test)]
mod tests {
    use jiff::tz::TimeZone;

    use super::*;

    #[test]
    fn backup_is_due_even_if_daylight_saving_skips_its_hour() {
        let berlin = TimeZone::get("Europe/Berlin").unwrap();
        let day = |at: &str| backup_day(at.parse().unwrap(), &berlin, 2).unwrap().to_string();

        assert_eq!(day("2027-03-28T00:59:00Z"), "2027-03-27");
        assert_eq!(day("2027-03-28T01:00:00Z"), "2027-03-28");
    }
}
