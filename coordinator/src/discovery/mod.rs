//! Modules.

pub mod routers;
pub mod segments;
