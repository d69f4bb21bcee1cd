//! The limit on refused logins at a proxy, shared by the link, the route tests and the notifications of this process.
//!
//! A proxy may pass each login on to a directory, which locks the account for all its users after a few failures.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::fault::LOGIN_HELD_BACK;

/// Refusals in a row from which the login is held back. A single one may be a hiccup of the directory.
const MAX_REFUSALS: u32 = 2;
/// [`LOGIN_HELD_BACK`] names this time.
const PAUSE: Duration = Duration::from_secs(30 * 60);

/// Grows only when an operator sets a login that is then refused.
pub(super) static LOGIN_LIMIT: Mutex<LoginLimit> = Mutex::new(LoginLimit(BTreeMap::new()));

/// Where a proxy's login is configured.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LoginSource {
    /// In the cluster, at this log index. Each `quire proxy set` therefore starts a new count.
    Stored(u64),
    Environment,
}

/// The proxy's `HOST:PORT`, and the source of its login.
pub(super) type ProxyLogin = (String, LoginSource);

struct Refusals {
    count: u32,
    last_at: Instant,
    why: String,
}

#[derive(Default)]
pub(super) struct LoginLimit(BTreeMap<ProxyLogin, Refusals>);

impl LoginLimit {
    /// The error to report in place of sending the login, if it is held back.
    pub(super) fn held_back(&self, login: &ProxyLogin, now: Instant) -> Option<String> {
        let refusals = self.0.get(login)?;
        let sooner = match login.1 {
            LoginSource::Stored(_) => "`quire proxy set`",
            LoginSource::Environment => "a restart",
        };

        let is_held = refusals.count >= MAX_REFUSALS && now < refusals.last_at + PAUSE;
        is_held.then(|| format!("{}. {LOGIN_HELD_BACK}, and after {sooner}", refusals.why))
    }

    pub(super) fn record_refusal(&mut self, login: &ProxyLogin, why: &str, now: Instant) {
        let count = self.0.get(login).map_or(1, |earlier| earlier.count.saturating_add(1));
        self.0.insert(login.clone(), Refusals { count, last_at: now, why: why.to_owned() });
    }

    pub(super) fn record_success(&mut self, login: &ProxyLogin) {
        self.0.remove(login);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refused_proxy_login_is_sent_twice_and_then_every_half_hour_until_it_works() {
        let login = ("proxy:3128".to_owned(), LoginSource::Stored(7));
        let mut limit = LoginLimit::default();
        let start = Instant::now();

        let mut sent_at_minutes = Vec::new();
        for minute in 0..100 {
            let now = start + Duration::from_secs(60 * minute);
            if limit.held_back(&login, now).is_none() {
                sent_at_minutes.push(minute);
                limit.record_refusal(&login, "407", now);
            }
        }
        assert_eq!(sent_at_minutes, [0, 1, 31, 61, 91]);

        limit.record_success(&login);
        limit.record_refusal(&login, "407", start);
        assert_eq!(limit.held_back(&login, start), None);
    }
}
