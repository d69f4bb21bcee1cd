//! Batched GETs of known instances.
//!
//! The batch shrinks when a device finds it too large, and instances that the device lacks are dropped. An
//! instance that the device refuses within a batch is requested alone before it is given up.

use std::collections::VecDeque;

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse, VarBind};

use super::answers::{SnmpAnswers, has_value};
use crate::mib::oids;

/// Instances in a short request: as many as in the probe, which the device did answer.
const SHORT_BATCH: usize = 6;

/// GETs of exact instances, in batches.
#[derive(Debug)]
pub(crate) struct BatchGet {
    pending: VecDeque<Oid>,
    asked: usize,
    width: usize,
    /// Among how many the first of `pending` was refused, so that it is asked alone; else 0.
    refused: usize,
    /// GETNEXT of what lies before each: an SNMPv1 GET fails as a whole when one instance is missing
    /// (RFC 1157 section 4.1.2), GETNEXT does not.
    by_next: bool,
    /// Something that was asked for is not there.
    pub(crate) missing: bool,
}

impl BatchGet {
    /// For these instances, `width` at a time.
    pub(crate) fn new(oids: Vec<Oid>, width: usize, by_next: bool) -> BatchGet {
        BatchGet { pending: oids.into(), asked: 0, width, refused: 0, by_next, missing: false }
    }

    /// True where the last question was a long one: some devices are silent to those, and some lines lose long answers.
    pub(crate) fn is_long(&self) -> bool {
        self.asked > SHORT_BATCH
    }

    /// Asks for a few at a time from now on.
    pub(crate) fn shorten(&mut self) {
        self.width = SHORT_BATCH;
    }

    /// Uses GET from now on: the GETNEXT for every missing instance may lead to the one object that is ignored.
    pub(crate) fn use_get(&mut self) {
        self.by_next = false;
    }

    /// The next question; `None` when nothing is left to ask.
    pub(crate) fn request(&mut self) -> Option<SnmpRequest> {
        self.asked = self.pending.len().min(if self.refused > 0 { 1 } else { self.width });
        if self.asked == 0 {
            return None;
        }
        let oids = self.pending.iter().take(self.asked);
        Some(if self.by_next {
            SnmpRequest::GetNext(oids.map(predecessor).collect())
        } else {
            SnmpRequest::Get(oids.cloned().collect())
        })
    }

    /// Takes the answer to the last question.
    pub(crate) fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        const TOO_BIG: u32 = 1;
        const NO_SUCH_NAME: u32 = 2;
        let refused = std::mem::take(&mut self.refused);
        if response.error_status != 0 {
            let offender = (response.error_index as usize).checked_sub(1).filter(|at| *at < self.asked);
            // SNMPv1 says which instance is missing; other devices name the first, whatever it is that they refuse.
            let is_named = |at: usize| response.error_status == NO_SUCH_NAME && (self.by_next || at > 0);
            match offender {
                Some(at) if response.error_status != TOO_BIG && self.asked > 1 && !is_named(at) => {
                    self.refused = self.asked;
                    self.pending.swap(0, at);
                }
                Some(at) if response.error_status != TOO_BIG => {
                    self.missing = true;
                    let _dropped = self.pending.remove(at);
                }
                Some(_) | None if self.asked > 1 => self.width = self.asked / 2,
                Some(_) | None => {
                    self.missing = true;
                    let _dropped = self.pending.pop_front();
                }
            }
            return;
        }
        if refused > 0 {
            self.width = refused / 2;
        }
        let wanted: Vec<Oid> = self.pending.drain(..self.asked.min(self.pending.len())).collect();
        for (at, oid) in wanted.iter().enumerate() {
            let fits = |varbind: &&VarBind| varbind.oid == *oid && has_value(&varbind.value);
            // Where it should be, or else anywhere.
            let found =
                response.varbinds.get(at).filter(fits).or_else(|| response.varbinds.iter().find(fits));
            match found {
                Some(varbind) => answers.insert(varbind),
                None => self.missing = true,
            }
        }
        answers.shrink_to_fit();
    }
}

/// A name whose successor is `oid` where that exists: for `.0` the object, else the instance before.
pub(crate) fn predecessor(oid: &Oid) -> Oid {
    match oid.arcs().split_last() {
        Some((0, rest)) => oids::oid(rest),
        Some((last, rest)) => oids::oid(rest).child(&[last - 1]),
        None => oid.clone(),
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::reading::Via;

    use super::*;
    use crate::responder::MemoryResponder;
    use crate::tests::faults::PRINTER;
    use crate::{DeviceRead, RequestMiss};

    /// It may be the line that loses long answers. The vendor's objects are asked for at first, names and texts now and then.
    #[test]
    fn who_is_silent_to_long_questions_is_read_by_short_ones() {
        let text = PRINTER
            .replace("Test Printer", "Canon iR-ADV C5250 /P")
            .replace("1.3.6.1.4.1.99999.1", "1.3.6.1.4.1.1602.4.7");
        let own = "1.3.6.1.4.1.1602.1.1.1.4.0|4|5.01\n1.3.6.1.4.1.1602.1.11.1.4.1.4.113|2|600\n";
        let responder = MemoryResponder::parse(&format!("{text}{own}"));
        let whole = responder.read(Via::SnmpV2c, None).0.reading;
        assert_eq!(whole.as_ref().unwrap().counters.mono, Some(600));
        let mut plan = None;
        for _ in 0..8 {
            let mut read = DeviceRead::new(Via::SnmpV2c, plan);
            while let Some(request) = read.poll_request() {
                let is_lost = matches!(&request, SnmpRequest::Get(names) if names.len() > SHORT_BATCH);
                read.handle(if is_lost { Err(RequestMiss::Silent) } else { Ok(responder.answer(&request)) });
            }
            let finished = read.finish();
            assert!(finished.complete);
            assert_eq!(finished.reading, whole);
            plan = Some(finished.plan);
        }
    }
}
