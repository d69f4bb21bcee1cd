//! sqlx's PostgreSQL driver, connected through `hosts` and `tls`.
//!
//! `sqlx::Any` builds its options from a URL, and supports only one host and few of libpq's parameters. So this module
//! registers its own driver for `postgres://`: [`PgOptions`] keeps the URL, and [`PgSession`] forwards everything to
//! `PgConnection`.

use std::borrow::Cow;
use std::str::FromStr;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use sqlx::any::{AnyArguments, AnyConnectOptions, AnyQueryResult, AnyRow, AnyStatement, AnyTypeInfo};
use sqlx::error::BoxDynError;
use sqlx::postgres::PgConnectOptions;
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

use crate::database::{PostgresRole, connect_postgres};

/// Registers this driver and SQLite's. Later calls do nothing.
pub(super) fn install() {
    static DRIVERS: [AnyDriver; 2] =
        [AnyDriver::without_migrate::<PgDriver>(), AnyDriver::without_migrate::<Sqlite>()];
    drop(sqlx::any::install_drivers(&DRIVERS));
}

/// Implements the listed methods by the same methods of `$trait` on the wrapped value.
macro_rules! forward {
    ($trait:ident: $(fn $name:ident(&mut self $(, $arg:ident: $type:ty)*) -> $out:ty;)*) => {
        $(fn $name(&mut self $(, $arg: $type)*) -> $out { $trait::$name(&mut self.0 $(, $arg)*) })*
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
        connect_postgres(&self.0, open_session).await
    }

    // Nothing changes the driver's default levels.
    fn log_statements(self, _: LevelFilter) -> Self {
        self
    }

    fn log_slow_statements(self, _: LevelFilter, _: Duration) -> Self {
        self
    }
}

#[derive(Debug)]
struct PgSession(PgConnection);

fn open_session(options: PgConnectOptions) -> BoxFuture<'static, Result<(PgSession, PostgresRole)>> {
    Box::pin(async move {
        let mut connection = options.connect().await?;
        let role = PostgresRole::of(&mut connection).await?;
        Ok((PgSession(connection), role))
    })
}

impl AnyConnectionBackend for PgSession {
    forward! { AnyConnectionBackend:
        fn ping(&mut self) -> BoxFuture<'_, Result<()>>;
        fn begin(&mut self, statement: Option<SqlStr>) -> BoxFuture<'_, Result<()>>;
        fn commit(&mut self) -> BoxFuture<'_, Result<()>>;
        fn rollback(&mut self) -> BoxFuture<'_, Result<()>>;
        fn start_rollback(&mut self) -> ();
        fn shrink_buffers(&mut self) -> ();
        fn flush(&mut self) -> BoxFuture<'_, Result<()>>;
        fn as_migrate(&mut self) -> Result<&mut (dyn sqlx::migrate::Migrate + Send + 'static)>;
        fn describe(&mut self, sql: SqlStr) -> BoxFuture<'_, Result<Describe<Any>>>;
        fn fetch_many(&mut self, sql: SqlStr, persistent: bool, arguments: Option<AnyArguments>)
            -> BoxStream<'_, Result<Either<AnyQueryResult, AnyRow>>>;
        fn fetch_optional(&mut self, sql: SqlStr, persistent: bool, arguments: Option<AnyArguments>)
            -> BoxFuture<'_, Result<Option<AnyRow>>>;
    }

    fn name(&self) -> &str {
        Postgres::NAME
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(Connection::close(self.0))
    }

    fn close_hard(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        Box::pin(Connection::close_hard(self.0))
    }

    fn get_transaction_depth(&self) -> usize {
        self.0.get_transaction_depth()
    }

    fn should_flush(&self) -> bool {
        Connection::should_flush(&self.0)
    }

    fn prepare_with<'c, 'q: 'c>(
        &'c mut self,
        sql: SqlStr,
        parameters: &[AnyTypeInfo],
    ) -> BoxFuture<'c, Result<AnyStatement>> {
        AnyConnectionBackend::prepare_with(&mut self.0, sql, parameters)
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
        Connection::close(self.0).await
    }

    async fn close_hard(self) -> Result<()> {
        Connection::close_hard(self.0).await
    }

    fn begin(&mut self) -> impl Future<Output = Result<Transaction<'_, PgDriver>>> + Send + '_ {
        Transaction::begin(self, None)
    }

    fn should_flush(&self) -> bool {
        Connection::should_flush(&self.0)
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
