//! Storage benchmark: a million devices in a node's own store, with real Raft, log, fsync, state machine and
//! snapshots.
//!
//! There is no traffic to devices. The benchmark proposes what the collector would, in batches of the same
//! size, and acknowledges what the Web Admin would. Everything runs in this process, so the memory figures
//! include all its nodes and the generation of readings.

use super::measure::{own_cpu, own_memory, reset_peak_memory};
use super::{BenchRow, goal_at_least, goal_at_most, with_commas};
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use ipnet::Ipv4Net;
use prost::Message as _;
use quire_cluster::{Cluster, RaftRole, RaftStatus, StartOptions};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_proto::address::Mac;
use quire_proto::convert;
use quire_proto::id::NodeId;
use quire_proto::reading::{
    Condition, Counters, Facts, Reading, Status, Supply, SupplyKind, SupplyState, Via,
};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{Ack, Claim, Enroll, Grant, Member, Observation, Plan, Record};
use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};
use tempfile::TempDir;

/// Devices in the run with one node.
pub const SINGLE_NODE_DEVICES: u32 = 1_000_000;
/// Devices in the run with three replicas.
pub const REPLICATED_DEVICES: u32 = 200_000;

/// Observations in one entry, as the collector sends them.
const BATCH: u32 = 500;
/// The nodes that collect. Each has one batch in flight, like the real collector.
const COLLECTORS: u32 = 8;
/// Devices of a unit, a /24.
const DEVICES_PER_UNIT: u32 = 250;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for a snapshot, or for the unpurged entries, to arrive.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(900);

/// All rows. Fails if the store does not hold what was recorded.
pub fn rows(devices: u32, replicated: u32) -> Result<Vec<BenchRow>> {
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().context("start tokio")?;
    let mut rows = runtime.block_on(single_node_rows(devices))?;
    rows.extend(runtime.block_on(replicated_rows(replicated))?);
    Ok(rows)
}

fn directory_mb(dir: &Path) -> f64 {
    let Ok(entries) = std::fs::read_dir(dir) else { return 0.0 };
    let size = |entry: std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => directory_mb(&entry.path()),
        Ok(meta) => meta.len() as f64 / 1e6,
        Err(_) => 0.0,
    };
    entries.flatten().map(size).sum()
}

fn start_options(dir: &Path, name: &str) -> StartOptions {
    StartOptions {
        data_dir: dir.join(name),
        name: Some(name.to_owned()),
        zone: Some("hq".to_owned()),
        listen: Some(([127, 88, 0, 1], 0).into()),
        ..StartOptions::default()
    }
}

async fn await_status(cluster: &Cluster, what: &str, wanted: impl FnMut(&RaftStatus) -> bool) -> Result<()> {
    let mut watch = cluster.watch_status();
    let waited = tokio::time::timeout(CATCH_UP_TIMEOUT, watch.wait_for(wanted)).await;
    waited.with_context(|| format!("it does not {what}"))?.context("the node has stopped")?;
    Ok(())
}

async fn propose(cluster: &Cluster, kind: Kind) -> Result<Answer> {
    let outcome = cluster.propose(kind, PROPOSE_TIMEOUT).await.context("propose")?;
    outcome.result.context("an entry without an outcome")
}

/// A cluster whose units are granted to the collectors.
#[derive(Clone)]
struct Site {
    cluster: Cluster,
    claim: u64,
    /// The epoch of each unit's grant, by unit number.
    epochs: Vec<u64>,
}

/// The cost of recording one reading of every device.
#[derive(Clone, Copy)]
struct RoundCost {
    seconds: f64,
    cpu_seconds: f64,
}

/// The id and the prefix of a unit.
fn unit(number: u32) -> (String, Ipv4Net) {
    let net = Ipv4Net::new_assert(Ipv4Addr::from(u32::from(Ipv4Addr::new(10, 0, 0, 0)) + (number << 8)), 24);
    (format!("hq:{net}"), net)
}

fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(0)
}

