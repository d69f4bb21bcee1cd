//! Reads from one snapshot of the database, for reports that need many statements.
//!
//! Invariant: a task holds at most one snapshot. Snapshots have their own pool, so the task's other reads never wait
//! for one.

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use sqlx::pool::PoolConnection;
use sqlx::{Any, AnyConnection, Transaction};
use tokio::sync::{Mutex, MutexGuard};

use crate::store::AdminStore;

/// A read transaction that the clones of a handle share.
pub(super) type SharedSnapshot = Arc<Mutex<Transaction<'static, Any>>>;

/// A connection for reads.
pub(crate) enum ReadConnection<'a> {
    Snapshot(MutexGuard<'a, Transaction<'static, Any>>),
    Latest(PoolConnection<Any>),
}

impl Deref for ReadConnection<'_> {
    type Target = AnyConnection;

    fn deref(&self) -> &AnyConnection {
        match self {
            ReadConnection::Snapshot(tx) => tx,
            ReadConnection::Latest(connection) => connection,
        }
    }
}

impl DerefMut for ReadConnection<'_> {
    fn deref_mut(&mut self) -> &mut AnyConnection {
        match self {
            ReadConnection::Snapshot(tx) => tx,
            ReadConnection::Latest(connection) => connection,
        }
    }
}

impl AdminStore {
    /// A handle whose [`Self::reader`] sees no commit after its first statement. A handle that has a snapshot keeps it.
    pub(crate) async fn with_snapshot(&self) -> Result<AdminStore, sqlx::Error> {
        if self.has_snapshot() {
            return Ok(self.clone());
        }

        let tx = self.snapshots.begin().await?;
        Ok(AdminStore { snapshot: Some(Arc::new(Mutex::new(tx))), ..self.clone() })
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// The handle's snapshot, or else any read connection. The caller must drop it before calling this again.
    pub(crate) async fn reader(&self) -> Result<ReadConnection<'_>, sqlx::Error> {
        Ok(match &self.snapshot {
            Some(snapshot) => ReadConnection::Snapshot(snapshot.lock().await),
            None => ReadConnection::Latest(self.read.acquire().await?),
        })
    }
}
