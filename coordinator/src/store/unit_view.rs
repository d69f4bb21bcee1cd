//! A unit's row with its texts parsed, and with only those fields of its `SearchLog` that its kind has.

use ipnet::IpNet;
use quire_proto::id::UnitId;
use quire_proto::store::search_log::Request;
use quire_proto::store::{SearchLog, SweepDivision, UnitRow};

use super::search_log;
use crate::network::block;

/// A range with a row, or a block.
#[derive(Clone, Copy, Debug)]
pub struct UnitView<'a> {
    pub row: &'a UnitRow,
    pub prefix: IpNet,
    /// The searched network that the unit was cut from.
    pub network: IpNet,
}

/// The part of a `SearchLog` that only a range has.
#[derive(Clone, Copy, Debug)]
pub struct RangeLog<'a>(&'a SearchLog);

/// The part of a `SearchLog` that only a block has.
#[derive(Clone, Copy, Debug)]
pub struct BlockLog<'a>(&'a SearchLog);

impl<'a> UnitView<'a> {
    /// `None` if the row has no valid prefix, which no plan produces. A row that names no network is its own.
    pub fn of(row: &'a UnitRow) -> Option<UnitView<'a>> {
        let prefix = row.prefix.parse().ok()?;
        Some(UnitView { row, prefix, network: row.segment.parse().unwrap_or(prefix) })
    }

    pub fn id(self) -> UnitId {
        UnitId::new(&self.row.zone, self.prefix)
    }

    pub fn is_block(self) -> bool {
        self.row.block.is_some()
    }

    pub fn as_range(self) -> Option<RangeLog<'a>> {
        (!self.is_block()).then(|| RangeLog(search_log::of(self.row)))
    }

    pub fn as_block(self) -> Option<BlockLog<'a>> {
        self.is_block().then(|| BlockLog(search_log::of(self.row)))
    }

    /// Whether the network is cut into blocks.
    pub fn is_in_large_network(self) -> bool {
        block::block_length(self.network).is_some()
    }

    pub fn network_host_bits(self) -> u8 {
        self.network.max_prefix_len() - self.network.prefix_len()
    }
}

fn unless_zero(time_ms: u64) -> Option<u64> {
    (time_ms > 0).then_some(time_ms)
}

impl RangeLog<'_> {
    /// Whether a person has asked for the latest or next sweep of this range alone.
    pub fn is_named_alone(self) -> bool {
        self.0.request() == Request::Single
    }

    /// Whether further nodes are to probe the silent addresses.
    pub fn has_turns_due(self) -> bool {
        self.0.turns_due > 0
    }

    /// The start of the sweep in which the newest printer was found.
    pub fn grown_at_ms(self) -> Option<u64> {
        unless_zero(self.0.grown_at_ms)
    }
}

impl BlockLog<'_> {
    /// `None` if one node makes all of the sweep, as before cluster version 17.
    pub fn division(self) -> Option<SweepDivision> {
        self.0.division
    }

    /// The time of a request that waits for the end of the open sweep.
    pub fn queued_at_ms(self) -> Option<u64> {
        unless_zero(self.0.queued_at_ms)
    }

    /// The round of the latest survey that an owner has finished.
    pub fn owner_round_ms(self) -> Option<u64> {
        unless_zero(self.0.round_ms)
    }

    /// The time through which the paced search has served all slots; `None` until the first sweep has ended.
    pub fn silent_until_ms(self) -> Option<u64> {
        unless_zero(self.0.silent_until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn row_needs_a_prefix_and_is_its_own_network_if_it_names_none() {
        let row = UnitRow { zone: "hq".into(), prefix: "10.0.3.0/24".into(), ..UnitRow::default() };
        let unit = UnitView::of(&row).unwrap();

        assert_eq!((unit.id().as_str(), unit.network), ("hq:10.0.3.0/24", unit.prefix));
        assert!(unit.as_block().is_none() && unit.as_range().unwrap().grown_at_ms().is_none());
        assert!(UnitView::of(&UnitRow::default()).is_none());
    }
}
