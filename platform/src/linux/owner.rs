//! The rights of a process that root starts on another user's data directory.
//!
//! That user can replace any file there with a link. The process therefore takes on the user's identity, so that the
//! kernel limits every access, also those of SQLite and RocksDB. Root remains the saved user ID. It is used only for
//! files that the caller names, it keeps the user from tracing the process, and a child process does not inherit it.

use std::ffi::CString;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::{fs, io};

use nix::unistd::{Gid, Uid, User, initgroups, setfsgid, setfsuid, setgroups, setresgid, setresuid};

/// The user IDs of people, by the defaults of `login.defs`. All others belong to services.
const PERSONAL_IDS: std::ops::RangeInclusive<u32> = 1000..=60_000;
/// The group of an owner who has no account.
const NO_GROUP: Gid = Gid::from_raw(65_534);

/// The data directory whose owner this process has become.
static DATA_DIR: OnceLock<PathBuf> = OnceLock::new();

/// Switches a root process to the owner of `dir`. Call it before any file there is opened.
///
/// Root may run its own server in a person's directory. The process stays root if it is that server, or if root owns
/// that server's `lock_file`.
pub fn become_owner(dir: &Path, lock_file: &str, is_server: bool) -> io::Result<()> {
    // A missing directory is reported later, by the command.
    let Ok(owner) = fs::metadata(dir).map(|meta| meta.uid()) else { return Ok(()) };
    if !Uid::effective().is_root() || owner == 0 {
        return Ok(());
    }

    let is_locked_by_root = fs::symlink_metadata(dir.join(lock_file)).is_ok_and(|meta| meta.uid() == 0);
    if PERSONAL_IDS.contains(&owner) && (is_server || is_locked_by_root) {
        return Ok(());
    }

    switch_user(dir, owner).map_err(|error| {
        let shown = dir.display();
        io::Error::other(format!(
            "cannot open {shown} as its owner, user {owner}: {error}. Run this as that user, and let it \
             enter the directories above"
        ))
    })
}

/// Takes on the user and group IDs of `owner`, and checks that `dir` is still accessible.
fn switch_user(dir: &Path, owner: u32) -> io::Result<()> {
    let uid = Uid::from_raw(owner);
    let resolved = dir.canonicalize()?;
    let account = User::from_uid(uid).ok().flatten();
    let gid = account.as_ref().map_or(NO_GROUP, |account| account.gid);

    match account {
        Some(account) => initgroups(&CString::new(account.name)?, gid)?,
        None => setgroups(&[])?,
    }
    setresgid(gid, gid, Gid::from_raw(0))?;
    setresuid(uid, uid, Uid::from_raw(0))?;

    fs::metadata(DATA_DIR.get_or_init(|| resolved)).map(drop)
}

/// Runs `access` with the rights of the user who started the process, for a `path` that this user named. A path that
/// leads through the data directory gets only the directory owner's rights. Other threads are not affected, so `access`
/// must not start any.
pub fn as_caller<T>(path: &Path, access: impl FnOnce() -> T) -> T {
    let Some(dir) = DATA_DIR.get() else { return access() };

    let rights = RootFileRights::take();
    let is_data_dir = |ancestor: &Path| ancestor.canonicalize().is_ok_and(|ancestor| ancestor == *dir);
    if std::path::absolute(path).is_ok_and(|path| path.ancestors().any(is_data_dir)) {
        drop(rights);
    }

    access()
}

/// Gives this thread root's access to files until it is dropped. It holds the previous IDs.
struct RootFileRights(Uid, Gid);

impl RootFileRights {
    fn take() -> Self {
        RootFileRights(setfsuid(Uid::from_raw(0)), setfsgid(Gid::from_raw(0)))
    }
}

impl Drop for RootFileRights {
    fn drop(&mut self) {
        setfsgid(self.1);
        setfsuid(self.0);
    }
}
