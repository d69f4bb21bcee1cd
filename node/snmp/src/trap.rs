//! Recognition of traps and informs (RFC 1157, RFC 3416).
//!
//! A notification only shows that its sender should be read. So its values are not decoded, and neither its community
//! nor its SNMPv3 digest is checked.

use std::net::Ipv4Addr;

use snmp2::AsnReader;

use crate::codec::ber;
use crate::codec::message::{self, Malformed, RESPONSE};

const IP_ADDRESS: u8 = 0x40;
const TRAP_V1: u8 = 0xa4;
const INFORM: u8 = 0xa6;
const TRAP_V2: u8 = 0xa7;

/// A trap or an inform.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnmpNotification {
    /// The agent that an SNMPv1 trap names. It differs from the sender if the trap was forwarded.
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
    let mut pdu = AsnReader::from_bytes(message.read_raw(tag)?);
    match (version, tag) {
        (0, TRAP_V1) => {
            pdu.read_raw(ber::OBJECT_IDENTIFIER)?;
            let agent = <[u8; 4]>::try_from(pdu.read_raw(IP_ADDRESS)?).ok().map(Ipv4Addr::from);
            Ok(SnmpNotification { agent, response: None })
        }
        (1, TRAP_V2) => Ok(SnmpNotification::default()),
        (1, INFORM) => {
            // The response repeats the request id and the values.
            let mut response = datagram[..length].to_vec();
            response[tag_at] = RESPONSE;
            Ok(SnmpNotification { agent: None, response: Some(response) })
        }
        _ => Err(Malformed),
    }
}

/// A v1 trap from 10.1.2.3, a v2c trap and an inform, for tests and as seeds of the fuzzer.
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
    vec![message(0, TRAP_V1, &v1), message(1, TRAP_V2, &v2), message(1, INFORM, &v2)]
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

        let response = parsed[2].response.as_deref().unwrap();
        assert!(matches!(message::parse(response), Ok(ParsedMessage::Community { pdu, .. }) if pdu.id == 77));
        assert_eq!(parse_notification(response), None, "two nodes must not answer each other");
    }
}
