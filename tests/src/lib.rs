//! Test support: printer simulator, cluster harness, third-party SNMP agents, benchmarks and fault injection.
//!
//! Nothing in this crate is part of the product. The simulator ([`printer`], [`fleet`]) has its own BER codec
//! ([`ber`]), so that the node is tested against an independent peer.

pub mod accidents;
pub mod bench;
pub mod ber;
pub mod browser;
pub mod cluster;
pub mod disk;
pub mod fleet;
pub mod history;
pub mod lab;
pub mod mib;
pub mod models;
pub mod printer;
pub mod probe_order;
pub mod process;
pub mod responder;
pub mod routed;
pub mod snmprec_agent;
pub mod status;
pub mod website;
pub mod world;
