//! Connections from sites: one gRPC stream per site, opened by the leader that holds the highest claim.
//!
//! This file runs the streams. `listener` accepts connections, `enroll` issues a site's first certificates, and
//! `connect_string` builds the string that a site needs to enrol. `crate::intake` stores the messages.
//! `restore_signs`, `resume` and `notes` handle the recovery from a database restore, and `failures` records failed
//! attempts.
//!
//! The client certificate identifies the caller; the store authorises it, again for every message. A refusal
//! is a message with the reason, after which the stream ends. Malformed bytes end the stream, too. Nothing
//! that a site sends can stop the server or another site's stream.
//!
//! Invariant: a stream with a lower epoch than the highest accepted one is refused. The server checks this in
//! addition to the leader's own claim deadline, because a suspended machine's clock stands still. A recovered
//! cluster continues its epochs and outbox numbers 2^40 higher, so the same check tells it from the cluster
//! that it replaces. Readings that it sends again are recognised by their ids. The one exception is a site's
//! only node after its copy is gone (`crate::intake`).

pub mod connect_string;
pub mod enroll;
mod failures;
pub mod listener;
mod notes;
mod restore_signs;
mod resume;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use prost::bytes::Bytes;
use quire_proto::WIRE_VERSION;
use quire_proto::upstream::{
    Batch, CertificateRequest, DeltaBatch, FromSite, Hello, IssuedCertificate, JobResult, Received, Refused,
    ReleaseChunk, ReleaseRequest, Resend, ResumeState, SignRequest, Signed, ToSite, from_site, link_server,
    to_site,
};
use tokio::sync::{Notify, OnceCell, Semaphore, mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status, Streaming};

use crate::authority::{self, AdminCa, SiteIdentity};
use crate::bundles::receive_bundle_part;
use crate::clock;
use crate::database::{AdminStoreError, QUICK_QUERY_TIMEOUT};
use crate::intake::admission::MAX_CERT_REQUESTS;
use crate::intake::batch::BatchReceipt;
use crate::intake::{self, admit, delta_bases, reconcile_alerts, store_batch};
use crate::jobs::{ServerJobKey, close_job, put_report_delta, put_status, reopen_jobs, take_jobs};
use crate::link::enroll::node_names;
use crate::link::failures::FailedAttempt;
use crate::model::{LinkError, LinkRefusal, SiteKey};
use crate::releases::catalog::read_chunk;
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;
use crate::store::sites::AuthorizedSite;

/// Size limit of a link message: a batch of 5,000 readings of about 1 KiB, with a margin.
pub const MAX_LINK_MESSAGE_BYTES: usize = 16 << 20;
/// Replies that the site has not read yet, a few bytes each except for jobs. When the queue is full, the
/// stream reads no further message, which slows the site down.
const MAX_QUEUED_REPLIES: usize = 32;
/// How many of the queued replies may be chunks of a release, of up to 256 KiB each.
const MAX_QUEUED_CHUNKS: usize = 4;
/// Timeout for the `Hello`, which a leader sends with its first packet.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for the database work of one message. A full batch takes seconds, or minutes if the database is far away.
/// Without it, a stream would wait for ever for a database server that vanished, and block others that need its
/// connection.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Length limit of the names and keywords in a `Hello`.
const MAX_NAME_BYTES: usize = 256;

/// The live streams, and the state that they share.
#[derive(Debug)]
pub struct LinkRegistry {
    authority: Arc<AdminCa>,
    job_key: ServerJobKey,
    store: AdminStore,
    stop: CancellationToken,
    /// The streams by site key. The connection numbers from the store decide which stream is newer, so this lock is
    /// never held during a database call, and one site's locked row cannot block other sites.
    live: Mutex<HashMap<SiteKey, LiveLink>>,
    /// Batches queue here and not for a database connection, so that a `Hello` or a console user waits for at most one
    /// batch.
    batches: Semaphore,
    /// The same for loading the bases of delta batches, which uses a connection of the streams' pool.
    base_loads: Semaphore,
    /// Set once the data directory was checked for signs of a restore.
    restore_checked: OnceCell<()>,
    /// The list of removals that sites should keep.
    removals: watch::Sender<Bytes>,
}

#[derive(Debug)]
struct LiveLink {
    connection: i64,
    /// Cancelled when a newer stream replaces this one.
    end: CancellationToken,
    /// Makes the stream look for jobs and check that it is still current.
    wake: Arc<Notify>,
}

