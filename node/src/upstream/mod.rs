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
//!
//! Invariant: a job's result follows the readings and the report that show its effect.

mod address;
mod alerts;
mod bundle;
mod copies;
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
use quire_cluster::net::{dns, route};
use quire_cluster::tls::{self, Connector, TlsIdentity, TrustStore};
use quire_cluster::{Cluster, clock};
use quire_coordinator::store::upstream_state::UpstreamState;
use quire_device::script::ProfileRegistry;
use quire_proto::message::RefusalCode;

use quire_coordinator::backoff::Backoff;
use quire_coordinator::settings::UpstreamMode;
use quire_coordinator::store::rows;
use quire_proto::id::Epoch;
use quire_proto::store::{Enroll, Link};
use quire_proto::text::sanitize;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::support::ConsoleAnswers;
use crate::update::{self, ChunkQueue};

pub(crate) use enroll::enroll;
pub(crate) use jobs::TestedCredentials;
pub(crate) use report::FindingsCache;
pub use session::outbox_batch;
use session::{UpstreamSession, UpstreamSessionEnd};

/// Interval between polls for a new enrolment or another reason to connect.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Builds a support bundle and yields it in pieces. It is a callback because this module may not import `console`.
pub(crate) type BundleBuilder = Arc<dyn Fn() -> mpsc::Receiver<io::Result<Bytes>> + Send + Sync>;

/// What the link needs from the rest of the node. Clones share it.
#[derive(Clone)]
pub(crate) struct UpstreamContext {
    pub(crate) cluster: Cluster,
    pub(crate) scripts: ProfileRegistry,
    pub(crate) bundler: BundleBuilder,
    pub(crate) console: ConsoleAnswers,
    pub(crate) tested_credentials: TestedCredentials,
    pub(crate) checks: FindingsCache,
    /// The last encoded site report of any stream, from which the next one is sent as a difference.
    pub(crate) sent_report: std::sync::Arc<parking_lot::Mutex<Vec<u8>>>,
    pub(crate) chunks: ChunkQueue,
}

/// Publishes the link's state. The leader's claim renewals carry it to all nodes.
#[derive(Clone, Copy)]
struct LinkPublisher<'a> {
    link: &'a watch::Sender<Link>,
    mode: UpstreamMode,
}

impl LinkPublisher<'_> {
    fn publish(self, state: UpstreamState, detail: String) {
        let mode = self.mode.as_str().to_owned();
        self.link.send_replace(Link { state: state.as_str().to_owned(), mode, detail, ..Link::default() });
    }

    /// `ahead` is the Web Admin's last entry if this cluster never made it, else 0. When the next claim renewal commits
    /// it, the state machine queues all devices for the Web Admin again.
    fn publish_connected(self, detail: String, ahead: u64) {
        self.publish(UpstreamState::Connected, detail);
        self.link.send_modify(|link| link.ahead = ahead);
    }

    /// When the next claim renewal commits `preferred_epoch`, the state machine raises the claim above it, if that epoch
    /// can only have been this cluster's own.
    fn publish_refused(self, why: String, preferred_epoch: u64) {
        self.publish(UpstreamState::Refused, why);
        self.link.send_modify(|link| link.epoch = preferred_epoch);
    }
}

/// Keeps a link to the Web Admin while `held_claim` has an epoch, until `stop` is cancelled. Publishes the link's state
/// through `link`.
pub(crate) async fn run(
    context: UpstreamContext,
    mut held_claim: watch::Receiver<Option<Epoch>>,
    link: watch::Sender<Link>,
    stop: CancellationToken,
) -> anyhow::Result<()> {
    let mut published_enroll = None;
    let mut backoff = Backoff::new(250, 30_000);

    loop {
        let claim = *held_claim.borrow_and_update();
        tokio::select! {
            () = stop.cancelled() => return Ok(()),
            // A lost or new claim cancels the attempt, and so drops the connection.
            changed = held_claim.changed() => changed.context("cannot watch the leader's lease")?,
            pause = run_link_once(&context, claim, &link, &mut published_enroll, &mut backoff) => {
                tokio::select! {
                    () = stop.cancelled() => return Ok(()),
                    changed = held_claim.changed() => changed.context("cannot watch the leader's lease")?,
                    () = wait_for_next_attempt(&context.cluster, pause) => {}
                }
            }
        }
    }
}

