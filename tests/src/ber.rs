//! The simulator's BER codec for SNMPv1 and v2c messages (RFC 1157, RFC 3416 section 3).
//!
//! It is deliberately separate from the node's codec. A simulated device must be an independent peer, so this
//! file must never import from `quire_node` or `quire_snmp`. It decodes requests and encodes responses;
//! [`write_request`] and [`read_response`] serve tests that query a device.

/// `version` of SNMPv1.
pub const V1: u8 = 0;
/// `version` of SNMPv2c.
pub const V2C: u8 = 1;

/// PDU tags (RFC 3416 section 3).
pub mod pdu {
    pub const GET: u8 = 0xA0;
    pub const GETNEXT: u8 = 0xA1;
    pub const RESPONSE: u8 = 0xA2;
    pub const SET: u8 = 0xA3;
    pub const GETBULK: u8 = 0xA5;
}

/// Value tags (RFC 2578 section 7.1) and the three exceptions of RFC 3416.
pub mod tag {
    pub const INTEGER: u8 = 0x02;
    pub const OCTET_STRING: u8 = 0x04;
    pub const NULL: u8 = 0x05;
    pub const OID: u8 = 0x06;
    pub const COUNTER32: u8 = 0x41;
    pub const GAUGE32: u8 = 0x42;
    pub const TICKS: u8 = 0x43;
    pub const COUNTER64: u8 = 0x46;
    pub const NO_SUCH_OBJECT: u8 = 0x80;
    pub const NO_SUCH_INSTANCE: u8 = 0x81;
    pub const END_OF_MIB_VIEW: u8 = 0x82;
    pub(super) const SEQUENCE: u8 = 0x30;
}

/// A decoded request. One is reused for every packet, so that answering allocates nothing.
#[derive(Debug, Default)]
pub struct BerRequest {
    /// [`V1`] or [`V2C`].
    pub version: u8,
    pub community: Vec<u8>,
    /// A tag of [`pdu`].
    pub kind: u8,
    pub id: i64,
    /// Meaningful only for GETBULK.
    pub non_repeaters: i64,
    /// Meaningful only for GETBULK.
    pub max_repetitions: i64,
    /// The content of the varbind list as received, which an error response echoes.
    pub raw_varbinds: Vec<u8>,
    /// The arcs of all requested OIDs, concatenated.
    arcs: Vec<u32>,
    /// The index in `arcs` at which each OID ends.
    ends: Vec<usize>,
}

impl BerRequest {
    /// The number of varbinds.
    #[must_use]
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// The n-th OID; empty if there is none.
    #[must_use]
    pub fn name(&self, n: usize) -> &[u32] {
        let start = if n == 0 { 0 } else { self.ends.get(n - 1).copied().unwrap_or(0) };
        let end = self.ends.get(n).copied().unwrap_or(start);
        self.arcs.get(start..end).unwrap_or(&[])
    }

    /// Decodes `packet` into `self`. Returns `None` unless it is an SNMPv1 or v2c message.
    pub fn read(&mut self, packet: &[u8]) -> Option<()> {
        let mut message = TlvReader { rest: packet }.enter(tag::SEQUENCE)?;
        self.version = u8::try_from(message.integer()?).ok().filter(|v| *v <= V2C)?;
        self.community.clear();
        self.community.extend_from_slice(message.take(tag::OCTET_STRING)?);

        let (kind, body) = message.next_tlv()?;
        self.kind = kind;
        let mut body = TlvReader { rest: body };
        self.id = body.integer()?;
        self.non_repeaters = body.integer()?;
        self.max_repetitions = body.integer()?;

        let mut varbinds = body.enter(tag::SEQUENCE)?;
        self.raw_varbinds.clear();
        self.raw_varbinds.extend_from_slice(varbinds.rest);
        self.arcs.clear();
        self.ends.clear();

        while !varbinds.rest.is_empty() {
            let mut varbind = varbinds.enter(tag::SEQUENCE)?;
            decode_oid(varbind.take(tag::OID)?, &mut self.arcs)?;
            varbind.next_tlv()?;
            self.ends.push(self.arcs.len());
        }
        Some(())
    }
}

/// Whether this is an SNMPv3 message (RFC 3412 section 6). A sweep sends one to addresses that answer no community.
#[must_use]
pub fn is_v3(packet: &[u8]) -> bool {
    version(packet) == Some(3)
}

