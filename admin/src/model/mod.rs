//! The types that all features share. Nothing here does I/O.
//!
//! - `site` and `device`: the lines of listings.
//! - `key` and `state`: the keys and states of rows.
//! - `period`: the calendar.
//! - `tally` and `units`: the arithmetic of meters.
//! - `href`: the URLs of pages.
//! - `choice`: the words for enums.
//! - `error`: the reasons for refusing a user or a site.

pub mod choice;
pub mod device;
pub mod error;
pub mod href;
mod key;
pub(crate) mod packed_reading;
pub mod period;
pub(crate) mod profile_pages;
pub(crate) mod reading_id;
mod restored_count;
pub(crate) mod serial;
pub mod site;
mod split_state;
mod state;
pub(crate) mod supply_level;
pub(crate) mod tally;
pub mod units;

pub use self::device::{DeviceLine, ReadingLine};
pub use self::error::{ActionError, LinkError, LinkRefusal, RegisterError, UnknownName};
pub use self::key::{CustomerKey, SiteKey};
pub(crate) use self::period::format_time;
pub use self::site::{LinkLine, SiteLine};
pub use self::state::{DeliveryKind, JobState, MeterRequestState, ReleaseState, SiteState, UserState};
