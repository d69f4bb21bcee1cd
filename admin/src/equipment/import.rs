//! Import of a spreadsheet's rows: each is matched to a device in scope by its serial number.
//!
//! Invariant: every row is counted once, as changed, unchanged or not used. A row is used whole or not at all, and
//! an empty cell changes nothing. What a spreadsheet may have damaged is reported, never guessed.

use std::collections::{BTreeMap, HashMap};

use quire_coordinator::identity::evidence::normalize_serial;
use quire_proto::input::{fold_word, same_name};
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::equipment::headings::is_blank;
use crate::equipment::sheet::{SheetRow, place};
use crate::equipment::{
    EquipmentEdit, EquipmentLine, EquipmentQuery, checked_id, equipment, write_equipment,
};
use crate::model::choice::parse_managed;
use crate::store::{AdminStore, ListScope};

const AS_TEXT: &str = "format the column as text and enter it again";

/// What an import did, or would do.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct EquipmentImport {
    /// False for a preview.
    pub applied: bool,
    /// How many rows change a device.
    pub changed: u64,
    /// How many rows say what is stored already.
    pub unchanged: u64,
    /// How many rows are not used.
    pub not_used: u64,
    /// The rows that change a device or are not used, in the order of the file.
    pub rows: Vec<ImportedRow>,
}

/// A row that changes a device or is not used.
#[derive(Clone, Debug, Default, Serialize, ToSchema)]
pub struct ImportedRow {
    /// The sheet of a workbook.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub sheet: String,
    /// Its number, as a spreadsheet shows it.
    pub row: u32,
    /// As the file has it.
    pub serial: String,
    /// Why the row is not used. Absent if it changes a device.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// The device with its values before the import.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before: Option<EquipmentLine>,
    /// The new value, if it changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub managed: Option<bool>,
    /// The new value, if it changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub equipment_id: Option<String>,
}

impl EquipmentImport {
    /// The counts as a sentence.
    pub(crate) fn summary(&self) -> String {
        let devices = quire_web::counted(&self.changed, "device");
        let changed =
            if self.applied { format!("Changed {devices}") } else { format!("{devices} would change") };
        let [unchanged, not_used] =
            [self.unchanged, self.not_used].map(|rows| quire_web::counted(&rows, "row"));
        format!("{changed}. {unchanged} without a change, {not_used} not used.")
    }
}

/// A serial number without case, spaces and punctuation.
fn serial_key(serial: &str) -> String {
    fold_word(normalize_serial(serial, None).as_deref().unwrap_or(serial))
}

/// A text of digits without its leading zeros, as a spreadsheet shows the number.
fn as_number(text: &str) -> Option<&str> {
    let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    is_digits.then(|| text.trim_start_matches('0'))
}

/// Whether a text is a long number as a spreadsheet abbreviates it: `1.23E+11`.
fn is_scientific(text: &str) -> bool {
    let has_exponent = text.contains("E+") || text.contains("e+");
    has_exponent && text.replace(',', ".").parse::<f64>().is_ok()
}

/// The devices in scope, as indices into `lines`, by what a row can name.
struct DeviceIndex<'a> {
    lines: &'a [EquipmentLine],
    by_serial: HashMap<String, Vec<usize>>,
    by_id: HashMap<&'a str, Vec<usize>>,
    /// Serial numbers of digits alone, by [`as_number`].
    by_number: HashMap<&'a str, &'a str>,
}

impl<'a> DeviceIndex<'a> {
    fn new(lines: &'a [EquipmentLine]) -> Self {
        let mut index = DeviceIndex {
            lines,
            by_serial: HashMap::new(),
            by_id: HashMap::new(),
            by_number: HashMap::new(),
        };
        for (at, line) in lines.iter().enumerate() {
            index.by_id.entry(&line.device).or_default().push(at);
            if let Some(serial) = &line.serial {
                index.by_serial.entry(serial_key(serial)).or_default().push(at);
                index.by_number.extend(as_number(serial).map(|number| (number, serial.as_str())));
            }
        }
        index
    }

    /// The one device that a row means.
    fn find(&self, row: &SheetRow) -> Result<usize, String> {
        let serial = &row.serial;
        if is_scientific(serial) {
            return Err(format!(
                "the spreadsheet turned the serial number into the number {serial}: {AS_TEXT}"
            ));
        }
        let key = serial_key(serial);
        let mut found = if key.is_empty() || is_blank(serial) {
            let why = "the row has no serial number";
            self.by_id.get(row.device.as_str()).ok_or(why)?.clone()
        } else {
            self.by_serial.get(&key).ok_or_else(|| self.why_unknown(serial))?.clone()
        };
        let preferences: [&dyn Fn(&EquipmentLine) -> bool; 4] = [
            &|line| line.device == row.device,
            &|line| same_name(&line.site, &row.site),
            &|line| line.serial.as_deref().is_some_and(|own| same_name(own, serial)),
            &|line| !line.is_expired,
        ];
        for is_preferred in preferences {
            if found.iter().any(|at| is_preferred(&self.lines[*at])) {
                found.retain(|at| is_preferred(&self.lines[*at]));
            }
        }
        match found[..] {
            [only] => Ok(only),
            _ => Err(self.why_ambiguous(&found)),
        }
    }

    fn why_unknown(&self, serial: &str) -> String {
        match as_number(serial).and_then(|number| self.by_number.get(number)) {
            Some(full) if full.len() > serial.len() => {
                format!("the serial number seems to be `{full}` without its leading zeros: {AS_TEXT}")
            }
            _ => "no device has this serial number".to_owned(),
        }
    }

