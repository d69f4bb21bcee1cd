//! The data directory: `node.json`, the key and certificate files, and the lock.
//!
//! `node.json` is written last and renamed into place, so a directory without it holds no node. It contains
//! the SHA-256 of itself and of each key and certificate file, so a damaged file is found and named before
//! anything runs. The directory and its files are closed to other users.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use data_encoding::HEXLOWER;
use quire_platform::files;
use quire_proto::store::member::VotePreference;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::problem_file::ProblemFile;
use crate::OpenError;
use crate::admission::refusal;

pub(crate) const NODE_JSON: &str = "node.json";
pub(crate) const NODE_KEY: &str = "node.key";
pub(crate) const NODE_CERTIFICATE: &str = "node.crt";
pub(crate) const CA_CERTIFICATE: &str = "ca.crt";
pub(crate) const CLUSTER_KEY: &str = "cluster.key";
pub(crate) const UPSTREAM_KEY: &str = "upstream.key";
pub const LOCK: &str = "lock";
pub(crate) const DB: &str = "db";
/// A marker file that exists from the first write of `--init` or `--join` until `node.json` is written.
const UNFINISHED: &str = "unfinished";
/// The folder with the files of the node that this directory held before it joined again.
pub const SET_ASIDE: &str = "set-aside";
/// A marker file in [`SET_ASIDE`] that exists until the node that replaced it has caught up.
const NOT_REPLACED: &str = "not-replaced-yet";
/// The files of a node. `node.json` is last, so a directory in which a move was interrupted counts as damaged.
const NODE_FILES: [&str; 7] =
    [DB, NODE_KEY, NODE_CERTIFICATE, CA_CERTIFICATE, CLUSTER_KEY, UPSTREAM_KEY, NODE_JSON];
const FORMAT: u32 = 1;

/// The values of `--vote`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum VoteOption {
    /// The cluster decides
    #[default]
    Auto,
    /// Do not vote or lead, as in a branch office
    Never,
    /// Vote before other nodes, as at headquarters
    Prefer,
}

impl VoteOption {
    pub(crate) fn is_auto(&self) -> bool {
        *self == VoteOption::Auto
    }

    /// The value of `Member.vote`.
    pub fn stored(self) -> i32 {
        match self {
            VoteOption::Auto => VotePreference::Auto,
            VoteOption::Never => VotePreference::Never,
            VoteOption::Prefer => VotePreference::Prefer,
        }
        .into()
    }
}

/// The contents of `node.json`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeMetadata {
    pub(crate) format: u32,
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) zone: String,
    pub(crate) listen: String,
    pub(crate) advertise: String,
    /// No advertise address was configured, so the node detects it at each start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) detected: bool,
    pub(crate) witness: bool,
    #[serde(default, skip_serializing_if = "VoteOption::is_auto")]
    pub(crate) vote: VoteOption,
    pub(crate) cluster_id: String,
    pub(crate) cluster_name: String,
    pub(crate) incarnation: String,
    /// SHA-256 of the other files, in hex.
    pub(crate) files: BTreeMap<String, String>,
}

/// The file `node.json`: the metadata and its checksum.
#[derive(Serialize, Deserialize)]
struct Stored {
    node: NodeMetadata,
    sha256: String,
}

/// A locked data directory.
pub struct DataDir {
    path: PathBuf,
    lock: File,
}

fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(&crate::tls::pin(bytes))
}

/// Removes other users' access to an existing data directory. RocksDB creates its files with the process's
/// umask, and the control socket exists for a moment before it is restricted. A directory with unrelated
/// content is left alone.
fn restrict_permissions(path: &Path) {
    let is_from_failed_start = |entry: fs::DirEntry| entry.file_name() == ProblemFile::Start.name();
    let is_unused = |mut entries: fs::ReadDir| entries.all(|entry| entry.is_ok_and(is_from_failed_start));
    let is_ours = path.join(NODE_JSON).exists() || fs::read_dir(path).is_ok_and(is_unused);
    if !is_ours {
        return;
    }

    match files::restrict_dir(path) {
        Ok(false) => {}
        Ok(true) => tracing::info!(path = %path.display(), "closed the data directory to other users"),
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot restrict the data directory, so other users may read it: check its owner and permissions")
        }
    }
}

