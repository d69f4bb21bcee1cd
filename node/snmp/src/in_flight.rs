//! Table of the requests and probes in flight, indexed by request-id.
//!
//! A request-id (and msgID) is `base << 4 | transmission`. The base is random and unique among all slots in
//! flight; the low bits count transmissions. As a result:
//!
//! - One lookup finds the request, even if the response comes from another address of the same device.
//! - A response identifies the transmission that it answers, so round trips are exact even after a retry.
//! - Every retransmission has its own msgID, as RFC 3412 section 6.2 requires.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, Hasher, RandomState};
use std::net::SocketAddr;

use crate::codec::ber::MIN_REQUEST_ID;
use crate::exchange::Exchange;
use crate::rate::pacing::SplitMix64;

/// Transmissions that one base can count.
pub(crate) const MAX_TRANSMISSIONS: u8 = 16;

/// Retry limit: the first transmission and the extra one of a `WakeSleeping` request need ids too.
pub(crate) const MAX_RETRIES: u8 = MAX_TRANSMISSIONS - 2;

/// One request or probe, in flight or waiting for its peer.
pub(crate) struct RequestSlot {
    pub(crate) peer: SocketAddr,
    pub(crate) work: SlotWork,
    /// When the first and the last transmission were sent, in microseconds.
    pub(crate) first_sent: u64,
    pub(crate) last_sent: u64,
    /// Until when the slot waits for an answer: to its last transmission, or to a retransmission that crossed an
    /// answer.
    pub(crate) deadline: u64,
    /// The upper bits of the slot's request ids; 0 while the slot is free.
    base: u32,
    /// Transmissions so far under this base.
    pub(crate) sends: u8,
    /// How many of `sends` went out at a rate that proved too high. They do not count as tries (`aimd`).
    pub(crate) voided: u8,
    /// For a probe: when its sequence began, and the rest as in `NextProbe`.
    pub(crate) begun_at: u64,
    pub(crate) repeats: u8,
    pub(crate) ping: bool,
}

/// What a slot is for.
pub(crate) enum SlotWork {
    /// Nothing: the slot is free, or will be once its peer has answered a retransmission (`fair_queue`).
    Vacant,
    /// A sweep's prebuilt request.
    Probe {
        /// The sweep's id.
        sweep: u32,
        /// An index into the sweep's stages.
        stage: u16,
    },
    /// A request of a caller.
    Exchange(Box<Exchange>),
}

/// Trivial hasher for id bases, which are already random and chosen by us.
#[derive(Default)]
pub(crate) struct IdHasher(u64);

impl Hasher for IdHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = self.0 << 8 | u64::from(*byte);
        }
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        // The map takes its bucket from the low bits and its tag from the high ones.
        self.0 = value.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// Hashes addresses by folded multiplication with secret random keys, at a tenth of the cost of SipHash. An
/// attacker who chooses addresses does not know the keys, and so cannot choose their buckets.
#[derive(Clone, Debug)]
pub(crate) struct KeyedHashBuilder(u64, u64);

impl Default for KeyedHashBuilder {
    fn default() -> Self {
        let key = || RandomState::new().build_hasher().finish();
        KeyedHashBuilder(key(), key() | 1)
    }
}

impl BuildHasher for KeyedHashBuilder {
    type Hasher = FoldedHasher;

    fn build_hasher(&self) -> FoldedHasher {
        FoldedHasher { state: self.0, key: self.1 }
    }
}

/// The state of [`KeyedHashBuilder`]'s hash function for one address.
pub(crate) struct FoldedHasher {
    state: u64,
    key: u64,
}

impl Hasher for FoldedHasher {
    fn finish(&self) -> u64 {
        self.state
    }

    fn write(&mut self, bytes: &[u8]) {
        for part in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..part.len()].copy_from_slice(part);
            self.write_u64(u64::from_ne_bytes(word));
        }
    }

    fn write_u16(&mut self, value: u16) {
        self.write_u64(value.into());
    }

    fn write_u32(&mut self, value: u32) {
        self.write_u64(value.into());
    }

    fn write_u64(&mut self, value: u64) {
        let product = u128::from(self.state ^ value) * u128::from(self.key);
        self.state = (product >> 64) as u64 ^ product as u64;
    }

    fn write_usize(&mut self, value: usize) {
        self.write_u64(value as u64);
    }
}

