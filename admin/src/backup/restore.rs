//! Restores a Web Admin from a backup.
//!
//! Invariant: nothing is overwritten. Until the whole file has been read, a failure leaves the directory and the database ready
//! for another attempt. After that, a marker keeps a server from starting until keys and rows are both in place.

use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use quire_proto::id::Millis;
use sqlx::{Connection as _, Executor as _};

use crate::authority::{self, AdminCa};
use crate::backup::file::{BackupFileReader, BackupManifest, BackupPassphrase};
use crate::backup::loader;
use crate::backup::snapshot::SAVED_FILES;
use crate::clock;
use crate::data_dir::{
    self, CA_FILE, EXTERNAL_DATABASE_MARKER, RESTORED_MARKER, SETTINGS_FILE, SQLITE_FILE,
    UNFINISHED_RESTORE_MARKER,
};
use crate::database::{self, DatabaseKind, DatabaseUrl, migrations};
use crate::store::AdminStore;
use crate::store::recovery::end_restored_links;

/// A copy of the old server's settings that the next server does not overwrite.
pub const RESTORED_SETTINGS_FILE: &str = "restored-settings.env";
/// The subdirectory that holds the SQLite file while it is loaded.
const STAGING_DIR: &str = "restore-staging";

/// Restores a backup into a directory and a database that have no Web Admin, and returns the backup's time.
pub async fn restore(
    dir: &Path,
    server: Option<&DatabaseUrl>,
    path: &Path,
    passphrase: Option<&BackupPassphrase>,
) -> anyhow::Result<Millis> {
    let (mut reader, manifest) = BackupFileReader::open(path, passphrase).await?;
    ensure!(
        manifest.schema_version <= migrations::latest_version(),
        "release {} wrote it: restore it with that release or a later one",
        manifest.release
    );
    ensure!(
        manifest.files.contains_key(CA_FILE),
        "it has no {CA_FILE}, without which sites cannot connect: use another backup"
    );

    let created = fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("create the data directory {}", dir.display()))?;
    let _lock = data_dir::lock(dir).await?;
    ensure_no_web_admin(dir)?;

    // A restore that was killed leaves its staging directory behind.
    let _ = fs::remove_dir_all(dir.join(STAGING_DIR));
    let staging = tempfile::Builder::new().prefix(STAGING_DIR).rand_bytes(0).tempdir_in(dir)?;
    let staged = staging.path().join(SQLITE_FILE);
    authority::open_private(&staged)?;

    let (kind, mut connection, schema_lock) = database::connect(&staged, server).await?;
    ensure!(
        migrations::schema_version(kind, &mut connection).await?.is_none(),
        "the PostgreSQL database has a Web Admin's tables: make an empty one with `createdb`, and give it as --database"
    );

    let session_setup = match kind {
        // A write-ahead log would hold all rows a second time.
        DatabaseKind::Sqlite => {
            "PRAGMA foreign_keys = OFF; PRAGMA journal_mode = DELETE; PRAGMA cache_size = -131072"
        }
        DatabaseKind::Postgres => "SET idle_in_transaction_session_timeout = 0; SET statement_timeout = 0",
    };
    connection.execute(session_setup).await?;
    let mut tx = connection.begin().await?;
    loader::load(kind, &mut tx, &manifest, &mut reader).await?;

    write_file(dir, UNFINISHED_RESTORE_MARKER, "")?;
    write_files(dir, &manifest)?;
    tx.commit().await?;
    schema_lock.close(connection).await?;
    match kind {
        DatabaseKind::Sqlite => fs::rename(&staged, dir.join(SQLITE_FILE))?,
        DatabaseKind::Postgres => write_file(dir, EXTERNAL_DATABASE_MARKER, "")?,
    }

    expire_restored_codes(dir, server).await?;
    fs::remove_file(dir.join(UNFINISHED_RESTORE_MARKER))?;
    File::open(dir)?.sync_all()?;
    Ok(Millis(manifest.at_ms))
}

fn ensure_no_web_admin(dir: &Path) -> anyhow::Result<()> {
    for name in [SQLITE_FILE, "admin.db-wal", CA_FILE, EXTERNAL_DATABASE_MARKER] {
        ensure!(
            !dir.join(name).exists(),
            "{} has a Web Admin's {name}: move the directory aside, or give an empty --data-dir",
            dir.display()
        );
    }
    Ok(())
}

/// Opens the restored database, checks it against the restored authority, and expires the one-time links and
/// enrolment codes in it.
async fn expire_restored_codes(dir: &Path, server: Option<&DatabaseUrl>) -> anyhow::Result<()> {
    let store = AdminStore::open(dir, server).await?;
    store.check_authority(&AdminCa::open(dir, clock::now())?.pin()).await?;

    let mut tx = store.begin().await?;
    end_restored_links(&mut tx, clock::now()).await?;
    tx.commit().await?;

    store.close().await;
    Ok(())
}

fn write_files(dir: &Path, manifest: &BackupManifest) -> anyhow::Result<()> {
    for name in SAVED_FILES {
        if let Some(text) = manifest.files.get(name) {
            write_file(dir, name, text)?;
        }
    }
    if let Some(settings) = manifest.files.get(SETTINGS_FILE) {
        // Releases up to 0.10.0 wrote this line for a server without `--login`. In `admin.env`, it would turn the login off.
        write_file(dir, RESTORED_SETTINGS_FILE, &settings.replace("QUIRE_LOGIN=false\n", ""))?;
    }

    write_file(dir, RESTORED_MARKER, &manifest.at_ms.to_string())
}

fn write_file(dir: &Path, name: &str, text: &str) -> anyhow::Result<()> {
    authority::write_private(&dir.join(name), text)
}
