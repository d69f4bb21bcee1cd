//! HTTP GETs over a pair of bulk endpoints. They have no connection that could end, so a response must state its length.

use std::collections::BTreeMap;
use std::io;
use std::time::{Duration, Instant};

use httparse::Status::Complete;
use quire_platform::usb::UsbWebInterface;

use crate::web::http::decode_page;

/// Time limit for all pages of one printer. A sleeping one needs a few seconds to wake.
const PAGES_TIMEOUT: Duration = Duration::from_secs(20);
/// A transfer that ends with a full packet is delivered only after this time.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for the rest of an earlier response. Also the pause for a printer that sends empty packets.
const IDLE_TIME: Duration = Duration::from_millis(50);
const MAX_RESPONSE_BYTES: usize = 256 * 1024;
const MAX_HEADERS: usize = 64;

/// The two directions of an interface.
pub(super) trait BulkLink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()>;
    /// What arrives within `timeout`, which may be nothing.
    fn read(&mut self, timeout: Duration) -> io::Result<Vec<u8>>;
}

impl BulkLink for UsbWebInterface {
    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.send(bytes)
    }

    fn read(&mut self, timeout: Duration) -> io::Result<Vec<u8>> {
        self.receive(timeout)
    }
}

/// A complete response.
enum Response {
    Page(String),
    /// Its status is not 200.
    NoPage,
}

/// The texts of those of the `paths` that exist.
pub(super) fn get_all(link: &mut impl BulkLink, paths: &[&str]) -> io::Result<BTreeMap<String, String>> {
    let deadline = Instant::now() + PAGES_TIMEOUT;

    let mut pages = BTreeMap::new();
    for &path in paths {
        if let Response::Page(text) = get(link, path, deadline)? {
            pages.insert(path.to_owned(), text);
        }
    }
    Ok(pages)
}

