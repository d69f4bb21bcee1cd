//! Nodes that all start with the same options, and the repairs that need no operator or one command.

use std::collections::BTreeSet;
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use nix::sys::signal::Signal;
use quire_tests::cluster::{
    COMMAND_TIMEOUT, Ports, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback,
};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, print_stderr, run, wait};
use serde_json::Value;

const NODES: [&str; 3] = ["n1", "n2", "n3"];

struct TemplateSite {
    cluster: TestCluster,
    options: Vec<String>,
    readings: BTreeSet<String>,
}

impl TemplateSite {
    fn new() -> Result<TemplateSite> {
        let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
        NODES.into_iter().try_for_each(|name| cluster.add(name))?;
        let peers = Vec::from_iter(cluster.nodes().iter().map(|node| node.listen.to_string())).join(",");

        let mut site = TemplateSite { cluster, options: Vec::new(), readings: BTreeSet::new() };
        site.options = vec![
            "--cluster=Acme".into(),
            format!("--peers={peers}"),
            format!("--secret=@{}", site.new_secret()?),
        ];
        Ok(site)
    }

    /// Returns the file's path.
    fn write(&self, name: &str, text: &str) -> Result<String> {
        fs::write(self.cluster.scratch(name), text)?;
        Ok(self.cluster.scratch(name).display().to_string())
    }

    fn new_secret(&self) -> Result<String> {
        self.write("secret", &self.cluster.programs().quire(&["secret", "create"])?.ok()?)
    }

    fn boot(&mut self, name: &str) -> Result<()> {
        self.cluster.spawn_new(name, &Vec::from_iter(self.options.iter().map(String::as_str)))
    }

    fn destroy(&mut self, name: &str) -> Result<()> {
        self.cluster.kill(name)?;
        Ok(fs::remove_dir_all(&self.cluster.node(name)?.data)?)
    }

    fn take_snapshot(&mut self, name: &str) -> Result<()> {
        self.cluster.stop(name)?;
        let arguments = [Path::new("-a"), &self.cluster.node(name)?.data, &self.cluster.scratch("snapshot")];
        run(Path::new("cp"), &arguments, COMMAND_TIMEOUT)?.ok()?;

        self.boot(name)?;
        self.await_whole(name)
    }

    fn revert(&mut self, name: &str) -> Result<()> {
        let data = self.cluster.node(name)?.data.clone();
        self.destroy(name)?;
        fs::rename(self.cluster.scratch("snapshot"), &data)?;

        self.boot(name)?;
        self.await_whole(name)?;
        ensure!(data.join("set-aside/db/CURRENT").exists());
        self.check_uploads(name)
    }

    /// Waits until all three vote, as `name` sees it.
    fn await_whole(&self, name: &str) -> Result<()> {
        wait("three live voters", 2 * TRANSITION_TIMEOUT, || {
            let status = self.cluster.status_of(name)?;
            ensure!(status.quorum, "no quorum");
            let members = status.members;
            let voters = members.iter().filter(|member| member.alive && member.role == "voter");
            ensure!(members.len() == 3 && voters.count() == 3, "{members:?}");
            Ok(())
        })
    }

    fn await_waiting(&self, name: &str, reason: &str) -> Result<()> {
        wait(reason, TRANSITION_TIMEOUT, || {
            let output = self.cluster.quire(name, &["status"])?;
            ensure!(output.code == 1 && output.stderr.contains(reason), "{output:?}");
            Ok(())
        })
    }

    /// Checks that `status` and `doctor` name the mistake, and do not advise a second cluster.
    fn ensure_repeated(&self, name: &str, mistake: &str) -> Result<()> {
        for command in ["status", "doctor"] {
            let output = self.cluster.quire(name, &[command])?;
            let text = format!("{}{}", output.stdout, output.stderr);
            ensure!(output.code == 1 && text.contains(mistake) && !text.contains("--init"), "{output:?}");
        }
        Ok(())
    }

    /// Waits for a new reading, and until the node and the Web Admin have it and all earlier ones, once.
    fn check_uploads(&mut self, name: &str) -> Result<()> {
        let before = reading_ids(&self.cluster.list_of(name, &["readings"])?)?;
        self.readings = wait("a new reading", TRANSITION_TIMEOUT, || {
            let now = reading_ids(&self.cluster.list_of(name, &["readings"])?)?;
            ensure!(now.len() > before.len() && now.is_superset(&self.readings), "none, or some are lost");
            Ok(now)
        })?;
        wait("its upload", TRANSITION_TIMEOUT, || {
            ensure!(
                reading_ids(&self.cluster.admin_list("readings")?)?.is_superset(&self.readings),
                "not yet"
            );
            Ok(())
        })
    }

    fn audit_lines(&self, text: &str) -> Result<usize> {
        Ok(self
            .cluster
            .list(&["audit"])?
            .iter()
            .filter(|line| line["what"].to_string().contains(text))
            .count())
    }
}

