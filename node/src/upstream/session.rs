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
use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use prost::Message as _;
use quire_coordinator::planner;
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
    Batch, CertificateRequest, CheckIn, FromSite, Goodbye, Hello, Job, SignRequest, ToSite,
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
use super::{UpstreamContext, address, alerts, resume};
use crate::cluster::Cluster;
use crate::net::traffic;
use crate::privacy::{self, OutboundMask};
use crate::{clock, tls};

/// Outgoing messages: the window of four batches, as many deferrable messages, and job results. While the
/// queue is half full no deferrable message is sent, because a session blocked on a full queue would not
/// notice that the Web Admin has stopped reading.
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

/// In Normal mode the stream stays so long after the welcome and after each job, for jobs to arrive.
const LINGER: Duration = Duration::from_secs(2);

/// Timeout for the welcome. The Web Admin's database may be busy with other sites' batches.
const WELCOME_TIMEOUT: Duration = Duration::from_secs(60);

/// Timeout for one commit on behalf of the link.
pub(super) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How a session ended.
pub(super) enum UpstreamSessionEnd {
    /// Normal mode: the server has what waited for it; the next check-in is due later.
    CheckedIn {
        /// When.
        next: Duration,
    },
    /// Another mode, enrolment or privacy mask was committed.
    Changed,
    /// The server does not want this cluster, node or epoch; with the epoch that it prefers to ours, else 0.
    Refused(String, u64),
    /// The Web Admin has its lost readings again. The next stream continues with the outbox.
    Replayed,
    /// The connection broke.
    Lost,
}

/// The settings in force, or the defaults where this version cannot read them.
pub(super) fn settings(cluster: &Cluster) -> Arc<Settings> {
    cluster.settings().ok().flatten().unwrap_or_default()
}

/// The mode in force: what the Web Admin asked for last, else what the settings say.
pub(super) fn mode(cluster: &Cluster) -> UpstreamMode {
    let asked = rows::meta(&cluster.view()).map(|meta| meta.upstream_mode).unwrap_or_default();
    match asked.as_str() {
        "normal" => UpstreamMode::Normal,
        "service" => UpstreamMode::Service,
        _ => settings(cluster).upstream.mode,
    }
}

/// One stream.
pub(super) struct UpstreamSession {
    cluster: Cluster,
    tools: UpstreamContext,
    epoch: Epoch,
    mode: UpstreamMode,
    /// With the address of this stream.
    pub(super) enroll: Enroll,
}

/// A stream after the Web Admin's welcome.
struct ActiveSession {
    session: UpstreamSession,
    up: mpsc::Sender<FromSite>,
    window: SendWindow,
    deltas: DeltaSender,
    /// The last outbox entry at the time of the welcome, and the last that the Web Admin confirmed. A
    /// check-in waits only for these, because a busy site always has another entry.
    pending_at_welcome: u64,
    received: u64,
    /// Since the welcome or the last job.
    quiet_since: std::time::Instant,
    /// The last check-in, and when it was sent.
    last_check_in: Option<(CheckIn, std::time::Instant)>,
    /// The plan, and how many units it has.
    units: (Epoch, u64),
    /// Members whose certificates were asked for last, and when.
    signing: Option<(Vec<u64>, std::time::Instant)>,
    jobs: JobRunner,
    reporter: SiteReporter,
    mask: OutboundMask,
    /// Support bundles that jobs want.
    bundles: BundleUploader,
    releases: ReleaseRequests,
    /// What the Web Admin said at the welcome of the alerts that it holds open; empty once it was compared with ours.
    open_alerts: Bytes,
}

impl UpstreamSession {
    pub(super) fn new(tools: UpstreamContext, epoch: Epoch, mode: UpstreamMode, enroll: Enroll) -> Self {
        UpstreamSession { cluster: tools.cluster.clone(), tools, epoch, mode, enroll }
    }

