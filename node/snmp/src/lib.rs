//! Read-only SNMP engine for v1, v2c and v3. One engine serves all requests and sweeps of a node.
//!
//! ```ignore
//! let snmp = Snmp::bind(SnmpOptions::default()).await?;
//! let community = Arc::new(Credential::v2c("public")?);
//! // One request to one peer.
//! let answer = snmp.request(peer, &community, SnmpRequest::Get(oids), RetryPolicy::Normal).await?;
//! // The same request to many addresses.
//! let mut events = snmp.sweep(Sweep { peers, credentials, oids });
//! while let Some(event) = events.recv().await { /* Answered, NeedsCredentials, ..., Done */ }
//! ```
//!
//! # Structure
//!
//! `engine` is a sans-IO state machine, `socket` and `send_thread` do the network I/O, and `driver` is the
//! tokio task that connects them. All other modules take time and datagrams as arguments, so a test can
//! replay a bad network from a seed (`sim`). A sweep's packet to one address is called a *probe*. The rate
//! limit (`SnmpOptions::rate`) covers all traffic of the engine together, and `guard` keeps a search within
//! what its links and firewalls bear. `diagnosis` runs beside the engine, and finds out why a few addresses are silent.
//! It probes them slowly, on its own sockets, and keeps each ICMP error.
//!
//! `guard` also holds a search's silence back until a path check confirms it, so no caller needs to. A sweep in steps
//! takes its addresses from the caller, a /24 at a time, and reports signs of life.
//!
//! Invariant: the engine can only read. No type or encoder can express SET; `ber` has no SetRequest-PDU tag.
//!
//! Invariant: an excluded address is never contacted, not even for a known device or by work already under
//! way. The engine checks the list from [`Snmp::exclude`] at the moment of sending.
//!
//! # Why `snmp2` is used only to decode
//!
//! This crate takes `snmp2::AsnReader` and its value types: that reader is bounded, covers every value type
//! of RFC 3416, and did not panic on 32 million mutated packets. Encoding, transport and SNMPv3 are our own:
//!
//! - An `snmp2` session talks to one peer. A sweep keeps up to 65,536 probes in flight on two shared sockets,
//!   under one rate limit and without a task for each address.
//! - Our encoder cannot write a SET, and patches the request-id into a message that is encoded only once.
//! - Its `Varbinds` iterator stops silently at the first value that it cannot decode.
//! - `snmp2::v3` has defects that a caller cannot guard against. It takes engine boots and time from
//!   unauthenticated messages, so one forged datagram silences an engine for good. It also fails once after
//!   150 s of idling, rejects legal messages, and prints passwords in `Debug`. `usm` has the full list.

mod bounded_map;
mod codec;
mod credential;
mod diagnosis;
mod driver;
mod engine;
mod exchange;
mod fair_queue;
#[doc(hidden)]
pub mod fuzz;
mod guard;
mod icmp_history;
mod in_flight;
mod packet_kind;
mod peers;
mod rate;
mod send_thread;
mod socket;
mod stats;
mod sweep;
mod timer_wheel;
mod trap;

#[cfg(test)]
mod live_tests;
#[cfg(any(test, feature = "test-support"))]
#[allow(dead_code, clippy::unwrap_used, reason = "test code, of which other crates use a part")]
pub mod sim;
#[cfg(test)]
mod sweep_tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ipnet::IpNet;
use quire_proto::oid::Oid;
use quire_proto::router_report::RouterReport;

