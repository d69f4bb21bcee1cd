//! The HTTP server of both consoles, which disconnects clients that send or read too slowly.

use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::{ConnectInfo, Request, State};
use axum::http::StatusCode;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::serve::Listener;
use futures::StreamExt as _;
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;
use tokio::time::{Instant, Sleep, sleep};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tower::ServiceExt as _;

/// How long a client may take to send a request's headers, stay idle, or pause while it sends or reads a body.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The lowest accepted upload rate, in bytes per second.
const MIN_UPLOAD_RATE: f64 = 4096.0;
/// A connection ends this long after its last request. Browsers reopen an event stream.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3600);
/// Concurrent requests on one HTTP/2 connection.
const MAX_STREAMS: u32 = 64;

/// Serves until `stop`, and then until the open requests are answered. Handlers can extract the peer's [`ConnectInfo`].
pub async fn serve(listener: impl Listener<Addr = SocketAddr>, router: Router, stop: CancellationToken) {
    serve_with_timeout(CLIENT_TIMEOUT, listener, router, stop).await;
}

async fn serve_with_timeout(
    timeout: Duration,
    mut listener: impl Listener<Addr = SocketAddr>,
    router: Router,
    stop: CancellationToken,
) {
    let router = router.layer(from_fn_with_state(timeout, limit_upload_time)).with_state(());
    let connections = TaskTracker::new();

    loop {
        // Check `stop` first. A connection accepted after it would be closed unanswered, although the next server on
        // this socket could answer it.
        let (stream, peer) = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            accepted = listener.accept() => accepted,
        };

        let stream = WriteTimeout { stream, timeout, deadline: None };
        connections.spawn(serve_connection(stream, peer, router.clone(), stop.clone()));
    }

    drop(listener);
    connections.close();
    connections.wait().await;
}

async fn serve_connection<S: AsyncRead + AsyncWrite + Unpin + Send + 'static>(
    stream: WriteTimeout<S>,
    peer: SocketAddr,
    router: Router,
    stop: CancellationToken,
) {
    let timeout = stream.timeout;
    let requested = Arc::new(Notify::new());
    let on_request = Arc::clone(&requested);
    let service = tower::service_fn(move |mut request: Request<_>| {
        on_request.notify_one();
        request.extensions_mut().insert(ConnectInfo(peer));
        router.clone().oneshot(request.map(Body::new))
    });

    let mut builder = Builder::new(TokioExecutor::new());
    builder.http1().timer(TokioTimer::new()).header_read_timeout(timeout);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_concurrent_streams(MAX_STREAMS)
        .keep_alive_interval(timeout)
        .keep_alive_timeout(timeout);

    let mut connection =
        pin!(builder.serve_connection(TokioIo::new(stream), TowerToHyperService::new(service)));

    // hyper has no timeout for detecting the protocol, nor for an idle HTTP/2 connection.
    let mut has_requests = false;
    let idle = async {
        while tokio::time::timeout(timeout, requested.notified()).await.is_ok() {
            has_requests = true;
        }
    };
    tokio::select! {
        biased;
        _ = connection.as_mut() => return,
        () = idle => {}
        () = stop.cancelled() => {}
    }

    if has_requests {
        connection.as_mut().graceful_shutdown();
        drop(tokio::time::timeout(RESPONSE_TIMEOUT, connection).await);
    }
}

/// Answers 408 if a request's body pauses or arrives too slowly. Only the time that the handler waits for it counts.
async fn limit_upload_time(State(timeout): State<Duration>, request: Request, next: Next) -> Response {
    if request.body().is_end_stream() {
        return next.run(request).await;
    }

    let is_late = Arc::new(AtomicBool::new(false));
    let request = request.map(|body| with_upload_timeout(body, timeout, Arc::clone(&is_late)));
    let response = next.run(request).await;

    if is_late.load(Ordering::Relaxed) {
        return (StatusCode::REQUEST_TIMEOUT, "the request arrived too slowly: send it again\n")
            .into_response();
    }
    response
}

/// Wraps a body so that it fails, and sets `is_late`, when its allowance of time is used up.
///
/// The allowance starts at `timeout`. Waiting uses it up, and each chunk refills it by the time that the chunk may take
/// at [`MIN_UPLOAD_RATE`].
fn with_upload_timeout(body: Body, timeout: Duration, is_late: Arc<AtomicBool>) -> Body {
    let start = (body.into_data_stream(), timeout, is_late);
    let chunks = futures::stream::try_unfold(start, move |(mut body, allowance, is_late)| async move {
        let began = Instant::now();
        let Ok(chunk) = tokio::time::timeout(allowance, body.next()).await else {
            is_late.store(true, Ordering::Relaxed);
            return Err(axum::Error::new("the request arrived too slowly"));
        };
        let Some(chunk) = chunk.transpose()? else { return Ok(None) };

        let earned = Duration::from_secs_f64(chunk.len() as f64 / MIN_UPLOAD_RATE);
        let allowance = (allowance.saturating_sub(began.elapsed()) + earned).min(timeout);
        Ok(Some((chunk, (body, allowance, is_late))))
    });
    Body::from_stream(chunks)
}

