//! Test of a site's update by a real Web Admin. The test plays the updater, through the files that node and updater
//! exchange.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use quire_release::{PublisherKeyPair, ReleaseFile, ReleaseManifest, this_platform, write_manifest};
use quire_tests::cluster::{
    COMMAND_TIMEOUT, Ports, ProgramPlacement, Programs, TRANSITION_TIMEOUT, TestCluster, unique_loopback,
};
use quire_tests::process::{free_udp_port, run, wait};
use quire_tests::snmprec_agent::SnmprecAgent;
use serde_json::{Value, json};

const SITE: &str = "acme";
const NODES: [&str; 3] = ["n1", "n2", "witness"];
const CURRENT: &str = env!("CARGO_PKG_VERSION");
const PRINTER: &str = "1.3.6.1.2.1.1.1.0|4|Acme Laser\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n\
    1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|SERIAL0005\n\
    1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|1000";
const SLOW: &str = "[update]\nrate = 100";
const FAST: &str = "[update]\nrate = 100000";

/// A site in Normal mode, and a Web Admin with a release.
struct Site {
    cluster: TestCluster,
    printer: SocketAddr,
    release: ReleaseManifest,
    check_in_hours: u32,
}

fn read_json(path: &Path) -> Result<Value> {
    Ok(serde_json::from_slice(&fs::read(path)?)?)
}

impl Site {
    fn start() -> Result<Site> {
        let host = unique_loopback();
        let mut cluster = TestCluster::empty(host, Ports::Free)?;
        for name in NODES {
            let directory = cluster.scratch(&format!("updater-{name}"));
            fs::create_dir(&directory)?;
            let environment = vec![("QUIRE_UPDATER_DIR".to_owned(), directory)];
            cluster.set_placement(name, ProgramPlacement { host, namespace: None, environment });
        }

        cluster.init("n1")?;
        cluster.join("n2")?;
        cluster.join_with("witness", &["--witness"])?;
        cluster.await_voters(2)?;
        cluster.start_admin()?;
        let address = IpAddr::from([127, 77, 134, 5]);
        let printer = SocketAddr::new(address, free_udp_port(address)?);
        let release = publish(&cluster)?;
        Ok(Site { cluster, printer, release, check_in_hours: 0 })
    }

    /// Applies the settings with `more` added, and with a new check-in interval. Each change of the interval causes
    /// one check-in.
    fn check_in(&mut self, more: &str) -> Result<()> {
        self.check_in_hours += 1;
        let address = self.printer.ip();
        let port = self.printer.port();
        let hours = self.check_in_hours;
        self.cluster.apply(&format!(
            "[discovery]\nsegments = [\"{address}\"]\nport = {port}\nlocal = false\n[http]\nports = []\n\
             [upstream]\nmode = \"normal\"\ncheck_in = \"{hours}h\"\n{more}\n"
        ))?;
        Ok(())
    }

    fn roll_out(&mut self, settings: &str) -> Result<()> {
        let jobs = self.cluster.admin_list("jobs")?.len();
        self.cluster.quire_admin(&["rollout", "start", &self.release.version.to_string()])?.ok()?;

        wait("the site's answer", TRANSITION_TIMEOUT, || {
            self.check_in(settings)?;
            let now = self.cluster.admin_list("jobs")?;
            ensure!(now.len() > jobs && now.iter().all(|job| job["state"] == "done"), "{now:?}");
            Ok(())
        })
    }

    fn await_stop(&self, reason: &str) -> Result<()> {
        wait("the roll-out's stop", TRANSITION_TIMEOUT, || {
            let status =
                self.cluster.quire_admin(&["rollout", "status", "--format", "json"])?.json()?.remove(0);
            ensure!(status["state"] == "stopped" && status.to_string().contains(reason), "{status}");
            Ok(())
        })
    }

    fn await_report(&self, field: &str, value: &Value) -> Result<()> {
        wait("the site's report", TRANSITION_TIMEOUT, || {
            let status: Value = serde_json::from_str(&self.cluster.quire_admin(&["report", SITE])?.ok()?)?;
            let update = &status["report"]["update"];
            ensure!(update[field] == *value, "{update}");
            Ok(())
        })
    }

