//! The verdict on a new release, from one observation a second. It reads no clock, so sleep and clock changes do not count.

use crate::UpdaterPolicy;
use crate::protocol::TrialHealth;

/// Starts of the node that a trial allows. One restart may be the admin's.
const MAX_STARTS: u32 = 2;
/// A program that crashes at once is rarely seen running, so the time without a process is limited too.
const MAX_DOWN_SECONDS: u32 = 20;

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum TrialVerdict {
    Undecided,
    Passed,
    Failed(String),
}

#[derive(Default)]
pub(crate) struct ReleaseTrial {
    process: Option<u32>,
    starts: u32,
    down_seconds: u32,
    unhealthy_seconds: u32,
    /// Healthy seconds of the current process.
    healthy_seconds: u32,
}

impl ReleaseTrial {
    /// Records a second in which the service is stopped for a reason that says nothing about the release. It counts
    /// only against the trial's total time.
    pub(crate) fn observe_stop(&mut self, policy: &UpdaterPolicy) -> TrialVerdict {
        self.count_unhealthy("its service was not running", policy)
    }

    fn count_unhealthy(&mut self, problem: &str, policy: &UpdaterPolicy) -> TrialVerdict {
        self.unhealthy_seconds += 1;
        let limit = policy.trial_seconds;
        if self.unhealthy_seconds > limit {
            return TrialVerdict::Failed(format!("the node was not healthy after {limit} s: {problem}"));
        }
        TrialVerdict::Undecided
    }

    /// Records one second of the trial, with the service's process and the node's latest report.
    pub(crate) fn observe(
        &mut self,
        process: Option<u32>,
        health: Option<TrialHealth>,
        policy: &UpdaterPolicy,
    ) -> TrialVerdict {
        if process.is_none() {
            self.down_seconds += 1;
        } else if process != self.process {
            self.process = process;
            self.starts += 1;
            self.healthy_seconds = 0;
        }
        if self.starts > MAX_STARTS || self.down_seconds > MAX_DOWN_SECONDS {
            return TrialVerdict::Failed("the new release crashed or did not keep running".to_owned());
        }

        let health = health.filter(|health| Some(health.process) == process);
        let Some(health) = health else { return self.count_unhealthy("it sent no report", policy) };
        if let Some(problem) = health.problem {
            return self.count_unhealthy(&problem, policy);
        }

        self.healthy_seconds += 1;
        if self.healthy_seconds > policy.settle_seconds {
            TrialVerdict::Passed
        } else {
            TrialVerdict::Undecided
        }
    }
}
