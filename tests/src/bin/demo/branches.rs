//! The demo's branch offices: a few printers in all of 127.0.0.0/8, in networks that the settings do not name.
//!
//! On loopback every address answers by ICMP, so only SNMP shows life. Each network therefore has a device at its
//! gateway's address.

use std::net::Ipv4Addr;

use quire_tests::fleet::FleetSpec;
use socket2::{Domain, Protocol, Socket, Type};

/// The item of `segments` that contains the branches.
pub(crate) const SEGMENT: &str = r#"{ prefix = "127.0.0.0/8", confirm_large = true, name = "Branches" }"#;

/// The branches' own community, which the settings list after that of the head office.
const COMMUNITY: &str = "branches-ro";

/// Each branch's second octet, and how many of [`THIRD_OCTETS`] it uses.
const BRANCHES: [(u8, usize); 14] = [
    (10, 6),
    (11, 3),
    (12, 2),
    (20, 4),
    (21, 2),
    (40, 1),
    (50, 3),
    (51, 1),
    (100, 4),
    (101, 2),
    (102, 1),
    (150, 1),
    (200, 2),
    (201, 1),
];

/// The numbering that all branches share.
const THIRD_OCTETS: [u8; 6] = [10, 11, 20, 12, 30, 110];

const PRINTERS_PER_NETWORK: u8 = 2;

/// The `[[snmp]]` entries of both communities.
pub(crate) fn credentials() -> String {
    let entry = |community: &str| format!("[[snmp]]\nversion = \"2c\"\ncommunity = \"{community}\"\n");
    entry(&FleetSpec::default().community) + entry(COMMUNITY).as_str()
}

fn may_ping() -> bool {
    [Type::DGRAM, Type::RAW]
        .into_iter()
        .any(|kind| Socket::new(Domain::IPV4, kind, Some(Protocol::ICMPV4)).is_ok())
}

/// The branches' devices. They leave out the /16 of the head office, and answer like its devices.
pub(crate) fn fleet_spec(head_office: &FleetSpec) -> FleetSpec {
    let networks_of = |(second, count): (u8, usize)| {
        THIRD_OCTETS.into_iter().take(count).map(move |third| Ipv4Addr::new(127, second, third, 0))
    };
    let branches = BRANCHES.into_iter().filter(|(second, _)| *second != head_office.base.octets()[1]);
    let networks = Vec::from_iter(branches.flat_map(networks_of));

    FleetSpec {
        base: Ipv4Addr::LOCALHOST,
        printers: networks.len() * usize::from(PRINTERS_PER_NETWORK),
        others: networks.len(),
        per_net: PRINTERS_PER_NETWORK + 1,
        networks,
        seed: head_office.seed + 1,
        // Without ping, a second community waits for the second pass, which is hours away.
        community: if may_ping() { COMMUNITY.to_owned() } else { head_office.community.clone() },
        ..head_office.clone()
    }
}
