//! How long a new node retries its join, and what it logs meanwhile.

use std::time::Duration;

use tokio::time::Instant;

/// The limit for `quire node --join`, whose machine may boot long before the member's.
const UNATTENDED_TIMEOUT: Duration = Duration::from_secs(600);
/// The limit while a person waits for the result, once a member was reached.
const REACHED_TIMEOUT: Duration = Duration::from_secs(30);
/// The same before that. It is short, because the address may be mistyped.
const UNREACHED_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(5);
/// Interval at which an unchanged reason is logged again.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The attempts of one join.
pub struct JoinRetry {
    began: Instant,
    timeout: Duration,
    /// When the last reason was logged, and its text.
    last_logged: Option<(Instant, String)>,
}

impl JoinRetry {
    pub fn new(is_unattended: bool) -> Self {
        let timeout = if is_unattended { UNATTENDED_TIMEOUT } else { UNREACHED_TIMEOUT };
        JoinRetry { began: Instant::now(), timeout, last_logged: None }
    }

    /// Notes that the member's address accepted a connection.
    pub(super) fn mark_reached(&mut self) {
        self.timeout = self.timeout.max(REACHED_TIMEOUT);
    }

    /// Logs why an attempt failed, and pauses before the next. Returns false if the time is over.
    pub async fn pause(&mut self, why: &str) -> bool {
        let elapsed = self.began.elapsed();
        let Some(left) = self.timeout.checked_sub(elapsed) else { return false };

        if self.last_logged.as_ref().is_none_or(|(at, last)| last != why || at.elapsed() >= LOG_INTERVAL) {
            tracing::warn!(seconds_left = left.as_secs(), "waiting to join: {why}");
            self.last_logged = Some((Instant::now(), why.to_owned()));
        }

        tokio::time::sleep((elapsed / 10).clamp(MIN_PAUSE, MAX_PAUSE)).await;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unattended_join_is_retried_for_ten_minutes_and_an_attended_one_for_seconds() {
        for (is_unattended, is_reached, seconds) in
            [(true, false, 600), (true, true, 600), (false, false, 5), (false, true, 30)]
        {
            let mut retry = JoinRetry::new(is_unattended);
            if is_reached {
                retry.mark_reached();
            }

            assert_eq!(retry.timeout.as_secs(), seconds);

            retry.began -= Duration::from_secs(seconds + 1);
            assert!(!retry.pause("refused").await);
        }
    }
}
