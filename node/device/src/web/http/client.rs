//! Configuration of the HTTP library for devices, and classification of its errors.

use std::error::Error;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use reqwest::{Response, Url, header};
use tower::util::MapRequestLayer;

use super::{Fingerprint, WebError, is_secure, tls};
use crate::web::connections;

/// Timeout of one response. A sleeping LaserJet needs 2 to 5 seconds to wake.
pub(super) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Builds a client that accepts any certificate, or only `required_cert` if that is set.
pub(super) fn build(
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
        .user_agent("Mozilla/5.0 (compatible; Quire)")
        .build()
        .map_err(|_| WebError::Garbled)
}

/// Sees each request of the library for a new connection, and passes it on.
fn count_connection<Destination>(destination: Destination) -> Destination {
    connections::count_attempt();
    destination
}

/// The next chunk of a body. A body without a length ends with its connection (RFC 9112 section 6.3), which many
/// devices close without TLS's close_notify.
pub(super) async fn next_chunk(response: &mut Response) -> Result<Option<Bytes>, WebError> {
    let framing = [header::CONTENT_LENGTH, header::TRANSFER_ENCODING];
    let has_length = framing.iter().any(|name| response.headers().contains_key(name));

    match response.chunk().await {
        Err(error) if !has_length && has_io_kind(&error, &[io::ErrorKind::UnexpectedEof]) => Ok(None),
        chunk => chunk.map_err(|error| classify_error(&error)),
    }
}

/// An error and its causes. An `io::Error` leaves the error that it wraps out of its own sources.
fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(Some(error as &(dyn Error + 'static)), |&error| {
        match error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
            Some(inner) => Some(inner as &(dyn Error + 'static)),
            None => error.source(),
        }
    })
}

pub(super) fn has_io_kind(error: &reqwest::Error, kinds: &[io::ErrorKind]) -> bool {
    causes(error).filter_map(|cause| cause.downcast_ref::<io::Error>()).any(|io| kinds.contains(&io.kind()))
}

pub(super) fn classify_error(error: &reqwest::Error) -> WebError {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    // A failed handshake is also reported as a failed connection, but there a server exists.
    let absent = [ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut];
    if error.is_timeout() || has_io_kind(error, &absent) { WebError::NoAnswer } else { WebError::Garbled }
}

/// Whether a server accepted the connection, and then ended it without a response.
pub(super) fn is_hang_up(error: &reqwest::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof};
    let closed = [BrokenPipe, ConnectionAborted, ConnectionReset, UnexpectedEof];
    !error.is_timeout() && (!error.is_connect() || has_io_kind(error, &closed))
}

/// Whether a server that may speak TLS refused the handshake.
pub(super) fn is_refused_handshake(error: &reqwest::Error, url: &Url) -> bool {
    use rustls::Error::{AlertReceived, InvalidCertificate, PeerIncompatible, PeerMisbehaved};
    let Some(port) = url.port_or_known_default().filter(|_| url.scheme() == "https") else { return false };
    let closed = [io::ErrorKind::UnexpectedEof, io::ErrorKind::ConnectionReset];

    match causes(error).find_map(|cause| cause.downcast_ref::<rustls::Error>()) {
        Some(AlertReceived(_) | PeerIncompatible(_) | PeerMisbehaved(_)) => true,
        // `ApplicationVerificationFailure` means that the certificate is not the pinned one.
        Some(InvalidCertificate(reason)) => {
            *reason != rustls::CertificateError::ApplicationVerificationFailure
        }
        Some(_) => false,
        // On other ports, this is how a server without TLS answers a handshake.
        None => error.is_connect() && is_secure(port) && has_io_kind(error, &closed),
    }
}

/// A message for the device's administrator about TLS that is too old for this `reason`.
pub(super) fn tls_problem(reason: &str, port: u16) -> String {
    format!(
        "Quire cannot read this device on port {port}: it {reason}. In the device's security settings, enable \
         TLS 1.2 with an ECDHE and AES-GCM cipher suite; this may need a firmware update. Or enable SNMP or plain \
         HTTP on the device."
    )
}

#[cfg(test)]
mod tests;
