//! Count of the bytes that this node writes to its TCP connections to the Web Admin.
//!
//! The leader adds its count to the cluster's with each acknowledgement that it commits.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use quire_proto::store::Meta;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Bytes that this process has sent.
static SENT: AtomicU64 = AtomicU64::new(0);
/// The part of [`SENT`] that the cluster's count includes.
static COMMITTED: AtomicU64 = AtomicU64::new(0);

pub fn sent_by_process() -> u64 {
    SENT.load(Ordering::Relaxed)
}

/// The bytes to put into the next `Ack`. Call [`mark_committed`] once it is committed.
pub fn uncommitted() -> u64 {
    sent_by_process().saturating_sub(COMMITTED.load(Ordering::Relaxed))
}

/// Bytes that the cluster sent, as far as this node knows.
pub fn sent_by_cluster(meta: &Meta) -> u64 {
    meta.sent_bytes.saturating_add(uncommitted())
}

/// Records that the cluster's count includes these bytes.
pub fn mark_committed(bytes: u64) {
    COMMITTED.fetch_add(bytes, Ordering::Relaxed);
}

/// A stream whose written bytes are counted.
pub struct CountedStream<S>(pub S);

impl<S: AsyncRead + Unpin> AsyncRead for CountedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for CountedStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        let written = ready!(Pin::new(&mut self.0).poll_write(cx, data))?;
        SENT.fetch_add(written as u64, Ordering::Relaxed);
        Poll::Ready(Ok(written))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
