//! The texts about silent printers. Each names every cause that fits the evidence.

use quire_proto::store::{AddressOutcome, LossExtent, LossRow};
use quire_proto::text::{counted, grouped};

use super::cause::Cause;
use crate::discovery::networks::outcome_remedy;

/// What the probes have shown.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub cause: Cause,
    pub(super) router: String,
    pub(super) answers_ping: bool,
}

impl Finding {
    /// What was seen, and the causes that fit it. `place` names the ranges.
    pub(super) fn evidence(&self, count: u64, place: &str) -> String {
        let printers = format!("{} in {place}", counted(&count, "printer"));
        let router = if self.router.is_empty() { "a node's own machine" } else { &self.router };
        let word = |one: &'static str, several: &'static str| if count == 1 { one } else { several };
        let answer = word("answers", "answer");
        let are = word("is", "are");
        let they = word("It", "They");
        let their = word("its", "their");

        match self.cause {
            Cause::Unprobed => format!(
                "{printers} no longer {answer}. No probe has found the cause yet. {they} {are} switched off, \
                 or a community, a firewall or a route has changed."
            ),
            Cause::Answers => format!("{printers} missed {their} reads, but {answer} again."),
            Cause::Unexplained => format!(
                "{printers} no longer {answer}, and nothing comes back. {they} {are} switched off, or a firewall drops the \
                 requests, or {their} community has changed."
            ),
            Cause::SwitchedOff => {
                format!(
                    "{printers} no longer {answer}. {they} {are} switched off, or {} other addresses.",
                    word("has", "have")
                )
            }
            Cause::OffOrUnreachable => format!(
                "{printers} no longer {answer}, and {router} reaches nothing there. The way there is down, or all is switched off."
            ),
            Cause::ReaderOffline => format!(
                "{printers} no longer {answer}. The only node that reached {their} network is offline or drained."
            ),
            Cause::LoginRejected => format!("{printers} {} the SNMPv3 login.", word("rejects", "reject")),
            Cause::Credentials => format!(
                "{printers} {are} on, but no longer {} the SNMP credentials. Was {their} community or SNMPv3 user changed?",
                word("accepts", "accept")
            ),
            Cause::SnmpOff => format!(
                "{printers} {are} on, but {their} SNMP port is closed. Was SNMP switched off, or do other devices have {their} addresses?"
            ),
            Cause::IgnoresSnmp => {
                let seen = if self.answers_ping {
                    format!("{answer} ping, but no longer SNMP")
                } else {
                    format!("{are} on, but no longer {answer} SNMP")
                };
                format!(
                    "{printers} {seen}. Was {their} community changed? If not, a firewall or {their} access list drops SNMP, or \
                     {} {are} in deep sleep.",
                    word("it", "they")
                )
            }
            Cause::Refused => {
                format!(
                    "{printers} no longer {answer}, because the firewall at {router} refuses the requests."
                )
            }
            Cause::NoRoute => format!(
                "{printers} no longer {answer}, because {router} has no route there. Was {their} network renumbered or moved? If \
                 not, its line is down, or all its devices are switched off."
            ),
            Cause::Dropped => format!(
                "{printers} no longer {answer}, and nothing comes back from behind {their} gateway. Does a new firewall rule drop \
                 the requests? If not, {} {are} switched off.",
                word("it", "they")
            ),
            Cause::CutOff => format!(
                "{printers} no longer {answer}, and neither does {their} gateway. A firewall drops the requests, the line is down, \
                 or all is switched off there."
            ),
        }
    }

