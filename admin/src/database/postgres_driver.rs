//! sqlx's PostgreSQL driver, connected through `hosts` and `tls`.
//!
//! `sqlx::Any` builds its options from a URL, and supports only one host and few of libpq's parameters. So this module
//! registers its own driver for `postgres://`: [`PgOptions`] keeps the URL, and [`PgSession`] forwards everything to
//! `PgConnection`. Whatever waits for the server is guarded by `host_watch`: sqlx has no timeout for a statement, nor
//! for the test of a connection that returns to its pool.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use sqlx::any::{AnyArguments, AnyConnectOptions, AnyQueryResult, AnyRow, AnyStatement, AnyTypeInfo};
use sqlx::error::BoxDynError;
use sqlx::migrate::{AppliedMigration, Migrate, MigrateError, Migration};
use sqlx::{
    Any, Arguments, Column, ColumnIndex, ConnectOptions, Connection, Database, Describe, Either, Encode,
    Error, PgConnection, Postgres, Result, Row, SqlStr, Sqlite, Statement, Transaction, Type, Value,
    ValueRef,
};
use sqlx_core::Url;
use sqlx_core::any::AnyConnectionBackend;
use sqlx_core::any::driver::AnyDriver;
use sqlx_core::transaction::TransactionManager;
use tracing::log::LevelFilter;

use crate::database::host_watch::PostgresHostWatch;
use crate::database::hosts::{connect_postgres, open_connection};

/// Registers this driver and SQLite's. Later calls do nothing.
pub(super) fn install() {
    static DRIVERS: [AnyDriver; 2] =
        [AnyDriver::without_migrate::<PgDriver>(), AnyDriver::without_migrate::<Sqlite>()];
    drop(sqlx::any::install_drivers(&DRIVERS));
}

/// Implements the listed methods by the same methods of `$trait` on the wrapped value.
macro_rules! forward {
    ($trait:ident: $(fn $name:ident(&mut self $(, $arg:ident: $type:ty)*) -> $out:ty;)*) => {
        $(fn $name(&mut self $(, $arg: $type)*) -> $out { $trait::$name(&mut self.connection $(, $arg)*) })*
    };
}

/// Like `forward`, for methods that wait for the server.
macro_rules! forward_guarded {
    ($trait:ident: $(fn $name:ident$(<$life:lifetime>)?(&mut self $(, $arg:ident: $type:ty)*) -> $out:ty;)*) => {
        $(fn $name$(<$life>)?(&$($life)? mut self $(, $arg: $type)*) -> $out {
            self.watch.guard($trait::$name(&mut self.connection $(, $arg)*))
        })*
    };
}

/// Implements the listed methods for an uninhabited type.
macro_rules! uninhabited {
    ($(fn $name:ident(&self) -> $out:ty;)*) => { $(fn $name(&self) -> $out { match *self {} })* };
}

#[derive(Clone, Debug)]
struct PgOptions(Url);

impl TryFrom<&AnyConnectOptions> for PgOptions {
    type Error = Error;

    fn try_from(options: &AnyConnectOptions) -> Result<Self> {
        Self::from_url(&options.database_url)
    }
}

impl FromStr for PgOptions {
    type Err = Error;

    fn from_str(url: &str) -> Result<Self> {
        Self::from_url(&Url::parse(url).map_err(|error| Error::Configuration(error.into()))?)
    }
}

impl ConnectOptions for PgOptions {
    type Connection = PgSession;

    fn from_url(url: &Url) -> Result<Self> {
        Ok(PgOptions(url.clone()))
    }

    async fn connect(&self) -> Result<PgSession> {
        let (connection, watch) = connect_postgres(&self.0, open_connection).await?;
        Ok(PgSession { connection, watch })
    }

    // Nothing changes the driver's default levels.
    fn log_statements(self, _: LevelFilter) -> Self {
        self
    }

    fn log_slow_statements(self, _: LevelFilter, _: Duration) -> Self {
        self
    }
}

struct PgSession {
    connection: PgConnection,
    watch: Arc<PostgresHostWatch>,
}

/// Leaves out the watch, whose URL can hold a password.
impl fmt::Debug for PgSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PgSession")
    }
}

impl AnyConnectionBackend for PgSession {
    forward! { AnyConnectionBackend:
        fn start_rollback(&mut self) -> ();
        fn shrink_buffers(&mut self) -> ();
    }

    forward_guarded! { AnyConnectionBackend:
        fn ping(&mut self) -> BoxFuture<'_, Result<()>>;
        fn begin(&mut self, statement: Option<SqlStr>) -> BoxFuture<'_, Result<()>>;
        fn commit(&mut self) -> BoxFuture<'_, Result<()>>;
        fn rollback(&mut self) -> BoxFuture<'_, Result<()>>;
        fn flush(&mut self) -> BoxFuture<'_, Result<()>>;
        fn describe(&mut self, sql: SqlStr) -> BoxFuture<'_, Result<Describe<Any>>>;
        fn fetch_optional(&mut self, sql: SqlStr, persistent: bool, arguments: Option<AnyArguments>)
            -> BoxFuture<'_, Result<Option<AnyRow>>>;
    }