impl LinkRegistry {
    pub fn new(authority: Arc<AdminCa>, store: AdminStore, stop: CancellationToken) -> Self {
        let writers = store.write.options().get_max_connections();
        let batches = Semaphore::new(writers.saturating_sub(1).max(1) as usize);
        let job_key = ServerJobKey::of(&authority);

        LinkRegistry {
            authority,
            job_key,
            store,
            stop,
            live: Mutex::default(),
            batches,
            base_loads: Semaphore::new(1),
            restore_checked: OnceCell::new(),
            removals: watch::Sender::default(),
        }
    }

    /// Runs before the first stream and the first page, so that a restore is recorded before any site catches up or an
    /// ended session is used.
    pub async fn check_for_restore(&self) -> Result<(), AdminStoreError> {
        self.restore_checked.get_or_try_init(|| restore_signs::check(&self.store)).await.copied()
    }

    /// Wakes the streams to look for jobs, revocation and newer streams, which other processes may have written to the
    /// database.
    pub async fn wake(&self) -> Result<(), AdminStoreError> {
        self.check_for_restore().await?;

        let removals = notes::removals(&self.store, &self.authority).await?;
        self.removals.send_if_modified(|before| std::mem::replace(before, removals.clone()) != removals);

        let idle = self.store.idle_links().await?;
        for (site, live) in self.live().iter() {
            if !idle.contains(&(*site, live.connection)) {
                live.wake.notify_one();
            }
        }
        Ok(())
    }

    /// Wakes a site's stream to look for jobs, if this server holds it.
    pub fn wake_site(&self, site: SiteKey) {
        if let Some(live) = self.live().get(&site) {
            live.wake.notify_one();
        }
    }

    fn live(&self) -> MutexGuard<'_, HashMap<SiteKey, LiveLink>> {
        self.live.lock()
    }

    /// Registers a stream and ends the one that it replaces. False if a newer one was registered first.
    fn register(&self, site: SiteKey, stream: LiveLink) -> bool {
        let mut live = self.live();
        if live.get(&site).is_some_and(|other| other.connection > stream.connection) {
            return false;
        }

        if let Some(older) = live.insert(site, stream) {
            older.end.cancel();
        }
        metrics::gauge!("quire_admin_links").set(live.len() as f64);

        true
    }

    fn remove(&self, link: AdmittedLink) {
        let mut live = self.live();
        if live.get(&link.site).is_some_and(|live| live.connection == link.connection) {
            live.remove(&link.site);
            metrics::gauge!("quire_admin_links").set(live.len() as f64);
        }
    }

    async fn unregister(&self, link: AdmittedLink) {
        self.remove(link);
        let delete_row = async { Ok(self.store.remove_link(link).await?) };
        if let Err(StreamEnd::Failed(error)) = with_timeout(delete_row).await {
            tracing::error!(
                %error,
                "cannot record a disconnect in the database: the site may still be shown as connected. No \
                 readings are lost"
            );
        }
    }
}

/// The service that answers `Stream`.
#[derive(Debug)]
pub struct LinkService(pub Arc<LinkRegistry>);

#[tonic::async_trait]
impl link_server::Link for LinkService {
    type StreamStream = ReceiverStream<Result<ToSite, Status>>;

    async fn stream(
        &self,
        request: Request<Streaming<FromSite>>,
    ) -> Result<Response<Self::StreamStream>, Status> {
        let certificates = request.peer_certs();
        let identity = certificates
            .as_ref()
            .and_then(|certificates| certificates.first())
            .and_then(authority::identity)
            .ok_or_else(|| Status::unauthenticated("the link needs a site's certificate: enrol first"))?;

        let unavailable = |error: AdminStoreError| {
            tracing::error!(%error, "cannot look up a connecting site in the database: it will try again");
            Status::unavailable("the database failed")
        };

        self.0.check_for_restore().await.map_err(unavailable)?;
        let Some(site) = resume::admitted_site(&self.0.store, &identity.site).await.map_err(unavailable)?
        else {
            let refusal = resume::refuse_site(&self.0, &identity.site, request.into_inner()).await;
            return Err(refusal.unwrap_or_else(unavailable));
        };

        let (replies, stream) = mpsc::channel(MAX_QUEUED_REPLIES);
        let session = LinkSession {
            registry: Arc::clone(&self.0),
            site,
            identity,
            input: request.into_inner(),
            replies,
            removals: self.0.removals.subscribe(),
            kept_removals: None,
            replay_through: None,
        };

        tokio::spawn(session.run());
        Ok(Response::new(ReceiverStream::new(stream)))
    }
}

