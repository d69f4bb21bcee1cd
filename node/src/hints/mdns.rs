//! The mDNS messages (RFC 6762, RFC 6763) by which printers announce themselves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quire_proto::store::FoundBy;
use simple_dns::rdata::{A, PTR, RData, SRV};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, ResourceRecord, TYPE};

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
    packet.build_bytes_vec_compressed().unwrap_or_default()
}

fn is_printer_service(name: &Name<'_>) -> bool {
    let name = name.to_string().to_ascii_lowercase();
    PRINTER_SERVICES.iter().any(|service| name.ends_with(service))
}

/// Parses a response that offers a printer service. Returns the addresses of the service's hosts, or else the sender's.
pub(crate) fn parse(datagram: &[u8], sender: IpAddr) -> Option<Announcement> {
    let packet = Packet::parse(datagram).ok().filter(|packet| packet.has_flags(PacketFlag::RESPONSE))?;
    // A time to live of 0 withdraws a record.
    let records = || packet.answers.iter().chain(&packet.additional_records).filter(|record| record.ttl > 0);

    let services: Vec<_> = records().filter(|record| is_printer_service(&record.name)).collect();
    if services.is_empty() {
        return None;
    }

    let is_host = |name: &Name<'_>| {
        services.iter().any(|service| matches!(&service.rdata, RData::SRV(srv) if srv.target == *name))
    };
    let host_addresses =
        records().filter(|record| is_host(&record.name)).filter_map(|record| match &record.rdata {
            RData::A(a) => Some(IpAddr::from(Ipv4Addr::from(a.address))),
            RData::AAAA(aaaa) => Some(Ipv6Addr::from(aaaa.address).into()),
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
    packet.build_bytes_vec_compressed().unwrap_or_default()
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
}
