//! Database backends: SQLite in the data directory, or a PostgreSQL server that several Web Admins may share.
//!
//! Invariant: a statement is written once, in SQL that both understand: `$1` for parameters, integers for booleans, and
//! `ON CONFLICT` with explicit columns. Code that differs between the two names [`DatabaseKind`].

mod conditions;
mod error;
mod host_watch;
mod hosts;
mod keepalive;
pub(crate) mod migrations;
mod postgres_driver;
mod schema_lock;
mod tls;
mod url;
pub(crate) mod values;

use std::path::Path;
use std::time::Duration;

use sqlx::any::{AnyConnectOptions, AnyPoolOptions};
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AnyConnection, AnyPool, ConnectOptions as _, Connection as _, Executor as _, Row as _};

pub(crate) use self::conditions::{SqlConditions, SqlValue};
pub use self::error::AdminStoreError;
pub(crate) use self::hosts::{PostgresRole, connect_postgres};
pub(crate) use self::schema_lock::SchemaLock;
pub use self::url::DatabaseUrl;
pub use self::values::{fold_case, strip_nul};
pub(crate) use self::values::{insert_all, int, search_text, uint, union_all, value_rows};

/// Settings of every SQLite connection. Another process (the command line) may hold the write lock for the length of
/// one transaction (`busy_timeout`). An acknowledged outbox number is on disk (`synchronous`), and blanked data is not
/// left in free pages (`secure_delete`).
pub(crate) const SQLITE_SESSION: &str =
    "PRAGMA busy_timeout = 10000; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    PRAGMA foreign_keys = ON; PRAGMA secure_delete = ON";
/// Settings of SQLite's write connection. The pages of a batch stay in its cache (16 MB), and its statement journals
/// in memory. A checkpoint follows 16 MB of WAL, so a page that several batches change is copied once.
pub(crate) const SQLITE_WRITER: &str =
    "PRAGMA cache_size = -16384; PRAGMA temp_store = MEMORY; PRAGMA wal_autocheckpoint = 4000";
/// Settings of every PostgreSQL connection. A transaction that waits for a row sees what was committed meanwhile
/// (`read committed`), so nothing has to be retried. The locks of a Web Admin that vanished are released within a
/// minute. JIT is off because compiling a report's statement takes longer than running it.
const POSTGRES_SESSION: &str =
    "SET default_transaction_isolation = 'read committed'; SET lock_timeout = '30s'; SET jit = off;
    SET idle_in_transaction_session_timeout = '60s';
    SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3";
/// Backups, restores and migrations take as long as the data needs. `transaction_timeout` exists since PostgreSQL 17.
const POSTGRES_NO_TIME_LIMITS: &str = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout')";

/// Pool size for console pages and listings.
const MAX_READ_CONNECTIONS: u32 = 4;
/// Pool size for the reads of site streams. They have their own pool because reports can take long, and a
/// site gives up if it has no `Welcome` after a minute.
const MAX_STREAM_CONNECTIONS: u32 = 2;
/// Pool size for reports, each of which keeps its connection until it ends.
pub(crate) const MAX_SNAPSHOT_CONNECTIONS: u32 = 6;
/// Pool size for writes on PostgreSQL, and so the bound on concurrent batches. SQLite has one writer.
const MAX_WRITE_CONNECTIONS: u32 = 8;
/// Timeout for a query that costs the database almost nothing.
pub const QUICK_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The database backend in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseKind {
    Sqlite,
    Postgres,
}

/// The connection pools of a process.
pub(crate) struct DatabasePools {
    pub(crate) kind: DatabaseKind,
    pub(crate) write: AnyPool,
    pub(crate) read: AnyPool,
    /// For the reads of site streams.
    pub(crate) streams: AnyPool,
    /// For reports. All statements of one of its transactions see the same rows.
    pub(crate) snapshots: AnyPool,
}

