//! The download of release files, in parts and under `[update] rate`.
//!
//! Followers download from the leader. The leader fetches the file of every platform that a node needs: first the
//! parts that other members have, then the rest from the Web Admin. So a new leader continues its predecessor's
//! download.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_cluster::{Cluster, MAX_RELEASE_PART_BYTES, ReleaseCache};
use quire_coordinator::store::rows;
use quire_coordinator::update;
use quire_proto::cluster::ReleasePartRequest;
use quire_proto::id::NodeId;
use quire_proto::message;
use quire_proto::store::node_update::Step;
use quire_proto::store::update_row::Phase;
use quire_proto::store::{Meta, UpdateFile, UpdateRow};
use quire_proto::text::sanitize;
use quire_proto::upstream::{ReleaseChunk, ReleaseRequest};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::{POLL_INTERVAL, commit, signed};

/// A part takes this long at the configured rate, so that it delays nothing else on the link for long.
const PART_MS: u32 = 250;
/// Timeout for an upstream stream to take a request.
const LINK_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for the Web Admin's answer.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(120);
/// Pause after the Web Admin answered without data.
const BUSY_PAUSE: Duration = Duration::from_secs(5);

/// A request for the Web Admin, and the channel for its answer.
pub(crate) struct QueuedRequest {
    pub(crate) request: ReleaseRequest,
    pub(crate) reply: oneshot::Sender<ReleaseChunk>,
}

/// Passes the downloader's requests to the upstream link. It holds one request; when it is full, the downloader waits.
/// Clones share the queue.
#[derive(Clone)]
pub(crate) struct ChunkQueue {
    sender: mpsc::Sender<QueuedRequest>,
    receiver: Arc<Mutex<mpsc::Receiver<QueuedRequest>>>,
}

impl ChunkQueue {
    pub(crate) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(1);
        ChunkQueue { sender, receiver: Arc::new(Mutex::new(receiver)) }
    }

    /// The next request, or `None` if its sender no longer waits for the answer. Cancel safe.
    pub(crate) async fn next(&self) -> Option<QueuedRequest> {
        self.receiver.lock().await.recv().await.filter(|queued| !queued.reply.is_closed())
    }

    /// Sends a request to the Web Admin. `None` if there is no stream, or it ends before the answer.
    async fn request(&self, request: ReleaseRequest) -> Option<ReleaseChunk> {
        let (reply, answer) = oneshot::channel();
        self.sender.send_timeout(QueuedRequest { request, reply }, LINK_TIMEOUT).await.ok()?;
        // There is room again once a stream has taken the request.
        drop(tokio::time::timeout(LINK_TIMEOUT, self.sender.reserve()).await.ok()?);
        tokio::time::timeout(CHUNK_TIMEOUT, answer).await.ok()?.ok()
    }
}

/// The only writer of the release cache.
pub(super) struct Downloader {
    cluster: Cluster,
    cache: ReleaseCache,
    chunks: ChunkQueue,
    /// The attempt and phase of the update when unused files were last deleted.
    cleaned_attempt: u64,
    cleaned_phase: Phase,
    /// The members that the leader has yet to ask for the file.
    peers: Vec<NodeId>,
    /// The claim and the file for which `peers` was filled.
    peers_claim: u64,
    peers_sha256: String,
}

impl Downloader {
    pub(super) fn new(cluster: Cluster, cache: ReleaseCache, chunks: ChunkQueue) -> Self {
        Downloader {
            cluster,
            cache,
            chunks,
            cleaned_attempt: 0,
            cleaned_phase: Phase::None,
            peers: Vec::new(),
            peers_claim: 0,
            peers_sha256: String::new(),
        }
    }

    pub(super) async fn run(mut self) {
        self.cluster.wait_caught_up().await;
        loop {
            let started = Instant::now();
            let interval = match self.step().await {
                Ok(interval) => interval.unwrap_or(POLL_INTERVAL),
                Err(error) => {
                    tracing::debug!(%error, "release not downloaded");
                    POLL_INTERVAL
                }
            };
            tokio::time::sleep_until(started + interval).await;
        }
    }

