//! Comparison of two nodes' histories without their logs, which is the proof that a node needs to give up its data.
//!
//! A summary has the index and time of the newest claims and audit rows. Every leadership begins with a claim, and every
//! join, removal, rotation and recovery writes an audit row, so two branches of a history differ in those.
//!
//! Limit: a majority that is reverted together with its memory continues under its old claim. Until the next day's first
//! renewal, that branch differs from the original only if one of them has an audit row or a new leader.

use std::collections::VecDeque;

use quire_proto::cluster::{HistoryMark, HistorySummary};
use quire_proto::store::AuditRow;

use super::divergence::MAX_CLAIMS;
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _};

/// How many of the newest audit rows a summary has.
const MAX_CHANGES: usize = 200;

/// Each recovery skips to the next multiple of 2^40. At 280 entries a second, the lost majority would need a century
/// to get there. There is room for 2^23 recoveries, and for 8,000 in the 53 bits that JSON readers keep.
const GAP_BITS: u32 = 40;

/// Where numbering continues after a recovery of tables whose highest number is `last_used`.
pub fn next_base(last_used: u64) -> u64 {
    base_of(last_used) + (1 << GAP_BITS)
}

/// Where numbering continued after the latest recovery before `number`; 0 without one.
pub fn base_of(number: u64) -> u64 {
    (number >> GAP_BITS) << GAP_BITS
}

/// How a peer's history relates to this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HistoryOrder {
    /// The peer has everything that this node has applied.
    Continues,
    /// This node has everything that the peer has applied, and more.
    Behind,
    /// They differ, and this node has been the only member since a state that both have. So its own directory wrote both
    /// branches, and was reverted to before it admitted the others.
    Supersedes,
    /// The same with the roles exchanged: the peer was reverted to when it was alone.
    Superseded,
    /// Each has entries that the other lacks, and only an operator can choose.
    Diverged,
}

impl HistoryOrder {
    /// Whether this node may give up its data for the peer's.
    pub fn is_proof(self) -> bool {
        matches!(self, HistoryOrder::Continues | HistoryOrder::Supersedes)
    }
}

/// Summarises tables that result from the entries through `applied`. It reads the whole audit table.
pub fn summarize(tables: &impl TableRead, applied: u64) -> Result<HistorySummary, TableError> {
    let number = |bytes: &[u8]| bytes.try_into().map_or(0, u64::from_be_bytes);
    let claims = tables.range(Table::Past, &[], MAX_CLAIMS)?;
    let claims = claims.iter().map(|(key, at)| HistoryMark { index: number(key), at_ms: number(at) });

    let mut changes = VecDeque::new();
    let mut last_join = 0;
    tables.each(Table::Audit, &[], |key, row: AuditRow| {
        if changes.len() == MAX_CHANGES {
            changes.pop_front();
        }
        changes.push_back(HistoryMark { index: number(key), at_ms: row.at_ms });

        if row.what.starts_with(&rows::join_audit_text(&row.by)) {
            last_join = number(key);
        }
        true
    })?;

    let base = base_of(applied);
    let is_alone = last_join <= base && rows::members(tables)?.len() == 1;
    Ok(HistorySummary {
        applied,
        claims: claims.collect(),
        changes: changes.into(),
        alone_since: is_alone.then_some(base),
    })
}

/// Whether the history is that of a founder that no node has joined.
pub fn is_of_lone_founder(history: &HistorySummary) -> bool {
    history.alone_since == Some(0)
}

pub fn compare(own: &HistorySummary, peer: &HistorySummary) -> HistoryOrder {
    if agree_through(own, peer, own.applied.min(peer.applied)) {
        return if peer.applied >= own.applied { HistoryOrder::Continues } else { HistoryOrder::Behind };
    }

    let was_left_behind = |solo: &HistorySummary, other: &HistorySummary| {
        solo.alone_since != other.alone_since
            && solo.alone_since.is_some_and(|since| agree_through(solo, other, since))
    };
    if was_left_behind(own, peer) {
        HistoryOrder::Supersedes
    } else if was_left_behind(peer, own) {
        HistoryOrder::Superseded
    } else {
        HistoryOrder::Diverged
    }
}

fn agree_through(one: &HistorySummary, other: &HistorySummary, last: u64) -> bool {
    marks_agree(&one.claims, &other.claims, MAX_CLAIMS, last)
        && marks_agree(&one.changes, &other.changes, MAX_CHANGES, last)
}

