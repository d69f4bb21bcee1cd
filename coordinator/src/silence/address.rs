//! The cause of an address's silence, from what came back to each node, and its wording.

use quire_proto::cluster::AddressEvidence;
use quire_proto::cluster::address_evidence::Reply;
use quire_proto::why_cause::WhyCause;

/// What one node got from one address.
#[derive(Clone, Debug)]
pub struct NodeEvidence {
    pub node: String,
    /// The error says why the node did not probe.
    pub evidence: Result<AddressEvidence, String>,
    pub hears_icmp: bool,
}

/// What is known about the other addresses of the range.
#[derive(Clone, Copy, Debug, Default)]
pub struct NeighbourEvidence {
    /// Some answer SNMP, so no firewall closes the whole range.
    pub has_agents: bool,
    /// Its router reports absent hosts.
    pub reports_absent_hosts: bool,
    /// One of them, perhaps its gateway, has answered a probe just now. So the way there works.
    pub has_live_host: bool,
    /// One that is no gateway has answered. A router answers for itself also where it has no route.
    pub has_other_host: bool,
}

impl NeighbourEvidence {
    /// Whether packets get past the range's router, or it asks for hosts there by ARP.
    pub(super) fn has_route(self) -> bool {
        self.has_other_host || self.reports_absent_hosts
    }
}

/// Of the nodes' causes, the first in this order holds: that node's packets got furthest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SilenceCause {
    PrinterAnswers,
    DeviceAnswers,
    OnlyEngineAnswers,
    SnmpOff,
    IgnoresSnmp,
    RangeIgnoresSnmp,
    Absent,
    AbsentOrUnreachable,
    Rejected,
    OnlyPing,
    HostDropped,
    NoRoute,
    AbsentOrDropped,
    RangeDropped,
    Unknown,
    NotSent,
}

impl SilenceCause {
    /// `None` if no node has probed.
    pub fn of(nodes: &[NodeEvidence], range: NeighbourEvidence) -> Option<Self> {
        nodes.iter().filter_map(|node| node.cause(range)).min()
    }

    /// The API's `cause`.
    pub fn word(self) -> WhyCause {
        match self {
            Self::PrinterAnswers | Self::DeviceAnswers => WhyCause::Answers,
            Self::OnlyEngineAnswers | Self::IgnoresSnmp => WhyCause::OtherCommunity,
            Self::RangeIgnoresSnmp => WhyCause::FirewallOrCommunity,
            Self::SnmpOff => WhyCause::SnmpOff,
            Self::Absent => WhyCause::SwitchedOff,
            Self::AbsentOrUnreachable => WhyCause::OffOrNoRoute,
            Self::AbsentOrDropped => WhyCause::OffOrFirewall,
            Self::Rejected => WhyCause::FirewallRejects,
            Self::OnlyPing | Self::HostDropped | Self::RangeDropped => WhyCause::FirewallDrops,
            Self::NoRoute | Self::NotSent => WhyCause::NoRoute,
            Self::Unknown => WhyCause::Unknown,
        }
    }

