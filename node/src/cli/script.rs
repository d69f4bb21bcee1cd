//! The `quire script` commands: manage a running cluster's profiles, or test a profile on a recording.
//!
//! The test needs no cluster.

pub(super) mod approvals;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use data_encoding::HEXLOWER;
use quire_cluster::clock;
use quire_coordinator::profile::MAX_SOURCE_BYTES;
use quire_device::script::{
    DryRunReport, MAX_RECORDING_BYTES, Profile, ProfileRegistry, Recording, ScriptLimits, dry_run,
};
use quire_device::web::http::decode_page;
use quire_device::{DeviceListingInfo, device_json};
use quire_proto::reading::Reading;
use quire_web::input_file;
use serde_json::{Map, Value, json};
use tokio_util::sync::CancellationToken;

use super::args::ScriptCommand;
use super::file::read_text;
use super::output::{self, Column, OutputFormat};
use super::remote::NodeClient;
use crate::console::messages::ChangesReply;

const COLUMNS: &[Column] = &[
    ("NAME", "name"),
    ("VERSION", "version"),
    ("STATE", "state"),
    ("NODE", "node"),
    ("PRIORITY", "priority"),
    ("ORIGIN", "origin"),
    ("RUNS", "runs"),
    ("FAILURES", "failures"),
    ("PUT", "put_at"),
    ("SHA256", "sha256"),
    ("WHY", "why"),
    ("ERROR", "error"),
];

/// Limits on the number and size of a recorded device's pages, in case the wrong directory is given.
const MAX_PAGES: usize = 1000;
const MAX_PAGE_BYTES: u64 = 1 << 20;

pub(super) async fn run(
    data_dir: Option<&Path>,
    command: ScriptCommand,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let node = data_dir.map(NodeClient::new).transpose();
    let require_node = || -> anyhow::Result<NodeClient> { Ok(super::args::require_data_dir(node?)?) };

    match command {
        ScriptCommand::List => {
            let mut rows = fetch_scripts(&require_node()?).await?;
            if format != OutputFormat::Json {
                rows.iter_mut().for_each(shorten_hash);
            }
            Ok(output::list(format, COLUMNS, &rows)?)
        }
        ScriptCommand::Put { file, now } => {
            let source = read_text(&file, MAX_SOURCE_BYTES)?;
            Profile::parse(&source).with_context(|| format!("{} changes nothing", file.display()))?;

            let query = if now { "?now=true" } else { "" };
            let reply: ChangesReply =
                require_node()?.post_text(&format!("control/scripts{query}"), source).await?;
            Ok(output::line(&reply.changes)?)
        }
        ScriptCommand::Stop { name } => {
            require_node()?.change(&format!("control/scripts/{name}/stop"), &()).await
        }
        ScriptCommand::Remove { name } => {
            require_node()?.change(&format!("control/scripts/{name}/remove"), &()).await
        }
        ScriptCommand::Learn(args) => super::learn::run(*args, format).await,
        ScriptCommand::Test { file, recording, web } => {
            let active = match data_dir {
                Some(_) => active_profiles(&require_node()?).await?,
                None => ProfileRegistry::shipped().to_vec(),
            };
            test(&file, &recording, web.as_deref(), active, format).await
        }
    }
}

fn shorten_hash(row: &mut Value) {
    let Some(hash) = row.get("sha256").and_then(Value::as_str) else { return };
    let short: String = hash.chars().take(12).collect();
    row["sha256"] = json!(short);
}

async fn fetch_scripts(node: &NodeClient) -> anyhow::Result<Vec<Value>> {
    node.get("control/scripts").await
}

/// The profiles in force on a node, compiled here.
async fn active_profiles(node: &NodeClient) -> anyhow::Result<Vec<Arc<Profile>>> {
    let mut profiles = Vec::new();
    for row in fetch_scripts(node).await?.into_iter().filter(|row| row["state"] == "active") {
        let source = row.get("source").and_then(Value::as_str).unwrap_or_default();
        profiles.push(Arc::new(Profile::parse(source).context("compile a profile of the node")?));
    }
    Ok(profiles)
}

