//! The stored form of a reading: its values, apart from a base that many readings of the device share.
//!
//! The split works on the encoded bytes, so `unpack` restores them exactly, with fields of later releases too.
//!
//! - The values are a zero byte, with which no protobuf message begins, their length, and the bytes that were cut out.
//! - The base is a list of pieces. Each begins with `4 * length + gap`: after the piece comes no value (0), a varint (1), or
//!   bytes behind their length (2).

use prost::encoding::{decode_varint, encode_varint};

const MARK: u8 = 0;
const NO_GAP: u64 = 0;
const NUMBER_GAP: u64 = 1;
const BYTES_GAP: u64 = 2;

/// Field numbers of `Reading`.
const COUNTERS: u64 = 2;
const SUPPLY: u64 = 3;
const DISPLAY: u64 = 6;
const OTHER: u64 = 30;
/// Field numbers of a supply's level, percentage and state.
const SUPPLY_VALUES: [u64; 3] = [5, 8, 9];

/// A reading in two parts.
#[derive(Default)]
pub(crate) struct PackedReading {
    pub(crate) values: Vec<u8>,
    pub(crate) base: Vec<u8>,
}

struct Splitter<'a> {
    packed: PackedReading,
    /// What is in neither part yet.
    pending: &'a [u8],
    /// Its end, which is not parsed yet.
    rest: &'a [u8],
}

impl Splitter<'_> {
    /// Ends a piece where `left` bytes were still to parse. What was parsed since is a value.
    fn cut(&mut self, left: usize, gap: u64) {
        let (piece, value) = self.pending.split_at(self.pending.len() - left);
        encode_varint(4 * piece.len() as u64 + gap, &mut self.packed.base);
        self.packed.base.extend(piece);
        self.packed.values.extend(&value[..left - self.rest.len()]);
        self.pending = self.rest;
    }

    /// Parses the fields of the reading, or of its field `parent`, until `end` bytes are left.
    fn message(&mut self, parent: Option<u64>, end: usize) -> Option<()> {
        while self.rest.len() > end {
            let key = decode_varint(&mut self.rest).ok()?;
            let (field, left, number) = (key >> 3, self.rest.len(), decode_varint(&mut self.rest).ok()?);
            match (key & 7, parent, field) {
                (0, Some(SUPPLY), _) if !SUPPLY_VALUES.contains(&field) => {}
                (0, ..) => self.cut(left, NUMBER_GAP),
                (2, None, COUNTERS | SUPPLY | OTHER) => {
                    self.cut(left, NUMBER_GAP);
                    self.message(Some(field), self.rest.len().checked_sub(number.try_into().ok()?)?)?;
                }
                (2, ..) => {
                    self.rest = self.rest.get(usize::try_from(number).ok()?..)?;
                    if (parent, field) == (None, DISPLAY) {
                        self.cut(left, BYTES_GAP);
                    }
                }
                _ => return None,
            }
        }
        Some(())
    }
}

/// Splits an encoded reading. Whatever cannot be parsed goes into the base.
pub(crate) fn pack(reading: &[u8]) -> PackedReading {
    let mut splitter = Splitter { packed: PackedReading::default(), pending: reading, rest: reading };
    let _ = splitter.message(None, 0);
    splitter.rest = &[];
    splitter.cut(0, NO_GAP);
    let mut values = vec![MARK];
    encode_varint(splitter.packed.values.len() as u64, &mut values);
    values.extend(splitter.packed.values);
    PackedReading { values, base: splitter.packed.base }
}

/// The encoded reading of a row of the view `packed_readings`: its values followed by its base, or a whole reading.
pub(crate) fn unpack(stored: Vec<u8>) -> Vec<u8> {
    stored.strip_prefix(&[MARK]).and_then(join).unwrap_or(stored)
}

fn join(mut packed: &[u8]) -> Option<Vec<u8>> {
    let mut whole = Vec::with_capacity(packed.len());
    let length = decode_varint(&mut packed).ok()?;
    let (mut values, mut base) = packed.split_at_checked(length.try_into().ok()?)?;
    while !base.is_empty() {
        let head = decode_varint(&mut base).ok()?;
        whole.extend(base.split_off(..usize::try_from(head / 4).ok()?)?);
        if head % 4 != NO_GAP {
            let mut after = values;
            let number = decode_varint(&mut after).ok()?;
            if head % 4 == BYTES_GAP {
                after = after.get(usize::try_from(number).ok()?..)?;
            }
            whole.extend(values.split_off(..values.len() - after.len())?);
        }
    }
    Some(whole)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn readings_that_differ_in_values_share_their_base() {
        let [one, other] = [(9, "Ready"), (70_000, "Sleep")].map(|(total, display)| {
            let mut reading =
                quire_proto::reading::Reading { display: Some(display.to_owned()), ..Default::default() };
            (reading.counters.total, reading.facts.model) =
                (Some(total), Some("A model with a long name".to_owned()));
            pack(&quire_proto::convert::encode(&reading))
        });
        assert_eq!((one.base, other.values.len()), (other.base, 12));
    }

    proptest! {
        #[test]
        fn any_bytes_are_restored(bytes in prop::collection::vec(prop::sample::select(&[0_u8, 1, 2, 4, 8, 10, 18, 26, 40, 50, 128, 242][..]), 0..40)) {
            let PackedReading { values, base } = pack(&bytes);
            prop_assert_eq!(unpack([values, base].concat()), bytes);
        }
    }
}
