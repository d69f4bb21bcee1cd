//! JSON rendering of the replicated tables, as in `docs/api.md`, for the API, the pages and the command line.
//!
//! `status` shows on any node which members are alive, without asking a peer. The leader's claim renewals
//! carry the members that it hears and the state of the upstream link, so every node knows both a second
//! later.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use prost::Message;
use quire_coordinator::identity::lookup;
use quire_coordinator::metering::history;
use quire_coordinator::raft::timing::{ELECTION_BEATS, NodeLatency, max_silence_ms};
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::DiscoverySettings;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _, key_after};
use quire_proto::id::{Millis, NodeId};
use quire_proto::reading::Status;
use quire_proto::store::{AuditRow, DeviceRow, Member, Meta, Reach, ReachRow, ReadingRow, UnitRow};
use quire_proto::{address, convert};
use serde_json::{Value, json};

use crate::clock;
use crate::cluster::{Cluster, RaftRole, RaftStatus};
use crate::device::{DeviceListingInfo, device_json};
use crate::doctor::wrong_clocks;

/// Names by node id.
pub(crate) type NodeNames = BTreeMap<u64, String>;

/// The names of all members, and of those that were removed and once read devices.
pub(crate) fn node_names(tables: &impl TableRead) -> Result<NodeNames, TableError> {
    let mut names: NodeNames =
        rows::members(tables)?.into_iter().map(|member| (member.id, member.name)).collect();
    for (key, _) in tables.range(Table::Recorded, &[], usize::MAX)? {
        let id = key.as_ref().try_into().map_or(0, u64::from_be_bytes);
        if !names.contains_key(&id)
            && let Some(name) = rows::former_name(tables, NodeId(id))?
        {
            names.insert(id, name);
        }
    }
    Ok(names)
}

/// A node's name, or its id in parentheses if the name is no longer known.
pub(super) fn node_name(names: &NodeNames, id: u64) -> Value {
    match names.get(&id) {
        Some(name) => json!(name),
        None if id == 0 => Value::Null,
        None => json!(format!("({id})")),
    }
}

/// Removes an object's null fields: unknown values are left out.
pub(super) fn without_nulls(mut object: Value) -> Value {
    if let Some(object) = object.as_object_mut() {
        object.retain(|_, value| !value.is_null());
    }
    object
}

/// `None` for an empty string.
pub(super) fn non_empty(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

/// Formats a time as RFC 3339. `None` for 0, which means never.
pub(super) fn timestamp(at_ms: u64) -> Option<String> {
    (at_ms > 0).then(|| Millis(at_ms).rfc3339())
}

/// `status`.
pub(crate) fn status(cluster: &Cluster) -> Result<Value, TableError> {
    let tables = cluster.view();
    let standing = cluster.watch_status().borrow().clone();
    let meta = rows::meta(&tables)?;
    let members = rows::members(&tables)?;
    let names: NodeNames = members.iter().map(|member| (member.id, member.name.clone())).collect();
    let units = rows::units(&tables)?;
    let me = cluster.me();
    let witness = members.iter().any(|member| member.id == me.id.0 && member.witness);
    // Raft names the last one that it heard, also long after that one died.
    let leader = standing.leader.filter(|_| standing.quorum);
    let unassigned = units.iter().filter(|unit| unit.node == 0).count();
    let settings = cluster.settings().ok().flatten().unwrap_or_default();
    let (discovery, now) = (&settings.discovery, clock::now());
    let due = units.iter().filter(|unit| unit.node > 0 && progress::is_due(unit, &discovery.schedule, now));
    // What the last leader said is old news.
    let clocks = if standing.quorum { wrong_clocks(&meta, &members) } else { Vec::new() };
    let members: Vec<Value> = members.iter().map(|m| member(cluster, m, &meta, &standing, &units)).collect();
    Ok(without_nulls(json!({
        "cluster": meta.cluster_name,
        "node": me.name,
        "role": role_word(standing.role, witness),
        "leader": leader.map(|leader| node_name(&names, leader.0)),
        "term": standing.term,
        "applied": standing.applied,
        "quorum": standing.quorum,
        "timing": timing(cluster),
        "wrong_clocks": (!clocks.is_empty()).then_some(clocks),
        "members": members,
        "units": units.len(),
        "unassigned": unassigned,
        "devices": rows::active_device_count(&meta),
        "expired": meta.expired,
        "alerts": meta.alerts_open,
        "plan_epoch": meta.plan_epoch,
        "cluster_version": meta.cluster_version,
        "sweeps": sweeps(due, discovery, standing.quorum),
        "upstream": upstream(&meta, &names, standing.quorum),
    })))
}

/// How long Raft waits, and what was measured here.
fn timing(cluster: &Cluster) -> Value {
    let (beat, own) = (cluster.timing().heartbeat.beat_ms(), cluster.timing().own_measurements());
    without_nulls(json!({
        "heartbeat_ms": beat,
        "election_ms": [beat * ELECTION_BEATS.0, beat * ELECTION_BEATS.1],
        "silence_ms": max_silence_ms(beat),
        "fsync_p99_ms": milliseconds(own.fsync_us),
    }))
}

/// With a tenth; nothing where it is not known.
fn milliseconds(us: u64) -> Option<f64> {
    (us > 0).then(|| us.div_ceil(100) as f64 / 10.0)
}

fn role_word(role: RaftRole, witness: bool) -> &'static str {
    match role {
        RaftRole::Leader => "leader",
        RaftRole::Learner => "learner",
        RaftRole::Follower | RaftRole::Candidate if witness => "witness",
        RaftRole::Follower | RaftRole::Candidate => "follower",
    }
}

