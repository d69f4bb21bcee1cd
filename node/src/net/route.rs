//! TLS connections to the Web Admin, directly or through an HTTP proxy.
//!
//! A proxy that the cluster stores is the only route. Otherwise `HTTPS_PROXY` is tried first and the direct
//! route second, because a machine may have that variable for other programs.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::Uri;

use super::proxy::{self, HttpProxy};
use super::traffic::CountedStream;
use crate::tls::{Connector, TlsError};

/// The name in the Web Admin's certificate, wherever it is reached.
pub(crate) const SERVER_NAME: &str = "quire-admin";
/// The issuer of every Web Admin's certificate.
const WEB_ADMIN_ISSUER: &str = "CN=Quire Web Admin";
/// Part of every message that names TLS interception as the cause; `doctor` looks for it.
pub(crate) const INTERCEPTION: &str = "intercepts TLS";

/// Timeout for the TCP connection, and again for the TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Limit on unsent bytes in the kernel, behind which a keep-alive ping queues.
const MAX_UNSENT_BYTES: u32 = 16 << 10;

/// The Web Admin's `HOST:PORT`.
pub(crate) fn authority_of(url: &str) -> Option<String> {
    let uri: Uri = url.parse().ok()?;
    Some(format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(443)))
}

/// Connects to the Web Admin at `url`: through `proxy` if there is one, else as the environment says.
///
/// # Errors
/// Why each route failed, and what to do.
pub(crate) async fn open(
    url: &str,
    connector: &Connector,
    proxy: Option<&HttpProxy>,
) -> Result<TlsStream<CountedStream<TcpStream>>, String> {
    let target =
        authority_of(url).ok_or_else(|| format!("{url} names no host: expected https://HOST:PORT"))?;
    let Some(variable) = proxy::from_environment(url).filter(|_| proxy.is_none()) else {
        return open_tls(&target, connector, proxy).await;
    };
    let proxied = match HttpProxy::parse(&variable) {
        Ok(proxy) => open_tls(&target, connector, Some(&proxy)).await,
        Err(why) => Err(why.to_owned()),
    };
    let unusable = match proxied {
        Ok(stream) => return Ok(stream),
        Err(why) => why,
    };
    let direct = open_tls(&target, connector, None).await;
    direct
        .inspect(|_| warn_once(&unusable))
        .map_err(|why| format!("HTTPS_PROXY: {unusable}; directly: {why}"))
}

fn warn_once(why: &str) {
    static LAST: Mutex<String> = Mutex::new(String::new());
    let mut last = LAST.lock().unwrap_or_else(PoisonError::into_inner);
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
    let stream = match proxy {
        Some(proxy) => proxy.tunnel(target, CONNECT_TIMEOUT).await?,
        None => super::connect(target, CONNECT_TIMEOUT).await.map_err(|error| error.to_string())?,
    };
    stream
        .set_nodelay(true)
        .and_then(|()| quire_platform::tcp::limit_unsent_bytes(&stream, MAX_UNSENT_BYTES))
        .map_err(|error| error.to_string())?;
    let host = super::host_of(target);
    let handshake =
        connector.connect_to_host(host.trim_matches(['[', ']']), SERVER_NAME, CountedStream(stream));
    let why = match tokio::time::timeout(CONNECT_TIMEOUT, handshake).await {
        Ok(Ok(stream)) => return Ok(stream),
        Ok(Err(error)) => explain_handshake(&error, host, proxy),
        Err(_) => format!("{target} does not answer the TLS handshake"),
    };
    super::dns::report_failure(proxy.map_or(host, HttpProxy::host));
    Err(why)
}

fn explain_handshake(error: &TlsError, host: &str, proxy: Option<&HttpProxy>) -> String {
    let who = proxy.map_or_else(|| "a proxy or firewall".to_owned(), |proxy| format!("the proxy {proxy}"));
    let fix = format!("Exempt {host} from TLS inspection");
    match error {
        TlsError::UnknownCa { issuer } if issuer == WEB_ADMIN_ISSUER => format!(
            "invalid peer certificate: it is not of the pinned CA. Another Web Admin answers, or {who} replaces certificates"
        ),
        TlsError::UnknownCa { issuer } => format!(
            "{who} {INTERCEPTION}, or another server answers: the certificate is issued by `{issuer}`, not by the Web \
             Admin. {fix}"
        ),
        // A Web Admin always speaks TLS 1.3 and HTTP/2.
        TlsError::Handshake(why) if is_negotiation_failure(why) => {
            format!("{who} {INTERCEPTION}, or another server answers: {why}. {fix}")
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
