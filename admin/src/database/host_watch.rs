//! Failure detection for a PostgreSQL host that stops answering without closing its connections.
//!
//! A session cannot tell a slow statement from a silent host. So the sessions on one server share a watch, which probes
//! that server on a connection of its own. Unlike TCP keepalives, this also detects a frozen server or proxy.
//!
//! Invariant: once a server is lost, every operation of its sessions fails at once, whether it has begun or not. The
//! pools then replace those sessions.

use std::io::{self, ErrorKind};
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::task::Poll;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use sqlx::{Connection as _, Error, PgConnection};
use sqlx_core::Url;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::database::hosts::{PostgresHost, open_connection};
use crate::database::keepalive::PostgresKeepalive;

/// How long a host that gave no answer is tried only after the others.
const SILENT_PERIOD: Duration = Duration::from_secs(60);
/// A probe's timeout runs in steps, so that a pause of this process, however long, uses up only one.
const TIMEOUT_STEPS: u32 = 10;

/// What this process knows about hosts, by their URLs. It is global because sqlx passes only a URL to the driver.
struct KnownHosts {
    watches: Vec<Weak<PostgresHostWatch>>,
    silent_since: Vec<(Url, Instant)>,
}

/// Locks the known hosts, and removes the entries that have ended.
fn known_hosts() -> MutexGuard<'static, KnownHosts> {
    static KNOWN: Mutex<KnownHosts> =
        Mutex::new(KnownHosts { watches: Vec::new(), silent_since: Vec::new() });

    let mut known = KNOWN.lock();
    known.watches.retain(|watch| watch.upgrade().is_some_and(|watch| !watch.lost.is_cancelled()));
    known.silent_since.retain(|(_, since)| since.elapsed() < SILENT_PERIOD);
    known
}

pub(super) fn is_silent(host: &PostgresHost) -> bool {
    known_hosts().silent_since.iter().any(|(url, _)| *url == host.url)
}

pub(super) fn set_silent(host: &PostgresHost, is_silent: bool) {
    let mut known = known_hosts();
    known.silent_since.retain(|(url, _)| *url != host.url);
    if is_silent {
        known.silent_since.push((host.url.clone(), Instant::now()));
    }
}

/// The watch of one run of a server. It ends with the last session that holds it.
pub(crate) struct PostgresHostWatch {
    url: Url,
    name: String,
    started_us: i64,
    lost: CancellationToken,
    _probing: Option<AbortOnDropHandle<()>>,
}

impl PostgresHostWatch {
    /// The latest watch of a host on which this process has sessions.
    pub(super) fn find(host: &PostgresHost) -> Option<Arc<Self>> {
        known_hosts().watches.iter().rev().filter_map(Weak::upgrade).find(|watch| watch.url == host.url)
    }

    /// The watch for a new session, which took `connect_time` to open on a server that started at `started_us`.
    pub(super) fn join(host: &PostgresHost, started_us: i64, connect_time: Duration) -> Arc<Self> {
        let mut known = known_hosts();
        let is_same = |watch: &Arc<Self>| watch.url == host.url && watch.started_us == started_us;
        if let Some(watch) = known.watches.iter().filter_map(Weak::upgrade).find(is_same) {
            return watch;
        }

        let lost = CancellationToken::new();
        let probing = host.keepalive.map(|keepalive| {
            let prober =
                Prober { host: host.clone(), keepalive, connect_time, connection: None, started_us: None };
            AbortOnDropHandle::new(tokio::spawn(prober.run(lost.clone())))
        });

        let url = host.url.clone();
        let watch =
            Arc::new(PostgresHostWatch { url, name: host.name(), started_us, lost, _probing: probing });
        known.watches.push(Arc::downgrade(&watch));
        watch
    }

