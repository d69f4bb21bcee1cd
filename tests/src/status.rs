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
/// Pages of one listing of the Web Admin, at most.
const MAX_PAGES: usize = 1_000;

/// `status --format json`, as far as tests need it.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ParsedStatus {
    /// The cluster's name.
    pub cluster: String,
    /// Who answers.
    pub node: String,
    /// Its role.
    pub role: String,
    /// Who leads, where known.
    pub leader: Option<String>,
    /// Raft term.
    pub term: u64,
    /// Index of the last entry in the tables.
    pub applied: u64,
    /// Whether the answering node has quorum.
    pub quorum: bool,
    /// Every node.
    pub members: Vec<ParsedMember>,
    /// Units of the plan.
    pub units: u64,
    /// Units that nobody owns.
    pub unassigned: u64,
    /// Devices known.
    pub devices: u64,
    /// The link to the Web Admin.
    pub upstream: ParsedUpstream,
}

/// One row of `members`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct ParsedMember {
    /// Its name.
    pub name: String,
    /// Its number in the cluster.
    pub id: u64,
    /// voter, learner or witness.
    pub role: String,
    /// Whether the others hear it.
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
    /// Outbox number that the Web Admin has.
    pub acked: u64,
    /// Entries that wait.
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
pub fn query_node(data: &Path, what: &str) -> Result<Vec<Value>> {
    query_node_with_timeout(data, what, QUERY_TIMEOUT)
}

/// Like [`query_node`], for a slow listing, such as a thousand readings from an unoptimised build.
///
/// # Errors
/// When the node does not respond in time, or not with JSON.
pub fn query_node_with_timeout(data: &Path, what: &str, timeout: Duration) -> Result<Vec<Value>> {
    query_control_socket(data, &format!("/api/v1/{what}"), timeout)
}

/// Like [`query_node_with_timeout`], for any path of the control socket.
pub(crate) fn query_control_socket(data: &Path, path: &str, timeout: Duration) -> Result<Vec<Value>> {
    let stream = UnixStream::connect(data.join("control.sock")).context("connect to the control socket")?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    Ok(get_rows(stream, path)?.1)
}

/// Fetches all pages of a listing from a Web Admin whose console is on a loopback address, where reading needs no login.
pub(crate) fn query_admin(console: SocketAddr, what: &str, timeout: Duration) -> Result<Vec<Value>> {
    let (mut all, mut query) = (Vec::new(), String::new());
    for _ in 0..MAX_PAGES {
        let stream = TcpStream::connect_timeout(&console, timeout).context("connect to the Web Admin")?;
        stream.set_read_timeout(Some(timeout))?;
        let (head, rows) = get_rows(stream, &format!("/api/v1/{what}{query}"))?;
        let link = head.lines().find(|line| line.starts_with("link: ") && line.contains("rel=\"next\""));
        let next = link.and_then(|line| line.split(['<', '>']).nth(1)).filter(|_| !rows.is_empty());
        all.extend(rows);
        let Some(next) = next else { return Ok(all) };
        next.clone_into(&mut query);
    }
    bail!("{what} has more than {MAX_PAGES} pages")
}

/// The head of a GET's response, and its rows: the items of a JSON array, or one JSON object a line.
fn get_rows(mut stream: impl Read + Write, path: &str) -> Result<(String, Vec<Value>)> {
    // The Web Admin takes HTTP/1.0 for a proxy's request, which needs a token.
    let headers = "Host: localhost\r\nAccept: application/x-ndjson, application/json\r\nConnection: close";
    stream.write_all(format!("GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes())?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).context("read the answer")?;
    let (head, body) = split_text(&answer, b"\r\n\r\n").context("no HTTP")?;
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
