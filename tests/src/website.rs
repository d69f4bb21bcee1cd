//! A device's embedded web server with fixed pages: enough HTTP/1.1 for a client that sends one request at a
//! time.
//!
//! API: [`Website::start`] serves until dropped, [`Website::page_requests`] counts the requests for its
//! pages, and [`Website::max_concurrent`] is the highest number of concurrent requests.

use crate::process::free_tcp_port;
use anyhow::{Context, Result};
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// How long an idle connection stays open.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// A running server.
#[derive(Debug)]
pub struct Website {
    address: SocketAddr,
    listener: TcpListener,
    shared: Arc<Shared>,
    acceptor: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct Shared {
    /// The path and the HTML of each page.
    pages: Vec<(String, String)>,
    stop: AtomicBool,
    page_requests: AtomicUsize,
    in_progress: AtomicUsize,
    max_concurrent: AtomicUsize,
}

impl Website {
    /// Serves these pages by path on a free port of `host`.
    pub fn start(host: Ipv4Addr, pages: &[(&str, &str)]) -> Result<Website> {
        let port = free_tcp_port(IpAddr::V4(host))?;
        let listener = TcpListener::bind((host, port)).context("listen for HTTP")?;

        let pages = pages.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
        let shared = Arc::new(Shared {
            pages,
            stop: AtomicBool::new(false),
            page_requests: AtomicUsize::new(0),
            in_progress: AtomicUsize::new(0),
            max_concurrent: AtomicUsize::new(0),
        });

        let acceptor_shared = Arc::clone(&shared);
        let accepting = listener.try_clone()?;
        let acceptor = std::thread::spawn(move || {
            for stream in accepting.incoming() {
                if acceptor_shared.stop.load(Ordering::SeqCst) {
                    return;
                }
                let Ok(stream) = stream else { continue };
                let shared = Arc::clone(&acceptor_shared);
                // The thread ends when the client closes the connection, or after [`IDLE_TIMEOUT`].
                drop(std::thread::spawn(move || drop(shared.serve_connection(stream))));
            }
        });
        Ok(Website { address: (host, port).into(), listener, shared, acceptor: Some(acceptor) })
    }

    #[must_use]
    pub fn port(&self) -> u16 {
        self.address.port()
    }

    /// Requests for its pages so far; other paths are not counted.
    #[must_use]
    pub fn page_requests(&self) -> usize {
        self.shared.page_requests.load(Ordering::SeqCst)
    }

    /// The highest number of concurrent requests.
    #[must_use]
    pub fn max_concurrent(&self) -> usize {
        self.shared.max_concurrent.load(Ordering::SeqCst)
    }
}

impl Shared {
    fn serve_connection(&self, stream: TcpStream) -> std::io::Result<()> {
        stream.set_read_timeout(Some(IDLE_TIMEOUT))?;
        let mut writer = stream.try_clone()?;
        let mut reader = BufReader::new(stream);

        loop {
            let mut request_line = String::new();
            if reader.read_line(&mut request_line)? == 0 {
                return Ok(());
            }

            let in_progress = self.in_progress.fetch_add(1, Ordering::SeqCst) + 1;
            self.max_concurrent.fetch_max(in_progress, Ordering::SeqCst);
            let result = self.answer(&request_line, &mut reader, &mut writer);
            self.in_progress.fetch_sub(1, Ordering::SeqCst);
            result?;
        }
    }

    fn answer(
        &self,
        request_line: &str,
        reader: &mut impl BufRead,
        writer: &mut impl Write,
    ) -> std::io::Result<()> {
        // Skip the headers.
        let mut line = String::new();
        while reader.read_line(&mut line)? > 0 && !line.trim().is_empty() {
            line.clear();
        }

        let path = request_line.split_whitespace().nth(1).unwrap_or_default();
        let page = self.pages.iter().find(|(known, _)| known == path).map(|(_, text)| text.as_str());
        self.page_requests.fetch_add(usize::from(page.is_some()), Ordering::SeqCst);

        let status = if page.is_some() { "200 OK" } else { "404 Not Found" };
        let text = page.unwrap_or_default();
        let length = text.len();
        write!(
            writer,
            "HTTP/1.1 {status}\r\nContent-Type: text/html\r\nContent-Length: {length}\r\n\r\n{text}"
        )?;
        writer.flush()
    }
}

impl Drop for Website {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::SeqCst);
        // Wakes the accepting thread. A connection would not, if the server is in another network namespace.
        drop(socket2::SockRef::from(&self.listener).shutdown(std::net::Shutdown::Both));
        if let Some(acceptor) = self.acceptor.take() {
            drop(acceptor.join());
        }
    }
}