    pub fn what(self) -> &'static str {
        match self {
            Self::PrinterAnswers => "A printer answers now.",
            Self::DeviceAnswers => "A device answers now, which may not be a printer.",
            Self::OnlyEngineAnswers => {
                "SNMP is on, but the device needs another community or an SNMPv3 user."
            }
            Self::SnmpOff => "The device is on, but SNMP is off: its port is closed.",
            Self::IgnoresSnmp => {
                "The device is on, but ignores the requests: it probably has another community."
            }
            Self::RangeIgnoresSnmp => {
                "The device is on, but nothing in its range answers SNMP: a firewall drops it, or they have another community."
            }
            Self::Absent => {
                "No device is at this address: it is switched off, unplugged, or has another address."
            }
            Self::AbsentOrUnreachable => {
                "A router cannot reach it, and nothing in its range answers: the way there may be down, or it is switched off."
            }
            Self::Rejected => "A firewall rejects the requests.",
            Self::OnlyPing => {
                "The device is on, but answers only ping: a firewall probably drops the requests."
            }
            Self::HostDropped => {
                "A firewall probably drops the requests: absent hosts beside it are reported, but this one is not."
            }
            Self::NoRoute => "A router has no working route to it.",
            Self::AbsentOrDropped => {
                "Nothing came back, although other devices of its range answer: it is switched off, or a firewall drops it."
            }
            Self::RangeDropped => {
                "Nothing comes back from its whole range: a firewall probably drops the requests."
            }
            Self::Unknown => "Nothing answered, and a node on Windows cannot tell why without ping.",
            Self::NotSent => "No node can send to it.",
        }
    }

    pub fn remedy(self) -> &'static str {
        match self {
            Self::PrinterAnswers | Self::DeviceAnswers => {
                "A printer is listed after the next sweep of its range."
            }
            Self::OnlyEngineAnswers => "Add its community or SNMPv3 user to the settings.",
            Self::SnmpOff => "Switch SNMP on in the printer's network settings. Read access is enough.",
            Self::IgnoresSnmp => {
                "Add its community to the settings. If it is there, check the printer's access list, and any firewall rule \
                 for SNMP to this address."
            }
            Self::RangeIgnoresSnmp | Self::OnlyPing => {
                "Have the firewall allow SNMP from the nodes. If it does, add the printer's community to the settings."
            }
            Self::Absent => {
                "Switch it on, check its cable, and compare the address with the one on its panel."
            }
            Self::AbsentOrUnreachable => {
                "Check the line and the router of its network. If they work, check that the printer is on."
            }
            Self::Rejected => "Have that firewall allow SNMP from the nodes, or add a node behind it.",
            Self::HostDropped => {
                "Allow SNMP from the nodes in the firewall, and in the printer's own IP filter."
            }
            Self::NoRoute => {
                "Check the address. If it is right, have that router's routes checked, or add a node there."
            }
            Self::AbsentOrDropped => {
                "Check that it is on and has this address. If so, check the firewall and its own IP filter."
            }
            Self::RangeDropped => {
                "Have the firewall allow SNMP from the nodes. If it does, check that the printer is on."
            }
            Self::Unknown => {
                "Ping the printer. If it answers, check that SNMP is on, its community, and the firewall."
            }
            Self::NotSent => "Check the routes and the firewall of the nodes' own machines.",
        }
    }
}

impl NodeEvidence {
    /// Whether the address has answered in any way.
    pub fn is_live(&self) -> bool {
        self.evidence
            .as_ref()
            .is_ok_and(|got| got.reply() >= Reply::ClosedPort || got.answers_ping || got.answers_other_port)
    }

    /// The reply to SNMP, unless the node did not probe.
    pub fn reply(&self) -> Option<Reply> {
        self.evidence.as_ref().ok().map(AddressEvidence::reply)
    }

    pub fn cause(&self, range: NeighbourEvidence) -> Option<SilenceCause> {
        let evidence = self.evidence.as_ref().ok()?;

        Some(match evidence.reply() {
            Reply::Printer => SilenceCause::PrinterAnswers,
            Reply::Device => SilenceCause::DeviceAnswers,
            Reply::Engine => SilenceCause::OnlyEngineAnswers,
            Reply::ClosedPort => SilenceCause::SnmpOff,
            Reply::Prohibited => SilenceCause::Rejected,
            _ if evidence.answers_other_port && range.has_agents => SilenceCause::IgnoresSnmp,
            _ if evidence.answers_other_port => SilenceCause::RangeIgnoresSnmp,
            _ if evidence.answers_ping => SilenceCause::OnlyPing,
            Reply::NoHost if range.has_live_host => SilenceCause::Absent,
            // The router before a branch reports the branch's own router as absent in the same way.
            Reply::NoHost => SilenceCause::AbsentOrUnreachable,
            // FreeBSD refuses at once after failed ARP requests, and Linux fails all packets that wait for one together.
            Reply::NoRoute if evidence.is_host_unreachable && range.has_route() => SilenceCause::Absent,
            Reply::NoRoute | Reply::Loop => SilenceCause::NoRoute,
            Reply::NotSent => SilenceCause::NotSent,
            Reply::Nothing if !self.hears_icmp => SilenceCause::Unknown,
            Reply::Nothing if range.reports_absent_hosts => SilenceCause::HostDropped,
            Reply::Nothing if range.has_agents => SilenceCause::AbsentOrDropped,
            Reply::Nothing => SilenceCause::RangeDropped,
        })
    }

