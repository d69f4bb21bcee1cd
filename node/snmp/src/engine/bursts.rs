//! Sending the packets of a burst (`sweep::burst`), and handling their responses. They have no slots.

use std::net::SocketAddr;
use std::time::Duration;

use super::EngineCore;
use crate::codec::message::{self, ResponsePdu};
use crate::rate::aimd::CongestionSignal;
use crate::rate::path_stats::{PathSample, hops_from_ttl};
use crate::sweep::{ActiveSweep, BurstAddress, BurstMatch};
use crate::{SnmpAnswer, SweepEvent};

/// An SNMPv1 or SNMPv2c response.
#[derive(Clone, Copy)]
pub(super) struct CommunityResponse<'a> {
    pub(super) v1: bool,
    pub(super) community: &'a [u8],
    pub(super) pdu: &'a ResponsePdu<'a>,
}

impl EngineCore {
    /// Writes the next packet of a burst into `out`, and returns its peer.
    pub(super) fn poll_burst_transmit(&mut self, now: u64, out: &mut Vec<u8>) -> Option<SocketAddr> {
        for active_sweep in self.sweeps.values_mut() {
            while let Some(probe) = active_sweep.next_burst_probe(now) {
                if self.excluded.iter().any(|prefix| prefix.contains(&probe.peer.ip())) {
                    active_sweep.finish_in_burst(probe.address, now);
                    continue;
                }

                active_sweep.stages.probe(probe.stage, 0).write(probe.id, out);
                active_sweep.pace.on_sent(now);
                self.limiter.try_acquire(now);

                if probe.is_retry {
                    self.counters.retransmissions.add(1);
                }
                self.counters.by_kind.add(active_sweep.kind);
                self.counters.packets_sent.add(1);
                self.counters.bytes_sent.add(out.len() as u64);
                return Some(probe.peer);
            }
        }
        None
    }

    /// The earliest deadline of all bursts.
    pub(super) fn next_burst_deadline(&self) -> Option<u64> {
        self.sweeps.values().filter_map(ActiveSweep::burst_deadline).min()
    }

    /// Handles a response if its id belongs to a burst, and returns true if it did. `response` is `None` for SNMPv3.
    pub(super) fn handle_burst_response(
        &mut self,
        from: SocketAddr,
        id: i64,
        response: Option<CommunityResponse<'_>>,
        now: u64,
    ) -> bool {
        let found =
            self.sweeps.iter().find_map(|(sweep, it)| Some((*sweep, it.burst.as_ref()?.find(id, now)?)));
        let Some((sweep, answered)) = found else { return false };

        // A slot may have drawn the same id. So only the source address proves which packet was answered.
        let is_from_peer = from.ip() == answered.peer.ip();
        if !is_from_peer && self.table.find(id).is_some() {
            return false;
        }
        if !answered.is_open {
            self.counters.unmatched.add(1);
            return true;
        }

        let result = response
            .filter(|_| is_from_peer)
            .and_then(|it| self.burst_result(sweep, answered, from, it, now));
        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else { return true };
        match result {
            Some(event) => {
                active_sweep.push_event(event);
                active_sweep.on_burst_result(answered, now);
            }
            None => active_sweep.on_other_burst_answer(answered),
        }
        true
    }

    /// The event for a valid answer to the preferred method. Records its round trip for the reads that follow.
    fn burst_result(
        &mut self,
        sweep: u32,
        answered: BurstMatch,
        from: SocketAddr,
        response: CommunityResponse<'_>,
        now: u64,
    ) -> Option<SweepEvent> {
        let CommunityResponse { v1, community, pdu } = response;
        let credential = self.sweeps.get(&sweep)?.preferred_credential(answered)?;
        if pdu.report || !message::matches_credential(&credential, v1, community) {
            return None;
        }
        let (response, undecodable) = pdu.decode().ok()?;
        self.counters.undecodable.add(u64::from(undecodable));

        let BurstMatch { peer, rtt, elapsed, .. } = answered;
        self.paths.on_response(peer.ip(), PathSample { rtt, lost: None, asked_at: None, ttl: self.ttl }, now);
        if let Some(rtt) = rtt {
            self.round_trips.get_or_default(peer).sample(rtt);
        }

        let rtt = Duration::from_micros(rtt.unwrap_or(elapsed));
        let hops = self.ttl.and_then(hops_from_ttl);
        let answer = SnmpAnswer { response, expected: None, rtt, hops, from, engine_id: None };
        Some(SweepEvent::Answered { peer, credential, answer })
    }

    /// The sweep in whose burst `peer` is open, with the address's index and state.
    pub(super) fn find_in_bursts(&mut self, peer: SocketAddr) -> Option<(u32, u32, BurstAddress)> {
        self.sweeps.iter_mut().find_map(|(sweep, active_sweep)| {
            let (index, address) = active_sweep.burst.as_mut()?.find_open(peer)?;
            Some((*sweep, index, address))
        })
    }

    /// Handles a packet without a slot that a full local queue dropped.
    pub(super) fn handle_burst_queue_full(&mut self, peer: SocketAddr, now: u64) {
        let Some((sweep, index, _)) = self.find_in_bursts(peer) else { return };
        let Some(active_sweep) = self.sweeps.get_mut(&sweep) else { return };

        active_sweep.pace.on_congestion(CongestionSignal::QueueFull, now);
        active_sweep.probe_outside_burst(index);
    }
}
