//! The community `public`, which applies while the settings list no SNMP credential.
//!
//! The forms show it as a row. A first credential would end its use, so they then list it too, unless the user has removed it.

use toml_edit::{Array, DocumentMut, Item, Table, value};

use super::schema::{NETWORKS, SNMP};

pub(super) const DEFAULT_COMMUNITY: &str = "public";
/// The id of its row, and the name of the field that says that the row was removed.
pub(super) const ROW_ID: &str = "default";
pub(super) const REMOVED_FIELD: &str = "snmp.default_removed";

/// In the order of the settings' default.
const VERSIONS: [&str; 2] = ["2c", "1"];

/// The state of the default community in a form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum DefaultCommunity {
    /// No printer depends on it: the settings list credentials, or search nothing yet.
    #[default]
    Unused,
    Kept,
    /// By the row's button, or by `snmp = []`.
    Removed,
}

impl DefaultCommunity {
    pub(super) fn of(settings: &DocumentMut) -> DefaultCommunity {
        let has_hops = settings.get("discovery").is_some_and(|discovery| discovery.get("hops").is_some());
        let has_networks = NETWORKS.find_in(settings).is_some_and(|list| list.get(0).is_some());

        match SNMP.find_in(settings) {
            None if has_hops || has_networks => Self::Kept,
            Some(list) if list.get(0).is_none() => Self::Removed,
            _ => Self::Unused,
        }
    }

    pub(super) fn remove(&mut self) {
        if *self == Self::Kept {
            *self = Self::Removed;
        }
    }

    /// The number of entries that [`Self::write`] puts before those of the form.
    pub(super) fn written_rows(self) -> usize {
        if self == Self::Kept { VERSIONS.len() } else { 0 }
    }

    /// Completes settings that have the form's other rows.
    pub(super) fn write(self, settings: &mut DocumentMut) {
        let entry = |version: &str| {
            Table::from_iter([("version", value(version)), ("community", value(DEFAULT_COMMUNITY))])
        };

        match (self, settings.get_mut(SNMP.path)) {
            (Self::Kept, Some(Item::ArrayOfTables(rows))) => {
                *rows = VERSIONS.into_iter().map(entry).chain(std::mem::take(rows)).collect();
            }
            (Self::Removed, None) => settings[SNMP.path] = value(Array::new()),
            _ => {}
        }
    }
}

/// Whether a list of credentials has the default community in clear.
pub(super) fn is_listed(list: &Item) -> bool {
    let mut rows = (0..).map_while(|index: usize| list.get(index));
    rows.any(|row| row.get("community").and_then(Item::as_str) == Some(DEFAULT_COMMUNITY))
}
