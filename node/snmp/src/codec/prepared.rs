//! Prepared requests: the fast path for a request that is sent many times.
//!
//! The PDU is encoded once, and so are the OIDs that the response should contain. Sending then costs one
//! copy, and a response is checked by comparing bytes before anything is decoded. If it holds exactly the
//! expected OIDs, its values are read in place ([`ValueRef`]).
//!
//! Invariant: the fast path gives the same results as the general one. Any other response is decoded in full.

use std::hash::{Hash, Hasher};
use std::ops::Range;

use bytes::Bytes;
use quire_proto::oid::Oid;
use snmp2::AsnReader;

use crate::codec::ber::{self, EncodedPdu};
use crate::codec::message;
use crate::codec::value::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

/// An encoded request with the OIDs that its response should contain. Built once and shared in an `Arc`.
#[derive(Debug)]
pub struct PreparedRequest {
    pub(crate) pdu: EncodedPdu,
    /// The OIDs that the response should contain, in order, as BER elements. An empty one matches any OID.
    names: Box<[u8]>,
}

impl PreparedRequest {
    /// `names` are the OIDs of the variable bindings that the response should have, in order; `None` matches any OID.
    pub fn new(request: &SnmpRequest, names: impl Iterator<Item = Option<Oid>>) -> PreparedRequest {
        let mut encoded = Vec::new();
        for name in names {
            match name {
                Some(name) => ber::object_identifier(&mut encoded, &name),
                None => encoded.extend_from_slice(&[ber::OBJECT_IDENTIFIER, 0]),
            }
        }

        PreparedRequest { pdu: EncodedPdu::new(request, false), names: encoded.into_boxed_slice() }
    }

    /// True if this is the encoding of exactly that request.
    #[cfg(any(test, feature = "test-support"))]
    pub fn encodes(&self, request: &SnmpRequest) -> bool {
        let to_bytes = |pdu: &EncodedPdu| {
            let mut out = Vec::new();
            pdu.write(&mut out, ber::MIN_REQUEST_ID);
            out
        };
        to_bytes(&self.pdu) == to_bytes(&EncodedPdu::new(request, false))
    }

    /// True if the bindings are exactly the expected OIDs in order, each with a valid value. Where any OID is
    /// allowed, an exception is allowed too.
    pub(crate) fn matches(&self, varbinds: &[u8]) -> bool {
        let mut names = &*self.names;
        let mut rest = varbinds;
        while let Some((_, expected, later_names)) = split_element(names) {
            let Some((ber::SEQUENCE, pair, later_varbinds)) = split_element(rest) else { return false };
            let Some((ber::OBJECT_IDENTIFIER, received, value)) = split_element(pair) else { return false };

            let is_match = if expected.is_empty() {
                ber::decode_oid(received).is_some() && is_valid_value(value, true)
            } else {
                received == expected && is_valid_value(value, false)
            };
            if !is_match {
                return false;
            }

            names = later_names;
            rest = later_varbinds;
        }

        rest.is_empty()
    }
}

/// The undecoded bindings of a response that matched its prepared request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MatchedVarBinds(Bytes);

impl MatchedVarBinds {
    /// Copies the contents of a VarBindList that [`PreparedRequest::matches`] has accepted.
    pub(crate) fn from_checked(varbinds: &[u8]) -> MatchedVarBinds {
        MatchedVarBinds(Bytes::copy_from_slice(varbinds))
    }

    /// For simulated devices: encodes the response, if it matches the prepared request.
    #[cfg(any(test, feature = "test-support"))]
    pub fn from_response(request: &PreparedRequest, response: &SnmpResponse) -> Option<MatchedVarBinds> {
        let varbinds = encode(&response.varbinds);
        let is_match = response.error_status == 0 && request.matches(&varbinds);
        is_match.then(|| MatchedVarBinds::from_checked(&varbinds))
    }

    /// The values, in the order of the response.
    pub fn values(&self) -> impl Iterator<Item = ValueRef<'_>> {
        let mut rest = &*self.0;
        std::iter::from_fn(move || {
            let (_, pair, after) = split_element(rest)?;
            let (_, _, value) = split_element(pair)?;
            rest = after;
            Some(ValueRef::read(value))
        })
    }

    /// Decodes all bindings, with the same result as the general decoder.
    pub fn decode(&self) -> SnmpResponse {
        SnmpResponse { varbinds: decode(&self.0), error_status: 0, error_index: 0 }
    }

    /// Decodes only the bindings at these positions.
    pub fn decode_range(&self, positions: Range<usize>) -> Vec<VarBind> {
        let mut rest = &*self.0;
        let mut skip = |count: usize| {
            for _ in 0..count {
                rest = split_element(rest).map_or(&[], |(_, _, after)| after);
            }
            rest
        };

        let from = skip(positions.start);
        let after = skip(positions.len());
        decode(&from[..from.len() - after.len()])
    }
}

