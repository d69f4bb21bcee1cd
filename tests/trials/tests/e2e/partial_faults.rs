//! Trials of fail-over, reach and restores with real processes, one for each mechanism. `make accidents` runs all trials.

use anyhow::Result;
use quire_trials::accidents::trials;

#[test]
#[ignore = "full tier"]
fn readings_pass_a_tunnel_that_drops_large_packets() -> Result<()> {
    trials::run("leader-mtu-1400").map(drop)
}

#[test]
#[ignore = "full tier"]
fn a_leader_that_cannot_commit_is_replaced() -> Result<()> {
    trials::run("leader-mtu-700-and-cut").map(drop)
}

#[test]
#[ignore = "full tier"]
fn follower_that_gets_only_heartbeats_loses_its_address_ranges() -> Result<()> {
    trials::run("follower-mtu-700").map(drop)
}

#[test]
#[ignore = "full tier"]
fn a_learner_leads_if_it_alone_reaches_the_web_admin() -> Result<()> {
    trials::run("only-a-learner-reaches-web-admin").map(drop)
}

#[test]
#[ignore = "full tier"]
fn a_leader_whose_port_is_closed_hands_over() -> Result<()> {
    trials::run("leader-port-closed").map(drop)
}

#[test]
#[ignore = "full tier"]
fn branch_office_cut_off_from_the_leader_works_through_a_relay_node() -> Result<()> {
    trials::run("branch-cut-from-leader").map(drop)
}

#[test]
#[ignore = "full tier"]
fn alerts_report_an_overdue_upload_and_a_stalled_node() -> Result<()> {
    trials::run("alerts").map(drop)
}

#[test]
#[ignore = "full tier"]
fn operator_can_choose_which_nodes_vote() -> Result<()> {
    trials::run("vote-option").map(drop)
}

#[test]
#[ignore = "full tier"]
fn clock_jumps_neither_delete_nor_misdate_readings() -> Result<()> {
    trials::run("clock-jumps").map(drop)
}

#[test]
#[ignore = "full tier"]
fn slow_storage_only_delays_readings() -> Result<()> {
    trials::run("slow-storage").map(drop)
}

#[test]
#[ignore = "full tier"]
fn the_survivor_of_a_lost_quorum_reads_all_printers() -> Result<()> {
    trials::run("quorum-lost").map(drop)
}

#[test]
#[ignore = "full tier"]
fn readings_of_a_branch_survive_its_automatic_removal() -> Result<()> {
    trials::run("branch-removed").map(drop)
}

#[test]
#[ignore = "full tier"]
fn node_that_is_cut_off_while_all_others_are_rebuilt_catches_up() -> Result<()> {
    trials::run("branch-misses-rebuild").map(drop)
}

#[test]
#[ignore = "full tier"]
fn printers_behind_firewalls_are_found_although_every_node_is_killed() -> Result<()> {
    trials::run("firewalls-and-killed-owners").map(drop)
}

#[test]
#[ignore = "full tier"]
fn cluster_heals_after_all_its_machines_are_restored() -> Result<()> {
    trials::run("all-restored").map(drop)
}

#[test]
#[ignore = "full tier"]
fn nearer_node_without_the_web_ports_loses_no_meter() -> Result<()> {
    trials::run("node-without-web-ports").map(drop)
}

#[test]
#[ignore = "full tier"]
fn printers_of_two_places_with_one_prefix_are_all_read() -> Result<()> {
    trials::run("two-places").map(drop)
}

#[test]
#[ignore = "full tier"]
fn printers_that_each_admit_one_node_are_all_found_in_a_large_network() -> Result<()> {
    trials::run("access-lists-in-blocks").map(drop)
}
