//! The command line's connection to a running node: a named pipe that only its owner and administrators can open.
//!
//! Any user can create a pipe, so another user could take a fixed name first, and receive secrets. The name is
//! therefore random. It is stored in a file at the path of Linux's socket, and is valid only while the listener holds
//! that file open.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::Path;
use std::task::Poll;

use reqwest::ClientBuilder;
use tokio::net::windows::named_pipe::{NamedPipeServer, ServerOptions};

use super::access::PrivateAccess;
use super::files;

/// The longest path of a pipe's file: `MAX_PATH`, without the terminating zero.
pub const MAX_PATH_BYTES: usize = 259;

const PIPE_PREFIX: &str = r"\\.\pipe\quire-";
/// The number of pipe instances that wait for a client. A client that finds none fails at once.
const BACKLOG: usize = 16;

/// An accepted connection.
pub type IpcStream = NamedPipeServer;

/// A listening pipe. Its file outlives it.
pub struct IpcListener {
    name: String,
    waiting: Vec<NamedPipeServer>,
    _file: File,
}

impl IpcListener {
    /// Listens at `path`, which must not exist.
    pub fn bind(path: &Path) -> io::Result<IpcListener> {
        let name = format!("{PIPE_PREFIX}{}", super::ffi::random_hex()?);
        let waiting = (0..BACKLOG).map(|n| create_instance(&name, n == 0)).collect::<io::Result<_>>()?;

        let mut file = files::create_new_private(path)?;
        file.write_all(name.as_bytes())?;
        Ok(IpcListener { name, waiting, _file: file })
    }

    /// Waits until a client connects to any of the instances, and replaces that one.
    pub async fn accept(&mut self) -> io::Result<IpcStream> {
        let (index, connected) = {
            let mut connects: Vec<_> = self.waiting.iter().map(|pipe| Box::pin(pipe.connect())).collect();
            std::future::poll_fn(|context| {
                let ready = connects.iter_mut().enumerate().find_map(|(index, connect)| {
                    let Poll::Ready(connected) = connect.as_mut().poll(context) else { return None };
                    Some((index, connected))
                });
                ready.map_or(Poll::Pending, Poll::Ready)
            })
            .await
        };

        let pipe = std::mem::replace(&mut self.waiting[index], create_instance(&self.name, false)?);
        connected.map(|()| pipe)
    }
}

fn create_instance(name: &str, is_first: bool) -> io::Result<NamedPipeServer> {
    let access = PrivateAccess::new()?;
    let mut attributes = access.attributes();
    let mut options = ServerOptions::new();
    options.first_pipe_instance(is_first).reject_remote_clients(true);

    // SAFETY: the attributes and their descriptor outlive the call.
    unsafe { options.create_with_security_attributes_raw(name, (&raw mut attributes).cast()) }
}

/// Makes an HTTP client send all its requests to the listener at `path`.
pub fn connect(client: ClientBuilder, path: &Path) -> io::Result<ClientBuilder> {
    let name = fs::read_to_string(path)?;
    if !name.starts_with(PIPE_PREFIX) || files::is_locked(path) == Some(false) {
        return Err(io::ErrorKind::ConnectionRefused.into());
    }

    Ok(client.windows_named_pipe(name))
}