impl Site {
    async fn new(cluster: Cluster, devices: u32) -> Result<Site> {
        propose(&cluster, Kind::Enroll(Enroll { site: "bench".into(), ..Enroll::default() })).await?;
        let Answer::Epoch(claim) =
            propose(&cluster, Kind::Claim(Claim { node: 1, ..Claim::default() })).await?
        else {
            bail!("no claim");
        };

        let mut epochs = Vec::new();
        let units: Vec<u32> = (0..devices.div_ceil(DEVICES_PER_UNIT)).collect();
        for chunk in units.chunks(500) {
            let grant = |n: &u32| {
                let (unit, net) = unit(*n);
                Grant {
                    unit,
                    node: u64::from(collector_of(*n, devices)) + 1,
                    zone: "hq".to_owned(),
                    prefix: net.to_string(),
                    segment: net.to_string(),
                    cost: 256,
                    hops: Some(1),
                    ..Grant::default()
                }
            };

            let grants = chunk.iter().map(grant).collect();
            match propose(&cluster, Kind::Plan(Plan { claim, grants, drop_units: Vec::new() })).await? {
                Answer::Epoch(epoch) => epochs.extend(chunk.iter().map(|_| epoch)),
                other => bail!("the plan was refused: {other:?}"),
            }
        }
        Ok(Site { cluster, claim, epochs })
    }

    /// Records one reading of every device, with all collectors at once. `round` counts from 0.
    async fn record(&self, devices: u32, round: u32) -> Result<RoundCost> {
        let began = Instant::now();
        let cpu_before = own_cpu()?;

        let spawn_collector =
            |collector: u32| tokio::spawn(self.clone().record_for(collector, devices, round));
        let tasks: Vec<_> = (0..COLLECTORS).map(spawn_collector).collect();
        for task in tasks {
            task.await.context("a collector")??;
        }

        Ok(RoundCost { seconds: began.elapsed().as_secs_f64(), cpu_seconds: own_cpu()? - cpu_before })
    }

    /// Records one collector's part of a round in batches, and acknowledges each as the Web Admin would.
    async fn record_for(self, collector: u32, devices: u32, round: u32) -> Result<()> {
        let Site { cluster, claim, epochs } = self;
        let per_collector = devices_per_collector(devices);
        let first = collector * per_collector;
        let end = devices.min(first + per_collector);
        // How many observations this collector has made before that of a device.
        let made_before = |device: u32| u64::from(round * per_collector + device - first);

        for batch_start in (first..end).step_by(BATCH as usize) {
            let batch_end = end.min(batch_start + BATCH);
            let observations: Vec<Bytes> = (batch_start..batch_end)
                .map(|device| observation(device, made_before(device), round, &epochs))
                .collect();

            let record = Record { node: u64::from(collector) + 1, observations };
            let last = made_before(batch_end);
            let answer = propose(&cluster, Kind::Record(record)).await?;
            ensure!(answer == Answer::RecordedThrough(last), "recorded {answer:?}, not {last}");

            propose(&cluster, Kind::Ack(Ack { claim, through: u64::MAX, sent_bytes: 0 })).await?;
        }
        Ok(())
    }
}

/// The devices of one collector, rounded up to whole units.
fn devices_per_collector(devices: u32) -> u32 {
    devices.div_ceil(DEVICES_PER_UNIT).div_ceil(COLLECTORS) * DEVICES_PER_UNIT
}

fn collector_of(unit: u32, devices: u32) -> u32 {
    unit * DEVICES_PER_UNIT / devices_per_collector(devices)
}