    fn node_file(&self, node: &str, file: &str) -> Result<PathBuf> {
        Ok(self.cluster.node(node)?.data.join(file))
    }

    fn write_as_updater(&self, node: &str, file: &str, content: &Value) -> Result<()> {
        let partial = self.cluster.scratch("partial");
        fs::write(&partial, content.to_string())?;
        Ok(fs::rename(partial, self.cluster.scratch(&format!("updater-{node}/{file}")))?)
    }

    fn trust(&self, node: &str, seed: u8) -> Result<()> {
        let key = PublisherKeyPair::from_seed(&[seed; 32])?.public();
        let data_dir = &self.cluster.node(node)?.data;
        let policy = json!({"keys": [key], "data_dir": data_dir, "trial_seconds": 900, "settle_seconds": 60});
        self.write_as_updater(node, "policy.json", &policy)
    }

    /// Waits for the request of this node, which must be the only one, and returns its id.
    fn await_request(&self, node: &str) -> Result<Value> {
        let request = |node| read_json(&self.node_file(node, "update/request.json")?);
        let id = wait(&format!("the request of {node}"), TRANSITION_TIMEOUT, || request(node))?["id"].take();
        ensure!(
            NODES.into_iter().all(|other| other == node || request(other).is_err()),
            "two nodes install at once"
        );

        self.release.program.verify(fs::File::open(self.node_file(node, "update/program")?)?)?;
        Ok(id)
    }

    fn replace_program(&mut self, node: &str, programs: Programs, status: &Value) -> Result<()> {
        self.cluster.stop(node)?;
        self.write_as_updater(node, "status.json", status)?;
        self.cluster.set_programs(node, programs);
        self.cluster.restart(node)
    }

    fn try_release(&mut self, node: &str, id: &Value, problem: Option<&str>) -> Result<()> {
        let next = Programs::in_dir(self.cluster.scratch("next"));
        self.replace_program(node, next, &json!({"id": id, "phase": "trial"}))?;
        wait(&format!("the health of {node}"), TRANSITION_TIMEOUT, || {
            let health = read_json(&self.node_file(node, "update/health.json")?)?;
            ensure!(health["id"] == *id && health["problem"].as_str() == problem, "{health}");
            Ok(())
        })
    }
}

/// Adds a release with a small file to the Web Admin, and puts a `quire` that reports the release's version into
/// `next`.
fn publish(cluster: &TestCluster) -> Result<ReleaseManifest> {
    let version = format!("9{}", &CURRENT[1..]);
    let directory = cluster.scratch("next");
    fs::create_dir(&directory)?;

    let program = directory.join("quire");
    fs::copy(cluster.programs().path("quire"), &program)?;
    let patch = format!("s/{}/{version}/g", CURRENT.replace('.', "\\."));
    run(Path::new("env"), &["LC_ALL=C", "sed", "-i", &patch, &program.to_string_lossy()], COMMAND_TIMEOUT)?
        .ok()?;

    let content: Vec<u8> = (0..1_000_000u32).flat_map(u32::to_le_bytes).collect();
    fs::write(directory.join("quire.bin"), &content)?;
    let key = PublisherKeyPair::from_seed(&[1; 32])?;
    let manifest = ReleaseManifest {
        version: version.parse()?,
        platform: this_platform(),
        upgrades_from: CURRENT.parse()?,
        expires: "2100-01-01T00:00:00Z".parse()?,
        publisher: key.public(),
        spare: None,
        replacements: Vec::new(),
        program: ReleaseFile::describe("quire.bin", &content[..])?,
        installer: None,
    };
    write_manifest(&directory, &key.sign(&manifest)?)?;

    cluster.quire_admin(&["release", "add", &directory.to_string_lossy()])?.ok()?;
    Ok(manifest)
}

