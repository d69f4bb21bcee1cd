//! Signals that a job was created or has ended, from any process to the running servers.
//!
//! With PostgreSQL a signal is a `NOTIFY`. With SQLite it is a datagram to an abstract Unix socket that is
//! named after the data directory. A signal carries only a site's key, and makes the server query the
//! database. It may be lost: the server also polls the database.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use futures::future::BoxFuture;
use sqlx::postgres::{PgConnectOptions, PgListener, PgPool, PgPoolOptions};
use sqlx::{Any, Transaction};
use tokio_util::sync::CancellationToken;

use crate::database::PostgresRole;
use crate::database::{DatabaseKind, connect_postgres};
use crate::model::SiteKey;
use crate::store::AdminStore;

const CHANNEL: &str = "quire_jobs";
/// Pause before the server listens again after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Commits a change to jobs and signals all servers. `waiting` is a site that has jobs to be sent.
pub(crate) async fn commit_and_signal(
    store: &AdminStore,
    mut tx: Transaction<'_, Any>,
    waiting: Option<SiteKey>,
) -> Result<(), sqlx::Error> {
    let payload = waiting.map(|site| site.to_string()).unwrap_or_default();
    if store.kind == DatabaseKind::Postgres {
        let notify = sqlx::query("SELECT 1 FROM pg_notify($1, $2)").bind(CHANNEL).bind(&payload);
        notify.execute(&mut *tx).await?;
    }
    tx.commit().await?;

    store.notify_changed();
    if store.kind == DatabaseKind::Sqlite && waiting.is_some() {
        // Fails when no server runs, or its queue is full.
        let _ = send_datagram(store, &payload);
    }
    Ok(())
}

fn signal_address(store: &AdminStore) -> io::Result<SocketAddr> {
    let dir = store.dir.metadata()?;
    SocketAddr::from_abstract_name(format!("quire-admin-jobs-{}-{}", dir.dev(), dir.ino()))
}

fn send_datagram(store: &AdminStore, payload: &str) -> io::Result<usize> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.send_to_addr(payload.as_bytes(), &signal_address(store)?)
}

/// Wakes streams and live pages at each signal until `stop` is cancelled. Returns the task's name and its result.
pub async fn listen(
    store: AdminStore,
    wake_site: impl Fn(SiteKey) + Sync,
    stop: CancellationToken,
) -> (&'static str, anyhow::Result<()>) {
    let handle = |payload: &str| {
        if let Ok(site) = payload.parse() {
            wake_site(site);
        }
        store.notify_changed();
    };

    let listening = async {
        loop {
            let ended = match store.kind {
                DatabaseKind::Sqlite => listen_for_datagrams(&store, &handle).await,
                DatabaseKind::Postgres => listen_for_notifications(&store, &handle).await,
            };
            if let Err(error) = ended {
                tracing::debug!(%error, "no job signals: jobs wait for the next poll of the database");
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    };

    stop.run_until_cancelled(listening).await;
    ("job signals", Ok(()))
}

async fn listen_for_datagrams(store: &AdminStore, handle: &(impl Fn(&str) + Sync)) -> anyhow::Result<()> {
    let socket = UnixDatagram::bind_addr(&signal_address(store)?)?;
    socket.set_nonblocking(true)?;
    let socket = tokio::net::UnixDatagram::from_std(socket)?;

    let mut payload = [0; 20];
    loop {
        let length = socket.recv(&mut payload).await?;
        handle(str::from_utf8(&payload[..length]).unwrap_or_default());
    }
}

async fn listen_for_notifications(store: &AdminStore, handle: &(impl Fn(&str) + Sync)) -> anyhow::Result<()> {
    let url = store.read.connect_options().database_url.clone();
    let (pool, watch) = connect_postgres(&url, open_pool).await?;

    watch.guard(Box::pin(receive_notifications(&pool, handle))).await
}

async fn receive_notifications(pool: &PgPool, handle: &(impl Fn(&str) + Sync)) -> anyhow::Result<()> {
    let mut listener = PgListener::connect_with(pool).await?;
    // The pool's options are valid for only one connection, so the caller reconnects.
    listener.eager_reconnect(false);
    listener.listen(CHANNEL).await?;

    while let Some(notification) = listener.try_recv().await? {
        handle(notification.payload());
    }
    Ok(())
}

fn open_pool(options: PgConnectOptions) -> BoxFuture<'static, Result<(PgPool, PostgresRole), sqlx::Error>> {
    Box::pin(async move {
        // Connections are not tested before use. After a failed test the pool would reconnect to a relay's socket,
        // whose name any local process may have taken by then.
        let pool =
            PgPoolOptions::new().max_connections(1).test_before_acquire(false).connect_with(options).await?;
        let role = PostgresRole::of(&mut *pool.acquire().await?).await?;
        Ok((pool, role))
    })
}
