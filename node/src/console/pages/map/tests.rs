//! Tests of the map, from stored rows to its cells.

use std::net::Ipv4Addr;

use quire_coordinator::network::block::{Block, OctetSet, RangeState, RangeStates};
use quire_coordinator::network::search_progress::{RangeLife, RangeProgress};
use quire_coordinator::schedule::search_tally::SearchCounts;
use quire_coordinator::store::tables::{MemoryTables, Table};
use quire_proto::store::{
    AddressOutcome, Member, OutcomeGroup, ReportedRanges, SweepMark, SweepResult, UnitRow,
};

use super::*;

fn row(unit: &str, node: u64) -> UnitRow {
    let (zone, prefix) = unit.split_once(':').unwrap();
    UnitRow {
        unit: unit.into(),
        zone: zone.into(),
        prefix: prefix.into(),
        segment: prefix.into(),
        node,
        ..UnitRow::default()
    }
}

fn swept(row: UnitRow, devices: u32) -> UnitRow {
    UnitRow { devices, sweep: Some(SweepMark { finished: true, ..SweepMark::default() }), ..row }
}

/// A block of 10.0.0.0/8 whose first `finished` ranges are searched. Range 3 is live, and range 200 has a row.
fn block(second_octet: u8, node: u64, finished: u8) -> UnitRow {
    let prefix = Ipv4Net::new_assert(Ipv4Addr::new(10, second_octet, 0, 0), 16);
    let mut block = Block {
        prefix,
        segment: grid::shortened(prefix, 8),
        ranges: OctetSet::default(),
        with_row: OctetSet::default(),
        states: RangeStates::default(),
        packets_per_address: 2,
        range_work_ms: 0,
    };
    block.ranges.insert_touched(prefix);
    block.with_row.insert(200);

    for octet in 0..finished {
        let mut search = RangeProgress::FINISHED;
        search.life = if octet == 3 { RangeLife::Hosts } else { RangeLife::Silent };
        block.states.set(octet, RangeState { search, ..RangeState::default() });
    }

    let mut row = UnitRow { segment: "10.0.0.0/8".into(), ..row(&format!("any:{prefix}"), node) };
    block.write_to(&mut row);
    row
}

fn large_site() -> Vec<UnitRow> {
    vec![block(0, 1, 0), block(1, 1, 2), block(20, 2, 128), swept(row("any:10.20.200.0/24", 1), 12)]
}

/// The map at a query. The node `n1` is online, `n2` is not, and 10.1.1.9 is excluded.
fn map_of(units: &[UnitRow], query: &str) -> AddressMap {
    let mut tables = MemoryTables::default();
    for unit in units {
        tables.change(|tables| tables.put(Table::Units, unit.unit.as_bytes(), unit));
    }
    let member = Member { id: 1, zone: "hq".into(), ..Member::default() };
    tables.change(|tables| tables.put(Table::Members, &1u64.to_be_bytes(), &member));

    let address = ListAddress::of(&format!("/map?{query}").parse().unwrap()).unwrap();
    let nodes =
        [MapNode::new(0, NodeId(1), "n1".into(), true), MapNode::new(1, NodeId(2), "n2".into(), false)];
    let style = MapStyle { address: &address, nodes: &nodes, shows_nodes: address.value("show") == "nodes" };
    let exclude = IpSet::of(&["10.1.1.9/32".parse().unwrap()]);
    AddressMap::read(&tables, actions::selected(&address).map(grid::grid_around), &exclude, &style).unwrap()
}

fn cells(map: &AddressMap) -> impl Iterator<Item = &CellView> {
    map.grids.iter().flat_map(|grid| &grid.rows).flat_map(|row| &row.cells).flatten()
}

/// A cell's classes, mark and description.
fn look(map: &AddressMap, name: &str) -> String {
    let cell = cells(map).find(|cell| cell.name == name).unwrap();
    format!("{}|{}|{}", cell.class, cell.mark, cell.description.split_once(": ").unwrap().1)
}

fn titles(map: &AddressMap) -> Vec<&str> {
    map.grids.iter().map(|grid| grid.title.as_str()).collect()
}

#[test]
fn map_zooms_from_a_slash_8_to_addresses_and_counts_blocks_and_rows_together() {
    let all = map_of(&large_site(), "");
    assert_eq!((titles(&all), all.grids[0].rows.len()), (vec!["10.0.0.0/8"], 2));
    assert_eq!(all.grids[0].summary, "12 printers, 2 live networks");
    assert_eq!(look(&all, "10.0.0.0/16"), "s0 p0||not searched yet. Node: n1");
    assert_eq!(look(&all, "10.1.0.0/16"), "s1 p0||silent, 2 of 255 networks sampled. Node: n1");
    assert_eq!(
        look(&all, "10.20.0.0/16"),
        "printers|12|12 printers, 2 live networks, 129 of 256 networks sampled. Nodes: n1, n2 (offline)"
    );

    let block = map_of(&large_site(), all.fullest[0].href.strip_prefix("/map?").unwrap());
    assert_eq!((titles(&block), cells(&block).count()), (vec!["10.20.0.0/16"], 256));
    assert_eq!(look(&block, "10.20.2.0/24"), "s8 p8||silent, all addresses probed. Node: n2 (offline)");
    assert_eq!(look(&block, "10.20.3.0/24"), "s8 p8 alive||live, all addresses probed. Node: n2 (offline)");
    assert_eq!(
        look(&block, "10.20.200.0/24"),
        "printers|12|12 printers, live, all addresses probed. Node: n1"
    );

    let range = map_of(&large_site(), "network=10.1.1.77");
    assert_eq!(
        Vec::from_iter(range.path.iter().map(|link| &link.0)),
        ["All networks", "10.0.0.0/8", "10.1.0.0/16"]
    );
    assert_eq!(cells(&range).count(), 256);
    assert_eq!(look(&range, "10.1.1.9"), "excluded||excluded");
    assert_eq!(look(&range, "10.1.1.77"), "s8 p8 selected||silent. Node: n1");
}

