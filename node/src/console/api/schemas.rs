//! OpenAPI schemas of the objects that the console renders as JSON values.
//!
//! `tests/openapi/check.py` fails when a response has a key that is missing here, or lacks a required one.

#![allow(dead_code, reason = "the types only describe JSON")]

use std::collections::BTreeMap;

use quire_proto::reading::{AlternativeValue, Condition, Counters, Status, Supply, Via};
use quire_web::api::MeterSchema;
use serde::Serialize;
use utoipa::ToSchema;

/// RFC 3339, in UTC.
#[derive(Serialize, ToSchema)]
#[schema(as = Time, value_type = String, format = DateTime)]
struct TimeSchema(String);

/// The cluster as one node sees it.
#[derive(ToSchema)]
#[schema(as = ClusterStatus)]
pub(in crate::console) struct StatusSchema {
    cluster: String,
    /// The node that answers.
    node: String,
    /// `leader`, `follower`, `learner` or `witness`.
    role: String,
    /// Absent without a quorum.
    leader: Option<String>,
    /// The Raft term.
    term: u64,
    /// The last log entry that this node applied.
    applied: u64,
    quorum: bool,
    timing: TimingSchema,
    /// Whose clock is off, and by how much, one sentence each.
    wrong_clocks: Option<Vec<String>>,
    members: Vec<MemberSchema>,
    units: u64,
    /// Units that no node owns.
    unassigned: u64,
    /// Devices in the reports.
    devices: u64,
    /// Devices that left the reports.
    expired: u64,
    /// Open alerts.
    alerts: u64,
    plan_epoch: u64,
    cluster_version: u32,
    sweeps: SweepsSchema,
    upstream: UpstreamSchema,
}

/// Raft's timeouts, and this node's disk latency.
#[derive(ToSchema)]
#[schema(as = Timing)]
struct TimingSchema {
    heartbeat_ms: u64,
    /// The shortest and the longest election timeout.
    #[schema(min_items = 2, max_items = 2)]
    election_ms: Vec<u64>,
    /// After this time without contact, a member counts as down.
    silence_ms: u64,
    fsync_p99_ms: Option<f64>,
}

/// Progress of the sweeps that are due.
#[derive(ToSchema)]
#[schema(as = Sweeps)]
struct SweepsSchema {
    units: u64,
    addresses: u64,
    /// Addresses that were asked.
    done: u64,
    seconds_left: Option<u64>,
}

/// The link to the Web Admin.
#[derive(ToSchema)]
#[schema(as = Upstream)]
struct UpstreamSchema {
    /// `connected`, `connecting`, `disabled` (not enrolled) or `refused`.
    state: String,
    /// `service` or `normal`.
    mode: String,
    /// `web admin` if one of its jobs set the mode.
    mode_by: Option<String>,
    /// The node that holds the link.
    holder: Option<String>,
    epoch: u64,
    /// The number of the last entry that the Web Admin confirmed. Not a count.
    acked: u64,
    /// Entries that the Web Admin does not have yet.
    pending: u64,
    /// The reason for the state.
    detail: Option<String>,
    /// The stored proxy, without credentials.
    proxy: Option<String>,
}

/// A node of the cluster.
#[derive(ToSchema)]
#[schema(as = Member)]
pub(in crate::console) struct MemberSchema {
    name: String,
    id: u64,
    address: String,
    zone: String,
    /// `voter`, `learner` or `witness`.
    role: String,
    alive: bool,
    units: u64,
    devices: u64,
    /// Log entries that it lacks. Absent while the leader has no contact with it.
    lag: Option<u64>,
    version: String,
    draining: bool,
    capabilities: Vec<String>,
    /// Why it works with limits.
    trouble: Option<String>,
    fsync_p99_ms: Option<f64>,
    rtt_p99_ms: Option<f64>,
}

/// A part of a segment, at most a /24, that one node owns at a time.
#[derive(ToSchema)]
#[schema(as = Unit)]
pub(in crate::console) struct UnitSchema {
    /// `ZONE:PREFIX`.
    unit: String,
    zone: String,
    segment: String,
    hops: Option<u32>,
    /// The owner.
    node: Option<String>,
    epoch: u64,
    /// The time that the unit takes, in milliseconds a day.
    cost: u64,
    /// `unassigned`, `waiting`, `sweeping` or `swept`.
    state: String,
    swept_at: Option<TimeSchema>,
    /// The part of its addresses that the latest sweep has asked, from 0 to 1.
    coverage: f64,
    devices: u64,
    /// Addresses that answered.
    responders: u64,
    /// Only during a sweep.
    seconds_left: Option<u64>,
}

