//! Database backends: SQLite in the data directory, or a PostgreSQL server that several Web Admins may share.
//!
//! Invariant: all differences between the two are in this file and in `migrations/`. Every other statement
//! is written once, in SQL that both understand: `$1` for parameters, integers for booleans, and
//! `ON CONFLICT` with explicit columns.

mod postgres_driver;

use std::fmt::{self, Write as _};
use std::path::Path;
use std::str::FromStr;
use std::time::Duration;

use sqlx::any::{AnyArguments, AnyConnectOptions, AnyPoolOptions, AnyQueryResult};
use sqlx::migrate::Migrator;
use sqlx::query::Query;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Any, AnyConnection, AnyPool, ConnectOptions as _, Connection as _, Executor as _, Transaction};

use crate::store::secret;
use crate::store::{AdminStore, AdminStoreError};

static SQLITE_MIGRATIONS: Migrator = sqlx::migrate!("migrations/sqlite");
static POSTGRES_MIGRATIONS: Migrator = sqlx::migrate!("migrations/postgres");

/// Another process (the command line) may hold the write lock for the length of one transaction. An acknowledged outbox
/// number is on disk (`synchronous`), and what was blanked is not left in free pages.
const SQLITE_SESSION: &str =
    "PRAGMA busy_timeout = 10000; PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL;
    PRAGMA foreign_keys = ON; PRAGMA secure_delete = ON";
/// Whoever waits for a row sees what was committed meanwhile (`read committed`), so that nothing has to be tried again. A
/// server that vanished lets go of its rows within a minute. To compile a report's statement takes longer than to answer it.
const POSTGRES_SESSION: &str =
    "SET default_transaction_isolation = 'read committed'; SET lock_timeout = '30s'; SET jit = off;
    SET idle_in_transaction_session_timeout = '60s';
    SET tcp_keepalives_idle = 30; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3";

/// `secure_delete` leaves copies of rows that moved between pages, and only `VACUUM` removes them. It stops all
/// writers, for a few seconds at this size.
const MAX_VACUUM_BYTES: i64 = 256 << 20;

/// Pool size for console pages and listings.
const MAX_READ_CONNECTIONS: u32 = 4;
/// Pool size for the reads of site streams. They have their own pool because reports can take long, and a
/// site gives up if it has no `Welcome` after a minute.
const MAX_STREAM_CONNECTIONS: u32 = 2;
/// Pool size for writes on PostgreSQL, and so the bound on concurrent batches. SQLite has one writer.
const MAX_WRITE_CONNECTIONS: u32 = 8;
/// Timeout for a query that costs the database almost nothing.
pub(crate) const QUICK_QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// The query parameters allowed in a PostgreSQL URL.
const ALLOWED_URL_PARAMETERS: [&str; 13] = [
    "sslmode",
    "sslrootcert",
    "sslcert",
    "sslkey",
    "host",
    "hostaddr",
    "port",
    "dbname",
    "user",
    "password",
    "options",
    "statement-cache-capacity",
    "application_name",
];

/// The value of `--database`, `postgres://…` or `@FILE`. It can hold a password, and so shows itself to nobody.
#[derive(Clone)]
pub struct DatabaseUrl(String);

impl fmt::Debug for DatabaseUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

impl FromStr for DatabaseUrl {
    type Err = String;

    /// Fails only where a file cannot be read: whoever reports the error may repeat the value.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let Some(path) = text.strip_prefix('@') else { return Ok(DatabaseUrl(text.to_owned())) };
        let url = quire_web::input_file::read_secret(path.as_ref())
            .map_err(|error| format!("read {path}: {error}"))?;
        Ok(DatabaseUrl(url.to_string()))
    }
}

impl DatabaseUrl {
    /// True where somebody who reads it learns a password.
    pub(crate) fn has_password(&self) -> bool {
        self.0.parse::<AnyConnectOptions>().is_ok_and(|options| {
            let url = &options.database_url;
            url.password().is_some() || url.query_pairs().any(|(name, _)| name == "password")
        })
    }

    /// What is wrong is said without the URL.
    fn options(&self) -> Result<AnyConnectOptions, AdminStoreError> {
        let wrong = |what: &str| AdminStoreError::Address(what.to_owned());
        let mut options: AnyConnectOptions = self.0.parse().map_err(|_| wrong("it is not a URL"))?;
        let url = &options.database_url;
        if !matches!(url.scheme(), "postgres" | "postgresql") {
            return Err(wrong("it does not begin with postgres://"));
        }
        // The driver would log them with their values, and one may be a mistyped `password`.
        if let Some((name, _)) =
            url.query_pairs().find(|(name, _)| !ALLOWED_URL_PARAMETERS.contains(&name.as_ref()))
        {
            return Err(wrong(&format!("the parameter `{name}` is not known")));
        }
        let host = host(&options, |name| std::env::var(name).ok());
        let checked =
            parameter(&options, "sslmode").is_none() && !host.is_none_or(|host| is_local_host(&host));
        // Each server has a name of its own, by which `live_links` knows whether it runs.
        let name = secret::random_word(16).map_err(AdminStoreError::Random)?;
        let mut parameters = options.database_url.query_pairs_mut();
        parameters.append_pair("application_name", &format!("quire-admin-{name}"));
        if checked {
            parameters.append_pair("sslmode", "verify-full");
        }
        drop(parameters);
        Ok(options)
    }
}

