//! A node's spool of observations on a simulated disk; mirrors `cluster::storage::spool`.
//!
//! Sequence numbers are reserved on disk before they are used, so none is used twice.

use std::sync::Mutex;

use bytes::Bytes;
use prost::Message as _;
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::Observation;

use crate::checks::Checks;
use crate::disk::SimDisk;
use crate::runtime::lock;

/// How many sequence numbers one synced write reserves. Small, so that a run makes many reservations.
const RESERVE: u64 = 20;

/// The spool of one process.
pub struct SimSpool {
    disk: SimDisk,
    me: u64,
    state: Mutex<State>,
}

struct State {
    /// The sequence number of the next observation.
    next: u64,
    /// The numbers below this one are reserved.
    reserved: u64,
}

impl SimSpool {
    /// Opens the spool. Numbering continues above every number that was reserved or committed before.
    #[must_use]
    pub fn open(disk: &SimDisk, me: u64) -> SimSpool {
        let (reserved, committed) = disk.inspect(|image| {
            (image.reserved, rows::recorded_through(&image.tables, NodeId(me)).unwrap_or_default())
        });
        let next = reserved.max(committed + 1).max(1);
        SimSpool { disk: disk.clone(), me, state: Mutex::new(State { next, reserved: 0 }) }
    }

    /// Stores an observation. Returns false if it is lost because the disk is full.
    pub fn append(&self, observation: Observation) -> bool {
        let mut state = lock(&self.state);
        let seq = state.next;
        if seq + 1 > state.reserved {
            let reserved = seq + 1 + RESERVE;
            if self.disk.write_synced(|batch| batch.reserve(reserved)).is_err() {
                return false;
            }
            state.reserved = reserved;
        }

        let stored = Bytes::from(Observation { seq, ..observation }.encode_to_vec());
        if self.disk.write(|batch| batch.write_spool(seq, Some(stored))).is_err() {
            return false;
        }

        state.next += 1;
        true
    }

    /// The oldest observations, encoded.
    #[must_use]
    pub fn page(&self, limit: usize) -> Vec<Bytes> {
        self.disk.inspect(|image| image.spool.values().take(limit).cloned().collect())
    }

    /// Removes the observations up to `through`. With `checks`, verifies that they are committed.
    pub fn trim(&self, through: u64, checks: Option<&Checks>) {
        let through = through.min(lock(&self.state).next - 1);
        let removed: Vec<(u64, Bytes)> = self.disk.inspect(|image| {
            image.spool.range(..=through).map(|(seq, stored)| (*seq, stored.clone())).collect()
        });

        if let Some(checks) = checks {
            removed.iter().for_each(|(seq, stored)| checks.check_trimmed_is_committed(self.me, *seq, stored));
        }

        let _ = self.disk.write(|batch| removed.iter().for_each(|(seq, _)| batch.write_spool(*seq, None)));
    }

    /// The number of spooled observations.
    #[must_use]
    pub fn waiting(&self) -> usize {
        self.disk.inspect(|image| image.spool.len())
    }
}