    pub(super) fn remedy(&self) -> &'static str {
        match self.cause {
            Cause::Unprobed => {
                "If they are on, check their community and the firewalls. A paused search sends no probes."
            }
            Cause::Answers => "Nothing needs to be done before their next read.",
            Cause::SwitchedOff => {
                "If they have moved, add their new network. If they have left, retire them."
            }
            Cause::Unexplained => {
                "If they are on, have the firewall allow SNMP from the nodes, and check their community."
            }
            Cause::OffOrUnreachable => "If they are on, check the line and the router of their network.",
            Cause::ReaderOffline => "Bring that node back, or allow SNMP from the other nodes.",
            Cause::LoginRejected => outcome_remedy(AddressOutcome::Rejected, "", false),
            Cause::Credentials => "Add their new community or user under Settings.",
            Cause::SnmpOff => {
                "Switch SNMP on in their network settings. If they have moved, add their new network."
            }
            Cause::IgnoresSnmp => "Add the new community under Settings, or allow SNMP from the nodes.",
            Cause::Refused | Cause::Dropped => "Have that firewall allow SNMP (UDP port 161) from the nodes.",
            Cause::CutOff => {
                "If they are on, check the line, and have the firewall allow SNMP (UDP port 161) from the nodes."
            }
            Cause::NoRoute => "If they have moved, add their new network. Otherwise have the route restored.",
        }
    }
}

/// The texts of a loss's alert.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LossText {
    /// The count and the network.
    pub title: String,
    /// The count, the ranges, the cause and the remedy.
    pub what: String,
}

impl LossText {
    pub fn new(loss: &LossRow, extent: &LossExtent) -> LossText {
        let name = Some(extent.name.as_str()).filter(|name| !name.is_empty());
        let count = u64::from(extent.printers);

        let network = match name {
            _ if extent.networks > 1 => counted(&extent.networks.into(), "network"),
            Some(name) => format!("{name} ({})", extent.label),
            None => extent.label.clone(),
        };
        let title = format!("{} in {network}", counted(&count, "printer"));

        let others = if extent.has_other_routers { " or another router" } else { "" };
        let router = if loss.router.is_empty() { String::new() } else { format!("{}{others}", loss.router) };
        let finding = Finding { cause: loss.cause(), router, answers_ping: loss.answers_ping };
        let evidence = finding.evidence(count, &place(extent, name));
        let what = match loss.cause() {
            Cause::LoginRejected => format!(
                "{}: {}. {}",
                evidence.trim_end_matches('.'),
                loss.reason,
                outcome_remedy(AddressOutcome::Rejected, &loss.reason, false)
            ),
            _ => format!("{evidence} {}", finding.remedy()),
        };
        LossText { title, what: what + unexamined(extent.unexamined).as_str() }
    }
}

/// A sentence to append, about printers that are silent too but have had no probe.
pub(super) fn unexamined(count: u32) -> String {
    match count {
        0 => String::new(),
        1 => " 1 more is silent, and not yet examined.".to_owned(),
        _ => format!(" {} more are silent, and not yet examined.", grouped(&count.into())),
    }
}

/// The ranges, and their network if it has another name.
fn place(extent: &LossExtent, name: Option<&str>) -> String {
    let ranges = extent.prefixes.join(", ");
    let unnamed = u64::from(extent.ranges).saturating_sub(extent.prefixes.len() as u64);
    let ranges =
        if unnamed > 0 { format!("{ranges} and {}", counted(&unnamed, "more range")) } else { ranges };

    match name {
        Some(name) => format!("{ranges} ({name})"),
        None if extent.networks == 1 && extent.label != ranges => {
            format!("{ranges} (network {})", extent.label)
        }
        None => ranges,
    }
}

/// Why the alert of a loss is cleared.
pub fn ending(loss: &LossRow) -> String {
    let peak = u64::from(loss.peak.as_ref().map_or(0, |peak| peak.printers));
    let recovered = u64::from(loss.recovered);
    let left = loss.extent.as_ref().map_or(0, |extent| extent.printers);
    let others = "switched off, replaced or retired, or silent for another reason. Those that stay silent get another alert";

    match recovered {
        0 => format!("this cause has ended: the printers are {others}"),
        _ if recovered < peak || left > 0 => {
            format!(
                "{} of {} answer again. The others are {others}",
                grouped(&recovered.min(peak - 1)),
                grouped(&peak)
            )
        }
        _ if peak == 1 => "it answers again".to_owned(),
        _ => format!("all {} answer again", grouped(&peak)),
    }
}
