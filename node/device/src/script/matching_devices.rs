//! Counts the known devices that a profile matches, so that its trial runs on a node that reads some of them.

use std::collections::BTreeMap;

use quire_coordinator::store::rows;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::convert;
use quire_proto::reading::Status;
use quire_proto::store::{DeviceRow, ProfileMatches};

use super::Profile;

/// Counts, for each node, the answering devices that the profile in `source` matches. Reads every device row, on a
/// blocking thread.
pub async fn matching_devices(
    tables: impl TableRead + Send + 'static,
    source: &str,
) -> Result<Vec<ProfileMatches>, TableError> {
    let Ok(profile) = Profile::parse(source) else { return Ok(Vec::new()) };
    tokio::task::spawn_blocking(move || count(&tables, &profile)).await.unwrap_or(Ok(Vec::new()))
}

fn count(tables: &impl TableRead, profile: &Profile) -> Result<Vec<ProfileMatches>, TableError> {
    let owners: BTreeMap<String, u64> =
        rows::units(tables)?.into_iter().map(|unit| (unit.unit, unit.node)).collect();

    let mut counts = BTreeMap::<u64, u64>::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        let is_answering = device.expired_at_ms == 0 && rows::status(&device, None) != Some(Status::Offline);
        if let Some(node) = owners.get(&device.unit).filter(|node| is_answering && **node != 0)
            && convert::facts_of(&device.reading).is_ok_and(|facts| profile.matches_facts(&facts))
        {
            *counts.entry(*node).or_default() += 1;
        }
        true
    })?;

    Ok(counts.into_iter().map(|(node, devices)| ProfileMatches { node, devices }).collect())
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;
    use quire_proto::reading::{Facts, Reading};
    use quire_proto::store::UnitRow;

    use super::*;

    #[test]
    fn every_kind_of_profile_match_rule_finds_the_nodes_that_read_matching_devices() {
        let mut tables = MemoryTables::default();
        tables.change(|tables| {
            for (node, vendor, model, enterprise) in
                [(1, "HP", "LaserJet M605", 11), (2, "Brother", "HL-L2340DW", 2435)]
            {
                let facts = Facts {
                    vendor: Some(vendor.into()),
                    model: Some(model.into()),
                    sys_object_id: format!("1.3.6.1.4.1.{enterprise}.2").parse().ok(),
                    sys_descr: Some(format!("{vendor} network card")),
                    ..Facts::default()
                };

                let reading = convert::encode(&Reading { facts: facts.into(), ..Reading::default() });
                let unit = UnitRow { unit: vendor.into(), node, ..UnitRow::default() };
                tables.put(Table::Units, vendor.as_bytes(), &unit);
                tables.put(
                    Table::Devices,
                    vendor.as_bytes(),
                    &DeviceRow { unit: unit.unit, reading, ..DeviceRow::default() },
                );
            }
        });

        let nodes = |rule: &str| {
            let profile = Profile::parse(&format!("//! name: a\n//! version: 1\n//! {rule}\n")).unwrap();
            count(&tables, &profile).unwrap().iter().map(|matches| matches.node).collect::<Vec<_>>()
        };

        for rule in [
            "match: object-id E.2435",
            "match: family brother",
            "match: device-descr Brother HL-",
            "pages: brother",
        ] {
            assert_eq!(nodes(rule), [2], "{rule}");
        }

        assert_eq!((nodes("match: descr network card"), nodes("match: descr Zebra")), (vec![1, 2], vec![]));
    }
}
