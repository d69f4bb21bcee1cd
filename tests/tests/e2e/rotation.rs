//! End-to-end tests of rotating the cluster key and the CA while the cluster keeps working.
//!
//! They cover a leader that is killed during the rotation, a node that is offline, a removed node, and a node
//! that joins afterwards.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{CommandOutput, free_udp_port, wait};
use serde_json::Value;
use std::net::Ipv4Addr;

const PRINTERS: usize = 3;
const NODES: [&str; 3] = ["n1", "n2", "n3"];

fn start_fleet(third_byte: u8) -> Result<(Fleet, String)> {
    let base = Ipv4Addr::new(127, 92, third_byte, 1);
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec { base, port, printers: PRINTERS, others: 0, per_net: 20, ..FleetSpec::default() };
    Ok((Fleet::start(&spec)?, settings(&[&format!("127.92.{third_byte}.0/28")], port, 1000)))
}

/// The output of `quire certificates` on a node.
fn certificates(cluster: &TestCluster, node: &str) -> Result<Value> {
    let rows = cluster.list_of(node, &["certificates"])?;
    rows.into_iter().next().context("`certificates` printed nothing")
}

fn nodes(certificates: &Value) -> Vec<Value> {
    certificates["nodes"].as_array().cloned().unwrap_or_default()
}

/// Waits until these nodes agree that no rotation is running and that every node has the current key and CA. Returns
/// the first node's report.
fn await_settled(cluster: &TestCluster, names: &[&str]) -> Result<Value> {
    wait("every node to have what is in force", TRANSITION_TIMEOUT, || {
        let reports = names.iter().map(|name| certificates(cluster, name)).collect::<Result<Vec<_>>>()?;
        let first = reports.first().cloned().context("no node is named")?;
        for other in &reports {
            let same = |part: &str| other[part] == first[part] && other[part].get("changing").is_none();
            ensure!(same("cluster_key") && same("ca"), "{reports:?}");
            ensure!(nodes(other).len() == nodes(&first).len(), "{reports:?}");
        }

        let key = &first["cluster_key"]["generation"];
        let is_current =
            |node: &Value| node["cluster_key"] == *key && node["ca"] == "in force" && node["state"] == "good";
        ensure!(nodes(&first).iter().all(is_current), "{first}");
        Ok(first)
    })
}

/// Starts a rotation of `what` (`key` or `ca`) through the node `via`, and kills `victim` as soon as it has begun.
fn rotate_and_kill(cluster: &mut TestCluster, via: &str, what: &str, victim: &str) -> Result<CommandOutput> {
    let programs = cluster.programs().clone();
    let data = cluster.node(via)?.data.display().to_string();
    let subject = what.to_owned();
    let command = std::thread::spawn(move || programs.quire(&["--data-dir", &data, "rotate", &subject]));

    let part = if what == "key" { "cluster_key" } else { "ca" };
    let before = certificates(cluster, via)?[part].clone();
    wait("the change to begin", TRANSITION_TIMEOUT, || {
        let now = certificates(cluster, via)?[part].clone();
        ensure!(now.get("changing").is_some() || now["since"] != before["since"], "{now}");
        Ok(())
    })?;

    cluster.kill(victim)?;
    command.join().map_err(|_| anyhow::anyhow!("the command's thread panicked"))?
}

fn follower(cluster: &TestCluster, leader: &str) -> Result<String> {
    let node = cluster.nodes().iter().find(|node| node.name != leader).context("one node")?;
    Ok(node.name.clone())
}

