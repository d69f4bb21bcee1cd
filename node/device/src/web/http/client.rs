//! Configuration of the HTTP library for devices, and classification of its errors.

use std::error::Error;
use std::io::{self, Read as _};
use std::time::Duration;

use bytes::Bytes;
use flate2::read::GzDecoder;
use reqwest::{Request, Response, Url, header};
use tokio::time::{Instant, timeout_at};
use tower::BoxError;
use tower::util::MapRequestLayer;

use super::system_tls::{self, SystemTlsClient};
use super::{Fingerprint, WebError, tls};
use crate::web::connections;

/// Timeout of one response. A sleeping LaserJet needs 2 to 5 seconds to wake.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const USER_AGENT: &str = "Mozilla/5.0 (compatible; Quire)";

/// The connections of one session. Both TLS libraries apply the same rule to certificates.
pub(super) struct DeviceClient {
    with_rustls: reqwest::Client,
    /// `None` until a device needs it.
    with_system_tls: Option<SystemTlsClient>,
    new_cert: tls::NewCertSlot,
    required_cert: Option<Fingerprint>,
}

impl DeviceClient {
    /// A client that accepts any certificate, or only `required_cert` if that is set.
    pub(super) fn new(
        new_cert: &tls::NewCertSlot,
        required_cert: Option<Fingerprint>,
    ) -> Result<DeviceClient, WebError> {
        let with_rustls = build(new_cert, required_cert)?;
        Ok(DeviceClient { with_rustls, with_system_tls: None, new_cert: new_cert.clone(), required_cert })
    }

    pub(super) fn request(&self, method: reqwest::Method, url: Url) -> reqwest::RequestBuilder {
        self.with_rustls.request(method, url)
    }

    pub(super) async fn execute(&self, request: Request) -> Result<Response, SendError> {
        self.with_rustls.execute(request).await.map_err(SendError::from)
    }

    pub(super) async fn execute_with_system_tls(&mut self, request: Request) -> Result<Response, SendError> {
        let client = match self.with_system_tls.take() {
            Some(client) => client,
            None => SystemTlsClient::new(self.new_cert.clone(), self.required_cert).await?,
        };
        self.with_system_tls.insert(client).execute(request).await
    }
}

fn build(
    new_cert: &tls::NewCertSlot,
    required_cert: Option<Fingerprint>,
) -> Result<reqwest::Client, WebError> {
    let tls = tls::config(new_cert, required_cert).map_err(|_| WebError::Garbled)?;
    reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .tls_info(true)
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        .retry(reqwest::retry::never())
        .referer(false)
        .http1_only()
        .http1_allow_obsolete_multiline_headers_in_responses(true)
        .http1_allow_spaces_after_header_name_in_responses(true)
        .http1_ignore_invalid_headers_in_responses(true)
        .pool_max_idle_per_host(1)
        .connector_layer(MapRequestLayer::new(count_connection))
        .connect_timeout(CONNECT_TIMEOUT)
        .timeout(RESPONSE_TIMEOUT)
        .user_agent(USER_AGENT)
        .build()
        .map_err(|_| WebError::Garbled)
}

/// Sees each request of the library for a new connection, and passes it on.
fn count_connection<Destination>(destination: Destination) -> Destination {
    connections::count_attempt();
    destination
}

/// The end of a response's time, as an extension of a response whose library does not enforce it.
#[derive(Clone, Copy)]
pub(super) struct BodyDeadline(pub(super) Instant);

/// The next chunk of a body. A body without a length ends with its connection (RFC 9112 section 6.3), which many
/// devices close without TLS's close_notify.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, WebError> {
    let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
    let has_length = framing.iter().any(|name| response.headers().contains_key(name));

    let chunk = match response.extensions().get::<BodyDeadline>().copied() {
        Some(BodyDeadline(at)) => timeout_at(at, response.chunk()).await.map_err(|_| WebError::NoAnswer)?,
        None => response.chunk().await,
    };
    match chunk.map_err(SendError::from) {
        Err(error) if !has_length && is_cut_off(&error) => Ok(None),
        chunk => chunk.map_err(|error| classify_error(&error)),
    }
}

