//! TCP listener of the link: accepts connections, runs the TLS handshake and hands them to tonic.
//!
//! It checks only whether the peer presented a certificate, which decides the connection limit that applies.
//! The gRPC handlers identify the peer.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::serve::Listener as _;
use quire_web::{ConnLimit, LimitedListener, LimitedStream};
use rustls::ServerConfig;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

/// Limit on connections with a certificate, one per site, and a second while a site replaces a broken one. At
/// the limit, a new connection evicts the oldest.
const MAX_SITE_CONNECTIONS: usize = 16_384;
/// Limit on connections without a certificate: enrolments, and sites that are still in the handshake. A
/// hostile one costs two enrolment messages, so 256 MiB in all.
pub const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 512;
/// Completed handshakes that tonic has not taken yet. It takes them at once, so the queue never fills.
const MAX_READY_CONNECTIONS: usize = 64;
/// A handshake takes two round trips. A peer that needs longer than this is not a node.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

type Connection = TlsStream<LimitedStream>;

/// Accepts connections until `stop` is cancelled, and yields each after its TLS handshake.
pub fn incoming(
    listener: LimitedListener,
    config: Arc<ServerConfig>,
    stop: CancellationToken,
) -> ReceiverStream<io::Result<Connection>> {
    let (ready, stream) = mpsc::channel(MAX_READY_CONNECTIONS);
    tokio::spawn(async move {
        let _ = stop.run_until_cancelled(accept(listener, config, ready)).await;
    });
    ReceiverStream::new(stream)
}

async fn accept(
    mut listener: LimitedListener,
    config: Arc<ServerConfig>,
    ready: mpsc::Sender<io::Result<Connection>>,
) {
    let acceptor = TlsAcceptor::from(config);
    let site_limit = ConnLimit::new(MAX_SITE_CONNECTIONS);

    loop {
        let (tcp, peer) = listener.accept().await;
        tokio::spawn(handshake(acceptor.clone(), tcp, peer, site_limit.clone(), ready.clone()));
    }
}

async fn handshake(
    acceptor: TlsAcceptor,
    tcp: LimitedStream,
    peer: SocketAddr,
    site_limit: ConnLimit,
    ready: mpsc::Sender<io::Result<Connection>>,
) {
    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(tcp)).await {
        Ok(Ok(mut stream)) => {
            if stream.get_ref().1.peer_certificates().is_some() {
                stream.get_mut().0.move_to(&site_limit);
            }
            // Fails only when the server is stopping.
            let _ = ready.send(Ok(stream)).await;
        }
        Ok(Err(error)) => tracing::debug!(%peer, %error, "TLS handshake failed"),
        Err(_) => tracing::debug!(%peer, "TLS handshake timed out"),
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair};
    use rustls::client::WantsClientCert;
    use rustls::{ClientConfig, ConfigBuilder, RootCertStore};
    use rustls_pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};
    use tokio_rustls::TlsConnector;
    use tokio_stream::StreamExt as _;

    use super::*;
    use crate::authority::{AdminCa, SERVER_NAME};
    use crate::clock;

    fn client(authority: &AdminCa) -> ConfigBuilder<ClientConfig, WantsClientCert> {
        let mut roots = RootCertStore::empty();
        roots.add(authority.certificate().clone()).unwrap();
        ClientConfig::builder_with_provider(Arc::new(quire_proto::tls::provider()))
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .with_root_certificates(roots)
    }

    /// A client with the certificate of a node.
    fn site(authority: &AdminCa) -> ClientConfig {
        let key = KeyPair::generate().unwrap();
        let request = CertificateParams::default().serialize_request(&key).unwrap();
        let request = authority.verify_csr(1, request.der()).unwrap();
        let certificate = CertificateDer::from(authority.sign(&request, "site", clock::now()).unwrap());
        let key = PrivatePkcs8KeyDer::from(key.serialize_der());
        client(authority).with_client_auth_cert(vec![certificate], key.into()).unwrap()
    }

    #[tokio::test]
    async fn unauthenticated_connections_do_not_evict_a_sites_connection() {
        let dir = tempfile::tempdir().unwrap();
        let authority = AdminCa::open(dir.path(), clock::now()).unwrap();
        // The server's certificate must be accepted however long ago the server was started.
        let config = authority.server_config(dir.path(), quire_proto::id::Millis(0)).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut arrived = incoming(LimitedListener::new(listener, 2), config, CancellationToken::new());
        let connect = async |config: ClientConfig| {
            let tcp = TcpStream::connect(address).await.unwrap();
            let name = ServerName::try_from(SERVER_NAME).unwrap();
            TlsConnector::from(Arc::new(config)).connect(name, tcp).await.unwrap()
        };

        let mut site = connect(site(&authority)).await;
        let mut link = arrived.next().await.unwrap().unwrap();
        let _unauthenticated = connect(client(&authority).with_no_client_auth()).await;
        let mut enrolment = arrived.next().await.unwrap().unwrap();

        let _silent =
            [TcpStream::connect(address).await.unwrap(), TcpStream::connect(address).await.unwrap()];
        let read = tokio::time::timeout(Duration::from_secs(60), enrolment.read_u8()).await;
        assert!(read.expect("the enrolment was not evicted").is_err());

        site.write_all(b"x").await.unwrap();
        site.flush().await.unwrap();
        assert_eq!(link.read_u8().await.unwrap(), b'x');
    }
}
