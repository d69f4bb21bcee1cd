//! The WS-Discovery messages (April 2005, as Windows and printers speak it) by which devices announce themselves.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use quire_proto::store::FoundBy;
use roxmltree::{Document, Node, ParsingOptions};

use super::nearby::{Announcement, NearbyProtocol};

pub(super) static PROTOCOL: NearbyProtocol = NearbyProtocol {
    name: "wsd",
    source: FoundBy::Wsd,
    group_v4: Ipv4Addr::new(239, 255, 255, 250),
    group_v6: Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0xc),
    port: 3702,
    query,
    parse,
};

const DISCOVERY: &str = "http://schemas.xmlsoap.org/ws/2005/04/discovery";
/// The parser recurses into elements, and a real message has a few dozen.
const MAX_XML_NODES: u32 = 256;

/// Builds a WS-Discovery SOAP message.
pub(crate) fn envelope(action: &str, body: &str) -> Vec<u8> {
    let id = format!("{:032x}", rand::random::<u128>());
    let id = [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-");
    format!(
        r#"<?xml version="1.0" encoding="utf-8"?><soap:Envelope xmlns:soap="http://www.w3.org/2003/05/soap-envelope" xmlns:wsa="http://schemas.xmlsoap.org/ws/2004/08/addressing" xmlns:wsd="{DISCOVERY}" xmlns:wsdp="http://schemas.xmlsoap.org/ws/2006/02/devprof"><soap:Header><wsa:To>urn:schemas-xmlsoap-org:ws:2005:04:discovery</wsa:To><wsa:Action>{DISCOVERY}/{action}</wsa:Action><wsa:MessageID>urn:uuid:{id}</wsa:MessageID></soap:Header><soap:Body><wsd:{action}>{body}</wsd:{action}></soap:Body></soap:Envelope>"#
    )
    .into_bytes()
}

/// Probes for all devices, because not every printer answers a probe for the printer type.
fn query() -> Vec<u8> {
    envelope("Probe", "<wsd:Types>wsdp:Device</wsd:Types>")
}

/// Parses a Hello or a ProbeMatch. Returns its sender and the addresses in its `XAddrs`.
pub(crate) fn parse(datagram: &[u8], sender: IpAddr) -> Option<Announcement> {
    let options = ParsingOptions { nodes_limit: MAX_XML_NODES, ..ParsingOptions::default() };
    let document = Document::parse_with_options(std::str::from_utf8(datagram).ok()?, options).ok()?;
    let message =
        document.descendants().find(|node| matches!(node.tag_name().name(), "Hello" | "ProbeMatch"))?;

    let types = child_text(message, "Types");
    let may_be_printer =
        types.is_empty() || types.contains("PrintDeviceType") || types.contains("ScanDeviceType");
    let listed = child_text(message, "XAddrs").split_whitespace().filter_map(|url| {
        let url = reqwest::Url::parse(url).ok()?;
        url.host_str()?.trim_matches(['[', ']']).parse().ok()
    });
    Announcement::from_addresses(listed.chain([sender]), may_be_printer)
}

fn child_text<'a>(parent: Node<'a, '_>, name: &str) -> &'a str {
    parent
        .children()
        .find(|child| child.tag_name().name() == name)
        .and_then(|child| child.text())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ws_discovery_hello_yields_usable_addresses_and_whether_it_may_be_a_printer() {
        let sender: IpAddr = "fe80::1".parse().unwrap();
        let hello = |types: &str| {
            let addresses =
                "<wsd:XAddrs>http://[2001:db8::5]:3911/ http://prn:3911/ http://127.0.0.1/</wsd:XAddrs>";
            parse(&envelope("Hello", &format!("<wsd:Types>{types}</wsd:Types>{addresses}")), sender).unwrap()
        };

        assert_eq!(hello("").addresses, ["2001:db8::5".parse::<IpAddr>().unwrap()]);
        let may_be_printer = ["", "wsdp:Device p:PrintDeviceType", "wsdp:Device pub:Computer"]
            .map(|types| hello(types).may_be_printer);
        assert_eq!(may_be_printer, [true, true, false]);
        assert_eq!(parse(&query(), IpAddr::from([10, 0, 0, 1])), None);
    }
}
