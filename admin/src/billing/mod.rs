//! Modules.

pub(super) mod bills;
pub(super) mod month_ends;
pub mod period;
pub(super) mod tally;
pub mod usage;
