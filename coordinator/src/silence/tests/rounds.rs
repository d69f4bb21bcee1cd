//! Which printers each node probes, and the cause that their replies give.

use std::collections::BTreeSet;

use quire_proto::cluster::address_evidence::Reply;
use quire_proto::cluster::{AddressEvidence, EarlierRefusal};
use quire_proto::store::{Heard, Member, Meta, NodeReach, PrinterGroup, SilenceProbe};

use super::super::address::{NeighbourEvidence, NodeEvidence};
use super::super::batch::{ProbeBatch, TargetEvidence};
use super::super::cause::Cause::{self, *};
use super::super::cause::bit;
use super::super::habit::HOUR_MS;
use super::super::probes::DiagnosisRound;
use super::super::site::SiteSilence;
use super::fixture::*;
use crate::settings::Settings;
use crate::store::rows::{self, DAY_MS};
use crate::store::tables::{MemoryTables, Table};
use crate::version::VERSION_17;

fn rounds(site: &SiteSilence<'_>, busy: &[u64]) -> Vec<DiagnosisRound> {
    DiagnosisRound::plan(&MemoryTables::default(), site, &busy.iter().copied().collect()).unwrap()
}

fn probed(site: &SiteSilence<'_>) -> usize {
    rounds(site, &[]).iter().map(|round| round.targets.len()).sum()
}

#[test]
fn printer_is_probed_at_first_to_confirm_and_once_in_each_of_its_days() {
    const IN_THE_NIGHT: Edit = |it| it.overdue.latest_since_ms = NOW;
    const AN_HOUR_AGO: Edit = |it| probe_of(it).at_ms = NOW - HOUR_MS;
    const FOUR_DAYS: Edit = |it| it.overdue.expected_ms = 4 * DAY_MS;
    let cases: [(Cause, &[Edit], bool); 21] = [
        (Unprobed, &[|it| it.misses = 2], true),
        (Unprobed, &[|it| it.misses = 1], false),
        (Unprobed, &[OFF_BY_HABIT, FOUR_DAYS], true),
        (LoginRejected, &[], false),
        (Refused, &[], false),
        (Refused, &[|it| it.likelier_cause = Some(Unprobed)], true),
        (Refused, &[UNCONFIRMED, OFF_BY_HABIT], true),
        (Refused, &[UNCONFIRMED, |it| it.silence.cause_since_ms = NOW - HOUR_MS * 3 / 4], true),
        (Refused, &[UNCONFIRMED, |it| it.silence.cause_since_ms = NOW - HOUR_MS * 3 / 4 + 1], false),
        (Refused, &[UNCONFIRMED, |it| probe_of(it).at_ms = NOW], false),
        (Refused, &[UNCONFIRMED, |it| probe_of(it).at_ms = NOW + 1], true),
        (Unexplained, &[UNCONFIRMED], true),
        (Unexplained, &[UNCONFIRMED, OFF_BY_HABIT], false),
        (SwitchedOff, &[UNCONFIRMED], false),
        (SwitchedOff, &[IN_THE_NIGHT], true),
        (SwitchedOff, &[IN_THE_NIGHT, NOT_EXPECTED], false),
        (SwitchedOff, &[|it| it.overdue.latest_since_ms = NOW - 1], false),
        (SwitchedOff, &[AN_HOUR_AGO], true),
        (SwitchedOff, &[AN_HOUR_AGO, |it| it.overdue.expected_ms = 3 * DAY_MS], true),
        (SwitchedOff, &[AN_HOUR_AGO, FOUR_DAYS], false),
        (SwitchedOff, &[AN_HOUR_AGO, FOUR_DAYS, MEMBER], true),
    ];
    for (case, (cause, edits, is_due)) in cases.into_iter().enumerate() {
        assert_eq!(probed(&site_of([(30, vec![edited(cause, edits)])])), usize::from(is_due), "{case}");
    }
}

