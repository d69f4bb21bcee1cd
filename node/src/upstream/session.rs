//! One stream to the Web Admin, from the hello to its end.
//!
//! The session sends outbox batches in a bounded window, commits the acknowledgements, passes the Web Admin's
//! jobs to `jobs`, requests certificates for members, and sends check-ins and the site report.
//!
//! Invariant: nothing counts as delivered that this cluster did not send. Every stream starts after the
//! committed acknowledgement, whatever the Web Admin's high-water mark says
//! (`quire_coordinator::upstream::window`). A high-water mark beyond the outbox shows that the cluster was
//! rolled back, and is reported in the link's state.
//!
//! Invariant: outbox numbers have no gaps on the wire. A run of numbers without an entry is sent as one entry
//! that marks them superseded.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use bytes::Bytes;
use prost::Message as _;
use quire_cluster::net::traffic;
use quire_cluster::{Cluster, clock, tls};
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::pacing;
use quire_coordinator::schedule::unit_totals::UnitTotals;
use quire_coordinator::settings::{Settings, UpstreamMode};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableRead;
use quire_coordinator::upstream::outbox;
use quire_coordinator::upstream::window::{BatchRange, MAX_BATCH_BYTES, MAX_BATCH_ENTRIES, SendWindow};
use quire_proto::WIRE_VERSION;
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::update_upstream::What as Update;
use quire_proto::store::{Ack, Enroll, OutboxEntry, PutUpstreamIdentities, UpstreamIdentity};
use quire_proto::upstream::from_site::What as Up;
use quire_proto::upstream::link_client::LinkClient;
use quire_proto::upstream::to_site::What as Down;
use quire_proto::upstream::{
    Batch, CertificateRequest, CheckIn, FromSite, Goodbye, Hello, Job, JobSupport, SignRequest, Signed,
    ToSite, Welcome,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic::{Code, Status, Streaming};

use super::bundle::BundleUploader;
use super::delta::DeltaSender;
use super::jobs::{self, JobProgress, JobRunner};
use super::release::ReleaseRequests;
use super::report::{REPORT_POLL_INTERVAL, SiteReporter};
use super::{UpstreamContext, address, alerts, copies, resume};
use crate::privacy::{self, OutboundMask};

/// Capacity for outgoing messages: the window of four batches, as many deferrable messages, and job results. While the
/// queue is half full, no deferrable message is sent, because a session blocked on a full queue would not notice that
/// the Web Admin has stopped reading.
const SEND_QUEUE_CAPACITY: usize = 16;

/// Interval between polls of the outbox while the stream is idle.
const OUTBOX_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Interval between checks for members without a certificate. A node that joins should be able to lead at
/// once.
const CERTIFICATE_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Delay before the certificates of the same members are requested again.
const CERTIFICATE_RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Interval between check-ins on an open stream while nothing changes.
const CHECK_IN_INTERVAL: Duration = Duration::from_secs(30);

/// Interval between checks for a change that needs a check-in.
const CHECK_IN_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// In Normal mode, the stream stays open this long after the welcome and after each job, so that more jobs can arrive.
const LINGER: Duration = Duration::from_secs(2);

/// Timeout for the welcome. The Web Admin's database may be busy with other sites' batches.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(60);

/// How a session ended.
pub(super) enum UpstreamSessionEnd {
    /// In Normal mode, the Web Admin has stored everything that was pending. The next check-in is due after `next_in`.
    CheckedIn { next_in: Duration },
    /// Another mode, enrolment or privacy mask was committed.
    Changed,
    /// The Web Admin refuses this cluster, node or epoch.
    Refused {
        reason: String,
        /// The epoch that the Web Admin prefers to this leader's, else 0.
        preferred_epoch: u64,
    },
    /// The Web Admin has its lost readings again. The next stream continues with the outbox.
    Replayed,
    /// The connection broke.
    Lost,
}

impl UpstreamSessionEnd {
    /// A refusal that names no other epoch.
    pub(super) fn refused(reason: String) -> Self {
        UpstreamSessionEnd::Refused { reason, preferred_epoch: 0 }
    }
}

/// The settings in force, or the defaults if this release cannot read them.
pub(super) fn settings(cluster: &Cluster) -> Arc<Settings> {
    cluster.settings().ok().flatten().unwrap_or_default()
}

/// The mode in force: the last one that the Web Admin requested, else the one in the settings.
pub(super) fn mode(cluster: &Cluster) -> UpstreamMode {
    let requested = rows::meta(&cluster.view()).map(|meta| meta.upstream_mode).unwrap_or_default();
    UpstreamMode::parse(&requested).unwrap_or_else(|| settings(cluster).upstream.mode)
}

/// A stream up to the Web Admin's welcome.
pub(super) struct UpstreamSession {
    cluster: Cluster,
    context: UpstreamContext,
    epoch: Epoch,
    mode: UpstreamMode,
    /// The enrolment, with the URL that this stream uses.
    pub(super) enroll: Enroll,
}

/// A stream after the Web Admin's welcome.
struct ActiveSession {
    session: UpstreamSession,
    up: mpsc::Sender<FromSite>,
    window: SendWindow,
    deltas: DeltaSender,
    /// The last outbox entry at the time of the welcome. A check-in waits only for the entries up to this one, because a
    /// busy site always has another.
    last_seq_at_welcome: u64,
    /// The last outbox entry that the Web Admin has confirmed.
    received_through: u64,
    /// Until then, receipts are collected for one commit.
    next_ack_at: Instant,
    /// The time of the welcome or of the last activity, from which [`LINGER`] counts.
    quiet_since: Instant,
    last_check_in: Option<SentCheckIn>,
    last_sign_request: Option<SentSignRequest>,
    jobs: JobRunner,
    reporter: SiteReporter,
    mask: OutboundMask,
    bundles: BundleUploader,
    releases: ReleaseRequests,
    /// The welcome's digest of the alerts that are open at the Web Admin. Empty once it was compared with the local ones.
    open_alerts_digest: Bytes,
}

struct SentCheckIn {
    check_in: CheckIn,
    sent_at: Instant,
}

struct SentSignRequest {
    /// The members whose certificates were requested.
    nodes: Vec<u64>,
    sent_at: Instant,
}

impl UpstreamSession {
    pub(super) fn new(context: UpstreamContext, epoch: Epoch, mode: UpstreamMode, enroll: Enroll) -> Self {
        UpstreamSession { cluster: context.cluster.clone(), context, epoch, mode, enroll }
    }

    /// Runs the stream until it ends.
    ///
    /// `on_connected` is called after the welcome. If the cluster was rolled back, it gets a note for the operator and
    /// the Web Admin's last entry, which this cluster never made. Otherwise it gets an empty text and 0.
    pub(super) async fn run(
        self,
        channel: Channel,
        on_connected: impl FnMut(String, u64),
    ) -> anyhow::Result<UpstreamSessionEnd> {
        if let Err(error) = self.cluster.ensure_job_key().await {
            tracing::debug!(%error, "no job key yet");
        }
        let support = jobs::support(&self.cluster)?;
        let mask = OutboundMask::new(&rows::meta(&self.cluster.view())?);
        let hello = Up::Hello(self.hello(&support, &mask)?);

        let (up, outgoing) = mpsc::channel(SEND_QUEUE_CAPACITY);
        up.send(FromSite { epoch: self.epoch.0, what: Some(hello) })
            .await
            .context("send the first message to the Web Admin")?;
        let mut client = LinkClient::new(channel).send_compressed(CompressionEncoding::Zstd);
        let open = client.stream(ReceiverStream::new(outgoing));
        let mut down = match tokio::time::timeout(WELCOME_TIMEOUT, open).await {
            Err(_) => anyhow::bail!("the Web Admin accepted the connection, but did not answer in time"),
            Ok(Err(status)) => return classify_rejection(&status),
            Ok(Ok(answer)) => answer.into_inner(),
        };

        let first = tokio::time::timeout(WELCOME_TIMEOUT, down.message()).await;
        let welcome = match first.context("wait for the Web Admin's first message")? {
            Ok(Some(ToSite { what: Some(Down::Welcome(welcome)), at_ms })) => {
                self.cluster.timing().record_web_admin_clock(at_ms);
                welcome
            }
            Ok(Some(ToSite { what: Some(Down::Refused(refused)), .. })) => {
                return Ok(UpstreamSessionEnd::Refused {
                    reason: refused.reason,
                    preferred_epoch: refused.epoch,
                });
            }
            Ok(_) => anyhow::bail!("the Web Admin closed the connection before its first message"),
            Err(status) => return classify_rejection(&status),
        };

        address::handle_welcome(&self.cluster, &self.enroll.url).await?;
        if let Some(request) = &welcome.replay {
            return resume::replay(&self.cluster, request, self.epoch, &mask, &up, &mut down).await;
        }
        self.exchange_notes(&welcome, &up).await?;

        self.run_after_welcome(welcome, support, mask, up, &mut down, on_connected).await
    }

    fn hello(&self, support: &JobSupport, mask: &OutboundMask) -> anyhow::Result<Hello> {
        let me = self.cluster.me();
        Ok(Hello {
            cluster_id: me.cluster_id.to_vec().into(),
            node: me.id.0,
            node_name: me.name.clone(),
            mode: self.mode.as_str().to_owned(),
            wire_version: WIRE_VERSION,
            jobs: Some(support.clone()),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            outbox_base: rows::meta(&self.cluster.view())?.outbox_base,
            mask: mask.bits,
            resume: Some(resume::state(&self.cluster, &self.enroll)?),
            check_in_ms: match self.mode {
                UpstreamMode::Normal => settings(&self.cluster).upstream.check_in_ms,
                UpstreamMode::Service => 0,
            },
        })
    }

    /// Stores the welcome's ticket, and sends the stored list of removals if the Web Admin has a different one.
    async fn exchange_notes(&self, welcome: &Welcome, up: &mpsc::Sender<FromSite>) -> anyhow::Result<()> {
        if !welcome.ticket.is_empty() {
            resume::store_note(&self.cluster, Update::Ticket(welcome.ticket.clone())).await;
        }

        if !welcome.removals_sha256.is_empty() {
            let removals = quire_coordinator::upstream::resume::row(&self.cluster.view())?.removals;
            let message = FromSite { epoch: self.epoch.0, what: Some(Up::Removals(removals)) };
            up.send(message).await.context("send to the Web Admin")?;
        }
        Ok(())
    }

    /// Opens the send window at the committed acknowledgement, and runs the stream's loop.
    async fn run_after_welcome(
        self,
        welcome: Welcome,
        support: JobSupport,
        mask: OutboundMask,
        up: mpsc::Sender<FromSite>,
        down: &mut Streaming<ToSite>,
        mut on_connected: impl FnMut(String, u64),
    ) -> anyhow::Result<UpstreamSessionEnd> {
        let meta = rows::meta(&self.cluster.view())?;
        let last_seq = meta.outbox_next.saturating_sub(1);
        let mut window = SendWindow::new(meta.outbox_acked + 1);
        window.handle_appended(last_seq);
        // A Web Admin that has no entry of this cluster accepts the outbox from wherever it begins.
        let through = if welcome.through == 0 { meta.outbox_acked } else { welcome.through };
        if let Err(error) = window.handle_welcome(through) {
            return Ok(UpstreamSessionEnd::refused(error.to_string()));
        }

        tracing::info!(epoch = %self.epoch, through, "connected to the Web Admin");
        if through > last_seq {
            let detail = format!(
                "put back to an earlier day: it made {last_seq} entries, and the Web Admin has {through}"
            );
            tracing::warn!(%detail, "this cluster was restored to an earlier state: uploads continue, and the Web Admin keeps what it has");
            on_connected(detail, through);
        } else {
            on_connected(String::new(), 0);
        }

        let mut active = ActiveSession {
            bundles: BundleUploader::new(self.context.bundler.clone()),
            jobs: JobRunner::new(self.context.clone()),
            reporter: SiteReporter::new(&self.context, &welcome, support),
            releases: ReleaseRequests::new(self.context.chunks.clone()),
            mask,
            session: self,
            up,
            window,
            deltas: DeltaSender::default(),
            last_seq_at_welcome: last_seq,
            received_through: meta.outbox_acked,
            next_ack_at: clock::monotonic(),
            quiet_since: clock::monotonic(),
            last_check_in: None,
            last_sign_request: None,
            open_alerts_digest: welcome.open_alerts,
        };
        let ended = active.run_loop(down).await;
        active.commit_ack().await;
        let ended = ended?;

        let awaits_receipt = active.window.poll_timeout().is_some();
        let has_stored_nothing = active.received_through == meta.outbox_acked;
        if matches!(ended, UpstreamSessionEnd::Lost) && awaits_receipt && has_stored_nothing {
            // `Lost` would reset the backoff, and the same batch would be sent again and again without a pause.
            anyhow::bail!("the link ended before the Web Admin stored anything of what it was sent");
        }
        Ok(ended)
    }
}

/// Maps the status codes with which the Web Admin refuses a site. Any other failure is temporary.
fn classify_rejection(status: &Status) -> anyhow::Result<UpstreamSessionEnd> {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => {
            Ok(UpstreamSessionEnd::refused(status.message().to_owned()))
        }
        _ => anyhow::bail!("the Web Admin cannot take the link now: {}", status.message()),
    }
}

