//! MAC addresses, device endpoints, and the scan targets that an operator types.
//!
//! An endpoint is a socket address. If one SNMP agent serves several printers, each but the first has its
//! hrDeviceIndex appended (`10.0.0.5:161#2`), so that an endpoint always names one device.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use ipnet::{IpNet, Ipv4Net, Ipv4Subnets, Ipv6Net};
use serde::{Serialize, Serializer};

use crate::input::HostPort;

/// An EUI-48 hardware address that can tell devices apart.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Mac([u8; 6]);

impl Mac {
    /// Takes six bytes, as ifPhysAddress gives them. Returns `None` for all zeros, all ones and group addresses, which
    /// identify no device.
    pub fn new(bytes: &[u8]) -> Option<Mac> {
        let bytes: [u8; 6] = bytes.try_into().ok()?;
        let is_group = bytes[0] & 1 == 1;
        (!is_group && bytes != [0; 6]).then_some(Mac(bytes))
    }

    pub fn octets(self) -> [u8; 6] {
        self.0
    }
}

impl fmt::Display for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, g] = self.0;
        write!(f, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{g:02x}")
    }
}

impl fmt::Debug for Mac {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Serialize for Mac {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// A text that is not a valid hardware address.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("`{0}` is not a hardware address: expected six bytes in hexadecimal")]
pub struct BadMac(String);

impl FromStr for Mac {
    type Err = BadMac;

    /// Accepts colons, dashes, dots, spaces or nothing between the digits.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let invalid = || BadMac(text.to_owned());
        let digits: String = text.chars().filter(|c| !matches!(c, ':' | '-' | '.' | ' ')).collect();
        if digits.len() != 12 || !digits.is_ascii() {
            return Err(invalid());
        }

        let bytes: Option<Vec<u8>> =
            (0..12).step_by(2).map(|i| u8::from_str_radix(&digits[i..i + 2], 16).ok()).collect();
        bytes.and_then(|bytes| Mac::new(&bytes)).ok_or_else(invalid)
    }
}

/// Where an operator wants to look for devices: a prefix, a range or one address, with an optional port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanTarget {
    /// `10.1.0.0/16`, as typed, so host bits may be set. The network and broadcast addresses of IPv4 prefixes up to
    /// /30 are not hosts.
    Prefix(IpNet, Option<u16>),
    /// `10.1.0.5-10.1.0.90` or `10.1.0.5-90`, both ends included.
    Range(Ipv4Addr, Ipv4Addr, Option<u16>),
    Host(IpAddr, Option<u16>),
}

/// Addresses that are never contacted. Written in any form of a target, but without a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion(pub Vec<IpNet>);

impl FromStr for Exclusion {
    type Err = BadTarget;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // An IPv6 prefix of any size may be excluded, even one that is too large to sweep.
        if let Ok(net) = text.parse::<IpNet>() {
            return Ok(Exclusion(vec![canonical(net).trunc()]));
        }

        let target: ScanTarget = text.parse()?;
        if target.port().is_some() {
            return Err(BadTarget::Port(text.to_owned()));
        }

        Ok(Exclusion(match target {
            ScanTarget::Prefix(net, _) => vec![net.trunc()],
            ScanTarget::Range(first, last, _) => Ipv4Subnets::new(first, last, 0).map(IpNet::V4).collect(),
            ScanTarget::Host(host, _) => vec![host.into()],
        }))
    }
}

/// Why a text is not a valid target.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum BadTarget {
    /// Not one of the three forms.
    #[error("`{0}` is not a target: expected 10.1.0.0/24, 10.1.0.5-90, 10.1.0.5 or one of them with :PORT")]
    Form(String),
    /// Like `Form`, for a text that looks like IPv6.
    #[error(
        "`{0}` is not a target: expected an IPv6 address such as fd00::5, with a port [fd00::5]:161, or a prefix such as \
         fd00::/120; IPv6 ranges and zone ids (%eth0) are not possible"
    )]
    FormV6(String),
    /// A netmask without an address before it.
    #[error(
        "`{0}` is a netmask, not a target: write it with its network, such as 10.1.0.0/24 or 10.1.0.0/255.255.255.0"
    )]
    LoneMask(String),
    /// A mask with gaps, or one that means different things as a netmask and as a wildcard mask.
    #[error("`{0}` has no clear netmask: write the prefix length, such as 10.1.0.0/24")]
    Mask(String),
    /// A line with an address after a leading semicolon.
    #[error("`{0}` may be a comment or a target: remove the `;`, or start the comment with `#`")]
    Semicolon(String),
    /// The heading of a table of networks, with nothing below it.
    #[error("the table has no rows below its heading “{0}”: export it again with its networks")]
    NoRows(String),
    /// Port 0 is reserved (RFC 6335 section 6).
    #[error("`{0}` names port 0: ports go from 1 to 65535")]
    NoPort(String),
    /// An exclusion with a port.
    #[error("`{0}` names a port: an exclusion covers all ports; leave the port out")]
    Port(String),
    #[error("`{0}` is an empty range: the end lies before the start")]
    EmptyRange(String),
    /// An IPv6 prefix that is too large to sweep.
    #[error(
        "`{0}` holds too many addresses to sweep: name IPv6 hosts one by one, or a prefix of /116 or longer"
    )]
    TooLarge(String),
}