#[test]
fn change_at_one_printer_has_the_others_of_its_range_probed() {
    for (earlier, current, expected) in [
        (SwitchedOff, IgnoresSnmp, 2),
        (IgnoresSnmp, Unexplained, 2),
        (Unexplained, IgnoresSnmp, 2),
        (Refused, SwitchedOff, 2),
        (SwitchedOff, Unexplained, 0),
        (Unexplained, SwitchedOff, 0),
        (Refused, Refused, 0),
    ] {
        let mut changed = edited(current, &[|it| it.silence.cause_since_ms = NOW - 1]);
        changed.silence.causes |= bit(earlier);
        let other = edited(earlier, &[|it| probe_of(it).at_ms = NOW - 2]);
        assert_eq!(
            probed(&site_of([(30, vec![changed, other.clone(), other])])),
            expected,
            "{earlier:?} {current:?}"
        );
    }
}

#[test]
fn quiet_range_gets_one_probe_for_each_cause() {
    let quiet = |cause| vec![edited(cause, &[|it| probe_of(it).at_ms = NOW - HOUR_MS]); 5];
    let site = site_of([(30, [quiet(IgnoresSnmp), quiet(SwitchedOff)].concat())]);
    let probed = rounds(&site, &[]).remove(0).targets.into_iter().map(|target| target.ip.to_string());
    assert_eq!(Vec::from_iter(probed), ["10.0.0.10", "10.0.0.15"]);
}

#[test]
fn range_gets_no_probe_without_an_owner_in_a_pause_or_outside_the_working_hours() {
    let mut site = site_of(vec![(30, vec![showing(Unprobed)]); 4]);
    site.ranges[0].row.node = 0;
    site.ranges[1].is_paused = true;
    site.ranges[2].is_read_time = false;
    assert_eq!(probed(&site), 1);
}

#[test]
fn each_reader_gets_its_own_round_in_which_the_ranges_take_turns() {
    let mut site = site_of(vec![(100, vec![showing(Unprobed); 100]); 300]);
    for (range, node) in site.ranges.iter_mut().zip([1, 2, 3].into_iter().cycle()) {
        range.row.node = node;
        site.printers[range.printers.clone()].iter_mut().for_each(|printer| printer.node = node);
    }
    let shapes = |site: &SiteSilence<'_>| {
        let shape = |round: DiagnosisRound| {
            let ranges = BTreeSet::from_iter(round.targets.iter().map(|target| &target.unit));
            let slow = round.targets.iter().filter(|target| !target.is_quick).map(|target| &target.unit);
            (round.node, round.targets.len(), ranges.len(), BTreeSet::from_iter(slow).len())
        };
        Vec::from_iter(rounds(site, &[2]).into_iter().map(shape))
    };
    assert_eq!(shapes(&site), [(1, 512, 100, 12), (3, 512, 100, 12)]);

    site.meta.cluster_version = VERSION_17;
    assert_eq!(shapes(&site), [(1, 12, 4, 4), (3, 12, 4, 4)]);
}

/// The members 1 to 3 of the zone `hq`, of which these are alive.
fn cluster(alive: &[u64]) -> MemoryTables {
    let heard = alive.iter().map(|node| Heard { node: *node, ..Heard::default() }).collect();
    let meta = Meta { heard, ..Meta::default() };

    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        rows::put_meta(tables, &meta);
        for id in 1..=3 {
            let member = Member { id, zone: "hq".into(), ..Member::default() };
            tables.put(Table::Members, &rows::number_key(id), &member);
        }
    });
    tables
}

#[test]
fn printer_is_probed_by_its_last_reader_while_that_works_although_another_node_has_its_range() {
    let mut site = site_of([(30, vec![showing(Unprobed)])]);
    site.printers[0].node = 2;

    for (alive, prober) in [([1, 2], 2), ([1, 3], 1)] {
        let rounds = DiagnosisRound::plan(&cluster(&alive), &site, &BTreeSet::new()).unwrap();
        assert_eq!(Vec::from_iter(rounds.iter().map(|round| round.node)), [prober]);
    }
}

#[test]
fn round_takes_a_minute_at_the_nodes_share_of_the_lowest_rate_but_has_at_least_twelve_printers() {
    // The settings, the network's own rate, and the printers of a round.
    for (discovery, network_rate, expected) in [
        ("rate = 50", None, 40),
        ("rate = 50\nrate_per = 'node'", None, 120),
        ("rate = 50", Some(5), 20),
        ("rate = 50", Some(1), 12),
    ] {
        let settings = Settings::parse(&format!("[discovery]\n{discovery}")).unwrap();
        let mut site = SiteSilence { settings: &settings, ..site_of([(200, vec![showing(Unprobed); 200])]) };
        site.ranges[0].rate = network_rate;

        let rounds = DiagnosisRound::plan(&cluster(&[1, 2, 3]), &site, &BTreeSet::new()).unwrap();
        assert_eq!(rounds[0].targets.len(), expected, "{discovery} {network_rate:?}");
    }
}

