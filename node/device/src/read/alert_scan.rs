//! The requests that read the newest rows of prtAlertTable.
//!
//! SNMP walks forwards only, and the newest rows come last. Most tables end within the first request. In a longer
//! table only the codes are walked, and in a very long one the end is found by a search. The other columns are then
//! requested only for the rows that are interpreted.

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse};

use super::answers::{SnmpAnswers, has_value};
use super::get::BatchGet;
use super::walk::Walk;
use super::{GET_WIDTH, MAX_CELLS};
use crate::mib::{alert_table, oids};

/// Rows that are requested with all their columns: most devices have one or two.
const FIRST_ROWS: u8 = 3;
/// Maximum number of codes walked with GETBULK, and with GETNEXT, which takes a request for each.
const MAX_BULK_ROWS: u16 = 250;
const MAX_GETNEXT_ROWS: u16 = 32;
/// How many indices are requested at the end of a table that is too long to walk.
const LAST_ROWS: u32 = 40;
/// OIDs in one request of the search for the last row.
const SEARCH_WIDTH: u32 = 8;
const MAX_SEARCH_REQUESTS: u8 = 16;

/// One read of prtAlertTable in progress.
#[derive(Debug)]
pub(crate) struct AlertScan {
    step: ScanStep,
    is_v1: bool,
}

#[derive(Debug)]
enum ScanStep {
    FirstRows(Walk),
    Codes(Walk),
    Search(LastRowSearch),
    LastCodes(BatchGet),
    Details(BatchGet),
}

impl AlertScan {
    pub(crate) fn new(bulk: bool, is_v1: bool) -> AlertScan {
        let walk = Walk::new(&[], &alert_table::COLUMNS.map(oids::oid), FIRST_ROWS.into(), FIRST_ROWS, bulk);
        AlertScan { step: ScanStep::FirstRows(walk), is_v1 }
    }

    /// The next request, or `None` when the table has been read.
    pub(crate) fn request(&mut self, answers: &SnmpAnswers) -> Option<SnmpRequest> {
        let row_count = answers.rows(oids::ALERT_CODE).len();
        let last_row = answers.rows(oids::ALERT_CODE).next_back().map(|(row, _)| row).unwrap_or_default();
        let last_code = oids::oid(oids::ALERT_CODE).child(last_row.arcs());
        let get = |oids: Vec<Oid>| BatchGet::new(oids, GET_WIDTH, self.is_v1);

        // Each pass returns or moves to a later step.
        loop {
            let details = || ScanStep::Details(get(alert_table::missing_cells(answers)));
            self.step = match &mut self.step {
                ScanStep::FirstRows(walk) => match walk.request() {
                    Some(request) => return Some(request),
                    None if row_count < usize::from(FIRST_ROWS) => return None,
                    None => {
                        let mut codes = Walk::new(&[], &[], 0, MAX_CELLS, walk.uses_bulk());
                        codes.add_subtree(&oids::oid(oids::ALERT_CODE), &last_code, u16::MAX);
                        ScanStep::Codes(codes)
                    }
                },
                ScanStep::Codes(walk) => {
                    let limit = if walk.uses_bulk() { MAX_BULK_ROWS } else { MAX_GETNEXT_ROWS };
                    // A response runs past the column's end, so few rows are requested of a short table.
                    walk.set_wanted_rows(u8::try_from(row_count * 3).unwrap_or(MAX_CELLS));
                    match walk.request() {
                        Some(_) if row_count >= usize::from(limit) => {
                            ScanStep::Search(LastRowSearch::after(&last_code))
                        }
                        Some(request) => return Some(request),
                        None => details(),
                    }
                }
                ScanStep::Search(search) => match search.request() {
                    Some(request) => return Some(request),
                    None => ScanStep::LastCodes(get(search.missing_codes(answers))),
                },
                ScanStep::LastCodes(fetch) => match fetch.request() {
                    Some(request) => return Some(request),
                    None => details(),
                },
                ScanStep::Details(fetch) => return fetch.request(),
            };
        }
    }

