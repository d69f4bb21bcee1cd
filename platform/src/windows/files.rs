//! Private files, durable renames, disk space and locks.

use std::fs::{self, File, OpenOptions};
use std::os::windows::fs::OpenOptionsExt as _;
use std::path::Path;
use std::time::Duration;
use std::{io, ptr};

use windows_sys::Win32::Foundation::{ERROR_ACCESS_DENIED, ERROR_SHARING_VIOLATION, GENERIC_WRITE};
use windows_sys::Win32::Storage::FileSystem::{
    CREATE_ALWAYS, CREATE_NEW, CreateDirectoryW, CreateFileW, FILE_ATTRIBUTE_NORMAL,
    FILE_FLAG_BACKUP_SEMANTICS, FILE_SHARE_DELETE, FILE_SHARE_READ, FILE_SHARE_WRITE, GetDiskFreeSpaceExW,
    MOVEFILE_WRITE_THROUGH, MoveFileExW, OPEN_ALWAYS,
};

use super::access::{FileAccess, PrivateAccess};
use super::ffi::{self, check, wide};
use crate::DiskStats;

/// A virus scanner, or [`is_locked`] in another process, may hold a file for a moment.
const SHARING_RETRIES: usize = 20;
const SHARING_RETRY_DELAY: Duration = Duration::from_millis(50);

fn retry_while_shared<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..SHARING_RETRIES {
        match attempt() {
            Err(error)
                if ffi::is(&error, ERROR_SHARING_VIOLATION) || ffi::is(&error, ERROR_ACCESS_DENIED) =>
            {
                std::thread::sleep(SHARING_RETRY_DELAY);
            }
            result => return result,
        }
    }
    attempt()
}

pub(super) fn open(path: &Path, disposition: u32, access: &PrivateAccess) -> io::Result<File> {
    let path = wide(path);
    let attributes = access.attributes();
    let share = FILE_SHARE_READ | FILE_SHARE_WRITE | FILE_SHARE_DELETE;

    // SAFETY: the path and the attributes outlive the call.
    let file = retry_while_shared(|| unsafe {
        let no_template = ptr::null_mut();
        ffi::own(CreateFileW(
            path.as_ptr(),
            GENERIC_WRITE,
            share,
            &raw const attributes,
            disposition,
            FILE_ATTRIBUTE_NORMAL,
            no_template,
        ))
    });
    file.map(File::from)
}

/// Opens a file for writing and truncates it. A new file is not accessible to other users.
pub fn create_private(path: &Path) -> io::Result<File> {
    open(path, CREATE_ALWAYS, &PrivateAccess::new()?)
}

/// Like [`create_private`], but fails if the file exists.
pub fn create_new_private(path: &Path) -> io::Result<File> {
    open(path, CREATE_NEW, &PrivateAccess::new()?)
}

/// Like [`create_new_private`], for a file that the user will open or send from the desktop. Programs there are not elevated.
pub fn create_new_for_user(path: &Path) -> io::Result<File> {
    open(path, CREATE_NEW, &PrivateAccess::with_user()?)
}

/// Like [`create_private`], but keeps the file's content.
pub fn open_private(path: &Path) -> io::Result<File> {
    open(path, OPEN_ALWAYS, &PrivateAccess::new()?)
}

/// Creates a directory that other users cannot access. Fails if it exists.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    create_dir_with(path, &PrivateAccess::new()?)
}

pub(super) fn create_dir_with(path: &Path, access: &PrivateAccess) -> io::Result<()> {
    let path = wide(path);
    let attributes = access.attributes();
    // SAFETY: the path and the attributes outlive the call.
    check(unsafe { CreateDirectoryW(path.as_ptr(), &raw const attributes) })
}

/// Like [`create_private_dir`], but also creates the parents, and accepts an existing directory.
pub fn create_private_dir_all(path: &Path) -> io::Result<()> {
    if path.is_dir() {
        return Ok(());
    }

    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent)?;
    }
    create_private_dir(path)
}

/// Removes other users' access to an existing directory. Returns false if nothing was changed.
pub fn restrict_dir(path: &Path) -> io::Result<bool> {
    // The root of a drive is shared on purpose.
    if path.parent().is_none() || FileAccess::of(path)?.others.is_empty() {
        return Ok(false);
    }

    PrivateAccess::new()?.apply(path).map(|()| true)
}

/// Makes the names in a directory durable. Only NTFS and ReFS can do that, so a failure is ignored.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    let directory = OpenOptions::new().write(true).custom_flags(FILE_FLAG_BACKUP_SEMANTICS).open(path);
    drop(directory.and_then(|directory| directory.sync_all()));
    Ok(())
}

/// Renames a file, replacing `to`.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    retry_while_shared(|| fs::rename(from, to))
}

/// Renames a file, unless `to` exists.
pub fn rename_no_replace(from: &Path, to: &Path) -> io::Result<()> {
    let from = wide(from);
    let to = wide(to);
    // SAFETY: both are terminated strings.
    retry_while_shared(|| check(unsafe { MoveFileExW(from.as_ptr(), to.as_ptr(), MOVEFILE_WRITE_THROUGH) }))
}

/// The space of the file system that holds a directory.
pub fn disk_stats(path: &Path) -> io::Result<DiskStats> {
    let path = wide(path);
    let mut free = 0;
    let mut size = 0;

    // SAFETY: the path is a terminated string.
    check(unsafe { GetDiskFreeSpaceExW(path.as_ptr(), &raw mut free, &raw mut size, ptr::null_mut()) })?;
    Ok(DiskStats { size, free, writable: free, free_inodes: None })
}

/// Allocates blocks for an empty file without writing them.
pub fn allocate(file: &File, bytes: u64) -> io::Result<()> {
    file.set_len(bytes)
}

/// Whether a process has the file open for writing, as the holder of its lock does. `None` if that cannot be
/// determined.
#[must_use]
pub fn is_locked(path: &Path) -> Option<bool> {
    match OpenOptions::new().read(true).share_mode(FILE_SHARE_READ | FILE_SHARE_DELETE).open(path) {
        Ok(_) => Some(false),
        Err(error) if ffi::is(&error, ERROR_SHARING_VIOLATION) => Some(true),
        Err(error) => (error.kind() == io::ErrorKind::NotFound).then_some(false),
    }
}

/// Whether an error text of RocksDB means a problem of the machine, not damaged files. Windows localises its part of
/// the text, so only RocksDB's part is checked.
#[must_use]
pub fn is_environment_error(text: &str) -> bool {
    text.contains("IO error") && !text.contains("No such file")
}
