//! The order and number of a sweep's probes, as [`crate::responder`] receives them.

use crate::ber;
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// Counts of the probes that have arrived so far.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeCounts {
    /// Addresses that received a packet.
    pub addresses: u64,
    /// Packets to addresses without a device.
    pub silent_packets: u64,
    /// Of the silent packets, the retries that arrived before the last new address was probed.
    pub early_repeats: u64,
    /// Of the silent packets, the SNMPv2c ones, for each /24 in order.
    pub v2c_by_network: Vec<u64>,
}

/// The addresses that have received a packet, by their offset in the network.
#[derive(Default)]
pub(crate) struct ProbeOrder {
    probed: HashSet<u32>,
    repeats: u64,
}

impl ProbeOrder {
    pub(crate) fn record(&mut self, offset: u32, has_device: bool, packet: &[u8], counts: &mut ProbeCounts) {
        let is_first = self.probed.insert(offset);
        if is_first {
            counts.addresses = self.probed.len() as u64;
            counts.early_repeats = self.repeats;
        }
        if has_device {
            return;
        }

        counts.silent_packets += 1;
        self.repeats += u64::from(!is_first);

        let network = offset as usize / 256;
        counts.v2c_by_network.resize(counts.v2c_by_network.len().max(network + 1), 0);
        counts.v2c_by_network[network] += u64::from(ber::version(packet) == Some(1));
    }
}