/// Converts an IPv4-mapped IPv6 prefix (`::ffff:10.1.0.0/112`, RFC 4291 section 2.5.5.2) to its IPv4 prefix. Returns
/// any other prefix unchanged.
pub fn canonical(net: IpNet) -> IpNet {
    let IpNet::V6(mapped) = net else { return net };
    let v4 = mapped.addr().to_ipv4_mapped().zip(mapped.prefix_len().checked_sub(96));
    v4.and_then(|(addr, len)| Ipv4Net::new(addr, len).ok()).map_or(net, IpNet::V4)
}

/// Addresses that no host can have, each with a description (RFC 1122 section 3.2.1.3, RFC 4291 section 2.4).
pub const NON_HOST_PREFIXES: [(IpNet, &str); 5] = [
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 32)), "the unspecified address"),
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::BROADCAST, 32)), "the broadcast address"),
    (IpNet::V4(Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 4)), "reserved for multicast"),
    (IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::UNSPECIFIED, 128)), "the unspecified address"),
    (IpNet::V6(Ipv6Net::new_assert(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0), 8)), "reserved for multicast"),
];

/// Checks that hosts can have addresses of this prefix. The error says why not.
pub fn has_hosts(net: IpNet) -> Result<(), String> {
    match NON_HOST_PREFIXES.iter().find(|(reserved, _)| reserved.contains(&net)) {
        Some((_, what)) => Err(format!("{net} is {what}: no host has it")),
        None => Ok(()),
    }
}

/// The largest IPv6 prefix that is swept address by address: 4,096 of them.
pub const MIN_V6_PREFIX: u8 = 116;

impl ScanTarget {
    /// The host addresses, in order.
    pub fn hosts(&self) -> Box<dyn Iterator<Item = IpAddr> + Send> {
        match *self {
            ScanTarget::Prefix(net, _) => Box::new(net.hosts()),
            ScanTarget::Range(first, last, _) => {
                Box::new((u32::from(first)..=u32::from(last)).map(|n| IpAddr::V4(Ipv4Addr::from(n))))
            }
            ScanTarget::Host(host, _) => Box::new(std::iter::once(host)),
        }
    }

    /// How many addresses [`Self::hosts`] yields.
    pub fn count(&self) -> u64 {
        match *self {
            ScanTarget::Prefix(IpNet::V4(net), _) => {
                let all = 1u64 << (32 - net.prefix_len());
                if net.prefix_len() >= 31 { all } else { all - 2 }
            }
            ScanTarget::Prefix(IpNet::V6(net), _) => 1u64 << (128 - net.prefix_len()).min(63),
            ScanTarget::Range(first, last, _) => u64::from(u32::from(last) - u32::from(first)) + 1,
            ScanTarget::Host(..) => 1,
        }
    }

    pub fn port(&self) -> Option<u16> {
        match *self {
            ScanTarget::Prefix(_, port) | ScanTarget::Range(_, _, port) | ScanTarget::Host(_, port) => port,
        }
    }
}

impl FromStr for ScanTarget {
    type Err = BadTarget;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad_form = || match looks_like_v6(text) {
            true => BadTarget::FormV6(text.to_owned()),
            false => BadTarget::Form(text.to_owned()),
        };
        let check_port =
            |port: u16| if port > 0 { Ok(port) } else { Err(BadTarget::NoPort(text.to_owned())) };

