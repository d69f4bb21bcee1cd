//! The reason why one node reads a printer, in the words of its page, `quire why` and `quire plan --explain`.
//!
//! A grant stores no reason, so it is derived from what the planner chooses by: the nodes' states, the placements, and the
//! results of the printer's reach probes.

use std::collections::BTreeMap;
use std::net::IpAddr;

use quire_proto::id::{ANY_ZONE, Millis, NodeId};
use quire_proto::store::{Member, NodeReach, UnitRow};

use super::view::placements;
use super::{NodeView, PlanView, UnitSpec, may_contact};
use crate::network::printer_reach::{self, meter_rank, result_of};
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{TableError, TableRead};

/// Further nodes of one clause are only counted.
const MAX_NAMED_NODES: usize = 4;

/// The node that reads a printer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExplainedReader {
    pub node: String,
    /// The words that follow "because". In them, "it" is the printer.
    pub reason: String,
    /// The nodes that get no answer from the printer, although the reader does.
    pub unanswered: Vec<NodeId>,
}

/// How another node compares with the reader. The order is that of the clauses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Comparison {
    Unanswered,
    HearsOtherDevice,
    LacksMeters,
    Forbidden,
    OtherZone,
    Offline,
    Drained,
    Unable,
    Farther,
    EquallyNear,
    /// It is nearer, or one of the two has not probed the printer.
    Undecided,
}

impl Comparison {
    fn of_probes(reader: Option<NodeReach>, other: Option<NodeReach>) -> Comparison {
        // A printer that answers no node says nothing about any of them.
        let Some((reader, other)) = reader.filter(|reader| reader.answers).zip(other) else {
            return Self::Undecided;
        };

        match reader.hops.zip(other.hops) {
            _ if other.other_device => Self::HearsOtherDevice,
            _ if !other.answers => Self::Unanswered,
            _ if meter_rank(&other) < meter_rank(&reader) => Self::LacksMeters,
            Some((own, others)) if others > own => Self::Farther,
            Some((own, others)) if others == own => Self::EquallyNear,
            _ => Self::Undecided,
        }
    }

    /// Whether the node could not read the printer as well as the reader does.
    fn is_worse(self) -> bool {
        self < Self::EquallyNear
    }

    fn clause(self, nodes: &[&str]) -> Option<String> {
        let names = list_nodes(nodes);
        let [is, gets] = if nodes.len() == 1 { ["is", "gets"] } else { ["are", "get"] };

        Some(match self {
            Self::Unanswered => format!("it does not answer {names}"),
            Self::HearsOtherDevice => format!("another device answers {names} at its address"),
            Self::LacksMeters => format!("{names} {gets} only some of its meters"),
            Self::Forbidden => format!("a placement forbids {names}"),
            Self::OtherZone => format!("{names} {is} in another zone"),
            Self::Offline => format!("{names} {is} offline"),
            Self::Drained => format!("{names} {is} drained"),
            Self::Unable => format!("{names} cannot read printers now"),
            Self::Farther => format!("{names} {is} farther away"),
            Self::EquallyNear => format!("{names} {is} no nearer"),
            Self::Undecided => return None,
        })
    }
}

/// `n1, n2 and n3`.
fn list_nodes(nodes: &[&str]) -> String {
    if nodes.len() > MAX_NAMED_NODES {
        let (named, others) = nodes.split_at(MAX_NAMED_NODES - 1);
        return format!("{} and {} other nodes", named.join(", "), others.len());
    }

    match nodes {
        [first @ .., last] if !first.is_empty() => format!("{} and {last}", first.join(", ")),
        _ => nodes.concat(),
    }
}

/// The members and the placements, to explain the readers of many printers.
pub struct ReaderExplainer {
    /// Sorted by name, without witnesses. `view.nodes` has the same order.
    members: Vec<Member>,
    view: PlanView,
}

