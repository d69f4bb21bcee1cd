//! Releases of the node, and how they reach the sites.
//!
//! `publisher` makes keys and signs packages, `catalog` keeps the manifests and files, `installers` writes the commands of an
//! install link, and `rollout` updates the sites in waves.
//!
//! Invariant: a manifest reaches a site unchanged. The Web Admin checks it for damage; only a node decides whether to trust it.

pub mod catalog;
pub mod installers;
pub mod publisher;
pub mod rollout;

pub use self::catalog::{ReleaseLine, add_release};
