//! The listener of the control socket, which is a named pipe on Windows. Its file is in the data directory, and only the
//! node's user and administrators can open it.

use std::io;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use quire_platform::ipc::{IpcListener, IpcStream, MAX_PATH_BYTES};

/// The socket's name in the data directory.
pub(crate) const CONTROL_SOCKET: &str = "control.sock";

/// The pause after a failed `accept`, such as for lack of descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Refuses a data directory whose path is too long to hold the control socket. The error gives the limit.
pub(crate) fn check_socket_path(data_dir: &Path) -> anyhow::Result<()> {
    if data_dir.join(CONTROL_SOCKET).as_os_str().len() <= MAX_PATH_BYTES {
        return Ok(());
    }

    let length = data_dir.as_os_str().len();
    let max_length = MAX_PATH_BYTES - 1 - CONTROL_SOCKET.len();
    bail!(
        "the path of the data directory has {length} bytes, and may have {max_length}, because it contains the control socket: \
         choose a shorter one for --data-dir"
    )
}

pub(super) struct ControlListener(IpcListener);

impl ControlListener {
    /// Listens at `path`, replacing any socket file that a dead process left there.
    pub(super) fn bind(path: &Path) -> anyhow::Result<ControlListener> {
        match std::fs::remove_file(path) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).with_context(|| format!("remove the old {}", path.display())),
        }

        IpcListener::bind(path).map(ControlListener).with_context(|| format!("listen on {}", path.display()))
    }
}

impl axum::serve::Listener for ControlListener {
    type Io = IpcStream;
    type Addr = ();

    async fn accept(&mut self) -> (IpcStream, ()) {
        loop {
            match self.0.accept().await {
                Ok(stream) => return (stream, ()),
                Err(error) => tracing::debug!(%error, "cannot accept a connection on the control socket"),
            }
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
        }
    }

    fn local_addr(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_dir_is_refused_exactly_when_its_socket_path_is_too_long() {
        for (length, end, fits) in [(94, "", true), (94, "/", true), (95, "", false)] {
            let dir = format!("/{}{end}", "x".repeat(length - 1));
            let dir = Path::new(&dir);
            let address = std::os::unix::net::SocketAddr::from_pathname(dir.join(CONTROL_SOCKET));

            assert_eq!(
                (address.is_ok(), check_socket_path(dir).is_ok()),
                (fits, fits),
                "{length} bytes and {end:?}"
            );
        }
    }
}
