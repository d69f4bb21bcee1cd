//! Machines: the dealer's printers, whichever site or cluster reads them.
//!
//! A *source* is a reported or manual device. `placement` decides which sources are one machine and where that is billed
//! when; `history` turns a source's meters, placements and contract terms into lines. Both are pure functions. `sources`
//! registers devices, `family` stores their placements, `refresh` runs both, and `load` and `list` read the results.
//! `notes` has the service notes, which follow a machine from source to source.
//!
//! Invariant: at any time, exactly one source of a machine is billed. So each page belongs to one placement.

mod family;
pub(super) mod history;
pub mod list;
pub(super) mod load;
pub(crate) mod notes;
pub mod placement;
pub(crate) mod refresh;
pub(crate) mod sources;
#[cfg(test)]
mod tests;
