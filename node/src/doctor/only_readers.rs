//! The check for printers that only one node reaches.

use quire_coordinator::planner::{OnlyReader, OnlyReaders};
use quire_coordinator::settings::Settings;
use quire_coordinator::store::tables::TableRead;
use quire_proto::message;

use super::DoctorFinding;
use super::cluster::unreadable_tables;

const CHECK: &str = "readers";

pub(super) fn check(tables: &impl TableRead, settings: &Settings) -> Vec<DoctorFinding> {
    match OnlyReaders::count(tables, settings) {
        Ok(readers) => readers.iter().map(finding).collect(),
        Err(error) => vec![unreadable_tables(&error)],
    }
}

fn finding(reader: &OnlyReader) -> DoctorFinding {
    let name = &reader.name;
    let list = reader.list_command();

    let finding = if reader.is_working {
        let fix =
            format!("{list} has the list. For a fail-over, let a second working node reach these printers");
        DoctorFinding::note(CHECK, message::only_reader(name, reader.printers_text()), fix)
    } else {
        let fix =
            format!("{list} has the list. Start or resume {name}, or let another node reach these printers");
        DoctorFinding::problem(CHECK, message::only_reader_away(name, reader.printers_text()), fix)
    };
    finding.about(name)
}

#[cfg(test)]
mod tests {
    use quire_proto::id::NodeId;

    use super::*;
    use crate::doctor::FindingState;

    #[test]
    fn only_reader_is_a_note_while_it_works_and_otherwise_a_problem() {
        for (is_working, state) in [(true, FindingState::Note), (false, FindingState::Problem)] {
            let found = finding(&OnlyReader { node: NodeId(3), name: "vm3".into(), printers: 8, is_working });

            assert_eq!(found.state, state);
            assert!(found.what.starts_with("only vm3 reaches 8 printers"), "{found:?}");
            assert!(found.fix.contains("`quire devices --only-node vm3`"), "{found:?}");
        }
    }
}
