//! The migrations of both databases. A schema version is the number of the last migration that was applied.

use std::time::{Duration, Instant};

use sqlx::AnyConnection;
use sqlx::migrate::Migrator;

use crate::database::{AdminStoreError, DatabaseKind, uint};

static SQLITE_MIGRATIONS: Migrator = sqlx::migrate!("migrations/sqlite");
static POSTGRES_MIGRATIONS: Migrator = sqlx::migrate!("migrations/postgres");

/// How often a long migration, backup or restore logs that it is still running.
pub(crate) const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The migration after which all readings are moved into another table.
const NARROW_READINGS_VERSION: i64 = 33;
/// The disk space that this move needs: a fixed amount for logs, and an amount per reading beyond the space that is
/// freed by dropping the indexes first.
const MOVE_BYTES: u64 = 64 << 20;
const MOVE_BYTES_PER_READING: u64 = 50;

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
    let query = sqlx::query_scalar(match kind {
        DatabaseKind::Sqlite => "SELECT count(*) FROM sqlite_schema WHERE name = '_sqlx_migrations'",
        DatabaseKind::Postgres => "SELECT count(to_regclass('_sqlx_migrations'))",
    });
    let tables: i64 = query.fetch_one(&mut *connection).await?;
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

/// The free bytes on the database's disk, or why they are unknown.
type FreeBytes = Result<u64, String>;

async fn free_bytes(kind: DatabaseKind, connection: &mut AnyConnection) -> Result<FreeBytes, sqlx::Error> {
    if kind == DatabaseKind::Postgres {
        let remote = sqlx::query("SELECT 1 WHERE inet_server_addr() IS DISTINCT FROM inet_client_addr()");
        if remote.fetch_optional(&mut *connection).await?.is_some() {
            return Ok(Err("PostgreSQL runs on another machine".to_owned()));
        }
    }

    let query = sqlx::query_scalar(match kind {
        DatabaseKind::Sqlite => "SELECT file FROM pragma_database_list WHERE name = 'main'",
        DatabaseKind::Postgres => "SELECT setting FROM pg_settings WHERE name = 'data_directory'",
    });
    let path: Option<String> = query.fetch_optional(connection).await?;
    let Some(path) = path else {
        return Ok(Err(
            "the URL's user cannot see `data_directory` without the role `pg_read_all_settings`".to_owned()
        ));
    };

    Ok(match nix::sys::statvfs::statvfs(path.as_str()) {
        Ok(disk) => Ok(disk.blocks_available().saturating_mul(disk.fragment_size())),
        Err(error) => Err(format!("{path} cannot be read ({error})")),
    })
}

/// Refuses to begin the move of the readings on a disk that cannot hold it. Warns if that is unknown.
async fn require_space(connection: &mut AnyConnection, free_bytes: FreeBytes) -> Result<(), AdminStoreError> {
    let readings: i64 = sqlx::query_scalar("SELECT count(*) FROM readings").fetch_one(connection).await?;
    let needed_mb = (MOVE_BYTES + uint(readings) * MOVE_BYTES_PER_READING) >> 20;

    match free_bytes.map(|bytes| bytes >> 20) {
        Ok(free_mb) if readings > 0 && free_mb < needed_mb => {
            Err(AdminStoreError::Space { needed_mb, free_mb })
        }
        Ok(_) => Ok(()),
        Err(why) => {
            tracing::warn!(
                readings,
                needed_mb,
                "the upgrade needs {needed_mb} MB on the database's disk. The free space was not checked, because {why}. \
                 Check it now: if the disk fills, free some space and start again"
            );
            Ok(())
        }
    }
}

/// Brings a database to this release. Logs each step, unless the database is new.
pub(super) async fn migrate(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
) -> Result<(), AdminStoreError> {
    let latest = latest_version();
    let Some(current) = schema_version(kind, connection).await?.filter(|current| *current < latest) else {
        return migrate_to(kind, connection, latest).await;
    };

    if current < NARROW_READINGS_VERSION {
        let free_bytes = free_bytes(kind, connection).await?;
        require_space(connection, free_bytes).await?;
    }

    let started = Instant::now();
    let pending: Vec<_> = migrator(kind).iter().filter(|migration| migration.version > current).collect();
    for migration in pending {
        let step = migration.version;
        tracing::info!(step, of = latest, subject = %migration.description, "migrating the database");

        let mut running = std::pin::pin!(migrate_to(kind, connection, step));
        loop {
            match tokio::time::timeout(PROGRESS_INTERVAL, &mut running).await {
                Ok(result) => break result?,
                Err(_) => tracing::info!(step, seconds = started.elapsed().as_secs(), "still migrating"),
            }
        }
    }

    tracing::info!(seconds = started.elapsed().as_secs(), "migrated the database");
    Ok(())
}

#[cfg(test)]
mod tests {
    use sqlx::Executor as _;

    use super::*;

    #[tokio::test]
    async fn readings_table_migration_is_refused_without_enough_disk_space() {
        let mut connection = crate::database::connect_in_memory().await.unwrap();
        let fill = "CREATE TABLE readings AS WITH RECURSIVE n (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM n WHERE n < 50000) SELECT n FROM n";
        connection.execute(fill).await.unwrap();

        let refusal = require_space(&mut connection, Ok(65 << 20)).await.unwrap_err().to_string();

        assert!(refusal.contains("needs 66 MB") && refusal.contains("has 65 MB"), "{refusal}");
        require_space(&mut connection, Ok(66 << 20)).await.unwrap();
    }
}
