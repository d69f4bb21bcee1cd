//! BER (X.690) encoder for the subset that SNMP requests need, and an OID decoder for `snmp2::AsnReader`.
//!
//! Invariant: this file has no tag for a SetRequest-PDU, so it cannot build a message that writes to a device.
//!
//! Decoding is left to `snmp2::AsnReader`: it is bounded, covers every value type of RFC 3416, and did not
//! panic on 32 million mutated packets. Its `Varbinds` iterator is not used, because it stops silently at the
//! first value that it cannot decode. Neither is its SNMPv3 message parser (see `usm`).

use quire_proto::oid::{MAX_ARCS, Oid};

use crate::codec::value::SnmpRequest;

pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const OCTET_STRING: u8 = 0x04;
const NULL: u8 = 0x05;
pub(crate) const OBJECT_IDENTIFIER: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;

/// GetRequest-PDU (RFC 3416 section 3).
const GET: u8 = 0xa0;
/// GetNextRequest-PDU.
const GET_NEXT: u8 = 0xa1;
/// GetBulkRequest-PDU.
const GET_BULK: u8 = 0xa5;

/// The smallest number that needs four octets. Every request-id and msgID is at least this, so it can be
/// patched into an encoded message without moving anything.
pub(crate) const MIN_REQUEST_ID: u32 = 0x0080_0000;

/// Appends one element; `contents` writes its contents.
pub(crate) fn element(out: &mut Vec<u8>, tag: u8, contents: impl FnOnce(&mut Vec<u8>)) {
    out.extend_from_slice(&[tag, 0]);
    let start = out.len();
    contents(out);

    let (length, length_len) = encode_length(out.len() - start);
    out[start - 1] = length[0];
    // Most contents are short: their length fits the one reserved octet, and nothing has to be moved.
    if length_len > 1 {
        out.splice(start..start, length[1..length_len].iter().copied());
    }
}

/// Returns the length octets (X.690 section 8.1.3) in their shortest form, and how many of the five are used.
fn encode_length(len: usize) -> ([u8; 5], usize) {
    let big_endian = u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
    if len < 0x80 {
        return ([big_endian[3], 0, 0, 0, 0], 1);
    }

    let leading_zeros = big_endian.iter().take_while(|octet| **octet == 0).count();
    let octets = big_endian.len() - leading_zeros;

    let mut out = [0; 5];
    out[0] = 0x80 | octets as u8;
    out[1..=octets].copy_from_slice(&big_endian[leading_zeros..]);
    (out, octets + 1)
}

/// Appends an element with these contents.
pub(crate) fn primitive(out: &mut Vec<u8>, tag: u8, contents: &[u8]) {
    let (length, length_len) = encode_length(contents.len());
    out.push(tag);
    out.extend_from_slice(&length[..length_len]);
    out.extend_from_slice(contents);
}

/// Appends an OCTET STRING.
pub(crate) fn octet_string(out: &mut Vec<u8>, octets: &[u8]) {
    primitive(out, OCTET_STRING, octets);
}

/// Appends an INTEGER that is not negative, in its shortest form.
pub(crate) fn unsigned(out: &mut Vec<u8>, value: u32) {
    integer(out, INTEGER, value.into());
}

/// Appends a number with this tag, in its shortest form.
pub(crate) fn integer(out: &mut Vec<u8>, tag: u8, value: i64) {
    let octets = value.to_be_bytes();
    // X.690 §8.3.2: the first nine bits must not be all zeros or all ones.
    let is_redundant =
        |at: &usize| matches!((octets[*at], octets[at + 1]), (0, 0..=0x7f) | (0xff, 0x80..=0xff));
    let skip = (0..octets.len() - 1).take_while(is_redundant).count();
    primitive(out, tag, &octets[skip..]);
}

/// Appends an OBJECT IDENTIFIER.
pub(crate) fn object_identifier(out: &mut Vec<u8>, oid: &Oid) {
    element(out, OBJECT_IDENTIFIER, |out| {
        // X.690 §8.19.4: the first two arcs share a subidentifier; a lone arc stands for arc.0.
        let (first, rest) = match oid.arcs() {
            [] => (0, &[][..]),
            [one] => (u64::from(*one) * 40, &[][..]),
            [one, two, rest @ ..] => (u64::from(*one) * 40 + u64::from(*two), rest),
        };

        subidentifier(out, first);
        for arc in rest {
            subidentifier(out, u64::from(*arc));
        }
    });
}

