//! Scheduling of a node's work: when units are swept and devices are read, and how far each sweep is.
//!
//! The planner decides which node owns a unit; this folder decides what the owner does when.
//!
//! - `scheduler`: one node's queues of due sweeps and reads.
//! - `calendar`: the sweep schedule of the settings, and the rule for when a sweep is due.
//! - `hours`: the working hours, outside which known devices are not read.
//! - `local_time`: the time zone of both.
//! - `coverage`: the addresses that a sweep has finished, and the SNMPv3 users that it has tried.
//! - `progress`: progress and remaining time of sweeps, for display.
//! - `sweep_result`: what the last sweep found at each address.
//! - `usm_refusals`: SNMPv3 users that an engine has refused, shared between nodes.
//! - `backoff`: exponential retry delays.

pub mod backoff;
pub mod calendar;
pub mod coverage;
pub mod hours;
pub mod local_time;
pub mod progress;
pub mod scheduler;
pub mod sweep_result;
pub mod usm_refusals;