/// Why a stream ends.
enum StreamEnd {
    /// The site left or its connection broke.
    Gone(String),
    /// The server stops.
    Stopping,
    Refused(LinkRefusal),
    Failed(AdminStoreError),
}

impl StreamEnd {
    /// The word to record as the site's failure, if this end is one.
    fn failure(&self) -> Option<&'static str> {
        match self {
            StreamEnd::Gone(_)
            | StreamEnd::Stopping
            | StreamEnd::Refused(LinkRefusal::Replaced { .. } | LinkRefusal::Revoked) => None,
            StreamEnd::Refused(refusal) => Some(refusal.word()),
            StreamEnd::Failed(_) => Some("database"),
        }
    }
}

impl From<LinkError> for StreamEnd {
    fn from(error: LinkError) -> Self {
        match error {
            LinkError::Store(AdminStoreError::Range(number)) => {
                StreamEnd::Refused(LinkRefusal::Malformed(format!("{number} is out of range")))
            }
            LinkError::Store(error) => StreamEnd::Failed(error),
            LinkError::Refused(refusal) => StreamEnd::Refused(refusal),
        }
    }
}

impl From<AdminStoreError> for StreamEnd {
    fn from(error: AdminStoreError) -> Self {
        StreamEnd::Failed(error)
    }
}

/// A stream that was admitted and registered.
struct RegisteredLink {
    link: AdmittedLink,
    /// See [`LiveLink`] for this and `wake`.
    end: CancellationToken,
    wake: Arc<Notify>,
}

/// One stream, from its first message to its end.
struct LinkSession {
    registry: Arc<LinkRegistry>,
    site: AuthorizedSite,
    identity: SiteIdentity,
    input: Streaming<FromSite>,
    replies: mpsc::Sender<Result<ToSite, Status>>,
    removals: watch::Receiver<Bytes>,
    /// The site's list of removals, once it is known.
    kept_removals: Option<Bytes>,
    /// On a stream that carries a replay and nothing else: the last number that was lost.
    replay_through: Option<u64>,
}

impl LinkSession {
    async fn run(mut self) {
        let (end, was_admitted) = match self.admit().await {
            Ok(registered) => {
                let end = self.serve(&registered).await;
                self.registry.unregister(registered.link).await;
                (end, true)
            }
            Err(end) => (end, false),
        };

        if let Some(word) = end.failure() {
            let attempt = FailedAttempt { word, was_admitted };
            let record = failures::record(&self.registry.store, self.site.key, attempt, clock::now());
            if !matches!(tokio::time::timeout(QUICK_QUERY_TIMEOUT, record).await, Ok(Ok(()))) {
                tracing::debug!(site = self.site.name, "cannot record a site's failed connection");
            }
        }

        self.close(end).await;
    }

    /// Waits for the `Hello`, makes this the site's only stream, and sends the `Welcome`.
    async fn admit(&mut self) -> Result<RegisteredLink, StreamEnd> {
        let first = self.first_message().await?;
        let Some(from_site::What::Hello(hello)) = first.what else {
            return Err(malformed("the first message is not a Hello"));
        };
        let resume = self.check_hello(&hello).map_err(StreamEnd::Refused)?;

        let admitted = admit(&self.registry.store, &self.site, &hello, resume, first.epoch, clock::now());
        let (link, mut welcome) = with_timeout(async { Ok(admitted.await?) }).await?;

        if let Err(end) = with_timeout(self.compare_notes(resume, &mut welcome)).await {
            self.registry.unregister(link).await;
            return Err(end);
        }

        let end = CancellationToken::new();
        let wake = Arc::new(Notify::new());
        let live = LiveLink { connection: link.connection, end: end.clone(), wake: Arc::clone(&wake) };
        if !self.registry.register(link.site, live) {
            self.registry.unregister(link).await;
            return Err(StreamEnd::Refused(LinkRefusal::Replaced { highest: link.epoch }));
        }

        tracing::info!(
            site = self.site.name,
            node = hello.node,
            epoch = link.epoch,
            through = welcome.through,
            mode = hello.mode,
            "link opened"
        );
        // The channel is still empty, so this does not block.
        let _ = self.replies.send(Ok(to_site_message(to_site::What::Welcome(welcome)))).await;
        Ok(RegisteredLink { link, end, wake })
    }

