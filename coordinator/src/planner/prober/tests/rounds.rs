//! Tests of which ranges one node's round takes.

use quire_proto::store::{Member, SegmentRow};

use super::*;

const ME: NodeId = NodeId(1);

fn probed_site() -> ProbedSite {
    let mut site = ProbedSite::new(2, OPEN, "");
    site.probe_and_plan();
    site
}

fn next_round(prober: &mut ReachProber, site: &ProbedSite, max_probes: usize) -> ProbeRound {
    let ProbedSite { state, settings, now, .. } = site;
    let tables = &state.tables;
    prober
        .next_round(&ProbeContext { tables, settings, me: ME, wall_now: *now, now: *now, max_probes })
        .unwrap()
}

/// The range that goes first, if all are requested and the last one has changed like this.
fn first_range_after(change: impl FnOnce(&mut ReachProber, &ProbedSite)) -> String {
    let mut site = probed_site();
    let mut prober = ReachProber::default();
    assert!(next_round(&mut prober, &site, 1).is_empty());

    for range in 0..RANGES {
        site.edit_unit(range, |unit| unit.asked_at_ms = 5);
        prober.handle_unit(&site.unit(range), ME, site.now);
    }
    change(&mut prober, &site);

    let round = next_round(&mut prober, &site, 1);
    assert_eq!(round.targets.len(), usize::from(HOSTS), "a full round takes no further range");
    round.targets[0].range.to_string()
}

#[test]
fn requested_ranges_are_probed_again_and_one_with_a_miss_or_a_doubt_goes_first() {
    assert_eq!(first_range_after(|_, _| ()), "10.0.0.0/24");

    let after_miss = first_range_after(|prober, site| {
        let missed = DeviceRow { misses: 1, ..site.device(address(5, 1)) };
        prober.handle_device(&missed, &site.settings.discovery, site.now);
    });
    let after_doubt = first_range_after(|prober, site| {
        let mut unit = site.unit(5);
        unit.printers[0].nodes[0].in_doubt = true;
        prober.handle_unit(&unit, ME, site.now);
    });
    assert_eq!([after_miss, after_doubt], ["10.0.5.0/24"; 2]);
}

#[test]
fn single_or_drained_node_neither_probes_nor_reports() {
    for (nodes, draining, is_idle) in [(2, false, false), (1, false, true), (2, true, true)] {
        let mut site = ProbedSite::new(nodes, OPEN, "");
        let member = Member { id: ME.0, draining, ..Member::default() };
        site.state.put_member(&member);

        assert_eq!(next_round(&mut ReachProber::default(), &site, 1).is_empty(), is_idle);
    }
}

#[test]
fn excluded_printer_loses_its_results() {
    let mut site = probed_site();
    site.settings.discovery.exclude.push("10.0.0.1/32".parse().unwrap());
    site.state.edit_meta(|meta| meta.settings_index += 1);
    site.probe_and_plan();

    assert_eq!(site.unit(0).printers[0].hosts[..], [2, 3, 4]);
}

#[test]
fn firewall_is_suspected_once_for_the_same_lost_printers() {
    let mut prober = ReachProber { lost_printers: 1, ..ReachProber::default() };
    assert_eq!([prober.take_suspicion(), prober.take_suspicion()], [true, false]);
}

#[test]
fn printer_is_probed_again_as_soon_as_its_answer_turns_into_silence() {
    let mut site = probed_site();
    let mut prober = ReachProber::default();
    assert!(next_round(&mut prober, &site, 1).is_empty());

    site.edit_unit(0, |unit| unit.printers[0].nodes[0].answers = false);
    prober.handle_unit(&site.unit(0), ME, site.now);
    assert_eq!(next_round(&mut prober, &site, 1).targets.len(), usize::from(HOSTS));
    assert_eq!(prober.ranges.len(), usize::from(RANGES), "empty ranges take no memory");
}

#[test]
fn printer_in_a_refused_part_of_an_ipv6_network_is_not_probed() {
    let mut site = probed_site();
    let prefix = "fd00::/48".to_owned();
    let unit = UnitRow {
        unit: format!("any:{prefix}"),
        segment: prefix.clone(),
        prefix,
        printers: Vec::new(),
        ..site.unit(0)
    };
    let refused = SegmentRow { decision: segments::REFUSED.into(), ..SegmentRow::default() };

    site.state.tables.change(|tables| {
        tables.put(Table::Units, unit.unit.as_bytes(), &unit);
        tables.put(Table::Segments, &rows::segment_key("hq", "fd00:0:0:1::/64"), &refused);
        for at in ["[fd00::5]:161", "[fd00:0:0:1::5]:161"] {
            let row = DeviceRow {
                id: at.into(),
                address: at.into(),
                unit: unit.unit.clone(),
                ..DeviceRow::default()
            };
            tables.put_bytes(Table::Places, &rows::address_index_key("any", at, at), at.into());
            tables.put(Table::Devices, at.as_bytes(), &row);
        }
    });

    let targets = next_round(&mut ReachProber::default(), &site, 9).targets;
    assert_eq!(Vec::from_iter(targets.iter().map(|target| target.peer.to_string())), ["[fd00::5]:161"]);
}
