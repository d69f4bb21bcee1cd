//! Choice of the test database: SQLite or PostgreSQL.

use std::cell::Cell;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use futures::future::LocalBoxFuture;
use quire_admin::database::DatabaseUrl;
use quire_admin::store::AdminStore;
use quire_test_support::Postgres;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{AssertSqlSafe, Connection as _, Executor as _, PgConnection, SqliteConnection};

thread_local! {
    /// Whether the test on this thread uses PostgreSQL. Its tasks run on the same thread.
    static IS_ON_POSTGRES: Cell<Option<bool>> = const { Cell::new(None) };
}

static SERVER: OnceLock<Option<Postgres>> = OnceLock::new();

/// The migrated database that the tests of one run copy.
const POSTGRES_TEMPLATE: &str = "admin_template";

/// Runs a test on SQLite.
pub fn on_sqlite(test: LocalBoxFuture<'_, ()>) {
    run(false, test);
}

/// Runs a test on PostgreSQL, or skips it where that is not installed.
pub fn on_postgres(test: LocalBoxFuture<'_, ()>) {
    if SERVER.get_or_init(|| Postgres::start().unwrap()).is_some() {
        run(true, test);
    }
}

fn run(is_on_postgres: bool, test: LocalBoxFuture<'_, ()>) {
    IS_ON_POSTGRES.set(Some(is_on_postgres));
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test);
}

/// The database URL for a data directory; `None` means SQLite.
pub async fn url_for(data_dir: &Path) -> Option<DatabaseUrl> {
    let on_postgres = IS_ON_POSTGRES.get().expect("mark the test with `#[apply(test_on_both)]`");
    if on_postgres { Some(url(data_dir).parse().unwrap()) } else { None }
}

/// Like [`url_for`], but a new database is a copy of a migrated one, which saves most of a short test's time.
pub async fn migrated_url_for(data_dir: &Path) -> Option<DatabaseUrl> {
    if IS_ON_POSTGRES.get() == Some(true) {
        make_postgres_template().await;
        server().url_of_copy(&data_dir.display().to_string(), POSTGRES_TEMPLATE);
    } else if data_dir.is_dir() && !data_dir.join("admin.db").exists() {
        fs::copy(sqlite_template().await, data_dir.join("admin.db")).unwrap();
    }
    url_for(data_dir).await
}

/// Runs `make` in the first test that gets here. The others wait for it.
async fn make_once(marker: &Path, make: impl Future<Output = ()>) {
    let lock = File::create(marker.with_extension("lock")).unwrap();
    lock.lock().unwrap();

    if !marker.exists() {
        make.await;
        File::create(marker).unwrap();
    }
}

/// The file of a migrated database. Each build of the tests has its own, because some steps of a migration are code.
async fn sqlite_template() -> PathBuf {
    let built_at = std::env::current_exe().unwrap().metadata().unwrap().mtime();
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("admin-template-{built_at}"));
    fs::create_dir_all(&dir).unwrap();

    let migrate = async { AdminStore::open(&dir, None).await.unwrap().close().await };
    make_once(&dir.join("migrated"), migrate).await;
    dir.join("admin.db")
}

async fn make_postgres_template() {
    let migrate = async {
        let mut connection = PgConnection::connect(&server().shared_url("postgres")).await.unwrap();
        let create = format!("CREATE DATABASE {POSTGRES_TEMPLATE} TEMPLATE template0");
        connection.execute(AssertSqlSafe(create)).await.unwrap();

        let url = server().shared_url(POSTGRES_TEMPLATE).parse().unwrap();
        let data_dir = tempfile::tempdir().unwrap();
        AdminStore::open(data_dir.path(), Some(&url)).await.unwrap().close().await;
        // Lets the task that probes the host close its connection: a template must have none.
        tokio::task::yield_now().await;
    };
    make_once(&server().dir().join(POSTGRES_TEMPLATE), migrate).await;
}

/// A connection to the PostgreSQL database of a data directory.
pub async fn connect(data_dir: &Path) -> PgConnection {
    PgConnection::connect(&url(data_dir)).await.unwrap()
}

/// Executes statements on the database of a data directory, bypassing its server.
pub async fn execute(data_dir: &Path, statements: &str) {
    if url_for(data_dir).await.is_some() {
        connect(data_dir).await.execute(AssertSqlSafe(statements)).await.unwrap();
        return;
    }

    let file = SqliteConnectOptions::new().filename(data_dir.join("admin.db"));
    let mut connection = SqliteConnection::connect_with(&file).await.unwrap();
    connection.execute(AssertSqlSafe(statements)).await.unwrap();
}

/// The URL of the PostgreSQL database of a data directory. Creates the database if it is missing.
pub fn url(data_dir: &Path) -> String {
    server().url(&data_dir.display().to_string())
}

fn server() -> &'static Postgres {
    SERVER.get().and_then(Option::as_ref).expect("the test runs on PostgreSQL")
}
