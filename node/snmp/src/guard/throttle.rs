//! The rate at which a search begins addresses after a failure of its path.
//!
//! It counts addresses and not packets, because each is one session in a firewall. A session table passes what fits into
//! it, and then nothing until the first sessions expire. So the addresses that passed, divided by the time until the path
//! worked again, are the rate that it can bear.

use std::collections::VecDeque;
use std::net::IpAddr;

use ipnet::IpNet;

use super::{HOUR, LearnedLimit, MILLISECOND, MINUTE, SECOND, Slowdown, SlowdownCause};

/// Begun addresses are counted in buckets of the first time, and kept for the second.
const BUCKET: u64 = 100 * MILLISECOND;
const HISTORY: u64 = 15 * MINUTE;

/// The search's part of a session table. The rest is for reads, and for the error of the estimate.
const SESSION_SHARE_PERCENT: u32 = 65;
/// The lowest limit after one failure, and after any number.
const MIN_FIRST_LIMIT: u32 = 8;
const MIN_LIMIT: u32 = 2;

/// A firewall's scan detection reacts within this time from the start of a search.
const DETECTION_TIME: u64 = MINUTE;

/// So many brief failures within this time count as loss.
const MAX_BRIEF_FAILURES: usize = 3;
const BRIEF_FAILURE_WINDOW: u64 = 2 * MINUTE;

/// Bounds of the time that a limit must work before it rises by a fifth.
const MIN_TRIAL_TIME: u64 = 20 * SECOND;
const MAX_TRIAL_TIME: u64 = 6 * HOUR;

/// A limit is *in use* while the search has reached this share of it over this time.
const IN_USE_PERCENT: u64 = 75;
const IN_USE_WINDOW: u64 = 2 * MINUTE;

/// After so many prohibited ranges without an answer in between, the search yields, until the reports have ended for
/// this long.
const MAX_PROHIBITED_RANGES: u32 = 16;
const PROHIBITION_TIMEOUT: u64 = 15 * SECOND;

/// A time in which canaries did not answer.
#[derive(Clone, Copy, Debug)]
pub(super) struct PathFailure {
    pub(super) cause: SlowdownCause,
    pub(super) near: IpNet,
    pub(super) began_at: u64,
    /// Canaries elsewhere answered.
    pub(super) is_local: bool,
}

#[derive(Clone, Copy)]
struct AddressLimit {
    rate: u32,
    failure: PathFailure,
    lowered_at: u64,
    changed_at: u64,
    /// How long it must work before its first rise. Each further rise comes sooner.
    trial_time: u64,
    rises: u64,
    /// Addresses since its last change. Idle time proves nothing, so these measure the trial.
    begun: u64,
}

impl AddressLimit {
    /// A single outage of one range halves the rate as a precaution, and shows no fault of the whole path.
    fn shown_cause(&self, rate: u32) -> SlowdownCause {
        let is_local_outage = self.failure.is_local && self.failure.cause == SlowdownCause::Outage;
        if is_local_outage && self.rate >= rate / 2 { SlowdownCause::LocalOutage } else { self.failure.cause }
    }
}

/// Consecutive ranges that routers have prohibited.
#[derive(Clone, Copy)]
struct Prohibitions {
    router: IpAddr,
    first: IpNet,
    ranges: u32,
    last_at: u64,
}

#[derive(Default)]
pub(super) struct SearchThrottle {
    limit: Option<AddressLimit>,
    prohibitions: Option<Prohibitions>,
    /// The start and the addresses of each bucket.
    history: VecDeque<(u64, u64)>,
    /// The ends of recent brief failures.
    brief_failures: Vec<u64>,
}

impl SearchThrottle {
    /// The limit in force, if it is below the configured `rate`.
    pub(super) fn slowdown(&self, rate: u32, now: u64) -> Option<Slowdown> {
        self.slowdown_with(self.limit, rate, now)
    }

