//! What is known about an address, as one word with its wording.

use quire_proto::store::AddressOutcome;
use serde::{Deserialize, Serialize};

/// What the last sweep found at an address, or why there is no result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhyOutcome {
    Printer,
    OtherDevice,
    Silent,
    Rejected,
    NeedsCredentials,
    Incomplete,
    Moved,
    Expired,
    NotSwept,
    NotAsked,
    Unassigned,
    NotSearched,
    Excluded,
    Refused,
    Proposed,
    /// Only the Web Admin uses this and the following ones.
    NoPrinter,
    Masked,
    /// Also stands for an outcome of a later release.
    #[default]
    #[serde(other)]
    NotReported,
}

impl From<AddressOutcome> for WhyOutcome {
    fn from(outcome: AddressOutcome) -> Self {
        match outcome {
            AddressOutcome::Silent => Self::Silent,
            AddressOutcome::OtherDevice => Self::OtherDevice,
            AddressOutcome::Printer => Self::Printer,
            AddressOutcome::Incomplete => Self::Incomplete,
            AddressOutcome::NeedsCredentials => Self::NeedsCredentials,
            AddressOutcome::Rejected => Self::Rejected,
        }
    }
}

impl WhyOutcome {
    /// Whether sweeps probe such an address.
    pub(super) fn is_searched(self) -> bool {
        !matches!(
            self,
            Self::Unassigned
                | Self::NotSearched
                | Self::Excluded
                | Self::Refused
                | Self::Proposed
                | Self::Masked
        )
    }

    pub(super) fn what(self) -> &'static str {
        match self {
            Self::Printer => "A printer answered, and it is listed.",
            Self::OtherDevice => "A device answered, but it is not a printer.",
            Self::Silent => "Nothing answered.",
            Self::Rejected => "A device answered, but rejected the login.",
            Self::NeedsCredentials => "A device answered, but accepts none of the credentials.",
            Self::Incomplete => "A printer answered, but stopped answering during the read.",
            Self::Moved => "The printer that answered here is listed under another address.",
            Self::Expired => {
                "The printer at this address was retired, or was not read for so long that it has left the list."
            }
            Self::NotSwept => "The first sweep has not reached it yet.",
            Self::NotAsked => {
                "The last sweep did not ask it: it is a network, broadcast or router address, or was excluded then."
            }
            Self::Unassigned => "Its network is in the settings, but no node can search it.",
            Self::NotSearched => "It is in no network that is searched.",
            Self::Excluded => "The settings exclude it, so it is never contacted.",
            Self::Refused => "Its network was found, but refused.",
            Self::Proposed => "Its network was found, but waits for a decision.",
            Self::NoPrinter => "No printer answered.",
            Self::NotReported => "The site's report does not say what happened at this address.",
            Self::Masked => "This site keeps its addresses private.",
        }
    }

    pub(super) fn remedy(self) -> &'static str {
        match self {
            Self::Printer => "Nothing needs to be done.",
            Self::OtherDevice => {
                "Compare the address with the one on the printer's panel. If it is right, record the device with `quire record` \
                 for a bug report."
            }
            Self::Silent => {
                "Check that the printer is on and has this address, that SNMP is on, and that no firewall blocks it. A printer \
                 does not answer a wrong community: add the right one to the settings."
            }
            Self::Rejected => "Correct the SNMPv3 user in the settings.",
            Self::NeedsCredentials => "Add its community or SNMPv3 user to the settings.",
            Self::Incomplete => {
                "Ask it again. If this stays, check for packet loss, or lower the packet rate."
            }
            Self::Moved => "Open the device to see it.",
            Self::Expired => {
                "If it is still in use, check its power, its network cable and its SNMP credentials. It returns when it answers."
            }
            Self::NotSwept => "Wait for the sweep, or ask it now.",
            Self::NotAsked => {
                "Compare the address with the one on the printer's panel. If it is right, ask it now, or add it as a network \
                 of its own."
            }
            Self::Unassigned => {
                "Check that a node is online and has a route there. The health checks name the cause."
            }
            Self::NotSearched => "Add its network to the settings.",
            Self::Excluded => "Remove it from the exclusions in the settings.",
            Self::Refused | Self::Proposed => "Accept the network under Networks.",
            Self::NoPrinter => {
                "Have the customer check that the printer is on and has this address, that SNMP is on, and its community."
            }
            Self::NotReported => "The customer's IT can search for the address in the collector's console.",
            Self::Masked => {
                "Search by serial number. The customer's IT can search for the address in the collector's console."
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::why_cause::WhyCause;
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn words_are_those_of_the_api_and_a_later_releases_word_is_accepted() {
        assert_eq!(
            json!([WhyOutcome::NeedsCredentials, WhyOutcome::NotReported]),
            json!(["needs-credentials", "not-reported"])
        );
        assert_eq!(json!(WhyCause::OffOrNoRoute), json!("off-or-no-route"));

        assert_eq!(from_value::<WhyOutcome>(json!("later")).unwrap(), WhyOutcome::NotReported);
        assert_eq!(from_value::<WhyCause>(json!("later")).unwrap(), WhyCause::Unknown);
    }
}
