//! Modules.

pub mod claim;
pub mod clock_skew;
pub mod divergence;
pub mod fast_election;
pub mod liveness;
pub mod log_retention;
pub mod membership;
pub mod recover;
pub mod rotation;
pub mod timing;
pub mod upgrade;
