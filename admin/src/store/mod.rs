//! The Web Admin's database: sites, devices, readings, alerts and API tokens.
//!
//! This file opens the store, registers the clusters of sites, and defines the errors and the reasons for
//! refusing a caller. It knows nothing of TLS, gRPC or HTTP. Only `database` knows how SQLite and PostgreSQL
//! differ. `device`, `identity` and `alerts` store what sites report, `history` thins out old readings,
//! `readings` and `selection` serve listings, and `secret` makes codes. `customers`, `sites` and `accounts`
//! have what admins manage, `scope` restricts a handle to some customers, and `audit` records who did what.
//!
//! Invariant: an acknowledged outbox number is on disk, and the high-water mark moves in the same transaction
//! as the readings that it covers. A transaction that writes for a site first updates the site's row, which
//! locks it until the commit. So this also holds with several writers.

pub mod accounts;
pub mod alerts;
pub mod audit;
pub mod customers;
pub mod database;
pub(super) mod device;
pub(super) mod history;
pub(super) mod identity;
pub(super) mod readings;
mod refold;
pub(super) mod scope;
mod search_backfill;
pub(super) mod secret;
pub(super) mod selection;
pub mod sites;

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::tz::TimeZone;
use quire_proto::id::Millis;
use sqlx::migrate::MigrateError;
use sqlx::{Any, AnyPool, Transaction};
use tokio::sync::watch;

use crate::billing::schedule;
use audit::AuditActor;
use database::{DatabaseKind, DatabaseUrl, fold_case};
use scope::CustomerScope;

/// How long a one-time code of `site add` may be used.
pub(crate) const CODE_TTL_MS: u64 = 24 * 60 * 60 * 1000;
/// A batch of 5,000 readings takes about a second.
const READY_TIMEOUT: Duration = Duration::from_secs(3);

/// A failure of the store itself. The caller can only retry later.
#[derive(Debug, thiserror::Error)]
pub enum AdminStoreError {
    /// The connection, the disk or a damaged file.
    #[error("the database failed: {0}")]
    Database(#[from] sqlx::Error),
    /// `--database` cannot be used as it is.
    #[error("the address of the database: {0}")]
    Address(String),
    /// Nobody there, or nobody who lets us in; with what may help.
    #[error("connect to PostgreSQL at {0}: {1}{2}")]
    Unreachable(String, sqlx::Error, &'static str),
    /// Sites know their Web Admin by its authority.
    #[error(
        "this database belongs to the authority {0}: copy ca.pem from the data directory of the server that has it"
    )]
    Authority(String),
    /// A newer version wrote it, or a migration failed.
    #[error("the database cannot be brought to this version{}", migration_hint(.0))]
    Migration(#[from] MigrateError),
    /// A number of the wire that the database cannot hold.
    #[error("a number is out of range: {0}")]
    Range(u64),
    /// The operating system gives no randomness.
    #[error("draw a random number: {0}")]
    Random(getrandom::Error),
    /// Argon2 failed.
    #[error("hash a password: {0}")]
    Hash(String),
}

/// Advice for a database that another release created.
fn migration_hint(error: &MigrateError) -> &'static str {
    match error {
        MigrateError::VersionMissing(_) | MigrateError::VersionMismatch(_) => {
            ": another release made it. Run that one, or begin with an empty database and enrol the sites anew"
        }
        _ => "",
    }
}

/// Why a request of a user, a token or a command is refused. The text says what to do.
#[derive(Debug, thiserror::Error)]
pub enum ActionError {
    /// The request itself is wrong.
    #[error("{0}")]
    Invalid(String),
    /// The caller's role or scope does not allow it.
    #[error("{0}")]
    Forbidden(String),
    /// Also for what exists outside the caller's scope.
    #[error("{0}")]
    NotFound(String),
    /// The current state does not allow it.
    #[error("{0}")]
    Conflict(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] AdminStoreError),
}

impl ActionError {
    pub(crate) fn no_site(name: &str) -> Self {
        ActionError::NotFound(format!("no site named `{name}`"))
    }

    /// Converts the violation of a unique index into a conflict with this message.
    pub(crate) fn if_duplicate(message: String) -> impl FnOnce(sqlx::Error) -> Self {
        move |error| match error {
            sqlx::Error::Database(error) if error.is_unique_violation() => ActionError::Conflict(message),
            error => error.into(),
        }
    }
}

impl From<sqlx::Error> for ActionError {
    fn from(error: sqlx::Error) -> Self {
        ActionError::Store(error.into())
    }
}

