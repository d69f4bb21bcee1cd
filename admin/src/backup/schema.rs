//! The tables and columns that a backup holds.
//!
//! They are read from an empty SQLite database in memory, so a new migration needs no change here, and tables that an operator
//! added to the real database are left alone. What only PostgreSQL has (`authority`, `links.server`) is rebuilt at the
//! next start.

use anyhow::bail;
use sqlx::{AnyConnection, Connection as _};

use crate::database::{self, DatabaseKind, migrations};

#[derive(Clone, Copy)]
pub(super) enum BackupColumnType {
    Integer,
    Text,
    Blob,
}

pub(super) struct BackupTable {
    pub(super) name: String,
    /// Quoted, and separated by commas.
    pub(super) columns: String,
    pub(super) types: Vec<BackupColumnType>,
}

/// The tables of a schema version.
pub(super) async fn tables_at(version: i64) -> anyhow::Result<Vec<BackupTable>> {
    let mut scratch_db = database::connect_in_memory().await?;
    migrations::migrate_to(DatabaseKind::Sqlite, &mut scratch_db, version).await?;
    let columns = sqlx::query_as(
        "SELECT t.name, c.name, c.type FROM sqlite_schema t, pragma_table_info(t.name) c
         WHERE t.type = 'table' AND t.name NOT LIKE 'sqlite%' AND t.name <> '_sqlx_migrations' ORDER BY t.name, c.cid",
    );
    let columns: Vec<(String, String, String)> = columns.fetch_all(&mut scratch_db).await?;
    scratch_db.close().await?;

    let mut tables = Vec::new();
    for table_columns in columns.chunk_by(|one, other| one.0 == other.0) {
        let mut names = Vec::new();
        let mut types = Vec::new();
        for (table, column, declared) in table_columns {
            names.push(format!("\"{column}\""));
            types.push(match declared.as_str() {
                "INTEGER" | "BIGINT" => BackupColumnType::Integer,
                "TEXT" => BackupColumnType::Text,
                "BLOB" => BackupColumnType::Blob,
                other => bail!(
                    "a backup cannot hold {table}.{column}, which has the type `{other}`: move tables and \
                     columns that are not Quire's to another database"
                ),
            });
        }
        tables.push(BackupTable { name: table_columns[0].0.clone(), columns: names.join(", "), types });
    }
    Ok(tables)
}

/// The generated column of a PostgreSQL table and its sequence, both quoted.
pub(super) async fn identity_of(
    connection: &mut AnyConnection,
    table: &str,
) -> Result<Option<(String, String)>, sqlx::Error> {
    let identity = sqlx::query_as(
        "SELECT quote_ident(attname), pg_get_serial_sequence($1, attname) FROM pg_attribute
         WHERE attrelid = to_regclass($1) AND attidentity <> '' AND NOT attisdropped",
    );
    identity.bind(table).fetch_optional(connection).await
}