impl ReaderExplainer {
    pub fn read(tables: &impl TableRead, settings: &Settings) -> Result<ReaderExplainer, TableError> {
        let meta = rows::meta(tables)?;
        let is_alive = |member: &Member| rows::node_liveness(&meta, member.id).is_some();
        Ok(ReaderExplainer::new(rows::members(tables)?, settings, is_alive))
    }

    fn new(mut members: Vec<Member>, settings: &Settings, is_alive: impl Fn(&Member) -> bool) -> Self {
        members.retain(|member| !member.witness);
        members.sort_by(|one, other| one.name.cmp(&other.name));

        let nodes = members.iter().map(|member| NodeView::of(member, is_alive(member), Millis(0))).collect();
        let view = PlanView { nodes, placements: placements(settings, &members), ..PlanView::default() };
        ReaderExplainer { members, view }
    }

    /// Explains the reader of the printer at `ip` of the range `unit`. `None` if it has none.
    pub fn explain(&self, unit: &UnitRow, ip: IpAddr) -> Option<ExplainedReader> {
        let spec = UnitSpec::of_row(unit)?;
        let reader_id = printer_reach::reader_at(unit, ip);
        let reader = self.members.iter().find(|member| member.id == reader_id)?;

        let results = printer_reach::results_at(spec.prefix, &unit.printers, ip);
        let mut others: BTreeMap<Comparison, Vec<&str>> = BTreeMap::new();
        let mut unanswered = Vec::new();
        for (member, node) in
            self.members.iter().zip(&self.view.nodes).filter(|(member, _)| member.id != reader_id)
        {
            let by_probes =
                Comparison::of_probes(result_of(results, reader_id), result_of(results, member.id));
            if matches!(by_probes, Comparison::Unanswered | Comparison::HearsOtherDevice) {
                unanswered.push(node.id);
            }
            others.entry(self.obstacle(node, &spec).unwrap_or(by_probes)).or_default().push(&member.name);
        }

        let is_pinned =
            self.view.placement(&spec).is_some_and(|placement| placement.pin == Some(NodeId(reader_id)));
        let reason = if others.is_empty() {
            "no other node reads printers".to_owned()
        } else if is_pinned && reader_id == unit.node {
            format!("a placement pins its network to {}", reader.name)
        } else {
            self.describe(unit, reader, &others)
        };
        Some(ExplainedReader { node: reader.name.clone(), reason, unanswered })
    }

    /// What keeps a node from every printer of a range.
    fn obstacle(&self, node: &NodeView, spec: &UnitSpec) -> Option<Comparison> {
        let obstacles = [
            (spec.zone != ANY_ZONE && spec.zone != node.zone, Comparison::OtherZone),
            (!may_contact(&self.view, node, spec), Comparison::Forbidden),
            (node.draining, Comparison::Drained),
            (!node.alive, Comparison::Offline),
            (!node.can_collect, Comparison::Unable),
        ];
        obstacles.into_iter().find_map(|(applies, obstacle)| applies.then_some(obstacle))
    }

