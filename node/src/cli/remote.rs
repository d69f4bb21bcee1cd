//! The client of the control socket, and the commands that use it to reach a running node.

use std::io::{self, IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use indicatif::{ProgressBar, ProgressStyle};
use quire_cluster::{is_data_dir_locked, refusal};
use quire_platform::advice::{AS_NODE_USER, START_SERVICE};
use quire_platform::ipc;
use quire_web::api::ApiErrorBody;
use quire_web::columns::READINGS;
use quire_web::exposure::EXPOSURE;
use quire_web::list::percent_encode;
use reqwest::header::{HeaderMap, HeaderValue};
use reqwest::{Client, RequestBuilder, Response, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::args::{ApiTokenCommand, CliCommand, SegmentsCommand, TokenCommand};
use super::file::AtomicFile;
use super::output::{self, Column, OutputFormat, columns, pluralize};
use super::{devices, rotate, status};
use crate::console::messages::{
    ApiTokenOptions, ApiTokenReply, ChangesReply, ExplainedUnit, MergeOptions, ReadOptions, RevokeOptions,
    SegmentDecisionRequest, SettleOptions, SplitOptions, SweepOptions, SweepReply, USER_HEADER, UndoOptions,
};
use crate::console::objects::StatusObject;
use crate::console::{CONTROL_SOCKET, SETUP_SOCKET};

/// Runs a command against the node on `data_dir`.
pub(super) async fn run(data_dir: &Path, command: CliCommand, format: OutputFormat) -> anyhow::Result<()> {
    let node = NodeClient::new(data_dir)?;
    match command {
        CliCommand::Status => status::run(&node, format).await,
        CliCommand::Members => node.list("members", MEMBERS, format).await,
        CliCommand::Plan { explain: Some(address) } => explain(&node, address, format).await,
        CliCommand::Plan { explain: None } => node.list("plan", PLAN, format).await,
        CliCommand::Timeline => node.list("timeline", TIMELINE, format).await,
        CliCommand::Why { address, ask, no_ask } => {
            devices::why::run(&node, address, (ask || no_ask).then_some(ask), format).await
        }
        CliCommand::Coverage(args) => super::coverage::run(&node, args, format).await,
        CliCommand::Networks => node.list("networks", NETWORKS, format).await,
        CliCommand::Units => node.list("units", UNITS, format).await,
        CliCommand::Reachability => node.list("reachability", REACHABILITY, format).await,
        CliCommand::Segments { command: None } => node.list("segments", SEGMENTS, format).await,
        CliCommand::Segments { command: Some(command) } => decide_segment(&node, command).await,
        CliCommand::Devices { all, only_node: None } => devices::list(&node, all, format).await,
        CliCommand::Devices { only_node: Some(name), .. } => {
            devices::list_only_of(&node, &name, format).await
        }
        CliCommand::Device { command } => devices::device(&node, command, format).await,
        CliCommand::Events { device: None } => node.list("events", devices::EVENTS, format).await,
        CliCommand::Events { device: Some(id) } => {
            node.list(&format!("events?device={}", percent_encode(&id)), devices::EVENTS, format).await
        }
        CliCommand::Exposure => node.list("exposure", columns(EXPOSURE, format), format).await,
        CliCommand::Review { settle: None } => node.list("review", devices::REVIEW, format).await,
        CliCommand::Review { settle: Some(case) } => {
            node.change("control/identity/settle", &SettleOptions { case }).await
        }
        CliCommand::Decisions => node.list("decisions", devices::DECISIONS, format).await,
        CliCommand::Merge { device, other } => {
            node.change("control/identity/merge", &MergeOptions { into: device, from: other }).await
        }
        CliCommand::Split { device, evidence } => {
            node.change("control/identity/split", &SplitOptions { device, evidence }).await
        }
        CliCommand::Undo { decision } => {
            node.change("control/identity/undo", &UndoOptions { decision }).await
        }
        CliCommand::Readings { since: None } => {
            node.list("readings", columns(READINGS, format), format).await
        }
        CliCommand::Readings { since: Some(since) } => {
            let path = format!("readings?since={}", since.rfc3339());
            node.list(&path, columns(READINGS, format), format).await
        }
        CliCommand::Alerts { command } => super::alerts::run(&node, command, format).await,
        CliCommand::Audit => node.list("audit", AUDIT, format).await,
        CliCommand::Token { command: TokenCommand::Create { ttl, line } } => {
            super::setup::create_token(&node, ttl, line).await
        }
        CliCommand::Token { command: TokenCommand::List } => {
            node.list_control("control/token", TOKENS, format).await
        }
        CliCommand::ApiToken { command: ApiTokenCommand::List } => {
            node.list_control("control/api-token", API_TOKENS, format).await
        }
        CliCommand::Token { command: TokenCommand::Revoke { id } }
        | CliCommand::ApiToken { command: ApiTokenCommand::Revoke { id } } => {
            node.change("control/token/revoke", &RevokeOptions { id }).await
        }
        CliCommand::ApiToken { command: ApiTokenCommand::Create { role, name, ttl } } => {
            let ttl_ms = ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
            node.create_api_token(ApiTokenOptions { role, name: name.unwrap_or_default(), ttl_ms }).await
        }
        CliCommand::Settings { command } => super::settings::run(&node, command, format).await,
        CliCommand::Drain { node: name } => node.change_member(&name, "drain").await,
        CliCommand::Resume { node: name } => node.change_member(&name, "resume").await,
        CliCommand::Remove { node: name } => node.change_member(&name, "remove").await,
        CliCommand::Certificates => rotate::list(&node, format).await,
        CliCommand::Rotate { command } => rotate::rotate(&node, command).await,
        CliCommand::TransferLeader { node: name } => node.change_member(&name, "lead").await,
        CliCommand::Enroll(args) => super::enroll::enroll(&node, args).await,
        CliCommand::Proxy { command } => super::enroll::proxy(&node, command).await,
        CliCommand::Sweep { pause, resume, .. } if pause || resume => {
            node.change("control/settings/paused", &pause).await
        }
        CliCommand::Sweep { segment, .. } => node.sweep(segment).await,
        CliCommand::Read { device, wait: true } => devices::read_and_wait(&node, device, format).await,
        CliCommand::Read { device, wait: false } => {
            node.change("control/read", &ReadOptions { device }).await
        }
        CliCommand::Approvals { command } => super::script::approvals::run(&node, command, format).await,
        // These never get here: `cli::run` and `dispatch` handle them.
        CliCommand::Discover(_)
        | CliCommand::Record(_)
        | CliCommand::Node(_)
        | CliCommand::Init(_)
        | CliCommand::Join(_)
        | CliCommand::Manual(_)
        | CliCommand::Service { .. }
        | CliCommand::UsbService
        | CliCommand::LoginLink(_)
        | CliCommand::Script { .. }
        | CliCommand::Doctor
        | CliCommand::OkToStop { .. }
        | CliCommand::Bundle { .. }
        | CliCommand::Recover { .. }
        | CliCommand::Backup { .. }
        | CliCommand::Rejoin(_)
        | CliCommand::Secret { .. }
        | CliCommand::Restore(_) => Ok(()),
    }
}

pub(super) const MEMBERS: &[Column] = &[
    ("NAME", "name"),
    ("ID", "id"),
    ("ADDRESS", "address"),
    ("ZONE", "zone"),
    ("ROLE", "role"),
    ("ALIVE", "alive"),
    ("UNITS", "units"),
    ("DEVICES", "devices"),
    ("LAG", "lag"),
    ("FSYNC MS", "fsync_p99_ms"),
    ("RTT MS", "rtt_p99_ms"),
    ("VERSION", "version"),
    ("DRAINING", "draining"),
    ("TROUBLE", "trouble"),
];
const PLAN: &[Column] =
    &[("UNIT", "unit"), ("NODE", "node"), ("HOPS", "hops"), ("EPOCH", "epoch"), ("COST", "cost")];
const UNITS: &[Column] = &[
    ("UNIT", "unit"),
    ("NODE", "node"),
    ("HOPS", "hops"),
    ("STATE", "state"),
    ("COVERAGE", "coverage"),
    ("SECONDS LEFT", "seconds_left"),
    ("SWEPT", "swept_at"),
    ("RESPONDERS", "responders"),
    ("DEVICES", "devices"),
    ("EPOCH", "epoch"),
];
const NETWORKS: &[Column] = &[
    ("NETWORK", "network"),
    ("ZONE", "zone"),
    ("STATE", "state"),
    ("DEVICES", "devices"),
    ("SWEPT", "swept_at"),
    ("FOUND", "summary"),
    ("NAME", "name"),
    ("LOCATION", "location"),
    ("SEARCH WINDOW", "search_window.local"),
    ("RATE", "rate"),
];
const TIMELINE: &[Column] = &[
    ("AT", "at"),
    ("KIND", "kind"),
    ("FROM", "former"),
    ("TO", "node"),
    ("RANGES", "range_count"),
    ("TOOK MS", "took_ms"),
    ("WHY", "why"),
];
const SEGMENTS: &[Column] = &[
    ("SEGMENT", "segment"),
    ("ZONE", "zone"),
    ("STATE", "state"),
    ("HOPS", "hops"),
    ("NODE", "node"),
    ("VIA", "via"),
    ("LAST SEEN", "last_seen"),
    ("WHY", "why"),
];
const CANDIDATES: &[Column] = &[
    ("NODE", "node"),
    ("VERDICT", "verdict"),
    ("REACHABLE", "reachable"),
    ("HOPS", "hops"),
    ("RTT MS", "rtt_ms"),
    ("LOST %", "lost_percent"),
    ("UNITS", "units"),
];
const REACHABILITY: &[Column] = &[
    ("NODE", "node"),
    ("ALIVE", "alive"),
    ("SEGMENT", "segment"),
    ("REACHABLE", "reachable"),
    ("SILENT", "silent"),
    ("HOPS", "hops"),
    ("OWN LINKS", "links"),
    ("RTT MS", "rtt_ms"),
    ("LOST %", "lost_percent"),
    ("MEASURED", "measured_at"),
];
const TOKENS: &[Column] =
    &[("ID", "id"), ("STATE", "state"), ("EXPIRES", "expires_at"), ("USED BY", "used_by")];
const API_TOKENS: &[Column] =
    &[("ID", "id"), ("ROLE", "role"), ("NAME", "name"), ("EXPIRES", "expires_at"), ("STATE", "state")];
const AUDIT: &[Column] = &[("AT", "at"), ("BY", "by"), ("WHAT", "what"), ("ABOUT", "about")];

async fn explain(node: &NodeClient, address: std::net::IpAddr, format: OutputFormat) -> anyhow::Result<()> {
    let explained: ExplainedUnit = node.get(&format!("control/explain/{address}")).await?;
    if format != OutputFormat::Table {
        return Ok(output::object(format, &explained, "")?);
    }

    if let Some(prefix) = explained.excluded {
        output::line(&format!("{address} is never asked: [discovery] exclude has {prefix}"))?;
    }
    for (n, unit) in std::iter::once(&explained).chain(&explained.others).enumerate() {
        let separator = if n > 0 { "\n" } else { "" };
        output::line(&format!("{separator}{}\n", describe_owner(unit)))?;
        output::list(format, CANDIDATES, &unit.candidates)?;
        output::line(&describe_searches(unit))?;
    }
    Ok(())
}

/// Says what each node searches in a unit and why, each on a line after an empty one.
fn describe_searches(unit: &ExplainedUnit) -> String {
    let lines = unit.candidates.iter().flat_map(|candidate| {
        let node = candidate.node.as_deref().unwrap_or("A node");
        candidate.searches.iter().map(move |search| {
            let time = search.not_before.map(|at| format!(" at {at}")).unwrap_or_default();
            format!("\n{node} {}{time}, because {}.", search.work, search.because)
        })
    });
    lines.collect()
}

/// Says which node owns the unit that contains an address, and since when. Then says which node reads the printer there.
fn describe_owner(unit: &ExplainedUnit) -> String {
    let owner = unit.node.as_ref().map_or_else(|| "no node".to_owned(), |node| format!("node {node}"));
    let since = match unit.granted_at.zip(unit.epoch) {
        Some((at, epoch)) => format!("since {at} (epoch {epoch})"),
        None => "yet".to_owned(),
    };

    let mut text =
        format!("{} is in address range {}, which {owner} has had {since}", unit.address, unit.unit);
    if let Some((reader, reason)) = unit.reader.as_ref().zip(unit.reader_reason.as_ref()) {
        text += &format!("\nThe printer there is read by {reader}, because {reason}.");
    }
    if let Some(window) = &unit.search_window {
        text += &format!("\n{}.", window.describe());
    }
    if let Some(rate) = unit.rate {
        text += &format!("\nIts network gets at most {rate} packets a second, from all nodes together.");
    }
    text
}

async fn decide_segment(node: &NodeClient, command: SegmentsCommand) -> anyhow::Result<()> {
    let (decision, prefix, zone, confirm_large) = match command {
        SegmentsCommand::Accept { prefix, zone, confirm_large } => ("accept", prefix, zone, confirm_large),
        SegmentsCommand::Refuse { prefix, zone } => ("refuse", prefix, zone, false),
        SegmentsCommand::Reset { prefix, zone } => ("reset", prefix, zone, false),
        SegmentsCommand::Explore => return node.change("control/explore", &()).await,
    };

    let request = SegmentDecisionRequest {
        decision: decision.to_owned(),
        segment: prefix.to_string(),
        zone: zone.unwrap_or_default(),
        confirm_large,
    };
    node.change("control/segments", &request).await
}

/// Time limit for the start of the response to a simple query, even on a busy machine.
const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// Read timeout for requests that make the node work: the first start of Chromium alone may take 30 s.
const OPERATION_TIMEOUT: Duration = Duration::from_secs(90);

/// How often `quire sweep` polls the sweep's progress.
const SWEEP_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The error when nothing listens on the socket. Says how to start the node, or why it cannot start.
fn not_running_error(data_dir: &Path) -> anyhow::Error {
    let shown = data_dir.display();
    if super::login::pending_setup_link(data_dir).is_some() {
        return anyhow!(
            "the node on {shown} is not set up yet: open the link that `quire --data-dir {shown} login-link` prints, or run \
             `quire init` or `quire join`"
        );
    }
    if is_data_dir_locked(data_dir) == Some(true) {
        if let Some(why) = quire_cluster::ProblemFile::Waiting.read(data_dir) {
            return anyhow!("the node on {shown} waits for its cluster: {why}");
        }
        return anyhow!(
            "the node on {shown} does not answer yet: it is starting, and looks for the other members first, or it is about \
             to end. Try again in a moment"
        );
    }
    if let Some((what, fix)) = refusal::explain(data_dir) {
        return anyhow!("no node runs on {shown}, {what}. {fix}");
    }
    if let Err(damaged) = refusal::check_damage(data_dir) {
        return anyhow!("no node runs on {shown}, and none can: {damaged}");
    }
    if let Some(why) = quire_cluster::ProblemFile::Start.read(data_dir) {
        return anyhow!(
            "no node runs on {shown}, and its last start ended with an error: {why}\nCorrect that. Then start the node \
             as before, or the service with {START_SERVICE}"
        );
    }

    anyhow!(
        "no node runs on {shown}: start it with `quire node --data-dir {shown}`, or the service with {START_SERVICE}"
    )
}

/// The error when the data directory belongs to another user.
fn permission_error(data_dir: &Path) -> anyhow::Error {
    anyhow!("{} belongs to another user: run this {AS_NODE_USER}", data_dir.display())
}

/// The error when a process holds the data directory but does not answer.
fn unresponsive_error(data_dir: &Path) -> anyhow::Error {
    let shown = data_dir.display();
    anyhow!(
        "the node on {shown} does not answer: it is overloaded, or its process or disk hangs. Run \
         `quire --data-dir {shown} doctor`; if it stays like this, end the process and start it again"
    )
}

/// Turns the result of looking for the socket file into an error for the operator.
fn check_socket(data_dir: &Path, socket: io::Result<bool>) -> anyhow::Result<()> {
    match socket {
        Ok(true) => Ok(()),
        Ok(false) => Err(not_running_error(data_dir)),
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Err(permission_error(data_dir)),
        Err(error) => Err(error).with_context(|| format!("cannot access {}", data_dir.display())),
    }
}

fn url(path: &str) -> String {
    format!("http://node/{path}")
}

async fn parse_json<T: DeserializeOwned>(response: Response) -> anyhow::Result<T> {
    response.json().await.context("parse the node's answer")
}

/// An HTTP client for the control socket of the node that runs on a data directory.
pub(super) struct NodeClient {
    client: Client,
    data_dir: PathBuf,
    /// [`QUERY_TIMEOUT`], except in tests.
    query_timeout: Duration,
}

impl NodeClient {
    pub(super) fn new(data_dir: &Path) -> anyhow::Result<NodeClient> {
        NodeClient::on_socket(data_dir, CONTROL_SOCKET)
    }

    /// A client for a node that waits to be set up.
    pub(super) fn for_setup(data_dir: &Path) -> anyhow::Result<NodeClient> {
        NodeClient::on_socket(data_dir, SETUP_SOCKET)
    }

    fn on_socket(data_dir: &Path, name: &str) -> anyhow::Result<NodeClient> {
        let socket = data_dir.join(name);
        check_socket(data_dir, socket.try_exists())?;

        let user = quire_platform::process::user_name().unwrap_or_default();
        let mut headers = HeaderMap::new();
        headers.insert(
            USER_HEADER,
            HeaderValue::from_str(&percent_encode(&user)).context("encode the user's name")?,
        );

        // The socket has no TLS, so the system's CAs are not loaded.
        let builder = Client::builder().tls_certs_only([]).default_headers(headers);
        let builder = ipc::connect(builder, &socket).map_err(|error| match error.kind() {
            io::ErrorKind::PermissionDenied => permission_error(data_dir),
            _ => not_running_error(data_dir),
        })?;
        let client = builder.read_timeout(OPERATION_TIMEOUT).build().context("prepare to reach the node")?;

        Ok(NodeClient { client, data_dir: data_dir.to_owned(), query_timeout: QUERY_TIMEOUT })
    }

    /// Returns a client and the status of the node that runs on `data_dir`, or `None` if no node answers.
    pub(super) async fn running(data_dir: &Path) -> Option<(NodeClient, StatusObject)> {
        let node = NodeClient::new(data_dir).ok()?;
        let status = node.status().await.ok()?;
        Some((node, status))
    }

    /// Explains a request that got no response. A killed process leaves its socket file behind.
    fn transport_error(&self, error: &reqwest::Error) -> anyhow::Error {
        let mut cause: Option<&dyn std::error::Error> = Some(error);
        while let Some(inner) = cause {
            match inner.downcast_ref::<io::Error>().map(io::Error::kind) {
                Some(io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound) => {
                    return not_running_error(&self.data_dir);
                }
                Some(io::ErrorKind::PermissionDenied) => return permission_error(&self.data_dir),
                _ => cause = inner.source(),
            }
        }

        if error.is_timeout() {
            unresponsive_error(&self.data_dir)
        } else {
            anyhow!("the node does not answer: see its log")
        }
    }

    /// Turns an error response into an error: the node's own message, or the cluster's if that has refused
    /// the node permanently. A recorded refusal as a clone is not used, because it may be out of date.
    fn response_error(&self, status: StatusCode, text: &str) -> anyhow::Error {
        if let Some(why) = refusal::permanent_reason(&self.data_dir) {
            return anyhow!(why);
        }

        let body: Option<ApiErrorBody> = serde_json::from_str(text).ok();
        match body.as_ref().map_or(text, |body| &body.error).trim() {
            "" => anyhow!(
                "the node does not recognise the request ({status}): either the name is empty, or the node still runs \
                 another release than this program: then restart it"
            ),
            why => anyhow!(why.to_owned()),
        }
    }

    /// Sends a request and waits for the start of the response, whatever its status.
    async fn send_with_timeout(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        let response = tokio::time::timeout(self.query_timeout, request.send()).await;
        response
            .map_err(|_| unresponsive_error(&self.data_dir))?
            .map_err(|error| self.transport_error(&error))
    }

    /// Sends a simple query. Returns a successful response with its body unread.
    async fn send_query(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        self.check_status(self.send_with_timeout(request).await?).await
    }

    /// Like [`NodeClient::send_query`], for slow requests. Probes `/livez` first, to detect a hung process.
    async fn send_operation(&self, request: RequestBuilder) -> anyhow::Result<Response> {
        drop(self.send_with_timeout(self.client.get(url("livez"))).await?);

        let response = request.send().await.map_err(|error| self.transport_error(&error))?;
        self.check_status(response).await
    }

    async fn check_status(&self, response: Response) -> anyhow::Result<Response> {
        if response.status().is_success() {
            return Ok(response);
        }

        let status = response.status();
        let text = response.text().await.context("read the node's answer")?;
        Err(self.response_error(status, &text))
    }

    pub(super) async fn get_text(&self, path: &str) -> anyhow::Result<String> {
        let response = self.send_query(self.client.get(url(path))).await?;
        response.text().await.context("read the node's answer")
    }

    /// Gets and parses JSON.
    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> anyhow::Result<T> {
        parse_json(self.send_query(self.client.get(url(path))).await?).await
    }

    pub(super) async fn status(&self) -> anyhow::Result<StatusObject> {
        self.get("api/v1/status").await
    }

    /// Gets a listing that may take the node long to produce.
    pub(super) async fn get_slow(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        parse_json(self.send_operation(self.client.get(url(path))).await?).await
    }

    pub(super) async fn post<T: DeserializeOwned>(
        &self,
        path: &str,
        body: &impl Serialize,
    ) -> anyhow::Result<T> {
        parse_json(self.send_operation(self.client.post(url(path)).json(body)).await?).await
    }

    /// Posts the text of a file.
    pub(super) async fn post_text<T: DeserializeOwned>(&self, path: &str, text: String) -> anyhow::Result<T> {
        parse_json(self.send_operation(self.client.post(url(path)).body(text)).await?).await
    }

    /// Posts `body` and streams the response into a file.
    pub(super) async fn download(
        &self,
        path: &str,
        body: &impl Serialize,
        file: &AtomicFile<'_>,
    ) -> anyhow::Result<()> {
        let mut response = self.send_operation(self.client.post(url(path)).json(body)).await?;

        let write_context = || format!("write {}", file.temp_path().display());
        let mut out = file.create()?;
        while let Some(chunk) =
            response.chunk().await.context("the node closed the connection: see its log")?
        {
            out.write_all(&chunk).with_context(write_context)?;
        }
        out.sync_all().with_context(write_context)
    }

    /// Prints a listing of the HTTP API line by line as it arrives. `path` is relative to `api/v1/`.
    pub(super) async fn list(
        &self,
        path: &str,
        columns: &'static [Column],
        format: OutputFormat,
    ) -> anyhow::Result<()> {
        let request =
            self.client.get(url(&format!("api/v1/{path}"))).header("accept", "application/x-ndjson");
        let mut response = self.send_query(request).await?;

        let mut listing = output::ListingPrinter::new(format, columns)?;
        let mut pending = Vec::new();
        while let Some(chunk) =
            response.chunk().await.context("read the node's answer: the connection was closed")?
        {
            pending.extend_from_slice(&chunk);
            let Some(end) = pending.iter().rposition(|byte| *byte == b'\n') else { continue };
            let rest = pending.split_off(end + 1);
            for line in std::mem::replace(&mut pending, rest).split(|byte| *byte == b'\n') {
                if !line.is_empty() {
                    listing.line(line)?;
                }
            }
        }

        Ok(listing.finish()?)
    }

    /// Prints a short listing that only the control socket serves.
    pub(super) async fn list_control(
        &self,
        path: &str,
        columns: &'static [Column],
        format: OutputFormat,
    ) -> anyhow::Result<()> {
        Ok(output::list(format, columns, &self.get::<Vec<Value>>(path).await?)?)
    }

    /// Requests a sweep. On a terminal, shows its progress until it ends.
    async fn sweep(&self, segment: Option<String>) -> anyhow::Result<()> {
        self.change("control/sweep", &SweepOptions { segment: segment.clone() }).await?;
        if !std::io::stderr().is_terminal() {
            return Ok(());
        }

        let style = ProgressStyle::with_template("{msg}\n{bar:40}");
        let bar = ProgressBar::no_length().with_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
        let path = match &segment {
            Some(segment) => format!("control/sweep?segment={}", percent_encode(segment)),
            None => "control/sweep".to_owned(),
        };

        loop {
            let SweepReply { due, swept, unassigned } = self.get(&path).await?;
            if due.units == 0 {
                bar.finish_and_clear();
                let missing = match unassigned {
                    0 => String::new(),
                    left => format!("; no node has the other {left}: `quire doctor` says why"),
                };
                let swept = pluralize(swept as u64, "address range");
                return Ok(output::line(&format!("swept {swept}{missing}"))?);
            }

            if let Some(pause) = &due.paused {
                bar.finish_and_clear();
                anyhow::bail!("the search was paused by {}: `quire sweep --resume` continues it", pause.by);
            }

            bar.set_length(due.addresses);
            bar.set_position(due.done);
            bar.set_message(super::status::format_sweeps(&due, true));

            tokio::time::sleep(SWEEP_POLL_INTERVAL).await;
        }
    }

    /// Posts and prints what changed.
    pub(super) async fn change(&self, path: &str, body: &impl Serialize) -> anyhow::Result<()> {
        let reply: ChangesReply = self.post(path, body).await?;
        Ok(output::line(&reply.changes)?)
    }

    async fn change_member(&self, name: &str, verb: &str) -> anyhow::Result<()> {
        self.change(&format!("control/members/{name}/{verb}"), &()).await
    }

    /// Prints a token alone on the last line, so that scripts can take it.
    async fn create_api_token(&self, options: ApiTokenOptions) -> anyhow::Result<()> {
        let ApiTokenReply { token } = self.post("control/api-token", &options).await?;
        if output::ResultStream::is_terminal() {
            output::line("Keep this secret; it is not shown again:")?;
        }
        Ok(output::line(&token)?)
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Counters;
    use quire_web::columns::DEVICES;
    use serde_json::json;

    use super::*;

    #[test]
    fn control_socket_error_distinguishes_forbidden_stopped_damaged_and_starting_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let forbidden =
            check_socket(dir.path(), Err(io::ErrorKind::PermissionDenied.into())).unwrap_err().to_string();
        assert!(forbidden.contains("another user"), "{forbidden}");

        let stopped = check_socket(dir.path(), Ok(false)).unwrap_err().to_string();
        assert!(stopped.starts_with("no node runs") && stopped.contains("start it"), "{stopped}");

        refusal::record_damage(dir.path(), "Corruption: 000007.sst");
        let damaged = check_socket(dir.path(), Ok(false)).unwrap_err().to_string();
        assert!(damaged.contains("000007.sst") && !damaged.contains("start it"), "{damaged}");

        let lock = std::fs::File::create(dir.path().join("lock")).unwrap();
        lock.lock().unwrap();
        let starting = check_socket(dir.path(), Ok(false)).unwrap_err().to_string();
        assert!(starting.contains("it is starting") && !starting.contains("no node runs"), "{starting}");
    }

    #[tokio::test]
    async fn cli_request_to_a_hung_node_times_out_and_control_socket_errors_give_advice() {
        quire_proto::tls::install_provider();
        let dir = tempfile::tempdir().unwrap();
        let listener = std::os::unix::net::UnixListener::bind(dir.path().join(CONTROL_SOCKET)).unwrap();
        let node =
            NodeClient { query_timeout: Duration::from_millis(10), ..NodeClient::new(dir.path()).unwrap() };

        let listed = node.list("devices", DEVICES.table, OutputFormat::Json).await.map(|()| Value::Null);
        for result in [listed, node.get("api/v1/status").await, node.post("control/sweep", &json!({})).await]
        {
            let why = result.unwrap_err().to_string();
            assert!(why.contains("hangs") && why.contains("doctor"), "{why}");
        }

        let unknown = node.response_error(StatusCode::NOT_FOUND, "").to_string();
        assert!(unknown.contains("404") && unknown.contains("restart it"), "{unknown}");

        drop(listener);
        let why = node.get_slow("control/doctor").await.unwrap_err().to_string();
        assert!(why.starts_with("no node runs"), "{why}");
    }

    #[test]
    fn cli_device_and_reading_tables_show_the_counter_unit_of_measure() {
        let counters = Counters { total: Some(12_700), unit: Some("feet".into()), ..Counters::default() };
        let row = json!({"counters": counters});

        for columns in [DEVICES.table, DEVICES.csv, READINGS.table, READINGS.csv] {
            let cells = columns.iter().map(|(_, path)| output::cell(&row, path));
            let known: Vec<String> = cells.filter(|cell| !cell.is_empty()).collect();
            assert_eq!(known, ["12700", "feet"]);
        }
    }

    #[test]
    fn range_owner_description_has_a_date_only_if_the_range_is_granted_to_a_node() {
        let mut unit = json!({"address": "10.1.0.7", "unit": "a:10.1.0.0/24", "node": null, "epoch": null, "candidates": []});
        let describe_owner = |unit: &Value| describe_owner(&serde_json::from_value(unit.clone()).unwrap());
        assert_eq!(
            describe_owner(&unit),
            "10.1.0.7 is in address range a:10.1.0.0/24, which no node has had yet"
        );

        unit["node"] = json!("n1");
        unit["epoch"] = json!(31);
        unit["granted_at"] = json!("2026-12-18T03:31:11.614Z");
        assert!(
            describe_owner(&unit)
                .ends_with("which node n1 has had since 2026-12-18T03:31:11.614Z (epoch 31)")
        );
    }
}
