//! Path checks: while addresses are probed, the nearest canaries are asked about once a second, as nmap does.
//!
//! Each check has a new source port, because a firewall whose session table is full still passes its open sessions.
//! Silence to a probe counts once a check that was sent after it is answered. A *round* asks the hosts of one group until
//! one answers. After three misses the group is *down*, and two more questions find the cause:
//!
//! | answer in the open session | answer from another group | cause | effect |
//! |---|---|---|---|
//! | yes | | a session limit | the search stalls |
//! | no | no | an outage | the search stalls, if several hosts are silent |
//! | no | yes | a local failure | only the silence nearby waits; a lone host is forgotten |
//!
//! A gateway answers by ICMP, and its errors for the search's own probes can use up its limit for that. A miss of a closed port
//! therefore proves a failure only in a *quiet* moment, without such errors.
//!
//! A group that is down for a *known cause* ([`super::SearchPolicy::silent_ranges`]) is forgotten, so nothing waits for it. The
//! exception is a group that falls silent during the search while no other answers, because the search may have caused that.
//! A forgotten group may be kept in `lost_groups`, so that the silence beside it is not taken for absence.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use ipnet::IpNet;

use super::canaries::{Canary, CanaryKind, CanaryTable, LOCAL_DISTANCE, MAX_GROUPS, PathClass, RangeKey};
use super::lost_groups::LostGroup;
use super::throttle::PathFailure;
use super::{HOUR, MILLISECOND, MINUTE, SECOND, Slowdown, SlowdownCause};
use crate::engine::MIN_ARP_TIME;

/// The source ports of this many of the latest checks stay open.
pub(crate) const MAX_CHECK_PORTS: u64 = 64;

/// The time between two rounds of a group. Linux sends one port unreachable a second.
const ROUND_INTERVAL: u64 = 1_200 * MILLISECOND;
/// After this time without an ICMP error, a router may send one again.
const QUIET_TIME: u64 = 2 * SECOND;
const MIN_CHECK_TIMEOUT: u64 = 500 * MILLISECOND;
const MAX_CHECK_TIMEOUT: u64 = 3 * SECOND;
/// A round ends if no probe has needed it for this long.
const ROUND_IDLE_TIMEOUT: u64 = 30 * SECOND;

const MISSES_UNTIL_DOWN: u32 = 3;
/// The checks of a round that follow each other at once. Later ones come every [`DOWN_INTERVAL`].
const QUICK_CHECKS: u32 = 10;
const DOWN_INTERVAL: u64 = 2 * SECOND;

/// Answers in the open session, each beside a miss in a new one, from which the search stalls, and from which the cause
/// is certain.
const OPEN_ANSWERS_TO_STALL: u32 = 2;
const OPEN_ANSWERS_TO_PROVE: u32 = 5;
/// No session lasts longer. A firewall that still refuses new ones has a new rule.
const MAX_SESSION_TIME: u64 = 15 * MINUTE;

/// A shorter silence may be that of printers that wake up.
pub(super) const MIN_OUTAGE: u64 = 7 * SECOND;
/// How long the only host that can be asked may be silent before it counts as switched off.
const LONE_HOST_TIMEOUT: u64 = 75 * SECOND;
/// The same for a group of several, since its last answer, while other groups answer.
const GROUP_TIMEOUT: u64 = HOUR;

/// One silent host is often just switched off, so it concerns only the /22 around it.
const LONE_HOST_DISTANCE: u128 = 4;
/// Silence waits this long for the end of a local failure. Later silence waits for the second time, which paces a caller
/// that repeats what was unconfirmed.
const LOCAL_FAILURE_WAIT: u64 = 2 * MINUTE;
const MIN_SILENCE_WAIT: u64 = 20 * SECOND;

/// What silence to a probe means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SilenceVerdict {
    /// The path worked.
    Confirmed,
    /// That is not known yet.
    Pending,
    /// The path failed meanwhile.
    Repeat,
    /// The path has failed for too long to wait.
    Unconfirmed,
}

/// Where a check goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CheckPacket {
    /// The number of its source port. Numbers count up, and one that was not used before stands for a new socket.
    pub(crate) port: u64,
    pub(crate) peer: SocketAddr,
}