    /// The same without an old limit that delays nothing, as in the paced search between two sweeps.
    pub(super) fn noticeable_slowdown(&self, rate: u32, now: u64) -> Option<Slowdown> {
        let is_noticeable =
            |limit: &AddressLimit| now < limit.changed_at + IN_USE_WINDOW || self.is_in_use(limit, now);
        self.slowdown_with(self.limit.filter(is_noticeable), rate, now)
    }

    fn is_in_use(&self, limit: &AddressLimit, now: u64) -> bool {
        let recent = self.history.iter().rev().take_while(|(start, _)| start + IN_USE_WINDOW >= now);
        let begun: u64 = recent.map(|(_, count)| count).sum();
        100 * begun >= IN_USE_PERCENT * u64::from(limit.rate) * (IN_USE_WINDOW / SECOND)
    }

    pub(super) fn learned_limit(&self) -> Option<LearnedLimit> {
        self.limit.map(|limit| LearnedLimit {
            addresses_per_second: limit.rate,
            cause: limit.failure.cause,
            near: limit.failure.near,
            trial_seconds: (limit.trial_time / SECOND) as u32,
        })
    }

    pub(super) fn restore_limit(&mut self, learned: LearnedLimit, now: u64) {
        self.limit = Some(AddressLimit {
            rate: learned.addresses_per_second.max(MIN_LIMIT),
            failure: PathFailure { cause: learned.cause, near: learned.near, began_at: now, is_local: false },
            lowered_at: now,
            changed_at: now,
            trial_time: (u64::from(learned.trial_seconds) * SECOND).min(MAX_TRIAL_TIME),
            rises: 0,
            begun: 0,
        });
    }

    pub(super) fn forget_limit(&mut self) {
        self.limit = None;
    }

    fn slowdown_with(&self, limit: Option<AddressLimit>, rate: u32, now: u64) -> Option<Slowdown> {
        let after_failure = limit.filter(|limit| limit.rate < rate).map(|limit| Slowdown {
            cause: limit.shown_cause(rate),
            near: limit.failure.near,
            limit: Some(limit.rate),
        });

        let prohibitions = self.recent_prohibitions(now).filter(|seen| seen.ranges >= MAX_PROHIBITED_RANGES);
        let prohibited = prohibitions.map(|seen| Slowdown {
            cause: SlowdownCause::Prohibited(seen.router),
            near: seen.first,
            limit: Some(rate.div_ceil(4)),
        });
        after_failure.into_iter().chain(prohibited).min_by_key(|slowdown| slowdown.limit)
    }

    fn recent_prohibitions(&self, now: u64) -> Option<Prohibitions> {
        self.prohibitions.filter(|seen| now < seen.last_at + PROHIBITION_TIMEOUT)
    }

    /// Records a prohibited probe; `is_first` in its range.
    pub(super) fn on_prohibited(&mut self, router: IpAddr, range: IpNet, is_first: bool, now: u64) {
        let seen = self.recent_prohibitions(now).unwrap_or(Prohibitions {
            router,
            first: range,
            ranges: 0,
            last_at: now,
        });
        let ranges = seen.ranges.saturating_add(is_first.into());
        self.prohibitions = Some(Prohibitions { ranges, last_at: now, ..seen });
    }

    /// Records a host's answer to a probe.
    pub(super) fn on_answer(&mut self) {
        self.prohibitions = None;
    }