        if let Ok(addr) = text.parse::<SocketAddr>() {
            if matches!(addr, SocketAddr::V6(addr) if addr.scope_id() > 0) {
                return Err(bad_form());
            }
            return Ok(ScanTarget::Host(addr.ip().to_canonical(), Some(check_port(addr.port())?)));
        }
        if let Ok(host) = text.parse::<IpAddr>() {
            return Ok(ScanTarget::Host(host.to_canonical(), None));
        }
        if let Ok(net) = text.parse::<IpNet>() {
            return prefix_target(net, None, text);
        }

        let HostPort { host: body, port } = HostPort::split(text);
        let port = match port {
            Some(port) => Some(check_port(port.parse().map_err(|_| bad_form())?)?),
            // Nodes of earlier releases cannot read an IPv6 prefix that has brackets but no port.
            None if body.contains(':') => return Err(bad_form()),
            None => None,
        };
        if let Ok(net) = body.trim_start_matches('[').trim_end_matches(']').parse::<IpNet>() {
            return prefix_target(net, port, text);
        }

        let (first, last) = body.split_once('-').ok_or_else(bad_form)?;
        let first: Ipv4Addr = first.parse().map_err(|_| bad_form())?;
        let last: Ipv4Addr = match last.parse::<u8>() {
            Ok(octet) => {
                let [a, b, c, _] = first.octets();
                Ipv4Addr::new(a, b, c, octet)
            }
            Err(_) => last.parse().map_err(|_| bad_form())?,
        };
        if last < first {
            return Err(BadTarget::EmptyRange(text.to_owned()));
        }
        Ok(ScanTarget::Range(first, last, port))
    }
}

/// Parses a device's address, as rows and observations store it, into a socket address and an hrDeviceIndex (RFC
/// 2790). If one SNMP agent, such as a print server, serves several printers, each but the first has its index
/// appended: `10.0.0.5:161#2`. The first or only printer gets 0.
pub fn parse_endpoint(address: &str) -> Option<(SocketAddr, u32)> {
    let (addr, index) = address.split_once('#').unwrap_or((address, "0"));
    addr.parse().ok().zip(index.parse().ok())
}

/// The socket address of an endpoint, without the index.
pub fn socket(address: &str) -> Option<SocketAddr> {
    parse_endpoint(address).map(|(addr, _)| addr)
}

/// Formats the text that [`parse_endpoint`] parses.
pub fn format_endpoint(addr: SocketAddr, index: u32) -> String {
    if index == 0 { addr.to_string() } else { format!("{addr}#{index}") }
}

/// Whether an invalid target was meant as IPv6. An IPv4 target has at most one colon, before the port.
pub fn looks_like_v6(text: &str) -> bool {
    text.matches(':').count() > 1
}

