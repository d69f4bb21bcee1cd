//! Tests of who sweeps and surveys one unit.

use quire_proto::store::search_log::Request;
use quire_proto::store::{NodeReach, NodeSearch, PassMark, PrinterGroup, SearchLog, SweepMark, UnitRow};

use super::SurveyDepth::{Sample, Search};
use super::*;
use crate::network::block::{Block, OctetSet};
use crate::network::search_progress::RangeProgress;
use crate::schedule::evidence::ReachEvidence;

const START: u64 = 1_000_000;
const SILENT_EVERY_MS: u64 = 1_000;
const SMALL: &str = "10.0.0.0/20";
const LARGE: &str = "10.0.0.0/8";

struct TestUnit {
    row: UnitRow,
    nodes: Vec<SearchNode>,
    evidence: UnitEvidence,
}

impl TestUnit {
    /// A silent range that its owner, node 1, has swept from [`START`] on.
    fn range(segment: &str, nodes: u64) -> TestUnit {
        let row = UnitRow {
            prefix: "10.0.0.0/24".into(),
            segment: segment.into(),
            node: 1,
            sweep: Some(SweepMark { started_at_ms: START, finished: true, ..SweepMark::default() }),
            ..UnitRow::default()
        };
        let node = |id| SearchNode { id, has_route: true, is_pinned: false, hops: Some(2) };

        let mut unit =
            TestUnit { row, nodes: (1..=nodes).map(node).collect(), evidence: UnitEvidence::default() };
        unit.set_searched(1, START);
        unit
    }

    fn block(nodes: u64) -> TestUnit {
        let mut unit = TestUnit::range(LARGE, nodes);
        unit.row.block = Some(Default::default());
        unit
    }

    /// Adds the evidence of a range nearby, whose printer ignores node 3.
    fn close_neighbour(&mut self) {
        let result = |node| NodeReach { node, answers: node != 3, ..NodeReach::default() };
        let group = PrinterGroup { hosts: vec![5].into(), nodes: vec![result(1), result(2), result(3)] };
        let neighbour =
            UnitRow { prefix: "10.0.1.0/24".into(), devices: 1, printers: vec![group], ..self.row.clone() };
        self.evidence = ReachEvidence::of_rows([&neighbour]).around(UnitView::of(&self.row).unwrap());
    }

    fn turns(&self) -> UnitTurns<'_> {
        UnitTurns { unit: UnitView::of(&self.row).unwrap(), nodes: &self.nodes, evidence: &self.evidence }
    }

    fn log(&mut self) -> &mut SearchLog {
        self.row.search.get_or_insert_default()
    }

    fn entry(&mut self, node: u64) -> &mut NodeSearch {
        search_log::entry_mut(self.log(), node)
    }

    fn set_searched(&mut self, node: u64, at_ms: u64) {
        self.entry(node).searched_at_ms = at_ms;
        self.entry(node).round_ms = at_ms;
    }

    /// The nodes that owe a survey, if the schedule's latest slot is at `slot_ms`.
    fn surveys(&self, slot_ms: u64) -> Vec<(u64, SurveyDepth)> {
        let settings = SurveySettings { silent_every_ms: Some(SILENT_EVERY_MS), ..SurveySettings::default() };
        let survey = |node| match self.row.block {
            Some(_) => self.turns().block_survey(node, Millis(slot_ms), settings),
            None => self.turns().range_survey(node, settings),
        };
        self.nodes.iter().filter_map(|node| Some((node.id, survey(node.id)?.depth))).collect()
    }
}

#[test]
fn owner_keeps_the_sweeps_of_a_pinned_local_live_named_or_unsweepable_range() {
    let sweeper = |edit: fn(&mut TestUnit)| {
        let mut unit = TestUnit::range(SMALL, 2);
        edit(&mut unit);
        unit.turns().sweeper()
    };

    assert_eq!(sweeper(|_| ()), 2);
    assert_eq!(sweeper(|unit| unit.nodes[0].is_pinned = true), 1);
    assert_eq!(sweeper(|unit| unit.nodes[0].hops = Some(0)), 1);
    assert_eq!(sweeper(|unit| unit.row.devices = 1), 1);
    assert_eq!(sweeper(|unit| unit.log().set_request(Request::Single)), 1);
    assert_eq!(sweeper(|unit| unit.row.prefix = "fd00::/64".into()), 1);
}

#[test]
fn owner_keeps_the_sweeps_of_a_block_only_if_pinned() {
    let mut unit = TestUnit::block(2);
    unit.nodes[0].hops = Some(0);
    assert_eq!(unit.turns().sweeper(), 2);

    unit.nodes[0].is_pinned = true;
    assert_eq!(unit.turns().sweeper(), 1);
}

