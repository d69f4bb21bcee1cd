//! Invariants over the recorded history of a run, which hold whatever faults occurred.
//!
//! Each invariant is one function, and is itself tested with a forged history on which it must fail. The
//! simulation checks the same invariants (`tests/sim/src/checks/mod.rs`) and can observe more.
//!
//! A node's database is opened read-only at each of its deaths and at the end. `state::apply` brings each
//! node's tables up to the newest log entry, and all tables must then be identical.

use super::history::{History, HistoryEventKind};
use anyhow::{Result, bail, ensure};
use prost::Message as _;
use quire_coordinator::state;
use quire_coordinator::store::tables::{MemoryTables, Overlay, Table, TableRead as _};
use quire_node::sim::StoppedNodeDump;
use quire_proto::store::Command;
use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

/// Packets that a node may send ahead of its even rate (docs/benchmarks.md).
const BURST_PACKETS: u64 = 4;
/// Packets that a node may send on one reading of its clock.
const MAX_BATCH_PACKETS: usize = BURST_PACKETS as usize + 1;
/// The engine's shortest retransmission timeout (`node/snmp/src/rate/retransmit.rs`), less a margin for the
/// difference between its clock and the capture's.
const MIN_RETRANSMIT_DELAY: Duration = Duration::from_millis(190);
/// Time from the end of an accident until all nodes know who is alive, which determines their shares of the
/// rate.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How much later than the others a node may receive new settings.
const SETTINGS_DELAY: Duration = Duration::from_secs(1);

/// Checks every invariant, and returns how many observations of each kind were checked.
pub fn all(history: &History) -> Result<BTreeMap<&'static str, u64>> {
    let mut counts = BTreeMap::new();
    counts.insert("claims", each_claim_has_one_holder(history)?);
    counts.insert("grants", each_grant_has_one_owner(history)?);
    counts.insert("looks at nodes", tables_never_go_back(history)?);

    counts.insert("links accepted", link_epochs_never_decrease(history)?);
    counts.insert("readings upstream", each_reading_is_upstream_once(history)?);
    readings_arrive_in_sequence(history)?;
    counts.insert("readings that nodes showed", no_reading_is_lost(history)?);
    upstream_readings_were_committed(history)?;
    counts.insert("tables compared", identical_tables_at_identical_index(&history.databases)?);

    counts.insert("packets to devices", no_excluded_address_is_probed(history)?);
    packet_rate_is_respected(history)?;
    counts.insert("answers of devices", one_request_at_a_time(history)?);
    devices_receive_only_read_requests(history)?;
    Ok(counts)
}

/// All nodes name the same holder for a claim, so no node plans or sends under another node's epoch.
pub fn each_claim_has_one_holder(history: &History) -> Result<u64> {
    let mut holders: BTreeMap<u64, &str> = BTreeMap::new();
    for event in &history.events {
        let HistoryEventKind::Status { claim, holder, .. } = &event.kind else { continue };
        if *claim > 0 {
            let first = *holders.entry(*claim).or_insert(holder);
            ensure!(
                first == holder,
                "claim {claim} is held by {first}, but by {holder} according to {}",
                event.node
            );
        }
    }
    Ok(holders.len() as u64)
}

/// Two grants of one unit never share an epoch.
pub fn each_grant_has_one_owner(history: &History) -> Result<u64> {
    let mut owners: BTreeMap<(&str, u64), &str> = BTreeMap::new();
    for event in &history.events {
        let HistoryEventKind::Unit { unit, owner, epoch } = &event.kind else { continue };
        let first = *owners.entry((unit, *epoch)).or_insert(owner);
        ensure!(
            first == owner,
            "unit {unit} is owned by {first} under epoch {epoch}, but by {owner} according to {}",
            event.node
        );
    }
    Ok(owners.len() as u64)
}

/// A node never loses what it has applied, even in a crash: neither its applied index nor the epoch of any unit
/// decreases.
pub fn tables_never_go_back(history: &History) -> Result<u64> {
    let mut observations = 0;
    let mut applied_indexes: BTreeMap<&str, u64> = BTreeMap::new();
    let mut epochs: BTreeMap<(&str, &str), u64> = BTreeMap::new();

    for event in &history.events {
        let (now, before) = match &event.kind {
            HistoryEventKind::Status { applied, .. } => {
                (*applied, applied_indexes.entry(&event.node).or_default())
            }
            HistoryEventKind::Unit { unit, epoch, .. } => {
                (*epoch, epochs.entry((&event.node, unit)).or_default())
            }
            HistoryEventKind::Reading { .. } | HistoryEventKind::Started | HistoryEventKind::Fault { .. } => {
                continue;
            }
        };

        observations += 1;
        ensure!(now >= *before, "{} goes back from {before} to {now}: {:?}", event.node, event.kind);
        *before = now;
    }
    Ok(observations)
}