/// Why a registration is refused.
#[derive(Debug, thiserror::Error)]
pub enum RegisterError {
    /// Also what an expired code of long ago gets.
    #[error("the code is wrong")]
    Wrong,
    /// It was right once.
    #[error(
        "the code has expired: the site's Manage page in the Web Admin, or `quire-admin site code`, makes a new one"
    )]
    Expired,
    /// By another cluster, or by this one with other keys.
    #[error("the code has been used already")]
    Used,
    /// One cluster is one site.
    #[error("this cluster already belongs to the site `{0}`")]
    Enrolled(String),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] AdminStoreError),
}

/// Why a link or one of its messages is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LinkRefusal {
    /// A higher epoch was accepted before.
    #[error("epoch: lower than {highest}, which was accepted before")]
    Epoch {
        /// The highest that was ever accepted for the cluster.
        highest: u64,
    },
    /// A newer stream of the site took this one's place.
    #[error("replaced: another stream of the site is newer")]
    Replaced {
        /// The highest that was ever accepted for the cluster.
        highest: u64,
    },
    /// A batch does not continue where the last one ended.
    #[error("gap: expected {expected}, got {got}")]
    Gap {
        /// The number after the mark.
        expected: u64,
        /// The batch's first.
        got: u64,
    },
    /// The site's certificate in the hands of another cluster.
    #[error("cluster: the site is enrolled by another cluster")]
    Cluster,
    /// A node speaks with another node's certificate.
    #[error("node: the certificate is another node's")]
    Node,
    /// Its cluster has no such member any more.
    #[error("removed: the node was removed from its cluster")]
    Removed,
    /// `site revoke`, or a site that this server does not know.
    #[error("revoked: the site is no longer welcome")]
    Revoked,
    /// The site speaks a newer language.
    #[error("version: this server speaks wire version {}", quire_proto::WIRE_VERSION)]
    Version,
    /// What no honest site sends.
    #[error("malformed: {0}")]
    Malformed(String),
}

impl LinkRefusal {
    /// The epoch that stands against the caller's; 0 where epochs are not the matter.
    pub(crate) fn highest(&self) -> u64 {
        if let LinkRefusal::Epoch { highest } | LinkRefusal::Replaced { highest } = self {
            *highest
        } else {
            0
        }
    }

    /// The word before the colon, for metrics.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            LinkRefusal::Epoch { .. } => "epoch",
            LinkRefusal::Replaced { .. } => "replaced",
            LinkRefusal::Gap { .. } => "gap",
            LinkRefusal::Cluster => "cluster",
            LinkRefusal::Node => "node",
            LinkRefusal::Removed => "removed",
            LinkRefusal::Revoked => "revoked",
            LinkRefusal::Version => "version",
            LinkRefusal::Malformed(_) => "malformed",
        }
    }
}

/// Either the store failed, or the caller is refused.
#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// Not the caller's fault: it may come again.
    #[error(transparent)]
    Store(#[from] AdminStoreError),
    /// The caller's fault.
    #[error(transparent)]
    Refused(#[from] LinkRefusal),
}

impl From<sqlx::Error> for LinkError {
    fn from(error: sqlx::Error) -> Self {
        LinkError::Store(error.into())
    }
}

impl From<sqlx::Error> for RegisterError {
    fn from(error: sqlx::Error) -> Self {
        RegisterError::Store(error.into())
    }
}

/// An enrolled site that is not revoked, and so may open a link.
#[derive(Clone, Debug)]
pub(crate) struct AuthorizedSite {
    pub(crate) key: i64,
    pub(crate) name: String,
    pub(crate) cluster_id: Vec<u8>,
}

/// A cluster's request to enrol, with its lengths already checked.
#[derive(Debug)]
pub(crate) struct SiteRegistration<'a> {
    pub(crate) code: &'a str,
    pub(crate) cluster_id: &'a [u8],
    pub(crate) cluster_name: &'a str,
    /// Of the encoded certificate requests.
    pub(crate) request_sha256: &'a [u8],
    pub(crate) nodes: &'a [(u64, String)],
}

/// Handle to the Web Admin's database and data directory. Cheap to clone.
#[derive(Clone, Debug)]
pub struct AdminStore {
    pub(crate) kind: DatabaseKind,
    pub(crate) write: AnyPool,
    pub(crate) read: AnyPool,
    /// Reads, too, for the streams of sites alone.
    pub(crate) streams: AnyPool,
    /// Where files are that one answer needs.
    pub(crate) dir: PathBuf,
    /// Where support bundles are.
    pub(crate) bundles: PathBuf,
    /// By whose midnight months begin.
    pub(crate) zone: TimeZone,
    changes: watch::Sender<u64>,
    /// The customers that this handle sees.
    scope: Arc<CustomerScope>,
    actor: Arc<AuditActor>,
}

