//! Tests of who reads a printer, behind firewalls and routers.

mod differences;
mod one_printer;
mod replaced;
mod rounds;
mod site;

use std::collections::BTreeSet;
use std::sync::Arc;

use quire_proto::store::{AlertChange, AlertRow, Claim, DeviceRow, Member, NodeReach};

use super::*;
use crate::alert::{AlertDebouncer, RuleEvaluator, rules_in_force};
use crate::health::NodeHealth;
use crate::health::overdue::{WorkWatch, is_only_unassigned_work};
use crate::planner::{OnlyReaders, Survivors, silent_segments};
use crate::store::alert_keys;
use site::{HOSTS, Paths, ProbedSite, RANGES, address};

const PRINTERS: usize = (RANGES * HOSTS) as usize;
const OPEN: Paths = |_, _, _| Some(1);
const SWITCHED_OFF: Paths = |_, _, _| None;
/// The first two ranges admit only node 3.
const TWO_CLOSED: Paths = |node, range, _| (range >= 2 || node == 3).then_some(1);

fn only_readers(site: &ProbedSite) -> Vec<(String, bool)> {
    let readers = OnlyReaders::count(&site.state.tables, &site.settings).unwrap();
    readers.iter().map(|reader| (reader.to_string(), reader.is_working)).collect()
}

#[test]
fn printers_of_one_range_that_admit_different_nodes_are_all_read() {
    let site = ProbedSite::settled(|node, _, host| (host == 4 || node == u64::from(host)).then_some(1));

    assert_eq!(site.readers(0), [1, 2, 3, site.unit(0).node]);
    assert_eq!(site.misses, 0);
}

#[test]
fn printers_inside_one_network_are_read_by_the_nearest_node() {
    let site = ProbedSite::settled(|node, range, host| {
        let is_in_branch = range >= 4 || (range == 0 && host == 4);
        Some(if is_in_branch == (node == 3) { 1 } else { 3 })
    });

    assert_eq!(site.owners()[4..], [3, 3]);
    assert!(!site.owners()[..4].contains(&3), "{:?}", site.owners());
    assert_eq!(site.readers(0)[3], 3);
    assert_eq!(site.unit(6).node, 3, "an empty range is as far away as the printers beside it");
}

#[test]
fn nearest_working_node_reads_each_printer_straight_after_any_fail_over() {
    let paths: Paths = |node, range, host| {
        let hash = rendezvous_weight(&address(range, host).to_string(), NodeId(node)) % 5;
        (hash < 3 || node == u64::from(host)).then_some(hash as u32 + 1)
    };
    let mut site = ProbedSite::new(5, paths, "");
    site.probe_and_plan();

    for dead in 1..=5 {
        site.set_dead(Some(dead));
        for range in 0..RANGES {
            for (host, reader) in (1..).zip(site.readers(range)) {
                let others = (1..=5).filter(|node| *node != dead);
                let fewest = others.filter_map(|node| paths(node, range, host)).min();
                assert_ne!(reader, dead);
                assert_eq!(paths(reader, range, host), fewest, "{range}.{host} without n{dead}");
            }
        }

        site.set_dead(None);
        site.run(1);
    }
    assert_eq!(site.misses, 0);
}

#[test]
fn equally_near_nodes_share_reads_and_search_separately_also_after_a_restart() {
    let mut site = ProbedSite::settled(OPEN);
    site.set_dead(Some(2));
    site.run(1);
    site.set_dead(None);
    site.run(1);

    for node in 1..=3 {
        assert_eq!(site.owners().iter().filter(|owner| **owner == node).count(), 2);
        assert!((3..=4).contains(&(RANGES..16).filter(|range| site.unit(*range).node == node).count()));
    }
}

#[test]
fn ranges_leave_a_firewalled_node_in_one_read_cycle_and_return_once_it_gets_answers() {
    let mut site = ProbedSite::settled(OPEN);

    site.paths = |node, _, _| (node != 1).then_some(1);
    site.run(1);
    assert!(!site.owners().contains(&1), "{:?}", site.owners());
    for _ in 0..3 {
        assert_eq!(site.read_all(), 0, "the idle node gets no other range in their place");
        site.probe_and_plan();
    }
    assert!(silent_segments(&site.state.tables, NodeId(1)).unwrap().contains("10.0.0.0/20"));

    site.paths = OPEN;
    site.next_day();
    assert!(site.owners().contains(&1), "{:?}", site.owners());
    assert!(silent_segments(&site.state.tables, NodeId(1)).unwrap().is_empty());
}

#[test]
fn range_moves_back_at_once_if_the_firewall_blocks_the_new_owner_instead() {
    let mut site = ProbedSite::settled(TWO_CLOSED);

    site.paths = |node, range, _| (range >= 2 || node == 1).then_some(1);
    site.run(1);
    assert_eq!(site.owners()[..2], [1, 1]);
}

