//! The leader's check that the whole site's work gets done. The leader publishes the result with its claim.
//!
//! A device is overdue if, for whatever cause, neither a reading nor a miss has arrived for two read intervals in
//! which its unit had an owner. Units without an owner and stalled owners are reported at once, because a read
//! interval may be a day. So are the printers that only a drained node reaches, which miss their reads elsewhere.

use std::collections::BTreeSet;

use prost::Message as _;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Claim, DeviceRow, Member, Meta, Overdue, UnitRow};

use super::damping::Stopwatch;
use super::{NodeHealth, describe_stall};
use crate::calendar::hours::WorkingHours;
use crate::metering::expiry;
use crate::planner::{OnlyReader, OnlyReaders};
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _, key_after};
use crate::update::health::is_linked;

/// Devices examined in one step: 100,000 in thirteen minutes.
const SCAN_BATCH: usize = 256;
const SCAN_INTERVAL_MS: u64 = 2_000;
/// Extra time for the read itself and for a fail-over.
const READ_GRACE_MS: u64 = 30_000;
const UPLOAD_GRACE_MS: u64 = 120_000;
/// Keeps the alert text short, because every claim renewal carries it.
const MAX_NAMED_NODES: usize = 3;
/// How often the printers of drained nodes are counted. Another node may begin to reach them without a new plan.
const RECOUNT_INTERVAL_MS: u64 = 60_000;

const PROBLEM_SEPARATOR: &str = "; ";
/// The ends of the problems that are about work without a node.
const NO_NODE: &str = "no node";
const ONLY_DRAINED: &str = "but it is drained: resume it, or let another node reach them";

/// The nodes that determine how the packet rate is divided.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct RateUsers {
    /// The nodes that want the whole rate.
    saturated: BTreeSet<u64>,
    /// The nodes that own units.
    owners: BTreeSet<u64>,
}

/// Finds overdue work. Its state lasts for one leadership.
#[derive(Clone, Debug, Default)]
pub struct WorkWatch {
    /// The plan from which `owners` and `unowned_units` were computed.
    plan_epoch: Option<u64>,
    owners: BTreeSet<u64>,
    unowned_units: u64,
    /// The drained nodes that alone reach some printers.
    drained_readers: Vec<OnlyReader>,
    /// When those are counted again; `None` while no node is drained.
    recount_at: Option<Millis>,
    is_recount_due: bool,
    /// As of the last call of `has_demand_changed`.
    rate_users: RateUsers,
    /// The read interval and the working hours.
    schedule: Option<(u64, WorkingHours)>,
    /// When this leader last saw `schedule` change.
    rescheduled_at: Option<Millis>,
    upload_waiting: Stopwatch,
    /// The upstream link connects, but the Web Admin acknowledges nothing.
    is_upload_ignored: bool,
    next_scan: Millis,
    cursor: Vec<u8>,
    overdue_so_far: u64,
    /// The result of the last complete scan.
    overdue_devices: Option<u64>,
}

impl WorkWatch {
    /// False if the next `scan` reads all units.
    pub fn knows_plan(&self, meta: &Meta) -> bool {
        self.plan_epoch == Some(meta.plan_epoch) && !self.is_recount_due
    }

    /// Follows the plan and scans a batch of devices. Call it several times a second while this node holds the claim.
    pub fn scan(
        &mut self,
        tables: &impl TableRead,
        settings: &Settings,
        now: Millis,
    ) -> Result<(), TableError> {
        let meta = rows::meta(tables)?;
        if !self.knows_plan(&meta) {
            self.plan_epoch = Some(meta.plan_epoch);
            self.follow_plan(tables, settings)?;
            self.count_drained_readers(tables, settings, now)?;
        } else if self.recount_at.is_some_and(|at| now >= at) {
            // The caller sees by `knows_plan` that the next scan reads all units.
            self.is_recount_due = true;
        }

        let has_pending_uploads = meta.upstream.is_some() && rows::outbox_pending(&meta) > 0;
        let waiting_ms = self.upload_waiting.track(has_pending_uploads.then_some(meta.outbox_acked), now);
        let is_late = waiting_ms > settings.upstream.check_in_ms.saturating_add(UPLOAD_GRACE_MS);
        // After an outage, the first acknowledgement follows the connection within moments.
        self.is_upload_ignored = is_late && (self.is_upload_ignored || is_linked(&meta));

        if now >= self.next_scan {
            self.next_scan = Millis(now.0 + SCAN_INTERVAL_MS);
            self.scan_devices(tables, &meta, settings, now)?;
        }
        Ok(())
    }

