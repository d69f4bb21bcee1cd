//! The cause of silence at an address, as the API words it.

use serde::{Deserialize, Serialize};

/// Why nothing answers at an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum WhyCause {
    Answers,
    OtherCommunity,
    FirewallOrCommunity,
    SnmpOff,
    SwitchedOff,
    OffOrNoRoute,
    OffOrFirewall,
    FirewallRejects,
    FirewallDrops,
    NoRoute,
    Retired,
    /// Also stands for a cause of a later release.
    #[serde(other)]
    Unknown,
}
