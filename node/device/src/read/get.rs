//! Batched GETs of known instances.
//!
//! The batch shrinks when a device finds it too large, and instances that the device lacks are dropped. An
//! instance that the device refuses within a batch is requested alone before it is given up.

use std::collections::VecDeque;

use quire_proto::oid::Oid;
use quire_snmp::{SnmpRequest, SnmpResponse, VarBind};

use super::answers::{SnmpAnswers, has_value};
use crate::mib::oids;

// Values of error-status (RFC 3416 section 3).
const TOO_BIG: u32 = 1;
const NO_SUCH_NAME: u32 = 2;

/// Instances in a short request: as many as in the probe, which the device did answer.
const SHORT_BATCH: usize = 6;

/// GETs of exact instances, in batches.
#[derive(Debug)]
pub(crate) struct BatchGet {
    pending: VecDeque<Oid>,
    /// How many of the first `pending` instances were in the last request.
    in_flight: usize,
    /// Limit on the instances in one request.
    width: usize,
    /// The size of the batch in which the device refused the first of `pending`, which is now requested alone.
    /// Otherwise 0.
    refused_among: usize,
    /// Send a GETNEXT of each instance's predecessor. An SNMPv1 GET fails as a whole if one instance is missing
    /// (RFC 1157 section 4.1.2), and a GETNEXT does not.
    by_next: bool,
    /// The device lacks at least one of the requested instances.
    pub(crate) missing: bool,
}

impl BatchGet {
    /// Requests these instances, `width` at a time.
    pub(crate) fn new(oids: Vec<Oid>, width: usize, by_next: bool) -> BatchGet {
        BatchGet { pending: oids.into(), in_flight: 0, width, refused_among: 0, by_next, missing: false }
    }

    /// True if the last request was a long one. Some devices ignore those, and some links lose long responses.
    pub(crate) fn is_long(&self) -> bool {
        self.in_flight > SHORT_BATCH
    }

    /// Requests only a few instances at a time from now on.
    pub(crate) fn shorten(&mut self) {
        self.width = SHORT_BATCH;
    }

    /// Uses GET from now on: the GETNEXT for every missing instance may lead to the one object that is ignored.
    pub(crate) fn use_get(&mut self) {
        self.by_next = false;
    }

    /// The next request, or `None` when nothing is left.
    pub(crate) fn request(&mut self) -> Option<SnmpRequest> {
        let width = if self.refused_among > 0 { 1 } else { self.width };
        self.in_flight = self.pending.len().min(width);
        if self.in_flight == 0 {
            return None;
        }

        let oids = self.pending.iter().take(self.in_flight);
        Some(if self.by_next {
            SnmpRequest::GetNext(oids.map(predecessor).collect())
        } else {
            SnmpRequest::Get(oids.cloned().collect())
        })
    }

    /// Handles the response to the last request.
    pub(crate) fn handle(&mut self, response: &SnmpResponse, answers: &mut SnmpAnswers) {
        let refused_among = std::mem::take(&mut self.refused_among);
        if response.error_status != 0 {
            self.handle_error(response);
            return;
        }
        if refused_among > 0 {
            // The instance is answered alone, so the batch was too large.
            self.width = refused_among / 2;
        }

        let requested: Vec<Oid> = self.pending.drain(..self.in_flight.min(self.pending.len())).collect();
        for (position, oid) in requested.iter().enumerate() {
            let is_match = |varbind: &&VarBind| varbind.oid == *oid && has_value(&varbind.value);
            // Look at the expected position first, then anywhere.
            let found = response
                .varbinds
                .get(position)
                .filter(is_match)
                .or_else(|| response.varbinds.iter().find(is_match));
            match found {
                Some(varbind) => answers.insert(varbind),
                None => self.missing = true,
            }
        }
        answers.shrink_to_fit();
    }

    fn handle_error(&mut self, response: &SnmpResponse) {
        let offender = (response.error_index as usize).checked_sub(1).filter(|at| *at < self.in_flight);
        // SNMPv1 says which instance is missing. Other devices blame the first, whatever it is that they refuse.
        let is_reliable = |at: usize| response.error_status == NO_SUCH_NAME && (self.by_next || at > 0);

        match offender {
            Some(at) if response.error_status != TOO_BIG && self.in_flight > 1 && !is_reliable(at) => {
                self.refused_among = self.in_flight;
                self.pending.swap(0, at);
            }
            Some(at) if response.error_status != TOO_BIG => {
                self.missing = true;
                let _dropped = self.pending.remove(at);
            }
            Some(_) | None if self.in_flight > 1 => self.width = self.in_flight / 2,
            Some(_) | None => {
                self.missing = true;
                let _dropped = self.pending.pop_front();
            }
        }
    }
}

/// An OID whose successor is `oid`, if that exists: the object for instance `.0`, else the previous instance.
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

    /// The cause may also be a link that loses long responses. The eight reads cover both kinds of long GET: the
    /// vendor's objects in the first read, and names and texts in a thorough one.
    #[test]
    fn device_that_ignores_long_gets_is_read_with_short_ones() {
        let text = PRINTER
            .replace("Test Printer", "Canon iR-ADV C5250 /P")
            .replace("1.3.6.1.4.1.99999.1", "1.3.6.1.4.1.1602.4.7");
        let vendor_objects = "1.3.6.1.4.1.1602.1.1.1.4.0|4|5.01\n1.3.6.1.4.1.1602.1.11.1.4.1.4.113|2|1000\n";
        let responder = MemoryResponder::parse(&format!("{text}{vendor_objects}"));
        let expected = responder.read(Via::SnmpV2c, None).0.reading;
        assert!(expected.as_ref().unwrap().sources["counters.mono"].ends_with(".113"));

        let mut plan = None;
        for _ in 0..8 {
            let mut read = DeviceRead::new(Via::SnmpV2c, plan);
            while let Some(request) = read.poll_request() {
                let is_lost = matches!(&request, SnmpRequest::Get(oids) if oids.len() > SHORT_BATCH);
                read.handle(if is_lost { Err(RequestMiss::Silent) } else { Ok(responder.answer(&request)) });
            }

            let outcome = read.finish();
            assert!(outcome.complete);
            assert_eq!(outcome.reading, expected);
            plan = Some(outcome.plan);
        }
    }
}
