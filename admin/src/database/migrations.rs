//! The migrations of both databases. A schema version is the number of the last migration that was applied.

use std::time::{Duration, Instant};

use sqlx::AnyConnection;
use sqlx::migrate::Migrator;

use crate::database::{AdminStoreError, DatabaseKind};

static SQLITE_MIGRATIONS: Migrator = sqlx::migrate!("migrations/sqlite");
static POSTGRES_MIGRATIONS: Migrator = sqlx::migrate!("migrations/postgres");

/// How often a long migration, backup or restore logs that it is still running.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

fn migrator(kind: DatabaseKind) -> &'static Migrator {
    match kind {
        DatabaseKind::Sqlite => &SQLITE_MIGRATIONS,
        DatabaseKind::Postgres => &POSTGRES_MIGRATIONS,
    }
}

/// The schema version of this release.
pub(crate) fn latest_version() -> i64 {
    SQLITE_MIGRATIONS.iter().map(|migration| migration.version).max().unwrap_or(0)
}

/// The schema version of a database; `None` if it has no tables of the Web Admin.
pub(crate) async fn schema_version(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
) -> Result<Option<i64>, sqlx::Error> {
    let tables = sqlx::query_scalar(match kind {
        DatabaseKind::Sqlite => "SELECT count(*) FROM sqlite_schema WHERE name = '_sqlx_migrations'",
        DatabaseKind::Postgres => "SELECT count(to_regclass('_sqlx_migrations'))",
    });
    let tables: i64 = tables.fetch_one(&mut *connection).await?;
    if tables == 0 {
        return Ok(None);
    }
    sqlx::query_scalar("SELECT max(version) FROM _sqlx_migrations").fetch_one(connection).await
}

/// Applies the migrations up to `version`, and checks those that were applied before.
pub(crate) async fn migrate_to(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
    version: i64,
) -> Result<(), AdminStoreError> {
    // The future of `run_to` is not `Send`.
    Ok(migrator(kind).run_direct(Some(version), connection, false).await?)
}

/// Brings a database to this release. Logs each step, unless the database is new.
pub(super) async fn migrate(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
) -> Result<(), AdminStoreError> {
    let latest = latest_version();
    let Some(found) = schema_version(kind, connection).await?.filter(|found| *found < latest) else {
        return migrate_to(kind, connection, latest).await;
    };
    let started = Instant::now();
    let pending: Vec<_> = migrator(kind).iter().filter(|migration| migration.version > found).collect();
    for migration in pending {
        let step = migration.version;
        tracing::info!(step, of = latest, subject = %migration.description, "migrating the database");
        let mut running = std::pin::pin!(migrate_to(kind, connection, step));
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut running).await {
                Ok(done) => break done?,
                Err(_) => tracing::info!(step, seconds = started.elapsed().as_secs(), "still migrating"),
            }
        }
    }
    tracing::info!(seconds = started.elapsed().as_secs(), "migrated the database");
    Ok(())
}