enum CheckPurpose {
    NewSession,
    OpenSession,
    /// The host is in no group, and returns to its own if it answers.
    Return(Canary),
}

/// A check that has had no answer yet.
struct SentCheck {
    key: RangeKey,
    peer: SocketAddr,
    sent_at: u64,
    purpose: CheckPurpose,
}

/// The checks of one group since its last answer.
#[derive(Default)]
struct CheckRound {
    /// When the next check is due, or the last one is missed. `u64::MAX` while one is queued.
    due_at: u64,
    needed_at: u64,
    first_sent_at: u64,
    sent: u32,
    misses: u32,
    down_at: Option<u64>,
    /// Misses after another group has answered.
    local_misses: u32,
    open_answers: u32,
    /// When each host got its first check that no ICMP limit can explain: one in a quiet moment, or one that was refused.
    conclusive_at: BTreeMap<SocketAddr, u64>,
    /// A check in the open session waits for the end of its host's request.
    is_open_check_deferred: bool,
    /// A router has answered a check with an error.
    is_refused: bool,
}

impl CheckRound {
    fn lacks_sessions(&self, now: u64) -> bool {
        self.open_answers >= OPEN_ANSWERS_TO_STALL && now < self.first_sent_at + MAX_SESSION_TIME
    }

    fn is_local_failure(&self, now: u64) -> bool {
        self.local_misses >= MISSES_UNTIL_DOWN && !self.lacks_sessions(now)
    }
}

/// A failure that stops all probes.
#[derive(Clone, Copy)]
pub(super) struct Stall {
    pub(super) failure: PathFailure,
    /// It has lasted so long that the probes under way were discarded.
    pub(super) is_lasting: bool,
}

#[derive(Default)]
pub(super) struct PathMonitor {
    pub(super) canaries: CanaryTable,
    rounds: BTreeMap<RangeKey, CheckRound>,
    /// Checks that wait for the rate limit, each with whether it uses the open session. At most three for a round.
    queued: VecDeque<(RangeKey, bool)>,
    /// The lost groups whose check waits for the rate limit.
    queued_lost: Vec<RangeKey>,
    /// The agents that seem to have left their group, and whose last check waits for the rate limit.
    queued_absent: Vec<(RangeKey, Canary)>,
    /// By port number; at most [`MAX_CHECK_PORTS`].
    sent: BTreeMap<u64, SentCheck>,
    last_port: u64,
    /// The time up to which the share of routine checks is used.
    budget_used_until: u64,
    /// When the latest answered check was sent.
    confirmed_at: BTreeMap<PathClass, u64>,
    other_group_asked_at: u64,
    /// The ranges whose group was forgotten for a known cause, until a host there answers. A failure nearby does not delay them.
    written_off: BTreeSet<RangeKey>,
    /// When the first probe was sent since the search was last idle.
    search_began_at: Option<u64>,
    /// When a probe last caused an ICMP error, or a router refused a check.
    pub(super) icmp_at: Option<u64>,
    /// When the first canary was found.
    pub(super) first_heard_at: Option<u64>,
    pub(super) stall: Option<Stall>,
    /// No silence to probes that began earlier counts.
    pub(super) discard_before: u64,
    /// When a group that was down or lost last answered again.
    pub(super) recovered_at: u64,
    /// Failures that have ended, for the throttle.
    pub(super) ended: Vec<PathFailure>,
    /// As in [`super::SearchPolicy`].
    pub(super) silent_ranges: Option<Vec<IpNet>>,
}

impl PathMonitor {
    /// Adds a host that has answered. A new group takes over from its neighbour, and so inherits its failures.
    pub(super) fn add_canary(&mut self, key: RangeKey, canary: Canary) {
        let now = canary.heard_at;
        let is_new = !self.canaries.groups.contains_key(&key);
        let neighbour = if is_new { self.group_for(key, now) } else { None };
        let mut inherited = neighbour.map(|neighbour| match self.is_down(neighbour) {
            true => now,
            false => self.canaries.groups[&neighbour].discard_before,
        });

        if let Some(lost) = self.canaries.lost.remove(key) {
            let may_be_block = u128::from(now.saturating_sub(lost.lost_at)) < Slowdown::MAX_WAIT.as_micros();
            self.ended.extend(lost.failure.filter(|_| may_be_block));
            self.recovered_at = now;
            inherited = Some(now);
        }

        self.first_heard_at.get_or_insert(now);
        self.written_off.remove(&key);
        self.canaries.insert(key, canary);
        if let Some(discard_before) = inherited
            && let Some(group) = self.canaries.groups.get_mut(&key)
        {
            group.discard_before = discard_before;
        }
    }

