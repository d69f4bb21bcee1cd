//! Choice of the test database: SQLite or PostgreSQL.

use std::cell::Cell;
use std::path::Path;
use std::sync::OnceLock;

use futures::future::LocalBoxFuture;
use quire_admin::database::DatabaseUrl;
use quire_test_support::Postgres;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, Executor as _, PgConnection, SqliteConnection};

thread_local! {
    /// Whether the test on this thread uses PostgreSQL. Its tasks run on the same thread.
    static IS_ON_POSTGRES: Cell<Option<bool>> = const { Cell::new(None) };
}

static SERVER: OnceLock<Option<Postgres>> = OnceLock::new();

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

/// A connection to the PostgreSQL database of a data directory.
pub async fn connect(data_dir: &Path) -> PgConnection {
    PgConnection::connect(&url(data_dir)).await.unwrap()
}

/// Carries out statements on the database of a data directory, beside its server.
pub async fn execute(data_dir: &Path, statements: &'static str) {
    if url_for(data_dir).await.is_some() {
        connect(data_dir).await.execute(statements).await.unwrap();
        return;
    }
    let file = SqliteConnectOptions::new().filename(data_dir.join("admin.db"));
    let mut connection = SqliteConnection::connect_with(&file).await.unwrap();
    connection.execute(statements).await.unwrap();
}

/// The URL of the PostgreSQL database of a data directory, which is created where it is missing.
pub fn url(data_dir: &Path) -> String {
    let server = SERVER.get().and_then(Option::as_ref).expect("the test runs on PostgreSQL");
    server.url(&data_dir.display().to_string())
}
