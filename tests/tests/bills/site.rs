//! A two-node cluster without Raft, sockets or disks.
//!
//! It runs the real state machine on in-memory tables and the real outbox and window, against the real intake
//! of a Web Admin.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use prost::Message as _;
use quire_admin::model::{LinkError, LinkRefusal};
use quire_admin::sim::{EnrolledSite, SiteStream};
use quire_admin::sites::revoke_site;
use quire_admin::store::AdminStore;
use quire_coordinator::identity::evidence::DeviceEvidence;
use quire_coordinator::metering::meters;
use quire_coordinator::state::{self, recover};
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{MemoryTables, Table, TableReadExt as _};
use quire_coordinator::upstream::window::SendWindow;
use quire_node::sim::outbox_batch;
use quire_proto::id::Millis;
use quire_proto::reading::Reading;
use quire_proto::store::command::Kind;
use quire_proto::store::decide_identity::What as Decision;
use quire_proto::store::observation::What;
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    Ack, Bootstrap, Claim, Command, DecideIdentity, DeviceRow, Enroll, Grant, Link, Member, Meta,
    Observation, OutboxEntry, Plan, PutSettings, Record, Recover, Silence, UpdateMember, Upgrade,
};
use quire_proto::{CLUSTER_VERSION, convert};

use crate::ledger::{HOUR, LedgerReading, counter_values};
use crate::printer::{BilledPrinter, EventCounts};

const NAME: &str = "acme";
const CLUSTER: [u8; 16] = [7; 16];
/// One unit for each node, which owns it while it is connected.
const UNITS: [&str; 2] = ["10.0.1.0/24", "10.0.2.0/24"];
/// Interval between two reads of a device.
pub(crate) const READ_INTERVAL: u64 = 12 * HOUR;

/// Where a reading is in the ledgers.
#[derive(Clone, Copy)]
pub(crate) struct ReadingIndex {
    pub(crate) printer: usize,
    /// The index in that printer's ledger.
    pub(crate) reading: usize,
}

/// A device as a node knows it, with the epoch of the grant under which the node reads it.
#[derive(Clone)]
struct ReadTask {
    device: DeviceRow,
    epoch: u64,
}

#[derive(Clone)]
struct Node {
    id: u64,
    seq: u64,
    spool: Vec<Observation>,
    /// Set while the node is cut off from the cluster: the tasks that it had then, and goes on reading.
    stale_tasks: Option<Vec<ReadTask>>,
}

impl Node {
    fn new(id: u64) -> Node {
        Node { id, seq: 0, spool: Vec::new(), stale_tasks: None }
    }

    fn is_connected(&self) -> bool {
        self.stale_tasks.is_none()
    }
}

/// The whole state of the cluster, as a backup or a snapshot of all its machines holds it.
#[derive(Clone)]
struct State {
    tables: MemoryTables,
    index: u64,
    claim: u64,
    /// The leader's index in `nodes`.
    leader: usize,
    nodes: Vec<Node>,
}

pub(crate) struct InMemorySite {
    state: State,
    copy: Option<State>,
    store: AdminStore,
    enrolled: EnrolledSite,
    /// Where each reading is in the ledgers, by its time, node id and address.
    ledger_indexes: BTreeMap<(u64, u64, String), ReadingIndex>,
}

impl InMemorySite {
    pub(crate) async fn new(store: AdminStore, now_ms: u64) -> InMemorySite {
        InMemorySite::at_version(store, now_ms, CLUSTER_VERSION).await
    }

    /// A cluster that was founded by the release of this cluster version.
    pub(crate) async fn at_version(store: AdminStore, now_ms: u64, cluster_version: u32) -> InMemorySite {
        let enrolled = EnrolledSite::new(&store, NAME, &CLUSTER, Millis(now_ms)).await.unwrap();
        let nodes = vec![Node::new(1), Node::new(2)];
        let state = State { tables: MemoryTables::default(), index: 0, claim: 0, leader: 0, nodes };
        let mut site = InMemorySite { state, copy: None, store, enrolled, ledger_indexes: BTreeMap::new() };

        let cluster_id = Bytes::from_static(&CLUSTER);
        let first = Some(Member { cluster_version, ..member(1) });
        site.apply_command(now_ms, Kind::Bootstrap(Bootstrap { cluster_id, first, ..Bootstrap::default() }));
        site.enroll(now_ms);
        site.make_leader(now_ms, 0);
        site.plan(now_ms);
        site
    }

