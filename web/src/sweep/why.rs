//! The answer to "why is this printer not listed?", as both consoles and `quire why` give it. `templates/why.html`
//! shows it.

mod outcome;

use std::net::IpAddr;

use quire_proto::input::canonical_target;
pub use quire_proto::why_cause::WhyCause;
use serde::{Deserialize, Serialize};

pub use self::outcome::WhyOutcome;
use crate::api::ApiTime;

/// What is known about one address.
#[derive(Clone, Debug, Default, Deserialize, Serialize, utoipa::ToSchema)]
#[serde(default)]
pub struct AddressAnswer {
    /// The address that was asked about.
    pub address: String,
    /// Whether sweeps ask it.
    pub searched: bool,
    /// The node that reads the printer there, or else the one that searches it.
    #[schema(required)]
    pub node: Option<String>,
    /// Why that node reads the printer, as the words that follow "because". Absent without a known printer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reader_reason: Option<String>,
    /// What the last sweep found: `printer`, `other-device`, `silent`, `rejected`, `needs-credentials` or `incomplete`.
    /// Or why there is no result: `not-searched`, `excluded`, `refused`, `proposed`, `unassigned`, `not-swept` or
    /// `not-asked`. `moved` and `expired` are about a known printer.
    #[schema(value_type = String)]
    pub outcome: WhyOutcome,
    /// Why nothing answered, where that is known: `other-community`, `snmp-off`, `switched-off`, `firewall-rejects`,
    /// `firewall-drops`, `firewall-or-community`, `off-or-firewall`, `off-or-no-route`, `no-route`, `retired` or `unknown`.
    /// `answers` if it does now.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub cause: Option<WhyCause>,
    /// What to do.
    pub remedy: String,
    /// The outcome as a sentence.
    pub what: String,
    /// Why a login was rejected, which exclusion applies, or what a router has reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// The network that it is in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network: Option<String>,
    /// That network's name and location.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub network_name: Option<String>,
    /// That network's zone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// When the last sweep there ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub swept_at: Option<ApiTime>,
    /// Whether a sweep there is requested or running.
    pub sweeping: bool,
    /// Whether the nodes are probing the address now.
    pub asking: bool,
    /// When they last did, if that was within an hour and through this node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub asked_at: Option<ApiTime>,
    /// What each node got then.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<NodeProbeAnswer>,
    /// The id of the device that is or was at the address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The answers of other zones that have the same address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub others: Vec<AddressAnswer>,
}

/// What came back to one node.
#[derive(Clone, Debug, Deserialize, Serialize, utoipa::ToSchema)]
pub struct NodeProbeAnswer {
    /// The node's name.
    pub node: String,
    /// The replies, in words.
    pub got: String,
}

impl AddressAnswer {
    /// Adjusts the answer if the search is paused.
    #[must_use]
    pub fn with_pause(mut self, is_paused: bool) -> AddressAnswer {
        self.sweeping &= !is_paused;
        if is_paused && self.searched && !self.is_listed() {
            self.remedy.insert_str(0, "The search is paused, so nothing is found until it is resumed. ");
        }
        self
    }

    /// Adjusts the answer if its network is outside its search hours. `window` names the next ones.
    #[must_use]
    pub fn outside_hours(mut self, window: &str) -> AddressAnswer {
        self.sweeping = false;
        if self.searched && !self.is_listed() {
            self.remedy
                .insert_str(0, &format!("Nothing is found there before its next search hours: {window}. "));
        }
        self
    }

    /// The answer with an outcome's wording.
    pub fn new(address: IpAddr, outcome: WhyOutcome) -> AddressAnswer {
        AddressAnswer {
            address: address.to_string(),
            searched: outcome.is_searched(),
            outcome,
            what: outcome.what().to_owned(),
            remedy: outcome.remedy().to_owned(),
            ..AddressAnswer::default()
        }
    }

    /// A sentence on whether the address is searched, by which node, and in which network.
    pub fn whereabouts(&self) -> String {
        let address = &self.address;
        let mut text = match (&self.node, &self.reader_reason) {
            _ if self.outcome == WhyOutcome::Masked => {
                return format!("Nothing is known here about {address}.");
            }
            _ if !self.searched => format!("{address} is not searched"),
            (Some(node), Some(reason)) if self.is_listed() => {
                format!("{address} is read by {node}, because {reason}")
            }
            (Some(node), Some(reason)) => format!("{address} is asked by {node}, because {reason}"),
            (Some(node), None) => format!("{address} is searched by {node}"),
            (None, _) => format!("{address} is searched"),
        };

        if let Some(network) = &self.network {
            text += &format!(". It is in {network}");
        }
        if let Some(name) = &self.network_name {
            text += &format!(", {name}");
        }
        if let Some(zone) = self.zone.as_ref().filter(|zone| *zone != quire_proto::id::ANY_ZONE) {
            text += &format!(", in zone {zone}");
        }
        text + "."
    }

    /// The CSS class of the outcome.
    pub fn tone(&self) -> &'static str {
        match self.outcome {
            WhyOutcome::Printer | WhyOutcome::Moved if self.cause.is_none() => "good",
            WhyOutcome::Rejected | WhyOutcome::Unassigned => "bad",
            _ => "warn",
        }
    }

    /// Empty if it was never swept.
    pub fn swept_at_text(&self) -> String {
        self.swept_at.map(|at| at.to_string()).unwrap_or_default()
    }

    /// Whether the remedy is a change of the credentials.
    pub fn needs_credentials(&self) -> bool {
        use WhyOutcome::{NeedsCredentials, NoPrinter, Rejected, Silent};

        match self.cause {
            Some(cause) => {
                matches!(cause, WhyCause::OtherCommunity | WhyCause::FirewallOrCommunity | WhyCause::Unknown)
            }
            None => matches!(self.outcome, Silent | Rejected | NeedsCredentials | NoPrinter),
        }
    }

    pub fn is_listed(&self) -> bool {
        self.outcome == WhyOutcome::Printer
    }

    pub fn lacks_network(&self) -> bool {
        self.outcome == WhyOutcome::NotSearched
    }

    pub fn is_excluded(&self) -> bool {
        self.outcome == WhyOutcome::Excluded
    }

    pub fn is_unassigned(&self) -> bool {
        self.outcome == WhyOutcome::Unassigned
    }

    /// Whether its network is proposed or refused, so that an operator must accept it first.
    pub fn needs_acceptance(&self) -> bool {
        matches!(self.outcome, WhyOutcome::Proposed | WhyOutcome::Refused)
    }

    /// The network to propose for an address that is not searched: the /24 of a private one, or else the address alone.
    pub fn proposed_network(&self) -> String {
        match self.address.parse() {
            Ok(IpAddr::V4(ip)) if ip.is_private() || ip.is_loopback() => {
                let [first, second, third, _] = ip.octets();
                format!("{first}.{second}.{third}.0/24")
            }
            _ => self.address.clone(),
        }
    }
}

/// Parses a search query as an address, in any notation.
pub fn searched_address(query: &str) -> Option<IpAddr> {
    canonical_target(query).ok()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}
