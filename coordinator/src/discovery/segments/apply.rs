//! Application of log commands to the tables of routers and found segments.
//!
//! Invariant: SNMPv3 users are tried at a router at most once per round of exploration.
//! `Command::RouterTrial` is committed before the packet is sent, and an interrupted attempt is not repeated
//! in that round.

use ipnet::IpNet;
use quire_proto::id::{ANY_ZONE, NodeId};
use quire_proto::message::{self, SiteMessage};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    DecideSegment, FoundSegment, Member, Outcome, ReportExploration, RouterReport, RouterRow, RouterTrial,
    SegmentRow, SegmentWay, Surroundings,
};

use super::{ACCEPTED, REFUSED};
use crate::discovery::routers::{MAX_ROUTERS, MAX_SEGMENTS};
use crate::network::ip_set::IpSet;
use crate::network::{self, MIN_V4_PREFIX_LEN};
use crate::store::outcome::{audit, changed, refuse, rejected};
use crate::store::rows;
use crate::store::rows::CLOCK_TOLERANCE_MS;
use crate::store::tables::{Overlay, Table, TableError, TableRead as _, TableReadExt as _, prefix_end};

/// Stores what a node learnt. A zone keeps at most [`MAX_ROUTERS`] routers and [`MAX_SEGMENTS`] segments;
/// further ones are dropped.
pub(crate) fn apply_report(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    report: &ReportExploration,
) -> Result<Answer, TableError> {
    let Some(member) = rows::member(tables, NodeId(report.node))? else {
        return Ok(refuse(format!("node {} is not a member", report.node)));
    };
    if let Some(own) = &report.own {
        put_own(tables, at_ms, &member, own);
    }
    for router in &report.routers {
        put_router(tables, at_ms, &member, router)?;
    }
    if !report.segments.is_empty() {
        let mut kept = count(tables, Table::Segments, &rows::segment_key(&member.zone, ""))?;
        for found in &report.segments {
            kept += usize::from(put_segment(tables, at_ms, &member, found, kept < MAX_SEGMENTS)?);
        }
    }
    if report.forget_before_ms > 0 {
        let (member, zone) = (member.id, member.zone.clone());
        let old = |way: &SegmentWay| {
            way.node == member
                && way.found.as_ref().is_none_or(|found| found.seen_at_ms < report.forget_before_ms)
        };
        remove_paths(tables, old)?;
        for row in rows::routers(tables)? {
            let heard = row.asked_at_ms.max(row.answered_at_ms);
            let here = row.zone == zone && !row.address.is_empty();
            if here && heard < report.forget_before_ms {
                tables.delete(Table::Routers, &rows::router_key(&row.zone, &row.address));
            }
        }
    }
    mark_changed(tables, index)?;
    Ok(Answer::Done(true))
}

/// Stores an operator's decision on a segment.
pub(crate) fn apply_decision(
    tables: &mut Overlay<'_>,
    index: u64,
    (at_ms, led_at_ms): (u64, u64),
    decide: &DecideSegment,
) -> Result<Outcome, TableError> {
    let Ok(prefix) = decide.prefix.parse::<IpNet>() else {
        return Ok(rejected(format!("`{}` is not a prefix: write one such as 10.1.0.0/16", decide.prefix)));
    };
    let describe: fn(IpNet, String) -> SiteMessage = match decide.decision.as_str() {
        ACCEPTED => message::network_accepted,
        REFUSED => message::network_refused,
        "" => message::network_reset,
        other => return Ok(rejected(format!("`{other}` cannot be decided"))),
    };
    let large = prefix.max_prefix_len() == 32 && prefix.prefix_len() < MIN_V4_PREFIX_LEN;
    if decide.decision == ACCEPTED && large && !decide.confirm_large {
        let count = 1u64 << (32 - prefix.prefix_len());
        return Ok(rejected(message::network_needs_confirmation(prefix, count)));
    }
    if decide.decision == ACCEPTED && IpSet::of(&rows::excluded_prefixes(&rows::meta(tables)?)).covers(prefix)
    {
        return Ok(rejected(message::network_excluded(prefix)));
    }
    let mut rows = rows::segments(tables)?;
    rows.retain(|row| {
        row.prefix == prefix.trunc().to_string() && (decide.zone.is_empty() || row.zone == decide.zone)
    });
    if rows.is_empty() {
        let zone = if decide.zone.is_empty() { String::new() } else { format!(" in zone {}", decide.zone) };
        let why = message::network_not_found(format!("{prefix}{zone}"))
            .followed_by(": `quire segments` lists what was found; other prefixes are named in the settings");
        return Ok(rejected(why));
    }
    let zones: Vec<String> = rows.iter().map(|row| row.zone.clone()).collect();
    let mut is_adopted = false;
    for mut row in rows {
        // The site's credentials are offered there from now on.
        is_adopted |= row.site_decision.is_some() && !decide.from_web_admin;
        let before = std::mem::replace(&mut row.decision, decide.decision.clone());
        row.site_decision = row.site_decision.or(Some(before)).filter(|_| decide.from_web_admin);
        row.decided_by.clone_from(&decide.by);
        row.decided_at_ms = at_ms;
        put(tables, &row);
    }
    resweep_units(tables, led_at_ms, (prefix, is_adopted), &zones)?;
    let what = describe(prefix, zones.join(", "));
    audit(tables, index, at_ms, &decide.by, what.text.clone());
    mark_changed(tables, index)?;
    Ok(changed(what))
}

