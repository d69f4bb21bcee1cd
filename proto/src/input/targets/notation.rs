//! Rewrites one target into its canonical form. Handles netmasks, wildcards, leading zeros, URLs and host names.
//!
//! Leading zeros are decimal, as printers' panels show them (`192.168.001.010`).

use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, ipv4_mask_to_prefix};

use super::TargetKind;
use crate::address::{BadTarget, ScanTarget, looks_like_v6};
use crate::input::HostPort;

/// Parses one word of a list. `10.1.1-3.*` gives several targets.
pub(super) fn read_word(word: &str) -> Result<Vec<TargetKind>, BadTarget> {
    let word = without_url(word)?;
    if is_mask_like(word) && !matches!(word, "0.0.0.0" | "255.255.255.255") {
        return Err(BadTarget::LoneMask(word.to_owned()));
    }

    let form_error = match word.parse::<ScanTarget>() {
        // An IPv6 prefix that is too large to sweep may still be excluded.
        Ok(_) | Err(BadTarget::TooLarge(_)) => return Ok(vec![TargetKind::Addresses(word.to_owned())]),
        Err(error @ BadTarget::Form(_)) => error,
        Err(error) => return Err(error),
    };

    let (body, port) = match word.split_once(':').map(|(body, port)| (body, port.parse::<u16>())) {
        Some((body, Ok(port))) => (body, Some(port)),
        Some((_, Err(_))) => return Err(form_error),
        None => (word, None),
    };
    if is_host_name(body) {
        return Ok(vec![TargetKind::HostName(body.to_owned(), port)]);
    }

    let body = body.replace("..", "-").replace('~', "-");
    let targets = match body.split_once('/') {
        Some((address, length)) => parse_prefix(address, length, word)?.map(|prefix| vec![prefix]),
        None => parse_address_or_range(&body).map(|target| vec![target]).or_else(|| expand_wildcard(&body)),
    };

    let with_port = |target: String| {
        let target = port.map_or(target.clone(), |port| format!("{target}:{port}"));
        target.parse::<ScanTarget>().map(|_| TargetKind::Addresses(target))
    };
    targets.ok_or(form_error)?.into_iter().map(with_port).collect()
}

/// Extracts the host from a URL, or from net-snmp's `udp:HOST:PORT`. A URL's port is kept only if its scheme is `snmp`
/// or `udp`.
fn without_url(word: &str) -> Result<&str, BadTarget> {
    let Some((scheme, rest)) = word.split_once("://") else {
        return Ok(word.strip_prefix("udp:").unwrap_or(word));
    };

    let (authority, path) = rest.split_once(['/', '?']).unwrap_or((rest, ""));
    let host = authority.rsplit('@').next().unwrap_or(authority);
    // A path such as `/24` may be meant as a prefix length or netmask, so the URL is ambiguous.
    if path.parse::<u8>().is_ok() || path.parse::<Ipv4Addr>().is_ok() {
        return Err(BadTarget::Form(format!("{scheme}://{host}/{path}")));
    }

    let parts = HostPort::split(host);
    let has_port = parts.port_number().is_some();
    if has_port && ["snmp", "udp"].iter().any(|known| scheme.eq_ignore_ascii_case(known)) {
        return Ok(host);
    }
    let host = if has_port { parts.host } else { host };
    Ok(if looks_like_v6(host) { host.trim_matches(['[', ']']) } else { host })
}

/// Whether a word is a DNS name, and not a mistyped address that a resolver might read as a number.
fn is_host_name(word: &str) -> bool {
    let labels: Vec<&str> = word.strip_suffix('.').unwrap_or(word).split('.').collect();
    let is_label = |label: &&str| {
        label.starts_with(|c: char| c.is_ascii_alphanumeric())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_'))
    };

    word.len() <= 253
        && labels.iter().all(is_label)
        && labels.first().is_some_and(|first| parse_octet(first).is_none())
        && labels.last().is_some_and(|last| last.starts_with(|c: char| c.is_ascii_alphabetic()))
}

fn parse_octet(text: &str) -> Option<u8> {
    if text.len() > 3 || text.starts_with('+') {
        return None;
    }
    text.parse().ok()
}

