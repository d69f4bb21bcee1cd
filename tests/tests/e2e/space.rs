//! End-to-end tests of a full disk.
//!
//! The affected node gives up its work to the others, and resumes by itself once there is disk space again. A
//! test is skipped where no file system can be mounted.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, ensure};
use quire_test_support::{Need, skip};
use quire_tests::cluster::{Ports, Programs, TRANSITION_TIMEOUT, TestCluster, settings, unique_loopback};
use quire_tests::disk::SmallDisk;
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{ChildProcess, free_tcp_port, free_udp_port, http_get, wait};
use serde_json::Value;

fn member_row(cluster: &TestCluster, name: &str) -> Result<Value> {
    let rows = cluster.list_of("n1", &["members"])?;
    rows.into_iter().find(|row| row["name"] == name).context("no such member")
}

#[test]
#[ignore = "full tier"]
fn node_gives_up_its_work_while_its_disk_is_full_and_resumes_afterwards() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    cluster.init("n1")?;
    let Some(disk) = SmallDisk::mount(&cluster.scratch("n2"), 200)? else {
        skip(Need::Root, "no file system can be mounted here");
        return cluster.finish();
    };

    cluster.join("n2")?;
    cluster.join("n3")?;
    cluster.await_all_alive()?;
    let port = free_udp_port(unique_loopback())?;
    cluster.apply(&settings(&["127.88.0.0/21"], port, 5_000))?;
    wait("n2 to have work", TRANSITION_TIMEOUT, || {
        let n2 = member_row(&cluster, "n2")?;
        ensure!(
            n2["units"].as_u64() > Some(0) && n2["role"] == "voter" && n2.get("trouble").is_none(),
            "{n2}"
        );
        Ok(())
    })?;

    cluster.quire_any(&["transfer-leader", "n2"])?.ok()?;
    wait("n2 to lead", TRANSITION_TIMEOUT, || {
        let leader = cluster.leader()?;
        ensure!(leader == "n2", "{leader} leads");
        Ok(())
    })?;

    cluster.expect_error("MB are left on the disk");
    disk.fill(20)?;
    wait("n2 to step back", TRANSITION_TIMEOUT, || {
        let n2 = member_row(&cluster, "n2")?;
        let leader = cluster.leader()?;
        let stepped_back = n2["trouble"] == "the disk is nearly full" && n2["units"] == 0;
        ensure!(stepped_back && n2["alive"] == true && leader != "n2", "{leader} leads, {n2}");
        let (code, text) = http_get(cluster.node("n2")?.console, "/readyz")?;
        ensure!(code == 503 && text.contains("disk"), "{code} {text}");
        Ok(())
    })?;

    disk.clear()?;
    wait("n2 to be back", TRANSITION_TIMEOUT, || {
        let n2 = member_row(&cluster, "n2")?;
        ensure!(n2.get("trouble").is_none() && n2["units"].as_u64() > Some(0), "{n2}");
        Ok(())
    })?;

    cluster.stop("n2")?;
    drop(disk);
    cluster.finish()
}

/// Uses up all disk space until the node reports it or exits. The space preallocated for its log may last for
/// a long time.
fn exhaust_disk(cluster: &mut TestCluster, disk: &SmallDisk) -> Result<()> {
    let count_warnings = |cluster: &TestCluster| {
        let log = std::fs::read_to_string(cluster.log_of("n1"))?;
        Ok::<_, anyhow::Error>(log.matches("MB are left on the disk").count())
    };

    let before = count_warnings(cluster)?;
    wait("n1 to find no room", TRANSITION_TIMEOUT, || {
        disk.fill(0)?;
        ensure!(
            cluster.ensure_running("n1").is_err() || count_warnings(cluster)? > before,
            "it said nothing"
        );
        Ok(())
    })
}

/// Starts the node on a full disk, and without the reserve file that it had set aside. It must exit with the reason.
fn check_start_on_a_full_disk(cluster: &mut TestCluster, disk: &SmallDisk) -> Result<()> {
    let reserve = cluster.node("n1")?.data.join("reserve");
    if reserve.exists() {
        std::fs::remove_file(reserve).context("use up the reserve")?;
    }

    disk.fill(0)?;
    cluster.restart("n1")?;
    let (code, log) = cluster.await_exit("n1")?;
    let last = log.lines().last().unwrap_or_default();
    ensure!(
        code == Some(1) && last.contains("is full") && last.contains("until 96 MB are"),
        "{code:?}: {last}"
    );

    let doctor = cluster.quire("n1", &["doctor", "--format", "json"])?.stdout;
    ensure!(doctor.contains("until 96 MB are") && doctor.contains("none can start there"), "{doctor}");
    Ok(())
}

