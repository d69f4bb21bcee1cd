//! HTTPS for the console, from a certificate and a key in PEM files.
//!
//! The files are read again every second. A new pair replaces the old one only if it parses and the key belongs to
//! the certificate, so a renewal that is half written interrupts nothing.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::serve::Listener;
use parking_lot::RwLock;
use quire_web::{LimitedListener, LimitedStream};
use rustls::ServerConfig;
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls_pki_types::pem::PemObject as _;
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The console's certificate and private key.
#[derive(Clone, Debug)]
pub struct ConsoleTlsFiles {
    /// The certificate, followed by its intermediates.
    pub certificate: PathBuf,
    /// Its key, not encrypted. It may be the same file.
    pub key: PathBuf,
}

impl ConsoleTlsFiles {
    pub(super) fn load(&self) -> anyhow::Result<CertifiedKey> {
        let read = |path: &Path| std::fs::read(path).with_context(|| format!("read {}", path.display()));
        let chain_pem = read(&self.certificate)?;
        let key_pem = read(&self.key)?;
        let certificate = self.certificate.display();
        let key_file = self.key.display();

        // The parser's errors are dropped, because they can quote a line of the file, which may be part of the key.
        let chain: Vec<_> =
            CertificateDer::pem_slice_iter(&chain_pem).collect::<Result<_, _>>().unwrap_or_default();
        ensure!(
            !chain.is_empty(),
            "--tls-cert: {certificate} is not a complete PEM certificate: give a file with its BEGIN \
             CERTIFICATE and END CERTIFICATE lines"
        );

        let key = PrivateKeyDer::from_pem_slice(&key_pem).ok();
        let key = key.with_context(|| format!("--tls-key: {key_file} has no unencrypted PEM private key"))?;

        CertifiedKey::from_der(chain, key, &quire_proto::tls::provider())
            .with_context(|| format!("the key in {key_file} does not fit the certificate in {certificate}"))
    }
}

/// The certificate and key that new connections get.
#[derive(Debug)]
pub(super) struct ReloadingCertificate {
    files: ConsoleTlsFiles,
    current: RwLock<Arc<CertifiedKey>>,
}

impl ReloadingCertificate {
    pub(super) fn load(files: &ConsoleTlsFiles) -> anyhow::Result<Arc<Self>> {
        Ok(Arc::new(ReloadingCertificate {
            files: files.clone(),
            current: RwLock::new(Arc::new(files.load()?)),
        }))
    }

    /// Reloads the files periodically, and never returns. Each problem is logged once.
    pub(super) async fn follow_files(&self) {
        let mut last_logged = String::new();
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let files = self.files.clone();
            let loaded = tokio::task::spawn_blocking(move || files.load())
                .await
                .unwrap_or_else(|error| Err(error.into()));

            let problem = match loaded {
                Ok(pair) => {
                    self.replace(pair);
                    String::new()
                }
                Err(error) => format!("{error:#}"),
            };
            if !problem.is_empty() && problem != last_logged {
                tracing::warn!(
                    error = problem,
                    "cannot load the new certificate: the console keeps its previous certificate until the \
                     files are corrected, which needs no restart"
                );
            }
            last_logged = problem;
        }
    }

    fn replace(&self, pair: CertifiedKey) {
        let mut current = self.current.write();
        if current.cert != pair.cert {
            tracing::info!(file = %self.files.certificate.display(), "the console uses its new certificate");
            *current = Arc::new(pair);
        }
    }
}

impl ResolvesServerCert for ReloadingCertificate {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(Arc::clone(&self.current.read()))
    }
}

/// A listener that yields connections after their TLS handshake.
pub(super) struct HttpsListener {
    listener: LimitedListener,
    acceptor: TlsAcceptor,
    /// Bounded by the listener's connection limit, which aborts the oldest.
    handshakes: JoinSet<Option<(TlsStream<LimitedStream>, SocketAddr)>>,
}

impl HttpsListener {
    pub(super) fn new(
        listener: LimitedListener,
        certificate: Arc<ReloadingCertificate>,
    ) -> anyhow::Result<Self> {
        let mut config = ServerConfig::builder_with_provider(Arc::new(quire_proto::tls::provider()))
            .with_safe_default_protocol_versions()?
            .with_no_client_auth()
            .with_cert_resolver(certificate);
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(HttpsListener { listener, acceptor: Arc::new(config).into(), handshakes: JoinSet::new() })
    }
}

impl Listener for HttpsListener {
    type Io = TlsStream<LimitedStream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, SocketAddr) {
        loop {
            tokio::select! {
                (stream, peer) = self.listener.accept() => {
                    let handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, self.acceptor.accept(stream));
                    self.handshakes.spawn(async move { Some((handshake.await.ok()?.ok()?, peer)) });
                }
                Some(ended) = self.handshakes.join_next() => {
                    if let Ok(Some(connection)) = ended {
                        return connection;
                    }
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// How browsers reach the console.
#[derive(Clone, Debug, Default)]
pub struct ConsoleOptions {
    /// The reverse proxies whose `X-Forwarded-For` names the client.
    pub trusted_proxies: Vec<ipnet::IpNet>,
    /// Scheme, host and port for invitation and reset links.
    pub url: Option<String>,
    /// Serves HTTPS instead of HTTP.
    pub tls: Option<ConsoleTlsFiles>,
    /// Serves HTTPS with a certificate that the server orders itself.
    pub acme: Option<super::acme::AcmeOptions>,
}
