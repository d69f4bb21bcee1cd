//! The answer to "why is this printer not listed?", as both consoles and `quire why` give it. `templates/why.html`
//! shows it.

use std::net::IpAddr;

use quire_proto::input::canonical_target;
use serde::{Deserialize, Serialize};

use crate::api::ApiTime;

/// What is known about one address.
#[derive(Clone, Debug, Default, Deserialize, Serialize, utoipa::ToSchema)]
#[serde(default)]
pub struct AddressAnswer {
    /// The address that was asked about.
    pub address: String,
    /// Whether sweeps ask it.
    pub searched: bool,
    /// The node that searches it.
    #[schema(required)]
    pub node: Option<String>,
    /// What the last sweep found: `printer`, `other-device`, `silent`, `rejected`, `needs-credentials` or `incomplete`.
    /// Or why there is no result: `not-searched`, `excluded`, `refused`, `proposed`, `unassigned`, `not-swept` or
    /// `not-asked`. `moved` and `expired` are about a known printer.
    pub outcome: String,
    /// Why nothing answered, where that is known: `other-community`, `snmp-off`, `switched-off`, `firewall-rejects`,
    /// `firewall-drops`, `firewall-or-community`, `off-or-firewall`, `off-or-no-route`, `no-route`, `retired` or `unknown`.
    /// `answers` if it does now.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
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

/// The fixed part of the answer for one outcome. The fields are those of [`AddressAnswer`].
#[derive(Clone, Copy, Default)]
struct OutcomeText {
    outcome: &'static str,
    searched: bool,
    what: &'static str,
    remedy: &'static str,
}

/// Only the Web Admin uses the last three.
const OUTCOMES: [OutcomeText; 18] = [
    OutcomeText {
        outcome: "printer",
        searched: true,
        what: "A printer answered, and it is listed.",
        remedy: "Nothing needs to be done.",
    },
    OutcomeText {
        outcome: "other-device",
        searched: true,
        what: "A device answered, but it is not a printer.",
        remedy: "Compare the address with the one on the printer's panel. If it is right, record the device with `quire record` \
                 for a bug report.",
    },
    OutcomeText {
        outcome: "silent",
        searched: true,
        what: "Nothing answered.",
        remedy: "Check that the printer is on and has this address, that SNMP is on, and that no firewall blocks it. A printer \
                 does not answer a wrong community: add the right one to the settings.",
    },
    OutcomeText {
        outcome: "rejected",
        searched: true,
        what: "A device answered, but rejected the login.",
        remedy: "Correct the SNMPv3 user in the settings.",
    },
    OutcomeText {
        outcome: "needs-credentials",
        searched: true,
        what: "A device answered, but accepts none of the credentials.",
        remedy: "Add its community or SNMPv3 user to the settings.",
    },
    OutcomeText {
        outcome: "incomplete",
        searched: true,
        what: "A printer answered, but stopped answering during the read.",
        remedy: "Ask it again. If this stays, check for packet loss, or lower the packet rate.",
    },
    OutcomeText {
        outcome: "moved",
        searched: true,
        what: "The printer that answered here is listed under another address.",
        remedy: "Open the device to see it.",
    },
    OutcomeText {
        outcome: "expired",
        searched: true,
        what: "The printer at this address was retired, or was not read for so long that it has left the list.",
        remedy: "If it is still in use, check its power, its network cable and its SNMP credentials. It returns when it answers.",
    },
    OutcomeText {
        outcome: "not-swept",
        searched: true,
        what: "The first sweep has not reached it yet.",
        remedy: "Wait for the sweep, or ask it now.",
    },
    OutcomeText {
        outcome: "not-asked",
        searched: true,
        what: "The last sweep did not ask it: it is a network, broadcast or router address, or was excluded then.",
        remedy: "Compare the address with the one on the printer's panel. If it is right, ask it now, or add it as a network \
                 of its own.",
    },
    OutcomeText {
        outcome: "unassigned",
        searched: false,
        what: "Its network is in the settings, but no node can search it.",
        remedy: "Check that a node is online and has a route there. The health checks name the cause.",
    },
    OutcomeText {
        outcome: "not-searched",
        searched: false,
        what: "It is in no network that is searched.",
        remedy: "Add its network to the settings.",
    },
    OutcomeText {
        outcome: "excluded",
        searched: false,
        what: "The settings exclude it, so it is never contacted.",
        remedy: "Remove it from the exclusions in the settings.",
    },
    OutcomeText {
        outcome: "refused",
        searched: false,
        what: "Its network was found, but refused.",
        remedy: "Accept the network under Networks.",
    },
    OutcomeText {
        outcome: "proposed",
        searched: false,
        what: "Its network was found, but waits for a decision.",
        remedy: "Accept the network under Networks.",
    },
    OutcomeText {
        outcome: "no-printer",
        searched: true,
        what: "No printer answered.",
        remedy: "Have the customer check that the printer is on and has this address, that SNMP is on, and its community.",
    },
    OutcomeText {
        outcome: "not-reported",
        searched: true,
        what: "The site's report does not say what happened at this address.",
        remedy: "The customer's IT can search for the address in the collector's console.",
    },
    OutcomeText {
        outcome: "masked",
        searched: false,
        what: "This site keeps its addresses private.",
        remedy: "Search by serial number. The customer's IT can search for the address in the collector's console.",
    },
];

impl AddressAnswer {
    /// Adjusts the answer if the search is paused.
    #[must_use]
    pub fn with_pause(mut self, is_paused: bool) -> AddressAnswer {
        self.sweeping &= !is_paused;
        if is_paused && self.searched && self.outcome != "printer" {
            self.remedy.insert_str(0, "The search is paused, so nothing is found until it is resumed. ");
        }
        self
    }

    /// The answer with an outcome's wording. An unknown outcome, from a later release, becomes `not-reported`.
    pub fn new(address: IpAddr, outcome: &str) -> AddressAnswer {
        let find = |outcome: &str| OUTCOMES.into_iter().find(|known| known.outcome == outcome);
        let OutcomeText { outcome, searched, what, remedy } =
            find(outcome).or_else(|| find("not-reported")).unwrap_or_default();

        AddressAnswer {
            address: address.to_string(),
            searched,
            outcome: outcome.to_owned(),
            what: what.to_owned(),
            remedy: remedy.to_owned(),
            ..AddressAnswer::default()
        }
    }

    /// A sentence on whether the address is searched, by which node, and in which network.
    pub fn whereabouts(&self) -> String {
        let mut text = match self.outcome.as_str() {
            "masked" => return format!("Nothing is known here about {}.", self.address),
            _ if self.searched => format!("{} is searched", self.address),
            _ => format!("{} is not searched", self.address),
        };

        if self.searched
            && let Some(node) = &self.node
        {
            text += &format!(" by {node}");
        }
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
        match self.outcome.as_str() {
            "printer" | "moved" => "good",
            "rejected" | "unassigned" => "bad",
            _ => "warn",
        }
    }

    /// Empty if it was never swept.
    pub fn swept_at_text(&self) -> String {
        self.swept_at.map(|at| at.to_string()).unwrap_or_default()
    }

    /// Whether the remedy is a change of the credentials.
    pub fn needs_credentials(&self) -> bool {
        let cause = self.cause.as_deref().unwrap_or(&self.outcome);
        matches!(
            cause,
            "silent"
                | "rejected"
                | "needs-credentials"
                | "no-printer"
                | "other-community"
                | "firewall-or-community"
                | "unknown"
        )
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
