//! Causes of interrupted reads, and what the next attempt leaves out so that the device is still read.
//!
//! Invariant: a timeout on a request for a counter or a supply never makes a later attempt leave anything out.

use std::fmt;

use super::{ReadOutcome, ReadPlan};
use crate::read_plan::AlertPolicy;

/// After this many attempts that end in the alerts, the alerts are left out. A single one may be an outage that began
/// just then.
const MAX_ALERT_STALLS: u8 = 2;

/// Why a read was interrupted, other than by a plain SNMP timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadInterruption {
    /// The agent stopped answering in prtAlertTable.
    Alerts,
    /// The agent ignores more objects than a read may go without.
    IgnoredObjects,
    /// A page that a profile requested got no response.
    WebServer,
    /// No browser was free for a profile's page.
    Browser,
    /// A profile ran out of time.
    TimeLimit,
}

impl ReadInterruption {
    /// True if an immediate retry would be expensive and most likely end the same way.
    pub fn is_costly(self) -> bool {
        matches!(self, Self::IgnoredObjects | Self::Browser | Self::TimeLimit)
    }

    fn is_in_profile(self) -> bool {
        matches!(self, Self::WebServer | Self::Browser | Self::TimeLimit)
    }
}

impl fmt::Display for ReadInterruption {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Alerts => "the device stops answering when its alerts are read",
            Self::IgnoredObjects => "the device ignores requests for more than three objects",
            Self::WebServer => "the device's web server does not answer a profile",
            Self::Browser => "the browser is too busy for a profile's page",
            Self::TimeLimit => "a profile runs out of time",
        })
    }
}

/// How the attempts to read one device have ended since the last uninterrupted one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InterruptionHistory {
    attempts: u8,
    alert_stalls: u8,
    has_stalled_profile: bool,
}

impl InterruptionHistory {
    /// Records an attempt. One that got no response changes nothing.
    pub fn record(&mut self, outcome: &ReadOutcome) {
        if outcome.complete && outcome.interruption.is_none() {
            *self = InterruptionHistory::default();
        } else if outcome.reading.is_some() {
            let is_in_alerts = outcome.interruption == Some(ReadInterruption::Alerts);
            self.attempts = self.attempts.saturating_add(1);
            self.alert_stalls =
                if outcome.complete { 0 } else { self.alert_stalls.saturating_add(is_in_alerts.into()) };
            self.has_stalled_profile |= outcome.interruption.is_some_and(ReadInterruption::is_in_profile);
        }
    }

    /// The number of interrupted attempts in a row.
    pub fn attempts(self) -> u8 {
        self.attempts
    }

    /// True if the next attempt does not request the alerts.
    pub fn omits_alerts(self) -> bool {
        self.alert_stalls >= MAX_ALERT_STALLS
    }

    /// The value of `WebReadOptions::skips_stalled_profiles` for the next attempt.
    pub fn skips_stalled_profiles(self) -> bool {
        self.has_stalled_profile
    }

    /// The plan for the next attempt.
    pub fn adjust(self, mut plan: ReadPlan) -> ReadPlan {
        if self.omits_alerts() {
            plan.alert_policy = AlertPolicy::OmitOnce;
        }
        plan
    }
}
