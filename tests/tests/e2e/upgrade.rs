//! A rolling upgrade from the real programs of the previous release to this build.
//!
//! `make upgrade-test` builds those programs and runs these tests. `QUIRE_OLD_PROGRAMS` names their directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::Ipv4Addr;

use anyhow::{Context, Result, ensure};
use quire_coordinator::version::{MIN_WORKING_RELEASE, MIN_WORKING_VERSION};
use quire_proto::CLUSTER_VERSION;
use quire_tests::cluster::{Ports, Programs, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{CommandOutput, free_udp_port, print_stderr, wait};
use serde_json::Value;

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const SITE: &str = "site";
const PRINTERS: usize = 6;
/// Settings that the previous release cannot parse.
const NEW_KEYS: [NewKey; 2] = [
    NewKey { section: "[discovery]\n", line: "search_hours = \"00:00-23:59\"\n" },
    NewKey { section: "[privacy]\n", line: "send_display = true\n" },
];

#[derive(Clone, Copy, Debug)]
struct NewKey {
    section: &'static str,
    line: &'static str,
}

fn old_programs() -> Result<Programs> {
    Ok(Programs::in_dir(std::env::var_os("QUIRE_OLD_PROGRAMS").context("run `make upgrade-test`")?.into()))
}

#[test]
#[ignore = "needs the programs of a release: run `make upgrade-test`"]
fn a_cluster_and_its_web_admin_are_upgraded_one_program_at_a_time() -> Result<()> {
    let base = Ipv4Addr::new(127, 91, 0, 1);
    let port = free_udp_port(base.into())?;
    let spec = FleetSpec { base, port, printers: PRINTERS, others: 0, per_net: 2, ..FleetSpec::default() };
    let fleet = Fleet::start(&spec)?;

    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    for name in NODES.into_iter().chain(["admin"]) {
        cluster.set_programs(name, old_programs()?);
    }
    cluster.form(&NODES)?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;

    let settings = settings(&["127.91.0.0/28", "127.91.1.0/28", "127.91.2.0/28"], port, 500);
    cluster.apply(&settings)?;
    let serial = fleet.printers().find_map(|printer| printer.serial.clone()).context("no serial")?;
    let mut site = UpgradedSite { cluster, settings, serial, rate: 500, readings: BTreeSet::new() };
    site.check("all programs are old")?;

    site.cluster.kill_admin()?;
    site.cluster.set_programs("admin", Programs::find()?);
    site.cluster.start_admin()?;
    site.check("the Web Admin is new")?;
    site.await_release_at_admin(MIN_WORKING_RELEASE)?;

    let leader = site.cluster.leader()?;
    let followers: Vec<&str> = NODES.into_iter().filter(|name| *name != leader).collect();
    for name in &followers {
        site.upgrade(name)?;
        site.check_new_features_are_refused(name)?;
        let members = site.cluster.quire(name, &["members", "--format", "json"])?.json()?;
        let old = members.iter().find(|member| member["name"] == leader.as_str()).context("no leader")?;
        ensure!(old["version"] == MIN_WORKING_RELEASE, "{old}");
        site.check(&format!("{name} is new"))?;
    }

    site.roll_back(followers[0])?;
    site.check("a node is rolled back")?;
    site.upgrade(followers[0])?;

    site.cluster.quire(&leader, &["transfer-leader", followers[0]])?.ok()?;
    site.check_new_features_are_refused(followers[0])?;
    site.check("a new node leads an old one")?;
    site.cluster.quire(&leader, &["transfer-leader", &leader])?.ok()?;
    ensure!(site.cluster_version()? == MIN_WORKING_VERSION, "the version rose beside an old node");

    site.upgrade(&leader)?;
    wait("the cluster version of this build", TRANSITION_TIMEOUT, || {
        ensure!(site.cluster_version()? == CLUSTER_VERSION, "not yet");
        Ok(())
    })?;
    site.check("all programs are new")?;
    site.await_release_at_admin(env!("CARGO_PKG_VERSION"))?;
    site.check_new_features_work()?;
    site.cluster.finish()
}

#[test]
#[ignore = "needs the programs of a release: run `make upgrade-test`"]
fn a_cluster_with_5000_named_networks_is_upgraded_node_by_node() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    for name in NODES.into_iter().chain(["admin"]) {
        cluster.set_programs(name, old_programs()?);
    }
    cluster.form(&NODES)?;
    cluster.start_admin()?;
    cluster.enroll(SITE)?;

    let base = Ipv4Addr::new(127, 91, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet = Fleet::start(&FleetSpec {
        base,
        port,
        printers: PRINTERS,
        others: 0,
        per_net: 2,
        ..FleetSpec::default()
    })?;
    let settings = settings(&["127.91.0.0/28", "127.91.1.0/28", "127.91.2.0/28"], port, 50);
    cluster.apply(&settings)?;
    let mut site =
        UpgradedSite { cluster, settings, serial: String::new(), rate: 50, readings: BTreeSet::new() };
    site.check_readings()?;

    let network = |number: u32| {
        let prefix = format!("127.{}.{}.0/24", 200 + number / 256, number % 256);
        format!("{{ prefix = \"{prefix}\", name = \"Floor {number}\" }},\n")
    };
    let networks: String = (0..5_000).map(network).collect();
    site.cluster.apply(&site.settings.replace("segments = [", &format!("segments = [{networks}")))?;
    site.await_settings("n1", "127.219.135.0/24")?;
    // Up to 0.10.0, the mask was not ASCII.
    let before = site.cluster.quire("n1", &["settings", "show"])?.ok()?.replace('…', r"\u2026");

    for name in NODES {
        site.upgrade(name)?;
        site.check_readings().with_context(|| format!("when {name} is new"))?;
    }

    wait("this build's version, and an owner for each range", TRANSITION_TIMEOUT, || {
        let owned: u64 = site.cluster.status()?.members.iter().map(|member| member.units).sum();
        ensure!(site.cluster_version()? == CLUSTER_VERSION && owned == 5_003, "{owned} have one");
        Ok(())
    })?;
    site.check_readings()?;
    for name in NODES {
        let after = site.cluster.quire(name, &["settings", "show"])?.ok()?;
        ensure!(after.contains(before.trim()), "{name} has other settings");
    }
    site.cluster.finish()
}

#[test]
#[ignore = "needs the programs of a release: run `make upgrade-test`"]
fn the_search_of_a_large_network_continues_through_an_upgrade() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    for name in NODES {
        cluster.set_programs(name, old_programs()?);
    }
    cluster.form(&NODES)?;

    let base = Ipv4Addr::new(127, 92, 0, 77);
    let port = free_udp_port(base.into())?;
    let networks: Vec<_> = (0..24).map(|n| Ipv4Addr::new(127, 92 + n % 2, n * 11, 0)).collect();
    let printers = networks.len();
    let spec = FleetSpec { base, port, printers, others: 0, per_net: 1, networks, ..FleetSpec::default() };
    let _fleet = Fleet::start(&spec)?;

    let settings = settings(&["127.92.0.0/15"], port, 300);
    cluster.apply(&settings)?;
    let mut site =
        UpgradedSite { cluster, settings, serial: String::new(), rate: 300, readings: BTreeSet::new() };
    let search_timeout = 5 * TRANSITION_TIMEOUT;

    let mut covered = 0.0;
    for name in NODES {
        covered = wait("the search to go on", search_timeout, || {
            let now = covered_ranges(&site.cluster)?;
            ensure!(now > covered, "it has covered {now} ranges, and had {covered}");
            Ok(now)
        })?;
        site.upgrade(name)?;
    }

    wait("the cluster version of this build", TRANSITION_TIMEOUT, || {
        ensure!(site.cluster_version()? == CLUSTER_VERSION, "not yet");
        Ok(())
    })?;
    let after = covered_ranges(&site.cluster)?;
    ensure!(after > covered / 2.0 && after < 512.0, "{after} ranges are covered, and were {covered}");

    site.cluster.apply(&site.settings.replace("rate = 300", "rate = 5000"))?;
    wait("the end of the search", search_timeout, || {
        let status = site.cluster.list(&["status"])?.remove(0);
        ensure!(status["devices"] == printers && status["sweeps"]["units"] == 0, "{status}");
        Ok(())
    })?;
    site.cluster.finish()
}