/// The reading of an office printer, about 1 KB. Odd devices print in colour and have eight supplies, and the others
/// have four.
pub(super) fn reading(device: u32, round: u32) -> Reading {
    let color = device % 2 == 1;
    let names = ["Black", "Cyan", "Magenta", "Yellow"];
    let supply = |index: u32| {
        let name = names[(index % 4) as usize];
        let drum = index >= 4;
        let level = u64::from(100 - (device + round * 3 + index * 7) % 100);
        Supply {
            index: index + 1,
            name: format!("{name} {} HP CF28{index}X", if drum { "Drum" } else { "Cartridge" }).into(),
            kind: if drum { SupplyKind::Drum } else { SupplyKind::Toner },
            color: Some(name.to_lowercase().into()),
            level: Some(level * 90),
            max: Some(9_000),
            unit: Some("impressions".into()),
            percent: u8::try_from(level).ok(),
            state: if level < 10 { SupplyState::Low } else { SupplyState::Ok },
        }
    };

    let base = u64::from(device % 90_000) + u64::from(round) * 40;
    let bytes = device.to_be_bytes();
    let facts = Facts {
        vendor: Some("HP".to_owned()),
        model: Some(format!("HP Color LaserJet MFP M{}", 400 + device % 40)),
        serial: Some(format!("PHB{device:07}")),
        mac: Mac::new(&[0x00, 0x1b, 0x78, bytes[1], bytes[2], bytes[3]]),
        name: Some(format!("printer-{device}")),
        location: Some(format!("Building {}, room {}", device % 50, device % 400)),
        firmware: Some("2409081_065013".to_owned()),
        ..Facts::default()
    };
    let counters = Counters {
        total: Some(base * 3),
        mono: Some(base * 2),
        color: color.then_some(base),
        prints: Some(base * 2),
        copies: Some(base),
        scans: Some(base / 2),
        ..Counters::default()
    };

    let sources = [
        ("serial", "1.3.6.1.2.1.43.5.1.1.17.1"),
        ("mac", "1.3.6.1.2.1.2.2.1.6.2"),
        ("model", "1.3.6.1.2.1.25.3.2.1.3.1"),
        ("counters.total", "1.3.6.1.2.1.43.10.2.1.4.1.1"),
        ("counters.mono", "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.6.0"),
        ("counters.prints", "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.5.0"),
        ("counters.copies", "1.3.6.1.4.1.11.2.3.9.4.2.1.4.1.2.7.0"),
        ("counters.scans", "1.3.6.1.4.1.11.2.3.9.4.2.1.2.2.1.0"),
    ];

    Reading {
        facts: facts.into(),
        counters,
        supplies: (0..if color { 8 } else { 4 }).map(supply).collect(),
        status: Some(Status::Idle),
        conditions: if device.is_multiple_of(10) { vec![Condition::LowToner] } else { Vec::new() },
        display: Some("Ready".to_owned()),
        sources: sources.iter().map(|(field, from)| ((*field).to_owned(), (*from).to_owned())).collect(),
        via: vec![Via::SnmpV2c],
        others: Vec::new(),
    }
}

fn observation(device: u32, previous_seq: u64, round: u32, epochs: &[u64]) -> Bytes {
    let number = device / DEVICES_PER_UNIT;
    let (unit, net) = unit(number);
    let address = Ipv4Addr::from(u32::from(net.network()) + 1 + device % DEVICES_PER_UNIT);

    let observation = Observation {
        seq: previous_seq + 1,
        unit,
        epoch: epochs.get(number as usize).copied().unwrap_or(0),
        address: format!("{address}:161"),
        at_ms: now_ms(),
        hops: Some(1),
        what: Some(What::Reading(convert::encode(&reading(device, round)))),
        ..Observation::default()
    };
    observation.encode_to_vec().into()
}

fn device_count(cluster: &Cluster) -> Result<u64> {
    Ok(rows::meta(&cluster.view())?.devices)
}

fn throughput_row(what: &str, devices: u32, cost: RoundCost, conditions: &str) -> BenchRow {
    let rate = f64::from(devices) / cost.seconds;
    let micros = cost.cpu_seconds / f64::from(devices) * 1e6;
    BenchRow::new(
        what,
        "quire",
        format!("{} devices/s, {micros:.0} us of CPU each", with_commas(rate)),
        conditions,
    )
    .against(goal_at_least(rate, 50_000.0, "/s"))
}

/// Measures one node's store, its restart, and its snapshot to a second node.
async fn single_node_rows(devices: u32) -> Result<Vec<BenchRow>> {
    let dir = TempDir::new().context("a directory")?;
    let idle = own_memory("VmRSS");
    let first = Cluster::init(start_options(dir.path(), "n1"), "bench").await?;
    let site = Site::new(first, devices).await?;

    let reading_bytes = observation(0, 0, 0, &[1]).len().midpoint(observation(1, 0, 0, &[1]).len());
    let conditions = format!(
        "one node, its own Raft, log and fsync; entries of {BATCH} readings of {reading_bytes} octets, {COLLECTORS} under way, each \
         acknowledged upstream at once; the node and the making of readings are one process"
    );

    let first_round = site.record(devices, 0).await?;
    let second_round = site.record(devices, 1).await?;
    ensure!(
        device_count(&site.cluster)? == u64::from(devices),
        "{} devices are known",
        device_count(&site.cluster)?
    );
    let peak = own_memory("VmHWM") - idle;
    let after = own_memory("VmRSS") - idle;
    let disk = directory_mb(dir.path());

    let Site { cluster, .. } = site;
    cluster.shutdown().await;
    let began = Instant::now();
    let cluster =
        Cluster::open(StartOptions { data_dir: dir.path().join("n1"), ..StartOptions::default() }).await?;
    await_status(&cluster, "lead again", |status| status.role == RaftRole::Leader && status.quorum).await?;
    propose(&cluster, Kind::Claim(Claim { node: 1, ..Claim::default() })).await?;
    let restart = began.elapsed().as_secs_f64();
    let disk_after_restart = directory_mb(dir.path());

    let devices_text = with_commas(f64::from(devices));
    let row = |what: &str, value: String, ratio: String| {
        BenchRow::new(&format!("store: {devices_text} devices, {what}"), "quire", value, &conditions)
            .against(ratio)
    };
    let mut rows = vec![
        throughput_row(&format!("store: {devices_text} devices learnt"), devices, first_round, &conditions),
        throughput_row(
            &format!("store: {devices_text} devices read again"),
            devices,
            second_round,
            &conditions,
        ),
        row(
            "memory",
            format!("{peak:.0} MB at the peak, {after:.0} MB after"),
            goal_at_most(peak, 400.0, " MB"),
        ),
        row(
            "disk",
            format!("{disk:.0} MB, {disk_after_restart:.0} MB after a restart"),
            goal_at_most(disk, 1_000.0, " MB"),
        ),
        row(
            "restart",
            format!("{restart:.2} s until it leads and commits"),
            goal_at_most(restart, 5.0, " s"),
        ),
    ];

    rows.push(snapshot_row(dir.path(), cluster, &devices_text).await?);
    Ok(rows)
}

