//! Signs of a restore in the data directory. They hold billing before any site has connected.

use std::fs;
use std::time::UNIX_EPOCH;

use crate::authority::write_private;
use crate::clock;
use crate::data_dir::RESTORED_MARKER;
use crate::database::{AdminStoreError, DatabaseKind};
use crate::store::AdminStore;
use crate::store::recovery::{RestoreSign, notice_restore};

/// Has the creation time of `admin.db`, which no copy of that file keeps.
const CREATED_FILE: &str = "database-created";

/// Records a restore if the directory shows one, and then removes the signs.
pub(super) async fn check(store: &AdminStore) -> Result<(), AdminStoreError> {
    let (restored_file, created_file) = (store.dir.join(RESTORED_MARKER), store.dir.join(CREATED_FILE));
    let restored = fs::read_to_string(&restored_file).ok();
    let recorded = fs::read_to_string(&created_file).ok();
    let created = creation_time(store).filter(|created| Some(created) != recorded.as_ref());
    let sign = match &restored {
        Some(time) => Some(RestoreSign::Command(time.trim().parse().ok())),
        None => (recorded.is_some() && created.is_some()).then_some(RestoreSign::CopiedFile),
    };
    if let Some(sign) = sign {
        let mut tx = store.begin().await?;
        notice_restore(store, &mut tx, sign, clock::now()).await?;
        if restored.is_some() {
            // A session may have been ended after the backup.
            sqlx::query("DELETE FROM sessions").execute(&mut *tx).await?;
        }
        tx.commit().await?;
    }
    let removed = restored.map_or(Ok(()), |_| fs::remove_file(&restored_file)).map_err(anyhow::Error::from);
    if let Err(error) = removed.and(created.map_or(Ok(()), |created| write_private(&created_file, &created)))
    {
        tracing::warn!(
            error = format!("{error:#}"),
            "cannot write the data directory: the next start may report a restore"
        );
    }
    Ok(())
}

/// `None` with PostgreSQL, and on a file system without creation times.
fn creation_time(store: &AdminStore) -> Option<String> {
    let file =
        fs::metadata(store.dir.join("admin.db")).ok().filter(|_| store.kind == DatabaseKind::Sqlite)?;
    Some(file.created().ok()?.duration_since(UNIX_EPOCH).ok()?.as_millis().to_string())
}
