//! The command line's connection to a running node: a Unix socket that only its owner can open.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::{fs, io};

use reqwest::ClientBuilder;
use tokio::net::UnixListener;

/// The longest path of a socket (unix(7): 108 bytes, including the terminating zero).
pub const MAX_PATH_BYTES: usize = 107;

/// An accepted connection.
pub use tokio::net::UnixStream as IpcStream;

/// A listening socket. Its file outlives it.
pub struct IpcListener(UnixListener);

impl IpcListener {
    /// Listens at `path`, which must not exist.
    pub fn bind(path: &Path) -> io::Result<IpcListener> {
        let listener = UnixListener::bind(path)?;
        fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
        Ok(IpcListener(listener))
    }

    pub async fn accept(&mut self) -> io::Result<IpcStream> {
        Ok(self.0.accept().await?.0)
    }
}

/// Makes an HTTP client send all its requests to the listener at `path`.
pub fn connect(client: ClientBuilder, path: &Path) -> io::Result<ClientBuilder> {
    Ok(client.unix_socket(path))
}