/// Whether a directory holds a node or the remains of one. An unfinished first start does not count.
pub fn holds_node(path: &Path) -> bool {
    path.join(NODE_JSON).exists() || (path.join(DB).exists() && !path.join(UNFINISHED).exists())
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing the file is not enough: a child process that is just starting shares its lock.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Locks `path`, creating it when `create`.
    pub fn lock(path: &Path, create: bool) -> Result<Self, OpenError> {
        let failed = |reason: io::Error| OpenError::Directory(path.to_owned(), reason);
        if create {
            files::create_private_dir_all(path).map_err(failed)?;
        } else if !path.is_dir() {
            return Err(OpenError::Empty(path.to_owned()));
        }

        restrict_permissions(path);
        let lock = files::open_private(&path.join(LOCK)).map_err(failed)?;
        match lock.try_lock() {
            Ok(()) => {
                ProblemFile::Start.set(path, None);
                Ok(DataDir { path: path.to_owned(), lock })
            }
            Err(fs::TryLockError::WouldBlock) => Err(OpenError::InUse(path.to_owned())),
            Err(fs::TryLockError::Error(reason)) => Err(failed(reason)),
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn db(&self) -> PathBuf {
        self.path.join(DB)
    }

    /// Refuses a directory that holds a node, and removes the remains of an unfinished first start.
    pub(crate) fn prepare_for_new_node(&self) -> Result<(), OpenError> {
        if self.path.join(NODE_JSON).exists() {
            return Err(OpenError::Occupied(self.path.clone()));
        }
        let marker = self.path.join(UNFINISHED);
        let db = self.db();
        if db.exists() && !marker.exists() {
            // A database without `node.json` is some node's Raft log, and must never be deleted here.
            return Err(OpenError::Damaged {
                file: self.path.join(NODE_JSON),
                reason: "it is missing beside a database; restore it, or use an empty directory".into(),
            });
        }

        let failed = |reason| OpenError::Directory(self.path.clone(), reason);
        if db.exists() {
            fs::remove_dir_all(&db).map_err(failed)?;
        }
        refusal::clear_all(&self.path).map_err(failed)?;
        write_file_atomically(&self.path, UNFINISHED, b"").map_err(failed)
    }

    /// Moves the node, if there is one, into [`SET_ASIDE`], and prepares the directory for a new node. An earlier copy there
    /// is overwritten only if the node has caught up since. Otherwise that copy is the fuller one, and the node is deleted.
    pub(crate) fn set_aside(&self) -> Result<(), OpenError> {
        let aside = self.path.join(SET_ASIDE);
        let failed = |reason| OpenError::Directory(self.path.clone(), reason);

        if holds_node(&self.path) && aside.join(NOT_REPLACED).exists() {
            self.delete_node().map_err(failed)?;
        } else if holds_node(&self.path) {
            self.move_node(&aside).map_err(failed)?;
            tracing::warn!(folder = %aside.display(), "this node's former data is set aside: delete it once the node works");
        }

        if aside.exists() {
            write_file_atomically(&aside, NOT_REPLACED, b"").map_err(failed)?;
        }
        self.prepare_for_new_node()
    }

    fn move_node(&self, aside: &Path) -> io::Result<()> {
        // Without a database here, this continues an interrupted move, or `aside` has the only one.
        if self.db().exists() && aside.exists() {
            fs::remove_dir_all(aside)?;
        }
        files::create_private_dir_all(aside)?;

        for name in NODE_FILES.into_iter().filter(|name| self.path.join(name).exists()) {
            files::rename(&self.path.join(name), &aside.join(name))?;
        }
        files::sync_dir(aside)
    }

    fn delete_node(&self) -> io::Result<()> {
        for path in NODE_FILES.map(|name| self.path.join(name)).into_iter().filter(|path| path.exists()) {
            if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
        }
        Ok(())
    }

    /// Writes the files and `node.json`, so that a crash leaves either all old or all new files. Each file is
    /// complete under a temporary name before `node.json` is written, and a later start renames those that
    /// `node.json` lists.
    pub(crate) fn write_atomically(
        &self,
        metadata: &mut NodeMetadata,
        files: &[(&str, &[u8])],
    ) -> io::Result<()> {
        // The caller's metadata must match the disk, so it is updated only after `node.json` is written.
        let mut next = metadata.clone();
        for (name, bytes) in files {
            write_temp(&self.path, name, bytes)?;
            next.files.insert((*name).to_owned(), sha256(bytes));
        }
        files::sync_dir(&self.path)?;

        next.format = FORMAT;
        let text = serde_json::to_string(&next)?;
        let stored = Stored { node: next.clone(), sha256: sha256(text.as_bytes()) };
        write_file_atomically(&self.path, NODE_JSON, &serde_json::to_vec_pretty(&stored)?)?;
        *metadata = next;

        for (name, _) in files {
            rename_into_place(&self.path, name)?;
        }
        match fs::remove_file(self.path.join(UNFINISHED)) {
            Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
            _ => Ok(()),
        }
    }

    /// Reads and verifies `node.json`.
    pub(crate) fn read_metadata(&self) -> Result<NodeMetadata, OpenError> {
        read_metadata(&self.path)
    }

    /// Reads and verifies a file listed in `node.json`. Renames it if a crash left it under its temporary
    /// name.
    pub(crate) fn read_file(
        &self,
        metadata: &NodeMetadata,
        name: &str,
    ) -> Result<Zeroizing<Vec<u8>>, OpenError> {
        let bytes = read_file(&self.path, metadata, name)?;
        if fs::read(self.path.join(name)).ok().as_deref() != Some(bytes.as_slice()) {
            let failed = |reason| OpenError::Directory(self.path.clone(), reason);
            rename_into_place(&self.path, name).map_err(failed)?;
        }
        Ok(bytes)
    }
}

/// Lets a later join overwrite the data that was set aside, because the node has caught up.
pub(crate) fn release_set_aside(data_dir: &Path) -> io::Result<()> {
    match fs::remove_file(data_dir.join(SET_ASIDE).join(NOT_REPLACED)) {
        Err(reason) if reason.kind() != io::ErrorKind::NotFound => Err(reason),
        _ => Ok(()),
    }
}

/// The path of a file until it is complete.
fn temp_path(path: &Path, name: &str) -> PathBuf {
    path.join(format!(".{name}.new"))
}

/// Writes a file of the directory `path` so that a crash leaves the old one or the new one.
pub fn write_file_atomically(path: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    write_temp(path, name, bytes)?;
    rename_into_place(path, name)
}

fn write_temp(path: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let mut file = files::create_private(&temp_path(path, name))?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn rename_into_place(path: &Path, name: &str) -> io::Result<()> {
    files::rename(&temp_path(path, name), &path.join(name))?;
    files::sync_dir(path)
}

/// Reads and verifies the `node.json` of a directory, locked or not.
pub(crate) fn read_metadata(path: &Path) -> Result<NodeMetadata, OpenError> {
    let file = path.join(NODE_JSON);
    let damaged = |reason: String| OpenError::Damaged { file: file.clone(), reason };
    let text = match fs::read(&file) {
        Ok(text) => text,
        Err(reason) if reason.kind() == io::ErrorKind::NotFound && !path.join(DB).exists() => {
            return Err(OpenError::Empty(path.to_owned()));
        }
        Err(reason) => return Err(unreadable(file.clone(), reason)),
    };

    // The format is checked first, because a later format may have other fields.
    let json = serde_json::from_slice::<serde_json::Value>(&text).ok();
    if let Some(format) = json.and_then(|json| json["node"]["format"].as_u64())
        && format > u64::from(FORMAT)
    {
        return Err(OpenError::Version(format!(
            "{} has format {format}, of a later release: keep the directory as it is, and install that release here",
            file.display()
        )));
    }

    let stored: Stored = serde_json::from_slice(&text).map_err(|reason| damaged(reason.to_string()))?;
    let serialized = serde_json::to_string(&stored.node).map_err(|reason| damaged(reason.to_string()))?;
    if sha256(serialized.as_bytes()) != stored.sha256 {
        return Err(damaged("its checksum does not match; restore the file, don't edit it".into()));
    }
    Ok(stored.node)
}

/// A file that this user may not read is not damaged.
fn unreadable(file: PathBuf, reason: io::Error) -> OpenError {
    match reason.kind() {
        io::ErrorKind::PermissionDenied => OpenError::Directory(file, reason),
        _ => OpenError::Damaged { file, reason: reason.to_string() },
    }
}

/// Reads and verifies a file listed in `node.json`.
pub(crate) fn read_file(
    path: &Path,
    metadata: &NodeMetadata,
    name: &str,
) -> Result<Zeroizing<Vec<u8>>, OpenError> {
    let damaged = |reason: String| OpenError::Damaged { file: path.join(name), reason };
    let expected = metadata.files.get(name);
    let has_listed_hash = |bytes: &Zeroizing<Vec<u8>>| expected == Some(&sha256(bytes));

    if let Some(bytes) = fs::read(temp_path(path, name)).ok().map(Zeroizing::new).filter(has_listed_hash) {
        return Ok(bytes);
    }

    let bytes =
        Zeroizing::new(fs::read(path.join(name)).map_err(|reason| unreadable(path.join(name), reason))?);
    match expected {
        Some(_) if has_listed_hash(&bytes) => Ok(bytes),
        Some(_) => Err(damaged("its SHA-256 is not the one that node.json names".into())),
        None => Err(damaged("node.json does not name it".into())),
    }
}

/// Decodes 16 bytes from hex.
pub(crate) fn decode_hex16(text: &str) -> Option<[u8; 16]> {
    HEXLOWER.decode(text.as_bytes()).ok()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn crash_during_a_data_dir_write_leaves_all_old_or_all_new_files() {
        let dir = tempfile::TempDir::new().unwrap();
        let directory = DataDir::lock(dir.path(), true).unwrap();
        let mut metadata = NodeMetadata {
            format: 0,
            id: 1,
            name: "n1".into(),
            zone: "hq".into(),
            listen: String::new(),
            advertise: String::new(),
            detected: false,
            witness: false,
            vote: VoteOption::Auto,
            cluster_id: String::new(),
            cluster_name: String::new(),
            incarnation: String::new(),
            files: BTreeMap::new(),
        };

        let path_of = |name: &str| dir.path().join(name);
        let read_both = |directory: &DataDir| {
            let metadata = directory.read_metadata().unwrap();
            [NODE_KEY, NODE_CERTIFICATE].map(|name| directory.read_file(&metadata, name).unwrap().to_vec())
        };

        directory
            .write_atomically(&mut metadata, &[(NODE_KEY, b"old"), (NODE_CERTIFICATE, b"of old")])
            .unwrap();
        let before = fs::read(path_of(NODE_JSON)).unwrap();
        directory
            .write_atomically(&mut metadata, &[(NODE_KEY, b"new"), (NODE_CERTIFICATE, b"of new")])
            .unwrap();
        assert_eq!(read_both(&directory), [b"new".to_vec(), b"of new".to_vec()]);

        // A crash before `node.json` was written: the temporary files are ignored.
        let after = fs::read(path_of(NODE_JSON)).unwrap();
        for (name, old) in [(NODE_KEY, "old"), (NODE_CERTIFICATE, "of old")] {
            fs::rename(path_of(name), temp_path(dir.path(), name)).unwrap();
            fs::write(path_of(name), old).unwrap();
        }
        fs::write(path_of(NODE_JSON), before).unwrap();
        assert_eq!(read_both(&directory), [b"old".to_vec(), b"of old".to_vec()]);

        // A crash after `node.json` was written and one of the files was renamed.
        fs::write(path_of(NODE_JSON), after).unwrap();
        rename_into_place(dir.path(), NODE_KEY).unwrap();
        assert_eq!(read_both(&directory), [b"new".to_vec(), b"of new".to_vec()]);
        assert_eq!(
            fs::read(path_of(NODE_CERTIFICATE)).unwrap(),
            b"of new",
            "a start finishes what was begun"
        );
        assert!(!temp_path(dir.path(), NODE_CERTIFICATE).exists());
    }

    #[test]
    fn data_that_was_set_aside_is_overwritten_only_after_its_replacement_has_caught_up() {
        let dir = tempfile::TempDir::new().unwrap();
        let directory = DataDir::lock(dir.path(), true).unwrap();
        let join_again = |node: &str| {
            fs::create_dir(directory.db()).unwrap();
            fs::write(directory.db().join("CURRENT"), node).unwrap();
            fs::write(dir.path().join(NODE_JSON), node).unwrap();

            directory.set_aside().unwrap();
            assert!(!holds_node(dir.path()));
            ["db/CURRENT", NODE_JSON]
                .map(|name| fs::read_to_string(dir.path().join(SET_ASIDE).join(name)).unwrap())
        };

        assert_eq!(join_again("first"), ["first"; 2]);
        assert_eq!(join_again("second"), ["first"; 2]);

        release_set_aside(dir.path()).unwrap();
        assert_eq!(join_again("third"), ["third"; 2]);
    }

    #[test]
    fn locking_the_data_dir_restricts_its_permissions_unless_it_is_shared() {
        let dir = tempfile::TempDir::new().unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        let create_dir = |name: &str, mode: u32| {
            let path = dir.path().join(name);
            fs::create_dir(&path).unwrap();
            fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
            path
        };

        let empty = create_dir("empty", 0o755);
        drop(DataDir::lock(&empty, true).unwrap());
        assert_eq!(mode(&empty), 0o700);

        let node = create_dir("node", 0o750);
        fs::write(node.join(NODE_JSON), "{}").unwrap();
        drop(DataDir::lock(&node, false).unwrap());
        assert_eq!(mode(&node), 0o700);

        // Directories that are not the node's alone keep their permissions.
        let others = create_dir("others", 0o755);
        let shared = create_dir("shared", 0o1777);
        fs::write(others.join("file"), "x").unwrap();
        drop((DataDir::lock(&others, true).unwrap(), DataDir::lock(&shared, true).unwrap()));
        assert_eq!((mode(&others), mode(&shared)), (0o755, 0o1777));
    }
}