    /// Waits up to [`HELLO_TIMEOUT`] for the site's first message.
    async fn first_message(&mut self) -> Result<FromSite, StreamEnd> {
        let stop = self.registry.stop.clone();
        let received = tokio::select! {
            () = stop.cancelled() => return Err(StreamEnd::Stopping),
            received = tokio::time::timeout(HELLO_TIMEOUT, self.input.message()) => received,
        };

        match received {
            Ok(Ok(Some(message))) => Ok(message),
            Ok(Ok(None)) => Err(StreamEnd::Gone("left without a Hello".to_owned())),
            Ok(Err(status)) => Err(StreamEnd::Gone(status.message().to_owned())),
            Err(_) => Err(malformed("no Hello")),
        }
    }

    /// Validates a `Hello`, and returns its `resume`, which every release from 0.3.0 on sends.
    fn check_hello<'h>(&self, hello: &'h Hello) -> Result<&'h ResumeState, LinkRefusal> {
        if hello.wire_version > WIRE_VERSION {
            return Err(LinkRefusal::Version);
        }
        if hello.cluster_id != self.site.cluster_id {
            return Err(LinkRefusal::Cluster);
        }
        if hello.node != self.identity.node {
            return Err(LinkRefusal::Node);
        }
        let resume = hello.resume.as_ref().ok_or(LinkRefusal::Outdated)?;

        if [&hello.node_name, &hello.mode, &hello.version].iter().any(|word| word.len() > MAX_NAME_BYTES) {
            return Err(LinkRefusal::Malformed("a name in the Hello is too long".to_owned()));
        }
        if resume.url.len().max(resume.next_url.len()) > 2 * MAX_NAME_BYTES {
            return Err(LinkRefusal::Malformed("an address in the Hello is too long".to_owned()));
        }
        Ok(resume)
    }

    /// Handles the site's messages and the registry's wake-ups until the stream ends.
    async fn serve(&mut self, registered: &RegisteredLink) -> StreamEnd {
        let link = registered.link;
        let stop = self.registry.stop.clone();

        let work = async {
            let open = async {
                reopen_jobs(&self.registry.store, link.site).await?;
                self.send_jobs(link).await
            };
            if let Err(end) = with_timeout(open).await {
                return end;
            }

            loop {
                let step = tokio::select! {
                    () = registered.wake.notified() => with_timeout(self.handle_wake_up(link)).await,
                    Ok(()) = self.removals.changed() => with_timeout(self.send_removals()).await,
                    message = self.input.message() => match message {
                        Ok(Some(message)) => with_timeout(self.handle(link, message)).await,
                        Ok(None) => Err(StreamEnd::Gone("the site closed the stream".to_owned())),
                        Err(status) => Err(StreamEnd::Gone(status.message().to_owned())),
                    },
                };
                if let Err(end) = step {
                    return end;
                }
            }
        };

        tokio::select! {
            biased;
            () = stop.cancelled() => StreamEnd::Stopping,
            () = registered.end.cancelled() => StreamEnd::Refused(LinkRefusal::Replaced { highest: link.epoch }),
            end = work => end,
        }
    }

    async fn handle(&mut self, link: AdmittedLink, message: FromSite) -> Result<(), StreamEnd> {
        if message.epoch != link.epoch {
            return Err(StreamEnd::Refused(LinkRefusal::Epoch { highest: link.epoch }));
        }

        let what = message.what.ok_or_else(|| malformed("a message without content"))?;

        match what {
            from_site::What::History(page) => self.receive_history(link, &page).await,
            from_site::What::Removals(list) => self.receive_removals(list).await,
            from_site::What::Hello(_) => Err(malformed("a second Hello")),
            from_site::What::Batch(batch) => self.receive_batch(link, &batch).await,
            from_site::What::DeltaBatch(batch) => self.receive_delta_batch(link, &batch).await,
            from_site::What::CheckIn(check_in) => {
                let has_copy = intake::check_in(&self.registry.store, link, &check_in, clock::now()).await?;
                // Only a cluster that names its banned nodes can store this problem.
                if has_copy && check_in.banned.is_some() {
                    self.reply(to_site::What::CopyRefused(true)).await
                } else {
                    Ok(())
                }
            }
            from_site::What::Sign(request) => self.sign(link, &request).await,
            from_site::What::Bundle(part) => {
                Ok(receive_bundle_part(&self.registry.store, link, part, clock::now()).await?)
            }
            from_site::What::OpenAlerts(open) => {
                Ok(reconcile_alerts(&self.registry.store, link, open.ids, clock::now()).await?)
            }
            from_site::What::JobResult(result) => self.close_job(link, &result).await,
            from_site::What::Status(status) => {
                Ok(put_status(&self.registry.store, link, &status, clock::now()).await?)
            }
            from_site::What::ReportDelta(delta) => {
                let fits = put_report_delta(&self.registry.store, link, &delta, clock::now()).await?;
                if fits { Ok(()) } else { self.reply(to_site::What::ResendReport(true)).await }
            }
            from_site::What::ReleaseRequest(request) => self.send_chunk(&request).await,
            from_site::What::Goodbye(_) => Err(StreamEnd::Gone("goodbye".to_owned())),
        }
    }

    async fn receive_batch(&mut self, link: AdmittedLink, batch: &Batch) -> Result<(), StreamEnd> {
        let permit = self.registry.batches.acquire().await;
        let receipt =
            store_batch(&self.registry.store, link, batch.first_seq, &batch.entries, clock::now()).await?;
        drop(permit);

        metrics::counter!("quire_admin_readings_stored_total").increment(receipt.stored);
        metrics::counter!("quire_admin_readings_skipped_total").increment(receipt.skipped);
        metrics::counter!("quire_admin_readings_duplicate_total").increment(receipt.duplicates);
        metrics::counter!("quire_admin_readings_conflict_total").increment(receipt.conflicts);
        log_batch(&self.site.name, &receipt);

        self.reply(to_site::What::Received(Received { through: receipt.through })).await
    }

    async fn receive_delta_batch(&mut self, link: AdmittedLink, delta: &DeltaBatch) -> Result<(), StreamEnd> {
        let permit = self.registry.base_loads.acquire().await;
        let bases = delta_bases(&self.registry.store, link.site, delta).await?;
        drop(permit);

        let Some(batch) = quire_proto::delta::decode(delta, bases) else {
            metrics::counter!("quire_admin_delta_batches_resent_total").increment(1);
            return self.reply(to_site::What::Resend(Resend { first_seq: delta.first_seq })).await;
        };

        metrics::counter!("quire_admin_delta_batches_total").increment(1);
        self.receive_batch(link, &batch).await
    }

    /// Signs certificates for the site's own nodes. An invalid request is skipped, so that the other nodes still get
    /// theirs.
    async fn sign(&mut self, link: AdmittedLink, request: &SignRequest) -> Result<(), StreamEnd> {
        self.registry.store.check_link(link).await?;
        if request.requests.len() > MAX_CERT_REQUESTS {
            return Err(malformed("too many certificate requests"));
        }

        let mut certificates = Vec::new();
        let mut signed = Vec::new();
        for csr in &request.requests {
            match self.sign_request(csr) {
                Ok(der) => {
                    certificates
                        .push(IssuedCertificate { node: csr.node, certificate_der: Bytes::from(der) });
                    signed.push(csr.clone());
                }
                Err(reason) => {
                    tracing::warn!(
                        site = self.site.name,
                        node = csr.node,
                        reason,
                        "certificate request refused: this node gets no new certificate for connecting to \
                         the Web Admin. The site's other nodes are not affected"
                    );
                }
            }
        }

        self.registry.store.put_certified_nodes(link.site, &node_names(&signed), clock::now()).await?;
        self.reply(to_site::What::Signed(Signed { certificates })).await
    }

    /// Returns the certificate in DER, or the reason for refusing it.
    fn sign_request(&self, csr: &CertificateRequest) -> Result<Vec<u8>, String> {
        let authority = &self.registry.authority;
        let verified = authority.verify_csr(csr.node, &csr.csr_der).map_err(|error| error.to_string())?;
        if csr.name.len() > MAX_NAME_BYTES || i64::try_from(csr.node).is_err() {
            return Err("name too long or number out of range".to_owned());
        }

        authority.sign(&verified, &self.identity.site, clock::now()).map_err(|error| format!("{error:#}"))
    }

    async fn close_job(&mut self, link: AdmittedLink, result: &JobResult) -> Result<(), StreamEnd> {
        let was_open = close_job(&self.registry.store, link, result, clock::now()).await?;
        if !was_open {
            tracing::warn!(
                site = self.site.name,
                "ignored the result of a job that is unknown or has ended: no action is needed"
            );
        }
        Ok(())
    }

    /// A site that does not read its replies gets empty chunks, so that its queue stays small.
    async fn send_chunk(&mut self, request: &ReleaseRequest) -> Result<(), StreamEnd> {
        let queued = MAX_QUEUED_REPLIES - self.replies.capacity();
        let chunk = if queued < MAX_QUEUED_CHUNKS {
            read_chunk(&self.registry.store, request).await?
        } else {
            ReleaseChunk { offset: request.offset, ..ReleaseChunk::default() }
        };

        self.reply(to_site::What::ReleaseChunk(chunk)).await
    }

    async fn handle_wake_up(&mut self, link: AdmittedLink) -> Result<(), StreamEnd> {
        self.registry.store.check_link(link).await?;
        self.send_jobs(link).await
    }

    async fn send_jobs(&mut self, link: AdmittedLink) -> Result<(), StreamEnd> {
        if self.replay_through.is_some() {
            return Ok(());
        }

        for job in take_jobs(&self.registry.store, link.site, &self.registry.job_key, clock::now()).await? {
            tracing::info!(site = self.site.name, job = job.id, "job sent");
            self.reply(to_site::What::Job(job)).await?;
        }
        Ok(())
    }

    async fn reply(&self, what: to_site::What) -> Result<(), StreamEnd> {
        let sent = self.replies.send(Ok(to_site_message(what))).await;
        sent.map_err(|_| StreamEnd::Gone("the connection is closed".to_owned()))
    }

    /// Logs the end and sends the final message, without waiting for a site that no longer reads.
    async fn close(self, end: StreamEnd) {
        let site = &self.site.name;
        let last = match end {
            StreamEnd::Gone(why) => {
                tracing::info!(site, why, "link closed");
                return;
            }
            StreamEnd::Stopping => Err(Status::unavailable("the Web Admin is stopping")),
            StreamEnd::Refused(refusal) => {
                tracing::warn!(
                    site,
                    node = self.identity.node,
                    %refusal,
                    "link refused: the Web Admin closed this node's connection. If this repeats, run `quire \
                     doctor` at the site"
                );
                metrics::counter!("quire_admin_refused_total", "reason" => refusal.word()).increment(1);
                let refused = Refused { reason: refusal.to_string(), epoch: refusal.highest() };
                Ok(to_site_message(to_site::What::Refused(refused)))
            }
            StreamEnd::Failed(error) => {
                tracing::error!(site, %error, "link failed with a database error: the site will reconnect");
                Err(Status::unavailable("the database failed"))
            }
        };

        let _ = self.replies.try_send(last);
    }
}

