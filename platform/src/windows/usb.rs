//! Requests to USB printers. On Windows their driver has them, so every function fails as unsupported.

use std::io;
use std::path::Path;
use std::time::Duration;

pub async fn read_service(_socket: &Path, _max_bytes: u64) -> io::Result<Vec<u8>> {
    Err(io::ErrorKind::Unsupported.into())
}

pub fn device_id(_name: &str) -> io::Result<Vec<u8>> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The interface of an HP printer's web server.
pub struct UsbWebInterface;

impl UsbWebInterface {
    pub fn claim(_name: &str) -> io::Result<UsbWebInterface> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn send(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn receive(&mut self, _timeout: Duration) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }
}
