//! Benchmark of the planner and the state machine with 100 nodes, 100,000 segments and a million devices.
//!
//! It runs in one process and in memory, so it measures the cost of the decisions without disk or network.

use super::{BenchRow, goal_at_least, goal_at_most, measure::own_memory, with_commas};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ipnet::{IpNet, Ipv4Net};
use prost::Message as _;
use quire_coordinator::network::topology::SegmentReach;
use quire_coordinator::planner::{self, CurrentUnit, NodeView, PlanChange, PlanView, UnitSpec};
use quire_coordinator::settings::Segment;
use quire_coordinator::state;
use quire_coordinator::store::tables::{MemoryTables, Overlay};
use quire_proto::convert;
use quire_proto::id::{Millis, NodeId, UnitId, fnv1a};
use quire_proto::reading::{Counters, Facts, Reading, Via};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    self, Ack, Bootstrap, Claim, Command, CreateToken, Enroll, Grant, Join, Member, Observation, Plan,
    Record, ReportReach,
};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Instant;

/// The size of the simulated cluster.
#[derive(Debug, Clone, Copy)]
pub struct ScaleSize {
    /// Spread over ten zones.
    pub nodes: u64,
    /// Each is a /25 of 126 hosts, in one of the zones.
    pub segments: u32,
    /// The devices that the state machine records.
    pub devices: u32,
}

/// The size that `quire-bench` measures.
pub const LARGE: ScaleSize = ScaleSize { nodes: 100, segments: 100_000, devices: 1_000_000 };

const ZONES: u64 = 10;
/// Observations in one entry, as nodes send them.
const RECORD_SIZE: u32 = 500;
/// The number of segments for which a node reports a changed distance.
const REACH_REPORTS: u32 = 1_000;
const NOW: u64 = 1_800_000_000_000;

/// All rows. Fails if the planner or the state machine decides wrongly.
pub fn rows(size: ScaleSize) -> Result<Vec<BenchRow>> {
    let mut rows = planner_rows(size)?;
    rows.extend(state_machine_rows(size)?);
    Ok(rows)
}

fn zone(number: u64) -> String {
    format!("zone{}", number % ZONES)
}

fn prefix(number: u32) -> IpNet {
    let first = u32::from(Ipv4Addr::new(10, 0, 0, 0)) + (number << 7);
    IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::from(first), 25))
}

fn unplanned_view(size: ScaleSize) -> PlanView {
    let segment = |n| Segment { prefix: prefix(n), zone: zone(u64::from(n)), range: None };
    let segments: Vec<Segment> = (0..size.segments).map(segment).collect();
    let node = |id| NodeView {
        id: NodeId(id),
        zone: zone(id),
        alive: true,
        since: Millis(0),
        draining: false,
        witness: false,
        can_collect: true,
        behind: false,
        stalled: false,
    };

    let paths = |segment: &Segment| {
        let near = (1..=size.nodes).filter(|id| zone(*id) == segment.zone);
        near.map(|id| (NodeId(id), SegmentReach { hops: Some(1), reachable: true, partly_routed: false }))
            .collect()
    };

    let wanted = planner::units_of(&segments, &[]);
    // Invented costs: most segments have a few printers, and one in a hundred has a hundred times as much work.
    let unowned_unit = |(unit, spec): (&UnitId, &UnitSpec)| {
        let hash = fnv1a(unit.as_str().bytes()) >> 16;
        let cost = (1_000 + hash % 9_000) * if (hash >> 16).is_multiple_of(100) { 100 } else { 1 };
        (
            unit.clone(),
            CurrentUnit { owner: NodeId::UNASSIGNED, cost, granted_at: Millis(0), segment: spec.segment },
        )
    };

    PlanView {
        current: wanted.iter().map(unowned_unit).collect(),
        wanted,
        nodes: (1..=size.nodes).map(node).collect(),
        reach: segments.iter().map(|segment| (segment.prefix, paths(segment))).collect(),
        now: Millis(NOW),
        ..PlanView::default()
    }
}

