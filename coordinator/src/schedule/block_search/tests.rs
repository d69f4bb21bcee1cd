//! Tests of one node's steps and reports for given rows. `state::tests::search` runs whole sites.

use quire_proto::store::{NodeSearch, SearchLog, SurveyMark, SweepMark};

use super::*;
use crate::network::block::{OctetSet, RangeState, RangeStates};
use crate::network::search_progress::{RangeProgress, RangeSigns};

const MINUTE: u64 = 60_000;
const NOW: u64 = 1_000 * DAY_MS;
/// A start before the schedule's latest slot.
const YESTERDAY: u64 = NOW - DAY_MS;
const OWNER: u64 = 1;
const GUEST: u64 = 2;
const UNPROBED: RangeProgress = RangeProgress { level: 0, ..RangeProgress::PROBED };
const LIVE: RangeProgress = RangeProgress { life: RangeLife::Hosts, ..RangeProgress::FINISHED };

fn rules() -> SearchRules {
    let schedule = Schedule::parse("daily 12:00").unwrap();
    let surveys = SurveySettings { silent_every_ms: Some(120 * MINUTE), ..SurveySettings::default() };
    SearchRules { schedule, surveys, ..SearchRules::default() }
}

/// The block 10.`second`.0.0/16, with the progress of the owner's sweep in each range.
fn block_row(second: u8, started_at_ms: u64, ranges: &[RangeProgress]) -> UnitRow {
    let mut block = Block {
        prefix: format!("10.{second}.0.0/16").parse().unwrap(),
        segment: "10.0.0.0/8".parse().unwrap(),
        ranges: (0..ranges.len() as u8).collect(),
        with_row: OctetSet::default(),
        states: RangeStates::default(),
        packets_per_address: 3,
        range_work_ms: 0,
    };
    for (octet, search) in (0..).zip(ranges) {
        block.states.set(octet, RangeState { search: *search, ..RangeState::default() });
    }

    let own = NodeSearch {
        node: OWNER,
        searched_at_ms: started_at_ms,
        round_ms: started_at_ms,
        ..NodeSearch::default()
    };
    let mut row = UnitRow {
        unit: format!("any:{}", block.prefix),
        prefix: block.prefix.to_string(),
        segment: block.segment.to_string(),
        node: OWNER,
        sweep: Some(SweepMark { started_at_ms, ..SweepMark::default() }),
        search: Some(SearchLog { nodes: vec![own], silent_until_ms: NOW, ..SearchLog::default() }),
        ..UnitRow::default()
    };
    block.write_to(&mut row);
    row
}

impl BlockSearch {
    fn with_block(me: u64, row: &UnitRow) -> BlockSearch {
        let mut search = BlockSearch::new(me);
        search.follow(&rules(), Millis(NOW));
        search.set_row(row);
        search
    }

    /// The owner is pinned, so that it has every turn.
    fn set_row(&mut self, row: &UnitRow) -> bool {
        let node = |id| SearchNode { id, has_route: true, is_pinned: id == row.node, hops: None };
        let turns = UnitTurns {
            unit: UnitView::of(row).unwrap(),
            nodes: &[node(OWNER), node(GUEST)],
            evidence: &UnitEvidence::default(),
        };
        self.set_block(&row.unit.parse().unwrap(), turns)
    }

    /// Carries out steps until `next` has none, and returns them. `icmp_hosts` answer in each.
    fn run(&mut self, icmp_hosts: u16, next: impl Fn(&mut BlockSearch) -> Vec<BlockStep>) -> Vec<BlockStep> {
        let result =
            StepResult { signs: RangeSigns { icmp_hosts, ..RangeSigns::default() }, ..StepResult::default() };
        let mut done = Vec::new();
        for _ in 0..100 {
            let steps = next(self);
            if steps.is_empty() {
                return done;
            }
            steps.iter().for_each(|step| self.finish(step, &result));
            done.extend(steps);
        }
        panic!("the steps do not end");
    }

    /// The steps that the paced search begins in some minutes, if none ends.
    fn pace(&mut self, minutes: u64) -> Vec<BlockStep> {
        let rules = rules();
        let steps = (0..minutes).flat_map(|_| {
            self.follow(&rules, Millis(self.leader_time.0 + MINUTE));
            self.silent_steps()
        });
        steps.collect()
    }

