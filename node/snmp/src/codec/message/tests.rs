//! Tests of the decoder's guards against broken devices, and against every `snmp2` defect that could affect the
//! engine.

use proptest::prelude::*;

use super::*;
use crate::sim::{community_message, pdu, varbind};

fn decode_response(varbinds: &[u8]) -> Result<(SnmpResponse, u32), Malformed> {
    let message = community_message(false, b"public", &pdu(false, 0x0123_4567, 0, varbinds));
    let ParsedMessage::Community { v1: false, community: b"public", pdu } = parse(&message)? else {
        panic!("not v2c")
    };
    assert_eq!(pdu.id, 0x0123_4567);
    pdu.decode()
}

#[test]
fn every_snmp_value_type_decodes_to_its_value() {
    let oid = "1.3.6.1.2.1.1";
    let cases: &[(u8, &[u8], SnmpValue)] = &[
        (0x02, &[0xfd], SnmpValue::Integer(-3)),
        (0x02, &[0, 0x80, 0, 0, 0], SnmpValue::Integer(0x8000_0000)),
        (0x04, b"", SnmpValue::OctetString(Bytes::new())),
        (0x04, b"caf\xe9", SnmpValue::OctetString(Bytes::from_static(b"caf\xe9"))),
        (0x05, b"", SnmpValue::Null),
        (0x06, &[0x2b, 6, 1], SnmpValue::ObjectId("1.3.6.1".parse().unwrap())),
        (0x40, &[10, 1, 2, 3], SnmpValue::IpAddress(Ipv4Addr::new(10, 1, 2, 3))),
        (0x41, &[0, 0xff, 0xff, 0xff, 0xff], SnmpValue::Counter32(u32::MAX)),
        // Without the leading zero that BER requires: some devices send this, and mean the same value.
        (0x41, &[0xff, 0xff, 0xff, 0xff], SnmpValue::Counter32(u32::MAX)),
        (0x42, &[7], SnmpValue::Gauge32(7)),
        (0x43, &[1, 0], SnmpValue::TimeTicks(256)),
        (0x44, b"opaque", SnmpValue::Opaque(Bytes::from_static(b"opaque"))),
        (0x46, &[0, 255, 255, 255, 255, 255, 255, 255, 255], SnmpValue::Counter64(u64::MAX)),
        (0x80, b"", SnmpValue::NoSuchObject),
        (0x81, b"", SnmpValue::NoSuchInstance),
        (0x82, b"", SnmpValue::EndOfMibView),
    ];

    let all: Vec<u8> = cases.iter().flat_map(|(tag, contents, _)| varbind(oid, *tag, contents)).collect();
    let (response, undecodable) = decode_response(&all).unwrap();

    assert_eq!(undecodable, 0);
    let values: Vec<_> = response.varbinds.into_iter().map(|varbind| varbind.value).collect();
    assert_eq!(values, cases.iter().map(|(_, _, value)| value.clone()).collect::<Vec<_>>());
}

/// snmp2's iterator ends at the first binding that it cannot decode, so three bindings become one and no error.
#[test]
fn undecodable_snmp_varbind_becomes_null_and_broken_framing_is_an_error() {
    for (tag, contents) in
        [(0x47, &b"x"[..]), (0x01, &[1]), (0x02, &[]), (0x40, &[1, 2]), (0x30, &[]), (0x80, &[1])]
    {
        let all = [
            varbind("1.3.6.1.1", 2, &[1]),
            varbind("1.3.6.1.2", tag, contents),
            varbind("1.3.6.1.3", 2, &[3]),
        ];
        let (response, undecodable) = decode_response(&all.concat()).unwrap();
        assert_eq!((response.varbinds.len(), undecodable), (3, 1), "tag {tag:#x}");
        assert_eq!(response.varbinds[1].value, SnmpValue::Null);
        assert_eq!(response.varbinds[2].value, SnmpValue::Integer(3));
    }

    // Broken framing fails the whole response.
    let all = [varbind("1.3.6.1.1", 2, &[1]), vec![0x30, 9, 6, 1, 0x2b]];
    assert_eq!(decode_response(&all.concat()).unwrap_err(), Malformed);
    assert_eq!(decode_response(&[0x30, 4, 6, 1, 0x2b, 4]).unwrap_err(), Malformed);
}

#[test]
fn padding_after_an_snmp_message_is_ignored() {
    let mut message = community_message(true, b"public", &pdu(false, 0x0123_4567, 2, b""));
    message.extend_from_slice(&[0; 20]);
    let Ok(ParsedMessage::Community { v1: true, pdu, .. }) = parse(&message) else { panic!("not v1") };
    assert_eq!(pdu.decode().unwrap().0.error_status, 2);
}

