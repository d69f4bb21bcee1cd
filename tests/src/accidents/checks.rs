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
/// The engine's shortest retransmission timeout (`node/snmp/src/retransmit.rs`), less a margin for the
/// kernel's send path.
const MIN_RETRANSMIT_DELAY: Duration = Duration::from_millis(190);
/// Time from the end of an accident until all nodes know who is alive, which determines their shares of the
/// rate.
const SETTLE_TIME: Duration = Duration::from_secs(5);
/// How much later than the others a node may receive new settings.
const SETTINGS_DELAY: Duration = Duration::from_secs(1);

/// All of them.
///
/// # Errors
/// What does not hold.
pub fn all(history: &History) -> Result<BTreeMap<&'static str, u64>> {
    let mut counts = BTreeMap::new();
    counts.insert("claims", one_holder_of_a_claim(history)?);
    counts.insert("grants", one_owner_of_a_unit_under_an_epoch(history)?);
    counts.insert("looks at nodes", tables_never_go_back(history)?);
    counts.insert("links accepted", epochs_upstream_never_fall(history)?);
    counts.insert("readings upstream", each_reading_is_upstream_once(history)?);
    numbers_only_rise_upstream(history)?;
    counts.insert("readings that nodes showed", no_reading_is_lost(history)?);
    nothing_upstream_was_never_committed(history)?;
    counts.insert("tables compared", identical_tables_at_identical_index(&history.left)?);
    counts.insert("packets to devices", no_excluded_address_is_asked(history)?);
    the_rate_is_kept(history)?;
    counts.insert("answers of devices", one_question_at_a_time(history)?);
    devices_are_treated_politely(history)?;
    Ok(counts)
}

/// A claim has one holder: nobody plans or sends under another's epoch.
pub fn one_holder_of_a_claim(history: &History) -> Result<u64> {
    let mut holders: BTreeMap<u64, &str> = BTreeMap::new();
    for event in &history.events {
        let HistoryEventKind::Status { claim, holder, .. } = &event.what else { continue };
        if *claim > 0 {
            let first = *holders.entry(*claim).or_insert(holder);
            ensure!(
                first == holder,
                "claim {claim} is {first}'s, and {holder}'s by the word of {}",
                event.node
            );
        }
    }
    Ok(holders.len() as u64)
}

/// Two grants of one unit never share their fencing number.
pub fn one_owner_of_a_unit_under_an_epoch(history: &History) -> Result<u64> {
    let mut owners: BTreeMap<(&str, u64), &str> = BTreeMap::new();
    for event in &history.events {
        let HistoryEventKind::Unit { unit, owner, epoch } = &event.what else { continue };
        let first = *owners.entry((unit, *epoch)).or_insert(owner);
        ensure!(
            first == owner,
            "unit {unit} is {first}'s under epoch {epoch}, and {owner}'s by the word of {}",
            event.node
        );
    }
    Ok(owners.len() as u64)
}

/// What a node once had in its tables it has for ever, over its own death, too: neither the entry that it has come to
/// nor the epoch of any unit falls.
pub fn tables_never_go_back(history: &History) -> Result<u64> {
    let mut looks = 0;
    let mut reached: BTreeMap<&str, u64> = BTreeMap::new();
    let mut epochs: BTreeMap<(&str, &str), u64> = BTreeMap::new();
    for event in &history.events {
        let (now, before) = match &event.what {
            HistoryEventKind::Status { applied, .. } => (*applied, reached.entry(&event.node).or_default()),
            HistoryEventKind::Unit { unit, epoch, .. } => {
                (*epoch, epochs.entry((&event.node, unit)).or_default())
            }
            HistoryEventKind::Reading { .. }
            | HistoryEventKind::Started
            | HistoryEventKind::Happened { .. } => continue,
        };
        looks += 1;
        ensure!(now >= *before, "{} goes back from {before} to {now}: {:?}", event.node, event.what);
        *before = now;
    }
    Ok(looks)
}

/// The Web Admin accepts no stream under a lower epoch than before, and one epoch is one node's.
pub fn epochs_upstream_never_fall(history: &History) -> Result<u64> {
    for pair in history.links.windows(2) {
        let [before, now] = pair else { continue };
        let fine = now.epoch > before.epoch || (now.epoch == before.epoch && now.node == before.node);
        ensure!(fine, "the Web Admin accepts {now:?} after {before:?}");
    }
    Ok(history.links.len() as u64)
}