    /// Applies a command as the next log entry. Panics if the state machine rejects it.
    fn apply_command(&mut self, now_ms: u64, kind: Kind) -> Answer {
        self.state.index += 1;
        let command = Command { at_ms: now_ms, kind: Some(kind), ..Command::default() };
        let index = self.state.index;
        let outcome = self.state.tables.change(|tables| state::apply(tables, index, &command)).unwrap();
        match outcome.result.unwrap() {
            Answer::Rejected(why) => panic!("{why}: {command:?}"),
            answer => answer,
        }
    }

    fn meta(&self) -> Meta {
        rows::meta(&self.state.tables).unwrap()
    }

    fn enroll(&mut self, now_ms: u64) {
        self.apply_command(now_ms, Kind::Enroll(Enroll { site: NAME.to_owned(), ..Enroll::default() }));
    }

    /// Marks all members as supporting this cluster version, and upgrades the cluster to it.
    pub(crate) fn upgrade(&mut self, now_ms: u64, version: u32) {
        let supports_version =
            UpdateMember { id: 1, cluster_version: Some(version), ..UpdateMember::default() };
        self.apply_command(now_ms, Kind::UpdateMember(supports_version));
        self.apply_command(now_ms, Kind::Upgrade(Upgrade { version }));
    }

    /// Whether any device's row has a meter for this counter.
    pub(crate) fn has_meter(&self, field: &str) -> bool {
        self.devices().iter().flat_map(|row| &row.meters).any(|meter| meter.field == field)
    }

    /// Makes the node at this index the leader, with a new claim.
    fn make_leader(&mut self, now_ms: u64, leader: usize) {
        self.state.leader = leader;
        self.claim(now_ms, 0, Link::default());
    }

    /// Renews the leader's claim, with what `link` says about the Web Admin.
    pub(crate) fn renew(&mut self, now_ms: u64, link: Link) {
        self.claim(now_ms, self.state.claim, link);
    }

    fn claim(&mut self, now_ms: u64, renews: u64, link: Link) {
        let node = self.state.nodes[self.state.leader].id;
        let claim = Claim { node, renews, link: Some(link), ..Claim::default() };
        match self.apply_command(now_ms, Kind::Claim(claim)) {
            Answer::Epoch(epoch) => self.state.claim = epoch,
            other => panic!("{other:?}"),
        }
    }

    /// Grants each unit to its node, or to the other node while its own is cut off.
    fn plan(&mut self, now_ms: u64) {
        let units = rows::units(&self.state.tables).unwrap();
        let nodes = &self.state.nodes;
        let grant = |(n, prefix): (usize, &&str)| {
            let node = if nodes[n].is_connected() { nodes[n].id } else { nodes[1 - n].id };
            let unit = format!("hq:{prefix}");
            let is_granted = units.iter().any(|row| row.unit == unit && row.node == node);
            (!is_granted).then(|| Grant {
                unit,
                node,
                zone: "hq".to_owned(),
                prefix: (*prefix).to_owned(),
                segment: (*prefix).to_owned(),
                ..Grant::default()
            })
        };
        let grants = UNITS.iter().enumerate().filter_map(grant).collect();

        self.apply_command(
            now_ms,
            Kind::Plan(Plan { claim: self.state.claim, grants, drop_units: Vec::new() }),
        );
    }

    /// Cuts node `n` off from the cluster. It goes on reading its devices, and so does the node that gets its unit.
    pub(crate) fn cut_off(&mut self, now_ms: u64, n: usize) {
        self.state.nodes[n].stale_tasks = Some(self.read_tasks(n));
        if self.state.leader == n {
            self.make_leader(now_ms, 1 - n);
        }
        self.plan(now_ms);
    }

    pub(crate) fn reconnect(&mut self, now_ms: u64) {
        self.state.nodes.iter_mut().for_each(|node| node.stale_tasks = None);
        self.plan(now_ms);
    }

    pub(crate) fn is_connected(&self, n: usize) -> bool {
        self.state.nodes[n].is_connected()
    }

    /// The devices in the units of node `n`, according to the cluster's tables.
    fn read_tasks(&self, n: usize) -> Vec<ReadTask> {
        let units = rows::units(&self.state.tables).unwrap();
        let node = self.state.nodes[n].id;
        let task = |device: DeviceRow| {
            let unit = units.iter().find(|unit| unit.unit == device.unit && unit.node == node)?;
            (!device.address.is_empty()).then_some(ReadTask { device, epoch: unit.epoch })
        };
        self.devices().into_iter().filter_map(task).collect()
    }

