//! The two-phase handover of a unit in a planned move.
//!
//! Invariant: in a planned move, two nodes never work on one unit, so no device is queried by both and no
//! packet is sent twice. The grant names the former owner if that is alive (`UnitRow.from`). The former owner
//! stops, waits for its open requests and commits `Release`. Until then the new owner leaves the unit alone.
//!
//! If the leader knows that the former owner is dead, the grant names none and the new owner starts at once.
//! If the former owner dies after the grant, the new owner waits for at most [`HANDOVER_TIMEOUT`] (10 s).

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_proto::id::{Epoch, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::{Release, Releases, UnitRow};

use crate::collector::host::Host;
use crate::collector::tasks::TaskSet;

/// A read of a silent device takes 8 s, then comes [`QUIET_PERIOD`]. The rest allows for a node that notices
/// the move a second late.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for devices to finish the last requests; nearly all answer sooner. A cancelled task retransmits
/// nothing.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Releases in one log entry.
const MAX_UNITS_PER_ENTRY: usize = 1_000;

/// The units that one node is handing over or waiting for.
#[derive(Default)]
pub struct Handover {
    outgoing: BTreeMap<UnitId, OutgoingUnit>,
    incoming: BTreeMap<UnitId, IncomingUnit>,
    proposals: TaskSet<()>,
}

/// A unit that this node had, and must release to its new owner.
struct OutgoingUnit {
    /// The epoch of the new owner's grant.
    epoch: Epoch,
    /// Since when none of the unit's tasks has run here.
    quiet_since: Option<Instant>,
}

/// A unit that this node was granted, and that its former owner has not released yet.
struct IncomingUnit {
    epoch: Epoch,
    waiting_since: Instant,
}

impl IncomingUnit {
    fn is_overdue(&self, now: Instant) -> bool {
        now >= self.waiting_since + HANDOVER_TIMEOUT
    }
}

impl Handover {
    /// How long the new owner waits for the former owner's release.
    pub const TIMEOUT: Duration = HANDOVER_TIMEOUT;

    /// Updates the handover state from a unit's row, and returns whether this node may work on the unit.
    pub fn is_ours(&mut self, me: u64, id: &UnitId, row: &UnitRow, now: Instant) -> bool {
        let epoch = Epoch(row.epoch);
        if row.from == me && row.node != me {
            let outgoing =
                self.outgoing.entry(id.clone()).or_insert(OutgoingUnit { epoch, quiet_since: None });
            outgoing.epoch = epoch;
        } else {
            self.outgoing.remove(id);
        }

        let awaits_release = row.node == me && row.from != 0 && row.from != me;
        if !awaits_release {
            self.incoming.remove(id);
            return row.node == me;
        }

        let incoming = self.incoming.entry(id.clone()).or_insert(IncomingUnit { epoch, waiting_since: now });
        if incoming.epoch != epoch {
            *incoming = IncomingUnit { epoch, waiting_since: now };
        }
        incoming.is_overdue(now)
    }

    /// Forgets a unit that is no longer in the plan.
    pub fn forget(&mut self, id: &UnitId) {
        self.outgoing.remove(id);
        self.incoming.remove(id);
    }

    /// Forgets the outgoing units before all rows are reloaded. The deadlines of incoming units stay as they
    /// are.
    pub fn clear_outgoing(&mut self) {
        self.outgoing.clear();
    }

    /// The incoming units whose former owner has not released them in time.
    pub fn overdue(&self, now: Instant) -> Vec<UnitId> {
        let overdue = self.incoming.iter().filter(|(_, unit)| unit.is_overdue(now));
        overdue.map(|(id, _)| id.clone()).collect()
    }

    /// The releases that this node should propose now: of outgoing units that are quiet, and of incoming units
    /// that are overdue. `has_tasks` says whether a task of a unit still runs here.
    pub fn releases(&mut self, has_tasks: impl Fn(&UnitId) -> bool, now: Instant) -> Vec<Release> {
        let mut units = self.quiet_units(has_tasks, now);
        let overdue = self.incoming.iter().filter(|(_, unit)| unit.is_overdue(now));
        units.extend(overdue.map(|(id, unit)| (id.clone(), unit.epoch)));

        units.truncate(MAX_UNITS_PER_ENTRY);
        units.iter().map(|(id, epoch)| release(id, *epoch)).collect()
    }

    /// Proposes the releases that are due, with one log entry in flight at a time.
    pub(crate) fn propose_releases(
        &mut self,
        host: &Host,
        has_tasks: impl Fn(&UnitId) -> bool,
        now: Instant,
    ) {
        while self.proposals.try_join_next().is_some() {}
        if !self.proposals.is_empty() {
            return;
        }

        let releases = self.releases(has_tasks, now);
        if releases.is_empty() {
            return;
        }

        let host = host.clone();
        self.proposals.spawn(async move {
            let command = Kind::Release(Releases { releases });
            if let Err(error) = host.propose(command, COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "the release of address ranges is not committed yet; retrying");
            }
        });
    }

    /// The outgoing units of which no task has run here for [`QUIET_PERIOD`].
    fn quiet_units(&mut self, has_tasks: impl Fn(&UnitId) -> bool, now: Instant) -> Vec<(UnitId, Epoch)> {
        for (id, unit) in &mut self.outgoing {
            unit.quiet_since = if has_tasks(id) { None } else { Some(unit.quiet_since.unwrap_or(now)) };
        }

        self.outgoing
            .iter()
            .filter(|(_, unit)| unit.quiet_since.is_some_and(|since| now >= since + QUIET_PERIOD))
            .take(MAX_UNITS_PER_ENTRY)
            .map(|(id, unit)| (id.clone(), unit.epoch))
            .collect()
    }

    /// True while a handover is under way. The caller must then poll it, even if the tables do not change.
    pub fn is_pending(&self) -> bool {
        !self.outgoing.is_empty() || !self.incoming.is_empty()
    }
}