pub use codec::prepared::{MatchedVarBinds, OtherValue, PreparedRequest, ValueRef};
pub use codec::value::{AnyRequest, SnmpRequest, SnmpResponse, SnmpValue, VarBind};
pub use credential::{
    AuthProtocol, BadCredential, Community, Credential, JETDIRECT, KeyExtension, PrivProtocol, UsmConfig,
    UsmUser,
};
pub use diagnosis::AddressDiagnosis;
pub use driver::Snmp;
#[doc(hidden)]
pub use driver::simulated;
pub use guard::{
    CanaryFilter, KnownAgent, LINK_SHARE, LearnedLimit, LinkSharing, SearchPolicy, Slowdown, SlowdownCause,
};
pub use packet_kind::{PacketKind, PacketsByKind};
pub use rate::networks::NetworkLimit;
pub use rate::path_stats::PathStats;
pub use stats::Stats;
pub use sweep::{BurstEstimate, CommunityMap, CommunityPolicy, RangeStep, StepAnswers, StepSource};
pub use trap::{SnmpNotification, parse_notification, sample_notifications};

/// Configuration of an engine.
#[derive(Clone, Debug)]
pub struct SnmpOptions {
    /// Rate limit in packets per second, for all peers and sweeps together; 0 means no limit.
    pub rate: u32,
    /// How long the last transmission of a request waits for its answer. Earlier ones wait for a time derived from the
    /// peer's round trips (RFC 6298), at most this long.
    pub timeout: Duration,
    /// Transmissions after the first, at most 14. A sweep without a rate limit makes fewer once it has measured little
    /// loss, and any sweep makes more where it had to slow down (`aimd`).
    pub retries: u8,
    /// Determines every random choice of the engine except the request ids; 0 draws a seed from the system.
    pub seed: u64,
    /// Limit on probes in flight, and separately on requests queued or in flight; a further request is `Busy`. A probe
    /// takes about 250 bytes (`engine::tests::snmp_probe_in_flight_needs_at_most_256_bytes_of_memory`). 65,536 of them
    /// measured 18 MB, allocator overhead included.
    pub window: usize,
    /// Whether a sweep sends SNMPv3 engine discovery to silent addresses even without an SNMPv3 credential. It costs
    /// one more packet per address, and a device that needs credentials is reported instead of missed.
    pub find_engines: bool,
    /// The receive buffer to request from the kernel, in bytes. The kernel may grant less (`net.core.rmem_max`).
    pub receive_buffer: usize,
}

impl Default for SnmpOptions {
    fn default() -> Self {
        SnmpOptions {
            rate: 500,
            timeout: Duration::from_secs(2),
            retries: 2,
            seed: 0,
            window: 65_536,
            find_engines: true,
            receive_buffer: 8 << 20,
        }
    }
}

/// Retransmission policy of a request. An unverified SNMPv3 password is sent once, and a second time if
/// packets are being lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RetryPolicy {
    /// As many retries as [`SnmpOptions::retries`] says.
    Normal,
    /// For a known device that may be asleep. Waking takes 2 to 5 seconds and drops packets, so there is one
    /// more transmission, six seconds after the first, and ICMP port unreachable is ignored.
    WakeSleeping,
}

/// A response together with its source and round-trip time.
#[derive(Clone, Debug)]
pub struct SnmpAnswer {
    /// The decoded response; empty if `expected` is set. An `error_status` other than 0 (tooBig, noSuchName...) is an
    /// answer, too.
    pub response: SnmpResponse,
    /// The undecoded bindings, if the request was prepared and the response is exactly what it expects.
    pub expected: Option<MatchedVarBinds>,
    /// The time from the answered transmission to the arrival of the response.
    pub rtt: Duration,
    /// The routers on the way, from the remaining TTL of the response.
    pub hops: Option<u8>,
    /// The source address. A device with several addresses may answer from a different one than the request went to.
    pub from: SocketAddr,
    /// snmpEngineID, with SNMPv3.
    pub engine_id: Option<Bytes>,
}

