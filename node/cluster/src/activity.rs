//! Each member's role, links and share of the networks, for the console and the site report.

use quire_coordinator::health::member_problem;
use quire_coordinator::schedule::unit_totals::{NodeTotals, UnitTotals};
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta};
use quire_proto::upstream::{ReportedActivity, ReportedLinks, ReportedNode, ReportedSweep};

use super::Cluster;
use crate::clock;

/// How many of a node's networks are named. Further ones are only counted.
const MAX_NAMED_NETWORKS: usize = 3;

impl Cluster {
    /// `voter`, `learner` or `witness`.
    pub fn role_of(&self, member: &Member) -> &'static str {
        match member.witness {
            true => "witness",
            false if self.watch_status().borrow().settled_voters.contains(&NodeId(member.id)) => "voter",
            false => "learner",
        }
    }

    /// A member as both consoles show it. `leader` is the node that leads, if any does.
    pub fn reported_node(&self, member: &Member, meta: &Meta, leader: Option<NodeId>) -> ReportedNode {
        let backup_at_ms = self.condition_of(member).backup_at_ms;
        ReportedNode {
            name: member.name.clone(),
            address: member.address.clone(),
            zone: member.zone.clone(),
            role: self.role_of(member).to_owned(),
            leader: leader == Some(NodeId(member.id)),
            alive: self.is_alive(meta, NodeId(member.id)),
            draining: member.draining,
            version: member.version.clone(),
            trouble: member_problem(member, meta).to_owned(),
            catching_up: self.backlog_of(member, meta).map(|backlog| backlog.to_string()).unwrap_or_default(),
            backup_at: if backup_at_ms > 0 { Millis(backup_at_ms).rfc3339() } else { String::new() },
        }
    }

    /// The probe results of each of `members`, as far as this node knows them.
    pub fn links(&self, meta: &Meta, members: &[Member]) -> Vec<ReportedLinks> {
        self.health().links(members, meta, clock::monotonic_millis())
    }

    /// The activity of each of `members`.
    pub fn activity(&self, meta: &Meta, members: &[Member], totals: &UnitTotals) -> Vec<ReportedActivity> {
        let now = clock::now();
        let is_paused = self.is_search_paused();
        let work = members.iter().map(|member| {
            let work = work_of(totals.of_node(NodeId(member.id)), now);
            if is_paused { ReportedActivity { sweep: None, ..work } } else { work }
        });
        let links = self.links(meta, members);

        work.zip(links).map(|(work, links)| ReportedActivity { links: Some(links), ..work }).collect()
    }
}

fn work_of(node: &NodeTotals, now: Millis) -> ReportedActivity {
    let sweep = node.progress(now);
    ReportedActivity {
        links: None,
        networks: node.network_names().take(MAX_NAMED_NETWORKS).map(str::to_owned).collect(),
        network_count: node.network_names().len() as u64,
        ranges: node.units,
        sweep: (sweep.units > 0).then_some(ReportedSweep {
            addresses: sweep.addresses,
            done: sweep.done,
            seconds_left: sweep.seconds_left,
        }),
    }
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;
    use quire_proto::store::UnitRow;

    use super::*;

    #[test]
    fn member_activity_report_lists_a_limited_number_of_networks_and_omits_hidden_ones() {
        let unit = |(node, network, range): (u64, u8, u8)| UnitRow {
            unit: format!("any:10.{network}.{range}.0/24"),
            prefix: format!("10.{network}.{range}.0/24"),
            segment: format!("10.{network}.0.0/16"),
            zone: "any".into(),
            node,
            ..UnitRow::default()
        };
        let units = [(1, 1, 1), (1, 2, 1), (1, 2, 2), (1, 3, 1), (1, 4, 1), (1, 5, 1), (2, 1, 2)].map(unit);
        let discovery = Settings::default().discovery;
        let hide = ["10.1.0.0/16".parse().unwrap()];

        let totals = UnitTotals::new(&discovery, &hide).with_units(&units);
        let work = work_of(totals.of_node(NodeId(1)), Millis(1_700_000_000_000));

        assert_eq!(work.networks, ["10.2.0.0/16", "10.3.0.0/16", "10.4.0.0/16"]);
        assert_eq!((work.network_count, work.ranges, totals.count()), (4, 5, 5));
        assert_eq!(work.sweep.map(|sweep| sweep.addresses), Some(5 * 256));
    }
}