/// An SNMPv3 message. The arguments are the contents octets of its header fields.
fn v3_message(max_size: &[u8], boots: &[u8], time: &[u8], flags: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    ber::element(&mut out, ber::SEQUENCE, |out| {
        ber::unsigned(out, 3);
        ber::element(out, ber::SEQUENCE, |out| {
            ber::unsigned(out, 0x0123_4567);
            ber::element(out, ber::INTEGER, |out| out.extend_from_slice(max_size));
            ber::octet_string(out, flags);
            ber::unsigned(out, USM);
        });
        ber::element(out, ber::OCTET_STRING, |out| {
            ber::element(out, ber::SEQUENCE, |out| {
                ber::octet_string(out, b"engine");
                ber::element(out, ber::INTEGER, |out| out.extend_from_slice(boots));
                ber::element(out, ber::INTEGER, |out| out.extend_from_slice(time));
                ber::octet_string(out, b"user");
                ber::octet_string(out, b"digest");
                ber::octet_string(out, b"");
            });
        });
        ber::element(out, ber::SEQUENCE, |out| {
            ber::octet_string(out, b"");
            ber::octet_string(out, b"");
            out.extend_from_slice(&pdu(true, 0x0123_4567, 0, b""));
        });
    });
    out
}

#[test]
fn snmpv3_message_parser_accepts_legal_and_rejects_illegal_header_fields() {
    let good = v3_message(&[2, 0], &[0], &[5], &[1]);
    let Ok(ParsedMessage::V3(parsed)) = parse(&good) else { panic!("not v3") };
    assert_eq!((parsed.boots, parsed.time, parsed.authenticated, parsed.encrypted), (0, 5, true, false));
    assert_eq!(&good[parsed.digest_at..parsed.digest_at + 6], b"digest");
    assert_eq!(parsed.message.len(), good.len());

    // msgMaxSize of 65,535 and 2^31-1 are common; snmp2 refuses both.
    assert!(parse(&v3_message(&[0, 0xff, 0xff], &[1], &[1], &[0])).is_ok());
    assert!(parse(&v3_message(&[0x7f, 0xff, 0xff, 0xff], &[1], &[1], &[0])).is_ok());

    // snmp2 panics at an engine time of i64::MIN where overflow is checked.
    let i64_min = [0x80, 0, 0, 0, 0, 0, 0, 0];
    assert!(parse(&v3_message(&[2, 0], &[1], &i64_min, &[0])).is_err());
    assert!(parse(&v3_message(&[2, 0], &i64_min, &[1], &[0])).is_err());
    assert!(parse(&v3_message(&[2, 0], &[0, 0x80, 0, 0, 0], &[1], &[0])).is_err(), "2^31 boots");
    assert!(parse(&v3_message(&[2, 0], &[1], &[1], &[2])).is_err(), "encrypted but not authenticated");
    assert!(parse(&v3_message(&[2, 0], &[1], &[1], &[])).is_err(), "no flags");
}

proptest! {
    /// Mutates whole valid messages, so that parsing gets past the first bytes.
    #[test]
    fn snmp_decoder_does_not_panic_on_mutated_messages(
        which in 0usize..2,
        edits in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 0..12),
        cut in any::<prop::sample::Index>(),
    ) {
        let binding = [varbind("1.3.6.1.2.1.43.10.2.1.4.1.1", 0x41, &[1, 2]), varbind("1.3.6.1", 4, b"text")].concat();
        let mut message = match which {
            0 => community_message(false, b"public", &pdu(false, 0x0123_4567, 0, &binding)),
            _ => v3_message(&[2, 0], &[1], &[5], &[0]),
        };

        for (index, octet) in edits {
            *index.get_mut(&mut message) = octet;
        }
        message.truncate(message.len() - cut.index(message.len()) / 4);

        match parse(&message) {
            Ok(ParsedMessage::Community { pdu, .. }) => {
                let _ = (pdu.decode(), pdu.first_oid());
            }
            Ok(ParsedMessage::V3(parsed)) => {
                if let Ok(pdu) = parse_scoped(parsed.data) {
                    let _ = (pdu.decode(), pdu.first_oid());
                }
                let _ = parse_decrypted(parsed.data);
            }
            Err(Malformed) => {}
        }
    }

    #[test]
    fn snmp_decoder_does_not_panic_on_random_bytes(noise in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = parse(&noise);
        let _ = parse_scoped(&noise).map(|pdu| pdu.decode());
        let _ = parse_decrypted(&noise).map(|pdu| pdu.decode());
    }
}
