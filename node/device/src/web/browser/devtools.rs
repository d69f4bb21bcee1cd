//! Byte-counting relay between Chromium's DevTools socket and this node.
//!
//! DevTools forwards whatever a page logs or requests, even a line of a hundred megabytes in one message, and
//! chromiumoxide accepts messages of any size and queues them without a bound. All of that traffic therefore
//! passes through this relay. When it exceeds the limit for an open page, the relay stops and the page is
//! ended.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// DevTools traffic allowed while one page is open. A page with 80 requests was measured at 0.3 MB. About
/// sixteen other pages may open and close during a slow one, and their traffic counts, too. chromiumoxide
/// needs several times as much memory for the parsed messages.
const MAX_BYTES_PER_PAGE: usize = 16 << 20;
const CHUNK_BYTES: usize = 64 << 10;

/// Relays messages until it is dropped.
pub(super) struct DevToolsRelay {
    /// Where chromiumoxide finds the browser, once.
    pub(super) address: SocketAddr,
    traffic: Arc<Traffic>,
    task: JoinHandle<()>,
}

#[derive(Default)]
struct Traffic {
    /// Octets since each of the open pages began.
    pages: Mutex<Vec<Weak<AtomicUsize>>>,
    exceeded: CancellationToken,
}

impl DevToolsRelay {
    /// To the browser whose DevTools listen on this port of loopback.
    pub(super) async fn open(devtools: u16) -> io::Result<DevToolsRelay> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let (address, told) = (listener.local_addr()?, Arc::<Traffic>::default());
        let counted = Arc::clone(&told);
        let task = tokio::spawn(async move {
            // However it ends, chromiumoxide finds its connection closed.
            drop(relay(listener, devtools, &counted).await);
        });
        Ok(DevToolsRelay { address, traffic: told, task })
    }

    /// Starts counting for one more page, until the returned counter is dropped.
    pub(super) fn track_page(&self) -> Arc<AtomicUsize> {
        let bytes = Arc::default();
        self.traffic.pages.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&bytes));
        bytes
    }

    /// Resolves when a page has exceeded the limit. The browser is unusable from then on.
    pub(super) async fn limit_exceeded(&self) {
        self.traffic.exceeded.cancelled().await;
    }
}

impl Drop for DevToolsRelay {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Traffic {
    /// False where it is too much.
    fn count(&self, bytes: usize) -> bool {
        let mut pages = self.pages.lock().unwrap_or_else(PoisonError::into_inner);
        pages.retain(|page| page.strong_count() > 0);
        let mut open = pages.iter().filter_map(Weak::upgrade);
        open.all(|page| page.fetch_add(bytes, Ordering::Relaxed) + bytes <= MAX_BYTES_PER_PAGE)
    }
}

async fn relay(listener: TcpListener, devtools: u16, told: &Traffic) -> io::Result<()> {
    let (mut node, _) = listener.accept().await?;
    drop(listener);
    let mut browser = TcpStream::connect((Ipv4Addr::LOCALHOST, devtools)).await?;
    // Messages are short, and each is waited for.
    node.set_nodelay(true)?;
    browser.set_nodelay(true)?;
    let (mut from_node, to_node) = node.split();
    let (from_browser, mut to_browser) = browser.split();
    tokio::select! {
        ended = forward_counted(from_browser, to_node, told) => ended,
        ended = tokio::io::copy(&mut from_node, &mut to_browser) => ended.map(drop),
    }
}

async fn forward_counted(
    mut browser: ReadHalf<'_>,
    mut node: WriteHalf<'_>,
    told: &Traffic,
) -> io::Result<()> {
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let length = browser.read(&mut chunk).await?;
        if length == 0 {
            return Ok(());
        }
        if !told.count(length) {
            told.exceeded.cancel();
            // Whoever shows the page ends the browser. A connection that breaks before is an ERROR in chromiumoxide's log.
            return std::future::pending().await;
        }
        node.write_all(&chunk[..length]).await?;
    }
}
