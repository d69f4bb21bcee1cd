//! Compact store of the SNMP values that one device has returned so far, in OID order.
//!
//! Values are stored as received, and callers interpret them. Exceptions are never stored. Very many reads
//! may be waiting at once, so an OID and its value are kept as bytes (about 20 together) and decoded on
//! access.
//!
//! The store also carries the profiles with which its values are interpreted. A read plan learnt with other
//! profiles is void, so a new profile version takes effect with the very next read.

use std::fmt;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use quire_proto::oid::Oid;
use quire_snmp::{SnmpValue, ValueRef, VarBind};

use crate::script::{MatchSubject, ProfileSet};

/// The values that a device returned, by object instance in OID order, and the profiles that interpret its
/// vendor objects.
#[derive(Clone, Default)]
pub(crate) struct SnmpAnswers {
    /// `None` until the first value is stored; most repeated reads store none.
    packed: Option<Box<PackedVarBinds>>,
    profiles: ProfileSet,
}

#[derive(Clone, Default)]
struct PackedVarBinds {
    /// For each value: the length of its OID in two bytes, the OID as written by [`encode`], and the value in
    /// BER.
    bytes: Vec<u8>,
    /// The start of each entry in `bytes`, in OID order.
    offsets: Vec<u32>,
    /// The position in `offsets` for the next value, if the device continues in order.
    next: usize,
    /// The device's identity according to these values, computed on first use.
    subject: OnceLock<Arc<MatchSubject>>,
}

static EMPTY: PackedVarBinds =
    PackedVarBinds { bytes: Vec::new(), offsets: Vec::new(), next: 0, subject: OnceLock::new() };

/// Compares the values only, not the profiles.
impl PartialEq for SnmpAnswers {
    fn eq(&self, other: &SnmpAnswers) -> bool {
        self.rows(&[]).eq(other.rows(&[]))
    }
}

impl fmt::Debug for SnmpAnswers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.rows(&[])).finish()
    }
}

/// Appends the arcs in an encoding that preserves the order and the prefixes of OIDs. A small arc is one byte. A large
/// one is a length byte followed by its significant bytes.
fn encode(out: &mut Vec<u8>, arcs: &[u32]) {
    for arc in arcs {
        let skip = arc.leading_zeros() / 8;
        if *arc < FIRST_LENGTH_BYTE {
            out.push(*arc as u8);
        } else {
            out.push((FIRST_LENGTH_BYTE + 3 - skip) as u8);
            out.extend_from_slice(&arc.to_be_bytes()[skip as usize..]);
        }
    }
}

/// The smallest byte that is a length prefix rather than an arc. It announces one more byte.
const FIRST_LENGTH_BYTE: u32 = 252;

/// The encoded OID of a row in a column.
fn key(column: &[u32], row: &[u32]) -> Vec<u8> {
    let mut key = Vec::with_capacity(32);
    encode(&mut key, column);
    encode(&mut key, row);
    key
}

/// The inverse of [`encode`].
fn decode(mut encoded: &[u8]) -> Oid {
    let arc = || {
        let (first, rest) = encoded.split_first()?;
        let more = (usize::from(*first) + 1).saturating_sub(FIRST_LENGTH_BYTE as usize);
        let (bytes, rest) = rest.split_at_checked(more)?;
        encoded = rest;
        let large = bytes.iter().fold(0u32, |arc, byte| arc << 8 | u32::from(*byte));
        Some(if more == 0 { u32::from(*first) } else { large })
    };
    std::iter::from_fn(arc).collect()
}

impl PackedVarBinds {
    /// The encoded OID of the entry at this offset, and its value followed by all later entries.
    fn entry_at(&self, offset: u32) -> (&[u8], &[u8]) {
        match &self.bytes[offset as usize..] {
            [high, low, rest @ ..] => rest.split_at(usize::from(u16::from_be_bytes([*high, *low]))),
            _ => (&[], &[]),
        }
    }