    /// Words the comparisons. Where some node would do as well, the assignment of the range has decided.
    fn describe(&self, unit: &UnitRow, reader: &Member, others: &BTreeMap<Comparison, Vec<&str>>) -> String {
        let is_owner = reader.id == unit.node;
        let mut clauses = Vec::new();
        if is_owner && others.keys().any(|comparison| !comparison.is_worse()) {
            clauses.push(format!("its address range is assigned to {}", reader.name));
        }

        let relevant = others.iter().filter(|(comparison, _)| is_owner || comparison.is_worse());
        clauses.extend(relevant.filter_map(|(comparison, nodes)| comparison.clause(nodes)));

        let owner = self.members.iter().find(|member| member.id == unit.node && !is_owner);
        let is_owner_worse = |owner: &Member| {
            others
                .iter()
                .any(|(comparison, nodes)| comparison.is_worse() && nodes.contains(&owner.name.as_str()))
        };
        if clauses.is_empty() || owner.is_some_and(|owner| !is_owner_worse(owner)) {
            return "the leader has not yet returned it to the node of its address range".to_owned();
        }
        clauses.join(", and ")
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::{PrinterGroup, Reader};

    use super::*;

    const RANGE: &str = "10.1.0.0/24";
    const NEAR: NodeReach = NodeReach {
        node: 0,
        answers: true,
        hops: Some(1),
        in_doubt: false,
        lacks_meters: false,
        other_device: false,
        had_meters: false,
        compared: None,
    };
    const FAR: NodeReach = NodeReach { hops: Some(3), ..NEAR };
    const SILENT: NodeReach = NodeReach { answers: false, hops: None, ..NEAR };
    const PARTIAL: NodeReach = NodeReach { lacks_meters: true, ..NEAR };

    /// Why n1 reads a printer in a range of `owner`, with these results of n1, n2 and n3.
    fn reason(owner: u64, results: [NodeReach; 3], settings: &str, offline: u64) -> String {
        let ip = IpAddr::from([10, 1, 0, 5]);
        let hosts = printer_reach::encode_hosts(RANGE.parse().unwrap(), [ip]);
        let nodes = (1..).zip(results).map(|(node, result)| NodeReach { node, ..result }).collect();
        let unit = UnitRow {
            zone: ANY_ZONE.into(),
            prefix: RANGE.into(),
            segment: RANGE.into(),
            node: owner,
            readers: Vec::from_iter((owner != 1).then(|| Reader { node: 1, hosts: hosts.clone() })),
            printers: vec![PrinterGroup { hosts, nodes }],
            ..UnitRow::default()
        };

        let members = [1, 3, 2].map(|id| Member { id, name: format!("n{id}"), ..Member::default() });
        let settings = Settings::parse(settings).unwrap();
        let explainer = ReaderExplainer::new(members.into(), &settings, |member| member.id != offline);
        let reader = explainer.explain(&unit, ip).unwrap();
        assert_eq!(reader.node, "n1");
        reader.reason
    }

    #[test]
    fn reason_names_what_the_probes_of_the_other_nodes_found() {
        for (owner, results, expected) in [
            (2, [NEAR, SILENT, SILENT], "it does not answer n2 and n3"),
            (2, [NEAR, SILENT, NEAR], "it does not answer n2"),
            (2, [FAR, PARTIAL, SILENT], "it does not answer n3, and n2 gets only some of its meters"),
            (2, [NEAR, FAR, FAR], "n2 and n3 are farther away"),
            (2, [NEAR, NEAR, SILENT], "the leader has not yet returned it to the node of its address range"),
            (1, [NEAR, SILENT, SILENT], "it does not answer n2 and n3"),
            (1, [NEAR; 3], "its address range is assigned to n1, and n2 and n3 are no nearer"),
            (1, [SILENT; 3], "its address range is assigned to n1"),
        ] {
            assert_eq!(reason(owner, results, "", 0), expected);
        }
    }

    #[test]
    fn placements_and_offline_nodes_count_before_probes() {
        let placement = |line: &str| format!("[[placement]]\nsegment = '{RANGE}'\n{line}\n");

        assert_eq!(
            reason(1, [FAR, NEAR, NEAR], &placement("pin = 'n1'"), 0),
            "a placement pins its network to n1"
        );
        assert_eq!(
            reason(1, [FAR, NEAR, NEAR], &placement("forbid = ['n2']"), 3),
            "a placement forbids n2, and n3 is offline"
        );
    }

    #[test]
    fn long_list_of_nodes_is_cut() {
        assert_eq!(list_nodes(&["a", "b", "c", "d"]), "a, b, c and d");
        assert_eq!(list_nodes(&["a", "b", "c", "d", "e"]), "a, b, c and 2 other nodes");
    }
}
