//! What ICMP errors mean for requests and probes, and what a sweep keeps of them.

use std::net::{IpAddr, SocketAddr};
use std::time::Instant;

use quire_proto::cluster::address_evidence::Reply;
use quire_proto::router_report::{RouterReason, RouterReport};

use super::{EngineCore, IcmpError};
use crate::guard::CanaryKind;
use crate::icmp_history::ReadRefusal;
use crate::in_flight::SlotWork;
use crate::rate::aimd::CongestionSignal;
use crate::sweep::StageRole;
use crate::{RetryPolicy, SnmpError};

/// A host unreachable that takes this many microseconds follows a failed ARP. A prompt one comes from a route.
pub(crate) const MIN_ARP_TIME: u64 = 900_000;

/// The address of a sweep that an error is about.
#[derive(Clone, Copy)]
struct ProbedAddress {
    sweep: u32,
    peer: SocketAddr,
    /// No earlier packet to it can have caused a late error.
    is_first_probe: bool,
}

impl EngineCore {
    /// Handles an ICMP error about a peer. An unreachable host or network is retried; a closed port or a
    /// prohibition ends the probe or request, unless the request is waking a sleeping device.
    pub(crate) fn handle_icmp(
        &mut self,
        peer: SocketAddr,
        icmp: IcmpError,
        sender: Option<IpAddr>,
        at: Instant,
    ) {
        let now = self.micros(at);
        self.counters.unreachable.add(1);
        self.guard.on_icmp(now);

        let router = sender.filter(|sender| *sender != peer.ip());
        let index = self.active.get(&peer).copied().filter(|index| self.table.slot(*index).sends > 0);
        let follows_arp = icmp == IcmpError::NoHost
            && index.is_none_or(|index| now >= self.table.slot(index).last_sent + MIN_ARP_TIME);
        if follows_arp && let Some(router) = router {
            self.guard.on_absent_host(peer.ip(), router, now);
            self.counters.icmp_history.lock().record_absent_host(peer.ip(), router, at);
        }

        let Some(index) = index else { return self.handle_burst_icmp(peer, icmp, router, now) };
        self.record_refused_read(index, icmp, router, at);
        self.record_in_sweep(index, icmp, router.filter(|_| !follows_arp), now);

        match icmp {
            // This means no more than silence: a host that is waking up does not answer its router yet, and routes
            // come back.
            IcmpError::NoHost | IcmpError::NoNetwork | IcmpError::TimeExceeded => {
                return self.on_congestion(index, CongestionSignal::NoHost, now);
            }
            IcmpError::ClosedPort => self.add_canary(index, || CanaryKind::ClosedPort, now),
            IcmpError::Prohibited | IcmpError::Rejected => {
                if self.submit_unanswered(index, true, now) {
                    return;
                }
                if icmp == IcmpError::Prohibited {
                    self.on_congestion(index, CongestionSignal::Prohibited, now);
                }
            }
        }

        match &self.table.slot(index).work {
            SlotWork::Vacant => {}
            SlotWork::Exchange(exchange) if exchange.retry_policy == RetryPolicy::WakeSleeping => {}
            SlotWork::Exchange(_) => self.abandon(index, SnmpError::Unreachable, now),
            SlotWork::Probe { sweep, .. } => {
                if let Some(active_sweep) = self.sweeps.get_mut(sweep) {
                    active_sweep.counts.unreachable += 1;
                }
                self.abandon_probe(index, now);
            }
        }
    }

    /// The same for an address without a slot, which may be part of a burst.
    fn handle_burst_icmp(&mut self, peer: SocketAddr, icmp: IcmpError, router: Option<IpAddr>, now: u64) {
        let Some((sweep, index, address)) = self.find_in_bursts(peer) else { return };
        let is_prompt = now < address.first_sent + MIN_ARP_TIME;
        self.record_about_range(ProbedAddress { sweep, peer, is_first_probe: is_prompt }, icmp, router, now);

        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else { return };
        match icmp {
            IcmpError::NoHost | IcmpError::NoNetwork | IcmpError::TimeExceeded => {
                return active_sweep.pace.on_congestion(CongestionSignal::NoHost, now);
            }
            IcmpError::Prohibited => active_sweep.pace.on_congestion(CongestionSignal::Prohibited, now),
            IcmpError::ClosedPort | IcmpError::Rejected => {}
        }

        active_sweep.counts.unreachable += 1;
        active_sweep.finish_in_burst(index, now);
    }

    fn record_refused_read(&mut self, index: u32, icmp: IcmpError, router: Option<IpAddr>, at: Instant) {
        let slot = self.table.slot(index);
        let Some(router) = router.filter(|_| matches!(slot.work, SlotWork::Exchange(_))) else { return };
        let reply = match icmp {
            IcmpError::Prohibited | IcmpError::Rejected => Reply::Prohibited,
            IcmpError::NoNetwork => Reply::NoRoute,
            IcmpError::TimeExceeded => Reply::Loop,
            // A prompt host unreachable may be the late one for an earlier request, to a printer that is off.
            IcmpError::NoHost | IcmpError::ClosedPort => return,
        };

        self.counters.icmp_history.lock().record_refusal(ReadRefusal {
            peer: slot.peer.ip(),
            router,
            reply,
            at,
        });
    }

    fn record_in_sweep(&mut self, index: u32, icmp: IcmpError, router: Option<IpAddr>, now: u64) {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let SlotWork::Probe { sweep, stage } = slot.work else { return };
        let Some(active_sweep) = self.sweeps.get(&sweep) else { return };

        let is_first_probe = active_sweep.stages.get(stage).role == StageRole::First;
        self.record_about_range(ProbedAddress { sweep, peer, is_first_probe }, icmp, router, now);
    }

    /// Tells a probe's sweep what the error says about the address's range.
    fn record_about_range(
        &mut self,
        probed: ProbedAddress,
        icmp: IcmpError,
        router: Option<IpAddr>,
        now: u64,
    ) {
        let ProbedAddress { sweep, peer, is_first_probe } = probed;
        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else { return };

        match icmp {
            IcmpError::ClosedPort => active_sweep.on_closed_port(peer, true),
            IcmpError::Rejected => active_sweep.on_closed_port(peer, false),
            IcmpError::NoNetwork | IcmpError::TimeExceeded => active_sweep.on_no_network(peer),
            IcmpError::Prohibited if router.is_some() => active_sweep.on_prohibited(peer),
            IcmpError::NoHost | IcmpError::Prohibited => {}
        }

        let Some(router) = router else { return };
        if icmp == IcmpError::Rejected && !active_sweep.on_rejected(peer.ip()) {
            return;
        }
        let reason = match icmp {
            IcmpError::Prohibited | IcmpError::Rejected => RouterReason::Prohibited,
            IcmpError::TimeExceeded => RouterReason::Loop,
            IcmpError::NoNetwork => RouterReason::NoRoute,
            // After a retry, the error may be the late one for an earlier packet.
            IcmpError::NoHost if is_first_probe => RouterReason::NoRoute,
            IcmpError::NoHost | IcmpError::ClosedPort => return,
        };

        let is_first = active_sweep.on_router_report(peer, RouterReport { router, reason });
        self.guard.on_router_report(peer.ip(), now);
        if reason == RouterReason::Prohibited && active_sweep.guards(peer) {
            self.guard.on_prohibited(peer.ip(), router, is_first, now);
        }
    }
}
