//! The link to the Web Admin, which only the leader holds, under its claim.
//!
//! This file connects and reconnects. `session` runs one stream, `enroll` registers the site, `bundle`
//! uploads support bundles, `alerts` reconciles the open alerts, `jobs` runs the Web Admin's jobs, and
//! `report` describes the site. `resume` serves a Web Admin that was restored, and `address` follows one that moves.
//! `release` requests the files of an update.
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

mod address;
mod alerts;
mod bundle;
mod delta;
mod enroll;
mod jobs;
mod release;
mod report;
mod resume;
mod session;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;

use quire_coordinator::schedule::backoff::Backoff;
use quire_coordinator::store::rows;
use quire_proto::id::Epoch;
use quire_proto::store::{Enroll, Link};
use quire_proto::text::sanitize;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::clock;
use crate::cluster::Cluster;
use crate::device::script::ProfileRegistry;

use crate::net::{dns, route};
use crate::tls::{self, Connector, TlsIdentity, TrustStore};
use crate::update::{self, ChunkQueue};

pub(crate) use enroll::enroll;
pub(crate) use report::FindingsCache;
pub use session::outbox_batch;
use session::{UpstreamSession, UpstreamSessionEnd};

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
    pub(crate) checks: FindingsCache,
    pub(crate) chunks: ChunkQueue,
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

/// Waits for `pause`, or until the mode, enrolment, mask, proxy, check-in interval, update or members change. Only a leader
/// with a certificate from the Web Admin can request those of other nodes, so a possible next leader needs one soon.
/// And the Web Admin accepts a removed node until it learns of the removal.
async fn wait_for_next_attempt(cluster: &Cluster, pause: Duration) {
    let wanted = || {
        let tables = cluster.view();
        let check_in = session::settings(cluster).upstream.check_in_ms;
        let members: Vec<u64> =
            rows::members(&tables).into_iter().flatten().map(|member| member.id).collect();
        let enrolled = rows::meta(&tables).ok().map(|meta| (meta.upstream, meta.mask));
        let update = update::status(cluster).ok().flatten().map(|status| (status.enabled, status.state));
        (session::mode(cluster), enrolled, proxy_version(cluster), check_in, members, update)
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
    let next = address::pending(&tools.cluster);
    let attempt = |url: String| {
        let session = UpstreamSession::new(tools.clone(), epoch, mode, Enroll { url, ..enroll.clone() });
        run_session(&tools.cluster, session, next.as_deref(), Arc::clone(&identity), connected)
    };
    let mut ended = attempt(next.clone().unwrap_or_else(|| enroll.url.clone())).await;
    if next.as_ref().is_some_and(|next| !address::is_in_use(&tools.cluster, next)) {
        ended = match (ended, attempt(enroll.url.clone()).await) {
            // The old address is gone, so only the answer at the new one says what to do.
            (Ok(refused @ UpstreamSessionEnd::Refused(..)), Err(_)) => Ok(refused),
            (Err(new), Err(old)) => Err(anyhow::anyhow!("{old:#}; at its new address: {new:#}")),
            (_, at_old) => at_old,
        };
    }
    match ended.or_else(|error| refusal_if_expired(&tools.cluster).ok_or(error)) {
        Ok(UpstreamSessionEnd::CheckedIn { next }) => {
            backoff.reset();
            return next;
        }
        Ok(UpstreamSessionEnd::Changed) => return Duration::ZERO,
        Ok(UpstreamSessionEnd::Replayed) => {
            tell("connecting", String::new());
            backoff.reset();
        }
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

/// The cause of a failed attempt if this node's certificate has expired. TLS 1.3 shows only a broken connection then.
fn refusal_if_expired(cluster: &Cluster) -> Option<UpstreamSessionEnd> {
    let me = rows::member(&cluster.view(), cluster.me().id).ok()??;
    let until = tls::parse_cert(&me.upstream_certificate_der)?.0.until;
    let why = format!(
        "expired: this site's certificate ended at {}. If this machine's date is right, connect it again with a new \
         connection string",
        until.rfc3339()
    );
    (until < clock::now()).then_some(UpstreamSessionEnd::Refused(why, 0))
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
    cluster: &Cluster,
    session: UpstreamSession,
    next_url: Option<&str>,
    identity: Arc<TlsIdentity>,
    connected: impl FnMut(String, u64),
) -> anyhow::Result<UpstreamSessionEnd> {
    let enroll = session.enroll.clone();
    let connector = Connector::new(Some(identity), TrustStore::new(&[&enroll.ca_certificate_der])?);
    let version = proxy_version(cluster);
    let linked = async {
        let proxy = cluster.upstream_proxy()?;
        let stream =
            route::open(&enroll.url, &connector, proxy.as_ref()).await.map_err(anyhow::Error::msg)?;
        let server = route::peer_of(&stream);

        let ended =
            async { session.run(route::open_channel(&enroll.url, stream).await?, connected).await }.await;
        let has_failed =
            matches!(ended, Err(_) | Ok(UpstreamSessionEnd::Lost | UpstreamSessionEnd::Refused(..)));
        // Another server of the same name may work.
        if let Some(server) = server.filter(|_| has_failed) {
            dns::demote(server);
        }
        ended
    };
    let proxy_changed = async {
        while proxy_version(cluster) == version {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    tokio::select! {
        ended = linked => ended,
        () = proxy_changed => Ok(UpstreamSessionEnd::Changed),
        () = address::wait_for_change(cluster, &connector, &enroll.url, next_url) => Ok(UpstreamSessionEnd::Changed),
    }
}

/// Changes whenever the proxy is set or removed.
fn proxy_version(cluster: &Cluster) -> Option<u64> {
    Some(rows::meta(&cluster.view()).ok()?.upstream_proxy?.index)
}

#[cfg(test)]
mod tests;
