//! Trials of the fail-over rule with real processes. Each builds a site and injects one lasting fault. Readings of all
//! printers must reach the Web Admin during the fault, or an alert must say why they do not.
//!
//! `make accidents` and the nightly workflow run all of them, `make bench` times [`TIMED`], and `make test-full` runs some. With
//! `QUIRE_TRIAL_STEADY=1`, each fault waits until the cluster is steady.

mod idle;
mod layouts;
mod machines;
mod outages;
mod paths;
mod reach;
mod site;
mod template;

use std::time::Duration;

use anyhow::{Context as _, Result};

pub use idle::{IdleCost, byte_counters, idle_costs};
use template::hypervisor;

/// A trial returns the time from its fault until the Web Admin had a new reading of every address range. One without a fault
/// returns the time of its last step.
type Trial = fn() -> Result<Duration>;

/// The trials of a single network fault.
pub const TIMED: [(&str, Trial); 7] = [
    ("leader-mtu-1400", || paths::large_packets_lost("n1", 1_400)),
    ("follower-mtu-1400", || paths::large_packets_lost("n3", 1_400)),
    ("leader-mtu-700", || paths::large_packets_lost("n1", 700)),
    ("follower-mtu-700", || paths::large_packets_lost("n3", 700)),
    ("leader-without-web-admin", paths::leader_without_web_admin),
    ("leader-port-closed", paths::leader_port_closed),
    ("branch-cut-from-leader", paths::branch_cut_from_leader),
];

const OTHERS: [(&str, Trial); 21] = [
    ("slow-storage", || outages::slow_storage(3, 2_200, false)),
    ("slowest-storage-and-leader-killed", || outages::slow_storage(3, 5_000, true)),
    ("single-node-slow-storage", || outages::slow_storage(1, 5_000, false)),
    ("quorum-lost", outages::quorum_lost),
    ("leader-mtu-700-and-cut", paths::stuck_leader_loses_a_follower),
    ("only-a-learner-reaches-web-admin", paths::only_a_learner_reaches_web_admin),
    ("successor-reaches-web-admin", paths::successor_reaches_web_admin),
    ("alerts", paths::alerts),
    ("headquarters-and-branches", layouts::headquarters_and_branches),
    ("vote-option", layouts::vote_option),
    ("twelve-join-at-once", layouts::twelve_join_at_once),
    ("distant-voters", layouts::distant_voters),
    ("idle-nodes", layouts::idle_nodes),
    ("clock-jumps", machines::clock_jumps),
    ("single-node-clock-jumps", machines::single_node_clock_jumps),
    ("leader-disk-full", machines::leader_disk_full),
    ("all-addresses-changed", machines::all_addresses_changed),
    ("route-to-printers-lost", machines::route_to_printers_lost),
    ("snmp-firewalled", machines::snmp_firewalled),
    ("address-changed", machines::address_changed),
    ("recover-drained", machines::recover_drained),
];

/// The trials of machines from one template.
const TEMPLATE: [(&str, Trial); 22] = [
    ("replaced-when-ready", template::replaced_when_ready),
    ("one-name-for-all-peers", template::one_name_for_all_peers),
    ("founder-reverted", template::founder_reverted),
    ("majority-reverted", template::majority_reverted),
    ("unlisted-survivor", template::unlisted_survivor),
    ("newcomer-port-closed", template::newcomer_port_closed),
    ("branch-removed", template::branch_removed),
    ("nat-cards", template::nat_cards),
    ("listed-peers-gone", template::listed_peers_gone),
    ("namesake", template::namesake),
    ("all-restored", hypervisor::all_restored),
    ("restored-without-a-voter", hypervisor::restored_without_a_voter),
    ("two-restored", hypervisor::two_restored),
    ("majority-returns-after-recover", hypervisor::majority_returns_after_recover),
    ("drill", || hypervisor::drill(false)),
    ("drill-from-backups", || hypervisor::drill(true)),
    ("clone", hypervisor::clone),
    ("all-moved", hypervisor::all_moved),
    ("addresses-exchanged", hypervisor::addresses_exchanged),
    ("branch-reverted", hypervisor::branch_reverted),
    ("branch-misses-rebuild", hypervisor::branch_misses_rebuild),
    ("restored-with-ipv6", hypervisor::restored_with_ipv6),
];

fn all() -> impl Iterator<Item = (&'static str, Trial)> {
    TIMED.into_iter().chain(OTHERS).chain(TEMPLATE).chain(reach::TRIALS)
}

/// The names of all trials.
pub fn names() -> impl Iterator<Item = &'static str> {
    all().map(|(name, _)| name)
}

/// Runs a trial. Returns `None` if it was skipped because this host lacks something that it needs.
pub fn run(name: &str) -> Result<Option<Duration>> {
    let (_, trial) = all().find(|(known, _)| *known == name).context("no such trial")?;
    match trial() {
        Err(error) if error.is::<site::Skipped>() => Ok(None),
        result => result.map(Some).with_context(|| format!("trial {name}")),
    }
}