/// The Web Admin never accepts a link under a lower epoch than before, nor from two nodes under one epoch.
pub fn link_epochs_never_decrease(history: &History) -> Result<u64> {
    for pair in history.links.windows(2) {
        let [before, now] = pair else { continue };
        let is_valid = now.epoch > before.epoch || (now.epoch == before.epoch && now.node == before.node);
        ensure!(is_valid, "the Web Admin accepts {now:?} after {before:?}");
    }
    Ok(history.links.len() as u64)
}

/// No reading is stored upstream twice, neither under its id nor under another sequence number.
pub fn each_reading_is_upstream_once(history: &History) -> Result<u64> {
    let mut ids = BTreeSet::new();
    for stored in &history.upstream {
        ensure!(!stored.id.is_empty(), "a reading without an id is upstream");
        ensure!(ids.insert(&stored.id), "reading {} is upstream twice", stored.id);
    }

    ensure!(history.duplicate_log_lines.is_empty(), "{:?}", history.duplicate_log_lines);
    Ok(ids.len() as u64)
}

/// Readings arrive in the order of their sequence numbers, whichever node sent them.
pub fn readings_arrive_in_sequence(history: &History) -> Result<()> {
    for pair in history.upstream.windows(2) {
        let [before, now] = pair else { continue };
        ensure!(now.seq > before.seq, "reading {now:?} arrived after {before:?}");
    }
    Ok(())
}

/// Every reading that a node ever listed is upstream in the end.
pub fn no_reading_is_lost(history: &History) -> Result<u64> {
    let upstream: BTreeSet<&str> = history.upstream.iter().map(|stored| stored.id.as_str()).collect();

    let mut shown = 0;
    for event in &history.events {
        let HistoryEventKind::Reading { id } = &event.kind else { continue };
        shown += 1;
        ensure!(
            upstream.contains(id.as_str()),
            "{} showed reading {id} after {:.3} s, and it is not upstream",
            event.node,
            event.at.as_secs_f64()
        );
    }
    Ok(shown)
}

/// Every reading upstream is or was in a node's tables: a reading that only its collector knew never gets there.
pub fn upstream_readings_were_committed(history: &History) -> Result<()> {
    let shown = history.events.iter().filter_map(|event| match &event.kind {
        HistoryEventKind::Reading { id } => Some(id.as_str()),
        HistoryEventKind::Status { .. }
        | HistoryEventKind::Unit { .. }
        | HistoryEventKind::Started
        | HistoryEventKind::Fault { .. } => None,
    });
    let mut known: BTreeSet<String> = shown.map(str::to_owned).collect();
    for (_, database) in &history.databases {
        // A reading's key is an 8-byte time, followed by its id.
        let rows = database.tables.range(Table::Readings, &[], usize::MAX)?.into_iter();
        known.extend(rows.filter_map(|(key, _)| Some(String::from_utf8_lossy(key.get(8..)?).into_owned())));
    }

    for stored in &history.upstream {
        ensure!(known.contains(&stored.id), "no node ever showed {stored:?}, which is upstream");
    }
    Ok(())
}

/// The tables are a function of the log alone. All captured databases agree on the log entries that they have
/// applied, and have identical tables once the entries that they lack are applied too.
pub fn identical_tables_at_identical_index(databases: &[(String, StoppedNodeDump)]) -> Result<u64> {
    let end = databases.iter().map(|(_, database)| database.applied).max().unwrap_or(0);
    let mut log = BTreeMap::new();
    for (node, database) in databases {
        // Entries after the applied index may never have been committed.
        for (index, command) in database.log.range(..=database.applied) {
            let first = log.entry(*index).or_insert(command);
            ensure!(*first == command, "{node} has another entry at {index} than others");
        }
    }

    let mut reference: Option<(&str, MemoryTables)> = None;
    let mut count = 0;
    for (node, database) in databases {
        let Some(tables) = replay_to(database, end, &log)? else { continue };
        count += 1;
        match &reference {
            None => reference = Some((node, tables)),
            Some((other, expected)) => {
                ensure!(
                    *expected == tables,
                    "{node}, replayed from {}, has other tables at {end} than {other}",
                    database.applied
                );
            }
        }
    }
    Ok(count)
}

/// The tables after applying the entries up to `end`; `None` if the log no longer has them.
fn replay_to(
    database: &StoppedNodeDump,
    end: u64,
    log: &BTreeMap<u64, &Option<bytes::Bytes>>,
) -> Result<Option<MemoryTables>> {
    let mut tables = database.tables.clone();
    for index in database.applied + 1..=end {
        let Some(command) = log.get(&index) else { return Ok(None) };
        let Some(command) = command else { continue };
        // The node, too, skips an entry that it cannot decode (`cluster/raft/state_machine.rs`).
        let Ok(command) = Command::decode(command.clone()) else { continue };

        let mut overlay = Overlay::new(&tables);
        state::apply(&mut overlay, index, &command)?;
        let writes: Vec<_> = overlay.into_writes().collect();
        tables.commit(writes.into_iter());
    }
    Ok(Some(tables))
}