impl ActiveSession {
    async fn run_loop(&mut self, down: &mut Streaming<ToSite>) -> anyhow::Result<UpstreamSessionEnd> {
        let mut outbox_tick = tokio::time::interval(OUTBOX_POLL_INTERVAL);
        let mut certificate_tick = tokio::time::interval(CERTIFICATE_POLL_INTERVAL);
        let mut check_in_tick = tokio::time::interval(CHECK_IN_POLL_INTERVAL);
        let mut report_tick = tokio::time::interval(REPORT_POLL_INTERVAL);
        report_tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);

        loop {
            self.send_batches().await?;
            self.send_deferred_results().await?;
            if self.window.has_full_ack() || self.next_ack_at <= clock::monotonic() {
                self.commit_ack().await;
            }
            if let Some(ended) = self.end_if_due().await? {
                return Ok(ended);
            }

            let has_room = self.up.capacity() > SEND_QUEUE_CAPACITY / 2;
            tokio::select! {
                message = down.message() => match message {
                    Ok(Some(ToSite { what, at_ms })) => {
                        self.session.cluster.timing().record_web_admin_clock(at_ms);
                        if let Some(ended) = self.handle_message(what).await? {
                            return Ok(ended);
                        }
                    }
                    Ok(None) | Err(_) => return Ok(UpstreamSessionEnd::Lost),
                },
                _ = outbox_tick.tick() => if self.window.is_stalled(clock::monotonic_millis()) {
                    // The connection is alive, but the Web Admin confirms nothing.
                    return Ok(UpstreamSessionEnd::Lost);
                },
                part = self.bundles.next(), if has_room => {
                    self.quiet_since = clock::monotonic();
                    self.send(part).await?;
                }
                Some(request) = self.releases.next(), if has_room => self.send(Up::ReleaseRequest(request)).await?,
                () = self.jobs.wait_for_read() => {}
                _ = report_tick.tick(), if has_room => self.send_report(false).await?,
                _ = certificate_tick.tick(), if has_room => self.request_certificates().await?,
                _ = check_in_tick.tick(), if has_room => self.check_in().await?,
            }
        }
    }

    /// Applies the privacy mask and sends. Every message of an active session passes through here.
    async fn send(&self, mut what: Up) -> anyhow::Result<()> {
        self.mask.apply(&self.session.cluster.view(), &mut what)?;
        let message = FromSite { epoch: self.session.epoch.0, what: Some(what) };
        self.up.send(message).await.context("send to the Web Admin")
    }

    /// Commits what the Web Admin has confirmed, so that the next leader does not send it again.
    async fn commit_ack(&mut self) {
        let Some(through) = self.window.take_ack() else { return };
        let read_every_ms = settings(&self.session.cluster).metering.every_ms;
        self.next_ack_at = clock::monotonic() + pacing::until_next_batch(read_every_ms, clock::now());

        let sent_bytes = traffic::uncommitted();
        let command = Kind::Ack(Ack { claim: self.session.epoch.0, through, sent_bytes });

        if let Err(error) = self.session.cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
            // No harm follows: the Web Admin recognises entries that are sent again.
            tracing::debug!(%error, through, "acknowledgement not committed");
            let acked = rows::meta(&self.session.cluster.view()).map_or(0, |meta| meta.outbox_acked);
            self.window.handle_ack_failed(acked);
        } else {
            traffic::mark_committed(sent_bytes);
        }
    }

    /// Sends as many outbox batches as the window allows. Once all are sent, it reconciles the open alerts.
    async fn send_batches(&mut self) -> anyhow::Result<()> {
        let tables = self.session.cluster.view();
        let meta = rows::meta(&tables)?;
        if !self.mask.is_current(&meta) {
            // The next stream's hello must announce the new mask first.
            return Ok(());
        }

        self.window.handle_appended(meta.outbox_next.saturating_sub(1));
        if let Some(held) = self.deltas.release() {
            self.send(held).await?;
        }
        while let Some(range) = self.window.next_batch()
            && !self.deltas.is_waiting()
        {
            let (entries, through) = outbox_batch(&tables, range)?;
            let batch = self.deltas.encode(&tables, &meta, Batch { first_seq: range.from, entries });
            self.send(batch).await?;
            self.window.handle_sent(through, clock::monotonic_millis());
        }

        if self.window.has_sent_all() {
            let digest = std::mem::take(&mut self.open_alerts_digest);
            if let Some(open) = alerts::open_alerts_if_different(&tables, &digest)? {
                match self.deltas.is_waiting() {
                    true => self.deltas.hold(Up::OpenAlerts(open)),
                    false => self.send(Up::OpenAlerts(open)).await?,
                }
            }
        }
        Ok(())
    }

    /// Ends the stream if the mode, the enrolment or the mask changed, or a check-in is complete.
    async fn end_if_due(&mut self) -> anyhow::Result<Option<UpstreamSessionEnd>> {
        let current_mode = mode(&self.session.cluster);
        let meta = rows::meta(&self.session.cluster.view())?;
        let is_unchanged =
            meta.upstream.as_ref() == Some(&self.session.enroll) && self.mask.is_current(&meta);
        if current_mode != self.session.mode || !is_unchanged {
            self.send(Up::Goodbye(Goodbye {})).await?;
            return Ok(Some(UpstreamSessionEnd::Changed));
        }

        let is_quiet = current_mode == UpstreamMode::Normal
            && clock::monotonic().duration_since(self.quiet_since) > LINGER
            && self.bundles.is_idle()
            && self.jobs.is_idle()
            && self.reporter.is_idle();
        if is_quiet && self.received_through >= self.last_seq_at_welcome {
            self.send(Up::Goodbye(Goodbye {})).await?;
            let interval_ms = settings(&self.session.cluster).upstream.check_in_ms;
            let next_in = Duration::from_millis(interval_ms).min(self.reporter.max_check_in_interval());
            return Ok(Some(UpstreamSessionEnd::CheckedIn { next_in }));
        }
        Ok(None)
    }

    /// Handles a message from the Web Admin. Returns `Some` if it ends the session.
    async fn handle_message(&mut self, what: Option<Down>) -> anyhow::Result<Option<UpstreamSessionEnd>> {
        match what {
            Some(Down::Received(received)) => {
                if let Err(error) = self.window.handle_received(received.through) {
                    return Ok(Some(UpstreamSessionEnd::refused(error.to_string())));
                }

                if self.received_through < self.last_seq_at_welcome {
                    // Other messages, such as jobs, may be queued behind this receipt.
                    self.quiet_since = clock::monotonic();
                }
                self.received_through = received.through;
                self.deltas.handle_received(received.through);
            }
            Some(Down::Resend(resend)) => {
                // Under a new mask this stream is about to end, and the next one sends the entries.
                if self.mask.is_current(&rows::meta(&self.session.cluster.view())?)
                    && let Some(batch) = self.deltas.handle_resend(resend.first_seq)
                {
                    self.send(Up::Batch(batch)).await?;
                }
            }
            Some(Down::ResendReport(_)) => self.reporter.handle_resend(),
            Some(Down::CopyRefused(_)) => copies::report(&self.session.cluster),
            Some(Down::Signed(signed)) => self.commit_certificates(signed).await,
            Some(Down::Job(job)) => return self.handle_job(job).await,
            Some(Down::Refused(refused)) => return Ok(Some(UpstreamSessionEnd::refused(refused.reason))),
            Some(Down::Removals(list)) => {
                resume::store_note(&self.session.cluster, Update::Removals(list)).await
            }
            Some(Down::ReleaseChunk(chunk)) => self.releases.handle_chunk(chunk),
            // A second welcome, or a message of a newer version.
            Some(Down::Welcome(_) | Down::HistoryStored(_)) | None => {}
        }
        Ok(None)
    }

    async fn commit_certificates(&self, signed: Signed) {
        let identities = signed
            .certificates
            .into_iter()
            .map(|issued| UpstreamIdentity { node: issued.node, certificate_der: issued.certificate_der })
            .collect();

        let command = Kind::PutUpstreamIdentities(PutUpstreamIdentities { identities });
        if let Err(error) = self.session.cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
            tracing::debug!(%error, "certificates not committed; they are asked for again");
        }
    }

    async fn handle_job(&mut self, job: Job) -> anyhow::Result<Option<UpstreamSessionEnd>> {
        let mut job = self.jobs.decrypt(job);
        privacy::resolve_job(&self.session.cluster.view(), &mut job)?;

        match self.jobs.start(job).await {
            JobProgress::Ended(result) => {
                self.send_report(result.ok).await?;
                self.send(Up::JobResult(*result)).await?;
            }
            JobProgress::Bundle(id) => {
                if let Err(result) = self.bundles.add(id) {
                    self.send(Up::JobResult(*result)).await?;
                }
            }
            JobProgress::Deferred => {}
            JobProgress::Interrupted => return Ok(Some(UpstreamSessionEnd::Lost)),
        }

        self.quiet_since = clock::monotonic();
        Ok(None)
    }

    /// Sends the results whose readings and device updates were sent. The Web Admin stores a stream's messages
    /// in order, so it has those when it closes the job.
    async fn send_deferred_results(&mut self) -> anyhow::Result<()> {
        while let Some(result) =
            self.jobs.take_result(|through| self.window.has_sent(through) && self.deltas.is_final(through))
        {
            if result.ok && result.read.is_none() && result.output.is_none() {
                self.send_report(true).await?;
            }
            self.send(Up::JobResult(result)).await?;
            self.quiet_since = clock::monotonic();
        }
        Ok(())
    }

    /// Sends the site report if it has changed. After a job it precedes the result, so that a user who waits for the
    /// job then sees its effect.
    async fn send_report(&mut self, after_job: bool) -> anyhow::Result<()> {
        let was_idle = self.reporter.is_idle();
        if let Some(update) = self.reporter.poll(after_job).await? {
            self.send(update).await?;
            // A check-in lingers for its first report and for the checks, but not for a whole sweep.
            if !was_idle {
                self.quiet_since = clock::monotonic();
            }
        }
        Ok(())
    }

    /// Requests certificates for the members that have none or need a renewal.
    async fn request_certificates(&mut self) -> anyhow::Result<()> {
        let now = clock::now();
        let requests: Vec<CertificateRequest> = rows::members(&self.session.cluster.view())?
            .into_iter()
            .filter(|member| !member.upstream_csr_der.is_empty())
            .filter(|member| needs_certificate(&member.upstream_certificate_der, now))
            .map(|member| CertificateRequest {
                node: member.id,
                name: member.name,
                csr_der: member.upstream_csr_der,
            })
            .collect();

        let nodes: Vec<u64> = requests.iter().map(|request| request.node).collect();
        let was_just_requested = self.last_sign_request.as_ref().is_some_and(|last| {
            last.nodes == nodes
                && clock::monotonic().duration_since(last.sent_at) < CERTIFICATE_RETRY_INTERVAL
        });
        if !nodes.is_empty() && !was_just_requested {
            self.send(Up::Sign(SignRequest { requests })).await?;
            self.last_sign_request = Some(SentSignRequest { nodes, sent_at: clock::monotonic() });
        }
        Ok(())
    }

    /// Sends the cluster's counts of nodes, devices and units, if they have changed or [`CHECK_IN_INTERVAL`] has
    /// passed.
    async fn check_in(&mut self) -> anyhow::Result<()> {
        let tables = self.session.cluster.view();
        let meta = rows::meta(&tables)?;
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let nodes: Vec<u64> = rows::members(&tables)?.into_iter().map(|member| member.id).collect();
        let uncommitted_acks = self.received_through.saturating_sub(meta.outbox_acked);
        let check_in = CheckIn {
            at_ms: clock::now().0,
            members: count(nodes.len()),
            alive: count(meta.heard.len()),
            devices: rows::active_device_count(&meta),
            units: self.session.cluster.with_unit_totals(UnitTotals::count)?,
            pending: rows::outbox_pending(&meta).saturating_sub(uncommitted_acks),
            nodes,
            banned: Some(copies::banned_nodes(&tables)?),
        };

        let is_due = self.last_check_in.as_ref().is_none_or(|last| {
            has_changed(&last.check_in, &check_in)
                || clock::monotonic().duration_since(last.sent_at) >= CHECK_IN_INTERVAL
        });
        if is_due {
            self.send(Up::CheckIn(check_in.clone())).await?;
            self.last_check_in = Some(SentCheckIn { check_in, sent_at: clock::monotonic() });
        }
        Ok(())
    }
}

