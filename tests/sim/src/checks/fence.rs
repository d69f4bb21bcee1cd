//! Epoch fencing check for units.
//!
//! Invariant: no unit is under two live grants. Sweep progress from a unit's former owner changes nothing,
//! however late that node learns of the move.

use std::collections::BTreeMap;

use openraft::EntryPayload;
use prost::Message as _;
use quire_coordinator::store::tables::{Overlay, Table, TableReadExt as _};
use quire_proto::store::command::Kind;
use quire_proto::store::observation::What;
use quire_proto::store::{Command, Observation, UnitRow};

use super::Checks;
use crate::node::raft::SimEntry;

/// The units for which an entry reports sweeps under former grants and nothing under the current one, with their rows
/// from before that entry.
#[derive(Default)]
pub struct StaleSweeps(BTreeMap<String, UnitRow>);

fn unit_row(tables: &Overlay<'_>, unit: &str) -> Option<UnitRow> {
    tables.row(Table::Units, unit.as_bytes()).ok().flatten()
}

impl StaleSweeps {
    /// Finds the stale sweeps of an entry that is about to be applied. Only the first node to apply the entry is
    /// checked, because all others must arrive at the same tables.
    #[must_use]
    pub fn find(tables: &Overlay<'_>, entry: &SimEntry, checks: &Checks) -> StaleSweeps {
        let command = match &entry.payload {
            EntryPayload::Normal(proposal) if entry.log_id.index > checks.highest_applied() => {
                Command::decode(proposal.0.clone()).ok()
            }
            EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let Some(Kind::Record(record)) = command.and_then(|command| command.kind) else {
            return StaleSweeps::default();
        };

        let mut stale = BTreeMap::new();
        let mut current = Vec::new();
        for observation in
            record.observations.into_iter().filter_map(|stored| Observation::decode(stored).ok())
        {
            let Some(row) = unit_row(tables, &observation.unit) else { continue };
            // Other nodes take turns at the sweeps, under the owner's epoch.
            if row.epoch == observation.epoch {
                current.push(observation.unit);
            } else if matches!(observation.what, Some(What::Sweep(_))) {
                stale.insert(observation.unit, row);
            }
        }

        stale.retain(|unit, _| !current.contains(unit));
        StaleSweeps(stale)
    }

    /// Checks, after the entry was applied, that the sweep state of these units is unchanged.
    pub fn check_unchanged(self, tables: &Overlay<'_>, checks: &Checks) {
        for (unit, before) in self.0 {
            checks.count("sweeps of former owners");

            let after = unit_row(tables, &unit).map(|row| (row.sweep, row.swept_at_ms));
            if after != Some((before.sweep, before.swept_at_ms)) {
                checks.report_violation(format!(
                    "a sweep of unit {unit} counts, though it is node {}'s by now",
                    before.node
                ));
            }
        }
    }
}
