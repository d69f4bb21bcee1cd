//! Canary rules for a new profile version: its results in, a verdict out.
//!
//! A version is first tried on one node, where its values are not stored. It becomes active everywhere unless it is worse
//! than its predecessor. An active version is rolled back only if most printers gain by that.
//!
//! Below cluster version 18, [`evaluate_trial`] and [`evaluate_active`] judge by runs in place of printers.

use super::printers::PrinterSample;

/// How often a version ran, and how often it failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RunCounts {
    pub runs: u64,
    /// The runs that failed. They are included in `runs`.
    pub failures: u64,
}

/// Runs that are enough for a verdict: three rounds of a handful of devices.
pub const MIN_TRIAL_RUNS: u64 = 10;
/// The number of failures that cannot be chance. A device that is switched off during a read causes one.
pub const MIN_ROLLBACK_FAILURES: u64 = 3;
/// Minimum length of a trial, so that it sees more than the reads of a single second.
pub const MIN_TRIAL_MS: u64 = 30_000;
/// Maximum length of a trial: two reads of every device at the default period. If the site has no matching
/// device, the version passes.
pub const MAX_TRIAL_MS: u64 = 2 * 3_600_000;
/// How long a trial waits for its first run if devices match. They are not read outside working hours, and a page
/// reader runs only where SNMP leaves gaps.
pub const MAX_UNTESTED_MS: u64 = 7 * 24 * 3_600_000;
/// One failure in this many printers or runs is not held against a version: devices answer badly now and then.
const FAILURE_MARGIN: u64 = 20;

/// What to do with a version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutVerdict {
    /// Decide later.
    Wait,
    /// Activate it on all nodes.
    Keep,
    /// Restore the previous version.
    RollBack,
}

impl RunCounts {
    #[must_use]
    pub fn plus(self, other: RunCounts) -> RunCounts {
        RunCounts {
            runs: self.runs.saturating_add(other.runs),
            failures: self.failures.saturating_add(other.failures),
        }
    }

    /// True if this failure rate exceeds `other`'s by more than one in [`FAILURE_MARGIN`]. No runs is a rate
    /// of 0.
    pub fn fails_more_than(self, other: RunCounts) -> bool {
        let failures = u128::from(self.failures);
        let runs = u128::from(self.runs.max(1));
        let other_failures = u128::from(other.failures);
        let other_runs = u128::from(other.runs.max(1));
        let margin = u128::from(FAILURE_MARGIN);

        // failures/runs > other_failures/other_runs + 1/margin, with both sides multiplied by all denominators.
        let rate = failures.saturating_mul(other_runs).saturating_mul(margin);
        let other_rate = other_failures.saturating_mul(runs).saturating_mul(margin);
        let tolerance = runs.saturating_mul(other_runs);
        rate > other_rate.saturating_add(tolerance)
    }
}

/// The results of a version, beside those of its predecessor.
pub(super) struct VersionResults {
    pub(super) runs: RunCounts,
    pub(super) printers: PrinterSample,
    /// `None` without a predecessor. Empty for a built-in one, whose runs are not reported.
    pub(super) before: Option<PrinterSample>,
}

impl VersionResults {
    /// The verdict `age_ms` after the trial began, on a node that reads `matching` printers of the profile.
    pub(super) fn judge_trial(&self, matching: u64, age_ms: u64) -> RolloutVerdict {
        let (is_worse, is_conclusive) = match &self.before {
            Some(before) => {
                (self.printers.newly_failing(before) * FAILURE_MARGIN > self.printers.count(), true)
            }
            // A first version takes nothing from a printer on which it fails, so it is enough that it works on another.
            None => (self.has_never_worked(), self.printers.count() >= matching.min(2)),
        };

        let timed_out = age_ms >= MAX_TRIAL_MS;
        if is_worse {
            let is_proven = is_conclusive && self.runs.failures >= MIN_ROLLBACK_FAILURES;
            return if timed_out || is_proven { RolloutVerdict::RollBack } else { RolloutVerdict::Wait };
        }

        let enough = self.runs.runs >= MIN_TRIAL_RUNS && age_ms >= MIN_TRIAL_MS;
        if timed_out || enough { RolloutVerdict::Keep } else { RolloutVerdict::Wait }
    }

