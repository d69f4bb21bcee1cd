//! The count of this process's TCP connection attempts to devices. Chromium makes its own, which are not seen here.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

static ATTEMPTS: AtomicU64 = AtomicU64::new(0);

/// Call before each `connect` to a device.
pub fn count_attempt() {
    ATTEMPTS.fetch_add(1, Relaxed);
}

/// The attempts since the process started.
pub fn attempts() -> u64 {
    ATTEMPTS.load(Relaxed)
}