    /// The tasks as node `n` knows them, which are stale while it is cut off.
    fn known_tasks(&self, n: usize) -> Vec<ReadTask> {
        self.state.nodes[n].stale_tasks.clone().unwrap_or_else(|| self.read_tasks(n))
    }

    fn devices(&self) -> Vec<DeviceRow> {
        self.state.tables.all(Table::Devices, &[]).unwrap()
    }

    /// Each node reads its devices at their last known addresses.
    pub(crate) fn read(
        &mut self,
        now_ms: u64,
        printers: &mut [BilledPrinter],
        event_counts: &mut EventCounts,
    ) {
        for n in 0..self.state.nodes.len() {
            for ReadTask { device, epoch } in self.known_tasks(n) {
                let at_ms = now_ms + 15_000 * host_number(&device.address) + 5_000 * n as u64;
                let reading =
                    self.read_address(n, at_ms, &device.address, Some(&device), printers, event_counts);
                let what = match reading {
                    Some(reading) => What::Reading(reading),
                    None => What::Silence(Silence { device: device.id }),
                };
                self.spool(n, at_ms, &device.address, &device.unit, epoch, what);
            }
        }
    }

    /// Each node sweeps its units, and reads the printers at addresses where none was read recently.
    pub(crate) fn sweep(
        &mut self,
        now_ms: u64,
        printers: &mut [BilledPrinter],
        event_counts: &mut EventCounts,
    ) {
        let is_fresh = |row: &DeviceRow| now_ms < row.metered_at_ms + READ_INTERVAL;
        let fresh: BTreeSet<String> =
            self.devices().into_iter().filter(is_fresh).map(|row| row.address).collect();
        let addresses = printers.iter().flat_map(|printer| &printer.addresses);
        let unread: Vec<String> = addresses.filter(|address| !fresh.contains(*address)).cloned().collect();

        for unit in rows::units(&self.state.tables).unwrap() {
            let Some(n) = self.state.nodes.iter().position(|node| node.id == unit.node) else { continue };
            let subnet = unit.prefix.trim_end_matches("0/24");
            for address in unread.iter().filter(|address| address.starts_with(subnet)) {
                let at_ms = now_ms + 50 * 60_000 + 3_000 * host_number(address);
                if let Some(reading) = self.read_address(n, at_ms, address, None, printers, event_counts) {
                    self.spool(n, at_ms, address, &unit.unit, unit.epoch, What::Reading(reading));
                }
            }
        }
    }

    /// Each node reads its devices, and each connected node sweeps the other `addresses` of its units. `answer`
    /// gets the index of the node, the index of the address and the time.
    pub(crate) fn poll(
        &mut self,
        now_ms: u64,
        addresses: &[String],
        mut answer: impl FnMut(usize, usize, u64) -> Option<Reading>,
    ) {
        let units = rows::units(&self.state.tables).unwrap();
        for n in 0..self.state.nodes.len() {
            let node = self.state.nodes[n].id;
            let tasks = self.known_tasks(n);
            for (index, address) in addresses.iter().enumerate() {
                let task = tasks.iter().find(|task| task.device.address == *address);
                let mut own_units = units.iter().filter(|unit| unit.node == node);
                let swept = own_units.find(|unit| address.starts_with(unit.prefix.trim_end_matches("0/24")));
                let (unit, epoch) = match (task, swept) {
                    (Some(task), _) => (task.device.unit.as_str(), task.epoch),
                    (None, Some(unit)) => (unit.unit.as_str(), unit.epoch),
                    (None, None) => continue,
                };

                let at_ms = now_ms + 15_000 * host_number(address) + 5_000 * n as u64;
                let Some(mut reading) = answer(n, index, at_ms) else { continue };
                if let Some(task) = task {
                    defer_lower_counters(&mut reading, &task.device);
                }

                self.ledger_indexes
                    .insert((at_ms, node, address.clone()), ReadingIndex { printer: index, reading: 0 });
                self.spool(n, at_ms, address, unit, epoch, What::Reading(convert::encode(&reading)));
            }
        }
    }

