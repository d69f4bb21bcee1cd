//! Recognition of observations that are proposed again, after a timeout or from a node's former data.
//!
//! A node whose disk was reverted gives numbers to new observations that it has used before. Each start of a node therefore
//! begins a *run* with a random id, and the tables keep the highest number of each run. An observation without a run is
//! compared with the node's highest number.

use std::collections::BTreeMap;

use quire_proto::id::NodeId;
use quire_proto::store::{Meta, Observation};

use crate::store::rows::{self, number_key};
use crate::store::tables::{Overlay, Table, TableError, TableReadExt as _};
use crate::version::VERSION_15;

/// The start of a run's key in [`Table::Meta`]. The node's id and the run follow.
const PREFIX: &[u8] = b"run/";
/// Beyond this, a node's oldest run is forgotten. Readings that waited in a snapshot of that time would be stored again, under
/// the ids that they had.
const MAX_RUNS: usize = 1_000;

/// The highest numbers of one node, while one of its records is applied.
pub(super) struct RecordedNumbers {
    node: NodeId,
    has_runs: bool,
    highest: u64,
    /// The runs that the record has advanced.
    runs: BTreeMap<u32, u64>,
    /// The number of the record's last observation, if that has a run.
    last_in_run: Option<u64>,
}

impl RecordedNumbers {
    pub(super) fn load(tables: &Overlay<'_>, meta: &Meta, node: NodeId) -> Result<Self, TableError> {
        Ok(RecordedNumbers {
            node,
            has_runs: meta.cluster_version >= VERSION_15,
            highest: rows::recorded_through(tables, node)?,
            runs: BTreeMap::new(),
            last_in_run: None,
        })
    }

    /// Notes an observation, and returns whether it is new.
    pub(super) fn insert(
        &mut self,
        tables: &Overlay<'_>,
        observation: &Observation,
    ) -> Result<bool, TableError> {
        let Observation { seq, run, .. } = *observation;
        let has_run = self.has_runs && run != 0;
        let through = match self.runs.get(&run) {
            Some(through) => *through,
            None if has_run => tables.row(Table::Meta, &self.key(run))?.unwrap_or(0),
            None => self.highest,
        };

        self.highest = self.highest.max(seq);
        self.last_in_run = has_run.then_some(seq);
        if has_run && seq > through {
            self.runs.insert(run, seq);
        }
        Ok(seq > through)
    }

    /// Returns the number through which the node may trim its spool.
    pub(super) fn store(self, tables: &mut Overlay<'_>) -> Result<u64, TableError> {
        for (run, through) in &self.runs {
            let key = self.key(*run);
            if tables.row::<u64>(Table::Meta, &key)?.is_none() {
                self.make_room(tables)?;
            }
            tables.put(Table::Meta, &key, through);
        }

        rows::put_recorded_through(tables, self.node, self.highest);
        Ok(self.last_in_run.unwrap_or(self.highest))
    }

    fn make_room(&self, tables: &mut Overlay<'_>) -> Result<(), TableError> {
        let mut runs = Vec::new();
        tables.each(Table::Meta, &[PREFIX, &number_key(self.node.0)].concat(), |key, through: u64| {
            runs.push((through, key.to_vec()));
            true
        })?;

        if let Some((_, oldest)) = runs.iter().min().filter(|_| runs.len() >= MAX_RUNS) {
            tables.delete(Table::Meta, oldest);
        }
        Ok(())
    }

    fn key(&self, run: u32) -> Vec<u8> {
        [PREFIX, &number_key(self.node.0), &run.to_be_bytes()].concat()
    }
}
