//! The wall clock. No other file of this crate reads it directly; the store and billing take the time as an
//! argument.

use std::time::{SystemTime, UNIX_EPOCH};

use quire_proto::id::Millis;

/// The current time, in Unix milliseconds.
pub fn now() -> Millis {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Millis(u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX))
}
