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
        put_surroundings(tables, at_ms, &member, own);
    }
    for router in &report.routers {
        put_router(tables, at_ms, &member, router)?;
    }

    if !report.segments.is_empty() {
        let mut stored = count_rows(tables, Table::Segments, &rows::segment_key(&member.zone, ""))?;
        for found in &report.segments {
            let is_new = put_found_segment(tables, at_ms, &member, found, stored < MAX_SEGMENTS)?;
            stored += usize::from(is_new);
        }
    }
    if report.forget_before_ms > 0 {
        forget_stale(tables, &member, report.forget_before_ms)?;
    }

    mark_changed(tables, index)?;
    Ok(Answer::Done(true))
}

/// Removes the member's paths, and the routers of its zone, that were last seen before `before_ms`.
fn forget_stale(tables: &mut Overlay<'_>, member: &Member, before_ms: u64) -> Result<(), TableError> {
    let is_stale = |path: &SegmentWay| {
        path.node == member.id && path.found.as_ref().is_none_or(|found| found.seen_at_ms < before_ms)
    };
    remove_paths(tables, is_stale)?;

    for row in rows::routers(tables)? {
        let last_contact_ms = row.asked_at_ms.max(row.answered_at_ms);
        let is_router_of_zone = row.zone == member.zone && !row.address.is_empty();
        if is_router_of_zone && last_contact_ms < before_ms {
            tables.delete(Table::Routers, &rows::router_key(&row.zone, &row.address));
        }
    }
    Ok(())
}

/// Stores an operator's decision on a segment.
pub(crate) fn apply_decision(
    tables: &mut Overlay<'_>,
    index: u64,
    at_ms: u64,
    led_at_ms: u64,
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

    let is_large = prefix.max_prefix_len() == 32 && prefix.prefix_len() < MIN_V4_PREFIX_LEN;
    if decide.decision == ACCEPTED && is_large && !decide.confirm_large {
        let count = 1u64 << (32 - prefix.prefix_len());
        return Ok(rejected(message::network_needs_confirmation(prefix, count)));
    }
    if decide.decision == ACCEPTED && IpSet::of(&rows::excluded_prefixes(&rows::meta(tables)?)).covers(prefix)
    {
        return Ok(rejected(message::network_excluded(prefix)));
    }

    let mut matching = rows::segments(tables)?;
    matching.retain(|row| {
        row.prefix == prefix.trunc().to_string() && (decide.zone.is_empty() || row.zone == decide.zone)
    });
    if matching.is_empty() {
        let zone = if decide.zone.is_empty() { String::new() } else { format!(" in zone {}", decide.zone) };
        let reason = message::network_not_found(format!("{prefix}{zone}"))
            .followed_by(": `quire segments` lists what was found; other prefixes are named in the settings");
        return Ok(rejected(reason));
    }

    let zones: Vec<String> = matching.iter().map(|row| row.zone.clone()).collect();
    let mut is_adopted = false;
    for mut row in matching {
        // The site replaces a decision of the Web Admin, so its credentials are offered there from now on.
        is_adopted |= row.site_decision.is_some() && !decide.from_web_admin;

        // `site_decision` keeps the site's own decision while the Web Admin overrides it.
        let before = std::mem::replace(&mut row.decision, decide.decision.clone());
        if !decide.from_web_admin {
            row.site_decision = None;
        } else if row.site_decision.is_none() {
            row.site_decision = Some(before);
        }

        row.decided_by.clone_from(&decide.by);
        row.decided_at_ms = at_ms;
        put_segment(tables, &row);
    }
    resweep_units(tables, led_at_ms, prefix, is_adopted, &zones)?;

    let description = describe(prefix, zones.join(", "));
    audit(tables, index, at_ms, &decide.by, description.text.clone());
    mark_changed(tables, index)?;
    Ok(changed(description))
}

/// Requests a sweep of the large IPv6 units around a segment. No plan cuts such a unit, so its owner has to
/// work out again which addresses to probe and which to skip. If the site has adopted the segment from the Web
/// Admin, the units inside it are swept too.
fn resweep_units(
    tables: &mut Overlay<'_>,
    led_at_ms: u64,
    segment: IpNet,
    is_adopted: bool,
    zones: &[String],
) -> Result<(), TableError> {
    let is_affected = |prefix: IpNet| {
        (network::is_neighbours_only(prefix) && prefix.contains(&segment))
            || (is_adopted && segment.contains(&prefix))
    };

    for mut unit in rows::units(tables)? {
        let may_be_in_zones = unit.zone == ANY_ZONE || zones.contains(&unit.zone);
        if may_be_in_zones && unit.prefix.parse().is_ok_and(is_affected) {
            rows::request_sweep(&mut unit, led_at_ms);
            tables.put(Table::Units, unit.unit.as_bytes(), &unit);
        }
    }
    Ok(())
}

