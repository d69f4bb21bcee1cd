//! Safeguards of a search: its silence counts only while the path works, and it overloads no link and no firewall.
//!
//! They apply to every sweep of a range that has a rate limit, except on loopback. All sweeps of an engine share them, so
//! what one has learned holds for the next. A request waits at most for its own device's answer to a check.
//!
//! - `canaries` keeps hosts that have answered, and `path_check` keeps asking them. `lost_groups` has those that have stopped.
//! - `throttle` has the rate that works after a failure of the path.
//! - `links` limits each link, and `start_queue` holds the addresses that wait for theirs.
//! - `probes` applies all this to the engine's probes.
//!
//! No I/O; times are microseconds since the engine started.

mod canaries;
mod links;
mod lost_groups;
mod path_check;
mod probes;
mod start_queue;
mod throttle;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;

use crate::Credential;
pub(crate) use canaries::CanaryKind;
pub use links::{LINK_SHARE, LinkSharing};
pub(crate) use path_check::{CheckPacket, MAX_CHECK_PORTS};
pub(crate) use probes::SearchGuard;
pub(crate) use start_queue::StartQueue;

const MILLISECOND: u64 = 1_000;
const SECOND: u64 = 1_000_000;
const MINUTE: u64 = 60 * SECOND;
const HOUR: u64 = 60 * MINUTE;

/// Says whether a host may get path checks, and with the community if one is given.
pub type CanaryFilter = Box<dyn Fn(IpAddr, Option<&Credential>) -> bool + Send>;

/// What the safeguards of a search need to know from the engine's owner.
#[derive(Default)]
pub struct SearchPolicy {
    /// The configured packets a second, if the engine's rate limit is only a share of them. Raising it ends a
    /// [`LearnedLimit`].
    pub rate: Option<u32>,
    /// This machine's LANs, where each probe of an absent host causes ARP broadcasts.
    pub own_links: Vec<IpNet>,
    /// Without a filter, every host that has answered may get path checks.
    pub may_ask: Option<CanaryFilter>,
    /// SNMP agents get no path checks, because they may be printers that should sleep.
    pub spares_agents: bool,
    /// Silence is unconfirmed while no host at all can be asked. Otherwise it counts then.
    pub needs_proof: bool,
    /// The ranges whose known printers have all stopped answering. If this is set, the search waits neither for them, nor for
    /// a range that a router refuses, nor for any other beyond two minutes. The caller searches the ranges beside them again later:
    /// see [`crate::SweepCounts::lost_range`].
    pub silent_ranges: Option<Vec<IpNet>>,
    /// The DSCP of all packets (RFC 2474), up to 63.
    pub dscp: u8,
}

/// An agent that answered before the engine started.
pub struct KnownAgent {
    pub peer: SocketAddr,
    pub credential: Arc<Credential>,
}

/// The rate that works after a failure of the path, in a form that outlasts the engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LearnedLimit {
    pub addresses_per_second: u32,
    pub cause: SlowdownCause,
    pub near: IpNet,
    /// How long it must work before it rises.
    pub trial_seconds: u32,
}

/// Why a search is slower than its rate limit allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlowdownCause {
    /// Hosts that had answered fell silent.
    Outage,
    /// Those of one range did. Only the addresses near it wait.
    LocalOutage,
    /// They answered in an open session, but not in a new one.
    SessionLimit,
    /// They fell silent briefly, again and again.
    Loss,
    /// This router prohibits one range after another.
    Prohibited(IpAddr),
}

/// The state of a search that waits or has slowed down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slowdown {
    pub cause: SlowdownCause,
    /// The range in which the cause was seen.
    pub near: IpNet,
    /// Addresses a second; `None` while the search waits for the path.
    pub limit: Option<u32>,
}

impl Slowdown {
    /// How long a search that must end should wait for its path. Firewalls often block a source for ten minutes.
    pub const MAX_WAIT: Duration = Duration::from_secs(12 * 60);
}

impl fmt::Display for Slowdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.limit {
            Some(limit) => write!(f, "the search has slowed down to {limit} addresses a second, because ")?,
            None => write!(f, "the search has slowed down and waits, because ")?,
        }

        let near = self.near;
        match self.cause {
            SlowdownCause::Outage | SlowdownCause::LocalOutage => write!(
                f,
                "hosts in {near} stopped answering: check for an outage, or a firewall that blocks this machine"
            ),
            SlowdownCause::SessionLimit => write!(
                f,
                "a firewall on the way to {near} refused new sessions: raise its limit for this machine; if you cannot, lower the setting `rate`"
            ),
            SlowdownCause::Loss => {
                write!(
                    f,
                    "many packets to {near} were lost: check the line and its firewall; if they must stay as they are, lower the setting `rate`"
                )
            }
            SlowdownCause::Prohibited(router) => {
                write!(f, "{router} prohibits many ranges, such as {near}: allow SNMP there, or exclude them")
            }
        }
    }
}

/// An address as a number. IPv4 addresses are mapped, so that the last bits are the host in both families.
fn bits(ip: IpAddr) -> u128 {
    match ip {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits(),
    }
}

/// The 256 addresses that differ from `ip` only in the last octet.
pub(crate) fn range_of(ip: IpAddr) -> IpNet {
    IpNet::new_assert(ip, if ip.is_ipv4() { 24 } else { 120 }).trunc()
}

#[cfg(test)]
mod tests;
