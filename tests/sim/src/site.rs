//! The site's address ranges and printers, and the table of which node reaches them, over how many hops.
//!
//! All of it follows from the seed, and changes only by [`SiteStage`]: some ranges are switched on and some firewalls are
//! installed during the faults, and the *late* ranges are switched on after them, so that a healthy cluster has printers to find.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::LazyLock;

use ipnet::{IpNet, Ipv4Net};
use parking_lot::Mutex;
use quire_coordinator::network::ip_set::IpSet;
use quire_proto::oid::Oid;
use quire_snmp::simulated::{AgentReply, MibAgent, MibValue};
use quire_snmp::{AuthProtocol, Credential, KeyExtension, UsmConfig};

use crate::node::raft::digest;
use crate::runtime::elapsed;

/// The number of small networks. Each is one unit.
pub const SMALL_NETWORKS: u8 = 5;
/// A network that is cut into blocks of two ranges. The settings exclude all but the first addresses of a few ranges.
pub const LARGE_NETWORK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(10, 64, 0, 0), 15);
/// The second and third octets of those ranges.
const SEARCHED_RANGES: [(u8, u8); 6] = [(64, 0), (64, 1), (64, 2), (64, 3), (65, 0), (65, 1)];
const SEARCHED_PREFIX_LEN: u8 = 28;

/// The last octets that may have a printer. The last of them needs an SNMPv3 user.
pub const PRINTER_HOSTS: [u8; 3] = [3, 7, 11];
const GATEWAY_HOST: u8 = 1;

pub const USERS: [&str; 2] = ["user0", "user1"];
pub const PASSWORD: &str = "correct horse";

static CREDENTIALS: LazyLock<[Credential; 2]> = LazyLock::new(|| {
    USERS.map(|user| {
        let auth = Some((AuthProtocol::Sha1, PASSWORD));
        let config =
            UsmConfig { user, auth, privacy: None, extension: KeyExtension::Blumenthal, context: "" };
        Credential::v3(config).expect("a valid user")
    })
});

/// What happens to a node's packets on their way to an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PathFilter {
    Open,
    Drops,
    /// A firewall answers with ICMP.
    Prohibits,
    PassesOnlyPing,
    /// The node's kernel has no route.
    NoRoute,
}

#[derive(Clone, Copy, Debug)]
pub struct SimPath {
    /// The routers on the way.
    pub hops: u8,
    pub filter: PathFilter,
}

/// A printer. Its identity is fixed, and its page count grows with time.
pub struct SimPrinter {
    serial: String,
    /// The index of the only SNMPv3 user that it accepts; `None` if it answers to the community.
    pub user: Option<usize>,
    /// It has an access list, and ignores some nodes.
    is_selective: bool,
    /// Its meter has a source of its own, which some nodes do not get.
    has_second_source: bool,
}

/// The stages of a site, in their order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteStage {
    Initial,
    DuringFaults,
    AfterFaults,
}

pub struct SimSite {
    seed: u64,
    pub printers: BTreeMap<Ipv4Addr, SimPrinter>,
    stage: Mutex<SiteStage>,
}

#[must_use]
pub fn small_network(number: u8) -> Ipv4Net {
    Ipv4Net::new_assert(Ipv4Addr::new(10, number, 0, 0), SEARCHED_PREFIX_LEN)
}

/// The parts of the large network that are never searched, so that a run needs few packets.
#[must_use]
pub fn unsearched_parts() -> Vec<IpNet> {
    let first_addresses = |range: Ipv4Net| Ipv4Net::new_assert(range.addr(), SEARCHED_PREFIX_LEN).into();
    let searched: Vec<IpNet> = ranges().map(first_addresses).collect();

    let mut rest = Vec::new();
    IpSet::of(&searched).subtract_from(LARGE_NETWORK.into(), &mut rest);
    rest
}

fn ranges() -> impl Iterator<Item = Ipv4Net> {
    let large =
        SEARCHED_RANGES.map(|(second, third)| Ipv4Net::new_assert(Ipv4Addr::new(10, second, third, 0), 24));
    (1..=SMALL_NETWORKS).map(small_network).chain(large)
}

/// The stage at which the hosts in the range of `ip` are switched on.
fn first_stage(seed: u64, ip: Ipv4Addr) -> SiteStage {
    match digest(&(seed, host_beside(ip, 0), "late")) % 3 {
        0 => SiteStage::AfterFaults,
        1 => SiteStage::DuringFaults,
        _ => SiteStage::Initial,
    }
}

/// The address with this last octet in the range of `ip`.
#[must_use]
pub fn host_beside(ip: Ipv4Addr, host: u8) -> Ipv4Addr {
    let [first, second, third, _] = ip.octets();
    Ipv4Addr::new(first, second, third, host)
}

impl SimSite {
    #[must_use]
    pub fn new(seed: u64) -> SimSite {
        let mut printers = BTreeMap::new();
        for range in ranges() {
            let is_empty =
                LARGE_NETWORK.contains(&range) && digest(&(seed, range, "empty")).is_multiple_of(3);
            for host in PRINTER_HOSTS {
                let ip = host_beside(range.addr(), host);
                let draw = |subject: &str| digest(&(seed, ip, subject));
                if is_empty || draw("absent").is_multiple_of(3) {
                    continue;
                }

                let is_initial = first_stage(seed, ip) == SiteStage::Initial;
                let printer = SimPrinter {
                    serial: format!("SIM{:08X}", ip.to_bits()),
                    user: (host == PRINTER_HOSTS[2]).then(|| draw("user") as usize % USERS.len()),
                    is_selective: draw("selective").is_multiple_of(if is_initial { 8 } else { 3 }),
                    has_second_source: draw("second source").is_multiple_of(if is_initial { 4 } else { 2 }),
                };
                printers.insert(ip, printer);
            }
        }
        SimSite { seed, printers, stage: Mutex::new(SiteStage::Initial) }
    }

