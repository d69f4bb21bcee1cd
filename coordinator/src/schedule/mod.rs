//! Scheduling of a node's work: when units are swept and devices are read, and how far each sweep is.
//!
//! The planner decides which node owns a unit; this folder decides what each node does there, and when. Any node may
//! search a unit, and all share the sweep of a block. Progress is replicated, so another node can continue a sweep.
//!
//! - `scheduler`: one node's queues of due sweeps and reads.
//! - `block_search`: one node's search of the ranges that have no row.
//! - `turns`: the rules for which node searches a unit.
//! - `evidence`: how the nodes differ in what they reach, on which `turns` repeats a search.
//! - `search_load`: which of one node's searches goes first, and what they need of the packet rate.
//! - `local_hours`: which networks are within their hours, for one node.
//! - `network_share`: each node's share of a network's own rate.
//! - `sweep_state`: the rule for when a sweep is due.
//! - `sweep_marks`: the addresses that a sweep has finished, and the SNMPv3 users that it has tried.
//! - `progress`: progress and remaining time of sweeps, for display.
//! - `search_tally`: what the latest sweep has probed and found, for display.
//! - `search_window`: a network's current or next search hours, for display.
//! - `expected_packets`: what these rules send in a week, for display and for the manual.
//! - `usm_refusals`: SNMPv3 users that an engine has refused, shared between nodes.

pub mod block_search;
pub mod evidence;
pub mod expected_packets;
pub mod local_hours;
pub mod network_share;
pub mod pacing;
pub mod progress;
pub mod scheduler;
pub mod search_load;
pub mod search_tally;
pub mod search_window;
pub mod sweep_marks;
pub mod sweep_state;
pub mod turns;
pub mod unit_totals;
pub mod usm_refusals;
