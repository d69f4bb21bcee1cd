//! Search order for large IPv4 networks: likely addresses first, and in the end all of them.
//!
//! A *block* is a /16, and a *subnet* one of its /24s. A *step* probes the next hosts of one subnet, or gives it its
//! second pass. Steps are taken in the order of the printers that they are expected to find for each packet:
//!
//! 1. A subnet with a sign of life gets all its remaining first probes.
//! 2. The usual gateway addresses of all subnets are sampled. Subnets that resemble live ones get more samples.
//! 3. Live subnets get their second pass.
//! 4. The samples grow until every address has had its first probe.
//!
//! `network::search_progress` has the state that outlives an owner, and `likelihood` the weights.
//!
//! Invariant: evidence changes only the order. Each address is in exactly one finished first-pass step, and each subnet
//! in one second-pass step after those. A new owner repeats only the steps that its [`BlockProgress`] does not record.

mod likelihood;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use crate::network::search_progress::{self, LAST_LEVEL, SAMPLE_LEVEL, SUBNETS};
pub use crate::network::search_progress::{
    BlockProgress, PINGED_HOSTS, SubnetLife, SubnetProgress, SubnetSigns,
};
use likelihood::{KnownNetworks, Likelihood, SECOND_PASS_SCORE};

/// Networks with more addresses than this, a /16, are searched in this order.
pub const MAX_UNORDERED_ADDRESSES: u64 = 1 << 16;

/// The packets of a subnet's second pass with the default credentials and retries. It only sizes batches.
const SECOND_PASS_PACKETS: u32 = 5 * 256;

/// The first two octets of a block.
type BlockKey = [u8; 2];

/// What a step sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// One probe to each of `hosts`, which are last octets. With `ping`, each may also be pinged.
    FirstPass { hosts: &'static [u8], ping: bool },
    /// The retries and other credentials, for the addresses that stayed silent.
    SecondPass,
}

/// Work on one subnet. It must be given back to [`SearchOrder::finish`] or [`SearchOrder::abandon`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderStep {
    /// The subnet's first address.
    pub subnet: Ipv4Addr,
    /// The subnet's progress when the step began.
    pub before: SubnetProgress,
    /// The subnet is live, so the step covers all its remaining hosts.
    is_live: bool,
    /// The bits of its score, which order it among the steps of another search.
    pub(crate) score: u32,
}

impl OrderStep {
    /// All that is left of a subnet's current pass, outside any order.
    pub(crate) fn whole_pass(subnet: Ipv4Addr, before: SubnetProgress) -> OrderStep {
        OrderStep { subnet, before, is_live: true, score: 0 }
    }

    /// Whether it finds more for each packet than the second pass of a live subnet.
    pub fn is_likely(&self) -> bool {
        f32::from_bits(self.score) > SECOND_PASS_SCORE
    }

    /// How much less it finds than the steps beside live subnets, as in `HealthReport::rate_discount`.
    pub(crate) fn discount(&self) -> u32 {
        likelihood::discount_of(f32::from_bits(self.score))
    }

    /// The subnet's progress after this step.
    pub(crate) fn after(&self, signs: SubnetSigns) -> SubnetProgress {
        let mut progress = self.before;
        match self.action() {
            StepAction::FirstPass { .. } => progress.level = self.next_level(),
            StepAction::SecondPass => progress.is_finished = true,
        }
        progress.record(signs);
        progress
    }

    pub fn action(&self) -> StepAction {
        if self.before.is_probed() {
            return StepAction::SecondPass;
        }

        let hosts = search_progress::hosts_between(self.before.level, self.next_level());
        StepAction::FirstPass { hosts, ping: self.next_level() <= SAMPLE_LEVEL }
    }

    fn next_level(&self) -> u8 {
        if self.is_live { LAST_LEVEL } else { self.before.level + 1 }
    }

    pub(crate) fn packets(&self) -> u32 {
        match self.action() {
            StepAction::FirstPass { hosts, ping } => hosts.len() as u32 * (1 + u32::from(ping)),
            StepAction::SecondPass => SECOND_PASS_PACKETS,
        }
    }
}

/// How far a search is. The totals of several blocks add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrderTotals {
    /// Subnets that have had no probe.
    pub unsampled_subnets: u32,
    /// Subnets with a sign of life in which every address has had its first probe.
    pub searched_live_subnets: u32,
    /// Addresses that have not had their first probe.
    pub unprobed_addresses: u64,
    /// Subnets whose second pass has not ended.
    pub unfinished_subnets: u32,
}

/// What a subnet's steps are worth, if another node makes the same ones.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct RepeatValue {
    /// The chance that they find what the other node does not, up to 1.
    pub(crate) weight: f32,
    /// The subnet has been silent for the other node, so a sign of life in it is news.
    pub(crate) was_silent: bool,
}