/// A device with its latest reading.
#[derive(ToSchema)]
#[schema(as = Device)]
pub(in crate::console) struct DeviceSchema {
    id: String,
    address: Option<String>,
    /// Behind a print server: which of the printers at this address it is. The first one has none.
    device_index: Option<u32>,
    addresses: Option<Vec<String>>,
    zone: String,
    /// The node that read it last.
    node: Option<String>,
    hops: Option<u32>,
    via: Option<Vec<Via>>,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    mac: Option<String>,
    name: Option<String>,
    location: Option<String>,
    firmware: Option<String>,
    asset: Option<String>,
    status: Option<Status>,
    conditions: Option<Vec<Condition>>,
    /// The text on its panel.
    display: Option<String>,
    counters: Option<Counters>,
    supplies: Option<Vec<DeviceSupplySchema>>,
    /// The origin of each value: OIDs, a URL, an IPP attribute, or `operator`.
    sources: Option<BTreeMap<String, String>>,
    others: Option<Vec<AlternativeValue>>,
    first_seen: TimeSchema,
    last_seen: TimeSchema,
    metered_at: Option<TimeSchema>,
    /// Why its web server could not be read over TLS.
    web_problem: Option<String>,
    /// The meters that have restarted, by counter.
    counter_epochs: Option<BTreeMap<String, MeterSchema>>,
    /// When it left the reports.
    expired_at: Option<TimeSchema>,
    /// By counter. Not in listings.
    meters: Option<BTreeMap<String, MeterSchema>>,
    /// The fingerprint of its TLS certificate. Not in listings.
    certificate: Option<String>,
    /// Not in listings.
    evidence: Option<Vec<EvidenceSchema>>,
    /// Not in listings.
    events: Option<Vec<EventSchema>>,
}

/// A supply with its last replacement.
#[derive(Serialize, ToSchema)]
#[schema(as = DeviceSupply)]
struct DeviceSupplySchema {
    #[serde(flatten)]
    supply: Supply,
    replaced_at: Option<TimeSchema>,
}

/// One combination of serial number, MAC address and engine ID that a device showed.
#[derive(ToSchema)]
#[schema(as = Evidence)]
struct EvidenceSchema {
    /// Its key, by which the device can be split.
    face: String,
    shows: Vec<String>,
    address: String,
    zone: String,
    first_seen: TimeSchema,
    last_seen: TimeSchema,
    /// The source of the serial number.
    serial_from: Option<String>,
    /// The source of the MAC address.
    mac_from: Option<String>,
    node: Option<String>,
    name: Option<String>,
}

/// Something that happened to a device.
#[derive(ToSchema)]
#[schema(as = Event)]
pub(in crate::console) struct EventSchema {
    at: TimeSchema,
    kind: String,
    what: String,
    device: Option<String>,
    /// The counter or supply that changed.
    field: Option<String>,
    before: Option<u64>,
    after: Option<u64>,
    node: Option<String>,
}

/// One read of one device.
#[derive(ToSchema)]
#[schema(as = Reading)]
pub(in crate::console) struct ReadingSchema {
    /// Unique for ever, and the same at the Web Admin.
    id: String,
    device: String,
    unit: String,
    at: TimeSchema,
    node: Option<String>,
    epoch: u64,
    counters: Counters,
    supplies: Vec<Supply>,
    status: Option<Status>,
    /// True if it came from a node that no longer owned the unit.
    late: Option<bool>,
}

/// Devices that may be duplicates.
#[derive(ToSchema)]
#[schema(as = ReviewCase)]
pub(in crate::console) struct ReviewCaseSchema {
    id: String,
    what: String,
    why: String,
    devices: Vec<String>,
    evidence: Vec<String>,
    since: TimeSchema,
}

/// An operator's merge, split or review.
#[derive(ToSchema)]
#[schema(as = Decision)]
pub(in crate::console) struct DecisionSchema {
    /// What `undo` takes.
    id: u64,
    at: TimeSchema,
    by: String,
    what: String,
}

/// An entry of the audit log.
#[derive(ToSchema)]
#[schema(as = AuditEntry)]
pub(in crate::console) struct AuditEntrySchema {
    /// Its place in the Raft log.
    index: u64,
    at: TimeSchema,
    by: String,
    what: String,
}

/// One node's route to one segment.
#[derive(ToSchema)]
#[schema(as = Reachability)]
pub(in crate::console) struct ReachabilitySchema {
    node: String,
    alive: bool,
    segment: String,
    /// The node is alive and has a route.
    reachable: bool,
    /// True if known devices there do not answer this node.
    silent: Option<bool>,
    hops: Option<u32>,
    links: Option<Vec<String>>,
    /// How long devices there take to answer.
    rtt_ms: Option<f64>,
    lost_percent: Option<f64>,
    measured_at: Option<TimeSchema>,
}