/// Decodes bindings that [`PreparedRequest::matches`] has checked, so this cannot fail or drop a value.
fn decode(contents: &[u8]) -> Vec<VarBind> {
    message::decode_varbinds(contents).map(|(varbinds, _)| varbinds).unwrap_or_default()
}

/// A borrowed value. The numbers and short strings that a repeated read requests are not copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueRef<'a> {
    /// An INTEGER, Counter32 or Gauge32, or a Counter64 up to 2^63-1.
    Number(i64),
    /// A Counter64 above 2^63-1.
    LargeCounter(u64),
    Octets(&'a [u8]),
    Opaque(&'a [u8]),
    /// Contents octets of an OBJECT IDENTIFIER.
    EncodedOid(&'a [u8]),
    /// Arcs of a decoded OBJECT IDENTIFIER.
    OidArcs(&'a [u32]),
    /// An IP address, TimeTicks, NULL or an exception.
    Other(OtherValue),
}

/// A value that is neither a number, a string nor an OID.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum OtherValue {
    Address([u8; 4]),
    Ticks(u32),
    /// NULL and the exceptions.
    Nothing,
}

impl<'a> ValueRef<'a> {
    /// Reads the valid value element at the start of `element`, and ignores any bytes after it.
    pub fn read(element: &'a [u8]) -> ValueRef<'a> {
        use snmp2::Value as V;
        match AsnReader::from_bytes(element).next() {
            Some(V::Integer(n)) => ValueRef::Number(n),
            Some(V::Counter32(n) | V::Unsigned32(n)) => ValueRef::Number(i64::from(n)),
            Some(V::Counter64(n)) => ValueRef::from_counter64(n),
            Some(V::OctetString(octets)) => ValueRef::Octets(octets),
            Some(V::Opaque(octets)) => ValueRef::Opaque(octets),
            // The contents follow the tag and the length, as `split_element` reads them.
            Some(V::ObjectIdentifier(_)) => {
                ValueRef::EncodedOid(split_element(element).map_or(&[], |(_, contents, _)| contents))
            }
            Some(V::IpAddress(octets)) => ValueRef::Other(OtherValue::Address(octets)),
            Some(V::Timeticks(n)) => ValueRef::Other(OtherValue::Ticks(n)),
            Some(_) | None => ValueRef::Other(OtherValue::Nothing),
        }
    }

    /// The value of a [`ValueRef::Number`]. Text is not parsed as a number.
    pub fn number(self) -> Option<i64> {
        match self {
            ValueRef::Number(n) => Some(n),
            ValueRef::LargeCounter(_) | ValueRef::Octets(_) | ValueRef::Opaque(_) => None,
            ValueRef::EncodedOid(_) | ValueRef::OidArcs(_) | ValueRef::Other(_) => None,
        }
    }

    /// The bytes of an OCTET STRING or Opaque.
    pub fn octets(self) -> Option<&'a [u8]> {
        match self {
            ValueRef::Octets(octets) | ValueRef::Opaque(octets) => Some(octets),
            ValueRef::Number(_) | ValueRef::LargeCounter(_) => None,
            ValueRef::EncodedOid(_) | ValueRef::OidArcs(_) | ValueRef::Other(_) => None,
        }
    }

    /// The value of an OBJECT IDENTIFIER.
    pub fn object_id(self) -> Option<Oid> {
        match self {
            ValueRef::EncodedOid(contents) => ber::decode_oid(contents),
            ValueRef::OidArcs(arcs) => Some(Oid::new(arcs)),
            ValueRef::Number(_)
            | ValueRef::LargeCounter(_)
            | ValueRef::Octets(_)
            | ValueRef::Opaque(_)
            | ValueRef::Other(_) => None,
        }
    }

    fn from_counter64(n: u64) -> ValueRef<'a> {
        i64::try_from(n).map_or(ValueRef::LargeCounter(n), ValueRef::Number)
    }
}

/// A value has the same hash whether it is encoded or decoded.
impl Hash for ValueRef<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        match self {
            ValueRef::Number(n) => n.hash(state),
            ValueRef::LargeCounter(n) => n.hash(state),
            ValueRef::Octets(octets) | ValueRef::Opaque(octets) => octets.hash(state),
            ValueRef::EncodedOid(contents) => ber::decode_oid(contents).unwrap_or_default().hash(state),
            ValueRef::OidArcs(arcs) => arcs.hash(state),
            ValueRef::Other(other) => other.hash(state),
        }
    }
}