#[test]
#[ignore = "full tier"]
fn single_node_on_a_full_disk_resumes_once_there_is_space() -> Result<()> {
    let mut cluster = TestCluster::empty(unique_loopback(), Ports::Free)?;
    let Some(disk) = SmallDisk::mount(&cluster.scratch("n1"), 200)? else {
        skip(Need::Root, "no file system can be mounted here");
        return cluster.finish();
    };
    cluster.init("n1")?;
    let before = cluster.status()?.applied;

    // The node's own error, and openraft's when the log cannot be written.
    ["MB are left on the disk", "openraft"].into_iter().for_each(|known| cluster.expect_error(known));
    exhaust_disk(&mut cluster, &disk)?;
    cluster.kill("n1")?;
    cluster.restart("n1")?;
    exhaust_disk(&mut cluster, &disk)?;
    cluster.kill("n1")?;

    check_start_on_a_full_disk(&mut cluster, &disk)?;
    disk.clear()?;
    disk.fill(3)?;
    cluster.restart("n1")?;
    // The node may have to free space itself.
    wait("n1 to start with hardly any room", TRANSITION_TIMEOUT, || cluster.status_of("n1").map(drop))?;

    disk.clear()?;
    wait("n1 to be back", TRANSITION_TIMEOUT, || {
        // Restart the node if it has exited, as a service manager would.
        if cluster.ensure_running("n1").is_err() {
            cluster.await_exit("n1")?;
            cluster.restart("n1")?;
        }
        let status = cluster.status_of("n1")?;
        ensure!(status.quorum && status.applied > before, "{status:?}");
        Ok(())
    })?;

    cluster.stop("n1")?;
    drop(disk);
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn the_web_admin_warns_of_a_full_disk_and_stores_readings_as_soon_as_there_is_space() -> Result<()> {
    let base = Ipv4Addr::new(127, 88, 64, 1);
    let port = free_udp_port(unique_loopback())?;
    let _fleet = Fleet::start(&FleetSpec { base, port, printers: 2, others: 0, ..FleetSpec::default() })?;
    let mut cluster = TestCluster::start(&["n1"])?;
    let Some(disk) = SmallDisk::mount(&cluster.scratch("admin"), 100)? else {
        skip(Need::Root, "no file system can be mounted here");
        return cluster.finish();
    };

    cluster.start_admin()?;
    cluster.enroll("Berlin")?;
    cluster.await_upstream()?;
    let console = cluster.admin().context("no Web Admin")?.console;

    let warnings = || -> Result<[bool; 2]> {
        let page = http_get(console, "/")?.1;
        let metrics = http_get(console, "/metrics")?.1;
        Ok([page.contains("disk is nearly full"), metrics.contains("\nquire_admin_disk_low 1")])
    };

    disk.fill(2)?;
    let warned = warnings()?;
    let refused = cluster.quire_admin(&["backup", &cluster.scratch("admin/file").to_string_lossy()])?;

    cluster.expect_error("disk is full");
    disk.fill(0)?;
    cluster.apply(&settings(&["127.88.64.0/30"], port, 1_000))?;
    wait("a write to fail", TRANSITION_TIMEOUT, || {
        ensure!(std::fs::read_to_string(cluster.log_of("admin"))?.contains("disk is full"), "none has");
        Ok(())
    })?;
    let elsewhere = cluster.quire_admin(&["backup", &cluster.scratch("file").to_string_lossy()])?;

    disk.clear()?;
    wait("the readings", TRANSITION_TIMEOUT, || {
        ensure!(cluster.admin_list("devices")?.len() == 2, "devices are missing");
        Ok(())
    })?;

    ensure!((warned, warnings()?) == ([true; 2], [false; 2]), "{warned:?}");
    ensure!(refused.code == 1 && refused.stderr.contains("nearly full"), "{refused:?}");
    elsewhere.ok()?;

    cluster.stop_all()?;
    drop(disk);
    cluster.finish()
}

#[test]
#[ignore = "full tier"]
fn a_web_admin_is_not_ready_while_its_disk_is_full() -> Result<()> {
    let dir = tempfile::tempdir()?;
    let data = dir.path().join("admin");
    let Some(disk) = SmallDisk::mount(&data, 40)? else {
        skip(Need::Root, "no file system can be mounted here");
        return Ok(());
    };

    let console = SocketAddr::from((Ipv4Addr::LOCALHOST, free_tcp_port(Ipv4Addr::LOCALHOST.into())?));
    let line = format!("serve --data-dir {} --listen 127.0.0.1:0 --console {console}", data.display());
    let program = Programs::find()?.path("quire-admin");
    let args: Vec<_> = line.split(' ').collect();
    let _admin = ChildProcess::start("admin", &program, &args, &dir.path().join("admin.log"))?;

    let await_answer = |status: u16, text: &str| {
        wait(text, TRANSITION_TIMEOUT, || {
            let answer = http_get(console, "/readyz")?;
            ensure!(answer.0 == status && answer.1.contains(text), "{answer:?}");
            Ok(())
        })
    };

    await_answer(200, "ok")?;
    disk.fill(0)?;
    await_answer(503, "the disk is full")?;
    disk.clear()?;
    await_answer(200, "ok")
}
