//! The choice of other readers for single printers: those that do not answer their range's owner, give it
//! fewer meters, or are nearer to another node. They are part of the range's grant, so no move of a range loses a printer
//! or a meter.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_proto::id::{NodeId, rendezvous_weight};
use quire_proto::store::{NodeReach, Reader};

use super::{PlanView, UnitSpec, may_contact};
use crate::network::printer_reach::{self, gets_all_meters, meter_rank, result_of};

/// Why a printer needs another reader than its range's owner.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ReaderNeed {
    /// It is not known to answer the owner.
    Answers,
    /// The owner does not get all of its meters.
    Meters,
    /// It only saves hops.
    Distance,
}

impl PlanView {
    /// The readers in a unit's row.
    pub(super) fn current_readers(&self, spec: &UnitSpec) -> &[Reader] {
        self.printers.get(spec).map_or(&[], |range| &range.readers)
    }

    /// The readers that a unit needs beside `owner`, sorted by node. An owner that is pinned, or `is_on_trial` with a
    /// new release, keeps all printers that give it all their meters.
    pub(super) fn readers(&self, spec: &UnitSpec, owner: NodeId, is_on_trial: bool) -> Vec<Reader> {
        let Some(range) = self.printers.get(spec).filter(|range| range.is_probed) else { return Vec::new() };
        let keeps_all =
            is_on_trial || self.placement(spec).is_some_and(|placement| placement.pin == Some(owner));

        let mut hosts_by_reader: BTreeMap<u64, BTreeSet<IpAddr>> = BTreeMap::new();
        for group in &range.groups {
            let own = result_of(&group.nodes, owner.0).filter(|own| own.answers);
            let need = match own {
                None => ReaderNeed::Answers,
                Some(own) if own.lacks_meters => ReaderNeed::Meters,
                Some(_) if keeps_all => continue,
                Some(_) => ReaderNeed::Distance,
            };

            let is_nearer = |other: &NodeReach| {
                other.hops.zip(own.and_then(|own| own.hops)).is_some_and(|(other, own)| other < own)
            };
            let is_better = |other: &&NodeReach| match need {
                ReaderNeed::Answers => other.answers,
                ReaderNeed::Meters => own.is_some_and(|own| meter_rank(other) > meter_rank(&own)),
                ReaderNeed::Distance => gets_all_meters(other) && is_nearer(other),
            };
            let better: Vec<NodeReach> = group.nodes.iter().filter(is_better).copied().collect();
            if better.is_empty() {
                continue;
            }

            for ip in printer_reach::hosts(spec.prefix, &group.hosts) {
                let current = printer_reach::other_reader(spec.prefix, &range.readers, ip);
                if let Some(reader) = self.choose_reader(spec, &better, current, need) {
                    hosts_by_reader.entry(reader).or_default().insert(ip);
                }
            }
        }

        let reader = |(node, hosts)| Reader { node, hosts: printer_reach::encode_hosts(spec.prefix, hosts) };
        hosts_by_reader.into_iter().map(reader).collect()
    }

    /// The nearest working node of `candidates` that gets all meters, and among equals the current reader. The greater the
    /// `need`, the less certain it must be that the node works well.
    fn choose_reader(
        &self,
        spec: &UnitSpec,
        candidates: &[NodeReach],
        current: Option<u64>,
        need: ReaderNeed,
    ) -> Option<u64> {
        let nearest = candidates.iter().filter_map(|result| result.hops).min();
        let range = spec.prefix.to_string();

        let ranked = candidates.iter().filter_map(|result| {
            let node = self.nodes.iter().find(|node| node.id.0 == result.node)?;
            let is_new = current != Some(result.node);
            let is_unready = result.in_doubt || node.behind || !node.is_stable(self.now);
            let is_unsure = node.stalled || (is_new && is_unready);
            let is_sure_enough = match need {
                ReaderNeed::Answers => true,
                ReaderNeed::Meters => !(node.stalled || is_new && result.in_doubt),
                ReaderNeed::Distance => !is_unsure,
            };
            let may_read = node.is_eligible() && may_contact(self, node, spec) && is_sure_enough;

            let weight = Reverse(rendezvous_weight(&range, node.id));
            let quality = (node.stalled, Reverse(meter_rank(result)), is_unsure);
            may_read.then_some((quality, result.hops.or(nearest), is_new, weight, result.node))
        });
        ranked.min().map(|(.., node)| node)
    }
}
