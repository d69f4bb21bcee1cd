//! Billing: the pages that each device printed in a period, and the monthly bills.
//!
//! - `tally`: what a device had counted by each reading.
//! - `units`: the parts of a total that were counted in impressions, sheets and other units.
//! - `month_ends`: a cache of the tallies at month boundaries.
//! - `usage`: the usage report for a period.
//! - `bills`: the stored lines of final months.
//! - `period`: periods, months and time zones.
//!
//! Invariant: the months of a year add up to the year. Each reading is stored with its tally, computed by
//! the site's own rules (`quire_coordinator::metering::meters`). Usage is the difference between the tallies
//! of two readings, in any time zone. It never decreases: a late reading is placed between its neighbours, no
//! reading is dated later than its arrival, and when readings move to another device, both devices are
//! recounted. Old readings are thinned out only where that changes no result (`store::history`).
//!
//! Invariant: the bills that were sent add up, too. See `bills`.

pub(super) mod bills;
pub(super) mod month_ends;
pub mod period;
pub(super) mod tally;
pub mod units;
pub mod usage;
