//! The node's wall clock, and helpers for monotonic time.
//!
//! This module owns only the wall clock. Other modules also read the monotonic clock directly, for timeouts.
//! The coordinator reads neither: it takes the time as an argument.
//!
//! A node never sets or corrects the system clock. One wrong source, such as the Web Admin, would otherwise
//! age the history, certificates and tokens of whole sites.

use std::sync::OnceLock;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use quire_proto::id::Millis;

/// The wall-clock time, UTC.
pub fn now() -> Millis {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}

/// The monotonic time, for deadlines and intervals. It stands still while the host is suspended.
pub fn monotonic() -> Instant {
    Instant::now()
}

/// Monotonic milliseconds since the first call, for state machines that count deadlines in [`Millis`] and
/// must not be affected by a change of the wall clock.
pub fn monotonic_millis() -> Millis {
    static START: OnceLock<Instant> = OnceLock::new();
    let since = START.get_or_init(Instant::now).elapsed();
    Millis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
}
