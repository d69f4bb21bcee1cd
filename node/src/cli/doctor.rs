//! The `quire doctor` and `quire bundle` commands: diagnostics and the support bundle.
//!
//! Both query the running node. If no node answers, they read its data directory and change nothing in it.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use quire_cluster::{DataDirInspection, recent_log};
use quire_coordinator::store::rows;
use quire_platform::owner::as_caller;
use serde_json::{Value, json};

use super::file::AtomicFile;
use super::output::{self, Column, OutputFormat};
use super::remote::NodeClient;
use crate::config;
use crate::console::bundle::{self, BundleInput, BundleOptions, ManifestEntry};
use crate::doctor::{DoctorFinding, check_stopped_node};

const FINDINGS: &[Column] = &[
    ("STATE", "state"),
    ("CHECK", "check"),
    ("ABOUT", "about"),
    ("WHAT", "what"),
    ("FIX", "fix"),
    ("ADDRESSES", "addresses"),
];

/// Prints the findings, problems first. Returns an error if there is a problem.
pub(super) async fn run(data_dir: &Path, format: OutputFormat) -> anyhow::Result<()> {
    let mut found = match check_running(data_dir).await {
        Some(found) => found,
        None => check_stopped(data_dir).await.1.iter().map(|finding| json!(finding)).collect(),
    };
    found.sort_by_key(|finding| (finding["state"] == "ok", finding["state"] != "problem"));

    if format == OutputFormat::Table && output::ResultStream::is_terminal() {
        print_for_person(&found)?;
    } else {
        output::list(format, FINDINGS, &found)?;
    }

    match found.iter().filter(|finding| finding["state"] == "problem").count() {
        0 => Ok(()),
        1 => bail!("1 finding needs attention"),
        count => bail!("{count} findings need attention"),
    }
}

/// Prints each problem and note as a paragraph, and only counts the checks that passed.
fn print_for_person(found: &[Value]) -> io::Result<()> {
    let (passed, others): (Vec<&Value>, Vec<&Value>) =
        found.iter().partition(|finding| finding["state"] == "ok");

    for finding in others {
        let cell = |key: &str| output::strip_control_chars(&output::cell(finding, key));
        let subject = format!("{} {}", cell("check"), cell("about"));
        output::line(&format!("{}: {}\n  {}", cell("state"), subject.trim_end(), cell("what")))?;

        for (label, key) in [("Fix", "fix"), ("Addresses", "addresses")] {
            if finding.get(key).is_some() {
                output::line(&format!("  {label}: {}", cell(key)))?;
            }
        }
        output::line("")?;
    }

    let passed = output::pluralize(passed.len() as u64, "check");
    output::line(&format!("{passed} passed. `quire doctor | cat` lists them."))
}

/// Asks the running node for its findings. `None` if no node answers.
async fn check_running(data_dir: &Path) -> Option<Vec<Value>> {
    NodeClient::new(data_dir).ok()?.get_slow("control/doctor").await.ok()
}

async fn check_stopped(data_dir: &Path) -> (DataDirInspection, Vec<DoctorFinding>) {
    let path = data_dir.to_owned();
    let opened = tokio::task::spawn_blocking(move || DataDirInspection::open(&path)).await;
    let inspection = opened.unwrap_or_else(|_| DataDirInspection::open(data_dir));

    let found = check_stopped_node(data_dir, &inspection, console_address(data_dir)).await;
    (inspection, found)
}

fn console_address(data_dir: &Path) -> Option<SocketAddr> {
    config::stored_console_address(data_dir).ok().flatten()
}

/// Writes a bundle to `file`, and lists on stderr what went in.
pub(super) async fn bundle(
    data_dir: &Path,
    file: Option<PathBuf>,
    with_devices: bool,
    force: bool,
) -> anyhow::Result<()> {
    let file = &match file {
        Some(file) => file,
        None => {
            quire_web::bundle_download_name(&cluster_name(data_dir).await, quire_cluster::clock::now()).into()
        }
    };

    let output_file = AtomicFile::new(file, force)?.for_user();
    let manifest =
        write_and_verify(data_dir, &output_file, BundleOptions { with_devices, upstream: false }).await?;
    let bytes = output_file.persist()?;

    for entry in &manifest {
        output::print_note(&format!("{:>9} bytes  {:<20}  {}", entry.octets, entry.name, entry.what));
    }
    Ok(output::line(&format!("{}: {bytes} bytes", file.display()))?)
}

/// The cluster's name, or an empty string if neither the node nor its data directory gives it.
async fn cluster_name(data_dir: &Path) -> String {
    match NodeClient::running(data_dir).await {
        Some((_, status)) => status.cluster,
        None => {
            let view = DataDirInspection::open(data_dir).view();
            view.and_then(|view| rows::meta(&view).ok()).unwrap_or_default().cluster_name
        }
    }
}

/// Writes the bundle, reads it back and returns the entries of its manifest.
async fn write_and_verify(
    data_dir: &Path,
    output_file: &AtomicFile<'_>,
    options: BundleOptions,
) -> anyhow::Result<Vec<ManifestEntry>> {
    let path = output_file.temp_path();
    match NodeClient::running(data_dir).await {
        Some((node, _)) => {
            node.download("control/bundle", &options, output_file).await?;
        }
        None => {
            output::warn("no node answers: the bundle has only what can be read from the data directory");
            let written = bundle_from_data_dir(data_dir, options, output_file.create()?).await;
            written.with_context(|| format!("write {}", path.display()))?;
        }
    }

    as_caller(path, || bundle::verify(path)).with_context(|| format!("check {}", path.display()))
}

async fn bundle_from_data_dir(data_dir: &Path, options: BundleOptions, out: File) -> io::Result<()> {
    let (inspection, doctor) = check_stopped(data_dir).await;
    let node = inspection.name().map_or("", |(name, _)| name).to_owned();

    let members = inspection.view().and_then(|view| rows::members(&view).ok()).unwrap_or_default();
    let others = members.into_iter().filter(|member| member.name != node);
    let other_logs =
        others.map(|member| (member.name, Err("not asked: this node is stopped".to_owned()))).collect();

    let input = BundleInput {
        options,
        node,
        other_logs,
        doctor,
        view: inspection.view(),
        keys: inspection.keys(),
        status: None,
        metrics: None,
        log: recent_log::last_lines(),
    };

    let written = tokio::task::spawn_blocking(move || {
        bundle::write(&input, &out)?;
        out.sync_all()
    });
    written.await.map_err(io::Error::other)?
}
