//! Tests that span several modules of this crate.
//!
//! `faults` reads under packet loss and from misbehaving responders. `fast_path` compares the fast and the
//! general path of repeated reads. `recordings` checks the readings of recorded real devices. `source_table`
//! generates `docs/devices.md` and checks that it is current. `model_cases` reads the repository's cases, and
//! `field_cases` those from public bug reports; `case` loads both.
//! `vendor_counters` and `brother` check the rules of the built-in profiles on made-up devices.
//! `cut_short` makes the device stop answering at every point of a read.

mod brother;
mod case;
mod cut_short;
mod fast_path;
pub(crate) mod faults;
mod field_cases;
mod model_cases;
pub(crate) mod recordings;
mod source_table;
mod vendor_counters;
