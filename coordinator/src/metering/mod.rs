//! Counter and supply tracking, reading history and device expiry.
//!
//! This folder derives long-lived state from a device's readings.
//!
//! - `meters` turns lifetime counters into usage, within the plausibility limits of `jump_limit`.
//! - `levels` has the rule for a replaced supply, which `replacements` applies on site. `supplies` has the rule of
//!   cluster versions 8 and 9.
//! - `lost_meters` notes the meters that readings have stopped giving, and `accepted_loss` gives them up.
//! - `history` stores and compacts readings.
//! - `expiry` takes devices that are no longer read out of the reports.
//!
//! Invariant: usage never decreases. The Web Admin computes its tallies with the same `meters` code as the
//! site, so both count by the same rules.

pub(crate) mod accepted_loss;
pub mod expiry;
pub mod history;
pub(crate) mod jump_limit;
pub mod levels;
pub mod lost_meters;
pub mod meters;
pub mod monthly;
pub(crate) mod replacements;
pub(crate) mod successor;
pub(crate) mod supplies;

pub use supplies::serial_in;
