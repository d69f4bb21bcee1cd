//! Blocks: the units into which an IPv4 network above a /16 is cut, so that its empty ranges need no row.
//!
//! A block has up to 256 ranges, each a /24. Its row says which of them are searched, and how far the sweep is in each.
//! A range with something in it has a row of its own, which takes precedence. The block *stands for* the others.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use ipnet::{IpNet, Ipv4Net};
use quire_proto::store::{self, SweepResult, UnitRow};

use super::V4_UNIT_PREFIX_LEN;
use super::search_progress::RangeProgress;

/// The prefix length of the largest block. A network with a shorter prefix is cut into blocks.
pub const MIN_BLOCK_PREFIX_LEN: u8 = 16;

/// The addresses of a range.
const RANGE_ADDRESSES: u32 = 256;

/// The prefix length of a network's blocks, or `None` if it is cut into ranges. There are at least 256 blocks, so that
/// the nodes share it as evenly as a /16.
pub fn block_length(network: IpNet) -> Option<u8> {
    let is_large = network.addr().is_ipv4() && network.prefix_len() < MIN_BLOCK_PREFIX_LEN;
    is_large.then(|| MIN_BLOCK_PREFIX_LEN.max(network.prefix_len() + 8))
}

/// The /24 that contains an address.
pub fn range_around(ip: Ipv4Addr) -> Ipv4Net {
    Ipv4Net::new_assert(ip, V4_UNIT_PREFIX_LEN).trunc()
}

/// The prefix, if it is a whole range that a block could stand for.
pub fn as_range(prefix: IpNet) -> Option<Ipv4Net> {
    match prefix {
        IpNet::V4(range) if range.prefix_len() == V4_UNIT_PREFIX_LEN => Some(range),
        IpNet::V4(_) | IpNet::V6(_) => None,
    }
}

/// Whether a unit with this prefix is a block.
pub fn is_block(prefix: IpNet) -> bool {
    prefix.addr().is_ipv4() && prefix.prefix_len() < V4_UNIT_PREFIX_LEN
}

/// The number of address ranges that a row stands for, as users count them.
pub fn range_count(row: &UnitRow) -> u64 {
    row.block.as_ref().map_or(1, |block| {
        OctetSet::decode(&block.ranges).without(OctetSet::decode(&block.with_row)).len().into()
    })
}

/// A set of octets: the ranges of one /16 by their third, or the hosts of one range by their last.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OctetSet([u8; 32]);

impl OctetSet {
    pub fn decode(bits: &[u8]) -> OctetSet {
        OctetSet(bits.try_into().unwrap_or_default())
    }

    pub fn encode(self) -> Bytes {
        Bytes::copy_from_slice(&self.0)
    }

    pub fn contains(self, octet: u8) -> bool {
        self.0[usize::from(octet / 8)] >> (octet % 8) & 1 == 1
    }

    pub fn insert(&mut self, octet: u8) {
        self.0[usize::from(octet / 8)] |= 1 << (octet % 8);
    }

    pub fn remove(&mut self, octet: u8) {
        self.0[usize::from(octet / 8)] &= !(1 << (octet % 8));
    }

    /// Adds every range that has an address of `prefix`, which is a /16 or longer.
    pub fn insert_touched(&mut self, prefix: Ipv4Net) {
        (prefix.network().octets()[2]..=prefix.broadcast().octets()[2]).for_each(|octet| self.insert(octet));
    }

    #[must_use]
    pub fn without(self, other: OctetSet) -> OctetSet {
        OctetSet(std::array::from_fn(|at| self.0[at] & !other.0[at]))
    }

    #[must_use]
    pub fn union(self, other: OctetSet) -> OctetSet {
        OctetSet(std::array::from_fn(|at| self.0[at] | other.0[at]))
    }