fn reading_ids(readings: &[Value]) -> Result<BTreeSet<String>> {
    let ids: BTreeSet<String> = readings.iter().map(|reading| reading["id"].to_string()).collect();
    ensure!(ids.len() == readings.len(), "a reading is listed twice");
    Ok(ids)
}

#[test]
#[ignore = "full tier"]
fn three_machines_from_one_template_are_rebuilt_reverted_and_damaged_without_a_command() -> Result<()> {
    let base = Ipv4Addr::new(127, 93, 8, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 6, others: 0, ..FleetSpec::default() })?;

    let mut site = TemplateSite::new()?;
    site.cluster.start_admin()?;
    site.write("community", "public\r\n")?;
    let text = settings(&["127.93.8.0/28"], port, 500).replace("\"public\"", "{ file = \"community\" }");
    let settings_file = site.write("settings.toml", &text)?;
    site.cluster.programs().quire(&["settings", "validate", &settings_file])?.ok()?;
    let connect_file = site.write("connect", &site.cluster.quire_admin(&["site", "add", "acme"])?.ok()?)?;
    site.options.extend([format!("--settings={settings_file}"), format!("--connect=@{connect_file}")]);

    site.boot("n3")?;
    site.boot("n1")?;
    site.await_waiting("n1", "only when all of --peers run")?;
    site.boot("n2")?;
    site.await_whole("n2")?;
    site.check_uploads("n2")?;

    site.take_snapshot("n2")?;
    for name in NODES {
        site.destroy(name)?;
        let began = Instant::now();
        site.boot(name)?;
        site.await_whole(name)?;
        print_stderr(&format!("{name} votes again after {:.1?}", began.elapsed()));
        site.check_uploads(name)?;
    }

    // This snapshot knows none of the present members.
    site.revert("n2")?;
    site.take_snapshot("n2")?;
    site.revert("n2")?;

    site.cluster.kill("n3")?;
    fs::write(site.cluster.node("n3")?.data.join("node.json"), "damaged")?;
    site.boot("n3")?;
    site.await_whole("n3")?;
    site.check_uploads("n3")?;

    site.cluster.quire(&site.cluster.leader()?, &["settings", "apply", &settings_file])?.ok()?;
    for (text, count) in
        [("enrolled at", 1), ("applied settings", 1), ("with cluster secret", 8), ("replaced", 6)]
    {
        ensure!(site.audit_lines(text)? == count, "{text}: {:?}", site.cluster.list(&["audit"]));
    }
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn empty_nodes_wait_for_an_adopted_secret_and_beside_a_survivor_and_a_removed_node_stays_out() -> Result<()> {
    let mut site = TemplateSite::new()?;
    site.cluster.spawn_new("n1", &["--init", "Acme"])?;
    site.cluster.await_quorum("n1")?;
    site.boot("n2")?;
    site.await_waiting("n2", "its cluster has no secret")?;

    site.cluster.quire("n1", &["secret", "set", &site.new_secret()?])?.ok()?;
    site.await_waiting("n2", "refuses this node's cluster secret")?;
    site.cluster.stop("n2")?;

    site.cluster.quire("n1", &["rotate", "key"])?.ok()?;
    ["n2", "n3"].into_iter().try_for_each(|name| site.boot(name))?;
    site.await_whole("n1")?;

    ["n2", "n3"].into_iter().try_for_each(|name| site.destroy(name))?;
    ["n2", "n3"].into_iter().try_for_each(|name| site.boot(name))?;
    site.await_waiting("n2", "quire recover")?;
    site.cluster.quire("n1", &["recover", "--i-have-lost-quorum"])?.ok()?;
    site.await_whole("n3")?;

    site.cluster.quire("n1", &["remove", "n3"])?.ok()?;
    let (code, log) = site.cluster.await_exit("n3")?;
    ensure!(code == Some(1) && log.contains("an operator removed this node"), "{log}");
    site.cluster.quire("n3", &["rejoin"])?.ok()?;
    site.boot("n3")?;
    site.await_whole("n3")?;
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn damaged_node_without_a_secret_rejoins_by_one_command_and_its_daily_backup_restores() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.join_with("n2", &["--zone", "lyon"])?;
    cluster.kill("n2")?;
    fs::remove_file(cluster.node("n2")?.data.join("db/CURRENT"))?;

    let member = cluster.node("n1")?.listen.to_string();
    let token = cluster.quire("n1", &["token", "create"])?.ok()?;
    cluster.quire("n2", &["rejoin", &member, "--token", token.trim()])?.ok()?;

    let backups = cluster.scratch("backups");
    let option = format!("--backup-dir={}", backups.display());
    fs::write(&backups, "not a directory")?;
    cluster.expect_error("the daily backup failed");
    cluster.spawn_with("n2", &[&option])?;
    wait("doctor to name the backup", TRANSITION_TIMEOUT, || {
        let found = cluster.quire("n2", &["doctor"])?;
        ensure!(found.code == 1 && found.stdout.contains("daily backup failed"), "{found:?}");
        Ok(())
    })?;
    let members = cluster.list(&["members"])?;
    ensure!(members.len() == 2 && members[1]["zone"] == "lyon", "{members:?}");

    cluster.stop("n2")?;
    fs::remove_file(&backups)?;
    cluster.spawn_with("n2", &[&option])?;
    let backup = wait("the daily backup", TRANSITION_TIMEOUT, || {
        let mut paths = fs::read_dir(&backups)?.flatten().map(|entry| entry.path().display().to_string());
        paths.find(|path| path.contains("/daily-")).context("none")
    })?;
    cluster.restore("n3", &backup, &[])?;
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn two_node_cluster_works_on_one_node_however_closely_both_stop_or_return() -> Result<()> {
    let mut cluster = TestCluster::start(&["n1", "n2"])?;
    let other = |name: &str| if name == "n1" { "n2" } else { "n1" };

    for pause_ms in [0, 550, 700, 850] {
        let voter = cluster.leader()?;
        cluster.signal(&voter, Signal::SIGTERM)?;
        std::thread::sleep(Duration::from_millis(pause_ms));
        cluster.stop(other(&voter))?;

        let (_, log) = cluster.await_exit(&voter)?;
        let advice = log.lines().rfind(|line| line.contains("the cluster works")).context("no advice")?;
        let needed = if advice.contains(&format!("{voter} runs")) { voter.as_str() } else { other(&voter) };
        cluster.restart(needed)?;
        cluster.await_quorum(needed).with_context(|| format!("after {pause_ms} ms: {advice}"))?;

        // The voter stops just after the other node's return.
        cluster.restart(other(needed))?;
        wait("the other node", TRANSITION_TIMEOUT, || cluster.status_of(other(needed)))?;
        cluster.stop(needed)?;
        wait("its lead", TRANSITION_TIMEOUT, || {
            ensure!(cluster.status_of(other(needed))?.role == "leader", "not yet");
            Ok(())
        })?;

        cluster.restart(needed)?;
        cluster.await_quorum(needed)?;
        cluster.await_all_alive()?;
    }
    cluster.finish()
}

#[test]
fn status_and_doctor_repeat_why_the_last_start_failed_until_one_succeeds() -> Result<()> {
    let mut site = TemplateSite::new()?;
    let settings = site.write("settings.toml", "[discovery]\nsegments = ['127.0.0.0/8']")?;
    site.options.push(format!("--settings={settings}"));
    site.boot("n1")?;
    ensure!(site.cluster.await_exit("n1")?.0 == Some(1));
    site.ensure_repeated("n1", "confirm_large")?;

    // The service gets its options from the environment, where the parser can refuse them.
    let directory = format!("QUIRE_DATA_DIR={}", site.cluster.node("n1")?.data.display());
    let program = site.cluster.programs().path("quire").display().to_string();
    let refused =
        || run(Path::new("env"), &[&directory, "QUIRE_VOTE=always", &program, "node"], COMMAND_TIMEOUT);
    ensure!(refused()?.code == 2);
    site.ensure_repeated("n1", "invalid value 'always'")?;

    site.options.pop();
    site.boot("n1")?;
    site.await_waiting("n1", "waits for its cluster")?;
    // A second process must leave no error behind.
    ensure!(refused()?.code == 2);
    site.cluster.kill("n1")?;
    let stopped = site.cluster.quire("n1", &["status"])?;
    ensure!(stopped.stderr.contains("no node runs") && !stopped.stderr.contains("last start"), "{stopped:?}");
    site.cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn settings_are_validated_on_a_node_that_waits_for_its_cluster_or_its_setup() -> Result<()> {
    let mut site = TemplateSite::new()?;
    site.boot("n1")?;
    site.await_waiting("n1", "only when all of --peers run")?;
    site.cluster.start_setup("n4")?;
    let valid = site.write("valid.toml", "[metering]\nevery = '2h'\n")?;
    let invalid = site.write("invalid.toml", "[metering]\nevery = 'often'\n")?;

    for (name, reason) in [("n1", "waits for its cluster"), ("n4", "not set up yet")] {
        let output = site.cluster.quire(name, &["settings", "validate", &valid])?;
        ensure!(output.code == 0 && output.stdout.starts_with("valid; it was not compared"), "{output:?}");
        ensure!(output.stderr.contains(reason), "{output:?}");

        let output = site.cluster.quire(name, &["settings", "validate", &invalid])?;
        ensure!(output.code == 1 && output.stderr.contains("line 2: metering.every"), "{output:?}");
    }
    site.cluster.finish()
}
