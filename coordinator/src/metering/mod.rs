//! Modules.

pub mod expiry;
pub mod history;
pub(crate) mod jump_limit;
pub mod meters;
pub(crate) mod supplies;
