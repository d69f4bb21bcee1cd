//! The link to the Web Admin, which only the leader holds, under its claim.
//!
//! This file connects and reconnects. `session` runs one stream, `enroll` registers the site, `bundle`
//! uploads support bundles, and `alerts` reconciles the open alerts.
//!
//! The leader commits what the Web Admin acknowledges, so the next leader continues where this one stopped.
//! The link's private key never leaves its node.
//!
//! Invariant: there is no link without a claim in force, and losing the claim drops the connection. Every
//! message also carries the claim's epoch, and the Web Admin refuses lower ones, because the clock of a
//! suspended leader stands still.
//!
//! Invariant: text from the Web Admin passes through `sanitize`, because each claim renewal replicates the
//! link's state to all nodes.

mod alerts;
mod bundle;
mod enroll;
mod session;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use hyper_util::rt::TokioIo;
use quire_coordinator::schedule::backoff::Backoff;
use quire_coordinator::store::rows;
use quire_proto::id::Epoch;
use quire_proto::store::{Enroll, Link};
use quire_proto::text::sanitize;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::service_fn;

use crate::cluster::Cluster;
use crate::device::script::ProfileRegistry;
use crate::telemetry::root_cause;
use crate::tls::{Connector, TlsIdentity, TrustStore};

pub(crate) use enroll::enroll;
pub use session::outbox_batch;
use session::{UpstreamSession, UpstreamSessionEnd};

/// The name in the Web Admin's certificate, wherever it is reached.
const SERVER_NAME: &str = "quire-admin";

/// Timeout for connecting.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// Timeout for the reply to a keep-alive, and the limit on unsent bytes in the kernel. A ping queues behind
/// those bytes and about 80 KB of TLS and HTTP/2 buffers, which take six seconds at 128 kbit/s.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);
const MAX_UNSENT_BYTES: u32 = 16 << 10;

/// Interval between polls for a new enrolment or another reason to connect.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Builds a support bundle and yields it in pieces. `console` provides it, which this module may not import.
pub(crate) type BundleBuilder = Arc<dyn Fn() -> mpsc::Receiver<io::Result<Bytes>> + Send + Sync>;

/// What the link needs from the rest of the node. Clones share it.
#[derive(Clone)]
pub(crate) struct UpstreamContext {
    pub(crate) cluster: Cluster,
    pub(crate) scripts: ProfileRegistry,
    pub(crate) bundler: BundleBuilder,
}

/// Links while `held` names a claim, until told to stop; tells of the link through `link`.
pub(crate) async fn run(
    tools: UpstreamContext,
    mut held: watch::Receiver<Option<Epoch>>,
    link: watch::Sender<Link>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let (mut told, mut backoff) = (None, Backoff::new(250, 30_000));
    loop {
        let claim = *held.borrow_and_update();
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            // A lost or renewed claim drops whatever was going on, the connection included.
            changed = held.changed() => changed.context("follow the claim")?,
            pause = run_link_once(&tools, claim, (&link, &mut told), &mut backoff) => {
                tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    changed = held.changed() => changed.context("follow the claim")?,
                    () = wait_for_next_attempt(&tools.cluster, pause) => {}
                }
            }
        }
    }
}

/// Waits for `pause`, or until the mode, enrolment, check-in interval or members change. Only a leader with a
/// certificate from the Web Admin can request those of other nodes, so a possible next leader needs one soon.
/// And the Web Admin accepts a removed node until it learns of the removal.
async fn wait_for_next_attempt(cluster: &Cluster, pause: Duration) {
    let wanted = || {
        let tables = cluster.view();
        let check_in = session::settings(cluster).upstream.check_in_ms;
        let members: Vec<u64> =
            rows::members(&tables).into_iter().flatten().map(|member| member.id).collect();
        (session::mode(cluster), rows::meta(&tables).ok().and_then(|meta| meta.upstream), check_in, members)
    };
    let (before, until) = (wanted(), Instant::now() + pause);
    while Instant::now() < until && wanted() == before {
        tokio::time::sleep(POLL_INTERVAL.min(until.saturating_duration_since(Instant::now()))).await;
    }
}

