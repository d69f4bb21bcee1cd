//! The files of the data directory: its lock, the marker that says where its database is, and the names of bundles.

use std::fs::File;
use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;

use crate::authority;
use crate::database::DatabaseUrl;

/// A command line holds the lock for microseconds; a server for as long as it runs.
const LOCK_ATTEMPTS: u32 = 10;
const LOCK_PAUSE: Duration = Duration::from_millis(20);

/// One server a data directory; the operating system lets go of the lock when the process ends.
pub(crate) async fn lock(dir: &Path) -> anyhow::Result<File> {
    let file = lock_file(dir)?;
    for _ in 0..LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(file),
            // The command line looks for a server by holding the lock for a moment.
            Err(std::fs::TryLockError::WouldBlock) => tokio::time::sleep(LOCK_PAUSE).await,
            Err(std::fs::TryLockError::Error(error)) => return Err(error).context("lock the data directory"),
        }
    }
    anyhow::bail!("another quire-admin serves {} already", dir.display())
}

fn lock_file(dir: &Path) -> anyhow::Result<File> {
    authority::open_private(&dir.join("serve.lock"))
}

/// Marker file in the data directory of a Web Admin that uses a database server.
pub(crate) const EXTERNAL_DATABASE_MARKER: &str = "database-is-elsewhere";

/// Fails if `--database` is missing although this Web Admin uses a database server. The command would
/// otherwise use an empty or outdated SQLite file beside the keys, and print codes that no server accepts.
pub(crate) fn check_database_location(dir: &Path, server: Option<&DatabaseUrl>) -> anyhow::Result<()> {
    let marker = dir.join(EXTERNAL_DATABASE_MARKER);
    if server.is_none() && marker.exists() {
        let place = dir.display();
        anyhow::bail!(
            "the database of {place} is a PostgreSQL server: name it by --database, or QUIRE_DATABASE as the service \
             does (to use SQLite instead, delete {})",
            marker.display()
        );
    }
    Ok(())
}

/// True while a server runs on the data directory.
pub(crate) fn is_served(dir: &Path) -> bool {
    lock_file(dir).is_ok_and(|file| matches!(file.try_lock_shared(), Err(std::fs::TryLockError::WouldBlock)))
}

pub(crate) fn bundle_file_name(id: &str) -> String {
    format!("{id}.tar.zst")
}
