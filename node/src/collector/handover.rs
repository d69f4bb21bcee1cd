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

use quire_proto::id::{Epoch, UnitId};
use quire_proto::store::command::Kind;
use quire_proto::store::{Release, Releases, UnitRow};
use tokio::task::JoinSet;

use crate::cluster::Cluster;

/// A read of a silent device takes 8 s, then comes [`QUIET_PERIOD`]. The rest allows for a node that notices
/// the move a second late.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time for devices to finish the last requests; nearly all answer sooner. A cancelled task retransmits
/// nothing.
const QUIET_PERIOD: Duration = Duration::from_millis(500);
/// Time limit for a commit, after which it is retried.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Units in one entry of the log.
const MAX_UNITS_PER_ENTRY: usize = 1_000;

/// The units that one node is handing over or waiting for.
#[derive(Default)]
pub struct Handover {
    /// Units that this node had, with their new epoch, and since when nothing of them runs here.
    outgoing: BTreeMap<UnitId, (Epoch, Option<Instant>)>,
    /// Units that this node gets, and since when it waits for them.
    incoming: BTreeMap<UnitId, (Epoch, Instant)>,
    proposals: JoinSet<()>,
}

impl Handover {
    /// How long the new owner waits for the former owner's release.
    pub const TIMEOUT: Duration = HANDOVER_TIMEOUT;

    /// Takes in a unit's row; true when the unit is this node's to work on.
    pub fn is_ours(&mut self, me: u64, id: &UnitId, row: &UnitRow, now: Instant) -> bool {
        let epoch = Epoch(row.epoch);
        if row.from == me && row.node != me {
            let (known, _) = self.outgoing.entry(id.clone()).or_insert((epoch, None));
            *known = epoch;
        } else {
            self.outgoing.remove(id);
        }
        if row.node != me || row.from == 0 || row.from == me {
            self.incoming.remove(id);
            return row.node == me;
        }
        let (awaited, since) = self.incoming.entry(id.clone()).or_insert((epoch, now));
        if *awaited != epoch {
            (*awaited, *since) = (epoch, now);
        }
        now >= *since + HANDOVER_TIMEOUT
    }

    /// A unit that is in no plan any more.
    pub fn forget(&mut self, id: &UnitId) {
        self.outgoing.remove(id);
        self.incoming.remove(id);
    }

    /// Forgets the outgoing units before all rows are reloaded. The deadlines of incoming units stay as they
    /// are.
    pub fn clear_outgoing(&mut self) {
        self.outgoing.clear();
    }

    /// Units whose former owner was waited for long enough.
    pub fn overdue(&self, now: Instant) -> Vec<UnitId> {
        let overdue = self.incoming.iter().filter(|(_, (_, since))| now >= *since + HANDOVER_TIMEOUT);
        overdue.map(|(id, _)| id.clone()).collect()
    }

    /// What this node has to say now: that it lets go of units of which nothing ran here for a while, and that it waits no
    /// longer for others' word. `runs` tells whether something of a unit does.
    pub fn releases(&mut self, runs: impl Fn(&UnitId) -> bool, now: Instant) -> Vec<Release> {
        let mut free = self.quiet_units(runs, now);
        let overdue = self.incoming.iter().filter(|(_, (_, since))| now >= *since + HANDOVER_TIMEOUT);
        free.extend(overdue.map(|(id, (epoch, _))| (id.clone(), *epoch)));
        free.truncate(MAX_UNITS_PER_ENTRY);
        free.iter().map(|(id, epoch)| release(id, *epoch)).collect()
    }

    /// Proposes the releases that are due, with one log entry in flight at a time.
    pub(super) fn propose_releases(
        &mut self,
        cluster: &Cluster,
        runs: impl Fn(&UnitId) -> bool,
        now: Instant,
    ) {
        while self.proposals.try_join_next().is_some() {}
        let releases = self.releases(runs, now);
        if releases.is_empty() || !self.proposals.is_empty() {
            return;
        }
        let cluster = cluster.clone();
        self.proposals.spawn(async move {
            let said = Kind::Release(Releases { releases });
            if let Err(error) = cluster.propose(said, COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "units not let go of yet; said again");
            }
        });
    }

    /// The outgoing units of which no task has run here for [`QUIET_PERIOD`].
    fn quiet_units(&mut self, runs: impl Fn(&UnitId) -> bool, now: Instant) -> Vec<(UnitId, Epoch)> {
        for (id, (_, quiet)) in &mut self.outgoing {
            *quiet = (!runs(id)).then(|| quiet.unwrap_or(now));
        }
        let free = |quiet: &Option<Instant>| quiet.is_some_and(|since| now >= since + QUIET_PERIOD);
        let free = self.outgoing.iter().filter(|(_, (_, quiet))| free(quiet));
        free.map(|(id, (epoch, _))| (id.clone(), *epoch)).collect()
    }

    /// True while something has to be looked at without a change of the tables.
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
    fn a_unit_is_worked_on_when_its_last_owner_has_let_go() {
        let (mut handover, now) = (Handover::default(), Instant::now());
        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 7), now));
        assert!(handover.is_pending() && handover.overdue(now).is_empty());
        assert!(handover.is_ours(ME, &unit(), &row(ME, 0, 7), now));
        assert!(!handover.is_pending());
    }

    #[test]
    fn silence_is_waited_for_no_longer_than_bounded() {
        let (mut handover, now) = (Handover::default(), Instant::now());
        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 7), now));
        let later = now + HANDOVER_TIMEOUT;
        assert_eq!(handover.overdue(later), [unit()]);
        assert!(handover.is_ours(ME, &unit(), &row(ME, 2, 7), later));
        assert!(!handover.is_ours(ME, &unit(), &row(ME, 2, 8), later), "another grant, another wait");
    }

    #[test]
    fn a_unit_is_let_go_of_when_nothing_of_it_has_run_for_a_while() {
        let (mut handover, now) = (Handover::default(), Instant::now());
        assert!(!handover.is_ours(ME, &unit(), &row(4, ME, 7), now));
        assert!(handover.quiet_units(|_| true, now).is_empty());
        let stopped = now + Duration::from_secs(60);
        assert!(handover.quiet_units(|_| false, stopped).is_empty());
        assert!(handover.quiet_units(|_| true, stopped + QUIET_PERIOD).is_empty(), "it runs again");
        assert!(handover.quiet_units(|_| false, stopped + QUIET_PERIOD).is_empty());
        assert_eq!(handover.quiet_units(|_| false, stopped + 2 * QUIET_PERIOD), [(unit(), Epoch(7))]);
    }

    #[test]
    fn a_unit_that_comes_back_is_ours_at_once() {
        let (mut handover, now) = (Handover::default(), Instant::now());
        assert!(!handover.is_ours(ME, &unit(), &row(4, ME, 7), now));
        assert!(handover.is_pending());
        assert!(handover.is_ours(ME, &unit(), &row(ME, ME, 8), now));
        assert!(!handover.is_pending());
    }
}
