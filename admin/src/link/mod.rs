//! Connections from sites: one gRPC stream per site, opened by the leader that holds the highest claim.
//!
//! This file runs the streams. `listener` accepts connections, `enroll` issues a site's first certificates, and
//! `connect_string` writes what a site needs for that. `crate::intake` stores the messages.
//! `restore_signs`, `resume` and `notes` serve the recovery from a restore, and `failures` records failed attempts.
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
pub(crate) mod enroll;
mod failures;
pub(crate) mod listener;
mod notes;
mod restore_signs;
mod resume;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prost::bytes::Bytes;
use quire_proto::WIRE_VERSION;
use quire_proto::upstream::{
    Batch, DeltaBatch, FromSite, Hello, IssuedCertificate, JobResult, Received, Refused, ReleaseChunk,
    ReleaseRequest, Resend, SignRequest, Signed, ToSite, from_site, link_server, to_site,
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
use crate::jobs::{ServerJobKey, close_job, put_status, reopen_jobs, take_jobs};
use crate::link::enroll::node_names;
use crate::link::failures::FailedAttempt;
use crate::model::{LinkError, LinkRefusal};
use crate::releases::catalog::read_chunk;
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;
use crate::store::sites::AuthorizedSite;

/// Size limit of a link message: a batch of 5,000 readings of about 1 KiB, with a margin.
pub(crate) const MAX_LINK_MESSAGE_BYTES: usize = 16 << 20;
/// Replies that the site has not read yet, a few bytes each except for jobs. When the queue is full, the
/// stream reads no further message, which slows the site down.
const MAX_QUEUED_REPLIES: usize = 32;
/// Of these, parts of a release, of up to 256 KiB each.
const MAX_QUEUED_CHUNKS: usize = 4;
/// A leader says Hello with its first packet.
const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// What a message asks of the database; a full batch takes seconds, some minutes where each question has a long way. A
/// server that vanished without a word would be waited for for ever, and others for the connection.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// Length limit of the names and keywords in a `Hello`.
const MAX_NAME_BYTES: usize = 256;

/// The live streams, and the state that they share.
#[derive(Debug)]
pub(crate) struct LinkRegistry {
    authority: Arc<AdminCa>,
    job_key: ServerJobKey,
    store: AdminStore,
    stop: CancellationToken,
    /// By site key. The store's numbers say which stream is the newer one: nobody holds this while the database works, so
    /// that one site's locked row keeps no other out.
    live: Mutex<HashMap<i64, LiveLink>>,
    /// Batches wait here and not for a connection, so that a Hello or a person waits for one of them at most.
    batches: Semaphore,
    /// The same for loading the bases of delta batches, which uses a connection of the streams' pool.
    base_loads: Semaphore,
    /// Set once the data directory was checked for signs of a restore.
    checked: OnceCell<()>,
    /// The list of removals that sites should keep.
    removals: watch::Sender<Bytes>,
}

#[derive(Debug)]
struct LiveLink {
    connection: i64,
    end: CancellationToken,
    wake: Arc<Notify>,
}

impl LinkRegistry {
    pub(crate) fn new(authority: Arc<AdminCa>, store: AdminStore, stop: CancellationToken) -> Self {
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
            checked: OnceCell::new(),
            removals: watch::Sender::default(),
        }
    }

    /// Precedes the first stream, so that every site that catches up does so after the restore is recorded.
    async fn check_for_restore(&self) -> Result<(), AdminStoreError> {
        self.checked.get_or_try_init(|| restore_signs::check(&self.store)).await.copied()
    }

    /// Lets streams look for jobs, revocation and newer streams, which other processes may have written to the database.
    pub(crate) async fn wake(&self) -> Result<(), AdminStoreError> {
        self.check_for_restore().await?;
        let removals = notes::removals(&self.store, &self.authority).await?;
        self.removals.send_if_modified(|before| std::mem::replace(before, removals.clone()) != removals);
        let quiet = self.store.idle_links().await?;
        for (site, live) in self.live().iter() {
            if !quiet.contains(&(*site, live.connection)) {
                live.wake.notify_one();
            }
        }
        Ok(())
    }

    /// Lets a site's stream look for jobs, if this server holds it.
    pub(crate) fn wake_site(&self, site: i64) {
        if let Some(live) = self.live().get(&site) {
            live.wake.notify_one();
        }
    }

    fn live(&self) -> MutexGuard<'_, HashMap<i64, LiveLink>> {
        self.live.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a stream and ends the one that it replaces. False if a newer one was registered first.
    fn register(&self, site: i64, this: LiveLink) -> bool {
        let mut live = self.live();
        if live.get(&site).is_some_and(|other| other.connection > this.connection) {
            return false;
        }
        if let Some(older) = live.insert(site, this) {
            older.end.cancel();
        }
        metrics::gauge!("quire_admin_links").set(live.len() as f64);
        true
    }

    fn remove(&self, holder: AdmittedLink) {
        let mut live = self.live();
        if live.get(&holder.site).is_some_and(|live| live.connection == holder.connection) {
            live.remove(&holder.site);
            metrics::gauge!("quire_admin_links").set(live.len() as f64);
        }
    }

    async fn unregister(&self, holder: AdmittedLink) {
        self.remove(holder);
        let left = async { Ok(self.store.remove_link(holder).await?) };
        if let Err(StreamEnd::Failed(error)) = with_timeout(left).await {
            tracing::error!(%error, "note the end of a link");
        }
    }
}

