//! Writes a backup from one read transaction, which changes nothing in the database and blocks no writer.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::Path;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use futures::TryStreamExt as _;
use prost::Message as _;
use quire_proto::id::Millis;
use sqlx::any::AnyRow;
use sqlx::{AnyConnection, AssertSqlSafe, Executor as _, Row as _};

use crate::authority::AdminCa;
use crate::backup::file::{
    BackupCell, BackupFileWriter, BackupManifest, BackupPassphrase, BackupRows, BackupValue,
};
use crate::backup::schema::{self, BackupColumnType, BackupTable};
use crate::clock;
use crate::data_dir::{CA_FILE, SETTINGS_FILE, SQLITE_FILE};
use crate::database::migrations::{self, PROGRESS_INTERVAL};
use crate::database::{self, AdminStoreError, DatabaseKind, DatabaseUrl, SchemaLock};

/// The files of the data directory that a backup holds, where they exist.
pub(super) const SAVED_FILES: [&str; 4] = [CA_FILE, "server.key", "public-address", SETTINGS_FILE];
/// A frame ends with the row that brings it to this size.
const FRAME_BYTES: usize = 512 << 10;

/// Writes a backup to `path`, replacing any file there, and returns its size.
pub async fn back_up(
    dir: &Path,
    server: Option<&DatabaseUrl>,
    path: &Path,
    passphrase: Option<&BackupPassphrase>,
) -> anyhow::Result<u64> {
    let snapshot = DatabaseSnapshot::begin(dir, server).await?;
    let missing =
        || format!("{} has no Web Admin's database: check --data-dir and --database", dir.display());
    let mut snapshot = snapshot.with_context(missing)?;

    // Commands and other servers must not wait for a backup.
    snapshot.lock.release(&mut snapshot.connection).await?;
    snapshot.save(dir, path, passphrase).await
}

/// An open read transaction, on a connection of its own.
pub(super) struct DatabaseSnapshot {
    kind: DatabaseKind,
    connection: AnyConnection,
    lock: SchemaLock,
    at: Millis,
    pub(super) schema_version: i64,
}

impl DatabaseSnapshot {
    /// `None` if there is no database yet.
    pub(super) async fn begin(
        dir: &Path,
        server: Option<&DatabaseUrl>,
    ) -> Result<Option<Self>, AdminStoreError> {
        let file = dir.join(SQLITE_FILE);
        if server.is_none() && !file.exists() {
            return Ok(None);
        }

        let (kind, mut connection, lock) = database::connect(&file, server).await?;
        let at = clock::now();
        let begin = match kind {
            DatabaseKind::Sqlite => "BEGIN",
            DatabaseKind::Postgres => {
                "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY;
                 SET LOCAL idle_in_transaction_session_timeout = 0"
            }
        };
        connection.execute(begin).await?;

        let version = migrations::schema_version(kind, &mut connection).await?;
        let Some(schema_version) = version else {
            lock.close(connection).await?;
            return Ok(None);
        };
        Ok(Some(DatabaseSnapshot { kind, connection, lock, at, schema_version }))
    }

    pub(super) async fn close(mut self) -> Result<(), sqlx::Error> {
        self.connection.execute("ROLLBACK").await?;
        self.lock.close(self.connection).await
    }

    pub(super) async fn save(
        mut self,
        dir: &Path,
        path: &Path,
        passphrase: Option<&BackupPassphrase>,
    ) -> anyhow::Result<u64> {
        ensure!(
            self.schema_version <= migrations::latest_version(),
            "a newer release made this database: back it up with that release"
        );

        let files = read_files(dir)?;
        let tables = schema::tables_at(self.schema_version).await?;
        if self.kind == DatabaseKind::Postgres {
            self.lock_tables(&tables).await?;
            self.check_authority(dir).await?;
        }

        let manifest = BackupManifest {
            at_ms: self.at.0,
            release: env!("CARGO_PKG_VERSION").to_owned(),
            schema_version: self.schema_version,
            files,
            last_keys: self.last_keys(&tables).await?,
        };

        let writing = async {
            let mut writer = BackupFileWriter::create_beside(path, passphrase).await?;
            writer.write(&manifest).await?;
            for table in &tables {
                self.copy_table(table, &mut writer).await.with_context(|| format!("table {}", table.name))?;
            }
            self.close().await?;
            writer.finish(path).await
        };
        writing.await.with_context(|| format!("write {}", path.display()))
    }

