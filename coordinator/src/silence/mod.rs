//! Why printers do not answer.
//!
//! `address` explains the silence of one address by what came back from it. `range` decides when the leader diagnoses a range
//! in which several printers have fallen silent, and judges the result. `loss` says what that means for doubts and alerts.
//!
//! Invariant: a fault needs an answer from the printers or from a router. Silence alone may be a night, and raises no alert.

pub mod address;
pub mod loss;
pub mod range;

#[cfg(test)]
mod tests;
