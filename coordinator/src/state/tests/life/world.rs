//! The printers, routers and events of a site, and what a packet gets at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::ops::Range;

use super::meters::Meters;
use super::shape::Shape;
use super::{DAY, HOUR, START};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Habit {
    AlwaysOn,
    OffAtNight,
    OffAtWeekends,
    /// Outside its hours it answers ping, but no SNMP.
    DeepSleep,
    RarelyUsed,
}

#[derive(Clone, Debug)]
pub(super) struct Subnet {
    /// The hours by which its clocks are ahead of UTC.
    pub(super) zone: i64,
    pub(super) reports_absent_hosts: bool,
    /// Its route goes with its last port.
    pub(super) has_autostate: bool,
    /// A NAT answers every ping.
    pub(super) has_nat: bool,
    /// A firewall drops the packets of the other nodes.
    pub(super) only_node: Option<u64>,
    pub(super) printers: Vec<usize>,
    /// The printers that have an address at any time.
    pub(super) by_host: BTreeMap<u8, Vec<usize>>,
}

#[derive(Clone, Debug)]
pub(super) struct Printer {
    pub(super) subnet: usize,
    pub(super) host: u8,
    /// When it gets another address in its subnet, and which.
    pub(super) renumbered: Option<(u64, u8)>,
    /// From its delivery to its replacement.
    pub(super) life: Range<u64>,
    pub(super) habit: Habit,
    /// The times at which it answers SNMP, in order.
    pub(super) awake: Vec<Range<u64>>,
    /// While it is off, a phone has its address at these times. Some phones answer only ping.
    pub(super) phones: Vec<(Range<u64>, Reply)>,
    pub(super) uses_v3: bool,
    /// What a probe with a wrong community gets.
    pub(super) without_community: Reply,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    Community,
    Password,
    Reject,
    Drop,
    NetworkLeft,
    Unplugged,
    NodeDead,
}

/// Something that needs a person, who mends it at the end of `time`.
#[derive(Clone, Debug)]
pub(super) struct Incident {
    pub(super) fault: Fault,
    pub(super) time: Range<u64>,
    pub(super) subnets: Vec<usize>,
    pub(super) victims: BTreeSet<usize>,
    /// The dead node.
    pub(super) node: u64,
    /// A firewall that drops lets the gateway answer.
    pub(super) spares_gateway: bool,
}

/// What comes back from an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Reply {
    Printer(usize),
    RejectsLogin,
    /// An answer to SNMPv3 discovery.
    Engine,
    /// Replies to ping and on a closed port, but none to SNMP.
    PingAndPort,
    OnlyPing,
    ClosedPort,
    NoHost,
    NoRoute,
    Prohibited,
    Nothing,
}

#[derive(Debug, Default)]
pub(super) struct World {
    pub(super) seed: u64,
    pub(super) shape: Shape,
    pub(super) begins_at: u64,
    pub(super) ends_at: u64,
    pub(super) subnets: Vec<Subnet>,
    pub(super) printers: Vec<Printer>,
    pub(super) incidents: Vec<Incident>,
    /// Local days, counted from [`START`].
    pub(super) holidays: Vec<u64>,
    /// Holidays on which no printer of the site is on.
    pub(super) closure: Range<u64>,
    /// Printers that are off because their users are at home.
    pub(super) at_home: Vec<(Range<u64>, usize)>,
    /// With the subnet; `None` for the site's core router.
    pub(super) router_restarts: Vec<(Range<u64>, Option<usize>)>,
    pub(super) pauses: Vec<Range<u64>>,
    pub(super) fail_overs: Vec<u64>,
    /// With the node, which is drained and stopped.
    pub(super) patches: Vec<(Range<u64>, u64)>,
    pub(super) meters: Meters,
}

pub(super) const GATEWAY_HOST: u8 = 1;

impl Subnet {
    /// The time at which a local day begins.
    pub(super) fn midnight(&self, day: u64) -> u64 {
        (START + day * DAY).saturating_add_signed(-self.zone * HOUR as i64)
    }

    pub(super) fn day_at(&self, at: u64) -> u64 {
        at.saturating_sub(self.midnight(0)) / DAY
    }
}

impl Printer {
    pub(super) fn host_at(&self, at: u64) -> u8 {
        self.renumbered.filter(|(since, _)| *since <= at).map_or(self.host, |(_, host)| host)
    }

    /// The first time of being awake that has not ended at `at`.
    pub(super) fn next_awake(&self, at: u64) -> Option<&Range<u64>> {
        self.awake.get(self.awake.partition_point(|awake| awake.end <= at))
    }

