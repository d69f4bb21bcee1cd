//! Tests of router reads: recorded routers, routers that follow the RFCs, and routers that answer nonsense.

use quire_snmp::{SnmpValue, VarBind};

use super::*;
use crate::responder::{MemoryResponder, ResponderQuirk};
use crate::tests::recordings;
use proptest::prelude::*;

fn read(responder: &MemoryResponder) -> (RouterView, usize) {
    let mut read = RouterRead::new(responder.quirk != ResponderQuirk::V1);
    let mut request_count = 0;
    while let Some(request) = read.poll_request() {
        read.handle(Ok(responder.answer(&request)));
        request_count += 1;
    }
    (read.finish().unwrap(), request_count)
}

fn net(text: &str) -> IpNet {
    text.parse().unwrap()
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

const RFC_4292_ROUTER: &str = "\
1.3.6.1.2.1.4.1.0|2|1
1.3.6.1.2.1.4.20.1.3.10.1.0.1|64|255.255.255.0
1.3.6.1.2.1.4.24.7.1.8.1.4.0.0.0.0.0.3.0.0.2.1.4.10.9.0.1|2|4
1.3.6.1.2.1.4.24.7.1.8.1.4.10.2.0.0.16.2.0.0.1.4.10.1.0.9|2|4
1.3.6.1.2.1.4.24.7.1.8.1.4.10.1.0.0.24.2.0.0.1.4.0.0.0.0|2|3
1.3.6.1.2.1.4.24.7.1.8.1.4.10.3.0.0.24.2.0.0.0.0|2|3
1.3.6.1.2.1.4.24.7.1.8.1.4.10.66.0.0.24.2.0.0.1.4.0.0.0.0|2|5
1.3.6.1.2.1.4.24.7.1.8.2.16.253.0.0.2.0.0.0.0.0.0.0.0.0.0.0.0.64.2.0.0.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.9|2|4
1.3.6.1.2.1.4.34.1.5.1.4.10.1.0.1|6|1.3.6.1.2.1.4.32.1.5.3.1.4.10.1.0.0.24
1.3.6.1.2.1.4.34.1.5.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.1|6|1.3.6.1.2.1.4.32.1.5.3.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.0.64
1.3.6.1.2.1.4.35.1.4.3.1.4.10.1.0.7|4x|001ba90ba752
1.3.6.1.2.1.4.35.1.4.3.1.4.10.1.0.255|4x|ffffffffffff
1.3.6.1.2.1.4.35.1.4.3.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.7|4x|001ba90ba753
";

/// A router that also hosts containers. Its LLDP neighbours are a router with the address's length in the index, one
/// without, a switch, and a phone without capabilities. Its CDP neighbours are an IPv4 router, an IPv6 router and a
/// switch.
const WITH_NEIGHBOURS: &str = "\
1.0.8802.1.1.2.1.4.1.1.12.0.1.1|4x|2800
1.0.8802.1.1.2.1.4.1.1.12.0.2.2|4x|0800
1.0.8802.1.1.2.1.4.1.1.12.0.3.3|4x|2000
1.0.8802.1.1.2.1.4.2.1.3.0.1.1.1.4.10.1.0.33|2|2
1.0.8802.1.1.2.1.4.2.1.3.0.2.2.1.10.1.0.34|2|2
1.0.8802.1.1.2.1.4.2.1.3.0.3.3.1.4.10.1.0.35|2|2
1.0.8802.1.1.2.1.4.2.1.3.0.4.4.1.4.10.1.0.36|2|2
1.3.6.1.2.1.2.2.1.2.1|4|eth0
1.3.6.1.2.1.2.2.1.2.2|4|docker0
1.3.6.1.2.1.4.1.0|2|1
1.3.6.1.2.1.4.20.1.2.10.1.0.1|2|1
1.3.6.1.2.1.4.20.1.2.172.17.0.1|2|2
1.3.6.1.2.1.4.20.1.3.10.1.0.1|64|255.255.255.0
1.3.6.1.2.1.4.20.1.3.172.17.0.1|64|255.255.0.0
1.3.6.1.2.1.4.24.7.1.8.1.4.172.17.0.0.16.2.0.0.1.4.0.0.0.0|2|3
1.3.6.1.4.1.9.9.23.1.2.1.1.3.1.1|2|1
1.3.6.1.4.1.9.9.23.1.2.1.1.3.1.2|2|1
1.3.6.1.4.1.9.9.23.1.2.1.1.3.2.1|2|20
1.3.6.1.4.1.9.9.23.1.2.1.1.4.1.1|4x|0a010037
1.3.6.1.4.1.9.9.23.1.2.1.1.4.1.2|4x|0a010038
1.3.6.1.4.1.9.9.23.1.2.1.1.4.2.1|4x|fd000001000000000000000000000037
1.3.6.1.4.1.9.9.23.1.2.1.1.9.1.1|4x|00000029
1.3.6.1.4.1.9.9.23.1.2.1.1.9.1.2|4x|00000028
1.3.6.1.4.1.9.9.23.1.2.1.1.9.2.1|4x|00000001
";

#[test]
fn adjacent_routers_are_found_and_container_networks_are_left_out() {
    for quirk in [ResponderQuirk::Good, ResponderQuirk::V1, ResponderQuirk::NoBulk, ResponderQuirk::Small(4)]
    {
        let mut responder = MemoryResponder::parse(WITH_NEIGHBOURS);
        responder.quirk = quirk;
        let (view, _) = read(&responder);

        let expected = ["10.1.0.33", "10.1.0.34", "10.1.0.55", "fd00:1::37"].map(ip);
        assert_eq!(view.adjacent, expected.into(), "{quirk:?}");
        assert_eq!(view.attached, [net("10.1.0.0/24")].into(), "{quirk:?}");
        assert!(view.addresses.contains(&ip("172.17.0.1")), "{quirk:?}");
    }
}

const RFC_1213_ROUTER: &str = "\
1.3.6.1.2.1.4.1.0|2|2
1.3.6.1.2.1.4.20.1.3.10.1.0.1|64|255.255.255.0
1.3.6.1.2.1.4.21.1.7.0.0.0.0|64|10.1.0.254
1.3.6.1.2.1.4.21.1.7.10.5.0.0|64|0.0.0.0
1.3.6.1.2.1.4.21.1.8.0.0.0.0|2|4
1.3.6.1.2.1.4.21.1.8.10.5.0.0|2|3
1.3.6.1.2.1.4.21.1.11.0.0.0.0|64|0.0.0.0
1.3.6.1.2.1.4.21.1.11.10.5.0.0|64|255.255.0.0
1.3.6.1.2.1.4.22.1.2.3.10.1.0.7|4x|001ba90ba752
1.3.6.1.2.1.4.22.1.2.3.10.1.0.8|4x|000000000000
";

#[test]
fn rfc_4292_tables_give_addresses_routes_and_neighbours() {
    let (view, request_count) = read(&MemoryResponder::parse(RFC_4292_ROUTER));

    assert_eq!(view.forwarding, Some(true));
    assert_eq!(view.addresses, [ip("10.1.0.1"), ip("fd00:1::1")].into());
    assert_eq!(view.attached, ["10.1.0.0/24", "10.3.0.0/24", "fd00:1::/64"].map(net).into());
    assert_eq!(
        view.routes,
        [
            (net("0.0.0.0/0"), ip("10.9.0.1")),
            (net("10.2.0.0/16"), ip("10.1.0.9")),
            (net("fd00:2::/64"), ip("fd00:1::9")),
        ]
        .into()
    );
    assert_eq!(view.neighbours, [ip("10.1.0.7"), ip("fd00:1::7")].into());
    assert!(request_count <= 6, "{request_count} requests");
}

/// A router that keeps only IPv6 in the tables that are meant for both versions.
const SPLIT_TABLES: &str = "\
1.3.6.1.2.1.4.1.0|2|1
1.3.6.1.2.1.4.20.1.3.10.1.0.1|64|255.255.255.0
1.3.6.1.2.1.4.22.1.2.3.10.1.0.7|4x|001ba90ba752
1.3.6.1.2.1.4.24.4.1.6.0.0.0.0.0.0.0.0.0.10.1.0.254|2|4
1.3.6.1.2.1.4.24.7.1.8.2.16.253.0.0.2.0.0.0.0.0.0.0.0.0.0.0.0.64.2.0.0.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.9|2|4
1.3.6.1.2.1.4.35.1.4.3.2.16.253.0.0.1.0.0.0.0.0.0.0.0.0.0.0.7|4x|001ba90ba753
";

#[test]
fn router_read_takes_ipv4_from_the_older_mib_tables_if_the_newer_have_only_ipv6() {
    for quirk in [ResponderQuirk::Good, ResponderQuirk::V1, ResponderQuirk::NoBulk, ResponderQuirk::Small(4)]
    {
        let mut responder = MemoryResponder::parse(SPLIT_TABLES);
        responder.quirk = quirk;
        let (view, _) = read(&responder);

        let routes = [(net("0.0.0.0/0"), ip("10.1.0.254")), (net("fd00:2::/64"), ip("fd00:1::9"))];
        assert_eq!(view.routes, routes.into(), "{quirk:?}");
        assert_eq!(view.neighbours, [ip("10.1.0.7"), ip("fd00:1::7")].into(), "{quirk:?}");
    }
}

#[test]
fn rfc_1213_tables_are_read_despite_agent_quirks() {
    for quirk in [ResponderQuirk::Good, ResponderQuirk::V1, ResponderQuirk::NoBulk, ResponderQuirk::Small(4)]
    {
        let mut responder = MemoryResponder::parse(RFC_1213_ROUTER);
        responder.quirk = quirk;
        let (view, _) = read(&responder);

        assert_eq!(view.forwarding, Some(false));
        assert_eq!(view.attached, [net("10.1.0.0/24"), net("10.5.0.0/16")].into());
        assert_eq!(view.next_hops(), [ip("10.1.0.254")].into());
        assert_eq!(view.neighbours, [ip("10.1.0.7")].into());
    }
}

#[test]
fn hundreds_of_networks_are_read_and_truncation_is_reported() {
    let read_addresses = |addresses: u32| {
        let line = |n| format!("1.3.6.1.2.1.4.20.1.3.10.{}.{}.1|64|255.255.255.0\n", n / 256, n % 256);
        let responder = MemoryResponder::parse(&(0..addresses).map(line).collect::<String>());
        let mut read = RouterRead::new(true);
        while let Some(request) = read.poll_request() {
            read.handle(Ok(responder.answer(&request)));
        }
        (read.is_truncated(), read.finish().unwrap().attached.len())
    };

    assert_eq!(read_addresses(400), (false, 400));
    assert_eq!(read_addresses(1_100), (true, 1_024), "the truncation is reported");
}

#[test]
fn reading_a_router_that_never_answers_gives_no_result() {
    let mut read = RouterRead::new(true);
    let mut request_count = 0;
    while read.poll_request().is_some() {
        request_count += 1;
        read.handle(Err(RequestMiss::Silent));
    }

    assert_eq!(request_count, 2, "once by GETBULK, once by GETNEXT");
    assert_eq!(read.finish(), None);
}

/// The attached prefixes and the live neighbours of a recording, parsed from its lines without the code under test.
fn parse_expected(text: &str) -> (BTreeSet<IpNet>, BTreeSet<IpAddr>) {
    let mut attached = BTreeSet::new();
    let mut neighbours = BTreeSet::new();
    let mut own = BTreeSet::new();
    for line in text.lines() {
        let parts: Vec<&str> = line.splitn(3, '|').collect();
        if let Some(address) = parts[0].strip_prefix("1.3.6.1.2.1.4.20.1.3.") {
            let address = ip(address);
            let mask = ip(parts[2]);
            own.insert(address);
            attached.extend(IpNet::with_netmask(address, mask).map(|net| net.trunc()));
        }

        let arcs: Vec<&str> = parts[0].split('.').collect();
        let live = parts.len() == 3 && parts[2].parse::<quire_proto::address::Mac>().is_ok();
        let media = parts[0].starts_with("1.3.6.1.2.1.4.22.1.2.");
        let physical = parts[0].starts_with("1.3.6.1.2.1.4.35.1.4.") && arcs.len() == 17;
        if live && (media || physical) {
            neighbours.insert(ip(&arcs[arcs.len() - 4..].join(".")));
        }
    }
    neighbours.retain(|ip| !own.contains(ip));
    (attached, neighbours)
}

#[test]
fn recorded_routers_yield_their_prefixes_and_neighbours() {
    let Some(devices) = quire_test_support::recordings_with(&["routers"]) else { return };
    let files = recordings::files(&devices.join("routers"));
    assert!(!files.is_empty());

    let mut next_hops = 0;
    for file in files {
        let (view, request_count) = read(&MemoryResponder::load(&file));
        let text = String::from_utf8_lossy(&std::fs::read(&file).unwrap()).into_owned();
        let (attached, neighbours) = parse_expected(&text);

        let name = file.display();
        assert!(attached.is_subset(&view.attached) && !attached.is_empty(), "{name}: {view:?}");
        assert_eq!(view.neighbours, neighbours, "{name}");
        assert!(request_count < MAX_ROUTER_REQUESTS, "{name}: {request_count} requests");
        next_hops += view.next_hops().len();
    }
    assert!(next_hops > 0, "no recorded router has a next hop");
}

/// A value of any type, with sizes like those in an index.
fn value() -> impl Strategy<Value = SnmpValue> {
    prop_oneof![
        any::<i64>().prop_map(SnmpValue::Integer),
        any::<u32>().prop_map(|n| SnmpValue::IpAddress(n.into())),
        prop::collection::vec(any::<u8>(), 0..20).prop_map(|bytes| SnmpValue::OctetString(bytes.into())),
        prop::collection::vec(any::<u32>(), 0..30)
            .prop_map(|arcs| SnmpValue::ObjectId(oids::oid(IP_ADDRESS_PREFIX_ORIGIN).child(&arcs))),
        Just(SnmpValue::Null),
        Just(SnmpValue::EndOfMibView),
    ]
}

fn oid_in_a_router_table() -> impl Strategy<Value = Oid> {
    let root = prop::sample::select(vec![
        IP_FORWARDING,
        IP_AD_ENT_IF_INDEX,
        IP_AD_ENT_NET_MASK,
        IF_DESCR,
        neighbours::LLDP_COLUMNS[0],
        neighbours::LLDP_COLUMNS[1],
        neighbours::CDP_COLUMNS[0],
        neighbours::CDP_COLUMNS[1],
        neighbours::CDP_COLUMNS[2],
        IP_ADDRESS_PREFIX,
        IP_ROUTE_NEXT_HOP,
        IP_ROUTE_TYPE,
        IP_ROUTE_MASK,
        IP_CIDR_ROUTE_TYPE,
        INET_CIDR_ROUTE_TYPE,
        IP_NET_TO_MEDIA,
        IP_NET_TO_PHYSICAL,
    ]);
    let arc = prop_oneof![0u32..5, Just(16), 0u32..300, any::<u32>()];
    (root, prop::collection::vec(arc, 0..45)).prop_map(|(root, index)| oids::oid(root).child(&index))
}

proptest! {
    #[test]
    #[ignore = "full tier"]
    fn router_read_of_arbitrary_snmp_responses_ends_without_a_panic(
        answers in prop::collection::vec(
            (prop::collection::vec((oid_in_a_router_table(), value()), 0..12), 0u32..6, 0u32..20), 1..40),
        bulk: bool,
        silent in prop::collection::vec(any::<bool>(), 7),
    ) {
        let mut read = RouterRead::new(bulk);
        let mut request_count = 0;
        while read.poll_request().is_some() {
            let (varbinds, error_status, error_index) = answers[request_count % answers.len()].clone();
            let varbinds = varbinds.into_iter().map(|(oid, value)| VarBind { oid, value }).collect();
            let lost = silent[request_count % silent.len()] && request_count % 5 == 4;
            let error_status = if error_status < 4 { 0 } else { error_status };
            read.handle(if lost { Err(RequestMiss::Silent) } else { Ok(SnmpResponse { varbinds, error_status, error_index }) });
            request_count += 1;
            prop_assert!(request_count <= MAX_ROUTER_REQUESTS);
        }

        if let Some(view) = read.finish() {
            prop_assert!(view.attached.iter().all(|net| *net == net.trunc()));
            prop_assert!(view.routes.iter().all(|(_, next)| !next.is_unspecified()));
        }
    }

    #[test]
    fn router_read_of_an_endless_table_ends_at_the_request_limit(step in 1u32..1000) {
        let mut read = RouterRead::new(true);
        let mut request_count = 0u32;
        while let Some(request) = read.poll_request() {
            let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) = &request;
            let varbinds = oids.iter().map(|oid| VarBind {
                oid: oid.child(&[step]),
                value: SnmpValue::Integer(i64::from(step)),
            });
            read.handle(Ok(SnmpResponse { varbinds: varbinds.collect(), error_status: 0, error_index: 0 }));
            request_count += 1;
        }

        prop_assert!(request_count as usize <= MAX_ROUTER_REQUESTS);
    }
}
