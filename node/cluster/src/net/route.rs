//! TLS connections to the Web Admin, directly or through an HTTP proxy.
//!
//! A proxy that the cluster stores is the only route. Otherwise `HTTPS_PROXY` is tried first and the direct
//! route second, because a machine may have that variable for other programs.
//!
//! A proxy resolves the Web Admin's name itself, and may always choose the same server. If that one fails, the node asks
//! the proxy for each address of the name.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tower::{ServiceExt as _, service_fn};

use super::fault::{ConnectFailure, INTERCEPTION, PINNED_CA};
use super::proxy::{self, HttpProxy};
use super::traffic::CountedStream;
use crate::tls::{Connector, TlsError};

/// The name in the Web Admin's certificate, whatever its host name is.
pub const SERVER_NAME: &str = "quire-admin";
/// The issuer of every Web Admin's certificate.
const WEB_ADMIN_ISSUER: &str = "CN=Quire Web Admin";

/// Timeout for the TCP connection, and again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on unsent bytes in the kernel, behind which a keep-alive ping queues.
const MAX_UNSENT_BYTES: u32 = 16 << 10;

/// Timeout for the reply to a keep-alive. A ping queues behind the kernel's unsent bytes and about 80 KB of
/// TLS and HTTP/2 buffers, which take six seconds at 128 kbit/s.
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// Several full packets, and half of the server's limit on headers.
const TEST_PADDING_BYTES: usize = 8_000;

/// The longest wait for the Web Admin's addresses behind a proxy, where the site may have no outside DNS.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);
/// The most addresses that one attempt asks a proxy for.
const MAX_PROXIED_ADDRESSES: usize = 8;

/// Sessions that have failed after their handshake. A proxy is asked first for the address with this number.
static FAILED_SESSIONS: AtomicUsize = AtomicUsize::new(0);

/// The Web Admin's `HOST:PORT`.
pub fn authority_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(443)))
}

/// Connects to the Web Admin at `url`: through `proxy` if there is one, else as the environment says. The error says
/// why each route failed, and what to do.
pub async fn open(
    url: &str,
    connector: &Connector,
    proxy: Option<&HttpProxy>,
) -> Result<TlsStream<CountedStream<TcpStream>>, String> {
    let target =
        authority_of(url).ok_or_else(|| format!("{url} names no host: expected https://HOST:PORT"))?;
    let env_proxy = proxy::from_environment(url);
    let Some(env_proxy) = env_proxy.filter(|_| proxy.is_none()) else {
        return open_tls(&target, connector, proxy).await;
    };

    let proxied = match HttpProxy::of_environment(&env_proxy) {
        Ok(proxy) => open_tls(&target, connector, Some(&proxy)).await,
        Err(why) => Err(why.to_owned()),
    };
    let proxy_error = match proxied {
        Ok(stream) => return Ok(stream),
        Err(why) => why,
    };

    let direct = open_tls(&target, connector, None).await;
    let stream = direct.map_err(|why| format!("HTTPS_PROXY: {proxy_error}; directly: {why}"))?;
    warn_once(&proxy_error);
    Ok(stream)
}

/// Opens a channel to the Web Admin over one connection. It never reconnects.
pub async fn dial(url: &str, connector: &Connector, proxy: Option<&HttpProxy>) -> anyhow::Result<Channel> {
    let stream = open(url, connector, proxy).await.map_err(anyhow::Error::msg)?;
    open_channel(url, stream).await
}

/// The address of the Web Admin, or of the proxy, at the other end of a connection.
pub fn peer_of(stream: &TlsStream<CountedStream<TcpStream>>) -> Option<IpAddr> {
    let (CountedStream(tcp), _) = stream.get_ref();
    tcp.peer_addr().ok().map(|peer| peer.ip())
}

/// Makes the next connection through a proxy go to another address of the Web Admin, because a server has completed
/// the handshake and then failed.
pub fn prefer_next_address() {
    FAILED_SESSIONS.fetch_add(1, Ordering::Relaxed);
}

/// Lets a proxy choose the Web Admin's server again.
pub fn prefer_name() {
    FAILED_SESSIONS.store(0, Ordering::Relaxed);
}

/// Opens a gRPC channel over a connection from [`open`].
pub async fn open_channel(url: &str, stream: TlsStream<CountedStream<TcpStream>>) -> anyhow::Result<Channel> {
    let mut stream = Some(stream);
    let service = service_fn(move |_: Uri| {
        std::future::ready(
            stream.take().map(TokioIo::new).ok_or_else(|| io::Error::other("the connection was lost")),
        )
    });

    // The node does TLS itself, so that certificates rotate without a restart. To tonic the stream looks like plain
    // text.
    Endpoint::from_shared(format!("http://{SERVER_NAME}"))
        .context("prepare the channel")?
        .http2_keep_alive_interval(Duration::from_secs(5))
        .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
        .keep_alive_while_idle(true)
        .connect_with_connector(service)
        .await
        .map_err(|error| anyhow::anyhow!("reach {url}: {}", anyhow::Error::new(error).root_cause()))
}