/// Whether two check-ins differ in more than their time and the outbox's length.
fn has_changed(old: &CheckIn, new: &CheckIn) -> bool {
    old.nodes != new.nodes || old.alive != new.alive || old.devices != new.devices || old.units != new.units
}

/// Reads and masks a batch of at least one entry, from the start of `range`. Returns it with the last number that it
/// covers. Numbers without an entry are superseded, and one small entry marks each run of them.
pub fn outbox_batch(tables: &impl TableRead, range: BatchRange) -> anyhow::Result<(Vec<Bytes>, u64)> {
    let max_entries = usize::try_from(MAX_BATCH_ENTRIES).unwrap_or(usize::MAX);
    let meta = rows::meta(tables)?;
    let mut mask_entry = privacy::entry_masker(tables, &meta);

    let mut entries: Vec<Bytes> = Vec::new();
    let mut next_seq = range.from;
    let mut bytes = 0;
    for (seq, entry) in outbox::pending_entries(tables, range.from, max_entries)? {
        let entry = mask_entry(entry)?;
        bytes += entry.len();
        if bytes > MAX_BATCH_BYTES && !entries.is_empty() {
            return Ok((entries, next_seq - 1));
        }

        if seq > next_seq {
            entries.push(superseded_marker(next_seq, seq - 1));
        }
        entries.push(entry);
        next_seq = seq + 1;
    }

    if entries.is_empty() {
        entries.push(superseded_marker(range.from, range.through));
        next_seq = range.through + 1;
    }
    Ok((entries, next_seq - 1))
}

