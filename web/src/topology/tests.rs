//! Tests of the diagram's model and markup.

use quire_proto::upstream::{ReportedLinks, ReportedSweep};

use super::LinkCondition::{Broken, Lossy, OneWay, Relayed, Unknown, Works};
use super::*;

/// A healthy site in which `n0` leads, and up to five nodes vote.
struct Site {
    nodes: Vec<ReportedNode>,
    activity: Vec<ReportedActivity>,
}

impl Site {
    fn of(count: u32) -> Site {
        let node = |index| ReportedNode {
            name: format!("n{index}"),
            zone: "hq".into(),
            role: if index < 5 { "voter" } else { "learner" }.into(),
            leader: index == 0,
            alive: true,
            ..ReportedNode::default()
        };
        let activity = |index| ReportedActivity {
            links: Some(ReportedLinks {
                direct: (0..count).filter(|to| *to != index).collect(),
                ..ReportedLinks::default()
            }),
            networks: vec![format!("10.{index}.0.0/16")],
            network_count: 4,
            ranges: 9,
            sweep: Some(ReportedSweep { addresses: 200, done: 80, seconds_left: None }),
        };
        Site { nodes: (0..count).map(node).collect(), activity: (0..count).map(activity).collect() }
    }

    fn set_probe(&mut self, from: usize, to: u32, result: LinkCondition) {
        let links = self.activity[from].links.as_mut().unwrap();
        links.direct.retain(|peer| *peer != to);
        match result {
            Works => links.direct.push(to),
            Relayed => links.relayed.push(to),
            Lossy => links.lossy.push(to),
            Broken => links.failed.push(to),
            Unknown | OneWay => {}
        }
    }

    fn facts(&self) -> TopologyFacts<'_> {
        let uplink = Some(UplinkCondition::Connected);
        TopologyFacts { nodes: &self.nodes, activity: &self.activity, uplink, is_stale: false }
    }

    fn diagram(&self) -> TopologyDiagram {
        TopologyDiagram::new(self.facts())
    }
}

fn names(zones: &[Vec<NodeCard>]) -> Vec<Vec<&str>> {
    zones.iter().map(|zone| zone.iter().map(|card| card.name.as_str()).collect()).collect()
}

#[test]
fn cluster_diagram_shows_a_link_as_working_only_if_both_nodes_report_so() {
    for (out, back, expected) in [
        (Works, Works, Works),
        (Works, Unknown, Unknown),
        (Works, Broken, OneWay),
        (Works, Relayed, OneWay),
        (Relayed, Relayed, Relayed),
        (Lossy, Broken, Lossy),
        (Lossy, Works, Lossy),
        (Broken, Unknown, Broken),
    ] {
        let mut site = Site::of(2);
        site.set_probe(0, 1, out);
        site.set_probe(1, 0, back);

        let links = LinkMatrix::new(site.facts(), 0..2);
        let pairs = [links.pair(0, 1), links.pair(1, 0)];
        assert!(pairs.iter().all(|pair| pair.condition == expected), "{out:?} and {back:?}");
        if expected == OneWay {
            assert!(pairs.iter().all(|pair| pair.text.starts_with("n0 connects to n1")));
            assert_eq!(pairs.map(|pair| pair.mark_degrees(90)), [90, 270]);
        }
    }
}

#[test]
fn cluster_diagram_moves_the_uplink_but_no_node_card_after_a_failover() {
    let mut site = Site::of(3);
    site.nodes[1].zone = "lab".into();
    let before = site.diagram();

    site.nodes[0].leader = false;
    site.nodes[0].alive = false;
    site.nodes[2].leader = true;
    site.set_probe(2, 0, Broken);
    let after = site.diagram();

    assert_eq!(names(&before.wired), [vec!["n0", "n2"], vec!["n1"]]);
    assert_eq!(names(&after.wired), names(&before.wired));
    let conditions: Vec<_> = after.mesh.wires.iter().map(|wire| wire.pair.condition).collect();
    assert_eq!(conditions, [Broken, Works, Unknown], "the dead node's last report does not count");
    assert!(after.faults.is_empty());
    assert!(before.uplink_paths.unwrap().horizontal.ends_with("16.7 36V80"));
    assert!(after.uplink_paths.unwrap().horizontal.ends_with("50.0 36V80"));
}

