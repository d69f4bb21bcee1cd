//! Search for the SNMPv3 context in which a device answers a user that has no context of its own.
//!
//! A device that keeps its objects in another context ignores a request, denies it, answers without a value, or sends
//! a Report. The request then goes to each other known context once. The engine remembers the context that answered,
//! so callers keep one credential for all devices.
//!
//! Invariant: a USM Report that rejects the user or a password ends the request, and silence starts a search only
//! after the device has accepted the authentication password. If no context answers, the first one's result counts.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use super::{Exchange, Phase, VerifiedPasswords};
use crate::bounded_map::BoundedMap;
use crate::codec::message::ResponsePdu;
use crate::credential::AUTHORIZATION_ERROR;
use crate::engine::EngineCore;
use crate::in_flight::SlotWork;
use crate::peers::MAX_ENGINES;
use crate::{JETDIRECT, RetryPolicy, SnmpAnswer, SnmpError, SnmpResponse, SnmpValue, VarBind};

/// The default context, HP's, Toshiba's and Sharp's.
const CONTEXTS: [&str; 4] = ["", JETDIRECT, "MFP", "mfpdirect"];

/// The context in which each peer answered last. Unlike the engine's clock and keys, it outlasts a failed request. A
/// peer that is evicted costs another search.
pub(crate) type ContextCache = BoundedMap<SocketAddr, RememberedContext, MAX_ENGINES>;

/// The context in which an engine answered last.
#[derive(Default)]
pub(crate) struct RememberedContext {
    engine_id: Bytes,
    /// An index into [`CONTEXTS`].
    position: usize,
}

/// How a request failed in one context.
#[derive(Clone)]
pub(super) enum ContextMiss {
    /// No answer, with the error that results from it.
    Silence(SnmpError),
    /// authorizationError.
    Denied,
    /// A response without any value.
    Empty(SnmpResponse),
    /// snmpUnknownContexts or snmpUnavailableContexts.
    Unknown,
}

/// The progress of one request through the contexts.
#[derive(Default)]
pub(super) struct ContextSearch {
    /// The number of contexts that have failed.
    failed: u8,
    /// Boxed, because every waiting request has this field, and few have a miss.
    first_miss: Option<Box<ContextMiss>>,
}

impl ContextSearch {
    fn position(&self, remembered: Option<usize>) -> usize {
        (remembered.unwrap_or(0) + usize::from(self.failed)) % CONTEXTS.len()
    }

    /// The context to use for the next transmission.
    pub(super) fn context(&self, remembered: Option<usize>) -> &'static str {
        CONTEXTS[self.position(remembered)]
    }
}

/// The position of the context in which this engine answered last.
pub(super) fn remembered(cache: &mut ContextCache, peer: SocketAddr, engine_id: &Bytes) -> Option<usize> {
    let entry = cache.get(peer)?;
    (entry.engine_id == *engine_id).then_some(entry.position)
}

/// Whether an engine is HP's or Toshiba's, by the enterprise number in its ID (RFC 3411 section 5). It may ignore even
/// the synchronisation in a context that it lacks. A message outside its time window gets a Report in any context.
pub(super) fn may_ignore_contexts(engine_id: &[u8]) -> bool {
    let enterprise = engine_id.first_chunk::<4>().map(|head| u32::from_be_bytes(*head) & 0x7fff_ffff);
    matches!(enterprise, Some(11 | 1129))
}

/// The response, if it has no value at all.
fn without_values(pdu: &ResponsePdu<'_>) -> Option<SnmpResponse> {
    let is_absent = |varbind: &VarBind| {
        matches!(varbind.value, SnmpValue::NoSuchObject | SnmpValue::NoSuchInstance | SnmpValue::EndOfMibView)
    };

    let (response, _) = pdu.decode().ok()?;
    (response.error_status == 0 && response.varbinds.iter().all(is_absent)).then_some(response)
}

