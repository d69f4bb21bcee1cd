//! Support bundles from sites: the parts that arrive on a link are assembled into one file per job.
//!
//! The database records the file's size and SHA-256. The file gets its final name, `ID.tar.zst`, only when it
//! is complete. Until then it is `ID.part`, which the first part of a new attempt overwrites. A transfer is
//! never resumed: if the stream breaks, the job is sent again and the site's leader makes a new bundle.
//!
//! File names come from job ids that this server generated, never from a site.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use data_encoding::HEXLOWER;
use quire_proto::id::Millis;
use quire_proto::upstream::{BundlePart, JobResult};
use quire_web::input_file::as_caller;
use ring::digest::{Context, SHA256};
use serde::Serialize;

use crate::data_dir::bundle_file_name;
use crate::database::{self, AdminStoreError, fold_case, int, uint};
use crate::jobs::{close_job, commit_and_signal};
use crate::model::error::malformed;
use crate::model::{ActionError, LinkError, SiteKey};
use crate::store::AdminStore;
use crate::store::links::AdmittedLink;

/// Size limit of a bundle: about ten times what a site of 20,000 devices sends.
const MAX_BUNDLE_BYTES: u64 = 256 << 20;
/// Size limit of one part. Sites send 256 KiB.
const MAX_PART_BYTES: usize = 1 << 20;

/// A bundle as listings show it.
#[derive(Clone, Debug, Serialize, utoipa::ToSchema)]
pub struct BundleLine {
    /// The site's name.
    pub site: String,
    /// Its job's id.
    pub id: String,
    /// The file's name.
    pub name: String,
    /// The file's size in bytes.
    pub octets: u64,
    /// The file's SHA-256 hash.
    pub sha256: String,
    /// RFC 3339.
    #[schema(format = DateTime)]
    pub received_at: String,
}

/// The state of a bundle after a part was written.
enum PartOutcome {
    Incomplete,
    Complete { bytes: u64, sha256: Vec<u8> },
    Invalid(String),
}

fn partial_path(dir: &Path, id: &str) -> PathBuf {
    dir.join(format!("{id}.part"))
}

/// Appends a part to its file. A wrong offset, a wrong hash or too many bytes make the bundle invalid.
fn append_part(dir: &Path, id: &str, part: &BundlePart) -> io::Result<PartOutcome> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    let path = partial_path(dir, id);
    let is_first = part.offset == 0 && !part.data.is_empty();
    let opened = OpenOptions::new().create(is_first).truncate(is_first).write(true).mode(0o600).open(&path);
    let mut file = match opened {
        // A restart of the server has removed the earlier parts. Go on with an empty file: the offset check decides.
        Err(error) if error.kind() == io::ErrorKind::NotFound => File::create_new(&path)?,
        opened => opened?,
    };

    let stored_bytes = file.metadata()?.len();
    if part.offset != stored_bytes {
        return Ok(PartOutcome::Invalid(format!(
            "the upload continued at byte {} instead of {stored_bytes}: request a new bundle",
            part.offset
        )));
    }
    if stored_bytes + part.data.len() as u64 > MAX_BUNDLE_BYTES {
        return Ok(PartOutcome::Invalid(format!("the bundle is larger than {MAX_BUNDLE_BYTES} bytes")));
    }

    io::Seek::seek(&mut file, io::SeekFrom::End(0))?;
    file.write_all(&part.data)?;
    if part.sha256.is_empty() {
        return Ok(PartOutcome::Incomplete);
    }

    file.sync_all()?;
    let sha256 = hash_and_copy(&path, io::sink())?;
    if sha256 != part.sha256 {
        return Ok(PartOutcome::Invalid("the bundle has a wrong checksum: request a new one".to_owned()));
    }

    fs::rename(&path, dir.join(bundle_file_name(id)))?;
    File::open(dir)?.sync_all()?;
    Ok(PartOutcome::Complete { bytes: stored_bytes + part.data.len() as u64, sha256 })
}

/// Copies a file to `to`, and returns its SHA-256.
fn hash_and_copy(path: &Path, mut to: impl io::Write) -> io::Result<Vec<u8>> {
    let mut file = File::open(path)?;
    let mut hasher = Context::new(&SHA256);
    let mut buffer = vec![0; 1 << 16];

    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hasher.finish().as_ref().to_vec()),
            length => {
                hasher.update(&buffer[..length]);
                to.write_all(&buffer[..length])?;
            }
        }
    }
}