    fn take_survey_mark(&mut self) -> SurveyMark {
        match self.take_progress().as_slice() {
            [BlockReport { what: What::Survey(mark), .. }] => mark.clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn steps_under_way_are_void_if_their_sweep_moves_or_is_replaced_but_not_if_it_ends() {
    let open = block_row(0, NOW, &[UNPROBED]);
    let search = BlockSearch::with_block(OWNER, &open);
    assert!(search.is_searching());

    assert!(search.clone().set_row(&UnitRow { node: GUEST, ..open.clone() }));
    assert!(search.clone().set_row(&block_row(0, NOW + 1, &[UNPROBED])));
    assert!(!search.clone().set_row(&open));
    assert!(!search.clone().set_row(&block_row(0, NOW, &[LIVE])));
}

#[test]
fn swept_block_is_swept_again_for_a_newly_pinned_node_or_after_a_wrong_clock() {
    let restarts = |row: UnitRow| BlockSearch::with_block(row.node, &row).take_restarts(Millis(0)).len();

    assert_eq!(restarts(block_row(0, NOW, &[LIVE])), 0);
    assert_eq!(restarts(UnitRow { node: GUEST, ..block_row(0, NOW, &[LIVE]) }), 1);
    assert_eq!(restarts(block_row(0, NOW + 2 * DAY_MS, &[LIVE])), 1);
}

#[test]
fn start_of_a_sweep_is_proposed_once_under_each_grant() {
    let requested = UnitRow { asked_at_ms: NOW, ..block_row(0, YESTERDAY, &[LIVE]) };
    let mut search = BlockSearch::with_block(OWNER, &requested);

    for (epoch, restarts) in [(0, 1), (0, 0), (1, 1)] {
        search.set_row(&UnitRow { epoch, ..requested.clone() });
        assert_eq!(search.take_restarts(Millis(0)).len(), restarts);
    }
}

#[test]
fn survey_stops_if_a_sweep_is_requested_or_the_node_is_forbidden() {
    let row = block_row(0, NOW, &[UNPROBED]);
    let mut requested = BlockSearch::with_block(GUEST, &row);
    let mut forbidden = requested.clone();
    assert!(requested.is_searching());

    requested.set_row(&UnitRow { asked_at_ms: NOW + 1, ..row.clone() });
    let turns =
        UnitTurns { unit: UnitView::of(&row).unwrap(), nodes: &[], evidence: &UnitEvidence::default() };
    forbidden.set_block(&row.unit.parse().unwrap(), turns);
    assert_eq!((requested.is_searching(), forbidden.is_searching()), (false, false));
}

#[test]
fn sweep_does_not_repeat_what_the_former_node_reports_late() {
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[UNPROBED]));
    search.set_row(&block_row(0, NOW, &[RangeProgress::PROBED]));

    assert_eq!(search.other_steps(4, 1)[0].order.before, RangeProgress::PROBED);
}

#[test]
fn sweep_remembers_closed_ports_and_leaves_a_range_that_answers_to_its_row() {
    let gateway = OctetSet::from_iter([1]);
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[UNPROBED]));
    let first = search.other_steps(4, 1).remove(0);
    search.finish(&first, &StepResult { closed: gateway, ..StepResult::default() });

    let second = search.other_steps(4, 1).remove(0);
    assert_eq!(second.closed, gateway);

    search.finish(&second, &StepResult { answered: OctetSet::from_iter([10]), ..StepResult::default() });
    assert_eq!((search.take_urgent().len(), search.other_steps(4, 1).len()), (1, 0));
}

#[test]
fn silent_range_without_a_route_gets_its_second_pass_in_every_other_sweep() {
    let hosts = |progress, alternate| {
        let step =
            BlockSearch::with_block(OWNER, &block_row(0, NOW, &[progress])).other_steps(4, 1).remove(0);
        BlockStep { alternate, ..step }.hosts().len()
    };
    let unrouted = RangeProgress { is_unrouted: true, ..RangeProgress::PROBED };

    assert_eq!(hosts(unrouted, false), 0);
    assert_eq!(hosts(unrouted, true), 256);
    assert_eq!(hosts(RangeProgress { life: RangeLife::Hosts, ..unrouted }, false), 256);
    assert_eq!(hosts(RangeProgress::PROBED, false), 256);
}

#[test]
fn life_in_other_units_changes_the_order_unless_a_firewall_answers_there() {
    let first_step = |other: UnitRow| {
        let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[UNPROBED; 16]));
        search.learn_from(&other);
        search.other_steps(1, 0).remove(0)
    };
    let uninformed = first_step(UnitRow::default());
    let crowded = RangeProgress { life: RangeLife::Crowded, ..LIVE };

    assert_ne!(
        first_step(UnitRow { prefix: "10.0.16.0/24".into(), devices: 1, ..UnitRow::default() }),
        uninformed
    );
    assert_ne!(first_step(block_row(1, NOW, &[crowded, LIVE, LIVE])), uninformed);
    assert_eq!(first_step(block_row(1, NOW, &[crowded, LIVE, crowded])), uninformed);
}

