//! The `.snmprec` format of snmpsim: one line for each object, `OID|TAG|VALUE`, with BER tags in decimal.

use data_encoding::HEXLOWER;
use quire_snmp::SnmpValue;

use super::Objects;

/// Formats these objects, one per line.
pub(super) fn format(objects: &Objects) -> String {
    objects.iter().filter_map(|(oid, value)| Some(format!("{oid}|{}\n", format_value(value)?))).collect()
}

/// Formats a value as `TAG|VALUE`. `None` for SNMP exceptions, which are not values.
fn format_value(value: &SnmpValue) -> Option<String> {
    Some(match value {
        SnmpValue::Integer(number) => format!("2|{number}"),
        SnmpValue::OctetString(bytes) if is_plain(bytes) => format!("4|{}", String::from_utf8_lossy(bytes)),
        SnmpValue::OctetString(bytes) => format!("4x|{}", HEXLOWER.encode(bytes)),
        SnmpValue::Null => "5|".to_owned(),
        SnmpValue::ObjectId(oid) => format!("6|{oid}"),
        SnmpValue::IpAddress(ip) => format!("64|{ip}"),
        SnmpValue::Counter32(number) => format!("65|{number}"),
        SnmpValue::Gauge32(number) => format!("66|{number}"),
        SnmpValue::TimeTicks(number) => format!("67|{number}"),
        SnmpValue::Opaque(bytes) => format!("68x|{}", HEXLOWER.encode(bytes)),
        SnmpValue::Counter64(number) => format!("70|{number}"),
        SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView => return None,
    })
}

/// Whether the bytes can be written as text instead of hex. snmpsim trims blanks at the ends of a line.
fn is_plain(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| (b' '..=b'~').contains(byte) && *byte != b'|') && bytes.trim_ascii() == bytes
}
