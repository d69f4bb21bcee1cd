//! A sweep's handling of agents that need an SNMPv3 user: it queues the attempts, runs them and reports rejections.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use quire_cluster::clock;
use quire_coordinator::schedule::sweep_marks::SweepBitmap;
use quire_device::{RequestMiss, UsmRejection};
use quire_proto::store::observation::What;
use quire_proto::store::{AddressOutcome, Observation, Refusal};
use quire_snmp::{Credential, SnmpAnswer};

use super::probe::{SweepStep, UnitProbe};
use crate::collector::shared::context::TaskContext;
use crate::collector::shared::credential_trial;
use crate::collector::shared::usm_attempts::UserAttempt;

impl UnitProbe {
    /// Handles an agent that answered only SNMPv3's engine discovery: queues its first user, if one may be tried.
    pub(super) fn handle_needs_credentials(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        engine_id: Bytes,
    ) {
        self.responders += 1;
        if !self.attempts.has_users() {
            tracing::info!(
                %peer,
                "a device needs an SNMPv3 user, and the settings have none: if it is a printer, add its \
                 user under [[snmp]]"
            );
            self.outcomes.set(peer.ip(), AddressOutcome::NeedsCredentials, "");
            let reason = "needs credentials".to_owned();
            return self.report(context, peer, What::Refusal(Refusal { reason, engine_id, in_read: false }));
        }

        self.attempts.refresh(context);
        let offsets = SweepBitmap::new(self.unit.prefix().unwrap_or_default());
        if self.attempts.enqueue_first(&offsets, peer, engine_id) {
            // The login sets the outcome.
            self.busy.insert(peer);
        } else {
            let (outcome, reason) = self.attempts.outcome_of_other_runs(peer);
            self.outcomes.set(peer.ip(), outcome, &reason);
        }
    }

    /// Starts a subtask for each attempt that was committed.
    pub(super) fn start_attempts(&mut self, context: &TaskContext, attempts: Vec<UserAttempt>) {
        for attempt in attempts {
            let context = context.clone();
            let round = self.attempts.round;
            self.subtasks.spawn(async move {
                let result = attempt.run(&context, round).await;
                SweepStep::UserTried(Box::new(attempt), result)
            });
        }
    }

    /// Handles an accepted user, whose answer is that to a probe.
    pub(super) fn handle_login(&mut self, context: &TaskContext, attempt: &UserAttempt, answer: &SnmpAnswer) {
        let peer = attempt.peer;
        self.handle_answer(context, peer, attempt.user.clone(), &answer.response.varbinds);

        // The reads of a known printer use its own user without an attempt.
        let number = context.credential_number(&attempt.user);
        let is_own_user = self.known.get(&peer).is_some_and(|occupant| occupant.credential == number);
        if self.busy.contains(&peer) && !is_own_user {
            self.attempts.commit_success(context, attempt);
        }
    }

    /// Handles a rejected user: queues the next one, or reports the refusal if none is left.
    pub(super) fn handle_rejection(
        &mut self,
        context: &TaskContext,
        mut attempt: UserAttempt,
        reason: UsmRejection,
    ) {
        let peer = attempt.peer;
        tracing::warn!(
            %peer, user = attempt.user.user().unwrap_or_default(), %reason,
            "a device refused the SNMPv3 user; if it accepts no other, check [[snmp]] in the settings"
        );

        // Only this device's own refusal counts. One at another address may be from another device with the same
        // engine ID.
        let occupant = self.known.get(&peer);
        if matches!(reason, UsmRejection::Denied(_)) && occupant.is_some() {
            context.access.record_refusal(peer, &attempt.user);
        }

        let number = context.credential_number(&attempt.user);
        let was_accepted = occupant.is_some_and(|occupant| occupant.credential == number);
        let ignores_own_user = was_accepted && matches!(reason, UsmRejection::Ignored(_));
        if ignores_own_user {
            // The device counts this password towards a lockout just like one from a read.
            context.access.record_miss(peer, &attempt.user, RequestMiss::Ignored, clock::monotonic());
        }
        // For a printer that answered until now, its reads will tell lost packets from a changed password.
        let may_be_packet_loss = ignores_own_user && occupant.is_some_and(|occupant| occupant.is_answering);

        attempt.record_rejection(if may_be_packet_loss {
            UsmRejection::NoAnswer(reason.to_string())
        } else {
            reason
        });
        self.attempts.refresh(context);
        if self.attempts.enqueue_next(&attempt) {
            return;
        }

        if attempt.outcome().0 == AddressOutcome::Rejected && self.user_first.remove(&peer) {
            return self.try_communities(context, attempt);
        }
        self.report_rejection(context, attempt);
    }

    /// Starts a subtask that sends the communities which the probe has left out: the device may use one by now.
    fn try_communities(&mut self, context: &TaskContext, attempt: UserAttempt) {
        let context = context.clone();
        self.subtasks.spawn(async move {
            for community in context.credentials.iter().filter(|credential| credential.user().is_none()) {
                if let Ok(answer) = credential_trial::probe(&context, attempt.peer, community).await {
                    return SweepStep::CommunitiesTried(Box::new(attempt), Some((community.clone(), answer)));
                }
            }
            SweepStep::CommunitiesTried(Box::new(attempt), None)
        });
    }

    /// Handles the answer to a community, from a known device that has rejected all users.
    pub(super) fn handle_community(
        &mut self,
        context: &TaskContext,
        peer: SocketAddr,
        community: Arc<Credential>,
        answer: &SnmpAnswer,
    ) {
        // Its read must not offer the rejected user again.
        self.known.entry(peer).and_modify(|occupant| occupant.expected.credential = 0);
        // The device was counted when it answered engine discovery.
        self.responders -= 1;
        self.handle_answer(context, peer, community, &answer.response.varbinds);
    }

    /// Finishes an address at which no user is left.
    pub(super) fn report_rejection(&mut self, context: &TaskContext, attempt: UserAttempt) {
        let peer = attempt.peer;
        let (outcome, why) = attempt.outcome();
        self.outcomes.set(peer.ip(), outcome, &why);
        self.failed_logins += 1;

        let credential = self.revoked_credential(context, peer);
        if outcome == AddressOutcome::Rejected || credential != 0 {
            let refusal = Refusal { reason: attempt.reason(), engine_id: attempt.engine_id, in_read: false };
            let observation = self.observation(context, peer, What::Refusal(refusal));
            context.reporter.report(Observation { credential, ..observation });
        }
        self.handle_no_snmp(context, peer);
    }

    /// The number of the credential that a known device accepted before, if it refuses that now. Otherwise 0.
    fn revoked_credential(&self, context: &TaskContext, peer: SocketAddr) -> u32 {
        let number = self.known.get(&peer).map_or(0, |occupant| occupant.credential);
        let is_refused = context.credential(number).is_some_and(|user| context.access.is_refused(peer, user));
        if is_refused { number } else { 0 }
    }
}
