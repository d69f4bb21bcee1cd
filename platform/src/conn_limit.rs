//! Limit on unauthenticated connections. At the limit, a new connection evicts the oldest.
//!
//! Any peer that reaches a port can open connections and keep them open. Without a limit, it could exhaust the
//! program's memory and file descriptors. If new connections had to wait at the limit, it could lock out all other
//! clients.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::serve::Listener;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot::{self, Receiver, Sender};
use tonic::transport::server::{Connected, TcpConnectInfo};

/// Delay after a failed accept (out of file descriptors): avoids spinning, and is too short to matter.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// A bounded set of connection slots. Clones share the slots.
#[derive(Clone, Debug)]
pub struct ConnLimit {
    capacity: usize,
    /// One sender for each taken slot, oldest first. The connection has the receiver, and dropping the sender evicts
    /// it.
    taken: Arc<Mutex<VecDeque<Sender<Infallible>>>>,
}

/// A connection's slot.
#[derive(Debug)]
struct ConnSlot {
    /// Completes when the connection is evicted.
    evicted: Receiver<Infallible>,
    /// Keeps the senders alive, so that dropping the listener evicts no connection and a stopping server can still answer.
    _limit: ConnLimit,
}

impl ConnLimit {
    pub fn new(capacity: usize) -> Self {
        ConnLimit { capacity, taken: Arc::default() }
    }

    /// Aborts every connection that has a slot.
    pub fn evict_all(&self) {
        self.taken.lock().clear();
    }

    /// Takes a slot, and evicts the oldest connection if none is free.
    fn acquire(&self) -> ConnSlot {
        let (sender, evicted) = oneshot::channel();

        let mut taken = self.taken.lock();
        taken.retain(|sender| !sender.is_closed());
        if taken.len() >= self.capacity {
            taken.pop_front();
        }
        taken.push_back(sender);

        ConnSlot { evicted, _limit: self.clone() }
    }
}

/// A TCP connection that is aborted when it is evicted from its slot.
#[derive(Debug)]
pub struct LimitedStream {
    stream: TcpStream,
    slot: ConnSlot,
}

impl LimitedStream {
    /// Exchanges the slot for one of another limit, once the peer has authenticated.
    pub fn move_to(&mut self, limit: &ConnLimit) {
        self.slot = limit.acquire();
    }

    /// Fails if the connection was evicted; otherwise arranges for the task to wake when it is.
    fn check_evicted(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let evicted = &mut self.slot.evicted;
        if evicted.is_terminated() || Pin::new(evicted).poll(cx).is_ready() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        Ok(())
    }
}

impl AsyncRead for LimitedStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl AsyncWrite for LimitedStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_write_vectored(cx, buffers)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_evicted(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Connected for LimitedStream {
    type ConnectInfo = TcpConnectInfo;

    fn connect_info(&self) -> TcpConnectInfo {
        self.stream.connect_info()
    }
}

/// A listener that accepts every connection and gives it a slot in a [`ConnLimit`].
#[derive(Debug)]
pub struct LimitedListener {
    listener: TcpListener,
    limit: ConnLimit,
}

impl LimitedListener {
    pub fn new(listener: TcpListener, capacity: usize) -> Self {
        LimitedListener { listener, limit: ConnLimit::new(capacity) }
    }

    /// The slots of its connections.
    pub fn limit(&self) -> ConnLimit {
        self.limit.clone()
    }
}

impl Listener for LimitedListener {
    type Io = LimitedStream;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok((stream, peer)) => {
                    let _ = stream.set_nodelay(true);
                    return (LimitedStream { stream, slot: self.limit.acquire() }, peer);
                }
                Err(error) => {
                    tracing::warn!(
                        %error,
                        "cannot accept a connection: trying again. If this repeats, check the limit on open \
                         files and the free memory"
                    );
                    tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

#[cfg(test)]
mod tests {
    use axum::Router;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    async fn listen(capacity: usize) -> (LimitedListener, SocketAddr) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (LimitedListener::new(listener, capacity), address)
    }

    /// Sends the first line of a request.
    async fn begin_request(address: SocketAddr) -> TcpStream {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
        stream
    }

    /// Sends the rest, and reads until the end of the connection.
    async fn finish_request(mut stream: TcpStream) -> String {
        stream.write_all(b"host: x\r\nconnection: close\r\n\r\n").await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn new_unauthenticated_connection_evicts_the_oldest_at_the_connection_limit() {
        let (listener, address) = listen(2).await;
        let router = Router::new().route("/", get(|| async { "here" }));
        tokio::spawn(async move { axum::serve(listener, router).await });

        let mut waiting = Vec::new();
        for _ in 0..4 {
            waiting.push(begin_request(address).await);
        }
        let last = waiting.pop().unwrap();

        assert!(
            finish_request(begin_request(address).await).await.ends_with("here"),
            "a new client is served"
        );
        for mut stream in waiting {
            let read = tokio::time::timeout(Duration::from_secs(60), stream.read_u8()).await;
            assert!(read.expect("an old connection was not evicted").is_err());
        }
        assert!(finish_request(last).await.ends_with("here"), "the second newest connection keeps its slot");
    }

    #[tokio::test]
    async fn dropping_the_connection_limiting_listener_keeps_its_connections_open() {
        let (mut listener, address) = listen(1).await;
        let mut client = TcpStream::connect(address).await.unwrap();
        let (mut accepted, _) = listener.accept().await;

        drop(listener);

        client.write_all(b"x").await.unwrap();
        assert_eq!(accepted.read_u8().await.unwrap(), b'x');
    }
}
