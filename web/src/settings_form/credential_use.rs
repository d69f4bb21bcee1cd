//! The table of the SNMP credentials in use, and its button that limits a credential to the networks of its printers.

use quire_proto::upstream::SnmpEntryUse;

use super::schema::{SCOPE, SNMP};
use super::values::{FormValues, row_prefix};

/// The networks that a line names.
const MAX_NAMED_NETWORKS: usize = 6;

/// A credential's rows as a form with these space-separated ids numbers them. `None` if the form has none of them.
pub(super) fn rows_among(line: &SnmpEntryUse, ids: &str) -> Option<String> {
    let is_own = |id: &str| id.parse().is_ok_and(|position| line.positions.contains(&position));
    let own = ids.split(' ').zip(1_usize..).filter(|(id, _)| is_own(id));
    let numbers = Vec::from_iter(own.map(|(_, number)| number.to_string()));

    let plural = if numbers.len() > 1 { "s" } else { "" };
    (!numbers.is_empty()).then(|| format!("Credential{plural} {}", numbers.join(" and ")))
}

pub(super) fn users(line: &SnmpEntryUse) -> String {
    match line.printers {
        0 => "No printer answers it".to_owned(),
        printers => format!("Used by {}", crate::counted(&printers, "printer")),
    }
}

pub(super) fn networks(line: &SnmpEntryUse) -> String {
    let (named, more) = line.networks.split_at(line.networks.len().min(MAX_NAMED_NETWORKS));
    if more.is_empty() { named.join(", ") } else { format!("{} and {} more", named.join(", "), more.len()) }
}

/// The value of a line's button, which names its first row.
pub(super) fn button_value(line: &SnmpEntryUse) -> String {
    line.positions.first().map(u32::to_string).unwrap_or_default()
}

/// Fills in the networks of the credential whose button has this value, in all its rows.
pub(super) fn narrow(values: &mut FormValues, lines: &[SnmpEntryUse], pressed: &str) {
    let Some(line) = lines.iter().find(|line| line.can_narrow && button_value(line) == pressed) else {
        return;
    };

    for position in &line.positions {
        values.set(&row_prefix(&SNMP, &position.to_string()), &SCOPE, line.networks.join("\n"));
    }
}