    /// Runs the stream until it ends; `connected` is called when the server has welcomed it, with what a human should know,
    /// and the last entry that the server has and this cluster never made, else 0.
    pub(super) async fn run(
        self,
        channel: Channel,
        mut connected: impl FnMut(String, u64),
    ) -> anyhow::Result<UpstreamSessionEnd> {
        let (up, outward) = mpsc::channel(SEND_QUEUE_CAPACITY);
        let me = self.cluster.me();
        if let Err(error) = self.cluster.ensure_job_key().await {
            tracing::debug!(%error, "no job key yet");
        }
        let support = jobs::support(&self.cluster)?;
        let mask = OutboundMask::new(&rows::meta(&self.cluster.view())?);
        let hello = Up::Hello(Hello {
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
        });
        up.send(FromSite { epoch: self.epoch.0, what: Some(hello) }).await.context("say hello")?;
        let mut client = LinkClient::new(channel).send_compressed(CompressionEncoding::Zstd);
        let open = client.stream(ReceiverStream::new(outward));
        let mut down = match tokio::time::timeout(WELCOME_TIMEOUT, open).await {
            Err(_) => anyhow::bail!("the Web Admin does not welcome the stream"),
            Ok(Err(status)) => return classify_rejection(&status),
            Ok(Ok(answer)) => answer.into_inner(),
        };
        let first = tokio::time::timeout(WELCOME_TIMEOUT, down.message()).await;
        let welcome = match first.context("wait for the welcome")? {
            Ok(Some(ToSite { what: Some(Down::Welcome(welcome)), at_ms })) => {
                self.cluster.timing().record_web_admin_clock(at_ms);
                welcome
            }
            Ok(Some(ToSite { what: Some(Down::Refused(refused)), .. })) => {
                return Ok(UpstreamSessionEnd::Refused(refused.reason, refused.epoch));
            }
            Ok(_) => anyhow::bail!("the Web Admin ended the link before its welcome"),
            Err(status) => return classify_rejection(&status),
        };
        address::handle_welcome(&self.cluster, &self.enroll.url).await?;
        if let Some(request) = &welcome.replay {
            return resume::replay(&self.cluster, request, (self.epoch, mask.bits), &up, &mut down).await;
        }
        if !welcome.ticket.is_empty() {
            resume::keep(&self.cluster, Update::Ticket(welcome.ticket.clone())).await;
        }
        if !welcome.removals_sha256.is_empty() {
            let kept = Up::Removals(quire_coordinator::upstream::resume::row(&self.cluster.view())?.removals);
            up.send(FromSite { epoch: self.epoch.0, what: Some(kept) })
                .await
                .context("send to the Web Admin")?;
        }
        let meta = rows::meta(&self.cluster.view())?;
        let owed = meta.outbox_next.saturating_sub(1);
        let mut window = SendWindow::new(meta.outbox_acked + 1);
        window.handle_appended(owed);
        // A Web Admin that has nothing of this cluster takes it from wherever its outbox begins.
        let through = if welcome.through == 0 { meta.outbox_acked } else { welcome.through };
        if let Err(error) = window.handle_welcome(through) {
            return Ok(UpstreamSessionEnd::Refused(error.to_string(), 0));
        }
        tracing::info!(epoch = %self.epoch, through, "upstream link");
        if through > owed {
            let detail = format!(
                "put back to an earlier day: it made {owed} entries, and the Web Admin has {through}"
            );
            tracing::warn!(%detail, "this cluster goes on from there, and the Web Admin keeps what it has");
            connected(detail, through);
        } else {
            connected(String::new(), 0);
        }
        let bundles = BundleUploader::new(self.tools.bundler.clone());
        let mut welcomed = ActiveSession {
            jobs: JobRunner::new(self.tools.clone()),
            reporter: SiteReporter::new(&self.tools, &welcome, support),
            releases: ReleaseRequests::new(self.tools.chunks.clone(), welcome.serves_releases),
            mask,
            session: self,
            up,
            window,
            deltas: DeltaSender::new(welcome.accepts_deltas),
            pending_at_welcome: owed,
            received: meta.outbox_acked,
            quiet_since: clock::monotonic(),
            last_check_in: None,
            units: (Epoch(0), 0),
            signing: None,
            bundles,
            open_alerts: welcome.open_alerts,
        };
        let ended = welcomed.run_loop(&mut down).await?;
        let waits = welcomed.window.poll_timeout().is_some();
        if matches!(ended, UpstreamSessionEnd::Lost) && waits && welcomed.received == meta.outbox_acked {
            // No success: the same would be sent again at once, and again.
            anyhow::bail!("the link ended before the Web Admin stored anything of what it was sent");
        }
        Ok(ended)
    }
}

/// Maps the status codes with which the Web Admin refuses a site. Any other failure is temporary.
fn classify_rejection(status: &Status) -> anyhow::Result<UpstreamSessionEnd> {
    match status.code() {
        Code::PermissionDenied | Code::Unauthenticated => {
            Ok(UpstreamSessionEnd::Refused(status.message().to_owned(), 0))
        }
        _ => anyhow::bail!("the Web Admin cannot take the link now: {}", status.message()),
    }
}