    /// Node `n` reads the printer at `address`, where it expects `device`, and the reading enters the printer's ledger.
    /// Returns the encoded reading, or `None` if no printer answers.
    fn read_address(
        &mut self,
        n: usize,
        at_ms: u64,
        address: &str,
        device: Option<&DeviceRow>,
        printers: &mut [BilledPrinter],
        event_counts: &mut EventCounts,
    ) -> Option<Bytes> {
        let mut switched_on = printers.iter().enumerate().filter(|(_, printer)| printer.is_on(at_ms));
        let (printer_index, address_index) = switched_on.find_map(|(index, printer)| {
            Some((index, printer.addresses.iter().position(|other| other == address)?))
        })?;

        let printer = &mut printers[printer_index];
        let (mut reading, is_other_source) = printer.answer(address_index, event_counts);
        if let Some(device) = device {
            defer_lower_counters(&mut reading, device);
        }

        let last = printer.ledger.readings.last();
        if last.is_some_and(|last| last.node != n && at_ms.abs_diff(last.at_ms) < HOUR) {
            event_counts.count("printers read by two nodes at once");
        }

        let ledger_index = ReadingIndex { printer: printer_index, reading: printer.ledger.readings.len() };
        self.ledger_indexes.insert((at_ms, self.state.nodes[n].id, address.to_owned()), ledger_index);
        printer.ledger.readings.push(LedgerReading {
            at_ms,
            node: n,
            address: address.to_owned(),
            printed: printer.printed,
            reported: counter_values(&reading.counters),
            is_other_source,
            ..LedgerReading::default()
        });
        Some(convert::encode(&reading))
    }

    /// Appends an observation to the spool of node `n`.
    fn spool(&mut self, n: usize, at_ms: u64, address: &str, unit: &str, epoch: u64, what: What) {
        let node = &mut self.state.nodes[n];
        node.seq += 1;
        node.spool.push(Observation {
            seq: node.seq,
            unit: unit.to_owned(),
            epoch,
            address: address.to_owned(),
            at_ms,
            hops: Some(1),
            what: Some(what),
            ..Observation::default()
        });
    }

    /// Commits the spools of the connected nodes. With `twice`, each record is proposed twice.
    pub(crate) fn commit_spools(&mut self, now_ms: u64, twice: bool, event_counts: &mut EventCounts) {
        for n in 0..self.state.nodes.len() {
            let node = &mut self.state.nodes[n];
            if !node.is_connected() || node.spool.is_empty() {
                continue;
            }

            let spool = std::mem::take(&mut node.spool);
            if spool.iter().any(|observation| observation.at_ms + 2 * READ_INTERVAL < now_ms) {
                event_counts.count("spools committed days late");
            }

            let observations = spool.iter().map(|observation| observation.encode_to_vec().into()).collect();
            let record = Record { node: node.id, observations };
            if twice {
                self.apply_command(now_ms, Kind::Record(record.clone()));
                event_counts.count("records proposed twice");
            }
            self.apply_command(now_ms, Kind::Record(record));
        }
    }

    /// Sends the leader's outbox to the Web Admin, and returns which readings arrived. With `fails_over`, the leader
    /// changes before the first batch is acknowledged.
    pub(crate) async fn upload(
        &mut self,
        now_ms: u64,
        fails_over: bool,
        event_counts: &mut EventCounts,
    ) -> Vec<ReadingIndex> {
        let (stream, mut window) = self.open(now_ms, event_counts).await;
        let mut arrived = Vec::new();
        while let Some(want) = window.next_batch() {
            let (batch, through) = outbox_batch(&self.state.tables, want).unwrap();
            let received = stream.store_batch(want.from, &batch, Millis(now_ms)).await.unwrap();
            arrived.extend(batch.iter().filter_map(|entry| self.ledger_index_of(entry)));
            window.handle_sent(through, Millis(now_ms));
            if fails_over {
                break;
            }

            window.handle_received(received).unwrap();
            if let Some(through) = window.take_ack() {
                self.apply_command(
                    now_ms,
                    Kind::Ack(Ack { claim: self.state.claim, through, sent_bytes: 0 }),
                );
            }
        }

        if fails_over {
            event_counts.count("fail-overs of the link");
            let next = 1 - self.state.leader;
            self.make_leader(now_ms, if self.is_connected(next) { next } else { 1 - next });
        }
        arrived
    }

