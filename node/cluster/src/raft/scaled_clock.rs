//! An openraft runtime whose timeouts scale with the current heartbeat interval.
//!
//! openraft fixes its timeouts at startup, but they should follow the measured speed of disks and network. So
//! they are configured for a nominal heartbeat, and this runtime scales them by the current one.
//!
//! Instants are those of the machine's monotonic clock. Only durations are scaled, when openraft adds them to
//! an instant or sleeps. So a new interval takes effect at the next poll, also for leases and timeouts that
//! have already begun. Each Raft instance has its own interval, which its tasks inherit from the task that
//! started it.
//!
//! Invariant: every instant is a real one, because other code compares them with its own. The scale never
//! changes within one poll, because openraft adds durations back that it subtracted in the same poll.

use std::cell::RefCell;
use std::future::{Future, poll_fn};
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use openraft::async_runtime::AsyncRuntime;
use openraft::{OptionalSend, TokioRuntime};
use quire_coordinator::raft::timing::{DEFAULT_BEAT_MS, clamp_beat_ms};

thread_local! {
    /// The scale of the task being polled on this thread.
    #[allow(clippy::missing_const_for_thread_local, reason = "it is const, which the lint overlooks for MinGW")]
    static CURRENT_SCALE: RefCell<Option<PollScale>> = const { RefCell::new(None) };
}

/// A task's heartbeat interval, and its value when the current poll began.
struct PollScale {
    interval: HeartbeatInterval,
    beat_ms: u64,
}

/// Restores the previous scale, even if the poll panics.
struct RestoreScaleGuard(Option<PollScale>);

impl Drop for RestoreScaleGuard {
    fn drop(&mut self) {
        CURRENT_SCALE.set(self.0.take());
    }
}

/// One node's current heartbeat interval. Clones share it.
#[derive(Clone, Debug)]
pub struct HeartbeatInterval(Arc<AtomicU64>);

impl Default for HeartbeatInterval {
    fn default() -> Self {
        HeartbeatInterval(Arc::new(AtomicU64::new(DEFAULT_BEAT_MS)))
    }
}

impl HeartbeatInterval {
    pub fn beat_ms(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }

    /// Sets the interval, clamped to its bounds.
    pub fn set(&self, beat_ms: u64) {
        self.0.store(clamp_beat_ms(beat_ms), Ordering::Relaxed);
    }

    /// Runs `start`, and the Raft tasks that it spawns, with timeouts scaled by this interval.
    pub async fn scope<T>(&self, start: impl Future<Output = T>) -> T {
        let mut start = std::pin::pin!(start);
        poll_fn(|context| {
            let current = PollScale { interval: self.clone(), beat_ms: self.beat_ms() };
            let _restore = RestoreScaleGuard(CURRENT_SCALE.replace(Some(current)));
            start.as_mut().poll(context)
        })
        .await
    }
}

/// The heartbeat interval of the current Raft task, or the nominal one outside such a task.
fn current_beat_ms() -> u64 {
    CURRENT_SCALE.with_borrow(|current| current.as_ref().map_or(DEFAULT_BEAT_MS, |current| current.beat_ms))
}

/// Converts one of Raft's nominal durations to real time.
pub(crate) fn to_real_duration(nominal: Duration) -> Duration {
    scale(nominal, current_beat_ms(), DEFAULT_BEAT_MS)
}

