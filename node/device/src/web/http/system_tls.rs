//! HTTPS through the system's TLS library (OpenSSL or Schannel), for a device whose handshake rustls has failed.
//!
//! Some printers offer only RSA key exchange or CBC, which rustls lacks. The system's policy decides which suites are
//! acceptable, and the version is at least TLS 1.2. Each read tries rustls first.
//!
//! Invariant: the rules of `tls` hold here too. A connection is handed to the HTTP library only after its handshake is
//! complete, which proves that the server owns its certificate, and after that certificate was checked.

use std::error::Error;
use std::io;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use hyper::Uri;
use hyper::header::{self, HeaderValue};
use hyper_tls::native_tls::{self, Protocol, TlsConnector};
use hyper_tls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioIo};
use reqwest::{Body, Request, Response};
use tokio::net::TcpStream;
use tokio::sync::OnceCell;
use tokio::time::{Instant, timeout, timeout_at};
use tower::{BoxError, Service};

use super::client::{BodyDeadline, CONNECT_TIMEOUT, RESPONSE_TIMEOUT, SendError, USER_AGENT};
use super::tls::{Fingerprint, NewCertSlot};
use crate::web::connections;

type Stream = MaybeHttpsStream<TokioIo<TcpStream>>;

/// An HTTP client with the settings of `client::DeviceClient`, for HTTPS only.
pub(super) struct SystemTlsClient(Client<PinningConnector, Body>);

impl SystemTlsClient {
    /// A client that accepts any certificate, or only `required_cert` if that is set.
    pub(super) async fn new(
        new_cert: NewCertSlot,
        required_cert: Option<Fingerprint>,
    ) -> Result<SystemTlsClient, SendError> {
        static CONNECTOR: OnceCell<TlsConnector> = OnceCell::const_new();
        let tls = CONNECTOR.get_or_try_init(load_library).await?.clone();

        let mut tcp = HttpConnector::new();
        tcp.enforce_http(false);
        tcp.set_nodelay(true);
        let https: HttpsConnector<HttpConnector> = HttpsConnector::from((tcp, tls.into()));

        let client = Client::builder(TokioExecutor::new())
            .http1_allow_obsolete_multiline_headers_in_responses(true)
            .http1_allow_spaces_after_header_name_in_responses(true)
            .http1_ignore_invalid_headers_in_responses(true)
            .pool_max_idle_per_host(1)
            .build(PinningConnector { https, new_cert, required_cert });
        Ok(SystemTlsClient(client))
    }

    pub(super) async fn execute(&self, request: Request) -> Result<Response, SendError> {
        let mut request = hyper::Request::<Body>::try_from(request)?;
        request.headers_mut().entry(header::USER_AGENT).or_insert(HeaderValue::from_static(USER_AGENT));
        request.headers_mut().entry(header::ACCEPT).or_insert(HeaderValue::from_static("*/*"));

        let deadline = Instant::now() + RESPONSE_TIMEOUT;
        let mut response = match timeout_at(deadline, self.0.request(request)).await {
            Ok(Ok(response)) => response,
            Ok(Err(error)) if error.is_connect() => return Err(SendError::while_connecting(error)),
            Ok(Err(error)) => return Err(SendError::after_connecting(error)),
            Err(elapsed) => return Err(SendError::after_connecting(io::Error::from(elapsed))),
        };

        response.extensions_mut().insert(BodyDeadline(deadline));
        Ok(Response::from(response.map(Body::wrap)))
    }
}

/// Runs on a blocking thread, because OpenSSL first parses all of the system's root certificates.
async fn load_library() -> Result<TlsConnector, SendError> {
    let build = || {
        TlsConnector::builder()
            .min_protocol_version(Some(Protocol::Tlsv12))
            .danger_accept_invalid_certs(true)
            .danger_accept_invalid_hostnames(true)
            .disable_built_in_roots(true)
            .use_sni(false)
            .build()
    };

    let built = tokio::task::spawn_blocking(build).await.map_err(SendError::while_connecting)?;
    built.map_err(SendError::while_connecting)
}

/// Whether the system's library could not start, or completed no handshake.
pub(super) fn has_failed_handshake(error: &SendError) -> bool {
    error.is_connect() && error.causes().any(|cause| cause.is::<native_tls::Error>())
}

/// Whether this is OpenSSL's error for a connection that ended without close_notify. It has no `io::ErrorKind`.
pub(super) fn is_unexpected_eof(cause: &(dyn Error + 'static)) -> bool {
    cause.to_string().contains("unexpected eof while reading")
}

/// Opens TLS connections, and records and checks their certificates.
#[derive(Clone)]
struct PinningConnector {
    https: HttpsConnector<HttpConnector>,
    new_cert: NewCertSlot,
    required_cert: Option<Fingerprint>,
}

impl PinningConnector {
    fn check(&self, stream: &Stream) -> io::Result<()> {
        let certificate = match stream {
            MaybeHttpsStream::Https(tls) => tls.inner().get_ref().peer_certificate().ok().flatten(),
            MaybeHttpsStream::Http(_) => None,
        };
        let der = certificate.and_then(|certificate| certificate.to_der().ok());

        if der.is_some_and(|der| self.new_cert.accept(&der, self.required_cert)) {
            Ok(())
        } else {
            Err(io::Error::other("the server has no certificate, or not the device's"))
        }
    }
}

impl Service<Uri> for PinningConnector {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.https.poll_ready(context)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        connections::count_attempt();
        let connecting = timeout(CONNECT_TIMEOUT, self.https.call(uri));
        let connector = self.clone();

        Box::pin(async move {
            let stream = connecting.await.map_err(io::Error::from)??;
            connector.check(&stream)?;
            Ok::<Stream, BoxError>(stream)
        })
    }
}
