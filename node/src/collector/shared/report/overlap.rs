//! Ordering of reads of one address that overlap in time, such as a sweep's and a scheduled one.
//!
//! The read that got the printer's total first may end last. Its lower total would then look like a counter reset, so it
//! is not reported. The other read has just reported a newer one.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

/// The addresses that are being read. An entry ends with its last read, so the limits on concurrent reads bound the map.
#[derive(Clone, Default)]
pub(crate) struct RunningReads(Arc<Mutex<HashMap<SocketAddr, ReadsOfAddress>>>);

#[derive(Default)]
struct ReadsOfAddress {
    running: usize,
    /// The highest total that one of the overlapping reads has reported.
    reported_total: Option<u64>,
}

impl RunningReads {
    pub(crate) fn begin(&self, peer: SocketAddr) -> RunningRead {
        self.lock().entry(peer).or_default().running += 1;
        RunningRead { reads: self.clone(), peer }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<SocketAddr, ReadsOfAddress>> {
        self.0.lock()
    }
}

/// One read, from before its first request until it is reported or dropped.
pub(crate) struct RunningRead {
    reads: RunningReads,
    peer: SocketAddr,
}

impl RunningRead {
    /// Ends the read, and calls `report` unless an overlapping read has reported a higher total.
    pub(crate) fn finish(self, total: Option<u64>, report: impl FnOnce()) {
        let mut reads = self.reads.lock();
        let of_address = reads.entry(self.peer).or_default();
        if total.is_some() && total < of_address.reported_total {
            return tracing::debug!(peer = %self.peer, "another read has reported a newer total");
        }
        of_address.reported_total = of_address.reported_total.max(total);

        // The lock is still held, so that the reports keep the order of these decisions.
        report();
    }
}

impl Drop for RunningRead {
    fn drop(&mut self) {
        let mut reads = self.reads.lock();
        let of_address = reads.entry(self.peer).or_default();

        of_address.running = of_address.running.saturating_sub(1);
        if of_address.running == 0 {
            reads.remove(&self.peer);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_reported(read: RunningRead, total: Option<u64>) -> bool {
        let mut reported = false;
        read.finish(total, || reported = true);
        reported
    }

    #[test]
    fn lower_total_is_dropped_only_if_its_read_overlapped_one_with_a_higher_total() {
        let printer = SocketAddr::from(([127, 0, 0, 1], 161));
        let other_printer = SocketAddr::from(([127, 0, 0, 2], 161));
        let reads = RunningReads::default();
        let [slow, equal, without_total, fast] = [(); 4].map(|()| reads.begin(printer));
        let elsewhere = reads.begin(other_printer);

        assert!(is_reported(fast, Some(368_819)));
        assert!(is_reported(without_total, None));
        assert!(!is_reported(slow, Some(368_818)));
        assert!(is_reported(equal, Some(368_819)));
        assert!(is_reported(elsewhere, Some(7)));

        assert!(is_reported(reads.begin(printer), Some(12)), "a real reset");
        drop(reads.begin(printer));
        assert!(reads.lock().is_empty());
    }
}