/// Damages the Web Admin's copy in a part that the site has already downloaded, so downloading that part again would
/// fail.
fn change_the_leader_during_the_download(site: &mut Site) -> Result<()> {
    let file = format!("releases/{}", site.release.program.sha256);
    site.roll_out(SLOW)?;

    let partial = site.node_file("witness", &file)?;
    let stored = wait("a part on a follower", TRANSITION_TIMEOUT, || {
        let length = fs::metadata(&partial)?.len();
        ensure!(length > 0, "empty");
        Ok(length)
    })?;
    ensure!(stored < site.release.program.length, "the download has no rate limit");

    let served = site.cluster.admin().context("no Web Admin")?.data.join(&file);
    fs::File::options().write(true).open(served)?.write_all_at(b"x", 0)?;

    let leader = site.cluster.leader()?;
    let successor = if leader == "n1" { "n2" } else { "n1" };
    site.cluster.kill(&leader)?;
    fs::remove_file(site.node_file(&leader, &file)?)?;
    wait("another leader", TRANSITION_TIMEOUT, || {
        let elected = site.cluster.leader()?;
        // The witness wins if its log is the longer one, but the steps below need it as a follower.
        if elected == "witness" {
            site.cluster.quire("witness", &["transfer-leader", successor])?.ok()?;
        }
        ensure!(elected == successor, "{elected} leads");
        Ok(())
    })?;

    site.cluster.restart(&leader)?;
    site.cluster.await_all_alive()?;
    site.check_in(FAST)
}

/// The order of the update: the follower that reads printers, the witness, and the leader.
fn expected_order(site: &Site) -> Result<[&'static str; 3]> {
    Ok(if site.cluster.leader()? == "n1" { ["n2", "witness", "n1"] } else { ["n1", "witness", "n2"] })
}

#[test]
#[ignore = "full tier"]
fn a_site_refuses_a_foreign_release_rolls_a_bad_one_back_and_updates_its_leader_last() -> Result<()> {
    let mut site = Site::start()?;
    let printer = SnmprecAgent::start(site.printer, "public", PRINTER)?;
    site.check_in(FAST)?;
    wait("the printer", TRANSITION_TIMEOUT, || site.cluster.list(&["devices"])?.pop().context("none"))?;
    site.cluster.enroll(SITE)?;
    site.await_report("enabled", &json!(false))?;

    for node in NODES {
        site.trust(node, if node == "witness" { 2 } else { 1 })?;
    }
    site.await_report("enabled", &json!(true))?;

    site.roll_out(FAST)?;
    site.await_stop("node `witness` did not install")?;

    site.trust("witness", 1)?;
    site.roll_out(FAST)?;
    let [follower, ..] = expected_order(&site)?;
    let id = site.await_request(follower)?;
    let reason = "it has not read a device";
    drop(printer);
    site.try_release(follower, &id, Some(reason))?;
    site.replace_program(
        follower,
        Programs::find()?,
        &json!({"id": id, "phase": "rolled_back", "reason": reason}),
    )?;

    site.await_stop(reason)?;
    let status = site.cluster.quire("witness", &["status"])?.ok()?;
    ensure!(status.contains(&format!("back: {reason}")), "{status}");

    let _printer = SnmprecAgent::start(site.printer, "public", PRINTER)?;
    site.cluster.quire_any(&["read", "SERIAL0005"])?.ok()?;
    change_the_leader_during_the_download(&mut site)?;

    for node in expected_order(&site)? {
        let id = site.await_request(node)?;
        // An outage of the Web Admin is not the release's fault.
        let has_outage = node == "witness";
        if has_outage {
            site.cluster.kill_admin()?;
        }
        site.try_release(node, &id, None)?;
        if has_outage {
            site.cluster.start_admin()?;
        }
        site.write_as_updater(node, "status.json", &json!({"id": id, "phase": "installed"}))?;
    }

    site.await_report("state", &json!("updated"))?;
    site.check_in("[remote]\ndeny = [\"update\"]")?;
    site.await_report("enabled", &json!(false))?;
    site.cluster.finish()
}
