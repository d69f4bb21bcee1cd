//! Check for devices whose web pages cannot be read over TLS, and for those whose cable gives no meter.
//!
//! Each problem is one finding, however many devices have it. Devices are named by id, because support bundles
//! contain the findings and must not contain addresses.

use std::collections::BTreeMap;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableRead, TableReadExt as _};
use quire_proto::reading::Via;
use quire_proto::store::DeviceRow;
use quire_proto::{convert, message};

use super::cluster::unreadable_tables;
use super::{DoctorFinding, FindingState, pluralize};

const CHECK: &str = "web-pages";
const CABLE_CHECK: &str = "attached-printers";

/// Devices that a finding names; the rest are counted.
const MAX_NAMED_DEVICES: usize = 5;

/// The devices that have one problem.
#[derive(Default)]
struct AffectedDevices {
    count: u64,
    /// The ids of the first ones.
    named: Vec<String>,
    are_attached: bool,
    /// One of them had meters before.
    has_lost_meters: bool,
}

impl AffectedDevices {
    fn finding(&self, problem: String) -> DoctorFinding {
        let more = if self.count > self.named.len() as u64 { " and others" } else { "" };
        let devices = pluralize(self.count, "device", "devices");
        let ids = self.named.join(", ") + more;

        if !self.are_attached {
            return DoctorFinding::note(CHECK, message::web_pages_unreadable(devices, ids), problem);
        }
        let state = if self.has_lost_meters { FindingState::Problem } else { FindingState::Note };
        DoctorFinding::new(CABLE_CHECK, state, message::cable_meters_unreadable(devices, ids), problem)
    }
}

/// Scans all devices.
pub(super) fn check(tables: &impl TableRead, skip_hidden: bool) -> Vec<DoctorFinding> {
    let meta = rows::meta(tables).unwrap_or_default();
    let is_skipped =
        |device: &DeviceRow| skip_hidden && rows::is_hidden_address(&meta, rows::last_address(device));

    let mut problems: BTreeMap<String, AffectedDevices> = BTreeMap::new();
    let scanned = tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if device.web_problem.is_empty() || device.expired_at_ms > 0 || is_skipped(&device) {
            return true;
        }
        let is_attached = convert::decode(&device.reading).is_ok_and(|it| it.via.contains(&Via::Usb));
        if is_attached && device.misses > 0 {
            // It has been unplugged since.
            return true;
        }

        let affected = problems.entry(device.web_problem).or_default();
        affected.count += 1;
        affected.are_attached = is_attached;
        affected.has_lost_meters |= !device.lost_meters.is_empty();
        if affected.named.len() < MAX_NAMED_DEVICES {
            affected.named.push(device.id);
        }
        true
    });
    if let Err(error) = scanned {
        return vec![unreadable_tables(&error)];
    }

    problems.into_iter().map(|(problem, affected)| affected.finding(problem)).collect()
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::reading::Reading;

    use super::*;

    #[test]
    fn doctor_groups_devices_with_the_same_web_tls_problem_into_one_finding() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            let old = (0..7).map(|_| ("Switch TLS 1.2 on.", 0));
            for (n, (problem, expired_at_ms)) in old.chain([("", 0), ("Gone.", 5)]).enumerate() {
                let row = DeviceRow {
                    id: format!("d{n}"),
                    web_problem: problem.to_owned(),
                    expired_at_ms,
                    ..DeviceRow::default()
                };
                tables.put(Table::Devices, row.id.as_bytes(), &row);
            }
        });

        let found = check(&tables, false);
        assert_eq!((found.len(), found[0].fix.as_str()), (1, "Switch TLS 1.2 on."));
        assert!(found[0].what.contains("7 devices") && found[0].what.contains("d4 and others"), "{found:?}");
        assert_eq!(check(&MemoryTables::default(), false), []);
    }

    #[test]
    fn doctor_reports_an_attached_printer_without_meters_as_a_problem_if_it_had_them() {
        let found = |lost_meters: &[&str], misses: u32| {
            let row = DeviceRow {
                reading: convert::encode(&Reading { via: vec![Via::Usb], ..Reading::default() }),
                web_problem: "Start ipp-usb.".to_owned(),
                lost_meters: lost_meters.iter().map(|&field| field.to_owned()).collect(),
                misses,
                ..DeviceRow::default()
            };
            let mut tables = MemoryTables::default();
            tables.change(|tables| tables.put(Table::Devices, b"d1", &row));
            check(&tables, false).pop().map(|finding| (finding.check, finding.state, finding.fix))
        };
        let expected = |state: FindingState| Some((CABLE_CHECK, state, "Start ipp-usb.".to_owned()));

        assert_eq!(found(&[], 0), expected(FindingState::Note));
        assert_eq!(found(&["total"], 0), expected(FindingState::Problem));
        assert_eq!(found(&["total"], 1), None);
    }
}