fn release(id: &UnitId, epoch: Epoch) -> Release {
    Release { unit: id.to_string(), epoch: epoch.0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ME: u64 = 3;

    fn unit() -> UnitId {
        UnitId::new("any", "10.0.0.0/24".parse().unwrap())
    }

    fn row(node: u64, from: u64, epoch: u64) -> UnitRow {
        UnitRow { unit: unit().to_string(), node, from, epoch, ..UnitRow::default() }
    }

    #[test]
    fn address_range_is_taken_over_once_its_former_owner_releases_it() {
        let mut handover = Handover::default();
        let now = Instant::now();

        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 7), now));
        assert!(handover.is_pending() && handover.overdue(now).is_empty());

        assert!(handover.is_ours(ME, &unit(), &row(ME, 0, 7), now));
        assert!(!handover.is_pending());
    }

    #[test]
    fn address_range_is_taken_over_after_the_handover_timeout_without_a_release() {
        let mut handover = Handover::default();
        let now = Instant::now();
        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 7), now));

        let later = now + HANDOVER_TIMEOUT;
        assert_eq!(handover.overdue(later), [unit()]);
        assert!(handover.is_ours(ME, &unit(), &row(ME, 2, 7), later));
        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 8), later), "a new grant restarts the wait");
    }

    #[test]
    fn outgoing_address_range_is_released_after_a_quiet_period_without_tasks() {
        let mut handover = Handover::default();
        let now = Instant::now();
        assert!(!handover.is_ours(ME, &unit(), &row(4, ME, 7), now));
        assert!(handover.quiet_units(|_| true, now).is_empty());

        let stopped = now + Duration::from_secs(60);
        assert!(handover.quiet_units(|_| false, stopped).is_empty());
        assert!(handover.quiet_units(|_| true, stopped + QUIET_PERIOD).is_empty(), "it runs again");
        assert!(handover.quiet_units(|_| false, stopped + QUIET_PERIOD).is_empty());
        assert_eq!(handover.quiet_units(|_| false, stopped + 2 * QUIET_PERIOD), [(unit(), Epoch(7))]);
    }

    #[test]
    fn address_range_granted_back_during_its_handover_is_owned_again_at_once() {
        let mut handover = Handover::default();
        let now = Instant::now();
        assert!(!handover.is_ours(ME, &unit(), &row(4, ME, 7), now));
        assert!(handover.is_pending());

        assert!(handover.is_ours(ME, &unit(), &row(ME, ME, 8), now));
        assert!(!handover.is_pending());
    }
}