    fn is_down(&self, key: RangeKey) -> bool {
        self.rounds.get(&key).is_some_and(|round| round.down_at.is_some())
    }

    /// The group that vouches for a range.
    fn group_for(&self, range: RangeKey, now: u64) -> Option<RangeKey> {
        let shares_local_failures = !self.written_off.contains(&range);
        self.canaries.nearest(range, |key| {
            (shares_local_failures && key.distance(range) < LOCAL_DISTANCE)
                || !self.rounds.get(&key).is_some_and(|round| round.is_local_failure(now))
        })
    }

    /// Records a probe, which a check must follow.
    pub(super) fn on_probe(&mut self, range: RangeKey, now: u64) {
        self.search_began_at.get_or_insert(now);
        if let Some(key) = self.group_for(range, now) {
            self.need_round(key, now);
        }
    }

    fn need_round(&mut self, key: RangeKey, now: u64) -> &mut CheckRound {
        let round = self.rounds.entry(key).or_insert_with(|| {
            let checked = self.canaries.groups.get(&key).filter(|group| group.open_session.is_some());
            let due_at = checked.map_or(now, |group| now.max(group.confirmed_at + ROUND_INTERVAL));
            CheckRound { due_at, ..CheckRound::default() }
        });
        round.needed_at = now;
        round
    }

    /// Judges silence to the probes that an address got between two times. `None` if no host can be asked.
    pub(super) fn judge(
        &mut self,
        range: RangeKey,
        begun_at: u64,
        last_sent: u64,
        now: u64,
    ) -> Option<SilenceVerdict> {
        if begun_at < self.discard_before {
            return Some(SilenceVerdict::Repeat);
        }

        let key = self.group_for(range, now)?;
        let group = &self.canaries.groups[&key];
        if begun_at < group.discard_before {
            return Some(SilenceVerdict::Repeat);
        }
        if group.confirmed_at >= last_sent {
            return Some(SilenceVerdict::Confirmed);
        }

        let round = self.need_round(key, now);
        let gives_up = round.is_local_failure(now)
            && now >= round.first_sent_at + LOCAL_FAILURE_WAIT
            && now >= last_sent + MIN_SILENCE_WAIT;
        if !gives_up {
            return Some(SilenceVerdict::Pending);
        }

        self.canaries.groups.entry(key).and_modify(|group| group.given_up_at = Some(now));
        Some(SilenceVerdict::Unconfirmed)
    }

    /// The lost group that is nearer to a range than the group that vouches for it.
    pub(super) fn lost_group_beside(&self, range: RangeKey, now: u64) -> Option<RangeKey> {
        // This is asked for every silent address, and few have a lost group nearby.
        self.canaries.lost.beside(range, None)?;
        self.canaries.lost.beside(range, self.group_for(range, now))
    }

    /// Queues the checks that are due for the lost groups of these ranges.
    pub(super) fn queue_lost_checks(&mut self, ranges: &BTreeSet<IpNet>, now: u64) {
        self.canaries.remove_expired(now);
        self.queued_lost = self.canaries.lost.due(ranges, now);
    }

    /// Counts the misses, and queues the checks that are due. `packet_time` is the search's time for one packet.
    pub(super) fn advance(&mut self, packet_time: u64, now: u64) {
        let is_stalled = self.stall.is_some();
        self.rounds.retain(|key, round| {
            let is_needed = is_stalled || now < round.needed_at + ROUND_IDLE_TIMEOUT;
            is_needed && self.canaries.usable(*key).next().is_some()
        });

        for (key, round) in &mut self.rounds {
            if std::mem::take(&mut round.is_open_check_deferred) {
                self.queued.push_front((*key, true));
            }
        }

        let due = self.rounds.iter().filter(|(_, round)| round.due_at <= now);
        let mut due: Vec<_> = due.map(|(key, round)| (round.due_at, *key)).collect();
        due.sort_unstable();
        for (_, key) in due {
            self.count_miss(key, now);
            if self.is_written_off(key, now) {
                self.write_off(key, now);
            } else if self.is_useless(key, now) {
                self.keep_as_lost(key, now);
                self.forget(key, now);
            } else {
                self.queue_check(key, packet_time, now);
            }
        }

        self.ask_other_group(now);
        self.update_stall(now);
    }