fn upstream(meta: &Meta, names: &NodeNames, quorum: bool) -> Value {
    let mut link = meta.link.clone().unwrap_or_default();
    if !quorum {
        // What the last leader said is old news; nobody can hold a claim now, as far as this node sees.
        link.detail = "no quorum".to_owned();
        if link.state == "connected" {
            link.state = "connecting".to_owned();
        }
    }
    let state = match (&meta.upstream, link.state.as_str()) {
        (None, _) => "disabled",
        (Some(_), "") => "connecting",
        (Some(_), state) => state,
    };
    without_nulls(json!({
        "state": state,
        "mode": non_empty(&link.mode).unwrap_or("service"),
        "mode_by": non_empty(&meta.upstream_mode).map(|_| "web admin"),
        "holder": node_name(names, meta.claim_node),
        "epoch": meta.claim_epoch,
        "acked": meta.outbox_acked,
        "pending": rows::outbox_pending(meta),
        "detail": non_empty(&link.detail),
        "proxy": meta.upstream_proxy.as_ref().map(|proxy| &proxy.url),
    }))
}

fn member(
    cluster: &Cluster,
    member: &Member,
    meta: &Meta,
    standing: &RaftStatus,
    units: &[UnitRow],
) -> Value {
    let id = NodeId(member.id);
    let heard = rows::node_liveness(meta, member.id);
    let own = units.iter().filter(|unit| unit.node == member.id);
    let role = match () {
        () if member.witness => "witness",
        () if standing.voters.contains(&id) => "voter",
        () => "learner",
    };
    // The leader tells the others with its claim; what a node measured itself, it knows.
    let told = heard.map_or_else(NodeLatency::default, |heard| NodeLatency {
        fsync_us: heard.fsync_us,
        rtt_us: heard.rtt_us,
    });
    let measured = if told == NodeLatency::default() {
        cluster.timing().measurements_of(id, cluster.me().id)
    } else {
        told
    };
    without_nulls(json!({
        "name": member.name,
        "id": member.id,
        "address": member.address,
        "zone": member.zone,
        "role": role,
        "alive": cluster.is_alive(meta, id),
        "units": own.clone().count(),
        "devices": own.map(|unit| u64::from(unit.devices)).sum::<u64>(),
        // What the last leader said is old news.
        "lag": heard.filter(|_| standing.quorum).map(|heard| heard.lag),
        "version": member.release(),
        "draining": member.draining,
        "capabilities": member.capabilities,
        "trouble": non_empty(&member.trouble),
        "fsync_p99_ms": milliseconds(measured.fsync_us),
        "rtt_p99_ms": milliseconds(measured.rtt_us),
    }))
}

/// A row as it is stored.
pub(super) fn decode<M: Message + Default>(table: Table, stored: &Bytes) -> Result<M, TableError> {
    M::decode(stored.clone()).map_err(|reason| TableError::Damaged { table, reason })
}

/// A row of `units` and `plan`.
pub(crate) fn unit(_: &[u8], stored: &Bytes, names: &NodeNames) -> Result<Option<Value>, TableError> {
    let row: UnitRow = decode(Table::Units, stored)?;
    let sweep = row.sweep.clone().unwrap_or_default();
    let state = match () {
        () if row.node == 0 => "unassigned",
        () if sweep.total > 0 && !sweep.finished => "sweeping",
        () if row.swept_at_ms > 0 => "swept",
        () => "waiting",
    };
    let coverage = match sweep.total {
        // Nobody but routers, which were asked before.
        0 if sweep.finished => 1.0,
        0 => 0.0,
        total => f64::from(sweep.done) / f64::from(total),
    };
    Ok(Some(without_nulls(json!({
        "unit": row.unit,
        "zone": row.zone,
        "segment": row.prefix,
        "hops": row.hops,
        "node": node_name(names, row.node),
        "epoch": row.epoch,
        "cost": row.cost,
        "state": state,
        "swept_at": timestamp(row.swept_at_ms),
        "coverage": (coverage * 1000.0).round() / 1000.0,
        "devices": row.devices,
        "responders": sweep.responders,
        "seconds_left": progress::seconds_left(&row, clock::now()),
    }))))
}

