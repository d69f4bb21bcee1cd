//! Rate limit on guessing passwords and TOTP codes.
//!
//! There is no global counter, so an attacker's failed logins cannot block all users, even behind a shared proxy.
//! A browser in which the user has logged in before has its own counter, which those failures do not raise.
//! An attempt is counted before it is checked, and forgiven if it succeeds: parallel requests gain nothing.

use std::collections::HashMap;
use std::net::IpAddr;

use parking_lot::Mutex;
use quire_proto::id::Millis;

use crate::database::fold_case;
use crate::link::enroll;
use crate::secret;

/// Failures are forgotten this long after the first.
const WINDOW_MS: u64 = 15 * 60_000;
/// Limit for one account from one source: an address, its known browsers, or the code prompt.
const MAX_FAILURES: u32 = 5;
/// Limit for one account from all addresses together.
const MAX_ACCOUNT_FAILURES: u32 = 25;
/// An address with this many failures gets only one attempt for each further account.
const SUSPECT_ADDRESS_FAILURES: u32 = 50;
/// Counters in memory, about 100 bytes each. At the limit, the half with the lowest counts is dropped.
const MAX_COUNTERS: usize = 20_000;

/// Where an attempt comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum AttemptSource {
    Address(IpAddr),
    /// A browser with the user's mark, or with a session.
    KnownBrowser,
    /// A client that has passed the password check and now sends a TOTP code.
    CodePrompt,
}

/// What a counter counts. `None` in a field means all accounts, or all sources.
#[derive(PartialEq, Eq, Hash)]
struct CounterKey {
    /// The hash of the email address.
    account: Option<Vec<u8>>,
    source: Option<AttemptSource>,
}

#[derive(Clone, Copy)]
struct FailureCount {
    failures: u32,
    until_ms: u64,
}

/// The failed attempts at this server.
#[derive(Default)]
pub struct LoginThrottle(Mutex<HashMap<CounterKey, FailureCount>>);

/// The counters that an attempt raises, in this order: the account from this source and, if the source is an address,
/// the account from all addresses and the address for all accounts.
fn counter_keys(email: &str, source: AttemptSource) -> Vec<CounterKey> {
    let account = Some(secret::sha256(fold_case(email.trim()).as_bytes()));
    let AttemptSource::Address(address) = source else {
        return vec![CounterKey { account, source: Some(source) }];
    };

    let source = Some(AttemptSource::Address(enroll::network(address)));
    vec![
        CounterKey { account: account.clone(), source },
        CounterKey { account, source: None },
        CounterKey { account: None, source },
    ]
}

impl LoginThrottle {
    /// Counts an attempt as failed, or refuses it with the seconds to wait.
    pub fn attempt(&self, email: &str, source: AttemptSource, now: Millis) -> Result<(), u64> {
        let keys = counter_keys(email, source);
        let mut counters = self.0.lock();
        let current = |key: &CounterKey| counters.get(key).copied().filter(|count| count.until_ms > now.0);
        let fresh = FailureCount { failures: 0, until_ms: now.0 + WINDOW_MS };
        let counts: Vec<FailureCount> = keys.iter().map(|key| current(key).unwrap_or(fresh)).collect();

        let is_suspect = counts.get(2).is_some_and(|address| address.failures >= SUSPECT_ADDRESS_FAILURES);
        let limits = [if is_suspect { 1 } else { MAX_FAILURES }, MAX_ACCOUNT_FAILURES];
        let reached = counts.iter().zip(limits).filter(|(count, limit)| count.failures >= *limit);
        if let Some(until_ms) = reached.map(|(count, _)| count.until_ms).max() {
            return Err((until_ms - now.0).div_ceil(1000));
        }

        if counters.len() + keys.len() > MAX_COUNTERS {
            let mut kept: Vec<_> = counters.drain().filter(|(_, count)| count.until_ms > now.0).collect();
            kept.sort_unstable_by_key(|(_, count)| std::cmp::Reverse(count.failures));
            counters.extend(kept.into_iter().take(MAX_COUNTERS / 2));
        }

        for (key, count) in keys.into_iter().zip(counts) {
            counters.insert(key, FailureCount { failures: count.failures + 1, ..count });
        }
        Ok(())
    }

    /// Takes back an attempt that succeeded, and clears the failures of its account from its source.
    pub fn forgive(&self, email: &str, source: AttemptSource) {
        let mut counters = self.0.lock();
        for (index, key) in counter_keys(email, source).iter().enumerate() {
            if let Some(count) = counters.get_mut(key) {
                count.failures = if index == 0 { 0 } else { count.failures.saturating_sub(1) };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from(host: u8) -> AttemptSource {
        AttemptSource::Address(IpAddr::from([192, 0, 2, host]))
    }

    fn count_admitted(throttle: &LoginThrottle, email: &str, source: AttemptSource) -> usize {
        (0..100).filter(|_| throttle.attempt(email, source, Millis(0)).is_ok()).count()
    }

    #[test]
    fn password_guessing_locks_out_neither_other_users_nor_a_known_browser() {
        let throttle = LoginThrottle::default();
        let by_address = [1, 2, 3, 4, 5, 6].map(|host| count_admitted(&throttle, "ann@x", from(host)));
        assert_eq!(by_address, [5, 5, 5, 5, 5, 0]);

        assert_eq!(throttle.attempt(" ANN@x", from(1), Millis(1000)), Err(899));
        assert_eq!(count_admitted(&throttle, "bob@x", from(1)), 5);
        assert_eq!(count_admitted(&throttle, "ann@x", AttemptSource::KnownBrowser), 5);
        assert_eq!(throttle.attempt("ann@x", from(1), Millis(WINDOW_MS)), Ok(()));
    }

    #[test]
    fn successful_logins_are_not_rate_limited() {
        let throttle = LoginThrottle::default();
        for _ in 0..100 {
            assert_eq!(throttle.attempt("ann@x", from(1), Millis(0)), Ok(()));
            throttle.forgive("ann@x", from(1));
        }
    }

    #[test]
    fn login_flood_with_many_account_names_is_slowed_and_evicts_no_blocked_account() {
        let throttle = LoginThrottle::default();
        assert_eq!(count_admitted(&throttle, "ann@x", from(1)), 5);

        for name in 0..MAX_COUNTERS {
            assert_eq!(throttle.attempt(&name.to_string(), from(1), Millis(0)), Ok(()));
        }

        assert!(throttle.0.lock().len() <= MAX_COUNTERS);
        assert_eq!(["ann@x", "bob@x"].map(|email| count_admitted(&throttle, email, from(1))), [0, 1]);
    }
}
