//! Choice of the test database: SQLite, or PostgreSQL for the test program `postgres.rs`.

use std::path::Path;
use std::sync::OnceLock;

use quire_admin::database::DatabaseUrl;
use quire_test_support::Postgres;
use sqlx::sqlite::SqliteConnectOptions;
use sqlx::{Connection as _, Executor as _, PgConnection, SqliteConnection};

/// The database URL for a data directory; `None` means SQLite.
pub async fn url_for(data_dir: &Path) -> Option<DatabaseUrl> {
    let on_postgres = env!("CARGO_CRATE_NAME") == "postgres";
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
    static SERVER: OnceLock<Postgres> = OnceLock::new();
    // A test cannot return from here. Without PostgreSQL, `tests/run.sh` leaves this program out and counts its tests as skipped.
    let server = SERVER.get_or_init(|| Postgres::start().unwrap().expect("install PostgreSQL: `make setup`"));
    server.url(&data_dir.display().to_string())
}
