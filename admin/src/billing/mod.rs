//! Billing: the pages that each machine printed in a period, and the bills of final periods.
//!
//! - `machine/`: which devices are one machine, and at which site it is billed at each time.
//! - `ledger/`: the entries of pages that follow from meters and placements, and what is stored about them.
//! - `calendar`: each site's periods and who pays them. `schedule` and `contracts` change them.
//! - `usage`, `pages`: a ledger entry as a line of a bill. `report` selects periods and lines.
//! - `bills`: the lines of final periods. `statement`: the meters behind a line. `feed`: the meters for an accounting system.
//! - `prices/`: price plans, and what the lines of a bill cost, in the exact amounts of `money`.
//! - `overview/`: pages and amounts by month, and why a period differs from the one before.
//! - `typed_*`, `manual_devices`: meters that users type in, and devices that no site reports. `merges` moves them when devices merge.
//! - `changes`, `adjustments`: what users record about a machine. `effect` previews any change.
//! - `replacements/`: the successors that sites report, and their confirmation.
//! - `split/`: mono and colour meters that are unproven or were wrong, and the correction of their pages.
//! - `checks/`, `missing_meters`, `lost_meters`, `unread`, `month_end`: what users review before and after a period becomes final.
//!   `holds`: the priced periods that stay open until their findings are settled.
//!
//! Bills, statements, checks, previews and the feed are views of the ledger's entries, and each reads one snapshot.
//! Users' changes run in a `BillChange`, which a preview rolls back. Placements are stored, because old readings are
//! thinned out. Typed meters are kept apart from readings.
//!
//! Invariant: the months of a year add up to the year. Each reading is stored with its tally, computed by
//! the site's own rules (`quire_coordinator::metering::meters`). Usage is the difference between the tallies
//! of two readings, in any time zone. It never decreases: a late reading is placed between its neighbours, no
//! reading is dated later than its arrival, and when readings move to another device, both devices are
//! recounted. Old readings are thinned out only where that changes no result (`intake::history`).
//!
//! Invariant: the bills that were sent add up, too. See `ledger`.

pub mod adjustments;
pub mod bills;
pub(crate) mod calendar;
pub mod changes;
pub mod checks;
pub mod contracts;
pub mod effect;
pub mod feed;
pub(crate) mod holds;
pub(crate) mod ledger;
mod lost_meters;
pub mod machine;
pub mod manual_devices;
pub(crate) mod merges;
pub mod missing_meters;
pub mod money;
pub mod month_end;
pub mod overview;
pub mod pages;
pub mod percent;
pub mod prices;
#[cfg(test)]
mod record_tests;
pub mod replacements;
pub mod report;
pub mod schedule;
pub mod split;
pub mod statement;

mod typed_input;
pub mod typed_meters;
mod typed_time;
mod unread;
pub mod usage;
