//! `/readyz`, `ok-to-stop`, and the alerts and backups of nodes that start from a template.

use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context as _, Result, ensure};
use quire_tests::cluster::{Ports, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, http_get, wait};
use serde_json::Value;

fn status(cluster: &TestCluster, name: &str) -> Result<Value> {
    cluster.list_of(name, &["status"])?.pop().context("no status")
}

fn await_readyz(cluster: &TestCluster, name: &str, answer: &str) -> Result<()> {
    wait(&format!("`{answer}` from /readyz of {name}"), 3 * TRANSITION_TIMEOUT, || {
        let (code, text) = http_get(cluster.node(name)?.console, "/readyz")?;
        ensure!(text.trim() == answer && (code == 200) == (answer == "ok"), "{code} {text}");
        Ok(())
    })
}

/// Waits until a rule has an open alert that contains `text`, or with `None` has no open alert.
fn await_alert(cluster: &TestCluster, rule: &str, text: Option<&str>) -> Result<()> {
    wait(&format!("the alert `{rule}` with {text:?}"), 2 * TRANSITION_TIMEOUT, || {
        let alerts = cluster.list(&["alerts"])?;
        let mut open = alerts.iter().filter(|alert| alert["name"] == rule && alert["state"] == "open");
        let is_as_expected = match text {
            Some(text) => open.any(|alert| alert["what"].to_string().contains(text)),
            None => open.next().is_none(),
        };
        ensure!(is_as_expected, "{alerts:?}");
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn replacement_is_ready_only_with_its_vote_and_no_node_may_stop_before() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2", "n3"])?;
    cluster.join_with("branch", &["--vote", "never"])?;
    cluster.quire("n1", &["ok-to-stop", "--wait", "20s"])?.ok()?;
    ensure!(status(&cluster, "n1")?["failure_tolerance"] == 1);
    await_readyz(&cluster, "branch", "ok")?;

    // The claim may still list n3 at this moment.
    cluster.kill("n3")?;
    let refused = cluster.quire("n2", &["ok-to-stop"])?;
    ensure!(refused.code == 1 && refused.stderr.contains("n2 may not stop"), "{refused:?}");

    for name in ["n1", "n2", "branch"] {
        await_readyz(&cluster, name, "ok")?;
    }
    cluster.quire("n1", &["ok-to-stop", "branch", "--wait", "20s"])?.ok()?;
    let drained = cluster.quire("n1", &["drain", "n2"])?.ok()?;
    ensure!(drained.contains("Do not stop n2 yet") && drained.contains("n3 is offline"), "{drained}");
    cluster.quire("n1", &["resume", "n2"])?.ok()?;

    cluster.join("n4")?;
    await_readyz(&cluster, "n4", "ok")?;
    let members = cluster.status_of("n4")?.members;
    ensure!(members.iter().any(|member| member.name == "n4" && member.role == "voter"), "{members:?}");

    // Only the leader and a learner are left.
    let leader = cluster.leader()?;
    for name in ["n1", "n2", "n4"].into_iter().filter(|name| *name != leader) {
        cluster.kill(name)?;
    }
    await_readyz(&cluster, "branch", "no quorum")?;
    wait("the learner to show no quorum", TRANSITION_TIMEOUT, || {
        let status = cluster.status_of("branch")?;
        ensure!(!status.quorum && status.members.iter().filter(|it| it.alive).count() == 1, "{status:?}");
        Ok(())
    })?;

    let log = fs::read_to_string(cluster.log_of("branch"))?;
    for line in ["n1 leads", "n3 is offline", "n4 joined", "the voters are n1, n2, n3; 0 may fail now"] {
        ensure!(log.contains(line), "no `{line}` in {log}");
    }
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn template_alerts_on_a_used_connection_string_and_takes_a_new_one_and_its_first_backup_has_the_printers()
-> Result<()> {
    let base = Ipv4Addr::new(127, 93, 18, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;

    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.start_admin()?;
    let connect = cluster.scratch("connect");
    fs::write(&connect, cluster.quire_admin(&["site", "add", "acme"])?.ok()?)?;
    let connect_option = format!("--connect=@{}", connect.display());
    let backups = cluster.scratch("backups");
    let backup_option = format!("--backup-dir={}", backups.display());

    cluster.add("n1")?;
    cluster.spawn_new("n1", &["--init", "Acme", &connect_option, &backup_option])?;
    cluster.await_upstream()?;
    wait("the first backup", TRANSITION_TIMEOUT, || {
        ensure!(status(&cluster, "n1")?["backup_node"] == "n1");
        Ok(())
    })?;
    cluster.apply(&settings(&["127.93.18.0/30"], port, 500))?;

    // The only node with a certificate is replaced while the Web Admin is down.
    cluster.kill_admin()?;
    let blocked = cluster.scratch("blocked");
    fs::write(&blocked, "not a directory")?;
    cluster.expect_error("the daily backup failed");
    cluster.join_with("n2", &[&connect_option, &format!("--backup-dir={}", blocked.display())])?;
    await_alert(&cluster, "backup failed", Some("node n2: the daily backup failed"))?;

    let backup = fs::read_dir(&backups)?
        .flatten()
        .find(|file| file.file_name().to_string_lossy().starts_with("daily-"));
    let backup = backup.context("no backup")?.path();
    wait("the printers", TRANSITION_TIMEOUT, || {
        ensure!(cluster.status()?.devices == 2);
        Ok(())
    })?;
    wait("a backup with the printers", 2 * TRANSITION_TIMEOUT, || {
        ensure!(fs::read_to_string(cluster.log_of("n1"))?.contains("wrote the daily backup of 2 devices"));
        Ok(())
    })?;

    let drained = cluster.quire("n1", &["drain", "n1"])?.ok()?;
    let allowed = cluster.quire("n1", &["ok-to-stop", "--wait", "20s"])?;
    ensure!(
        allowed.code == 0 && allowed.stderr.contains("only n1 has a certificate"),
        "{drained} {allowed:?}"
    );
    cluster.kill("n1")?;
    cluster.start_admin()?;
    await_alert(&cluster, "template failed", Some("the site must enrol again"))?;

    fs::write(&connect, cluster.quire_admin(&["site", "code", "acme"])?.ok()?)?;
    cluster.kill("n2")?;
    cluster.spawn_with("n2", &[&connect_option])?;
    cluster.await_upstream()?;
    await_alert(&cluster, "template failed", None)?;
    await_alert(&cluster, "backup failed", None)?;

    cluster.kill("n2")?;
    cluster.restore("n3", &backup.to_string_lossy(), &[])?;
    ensure!(cluster.status_of("n3")?.devices == 2);
    cluster.finish()
}