#[test]
fn cluster_diagram_cards_show_each_nodes_role_state_and_work() {
    let mut site = Site::of(6);
    site.nodes[1].draining = true;
    site.nodes[2].alive = false;
    site.nodes[3].trouble = "disk full".into();
    site.nodes[4].role = "witness".into();

    let cards = site.diagram().wired.remove(0);
    assert_eq!(
        cards.iter().map(|card| (card.role, card.state)).collect::<Vec<_>>(),
        [
            ("Leader", "Online"),
            ("Voter", "Drained"),
            ("Voter", "Offline"),
            ("Voter", "Cannot read printers"),
            ("Witness, only votes", "Online"),
            ("Learner, no vote", "Online"),
        ]
    );
    assert_eq!(cards[0].share.as_deref(), Some("9 address ranges in 4 networks"));
    assert_eq!([cards[0].sweep_percent, cards[2].sweep_percent], [Some(40), None]);

    site.nodes[0].leader = false;
    assert_eq!(site.diagram().wired[0][2].state, "State unknown");
}

#[test]
fn cluster_diagram_of_a_stale_report_shows_nothing_as_healthy() {
    let site = Site::of(8);
    let stale = TopologyFacts { is_stale: true, uplink: Some(UplinkCondition::Down), ..site.facts() };
    let current = site.diagram().to_string();
    let stale = TopologyDiagram::new(stale).to_string();

    for healthy in ["works", "good", "Online", "leads", "Sweep"] {
        let has = |page: &str| page.split(|c: char| !c.is_alphabetic()).any(|word| word == healthy);
        assert!(has(&current) && !has(&stale), "{healthy}");
    }
}

#[test]
fn cluster_diagram_of_a_check_in_report_is_labelled_as_of_the_last_check_in() {
    let site = Site::of(1);
    let facts = TopologyFacts { uplink: Some(UplinkCondition::CheckedIn), ..site.facts() };
    assert!(TopologyDiagram::new(facts).to_string().contains("As of the last check-in."));
}

#[test]
fn cluster_diagram_of_an_earlier_release_shows_unknown_links_and_no_work() {
    let diagram = Site { activity: Vec::new(), ..Site::of(3) }.diagram();
    assert_eq!(diagram.legend, BTreeSet::from([Unknown]));
    assert!(diagram.remark.is_some() && !diagram.to_string().contains("address range"));
}

#[test]
fn large_cluster_diagram_draws_links_between_voters_and_lists_other_faults() {
    let mut site = Site::of(30);
    for to in 10..20 {
        site.set_probe(29, to, Broken);
    }

    let diagram = site.diagram();
    assert_eq!((diagram.mesh.wires.len(), diagram.further[0].len()), (10, 25));
    assert_eq!(diagram.further[0][0].to_leader.as_ref().unwrap().text, "The link between n5 and n0 works.");
    assert_eq!((diagram.faults.len(), diagram.omitted_faults), (8, 2));
}

#[test]
fn cluster_diagram_lines_end_at_their_node_cards_and_do_not_overlap() {
    for count in 1..=6 {
        let wires = Site::of(count).diagram().mesh.wires;
        assert_eq!(wires.len() as u32, count * (count - 1) / 2);
        for (index, wire) in wires.iter().enumerate() {
            let [one, other] =
                [wire.start, wire.end].map(|position| (position * count as f32 / 100.0) as u32);
            assert_eq!(wire.pair.text, format!("The link between n{one} and n{other} works."));
            assert!(wires[..index].iter().all(|earlier| earlier.lane != wire.lane
                || earlier.end < wire.start
                || wire.end < earlier.start));
        }
    }
}

#[test]
fn cluster_diagram_truncates_and_escapes_an_inconsistent_site_report() {
    let mut site = Site::of(120);
    site.nodes[0].name = "<b>\u{202e}".into();
    site.set_probe(0, u32::MAX, Broken);
    site.activity[0].sweep = Some(ReportedSweep { addresses: 0, done: u64::MAX, seconds_left: None });

    let html = site.diagram().to_string();
    assert!(html.contains("The table has 20 more") && html.contains("Sweep in progress"));
    assert!(!html.contains("<b>") && !html.contains('\u{202e}') && !html.contains("style="));

    site.nodes[0].leader = false;
    site.nodes[119].leader = true;
    assert_eq!(site.diagram().wired[0].iter().filter(|card| card.role == "Leader").count(), 1);

    site.nodes.clear();
    assert!(site.diagram().wired.is_empty());
}
