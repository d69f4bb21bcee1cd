//! The comparison of wanted edits with the devices: what would change, and which edits cannot be made.

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use quire_coordinator::identity::overrides::{FIELDS, MAX_VALUE_BYTES, is_valid_value};
use quire_coordinator::store::tables::{Table, TableError, TableRead, TableReadExt as _};
use quire_proto::address::Mac;
use quire_proto::convert;
use quire_proto::id::Millis;
use quire_proto::input::normalize_name;
use quire_proto::reading::Facts;
use quire_proto::store::DeviceRow;
use quire_web::counted;
use quire_web::sheet::values::{AS_TEXT, check_identifier, is_blank, is_error, is_scientific};
use serde::Serialize;
use utoipa::ToSchema;

use crate::console::device_index::DeviceSummary;

/// What messages call each of [`FIELDS`].
const NOUNS: [&str; 3] = ["name", "location", "asset number"];
/// A message quotes this much of a value.
const MAX_QUOTED_CHARS: usize = 60;
/// The most leading zeros that a serial number is assumed to have lost.
const MAX_LOST_ZEROS: usize = 12;

/// By what an edit names its device, the most reliable first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(in crate::console) enum DeviceKey {
    Id,
    Serial,
    Mac,
    Address,
    /// Any of the others.
    Any,
}

impl DeviceKey {
    fn noun(self) -> &'static str {
        match self {
            DeviceKey::Id => "id",
            DeviceKey::Serial => "serial number",
            DeviceKey::Mac => "MAC address",
            DeviceKey::Address => "address",
            DeviceKey::Any => "id, serial number or address",
        }
    }

    /// The one spelling under which a value is looked up.
    fn canonical(self, text: &str) -> Option<String> {
        let text = text.trim();
        match self {
            DeviceKey::Mac => text.parse::<Mac>().ok().map(|mac| mac.to_string()),
            DeviceKey::Address => text.parse::<IpAddr>().ok().map(|ip| ip.to_string()),
            DeviceKey::Id | DeviceKey::Serial | DeviceKey::Any => Some(text.to_lowercase()),
        }
    }
}

/// The values that a row, a tick or a request wants for one device.
#[derive(Debug, Default)]
pub(in crate::console) struct WantedEdit {
    /// Where it was written, such as `row 7`.
    pub(in crate::console) place: String,
    /// Sorted by kind.
    pub(in crate::console) keys: Vec<(DeviceKey, String)>,
    /// One for each of [`FIELDS`]. `None` leaves the field as it is.
    pub(in crate::console) values: [Option<String>; 3],
    /// A spreadsheet may have turned its values into numbers or dates.
    pub(in crate::console) is_from_file: bool,
    /// Why its row cannot be used.
    pub(in crate::console) problem: Option<String>,
}

/// A change of one value.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub(in crate::console) struct PlannedEdit {
    /// The device's id.
    pub(in crate::console) device: String,
    pub(in crate::console) model: String,
    /// Empty if the device has none, as are `before` and `after`.
    pub(in crate::console) address: String,
    /// `name`, `location` or `asset`.
    pub(in crate::console) field: &'static str,
    pub(in crate::console) before: String,
    pub(in crate::console) after: String,
    /// The entered value is removed, and `after` is what the device reports.
    pub(in crate::console) is_reported: bool,
}

impl PlannedEdit {
    fn position(&self) -> usize {
        FIELDS.iter().position(|field| *field == self.field).unwrap_or_default()
    }

    /// What pages call its field.
    pub(in crate::console) fn noun(&self) -> &'static str {
        NOUNS[self.position()]
    }
}

/// What a list of edits changes.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(in crate::console) struct DeviceEditPlan {
    pub(in crate::console) changes: Vec<PlannedEdit>,
    /// The number of edits or rows that change nothing.
    pub(in crate::console) unchanged: u64,
    /// The edits or rows that are left out, each with its place and the fix.
    pub(in crate::console) problems: Vec<String>,
    /// What else was not used.
    pub(in crate::console) notes: Vec<String>,
}

