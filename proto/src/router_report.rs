//! What a router has said by ICMP about the probes of a range.

use std::fmt;
use std::net::IpAddr;

pub use crate::store::reported_ranges::Reason as RouterReason;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RouterReport {
    pub router: IpAddr,
    pub reason: RouterReason,
}

impl RouterReport {
    /// What to do if the range has printers.
    pub fn remedy(self) -> &'static str {
        match self.reason {
            RouterReason::Prohibited => {
                "Have that firewall allow SNMP from the nodes, or add a node behind it."
            }
            RouterReason::NoRoute => {
                "Check the address. If it is right, have that router's routes checked, or add a node there."
            }
            RouterReason::Loop => {
                "Have that router's routes checked. Unused private networks need an unreachable route."
            }
        }
    }
}

impl fmt::Display for RouterReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let router = self.router;
        match self.reason {
            RouterReason::Prohibited => write!(f, "prohibited by {router}"),
            RouterReason::NoRoute => write!(f, "no route at {router}"),
            RouterReason::Loop => write!(f, "routing loop at {router}"),
        }
    }
}