    /// Blocks a migration by another server, because a table that it rewrites would look empty to this transaction.
    async fn lock_tables(&mut self, tables: &[BackupTable]) -> Result<(), sqlx::Error> {
        let names: Vec<String> = tables.iter().map(|table| format!("\"{}\"", table.name)).collect();
        let lock = format!("LOCK TABLE {} IN ACCESS SHARE MODE", names.join(", "));
        self.connection.execute(AssertSqlSafe(lock)).await.map(drop)
    }

    /// Refuses the keys of another Web Admin, with which no site could connect after a restore.
    async fn check_authority(&mut self, dir: &Path) -> anyhow::Result<()> {
        let own = AdminCa::open(dir, self.at)?.pin();
        let other = sqlx::query_scalar("SELECT pin FROM authority WHERE pin <> $1").bind(own);
        match other.fetch_optional(&mut self.connection).await? {
            Some(pin) => Err(AdminStoreError::Authority(pin).into()),
            None => Ok(()),
        }
    }

    async fn last_keys(&mut self, tables: &[BackupTable]) -> Result<BTreeMap<String, i64>, sqlx::Error> {
        if self.kind == DatabaseKind::Sqlite {
            let keys = sqlx::query_as::<_, (String, i64)>("SELECT name, seq FROM sqlite_sequence");
            return Ok(keys.fetch_all(&mut self.connection).await?.into_iter().collect());
        }

        let mut keys = BTreeMap::new();
        for table in tables {
            if let Some((_, sequence)) = schema::identity_of(&mut self.connection, &table.name).await? {
                let last =
                    AssertSqlSafe(format!("SELECT last_value - CAST(NOT is_called AS INT) FROM {sequence}"));
                let last: Option<i64> = sqlx::query_scalar(last).fetch_optional(&mut self.connection).await?;
                keys.extend(last.map(|last| (table.name.clone(), last)));
            }
        }
        Ok(keys)
    }

    async fn copy_table(&mut self, table: &BackupTable, writer: &mut BackupFileWriter) -> anyhow::Result<()> {
        let select = AssertSqlSafe(format!("SELECT {} FROM \"{}\"", table.columns, table.name));
        let mut stream = sqlx::query(select).fetch(&mut self.connection);
        let mut frame = BackupRows { table: table.name.clone(), cells: Vec::new() };
        let mut bytes = 0;
        let mut rows = 0_u64;
        let mut logged_at = Instant::now();

        while let Some(row) = stream.try_next().await? {
            for (index, column) in table.types.iter().enumerate() {
                let cell = read_cell(&row, index, *column)?;
                bytes += cell.encoded_len();
                frame.cells.push(cell);
            }
            rows += 1;

            if bytes >= FRAME_BYTES {
                writer.write(&frame).await?;
                frame.cells.clear();
                bytes = 0;
                if logged_at.elapsed() >= PROGRESS_INTERVAL {
                    tracing::info!(table = table.name, rows, "still backing up");
                    logged_at = Instant::now();
                }
            }
        }

        if frame.cells.is_empty() { Ok(()) } else { writer.write(&frame).await }
    }
}

fn read_cell(row: &AnyRow, index: usize, column: BackupColumnType) -> Result<BackupCell, sqlx::Error> {
    let value = match column {
        BackupColumnType::Integer => row.try_get::<Option<i64>, _>(index)?.map(BackupValue::Integer),
        BackupColumnType::Text => row.try_get::<Option<String>, _>(index)?.map(BackupValue::Text),
        BackupColumnType::Blob => row.try_get::<Option<Vec<u8>>, _>(index)?.map(BackupValue::Blob),
    };
    Ok(BackupCell { value })
}

fn read_files(dir: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let mut files = BTreeMap::new();
    for name in SAVED_FILES {
        let path = dir.join(name);
        match std::fs::read_to_string(&path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            text => {
                files.insert(name.to_owned(), text.with_context(|| format!("read {}", path.display()))?);
            }
        }
    }

    ensure!(files.contains_key(CA_FILE), "{} has no {CA_FILE}: give the server's --data-dir", dir.display());
    Ok(files)
}
