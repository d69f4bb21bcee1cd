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

use super::{CONNECT_TIMEOUT, ProbeFailure, RpcClient, channel_over, dial, server_name};
use crate::{clock, net};

/// Timeout for probing one member.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Beyond this difference one of the two clocks is wrong. Within it, the certificate has really expired.
const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// A member's reply to a probe.
#[derive(Clone, Debug)]
pub struct MemberProbe {
    /// The round-trip time, without the TLS handshake.
    pub took: Duration,
    /// How far the member's clock is ahead of this node's.
    pub ahead_ms: i64,
    /// The member's release.
    pub version: String,
    /// Whether the member has a quorum, as leader or follower. `None` if it could report only its time, because a
    /// certificate has expired by one of the two clocks.
    pub quorum: Option<bool>,
}

/// A member and the result of probing it.
pub type MemberProbeResult = (Member, io::Result<MemberProbe>);

/// Whether the error is a member's reply that this node was removed. A local firewall can cause the same
/// error kind.
pub(crate) fn is_removed_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::PermissionDenied && error.raw_os_error().is_none()
}

impl RpcClient {
    /// Probes these members concurrently, each at the address that it last reported.
    pub(crate) async fn probe_members(&self, members: Vec<Member>) -> Vec<MemberProbeResult> {
        let probes = members.into_iter().map(|member| async move {
            let member = self.0.address_overrides.resolve(member);
            // A slow first lookup must not make a member look dead.
            if let Err(error) = net::socket_addresses(&member.address).await {
                return (member, Err(error));
            }

            let result = tokio::time::timeout(PROBE_TIMEOUT, self.probe(&member)).await;
            (member, result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, "no answer"))))
        });
        futures::future::join_all(probes).await
    }

    async fn probe(&self, member: &Member) -> io::Result<MemberProbe> {
        let error = match self.request_status(member).await {
            Err(error) if ProbeFailure::of(&error) == ProbeFailure::ExpiredCertificate => error,
            result => return result,
        };

        // A running node renews its certificate long before it expires, so a wrong clock is the likely cause.
        match self.request_time(member).await {
            Ok(probe) if probe.ahead_ms.unsigned_abs() > MAX_CLOCK_SKEW_MS => Ok(probe),
            _ => Err(error),
        }
    }

    async fn request_status(&self, member: &Member) -> io::Result<MemberProbe> {
        let mut stream = dial(&member.address, &self.0.connector, &server_name(member.id)).await?;
        // If the member refuses this node's certificate, its alert arrives after the handshake, in place of the first
        // data.
        let first_bytes = tokio::time::timeout(CONNECT_TIMEOUT, stream.inner_mut().fill_buf()).await;
        if first_bytes.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))??.is_empty() {
            return Err(io::ErrorKind::ConnectionAborted.into());
        }

        let channel = channel_over(stream).await?;
        let request = proto::LookRequest { envelope: Some(self.envelope(member.id, &member.incarnation)) };
        let call = async move { RaftClient::new(channel).look(request).await };
        let TimedReply { reply, took, ahead_ms } =
            time_call(call, |reply: &proto::LookReply| reply.at_ms).await?;
        Ok(MemberProbe { took, ahead_ms, version: reply.version, quorum: Some(reply.quorum) })
    }

    /// Asks only for the time, ignoring the certificates' validity periods.
    async fn request_time(&self, member: &Member) -> io::Result<MemberProbe> {
        let connector = self.0.connector.ignoring_expiry();
        let stream = dial(&member.address, &connector, &server_name(member.id)).await?;
        let channel = channel_over(stream).await?;

        let call = async move { DoorClient::new(channel).clock(proto::ClockRequest {}).await };
        let TimedReply { took, ahead_ms, .. } =
            time_call(call, |reply: &proto::ClockReply| reply.at_ms).await?;
        Ok(MemberProbe { took, ahead_ms, version: member.version.clone(), quorum: None })
    }
}

/// A reply, its round-trip time, and how far the peer's clock is ahead of this node's.
struct TimedReply<T> {
    reply: T,
    took: Duration,
    ahead_ms: i64,
}

/// Runs a call and measures it. `at_ms` extracts the peer's wall-clock time from the reply.
async fn time_call<T>(
    call: impl Future<Output = Result<Response<T>, Status>>,
    at_ms: fn(&T) -> u64,
) -> io::Result<TimedReply<T>> {
    let sent_at_ms = clock::now().0;
    let started = clock::monotonic();
    let response = tokio::time::timeout(CONNECT_TIMEOUT, call).await;
    let took = clock::monotonic().saturating_duration_since(started);

    let response = response.map_err(|_| io::Error::from(io::ErrorKind::TimedOut))?;
    let response = response.map_err(|status| {
        let is_removed = status.code() == Code::PermissionDenied;
        let kind = if is_removed { io::ErrorKind::PermissionDenied } else { io::ErrorKind::Other };
        io::Error::new(kind, status.message().to_owned())
    })?;
    let reply = response.into_inner();

    // The peer is assumed to have read its clock halfway through the round trip.
    let local_ms = sent_at_ms + u64::try_from(took.as_millis() / 2).unwrap_or(0);
    let ahead_ms = i64::try_from(i128::from(at_ms(&reply)) - i128::from(local_ms)).unwrap_or(i64::MAX);
    Ok(TimedReply { reply, took, ahead_ms })
}