/// Connects to `server`, or to the SQLite `file` if there is none, and migrates the schema to this release.
pub(crate) async fn open(
    file: &Path,
    server: Option<&DatabaseUrl>,
) -> Result<DatabasePools, AdminStoreError> {
    let (kind, options) = connect_options(file, server)?;

    // A single connection reports an error at once, whereas a pool would retry until its timeout.
    let (mut connection, lock) = connect_with(kind, file, &options).await?;
    migrations::migrate(kind, &mut connection).await?;
    lock.close(connection).await?;

    let write_options = match kind {
        DatabaseKind::Sqlite => pool_options(kind, 1, Some(SQLITE_WRITER)),
        DatabaseKind::Postgres => pool_options(kind, MAX_WRITE_CONNECTIONS, None),
    };
    let write = write_options.connect_with(options.clone()).await?;
    let read = pool_options(kind, MAX_READ_CONNECTIONS, Some(kind.read_only_sql()))
        .connect_with(options.clone())
        .await?;
    // Lazy, because CLI commands have no streams and need no connection for them.
    let streams = pool_options(kind, MAX_STREAM_CONNECTIONS, Some(kind.read_only_sql()))
        .connect_lazy_with(options.clone());
    let snapshots =
        pool_options(kind, MAX_SNAPSHOT_CONNECTIONS, Some(kind.snapshot_sql())).connect_lazy_with(options);

    Ok(DatabasePools { kind, write, read, streams, snapshots })
}

/// Opens one connection to `server`, or to the SQLite `file` if there is none, without migrating. No other process
/// can open the database while the lock lasts.
pub(crate) async fn connect(
    file: &Path,
    server: Option<&DatabaseUrl>,
) -> Result<(DatabaseKind, AnyConnection, SchemaLock), AdminStoreError> {
    let (kind, options) = connect_options(file, server)?;
    let (connection, lock) = connect_with(kind, file, &options).await?;
    Ok((kind, connection, lock))
}

/// A new, empty SQLite database.
pub(crate) async fn connect_in_memory() -> Result<AnyConnection, sqlx::Error> {
    postgres_driver::install();
    AnyConnection::connect("sqlite::memory:").await
}

fn connect_options(
    file: &Path,
    server: Option<&DatabaseUrl>,
) -> Result<(DatabaseKind, AnyConnectOptions), AdminStoreError> {
    postgres_driver::install();

    Ok(match server {
        Some(url) => (DatabaseKind::Postgres, url.options()?),
        None => (DatabaseKind::Sqlite, file_options(file)?),
    })
}

/// A connection outside the pools, without the server's time limits, and the lock on the schema.
async fn connect_with(
    kind: DatabaseKind,
    file: &Path,
    options: &AnyConnectOptions,
) -> Result<(AnyConnection, SchemaLock), AdminStoreError> {
    // SQLite is locked first, because the switch of a new file to WAL fails at once if another process reads it.
    if kind == DatabaseKind::Sqlite {
        let lock = SchemaLock::on_sqlite(file).await.map_err(sqlx::Error::Io)?;
        let mut connection = options.connect().await?;
        connection.execute(SQLITE_SESSION).await?;
        return Ok((connection, lock));
    }

    let mut connection = options.connect().await.map_err(|error| connect_error(options, error))?;
    require_own_session(&mut connection, options).await?;
    connection.execute(POSTGRES_SESSION).await?;
    connection.execute(POSTGRES_NO_TIME_LIMITS).await?;

    let lock = SchemaLock::on_postgres(&mut connection).await?;
    Ok((connection, lock))
}

/// Refuses a pooler that gives one session to several connections. Settings, locks and prepared statements would get mixed up.
async fn require_own_session(
    first: &mut AnyConnection,
    options: &AnyConnectOptions,
) -> Result<(), AdminStoreError> {
    const SESSION_SQL: &str = "SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time()";

    let mut second = options.connect().await.map_err(|error| connect_error(options, error))?;
    let first_session: String = first.fetch_one(SESSION_SQL).await?.try_get(0)?;
    let second_session: String = second.fetch_one(SESSION_SQL).await?.try_get(0)?;
    second.close().await?;

    if first_session == second_session {
        let why = "it is a pooler in transaction mode. In PgBouncer, set `pool_mode = session` for this database, or connect to PostgreSQL directly";
        return Err(AdminStoreError::Address(why.to_owned()));
    }

    Ok(())
}

