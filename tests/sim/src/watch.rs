//! Deterministic watch channel.
//!
//! Waiters are woken in arrival order. Tokio's channel uses random numbers for this, which the seed does not
//! control.

use std::future::poll_fn;
use std::ops::Deref;
use std::sync::Arc;
use std::task::{Poll, Waker};

use openraft::OptionalSend;
use openraft::async_runtime::watch::{self, RecvError, SendError};
use parking_lot::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The watch channel implementation for openraft.
#[derive(Debug)]
pub struct SimWatch;

struct Shared<T> {
    value: RwLock<T>,
    state: Mutex<State>,
}

struct State {
    version: u64,
    senders: usize,
    waiting: Vec<Waker>,
}

impl<T> Shared<T> {
    fn read(&self) -> Ref<'_, T> {
        Ref(self.value.read())
    }

    fn write(&self) -> RwLockWriteGuard<'_, T> {
        self.value.write()
    }

    fn update_and_wake(&self, update: impl FnOnce(&mut State)) {
        let waiting = {
            let mut state = self.state.lock();
            update(&mut state);
            std::mem::take(&mut state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// A read guard for the value.
pub struct Ref<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for Ref<'_, T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.0
    }
}

/// The sending half, which changes the value.
pub struct Sender<T>(Arc<Shared<T>>);

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Sender(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let is_last = {
            let mut state = self.0.state.lock();
            state.senders -= 1;
            state.senders == 0
        };
        if is_last {
            self.0.update_and_wake(|_| ());
        }
    }
}

/// The receiving half, which waits for changes.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The version of the value that this receiver saw last.
    seen: u64,
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Receiver { shared: Arc::clone(&self.shared), seen: self.seen }
    }
}

/// Creates a channel with an initial value. [`Sender::follow`] creates its receivers.
pub fn channel<T>(value: T) -> Sender<T> {
    let state = Mutex::new(State { version: 0, senders: 1, waiting: Vec::new() });
    Sender(Arc::new(Shared { value: RwLock::new(value), state }))
}

impl<T> Sender<T> {
    /// Calls `modify` on the value, and wakes the receivers if it returns true.
    pub fn modify(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let changed = modify(&mut self.0.write());
        if changed {
            self.0.update_and_wake(|state| state.version += 1);
        }
        changed
    }

    /// Creates a receiver that sees the changes from now on.
    pub fn follow(&self) -> Receiver<T> {
        Receiver { shared: Arc::clone(&self.0), seen: self.0.state.lock().version }
    }
}

impl<T> Receiver<T> {
    /// Waits for a change. Returns false if all senders are gone.
    pub async fn next(&mut self) -> bool {
        let Receiver { shared, seen } = self;
        poll_fn(|context| {
            let mut state = shared.state.lock();
            if state.version != *seen {
                *seen = state.version;
                return Poll::Ready(true);
            }
            if state.senders == 0 {
                return Poll::Ready(false);
            }

            if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
                state.waiting.push(context.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    pub fn current(&self) -> Ref<'_, T> {
        self.shared.read()
    }
}

impl watch::Watch for SimWatch {
    type Sender<T: OptionalSend + openraft::OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + openraft::OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = Ref<'a, T>;

    fn channel<T: OptionalSend + openraft::OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let sender = channel(init);
        let receiver = sender.follow();
        (sender, receiver)
    }
}

impl<T: OptionalSend + openraft::OptionalSync> watch::WatchSender<SimWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        // Fails if only senders refer to the channel.
        if Arc::strong_count(&self.0) <= self.0.state.lock().senders {
            return Err(SendError(value));
        }

        self.modify(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        self.modify(modify)
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.0.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        self.follow()
    }
}

impl<T: OptionalSend + openraft::OptionalSync> watch::WatchReceiver<SimWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        if self.next().await { Ok(()) } else { Err(RecvError(())) }
    }

    fn borrow_watched(&self) -> Ref<'_, T> {
        self.current()
    }

    fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.seen = self.shared.state.lock().version;
        self.current()
    }
}
