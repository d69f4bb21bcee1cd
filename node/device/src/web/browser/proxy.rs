//! Chromium's proxy, which refuses and counts every request.
//!
//! Nothing that a page is allowed to load goes through it. A request for another host is therefore either a page's
//! attempt to reach that host, or Chromium's own traffic.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

const REFUSAL: &[u8] = b"HTTP/1.1 403 Forbidden\r\nContent-Length: 0\r\nConnection: close\r\n\r\n";
/// Time limit for a client to send its request. Chromium also opens connections in advance.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough of a request to see its target.
const HEAD_BYTES: usize = 512;

/// Refuses requests until it is dropped.
pub(super) struct RefusingProxy {
    pub(super) address: SocketAddr,
    refused: Arc<AtomicU64>,
    task: JoinHandle<()>,
}

impl RefusingProxy {
    /// Starts a proxy. It does not count requests for `device_authority`, the device's own host and port: those are
    /// for its icon, which is not needed.
    pub(super) async fn open(device_authority: Option<String>) -> std::io::Result<RefusingProxy> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;

        let refused = Arc::new(AtomicU64::new(0));
        let counted = Arc::clone(&refused);
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                // Each task ends by itself, and Chromium opens at most 32 connections to a proxy.
                tokio::spawn(refuse(stream, device_authority.clone(), Arc::clone(&counted)));
            }
        });
        Ok(RefusingProxy { address, refused, task })
    }

    /// The number of requests for other hosts so far.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Drop for RefusingProxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn refuse(mut stream: TcpStream, device_authority: Option<String>, refused: Arc<AtomicU64>) {
    let mut head = [0; HEAD_BYTES];
    let Ok(Ok(length)) = tokio::time::timeout(REQUEST_TIMEOUT, stream.read(&mut head)).await else { return };
    if length == 0 {
        return;
    }

    let line = String::from_utf8_lossy(&head[..length]);
    if !device_authority.is_some_and(|device_authority| is_for(&line, &device_authority)) {
        refused.fetch_add(1, Ordering::Relaxed);
        metrics::counter!("quire_browser_refused_total").increment(1);
    }

    // Every request gets the same response. A failed write only means that the client has left.
    drop(stream.write_all(REFUSAL).await);
}

/// Whether a request is for this host and port (RFC 9112 section 3.2.2 and 3.2.3).
fn is_for(line: &str, device_authority: &str) -> bool {
    let target = line.split(' ').nth(1).unwrap_or_default();
    let authority = target.split_once("://").map_or(target, |(_, rest)| rest);
    authority.split('/').next() == Some(device_authority)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn browser_proxy_matches_a_request_target_only_on_exact_host_and_port() {
        assert!(is_for("GET http://127.0.0.1:80/favicon.ico HTTP/1.1", "127.0.0.1:80"));
        assert!(is_for("CONNECT 127.0.0.1:443 HTTP/1.1", "127.0.0.1:443"));

        for other in ["GET http://127.0.0.1:80.x/ HTTP/1.1", "GET http://127.0.0.1:8080/ HTTP/1.1", "GET", ""]
        {
            assert!(!is_for(other, "127.0.0.1:80"), "{other}");
        }
    }
}
