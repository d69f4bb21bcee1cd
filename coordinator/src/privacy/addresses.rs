//! Search for IP addresses, networks and the hosts of URLs in free text.

use std::net::{Ipv4Addr, Ipv6Addr};
use std::ops::Range;

use quire_proto::input::is_invisible;

use super::text::runs;

/// The distance of the full-width forms from their ASCII characters.
const FULL_WIDTH_OFFSET: u32 = 0xfee0;

/// Finds addresses and networks in the spellings of `docs/input.md`, without prefix length and port.
pub(super) fn find_ip_addresses(text: &str) -> Vec<Range<usize>> {
    let find = |text: &str| [find_ipv4(text), find_ipv6(text)].concat();
    if text.is_ascii() {
        return find(text);
    }

    // `offsets` has the place in `text` of each byte of `plain`, and of its end.
    let mut plain = String::new();
    let mut offsets = Vec::new();
    for (at, c) in text.char_indices().filter(|(_, c)| !is_invisible(*c)) {
        plain.push(plain_char(c));
        offsets.resize(plain.len(), at);
    }
    offsets.push(text.len());

    find(&plain).into_iter().map(|found| offsets[found.start]..offsets[found.end]).collect()
}

/// The ASCII character for a full-width form or a typographic dash.
fn plain_char(c: char) -> char {
    match c {
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(u32::from(c) - FULL_WIDTH_OFFSET).unwrap_or(c),
        '\u{2010}'..='\u{2015}' | '\u{2212}' => '-',
        _ => c,
    }
}

fn find_ipv4(text: &str) -> Vec<Range<usize>> {
    let numbers = runs(text, |c| c.is_ascii_digit());
    let dotted = numbers.chunk_by(|one, next| &text[one.end..next.start] == ".");
    dotted.filter_map(|numbers| ipv4_at(text, numbers)).collect()
}

/// The address or network that begins with these numbers, which have dots between them.
fn ipv4_at(text: &str, numbers: &[Range<usize>]) -> Option<Range<usize>> {
    // Some devices pad the numbers with zeros.
    let octet = |number: &Range<usize>| text[number.clone()].parse::<u8>().ok().filter(|_| number.len() <= 3);
    let octets: Vec<u8> = numbers.iter().map(octet).collect::<Option<_>>()?;
    let start = numbers.first()?.start;
    let end = numbers.last()?.end;

    let rest = &text[end..];
    let wildcards = leading_wildcards(rest);
    let is_network = !wildcards.is_empty() || has_prefix_length(rest, octets.len());
    let is_address = match octets[..] {
        // `2.x` is a version.
        [_] => wildcards.contains('*') || wildcards.matches('.').count() > 1,
        [_, _] => is_network,
        // Three numbers alone are a version or a date, unless a local network begins with them.
        [a, b, c] => {
            let first = Ipv4Addr::new(a, b, c, 0);
            is_network || first.is_private() || first.is_loopback()
        }
        [_, _, _, _] => return Some(start..end),
        // An OID.
        _ => false,
    };
    is_address.then_some(start..end + wildcards.len())
}

/// The start of a text if it is `.x`, `.*.*`, `-5.*` or the like; otherwise empty.
fn leading_wildcards(text: &str) -> &str {
    let mut rest =
        text.strip_prefix(['-', '~']).unwrap_or(text).trim_start_matches(|c: char| c.is_ascii_digit());
    let mut length = 0;
    while let Some(part) = rest.strip_prefix('.') {
        rest = part.trim_start_matches(['x', 'X', '*']);
        if rest.len() == part.len() || rest.starts_with(|c: char| c.is_ascii_alphabetic()) {
            break;
        }
        length = text.len() - rest.len();
    }
    &text[..length]
}

/// Whether a text begins with a netmask, or with a prefix length that needs no more than this many octets.
fn has_prefix_length(text: &str, octets: usize) -> bool {
    let text = text.trim_start_matches(' ');
    let Some(rest) = text.strip_prefix('/') else { return text.starts_with("255.") };

    let digits = rest.trim_start_matches(' ').split(|c: char| !c.is_ascii_digit()).next().unwrap_or_default();
    digits.parse::<usize>().is_ok_and(|length| length == 255 || (8..=8 * octets).contains(&length))
}

fn find_ipv6(text: &str) -> Vec<Range<usize>> {
    let mut found = Vec::new();
    for run in runs(text, |c| c.is_alphanumeric() || matches!(c, ':' | '.' | '_')) {
        // A zone may precede the address, as in `hq:fd00::/64`, and punctuation may follow it.
        let after_colon = text[run.clone()].match_indices(':').take(2).map(|(at, _)| run.start + at + 1);
        let address = std::iter::once(run.start).chain(after_colon).find_map(|start| {
            let whole = text[start..run.end].trim_end_matches('.');
            let is_address = |candidate: &&str| candidate.len() > 2 && candidate.parse::<Ipv6Addr>().is_ok();
            let address = [whole, whole.trim_end_matches(':')].into_iter().find(is_address)?;
            // `module::add` is a path, not a zone and an address.
            (start == run.start || !address.starts_with(':')).then_some(start..start + address.len())
        });
        found.extend(address);
    }
    found
}
