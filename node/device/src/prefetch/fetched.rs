//! The responses of one device during one read, and the further responses that follow from them.

use std::collections::BTreeMap;

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse, SnmpValue, VarBind};

use crate::read::answers::has_value;

/// What one device answered to GETBULK and GET.
#[derive(Debug, Default)]
pub(super) struct FetchedObjects {
    /// Keyed by the OID that each one is the successor of.
    successors: BTreeMap<Oid, VarBind>,
    by_get: BTreeMap<Oid, SnmpValue>,
    /// An instance between an OID and its successor counts as missing (RFC 3416 section 4.2.2).
    trusts_gaps: bool,
}

impl FetchedObjects {
    pub(super) fn record(&mut self, request: &SnmpRequest, response: &SnmpResponse) {
        let (oids, non_repeaters) = match request {
            SnmpRequest::GetBulk { non_repeaters, oids, .. } => (oids, usize::from(*non_repeaters)),
            SnmpRequest::GetNext(_) => return,
            SnmpRequest::Get(_) => {
                let values =
                    response.varbinds.iter().map(|varbind| (varbind.oid.clone(), varbind.value.clone()));
                self.by_get.extend(values);
                return;
            }
        };

        // The first row follows the requested OIDs, and each further row follows the row before it.
        let repeaters = oids.len() - non_repeaters;
        let previous_rows = response.varbinds.iter().skip(non_repeaters).map(|varbind| &varbind.oid);
        let cursors = oids.iter().chain(previous_rows.filter(|_| repeaters > 0));
        for (cursor, varbind) in cursors.zip(&response.varbinds) {
            // An agent that goes backwards or returns an exception is left to the read's own handling.
            let is_successor = varbind.oid > *cursor && has_value(&varbind.value);
            if is_successor || varbind.value == SnmpValue::EndOfMibView {
                self.successors.entry(cursor.clone()).or_insert_with(|| varbind.clone());
            }
        }
    }

    pub(super) fn successor(&self, cursor: &Oid) -> Option<&VarBind> {
        self.successors.get(cursor)
    }

    /// The OID before `instance` whose successor is `instance` or comes after it, and that successor.
    pub(super) fn covering(&self, instance: &Oid) -> Option<(&Oid, &VarBind)> {
        let last = self.successors.range(..instance).next_back();
        last.filter(|(_, next)| reaches(next, instance))
    }

    /// True if GETBULK returned all these instances. Some agents serve objects by GET that GETBULK skips, and then a gap does
    /// not show that an object is missing.
    pub(super) fn reaches_all(&self, instances: &[Oid]) -> bool {
        instances.iter().all(|oid| self.covering(oid).is_some_and(|(_, next)| next.oid == *oid))
    }

    pub(super) fn trust_gaps(&mut self) {
        self.trusts_gaps = true;
    }

    /// The value of an instance, or an exception if it is missing; `None` if that is not known.
    pub(super) fn get(&self, instance: &Oid) -> Option<SnmpValue> {
        if let Some(value) = self.by_get.get(instance) {
            return Some(value.clone());
        }

        let (_, next) = self.covering(instance)?;
        if next.oid == *instance {
            Some(next.value.clone())
        } else {
            self.trusts_gaps.then_some(SnmpValue::NoSuchInstance)
        }
    }

    /// The response to a request, if it is known. A response to GETBULK has at least one whole row, and may end early
    /// (RFC 3416 section 4.2.3).
    pub(super) fn answer(&self, request: &SnmpRequest) -> Option<SnmpResponse> {
        let varbinds = match request {
            SnmpRequest::Get(oids) => {
                let value = |oid: &Oid| Some(VarBind { oid: oid.clone(), value: self.get(oid)? });
                oids.iter().map(value).collect::<Option<_>>()?
            }
            SnmpRequest::GetNext(_) => return None,
            SnmpRequest::GetBulk { non_repeaters, max_repetitions, oids } => {
                let non_repeaters = usize::from(*non_repeaters);
                let length = non_repeaters + (oids.len() - non_repeaters) * usize::from(*max_repetitions);

                let mut found = oids.iter().map(|oid| self.successor(oid)).collect::<Option<Vec<_>>>()?;
                for previous in non_repeaters..non_repeaters + length.saturating_sub(oids.len()) {
                    let Some(next) = self.successor(&found[previous].oid) else { break };
                    found.push(next);
                }
                found.into_iter().cloned().collect()
            }
        };
        Some(SnmpResponse { varbinds, error_status: 0, error_index: 0 })
    }
}

/// True if a successor is `instance` or comes after it.
pub(super) fn reaches(successor: &VarBind, instance: &Oid) -> bool {
    successor.oid >= *instance || successor.value == SnmpValue::EndOfMibView
}
