//! Detection of a restore from signs in the data directory, so that billing is put on hold before any site has
//! connected.

use std::fs;
use std::time::UNIX_EPOCH;

use crate::authority::write_private;
use crate::clock;
use crate::data_dir::RESTORED_MARKER;
use crate::database::{AdminStoreError, DatabaseKind};
use crate::store::AdminStore;
use crate::store::recovery::{RestoreSign, notice_restore};

/// The file that records the creation time of `admin.db`. A copy of `admin.db` has another creation time.
const CREATED_FILE: &str = "database-created";

/// Records a restore if the directory shows one, and then removes the signs.
pub(super) async fn check(store: &AdminStore) -> Result<(), AdminStoreError> {
    let marker_file = store.dir.join(RESTORED_MARKER);
    let created_file = store.dir.join(CREATED_FILE);
    let marker = fs::read_to_string(&marker_file).ok();
    let recorded_time = fs::read_to_string(&created_file).ok();
    let changed_time = creation_time(store).filter(|created| Some(created) != recorded_time.as_ref());

    let sign = match &marker {
        Some(time) => Some(RestoreSign::Command(time.trim().parse().ok())),
        None if recorded_time.is_some() && changed_time.is_some() => Some(RestoreSign::CopiedFile),
        None => None,
    };
    let mut tx = store.begin_account_change().await?;
    if let Some(sign) = sign {
        notice_restore(store, &mut tx, sign, clock::now()).await?;
    }
    // The restore may have been made under an earlier release, which left such users their access.
    store.repeat_removals(&mut tx).await?;
    tx.commit().await?;

    let removed = marker.map_or(Ok(()), |_| fs::remove_file(&marker_file)).map_err(anyhow::Error::from);
    let written = changed_time.map_or(Ok(()), |time| write_private(&created_file, &time));
    if let Err(error) = removed.and(written) {
        tracing::warn!(
            error = format!("{error:#}"),
            dir = %store.dir.display(),
            "cannot write the data directory: the next start may report a restore that did not happen. \
             Check the directory's permissions and free space"
        );
    }
    Ok(())
}

/// The creation time of `admin.db`. `None` with PostgreSQL, and on a file system without creation times.
fn creation_time(store: &AdminStore) -> Option<String> {
    if store.kind != DatabaseKind::Sqlite {
        return None;
    }

    let created = fs::metadata(store.dir.join("admin.db")).ok()?.created().ok()?;
    Some(created.duration_since(UNIX_EPOCH).ok()?.as_millis().to_string())
}
