//! The causes of doubts, each with its evidence in words and its remedy.

use quire_proto::doubt::DoubtReason;
use quire_proto::message::{self, SiteMessage};
use quire_proto::router_report::{RouterReason, RouterReport};
use quire_proto::store::AddressOutcome;
use quire_proto::store::range_diagnosis::Cause;
use quire_proto::text::counted;

use crate::discovery::networks::outcome_remedy;
use crate::silence::range::RangeSilence;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DoubtCause {
    Unassigned,
    /// With the names of the nodes that hear twins.
    TwoPlaces(String),
    Lost(RangeSilence),
    Router(RouterReport),
    /// With the names of the nodes that the range's printers have stopped answering.
    CutOff(Vec<String>),
    FailedPathCheck,
    /// Only nodes that hear no printer nearby have searched it.
    BlindSearch,
    /// The range has printers, but nothing in it answered the last sweep.
    SilentPrinters,
    /// No range of a searched network is live.
    SilentNetwork,
    /// With the reason for the rejection.
    RejectedLogin(String),
    NoCredentials,
    /// No entry of `[[snmp]]` applies there.
    OutsideScopes,
    IncompleteRead,
    NoSnmp,
    /// With the node's name.
    OneNode(String),
}

impl DoubtCause {
    pub(super) fn of_outcome(outcome: AddressOutcome, reason: &str) -> Option<DoubtCause> {
        match outcome {
            AddressOutcome::Rejected => Some(Self::RejectedLogin(reason.to_owned())),
            AddressOutcome::NeedsCredentials => Some(Self::NoCredentials),
            AddressOutcome::Incomplete => Some(Self::IncompleteRead),
            AddressOutcome::Silent | AddressOutcome::OtherDevice | AddressOutcome::Printer => None,
        }
    }

    pub(super) fn reason(&self) -> DoubtReason {
        match self {
            Self::Unassigned => DoubtReason::Unassigned,
            Self::TwoPlaces(_) => DoubtReason::TwoPlaces,
            Self::Lost(loss) => match loss.finding.cause {
                Cause::Refused | Cause::NoRoute => DoubtReason::Refused,
                Cause::Credentials => DoubtReason::NeedsCredentials,
                _ => DoubtReason::Unconfirmed,
            },
            Self::Router(_) => DoubtReason::Refused,
            Self::CutOff(_)
            | Self::FailedPathCheck
            | Self::BlindSearch
            | Self::SilentPrinters
            | Self::SilentNetwork => DoubtReason::Unconfirmed,
            Self::RejectedLogin(_) | Self::NoCredentials | Self::OutsideScopes => {
                DoubtReason::NeedsCredentials
            }
            Self::IncompleteRead => DoubtReason::Incomplete,
            Self::NoSnmp => DoubtReason::NoSnmp,
            Self::OneNode(_) => DoubtReason::OneNode,
        }
    }

