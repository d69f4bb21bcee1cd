//! The addresses of one sweep that wait for their link. The sweep takes further ones meanwhile, which interleaves the links.
//!
//! A waiting address has no slot, so it delays no read.

use std::collections::VecDeque;

use super::links::{LinkKey, LinkTable};
use crate::sweep::NextProbe;

struct LinkQueue {
    link: LinkKey,
    is_first_pass: bool,
    /// Never empty.
    probes: VecDeque<NextProbe>,
}

#[derive(Default)]
pub(crate) struct StartQueue {
    /// Those of the first pass come first, and older ones before newer ones.
    queues: Vec<LinkQueue>,
    /// The sweep takes no new address while `SnmpOptions::window` of them wait.
    pub(crate) addresses: usize,
    /// The addresses that wait for their first probe.
    pub(crate) unprobed: u64,
    /// The packets that all of them will get.
    pub(crate) packets: u64,
    /// No link is ready earlier.
    pub(super) ready_at: u64,
}

impl StartQueue {
    /// Adds an address whose link is ready at `ready_at`.
    pub(super) fn push(&mut self, probe: NextProbe, link: LinkKey, ready_at: u64) {
        self.ready_at = if self.addresses == 0 { ready_at } else { self.ready_at.min(ready_at) };
        self.addresses += 1;
        self.unprobed += u64::from(probe.is_first_pass);
        self.packets += u64::from(probe.packets);

        let is_first_pass = probe.is_first_pass;
        let is_same = |queue: &&mut LinkQueue| queue.link == link && queue.is_first_pass == is_first_pass;
        if let Some(queue) = self.queues.iter_mut().rfind(is_same) {
            return queue.probes.push_back(probe);
        }

        let position = self.queues.partition_point(|queue| queue.is_first_pass || !is_first_pass);
        self.queues.insert(position, LinkQueue { link, is_first_pass, probes: [probe].into() });
    }

    /// Takes the first address whose link is ready. An address's link may have changed while it waited.
    pub(super) fn pop(&mut self, links: &mut LinkTable, now: u64) -> Option<NextProbe> {
        if self.ready_at > now {
            return None;
        }

        let mut earliest = u64::MAX;
        let ready = self.queues.iter().position(|queue| {
            earliest = earliest.min(links.begin_at(queue.probes[0].peer.ip(), now));
            earliest <= now
        });
        self.ready_at = earliest;

        let position = ready?;
        let probe = self.queues[position].probes.pop_front()?;
        if self.queues[position].probes.is_empty() {
            self.queues.remove(position);
        }

        self.addresses -= 1;
        self.unprobed -= u64::from(probe.is_first_pass);
        self.packets -= u64::from(probe.packets);
        Some(probe)
    }
}
