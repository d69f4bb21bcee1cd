//! Search order for large IPv4 networks: likely addresses first, and in the end all of them.
//!
//! A *range* is a /24, and a *region* the /16 around it. A *step* probes the next hosts of one range, or gives it its
//! second pass. Steps are taken in the order of the printers that they are expected to find for each packet:
//!
//! 1. A range with a sign of life gets all its remaining first probes.
//! 2. The usual gateway addresses of all ranges are sampled. Ranges that resemble live ones get more samples.
//! 3. Live ranges get their second pass.
//! 4. The samples grow until every address has had its first probe.
//!
//! `network::search_progress` has the state that outlives an owner, and `likelihood` the weights.
//!
//! Invariant: evidence changes only the order. Each address is in exactly one finished first-pass step, and each range
//! in one second-pass step after those. A new owner repeats only the steps that its [`RegionProgress`] does not record.

mod likelihood;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::net::Ipv4Addr;

use ipnet::{IpNet, Ipv4Net};

use crate::network::search_progress::{self, LAST_LEVEL, RANGES, SAMPLE_LEVEL};
pub use crate::network::search_progress::{
    PINGED_HOSTS, RangeLife, RangeProgress, RangeSigns, RegionProgress,
};
use likelihood::{KnownNetworks, Likelihood, SECOND_PASS_SCORE};

/// Networks with more addresses than this, a /16, are searched in this order.
pub const MAX_UNORDERED_ADDRESSES: u64 = 1 << 16;

/// Whether a network is above a /16. With several communities, its silent ranges get only one secret in each search.
pub fn is_large_network(network: IpNet) -> bool {
    matches!(network, IpNet::V4(network) if 1 << (32 - network.prefix_len()) > MAX_UNORDERED_ADDRESSES)
}

/// The packets of a range's second pass with the default credentials and retries. It only sizes batches.
const SECOND_PASS_PACKETS: u32 = 5 * 256;

/// The first two octets of a region.
type RegionKey = [u8; 2];

/// What a step sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepAction {
    /// One probe to each of `hosts`, which are last octets. With `ping`, each may also be pinged.
    FirstPass { hosts: &'static [u8], ping: bool },
    /// The retries and other credentials, for the addresses that stayed silent.
    SecondPass,
}

/// Work on one range. It must be given back to [`SearchOrder::finish`] or [`SearchOrder::abandon`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OrderStep {
    /// The range's first address.
    pub range: Ipv4Addr,
    /// The range's progress when the step began.
    pub before: RangeProgress,
    /// The range is live, so the step covers all its remaining hosts.
    is_live: bool,
    /// The bits of its score, which order it among the steps of another search.
    pub(crate) score: u32,
}

impl OrderStep {
    /// All that is left of a range's current pass, outside any order.
    pub(crate) fn whole_pass(range: Ipv4Addr, before: RangeProgress) -> OrderStep {
        OrderStep { range, before, is_live: true, score: 0 }
    }

    /// Whether it finds more for each packet than the second pass of a live range.
    pub fn is_likely(&self) -> bool {
        f32::from_bits(self.score) > SECOND_PASS_SCORE
    }

    /// The range's progress after this step.
    pub(crate) fn after(&self, signs: RangeSigns) -> RangeProgress {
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

/// How far a search is. The totals of several regions add up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OrderTotals {
    /// Ranges that have had no probe.
    pub unsampled_ranges: u32,
    /// Ranges with a sign of life in which every address has had its first probe.
    pub searched_live_ranges: u32,
    /// Addresses that have not had their first probe.
    pub unprobed_addresses: u64,
    /// Ranges whose second pass has not ended.
    pub unfinished_ranges: u32,
}

/// A region that is searched here.
#[derive(Clone, Debug)]
struct OwnedRegion {
    progress: RegionProgress,
    /// The ranges with a step under way.
    is_busy: [bool; RANGES],
    /// By range: the chance that a step finds what another node's does not. Empty if no other node searches the region.
    repeats: Vec<Option<f32>>,
}

impl OwnedRegion {
    fn new(progress: RegionProgress) -> OwnedRegion {
        OwnedRegion { progress, is_busy: [false; RANGES], repeats: Vec::new() }
    }

