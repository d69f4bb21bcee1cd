//! Addresses, MAC addresses, serial numbers and host names as people write them in a list, and their keys for matching.

use std::net::{IpAddr, Ipv6Addr};

use quire_proto::address::Mac;
use quire_proto::input::fold_word;
use quire_proto::reading::serial_without_suffix;

const MIN_SERIAL_CHARS: usize = 4;
/// A shorter part may be in another printer's serial number by chance.
const MIN_PARTIAL_SERIAL_CHARS: usize = 6;

/// The address of a host in a cell: also `010.001.000.005`, `IP_10.1.0.5` and `http://10.1.0.5:631/`, but no netmask.
pub(super) fn address_in(text: &str) -> Option<IpAddr> {
    if text.contains(':')
        && let Ok(ip) = text.trim_matches(['[', ']']).parse::<Ipv6Addr>()
    {
        return Some(ip.to_canonical());
    }
    if !text.contains('.') {
        return None;
    }

    text.split(|c: char| !c.is_ascii_alphanumeric() && c != '.').find_map(|word| {
        let octets = word.split('.').map(|octet| octet.parse::<u8>().ok()).collect::<Option<Vec<_>>>()?;
        let octets: [u8; 4] = octets.try_into().ok()?;
        (1..224).contains(&octets[0]).then(|| IpAddr::from(octets))
    })
}

/// A MAC address with separators. Twelve bare digits may be a serial number too.
pub(super) fn separated_mac(text: &str) -> Option<Mac> {
    let separators = match text.len() {
        14 => [4, 9],
        17 => [2, 14],
        _ => return None,
    };
    let is_separated = separators.iter().all(|at| !text.as_bytes()[*at].is_ascii_alphanumeric());
    if is_separated { text.parse().ok() } else { None }
}

/// A serial number without case, punctuation, a firmware's suffix, and the leading zeros that spreadsheets drop.
pub(super) fn serial_key(text: &str) -> Option<String> {
    let text = serial_without_suffix(text).unwrap_or(text);
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let folded = if is_plain { text.to_ascii_lowercase() } else { fold_word(text) };

    let key = folded.trim_start_matches('0');
    (folded.len() >= MIN_SERIAL_CHARS && !key.is_empty()).then(|| key.to_owned())
}

/// Whether two keys of serial numbers can be of one printer. Older Brothers report only the last 9 of the label's 15
/// characters, Sharp appends `00`, and people type `S/N` before it.
pub(super) fn is_same_serial(one: &str, other: &str) -> bool {
    one.len().min(other.len()) >= MIN_PARTIAL_SERIAL_CHARS && (one.contains(other) || other.contains(one))
}

/// The host name in a URL, such as `socket://prn-4.example.org:9100`.
pub(super) fn host_in_url(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once("://")?;
    let authority = rest.split(['/', '?', ' ']).next()?;
    let host = authority.rsplit('@').next()?.split(':').next()?;
    (is_word(host) && host.contains(char::is_alphabetic)).then_some(host)
}

/// The address that a spreadsheet has stored as a number, because it took the dots for separators of thousands. That
/// needs three digits in each of the last three parts, so the number has only one reading.
pub(super) fn address_in_number(text: &str) -> Option<IpAddr> {
    let digits = text.replace(',', "");
    let number: u64 = digits.parse().ok().filter(|_| (10..=12).contains(&digits.len()))?;
    let [a, b, c, d] = [1_000_000_000, 1_000_000, 1_000, 1].map(|unit| number / unit % 1_000);

    if [b, c, d].iter().any(|part| *part < 100) {
        return None;
    }
    address_in(&format!("{a}.{b}.{c}.{d}"))
}

/// Whether a text is one word that can be a serial number or a host name.
pub(super) fn is_word(text: &str) -> bool {
    text.len() >= MIN_SERIAL_CHARS
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

pub(super) fn has_digit(text: &str) -> bool {
    text.bytes().any(|byte| byte.is_ascii_digit())
}

/// Whether a text ends in a domain.
pub(super) fn has_domain(text: &str) -> bool {
    let last_label = text.trim_end_matches('.').rsplit_once('.').map_or("", |(_, last)| last);
    last_label.len() > 1 && last_label.bytes().all(|byte| byte.is_ascii_alphabetic()) && is_word(text)
}

/// A host name without case and domain.
pub(super) fn name_key(text: &str) -> String {
    let host = text.split_once('.').filter(|_| has_domain(text)).map_or(text, |(host, _)| host);
    host.to_lowercase()
}
