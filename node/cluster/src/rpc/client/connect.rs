//! TLS connections to other members, directly or through a relay.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use quire_coordinator::raft::deadlines::PING_INTERVAL;
use quire_proto::cluster::{Envelope, RelayChunk};
use quire_proto::id::NodeId;
use tokio::io::DuplexStream;
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tonic::transport::{Channel, Endpoint};

use super::{RpcClient, TrafficClass, server_name};
use crate::net;
use crate::rpc::relay;
use crate::tls::{Connector, TlsError};

/// A dead host must not hold up a connection attempt for longer than an election takes.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const PING_TIMEOUT: Duration = Duration::from_secs(4);
/// For streams that stay open and idle. A probe that fails and recovers replaces them sooner.
const STREAM_PING_INTERVAL: Duration = Duration::from_secs(120);

type PeerStream = TokioIo<tokio_rustls::client::TlsStream<Either<TcpStream, DuplexStream>>>;

/// Connects over TCP and TLS; `name` is what the certificate must carry.
pub(crate) async fn dial(address: &str, connector: &Connector, name: &str) -> io::Result<PeerStream> {
    let tcp = net::connect(address, CONNECT_TIMEOUT).await?;
    tcp.set_nodelay(true)?;
    handshake(Either::Left(tcp), connector, name)
        .await
        .inspect_err(|_| net::dns::report_failure(net::host_of(address)))
}

pub(super) async fn handshake(
    stream: Either<TcpStream, DuplexStream>,
    connector: &Connector,
    name: &str,
) -> io::Result<PeerStream> {
    let tls = tokio::time::timeout(CONNECT_TIMEOUT, connector.connect(name, stream)).await;
    let tls =
        tls.map_err(|elapsed| io::Error::new(io::ErrorKind::TimedOut, TlsError::Handshake(elapsed.into())))?;
    tls.map(TokioIo::new).map_err(io::Error::other)
}

/// Whether the peer accepted the connection and it ended during the TLS handshake, because one side is too
/// busy or the peer's connection limit evicted it.
pub(crate) fn is_handshake_interrupted(error: &io::Error) -> bool {
    let tls_error = error.get_ref().and_then(|why| why.downcast_ref::<TlsError>());
    matches!(tls_error, Some(TlsError::Handshake(why)) if why.kind() != io::ErrorKind::InvalidData)
}

/// The HTTP/2 settings of all connections between nodes. Pings detect a dead connection only while a request waits on
/// it.
pub(crate) fn endpoint() -> Endpoint {
    Endpoint::from_static("http://quire")
        .http2_keep_alive_interval(PING_INTERVAL)
        .keep_alive_timeout(PING_TIMEOUT)
        .initial_stream_window_size(Some(4 << 20))
        .initial_connection_window_size(Some(8 << 20))
}

/// A channel over one established connection. It never reconnects, and its requests need timeouts of their own.
pub(crate) async fn channel_over(stream: PeerStream) -> io::Result<Channel> {
    let mut unused_stream = Some(stream);
    let connect = tower::service_fn(move |_| {
        let stream = unused_stream.take().ok_or_else(|| io::Error::other("the connection was lost"));
        std::future::ready(stream)
    });

    let endpoint = endpoint().http2_keep_alive_interval(STREAM_PING_INTERVAL);
    endpoint.connect_with_connector(connect).await.map_err(io::Error::other)
}

/// Connects to `node` through the relay to which `envelope` is addressed.
async fn dial_through_relay(
    relay_address: &str,
    envelope: Envelope,
    connector: &Connector,
    node: u64,
) -> io::Result<PeerStream> {
    // The error kind is hidden, because a refusal by the relay does not mean that the target's process is down.
    let stream = dial(relay_address, connector, &server_name(envelope.to)).await.map_err(io::Error::other)?;
    let channel = channel_over(stream).await?;

    let first = RelayChunk { envelope: Some(envelope), target: node, ..RelayChunk::default() };
    let tunnel = tokio::time::timeout(2 * CONNECT_TIMEOUT, relay::open(channel, first)).await??;
    handshake(Either::Right(tunnel), connector, &server_name(node)).await
}

impl RpcClient {
    /// Connects to a member at its current address, on the path that this class takes. `fallback_address` is for a
    /// peer that the tables lack. The future does not keep the database open.
    pub(super) fn connect(
        &self,
        node: u64,
        class: TrafficClass,
        fallback_address: &str,
    ) -> impl Future<Output = io::Result<PeerStream>> + use<> {
        let address = self.member(node).map_or_else(|| fallback_address.to_owned(), |member| member.address);
        let via = match class {
            TrafficClass::DirectProbe => None,
            TrafficClass::RelayProbe(relay) => Some(relay),
            _ => self.health().paths.relay_to(NodeId(node)).map(|relay| relay.0),
        };
        // The outer option says whether to use a relay, and the inner one whether that is a member.
        let relay = via
            .map(|via| self.member(via).map(|relay| (self.envelope(via, &relay.incarnation), relay.address)));
        let connector = self.0.connector.clone();
        let client = Arc::downgrade(&self.0);

        async move {
            let Some(relay) = relay else {
                return dial(&address, &connector, &server_name(node)).await.inspect_err(|_| {
                    // A firewall may let the probes' open connection pass and refuse new ones.
                    if let Some(client) = client.upgrade().map(RpcClient) {
                        client.disconnect(node, |class| class == TrafficClass::DirectProbe);
                    }
                });
            };

            let (envelope, relay_address) =
                relay.ok_or_else(|| io::Error::other("the relay node is not a member"))?;
            dial_through_relay(&relay_address, envelope, &connector, node).await
        }
    }
}
