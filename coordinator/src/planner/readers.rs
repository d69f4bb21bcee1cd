//! The choice of other readers for single printers: those that do not answer their range's owner, or are nearer to
//! another node. They are part of the range's grant, so no move of a range loses a printer.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use quire_proto::id::{NodeId, rendezvous_weight};
use quire_proto::store::{NodeReach, Reader};

use super::{PlanView, UnitSpec, may_contact};
use crate::network::printer_reach::{self, result_of};

impl PlanView {
    /// The readers in a unit's row.
    pub(super) fn current_readers(&self, spec: &UnitSpec) -> &[Reader] {
        self.printers.get(spec).map_or(&[], |range| &range.readers)
    }

    /// The readers that a unit needs beside `owner`, sorted by node. An owner that is pinned, or `is_on_trial` with a
    /// new release, keeps all printers that answer it.
    pub(super) fn readers(&self, spec: &UnitSpec, owner: NodeId, is_on_trial: bool) -> Vec<Reader> {
        let Some(range) = self.printers.get(spec).filter(|range| range.is_probed) else { return Vec::new() };
        let keeps_all =
            is_on_trial || self.placement(spec).is_some_and(|placement| placement.pin == Some(owner));

        let mut hosts_by_reader: BTreeMap<u64, BTreeSet<IpAddr>> = BTreeMap::new();
        for group in &range.groups {
            let own = result_of(&group.nodes, owner.0).filter(|own| own.answers);
            let is_better = |other: &&NodeReach| match own {
                None => other.answers,
                Some(own) => !keeps_all && other.hops.zip(own.hops).is_some_and(|(other, own)| other < own),
            };
            let better: Vec<NodeReach> = group.nodes.iter().filter(is_better).copied().collect();
            if better.is_empty() {
                continue;
            }

            for ip in printer_reach::hosts(spec.prefix, &group.hosts) {
                let current = printer_reach::other_reader(spec.prefix, &range.readers, ip);
                if let Some(reader) = self.choose_reader(spec, &better, current, own.is_none()) {
                    hosts_by_reader.entry(reader).or_default().insert(ip);
                }
            }
        }

        let reader = |(node, hosts)| Reader { node, hosts: printer_reach::encode_hosts(spec.prefix, hosts) };
        hosts_by_reader.into_iter().map(reader).collect()
    }

    /// The nearest working node of `candidates`, and among equals the current reader. A node that may not work well
    /// counts only if the printer `is_unread` otherwise.
    fn choose_reader(
        &self,
        spec: &UnitSpec,
        candidates: &[NodeReach],
        current: Option<u64>,
        is_unread: bool,
    ) -> Option<u64> {
        let nearest = candidates.iter().filter_map(|result| result.hops).min();
        let range = spec.prefix.to_string();

        let ranked = candidates.iter().filter_map(|result| {
            let node = self.nodes.iter().find(|node| node.id.0 == result.node)?;
            let is_new = current != Some(result.node);
            let is_unready = result.in_doubt || node.behind || !node.is_stable(self.now);
            let is_unsure = node.stalled || (is_new && is_unready);
            let may_read = node.is_eligible() && may_contact(self, node, spec) && (is_unread || !is_unsure);

            let weight = Reverse(rendezvous_weight(&range, node.id));
            may_read.then_some((is_unsure, result.hops.or(nearest), is_new, weight, result.node))
        });
        ranked.min().map(|(.., node)| node)
    }
}
