//! SNMPv3 user attempts during sweeps and reads, limited because devices lock users out.
//!
//! Invariant: in one sweep, each user fails at most once at a device, in the whole cluster. The sweep's
//! probe only finds that an SNMPv3 engine is there. The attempt is then committed (`Trial`) under the grant
//! in force, and only after that is the packet sent. `snmp::exchange` sends each password once, or twice
//! where packets get lost. If the owner dies in between, the next owner goes on with the next user: it is
//! better to lose an attempt than to lock the user out. A success is committed too, so that the next owner can
//! repeat that login if the read is interrupted.
//!
//! Invariant: a device is reported as rejecting the login only by a run that has seen it reject every user.
//!
//! A read offers a known device only the user that it accepted last (`read`). If that user is refused or
//! ignored, or the settings have replaced it, the read goes on with the users that the latest sweep has not
//! tried there ([`try_remaining_users`]). The device may have been away then, or have a new password. A printer that lacks
//! meters gets the untried users in the same way (`credential_trial`).
//!
//! A device with many addresses, such as a router, is recognised by its engine ID. A user that it refused
//! definitively at one address is not tried at the others (`quire_device::read::usm_lockout`), and the other
//! nodes learn of the refusal through the log ([`ReplicatedRefusals`]).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use quire_cluster::clock;
use quire_coordinator::calendar::Schedule;
use quire_coordinator::discovery::sweep_result;
use quire_coordinator::raft::deadlines::COMMIT_TIMEOUT;
use quire_coordinator::schedule::sweep_marks::{self, SweepBitmap};
use quire_coordinator::schedule::usm_refusals;
use quire_coordinator::store::tables::{Table, TableReadExt as _};
use quire_device::{RefusalExchange, UsmRejection, UsmRound};
use quire_proto::id::{Epoch, Millis};
use quire_proto::store::command::Kind;
use quire_proto::store::{AddressOutcome, DeviceRow, EngineRefusal, SweepMark, Trial, Tried, UnitRow};
use quire_snmp::{Credential, SnmpAnswer};

use super::context::TaskContext;
use super::devices::last_facts;
use crate::collector::host::Host;
use crate::collector::tasks;

/// A short wait for more attempts, so that a unit's devices share one commit.
const BATCH_DELAY: Duration = Duration::from_millis(100);

/// The reason given for a user that is skipped during its backoff.
const IGNORED_IN_READS: &str = "ignored in several reads";

/// When the current round began: at a slot of the schedule, or at an operator's request. A request from a clock that
/// is ahead starts no round before its time. Otherwise no report until then would count for that round, and each would
/// be repeated endlessly.
pub(crate) fn round_start(schedule: &Schedule, asked_at_ms: u64, now: Millis) -> Millis {
    let requested_at = Some(Millis(asked_at_ms)).filter(|requested_at| *requested_at <= now);
    schedule.last_slot(now).max(requested_at).unwrap_or_default()
}

/// One attempt of an SNMPv3 user at an address.
#[derive(Clone)]
pub(crate) struct UserAttempt {
    pub(crate) peer: SocketAddr,
    pub(crate) engine_id: Bytes,
    /// The address's offset in its unit, by which the tables record attempts.
    offset: u32,
    /// The user's index among the SNMPv3 users.
    user_index: u32,
    pub(crate) user: Arc<Credential>,
    /// The most informative rejection at this address so far, and the name of the user that it was for.
    rejection: Option<(UsmRejection, String)>,
    /// The users that this run has not seen rejected at this address.
    open_users: usize,
    /// This run has repeated a successful login at this address, which it does only once.
    has_repeated: bool,
}

impl UserAttempt {
    /// Tries the user, unless the engine has refused it at another address, or the device has refused or
    /// ignored it in reads since the sweep began.
    pub(crate) async fn run(
        &self,
        context: &TaskContext,
        round: UsmRound,
    ) -> Result<SnmpAnswer, UsmRejection> {
        if context.access.is_refused(self.peer, &self.user) {
            return Err(UsmRejection::Denied("refused in a read".to_owned()));
        }
        if context.access.is_backing_off(self.peer, &self.user, clock::monotonic()) {
            return Err(UsmRejection::NoAnswer(IGNORED_IN_READS.to_owned()));
        }

        context
            .lockout_guard
            .try_user(&context.snmp, round, self.peer, &self.engine_id, self.user_index, &self.user)
            .await
    }

