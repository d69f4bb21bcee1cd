//! Modules.

pub(crate) mod address_index;
pub(crate) mod outcome;
pub(crate) mod projection;
pub mod rows;
pub mod tables;
pub mod write_layer;