/// Waits for `pause`, or until the mode, enrolment, mask, proxy, check-in interval, update or members change. A change
/// of members needs a prompt link for two reasons. A new member may become leader, and only a leader that has a
/// certificate from the Web Admin can request one for it. And the Web Admin accepts a removed node until it learns of
/// the removal.
async fn wait_for_next_attempt(cluster: &Cluster, pause: Duration) {
    let link_inputs = || {
        let tables = cluster.view();
        let check_in = session::settings(cluster).upstream.check_in_ms;
        let members: Vec<u64> =
            rows::members(&tables).into_iter().flatten().map(|member| member.id).collect();
        let enrolled = rows::meta(&tables).ok().map(|meta| (meta.upstream, meta.mask, meta.sends_display));
        let update = update::status(cluster).ok().flatten().map(|status| (status.enabled, status.state));
        (session::mode(cluster), enrolled, proxy_version(cluster), check_in, members, update)
    };

    let before = link_inputs();
    let deadline = Instant::now() + pause;
    while Instant::now() < deadline && link_inputs() == before {
        tokio::time::sleep(POLL_INTERVAL.min(deadline.saturating_duration_since(Instant::now()))).await;
    }
}

/// Runs one connection under a claim, and returns how long to wait before the next.
///
/// The published link state stays until the next attempt has ended. It is reset when the claim is lost, or when the
/// enrolment differs from `published_enroll`, the one that the state describes.
async fn run_link_once(
    context: &UpstreamContext,
    claim: Option<Epoch>,
    link: &watch::Sender<Link>,
    published_enroll: &mut Option<Enroll>,
    backoff: &mut Backoff,
) -> Duration {
    let Some(epoch) = claim else {
        link.send_replace(Link::default());
        *published_enroll = None;
        return std::future::pending().await;
    };

    let publisher = LinkPublisher { link, mode: session::mode(&context.cluster) };
    let (enroll, identity) = match credentials(&context.cluster) {
        Ok(Some(credentials)) => credentials,
        Ok(None) => return POLL_INTERVAL,
        Err(error) => {
            publisher.publish(UpstreamState::Connecting, format!("{error:#}"));
            return POLL_INTERVAL;
        }
    };
    if published_enroll.as_ref() != Some(&enroll) {
        publisher.publish(UpstreamState::Connecting, String::new());
        *published_enroll = Some(enroll.clone());
    }

    let ended = try_addresses(context, epoch, &enroll, &identity, publisher).await;
    match ended.or_else(|error| refusal_if_expired(&context.cluster).ok_or(error)) {
        Ok(UpstreamSessionEnd::CheckedIn { next_in }) => {
            backoff.reset();
            return next_in;
        }
        Ok(UpstreamSessionEnd::Changed) => return Duration::ZERO,
        Ok(UpstreamSessionEnd::Replayed) => {
            publisher.publish(UpstreamState::Connecting, String::new());
            backoff.reset();
        }
        Ok(UpstreamSessionEnd::Refused { reason, preferred_epoch }) => {
            let why = sanitize(&reason);
            tracing::warn!(
                %why,
                "the Web Admin refuses the link, so nothing is uploaded; retrying. `quire doctor` says what \
                 to do"
            );
            publisher.publish_refused(why, preferred_epoch);
        }
        Ok(UpstreamSessionEnd::Lost) => {
            publisher.publish(UpstreamState::Connecting, "the connection was lost".to_owned());
            backoff.reset();
        }
        Err(error) => {
            let error = sanitize(&format!("{error:#}"));
            tracing::debug!(%error, "not connected to the Web Admin");
            publisher.publish(UpstreamState::Connecting, error);
        }
    }

    Duration::from_millis(backoff.next_ms(rand::random()))
}

