//! Tests of the hints' limits under virtual time.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::time::Duration;

use quire_proto::id::{DeviceId, Millis, NodeId, UnitId};
use quire_proto::store::{Member, Meta, ReportHeard, UnitRow};

use super::lost::{LostPrinter, LostPrinters, SoughtMacs, host_name};
use super::status::{LatestRead, StatusDigest, StatusPoller};
use super::*;
use crate::discovery::segments::{self, SegmentState};
use crate::planner::unit_index::UnitIndex;
use crate::settings::Settings;
use crate::store::rows;
use crate::store::tables::{MemoryTables, Table};

/// 500 packets a second.
const PACKET_INTERVAL: Duration = Duration::from_millis(2);
const HOUR_MS: u64 = 3_600_000;

fn ip(number: u32) -> IpAddr {
    Ipv4Addr::from(0x0a00_0000 + number).into()
}

fn mac(number: u8) -> Option<Mac> {
    Mac::new(&[2, 0, 0, 0, 0, number])
}

/// Offers hints every 100 ms for a time, and returns those that the queue released, with their times.
fn run(for_ms: u64, outcome: HintOutcome, mut hints: impl FnMut(u64) -> Vec<Hint>) -> Vec<(u64, Hint)> {
    let mut queue = HintQueue::default();
    let mut released = Vec::new();
    for now in (0..for_ms).step_by(100).map(Millis) {
        for hint in hints(now.0) {
            queue.offer(hint, now);
        }
        assert!(queue.pending() <= 3 * 4_096 + 1_024);

        while let Some(hint) = queue.poll(PACKET_INTERVAL, now) {
            released.push((now.0, hint));
            queue.finish(hint.ip, outcome, now);
        }
    }
    released
}

#[test]
fn repeated_snmp_traps_back_off_to_one_device_read_in_five_minutes() {
    let reads = run(HOUR_MS, HintOutcome::Printer, |_| vec![Hint::new(ip(1), FoundBy::Trap)]);

    let times: Vec<u64> = reads.iter().map(|(at, _)| at / 1_000).collect();
    assert_eq!(times[..10], [0, 2, 6, 14, 30, 62, 126, 254, 510, 810]);
    assert_eq!(times.len(), 19);
}

#[test]
fn flood_of_forged_snmp_traps_is_rate_limited_and_delays_no_dns_discovery_hint() {
    let released = run(60_000, HintOutcome::NoPrinter, |now| {
        let forged = (0..100).map(|number| Hint::new(ip(1_000 + now as u32 + number), FoundBy::Trap));
        forged.chain((now == 30_000).then(|| Hint::new(ip(1), FoundBy::DnsName))).collect()
    });

    assert!((600..=640).contains(&released.len()), "{}", released.len());
    assert!(released.contains(&(30_000, Hint::new(ip(1), FoundBy::DnsName))));
}

#[test]
fn discovery_hints_retry_a_silent_address_and_ignore_a_repeated_router_entry() {
    let times = |hints: &dyn Fn(u64) -> Option<Hint>| -> Vec<u64> {
        let released = run(HOUR_MS, HintOutcome::Silent, |now| Vec::from_iter(hints(now)));
        released.iter().map(|(at, _)| at / 1_000).collect()
    };
    assert_eq!(times(&|now| (now == 0).then(|| Hint::new(ip(1), FoundBy::Mdns))), [0, 20, 140]);

    let pair =
        |now: u64| Hint { mac: mac(1 + u8::from(now >= HOUR_MS / 2)), ..Hint::new(ip(1), FoundBy::Router) };
    assert_eq!(times(&|now| (now % 300_000 == 0).then(|| pair(now))), [0, 120, 1_800, 1_920]);
}

#[test]
fn discovery_hints_are_resent_to_the_successor_of_a_dead_range_owner() {
    let mut outbox = HintOutbox::default();
    let hint = Hint::new(ip(1), FoundBy::Trap);
    outbox.push(hint, true, Millis(0));
    outbox.push(hint, true, Millis(0));

    let [taken] = outbox.take(HintLane::Announced, 10)[..] else { panic!("the two were not merged") };
    outbox.handle_delivered(taken, NodeId(2), Millis(0));

    outbox.resend_to_successors(|_| true, Millis(1_000));
    assert_eq!(outbox.take(HintLane::Announced, 10), []);

    outbox.resend_to_successors(|_| false, Millis(2_000));
    assert_eq!(outbox.take(HintLane::Announced, 10)[0].hint, hint);
    assert_eq!(Hint::decode(&hint.encode()), Some(hint));
}