fn prefix_target(net: IpNet, port: Option<u16>, text: &str) -> Result<ScanTarget, BadTarget> {
    match canonical(net) {
        IpNet::V6(v6) if v6.prefix_len() < MIN_V6_PREFIX => Err(BadTarget::TooLarge(text.to_owned())),
        net => Ok(ScanTarget::Prefix(net, port)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn endpoint_with_a_printer_index_round_trips() {
        for (text, index) in [("10.0.0.5:161", 0), ("10.0.0.5:161#2", 2), ("[fd00::7]:161#1281", 1281)] {
            let (at, found) = parse_endpoint(text).unwrap();
            assert_eq!((found, socket(text), format_endpoint(at, found).as_str()), (index, Some(at), text));
        }

        assert!(
            ["", "10.0.0.5", "10.0.0.5:161#", "10.0.0.5:161#x"]
                .iter()
                .all(|text| parse_endpoint(text).is_none())
        );
    }

    #[test]
    fn every_scan_target_form_parses_and_invalid_ones_are_refused() {
        let count = |text: &str| text.parse::<ScanTarget>().unwrap().count();
        assert_eq!(count("127.2.0.0/24"), 254);
        assert_eq!(count("127.2.0.0/24:1161"), 254);
        assert_eq!(count("127.2.0.0/31"), 2);
        assert_eq!(count("127.2.0.7"), 1);
        assert_eq!(count("127.2.0.7-9"), 3);
        assert_eq!(count("127.2.0.250-127.2.1.5:161"), 12);
        assert_eq!("127.2.0.7:1161".parse::<ScanTarget>().unwrap().port(), Some(1161));
        assert_eq!("[fd00::7]:1161".parse::<ScanTarget>().unwrap().port(), Some(1161));

        for bad in ["", "x", "10.0.0.0/33", "10.0.0.9-3", "10.0.0.1:99999", "fd00::/64", "10.0.0.1-x"] {
            assert!(bad.parse::<ScanTarget>().is_err(), "{bad}");
        }
        for bad in ["fe80::5%eth0", "[fe80::5%2]:161", "[fd00::1]", "fd00::1-fd00::9", "fd00::1-9"] {
            assert_eq!(bad.parse::<ScanTarget>(), Err(BadTarget::FormV6(bad.to_owned())));
        }
        for port_zero in ["10.0.0.1:0", "[fd00::7]:0", "10.0.0.0/24:0", "10.0.0.5-9:0"] {
            assert_eq!(port_zero.parse::<ScanTarget>(), Err(BadTarget::NoPort(port_zero.to_owned())));
        }
    }

    #[test]
    fn ipv4_mapped_address_parses_as_the_ipv4_address() {
        let assert_same = |mapped: &str, plain: &str| {
            assert_eq!(mapped.parse::<ScanTarget>(), plain.parse::<ScanTarget>());
            assert_eq!(mapped.parse::<Exclusion>(), plain.parse::<Exclusion>());
        };
        assert_same("::ffff:127.2.0.7", "127.2.0.7");
        assert_same("::ffff:127.2.0.0/120", "127.2.0.0/24");
        assert_eq!("[::ffff:127.2.0.7]:161".parse::<ScanTarget>(), "127.2.0.7:161".parse::<ScanTarget>());

        for other in ["::/0", "::ffff:0.0.0.0/95", "fd00::7/128", "127.2.0.0/24"] {
            assert_eq!(canonical(other.parse().unwrap()).to_string(), other);
        }
    }

    #[test]
    fn multicast_broadcast_and_unspecified_addresses_count_as_having_no_hosts() {
        for (net, what) in [
            ("224.0.0.0/28", "multicast"),
            ("255.255.255.255/32", "broadcast"),
            ("0.0.0.0/32", "unspecified"),
            ("::/128", "unspecified"),
            ("ff02::/120", "multicast"),
        ] {
            let error = has_hosts(net.parse().unwrap()).unwrap_err();
            assert!(error.starts_with(net) && error.contains(what), "{error}");
        }

        for net in ["0.0.0.0/0", "10.0.0.0/8", "223.255.255.0/24", "255.255.255.254/31", "fe80::/64"] {
            assert!(has_hosts(net.parse().unwrap()).is_ok(), "{net}");
        }
    }

    #[test]
    fn scan_exclusion_parses_from_an_address_range_or_prefix_but_not_with_a_port() {
        let nets = |text: &str| {
            let Exclusion(nets) = text.parse().unwrap();
            nets.iter().map(ToString::to_string).collect::<Vec<_>>()
        };
        assert_eq!(nets("127.2.0.9/24"), ["127.2.0.0/24"]);
        assert_eq!(nets("127.2.0.7"), ["127.2.0.7/32"]);
        assert_eq!(nets("127.2.0.7-10"), ["127.2.0.7/32", "127.2.0.8/31", "127.2.0.10/32"]);
        assert_eq!(nets("fd00::/64"), ["fd00::/64"], "no sweep, so no bound");

        assert_eq!("127.2.0.7:161".parse::<Exclusion>(), Err(BadTarget::Port("127.2.0.7:161".to_owned())));
        assert!("x".parse::<Exclusion>().is_err());
    }

    #[test]
    fn all_zero_broadcast_and_malformed_mac_addresses_are_refused() {
        assert_eq!("00-20-6B-4A-F3-25".parse::<Mac>().unwrap().to_string(), "00:20:6b:4a:f3:25");
        assert!(Mac::new(&[0; 6]).is_none());
        assert!(Mac::new(&[0xff; 6]).is_none());
        assert!("00:20:6b:4a:f3".parse::<Mac>().is_err());
        assert!("äöüäöü".parse::<Mac>().is_err());
    }

    proptest! {
        #[test]
        fn parsing_arbitrary_text_as_a_scan_target_or_mac_never_panics(text in "\\PC{0,40}") {
            let _ = text.parse::<ScanTarget>();
            let _ = text.parse::<Mac>();
        }

        #[test]
        fn scan_target_address_count_equals_the_number_of_hosts_it_yields(a in any::<u32>(), len in 20u8..=32) {
            let net = ipnet::Ipv4Net::new(Ipv4Addr::from(a), len).unwrap();
            let target = ScanTarget::Prefix(IpNet::V4(net.trunc()), None);
            prop_assert_eq!(target.count(), target.hosts().count() as u64);
        }
    }
}
