//! The number of printers that answer, and the advice for a site at which none was found.

use quire_coordinator::store::rows;
use quire_coordinator::store::silent_count::AnsweringPrinters;
use quire_coordinator::store::tables::{TableError, TableRead};
use quire_proto::message;
use quire_proto::store::UnitRow;

use super::cluster::unreadable_tables;
use super::{DoctorFinding, pluralize};

const CHECK: &str = "devices";

/// The doubts say where and why printers are silent.
pub(super) fn check(tables: &impl TableRead) -> Vec<DoctorFinding> {
    let read = || -> Result<_, TableError> {
        if rows::active_device_count(&rows::meta(tables)?) == 0 {
            return Ok(check_empty_sweeps(&rows::units(tables)?));
        }

        let printers = AnsweringPrinters::read(tables)?;
        Ok(DoctorFinding::ok(CHECK, format!("answering: {} of {}", printers.answering, printers.expected)))
    };
    vec![read().unwrap_or_else(|error| unreadable_tables(&error))]
}

/// Reports what the sweeps found if no device is known. Nothing else reveals a wrong community, because devices ignore
/// requests that have one.
fn check_empty_sweeps(units: &[UnitRow]) -> DoctorFinding {
    let sweeps: Vec<_> = units.iter().filter_map(|unit| unit.sweep.as_ref()).collect();
    let asked: u64 = sweeps.iter().map(|sweep| u64::from(sweep.total)).sum();
    let answered: u64 = sweeps.iter().map(|sweep| u64::from(sweep.responders)).sum();

    // Sweeps with failures are left to the check `sweep`, which has the details.
    let has_failures = units.iter().any(|unit| unit.last_sweep_has_failures);
    let is_unfinished = sweeps.len() < units.len() || sweeps.iter().any(|sweep| !sweep.finished);
    if asked == 0 || has_failures || is_unfinished {
        return DoctorFinding::ok(CHECK, "none is known yet");
    }

    let searched = pluralize(asked, "address was searched", "addresses were searched");
    if answered > 0 {
        let what = message::no_printer_found(searched, answered);
        let fix = "name the networks of the printers in [discovery] segments; `quire events` lists those that refused a user";
        return DoctorFinding::note(CHECK, what, fix);
    }

    let fix = "check the community or the user in [[snmp]], that SNMP is on in the devices, and the firewalls (UDP 161); `quire \
               discover ADDRESS` on a node shows whether one answers. For printers with SNMP switched off, set \
               without_snmp = true in [discovery]";
    DoctorFinding::note(CHECK, message::no_snmp_answer(searched), fix)
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::{MemoryTables, Table};
    use quire_proto::store::SweepMark;

    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn doctor_notes_a_finished_sweep_without_printers_and_gives_advice() {
        let after = |finished, responders| {
            let sweep = Some(SweepMark { total: 254, finished, responders, ..SweepMark::default() });
            let mut tables = MemoryTables::default();
            tables.change(|tables| {
                tables.put(Table::Units, b"u", &UnitRow { sweep, ..UnitRow::default() });
            });
            check(&tables).remove(0)
        };

        assert_eq!(after(false, 0).state, FindingState::Ok, "the sweep is still running");

        let silent = after(true, 0);
        let others = after(true, 9);
        assert!(silent.state == FindingState::Note && silent.fix.contains("community"), "{silent:?}");
        assert!(others.state == FindingState::Note && others.what.contains("among the 9"), "{others:?}");
    }
}