impl DeviceEditPlan {
    pub(super) fn new(
        tables: &impl TableRead,
        devices: &[Arc<DeviceSummary>],
        wanted: &[WantedEdit],
    ) -> Result<Self, TableError> {
        let mut finder = DeviceFinder { devices, indexes: HashMap::new() };
        let found = Vec::from_iter(wanted.iter().map(|edit| finder.find(edit)));
        let contradicted = contradicted_devices(wanted, &found);

        let mut plan = DeviceEditPlan::default();
        let mut seen = HashSet::new();
        let mut still_reported = 0_u64;
        let mut reformatted = Vec::new();
        let mut overwritten = Vec::new();
        for (edit, found) in wanted.iter().zip(found) {
            let checked = found.and_then(|device| match contradicted.get(device.id.as_str()) {
                Some(places) => Err(format!("{places} give the same printer different values: remove one")),
                None => Ok((device, new_values(device, edit, &mut reformatted)?)),
            });
            let (device, values) = match checked {
                Ok(checked) => checked,
                Err(why) => {
                    plan.problems.push(format!("{}: {why}", edit.place));
                    continue;
                }
            };

            let count_before = plan.changes.len();
            for (position, value) in values {
                if !seen.insert((device.id.as_str(), position)) {
                    continue;
                }
                if edit.is_from_file
                    && let Some(at_ms) = device.entered_at_ms[position]
                {
                    overwritten.push((at_ms, value_of(&device.reading.facts, position)));
                }
                match planned_edit(tables, device, position, value)? {
                    Some(change) => plan.changes.push(change),
                    None => still_reported += 1,
                }
            }
            plan.unchanged += u64::from(plan.changes.len() == count_before);
        }

        if still_reported > 0 {
            let values = counted(&still_reported, "value");
            plan.notes.push(format!(
                "{values} cannot be emptied: without an entered value, the printer's own is shown"
            ));
        }
        if let Some(first) = reformatted.first() {
            let values = counted(&(reformatted.len() as u64), "value");
            plan.notes.push(format!(
                "the spreadsheet has reformatted {values}, such as {first}. Quire keeps its own. To change one, {AS_TEXT}"
            ));
        }
        plan.notes.extend(overwritten_note(&overwritten));
        Ok(plan)
    }

    /// Refuses a plan that would overwrite a value which its preview did not show.
    pub(super) fn check_is_current(&self, devices: &[Arc<DeviceSummary>]) -> Result<(), String> {
        let by_id: HashMap<&str, &DeviceSummary> =
            devices.iter().map(|device| (device.id.as_str(), &**device)).collect();

        let is_stale = |change: &&PlannedEdit| {
            let device = by_id.get(change.device.as_str());
            let present = device.map(|device| value_of(&device.reading.facts, change.position()));
            present.is_none_or(|present| present != change.before && present != change.after)
        };
        match self.changes.iter().find(is_stale) {
            Some(change) => Err(format!(
                "nothing was saved, because the {} of {} at {} has changed since the preview: begin again",
                change.noun(),
                change.model,
                change.address
            )),
            None => Ok(()),
        }
    }
}

/// The value of one of [`FIELDS`], or an empty text.
fn value_of(facts: &Facts, position: usize) -> &str {
    [&facts.name, &facts.location, &facts.asset][position].as_deref().unwrap_or_default()
}

fn quoted(text: &str) -> String {
    format!("“{}”", String::from_iter(text.chars().take(MAX_QUOTED_CHARS)).replace(char::is_control, " "))
}

/// The warning that an old download would undo later edits. `overwritten` has each entered value with its time.
fn overwritten_note(overwritten: &[(u64, &str)]) -> Option<String> {
    let &(at_ms, value) = overwritten.iter().max()?;
    let values = counted(&(overwritten.len() as u64), "entered value");
    let at = quire_web::exact(&Millis(at_ms).rfc3339());

    Some(format!(
        "the file replaces {values}. The latest, {}, is from {at}. If the file is older, download the list again",
        quoted(value)
    ))
}

