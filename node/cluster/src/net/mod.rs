//! Outgoing TCP connections to peers, the Web Admin, webhooks and mail relays. Devices are not reached here.
//!
//! `dns` caches host names, `proxy` speaks HTTP CONNECT, and `route` opens TLS to the Web Admin directly or
//! through a proxy. `fault` classifies the errors of `route`, and `login_limit` holds back a password that a proxy refuses.
//!
//! Invariant: no name lookup runs inside a connect timeout. glibc waits 5 s for a silent name server, which
//! is longer than those timeouts.

pub mod dns;
pub mod fault;
mod login_limit;
pub mod proxy;
pub mod route;
pub mod traffic;

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quire_coordinator::store::tables::TableError;
use quire_proto::enrollment::EnrollmentString;
use quire_proto::input::HostPort;
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::{ProposeError, PutSettingsError};

/// An operator's request to enrol the cluster at a Web Admin. It holds secrets, and so has no `Debug`.
#[derive(Clone, Default, Deserialize, Serialize)]
pub struct EnrollRequest {
    /// `https://HOST:PORT`.
    pub upstream: String,
    /// The one-time code.
    pub code: String,
    /// `sha256:HEX` of the Web Admin's CA.
    pub pin: String,
    /// Whether the cluster may leave a Web Admin that it is connected to.
    #[serde(default)]
    pub replace: bool,
    /// `http://[USER:PASSWORD@]HOST:PORT`. The cluster keeps using it.
    #[serde(default)]
    pub proxy: Option<String>,
    /// `HTTPS_PROXY` of the operator's shell. It is tried last, and kept if only it reaches the Web Admin.
    #[serde(default)]
    pub shell_proxy: Option<String>,
    /// The actor for the audit log. The handler sets it.
    #[serde(skip)]
    pub by: String,
}

impl EnrollRequest {
    /// The request for pasted text that contains a connection string.
    pub fn from_connect_string(text: &str) -> Result<EnrollRequest, String> {
        let string = text.parse::<EnrollmentString>().map_err(|error| error.to_string())?;
        let pin = string.pin_text();
        Ok(EnrollRequest { upstream: string.upstream, code: string.code, pin, ..EnrollRequest::default() })
    }
}

/// Why the cluster was not enrolled.
#[derive(Debug, thiserror::Error)]
pub enum EnrollError {
    /// The operator must check the request: its address, pin, code or proxy.
    #[error("{0}")]
    Refused(String),
    /// The Web Admin took the connection, and then failed.
    #[error("{0}")]
    WebAdminFailed(String),
    #[error(transparent)]
    Tables(#[from] TableError),
    /// The stored proxy cannot be read.
    #[error("{0:#}")]
    ReadProxy(anyhow::Error),
    #[error(transparent)]
    StoreProxy(#[from] PutSettingsError),
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The host of `HOST:PORT`.
pub fn host_of(address: &str) -> &str {
    HostPort::split(address).host
}

/// TCP payload that keeps a packet within 1,280 bytes, IPv6's minimum MTU. Tunnels that drop larger packets without an ICMP
/// error are common, and would let heartbeats pass while all data stalls.
pub(crate) const SAFE_SEGMENT_BYTES: u32 = 1_200;

/// Connects to `HOST:PORT`, with small packets. `timeout` begins when the addresses are known.
pub(crate) async fn connect(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    connect_with_segment(address, timeout, Some(SAFE_SEGMENT_BYTES)).await
}

/// As [`connect`], with another limit on the segment size, or none.
pub(crate) async fn connect_with_segment(
    address: &str,
    timeout: Duration,
    max_segment: Option<u32>,
) -> io::Result<TcpStream> {
    let addresses = socket_addresses(address).await?;
    connect_first(&addresses, timeout, max_segment)
        .await
        .inspect_err(|_| dns::report_failure(host_of(address)))
}

/// The socket addresses of `HOST:PORT`.
pub(crate) async fn socket_addresses(address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(literal) = address.parse() {
        return Ok(vec![literal]);
    }

    let invalid = || io::Error::new(io::ErrorKind::InvalidInput, format!("`{address}` is not HOST:PORT"));
    let parts = HostPort::split(address);
    let port = parts.port_number().ok_or_else(invalid)?;
    Ok(dns::resolve(parts.host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
}

/// Connects to the first address that answers. Each gets an equal share of the remaining time, because the
/// kernel would wait two minutes for a silent one.
async fn connect_first(
    addresses: &[SocketAddr],
    timeout: Duration,
    max_segment: Option<u32>,
) -> io::Result<TcpStream> {
    let deadline = Instant::now() + timeout;
    let mut last_error = io::Error::new(io::ErrorKind::NotFound, "the name has no address");
    for (address, remaining) in addresses.iter().zip((1..=addresses.len() as u32).rev()) {
        let share = deadline.saturating_duration_since(Instant::now()) / remaining;
        match tokio::time::timeout(share, quire_platform::tcp::connect(*address, max_segment)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => last_error = error,
            Err(_) => {
                last_error = io::Error::new(io::ErrorKind::TimedOut, format!("no answer from {address}"))
            }
        }
    }
    Err(last_error)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn tcp_connect_skips_a_silent_address_and_uses_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        // Its backlog has room for one connection. The kernel ignores further ones.
        let silent = socket.listen(0).unwrap();
        let good = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addresses = [silent.local_addr().unwrap(), good.local_addr().unwrap()];
        let _first = TcpStream::connect(addresses[0]).await.unwrap();

        let stream = connect_first(&addresses, Duration::from_secs(1), None).await.unwrap();
        assert_eq!(stream.peer_addr().unwrap(), addresses[1]);
        assert!(connect_first(&[], Duration::from_secs(1), None).await.is_err());
    }
}
