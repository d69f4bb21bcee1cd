//! The timeline of fail-overs: who led, which units moved, which members were replaced, why, and how long that took.
//!
//! It is derived from claims, plans and joins as they are applied, so every node has the same one.

use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_proto::id::{Millis, NodeId};
use quire_proto::message::takeover::REBALANCING;
use quire_proto::store::{
    Claim, Grant, Heard, Member, Meta, NodeAbsence, Plan, Timeline, TimelineEntry, UnitRow,
};
use quire_proto::upstream::ReportedTakeover;

use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::{VERSION_12, VERSION_14, VERSION_15};

/// Older entries are dropped. Each takes about 120 bytes.
const MAX_ENTRIES: usize = 100;
/// The prefixes that an entry lists. The others are only counted.
const MAX_PREFIXES: usize = 4;
/// Moves between the same nodes for the same reason are one entry within this time: a large move takes several plans.
const SAME_MOVE_MS: u64 = 30_000;

fn store(tables: &mut Overlay<'_>, mut timeline: Timeline) {
    let excess = timeline.entries.len().saturating_sub(MAX_ENTRIES);
    timeline.entries.drain(..excess);
    tables.put(Table::Meta, rows::TIMELINE, &timeline);
}

/// A current or former member's name. Empty for node 0, which stands for no node.
fn node_name(tables: &Overlay<'_>, node: u64) -> Result<String, TableError> {
    match rows::member(tables, NodeId(node))? {
        Some(member) => Ok(member.name),
        None if node == 0 => Ok(String::new()),
        None => Ok(rows::former_name(tables, NodeId(node))?.unwrap_or_else(|| format!("({node})"))),
    }
}

/// Records a new leader, and the time at which each node stopped being heard. `meta` is from before the claim.
pub(super) fn record_claim(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    at_ms: u64,
    claim: &Claim,
) -> Result<(), TableError> {
    let is_new = claim.renews == 0;
    let is_in_force = claim.renews == meta.claim_epoch && claim.node == meta.claim_node;
    let ids = |heard: &[Heard]| heard.iter().map(|heard| heard.node).collect::<Vec<_>>();
    let heard = ids(&claim.heard);
    let heard_before = ids(&meta.heard);
    let is_relevant = is_new || (is_in_force && heard != heard_before);
    if meta.cluster_version < VERSION_12 || !is_relevant {
        return Ok(());
    }

    let mut timeline = rows::timeline(tables)?;
    timeline.absences.retain(|absence| !heard.contains(&absence.node));
    let lost = heard_before.into_iter().filter(|node| !heard.contains(node));
    timeline.absences.extend(lost.map(|node| NodeAbsence { node, since_ms: at_ms }));

    if is_new {
        // A new leader may still list its predecessor as heard for a moment, so that absence is added here.
        if claim.handover.is_empty() && claim.leaderless_ms > 0 && meta.claim_node != claim.node {
            let since_ms = at_ms.saturating_sub(claim.leaderless_ms);
            timeline.absences.insert(0, NodeAbsence { node: meta.claim_node, since_ms });
        }
        timeline.entries.push(leader_entry(tables, meta, at_ms, claim)?);
    }

    // The earliest absence of each member stays.
    let members = rows::members(tables)?;
    timeline.absences.retain(|absence| members.iter().any(|member| member.id == absence.node));
    timeline.absences.sort_by_key(|absence| (absence.node, absence.since_ms));
    timeline.absences.dedup_by_key(|absence| absence.node);
    store(tables, timeline);
    Ok(())
}

fn leader_entry(
    tables: &Overlay<'_>,
    meta: &Meta,
    at_ms: u64,
    claim: &Claim,
) -> Result<TimelineEntry, TableError> {
    let former = node_name(tables, meta.claim_node)?;
    let why = match meta.claim_node {
        0 if meta.claim_epoch > 0 && meta.cluster_version >= VERSION_14 => {
            "the cluster was recovered or restored".to_owned()
        }
        0 => "the cluster was created".to_owned(),
        _ if !claim.handover.is_empty() => format!("{former} handed over: {}", claim.handover),
        node if node == claim.node => "it was restarted, or had lost contact with the others".to_owned(),
        _ => format!("{former} stopped answering"),
    };

    let took_ms = Some(claim.leaderless_ms).filter(|ms| *ms > 0);
    Ok(TimelineEntry {
        at_ms,
        node: node_name(tables, claim.node)?,
        former,
        why,
        took_ms,
        ..TimelineEntry::default()
    })
}