    /// Whether the active version must be rolled back.
    pub(super) fn needs_rollback(&self) -> bool {
        if self.runs.failures < MIN_ROLLBACK_FAILURES {
            return false;
        }
        let Some(before) = &self.before else { return self.has_never_worked() && self.printers.count() > 1 };

        // The other printers may not have been read with this version yet. One decides only if it is known to be alone.
        let printers = if before.count() == 0 { 2 } else { before.count() }.max(self.printers.count());
        self.printers.newly_failing(before) * 2 > printers
    }

    fn has_never_worked(&self) -> bool {
        self.runs.runs > 0 && self.runs.failures == self.runs.runs
    }
}

/// The verdict on a version on trial, `age_ms` after the trial began.
pub fn evaluate_trial(trial: RunCounts, before: RunCounts, age_ms: u64) -> RolloutVerdict {
    let worse = trial.fails_more_than(before);
    let timed_out = age_ms >= MAX_TRIAL_MS;
    if worse && (timed_out || trial.failures >= MIN_ROLLBACK_FAILURES) {
        return RolloutVerdict::RollBack;
    }

    let enough = trial.runs >= MIN_TRIAL_RUNS && age_ms >= MIN_TRIAL_MS;
    if !worse && (timed_out || enough) { RolloutVerdict::Keep } else { RolloutVerdict::Wait }
}

/// The verdict on an active version.
pub fn evaluate_active(version: RunCounts, before: RunCounts) -> RolloutVerdict {
    if version.failures >= MIN_ROLLBACK_FAILURES && version.fails_more_than(before) {
        RolloutVerdict::RollBack
    } else {
        RolloutVerdict::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn counts(runs: u64, failures: u64) -> RunCounts {
        RunCounts { runs, failures }
    }

    #[test]
    fn profile_canary_waits_is_kept_or_is_rolled_back_by_its_run_counts_and_age() {
        let perfect = counts(1000, 0);

        assert_eq!(evaluate_trial(counts(9, 0), perfect, MIN_TRIAL_MS), RolloutVerdict::Wait, "too few runs");
        assert_eq!(
            evaluate_trial(counts(10, 0), perfect, MIN_TRIAL_MS - 1),
            RolloutVerdict::Wait,
            "too early"
        );
        assert_eq!(evaluate_trial(counts(10, 0), perfect, MIN_TRIAL_MS), RolloutVerdict::Keep);
        assert_eq!(evaluate_trial(counts(0, 0), perfect, MAX_TRIAL_MS), RolloutVerdict::Keep, "no devices");

        assert_eq!(evaluate_trial(counts(3, 3), perfect, 0), RolloutVerdict::RollBack);
        assert_eq!(evaluate_trial(counts(2, 2), perfect, MAX_TRIAL_MS - 1), RolloutVerdict::Wait);
        assert_eq!(evaluate_trial(counts(2, 2), perfect, MAX_TRIAL_MS), RolloutVerdict::RollBack);
        assert_eq!(
            evaluate_trial(counts(10, 5), counts(10, 5), MIN_TRIAL_MS),
            RolloutVerdict::Keep,
            "no worse than before"
        );

        assert_eq!(
            evaluate_active(counts(1_000, 3), perfect),
            RolloutVerdict::Wait,
            "three failures in a thousand"
        );
        assert_eq!(evaluate_active(counts(1_000, 60), perfect), RolloutVerdict::RollBack);
    }

    proptest! {
        #[test]
        fn profile_version_that_fails_more_than_its_predecessor_is_never_kept(
            runs in 0u64..10_000, failed in 0u64..10_000, before_runs in 0u64..10_000, before_failed in 0u64..10_000,
            age in 0u64..2 * MAX_TRIAL_MS,
        ) {
            let new = counts(runs, failed.min(runs));
            let old = counts(before_runs, before_failed.min(before_runs));

            let verdict = evaluate_trial(new, old, age);

            prop_assert!(verdict != RolloutVerdict::Keep || !new.fails_more_than(old));
            prop_assert!(verdict != RolloutVerdict::RollBack || new.fails_more_than(old));
            prop_assert!(age < MAX_TRIAL_MS || verdict != RolloutVerdict::Wait, "a trial ends");
            prop_assert!(!new.fails_more_than(new), "nothing is worse than itself");
            prop_assert!(!(new.fails_more_than(old) && old.fails_more_than(new)));
        }

        #[test]
        fn profile_canary_evaluation_does_not_overflow_on_any_run_counts(a: u64, b: u64, c: u64, d: u64, age: u64) {
            evaluate_trial(counts(a, b), counts(c, d), age);
            evaluate_active(counts(a, b), counts(c, d));
        }
    }
}