#[test]
fn switching_printers_off_and_on_moves_nothing() {
    for paths in [OPEN, TWO_CLOSED] {
        let mut site = ProbedSite::settled(paths);
        site.grants = 0;
        site.reports = 0;

        site.paths = SWITCHED_OFF;
        site.next_day();
        assert_eq!(site.reports, 0);

        // The other nodes get an answer before the owner reads again.
        site.paths = paths;
        site.now.0 += rows::DAY_MS;
        site.probe_and_plan();
        site.run(1);
        assert_eq!(site.grants, 0);
    }
}

#[test]
fn printer_that_answers_a_nodes_probes_but_refuses_its_reads_goes_back_to_another() {
    let mut site = ProbedSite::new(3, |node, _, _| Some(if node == 2 { 1 } else { 2 }), "");
    site.refused = Some(2);
    site.run(6);
    assert!(site.misses > 0);

    site.misses = 0;
    site.next_day();
    assert_eq!(site.misses, 0);
}

#[test]
fn unchanged_printers_get_three_probes_a_day_from_any_number_of_nodes_and_cause_no_commit() {
    for (nodes, first_probes) in [(3, 3 * PRINTERS..=3 * PRINTERS), (9, 3 * PRINTERS..=5 * PRINTERS)] {
        let mut site = ProbedSite::new(nodes, OPEN, "");
        site.run(1);
        assert!(first_probes.contains(&site.probed.len()), "{nodes}: {}", site.probed.len());

        // In a large cluster, the first daily probes add the results that the samples left out.
        (0..nodes - 3).for_each(|_| site.next_day());
        let reports = site.reports;

        site.probed.clear();
        (0..3).for_each(|_| site.next_day());
        assert_eq!((site.probed.len(), site.reports), (3 * 3 * PRINTERS, reports));
    }
}

#[test]
fn reach_probes_obey_exclusions_placements_and_working_hours() {
    let rules =
        "discovery.exclude = ['10.0.0.1/32']\n[[placement]]\nsegment = '10.0.0.0/16'\nforbid = ['n3']";
    let mut site = ProbedSite::new(3, OPEN, rules);
    site.run(1);
    assert_eq!(site.probed.len(), 2 * (PRINTERS - 1));
    assert!(site.probed.iter().all(|(node, at)| *node != 3 && *at != address(0, 1)));

    let mut site = ProbedSite::new(3, TWO_CLOSED, "metering.hours = 'Sat 10:00-11:00'");
    site.probe_and_plan();
    assert_eq!((site.probed.len(), site.read_all()), (0, 0));
}

#[test]
fn pinned_node_keeps_the_printers_that_answer_it() {
    let paths: Paths = |node, _, host| if node == 1 { (host > 1).then_some(9) } else { Some(node as u32) };
    let mut site = ProbedSite::new(3, paths, "[[placement]]\nsegment = '10.0.0.0/20'\npin = 'n1'");
    site.probe_and_plan();

    assert_eq!(site.readers(0), [2, 1, 1, 1]);
}

#[test]
fn survivor_without_a_quorum_reads_the_single_printers_of_a_lost_reader() {
    let site = ProbedSite::settled(|node, _, host| match host {
        1 => (node > 1).then_some(5 - node as u32),
        _ => (node == 1).then_some(1),
    });
    assert_eq!(site.readers(0), [3, 1, 1, 1]);

    let alive = BTreeSet::from([1, 2].map(NodeId));
    let readers = site.view(Some(3)).stand_in_readers(&Survivors { standing_in: alive.clone(), alive });
    assert!(readers.values().flatten().map(|reader| reader.node).eq([2; RANGES as usize]));
}

#[test]
fn only_readers_printers_are_counted_and_listed_before_and_after_its_failure() {
    assert_eq!(only_readers(&ProbedSite::settled(OPEN)), []);

    let mut site = ProbedSite::settled(TWO_CLOSED);
    assert_eq!(only_readers(&site), [("Only n3 reaches 8 printers".to_owned(), true)]);

    site.set_dead(Some(3));
    site.run(2);
    assert_eq!(only_readers(&site), [("Only n3 reaches 8 printers".to_owned(), false)]);

    let only = OnlyReaders::read(&site.state.tables, &site.settings).unwrap();
    let closed = (0..2).flat_map(|range| (1..=HOSTS).map(move |host| address(range, host).to_string()));
    assert!(only.printers_of(&site.state.tables, NodeId(3)).unwrap().into_iter().eq(closed));

    let mut alert = AlertChange { subject: "node/3".into(), raised: true, ..AlertChange::default() };
    let evaluator =
        RuleEvaluator::new(&[], &site.state.tables).unwrap().with_settings(Arc::new(site.settings.clone()));
    evaluator.add_unread_printers(&mut alert).unwrap();
    assert!(alert.what.contains("Only n3 reaches 8 printers"), "{}", alert.what);

    // The alert is open, and gets another severity.
    site.state.edit_meta(|meta| meta.alerts_open = 1);
    let open = AlertRow { subject: alert.subject.clone(), open: true, ..AlertRow::default() };
    site.state
        .tables
        .change(|tables| tables.put(Table::Alerts, &alert_keys::key(true, &open.subject, &open.rule), &open));
    let evaluator =
        RuleEvaluator::new(&[], &site.state.tables).unwrap().with_settings(Arc::new(site.settings.clone()));
    evaluator.add_unread_printers(&mut alert).unwrap();
    assert_eq!(alert.what.matches("Only n3").count(), 1, "{}", alert.what);
}

