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

/// error-status of RFC 3416 section 3 that a walk can do something about.
const TOO_BIG: u32 = 1;
const NO_SUCH_NAME: u32 = 2;

#[derive(Clone, Debug)]
struct Column {
    /// The root, or the last name that was heard below it.
    cursor: Oid,
    /// How many arcs the root has.
    depth: usize,
    /// Rows still wanted; 0 is the end.
    left: u16,
    /// Only its first instance is wanted.
    scalar: bool,
    /// Asked for several rows at a time.
    repeat: bool,
}

impl Column {
    fn root(&self) -> &[u32] {
        &self.cursor.arcs()[..self.depth]
    }
}

/// One multi-column walk in progress.
#[derive(Clone, Debug)]
pub(crate) struct Walk {
    /// Those with wanted rows, as of the last question: it has the first of them, non-repeaters before the others.
    columns: Vec<Column>,
    asked: usize,
    /// How many of the asked are non-repeaters.
    once: usize,
    /// Most rows at a time, and how many are wanted now.
    repetitions: u8,
    wanted: u8,
    /// Variable bindings of the last good answer: so many fit.
    fits: u8,
    /// Most columns in one question.
    width: usize,
    /// Among how many the last answer refused the first column: it is asked alone.
    refused: Option<usize>,
    bulk: bool,
}

impl Walk {
    /// `once` are asked for their first instance only; each of `many` for at most `limit` rows, `repetitions` at a time.
    pub(crate) fn new(once: &[Oid], many: &[Oid], limit: u16, repetitions: u8, bulk: bool) -> Walk {
        let mut walk = Walk {
            columns: Vec::new(),
            asked: 0,
            once: 0,
            repetitions,
            wanted: repetitions,
            fits: 0,
            width: 0,
            refused: None,
            bulk,
        };
        once.iter().for_each(|root| walk.add(root, root, 1, false));
        many.iter().for_each(|root| walk.add(root, root, limit, true));
        walk
    }

    fn add(&mut self, root: &Oid, cursor: &Oid, left: u16, repeat: bool) {
        let scalar = !repeat && left == 1;
        let depth = root.arcs().len();
        self.columns.push(Column { cursor: cursor.clone(), depth, left, scalar, repeat });
        self.width = self.columns.len();
    }

    /// Adds a column that is asked for one row in every question.
    pub(crate) fn add_row_by_row(&mut self, root: &Oid, limit: u16) {
        // One row alone would be a scalar.
        self.add(root, root, limit.max(2), false);
    }

    /// Adds everything below `root` after `cursor`, column after column. It takes only one OID in a request.
    pub(crate) fn add_subtree(&mut self, root: &Oid, cursor: &Oid, limit: u16) {
        self.add(root, cursor, limit, true);
    }

    /// Adds the one instance below `root` that follows `cursor`.
    pub(crate) fn add_successor(&mut self, root: &Oid, cursor: &Oid) {
        self.add(root, cursor, 1, false);
    }

    /// Sets how many rows the next request asks for.
    pub(crate) fn set_wanted_rows(&mut self, rows: u8) {
        self.wanted = rows.max(1);
    }

    /// True while GETBULK is still believed to work.
    pub(crate) fn uses_bulk(&self) -> bool {
        self.bulk
    }

    /// Continues with GETNEXT.
    pub(crate) fn disable_bulk(&mut self) {
        self.bulk = false;
    }

    /// True when every name that is asked once has had its answer.
    pub(crate) fn scalars_are_done(&self) -> bool {
        self.columns.iter().all(|column| !column.scalar || column.left == 0)
    }

    /// True while the column is wanted and nothing of it was heard.
    pub(crate) fn is_untouched(&self, root: &[u32]) -> bool {
        let mut columns = self.columns.iter().filter(|column| column.root() == root);
        columns.any(|column| column.left > 0 && column.cursor.arcs() == root)
    }

    /// Goes on with this row in the columns below `root` that have not come so far.
    pub(crate) fn skip_to(&mut self, root: &[u32], row: u32) {
        for column in self.columns.iter_mut().filter(|column| column.root().starts_with(root)) {
            let before = Oid::new(column.root()).child(&[row.saturating_sub(1)]);
            column.cursor = before.max(column.cursor.clone());
        }
    }

    /// Ends the columns below `root`, because enough is known.
    pub(crate) fn stop(&mut self, root: &[u32]) {
        for column in self.columns.iter_mut().filter(|column| column.root().starts_with(root)) {
            column.left = 0;
        }
    }