/// Lets a second node join, and measures the time and memory until it has caught up.
async fn snapshot_row(dir: &Path, first: Cluster, devices_text: &str) -> Result<BenchRow> {
    let second = join_node(dir, "n2", &first).await?;
    let member = member_row(&first, &second)?;

    reset_peak_memory();
    let memory_before = own_memory("VmRSS");
    let began = Instant::now();
    first.add_learner(&member).await?;
    let leader_applied = first.watch_status().borrow().applied;
    await_status(&second, "catch up", |status| status.applied >= leader_applied).await?;
    let seconds = began.elapsed().as_secs_f64();
    let extra_mb = own_memory("VmHWM") - memory_before;
    ensure!(
        device_count(&first)? == device_count(&second)?,
        "the second node has {} devices",
        device_count(&second)?
    );

    let conditions = "both nodes in this process, TLS between them; memory above that before, of both; as log entries where the log \
              still reaches back to the first";
    let what = format!("store: {devices_text} devices, a snapshot to a second node");
    let value = format!("{seconds:.1} s, {extra_mb:.0} MB");
    let row = BenchRow::new(&what, "quire", value, conditions).against(goal_at_most(extra_mb, 64.0, " MB"));

    second.shutdown().await;
    first.shutdown().await;
    Ok(row)
}

async fn join_node(dir: &Path, name: &str, first: &Cluster) -> Result<Cluster> {
    let token = first.create_token(PROPOSE_TIMEOUT, "bench").await?;
    Ok(Cluster::join(start_options(dir, name), &first.me().address, &token).await?)
}

fn member_row(first: &Cluster, joined: &Cluster) -> Result<Member> {
    let row = first.view().row(Table::Members, &rows::number_key(joined.me().id.0))?;
    row.context("who joined is no member")
}

/// Measures three replicas, each with its own data directory on this machine.
async fn replicated_rows(devices: u32) -> Result<Vec<BenchRow>> {
    let dir = TempDir::new().context("a directory")?;
    let first = Cluster::init(start_options(dir.path(), "n1"), "bench").await?;

    let mut others = Vec::new();
    for name in ["n2", "n3"] {
        let node = join_node(dir.path(), name, &first).await?;
        first.add_learner(&member_row(&first, &node)?).await?;
        others.push(node);
    }

    let voters: BTreeSet<NodeId> = others.iter().chain([&first]).map(|node| node.me().id).collect();
    first.change_voters(voters).await?;
    let site = Site::new(first, devices).await?;

    let conditions = format!(
        "three nodes in this process on one disk, Raft over TLS, fsync on, applied by all three; entries of {BATCH} readings, \
         {COLLECTORS} under way"
    );

    let first_round = site.record(devices, 0).await?;
    let second_round = site.record(devices, 1).await?;

    let leader_applied = site.cluster.watch_status().borrow().applied;
    for node in &others {
        await_status(node, "catch up", |status| status.applied >= leader_applied).await?;
        ensure!(device_count(node)? == u64::from(devices), "a replica has {} devices", device_count(node)?);
    }

    let rows = vec![
        throughput_row("store: three replicas, devices learnt", devices, first_round, &conditions),
        throughput_row("store: three replicas, devices read again", devices, second_round, &conditions),
    ];

    for node in others.into_iter().chain([site.cluster]) {
        node.shutdown().await;
    }
    Ok(rows)
}