    /// Records why the user was rejected, unless an earlier reason is more informative.
    pub(crate) fn record_rejection(&mut self, why: UsmRejection) {
        // Lost packets say nothing about the user.
        let is_unanswered = matches!(&why, UsmRejection::NoAnswer(why) if why != IGNORED_IN_READS);
        if !is_unanswered {
            self.open_users = self.open_users.saturating_sub(1);
        }

        let user = self.user.user().unwrap_or_default().to_owned();
        self.rejection = self.rejection.take().max(Some((why, user)));
    }

    /// Why no user was accepted so far, as text for the operator.
    pub(crate) fn reason(&self) -> String {
        self.rejection.as_ref().map(|(why, user)| format!("user {user}: {why}")).unwrap_or_default()
    }

    /// The sweep's outcome if no further user is tried, and its reason. That names no address, so that equal
    /// reasons form one group.
    pub(crate) fn outcome(&self) -> (AddressOutcome, String) {
        if self.open_users > 0 {
            return (AddressOutcome::Incomplete, String::new());
        }

        match &self.rejection {
            Some((UsmRejection::AtOtherAddress(why), user)) => {
                let cause = why.splitn(3, ": ").last().unwrap_or(why);
                (
                    AddressOutcome::Rejected,
                    format!("user {user}: {cause}, at another address with this engine ID"),
                )
            }
            _ => (AddressOutcome::Rejected, self.reason()),
        }
    }
}

/// The result of trying the users that a unit's latest sweep has not tried at a device.
pub(crate) enum RemainingUsers {
    /// The device accepts this user.
    Accepted(Arc<Credential>),
    /// No user is left, or none is accepted.
    Exhausted,
    /// None was tried, because another sweep is about to try them all.
    SweepPending,
}

/// Tries the users at a known device that the latest sweep of its unit has not tried there.
pub(crate) async fn try_remaining_users(
    context: &TaskContext,
    unit: &str,
    epoch: Epoch,
    peer: SocketAddr,
) -> RemainingUsers {
    let mut attempts = match UsmAttempts::load(context, unit, None) {
        Ok(attempts) => attempts,
        Err(result) => return result,
    };
    if !attempts.has_untried_user(&attempts.bitmap(), peer) {
        return RemainingUsers::Exhausted;
    }

    let Some(engine_id) = context.snmp.for_checks().discover_engine(peer).await else {
        return RemainingUsers::Exhausted;
    };

    attempts.enqueue_first(&attempts.bitmap(), peer, engine_id);
    match attempts.next_accepted(context, epoch, &[]).await {
        Some((attempt, _)) => RemainingUsers::Accepted(attempt.user),
        None => RemainingUsers::Exhausted,
    }
}

/// Whether the engine at `peer` is that of a device that may be elsewhere. Another device there would count a
/// wrong password. Always true for a device that is not read with an SNMPv3 user.
pub(crate) async fn engine_matches(context: &TaskContext, device: &DeviceRow, peer: SocketAddr) -> bool {
    if context.credential(device.credential).is_none_or(|credential| credential.user().is_none()) {
        return true;
    }

    let engine_id = context.snmp.for_checks().discover_engine(peer).await;
    engine_id.is_some_and(|id| last_facts(device).engine_id.as_deref() == Some(&*id))
}

/// Shares engines' refusals, through the log, with the other nodes of this zone, which try the same users.
pub(crate) struct ReplicatedRefusals(pub(crate) Host);

impl ReplicatedRefusals {
    /// Sets this node's zone. In another zone, the same engine ID may be another device's.
    fn in_own_zone(&self, refusal: EngineRefusal) -> EngineRefusal {
        EngineRefusal { zone: self.0.me().zone.clone(), ..refusal }
    }
}

impl RefusalExchange for ReplicatedRefusals {
    fn known_refusal(&self, sought: EngineRefusal) -> Option<String> {
        usm_refusals::refusal_reason(&self.0.view(), &self.in_own_zone(sought)).unwrap_or_else(|fault| {
            tracing::error!(%fault, "cannot load other nodes' failed SNMPv3 logins from the database, so a refused user may be tried again");
            None
        })
    }

    fn publish(&self, refusal: EngineRefusal) {
        let host = self.0.clone();
        let refusal = self.in_own_zone(refusal);
        tasks::spawn(async move {
            if let Err(error) = host.propose(Kind::EngineRefusal(refusal), COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "other nodes may try a user that an engine has refused");
            }
        });
    }
}