fn parameter(options: &AnyConnectOptions, name: &str) -> Option<String> {
    options.database_url.query_pairs().find(|pair| pair.0 == name).map(|pair| pair.1.into_owned())
}

/// Where the driver connects to; `None` is this machine.
fn host(options: &AnyConnectOptions, variable: impl Fn(&str) -> Option<String>) -> Option<String> {
    parameter(options, "hostaddr")
        .or_else(|| parameter(options, "host"))
        .or_else(|| options.database_url.host_str().filter(|host| !host.is_empty()).map(str::to_owned))
        .or_else(|| variable("PGHOSTADDR"))
        .or_else(|| variable("PGHOST"))
}

fn is_local_host(host: &str) -> bool {
    let address = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host == "localhost"
        || host.starts_with('/')
        || host.starts_with("%2F")
        || address.is_ok_and(|address| address.is_loopback())
}

/// Removes NUL, the one character that PostgreSQL cannot store in text, from external input.
pub(crate) fn strip_nul(text: &str) -> String {
    text.replace('\0', "")
}

/// Text in lower case and in NFC, for comparison: SQLite folds only ASCII, and neither database normalises.
pub(crate) fn fold_case(text: &str) -> String {
    strip_nul(&quire_proto::input::normalize_name(&text.to_lowercase()))
}

/// The rows of a `VALUES` list. Each begins with the first `shared` parameters, and has `own` more of its own.
pub(crate) fn value_rows(rows: usize, shared: usize, own: usize) -> String {
    let mut sql = String::new();
    for row in 0..rows {
        let first = shared + row * own + 1;
        for (column, parameter) in (1..=shared).chain(first..first + own).enumerate() {
            let _ = write!(sql, "{}${parameter}", if column == 0 { "(" } else { "," });
        }
        sql.push_str(if row + 1 < rows { ")," } else { ")" });
    }
    sql
}

/// The database backend in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DatabaseKind {
    Sqlite,
    Postgres,
}

/// Connects to a server, or to the file, and brings the tables to this version. Gives who writes, who reads, and who does so for
/// streams.
pub(crate) async fn open(
    file: &Path,
    server: Option<&DatabaseUrl>,
) -> Result<(DatabaseKind, [AnyPool; 3]), AdminStoreError> {
    postgres_driver::install();
    let (kind, options) = match server {
        Some(url) => (DatabaseKind::Postgres, url.options()?),
        None => (DatabaseKind::Sqlite, file_options(file)?),
    };
    // Says at once what is wrong, where a pool tries until its time is over.
    let mut first = options.connect().await.map_err(|error| connect_error(&options, error))?;
    first.execute(kind.session_sql()).await?;
    kind.migrations().run(&mut first).await?;
    first.close().await?;
    let writers = if kind == DatabaseKind::Sqlite { 1 } else { MAX_WRITE_CONNECTIONS };
    let write = pool(kind, writers, None).connect_with(options.clone()).await?;
    let read =
        pool(kind, MAX_READ_CONNECTIONS, Some(kind.read_only_sql())).connect_with(options.clone()).await?;
    // Commands have no streams, and need no connection for them.
    let streams = pool(kind, MAX_STREAM_CONNECTIONS, Some(kind.read_only_sql())).connect_lazy_with(options);
    Ok((kind, [write, read, streams]))
}

