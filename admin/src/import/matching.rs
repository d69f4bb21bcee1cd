//! Matching of rows to stored devices. No I/O.

use std::collections::{BTreeSet, HashMap};

use quire_proto::input::same_name;

use crate::import::known::{KnownDevice, KnownMachines};
use crate::import::places::ImportPlaces;
use crate::import::rows::RowGroup;
use crate::sheet::values::{as_number, check_identifier, serial_key};
use crate::sheet::{SheetColumn, SheetRow};

/// An index of the stored devices by serial number and by id.
pub(super) struct DeviceMatcher<'a> {
    known: &'a KnownMachines,
    /// The keys that begin with a zero, by their value without leading zeros.
    padded: HashMap<&'a str, &'a str>,
    /// Sorted by id.
    by_id: Vec<&'a KnownDevice>,
}

impl<'a> DeviceMatcher<'a> {
    pub(super) fn new(known: &'a KnownMachines) -> Self {
        let padded = known.devices.iter().filter(|device| device.key.starts_with('0'));
        let padded =
            padded.filter_map(|device| Some((as_number(&device.key)?, device.key.as_str()))).collect();

        let mut by_id: Vec<&KnownDevice> = known.devices.iter().collect();
        by_id.sort_by(|one, other| one.line.device.cmp(&other.line.device));
        DeviceMatcher { known, padded, by_id }
    }

    /// The devices with this serial number. A number that a spreadsheet has damaged is an error.
    pub(super) fn with_serial(&self, key: &str, serial: &str) -> Result<Vec<&'a KnownDevice>, String> {
        let same = self.known.with_key(key);
        let stored = same.first().and_then(|device| device.line.serial.as_deref());
        let padded = as_number(serial).and_then(|number| self.padded.get(number).copied());
        check_identifier("serial number", serial, stored.or(padded))?;
        Ok(same.iter().collect())
    }

    fn with_id(&self, id: &str) -> Vec<&'a KnownDevice> {
        let from = &self.by_id[self.by_id.partition_point(|device| device.line.device.as_str() < id)..];
        from[..from.partition_point(|device| device.line.device == id)].to_vec()
    }

    /// Finds the device of a row that names no customer. The row's id and site choose among equal serial numbers.
    pub(super) fn find(&self, row: &SheetRow, places: &ImportPlaces) -> Result<&'a KnownDevice, String> {
        RowGroup(&[row]).check()?;
        let serial = row.value(SheetColumn::Serial)?.unwrap_or_default();
        let site = row.value(SheetColumn::Site)?;
        let id = row.shown(SheetColumn::Device);
        let key = serial_key(serial);

        let candidates = if key.is_empty() { self.with_id(id) } else { self.with_serial(&key, serial)? };
        let mut found =
            at_site(&candidates, places, |device| site.is_none_or(|site| is_named(&device.line.site, site)))?;

        prefer(&mut found, |device| device.line.device == id);
        prefer(&mut found, |device| site.is_some_and(|site| same_name(&device.line.site, site)));
        // A site's current device wins over its expired one, however each spells the serial number.
        prefer(&mut found, |device| {
            !device.line.is_expired
                || candidates
                    .iter()
                    .all(|other| other.line.is_expired || other.line.site_key != device.line.site_key)
        });
        prefer(&mut found, |device| device.line.serial.as_deref().is_some_and(|own| same_name(own, serial)));

        let not_found =
            if key.is_empty() { "the row has no serial number" } else { "no device has this serial number" };
        only_device(found)?.ok_or_else(|| not_found.to_owned())
    }
}

/// Whether a cell names a site. The site's full name may end with its customer in parentheses, which the cell may
/// omit.
fn is_named(site: &str, cell: &str) -> bool {
    same_name(site, cell) || site.match_indices(" (").any(|(at, _)| same_name(&site[..at], cell))
}

/// Keeps the preferred devices, if there are any.
fn prefer(found: &mut Vec<&KnownDevice>, is_preferred: impl Fn(&KnownDevice) -> bool) {
    if found.iter().any(|device| is_preferred(device)) {
        found.retain(|device| is_preferred(device));
    }
}

/// The devices at a row's site. It is an error if all are elsewhere.
pub(super) fn at_site<'a>(
    candidates: &[&'a KnownDevice],
    places: &ImportPlaces,
    is_here: impl Fn(&KnownDevice) -> bool,
) -> Result<Vec<&'a KnownDevice>, String> {
    let here: Vec<&KnownDevice> = candidates.iter().copied().filter(|device| is_here(device)).collect();
    match candidates.first().and_then(|device| places.site_of(device.line.site_key)) {
        Some(current) if here.is_empty() => Err(format!(
            "the site disagrees: Quire has this machine at {}. Correct the row, or record the move on the machine's page",
            places.describe(current)
        )),
        _ => Ok(here),
    }
}

/// Picks the current device, or else the last one that its site had. It is an error if that leaves several.
pub(super) fn only_device(mut found: Vec<&KnownDevice>) -> Result<Option<&KnownDevice>, String> {
    prefer(&mut found, |device| !device.line.is_expired);
    prefer(&mut found, |device| !device.is_revoked);
    let Some(first) = found.first().copied() else { return Ok(None) };

    let has_several_sites = found.iter().any(|device| !same_name(&device.line.site, &first.line.site));
    let has_duplicate = found.iter().any(|device| {
        let line = &device.line;
        !line.is_expired && line.site_key == first.line.site_key && line.device != first.line.device
    });
    let fix = if has_several_sites {
        "add a `Site` column"
    } else if has_duplicate {
        "merge them, or change each on its own page"
    } else {
        return Ok(Some(first));
    };

    let sites: BTreeSet<&str> = found.iter().map(|device| device.line.site.as_str()).collect();
    let named: Vec<String> = sites.iter().take(3).map(|site| format!("`{site}`")).collect();
    let more = if sites.len() > named.len() { " and others" } else { "" };
    Err(format!("{} devices have this serial number, at {}{more}: {fix}", found.len(), named.join(", ")))
}
