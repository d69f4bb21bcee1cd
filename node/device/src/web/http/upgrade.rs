//! The move of a session to TLS, when a device asks for the login over plain HTTP.
//!
//! Invariant: if a permitted port speaks TLS, the login is not sent in clear, even if no handshake there succeeds.

use std::net::SocketAddr;

use reqwest::Url;
use tokio::time::Instant;

use super::repeat::Unanswered;
use super::{HttpSession, RawResponse, Request, WebError, hello, is_port_permitted, is_secure, schemes};

/// What a session has found out since the device asked for the login without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TlsUpgrade {
    Untried,
    /// No permitted port speaks TLS.
    Unavailable,
    /// All requests go to this port.
    Done(u16),
    /// This port speaks TLS, but gave no response. Pages that need no login are still read without it.
    Failed(u16),
}

fn over_tls(url: &Url, port: u16) -> Url {
    let mut secure = url.clone();
    // Neither fails for a URL of HTTP.
    let _ = secure.set_scheme("https");
    let _ = secure.set_port(Some(port));
    secure
}

impl TlsUpgrade {
    /// The URL at which `url` is requested.
    pub(super) fn apply(self, url: &Url) -> Url {
        match self {
            TlsUpgrade::Done(port) if url.scheme() == "http" => over_tls(url, port),
            _ => url.clone(),
        }
    }

    /// A message for the device's administrator.
    pub(super) fn problem(self) -> Option<String> {
        let TlsUpgrade::Failed(port) = self else { return None };
        Some(format!(
            "Quire does not send this device's login in clear, because port {port} speaks TLS, but it cannot \
             connect there. In the device's security settings, enable TLS 1.2 with an ECDHE and AES-GCM cipher \
             suite; this may need a firmware update. Or turn off HTTPS on the device."
        ))
    }
}

impl HttpSession {
    /// Sends a request, with the login if the device asks for it.
    pub(super) async fn send_with_login(
        &mut self,
        url: &Url,
        request: &Request<'_>,
    ) -> Result<RawResponse, WebError> {
        self.answer_challenge(&self.upgrade.apply(url), request).await
    }

    /// The first permitted port that speaks TLS. That of `url` comes first, because IPP has both schemes on one port.
    pub(super) async fn find_tls_port(&mut self, url: &Url) -> Option<u16> {
        let own_port = url.port_or_known_default();
        let mut ports = self.access.ports.clone();
        ports.retain(|port| is_port_permitted(&self.access, *port) && schemes(*port, false).contains(&true));
        ports.sort_by_key(|port| (Some(*port) != own_port, !is_secure(*port)));

        for port in ports {
            if self.speaks_tls(port).await {
                return Some(port);
            }
        }
        self.upgrade = TlsUpgrade::Unavailable;
        None
    }

    /// Probes each port once in a read. A filtered port does not use up the read's time.
    async fn speaks_tls(&self, port: u16) -> bool {
        if let Some(known) = self.log.probed_tls(port) {
            return known;
        }

        let started = Instant::now();
        let speaks_tls =
            hello::speaks_tls(SocketAddr::new(self.access.ip, port), self.pacer.as_deref()).await;
        self.log.extend_time(started.elapsed());
        self.log.record_tls_probe(port, speaks_tls);
        speaks_tls
    }

    /// Repeats a request on `port`, which speaks TLS.
    pub(super) async fn send_upgraded(
        &mut self,
        url: &Url,
        port: u16,
        request: &Request<'_>,
    ) -> Result<RawResponse, WebError> {
        let response = self.answer_challenge(&over_tls(url, port), request).await;
        if !matches!(response, Err(WebError::Garbled | WebError::NoAnswer)) {
            self.upgrade = TlsUpgrade::Done(port);
            return response;
        }

        self.upgrade = TlsUpgrade::Failed(port);
        // A refused handshake would be refused again, so only this page is lost. Any other failure is a miss.
        let is_refused =
            self.unanswered == Some(Unanswered::NoServer) && self.probed_ports.contains_key(&port);
        if is_refused || self.tls_problem.is_some() {
            self.unanswered = None;
            return Err(WebError::WantsLogin);
        }

        self.unanswered = Some(Unanswered::Missed);
        Err(WebError::NoAnswer)
    }
}
