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

/// The rows, as they were before an entry, of the units for which that entry reports sweeps under former
/// grants and nothing under the current one.
#[derive(Default)]
pub struct StaleSweeps(BTreeMap<String, UnitRow>);

fn row(tables: &Overlay<'_>, unit: &str) -> Option<UnitRow> {
    tables.row(Table::Units, unit.as_bytes()).ok().flatten()
}

impl StaleSweeps {
    /// Before an entry is applied. Only whoever does that first looks: all others must come to the same tables.
    #[must_use]
    pub fn of(tables: &Overlay<'_>, entry: &SimEntry, checks: &Checks) -> StaleSweeps {
        let command = match &entry.payload {
            EntryPayload::Normal(proposal) if entry.log_id.index > checks.highest_applied() => {
                Command::decode(proposal.0.clone()).ok()
            }
            EntryPayload::Normal(_) | EntryPayload::Blank | EntryPayload::Membership(_) => None,
        };
        let Some(Kind::Record(record)) = command.and_then(|command| command.kind) else {
            return StaleSweeps::default();
        };
        let (mut former, mut present) = (BTreeMap::new(), Vec::new());
        for told in record.observations.into_iter().filter_map(|stored| Observation::decode(stored).ok()) {
            let Some(row) = row(tables, &told.unit) else { continue };
            if (row.node, row.epoch) == (record.node, told.epoch) {
                present.push(told.unit);
            } else if matches!(told.what, Some(What::Sweep(_))) {
                former.insert(told.unit, row);
            }
        }
        former.retain(|unit, _| !present.contains(unit));
        StaleSweeps(former)
    }

    /// Checks, after the entry was applied, that the sweep state of these units is unchanged.
    pub fn check_unchanged(self, tables: &Overlay<'_>, checks: &Checks) {
        for (unit, before) in self.0 {
            checks.count("sweeps of former owners");
            let after = row(tables, &unit).map(|row| (row.sweep, row.swept_at_ms));
            if after != Some((before.sweep, before.swept_at_ms)) {
                checks.violated(format!(
                    "a sweep of unit {unit} counts, though it is node {}'s by now",
                    before.node
                ));
            }
        }
    }
}
