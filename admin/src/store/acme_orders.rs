//! The row of `acme_orders` that lets only one server of a database order at a time, and the backoff between orders.

use std::time::Duration;

use quire_proto::id::Millis;

use crate::database::{AdminStoreError, int, uint};
use crate::store::AdminStore;

pub const ORDER_TIMEOUT: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3600);
/// Let's Encrypt tolerates one failed validation a day for a name, and pauses a name that keeps failing more often.
const MAX_PAUSE: Duration = Duration::from_secs(24 * 3600);
/// Below this many failures, a server orders as soon as it starts. Let's Encrypt allows five in an hour.
const QUICK_RESTARTS: u64 = 3;

/// The last order for a name.
#[derive(Default)]
pub struct AcmeOrderState {
    pub failures: u64,
    began_ms: u64,
    is_running: bool,
    pub answer: Option<String>,
    pub certificate: Option<Vec<u8>>,
}

/// The columns `failures`, `began_ms`, `is_running`, `answer` and `certificate`.
type OrderRow = (i64, i64, i64, Option<String>, Option<Vec<u8>>);

/// The backoff from the start of one order to the start of the next.
pub fn pause_after(failures: u64) -> Duration {
    match failures {
        1 => Duration::from_secs(120),
        2 => Duration::from_secs(600),
        0 | 3 => HOUR,
        4 => HOUR * 6,
        _ => MAX_PAUSE,
    }
}

impl AcmeOrderState {
    pub async fn load(store: &AdminStore, name: &str) -> Result<Self, AdminStoreError> {
        let select = sqlx::query_as(
            "SELECT failures, began_ms, is_running, answer, certificate FROM acme_orders WHERE name = $1",
        );
        let row: Option<OrderRow> = select.bind(name).fetch_optional(&store.read).await?;

        let (failures, began_ms, is_running, answer, certificate) = row.unwrap_or_default();
        Ok(AcmeOrderState {
            failures: uint(failures),
            began_ms: uint(began_ms),
            is_running: is_running != 0,
            answer,
            certificate,
        })
    }

    /// The time since the order began. A start in the future, written by a wrong clock, counts like one in the past.
    fn age(&self, now: Millis) -> Duration {
        Duration::from_millis(now.0.abs_diff(self.began_ms))
    }

    /// An order counts as ended after the timeout, in case its server was killed.
    pub fn is_running(&self, now: Millis) -> bool {
        self.is_running && self.age(now) < ORDER_TIMEOUT
    }

    /// A server that has just started waits at most an hour, because its operator may have removed the cause.
    pub fn allows_order(&self, now: Millis, has_just_started: bool) -> bool {
        let pause = match has_just_started {
            true if self.failures < QUICK_RESTARTS => Duration::ZERO,
            true => HOUR,
            false => pause_after(self.failures),
        };
        !self.is_running(now) && self.age(now) >= pause
    }

    /// Claims the next order for this server. Returns false if another server has begun one since this state was
    /// loaded.
    pub async fn begin_next(
        &self,
        store: &AdminStore,
        name: &str,
        now: Millis,
    ) -> Result<bool, AdminStoreError> {
        let claim = sqlx::query(
            "INSERT INTO acme_orders (name, failures, began_ms, is_running) VALUES ($1, 1, $2, 1)
             ON CONFLICT (name) DO UPDATE SET failures = acme_orders.failures + 1, began_ms = $2, is_running = 1, answer = NULL
             WHERE acme_orders.began_ms = $3",
        );
        let claim = claim.bind(name).bind(int(now.0)?).bind(int(self.began_ms)?);
        Ok(store.execute(claim).await?.rows_affected() > 0)
    }
}

pub async fn publish_answer(store: &AdminStore, name: &str, answer: &str) -> Result<(), sqlx::Error> {
    let update = sqlx::query("UPDATE acme_orders SET answer = $2 WHERE name = $1");
    store.execute(update.bind(name).bind(answer)).await.map(drop)
}

pub async fn record_failure(store: &AdminStore, name: &str, failures: u64) -> Result<(), AdminStoreError> {
    let update =
        sqlx::query("UPDATE acme_orders SET failures = $2, is_running = 0, answer = NULL WHERE name = $1");
    Ok(store.execute(update.bind(name).bind(int(failures)?)).await.map(drop)?)
}

pub async fn record_success(
    store: &AdminStore,
    name: &str,
    certificate: Option<Vec<u8>>,
) -> Result<(), sqlx::Error> {
    let update = sqlx::query(
        "UPDATE acme_orders SET failures = 0, is_running = 0, answer = NULL, certificate = $2 WHERE name = $1",
    );
    store.execute(update.bind(name).bind(certificate)).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: u64 = 1_800_000_000_000;

    /// The minutes at which orders begin within `days`, if each fails at once.
    fn failing_orders(days: u64, is_restarting: bool) -> Vec<u64> {
        let mut state = AcmeOrderState::default();
        let mut minutes = Vec::new();
        for minute in 0..days * 24 * 60 {
            let now = Millis(START + minute * 60_000);
            if state.allows_order(now, is_restarting) {
                state.failures += 1;
                state.began_ms = now.0;
                minutes.push(minute);
            }
        }
        minutes
    }

    #[test]
    fn failing_acme_certificate_orders_back_off_to_one_a_day() {
        assert_eq!(failing_orders(3, false), [0, 2, 12, 72, 432, 1872, 3312]);
        assert_eq!(failing_orders(1, true)[..5], [0, 1, 2, 62, 122]);
    }

    #[tokio::test]
    async fn only_one_server_can_begin_an_acme_certificate_order() {
        let dir = tempfile::tempdir().unwrap();
        let store = AdminStore::open(dir.path(), None).await.unwrap();

        for (failures, now) in [(1, Millis(START)), (2, Millis(START + 300_000))] {
            let seen = AcmeOrderState::load(&store, "a").await.unwrap();
            assert!(seen.allows_order(now, false));

            assert!(seen.begin_next(&store, "a", now).await.unwrap());
            assert!(!seen.begin_next(&store, "a", now).await.unwrap());

            let running = AcmeOrderState::load(&store, "a").await.unwrap();
            assert!(running.failures == failures && !running.allows_order(now, true));
        }

        store.close().await;
    }
}