/// A network that a node or a router made known.
#[derive(ToSchema)]
#[schema(as = Segment)]
pub(in crate::console) struct SegmentSchema {
    segment: String,
    zone: String,
    /// `proposed`, `accepted`, `refused` or `automatic`.
    state: String,
    why: String,
    first_seen: TimeSchema,
    nodes: Vec<SegmentRouteSchema>,
    hops: Option<u32>,
    /// A lower bound, where `hops` is not known.
    hops_at_least: Option<u32>,
    /// The nearest node.
    node: Option<String>,
    /// The routers between that node and the segment.
    via: Option<Vec<String>>,
    last_seen: Option<TimeSchema>,
    decided_by: Option<String>,
    decided_at: Option<TimeSchema>,
}

/// How one node found a segment.
#[derive(ToSchema)]
#[schema(as = SegmentRoute)]
struct SegmentRouteSchema {
    #[schema(required)]
    node: Option<String>,
    hops: u32,
    /// True if `hops` is a lower bound.
    at_least: bool,
    via: Vec<String>,
}

/// An alert that is open, or was cleared in the last week.
#[derive(ToSchema)]
#[schema(as = Alert)]
pub(in crate::console) struct AlertSchema {
    id: String,
    /// The name of its rule.
    name: String,
    /// `open` or `cleared`.
    state: String,
    subject: String,
    what: String,
    raised_at: TimeSchema,
    /// How often it was raised in this episode.
    raises: u64,
    device: Option<String>,
    cleared_at: Option<TimeSchema>,
    /// What cleared it.
    why: Option<String>,
    /// True if it is not sent to the Web Admin.
    hidden: Option<bool>,
    notified: Option<Vec<NotificationSchema>>,
    /// Pending notifications.
    owed: Option<Vec<NotificationSchema>>,
}

/// A webhook call or a mail.
#[derive(ToSchema)]
#[schema(as = Notification)]
struct NotificationSchema {
    target: String,
    /// The alert's state that was sent. Absent while pending, as is `at`.
    state: Option<String>,
    at: Option<TimeSchema>,
    /// Why the last attempt failed.
    failed: Option<String>,
}

/// What is sent to the Web Admin for one device.
#[derive(ToSchema)]
#[schema(as = DevicePreview)]
pub(in crate::console) struct PreviewSchema {
    device: String,
    /// Nothing is sent of a device in a hidden network.
    hidden: bool,
    entries: Vec<PreviewEntrySchema>,
}

/// One outbox entry after masking.
#[derive(ToSchema)]
#[schema(as = PreviewEntry)]
struct PreviewEntrySchema {
    /// `reading`, `update` or `alert`.
    kind: String,
    /// The size before compression.
    bytes: u64,
    fields: SentFieldsSchema,
}

/// The fields of an outbox entry that have a value. Which ones can occur depends on its kind.
#[derive(ToSchema)]
#[schema(as = SentFields)]
struct SentFieldsSchema {
    id: Option<String>,
    device: Option<String>,
    face: Option<String>,
    faces: Option<Vec<String>>,
    at: Option<TimeSchema>,
    node_clock: Option<TimeSchema>,
    late: Option<bool>,
    first_seen: Option<TimeSchema>,
    expired_at: Option<TimeSchema>,
    zone: Option<String>,
    unit: Option<String>,
    address: Option<String>,
    /// The node's id.
    node: Option<u64>,
    epoch: Option<u64>,
    vendor: Option<String>,
    model: Option<String>,
    serial: Option<String>,
    mac: Option<String>,
    name: Option<String>,
    location: Option<String>,
    asset: Option<String>,
    firmware: Option<String>,
    sys_descr: Option<String>,
    sys_object_id: Option<String>,
    engine_id: Option<String>,
    status: Option<Status>,
    conditions: Option<Vec<Condition>>,
    display: Option<String>,
    counters: Option<Counters>,
    supplies: Option<Vec<Supply>>,
    via: Option<Vec<Via>>,
    others: Option<Vec<AlternativeValue>>,
    sources: Option<BTreeMap<String, String>>,
    typed: Option<Vec<TypedValueSchema>>,
    rule: Option<String>,
    subject: Option<String>,
    what: Option<String>,
    why: Option<String>,
    open: Option<bool>,
    raises: Option<u64>,
    raised_at: Option<TimeSchema>,
}

/// A name, location or asset number that an operator set.
#[derive(ToSchema)]
#[schema(as = TypedValue)]
struct TypedValueSchema {
    field: String,
    value: Option<String>,
    by: Option<String>,
    at: Option<TimeSchema>,
}
