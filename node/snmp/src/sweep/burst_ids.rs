//! The request ids of a burst, which contain the address and the round, so that a probe needs no slot.
//!
//! An id is encrypted with a Feistel network and a secret key. A device therefore cannot compute the ids of other addresses
//! from its own, and forge their responses.

use std::hash::{BuildHasher as _, RandomState};

const HALF_BITS: u32 = 15;
const HALF_MASK: u32 = (1 << HALF_BITS) - 1;
const FEISTEL_STEPS: u32 = 4;
/// Set in every id, so that it is encoded in four bytes.
const HIGH_BIT: u32 = 1 << (2 * HALF_BITS);
const ROUND_BITS: u32 = 3;

/// One packet of a burst.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BurstPacket {
    /// The address's index in the burst.
    pub(super) address: u32,
    pub(super) round: u8,
}

/// The key of one burst.
#[derive(Default)]
pub(super) struct BurstIds(RandomState);

impl BurstIds {
    pub(super) fn encode(&self, packet: BurstPacket) -> u32 {
        let plain = packet.address << ROUND_BITS | u32::from(packet.round);
        HIGH_BIT | self.permute(plain, 0..FEISTEL_STEPS)
    }

    /// Half of all ids decode to some packet, so the caller must check that it was sent.
    pub(super) fn decode(&self, id: i64) -> Option<BurstPacket> {
        let id = u32::try_from(id).ok().filter(|id| (HIGH_BIT..2 * HIGH_BIT).contains(id))?;
        let plain = self.permute(id - HIGH_BIT, (0..FEISTEL_STEPS).rev());
        Some(BurstPacket { address: plain >> ROUND_BITS, round: (plain % (1 << ROUND_BITS)) as u8 })
    }

    /// The same steps in reverse order undo the permutation.
    fn permute(&self, value: u32, steps: impl Iterator<Item = u32>) -> u32 {
        let mut left = value >> HALF_BITS;
        let mut right = value & HALF_MASK;
        for step in steps {
            left ^= self.0.hash_one(step << HALF_BITS | right) as u32 & HALF_MASK;
            std::mem::swap(&mut left, &mut right);
        }
        right << HALF_BITS | left
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::ber::MIN_REQUEST_ID;

    #[test]
    fn burst_id_names_its_packet_and_depends_on_a_secret_key() {
        let packets =
            [(0, 0), (1, 0), (0, 6), (262_143, 6)].map(|(address, round)| BurstPacket { address, round });
        let key = BurstIds::default();
        let ids = packets.map(|packet| key.encode(packet));

        assert_eq!(ids.map(|id| key.decode(id.into())), packets.map(Some));
        assert!(ids.iter().all(|id| (MIN_REQUEST_ID..=i32::MAX as u32).contains(id)));
        assert_eq!([-1, 0, 1 << 31].map(|id| key.decode(id)), [None; 3]);

        let other_key = BurstIds::default();
        assert_ne!(packets.map(|packet| other_key.encode(packet)), ids);
    }
}
