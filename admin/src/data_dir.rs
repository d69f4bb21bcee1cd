//! The files of the data directory: its lock, the markers that say where its database is, and the space on its disk.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use crate::authority;
use crate::database::{self, AdminStoreError, DatabaseUrl, migrations};

pub const SQLITE_FILE: &str = "admin.db";
pub(crate) const CA_FILE: &str = "ca.pem";
pub const LOCK_FILE: &str = "serve.lock";
/// The options of the last `serve`, for backups.
pub const SETTINGS_FILE: &str = "server-settings.env";
/// Exists while `restore` has put only a part of the keys and the database in place.
pub(crate) const UNFINISHED_RESTORE_MARKER: &str = "restore-unfinished";
/// Tells the next server that it runs on a backup. It holds the backup's time, in Unix milliseconds.
pub(crate) const RESTORED_MARKER: &str = "restored";

/// A disk with more free space than this is not low, however large it is.
const AMPLE_BYTES: u64 = 2 << 30;
/// A disk with less free space than this is full, unless it is small. A batch of readings may not fit.
const FULL_BYTES: u64 = 32 << 20;

/// Retries are needed because a CLI command holds the lock for microseconds, to see whether a server runs.
const LOCK_ATTEMPTS: u32 = 10;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// Locks a data directory for one server. The operating system releases the lock when the process ends.
pub async fn lock(dir: &Path) -> anyhow::Result<File> {
    let file = lock_file(dir)?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            Err(std::fs::TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
            Err(std::fs::TryLockError::Error(error)) => return Err(error).context("lock the data directory"),
        }
    }
    anyhow::bail!("another quire-admin serves {} already: stop it, or use another --data-dir", dir.display())
}

fn lock_file(dir: &Path) -> anyhow::Result<File> {
    authority::open_private(&dir.join(LOCK_FILE))
}

/// Marker file in the data directory of a Web Admin that uses a database server.
pub const EXTERNAL_DATABASE_MARKER: &str = "database-is-elsewhere";

/// Fails if `--database` is missing although this Web Admin uses a database server. The command would
/// otherwise use an empty or outdated SQLite file beside the keys, and print codes that no server accepts.
/// Also fails after an interrupted restore.
pub fn check_database_location(dir: &Path, server: Option<&DatabaseUrl>) -> anyhow::Result<()> {
    anyhow::ensure!(
        !dir.join(UNFINISHED_RESTORE_MARKER).exists(),
        "the restore into {} did not finish: run `quire-admin restore` again, with an empty directory and database",
        dir.display()
    );

    let marker = dir.join(EXTERNAL_DATABASE_MARKER);
    if server.is_none() && marker.exists() {
        let dir = dir.display();
        anyhow::bail!(
            "the database of {dir} is a PostgreSQL server: name it by --database, or QUIRE_DATABASE as the service \
             does (to use SQLite instead, delete {})",
            marker.display()
        );
    }
    Ok(())
}

/// Fails if `--database` names an empty database while the SQLite file is in use: every site would be refused.
pub async fn check_no_data_is_left_behind(dir: &Path, server: Option<&DatabaseUrl>) -> anyhow::Result<()> {
    let file = dir.join(SQLITE_FILE);
    if server.is_none() || !file.exists() || is_used(&file, server).await? {
        return Ok(());
    }

    anyhow::ensure!(
        !is_used(&file, None).await.with_context(|| format!("read {}", file.display()))?,
        "the PostgreSQL database is empty, but {} has sites or users. To move them, run `quire-admin backup FILE` without \
         --database, then `quire-admin restore FILE` with --database and an empty --data-dir. To begin without them, move \
         {SQLITE_FILE} away",
        file.display()
    );
    Ok(())
}

/// Whether a database of any release has a site or a user.
async fn is_used(file: &Path, server: Option<&DatabaseUrl>) -> Result<bool, AdminStoreError> {
    let (kind, mut connection, lock) = database::connect(file, server).await?;
    let sql = match migrations::schema_version(kind, &mut connection).await? {
        None => "SELECT CAST(0 AS BIGINT)",
        Some(1) => "SELECT count(*) FROM sites",
        Some(_) => "SELECT count(*) + (SELECT count(*) FROM users) FROM sites",
    };

    let count: i64 = sqlx::query_scalar(sql).fetch_one(&mut connection).await?;
    lock.close(connection).await?;
    Ok(count > 0)
}

/// The space on a directory's file system.
#[derive(Clone, Copy)]
pub struct DataDiskSpace {
    pub free_bytes: u64,
    low_bytes: u64,
}

impl DataDiskSpace {
    /// `None` if the file system does not report its space.
    pub fn of(dir: &Path) -> Option<Self> {
        let disk = nix::sys::statvfs::statvfs(dir).ok()?;
        let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
        Some(DataDiskSpace {
            free_bytes: bytes(disk.blocks_available()),
            low_bytes: AMPLE_BYTES.min(bytes(disk.blocks()) / 10),
        })
    }

    /// Whether the operator is warned.
    pub fn is_low(self) -> bool {
        self.free_bytes < self.low_bytes
    }

    /// Whether the remaining space is reserved for readings, so that no backup may use it.
    pub(crate) fn is_exhausted(self) -> bool {
        self.free_bytes < self.low_bytes / 4
    }

    /// Whether writes fail, or are about to.
    pub fn is_full(self) -> bool {
        self.is_exhausted() && self.free_bytes < FULL_BYTES
    }
}

/// True while a server runs on the data directory.
pub fn is_served(dir: &Path) -> bool {
    lock_file(dir).is_ok_and(|file| matches!(file.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}

pub(crate) fn bundle_file_name(id: &str) -> String {
    format!("{id}.tar.zst")
}
