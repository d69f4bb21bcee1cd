//! Delivery of a file into a folder of the server.
//!
//! Invariant: nothing is written outside the directory of `serve --feed-dir`. A folder's name is one path component, the folder
//! is opened without following a symbolic link, and all further calls are relative to its descriptor.
//!
//! Invariant: a file appears under its name only when it is complete.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat, renameat};
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use quire_web::outgoing::SendFailure;

use crate::delivery::outgoing::OutgoingMessage;
use crate::model::ActionError;

const MAX_NAME_BYTES: usize = 64;

pub(super) fn checked_folder(name: &str) -> Result<String, ActionError> {
    let name = name.trim();
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if (1..=MAX_NAME_BYTES).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(name.to_owned());
    }

    let why = format!(
        "the folder must be directly in the server's feed directory: use 1 to {MAX_NAME_BYTES} letters, digits, `-` and `_`"
    );
    Err(ActionError::invalid_field("folder", why))
}

/// Writes the message's file into `folder`. A test message has no file, and only proves that one can be created.
pub(super) async fn send_to_folder(
    root: Option<PathBuf>,
    folder: &str,
    message: OutgoingMessage,
) -> Result<(), SendFailure> {
    let no_root = || {
        SendFailure::Unreachable(
            "the server has no feed directory: ask whoever runs the server to set one".to_owned(),
        )
    };
    let root = root.ok_or_else(no_root)?;
    let name = checked_folder(folder).map_err(|error| SendFailure::Unreachable(error.to_string()))?;

    let task = tokio::task::spawn_blocking(move || write_file(&open_folder(&root, &name)?, message));
    let written = task.await.unwrap_or_else(|join_error| Err(io::Error::other(join_error)));
    written.map_err(|error| {
        SendFailure::Unreachable(format!(
            "the folder `{folder}` in the server's feed directory cannot be written: {error}"
        ))
    })
}

/// Opens the folder `name` under `root`, and creates it first if it is missing.
fn open_folder(root: &Path, name: &str) -> io::Result<File> {
    let root = File::open(root)?;
    let is_new = match mkdirat(&root, name, Mode::S_IRWXU) {
        Ok(()) => true,
        Err(Errno::EEXIST) => false,
        Err(errno) => return Err(errno.into()),
    };

    let flags = OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let folder = File::from(openat(&root, name, flags, Mode::empty())?);
    if is_new {
        share_with_group(&folder, 0o770);
    }
    Ok(folder)
}

/// Gives the group access, because the accounting system runs as another user. A network share may have fixed modes,
/// so a failure is ignored.
fn share_with_group(file: &File, mode: u32) {
    drop(file.set_permissions(Permissions::from_mode(mode)));
}

/// Writes the file under a temporary name, and renames it once it is complete.
fn write_file(folder: &File, message: OutgoingMessage) -> io::Result<()> {
    let partial = format!(".{}.part", message.id);
    let remove_partial = || unlinkat(folder, partial.as_str(), UnlinkatFlags::NoRemoveDir);
    // A crash during an earlier attempt may have left it.
    let _ = remove_partial();

    let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
    let mut out = File::from(openat(folder, partial.as_str(), flags, Mode::S_IRUSR | Mode::S_IWUSR)?);
    let written = message.file.map_or(Ok(()), |mut file| {
        share_with_group(&out, 0o640);
        io::copy(&mut file.export.file, &mut out)?;
        out.sync_all()?;
        renameat(folder, partial.as_str(), folder, file.name.as_str())?;
        // Not every network file system can sync a directory.
        drop(folder.sync_all());
        Ok(())
    });

    let _ = remove_partial();
    written
}
