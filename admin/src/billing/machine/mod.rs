//! Machines: the dealer's printers, whichever site or cluster reads them.
//!
//! A *source* is a reported or manual device. A *family* is the sources that may be one machine, such as those with one serial number.
//!
//! `placement` decides which sources are one machine, and at which source it is billed at each time. `sources` registers devices,
//! `family` stores their placements, `refresh` runs both, and `list` reads the results. `notes` has the service notes, which follow a
//! machine from source to source. `links` leads from a machine to its predecessors.
//!
//! Invariant: at any time, exactly one source of a machine is billed. So each page belongs to one placement.

pub(super) mod family;
pub(crate) mod links;
pub mod list;
pub mod notes;
pub(crate) mod own_meters;
pub mod placement;
pub mod refresh;
pub(crate) mod sources;
#[cfg(test)]
mod tests;
