//! Each member's role, links and share of the networks, for the console and the site report.

use std::collections::BTreeMap;

use ipnet::IpNet;
use quire_coordinator::discovery::networks;
use quire_coordinator::schedule::progress;
use quire_coordinator::settings::DiscoverySettings;
use quire_proto::id::{Millis, NodeId};
use quire_proto::store::{Member, Meta, UnitRow};
use quire_proto::upstream::{ReportedActivity, ReportedLinks, ReportedSweep};

use super::Cluster;
use crate::clock;

/// How many of a node's networks are named. Further ones are only counted.
const MAX_NAMED_NETWORKS: usize = 3;

impl Cluster {
    /// `voter`, `learner` or `witness`.
    pub(crate) fn role_of(&self, member: &Member) -> &'static str {
        match member.witness {
            true => "witness",
            false if self.watch_status().borrow().settled_voters.contains(&NodeId(member.id)) => "voter",
            false => "learner",
        }
    }

    /// The probe results of each of `members`, as far as this node knows them.
    pub(crate) fn links(&self, meta: &Meta, members: &[Member]) -> Vec<ReportedLinks> {
        self.health().links(members, meta, clock::monotonic_millis())
    }

    /// The activity of each of `members`, without the address ranges inside `hide`.
    pub(crate) fn activity(
        &self,
        meta: &Meta,
        members: &[Member],
        units: &[UnitRow],
        discovery: &DiscoverySettings,
        hide: &[IpNet],
    ) -> Vec<ReportedActivity> {
        let mut work = work_by_node(units, discovery, hide, clock::now());
        let links = self.links(meta, members);

        members
            .iter()
            .zip(links)
            .map(|(member, links)| ReportedActivity {
                links: Some(links),
                ..work.remove(&member.id).unwrap_or_default()
            })
            .collect()
    }
}

/// The address ranges that one node owns.
#[derive(Default)]
struct OwnedRanges<'a> {
    units: Vec<&'a UnitRow>,
    /// For each unit, the position of its network among the searched networks.
    network_positions: Vec<usize>,
}

fn work_by_node(
    units: &[UnitRow],
    discovery: &DiscoverySettings,
    hide: &[IpNet],
    now: Millis,
) -> BTreeMap<u64, ReportedActivity> {
    let is_hidden = |unit: &UnitRow| {
        unit.prefix.parse().is_ok_and(|prefix: IpNet| hide.iter().any(|hidden| hidden.contains(&prefix)))
    };
    let searched = networks::searched(units, discovery, hide);

    let mut ranges_by_node: BTreeMap<u64, OwnedRanges<'_>> = BTreeMap::new();
    for (position, network) in searched.iter().enumerate() {
        for unit in network.units.iter().copied().filter(|unit| !is_hidden(unit)) {
            let owned = ranges_by_node.entry(unit.node).or_default();
            owned.network_positions.push(position);
            owned.units.push(unit);
        }
    }

    let mut work = BTreeMap::new();
    for (node, OwnedRanges { units, mut network_positions }) in ranges_by_node {
        network_positions.dedup();
        let named = network_positions.iter().take(MAX_NAMED_NETWORKS);
        let due = units.iter().copied().filter(|unit| progress::is_due(unit, &discovery.schedule, now));
        let sweep = progress::summarize(due, discovery);

        let activity = ReportedActivity {
            links: None,
            networks: named.map(|position| searched[*position].name.clone()).collect(),
            network_count: network_positions.len() as u64,
            ranges: units.len() as u64,
            sweep: (sweep.units > 0).then_some(ReportedSweep {
                addresses: sweep.addresses,
                done: sweep.done,
                seconds_left: sweep.seconds_left,
            }),
        };
        work.insert(node, activity);
    }
    work
}

#[cfg(test)]
mod tests {
    use quire_coordinator::settings::Settings;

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

        let work = work_by_node(&units, &discovery, &hide, Millis(1_700_000_000_000));

        assert_eq!(work[&1].networks, ["10.2.0.0/16", "10.3.0.0/16", "10.4.0.0/16"]);
        assert_eq!((work[&1].network_count, work[&1].ranges, work.len()), (4, 5, 1));
        assert_eq!(work[&1].sweep.map(|sweep| sweep.addresses), Some(5 * 256));
    }
}
