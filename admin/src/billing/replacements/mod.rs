//! Replacements that sites report: a new printer has taken the address of one that is still billed.
//!
//! `reported` finds them, and `confirm` records them as a user's change *Replaced by*.
//!
//! Invariant: a site's report changes no bill. Only a user's confirmation does.

pub mod confirm;
pub mod reported;
