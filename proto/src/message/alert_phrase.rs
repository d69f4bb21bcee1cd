//! Phrases in the text of a site's alert, which the Web Admin puts in its own words.
//!
//! Invariant: a released phrase never changes, because stored alerts and sites of earlier releases use it.

// What precedes the name of a subject.
pub const NODE: &str = "node ";
pub const UNIT: &str = "unit ";
pub const CLUSTER: &str = "cluster ";

// How a value begins.
pub const SILENT_FOR: &str = "silent for ";
pub const OWNED: &str = "a node reads it";
pub const UNOWNED: &str = "no node reads it";
pub const LAG: &str = "log entries that it lacks";
pub const PENDING: &str = "entries that wait for the Web Admin";

/// Why an alert was cleared without a change of its condition.
pub const SUBJECT_GONE: &str = "what it was about is gone, or the rule is about something else now";
