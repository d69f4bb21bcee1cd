//! Tests of the doubts, from stored rows to their order and their marks.

use quire_proto::router_report::{RouterReason, RouterReport};
use quire_proto::store::outcome::Result as Answer;
use quire_proto::store::{
    AddressOutcome, DeviceRow, Heard, MarkNoPrinters, Member, Meta, NodeReach, OutcomeGroup, PassMark,
    PrinterGroup, RangeDiagnosis, SilentCounts, SweepMark, SweepResult,
};

use super::*;
use crate::discovery::router_reports;
use crate::network::block::RangeState;
use crate::network::search_progress::{RangeLife, RangeProgress};
use crate::silence::cause::Cause;
use crate::store::address_index;
use crate::store::tables::{MemoryTables, Table};

/// A swept part of 10.0.0.0/8 in which nothing answered.
fn swept(prefix: &str) -> UnitRow {
    UnitRow {
        unit: format!("any:{prefix}"),
        zone: "any".into(),
        prefix: prefix.into(),
        segment: "10.0.0.0/8".into(),
        node: 1,
        sweep: Some(SweepMark { finished: true, ..SweepMark::default() }),
        last_sweep: Some(SweepResult::default()),
        ..UnitRow::default()
    }
}

fn typed(prefix: &str) -> UnitRow {
    UnitRow { segment: prefix.into(), ..swept(prefix) }
}

/// The swept block 10.`second`.0.0/16, in which hosts answer by ICMP in the `live` ranges.
fn block(second: u8, live: &[u8]) -> UnitRow {
    let mut row = UnitRow { block: Some(Default::default()), ..swept(&format!("10.{second}.0.0/16")) };
    let mut block = Block::of(&row).unwrap();
    block.ranges.insert_touched(block.prefix);
    for octet in 0..=255 {
        let life = if live.contains(&octet) { RangeLife::Hosts } else { RangeLife::Silent };
        let search = RangeProgress { life, ..RangeProgress::FINISHED };
        block.states.set(octet, RangeState::default().advanced_to(search));
    }

    block.write_to(&mut row);
    row
}

fn stopped(mut row: UnitRow, reason: RouterReason, octets: impl IntoIterator<Item = u8>) -> UnitRow {
    let report = Some(RouterReport { router: IpAddr::from([10, 0, 0, 1]), reason });
    let range = |octet: u8| IpNet::new_assert(IpAddr::from([10, 0, octet, 0]), 24);
    let searched = octets.into_iter().map(|octet| (range(octet), report)).collect();

    let reports = router_reports::changes(&row, &searched).unwrap();
    router_reports::merge(&mut row, &reports);
    row
}

fn unconfirmed(mut row: UnitRow, range: &str) -> UnitRow {
    let searched = BTreeMap::from([(range.parse().unwrap(), true)]);
    let reports = router_reports::unconfirmed_changes(&row, &searched).unwrap();
    router_reports::merge(&mut row, &reports);

    assert_eq!(router_reports::unconfirmed_changes(&row, &searched), None);
    row
}

fn site() -> Vec<UnitRow> {
    let outcome = AddressOutcome::NeedsCredentials.into();
    let groups = vec![OutcomeGroup { outcome, runs: vec![5, 2], ..OutcomeGroup::default() }];

    vec![
        stopped(block(1, &[3]), RouterReason::NoRoute, 100..200),
        UnitRow { devices: 12, last_sweep: Some(SweepResult { groups }), ..swept("10.2.0.0/24") },
        unconfirmed(block(3, &[]), "10.3.7.0/24"),
        stopped(block(4, &[]), RouterReason::Prohibited, 8..12),
        UnitRow { devices: 1, ..swept("10.5.0.0/24") },
    ]
}

fn assess(tables: &MemoryTables, units: &[UnitRow], hide: &[&str]) -> SiteCoverage {
    let hide: Vec<IpNet> = hide.iter().map(|prefix| prefix.parse().unwrap()).collect();
    SiteCoverage::assess(tables, &Settings::default(), units, &hide).unwrap()
}

fn lines(coverage: &SiteCoverage) -> Vec<String> {
    coverage.doubts.iter().map(|doubt| format!("{} {}", doubt.network, doubt.reason().as_str())).collect()
}

