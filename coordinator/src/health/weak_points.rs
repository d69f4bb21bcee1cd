//! Single points of failure: each node and link whose loss would stop the site's uploads.

use std::collections::BTreeSet;

use quire_proto::id::NodeId;

use crate::raft::membership::VoterLinks;

/// The nodes and links that work now.
#[derive(Clone, Debug, Default)]
pub struct SiteGraph {
    /// The running nodes.
    pub nodes: BTreeSet<NodeId>,
    /// All voters, also those that are offline.
    pub voters: BTreeSet<NodeId>,
    /// The direct links, as [`VoterLinks::key`].
    pub links: BTreeSet<(NodeId, NodeId)>,
    /// The nodes that may lead and reach the Web Admin.
    pub uploaders: BTreeSet<NodeId>,
}

/// A single point of failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WeakPoint {
    Node(NodeId),
    /// The link between two nodes.
    Link(NodeId, NodeId),
    /// A node's route to the Web Admin.
    Uplink(NodeId),
}

impl SiteGraph {
    /// All single points of failure; none if the site's uploads have stopped already.
    pub fn weak_points(&self) -> Vec<WeakPoint> {
        if !self.works_without(None) {
            return Vec::new();
        }

        let nodes = self.nodes.iter().copied().map(WeakPoint::Node);
        let links = self.links.iter().map(|(one, other)| WeakPoint::Link(*one, *other));
        let uplinks = self.uploaders.iter().copied().map(WeakPoint::Uplink);
        nodes.chain(links).chain(uplinks).filter(|lost| !self.works_without(Some(*lost))).collect()
    }

    /// Whether, without `lost`, some voter can be elected, and that voter or a node that it reaches can lead and
    /// upload.
    fn works_without(&self, lost: Option<WeakPoint>) -> bool {
        let is_running = |node: NodeId| self.nodes.contains(&node) && lost != Some(WeakPoint::Node(node));
        let is_direct = |from: NodeId, to: NodeId| {
            let (one, other) = VoterLinks::key(from, to);
            let is_linked = self.links.contains(&(one, other)) && lost != Some(WeakPoint::Link(one, other));
            is_running(from) && is_running(to) && (from == to || is_linked)
        };
        // Directly, or through one relay.
        let reaches = |from, to| self.nodes.iter().any(|via| is_direct(from, *via) && is_direct(*via, to));
        let has_majority = |node: NodeId| {
            self.voters.iter().filter(|to| reaches(node, **to)).count() * 2 > self.voters.len()
        };
        let reaches_uploader = |leader: NodeId| {
            self.uploaders.iter().any(|node| lost != Some(WeakPoint::Uplink(*node)) && reaches(leader, *node))
        };

        self.voters.iter().any(|voter| has_majority(*voter) && reaches_uploader(*voter))
    }
}
