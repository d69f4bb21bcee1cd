//! Backpressure for the batches of first probes: the count of their packets that the engine has not taken yet.
//!
//! The engine sends batches in the order of their start. A live range takes three steps until its printers answer, and
//! each waits behind the whole backlog, which was chosen without the latest answers. So the backlog must stay short.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use quire_snmp::{RangeStep, StepSource};

/// The backlog of one node. Clones share it.
#[derive(Clone, Default)]
pub(super) struct ProbeBacklog {
    packets: Arc<AtomicUsize>,
}

impl ProbeBacklog {
    /// Whether a further batch of this size may start. One and a half last until the collector's next choice, even if
    /// the system forbids their pings.
    pub(super) fn has_room(&self, batch_packets: u32) -> bool {
        self.packets.load(Ordering::Relaxed) < batch_packets as usize * 3 / 2
    }

    /// Counts these steps until the engine takes or drops them.
    pub(super) fn add(&self, steps: Vec<RangeStep>) -> QueuedSteps {
        self.packets.fetch_add(steps.iter().map(packets_of).sum(), Ordering::Relaxed);
        QueuedSteps { steps: steps.into_iter(), backlog: self.clone() }
    }
}

/// One batch in the backlog.
pub(super) struct QueuedSteps {
    steps: std::vec::IntoIter<RangeStep>,
    backlog: ProbeBacklog,
}

impl StepSource for QueuedSteps {
    fn next_step(&mut self) -> Option<RangeStep> {
        let step = self.steps.next()?;
        self.backlog.packets.fetch_sub(packets_of(&step), Ordering::Relaxed);
        Some(step)
    }
}

impl Drop for QueuedSteps {
    fn drop(&mut self) {
        while self.next_step().is_some() {}
    }
}

fn packets_of(step: &RangeStep) -> usize {
    match step {
        RangeStep::FirstPass { hosts, ping, .. } => hosts.len() * (1 + usize::from(*ping)),
        RangeStep::SecondPass { .. } => 0,
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use super::*;

    const BATCH_PACKETS: u32 = 40;

    /// The gateways of ten ranges, with pings.
    fn batch() -> Vec<RangeStep> {
        let step = |octet| RangeStep::FirstPass {
            range: SocketAddrV4::new(Ipv4Addr::new(127, 0, octet, 0), 161),
            hosts: vec![1, 254],
            ping: true,
        };
        (0..10).map(step).collect()
    }

    #[test]
    fn third_batch_waits_until_the_engine_has_taken_most_of_the_first() {
        let backlog = ProbeBacklog::default();
        let mut first = backlog.add(batch());
        assert!(backlog.has_room(BATCH_PACKETS));

        let _second = backlog.add(batch());
        for expected in batch().into_iter().take(6) {
            assert!(!backlog.has_room(BATCH_PACKETS));
            assert_eq!(first.next_step(), Some(expected));
        }
        assert!(backlog.has_room(BATCH_PACKETS));
    }

    #[test]
    fn interrupted_batch_leaves_no_backlog() {
        let backlog = ProbeBacklog::default();
        let mut steps = backlog.add(batch());
        steps.next_step();

        drop(steps);

        assert!(backlog.has_room(1));
    }
}
