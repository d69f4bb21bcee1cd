//! Tests of probes that are sent while printers are replaced.

use super::site::{HOSTS, ProbedSite, address};
use super::*;

/// A site in whose first range node 2 has found other devices than the known ones, which node 1 has read.
fn site_with_unconfirmed_findings() -> ProbedSite {
    let mut site = ProbedSite::new(3, OPEN, "");
    site.findings =
        |node, range, hops| ((node, range) == (2, 0)).then_some(ProbeResult::OtherDevice { hops });
    site.run_round(2);
    site
}

/// Makes other printers the known ones in the first range.
fn read_new_printers(site: &mut ProbedSite) {
    for host in 1..=HOSTS {
        let device = DeviceRow { faces: vec![format!("new{host}")], ..site.device(address(0, host)) };
        site.state.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));
    }
}

fn twins(site: &ProbedSite) -> Vec<(u64, usize)> {
    site.unit(0).twins.iter().map(|twins| (twins.node, twins.hosts.len())).collect()
}

#[test]
fn new_printers_that_one_node_probes_before_their_first_read_and_others_after_it_are_no_twins() {
    let mut site = site_with_unconfirmed_findings();
    read_new_printers(&mut site);
    site.findings = |_, _, _| None;

    for node in [1, 3, 2] {
        site.run_round(node);
        assert_eq!(twins(&site), [], "after the probes of node {node}");
    }

    let groups = site.unit(0).printers;
    assert!(matches!(&groups[..], [all] if all.nodes.len() == 3), "{groups:?}");
    assert!(groups[0].nodes.iter().all(|result| result.answers && !result.in_doubt), "{groups:?}");
}

#[test]
fn second_place_is_noticed_although_the_printers_of_the_first_are_replaced_meanwhile() {
    let mut site = site_with_unconfirmed_findings();
    read_new_printers(&mut site);

    site.probe_and_plan();
    assert_eq!(twins(&site), [(2, 4)]);
}

#[test]
fn twins_stay_when_the_printers_of_the_first_place_are_replaced() {
    let mut site = site_with_unconfirmed_findings();
    site.run_round(1);
    assert_eq!(twins(&site), [(2, 4)]);

    read_new_printers(&mut site);
    site.run_round(3);
    assert_eq!(twins(&site), [(2, 4)]);
}