fn lines_of(units: &[UnitRow]) -> Vec<String> {
    lines(&assess(&MemoryTables::default(), units, &[]))
}

/// Returns whether the command was accepted.
fn mark(tables: &mut MemoryTables, prefixes: &str, zone: &str, remove: bool) -> bool {
    let prefixes = prefixes.split_whitespace().map(str::to_owned).collect();
    let command = MarkNoPrinters { by: "ann".into(), prefixes, zone: zone.into(), remove };
    matches!(tables.change(|tables| marks::apply(tables, 1, 1, &command)).unwrap(), Answer::Changes(_))
}

#[test]
fn doubts_come_likeliest_first_and_unrouted_space_is_none() {
    let coverage = assess(&MemoryTables::default(), &site(), &[]);
    assert_eq!(
        lines(&coverage),
        [
            "10.4.8.0/22 refused",
            "10.3.7.0/24 unconfirmed",
            "10.2.0.0/24 needs-credentials",
            "10.1.3.0/24 no-snmp"
        ]
    );

    let totals = coverage.totals;
    assert_eq!([totals.printers, totals.live_networks, totals.doubtful_networks], [13, 3, 4]);

    let blocked = coverage.doubts.iter().flat_map(Doubt::blocked_paths).map(|(_, to)| to.to_string());
    assert_eq!(Vec::from_iter(blocked), ["10.4.8.0/22", "10.3.7.0/24", "10.1.3.0/24"]);
}

#[test]
fn typed_network_without_a_sign_of_life_is_a_doubt_once_it_is_swept() {
    let units = [
        typed("10.0.1.0/24"),
        stopped(typed("10.0.2.0/24"), RouterReason::NoRoute, [2]),
        UnitRow { node: 0, ..typed("10.0.3.0/24") },
        UnitRow { sweep: None, last_sweep: None, ..typed("10.0.4.0/24") },
    ];
    assert_eq!(
        lines_of(&units),
        ["10.0.3.0/24 unassigned", "10.0.2.0/24 refused", "10.0.1.0/24 unconfirmed"]
    );
}

#[test]
fn probes_that_find_the_printers_switched_off_outweigh_a_sweep_that_found_no_route() {
    let lines_with = |cause: Cause| {
        let row = UnitRow {
            devices: 4,
            silent: Some(SilentCounts { missed: 4, offline: 4, ..SilentCounts::default() }),
            diagnosis: Some(RangeDiagnosis { cause: cause.into(), missed: 4, ..RangeDiagnosis::default() }),
            ..typed("10.0.2.0/24")
        };
        lines_of(&[stopped(row, RouterReason::NoRoute, [2])])
    };

    assert_eq!(lines_with(Cause::Unexplained), ["10.0.2.0/24 refused"]);
    assert_eq!(lines_with(Cause::SwitchedOff), ["10.0.2.0/24 unconfirmed"]);
}

#[test]
fn doubt_about_silent_printers_stands_for_the_unconfirmed_ranges_beside_them() {
    let answering = UnitRow { devices: 4, last_sweep: None, ..swept("10.0.2.0/24") };
    let silent = UnitRow {
        silent: Some(SilentCounts { missed: 4, offline: 4, ..SilentCounts::default() }),
        diagnosis: Some(RangeDiagnosis {
            cause: Cause::Unexplained.into(),
            missed: 4,
            ..RangeDiagnosis::default()
        }),
        ..answering.clone()
    };
    let lines_with = |printers: UnitRow| {
        let [near, far] = ["10.0.3.0/24", "10.0.16.0/24"].map(|range| unconfirmed(swept(range), range));
        BTreeSet::from_iter(lines_of(&[printers, near, far]))
    };
    let expected =
        |first: &str| BTreeSet::from([first, "10.0.16.0/24"].map(|range| format!("{range} unconfirmed")));

    assert_eq!(lines_with(silent), expected("10.0.2.0/24"));
    assert_eq!(lines_with(answering), expected("10.0.3.0/24"));
}

#[test]
fn small_range_is_not_live_because_it_gets_all_retries() {
    let populated = |prefix, total| {
        let passes = Some(PassMark { populated: true, ..PassMark::default() });
        UnitRow {
            sweep: Some(SweepMark { finished: true, total, passes, ..SweepMark::default() }),
            ..typed(prefix)
        }
    };

    let units = [populated("10.0.1.0/29", 6), populated("10.0.2.0/24", 254)];
    assert_eq!(lines_of(&units), ["10.0.1.0/29 unconfirmed", "10.0.2.0/24 no-snmp"]);
}