/// The version field of a message: 0 for SNMPv1, 1 for SNMPv2c, 3 for SNMPv3.
#[must_use]
pub fn version(packet: &[u8]) -> Option<i64> {
    TlvReader { rest: packet }.enter(tag::SEQUENCE)?.integer()
}

/// Reads the TLVs of one nesting level in turn.
pub(crate) struct TlvReader<'a> {
    rest: &'a [u8],
}

impl<'a> TlvReader<'a> {
    pub(crate) fn new(rest: &'a [u8]) -> TlvReader<'a> {
        TlvReader { rest }
    }

    /// The tag and content of the next TLV.
    pub(crate) fn next_tlv(&mut self) -> Option<(u8, &'a [u8])> {
        let (&tag, rest) = self.rest.split_first()?;
        let (&first, mut rest) = rest.split_first()?;

        let mut length = usize::from(first);
        if first & 0x80 != 0 {
            let octets = usize::from(first & 0x7F);
            if octets == 0 || octets > 3 || octets > rest.len() {
                return None;
            }
            let (long, after) = rest.split_at(octets);
            length = long.iter().fold(0, |n, b| n << 8 | usize::from(*b));
            rest = after;
        }

        if length > rest.len() {
            return None;
        }
        let (value, after) = rest.split_at(length);
        self.rest = after;
        Some((tag, value))
    }

    /// The content of the next TLV, if it has the `wanted` tag.
    pub(crate) fn take(&mut self, wanted: u8) -> Option<&'a [u8]> {
        self.next_tlv().filter(|(tag, _)| *tag == wanted).map(|(_, value)| value)
    }

    /// A reader for the content of the next TLV, if it has the `wanted` tag.
    pub(crate) fn enter(&mut self, wanted: u8) -> Option<TlvReader<'a>> {
        self.take(wanted).map(|rest| TlvReader { rest })
    }

    pub(crate) fn integer(&mut self) -> Option<i64> {
        let octets = self.take(tag::INTEGER)?;
        if octets.is_empty() || octets.len() > 5 {
            return None;
        }

        let sign = if octets[0] & 0x80 != 0 { -1i64 } else { 0 };
        Some(octets.iter().fold(sign, |n, b| n << 8 | i64::from(*b)))
    }
}

/// Appends the arcs of an OBJECT IDENTIFIER, given as content octets, to `arcs`.
fn decode_oid(octets: &[u8], arcs: &mut Vec<u32>) -> Option<()> {
    let mut is_first = true;
    let mut arc: u64 = 0;
    for octet in octets {
        arc = arc << 7 | u64::from(octet & 0x7F);
        if arc > u64::from(u32::MAX) + 80 {
            return None;
        }
        if octet & 0x80 != 0 {
            continue;
        }

        // The first subidentifier holds two arcs, as 40 * first + second (X.690 section 8.19.4).
        if is_first {
            let root = (arc / 40).min(2);
            arcs.push(root as u32);
            arc -= root * 40;
            is_first = false;
        }
        arcs.push(u32::try_from(arc).ok()?);
        arc = 0;
    }

    let is_complete = octets.last().is_some_and(|last| last & 0x80 == 0);
    is_complete.then_some(())
}

/// The content octets of an OBJECT IDENTIFIER of at least two arcs.
#[must_use]
pub fn encode_oid(arcs: &[u32]) -> Vec<u8> {
    let mut out = Vec::with_capacity(arcs.len() + 4);
    let [first, second, rest @ ..] = arcs else { return out };
    push_arc(&mut out, u64::from(*first) * 40 + u64::from(*second));
    for arc in rest {
        push_arc(&mut out, u64::from(*arc));
    }
    out
}

fn push_arc(out: &mut Vec<u8>, arc: u64) {
    let groups = (64 - (arc | 1).leading_zeros()).div_ceil(7);
    for group in (0..groups).rev() {
        let bits = (arc >> (7 * group)) as u8 & 0x7F;
        out.push(if group == 0 { bits } else { bits | 0x80 });
    }
}

fn push_length(out: &mut Vec<u8>, length: usize) {
    match length {
        0..=0x7F => out.push(length as u8),
        0x80..=0xFF => out.extend_from_slice(&[0x81, length as u8]),
        _ => out.extend_from_slice(&[0x82, (length >> 8) as u8, length as u8]),
    }
}

/// The size of a whole TLV with `length` content octets.
const fn tlv_size(length: usize) -> usize {
    match length {
        0..=0x7F => 2 + length,
        0x80..=0xFF => 3 + length,
        _ => 4 + length,
    }
}

