//! The cluster diagram of both consoles, drawn from the nodes of a site report.
//!
//! This file chooses and orders the nodes. `card` describes one node, `links` rates the link between each pair, and
//! `layout` places the lines.
//!
//! Invariant: a link is drawn as working only if both of its ends report that, and the report is current.

mod card;
mod layout;
mod links;
pub mod timeline;

use std::collections::BTreeSet;

use askama::Template;
use quire_proto::upstream::{ReportedActivity, ReportedNode};

use card::NodeCard;
use layout::{MeshLayout, UplinkPaths};
use links::{LinkCondition, LinkMatrix, NodePair};

/// More nodes than this do not fit side by side. A larger cluster has lines only between its voters.
const MAX_WIRED_NODES: usize = 6;
/// Nodes and faults beyond these limits are only counted.
const MAX_NODES: usize = 100;
const MAX_LISTED_FAULTS: usize = 8;

/// The leader's link to the Web Admin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UplinkCondition {
    Connected,
    /// The site connects only to check in.
    ChecksIn,
    /// Like `ChecksIn`, and the facts are those of the last check-in.
    CheckedIn,
    /// The link should be open, but is not.
    Down,
}

impl UplinkCondition {
    fn line_and_label(self) -> (LinkCondition, &'static str) {
        match self {
            Self::Connected => (LinkCondition::Works, "Connected by mutual TLS"),
            Self::ChecksIn | Self::CheckedIn => (LinkCondition::Unknown, "Connected only for check-ins"),
            Self::Down => (LinkCondition::Broken, "No connection"),
        }
    }
}

/// What a diagram shows.
#[derive(Clone, Copy, Debug, Default)]
pub struct TopologyFacts<'a> {
    /// The members.
    pub nodes: &'a [ReportedNode],
    /// In the order of `nodes`. Empty for a site of an earlier release.
    pub activity: &'a [ReportedActivity],
    /// `None` without a Web Admin.
    pub uplink: Option<UplinkCondition>,
    /// The site has stopped reporting, so these facts may no longer hold.
    pub is_stale: bool,
}

impl TopologyFacts<'_> {
    fn leader(&self) -> Option<usize> {
        self.nodes.iter().position(|node| node.leader)
    }

    /// Whether a node is known to be down. Without a leader, no node knows which others are running.
    fn is_down(&self, position: usize) -> bool {
        !self.nodes[position].alive && self.leader().is_some()
    }

    fn remark(&self) -> Option<&'static str> {
        if self.is_stale {
            Some("The site is not connected. This is its last report, and its present state is unknown.")
        } else if self.leader().is_none() {
            Some("No leader is known. An election needs a majority of the voters.")
        } else if self.uplink == Some(UplinkCondition::CheckedIn) {
            Some("As of the last check-in.")
        } else if self.activity.is_empty() {
            Some("This site's release reports neither its links nor how it shares the networks.")
        } else {
            None
        }
    }
}

/// The diagram, which renders as HTML.
#[derive(Template)]
#[template(path = "topology.html")]
pub struct TopologyDiagram {
    remark: Option<&'static str>,
    /// The line style and the label of the link to the Web Admin.
    uplink: Option<(LinkCondition, &'static str)>,
    uplink_paths: Option<UplinkPaths>,
    /// The nodes that have lines, grouped by zone.
    wired: Vec<Vec<NodeCard>>,
    /// The other nodes, grouped by zone.
    further: Vec<Vec<NodeCard>>,
    omitted_nodes: usize,
    mesh: MeshLayout,
    legend: BTreeSet<LinkCondition>,
    /// Faulty links between running nodes, whether they have a line or not.
    faults: Vec<NodePair>,
    omitted_faults: usize,
}

impl TopologyDiagram {
    /// Lays out the diagram. The facts may come from a site, and need not be consistent.
    pub fn new(facts: TopologyFacts<'_>) -> Self {
        let nodes = facts.nodes;
        let leader = facts.leader();
        let (wired, mut further) = split_wired(nodes);
        further.truncate(MAX_NODES - wired.len());

        let links = LinkMatrix::new(facts, wired.iter().chain(&further).copied());
        let mesh = MeshLayout::new(wired.len(), |one, other| links.pair(wired[one], wired[other]));

        let by_zone = |positions: &[usize], leader: Option<usize>| -> Vec<Vec<NodeCard>> {
            let card = |&position: &usize| {
                NodeCard::new(facts, position, leader.map(|leader| links.pair(position, leader)))
            };
            let zones = positions.chunk_by(|one, other| nodes[*one].zone == nodes[*other].zone);
            zones.map(|zone| zone.iter().map(card).collect()).collect()
        };
        let further = by_zone(&further, leader);

        let drawn = mesh.wires.iter().map(|wire| &wire.pair);
        let drawn = drawn.chain(further.iter().flatten().filter_map(|card| card.to_leader.as_ref()));
        let legend = drawn.map(|pair| pair.condition).collect();

        let mut faults = links.faults();
        let omitted_faults = faults.len().saturating_sub(MAX_LISTED_FAULTS);
        faults.truncate(MAX_LISTED_FAULTS);

        let leader_cell = wired.iter().position(|position| Some(*position) == leader);
        TopologyDiagram {
            remark: facts.remark(),
            uplink: facts.uplink.map(UplinkCondition::line_and_label),
            uplink_paths: leader_cell.map(|cell| UplinkPaths::new(cell, wired.len())),
            wired: by_zone(&wired, None),
            further,
            omitted_nodes: nodes.len().saturating_sub(MAX_NODES),
            mesh,
            legend,
            faults,
            omitted_faults,
        }
    }
}

/// The positions of the nodes that get lines, and of the others. Both are in the order of zones and names, so that a
/// fail-over moves no card.
fn split_wired(nodes: &[ReportedNode]) -> (Vec<usize>, Vec<usize>) {
    let is_wired = |position: &usize| {
        nodes.len() <= MAX_WIRED_NODES || nodes[*position].leader || nodes[*position].role != "learner"
    };
    let (mut wired, mut further): (Vec<usize>, Vec<usize>) = (0..nodes.len()).partition(is_wired);

    // If there are too many, the leader must keep its lines.
    wired.sort_by_key(|position| !nodes[*position].leader);
    further.extend(wired.split_off(wired.len().min(MAX_WIRED_NODES)));

    for positions in [&mut wired, &mut further] {
        // By length first, so that n2 comes before n10.
        positions.sort_by_key(|position| {
            (&nodes[*position].zone, nodes[*position].name.len(), &nodes[*position].name)
        });
    }
    (wired, further)
}

#[cfg(test)]
mod tests;
