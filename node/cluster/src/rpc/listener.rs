//! Listener for connections between nodes.
//!
//! A connection with a client certificate reaches [`RaftService`]. One without reaches only the join service
//! (`Door`), with one small request at a time. At most [`MAX_UNAUTHENTICATED_CONNECTIONS`] of those are open,
//! and a new one evicts the oldest.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::serve::Listener as _;
use futures::future::try_join;
use futures::{FutureExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use quire_platform::conn_limit::{ConnLimit, LimitedListener, LimitedStream};
use quire_proto::cluster::door_server::{Door, DoorServer};
use quire_proto::cluster::raft_server::RaftServer;
use rustls::AlertDescription;
use tokio::sync::{mpsc, oneshot};
use tokio_rustls::server::TlsStream;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;

use super::anonymous::AnonymousStream;
use super::client::MAX_MESSAGE_BYTES;
use super::server::RaftService;
use crate::clock;
use crate::lifecycle::join::JoinService;
use crate::tls::{Acceptor, TlsError};

/// Connections that have not presented a certificate, or not yet. For a hostile one, TLS, one request and
/// [`JOIN_WINDOW_BYTES`] take 150 KiB, so 38 MiB in total. At the limit, a new connection evicts the oldest.
pub(crate) const MAX_UNAUTHENTICATED_CONNECTIONS: usize = 256;
/// Authenticated connections. A member has about eight, so 1,000 members fit.
const MAX_MEMBER_CONNECTIONS: usize = 8192;
/// HTTP/2 window of an unauthenticated connection: what the client may send before it is read.
const JOIN_WINDOW_BYTES: u32 = 64 << 10;
/// Concurrent requests on one connection. A member has one each for log, heartbeats, proposals and rendering.
const MAX_CONCURRENT_STREAMS: u32 = 256;
/// Size limit of a join request, which holds two certificate requests and some names.
const MAX_JOIN_REQUEST_BYTES: usize = 16 << 10;
/// Timeout for a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pings close the connections of a host that is gone. Firewalls forget an idle connection after four minutes or more.
const IDLE_PING_INTERVAL: Duration = Duration::from_secs(200);
/// Failed handshakes of one address are logged once in this time, and those of only so many addresses.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(600);
const MAX_LOGGED_ADDRESSES: usize = 64;

/// Serves until `stop` fires: the Raft service to clients with a certificate, the join service to those
/// without. So an unauthenticated client has one request at a time and cannot fill this node's memory with
/// large messages.
pub(crate) async fn serve(
    listener: LimitedListener,
    acceptor: Acceptor,
    raft_service: RaftService,
    join_service: JoinService,
    stop: oneshot::Receiver<()>,
) {
    let (member_sender, member_connections) = mpsc::channel(64);
    let (anonymous_sender, anonymous_connections) = mpsc::channel(64);
    let member_limit = ConnLimit::new(MAX_MEMBER_CONNECTIONS);
    let _connections = EvictOnDrop([listener.limit(), member_limit.clone()]);
    let stopped = stop.map(drop).shared();

    let raft_server = RaftServer::new(raft_service)
        .accept_compressed(tonic::codec::CompressionEncoding::Zstd)
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES);
    let raft = Server::builder()
        .http2_keepalive_interval(Some(IDLE_PING_INTERVAL))
        .initial_stream_window_size(Some(4 << 20))
        .initial_connection_window_size(Some(8 << 20))
        .max_concurrent_streams(MAX_CONCURRENT_STREAMS)
        .add_service(raft_server)
        .serve_with_incoming_shutdown(ReceiverStream::new(member_connections), stopped.clone());

    let door = serve_door(join_service, anonymous_connections, stopped);
    let refusals = Arc::new(RefusalLog::default());
    let log_refusal = move |peer: SocketAddr, reason: TlsError| {
        if !refusals.should_log(peer.ip(), &reason, clock::monotonic()) {
            return tracing::debug!(%peer, %reason, "a TLS handshake failed");
        }
        tracing::info!(
            %peer, %reason,
            "refused a connection to the cluster port, because its TLS handshake failed; harmless unless the \
             peer is one of your nodes"
        )
    };

    let served = tokio::select! {
        served = try_join(raft, door) => served,
        // Not a task of its own, so the port is free once this function ends, however it does.
        () = accept(listener, acceptor, member_limit, member_sender, anonymous_sender, log_refusal) => return,
    };
    if let Err(reason) = served {
        tracing::error!(%reason, "the server for other nodes has failed, so they cannot connect: restart this node");
    }
}

/// The TLS alert with which the caller ended a handshake.
pub(crate) fn received_alert(error: &TlsError) -> Option<AlertDescription> {
    let TlsError::Handshake(error) = error else { return None };
    match error.get_ref()?.downcast_ref()? {
        rustls::Error::AlertReceived(alert) => Some(*alert),
        _ => None,
    }
}

