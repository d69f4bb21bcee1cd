//! End-to-end tests that inject faults, or measure packets as the benchmarks do. All belong to the full tier.

#![allow(clippy::unwrap_used, reason = "a test may stop at what it did not expect")]

mod accidents;
mod breadth;
mod large;
mod partial_faults;
mod politeness;
