//! Log lines about the cluster, with the nodes' names: who leads and why, what moved, and who votes.
//!
//! Every node derives them from its own tables, and only while those are current, so a replayed log adds no lines.

use std::collections::BTreeMap;
use std::time::Duration;

use quire_coordinator::raft::catch_up::Backlog;
use quire_coordinator::raft::readiness::NotReady;
use quire_coordinator::state::timeline::takeovers;
use quire_coordinator::store::rows;
use quire_coordinator::store::tables::TableError;
use quire_proto::id::NodeId;
use quire_proto::message::takeover;
use quire_proto::upstream::ReportedTakeover;

use crate::Cluster;

const INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MemberState {
    Online,
    CatchingUp,
    Offline,
}

/// The facts whose changes are logged.
#[derive(Clone, Debug, Default)]
struct ClusterFacts {
    /// Each member's name and state, by id.
    members: BTreeMap<u64, (String, MemberState)>,
    voters: Vec<String>,
    failure_tolerance: u32,
    /// Newest first.
    timeline: Vec<ReportedTakeover>,
}

impl Cluster {
    /// Runs until it is dropped.
    pub(super) async fn log_events(&self) {
        let mut known: Option<ClusterFacts> = None;
        let mut readiness = Err(NotReady::NoQuorum);

        loop {
            tokio::time::sleep(INTERVAL).await;

            let is_up_to_date = self.health().is_up_to_date();
            // Other code stops the node if a table cannot be read.
            if is_up_to_date && let Ok(facts) = self.facts() {
                let lines =
                    known.as_ref().map_or_else(|| facts.summary(), |known| facts.changes_since(known));
                lines.iter().for_each(|line| tracing::info!("{line}"));
                known = Some(facts);
            }

            let before = std::mem::replace(&mut readiness, self.readiness());
            match readiness {
                _ if readiness == before => {}
                Ok(()) => tracing::info!("{} is ready", self.me().name),
                Err(NotReady::Starting) => {}
                Err(NotReady::AwaitsUpgrade) => {
                    tracing::info!("{}", self.upgrade_wait().unwrap_or_default());
                }
                Err(why) => tracing::info!("{} is not ready: {why}", self.me().name),
            }
        }
    }

    fn facts(&self) -> Result<ClusterFacts, TableError> {
        let tables = self.view();
        let meta = rows::meta(&tables)?;
        let voter_ids = self.watch_status().borrow().settled_voters.clone();

        let mut facts = ClusterFacts {
            failure_tolerance: self.failure_tolerance(),
            timeline: takeovers(&tables, &[])?,
            ..ClusterFacts::default()
        };
        for member in rows::members(&tables)? {
            let state = match rows::node_liveness(&meta, member.id) {
                None => MemberState::Offline,
                Some(heard) if Backlog::of(heard).is_some() => MemberState::CatchingUp,
                Some(_) => MemberState::Online,
            };
            if voter_ids.contains(&NodeId(member.id)) {
                facts.voters.push(member.name.clone());
            }
            facts.members.insert(member.id, (member.name, state));
        }
        facts.voters.sort();
        facts.voters.resize(voter_ids.len(), "a former member".to_owned());
        Ok(facts)
    }
}

impl ClusterFacts {
    /// The lines of a node that has just started.
    fn summary(&self) -> Vec<String> {
        let leader = self.timeline.iter().find(|entry| entry.kind == "leader");
        let leader = leader.map(|entry| format!("{} leads, since {}: {}", entry.node, entry.at, entry.why));
        leader.into_iter().chain([self.describe_voters()]).collect()
    }

    fn changes_since(&self, before: &ClusterFacts) -> Vec<String> {
        let mut lines = Vec::new();
        for (id, (name, _)) in &before.members {
            if !self.members.contains_key(id) {
                lines.push(format!("{name} (node {id}) is no longer a member"));
            }
        }
        for (id, (name, state)) in &self.members {
            lines.push(match (before.members.get(id), state) {
                (None, _) => format!("{name} joined as node {id}"),
                (Some((_, former)), _) if former == state => continue,
                (Some(_), MemberState::Online) => format!("{name} is online and has caught up"),
                (Some(_), MemberState::CatchingUp) => format!("{name} is catching up"),
                (Some(_), MemberState::Offline) => format!("{name} is offline"),
            });
        }

        lines.extend(self.timeline.iter().rev().filter_map(|entry| describe_if_new(entry, &before.timeline)));
        if self.voters != before.voters || self.failure_tolerance != before.failure_tolerance {
            lines.push(self.describe_voters());
        }
        lines
    }

    fn describe_voters(&self) -> String {
        format!("the voters are {}; {} may fail now", self.voters.join(", "), self.failure_tolerance)
    }
}

/// The sentence for what is new in an entry. The timeline adds the ranges of a later plan to the entry of their move.
fn describe_if_new(entry: &ReportedTakeover, known: &[ReportedTakeover]) -> Option<String> {
    let is_same = |other: &&ReportedTakeover| {
        other.at == entry.at
            && other.kind == entry.kind
            && other.node == entry.node
            && other.former == entry.former
    };
    let range_count = match known.iter().find(is_same) {
        None => entry.range_count,
        Some(known) if known.range_count < entry.range_count => entry.range_count - known.range_count,
        Some(_) => return None,
    };

    let what = takeover::what(&ReportedTakeover { range_count, ..entry.clone() });
    Some(match entry.took_ms {
        Some(_) => format!("{what} after {}: {}", takeover::took(entry), entry.why),
        None => format!("{what}: {}", entry.why),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fail_over_is_logged_once_with_names_and_reasons() {
        let member = |id: u64, state| (id, (format!("n{id}"), state));
        let before = ClusterFacts {
            members: [1, 2, 3].map(|id| member(id, MemberState::Online)).into(),
            voters: ["n1", "n2", "n3"].map(str::to_owned).into(),
            failure_tolerance: 1,
            timeline: Vec::new(),
        };
        let entry = |kind: &str, range_count, why: &str| ReportedTakeover {
            at: "2026-12-18T08:00:00.000Z".into(),
            kind: kind.into(),
            node: "n2".into(),
            former: "n1".into(),
            range_count,
            why: why.into(),
            took_ms: (range_count == 0).then_some(850),
            ..ReportedTakeover::default()
        };
        let mut after = ClusterFacts { failure_tolerance: 0, ..before.clone() };
        after.members.extend([member(1, MemberState::Offline)]);
        after.timeline =
            vec![entry("ranges", 2, "n1 was offline"), entry("leader", 0, "n1 stopped answering")];

        assert_eq!(
            after.changes_since(&before),
            [
                "n1 is offline",
                "n2 took the lead from n1 after 850 ms: n1 stopped answering",
                "2 address ranges moved from n1 to n2: n1 was offline",
                "the voters are n1, n2, n3; 0 may fail now",
            ]
        );
        assert_eq!(after.summary()[0], "n2 leads, since 2026-12-18T08:00:00.000Z: n1 stopped answering");

        let mut later = after.clone();
        later.timeline[0].range_count = 5;
        assert_eq!(later.changes_since(&after), ["3 address ranges moved from n1 to n2: n1 was offline"]);
    }
}
