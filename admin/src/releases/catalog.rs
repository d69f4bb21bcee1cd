//! The stored releases: manifests in the database, and files in the data directory under their SHA-256.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quire_proto::id::Millis;
use quire_proto::upstream::{ReleaseChunk, ReleaseRequest};
use quire_release::{
    DirectoryRelease, PublisherKey, ReleaseFile, ReleaseManifest, SignedManifest, read_directory,
};
use quire_web::input_file::as_caller;
use serde::Serialize;
use sqlx::{Any, Transaction};
use utoipa::ToSchema;

use crate::database::{AdminStoreError, int, strip_nul, uint};
use crate::model::{ReleaseState, format_time};
use crate::store::AdminStore;
use crate::store::audit::AuditEvent;
use crate::store::scope::CustomerScope;

const FOLDER: &str = "releases";
const MAX_CHUNK_BYTES: u32 = 256 << 10;

/// A release for one platform.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ReleaseLine {
    /// Such as `0.3.0`.
    pub version: String,
    /// `x86_64-linux` or `x86_64-windows`.
    pub platform: String,
    /// `ready`, `expired`, or `files-missing` on a server that was restored or is one of several.
    #[schema(value_type = String)]
    pub state: ReleaseState,
    /// The oldest version that it upgrades.
    pub upgrades_from: String,
    /// From then on, no node installs it.
    #[schema(format = DateTime)]
    pub expires_at: String,
    /// The key that nodes must trust.
    pub publisher: String,
    /// Of the program.
    pub sha256: String,
    /// The size of the program.
    pub bytes: u64,
    /// The name of the package for a first installation.
    pub installer: Option<String>,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub added_at: String,
}

/// A manifest in the database.
pub struct StoredRelease {
    pub manifest: ReleaseManifest,
    pub(crate) is_expired: bool,
    /// Whether this server has the release's files.
    pub(crate) has_files: bool,
    added_at_ms: i64,
}

impl StoredRelease {
    pub(crate) fn is_ready(&self) -> bool {
        self.has_files && !self.is_expired
    }

    fn line(&self) -> ReleaseLine {
        let manifest = &self.manifest;
        ReleaseLine {
            version: manifest.version.to_string(),
            platform: manifest.platform.clone(),
            state: match (self.is_expired, self.has_files) {
                (true, _) => ReleaseState::Expired,
                (false, false) => ReleaseState::FilesMissing,
                (false, true) => ReleaseState::Ready,
            },
            upgrades_from: manifest.upgrades_from.to_string(),
            expires_at: format_time(manifest.expires.as_millisecond()),
            publisher: manifest.publisher.to_string(),
            sha256: manifest.program.sha256.clone(),
            bytes: manifest.program.length,
            installer: manifest.installer.as_ref().map(|file| file.name.clone()),
            added_at: format_time(self.added_at_ms),
        }
    }
}

pub fn file_path(dir: &Path, file: &ReleaseFile) -> PathBuf {
    dir.join(FOLDER).join(&file.sha256)
}

fn is_expired(manifest: &ReleaseManifest, now: Millis) -> bool {
    uint(manifest.expires.as_millisecond()) <= now.0
}

/// The manifests of one version or of all, newest first.
pub(crate) async fn stored_releases(
    store: &AdminStore,
    version: Option<&str>,
    now: Millis,
) -> Result<Vec<StoredRelease>, AdminStoreError> {
    let rows = sqlx::query_as(
        "SELECT manifest, signature, added_at_ms FROM releases WHERE $1 IS NULL OR version = $1 ORDER BY platform",
    );
    let rows: Vec<(Vec<u8>, Vec<u8>, i64)> = rows.bind(version.map(strip_nul)).fetch_all(&store.read).await?;

    let is_on_disk = |file: &ReleaseFile| {
        file_path(&store.dir, file).metadata().is_ok_and(|metadata| metadata.len() == file.length)
    };
    let parse = |(manifest, signature, added_at_ms)| {
        let manifest = SignedManifest { manifest, signature }.parse().ok()?;
        let has_files = manifest.files().all(is_on_disk);
        Some(StoredRelease { is_expired: is_expired(&manifest, now), has_files, manifest, added_at_ms })
    };

    let mut releases: Vec<StoredRelease> = rows.into_iter().filter_map(parse).collect();
    releases.sort_by(|one, other| other.manifest.version.cmp(&one.manifest.version));
    Ok(releases)
}