#[test]
fn scattered_refusals_are_joined_around_live_ranges_and_come_last() {
    let refused = |second| stopped(block(second, &[]), RouterReason::Prohibited, (0..=255).step_by(3));
    let units = [refused(0), refused(1), block(2, &[9]), refused(3)];

    assert_eq!(lines_of(&units), ["10.2.9.0/24 no-snmp", "10.0.0.0/15 refused", "10.3.0.0/16 refused"]);
}

#[test]
fn sweep_of_a_range_replaces_the_evidence_in_its_block() {
    let mut row = unconfirmed(stopped(block(0, &[1]), RouterReason::Prohibited, [2]), "10.0.3.0/24");
    let refused = stopped(swept("10.0.4.0/24"), RouterReason::Prohibited, [4]);
    for range in [swept("10.0.2.0/24"), swept("10.0.3.0/24"), refused] {
        router_reports::copy_range(&range, &mut row, range.prefix.parse().unwrap());
    }

    assert!(row.unconfirmed.is_empty());
    assert_eq!(lines_of(&[row]), ["10.0.4.0/24 refused", "10.0.1.0/24 no-snmp"]);
}

#[test]
fn mark_of_a_network_ends_its_doubts_in_its_zone_except_beside_printers() {
    let mut tables = MemoryTables::default();
    assert!(mark(&mut tables, "10.0.0.0/8", "lyon", false));
    assert_eq!(assess(&tables, &site(), &[]).doubts.len(), 4);

    assert!(mark(&mut tables, "10.0.0.0/8", "", false));
    assert_eq!(lines(&assess(&tables, &site(), &[])), ["10.2.0.0/24 needs-credentials"]);

    assert!(mark(&mut tables, "10.0.0.0/8", "", true));
    let coverage = assess(&tables, &site(), &[]);
    assert_eq!(coverage.doubts.len(), 4);

    for prefix in coverage.doubts.iter().flat_map(Doubt::markable) {
        assert!(mark(&mut tables, &prefix.to_string(), "any", false));
    }
    assert!(assess(&tables, &site(), &[]).doubts.is_empty());
}

/// A range with ten printers that answer only node 1.
fn closed_range(prefix: &str) -> UnitRow {
    let nodes = [1, 2].map(|node| NodeReach { node, answers: node == 1, ..NodeReach::default() }).to_vec();
    let printers = vec![PrinterGroup { hosts: (5..15).collect(), nodes }];
    UnitRow { devices: 10, printers, ..swept(prefix) }
}

/// Assesses a site with two nodes. Only the first printer of each range has a row, with so many `misses`.
fn assess_two_nodes(units: &[UnitRow], misses: u32) -> SiteCoverage {
    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        let heard = [1, 2].map(|node| Heard { node, ..Heard::default() }).to_vec();
        rows::put_meta(
            tables,
            &Meta { cluster_version: quire_proto::CLUSTER_VERSION, heard, ..Meta::default() },
        );
        for id in [1, 2] {
            let member = Member { id, name: format!("n{id}"), ..Member::default() };
            tables.put(Table::Members, &rows::number_key(id), &member);
        }

        for row in units.iter().filter(|row| row.devices > 0) {
            let device = DeviceRow {
                id: row.unit.clone(),
                unit: row.unit.clone(),
                zone: "any".into(),
                address: row.prefix.replace("0/24", "5:161"),
                misses,
                ..DeviceRow::default()
            };
            tables.put(Table::Units, row.unit.as_bytes(), row);
            tables.put(Table::Devices, device.id.as_bytes(), &device);
        }
        address_index::update(tables).unwrap();
    });
    assess(&tables, units, &[])
}

#[test]
#[ignore = "full tier"]
fn slash_8_with_30000_printers_and_16000_refused_ranges_has_few_refusals() {
    let mut units = Vec::new();
    for second in 0..250 {
        units.push(stopped(block(second, &[]), RouterReason::Prohibited, (128..=255).step_by(2)));
        units.extend((0..12).map(|third| closed_range(&format!("10.{second}.{third}.0/24"))));
    }

    let totals = assess_two_nodes(&units, 0).totals;
    assert_eq!(
        [totals.printers, totals.live_networks, totals.doubtful_networks],
        [30_000, 3_000, 3_000 + 250]
    );
}