    /// Ends all checks, because nothing is searched.
    pub(super) fn stop(&mut self, now: u64) {
        self.rounds.clear();
        self.queued.clear();
        self.queued_lost.clear();
        self.queued_absent.clear();
        self.sent.clear();
        self.search_began_at = None;
        self.stall = None;
        self.canaries.groups.values_mut().for_each(|group| group.open_session = None);
        self.canaries.remove_expired(now);
    }

    fn is_quiet_since(&self, since: u64) -> bool {
        self.icmp_at.is_none_or(|at| at + QUIET_TIME <= since)
    }

    fn has_answer_since(&self, class: PathClass, since: u64) -> bool {
        self.confirmed_at.iter().any(|(other, at)| class.is_covered_by(*other) && *at >= since)
    }

    fn count_miss(&mut self, key: RangeKey, now: u64) {
        let down_at = self.rounds.get(&key).and_then(|round| round.down_at);
        let is_local = down_at.is_some_and(|at| self.has_answer_since(key.class, at));
        let Some(round) = self.rounds.get_mut(&key).filter(|round| round.misses < round.sent) else { return };

        round.misses += 1;
        round.local_misses += u32::from(is_local);
        if round.misses == MISSES_UNTIL_DOWN {
            round.down_at = Some(now);
        }
    }

    /// Whether a group is one host that answers by ICMP. Routers limit that, so its misses may mean nothing.
    fn is_lone_closed_port(&self, key: RangeKey) -> bool {
        self.canaries.usable(key).map(|host| host.kind.is_agent()).eq([false])
    }

    /// Whether a router answers for a group's range, the engine's owner knows that its printers are silent, or the search has
    /// waited for it in vain.
    fn has_known_cause(&self, key: RangeKey) -> bool {
        let Some(ranges) = &self.silent_ranges else { return false };
        let Some(group) = self.canaries.groups.get(&key) else { return false };

        let is_in_silent_range = |host: &Canary| ranges.iter().any(|range| range.contains(&host.peer.ip()));
        let is_check_refused = self.rounds.get(&key).is_some_and(|round| round.is_refused);
        is_check_refused
            || group.is_refused()
            || group.is_given_up()
            || group.hosts.iter().any(is_in_silent_range)
    }

    /// Whether a group is down for a known cause, and the search is not to blame.
    fn is_written_off(&self, key: RangeKey, now: u64) -> bool {
        let round = &self.rounds[&key];
        if round.down_at.is_none() || round.open_answers > 0 || !self.has_known_cause(key) {
            return false;
        }

        let was_down_before_search =
            self.search_began_at.is_some_and(|at| self.canaries.groups[&key].heard_at() <= at);
        let has_outlasted_block =
            u128::from(now.saturating_sub(round.first_sent_at)) >= Slowdown::MAX_WAIT.as_micros();
        was_down_before_search || round.is_local_failure(now) || has_outlasted_block
    }

    /// Forgets a group. A stall that only it has caused ends without a lower rate.
    fn write_off(&mut self, key: RangeKey, now: u64) {
        if self.written_off.len() < MAX_GROUPS {
            self.written_off.insert(key);
        }

        self.keep_as_lost(key, now);
        self.forget(key, now);
        if self.stalling_failure(now).is_none() && self.stall.take().is_some() {
            self.discard_before = now;
        }
    }

    /// Keeps a group that is about to be forgotten, if the engine's owner searches again. Hosts without SNMP are mostly
    /// computers, which are switched off every day, so they count only if a router refuses the range.
    fn keep_as_lost(&mut self, key: RangeKey, now: u64) {
        let Some(group) = self.canaries.groups.get(&key) else { return };
        let has_agent = group.hosts.iter().any(|host| host.kind.is_agent());
        if self.silent_ranges.is_none() || !(has_agent || group.is_refused()) {
            return;
        }

        let is_lone = group.hosts.len() == 1 && !group.is_refused();
        let failure = self.failure_of(key, &self.rounds[&key], SlowdownCause::Outage);
        let lost = LostGroup {
            hosts: group.hosts.clone(),
            distance: if is_lone { LONE_HOST_DISTANCE } else { LOCAL_DISTANCE },
            lost_at: now,
            checked_at: now,
            failure: group.is_given_up().then_some(failure),
        };
        self.canaries.lost.insert(key, lost);
    }