    /// What the node got, in words.
    pub fn describe(&self) -> String {
        let evidence = match &self.evidence {
            Ok(evidence) => evidence,
            Err(why) => return format!("did not ask: {why}"),
        };

        let sender = evidence.sender.as_deref().unwrap_or("a router");
        let reply = match evidence.reply() {
            Reply::Printer => "a printer's answer".to_owned(),
            Reply::Device => "an SNMP answer".to_owned(),
            Reply::Engine => "an answer to SNMPv3 discovery, but none to a community".to_owned(),
            Reply::ClosedPort => "port unreachable, from the device".to_owned(),
            Reply::Prohibited => format!("prohibited by {sender}"),
            Reply::NoHost => format!("host unreachable, from {sender}"),
            Reply::Loop => format!("routing loop at {sender}"),
            Reply::NoRoute if evidence.is_host_unreachable => {
                format!("host unreachable at once, from {sender}")
            }
            Reply::NoRoute => format!("no route at {sender}"),
            Reply::NotSent => "its own routes or firewall refuse the packet".to_owned(),
            Reply::Nothing => "no reply to SNMP".to_owned(),
        };

        let signs_of_life = match (evidence.answers_ping, evidence.answers_other_port) {
            (true, true) => "; replies to ping and on another UDP port",
            (true, false) => "; a reply to ping",
            (false, true) => "; a reply on another UDP port",
            (false, false) => "",
        };
        reply + signs_of_life
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn got(reply: Reply) -> NodeEvidence {
        let evidence = Ok(AddressEvidence { reply: reply.into(), ..AddressEvidence::default() });
        NodeEvidence { node: String::new(), evidence, hears_icmp: true }
    }

    #[test]
    fn cause_of_silence_comes_from_the_node_whose_packets_got_furthest() {
        for (replies, expected) in [
            ([Reply::Prohibited, Reply::NoHost], WhyCause::SwitchedOff),
            ([Reply::Nothing, Reply::ClosedPort], WhyCause::SnmpOff),
            ([Reply::NotSent, Reply::Prohibited], WhyCause::FirewallRejects),
            ([Reply::Prohibited, Reply::Printer], WhyCause::Answers),
        ] {
            let range = NeighbourEvidence { has_live_host: true, ..NeighbourEvidence::default() };
            assert_eq!(SilenceCause::of(&replies.map(got), range).unwrap().word(), expected);
        }
    }

    #[test]
    fn host_that_ignores_snmp_is_live_and_is_judged_by_its_signs_of_life_and_its_range() {
        for (answers_other_port, has_agents, expected) in [
            (true, true, SilenceCause::IgnoresSnmp),
            (true, false, SilenceCause::RangeIgnoresSnmp),
            (false, true, SilenceCause::OnlyPing),
        ] {
            let answers_ping = !answers_other_port;
            let evidence =
                Ok(AddressEvidence { answers_other_port, answers_ping, ..AddressEvidence::default() });
            let node = NodeEvidence { evidence, ..got(Reply::Nothing) };

            assert!(node.is_live());
            assert_eq!(
                node.cause(NeighbourEvidence { has_agents, ..NeighbourEvidence::default() }),
                Some(expected)
            );
        }
    }

    #[test]
    fn host_unreachable_in_a_range_without_life_may_be_a_router_that_is_off() {
        let cause = SilenceCause::of(&[got(Reply::NoHost)], NeighbourEvidence::default());
        assert_eq!(cause.map(SilenceCause::word), Some(WhyCause::OffOrNoRoute));
    }

    #[test]
    fn total_silence_is_judged_by_its_range_and_only_by_a_node_that_hears_icmp() {
        let cause = |node, has_agents, reports_absent_hosts| {
            SilenceCause::of(
                &[node],
                NeighbourEvidence {
                    has_agents,
                    reports_absent_hosts,
                    has_live_host: true,
                    has_other_host: false,
                },
            )
            .map(SilenceCause::word)
        };
        let silent = || got(Reply::Nothing);

        assert_eq!(cause(silent(), true, true), Some(WhyCause::FirewallDrops));
        assert_eq!(cause(silent(), false, false), Some(WhyCause::FirewallDrops));
        assert_eq!(cause(silent(), true, false), Some(WhyCause::OffOrFirewall));
        assert_eq!(
            cause(NodeEvidence { hears_icmp: false, ..silent() }, true, false),
            Some(WhyCause::Unknown)
        );
        assert_eq!(cause(NodeEvidence { evidence: Err("offline".into()), ..silent() }, true, false), None);
    }
}