    pub fn len(self) -> u32 {
        self.0.iter().map(|byte| byte.count_ones()).sum()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    pub fn iter(self) -> impl Iterator<Item = u8> {
        (0..=u8::MAX).filter(move |octet| self.contains(*octet))
    }
}

impl FromIterator<u8> for OctetSet {
    fn from_iter<I: IntoIterator<Item = u8>>(octets: I) -> OctetSet {
        let mut set = OctetSet::default();
        octets.into_iter().for_each(|octet| set.insert(octet));
        set
    }
}

/// A range's number in its /16.
pub fn octet_of(range: Ipv4Net) -> u8 {
    range.network().octets()[2]
}

/// The range with this number in the /16 of `block`.
pub fn range_in(block: Ipv4Net, octet: u8) -> Ipv4Net {
    let [first, second, ..] = block.network().octets();
    range_around(Ipv4Addr::new(first, second, octet, 0))
}

/// The first time after `after_ms` at which the paced search is due in a range. Its place in the period is its number with the
/// bits reversed. That spreads any network evenly, puts consecutive ranges far apart, and does not depend on the blocks.
pub(crate) fn next_slot_ms(range: Ipv4Net, period_ms: u64, after_ms: u64) -> u64 {
    let fraction = (range.network().to_bits() >> 8).reverse_bits();
    let offset_ms = ((u128::from(fraction) * u128::from(period_ms)) >> 32) as u64;

    let slot = after_ms - after_ms % period_ms + offset_ms;
    if slot > after_ms { slot } else { slot + period_ms }
}

/// A range's state in its block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RangeState {
    /// How far the block's latest sweep is.
    pub search: RangeProgress,
    /// The range showed a sign of life in the sweep before.
    pub was_live: bool,
    /// Some sweep has finished the range.
    pub has_result: bool,
    /// A sweep that named the range has finished it since the block's began, so it has had all communities.
    pub was_named: bool,
}

impl RangeState {
    /// Takes reported progress if it is further, so reports may come in any order.
    #[must_use]
    pub fn advanced_to(self, search: RangeProgress) -> RangeState {
        if !search.is_ahead_of(self.search) {
            return self;
        }
        RangeState { search, has_result: self.has_result || search.is_finished, ..self }
    }

    /// The state in which a sweep of the range begins.
    #[must_use]
    pub fn restarted(self) -> RangeState {
        RangeState { search: RangeProgress::default(), was_live: self.is_live(), was_named: false, ..self }
    }

    /// Whether the latest sweep that got this far found a sign of life.
    pub fn is_live(self) -> bool {
        self.search.life.is_live() || (self.was_live && !self.search.is_finished)
    }

    fn encode(self) -> u32 {
        u32::from(self.search.encode())
            | u32::from(self.was_live) << 8
            | u32::from(self.has_result) << 9
            | u32::from(self.was_named) << 10
    }

    fn decode(bits: u32) -> RangeState {
        RangeState {
            search: RangeProgress::decode(bits.to_le_bytes()[0]),
            was_live: bits >> 8 & 1 == 1,
            has_result: bits >> 9 & 1 == 1,
            was_named: bits >> 10 & 1 == 1,
        }
    }
}

/// The states of a /16's ranges, by third octet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RangeStates(Box<[RangeState; 256]>);

impl Default for RangeStates {
    fn default() -> Self {
        RangeStates(Box::new([RangeState::default(); 256]))
    }
}

impl RangeStates {
    /// Reads pairs of a number of consecutive ranges, and their state.
    pub fn decode(runs: &[u32]) -> RangeStates {
        let mut states = RangeStates::default();
        let expanded = runs
            .as_chunks()
            .0
            .iter()
            .flat_map(|&[count, bits]| std::iter::repeat_n(RangeState::decode(bits), count as usize));
        states.0.iter_mut().zip(expanded).for_each(|(state, decoded)| *state = decoded);
        states
    }

    pub fn encode(&self) -> Vec<u32> {
        self.0.chunk_by(|one, next| one == next).flat_map(|run| [run.len() as u32, run[0].encode()]).collect()
    }

