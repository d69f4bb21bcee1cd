//! One node's card in the diagram: its role, state and work.

use quire_proto::text::strip_bidi;
use quire_proto::upstream::ReportedActivity;

use super::TopologyFacts;
use super::links::NodePair;
use crate::counted;
use crate::sweep::progress::is_large;

const MAX_LISTED_NETWORKS: usize = 3;

/// SVG paths on a grid of 16.
const CROWN_ICON: &str = "M3 13h10l1.5-8-4 2.5L8 3 5.5 7.5l-4-2.5z";
const SERVER_ICON: &str = "M2 2.5h12V7H2zM2 9h12v4.5H2zM4.5 4.75h.5M4.5 11.25h.5";
const EYE_ICON: &str = "M1 8c3.5-6 10.5-6 14 0-3.5 6-10.5 6-14 0zM8 6a2 2 0 1 0 0 4 2 2 0 0 0 0-4z";

pub(super) struct NodeCard {
    pub(super) name: String,
    pub(super) zone: String,
    pub(super) role: &'static str,
    pub(super) icon: &'static str,
    pub(super) state: &'static str,
    /// The CSS class of the state.
    pub(super) tone: &'static str,
    /// The CSS class of the card.
    pub(super) class: &'static str,
    pub(super) networks: Vec<String>,
    /// The line below the networks. `None` if the site does not report them.
    pub(super) share: Option<String>,
    pub(super) is_searching: bool,
    /// `None` for a large search, and below one percent.
    pub(super) sweep_percent: Option<u64>,
    /// The link to the leader, for a node that has no lines.
    pub(super) to_leader: Option<NodePair>,
}

impl NodeCard {
    pub(super) fn new(facts: TopologyFacts<'_>, position: usize, to_leader: Option<NodePair>) -> Self {
        let node = &facts.nodes[position];
        let activity = facts.activity.get(position);

        let (role, icon) = match node.role.as_str() {
            _ if node.leader && facts.is_stale => ("Last leader", CROWN_ICON),
            _ if node.leader => ("Leader", CROWN_ICON),
            "voter" => ("Voter", SERVER_ICON),
            "learner" => ("Learner, no vote", SERVER_ICON),
            "witness" => ("Witness, only votes", EYE_ICON),
            _ => ("", SERVER_ICON),
        };

        let running_class = if node.leader { "leads" } else { "" };
        let (state, tone, class) = match node.alive {
            true if facts.is_stale => ("Was online", "off", "unsure"),
            false if facts.is_stale => ("Was offline", "off", "unsure"),
            false if facts.is_down(position) => ("Offline", "bad", "down"),
            false => ("State unknown", "off", "unsure"),
            true if !node.trouble.is_empty() => ("Cannot read printers", "bad", running_class),
            true if !node.catching_up.is_empty() => ("Catching up", "warn", running_class),
            true if node.draining => ("Drained", "warn", running_class),
            true => ("Online", "good", running_class),
        };

        let networks = activity.iter().flat_map(|activity| &activity.networks).take(MAX_LISTED_NETWORKS);
        let networks: Vec<String> = networks.map(|name| strip_bidi(name).into_owned()).collect();
        let is_running = node.alive && !facts.is_stale;
        let sweep = if is_running { activity.and_then(|activity| activity.sweep) } else { None };

        NodeCard {
            name: strip_bidi(&node.name).into_owned(),
            zone: strip_bidi(&node.zone).into_owned(),
            role,
            icon,
            state,
            tone,
            class,
            share: activity.map(|activity| describe_share(activity, networks.len())),
            networks,
            is_searching: sweep.is_some(),
            sweep_percent: sweep
                .filter(|sweep| !is_large(sweep.addresses))
                .map(|sweep| sweep.done.min(sweep.addresses).saturating_mul(100) / sweep.addresses.max(1))
                .filter(|percent| *percent > 0),
            to_leader,
        }
    }
}

fn describe_share(activity: &ReportedActivity, listed_networks: usize) -> String {
    let ranges = counted(&activity.ranges, "address range");
    match activity.network_count {
        0 => "No address ranges".to_owned(),
        all if all > listed_networks as u64 => format!("{ranges} in {}", counted(&all, "network")),
        _ => ranges,
    }
}