async fn test(
    file: &Path,
    recording: &Path,
    web: Option<&Path>,
    active: Vec<Arc<Profile>>,
    format: OutputFormat,
) -> anyhow::Result<()> {
    let source = read_text(file, MAX_SOURCE_BYTES)?;
    let profile = Profile::parse(&source).with_context(|| file.display().to_string())?;
    let recorded = load_recording(recording, web)?;

    let profile = Arc::new(profile);
    let others = active.iter().filter(|other| other.name != profile.name);
    let with_profile = sorted_by_priority(others, &profile);
    let before = run_timed(&recorded, active).await?.0;
    let (after, milliseconds) = run_timed(&recorded, with_profile).await?;

    let reading = after.reading.clone().ok_or_else(|| {
        anyhow!("{} is not a printer's recording: make one with `quire record`", recording.display())
    })?;
    let Some(run) = after.runs.iter().find(|run| run.name == profile.name) else {
        bail!("`{}` does not match this device: check its `match` lines", profile.name);
    };

    let changes = diff_readings(before.reading.as_ref(), &reading);
    let mut cost = json!(run.cost);
    cost["milliseconds"] = json!(milliseconds);
    let report = json!({
        "script": profile.name, "version": profile.version, "sha256": HEXLOWER.encode(&profile.sha256),
        "ok": run.result.is_ok(), "error": run.result.as_ref().err().map(ToString::to_string),
        "reading": device_json(&DeviceListingInfo::default(), &reading), "changes": changes, "cost": cost,
        "log": run.log,
    });
    output::object(format, &report, &format_report(&report))?;

    match &run.result {
        Ok(()) => Ok(()),
        Err(why) => Err(anyhow!("the profile failed: {why}; its changes to the reading are discarded")),
    }
}

/// Reads a recording, and adds the device's web pages from the folder `web`.
pub(super) fn load_recording(path: &Path, web: Option<&Path>) -> anyhow::Result<Recording> {
    let name = input_file::display_name(path);
    let bytes = input_file::read_bytes(path, MAX_RECORDING_BYTES).with_context(|| format!("read {name}"))?;
    if web.is_none() && bytes.trim_ascii().is_empty() {
        bail!("{name} is empty: `quire record` makes a recording");
    }

    let mut recording = Recording::from_file(&bytes).map_err(|why| anyhow!("{name}: {why}"))?;
    if let Some(folder) = web {
        recording = recording.with_pages(input_file::as_caller(folder, || load_pages(folder))?);
    }
    Ok(recording)
}

fn sorted_by_priority<'a>(
    others: impl Iterator<Item = &'a Arc<Profile>>,
    new: &'a Arc<Profile>,
) -> Vec<Arc<Profile>> {
    let mut all: Vec<Arc<Profile>> = others.chain([new]).cloned().collect();
    all.sort_by(|a, b| (a.priority, &a.name).cmp(&(b.priority, &b.name)));
    all
}

/// Runs profiles as a node would: on a separate thread, with a time limit. The returned milliseconds include
/// the standard read.
async fn run_timed(
    recording: &Recording,
    profiles: Vec<Arc<Profile>>,
) -> anyhow::Result<(DryRunReport, u64)> {
    let limits = ScriptLimits::default();
    let stop = CancellationToken::new();
    let recording = recording.clone();
    let token = stop.clone();

    let started = clock::monotonic_millis();
    let mut work = tokio::task::spawn_blocking(move || dry_run(&recording, &profiles, limits, &token));
    let timeout = Duration::from_secs(u64::from(limits.seconds));
    let done = match tokio::time::timeout(timeout, &mut work).await {
        Ok(done) => done,
        Err(_) => {
            stop.cancel();
            work.await
        }
    };

    Ok((done.context("run the profile")?, clock::monotonic_millis().0 - started.0))
}