async fn with_timeout<T>(step: impl Future<Output = Result<T, StreamEnd>>) -> Result<T, StreamEnd> {
    match tokio::time::timeout(STEP_TIMEOUT, step).await {
        Ok(result) => result,
        Err(elapsed) => Err(StreamEnd::Failed(sqlx::Error::Io(elapsed.into()).into())),
    }
}

fn malformed(what: &str) -> StreamEnd {
    StreamEnd::Refused(LinkRefusal::Malformed(what.to_owned()))
}

fn to_site_message(what: to_site::What) -> ToSite {
    ToSite { what: Some(what), at_ms: clock::now().0 }
}

/// Log message for readings whose ids belong to other stored readings. Tests of whole clusters look for it.
pub const LOG_CONFLICTS: &str = "readings with reused ids are kept aside: check for a copied collector";
/// Log message for stored readings that arrived again under a new outbox number.
pub const LOG_DUPLICATES: &str = "stored readings came again and were skipped";

/// Logs the conflicts and duplicates of a batch.
fn log_batch(site: &str, receipt: &BatchReceipt) {
    let BatchReceipt { duplicates, conflicts, .. } = *receipt;

    if conflicts > 0 {
        tracing::warn!(site, conflicts, "{LOG_CONFLICTS}");
    }
    if duplicates > 0 {
        // Normal after each new registration: the site starts by sending its whole outbox.
        tracing::info!(site, duplicates, "{LOG_DUPLICATES}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_readings_are_logged_as_info_and_conflicting_ones_as_a_warning() {
        let log_of = |receipt: BatchReceipt| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
            tracing::subscriber::with_default(log, || log_batch("acme", &receipt));
            std::fs::read_to_string(file.path()).unwrap()
        };

        let duplicates_log = log_of(BatchReceipt { duplicates: 7, ..BatchReceipt::default() });
        assert!(
            duplicates_log.contains("INFO")
                && duplicates_log.contains("duplicates=7")
                && !duplicates_log.contains("WARN"),
            "{duplicates_log}"
        );

        assert!(log_of(BatchReceipt { conflicts: 1, ..BatchReceipt::default() }).contains("WARN"));
        assert_eq!(log_of(BatchReceipt { stored: 9, ..BatchReceipt::default() }), "");
    }
}