/// The registration before `$1` of the same cluster and customer. Another customer's data stays where it is.
macro_rules! former {
    () => {
        "(SELECT key FROM sites WHERE key <> $1 AND cluster_id = (SELECT cluster_id FROM sites WHERE key = $1)
              AND customer = (SELECT customer FROM sites WHERE key = $1)
          ORDER BY enrolled_at_ms DESC, key DESC LIMIT 1)"
    };
}

/// What the database can hold.
pub(crate) fn int(number: u64) -> Result<i64, AdminStoreError> {
    i64::try_from(number).map_err(|_| AdminStoreError::Range(number))
}

/// What [`int`] stored.
pub(crate) fn uint(number: i64) -> u64 {
    u64::try_from(number).unwrap_or(0)
}

impl AdminStore {
    /// Opens `admin.db` in a data directory, or the tables of a server; makes what is missing, and brings
    /// it to this version. Its months are those of UTC.
    ///
    /// # Errors
    /// [`AdminStoreError`] when it cannot be reached, is damaged or was written by a newer version.
    pub async fn open(dir: &Path, server: Option<&DatabaseUrl>) -> Result<Self, AdminStoreError> {
        let file = dir.join("admin.db");
        if server.is_none() {
            // SQLite makes its side files with the mode of the database itself.
            let made = std::fs::OpenOptions::new().create(true).append(true).mode(0o600).open(&file);
            made.map_err(sqlx::Error::Io)?;
        }
        let (kind, [write, read, streams]) = database::open(&file, server).await?;
        let (dir, bundles, zone) = (dir.to_owned(), dir.join("bundles"), TimeZone::UTC);
        let (scope, actor) = (Arc::new(CustomerScope::All), Arc::new(AuditActor::command_line()));
        let store = AdminStore {
            scope,
            actor,
            kind,
            write,
            read,
            streams,
            dir,
            bundles,
            zone,
            changes: watch::Sender::new(0),
        };
        store.refold_site_names().await?;
        store.backfill_search().await?;
        Ok(store)
    }

    /// Closes the connections after what runs has ended.
    pub async fn close(&self) {
        self.read.close().await;
        self.streams.close().await;
        // The write-ahead log can still hold the settings of closed jobs. SQLite empties it only when the
        // last connection closes, and one of a cancelled query or of a command may still be open.
        if self.kind == DatabaseKind::Sqlite
            && let Err(error) = sqlx::query("PRAGMA wal_checkpoint(TRUNCATE)").execute(&self.write).await
        {
            tracing::warn!(%error, "the database's write-ahead log could not be emptied");
        }
        self.write.close().await;
    }

    /// Subscribes to a counter that rises whenever a listing may have changed.
    pub(crate) fn subscribe_changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Wakes the subscribers of [`Self::subscribe_changes`].
    pub(crate) fn notify_changed(&self) {
        self.changes.send_modify(|count| *count = count.wrapping_add(1));
    }

    /// True when a writer gets its turn in time, which also needs a disk that takes the lock.
    pub(crate) async fn is_ready(&self) -> bool {
        let turn = async { self.begin().await?.rollback().await };
        matches!(tokio::time::timeout(READY_TIMEOUT, turn).await, Ok(Ok(())))
    }

    /// The key of a site in scope that is not revoked.
    ///
    /// # Errors
    /// [`AdminStoreError`] when the store fails.
    pub async fn site_key(&self, name: &str) -> Result<Option<i64>, AdminStoreError> {
        let key = sqlx::query_scalar(
            self.scoped("SELECT key FROM sites WHERE folded = $1 AND revoked_at_ms IS NULL"),
        );
        Ok(key.bind(fold_case(name)).fetch_optional(&self.read).await?)
    }

    /// The name under which the cluster of a revoked registration was enrolled since.
    pub(crate) async fn successor(&self, site: i64) -> Result<Option<String>, AdminStoreError> {
        let name = sqlx::query_scalar(self.scoped(
            "SELECT later.name FROM sites old JOIN sites later ON later.cluster_id = old.cluster_id
             WHERE old.key = $1 AND later.enrolled_at_ms > old.enrolled_at_ms
             ORDER BY later.enrolled_at_ms DESC LIMIT 1",
        ));
        Ok(name.bind(site).fetch_optional(&self.read).await?)
    }

