//! What follows a failed TLS handshake: another one with other settings, a probe of the port, and the system's library.

use std::net::SocketAddr;

use reqwest::{Request, Response};

use super::client::{self, DeviceClient, SendError};
use super::{HttpSession, PortOutcome, hello, is_secure, system_tls};

impl HttpSession {
    /// Sends a request with the first TLS settings that the device accepts. It is sent again only after a failed
    /// handshake, so it reaches the device at most once.
    pub(super) async fn execute_with_fallback(&mut self, request: Request) -> Result<Response, SendError> {
        let url = request.url().clone();
        let port = url.port_or_known_default().unwrap_or(self.start_port);
        if self.is_https(&url) && self.log.needs_system_tls(port) {
            return Box::pin(self.client.execute_with_system_tls(request)).await;
        }

        // The session leaves its first port only for a redirect, or for a port that is known to speak TLS.
        let expects_tls = is_secure(port) || port != self.start_port;
        let retry = request.try_clone();
        let refusal = match self.execute_with_rustls(request).await {
            Err(error) if client::is_refused_handshake(&error, &url, expects_tls) => error,
            sent => return sent,
        };
        let old = self.probe_tls(port).await;

        // A device that is waking hangs up too, so that alone is no reason to leave rustls.
        let lacks_suite = refusal.is_connect() && (old.is_some() || client::is_tls_error(&refusal));
        if lacks_suite && let Some(retry) = retry {
            self.wait_for_pacer().await;
            let sent = Box::pin(self.client.execute_with_system_tls(retry)).await;
            if !sent.as_ref().is_err_and(SendError::is_connect) {
                self.log.record_system_tls(port);
            }
            if !sent.as_ref().is_err_and(system_tls::has_failed_handshake) {
                return sent;
            }
        }

        if let Some(reason) = old {
            self.tls_problem.get_or_insert_with(|| client::tls_problem(reason, port));
        }
        Err(refusal)
    }

    /// Retries once if the handshake failed on a short key (RSA below 2048 bits), which needs other settings.
    async fn execute_with_rustls(&mut self, request: Request) -> Result<Response, SendError> {
        let retry = request.try_clone();
        let knew_short_key = self.new_cert.has_short_key();

        let sent = self.client.execute(request).await;
        let has_found_short_key = sent.is_err() && !knew_short_key && self.new_cert.has_short_key();
        let Some(retry) = retry.filter(|_| has_found_short_key) else { return sent };
        let Ok(client) = DeviceClient::new(&self.new_cert, self.required_cert) else { return sent };

        self.client = client;
        self.client.execute(retry).await
    }

    /// Finds out which TLS a port supports, and returns why it is old, if it is. A failed handshake does not show that,
    /// because the device may instead require a client certificate, or have a kind of key that rustls lacks.
    pub(super) async fn probe_tls(&mut self, port: u16) -> Option<&'static str> {
        if let Some(old) = self.probed_ports.get(&port) {
            return *old;
        }

        let offer = hello::probe(SocketAddr::new(self.access.ip, port), self.pacer.as_deref()).await;
        let old = offer.as_ref().and_then(|offer| offer.old);
        self.probed_ports.insert(port, old);

        if let Some(offer) = offer
            && let Some(observer) = &self.observer
        {
            let outcome = PortOutcome::Tls { old, certificate: offer.certificate.as_deref() };
            observer.observe(self.access.ip, port, outcome);
        }
        old
    }
}