pub(crate) fn push_tlv(out: &mut Vec<u8>, tag: u8, content: &[u8]) {
    out.push(tag);
    push_length(out, content.len());
    out.extend_from_slice(content);
}

/// A value to encode, borrowed from the table or computed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BerValue<'a> {
    Int(i64),
    Octets(&'a [u8]),
    /// OBJECT IDENTIFIER, as content octets.
    Oid(&'a [u8]),
    /// Counter32, Gauge32, TimeTicks or Counter64, by tag.
    Unsigned(u8, u64),
    /// NULL or one of the exceptions, by tag.
    Empty(u8),
}

/// Appends the TLV of an INTEGER or of an unsigned type.
pub(crate) fn push_integer(out: &mut Vec<u8>, tag: u8, value: i128) {
    let fits_in = |octets: u32| {
        let limit = 1i128 << (8 * octets - 1);
        (-limit..limit).contains(&value)
    };
    let octets = (1..9).find(|octets| fits_in(*octets)).unwrap_or(9);

    out.extend_from_slice(&[tag, octets as u8]);
    out.extend((0..octets).rev().map(|n| (value >> (8 * n)) as u8));
}

/// Appends one varbind. `name` is the content octets of the OID.
pub fn push_varbind(out: &mut Vec<u8>, name: &[u8], value: BerValue<'_>) {
    let mut integer = Vec::new();
    let (value_tag, content): (u8, &[u8]) = match value {
        BerValue::Octets(octets) => (tag::OCTET_STRING, octets),
        BerValue::Oid(octets) => (tag::OID, octets),
        BerValue::Empty(tag) => (tag, &[]),
        // An integer's content follows its tag and one length octet.
        BerValue::Int(n) => {
            push_integer(&mut integer, tag::INTEGER, i128::from(n));
            (tag::INTEGER, &integer[2..])
        }
        BerValue::Unsigned(tag, n) => {
            push_integer(&mut integer, tag, i128::from(n));
            (tag, &integer[2..])
        }
    };

    out.push(tag::SEQUENCE);
    push_length(out, tlv_size(name.len()) + tlv_size(content.len()));
    push_tlv(out, tag::OID, name);
    push_tlv(out, value_tag, content);
}

/// Writes a whole Response into `out`, replacing what was there. `varbinds` is the list's content.
pub fn write_response(
    out: &mut Vec<u8>,
    request: &BerRequest,
    error_status: i64,
    error_index: i64,
    varbinds: &[u8],
) {
    write_message(out, request, pdu::RESPONSE, [error_status, error_index], varbinds);
}

/// Writes a message with the version, community and id of `request`. `fields` follow the id: error-status and
/// error-index, or GETBULK's non-repeaters and max-repetitions.
fn write_message(out: &mut Vec<u8>, request: &BerRequest, kind: u8, fields: [i64; 2], varbinds: &[u8]) {
    let mut pdu_header = Vec::with_capacity(24);
    push_integer(&mut pdu_header, tag::INTEGER, i128::from(request.id));
    for field in fields {
        push_integer(&mut pdu_header, tag::INTEGER, i128::from(field));
    }
    let pdu_length = pdu_header.len() + tlv_size(varbinds.len());

    out.clear();
    out.push(tag::SEQUENCE);
    push_length(out, tlv_size(1) + tlv_size(request.community.len()) + tlv_size(pdu_length));
    push_tlv(out, tag::INTEGER, &[request.version]);
    push_tlv(out, tag::OCTET_STRING, &request.community);

    out.push(kind);
    push_length(out, pdu_length);
    out.extend_from_slice(&pdu_header);
    push_tlv(out, tag::SEQUENCE, varbinds);
}

/// Encodes a request with NULL values, for tests and load generators that query simulated devices. `bulk` is
/// non-repeaters and max-repetitions, or zeros for other requests than GETBULK.
#[must_use]
pub fn write_request(
    version: u8,
    community: &str,
    kind: u8,
    id: i64,
    bulk: (i64, i64),
    names: &[&[u32]],
) -> Vec<u8> {
    let mut varbinds = Vec::new();
    for name in names {
        push_varbind(&mut varbinds, &encode_oid(name), BerValue::Empty(tag::NULL));
    }

    let request =
        BerRequest { version, community: community.as_bytes().to_vec(), id, ..BerRequest::default() };
    let mut out = Vec::new();
    write_message(&mut out, &request, kind, [bulk.0, bulk.1], &varbinds);
    out
}

/// A decoded response.
#[derive(Debug, PartialEq, Eq)]
pub struct BerResponse {
    pub error_status: i64,
    pub error_index: i64,
    pub varbinds: Vec<BerVarbind>,
}

/// A varbind of a response, with its value still encoded.
#[derive(Debug, PartialEq, Eq)]
pub struct BerVarbind {
    pub name: Vec<u32>,
    pub tag: u8,
    pub content: Vec<u8>,
}

/// Decodes the response to a request from [`write_request`].
#[must_use]
pub fn read_response(packet: &[u8]) -> Option<BerResponse> {
    let mut message = TlvReader { rest: packet }.enter(tag::SEQUENCE)?;
    let _version = message.integer()?;
    let _community = message.take(tag::OCTET_STRING)?;

    let mut body = message.enter(pdu::RESPONSE)?;
    let _request_id = body.integer()?;
    let error_status = body.integer()?;
    let error_index = body.integer()?;

    let mut list = body.enter(tag::SEQUENCE)?;
    let mut varbinds = Vec::new();
    while !list.rest.is_empty() {
        let mut varbind = list.enter(tag::SEQUENCE)?;
        let mut name = Vec::new();
        decode_oid(varbind.take(tag::OID)?, &mut name)?;
        let (tag, content) = varbind.next_tlv()?;
        varbinds.push(BerVarbind { name, tag, content: content.to_vec() });
    }
    Some(BerResponse { error_status, error_index, varbinds })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn simulator_ber_codec_decodes_a_request_captured_from_net_snmp() {
        // snmpget -v2c -c public … 1.3.6.1.2.1.1.1.0, captured
        let packet = [
            0x30, 0x29, 0x02, 0x01, 0x01, 0x04, 0x06, b'p', b'u', b'b', b'l', b'i', b'c', 0xA0, 0x1C, 0x02,
            0x04, 0x1F, 0x2E, 0x3D, 0x4C, 0x02, 0x01, 0x00, 0x02, 0x01, 0x00, 0x30, 0x0E, 0x30, 0x0C, 0x06,
            0x08, 0x2B, 0x06, 0x01, 0x02, 0x01, 0x01, 0x01, 0x00, 0x05, 0x00,
        ];

        let mut request = BerRequest::default();
        request.read(&packet).unwrap();

        assert_eq!((request.version, request.kind, request.id), (V2C, pdu::GET, 0x1F2E_3D4C));
        assert_eq!(request.community, b"public");
        assert_eq!(request.name(0), [1, 3, 6, 1, 2, 1, 1, 1, 0]);
    }

    #[test]
    fn ber_integers_are_encoded_in_their_shortest_form() {
        for (value, expected) in [(0, vec![2, 1, 0]), (-3, vec![2, 1, 0xFD]), (128, vec![2, 2, 0, 128])] {
            let mut out = Vec::new();
            push_integer(&mut out, tag::INTEGER, value);
            assert_eq!(out, expected);
        }

        let mut out = Vec::new();
        push_integer(&mut out, tag::COUNTER64, i128::from(u64::MAX));
        assert_eq!(out, [0x46, 9, 0, 255, 255, 255, 255, 255, 255, 255, 255]);
    }

    proptest! {
        #[test]
        fn ber_encoded_snmp_request_decodes_to_the_same_fields(id in any::<i32>(), arcs in prop::collection::vec(any::<u32>(), 0..60), community in "[a-z]{0,200}") {
            let name: Vec<u32> = [1, 3].into_iter().chain(arcs).collect();
            let packet = write_request(V2C, &community, pdu::GETBULK, id.into(), (0, 10), &[&name, &[1, 3]]);

            let mut request = BerRequest::default();
            request.read(&packet).unwrap();

            prop_assert_eq!(request.id, i64::from(id));
            prop_assert_eq!(request.kind, pdu::GETBULK);
            prop_assert_eq!((request.len(), request.max_repetitions), (2, 10));
            prop_assert_eq!(request.name(0), &name[..]);
            prop_assert_eq!(request.name(1), &[1, 3]);
        }

        #[test]
        fn simulator_ber_decoders_do_not_panic_on_arbitrary_bytes(packet in prop::collection::vec(any::<u8>(), 0..300)) {
            let mut request = BerRequest::default();
            let _ = request.read(&packet);
            let _ = read_response(&packet);
        }
    }
}