#[test]
fn sweep_and_survey_share_one_packet_limit_and_never_probe_a_range_together() {
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, YESTERDAY, &[UNPROBED; 4]));
    assert_eq!(search.clone().likely_steps(1_000, 0).len(), 4);

    search.set_row(&block_row(0, YESTERDAY, &[RangeProgress::FINISHED; 4]));
    search.set_row(&block_row(1, NOW, &[UNPROBED; 4]));
    assert_eq!(search.likely_steps(8, 0).iter().map(|step| step.order.packets()).sum::<u32>(), 8);
}

#[test]
fn scheduled_survey_leaves_every_other_choice_to_an_open_sweep() {
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, YESTERDAY, &[RangeProgress::FINISHED; 4]));
    search.set_row(&block_row(1, NOW, &[RangeProgress::PROBED; 4]));

    for kind in [StepKind::Survey, StepKind::Sweep].repeat(2) {
        assert_eq!(search.likely_steps(4, 2)[0].kind, kind);
    }
}

#[test]
fn sample_ranks_below_the_same_step_of_a_sweep() {
    let row = block_row(0, NOW, &[UNPROBED]);
    let score = |me| BlockSearch::with_block(me, &row).other_steps(4, 0)[0].order.score;

    assert!(score(GUEST) < score(OWNER));
}

#[test]
fn interrupted_survey_skips_the_reported_gateways_unless_a_new_round_is_due() {
    for (me, started_at_ms, is_same_round, gateways_left) in
        [(GUEST, NOW, false, 6), (OWNER, YESTERDAY, true, 6), (OWNER, YESTERDAY, false, 70)]
    {
        let mut row = block_row(0, started_at_ms, &[RangeProgress::FINISHED; 70]);
        let mut search = BlockSearch::with_block(me, &row);
        for step in search.other_steps(64 * 4, 0) {
            search.finish(&step, &StepResult::default());
        }

        let mark = search.take_survey_mark();
        let own = search_log::entry_mut(row.search.get_or_insert_default(), me);
        own.round_ms = mark.round_ms - u64::from(!is_same_round);
        own.sampled = mark.sampled;

        let steps = BlockSearch::with_block(me, &row).other_steps(1_000, 0);
        assert_eq!(steps.iter().filter(|step| step.order.before == UNPROBED).count(), gateways_left);
    }
}

#[test]
fn sample_reports_a_live_range_and_gives_it_a_second_pass_only_if_the_sweep_found_it_silent() {
    for (swept, second_passes) in [(RangeProgress::FINISHED, 1), (LIVE, 0)] {
        let mut search = BlockSearch::with_block(GUEST, &block_row(0, NOW, &[swept]));
        search.run(1, |search| search.other_steps(1_000, 0));

        assert_eq!(search.run(1, |search| search.other_steps(1_000, 1)).len(), second_passes);
        assert_eq!(search.take_survey_mark().live, [0]);
    }
}

#[test]
fn paced_search_keeps_its_work_when_the_row_changes_and_reports_until_the_row_shows_it() {
    let row = block_row(0, NOW, &[RangeProgress::FINISHED; 2]);
    let mut search = BlockSearch::with_block(OWNER, &row);
    let steps = search.pace(120);
    assert_eq!(steps.len(), 2);

    for step in &steps {
        search.abandon(step);
        search.run(1, BlockSearch::silent_steps);
        search.set_row(&row);
        assert_eq!(search.take_survey_mark().live, [u32::from(step.octet())]);
    }
    assert_eq!(search.take_progress(), []);

    search.set_row(&row);
    assert!(search.take_survey_mark().silent_until_ms > NOW);
}

#[test]
fn paced_search_does_not_wait_for_a_time_from_a_wrong_clock() {
    let mut row = block_row(0, NOW, &[RangeProgress::FINISHED; 2]);
    row.search.get_or_insert_default().silent_until_ms = NOW + 100 * DAY_MS;

    assert_eq!(BlockSearch::with_block(OWNER, &row).pace(120).len(), 2);
}

#[test]
fn paced_search_runs_32_ranges_at_most_and_is_behind_until_they_end_or_a_sweep_explains_it() {
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[RangeProgress::FINISHED; 40]));
    let steps = search.pace(240);
    assert_eq!((steps.len(), search.is_behind()), (32, true));

    let mut sweeping = search.clone();
    sweeping.set_row(&block_row(1, NOW, &[UNPROBED]));
    sweeping.pace(1);
    assert!(!sweeping.is_behind());

    steps.iter().for_each(|step| search.abandon(step));
    search.run(0, BlockSearch::silent_steps);
    assert!(!search.is_behind());
}

