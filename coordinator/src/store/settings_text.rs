//! The sealed text of the settings in force, and the origins of its parts.
//!
//! Both grow with the site, and nearly every log entry rewrites `Meta`. They are part of that row only before cluster
//! version 13. A `meta` argument must come from the same view of the tables.

#![expect(deprecated, reason = "only this module uses these fields of `Meta`")]

use quire_proto::store::{Meta, SettingsOrigins, SettingsVersion};

use super::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_13;

/// The key in [`Table::Meta`] of a `SettingsVersion` that has only text and origins.
const KEY: &[u8] = b"settings-text";

/// Empty before the first settings.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SealedSettings {
    pub toml: String,
    pub origins: Option<SettingsOrigins>,
}

pub fn read(tables: &(impl TableRead + ?Sized), meta: &Meta) -> Result<SealedSettings, TableError> {
    Ok(match tables.row(Table::Meta, KEY)? {
        Some(SettingsVersion { toml, origins, .. }) => SealedSettings { toml, origins },
        None => SealedSettings { toml: meta.settings_toml.clone(), origins: meta.settings_origins.clone() },
    })
}

/// The text alone.
pub fn toml(tables: &(impl TableRead + ?Sized)) -> Result<String, TableError> {
    Ok(read(tables, &super::rows::meta(tables)?)?.toml)
}

/// Stores the settings where the cluster version of `meta` has them. The caller stores `meta`.
pub(crate) fn put(tables: &mut Overlay<'_>, meta: &mut Meta, settings: SealedSettings) {
    let SealedSettings { toml, origins } = settings;
    if meta.cluster_version < VERSION_13 {
        meta.settings_toml = toml;
        meta.settings_origins = origins;
        return;
    }

    meta.settings_toml = String::new();
    meta.settings_origins = None;
    tables.put(Table::Meta, KEY, &SettingsVersion { toml, origins, ..SettingsVersion::default() });
}