/// A row of `devices`: of those that are in the reports.
pub(crate) fn device(_: &[u8], stored: &Bytes, names: &NodeNames) -> Result<Option<Value>, TableError> {
    let row: DeviceRow = decode(Table::Devices, stored)?;
    Ok((row.expired_at_ms == 0).then(|| device_row(&row, names)))
}

/// A row of `devices --all`.
pub(crate) fn device_including_expired(
    _: &[u8],
    stored: &Bytes,
    names: &NodeNames,
) -> Result<Option<Value>, TableError> {
    Ok(Some(device_row(&decode(Table::Devices, stored)?, names)))
}

/// Devices as a page shows them, by zone and address: those from a place on that `keep` chooses, and the place of the
/// next page.
fn devices_page(
    tables: &impl TableRead,
    from: &[u8],
    most: usize,
    mut keep: impl FnMut(&Value) -> bool,
) -> Result<(Vec<Value>, Option<Vec<u8>>), TableError> {
    /// Devices looked at for one page, so that a rare word holds up nobody: some 200 ms.
    const LOOKED_AT: usize = 20_000;
    /// Places fetched at a time.
    const FETCH: usize = 256;
    let names = node_names(tables)?;
    let (mut devices, mut from, mut looked) = (Vec::new(), from.to_vec(), 0);
    loop {
        let places = tables.range(Table::Places, &from, FETCH)?;
        let last = places.len() < FETCH;
        for (place, id) in places {
            if devices.len() >= most || looked >= LOOKED_AT {
                return Ok((devices, Some(place.to_vec())));
            }
            looked += 1;
            let row = tables.row::<DeviceRow>(Table::Devices, &id)?;
            if let Some(row) = row.filter(|row| row.expired_at_ms == 0) {
                devices.extend(Some(device_row(&row, &names)).filter(|device| keep(device)));
            }
            from = key_after(&place);
        }
        if last {
            return Ok((devices, None));
        }
    }
}

/// Like [`devices_page`], for a search. A device that `query` names by id, address or serial number is found
/// at once, however many others come before it.
pub(crate) fn search_devices(
    tables: &impl TableRead,
    from: &[u8],
    most: usize,
    (query, keep): (&str, impl FnMut(&Value) -> bool),
) -> Result<(Vec<Value>, Option<Vec<u8>>), TableError> {
    let (mut devices, next) = devices_page(tables, from, most, keep)?;
    if devices.is_empty()
        && from.is_empty()
        && next.is_some()
        && let Ok(id) = lookup::find_device(tables, query, false)?
    {
        devices.extend(one_device(tables, &id)?);
    }
    Ok((devices, next))
}

/// One device with all its meters, where it is known.
pub(crate) fn one_device(tables: &impl TableRead, id: &str) -> Result<Option<Value>, TableError> {
    let Some(row) = tables.row::<DeviceRow>(Table::Devices, id.as_bytes())? else { return Ok(None) };
    let mut device = device_row(&row, &node_names(tables)?);
    device["meters"] = super::devices::meters_json(&row);
    Ok(Some(device))
}

pub(super) fn device_row(row: &DeviceRow, names: &NodeNames) -> Value {
    let mut reading = convert::decode(&row.reading).unwrap_or_default();
    reading.status = rows::status(row, reading.status);
    super::devices::apply_overrides(row, &mut reading);
    let first_seen = Millis(row.first_seen_ms).rfc3339();
    let last_seen = Millis(row.last_seen_ms).rfc3339();
    let metered_at = timestamp(row.metered_at_ms);
    let addresses: Vec<IpAddr> = row.addresses.iter().filter_map(|address| ip(address)).collect();
    let place = DeviceListingInfo {
        id: Some(&row.id),
        address: ip(&row.address),
        index: address::parse_endpoint(&row.address).map_or(0, |(_, index)| index),
        addresses: &addresses,
        zone: Some(&row.zone),
        node: names.get(&row.node).map(String::as_str),
        hops: row.hops.and_then(|hops| u8::try_from(hops).ok()),
        first_seen: Some(&first_seen),
        last_seen: Some(&last_seen),
        metered_at: metered_at.as_deref(),
        web_problem: Some(row.web_problem.as_str()).filter(|problem| !problem.is_empty()),
    };
    let mut device = device_json(&place, &reading);
    super::devices::add_history(row, &mut device);
    device
}