    pub fn advance_to(&self, stage: SiteStage) {
        *self.stage.lock() = stage;
    }

    #[must_use]
    pub fn has_reached(&self, stage: SiteStage) -> bool {
        *self.stage.lock() >= stage
    }

    #[must_use]
    pub fn is_late(&self, ip: Ipv4Addr) -> bool {
        first_stage(self.seed, ip) == SiteStage::AfterFaults
    }

    fn is_on(&self, ip: Ipv4Addr) -> bool {
        self.has_reached(first_stage(self.seed, ip))
    }

    /// The printer at an address, if it is switched on.
    #[must_use]
    pub fn printer(&self, ip: Ipv4Addr) -> Option<&SimPrinter> {
        self.printers.get(&ip).filter(|_| self.is_on(ip))
    }

    /// Whether the node with this name gets a printer's meter.
    #[must_use]
    pub fn gets_meter(&self, node: &str, ip: Ipv4Addr) -> bool {
        let has_second_source = self.printers.get(&ip).is_some_and(|printer| printer.has_second_source);
        !has_second_source || digest(&(self.seed, node, ip, "source")).is_multiple_of(2)
    }

    /// The path from the node with this name to an address. Half of the ranges have a firewall, which stops half of the
    /// nodes outside. Half of the firewalls are installed during the faults.
    #[must_use]
    pub fn path(&self, node: &str, ip: Ipv4Addr) -> SimPath {
        let range = host_beside(ip, 0);
        let draw = |subject: &str| digest(&(self.seed, node, range, subject));
        let hops = [0, 1, 1, 1, 1, 2, 2, 2, 4, 4][draw("hops") as usize % 10];

        let firewall = match digest(&(self.seed, range, "firewall")) % 8 {
            0 if !LARGE_NETWORK.contains(&ip) => PathFilter::NoRoute,
            0 | 1 => PathFilter::Drops,
            2 => PathFilter::Prohibits,
            3 => PathFilter::PassesOnlyPing,
            _ => PathFilter::Open,
        };
        let is_added =
            firewall != PathFilter::NoRoute && digest(&(self.seed, range, "added")).is_multiple_of(2);
        let is_installed =
            firewall != PathFilter::Open && (!is_added || self.has_reached(SiteStage::DuringFaults));
        if is_installed && hops > 0 && draw("stopped").is_multiple_of(2) {
            return SimPath { hops, filter: firewall };
        }

        let is_selective = self.printers.get(&ip).is_some_and(|printer| printer.is_selective);
        let is_ignored = is_selective && digest(&(self.seed, node, ip)).is_multiple_of(2);
        SimPath { hops, filter: if is_ignored { PathFilter::PassesOnlyPing } else { PathFilter::Open } }
    }

    #[must_use]
    pub fn has_route(&self, node: &str, network: IpNet) -> bool {
        matches!(network.addr(), IpAddr::V4(ip) if self.path(node, ip).filter != PathFilter::NoRoute)
    }

    /// The ranges that a node is attached to.
    #[must_use]
    pub fn links(&self, node: &str) -> Vec<IpNet> {
        ranges().filter(|range| self.path(node, range.addr()).hops == 0).map(IpNet::V4).collect()
    }

    /// Whether an address has a printer, or a gateway that answers. A quarter of the gateways do not.
    #[must_use]
    pub fn has_host(&self, ip: Ipv4Addr) -> bool {
        let is_gateway = ip == host_beside(ip, GATEWAY_HOST);
        let has_gateway = is_gateway && !digest(&(self.seed, ip)).is_multiple_of(4);
        self.is_on(ip) && (self.printers.contains_key(&ip) || has_gateway)
    }
}

impl SimPrinter {
    /// The reply to an SNMP datagram at the current time.
    #[must_use]
    pub fn answer(&self, datagram: &[u8], with_meter: bool) -> Option<AgentReply> {
        let uptime_seconds = elapsed().as_secs() as u32;
        let mib_2 = Oid::new(&[1, 3, 6, 1, 2, 1]);
        // sysDescr, prtGeneralSerialNumber, prtMarkerCounterUnit (impressions) and prtMarkerLifeCount.
        let objects = [
            (mib_2.child(&[1, 1, 0]), MibValue::Text("Simulated printer".to_owned())),
            (mib_2.child(&[43, 5, 1, 1, 17, 1]), MibValue::Text(self.serial.clone())),
            (mib_2.child(&[43, 10, 2, 1, 3, 1, 1]), MibValue::Integer(7)),
            (mib_2.child(&[43, 10, 2, 1, 4, 1, 1]), MibValue::Counter(1_000 + uptime_seconds / 7)),
        ];

        let user = self.user.map(|index| &CREDENTIALS[index]);
        let objects = if with_meter { &objects[..] } else { &objects[..3] };
        MibAgent { objects, user, engine_id: self.serial.as_bytes(), uptime_seconds }.answer(datagram)
    }
}