fn get(link: &mut impl BulkLink, path: &str, deadline: Instant) -> io::Result<Response> {
    // A program may have left a response unread, which would pass for this one.
    while !link.read(IDLE_TIME)?.is_empty() {
        check_time(deadline)?;
    }

    link.write(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nUser-Agent: Quire\r\n\r\n").as_bytes())?;

    let mut bytes = Vec::new();
    loop {
        check_time(deadline)?;
        let part = link.read(TRANSFER_TIMEOUT)?;
        if part.is_empty() {
            std::thread::sleep(IDLE_TIME);
            continue;
        }

        bytes.extend(part);
        if bytes.len() > MAX_RESPONSE_BYTES {
            return Err(invalid("a page is too large"));
        }
        if let Some(response) = parse(&bytes)? {
            return Ok(response);
        }
    }
}

fn check_time(deadline: Instant) -> io::Result<()> {
    if Instant::now() >= deadline {
        return Err(io::Error::new(io::ErrorKind::TimedOut, "it does not answer in time"));
    }
    Ok(())
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

/// `None` while the response is incomplete.
fn parse(bytes: &[u8]) -> io::Result<Option<Response>> {
    let mut headers = [httparse::EMPTY_HEADER; MAX_HEADERS];
    let mut head = httparse::Response::new(&mut headers);
    let Complete(head_bytes) = head.parse(bytes).map_err(|_| invalid("its answer is not HTTP"))? else {
        return Ok(None);
    };
    let header = |name: &str| {
        let header = head.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        Some(String::from_utf8_lossy(header.value).trim().to_ascii_lowercase())
    };

    let rest = &bytes[head_bytes..];
    let is_page = head.code == Some(200);
    let is_chunked = header("transfer-encoding").is_some_and(|coding| coding == "chunked");
    let body = match header("content-length").and_then(|length| length.parse::<usize>().ok()) {
        _ if is_chunked => join_chunks(rest)?,
        Some(length) => rest.get(..length).map(<[u8]>::to_vec),
        None if is_page => return Err(invalid("a page states no length")),
        None => Some(Vec::new()),
    };

    let Some(body) = body else { return Ok(None) };
    if !is_page {
        return Ok(Some(Response::NoPage));
    }
    Ok(Some(Response::Page(decode_page(&body, header("content-type").as_deref()))))
}

/// The content of a chunked body (RFC 9112 section 7.1); `None` while it is incomplete.
fn join_chunks(mut rest: &[u8]) -> io::Result<Option<Vec<u8>>> {
    let mut body = Vec::new();
    loop {
        let parsed = httparse::parse_chunk_size(rest).map_err(|_| invalid("a page has a damaged chunk"))?;
        let Complete((start, size)) = parsed else { return Ok(None) };
        let size = usize::try_from(size).unwrap_or(usize::MAX);

        // Each chunk ends with CRLF.
        let Some((chunk, [_, _, after @ ..])) = rest[start..].split_at_checked(size) else { return Ok(None) };
        if chunk.is_empty() {
            return Ok(Some(body));
        }
        body.extend_from_slice(chunk);
        rest = after;
    }
}

/// Fuzzes the headers and the chunks of a response: one that is complete stays so when more bytes arrive.
pub(crate) fn fuzz_usb_response(data: &[u8]) {
    for start in ["HTTP/1.1 200 OK\r\n", "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"] {
        let is_complete =
            |more: &[u8]| matches!(parse(&[start.as_bytes(), data, more].concat()), Ok(Some(_)));
        assert!(!is_complete(b"") || is_complete(b"more"));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// A printer that answers each request with the next response, five bytes at a time.
    struct ScriptedPrinter {
        responses: VecDeque<&'static str>,
        unread: Vec<u8>,
        requests: String,
    }

    impl ScriptedPrinter {
        fn new(unread: &str, responses: &[&'static str]) -> Self {
            let responses = responses.iter().copied().collect();
            ScriptedPrinter { responses, unread: unread.into(), requests: String::new() }
        }
    }

    impl BulkLink for ScriptedPrinter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
            self.requests.push_str(std::str::from_utf8(bytes).unwrap());
            self.unread.extend(self.responses.pop_front().unwrap_or_default().bytes());
            Ok(())
        }

        fn read(&mut self, _: Duration) -> io::Result<Vec<u8>> {
            let count = self.unread.len().min(5);
            Ok(self.unread.drain(..count).collect())
        }
    }

    #[test]
    fn pages_over_usb_end_by_length_or_last_chunk_and_an_unread_response_is_skipped() {
        let mut printer = ScriptedPrinter::new(
            "HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nold",
            &[
                "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nfirst",
                "HTTP/1.1 404 Not Found\r\n\r\nno such page",
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: Chunked\r\n\r\n2\r\nth\r\n3\r\nird\r\n0\r\n\r\n",
            ],
        );

        let pages = get_all(&mut printer, &["/a", "/b", "/c"]).unwrap();

        let texts = Vec::from_iter(pages.iter().map(|(path, text)| (path.as_str(), text.as_str())));
        assert_eq!(texts, [("/a", "first"), ("/c", "third")]);
        assert!(printer.requests.starts_with("GET /a HTTP/1.1\r\nHost: localhost\r\n"));
    }

    #[test]
    fn garbled_or_incomplete_response_over_usb_is_an_error() {
        for (response, kind) in [
            ("@PJL INFO STATUS\r\n", io::ErrorKind::InvalidData),
            ("HTTP/1.1 200 OK\r\n\r\nendless", io::ErrorKind::InvalidData),
            ("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", io::ErrorKind::InvalidData),
            ("HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort", io::ErrorKind::TimedOut),
        ] {
            let is_incomplete = kind == io::ErrorKind::TimedOut;
            let deadline = Instant::now() + if is_incomplete { IDLE_TIME } else { PAGES_TIMEOUT };

            let result = get(&mut ScriptedPrinter::new("", &[response]), "/a", deadline);

            assert_eq!(result.err().map(|error| error.kind()), Some(kind), "{response}");
        }
    }
}