fn ip(address: &str) -> Option<IpAddr> {
    address::socket(address).map(|at| at.ip())
}

/// A row of `readings`.
pub(crate) fn reading(_: &[u8], stored: &Bytes, names: &NodeNames) -> Result<Option<Value>, TableError> {
    Ok(Some(reading_json(&decode(Table::Readings, stored)?, names)))
}

/// The readings of one device, latest first; at most `limit`.
pub(crate) fn readings_of(
    tables: &impl TableRead,
    device: &str,
    limit: usize,
) -> Result<Vec<Value>, TableError> {
    let names = node_names(tables)?;
    Ok(history::device_readings(tables, device, limit)?.iter().map(|row| reading_json(row, &names)).collect())
}

fn reading_json(row: &ReadingRow, names: &NodeNames) -> Value {
    let reading = convert::decode(&row.reading).unwrap_or_default();
    without_nulls(json!({
        "id": row.id,
        "device": row.device,
        "unit": row.unit,
        "at": Millis(row.at_ms).rfc3339(),
        "node": node_name(names, row.node),
        "epoch": row.epoch,
        "counters": reading.counters,
        "supplies": reading.supplies,
        "status": reading.status.map(Status::word),
        "late": row.late.then_some(true),
    }))
}

/// `reachability`: node by segment, with what each node said last.
pub(crate) fn reachability(
    tables: &impl TableRead,
    lives: impl Fn(NodeId) -> bool,
) -> Result<Vec<Value>, TableError> {
    let names = node_names(tables)?;
    Ok(rows::reaches(tables)?.into_iter().filter_map(|row| reach_json(row, &names, &lives)).collect())
}

/// A row of `reachability`. A node that is down reaches nothing.
pub(super) fn reach_json(row: ReachRow, names: &NodeNames, lives: impl Fn(NodeId) -> bool) -> Option<Value> {
    let (reach, alive) = (row.reach?, lives(NodeId(row.node)));
    Some(without_nulls(json!({
        "node": node_name(names, row.node),
        "alive": alive,
        "segment": reach.segment,
        "reachable": alive && reach.reachable,
        "silent": reach.silent.then_some(true),
        "hops": reach.hops,
        "links": (!reach.links.is_empty()).then_some(&reach.links),
        "rtt_ms": rtt_ms(&reach),
        "lost_percent": lost_percent(&reach),
        "measured_at": timestamp(reach.measured_at_ms),
    })))
}

/// How long answers take on a way.
pub(super) fn rtt_ms(reach: &Reach) -> Option<f64> {
    reach.rtt_us.and_then(|us| milliseconds(us.into()))
}

/// How many packets are lost on a way.
pub(super) fn lost_percent(reach: &Reach) -> Option<f64> {
    reach.loss_per_mille.map(|loss| f64::from(loss) / 10.0)
}

/// A row of `events`.
pub(crate) fn event(_: &[u8], stored: &Bytes, names: &NodeNames) -> Result<Option<Value>, TableError> {
    Ok(Some(super::devices::event_json(&decode(Table::Events, stored)?, names)))
}

/// A row of `audit`.
pub(crate) fn audit(key: &[u8], stored: &Bytes, _: &NodeNames) -> Result<Option<Value>, TableError> {
    let row: AuditRow = decode(Table::Audit, stored)?;
    let index = key.try_into().map_or(0, u64::from_be_bytes);
    let at = Millis(row.at_ms).rfc3339();
    Ok(Some(json!({"index": index, "at": at, "by": row.by, "what": row.what})))
}