    /// Whether a stall follows from a single range whose cause is known.
    pub(super) fn is_stall_explained(&self) -> bool {
        let mut down = self.unexplained();
        let is_explained =
            down.next().is_some_and(|(key, round)| round.open_answers == 0 && self.has_known_cause(*key));
        is_explained && down.next().is_none()
    }

    /// Whether a group's silence is its own, and says nothing about the path.
    fn is_useless(&self, key: RangeKey, now: u64) -> bool {
        let round = &self.rounds[&key];
        if round.down_at.is_none() || round.lacks_sessions(now) {
            return false;
        }

        let has_other_icmp = self.icmp_at.is_some_and(|at| at > round.first_sent_at);
        if has_other_icmp && !round.is_refused && self.stall.is_none() && self.is_lone_closed_port(key) {
            return true;
        }

        let silent_for = now.saturating_sub(round.first_sent_at);
        let is_lone = self.canaries.usable(key).count() == 1;
        if round.is_local_failure(now) {
            silent_for >= MIN_OUTAGE
                && (is_lone || now >= self.canaries.groups[&key].heard_at() + GROUP_TIMEOUT)
        } else {
            is_lone && self.stall.is_none() && silent_for >= LONE_HOST_TIMEOUT
        }
    }

    /// Drops a group. Its neighbour was not asked meanwhile, and so cannot confirm the silence so far.
    fn forget(&mut self, key: RangeKey, now: u64) {
        self.rounds.remove(&key);
        self.canaries.groups.remove(&key);
        if let Some(neighbour) = self.group_for(key, now) {
            self.canaries.groups.entry(neighbour).and_modify(|group| group.discard_before = now);
        }
    }

    /// Routine checks take a fiftieth of the packets. A slow search gets two a second, up to a fifth.
    fn queue_check(&mut self, key: RangeKey, packet_time: u64, now: u64) {
        let Some(round) = self.rounds.get_mut(&key) else { return };

        let is_urgent = (1..QUICK_CHECKS).contains(&round.sent);
        if !is_urgent {
            if self.budget_used_until > now {
                return;
            }
            let cost = (50 * packet_time).min(SECOND / 2).max(5 * packet_time);
            self.budget_used_until = self.budget_used_until.max(now.saturating_sub(SECOND / 2)) + cost;
        }

        round.due_at = u64::MAX;
        self.queued.push_back((key, false));
    }

    /// The rounds that are down, and after whose failure no other group has answered.
    fn unexplained(&self) -> impl Iterator<Item = (&RangeKey, &CheckRound)> {
        self.rounds
            .iter()
            .filter(|(key, round)| round.down_at.is_some_and(|at| !self.has_answer_since(key.class, at)))
    }

    /// Asks one more group, to tell an outage from a local failure. The longer it lasts, the less often.
    fn ask_other_group(&mut self, now: u64) {
        let Some(class) = self.unexplained().map(|(key, _)| key.class).next() else { return };
        let pause = self.stall.map_or(0, |stall| now.saturating_sub(stall.failure.began_at) / 4);
        if now < self.other_group_asked_at + pause.max(SECOND) {
            return;
        }

        self.other_group_asked_at = now;
        if let Some(other) =
            self.canaries.freshest(|key| class.is_covered_by(key.class) && !self.is_down(key))
        {
            let round = self.need_round(other, now);
            if round.sent == 0 && round.due_at != u64::MAX {
                round.due_at = 0;
            }
        }
    }

    /// The failure that should stop all probes now.
    fn stalling_failure(&self, now: u64) -> Option<PathFailure> {
        let lacking = self.rounds.iter().filter(|(_, round)| round.lacks_sessions(now));
        if let Some((key, round)) = lacking.min_by_key(|(_, round)| round.first_sent_at) {
            return Some(self.failure_of(*key, round, SlowdownCause::SessionLimit));
        }

        let silent_hosts: usize = self.unexplained().map(|(key, _)| self.canaries.usable(*key).count()).sum();
        let (key, round) = self.unexplained().min_by_key(|(_, round)| round.first_sent_at)?;
        (silent_hosts > 1).then(|| self.failure_of(*key, round, SlowdownCause::Outage))
    }

