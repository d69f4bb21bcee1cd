//! Device reading: turns what a printer reports over SNMP, HTTP and IPP into a `Reading`, and reads router
//! tables.
//!
//! Entry points: [`probe_oids`] and [`classify_probe`] for a sweep, [`DeviceRead`] for a known device,
//! [`RouterRead`] for a router's tables, [`script`] for profiles, [`device_json`] for listings.
//!
//! - `mib` interprets SNMP values. The standard reader knows only RFC 3805, RFC 2790 and RFC 1213. Vendor
//!   objects are listed in profile headers and applied by `mib::family`; brands are listed in `vendors.toml`.
//! - `read` chooses the requests of one read, `prefetch` makes first reads cheap, and `read_plan` repeated ones.
//! - `web` fills in what SNMP leaves open, from the device's web pages (`web::ews`) and from IPP
//!   (`web::ipp`). `web::http` is the only client that connects to a device's web server, one device at a
//!   time. `web::browser` renders pages that need JavaScript, and loads everything through that client.
//! - `script` runs profile scripts, such as those in `node/profiles/`, and `router` reads routers.
//! - `local` finds printers attached to the node, and has HTTP clients of its own for CUPS and for USB.
//! - `learn` writes a profile from the meters on a printer's panel.
//! - `disclosure` decides which of a printer's texts may leave the site.
//!
//! The read state machines, the MIB interpretation and the page and IPP parsers are sans-IO: they must not
//! send, sleep or read the clock. `read::driver`, `web` and `script::live` drive them over the network.
//!
//! Invariant: a [`DeviceRead`] sends at most [`MAX_REQUESTS`] requests, whatever the device answers.
//!
//! Invariant: a value that a device does not give is left out, and every value names its source. No other source stands
//! in for an unanswered request: the read is incomplete. A source that is asked only for the mono and colour split adds
//! counters, and never the total.

pub mod disclosure;
#[doc(hidden)]
pub mod fuzz;
mod json;
pub mod learn;
pub mod local;
mod mib;
mod prefetch;
mod read;
mod read_plan;
mod router;
pub mod script;
pub mod web;

#[cfg(any(test, feature = "test-support"))]
#[allow(clippy::unwrap_used, reason = "test code")]
pub mod responder;
#[cfg(test)]
mod tests;

pub use json::{DeviceListingInfo, device_json};
pub use mib::classify::{DeviceClass, classify_probe, probe_oids, reading_from_probe};
pub use mib::colorants::may_print_color;
pub use read::driver::{
    RouterOutcome, UsmPermission, find_router_credential, protocol_of, read, read_additional, read_router,
    read_router_with, usm_rejection,
};
pub use read::interruption::{InterruptionHistory, ReadInterruption};
pub use read::status::read_status;
pub use read::usm_lockout::{LockoutGuard, RefusalExchange, UsmLoginOutcome, UsmRejection, UsmRound};
pub use read::{DeviceRead, MAX_REQUESTS, ReadOutcome, ReadPlan, RequestMiss};
pub use router::{MAX_ROUTER_REQUESTS, NeighbourTable, RouterRead, read_neighbour_table};
pub use web::merge::{has_gaps, identity_only, lacks_essentials, merge};