    pub fn get(&self, octet: u8) -> RangeState {
        self.0[usize::from(octet)]
    }

    pub fn set(&mut self, octet: u8, state: RangeState) {
        self.0[usize::from(octet)] = state;
    }

    /// Adds the progress of a report.
    pub fn merge(&mut self, other: &RangeStates) {
        self.0.iter_mut().zip(other.0.iter()).for_each(|(own, other)| *own = own.advanced_to(other.search));
    }

    /// Begins the next sweep.
    pub fn restart(&mut self) {
        for state in self.0.iter_mut() {
            *state = state.restarted();
        }
    }
}

/// The ranges of a block's row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Block {
    pub prefix: Ipv4Net,
    /// The network that the block was cut from.
    pub segment: Ipv4Net,
    /// The whole ranges that are searched as part of the block.
    pub ranges: OctetSet,
    /// Those of `ranges` that have a row.
    pub with_row: OctetSet,
    pub states: RangeStates,
    /// The packets that a silent address gets in a sweep.
    pub packets_per_address: u32,
    /// The expected duration of one range's sweep, at the owner's share of the packet rate.
    pub range_work_ms: u32,
}

impl Block {
    /// `None` if the row is not a block's.
    pub fn of(row: &UnitRow) -> Option<Block> {
        let stored = row.block.as_ref()?;
        Some(Block {
            prefix: row.prefix.parse().ok()?,
            segment: row.segment.parse().ok()?,
            ranges: OctetSet::decode(&stored.ranges),
            with_row: OctetSet::decode(&stored.with_row),
            states: RangeStates::decode(&stored.states),
            packets_per_address: stored.packets_per_address,
            range_work_ms: stored.range_work_ms,
        })
    }

    /// The ranges that the block stands for.
    pub fn rowless(&self) -> OctetSet {
        self.ranges.without(self.with_row)
    }

    pub fn stands_for(&self, range: Ipv4Net) -> bool {
        self.prefix.contains(&range) && self.rowless().contains(octet_of(range))
    }

    pub fn range(&self, octet: u8) -> Ipv4Net {
        range_in(self.prefix, octet)
    }

    /// A range's first host, and the number of its hosts. Only the network's first and last address are none.
    pub fn hosts(&self, octet: u8) -> (IpAddr, u32) {
        let range = self.range(octet);
        let skipped_first = u32::from(range.network() == self.segment.network());
        let skipped_last = u32::from(range.broadcast() == self.segment.broadcast());

        let first = Ipv4Addr::from_bits(range.network().to_bits() + skipped_first);
        (first.into(), RANGE_ADDRESSES - skipped_first - skipped_last)
    }

    /// A range's finished addresses, for a progress bar. An open one counts by the share of its probes that were sent.
    pub fn done(&self, octet: u8) -> u32 {
        let search = self.states.get(octet).search;
        let (_, hosts) = self.hosts(octet);
        let probed = hosts.min(search.probed_hosts().len() as u32);
        if search.is_finished { hosts } else { probed / self.packets_per_address.max(2) }
    }

    /// Writes the block into its row, and derives the sweep's totals from the ranges that it stands for.
    pub fn write_to(&self, row: &mut UnitRow) {
        let rowless = self.rowless();
        let all = |holds: fn(RangeState) -> bool| rowless.iter().all(|octet| holds(self.states.get(octet)));

        if let Some(sweep) = &mut row.sweep {
            sweep.total = rowless.iter().map(|octet| self.hosts(octet).1).sum();
            sweep.done = rowless.iter().map(|octet| self.done(octet)).sum();
            sweep.finished = all(|state| state.search.is_finished);

            let passes = sweep.passes.get_or_insert_default();
            passes.first_done = all(|state| state.search.is_probed());
            passes.work_ms = self.range_work_ms.saturating_mul(rowless.len());
        }

        // The addresses of the result follow from the states: all are silent.
        row.last_sweep = all(|state| state.has_result).then(SweepResult::default);
        row.block = Some(store::Block {
            ranges: self.ranges.encode(),
            with_row: self.with_row.encode(),
            states: self.states.encode(),
            packets_per_address: self.packets_per_address,
            range_work_ms: self.range_work_ms,
        });
    }
}

