//! Import of a spreadsheet's rows: each is matched to a device in scope by its serial number.
//!
//! Invariant: every row is counted once, as changed, unchanged or not used. A row is used whole or not at all, and
//! an empty cell changes nothing. What a spreadsheet may have damaged is reported, never guessed.

use std::collections::{BTreeMap, HashMap};

use quire_proto::input::same_name;
use serde::Serialize;
use utoipa::ToSchema;

use crate::database::AdminStoreError;
use crate::equipment::id_claims::EquipmentIdClaims;
use crate::equipment::{
    EquipmentEdit, EquipmentLine, EquipmentQuery, checked_id, equipment, write_equipment,
};
use crate::model::choice::parse_managed;
use crate::sheet::values::{AS_TEXT, as_number, check_identifier, serial_key};
use crate::sheet::{SheetColumn, SheetRow, Spreadsheet};
use crate::store::{AdminStore, ListScope};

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
    /// The columns and sheets that are not used.
    pub notes: Vec<String>,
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
    pub before: Option<Box<EquipmentLine>>,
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

/// Whether a cell names a device's site, with or without the customer that its full name may end with.
fn is_at(line: &EquipmentLine, site: &str) -> bool {
    same_name(&line.site, site)
        || line.site.match_indices(" (").any(|(at, _)| same_name(&line.site[..at], site))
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
        let (serial, device) =
            (row.value(SheetColumn::Serial)?.unwrap_or_default(), row.shown(SheetColumn::Device));
        let (key, site) = (serial_key(serial), row.value(SheetColumn::Site)?);
        let mut found = if key.is_empty() {
            self.by_id.get(device).ok_or("the row has no serial number")?.clone()
        } else {
            let found = self.by_serial.get(&key);
            check_identifier(
                "serial number",
                serial,
                found.and_then(|found| self.lines[found[0]].serial.as_deref()),
            )?;
            found.ok_or_else(|| self.why_unknown(serial))?.clone()
        };
        if let Some(site) = site {
            let own = &self.lines[found[0]].site;
            found.retain(|at| is_at(&self.lines[*at], site));
            if found.is_empty() {
                return Err(format!(
                    "the site disagrees: the device is at `{own}`, not at `{site}`. Correct or empty the cell"
                ));
            }
        }
        let preferences: [&dyn Fn(&EquipmentLine) -> bool; 4] = [
            &|line| line.device == device,
            &|line| site.is_some_and(|site| same_name(&line.site, site)),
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
        if let Some(problem) = row.problem {
            return Err(problem.to_owned());
        }
        let at = self.find(row)?;
        let stored = self.lines[at].equipment_id.as_deref();
        let checked = |id: &str| check_identifier("equipment ID", id, stored).and_then(checked_id);
        let managed = row.value(SheetColumn::Managed)?.map(parse_managed).transpose()?;
        Ok((
            at,
            EquipmentEdit {
                managed,
                equipment_id: row.value(SheetColumn::EquipmentId)?.map(checked).transpose()?,
            },
        ))
    }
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
        let (sheet, serial) = (rows[n].sheet().to_owned(), rows[n].shown(SheetColumn::Serial).to_owned());
        ImportedRow { sheet, row: rows[n].number, serial, problem, ..Default::default() }
    };
    let mut outcomes = vec![None; rows.len()];
    let mut by_device: BTreeMap<usize, Vec<(usize, EquipmentEdit)>> = BTreeMap::new();
    for (n, row) in rows.iter().enumerate() {
        match index.read(row) {
            Ok((at, edit)) => by_device.entry(at).or_insert_with(|| Vec::with_capacity(1)).push((n, edit)),
            Err(problem) => outcomes[n] = Some(outcome(n, Some(problem))),
        }
    }
    drop(index);
    let keys: Vec<String> = lines
        .iter()
        .map(|line| line.serial.as_deref().map_or_else(|| line.device.clone(), serial_key))
        .collect();
    let given =
        by_device.iter().flat_map(|(at, edits)| edits.iter().map(|(n, _)| (keys[*at].as_str(), &rows[*n])));
    let current = keys.iter().zip(lines).filter(|(_, line)| !line.is_expired);
    let claims = EquipmentIdClaims::new(
        given,
        current.filter_map(|(key, line)| Some((key.as_str(), line.equipment_id.as_deref()?))),
    );
    for (at, edits) in by_device {
        match combine(edits.iter().map(|(_, edit)| edit)).map(|edit| edit.differences(&lines[at])) {
            Ok(edit) if edit.is_empty() => {}
            Ok(EquipmentEdit { managed, equipment_id }) => {
                if let Some(Err(why)) = equipment_id.as_ref().map(|id| claims.check(id, &keys[at])) {
                    edits.iter().for_each(|(n, _)| outcomes[*n] = Some(outcome(*n, Some(why.clone()))));
                    continue;
                }
                let (n, before) = (edits[0].0, Some(Box::new(lines[at].clone())));
                outcomes[n] = Some(ImportedRow { before, managed, equipment_id, ..outcome(n, None) });
            }
            Err(value) => {
                for (n, _) in &edits {
                    let others = edits.iter().filter(|(other, _)| other != n).take(3);
                    let others: Vec<_> = others.map(|(n, _)| rows[*n].place()).collect();
                    let others = others.join(", ");
                    let why =
                        format!("the device is also in {others}, and the rows disagree on {value}: keep one");
                    outcomes[*n] = Some(outcome(*n, Some(why)));
                }
            }
        }
    }
    outcomes.into_iter().flatten().collect()
}

/// Matches rows to the devices in scope. With `apply`, it makes all changes in one transaction.
///
/// # Errors
/// [`AdminStoreError`] when the store fails.
pub async fn import_equipment(
    store: &AdminStore,
    Spreadsheet { rows, notes, .. }: &Spreadsheet,
    apply: bool,
) -> Result<EquipmentImport, AdminStoreError> {
    let outcomes = plan(rows, &equipment(&ListScope::new(store, None), &EquipmentQuery::default()).await?);
    let edit =
        |row: &ImportedRow| EquipmentEdit { managed: row.managed, equipment_id: row.equipment_id.clone() };
    let edits: Vec<_> = outcomes.iter().filter_map(|row| Some((row.before.as_deref()?, edit(row)))).collect();
    if apply {
        write_equipment(store, &edits, "equipment.import").await?;
    }
    let [changed, not_used, unchanged] =
        [edits.len(), outcomes.len() - edits.len(), rows.len() - outcomes.len()].map(|count| count as u64);
    Ok(EquipmentImport { applied: apply, changed, unchanged, not_used, rows: outcomes, notes: notes.clone() })
}
