//! Cheaper first reads: the first devices of a model show which objects the next ones will need.
//!
//! A first read starts as usual, and its first response names the model. If `hints` has a hint for that model, the
//! read sends the hint's few GETBULKs, which `pack` has sized exactly, and keeps the responses in `fetched`. It then
//! goes through its usual phases, and sends only the requests that those responses do not answer.
//!
//! Invariant: a hint chooses requests, never values. Every value, the end of every table and the absence of every object follows
//! from the device's own responses. A device that differs from the hint costs further requests, and gives the same reading.
//!
//! Limitation: an object that GETBULK skips counts as missing if GETBULK returns every object of the device that the
//! hint was made from.

mod fetched;
mod hints;
mod pack;
#[cfg(test)]
mod tests;

use std::sync::Arc;

use quire_snmp::{SnmpRequest, SnmpResponse};

use self::fetched::FetchedObjects;
pub(crate) use self::hints::ModelHints;
use self::hints::{HintLease, ModelHint, ModelKey};
use crate::DeviceRead;
use crate::read::answers::SnmpAnswers;

/// The prefetching of one first read, from its first response on.
#[derive(Debug)]
pub(crate) struct Prefetch {
    hints: ModelHints,
    key: ModelKey,
    hint: Option<Arc<ModelHint>>,
    /// How many of the hint's requests were sent.
    sent: usize,
    in_flight: InFlight,
    fetched: FetchedObjects,
    /// Set if this read makes the model's next hint.
    learning: Option<HintInProgress>,
}

#[derive(Debug)]
struct HintInProgress {
    lease: HintLease,
    /// A copy of the read as it was after its first response.
    read: DeviceRead,
}

#[derive(Debug)]
enum InFlight {
    Nothing,
    Hinted,
    /// A request of the read itself, whose response the next hint is made from.
    Recorded(SnmpRequest),
}

impl Prefetch {
    /// Returns `None` if the model has no usable hint and this read is not to make one.
    pub(crate) fn start(
        hints: ModelHints,
        answers: &SnmpAnswers,
        copy_read: impl FnOnce() -> DeviceRead,
    ) -> Option<Box<Prefetch>> {
        let key = ModelKey::of(answers);
        let (hint, lease) = hints.look_up(key);
        if hint.is_none() && lease.is_none() {
            return None;
        }

        let learning = lease.map(|lease| HintInProgress { lease, read: copy_read() });
        Some(Box::new(Prefetch {
            hints,
            key,
            hint,
            sent: 0,
            in_flight: InFlight::Nothing,
            fetched: FetchedObjects::default(),
            learning,
        }))
    }

    /// The hint's next request.
    pub(crate) fn next_request(&mut self) -> Option<SnmpRequest> {
        let request = self.hint.as_ref()?.requests.get(self.sent)?.clone();
        self.sent += 1;
        self.in_flight = InFlight::Hinted;
        Some(request)
    }

    /// The response to a request of the read, if it follows from what was fetched. Otherwise the caller sends the request.
    pub(crate) fn answer(&mut self, request: &SnmpRequest) -> Option<SnmpResponse> {
        let response = if self.hint.is_some() { self.fetched.answer(request) } else { None };
        if response.is_none() && self.learning.is_some() {
            self.in_flight = InFlight::Recorded(request.clone());
        }
        response
    }

    /// Handles the response to the request in flight, or `None` for a timeout. Returns true if that was a request of
    /// the hint.
    pub(crate) fn handle(&mut self, response: Option<&SnmpResponse>) -> bool {
        let response =
            response.filter(|response| response.error_status == 0 && !response.varbinds.is_empty());
        let in_flight = std::mem::replace(&mut self.in_flight, InFlight::Nothing);

        match (&in_flight, response, &self.hint) {
            (InFlight::Hinted, Some(response), Some(hint)) => {
                self.fetched.record(&hint.requests[self.sent - 1], response);
                if self.sent == hint.requests.len() && self.fetched.reaches_all(&hint.present) {
                    self.fetched.trust_gaps();
                }
            }
            (InFlight::Hinted, ..) => {
                self.hints.count_failure(self.key);
                self.hint = None;
                self.learning = None;
            }
            (InFlight::Recorded(request), Some(response), _) => self.fetched.record(request, response),
            // The device fails on the usual requests, so it would fail on larger ones too.
            (InFlight::Recorded(_), None, _) => self.learning = None,
            (InFlight::Nothing, ..) => {}
        }

        matches!(in_flight, InFlight::Hinted)
    }

    /// After a complete read: stores the model's next hint, if this read was to make it.
    pub(crate) fn finish(self) {
        if let Some(HintInProgress { lease, read }) = self.learning {
            self.hints.store(self.key, lease, pack::make_hint(read, self.fetched));
        }
    }
}
