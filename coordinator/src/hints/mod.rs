//! Hints: requests to probe an address soon. They let a site notice changes in its network between sweeps.
//!
//! Any node can learn a hint. It waits in that node's `outbox`, goes to the owner of the address (`route`), and waits
//! in the owner's `queue` for an ordinary probe and read. `lost` makes hints for a printer that has missed a read,
//! `neighbours` picks the new entries of routers' tables, and `status` paces the small requests between reads.
//!
//! Invariant: a hint is untrusted. It provides no value, and causes no packet to an address that a sweep would leave
//! alone. Outside the searched networks it can only propose a network (`proposal`).
//!
//! Invariant: hints are merged and bounded at every step, and stay out of the log. All times are monotonic unless
//! stated otherwise.

pub mod lost;
pub mod neighbours;
mod outbox;
pub mod proposal;
mod queue;
mod route;
pub mod status;
mod wide_search;

use std::net::IpAddr;

use quire_proto::address::Mac;
use quire_proto::cluster::AddressHint;
use quire_proto::store::FoundBy;

pub use outbox::{HintOutbox, OutgoingHint};
pub use queue::{HintOutcome, HintQueue};
pub use route::{HintDestination, destination, is_unicast};

/// An address to probe soon.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hint {
    pub ip: IpAddr,
    /// How it was learned.
    pub source: FoundBy,
    /// The MAC address that a neighbour table has for it.
    pub mac: Option<Mac>,
}

/// Hints are queued and paced per lane, so that a flood in one lane does not delay the others.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HintLane {
    /// Traps and announcements, which anyone can forge.
    Announced,
    /// The search for a printer that has missed a read.
    Lost,
    /// Neighbour tables.
    Routers,
}

impl HintLane {
    pub const ALL: [HintLane; 3] = [HintLane::Announced, HintLane::Lost, HintLane::Routers];

    pub fn of(source: FoundBy) -> HintLane {
        match source {
            FoundBy::Router => HintLane::Routers,
            FoundBy::OtherCredential | FoundBy::DnsName | FoundBy::MacAddress | FoundBy::RangeSearch => {
                HintLane::Lost
            }
            FoundBy::Trap | FoundBy::Mdns | FoundBy::Wsd | FoundBy::Sweep | FoundBy::NotTold => {
                HintLane::Announced
            }
        }
    }
}

impl Hint {
    /// A hint without a MAC address.
    pub fn new(ip: IpAddr, source: FoundBy) -> Hint {
        Hint { ip: ip.to_canonical(), source, mac: None }
    }

    /// The wire form, for sending to another node.
    pub fn encode(&self) -> AddressHint {
        let ip = match self.ip {
            IpAddr::V4(ip) => ip.octets().to_vec(),
            IpAddr::V6(ip) => ip.octets().to_vec(),
        };
        let mac = self.mac.map(|mac| mac.octets().to_vec()).unwrap_or_default();
        AddressHint { ip: ip.into(), source: self.source.into(), mac: mac.into() }
    }

    /// Decodes another node's hint; `None` if it has no valid address.
    pub fn decode(sent: &AddressHint) -> Option<Hint> {
        let v4 = <[u8; 4]>::try_from(&*sent.ip).map(IpAddr::from);
        let ip = v4.or_else(|_| <[u8; 16]>::try_from(&*sent.ip).map(IpAddr::from)).ok()?;
        let source = FoundBy::try_from(sent.source).unwrap_or_default();
        Some(Hint { mac: Mac::new(&sent.mac), ..Hint::new(ip, source) })
    }
}

/// The name of a source in listings. Earlier releases record no source, and had only sweeps.
pub fn source_name(source: FoundBy) -> &'static str {
    match source {
        FoundBy::NotTold | FoundBy::Sweep => "sweep",
        FoundBy::Router => "router",
        FoundBy::Trap => "trap",
        FoundBy::Mdns => "mdns",
        FoundBy::Wsd => "wsd",
        FoundBy::OtherCredential => "credential",
        FoundBy::DnsName => "dns",
        FoundBy::MacAddress => "mac",
        FoundBy::RangeSearch => "range",
    }
}

#[cfg(test)]
mod tests;
