//! Tests of what single marks and requests change in a unit's row.

use quire_proto::store::search_log::Request;
use quire_proto::store::{BlockMark, NodeSearch, PassMark, SearchLog, SurveyMark};

use super::*;
use crate::network::block::{Block, RangeState, RangeStates};
use crate::network::search_progress::{RangeLife, RangeProgress};
use crate::version::VERSION_13;

/// One block with two ranges.
const ONE_BLOCK: &str = "segments = ['10.0.0.0/14']\nexclude = ['10.0.2.0-10.3.255.255']";
const ONE_RANGE: &str = "segments = ['10.0.0.0/24']";

impl SearchSite {
    /// Node 1 owns the block, and has begun its sweep.
    fn with_open_block(cluster_version: u32) -> SearchSite {
        let mut site = SearchSite::new(ONE_BLOCK, cluster_version);
        site.mark_first(1, What::Block(BlockMark { restart: true, ..BlockMark::default() }));
        site
    }

    fn first(&self) -> UnitRow {
        self.rows().remove(0)
    }

    fn mark_first(&mut self, node: u64, what: What) -> UnitRow {
        self.mark(node, &self.first(), what);
        self.first()
    }

    /// A report of the same progress in both ranges of the block.
    fn progress(&self, search: RangeProgress) -> BlockMark {
        let mut states = RangeStates::default();
        (0..2).for_each(|octet| states.set(octet, RangeState { search, ..RangeState::default() }));

        let started_at_ms = self.first().sweep.unwrap().started_at_ms;
        BlockMark { started_at_ms, states: states.encode(), ..BlockMark::default() }
    }

    fn advance(&mut self, node: u64, search: RangeProgress) -> UnitRow {
        self.mark_first(node, What::Block(self.progress(search)))
    }
}

fn sweep(started_at_ms: u64, finished: bool) -> What {
    What::Sweep(SweepMark { started_at_ms, finished, ..SweepMark::default() })
}

#[test]
fn guest_may_begin_the_next_sweep_but_neither_reopen_one_nor_go_on_after_the_owner_took_over() {
    let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
    let swept = site.mark_first(1, sweep(10, true));
    assert_eq!(site.mark_first(2, sweep(10, false)), swept);
    assert_eq!(search_log::of(&site.mark_first(2, sweep(20, false))).guest, 2);

    let taken_over = site.mark_first(1, sweep(20, false));
    assert_eq!(site.mark_first(2, sweep(20, true)), taken_over);
}

#[test]
fn any_node_replaces_the_open_sweep_of_a_block_that_it_names_from_version_16_on() {
    for (version, is_named, is_replaced) in
        [(VERSION_16, true, true), (VERSION_16, false, false), (VERSION_15, true, false)]
    {
        let mut site = SearchSite::with_open_block(version);
        let open_since_ms = site.first().sweep.unwrap().started_at_ms;
        site.now += HOUR;

        let started_at_ms = if is_named { open_since_ms } else { 0 };
        let row = site
            .mark_first(2, What::Block(BlockMark { restart: true, started_at_ms, ..BlockMark::default() }));
        assert_eq!(row.sweep.unwrap().started_at_ms > open_since_ms, is_replaced, "{version} {is_named}");
    }
}

#[test]
fn sweep_is_credited_to_its_node_also_without_a_starter_or_after_a_wrong_clock() {
    let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
    let begun = site.mark_first(1, sweep(900, false));
    site.state.put_unit(&UnitRow { search: None, ..begun });

    assert_eq!(search_log::entry(&site.mark_first(1, sweep(900, true)), 1).searched_at_ms, 900);
    assert_eq!(search_log::entry(&site.mark_first(2, sweep(20, true)), 2).searched_at_ms, 20);
}

#[test]
fn search_log_forgets_absent_nodes_once_they_are_many() {
    for (before, after) in [(11, 11), (12, 3)] {
        let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
        let nodes = (1..=before).map(|node| NodeSearch { node, ..NodeSearch::default() }).collect();
        site.state
            .put_unit(&UnitRow { search: Some(SearchLog { nodes, ..SearchLog::default() }), ..site.first() });

        assert_eq!(search_log::of(&site.mark_first(1, sweep(10, false))).nodes.len(), after);
    }
}

#[test]
fn only_the_sweep_that_a_person_has_named_is_urgent() {
    let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
    site.request("");
    assert!(!search_log::is_urgent(&site.first()));

    site.request("10.0.0.0/24");
    assert!(search_log::is_urgent(&site.mark_first(1, sweep(site.now, false))));
    assert!(!search_log::is_urgent(&site.mark_first(1, sweep(site.now + 1, false))));
}

