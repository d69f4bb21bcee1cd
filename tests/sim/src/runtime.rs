//! Deterministic single-threaded executor with virtual time and a seeded random generator.
//!
//! Time advances only when no task is ready. A task belongs to a [`SimProcess`], or to the world outside all
//! processes. A process can be paused (its tasks are not polled while the world continues), suspended (its
//! clocks stop too) or killed (its tasks never run again). openraft runs on `SimRuntime`, so its timers,
//! random numbers and tasks follow the same rules.
//!
//! Invariant: nothing here reads the host's clock or its source of randomness, so the seed alone determines a
//! run.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use openraft::Instant;
use parking_lot::Mutex;
use quire_cluster::clock::{self, VirtualRuntime};
use quire_coordinator::raft::timing::{DEFAULT_BEAT_MS, clamp_beat_ms};
use quire_proto::id::Millis;
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};

use super::watch;

thread_local! {
    static EXECUTOR: RefCell<Option<Executor>> = const { RefCell::new(None) };
    /// The process whose task is being polled.
    static CURRENT: RefCell<Option<Arc<SimProcess>>> = const { RefCell::new(None) };
}

struct Executor {
    now: Duration,
    rng: SmallRng,
    ready: VecDeque<Arc<Task>>,
    timers: BTreeMap<TimerKey, Waker>,
    timers_created: u64,
    /// How far all wall clocks have been moved ahead together.
    skipped_ms: u64,
}

/// Orders timers by their due time, then by their creation.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct TimerKey {
    due: Duration,
    number: u64,
}

impl Executor {
    /// Advances the time to the earliest timer, and returns its waker.
    fn advance_to_next_timer(&mut self) -> Option<Waker> {
        let (timer, waker) = self.timers.pop_first()?;
        self.now = self.now.max(timer.due);
        Some(waker)
    }
}

/// Calls `act` with this thread's executor. Returns `None` outside a run.
fn with_executor<T>(act: impl FnOnce(&mut Executor) -> T) -> Option<T> {
    EXECUTOR.try_with(|executor| executor.borrow_mut().as_mut().map(act)).ok().flatten()
}

/// Runs a future on a new executor, with random numbers from `seed` and the time at zero. All other tasks end when
/// the future does.
///
/// # Panics
/// If the future is pending, but no task is ready and no timer is set.
pub fn block_on<T: Send + 'static>(seed: u64, future: impl Future<Output = T> + Send + 'static) -> T {
    let new_executor = Executor {
        now: Duration::ZERO,
        rng: SmallRng::seed_from_u64(seed),
        ready: VecDeque::new(),
        timers: BTreeMap::new(),
        timers_created: 0,
        skipped_ms: 0,
    };
    EXECUTOR.with(|executor| *executor.borrow_mut() = Some(new_executor));
    clock::set_virtual_runtime(&CurrentProcess);

    let result = Arc::new(Mutex::new(None));
    let result_slot = Arc::clone(&result);
    drop(spawn_in(None, async move {
        let value = future.await;
        *result_slot.lock() = Some(value);
    }));

    loop {
        if let Some(task) = with_executor(|executor| executor.ready.pop_front()).flatten() {
            task.run();
        } else if let Some(value) = result.lock().take() {
            // Dropping a task can wake others. The executor is removed first, so that those wakes do nothing.
            drop(EXECUTOR.with(|executor| executor.borrow_mut().take()));
            return value;
        } else {
            let waker = with_executor(Executor::advance_to_next_timer).flatten();
            waker.expect("something that waits for the time").wake();
        }
    }
}

/// The simulated time since the start of the run.
#[must_use]
pub fn elapsed() -> Duration {
    with_executor(|executor| executor.now).unwrap_or_default()
}

/// A new generator seeded from the executor's, so that one component's draws do not shift another's.
#[must_use]
pub fn fork_rng() -> SmallRng {
    SmallRng::seed_from_u64(with_executor(|executor| executor.rng.random()).unwrap_or_default())
}

/// Draws a number from `range` with the executor's generator.
pub fn pick(range: std::ops::Range<u64>) -> u64 {
    with_executor(|executor| executor.rng.random_range(range.clone())).unwrap_or(range.start)
}

/// Returns true in `per_mille` of a thousand cases.
pub fn chance(per_mille: u64) -> bool {
    per_mille > 0 && pick(0..1000) < per_mille
}

