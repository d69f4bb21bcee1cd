//! What a session's requests reveal about the security of a device's ports, and an explicit check of one port.

use std::fmt;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use reqwest::tls::TlsInfo;
use reqwest::{Response, StatusCode, Url};

use super::{HttpAccess, HttpSession, WebError, client, is_secure};
use crate::web::RequestPacer;

/// What one request revealed about a port.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortOutcome<'a> {
    /// The port is closed, or redirects requests without TLS.
    WithoutTls,
    /// The port refuses requests without TLS, as a TLS port may.
    NoPlainPages,
    /// The port serves pages without TLS.
    Plain,
    /// The port speaks TLS.
    Tls {
        /// Why its TLS is too old, if it is. The text continues a sentence about the port.
        old: Option<&'static str>,
        /// DER-encoded, if the handshake showed it.
        certificate: Option<&'a [u8]>,
    },
}

/// The receiver of [`PortOutcome`]s.
pub trait PortObserver: fmt::Debug + Send + Sync {
    fn observe(&self, ip: IpAddr, port: u16, outcome: PortOutcome<'_>);
}

/// Returns `None` if the request reveals nothing: it timed out, the server failed, or it was IPP without TLS.
pub(super) fn outcome<'a>(
    url: &Url,
    is_page: bool,
    sent: &'a Result<Response, client::SendError>,
) -> Option<PortOutcome<'a>> {
    match sent {
        Err(error) => {
            client::has_io_kind(error, &[ErrorKind::ConnectionRefused]).then_some(PortOutcome::WithoutTls)
        }
        Ok(response) if url.scheme() == "https" => {
            // A response through the system's library has none. The probe before it has reported the port.
            let certificate = response.extensions().get::<TlsInfo>()?.peer_certificate();
            Some(PortOutcome::Tls { old: None, certificate })
        }
        Ok(response) if is_page => plain_outcome(response.status()),
        Ok(_) => None,
    }
}

fn plain_outcome(status: StatusCode) -> Option<PortOutcome<'static>> {
    match status {
        _ if status.is_server_error() => None,
        _ if status.is_redirection() => Some(PortOutcome::WithoutTls),
        _ if status.is_success() => Some(PortOutcome::Plain),
        StatusCode::UNAUTHORIZED | StatusCode::NOT_FOUND => Some(PortOutcome::Plain),
        _ => Some(PortOutcome::NoPlainPages),
    }
}

/// Requests a port's start page with and without TLS, and reports the outcomes to `observer`. It sends no login, and
/// follows a redirect only to another plain page on the same port.
pub async fn check_port(peer: SocketAddr, pacer: Arc<dyn RequestPacer>, observer: Arc<dyn PortObserver>) {
    const MAX_REDIRECTS: usize = 3;

    let access = HttpAccess { ip: peer.ip(), ports: vec![peer.port()], login: None, pin: None };
    let Ok(mut session) = HttpSession::new(access, peer.port()) else { return };
    session.set_pacer(Some(pacer));
    session.set_observer(Some(observer));

    let schemes = if is_secure(peer.port()) { ["https", "http"] } else { ["http", "https"] };
    for scheme in schemes {
        let mut loaded = session.load(&format!("{scheme}://{peer}/"), None).await;
        for _ in 0..MAX_REDIRECTS {
            let next = loaded.as_ref().ok().and_then(|page| page.url.join(page.location.as_deref()?).ok());
            let is_plain = |url: &Url| url.scheme() == "http" && session.permits(url.as_str()).is_ok();
            let Some(next) = next.filter(is_plain) else { break };
            loaded = session.load(next.as_str(), None).await;
        }

        match loaded {
            // A TLS port responds to plain HTTP with one of these.
            Ok(page) if scheme == "http" && [400, 403, 426].contains(&page.status) => {}
            Err(WebError::Garbled) if scheme == "https" => {
                session.probe_tls(peer.port()).await;
            }
            Err(WebError::Garbled) => {}
            Ok(_) | Err(_) => return,
        }
    }
}