impl ActiveSession {
    async fn run_loop(&mut self, down: &mut Streaming<ToSite>) -> anyhow::Result<UpstreamSessionEnd> {
        let mut look = tokio::time::interval(OUTBOX_POLL_INTERVAL);
        let mut sign = tokio::time::interval(CERTIFICATE_POLL_INTERVAL);
        let mut alive = tokio::time::interval(CHECK_IN_POLL_INTERVAL);
        let mut report = tokio::time::interval(REPORT_POLL_INTERVAL);
        report.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.send_batches().await?;
            self.send_deferred_results().await?;
            self.commit_ack().await;
            if let Some(ended) = self.end_if_due().await? {
                return Ok(ended);
            }
            let room = self.up.capacity() > SEND_QUEUE_CAPACITY / 2;
            tokio::select! {
                message = down.message() => match message {
                    Ok(Some(ToSite { what, at_ms })) => {
                        self.session.cluster.timing().record_web_admin_clock(at_ms);
                        if let Some(ended) = self.handle(what).await? {
                            return Ok(ended);
                        }
                    }
                    Ok(None) | Err(_) => return Ok(UpstreamSessionEnd::Lost),
                },
                _ = look.tick() => if self.window.is_stalled(clock::monotonic_millis()) {
                    // The connection lives and the server behind it does not.
                    return Ok(UpstreamSessionEnd::Lost);
                },
                step = self.bundles.next(), if room => {
                    self.quiet_since = clock::monotonic();
                    self.send(step).await?;
                }
                Some(request) = self.releases.next(), if room => self.send(Up::ReleaseRequest(request)).await?,
                () = self.jobs.wait_for_read() => {}
                _ = report.tick(), if room => self.send_report(false).await?,
                _ = sign.tick(), if room => self.ask_for_certificates().await?,
                _ = alive.tick(), if room => self.check_in().await?,
            }
        }
    }

    /// Every message after the hello passes here, and so through the privacy mask.
    async fn send(&self, mut what: Up) -> anyhow::Result<()> {
        self.mask.apply(&self.session.cluster.view(), &mut what)?;
        let message = FromSite { epoch: self.session.epoch.0, what: Some(what) };
        self.up.send(message).await.context("send to the Web Admin")
    }

    /// Commits what the server stored, so that another leader does not send it again.
    async fn commit_ack(&mut self) {
        let Some(through) = self.window.take_ack() else { return };
        let sent_bytes = rows::meta(&self.session.cluster.view()).map_or(0, |meta| traffic::to_commit(&meta));
        let command = Kind::Ack(Ack { claim: self.session.epoch.0, through, sent_bytes });
        if let Err(error) = self.session.cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
            // The server makes up for it: it knows what is sent again.
            tracing::debug!(%error, through, "acknowledgement not committed");
            let acked = rows::meta(&self.session.cluster.view()).map_or(0, |meta| meta.outbox_acked);
            self.window.handle_ack_failed(acked);
        } else {
            traffic::mark_committed(sent_bytes);
        }
    }

    async fn send_batches(&mut self) -> anyhow::Result<()> {
        let tables = self.session.cluster.view();
        let meta = rows::meta(&tables)?;
        if meta.mask != self.mask.bits {
            // The next stream's hello tells the Web Admin of the mask first.
            return Ok(());
        }
        self.window.handle_appended(meta.outbox_next.saturating_sub(1));
        if let Some(held) = self.deltas.release() {
            self.send(held).await?;
        }
        while let Some(want) = self.window.next_batch().filter(|_| !self.deltas.is_waiting()) {
            let (entries, through) = outbox_batch(&tables, want)?;
            let batch = self.deltas.encode(&tables, &meta, Batch { first_seq: want.from, entries });
            self.send(batch).await?;
            self.window.handle_sent(through, clock::monotonic_millis());
        }
        if self.window.has_sent_all() {
            let held = std::mem::take(&mut self.open_alerts);
            if let Some(open) = alerts::open_alerts_if_different(&tables, &held)? {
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
        let now = mode(&self.session.cluster);
        let meta = rows::meta(&self.session.cluster.view())?;
        let is_same = meta.upstream.as_ref() == Some(&self.session.enroll) && meta.mask == self.mask.bits;
        if now != self.session.mode || !is_same {
            self.send(Up::Goodbye(Goodbye {})).await?;
            return Ok(Some(UpstreamSessionEnd::Changed));
        }
        let quiet = now == UpstreamMode::Normal
            && clock::monotonic().duration_since(self.quiet_since) > LINGER
            && self.bundles.is_idle()
            && self.jobs.is_idle()
            && self.reporter.is_idle();
        if quiet && self.received >= self.pending_at_welcome {
            self.send(Up::Goodbye(Goodbye {})).await?;
            let every = settings(&self.session.cluster).upstream.check_in_ms;
            let next = Duration::from_millis(every).min(self.reporter.max_check_in_interval());
            return Ok(Some(UpstreamSessionEnd::CheckedIn { next }));
        }
        Ok(None)
    }

    async fn handle(&mut self, what: Option<Down>) -> anyhow::Result<Option<UpstreamSessionEnd>> {
        match what {
            Some(Down::Received(received)) => {
                if let Err(error) = self.window.handle_received(received.through) {
                    return Ok(Some(UpstreamSessionEnd::Refused(error.to_string(), 0)));
                }
                if self.received < self.pending_at_welcome {
                    // What else is due may stand behind it.
                    self.quiet_since = clock::monotonic();
                }
                self.received = received.through;
                self.deltas.handle_received(received.through);
            }
            Some(Down::Resend(resend)) => {
                // Under a new mask this stream is about to end, and the next one sends the entries.
                if rows::meta(&self.session.cluster.view())?.mask == self.mask.bits
                    && let Some(batch) = self.deltas.handle_resend(resend.first_seq)
                {
                    self.send(Up::Batch(batch)).await?;
                }
            }
            Some(Down::Signed(signed)) => {
                let identities = signed
                    .certificates
                    .into_iter()
                    .map(|issued| UpstreamIdentity {
                        node: issued.node,
                        certificate_der: issued.certificate_der,
                    })
                    .collect();
                let command = Kind::PutUpstreamIdentities(PutUpstreamIdentities { identities });
                if let Err(error) = self.session.cluster.propose_as_leader(command, COMMIT_TIMEOUT).await {
                    tracing::debug!(%error, "certificates not committed; they are asked for again");
                }
            }
            Some(Down::Job(job)) => return self.handle_job(job).await,
            Some(Down::Refused(refused)) => return Ok(Some(UpstreamSessionEnd::Refused(refused.reason, 0))),
            Some(Down::Removals(list)) => resume::keep(&self.session.cluster, Update::Removals(list)).await,
            Some(Down::ReleaseChunk(chunk)) => self.releases.handle_chunk(chunk),
            // A second welcome, or a message of a newer version.
            Some(Down::Welcome(_) | Down::HistoryStored(_)) | None => {}
        }
        Ok(None)
    }

    async fn handle_job(&mut self, job: Job) -> anyhow::Result<Option<UpstreamSessionEnd>> {
        let mut job = self.jobs.decrypt(job);
        privacy::resolve_job(&self.session.cluster.view(), &mut job)?;
        match self.jobs.start(job).await {
            JobProgress::Ended(result) => {
                self.send_report(result.ok).await?;
                self.send(Up::JobResult(result)).await?;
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
            if result.ok && result.read.is_none() {
                self.send_report(true).await?;
            }
            self.send(Up::JobResult(result)).await?;
            self.quiet_since = clock::monotonic();
        }
        Ok(())
    }

    /// Sends the site report if it changed. After a job it precedes the result, so that whoever waits for the
    /// job then sees its effect.
    async fn send_report(&mut self, after_job: bool) -> anyhow::Result<()> {
        let was_idle = self.reporter.is_idle();
        if let Some(update) = self.reporter.poll(after_job).await? {
            self.send(Up::Status(update)).await?;
            // A check-in lingers for its first report and for the checks, but not for a whole sweep.
            if !was_idle {
                self.quiet_since = clock::monotonic();
            }
        }
        Ok(())
    }

    async fn ask_for_certificates(&mut self) -> anyhow::Result<()> {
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
        let asked = self.signing.as_ref().is_some_and(|(before, at)| {
            *before == nodes && clock::monotonic().duration_since(*at) < CERTIFICATE_RETRY_INTERVAL
        });
        if !nodes.is_empty() && !asked {
            self.send(Up::Sign(SignRequest { requests })).await?;
            self.signing = Some((nodes, clock::monotonic()));
        }
        Ok(())
    }

    /// Says how the cluster is, when that changed or was said long ago.
    async fn check_in(&mut self) -> anyhow::Result<()> {
        let tables = self.session.cluster.view();
        let meta = rows::meta(&tables)?;
        let count = |n: usize| u32::try_from(n).unwrap_or(u32::MAX);
        let nodes: Vec<u64> = rows::members(&tables)?.into_iter().map(|member| member.id).collect();
        let now = CheckIn {
            at_ms: clock::now().0,
            members: count(nodes.len()),
            alive: count(meta.heard.len()),
            devices: rows::active_device_count(&meta),
            units: planner::count_units(&tables, Epoch(meta.plan_epoch), &mut self.units)?,
            pending: rows::outbox_pending(&meta),
            nodes,
        };
        let told = |said: &CheckIn| (said.nodes.clone(), said.alive, said.devices, said.units);
        let news = self.last_check_in.as_ref().is_none_or(|(said, at)| {
            told(said) != told(&now) || clock::monotonic().duration_since(*at) >= CHECK_IN_INTERVAL
        });
        if news {
            self.send(Up::CheckIn(now.clone())).await?;
            self.last_check_in = Some((now, clock::monotonic()));
        }
        Ok(())
    }
}

/// Reads a batch of entries from the first wanted number on, always at least one, and returns it with the
/// last number that it covers. Numbers without an entry are superseded, and one small entry marks each run of
/// them.
///
/// # Errors
/// When the store fails.
pub fn outbox_batch(tables: &impl TableRead, want: BatchRange) -> anyhow::Result<(Vec<Bytes>, u64)> {
    let mut entries: Vec<Bytes> = Vec::new();
    let (mut next, mut bytes) = (want.from, 0);
    let gap = |from: u64, through: u64| {
        let entry = OutboxEntry { seq: from, superseded_through: through, ..OutboxEntry::default() };
        Bytes::from(entry.encode_to_vec())
    };
    let most = usize::try_from(MAX_BATCH_ENTRIES).unwrap_or(usize::MAX);
    let meta = rows::meta(tables)?;
    for (seq, entry) in outbox::pending_entries(tables, want.from, most)? {
        let entry = privacy::mask_entry(tables, &meta, entry)?;
        bytes += entry.len();
        if bytes > MAX_BATCH_BYTES && !entries.is_empty() {
            return Ok((entries, next - 1));
        }
        if seq > next {
            entries.push(gap(next, seq - 1));
        }
        entries.push(entry);
        next = seq + 1;
    }
    if entries.is_empty() {
        entries.push(gap(want.from, want.through));
        next = want.through + 1;
    }
    Ok((entries, next - 1))
}

/// Whether a member has no certificate, or less than a third of its certificate's life is left: the Web Admin signs another
/// one for the same key.
fn needs_certificate(certificate: &[u8], now: Millis) -> bool {
    let said = tls::parse_cert(certificate).map(|(said, _)| said);
    said.is_none_or(|said| said.until.0.saturating_sub(now.0) < said.until.0.saturating_sub(said.from.0) / 3)
}

#[cfg(test)]
mod tests {
    use super::*;
    use quire_coordinator::store::rows::number_key;
    use quire_coordinator::store::tables::{MemoryTables, Table};

    #[test]
    fn a_certificate_is_asked_for_again_before_it_ends() {
        let authority = tls::ClusterCa::generate("web admin").unwrap();
        let names =
            tls::CertNames { common_name: "n".into(), dns: "n.quire".into(), uri: "quire://n".into() };
        let request = tls::TlsKeyPair::generate().unwrap().signing_request("n").unwrap();
        let (from, until): (Millis, Millis) =
            ("1970-01-01T00:00:00Z".parse().unwrap(), "2030-01-01T00:00:00Z".parse().unwrap());
        let certificate = authority.sign(&request, &names, until).unwrap();
        assert!(needs_certificate(&[], from) && !needs_certificate(&certificate, from));
        assert!(!needs_certificate(&certificate, "2009-12-01T00:00:00Z".parse().unwrap()));
        assert!(needs_certificate(&certificate, "2010-02-01T00:00:00Z".parse().unwrap()));
        assert!(needs_certificate(&certificate, "2031-01-01T00:00:00Z".parse().unwrap()));
    }

    #[test]
    fn numbers_without_an_entry_are_said_to_be_superseded() {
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
        assert_eq!((found.len(), through), (1, 950), "nothing is left behind the last entry");
    }
}