/// Records that `new` joins in place of the offline member `old`.
pub(super) fn record_replacement(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    at_ms: u64,
    old: &Member,
    new: &Member,
    had_data: bool,
) -> Result<(), TableError> {
    if meta.cluster_version < VERSION_15 {
        return Ok(());
    }

    let why = if old.name != new.name {
        format!("it has the address of {}, which was offline", old.name)
    } else if had_data {
        "the data on its disk was outdated or damaged".to_owned()
    } else {
        "it lost its disk, and started without data".to_owned()
    };

    let mut timeline = rows::timeline(tables)?;
    let absence = timeline.absences.iter().find(|absence| absence.node == old.id);
    timeline.entries.push(TimelineEntry {
        at_ms,
        node: new.name.clone(),
        former: old.name.clone(),
        why,
        took_ms: absence.map(|absence| at_ms.saturating_sub(absence.since_ms)),
        is_replacement: true,
        ..TimelineEntry::default()
    });
    store(tables, timeline);
    Ok(())
}

/// Records the units that a plan gives to another owner. Call it before the plan's grants are stored.
pub(super) fn record_plan(
    tables: &mut Overlay<'_>,
    meta: &Meta,
    at_ms: u64,
    plan: &Plan,
) -> Result<(), TableError> {
    if meta.cluster_version < VERSION_12 {
        return Ok(());
    }

    let mut moves: BTreeMap<(u64, u64), (u64, Vec<&Grant>)> = BTreeMap::new();
    for grant in &plan.grants {
        let before = tables.row::<UnitRow>(Table::Units, grant.unit.as_bytes())?;
        // A new unit waits without an owner until a node has measured its route.
        let has_moved =
            |before: &UnitRow| before.node != grant.node && (before.node > 0 || before.swept_at_ms > 0);
        if let Some(before) = before.filter(has_moved) {
            let (ranges, grants) = moves.entry((before.node, grant.node)).or_default();
            *ranges += crate::network::block::range_count(&before);
            grants.push(grant);
        }
    }
    if moves.is_empty() {
        return Ok(());
    }

    let mut timeline = rows::timeline(tables)?;
    for ((from, to), (units, grants)) in moves {
        let is_handed_over = grants.iter().all(|grant| grant.hand_over);
        let absence = timeline.absences.iter().find(|absence| absence.node == from && !is_handed_over);
        let former = node_name(tables, from)?;

        let entry = TimelineEntry {
            at_ms,
            node: node_name(tables, to)?,
            units,
            prefixes: grants.iter().take(MAX_PREFIXES).map(|grant| grant.prefix.clone()).collect(),
            why: move_reason(tables, meta, from, &former, is_handed_over)?,
            took_ms: absence.map(|absence| at_ms.saturating_sub(absence.since_ms)),
            former,
            is_replacement: false,
        };
        add_move(&mut timeline.entries, entry);
    }

    store(tables, timeline);
    Ok(())
}

fn move_reason(
    tables: &Overlay<'_>,
    meta: &Meta,
    from: u64,
    name: &str,
    is_handed_over: bool,
) -> Result<String, TableError> {
    let heard = rows::node_liveness(meta, from);

    Ok(match rows::member(tables, NodeId(from))? {
        None if from == 0 => "they had no owner".to_owned(),
        None => format!("{name} was removed"),
        Some(member) if member.draining => format!("{name} was drained"),
        Some(member) if !member.trouble.is_empty() => format!("{name} cannot collect: {}", member.trouble),
        Some(_) if heard.is_some_and(|heard| heard.stall != 0) => format!("{name} answered, but did no work"),
        Some(_) if !is_handed_over => format!("{name} was offline"),
        Some(_) => REBALANCING.to_owned(),
    })
}

/// Appends a move, or merges it into the recent entry that it continues.
fn add_move(entries: &mut Vec<TimelineEntry>, new: TimelineEntry) {
    let is_recent =
        |entry: &&mut TimelineEntry| entry.units > 0 && new.at_ms.abs_diff(entry.at_ms) < SAME_MOVE_MS;
    let mut recent = entries.iter_mut().rev().take_while(is_recent);
    let same =
        recent.find(|entry| entry.node == new.node && entry.former == new.former && entry.why == new.why);
    // A prefix that the entry lists already has moved a second time, which gets an entry of its own.
    let has_other_prefixes =
        |same: &&mut TimelineEntry| new.prefixes.iter().all(|prefix| !same.prefixes.contains(prefix));
    let Some(same) = same.filter(has_other_prefixes) else {
        entries.push(new);
        return;
    };

    same.units += new.units;
    same.took_ms = new.took_ms.or(same.took_ms);
    same.prefixes.extend(new.prefixes);
    same.prefixes.truncate(MAX_PREFIXES);
}

