//! Views across the devices of all sites, shared by pages, API and commands.
//!
//! `home` sums up what needs attention, and `filter` has the parameters of the device list. `history` has one
//! device's pages and supply levels over time, `events` what happened to it, and `silence` why it does not report.
//! `exposure` has the security findings that sites send.
//!
//! The lists select from `device_list`, a narrow table that only triggers write.
//!
//! Invariant: this module only reads, and a device's pages in a month equal the difference of its tallies, as in a bill.

pub(crate) mod events;
pub mod exposure;
pub mod filter;
pub mod history;
pub mod home;
pub mod open_checks;
pub mod silence;