    /// The position of this encoded OID in `offsets`, or where it would be inserted.
    fn find(&self, encoded: &[u8]) -> Result<usize, usize> {
        self.offsets.binary_search_by(|offset| self.entry_at(*offset).0.cmp(encoded))
    }

    /// Appends an entry to `bytes`, and returns its offset.
    fn append(&mut self, varbind: &VarBind) -> u32 {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 2]);
        encode(&mut self.bytes, varbind.oid.arcs());
        let oid_length = self.bytes.len() - start - 2;
        self.bytes[start..start + 2].copy_from_slice(&(oid_length as u16).to_be_bytes());

        varbind.value.write(&mut self.bytes);
        start as u32
    }

    /// Adds the entry at `offset` to `offsets`, in place of any entry with the same OID.
    fn add_to_order(&mut self, offset: u32) {
        let encoded = self.entry_at(offset).0;

        // A value mostly follows the previous one, which need not be the last of all. That case needs no search.
        let next = self.next.min(self.offsets.len());
        let (before, after) = self.offsets.split_at(next);
        let follows_previous = before.last().is_none_or(|known| self.entry_at(*known).0 < encoded)
            && after.first().is_none_or(|known| encoded < self.entry_at(*known).0);
        let found = if follows_previous { Err(next) } else { self.find(encoded) };

        match found {
            Ok(position) => self.offsets[position] = offset,
            Err(position) => self.offsets.insert(position, offset),
        }
        self.next = found.unwrap_or_else(|position| position) + 1;
    }
}

impl SnmpAnswers {
    /// An empty store whose values will be interpreted with these profiles.
    pub(crate) fn with_profiles(profiles: ProfileSet) -> SnmpAnswers {
        SnmpAnswers { packed: None, profiles }
    }

    /// A store of those variable bindings that hold a value.
    pub(crate) fn from_varbinds(varbinds: &[VarBind]) -> SnmpAnswers {
        let mut answers = SnmpAnswers::default();
        varbinds.iter().for_each(|varbind| answers.insert(varbind));
        answers
    }

    pub(crate) fn profiles(&self) -> &ProfileSet {
        &self.profiles
    }

    /// The same values, interpreted with other profiles.
    pub(crate) fn replace_profiles(mut self, profiles: ProfileSet) -> SnmpAnswers {
        self.forget_subject();
        SnmpAnswers { profiles, ..self }
    }

    fn packed(&self) -> &PackedVarBinds {
        self.packed.as_deref().unwrap_or(&EMPTY)
    }

    /// The device's identity, as far as the stored values give it.
    pub(crate) fn subject(&self) -> &Arc<MatchSubject> {
        self.packed().subject.get_or_init(|| Arc::new(MatchSubject::of(self)))
    }

    fn forget_subject(&mut self) {
        if let Some(packed) = &mut self.packed {
            packed.subject = OnceLock::new();
        }
    }

    /// Stores a value, replacing an earlier one of the same OID. Exceptions (RFC 3416 section 3) and NULL are dropped.
    pub(crate) fn insert(&mut self, varbind: &VarBind) {
        if !has_value(&varbind.value) {
            return;
        }

        self.forget_subject();
        let packed = self.packed.get_or_insert_default();
        let offset = packed.append(varbind);
        packed.add_to_order(offset);
    }

    /// Frees unused capacity: very many reads may be waiting for their next response.
    pub(crate) fn shrink_to_fit(&mut self) {
        if let Some(packed) = &mut self.packed {
            packed.bytes.shrink_to_fit();
            packed.offsets.shrink_to_fit();
        }
    }

    /// Keeps only the values whose OID is wanted.
    pub(crate) fn retain(&mut self, wanted: impl Fn(&Oid) -> bool) {
        self.forget_subject();
        if let Some(packed) = &mut self.packed {
            let mut offsets = std::mem::take(&mut packed.offsets);
            offsets.retain(|offset| wanted(&decode(packed.entry_at(*offset).0)));
            packed.offsets = offsets;
        }
    }

    /// The position of this OID among all stored values.
    pub(crate) fn position(&self, oid: &Oid) -> Option<usize> {
        self.packed().find(&key(oid.arcs(), &[])).ok()
    }

