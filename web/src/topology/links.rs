//! The condition of the link between two nodes, from the probes of both.

use std::collections::BTreeMap;

use quire_proto::text::strip_bidi;

use super::TopologyFacts;

/// From best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LinkCondition {
    Works,
    Unknown,
    Relayed,
    OneWay,
    Lossy,
    Broken,
}

impl LinkCondition {
    pub(super) fn class(self) -> &'static str {
        match self {
            Self::Works => "works",
            Self::Unknown => "unknown",
            Self::Relayed | Self::OneWay | Self::Lossy => "impaired",
            Self::Broken => "broken",
        }
    }

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Works => "Link works",
            Self::Unknown => "Link unknown",
            Self::Relayed => "Relayed",
            Self::OneWay => "One-way",
            Self::Lossy => "Large packets lost",
            Self::Broken => "Link broken",
        }
    }

    /// The sign on a faulty line, as an SVG path around the origin.
    pub(super) fn mark(self) -> Option<&'static str> {
        match self {
            Self::Works | Self::Unknown => None,
            Self::Relayed => Some("M-4.5 2h2a2.5 4.5 0 0 1 5 0h2"),
            Self::OneWay => Some("M-4 0h8M1-3l3 3-3 3"),
            Self::Lossy => Some("M0-4v4.5M0 3.5v.1"),
            Self::Broken => Some("M-2.5-2.5l5 5m0-5l-5 5"),
        }
    }
}

/// The link between two nodes.
pub(super) struct NodePair {
    pub(super) condition: LinkCondition,
    /// Only the second node connects to the first.
    is_reversed: bool,
    /// The condition as a sentence with both names.
    pub(super) text: String,
}

impl NodePair {
    /// The rotation of the mark, on a line that runs from the first node at `line_degrees`.
    pub(super) fn mark_degrees(&self, line_degrees: u32) -> u32 {
        match self.condition {
            LinkCondition::OneWay if self.is_reversed => line_degrees + 180,
            LinkCondition::OneWay => line_degrees,
            _ => 0,
        }
    }
}

/// The probe results of all nodes.
pub(super) struct LinkMatrix<'a> {
    facts: TopologyFacts<'a>,
    /// The positions of the shown nodes that are not down.
    running: Vec<usize>,
    /// By the positions of sender and receiver.
    probes: BTreeMap<(usize, usize), LinkCondition>,
}

impl<'a> LinkMatrix<'a> {
    pub(super) fn new(facts: TopologyFacts<'a>, shown: impl Iterator<Item = usize>) -> Self {
        use LinkCondition::{Broken, Lossy, Relayed, Works};
        let running: Vec<usize> = shown.filter(|position| !facts.is_down(*position)).collect();
        let mut probes = BTreeMap::new();
        if facts.is_stale {
            return LinkMatrix { facts, running, probes };
        }

        for &from in &running {
            let Some(links) = facts.activity.get(from).and_then(|activity| activity.links.as_ref()) else {
                continue;
            };
            for (peers, result) in [
                (&links.direct, Works),
                (&links.relayed, Relayed),
                (&links.lossy, Lossy),
                (&links.failed, Broken),
            ] {
                for to in peers.iter().map(|to| *to as usize).filter(|to| *to < facts.nodes.len()) {
                    probes.insert((from, to), result);
                }
            }
        }
        LinkMatrix { facts, running, probes }
    }

    pub(super) fn pair(&self, one: usize, other: usize) -> NodePair {
        use LinkCondition::{Broken, Lossy, OneWay, Relayed, Unknown, Works};
        let probe = |from: usize, to: usize| self.probes.get(&(from, to)).copied().unwrap_or(Unknown);
        let out = probe(one, other);
        let back = probe(other, one);

        let better = out.min(back);
        let worse = out.max(back);
        let condition = match (better, worse) {
            (Lossy, _) => Lossy,
            (Works, Relayed | Broken) => OneWay,
            _ => worse,
        };

        let is_reversed = condition == OneWay && back == Works;
        let ends = if is_reversed { [other, one] } else { [one, other] };
        let [first, second] = ends.map(|position| strip_bidi(&self.facts.nodes[position].name));
        let text = match condition {
            Works => format!("The link between {first} and {second} works."),
            Unknown => format!("The link between {first} and {second} is unknown."),
            Relayed => format!("The link between {first} and {second} is relayed."),
            OneWay if worse == Relayed => {
                format!("{first} connects to {second}, but the way back is relayed.")
            }
            OneWay => format!("{first} connects to {second}, but not the other way."),
            Lossy => format!("The link between {first} and {second} loses large packets."),
            Broken => format!("The link between {first} and {second} is broken."),
        };
        NodePair { condition, is_reversed, text }
    }

    /// The faulty links between running nodes, worst first.
    pub(super) fn faults(&self) -> Vec<NodePair> {
        let mut faults = Vec::new();
        for (index, one) in self.running.iter().enumerate() {
            let pairs = self.running[index + 1..].iter().map(|other| self.pair(*one, *other));
            faults.extend(pairs.filter(|pair| pair.condition > LinkCondition::Unknown));
        }
        faults.sort_by_key(|pair| std::cmp::Reverse(pair.condition));
        faults
    }
}
