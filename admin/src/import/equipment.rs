//! The import's mode for operators: it sets the managed flag and the equipment ID of stored devices, and adds nothing.

use std::collections::BTreeMap;

use quire_proto::input::fold_word;
use quire_web::counted;

use crate::clock;
use crate::equipment::{EquipmentEdit, EquipmentLine, write_equipment};
use crate::import::{FleetImport, FleetImportRow, ImportMode, plan_import};
use crate::model::ActionError;
use crate::sheet::SheetColumn::{Device, EquipmentId, Managed, Serial, Site};
use crate::sheet::{self, SheetRules, Spreadsheet};
use crate::store::AdminStore;

/// Reads the columns of this mode from a CSV or xlsx file.
///
/// # Errors
/// A message for the user, if the file cannot be read or has no header.
pub fn read_equipment(file: &[u8]) -> Result<Spreadsheet, String> {
    let rules = SheetRules {
        // This mode is stricter, because the user cannot assign columns. An "asset ID" may be the customer's own, and
        // a synonym of "site" may mean a room.
        recognize: |heading| {
            sheet::column_of(heading).filter(|column| match column {
                Site => fold_word(heading).contains("site"),
                EquipmentId => !fold_word(heading).starts_with("assetid"),
                other => matches!(other, Serial | Managed | Device),
            })
        },
        is_header: |columns| {
            columns.contains(&Serial) && (columns.contains(&Managed) || columns.contains(&EquipmentId))
        },
        needs: "a row with the heading `Serial number`, and with `Managed`, `Equipment ID` or both",
        assigned: &BTreeMap::new(),
    };
    sheet::read(file, &rules).map_err(|refusal| refusal.why)
}

fn edit_of(row: &FleetImportRow) -> Option<(&EquipmentLine, EquipmentEdit)> {
    let before = row.before.as_deref()?;
    Some((before, EquipmentEdit { managed: row.managed, equipment_id: row.equipment_id.clone() }))
}

/// Compares a file with the devices in scope. With `apply`, it makes all changes in one transaction. It changes no
/// meter, so it locks only the sites that it writes to.
pub async fn import_equipment(
    store: &AdminStore,
    sheet: Spreadsheet,
    apply: bool,
) -> Result<FleetImport, ActionError> {
    let result = Box::pin(plan_import(store, sheet, ImportMode::Equipment, clock::now())).await?.result;
    if apply {
        let edits: Vec<_> = result.rows.iter().filter_map(edit_of).collect();
        write_equipment(store, &edits, "equipment.import").await?;
    }
    // The API has no name for the column `Device`, so the columns are left out.
    Ok(FleetImport { applied: apply, columns: Vec::new(), ..result })
}

impl FleetImport {
    /// Summarises the counts of this mode in two sentences.
    pub fn equipment_summary(&self) -> String {
        let devices = counted(&self.changed, "device");
        let changed =
            if self.applied { format!("Changed {devices}") } else { format!("{devices} would change") };
        let unchanged = counted(&self.unchanged, "row");
        let not_used = counted(&self.not_used, "row");
        format!("{changed}. {unchanged} without a change, {not_used} not used.")
    }
}
