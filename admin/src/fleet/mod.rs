//! Views across the devices of all sites, as pages, API and commands share them.
//!
//! `home` sums up what needs attention, and `filter` has the parameters of the device list. `history` has one
//! device's pages and supply levels over time, `events` what happened to it, and `silence` why it does not report.
//!
//! Invariant: this module only reads, and a device's pages in a month equal the difference of its tallies, as in a bill.

pub(crate) mod events;
pub(crate) mod filter;
pub(crate) mod history;
pub(crate) mod home;
pub(crate) mod silence;

use jiff::tz::TimeZone;
use jiff::{Timestamp, Zoned};
use quire_proto::id::Millis;

fn zoned(at: Millis, zone: &TimeZone) -> Zoned {
    let at = i64::try_from(at.0).ok().and_then(|at| Timestamp::from_millisecond(at).ok());
    at.unwrap_or(Timestamp::MAX).to_zoned(zone.clone())
}

/// An RFC 3339 time as pages show it: `30 Nov 2026, 23:58`.
pub(crate) fn local_time(at: &str, zone: &TimeZone) -> String {
    at.parse().map(|at| zoned(at, zone).strftime("%-d %b %Y, %H:%M").to_string()).unwrap_or_default()
}