/// All releases, newest first.
pub async fn release_lines(store: &AdminStore, now: Millis) -> Result<Vec<ReleaseLine>, AdminStoreError> {
    Ok(stored_releases(store, None, now).await?.iter().map(StoredRelease::line).collect())
}

/// The keys that the stored releases name, without those that a later release has replaced.
pub async fn known_keys(store: &AdminStore, now: Millis) -> Result<Vec<PublisherKey>, AdminStoreError> {
    let releases = stored_releases(store, None, now).await?;

    let mut keys = Vec::new();
    for StoredRelease { manifest, .. } in releases.iter().rev() {
        keys = manifest.keys_after(&keys);
        keys.push(manifest.publisher);
        keys.extend(manifest.spare);
    }
    Ok(keys)
}

/// Writes an audit entry about a release or its roll-out.
pub(super) async fn audit(
    store: &AdminStore,
    tx: &mut Transaction<'_, Any>,
    action: &str,
    version: &str,
    detail: &str,
) -> Result<(), AdminStoreError> {
    store.audit_in(tx, AuditEvent { action, target: version, detail, concerns: &CustomerScope::All }).await
}

/// Adds all manifests of a directory with their files, and returns them. A known release may be added again with
/// another expiry or key, but not with other files: sites may have downloaded a part of them.
///
/// # Errors
/// For a manifest or file that is damaged, expired or differs from the stored one, and when the disk or the store fails.
pub async fn add_release(
    store: &AdminStore,
    directory: &Path,
    now: Millis,
) -> anyhow::Result<Vec<ReleaseManifest>> {
    let releases = as_caller(directory, || read_directory(directory))?;
    for DirectoryRelease { manifest, .. } in &releases {
        check_addable(store, manifest, now).await?;
    }

    for file in releases.iter().flat_map(|release| release.manifest.files()) {
        copy_file(directory, &store.dir, file)
            .with_context(|| format!("copy {} to {}", file.name, store.dir.join(FOLDER).display()))?;
    }

    let mut tx = store.begin().await?;
    for DirectoryRelease { signed, manifest } in &releases {
        let version = manifest.version.to_string();
        sqlx::query(
            "INSERT INTO releases (version, platform, manifest, signature, added_at_ms) VALUES ($1, $2, $3, $4, $5)
             ON CONFLICT (version, platform) DO UPDATE SET manifest = excluded.manifest, signature = excluded.signature",
        )
        .bind(&version)
        .bind(&manifest.platform)
        .bind(signed.manifest.as_slice())
        .bind(signed.signature.as_slice())
        .bind(int(now.0)?)
        .execute(&mut *tx)
        .await?;

        let detail = format!("{}, signed by {}", manifest.platform, manifest.publisher);
        audit(store, &mut tx, "release.add", &version, &detail).await?;
    }

    tx.commit().await?;
    store.notify_changed();
    Ok(releases.into_iter().map(|release| release.manifest).collect())
}

/// Fails if a release has expired, or is stored with other files.
async fn check_addable(store: &AdminStore, manifest: &ReleaseManifest, now: Millis) -> anyhow::Result<()> {
    let ReleaseManifest { version, platform, expires, .. } = manifest;
    ensure!(
        !is_expired(manifest, now),
        "release {version} for {platform} expired at {expires}: get a new manifest from its publisher"
    );

    let stored = stored_releases(store, Some(&version.to_string()), now).await?;
    let mut same_platform = stored.iter().filter(|release| release.manifest.platform == *platform);
    ensure!(
        same_platform.all(|release| release.manifest.files().eq(manifest.files())),
        "release {version} for {platform} is stored with other files: give the new build its own version, or run `release remove {version}` first"
    );
    Ok(())
}

