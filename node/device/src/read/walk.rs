//! A GETBULK walk of several columns at once that tolerates misbehaving devices.
//!
//! A column ends when the device leaves it, goes backwards, repeats an OID, or reaches the column's row
//! limit. If GETBULK returns nothing, the walk switches to GETNEXT; after tooBig it sends a smaller request.
//! A column that the device refuses among others is requested alone before it is given up. The walk always
//! terminates: every response advances a column, ends one or narrows the next request, at the latest after
//! that single-column request.

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse};

use super::answers::{SnmpAnswers, has_value};

// The values of error-status (RFC 3416 section 3) that a walk handles specially.
const TOO_BIG: u32 = 1;
const NO_SUCH_NAME: u32 = 2;

#[derive(Clone, Debug)]
struct Column {
    /// The root, or the last OID received below it.
    cursor: Oid,
    /// How many arcs the root has.
    depth: usize,
    /// Rows still wanted. The column has ended at 0.
    rows_left: u16,
    /// Only its first instance is wanted.
    is_scalar: bool,
    /// Requested several rows at a time.
    is_repeater: bool,
}

impl Column {
    fn root(&self) -> &[u32] {
        &self.cursor.arcs()[..self.depth]
    }
}

/// One multi-column walk in progress.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    /// The columns that had rows left at the last request, non-repeaters first.
    columns: Vec<Column>,
    /// How many of the first `columns` were in the last request.
    in_flight: usize,
    /// How many of those were non-repeaters.
    non_repeaters: usize,
    /// Limit on the rows in one request, halved after tooBig. A request asks for this or `wanted_rows`, whichever is less.
    repetitions: u8,
    /// How many rows the caller wants in the next request.
    wanted_rows: u8,
    /// The number of variable bindings in the last good response. A request for one column may ask for this many rows
    /// even if `repetitions` is lower. Halved after tooBig, because later values can be longer.
    fitting_varbinds: u8,
    /// Limit on the columns in one request.
    width: usize,
    /// Set while a refused column, moved to `columns[0]`, is retried alone: the number of columns in the refused request.
    refused_among: Option<usize>,
    bulk: bool,
}

impl Walk {
    /// Requests only the first instance of each of `scalars`, and at most `limit` rows of each of `columns`,
    /// `repetitions` at a time.
    pub(crate) fn new(scalars: &[Oid], columns: &[Oid], limit: u16, repetitions: u8, bulk: bool) -> Walk {
        let mut walk = Walk {
            columns: Vec::new(),
            in_flight: 0,
            non_repeaters: 0,
            repetitions,
            wanted_rows: repetitions,
            fitting_varbinds: 0,
            width: 0,
            refused_among: None,
            bulk,
        };

        for root in scalars {
            walk.add(root, root, 1, false);
        }
        for root in columns {
            walk.add(root, root, limit, true);
        }
        walk
    }

    fn add(&mut self, root: &Oid, cursor: &Oid, rows_left: u16, is_repeater: bool) {
        let is_scalar = !is_repeater && rows_left == 1;
        let depth = root.arcs().len();
        self.columns.push(Column { cursor: cursor.clone(), depth, rows_left, is_scalar, is_repeater });
        self.width = self.columns.len();
    }

    /// Adds a column of which each request fetches one row.
    pub(crate) fn add_row_by_row(&mut self, root: &Oid, limit: u16) {
        // With a limit of 1, the column would count as a scalar.
        self.add(root, root, limit.max(2), false);
    }

    /// Adds the subtree below `root`, from `cursor` on. It is walked as one column, so it adds one OID to a request.
    pub(crate) fn add_subtree(&mut self, root: &Oid, cursor: &Oid, limit: u16) {
        self.add(root, cursor, limit, true);
    }

    /// Adds the one instance below `root` that follows `cursor`.
    pub(crate) fn add_successor(&mut self, root: &Oid, cursor: &Oid) {
        self.add(root, cursor, 1, false);
    }

    /// Sets how many rows the next request asks for.
    pub(crate) fn set_wanted_rows(&mut self, rows: u8) {
        self.wanted_rows = rows.max(1);
    }

    /// True while GETBULK is still believed to work.
    pub(crate) fn uses_bulk(&self) -> bool {
        self.bulk
    }

    /// Continues with GETNEXT.
    pub(crate) fn disable_bulk(&mut self) {
        self.bulk = false;
    }

    /// True when every scalar has been answered.
    pub(crate) fn scalars_are_done(&self) -> bool {
        self.columns.iter().all(|column| !column.is_scalar || column.rows_left == 0)
    }

    /// True while the column is wanted and none of its rows has been received.
    pub(crate) fn is_untouched(&self, root: &[u32]) -> bool {
        let mut columns = self.columns.iter().filter(|column| column.root() == root);
        columns.any(|column| column.rows_left > 0 && column.cursor.arcs() == root)
    }

    /// Skips ahead to this row in the columns below `root` that have not reached it yet.
    pub(crate) fn skip_to(&mut self, root: &[u32], row: u32) {
        for column in self.columns.iter_mut().filter(|column| column.root().starts_with(root)) {
            let before = Oid::new(column.root()).child(&[row.saturating_sub(1)]);
            column.cursor = before.max(column.cursor.clone());
        }
    }

    /// Ends the columns below `root`, because enough is known.
    pub(crate) fn stop(&mut self, root: &[u32]) {
        for column in self.columns.iter_mut().filter(|column| column.root().starts_with(root)) {
            column.rows_left = 0;
        }
    }

