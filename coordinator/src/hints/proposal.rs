//! Networks that are proposed because a printer was heard there. Nothing is sent to them until the operator accepts them.
//!
//! Anyone can forge an announcement, so a zone holds few such proposals, and each costs one log entry.

use std::net::IpAddr;

use ipnet::IpNet;
use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{HeardPrinter, ReportHeard, SegmentRow};

use crate::discovery::routers::MAX_SEGMENTS;
use crate::store::outcome::refuse;
use crate::store::rows::{self, DAY_MS};
use crate::store::tables::{Overlay, Table, TableError, TableRead};

/// The most undecided proposals in one zone.
const MAX_PROPOSALS: usize = 64;
/// An undecided proposal makes room for another after this time.
const KEEP_MS: u64 = 30 * DAY_MS;

fn network_of(ip: IpAddr) -> IpNet {
    IpNet::new(ip, if ip.is_ipv4() { 24 } else { 64 }).map_or(ip.into(), |network| network.trunc())
}

/// Whether a segment is known only from a hint: no router reported it, and no operator accepted or refused it.
fn is_only_heard(row: &SegmentRow) -> bool {
    row.heard.is_some() && row.ways.is_empty() && row.decision.is_empty() && row.site_decision().is_empty()
}

fn is_expired(row: &SegmentRow, now_ms: u64) -> bool {
    is_only_heard(row) && now_ms.saturating_sub(row.first_seen_ms) > KEEP_MS
}

/// Whether a printer at this address would add a proposal to a zone, at the wall-clock time `now_ms`.
pub fn is_new(tables: &impl TableRead, zone: &str, ip: IpAddr, now_ms: u64) -> Result<bool, TableError> {
    let mut rows = rows::segments(tables)?;
    rows.retain(|row| row.zone == zone && !is_expired(row, now_ms));

    let is_listed =
        rows.iter().any(|row| row.prefix.parse::<IpNet>().is_ok_and(|prefix| prefix.contains(&ip)));
    let has_room =
        rows.iter().filter(|row| is_only_heard(row)).count() < MAX_PROPOSALS && rows.len() < MAX_SEGMENTS;
    Ok(!is_listed && has_room)
}

/// Applies a `ReportHeard` command: proposes the printer's network, and deletes the expired proposals.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    report: &ReportHeard,
) -> Result<Answer, TableError> {
    const INVALID: &str = "the report names no member or no address";
    let Some(member) = rows::member(tables, NodeId(report.node))? else { return Ok(refuse(INVALID)) };
    let Ok(ip) = report.address.parse() else { return Ok(refuse(INVALID)) };
    if !is_new(tables, &member.zone, ip, at_ms)? {
        return Ok(Answer::Done(false));
    }

    for row in rows::segments(tables)?.iter().filter(|row| is_expired(row, at_ms)) {
        tables.delete(Table::Segments, &rows::segment_key(&row.zone, &row.prefix));
    }

    let row = SegmentRow {
        zone: member.zone,
        prefix: network_of(ip).to_string(),
        first_seen_ms: at_ms,
        heard: Some(HeardPrinter { address: ip.to_string(), source: report.source, at_ms }),
        ..SegmentRow::default()
    };
    tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), &row);
    Ok(Answer::Done(true))
}
