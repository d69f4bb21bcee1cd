//! Routers' reports in the row of a unit or block: one entry for each router and reason, with a bit for each range.
//!
//! The row also has a bit for each range whose probes failed the path check.
//!
//! The latest search of a range decides. They explain silence, and nothing is planned by them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use bytes::Bytes;
use ipnet::IpNet;
use quire_proto::id::UnitId;
use quire_proto::router_report::RouterReport;
use quire_proto::store::{ReportedRanges, RouterReports, UnitRow};

use crate::network::block::OctetSet;
use crate::store::rows;
use crate::store::tables::{Overlay, Table, TableError};

/// Entries in one row. Further routers are left out.
const MAX_ENTRIES: usize = 16;

/// The bit of an address's range. An IPv6 unit has only one.
fn octet_of(ip: IpAddr) -> u8 {
    match ip {
        IpAddr::V4(ip) => ip.octets()[2],
        IpAddr::V6(_) => 0,
    }
}

/// The report about the range of an address of this row.
pub fn report_at(row: &UnitRow, ip: IpAddr) -> Option<RouterReport> {
    let entry =
        row.router_reports.iter().find(|entry| OctetSet::decode(&entry.ranges).contains(octet_of(ip)))?;
    Some(RouterReport { router: entry.router.parse().ok()?, reason: entry.reason() })
}

/// What to commit after a search of some of a row's ranges; `None` if the row says the same.
pub fn changes(row: &UnitRow, searched: &BTreeMap<IpNet, Option<RouterReport>>) -> Option<RouterReports> {
    let mut changed = OctetSet::default();
    let mut by_report: BTreeMap<RouterReport, OctetSet> = BTreeMap::new();
    for (range, report) in searched.iter().filter(|(range, report)| report_at(row, range.addr()) != **report)
    {
        changed.insert(octet_of(range.addr()));
        if let Some(report) = report {
            by_report.entry(*report).or_default().insert(octet_of(range.addr()));
        }
    }

    let entries = by_report.into_iter().map(|(report, ranges)| ReportedRanges {
        router: report.router.to_string(),
        reason: report.reason.into(),
        ranges: ranges.encode(),
    });
    (!changed.is_empty()).then(|| RouterReports {
        changed: changed.encode(),
        entries: entries.collect(),
        ..RouterReports::default()
    })
}

/// Whether the latest probes to the range of an address of this row failed the path check.
pub fn is_unconfirmed_at(row: &UnitRow, ip: IpAddr) -> bool {
    OctetSet::decode(&row.unconfirmed).contains(octet_of(ip))
}

/// Like [`changes`], for whether each of the ranges is unconfirmed.
pub fn unconfirmed_changes(row: &UnitRow, searched: &BTreeMap<IpNet, bool>) -> Option<RouterReports> {
    let [unconfirmed, confirmed] = [true, false].map(|state| {
        let ranges = searched.iter().filter(|(_, found)| **found == state).map(|(range, _)| range.addr());
        OctetSet::from_iter(ranges.filter(|ip| is_unconfirmed_at(row, *ip) != state).map(octet_of))
    });

    (!unconfirmed.is_empty() || !confirmed.is_empty()).then(|| RouterReports {
        unconfirmed: unconfirmed.encode(),
        confirmed: confirmed.encode(),
        ..RouterReports::default()
    })
}

/// The request to sweep a range again after an outage. The range is unconfirmed until then.
pub fn sweep_request(range: IpNet) -> RouterReports {
    let unconfirmed = OctetSet::from_iter([octet_of(range.addr())]).encode();
    RouterReports { unconfirmed, needs_sweep: true, ..RouterReports::default() }
}

/// Gives a block what the row of one of its ranges says, before that row is dropped.
pub(crate) fn copy_range(row: &UnitRow, block: &mut UnitRow, range: IpNet) {
    let reported = changes(block, &[(range, report_at(row, range.addr()))].into());
    let unconfirmed = unconfirmed_changes(block, &[(range, is_unconfirmed_at(row, range.addr()))].into());

    reported.iter().chain(&unconfirmed).for_each(|reports| merge(block, reports));
}

pub(crate) fn apply(
    tables: &mut Overlay<'_>,
    id: &UnitId,
    reports: &RouterReports,
) -> Result<(), TableError> {
    if let Some(mut row) = rows::unit(tables, id)? {
        merge(&mut row, reports);
        tables.put(Table::Units, id.as_str().as_bytes(), &row);
    }
    Ok(())
}

pub(crate) fn merge(row: &mut UnitRow, reports: &RouterReports) {
    let mut unconfirmed = OctetSet::decode(&row.unconfirmed).without(OctetSet::decode(&reports.confirmed));
    OctetSet::decode(&reports.unconfirmed).iter().for_each(|octet| unconfirmed.insert(octet));
    row.unconfirmed = if unconfirmed.is_empty() { Bytes::new() } else { unconfirmed.encode() };

    let changed = OctetSet::decode(&reports.changed);
    let kept =
        row.router_reports.iter().map(|entry| (entry, OctetSet::decode(&entry.ranges).without(changed)));
    let added = reports.entries.iter().map(|entry| (entry, OctetSet::decode(&entry.ranges)));

    let mut merged: BTreeMap<(String, i32), OctetSet> = BTreeMap::new();
    for (entry, ranges) in kept.chain(added).filter(|(_, ranges)| !ranges.is_empty()) {
        let all = merged.entry((entry.router.clone(), entry.reason)).or_default();
        ranges.iter().for_each(|octet| all.insert(octet));
    }

    let entries = merged.into_iter().map(|((router, reason), ranges)| ReportedRanges {
        router,
        reason,
        ranges: ranges.encode(),
    });
    row.router_reports = entries.take(MAX_ENTRIES).collect();
}

#[cfg(test)]
mod tests {
    use quire_proto::router_report::RouterReason;

    use super::*;

    #[test]
    fn router_reports_share_one_entry_and_follow_the_latest_search_of_each_range() {
        let report = |reason| Some(RouterReport { router: IpAddr::from([10, 0, 0, 1]), reason });
        let range = |octet: u8| IpNet::new_assert(IpAddr::from([10, 2, octet, 0]), 24);
        let mut row = UnitRow::default();

        for octets in [0..100, 100..200] {
            let searched = octets.map(|octet| (range(octet), report(RouterReason::Prohibited))).collect();
            let reports = changes(&row, &searched).unwrap();
            merge(&mut row, &reports);
            assert_eq!((row.router_reports.len(), changes(&row, &searched)), (1, None));
        }

        let reports =
            changes(&row, &[(range(1), None), (range(2), report(RouterReason::Loop))].into()).unwrap();
        merge(&mut row, &reports);
        let text_at = |octet| {
            report_at(&row, IpAddr::from([10, 2, octet, 77]))
                .map(|report| report.to_string())
                .unwrap_or_default()
        };
        assert_eq!(
            [0, 1, 2, 200].map(text_at),
            ["prohibited by 10.0.0.1", "", "routing loop at 10.0.0.1", ""]
        );
    }
}