/// Deletes the links of a removed node, and its paths to segments.
pub(crate) fn forget_node(tables: &mut Overlay<'_>, index: u64, node: NodeId) -> Result<(), TableError> {
    tables.delete(Table::Routers, &rows::surroundings_key(node));
    remove_paths(tables, |path| path.node == node.0)?;
    mark_changed(tables, index)
}

/// Starts a new round of exploration, in which all links and routers are due.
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

fn put_surroundings(tables: &mut Overlay<'_>, at_ms: u64, member: &Member, own: &Surroundings) {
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
        // A silent router keeps the view of its last answer.
        view: report.view.clone().or(before.view),
        refusal: report.refusal.clone(),
        tried_round_ms: before.tried_round_ms,
        tried_under: before.tried_under,
        accepted: before.accepted,
        accepted_number: before.accepted_number,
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
        return Ok(refuse("the settings have changed meanwhile"));
    }

    let key = rows::router_key(&member.zone, &trial.address);
    let before: Option<RouterRow> = tables.row(Table::Routers, &key)?;
    if before.is_none() && is_full(tables, &member.zone)? {
        return Ok(refuse(format!("zone {} has {MAX_ROUTERS} routers already", member.zone)));
    }
    let new = RouterRow { zone: member.zone, address: trial.address.clone(), ..RouterRow::default() };
    let row = before.unwrap_or(new);

    // The node reports which user the router accepted.
    if trial.accepted > 0 || trial.accepted_number > 0 {
        if row.tried_under == trial.settings_index {
            let row = RouterRow { accepted: trial.accepted, accepted_number: trial.accepted_number, ..row };
            tables.put(Table::Routers, &key, &row);
        }
        return Ok(Answer::Done(true));
    }

    // Cap the round at the leader's time, so that a node whose clock is ahead cannot block all rounds until then. For
    // the same reason, a stored round in the future, from a leader whose clock was ahead, does not count.
    let round_ms = trial.round_ms.min(led_at_ms);
    let was_tried = (round_ms..=led_at_ms.saturating_add(CLOCK_TOLERANCE_MS)).contains(&row.tried_round_ms);
    if was_tried && row.tried_under == trial.settings_index {
        return Ok(refuse(format!("the users were tried at router {} in this round", trial.address)));
    }
    let row = RouterRow {
        tried_round_ms: round_ms,
        tried_under: trial.settings_index,
        accepted: 0,
        accepted_number: 0,
        ..row
    };
    tables.put(Table::Routers, &key, &row);
    Ok(Answer::Done(true))
}

fn is_full(tables: &Overlay<'_>, zone: &str) -> Result<bool, TableError> {
    Ok(count_rows(tables, Table::Routers, &rows::router_key(zone, ""))? >= MAX_ROUTERS)
}

/// Stores the member's path to a segment. Returns whether a row was added.
fn put_found_segment(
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

    row.ways.retain(|path| path.node != member.id);
    row.ways.push(SegmentWay { node: member.id, found: Some(found.clone()) });
    row.ways.sort_by_key(|path| path.node);
    put_segment(tables, &row);
    Ok(is_new)
}

fn put_segment(tables: &mut Overlay<'_>, row: &SegmentRow) {
    tables.put(Table::Segments, &rows::segment_key(&row.zone, &row.prefix), row);
}

/// Removes the paths that `is_gone` selects. An undecided segment is deleted with its last path.
fn remove_paths(tables: &mut Overlay<'_>, is_gone: impl Fn(&SegmentWay) -> bool) -> Result<(), TableError> {
    for mut row in rows::segments(tables)? {
        let before = row.ways.len();
        row.ways.retain(|path| !is_gone(path));
        if row.ways.len() == before {
            continue;
        }

        if row.ways.is_empty() && row.decision.is_empty() && row.site_decision().is_empty() {
            tables.delete(Table::Segments, &rows::segment_key(&row.zone, &row.prefix));
        } else {
            put_segment(tables, &row);
        }
    }
    Ok(())
}

/// Counts the rows whose keys start with `prefix`.
fn count_rows(tables: &Overlay<'_>, table: Table, prefix: &[u8]) -> Result<usize, TableError> {
    /// More rows than either table holds for one zone.
    const SCAN_LIMIT: usize = MAX_SEGMENTS + 1;
    tables.between(table, prefix, &prefix_end(prefix), SCAN_LIMIT).map(|rows| rows.len())
}