    fn fetch_many(
        &mut self,
        sql: SqlStr,
        persistent: bool,
        arguments: Option<AnyArguments>,
    ) -> BoxStream<'_, Result<Either<AnyQueryResult, AnyRow>>> {
        self.watch.guard_rows(AnyConnectionBackend::fetch_many(
            &mut self.connection,
            sql,
            persistent,
            arguments,
        ))
    }

    fn as_migrate(&mut self) -> Result<&mut (dyn Migrate + Send + 'static)> {
        Ok(self)
    }

    fn name(&self) -> &str {
        Postgres::NAME
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(Connection::close(*self))
    }

    fn close_hard(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(Connection::close_hard(*self))
    }

    fn get_transaction_depth(&self) -> usize {
        self.connection.get_transaction_depth()
    }

    fn should_flush(&self) -> bool {
        Connection::should_flush(&self.connection)
    }

    fn prepare_with<'c, 'q: 'c>(
        &'c mut self,
        sql: SqlStr,
        parameters: &[AnyTypeInfo],
    ) -> BoxFuture<'c, Result<AnyStatement>> {
        self.watch.guard(AnyConnectionBackend::prepare_with(&mut self.connection, sql, parameters))
    }
}

type MigrateFuture<'e, T> = BoxFuture<'e, Result<T, MigrateError>>;

impl Migrate for PgSession {
    forward_guarded! { Migrate:
        fn lock(&mut self) -> MigrateFuture<'_, ()>;
        fn unlock(&mut self) -> MigrateFuture<'_, ()>;
        fn create_schema_if_not_exists<'e>(&mut self, schema: &'e str) -> MigrateFuture<'e, ()>;
        fn ensure_migrations_table<'e>(&mut self, table: &'e str) -> MigrateFuture<'e, ()>;
        fn dirty_version<'e>(&mut self, table: &'e str) -> MigrateFuture<'e, Option<i64>>;
        fn list_applied_migrations<'e>(&mut self, table: &'e str) -> MigrateFuture<'e, Vec<AppliedMigration>>;
        fn apply<'e>(&mut self, table: &'e str, migration: &'e Migration) -> MigrateFuture<'e, Duration>;
        fn revert<'e>(&mut self, table: &'e str, migration: &'e Migration) -> MigrateFuture<'e, Duration>;
    }
}

// `AnyDriver` requires a whole `Database`, but uses only its options and `AnyConnectionBackend`. The rest of
// this file satisfies those bounds.

#[derive(Debug, Default)]
struct PgDriver;

#[derive(Clone, Debug)]
enum Never {}

impl Database for PgDriver {
    type Connection = PgSession;
    type TransactionManager = PgDriver;
    type Arguments = PgDriver;
    type ArgumentBuffer = ();
    type QueryResult = ();
    type TypeInfo = AnyTypeInfo;
    type Row = Never;
    type Column = Never;
    type Value = Never;
    type ValueRef<'r> = Never;
    type Statement = Never;

    const NAME: &'static str = Postgres::NAME;
    const URL_SCHEMES: &'static [&'static str] = Postgres::URL_SCHEMES;
}

impl Connection for PgSession {
    type Database = PgDriver;
    type Options = PgOptions;

    forward! { Connection:
        fn ping(&mut self) -> impl Future<Output = Result<()>> + Send + '_;
        fn flush(&mut self) -> impl Future<Output = Result<()>> + Send + '_;
        fn shrink_buffers(&mut self) -> ();
    }

    async fn close(self) -> Result<()> {
        self.watch.guard(Box::pin(Connection::close(self.connection))).await
    }

    async fn close_hard(self) -> Result<()> {
        self.watch.guard(Box::pin(Connection::close_hard(self.connection))).await
    }

    fn begin(&mut self) -> impl Future<Output = Result<Transaction<'_, PgDriver>>> + Send + '_ {
        Transaction::begin(self, None)
    }

    fn should_flush(&self) -> bool {
        Connection::should_flush(&self.connection)
    }
}

impl TransactionManager for PgDriver {
    type Database = PgDriver;

    async fn begin(session: &mut PgSession, statement: Option<SqlStr>) -> Result<()> {
        AnyConnectionBackend::begin(session, statement).await
    }

    async fn commit(session: &mut PgSession) -> Result<()> {
        session.commit().await
    }

    async fn rollback(session: &mut PgSession) -> Result<()> {
        session.rollback().await
    }

    fn start_rollback(session: &mut PgSession) {
        session.start_rollback();
    }

    fn get_transaction_depth(session: &PgSession) -> usize {
        session.get_transaction_depth()
    }
}

impl Arguments for PgDriver {
    type Database = PgDriver;

    fn reserve(&mut self, _: usize, _: usize) {}

    fn add<'t, T: Encode<'t, PgDriver> + Type<PgDriver>>(&mut self, _: T) -> Result<(), BoxDynError> {
        Err("this driver takes arguments only through sqlx::Any".into())
    }

    fn len(&self) -> usize {
        0
    }
}

impl Row for Never {
    type Database = PgDriver;

    uninhabited! { fn columns(&self) -> &[Never]; }

    fn try_get_raw<I: ColumnIndex<Self>>(&self, _: I) -> Result<Never> {
        match *self {}
    }
}

impl Column for Never {
    type Database = PgDriver;

    uninhabited! { fn ordinal(&self) -> usize; fn name(&self) -> &str; fn type_info(&self) -> &AnyTypeInfo; }
}

impl Value for Never {
    type Database = PgDriver;

    uninhabited! { fn as_ref(&self) -> Never; fn type_info(&self) -> Cow<'_, AnyTypeInfo>; fn is_null(&self) -> bool; }
}

impl ValueRef<'_> for Never {
    type Database = PgDriver;

    uninhabited! { fn to_owned(&self) -> Never; fn type_info(&self) -> Cow<'_, AnyTypeInfo>; fn is_null(&self) -> bool; }
}

impl Statement for Never {
    type Database = PgDriver;

    uninhabited! {
        fn sql(&self) -> &SqlStr;
        fn parameters(&self) -> Option<Either<&[AnyTypeInfo], usize>>;
        fn columns(&self) -> &[Never];
    }

    fn into_sql(self) -> SqlStr {
        match self {}
    }

    sqlx_core::impl_statement_query!(PgDriver);
}
