//! Hop discovery: finding network segments from the nodes' own links and from the tables of routers.
//!
//! The node queries the routers; this folder holds the decisions.
//!
//! - `routers`: the breadth-first exploration, which node queries which router, and the rule that accepts a
//!   segment automatically.
//! - `segments`: the stored rows of found segments, the operator's decisions, and which segments are swept.
//! - `credential_scope`: the addresses at which the site's credentials may be offered.
//! - `credential_use`: the printers and networks of each SNMP credential.
//! - `order`: which addresses of a large network are probed first, for `discover` and for the cluster.
//! - `sweep_result`: what the last sweep found at each address.
//! - `networks`: the swept segments as users typed them, and what their last sweeps found.
//!
//! The planner cuts the segments of the settings into units first, and found segments get what is left.
//!
//! Invariant: what a router reports is only a proposal, until the setting `accept` or an operator accepts it.

pub mod communities;
pub mod credential_scope;
pub mod credential_use;
pub mod networks;
pub mod order;
pub mod router_reports;
pub mod routers;
pub mod segments;
pub mod sweep_result;