#[test]
fn host_that_answers_for_itself_leaves_the_slow_probe_of_its_range_to_a_silent_one() {
    let last = vec![edited(IgnoresSnmp, &[UNCONFIRMED]), showing(Unprobed)];
    let site = site_of(vec![(30, vec![showing(Unprobed); 2]); 11].into_iter().chain([(30, last)]));

    let targets = rounds(&site, &[]).remove(0).targets;
    let in_last = targets.iter().filter(|target| target.unit == "hq:10.0.11.0/24");
    assert_eq!(Vec::from_iter(in_last.map(|target| target.is_quick)), [true, false]);
}

#[test]
fn range_with_a_fault_is_examined_in_full_before_the_evening_is() {
    let branch = [vec![showing(NoRoute)], vec![showing(Unprobed); 31]].concat();
    let site = site_of(vec![(100, vec![showing(Unprobed); 100]); 100].into_iter().chain([(32, branch)]));
    let targets = rounds(&site, &[]).remove(0).targets;
    assert_eq!(targets.iter().filter(|target| target.unit == "hq:10.0.100.0/24").count(), 31);
}

/// The result for the last printer of the first range, if all get `got`.
fn judged(
    site: &SiteSilence<'_>,
    got: &AddressEvidence,
    neighbours: NeighbourEvidence,
) -> Option<SilenceProbe> {
    let round = rounds(site, &[]).remove(0);
    let nodes = vec![NodeEvidence { node: "n1".into(), evidence: Ok(got.clone()), hears_icmp: true }];
    let results = round.judge(&vec![TargetEvidence { nodes, neighbours }; round.targets.len()], site.now);

    let last = &site.printers[site.ranges[0].printers.end - 1];
    results.into_iter().find(|result| result.device == last.id)?.probe
}

#[test]
fn silence_is_explained_by_a_refused_read_or_by_missing_errors_but_not_after_a_quick_probe_alone() {
    let refused = |reply: Reply, host: u8, age_ms: u64| AddressEvidence {
        earlier_refusal: Some(EarlierRefusal {
            reply: reply.into(),
            address: format!("10.0.0.{host}"),
            age_ms,
            ..EarlierRefusal::default()
        }),
        ..AddressEvidence::default()
    };
    let no_errors = AddressEvidence { had_absent_neighbour: true, ..AddressEvidence::default() };
    let none = NeighbourEvidence::default();
    let gateway = NeighbourEvidence { has_live_host: true, ..none };
    let reports = NeighbourEvidence { reports_absent_hosts: true, ..none };

    // The silent printers, and all of their range. The thirteenth gets a quick probe.
    let cases = [
        (refused(Reply::Prohibited, 10, 0), none, 2, 2, Some(Refused)),
        (refused(Reply::NoRoute, 11, 0), none, 2, 30, Some(NoRoute)),
        (refused(Reply::Prohibited, 10, 0), none, 2, 30, Some(Unexplained)),
        (refused(Reply::Prohibited, 10, 0), none, 13, 30, None),
        (refused(Reply::Prohibited, 99, 0), none, 2, 2, Some(Unexplained)),
        (refused(Reply::Prohibited, 11, 4 * HOUR_MS), none, 2, 2, Some(Unexplained)),
        (refused(Reply::Prohibited, 11, 0), reports, 2, 2, Some(Unexplained)),
        (no_errors.clone(), none, 13, 13, Some(CutOff)),
        (no_errors.clone(), gateway, 2, 2, Some(Dropped)),
        (no_errors.clone(), gateway, 13, 30, Some(Unexplained)),
        (AddressEvidence::default(), gateway, 2, 2, Some(Unexplained)),
    ];
    for (case, (got, neighbours, silent, all, expected)) in cases.into_iter().enumerate() {
        let site = site_of([(all, vec![showing(Unprobed); silent])]);
        assert_eq!(judged(&site, &got, neighbours).map(|probe| probe.cause()), expected, "{case}");
    }

    // Twelve other ranges take the slow probes.
    let last = vec![edited(Unprobed, &[OFF_BY_HABIT])];
    let crowded = site_of([(1, last)].into_iter().chain(vec![(1, vec![showing(Unprobed)]); 12]));
    assert_eq!(judged(&crowded, &no_errors, none), None);
    assert!(judged(&crowded, &AddressEvidence::default(), none).is_some());

    let beside_refusal = site_of([(30, [vec![showing(Refused)], vec![showing(Unprobed); 13]].concat())]);
    assert_eq!(judged(&beside_refusal, &AddressEvidence::default(), none), None);
}