    /// The OID at this position.
    pub(crate) fn oid_at(&self, position: usize) -> Oid {
        decode(self.packed().entry_at(self.packed().offsets[position]).0)
    }

    /// The value at this position.
    pub(crate) fn value_at(&self, position: usize) -> ValueRef<'_> {
        ValueRef::read(self.packed().entry_at(self.packed().offsets[position]).1)
    }

    /// The value of one instance.
    pub(crate) fn get(&self, oid: &Oid) -> Option<ValueRef<'_>> {
        self.cell(oid.arcs(), &[])
    }

    /// The value of a row in a column.
    pub(crate) fn cell(&self, column: &[u32], row: &[u32]) -> Option<ValueRef<'_>> {
        self.packed().find(&key(column, row)).ok().map(|position| self.value_at(position))
    }

    /// Instances below `root` by their index, in order.
    pub(crate) fn rows<'a>(
        &'a self,
        root: &[u32],
    ) -> impl DoubleEndedIterator<Item = (Oid, ValueRef<'a>)> + ExactSizeIterator + use<'a> {
        let packed = self.packed();
        let (positions, root_length) = self.subtree(root);
        packed.offsets[positions].iter().map(move |offset| {
            let (encoded, value) = packed.entry_at(*offset);
            (decode(&encoded[root_length..]), ValueRef::read(value))
        })
    }

    /// The positions of the instances below `root`, and the length in bytes of the encoded root.
    fn subtree(&self, root: &[u32]) -> (Range<usize>, usize) {
        let packed = self.packed();
        let root = key(root, &[]);

        let start = packed.find(&root).map_or_else(|position| position, |position| position + 1);
        let count =
            packed.offsets[start..].partition_point(|offset| packed.entry_at(*offset).0.starts_with(&root));
        (start..start + count, root.len())
    }

    /// The rows of a table in order, each with its cells in these columns.
    pub(crate) fn table<const N: usize>(
        &self,
        columns: [&[u32]; N],
    ) -> Vec<(Oid, [Option<ValueRef<'_>>; N])> {
        let cell = |position: Option<usize>| position.map(|position| self.value_at(position));
        self.table_positions(columns)
            .into_iter()
            .map(|(row, positions)| (decode(row), positions.map(cell)))
            .collect()
    }

    /// Like `table`, but with the positions of the values, and each row's index as written by [`encode`].
    pub(crate) fn table_positions<const N: usize>(
        &self,
        columns: [&[u32]; N],
    ) -> Vec<(&[u8], [Option<usize>; N])> {
        let packed = self.packed();
        let mut table = Vec::<(&[u8], [Option<usize>; N])>::new();
        for (n, column) in columns.into_iter().enumerate() {
            // The column and the table are both sorted by row, so one pass merges them.
            let (positions, root_length) = self.subtree(column);
            let mut at = 0;
            for position in positions {
                let row = &packed.entry_at(packed.offsets[position]).0[root_length..];
                at += table[at..].iter().take_while(|(known, _)| *known < row).count();
                if table.get(at).is_none_or(|(known, _)| *known != row) {
                    table.insert(at, (row, [None; N]));
                }
                table[at].1[n] = Some(position);
            }
        }
        table
    }

    /// The first instance at or below `root`.
    pub(crate) fn first(&self, root: &[u32]) -> Option<(Oid, ValueRef<'_>)> {
        let packed = self.packed();
        let root = key(root, &[]);

        let position = packed.find(&root).unwrap_or_else(|position| position);
        let (encoded, value) = packed.entry_at(*packed.offsets.get(position)?);
        encoded.starts_with(&root).then(|| (decode(encoded), ValueRef::read(value)))
    }
}

/// False for NULL and for exceptions.
pub(crate) fn has_value(value: &SnmpValue) -> bool {
    !matches!(
        value,
        SnmpValue::Null | SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView
    )
}

/// An integer of any type, but not text. Some devices send RFC 3805's sentinels -3 to -1 as unsigned 32-bit values.
pub(crate) fn number<'a>(value: impl Into<ValueRef<'a>>) -> Option<i64> {
    const TWO_TO_THE_32: i64 = 1 << 32;
    let number = value.into().number()?;
    Some(if (TWO_TO_THE_32 - 3..TWO_TO_THE_32).contains(&number) { number - TWO_TO_THE_32 } else { number })
}

