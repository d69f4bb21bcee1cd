//! Control socket handlers for backup and for recovery from a lost quorum.
//!
//! Also holds the adapter from a blocking writer to a response stream, which support bundles share.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use quire_cluster::clock;
use quire_coordinator::raft::deadlines::LONG_COMMIT_TIMEOUT;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_stream::wrappers::ReceiverStream;

use super::ConsoleState;
use super::control::messages::BackupOptions;
use super::control::{ApiError, JsonResult, bad_request, changes_response};

/// Chunks of a backup or bundle that may wait for the client, each of about [`CHUNK_BYTES`].
pub(super) const MAX_QUEUED_CHUNKS: usize = 4;
/// A chunk is sent once it has reached this size.
const CHUNK_BYTES: usize = 1 << 20;
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Tells this node to start again as the only member of its cluster.
pub(super) async fn recover(State(state): State<Arc<ConsoleState>>) -> JsonResult {
    let status = state.cluster.watch_status().borrow().clone();
    if status.quorum {
        return Err(bad_request(
            "this node has quorum: there is nothing to recover. If `quire status` on the leader shows none, recover that node",
        ));
    }
    state.cluster.check_quorum_lost().await.map_err(|why| bad_request(why.to_string()))?;

    tracing::warn!("recovery requested: restarting as the only member of the cluster");
    state.recover.cancel();
    changes_response("starting again")
}

/// Streams a backup of the tables as they are now. A node that is catching up refuses. One without a quorum does not,
/// because its tables may be all that is left.
pub(super) async fn backup(
    State(state): State<Arc<ConsoleState>>,
    Json(options): Json<BackupOptions>,
) -> Response {
    let backlog = || state.cluster.health().own_backlog(clock::monotonic_millis());
    let deadline = Instant::now() + LONG_COMMIT_TIMEOUT;
    while let Some(backlog) = backlog() {
        if Instant::now() >= deadline {
            let why = format!("this node is catching up ({backlog}): wait, or back up on another node");
            return ApiError::unavailable(why).into_response();
        }
        sleep(CATCH_UP_POLL_INTERVAL).await;
    }

    let (sender, receiver) = mpsc::channel(MAX_QUEUED_CHUNKS);
    tokio::spawn(write_chunked(sender, move |out| {
        let passphrase = options.passphrase.as_ref().map(|text| text.as_str());
        state.cluster.backup(passphrase, out)
    }));
    Body::from_stream(ReceiverStream::new(receiver)).into_response()
}

/// Runs `write` on a blocking thread and sends its output in chunks. A failure is sent, too, so that the
/// receiver does not take truncated output for complete.
pub(super) async fn write_chunked(
    sender: mpsc::Sender<io::Result<Bytes>>,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<()> + Send + 'static,
) {
    let mut out = ChunkWriter { sender: sender.clone(), buffer: Vec::with_capacity(CHUNK_BYTES) };
    let written = tokio::task::spawn_blocking(move || {
        write(&mut out)?;
        io::Write::flush(&mut out)
    });

    if let Err(error) = written.await.unwrap_or_else(|panicked| Err(io::Error::other(panicked))) {
        tracing::warn!(%error, "a backup or support bundle was not sent completely: request it again");
        // The receiver may be gone already.
        let _ = sender.send(Err(error)).await;
    }
}

/// A writer that collects its input into chunks for a stream.
struct ChunkWriter {
    sender: mpsc::Sender<io::Result<Bytes>>,
    buffer: Vec<u8>,
}

impl io::Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        let chunk = Bytes::from(std::mem::take(&mut self.buffer));
        if chunk.is_empty() {
            return Ok(());
        }
        self.sender.blocking_send(Ok(chunk)).map_err(|_| io::Error::other("the client closed the connection"))
    }
}