#[test]
fn request_for_more_than_256_ranges_is_not_urgent() {
    let mut site = SearchSite::new(&format!("{SLASH_8}\nexclude = ['10.1.1.0-10.255.255.255']"), VERSION_15);
    site.request("10.0.7.0/24");
    let range = |site: &SearchSite| site.rows().into_iter().find(|row| row.block.is_none()).unwrap();
    site.state.put_unit(&UnitRow { search: None, devices: 1, ..range(&site) });

    site.request("10.0.0.0/15");
    assert!(site.rows().iter().all(|row| row.asked_at_ms == site.now));
    assert_eq!(search_log::of(&range(&site)).request(), Request::General);
}

#[test]
fn request_names_a_range_by_its_network_or_from_cluster_version_15_on_by_a_part_of_it() {
    for (version, name) in [(VERSION_14, "10.0.0.0/24"), (VERSION_15, "10.0.0.64/26")] {
        let mut site = SearchSite::new(ONE_RANGE, version);
        site.request(name);
        assert_eq!(site.first().asked_at_ms, site.now, "{name}");
    }
}

#[test]
fn starter_of_a_sweep_owes_a_sample_if_another_node_takes_over_before_the_gateways() {
    let live = RangeProgress { life: RangeLife::Hosts, ..RangeProgress::PROBED };
    let unconfirmed = RangeProgress { life: RangeLife::Unconfirmed, ..RangeProgress::SAMPLED };

    for (progress, owes) in [
        (RangeProgress::default(), true),
        (unconfirmed, true),
        (RangeProgress::SAMPLED, false),
        (live, false),
    ] {
        let mut site = SearchSite::with_open_block(VERSION_15);
        site.advance(1, progress);
        assert_eq!(search_log::entry(&site.advance(2, progress), 1).round_ms == 0, owes, "{progress:?}");
    }
}

#[test]
fn mark_of_another_sweep_is_ignored_unless_it_only_reports_an_answer() {
    let mut site = SearchSite::with_open_block(VERSION_15);
    let before = site.rows();
    let stale = BlockMark {
        started_at_ms: 5,
        answered: vec![Default::default()],
        ..site.progress(RangeProgress::FINISHED)
    };

    site.mark_first(1, What::Block(stale.clone()));
    assert_eq!(site.rows(), before);

    site.mark_first(1, What::Block(BlockMark { states: Vec::new(), ..stale }));
    assert_eq!(site.rows().len(), 2);
}

#[test]
fn order_of_probes_alternates_after_each_finished_sweep_of_a_block() {
    let mut site = SearchSite::with_open_block(VERSION_15);
    assert_eq!(search_log::of(&site.first()).guest, 0, "the owner is no guest");

    for (progress, alternate) in
        [(RangeProgress::FINISHED, true), (RangeProgress::PROBED, true), (RangeProgress::FINISHED, false)]
    {
        site.advance(1, progress);
        let row = site.mark_first(1, What::Block(BlockMark { restart: true, ..site.progress(progress) }));
        assert_eq!(row.sweep.unwrap().passes.unwrap().alternate, alternate);
    }
}

#[test]
fn range_leaves_its_block_with_the_nodes_that_have_searched_it() {
    let nodes = [(1, 10), (2, 20), (3, 0)].map(|(node, searched_at_ms)| NodeSearch {
        node,
        searched_at_ms,
        ..NodeSearch::default()
    });
    let log = SearchLog { nodes: nodes.to_vec(), began_at_ms: 20, ..SearchLog::default() };
    let block = UnitRow { search: Some(log), ..UnitRow::default() };

    assert_eq!(searches::log_of_range(&block, 0, false).unwrap().nodes, nodes[..1]);
    assert_eq!(searches::log_of_range(&block, 0, true).unwrap().nodes, nodes[..2]);
}

#[test]
fn range_returns_to_its_block_with_its_progress_and_its_sign_of_life() {
    let live = RangeProgress { life: RangeLife::Hosts, ..RangeProgress::FINISHED };
    for (finished, expected) in [(false, RangeProgress::PROBED), (true, live)] {
        let mut site = SearchSite::with_open_block(VERSION_15);
        let passes = Some(PassMark { first_done: true, populated: finished, ..PassMark::default() });
        let sweep = Some(SweepMark { started_at_ms: site.now, finished, passes, ..SweepMark::default() });
        let row = UnitRow { zone: "any".into(), prefix: "10.0.1.0/24".into(), sweep, ..UnitRow::default() };

        site.state.tables.change(|tables| crate::state::blocks::absorb_row(tables, &row)).unwrap();
        assert_eq!(Block::of(&site.first()).unwrap().states.get(1).search, expected);
    }
}

