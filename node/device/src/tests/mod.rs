//! Modules.

mod fast_path;
pub(crate) mod faults;
pub(crate) mod recordings;
mod source_table;
