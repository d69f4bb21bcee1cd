//! Bills over time, for the first page and for a customer's pages.
//!
//! `months` has the pages and amounts of each month. `comparison` sets each machine's period beside the one before, and
//! `reasons` explains the difference.
//!
//! Invariant: all figures are sums of a usage report's managed lines, so they agree with the statements.

pub mod comparison;
pub mod months;
pub mod reasons;
