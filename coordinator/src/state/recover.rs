//! The `Recover` command: a cluster continues as one node, after a permanent loss of quorum or from a backup.
//!
//! These tables lack whatever the lost majority committed later, and the Web Admin may have some of it.
//!
//! Invariant: a recovery skips numbers and never uses one twice. Log indices and outbox numbers continue from
//! the next multiple of 2^40, so they cannot collide with those of the lost majority. The caller continues
//! the log after [`next_base`], which lifts every later epoch and node id above the lost ones, and this
//! module renumbers the outbox from there. The Web Admin's epoch fence shows which cluster is the newer one,
//! and the Web Admin recognises readings that it already has by their ids.

use quire_proto::id::NodeId;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Link, Member, Recover};

use crate::metering::expiry;
use crate::raft::history::base_of;
pub use crate::raft::history::next_base;
use crate::raft::{admission, rotation};
use crate::state::{logins, tokens};
use crate::store::outcome::{audit, refuse};
use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError};
use crate::upstream::{device_updates, outbox};

/// Whether no recovery lies between two numbers. Only a recovery takes a log past a multiple of 2^40.
pub(crate) fn no_recovery_between(one: u64, other: u64) -> bool {
    base_of(one) == base_of(other)
}

/// Makes `recover.keep` the only member. Answers `Done(false)` while the outbox is only partly renumbered; the caller
/// then proposes the command again.
pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    recover: &Recover,
) -> Result<Answer, TableError> {
    let mut meta = rows::meta(tables)?;
    let Some(keep) = &recover.keep else { return Ok(refuse("a recovery names no node")) };
    if recover.base > 0 && recover.base == meta.outbox_base {
        // This recovery is complete. The log still had the entry of an attempt that a crash interrupted.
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
        // Unlike a removal, this needs no check of the cluster version, because no other node applies this entry.
        if member.id != keep.id {
            rows::keep_former_name(tables, &mut meta, &member)?;
            admission::allow_return(tables, &member)?;
        }
        tables.delete(Table::Members, &number_key(member.id));
    }
    tables.put(Table::Members, &number_key(keep.id), keep);

    // The dropped members may already have the new key of a rotation in progress.
    rotation::handle_member_removed(tables)?;
    forget_other_nodes_reach(tables, keep)?;
    tokens::revoke_unused_join_tokens(tables)?;
    logins::end_committed(tables)?;

    meta.outbox_base = recover.base;
    // `claim_epoch` stays, so that the next claim gets a higher one.
    meta.claim_node = 0;
    expiry::set_live_nodes(tables, &mut meta, &[])?;
    meta.link = Some(Link::default());

    if keep.upstream_certificate_der.is_empty() {
        // The Web Admin knows no remaining member, so the cluster must enrol again.
        meta.was_enrolled |= meta.upstream.take().is_some();
    }
    device_updates::handle_rollback(tables, &mut meta, recover.base - 1)?;

    rows::put_meta(tables, &meta);
    let what = format!("recovered the cluster with {} as its only node", keep.name);
    audit(tables, index, at_ms, &recover.by, what);
    Ok(Answer::Done(true))
}

fn forget_other_nodes_reach(tables: &mut Overlay<'_>, keep: &Member) -> Result<(), TableError> {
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
    fn recovery_renumbers_a_long_outbox_in_batches_and_keeps_its_order() {
        let mut tables = MemoryTables::default();
        let count = 2 * outbox::RENUMBER_BATCH as u64 + 7;
        let entry = |n: u64, seq| OutboxEntry { seq, zone: n.to_string(), ..OutboxEntry::default() };
        tables.change(|tables| {
            (1..=count).for_each(|n| tables.put(Table::Outbox, &number_key(3 * n), &entry(n, 3 * n)));
            let outbox_next = 3 * count + 1;
            rows::put_meta(tables, &Meta { outbox_next, outbox_compacted: count, ..Meta::default() });
        });

        let answers = [1, 2, 3].map(|index| {
            // The base is computed again for each attempt, as after a crash.
            let base = next_base(rows::meta(&tables).unwrap().outbox_next);
            let recover = Recover { base, keep: Some(Member::default()), by: "op".into() };
            let command = Command { kind: Some(Kind::Recover(recover)), ..Command::default() };
            tables.change(|tables| state::apply(tables, index, &command)).unwrap().result.unwrap()
        });

        assert_eq!(answers, [false, false, true].map(Answer::Done));
        let expected: Vec<_> = (1..=count).map(|n| entry(n, next_base(0) + n - 1)).collect();
        assert!(tables.all::<OutboxEntry>(Table::Outbox, &[]).unwrap() == expected);
        let meta = rows::meta(&tables).unwrap();
        assert_eq!((meta.outbox_acked, meta.outbox_next), (next_base(0) - 1, next_base(0) + count));
    }
}