/// A process of a simulated machine.
pub struct SimProcess {
    /// A number that is unique among the processes of a run.
    pub serial: u64,
    /// The heartbeat interval, which scales Raft's clock as in the node's `cluster::raft::scaled_clock`.
    beat_ms: AtomicU64,
    state: Mutex<State>,
    ended: watch::Sender<bool>,
}

#[derive(Default)]
struct State {
    dead: bool,
    pause: Option<Pause>,
    /// The total time for which its clocks were stopped in earlier pauses.
    stopped_for: Duration,
    /// How far its wall clock is ahead of the world's.
    ahead_ms: i64,
    /// The tasks that were woken during the pause.
    waiting: Vec<Arc<Task>>,
    tasks: Vec<Arc<Task>>,
}

#[derive(Clone, Copy)]
struct Pause {
    /// By the world's clock.
    since: Duration,
    stops_clocks: bool,
}

impl fmt::Debug for SimProcess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Process({})", self.serial)
    }
}

impl SimProcess {
    /// A process without tasks, whose wall clock is `ahead_ms` ahead of the world's.
    #[must_use]
    pub fn new(serial: u64, ahead_ms: i64) -> Arc<SimProcess> {
        let state = Mutex::new(State { ahead_ms, ..State::default() });
        let beat_ms = AtomicU64::new(DEFAULT_BEAT_MS);
        Arc::new(SimProcess { serial, beat_ms, state, ended: watch::channel(false) })
    }

    /// Stops polling its tasks until [`SimProcess::resume`].
    pub fn pause(&self, stops_clocks: bool) {
        self.state.lock().pause.get_or_insert(Pause { since: elapsed(), stops_clocks });
    }

    /// Ends a pause, and queues the tasks that were woken during it.
    pub fn resume(&self) {
        let waiting = {
            let mut state = self.state.lock();
            if let Some(pause) = state.pause.take()
                && pause.stops_clocks
            {
                state.stopped_for += elapsed().saturating_sub(pause.since);
            }
            std::mem::take(&mut state.waiting)
        };

        for task in waiting {
            task.queued.store(false, Ordering::Relaxed);
            task.wake();
        }
    }

    /// Sets how far its wall clock is ahead of the world's.
    pub fn set_clock_offset(&self, ahead_ms: i64) {
        self.state.lock().ahead_ms = ahead_ms;
    }

    /// The heartbeat interval of its Raft.
    pub fn beat_ms(&self) -> u64 {
        self.beat_ms.load(Ordering::Relaxed)
    }

    /// Sets the heartbeat interval, within its limits.
    pub fn set_beat(&self, beat_ms: u64) {
        self.beat_ms.store(clamp_beat_ms(beat_ms), Ordering::Relaxed);
    }

    /// Aborts all its tasks.
    pub fn kill(&self) {
        let (tasks, waiting) = {
            let mut state = self.state.lock();
            state.dead = true;
            (std::mem::take(&mut state.tasks), std::mem::take(&mut state.waiting))
        };

        drop(waiting);
        tasks.iter().for_each(|task| task.abort());
        self.ended.modify(|ended| !std::mem::replace(ended, true));
    }

    /// Whether it was killed, or ended itself.
    pub fn is_dead(&self) -> bool {
        self.state.lock().dead
    }

    pub fn is_paused(&self) -> bool {
        self.state.lock().pause.is_some()
    }

    /// Returns once it is dead.
    pub async fn await_exit(&self) {
        let mut ended = self.ended.follow();
        while !*ended.current() && ended.next().await {}
    }

    /// Its monotonic clock.
    fn now(&self) -> Duration {
        let state = self.state.lock();
        let world_time = match state.pause {
            Some(pause) if pause.stops_clocks => pause.since,
            _ => elapsed(),
        };
        world_time.saturating_sub(state.stopped_for)
    }

    /// Registers a task, so that it ends with the process.
    fn adopt(&self, task: &Arc<Task>) {
        let mut state = self.state.lock();
        if state.dead {
            drop(state);
            return task.abort();
        }

        // Prunes the finished tasks now and then.
        if state.tasks.len() % 256 == 255 {
            state.tasks.retain(|task| task.future.lock().is_some() || task.running.load(Ordering::Relaxed));
        }
        state.tasks.push(Arc::clone(task));
    }
}

/// The process of the running task, if it has one.
#[must_use]
pub fn current() -> Option<Arc<SimProcess>> {
    CURRENT.with(|current| current.borrow().clone())
}