    fn failure_of(&self, key: RangeKey, round: &CheckRound, cause: SlowdownCause) -> PathFailure {
        // It began between the last answered check and the first missed one.
        let missed_at = round.first_sent_at;
        let answered_at =
            self.confirmed_at.get(&key.class).copied().filter(|at| *at <= missed_at).unwrap_or(0);
        let began_at = missed_at.midpoint(answered_at.max(missed_at.saturating_sub(ROUND_INTERVAL)));

        PathFailure { cause, near: key.prefix(), began_at, is_local: round.local_misses >= MISSES_UNTIL_DOWN }
    }

    fn update_stall(&mut self, now: u64) {
        let before = self.stall.take().filter(|stall| stall.is_lasting);
        let Some(failure) = self.stalling_failure(now) else {
            if let Some(stall) = before {
                self.resume_after(stall.failure, now);
            }
            return;
        };

        let is_lasting = before.is_some() || now >= failure.began_at + MIN_OUTAGE;
        if is_lasting && before.is_none() {
            self.discard_before = now;
        }
        self.stall = Some(Stall { failure, is_lasting });
    }

    /// Ends a failure that may have concerned every probe.
    fn resume_after(&mut self, failure: PathFailure, now: u64) {
        self.ended.push(failure);
        self.discard_before = now;
        self.stall = None;
        self.rounds.clear();
        self.queued.clear();
    }

    /// A local failure of several hosts, for which silence waits.
    pub(super) fn local_failure(&self, now: u64) -> Option<RangeKey> {
        let lasts =
            |round: &CheckRound| round.is_local_failure(now) && now >= round.first_sent_at + 2 * MIN_OUTAGE;
        self.rounds.iter().find(|(_, round)| lasts(round)).map(|(key, _)| *key)
    }

    pub(super) fn has_queued(&self) -> bool {
        !(self.queued.is_empty() && self.queued_lost.is_empty() && self.queued_absent.is_empty())
    }

    /// The next check, which counts as sent, and how its host is asked. Hosts with a request in flight are passed over.
    pub(super) fn next_check(
        &mut self,
        is_busy: impl Fn(SocketAddr) -> bool,
        now: u64,
    ) -> Option<(CheckPacket, CanaryKind)> {
        while let Some((key, is_in_open_session)) = self.queued.pop_front() {
            let (check, purpose) = match is_in_open_session {
                true => (self.check_in_open_session(key, &is_busy), CheckPurpose::OpenSession),
                false => (self.new_check(key, &is_busy, now), CheckPurpose::NewSession),
            };
            let Some((packet, _)) = &check else { continue };

            self.record_check(packet.port, SentCheck { key, peer: packet.peer, sent_at: now, purpose });
            return check;
        }

        let (key, host) = self.next_host_without_group(is_busy, now)?;
        self.last_port += 1;
        let packet = CheckPacket { port: self.last_port, peer: host.peer };
        let kind = host.kind.clone();

        let purpose = CheckPurpose::Return(host);
        self.record_check(packet.port, SentCheck { key, peer: packet.peer, sent_at: now, purpose });
        Some((packet, kind))
    }

    fn next_host_without_group(
        &mut self,
        is_busy: impl Fn(SocketAddr) -> bool,
        now: u64,
    ) -> Option<(RangeKey, Canary)> {
        let spares_agents = self.canaries.spares_agents;
        let may_ask = |host: &Canary| !(is_busy(host.peer) || spares_agents && host.kind.is_agent());

        // The answer to a busy agent's request makes it a canary again.
        self.queued_absent.retain(|(_, host)| may_ask(host));
        if let Some(absent) = self.queued_absent.pop() {
            return Some(absent);
        }

        while let Some(key) = self.queued_lost.pop() {
            if let Some(host) = self.canaries.lost.next_host(key, may_ask, now) {
                return Some((key, host.clone()));
            }
        }
        None
    }