    /// Runs an operation, and fails it if the server is lost.
    pub(crate) fn guard<'a, T: 'a, E: From<Error> + 'a>(
        &'a self,
        operation: BoxFuture<'a, Result<T, E>>,
    ) -> BoxFuture<'a, Result<T, E>> {
        let running = self.lost.run_until_cancelled(operation);
        Box::pin(running.map(move |result| result.unwrap_or_else(|| Err(self.lost_error().into()))))
    }

    /// Like [`Self::guard`], for the rows of a statement.
    pub(super) fn guard_rows<'a, T: 'a>(
        &'a self,
        mut rows: BoxStream<'a, Result<T, Error>>,
    ) -> BoxStream<'a, Result<T, Error>> {
        let mut lost = Box::pin(self.lost.cancelled());
        let mut has_failed = false;

        Box::pin(stream::poll_fn(move |context| {
            if has_failed {
                return Poll::Ready(None);
            }

            has_failed = lost.poll_unpin(context).is_ready();
            if has_failed { Poll::Ready(Some(Err(self.lost_error()))) } else { rows.poll_next_unpin(context) }
        }))
    }

    /// A pool that is connecting retries after this kind of error.
    fn lost_error(&self) -> Error {
        Error::Io(io::Error::new(ErrorKind::ConnectionRefused, format!("{} stopped answering", self.name)))
    }
}

/// The task of a watch.
struct Prober {
    host: PostgresHost,
    keepalive: PostgresKeepalive,
    /// Added to the timeout of a probe that must connect, because a slow name lookup is no fault of the host.
    connect_time: Duration,
    connection: Option<PgConnection>,
    /// The start of the server that the first probe reached.
    started_us: Option<i64>,
}

impl Prober {
    async fn run(mut self, lost: CancellationToken) {
        let reason = loop {
            tokio::time::sleep(self.keepalive.idle).await;

            let extra = if self.connection.is_none() { self.connect_time } else { Duration::ZERO };
            let timeout = self.keepalive.timeout + extra;
            match timeout_in_steps(timeout, self.probe()).await {
                Some(Ok(())) => {}
                Some(Err(reason)) => break reason,
                // The probe's first connection may be waiting in the queue of a full PgBouncer pool.
                None if self.host.is_only_host && self.started_us.is_none() => {}
                None => {
                    set_silent(&self.host, true);
                    break format!("no answer within {} s", timeout.as_secs());
                }
            }
        };

        tracing::warn!(
            host = %self.host.name(),
            %reason,
            "lost the PostgreSQL server: replacing its connections. The Web Admin reconnects by itself, and \
             requests may fail until then"
        );
        lost.cancel();
    }

    /// Fails, with the reason, if the server is gone. A closed connection or a refused login does not show that.
    async fn probe(&mut self) -> Result<(), String> {
        if let Some(connection) = &mut self.connection
            && connection.ping().await.is_ok()
        {
            return Ok(());
        }

        self.connection = None;
        match self.host.connect(open_connection).await {
            Ok((connection, role)) => {
                if *self.started_us.get_or_insert(role.started_us) != role.started_us {
                    return Err("it was restarted or replaced".to_owned());
                }
                self.connection = Some(connection);
            }
            Err(Error::Io(error)) if is_unreachable(error.kind()) => return Err(error.to_string()),
            // The pools report the cause when they meet it.
            Err(error) => tracing::debug!(%error, "cannot open a connection to probe PostgreSQL"),
        }
        Ok(())
    }
}

fn is_unreachable(kind: ErrorKind) -> bool {
    matches!(
        kind,
        ErrorKind::ConnectionRefused
            | ErrorKind::HostUnreachable
            | ErrorKind::NetworkUnreachable
            | ErrorKind::TimedOut
    )
}

async fn timeout_in_steps<F: Future>(timeout: Duration, future: F) -> Option<F::Output> {
    let mut future = pin!(future);
    for _ in 0..TIMEOUT_STEPS {
        if let Ok(output) = tokio::time::timeout(timeout / TIMEOUT_STEPS, &mut future).await {
            return Some(output);
        }
    }
    None
}