/// Runs one connection under a claim, and returns how long to wait before the next. The published link state
/// stays until the next attempt has ended. It is reset when the claim is lost or the enrolment differs from
/// `told`.
async fn run_link_once(
    tools: &UpstreamContext,
    held: Option<Epoch>,
    (link, told): (&watch::Sender<Link>, &mut Option<Enroll>),
    backoff: &mut Backoff,
) -> Duration {
    let Some(epoch) = held else {
        link.send_replace(Link::default());
        *told = None;
        return std::future::pending().await;
    };
    let mode = session::mode(&tools.cluster);
    let tell = |state: &str, detail: String| {
        let (state, mode) = (state.to_owned(), mode.as_str().to_owned());
        link.send_replace(Link { state, mode, detail, ..Link::default() });
    };
    let (enroll, identity) = match credentials(&tools.cluster) {
        Ok(Some(both)) => both,
        Ok(None) => return POLL_INTERVAL,
        Err(error) => {
            tell("connecting", format!("{error:#}"));
            return POLL_INTERVAL;
        }
    };
    if told.as_ref() != Some(&enroll) {
        tell("connecting", String::new());
        *told = Some(enroll.clone());
    }
    let connected = |detail, ahead| {
        tell("connected", detail);
        // The next renewal of the claim brings it to the tables, by which the Web Admin is told of all devices.
        link.send_modify(|link| link.ahead = ahead);
    };
    let session = UpstreamSession::new(tools.clone(), epoch, mode, enroll.clone());
    match run_session(session, &enroll, identity, connected).await {
        Ok(UpstreamSessionEnd::CheckedIn { next }) => {
            backoff.reset();
            return next;
        }
        Ok(UpstreamSessionEnd::Changed) => return Duration::ZERO,
        Ok(UpstreamSessionEnd::Refused(why, epoch)) => {
            let why = sanitize(&why);
            tracing::warn!(%why, "the Web Admin refuses the link");
            tell("refused", why);
            // The next renewal of the claim brings it to the tables, which know whether it can be ours.
            link.send_modify(|link| link.epoch = epoch);
        }
        Ok(UpstreamSessionEnd::Lost) => {
            tell("connecting", "the connection was lost".to_owned());
            backoff.reset();
        }
        Err(error) => {
            let error = sanitize(&format!("{error:#}"));
            tracing::debug!(%error, "no link");
            tell("connecting", error);
        }
    }
    Duration::from_millis(backoff.next_ms(rand::random()))
}

/// The enrolment, if there is one, and this node's identity under it.
fn credentials(cluster: &Cluster) -> anyhow::Result<Option<(Enroll, Arc<TlsIdentity>)>> {
    let tables = cluster.view();
    let Some(enroll) = rows::meta(&tables)?.upstream else { return Ok(None) };
    let me = rows::member(&tables, cluster.me().id)?.unwrap_or_default();
    if me.upstream_certificate_der.is_empty() {
        anyhow::bail!(
            "the Web Admin gave the leader no certificate, and gives it one when the site is enrolled again"
        );
    }
    let chain = [me.upstream_certificate_der.as_ref(), enroll.ca_certificate_der.as_ref()];
    let identity = TlsIdentity::new(&chain, cluster.upstream_key())?;
    Ok(Some((enroll, identity)))
}

async fn run_session(
    session: UpstreamSession,
    enroll: &Enroll,
    identity: Arc<TlsIdentity>,
    connected: impl FnMut(String, u64),
) -> anyhow::Result<UpstreamSessionEnd> {
    let connector = Connector::new(Some(identity), TrustStore::new(&[&enroll.ca_certificate_der])?);
    let channel = dial(&enroll.url, connector).await?;
    session.run(channel, connected).await
}

/// Opens a channel to the Web Admin.
async fn dial(url: &str, connector: Connector) -> anyhow::Result<Channel> {
    let uri: Uri = url.parse().with_context(|| format!("understand the address {url}"))?;
    let host = uri.host().with_context(|| format!("{url} names no host: expected https://HOST:PORT"))?;
    let authority = format!("{}:{}", host, uri.port_u16().unwrap_or(443));
    // TLS is ours, so that certificates rotate without a restart; to tonic it looks like plain text.
    let endpoint = Endpoint::from_shared(format!("http://{SERVER_NAME}"))
        .context("prepare the channel")?
        .connect_timeout(CONNECT_TIMEOUT)
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let service = service_fn(move |_: Uri| {
        let (connector, authority) = (connector.clone(), authority.clone());
        async move {
            let addresses: Vec<SocketAddr> = tokio::net::lookup_host(&authority).await?.collect();
            let stream = connect(&addresses, CONNECT_TIMEOUT).await?;
            stream.set_nodelay(true)?;
            socket2::SockRef::from(&stream).set_tcp_notsent_lowat(MAX_UNSENT_BYTES)?;
            let stream = connector.connect(SERVER_NAME, stream).await.map_err(std::io::Error::other)?;
            Ok::<_, std::io::Error>(TokioIo::new(stream))
        }
    });
    let dialled = tokio::time::timeout(CONNECT_TIMEOUT, endpoint.connect_with_connector(service)).await;
    dialled
        .map_err(|_| anyhow::anyhow!("{url} does not answer"))?
        .map_err(|error| anyhow::anyhow!("reach {url}: {}", root_cause(&error)))
}

/// Connects to the first of a name's addresses that answers. Each has its share of the time that is left: the kernel would
/// wait two minutes for one that is silent.
async fn connect(addresses: &[SocketAddr], within: Duration) -> io::Result<TcpStream> {
    let until = Instant::now() + within;
    let mut failed = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for (address, left) in addresses.iter().zip((1..=addresses.len() as u32).rev()) {
        let share = until.saturating_duration_since(Instant::now()) / left;
        match tokio::time::timeout(share, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failed = error,
            Err(_) => failed = io::Error::new(io::ErrorKind::TimedOut, format!("{address} does not answer")),
        }
    }
    Err(failed)
}

#[cfg(test)]
mod tests;