/// Compares the marks through the index `last`. A list with `limit` marks may lack older ones.
fn marks_agree(one: &[HistoryMark], other: &[HistoryMark], limit: usize, last: u64) -> bool {
    let complete_from = |marks: &[HistoryMark]| if marks.len() >= limit { marks[0].index } else { 0 };
    let indexes = complete_from(one).max(complete_from(other))..=last;

    let is_compared = |mark: &&HistoryMark| indexes.contains(&mark.index);
    one.iter().filter(is_compared).eq(other.iter().filter(is_compared))
}

#[cfg(test)]
pub(super) mod tests {
    use quire_proto::store::Member;

    use super::*;
    use crate::store::tables::MemoryTables;

    /// A history with claims and audit rows at these indexes, all of one time.
    pub(in crate::raft) fn history(applied: u64, claims: &[u64], changes: &[u64]) -> HistorySummary {
        let marks = |indexes: &[u64]| indexes.iter().map(|&index| HistoryMark { index, at_ms: 1 }).collect();
        HistorySummary { applied, claims: marks(claims), changes: marks(changes), alone_since: None }
    }

    pub(in crate::raft) fn lone_founder(applied: u64, claims: &[u64]) -> HistorySummary {
        HistorySummary { alone_since: Some(0), ..history(applied, claims, &[]) }
    }

    #[test]
    fn longer_history_is_proof_only_if_it_has_the_same_claims_and_audit_rows() {
        let own = history(50, &[3, 20], &[5, 40]);

        assert_eq!(compare(&own, &history(90, &[3, 20, 60], &[5, 40, 70])), HistoryOrder::Continues);
        assert_eq!(compare(&HistorySummary::default(), &own), HistoryOrder::Continues);
        assert_eq!(compare(&own, &history(30, &[3, 20], &[5])), HistoryOrder::Behind);
        assert_eq!(compare(&own, &history(900, &[3, 20, 32], &[5, 40])), HistoryOrder::Diverged);
        assert_eq!(compare(&own, &history(900, &[3, 20], &[5])), HistoryOrder::Diverged, "with its memory");
    }

    #[test]
    fn node_that_was_reverted_to_when_it_was_alone_yields_however_long_its_branch_is() {
        let cluster = history(50, &[3], &[5, 6]);
        let reverted = lone_founder(900, &[3, 6]);
        assert_eq!(compare(&reverted, &cluster), HistoryOrder::Supersedes);
        assert_eq!(compare(&cluster, &reverted), HistoryOrder::Superseded);
        assert_eq!(compare(&reverted, &lone_founder(50, &[3, 7])), HistoryOrder::Diverged, "a clone");

        let base = next_base(0);
        let recovered =
            HistorySummary { alone_since: Some(base), ..history(base + 9, &[3, base + 2], &[5, 6, 30]) };
        assert_eq!(compare(&recovered, &cluster), HistoryOrder::Diverged, "the others lack the recovery");
        let grown = history(base + 20, &[3, base + 1], &[5, 6, 30, base + 5]);
        assert_eq!(compare(&recovered, &grown), HistoryOrder::Supersedes);
    }

    #[test]
    fn marks_that_a_full_summary_has_dropped_are_not_compared() {
        let newest = Vec::from_iter(101..101 + MAX_CHANGES as u64);
        let peer = history(900, &[3], &newest);

        assert_eq!(compare(&history(102, &[3], &[5, 101, 102]), &peer), HistoryOrder::Continues);
        assert_eq!(compare(&history(102, &[3], &[5, 101]), &peer), HistoryOrder::Diverged);
    }

    #[test]
    fn summary_has_the_newest_audit_rows_and_is_alone_only_without_a_join_since_the_last_recovery() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| tables.put(Table::Members, &rows::number_key(1), &Member::default()));
        assert!(is_of_lone_founder(&summarize(&tables, 300).unwrap()));

        let join = AuditRow { by: "n2".into(), what: rows::join_audit_text("n2"), ..AuditRow::default() };
        tables.change(|tables| {
            (1..=201).for_each(|index| tables.put(Table::Audit, &rows::number_key(index), &join))
        });

        let summary = summarize(&tables, 300).unwrap();
        assert_eq!((summary.alone_since, summary.changes[0].index), (None, 2));
        assert_eq!(summarize(&tables, next_base(0)).unwrap().alone_since, Some(next_base(0)));
    }
}