/// No packet goes to an excluded address once the settings that exclude it are in force.
pub fn no_excluded_address_is_probed(history: &History) -> Result<u64> {
    let Some(exclusion) = &history.excluded else { bail!("nothing was excluded") };
    let excluded: BTreeSet<_> = exclusion.addresses.iter().collect();
    let in_force_at = exclusion.since + SETTINGS_DELAY;

    for request in history.requests.iter().filter(|request| request.at >= in_force_at) {
        ensure!(!excluded.contains(&request.to), "{request:?}, which is excluded");
    }
    Ok(history.requests.len() as u64)
}

/// The highest packet count in any second, and the end of that second.
fn busiest_second(mut times: Vec<Duration>) -> (u64, Duration) {
    times.sort();

    let mut first = 0;
    let mut busiest = (0, Duration::ZERO);
    for (last, at) in times.iter().enumerate() {
        while *at - times[first] >= Duration::from_secs(1) {
            first += 1;
        }
        busiest = busiest.max(((last - first + 1) as u64, *at));
    }
    busiest
}

/// No single node ever exceeds the zone's packet rate, and without a fault neither do all nodes together. During
/// a fault, one node's share may briefly count twice (`coordinator/src/planner/topology.rs`).
pub fn packet_rate_is_respected(history: &History) -> Result<()> {
    let rate = history.rate;
    let requests = &history.requests;
    let ports: BTreeSet<usize> = requests.iter().map(|request| request.port).collect();

    for port in &ports {
        let from_port = requests.iter().filter(|request| request.port == *port);
        let (peak, at) = busiest_second(from_port.map(|request| request.at).collect());
        ensure!(
            peak <= rate + BURST_PACKETS,
            "port {port} sent {peak} requests in the second before {at:?}; the limit is {rate}"
        );
    }

    let bursts = BURST_PACKETS * ports.len() as u64;
    let share = rate / ports.len().max(1) as u64;
    let (peak, at) = busiest_second(requests.iter().map(|request| request.at).collect());
    ensure!(
        peak <= rate + share + bursts,
        "{peak} requests in the second before {at:?}, which is more than {rate} and one node's {share}"
    );

    let periods = fault_free_periods(history);
    let is_fault_free = |at: &Duration| periods.iter().any(|(start, end)| start <= at && at <= end);
    let (peak, at) =
        busiest_second(requests.iter().map(|request| request.at).filter(is_fault_free).collect());
    ensure!(
        peak <= rate + bursts,
        "{peak} requests in the second before {at:?}, with nothing broken; the limit is {rate}"
    );
    Ok(())
}

/// The start and end of each period without a current or recent fault.
fn fault_free_periods(history: &History) -> Vec<(Duration, Duration)> {
    let mut periods = Vec::new();
    let mut active_faults = 0i64;
    let mut period_start = Some(Duration::ZERO);
    for event in &history.events {
        let HistoryEventKind::Fault { is_active, .. } = &event.kind else { continue };
        active_faults += if *is_active { 1 } else { -1 };
        if let Some(start) = period_start.take() {
            periods.push((start, event.at));
        }
        period_start = (active_faults == 0).then_some(event.at + SETTLE_TIME);
    }

    periods.extend(period_start.map(|start| (start, Duration::MAX)));
    periods.retain(|(start, end)| start < end);
    periods
}

/// A node sends a device its next request only after the response to the last one, or after a timeout. The times
/// are taken at the node's own switch port, because the switch may delay frames.
///
/// A timeout starts when the node reads its clock, and a busy host may send the request any time later. The capture
/// shows only that the clock was read after the node's previous batch had left, so the timeout is counted from there.
pub fn one_request_at_a_time(history: &History) -> Result<u64> {
    let requests = history.requests.iter().map(|packet| (packet, false));
    let responses = history.responses.iter().map(|packet| (packet, true));
    let mut packets: Vec<_> = requests.chain(responses).collect();
    packets.sort_by_key(|(packet, _)| packet.at);

    let mut send_times: BTreeMap<usize, Vec<Duration>> = BTreeMap::new();
    let mut unanswered: BTreeMap<(usize, Ipv4Addr), Duration> = BTreeMap::new();
    for (packet, is_response) in packets {
        let key = (packet.port, packet.to);
        if is_response {
            unanswered.remove(&key);
            continue;
        }

        let times = send_times.entry(packet.port).or_default();
        times.push(packet.at);
        let earlier_batch_at = times.iter().nth_back(MAX_BATCH_PACKETS).copied().unwrap_or_default();

        if let Some(earliest_start) = unanswered.insert(key, earlier_batch_at) {
            let waited = packet.at - earliest_start;
            ensure!(waited >= MIN_RETRANSMIT_DELAY, "{packet:?}, within {waited:?} of an unanswered request");
        }
    }
    Ok(history.responses.len() as u64)
}

/// Devices receive nothing but SNMP requests, and never a SET.
pub fn devices_receive_only_read_requests(history: &History) -> Result<()> {
    let stats = &history.devices;
    ensure!(stats.sets == 0, "{} SET requests", stats.sets);
    ensure!(
        stats.foreign == 0,
        "{} packets were neither requests to these devices nor to an SNMPv3 engine",
        stats.foreign
    );
    Ok(())
}

#[cfg(test)]
mod tests;