/// Copies a file so that only its owner can read the copy, and returns its SHA-256.
fn copy_private(from: &Path, to: &Path) -> io::Result<Vec<u8>> {
    // The mode applies only to a new file, so an existing one is removed first.
    drop(as_caller(to, || fs::remove_file(to)));
    let mut out = as_caller(to, || OpenOptions::new().write(true).create_new(true).mode(0o600).open(to))?;
    let sha256 = hash_and_copy(from, &mut out)?;
    out.sync_all()?;
    Ok(sha256)
}

/// Stores one part of a bundle. Parts of closed or unknown jobs are dropped.
pub(crate) async fn receive_bundle_part(
    store: &AdminStore,
    link: AdmittedLink,
    part: BundlePart,
    now: Millis,
) -> Result<(), LinkError> {
    if part.data.len() > MAX_PART_BYTES {
        return Err(malformed(format!("a part of a bundle is too large: {} bytes", part.data.len())));
    }
    store.check_link(link).await?;

    let open_job: Option<String> = sqlx::query_scalar(
        "SELECT id FROM jobs WHERE id = $1 AND site = $2 AND kind = 'bundle' AND closed_at_ms IS NULL",
    )
    .bind(&part.job)
    .bind(link.site)
    .fetch_optional(&store.streams)
    .await?;
    let Some(id) = open_job else { return Ok(()) };

    let dir = store.bundles.clone();
    let job_id = id.clone();
    let joined = tokio::task::spawn_blocking(move || append_part(&dir, &job_id, &part)).await;
    let written = joined.map_err(io::Error::other).and_then(|written| written);

    match written {
        Ok(PartOutcome::Incomplete) => Ok(()),
        Ok(PartOutcome::Complete { bytes, sha256 }) => {
            complete_bundle(store, link, &id, bytes, sha256, now).await
        }
        Ok(PartOutcome::Invalid(why)) => fail_bundle(store, link, &id, &why, now).await,
        Err(error) => {
            tracing::error!(
                %error,
                job = id,
                dir = %store.bundles.display(),
                "cannot store a support bundle: its job fails. Check the directory's permissions and free \
                 space, then ask the site for a new bundle"
            );
            let why = format!("the Web Admin could not store the bundle: {error}");
            fail_bundle(store, link, &id, &why, now).await
        }
    }
}

async fn complete_bundle(
    store: &AdminStore,
    link: AdmittedLink,
    id: &str,
    bytes: u64,
    sha256: Vec<u8>,
    now: Millis,
) -> Result<(), LinkError> {
    let detail = format!("{bytes} bytes, sha256:{}", HEXLOWER.encode(&sha256));
    let (mut tx, _) = store.begin_fenced(link, now).await?;
    sqlx::query(
        "INSERT INTO bundles (id, site, octets, sha256, received_at_ms) VALUES ($1, $2, $3, $4, $5)
         ON CONFLICT (id) DO UPDATE SET
             octets = excluded.octets, sha256 = excluded.sha256, received_at_ms = excluded.received_at_ms",
    )
    .bind(id)
    .bind(link.site)
    .bind(int(bytes)?)
    .bind(sha256)
    .bind(int(now.0)?)
    .execute(&mut *tx)
    .await?;

    sqlx::query("UPDATE jobs SET state = 'done', detail = $1, closed_at_ms = $2 WHERE id = $3 AND site = $4")
        .bind(detail)
        .bind(int(now.0)?)
        .bind(id)
        .bind(link.site)
        .execute(&mut *tx)
        .await?;

    Ok(commit_and_signal(store, tx, None).await?)
}

async fn fail_bundle(
    store: &AdminStore,
    link: AdmittedLink,
    id: &str,
    why: &str,
    now: Millis,
) -> Result<(), LinkError> {
    // The partial file does not exist if no part has arrived.
    drop(fs::remove_file(partial_path(&store.bundles, id)));
    let result = JobResult { id: id.to_owned(), ok: false, detail: why.to_owned(), ..JobResult::default() };
    close_job(store, link, &result, now).await.map(drop)
}