    /// The next question; `None` when every column has ended.
    pub(crate) fn request(&mut self) -> Option<SnmpRequest> {
        self.refused = self.refused.filter(|_| self.columns[0].left > 0);
        if self.refused.is_some() {
            (self.asked, self.once) = (1, 1);
            return Some(SnmpRequest::GetNext(vec![self.columns[0].cursor.clone()]));
        }
        self.columns.retain(|column| column.left > 0);
        self.columns.sort_by_key(|column| column.repeat);
        // Very many walks may wait at a time.
        self.columns.shrink_to_fit();
        self.asked = self.columns.len().min(self.width);
        let asked = &self.columns[..self.asked];
        self.once = asked.iter().filter(|column| !column.repeat).count();
        if asked.is_empty() {
            return None;
        }
        let oids: Vec<Oid> = asked.iter().map(|column| column.cursor.clone()).collect();
        if !self.bulk {
            return Some(SnmpRequest::GetNext(oids));
        }
        let most = asked[self.once..].iter().map(|column| column.left).max().unwrap_or(1);
        // What was too much beside other columns is not for one alone.
        let repetitions = if asked.len() == 1 { self.repetitions.max(self.fits) } else { self.repetitions };
        Some(SnmpRequest::GetBulk {
            non_repeaters: u8::try_from(self.once).unwrap_or(u8::MAX),
            max_repetitions: repetitions.min(self.wanted).min(u8::try_from(most).unwrap_or(u8::MAX)),
            oids,
        })
    }

    /// Takes the answer to the last question.
    pub(crate) fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        if response.error_status != 0 {
            self.handle_error(response);
            return;
        }
        if let Some(among) = self.refused.take() {
            // Alone it has an answer: what the device refuses is GETBULK, or so many names.
            match self.bulk {
                true => self.bulk = false,
                false => self.width = (among / 2).max(1),
            }
        }
        let mut moved = false;
        self.fits = u8::try_from(response.varbinds.len()).unwrap_or(u8::MAX);
        for (position, varbind) in response.varbinds.iter().enumerate() {
            let Some(at) = self.column_at(position) else { break };
            let column = &mut self.columns[at];
            if column.left == 0 {
                continue;
            }
            moved = true;
            // RFC 3416 section 4.2.2: names increase; one that does not would be walked for ever.
            if varbind.oid.arcs().starts_with(column.root())
                && varbind.oid > column.cursor
                && has_value(&varbind.value)
            {
                answers.insert(varbind);
                column.cursor = varbind.oid.clone();
                column.left -= 1;
            } else {
                column.left = 0;
            }
        }
        answers.shrink_to_fit();
        if !moved && self.bulk {
            self.bulk = false;
        } else if !moved {
            self.drop_asked();
        }
    }

    fn column_at(&self, position: usize) -> Option<usize> {
        if position < self.once || !self.bulk {
            return (position < self.asked).then_some(position);
        }
        let repeated = self.asked - self.once;
        (repeated > 0).then(|| self.once + (position - self.once) % repeated)
    }

    fn handle_error(&mut self, response: &SnmpResponse) {
        if self.refused.take().is_some() {
            self.columns[0].left = 0;
            return;
        }
        let several = self.asked > 1;
        let offender = (response.error_index as usize).checked_sub(1).filter(|at| *at < self.asked);
        match (response.error_status, offender) {
            (TOO_BIG, _) if self.bulk && self.asked == 1 && self.fits > 1 => self.fits /= 2,
            (TOO_BIG, _) if self.bulk && self.repetitions.min(self.wanted) > 1 => {
                self.repetitions = self.repetitions.min(self.wanted) / 2;
                self.fits = self.fits.min(self.repetitions);
            }
            (TOO_BIG, _) if several => self.width = self.asked / 2,
            // SNMPv1 fails the whole question when one name has no successor, and says which (RFC 1157 section 4.1.3).
            (NO_SUCH_NAME, Some(at)) if !self.bulk && response.error_index > 1 => self.columns[at].left = 0,
            // Other devices name a row that broke, or the first name, whatever it is that they refuse.
            (_, Some(at)) if self.bulk || several => {
                self.columns[..=at].rotate_right(1);
                self.refused = Some(self.asked);
            }
            (_, Some(at)) => self.columns[at].left = 0,
            (NO_SUCH_NAME, None) if several => self.width = self.asked / 2,
            (_, None) if self.bulk => self.bulk = false,
            (_, None) if several => self.width = self.asked / 2,
            (_, None) => self.drop_asked(),
        }
    }

    fn drop_asked(&mut self) {
        self.columns[..self.asked].iter_mut().for_each(|column| column.left = 0);
    }
}