    /// Handles the response to the last request.
    pub(crate) fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        match &mut self.step {
            ScanStep::FirstRows(walk) | ScanStep::Codes(walk) => walk.handle(response, answers),
            ScanStep::Search(search) => search.handle(response, answers),
            ScanStep::LastCodes(fetch) | ScanStep::Details(fetch) => fetch.handle(response, answers),
        }
    }

    /// Makes the next request smaller after a timeout. Returns false if that is not possible.
    pub(crate) fn shrink(&mut self) -> bool {
        match &mut self.step {
            ScanStep::FirstRows(walk) | ScanStep::Codes(walk) if walk.uses_bulk() => walk.disable_bulk(),
            ScanStep::LastCodes(fetch) | ScanStep::Details(fetch) if fetch.is_long() => fetch.shorten(),
            ScanStep::FirstRows(_) | ScanStep::Codes(_) | ScanStep::Search(_) => return false,
            ScanStep::LastCodes(_) | ScanStep::Details(_) => return false,
        }
        true
    }
}

/// A search for the highest prtAlertIndex, by GETNEXT of several indices at a time.
#[derive(Debug)]
struct LastRowSearch {
    /// prtAlertCode with the hrDeviceIndex.
    column: Oid,
    /// The highest index found.
    found: u32,
    /// An index above which there is no row, once one is known.
    limit: Option<u32>,
    requests: u8,
}

impl LastRowSearch {
    /// Starts from this instance of prtAlertCode.
    fn after(known: &Oid) -> LastRowSearch {
        let (found, column) = known.arcs().split_last().unwrap_or((&0, &[]));
        LastRowSearch { column: Oid::new(column), found: *found, limit: None, requests: 0 }
    }

    /// The indices of the next request: at growing distances at first, then evenly spread up to the limit.
    fn indices(&self) -> Vec<u32> {
        let distance = |n: u32| match self.limit {
            None => (1 << (4 * n)) - 1,
            Some(limit) => {
                let span = limit.saturating_sub(self.found);
                span / SEARCH_WIDTH * n + span % SEARCH_WIDTH * n / SEARCH_WIDTH
            }
        };

        let mut indices: Vec<u32> =
            (0..SEARCH_WIDTH).map(|n| self.found.saturating_add(distance(n))).collect();
        indices.dedup();
        indices
    }

    fn request(&mut self) -> Option<SnmpRequest> {
        if self.requests >= MAX_SEARCH_REQUESTS || self.limit.is_some_and(|limit| limit <= self.found) {
            return None;
        }

        self.requests += 1;
        Some(SnmpRequest::GetNext(self.indices().iter().map(|index| self.column.child(&[*index])).collect()))
    }

    fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        let indices = self.indices();
        if response.error_status != 0 {
            // SNMPv1 names the first OID that has no successor (RFC 1157 section 4.1.3).
            let failed = (response.error_index as usize).checked_sub(1).and_then(|at| indices.get(at));
            self.limit = Some(failed.copied().unwrap_or(self.found));
            return;
        }

        for (requested, varbind) in indices.into_iter().zip(&response.varbinds) {
            match varbind.oid.suffix(&self.column) {
                Some([index]) if *index > requested && has_value(&varbind.value) => {
                    self.found = self.found.max(*index);
                    answers.insert(varbind);
                }
                Some(_) | None => {
                    self.limit = Some(requested);
                    return;
                }
            }
        }
    }

    /// The codes of the last indices that are not known yet.
    fn missing_codes(&self, answers: &SnmpAnswers) -> Vec<Oid> {
        let indices = self.found.saturating_sub(LAST_ROWS)..self.found;
        indices.map(|index| self.column.child(&[index])).filter(|oid| answers.get(oid).is_none()).collect()
    }
}
