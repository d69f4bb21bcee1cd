//! Checks of the links between nodes, of each node's connection to the Web Admin, and of single points of failure.

use std::collections::{BTreeMap, BTreeSet};

use quire_cluster::{Cluster, clock};
use quire_coordinator::health::weak_points::{SiteGraph, WeakPoint};
use quire_coordinator::raft::membership::VoterLinks;
use quire_coordinator::store::rows;
use quire_proto::cluster::link_test::Verdict;
use quire_proto::cluster::{TestNetworkReply, TestNetworkRequest};
use quire_proto::id::NodeId;
use quire_proto::message;
use quire_proto::store::member::VotePreference;
use quire_proto::store::{Member, Meta};

use super::cluster::{is_catching_up, member_name, own_backlog};
use super::{DoctorFinding, pluralize};

const REDUNDANCY_CHECK: &str = "redundancy";

/// The results of the members' network tests, and the cluster's state when they started.
#[derive(Default)]
pub(super) struct NetworkSurvey {
    members: Vec<Member>,
    meta: Meta,
    voters: BTreeSet<NodeId>,
    replies: BTreeMap<u64, TestNetworkReply>,
    /// Whether all reachable members were asked, and also tested their connection to the Web Admin.
    is_full: bool,
}

impl NetworkSurvey {
    /// Runs the tests on this node and, if `is_full`, on all nodes that it reaches.
    pub(super) async fn run(cluster: &Cluster, is_full: bool) -> NetworkSurvey {
        if own_backlog(cluster).is_some() {
            return NetworkSurvey::default();
        }

        let members = rows::members(&cluster.view()).unwrap_or_default();
        let meta = rows::meta(&cluster.view()).unwrap_or_default();
        let voters = cluster.watch_status().borrow().voters.clone();

        let paths = cluster.health().own_report(clock::monotonic_millis());
        let mut peers = if is_full { [paths.reachable, paths.relayed].concat() } else { Vec::new() };
        peers.retain(|node| !is_catching_up(cluster, *node));
        let tests = peers.into_iter().chain([cluster.me().id.0]).map(|node| async move {
            let request = TestNetworkRequest { envelope: None, web_admin: is_full, members: true };
            let mut reply = cluster.test_network(NodeId(node), request).await.ok()?;
            reply.links.retain(|link| !is_catching_up(cluster, link.to));
            Some((node, reply))
        });
        let replies = futures::future::join_all(tests).await.into_iter().flatten().collect();

        NetworkSurvey { members, meta, voters, replies, is_full }
    }

    pub(super) fn findings(&self) -> Vec<DoctorFinding> {
        let mut found = self.check_links();
        if self.is_full {
            found.extend(self.check_web_admin());
            found.extend(self.check_weak_points());
        }
        found
    }

    /// Whether two running nodes can do without a direct link, as two branch offices can.
    pub(super) fn is_link_optional(&self, one: u64, other: u64) -> bool {
        let ends = [one, other];
        let are_live_followers =
            ends.iter().all(|node| self.is_alive(*node) && *node != self.meta.claim_node);
        let has_non_voter = ends.iter().any(|node| !self.voters.contains(&NodeId(*node)));
        let members = self.members.iter().filter(|member| ends.contains(&member.id));
        let zones: BTreeSet<_> = members.map(|member| &member.zone).collect();

        are_live_followers && has_non_voter && zones.len() == 2
    }

    fn is_alive(&self, node: u64) -> bool {
        rows::node_liveness(&self.meta, node).is_some()
    }

    fn name(&self, node: u64) -> String {
        member_name(&self.members, node)
    }

    /// Each tested link: from which node, to which node, and the result.
    fn verdicts(&self) -> impl Iterator<Item = (u64, u64, Verdict)> {
        self.replies
            .iter()
            .flat_map(|(from, reply)| reply.links.iter().map(|link| (*from, link.to, link.verdict())))
    }

    fn check_links(&self) -> Vec<DoctorFinding> {
        const CHECK: &str = "paths";
        let mut found = Vec::new();
        // For each link that loses large packets, the directions in which it is known to.
        let mut lossy: BTreeMap<(u64, u64), BTreeSet<(u64, u64)>> = BTreeMap::new();
        let mut working = 0;
        for (from, to, verdict) in self.verdicts() {
            let link = (from.min(to), from.max(to));
            match verdict {
                Verdict::Works => working += 1,
                Verdict::LosesLargeSent => lossy.entry(link).or_default().extend([(from, to)]),
                Verdict::LosesLargeReceived => lossy.entry(link).or_default().extend([(to, from)]),
                Verdict::LosesLarge => _ = lossy.entry(link).or_default(),
                Verdict::NoConnection if self.is_alive(to) && !self.is_link_optional(from, to) => {
                    let what = message::link_blocked(self.name(from), self.name(to));
                    let fix = "let TCP to its address pass every firewall; a node in a branch office needs `--vote never`";
                    found.push(DoctorFinding::problem(CHECK, what, fix).about(self.name(to)));
                }
                Verdict::NoConnection => {}
            }
        }

        for ((one, other), directions) in lossy {
            let direction = match directions.first().filter(|_| directions.len() == 1) {
                Some((from, to)) => {
                    format!("from {} to {}", self.name(*from), self.name(*to))
                }
                None => format!("between {} and {}", self.name(one), self.name(other)),
            };
            let fix = "let ICMP \"fragmentation needed\" pass, clamp the TCP MSS on the tunnel, or lower the MTU of both nodes";
            found.push(DoctorFinding::problem(CHECK, message::large_packets_lost(direction), fix));
        }

        if found.is_empty() && working > 0 {
            let what = pluralize(working, "connection carries", "connections carry")
                + " large packets in both directions";
            found.push(DoctorFinding::ok(CHECK, what));
        }
        found
    }

