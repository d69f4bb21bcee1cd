//! The handle to the database, and the tables that several features share.
//!
//! `scope` restricts a handle to some customers, `audit` records who did what, and `transactions` has the locks.
//! `customers` and `accounts` store what admins manage. `sites`, `devices`, `readings` and `tallies` read what
//! `crate::intake` wrote. `links` fences the writes of a stream, and `delivery_queue` queues messages. `list_scope`
//! applies the filters of every list. `recovery` records a restore of the database, and `removals` the removals that a
//! restore must not undo. `machine_sources` writes the links from devices to machines. `snapshot` gives a report a
//! consistent view of the database. `sold_sites` hides a site's past from its buyer. `upgrade` converts rows of older
//! releases.

pub mod accounts;
pub mod acme_orders;
pub mod audit;
pub mod brand;
pub mod customers;
pub(crate) mod dealer;
pub mod delivery_queue;
pub mod details;
pub mod device_query;
mod devices;
pub(crate) mod faces;
pub(crate) mod links;
mod list_scope;
pub(crate) mod machine_sources;
pub(crate) mod reading_origins;
pub mod readings;
pub(crate) mod recovery;
pub(crate) mod removals;
pub mod scope;
pub(crate) mod sites;
mod snapshot;
pub(crate) mod sold_sites;
pub(crate) mod tallies;
mod transactions;
mod upgrade;

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use sqlx::AnyPool;
use tokio::sync::{Notify, watch};

pub use self::list_scope::ListScope;
use crate::database::{self, AdminStoreError, DatabaseKind, DatabasePools, DatabaseUrl};
use crate::store::audit::AuditActor;
use crate::store::scope::CustomerScope;

/// How long the readiness check waits for a write transaction. A batch of 5,000 readings takes about a second.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// Handle to the Web Admin's database and data directory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdminStore {
    pub kind: DatabaseKind,
    pub(crate) write: AnyPool,
    pub(crate) read: AnyPool,
    /// A second read pool, reserved for the streams of sites.
    pub(crate) streams: AnyPool,
    snapshots: AnyPool,
    snapshot: Option<Arc<snapshot::SharedSnapshot>>,
    report_capacity: Arc<snapshot::ReportCapacity>,
    report_owner: Arc<snapshot::ReportOwner>,
    /// The data directory.
    pub dir: PathBuf,
    /// When this process opened the database.
    opened_at: Millis,
    /// The directory of support bundles.
    pub(crate) bundles: PathBuf,
    /// The time zone in which months begin.
    zone: watch::Sender<TimeZone>,
    changes: watch::Sender<u64>,
    /// Rises with each batch that this process stores.
    batches: watch::Sender<u64>,
    /// Wakes this process's sending task when a bill is queued.
    pub(crate) bill_queued: Arc<Notify>,
    /// The customers that this handle sees.
    scope: Arc<CustomerScope>,
    /// The customers whose period of ownership of a sold site this handle sees. A list's filter narrows `scope`, but
    /// not this.
    caller_scope: Arc<CustomerScope>,
    actor: Arc<AuditActor>,
    /// Set for a customer's viewer.
    pub customer_view: Option<Arc<brand::DealerBrand>>,
    account: Arc<accounts::grantor::ActingAccount>,
}

impl AdminStore {
    /// Opens `admin.db` in the data directory, or the database on `server`. Creates what is missing, upgrades it to
    /// this release, and loads the stored time zone. Fails if the database is unreachable, damaged or from a newer
    /// release.
    pub async fn open(dir: &Path, server: Option<&DatabaseUrl>) -> Result<Self, AdminStoreError> {
        let file = dir.join("admin.db");
        if server.is_none() {
            // SQLite creates its side files with the permissions of the database file.
            let created = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&file);
            created.map_err(sqlx::Error::Io)?;
        }

        let DatabasePools { kind, write, read, streams, snapshots } = database::open(&file, server).await?;
        let scope = Arc::new(CustomerScope::All);
        let store = AdminStore {
            caller_scope: Arc::clone(&scope),
            scope,
            actor: Arc::new(AuditActor::command_line()),
            account: Arc::default(),
            kind,
            write,
            read,
            streams,
            snapshots,
            snapshot: None,
            report_capacity: Arc::default(),
            report_owner: Arc::new(snapshot::ReportOwner::Server),
            dir: dir.to_owned(),
            opened_at: crate::clock::now(),
            bundles: dir.join("bundles"),
            zone: watch::Sender::new(TimeZone::UTC),
            customer_view: None,
            changes: watch::Sender::new(0),
            batches: watch::Sender::new(0),
            bill_queued: Arc::default(),
        };

        store.reload_zone().await?;
        store.move_former_readings().await?;
        store.refold_site_names().await?;
        store.backfill_search().await?;

        Ok(store)
    }

    /// Closes the connections, after waiting for those in use.
    pub async fn close(&self) {
        self.read.close().await;
        self.streams.close().await;
        self.snapshots.close().await;

        // The write-ahead log can still hold the settings of closed jobs. SQLite empties it only when the
        // last connection closes, and one of a cancelled query or of a command may still be open.
        if self.kind == DatabaseKind::Sqlite
            && let Err(error) = sqlx::query("PRAGMA wal_checkpoint(TRUNCATE)").execute(&self.write).await
        {
            tracing::warn!(
                %error,
                "cannot empty SQLite's write-ahead log: it may still hold settings of ended jobs until the \
                 next clean stop. Do not delete admin.db-wal"
            );
        }

        self.write.close().await;
    }

    /// Subscribes to a counter that rises whenever a listing may have changed.
    pub fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Wakes the subscribers of [`Self::subscribe_changes`].
    pub fn notify_changed(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    pub(crate) fn subscribe_readings(&self) -> watch::Receiver<u64> {
        self.batches.subscribe()
    }

    /// Wakes the subscribers of [`Self::subscribe_readings`], and those of all changes.
    pub(crate) fn notify_readings(&self) {
        self.batches.send_modify(|count| *count = count.wrapping_add(1));
        self.notify_changed();
    }

    /// Why the database takes no writes, if it does not. A write transaction must begin in time, which also needs a
    /// disk that grants the lock.
    pub async fn unready_reason(&self) -> Option<&'static str> {
        let is_read_only = async {
            let mut tx = self.begin().await?;
            let mut read_only = String::new();
            if self.kind == DatabaseKind::Postgres {
                let setting = sqlx::query_scalar("SELECT current_setting('transaction_read_only')");
                read_only = setting.fetch_one(&mut *tx).await?;
            }
            tx.rollback().await.map(|()| read_only == "on")
        };

        match tokio::time::timeout(READY_TIMEOUT, is_read_only).await {
            Ok(Ok(false)) => None,
            Ok(Ok(true)) => Some("the database is read-only, as a standby is"),
            Ok(Err(_)) | Err(_) => Some("the database does not answer"),
        }
    }
}
