//! Transactions, locks and maintenance, where SQLite and PostgreSQL differ.

use sqlx::any::{AnyArguments, AnyQueryResult};
use sqlx::query::Query;
use sqlx::{Any, AnyConnection, ConnectOptions as _, Executor as _, Transaction};

use crate::database::{AdminStoreError, DatabaseKind, SQLITE_SESSION, SQLITE_WRITER};
use crate::store::AdminStore;

/// The largest database that is vacuumed. `secure_delete` leaves copies of rows that moved between pages, and only
/// `VACUUM` removes them. It stops all writers, for a few seconds at this size.
const MAX_VACUUM_BYTES: i64 = 256 << 20;

/// Empties SQLite's WAL, and returns whether that worked. Writers are blocked meanwhile, so it waits only briefly for
/// a reader.
async fn truncate_wal(connection: &mut AnyConnection) -> Result<bool, sqlx::Error> {
    connection.execute("PRAGMA busy_timeout = 200").await?;
    let checkpoint = sqlx::query_scalar("PRAGMA wal_checkpoint(TRUNCATE)");
    let busy: Result<i64, _> = checkpoint.fetch_one(&mut *connection).await;

    connection.execute(SQLITE_SESSION).await?;
    Ok(busy? == 0)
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

    /// Runs one write statement in a transaction of its own. A pooled connection may still be in a transaction that an
    /// earlier caller abandoned, and a statement without its own commit would be lost there.
    pub(crate) async fn execute(
        &self,
        query: Query<'_, Any, AnyArguments>,
    ) -> Result<AnyQueryResult, sqlx::Error> {
        let mut tx = self.begin().await?;
        let result = query.execute(&mut *tx).await?;
        tx.commit().await?;
        Ok(result)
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

    /// The key of the latest audit entry of any customer.
    pub async fn last_audit_key(&self) -> Result<Option<i64>, sqlx::Error> {
        sqlx::query_scalar("SELECT max(key) FROM audit").fetch_one(&self.streams).await
    }

    /// A string that changes with every commit of any process. It uses a dedicated connection, which the caller keeps
    /// in `kept_connection`, because SQLite's answer differs between connections.
    pub async fn change_marker(
        &self,
        kept_connection: &mut Option<AnyConnection>,
    ) -> Result<String, AdminStoreError> {
        let mut connection = match kept_connection.take() {
            Some(connection) => connection,
            None => self.read.connect_options().connect().await?,
        };

        let version = sqlx::query_scalar(self.kind.change_marker_sql()).fetch_one(&mut connection).await?;
        *kept_connection = Some(connection);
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
            && let Err(error) = connection.execute("PRAGMA temp_store = FILE; VACUUM").await
        {
            tracing::warn!(
                %error,
                "cannot rewrite the database file: unused parts of it may hold masked values. To erase \
                 them, check the free disk space, stop the Web Admin and run SQLite's `VACUUM` on admin.db"
            );
        }

        connection.execute(SQLITE_WRITER).await?;
        truncate_wal(&mut connection).await
    }

    /// Whether `live_links` holds only the streams of servers that are running.
    pub fn tracks_live_servers(&self) -> bool {
        self.kind == DatabaseKind::Postgres
    }

    /// Checks that all servers that share a database use the same authority, by which sites recognize their Web Admin.
    /// Fails with [`AdminStoreError::Authority`] if `pin` is not that of the first server.
    pub async fn check_authority(&self, pin: &str) -> Result<(), AdminStoreError> {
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
