//! How Quire understands a device over SNMP, without a socket or a clock.
//!
//! The door: [`probe_oids`] and [`judge`] for a sweep, [`Read`] for a known device,
//! [`RouterRead`] for a router's tables, [`script`] for profiles, [`device_json`] for listings.
//! The standard reader (`read`, `standard`, `supply`) knows RFC 3805, RFC 2790 and RFC 1213 only; what vendors add
//! stands in the headers of profiles and is applied by `family`; who is who stands in `vendors.toml`. Nothing here may send, sleep or ask for the time.
//!
//! What SNMP leaves open, a device's own pages (`ews`) and IPP (`ipp`) may say; both are sans-IO, too. `http` is the
//! only file that connects, to one device at a time, and `web` drives it; `browser` shows pages that need JavaScript and
//! gets all that they load through `http`.
//!
//! Architecture Invariant: a [`Read`] asks at most [`MAX_REQUESTS`] questions, whatever the device answers.

#[doc(hidden)]
pub mod fuzz;
mod json;
pub mod local;
mod mib;
mod read;
mod read_plan;
mod router;
pub mod script;
pub mod web;

#[cfg(any(test, feature = "test-support"))]
#[allow(missing_docs, clippy::unwrap_used, reason = "test code")]
pub mod responder;
#[cfg(test)]
mod tests;

pub use json::{DeviceListingInfo, device_json};
pub use mib::classify::{DeviceClass, classify_probe, probe_oids, reading_from_probe};
pub use read::driver::{
    RouterOutcome, UsmPermission, protocol_of, read, read_additional, read_router, usm_rejection,
};
pub use read::usm_lockout::{LockoutGuard, RefusalExchange, UsmLoginOutcome, UsmRejection, UsmRound};
pub use read::{DeviceRead, MAX_REQUESTS, ReadOutcome, ReadPlan, RequestMiss};
pub use router::{MAX_ROUTER_REQUESTS, RouterRead};
pub use web::merge::{has_gaps, identity_only, merge};
