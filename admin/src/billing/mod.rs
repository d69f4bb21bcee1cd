//! Billing: the pages that each device printed in a period, and the bills of final periods.
//!
//! - `schedule`: each customer's billing day and period length.
//! - `usage`, `report`: the lines and sums of a usage report; its selection and queries.
//! - `bills`: the stored lines of final periods.
//! - `typed_meters`, `typed_input`, `typed_chain`: meters that users type in, their typo checks, and their tallies.
//! - `manual_devices`: devices that no site reports.
//! - `checks`: what to look at before a period becomes final.
//!
//! Invariant: the months of a year add up to the year. Each reading is stored with its tally, computed by
//! the site's own rules (`quire_coordinator::metering::meters`). Usage is the difference between the tallies
//! of two readings, in any time zone. It never decreases: a late reading is placed between its neighbours, no
//! reading is dated later than its arrival, and when readings move to another device, both devices are
//! recounted. Old readings are thinned out only where that changes no result (`intake::history`).
//!
//! Invariant: the bills that were sent add up, too. See `bills`.

pub mod bills;
pub mod checks;
pub mod manual_devices;
pub mod report;
pub mod schedule;
mod typed_chain;
mod typed_input;
pub mod typed_meters;
pub mod usage;
