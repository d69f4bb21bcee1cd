//! Modules.

pub mod outbox;
pub mod window;