    /// Binds the site of a code to a cluster. Gives the site's id and name.
    pub(crate) async fn register(
        &self,
        registration: &SiteRegistration<'_>,
        now: Millis,
    ) -> Result<(String, String), RegisterError> {
        let mut tx = self.begin().await?;
        // With a new code come new certificates, which whoever spoke before does not have: its epoch counts no longer. So
        // a node that claimed the highest of all numbers is got rid of; and so is a mark that the site does not believe,
        // because this database is a backup or a node lied. What is sent again is known by its reading's id. It comes first
        // (and is undone with a refusal), because whoever else registers this cluster waits for its row.
        sqlx::query(
            "INSERT INTO clusters (cluster_id) VALUES ($1)
             ON CONFLICT (cluster_id) DO UPDATE SET epoch = 0, epoch_node = 0, through = NULL",
        )
        .bind(registration.cluster_id)
        .execute(&mut *tx)
        .await?;
        let mut site = find_code(&mut tx, registration.code).await?.ok_or(RegisterError::Wrong)?;
        match &site.request_sha256 {
            // The reply got lost and the same keys ask again.
            Some(used) if secret::constant_time_eq(used, registration.request_sha256) => {
                return Ok((site.id, site.name));
            }
            Some(_) => return Err(RegisterError::Used),
            None if uint(site.code_expires_ms) < now.0 => return Err(RegisterError::Expired),
            None => {}
        }
        if let Some(successor) = sites::replace_if_enrolled(&mut tx, site.key, now).await? {
            (site.key, site.id) = successor;
        }
        let other =
            sqlx::query_scalar("SELECT name FROM sites WHERE cluster_id = $1 AND revoked_at_ms IS NULL");
        if let Some(name) = other.bind(registration.cluster_id).fetch_optional(&mut *tx).await? {
            return Err(RegisterError::Enrolled(name));
        }
        let bound = sqlx::query(
            "UPDATE sites SET cluster_id = $1, cluster_name = $2, request_sha256 = $3, enrolled_at_ms = $4
             WHERE key = $5 AND cluster_id IS NULL AND revoked_at_ms IS NULL",
        )
        .bind(registration.cluster_id)
        .bind(registration.cluster_name)
        .bind(registration.request_sha256)
        .bind(int(now.0)?)
        .bind(site.key)
        .execute(&mut *tx)
        .await?;
        // Another cluster was quicker.
        if bound.rows_affected() == 0 {
            return Err(RegisterError::Used);
        }
        for (node, name) in registration.nodes {
            put_node(&mut tx, site.key, *node, name).await?;
        }
        schedule::begin_billing(&mut tx, site.key, now, &self.zone).await?;
        for statement in CARRY_OVER_SQL {
            sqlx::query(statement).bind(site.key).execute(&mut *tx).await?;
        }
        let cluster = self.acting_as(&format!("cluster {}", registration.cluster_name));
        cluster.audit_site_in(&mut tx, site.key, "site.enroll", "").await?;
        tx.commit().await?;
        self.notify_changed();
        Ok((site.id, site.name))
    }

    /// Looks up the site that a certificate names, if it is enrolled and not revoked.
    pub(crate) async fn authorized_site(&self, id: &str) -> Result<Option<AuthorizedSite>, AdminStoreError> {
        let row: Option<(i64, String, Vec<u8>)> = sqlx::query_as(
            "SELECT key, name, cluster_id FROM sites
             WHERE id = $1 AND revoked_at_ms IS NULL AND cluster_id IS NOT NULL",
        )
        .bind(id)
        .fetch_optional(&self.streams)
        .await?;
        Ok(row.map(|(key, name, cluster_id)| AuthorizedSite { key, name, cluster_id }))
    }

    /// Remembers what nodes are called.
    pub(crate) async fn put_nodes(&self, site: i64, nodes: &[(u64, String)]) -> Result<(), AdminStoreError> {
        let mut tx = self.begin().await?;
        for (node, name) in nodes {
            put_node(&mut tx, site, *node, name).await?;
        }
        Ok(tx.commit().await?)
    }
}