    /// Forgets the hosts that may no longer be asked.
    pub(super) fn retain_hosts(&mut self, is_kept: impl Fn(&Canary) -> bool) {
        self.canaries.retain(&is_kept);
        self.queued_absent.retain(|(_, host)| is_kept(host));
        self.sent.retain(|_, check| !matches!(&check.purpose, CheckPurpose::Return(host) if !is_kept(host)));
    }

    fn record_check(&mut self, port: u64, check: SentCheck) {
        self.sent.insert(port, check);
        self.sent.retain(|port, _| port + MAX_CHECK_PORTS > self.last_port);
    }

    fn check_in_open_session(
        &mut self,
        key: RangeKey,
        is_busy: impl Fn(SocketAddr) -> bool,
    ) -> Option<(CheckPacket, CanaryKind)> {
        let (peer, port) = self.canaries.groups.get(&key)?.open_session?;
        let host = self.canaries.usable(key).find(|host| host.peer == peer)?;
        let round = self.rounds.get_mut(&key).filter(|round| round.down_at.is_some())?;
        if port + MAX_CHECK_PORTS <= self.last_port {
            return None;
        }

        round.is_open_check_deferred = host.kind.is_agent() && is_busy(peer);
        (!round.is_open_check_deferred).then(|| (CheckPacket { port, peer }, host.kind.clone()))
    }

    fn new_check(
        &mut self,
        key: RangeKey,
        is_busy: impl Fn(SocketAddr) -> bool,
        now: u64,
    ) -> Option<(CheckPacket, CanaryKind)> {
        let is_quiet = self.is_quiet_since(now);
        let round = self.rounds.get_mut(&key)?;
        round.due_at = now;

        // A group that is down first asks the host of its open session. A quiet moment goes to a closed port that has had none.
        let open_host = self.canaries.groups.get(&key)?.open_session.map(|(host, _)| host);
        let goes_first = |host: &Canary| match round.sent {
            ..MISSES_UNTIL_DOWN => false,
            MISSES_UNTIL_DOWN => open_host == Some(host.peer),
            _ => is_quiet && !host.kind.is_agent() && !round.conclusive_at.contains_key(&host.peer),
        };

        // Printers are spared until another host has missed. Hosts of one kind take turns.
        let prefers_agents = round.sent > 0;
        let rank = |host: &&Canary| {
            (!goes_first(host), host.unanswered, host.kind.is_agent() != prefers_agents, host.heard_at)
        };
        let peer = self.canaries.usable(key).filter(|host| !is_busy(host.peer)).min_by_key(rank)?.peer;
        if is_quiet {
            round.conclusive_at.entry(peer).or_insert(now);
        }

        // Only a host's own miss gives its answer in the open session a meaning. Asked more often there, a gateway would also
        // spend all its ICMP on that session.
        if (MISSES_UNTIL_DOWN..QUICK_CHECKS).contains(&round.sent) && open_host == Some(peer) {
            self.queued.push_front((key, true));
        }

        let host = self.canaries.host_mut(key, peer)?;
        host.unanswered += 1;

        if round.sent == 0 {
            round.first_sent_at = now;
        }
        round.sent += 1;
        let min_timeout = if round.sent < QUICK_CHECKS { MIN_CHECK_TIMEOUT } else { DOWN_INTERVAL };
        round.due_at = now + (2 * host.rtt).clamp(min_timeout, MAX_CHECK_TIMEOUT);

        self.last_port += 1;
        Some((CheckPacket { port: self.last_port, peer }, host.kind.clone()))
    }

    /// Records a router's error in reply to a check.
    pub(super) fn on_refusal(&mut self, port: u64, now: u64) {
        let Some(check) = self.sent.remove(&port) else { return };
        self.icmp_at = Some(now);
        let Some(round) = self.rounds.get_mut(&check.key) else { return };
        round.conclusive_at.entry(check.peer).or_insert(check.sent_at);

        // A failed ARP ends all checks that wait for it, the oldest first. So only the first error's delay shows its cause.
        let is_first = !std::mem::replace(&mut round.is_refused, true);
        if is_first && now < check.sent_at + MIN_ARP_TIME {
            self.on_router_report(check.key, now);
        }
    }

    /// Records that a router has refused a probe of a range, or has no route there.
    pub(super) fn on_router_report(&mut self, range: RangeKey, now: u64) {
        self.canaries.groups.entry(range).and_modify(|group| group.refused_at = Some(now));
    }