/// The calling process's wall clock, in milliseconds since 1970.
#[must_use]
pub fn wall_clock_ms() -> u64 {
    let ahead_ms = current().map_or(0, |process| process.state.lock().ahead_ms);
    let skipped_ms = with_executor(|executor| executor.skipped_ms).unwrap_or(0);
    (EPOCH_MS + skipped_ms + u64::try_from(elapsed().as_millis()).unwrap_or(0))
        .saturating_add_signed(ahead_ms)
}

/// Moves all wall clocks ahead together, because hours of heartbeats would take too long to simulate.
pub fn skip_wall_time(ms: u64) {
    with_executor(|executor| executor.skipped_ms += ms);
}

/// When every run begins: Friday, 20 November 2026, 12:00 UTC, so that no run sees the slot of Monday 02:00, even if it
/// skips a day.
pub const EPOCH_MS: u64 = 1_795_176_000_000;

/// The calling process's monotonic clock.
#[must_use]
pub fn monotonic() -> Duration {
    current().map_or_else(elapsed, |process| process.now())
}

/// The monotonic clock in the coordinator's unit.
#[must_use]
pub fn monotonic_ms() -> Millis {
    Millis(u64::try_from(monotonic().as_millis()).unwrap_or(0))
}

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Gives the node's own code the clocks and tasks of the calling process.
struct CurrentProcess;

impl VirtualRuntime for CurrentProcess {
    fn wall_time(&self) -> Millis {
        Millis(wall_clock_ms())
    }

    fn uptime(&self) -> Duration {
        monotonic()
    }

    fn sleep(&self, duration: Duration) -> BoxedFuture {
        Box::pin(sleep(duration))
    }

    fn spawn(&self, task: BoxedFuture) {
        spawn(task);
    }
}

struct Task {
    process: Option<Arc<SimProcess>>,
    future: Mutex<Option<BoxedFuture>>,
    queued: AtomicBool,
    running: AtomicBool,
    aborted: AtomicBool,
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            // Does nothing after the run has ended.
            let _ = with_executor(|executor| executor.ready.push_back(self));
        }
    }
}

impl Task {
    fn run(self: Arc<Self>) {
        self.queued.store(false, Ordering::Relaxed);
        if let Some(process) = &self.process {
            let mut state = process.state.lock();
            if state.pause.is_some() && !state.dead {
                // The task counts as queued while it waits, so further wakes do not add it again.
                self.queued.store(true, Ordering::Relaxed);
                state.waiting.push(Arc::clone(&self));
                return;
            }
        }

        let Some(mut future) = self.future.lock().take() else { return };
        let waker = Waker::from(Arc::clone(&self));
        let previous_process = CURRENT.with(|current| current.replace(self.process.clone()));
        self.running.store(true, Ordering::Relaxed);
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        self.running.store(false, Ordering::Relaxed);

        if polled.is_pending() && !self.aborted.load(Ordering::Relaxed) {
            *self.future.lock() = Some(future);
        } else {
            drop(future);
        }
        CURRENT.with(|current| *current.borrow_mut() = previous_process);
    }

    fn abort(&self) {
        self.aborted.store(true, Ordering::Relaxed);
        let future = self.future.lock().take();
        drop(future);
    }
}

/// Awaits the result of a task, or aborts the task.
pub struct JoinHandle<T> {
    task: Arc<Task>,
    outcome: tokio::sync::oneshot::Receiver<T>,
}

/// The task was aborted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Aborted;

impl fmt::Display for Aborted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the task was aborted")
    }
}

impl<T> JoinHandle<T> {
    /// Drops the task at its current await point.
    pub fn abort(&self) {
        self.task.abort();
    }

    /// Whether the task has ended. A task that asks about itself always gets true.
    pub fn is_finished(&self) -> bool {
        self.task.future.lock().is_none()
    }
}

impl<T> Future for JoinHandle<T> {
    type Output = Result<T, Aborted>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.outcome).poll(context).map_err(|_| Aborted)
    }
}

/// Spawns a task in a process, or outside all processes.
pub fn spawn_in<F>(process: Option<Arc<SimProcess>>, future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let (done, outcome) = tokio::sync::oneshot::channel();
    let future: BoxedFuture = Box::pin(async move {
        let _ = done.send(future.await);
    });
    let task = Arc::new(Task {
        process: process.clone(),
        future: Mutex::new(Some(future)),
        queued: AtomicBool::new(false),
        running: AtomicBool::new(false),
        aborted: AtomicBool::new(false),
    });

    if let Some(process) = process {
        process.adopt(&task);
    }
    Arc::clone(&task).wake();
    JoinHandle { task, outcome }
}