/// Tests the route to the Web Admin with a padded request for a method that does not exist. That opens no link, and
/// every release answers it.
pub(crate) async fn test(url: &str, connector: &Connector, proxy: Option<&HttpProxy>) -> anyhow::Result<()> {
    let request =
        axum::http::Request::post("/quire.Test/Route").header("padding", "X".repeat(TEST_PADDING_BYTES));
    let reply = dial(url, connector, proxy).await?.oneshot(request.body(tonic::body::Body::empty())?);

    let timeout_message = "the TLS handshake works, but a larger request gets no answer";
    tokio::time::timeout(CONNECT_TIMEOUT, reply).await.ok().context(timeout_message)??;
    Ok(())
}

/// Whether any server answers at `url`, found without TLS: a TLS server answers an empty record with an alert.
pub async fn has_server(url: &str, proxy: Option<&HttpProxy>) -> bool {
    let answers = async |proxy: Option<&HttpProxy>| {
        let mut stream = open_tcp(&authority_of(url)?, proxy).await.ok()?;
        stream.write_all(&[22, 3, 1, 0, 0]).await.ok()?;
        tokio::time::timeout(CONNECT_TIMEOUT, stream.read_u8()).await.ok()?.ok()
    };

    let env_proxy = if proxy.is_none() { proxy::from_environment(url) } else { None };
    let env_proxy = env_proxy.and_then(|text| HttpProxy::of_environment(&text).ok());
    answers(proxy).await.is_some() || (env_proxy.is_some() && answers(env_proxy.as_ref()).await.is_some())
}

async fn open_tcp(target: &str, proxy: Option<&HttpProxy>) -> Result<TcpStream, ConnectFailure> {
    match proxy {
        Some(proxy) => proxy.tunnel(target, CONNECT_TIMEOUT).await,
        None => super::connect(target, CONNECT_TIMEOUT)
            .await
            .map_err(|error| ConnectFailure::of_route(error.to_string())),
    }
}

fn warn_once(why: &str) {
    static LAST: Mutex<String> = Mutex::new(String::new());
    let mut last = LAST.lock();
    if *last != why {
        tracing::warn!(why, "HTTPS_PROXY is unusable: connected to the Web Admin directly");
        why.clone_into(&mut last);
    }
}

async fn open_tls(
    target: &str,
    connector: &Connector,
    proxy: Option<&HttpProxy>,
) -> Result<TlsStream<CountedStream<TcpStream>>, String> {
    let failed_sessions = FAILED_SESSIONS.load(Ordering::Relaxed);
    if failed_sessions > 0
        && let Some(stream) = open_by_address(target, connector, proxy, failed_sessions).await
    {
        return Ok(stream);
    }

    match handshake_at(target, target, connector, proxy).await {
        Err(failure) if failure.may_be_one_server && failed_sessions == 0 => {
            open_by_address(target, connector, proxy, 0).await.ok_or(failure.why)
        }
        by_name => by_name.map_err(|failure| failure.why),
    }
}

/// Asks the proxy for each address of `target`, from the one with the number `first` on. `None` without a proxy, if this
/// node does not know several addresses, or if none works.
async fn open_by_address(
    target: &str,
    connector: &Connector,
    proxy: Option<&HttpProxy>,
    first: usize,
) -> Option<TlsStream<CountedStream<TcpStream>>> {
    let proxy = proxy?;
    let lookup = tokio::time::timeout(LOOKUP_TIMEOUT, super::socket_addresses(target));
    let mut addresses: Vec<SocketAddr> = lookup.await.ok()?.ok().filter(|all| all.len() > 1)?;

    // Round-robin DNS must not change the numbers.
    addresses.sort();
    let first = first % addresses.len();
    addresses.rotate_left(first);

    for address in addresses.into_iter().take(MAX_PROXIED_ADDRESSES) {
        match handshake_at(&address.to_string(), target, connector, Some(proxy)).await {
            Ok(stream) => return Some(stream),
            Err(failure) if failure.may_be_one_server => {}
            // Many proxies allow only names.
            Err(_) => break,
        }
    }
    None
}