/// The SNMPv3 user attempts of one sweep.
pub(crate) struct UsmAttempts {
    users: Vec<Arc<Credential>>,
    row: UnitRow,
    started_at: Millis,
    /// Shared by all sweeps that were due or requested together.
    pub(crate) round: UsmRound,
    settings_index: u64,
    /// The address that first used each offset.
    peers_by_offset: BTreeMap<u32, SocketAddr>,
    /// The attempts of the next commit: at most one for each address of the unit.
    queued: Vec<UserAttempt>,
    ready_at: Instant,
}

fn users_of(context: &TaskContext) -> Vec<Arc<Credential>> {
    context.credentials.iter().filter(|credential| credential.user().is_some()).cloned().collect()
}

impl UsmAttempts {
    /// The attempts of the sweep that began at `started_at`. `row` records which users it has tried already.
    pub(crate) fn new(context: &TaskContext, row: &UnitRow, started_at: Millis) -> Self {
        let discovery = &context.settings.discovery;
        let rules = row
            .prefix
            .parse::<ipnet::IpNet>()
            .map(|range| discovery.rules.at(&context.host.me().zone, range));
        let schedule =
            rules.map_or(Cow::Borrowed(&discovery.schedule), |rules| rules.schedule(&discovery.schedule));
        let began = round_start(&schedule, row.asked_at_ms, started_at);
        UsmAttempts {
            users: users_of(context),
            row: row.clone(),
            started_at,
            round: UsmRound { settings_index: context.settings_index, began },
            settings_index: context.settings_index,
            peers_by_offset: BTreeMap::new(),
            queued: Vec::new(),
            ready_at: clock::monotonic(),
        }
    }

    /// Continues at addresses that may be offered the users of `context`.
    pub(crate) fn use_users_of(&mut self, context: &TaskContext) {
        self.users = users_of(context);
    }

    /// The attempts of a unit's sweep that began at `started_at`, or else of its latest one, which must have finished. The
    /// error says why no user may be tried now.
    pub(crate) fn load(
        context: &TaskContext,
        unit: &str,
        started_at: Option<Millis>,
    ) -> Result<Self, RemainingUsers> {
        let row: UnitRow = match context.host.view().row(Table::Units, unit.as_bytes()) {
            Ok(Some(row)) => row,
            Ok(None) => return Err(RemainingUsers::Exhausted),
            Err(fault) => {
                tracing::error!(
                    %unit, %fault,
                    "cannot load an address range from the database, so no further SNMPv3 user is tried there \
                     now: check this node's disk"
                );
                return Err(RemainingUsers::Exhausted);
            }
        };
        if let Some(started_at) = started_at {
            return Ok(UsmAttempts::new(context, &row, started_at));
        }

        let is_latest = |sweep: &&SweepMark| sweep.finished && row.asked_at_ms <= sweep.started_at_ms;
        let sweep = row.sweep.as_ref().filter(is_latest).ok_or(RemainingUsers::SweepPending)?;
        // If the sweep ran under other settings, it is unknown which of the current users it tried.
        if sweep.settings_index != context.settings_index {
            return Err(RemainingUsers::Exhausted);
        }

        // If the clock was ahead, the attempts are recorded under a later time than the finished sweep has.
        Ok(UsmAttempts::new(context, &row, Millis(sweep.started_at_ms.max(row.tried_at_ms))))
    }

    pub(crate) fn bitmap(&self) -> SweepBitmap {
        SweepBitmap::new(self.row.prefix.parse().unwrap_or_default())
    }

    /// Commits and makes the attempts at the one queued address, until a user is accepted. Leaves out the `skipped` users.
    pub(crate) async fn next_accepted(
        &mut self,
        context: &TaskContext,
        epoch: Epoch,
        skipped: &[Arc<Credential>],
    ) -> Option<(UserAttempt, SnmpAnswer)> {
        loop {
            let user = &self.queued.last()?.user;
            if skipped.iter().any(|other| Arc::ptr_eq(other, user)) {
                let attempt = self.queued.pop()?;
                self.enqueue_next(&attempt);
                continue;
            }

            let attempt = self.commit(context, epoch).await?.pop()?;
            match attempt.run(context, self.round).await {
                Ok(answer) => return Some((attempt, answer)),
                Err(why) => tracing::warn!(
                    peer = %attempt.peer, user = attempt.user.user().unwrap_or_default(), reason = %why,
                    "a device refused the SNMPv3 user; if it accepts no other, check [[snmp]] in the settings"
                ),
            }
            self.enqueue_next(&attempt);
        }
    }