    fn why_ambiguous(&self, found: &[usize]) -> String {
        let mut sites: Vec<String> = found.iter().map(|at| format!("`{}`", self.lines[*at].site)).collect();
        sites.dedup();
        let fix = if sites.len() > 1 { "add a `Site` column" } else { "change each on its own page" };
        let more = if sites.len() > 3 { " and others" } else { "" };
        sites.truncate(3);
        format!("{} devices have this serial number, at {}{more}: {fix}", found.len(), sites.join(", "))
    }

    /// A row's device, and the values that the row gives it.
    fn read(&self, row: &SheetRow) -> Result<(usize, EquipmentEdit), String> {
        if let Some(problem) = &row.problem {
            return Err(problem.clone());
        }
        let at = self.find(row)?;
        let value = |cell: &'_ String| Some(cell.clone()).filter(|cell| !is_blank(cell));
        let managed = value(&row.managed).map(|text| parse_managed(&text)).transpose()?;
        let id = value(&row.equipment_id).map(|text| imported_id(&text, &self.lines[at])).transpose()?;
        Ok((at, EquipmentEdit { managed, equipment_id: id.filter(|id| !id.is_empty()) }))
    }
}

/// The equipment ID in a cell, unless a spreadsheet has damaged it.
fn imported_id(cell: &str, line: &EquipmentLine) -> Result<String, String> {
    let (id, stored) = (checked_id(cell)?, line.equipment_id.as_deref().unwrap_or_default());
    if id == stored {
        return Ok(id);
    }
    if is_scientific(&id) {
        return Err(format!("the spreadsheet turned the equipment ID into the number {id}: {AS_TEXT}"));
    }
    if id.starts_with('#') && (id.ends_with(['!', '?']) || id == "#N/A" || id.trim_matches('#').is_empty()) {
        return Err(format!("the equipment ID cell holds the error {id}: correct it"));
    }
    if as_number(&id).is_some() && as_number(&id) == as_number(stored) && id.len() < stored.len() {
        return Err(format!("the equipment ID seems to be `{stored}` without its leading zeros: {AS_TEXT}"));
    }
    Ok(id)
}

/// Joins the edits of one device's rows. The error names the value on which two of them disagree.
fn combine<'e>(edits: impl Iterator<Item = &'e EquipmentEdit>) -> Result<EquipmentEdit, &'static str> {
    let mut all = EquipmentEdit::default();
    for edit in edits {
        if edit.managed.is_some_and(|managed| *all.managed.get_or_insert(managed) != managed) {
            return Err("whether it is managed");
        }
        if edit.equipment_id.as_ref().is_some_and(|id| all.equipment_id.get_or_insert(id.clone()) != id) {
            return Err("its equipment ID");
        }
    }
    Ok(all)
}

/// The rows that change a device or are not used.
fn plan(rows: &[SheetRow], lines: &[EquipmentLine]) -> Vec<ImportedRow> {
    let index = DeviceIndex::new(lines);
    let outcome = |n: usize, problem: Option<String>| {
        let SheetRow { sheet, row, serial, .. } = &rows[n];
        ImportedRow { sheet: sheet.clone(), row: *row, serial: serial.clone(), problem, ..Default::default() }
    };
    let mut outcomes = BTreeMap::new();
    let mut by_device: BTreeMap<usize, Vec<(usize, EquipmentEdit)>> = BTreeMap::new();
    for (n, row) in rows.iter().enumerate() {
        match index.read(row) {
            Ok((at, edit)) => by_device.entry(at).or_default().push((n, edit)),
            Err(problem) => drop(outcomes.insert(n, outcome(n, Some(problem)))),
        }
    }
    for (at, edits) in by_device {
        match combine(edits.iter().map(|(_, edit)| edit)).map(|edit| edit.differences(&lines[at])) {
            Ok(edit) if edit.is_empty() => {}
            Ok(EquipmentEdit { managed, equipment_id }) => {
                let (n, before) = (edits[0].0, Some(lines[at].clone()));
                outcomes.insert(n, ImportedRow { before, managed, equipment_id, ..outcome(n, None) });
            }
            Err(value) => {
                for (n, _) in &edits {
                    let others = edits.iter().filter(|(other, _)| other != n).take(3);
                    let others: Vec<_> = others.map(|(n, _)| place(&rows[*n].sheet, rows[*n].row)).collect();
                    let others = others.join(", ");
                    let why =
                        format!("the device is also in {others}, and the rows disagree on {value}: keep one");
                    outcomes.insert(*n, outcome(*n, Some(why)));
                }
            }
        }
    }
    outcomes.into_values().collect()
}

/// Matches rows to the devices in scope. With `apply`, it makes all changes in one transaction.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn import_equipment(
    store: &AdminStore,
    rows: &[SheetRow],
    apply: bool,
) -> Result<EquipmentImport, AdminStoreError> {
    let outcomes = plan(rows, &equipment(&ListScope::new(store, None), &EquipmentQuery::default()).await?);
    let edit =
        |row: &ImportedRow| EquipmentEdit { managed: row.managed, equipment_id: row.equipment_id.clone() };
    let edits: Vec<_> = outcomes.iter().filter_map(|row| Some((row.before.as_ref()?, edit(row)))).collect();
    if apply {
        write_equipment(store, &edits, "equipment.import").await?;
    }
    let [changed, not_used, unchanged] =
        [edits.len(), outcomes.len() - edits.len(), rows.len() - outcomes.len()].map(|count| count as u64);
    Ok(EquipmentImport { applied: apply, changed, unchanged, not_used, rows: outcomes })
}