/// Carries a cluster's device data over to its new registration `$1`; otherwise devices that are switched off
/// would be missing. Node removals are not carried over: an unauthorised node may have reported them.
const CARRY_OVER_SQL: [&str; 18] = [
    concat!(
        "INSERT INTO devices (site, id, zone, unit, address, octets, node, vendor, model, serial, name, location, asset,
                              status, total, lowest, search, first_seen_ms, metered_at_ms, expired_at_ms, tally, reading,
                              meters)
         SELECT $1, id, zone, unit, address, octets, node, vendor, model, serial, name, location, asset,
                status, total, lowest, search, first_seen_ms, metered_at_ms, expired_at_ms, tally, reading, meters
         FROM devices WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO typed (site, device, name, location, asset, search)
         SELECT $1, device, name, location, asset, search FROM typed WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO became (site, id, device) SELECT $1, id, device FROM became WHERE site = ",
        former!()
    ),
    concat!(
        "INSERT INTO equipment (site, device, managed, equipment_id, search)
         SELECT $1, device, managed, equipment_id, search FROM equipment WHERE site = ",
        former!()
    ),
    concat!("UPDATE month_ends SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE billed SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE typed_meters SET site = $1 WHERE site = ", former!()),
    // A serial number that was added again before the enrolment stays with the new manual device.
    concat!(
        "UPDATE manual_devices SET folded = id,
             retired_at_ms = coalesce(nullif(retired_at_ms, 0), (SELECT enrolled_at_ms FROM sites WHERE key = $1))
         WHERE folded IN (SELECT n.folded FROM manual_devices n WHERE n.site = $1) AND site = ",
        former!()
    ),
    concat!("UPDATE manual_devices SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE accepted_checks SET site = $1 WHERE site = ", former!()),
    concat!(
        "INSERT INTO bill_periods (site, month, from_ms, until_ms, customer)
         SELECT $1, month, from_ms, until_ms, customer FROM bill_periods WHERE site = ",
        former!(),
        " ON CONFLICT (month, site) DO NOTHING"
    ),
    concat!(
        "UPDATE sites SET (ended_ms, rescheduled_ms) = (SELECT ended_ms, rescheduled_ms FROM sites WHERE key = ",
        former!(),
        ") WHERE key = $1 AND ",
        former!(),
        " IS NOT NULL"
    ),
    concat!("UPDATE supply_orders SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE cartridges SET site = $1 WHERE site = ", former!()),
    // Those that are open it says anew, under the same ids.
    concat!("UPDATE alerts SET site = $1 WHERE site = ", former!()),
    concat!("UPDATE deliveries SET site = $1 WHERE site = ", former!()),
    concat!(
        "INSERT INTO nodes (site, node, name) SELECT $1, node, name FROM nodes WHERE site = ",
        former!(),
        " ON CONFLICT (site, node) DO NOTHING"
    ),
    concat!(
        "UPDATE sites SET device_count = (SELECT count(*) FROM devices WHERE site = $1 AND expired_at_ms = 0),
             billed_from_ms = coalesce((SELECT billed_from_ms FROM sites WHERE key = ",
        former!(),
        "), billed_from_ms) WHERE key = $1"
    ),
];

#[derive(sqlx::FromRow)]
struct CodeRow {
    key: i64,
    id: String,
    name: String,
    code_sha256: Vec<u8>,
    code_expires_ms: i64,
    request_sha256: Option<Vec<u8>>,
}

/// Compares with every code in the same time, so that a caller learns nothing from how long it took.
async fn find_code(tx: &mut Transaction<'_, Any>, code: &str) -> Result<Option<CodeRow>, sqlx::Error> {
    let hash = secret::sha256(secret::ungrouped(code).as_bytes());
    let rows: Vec<CodeRow> = sqlx::query_as(
        "SELECT key, id, name, code_sha256, code_expires_ms, request_sha256 FROM sites WHERE revoked_at_ms IS NULL",
    )
    .fetch_all(&mut **tx)
    .await?;
    Ok(rows.into_iter().fold(None, |found, row| {
        if secret::constant_time_eq(&row.code_sha256, &hash) { Some(row) } else { found }
    }))
}

async fn put_node(
    tx: &mut Transaction<'_, Any>,
    site: i64,
    node: u64,
    name: &str,
) -> Result<(), AdminStoreError> {
    sqlx::query(
        "INSERT INTO nodes (site, node, name) VALUES ($1, $2, $3)
         ON CONFLICT (site, node) DO UPDATE SET name = excluded.name",
    )
    .bind(site)
    .bind(int(node)?)
    .bind(name)
    .execute(&mut **tx)
    .await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_database_of_another_release_is_refused_with_what_helps() {
        let text = AdminStoreError::from(MigrateError::VersionMissing(10)).to_string();
        assert!(text.ends_with("begin with an empty database and enrol the sites anew"), "{text}");
    }
}