/// A block that is searched here.
#[derive(Clone, Debug)]
struct OwnedBlock {
    progress: BlockProgress,
    /// The subnets with a step under way.
    is_busy: [bool; SUBNETS],
    /// By subnet. Empty if no other node searches the block.
    repeats: Vec<Option<RepeatValue>>,
}

impl OwnedBlock {
    fn new(progress: BlockProgress) -> OwnedBlock {
        OwnedBlock { progress, is_busy: [false; SUBNETS], repeats: Vec::new() }
    }

    fn awaits_second_pass(&self, octet: u8) -> bool {
        let progress = self.progress.get(octet);
        progress.is_probed() && !progress.is_finished && !self.is_busy[usize::from(octet)]
    }
}

/// The search of one node, or of `quire discover`, over its blocks.
#[derive(Clone, Debug, Default)]
pub struct SearchOrder {
    blocks: BTreeMap<BlockKey, OwnedBlock>,
    known: KnownNetworks,
}

impl SearchOrder {
    /// Starts or resumes the search of the /16 that contains `block`. Steps from an earlier search of it must be
    /// dropped.
    pub fn add_block(&mut self, block: Ipv4Addr, progress: BlockProgress) {
        self.blocks.insert(split(block).0, OwnedBlock::new(progress));
    }

    /// Starts, resumes or ends the search of one subnet. The result of a step under way there is then ignored.
    pub fn set_subnet(&mut self, subnet: Ipv4Addr, progress: SubnetProgress) {
        let (key, octet) = split(subnet);
        let block = self.blocks.entry(key).or_insert_with(|| {
            let mut progress = BlockProgress::default();
            (0..=u8::MAX).for_each(|octet| progress.skip(octet));
            OwnedBlock::new(progress)
        });

        *block.progress.get_mut(octet) = progress;
        block.is_busy[usize::from(octet)] = false;
    }

    /// Says that another node searches a subnet of this search too, or with `None` that none does.
    pub(crate) fn set_repeat(&mut self, subnet: Ipv4Addr, value: Option<RepeatValue>) {
        let (key, octet) = split(subnet);
        if let Some(block) = self.blocks.get_mut(&key) {
            block.repeats.resize(SUBNETS, None);
            block.repeats[usize::from(octet)] = value;
        }
    }

    /// The finished steps of a subnet. One that is not searched here counts as finished.
    pub fn subnet(&self, subnet: Ipv4Addr) -> SubnetProgress {
        let (key, octet) = split(subnet);
        self.blocks.get(&key).map_or(SubnetProgress::FINISHED, |block| block.progress.get(octet))
    }

    /// Records that a subnet has answered by ICMP, to another node or in an earlier sweep.
    pub fn add_icmp_evidence(&mut self, subnet: Ipv4Addr) {
        self.known.add_icmp(subnet);
    }

    /// Records that an address or network is in use, in any block. The subnets of a /22 or less count as live. A
    /// larger network up to a /16 makes its block likelier. Anything else is ignored.
    pub fn add_evidence(&mut self, network: IpNet) {
        if let IpNet::V4(network) = network {
            self.known.add(network);
        }
    }

