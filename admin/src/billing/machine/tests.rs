//! Tests of placements and usage against a model of what was printed.

use proptest::prelude::*;
use quire_proto::id::Millis;
use quire_proto::reading::{Counters, Reading};
use quire_proto::store::Tally;

use super::placement::{GapPayer, MachineSource, MeterOrigin, SourceMeter, SourceRole, pages_between, place};
use crate::billing::ledger::entries::{LedgerPeriod, LedgerSource};
use crate::billing::ledger::history::MeterHistory;
use crate::equipment::terms::{ContractState, ContractTerms};
use crate::model::period::{DAY_MS, Period};
use crate::model::{CustomerKey, SiteKey, tally};

const HOUR_MS: u64 = DAY_MS / 24;
/// The customer of each site.
const CUSTOMERS: [usize; 4] = [0, 0, 1, 2];

/// A site, an hour, and the total that it read then.
type Read = (usize, u64, u64);

fn reading(total: u64) -> Reading {
    Reading { counters: Counters { total: Some(total), ..Counters::default() }, ..Reading::default() }
}

/// The sources after these readings, with placements derived after each one, or only at the end.
fn placed(reads: &[Read], each_time: bool) -> Vec<MachineSource> {
    let source = |site: usize| MachineSource {
        key: reads.iter().position(|read| read.0 == site).unwrap_or(reads.len() + site) as i64,
        own_machine: site.to_string(),
        customer: CustomerKey(CUSTOMERS[site] as i64),
        site: site.to_string(),
        site_key: SiteKey(site as i64),
        has_serial: true,
        ..MachineSource::default()
    };
    let mut sources: Vec<_> = (0..CUSTOMERS.len()).map(source).collect();

    for &(site, hour, total) in reads {
        let since_ms = sources[site]
            .meters
            .last()
            .map_or(hour * HOUR_MS, |last| last.tally.at_ms)
            .saturating_sub(DAY_MS);
        let shown = tally::shown(&reading(total), hour * HOUR_MS);
        sources[site].meters.push(SourceMeter { tally: shown, origin: MeterOrigin::Read });
        if each_time {
            place(&mut sources, since_ms);
        }
    }

    if !each_time {
        place(&mut sources, 0);
    }
    sources
}

/// The managed pages of each customer in bills of 30 days, and the pages that wait for a decision.
fn billed(sources: &[MachineSource], terms: &ContractTerms) -> ([u64; 3], u64) {
    let mut pages = [0; 3];
    let mut waiting = 0;

    for (source, customer) in sources.iter().zip(CUSTOMERS) {
        let mut meters = Vec::new();
        let read = source.meters.iter().map(|SourceMeter { tally: shown, .. }| {
            tally::advance(&mut meters, &Tally::default(), &reading(shown.stands[0].value), shown.at_ms)
        });
        let history = MeterHistory {
            read: read.collect(),
            placements: source.placements.clone(),
            terms: terms.clone(),
            ..MeterHistory::default()
        };
        let mut ledger = LedgerSource { history, is_expected: true, ..LedgerSource::default() };

        for month in 0..12 {
            let from = Millis(month * 30 * DAY_MS);
            let to = Millis((month + 1) * 30 * DAY_MS);
            let ledger_period = LedgerPeriod {
                period: Period { from, to },
                is_next: true,
                is_billed: true,
                since_ms: 0,
                customer_since_ms: 0,
            };
            for entry in ledger.entries(&ledger_period) {
                let used = tally::used(&entry.start.tally, &entry.end.tally).total.unwrap();
                pages[customer] += if entry.state == ContractState::Managed { used } else { 0 };
                ledger.mark = Some(entry.end);
            }
        }

        let open = source.placements.iter().filter(|placement| {
            (placement.role, placement.payer) == (SourceRole::Holder, GapPayer::Undecided)
        });
        waiting += open.map(|placement| pages_between(&placement.previous, &placement.meter)).sum::<u64>();
    }
    (pages, waiting)
}

proptest! {
    #[test]
    fn each_page_is_billed_where_it_was_printed_or_awaits_a_decision(
        stays in prop::collection::vec((0..4_usize, prop::collection::vec((48..120_u64, 1..900_u64), 3..6)), 1..10),
        unmanaged in (1..200_u64, 1..60_u64),
    ) {
        let (first_day, days) = unmanaged;
        let from_ms = first_day * DAY_MS;
        let until_ms = (first_day + days) * DAY_MS;
        let terms = ContractTerms(vec![
            (0, ContractState::Managed),
            (from_ms, ContractState::Unmanaged),
            (until_ms, ContractState::Managed),
        ]);

        let mut reads = Vec::<Read>::new();
        let mut due = [0_u64; 3];
        let mut waiting = 0_u64;
        for (site, steps) in stays {
            for (hours, pages) in steps {
                let (previous_site, hour, total) = reads.last().copied().unwrap_or((site, 0, 50_000));
                if CUSTOMERS[previous_site] != CUSTOMERS[site] {
                    waiting += pages;
                } else if !reads.is_empty() && !(from_ms + 1..=until_ms).contains(&((hour + hours) * HOUR_MS)) {
                    due[CUSTOMERS[site]] += pages;
                }
                reads.push((site, hour + hours, total + pages));
            }
        }

        for each_time in [false, true] {
            prop_assert_eq!(billed(&placed(&reads, each_time), &terms), (due, waiting));
        }
    }

    #[test]
    fn another_customers_readings_do_not_change_the_bill_of_a_site_that_still_reads_the_machine(
        claims in prop::collection::btree_map(1..300_u64, 49_000..54_000_u64, 1..30),
    ) {
        let own = (10..=50).map(|n| (0, 6 * n, 50_000 + 60 * n));
        let reads: Vec<Read> = own.chain(claims.into_iter().map(|(hour, total)| (2, hour, total))).collect();

        prop_assert_eq!(billed(&placed(&reads, false), &ContractTerms::default()).0[0], 2_400);
    }
}

#[test]
fn machine_read_by_two_sites_at_once_is_billed_once_unless_the_meters_differ() {
    for (other, rate, pages) in
        [(1, 10, [990, 0, 0]), (2, 10, [990, 0, 0]), (1, 3, [1_284, 0, 0]), (2, 3, [990, 294, 0])]
    {
        let both = |n: u64| [(0, 2 * n + 1, 50_000 + 10 * n), (other, 2 * n + 2, 50_000 + rate * n)];
        let reads: Vec<Read> = (0..100).flat_map(both).take(199).collect();
        for each_time in [false, true] {
            assert_eq!(
                billed(&placed(&reads, each_time), &ContractTerms::default()),
                (pages, 0),
                "site {other}, rate {rate}"
            );
        }
    }
}

#[test]
fn device_still_counting_after_its_machine_moved_back_is_billed_as_another_machine() {
    let mut reads = vec![(0, 1, 50_000), (2, 100, 50_100), (2, 200, 50_400), (0, 300, 52_000)];
    assert_eq!(billed(&placed(&reads, false), &ContractTerms::default()), ([0, 300, 0], 1_700));

    reads.push((2, 301, 50_450));
    assert_eq!(billed(&placed(&reads, false), &ContractTerms::default()), ([2_000, 350, 0], 0));
}
