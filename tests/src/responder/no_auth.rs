//! SNMPv3 without authentication (RFC 3412 section 6, RFC 3414 section 2.4), for a device that speaks SNMPv2c.
//!
//! A request is turned into one with a community, and the device's response back. Any user is accepted.

use std::net::Ipv4Addr;

use crate::ber::{self, BerValue, TlvReader, push_integer, push_tlv, tag};

const SEQUENCE: u8 = 0x30;
const REPORT: u8 = 0xA8;
const USM: i128 = 3;
const MAX_MESSAGE_BYTES: i128 = 65_507;
/// usmStatsUnknownEngineIDs.0
const UNKNOWN_ENGINE_IDS: &[u32] = &[1, 3, 6, 1, 6, 3, 15, 1, 1, 4, 0];

pub(super) struct NoAuthRequest<'a> {
    id: i64,
    is_discovery: bool,
    user: &'a [u8],
    pdu_tag: u8,
    pdu: &'a [u8],
}

impl<'a> NoAuthRequest<'a> {
    /// `None` unless it is an SNMPv3 message with a plain PDU.
    pub(super) fn read(packet: &'a [u8]) -> Option<NoAuthRequest<'a>> {
        let mut message = TlvReader::new(packet).enter(SEQUENCE)?;
        message.integer().filter(|version| *version == 3)?;
        let id = message.enter(SEQUENCE)?.integer()?;

        let mut security = message.enter(tag::OCTET_STRING)?.enter(SEQUENCE)?;
        let is_discovery = security.take(tag::OCTET_STRING)?.is_empty();
        let _boots_and_time = [security.integer()?, security.integer()?];
        let user = security.take(tag::OCTET_STRING)?;

        let mut scoped = message.enter(SEQUENCE)?;
        let _context = [scoped.take(tag::OCTET_STRING)?, scoped.take(tag::OCTET_STRING)?];
        let (pdu_tag, pdu) = scoped.next_tlv()?;
        Some(NoAuthRequest { id, is_discovery, user, pdu_tag, pdu })
    }

    /// The report that answers it, if it is engine discovery.
    pub(super) fn report(&self, device: Ipv4Addr) -> Option<Vec<u8>> {
        if !self.is_discovery {
            return None;
        }

        let mut varbinds = Vec::new();
        ber::push_varbind(
            &mut varbinds,
            &ber::encode_oid(UNKNOWN_ENGINE_IDS),
            BerValue::Unsigned(tag::COUNTER32, 1),
        );
        let mut pdu = Vec::new();
        for field in [TlvReader::new(self.pdu).integer()?, 0, 0] {
            push_integer(&mut pdu, tag::INTEGER, field.into());
        }
        push_tlv(&mut pdu, SEQUENCE, &varbinds);
        Some(self.message(device, REPORT, &pdu))
    }

    /// The same request in SNMPv2c.
    pub(super) fn with_community(&self, community: &str) -> Vec<u8> {
        let mut content = Vec::new();
        push_integer(&mut content, tag::INTEGER, ber::V2C.into());
        push_tlv(&mut content, tag::OCTET_STRING, community.as_bytes());
        push_tlv(&mut content, self.pdu_tag, self.pdu);
        tlv(SEQUENCE, &content)
    }

    /// The device's SNMPv2c `response` in SNMPv3.
    pub(super) fn response(&self, device: Ipv4Addr, response: &[u8]) -> Option<Vec<u8>> {
        let mut message = TlvReader::new(response).enter(SEQUENCE)?;
        let _version_and_community = [message.next_tlv()?, message.next_tlv()?];
        let (pdu_tag, pdu) = message.next_tlv()?;
        Some(self.message(device, pdu_tag, pdu))
    }

    fn message(&self, device: Ipv4Addr, pdu_tag: u8, pdu: &[u8]) -> Vec<u8> {
        // The enterprise for examples (RFC 5612), and the format of an IPv4 address.
        let engine_id = tlv(tag::OCTET_STRING, &[&[0x80, 0, 0x7e, 0xd9, 1][..], &device.octets()].concat());
        let empty = tlv(tag::OCTET_STRING, &[]);
        let flags = tlv(tag::OCTET_STRING, &[0]);

        let header = [integer(self.id.into()), integer(MAX_MESSAGE_BYTES), flags, integer(USM)].concat();
        let user = tlv(tag::OCTET_STRING, self.user);
        let security =
            [engine_id.clone(), integer(1), integer(1), user, empty.clone(), empty.clone()].concat();
        let scoped = [engine_id, empty, tlv(pdu_tag, pdu)].concat();

        let security = tlv(tag::OCTET_STRING, &tlv(SEQUENCE, &security));
        tlv(SEQUENCE, &[integer(3), tlv(SEQUENCE, &header), security, tlv(SEQUENCE, &scoped)].concat())
    }
}

fn tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    push_tlv(&mut out, tag, content);
    out
}

fn integer(value: i128) -> Vec<u8> {
    let mut out = Vec::new();
    push_integer(&mut out, tag::INTEGER, value);
    out
}