/// How far the sweeps of these units are. Without quorum none goes on, so nobody knows how long they take.
pub(crate) fn sweeps<'a>(
    due: impl IntoIterator<Item = &'a UnitRow>,
    discovery: &DiscoverySettings,
    quorum: bool,
) -> Value {
    let progress = progress::summarize(due, discovery);
    without_nulls(json!({
        "units": progress.units,
        "addresses": progress.addresses,
        "done": progress.done,
        "seconds_left": progress.seconds_left.filter(|_| quorum),
    }))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::store::command::Kind;
    use quire_proto::store::outcome::Result as Answer;
    use quire_proto::store::{Claim, CreateToken, Heard, Join, Record, RemoveMember, SweepMark};

    use super::*;
    use crate::cluster::tests::init;

    async fn propose(cluster: &Cluster, kind: Kind) -> Option<Answer> {
        cluster.propose(kind, Duration::from_secs(20)).await.unwrap().result
    }

    /// Lets `n2` in, and answers its id.
    async fn let_in(cluster: &Cluster) -> u64 {
        let secret = Bytes::from(vec![7; 32]);
        let token = CreateToken {
            id: "t".into(),
            secret_sha256: secret.clone(),
            expires_at_ms: u64::MAX,
            ..CreateToken::default()
        };
        propose(cluster, Kind::CreateToken(token)).await;
        let member = Member {
            name: "n2".into(),
            address: "127.0.0.2:1".into(),
            cluster_version: quire_proto::CLUSTER_VERSION,
            ..Member::default()
        };
        let join = Join { token_id: "t".into(), token_secret_sha256: secret, member: Some(member) };
        let Some(Answer::Node(node)) = propose(cluster, Kind::Join(join)).await else { panic!("not let in") };
        node
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn what_a_removed_node_read_keeps_its_name() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = let_in(&cluster).await;
        propose(&cluster, Kind::Record(Record { node, ..Record::default() })).await;
        propose(&cluster, Kind::RemoveMember(RemoveMember { id: node, by: "operator".into() })).await;
        assert_eq!(rows::members(&cluster.view()).unwrap().len(), 1);
        let names = node_names(&cluster.view()).unwrap();
        assert_eq!([1, node, 99].map(|id| node_name(&names, id)), [json!("n1"), json!("n2"), json!("(99)")]);
        cluster.shutdown().await;
    }

    #[test]
    fn a_sweep_of_a_unit_without_hosts_is_complete_when_it_has_ended() {
        let coverage = |finished, total, done| {
            let sweep = Some(SweepMark { finished, total, done, ..SweepMark::default() });
            let row = UnitRow { sweep, ..UnitRow::default() };
            unit(&[], &row.encode_to_vec().into(), &NodeNames::new()).unwrap().unwrap()["coverage"].as_f64()
        };
        assert_eq!((coverage(false, 0, 0), coverage(true, 0, 0)), (Some(0.0), Some(1.0)));
        assert_eq!(coverage(false, 4, 1), Some(0.25));
    }

    #[test]
    fn who_is_named_is_found_behind_any_number_of_others() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for n in 0..=20_000 {
                let (id, address) = (format!("d{n}"), format!("10.0.{}.{}:161", n / 256, n % 256));
                tables.put_bytes(
                    Table::Places,
                    &rows::address_index_key("any", &address, &id),
                    id.clone().into(),
                );
                let row = DeviceRow { id, address, ..DeviceRow::default() };
                tables.put(Table::Devices, row.id.as_bytes(), &row);
            }
        });
        let found = |query: &str| {
            let keep = |device: &Value| device["id"] == query;
            let (devices, next) = search_devices(&tables, &[], 10, (query, keep)).unwrap();
            (devices.iter().map(|device| device["id"].to_string()).collect::<Vec<_>>(), next.is_some())
        };
        assert_eq!(found("d20000"), (vec!["\"d20000\"".to_owned()], true));
        assert_eq!(found("nobody"), (Vec::new(), true));
    }

    #[test]
    fn a_node_that_is_down_reaches_nothing() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for node in [1, 2] {
                let reach = Reach { segment: "10.1.0.0/24".into(), reachable: true, ..Reach::default() };
                let key = rows::reach_key(NodeId(node), &reach.segment);
                tables.put(Table::Reach, &key, &ReachRow { node, reach: Some(reach) });
            }
        });
        let said = reachability(&tables, |node| node == NodeId(1)).unwrap();
        let said: Vec<_> = said.iter().map(|way| (way["alive"].clone(), way["reachable"].clone())).collect();
        assert_eq!(said, [true, false].map(|lives| (json!(lives), json!(lives))));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn how_far_a_member_lags_is_known_only_while_it_is_heard() {
        let dir = tempfile::TempDir::new().unwrap();
        let cluster = init(&dir, "n1").await;
        let node = let_in(&cluster).await;
        cluster.watch_status().wait_for(|now| now.quorum).await.map(drop).unwrap();
        let lag = || status(&cluster).unwrap()["members"][1].get("lag").cloned();
        assert_eq!(lag(), None, "nobody has heard of it");
        let heard = vec![Heard { node, lag: 7, ..Heard::default() }];
        propose(&cluster, Kind::Claim(Claim { node: 1, heard, ..Claim::default() })).await;
        assert_eq!(lag(), Some(json!(7)));
        cluster.shutdown().await;
    }
}
