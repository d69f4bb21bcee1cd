//! A sweep without a rate limit ([`SweepPass::Burst`]): rounds of one packet to each silent address, without slots or timers.
//!
//! The three *early rounds* send one packet of each method, and find the devices that are awake. The *late rounds* send the
//! retries, [`WAKE_DELAY`] after the first round. An answer counts whenever it comes, so no round waits for a timeout.
//!
//! Only an answer to the preferred method from the address itself is a result. After any other answer the address gets a
//! *follow-up*: an ordinary probe, which finds the device's best method and shows whether packets were lost. Once loss has
//! slowed the sweep down, the burst ends, and all silent addresses get ordinary probes.
//!
//! [`SweepPass::Burst`]: crate::SweepPass::Burst

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use super::ActiveSweep;
use super::burst_ids::{BurstIds, BurstPacket};
use super::stages::{ProbeKind, StageTable};
use crate::in_flight::KeyedHashBuilder;
use crate::rate::retransmit::{FIRST_FAST_PROBE_TIMEOUT, MIN_FAST_PROBE_TIMEOUT, WAKE_DELAY, probe_timeout};
use crate::{Credential, SnmpOptions, Sweep};

/// A /14, which takes 15 MB. Loss shows only after two rounds, so a larger burst would overload a slow path for seconds.
const MAX_ADDRESSES: usize = 1 << 18;

/// The method of each round. The second method leads the late rounds, because nearly all printers answer SNMPv1.
const METHODS: &[u8] = &[0, 1, 2, 1, 0, 0];
/// The same with an SNMPv3 user, for whom engine discovery is repeated.
const METHODS_WITH_USER: &[u8] = &[0, 1, 2, 1, 0, 2, 0];
const FIRST_LATE_ROUND: u8 = 3;
/// The rounds that a /24 without a sign of life gets.
const SILENT_NETWORK_ROUNDS: u8 = 4;

/// The least time from the start of one round to that of the next, in microseconds. Most devices answer within it.
const ROUND_INTERVAL: u64 = 100_000;

/// Loss is suspected if at least so many devices needed a follow-up, and they are more than one in [`SUSPECT_ONE_IN`].
const MIN_SUSPECT_FOLLOW_UPS: u64 = 6;
const SUSPECT_ONE_IN: u64 = 8;

/// What a burst costs at an address that stays silent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BurstEstimate {
    /// The packets in a /24 without any sign of life. Elsewhere they are [`Sweep::packets_when_silent`].
    pub packets_in_silent_network: u32,
    /// The longest time that the burst waits.
    pub duration: Duration,
}

impl Sweep {
    /// `None` if [`SweepPass::Burst`] does not suit the sweep: it needs at most a /14, no rate limit, two retries, and one
    /// community in both versions.
    ///
    /// [`SweepPass::Burst`]: crate::SweepPass::Burst
    pub fn estimate_burst(
        credentials: &[Arc<Credential>],
        options: &SnmpOptions,
        addresses: u64,
    ) -> Option<BurstEstimate> {
        if options.rate > 0 || !(1..=MAX_ADDRESSES as u64).contains(&addresses) {
            return None;
        }

        let burst = Burst::new(&StageTable::new(credentials, Vec::new(), options, false), options)?;
        let intervals = burst.methods.len() as u64 - u64::from(FIRST_LATE_ROUND) - 1;
        Some(BurstEstimate {
            packets_in_silent_network: SILENT_NETWORK_ROUNDS.into(),
            duration: WAKE_DELAY + Duration::from_micros(intervals * ROUND_INTERVAL) + options.timeout,
        })
    }
}

/// An address of a burst. Times are in microseconds.
#[derive(Clone, Copy)]
pub(crate) struct BurstAddress {
    pub(crate) peer: SocketAddr,
    pub(crate) first_sent: u64,
    last_sent: u64,
    /// The round of its last packet.
    last_round: u8,
    /// It is silent so far, and has no follow-up.
    is_open: bool,
}

/// A packet that is due.
pub(crate) struct BurstProbe {
    pub(crate) peer: SocketAddr,
    /// The address's index in the burst.
    pub(crate) address: u32,
    pub(crate) id: u32,
    /// The stage whose message it is.
    pub(crate) stage: u16,
    pub(crate) is_retry: bool,
}

/// The packet that a response names.
#[derive(Clone, Copy)]
pub(crate) struct BurstMatch {
    pub(crate) peer: SocketAddr,
    /// The address's index in the burst.
    pub(crate) address: u32,
    pub(crate) is_open: bool,
    /// The round trip in microseconds. It is known only for an address's first and last packet.
    pub(crate) rtt: Option<u64>,
    /// The time since the address's first packet.
    pub(crate) elapsed: u64,
    round: u8,
    method: u8,
}

