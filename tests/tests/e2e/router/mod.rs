//! Tests of real nodes that search branches behind one router, `r1` of a [`RoutedLab`]. Its host `h1` has all their addresses.

mod capture;
mod limits;
mod outage;

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use anyhow::Result;
use quire_tests::cluster::TestCluster;
use quire_tests::fleet::{Fleet, FleetSpec};
use quire_tests::netns::in_netns;
use quire_tests::routed::RoutedLab;

/// The address of `h1`, to which `r1` routes the branches.
const BRANCH_ROUTER: &str = "10.77.1.2";

/// Builds the lab. `r1` has no default route, so it reports a network without a route.
fn start_lab(label: &str) -> Result<Option<RoutedLab>> {
    let Some(lab) = RoutedLab::start(label)? else { return Ok(None) };
    lab.ip("r1", "route del default")?;
    // A namespace inherits this from the machine. Probes of unused addresses would then loop between `h1` and `r1`.
    lab.sysctl("h1", "net.ipv4.ip_forward=0")?;
    Ok(Some(lab))
}

fn route(lab: &RoutedLab, network: &str) -> Result<()> {
    lab.ip("r1", &format!("route replace {network} via {BRANCH_ROUTER}"))
}

/// Starts so many printers in `h1`, from the address `base` on.
fn start_printers(lab: &RoutedLab, base: Ipv4Addr, printers: u32, community: &str) -> Result<Fleet> {
    for address in (0..printers).map(|n| Ipv4Addr::from_bits(base.to_bits() + n)) {
        lab.ip("h1", &format!("addr add {address}/32 dev lan0"))?;
    }

    let spec = FleetSpec {
        base,
        port: 161,
        printers: printers as usize,
        others: 0,
        community: community.to_owned(),
        seed: base.to_bits().into(),
        any_address: true,
        ..FleetSpec::default()
    };
    in_netns(Some(&lab.name_of("h1")), || Fleet::start(&spec))?
}

/// The printers of these fleets that the cluster does not list.
fn missing_printers(cluster: &TestCluster, fleets: &[Fleet]) -> Result<BTreeSet<Ipv4Addr>> {
    let devices = cluster.list(&["devices"])?;
    let is_listed =
        |address: &Ipv4Addr| devices.iter().any(|device| device["address"] == address.to_string());

    let addresses = fleets.iter().flat_map(Fleet::truth).map(|printer| printer.address);
    Ok(addresses.filter(|address| !is_listed(address)).collect())
}