impl DatabaseKind {
    fn session_sql(self) -> &'static str {
        match self {
            DatabaseKind::Sqlite => SQLITE_SESSION,
            DatabaseKind::Postgres => POSTGRES_SESSION,
        }
    }

    fn read_only_sql(self) -> &'static str {
        match self {
            DatabaseKind::Sqlite => "PRAGMA query_only = ON",
            DatabaseKind::Postgres => "SET default_transaction_read_only = ON",
        }
    }

    /// Settings of a report's connection. Between two statements, a report may wait for the reader of a command's
    /// output.
    fn snapshot_sql(self) -> &'static str {
        match self {
            DatabaseKind::Sqlite => self.read_only_sql(),
            DatabaseKind::Postgres => {
                "SET default_transaction_read_only = ON; SET default_transaction_isolation = 'repeatable read';
                 SET idle_in_transaction_session_timeout = '30min'"
            }
        }
    }

    /// The condition that the `device_list` row aliased `list` was last heard before `at_ms`, in a form that an index
    /// can answer.
    pub(crate) fn heard_before_sql(self, list: &str, at_ms: &str) -> String {
        match self {
            DatabaseKind::Sqlite => format!("{list}.heard_ms < {at_ms}"),
            DatabaseKind::Postgres => {
                format!("({list}.heard_day <= ({at_ms}) / 86400000 AND {list}.heard_ms + 0 < {at_ms})")
            }
        }
    }

    pub(crate) fn change_marker_sql(self) -> &'static str {
        match self {
            DatabaseKind::Sqlite => "SELECT CAST(data_version AS TEXT) FROM pragma_data_version",
            DatabaseKind::Postgres => "SELECT CAST(pg_current_snapshot() AS TEXT)",
        }
    }
}

/// Options for a pool whose connections run the session settings and then `extra_sql`.
fn pool_options(kind: DatabaseKind, max_connections: u32, extra_sql: Option<&'static str>) -> AnyPoolOptions {
    // On a full disk SQLite rolls a transaction back by itself. The driver's own rollback then fails, and it refuses to begin
    // another transaction on that connection. The pool replaces such a connection.
    let options = AnyPoolOptions::new()
        .before_acquire(|connection, _| Box::pin(async move { Ok(!connection.is_in_transaction()) }));

    options.max_connections(max_connections).after_connect(move |connection, _| {
        Box::pin(async move {
            connection.execute(kind.session_sql()).await?;
            if let Some(extra_sql) = extra_sql {
                connection.execute(extra_sql).await?;
            }
            Ok(())
        })
    })
}

fn file_options(file: &Path) -> Result<AnyConnectOptions, AdminStoreError> {
    // A URL has neither `..` nor relative paths, and the driver decodes a `%` that it did not encode.
    let file = file.canonicalize().map_err(sqlx::Error::Io)?;
    let file =
        file.to_str().ok_or_else(|| AdminStoreError::Address(format!("{} is not UTF-8", file.display())))?;

    let options = SqliteConnectOptions::new().filename(file.replace('%', "%25"));
    Ok(AnyConnectOptions::from_url(&options.to_url_lossy())?)
}

/// Builds an error that names the server and a remedy, but never the user or the password.
fn connect_error(options: &AnyConnectOptions, error: sqlx::Error) -> AdminStoreError {
    let url = &options.database_url;
    let host = url::parameter(url, "host").or_else(|| url.host_str().map(str::to_owned));
    let Some(host) = host.filter(|host| !host.is_empty()) else { return error.into() };
    let port = url::parameter(url, "port").unwrap_or_else(|| url.port().unwrap_or(5432).to_string());
    let address = if host.contains(',') { host } else { format!("{host}:{port}") };

    let hint = if tls::is_tls_error(&error) {
        " (in the URL, `sslrootcert=FILE` names the server's authority, `sslmode=disable` does without TLS)"
    } else {
        ""
    };
    AdminStoreError::Unreachable(address, error, hint)
}

#[cfg(test)]
mod tests {
    use quire_proto::id::Millis;

    use super::*;
    use crate::jobs::take_jobs;
    use crate::model::SiteKey;
    use crate::store::AdminStore;

    #[tokio::test]
    async fn site_connections_do_not_wait_for_the_consoles_database_read_pool() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let mut reports = Vec::new();
        for _ in 0..MAX_READ_CONNECTIONS {
            reports.push(store.read.acquire().await.unwrap());
        }

        assert!(store.authorized_site("nobody").await.unwrap().is_none());
        let authority = crate::authority::AdminCa::open(dir.path(), Millis(1)).unwrap();
        let key = crate::jobs::ServerJobKey::of(&authority);
        assert!(take_jobs(&store, SiteKey(1), &key, Millis(1)).await.unwrap().is_empty());
        assert!(store.idle_links().await.unwrap().is_empty());

        drop(reports);
        store.close().await;
    }

    #[tokio::test]
    async fn sqlite_database_opens_in_a_directory_whose_name_has_url_characters() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("50%25 of? #ü");
        std::fs::create_dir(&dir).unwrap();

        AdminStore::open(&dir, None).await.unwrap().close().await;
        assert!(dir.join("admin.db").metadata().unwrap().len() > 0);
    }
}