    /// Collects the owners of units, and counts the units without one.
    ///
    /// An empty unit that only a router has reported may be a network without printers that no node is meant to reach.
    /// It counts only if no unit at all has an owner.
    fn follow_plan(&mut self, tables: &impl TableRead, settings: &Settings) -> Result<(), TableError> {
        let configured: BTreeSet<String> =
            settings.discovery.segments.iter().map(|segment| segment.prefix.to_string()).collect();

        let mut unowned = 0;
        let mut unowned_and_wanted = 0;
        self.owners.clear();
        tables.each(Table::Units, &[], |_, unit: UnitRow| {
            if unit.node == NodeId::UNASSIGNED.0 {
                let ranges = crate::network::block::range_count(&unit);
                unowned += ranges;
                unowned_and_wanted +=
                    ranges * u64::from(unit.devices > 0 || configured.contains(&unit.segment));
            } else {
                self.owners.insert(unit.node);
                self.owners.extend(unit.readers.iter().map(|reader| reader.node));
            }
            true
        })?;

        self.unowned_units = if self.owners.is_empty() { unowned } else { unowned_and_wanted };
        Ok(())
    }

    fn count_drained_readers(
        &mut self,
        tables: &impl TableRead,
        settings: &Settings,
        now: Millis,
    ) -> Result<(), TableError> {
        let mut drained = rows::members(tables)?;
        drained.retain(|member| member.draining);
        self.is_recount_due = false;
        self.recount_at = (!drained.is_empty()).then_some(Millis(now.0 + RECOUNT_INTERVAL_MS));

        self.drained_readers =
            if drained.is_empty() { Vec::new() } else { OnlyReaders::count(tables, settings)? };
        self.drained_readers.retain(|reader| drained.iter().any(|member| member.id == reader.node.0));
        Ok(())
    }

    fn scan_devices(
        &mut self,
        tables: &impl TableRead,
        meta: &Meta,
        settings: &Settings,
        now: Millis,
    ) -> Result<(), TableError> {
        let schedule = (settings.metering.every_ms, settings.metering.hours.clone());
        if self.schedule.replace(schedule.clone()).is_some_and(|before| before != schedule) {
            self.rescheduled_at = Some(now);
        }

        // After a change to a shorter interval all readings look old, so only the time since the change counts.
        let watched_ms = self.rescheduled_at.map_or(u64::MAX, |at| now.0.saturating_sub(at.0));
        let limit_ms = settings.metering.every_ms.saturating_mul(2).saturating_add(READ_GRACE_MS);
        let wall_now = Millis(meta.claim_renewed_at_ms);

        let page = tables.range(Table::Devices, &self.cursor, SCAN_BATCH)?;
        self.cursor = match page.last() {
            Some((key, _)) if page.len() == SCAN_BATCH => key_after(key),
            _ => Vec::new(),
        };

        for (_, stored) in page {
            let device = DeviceRow::decode(stored)
                .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
            let unread_ms = expiry::idle_ms(tables, meta, &device)?.min(watched_ms);
            let is_expected =
                device.misses == 0 && device.expired_at_ms == 0 && rows::status_override(&device).is_none();
            if !is_expected || unread_ms <= limit_ms {
                continue;
            }

            // A network's own rate may not allow all reads in time. That is the operator's choice, and no fault of a node.
            let network = settings.discovery.rules.of_device(tables, &device)?;
            if network.rate.is_none()
                && network.read_hours(&settings.metering.hours).working_ms(unread_ms, wall_now) > limit_ms
                && tables.get(Table::Units, device.unit.as_bytes())?.is_some()
            {
                self.overdue_so_far += 1;
            }
        }

        if self.cursor.is_empty() {
            self.overdue_devices = Some(std::mem::take(&mut self.overdue_so_far));
        }
        Ok(())
    }

