//! The rights of a process on the service's data directory. On Windows they stay those of its caller.

use std::io;
use std::path::Path;

/// Does nothing, because an administrator cannot take on the identity of a service.
pub fn become_owner(_dir: &Path, _lock_file: &str, _is_server: bool) -> io::Result<()> {
    Ok(())
}

/// Runs `access`.
pub fn as_caller<T>(_path: &Path, access: impl FnOnce() -> T) -> T {
    access()
}
