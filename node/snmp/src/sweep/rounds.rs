//! A small sweep in rounds ([`SweepPass::Rounds`]): each round sends one packet to every silent address.
//!
//! A second pass waits for the end of the first, and charges the link for all of an address's packets at once. The link is
//! then idle while the last addresses wait for sleeping printers, which is half the time of a lone /24. In rounds, an
//! address queues for its link again after each packet, so that the packets of the others fill its waits.
//!
//! The first probe is followed by the last method, the second, the first and the second again. Each community therefore gets two
//! packets, one of them after [`WAKE_DELAY`]. A silent network ends after two rounds, with the packets of its second pass.
//! Where a router has no route, or packets get lost, the addresses go on to the ordinary second pass.
//!
//! Rounds cannot tell a lost packet from a sleeping printer. So no silent address is finished before all have had their rounds.
//! If devices have answered only a repeated packet, a *slow pass* follows: the last method, the second and the first again, at a
//! rate that a router's ARP policer lets through. It is repeated while it finds a host.

use std::collections::VecDeque;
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

/// The answers to a repeated packet after which a slow pass follows the rounds. One sleeping printer costs no time.
const MIN_LATE_ANSWERS: u32 = 2;
const MAX_SLOW_PASSES: u8 = 3;
/// Microseconds between the packets of a slow pass. Routers pass as few as 40 ARP requests a second.
const SLOW_INTERVAL: u64 = 1_000_000 / 35;
/// The round that a slow pass leaves out, because its method has had a packet after the wake-up.
const SKIPPED_ROUND: u8 = 3;

/// The state of a sweep in rounds. Its addresses count as outstanding, and each is in at most one list.
#[derive(Default)]
pub(super) struct RoundQueue {
    /// The addresses that wait for their next round, with its stage. A burst queues its ordinary probes here, too.
    pub(super) due: VecDeque<(SocketAddr, u16)>,
    /// The addresses that were silent to their last round, and wait for the others.
    silent: Vec<SocketAddr>,
    late_answers: u32,
    /// One of `silent` has answered an early round, and nothing since.
    has_lost_host: bool,
    /// The slow passes that have begun.
    slow_passes: u8,
    /// The finished addresses when the latest of them began.
    done_before_pass: u64,
    /// The packets that it has not begun, if its addresses stay silent.
    packets_left: u64,
    /// When it may send the next one.
    pub(super) next_at: u64,
}

impl Sweep {
    /// The packets to a silent address of a populated network with [`SweepPass::Rounds`]. `None` if that does not suit the
    /// sweep: it needs few addresses, a rate limit, two retries, and one community in both versions. Late answers add
    /// slow passes.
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
            StageRole::Round(round) if self.is_in_slow_pass() && round + 1 == SKIPPED_ROUND => round + 2,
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
                self.rounds.due.push_back((peer, stage));
                self.report_progress_if_due(now);
            }
            None => self.wait_for_others(peer, now),
        }
        true
    }

    /// Records that a device has answered only a repeated probe or request.
    pub(crate) fn on_late_answer(&mut self) {
        self.rounds.late_answers = self.rounds.late_answers.saturating_add(1);
    }

    fn is_in_slow_pass(&self) -> bool {
        self.rounds.slow_passes > 0
    }

    /// Records silence to all retries. That finishes an address, unless it has answered an early round.
    pub(super) fn end_retries(&mut self, peer: SocketAddr, stage: u16, now: u64) {
        if self.stages.sequence_of(stage).start != self.stages.after_early_round.start {
            return self.finish_one(peer, now);
        }

        self.rounds.has_lost_host = true;
        self.wait_for_others(peer, now);
    }

    /// Keeps a silent address until it is known whether a slow pass follows.
    fn wait_for_others(&mut self, peer: SocketAddr, now: u64) {
        self.rounds.silent.push(peer);
        self.report_progress_if_due(now);
        self.end_rounds_if_due(now);
    }

    /// Once all addresses wait, begins a slow pass over them or finishes them.
    pub(super) fn end_rounds_if_due(&mut self, now: u64) {
        if self.rounds.silent.is_empty() || self.rounds.silent.len() < self.outstanding {
            return;
        }

        let silent = std::mem::take(&mut self.rounds.silent);
        let has_lost_host = std::mem::take(&mut self.rounds.has_lost_host);
        let may_have_missed = match self.rounds.slow_passes {
            MAX_SLOW_PASSES.. => false,
            _ if has_lost_host => true,
            0 => self.rounds.late_answers >= MIN_LATE_ANSWERS,
            _ => self.done > self.rounds.done_before_pass,
        };
        let Some(stage) = self.stages.round(0).filter(|_| may_have_missed) else {
            return silent.into_iter().for_each(|peer| self.finish_one(peer, now));
        };

        self.rounds.slow_passes += 1;
        self.rounds.done_before_pass = self.done;
        self.rounds.packets_left = silent.len() as u64 * u64::from(self.stages.rounds.packets - 1);
        self.rounds.due.extend(silent.into_iter().map(|peer| (peer, stage)));
    }

    pub(super) fn next_in_round(&mut self, now: u64) -> Option<NextProbe> {
        let (peer, stage) = self.rounds.due.pop_front()?;
        self.work.packets_begun += 1;
        if self.is_in_slow_pass() {
            self.rounds.next_at = now + SLOW_INTERVAL;
            self.rounds.packets_left = self.rounds.packets_left.saturating_sub(1);
        }
        Some(self.probe_from(peer, stage, 1))
    }

    /// How long the packet of a round waits for its answer.
    pub(crate) fn round_timeout(&self, round: u8, timeout: Duration) -> Duration {
        let until_awake = WAKE_DELAY.saturating_sub(timeout);
        match round {
            0 if self.is_in_slow_pass() => timeout.max(WAKE_DELAY),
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
        if self.is_in_slow_pass() {
            return self.rounds.packets_left;
        }

        let rounds = if self.is_all_populated() { self.stages.rounds.packets } else { EARLY_ROUNDS.into() };
        let all = self.counts.addresses + (self.counts.addresses - self.done) * u64::from(rounds);
        all.saturating_sub(self.work.packets_begun)
    }

    fn is_all_populated(&self) -> bool {
        self.networks.iter().all(SweptNetwork::is_populated)
    }
}