/// Spawns a task in the calling process.
pub fn spawn<F>(future: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    spawn_in(current(), future)
}

/// Scales a Raft timeout by the calling process's heartbeat interval.
pub fn scale_to_heartbeat(duration: Duration) -> Duration {
    scale(duration, beat_ms(), DEFAULT_BEAT_MS)
}

/// The heartbeat interval of the calling process.
pub fn beat_ms() -> u64 {
    current().map_or(DEFAULT_BEAT_MS, |process| process.beat_ms())
}

fn scale(duration: Duration, numerator: u64, denominator: u64) -> Duration {
    let nanos = duration.as_nanos().saturating_mul(u128::from(numerator)) / u128::from(denominator);
    Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
}

/// An instant on the calling process's monotonic clock. As in the node, the durations that Raft adds are
/// scaled by the heartbeat interval.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(pub Duration);

impl Add<Duration> for SimInstant {
    type Output = SimInstant;
    fn add(self, duration: Duration) -> SimInstant {
        SimInstant(self.0.saturating_add(scale_to_heartbeat(duration)))
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = SimInstant;
    fn sub(self, duration: Duration) -> SimInstant {
        SimInstant(self.0.saturating_sub(scale_to_heartbeat(duration)))
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub<SimInstant> for SimInstant {
    type Output = Duration;
    fn sub(self, earlier: SimInstant) -> Duration {
        scale(self.0.saturating_sub(earlier.0), DEFAULT_BEAT_MS, beat_ms())
    }
}

impl SimInstant {
    /// The time since this instant, not scaled by the heartbeat interval.
    #[must_use]
    pub fn ago(self) -> Duration {
        SimInstant::now().0.saturating_sub(self.0)
    }
}

impl Instant for SimInstant {
    fn now() -> SimInstant {
        // Starts one day after zero, so that subtracting a duration does not saturate.
        SimInstant(monotonic() + Duration::from_secs(86_400))
    }

    fn checked_add(&self, duration: Duration) -> Option<SimInstant> {
        self.0.checked_add(scale_to_heartbeat(duration)).map(SimInstant)
    }

    fn checked_sub(&self, duration: Duration) -> Option<SimInstant> {
        self.0.checked_sub(scale_to_heartbeat(duration)).map(SimInstant)
    }
}

/// A sleep on the calling process's clock. It is prolonged while that clock is stopped.
pub struct Sleep {
    until: SimInstant,
    timer: Option<TimerKey>,
}

impl Sleep {
    pub(super) fn until(until: SimInstant) -> Sleep {
        Sleep { until, timer: None }
    }

    fn cancel_timer(&mut self) {
        if let Some(timer) = self.timer.take() {
            // Dropping the waker may drop a task and its timers, so that must happen outside `with_executor`.
            drop(with_executor(|executor| executor.timers.remove(&timer)));
        }
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.cancel_timer();
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.cancel_timer();
        let now = SimInstant::now();
        if now >= self.until {
            return Poll::Ready(());
        }

        let remaining = self.until.0.saturating_sub(now.0);
        let waker = context.waker().clone();
        self.timer = with_executor(|executor| {
            executor.timers_created += 1;
            let timer = TimerKey { due: executor.now + remaining, number: executor.timers_created };
            executor.timers.insert(timer, waker);
            timer
        });
        Poll::Pending
    }
}

#[must_use]
pub fn sleep(duration: Duration) -> Sleep {
    Sleep::until(SimInstant(SimInstant::now().0.saturating_add(duration)))
}

#[must_use]
pub fn sleep_ms(ms: u64) -> Sleep {
    sleep(Duration::from_millis(ms))
}

/// The error of a timeout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Elapsed;

impl fmt::Display for Elapsed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the time was up")
    }
}

/// A future with a deadline.
pub struct Timeout<F> {
    pub(super) sleep: Sleep,
    pub(super) inner: Pin<Box<F>>,
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.inner.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        Pin::new(&mut self.sleep).poll(context).map(|()| Err(Elapsed))
    }
}

/// Waits for `inner`, but not longer than `limit`.
pub fn timeout<F: Future>(limit: Duration, inner: F) -> Timeout<F> {
    Timeout { sleep: sleep(limit), inner: Box::pin(inner) }
}