/// A stream whose writes fail once the peer has accepted nothing for `timeout`.
struct WriteTimeout<S> {
    stream: S,
    timeout: Duration,
    /// Runs from the first blocked write until a write completes.
    deadline: Option<Pin<Box<Sleep>>>,
}

impl<S> WriteTimeout<S> {
    /// Passes `polled` on, but turns `Pending` into an error once the deadline has passed.
    fn check_deadline<T>(
        &mut self,
        cx: &mut Context<'_>,
        polled: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if polled.is_ready() {
            return polled;
        }

        let deadline = self.deadline.get_or_insert_with(|| Box::pin(sleep(self.timeout)));
        deadline.as_mut().poll(cx).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(cx, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.stream).poll_write_vectored(cx, buffers);
        if polled.is_ready() {
            self.deadline = None;
        }
        self.check_deadline(cx, polled)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_flush(cx);
        self.check_deadline(cx, polled)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let polled = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.check_deadline(cx, polled)
    }
}

#[cfg(test)]
mod tests {
    use axum::routing::{get, post};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;

    const TIMEOUT: Duration = Duration::from_millis(500);
    const TEST_TIMEOUT: Duration = Duration::from_secs(60);
    const GET: &str = "GET / HTTP/1.1\r\nhost: x\r\n\r\n";
    const POST: &str = "POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 9000\r\n\r\n";

    /// The server starts after the bytes are sent, so a busy machine cannot make them late.
    async fn send(router: Router, bytes: &str) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        stream.write_all(bytes.as_bytes()).await.unwrap();
        tokio::spawn(serve_with_timeout(TIMEOUT, listener, router, CancellationToken::new()));
        stream
    }

    async fn until_closed(mut stream: impl AsyncRead + Unpin) -> String {
        let mut answer = Vec::new();
        drop(tokio::time::timeout(TEST_TIMEOUT, stream.read_to_end(&mut answer)).await.expect("still open"));
        String::from_utf8_lossy(&answer).into_owned()
    }

    fn echo() -> Router {
        Router::new().route("/", post(|body: String| async { body }).get(|| async { "here" }))
    }

    #[tokio::test]
    async fn http_server_disconnects_a_client_that_stops_sending() {
        let second_head = format!("{GET}GET / HT");
        let cases = [
            ("", ""),
            ("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", ""),
            ("GET / HTTP/1.1\r\n", ""),
            (GET, "here"),
            (second_head.as_str(), "here"),
            (POST, "408"),
        ];

        futures::future::join_all(cases.map(|(sent, wanted)| async move {
            assert!(until_closed(send(echo(), sent).await).await.contains(wanted), "{sent}");
        }))
        .await;
    }

    #[tokio::test]
    async fn http_server_answers_a_slow_upload_with_408() {
        let (read, mut write) = send(echo(), POST).await.into_split();
        tokio::spawn(async move {
            while write.write_all(b"x").await.is_ok() {
                sleep(TIMEOUT / 7).await;
            }
        });

        assert!(until_closed(read).await.contains("408"));
    }

    #[tokio::test]
    async fn http_server_drops_a_response_when_the_client_stops_reading() {
        let released = CancellationToken::new();
        let held = released.clone();
        let endless = move || async move {
            let next = |guard| async { Some((io::Result::Ok(vec![0_u8; 1 << 16]), guard)) };
            Body::from_stream(futures::stream::unfold(held.drop_guard(), next))
        };

        let _open = send(Router::new().route("/", get(endless)), GET).await;
        assert!(tokio::time::timeout(TEST_TIMEOUT, released.cancelled()).await.is_ok());
    }

    #[tokio::test]
    async fn stopped_http_server_leaves_a_new_connection_for_the_next_server() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        socket.set_nonblocking(true).unwrap();
        let listener = TcpListener::from_std(socket.try_clone().unwrap()).unwrap();
        let stop = CancellationToken::new();
        let mut serving = pin!(serve(listener, echo(), stop.clone()));
        assert!(futures::poll!(serving.as_mut()).is_pending());

        // On a busy machine, the server's task runs only after the client has connected.
        stop.cancel();
        let _client = TcpStream::connect(socket.local_addr().unwrap()).await.unwrap();
        sleep(TIMEOUT / 10).await;
        serving.await;

        assert!(socket.accept().is_ok(), "the stopped server took the connection");
    }

    #[tokio::test]
    async fn http_server_does_not_time_out_a_slow_handler() {
        let slow = || async {
            sleep(TIMEOUT * 3).await;
            "done"
        };
        assert!(until_closed(send(Router::new().route("/", get(slow)), GET).await).await.ends_with("done"));
    }
}
