//! Prices: what the lines of a bill cost.
//!
//! `rating` prices a bill, by the plans that `lookup` finds for each machine and day. `plans` and `cost_centres` store what users enter.
//! `bill` collects a bill's lines from the ledger, and stores the prices of final ones. `book` has the prices of a report, and their sums.
//! `overcharge` prices final lines again, for a replacement that was recorded late.
//!
//! Invariant: a bill's charges add up to its lines, and its lines to every sum, whatever a report selects.
//!
//! Invariant: a final line's price is stored with the line, so no later plan changes it.

pub(crate) mod bill;
pub mod book;
pub mod cost_centres;
pub(crate) mod lookup;
pub mod overcharge;
pub mod plans;
pub mod rating;
pub mod terms;
#[cfg(test)]
mod tests;