#[test]
fn discovery_hint_is_routed_to_a_node_only_if_its_address_is_in_a_searched_range() {
    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        for (unit, node) in [
            ("any:10.0.0.0/24", 1),
            ("lyon:10.0.1.0/24", 2),
            ("any:2001:db8::/64", 3),
            ("any:10.0.3.0/24", 0),
        ] {
            tables.put(
                Table::Units,
                unit.as_bytes(),
                &UnitRow { unit: unit.into(), node, ..UnitRow::default() },
            );
        }
    });

    let settings = Settings::parse("[discovery]\nexclude = ['10.0.0.9']").unwrap();
    let zones = BTreeSet::from(["hq".to_owned(), "lyon".to_owned()]);
    let route = |ip: &str| {
        destination(&tables, &Meta::default(), &settings.discovery, "hq", &zones, ip.parse().unwrap())
            .unwrap()
    };

    let owners = |nodes: &[u64]| HintDestination::Owners(nodes.iter().copied().map(NodeId).collect());
    let searched = ["10.0.0.5", "10.0.1.5", "2001:db8::1:2", "10.0.3.5"].map(route);
    assert_eq!(searched, [owners(&[1]), owners(&[2]), owners(&[3]), owners(&[])]);
    assert_eq!(route("10.0.2.5"), HintDestination::Outside);
    for forbidden in ["10.0.0.9", "224.0.0.251", "255.255.255.255", "0.0.0.0", "fe80::1"] {
        assert_eq!(route(forbidden), HintDestination::Forbidden, "{forbidden}");
    }
}

#[test]
fn networks_from_discovery_hints_are_only_proposed_and_at_most_64_per_zone() {
    let mut tables = MemoryTables::default();
    tables.change(|tables| {
        tables.put(
            Table::Members,
            &rows::number_key(1),
            &Member { id: 1, zone: "hq".into(), ..Member::default() },
        );
        for number in 0..400 {
            let report = ReportHeard {
                node: 1,
                address: ip(number * 128 + 1).to_string(),
                source: FoundBy::Trap.into(),
            };
            proposal::apply(tables, 1_000, &report).unwrap();
        }
    });

    let found = rows::segments(&tables).unwrap();
    let settings = Settings::parse("[discovery]\nhops = 3\naccept = 'all'").unwrap();
    let evaluated = segments::evaluate(&found, &settings.discovery, &Default::default(), &Default::default());
    assert_eq!(evaluated.iter().filter(|(_, it)| it.state == SegmentState::Proposed).count(), 64);
    assert_eq!(found.len(), 64);
    assert!(proposal::is_new(&tables, "hq", ip(900_000), 31 * rows::DAY_MS).unwrap());
}

fn range(number: u32) -> UnitId {
    UnitId::new("any", ipnet::IpNet::new(ip(number << 8), 24).unwrap())
}

fn lost_printer(range_number: u32, host: u32) -> LostPrinter {
    let last_ip = ip(range_number * 256 + host);
    LostPrinter {
        id: last_ip.to_string().into(),
        last_ip,
        credential: 1,
        own_unit: Some(range(range_number)),
    }
}

/// The second and the range of each pass of a node that has this many ranges. `misses` gives those of each minute.
fn passes(ranges: u32, minutes: u64, misses: impl Fn(u64) -> Vec<LostPrinter>) -> Vec<(u64, UnitId)> {
    let units = UnitIndex::of(Vec::from_iter((0..ranges).map(range)).iter());
    let mut lost = LostPrinters::default();
    let mut passes = Vec::new();
    for second in 0..minutes * 60 {
        let now = Millis(second * 1_000);
        if second % 60 == 0 {
            misses(second / 60).iter().for_each(|printer| _ = lost.handle_miss(printer, now));
        }
        passes.extend(lost.poll_pass(&units, |_| true, now).map(|(unit, _)| (second, unit)));
    }
    passes
}

#[test]
fn printers_that_are_off_for_a_night_share_three_searches_of_their_subnet() {
    let passes = passes(1, 14 * 60, |_| (1..=3).map(|host| lost_printer(0, host)).collect());
    assert_eq!(passes, [10, 1_810, 16_210].map(|second| (second, range(0))));
}

