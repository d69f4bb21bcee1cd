//! The parts of a node's status output that tests need, and queries to a node's control socket and the Web Admin's API.
//!
//! Tests poll with these queries, because starting a process for each poll would be most of the load.

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// Default timeout for a node's response.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);
/// The most pages that are fetched of one Web Admin listing.
const MAX_PAGES: usize = 1_000;

/// The fields of `status --format json` that tests need.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ParsedStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The name of the node that answered.
    pub node: String,
    /// That node's Raft role.
    pub role: String,
    /// The leader's name, if known.
    pub leader: Option<String>,
    pub term: u64,
    /// The index of the last applied log entry.
    pub applied: u64,
    /// Whether the answering node has quorum.
    pub quorum: bool,
    /// Why that node is not ready, such as that it catches up.
    pub not_ready: Option<String>,
    pub members: Vec<ParsedMember>,
    /// Units of the plan.
    pub units: u64,
    /// Units without an owner.
    pub unassigned: u64,
    pub devices: u64,
    /// The link to the Web Admin.
    pub upstream: ParsedUpstream,
}

/// One row of `members`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ParsedMember {
    pub name: String,
    pub id: u64,
    /// voter, learner or witness.
    pub role: String,
    /// Whether the other nodes receive its heartbeats.
    pub alive: bool,
    /// Units it owns.
    pub units: u64,
    /// Devices it reads.
    pub devices: u64,
}

/// `upstream` of the status.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ParsedUpstream {
    /// connected, connecting, disabled or refused.
    pub state: String,
    /// The node that holds the link.
    pub holder: Option<String>,
    /// Epoch of its claim.
    pub epoch: u64,
    /// The highest outbox sequence number that the Web Admin has acknowledged.
    pub acked: u64,
    /// Outbox entries that are not acknowledged yet.
    pub pending: u64,
}

/// A reported model name in lower case, without its maker and the word "series", for comparison.
#[must_use]
pub fn normalize_model(model: &str, vendor: &str) -> String {
    let model = model.to_lowercase().replace("series", "").replace(&vendor.to_lowercase(), "");
    model.split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Fetches a listing (`status`, `units`, `readings?since=…`) from the control socket of the node that runs on
/// `data`.
///
/// # Errors
/// When the node does not respond within half a second, or not with JSON.
pub fn query_node(data: &Path, listing: &str) -> Result<Vec<Value>> {
    query_node_with_timeout(data, listing, QUERY_TIMEOUT)
}

/// Like [`query_node`], for a slow listing, such as a thousand readings from an unoptimised build.
pub fn query_node_with_timeout(data: &Path, listing: &str, timeout: Duration) -> Result<Vec<Value>> {
    query_control_socket(data, &format!("/api/v1/{listing}"), timeout)
}

/// Like [`query_node_with_timeout`], for any path of the control socket.
pub(crate) fn query_control_socket(data: &Path, path: &str, timeout: Duration) -> Result<Vec<Value>> {
    let stream = UnixStream::connect(data.join("control.sock")).context("connect to the control socket")?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(get_rows(stream, path)?.1)
}

/// Fetches all pages of a listing from a Web Admin whose console needs no login for reading.
pub(crate) fn query_admin(console: SocketAddr, listing: &str, timeout: Duration) -> Result<Vec<Value>> {
    let mut all_rows = Vec::new();
    let mut query = String::new();
    for _ in 0..MAX_PAGES {
        let stream = TcpStream::connect_timeout(&console, timeout).context("connect to the Web Admin")?;
        stream.set_read_timeout(Some(timeout))?;
        let (head, rows) = get_rows(stream, &format!("/api/v1/{listing}{query}"))?;
        if rows.is_empty() {
            return Ok(all_rows);
        }
        all_rows.extend(rows);

        let link = head.lines().find(|line| line.starts_with("link: ") && line.contains("rel=\"next\""));
        let Some(next) = link.and_then(|line| line.split(['<', '>']).nth(1)) else { return Ok(all_rows) };
        next.clone_into(&mut query);
    }
    bail!("{listing} has more than {MAX_PAGES} pages")
}

/// Sends a GET, and returns the response's head and its rows: the items of a JSON array, or one JSON object per line.
fn get_rows(mut stream: impl Read + Write, path: &str) -> Result<(String, Vec<Value>)> {
    // Not HTTP/1.0: the Web Admin treats that as a request from a proxy, which needs a token.
    let headers = "Host: localhost\r\nAccept: application/x-ndjson, application/json\r\nConnection: close";
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;

    let mut response = Vec::new();
    stream.read_to_end(&mut response).context("read the answer")?;
    let (head, body) = split_text(&response, b"\r\n\r\n").context("no HTTP")?;
    let body = if head.contains("transfer-encoding: chunked") { join_chunks(body)? } else { body.to_vec() };
    let body = String::from_utf8(body)?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{path}: {head}\n{body}");

    let mut rows = Vec::new();
    for value in serde_json::Deserializer::from_str(&body).into_iter() {
        match value.with_context(|| format!("{path} is {body:?}"))? {
            Value::Array(items) => rows.extend(items),
            row => rows.push(row),
        }
    }
    Ok((head.to_owned(), rows))
}

/// The text before the first `separator`, and the bytes after it.
fn split_text<'a>(bytes: &'a [u8], separator: &[u8]) -> Option<(&'a str, &'a [u8])> {
    let at = bytes.windows(separator.len()).position(|window| window == separator)?;
    Some((str::from_utf8(&bytes[..at]).ok()?, &bytes[at + separator.len()..]))
}

/// Decodes a chunked body (RFC 9112, section 7.1). Fails if it is cut off.
fn join_chunks(mut rest: &[u8]) -> Result<Vec<u8>> {
    let mut body = Vec::new();
    while let Some((size, data)) = split_text(rest, b"\r\n") {
        let size = usize::from_str_radix(size, 16).context("read a chunk's size")?;
        if size == 0 {
            return Ok(body);
        }
        let Some((chunk, after)) = data.split_at_checked(size) else { break };
        body.extend_from_slice(chunk);
        rest = after.get(2..).unwrap_or_default();
    }
    bail!("the answer broke off")
}
