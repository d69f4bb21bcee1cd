//! Test support: printer simulator, cluster harness, browser and third-party SNMP agents.
//!
//! Nothing in this crate is part of the product. The simulator ([`printer`], [`fleet`]) has its own BER codec
//! ([`ber`]), so that the node is tested against an independent peer.

pub mod ber;
pub mod browser;
pub mod changing;
pub mod cluster;
pub mod disk;
pub mod fleet;
pub mod history;
pub mod lab;
pub mod mib;
pub mod models;
pub mod netns;
mod outdated;
pub mod printer;
pub mod probe_order;
pub mod process;
pub mod responder;
pub mod routed;
pub mod snmprec_agent;
pub mod status;
pub mod supervision;
pub mod website;
pub mod world;
