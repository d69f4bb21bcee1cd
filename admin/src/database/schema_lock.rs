//! The lock under which one process at a time creates, inspects or migrates the schema.
//!
//! sqlx locks nothing while it migrates SQLite, and a process that only looks at the schema version would take another's
//! unfinished first start for the database of an earlier release.

use std::fs::{File, OpenOptions, TryLockError};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;

use sqlx::{AnyConnection, Connection as _, Executor as _};

/// Beside the SQLite file. A lock on that file itself would disturb SQLite's own locks.
const LOCK_FILE: &str = "schema.lock";
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The attempt, after about two seconds, at which the wait is logged.
const LOGGED_ATTEMPT: u64 = 100;

/// On SQLite, the lock ends when this is dropped. On PostgreSQL, it ends with its connection.
#[must_use]
pub(crate) enum SchemaLock {
    File(File),
    Session,
}

/// Waits before the next attempt. There is no time limit, because a migration has none. The lock of a process that has
/// ended is released.
async fn pause(attempt: &mut u64) {
    *attempt += 1;
    if *attempt == LOGGED_ATTEMPT {
        tracing::info!("waiting for another quire-admin, which creates or migrates the database");
    }
    tokio::time::sleep(RETRY_PAUSE).await;
}

impl SchemaLock {
    pub(super) async fn on_sqlite(database_file: &Path) -> std::io::Result<Self> {
        let path = database_file.with_file_name(LOCK_FILE);
        let file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;

        let mut attempt = 0;
        loop {
            match file.try_lock() {
                Ok(()) => return Ok(SchemaLock::File(file)),
                Err(TryLockError::WouldBlock) => pause(&mut attempt).await,
                Err(TryLockError::Error(error)) => return Err(error),
            }
        }
    }

    pub(super) async fn on_postgres(connection: &mut AnyConnection) -> Result<Self, sqlx::Error> {
        let mut attempt = 0;
        while connection.fetch_optional("SELECT 1 WHERE pg_try_advisory_lock(2)").await?.is_none() {
            pause(&mut attempt).await;
        }
        Ok(SchemaLock::Session)
    }

    /// Ends the lock while its connection stays in use.
    pub(crate) async fn release(&self, connection: &mut AnyConnection) -> Result<(), sqlx::Error> {
        match self {
            SchemaLock::File(file) => Ok(file.unlock()?),
            SchemaLock::Session => connection.execute("SELECT pg_advisory_unlock_all()").await.map(drop),
        }
    }

    /// Ends the lock and its connection.
    pub(crate) async fn close(self, mut connection: AnyConnection) -> Result<(), sqlx::Error> {
        // A pooler keeps the session, and may not reset it. SQLite's lock lasts until the file is closed.
        if matches!(self, SchemaLock::Session) {
            self.release(&mut connection).await?;
        }
        connection.close().await
    }
}