/// Whether a cell is what a spreadsheet makes of `present` as a number: `4711` of `004711`, `1.1` of `1.10`, or
/// `1.23E+11` of `123456789012`.
fn is_reformatted(cell: &str, present: &str) -> bool {
    let number = |text: &str| text.replace(',', ".").parse::<f64>().ok().filter(|number| number.is_finite());
    let Some((shown, stored)) = number(cell).zip(number(present)) else { return false };
    if !is_scientific(cell) {
        return shown == stored && cell.len() < present.len();
    }

    let decimals = cell.find(['E', 'e']).unwrap_or_default().saturating_sub("1.".len());
    format!("{shown:.decimals$e}") == format!("{stored:.decimals$e}")
}

/// The values of an edit that differ from the device's, each with its position in [`FIELDS`]. Those that a spreadsheet has
/// only reformatted are described in `reformatted` instead.
fn new_values(
    device: &DeviceSummary,
    edit: &WantedEdit,
    reformatted: &mut Vec<String>,
) -> Result<Vec<(usize, String)>, String> {
    let mut values = Vec::new();
    for (position, wanted) in edit.values.iter().enumerate() {
        let present = value_of(&device.reading.facts, position);
        let Some(wanted) = wanted.as_deref().filter(|wanted| *wanted != present) else { continue };

        let noun = NOUNS[position];
        let wanted = normalize_name(wanted);
        // The reader of a file removes the quotes around a whole cell.
        let is_same = |present: &str| {
            wanted == present || (edit.is_from_file && wanted == present.trim_matches(['"', '\'']))
        };
        if is_same(&normalize_name(present)) {
            continue;
        }

        if edit.is_from_file && present.is_empty() && is_blank(&wanted) {
            continue;
        }
        if edit.is_from_file && is_reformatted(&wanted, present) {
            reformatted.push(format!("{} to {} in {}", quoted(present), quoted(&wanted), edit.place));
            continue;
        }
        if edit.is_from_file && is_error(&wanted) {
            return Err(format!(
                "the {noun} is the error {}: mend the formula, or {AS_TEXT}",
                quoted(&wanted)
            ));
        }
        if edit.is_from_file && check_identifier(noun, &wanted, Some(present))? == present {
            continue;
        }
        if wanted.len() > MAX_VALUE_BYTES {
            return Err(format!("the {noun} is longer than {MAX_VALUE_BYTES} bytes: shorten it"));
        }
        if !is_valid_value(&wanted) {
            return Err(format!("the {noun} has a line break or another control character: remove it"));
        }
        values.push((position, wanted));
    }
    Ok(values)
}

/// `None` if the value is empty, and the device has no entered one to remove.
fn planned_edit(
    tables: &impl TableRead,
    device: &DeviceSummary,
    position: usize,
    value: String,
) -> Result<Option<PlannedEdit>, TableError> {
    let field = FIELDS[position];
    let is_reported = value.is_empty();

    if is_reported && device.entered_at_ms[position].is_none() {
        return Ok(None);
    }

    let after = if is_reported {
        let row: DeviceRow = tables.row(Table::Devices, device.id.as_bytes())?.unwrap_or_default();
        value_of(&convert::decode(&row.reading).unwrap_or_default().facts, position).to_owned()
    } else {
        value
    };

    let title = device.title();
    Ok(Some(PlannedEdit {
        device: device.id.clone(),
        model: if title.trim().is_empty() { "Unknown model".to_owned() } else { title.trim().to_owned() },
        address: device.ip.map(|ip| ip.to_string()).unwrap_or_default(),
        field,
        before: value_of(&device.reading.facts, position).to_owned(),
        after,
        is_reported,
    }))
}

