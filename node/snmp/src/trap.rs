//! Recognition of traps and informs (RFC 1157, RFC 3416).
//!
//! A notification only shows that its sender should be read. So only an agent's address is decoded, and neither its community
//! nor its SNMPv3 digest is checked.

use std::net::Ipv4Addr;

use snmp2::AsnReader;

use crate::codec::ber;
use crate::codec::message::{self, Malformed, RESPONSE};

const IP_ADDRESS: u8 = 0x40;
const TRAP_V1: u8 = 0xa4;
const INFORM: u8 = 0xa6;
const TRAP_V2: u8 = 0xa7;
/// snmpTrapAddress.0 (RFC 3584), encoded.
const TRAP_ADDRESS: &[u8] = &[43, 6, 1, 6, 3, 18, 1, 3, 0];

/// A trap or an inform.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnmpNotification {
    /// The agent that it names. It differs from the sender if the trap was forwarded.
    pub agent: Option<Ipv4Addr>,
    /// The response to an SNMPv2c inform, which is no longer than the inform.
    pub response: Option<Vec<u8>>,
}

/// Parses a datagram; `None` if it is no notification. Any SNMPv3 message counts as one, because its PDU may be encrypted.
pub fn parse_notification(datagram: &[u8]) -> Option<SnmpNotification> {
    parse(datagram).ok()
}

fn parse(datagram: &[u8]) -> Result<SnmpNotification, Malformed> {
    let mut outer = AsnReader::from_bytes(datagram);
    let mut message = AsnReader::from_bytes(outer.read_raw(ber::SEQUENCE)?);
    let length = datagram.len() - outer.bytes_left();

    let version = message.read_asn_integer()?;
    if version == 3 {
        return message::parse(datagram).map(|_| SnmpNotification::default());
    }
    message.read_asn_octetstring()?;

    let tag_at = length - message.bytes_left();
    let tag = message.peek_byte()?;
    let pdu = message.read_raw(tag)?;
    // Some devices send the PDU of one version in the message of the other.
    if !matches!((version, tag), (0 | 1, TRAP_V1 | TRAP_V2) | (1, INFORM)) {
        return Err(Malformed);
    }

    // The response repeats the request id and the values.
    let response =
        (tag == INFORM).then(|| [&datagram[..tag_at], &[RESPONSE], &datagram[tag_at + 1..length]].concat());
    let agent = forwarded_agent(pdu).or_else(|| first_address(pdu));
    Ok(SnmpNotification { agent, response })
}

/// The tags and contents of a list of elements, up to the first bad one.
fn elements(bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    let mut reader = AsnReader::from_bytes(bytes);
    std::iter::from_fn(move || {
        let tag = reader.peek_byte().ok()?;
        Some((tag, reader.read_raw(tag).ok()?))
    })
}

fn first_address(list: &[u8]) -> Option<Ipv4Addr> {
    let (_, address) = elements(list).find(|(tag, _)| *tag == IP_ADDRESS)?;
    <[u8; 4]>::try_from(address).ok().map(Ipv4Addr::from)
}

fn forwarded_agent(pdu: &[u8]) -> Option<Ipv4Addr> {
    let (_, bindings) = elements(pdu).find(|(tag, _)| *tag == ber::SEQUENCE)?;
    let (_, binding) = elements(bindings)
        .find(|(_, binding)| elements(binding).next() == Some((ber::OBJECT_IDENTIFIER, TRAP_ADDRESS)))?;
    first_address(binding)
}

/// A v1 trap from 10.1.2.3, a v2c trap, an inform, and two odd forms of the first. For tests and as seeds of the fuzzer.
#[doc(hidden)]
pub fn sample_notifications() -> Vec<Vec<u8>> {
    let message = |version, tag, contents: &[u8]| {
        let mut out = Vec::new();
        ber::element(&mut out, ber::SEQUENCE, |out| {
            ber::unsigned(out, version);
            ber::octet_string(out, b"public");
            ber::primitive(out, tag, contents);
        });
        out
    };

    let v1 = [6, 3, 43, 6, 1, IP_ADDRESS, 4, 10, 1, 2, 3, 2, 1, 0, 2, 1, 0, 0x43, 1, 0, 0x30, 0];
    let v2 = [2, 1, 77, 2, 1, 0, 2, 1, 0, 0x30, 0];
    let forwarded =
        [&v2[..9], &[0x30, 19, 0x30, 17, 6, 9], TRAP_ADDRESS, &[IP_ADDRESS, 4, 10, 1, 2, 3]].concat();
    vec![
        message(0, TRAP_V1, &v1),
        message(1, TRAP_V2, &v2),
        message(1, INFORM, &v2),
        message(1, TRAP_V1, &v1),
        message(1, TRAP_V2, &forwarded),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::message::ParsedMessage;

    #[test]
    fn v1_trap_names_its_agent_and_only_an_inform_is_answered() {
        let parsed: Vec<_> =
            sample_notifications().iter().map(|datagram| parse_notification(datagram).unwrap()).collect();
        assert_eq!(parsed[0], SnmpNotification { agent: Some(Ipv4Addr::new(10, 1, 2, 3)), response: None });
        assert_eq!(parsed[1], SnmpNotification::default());
        assert_eq!([&parsed[3], &parsed[4]], [&parsed[0]; 2]);

        let response = parsed[2].response.as_deref().unwrap();
        assert!(matches!(message::parse(response), Ok(ParsedMessage::Community { pdu, .. }) if pdu.id == 77));
        assert_eq!(parse_notification(response), None, "two nodes must not answer each other");
    }
}
