//! The mDNS messages (RFC 6762, RFC 6763) by which printers announce themselves.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quire_proto::store::FoundBy;
use simple_dns::rdata::{A, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, Question, ResourceRecord, TYPE, WritingOptions};

use super::nearby::{Announcement, NearbyProtocol};

pub(super) static PROTOCOL: NearbyProtocol = NearbyProtocol {
    name: "mdns",
    source: FoundBy::Mdns,
    group_v4: Ipv4Addr::new(224, 0, 0, 251),
    group_v6: Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xfb),
    port: 5353,
    query,
    parse,
};

const PRINTER_SERVICES: [&str; 4] =
    ["_ipp._tcp.local", "_ipps._tcp.local", "_printer._tcp.local", "_pdl-datastream._tcp.local"];

fn query() -> Vec<u8> {
    let mut packet = Packet::new_query(rand::random());
    let question =
        |service| Question::new(Name::new_unchecked(service), TYPE::PTR.into(), CLASS::IN.into(), false);
    packet.questions.extend(PRINTER_SERVICES.map(question));
    encode(&packet)
}

fn encode(packet: &Packet<'_>) -> Vec<u8> {
    packet.build_bytes_vec_with(WritingOptions::new().mdns(true).compression(true)).unwrap_or_default()
}

const HEADER_BYTES: usize = 12;
/// Labels and pointers in one name. Pointers can form a loop.
const MAX_NAME_STEPS: usize = 32;

struct Record<'d> {
    /// Empty if it is malformed.
    name: Vec<u8>,
    kind: TYPE,
    data: &'d [u8],
}

/// The name at the start of `rest`, in lower case and with a dot before each label.
fn read_name<'d>(datagram: &'d [u8], mut rest: &'d [u8]) -> Option<Vec<u8>> {
    let mut name = Vec::new();
    for _ in 0..MAX_NAME_STEPS {
        rest = match rest {
            [0, ..] => return Some(name),
            [high @ 0xc0..=0xff, low, ..] => {
                datagram.get(usize::from(u16::from_be_bytes([high & 0x3f, *low]))..)?
            }
            [length, after @ ..] => {
                let (label, after) = after.split_at_checked(usize::from(*length))?;
                name.push(b'.');
                name.extend(label.to_ascii_lowercase());
                after
            }
            [] => return None,
        };
    }
    None
}

fn skip_name(mut rest: &[u8]) -> Option<&[u8]> {
    loop {
        rest = match rest.split_first()? {
            (0, after) => return Some(after),
            (0xc0.., after) => return after.get(1..),
            (length, after) => after.get(usize::from(*length)..)?,
        };
    }
}

/// The live records of a response, up to where it is cut off. DNS libraries reject a whole message for one bad record.
fn records(datagram: &[u8]) -> Option<Vec<Record<'_>>> {
    let (header, mut rest) = datagram.split_first_chunk::<HEADER_BYTES>()?;
    let is_response = header[2] & 0x80 != 0;
    if !is_response {
        return None;
    }
    for _question in 0..u16::from_be_bytes([header[4], header[5]]) {
        rest = skip_name(rest)?.get(4..)?;
    }

    let mut records = Vec::new();
    // Type, class, time to live and length.
    while let Some((fields, after)) = skip_name(rest).and_then(<[u8]>::split_first_chunk::<10>) {
        let length = u16::from_be_bytes([fields[8], fields[9]]);
        let Some((data, after)) = after.split_at_checked(length.into()) else { break };

        // A time to live of 0 withdraws a record.
        if fields[4..8] != [0; 4] {
            let kind = u16::from_be_bytes([fields[0], fields[1]]).into();
            records.push(Record { name: read_name(datagram, rest).unwrap_or_default(), kind, data });
        }
        rest = after;
    }
    Some(records)
}

