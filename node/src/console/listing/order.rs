//! Numeric order of addresses in listings.
//!
//! Tables are keyed by text or by device id, where 10.1.10.0 comes before 10.1.2.0. A listing therefore sorts the
//! keys first, and reads the rows in that order.

use std::net::IpAddr;

use ipnet::IpNet;
use quire_coordinator::network::block::Block;
use quire_coordinator::store::ranges;
use quire_coordinator::store::tables::{
    Table, TableError, TableRead, TableReadExt as _, key_after, prefix_end,
};
use quire_proto::id::UnitId;
use quire_proto::store::UnitRow;

/// The key of one row.
pub(in crate::console) type ListedKey = Box<[u8]>;

/// Returns a key that sorts by zone, then IPv4 before IPv6, then by address and prefix length. Text that is not a
/// prefix sorts last.
pub(in crate::console) fn prefix_order(zone: &str, prefix: &str) -> Vec<u8> {
    let address = match prefix.parse::<IpNet>() {
        Ok(net) => match net.addr() {
            IpAddr::V4(ip) => [&[4], &ip.octets()[..], &[net.prefix_len()]].concat(),
            IpAddr::V6(ip) => [&[6], &ip.octets()[..], &[net.prefix_len()]].concat(),
        },
        Err(_) => [&[u8::MAX], prefix.as_bytes()].concat(),
    };
    [zone.as_bytes(), &[0], &address].concat()
}

/// [`prefix_order`] of a key in the table of units: `zone:prefix`.
pub(in crate::console) fn unit_order(key: &[u8]) -> Vec<u8> {
    let id = String::from_utf8_lossy(key);
    let (zone, prefix) = id.split_once(':').unwrap_or(("", &id));
    prefix_order(zone, prefix)
}

/// Visits the key and value of each row whose key starts with `prefix`.
pub(in crate::console) fn scan(
    tables: &impl TableRead,
    table: Table,
    prefix: &[u8],
    mut visit: impl FnMut(&[u8], &[u8]),
) -> Result<(), TableError> {
    const BATCH_ROWS: usize = 1024;

    let mut from = prefix.to_vec();
    let end = prefix_end(prefix);
    loop {
        let rows = tables.between(table, &from, &end, BATCH_ROWS)?;
        rows.iter().for_each(|(key, value)| visit(key, value));
        match rows.last() {
            Some((last, _)) if rows.len() == BATCH_ROWS => from = key_after(last),
            _ => return Ok(()),
        }
    }
}

/// The ids of all address ranges, by zone and address. [`unit_row`] gives their rows.
pub(in crate::console) fn unit_keys(tables: &impl TableRead) -> Result<Vec<ListedKey>, TableError> {
    let mut keys: Vec<ListedKey> = Vec::new();
    tables.each(Table::Units, &[], |key, row: UnitRow| {
        match Block::of(&row) {
            Some(block) => {
                let ids =
                    block.rowless().iter().map(|octet| UnitId::new(&row.zone, block.range(octet).into()));
                keys.extend(ids.map(|id| id.as_str().as_bytes().into()));
            }
            None => keys.push(key.into()),
        }
        true
    })?;

    keys.sort_by_cached_key(|key| unit_order(key));
    Ok(keys)
}

/// The row of an address range, also if a block stands for it.
pub(in crate::console) fn unit_row(
    tables: &impl TableRead,
    key: &[u8],
) -> Result<Option<UnitRow>, TableError> {
    match String::from_utf8_lossy(key).parse() {
        Ok(id) => ranges::unit(tables, &id),
        Err(_) => tables.row(Table::Units, key),
    }
}

/// The keys of all devices, by zone and address.
pub(in crate::console) fn device_keys(tables: &impl TableRead) -> Result<Vec<ListedKey>, TableError> {
    let mut keys: Vec<ListedKey> = Vec::new();
    scan(tables, Table::Places, &[], |_, id| keys.push(id.into()))?;
    Ok(keys)
}

/// Returns the reachability keys of the first node with an id of at least `from_node`, sorted by address, and the id
/// of the next node that has any.
pub(in crate::console) fn reach_keys(
    tables: &impl TableRead,
    from_node: u64,
) -> Result<(Vec<ListedKey>, Option<u64>), TableError> {
    let first_node = |from: u64| -> Result<Option<u64>, TableError> {
        let rows = tables.range(Table::Reach, &from.to_be_bytes(), 1)?;
        Ok(rows.first().and_then(|(key, _)| key.first_chunk().copied()).map(u64::from_be_bytes))
    };

    let mut keys: Vec<ListedKey> = Vec::new();
    let Some(node) = first_node(from_node)? else { return Ok((keys, None)) };

    scan(tables, Table::Reach, &node.to_be_bytes(), |key, _| keys.push(key.into()))?;
    keys.sort_by_cached_key(|key| prefix_order("", &String::from_utf8_lossy(&key[size_of::<u64>()..])));
    Ok((keys, first_node(node + 1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_ranges_sort_by_zone_and_then_numerically() {
        let sorted = [
            "any:9.0.0.0/24",
            "any:10.1.2.0/24",
            "any:10.1.2.0/25",
            "any:10.1.10.0/24",
            "any:fd00::9/128",
            "any:fd00::10/128",
            "hq:1.0.0.0/24",
        ];

        let mut units = sorted;
        units.sort_unstable();
        assert_ne!(units, sorted);

        units.sort_by_key(|unit| unit_order(unit.as_bytes()));
        assert_eq!(units, sorted);
    }
}