    /// The next request, or `None` when every column has ended.
    pub(crate) fn request(&mut self) -> Option<SnmpRequest> {
        self.refused_among = self.refused_among.filter(|_| self.columns[0].rows_left > 0);
        if self.refused_among.is_some() {
            self.in_flight = 1;
            self.non_repeaters = 1;
            return Some(SnmpRequest::GetNext(vec![self.columns[0].cursor.clone()]));
        }

        self.columns.retain(|column| column.rows_left > 0);
        self.columns.sort_by_key(|column| column.is_repeater);
        // Very many walks may wait at a time.
        self.columns.shrink_to_fit();

        self.in_flight = self.columns.len().min(self.width);
        let requested = &self.columns[..self.in_flight];
        self.non_repeaters = requested.iter().filter(|column| !column.is_repeater).count();
        if requested.is_empty() {
            return None;
        }

        let oids: Vec<Oid> = requested.iter().map(|column| column.cursor.clone()).collect();
        if !self.bulk {
            return Some(SnmpRequest::GetNext(oids));
        }

        let max_rows_left =
            requested[self.non_repeaters..].iter().map(|column| column.rows_left).max().unwrap_or(1);
        // A limit that was lowered for several columns need not apply to a single one.
        let repetitions =
            if requested.len() == 1 { self.repetitions.max(self.fitting_varbinds) } else { self.repetitions };
        Some(SnmpRequest::GetBulk {
            non_repeaters: u8::try_from(self.non_repeaters).unwrap_or(u8::MAX),
            max_repetitions: repetitions
                .min(self.wanted_rows)
                .min(u8::try_from(max_rows_left).unwrap_or(u8::MAX)),
            oids,
        })
    }

    /// Handles the response to the last request.
    pub(crate) fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        if response.error_status != 0 {
            self.handle_error(response);
            return;
        }

        if let Some(refused_among) = self.refused_among.take() {
            // The column is answered alone, so the device refused GETBULK, or that many OIDs.
            if self.bulk {
                self.bulk = false;
            } else {
                self.width = (refused_among / 2).max(1);
            }
        }

        self.fitting_varbinds = u8::try_from(response.varbinds.len()).unwrap_or(u8::MAX);
        let has_progressed = self.advance_columns(response, answers);
        answers.shrink_to_fit();
        if has_progressed {
            return;
        }

        if self.bulk {
            self.bulk = false;
        } else {
            self.end_columns_in_flight();
        }
    }

    /// Stores the values and moves the cursors. Returns true if any column advanced or ended.
    fn advance_columns(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) -> bool {
        let mut has_progressed = false;
        for (position, varbind) in response.varbinds.iter().enumerate() {
            let Some(at) = self.column_at(position) else { break };
            let column = &mut self.columns[at];
            if column.rows_left == 0 {
                continue;
            }

            has_progressed = true;
            // OIDs must increase (RFC 3416 section 4.2.2). A column in which they do not would be walked for ever.
            if varbind.oid.arcs().starts_with(column.root())
                && varbind.oid > column.cursor
                && has_value(&varbind.value)
            {
                answers.insert(varbind);
                column.cursor = varbind.oid.clone();
                column.rows_left -= 1;
            } else {
                column.rows_left = 0;
            }
        }
        has_progressed
    }

    /// The index of the column that the variable binding at this position of a response belongs to.
    fn column_at(&self, position: usize) -> Option<usize> {
        if position < self.non_repeaters || !self.bulk {
            return (position < self.in_flight).then_some(position);
        }

        let repeaters = self.in_flight - self.non_repeaters;
        (repeaters > 0).then(|| self.non_repeaters + (position - self.non_repeaters) % repeaters)
    }

    fn handle_error(&mut self, response: &SnmpResponse) {
        if self.refused_among.take().is_some() {
            self.columns[0].rows_left = 0;
            return;
        }

        let several = self.in_flight > 1;
        let offender = (response.error_index as usize).checked_sub(1).filter(|at| *at < self.in_flight);
        match (response.error_status, offender) {
            (TOO_BIG, _) if self.bulk && self.in_flight == 1 && self.fitting_varbinds > 1 => {
                self.fitting_varbinds /= 2
            }
            (TOO_BIG, _) if self.bulk && self.repetitions.min(self.wanted_rows) > 1 => {
                self.repetitions = self.repetitions.min(self.wanted_rows) / 2;
                self.fitting_varbinds = self.fitting_varbinds.min(self.repetitions);
            }
            (TOO_BIG, _) if several => self.width = self.in_flight / 2,
            // SNMPv1 fails the whole request if one OID has no successor, and says which (RFC 1157 section 4.1.3).
            (NO_SUCH_NAME, Some(at)) if !self.bulk && response.error_index > 1 => {
                self.columns[at].rows_left = 0
            }
            // Other devices blame a row that failed, or the first OID, whatever it is that they refuse.
            (_, Some(at)) if self.bulk || several => {
                self.columns[..=at].rotate_right(1);
                self.refused_among = Some(self.in_flight);
            }
            (_, Some(at)) => self.columns[at].rows_left = 0,
            (NO_SUCH_NAME, None) if several => self.width = self.in_flight / 2,
            (_, None) if self.bulk => self.bulk = false,
            (_, None) if several => self.width = self.in_flight / 2,
            (_, None) => self.end_columns_in_flight(),
        }
    }

    fn end_columns_in_flight(&mut self) {
        self.columns[..self.in_flight].iter_mut().for_each(|column| column.rows_left = 0);
    }
}