/// Why a request got no answer. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnmpError {
    /// No answer came in time. A wrong community has the same result, because devices do not answer it.
    #[error("no answer")]
    Timeout,
    /// An SNMPv3 engine has just answered discovery, but not the user's request. The password is wrong or the user
    /// unknown, and the device does not report it. On a lossy path, two answers may have been lost instead.
    #[error("no answer to this user")]
    Ignored,
    /// The device's ICMP says that its port is closed, a router's ICMP says that the traffic is prohibited, or the
    /// address is excluded.
    #[error("nothing listens there")]
    Unreachable,
    /// usmStatsUnknownUserNames.
    #[error("unknown user")]
    UnknownUser,
    /// usmStatsWrongDigests.
    #[error("wrong authentication password")]
    WrongDigest,
    /// usmStatsNotInTimeWindows, more than once in a row.
    #[error("the device does not accept its own engine time")]
    NotInTimeWindow,
    /// usmStatsDecryptionErrors, an answer that does not decrypt, or silence to encrypted requests alone.
    #[error("wrong privacy password")]
    Decryption,
    /// Like `Decryption`, for a user whose key had to be extended with this method.
    #[error("wrong privacy password, or another priv_extension than {}", .0.word())]
    Extension(KeyExtension),
    /// usmStatsUnsupportedSecLevels: the user exists but not with this protection.
    #[error("the device does not offer this security level to the user")]
    UnsupportedLevel,
    /// snmpUnknownContexts: the user is valid, and the device has its objects in another context.
    #[error("unknown context")]
    UnknownContext,
    /// An SNMPv3 engine that refuses requests without authentication.
    #[error("needs credentials")]
    NeedsCredentials {
        /// snmpEngineID.
        engine_id: Bytes,
    },
    /// Too many requests are already waiting, for this peer or in total.
    #[error("too many requests are queued")]
    Busy,
    /// The answer to the request is not valid SNMP.
    #[error("malformed answer")]
    Malformed,
    #[error("the SNMP engine was shut down")]
    Closed,
}

/// One request to very many addresses.
pub struct Sweep {
    /// The addresses to probe, in order. They are pulled as the rate and the window allow, so there may be very many.
    pub peers: Box<dyn Iterator<Item = SocketAddr> + Send>,
    /// Tried one after another: all v2c, then v1 at the addresses that stayed silent. An address that is silent to all
    /// gets SNMPv3 engine discovery. No user is tried there, because devices lock users out, and the callers must
    /// agree on which of them tries.
    pub credentials: Vec<Arc<Credential>>,
    /// The OIDs of the GetRequest.
    pub oids: Vec<Oid>,
}

/// Which passes a sweep makes.
///
/// A *method* is one way to probe an address: a community with its SNMP version, or engine discovery. The first pass
/// sends each address one probe. The second sends the retries and the other methods to the silent addresses of each
/// /24 with a sign of life. A silent /24 gets one packet for each other method, and the retries only if a device
/// answers one of those. A /24 that a router reports as unreachable gets nothing more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SweepPass {
    /// Each address gets all retries and all methods in a row.
    #[default]
    Single,
    /// The first pass over all addresses, then the second.
    Both,
    /// The same with fewer retries and without a pause, where [`Sweep::packets_in_rounds`] allows it.
    Rounds,
    /// One packet of each method in quick succession, and the retries when sleeping printers are awake. Where
    /// [`Sweep::estimate_burst`] does not allow that, it is [`SweepPass::Both`]. It is not for an engine with a [`NetworkLimit`].
    Burst,
    /// Only the first pass. Silent addresses are not finished; [`SweepCounts`] describes them.
    First,
    /// Only the second pass, over the addresses that a first one left open. They are all taken at once.
    Second {
        /// Addresses that answered the first pass, for the estimate of loss.
        responders: u32,
    },
    /// Two packets to a silent address: the first probe, and one further method when a sleeping printer is awake.
    Light {
        /// Chooses the further method, if there are several. It should differ each time.
        seed: u64,
    },
    /// Only the further packet of [`SweepPass::Light`], to the addresses that [`SweepPass::First`] left open. It waits for the
    /// printers that a first pass has only just woken.
    LightSecond {
        /// As in [`SweepPass::Light`].
        seed: u64,
    },
}