impl<'a> From<&'a SnmpValue> for ValueRef<'a> {
    fn from(value: &'a SnmpValue) -> Self {
        match value {
            SnmpValue::Integer(n) => ValueRef::Number(*n),
            SnmpValue::Counter32(n) | SnmpValue::Gauge32(n) => ValueRef::Number(i64::from(*n)),
            SnmpValue::Counter64(n) => ValueRef::from_counter64(*n),
            SnmpValue::OctetString(octets) => ValueRef::Octets(octets),
            SnmpValue::Opaque(octets) => ValueRef::Opaque(octets),
            SnmpValue::ObjectId(oid) => ValueRef::OidArcs(oid.arcs()),
            SnmpValue::IpAddress(address) => ValueRef::Other(OtherValue::Address(address.octets())),
            SnmpValue::TimeTicks(n) => ValueRef::Other(OtherValue::Ticks(*n)),
            SnmpValue::Null
            | SnmpValue::NoSuchObject
            | SnmpValue::NoSuchInstance
            | SnmpValue::EndOfMibView => ValueRef::Other(OtherValue::Nothing),
        }
    }
}

/// Splits off the first element: returns its tag, its contents and the bytes after it. Handles only the length forms
/// that devices send, and leaves the others to the general decoder.
fn split_element(octets: &[u8]) -> Option<(u8, &[u8], &[u8])> {
    let (length, start) = match octets {
        [_, length @ 0..=0x7f, ..] => (usize::from(*length), 2),
        [_, 0x81, length, ..] => (usize::from(*length), 3),
        [_, 0x82, high, low, ..] => (usize::from(*high) << 8 | usize::from(*low), 4),
        _ => return None,
    };

    let contents = octets.get(start..start + length)?;
    Some((octets[0], contents, &octets[start + length..]))
}

/// True for exactly one element that decodes to a value, or to an exception if `allow_exceptions` is set.
fn is_valid_value(value: &[u8], allow_exceptions: bool) -> bool {
    let Some((tag, contents, [])) = split_element(value) else { return false };
    match tag {
        // INTEGER, Counter32, Gauge32, TimeTicks, Counter64.
        ber::INTEGER | 0x41 | 0x42 | 0x43 | 0x46 => (1..=8).contains(&contents.len()),
        ber::OCTET_STRING | 0x44 => true,
        ber::OBJECT_IDENTIFIER => ber::decode_oid(contents).is_some(),
        0x40 => contents.len() == 4,
        // noSuchObject, noSuchInstance, endOfMibView.
        0x80..=0x82 => allow_exceptions && contents.is_empty(),
        _ => false,
    }
}

impl SnmpValue {
    /// Appends the value as a BER element that [`ValueRef::read`] accepts.
    pub fn write(&self, out: &mut Vec<u8>) {
        match self {
            SnmpValue::Integer(n) => ber::integer(out, ber::INTEGER, *n),
            SnmpValue::OctetString(octets) => ber::octet_string(out, octets),
            SnmpValue::Null => ber::primitive(out, 5, &[]),
            // Some devices send an empty OID, which must not become 0.0.
            SnmpValue::ObjectId(oid) if oid.arcs().is_empty() => {
                ber::primitive(out, ber::OBJECT_IDENTIFIER, &[])
            }
            SnmpValue::ObjectId(oid) => ber::object_identifier(out, oid),
            SnmpValue::IpAddress(address) => ber::primitive(out, 0x40, &address.octets()),
            SnmpValue::Counter32(n) => ber::integer(out, 0x41, i64::from(*n)),
            SnmpValue::Gauge32(n) => ber::integer(out, 0x42, i64::from(*n)),
            SnmpValue::TimeTicks(n) => ber::integer(out, 0x43, i64::from(*n)),
            SnmpValue::Opaque(octets) => ber::primitive(out, 0x44, octets),
            SnmpValue::Counter64(n) => ber::primitive(out, 0x46, &n.to_be_bytes()),
            SnmpValue::NoSuchObject => ber::primitive(out, 0x80, &[]),
            SnmpValue::NoSuchInstance => ber::primitive(out, 0x81, &[]),
            SnmpValue::EndOfMibView => ber::primitive(out, 0x82, &[]),
        }
    }
}