/// Reads the files below a folder, keyed by the URL path at which a device would serve them.
fn load_pages(folder: &Path) -> anyhow::Result<BTreeMap<String, String>> {
    let mut pages = BTreeMap::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        let entries = std::fs::read_dir(&next).with_context(|| format!("list {}", next.display()))?;
        for entry in entries {
            let entry = entry.with_context(|| format!("list {}", next.display()))?;
            let kind =
                entry.file_type().with_context(|| format!("cannot access {}", entry.path().display()))?;
            if pages.len() + folders.len() > MAX_PAGES {
                bail!(
                    "{} holds more than {MAX_PAGES} files: name a folder with only this device's web pages",
                    folder.display()
                );
            }

            let path = entry.path();
            if kind.is_dir() {
                folders.push(path);
            } else if kind.is_file() && entry.metadata().is_ok_and(|meta| meta.len() <= MAX_PAGE_BYTES) {
                let bytes = std::fs::read(&path).with_context(|| format!("read {}", path.display()))?;
                let relative = path.strip_prefix(folder).unwrap_or(&path).to_string_lossy();
                pages.insert(format!("/{relative}"), decode_page(&bytes, None));
            }
        }
    }

    Ok(pages)
}

/// Lists the fields of the device object that differ, each with its path and its two values.
fn diff_readings(before: Option<&Reading>, after: &Reading) -> Vec<Value> {
    let leaves = |reading: &Reading| {
        let mut leaves = BTreeMap::new();
        flatten("", &device_json(&DeviceListingInfo::default(), reading), &mut leaves);
        leaves
    };
    let before = before.map(leaves).unwrap_or_default();
    let after = leaves(after);

    let fields: BTreeSet<&String> = before.keys().chain(after.keys()).collect();
    fields
        .into_iter()
        .filter(|field| before.get(*field) != after.get(*field))
        .map(|field| {
            let mut change = Map::new();
            change.insert("field".to_owned(), json!(field));
            change.extend(before.get(field).map(|value| ("before".to_owned(), value.clone())));
            change.extend(after.get(field).map(|value| ("after".to_owned(), value.clone())));
            Value::Object(change)
        })
        .collect()
}

fn flatten(path: &str, value: &Value, into: &mut BTreeMap<String, Value>) {
    let child_path = |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path}.{name}") };
    match value {
        Value::Object(entries) => {
            entries.iter().for_each(|(key, value)| flatten(&child_path(key), value, into))
        }
        // Supplies are keyed by their index, as in the names of their sources.
        Value::Array(items) if path == "supplies" => {
            for item in items {
                let index = item.get("index").map(ToString::to_string).unwrap_or_default();
                flatten(&child_path(&index), item, into);
            }
        }
        leaf => {
            into.insert(path.to_owned(), leaf.clone());
        }
    }
}

fn format_report(report: &Value) -> String {
    let show = |value: Option<&Value>| match value {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => output::strip_control_chars(text),
        Some(other) => other.to_string(),
    };
    let list = |key: &str| report.get(key).and_then(Value::as_array).cloned().unwrap_or_default();

    let mut lines = vec![format!("{} version {}", show(report.get("script")), show(report.get("version")))];
    lines.push("reading".to_owned());
    let mut leaves = BTreeMap::new();
    flatten("", &report["reading"], &mut leaves);
    leaves.retain(|field, _| !field.starts_with("sources."));
    lines.extend(leaves.iter().map(|(field, value)| format!("  {field} = {}", show(Some(value)))));

    lines.push("changes".to_owned());
    lines.extend(list("changes").iter().map(|change| {
        let field = show(change.get("field"));
        format!("  {field}: {} -> {}", show(change.get("before")), show(change.get("after")))
    }));
    lines.extend(list("log").iter().map(|line| format!("log: {}", show(Some(line)))));

    let cost = &report["cost"];
    lines.push(format!(
        "cost: {} operations, {} requests, {} bytes, {} ms",
        cost["operations"], cost["requests"], cost["bytes"], cost["milliseconds"]
    ));
    lines.join("\n")
}
