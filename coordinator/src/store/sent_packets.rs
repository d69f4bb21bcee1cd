//! Each node's packets of the last days, for display.
//!
//! A node reports what it has sent since its last report, as an observation. The spool thus keeps the counts through a restart
//! and without a quorum, and a repeated batch counts once. The rows outlive their nodes, so a removal lowers no total.

use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{NodePackets, PacketCounts, PacketDay};

use super::rows::{self, DAY_MS, number_key};
use super::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};

/// The start of a row's key in [`Table::Meta`]. The node's id follows.
const PREFIX: &[u8] = b"packets/";

/// Today, and the seven whole days before it.
pub const KEPT_DAYS: u64 = 8;

/// The number of a time's day in UTC, counted from 1970.
pub fn day_of(at: Millis) -> u64 {
    at.0 / DAY_MS
}

/// The rows of all nodes that have sent something, also of removed ones, by id.
pub fn list(tables: &impl TableRead) -> Result<Vec<NodePackets>, TableError> {
    tables.all(Table::Meta, PREFIX)
}

/// Combines two counts, kind by kind.
pub fn combine(a: PacketCounts, b: PacketCounts, with: impl Fn(u64, u64) -> u64) -> PacketCounts {
    PacketCounts {
        search: with(a.search, b.search),
        between_sweeps: with(a.between_sweeps, b.between_sweeps),
        reads: with(a.reads, b.reads),
        checks: with(a.checks, b.checks),
        pings: with(a.pings, b.pings),
        tcp_connections: with(a.tcp_connections, b.tcp_connections),
    }
}

/// The packets of all kinds. A TCP connection is no packet, and is left out.
pub fn total(counts: PacketCounts) -> u64 {
    let PacketCounts { search, between_sweeps, reads, checks, pings, tcp_connections: _ } = counts;
    [search, between_sweeps, reads, checks, pings].into_iter().fold(0, u64::saturating_add)
}

fn key(node: u64) -> Vec<u8> {
    [PREFIX, &number_key(node)].concat()
}

/// Adds a node's report to the day of `at_ms`.
pub(crate) fn add(
    tables: &mut Overlay<'_>,
    node: NodeId,
    at_ms: u64,
    sent: PacketCounts,
) -> Result<(), TableError> {
    let mut row: NodePackets = tables.row(Table::Meta, &key(node.0))?.unwrap_or_default();
    row.node = node.0;
    row.reported_at_ms = at_ms;
    if let Some(member) = rows::member(tables, node)? {
        row.name = member.name;
    }

    let day = day_of(Millis(at_ms));
    if let Some(known) = row.days.iter_mut().find(|known| known.day == day) {
        known.sent = Some(combine(known.sent.unwrap_or_default(), sent, u64::saturating_add));
    } else {
        // Days leave in the order of their arrival. By date, one jump of the leader's clock would drop them all.
        row.days.push(PacketDay { day, sent: Some(sent) });
        row.days.drain(..row.days.len().saturating_sub(KEPT_DAYS as usize));
        drop_removed_nodes(tables, day)?;
    }

    tables.put(Table::Meta, &key(node.0), &row);
    Ok(())
}

/// Deletes the rows of removed nodes that have none of the kept days.
fn drop_removed_nodes(tables: &mut Overlay<'_>, today: u64) -> Result<(), TableError> {
    for row in list(tables)? {
        let is_old = day_of(Millis(row.reported_at_ms)) + KEPT_DAYS <= today;
        if is_old && rows::member(tables, NodeId(row.node))?.is_none() {
            tables.delete(Table::Meta, &key(row.node));
        }
    }
    Ok(())
}