    fn awaits_second_pass(&self, octet: u8) -> bool {
        let progress = self.progress.get(octet);
        progress.is_probed() && !progress.is_finished && !self.is_busy[usize::from(octet)]
    }
}

/// The search of one node, or of `quire discover`, over its regions.
#[derive(Clone, Debug, Default)]
pub struct SearchOrder {
    regions: BTreeMap<RegionKey, OwnedRegion>,
    known: KnownNetworks,
}

impl SearchOrder {
    /// Starts or resumes the search of the /16 that contains `region`. Steps from an earlier search of it must be
    /// dropped.
    pub fn add_region(&mut self, region: Ipv4Addr, progress: RegionProgress) {
        self.regions.insert(split(region).0, OwnedRegion::new(progress));
    }

    /// Starts, resumes or ends the search of one range. The result of a step under way there is then ignored.
    pub fn set_range(&mut self, range: Ipv4Addr, progress: RangeProgress) {
        let (key, octet) = split(range);
        let region = self.regions.entry(key).or_insert_with(|| {
            let mut progress = RegionProgress::default();
            (0..=u8::MAX).for_each(|octet| progress.skip(octet));
            OwnedRegion::new(progress)
        });

        *region.progress.get_mut(octet) = progress;
        region.is_busy[usize::from(octet)] = false;
    }

    /// Says what this node's steps in a range are worth, up to 1, if another node may make them too. `None` if none does.
    pub(crate) fn set_repeat(&mut self, range: Ipv4Addr, weight: Option<f32>) {
        let (key, octet) = split(range);
        if let Some(region) = self.regions.get_mut(&key) {
            region.repeats.resize(RANGES, None);
            region.repeats[usize::from(octet)] = weight;
        }
    }

    /// The finished steps of a range. One that is not searched here counts as finished.
    pub fn range(&self, range: Ipv4Addr) -> RangeProgress {
        let (key, octet) = split(range);
        self.regions.get(&key).map_or(RangeProgress::FINISHED, |region| region.progress.get(octet))
    }

    /// Records that a range has answered by ICMP, to another node or in an earlier sweep.
    pub fn add_icmp_evidence(&mut self, range: Ipv4Addr) {
        self.known.add_icmp(range);
    }

    /// Records that an address or network is in use, in any region. The ranges of a /22 or less count as live. A
    /// larger network up to a /16 makes its region likelier. Anything else is ignored.
    pub fn add_evidence(&mut self, network: IpNet) {
        if let IpNet::V4(network) = network {
            self.known.add(network);
        }
    }

    /// Begins the most promising steps, best first, until they add up to `packets`. It reads every range, so ask for
    /// about a second's packets at a time. Empty if only steps under way and [`Self::last_steps`] are left.
    pub fn next_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        self.steps_above(|_| 0.0, 0.0, packets)
    }