/// Runs a session at the Web Admin's address. While a move is pending, it tries the new address first, and the old one if
/// that does not complete the move.
async fn try_addresses(
    context: &UpstreamContext,
    epoch: Epoch,
    enroll: &Enroll,
    identity: &Arc<TlsIdentity>,
    publisher: LinkPublisher<'_>,
) -> anyhow::Result<UpstreamSessionEnd> {
    let next_url = address::pending(&context.cluster);
    let mode = publisher.mode;
    let on_connected = move |detail: String, ahead: u64| publisher.publish_connected(detail, ahead);
    let attempt = |url: String| {
        let session = UpstreamSession::new(context.clone(), epoch, mode, Enroll { url, ..enroll.clone() });
        run_session(&context.cluster, session, next_url.as_deref(), Arc::clone(identity), on_connected)
    };

    let first = attempt(next_url.clone().unwrap_or_else(|| enroll.url.clone())).await;
    if next_url.as_ref().is_none_or(|url| address::is_in_use(&context.cluster, url)) {
        return first;
    }

    let at_old = attempt(enroll.url.clone()).await;
    match (first, at_old) {
        // The old address is gone, so only the refusal at the new one tells the operator what to do.
        (Ok(refused @ UpstreamSessionEnd::Refused { .. }), Err(_)) => Ok(refused),
        (Err(new), Err(old)) => Err(anyhow::anyhow!("{old:#}; at its new address: {new:#}")),
        (_, at_old) => at_old,
    }
}

/// Explains a failed attempt as a refusal if this node's certificate has expired. With TLS 1.3, the client then sees
/// only a broken connection.
fn refusal_if_expired(cluster: &Cluster) -> Option<UpstreamSessionEnd> {
    let me = rows::member(&cluster.view(), cluster.me().id).ok()??;
    let (certificate, _) = tls::parse_cert(&me.upstream_certificate_der)?;
    if certificate.until >= clock::now() {
        return None;
    }

    Some(UpstreamSessionEnd::refused(format!(
        "{}: this site's certificate ended at {}. If this machine's date is right, connect it again with a new \
         connection string",
        RefusalCode::Expired,
        certificate.until.rfc3339()
    )))
}

/// The enrolment, if there is one, and this node's identity under it.
fn credentials(cluster: &Cluster) -> anyhow::Result<Option<(Enroll, Arc<TlsIdentity>)>> {
    let tables = cluster.view();
    let Some(enroll) = rows::meta(&tables)?.upstream else { return Ok(None) };
    let me = rows::member(&tables, cluster.me().id)?.unwrap_or_default();
    if me.upstream_certificate_der.is_empty() {
        anyhow::bail!(
            "the Web Admin gave the leader no certificate: run `quire enroll` with a new connection string"
        );
    }

    let chain = [me.upstream_certificate_der.as_ref(), enroll.ca_certificate_der.as_ref()];
    let identity = TlsIdentity::new(&chain, cluster.upstream_key())?;
    Ok(Some((enroll, identity)))
}

/// Connects and runs one session. It ends early if the proxy or the Web Admin's address changes.
async fn run_session(
    cluster: &Cluster,
    session: UpstreamSession,
    next_url: Option<&str>,
    identity: Arc<TlsIdentity>,
    on_connected: impl FnMut(String, u64),
) -> anyhow::Result<UpstreamSessionEnd> {
    let enroll = session.enroll.clone();
    let connector = Connector::new(Some(identity), TrustStore::new(&[&enroll.ca_certificate_der])?);
    let initial_proxy_version = proxy_version(cluster);

    let linked = async {
        let proxy = cluster.upstream_proxy()?;
        let stream =
            route::open(&enroll.url, &connector, proxy.as_ref()).await.map_err(anyhow::Error::msg)?;
        let server = route::peer_of(&stream);

        let run = async {
            let channel = route::open_channel(&enroll.url, stream).await?;
            session.run(channel, on_connected).await
        };
        let ended = run.await;

        let has_failed =
            matches!(ended, Err(_) | Ok(UpstreamSessionEnd::Lost | UpstreamSessionEnd::Refused { .. }));
        // Another server of the same name may work.
        if has_failed && let Some(server) = server {
            dns::demote(server);
        }
        match ended {
            // Every restart of the Web Admin ends a session so, and its name is what a proxy is sure to allow.
            Ok(UpstreamSessionEnd::Lost) => route::prefer_name(),
            _ if has_failed => route::prefer_next_address(),
            _ => {}
        }
        ended
    };
    let proxy_changed = async {
        while proxy_version(cluster) == initial_proxy_version {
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
