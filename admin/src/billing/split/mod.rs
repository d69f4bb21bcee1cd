//! Mono and colour meters that are unproven, or were wrong.
//!
//! `review` has what the checks say about them. `history` finds the pages that wrong meters counted, and `correction` turns
//! those into adjustments.
//!
//! Invariant: a correction adds only what earlier ones lack, so repeating it changes nothing, and a later one undoes a wrong one.

pub mod correction;
mod history;
pub(super) mod review;
