//! The simulated disk below the node's own spool. The checks see each observation come and go.

use std::io;
use std::sync::Arc;

use prost::Message as _;
use quire_cluster::sim::{SpoolStart, SpoolStore};
use quire_cluster::{MAX_SPOOLED_OBSERVATIONS, Spool, SpoolError};
use quire_coordinator::store::rows;
use quire_proto::id::NodeId;
use quire_proto::store::Observation;

use super::NodeSetup;
use crate::checks::Checks;
use crate::runtime::pick;

/// Opens the spool of a process.
pub(super) fn open(setup: &NodeSetup, checks: &Checks) -> Result<Spool, SpoolError> {
    let start = SpoolStart {
        reserved: setup.disk.inspect(|image| image.reserved),
        committed: rows::recorded_through(&setup.disk, NodeId(setup.me)).unwrap_or_default(),
        is_held: false,
    };
    let store = SimSpoolStore { setup: setup.clone(), checks: checks.clone() };
    Spool::on_store(Arc::new(store), start, MAX_SPOOLED_OBSERVATIONS)
}

struct SimSpoolStore {
    setup: NodeSetup,
    checks: Checks,
}

fn spool_result<T>(written: io::Result<T>) -> Result<(), SpoolError> {
    written.map(drop).map_err(|error| SpoolError(error.to_string()))
}

impl SpoolStore for SimSpoolStore {
    fn reserve(&self, below: u64) -> Result<(), SpoolError> {
        spool_result(self.setup.disk.write_synced(|batch| batch.reserve(below)))
    }

    fn insert(&self, observations: &[Observation]) -> Result<(), SpoolError> {
        observations.iter().for_each(|observation| self.checks.on_spooled(self.setup.me, observation));

        spool_result(self.setup.disk.write(|batch| {
            for observation in observations {
                batch.write_spool(observation.seq, Some(observation.encode_to_vec().into()));
            }
        }))
    }

    fn scan(&self, from: u64, visit: &mut dyn FnMut(&[u8], &[u8]) -> bool) -> Result<(), SpoolError> {
        let disk = &self.setup.disk;
        disk.inspect(|image| {
            image.spool.range(from..).all(|(seq, stored)| visit(&seq.to_be_bytes(), stored))
        });
        Ok(())
    }

    fn remove(&self, keys: &[Vec<u8>]) -> Result<(), SpoolError> {
        let NodeSetup { me, disk, genuine, .. } = &self.setup;
        let numbers = keys.iter().filter_map(|key| key.first_chunk().copied()).map(u64::from_be_bytes);

        if *genuine {
            for seq in numbers.clone() {
                disk.inspect(|image| self.checks.check_trimmed_is_committed(*me, seq, &image.spool[&seq]));
            }
        }
        spool_result(disk.write(|batch| numbers.for_each(|seq| batch.write_spool(seq, None))))
    }

    fn new_run(&self) -> u32 {
        pick(1..u32::MAX.into()) as u32
    }

    fn cluster_time_ms(&self) -> u64 {
        rows::meta(&self.setup.disk).map_or(0, |meta| meta.claim_renewed_at_ms)
    }
}