    pub(crate) fn has_users(&self) -> bool {
        !self.users.is_empty()
    }

    /// Whether there is a user that was not tried at an address in this sweep.
    fn has_untried_user(&self, bitmap: &SweepBitmap, peer: SocketAddr) -> bool {
        bitmap
            .offset_of(peer.ip())
            .is_some_and(|offset| (self.users_tried(offset).users as usize) < self.users.len())
    }

    /// The users that had been tried at an offset when `row` was read.
    fn users_tried(&self, offset: u32) -> Tried {
        sweep_marks::users_tried(&self.row, self.started_at.0, self.settings_index, offset)
    }

    /// Reads the unit's row again, because the former owner's last logins may be recorded after this run has begun.
    pub(crate) fn refresh(&mut self, context: &TaskContext) {
        // An outdated row is safe: the commit of an attempt that was made already is refused.
        if let Ok(Some(row)) = context.host.view().row(Table::Units, self.row.unit.as_bytes()) {
            self.row = row;
        }
    }

    /// The outcome at an address where other runs of this sweep have made all attempts. Only they know the results.
    pub(crate) fn outcome_of_other_runs(&self, peer: SocketAddr) -> (AddressOutcome, String) {
        match sweep_result::outcome_in_sweep(&self.row, self.started_at.0, peer.ip()) {
            None | Some((AddressOutcome::Silent, _)) => (AddressOutcome::Incomplete, String::new()),
            Some((outcome, reason)) => (outcome, reason.to_owned()),
        }
    }

    /// Queues the user that has logged in, or else the first untried one, for the SNMPv3 engine at `peer`. False if this sweep has no user left
    /// for it.
    pub(crate) fn enqueue_first(&mut self, bitmap: &SweepBitmap, peer: SocketAddr, engine_id: Bytes) -> bool {
        let Some(offset) = bitmap.offset_of(peer.ip()) else { return false };
        // Two addresses of a large prefix may share an offset. An attempt at one then counts for the other.
        if *self.peers_by_offset.entry(offset).or_insert(peer) != peer {
            return false;
        }
        let Some(user) = self.users.first().cloned() else { return false };

        self.enqueue(UserAttempt {
            peer,
            engine_id,
            offset,
            user_index: 0,
            user,
            rejection: None,
            open_users: self.users.len(),
            has_repeated: false,
        })
    }

    /// Queues the next user after a refusal. False if there is none.
    pub(crate) fn enqueue_next(&mut self, rejected: &UserAttempt) -> bool {
        self.enqueue(UserAttempt { user_index: rejected.user_index + 1, ..rejected.clone() })
    }

    /// Queues an attempt with the user that has logged in, or else with the first untried one from its own on.
    fn enqueue(&mut self, attempt: UserAttempt) -> bool {
        let tried = self.users_tried(attempt.offset);
        let accepted_index = tried.accepted.checked_sub(1).filter(|_| !attempt.has_repeated);
        let user_index = accepted_index.unwrap_or(attempt.user_index.max(tried.users));
        let Some(user) = self.users.get(user_index as usize).cloned() else { return false };

        if self.queued.is_empty() {
            self.ready_at = clock::monotonic() + BATCH_DELAY;
        }
        let has_repeated = attempt.has_repeated || accepted_index.is_some();
        self.queued.push(UserAttempt { user_index, user, has_repeated, ..attempt });
        true
    }

    pub(crate) fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Completes when the queued attempts should be committed.
    pub(crate) fn batch_ready(&self) -> impl Future<Output = ()> + use<> {
        clock::sleep_until(self.ready_at)
    }

    /// Commits the queued attempts, and returns them. `None` if the grant or the settings have changed, or there is no
    /// quorum; then no user may be tried.
    pub(crate) fn commit(
        &mut self,
        context: &TaskContext,
        epoch: Epoch,
    ) -> impl Future<Output = Option<Vec<UserAttempt>>> + Send + use<> {
        let attempts = std::mem::take(&mut self.queued);
        let tried = attempts.iter().map(|attempt| Tried {
            address: attempt.offset,
            users: attempt.user_index + 1,
            accepted: 0,
        });
        let command =
            Kind::Trial(Trial { epoch: epoch.0, tried: tried.collect(), ..self.empty_trial(context) });

        let host = context.host.clone();
        async move {
            // An attempt whose commit is uncertain is not made.
            match host.propose(command, COMMIT_TIMEOUT).await {
                Ok(_) => Some(attempts),
                Err(error) => {
                    tracing::info!(
                        %error,
                        "SNMPv3 logins are postponed until the cluster can record them, so that no device \
                         locks a user out"
                    );
                    None
                }
            }
        }
    }

