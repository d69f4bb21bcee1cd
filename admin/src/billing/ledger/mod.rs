//! The ledger: the dated entries of pages behind every bill, statement, check, preview and meter feed.
//!
//! A *source* is a reported or manual device. `entries` computes a source's entries from its running total (`history`, `typed_chain`),
//! and `days` dates them. These modules do no I/O: `load` and `rows` query their input.
//!
//! `marks` stores how far each source is billed, `accounts` what each customer was billed for it, and `sums` the sums of recent periods.
//!
//! Invariant: a source's entries begin where its last final one ended. Anything learnt later (late readings, merged or split devices,
//! a confirmed jump) therefore counts in the first period that is not final, and the bills that were sent add up to what was printed.

pub(crate) mod accounts;
pub(crate) mod days;
pub(crate) mod entries;
pub(crate) mod history;
pub(crate) mod load;
pub(crate) mod marks;
pub(crate) mod rows;
pub(crate) mod sums;
pub(crate) mod typed_chain;