/// The ids of the devices for which two edits want different values, each with the places of those edits.
fn contradicted_devices<'d>(
    wanted: &[WantedEdit],
    found: &[Result<&'d DeviceSummary, String>],
) -> HashMap<&'d str, String> {
    let mut first_values: HashMap<(&str, usize), (&str, &str)> = HashMap::new();
    let mut contradicted = HashMap::new();

    for (edit, found) in wanted.iter().zip(found) {
        let &Ok(device) = found else { continue };
        for (position, value) in edit.values.iter().enumerate() {
            let Some(value) = value.as_deref() else { continue };
            let (first, place) =
                *first_values.entry((device.id.as_str(), position)).or_insert((value, edit.place.as_str()));
            if first != value {
                contradicted.insert(device.id.as_str(), format!("{place} and {}", edit.place));
            }
        }
    }
    contradicted
}

type KeyIndex<'d> = HashMap<String, Vec<&'d DeviceSummary>>;

/// Finds the device of an edit. The index of each kind of key is built when it is first needed.
struct DeviceFinder<'d> {
    devices: &'d [Arc<DeviceSummary>],
    indexes: HashMap<DeviceKey, KeyIndex<'d>>,
}

impl<'d> DeviceFinder<'d> {
    /// An unknown id gives way to the next key, because a site's own list has ids of its own. An unknown serial number does
    /// not: another printer may have the row's address now.
    fn find(&mut self, edit: &WantedEdit) -> Result<&'d DeviceSummary, String> {
        if let Some(problem) = &edit.problem {
            return Err(problem.clone());
        }

        let mut why = "it names no printer: add an id, a serial number or an IP address".to_owned();
        for (key, text) in &edit.keys {
            let mut matching = self.matching(*key, text);
            if matching.is_empty() && *key == DeviceKey::Serial {
                self.check_unknown_serial(text)?;
            }
            if matching.iter().any(|device| !device.is_expired && !device.is_replaced) {
                matching.retain(|device| !device.is_expired && !device.is_replaced);
            }

            let named = || format!("the {} {}", key.noun(), quoted(text));
            why = match matching[..] {
                [device] => return Ok(device),
                [] => format!("no printer has {}: correct or remove it", named()),
                _ => format!("{} printers have {}: name one by its id", matching.len(), named()),
            };
            if matches!(key, DeviceKey::Serial | DeviceKey::Mac) {
                break;
            }
        }
        Err(why)
    }

    /// Names the cause if no printer has a serial number because a spreadsheet has damaged it.
    fn check_unknown_serial(&mut self, text: &str) -> Result<(), String> {
        let mut padded = (1..=MAX_LOST_ZEROS).map(|zeros| format!("{}{text}", "0".repeat(zeros)));
        let stored = padded.find(|serial| !self.matching(DeviceKey::Serial, serial).is_empty());
        check_identifier(DeviceKey::Serial.noun(), text, stored.as_deref()).map(drop)
    }

    fn matching(&mut self, key: DeviceKey, text: &str) -> Vec<&'d DeviceSummary> {
        if key == DeviceKey::Any {
            let keys = [DeviceKey::Id, DeviceKey::Address, DeviceKey::Serial, DeviceKey::Mac];
            let mut results = keys.into_iter().map(|key| self.matching(key, text));
            return results.find(|devices| !devices.is_empty()).unwrap_or_default();
        }

        let devices = self.devices;
        let index = self.indexes.entry(key).or_insert_with(|| index_by(devices, key));
        key.canonical(text).and_then(|text| index.get(&text).cloned()).unwrap_or_default()
    }
}

fn index_by(devices: &[Arc<DeviceSummary>], key: DeviceKey) -> KeyIndex<'_> {
    let mut index = KeyIndex::new();
    for device in devices {
        let facts = &device.reading.facts;
        let value = match key {
            DeviceKey::Id | DeviceKey::Any => Some(device.id.to_lowercase()),
            DeviceKey::Serial => facts.serial.as_deref().map(str::to_lowercase),
            DeviceKey::Mac => facts.mac.map(|mac| mac.to_string()),
            DeviceKey::Address => device.ip.map(|ip| ip.to_string()),
        };
        if let Some(value) = value {
            index.entry(value).or_default().push(&**device);
        }
    }
    index
}
