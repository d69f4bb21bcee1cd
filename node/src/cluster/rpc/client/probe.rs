//! Member probe (the `Look` RPC): whether members are up, their clock offsets, and whether they have a
//! quorum.
//!
//! Each member is probed at its own address over a new connection. If TLS fails because a certificate seems
//! expired, the probe asks for the time alone, to tell a wrong clock from a real expiry.

use std::future::Future;
use std::io;
use std::time::Duration;

use quire_proto::cluster as proto;
use quire_proto::cluster::door_client::DoorClient;
use quire_proto::cluster::raft_client::RaftClient;
use quire_proto::store::Member;
use tokio::io::AsyncBufReadExt as _;
use tonic::{Code, Response, Status};

use super::{CONNECT_TIMEOUT, RpcClient, channel_over, dial, server_name};
use crate::{clock, net};

/// Timeout for probing one member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Beyond this difference one of the two clocks is wrong. Within it, the certificate has really expired.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;
/// Error texts for a certificate that has expired by this node's clock, and by the peer's.
const EXPIRED_ERROR_TEXTS: [&str; 2] = ["certificate expired", "CertificateExpired"];

/// A member's reply to a probe.
#[derive(Clone, Debug)]
pub(crate) struct MemberProbe {
    /// From the question to the answer, handshake not counted.
    pub(crate) took: Duration,
    /// Its clock less this node's.
    pub(crate) ahead_ms: i64,
    /// Of its program.
    pub(crate) version: String,
    /// Whether it leads a majority, or follows who does. `None`: it told the time alone, because by one of both clocks
    /// certificates have ended.
    pub(crate) quorum: Option<bool>,
}

/// A member and the result of probing it.
pub(crate) type MemberProbeResult = (Member, io::Result<MemberProbe>);

/// Whether the error is a member's reply that this node was removed. A local firewall can cause the same
/// error kind.
pub(crate) fn is_removed_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none()
}

impl RpcClient {
    /// Probes these members concurrently, each at the address that it last reported.
    pub(crate) async fn probe_members(&self, members: Vec<Member>) -> Vec<MemberProbeResult> {
        let each = members.into_iter().map(|member| async move {
            let member = self.0.moved.resolve(member);
            // A slow first lookup must not make a member look dead.
            if let Err(error) = net::socket_addresses(&member.address).await {
                return (member, Err(error));
            }
            let looked = tokio::time::timeout(PROBE_TIMEOUT, self.probe(&member)).await;
            (member, looked.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer"))))
        });
        futures::future::join_all(each).await
    }

    async fn probe(&self, member: &Member) -> io::Result<MemberProbe> {
        let error = match self.request_status(member).await {
            Err(error) if EXPIRED_ERROR_TEXTS.iter().any(|sign| error.to_string().contains(sign)) => error,
            looked => return looked,
        };
        // Who runs renews its certificate long before it ends.
        match self.request_time(member).await {
            Ok(look) if look.ahead_ms.unsigned_abs() > MAX_CLOCK_SKEW_MS => Ok(look),
            _ => Err(error),
        }
    }

    async fn request_status(&self, member: &Member) -> io::Result<MemberProbe> {
        let mut stream = dial(&member.address, &self.0.connector, &server_name(member.id)).await?;
        // That it refuses this node's certificate comes behind the handshake, in place of its first word.
        let word = tokio::time::timeout(CONNECT_TIMEOUT, stream.inner_mut().fill_buf()).await;
        if word.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??.is_empty() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }
        let channel = channel_over(stream).await?;
        let request = proto::LookRequest { envelope: Some(self.envelope(member.id, &member.incarnation)) };
        let asked = async move { RaftClient::new(channel).look(request).await };
        let (took, ahead_ms, reply) = timed(asked, |reply: &proto::LookReply| reply.at_ms).await?;
        Ok(MemberProbe { took, ahead_ms, version: reply.version, quorum: Some(reply.quorum) })
    }

    /// Asks only for the time, ignoring the certificates' validity periods.
    async fn request_time(&self, member: &Member) -> io::Result<MemberProbe> {
        let connector = self.0.connector.ignoring_expiry();
        let channel = channel_over(dial(&member.address, &connector, &server_name(member.id)).await?).await?;
        let asked = async move { DoorClient::new(channel).clock(proto::ClockRequest {}).await };
        let (took, ahead_ms, _) = timed(asked, |reply: &proto::ClockReply| reply.at_ms).await?;
        Ok(MemberProbe { took, ahead_ms, version: member.version.clone(), quorum: None })
    }
}

/// How long an answer took, by how much the clock is ahead that told the time in it, and the answer.
async fn timed<T>(
    asked: impl Future<Output = Result<Response<T>, Status>>,
    at_ms: fn(&T) -> u64,
) -> io::Result<(Duration, i64, T)> {
    let (now, started) = (clock::now().0, clock::monotonic());
    let answered = tokio::time::timeout(CONNECT_TIMEOUT, asked).await;
    let took = clock::monotonic().saturating_duration_since(started);
    let reply = answered.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?.map_err(|status| {
        let removed = status.code() == Code::PermissionDenied;
        let kind = if removed { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
        io::Error::new(kind, status.message().to_owned())
    })?;
    let reply = reply.into_inner();
    // Half of the way there, half back.
    let here = now + u64::try_from(took.as_millis() / 2).unwrap_or(0);
    let ahead_ms = i64::try_from(i128::from(at_ms(&reply)) - i128::from(here)).unwrap_or(i64::MAX);
    Ok((took, ahead_ms, reply))
}