/// No reading is upstream twice, neither under its id nor under another number.
pub fn each_reading_is_upstream_once(history: &History) -> Result<u64> {
    let mut ids = BTreeSet::new();
    for stored in &history.upstream {
        ensure!(!stored.id.is_empty(), "a reading without an id is upstream");
        ensure!(ids.insert(&stored.id), "reading {} is upstream twice", stored.id);
    }
    ensure!(history.repeated.is_empty(), "{:?}", history.repeated);
    Ok(ids.len() as u64)
}

/// Readings arrive in the order of their numbers, whoever sent them.
pub fn numbers_only_rise_upstream(history: &History) -> Result<()> {
    for pair in history.upstream.windows(2) {
        let [before, now] = pair else { continue };
        ensure!(now.seq > before.seq, "reading {now:?} arrived after {before:?}");
    }
    Ok(())
}

/// What any node ever showed as recorded is upstream in the end.
pub fn no_reading_is_lost(history: &History) -> Result<u64> {
    let upstream: BTreeSet<&str> = history.upstream.iter().map(|stored| stored.id.as_str()).collect();
    let mut shown = 0;
    for event in &history.events {
        let HistoryEventKind::Reading { id } = &event.what else { continue };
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

/// What arrives upstream is in the tables, or was: a reading that only its maker knew never gets there.
pub fn nothing_upstream_was_never_committed(history: &History) -> Result<()> {
    let shown = history.events.iter().filter_map(|event| match &event.what {
        HistoryEventKind::Reading { id } => Some(id.as_str()),
        HistoryEventKind::Status { .. }
        | HistoryEventKind::Unit { .. }
        | HistoryEventKind::Started
        | HistoryEventKind::Happened { .. } => None,
    });
    let mut known: BTreeSet<String> = shown.map(str::to_owned).collect();
    for (_, left) in &history.left {
        // A reading's key is 8 octets of time and its id.
        let keys = left.tables.range(Table::Readings, &[], usize::MAX)?.into_iter();
        known.extend(keys.filter_map(|(key, _)| Some(String::from_utf8_lossy(key.get(8..)?).into_owned())));
    }
    for stored in &history.upstream {
        ensure!(known.contains(&stored.id), "no node ever showed {stored:?}, which is upstream");
    }
    Ok(())
}

/// Tables are a function of the log alone: whatever a node left, at its death or at the end, becomes what the others
/// have when the entries that it lacks are applied to it. So is every entry that two of them hold.
pub fn identical_tables_at_identical_index(left: &[(String, StoppedNodeDump)]) -> Result<u64> {
    let mut log = BTreeMap::new();
    let end = left.iter().map(|(_, left)| left.applied).max().unwrap_or(0);
    for (node, left) in left {
        // Behind what it has applied a log may hold what was never committed.
        for (index, command) in left.log.range(..=left.applied) {
            let first = log.entry(*index).or_insert(command);
            ensure!(*first == command, "{node} has another entry at {index} than others");
        }
    }
    let mut compared: Option<(&str, MemoryTables)> = None;
    let mut count = 0;
    for (node, left) in left {
        let Some(tables) = replay_to(left, end, &log)? else { continue };
        count += 1;
        match &compared {
            None => compared = Some((node, tables)),
            Some((other, before)) => {
                ensure!(
                    *before == tables,
                    "{node}, of {}, has other tables at {end} than {other}",
                    left.applied
                );
            }
        }
    }
    Ok(count)
}

/// The tables after applying the entries up to `end`; `None` if the log no longer has them.
fn replay_to(
    left: &StoppedNodeDump,
    end: u64,
    log: &BTreeMap<u64, &Option<bytes::Bytes>>,
) -> Result<Option<MemoryTables>> {
    let mut tables = left.tables.clone();
    for index in left.applied + 1..=end {
        let Some(command) = log.get(&index) else { return Ok(None) };
        let Some(command) = command else { continue };
        // As the node does (`cluster/raft/state_machine.rs`): what nobody can decode changes nothing.
        let Ok(command) = Command::decode(command.clone()) else { continue };
        let mut overlay = Overlay::new(&tables);
        state::apply(&mut overlay, index, &command)?;
        let writes: Vec<_> = overlay.into_writes().collect();
        tables.commit(writes.into_iter());
    }
    Ok(Some(tables))
}

/// No packet goes to an excluded address once the settings that exclude it are in force.
pub fn no_excluded_address_is_asked(history: &History) -> Result<u64> {
    let Some((from, excluded)) = &history.excluded else { bail!("nothing was excluded") };
    let excluded: BTreeSet<_> = excluded.iter().collect();
    for asked in history.asked.iter().filter(|asked| asked.at >= *from + SETTINGS_DELAY) {
        ensure!(!excluded.contains(&asked.to), "{asked:?}, which is excluded");
    }
    Ok(history.asked.len() as u64)
}

/// The highest packet count in any second, and the end of that second.
fn busiest_second(mut times: Vec<Duration>) -> (u64, Duration) {
    times.sort();
    let (mut first, mut most) = (0, (0, Duration::ZERO));
    for (n, at) in times.iter().enumerate() {
        while *at - times[first] >= Duration::from_secs(1) {
            first += 1;
        }
        most = most.max(((n - first + 1) as u64, *at));
    }
    most
}

/// No node alone ever asks at more than the zone's rate, and all together do not either while nothing is broken. Otherwise
/// one node's part may count twice for a moment (`coordinator/src/planner/topology.rs`).
pub fn the_rate_is_kept(history: &History) -> Result<()> {
    let rate = history.rate;
    let ports: BTreeSet<usize> = history.asked.iter().map(|asked| asked.port).collect();
    let ahead = BURST_PACKETS * ports.len() as u64;
    for port in &ports {
        let of = history.asked.iter().filter(|asked| asked.port == *port).map(|asked| asked.at).collect();
        let (most, at) = busiest_second(of);
        ensure!(
            most <= rate + BURST_PACKETS,
            "port {port} asks {most} times in the second before {at:?}; {rate} is all"
        );
    }
    let (most, at) = busiest_second(history.asked.iter().map(|asked| asked.at).collect());
    let part = rate / ports.len().max(1) as u64;
    ensure!(
        most <= rate + part + ahead,
        "{most} questions in the second before {at:?}, which is more than {rate} and one node's {part}"
    );
    let calm = fault_free_periods(history);
    let inside = |at: &Duration| calm.iter().any(|(from, upto)| from <= at && at <= upto);
    let (most, at) = busiest_second(history.asked.iter().map(|asked| asked.at).filter(inside).collect());
    ensure!(
        most <= rate + ahead,
        "{most} questions in the second before {at:?}, with nothing broken; {rate} is all"
    );
    Ok(())
}

/// The periods without a current or recent fault.
fn fault_free_periods(history: &History) -> Vec<(Duration, Duration)> {
    let (mut broken, mut since, mut calm) = (0i64, Some(Duration::ZERO), Vec::new());
    for event in &history.events {
        let HistoryEventKind::Happened { lasts, .. } = &event.what else { continue };
        broken += if *lasts { 1 } else { -1 };
        if let Some(from) = since.take() {
            calm.push((from, event.at));
        }
        since = (broken == 0).then_some(event.at + SETTLE_TIME);
    }
    calm.extend(since.map(|from| (from, Duration::MAX)));
    calm.retain(|(from, upto)| from < upto);
    calm
}

/// A node asks a device one question at a time: the next one follows its answer, or comes when that is overdue. By the
/// times at the senders' own cables, because what lies between may hold frames up.
pub fn one_question_at_a_time(history: &History) -> Result<u64> {
    let asked = history.asked.iter().map(|asked| (asked.at, asked, false));
    let mut all: Vec<_> = asked.chain(history.answered.iter().map(|asked| (asked.at, asked, true))).collect();
    all.sort_by_key(|(at, _, _)| *at);
    let mut open: BTreeMap<(usize, Ipv4Addr), Duration> = BTreeMap::new();
    for (at, asked, answer) in all {
        let before = match answer {
            true => open.remove(&(asked.port, asked.to)).and(None),
            false => open.insert((asked.port, asked.to), at),
        };
        let waited = before.map(|before| at - before);
        ensure!(
            waited.is_none_or(|waited| waited >= MIN_RETRANSMIT_DELAY),
            "{asked:?}, {waited:?} after a question without answer"
        );
    }
    Ok(history.answered.len() as u64)
}

/// Devices hear nothing but questions, and never one to change anything.
pub fn devices_are_treated_politely(history: &History) -> Result<()> {
    let seen = &history.devices;
    ensure!(seen.sets == 0, "{} SET requests", seen.sets);
    ensure!(
        seen.foreign == 0,
        "{} packets were neither questions to these devices nor to an SNMPv3 engine",
        seen.foreign
    );
    Ok(())
}

#[cfg(test)]
mod tests;