#[test]
fn prompt_host_unreachable_is_an_absent_printer_while_others_of_its_range_answer() {
    for (is_host_unreachable, has_other_host, answered_at_ms, expected) in [
        (true, true, 0, SwitchedOff),
        (true, false, ONSET + 1, SwitchedOff),
        (true, false, ONSET, NoRoute),
        (false, true, ONSET + 1, NoRoute),
    ] {
        let mut site = site_of([(8, vec![showing(Unprobed); 6])]);
        site.ranges[0].answered_at_ms = answered_at_ms;
        let got = AddressEvidence {
            reply: Reply::NoRoute.into(),
            is_host_unreachable,
            ..AddressEvidence::default()
        };
        let neighbours =
            NeighbourEvidence { has_live_host: true, has_other_host, ..NeighbourEvidence::default() };
        assert_eq!(judged(&site, &got, neighbours).unwrap().cause(), expected);
    }
}

#[test]
fn probe_confirms_only_the_same_cause_a_read_later() {
    let got = AddressEvidence { reply: Reply::Prohibited.into(), ..AddressEvidence::default() };
    for (earlier, since_ms, expected) in
        [(Refused, NOW - HOUR_MS * 3 / 4, true), (Refused, NOW - HOUR_MS / 2, false), (NoRoute, ONSET, false)]
    {
        let mut printer = edited(earlier, &[|it| it.overdue.latest_since_ms = NOW]);
        printer.silence.cause_since_ms = since_ms;
        let probe = judged(&site_of([(30, vec![printer])]), &got, NeighbourEvidence::default());
        assert_eq!(probe.unwrap().is_confirmed, expected);
    }
}

#[test]
fn silence_at_another_node_is_put_down_to_the_reader_only_if_no_other_got_answers_there() {
    // The last reader, the nodes that got answers, and what node 1 gets.
    let cases: [(u64, &[u64], Reply, Cause); 4] = [
        (2, &[2], Reply::Nothing, ReaderOffline),
        (2, &[2], Reply::ClosedPort, SnmpOff),
        (2, &[1, 2], Reply::Nothing, Unexplained),
        (1, &[1], Reply::Nothing, Unexplained),
    ];
    for (reader, hearing, reply, expected) in cases {
        let mut site = site_of([(30, vec![showing(Unprobed)])]);
        site.printers[0].node = reader;
        let nodes =
            hearing.iter().map(|node| NodeReach { node: *node, answers: true, ..NodeReach::default() });
        site.ranges[0].row.printers =
            vec![PrinterGroup { nodes: nodes.collect(), ..PrinterGroup::default() }];

        let got = AddressEvidence { reply: reply.into(), ..AddressEvidence::default() };
        assert_eq!(judged(&site, &got, NeighbourEvidence::default()).unwrap().cause(), expected);
    }
}

#[test]
fn excluded_address_is_neither_probed_nor_a_control() {
    let settings = Settings::parse("[discovery]\nexclude = ['10.0.0.1', '10.0.0.11']").unwrap();
    let site = SiteSilence { settings: &settings, ..site_of([(30, vec![showing(Unprobed); 2])]) };
    let targets = rounds(&site, &[]).remove(0).targets;

    let nothing =
        NodeEvidence { node: "n1".into(), evidence: Ok(AddressEvidence::default()), hears_icmp: true };
    let batch = ProbeBatch::new(&targets, vec![vec![nothing]]);
    let probed = targets.iter().chain(batch.controls()).map(|target| target.ip.to_string());
    assert_eq!(Vec::from_iter(probed), ["10.0.0.10", "10.0.0.254"]);
}
