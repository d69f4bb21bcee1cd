//! The stored form of a reading: its changing values, split from a base that many readings of the device share.
//!
//! The split works on the encoded bytes, so `unpack` restores them exactly, including fields of later releases.
//!
//! - The values are a zero byte (no protobuf message begins with one), their length, and the bytes that were cut out.
//! - The base is a list of pieces. Each begins with the varint `4 * length + gap`. `gap` says which value follows the
//!   piece: none (0), a varint (1), or length-prefixed bytes (2).

use prost::encoding::{decode_varint, encode_varint};

/// The first byte of packed values.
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
    /// The bytes that are in neither part yet.
    pending: &'a [u8],
    /// The end of `pending` that is not parsed yet.
    rest: &'a [u8],
}

impl Splitter<'_> {
    /// Moves the parsed bytes out of `pending`. Those before its last `left` bytes become a piece of the base, and the
    /// others a value.
    fn cut(&mut self, left: usize, gap: u64) {
        let (piece, value) = self.pending.split_at(self.pending.len() - left);

        encode_varint(4 * piece.len() as u64 + gap, &mut self.packed.base);
        self.packed.base.extend(piece);
        self.packed.values.extend(&value[..left - self.rest.len()]);

        self.pending = self.rest;
    }

    /// Parses the fields of the reading, or of its field `parent`, until `end` bytes are left.
    fn split_message(&mut self, parent: Option<u64>, end: usize) -> Option<()> {
        while self.rest.len() > end {
            let key = decode_varint(&mut self.rest).ok()?;
            let field = key >> 3;
            let wire_type = key & 7;
            let left = self.rest.len();
            // The value of a varint field (wire type 0), or the length of a length-delimited one (2).
            let number = decode_varint(&mut self.rest).ok()?;

            match (wire_type, parent, field) {
                (0, Some(SUPPLY), _) if !SUPPLY_VALUES.contains(&field) => {}
                (0, ..) => self.cut(left, NUMBER_GAP),
                (2, None, COUNTERS | SUPPLY | OTHER) => {
                    self.cut(left, NUMBER_GAP);
                    let field_end = self.rest.len().checked_sub(number.try_into().ok()?)?;
                    self.split_message(Some(field), field_end)?;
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
    let _ = splitter.split_message(None, 0);
    splitter.rest = &[];
    splitter.cut(0, NO_GAP);

    let mut values = vec![MARK];
    encode_varint(splitter.packed.values.len() as u64, &mut values);
    values.extend(splitter.packed.values);
    PackedReading { values, base: splitter.packed.base }
}

/// Restores the encoded reading from a row of the view `packed_readings`. The row holds either the values followed by
/// the base, or a whole reading.
pub(crate) fn unpack(stored: Vec<u8>) -> Vec<u8> {
    stored.strip_prefix(&[MARK]).and_then(join).unwrap_or(stored)
}

fn join(mut packed: &[u8]) -> Option<Vec<u8>> {
    let mut whole = Vec::with_capacity(packed.len());
    let length = decode_varint(&mut packed).ok()?;
    let (mut values, mut base) = packed.split_at_checked(length.try_into().ok()?)?;

    while !base.is_empty() {
        let header = decode_varint(&mut base).ok()?;
        whole.extend(base.split_off(..usize::try_from(header / 4).ok()?)?);

        if header % 4 != NO_GAP {
            let mut after = values;
            let number = decode_varint(&mut after).ok()?;
            if header % 4 == BYTES_GAP {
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
    fn packed_readings_that_differ_in_counter_and_display_share_their_static_part() {
        let packed = |total, display: &str| {
            let mut reading =
                quire_proto::reading::Reading { display: Some(display.to_owned()), ..Default::default() };
            reading.counters.total = Some(total);
            reading.facts.model = Some("A model with a long name".to_owned());
            pack(&quire_proto::convert::encode(&reading))
        };

        let one = packed(9, "Ready");
        let other = packed(70_000, "Sleep");

        assert_eq!(one.base, other.base);
        assert_eq!(other.values.len(), 12);
    }

    proptest! {
        #[test]
        fn packed_reading_unpacks_to_the_original_bytes_for_any_input(bytes in prop::collection::vec(prop::sample::select(&[0_u8, 1, 2, 4, 8, 10, 18, 26, 40, 50, 128, 242][..]), 0..40)) {
            let PackedReading { values, base } = pack(&bytes);
            prop_assert_eq!(unpack([values, base].concat()), bytes);
        }
    }
}