    /// Like [`Self::next_steps`], but only those that come before the second passes of live ranges.
    pub fn likely_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        self.steps_above(|_| 0.0, SECOND_PASS_SCORE, packets)
    }

    /// Like [`Self::next_steps`], but only the gateways, and the ranges that are live or very likely.
    pub(crate) fn survey_steps(&mut self, only_likely: bool, packets: u32) -> Vec<OrderStep> {
        let min_value = if only_likely { SECOND_PASS_SCORE } else { 0.0 };
        self.steps_above(likelihood::min_survey_score, min_value, packets)
    }

    /// A step's own score must exceed `min_score`. What is left of it if the step is a repeat must exceed `min_value`.
    fn steps_above(
        &mut self,
        min_score: impl Fn(RangeProgress) -> f32,
        min_value: f32,
        packets: u32,
    ) -> Vec<OrderStep> {
        let regions = self.regions.iter().map(|(key, region)| (*key, &region.progress));
        let likelihood = Likelihood::new(&self.known, regions);

        // The heap's top is the worst step kept. No step has fewer than two packets.
        let max_steps = packets.div_ceil(2) as usize;
        let mut best = BinaryHeap::new();
        for (key, region) in &self.regions {
            let rating = likelihood.of_region(*key);
            for octet in (0..=u8::MAX).filter(|octet| !region.is_busy[usize::from(*octet)]) {
                let progress = region.progress.get(octet);
                let Some(score) = rating.score(octet, progress).filter(|score| *score > min_score(progress))
                else {
                    continue;
                };

                let repeat = region.repeats.get(usize::from(octet)).copied().flatten();
                let score =
                    repeat.map_or(score, |weight| likelihood::score_of_repeat(score, progress, weight));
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

    /// Begins the second passes that [`Self::next_steps`] leaves out, those of silent ranges, until they add up to
    /// `packets`. Call it only when that returns nothing.
    pub fn last_steps(&mut self, packets: u32) -> Vec<OrderStep> {
        let waiting = self.regions.iter().flat_map(|(key, region)| {
            (0..=u8::MAX)
                .filter(|octet| region.awaits_second_pass(*octet))
                .map(|octet| (*key, octet, false, 0))
        });

        let chosen: Vec<_> = waiting.take(packets.div_ceil(SECOND_PASS_PACKETS) as usize).collect();
        self.begin_steps(chosen.into_iter(), packets)
    }

    /// Like [`Self::last_steps`], for one range of `prefix`, which is a /16 or longer.
    pub(crate) fn last_step_in(&mut self, prefix: Ipv4Net) -> Option<OrderStep> {
        let (key, first) = split(prefix.network());
        let region = self.regions.get(&key)?;
        let octet = (first..=split(prefix.broadcast()).1).find(|octet| region.awaits_second_pass(*octet))?;
        self.begin_steps([(key, octet, false, 0)].into_iter(), 1).pop()
    }

    /// Whether a step is under way in `prefix`, which is a /16 or longer.
    pub(crate) fn is_busy_in(&self, prefix: Ipv4Net) -> bool {
        let (key, first) = split(prefix.network());
        let octets = usize::from(first)..=usize::from(split(prefix.broadcast()).1);
        self.regions.get(&key).is_some_and(|region| region.is_busy[octets].contains(&true))
    }

    /// Begins a step in each range, given with whether it is live and its score, until the steps add up to `packets`.
    fn begin_steps(
        &mut self,
        ranges: impl Iterator<Item = (RegionKey, u8, bool, u32)>,
        mut packets: u32,
    ) -> Vec<OrderStep> {
        let mut steps = Vec::new();
        for (key, octet, is_live, score) in ranges {
            let Some(region) = self.regions.get_mut(&key).filter(|_| packets > 0) else { break };
            region.is_busy[usize::from(octet)] = true;

            let range = Ipv4Addr::new(key[0], key[1], octet, 0);
            let step = OrderStep { range, before: region.progress.get(octet), is_live, score };
            packets = packets.saturating_sub(step.packets());
            steps.push(step);
        }
        steps
    }

    /// Records that a step was carried out, and what answered.
    pub fn finish(&mut self, step: &OrderStep, signs: RangeSigns) {
        if let Some(progress) = self.end_step(step) {
            *progress = step.after(signs);
        }
    }

    /// Gives back a step that was not carried out in full. It will be handed out again.
    pub fn abandon(&mut self, step: &OrderStep) {
        self.end_step(step);
    }

    /// Frees a step's range and returns its progress; `None` if the step is not under way.
    fn end_step(&mut self, step: &OrderStep) -> Option<&mut RangeProgress> {
        let (key, octet) = split(step.range);
        let region = self.regions.get_mut(&key)?;
        let progress = region.progress.get_mut(octet);

        let is_under_way =
            *progress == step.before && std::mem::take(&mut region.is_busy[usize::from(octet)]);
        is_under_way.then_some(progress)
    }

    pub fn totals(&self) -> OrderTotals {
        OrderTotals::of(self.regions.values().map(|region| &region.progress))
    }
}

impl OrderTotals {
    /// The totals of any regions, such as those of all nodes.
    pub fn of<'a>(regions: impl IntoIterator<Item = &'a RegionProgress>) -> OrderTotals {
        let mut totals = OrderTotals::default();
        for range in regions.into_iter().flat_map(RegionProgress::ranges) {
            totals.unsampled_ranges += u32::from(range.level == 0);
            totals.searched_live_ranges += u32::from(range.is_probed() && range.life.is_live());
            totals.unprobed_addresses += range.unprobed_hosts().len() as u64;
            totals.unfinished_ranges += u32::from(!range.is_finished);
        }
        totals
    }
}

/// An address's region and third octet.
fn split(address: Ipv4Addr) -> (RegionKey, u8) {
    let [first, second, third, _] = address.octets();
    ([first, second], third)
}

#[cfg(test)]
mod tests;