/// A lifetime total: an integer of 0 or more, or text that begins with one (Zebra: `1920 INCHES, ...`).
pub(crate) fn total<'a>(value: impl Into<ValueRef<'a>>) -> Option<u64> {
    let value = value.into();
    if let ValueRef::Octets(bytes) = value {
        let digits = bytes.iter().take_while(|byte| byte.is_ascii_digit()).count();
        return std::str::from_utf8(&bytes[..digits]).ok()?.parse().ok();
    }
    number(value).and_then(|n| u64::try_from(n).ok())
}

/// The bytes of an OCTET STRING.
pub(crate) fn octets<'a>(value: impl Into<ValueRef<'a>>) -> Option<&'a [u8]> {
    value.into().octets()
}

/// An OID value, even if the device sends it as text.
pub(crate) fn object_id<'a>(value: impl Into<ValueRef<'a>>) -> Option<Oid> {
    let value = value.into();
    value.object_id().or_else(|| std::str::from_utf8(value.octets()?).ok()?.trim().parse().ok())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::collections::hash_map::DefaultHasher;
    use std::hash::{Hash as _, Hasher as _};

    use proptest::prelude::*;
    use quire_proto::oid::MAX_ARCS;

    use super::*;

    fn text(s: &str) -> SnmpValue {
        SnmpValue::OctetString(bytes::Bytes::copy_from_slice(s.as_bytes()))
    }

    #[test]
    fn snmp_value_parsed_as_a_page_total_rejects_negative_codes_and_non_numbers() {
        assert_eq!(total(&SnmpValue::Integer(-2)), None);
        assert_eq!(total(&SnmpValue::Counter32(u32::MAX - 3)), Some(4_294_967_292));
        assert_eq!(total(&SnmpValue::Counter32(u32::MAX - 1)), None, "-2 without a sign");
        assert_eq!(total(&text("555719 INCHES, 1411527 CENTIMETERS")), Some(555_719));
        assert_eq!(total(&text("n/a")), None);
    }

    #[test]
    fn object_id_is_parsed_from_text() {
        assert_eq!(object_id(&text(".1.3.6.1")).unwrap().to_string(), "1.3.6.1");
        assert_eq!(object_id(&text("none")), None);
    }

    fn answers_of(oids: &[Oid]) -> SnmpAnswers {
        let mut answers = SnmpAnswers::default();
        for (n, oid) in (1..).zip(oids) {
            answers.insert(&VarBind { oid: oid.clone(), value: SnmpValue::Integer(n) });
        }
        answers
    }

    #[test]
    fn snmp_answer_store_lists_only_the_rows_under_the_given_oid() {
        let oids =
            ["1.3.6.1", "1.3.6.1.5", "1.3.6.1.6.1", "1.3.6.2"].map(|name| name.parse::<Oid>().unwrap());
        let answers = answers_of(&oids);
        let rows: Vec<Oid> = answers.rows(&[1, 3, 6, 1]).map(|(index, _)| index).collect();
        assert_eq!(rows, [Oid::new(&[5]), Oid::new(&[6, 1])]);
    }

    #[test]
    fn snmp_answer_store_keeps_oids_of_maximum_length_intact() {
        let oids = [MAX_ARCS - 1, MAX_ARCS].map(|arcs| Oid::new(&vec![u32::MAX; arcs]));
        let answers = answers_of(&oids);
        assert_eq!([0, 1].map(|position| answers.oid_at(position)), oids);
    }

    #[test]
    fn snmp_table_built_from_columns_has_every_row_that_any_column_has() {
        let oids = ["1.2.1", "1.2.3", "1.4.1", "1.4.2", "1.5.3"].map(|name| name.parse::<Oid>().unwrap());
        let answers = answers_of(&oids);

        let table = answers.table([&[1, 2], &[1, 4], &[1, 5]]);
        let cells: Vec<(Oid, [Option<i64>; 3])> =
            table.into_iter().map(|(row, cells)| (row, cells.map(|cell| cell.and_then(number)))).collect();
        let expected = [[Some(1), Some(3), None], [None, Some(4), None], [Some(2), None, Some(5)]];
        assert_eq!(
            cells,
            [1, 2, 3].map(|row| Oid::new(&[row])).into_iter().zip(expected).collect::<Vec<_>>()
        );
    }

    /// 50,000 reads may wait at a time (docs/benchmarks.md).
    #[test]
    fn snmp_answer_store_takes_at_most_22_bytes_per_value() {
        let cell = |row| Oid::new(&[1, 3, 6, 1, 2, 1, 43, 11, 1, 1, 9, 1, row]);
        let mut answers = answers_of(&(1..=100).map(cell).collect::<Vec<Oid>>());
        answers.shrink_to_fit();

        let packed = answers.packed();
        let size = packed.bytes.capacity() + size_of_val(&packed.offsets[..]);
        assert!(size <= 100 * 22, "{size} bytes for 100 values");
    }

    fn arc() -> impl Strategy<Value = u32> {
        prop_oneof![0u32..4, 250u32..260, 65_530u32..65_540, any::<u32>()]
    }

    fn value() -> impl Strategy<Value = SnmpValue> {
        prop_oneof![
            any::<i64>().prop_map(SnmpValue::Integer),
            any::<u32>().prop_map(SnmpValue::Counter32),
            any::<u64>().prop_map(SnmpValue::Counter64),
            any::<u32>().prop_map(SnmpValue::TimeTicks),
            any::<u32>().prop_map(|n| SnmpValue::IpAddress(n.into())),
            prop::collection::vec(any::<u8>(), 0..300).prop_map(|bytes| SnmpValue::OctetString(bytes.into())),
            prop::collection::vec(any::<u32>(), 0..5).prop_map(|arcs| {
                let name = if arcs.is_empty() { Vec::new() } else { [vec![1, 3], arcs].concat() };
                SnmpValue::ObjectId(Oid::new(&name))
            }),
        ]
    }

    proptest! {
        /// Compares the store with a plain map of OIDs to values.
        #[test]
        fn snmp_answer_store_returns_values_unchanged_and_in_oid_order(
            varbinds in prop::collection::vec((prop::collection::vec(arc(), 1..5), value()), 0..40),
            root in prop::collection::vec(arc(), 0..3),
        ) {
            let mut answers = SnmpAnswers::default();
            let mut plain = BTreeMap::new();
            for (arcs, value) in varbinds {
                let oid = Oid::new(&arcs);
                answers.insert(&VarBind { oid: oid.clone(), value: value.clone() });
                plain.insert(oid, value);
            }
            answers.shrink_to_fit();

            let hash = |value: ValueRef<'_>| {
                let mut hasher = DefaultHasher::new();
                value.hash(&mut hasher);
                (hasher.finish(), value.number())
            };
            for (at, (oid, value)) in plain.iter().enumerate() {
                prop_assert_eq!(answers.get(oid).map(hash), Some(hash(value.into())));
                prop_assert_eq!((answers.position(oid), answers.oid_at(at)), (Some(at), oid.clone()));
            }

            let below = plain.keys().filter_map(|oid| oid.arcs().strip_prefix(&root[..]));
            let below: Vec<Oid> = below.filter(|row| !row.is_empty()).map(Oid::new).collect();
            let rows: Vec<Oid> = answers.rows(&root).map(|(row, _)| row).collect();
            prop_assert_eq!(rows, below);

            let first = plain.keys().find(|oid| oid.arcs().starts_with(&root));
            prop_assert_eq!(answers.first(&root).map(|(oid, _)| oid), first.cloned());
        }
    }
}