#[test]
fn printers_that_only_a_drained_node_reaches_are_overdue_until_another_node_reaches_them() {
    let mut site = ProbedSite::settled(TWO_CLOSED);
    let drained = Member { draining: true, ..rows::member(&site.state.tables, NodeId(3)).unwrap().unwrap() };
    site.state.put_member(&drained);
    site.run(2);

    let mut watch = WorkWatch::default();
    let mut overdue = |site: &ProbedSite| {
        let mut claim = Claim::default();
        (0..2).for_each(|_| watch.scan(&site.state.tables, &site.settings, site.now).unwrap());
        let members = rows::members(&site.state.tables).unwrap();
        watch.amend_claim(
            &mut claim,
            &NodeHealth::default(),
            &members,
            &rows::meta(&site.state.tables).unwrap(),
            site.now,
        );
        claim.overdue
    };

    let stuck = overdue(&site).unwrap();
    assert!(stuck.what.contains("only n3 reaches 8 printers, but it is drained"), "{}", stuck.what);
    assert!(is_only_unassigned_work(&stuck), "{}", stuck.what);

    site.paths = OPEN;
    site.next_day();
    assert_eq!(overdue(&site), None);
}

#[test]
fn meters_that_only_a_drained_node_gets_are_not_lost_at_once() {
    let mut site = ProbedSite::settled(OPEN);
    let device = DeviceRow {
        id: "d".into(),
        lost_meters: vec!["color".into()],
        meter_loss: Some(quire_proto::store::MeterLoss {
            last_reader: 3,
            nodes: vec![1],
            confirmed_at_ms: 1,
            ..Default::default()
        }),
        node: 1,
        ..site.device(address(0, 1))
    };
    site.state.tables.change(|tables| tables.put(Table::Devices, b"d", &device));
    site.edit_unit(0, |unit| {
        for group in &mut unit.printers {
            group.nodes = (1..=3)
                .map(|node| NodeReach {
                    node,
                    answers: true,
                    lacks_meters: node != 3,
                    ..NodeReach::default()
                })
                .collect();
        }
    });
    site.set_dead(Some(3));

    let rules = rules_in_force(&site.settings);
    for (draining, opens) in [(false, true), (true, false)] {
        let member = Member { draining, ..rows::member(&site.state.tables, NodeId(3)).unwrap().unwrap() };
        site.state.put_member(&member);

        let results = RuleEvaluator::new(&rules, &site.state.tables).unwrap().evaluate("device/d").unwrap();
        let mut debouncer = AlertDebouncer::default();
        let mut changes = results.into_iter().filter_map(|result| debouncer.handle_result(result, site.now));
        assert_eq!(changes.any(|change| change.rule == "meters lost"), opens);
    }
}

#[test]
fn node_that_placements_leave_alone_is_the_only_reader_without_a_probe_but_a_single_node_is_not() {
    let mut site = ProbedSite::new(2, OPEN, "[[placement]]\nsegment = '10.0.0.0/20'\nforbid = ['n2']");
    site.probe_and_plan();
    assert_eq!(only_readers(&site), [("Only n1 reaches 24 printers".to_owned(), true)]);
    assert_eq!(site.probed, []);

    site.edit_unit(0, |unit| unit.printers[0].hosts.truncate(1));
    let only = OnlyReaders::read(&site.state.tables, &site.settings).unwrap();
    assert_eq!(
        only.printers_of(&site.state.tables, NodeId(1)).unwrap().len(),
        PRINTERS,
        "also those without a result"
    );

    site.state.tables.change(|tables| tables.delete(Table::Members, &rows::number_key(2)));
    assert_eq!(only_readers(&site), []);
}

#[test]
fn last_member_takes_back_the_printers_of_a_removed_reader_even_if_they_have_expired() {
    let mut site = ProbedSite::new(2, |node, _, host| ((host == 4) == (node == 2)).then_some(1), "");
    site.probe_and_plan();
    assert_eq!(site.readers(0), [1, 1, 1, 2]);

    site.edit_unit(1, |unit| unit.expired = unit.devices);
    site.state.tables.change(|tables| tables.delete(Table::Members, &rows::number_key(2)));
    site.set_dead(Some(2));
    assert_eq!([site.readers(0), site.readers(1)], [[1; 4]; 2]);
}

#[test]
fn unprobed_range_goes_to_its_last_reader_unless_its_printers_are_no_longer_read() {
    let mut site = ProbedSite::new(3, |node, _, _| (node == 3).then_some(1), "");
    for host in 1..=HOSTS {
        let device = DeviceRow { unasked: true, ..site.device(address(0, host)) };
        site.state.tables.change(|tables| tables.put(Table::Devices, device.id.as_bytes(), &device));
    }
    site.now.0 += crate::planner::REBALANCE_AFTER_MS;
    site.set_dead(None);

    assert_eq!(site.owners()[1..], [3; 5]);
    assert_eq!(site.view(None).printers.get(&UnitSpec::of_row(&site.unit(0)).unwrap()), None);
}