#[test]
fn nodes_that_have_surveyed_a_block_owe_a_sample_of_the_ranges_that_it_gains() {
    let mut site = SearchSite::swept(ONE_BLOCK);
    site.configure(&ONE_BLOCK.replace("10.0.2.0", "10.0.3.0"));

    assert_eq!(search_log::entry(&site.first(), 2).sampled, OctetSet::from_iter([0, 1]).encode());
}

#[test]
fn request_for_a_block_holds_when_its_network_is_cut_anew() {
    let mut site = SearchSite::swept(ONE_BLOCK);
    site.request("");
    site.configure(&ONE_BLOCK.replace("/14", "/15"));

    assert_eq!(Block::of(&site.first()).unwrap().states, RangeStates::default());
}

#[test]
fn paced_search_marks_ranges_as_live_and_goes_back_in_time_only_after_a_wrong_clock() {
    let mut site = SearchSite::swept(ONE_BLOCK);
    let now = site.now;

    for (silent_until_ms, stored_ms) in
        [(now + 2, now + 2), (now + 1, now + 2), (now + WEEK, now + WEEK), (now, now)]
    {
        let mark = SurveyMark { silent_until_ms, live: vec![1], ..SurveyMark::default() };
        assert_eq!(search_log::of(&site.mark_first(2, What::Survey(mark))).silent_until_ms, stored_ms);
    }

    let block = Block::of(&site.first()).unwrap();
    assert_eq!([0, 1].map(|octet| block.states.get(octet).is_live()), [false, true]);
}

#[test]
fn search_log_and_paced_search_begin_with_cluster_version_15() {
    let mut site = SearchSite::new(ONE_RANGE, VERSION_13);
    site.mark_first(1, sweep(10, true));
    site.apply(Kind::Upgrade(Upgrade { version: VERSION_14 }));
    assert_eq!(site.first().search, None);

    let mut site = SearchSite::with_open_block(VERSION_14);
    site.advance(1, RangeProgress::FINISHED);
    site.apply(Kind::Upgrade(Upgrade { version: VERSION_15 }));
    assert_eq!(search_log::of(&site.first()).silent_until_ms, site.now);
}

#[test]
fn guest_of_an_open_sweep_may_try_logins_even_after_a_sweep_with_a_wrong_clock() {
    let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
    site.mark_first(1, sweep(10, true));
    let row = UnitRow { tried_at_ms: 900, ..site.mark_first(2, sweep(20, false)) };
    site.state.put_unit(&row);

    let settings_index = rows::meta(&site.state.tables).unwrap().settings_index;
    let tried = vec![Tried { address: 4, users: 1, accepted: 0 }];
    let trial = Trial {
        unit: row.unit,
        epoch: row.epoch,
        node: 2,
        started_at_ms: 20,
        settings_index,
        tried,
        ..Trial::default()
    };

    site.state.apply_rejected(Kind::Trial(Trial { node: 3, ..trial.clone() }));
    site.state.apply_ok(Kind::Trial(trial));
    assert_eq!(site.first().tried.len(), 1);
}

#[test]
fn placement_gives_a_row_to_a_range_of_a_block_in_its_zone() {
    let network = ONE_BLOCK.replace("'10.0.0.0/14'", "{ prefix = '10.0.0.0/14', zone = 'hq' }");
    for zone in ["", "zone = 'hq'"] {
        let placement = format!("[[placement]]\nsegment = '10.0.1.0/24'\npin = 'n3'\n{zone}");
        let range = SearchSite::new(&format!("{network}\n{placement}"), VERSION_15).rows().remove(1);
        assert_eq!((range.prefix.as_str(), range.node), ("10.0.1.0/24", 3), "{zone}");
    }
}

#[test]
fn new_block_continues_the_sweep_of_a_range_unless_the_next_one_is_due() {
    for (ago_ms, finished, is_continued) in [(WEEK, false, true), (MINUTE, true, true), (WEEK, true, false)] {
        let mut site = SearchSite::new(ONE_RANGE, VERSION_15);
        let started_at_ms = site.now - ago_ms;
        site.mark_first(1, sweep(started_at_ms, finished));

        site.configure(ONE_BLOCK);
        assert_eq!(site.first().sweep.unwrap().started_at_ms == started_at_ms, is_continued, "{ago_ms}");
    }
}

#[test]
fn finished_block_has_all_its_addresses_done() {
    let row = SearchSite::with_open_block(VERSION_15).advance(1, RangeProgress::FINISHED);
    assert_eq!(row.sweep.map(|sweep| (sweep.done, sweep.total)), Some((511, 511)));
}