    /// Downloads and stores one more part. Returns the time that the part takes at the configured rate, or `None` if
    /// nothing was stored. A permanent failure ends the update.
    async fn step(&mut self) -> anyhow::Result<Option<Duration>> {
        let row = update::row(&self.cluster.view())?;
        self.delete_unused(&row)?;
        if row.phase() != Phase::Running {
            return Ok(None);
        }

        let meta = rows::meta(&self.cluster.view())?;
        let Some((platform, file)) = self.next_incomplete_file(&row, &meta) else { return Ok(None) };

        let kbit_per_second = self.cluster.settings()?.unwrap_or_default().update.rate;
        let offset = self.cache.stored_bytes(&file);
        let remaining = u32::try_from(file.length.saturating_sub(offset)).unwrap_or(u32::MAX);
        let length = (kbit_per_second / 8 * PART_MS).min(MAX_RELEASE_PART_BYTES).min(remaining);
        let request = ReleaseRequest { version: row.version.clone(), platform, offset, length };

        let failure = match self.fetch(&meta, &file, request).await {
            Ok(data) if data.is_empty() => return Ok(None),
            Ok(data) => {
                let interval = Duration::from_millis(8 * data.len() as u64) / kbit_per_second;
                let cache = self.cache.clone();
                match spawn_blocking(move || cache.append(&file, &data)).await? {
                    Ok(()) => return Ok(Some(interval)),
                    Err(error) => message::update_not_stored(&self.cluster.me().name, error),
                }
            }
            Err(why) => format!("the Web Admin does not send the release: {why}").into(),
        };

        let end = update::failure(&self.cluster.view(), row.attempt, failure)?;
        commit(&self.cluster, end).await?;
        Ok(None)
    }

    /// The platform and file of the first incomplete download: this node's own, or on the leader that of any node.
    fn next_incomplete_file(&self, row: &UpdateRow, meta: &Meta) -> Option<(String, UpdateFile)> {
        let me = self.cluster.me().id.0;
        for report in &row.nodes {
            let is_needed =
                report.step() == Step::Downloading && (report.node == me || meta.claim_node == me);
            if is_needed
                && let Some(file) = &report.file
                && self.cache.stored_bytes(file) < file.length
            {
                return Some((report.platform.clone(), file.clone()));
            }
        }
        None
    }

    /// Returns the requested bytes, or no bytes if none are available now. An error comes from the Web Admin, and is
    /// permanent.
    async fn fetch(
        &mut self,
        meta: &Meta,
        file: &UpdateFile,
        request: ReleaseRequest,
    ) -> Result<Bytes, String> {
        let me = self.cluster.me().id;
        let offset = request.offset;
        let length = request.length;
        let part = ReleasePartRequest { envelope: None, sha256: file.sha256.clone(), offset, length };
        if meta.claim_node != me.0 {
            let leader = NodeId(meta.claim_node);
            return Ok(self.cluster.fetch_release_part(leader, part).await.unwrap_or_default());
        }

        if self.peers_claim != meta.claim_epoch || self.peers_sha256 != file.sha256 {
            self.peers =
                meta.heard.iter().map(|heard| NodeId(heard.node)).filter(|node| *node != me).collect();
            self.peers_claim = meta.claim_epoch;
            self.peers_sha256.clone_from(&file.sha256);
        }
        while let Some(peer) = self.peers.pop() {
            let data = self.cluster.fetch_release_part(peer, part.clone()).await.unwrap_or_default();
            if !data.is_empty() {
                self.peers.push(peer);
                return Ok(data);
            }
        }

        let Some(chunk) = self.chunks.request(request).await else { return Ok(Bytes::new()) };
        if !chunk.error.is_empty() {
            return Err(sanitize(&chunk.error));
        }
        if chunk.data.is_empty() {
            tokio::time::sleep(BUSY_PAUSE).await;
        } else if chunk.offset != offset || chunk.data.len() > length as usize {
            return Err("its answer does not match the request".to_owned());
        }
        Ok(chunk.data)
    }

    /// Keeps only the files of an update that runs or may be resumed. After a failure the files may be its cause.
    fn delete_unused(&mut self, row: &UpdateRow) -> std::io::Result<()> {
        if self.cleaned_attempt == row.attempt && self.cleaned_phase == row.phase() {
            return Ok(());
        }

        let mut kept = Vec::<String>::new();
        if matches!(row.phase(), Phase::Running | Phase::Cancelled) {
            let releases = row.manifests.iter().filter_map(|manifest| signed(manifest).parse().ok());
            kept.extend(releases.map(|release| release.program.sha256));
        }
        self.cache.retain(&kept)?;

        self.cleaned_attempt = row.attempt;
        self.cleaned_phase = row.phase();
        Ok(())
    }
}