/// The sum of the searched shares of all ranges.
fn covered_ranges(cluster: &TestCluster) -> Result<f64> {
    Ok(cluster.list(&["units"])?.iter().filter_map(|unit| unit["coverage"].as_f64()).sum())
}

struct UpgradedSite {
    cluster: TestCluster,
    settings: String,
    /// The serial number of one printer.
    serial: String,
    /// The current packet rate. Each settings job raises it by one.
    rate: u32,
    /// The ids of all readings seen at earlier steps.
    readings: BTreeSet<String>,
}

impl UpgradedSite {
    fn upgrade(&mut self, name: &str) -> Result<()> {
        self.cluster.stop(name)?;
        self.cluster.set_programs(name, Programs::find()?);
        self.cluster.restart(name)?;
        self.cluster.await_all_alive()
    }

    /// Starts the old program on this build's table files, manifest and write-ahead log, as after a failed update.
    fn roll_back(&mut self, name: &str) -> Result<()> {
        self.cluster.kill(name)?;
        self.cluster.set_programs(name, old_programs()?);
        self.cluster.restart(name)?;
        self.cluster.await_quorum(name)?;
        self.cluster.await_all_alive()
    }

    fn check(&mut self, step: &str) -> Result<()> {
        self.check_readings().and_then(|()| self.check_jobs()).with_context(|| format!("when {step}"))?;
        print_stderr(&format!(
            "{step}: {} readings, each once; settings, read and sweep jobs work",
            self.readings.len()
        ));
        Ok(())
    }

