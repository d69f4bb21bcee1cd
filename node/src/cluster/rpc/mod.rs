//! Modules.

pub(super) mod client;
pub(super) mod liveness_client;
pub(super) mod liveness_server;
pub(super) mod members;
pub(super) mod remote_render;
pub(super) mod server;