/// Lists the bundles of one site or of all sites, oldest first.
pub async fn bundles(store: &AdminStore, site: Option<&str>) -> Result<Vec<BundleLine>, AdminStoreError> {
    let rows: Vec<(String, String, i64, Vec<u8>, i64)> = sqlx::query_as(store.scoped(
        "SELECT s.name, b.id, b.octets, b.sha256, b.received_at_ms FROM bundles b
         JOIN sites s ON s.key = b.site WHERE $1 IS NULL OR s.folded = $1 ORDER BY b.key",
    ))
    .bind(site.map(fold_case))
    .fetch_all(&store.read)
    .await?;

    let line = |(site, id, bytes, sha256, received_at): (String, String, i64, Vec<u8>, i64)| BundleLine {
        site,
        name: bundle_file_name(&id),
        id,
        octets: uint(bytes),
        sha256: HEXLOWER.encode(&sha256),
        received_at: Millis(uint(received_at)).rfc3339(),
    };
    Ok(rows.into_iter().map(line).collect())
}

/// Copies a bundle to `to`, readable only by its owner, checks its hash, and returns its size.
///
/// # Errors
/// When no bundle has this id, `to` exists and `force` is not set, or the stored file is damaged.
pub async fn get_bundle(store: &AdminStore, id: &str, to: &Path, force: bool) -> anyhow::Result<u64> {
    let all = bundles(store, None).await?;
    let Some(bundle) = all.into_iter().find(|bundle| bundle.id == id) else {
        bail!("no bundle `{id}`: `quire-admin bundles` lists them");
    };
    if !force && as_caller(to, || fs::symlink_metadata(to)).is_ok() {
        bail!("{} exists: name another file, or add --force", to.display());
    }

    let from = store.bundles.join(&bundle.name);
    let draft = PathBuf::from(format!("{}.unfinished", to.display()));
    let copied = copy_private(&from, &draft)
        .with_context(|| format!("copy {} to {}", from.display(), draft.display()));
    let renamed = copied.and_then(|sha256| {
        if HEXLOWER.encode(&sha256) != bundle.sha256 {
            bail!(
                "{} is damaged: it is not what the site sent. Ask the site for a new bundle",
                from.display()
            );
        }
        as_caller(to, || fs::rename(&draft, to)).with_context(|| format!("write {}", to.display()))
    });
    renamed.inspect_err(|_| drop(as_caller(to, || fs::remove_file(&draft))))?;

    let site = sqlx::query_scalar("SELECT site FROM bundles WHERE id = $1").bind(id);
    store.audit_site(site.fetch_one(&store.read).await?, "bundle.download", id).await?;
    Ok(bundle.octets)
}

pub struct BundleDownload {
    pub file: File,
    /// The file name that the client is offered.
    pub name: String,
    pub bytes: u64,
}

/// Opens a bundle for a download, which is audited.
pub async fn open_bundle(store: &AdminStore, id: &str) -> Result<BundleDownload, ActionError> {
    let sql =
        store.scoped("SELECT b.id, b.site, s.name, b.received_at_ms FROM bundles b JOIN sites s ON s.key = b.site WHERE b.id = $1");
    let row: Option<(String, SiteKey, String, i64)> =
        sqlx::query_as(sql).bind(database::strip_nul(id)).fetch_optional(&store.read).await?;
    let (id, site, site_name, received_at_ms) =
        row.ok_or_else(|| ActionError::NotFound(format!("no bundle `{id}`")))?;

    let opened = File::open(store.bundles.join(bundle_file_name(&id)))
        .and_then(|file| Ok((file.metadata()?.len(), file)));
    let (bytes, file) = opened.map_err(|error| {
        ActionError::NotFound(format!(
            "this server does not have the file of bundle `{id}` ({error}): ask the site for a new bundle"
        ))
    })?;

    store.audit_site(site, "bundle.download", &id).await?;
    let name = quire_web::bundle_download_name(&site_name, Millis(uint(received_at_ms)));
    Ok(BundleDownload { file, name, bytes })
}

/// Removes the partial files that interrupted transfers left.
pub fn clear_bundle_parts(store: &AdminStore) {
    for entry in fs::read_dir(&store.bundles).into_iter().flatten().flatten() {
        if entry.path().extension().is_some_and(|extension| extension == "part") {
            drop(fs::remove_file(entry.path()));
        }
    }
}