/// A block's row without the ranges inside `hide`. `None` for another row, or if it has no such range.
pub fn without_hidden(row: &UnitRow, hide: &[IpNet]) -> Option<UnitRow> {
    let mut block = Block::of(row).filter(|_| !hide.is_empty())?;
    let shown = block.ranges;
    for hidden in hide {
        if let IpNet::V4(hidden) = *hidden
            && block.prefix.contains(&hidden)
            && hidden.prefix_len() <= V4_UNIT_PREFIX_LEN
        {
            let mut inside = OctetSet::default();
            inside.insert_touched(hidden);
            block.ranges = block.ranges.without(inside);
        }
    }

    (block.ranges != shown).then(|| {
        let mut row = row.clone();
        block.write_to(&mut row);
        row
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_ipv4_networks_above_a_slash_16_get_blocks_and_at_least_256() {
        let lengths = ["10.0.0.0/7", "10.0.0.0/8", "172.16.0.0/12", "10.0.0.0/15", "10.0.0.0/16", "fc00::/7"]
            .map(|network| block_length(network.parse().unwrap()));
        assert_eq!(lengths, [Some(16), Some(16), Some(20), Some(23), None, None]);
    }

    #[test]
    fn states_of_a_block_in_one_round_take_two_numbers() {
        let mut states = RangeStates::default();
        (0..=255).for_each(|octet| states.set(octet, RangeState::decode(7)));
        assert_eq!(states.encode(), [256, 7]);
    }

    proptest! {
        #[test]
        fn states_survive_encoding_and_a_merge_loses_no_progress(bits in proptest::collection::vec([0u32..1 << 10, 0u32..1 << 10], 256)) {
            let [one, other] = [0, 1].map(|at| RangeStates::decode(&Vec::from_iter(bits.iter().flat_map(|pair| [1, pair[at]]))));
            prop_assert_eq!(&RangeStates::decode(&one.encode()), &one);

            let mut merged = one.clone();
            merged.merge(&other);
            for octet in 0..=255 {
                let is_behind = |states: &RangeStates| states.get(octet).search.is_ahead_of(merged.get(octet).search);
                prop_assert!(!is_behind(&one) && !is_behind(&other));
            }
        }
    }

    #[test]
    fn only_an_ipv4_prefix_above_a_slash_24_is_a_block() {
        let blocks =
            ["10.0.0.0/23", "10.0.0.0/24", "fd00::/16"].map(|prefix| is_block(prefix.parse().unwrap()));
        assert_eq!(blocks, [true, false, false]);
    }

    #[test]
    fn range_keeps_its_last_result_until_the_next_sweep_has_finished_it() {
        let restarted = RangeState { was_live: true, has_result: true, ..RangeState::default() };
        let probed = restarted.advanced_to(RangeProgress::PROBED);

        assert!(probed.is_live() && probed.has_result);
        assert!(!probed.advanced_to(RangeProgress::FINISHED).is_live());
    }

    #[test]
    fn block_loses_only_its_own_ranges_that_are_wholly_hidden() {
        let block = Some(store::Block { ranges: OctetSet::from_iter(0..5).encode(), ..Default::default() });
        let row = UnitRow {
            prefix: "10.0.0.0/16".into(),
            segment: "10.0.0.0/8".into(),
            block,
            ..UnitRow::default()
        };
        let shown = |hidden: &str| without_hidden(&row, &[hidden.parse().unwrap()]).as_ref().map(range_count);

        assert_eq!(["10.0.2.0/23", "10.0.2.0/25", "10.1.2.0/23"].map(shown), [Some(3), None, None]);
    }
}