/// Copies a file atomically, so that no site reads a partial one.
fn copy_file(from: &Path, dir: &Path, file: &ReleaseFile) -> anyhow::Result<()> {
    let folder = dir.join(FOLDER);
    fs::create_dir_all(&folder)?;

    let mut copy = tempfile::NamedTempFile::new_in(&folder)?;
    io::copy(&mut as_caller(from, || File::open(from.join(&file.name)))?, copy.as_file_mut())?;
    copy.as_file().sync_all()?;
    file.verify(copy.reopen()?)?;

    copy.persist(file_path(dir, file))?;
    Ok(File::open(&folder)?.sync_all()?)
}

/// Removes a version, and those of its files on this server that no other version uses.
pub async fn remove_release(store: &AdminStore, version: &str, now: Millis) -> anyhow::Result<()> {
    let removed = stored_releases(store, Some(version), now).await?;
    ensure!(!removed.is_empty(), "no release `{version}`: `release list` names them");

    let mut tx = store.begin().await?;
    let delete = sqlx::query(
        "DELETE FROM releases WHERE version = $1 AND NOT EXISTS
             (SELECT 1 FROM rollouts WHERE version = $1 AND state IN ('running', 'paused', 'stopped'))",
    );
    let deleted = delete.bind(version).execute(&mut *tx).await?.rows_affected();
    ensure!(deleted > 0, "release {version} is being rolled out: run `rollout cancel` first");
    audit(store, &mut tx, "release.remove", version, "").await?;
    tx.commit().await?;

    let kept = stored_releases(store, None, now).await?;
    for file in removed.iter().flat_map(|release| release.manifest.files()) {
        let path = file_path(&store.dir, file);
        let is_shared =
            kept.iter().flat_map(|release| release.manifest.files()).any(|other| other.sha256 == file.sha256);
        if !is_shared && path.exists() {
            fs::remove_file(&path).with_context(|| format!("remove {}", path.display()))?;
        }
    }
    Ok(())
}

/// Answers a site's request for a part of a release's program.
pub(crate) async fn read_chunk(
    store: &AdminStore,
    request: &ReleaseRequest,
) -> Result<ReleaseChunk, AdminStoreError> {
    let offset = request.offset;
    let length = request.length.min(MAX_CHUNK_BYTES);
    let refuse = |why: &str| Ok(ReleaseChunk { offset, error: why.to_owned(), ..ReleaseChunk::default() });

    let row = sqlx::query_as("SELECT manifest, signature FROM releases WHERE version = $1 AND platform = $2");
    let row: Option<(Vec<u8>, Vec<u8>)> = row
        .bind(strip_nul(&request.version))
        .bind(strip_nul(&request.platform))
        .fetch_optional(&store.streams)
        .await?;
    let Some(manifest) =
        row.and_then(|(manifest, signature)| SignedManifest { manifest, signature }.parse().ok())
    else {
        return refuse("the Web Admin does not have this release");
    };
    if offset >= manifest.program.length {
        return refuse("the site asked for bytes beyond the end of the file");
    }

    let path = file_path(&store.dir, &manifest.program);
    let read = tokio::task::spawn_blocking(move || {
        let mut file = File::open(path)?;
        let mut data = Vec::with_capacity(length as usize);
        file.seek(SeekFrom::Start(offset))?;
        file.take(length.into()).read_to_end(&mut data).map(|_| data)
    });

    match read.await.unwrap_or_else(|error| Err(io::Error::other(error))) {
        Ok(data) => Ok(ReleaseChunk { offset, data: data.into(), ..ReleaseChunk::default() }),
        Err(error) => {
            tracing::error!(%error, version = %manifest.version, "cannot read a release's file: run `release add` again");
            refuse("the Web Admin cannot read the release's file: its admin must add the release again")
        }
    }
}
