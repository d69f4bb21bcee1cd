//! The trial of the other credentials at a printer whose read lacks meters.
//!
//! A printer may show one credential only its system group, and another everything. The trial runs before the reading is
//! reported, so the printer's row gets the credential that gives the most meters.
//!
//! Some printers have no meters, and some stop answering after a wrong community. So a printer that was read with its own
//! credential gets the others only once in a sweep, or when an operator asks for a read. SNMPv3 users follow the rules of
//! `usm_attempts`.

use std::net::SocketAddr;
use std::sync::Arc;

use quire_cluster::clock;
use quire_coordinator::metering::lost_meters::BILLED;
use quire_coordinator::metering::meters;
use quire_coordinator::network::printer_reach::is_from_web;
use quire_device::ReadOutcome;
use quire_proto::id::Millis;
use quire_proto::reading::Facts;
use quire_proto::shared::Shared;
use quire_proto::store::DeviceRow;
use quire_snmp::{Credential, RetryPolicy, SnmpAnswer, SnmpError, SnmpRequest};

use super::context::TaskContext;
use super::multi_device::AgentLocation;
use super::usm_attempts::UsmAttempts;
use super::web::CertPin;

const TOTAL: &str = "total";

/// The billed meters that SNMP should give at an address. The default is for an unknown printer.
#[derive(Clone, Debug)]
pub(crate) struct ExpectedMeters {
    fields: Vec<&'static str>,
    /// The printer's last reading lacked one of them.
    pub(crate) are_missing: bool,
    /// The number of the credential of that reading.
    pub(crate) credential: u32,
}

impl Default for ExpectedMeters {
    fn default() -> Self {
        ExpectedMeters { fields: vec![TOTAL], are_missing: true, credential: 0 }
    }
}

impl ExpectedMeters {
    /// The total, and the other meters that a device has or has lost; but none that its web pages give.
    pub(crate) fn of(device: &DeviceRow) -> Self {
        let mut expected =
            ExpectedMeters { fields: Vec::new(), are_missing: false, credential: device.credential };
        for field in BILLED {
            let meter = device.meters.iter().find(|meter| meter.field == field);
            let current = meter.filter(|meter| meter.at_ms == device.metered_at_ms);
            let is_missing =
                current.is_none() && (field == TOTAL || device.lost_meters.iter().any(|lost| lost == field));

            expected.are_missing |= is_missing;
            if is_missing || current.is_some_and(|meter| !is_from_web(meter)) {
                expected.fields.push(field);
            }
        }
        expected
    }

    /// Those that a read lacks. An incomplete read proves no lack, and is repeated instead.
    fn missing_in(&self, outcome: &ReadOutcome) -> Vec<&'static str> {
        let Some(reading) = outcome.reading.as_ref().filter(|_| outcome.complete) else { return Vec::new() };

        let values = meters::fields(&reading.counters);
        let is_read = |field: &str| values.iter().any(|(name, value)| *name == field && value.is_some());
        self.fields.iter().copied().filter(|field| !is_read(field)).collect()
    }
}

/// A read, and the credential that it used.
pub(crate) struct CredentialRead {
    pub(crate) credential: Arc<Credential>,
    pub(crate) outcome: ReadOutcome,
}

pub(crate) struct CredentialTrial<'a> {
    pub(crate) context: &'a TaskContext,
    pub(crate) agent: AgentLocation<'a>,
    pub(crate) expected: &'a ExpectedMeters,
    /// The facts of the printer's last reading.
    pub(crate) facts: &'a Shared<Facts>,
    /// The sweep for which attempts with SNMPv3 users count; `None` for the latest one, if it has finished.
    pub(crate) sweep_started_at: Option<Millis>,
    /// Whether it runs even if the printer has had one since its sweep began.
    pub(crate) is_forced: bool,
}

/// Whether a trial would have anything to send after a read with this credential.
pub(crate) fn has_others(context: &TaskContext, used: &Arc<Credential>) -> bool {
    context.credentials.iter().any(|other| !is_same_secret(other, used))
}

fn is_same_secret(one: &Arc<Credential>, other: &Arc<Credential>) -> bool {
    Arc::ptr_eq(one, other) || one.shares_community(other)
}

/// Sends a sweep's probe with one credential to a device that is awake.
pub(crate) async fn probe(
    context: &TaskContext,
    peer: SocketAddr,
    credential: &Arc<Credential>,
) -> Result<SnmpAnswer, SnmpError> {
    let request = SnmpRequest::Get(quire_device::probe_oids());
    context.snmp.request(peer, credential, request, RetryPolicy::Normal).await
}