fn planner_rows(size: ScaleSize) -> Result<Vec<BenchRow>> {
    let mut view = unplanned_view(size);
    let conditions = format!(
        "{} nodes in {ZONES} zones, {} segments of 126 hosts, {} ways",
        size.nodes,
        with_commas(f64::from(size.segments)),
        with_commas(view.reach.values().map(|paths| paths.len() as f64).sum())
    );

    // The first plan places every unit.
    let (changes, first_seconds) = timed(|| planner::plan(&view));
    ensure!(
        changes.len() == view.wanted.len(),
        "{} of {} units were placed",
        changes.len(),
        view.wanted.len()
    );
    apply_changes(&mut view, changes);
    let first_spread = cost_spread_percent(&view);

    // A minute later, nothing changes.
    view.now.0 += 60_000;
    let (changes, stable_seconds) = timed(|| planner::plan(&view));
    ensure!(changes.is_empty(), "a plan that stands is changed in {} places", changes.len());

    // When a node dies, only its units move.
    let dead_node = view.nodes.first_mut().context("there is no node")?;
    dead_node.alive = false;
    dead_node.since = view.now;
    let dead = dead_node.id;
    let lost = view.current.values().filter(|unit| unit.owner == dead).count();
    let (moves, failover_seconds) = timed(|| planner::plan(&view));
    ensure!(moves.len() == lost, "{} units move, {lost} were the dead node's", moves.len());
    apply_changes(&mut view, moves);
    ensure!(view.current.values().all(|unit| unit.owner != dead), "others than the dead node's units moved");
    let failover_spread = cost_spread_percent(&view);

    let ms = |seconds: f64| format!("{:.1} ms", seconds * 1e3);
    let row = |what: &str, value: String, ratio: String| {
        BenchRow::new(what, "planner", value, &conditions).against(ratio)
    };
    Ok(vec![
        row("scale: first plan", ms(first_seconds), goal_at_most(first_seconds, 1.0, " s")),
        row(
            "scale: cost spread within a zone; after a death",
            format!("{first_spread:.2} %; {failover_spread:.2} %"),
            goal_at_most(first_spread.max(failover_spread), 5.0, " %"),
        ),
        row("scale: a look at a plan that stands", ms(stable_seconds), String::new()),
        row(
            "scale: one node dies",
            format!("{}, {lost} units move", ms(failover_seconds)),
            goal_at_most(failover_seconds * 1e3, 50.0, " ms"),
        ),
    ])
}

fn apply_changes(view: &mut PlanView, changes: Vec<PlanChange>) {
    for change in changes {
        if let PlanChange::Grant { unit, node, spec, cost, .. } = change {
            let row = CurrentUnit { owner: node, cost, granted_at: view.now, segment: spec.segment };
            view.current.insert(unit, row);
        }
    }
}

/// The difference between the highest and the lowest load of the live nodes in a zone, in percent of their mean.
/// Returns that of the worst zone.
fn cost_spread_percent(view: &PlanView) -> f64 {
    let mut loads: BTreeMap<String, BTreeMap<NodeId, u64>> = BTreeMap::new();
    for node in view.nodes.iter().filter(|node| node.alive) {
        loads.entry(node.zone.clone()).or_default().insert(node.id, 0);
    }

    for (id, unit) in &view.current {
        if let Some(load) = loads.get_mut(id.zone()).and_then(|zone| zone.get_mut(&unit.owner)) {
            *load += unit.cost;
        }
    }

    let zone_spread = |zone: &BTreeMap<NodeId, u64>| {
        let min = zone.values().min().copied().unwrap_or(0);
        let max = zone.values().max().copied().unwrap_or(0);
        let mean = zone.values().sum::<u64>() as f64 / zone.len().max(1) as f64;
        (max - min) as f64 / mean.max(1.0) * 100.0
    };
    loads.values().map(zone_spread).fold(0.0, f64::max)
}

/// In-memory tables and the index of the last applied entry.
struct MemoryStateMachine {
    tables: MemoryTables,
    index: u64,
    /// The members' ids.
    nodes: Vec<u64>,
}

impl MemoryStateMachine {
    fn apply(&mut self, kind: Kind) -> Result<Answer> {
        self.index += 1;
        let command = Command { at_ms: NOW, led_at_ms: NOW, kind: Some(kind), ..Command::default() };
        let mut overlay = Overlay::new(&self.tables);
        let outcome = state::apply(&mut overlay, self.index, &command)?;

        let writes: Vec<_> = overlay.into_writes().collect();

        self.tables.commit(writes.into_iter());
        outcome.result.context("an entry without an outcome")
    }