    /// Every printer gets a new reading, and every node and the Web Admin have all readings so far, once.
    fn check_readings(&mut self) -> Result<()> {
        let before = devices_by_reading(&self.cluster.list(&["readings"])?)?;
        let now = wait("a new reading of every printer", TRANSITION_TIMEOUT, || {
            let now = devices_by_reading(&self.cluster.list(&["readings"])?)?;
            let read: BTreeSet<_> =
                now.iter().filter(|(id, _)| !before.contains_key(*id)).map(|(_, device)| device).collect();
            ensure!(read.len() == PRINTERS, "{} were read", read.len());
            Ok(now)
        })?;
        self.readings.extend(now.into_keys());

        wait("all readings everywhere", TRANSITION_TIMEOUT, || {
            let upstream = devices_by_reading(&self.cluster.admin_list("readings")?)?;
            ensure!(self.readings.iter().all(|id| upstream.contains_key(id)), "the Web Admin lacks readings");
            for name in NODES {
                let on_node = devices_by_reading(
                    &self.cluster.quire(name, &["readings", "--format", "json"])?.json()?,
                )?;
                ensure!(upstream.keys().all(|id| on_node.contains_key(id)), "{name} lacks readings");
            }
            ensure!(self.cluster.admin_list("devices")?.len() == PRINTERS, "a device is missing or doubled");
            Ok(())
        })
    }

    fn check_jobs(&mut self) -> Result<()> {
        let rate = format!("rate = {}", self.rate + 1);
        self.settings = self.settings.replace(&format!("rate = {}", self.rate), &rate);
        self.rate += 1;

        let file = self.write(&self.settings)?;
        for job in [&["settings", &file][..], &["read", &self.serial], &["sweep"]] {
            let job = self.cluster.job(SITE, job)?;
            ensure!(job["state"] == "done", "{job}");
        }
        NODES.into_iter().try_for_each(|name| self.await_settings(name, &rate))
    }

    /// New settings are refused while a node of the previous release is a member.
    fn check_new_features_are_refused(&self, new_node: &str) -> Result<()> {
        let is_refusal = |output: &CommandOutput| output.code == 1 && output.stderr.contains("upgrade");
        for key in NEW_KEYS {
            let file = self.write(&with_key(&self.settings, key))?;
            let output = self.cluster.quire(new_node, &["settings", "apply", &file])?;
            ensure!(is_refusal(&output), "{key:?}: {output:?}");
        }

        let job =
            self.cluster.job(SITE, &["settings", &self.write(&with_key(&self.settings, NEW_KEYS[0]))?])?;
        ensure!(job["state"] == "failed", "{job}");
        Ok(())
    }

    fn check_new_features_work(&self) -> Result<()> {
        let settings = NEW_KEYS.into_iter().fold(self.settings.clone(), |text, key| with_key(&text, key));
        self.cluster.apply(&settings)?;
        NODES.into_iter().try_for_each(|name| self.await_settings(name, "send_display"))?;

        let shown = self.cluster.quire_admin(&["settings", SITE])?.ok()?;
        ensure!(shown.contains("127.91.0.0/28"), "{shown}");
        self.cluster.quire_admin(&["job", SITE, "read", &self.serial, "--wait"])?.ok().map(drop)
    }

    fn await_settings(&self, name: &str, text: &str) -> Result<()> {
        wait(&format!("`{text}` in the settings of {name}"), TRANSITION_TIMEOUT, || {
            let shown = self.cluster.quire(name, &["settings", "show"])?.ok()?;
            ensure!(shown.contains(text), "{shown}");
            Ok(())
        })
    }

    fn await_release_at_admin(&self, release: &str) -> Result<()> {
        wait(&format!("the Web Admin to name release {release}"), TRANSITION_TIMEOUT, || {
            let sites = self.cluster.quire_admin(&["site", "list", "--format", "json"])?.json()?;
            ensure!(sites[0]["version"] == release, "{}", sites[0]);
            Ok(())
        })
    }

    fn cluster_version(&self) -> Result<u32> {
        Ok(serde_json::from_value(self.cluster.list(&["status"])?[0]["cluster_version"].clone())?)
    }

    fn write(&self, settings: &str) -> Result<String> {
        let file = self.cluster.scratch("next.toml");
        fs::write(&file, settings)?;
        Ok(file.display().to_string())
    }
}

fn with_key(settings: &str, key: NewKey) -> String {
    let NewKey { section, line } = key;
    if settings.contains(section) {
        settings.replace(section, &format!("{section}{line}"))
    } else {
        format!("{settings}\n{section}{line}")
    }
}

/// The device of each reading by the reading's id. Fails if an id occurs twice.
fn devices_by_reading(rows: &[Value]) -> Result<BTreeMap<String, String>> {
    let devices: BTreeMap<_, _> =
        rows.iter().map(|row| (row["id"].to_string(), row["device"].to_string())).collect();
    ensure!(devices.len() == rows.len(), "a reading is listed twice");
    Ok(devices)
}