#[test]
fn map_marks_a_prohibited_range_at_every_zoom() {
    let ranges = OctetSet::from_iter([7]).encode();
    let report = ReportedRanges { router: "10.0.0.1".into(), ranges, ..ReportedRanges::default() };
    let units = [UnitRow { router_reports: vec![report], ..block(2, 1, 128) }];
    let look_in = |network: &str, name| look(&map_of(&units, &format!("network={network}")), name);

    for (network, name) in
        [("10.0.0.0/8", "10.2.0.0/16"), ("10.2.0.0/16", "10.2.7.0/24"), ("10.2.7.0/24", "10.2.7.5")]
    {
        let look = look_in(network, name);
        assert!(look.contains(" refused|×|") && look.contains("prohibited by 10.0.0.1"), "{look}");
    }
    assert_eq!(look_in("10.2.8.0/24", "10.2.8.7"), "s8 p8||silent. Node: n1");
}

#[test]
fn map_of_nodes_shows_a_part_that_nobody_works_on_before_the_main_owner() {
    let mut units = large_site();
    units.extend([row("any:10.0.200.0/24", 2), row("any:10.9.0.0/24", 0)]);

    let map = map_of(&units, "show=nodes");
    assert!(look(&map, "10.1.0.0/16").starts_with("owned c0|A|"));
    assert!(look(&map, "10.0.0.0/16").starts_with("offline shared|B|"));
    assert_eq!(look(&map, "10.9.0.0/16"), "offline|!|not searched yet. Node: none");
    assert!(map.has_unowned() && cells(&map).all(|cell| cell.href.contains("show=nodes")));

    let letters = [25, 26, 53].map(|position| MapNode::new(position, NodeId(1), String::new(), true).letter);
    assert_eq!(letters, ["Z", "AA", "BB"]);
}

#[test]
fn map_without_blocks_begins_with_the_smallest_grid_of_each_zone() {
    let switch =
        OutcomeGroup { outcome: AddressOutcome::OtherDevice.into(), runs: vec![5, 1], ..Default::default() };
    let office =
        UnitRow { last_sweep: Some(SweepResult { groups: vec![switch] }), ..row("hq:10.1.0.0/28", 1) };
    let mut units = vec![swept(office, 0), row("any:10.1.0.16/28", 1), row("any:fd00::/120", 1)];

    let small = map_of(&units, "");
    assert_eq!((titles(&small), cells(&small).count()), (vec!["10.1.0.0/24"], 28));
    assert_eq!(look(&small, "10.1.0.5"), "s8 p8 alive||another device answers. Node: n1");
    assert_eq!(look(&small, "10.1.0.17"), "s0 p0||not searched yet. Node: n1");
    assert!(small.has_ipv6 && small.shows_addresses);

    units.extend([row("lyon:10.1.0.0/24", 2), row("lyon:10.1.7.0/24", 2)]);
    assert_eq!(
        titles(&map_of(&units, "")),
        ["10.1.0.16/28", "10.1.0.0/28 in zone hq", "10.1.0.0/16 in zone lyon"]
    );
    assert_eq!(titles(&map_of(&units, "zone=lyon&network=10.1.0.0/24")), ["10.1.0.0/24 in zone lyon"]);
    assert!(map_of(&units, "network=10.2.0.0/16").grids.is_empty());

    units.extend((0..20).map(|number| row(&format!("branch{number}:10.1.0.0/24"), 1)));
    let many = map_of(&units, "");
    assert_eq!((many.grids.len(), many.further.len()), (MAX_GRIDS, 23 - MAX_GRIDS));
}

#[test]
fn requested_sweep_shows_a_range_as_unsearched_and_only_owned_blocks_wait_for_samples() {
    let requested = UnitRow { asked_at_ms: 5, ..swept(row("any:10.1.0.0/24", 1), 0) };
    let map = map_of(std::slice::from_ref(&requested), "network=10.1.0.0/16");
    assert_eq!(look(&map, "10.1.0.0/24"), "s0 p0||not searched yet. Node: n1");

    let counts = [requested, block(1, 1, 100), block(1, 0, 2)].map(|unit| SearchCounts::of_row(&unit));
    assert_eq!(counts.map(|counts| (counts.searched_live, counts.unsampled)), [(0, 0), (1, 155), (0, 0)]);
}