/// Encodes bindings as a device would send them.
#[cfg(any(test, feature = "test-support"))]
pub(crate) fn encode(varbinds: &[VarBind]) -> Vec<u8> {
    let mut out = Vec::new();
    for VarBind { oid, value } in varbinds {
        ber::element(&mut out, ber::SEQUENCE, |out| {
            ber::object_identifier(out, oid);
            value.write(out);
        });
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn oid(text: &str) -> Oid {
        text.parse().unwrap()
    }

    fn prepared_request() -> PreparedRequest {
        let oids = vec![oid("1.3.6.1.2.1.1"), oid("1.3.6.1.2.1.2")];
        let names = [Some(oid("1.3.6.1.2.1.1.5.0")), None];
        PreparedRequest::new(&SnmpRequest::GetNext(oids), names.into_iter())
    }

    fn answer(first: (&str, SnmpValue), second: (&str, SnmpValue)) -> SnmpResponse {
        let varbinds = [first, second].map(|(name, value)| VarBind { oid: oid(name), value }).into();
        SnmpResponse { varbinds, error_status: 0, error_index: 0 }
    }

    #[test]
    fn prepared_snmp_request_matches_only_a_response_with_the_expected_varbinds() {
        let name = "1.3.6.1.2.1.1.5.0";
        let one = || SnmpValue::Integer(1);

        for (response, expected) in [
            (answer((name, one()), ("1.3.6.1.4.1.9", SnmpValue::EndOfMibView)), true),
            (answer((name, one()), (name, SnmpValue::OctetString(vec![7; 300].into()))), true),
            (answer(("1.3.6.1.2.1.1.6.0", one()), (name, one())), false),
            (answer((name, SnmpValue::NoSuchInstance), (name, one())), false),
            (answer((name, SnmpValue::Null), (name, one())), false),
        ] {
            let matched = MatchedVarBinds::from_response(&prepared_request(), &response);
            assert_eq!(matched.is_some(), expected, "{response:?}");
            assert!(matched.is_none_or(|matched| matched.decode() == response));
        }

        let mut longer = answer((name, one()), (name, one()));
        longer.varbinds.push(longer.varbinds[0].clone());
        assert_eq!(
            MatchedVarBinds::from_response(&prepared_request(), &longer),
            None,
            "more than was asked for"
        );
        longer.varbinds.truncate(1);
        assert_eq!(
            MatchedVarBinds::from_response(&prepared_request(), &longer),
            None,
            "fewer than were asked for"
        );
    }

    proptest! {
        /// Bindings that match give the same values on the fast path as in the general decoder, whatever their bytes.
        #[test]
        fn fast_path_and_general_snmp_decoders_give_the_same_values(
            octets in prop::collection::vec(any::<u8>(), 0..40),
            tag in prop::sample::select(vec![2u8, 4, 5, 6, 0x40, 0x41, 0x42, 0x43, 0x44, 0x46, 0x80, 0x81, 0x82, 0x30]),
            cut in 0usize..3,
        ) {
            let names = [oid("1.3.6.1.2.1.1.5.0"), oid("1.3.6.1.2.1.1.6.0")];
            let request = PreparedRequest::new(&SnmpRequest::Get(names.to_vec()), names.iter().cloned().map(Some));
            let pairs = [(names[0].clone(), tag, octets.clone()), (names[1].clone(), ber::INTEGER, vec![1])];
            let mut varbinds = crate::fuzz::bindings(&pairs);
            varbinds.truncate(varbinds.len() - cut);

            let general = message::decode_varbinds(&varbinds);
            if request.matches(&varbinds) {
                let (general, undecodable) = general.unwrap();
                prop_assert_eq!(undecodable, 0);
                let general_values: Vec<ValueRef<'_>> = general.iter().map(|varbind| ValueRef::from(&varbind.value)).collect();
                let matched = MatchedVarBinds::from_checked(&varbinds);
                for (fast, general_value) in matched.values().zip(general_values) {
                    match (fast, general_value) {
                        (ValueRef::EncodedOid(name), ValueRef::OidArcs(arcs)) => {
                            prop_assert_eq!(ber::decode_oid(name).unwrap().arcs().to_vec(), arcs.to_vec());
                        }
                        (fast, general_value) => prop_assert_eq!(fast, general_value),
                    }
                }
                prop_assert_eq!(matched.values().count(), 2);
            }
        }
    }
}