fn kind(entry: &TimelineEntry) -> &'static str {
    match entry.units {
        0 if entry.is_replacement => "replacement",
        0 => "leader",
        _ => "ranges",
    }
}

/// The timeline, newest first. Prefixes that overlap `hide` are only counted.
pub fn takeovers(tables: &impl TableRead, hide: &[IpNet]) -> Result<Vec<ReportedTakeover>, TableError> {
    let is_shown = |prefix: &String| {
        let overlaps =
            |prefix: IpNet| hide.iter().any(|hidden| hidden.contains(&prefix) || prefix.contains(hidden));
        !prefix.parse().is_ok_and(overlaps)
    };
    let takeover = |entry: TimelineEntry| ReportedTakeover {
        at: Millis(entry.at_ms).rfc3339(),
        kind: kind(&entry).to_owned(),
        node: entry.node,
        former: entry.former,
        range_count: entry.units,
        ranges: entry.prefixes.into_iter().filter(is_shown).collect(),
        why: entry.why,
        took_ms: entry.took_ms,
    };

    Ok(rows::timeline(tables)?.entries.into_iter().rev().map(takeover).collect())
}

#[cfg(test)]
mod tests {
    use quire_proto::store::Command;
    use quire_proto::store::command::Kind;

    use super::*;
    use crate::store::tables::MemoryTables;

    /// The tables after n2 took over from n1, which had two units.
    fn fail_over(cluster_version: u32) -> MemoryTables {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            rows::put_meta(tables, &Meta { cluster_version, ..Meta::default() });
            for id in [1, 2] {
                let member = Member { id, name: format!("n{id}"), ..Member::default() };
                tables.put(Table::Members, &rows::number_key(id), &member);
            }
        });

        let claim = |node, leaderless_ms| {
            let heard = vec![Heard { node, ..Heard::default() }];
            Kind::Claim(Claim { node, heard, leaderless_ms, ..Claim::default() })
        };
        let plan = |claim, node, prefix: &str| {
            let grant =
                Grant { unit: format!("any:{prefix}"), prefix: prefix.into(), node, ..Grant::default() };
            Kind::Plan(Plan { claim, grants: vec![grant], ..Plan::default() })
        };
        let log = [
            (1_000, claim(1, 0)),
            (1_100, plan(1, 1, "10.0.1.0/24")),
            (1_200, plan(1, 1, "10.0.2.0/24")),
            (9_000, claim(2, 700)),
            (9_200, plan(4, 2, "10.0.1.0/24")),
            (9_300, plan(4, 2, "10.0.2.0/24")),
        ];

        for (index, (at_ms, kind)) in (1..).zip(log) {
            let command = Command { at_ms, kind: Some(kind), ..Command::default() };
            tables.change(|tables| crate::state::apply(tables, index, &command)).unwrap();
        }
        tables
    }

    #[test]
    fn timeline_of_a_fail_over_names_the_nodes_ranges_reason_and_duration() {
        let hide = ["10.0.2.8/32".parse().unwrap()];
        let describe = |it: ReportedTakeover| {
            format!(
                "{} {}>{} {} {:?} {:?}: {}",
                it.kind, it.former, it.node, it.range_count, it.ranges, it.took_ms, it.why
            )
        };
        let found: Vec<String> =
            takeovers(&fail_over(VERSION_12), &hide).unwrap().into_iter().map(describe).collect();

        assert_eq!(
            found,
            [
                r#"ranges n1>n2 2 ["10.0.1.0/24"] Some(1000): n1 was offline"#,
                "leader n1>n2 0 [] Some(700): n1 stopped answering",
                "leader >n1 0 [] None: the cluster was created",
            ]
        );
    }

    #[test]
    fn timeline_names_a_lost_disk_from_cluster_version_15_on() {
        let newest_after_replacement = |cluster_version| {
            let mut tables = fail_over(cluster_version);
            let meta = rows::meta(&tables).unwrap();
            let n1 = rows::member(&tables, NodeId(1)).unwrap().unwrap();
            tables.change(|tables| record_replacement(tables, &meta, 14_300, &n1, &n1, false)).unwrap();
            takeovers(&tables, &[]).unwrap().remove(0)
        };

        let entry = newest_after_replacement(VERSION_15);
        assert_eq!(entry.kind, "replacement");
        assert_eq!(entry.why, "it lost its disk, and started without data");
        assert_eq!(entry.took_ms, Some(6_000));
        assert_eq!(newest_after_replacement(VERSION_14).kind, "ranges");
    }

    #[test]
    fn timeline_is_not_stored_before_cluster_version_12() {
        assert!(takeovers(&fail_over(VERSION_12 - 1), &[]).unwrap().is_empty());
    }
}
