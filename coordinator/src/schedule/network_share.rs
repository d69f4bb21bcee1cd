//! Each node's share of a network's own `rate`.
//!
//! The nodes that work in the network divide most of it equally. The others divide a reserve, for their checks and for
//! `why --ask`. All nodes derive this from the same rows, so the shares add up to the rate. A share of the zone's rate would not
//! serve: it follows the demand in other networks, and a network without a zone has senders in several.

use std::collections::{BTreeMap, BTreeSet};

use quire_proto::id::UnitId;

use super::turns::{SurveySettings, UnitTurns};
use crate::settings::NetworkRate;

/// The part of the rate for the nodes without work in the network, if there are any.
const RESERVE: f64 = 0.1;

/// The nodes that work in the networks with a rate of their own.
#[derive(Clone, Debug, Default)]
pub struct NetworkShares {
    units: BTreeMap<UnitId, (usize, BTreeSet<u64>)>,
    /// For each network: in how many of its units each node works.
    workers: BTreeMap<usize, BTreeMap<u64, usize>>,
}

impl UnitTurns<'_> {
    /// The nodes that read or search in the unit, now or soon.
    pub fn workers(&self, settings: SurveySettings) -> BTreeSet<u64> {
        let row = self.unit.row;
        let searchers = match self.unit.is_block() {
            true => self.nodes.iter().map(|node| node.id).collect(),
            false => self.senders(settings),
        };
        let readers = row.readers.iter().map(|reader| reader.node);
        readers.chain([row.node]).chain(searchers).filter(|node| *node > 0).collect()
    }
}

impl NetworkShares {
    /// Records the workers of a unit; `None` if it is gone, or its network has no rate.
    pub fn set_unit(&mut self, id: &UnitId, work: Option<(NetworkRate, BTreeSet<u64>)>) {
        if let Some((network, nodes)) = self.units.remove(id) {
            let workers = self.workers.entry(network).or_default();
            nodes.iter().for_each(|node| *workers.entry(*node).or_default() -= 1);
            workers.retain(|_, units| *units > 0);
        }

        if let Some((rate, nodes)) = work {
            let workers = self.workers.entry(rate.network).or_default();
            nodes.iter().for_each(|node| *workers.entry(*node).or_default() += 1);
            self.units.insert(id.clone(), (rate.network, nodes));
        }
    }

    /// The share of node `me`, one of `members` that may send. Without a quorum, other nodes may have its work by now.
    pub fn share(&self, rate: NetworkRate, me: u64, members: usize, has_quorum: bool) -> f64 {
        let workers = self.workers.get(&rate.network);
        let working = workers.map_or(0, BTreeMap::len);
        let others = members.saturating_sub(working);

        if members <= 1 {
            1.0
        } else if !has_quorum {
            RESERVE / members as f64
        } else if !workers.is_some_and(|workers| workers.contains_key(&me)) {
            RESERVE / others.max(1) as f64
        } else if others == 0 {
            1.0 / working as f64
        } else {
            (1.0 - RESERVE) / working as f64
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_of_a_networks_rate_add_up_to_it_and_follow_the_work() {
        let rate = NetworkRate { network: 0, packets_per_second: 20 };
        let unit = |text: &str| UnitId::new("any", text.parse().unwrap());
        let packets =
            |shares: &NetworkShares| [1, 2, 3].map(|me| (20.0 * shares.share(rate, me, 3, true)).round());

        let mut shares = NetworkShares::default();
        shares.set_unit(&unit("10.8.4.0/24"), Some((rate, [1].into())));
        shares.set_unit(&unit("10.8.5.0/24"), Some((rate, [1, 2].into())));
        assert_eq!(packets(&shares), [9.0, 9.0, 2.0]);

        shares.set_unit(&unit("10.8.5.0/24"), None);
        assert_eq!(packets(&shares), [18.0, 1.0, 1.0]);
        assert!(shares.share(rate, 1, 3, false) < RESERVE, "a node that is cut off keeps only a reserve");
    }
}
