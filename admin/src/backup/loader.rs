//! Loading the rows of a backup into an empty database, within the caller's transaction.
//!
//! Triggers are disabled during the load, because the backup already has the rows that they wrote. Foreign keys are
//! checked at the end, so the order of the tables does not matter. On PostgreSQL, both only require owning the tables.

use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use sqlx::{AnyConnection, AssertSqlSafe, Executor as _};

use crate::backup::file::{BackupCell, BackupFileReader, BackupManifest, BackupValue};
use crate::backup::schema::{self, BackupColumnType, BackupTable};
use crate::database::migrations::{self, PROGRESS_INTERVAL};
use crate::database::{DatabaseKind, value_rows};

/// Rows per `INSERT`. SQLite's time for numbered parameters grows with the square of their count.
const ROWS_PER_INSERT: usize = 32;

/// For the table `$1`, selects pairs of statements: one suspends a trigger or a foreign key, and the other restores
/// it.
const SQLITE_SUSPENSIONS: &str = "SELECT 'DROP TRIGGER \"' || name || '\"', sql FROM sqlite_schema
    WHERE type = 'trigger' AND tbl_name = $1 ORDER BY rowid";
const POSTGRES_SUSPENSIONS: &str = "SELECT format('ALTER TABLE %I DROP CONSTRAINT %I', $1, conname),
        format('ALTER TABLE %I ADD CONSTRAINT %I %s', $1, conname, pg_get_constraintdef(oid))
    FROM pg_constraint WHERE contype = 'f' AND conrelid = to_regclass($1)
    UNION ALL
    SELECT format('ALTER TABLE %I DISABLE TRIGGER USER', $1), format('ALTER TABLE %I ENABLE TRIGGER USER', $1)";

/// Creates the tables of the backup's schema version, and fills them. On SQLite, `foreign_keys` must be off.
pub(super) async fn load(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
    manifest: &BackupManifest,
    reader: &mut BackupFileReader,
) -> anyhow::Result<()> {
    let tables = schema::tables_at(manifest.schema_version).await?;
    migrations::migrate_to(kind, connection, manifest.schema_version).await?;
    let resume_statements = suspend_triggers_and_foreign_keys(kind, connection, &tables).await?;
    for table in &tables {
        // Migrations add rows, such as the default customer.
        connection.execute(AssertSqlSafe(format!("DELETE FROM \"{}\"", table.name))).await?;
    }

    insert_frames(kind, connection, &tables, reader).await?;

    for table in &tables {
        let last_key = manifest.last_keys.get(&table.name).copied();
        match kind {
            DatabaseKind::Sqlite => finish_sqlite_table(connection, &table.name, last_key).await?,
            DatabaseKind::Postgres => finish_postgres_table(connection, &table.name, last_key).await?,
        }
    }
    for statement in resume_statements {
        connection.execute(AssertSqlSafe(statement)).await?;
    }
    Ok(())
}

/// Inserts all remaining rows of the backup, and logs the progress.
async fn insert_frames(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
    tables: &[BackupTable],
    reader: &mut BackupFileReader,
) -> anyhow::Result<()> {
    let mut rows = 0;
    let mut logged_at = Instant::now();
    while let Some(frame) = reader.next_rows().await? {
        let table = tables.iter().find(|table| table.name == frame.table);
        let table = table.with_context(|| format!("it has the unknown table {:?}", frame.table))?;
        for cells in frame.cells.chunks(ROWS_PER_INSERT * table.types.len()) {
            rows += insert(kind, connection, table, cells)
                .await
                .with_context(|| format!("table {}", table.name))?;
        }

        if logged_at.elapsed() >= PROGRESS_INTERVAL {
            tracing::info!(table = table.name, rows, "still restoring");
            logged_at = Instant::now();
        }
    }
    Ok(())
}

