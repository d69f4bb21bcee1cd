//! Reads from one snapshot of the database, for reports that need many statements.
//!
//! Invariant: a task holds at most one snapshot. Snapshots have their own pool, so the task's other reads never wait
//! for one. `capacity` shares that pool.

mod capacity;

use std::ops::{Deref, DerefMut};
use std::sync::Arc;

use sqlx::pool::PoolConnection;
use sqlx::{Any, AnyConnection, Connection as _, Transaction};
use tokio::sync::{Mutex, MutexGuard};

use self::capacity::ReportPermit;
pub(super) use self::capacity::{ReportCapacity, ReportOwner};
use crate::database::AdminStoreError;
use crate::store::AdminStore;

/// A read transaction that the clones of a handle share.
#[derive(Debug)]
pub(super) struct SharedSnapshot {
    tx: Arc<Mutex<Transaction<'static, Any>>>,
    permit: Arc<ReportPermit>,
}

impl Drop for SharedSnapshot {
    /// Keeps the permit until the connection is idle. The statement of an abandoned request runs on, so a user who
    /// reloads a slow page would otherwise occupy all connections.
    fn drop(&mut self) {
        let tx = Arc::clone(&self.tx);
        let permit = Arc::clone(&self.permit);

        tokio::spawn(async move {
            // The pool tests the connection again, and replaces a broken one.
            drop(tx.lock().await.ping().await);
            drop(permit);
        });
    }
}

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
    /// Waits until this handle's owner may run another report. A handle that has a snapshot shares its permit.
    pub(crate) async fn report_permit(&self) -> Result<Arc<ReportPermit>, AdminStoreError> {
        match &self.snapshot {
            Some(snapshot) => Ok(Arc::clone(&snapshot.permit)),
            None => self.report_capacity.admit(&self.report_owner).await.map(Arc::new),
        }
    }

    /// A handle whose [`Self::reader`] sees no commit after its first statement. A handle that has a snapshot keeps it.
    pub(crate) async fn with_snapshot(&self, permit: Arc<ReportPermit>) -> Result<AdminStore, sqlx::Error> {
        if self.has_snapshot() {
            return Ok(self.clone());
        }

        let tx = Arc::new(Mutex::new(self.snapshots.begin().await?));
        Ok(AdminStore { snapshot: Some(Arc::new(SharedSnapshot { tx, permit })), ..self.clone() })
    }

    pub(crate) fn has_snapshot(&self) -> bool {
        self.snapshot.is_some()
    }

    /// The handle's snapshot, or else any read connection. The caller must drop it before calling this again.
    pub(crate) async fn reader(&self) -> Result<ReadConnection<'_>, sqlx::Error> {
        Ok(match &self.snapshot {
            Some(snapshot) => ReadConnection::Snapshot(snapshot.tx.lock().await),
            None => ReadConnection::Latest(self.read.acquire().await?),
        })
    }
}
