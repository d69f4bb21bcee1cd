//! End-to-end test of changed segments. Their units are recomputed, and no device misses its readings.

use anyhow::{Context, Result, ensure};
use quire_tests::cluster::{TRANSITION_TIMEOUT, TestCluster, settings};
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::process::{free_udp_port, wait};
use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::time::Duration;

const PRINTERS: usize = 6;

/// Timeout for a few reads at intervals of 10 s and a sweep of a /24, on a busy machine.
const READS_TIMEOUT: Duration = Duration::from_secs(120);

/// The number of readings by device.
fn readings(cluster: &TestCluster) -> Result<BTreeMap<String, usize>> {
    let mut count = BTreeMap::new();
    for reading in cluster.list(&["readings"])? {
        *count.entry(reading["device"].as_str().context("no device")?.to_owned()).or_default() += 1;
    }
    Ok(count)
}

/// Waits until every device is read twice more, and is counted in the unit of this name.
fn await_reads_in_unit(cluster: &TestCluster, unit: &str) -> Result<()> {
    let row = || -> Result<_> {
        let units = cluster.list(&["units"])?;
        units.into_iter().find(|row| row["unit"] == unit).with_context(|| format!("no unit {unit}"))
    };
    wait("the new plan", TRANSITION_TIMEOUT, || row().map(drop))?;

    let before = readings(cluster)?;
    ensure!(before.len() == PRINTERS, "{before:?}");
    wait(&format!("two readings of every device in {unit}"), READS_TIMEOUT, || {
        let now = readings(cluster)?;
        let behind = before.iter().find(|(device, had)| now.get(*device).is_none_or(|has| *has < **had + 2));
        ensure!(behind.is_none(), "{behind:?} has {now:?}");
        let row = row()?;
        ensure!(row["devices"] == PRINTERS, "{row}");
        Ok(())
    })
}

#[test]
#[ignore = "full tier"]
fn devices_are_still_read_after_their_segment_is_resized_or_given_a_zone() -> Result<()> {
    let base = Ipv4Addr::new(127, 61, 0, 1);
    let port = free_udp_port(base.into())?;
    let _fleet =
        Fleet::start(&FleetSpec { base, port, printers: PRINTERS, others: 0, ..FleetSpec::default() })?;
    let cluster = TestCluster::start(&["n1", "n2"])?;
    cluster.apply(&settings(&["127.61.0.0/27"], port, 500))?;

    wait("every printer", READS_TIMEOUT, || {
        let found = readings(&cluster)?.len();
        ensure!(found == PRINTERS, "{found} of {PRINTERS}");
        Ok(())
    })?;

    for prefix in ["127.61.0.0/24", "127.61.0.0/28"] {
        cluster.apply(&settings(&[prefix], port, 500))?;
        await_reads_in_unit(&cluster, &format!("any:{prefix}"))?;
    }

    let zoned = "[{ prefix = \"127.61.0.0/28\", zone = \"default\" }]";
    cluster.apply(&settings(&["127.61.0.0/28"], port, 500).replace("[\"127.61.0.0/28\"]", zoned))?;
    await_reads_in_unit(&cluster, "default:127.61.0.0/28")?;
    cluster.finish()
}