#[test]
fn search_for_a_moved_floor_widens_to_the_nearest_ranges_once_for_all_its_printers() {
    let passes = passes(1_000, 15, |minute| vec![lost_printer(500, 1 + minute as u32)]);

    let wide = Vec::from_iter(passes.into_iter().map(|(_, unit)| unit).filter(|unit| *unit != range(500)));
    assert_eq!(wide[..4], [499, 501, 498, 502].map(range));
    assert_eq!(wide.len(), 32);
}

#[test]
fn wide_searches_of_a_night_keep_to_their_budget_and_leave_some_for_the_morning() {
    let elsewhere = |number| LostPrinter { own_unit: None, ..lost_printer(number, 1) };
    let passes = passes(1_000, 14 * 60 + 2, |minute| match minute {
        ..840 => (1..=5).map(|number| elsewhere(number * 150)).collect(),
        _ => vec![elsewhere(990)],
    });

    let morning = passes.iter().filter(|(second, _)| *second >= 14 * 3_600).count();
    assert_eq!((passes.len() - morning, morning), (64 + 256 * 14 / 24, 32));
}

#[test]
fn lost_printer_that_is_found_again_early_causes_no_pass() {
    let printer = lost_printer(0, 1);
    let mut lost = LostPrinters::default();
    lost.handle_miss(&printer, Millis(0));
    lost.forget(&printer.id);

    assert_eq!(lost.poll_pass(&UnitIndex::of([0, 1].map(range).iter()), |_| true, Millis(60_000)), None);
}

#[test]
fn routers_pair_stays_new_until_its_last_probe_and_is_then_shared() {
    let pair = Hint { mac: mac(1), ..Hint::new(ip(1), FoundBy::Router) };
    let mut queue = HintQueue::default();
    for now in [0, 120_000].map(Millis) {
        assert!(queue.is_new_pair(pair, now));
        queue.offer(pair, now);
        assert_eq!(queue.poll(PACKET_INTERVAL, now), Some(pair));
        queue.finish(pair.ip, HintOutcome::Silent, now);
    }

    assert!(!queue.is_new_pair(pair, Millis(300_000)));
    assert_eq!(queue.take_unshared(9), [pair]);
}

#[test]
fn a_lost_printer_is_recognised_by_its_mac_and_a_plausible_name() {
    let mut sought = SoughtMacs::default();
    sought.insert(Hint { mac: mac(1), ..Hint::new(ip(1), FoundBy::MacAddress) }, Millis(0));
    let table = [(1, 1), (2, 2), (700, 1)].map(|(host, number)| (ip(host), mac(number).unwrap()));

    assert_eq!(sought.find_in(&table), [ip(700)]);
    assert!(!sought.has_any(Millis(1)));
    let names =
        ["NPI12AB34", "prn-3.example.org", "2nd floor", "10.0.0.1", ""].map(|name| host_name(name).is_some());
    assert_eq!(names, [true, true, false, false, false]);
}

#[test]
fn printer_status_polls_are_spread_out_and_only_a_change_causes_a_full_read() {
    let mut rota = StatusPoller::default();
    let turns = (0..120_000)
        .step_by(500)
        .map(|now| (0..).take_while(|_| rota.take_turn(120_000, 30_000, Millis(now))).count());
    assert_eq!(turns.max(), Some(125));

    let device = DeviceId::from("a".to_owned());
    let answer = |hash| Some(StatusDigest { hash, has_condition: hash > 0 });
    let reads = [answer(0), answer(0), answer(7), answer(7), answer(0), None]
        .map(|it| rota.handle_answer(&device, it, LatestRead::Ready));
    assert_eq!(reads, [false, false, true, false, true, true]);
}

#[test]
fn silent_status_requests_cause_few_reads_and_a_printer_that_is_switched_on_causes_one() {
    let device = DeviceId::from("a".to_owned());
    let mut poller = StatusPoller::default();
    let mut reads =
        |answer, latest| (0..54).filter(|_| poller.handle_answer(&device, answer, latest)).count();
    let ready = Some(StatusDigest { hash: 1, has_condition: false });

    assert_eq!(reads(ready, LatestRead::Ready), 0);
    assert_eq!(reads(None, LatestRead::Ready), 6);
    assert_eq!(reads(None, LatestRead::Missed), 0);
    assert_eq!(reads(ready, LatestRead::Missed), 1);
}