    pub(super) fn is_awake(&self, at: u64) -> bool {
        self.next_awake(at).is_some_and(|awake| awake.start <= at)
    }
}

impl World {
    pub(super) fn address(subnet: usize, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 1 + (subnet / 256) as u8, subnet as u8, host)
    }

    pub(super) fn subnet_of(ip: Ipv4Addr) -> usize {
        usize::from(ip.octets()[1] - 1) * 256 + usize::from(ip.octets()[2])
    }

    pub(super) fn prefix(subnet: usize) -> String {
        format!("{}/24", World::address(subnet, 0))
    }

    pub(super) fn is_paused(&self, at: u64) -> bool {
        self.pauses.iter().any(|pause| pause.contains(&at))
    }

    pub(super) fn is_drained(&self, node: u64, at: u64) -> bool {
        self.patches.iter().any(|(time, patched)| *patched == node && time.contains(&at))
    }

    pub(super) fn is_alive(&self, node: u64, at: u64) -> bool {
        !self.is_drained(node, at) && !self.active(at).any(|incident| incident.node == node)
    }

    fn active(&self, at: u64) -> impl Iterator<Item = &Incident> {
        self.incidents.iter().filter(move |incident| incident.time.contains(&at))
    }

    fn has(&self, fault: Fault, printer: usize, at: u64) -> bool {
        self.active(at).any(|incident| incident.fault == fault && incident.victims.contains(&printer))
    }

    /// The number of the credential that a printer accepts. Each mended change adds one to the settings.
    pub(super) fn credential(&self, printer: usize, at: u64) -> u32 {
        let is_mended = |incident: &&Incident| {
            matches!(incident.fault, Fault::Community | Fault::Password)
                && incident.time.end <= at
                && incident.victims.contains(&printer)
        };
        1 + self.incidents.iter().filter(is_mended).count() as u32
    }

    /// What a node gets from an address, without the pings that a NAT answers.
    pub(super) fn reply(&self, node: u64, ip: Ipv4Addr, at: u64) -> Reply {
        let number = World::subnet_of(ip);
        let host = ip.octets()[3];
        let subnet = &self.subnets[number];
        if let Some(reply) = self.stopped_on_the_way(node, number, host, at) {
            return reply;
        }

        let there = subnet
            .by_host
            .get(&host)
            .into_iter()
            .flatten()
            .filter(|printer| self.printers[**printer].host_at(at) == host);
        if let Some(reply) = there.into_iter().find_map(|printer| self.reply_of(*printer, at)) {
            return reply;
        }

        if subnet.has_autostate && subnet.printers.iter().all(|printer| self.reply_of(*printer, at).is_none())
        {
            Reply::NoRoute
        } else if host == GATEWAY_HOST {
            Reply::ClosedPort
        } else if subnet.reports_absent_hosts {
            Reply::NoHost
        } else {
            Reply::Nothing
        }
    }

    pub(super) fn stopped_on_the_way(&self, node: u64, subnet: usize, host: u8, at: u64) -> Option<Reply> {
        let is_restarting = |(time, behind): &(Range<u64>, Option<usize>)| {
            time.contains(&at) && behind.is_none_or(|behind| behind == subnet)
        };
        if self.router_restarts.iter().any(is_restarting) {
            return Some(Reply::NoRoute);
        }
        if self.subnets[subnet].only_node.is_some_and(|only| only != node) {
            return Some(Reply::Nothing);
        }

        self.active(at).filter(|incident| incident.subnets.contains(&subnet)).find_map(|incident| {
            match incident.fault {
                Fault::Reject => Some(Reply::Prohibited),
                Fault::NetworkLeft => Some(Reply::NoRoute),
                Fault::Drop if !(incident.spares_gateway && host == GATEWAY_HOST) => Some(Reply::Nothing),
                _ => None,
            }
        })
    }

    /// `None` if nothing is at the printer's address.
    fn reply_of(&self, number: usize, at: u64) -> Option<Reply> {
        let printer = &self.printers[number];
        if !printer.life.contains(&at) || self.has(Fault::Unplugged, number, at) {
            return None;
        }

        if !printer.is_awake(at) {
            let phone = printer.phones.iter().find(|(time, _)| time.contains(&at)).map(|(_, reply)| *reply);
            return phone.or((printer.habit == Habit::DeepSleep).then_some(Reply::OnlyPing));
        }
        Some(if self.has(Fault::Password, number, at) {
            Reply::RejectsLogin
        } else if self.has(Fault::Community, number, at) {
            printer.without_community
        } else {
            Reply::Printer(number)
        })
    }
}