#[test]
fn nearer_owner_searches_again_but_in_a_large_network_only_on_its_own_link() {
    for (segment, hops, is_better) in
        [(SMALL, 1, true), (SMALL, 2, false), (LARGE, 1, false), (LARGE, 0, true)]
    {
        let mut unit = TestUnit::range(segment, 2);
        unit.row.node = 2;
        unit.nodes[1].hops = Some(hops);

        assert_eq!(unit.turns().has_better_owner(), is_better, "{segment}, {hops} hops");
    }
}

#[test]
fn all_nodes_sample_the_first_sweep_but_only_the_owner_and_three_more_a_later_one() {
    for mut unit in [TestUnit::range(LARGE, 9), TestUnit::block(9)] {
        assert_eq!(unit.surveys(0), Vec::from_iter((2..=9).map(|node| (node, Sample))));

        (1..=9).for_each(|node| unit.set_searched(node, START - 1));
        for owner in 1..=9 {
            unit.row.node = owner;
            let surveys = unit.surveys(0);
            assert!(surveys.contains(&(owner, Sample)) && (3..=4).contains(&surveys.len()), "{surveys:?}");
        }
    }
}

#[test]
fn scheduled_survey_of_a_block_is_owed_by_its_owner_and_one_other_node_until_they_finish() {
    let slot_ms = START + 5;
    let mut unit = TestUnit::block(3);
    unit.entry(2).round_ms = START;
    unit.entry(3).round_ms = START - 1;
    assert_eq!(unit.surveys(slot_ms), [(1, Search), (3, Search)]);

    unit.log().round_ms = slot_ms;
    unit.entry(3).round_ms = slot_ms;
    assert_eq!(unit.surveys(slot_ms), []);

    unit.entry(2).sampled = vec![1].into();
    unit.entry(3).sampled = vec![1].into();
    assert_eq!(unit.surveys(slot_ms), [(2, Sample), (3, Search)], "both were interrupted");
}

#[test]
fn only_a_live_range_of_a_large_network_is_sampled_between_its_passes_if_the_nodes_differ_nearby() {
    let surveys = |segment, first_done, populated, nodes_differ| {
        let mut unit = TestUnit::range(segment, 3);
        let passes = Some(PassMark { first_done, populated, ..PassMark::default() });
        unit.row.sweep = Some(SweepMark { started_at_ms: START, passes, ..SweepMark::default() });
        if nodes_differ {
            unit.close_neighbour();
        }
        unit.surveys(0)
    };

    assert_eq!(surveys(LARGE, true, true, true), [(2, Sample)]);
    assert_eq!(surveys(LARGE, true, true, false), []);
    assert_eq!(surveys(LARGE, true, false, true), []);
    assert_eq!(surveys(LARGE, false, true, true), []);
    assert_eq!(surveys(SMALL, true, true, true), []);
}

#[test]
fn open_sweep_whose_silence_is_unconfirmed_is_repeated_by_one_other_node() {
    let repeating = |unit: &TestUnit| {
        let searches = unit.surveys(0).into_iter().filter(|(_, depth)| *depth == Search);
        Vec::from_iter(searches.map(|(node, _)| node))
    };
    let mut unit = TestUnit::range(LARGE, 3);
    unit.row.unconfirmed = OctetSet::from_iter([0]).encode();
    unit.set_searched(2, START - 1);
    assert_eq!(repeating(&unit), [0_u64; 0], "the sweep has ended");

    unit.row.sweep = Some(SweepMark { started_at_ms: START, ..SweepMark::default() });
    assert_eq!(repeating(&unit), [3], "it has waited longest");

    unit.set_searched(3, START);
    assert_eq!(repeating(&unit), [0_u64; 0]);
}

#[test]
fn node_that_takes_an_open_sweep_over_owes_no_survey_beside_it() {
    for (owner, expected) in [(1, [(2, Sample), (3, Sample)].as_slice()), (2, &[(3, Sample)])] {
        let mut unit = TestUnit::range(LARGE, 3);
        let passes = Some(PassMark { first_done: true, populated: true, ..PassMark::default() });
        unit.row.sweep = Some(SweepMark { started_at_ms: START, passes, ..SweepMark::default() });
        unit.row.node = owner;

        // Its printer has an access list, so every node owes a sample.
        let result = |node| NodeReach { node, answers: node == 1, ..NodeReach::default() };
        unit.row.devices = 1;
        unit.row.printers =
            vec![PrinterGroup { hosts: vec![5].into(), nodes: (1..=3).map(result).collect() }];
        let hearing = |node| NodeReach { node, answers: true, ..NodeReach::default() };
        unit.row.printers.push(PrinterGroup { hosts: vec![6].into(), nodes: (1..=3).map(hearing).collect() });

        assert_eq!(unit.surveys(0), expected, "{owner}");
    }
}