impl AdminStore {
    /// A write transaction.
    pub(crate) async fn begin(&self) -> Result<Transaction<'static, Any>, sqlx::Error> {
        match self.kind {
            // Takes the lock at once, because a read lock that upgrades can fail.
            DatabaseKind::Sqlite => self.write.begin_with("BEGIN IMMEDIATE").await,
            DatabaseKind::Postgres => self.write.begin().await,
        }
    }

    /// One statement that writes. A connection may come with a transaction that a caller began and left: what runs on it
    /// without a commit of its own is lost.
    pub(crate) async fn execute(
        &self,
        query: Query<'_, Any, AnyArguments>,
    ) -> Result<AnyQueryResult, sqlx::Error> {
        let mut tx = self.begin().await?;
        let done = query.execute(&mut *tx).await?;
        tx.commit().await?;
        Ok(done)
    }

    /// Called before a transaction inserts readings, so that [`Self::last_stable_key`] waits for its end.
    pub(crate) async fn lock_for_reading_insert(
        &self,
        tx: &mut Transaction<'_, Any>,
    ) -> Result<(), sqlx::Error> {
        if self.kind == DatabaseKind::Postgres {
            tx.execute("SELECT pg_advisory_xact_lock_shared(1)").await?;
        }
        Ok(())
    }

    /// The highest reading key below which no reading can still appear: with several writers, a reading can
    /// get its key before another and commit after it. Writers wait for this query only, not for the
    /// caller's reads up to that key.
    pub(crate) async fn last_stable_key(&self) -> Result<i64, sqlx::Error> {
        let mut tx = self.read.begin().await?;
        if self.kind == DatabaseKind::Postgres {
            tx.execute("SELECT pg_advisory_xact_lock(1)").await?;
        }
        let last: Option<i64> =
            sqlx::query_scalar("SELECT max(key) FROM readings").fetch_one(&mut *tx).await?;
        tx.commit().await?;
        Ok(last.unwrap_or(0))
    }

    /// A string that changes with every commit of any process. Uses a dedicated connection, which the
    /// caller keeps, because SQLite's answer differs between connections.
    pub(crate) async fn change_marker(
        &self,
        asked: &mut Option<AnyConnection>,
    ) -> Result<String, AdminStoreError> {
        let mut connection = match asked.take() {
            Some(connection) => connection,
            None => self.read.connect_options().connect().await?,
        };
        let version = sqlx::query_scalar(self.kind.change_marker_sql()).fetch_one(&mut connection).await?;
        *asked = Some(connection);
        Ok(version)
    }

    /// Removes what was deleted or overwritten from SQLite's file and WAL. False while a reader keeps the WAL
    /// from being emptied. PostgreSQL leaves this to autovacuum.
    pub(crate) async fn erase_old_rows(&self) -> Result<bool, sqlx::Error> {
        if self.kind == DatabaseKind::Postgres {
            return Ok(true);
        }
        let mut connection = self.write.acquire().await?;
        if !truncate_wal(&mut connection).await? {
            return Ok(false);
        }
        let size =
            sqlx::query_scalar("SELECT page_count * page_size FROM pragma_page_count, pragma_page_size");
        let bytes: i64 = size.fetch_one(&mut *connection).await?;
        if bytes <= MAX_VACUUM_BYTES
            && let Err(error) = connection.execute("VACUUM").await
        {
            tracing::warn!(%error, "cannot rewrite the database file: unused parts of it may hold masked values");
        }
        truncate_wal(&mut connection).await
    }

    /// Whether `live_links` holds only the streams of servers that are running.
    pub(crate) fn tracks_live_servers(&self) -> bool {
        self.kind == DatabaseKind::Postgres
    }

    /// Forgets the streams of a server that did not end well. Those of other servers stay.
    pub(crate) async fn clear_links(&self) -> Result<(), AdminStoreError> {
        if !self.tracks_live_servers() {
            self.execute(sqlx::query("DELETE FROM links")).await?;
        }
        Ok(())
    }

    /// Sites know their Web Admin by its authority: servers that share a database share it, too.
    ///
    /// # Errors
    /// [`AdminStoreError::Authority`] for another one than that of the first server.
    pub(crate) async fn check_authority(&self, pin: &str) -> Result<(), AdminStoreError> {
        if self.kind == DatabaseKind::Sqlite {
            return Ok(());
        }
        let claim =
            sqlx::query("INSERT INTO authority (one, pin) VALUES (1, $1) ON CONFLICT (one) DO NOTHING");
        self.execute(claim.bind(pin)).await?;
        let first: String = sqlx::query_scalar("SELECT pin FROM authority").fetch_one(&self.write).await?;
        if first == pin { Ok(()) } else { Err(AdminStoreError::Authority(first)) }
    }
}

/// Empties SQLite's WAL. Writers wait meanwhile, so it gives up on a long reader soon.
async fn truncate_wal(connection: &mut AnyConnection) -> Result<bool, sqlx::Error> {
    connection.execute("PRAGMA busy_timeout = 200").await?;
    let checkpoint = sqlx::query_scalar("PRAGMA wal_checkpoint(TRUNCATE)");
    let busy: Result<i64, _> = checkpoint.fetch_one(&mut *connection).await;
    connection.execute(SQLITE_SESSION).await?;
    Ok(busy? == 0)
}