/// The state of a burst. Its addresses count as outstanding in their sweep.
pub(crate) struct Burst {
    /// The method of each round.
    methods: &'static [u8],
    /// The stage of the first method. Those of the others follow it.
    first_stage: u16,
    timeout: Duration,
    ids: BurstIds,
    addresses: Vec<BurstAddress>,
    /// How many of them are open.
    open: usize,
    /// The indexes of the first `indexed` addresses. Only errors name an address, so this is filled when one comes.
    by_peer: HashMap<SocketAddr, u32, KeyedHashBuilder>,
    indexed: usize,
    round: u8,
    /// The addresses that this round has passed.
    passed: usize,
    round_began_at: u64,
    /// `None` while the round is being sent.
    round_ended_at: Option<u64>,
    first_round_ended_at: u64,
    /// Follow-ups that wait for the end of the round, with their stages. If the round fills a queue, they would be lost too.
    held: Vec<(SocketAddr, u16)>,
    /// The stage of each follow-up that may be repeated once.
    repeatable: BTreeMap<SocketAddr, u16>,
    /// The devices that answered an early round, but not the first.
    missed_first: u64,
}

impl Burst {
    /// `None` unless the methods are one community in both versions and engine discovery, with two retries.
    pub(super) fn new(stages: &StageTable, options: &SnmpOptions) -> Option<Burst> {
        let first_stage = stages.rounds.start.and(stages.full.start)?;
        let is_one_community = match [0, 1].map(|method| stages.probe(first_stage + method, 0)) {
            [ProbeKind::Community { credential, .. }, ProbeKind::Community { credential: other, .. }] => {
                credential.shares_community(other)
            }
            _ => false,
        };
        let has_user = stages.full.packets as usize > METHODS.len();

        is_one_community.then(|| Burst {
            methods: if has_user { METHODS_WITH_USER } else { METHODS },
            first_stage,
            timeout: options.timeout,
            ids: BurstIds::default(),
            addresses: Vec::new(),
            open: 0,
            by_peer: HashMap::default(),
            indexed: 0,
            round: 0,
            passed: 0,
            round_began_at: 0,
            round_ended_at: None,
            first_round_ended_at: 0,
            held: Vec::new(),
            repeatable: BTreeMap::new(),
            missed_first: 0,
        })
    }

    /// The packet that has this id, if the burst has sent it.
    pub(crate) fn find(&self, id: i64, now: u64) -> Option<BurstMatch> {
        let BurstPacket { address, round } = self.ids.decode(id)?;
        let sent = self.addresses.get(address as usize).filter(|sent| round <= sent.last_round)?;

        let elapsed = now.saturating_sub(sent.first_sent);
        let rtt = match round {
            0 => Some(elapsed),
            _ => (round == sent.last_round).then_some(now.saturating_sub(sent.last_sent)),
        };
        let method = self.methods[usize::from(round)];
        Some(BurstMatch { peer: sent.peer, address, is_open: sent.is_open, rtt, elapsed, round, method })
    }

    /// The index and state of an address, if it is open.
    pub(crate) fn find_open(&mut self, peer: SocketAddr) -> Option<(u32, BurstAddress)> {
        let new = self.addresses[self.indexed..].iter().map(|address| address.peer);
        self.by_peer.extend(new.zip(self.indexed as u32..));
        self.indexed = self.addresses.len();

        let index = *self.by_peer.get(&peer)?;
        Some((index, self.addresses[index as usize])).filter(|(_, address)| address.is_open)
    }

    /// Takes an open address out of the rounds.
    fn close(&mut self, index: u32) -> SocketAddr {
        let address = &mut self.addresses[index as usize];
        address.is_open = false;
        self.open -= 1;
        address.peer
    }

    /// The next open address of a round after the first. Each round begins elsewhere, so that a full queue does not drop the
    /// same addresses every time.
    fn next_open(&mut self) -> Option<usize> {
        let count = self.addresses.len();
        let start = count * usize::from(self.round) / self.methods.len();

        while self.passed < count {
            let index = (start + self.passed) % count;
            self.passed += 1;
            if self.addresses[index].is_open {
                return Some(index);
            }
        }
        None
    }

    fn is_last_round(&self) -> bool {
        usize::from(self.round) + 1 == self.methods.len()
    }

    /// The packets that are still to come, if the open addresses stay silent and lie in populated networks.
    pub(super) fn packets_left(&self) -> u64 {
        let later_rounds = self.methods.len() - usize::from(self.round) - 1;
        let in_this_round =
            if self.round == 0 { 0 } else { self.open.min(self.addresses.len() - self.passed) };
        (self.open * later_rounds + in_this_round) as u64
    }
}