#[test]
fn open_sweep_is_repeated_at_once_only_if_its_node_gets_no_answers_nearby() {
    for (sweeper, is_repeated) in [(3, true), (1, false)] {
        let mut unit = TestUnit::range(SMALL, 3);
        unit.row.search = None;
        unit.row.sweep = Some(SweepMark { started_at_ms: START, ..SweepMark::default() });
        unit.set_searched(sweeper, START);
        unit.close_neighbour();

        assert_eq!(unit.turns().repeating_node().is_some_and(|node| node != 3), is_repeated, "{sweeper}");
    }
}

#[test]
fn first_probes_between_sweeps_wait_for_an_hour_after_the_sweep_but_later_ones_keep_their_slot() {
    const MINUTE: u64 = 60_000;
    let next_probes_ms = |swept_at_ms, probed_at_ms| {
        let mut unit = TestUnit::range(SMALL, 1);
        unit.row.sweep =
            Some(SweepMark { started_at_ms: swept_at_ms, finished: true, ..SweepMark::default() });
        unit.log().probed_at_ms = probed_at_ms;

        let settings = SurveySettings { between_sweeps: true, ..SurveySettings::default() };
        unit.turns().between_sweeps(1, settings).unwrap().round_ms
    };
    let slot_ms = next_probes_ms(START, 1_000 * START);

    assert_eq!(next_probes_ms(slot_ms - 61 * MINUTE, 0), slot_ms);
    assert_eq!(next_probes_ms(slot_ms - MINUTE, 0), slot_ms + 59 * MINUTE);
    assert_eq!(next_probes_ms(START, slot_ms - MINUTE), slot_ms);
}

#[test]
fn silent_range_of_a_large_network_gets_no_survey_after_its_sample_or_without_a_log() {
    let mut unit = TestUnit::range(LARGE, 2);
    unit.entry(2).round_ms = START;
    assert_eq!(unit.surveys(0), []);

    unit.row.search = None;
    assert_eq!(unit.surveys(0), []);
}

#[test]
fn other_node_searches_a_live_range_of_a_large_network_once_a_period_or_on_request() {
    let surveys = |segment, ago_ms: u64, asked_at_ms| {
        let mut unit = TestUnit::range(segment, 2);
        unit.row.devices = 1;
        unit.row.asked_at_ms = asked_at_ms;
        unit.log().turns_due = 1;
        unit.set_searched(2, START - ago_ms);
        unit.surveys(0)
    };

    assert_eq!(surveys(LARGE, SILENT_EVERY_MS - 1, 0), []);
    assert_eq!(surveys(LARGE, SILENT_EVERY_MS, 0), [(2, Search)]);
    assert_eq!(surveys(LARGE, 1, START), [(2, Search)]);
    assert_eq!(surveys(SMALL, 1, 0), [(2, Search)]);
}

#[test]
fn finished_ranges_are_reopened_for_a_pinned_owner_but_not_for_one_that_is_drained() {
    let reopened = |edit: fn(&mut TestUnit)| {
        let mut unit = TestUnit::block(2);
        let range = OctetSet::from_iter([0]);
        let states = vec![256, RangeProgress::FINISHED.encode().into()];
        unit.row.block =
            Some(quire_proto::store::Block { ranges: range.encode(), states, ..Default::default() });
        unit.row.swept_at_ms = START;
        unit.log().division = Some(Default::default());
        unit.entry(2).probed = range.encode();

        edit(&mut unit);
        unit.turns().block_shares(&Block::of(&unit.row).unwrap())[0].is_reopened
    };

    assert!(!reopened(|_| ()));
    assert!(reopened(|unit| unit.nodes[0].is_pinned = true));
    assert!(!reopened(|unit| unit.nodes.retain(|node| node.id != 1)));
}

#[test]
fn node_that_finds_other_printers_at_the_known_addresses_searches_but_one_without_answers_only_samples() {
    for (other_device, depth) in [(true, Search), (false, SurveyDepth::Gateways)] {
        let mut unit = TestUnit::range(SMALL, 2);
        let nodes = vec![
            NodeReach { node: 1, answers: true, ..NodeReach::default() },
            NodeReach { node: 2, other_device, ..NodeReach::default() },
        ];
        unit.row.devices = 1;
        unit.row.printers = vec![PrinterGroup { hosts: vec![5].into(), nodes }];

        assert_eq!(unit.surveys(0), [(2, depth)]);
    }
}

#[test]
fn node_whose_sweep_another_has_finished_searches_beside_a_new_printer_like_all_others() {
    let mut unit = TestUnit::range(SMALL, 2);
    unit.row.devices = 1;
    unit.log().grown_at_ms = START;
    unit.set_searched(2, START);
    assert_eq!(unit.surveys(0), []);

    unit.entry(1).continued_by = vec![2];
    assert_eq!(unit.surveys(0), [(1, Search)]);

    unit.log().grown_at_ms = START - 1;
    assert_eq!(unit.surveys(0), [], "the printer was found in an earlier sweep");
}
