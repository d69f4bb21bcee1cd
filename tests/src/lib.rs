//! Test support: printer simulator, cluster harness, third-party SNMP agents, benchmarks and fault injection.
//!
//! Nothing in this crate is part of the product. The simulator ([`printer`], [`fleet`]) has its own BER codec
//! ([`ber`]), so that the node is tested against an independent peer.

#[cfg(feature = "suite")]
pub mod accidents;
#[cfg(feature = "suite")]
pub mod bench;
pub mod ber;
#[cfg(feature = "suite")]
pub mod browser;
#[cfg(feature = "suite")]
pub mod changing;
pub mod cluster;
#[cfg(feature = "suite")]
pub mod disk;
pub mod fleet;
pub mod history;
pub mod lab;
pub mod mib;
pub mod models;
pub mod netns;
pub mod printer;
pub mod probe_order;
pub mod process;
pub mod responder;
#[cfg(feature = "suite")]
pub mod routed;
#[cfg(feature = "suite")]
pub mod snmprec_agent;
pub mod status;
#[cfg(feature = "suite")]
pub mod website;
#[cfg(feature = "suite")]
pub mod world;
