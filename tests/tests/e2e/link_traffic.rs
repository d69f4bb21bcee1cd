//! Tests of delta batches between a real node and the Web Admin.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::process::{free_udp_port, http_get, wait};
use quire_tests::snmprec_agent::SnmprecAgent;

fn printer(address: SocketAddr, total: u64) -> Result<SnmprecAgent> {
    let objects = format!(
        "1.3.6.1.2.1.1.1.0|4|Acme Laser\n1.3.6.1.2.1.1.2.0|6|1.3.6.1.4.1.99999.1\n1.3.6.1.2.1.1.6.0|4|Room 12\n\
         1.3.6.1.2.1.25.3.2.1.2.1|6|1.3.6.1.2.1.25.3.1.5\n1.3.6.1.2.1.43.5.1.1.17.1|4|CNB7K2041X\n\
         1.3.6.1.2.1.43.10.2.1.3.1.1|2|7\n1.3.6.1.2.1.43.10.2.1.4.1.1|65|{total}"
    );
    SnmprecAgent::start(address, "public", &objects)
}

/// The number of delta batches that the Web Admin restored, and the number that it asked to have resent in full.
fn delta_batches(cluster: &TestCluster) -> Result<[u64; 2]> {
    let (_, text) = http_get(cluster.admin().context("no Web Admin")?.console, "/metrics")?;
    let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse().ok());
    Ok(["quire_admin_delta_batches_total", "quire_admin_delta_batches_resent_total"]
        .map(|name| value(name).unwrap_or(0)))
}

#[test]
#[ignore = "full tier"]
fn masked_readings_are_sent_as_deltas_and_in_full_when_the_web_admin_lacks_the_base() -> Result<()> {
    let host = IpAddr::from([127, 88, 2, 5]);
    let address = SocketAddr::new(host, free_udp_port(host)?);
    let first = printer(address, 1_000)?;
    let mut cluster = TestCluster::start(&["n1"])?;
    cluster.start_admin()?;

    let hourly = settings(&["127.88.2.5/32"], address.port(), 1_000).replace("10s", "1h");
    cluster.apply(&format!(
        "{hourly}ports = []\n[upstream]\nmode = \"service\"\n[privacy]\nmask = [\"location\", \"address\"]\n"
    ))?;
    cluster.enroll("acme")?;
    wait("the first reading", TRANSITION_TIMEOUT, || {
        cluster.admin_list("readings")?.pop().context("none is stored")
    })?;
    drop(first);

    // The site sends the reading before the job's result, so the reading is stored when the command ends. Returns
    // whether a delta batch was restored meanwhile, and whether one had to be resent in full.
    let read = |site: &str, total: u64| -> Result<[bool; 2]> {
        let _printer = printer(address, total)?;
        let before = delta_batches(&cluster)?;

        cluster.quire_admin(&["job", site, "read", "CNB7K2041X", "--wait"])?.ok()?;
        let readings = cluster.admin_list("readings")?;
        let count =
            readings.iter().filter(|row| row["site"] == site && row["counters"]["total"] == total).count();
        ensure!(count == 1, "{readings:?}");

        let after = delta_batches(&cluster)?;
        Ok([after[0] > before[0], after[1] > before[1]])
    };

    assert_eq!(read("acme", 1_010)?, [true, false]);
    let devices = serde_json::Value::from(cluster.admin_list("devices")?).to_string();
    ensure!(!devices.contains("Room 12") && !devices.contains("127.88.2.5"), "{devices}");

    // Enrolled under another customer, it is a new site, which has no readings yet.
    cluster.quire_admin(&["site", "revoke", "acme"])?.ok()?;
    cluster.quire_admin(&["customer", "add", "Bolt"])?.ok()?;
    let added = cluster.quire_admin(&["site", "add", "acme-new", "--customer", "Bolt"])?.ok()?;
    let connect = cluster.scratch("connect");
    std::fs::write(&connect, added)?;
    cluster.quire_any(&["enroll", "--replace", "--connect", &format!("@{}", connect.display())])?.ok()?;
    assert_eq!(read("acme-new", 1_020)?, [false, true]);
    assert_eq!(read("acme-new", 1_030)?, [true, false]);
    cluster.finish()
}
