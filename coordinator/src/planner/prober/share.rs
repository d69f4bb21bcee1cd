//! Which printers of a range a node probes in a large cluster, so that a printer gets about as many probes as from three nodes.
//!
//! Every node probes one printer of the range, and a second if the first is silent. Only the owner and the two nearest other
//! nodes probe all: they are the ones that a fail-over needs. A printer with an access list is probed by every node, as is
//! one that misses a read. The periodic recheck covers all printers, and so corrects what a sample got wrong.

use std::net::IpAddr;

use quire_proto::id::{NodeId, fnv1a, rendezvous_weight};
use quire_proto::store::UnitRow;

use super::printer::{NODES_PER_TURN, ProbeTarget};
use crate::network::printer_reach::{self, RangeReach};

/// After so many silent printers, a node takes it that a firewall closes the whole range to it.
const SILENT_SAMPLES: usize = 2;

/// What a node does about a printer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeDuty {
    Probe,
    Skip,
    /// It reports silence without a probe.
    AssumeSilent,
}

/// A node's part in the probes of one range.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct ProbeShare {
    is_among_nearest: bool,
    has_answer: bool,
    silent_printers: usize,
    /// The printers that are silent for a node which hears others of the range.
    selective: Vec<IpAddr>,
}

impl ProbeShare {
    pub(super) fn of(unit: &UnitRow, me: NodeId) -> ProbeShare {
        let Ok(range) = unit.prefix.parse() else { return ProbeShare::default() };
        let reach = RangeReach::of(&unit.printers);

        let distance = |node: u64| {
            let hops = printer_reach::median_hops(&unit.printers, node).unwrap_or(u32::MAX);
            (hops, rendezvous_weight(&unit.unit, NodeId(node)))
        };
        let own_distance = distance(me.0);
        let nearer =
            reach.hearing.iter().filter(|node| **node != unit.node && distance(**node) < own_distance);
        let has_answer = reach.hearing.contains(&me.0);

        let mut share = ProbeShare {
            is_among_nearest: has_answer
                && (unit.node == me.0 || (nearer.count() as u64) < NODES_PER_TURN - 1),
            has_answer,
            ..ProbeShare::default()
        };
        for group in &unit.printers {
            let hosts = printer_reach::hosts(range, &group.hosts);
            let lacks_reach = |result: &&_| !printer_reach::gets_all_meters(result);
            if group.nodes.iter().filter(lacks_reach).any(|result| reach.hearing.contains(&result.node)) {
                share.selective.extend(hosts);
            } else if printer_reach::result_of(&group.nodes, me.0).is_some_and(|own| !own.answers) {
                share.silent_printers += hosts.len();
            }
        }
        share
    }

    /// The printer that stands for the range: one without a result while samples are missing, and else always the same.
    pub(super) fn sample<'t>(&self, targets: impl Iterator<Item = &'t ProbeTarget>) -> Option<IpAddr> {
        let is_sampling = self.silent_printers < SILENT_SAMPLES;
        let usable =
            targets.filter(|target| !target.is_missed() && !self.selective.contains(&target.peer.ip()));
        let order =
            |target: &&ProbeTarget| (is_sampling && target.own.is_some(), fnv1a(target.device.id.bytes()));
        usable.min_by_key(order).map(|target| target.peer.ip())
    }

    pub(super) fn duty(&self, target: &ProbeTarget, sample: Option<IpAddr>) -> ProbeDuty {
        let ip = target.peer.ip();
        let is_involved =
            (target.is_reader && self.has_answer) || target.is_last_reader || self.is_among_nearest;
        let is_special = target.is_missed() || self.selective.contains(&ip);
        if target.turn.nodes <= NODES_PER_TURN || is_involved || is_special {
            return ProbeDuty::Probe;
        }

        match (self.has_answer, target.own) {
            (true, Some(_)) => ProbeDuty::Probe,
            (true, None) => ProbeDuty::Skip,
            (false, _) if sample == Some(ip) => ProbeDuty::Probe,
            (false, None) if self.silent_printers >= SILENT_SAMPLES => ProbeDuty::AssumeSilent,
            (false, _) => ProbeDuty::Skip,
        }
    }
}
