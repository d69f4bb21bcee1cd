//! The history of the settings: a row for each version, with its time, author and sealed text.
//!
//! Versions are numbered consecutively. Applying the text that is already in force makes no new version, so
//! configuration management that reapplies it does not evict earlier ones. Settings from before cluster version 9 have
//! their log index as their number, and enter the history when they are replaced.
//!
//! The row of the version in force has no text: `store::settings_text` has it.

use quire_proto::store::{AuditRow, Meta, PutSettings, SettingsVersion};

use crate::store::rows::number_key;
use crate::store::settings_text::{self, SealedSettings};
use crate::store::tables::{Overlay, Table, TableError, TableRead, TableReadExt as _};
use crate::version::VERSION_9;

/// The number of versions that are kept. The oldest one is dropped first.
pub const MAX_VERSIONS: usize = 50;
/// Size limit of the earlier versions together. A key rotation carries them all in one log entry.
const MAX_HISTORY_BYTES: usize = 3 << 19;
/// The rows are in [`Table::Meta`], under this prefix and the version.
const KEY_PREFIX: &[u8] = b"settings/";
/// The key of a row in [`Table::Meta`] that exists if the first settings were applied at version 9 or later.
const NEW_SITE_KEY: &[u8] = b"new-site";

/// The error for a change that was computed from settings that are no longer in force.
pub const STALE_BASE_MESSAGE: &str = "the settings were changed at the same moment: apply them again";

/// The number of the settings in force; 0 before the first.
pub fn current_version(meta: &Meta) -> u64 {
    if meta.settings_version > 0 { meta.settings_version } else { meta.settings_index }
}

/// Whether the site had settings before cluster version 9.
pub fn is_upgraded_site(tables: &impl TableRead, meta: &Meta) -> Result<bool, TableError> {
    let is_new = meta.settings_index == 0 || tables.get(Table::Meta, NEW_SITE_KEY)?.is_some();
    Ok(!is_new)
}

/// All versions that are kept, oldest first. The last one is in force.
pub fn versions(tables: &impl TableRead, meta: &Meta) -> Result<Vec<SettingsVersion>, TableError> {
    let mut all = earlier_versions(tables, meta)?;
    all.extend(version_in_force(tables, meta)?);
    Ok(all)
}

/// The versions before the one in force, oldest first.
pub fn earlier_versions(tables: &impl TableRead, meta: &Meta) -> Result<Vec<SettingsVersion>, TableError> {
    let mut rows: Vec<SettingsVersion> = tables.all(Table::Meta, KEY_PREFIX)?;
    rows.retain(|row| row.version < current_version(meta));
    Ok(rows)
}

/// The version in force, with its text; `None` before the first.
pub fn version_in_force(tables: &impl TableRead, meta: &Meta) -> Result<Option<SettingsVersion>, TableError> {
    let version = current_version(meta);
    if version == 0 {
        return Ok(None);
    }

    let row = match tables.row(Table::Meta, &key(version))? {
        Some(row) => row,
        None => {
            // Settings from before cluster version 9 have no row, only a line in the audit log.
            let AuditRow { at_ms, by, what, .. } =
                tables.row(Table::Audit, &number_key(meta.settings_index))?.unwrap_or_default();
            SettingsVersion { version, at_ms, by, what, ..SettingsVersion::default() }
        }
    };

    let SealedSettings { toml, origins } = settings_text::read(tables, meta)?;
    Ok(Some(SettingsVersion { toml, origins, ..row }))
}

/// Whether a command makes a new version of the settings.
pub fn is_new_version(tables: &impl TableRead, meta: &Meta, put: &PutSettings) -> Result<bool, TableError> {
    let stored = settings_text::read(tables, meta)?;
    Ok(meta.settings_index == 0 || put.toml != stored.toml || put.origins != stored.origins)
}

/// Records a new version. The tables must still have the settings that it replaces.
pub(crate) fn record(
    tables: &mut Overlay<'_>,
    meta: &mut Meta,
    at_ms: u64,
    put: &PutSettings,
) -> Result<(), TableError> {
    if meta.cluster_version < VERSION_9 {
        return Ok(());
    }

    if meta.settings_index == 0 {
        tables.put(Table::Meta, NEW_SITE_KEY, &SettingsVersion { version: 1, ..SettingsVersion::default() });
    }

    let mut all = versions(tables, meta)?;
    if let Some(in_force) = all.last() {
        tables.put(Table::Meta, &key(in_force.version), in_force);
        meta.settings_version = in_force.version;
    }

    let in_force = if is_new_version(tables, meta, put)? {
        delete_oldest(tables, &all);
        meta.settings_version += 1;
        Some(SettingsVersion {
            version: meta.settings_version,
            at_ms,
            by: put.by.clone(),
            what: put.what.clone(),
            ..Default::default()
        })
    } else {
        all.pop()
    };

    if let Some(in_force) = in_force {
        let row = SettingsVersion { toml: String::new(), origins: None, ..in_force };
        tables.put(Table::Meta, &key(row.version), &row);
    }
    Ok(())
}

/// Deletes the oldest of the `earlier` versions, so that the rest and one new version stay within the limits.
fn delete_oldest(tables: &mut Overlay<'_>, earlier: &[SettingsVersion]) {
    let mut bytes = 0;
    // The count starts at 2, because the new version is the first.
    for (count, row) in (2usize..).zip(earlier.iter().rev()) {
        bytes += prost::Message::encoded_len(row);
        if count > MAX_VERSIONS || bytes > MAX_HISTORY_BYTES {
            tables.delete(Table::Meta, &key(row.version));
        }
    }
}

/// Replaces earlier versions by the same ones sealed with a new key.
pub(crate) fn replace_resealed(tables: &mut Overlay<'_>, resealed: &[SettingsVersion]) {
    for row in resealed {
        tables.put(Table::Meta, &key(row.version), row);
    }
}

fn key(version: u64) -> Vec<u8> {
    [KEY_PREFIX, &number_key(version)].concat()
}