/// Multiplies a duration by a fraction, saturating on overflow.
fn scale(duration: Duration, numerator: u64, denominator: u64) -> Duration {
    let nanos = duration.as_nanos().saturating_mul(u128::from(numerator)) / u128::from(denominator);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// An instant of the monotonic clock, whose arithmetic scales durations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScaledInstant(tokio::time::Instant);

impl ScaledInstant {
    /// The unscaled time since this instant.
    pub(crate) fn real_elapsed(self) -> Duration {
        self.0.elapsed()
    }
}

/// Some years: longer than any machine runs, yet short enough that no instant overflows.
const MAX_DURATION: Duration = Duration::from_secs(1 << 28);

impl Add<Duration> for ScaledInstant {
    type Output = ScaledInstant;
    fn add(self, by: Duration) -> ScaledInstant {
        ScaledInstant(self.0 + to_real_duration(by).min(MAX_DURATION))
    }
}

impl AddAssign<Duration> for ScaledInstant {
    fn add_assign(&mut self, by: Duration) {
        *self = *self + by;
    }
}

impl Sub<Duration> for ScaledInstant {
    type Output = ScaledInstant;
    fn sub(self, by: Duration) -> ScaledInstant {
        ScaledInstant(self.0.checked_sub(to_real_duration(by)).unwrap_or(self.0))
    }
}

impl SubAssign<Duration> for ScaledInstant {
    fn sub_assign(&mut self, by: Duration) {
        *self = *self - by;
    }
}

impl Sub<ScaledInstant> for ScaledInstant {
    type Output = Duration;
    fn sub(self, earlier: ScaledInstant) -> Duration {
        scale(self.0.saturating_duration_since(earlier.0), DEFAULT_BEAT_MS, current_beat_ms())
    }
}

impl openraft::Instant for ScaledInstant {
    fn now() -> ScaledInstant {
        ScaledInstant(tokio::time::Instant::now())
    }

    fn checked_add(&self, by: Duration) -> Option<ScaledInstant> {
        self.0.checked_add(to_real_duration(by)).map(ScaledInstant)
    }

    fn checked_sub(&self, by: Duration) -> Option<ScaledInstant> {
        self.0.checked_sub(to_real_duration(by)).map(ScaledInstant)
    }
}

/// Tokio with scaled timeouts.
#[derive(Debug)]
pub(crate) struct ScaledRuntime(TokioRuntime);

impl AsyncRuntime for ScaledRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = ScaledInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        match CURRENT_SCALE.with_borrow(|current| current.as_ref().map(|current| current.interval.clone())) {
            Some(interval) => TokioRuntime::spawn(async move { interval.scope(future).await }),
            None => TokioRuntime::spawn(future),
        }
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        Self::sleep_until(<ScaledInstant as openraft::Instant>::now() + duration)
    }

    fn sleep_until(deadline: ScaledInstant) -> Self::Sleep {
        tokio::time::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Self::timeout_at(<ScaledInstant as openraft::Instant>::now() + duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: ScaledInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(deadline.0, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn new(threads: usize) -> Self {
        ScaledRuntime(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::Instant as _;

    /// The real length of a nominal duration in the current task.
    fn real_length(unit: Duration) -> Duration {
        let now = ScaledInstant::now();
        (now + unit).0 - now.0
    }

    #[tokio::test]
    async fn new_heartbeat_interval_rescales_raft_leases_at_the_next_poll_and_in_spawned_tasks() {
        let interval = HeartbeatInterval::default();
        let unit = Duration::from_millis(100);
        interval.set(DEFAULT_BEAT_MS * 3 / 2);
        let began = ScaledInstant::now();
        let same_interval = interval.clone();

        let inside = async move {
            assert_eq!(real_length(unit), unit * 3 / 2);
            let later = ScaledInstant(began.0 + 6 * unit);
            assert_eq!(later - began, 4 * unit);

            let expired = move || later > began + 5 * unit;
            let task = ScaledRuntime::spawn(async move {
                let before = expired();
                same_interval.set(DEFAULT_BEAT_MS);
                assert_eq!(
                    (expired(), real_length(unit)),
                    (before, unit * 3 / 2),
                    "the scale is fixed within a poll"
                );
                tokio::task::yield_now().await;
                (before, expired(), real_length(unit))
            });
            task.await.unwrap()
        };

        assert_eq!(
            interval.scope(inside).await,
            (false, true, unit),
            "the lease began with another interval"
        );

        interval.set(DEFAULT_BEAT_MS * 3 / 2);
        assert_eq!(real_length(unit), unit, "nothing is scaled outside the scope");

        interval.set(0);
        assert_eq!(interval.beat_ms(), DEFAULT_BEAT_MS);
    }

    #[tokio::test]
    async fn scaled_clock_arithmetic_with_the_maximum_duration_does_not_overflow() {
        let now = ScaledInstant::now();
        assert!(now + Duration::MAX > now);
        assert!(now - Duration::MAX < now);
    }
}
