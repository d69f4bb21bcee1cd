//! The types that all features share. Nothing here does I/O.
//!
//! `site` and `device` have the lines of listings, `period` the calendar, `tally` and `units` the arithmetic of meters, `href` the
//! addresses of pages, `choice` the words for enums, and `error` the reasons for refusing a user or a site.
//! `legacy_messages` finds the codes of earlier releases' texts.

pub(crate) mod choice;
pub mod device;
pub mod error;
pub(crate) mod href;
pub(crate) mod legacy_messages;
pub(crate) mod packed_reading;
pub mod period;
pub(crate) mod reading_id;
mod restored_count;
pub(crate) mod serial;
pub mod site;
pub(crate) mod supply_level;
pub(crate) mod tally;
pub mod units;

pub use self::device::{DeviceLine, ReadingLine};
pub use self::error::{ActionError, LinkError, LinkRefusal, RegisterError};
pub(crate) use self::period::format_time;
pub use self::site::{LinkLine, SiteLine};
