//! Both ends of the `Relay` RPC, which carries a TCP connection between two members through a third.
//!
//! Invariant: a relay connects only to the addresses of members, and sees only the TLS records between the two ends.

use std::io;
use std::time::Duration;

use bytes::BytesMut;
use quire_proto::cluster::RelayChunk;
use quire_proto::cluster::raft_client::RaftClient;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, DuplexStream};
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Status, Streaming};

use crate::net;

const CHUNK_BYTES: usize = 32 << 10;
/// At this limit the reader waits, and TCP slows the sender down.
const MAX_QUEUED_CHUNKS: usize = 4;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Opens a tunnel over a connection to the relay. `first` names the target.
pub(super) async fn open(relay: Channel, first: RelayChunk) -> io::Result<DuplexStream> {
    let (outgoing, queued) = mpsc::channel(MAX_QUEUED_CHUNKS);
    outgoing.send(first).await.map_err(io::Error::other)?;

    let mut client = RaftClient::new(relay);
    let incoming = client.relay(ReceiverStream::new(queued)).await;
    // The status is wrapped, because callers would take it for the target's reply.
    let incoming = incoming.map_err(|status| io::Error::other(format!("relay: {}", status.message())))?;

    let (near, far) = tokio::io::duplex(CHUNK_BYTES);
    tokio::spawn(async move {
        let _connection = client;
        copy_both_ways(far, incoming.into_inner(), outgoing).await;
    });
    Ok(near)
}

/// Connects to `address`, and forwards until one end closes or this node is `leaving`.
pub(super) async fn forward(
    address: &str,
    incoming: Streaming<RelayChunk>,
    mut leaving: watch::Receiver<bool>,
) -> Result<ReceiverStream<RelayChunk>, Status> {
    let target = net::connect(address, CONNECT_TIMEOUT).await?;
    target.set_nodelay(true)?;

    let (outgoing, queued) = mpsc::channel(MAX_QUEUED_CHUNKS);
    tokio::spawn(async move {
        tokio::select! {
            _ = copy_both_ways(target, incoming, outgoing) => {}
            _ = leaving.wait_for(|leaving| *leaving) => {}
        }
    });
    Ok(ReceiverStream::new(queued))
}

async fn copy_both_ways(
    stream: impl AsyncRead + AsyncWrite,
    mut incoming: Streaming<RelayChunk>,
    outgoing: mpsc::Sender<RelayChunk>,
) -> Option<()> {
    let (mut reader, mut writer) = tokio::io::split(stream);
    let inward = async {
        loop {
            let chunk = incoming.message().await.ok()??;
            writer.write_all(&chunk.data).await.ok()?;
        }
    };

    let outward = async {
        let mut buffer = BytesMut::new();
        loop {
            buffer.reserve(CHUNK_BYTES);
            reader.read_buf(&mut buffer).await.ok().filter(|bytes| *bytes > 0)?;
            let chunk = RelayChunk { data: buffer.split().freeze(), ..RelayChunk::default() };
            outgoing.send(chunk).await.ok()?;
        }
    };

    tokio::select! {
        ended = inward => ended,
        ended = outward => ended,
    }
}