impl Exchange {
    /// Whether the first miss of this request may be due to its context.
    fn suspects_context(&self, miss: &ContextMiss, has_answered_before: bool) -> bool {
        let Some(user) = self.user().filter(|user| user.context().is_empty()) else { return false };
        let failure = match miss {
            ContextMiss::Silence(failure) => failure,
            ContextMiss::Empty(_) => return !has_answered_before,
            ContextMiss::Denied | ContextMiss::Unknown => {
                return !has_answered_before || self.verified < VerifiedPasswords::All;
            }
        };

        let is_user_valid = match user.auth() {
            Some(_) => self.verified == VerifiedPasswords::Authentication,
            None => self.discovered,
        };
        // After an encrypted request, a timeout means that the device did not answer discovery either.
        let is_reachable =
            *failure != SnmpError::Timeout || (user.privacy().is_none() && self.phase == Phase::Request);
        // A read of a known device keeps its context. The next sweep searches again.
        is_user_valid && is_reachable && (!has_answered_before || self.retry_policy == RetryPolicy::Normal)
    }
}

impl EngineCore {
    fn engine_id(&mut self, peer: SocketAddr) -> Option<Bytes> {
        Some(self.engines.get(peer)?.as_ref()?.id.clone())
    }

    fn remembered_context(&mut self, peer: SocketAddr) -> Option<usize> {
        let engine_id = self.engine_id(peer)?;
        remembered(&mut self.contexts, peer, &engine_id)
    }

    /// Handles a request that got no answer; `failure` is its error unless another context answers.
    pub(crate) fn handle_silence(&mut self, index: u32, failure: SnmpError, now: u64) {
        if !self.search_contexts(index, ContextMiss::Silence(failure.clone()), now) {
            self.fail(index, failure, now);
        }
    }

    /// Retries in the next context, or ends a search that has none left. False if no search applies to this miss.
    pub(super) fn search_contexts(&mut self, index: u32, miss: ContextMiss, now: u64) -> bool {
        let peer = self.table.slot(index).peer;
        let has_answered_before = self.remembered_context(peer).is_some();
        let SlotWork::Exchange(exchange) = &mut self.table.slot(index).work else { return false };
        if exchange.search.failed == 0 && !exchange.suspects_context(&miss, has_answered_before) {
            return false;
        }

        let first_miss = exchange.search.first_miss.get_or_insert(Box::new(miss)).clone();
        exchange.search.failed += 1;
        if usize::from(exchange.search.failed) < CONTEXTS.len() {
            if exchange.phase == Phase::Discover {
                exchange.phase = Phase::Request;
            }
            exchange.lossless_streak = 0;
            self.restart_slot(index);
            return true;
        }

        let ticket = u64::from(exchange.ticket);
        match *first_miss {
            ContextMiss::Silence(failure) => self.fail(index, failure, now),
            ContextMiss::Unknown => self.fail(index, SnmpError::UnknownContext, now),
            ContextMiss::Empty(response) => self.end_search(index, ticket, response, now),
            ContextMiss::Denied => {
                let response = SnmpResponse { error_status: AUTHORIZATION_ERROR, ..SnmpResponse::default() };
                self.end_search(index, ticket, response, now);
            }
        }
        true
    }

    /// Ends a request with the response of its first context.
    fn end_search(&mut self, index: u32, ticket: u64, response: SnmpResponse, now: u64) {
        let peer = self.table.slot(index).peer;
        let engine_id = self.engine_id(peer);
        let answer =
            SnmpAnswer { response, expected: None, rtt: Duration::ZERO, hops: None, from: peer, engine_id };

        self.finish_slot(index, now);
        self.push_result(ticket, Ok(answer));
    }

    /// Returns true if the response is the result of its request, and then remembers its context. On false, the search
    /// has moved on to the next context or has ended the request.
    pub(super) fn accept_context(&mut self, index: u32, pdu: &ResponsePdu<'_>, now: u64) -> bool {
        let slot = self.table.slot(index);
        let peer = slot.peer;
        let SlotWork::Exchange(exchange) = &slot.work else { return true };
        if exchange.user().is_none_or(|user| !user.context().is_empty()) {
            return true;
        }

        let failed = exchange.search.failed;
        if pdu.error_status == AUTHORIZATION_ERROR {
            return !self.search_contexts(index, ContextMiss::Denied, now);
        }

        // In a context that has answered before, an empty response only means that the device lacks these objects.
        let is_searching = failed > 0 || self.remembered_context(peer).is_none();
        if is_searching && let Some(response) = without_values(pdu) {
            return !self.search_contexts(index, ContextMiss::Empty(response), now);
        }

        if let Some(engine_id) = self.engine_id(peer) {
            let search = ContextSearch { failed, first_miss: None };
            let position = search.position(remembered(&mut self.contexts, peer, &engine_id));
            *self.contexts.get_or_default(peer) = RememberedContext { engine_id, position };
        }
        true
    }
}