/// How a sweep divides its packets into passes.
#[derive(Clone, Debug, Default)]
pub struct SweepPasses {
    pub pass: SweepPass,
    /// Hosts that are known to exist. Their /24s do not count as silent.
    pub live: Vec<IpAddr>,
    /// No /24 counts as silent or unreachable.
    pub thorough: bool,
    /// Probe silent /24s in the other order, which finds the sleeping devices that the usual order misses.
    pub alternate: bool,
    /// The credential of each known device. Its address gets no other community while that one is answered. For an SNMPv3
    /// user, engine discovery comes first.
    pub known: BTreeMap<SocketAddr, Arc<Credential>>,
    /// Which of several credentials an address gets. Without it, each gets all of them in their order.
    pub communities: Option<CommunityPolicy>,
}

/// The work of a sweep in two passes, for its progress and time left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepWork {
    /// Addresses that have had their first probe.
    pub probed: u64,
    /// Packets that are sent or under way, if the addresses stay silent.
    pub packets_begun: u64,
    /// Further packets that the probed addresses will get.
    pub packets_left: u64,
    /// In [`SweepPass::Burst`]: the devices that are awake have been reported, and only the late rounds are left.
    pub awaits_sleepers: bool,
}

/// A result or progress report of a sweep.
#[derive(Clone, Debug)]
pub enum SweepEvent {
    /// A device answered.
    Answered {
        /// The probed address.
        peer: SocketAddr,
        /// The credential that the device accepted.
        credential: Arc<Credential>,
        answer: SnmpAnswer,
    },
    /// More addresses are finished.
    Progress {
        /// Addresses finished, found or silent.
        done: u64,
        /// The addresses finished since the last such event. Their results were reported before.
        finished: Vec<SocketAddr>,
        /// Packets so far, and those to come.
        work: SweepWork,
        /// In a sweep in steps: those that ended since the last such event. Their responders were reported before.
        steps: Vec<StepAnswers>,
        /// The /24s in which addresses were given up since the last such event, because the path did not work.
        unconfirmed: BTreeSet<IpNet>,
        /// The /24s that were silent beside a lost range since the last such event, each with its [`SweepCounts::lost_range`].
        lost_ranges: BTreeMap<IpNet, IpNet>,
        /// In the last such event: the /24s for which a router has refused probes.
        reports: BTreeMap<IpNet, RouterReport>,
    },
    /// An SNMPv3 engine answered discovery, but no community.
    NeedsCredentials {
        /// The probed address.
        peer: SocketAddr,
        /// The address that responded, as in [`SnmpAnswer::from`].
        from: SocketAddr,
        /// snmpEngineID.
        engine_id: Bytes,
    },
    /// The sweep is over; always the last event.
    Done(SweepCounts),
}

/// The totals of a finished sweep.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepCounts {
    /// Addresses probed.
    pub addresses: u64,
    /// Addresses that answered.
    pub answered: u64,
    /// Addresses for which ICMP reported that nothing listens.
    pub unreachable: u64,
    /// Addresses whose silence does not count, because the path did not work. They are neither finished nor open.
    pub unconfirmed: u64,
    /// For a caller that sweeps a single range: a *lost* range nearby, whose hosts had stopped answering. The sweep has not waited for
    /// them, so it should be repeated once [`Snmp::lost_ranges`] no longer has that range.
    pub lost_range: Option<IpNet>,
    /// One of the routers' reports, for a caller that sweeps a single range.
    pub router_report: Option<RouterReport>,
    /// After [`SweepPass::First`]: the addresses that are left for a second pass.
    pub open: u64,
    /// The /24s of the open addresses that need all retries.
    pub populated_networks: u64,
    /// The /24s of the open addresses that need no second pass, because a router reports them as unreachable.
    pub unrouted_networks: u64,
}