impl DatabaseKind {
    fn migrations(self) -> &'static Migrator {
        match self {
            DatabaseKind::Sqlite => &SQLITE_MIGRATIONS,
            DatabaseKind::Postgres => &POSTGRES_MIGRATIONS,
        }
    }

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

    fn change_marker_sql(self) -> &'static str {
        match self {
            DatabaseKind::Sqlite => "SELECT CAST(data_version AS TEXT) FROM pragma_data_version",
            DatabaseKind::Postgres => "SELECT CAST(pg_current_snapshot() AS TEXT)",
        }
    }
}

fn pool(kind: DatabaseKind, most: u32, then: Option<&'static str>) -> AnyPoolOptions {
    AnyPoolOptions::new().max_connections(most).after_connect(move |connection, _| {
        Box::pin(async move {
            connection.execute(kind.session_sql()).await?;
            if let Some(then) = then {
                connection.execute(then).await?;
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
    let Some(host) = url.host_str().filter(|host| !host.is_empty()) else { return error.into() };
    let about_tls = match &error {
        sqlx::Error::Tls(_) => true,
        sqlx::Error::Io(error) => error.kind() == std::io::ErrorKind::InvalidData,
        _ => false,
    };
    let help = if about_tls {
        " (in the URL, `sslrootcert=FILE` names the server's authority, `sslmode=disable` does without TLS)"
    } else {
        ""
    };
    AdminStoreError::Unreachable(format!("{host}:{}", url.port().unwrap_or(5432)), error, help)
}

#[cfg(test)]
mod tests {
    use quire_proto::id::Millis;

    use super::*;

    fn parameters(url: &str) -> String {
        let options = url.parse::<DatabaseUrl>().unwrap().options().unwrap();
        options.database_url.query().unwrap_or_default().to_owned()
    }

    #[test]
    fn other_machines_are_spoken_to_over_tls_unless_the_url_says_otherwise() {
        for local in [
            "postgres://localhost/q",
            "postgres://[::1]/q",
            "postgres://u@%2Frun%2Fpg/q",
            "postgres:///q?host=/run",
        ] {
            assert!(!parameters(local).contains("sslmode"), "{local}");
        }
        for remote in
            ["postgres://db.example/q", "postgres://192.0.2.1/q", "postgres://localhost/q?host=db.example"]
        {
            assert!(parameters(remote).contains("sslmode=verify-full"), "{remote}");
        }
        assert!(!parameters("postgres://db.example/q?sslmode=disable").contains("verify-full"));
    }

    #[test]
    fn a_url_without_a_host_means_that_of_the_environment() {
        let with = |url: &str, set: &[(&str, &str)]| {
            let variable = |name: &str| set.iter().find(|pair| pair.0 == name).map(|pair| pair.1.to_owned());
            host(&url.parse().unwrap(), variable)
        };
        let both = [("PGHOST", "db.example"), ("PGHOSTADDR", "192.0.2.1")];
        assert_eq!(with("postgres:///quire", &both).unwrap(), "192.0.2.1");
        assert_eq!(with("postgres:///quire", &both[..1]).unwrap(), "db.example");
        assert_eq!(with("postgres://localhost/quire", &both).unwrap(), "localhost");
        assert_eq!(with("postgres:///quire", &[]), None);
    }

    #[tokio::test]
    async fn no_site_waits_for_the_reports_of_people() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();
        let mut reports = Vec::new();
        for _ in 0..MAX_READ_CONNECTIONS {
            reports.push(store.read.acquire().await.unwrap());
        }
        assert!(store.authorized_site("nobody").await.unwrap().is_none());
        let key =
            crate::jobs::ServerJobKey::of(&crate::link::tls::AdminCa::open(dir.path(), Millis(1)).unwrap());
        assert!(store.take_jobs(1, &key, Millis(1)).await.unwrap().is_empty());
        assert!(store.idle_links().await.unwrap().is_empty());
        drop(reports);
        store.close().await;
    }

    #[tokio::test]
    async fn a_data_directory_may_have_any_name() {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join("50%25 of? #ü");
        std::fs::create_dir(&dir).unwrap();
        AdminStore::open(&dir, None).await.unwrap().close().await;
        assert!(dir.join("admin.db").metadata().unwrap().len() > 0);
    }

    #[test]
    fn what_is_wrong_with_a_url_is_said_without_its_password() {
        let wrong = |url: &str| url.parse::<DatabaseUrl>().unwrap().options().unwrap_err().to_string();
        for (url, why) in [
            ("postgres://u:hunter2@db:port/q", "not a URL"),
            ("mysql://u:hunter2@db/q", "postgres://"),
            ("postgres://u@db/q?pasword=hunter2", "`pasword`"),
        ] {
            let error = wrong(url);
            assert!(error.contains(why) && !error.contains("hunter2"), "{error}");
        }
        let url: DatabaseUrl = "postgres://u:hunter2@db/q".parse().unwrap();
        assert!(url.has_password() && !format!("{url:?}").contains("hunter2"));
    }
}
