//! What routers have said about each /24, for a later diagnosis.
//!
//! Routers limit their ICMP errors. While many printers miss their reads, the diagnosis itself may therefore get none.

use std::net::IpAddr;
use std::time::Instant;

use ipnet::IpNet;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::cluster::{AddressEvidence, EarlierRefusal};

use crate::bounded_map::BoundedMap;
use crate::guard::range_of;

/// Each map keeps at least half of this many ranges. Together they take at most about 2 MB.
const MAX_RANGES: usize = 1 << 14;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRefusal {
    pub(crate) peer: IpAddr,
    pub(crate) router: IpAddr,
    pub(crate) reply: Reply,
    pub(crate) at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct IcmpHistory {
    with_absent_hosts: BoundedMap<IpNet, (), MAX_RANGES>,
    refusals: BoundedMap<IpNet, Option<ReadRefusal>, MAX_RANGES>,
}

impl IcmpHistory {
    pub(crate) fn record_absent_host(&mut self, ip: IpAddr) {
        self.with_absent_hosts.get_or_default(range_of(ip));
    }

    pub(crate) fn record_refusal(&mut self, refusal: ReadRefusal) {
        *self.refusals.get_or_default(range_of(refusal.peer)) = Some(refusal);
    }

    /// Adds what is known about an address's range to its evidence.
    pub(crate) fn complete(&mut self, ip: IpAddr, evidence: &mut AddressEvidence, now: Instant) {
        let refusal = self.refusals.get(range_of(ip)).and_then(|refusal| *refusal);

        evidence.had_absent_neighbour = self.with_absent_hosts.get(range_of(ip)).is_some();
        evidence.earlier_refusal = refusal.map(|refusal| EarlierRefusal {
            reply: refusal.reply.into(),
            sender: refusal.router.to_string(),
            address: refusal.peer.to_string(),
            age_ms: u64::try_from(now.saturating_duration_since(refusal.at).as_millis()).unwrap_or(u64::MAX),
        });
    }
}