fn subidentifier(out: &mut Vec<u8>, value: u64) {
    let mut shift = 63;
    while shift > 0 && value >> shift == 0 {
        shift -= 7;
    }

    while shift > 0 {
        out.push(0x80 | (value >> shift) as u8 & 0x7f);
        shift -= 7;
    }
    out.push(value as u8 & 0x7f);
}

/// Decodes an OID's contents octets; `None` if an arc is cut off or exceeds 32 bits, or there are too many.
pub(crate) fn decode_oid(contents: &[u8]) -> Option<Oid> {
    let mut arcs = [0u32; MAX_ARCS];
    let mut count = 0;
    let mut value = 0u64;
    let mut continues = false;

    for octet in contents {
        value = value << 7 | u64::from(octet & 0x7f);
        // The first subidentifier can exceed a 32-bit arc by 80, because it encodes 2.x as 80 + x.
        if value > u64::from(u32::MAX) + 80 {
            return None;
        }

        continues = octet & 0x80 != 0;
        if continues {
            continue;
        }

        if count == 0 {
            let first = (value / 40).min(2);
            arcs[0] = first as u32;
            arcs[1] = u32::try_from(value - first * 40).ok()?;
            count = 2;
        } else {
            *arcs.get_mut(count)? = u32::try_from(value).ok()?;
            count += 1;
        }
        value = 0;
    }

    if continues {
        return None;
    }
    Some(Oid::new(&arcs[..count]))
}

/// A finished PDU whose request-id may be patched.
#[derive(Clone, Debug)]
pub(crate) struct EncodedPdu(Box<[u8]>);

impl EncodedPdu {
    /// The PDU of `request`; `v1` turns GetBulk, which SNMPv1 does not know, into GetNext.
    pub(crate) fn new(request: &SnmpRequest, v1: bool) -> EncodedPdu {
        match request {
            SnmpRequest::Get(oids) => EncodedPdu::build(GET, 0, 0, oids),
            SnmpRequest::GetNext(oids) => EncodedPdu::build(GET_NEXT, 0, 0, oids),
            SnmpRequest::GetBulk { oids, .. } if v1 => EncodedPdu::build(GET_NEXT, 0, 0, oids),
            SnmpRequest::GetBulk { non_repeaters, max_repetitions, oids } => {
                EncodedPdu::build(GET_BULK, *non_repeaters, *max_repetitions, oids)
            }
        }
    }

    /// A GetRequest that asks for nothing: engine discovery and time synchronisation (RFC 3414 section 4).
    pub(crate) fn empty() -> EncodedPdu {
        EncodedPdu::build(GET, 0, 0, &[])
    }

    /// Only GetBulk uses the two numbers. In the other PDUs, their places hold error-status and error-index, both 0.
    fn build(tag: u8, non_repeaters: u8, max_repetitions: u8, oids: &[Oid]) -> EncodedPdu {
        let mut octets = Vec::with_capacity(32 + oids.len() * 24);
        element(&mut octets, tag, |out| {
            unsigned(out, MIN_REQUEST_ID);
            unsigned(out, u32::from(non_repeaters));
            unsigned(out, u32::from(max_repetitions));
            element(out, SEQUENCE, |out| {
                for oid in oids {
                    element(out, SEQUENCE, |out| {
                        object_identifier(out, oid);
                        out.extend_from_slice(&[NULL, 0]);
                    });
                }
            });
        });
        EncodedPdu(octets.into_boxed_slice())
    }

    /// Offset of the request-id's four octets: after the tag and length of the PDU, and the tag and length of the
    /// INTEGER.
    fn id_offset(&self) -> usize {
        let length_octets = if self.0[1] < 0x80 { 1 } else { 1 + usize::from(self.0[1] & 0x7f) };
        1 + length_octets + 2
    }

    /// Appends the PDU with this request-id.
    pub(crate) fn write(&self, out: &mut Vec<u8>, id: u32) {
        assert!(id >= MIN_REQUEST_ID && id <= i32::MAX as u32);

        let id_offset = out.len() + self.id_offset();
        out.extend_from_slice(&self.0);
        out[id_offset..id_offset + 4].copy_from_slice(&id.to_be_bytes());
    }