/// Suspends triggers and foreign keys, and returns the statements that restore them.
async fn suspend_triggers_and_foreign_keys(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
    tables: &[BackupTable],
) -> Result<Vec<String>, sqlx::Error> {
    let sql = if kind == DatabaseKind::Sqlite { SQLITE_SUSPENSIONS } else { POSTGRES_SUSPENSIONS };
    let mut resume_statements = Vec::new();
    for table in tables {
        let pairs: Vec<(String, String)> =
            sqlx::query_as(sql).bind(&table.name).fetch_all(&mut *connection).await?;
        for (suspend, resume) in pairs {
            connection.execute(AssertSqlSafe(suspend)).await?;
            resume_statements.push(resume);
        }
    }
    Ok(resume_statements)
}

/// Inserts rows, and returns their number.
async fn insert(
    kind: DatabaseKind,
    connection: &mut AnyConnection,
    table: &BackupTable,
    cells: &[BackupCell],
) -> anyhow::Result<u64> {
    let BackupTable { name, columns, types } = table;
    ensure!(
        cells.len().is_multiple_of(types.len()),
        "a row has the wrong number of columns, so the backup is damaged: use another one"
    );

    let overriding = if kind == DatabaseKind::Postgres { "OVERRIDING SYSTEM VALUE" } else { "" };
    let values = value_rows(cells.len() / types.len(), 0, types.len());
    let mut insert = sqlx::query(AssertSqlSafe(format!(
        "INSERT INTO \"{name}\" ({columns}) {overriding} VALUES {values}"
    )));
    for (cell, column) in cells.iter().zip(types.iter().cycle()) {
        insert = match (column, &cell.value) {
            (BackupColumnType::Integer, Some(BackupValue::Integer(number))) => insert.bind(*number),
            (BackupColumnType::Text, Some(BackupValue::Text(text))) => insert.bind(text),
            (BackupColumnType::Blob, Some(BackupValue::Blob(bytes))) => insert.bind(bytes),
            (BackupColumnType::Integer, None) => insert.bind(None::<i64>),
            (BackupColumnType::Text, None) => insert.bind(None::<String>),
            (BackupColumnType::Blob, None) => insert.bind(None::<Vec<u8>>),
            _ => bail!("a value has the wrong type, so the backup is damaged: use another one"),
        };
    }

    Ok(insert.execute(connection).await?.rows_affected())
}

/// Sets the table's next key, and checks its foreign keys.
async fn finish_sqlite_table(
    connection: &mut AnyConnection,
    table: &str,
    last_key: Option<i64>,
) -> anyhow::Result<()> {
    if let Some(last_key) = last_key {
        sqlx::query("DELETE FROM sqlite_sequence WHERE name = $1")
            .bind(table)
            .execute(&mut *connection)
            .await?;
        let set = sqlx::query("INSERT INTO sqlite_sequence (name, seq) VALUES ($1, $2)");
        set.bind(table).bind(last_key).execute(&mut *connection).await?;
    }

    let orphans = sqlx::query_scalar("SELECT count(*) FROM pragma_foreign_key_check($1)").bind(table);
    let orphans: i64 = orphans.fetch_one(connection).await?;
    // The `sqlite3` shell checks no foreign keys, so the original database may have had orphans. They must not make
    // its backups useless, so they only cause a warning.
    if orphans > 0 {
        tracing::warn!(
            table,
            rows = orphans,
            "the backup has rows with broken foreign keys: restored anyway. They refer to rows that were \
             already missing in the original database"
        );
    }
    Ok(())
}

/// Sets the table's next key, and updates the query planner's statistics.
async fn finish_postgres_table(
    connection: &mut AnyConnection,
    table: &str,
    last_key: Option<i64>,
) -> anyhow::Result<()> {
    if let Some((column, sequence)) = schema::identity_of(connection, table).await? {
        let set = format!(
            "SELECT setval(to_regclass($1), greatest(max({column}), $2, 0) + 1, false) FROM \"{table}\""
        );
        sqlx::query(AssertSqlSafe(set)).bind(sequence).bind(last_key).execute(&mut *connection).await?;
    }

    connection.execute(AssertSqlSafe(format!("ANALYZE \"{table}\""))).await?;
    Ok(())
}
