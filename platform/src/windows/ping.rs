//! ICMP echo without privileges. Windows has no socket for it.

use std::io;

use socket2::Socket;

/// # Errors
/// Always.
pub fn open() -> io::Result<Socket> {
    Err(io::ErrorKind::Unsupported.into())
}