/// Requests a sweep of the large IPv6 units around a segment. No plan cuts such a unit, so its owner has to
/// work out again which addresses to probe and which to skip. If the site has adopted the segment from the Web
/// Admin, the units inside it are swept too.
fn resweep_units(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    (inside, is_adopted): (IpNet, bool),
    zones: &[String],
) -> Result<(), TableError> {
    let is_affected = |prefix: IpNet| {
        network::is_neighbours_only(prefix) && prefix.contains(&inside)
            || is_adopted && inside.contains(&prefix)
    };
    for mut unit in rows::units(tables)? {
        let may_be_theirs = unit.zone == ANY_ZONE || zones.contains(&unit.zone);
        if may_be_theirs && unit.prefix.parse().is_ok_and(is_affected) {
            crate::store::rows::request_sweep(&mut unit, led_at_ms);
            tables.put(Table::Units, unit.unit.as_bytes(), &unit);
        }
    }
    Ok(())
}

/// A node that was removed sees nothing any more.
pub(crate) fn forget_node(tables: &mut Overlay<'_>, index: u64, node: NodeId) -> Result<(), TableError> {
    tables.delete(Table::Routers, &rows::surroundings_key(node));
    remove_paths(tables, |way| way.node == node.0)?;
    mark_changed(tables, index)
}

/// Links and routers are due anew.
pub(crate) fn explore_again(tables: &mut Overlay<'_>, index: u64, at_ms: u64) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    meta.explore_asked_at_ms = at_ms;
    meta.explored_index = index;
    rows::put_meta(tables, &meta);
    Ok(())
}

fn mark_changed(tables: &mut Overlay<'_>, index: u64) -> Result<(), TableError> {
    let mut meta = rows::meta(tables)?;
    meta.explored_index = index;
    rows::put_meta(tables, &meta);
    Ok(())
}

fn put_own(tables: &mut Overlay<'_>, at_ms: u64, member: &Member, own: &Surroundings) {
    let row = RouterRow {
        zone: member.zone.clone(),
        node: member.id,
        asked_at_ms: at_ms,
        answered_at_ms: at_ms,
        view: Some(own.clone()),
        ..RouterRow::default()
    };
    tables.put(Table::Routers, &rows::surroundings_key(NodeId(member.id)), &row);
}

fn put_router(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    member: &Member,
    report: &RouterReport,
) -> Result<(), TableError> {
    let key = rows::router_key(&member.zone, &report.address);
    let before: Option<RouterRow> = tables.row(Table::Routers, &key)?;
    if before.is_none() && is_full(tables, &member.zone)? {
        return Ok(());
    }
    let before = before.unwrap_or_default();
    let row = RouterRow {
        zone: member.zone.clone(),
        address: report.address.clone(),
        node: member.id,
        asked_at_ms: report.asked_at_ms,
        answered_at_ms: if report.view.is_some() { at_ms } else { before.answered_at_ms },
        settings_index: report.settings_index,
        // A router that is silent today still stands where it stood.
        view: report.view.clone().or(before.view),
        refusal: report.refusal.clone(),
        tried_round_ms: before.tried_round_ms,
        tried_under: before.tried_under,
        accepted: before.accepted,
    };
    tables.put(Table::Routers, &key, &row);
    Ok(())
}

