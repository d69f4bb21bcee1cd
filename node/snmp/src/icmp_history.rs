//! What routers have said about each /24, for a later diagnosis.
//!
//! Routers limit their ICMP errors. While many printers miss their reads, the diagnosis itself may therefore get none.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use ipnet::IpNet;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::cluster::{AddressEvidence, EarlierRefusal};

use crate::bounded_map::BoundedMap;
use crate::guard::range_of;

/// Each map keeps at least half of this many ranges. Together they take at most about 4 MB.
const MAX_RANGES: usize = 1 << 14;
/// A router that reports absent hosts more often than this is probably at its limit.
const BUSY_INTERVAL: Duration = Duration::from_secs(2);
/// It counts as busy once it is so far ahead of that pace, and for at most as long afterwards.
const BUSY_LEAD: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRefusal {
    pub(crate) peer: IpAddr,
    pub(crate) router: IpAddr,
    pub(crate) reply: Reply,
    pub(crate) at: Instant,
}

#[derive(Debug, Default)]
pub(crate) struct IcmpHistory {
    /// The router that has reported an absent host in each range.
    with_absent_hosts: BoundedMap<IpNet, Option<IpAddr>, MAX_RANGES>,
    /// When each router's reports would have ended at the pace of [`BUSY_INTERVAL`].
    paced_until: BoundedMap<IpAddr, Option<Instant>, MAX_RANGES>,
    refusals: BoundedMap<IpNet, Option<ReadRefusal>, MAX_RANGES>,
    /// The ranges that a ping has reached.
    passing_ping: BoundedMap<IpNet, (), MAX_RANGES>,
}

impl IcmpHistory {
    pub(crate) fn record_absent_host(&mut self, ip: IpAddr, router: IpAddr, at: Instant) {
        *self.with_absent_hosts.get_or_default(range_of(ip)) = Some(router);

        let until = self.paced_until.get_or_default(router);
        *until = Some((until.unwrap_or(at).max(at) + BUSY_INTERVAL).min(at + 2 * BUSY_LEAD));
    }

    /// Whether a router holds errors back, so that their absence shows nothing.
    fn is_busy(&mut self, router: IpAddr, now: Instant) -> bool {
        self.paced_until.get(router).and_then(|until| *until).is_some_and(|until| until > now + BUSY_LEAD)
    }

    pub(crate) fn record_refusal(&mut self, refusal: ReadRefusal) {
        *self.refusals.get_or_default(range_of(refusal.peer)) = Some(refusal);
    }

    pub(crate) fn record_ping_passed(&mut self, ip: IpAddr) {
        self.passing_ping.get_or_default(range_of(ip));
    }

    pub(crate) fn has_ping_passed(&mut self, ip: IpAddr) -> bool {
        self.passing_ping.get(range_of(ip)).is_some()
    }

    /// Adds what is known about an address's range to its evidence.
    pub(crate) fn complete(&mut self, ip: IpAddr, evidence: &mut AddressEvidence, now: Instant) {
        let refusal = self.refusals.get(range_of(ip)).and_then(|refusal| *refusal);
        let router = self.with_absent_hosts.get(range_of(ip)).and_then(|router| *router);

        evidence.had_absent_neighbour = router.is_some_and(|router| !self.is_busy(router, now));
        evidence.earlier_refusal = refusal.map(|refusal| EarlierRefusal {
            reply: refusal.reply.into(),
            sender: refusal.router.to_string(),
            address: refusal.peer.to_string(),
            age_ms: u64::try_from(now.saturating_duration_since(refusal.at).as_millis()).unwrap_or(u64::MAX),
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn router_that_reports_an_absent_host_every_second_is_not_expected_to_report_more() {
        let printer = IpAddr::from([10, 1, 0, 10]);
        let start = Instant::now();
        let expects_report = |every_s: u64, wait_s: u64| {
            let mut history = IcmpHistory::default();
            for report in 1..=100 {
                history.record_absent_host(
                    printer,
                    [10, 0, 0, 1].into(),
                    start + Duration::from_secs(report * every_s),
                );
            }

            let mut evidence = AddressEvidence::default();
            history.complete(printer, &mut evidence, start + Duration::from_secs(100 * every_s + wait_s));
            evidence.had_absent_neighbour
        };

        assert_eq!([expects_report(1, 5), expects_report(1, 31), expects_report(3, 0)], [false, true, true]);
    }
}