fn is_wildcard(text: &str) -> bool {
    text == "*" || (!text.is_empty() && text.chars().all(|c| matches!(c, 'x' | 'X')))
}

fn parse_ipv4(text: &str) -> Option<Ipv4Addr> {
    let octets: Vec<u8> = text.split('.').map(parse_octet).collect::<Option<_>>()?;
    <[u8; 4]>::try_from(octets).ok().map(Ipv4Addr::from)
}

/// Whether a word is in 255.0.0.0/8 or 0.0.0.0/8. No host is there, so it is meant as a netmask or a wildcard mask.
pub(super) fn is_mask_like(word: &str) -> bool {
    parse_ipv4(word).is_some_and(|address| matches!(address.octets()[0], 0 | 255))
}

/// `10.1.0.0/255.255.0.0`, `10.1.0.0/0.0.255.255`, `10.1/16` or `10.1.x.x/16`. Host bits are kept for the caller.
fn parse_prefix(address: &str, length: &str, word: &str) -> Result<Option<String>, BadTarget> {
    let parts: Vec<&str> = address.split('.').collect();
    let known: Vec<u8> = parts.iter().map_while(|part| parse_octet(part)).collect();
    if known.is_empty() || parts.len() > 4 || !parts[known.len()..].iter().all(|part| is_wildcard(part)) {
        return Ok(None);
    }

    let address = padded(&known);
    let length = match parse_ipv4(length) {
        Some(mask) => Some(mask_length(address, mask).ok_or_else(|| BadTarget::Mask(word.to_owned()))?),
        None => parse_octet(length),
    };
    let length = length.filter(|length| usize::from(*length) <= known.len() * 8);
    Ok(length.map(|length| format!("{address}/{length}")))
}

/// The prefix length of a netmask or of a Cisco wildcard mask.
fn mask_length(address: Ipv4Addr, mask: Ipv4Addr) -> Option<u8> {
    // These masks mean one address in one notation, and all addresses in the other.
    if mask.is_unspecified() || (mask.is_broadcast() && address.is_unspecified()) {
        return None;
    }
    ipv4_mask_to_prefix(mask).or_else(|_| ipv4_mask_to_prefix(!mask)).ok()
}

/// The address that starts with these octets and is zero after them.
fn padded(octets: &[u8]) -> Ipv4Addr {
    Ipv4Addr::from(std::array::from_fn::<u8, 4, _>(|at| octets.get(at).copied().unwrap_or(0)))
}

fn parse_address_or_range(text: &str) -> Option<String> {
    // The target may end a sentence, with its full stop.
    let text = text.strip_suffix('.').unwrap_or(text);
    let Some((first, last)) = text.split_once('-') else { return Some(parse_ipv4(text)?.to_string()) };

    let first = parse_ipv4(first)?;
    let last = last.trim_start_matches('-');
    match parse_octet(last.strip_prefix('.').unwrap_or(last)) {
        Some(last) => Some(format!("{first}-{last}")),
        None => Some(format!("{first}-{}", parse_ipv4(last)?)),
    }
}

/// `10.1.*.*`, `10.1.*`, `10.1.2.x`, or `10.1.1-3.*` with a range in the last given octet.
fn expand_wildcard(text: &str) -> Option<Vec<String>> {
    let parts: Vec<&str> = text.split('.').collect();
    let (given, rest) = parts.split_at(parts.iter().position(|part| is_wildcard(part))?);
    let (varying, fixed) = given.split_last()?;
    if parts.len() > 4 || !rest.iter().all(|part| is_wildcard(part)) {
        return None;
    }

    let fixed: Vec<u8> = fixed.iter().map(|part| parse_octet(part)).collect::<Option<_>>()?;
    let (first, last) = varying.split_once('-').unwrap_or((varying, varying));
    let length = u8::try_from(given.len() * 8).ok()?;

    let network =
        |value| Some(Ipv4Net::new(padded(&[&fixed[..], &[value]].concat()), length).ok()?.to_string());
    let networks: Vec<String> =
        (parse_octet(first)?..=parse_octet(last)?).map(network).collect::<Option<_>>()?;
    (!networks.is_empty()).then_some(networks)
}