    /// A heading that says more than the reason, or an empty string.
    pub(super) fn heading(&self) -> &'static str {
        match self {
            Self::Lost(loss) if loss.is_lost => "Printers lost",
            Self::Lost(_) => "Printers silent",
            Self::CutOff(_) => "Not reached by every node",
            Self::RejectedLogin(_) => "Login rejected",
            Self::OutsideScopes => "No credential applies",
            _ => "",
        }
    }

    /// Whether somebody has to act. `devices` is the number of devices that it concerns.
    pub(super) fn is_problem(&self, devices: u64) -> bool {
        match self {
            Self::Unassigned | Self::TwoPlaces(_) | Self::RejectedLogin(_) => true,
            Self::Lost(loss) => loss.is_problem(),
            Self::Router(_) | Self::OutsideScopes => devices > 0,
            _ => false,
        }
    }

    /// The evidence as `doctor` reports it, with the code by which the Web Admin words it.
    pub(super) fn message(&self, devices: u64, evidence: &str) -> SiteMessage {
        let agents = counted(&devices, "device");
        match self {
            Self::Unassigned => message::network_unreachable(),
            Self::RejectedLogin(reason) => message::login_rejected(agents, reason),
            Self::NoCredentials => message::credentials_needed(agents),
            Self::IncompleteRead => message::reads_incomplete(agents),
            Self::Lost(_) | Self::SilentPrinters => message::printers_lost(evidence),
            _ => message::network_doubt(evidence),
        }
    }

    /// Whether it is all that a search can see where it sends no credential.
    pub(super) fn may_lack_credential(&self) -> bool {
        matches!(self, Self::SilentPrinters | Self::SilentNetwork | Self::NoCredentials | Self::NoSnmp)
    }

    /// Whether a firewall rule may be the remedy.
    pub(super) fn suggests_firewall(&self) -> bool {
        match self {
            Self::Router(report) => report.reason == RouterReason::Prohibited,
            Self::Lost(loss) => matches!(
                loss.finding.cause,
                Cause::Unprobed
                    | Cause::Unexplained
                    | Cause::IgnoresSnmp
                    | Cause::Refused
                    | Cause::Dropped
                    | Cause::CutOff
                    | Cause::ReaderOffline
            ),
            _ => {
                matches!(self.reason(), DoubtReason::Unconfirmed | DoubtReason::NoSnmp | DoubtReason::OneNode)
            }
        }
    }

    /// `devices` is the number of devices that it concerns in `network`.
    pub(super) fn evidence(&self, devices: u64, network: &str) -> String {
        let printers = || counted(&devices, "printer");
        let agents = || counted(&devices, "device");

        match self {
            Self::Unassigned => "No working node has a route there, or is allowed to search it.".to_owned(),
            Self::TwoPlaces(nodes) => {
                let addresses =
                    if devices == 1 { "1 address".to_owned() } else { format!("{devices} addresses") };
                format!(
                    "Two places use this network: at {addresses}, another printer answers {nodes} than the other nodes."
                )
            }
            Self::BlindSearch => {
                "Only nodes that get no answer from the printers nearby have searched it so far.".to_owned()
            }
            Self::Lost(loss) => loss.evidence(network),
            Self::CutOff(nodes) => {
                let verb = if nodes.len() == 1 { "reaches" } else { "reach" };
                format!("{} no longer {verb} {network}. Other nodes read its printers.", nodes.join(", "))
            }
            Self::Router(report) => format!("Probes were stopped: {report}."),
            Self::FailedPathCheck => {
                "Hosts nearby stopped answering during the search, so probes may be lost.".to_owned()
            }
            Self::SilentPrinters => {
                format!("Nothing answered the last sweep, although it has {}.", printers())
            }
            Self::SilentNetwork => "Nothing answered SNMP, so the probes may not arrive.".to_owned(),
            Self::RejectedLogin(reason) => format!("{} rejected the login ({reason}).", agents()),
            Self::NoCredentials => format!("{} with SNMP accepted none of the credentials.", agents()),
            Self::OutsideScopes if devices > 0 => {
                format!(
                    "Every SNMP credential is limited to other networks or zones, so Quire no longer reads {} here.",
                    printers()
                )
            }
            Self::OutsideScopes => {
                "Every SNMP credential is limited to other networks or zones, so none is sent here."
                    .to_owned()
            }
            Self::IncompleteRead => format!("{} could not be read to the end.", agents()),
            Self::NoSnmp => {
                "It has had a sign of life, if only from its gateway, but nothing answers SNMP.".to_owned()
            }
            Self::OneNode(node) => format!("Only {node} reaches {} here.", printers()),
        }
    }

    pub(super) fn remedy(&self) -> &'static str {
        match self {
            Self::Unassigned => "Check the nodes' routes, zones and placements, or add a node there.",
            Self::TwoPlaces(_) => {
                "Give the nodes of each place a zone of their own, and list the network once for each zone."
            }
            Self::BlindSearch => {
                "A node that gets answers there repeats the search. If it is away, start it, or allow SNMP from the others."
            }
            Self::Lost(loss) => loss.remedy(),
            Self::CutOff(_) => {
                "If a node has moved, have the firewalls and access lists admit its new address."
            }
            Self::Router(report) => report.remedy(),
            Self::FailedPathCheck | Self::SilentPrinters => {
                "Check the line and the firewalls on the way there, then search it again."
            }
            Self::SilentNetwork => {
                "Check the network's address, the community, and that firewalls allow SNMP from the nodes."
            }
            Self::RejectedLogin(reason) => outcome_remedy(AddressOutcome::Rejected, reason, false),
            Self::NoCredentials => outcome_remedy(AddressOutcome::NeedsCredentials, "", false),
            Self::OutsideScopes => "If it has printers, add it to the networks of their credential.",
            Self::IncompleteRead => "If this stays, check for packet loss, or lower the packet rate.",
            Self::NoSnmp => {
                "If it has printers, add their community, turn their SNMP on, or have the firewall allow SNMP."
            }
            Self::OneNode(_) => {
                "Reads stop while that node is away. Allow SNMP from a second working node, or add one there."
            }
        }
    }
}