    /// Records that an address was begun while the path seemed to work.
    pub(super) fn on_begun(&mut self, rate: u32, now: u64) {
        match self.history.back_mut() {
            Some((start, count)) if now < *start + BUCKET => *count += 1,
            _ => self.history.push_back((now, 1)),
        }
        while self.history.front().is_some_and(|(start, _)| start + HISTORY < now) {
            self.history.pop_front();
        }

        // A search that stays well below a session limit does not show that the firewall would bear more.
        let is_untested = |limit: AddressLimit| {
            limit.failure.cause == SlowdownCause::SessionLimit && !self.is_in_use(&limit, now)
        };
        if self.limit.is_some_and(is_untested) {
            return;
        }

        let Some(limit) = &mut self.limit else { return };
        limit.begun += 1;
        let trial_time = (2 * limit.trial_time / (2 + limit.rises)).max(MIN_TRIAL_TIME);
        if limit.begun * SECOND < trial_time.saturating_mul(limit.rate.into()) {
            return;
        }

        limit.rate = limit.rate.saturating_add(limit.rate.div_ceil(5));
        limit.changed_at = now;
        limit.rises += 1;
        limit.begun = 0;
        if limit.rate >= rate {
            self.limit = None;
        }
    }

    /// Lowers the limit after a failure that has just ended.
    pub(super) fn on_failure(&mut self, mut failure: PathFailure, rate: u32, now: u64) {
        let before = self.limit;
        if before.is_some_and(|limit| failure.began_at + SECOND < limit.lowered_at) {
            return;
        }
        if failure.cause == SlowdownCause::Loss && !self.is_frequent(now) {
            return;
        }

        // A session table that is only just too small fails briefly.
        let had_session_limit =
            before.is_some_and(|limit| limit.failure.cause == SlowdownCause::SessionLimit);
        if had_session_limit && failure.cause == SlowdownCause::Loss {
            failure.cause = SlowdownCause::SessionLimit;
        }

        self.history.retain(|(start, _)| *start < failure.began_at);
        let current = before.map_or(rate, |limit| limit.rate.min(rate));
        let (lowered, trial_time) = match failure.cause {
            SlowdownCause::SessionLimit => {
                let estimate = self.passed_rate(now).saturating_mul(SESSION_SHARE_PERCENT) / 100;
                (estimate.max(MIN_FIRST_LIMIT).min(current - current.div_ceil(5)), 10 * MINUTE)
            }
            SlowdownCause::Outage if before.is_none() && self.may_be_scan_detection(failure) => {
                ((rate / 6).max(MIN_FIRST_LIMIT), 2 * MINUTE)
            }
            // A line may fail or lose packets at any rate.
            _ => ((current / 2).max(rate / 25), MIN_TRIAL_TIME),
        };

        // A rise that ended in a failure makes the next one wait longer.
        let earlier_time = before.map_or(0, |limit| limit.trial_time * if limit.rises > 0 { 4 } else { 1 });
        let max_time = if failure.cause == SlowdownCause::Loss { 5 * MINUTE } else { MAX_TRIAL_TIME };
        self.limit = Some(AddressLimit {
            rate: lowered.min(current).max(MIN_LIMIT),
            failure,
            lowered_at: now,
            changed_at: now,
            trial_time: trial_time.max(earlier_time).min(max_time),
            rises: 0,
            begun: 0,
        });
    }

    /// Counts a brief failure. True if there were too many.
    fn is_frequent(&mut self, now: u64) -> bool {
        self.brief_failures.retain(|at| now < at + BRIEF_FAILURE_WINDOW);
        self.brief_failures.push(now);

        let is_frequent = self.brief_failures.len() >= MAX_BRIEF_FAILURES;
        if is_frequent {
            self.brief_failures.clear();
        }
        is_frequent
    }

    /// Whether everything fell silent soon after the search had begun.
    fn may_be_scan_detection(&self, failure: PathFailure) -> bool {
        let searched_for = self.history.len() as u64 * BUCKET;
        !failure.is_local && searched_for < DETECTION_TIME
    }

    /// The highest average of passed addresses a second, from any moment until now.
    fn passed_rate(&self, now: u64) -> u32 {
        let mut passed = 0;
        let mut highest = 0;
        for (start, count) in self.history.iter().rev() {
            passed += count;
            highest = highest.max(passed * SECOND / now.saturating_sub(*start).max(SECOND));
        }
        u32::try_from(highest).unwrap_or(u32::MAX)
    }
}
