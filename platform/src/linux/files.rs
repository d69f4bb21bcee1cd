//! Private files, durable renames, disk space and locks.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, RenameFlags, posix_fallocate, renameat2};
use nix::sys::statvfs::statvfs;
use nix::unistd::Uid;

use crate::DiskStats;

/// Opens a file for writing and truncates it. A new file is accessible only to its owner.
pub fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Like [`create_private`], but fails if the file exists.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)
}

/// Like [`create_new_private`], for a file that the user will open or send from the desktop.
pub fn create_new_for_user(path: &Path) -> io::Result<File> {
    create_new_private(path)
}

/// Like [`create_private`], but keeps the file's content.
pub fn open_private(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(false).mode(0o600).open(path)
}

/// Creates a directory that only its owner can access. Fails if it exists.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().mode(0o700).create(path)
}

/// Like [`create_private_dir`], but also creates the parents, and accepts an existing directory.
pub fn create_private_dir_all(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Removes other users' access to an existing directory. Returns false if nothing was changed.
pub fn restrict_dir(path: &Path) -> io::Result<bool> {
    let mode = fs::metadata(path)?.permissions().mode();
    // A sticky directory is shared on purpose.
    if mode & 0o077 == 0 || mode & 0o1000 != 0 {
        return Ok(false);
    }

    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).map(|()| true)
}

/// Makes the names in a directory durable.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Renames a file, replacing `to`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Renames a file, unless `to` exists.
pub fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    match renameat2(AT_FDCWD, from, AT_FDCWD, to, RenameFlags::RENAME_NOREPLACE) {
        // NFS and others lack the flag (renameat2(2)).
        Err(Errno::EINVAL) => check_then_rename(from, to),
        result => Ok(result?),
    }
}

fn check_then_rename(from: &Path, to: &Path) -> io::Result<()> {
    if fs::symlink_metadata(to).is_ok() {
        Err(io::ErrorKind::AlreadyExists.into())
    } else {
        fs::rename(from, to)
    }
}

/// The space of the file system that holds a directory.
pub fn disk_stats(path: &Path) -> io::Result<DiskStats> {
    let disk = statvfs(path)?;
    let bytes = |blocks: u64| blocks.saturating_mul(disk.fragment_size());
    let writable = if Uid::effective().is_root() { disk.blocks_free() } else { disk.blocks_available() };
    Ok(DiskStats {
        size: bytes(disk.blocks()),
        free: bytes(disk.blocks_available()),
        writable: bytes(writable),
        // Some file systems create inodes on demand, and report none.
        free_inodes: (disk.files() > 0).then_some(disk.files_available()),
    })
}

/// Allocates blocks for an empty file without writing them.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    Ok(posix_fallocate(file, 0, bytes.cast_signed())?)
}

/// Whether a process holds the file's lock, according to `/proc/locks` (proc(5)). `None` if that cannot be read.
/// Trying to take the lock could keep a node from starting at that moment.
#[must_use]
pub fn is_locked(path: &Path) -> Option<bool> {
    let Ok(meta) = fs::metadata(path) else { return Some(false) };
    let file_id = lock_file_id(path, &meta);

    // The kernel lists a page at a time, and skips lines if other locks end between two reads. So the buffer takes whole
    // pages, and only repeated absence counts.
    for _ in 0..3 {
        let mut locks = String::with_capacity(1 << 16);
        io::Read::read_to_string(&mut File::open("/proc/locks").ok()?, &mut locks).ok()?;
        if locks.lines().any(|line| is_lock_on(line, &file_id)) {
            return Some(true);
        }
    }
    Some(false)
}

/// The end of a file's id in `/proc/locks`. It has the device only where `stat` gives the same one, which an overlay or
/// a btrfs subvolume does not.
fn lock_file_id(path: &Path, meta: &fs::Metadata) -> String {
    use nix::sys::stat::{major, minor};
    use nix::sys::statfs::{EXT4_SUPER_MAGIC, TMPFS_MAGIC, statfs};

    let is_plain =
        statfs(path).is_ok_and(|stats| [EXT4_SUPER_MAGIC, TMPFS_MAGIC].contains(&stats.filesystem_type()));
    if is_plain {
        format!("{:02x}:{:02x}:{}", major(meta.dev()), minor(meta.dev()), meta.ino())
    } else {
        format!(":{}", meta.ino())
    }
}

/// Matches a line such as `1: FLOCK ADVISORY WRITE 4711 fe:01:123456 0 EOF`.
fn is_lock_on(line: &str, file_id: &str) -> bool {
    let mut fields = line.split_whitespace().skip_while(|field| *field != "FLOCK");
    fields.nth(4).is_some_and(|id| id.ends_with(file_id))
}

/// Whether an error text of RocksDB means a problem of the machine, not damaged files.
#[must_use]
pub fn is_environment_error(text: &str) -> bool {
    const SIGNS: [&str; 8] = [
        "LOCK:",
        "No space left",
        "Disk quota exceeded",
        "Read-only file system",
        "Input/output error",
        "Permission denied",
        "Too many open files",
        "Cannot allocate memory",
    ];
    SIGNS.iter().any(|sign| text.contains(sign))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;

    use super::*;

    /// A backup's directory may have any name, and may be on a network file system.
    #[test]
    fn fallback_rename_does_not_replace_an_existing_file() {
        let dir = tempfile::TempDir::new().unwrap();
        let from = dir.path().join("a");
        let to = dir.path().join(OsStr::from_bytes(b"caf\xe9"));

        fs::write(&from, "one").unwrap();
        check_then_rename(&from, &to).unwrap();

        fs::write(&from, "two").unwrap();
        assert_eq!(check_then_rename(&from, &to).unwrap_err().kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&to).unwrap(), "one");
    }

    #[test]
    fn proc_locks_line_matches_only_if_it_is_a_flock_on_the_same_inode() {
        let line = "2: FLOCK  ADVISORY  WRITE 4711 fe:01:123456 0 EOF";
        assert!(is_lock_on(line, ":123456") && !is_lock_on(line, ":23456"));
        assert!(is_lock_on("2: -> FLOCK  ADVISORY  WRITE 4711 fe:01:123456 0 EOF", ":123456"));
        assert!(!is_lock_on("3: POSIX  ADVISORY  WRITE 4711 fe:01:123456 0 EOF", ":123456"));
        assert!(!is_lock_on("FLOCK", ":1") && !is_lock_on("", ":0"));
    }

    #[test]
    fn lock_on_the_same_inode_of_another_file_system_does_not_count() {
        let line = "1: FLOCK  ADVISORY  WRITE 4711 00:2b:12 0 EOF";
        assert_eq!(
            ["00:2b:12", "00:2c:12", ":12", ":2"].map(|id| is_lock_on(line, id)),
            [true, false, true, false]
        );
    }

    #[test]
    fn is_locked_reports_whether_a_file_is_locked() {
        let dir = tempfile::TempDir::new().unwrap();
        let path = dir.path().join("lock");
        assert_eq!(is_locked(&path), Some(false));

        let file = fs::File::create(&path).unwrap();
        assert_eq!(is_locked(&path), Some(false));

        file.lock().unwrap();
        assert_eq!(is_locked(&path), Some(true));
    }
}