impl ActiveSweep {
    /// The next packet of the burst, which counts as sent.
    pub(crate) fn next_burst_probe(&mut self, now: u64) -> Option<BurstProbe> {
        if self.burst_ready_at()? > now {
            return None;
        }

        let is_first_round = self.burst.as_ref()?.round == 0;
        let index = if is_first_round { self.add_to_burst(now) } else { self.next_in_burst_round() };
        let Some(index) = index else {
            self.end_burst_round(now);
            return None;
        };

        let burst = self.burst.as_mut()?;
        let round = burst.round;
        let address = &mut burst.addresses[index];
        address.last_sent = now;
        address.last_round = round;

        let probe = BurstProbe {
            peer: address.peer,
            address: index as u32,
            id: burst.ids.encode(BurstPacket { address: index as u32, round }),
            stage: burst.first_stage + u16::from(burst.methods[usize::from(round)]),
            is_retry: round >= FIRST_LATE_ROUND,
        };
        self.work.packets_begun += 1;
        self.report_progress_if_due(now);
        Some(probe)
    }

    /// When the burst may send its next packet; `None` between its rounds, and while too many events are undelivered.
    pub(crate) fn burst_ready_at(&self) -> Option<u64> {
        let is_sending = self.burst.as_ref()?.round_ended_at.is_none() && !self.pace.has_lost();
        (is_sending && self.has_room_for_events()).then(|| self.pace.ready_at())
    }

    /// Adds the sweep's next address. Those that do not fit get ordinary probes after the burst.
    fn add_to_burst(&mut self, now: u64) -> Option<usize> {
        let burst = self.burst.as_mut().filter(|burst| burst.addresses.len() < MAX_ADDRESSES)?;
        let peer = self.peers.next()?;
        if burst.addresses.is_empty() {
            burst.round_began_at = now;
        }

        burst.addresses.push(BurstAddress {
            peer,
            first_sent: now,
            last_sent: now,
            last_round: 0,
            is_open: true,
        });
        burst.open += 1;
        self.counts.addresses += 1;
        self.outstanding += 1;
        self.networks.begin(peer, false);
        Some(burst.addresses.len() - 1)
    }

    /// The next open address whose network gets this round.
    fn next_in_burst_round(&mut self) -> Option<usize> {
        loop {
            let burst = self.burst.as_mut()?;
            let index = burst.next_open()?;
            let is_for_all = burst.round < SILENT_NETWORK_ROUNDS;
            let network = *self.networks.containing(burst.addresses[index].peer)?;

            if self.is_populated(&network) || is_for_all && !self.is_unrouted(&network) {
                return Some(index);
            }
        }
    }

    fn end_burst_round(&mut self, now: u64) {
        let Some(burst) = &mut self.burst else { return };

        burst.round_ended_at = Some(now);
        if burst.round == 0 {
            burst.first_round_ended_at = now;
        }
        self.rounds.due.extend(burst.held.drain(..));
    }

    /// When [`Self::advance_burst`] has something to do; `None` if that depends on another event.
    pub(crate) fn burst_deadline(&self) -> Option<u64> {
        let burst = self.burst.as_ref()?;
        if self.pace.has_lost() {
            return Some(0);
        }

        let ended_at = burst.round_ended_at?;
        let has_follow_ups = self.outstanding > burst.open;
        let unless_follow_ups = |at: u64| (!has_follow_ups).then_some(at);

        if burst.open == 0 {
            return unless_follow_ups(0);
        }
        if burst.is_last_round() {
            return unless_follow_ups(
                ended_at + probe_timeout(self.rtt_timeout(), true, true, burst.timeout),
            );
        }
        if self.is_ending_early_rounds() {
            // The wait can be short, because a later answer still counts.
            let wait =
                self.rtt_timeout().map_or(FIRST_FAST_PROBE_TIMEOUT, |rtt| rtt.max(MIN_FAST_PROBE_TIMEOUT));
            return unless_follow_ups(ended_at + wait.min(burst.timeout.as_micros() as u64));
        }
        if burst.round + 1 == FIRST_LATE_ROUND {
            return Some(burst.first_round_ended_at + WAKE_DELAY.as_micros() as u64);
        }

        // Many follow-ups mean loss, or devices without the first method. They need an idle path to tell which.
        let suspects_loss = burst.missed_first >= MIN_SUSPECT_FOLLOW_UPS
            && burst.missed_first * SUSPECT_ONE_IN > self.counts.answered;
        let next_at = burst.round_began_at + ROUND_INTERVAL;
        if suspects_loss { unless_follow_ups(next_at) } else { Some(next_at) }
    }