    /// Records a canary's answer to a check.
    pub(super) fn on_answer(&mut self, port: u64, now: u64) {
        let Some(SentCheck { key, peer, sent_at, purpose }) = self.sent.remove(&port) else { return };

        // A group may have been lost while its check was under way.
        let returning = match &purpose {
            CheckPurpose::Return(host) => Some(host),
            _ => self.canaries.lost.hosts(key).iter().find(|host| host.peer == peer),
        };
        if let Some(host) = returning {
            return self.add_canary(key, Canary { heard_at: now, unanswered: 0, ..host.clone() });
        }

        let Some(host) = self.canaries.host_mut(key, peer) else { return };
        let was_awake = now < host.heard_at + 2 * MIN_OUTAGE;
        let is_closed_port = !host.kind.is_agent();
        host.unanswered = 0;
        host.heard_at = now;
        host.rtt = now.saturating_sub(sent_at);

        if matches!(purpose, CheckPurpose::OpenSession) {
            self.rounds.entry(key).and_modify(|round| round.open_answers += 1);
            return;
        }

        let round = self.rounds.remove(&key).unwrap_or_default();
        self.queued.retain(|(queued, _)| *queued != key);
        if round.down_at.is_some() {
            self.recovered_at = now;
            self.canaries.groups.entry(key).and_modify(|group| group.discard_before = now);

            match is_closed_port && self.is_explained_by_icmp_limit(&round, peer, sent_at) {
                true => self.recover_from_icmp_limit(key, now),
                false => self.recover(key, &round, was_awake, now),
            }
        }

        let latest = self.confirmed_at.entry(key.class).or_default();
        *latest = sent_at.max(*latest);
        if let Some(group) = self.canaries.groups.get_mut(&key) {
            group.confirmed_at = group.confirmed_at.max(sent_at);
            group.open_session = Some((peer, port));
        }
        if round.needed_at > sent_at {
            self.need_round(key, now);
        }
        self.update_stall(now);
    }

    /// Whether a closed port that has answered a check of `sent_at` missed the earlier ones only beside other ICMP errors.
    fn is_explained_by_icmp_limit(&self, round: &CheckRound, peer: SocketAddr, sent_at: u64) -> bool {
        let has_other_icmp = !self.is_quiet_since(round.first_sent_at);
        let has_conclusive_miss = round.conclusive_at.get(&peer).is_some_and(|at| *at < sent_at);
        has_other_icmp && !has_conclusive_miss && round.open_answers < OPEN_ANSWERS_TO_STALL
    }

    /// Ends a round without a failure of the path. Its silent agents have probably left, and would make every later miss
    /// of the gateway look like an outage. They get one more check, now that the path is known to work.
    fn recover_from_icmp_limit(&mut self, key: RangeKey, now: u64) {
        if let Some(group) = self.canaries.groups.get_mut(&key) {
            let absent = group.hosts.extract_if(.., |host| host.kind.is_agent() && host.unanswered > 0);
            self.queued_absent.extend(absent.map(|host| (key, host)));
        }

        if self.stalling_failure(now).is_none() && self.stall.take().is_some_and(|stall| stall.is_lasting) {
            self.discard_before = now;
        }
    }

    /// Handles the first answer of a group whose path has failed.
    fn recover(&mut self, key: RangeKey, round: &CheckRound, was_awake: bool, now: u64) {
        if let Some(stall) = self.stall.filter(|stall| stall.is_lasting) {
            self.resume_after(stall.failure, now);
        } else if round.open_answers >= OPEN_ANSWERS_TO_PROVE {
            self.resume_after(self.failure_of(key, round, SlowdownCause::SessionLimit), now);
        } else if round.open_answers > 0 {
            self.resume_after(self.failure_of(key, round, SlowdownCause::Loss), now);
        } else if now >= round.first_sent_at + MIN_OUTAGE {
            self.ended.push(self.failure_of(key, round, SlowdownCause::Outage));
        } else if self.is_lone_closed_port(key) && !round.is_refused {
            self.forget(key, now);
        } else if was_awake {
            self.ended.push(self.failure_of(key, round, SlowdownCause::Loss));
        }
    }
}