/// Records that SNMPv3 users are about to be tried at a router. Only the node whose command commits may try
/// them, so each is tried once per round, whichever nodes die meanwhile.
pub(crate) fn apply_router_trial(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    trial: &RouterTrial,
) -> Result<Answer, TableError> {
    let Some(member) = rows::member(tables, NodeId(trial.node))? else {
        return Ok(refuse(format!("node {} is not a member", trial.node)));
    };
    if rows::query_settings_index(&rows::meta(tables)?) != trial.settings_index {
        return Ok(refuse("the settings are others by now"));
    }
    let key = rows::router_key(&member.zone, &trial.address);
    let before: Option<RouterRow> = tables.row(Table::Routers, &key)?;
    if before.is_none() && is_full(tables, &member.zone)? {
        return Ok(refuse(format!("zone {} has {MAX_ROUTERS} routers already", member.zone)));
    }
    let new = RouterRow { zone: member.zone, address: trial.address.clone(), ..RouterRow::default() };
    let row = before.unwrap_or(new);
    if trial.accepted > 0 {
        if row.tried_under == trial.settings_index {
            tables.put(Table::Routers, &key, &RouterRow { accepted: trial.accepted, ..row });
        }
        return Ok(Answer::Done(true));
    }

    // A round of a calendar that is ahead must not stand for all until then; nor one of a leader's that was.
    let round_ms = trial.round_ms.min(led_at_ms);
    let was_tried = (round_ms..=led_at_ms.saturating_add(CLOCK_TOLERANCE_MS)).contains(&row.tried_round_ms);
    if was_tried && row.tried_under == trial.settings_index {
        return Ok(refuse(format!("the users were tried at router {} in this round", trial.address)));
    }
    let row = RouterRow { tried_round_ms: round_ms, tried_under: trial.settings_index, accepted: 0, ..row };
    tables.put(Table::Routers, &key, &row);
    Ok(Answer::Done(true))
}

fn is_full(tables: &Overlay<'_>, zone: &str) -> Result<bool, TableError> {
    Ok(count(tables, Table::Routers, &rows::router_key(zone, ""))? >= MAX_ROUTERS)
}

/// Answers whether the segment is new.
fn put_segment(
    tables: &mut Overlay<'_>,
    at_ms: u64,
    member: &Member,
    found: &FoundSegment,
    has_room: bool,
) -> Result<bool, TableError> {
    let key = rows::segment_key(&member.zone, &found.prefix);
    let before: Option<SegmentRow> = tables.row(Table::Segments, &key)?;
    let is_new = before.is_none();
    if is_new && !has_room {
        return Ok(false);
    }
    let mut row = before.unwrap_or_else(|| SegmentRow {
        zone: member.zone.clone(),
        prefix: found.prefix.clone(),
        first_seen_ms: at_ms,
        ..SegmentRow::default()
    });
    row.ways.retain(|way| way.node != member.id);
    row.ways.push(SegmentWay { node: member.id, found: Some(found.clone()) });
    row.ways.sort_by_key(|way| way.node);
    put(tables, &row);
    Ok(is_new)
}

fn put(tables: &mut Overlay<'_>, row: &SegmentRow) {
    tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), row);
}

/// Removes the paths that `gone` selects. An undecided segment is deleted with its last path.
fn remove_paths(tables: &mut Overlay<'_>, gone: impl Fn(&SegmentWay) -> bool) -> Result<(), TableError> {
    for mut row in rows::segments(tables)? {
        let before = row.ways.len();
        row.ways.retain(|way| !gone(way));
        if row.ways.len() == before {
            continue;
        }
        match row.ways.is_empty() && row.decision.is_empty() && row.site_decision().is_empty() {
            true => tables.delete(Table::Segments, &rows::segment_key(&row.zone, &row.prefix)),
            false => put(tables, &row),
        }
    }
    Ok(())
}

/// Rows whose keys start with `prefix`.
fn count(tables: &Overlay<'_>, table: Table, prefix: &[u8]) -> Result<usize, TableError> {
    /// More than either table holds of a zone.
    const SCAN_LIMIT: usize = MAX_SEGMENTS + 1;
    tables.between(table, prefix, &prefix_end(prefix), SCAN_LIMIT).map(|rows| rows.len())
}