impl CredentialTrial<'_> {
    /// Returns the read that lacks the fewest meters: `best`, or one with another credential.
    pub(crate) async fn improve(&self, mut best: CredentialRead, pin: &mut CertPin) -> CredentialRead {
        if self.begins_after(&best) {
            // Few reads get here, so the others do not reserve the memory.
            Box::pin(self.try_others(&mut best, pin)).await;
        }
        best
    }

    /// Whether the trial follows this read. If so, it is recorded.
    fn begins_after(&self, read: &CredentialRead) -> bool {
        let missing = self.expected.missing_in(&read.outcome);
        if missing.is_empty() || !has_others(self.context, &read.credential) {
            return false;
        }

        // Mono and colour often come from a profile that has failed only this once.
        let is_own = self.own().is_some_and(|own| is_same_secret(own, &read.credential));
        if is_own && !self.expected.are_missing && !missing.contains(&TOTAL) {
            return false;
        }

        let is_first = self.context.access.record_trial(self.agent.peer);
        is_first || self.is_forced || !is_own
    }

    fn own(&self) -> Option<&Arc<Credential>> {
        self.context.credential(self.expected.credential)
    }

    /// Tries the printer's own credential, the communities, and the users that its sweep has not tried there.
    async fn try_others(&self, best: &mut CredentialRead, pin: &mut CertPin) {
        let CredentialTrial { context, agent, .. } = *self;
        let mut tried = vec![best.credential.clone()];
        let mut answered = tried.clone();

        let communities = context.credentials.iter().filter(|credential| credential.user().is_none());
        for credential in Vec::from_iter(self.own().into_iter().chain(communities)) {
            let is_tried = tried.iter().any(|other| Arc::ptr_eq(other, credential));
            if is_tried || answered.iter().any(|other| other.shares_community(credential)) {
                continue;
            }
            if credential.user().is_some() && !self.may_offer_own_user(credential).await {
                continue;
            }

            tried.push(credential.clone());
            let Some(answer) = self.probe_with(credential).await else { continue };
            answered.push(credential.clone());
            if self.read_with(credential, &answer, best, pin).await {
                return;
            }
        }

        let Some(mut attempts) = self.queue_first_user().await else { return };
        while let Some((attempt, answer)) = attempts.next_accepted(context, agent.epoch, &tried).await {
            if self.read_with(&attempt.user, &answer, best, pin).await {
                return attempts.commit_success(context, &attempt);
            }
            tried.push(attempt.user.clone());
            attempts.enqueue_next(&attempt);
        }
    }

    /// Whether the printer's own user may be sent without an attempt, as in a read. Another device may have the address by now.
    async fn may_offer_own_user(&self, user: &Arc<Credential>) -> bool {
        if !self.context.access.is_expected_to_work(self.agent.peer, user) {
            return false;
        }

        let engine_id = self.context.snmp.discover_engine(self.agent.peer).await;
        engine_id.is_some_and(|id| self.facts.engine_id.as_deref() == Some(&*id))
    }

    async fn probe_with(&self, credential: &Arc<Credential>) -> Option<SnmpAnswer> {
        let answer = probe(self.context, self.agent.peer, credential).await;
        if let Some(why) = answer.as_ref().err().and_then(quire_device::usm_rejection) {
            self.context.access.record_miss(self.agent.peer, credential, why, clock::monotonic());
        }
        answer.ok()
    }

    /// The sweep's attempts with the printer's first one queued. `None` if no user may be tried there.
    async fn queue_first_user(&self) -> Option<UsmAttempts> {
        let CredentialTrial { context, agent, .. } = *self;
        if context.credentials.iter().all(|credential| credential.user().is_none()) {
            return None;
        }

        let engine_id = context.snmp.discover_engine(agent.peer).await?;
        let mut attempts = UsmAttempts::load(context, agent.unit, self.sweep_started_at).ok()?;
        attempts.enqueue_first(&attempts.bitmap(), agent.peer, engine_id).then_some(attempts)
    }

    /// Reads with a credential whose probe was answered, and keeps the better read. True if that lacks no meter.
    async fn read_with(
        &self,
        credential: &Arc<Credential>,
        answer: &SnmpAnswer,
        best: &mut CredentialRead,
        pin: &mut CertPin,
    ) -> bool {
        let plan =
            self.context.scripts.first_read_plan(&answer.response.varbinds).or_stored_facts(self.facts);
        let outcome =
            self.context.read(self.agent.peer, credential, Some(plan), RetryPolicy::Normal, pin).await;

        let missing = self.expected.missing_in(&outcome).len();
        let has_read = outcome.reading.is_some() && outcome.usm_rejection.is_none();
        if !has_read || missing >= self.expected.missing_in(&best.outcome).len() {
            return false;
        }

        *best = CredentialRead { credential: credential.clone(), outcome };
        missing == 0
    }
}

#[cfg(test)]
mod tests {
    use quire_proto::store::Meter;

    use super::*;

    #[test]
    fn snmp_is_expected_to_give_the_total_and_the_lost_meters_but_none_of_the_web_pages() {
        let meter = |field: &str, source: &str, at_ms| Meter {
            field: field.to_owned(),
            source: source.to_owned(),
            at_ms,
            ..Meter::default()
        };
        let expected = |meters: Vec<Meter>, lost: &[&str]| {
            let lost_meters = lost.iter().map(|field| (*field).to_owned()).collect();
            let device = DeviceRow { meters, lost_meters, metered_at_ms: 9, ..DeviceRow::default() };
            let expected = ExpectedMeters::of(&device);
            (expected.fields, expected.are_missing)
        };
        let with_color = |at_ms| vec![meter("total", "1.3", 9), meter("color", "1.3", at_ms)];

        assert_eq!(expected(Vec::new(), &[]), (vec!["total"], true));
        assert_eq!(expected(vec![meter("total", "/usage.html", 9)], &[]), (vec![], false));
        assert_eq!(expected(with_color(9), &[]), (vec!["total", "color"], false));
        assert_eq!(expected(with_color(5), &["color"]), (vec!["total", "color"], true));
        assert_eq!(expected(with_color(5), &[]), (vec!["total"], false), "an operator has given it up");
    }
}