/// The service that answers `Stream`.
#[derive(Debug)]
pub(crate) struct LinkService(pub(crate) Arc<LinkRegistry>);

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
        let failed = |error: AdminStoreError| {
            tracing::error!(%error, "look up a site");
            Status::unavailable("the database failed")
        };
        self.0.check_for_restore().await.map_err(failed)?;
        let Some(site) = self.0.store.authorized_site(&identity.site).await.map_err(failed)? else {
            return Err(resume::refuse_site(&self.0, &identity.site, request.into_inner())
                .await
                .unwrap_or_else(failed));
        };
        let (answers, stream) = mpsc::channel(MAX_QUEUED_REPLIES);
        let session = LinkSession {
            links: Arc::clone(&self.0),
            site,
            identity,
            input: request.into_inner(),
            answers,
            removals: self.0.removals.subscribe(),
            kept_removals: None,
            replay_through: None,
            may_be_behind: false,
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

/// One stream, from its first message to its end.
struct LinkSession {
    links: Arc<LinkRegistry>,
    site: AuthorizedSite,
    identity: SiteIdentity,
    input: Streaming<FromSite>,
    answers: mpsc::Sender<Result<ToSite, Status>>,
    removals: watch::Receiver<Bytes>,
    /// The site's list of removals, once it is known.
    kept_removals: Option<Bytes>,
    /// On a stream that carries a replay and nothing else: the last number that was lost.
    replay_through: Option<u64>,
    /// The site cannot say that the database is behind it, and has sent only its hello.
    may_be_behind: bool,
}

impl LinkSession {
    async fn run(mut self) {
        let (end, was_admitted) = match self.admit().await {
            Ok((holder, end, wake)) => {
                let ended = self.serve(holder, &end, &wake).await;
                self.links.unregister(holder).await;
                (ended, true)
            }
            Err(end) => (end, false),
        };
        let attempt = match &end {
            StreamEnd::Stopping | StreamEnd::Refused(LinkRefusal::Replaced { .. } | LinkRefusal::Revoked) => {
                None
            }
            StreamEnd::Refused(refusal) => {
                Some(FailedAttempt::Refused { word: refusal.word(), was_admitted })
            }
            StreamEnd::Failed(_) => Some(FailedAttempt::Refused { word: "database", was_admitted }),
            StreamEnd::Gone(_) => self.may_be_behind.then_some(FailedAttempt::Empty),
        };
        if let Some(attempt) = attempt {
            let record = failures::record(&self.links.store, self.site.key, attempt, clock::now());
            if !matches!(tokio::time::timeout(QUICK_QUERY_TIMEOUT, record).await, Ok(Ok(()))) {
                tracing::debug!(site = self.site.name, "a failed attempt was not recorded");
            }
        }
        self.close(end).await;
    }

    /// Waits for the Hello and takes the site's place.
    async fn admit(&mut self) -> Result<(AdmittedLink, CancellationToken, Arc<Notify>), StreamEnd> {
        let stop = self.links.stop.clone();
        let first = tokio::select! {
            () = stop.cancelled() => return Err(StreamEnd::Stopping),
            first = tokio::time::timeout(HELLO_TIMEOUT, self.input.message()) => first,
        };
        let first = match first {
            Ok(Ok(Some(first))) => first,
            Ok(Ok(None)) => return Err(StreamEnd::Gone("left without a Hello".to_owned())),
            Ok(Err(status)) => return Err(StreamEnd::Gone(status.message().to_owned())),
            Err(_) => return Err(StreamEnd::Refused(LinkRefusal::Malformed("no Hello".to_owned()))),
        };
        let Some(from_site::What::Hello(hello)) = first.what else {
            return Err(StreamEnd::Refused(LinkRefusal::Malformed(
                "the first message is no Hello".to_owned(),
            )));
        };
        self.check_hello(&hello).map_err(StreamEnd::Refused)?;
        let (end, wake) = (CancellationToken::new(), Arc::new(Notify::new()));
        let admitted = admit(&self.links.store, &self.site, &hello, first.epoch, clock::now());
        let (holder, mut welcome) = with_timeout(async { Ok(admitted.await?) }).await?;
        self.may_be_behind = hello.resume.is_none() && welcome.through > 0;
        if let Some(resume) = &hello.resume
            && let Err(end) = with_timeout(self.compare_notes(resume, &mut welcome)).await
        {
            self.links.unregister(holder).await;
            return Err(end);
        }
        let this = LiveLink { connection: holder.connection, end: end.clone(), wake: Arc::clone(&wake) };
        if !self.links.register(holder.site, this) {
            self.links.unregister(holder).await;
            return Err(StreamEnd::Refused(LinkRefusal::Replaced { highest: holder.epoch }));
        }
        let (site, epoch, through) = (&self.site.name, holder.epoch, welcome.through);
        tracing::info!(site, node = hello.node, epoch, through, mode = hello.mode, "link opened");
        // The channel is empty: this cannot wait.
        let _ = self.answers.send(Ok(answer(to_site::What::Welcome(welcome)))).await;
        Ok((holder, end, wake))
    }

    fn check_hello(&self, hello: &Hello) -> Result<(), LinkRefusal> {
        if hello.wire_version > WIRE_VERSION {
            return Err(LinkRefusal::Version);
        }
        if hello.cluster_id != self.site.cluster_id {
            return Err(LinkRefusal::Cluster);
        }
        if hello.node != self.identity.node {
            return Err(LinkRefusal::Node);
        }
        if [&hello.node_name, &hello.mode, &hello.version].iter().any(|word| word.len() > MAX_NAME_BYTES) {
            return Err(LinkRefusal::Malformed("a name in the Hello is too long".to_owned()));
        }
        if hello.resume.as_ref().is_some_and(|it| it.url.len().max(it.next_url.len()) > 2 * MAX_NAME_BYTES) {
            return Err(LinkRefusal::Malformed("an address in the Hello is too long".to_owned()));
        }
        Ok(())
    }

    async fn serve(&mut self, holder: AdmittedLink, end: &CancellationToken, wake: &Notify) -> StreamEnd {
        let stop = self.links.stop.clone();
        let work = async {
            let open = async {
                reopen_jobs(&self.links.store, holder.site).await?;
                self.send_jobs(holder).await
            };
            if let Err(end) = with_timeout(open).await {
                return end;
            }
            loop {
                let step = tokio::select! {
                    () = wake.notified() => with_timeout(self.handle_wake_up(holder)).await,
                    Ok(()) = self.removals.changed() => with_timeout(self.send_removals()).await,
                    message = self.input.message() => match message {
                        Ok(Some(message)) => with_timeout(self.handle(holder, message)).await,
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
            () = end.cancelled() => StreamEnd::Refused(LinkRefusal::Replaced { highest: holder.epoch }),
            end = work => end,
        }
    }

    async fn handle(&mut self, holder: AdmittedLink, message: FromSite) -> Result<(), StreamEnd> {
        if message.epoch != holder.epoch {
            return Err(StreamEnd::Refused(LinkRefusal::Epoch { highest: holder.epoch }));
        }
        let what = message.what.ok_or_else(|| malformed("a message without content"))?;
        self.may_be_behind = false;
        match what {
            from_site::What::History(page) => self.receive_history(holder, &page).await,
            from_site::What::Removals(list) => self.receive_removals(list).await,
            from_site::What::Hello(_) => Err(malformed("a second Hello")),
            from_site::What::Batch(batch) => self.receive_batch(holder, &batch).await,
            from_site::What::DeltaBatch(batch) => self.receive_delta_batch(holder, &batch).await,
            from_site::What::CheckIn(check_in) => {
                Ok(intake::check_in(&self.links.store, holder, &check_in, clock::now()).await?)
            }
            from_site::What::Sign(request) => self.sign(holder, &request).await,
            from_site::What::Bundle(part) => {
                Ok(receive_bundle_part(&self.links.store, holder, part, clock::now()).await?)
            }
            from_site::What::OpenAlerts(open) => {
                Ok(reconcile_alerts(&self.links.store, holder, open.ids, clock::now()).await?)
            }
            from_site::What::JobResult(result) => self.close_job(holder, &result).await,
            from_site::What::Status(status) => {
                Ok(put_status(&self.links.store, holder, &status, clock::now()).await?)
            }
            from_site::What::ReleaseRequest(request) => self.send_chunk(&request).await,
            from_site::What::Goodbye(_) => Err(StreamEnd::Gone("goodbye".to_owned())),
        }
    }

    async fn receive_batch(&mut self, holder: AdmittedLink, batch: &Batch) -> Result<(), StreamEnd> {
        let turn = self.links.batches.acquire().await;
        let taken =
            store_batch(&self.links.store, holder, batch.first_seq, &batch.entries, clock::now()).await?;
        drop(turn);
        metrics::counter!("quire_admin_readings_stored_total").increment(taken.stored);
        metrics::counter!("quire_admin_readings_skipped_total").increment(taken.skipped);
        metrics::counter!("quire_admin_readings_duplicate_total").increment(taken.duplicates);
        metrics::counter!("quire_admin_readings_conflict_total").increment(taken.conflicts);
        log_batch(&self.site.name, &taken);
        self.answer(to_site::What::Received(Received { through: taken.through })).await
    }

    async fn receive_delta_batch(
        &mut self,
        holder: AdmittedLink,
        delta: &DeltaBatch,
    ) -> Result<(), StreamEnd> {
        let turn = self.links.base_loads.acquire().await;
        let bases = delta_bases(&self.links.store, holder.site, delta).await?;
        drop(turn);
        let Some(batch) = quire_proto::delta::decode(delta, bases) else {
            metrics::counter!("quire_admin_delta_batches_resent_total").increment(1);
            return self.answer(to_site::What::Resend(Resend { first_seq: delta.first_seq })).await;
        };
        metrics::counter!("quire_admin_delta_batches_total").increment(1);
        self.receive_batch(holder, &batch).await
    }

    /// Signs for nodes of the site itself; one bad request does not cost the others their certificates.
    async fn sign(&mut self, holder: AdmittedLink, request: &SignRequest) -> Result<(), StreamEnd> {
        self.links.store.check_link(holder).await?;
        if request.requests.len() > MAX_CERT_REQUESTS {
            return Err(malformed("too many certificate requests"));
        }
        let mut certificates = Vec::new();
        let mut signed = Vec::new();
        for csr in &request.requests {
            let certificate = match self.links.authority.verify_csr(csr.node, &csr.csr_der) {
                Ok(_) if csr.name.len() > MAX_NAME_BYTES || i64::try_from(csr.node).is_err() => {
                    Err("name too long or number out of range".to_owned())
                }
                Ok(checked) => self
                    .links
                    .authority
                    .sign(&checked, &self.identity.site, clock::now())
                    .map_err(|error| format!("{error:#}")),
                Err(error) => Err(error.to_string()),
            };
            match certificate {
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
                        "certificate request refused"
                    );
                }
            }
        }
        self.links.store.put_certified_nodes(holder.site, &node_names(&signed), clock::now()).await?;
        self.answer(to_site::What::Signed(Signed { certificates })).await
    }

    async fn close_job(&mut self, holder: AdmittedLink, result: &JobResult) -> Result<(), StreamEnd> {
        let known = close_job(&self.links.store, holder, result, clock::now()).await?;
        if !known {
            tracing::warn!(site = self.site.name, "the result of a job that is not open");
        }
        Ok(())
    }

    /// A site that does not read its replies gets empty chunks, so that its queue stays small.
    async fn send_chunk(&mut self, request: &ReleaseRequest) -> Result<(), StreamEnd> {
        let chunk = match MAX_QUEUED_REPLIES - self.answers.capacity() < MAX_QUEUED_CHUNKS {
            true => read_chunk(&self.links.store, request).await?,
            false => ReleaseChunk { offset: request.offset, ..ReleaseChunk::default() },
        };
        self.answer(to_site::What::ReleaseChunk(chunk)).await
    }

    async fn handle_wake_up(&mut self, holder: AdmittedLink) -> Result<(), StreamEnd> {
        self.links.store.check_link(holder).await?;
        self.send_jobs(holder).await
    }

    async fn send_jobs(&mut self, holder: AdmittedLink) -> Result<(), StreamEnd> {
        if self.replay_through.is_some() {
            return Ok(());
        }
        for job in take_jobs(&self.links.store, holder.site, &self.links.job_key, clock::now()).await? {
            tracing::info!(site = self.site.name, job = job.id, "job sent");
            self.answer(to_site::What::Job(job)).await?;
        }
        Ok(())
    }

    async fn answer(&self, what: to_site::What) -> Result<(), StreamEnd> {
        let sent = self.answers.send(Ok(answer(what))).await;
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
            StreamEnd::Stopping => Err(Status::unavailable("the server stops")),
            StreamEnd::Refused(refusal) => {
                tracing::warn!(site, node = self.identity.node, %refusal, "link refused");
                metrics::counter!("quire_admin_refused_total", "reason" => refusal.word()).increment(1);
                let (reason, epoch) = (refusal.to_string(), refusal.highest());
                Ok(answer(to_site::What::Refused(Refused { reason, epoch })))
            }
            StreamEnd::Failed(error) => {
                tracing::error!(site, %error, "link failed");
                Err(Status::unavailable("the database failed"))
            }
        };
        let _ = self.answers.try_send(last);
    }
}

async fn with_timeout<T>(step: impl Future<Output = Result<T, StreamEnd>>) -> Result<T, StreamEnd> {
    let late = |late: tokio::time::error::Elapsed| AdminStoreError::from(sqlx::Error::Io(late.into()));
    tokio::time::timeout(STEP_TIMEOUT, step).await.unwrap_or_else(|elapsed| Err(late(elapsed).into()))
}

fn malformed(what: &str) -> StreamEnd {
    StreamEnd::Refused(LinkRefusal::Malformed(what.to_owned()))
}

fn answer(what: to_site::What) -> ToSite {
    ToSite { what: Some(what), at_ms: clock::now().0 }
}

/// Log message for readings whose ids belong to other stored readings. Tests of whole clusters look for it.
pub const LOG_CONFLICTS: &str = "readings with the ids of others are kept aside";
/// Log message for stored readings that arrived again under a new outbox number.
pub const LOG_DUPLICATES: &str = "readings came again that are here already";

/// Logs the conflicts and duplicates of a batch.
fn log_batch(site: &str, taken: &BatchReceipt) {
    let (duplicates, conflicts) = (taken.duplicates, taken.conflicts);
    if conflicts > 0 {
        tracing::warn!(site, conflicts, "{LOG_CONFLICTS}");
    }
    if duplicates > 0 {
        // So it is after each new registration: the site begins with all that waits there.
        tracing::info!(site, duplicates, "{LOG_DUPLICATES}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_new_registration_brings_again_is_no_warning() {
        let said = |taken: BatchReceipt| {
            let file = tempfile::NamedTempFile::new().unwrap();
            let log = tracing_subscriber::fmt().with_ansi(false).with_writer(file.reopen().unwrap()).finish();
            tracing::subscriber::with_default(log, || log_batch("acme", &taken));
            std::fs::read_to_string(file.path()).unwrap()
        };
        let again = said(BatchReceipt { duplicates: 7, ..BatchReceipt::default() });
        assert!(
            again.contains("INFO") && again.contains("duplicates=7") && !again.contains("WARN"),
            "{again}"
        );
        assert!(said(BatchReceipt { conflicts: 1, ..BatchReceipt::default() }).contains("WARN"));
        assert_eq!(said(BatchReceipt { stored: 9, ..BatchReceipt::default() }), "");
    }
}
