//! Modules.

pub mod backoff;
pub mod calendar;
pub mod coverage;
pub mod progress;
pub mod scheduler;
pub mod usm_refusals;
