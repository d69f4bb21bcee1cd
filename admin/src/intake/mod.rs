//! Storage of what sites report: the only code that writes readings.
//!
//! `admission` admits a stream and records its check-ins. `entry` decodes a batch, `delta` loads the bases of a delta
//! batch, and `batch` stores it. `reading` stores one reading and `bulk` a group, with their `tallies`, `month_ends`
//! and the `device` row. `identity` moves readings between devices, and `preview` does a dry run of that. `alerts`
//! stores alerts, and `history` thins out old readings. `resume` requests lost readings after a restore, and `copies`
//! handles a node that runs twice.
//!
//! Readings arrive as differences and are stored packed, with what repeats in `reading_origins`. To read them, select
//! from the view `packed_readings`, and call `unpack`.
//!
//! Invariant: an acknowledged outbox number is on disk, and the high-water mark moves in the same transaction
//! as the readings that it covers. A transaction that writes for a site first updates the site's row, which
//! locks it until the commit. So this also holds with several writers.

pub(crate) mod admission;
mod alerts;
pub(crate) mod batch;
mod bulk;
mod copies;
mod delta;
mod device;
mod entry;
mod history;
mod identity;
mod month_ends;
mod preview;
mod reading;
mod resume;
pub(crate) mod tallies;

pub(crate) use self::admission::{admit, check_in};
pub(crate) use self::alerts::reconcile_alerts;
pub(crate) use self::batch::store_batch;
pub(crate) use self::delta::delta_bases;
pub use self::history::compact;
pub(crate) use self::identity::apply_news;
pub use self::preview::{DecisionEffect, decision_code, preview_merge, preview_split, preview_undo};
pub(crate) use self::resume::store_history;