#[test]
fn printers_behind_a_router_that_admits_one_node_need_a_rule_for_the_other() {
    let units = [stopped(closed_range("10.0.1.0/24"), RouterReason::Prohibited, [1])];

    let coverage = assess_two_nodes(&units, 0);
    assert_eq!(lines(&coverage), ["10.0.1.0/24 one-node"]);
    assert!(coverage.doubts[0].blocked_paths().map(|(node, _)| node).eq([NodeId(2)]));
    assert!(coverage.doubts[0].markable().is_empty());

    assert!(assess_two_nodes(&units, 1).doubts.is_empty(), "the printer may be switched off");
}

#[test]
fn invalid_unknown_and_too_many_marks_are_refused() {
    let mut tables = MemoryTables::default();
    let many =
        Vec::from_iter((0..=marks::MAX_MARKS).map(|n| format!("10.{}.{}.0/24", n / 256, n % 256))).join(" ");

    for (prefixes, remove) in
        [("", false), ("10.1.0.0/24 x", false), ("10.1.0.0/24", true), (many.as_str(), false)]
    {
        assert!(!mark(&mut tables, prefixes, "", remove));
    }
    assert!(marks::list(&tables).unwrap().is_empty());
}

#[test]
fn range_with_a_hidden_address_has_no_doubt_and_no_sign_of_life() {
    let mut units = site();
    units.push(typed("192.168.1.0/24"));
    let hide = ["10.1.3.9/32", "10.2.0.0/15", "10.4.10.0/23", "192.168.1.0/25"];

    let coverage = assess(&MemoryTables::default(), &units, &hide);
    assert_eq!(lines(&coverage), ["10.4.8.0/23 refused"]);
    assert_eq!([coverage.totals.printers, coverage.totals.live_networks], [1, 1]);
}

fn scoped(scope: &str) -> Settings {
    Settings::parse(&format!("[[snmp]]\nversion = '2c'\ncommunity = 'a'\n{scope}")).unwrap()
}

#[test]
fn part_to_which_no_credential_applies_is_one_doubt_until_it_is_marked() {
    let in_network = |row: UnitRow| UnitRow { segment: "10.0.0.0/14".into(), ..row };
    // 10.2.0.0/16 is excluded, and has no row.
    let units = [block(0, &[]), block(1, &[3]), block(3, &[7, 9])].map(in_network);
    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        rows::put_meta(tables, &Meta { cluster_version: quire_proto::CLUSTER_VERSION, ..Meta::default() })
    });
    let assess = |tables: &MemoryTables, hide: &[IpNet]| {
        lines(&SiteCoverage::assess(tables, &scoped("segments = ['10.0.0.0/15']"), &units, hide).unwrap())
    };

    assert_eq!(assess(&tables, &[]), ["10.2.0.0/15 needs-credentials", "10.1.3.0/24 no-snmp"]);
    assert_eq!(assess(&tables, &["10.3.0.0/16".parse().unwrap()]), ["10.1.3.0/24 no-snmp"]);

    assert!(mark(&mut tables, "10.2.0.0/15", "any", false));
    assert_eq!(assess(&tables, &[]), ["10.1.3.0/24 no-snmp"]);
}

#[test]
fn printers_whose_node_is_outside_the_credentials_zone_are_a_problem() {
    let mut tables = MemoryTables::default();
    for (id, zone) in [(1, "lyon"), (2, "paris")] {
        let member = Member { id, zone: zone.into(), ..Member::default() };
        tables.change(|tables| tables.put(Table::Members, &rows::number_key(id), &member));
    }
    let units = [(1, "10.0.1.0/24"), (2, "10.0.2.0/24")].map(|(node, prefix)| UnitRow {
        node,
        devices: 2,
        ..swept(prefix)
    });

    let coverage = SiteCoverage::assess(&tables, &scoped("zone = 'lyon'"), &units, &[]).unwrap();

    let problems = coverage.doubts.iter().filter(|doubt| doubt.is_problem());
    assert_eq!(Vec::from_iter(problems.map(|doubt| (&*doubt.network, doubt.devices))), [("10.0.2.0/24", 2)]);
}
