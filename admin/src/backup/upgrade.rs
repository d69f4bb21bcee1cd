//! The backup before a migration.
//!
//! It is in the data directory, beside the keys, and has no passphrase: any command may be the one that migrates. Its name has
//! the schema version, so a migration that fails at every start does not fill the disk.

use std::path::Path;

use anyhow::Context as _;

use crate::backup::snapshot::DatabaseSnapshot;
use crate::database::{DatabaseUrl, migrations};

pub(super) const UPGRADE_PREFIX: &str = "before-upgrade-";

/// Writes a backup if opening the database would migrate it.
pub async fn back_up_before_migration(dir: &Path, server: Option<&DatabaseUrl>) -> anyhow::Result<()> {
    let snapshot = DatabaseSnapshot::begin(dir, server).await;
    let Some(snapshot) = snapshot.with_context(|| format!("open the database of {}", dir.display()))? else {
        return Ok(());
    };
    if snapshot.schema_version >= migrations::latest_version() {
        return Ok(snapshot.close().await?);
    }

    let path = dir.join(format!("{UPGRADE_PREFIX}{}.backup", snapshot.schema_version));
    tracing::info!(file = %path.display(), "backing up the database before its migration");
    let bytes = snapshot.save(dir, &path, None).await.context(
        "the database was not migrated, because the backup before that failed (--no-upgrade-backup goes on without one)",
    )?;
    tracing::info!(bytes, "backed up the database");
    Ok(())
}