    /// Distance from the start of the request-id to the end of a message that ends with this PDU.
    pub(crate) fn id_from_end(&self) -> usize {
        self.0.len() - self.id_offset()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use snmp2::AsnReader;

    #[test]
    fn ber_lengths_are_encoded_in_shortest_form() {
        for (len, expected) in [
            (0, vec![0]),
            (127, vec![127]),
            (128, vec![0x81, 128]),
            (255, vec![0x81, 255]),
            (256, vec![0x82, 1, 0]),
            (65_535, vec![0x82, 255, 255]),
            (65_536, vec![0x83, 1, 0, 0]),
        ] {
            let (octets, count) = encode_length(len);
            assert_eq!(&octets[..count], expected, "{len}");
        }
    }

    #[test]
    fn snmp_requests_encode_as_get_getnext_or_getbulk_pdus() {
        let oids = vec![Oid::new(&[1, 3, 6, 1]); 3];
        let bulk = SnmpRequest::GetBulk { non_repeaters: 1, max_repetitions: 200, oids: oids.clone() };

        for (request, v1, tag) in [
            (SnmpRequest::Get(oids.clone()), false, 0xa0),
            (SnmpRequest::GetNext(oids), true, 0xa1),
            (bulk.clone(), false, 0xa5),
            (bulk, true, 0xa1),
        ] {
            let mut out = Vec::new();
            EncodedPdu::new(&request, v1).write(&mut out, 0x1234_5678);

            assert_eq!(out[0], tag);
            let mut pdu = AsnReader::from_bytes(AsnReader::from_bytes(&out).read_raw(tag).unwrap());
            assert_eq!(pdu.read_asn_integer().unwrap(), 0x1234_5678);
        }
    }

    #[test]
    fn unusual_oids_decode_and_invalid_ones_are_rejected() {
        assert_eq!(decode_oid(&[0x2b, 6, 1]).unwrap().arcs(), [1, 3, 6, 1]);
        assert_eq!(decode_oid(&[]).unwrap().arcs(), [0u32; 0]);
        assert_eq!(decode_oid(&[0x88, 0x37]).unwrap().arcs(), [2, 999]);
        assert!(decode_oid(&[0x2b, 0x86]).is_none(), "cut off");
        assert!(decode_oid(&[0x2b, 0x90, 0x80, 0x80, 0x80, 0]).is_none(), "33 bits");
        assert!(decode_oid(&[1; 200]).is_none(), "too many");
    }

    proptest! {
        #[test]
        fn ber_encoded_oid_decodes_to_the_original(first in 0u32..3, second in 0u32..40, rest in prop::collection::vec(any::<u32>(), 0..126)) {
            let mut arcs = vec![first, second];
            arcs.extend(rest);
            let mut out = Vec::new();
            object_identifier(&mut out, &Oid::new(&arcs));

            let read = AsnReader::from_bytes(&out).read_asn_objectidentifier().unwrap();
            let decoded = decode_oid(read.as_bytes()).unwrap();
            prop_assert_eq!(decoded.arcs(), &arcs[..]);
        }

        #[test]
        fn ber_encoded_integer_decodes_to_the_original(value in any::<u32>()) {
            let mut out = Vec::new();
            unsigned(&mut out, value);
            prop_assert_eq!(AsnReader::from_bytes(&out).read_asn_integer().unwrap(), i64::from(value));
            prop_assert!(out.len() <= 7);
        }

        #[test]
        fn encoded_snmp_pdu_has_its_request_id_at_the_reported_offset(id in MIN_REQUEST_ID..=i32::MAX as u32, count in 0usize..40) {
            let pdu = EncodedPdu::new(&SnmpRequest::Get(vec![Oid::new(&[1, 3, 6, 1, 2, 1, 1, 1, 0]); count]), false);
            let mut out = vec![1, 2, 3];
            pdu.write(&mut out, id);

            let at = out.len() - pdu.id_from_end();
            prop_assert_eq!(&out[at..at + 4], &id.to_be_bytes()[..]);
        }
    }
}
