//! Check for devices whose web pages cannot be read over TLS.
//!
//! Each problem is one finding, however many devices have it. Devices are named by id, because support bundles
//! contain the findings and must not contain addresses.

use std::collections::BTreeMap;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableRead, TableReadExt as _};
use quire_proto::message;
use quire_proto::store::DeviceRow;

use super::cluster::unreadable_tables;
use super::{DoctorFinding, pluralize};

const CHECK: &str = "web-pages";

/// Devices that a finding names; the rest are counted.
const MAX_NAMED_DEVICES: usize = 5;

/// The devices that have one problem.
#[derive(Default)]
struct AffectedDevices {
    count: u64,
    /// The ids of the first ones.
    named: Vec<String>,
}

impl AffectedDevices {
    fn finding(&self, problem: String) -> DoctorFinding {
        let more = if self.count > self.named.len() as u64 { " and others" } else { "" };
        let devices = pluralize(self.count, "device", "devices");
        DoctorFinding::note(
            CHECK,
            message::web_pages_unreadable(devices, self.named.join(", ") + more),
            problem,
        )
    }
}

/// Scans all devices.
pub(super) fn check(tables: &impl TableRead, skip_hidden: bool) -> Vec<DoctorFinding> {
    let meta = rows::meta(tables).unwrap_or_default();
    let is_skipped =
        |device: &DeviceRow| skip_hidden && rows::is_hidden_address(&meta, rows::last_address(device));

    let mut problems: BTreeMap<String, AffectedDevices> = BTreeMap::new();
    let scanned = tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if !device.web_problem.is_empty() && device.expired_at_ms == 0 && !is_skipped(&device) {
            let affected = problems.entry(device.web_problem).or_default();
            affected.count += 1;
            if affected.named.len() < MAX_NAMED_DEVICES {
                affected.named.push(device.id);
            }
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
}
