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
    /// What to do.
    pub remedy: String,
    /// The outcome as a sentence.
    pub what: String,
    /// Why a login was rejected, or which exclusion applies.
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
    /// The id of the device that is or was at the address.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<String>,
    /// The answers of other zones that have the same address.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(no_recursion)]
    pub others: Vec<AddressAnswer>,
}

/// Each outcome, whether sweeps ask the address, its sentence and its remedy. Only the Web Admin has the last three.
const OUTCOMES: [(&str, bool, &str, &str); 18] = [
    ("printer", true, "A printer answered, and it is listed.", "Nothing needs to be done."),
    (
        "other-device",
        true,
        "A device answered, but it is not a printer.",
        "Compare the address with the one on the printer's panel. If it is right, record the device with `quire record` \
         for a bug report.",
    ),
    (
        "silent",
        true,
        "Nothing answered.",
        "Check that the printer is on and has this address, that SNMP is on, and that no firewall blocks it. A printer \
         does not answer a wrong community: add the right one to the settings.",
    ),
    (
        "rejected",
        true,
        "A device answered, but rejected the login.",
        "Correct the SNMPv3 user in the settings.",
    ),
    (
        "needs-credentials",
        true,
        "A device answered, but accepts none of the credentials.",
        "Add its community or SNMPv3 user to the settings.",
    ),
    (
        "incomplete",
        true,
        "A printer answered, but stopped answering during the read.",
        "Ask it again. If this stays, check for packet loss, or lower the packet rate.",
    ),
    (
        "moved",
        true,
        "The printer that answered here is listed under another address.",
        "Open the device to see it.",
    ),
    (
        "expired",
        true,
        "The printer at this address was not read for so long that it has left the list.",
        "Switch it on, and check its network cable and its SNMP credentials. It returns when it answers.",
    ),
    ("not-swept", true, "The first sweep has not reached it yet.", "Wait for the sweep, or ask it now."),
    (
        "not-asked",
        true,
        "The last sweep did not ask it: it is a network, broadcast or router address, or was excluded then.",
        "Compare the address with the one on the printer's panel. If it is right, ask it now, or add it as a network \
         of its own.",
    ),
    (
        "unassigned",
        false,
        "Its network is in the settings, but no node can search it.",
        "Check that a node is online and has a route there. The health checks name the cause.",
    ),
    ("not-searched", false, "It is in no network that is searched.", "Add its network to the settings."),
    (
        "excluded",
        false,
        "The settings exclude it, so it is never contacted.",
        "Remove it from the exclusions in the settings.",
    ),
    ("refused", false, "Its network was found, but refused.", "Accept the network under Networks."),
    (
        "proposed",
        false,
        "Its network was found, but waits for a decision.",
        "Accept the network under Networks.",
    ),
    (
        "no-printer",
        true,
        "No printer answered.",
        "Have the customer check that the printer is on and has this address, that SNMP is on, and its community.",
    ),
    (
        "not-reported",
        true,
        "The site's report does not say what happened at this address.",
        "The customer's IT can search for the address in the collector's console.",
    ),
    (
        "masked",
        false,
        "This site keeps its addresses private.",
        "Search by serial number. The customer's IT can search for the address in the collector's console.",
    ),
];

impl AddressAnswer {
    /// The answer with the words of an outcome. One of a later release is not reported.
    pub fn new(address: IpAddr, outcome: &str) -> AddressAnswer {
        let words = |outcome: &str| OUTCOMES.into_iter().find(|known| known.0 == outcome);
        let (outcome, searched, what, remedy) =
            words(outcome).or_else(|| words("not-reported")).unwrap_or_default();

        AddressAnswer {
            address: address.to_string(),
            searched,
            outcome: outcome.to_owned(),
            what: what.to_owned(),
            remedy: remedy.to_owned(),
            ..AddressAnswer::default()
        }
    }

    /// Whether the address is searched, where and by whom, as a sentence.
    pub fn whereabouts(&self) -> String {
        let mut text = match self.outcome.as_str() {
            "masked" => return format!("Nothing is known here about {}.", self.address),
            _ if self.searched => format!("{} is searched", self.address),
            _ => format!("{} is not searched", self.address),
        };

        if let Some(node) = self.node.as_ref().filter(|_| self.searched) {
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
        matches!(self.outcome.as_str(), "silent" | "rejected" | "needs-credentials" | "no-printer")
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

/// The address that a search is for, in any notation.
pub fn searched_address(query: &str) -> Option<IpAddr> {
    canonical_target(query).ok()?.parse().ok().map(|ip: IpAddr| ip.to_canonical())
}
