//! The printers that a range has lost, as doubts and alerts describe them.

use quire_proto::store::range_diagnosis::Cause;
use quire_proto::store::{RangeDiagnosis, UnitRow};
use quire_proto::text::counted;

use crate::store::silent_count;

/// Whether somebody has to mend a cause. The others may be a night or a weekend.
pub fn is_fault(cause: Cause) -> bool {
    cause >= Cause::Credentials
}

/// The confirmed fault of a range, while several of its printers are silent for that reason.
pub fn fault_of(row: &UnitRow) -> Option<&RangeDiagnosis> {
    let found = row.diagnosis.as_ref().filter(|found| is_fault(found.cause()) && !found.is_provisional)?;
    let lost = silent_count::of_unit(row).missed.saturating_sub(found.older);
    silent_count::is_several(row, lost).then_some(found)
}

/// Whether several printers of a range are silent, and their diagnosis is yet to come.
pub fn awaits_diagnosis(row: &UnitRow) -> bool {
    let is_open = row.diagnosis.as_ref().is_none_or(|found| found.is_provisional);
    is_open && row.node > 0 && silent_count::is_several(row, silent_count::of_unit(row).missed)
}

/// Silent printers, and what is known of the cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PrinterLoss {
    /// `None` without a diagnosis.
    pub cause: Option<Cause>,
    pub printers: u64,
    /// Whether several have missed two reads.
    pub is_offline: bool,
    router: String,
    answers_ping: bool,
}

impl PrinterLoss {
    /// The printers that a range has lost to a fault.
    pub fn by_fault(row: &UnitRow) -> Option<PrinterLoss> {
        fault_of(row).map(|found| PrinterLoss::new(row, Some(found)))
    }

    /// The loss that is a reason for doubt: a fault, a range that is wholly offline, or several printers whose silence
    /// nothing explains. A few that are switched off among others are none.
    pub fn doubtful(row: &UnitRow) -> Option<PrinterLoss> {
        if let Some(loss) = PrinterLoss::by_fault(row) {
            return Some(loss).filter(|loss| loss.is_offline);
        }

        let loss = PrinterLoss::new(row, row.diagnosis.as_ref().filter(|found| !is_fault(found.cause())));
        let is_unexplained = loss.is_offline && loss.cause == Some(Cause::Unexplained);
        (is_unexplained || silent_count::is_all_offline(row)).then_some(loss)
    }

    fn new(row: &UnitRow, found: Option<&RangeDiagnosis>) -> PrinterLoss {
        let counts = silent_count::of_unit(row);
        let older = found.map_or(0, |found| found.older);

        PrinterLoss {
            cause: found.map(RangeDiagnosis::cause),
            printers: counts.missed.saturating_sub(older).into(),
            is_offline: silent_count::is_several(row, counts.offline.saturating_sub(older)),
            router: found.map(|found| found.router.clone()).unwrap_or_default(),
            answers_ping: found.is_some_and(|found| found.answers_ping),
        }
    }

    pub fn is_fault(&self) -> bool {
        self.cause.is_some_and(is_fault)
    }

    /// What was seen, and the causes that fit it. `place` names the ranges.
    pub fn evidence(&self, place: &str) -> String {
        let printers = format!("{} in {place}", counted(&self.printers, "printer"));
        let router = if self.router.is_empty() { "a node's own machine" } else { &self.router };

        match self.cause {
            None if self.printers == 1 => {
                format!("{printers} no longer answers, and the range has no other.")
            }
            None => format!("{printers} no longer answer."),
            Some(Cause::Answers) => format!("{printers} have missed their reads, but answer again."),
            Some(Cause::Unexplained) => format!(
                "{printers} no longer answer, and nothing comes back. They are switched off, or a firewall drops the requests."
            ),
            Some(Cause::SwitchedOff) => {
                format!("{printers} no longer answer. They are switched off, or have other addresses.")
            }
            Some(Cause::OffOrUnreachable) => format!(
                "{printers} no longer answer, and {router} reaches nothing there. The way there is down, or all is switched off."
            ),
            Some(Cause::Credentials) => format!(
                "{printers} are on, but no longer accept the SNMP credentials. Was their community or SNMPv3 user changed?"
            ),
            Some(Cause::SnmpOff) => format!(
                "{printers} are on, but their SNMP port is closed. Was SNMP switched off, or do other devices have their addresses?"
            ),
            Some(Cause::IgnoresSnmp) => {
                let seen = if self.answers_ping {
                    "answer ping, but no longer SNMP"
                } else {
                    "are on, but ignore SNMP"
                };
                format!(
                    "{printers} {seen}. Was their community changed? If not, a firewall or their access list drops SNMP."
                )
            }
            Some(Cause::Refused) => {
                format!("{printers} no longer answer, because the firewall at {router} refuses the requests.")
            }
            Some(Cause::NoRoute) => format!(
                "{printers} no longer answer, because {router} has no route to them. Was their network renumbered or moved?"
            ),
            Some(Cause::Dropped) => format!(
                "{printers} no longer answer, and nothing comes back from behind their gateway. Does a new firewall rule drop \
                 the requests?"
            ),
        }
    }

    pub fn remedy(&self) -> &'static str {
        match self.cause {
            Some(Cause::Answers) => "Nothing needs to be done before their next read.",
            None | Some(Cause::SwitchedOff) => {
                "If they have moved, add their new network. If they have left, retire them."
            }
            Some(Cause::Unexplained) => "If they are on, have the firewall allow SNMP from the nodes.",
            Some(Cause::OffOrUnreachable) => {
                "If they are on, check the line and the router of their network."
            }
            Some(Cause::Credentials) => "Add their new community or user under Settings.",
            Some(Cause::SnmpOff) => {
                "Switch SNMP on in their network settings. If they have moved, add their new network."
            }
            Some(Cause::IgnoresSnmp) => "Add the new community under Settings, or allow SNMP from the nodes.",
            Some(Cause::Refused | Cause::Dropped) => {
                "Have that firewall allow SNMP (UDP port 161) from the nodes."
            }
            Some(Cause::NoRoute) => {
                "If they have moved, add their new network. Otherwise have the route restored."
            }
        }
    }
}