/// An encoded entry that marks the numbers `from..=through` as superseded.
fn superseded_marker(from: u64, through: u64) -> Bytes {
    let entry = OutboxEntry { seq: from, superseded_through: through, ..OutboxEntry::default() };
    Bytes::from(entry.encode_to_vec())
}

/// Whether a member has no certificate, or less than a third of its lifetime is left. The Web Admin then signs a new
/// one for the same key.
fn needs_certificate(certificate: &[u8], now: Millis) -> bool {
    let Some((info, _)) = tls::parse_cert(certificate) else { return true };

    let lifetime_ms = info.until.0.saturating_sub(info.from.0);
    let remaining_ms = info.until.0.saturating_sub(now.0);
    remaining_ms < lifetime_ms / 3
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::store::rows::number_key;
    use quire_coordinator::store::tables::{MemoryTables, Table};

    #[test]
    fn new_upstream_certificate_is_needed_if_missing_or_in_the_last_third_of_its_life() {
        let authority = tls::ClusterCa::generate("web admin").unwrap();
        let names =
            tls::CertNames { common_name: "n".into(), dns: "n.quire".into(), uri: "quire://n".into() };
        let request = tls::TlsKeyPair::generate().unwrap().signing_request("n").unwrap();
        let from: Millis = "1970-01-01T00:00:00Z".parse().unwrap();
        let until: Millis = "2030-01-01T00:00:00Z".parse().unwrap();
        let certificate = authority.sign(&request, &names, until).unwrap();

        assert!(needs_certificate(&[], from) && !needs_certificate(&certificate, from));
        assert!(!needs_certificate(&certificate, "2009-12-01T00:00:00Z".parse().unwrap()));
        assert!(needs_certificate(&certificate, "2010-02-01T00:00:00Z".parse().unwrap()));
        assert!(needs_certificate(&certificate, "2031-01-01T00:00:00Z".parse().unwrap()));
    }

    #[test]
    fn outbox_batch_marks_each_gap_in_sequence_numbers_as_superseded() {
        let mut tables = MemoryTables::default();
        let put = |seq: u64| {
            let entry = OutboxEntry { seq, zone: "hq".into(), ..OutboxEntry::default() };
            (Table::Outbox, Bytes::copy_from_slice(&number_key(seq)), Some(entry.encode_to_vec().into()))
        };
        tables.commit([3, 4, 900, 901].map(put).into_iter());

        let (found, through) = outbox_batch(&tables, BatchRange { from: 1, through: 500 }).unwrap();
        let found: Vec<_> = found.into_iter().map(|entry| OutboxEntry::decode(entry).unwrap()).collect();
        let numbers: Vec<_> = found.iter().map(|entry| (entry.seq, entry.superseded_through)).collect();
        assert_eq!(numbers, [(1, 2), (3, 0), (4, 0), (5, 899), (900, 0), (901, 0)]);
        assert_eq!(through, 901);

        let (found, through) = outbox_batch(&tables, BatchRange { from: 902, through: 950 }).unwrap();
        assert_eq!((found.len(), through), (1, 950), "one marker covers the numbers after the last entry");
    }
}