/// Parses a response that offers a printer service. Returns the addresses of the service's hosts, or else the sender's.
pub(crate) fn parse(datagram: &[u8], sender: IpAddr) -> Option<Announcement> {
    let is_service = |record: &Record<'_>| {
        PRINTER_SERVICES.iter().any(|service| record.name.ends_with(service.as_bytes()))
    };
    let (services, others): (Vec<_>, Vec<_>) = records(datagram)?.into_iter().partition(is_service);
    if services.is_empty() {
        return None;
    }

    // The host follows the priority, the weight and the port.
    let locations = services.iter().filter(|service| service.kind == TYPE::SRV);
    let hosts =
        BTreeSet::from_iter(locations.filter_map(|service| read_name(datagram, service.data.get(6..)?)));
    let host_addresses =
        others.iter().filter(|record| hosts.contains(&record.name)).filter_map(|record| match record.kind {
            TYPE::A => <[u8; 4]>::try_from(record.data).ok().map(IpAddr::from),
            TYPE::AAAA => <[u8; 16]>::try_from(record.data).ok().map(IpAddr::from),
            _ => None,
        });
    Announcement::from_addresses(host_addresses, true)
        .or_else(|| Announcement::from_addresses([sender], true))
}

/// The announcement of a service on a host at 10.1.2.3, for tests and as a seed of the fuzzer.
pub(crate) fn sample(service: &str, ttl: u32) -> Vec<u8> {
    let instance = format!("Office.{service}");
    let host = || Name::new_unchecked("office.local");
    let record = |name, rdata| ResourceRecord::new(name, CLASS::IN, ttl, rdata);

    let mut packet = Packet::new_reply(0);
    packet.answers.extend([
        record(Name::new_unchecked(service), RData::PTR(PTR(Name::new_unchecked(&instance)))),
        record(
            Name::new_unchecked(&instance),
            RData::SRV(SRV { priority: 0, weight: 0, port: 631, target: host() }),
        ),
        record(host(), RData::A(A { address: Ipv4Addr::new(10, 1, 2, 3).into() })),
    ]);
    encode(&packet)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mdns_message_is_an_announcement_only_for_a_printer_service_with_a_nonzero_ttl() {
        let reflector = IpAddr::from([10, 9, 9, 9]);
        let addresses = |datagram: Vec<u8>| parse(&datagram, reflector).map(|parsed| parsed.addresses);

        assert_eq!(addresses(sample("_ipps._tcp.local", 120)), Some(vec![IpAddr::from([10, 1, 2, 3])]));
        assert_eq!(addresses(sample("_ipps._tcp.local", 0)), None);
        assert_eq!(addresses(sample("_ssh._tcp.local", 120)), None);
        assert_eq!(addresses(query()), None);
    }

    #[test]
    fn query_asks_for_every_printer_service() {
        let datagram = query();
        let packet = Packet::parse_with(&datagram, simple_dns::ParsingOptions::new().mdns(true)).unwrap();

        let asked: Vec<_> = packet.questions.iter().map(|question| question.qname.to_string()).collect();
        assert_eq!(asked, PRINTER_SERVICES);
    }

    #[test]
    fn one_bad_record_does_not_drop_an_mdns_announcement() {
        let whole = sample("_ipp._tcp.local", 120);
        // A pointer to the host's name, ten bytes of fields and the address.
        let (before, address) = whole.split_at(whole.len() - 16);
        assert_eq!((address[0], &address[12..]), (0xc0, &[10, 1, 2, 3][..]));
        let overlong_text: &[u8] = &[0xc0, 12, 0, 16, 0, 1, 0, 0, 0, 9, 0, 2, 200, b'a'];
        let looping_name: &[u8] = &[0xc0, before.len() as u8, 0, 1, 0, 77, 0, 0, 0, 9, 0, 0];

        for parts in [
            [before, overlong_text, address],
            [before, looping_name, address],
            [before, address, &overlong_text[..13]],
        ] {
            let mut datagram = parts.concat();
            datagram[7] += 1;
            let announced = parse(&datagram, IpAddr::from([10, 9, 9, 9])).unwrap();
            assert_eq!(announced.addresses, [IpAddr::from([10, 1, 2, 3])]);
        }
    }
}
