//! What the updater needs from the system: its directory, safe access to the node's files, and systemd.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::{OFlag, open, openat};
use nix::sys::stat::{Mode, umask};
use nix::unistd::Uid;

const NODE_UNIT: &str = "quire.service";
const UPDATER_UNIT: &str = "quire-updater.service";

/// The updater's directory, which only root can write.
#[must_use]
pub fn updater_dir() -> PathBuf {
    PathBuf::from("/var/lib/quire-updater")
}

/// The default data directory of the node's service.
#[must_use]
pub fn node_data_dir() -> PathBuf {
    PathBuf::from(super::advice::SERVICE_DATA_DIR)
}

/// Creates the updater's directory, and lets the node read what this process writes. Fails if another user can write there.
pub fn prepare_updater_dir(path: &Path) -> io::Result<()> {
    umask(Mode::S_IWGRP | Mode::S_IWOTH);
    fs::create_dir_all(path)?;

    let meta = fs::metadata(path)?;
    if meta.uid() != Uid::effective().as_raw() || meta.mode() & 0o022 != 0 {
        return Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "another user owns it or can write to it",
        ));
    }
    Ok(())
}

/// Opens a regular file in a directory that the node controls. Neither may be a symbolic link, and opening a FIFO does
/// not block.
pub fn open_untrusted(directory: &Path, name: &str) -> io::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let directory = open(directory, flags | OFlag::O_DIRECTORY, Mode::empty())?;
    let file = File::from(openat(&directory, name, flags, Mode::empty())?);

    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("not a regular file")) }
}

/// Creates a file for a program that is not verified yet, and that other users therefore cannot read.
pub fn create_program(path: &Path) -> io::Result<File> {
    super::files::create_new_private(path)
}

/// Lets all users run a verified program.
pub fn make_executable(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))?;
    File::open(path)?.sync_all()
}

/// Renames `from` to `to`, even while `to` runs. Needs no free space.
pub fn replace_program(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Records the version that has passed its trial, for an installer that cannot ask the program. It does nothing here,
/// because a package's script can.
pub fn record_version(_major: u64, _minor: u64, _patch: u64) -> io::Result<()> {
    Ok(())
}

/// Stops the node's service if it is running, and waits for its process to exit.
pub fn stop_node() -> io::Result<()> {
    systemctl(&["stop", NODE_UNIT]).map(drop)
}

/// Starts the node's service, unless it runs.
pub fn start_node() -> io::Result<()> {
    systemctl(&["start", NODE_UNIT]).map(drop)
}

/// The process id of the node's service, if it runs.
pub fn node_process() -> io::Result<Option<u32>> {
    let id = systemctl(&["show", "--property=MainPID", "--value", NODE_UNIT])?;
    Ok(id.trim().parse().ok().filter(|id| *id != 0))
}

/// Whether the node's service was stopped on request or is not started yet, as around a reboot. A crash is neither.
pub fn is_node_stopped() -> io::Result<bool> {
    Ok(systemctl(&["show", "--property=ActiveState", "--value", NODE_UNIT])?.trim() == "inactive")
}

/// Starts the updater's service, now and at each boot.
pub fn start_updater() -> io::Result<()> {
    systemctl(&["enable", "--now", UPDATER_UNIT]).map(drop)
}

/// Runs the updater's service. A stop kills the process at once, which is safe because of the updater's journal.
pub fn run_updater_service(body: fn() -> io::Result<()>) -> io::Result<()> {
    body()
}

/// Writes a line to the system's log.
#[expect(clippy::print_stderr, reason = "systemd passes it to the journal")]
pub fn log(line: &str) {
    eprintln!("{line}");
}

fn systemctl(arguments: &[&str]) -> io::Result<String> {
    let failed = |problem: &str| io::Error::other(format!("systemctl {}: {problem}", arguments.join(" ")));
    let output =
        Command::new("systemctl").args(arguments).output().map_err(|error| failed(&error.to_string()))?;

    if !output.status.success() {
        return Err(failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
