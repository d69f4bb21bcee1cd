//! Test of `quire doctor` on real nodes: a healthy cluster, one with a dead member, and a stopped node.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::process::{CommandOutput, wait};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// Runs `quire doctor`, checks the form of its findings, and returns them with the exit code.
fn doctor(cluster: &TestCluster, node: &str) -> Result<(i32, Vec<Value>)> {
    let output = cluster.quire(node, &["doctor", "--format", "json"])?;
    let findings = rows(&output)?;

    ensure!(output.code == 0 || output.code == 1, "{output:?}");
    let problems = findings.iter().filter(|finding| finding["state"] == "problem").count();
    ensure!((output.code == 1) == (problems > 0), "exit status {} with {problems} problems", output.code);
    for finding in &findings {
        let described = finding["check"].is_string() && finding["what"].is_string();
        ensure!(described, "{finding}");
        ensure!(finding["state"] != "problem" || finding["fix"].is_string(), "no fix in {finding}");
    }
    Ok((output.code, findings))
}

fn rows(output: &CommandOutput) -> Result<Vec<Value>> {
    let parse = |line: &str| serde_json::from_str(line).with_context(|| format!("doctor printed {line:?}"));
    output.stdout.lines().map(parse).collect()
}

/// The state of the finding of `check` about the node `about`, which is empty for general checks.
fn state<'a>(findings: &'a [Value], check: &str, about: &str) -> Result<&'a str> {
    let matches = |finding: &&Value| {
        finding["check"] == check && finding["about"].as_str().unwrap_or_default() == about
    };
    let finding =
        findings.iter().find(matches).with_context(|| format!("no {check} {about} in {findings:#?}"))?;
    finding["state"].as_str().context("no state")
}

/// The problems of the cluster, without those of the machine that runs the test.
fn cluster_problems(findings: &[Value]) -> Vec<&Value> {
    let machine_checks =
        ["file-system", "space", "open-files", "udp-buffer", "cups", "links", "routes", "chromium"];
    let is_cluster_problem = |finding: &&Value| {
        finding["state"] == "problem" && !machine_checks.iter().any(|check| finding["check"] == *check)
    };
    findings.iter().filter(is_cluster_problem).collect()
}

#[test]
#[ignore = "full tier"]
fn doctor_reports_a_dead_member_a_lost_quorum_and_a_damaged_data_directory() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.apply(&settings(&["127.26.0.0/30"], 1161, 400))?;

    wait("a healthy cluster", TRANSITION_TIMEOUT, || {
        let (_, findings) = doctor(&cluster, "n1")?;
        ensure!(cluster_problems(&findings).is_empty(), "{:#?}", cluster_problems(&findings));
        for name in ["n1", "n2", "n3"] {
            ensure!(state(&findings, "reach", name)? == "ok", "{name}");
        }
        ensure!(state(&findings, "quorum", "")? == "ok" && state(&findings, "certificates", "")? == "ok");
        ensure!(state(&findings, "log", "")? == "ok" && state(&findings, "segments", "")? == "ok");
        Ok(())
    })?;

    let table = cluster.quire("n2", &["doctor"])?;
    ensure!(table.stdout.trim_start().starts_with("STATE") && table.stdout.contains("quorum"), "{table:?}");

    cluster.kill("n3")?;
    wait("a member to be missed", TRANSITION_TIMEOUT, || {
        let (code, findings) = doctor(&cluster, "n1")?;
        ensure!(code == 1, "all is well");
        ensure!(
            state(&findings, "reach", "n3")? == "problem" && state(&findings, "members", "n3")? == "problem"
        );
        ensure!(state(&findings, "reach", "n2")? == "ok" && state(&findings, "quorum", "")? == "ok");
        Ok(())
    })?;
    check_stopped_node(&cluster)?;

    // Without a second node, the quorum is lost.
    cluster.kill("n2")?;
    wait("a quorum to be missed", TRANSITION_TIMEOUT, || {
        let (_, findings) = doctor(&cluster, "n1")?;
        ensure!(state(&findings, "quorum", "")? == "problem");
        Ok(())
    })?;

    cluster.restart("n2")?;
    cluster.restart("n3")?;
    cluster.await_all_alive()?;
    cluster.finish()
}

/// On a stopped node, `doctor` reads the data directory without changing it, and names a missing file.
fn check_stopped_node(cluster: &TestCluster) -> Result<()> {
    let data = &cluster.node("n3")?.data;
    let before = snapshot(data)?;

    let (code, findings) = doctor(cluster, "n3")?;
    ensure!(code == 1 && state(&findings, "node", "n3")? == "problem", "{findings:#?}");
    for check in ["database", "data-directory", "secret-files", "certificates"] {
        ensure!(state(&findings, check, "")? == "ok", "{check} in {findings:#?}");
    }
    ensure!(snapshot(data)? == before, "looking changed the directory");

    let file = data.join("node.crt");
    let away = data.join("node.crt.away");
    std::fs::rename(&file, &away)?;
    let (_, findings) = doctor(cluster, "n3")?;
    let named =
        findings.iter().any(|finding| finding["what"].as_str().is_some_and(|what| what.contains("node.crt")));
    ensure!(named, "{findings:#?}");
    std::fs::rename(&away, &file)?;
    Ok(())
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SnapshotEntry {
    path: PathBuf,
    bytes: u64,
    modified: SystemTime,
}

/// Lists everything below `dir`, sorted by path.
fn snapshot(dir: &Path) -> Result<Vec<SnapshotEntry>> {
    let mut entries = Vec::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry.context("list")?;
            let path = entry.path();
            let metadata = entry.metadata()?;
            if metadata.is_dir() {
                pending.push(path.clone());
            }
            entries.push(SnapshotEntry { path, bytes: metadata.len(), modified: metadata.modified()? });
        }
    }

    entries.sort();
    Ok(entries)
}
