//! The parts of a node's status output that tests need, and direct queries to its control socket.
//!
//! API: [`ParsedStatus`], and [`query_node`] for frequent polling.

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use serde_json::Value;
use std::io::{Read, Write};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

/// Default timeout for a node's response.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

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
/// `data`. Starting a process for each poll would be most of the load.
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
    let mut stream =
        UnixStream::connect(data.join("control.sock")).context("connect to the control socket")?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    // HTTP/1.0: the end of the stream is the end of the answer, without chunks.
    write!(
        stream,
        "GET /api/v1/{what} HTTP/1.0\r\nHost: localhost\r\nAccept: application/x-ndjson\r\nConnection: close\r\n\r\n"
    )?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).context("read the answer")?;
    let (head, body) = answer.split_once("\r\n\r\n").context("no HTTP")?;
    ensure!(head.split(' ').nth(1) == Some("200"), "{what}: {head}");
    body.lines()
        .filter(|line| !line.trim().is_empty())
        .map(|line| serde_json::from_str(line).with_context(|| format!("{what} is {line:?}")))
        .collect()
}