    fn check_web_admin(&self) -> Vec<DoctorFinding> {
        const CHECK: &str = "uplink";
        let Some(enroll) = &self.meta.upstream else { return Vec::new() };
        let check = |member: &Member| {
            let error = &self.replies.get(&member.id)?.web_admin_error;
            let what = format!("it does not reach the Web Admin: {error}");
            let fix = format!("let it connect to {}; only a node that can is able to upload", enroll.url);

            let finding = if error.is_empty() {
                DoctorFinding::ok(CHECK, "it reaches the Web Admin")
            } else if member.id == self.meta.claim_node {
                DoctorFinding::problem(CHECK, what, fix)
            } else if member.vote() == VotePreference::Never {
                DoctorFinding::ok(CHECK, "it does not reach the Web Admin, and need not: it never leads")
            } else {
                DoctorFinding::note(CHECK, what, fix)
            };
            Some(finding.about(&member.name))
        };
        self.members.iter().filter_map(check).collect()
    }

    /// The graph of nodes and working links. A link that could not be tested counts as working.
    fn graph(&self) -> SiteGraph {
        let nodes: BTreeSet<NodeId> = self.meta.heard.iter().map(|heard| NodeId(heard.node)).collect();

        let mut links: BTreeSet<_> = self
            .voters
            .iter()
            .flat_map(|voter| nodes.iter().map(|node| VoterLinks::key(*voter, *node)))
            .collect();
        links.extend(self.verdicts().map(|(from, to, _)| VoterLinks::key(NodeId(from), NodeId(to))));
        for (from, to, _) in self.verdicts().filter(|(.., verdict)| *verdict == Verdict::NoConnection) {
            links.remove(&VoterLinks::key(NodeId(from), NodeId(to)));
        }

        let may_upload = |member: &&Member| {
            (member.vote() != VotePreference::Never || member.id == self.meta.claim_node)
                && self.replies.get(&member.id).is_none_or(|reply| reply.web_admin_error.is_empty())
        };
        let uploaders = self.members.iter().filter(may_upload).map(|member| NodeId(member.id)).collect();

        SiteGraph { nodes, voters: self.voters.clone(), links, uploaders }
    }

    fn check_weak_points(&self) -> Vec<DoctorFinding> {
        // The check `size` covers a single node.
        if self.members.len() < 2 {
            return Vec::new();
        }

        let describe = |point: WeakPoint| {
            let (lost, fix) = match point {
                WeakPoint::Node(node) => {
                    (self.name(node.0), "run three voters that reach each other and the Web Admin")
                }
                WeakPoint::Link(one, other) => (
                    format!("the link between {} and {}", self.name(one.0), self.name(other.0)),
                    "let all voters reach each other",
                ),
                WeakPoint::Uplink(_) if self.meta.upstream.is_none() => return None,
                WeakPoint::Uplink(node) => (
                    format!("the link from {} to the Web Admin", self.name(node.0)),
                    "let a second node that may vote reach the Web Admin",
                ),
            };
            Some(DoctorFinding::note(
                REDUNDANCY_CHECK,
                format!("the loss of {lost} would stop the site"),
                fix,
            ))
        };
        let mut found: Vec<_> = self.graph().weak_points().into_iter().filter_map(describe).collect();
        found.extend(self.check_zone_majority());
        found
    }

    /// Reports that no zone has a majority of the votes, although one has the three nodes that it would take.
    fn check_zone_majority(&self) -> Option<DoctorFinding> {
        // The number of nodes and of voters in each zone.
        let mut zones: BTreeMap<&str, (usize, usize)> = BTreeMap::new();
        for member in &self.members {
            let (nodes, votes) = zones.entry(&member.zone).or_default();
            *nodes += 1;
            *votes += usize::from(self.voters.contains(&NodeId(member.id)));
        }

        let (zone, (nodes, votes)) = zones.iter().max_by_key(|(_, counts)| **counts)?;
        let has_majority_zone = zones.values().any(|(_, votes)| votes * 2 > self.voters.len());
        if *nodes < 3 || has_majority_zone {
            return None;
        }

        let what = format!(
            "the loss of the WAN between the zones would stop the site: {zone} has {votes} of {} votes",
            self.voters.len()
        );
        let fix = "to keep one zone uploading alone, give three of its nodes `--vote prefer`";
        Some(DoctorFinding::note(REDUNDANCY_CHECK, what, fix))
    }
}
