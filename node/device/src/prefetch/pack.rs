//! Construction of a hint: the successors that a read needed, packed into few GETBULKs.

use std::collections::{BTreeMap, VecDeque};

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, VarBind};

use super::fetched::{FetchedObjects, reaches};
use super::hints::ModelHint;
use crate::DeviceRead;
use crate::read::answers::{has_value, octets};
use crate::read::get::predecessor;
use crate::read::{GET_WIDTH, MAX_CELLS};

/// Limit on the estimated bytes of the values in one response, so that it fits an Ethernet frame with SNMPv3's header.
const MAX_RESPONSE_BYTES: usize = 1_300;
/// Limit on the requests of one hint. The read requests the rest in its usual way.
const MAX_HINTED_REQUESTS: usize = 12;
/// The longest run that is requested cell by cell alongside other runs. A longer one takes fewer bytes in a request of
/// its own.
const MAX_SPLIT_RUN: usize = 6;

/// An OID to request the successor of.
struct RunCell {
    cursor: Oid,
    /// The estimated size of the successor in a response.
    bytes: usize,
}

/// Cells in which each cursor is the successor of the one before, so that one GETBULK repeater fetches them all.
type Run = VecDeque<RunCell>;

/// The OIDs that a read cannot do without.
struct NeededOids {
    /// Requested with GETNEXT or GETBULK.
    cursors: Vec<Oid>,
    /// Requested with GET.
    instances: Vec<Oid>,
}

/// Makes a hint from a copy of a read as it was after its first response, and the responses that the read then got.
pub(super) fn make_hint(read: DeviceRead, fetched: FetchedObjects) -> ModelHint {
    let NeededOids { cursors, mut instances } = replay(read, &fetched);

    let value = |oid: &Oid| Some(VarBind { oid: oid.clone(), value: fetched.get(oid).filter(has_value)? });
    // True for an instance that GET returns but GETBULK skips.
    let is_skipped =
        |oid: &Oid| value(oid).is_some() && fetched.covering(oid).is_some_and(|(_, next)| next.oid != *oid);
    // Includes the skipped instances, which keep later reads from trusting a gap.
    let present = instances.iter().filter(|oid| value(oid).is_some()).cloned().collect();
    if instances.iter().any(is_skipped) {
        instances.clear();
    }

    let mut wanted: BTreeMap<Oid, Option<VarBind>> = BTreeMap::new();
    for cursor in cursors {
        let next = fetched.successor(&cursor).cloned();
        wanted.insert(cursor, next);
    }

    // In OID order, so that the last cursor before an instance is the one that may cover it already.
    instances.sort();
    for instance in &instances {
        let last = wanted.range(..instance).next_back().and_then(|(_, next)| next.as_ref());
        if last.is_some_and(|next| reaches(next, instance)) {
            continue;
        }
        match fetched.covering(instance) {
            Some((cursor, next)) => wanted.insert(cursor.clone(), Some(next.clone())),
            None => wanted.insert(predecessor(instance), value(instance)),
        };
    }

    ModelHint { requests: pack(join_into_runs(wanted)), present }
}

/// Repeats `read` on the responses that it got, one row at a time, so that it requests only what it needs.
fn replay(mut read: DeviceRead, fetched: &FetchedObjects) -> NeededOids {
    let mut needed = NeededOids { cursors: Vec::new(), instances: Vec::new() };
    while let Some(mut request) = read.poll_request() {
        if read.is_rereading_counters() || read.is_reading_alerts() {
            break;
        }
        if let SnmpRequest::GetBulk { max_repetitions, .. } = &mut request {
            *max_repetitions = 1;
        }
        let Some(response) = fetched.answer(&request) else { break };

        match request {
            SnmpRequest::Get(oids) => needed.instances.extend(oids),
            SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. } => needed.cursors.extend(oids),
        }
        read.handle(Ok(response));
    }
    needed
}

/// Joins cursors into runs. `wanted` maps each cursor to its successor, or to `None` if that is not known.
fn join_into_runs(mut wanted: BTreeMap<Oid, Option<VarBind>>) -> Vec<Run> {
    /// The BER size of a variable binding without its arcs and text. Most arcs take one byte.
    const OVERHEAD_BYTES: usize = 11;

    let mut runs = Vec::new();
    while let Some(first) = wanted.pop_first() {
        let mut run = Run::new();
        let mut entry = Some(first);
        while let Some((cursor, next)) = entry {
            let text = next.as_ref().and_then(|next| octets(&next.value)).map_or(0, <[u8]>::len);
            let arcs = next.as_ref().map_or(&cursor, |next| &next.oid).arcs().len();
            run.push_back(RunCell { cursor, bytes: (OVERHEAD_BYTES + arcs + text).min(MAX_RESPONSE_BYTES) });
            entry = next.and_then(|next| wanted.remove_entry(&next.oid));
        }
        runs.push(run);
    }
    runs
}

/// The room that is left in a response.
struct ResponseBudget {
    bytes: usize,
    cells: usize,
}

impl ResponseBudget {
    /// Removes the first `count` cells of a run if they fit, and returns the OID to request them with.
    fn take(&mut self, run: &mut Run, count: usize) -> Option<Oid> {
        let bytes: usize = run.iter().take(count).map(|cell| cell.bytes).sum();
        if run.len() < count || count > self.cells || bytes > self.bytes {
            return None;
        }

        self.bytes -= bytes;
        self.cells -= count;
        run.drain(..count).next().map(|cell| cell.cursor)
    }
}

/// Packs the runs into GETBULKs. The repeaters of each are the longest run and the others that have as many cells, and
/// its non-repeaters are cells of short runs.
fn pack(mut runs: Vec<Run>) -> Vec<SnmpRequest> {
    let mut requests = Vec::new();
    while !runs.is_empty() && requests.len() < MAX_HINTED_REQUESTS {
        runs.sort_by_key(|run| std::cmp::Reverse(run.len()));
        let mut budget = ResponseBudget { bytes: MAX_RESPONSE_BYTES, cells: MAX_CELLS.into() };

        // As much of the longest run as fits sets the number of repetitions.
        let mut lengths = (1..=MAX_CELLS).rev();
        let first = lengths.find_map(|rows| Some((rows, budget.take(&mut runs[0], rows.into())?)));
        let Some((rows, first)) = first else { break };
        let mut repeaters = vec![first];
        if rows > 1 {
            repeaters.extend(runs[1..].iter_mut().filter_map(|run| budget.take(run, rows.into())));
        }

        // Short runs fill the remaining space.
        let mut oids = Vec::new();
        for run in runs.iter_mut().rev().filter(|run| run.len() <= MAX_SPLIT_RUN) {
            let room = GET_WIDTH.saturating_sub(oids.len() + repeaters.len());
            oids.extend(std::iter::from_fn(|| budget.take(run, 1)).take(room));
        }

        let non_repeaters = u8::try_from(oids.len()).unwrap_or(u8::MAX);
        oids.extend(repeaters);
        requests.push(SnmpRequest::GetBulk { non_repeaters, max_repetitions: rows, oids });
        runs.retain(|run| !run.is_empty());
    }
    requests
}