fn await_printers(cluster: &TestCluster) -> Result<()> {
    wait("every printer", TRANSITION_TIMEOUT, || {
        let devices = cluster.list(&["devices"])?;
        ensure!(devices.len() == PRINTERS, "{} devices", devices.len());
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn key_and_ca_rotations_complete_although_the_leader_is_killed() -> Result<()> {
    let (_fleet, settings) = start_fleet(1)?;
    let mut cluster = TestCluster::start(&NODES)?;
    let first = await_settled(&cluster, &NODES)?;
    ensure!(first["cluster_key"]["generation"] == 1 && first["cluster_key"]["since"].is_null(), "{first}");
    let old_token = cluster.token()?;

    let victim = cluster.leader()?;
    let other = follower(&cluster, &victim)?;
    rotate_and_kill(&mut cluster, &other, "key", &victim)?;
    wait("another key", TRANSITION_TIMEOUT, || {
        let report = certificates(&cluster, &other)?;
        let key = &report["cluster_key"];
        ensure!(key["generation"].as_u64() > Some(1) && key.get("changing").is_none(), "{report}");
        Ok(())
    })?;

    // The killed node cannot decrypt these settings until it has fetched the new key.
    cluster.apply(&settings)?;
    cluster.restart(&victim)?;
    cluster.await_all_alive()?;
    await_settled(&cluster, &NODES)?;
    await_printers(&cluster)?;

    let victim = cluster.leader()?;
    let other = follower(&cluster, &victim)?;
    let printed = rotate_and_kill(&mut cluster, &other, "ca", &victim)?.ok()?;
    let now = certificates(&cluster, &other)?;
    if now["ca"].get("changing").is_some() {
        // The victim died before it had a certificate from the new CA, and must not be locked out.
        ensure!(printed.contains(&format!("waits for {victim}")), "{printed}");
    }

    cluster.restart(&victim)?;
    cluster.await_all_alive()?;
    let last = await_settled(&cluster, &NODES)?;
    ensure!(last["ca"]["sha256"] != first["ca"]["sha256"], "{last}");

    for name in ["n1", "n2", "n3"] {
        let doctor = cluster.quire(name, &["doctor", "--format", "json"])?.stdout;
        let check = |word: &str| doctor.lines().filter(|line| line.contains(word)).collect::<Vec<_>>();
        ensure!(check("\"check\":\"certificates\"").iter().all(|line| line.contains("\"ok\"")), "{doctor}");
        ensure!(check("\"check\":\"settings\"").iter().all(|line| !line.contains("problem")), "{doctor}");
    }

    check_joins_after_ca_rotation(&mut cluster, &old_token)?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn leader_that_died_mid_key_rotation_reads_printers_after_its_return() -> Result<()> {
    let (_fleet, settings) = start_fleet(3)?;
    let mut cluster = TestCluster::start(&NODES)?;
    await_settled(&cluster, &NODES)?;

    let victim = cluster.leader()?;
    cluster.kill(&victim)?;
    quire_node::sim::store_uncommitted_key(&cluster.node(&victim)?.data, 2)?;
    cluster.quire(&cluster.leader()?, &["rotate", "key"])?.ok()?;

    cluster.apply(&settings)?;
    cluster.restart(&victim)?;
    cluster.await_all_alive()?;
    ensure!(await_settled(&cluster, &NODES)?["cluster_key"]["generation"] == 2);

    for other in NODES.into_iter().filter(|name| *name != victim) {
        cluster.quire(&victim, &["drain", other])?.ok()?;
    }
    wait("a reading by the former leader", TRANSITION_TIMEOUT, || {
        let readings = cluster.list(&["readings"])?;
        ensure!(readings.iter().any(|reading| reading["node"] == victim.as_str()), "{:?}", readings.last());
        Ok(())
    })?;
    cluster.finish()
}

/// A join token from before the CA rotation is refused with the reason. A token from afterwards works.
fn check_joins_after_ca_rotation(cluster: &mut TestCluster, old_token: &str) -> Result<()> {
    let data_dir = cluster.scratch("nowhere").display().to_string();
    let member = cluster.node("n1")?.listen.to_string();
    let file = cluster.scratch("old.token");
    std::fs::write(&file, old_token).context("write a token")?;
    let token = format!("@{}", file.display());
    let listen = format!("{}:0", cluster.node("n1")?.listen.ip());
    let start = ["node", "--data-dir", &data_dir, "--listen", &listen, "--join", &member, "--token", &token];

    let refused = cluster.programs().quire(&start)?;
    ensure!(refused.code == 1 && refused.stderr.contains("its CA was changed since"), "{}", refused.stderr);

    cluster.join("n4")?;
    cluster.await_all_alive()?;
    await_settled(cluster, &["n1", "n2", "n3", "n4"])?;
    cluster.apply(&std::fs::read_to_string(cluster.scratch("settings.toml"))?)?;
    await_printers(cluster)
}

#[test]
#[ignore = "full tier"]
fn after_a_key_rotation_an_offline_node_rejoins_and_a_removed_one_is_locked_out() -> Result<()> {
    let (_fleet, settings) = start_fleet(2)?;
    let mut cluster = TestCluster::start(&["n1", "n2", "n3", "n4"])?;
    cluster.apply(&settings)?;
    await_settled(&cluster, &NODES)?;
    let backup = cluster.scratch("before.backup").display().to_string();
    cluster.quire("n1", &["backup", &backup])?.ok()?;

    // Both miss the rotations: n4 is only offline, while n3 is removed and keeps its disk.
    cluster.stop("n4")?;
    cluster.stop("n3")?;
    let printed = cluster.quire("n1", &["remove", "n3"])?.ok()?;
    ensure!(printed.contains("quire rotate key") && printed.contains("quire rotate ca"), "{printed}");

    let printed = cluster.quire("n1", &["rotate", "key"])?.ok()?;
    ensure!(printed.contains("cluster key 2 is in force"), "{printed}");
    let printed = cluster.quire("n1", &["rotate", "ca"])?.ok()?;
    ensure!(printed.contains("waits for n4") && printed.contains("quire remove"), "{printed}");

    ensure!(cluster.quire("n2", &["rotate", "ca"])?.stderr.contains("being changed already"), "twice");
    let doctor = cluster.quire("n2", &["doctor"])?.stdout;
    ensure!(doctor.contains("the CA is being changed") && doctor.contains("n4"), "{doctor}");

    cluster.restart("n4")?;
    let report = await_settled(&cluster, &["n1", "n2", "n4"])?;
    ensure!(nodes(&report).len() == 3, "{report}");

    let rotated = std::fs::read(cluster.node("n4")?.data.join("cluster.key"))?;
    let original = std::fs::read(cluster.node("n3")?.data.join("cluster.key"))?;
    ensure!(rotated.len() == 80 && original.len() == 32, "{} and {} bytes", rotated.len(), original.len());

    // A node that runs on the removed node's disk is refused, and logs why.
    let old = std::fs::read(cluster.node("n3")?.data.join("ca.crt"))?;
    wait("no node to trust the old CA", TRANSITION_TIMEOUT, || {
        for name in ["n1", "n2", "n4"] {
            let trusted = std::fs::read(cluster.node(name)?.data.join("ca.crt"))?;
            ensure!(!trusted.windows(old.len()).any(|part| part == old), "it does on {name}");
        }
        Ok(())
    })?;

    cluster.restart("n3")?;
    wait("n3 to say what is wrong", TRANSITION_TIMEOUT, || {
        let log = std::fs::read_to_string(cluster.log_of("n3"))?;
        ensure!(log.contains("join anew with an empty directory"), "not yet");
        ensure!(!cluster.status_of("n3")?.quorum, "it is let in");
        Ok(())
    })?;
    cluster.kill("n3")?;

    // A backup from before the rotations can still be restored.
    for name in ["n1", "n2", "n4"] {
        cluster.stop(name)?;
    }

    cluster.restore("r1", &backup, &[])?;
    let report = certificates(&cluster, "r1")?;
    ensure!(report["cluster_key"]["generation"] == 1, "{report}");

    // `validate` succeeds only if the node can decrypt the current settings.
    let file = cluster.scratch("settings.toml").display().to_string();
    cluster.quire("r1", &["settings", "validate", &file])?.ok()?;
    cluster.finish()
}