/// The slots. The engine opens at most `SnmpOptions::window` for probes and as many for requests.
#[derive(Default)]
pub(crate) struct InFlightTable {
    slots: Vec<RequestSlot>,
    free: Vec<u32>,
    by_base: HashMap<u32, u32, BuildHasherDefault<IdHasher>>,
    /// Hides the generator that ids are drawn from. [`SplitMix64`] is predictable and a privacy salt reveals
    /// its state, so a device could otherwise compute future ids and forge responses of other devices.
    secret: RandomState,
}

impl InFlightTable {
    /// Opens a slot and returns its index.
    pub(crate) fn open(&mut self, peer: SocketAddr, work: SlotWork, rng: &mut SplitMix64) -> u32 {
        let slot = RequestSlot {
            peer,
            work,
            first_sent: 0,
            last_sent: 0,
            deadline: 0,
            base: 0,
            sends: 0,
            voided: 0,
            begun_at: 0,
            repeats: 0,
            ping: false,
        };
        let index = match self.free.pop() {
            Some(index) => {
                self.slots[index as usize] = slot;
                index
            }
            None => {
                self.slots.push(slot);
                self.slots.len() as u32 - 1
            }
        };

        self.renumber(index, rng);
        index
    }

    /// Gives the slot a fresh base, so that no answer to an earlier message matches its next one.
    pub(crate) fn renumber(&mut self, index: u32, rng: &mut SplitMix64) {
        let slot = &mut self.slots[index as usize];
        self.by_base.remove(&slot.base);

        let span = u64::from((i32::MAX as u32 >> 4) - (MIN_REQUEST_ID >> 4));
        let mut hidden_rng = SplitMix64::new(self.secret.hash_one(rng.next()));
        slot.base = loop {
            let base = (MIN_REQUEST_ID >> 4) + hidden_rng.below(span) as u32;
            if !self.by_base.contains_key(&base) {
                break base;
            }
        };

        slot.sends = 0;
        slot.voided = 0;
        self.by_base.insert(slot.base, index);
    }

    /// Frees the slot and returns its work.
    pub(crate) fn close(&mut self, index: u32) -> SlotWork {
        let slot = &mut self.slots[index as usize];
        self.by_base.remove(&slot.base);
        slot.base = 0;
        self.free.push(index);
        std::mem::replace(&mut slot.work, SlotWork::Vacant)
    }

    /// The slot that `id` belongs to, and which transmission it was.
    pub(crate) fn find(&self, id: i64) -> Option<(u32, u8)> {
        let id = u32::try_from(id).ok()?;
        let index = *self.by_base.get(&(id >> 4))?;
        let transmission = (id & 0xf) as u8;
        (transmission < self.slots[index as usize].sends).then_some((index, transmission))
    }

    pub(crate) fn slot(&mut self, index: u32) -> &mut RequestSlot {
        &mut self.slots[index as usize]
    }

    /// True if the slot still has the base of `id`, that is, it was neither renumbered nor closed since.
    pub(crate) fn is_current(&self, index: u32, id: u32) -> bool {
        self.slots[index as usize].base == id >> 4
    }

    /// Slots in use.
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }
}

impl RequestSlot {
    /// The id of the next transmission.
    pub(crate) fn next_id(&self) -> u32 {
        self.base << 4 | u32::from(self.sends.min(MAX_TRANSMISSIONS - 1))
    }

    /// The id of the last transmission.
    pub(crate) fn last_id(&self) -> u32 {
        self.base << 4 | u32::from(self.sends.clamp(1, MAX_TRANSMISSIONS) - 1)
    }

    /// The round trip of this transmission. It is known only for the first and the last one.
    pub(crate) fn round_trip(&self, transmission: u8, now: u64) -> Option<u64> {
        if transmission + 1 == self.sends {
            Some(now.saturating_sub(self.last_sent))
        } else if transmission == 0 {
            Some(now.saturating_sub(self.first_sent))
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn snmp_request_ids_cannot_be_predicted_from_the_rng_seed() {
        let draw_ids = || {
            let mut table = InFlightTable::default();
            let mut rng = SplitMix64::new(1);
            let mut open = || {
                let index = table.open(([127, 0, 0, 1], 161).into(), SlotWork::Vacant, &mut rng);
                table.slot(index).next_id()
            };
            [open(), open(), open()]
        };

        assert_ne!(draw_ids(), draw_ids());
    }
}