    fn is_ending_early_rounds(&self) -> bool {
        !self.work.awaits_sleepers
            && self.burst.as_ref().is_some_and(|burst| burst.round + 1 == FIRST_LATE_ROUND)
    }

    /// Once the deadline has passed: reports the end of the early rounds, begins the next round, or ends the burst.
    pub(crate) fn advance_burst(&mut self, now: u64) {
        if self.burst_deadline().is_none_or(|deadline| deadline > now) {
            return;
        }
        if self.pace.has_lost() || self.burst.as_ref().is_some_and(|it| it.open == 0 || it.is_last_round()) {
            return self.end_burst(now);
        }
        if self.is_ending_early_rounds() {
            self.work.awaits_sleepers = true;
            self.work.packets_left = self.packets_left();
            return self.push_progress();
        }

        let Some(burst) = &mut self.burst else { return };
        burst.round += 1;
        burst.passed = 0;
        burst.round_began_at = now;
        burst.round_ended_at = None;
    }

    /// Finishes the silent addresses. After loss their silence proves nothing, so they get ordinary probes instead.
    fn end_burst(&mut self, now: u64) {
        let Some(burst) = self.burst.take() else { return };
        self.exhausted = false;
        self.rounds.due.extend(burst.held);

        for address in burst.addresses.iter().filter(|address| address.is_open) {
            match self.pace.has_lost() {
                true => self.rounds.due.push_back((address.peer, burst.first_stage)),
                false => self.finish_one(address.peer, now),
            }
        }
    }

    /// The credential of the answered packet, if it has the preferred method.
    pub(crate) fn preferred_credential(&self, answered: BurstMatch) -> Option<Arc<Credential>> {
        match self.stages.probe(self.burst.as_ref()?.first_stage, 0) {
            ProbeKind::Community { credential, .. } if answered.method == 0 => Some(credential.clone()),
            ProbeKind::Community { .. } | ProbeKind::Discover => None,
        }
    }

    /// Finishes an address whose answer has been reported.
    pub(crate) fn on_burst_result(&mut self, answered: BurstMatch, now: u64) {
        self.record_burst_answer(answered);
        // A device that answers only a late round may have slept, which says nothing about loss.
        if answered.round == 0 {
            self.pace.on_response(now, 0, true, now);
        }

        self.counts.answered += 1;
        self.finish_in_burst(answered.address, now);
    }

    /// Gives an address a follow-up, because its answer is no result.
    pub(crate) fn on_other_burst_answer(&mut self, answered: BurstMatch) {
        self.record_burst_answer(answered);
        let Some(burst) = &mut self.burst else { return };

        // In `after_first`, an answer to the preferred method counts the first probe as lost.
        let has_missed_first = (1..FIRST_LATE_ROUND).contains(&answered.round);
        let stage = self.stages.after_first.start.filter(|_| has_missed_first).unwrap_or(burst.first_stage);
        burst.missed_first += u64::from(has_missed_first);
        burst.repeatable.insert(answered.peer, stage);
        self.follow_up(answered.address, stage);
    }

    fn record_burst_answer(&mut self, answered: BurstMatch) {
        if let Some(network) = self.networks.containing(answered.peer) {
            network.has_life = true;
        }
        if let Some(rtt) = answered.rtt {
            self.record_rtt(rtt);
        }
    }

    /// Gives an open address a follow-up, because this machine has dropped its packet, or its answer names none.
    pub(crate) fn probe_outside_burst(&mut self, address: u32) {
        if let Some(stage) = self.stages.full.start {
            self.follow_up(address, stage);
        }
    }

    fn follow_up(&mut self, address: u32, stage: u16) {
        let Some(burst) = &mut self.burst else { return };

        let peer = burst.close(address);
        match burst.round_ended_at {
            None => burst.held.push((peer, stage)),
            Some(_) => self.rounds.due.push_back((peer, stage)),
        }
    }

    /// Repeats a silent follow-up once, so that a device that has answered is not lost again. True if it did.
    pub(super) fn repeat_follow_up(&mut self, peer: SocketAddr) -> bool {
        let stage = self.burst.as_mut().and_then(|burst| burst.repeatable.remove(&peer));
        self.rounds.due.extend(stage.map(|stage| (peer, stage)));
        stage.is_some()
    }

    /// Finishes an open address.
    pub(crate) fn finish_in_burst(&mut self, address: u32, now: u64) {
        if let Some(peer) = self.burst.as_mut().map(|burst| burst.close(address)) {
            self.finish_one(peer, now);
        }
    }
}

#[cfg(test)]
mod tests;