/// The content of a body. Some devices store their scripts compressed, and send them so although Quire does not ask for it.
pub(super) fn decoded(response: &Response, body: Vec<u8>, max_bytes: usize) -> Result<Vec<u8>, WebError> {
    let encoding = response.headers().get(header::CONTENT_ENCODING);
    if body.is_empty() || !encoding.is_some_and(|name| name.as_bytes().eq_ignore_ascii_case(b"gzip")) {
        return Ok(body);
    }

    let mut content = Vec::new();
    let mut decoder = GzDecoder::new(body.as_slice()).take(max_bytes as u64 + 1);
    decoder.read_to_end(&mut content).map_err(|_| WebError::Garbled)?;
    if content.len() > max_bytes { Err(WebError::LimitExceeded) } else { Ok(content) }
}

fn is_cut_off(error: &SendError) -> bool {
    has_io_kind(error, &[io::ErrorKind::UnexpectedEof]) || error.causes().any(system_tls::is_unexpected_eof)
}

/// A failed request, with either TLS library.
#[derive(Debug)]
pub(super) struct SendError {
    source: BoxError,
    is_connect: bool,
}

impl From<reqwest::Error> for SendError {
    fn from(error: reqwest::Error) -> SendError {
        SendError { is_connect: error.is_connect(), source: Box::new(error) }
    }
}

impl SendError {
    pub(super) fn while_connecting<E: Error + Send + Sync + 'static>(error: E) -> SendError {
        SendError { source: Box::new(error), is_connect: true }
    }

    pub(super) fn after_connecting<E: Error + Send + Sync + 'static>(error: E) -> SendError {
        SendError { source: Box::new(error), is_connect: false }
    }

    /// Whether the connection or its handshake failed, so that the request was not sent.
    pub(super) fn is_connect(&self) -> bool {
        self.is_connect
    }

    pub(super) fn is_timeout(&self) -> bool {
        self.source.downcast_ref::<reqwest::Error>().is_some_and(reqwest::Error::is_timeout)
            || has_io_kind(self, &[io::ErrorKind::TimedOut])
    }

    /// The error and its causes. An `io::Error` leaves the error that it wraps out of its own sources.
    pub(super) fn causes(&self) -> impl Iterator<Item = &(dyn Error + 'static)> {
        std::iter::successors(Some(&*self.source as &(dyn Error + 'static)), |&error| {
            match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
                Some(inner) => Some(inner as &(dyn Error + 'static)),
                None => error.source(),
            }
        })
    }
}

pub(super) fn has_io_kind(error: &SendError, kinds: &[io::ErrorKind]) -> bool {
    error.causes().filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|io| kinds.contains(&io.kind()))
}

pub(super) fn classify_error(error: &SendError) -> WebError {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    // A failed handshake is also reported as a failed connection, but there a server exists.
    let absent = [ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut];
    if error.is_timeout() || has_io_kind(error, &absent) { WebError::NoAnswer } else { WebError::Garbled }
}

/// Whether a server accepted the connection, and then ended it without a response.
pub(super) fn is_hang_up(error: &SendError) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let closed = [BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof];
    !error.is_timeout() && (!error.is_connect() || has_io_kind(error, &closed))
}

/// Whether rustls ended the connection, or received an alert.
pub(super) fn is_tls_error(error: &SendError) -> bool {
    error.causes().any(|cause| cause.is::<rustls::Error>())
}

/// Whether a server that may speak TLS refused the handshake. `expects_tls` is false if TLS was only a guess.
pub(super) fn is_refused_handshake(error: &SendError, url: &Url, expects_tls: bool) -> bool {
    use rustls::Error::{AlertReceived, InvalidCertificate, PeerIncompatible, PeerMisbehaved};
    if url.scheme() != "https" {
        return false;
    }
    let closed = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];

    match error.causes().find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(AlertReceived(_) | PeerIncompatible(_) | PeerMisbehaved(_)) => true,
        // `ApplicationVerificationFailure` means that the certificate is not the pinned one.
        Some(InvalidCertificate(reason)) => {
            *reason != rustls::CertificateError::ApplicationVerificationFailure
        }
        Some(_) => false,
        // This is also how a server without TLS answers a handshake.
        None => error.is_connect() && expects_tls && has_io_kind(error, &closed),
    }
}

/// A message for the device's administrator about TLS that is too old for this `reason`.
pub(super) fn tls_problem(reason: &str, port: u16) -> String {
    format!(
        "Quire cannot read this device on port {port}: it {reason}. In the device's security settings, enable \
         TLS 1.2 with an ECDHE and AES-GCM cipher suite; this may need a firmware update. Or allow plain HTTP \
         on the device."
    )
}

#[cfg(test)]
mod tests;
