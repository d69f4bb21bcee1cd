//! A small sweep in rounds ([`SweepPass::Rounds`]): each round sends one packet to every silent address.
//!
//! A second pass waits for the end of the first, and charges the link for all of an address's packets at once. The link is
//! then idle while the last addresses wait for sleeping printers, which is half the time of a lone /24. In rounds, an
//! address queues for its link again after each packet, so that the packets of the others fill its waits.
//!
//! The first probe is followed by the last method, the second, the first and the second again. Each community therefore gets two
//! packets, one of them after [`WAKE_DELAY`]. A silent network ends after two rounds, with the packets of its second pass.
//! Where a router has no route, or packets get lost, the addresses go on to the ordinary second pass.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::networks::SweptNetwork;
use super::stages::{StageRole, StageTable};
use super::{ActiveSweep, NextProbe};
use crate::rate::retransmit::WAKE_DELAY;
use crate::{Credential, LINK_SHARE, SnmpOptions, Sweep};

/// The rounds after the first probe that a silent network gets. They may come before a sleeping printer is awake.
pub(super) const EARLY_ROUNDS: u8 = 2;

const MAX_ADDRESSES: u64 = 256;
/// If a round took longer, a printer could fall asleep again between two packets.
const MAX_ROUND_SECONDS: u64 = 3;

impl Sweep {
    /// The packets to a silent address of a populated network with [`SweepPass::Rounds`]. `None` if that does not suit the
    /// sweep: it needs few addresses, a rate limit, two retries, and one community in both versions.
    ///
    /// [`SweepPass::Rounds`]: crate::SweepPass::Rounds
    pub fn packets_in_rounds(
        credentials: &[Arc<Credential>],
        options: &SnmpOptions,
        addresses: u64,
    ) -> Option<u32> {
        let link_rate = u64::from(options.rate / LINK_SHARE);
        let is_small = (1..=MAX_ADDRESSES.min(link_rate * MAX_ROUND_SECONDS)).contains(&addresses);

        let rounds = StageTable::new(credentials, Vec::new(), options, false).rounds.packets;
        (is_small && rounds > 0).then_some(1 + rounds)
    }
}

impl ActiveSweep {
    /// Queues the next round of an address that was silent to `stage`. False if it has to wait for its network instead.
    pub(super) fn continue_rounds(&mut self, peer: SocketAddr, stage: u16, now: u64) -> bool {
        let Some(network) = self.networks.containing(peer) else { return false };
        let responders = std::mem::take(&mut network.responders);
        let network = *network;
        self.credit_responders(responders.into(), now);
        if self.pace.has_lost() {
            return false;
        }

        let next = match self.stages.get(stage).role {
            StageRole::Round(round) => round + 1,
            _ if self.is_unrouted(&network) => return false,
            _ => 0,
        };
        if next == EARLY_ROUNDS && !self.is_populated(&network) {
            self.networks.containing(peer).into_iter().for_each(|network| network.has_second = true);
            return false;
        }

        match self.stages.round(next) {
            Some(stage) => {
                self.due_rounds.push_back((peer, stage));
                self.report_progress_if_due(now);
            }
            None => self.finish_one(peer, now),
        }
        true
    }

    pub(super) fn next_in_round(&mut self) -> Option<NextProbe> {
        let (peer, stage) = self.due_rounds.pop_front()?;
        self.work.packets_begun += 1;
        Some(self.probe_from(peer, stage, 1))
    }

    /// How long the packet of a round waits for its answer.
    pub(crate) fn round_timeout(&self, round: u8, timeout: Duration) -> Duration {
        let until_awake = WAKE_DELAY.saturating_sub(timeout);
        match round {
            // The next round is the last one of a silent network.
            0 if !self.is_all_populated() => timeout.max(until_awake),
            0..EARLY_ROUNDS => timeout.max(until_awake / u32::from(EARLY_ROUNDS)),
            // Nothing fills this wait, and a slow device has had the whole timeout for the same method before.
            _ if self.stages.round(round + 1).is_none() => timeout / 2,
            _ => timeout,
        }
    }

    /// An estimate of the packets that have not begun, which counts one for each finished address.
    pub(super) fn packets_left_in_rounds(&self) -> u64 {
        let rounds = if self.is_all_populated() { self.stages.rounds.packets } else { EARLY_ROUNDS.into() };
        let all = self.counts.addresses + (self.counts.addresses - self.done) * u64::from(rounds);
        all.saturating_sub(self.work.packets_begun)
    }

    fn is_all_populated(&self) -> bool {
        self.networks.iter().all(SweptNetwork::is_populated)
    }
}
