//! Checks for devices that stopped answering together, and for sweeps that found no printer.
//!
//! A single silent device may just be switched off. If nearly all in a segment are silent, they share a
//! cause.

use std::collections::BTreeMap;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::id::{ANY_ZONE, Millis};
use quire_proto::message;
use quire_proto::reading::Status;
use quire_proto::store::{DeviceRow, Member, UnitRow};

use super::cluster::{member_name, unreadable_tables};
use super::{DoctorFinding, pluralize};

const CHECK: &str = "devices";

/// Up to this many silent devices may simply have been switched off together.
const MAX_HARMLESS_SILENT: u64 = 2;

/// Counts of a segment's devices, without the expired ones.
#[derive(Clone, Copy, Debug, Default)]
struct SegmentDevices {
    known: u64,
    silent: u64,
    /// The silent device that was read last.
    last: SilentDevice,
}

/// It has no address, because support bundles contain the findings. Ordered by the time of the last reading.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct SilentDevice {
    metered_at_ms: u64,
    /// The node that polls it.
    node: u64,
}

impl SegmentDevices {
    fn add(&mut self, other: &SegmentDevices) {
        self.known += other.known;
        self.silent += other.silent;
        self.last = self.last.max(other.last);
    }

    /// Whether at least nine in ten are silent, and more than may have been switched off together.
    fn is_silent(&self) -> bool {
        self.silent > MAX_HARMLESS_SILENT && self.silent * 10 >= self.known * 9
    }

    fn finding(&self, members: &[Member]) -> DoctorFinding {
        let node = member_name(members, self.last.node);
        let what =
            message::devices_silent(self.silent, self.known, Millis(self.last.metered_at_ms).rfc3339());
        let fix = format!(
            "check their power, the network and the firewalls (UDP 161) between them and {node}, and whether their community or \
             SNMPv3 user was changed; `quire discover ADDRESS` on {node} shows whether one answers"
        );
        DoctorFinding::problem(CHECK, what, fix)
    }
}

/// Scans all devices, which takes a few seconds for a million.
pub(super) fn check(tables: &impl TableRead) -> Vec<DoctorFinding> {
    let findings = count_by_segment(tables).and_then(|groups| match groups.is_empty() {
        true => Ok(vec![check_empty_sweeps(&rows::units(tables)?)]),
        false => Ok(evaluate(&groups, &rows::members(tables)?)),
    });
    findings.unwrap_or_else(|error| vec![unreadable_tables(&error)])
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

/// Counts the devices of each segment. The key is the segment, preceded by its zone if it has one.
fn count_by_segment(tables: &impl TableRead) -> Result<BTreeMap<String, SegmentDevices>, TableError> {
    let mut units = BTreeMap::new();
    tables.each(Table::Units, &[], |_, unit: UnitRow| {
        let segment = match unit.zone.as_str() {
            ANY_ZONE => unit.segment,
            zone => format!("{zone}:{}", unit.segment),
        };
        units.insert(unit.unit, (segment, unit.node));
        true
    })?;

    let mut groups = BTreeMap::<String, SegmentDevices>::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        if let Some((segment, node)) = units.get(&device.unit).filter(|_| device.expired_at_ms == 0) {
            let silent = rows::status(&device, None) == Some(Status::Offline);
            let last = match silent {
                true => SilentDevice { metered_at_ms: device.metered_at_ms, node: *node },
                false => SilentDevice::default(),
            };
            let one = SegmentDevices { known: 1, silent: silent.into(), last };
            groups.entry(segment.clone()).or_default().add(&one);
        }
        true
    })?;
    Ok(groups)
}

fn evaluate(groups: &BTreeMap<String, SegmentDevices>, members: &[Member]) -> Vec<DoctorFinding> {
    let mut all = SegmentDevices::default();
    groups.values().for_each(|group| all.add(group));
    if all.is_silent() && groups.len() > 1 {
        return vec![all.finding(members)];
    }

    let silent = groups.iter().filter(|(_, group)| group.is_silent());
    let found: Vec<DoctorFinding> =
        silent.map(|(segment, group)| group.finding(members).about(segment)).collect();
    if !found.is_empty() {
        return found;
    }

    let answering = all.known - all.silent;
    if all.silent * 2 > all.known {
        let what = format!("answering: only {answering} of {}", all.known);
        let fix = "unless the others are switched off, check their addresses and their SNMP settings";
        return vec![DoctorFinding::note(CHECK, what, fix)];
    }
    vec![DoctorFinding::ok(CHECK, format!("answering: {answering} of {}", all.known))]
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::store::SweepMark;

    use super::*;
    use crate::doctor::FindingState;

    /// Checks segments, each given as the third byte of its prefix, its number of devices, and how many are silent.
    fn findings(segments: &[(u8, u8, u8)]) -> Vec<DoctorFinding> {
        findings_in_zones(&vec![ANY_ZONE; segments.len()], segments)
    }

    fn findings_in_zones(zones: &[&str], segments: &[(u8, u8, u8)]) -> Vec<DoctorFinding> {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            tables.put(Table::Members, b"1", &Member { id: 1, name: "n1".into(), ..Member::default() });
            for (zone, (segment, known, silent)) in zones.iter().zip(segments) {
                let prefix = format!("10.0.{segment}.0/24");
                let unit = format!("{zone}:{prefix}");
                let row = UnitRow {
                    unit: unit.clone(),
                    zone: (*zone).into(),
                    segment: prefix,
                    node: 1,
                    ..UnitRow::default()
                };
                tables.put(Table::Units, unit.as_bytes(), &row);

                for host in 0..*known {
                    let row = DeviceRow {
                        id: format!("d{zone}{segment}-{host}"),
                        unit: unit.clone(),
                        misses: if host < *silent { 3 } else { 1 },
                        metered_at_ms: 1_000 + u64::from(host),
                        ..DeviceRow::default()
                    };
                    tables.put(Table::Devices, row.id.as_bytes(), &row);
                }
            }
        });

        check(&tables)
    }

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

    #[test]
    fn doctor_reports_devices_that_fall_silent_together_as_a_problem() {
        let one = findings(&[(1, 32, 32), (2, 40, 3)]);
        assert_eq!(
            (one.len(), one[0].state, one[0].about.as_str()),
            (1, FindingState::Problem, "10.0.1.0/24")
        );
        assert!(one[0].what.starts_with("32 of 32") && one[0].what.contains("01.031Z"), "{one:?}");
        assert!(one[0].fix.contains("`quire discover ADDRESS` on n1"), "{one:?}");

        let all = findings(&[(1, 32, 31), (2, 4, 4), (3, 1, 1)]);
        assert_eq!(
            (all.len(), all[0].state, all[0].about.as_str()),
            (1, FindingState::Problem, ""),
            "{all:?}"
        );

        let site = findings_in_zones(&["a", "b"], &[(1, 20, 0), (1, 10, 10)]);
        assert_eq!((site.len(), site[0].about.as_str()), (1, "b:10.0.1.0/24"), "{site:?}");

        for mostly_silent in [&[(1, 1, 1)], &[(1, 2, 2)], &[(1, 10, 8)]] {
            let found = findings(mostly_silent);
            assert_eq!((found.len(), found[0].state), (1, FindingState::Note), "{found:?}");
        }
        for good in [&[(1, 10, 5)][..], &[(1, 10, 0), (2, 2, 2)], &[]] {
            let found = findings(good);
            assert_eq!((found.len(), found[0].state), (1, FindingState::Ok), "{found:?}");
        }
    }
}
