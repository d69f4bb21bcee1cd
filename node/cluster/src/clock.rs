//! The node's wall clock, and helpers for monotonic time.
//!
//! Code that runs in the simulation takes all time from here. Other code may read the monotonic clock directly.
//! The coordinator reads neither: it takes the time as an argument.
//!
//! A node never sets or corrects the system clock. One wrong source, such as the Web Admin, would otherwise
//! age the history, certificates and tokens of whole sites.

use std::cell::Cell;
use std::sync::OnceLock;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures::future::{BoxFuture, Either};
use quire_proto::id::Millis;

/// The clocks and the executor of a simulation.
pub trait VirtualRuntime {
    fn wall_time(&self) -> Millis;
    /// The monotonic time since any fixed moment.
    fn uptime(&self) -> Duration;
    fn sleep(&self, duration: Duration) -> BoxFuture<'static, ()>;
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

thread_local! {
    static VIRTUAL_RUNTIME: Cell<Option<&'static dyn VirtualRuntime>> = const { Cell::new(None) };
}

/// Puts the calling thread under virtual time. A node never calls this.
pub fn set_virtual_runtime(runtime: &'static dyn VirtualRuntime) {
    VIRTUAL_RUNTIME.set(Some(runtime));
}

/// `None` outside the simulation.
pub fn virtual_runtime() -> Option<&'static dyn VirtualRuntime> {
    VIRTUAL_RUNTIME.get()
}

fn origin() -> Instant {
    static ORIGIN: OnceLock<Instant> = OnceLock::new();
    *ORIGIN.get_or_init(Instant::now)
}

/// The wall-clock time, UTC.
pub fn now() -> Millis {
    if let Some(runtime) = virtual_runtime() {
        return runtime.wall_time();
    }

    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The monotonic time, for deadlines and intervals. It stands still while the host is suspended.
pub fn monotonic() -> Instant {
    virtual_runtime().map_or_else(Instant::now, |runtime| origin() + runtime.uptime())
}

/// Monotonic milliseconds since the first call, for state machines that count deadlines in [`Millis`] and
/// must not be affected by a change of the wall clock.
pub fn monotonic_millis() -> Millis {
    let since = monotonic().saturating_duration_since(origin());
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// Waits until a time of [`monotonic`].
pub fn sleep_until(at: Instant) -> impl Future<Output = ()> + Send {
    match virtual_runtime() {
        None => Either::Left(tokio::time::sleep_until(at.into())),
        Some(runtime) => Either::Right(runtime.sleep(at.saturating_duration_since(monotonic()))),
    }
}

pub fn sleep(duration: Duration) -> impl Future<Output = ()> + Send {
    sleep_until(monotonic() + duration)
}

/// The result of `work`, or `None` if it has none by `at`, a time of [`monotonic`].
pub async fn timeout_at<T>(at: Instant, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = sleep_until(at) => None,
    }
}
