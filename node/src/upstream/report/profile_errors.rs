//! The errors of profiles in the site report, with the printers that have them.

use std::collections::BTreeMap;

use quire_coordinator::privacy::hidden::HiddenNetworks;
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::store::{DeviceRow, Meta};
use quire_proto::upstream::ReportedProfileError;

use super::is_hidden_device;

/// The devices of one entry. An error of more devices has several entries, so that a list that is cut keeps some.
const MAX_DEVICES_PER_ENTRY: usize = 500;

/// Scans all devices. Hidden, retired and replaced ones are left out.
pub(super) fn list(
    tables: &impl TableRead,
    meta: &Meta,
    hidden: &HiddenNetworks,
) -> Result<Vec<ReportedProfileError>, TableError> {
    let mut by_error: BTreeMap<String, Vec<String>> = BTreeMap::new();
    tables.each(Table::Devices, &[], |_, device: DeviceRow| {
        let is_read = device.expired_at_ms == 0 && device.replaced_by.is_empty();
        if !device.profile_error.is_empty() && is_read && !is_hidden_device(meta, &device) {
            by_error.entry(hidden.redact(&device.profile_error)).or_default().push(device.id);
        }
        true
    })?;

    let mut entries = Vec::new();
    for (error, devices) in by_error {
        for chunk in devices.chunks(MAX_DEVICES_PER_ENTRY) {
            entries.push(ReportedProfileError { error: error.clone(), devices: chunk.to_vec() });
        }
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use quire_coordinator::store::tables::MemoryTables;

    use super::*;

    #[test]
    fn profile_errors_are_grouped_and_name_no_hidden_printer_or_address() {
        let meta = Meta { hide: vec!["10.9.0.0/24".to_owned()], ..Meta::default() };
        let mut tables = MemoryTables::default();
        for (id, address, error) in [
            ("a", "10.1.0.1:161", "no answer from 10.9.0.7"),
            ("b", "10.1.0.2:161", "no answer from 10.9.0.8"),
            ("c", "10.1.0.3:161", ""),
            ("d", "10.9.0.4:161", "serial of the hidden printer"),
        ] {
            let row = DeviceRow {
                id: id.to_owned(),
                address: address.to_owned(),
                profile_error: error.to_owned(),
                ..DeviceRow::default()
            };
            tables.change(|tables| tables.put(Table::Devices, id.as_bytes(), &row));
        }

        let listed = list(&tables, &meta, &HiddenNetworks::without_labels(&meta)).unwrap();

        let error = format!("no answer from {}", quire_coordinator::privacy::MASK_PLACEHOLDER);
        assert_eq!(listed, [ReportedProfileError { error, devices: vec!["a".to_owned(), "b".to_owned()] }]);
    }
}