#[test]
fn progress_counts_all_addresses_of_a_sweep_but_only_the_gateways_of_a_survey() {
    let discovery = crate::settings::Settings::default().discovery;
    let addresses = |row: &UnitRow| crate::schedule::progress::summarize([row], &discovery).addresses;
    let swept = block_row(1, YESTERDAY, &[LIVE; 3]);

    assert_eq!(addresses(&swept), 3 * 2);
    assert_eq!(addresses(&UnitRow { asked_at_ms: NOW, ..swept }), 3 * 256);
}

#[test]
fn survey_is_over_once_the_row_shows_it() {
    let mut row = block_row(0, NOW, &[UNPROBED]);
    let mut search = BlockSearch::with_block(GUEST, &row);
    search.run(0, |search| search.other_steps(4, 0));

    search_log::entry_mut(row.search.get_or_insert_default(), GUEST).round_ms =
        search.take_survey_mark().round_ms;
    assert!(search.is_searching());
    search.set_row(&row);
    assert!(!search.is_searching());
}

/// The rules at `now` of a /8 with these further keys, and of these other networks.
fn rules_with_hours(keys: &str, others: &str, now: u64) -> SearchRules {
    let text = format!(
        "[discovery]\nsegments = [{{ prefix = '10.0.0.0/8', confirm_large = true, {keys} }}, {others}]"
    );
    let mut hours = LocalHours::new(&crate::settings::Settings::parse(&text).unwrap(), "default");
    hours.advance(Millis(now));
    SearchRules { hours, ..rules() }
}

#[test]
fn block_has_no_steps_outside_its_search_hours_or_those_of_a_network_that_it_still_has() {
    let hours = "search_hours = '01:00-02:00'";
    let inner = |prefix: &str| format!("{{ prefix = '{prefix}', {hours} }}");
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[UNPROBED; 2]));
    let mut has_steps = |keys: &str, others: &str, minutes: u64| {
        search.follow_hours(&rules_with_hours(keys, others, NOW + minutes * MINUTE).hours);
        let steps = search.other_steps(100, 1);
        steps.iter().for_each(|step| search.abandon(step));
        !steps.is_empty()
    };

    assert_eq!([59, 60, 120].map(|minutes| has_steps(hours, "", minutes)), [false, true, false]);
    assert!(!has_steps("name = 'all'", &inner("10.0.1.0/24"), 0), "the plan has yet to cut the network out");
    assert!(has_steps("name = 'all'", &inner("10.0.2.0/24"), 0));
}

#[test]
fn paced_search_covers_its_period_within_the_search_hours() {
    let mut search = BlockSearch::with_block(OWNER, &block_row(0, NOW, &[RangeProgress::FINISHED; 200]));
    let mut row = block_row(0, NOW, &[RangeProgress::FINISHED; 200]);
    let mut ranges = BTreeSet::new();

    // Two days are a period, and the hours are the last three of each day.
    for now in (NOW..NOW + 2 * DAY_MS).step_by(10_000).filter(|now| now % DAY_MS >= 1_259 * MINUTE) {
        let mut rules = rules_with_hours("search_hours = '21:00-24:00'", "", now);
        rules.surveys.silent_every_ms = Some(2 * DAY_MS);
        search.follow(&rules, Millis(now));
        ranges.extend(search.run(0, BlockSearch::silent_steps).iter().map(|step| step.order.range));

        for report in search.take_progress() {
            let What::Survey(mark) = report.what else { continue };
            row.search.get_or_insert_default().silent_until_ms = mark.silent_until_ms;
            search.set_row(&row);
        }
    }
    assert!(ranges.len() >= 195, "{} of 200 ranges", ranges.len());
}

#[test]
fn crowded_paced_search_is_behind_only_while_no_step_in_a_network_with_short_hours_is_under_way() {
    let short_hours = "{ prefix = '10.1.0.0/16', search_hours = '00:00-12:00' }";
    // The ranges of a block that is always searched, those of one with short hours, and whether the steps there end.
    for (ranges, do_steps_end, is_behind) in
        [([40, 0], false, true), ([0, 40], false, false), ([40, 40], false, false), ([40, 40], true, true)]
    {
        let mut search = BlockSearch::new(OWNER);
        for minute in 0..240 {
            let now = NOW + minute * MINUTE;
            search.follow(&rules_with_hours("name = 'all'", short_hours, now), Millis(now));
            if minute == 0 {
                for (second, count) in (0..).zip(ranges).filter(|(_, count)| *count > 0) {
                    search.set_row(&block_row(second, NOW, &vec![RangeProgress::FINISHED; count]));
                }
            }

            search.run(0, |search| {
                let mut ending = search.silent_steps();
                ending.retain(|step| do_steps_end && step.order.range.octets()[1] == 1);
                ending
            });
        }
        assert_eq!(search.is_behind(), is_behind, "{ranges:?} {do_steps_end}");
    }
}