/// When a failed handshake of each address was last logged.
#[derive(Default)]
struct RefusalLog(Mutex<HashMap<IpAddr, Instant>>);

impl RefusalLog {
    fn should_log(&self, peer: IpAddr, reason: &TlsError, now: Instant) -> bool {
        // The caller trusts this node's CA, but wants the member that had this address before.
        if received_alert(reason) == Some(AlertDescription::BadCertificate) {
            return false;
        }

        let mut logged = self.0.lock();
        logged.retain(|_, at| now < *at + REFUSAL_LOG_INTERVAL);
        let is_new = logged.len() < MAX_LOGGED_ADDRESSES && !logged.contains_key(&peer);
        if is_new {
            logged.insert(peer, now);
        }
        is_new
    }
}

/// Serves a node that is no member yet, until it is dropped. `on_refusal` gets each handshake that fails.
pub(crate) async fn serve_without_raft(
    listener: LimitedListener,
    acceptor: Acceptor,
    service: impl Door,
    on_refusal: impl Fn(SocketAddr, TlsError) + Clone + Send + 'static,
) {
    let (sender, connections) = mpsc::channel(64);
    let limit = listener.limit();
    let _connections = EvictOnDrop([limit.clone(), limit.clone()]);

    tokio::select! {
        _ = serve_door(service, connections, std::future::pending()) => {}
        () = accept(listener, acceptor, limit, sender.clone(), sender, on_refusal) => {}
    }
}

async fn serve_door(
    service: impl Door,
    connections: mpsc::Receiver<std::io::Result<TlsStream<LimitedStream>>>,
    stopped: impl Future<Output = ()>,
) -> Result<(), tonic::transport::Error> {
    Server::builder()
        .http2_keepalive_interval(Some(Duration::from_secs(2)))
        .http2_keepalive_timeout(Some(Duration::from_secs(4)))
        .initial_connection_window_size(JOIN_WINDOW_BYTES)
        .max_concurrent_streams(Some(1))
        .add_service(DoorServer::new(service).max_decoding_message_size(MAX_JOIN_REQUEST_BYTES))
        .serve_with_incoming_shutdown(ReceiverStream::new(connections).map_ok(AnonymousStream), stopped)
        .await
}

/// Aborts the remaining connections when the server ends. Each has its own task, which holds the database open for as long as
/// a peer stalls in the HTTP/2 handshake.
struct EvictOnDrop([ConnLimit; 2]);

impl Drop for EvictOnDrop {
    fn drop(&mut self) {
        self.0.iter().for_each(ConnLimit::evict_all);
    }
}

type ConnectionSender = mpsc::Sender<std::io::Result<TlsStream<LimitedStream>>>;

/// Accepts connections, performs the TLS handshake, and routes each by whether it presented a certificate.
async fn accept(
    mut listener: LimitedListener,
    acceptor: Acceptor,
    member_limit: ConnLimit,
    members: ConnectionSender,
    anonymous: ConnectionSender,
    on_refusal: impl Fn(SocketAddr, TlsError) + Clone + Send + 'static,
) {
    loop {
        let (connection, peer) = listener.accept().await;

        let acceptor = acceptor.clone();
        let member_limit = member_limit.clone();
        let members = members.clone();
        let anonymous = anonymous.clone();
        let on_refusal = on_refusal.clone();
        tokio::spawn(async move {
            match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(connection)).await {
                Ok(Ok(mut stream)) => {
                    let has_certificate = stream.get_ref().1.peer_certificates().is_some();
                    if has_certificate {
                        stream.get_mut().0.move_to(&member_limit);
                    }

                    let server = if has_certificate { members } else { anonymous };
                    let _ = server.send(Ok(stream)).await;
                }
                Ok(Err(reason)) => on_refusal(peer, reason),
                Err(_) => tracing::info!(%peer, "closed a connection whose TLS handshake timed out"),
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_handshakes_are_logged_once_for_each_address_and_never_for_a_call_to_the_former_member() {
        let log = RefusalLog::default();
        let start = clock::monotonic();
        let is_logged = |host: u8, alert, now| {
            let reason = TlsError::Handshake(std::io::Error::other(rustls::Error::AlertReceived(alert)));
            log.should_log([127, 0, 0, host].into(), &reason, now)
        };

        assert!(!is_logged(1, AlertDescription::BadCertificate, start));
        assert!(is_logged(1, AlertDescription::UnknownCA, start));
        assert!(!is_logged(1, AlertDescription::UnknownCA, start));
        assert!(is_logged(2, AlertDescription::UnknownCA, start));
        assert!(is_logged(1, AlertDescription::UnknownCA, start + REFUSAL_LOG_INTERVAL));
    }
}