    /// Creates an enrolled cluster with this many members, and returns the epoch of its claim.
    fn form_cluster(&mut self, nodes: u64) -> Result<u64> {
        self.apply(Kind::Bootstrap(Bootstrap {
            cluster_id: Bytes::from_static(b"sixteen octets!!"),
            first: Some(Member {
                id: 1,
                name: "n1".into(),
                zone: zone(0),
                cluster_version: quire_proto::CLUSTER_VERSION,
                ..Member::default()
            }),
            ..Bootstrap::default()
        }))?;
        (2..=nodes).try_for_each(|number| self.join(number))?;
        self.apply(Kind::Enroll(Enroll { site: "bench".into(), ..Enroll::default() }))?;

        let Answer::Epoch(claim) = self.apply(Kind::Claim(Claim { node: 1, ..Claim::default() }))? else {
            anyhow::bail!("no claim");
        };
        Ok(claim)
    }

    fn join(&mut self, number: u64) -> Result<()> {
        let name = format!("n{number}");
        self.apply(Kind::CreateToken(CreateToken {
            id: name.clone(),
            expires_at_ms: NOW + 1,
            ..CreateToken::default()
        }))?;

        let member = Member {
            name: name.clone(),
            address: format!("{name}:7440"),
            zone: zone(number),
            cluster_version: quire_proto::CLUSTER_VERSION,
            ..Member::default()
        };

        let joined =
            self.apply(Kind::Join(Join { token_id: name, member: Some(member), ..Join::default() }))?;
        let Answer::Node(node) = joined else { anyhow::bail!("a join was answered by {joined:?}") };
        self.nodes.push(node);
        Ok(())
    }

    /// The node that owns a segment's unit. Each node owns as many consecutive segments as an entry has readings.
    fn owner(&self, segment: u32) -> u64 {
        self.nodes[(segment / RECORD_SIZE) as usize % self.nodes.len()]
    }
}

fn state_machine_rows(size: ScaleSize) -> Result<Vec<BenchRow>> {
    let mut machine = MemoryStateMachine { tables: MemoryTables::default(), index: 0, nodes: vec![1] };
    let memory_before = own_memory("VmRSS");
    let claim = machine.form_cluster(size.nodes)?;

    let (epochs, grant_seconds) = timed(|| grant_units(&mut machine, claim, size.segments));
    let epochs = epochs?;

    let (result, first_seconds) = timed(|| record_readings(&mut machine, claim, size, &epochs, 0));
    result?;
    let memory_mb = own_memory("VmRSS") - memory_before;
    let (result, repeat_seconds) =
        timed(|| record_readings(&mut machine, claim, size, &epochs, size.devices));
    result?;

    let reports = size.segments.min(REACH_REPORTS);
    let (result, report_seconds) = timed(|| report_distances(&mut machine, reports));
    result?;

    let rate = |seconds: f64| f64::from(size.devices) / seconds;
    let conditions = format!(
        "{} members, entries of {RECORD_SIZE} readings, one thread, tables in memory, no disk, each entry acknowledged upstream at once",
        size.nodes
    );
    let row = |what: &str, value: String, ratio: String| {
        BenchRow::new(what, "state machine", value, &conditions).against(ratio)
    };
    let devices = with_commas(f64::from(size.devices));
    let rate_row = |what: &str, seconds: f64| {
        let value = format!("{} devices/s", with_commas(rate(seconds)));
        row(what, value, goal_at_least(rate(seconds), 50_000.0, "/s"))
    };

    Ok(vec![
        row(
            "scale: grants",
            format!("{} units/s", with_commas(f64::from(size.segments) / grant_seconds)),
            String::new(),
        ),
        row(
            "scale: a way to a segment is measured, an entry each",
            format!("{:.0} us", report_seconds / f64::from(reports) * 1e6),
            String::new(),
        ),
        rate_row(&format!("scale: {devices} devices learnt"), first_seconds),
        rate_row(&format!("scale: {devices} devices read again"), repeat_seconds),
        row(&format!("scale: {devices} devices in memory"), format!("{memory_mb:.0} MB"), String::new()),
    ])
}