    /// Records that an attempt has succeeded. The commit goes on if this run is stopped.
    pub(crate) fn commit_success(&self, context: &TaskContext, attempt: &UserAttempt) {
        let success = Tried { address: attempt.offset, users: 0, accepted: attempt.user_index + 1 };
        let command = Kind::Trial(Trial { successes: vec![success], ..self.empty_trial(context) });
        let host = context.host.clone();
        tasks::spawn(async move {
            if let Err(error) = host.propose(command, COMMIT_TIMEOUT).await {
                tracing::debug!(%error, "if this read is interrupted, the printer waits for the next sweep");
            }
        });
    }

    fn empty_trial(&self, context: &TaskContext) -> Trial {
        Trial {
            node: context.host.me().id.0,
            unit: self.row.unit.clone(),
            started_at_ms: self.started_at.0,
            settings_index: self.settings_index,
            ..Trial::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use quire_snmp::UsmConfig;

    use super::*;

    #[test]
    fn snmpv3_login_attempt_reports_the_most_informative_rejection() {
        let user = |name| Arc::new(Credential::v3(UsmConfig { user: name, ..UsmConfig::default() }).unwrap());
        let peer = SocketAddr::from(([10, 0, 0, 5], 161));
        let engine_id = Bytes::new();
        let mut attempt = UserAttempt {
            peer,
            engine_id,
            offset: 5,
            user_index: 0,
            user: user("meter"),
            rejection: None,
            open_users: 1,
            has_repeated: false,
        };

        let mut one_of_two = UserAttempt { open_users: 2, ..attempt.clone() };
        one_of_two.record_rejection(UsmRejection::NoAnswer("no answer".to_owned()));
        one_of_two.record_rejection(UsmRejection::UnknownUser("unknown user".to_owned()));
        assert_eq!(
            one_of_two.outcome().0,
            AddressOutcome::Incomplete,
            "the unanswered user may be the right one"
        );

        attempt.record_rejection(UsmRejection::NoAnswer("no answer".to_owned()));
        assert_eq!(attempt.outcome(), (AddressOutcome::Incomplete, String::new()));

        attempt.record_rejection(UsmRejection::AtOtherAddress(
            "not tried: fd00::1 refuses the user: unknown user".to_owned(),
        ));
        assert_eq!(attempt.outcome().1, "user meter: unknown user, at another address with this engine ID");

        attempt.record_rejection(UsmRejection::Denied("wrong authentication password".to_owned()));
        attempt.user = user("reed");
        attempt.record_rejection(UsmRejection::UnknownUser("unknown user".to_owned()));
        assert_eq!(attempt.reason(), "user meter: wrong authentication password");
    }

    #[tokio::test]
    async fn snmpv3_login_is_queued_for_only_one_of_two_addresses_with_the_same_sweep_offset() {
        let bitmap = SweepBitmap::new("fd00::/64".parse().unwrap());
        let [one, other]: [SocketAddr; 2] =
            ["[fd00::1:0:0]:161", "[fd00::100:193]:161"].map(|at| at.parse().unwrap());
        assert_eq!(bitmap.offset_of(one.ip()), bitmap.offset_of(other.ip()));

        let user = Credential::v3(UsmConfig { user: "meter", ..UsmConfig::default() }).unwrap();
        let mut attempts = UsmAttempts {
            users: vec![Arc::new(user)],
            row: UnitRow::default(),
            started_at: Millis(1),
            round: UsmRound::default(),
            settings_index: 1,
            peers_by_offset: BTreeMap::new(),
            queued: Vec::new(),
            ready_at: clock::monotonic(),
        };

        assert!(attempts.enqueue_first(&bitmap, one, Bytes::from_static(b"one")));
        // A commit with two entries for one offset would be rejected as a whole, on every retry.
        assert!(!attempts.enqueue_first(&bitmap, other, Bytes::from_static(b"other")));
    }
}