    /// Begins the most promising steps, best first, until they add up to `packets`. It reads every subnet, so ask for
    /// about a second's packets at a time. Empty if only steps under way and [`Self::last_steps`] are left.
    pub fn next_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        self.steps_above(|_| 0.0, 0.0, packets)
    }

    /// Like [`Self::next_steps`], but only those that come before the second passes of live subnets.
    pub fn likely_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        self.steps_above(|_| 0.0, SECOND_PASS_SCORE, packets)
    }

    /// Like [`Self::next_steps`], but only the gateways, and the subnets that are live or very likely.
    pub(crate) fn survey_steps(&mut self, only_likely: bool, packets: u32) -> Vec<OrderStep> {
        let min_value = if only_likely { SECOND_PASS_SCORE } else { 0.0 };
        self.steps_above(likelihood::min_survey_score, min_value, packets)
    }

    /// A step's own score must exceed `min_score`. What is left of it if the step is a repeat must exceed `min_value`.
    fn steps_above(
        &mut self,
        min_score: impl Fn(SubnetProgress) -> f32,
        min_value: f32,
        packets: u32,
    ) -> Vec<OrderStep> {
        let blocks = self.blocks.iter().map(|(key, block)| (*key, &block.progress));
        let likelihood = Likelihood::new(&self.known, blocks);

        // The heap's top is the worst step kept. No step has fewer than two packets.
        let max_steps = packets.div_ceil(2) as usize;
        let mut best = BinaryHeap::new();
        for (key, block) in &self.blocks {
            let rating = likelihood.of_block(*key);
            for octet in (0..=u8::MAX).filter(|octet| !block.is_busy[usize::from(*octet)]) {
                let progress = block.progress.get(octet);
                let Some(score) = rating.score(octet, progress).filter(|score| *score > min_score(progress))
                else {
                    continue;
                };

                let repeat = block.repeats.get(usize::from(octet)).copied().flatten();
                let score = repeat.map_or(score, |repeat| likelihood::score_of_repeat(score, repeat));
                if score <= min_value {
                    continue;
                }

                // Positive floats have the order of their bits.
                let candidate = (Reverse(score.to_bits()), *key, octet, rating.is_live(octet));
                if best.len() < max_steps {
                    best.push(candidate);
                } else if let Some(mut worst) = best.peek_mut()
                    && candidate < *worst
                {
                    *worst = candidate;
                }
            }
        }

        let sorted = best.into_sorted_vec().into_iter();
        self.begin_steps(sorted.map(|(score, key, octet, is_live)| (key, octet, is_live, score.0)), packets)
    }

    /// Begins the second passes that [`Self::next_steps`] leaves out, those of silent subnets, until they add up to
    /// `packets`. Call it only when that returns nothing.
    pub fn last_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        let waiting = self.blocks.iter().flat_map(|(key, block)| {
            (0..=u8::MAX)
                .filter(|octet| block.awaits_second_pass(*octet))
                .map(|octet| (*key, octet, false, 0))
        });

        let chosen: Vec<_> = waiting.take(packets.div_ceil(SECOND_PASS_PACKETS) as usize).collect();
        self.begin_steps(chosen.into_iter(), packets)
    }

    /// Like [`Self::last_steps`], for one subnet of `prefix`, which is a /16 or longer.
    pub(crate) fn last_step_in(&mut self, prefix: Ipv4Net) -> Option<OrderStep> {
        let (key, first) = split(prefix.network());
        let block = self.blocks.get(&key)?;
        let octet = (first..=split(prefix.broadcast()).1).find(|octet| block.awaits_second_pass(*octet))?;
        self.begin_steps([(key, octet, false, 0)].into_iter(), 1).pop()
    }

    /// Whether a step is under way in `prefix`, which is a /16 or longer.
    pub(crate) fn is_busy_in(&self, prefix: Ipv4Net) -> bool {
        let (key, first) = split(prefix.network());
        let octets = usize::from(first)..=usize::from(split(prefix.broadcast()).1);
        self.blocks.get(&key).is_some_and(|block| block.is_busy[octets].contains(&true))
    }

    /// Begins a step in each subnet, given with whether it is live and its score, until the steps add up to `packets`.
    fn begin_steps(
        &mut self,
        subnets: impl Iterator<Item = (BlockKey, u8, bool, u32)>,
        mut packets: u32,
    ) -> Vec<OrderStep> {
        let mut steps = Vec::new();
        for (key, octet, is_live, score) in subnets {
            let Some(block) = self.blocks.get_mut(&key).filter(|_| packets > 0) else { break };
            block.is_busy[usize::from(octet)] = true;

            let subnet = Ipv4Addr::new(key[0], key[1], octet, 0);
            let step = OrderStep { subnet, before: block.progress.get(octet), is_live, score };
            packets = packets.saturating_sub(step.packets());
            steps.push(step);
        }
        steps
    }

    /// Records that a step was carried out, and what answered.
    pub fn finish(&mut self, step: &OrderStep, signs: SubnetSigns) {
        if let Some(progress) = self.end_step(step) {
            *progress = step.after(signs);
        }
    }

    /// Gives back a step that was not carried out in full. It will be handed out again.
    pub fn abandon(&mut self, step: &OrderStep) {
        self.end_step(step);
    }

    /// Frees a step's subnet and returns its progress; `None` if the step is not under way.
    fn end_step(&mut self, step: &OrderStep) -> Option<&mut SubnetProgress> {
        let (key, octet) = split(step.subnet);
        let block = self.blocks.get_mut(&key)?;
        let progress = block.progress.get_mut(octet);

        let is_under_way = *progress == step.before && std::mem::take(&mut block.is_busy[usize::from(octet)]);
        is_under_way.then_some(progress)
    }

    pub fn totals(&self) -> OrderTotals {
        OrderTotals::of(self.blocks.values().map(|block| &block.progress))
    }
}

impl OrderTotals {
    /// The totals of any blocks, such as those of all nodes.
    pub fn of<'a>(blocks: impl IntoIterator<Item = &'a BlockProgress>) -> OrderTotals {
        let mut totals = OrderTotals::default();
        for subnet in blocks.into_iter().flat_map(BlockProgress::subnets) {
            totals.unsampled_subnets += u32::from(subnet.level == 0);
            totals.searched_live_subnets += u32::from(subnet.is_probed() && subnet.life.is_live());
            totals.unprobed_addresses += subnet.unprobed_hosts().len() as u64;
            totals.unfinished_subnets += u32::from(!subnet.is_finished);
        }
        totals
    }
}

/// An address's block and third octet.
fn split(address: Ipv4Addr) -> (BlockKey, u8) {
    let [first, second, third, _] = address.octets();
    ([first, second], third)
}

#[cfg(test)]
mod tests;
