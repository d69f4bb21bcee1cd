//! Recovery from a timeout: distinguishes a device that has stopped answering from one that ignores an object.
//!
//! A liveness request follows every missed request. If that is missed too, the device is silent. Otherwise the request
//! is repeated, one name (OID) at a time.
//!
//! Invariant: a name counts as ignored only after [`MISSES_TO_IGNORE`] misses, each between two answers. One
//! outage, however long or short, can therefore never make an object absent.

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use crate::mib::oids;

/// With 30 % loss each way, one request in 6,000 is missed this often by chance.
const MISSES_TO_IGNORE: u8 = 4;
/// Several cursors of a walk may lead to the same object, so an ignored GET counts as this many ignored GETNEXTs.
const CURSORS_PER_OBJECT: u8 = 4;
/// The limit for one read or script run: three objects. Each costs several timeouts.
pub(crate) const MAX_IGNORED: u8 = 3 * CURSORS_PER_OBJECT;

/// A request that every agent answers, if only with an error.
pub(crate) fn liveness_request() -> SnmpRequest {
    SnmpRequest::Get(vec![oids::scalar(oids::SYS_OBJECT_ID)])
}

/// How a recovery ended.
#[derive(Debug)]
pub(crate) enum RecoveryOutcome {
    /// The response to the request. An ignored name has no value in it.
    Answered(SnmpResponse),
    /// The device is reachable, but ignores the whole request or too many names.
    Ignored,
    /// The device does not answer at all.
    Silent,
}

/// The recovery of one request.
#[derive(Debug)]
pub(crate) struct Recovery {
    missed: SnmpRequest,
    by_name: bool,
    /// The values of the names that are done.
    varbinds: Vec<VarBind>,
    /// How often the current name, or the whole request, has been missed.
    misses: u8,
    /// The next request, or the one in flight, is the liveness request.
    checks_liveness: bool,
    ignored: u8,
}

impl Recovery {
    /// Repeats the request as it is.
    pub(crate) fn whole(missed: SnmpRequest) -> Recovery {
        Recovery {
            missed,
            by_name: false,
            varbinds: Vec::new(),
            misses: 1,
            checks_liveness: true,
            ignored: 0,
        }
    }

    /// Repeats a GET or GETNEXT name by name. `ignored` continues the count from an earlier [`Recovery::ignored`].
    pub(crate) fn by_name(missed: SnmpRequest, ignored: u8) -> Recovery {
        let (by_name, misses) = match &missed {
            SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) => (true, u8::from(oids.len() == 1)),
            SnmpRequest::GetBulk { .. } => (false, 1),
        };
        Recovery { by_name, misses, ignored, ..Recovery::whole(missed) }
    }

    /// The count towards [`MAX_IGNORED`], including what the device ignored before this recovery.
    pub(crate) fn ignored(&self) -> u8 {
        self.ignored
    }

    pub(crate) fn request(&self) -> SnmpRequest {
        match (&self.missed, self.current_name()) {
            _ if self.checks_liveness => liveness_request(),
            (SnmpRequest::Get(_), Some(name)) => SnmpRequest::Get(vec![name.clone()]),
            (SnmpRequest::GetNext(_), Some(name)) => SnmpRequest::GetNext(vec![self.cursor(name)]),
            (whole, _) => whole.clone(),
        }
    }

    /// Handles the response to the last request, or `None` for a timeout. Returns the outcome once there is one.
    pub(crate) fn handle(&mut self, response: Option<&SnmpResponse>) -> Option<RecoveryOutcome> {
        let was_liveness_check = std::mem::take(&mut self.checks_liveness);
        match (was_liveness_check, response) {
            (true, None) => Some(RecoveryOutcome::Silent),
            (true, Some(_)) if self.misses < self.max_misses() => None,
            (true, Some(_)) if self.by_name => self.finish_name(None),
            (true, Some(_)) => Some(RecoveryOutcome::Ignored),
            (false, None) => {
                self.misses += 1;
                self.checks_liveness = true;
                None
            }
            (false, Some(response)) if self.by_name => {
                self.finish_name(response.varbinds.first().filter(|_| response.error_status == 0))
            }
            (false, Some(response)) => Some(RecoveryOutcome::Answered(response.clone())),
        }
    }

    fn current_name(&self) -> Option<&Oid> {
        let (SnmpRequest::Get(oids) | SnmpRequest::GetNext(oids) | SnmpRequest::GetBulk { oids, .. }) =
            &self.missed;
        oids.get(self.varbinds.len()).filter(|_| self.by_name)
    }

    fn max_misses(&self) -> u8 {
        let tries_other_cursors = self.by_name && matches!(self.missed, SnmpRequest::GetNext(_));
        MISSES_TO_IGNORE + if tries_other_cursors { 2 } else { 0 }
    }

    /// The name from which a GETNEXT continues. An ignored one must not end its column, so it is replaced: first by
    /// another name with the same successor, then by one just after the next row, which skips that row.
    fn cursor(&self, name: &Oid) -> Oid {
        match (self.misses.checked_sub(MISSES_TO_IGNORE), name.arcs().split_last()) {
            (Some(0), _) => name.child(&[0]),
            (Some(_), Some((row, column))) => Oid::new(column).child(&[row.saturating_add(1), 0]),
            (None, _) | (_, None) => name.clone(),
        }
    }

    /// Records the current name's value, or its absence. Returns the outcome if that ends the recovery.
    fn finish_name(&mut self, varbind: Option<&VarBind>) -> Option<RecoveryOutcome> {
        let oid = self.current_name().cloned().unwrap_or_default();
        self.varbinds.push(varbind.cloned().unwrap_or(VarBind { oid, value: SnmpValue::NoSuchObject }));

        if std::mem::take(&mut self.misses) >= MISSES_TO_IGNORE {
            let weight = if matches!(self.missed, SnmpRequest::Get(_)) { CURSORS_PER_OBJECT } else { 1 };
            self.ignored = self.ignored.saturating_add(weight);
            if self.ignored > MAX_IGNORED {
                return Some(RecoveryOutcome::Ignored);
            }
        }

        if self.current_name().is_some() {
            return None;
        }
        let varbinds = std::mem::take(&mut self.varbinds);
        Some(RecoveryOutcome::Answered(SnmpResponse { varbinds, error_status: 0, error_index: 0 }))
    }
}