    /// Opens the leader's stream, as the real link does, and returns it with a window that is ready to send.
    async fn open(&mut self, now_ms: u64, event_counts: &mut EventCounts) -> (SiteStream, SendWindow) {
        // It takes a retry if the Web Admin knows a higher claim, from days that this cluster has lost.
        for _ in 0..3 {
            let node = self.state.nodes[self.state.leader].id;
            let base = self.meta().outbox_base;
            let opened = self.enrolled.open((node, self.state.claim), base, Millis(now_ms)).await;
            let (stream, stored_through) = match opened {
                Ok(opened) => opened,
                Err(LinkError::Refused(LinkRefusal::Epoch { highest })) => {
                    event_counts.count("claims raised above lost ones");
                    self.renew(now_ms, Link { epoch: highest, ..Link::default() });
                    continue;
                }
                Err(error) => panic!("{error}"),
            };

            if stored_through >= self.meta().outbox_next {
                self.renew(now_ms, Link { ahead: stored_through, ..Link::default() });
            }

            let meta = self.meta();
            let mut window = SendWindow::new(meta.outbox_acked + 1);
            window.handle_appended(meta.outbox_next.saturating_sub(1));
            window
                .handle_welcome(if stored_through == 0 { meta.outbox_acked } else { stored_through })
                .unwrap();
            return (stream, window);
        }
        panic!("the Web Admin refuses every claim");
    }

    /// Where the reading of an outbox entry is in the ledgers. `None` for an entry without a reading.
    fn ledger_index_of(&self, entry: &Bytes) -> Option<ReadingIndex> {
        let row = OutboxEntry::decode(entry.clone()).unwrap().row?;
        Some(self.ledger_indexes[&(row.at_ms, row.node, row.address)])
    }

    /// Saves the current state, for [`InMemorySite::roll_back`] or [`InMemorySite::restore`].
    pub(crate) fn save_copy(&mut self) {
        self.copy = Some(self.state.clone());
    }

    /// Rolls all of the cluster's machines back to the saved state, without their noticing.
    pub(crate) fn roll_back(&mut self) {
        self.state = self.copy.take().unwrap();
    }

    /// Restores the saved state as a backup into a cluster of new nodes, and enrols that cluster again.
    pub(crate) async fn restore(&mut self, now_ms: u64) {
        self.roll_back();
        let base = recover::next_base(self.state.index.max(self.meta().outbox_next));
        self.state.index = base;
        self.state.nodes = vec![Node::new(base), Node::new(base + 1)];
        let recover = Kind::Recover(Recover { base, keep: Some(member(base)), by: "operator".to_owned() });
        while self.apply_command(now_ms, recover.clone()) == Answer::Done(false) {}

        assert!(revoke_site(&self.store, NAME, Millis(now_ms)).await.unwrap());
        self.enrolled = EnrolledSite::new(&self.store, NAME, &CLUSTER, Millis(now_ms)).await.unwrap();
        self.enroll(now_ms);
        self.make_leader(now_ms, 0);
        self.plan(now_ms);
    }

    /// Sets the list of prefixes that are hidden from the Web Admin.
    pub(crate) fn hide(&mut self, now_ms: u64, hide: Vec<String>) {
        self.apply_command(now_ms, Kind::PutSettings(PutSettings { hide, ..PutSettings::default() }));
        self.renew(now_ms, Link::default());
    }

    /// The ids of the devices that have a face with this identifier.
    pub(crate) fn devices_with(&self, identifier: &str) -> Vec<String> {
        let shows = |row: &DeviceRow| row.faces.iter().any(|face| face.contains(identifier));
        self.devices().into_iter().filter(shows).map(|row| row.id).collect()
    }

    /// Applies an operator's identity decision, and returns the decision's number.
    pub(crate) fn decide(&mut self, now_ms: u64, what: Decision) -> u64 {
        let by = "operator".to_owned();
        self.apply_command(now_ms, Kind::DecideIdentity(DecideIdentity { by, what: Some(what) }));
        self.state.index
    }
}

fn member(id: u64) -> Member {
    Member { id, name: "n1".to_owned(), cluster_version: CLUSTER_VERSION, ..Member::default() }
}

/// The last byte of the IPv4 address in a socket address.
fn host_number(address: &str) -> u64 {
    address.rsplit(['.', ':']).nth(1).and_then(|byte| byte.parse().ok()).unwrap()
}

/// As the node's collector does before it reports a reading (`TaskContext::complete_reading`).
fn defer_lower_counters(reading: &mut Reading, device: &DeviceRow) {
    let former = convert::decode(&device.reading).unwrap().facts;
    let before = DeviceEvidence::new(&former, "", "");
    let now = DeviceEvidence::new(&reading.facts, "", "");
    if now.may_be_same_device(&before) {
        meters::defer_lower_counters(reading, &device.meters, device.metered_at_ms);
    }
}