/// Opens TLS to the Web Admin `target` over a connection to `address`. Both are `HOST:PORT`.
async fn handshake_at(
    address: &str,
    target: &str,
    connector: &Connector,
    proxy: Option<&HttpProxy>,
) -> Result<TlsStream<CountedStream<TcpStream>>, ConnectFailure> {
    let failed = |error: io::Error| ConnectFailure::of_route(error.to_string());
    let stream = open_tcp(address, proxy).await?;
    stream
        .set_nodelay(true)
        .and_then(|()| quire_platform::tcp::limit_unsent_bytes(&stream, MAX_UNSENT_BYTES))
        .map_err(failed)?;
    let peer = stream.peer_addr().map_err(failed)?;

    let host = super::host_of(target);
    let handshake =
        connector.connect_to_host(host.trim_matches(['[', ']']), SERVER_NAME, CountedStream(stream));
    let why = match tokio::time::timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) => explain_handshake(&error, host, proxy),
        Err(_) => format!("{target} does not answer the TLS handshake"),
    };

    super::dns::demote(peer.ip());
    super::dns::report_failure(proxy.map_or(host, HttpProxy::host));
    Err(ConnectFailure { why, may_be_one_server: true })
}

fn explain_handshake(error: &TlsError, host: &str, proxy: Option<&HttpProxy>) -> String {
    let suspect =
        proxy.map_or_else(|| "a proxy or firewall".to_owned(), |proxy| format!("the proxy {proxy}"));
    let fix = format!("Exempt {host} from TLS inspection");
    match error {
        TlsError::UnknownCa { issuer } if issuer == WEB_ADMIN_ISSUER => format!(
            "invalid peer certificate: it is not of the {PINNED_CA}. Another Web Admin answers, or {suspect} replaces certificates"
        ),
        TlsError::UnknownCa { issuer } => format!(
            "{suspect} {INTERCEPTION}, or another server answers: the certificate is issued by `{issuer}`, not by the Web \
             Admin. {fix}"
        ),
        // A Web Admin always speaks TLS 1.3 and HTTP/2.
        TlsError::Handshake(why) if is_negotiation_failure(why) => {
            format!("{suspect} {INTERCEPTION}, or another server answers: {why}. {fix}")
        }
        other => other.to_string(),
    }
}

fn is_negotiation_failure(error: &std::io::Error) -> bool {
    use rustls::AlertDescription::{HandshakeFailure, NoApplicationProtocol, ProtocolVersion};
    matches!(
        error.get_ref().and_then(|inner| inner.downcast_ref()),
        Some(
            rustls::Error::PeerIncompatible(_)
                | rustls::Error::AlertReceived(HandshakeFailure | NoApplicationProtocol | ProtocolVersion)
        )
    )
}

#[cfg(test)]
mod tests {
    use rustls::CertificateError;
    use rustls_pki_types::UnixTime;
    use tokio::net::TcpListener;

    use super::*;
    use crate::net::fault::RouteFault;

    #[test]
    fn failed_handshake_is_classified_from_its_message() {
        let proxy = HttpProxy::parse("http://127.0.0.1:3128").unwrap();
        let issued_by = |issuer: &str| TlsError::UnknownCa { issuer: issuer.to_owned() };
        let handshake = |error: rustls::Error| TlsError::Handshake(io::Error::other(error));
        let at = |seconds| UnixTime::since_unix_epoch(Duration::from_secs(seconds));
        let expired = CertificateError::ExpiredContext { time: at(2), not_after: at(1) };
        let old_protocol = rustls::Error::AlertReceived(rustls::AlertDescription::ProtocolVersion);

        for (error, wanted) in [
            (issued_by(WEB_ADMIN_ISSUER), RouteFault::ForeignCa),
            (issued_by("CN=Firewall"), RouteFault::Intercepted),
            (handshake(old_protocol), RouteFault::Intercepted),
            (handshake(expired.into()), RouteFault::Expired),
            (handshake(CertificateError::BadEncoding.into()), RouteFault::ForeignCa),
            (handshake(rustls::Error::DecryptError), RouteFault::Other),
        ] {
            for proxy in [None, Some(&proxy)] {
                let message = explain_handshake(&error, "admin", proxy);
                assert_eq!(RouteFault::of(&message), wanted, "{message}");
            }
        }
    }

    #[tokio::test]
    async fn failed_tunnel_is_classified_from_its_message() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = HttpProxy::parse(&format!("http://{}", listener.local_addr().unwrap())).unwrap();
        tokio::spawn(async move { drop(listener.accept().await) });

        let message = open_tcp("admin:443", Some(&proxy)).await.unwrap_err().why;

        assert_eq!(RouteFault::of(&message), RouteFault::Proxy, "{message}");
    }
}
