//! Responses of agents that keep only 16 bits of a request id. SNMPv1 and SNMPv2c only.
//!
//! Such an id is easier to guess, so it must also come from the address and port that were asked. It answers a request
//! only once the first transmission has timed out, or if the peer is known for such ids. A forged one therefore cannot
//! overtake the answer of an agent that keeps the whole id.

use std::net::SocketAddr;

use super::EngineCore;
use crate::bounded_map::BoundedMap;
use crate::in_flight::SlotWork;

/// Whether each peer's last answer to a request had a short id. Only peers that ever gave one are listed.
pub(super) type ShortIdPeers = BoundedMap<SocketAddr, bool, 4_096>;

/// No id that is sent is in this range (`ber::MIN_REQUEST_ID`).
fn is_short(id: i64) -> bool {
    (i64::from(i16::MIN)..=i64::from(u16::MAX)).contains(&id)
}

/// Whether `id` is the low 16 bits of `sent`: unsigned, signed, or without the sign bit.
pub(crate) fn is_truncated_id(id: i64, sent: u32) -> bool {
    is_short(id) && (id as u16 == sent as u16 || id == i64::from(sent & 0x7fff))
}

impl EngineCore {
    /// The id of the transmission that a short id answers. Any other id is returned as it is.
    pub(super) fn restore_id(&mut self, from: SocketAddr, id: i64) -> i64 {
        if !is_short(id) {
            return id;
        }
        let Some(index) = self.active.get(&from).copied() else {
            self.follow_up_short_id(from);
            return id;
        };

        let is_known = self.short_id_peers.get(from).is_some_and(|is_short| *is_short);
        let slot = self.table.slot(index);
        let is_request = matches!(slot.work, SlotWork::Exchange(_));
        let awaits_retry = is_request && slot.sends < 2 && self.options.retries > 0;
        // The lowest four bits count the transmissions.
        let sent = slot.last_id() & !0xf | (id & 0xf) as u32;
        if !is_truncated_id(id, sent) || awaits_retry && !is_known {
            return id;
        }

        sent.into()
    }

    /// Records the kind of id with which a peer has answered the request in a slot.
    pub(super) fn record_id_length(&mut self, index: u32, id: i64) {
        let slot = self.table.slot(index);
        if !matches!(slot.work, SlotWork::Exchange(_)) {
            return;
        }

        let peer = slot.peer;
        if is_short(id) || self.short_id_peers.get(peer).is_some() {
            *self.short_id_peers.get_or_default(peer) = is_short(id);
        }
    }

    /// A part of a burst's id names no packet, so the address gets an ordinary probe.
    fn follow_up_short_id(&mut self, from: SocketAddr) {
        if let Some((sweep, address, _)) = self.find_in_bursts(from)
            && let Some(active_sweep) = self.sweeps.get_mut(&sweep)
        {
            active_sweep.probe_outside_burst(address);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use super::*;
    use crate::sim::{AgentVersion, SimAgent, SimConditions, SnmpSim, community_message, pdu, varbind};
    use crate::{
        AnyRequest, Credential, RetryPolicy, SnmpOptions, SnmpRequest, Sweep, SweepEvent, SweepPass,
        SweepPasses,
    };

    fn peer(host: u8) -> SocketAddr {
        ([127, 2, 0, host], 1161).into()
    }

    fn public() -> Arc<Credential> {
        Arc::new(Credential::v2c("public").unwrap())
    }

    /// One agent, which answers with the bits of each id that are in `id_mask`.
    fn sim_with(id_mask: i64) -> SnmpSim {
        let conditions = SimConditions { delay: (10_000, 10_000), ..SimConditions::default() };
        let mut sim = SnmpSim::new(SnmpOptions { rate: 0, seed: 1, ..SnmpOptions::default() }, conditions);
        sim.devices.insert(peer(1), SimAgent { id_mask, ..SimAgent::new(AgentVersion::V1AndV2c) });
        sim
    }

    fn begin_request(sim: &mut SnmpSim) {
        let request: AnyRequest = SnmpRequest::Get(vec!["1.3.6.1.2.1.1.1.0".parse().unwrap()]).into();
        sim.core.request(1, peer(1), public(), &request, RetryPolicy::Normal);
    }

    /// The packets that one successful request takes.
    fn packets_of_request(sim: &mut SnmpSim) -> usize {
        let before = sim.sent.len();
        begin_request(sim);
        assert!(sim.result().1.is_ok());
        sim.sent.len() - before
    }

    #[test]
    fn short_id_may_be_signed_or_unsigned() {
        let answers = [0x9abc, 0x9abc - 0x1_0000, 0x1abc, 0x9abd, 0xbc, 0x1_9abc];
        let matches = answers.map(|id| is_truncated_id(id, 0x1234_9abc));
        assert_eq!(matches, [true, true, true, false, false, false]);
    }

    #[test]
    fn agent_with_short_ids_costs_one_retry_and_is_then_answered_at_once() {
        for id_mask in [0xffff, 0x7fff] {
            let mut sim = sim_with(id_mask);
            assert_eq!([(); 3].map(|()| packets_of_request(&mut sim)), [2, 1, 1], "{id_mask:x}");
        }
    }

    #[test]
    fn agent_with_short_ids_is_found_by_a_sweep_and_by_a_burst() {
        for pass in [SweepPass::Single, SweepPass::Burst] {
            let mut sim = sim_with(0xffff);
            let credentials = vec![public(), Arc::new(Credential::v1("public").unwrap())];
            let sweep = Sweep { peers: Box::new((1..=8_u8).map(peer)), credentials, oids: Vec::new() };
            let sweep = sim.core.sweep_in_passes(sweep, &SweepPasses { pass, ..SweepPasses::default() });

            let found = sim.sweep_events(sweep).into_iter().filter_map(|event| match event {
                SweepEvent::Answered { peer, .. } => Some(peer),
                _ => None,
            });
            assert_eq!(found.collect::<Vec<_>>(), [peer(1)]);
        }
    }

    #[test]
    fn short_id_does_not_overtake_an_agent_whose_last_id_was_whole() {
        let mut sim = sim_with(0xffff);
        packets_of_request(&mut sim);
        sim.devices.get_mut(&peer(1)).unwrap().id_mask = -1;
        packets_of_request(&mut sim);

        begin_request(&mut sim);
        sim.step(sim.now + Duration::from_millis(1));
        let bindings = varbind("1.3.6.1.2.1.1.1.0", 4, b"forged");
        for id in (0..=0xffff).step_by(16) {
            let forged = community_message(false, b"public", &pdu(false, id, 0, &bindings));
            sim.core.handle_datagram(peer(1), None, &forged, sim.instant());
        }

        assert!(sim.core.poll_event().is_none());
        assert!(sim.result().1.is_ok());
    }

    #[test]
    fn short_id_from_another_address_is_ignored() {
        let mut sim = sim_with(0xffff);
        sim.devices.get_mut(&peer(1)).unwrap().answers_from = Some(peer(2));

        begin_request(&mut sim);

        assert!(sim.result().1.is_err());
    }
}
