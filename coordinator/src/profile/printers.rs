//! The results of a profile's version by printer.
//!
//! Of a large fleet, only the printers with the lowest keys are kept. All nodes and versions so sample the same printers.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_proto::id::fnv1a;
use quire_proto::store::PrinterResults;

/// The size of the sample.
const MAX_PRINTERS: usize = 256;

/// Whether the last run on each printer of the sample failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PrinterSample {
    has_failed: BTreeMap<u32, bool>,
}

impl PrinterSample {
    pub(super) fn of(stored: Option<&PrinterResults>) -> Self {
        let mut sample = PrinterSample::default();
        stored.into_iter().for_each(|results| sample.add(results));
        sample
    }

    /// Records a run on the printer at `ip`.
    pub fn record(&mut self, ip: IpAddr, has_failed: bool) {
        // The low bits of FNV depend most on the last octet, so they spread a network's printers best.
        let key = (fnv1a(ip.to_string().bytes()) as u32).reverse_bits();
        self.insert(key, has_failed);
    }

    /// Adds later results.
    pub(super) fn add(&mut self, results: &PrinterResults) {
        results.working.iter().for_each(|key| self.insert(*key, false));
        results.failing.iter().for_each(|key| self.insert(*key, true));
    }

    fn insert(&mut self, key: u32, has_failed: bool) {
        self.has_failed.insert(key, has_failed);
        if self.has_failed.len() > MAX_PRINTERS {
            self.has_failed.pop_last();
        }
    }

    /// The stored form.
    pub fn to_results(&self, replaces_built_in: bool) -> PrinterResults {
        PrinterResults {
            working: self.keys(false).collect(),
            failing: self.keys(true).collect(),
            replaces_built_in,
        }
    }

    fn keys(&self, has_failed: bool) -> impl Iterator<Item = u32> {
        self.has_failed.iter().filter(move |(_, result)| **result == has_failed).map(|(key, _)| *key)
    }

    pub(super) fn count(&self) -> u64 {
        self.has_failed.len() as u64
    }

    pub(super) fn failing(&self) -> u64 {
        self.keys(true).count() as u64
    }

    /// The printers that fail now, and did not with the version `before`.
    pub(super) fn newly_failing(&self, before: &PrinterSample) -> u64 {
        self.keys(true).filter(|key| before.has_failed.get(key) != Some(&true)).count() as u64
    }
}