    /// Whether the set of nodes that own units, or that want the whole rate, has changed since the last call. The
    /// leader should then renew its claim early.
    pub fn has_demand_changed(&mut self, health: &NodeHealth) -> bool {
        let saturated = health.saturated_nodes();
        let current = RateUsers { saturated, owners: self.owners.clone() };

        let has_changed = current != self.rate_users;
        self.rate_users = current;
        has_changed
    }

    /// Adds stalls, rate weights and overdue readings to a claim, if all members know these fields.
    pub fn amend_claim(
        &self,
        claim: &mut Claim,
        health: &NodeHealth,
        members: &[Member],
        meta: &Meta,
        now: Millis,
    ) {
        health.amend_heard(&mut claim.heard, members, &self.owners, now);
        let is_unheard = |node: &u64| claim.heard.iter().all(|heard| heard.node != *node);
        claim.stopped = health.stopped.iter().map(|node| node.0).filter(is_unheard).collect();

        // Until its first scan, a new leader repeats what is already published.
        if self.plan_epoch.is_none() {
            claim.overdue.clone_from(&meta.overdue);
            return;
        }

        let devices = self.overdue_devices.unwrap_or_else(|| published_devices(meta));
        let problems = self.describe_problems(devices, health, members);
        claim.overdue =
            (!problems.is_empty()).then(|| Overdue { devices, what: problems.join(PROBLEM_SEPARATOR) });
    }

    /// The parts of the alert text.
    fn describe_problems(
        &self,
        overdue_devices: u64,
        health: &NodeHealth,
        members: &[Member],
    ) -> Vec<String> {
        let counted = |count: u64, one: &str, many: &str| {
            (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { many }))
        };
        let stalled_owners = members.iter().filter_map(|member| match health.stall_of(NodeId(member.id)) {
            Stall::None => None,
            // Other nodes do its work.
            _ if !self.owners.contains(&member.id) => None,
            stall => Some(format!("{} is stalled ({})", member.name, describe_stall(stall))),
        });
        let is_still_drained =
            |reader: &&OnlyReader| members.iter().any(|member| member.id == reader.node.0 && member.draining);
        let drained_readers =
            self.drained_readers.iter().filter(is_still_drained).map(|reader| {
                format!("only {} reaches {}, {ONLY_DRAINED}", reader.name, reader.printers_text())
            });

        let mut problems: Vec<String> = Vec::new();
        problems.extend(counted(
            overdue_devices,
            "printer was not read in time",
            "printers were not read in time",
        ));
        problems.extend(counted(
            self.unowned_units,
            &format!("address range has {NO_NODE}"),
            &format!("address ranges have {NO_NODE}"),
        ));
        problems.extend(drained_readers.take(MAX_NAMED_NODES));
        problems.extend(stalled_owners.take(MAX_NAMED_NODES));
        if self.is_upload_ignored {
            problems.push("the Web Admin accepts the link, but stores nothing".to_owned());
        }
        problems
    }
}

/// Whether nothing is stuck but work that no node may take, as a drain can leave it.
pub(crate) fn is_only_unassigned_work(overdue: &Overdue) -> bool {
    let mut problems = overdue.what.split(PROBLEM_SEPARATOR);
    problems.all(|problem| problem.ends_with(NO_NODE) || problem.ends_with(ONLY_DRAINED))
}

fn published_devices(meta: &Meta) -> u64 {
    meta.overdue.as_ref().map_or(0, |overdue| overdue.devices)
}
