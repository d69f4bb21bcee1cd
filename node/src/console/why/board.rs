//! The addresses that are being asked through this node's console, and the results of the last hour, in memory.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use parking_lot::Mutex;
use quire_coordinator::silence::batch::TargetEvidence;
use quire_proto::id::Millis;

/// Addresses that may wait. Further ones are not asked.
const MAX_PENDING: usize = 2_048;
/// Beyond this, the oldest result is dropped.
const MAX_RESULTS: usize = 4_096;
const RESULT_LIFETIME_MS: u64 = 3_600_000;

pub(super) static BOARD: Mutex<AskBoard> =
    Mutex::new(AskBoard { pending: BTreeSet::new(), results: BTreeMap::new() });

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AskedAddress {
    pub(super) zone: String,
    pub(super) ip: IpAddr,
}

#[derive(Clone)]
pub(super) struct AskResult {
    pub(super) at: Millis,
    pub(super) evidence: TargetEvidence,
}

pub(super) struct AskBoard {
    pending: BTreeSet<AskedAddress>,
    results: BTreeMap<AskedAddress, AskResult>,
}

impl AskBoard {
    /// False if the address waits already, or there is no room.
    pub(super) fn begin(&mut self, address: &AskedAddress) -> bool {
        self.pending.len() < MAX_PENDING && self.pending.insert(address.clone())
    }

    pub(super) fn finish(&mut self, address: AskedAddress, result: AskResult) {
        self.pending.remove(&address);
        self.results.insert(address, result);

        if self.results.len() > MAX_RESULTS {
            let oldest = self.results.values().map(|result| result.at).min();
            self.results.retain(|_, result| Some(result.at) != oldest);
        }
    }

    pub(super) fn is_pending(&self, address: &AskedAddress) -> bool {
        self.pending.contains(address)
    }

    pub(super) fn has_pending(&self, ip: IpAddr) -> bool {
        self.pending.iter().any(|address| address.ip == ip)
    }

    pub(super) fn result(&self, address: &AskedAddress, now: Millis) -> Option<AskResult> {
        self.results.get(address).filter(|result| now.0 < result.at.0 + RESULT_LIFETIME_MS).cloned()
    }
}