/// Grants all units in plan entries, and returns the epoch of each unit.
fn grant_units(machine: &mut MemoryStateMachine, claim: u64, segments: u32) -> Result<Vec<u64>> {
    let mut epochs = Vec::new();
    let numbers: Vec<u32> = (0..segments).collect();
    for chunk in numbers.chunks(500) {
        let grant = |n: &u32| Grant {
            unit: format!("{}:{}", zone(u64::from(*n)), prefix(*n)),
            node: machine.owner(*n),
            zone: zone(u64::from(*n)),
            prefix: prefix(*n).to_string(),
            segment: prefix(*n).to_string(),
            cost: 128,
            hops: Some(1),
            ..Grant::default()
        };

        let plan = Plan { claim, grants: chunk.iter().map(grant).collect(), drop_units: Vec::new() };
        let Answer::Epoch(epoch) = machine.apply(Kind::Plan(plan))? else {
            anyhow::bail!("the plan was refused")
        };
        epochs.extend(chunk.iter().map(|_| epoch));
    }
    Ok(epochs)
}

/// Lets the owners of the first `segments` report a changed distance to them, one entry each.
fn report_distances(machine: &mut MemoryStateMachine, segments: u32) -> Result<()> {
    for n in 0..segments {
        let node = machine.owner(n);
        let segment = prefix(n).to_string();
        let reach = store::Reach { segment, hops: Some(2), reachable: true, ..store::Reach::default() };
        let answer = machine.apply(Kind::ReportReach(ReportReach { node, reaches: vec![reach] }))?;
        ensure!(answer == Answer::Done(true), "the report was answered by {answer:?}");
    }
    Ok(())
}

/// Records one reading of every device. The sequence numbers continue after `recorded`.
fn record_readings(
    machine: &mut MemoryStateMachine,
    claim: u64,
    size: ScaleSize,
    epochs: &[u64],
    recorded: u32,
) -> Result<()> {
    for from in (0..size.devices).step_by(RECORD_SIZE as usize) {
        let through = size.devices.min(from + RECORD_SIZE);
        let observations = (from..through).map(|n| observation(n, recorded, size.segments, epochs)).collect();
        let node = machine.owner(from % size.segments);
        let answer = machine.apply(Kind::Record(Record { node, observations }))?;

        let last = u64::from(recorded + through);
        ensure!(answer == Answer::RecordedThrough(last), "recorded {answer:?}, not {last}");
        machine.apply(Kind::Ack(Ack { claim, through: u64::MAX, sent_bytes: 0 }))?;
    }
    Ok(())
}

fn observation(device: u32, recorded: u32, segments: u32, epochs: &[u64]) -> Bytes {
    let number = device % segments;
    let IpNet::V4(net) = prefix(number) else { return Bytes::new() };
    let address = Ipv4Addr::from(u32::from(net.network()) + 1 + device / segments);

    let mut reading = Reading { via: vec![Via::SnmpV2c], ..Reading::default() };
    *reading.facts = Facts {
        vendor: Some("HP".to_owned()),
        model: Some("HP LaserJet M605".to_owned()),
        serial: Some(format!("SCALE{device:07}")),
        ..Facts::default()
    };
    reading.counters = Counters { total: Some(u64::from(device + recorded)), ..Counters::default() };
    for (field, source) in
        [("serial", "1.3.6.1.2.1.43.5.1.1.17.1"), ("counters.total", "1.3.6.1.2.1.43.10.2.1.4.1.1")]
    {
        reading.sources.insert(field.to_owned(), source.to_owned());
    }

    let observation = Observation {
        seq: u64::from(recorded + device + 1),
        unit: format!("{}:{}", zone(u64::from(number)), net),
        epoch: epochs.get(number as usize).copied().unwrap_or(0),
        address: format!("{address}:161"),
        at_ms: NOW + u64::from(recorded),
        hops: Some(1),
        what: Some(What::Reading(convert::encode(&reading))),
        ..Observation::default()
    };
    observation.encode_to_vec().into()
}

/// Returns the result of `work`, and the seconds that it took.
fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let began = Instant::now();
    let result = work();
    (result, began.elapsed().as_secs_f64())
}
