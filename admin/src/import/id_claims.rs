//! Detection of an equipment ID that an import would give to two machines.

use std::collections::HashSet;

use crate::sheet::{SheetColumn, SheetRow};

struct IdClaim<'a> {
    /// In lower case.
    id: Box<str>,
    machine: &'a str,
    /// `None` for a stored ID.
    row: Option<&'a SheetRow>,
}

/// The equipment IDs that machines would have after an import, sorted by ID. A machine is identified by the key of its
/// serial number.
pub(super) struct EquipmentIdClaims<'a>(Vec<IdClaim<'a>>);

impl<'a> EquipmentIdClaims<'a> {
    /// `rows` pairs each row with its machine, and `stored` pairs each machine with its stored ID. A machine that gets
    /// an ID from the file gives up its stored one, so two machines can swap theirs.
    pub(super) fn new(
        rows: impl Iterator<Item = (&'a str, &'a SheetRow)>,
        stored: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        let claim = |id: &str, machine, row| IdClaim { id: id.to_lowercase().into(), machine, row };

        let mut claims = Vec::new();
        for (machine, row) in rows {
            if let Ok(Some(id)) = row.value(SheetColumn::EquipmentId) {
                claims.push(claim(id, machine, Some(row)));
            }
        }

        let given: HashSet<&str> = claims.iter().map(|claim| claim.machine).collect();
        let kept = stored.filter(|(machine, _)| !given.contains(machine));
        claims.extend(kept.map(|(machine, id)| claim(id, machine, None)));

        claims.sort_by(|one, other| (&one.id, one.machine).cmp(&(&other.id, other.machine)));
        claims.dedup_by(|one, other| (&one.id, one.machine) == (&other.id, other.machine));
        EquipmentIdClaims(claims)
    }

    /// Refuses an ID that another machine has or would get.
    pub(super) fn check(&self, id: &str, machine: &str) -> Result<(), String> {
        let folded = id.to_lowercase();
        let start = self.0.partition_point(|claim| *claim.id < *folded);
        let mut same_id = self.0[start..].iter().take_while(|claim| *claim.id == *folded);

        match same_id.find(|claim| claim.machine != machine) {
            None => Ok(()),
            Some(IdClaim { row: Some(row), .. }) => {
                Err(format!("the equipment ID `{id}` is given twice, also in {}: correct one", row.place()))
            }
            Some(other) => Err(format!(
                "the equipment ID `{id}` belongs to the machine `{}`: remove it there first",
                other.machine.to_uppercase()
            )),
        }
    }
}
