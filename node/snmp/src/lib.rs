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
//! limit (`SnmpOptions::rate`) covers all traffic of the engine together.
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
mod driver;
mod engine;
mod exchange;
mod fair_queue;
#[doc(hidden)]
pub mod fuzz;
#[doc(hidden)]
pub mod fuzz_input;
mod in_flight;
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

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quire_proto::oid::Oid;

pub use codec::prepared::{MatchedVarBinds, OtherValue, PreparedRequest, ValueRef};
pub use codec::value::{AnyRequest, SnmpRequest, SnmpResponse, SnmpValue, VarBind};
pub use credential::{
    AuthProtocol, BadCredential, Community, Credential, JETDIRECT, KeyExtension, PrivProtocol, UsmConfig,
    UsmUser,
};
pub use driver::Snmp;
pub use rate::path_stats::PathStats;
pub use stats::Stats;
pub use trap::{SnmpNotification, parse_notification, sample_notifications};

/// Configuration of an engine.
#[derive(Clone, Debug)]
pub struct SnmpOptions {
    /// Ceiling of packets a second, all peers and sweeps together; 0 is none.
    pub rate: u32,
    /// How long the last transmission of a request waits for its answer; earlier ones wait as long as the peer's
    /// round trips say (RFC 6298), at most this.
    pub timeout: Duration,
    /// Transmissions after the first, at most 14. A sweep without a ceiling makes fewer once it has measured that loss
    /// is small, any sweep makes more where it had to slow down (`aimd`).
    pub retries: u8,
    /// All chance in the engine comes from this, but for the numbers of requests; 0 draws one from the system.
    pub seed: u64,
    /// Limit on probes in flight, and separately on requests queued or in flight; a further request is
    /// `Busy`. A probe takes about 250 bytes (`engine::tests::a_probe_is_small`). 65,536 of them measured 18
    /// MB, allocator overhead included.
    pub window: usize,
    /// Whether a sweep asks those that stayed silent for their SNMPv3 engine even without an SNMPv3 credential:
    /// one packet more an address, and a device that wants credentials is reported instead of missed.
    pub find_engines: bool,
    /// What to ask of the kernel for receiving, octets; it may give less (`net.core.rmem_max`).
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
    /// The engine's retries.
    Normal,
    /// For a known device that may be asleep. Waking takes 2 to 5 seconds and drops packets, so there is one
    /// more transmission, six seconds after the first, and ICMP port unreachable is ignored.
    WakeSleeping,
}

/// A response together with its source and round-trip time.
#[derive(Clone, Debug)]
pub struct SnmpAnswer {
    /// What it says. An `error_status` other than 0 (tooBig, noSuchName...) is an answer, too. Empty where `expected` is not.
    pub response: SnmpResponse,
    /// What it says, undecoded, where the question was prepared and this is just what it expects.
    pub expected: Option<MatchedVarBinds>,
    /// From the transmission that it answers to its arrival.
    pub rtt: Duration,
    /// Where it came from; a device with several addresses may answer from another than it was asked at.
    pub from: SocketAddr,
    /// snmpEngineID, with SNMPv3.
    pub engine_id: Option<Bytes>,
}

/// Why a request got no answer. The message contains no secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnmpError {
    /// Nothing came in time. With a wrong community that is all that a device says.
    #[error("no answer")]
    Timeout,
    /// An SNMPv3 engine has just said that it is there, and nothing to the user. The password is wrong, or the user unknown, and
    /// the device keeps that to itself; where packets get lost, two answers may have been.
    #[error("no answer to this user")]
    Ignored,
    /// The device's own ICMP says that nobody listens there, a router's that asking is prohibited, or the address is excluded.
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
    /// The same of a user whose key had to be extended, in this way.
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
    /// Too many requests wait already, for this peer or in all.
    #[error("too many requests wait already")]
    Busy,
    /// The request was answered, but not in SNMP.
    #[error("malformed answer")]
    Malformed,
    /// The engine was shut down.
    #[error("the engine was shut down")]
    Closed,
}

/// A question to very many addresses.
pub struct Sweep {
    /// Whom to ask, in this order; pulled as rate and window allow, so it may be long.
    pub peers: Box<dyn Iterator<Item = SocketAddr> + Send>,
    /// Tried one after another: all v2c, then v1 at those that stayed silent. Who stays silent to all is asked for its
    /// SNMPv3 engine; no user is tried there, because devices lock users, and those who ask must agree on who tries.
    pub credentials: Vec<Arc<Credential>>,
    /// What to ask for (GetRequest).
    pub oids: Vec<Oid>,
}

/// Which passes a sweep makes.
///
/// The first pass sends each address one probe. The second sends the repeats and the other ways of asking to the
/// silent addresses of each /24 with a sign of life. A silent /24 gets one packet for each other way, and the
/// repeats only if a device answers one of those. A /24 that a router reports as unreachable gets nothing more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SweepPass {
    /// Each address gets all repeats and all ways of asking in a row.
    #[default]
    Single,
    /// The first pass over all addresses, then the second.
    Both,
    /// Only the first pass. Silent addresses are not finished; [`SweepCounts`] describes them.
    First,
    /// Only the second pass, over the addresses that a first one left open. They are all taken at once.
    Second {
        /// Addresses that answered the first pass, for the estimate of loss.
        responders: u32,
    },
}

/// How a sweep divides its packets into passes.
#[derive(Clone, Debug, Default)]
pub struct SweepPasses {
    /// Which passes to make.
    pub pass: SweepPass,
    /// Hosts that are known to exist. Their /24s do not count as silent.
    pub live: Vec<IpAddr>,
    /// No /24 counts as silent or unreachable.
    pub thorough: bool,
    /// Ask silent /24s in the other order, which finds the sleeping devices that the usual order misses.
    pub alternate: bool,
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
}

/// What a sweep finds.
#[derive(Clone, Debug)]
pub enum SweepEvent {
    /// A device answered.
    Answered {
        /// Who was asked.
        peer: SocketAddr,
        /// What it answered to.
        credential: Arc<Credential>,
        /// What it said.
        answer: SnmpAnswer,
    },
    /// So many addresses are done.
    Progress {
        /// Addresses finished, found or silent.
        done: u64,
        /// Those finished since the last such event. What was found of them was told before.
        finished: Vec<SocketAddr>,
        /// Packets so far, and those to come.
        work: SweepWork,
    },
    /// An SNMPv3 engine is there, and answers to no community.
    NeedsCredentials {
        /// Who was asked.
        peer: SocketAddr,
        /// The address that responded, as in [`SnmpAnswer::from`].
        from: SocketAddr,
        /// snmpEngineID.
        engine_id: Bytes,
    },
    /// The sweep is over; always the last event.
    Done(SweepCounts),
}

/// How a sweep went.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SweepCounts {
    /// Addresses asked.
    pub addresses: u64,
    /// Of those, answered.
    pub answered: u64,
    /// Of those, said by ICMP to have nobody listening.
    pub unreachable: u64,
    /// After [`SweepPass::First`]: the addresses that are left for a second pass.
    pub open: u64,
    /// Of their /24s, those that need all repeats.
    pub populated_networks: u64,
    /// Of their /24s, those that need no second pass, because a router reports them as unreachable.
    pub unrouted_networks: u64,
}
