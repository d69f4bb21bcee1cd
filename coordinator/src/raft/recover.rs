//! A cluster that goes on as one node: after its quorum was lost for good, or from a backup.
//!
//! What the lost majority committed since is not in these tables, and some of it may be with the Web Admin. So nothing
//! is numbered again as they may have numbered it: the shell lets the log go on behind [`base`], which lifts every
//! later epoch and node id above theirs, and here the outbox is numbered anew from there. Entries that the Web Admin
//! has already are known to it by their reading's id.

use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Link, Member, Recover};

use crate::metering::expiry;
use crate::raft::rotation;
use crate::state::{events, tokens};
use crate::store::outcome::{audit, refuse};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError};
use crate::upstream::outbox;

/// Numbers left out at each recovery: at 280 entries a second, a century of what was lost. There is room for 2^23
/// recoveries, and for 8,000 in the 53 bits that JSON readers keep.
const GAP_BITS: u32 = 40;

/// Where numbers go on after a recovery of tables that know of numbers through `numbered`.
pub fn next_base(numbered: u64) -> u64 {
    ((numbered >> GAP_BITS) + 1) << GAP_BITS
}

/// Whether no recovery lies between two numbers: a log without one never gets from one to the other.
pub(crate) fn no_recovery_between(one: u64, other: u64) -> bool {
    one >> GAP_BITS == other >> GAP_BITS
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    recover: &Recover,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    let Some(keep) = &recover.keep else { return Ok(refuse("a recovery names no node")) };
    if recover.base > 0 && recover.base == meta.outbox_base {
        // An attempt that a crash ended was still in the log.
        return Ok(Answer::Done(true));
    }
    if recover.base < meta.outbox_next || recover.base <= meta.outbox_base {
        return Ok(refuse(format!("numbers through {} are taken", meta.outbox_next)));
    }
    if !outbox::renumber(tables, &mut meta, recover.base)? {
        rows::put_meta(tables, &meta);
        return Ok(Answer::Done(false));
    }
    for member in rows::members(tables)? {
        tables.delete(Table::Members, &number_key(member.id));
    }
    tables.put(Table::Members, &number_key(keep.id), keep);
    // Those who are left out may have the cluster key that was on its way.
    rotation::handle_member_removed(tables)?;
    forget_reach(tables, keep)?;
    tokens::revoke_unused_join_tokens(tables)?;
    meta.outbox_base = recover.base;
    // The epoch stays: the next claim's is higher.
    meta.claim_node = 0;
    expiry::set_live_nodes(tables, &mut meta, &[])?;
    meta.link = Some(Link::default());
    if keep.upstream_certificate_der.is_empty() {
        // Nobody is left whom the Web Admin would know.
        meta.was_enrolled |= meta.upstream.take().is_some();
    }
    events::handle_rollback(tables, &mut meta, recover.base - 1)?;
    rows::put_meta(tables, &meta);
    let what = format!("recovered the cluster with {} as its only node", keep.name);
    audit(tables, index, at_ms, &recover.by, what);
    Ok(Answer::Done(true))
}

fn forget_reach(tables: &mut Overlay<'_>, keep: &Member) -> Result<(), TableError> {
    for row in rows::reaches(tables)?.iter().filter(|row| row.node != keep.id) {
        let segment = row.reach.as_ref().map_or("", |reach| reach.segment.as_str());
        tables.delete(Table::Reach, &rows::reach_key(NodeId(row.node), segment));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quire_proto::store::command::Kind;
    use quire_proto::store::{Command, Meta, OutboxEntry};

    use super::*;
    use crate::state;
    use crate::store::tables::{MemoryTables, TableReadExt as _};

    #[test]
    fn a_long_outbox_is_numbered_anew_in_pieces_and_in_its_order() {
        let (mut tables, many) = (MemoryTables::default(), 2 * outbox::RENUMBER_BATCH as u64 + 7);
        let entry = |n: u64, seq| OutboxEntry { seq, zone: n.to_string(), ..OutboxEntry::default() };
        tables.change(|tables| {
            (1..=many).for_each(|n| tables.put(Table::Outbox, &number_key(3 * n), &entry(n, 3 * n)));
            let outbox_next = 3 * many + 1;
            rows::put_meta(tables, &Meta { outbox_next, outbox_compacted: many, ..Meta::default() });
        });
        let answers = [1, 2, 3].map(|index| {
            // As after a crash: it is worked out anew.
            let base = next_base(rows::meta(&tables).unwrap().outbox_next);
            let recover = Recover { base, keep: Some(Member::default()), by: "op".into() };
            let command = Command { kind: Some(Kind::Recover(recover)), ..Command::default() };
            tables.change(|tables| state::apply(tables, index, &command)).unwrap().result.unwrap()
        });
        assert_eq!(answers, [false, false, true].map(Answer::Done));
        let wanted: Vec<_> = (1..=many).map(|n| entry(n, next_base(0) + n - 1)).collect();
        assert!(tables.all::<OutboxEntry>(Table::Outbox, &[]).unwrap() == wanted);
        let meta = rows::meta(&tables).unwrap();
        assert_eq!((meta.outbox_acked, meta.outbox_next), (next_base(0) - 1, next_base(0) + many));
    }
}
