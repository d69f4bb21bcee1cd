//! The leader's watch over the work of the whole site, which it publishes with its claim.
//!
//! A device is overdue if neither a reading nor a miss has come for two read intervals in which its unit had an owner,
//! whatever the cause. Units without an owner and stalled owners are named at once, because a read interval may be a day.

use std::collections::BTreeSet;

use prost::Message as _;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::heard::Stall;
use quire_proto::store::{Claim, DeviceRow, Member, Meta, Overdue, UnitRow};

use super::damping::Stopwatch;
use super::{NodeHealth, describe_stall};
use crate::calendar::hours::WorkingHours;
use crate::metering::expiry;
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{Table, TableError, TableRead, TableReadExt as _, key_after};
use crate::update::health::is_linked;
use crate::version::{VERSION_11, VERSION_12};

/// Devices examined in one step: 100,000 in thirteen minutes.
const SCAN_BATCH: usize = 256;
const SCAN_INTERVAL_MS: u64 = 2_000;
/// Time for a read itself and for a fail-over.
const READ_GRACE_MS: u64 = 30_000;
const UPLOAD_GRACE_MS: u64 = 120_000;
/// Every renewal of the claim carries the text.
const MAX_NAMED_NODES: usize = 3;

/// The state of the watch during one leadership.
#[derive(Clone, Debug, Default)]
pub struct WorkWatch {
    /// The plan that the next two fields are of.
    plan_epoch: Option<u64>,
    owners: BTreeSet<u64>,
    unowned_units: u64,
    /// The nodes that wanted the whole rate, and those with units, at the last call of `has_demand_changed`.
    demand: [BTreeSet<u64>; 2],
    /// The read interval and hours, and when this leader saw them change.
    schedule: Option<(u64, WorkingHours)>,
    rescheduled: Option<Millis>,
    upload_waiting: Stopwatch,
    /// The link connects, and yet nothing is acknowledged.
    is_upload_ignored: bool,
    next_scan: Millis,
    cursor: Vec<u8>,
    overdue_so_far: u64,
    /// The result of the last whole scan.
    overdue_devices: Option<u64>,
}

impl WorkWatch {
    /// Follows the plan and scans some devices. Call it several times a second under the claim.
    ///
    /// # Errors
    /// When the store fails or a row is damaged.
    pub fn scan(
        &mut self,
        tables: &impl TableRead,
        settings: &Settings,
        now: Millis,
    ) -> Result<(), TableError> {
        let meta = rows::meta(tables)?;
        if self.plan_epoch.replace(meta.plan_epoch) != Some(meta.plan_epoch) {
            self.follow_plan(tables, settings)?;
        }
        let waiting =
            (meta.upstream.is_some() && rows::outbox_pending(&meta) > 0).then_some(meta.outbox_acked);
        let is_late = self.upload_waiting.track(waiting, now)
            > settings.upstream.check_in_ms.saturating_add(UPLOAD_GRACE_MS);
        // After an outage, the first acknowledgement follows the connection within moments.
        self.is_upload_ignored = is_late && (self.is_upload_ignored || is_linked(&meta));
        if now >= self.next_scan {
            self.next_scan = Millis(now.0 + SCAN_INTERVAL_MS);
            self.scan_devices(tables, &meta, settings, now)?;
        }
        Ok(())
    }

    /// An empty unit that only a router has named may be a network without printers that no node is meant to reach. It counts
    /// only if no unit has an owner.
    fn follow_plan(&mut self, tables: &impl TableRead, settings: &Settings) -> Result<(), TableError> {
        let configured: BTreeSet<String> =
            settings.discovery.segments.iter().map(|it| it.prefix.to_string()).collect();
        let (mut unowned, mut wanted) = (0, 0);
        self.owners.clear();
        tables.each(Table::Units, &[], |_, unit: UnitRow| {
            if unit.node == NodeId::UNASSIGNED.0 {
                unowned += 1;
                wanted += u64::from(unit.devices > 0 || configured.contains(&unit.segment));
            } else {
                self.owners.insert(unit.node);
            }
            true
        })?;
        self.unowned_units = if self.owners.is_empty() { unowned } else { wanted };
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
            self.rescheduled = Some(now);
        }
        // By a shorter interval, all readings are old at first.
        let watched_ms = self.rescheduled.map_or(u64::MAX, |at| now.0.saturating_sub(at.0));
        let limit_ms = settings.metering.every_ms.saturating_mul(2).saturating_add(READ_GRACE_MS);
        let today = Millis(meta.claim_renewed_at_ms);
        let page = tables.range(Table::Devices, &self.cursor, SCAN_BATCH)?;
        self.cursor = page
            .last()
            .filter(|_| page.len() == SCAN_BATCH)
            .map(|(key, _)| key_after(key))
            .unwrap_or_default();
        for (_, stored) in page {
            let device = DeviceRow::decode(stored)
                .map_err(|reason| TableError::Damaged { table: Table::Devices, reason })?;
            let unread_ms = expiry::idle_ms(tables, meta, &device)?.min(watched_ms);
            let is_expected =
                device.misses == 0 && device.expired_at_ms == 0 && rows::status_override(&device).is_none();
            if is_expected
                && unread_ms > limit_ms
                && settings.metering.hours.working_ms(unread_ms, today) > limit_ms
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

    /// Whether other nodes own units or want the whole rate than at the last call. The claim should then be renewed early.
    pub fn has_demand_changed(&mut self, health: &NodeHealth) -> bool {
        let saturated = health.saturated_nodes().iter().map(|node| node.0).collect();
        std::mem::replace(&mut self.demand, [saturated, self.owners.clone()]) != self.demand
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
        if meta.cluster_version < VERSION_11 {
            return;
        }
        health.amend_heard(&mut claim.heard, members, &self.owners, now);
        if meta.cluster_version >= VERSION_12 {
            let is_unheard = |node: &u64| claim.heard.iter().all(|heard| heard.node != *node);
            claim.stopped = health.stopped.iter().map(|node| node.0).filter(is_unheard).collect();
        }
        if self.plan_epoch.is_none() {
            return claim.overdue.clone_from(&meta.overdue);
        }
        let devices = self.overdue_devices.unwrap_or_else(|| published_devices(meta));
        let counted = |count: u64, one: &str, many: &str| {
            (count > 0).then(|| format!("{count} {}", if count == 1 { one } else { many }))
        };
        let stalled = members.iter().filter_map(|member| match health.stall_of(NodeId(member.id)) {
            Stall::None => None,
            // Other nodes do its work.
            _ if !self.owners.contains(&member.id) => None,
            stall => Some(format!("{} is stalled ({})", member.name, describe_stall(stall))),
        });
        let parts: Vec<String> =
            counted(devices, "printer was not read in time", "printers were not read in time")
                .into_iter()
                .chain(counted(
                    self.unowned_units,
                    "address range has no node",
                    "address ranges have no node",
                ))
                .chain(stalled.take(MAX_NAMED_NODES))
                .chain(
                    self.is_upload_ignored
                        .then(|| "the Web Admin accepts the link, but stores nothing".to_owned()),
                )
                .collect();
        claim.overdue = (!parts.is_empty()).then(|| Overdue { devices, what: parts.join("; ") });
    }
}

fn published_devices(meta: &Meta) -> u64 {
    meta.overdue.as_ref().map_or(0, |overdue| overdue.devices)
}
